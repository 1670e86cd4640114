//! Runs the cluster simulator for some seeds. `corduroy_tests::sim` explains a run, and docs/internals/simulation.md how to
//! replay one.
use corduroy_log::testing::rounds;
use corduroy_tests::sim::{self, Bug, Event};
use std::collections::BTreeSet;

#[track_caller]
fn holds(seed: u64) -> sim::PassedRun {
    match sim::run(seed, None) {
        Ok(passed) => passed,
        Err(failed) => panic!("{failed}"),
    }
}

#[test]
fn acknowledged_records_survive_all_simulated_faults() {
    // `.ci/run` and `.ci/nightly` run more seeds with the program `sim`.
    let mut traces = BTreeSet::new();
    for seed in 0..u64::from(rounds(2, 10)) {
        let passed = holds(seed);
        println!("seed {seed}: {} faults, trace {:016x}", passed.tally.fired(), passed.trace);
        assert!(traces.insert(passed.trace), "seed {seed} gave the same run as another seed");
    }
}

#[test]
fn changing_members_lose_no_acknowledged_record() {
    // A short run with three nodes. Another one joins, a machine loses its disk, and a node leaves.
    const SEED: u64 = 2452;
    let passed = holds(SEED);
    println!("{}", passed.tally);
    assert!(passed.tally.of(Event::Joined) > 0, "no node has joined");
}

#[test]
fn cluster_simulation_is_reproducible() {
    // A short run, with three nodes and three partitions.
    const SEED: u64 = 9;
    assert_eq!(holds(SEED), holds(SEED), "the same seed gave two different runs");
}

/// A disk that lies about syncs must be noticed within a few seeds. M01 is not tested here: a vote becomes durable with
/// the next mark, at most ten milliseconds later, and few power cuts happen in between. The WAL simulator, which cuts
/// the power at every operation, catches M01 (`tests/wal_simulation.rs`).
#[test]
fn planted_disk_bugs_are_caught() {
    const ENOUGH: u64 = 20;
    for bug in [Bug::M02, Bug::M04] {
        let caught = (0..ENOUGH).find_map(|seed| sim::run(seed, Some(bug)).err());
        let caught = caught.unwrap_or_else(|| panic!("{bug:?} was not caught by {ENOUGH} seeds"));
        println!("{bug:?}: seed {}: {}", caught.settings.seed, caught.violation);
    }
}

/// The shrunk run must show the same defect and be reproducible.
#[test]
fn failing_run_shrinks_to_a_smaller_one_with_the_same_violation() {
    const RUNS: u32 = 20;
    let failed = (0..20).find_map(|seed| sim::run(seed, Some(Bug::M02)).err()).expect("M02 must be caught");
    let whole = failed.plan.clone();
    let invariant = failed.violation.invariant;
    let mut steps = 0;
    let small = sim::shrink(*failed, RUNS, |_| steps += 1);
    assert!(steps > 0, "nothing was removed");
    assert_eq!(small.violation.invariant, invariant);
    assert!(
        small.plan.faults.len() < whole.faults.len(),
        "{} faults are left of {}",
        small.plan.faults.len(),
        whole.faults.len()
    );
    assert!(
        small.plan.operations.len() < whole.operations.len() / 2,
        "{} operations are left of {}",
        small.plan.operations.len(),
        whole.operations.len()
    );
    let again = sim::run_plan(&small.settings, &small.plan, None).expect_err("the shrunk plan must fail, too");
    assert_eq!((again.violation, again.trace), (small.violation, small.trace));
}
