//! Runs the WAL simulator: fixed scripts with a crash at every disk operation, a batch of seeds, and planted bugs that
//! must be caught. `CORDUROY_WAL_SEEDS` sets the number of seeds (default: 500).
use corduroy_log::testing::rounds;
use corduroy_tests::{
    driver::{Bug, Simulator as _, shrink},
    wal_sim::{
        DamageKind, Plan, Tally, WalSim,
        scripts::{self, ScriptReport},
    },
};

/// First seed of this test. `sim wal` starts at 0.
const FROM: u64 = 1_000_000;

fn seeds() -> u64 {
    let seeds = std::env::var("CORDUROY_WAL_SEEDS").ok();
    seeds.map_or(500, |seeds| seeds.parse().expect("CORDUROY_WAL_SEEDS is a number"))
}

fn script(name: &str) -> Plan {
    let found = scripts::all().into_iter().find(|(known, _)| *known == name);
    found.unwrap_or_else(|| panic!("unknown script {name:?}")).1
}

#[track_caller]
fn is_clean(name: &str, report: &ScriptReport) {
    if let Some((plan, violation)) = &report.violation {
        panic!("{name}: {violation}\n{plan:#?}");
    }
}

fn crash_at_every_point(name: &str) {
    // The second crash is tried at one in 22 operations of a recovery, or at all of them.
    let every = rounds(22, 1);
    let report = scripts::crash_everywhere(&script(name), 2, every);
    is_clean(name, &report);
    let (points, tally) = (report.points, &report.tally);
    println!("{name}: {points} disk operations, {} runs\n{tally}", tally.runs);
    assert!(points >= 30, "{name}: only {points} disk operations");
    assert!(name != "relocation" || tally.cold_recoveries > tally.runs / 4, "{tally}");
    // One kill, two power cuts, and the second crashes: a recovery has more than 45 operations.
    let least = points * (3 + 45 / u64::from(every));
    assert!(tally.runs > least, "{name}: only {} runs for {points} disk operations", tally.runs);
    for (what, count) in [
        ("power cuts", tally.power_cuts),
        ("kills", tally.kills),
        ("crashes during a recovery", tally.recovery_crashes),
        ("recoveries that lost only unacknowledged calls", tally.unacked_lost),
        ("acknowledgements", tally.acknowledged),
    ] {
        assert!(count > tally.runs / 100, "{name}: only {count} {what} in {} runs", tally.runs);
    }
}

macro_rules! crash_tests {
    ($($test:ident: $name:literal,)*) => {
        $(#[test]
        fn $test() {
            crash_at_every_point($name);
        })*

        #[test]
        fn every_script_has_a_crash_test() {
            let names: Vec<_> = scripts::all().into_iter().map(|(name, _)| name).collect();
            assert_eq!(names, [$($name),*]);
        }
    };
}

crash_tests! {
    crashes_during_single_appends: "one entry after the other",
    crashes_during_a_batch_of_many_partitions: "many partitions in one batch",
    crashes_during_an_append_of_many_batches: "one append over many batches",
    crashes_during_rotations: "rotations",
    crashes_during_an_entry_larger_than_a_segment: "an entry larger than a segment",
    crashes_during_raft_log_conflicts: "conflicts in a Raft log",
    crashes_during_votes_and_peers: "votes and peers",
    crashes_during_purges_and_snapshots: "purges and snapshots",
    crashes_during_relocation: "relocation",
    crashes_during_close_and_open: "closed and opened",
    crashes_during_slow_syncs_with_large_sectors: "syncs that take long, sectors of 4096 bytes",
}

#[test]
fn damage_at_any_location_is_refused_or_harmless() {
    for name in ["rotations", "closed and opened"] {
        let report = scripts::damage_everywhere(&script(name), &DamageKind::ALL, 60);
        is_clean(name, &report);
        let tally = &report.tally;
        assert!(tally.damage > 200 && tally.damage_refused > 100, "{name}:\n{tally}");
    }
}

#[test]
fn many_seeds_have_no_violation_and_every_event() {
    let seeds = seeds();
    let mut tally = Tally::default();
    for seed in FROM..FROM + seeds {
        tally.add(&WalSim::default().holds(seed).0);
    }
    println!("{tally}");
    if seeds >= 500 {
        assert_eq!(tally.missing(), Vec::<&str>::new(), "these events never happened\n{tally}");
    }
    assert!(tally.acknowledged * 10 > tally.calls * 6, "too few calls were acknowledged\n{tally}");
}

#[test]
fn wal_simulation_is_reproducible() {
    let sim = WalSim::default();
    for seed in FROM..FROM + 20 {
        assert_eq!(sim.holds(seed), sim.holds(seed), "seed {seed}");
    }
    assert_ne!(sim.holds(FROM).1, sim.holds(FROM + 1).1);
}

#[test]
fn failing_wal_plan_shrinks_to_a_few_steps() {
    let sim = WalSim { bug: Some(Bug::M02) };
    let long = (0..200).map(|seed| sim.draw(seed)).filter(|plan| plan.steps.len() > 40);
    let mut failing = long.filter_map(|plan| Some((sim.run(&plan, None).result.err()?, plan)));
    let (failure, plan) = failing.next().expect("M02 is caught");
    let (small, same) = shrink(&sim, plan, failure.clone(), 500);
    assert!(small.steps.len() < 10 && same.invariant == failure.invariant, "{small}");
}

#[test]
fn planted_wal_bugs_are_caught_within_200_seeds() {
    const STARTS: u64 = 9;
    const ENOUGH: u64 = 200;
    for bug in Bug::ALL {
        let caught = |start: u64| {
            let from = start * 10_000;
            (from..from + ENOUGH).position(|seed| WalSim { bug: Some(bug) }.failure(seed).is_some())
        };
        let mut needed: Vec<usize> = (0..STARTS)
            .map(|start| 1 + caught(start).unwrap_or_else(|| panic!("{bug:?} was not caught from start {start}")))
            .collect();
        needed.sort_unstable();
        println!("{bug:?}: median {} seeds of {STARTS} starts", needed[needed.len() / 2]);
    }
}
