//! Fixed plans, each run with a crash at every disk operation.
use super::{
    fault::{Crash, DamageKind, DamageLocation},
    plan::{Config, Plan, Step},
    run::{Outcome, Violation, run},
    tally::Tally,
};

/// Small sizes, so that every disk operation, and every one of the recovery after it, can be tried.
const SIZES: Config = Config {
    segment_bytes: 12 << 10,
    commit_bytes: 2 << 10,
    hot_tail_bytes: 1 << 10,
    partitions: 3,
    sector: 512,
    sync_micros: 200,
    supply: None,
    spread: false,
};

fn append(partition: u8, sizes: &[u32]) -> Step {
    Step::Append { partition, sizes: sizes.to_vec() }
}

fn vote(partition: u8) -> Step {
    Step::Vote { partition }
}

/// Fills segments in which only a small entry stays, and lets the cleaner work.
fn mixed(segments: u8) -> Vec<Step> {
    let segment = |_| [append(1, &[5000]), append(0, &[50]), Step::Committed { partition: 0 }, Step::Wait];
    let purge = [Step::Purge { partition: 1, forget: segments }, Step::Wait, Step::Pause { micros: 5000 }];
    (0..segments).flat_map(segment).chain(purge).collect()
}

/// All scripts, by name.
pub fn all() -> Vec<(&'static str, Plan)> {
    use Step::{Committed, Install, Pause, Peer, Purge, Reopen, Truncate, Wait};
    let script = |name, steps: Vec<Step>| (name, Plan { seed: 1, config: SIZES, steps });
    let sized = |name, config, steps| (name, Plan { seed: 1, config, steps });
    vec![
        script("one entry after the other", (0..6).flat_map(|_| [append(0, &[100]), Wait]).collect()),
        script(
            "many partitions in one batch",
            vec![
                append(0, &[100, 200]),
                append(1, &[0, 300]),
                vote(2),
                append(2, &[700, 1]),
                Wait,
                append(1, &[50]),
                append(0, &[50]),
                Wait,
            ],
        ),
        script(
            "one append over many batches",
            vec![
                append(0, &[900; 8]),
                vote(1),
                append(1, &[10]),
                Wait,
                Committed { partition: 0 },
                append(1, &[10]),
                Wait,
            ],
        ),
        script("rotations", (0..5).flat_map(|_| [append(0, &[1800, 1500]), append(1, &[900]), Wait]).collect()),
        script(
            "an entry larger than a segment",
            vec![append(0, &[10]), append(1, &[30_000]), Wait, append(0, &[10]), Wait],
        ),
        script(
            "conflicts in a Raft log",
            vec![
                append(0, &[300, 300, 300]),
                Wait,
                Truncate { partition: 0, remove: 2 },
                append(0, &[301, 302]),
                Truncate { partition: 0, remove: 1 },
                append(0, &[400]),
                Truncate { partition: 0, remove: 9 },
                append(0, &[500]),
                Wait,
            ],
        ),
        script(
            "votes and peers",
            vec![
                vote(0),
                Wait,
                Peer { node: 2 },
                vote(1),
                vote(0),
                Wait,
                append(0, &[10]),
                vote(0),
                Peer { node: 3 },
                Peer { node: 2 },
                Wait,
            ],
        ),
        script(
            "purges and snapshots",
            vec![
                append(0, &[200; 5]),
                append(1, &[200; 2]),
                Purge { partition: 0, forget: 2 },
                Wait,
                Install { partition: 1, ahead: 4 },
                append(1, &[60]),
                Purge { partition: 0, forget: 3 },
                append(0, &[70]),
                Wait,
            ],
        ),
        script("relocation", [mixed(5), mixed(3), vec![Purge { partition: 0, forget: 8 }, Wait]].concat()),
        script(
            "closed and opened",
            vec![
                append(0, &[100]),
                Committed { partition: 0 },
                Reopen,
                append(1, &[4000]),
                Reopen,
                Reopen,
                vote(0),
                append(0, &[5000]),
                Committed { partition: 0 },
                Reopen,
            ],
        ),
        sized(
            "syncs that take long, sectors of 4096 bytes",
            Config { sector: 4096, sync_micros: 20_000, ..SIZES },
            vec![
                append(0, &[100]),
                Pause { micros: 3000 },
                append(1, &[600, 600]),
                vote(0),
                Pause { micros: 15_000 },
                Truncate { partition: 0, remove: 1 },
                append(0, &[2500]),
                Pause { micros: 30_000 },
                append(2, &[8000]),
                Wait,
            ],
        ),
    ]
}

/// The result of a script with faults at many points.
#[derive(Clone, Debug, Default)]
pub struct ScriptReport {
    /// Number of disk operations of the script, including the first start.
    pub points: u64,
    /// Counters of all runs.
    pub tally: Tally,
    /// The first violation, and the plan that caused it.
    pub violation: Option<(Plan, Violation)>,
}

impl ScriptReport {
    fn add(&mut self, plan: Plan) -> Option<Outcome> {
        let outcome = run(&plan, None);
        self.tally.add(&outcome.tally);
        match outcome.violation {
            Some(violation) => {
                self.violation = Some((plan, violation));
                None
            }
            None => Some(outcome),
        }
    }

    /// The plan with a crash at a disk operation.
    fn with(plan: &Plan, seed: u64, point: u64, crash: Crash) -> Plan {
        let mut steps = vec![Step::CrashAt { operations: point, crash }];
        steps.extend(plan.steps.iter().cloned());
        Plan { seed, steps, ..plan.clone() }
    }

    fn fill(&mut self, plan: &Plan, seeds: u64, every: u32) -> Option<()> {
        let operations = self.add(plan.clone())?.operations;
        for point in 1..=operations {
            let killed = self.add(Self::with(plan, 1, point, Crash::plain(false)))?.tally;
            if killed.kills + killed.recovery_crashes == 0 {
                // The script ended before this operation. The final checks, which follow it, run without faults.
                break;
            }
            self.points = point;
            let mut longest = 0;
            for seed in 1..=seeds {
                longest = longest.max(self.add(Self::with(plan, seed, point, Crash::plain(true)))?.longest_recovery);
            }
            for inner in (1 + point % u64::from(every)..=longest).step_by(every as usize) {
                let nested = vec![(inner, inner % 4 != 0), (1 + (point + inner) % longest, true)];
                self.add(Self::with(plan, point, point, Crash { nested, ..Crash::plain(true) }))?;
            }
        }
        Some(())
    }
}

/// Runs a script with a kill and with power cuts at each of its disk operations, then with a second crash during the
/// recovery, and a third one in the recovery after that. A power cut is tried with `seeds` seeds, each of which keeps
/// other unsynced data.
///
/// The second crash is tried at one in `every` operations of the recovery. The next first crash tries the ones after
/// these, so `every` first crashes in a row cover all operations.
pub fn crash_everywhere(plan: &Plan, seeds: u64, every: u32) -> ScriptReport {
    let mut report = ScriptReport::default();
    report.fill(plan, seeds, every);
    report
}

/// Runs a script and then damages the disk while the node is down: every kind of damage at `places` locations, one at a
/// time.
pub fn damage_everywhere(plan: &Plan, kinds: &[DamageKind], places: u64) -> ScriptReport {
    let mut report = ScriptReport::default();
    for &kind in kinds {
        for at in 0..places {
            let place = DamageLocation { back: at % 4, thousandth: at * 1000 / places, noise: at };
            let mut steps = plan.steps.clone();
            steps.push(Step::Damage { kind, place, down: Some(Crash::plain(true)) });
            if report.add(Plan { seed: at, steps, ..plan.clone() }).is_none() {
                return report;
            }
        }
    }
    report
}
