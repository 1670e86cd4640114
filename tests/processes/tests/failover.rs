//! How leadership moves between real processes when a leader is killed or stopped. Its return takes seconds, so
//! `tests/simulation/failover.rs` checks that in virtual time.
//!
//! The tests print how long nothing was acknowledged (`-- --nocapture`), but set no limit. Log lines of the nodes show
//! that leadership did not move because of a timeout.
use crate::harness::{AssertExit as _, AssertNode as _, Cluster, NodeProcess, Run};
use corduroy_log::testing::rounds;
use corduroy_tests::checker::Progress;

const PARTITIONS: u32 = 3;
/// Log line of a node that replaces a leader because a majority reports its death.
const LEADER_DIED: &str = "the leader's process is gone";
/// Log line of a stopping node once other nodes lead all of its partitions. It contains their number.
const TRANSFER_COMPLETE: &str = "leadership transfer is complete";

#[tokio::test(flavor = "multi_thread")]
async fn killed_leader_is_replaced_when_a_majority_reports_its_death() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    let (mut reported, mut late) = (0, 0);
    while reported < rounds(1, 3) {
        let leader = run.leader().await;
        run.begin_fault("kill -9 of a leader", Progress::Throughout);
        let others = others(&run.cluster, leader);
        let since = run.load.recorder.now();
        let lines_before: Vec<usize> = others.iter().map(|node| count_in_log(node, LEADER_DIED)).collect();
        run.cluster.node(leader).kill();
        let leaders = run.cluster.leaders_without(PARTITIONS, leader).await;
        assert!(!leaders.contains(&leader), "{leaders:?}");
        run.faults.mark_fired();
        run.wait_for_progress().await;
        println!("nothing acknowledged for at most {:?}", run.load.recorder.gaps(since));
        let others = self::others(&run.cluster, leader);
        match others.iter().zip(lines_before).find(|(node, before)| count_in_log(node, LEADER_DIED) <= *before) {
            None => reported += 1,
            // On a busy machine the election timeout may end before the reports arrive, but not every time.
            Some((node, _)) => {
                late += 1;
                assert!(late < 4, "node {} waited for a timeout:\n{}", node.id, node.log_tail());
            }
        }
        run.cluster.node(leader).start();
        run.cluster.node(leader).wait_ready();
        run.end_fault();
        run.wait_for_progress().await;
    }
    run.check().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_transfers_its_leaderships_before_exit() {
    let mut run = Run::start(Cluster::start(), PARTITIONS).await;
    for _ in 0..rounds(1, 3) {
        let id = run.leader().await;
        run.begin_fault(&format!("SIGTERM of node {id}"), Progress::Throughout);
        let since = run.load.recorder.now();
        run.cluster.node(id).terminate();
        let ended = run.cluster.node(id).wait();
        ended.assert(0, &[TRANSFER_COMPLETE]);
        run.faults.mark_fired();
        assert!(transferred_leaderships(&ended.log) > 0, "node {id} led a partition:\n{}", ended.log);
        // Leadership must have moved before the exit, not because other nodes noticed the death of the process.
        let leaders = run.cluster.leaders_without(PARTITIONS, id).await;
        assert!(!leaders.contains(&id), "{leaders:?}");
        run.wait_for_progress().await;
        run.cluster.node(id).start();
        run.cluster.node(id).wait_ready();
        run.end_fault();
        run.wait_for_progress().await;
        println!("restart of node {id}: nothing acknowledged for at most {:?}", run.load.recorder.gaps(since));
    }
    run.check().await;
}

/// All nodes except one.
fn others(cluster: &Cluster, id: u64) -> Vec<&NodeProcess> {
    cluster.nodes.iter().filter(|node| node.id != id).collect()
}

/// The number of transferred leaderships in the log of a stopped node.
fn transferred_leaderships(log: &str) -> u32 {
    let line = log.lines().find(|line| line.contains(TRANSFER_COMPLETE)).expect("asserted before");
    let (_, number) = line.rsplit_once("leads=").expect("a number of leads");
    number.trim().parse().expect("a number of leads")
}

/// How often a text is in the log of a node since its last start.
fn count_in_log(node: &NodeProcess, text: &str) -> usize {
    node.log_of_run().matches(text).count()
}
