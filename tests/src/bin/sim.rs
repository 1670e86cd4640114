//! `sim`: runs seeds of a simulator, replays one seed with its events, or shrinks a failing one.
use clap::Parser;
use corduroy_tests::{
    driver::Options, links_sim::LinksSim, shop_sim::ShopSim, sim::LogSim, space_sim::SpaceSim, wal_sim::WalSim,
    weeks_sim::WeeksSim,
};
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

/// Run the product's code against simulated faults, in virtual time
///
/// Each seed is one reproducible run: the same faults, packets and result. See docs/internals/testing.md.
#[derive(Parser)]
#[command(
    name = "sim",
    after_help = "\
Examples:
  sim log                           fifty seeds, from 0
  sim wal --seeds 20000 --from 9    other ones
  sim shop --seed 7 --trace         one seed, with its events
  sim log --seed 7 --shrink         shrink a failing run

With RUST_LOG=corduroy_log=debug, the log lines of all nodes appear among the events.

Exit code 0: every run passed. 1: a run failed; the last lines say which, and how to replay it."
)]
struct Arguments {
    #[command(subcommand)]
    simulator: Choice,
    #[command(flatten)]
    options: Options,
}

#[derive(clap::Subcommand)]
enum Choice {
    Wal(WalSim),
    Log(LogSim),
    Shop(ShopSim),
    Links(LinksSim),
    Space(SpaceSim),
    Weeks(WeeksSim),
}

/// Simulations allocate many small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let Arguments { simulator, options } = Arguments::parse();
    // A panic is reported as the failure of its seed. The default message would only repeat it.
    std::panic::set_hook(Box::new(|_| {}));
    // The lines get no time, because the events between them have the virtual one.
    if let Ok(filter) = EnvFilter::try_from_default_env() {
        tracing_subscriber::fmt().without_time().with_ansi(false).with_env_filter(filter).init();
    }

    let has_passed = match simulator {
        Choice::Wal(simulator) => options.run(&simulator),
        Choice::Log(simulator) => options.run(&simulator),
        Choice::Shop(simulator) => options.run(&simulator),
        Choice::Links(simulator) => options.run(&simulator),
        Choice::Space(simulator) => options.run(&simulator),
        Choice::Weeks(simulator) => options.run(&simulator),
    };
    ExitCode::from(u8::from(!has_passed))
}
