//! Runs the cluster simulator for some seeds. `corduroy_tests::sim` explains a run, and docs/internals/testing.md how to
//! replay one.
use corduroy_log::testing::rounds;
use corduroy_tests::{
    driver::{Bug, Simulator as _, shrink},
    sim::{Event, LogSim},
};
use std::collections::BTreeSet;

const SIM: LogSim = LogSim { bug: None, nodes: None };

#[test]
fn acknowledged_records_survive_all_simulated_faults() {
    // `.ci/run` and `.ci/nightly` run more seeds with the program `sim`.
    let mut traces = BTreeSet::new();
    for seed in 0..u64::from(rounds(2, 10)) {
        let (tally, trace) = SIM.holds(seed);
        println!("seed {seed}: {} faults, trace {trace:016x}", tally.fired());
        assert!(traces.insert(trace), "seed {seed} gave the same run as another seed");
    }
}

#[test]
fn changing_members_lose_no_acknowledged_record() {
    // A short run with three nodes. Another one joins, a machine loses its disk, and a node leaves.
    const SEED: u64 = 2452;
    let (tally, _) = SIM.holds(SEED);
    println!("{tally}");
    assert!(tally.of(Event::Joined) > 0, "no node has joined");
}

#[test]
fn cluster_simulation_is_reproducible() {
    // A short run, with three nodes and three partitions.
    const SEED: u64 = 9;
    assert_eq!(SIM.holds(SEED), SIM.holds(SEED), "the same seed gave two different runs");
}

/// A disk that lies about syncs must be noticed within a few seeds. M01 is not tested here: a vote becomes durable with
/// the next mark, at most ten milliseconds later, and few power cuts happen in between. The WAL simulator, which cuts
/// the power at every operation, catches M01 (`tests/wal_simulation.rs`).
#[test]
fn planted_disk_bugs_are_caught() {
    const ENOUGH: u64 = 20;
    for bug in [Bug::M02, Bug::M04] {
        let caught = (0..ENOUGH).find_map(|seed| LogSim { bug: Some(bug), nodes: None }.failure(seed));
        let caught = caught.unwrap_or_else(|| panic!("{bug:?} was not caught by {ENOUGH} seeds"));
        println!("{bug:?}: {caught}");
    }
}

/// The shrunk run must show the same defect and be reproducible.
#[test]
fn failing_run_shrinks_to_a_smaller_one_with_the_same_violation() {
    const RUNS: u32 = 20;
    let sim = LogSim { bug: Some(Bug::M02), nodes: None };
    let (whole, failure) = (0..20).find_map(|seed| Some((sim.draw(seed), sim.failure(seed)?))).expect("M02 is caught");
    let (small, same) = shrink(&sim, whole.clone(), failure.clone(), RUNS);
    assert_eq!(same.invariant, failure.invariant);
    assert!(small.plan.faults.len() < whole.plan.faults.len(), "{small}");
    assert!(small.plan.operations.len() < whole.plan.operations.len() / 2, "{small}");
    assert_eq!(sim.run(&small, None).result, Err(same));
}

/// One direction of one link among three nodes, a node that is cut off, and two links among five.
#[test]
fn promise_holds_while_links_are_cut() {
    for seed in [1, 3, 64] {
        corduroy_tests::links_sim::LinksSim {}.holds(seed);
    }
}
