//! `shop-sim`: runs seeds of the service simulator, or replays one seed with its events.
use clap::Parser;
use corduroy_tests::{
    seeds::{self, Report, Seeds},
    shop_sim::{self, Event, Load, MANY, Plan, Tally},
    sim::{Listener, is_detail},
};
use std::{process::ExitCode, time::Instant};

/// Run clusters with services in virtual time
///
/// Each seed is one reproducible run: the same faults, packets and result. Clients pay into tills, check out orders and
/// change campaigns, webhook receivers get the events, and leaders fail. At the end the states of all nodes must be
/// correct. See docs/internals/simulation.md.
#[derive(Parser)]
#[command(
    name = "shop-sim",
    after_help = "Examples:\n  shop-sim --seeds 50                 fifty seeds, from 0\n  shop-sim --seeds 500 --from 1000    five hundred seeds, from 1000\n  shop-sim --seed 7 --trace           one seed, with its events\n\nExit code 0: every run passed. 1: a run failed; the last lines say which, and how to replay it."
)]
struct Arguments {
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    #[command(flatten)]
    seeds: Seeds,
    /// Run only this load: tills, checkout or campaigns. Gives other runs than all loads together
    #[arg(long)]
    only: Option<Load>,
    /// With --seed: print events as they happen; twice: also packets and syncs
    #[arg(long, action = clap::ArgAction::Count)]
    trace: u8,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // A panic is reported as the failure of its seed. The default message would only repeat it.
    std::panic::set_hook(Box::new(|_| {}));
    let loads = arguments.only.map_or(Load::ALL.to_vec(), |load| vec![load]);
    let failed = match arguments.seed {
        Some(seed) => run_one(seed, &loads, arguments.trace),
        None => seeds::run(
            &arguments.seeds,
            |seed| report(seed, &loads),
            |all: &mut Tally, tally| all.add(&tally),
            |tally, done| {
                let missing = if done >= MANY { tally.missing(&loads) } else { Vec::new() };
                missing.iter().map(|event| format!("{event:?}")).collect()
            },
        ),
    };
    ExitCode::from(u8::from(failed > 0))
}

fn run_one(seed: u64, loads: &[Load], trace: u8) -> u64 {
    print!("seed {seed}\n{}", Plan::draw(seed, loads));
    let details = trace > 1;
    let listener: Listener = Box::new(move |event: &str| {
        if details || !is_detail(event) {
            println!("{event}");
        }
    });
    let began = Instant::now();
    match shop_sim::run(seed, loads, (trace > 0).then_some(listener)) {
        Ok(passed) => {
            let seconds = began.elapsed().as_secs_f64();
            println!("{}seed {seed} passed, trace {:016x}, {seconds:.1} s", passed.tally, passed.trace);
            0
        }
        Err(failed) => {
            println!("{failed}");
            1
        }
    }
}

/// Runs a seed and returns one line about it.
fn report(seed: u64, loads: &[Load]) -> Report<Tally> {
    let began = Instant::now();
    match shop_sim::run(seed, loads, None) {
        Ok(passed) => {
            let of = |event| passed.tally.of(event);
            let text = format!(
                "seed {seed}: {} commands answered, {} repeated, {} orders confirmed, {} webhooks delivered, {} faults, trace {:016x}, {:.1} s",
                of(Event::Answered),
                of(Event::Repeated),
                of(Event::Confirmed),
                of(Event::WebhookDelivered),
                passed.tally.faults(),
                passed.trace,
                began.elapsed().as_secs_f64()
            );
            Report { outcome: Ok(passed.tally), trace: passed.trace, text }
        }
        Err(failed) => Report { outcome: Err(failed.violation.clone()), trace: failed.trace, text: failed.to_string() },
    }
}
