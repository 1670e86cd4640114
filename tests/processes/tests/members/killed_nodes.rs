//! Nodes are killed while a replica moves.
use super::{command, wait_settled};
use crate::harness::{AssertNode as _, Cluster, Run, TEST_TIMEOUT, TOPIC, topic_leaders};
use corduroy_log::testing::rounds;
use corduroy_tests::checker::Progress;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// Number of nodes. The partition has a replica on three of them, or on all.
const NODES: u64 = 4;

/// A step of a move. The leader of the partition logs each one before it takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Learner,
    TwoSets,
    NewSet,
    Report,
}

/// What a node does in a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Leader,
    NewReplica,
    OldReplica,
    /// Leader of `_cluster/0`, which plans the move.
    Planner,
}

/// All pairs of step and role, with the number of replicas that the move leads to. A move that only removes a replica
/// has no learner.
const CASES: [(Step, Role, u32); 15] = [
    (Step::Learner, Role::NewReplica, 4),
    (Step::TwoSets, Role::Leader, 3),
    (Step::Report, Role::Planner, 4),
    (Step::NewSet, Role::OldReplica, 3),
    (Step::Learner, Role::Leader, 4),
    (Step::TwoSets, Role::OldReplica, 3),
    (Step::Learner, Role::Planner, 4),
    (Step::Report, Role::OldReplica, 3),
    (Step::TwoSets, Role::NewReplica, 4),
    (Step::TwoSets, Role::Planner, 3),
    (Step::NewSet, Role::NewReplica, 4),
    (Step::NewSet, Role::Leader, 3),
    (Step::Report, Role::NewReplica, 4),
    (Step::NewSet, Role::Planner, 3),
    (Step::Report, Role::Leader, 4),
];

/// A move takes rounds of a second. `move_is_completed_when_a_node_is_killed_after_any_step` has all cases in virtual time.
#[tokio::test(flavor = "multi_thread")]
async fn move_ends_when_any_participant_is_killed_at_any_step() {
    let mut run = Run::start(Cluster::start(), 1).await;
    run.cluster.join();
    for (step, role, wanted) in CASES.into_iter().take(rounds(1, 15) as usize) {
        run.begin_fault(&format!("kill -9 of the {role:?} at the step {step:?}"), Progress::Throughout);
        // On a busy machine the step may be over before it is seen. The checker fails if that happens every time.
        for _ in 0..10 {
            set_replication(&run.cluster, 3 + 4 - wanted);
            let Some(victim) = move_until(&run.cluster, wanted, step, role).await else { continue };
            run.cluster.node(victim).kill();
            run.faults.mark_fired();
            run.wait_for_progress().await;
            run.cluster.start_all();
            wait_settled(&run.cluster);
            assert_eq!(replicas(&run.cluster).await.len(), wanted as usize, "{role:?} killed at {step:?}");
            break;
        }
        run.end_fault();
        run.wait_for_progress().await;
    }
    // The checker expects the partition on every node.
    set_replication(&run.cluster, 4);
    run.check().await;
}

/// Changes the number of replicas, and waits until they are in place.
fn set_replication(cluster: &Cluster, replication: u32) {
    let altered = command(cluster, 0, &["topics", "alter", TOPIC, "--yes", "--replication", &replication.to_string()]);
    assert!(altered.contains(&format!("{replication} replicas of each")), "{altered}");
    wait_settled(cluster);
}

async fn replicas(cluster: &Cluster) -> BTreeSet<u64> {
    let status = cluster.admin().cluster().await.expect("the nodes are ready");
    let partitions = status.partitions.into_iter().filter(|partition| partition.topic == TOPIC);
    partitions.flat_map(|partition| partition.replicas).collect()
}

/// Adds or removes a replica, and returns at a step of that move with the node that has a role in it. `None`: a later
/// step had begun already.
async fn move_until(cluster: &Cluster, wanted: u32, step: Step, role: Role) -> Option<u64> {
    let before = replicas(cluster).await;
    let planner = topic_leaders(&cluster.admin().cluster().await.expect("the nodes are ready"), "_cluster")[0];
    let earlier: Vec<usize> = cluster.nodes.iter().map(|node| node.log_of_run().len()).collect();
    cluster.admin().set_replication(TOPIC, wanted).await.expect("there are four nodes");
    let deadline = Instant::now() + TEST_TIMEOUT;
    let (leader, taken) = loop {
        let steps = cluster.nodes.iter().zip(&earlier).flat_map(|(node, earlier)| {
            let log = node.log_of_run();
            let steps = log[*earlier..].split_inclusive('\n').filter_map(|line| LoggedStep::parse(line, &before));
            steps.map(|taken| (node.id, taken)).collect::<Vec<_>>()
        });
        if let Some(last) = steps.filter(|(_, taken)| taken.step >= step).max_by_key(|(_, taken)| taken.step) {
            break last;
        }
        assert!(Instant::now() < deadline, "no node has logged the step {step:?}\n{}", cluster.logs());
        tokio::time::sleep(Duration::from_millis(2)).await;
    };
    let victim = match role {
        Role::Leader => Some(leader),
        Role::NewReplica => (1..=NODES).find(|node| !before.contains(node)),
        Role::OldReplica => before.difference(&taken.voters).next().copied(),
        Role::Planner => planner,
    };
    victim.filter(|_| taken.step == step)
}

/// A step in the log of a node.
struct LoggedStep {
    step: Step,
    /// The newest set of voters.
    voters: BTreeSet<u64>,
}

impl LoggedStep {
    /// Reads a whole line, such as `... partition=order/0 voters=[{1, 2, 3}, {1, 2, 3, 4}] ...`. `before`: the voters
    /// before the move.
    fn parse(line: &str, before: &BTreeSet<u64>) -> Option<Self> {
        let (_, sets) = line.strip_suffix('\n')?.split_once(&format!("partition={TOPIC}/0 voters=["))?;
        let (sets, _) = sets.split_once("}]")?;
        let (older, newest) = sets.rsplit_once('{')?;
        let voters: BTreeSet<u64> = newest.split(", ").map(|id| id.parse().expect("a node id")).collect();
        let step = if line.contains("the replicas are in place") {
            Step::Report
        } else if !older.is_empty() {
            Step::TwoSets
        } else if voters == *before {
            Step::Learner
        } else {
            Step::NewSet
        };
        Some(LoggedStep { step, voters })
    }
}
