//! The WAL simulator for the driver: its options, and how its plans shrink.
use super::{Crash, Plan, Step, Tally, run::run_traced};
use crate::driver::{Bug, Failure, Listener, Outcome, Shrinker, Simulator};
use std::fmt;

/// Number of runs that together must have had every event.
const MANY: u64 = 1000;

/// The write-ahead log of one node, against disk faults
///
/// Each seed draws sizes, a list of calls, and faults. A thousand seeds take seconds.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct WalSim {
    /// Plant a bug in the simulated disk, which must be caught
    #[arg(long)]
    pub bug: Option<Bug>,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.config)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "  {step:?}"))
    }
}

impl Simulator for WalSim {
    type Plan = Plan;
    type Tally = Tally;

    fn replay(&self, seed: u64) -> String {
        crate::driver::replay(&self.bug.map_or("wal".into(), |bug| format!("wal --bug {bug:?}")), seed)
    }

    fn draw(&self, seed: u64) -> Plan {
        Plan::draw(seed)
    }

    fn run(&self, plan: &Plan, mut listener: Option<Listener>) -> Outcome<Tally> {
        let report = |line: &str| listener.iter_mut().for_each(|listener| listener(line));
        let super::Outcome { tally, trace_hash, violation, events, .. } =
            run_traced(plan, self.bug.map(Bug::planted), report);
        let failure = violation.map(|violation| Failure {
            invariant: violation.invariant.into(),
            violation: violation.to_string(),
            events,
        });
        Outcome { result: failure.map_or(Ok(tally), Err), trace: trace_hash }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|plan| &mut plan.steps);
        for at in 0..shrinker.plan.steps.len() {
            for step in simpler(&shrinker.plan.steps[at]) {
                if step != shrinker.plan.steps[at] {
                    shrinker.attempt(|plan| plan.steps[at] = step);
                }
            }
        }
    }

    fn add(sum: &mut Tally, tally: &Tally) {
        sum.add(tally);
    }

    fn summary(_: &Tally) -> Option<String> {
        None
    }

    fn missing(&self, sum: &Tally, runs: u64) -> Vec<String> {
        sum.missing().into_iter().filter(|_| runs >= MANY).map(str::to_owned).collect()
    }
}

/// Simpler variants of a step, the simplest last.
fn simpler(step: &Step) -> Vec<Step> {
    let plain = |crash: &Crash| Crash::plain(crash.power);
    match step {
        Step::Append { partition, sizes } => vec![
            Step::Append { partition: *partition, sizes: sizes.iter().take(1).copied().collect() },
            Step::Append { partition: 0, sizes: vec![10] },
        ],
        Step::Crash(crash) => vec![Step::Crash(plain(crash))],
        Step::CrashAt { operations, crash } => {
            vec![Step::CrashAt { operations: *operations, crash: plain(crash) }]
        }
        Step::Fail { call, nth, error, then } => {
            vec![Step::Fail { call: *call, nth: *nth, error: *error, then: plain(then) }]
        }
        Step::Damage { kind, place, down: Some(crash) } => {
            vec![Step::Damage { kind: *kind, place: *place, down: Some(plain(crash)) }]
        }
        Step::DamageCopies { file, kind, which, noise, down } => {
            vec![Step::DamageCopies { file: *file, kind: *kind, which: *which, noise: *noise, down: plain(down) }]
        }
        _ => Vec::new(),
    }
}
