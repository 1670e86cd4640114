//! `sim`: runs seeds of the cluster simulator, replays one seed with its events, or shrinks a failing one.
use clap::Parser;
use corduroy_tests::{
    seeds::{self, Report, Seeds},
    sim::{self, Bug, Event, FailedRun, PassedRun, Plan, Settings, Tally},
};
use std::{process::ExitCode, time::Instant};

/// Run whole clusters in virtual time
///
/// Each seed is one reproducible run: the same faults, packets and result. A run takes about a minute of virtual time:
/// a safety phase with faults, a liveness phase in which a healed majority must serve, and a check of everything the
/// clients saw. See docs/internals/simulation.md.
#[derive(Parser)]
#[command(
    name = "sim",
    after_help = "Examples:\n  sim --seeds 50                 fifty seeds, from 0\n  sim --seeds 500 --from 1000    five hundred seeds, from 1000\n  sim --seed 7 --trace           one seed, with its events\n  sim --seed 7 --shrink          shrink a failing run\n\nExit code 0: every run passed. 1: a run failed; the last lines say which, and how to replay it."
)]
struct Arguments {
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    #[command(flatten)]
    seeds: Seeds,
    /// With --seed: print events as they happen; twice: also packets and syncs
    #[arg(long, action = clap::ArgAction::Count)]
    trace: u8,
    /// With --seed: if the run fails, remove faults and operations as long as it still fails
    #[arg(long)]
    shrink: bool,
    /// With --shrink: maximum number of runs
    #[arg(long, default_value_t = 2000)]
    shrink_runs: u32,
    /// Plant a bug in the simulated disks, which must be caught: M01, M02 or M04
    #[arg(long)]
    bug: Option<Bug>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A panic is reported as the failure of its seed. The default message would only repeat it.
    std::panic::set_hook(Box::new(|_| {}));
    let failed = match arguments.seed {
        Some(seed) => run_one(seed, &arguments),
        None => run_many(&arguments),
    };
    ExitCode::from(u8::from(failed > 0))
}

fn run_one(seed: u64, arguments: &Arguments) -> u64 {
    let settings = Settings { bug: arguments.bug, ..Settings::draw(seed) };
    let plan = Plan::draw(&settings);
    println!("seed {seed}\n{settings}\n{plan}");
    let details = arguments.trace > 1;
    let listener: sim::Listener = Box::new(move |event: &str| {
        if details || !sim::is_detail(event) {
            println!("{event}");
        }
    });
    let began = Instant::now();
    match sim::run_plan(&settings, &plan, (arguments.trace > 0).then_some(listener)) {
        Ok(passed) => {
            println!(
                "{}\nseed {seed} passed, trace {:016x}, {:.1} s",
                passed.tally,
                passed.trace,
                began.elapsed().as_secs_f64()
            );
            0
        }
        Err(failed) => {
            let failed = if arguments.shrink { shrink(*failed, arguments) } else { *failed };
            println!("{failed}");
            1
        }
    }
}

fn shrink(failed: FailedRun, arguments: &Arguments) -> FailedRun {
    println!("seed {} failed: {}", failed.settings.seed, failed.violation);
    sim::shrink(failed, arguments.shrink_runs, |step| println!("  {step}"))
}

fn run_many(arguments: &Arguments) -> u64 {
    seeds::run(
        &arguments.seeds,
        |seed| report(seed, arguments.bug),
        |all: &mut Tally, tally| all.add(&tally),
        |tally, _| tally.missing(),
    )
}

/// Runs a seed and returns one line about it.
fn report(seed: u64, bug: Option<Bug>) -> Report<Tally> {
    let began = Instant::now();
    match sim::run(seed, bug) {
        Ok(PassedRun { tally, trace }) => {
            let seconds = began.elapsed().as_secs_f64();
            let of = |event| tally.of(event);
            let (acked, read, committed) = (of(Event::Acknowledged), of(Event::Read), of(Event::Committed));
            let faults = tally.fired();
            let text = format!(
                "seed {seed}: {acked} acknowledged, {read} reads, {committed} committed, {faults} faults, trace {trace:016x}, {seconds:.1} s"
            );
            Report { outcome: Ok(tally), trace, text }
        }
        Err(failed) => {
            Report { outcome: Err(failed.violation.to_string()), trace: failed.trace, text: failed.to_string() }
        }
    }
}
