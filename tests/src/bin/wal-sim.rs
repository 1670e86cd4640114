//! `wal-sim`: runs seeds of the WAL simulator, or one seed step by step.
use clap::Parser;
use corduroy_log::testing::PlantedBug;
use corduroy_tests::wal_sim::{Plan, Tally, Violation, planted, run, run_traced, shrink};
use std::{
    panic,
    process::ExitCode,
    time::{Duration, Instant},
};

/// Maximum number of runs to shrink a plan.
const SHRINK_RUNS: u32 = 3000;
/// Every seed that is a multiple of this runs twice, to check that it is reproducible.
const REPEAT_EVERY: u64 = 100;

/// Run the write-ahead log of one node against disk faults
///
/// Each seed draws sizes, a list of calls, and faults. The code under test is the product's; disk and time are
/// simulated. The same seed gives the same run. Stops at the first broken invariant, and prints a smaller plan that
/// breaks it as well and the command that replays it.
///
///   wal-sim --seeds 20000            many seeds, from 0
///   wal-sim --seed 17 --trace        one seed, step by step
///   wal-sim --seeds 1000 --bug M02   with a planted bug, which must be caught
#[derive(Parser)]
#[command(verbatim_doc_comment)]
struct Options {
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Stop after this many seconds, even if seeds are left
    #[arg(long)]
    seconds: Option<u64>,
    /// Plant a bug in the simulated disk: M01, M02 or M04
    #[arg(long)]
    bug: Option<String>,
    /// Print every step of a single seed
    #[arg(long)]
    trace: bool,
    /// Do not search for a smaller plan that fails as well
    #[arg(long)]
    no_shrink: bool,
    /// Print the sum of all counters, and fail if one is zero
    #[arg(long)]
    tally: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let bug = match options.bug.as_deref().map(|id| planted::switch(id).ok_or(id)) {
        None => None,
        Some(Ok(bug)) => Some(bug),
        Some(Err(id)) => {
            eprintln!("unknown planted bug {id}: use M01, M02 or M04");
            return ExitCode::from(2);
        }
    };
    // A panic of the code under test is reported as a violation.
    panic::set_hook(Box::new(|_| ()));
    let (from, count) = options.seed.map_or((options.from, options.seeds), |seed| (seed, 1));
    let began = Instant::now();
    let limit = options.seconds.map(Duration::from_secs);
    let mut tally = Tally::default();
    let mut done = 0;
    for seed in from..from.saturating_add(count) {
        if limit.is_some_and(|limit| began.elapsed() >= limit) {
            break;
        }
        done += 1;
        if let Err(violation) = run_one(seed, bug, options.trace && count == 1, &mut tally) {
            report(seed, bug, &options, &violation);
            println!("caught: seed {seed} after {done} seeds: {}", violation.invariant);
            return ExitCode::FAILURE;
        }
    }
    if options.tally {
        println!("{tally}");
        let missing = tally.missing();
        if !missing.is_empty() {
            println!("caught: seed {from} after {done} seeds: these events never happened: {}", missing.join(", "));
            return ExitCode::FAILURE;
        }
    }
    let rate = done as f64 * 60.0 / began.elapsed().as_secs_f64().max(0.001);
    println!("clean: {done} seeds, {rate:.0} per minute");
    ExitCode::SUCCESS
}

/// Runs a seed; every hundredth twice.
fn run_one(seed: u64, bug: Option<PlantedBug>, trace: bool, tally: &mut Tally) -> Result<(), Violation> {
    let plan = Plan::draw(seed);
    let outcome = if trace {
        println!("{:?}", plan.config);
        run_traced(&plan, bug, |line| println!("{line}"))
    } else {
        run(&plan, bug)
    };
    tally.add(&outcome.tally);
    if let Some(violation) = outcome.violation {
        return Err(violation);
    }
    if seed.is_multiple_of(REPEAT_EVERY) {
        let again = run(&plan, bug);
        if (again.trace_hash, &again.tally) != (outcome.trace_hash, &outcome.tally) {
            let detail = format!("{:016x}, then {:016x}", outcome.trace_hash, again.trace_hash);
            return Err(Violation { invariant: "a seed is reproducible", detail });
        }
    }
    Ok(())
}

fn report(seed: u64, bug: Option<PlantedBug>, options: &Options, violation: &Violation) {
    let plan = Plan::draw(seed);
    println!("seed {seed}: {violation}");
    println!("{:?}", plan.config);
    if options.no_shrink || bug.is_some() {
        return;
    }
    let small = shrink(&plan, bug, SHRINK_RUNS);
    println!("a smaller plan that fails as well (of {} steps):", plan.steps.len());
    for step in &small.steps {
        println!("  {step:?}");
    }
    let outcome = run(&small, bug);
    println!("its result: {}", outcome.violation.map_or("no violation".to_owned(), |violation| violation.to_string()));
    println!("last events:");
    for event in outcome.events.iter().rev().take(40).rev() {
        println!("  {event}");
    }
    println!("replay: cargo run -p tests --bin wal-sim -- --seed {seed} --trace");
}
