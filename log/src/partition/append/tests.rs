//! Leaders without a majority. `tests/simulation/appends.rs` has the tests that need only the public API.
use super::*;
use crate::{
    Log, NewTopic,
    id::NodeId,
    testing::{Sim, SimCluster},
};
use futures::future::join_all;

const MS: Duration = Duration::from_millis(1);

fn with_cluster<F: Future>(seed: u64, test: impl FnOnce(Sim, SimCluster) -> F) -> F::Output {
    let sim = Sim::seed(seed);
    sim.run(async {
        let cluster = SimCluster::new(&sim, 3);
        cluster.start().await;
        cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
        test(sim.clone(), cluster).await
    })
}

#[test]
fn appends_at_cut_off_leader_fail_or_have_unknown_outcome() {
    with_cluster(11, |sim, cluster| async move {
        let leader = cluster.await_leader("order", 0).await;
        let others: Vec<NodeId> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
        others.iter().for_each(|other| sim.cut(leader, *other));
        let began = sim.elapsed();
        // More appends than fit into the pipeline, some before and some after the end of the leader's lease.
        let appends = (0..3 * MAX_IN_FLIGHT as u32).map(|n| {
            let (sim, cluster) = (sim.clone(), cluster.clone());
            async move {
                sim.sleep(10 * MS * n).await;
                let append = async |log: Log| log.partition("order", 0)?.append(vec![NewRecord::new("x")]).await;
                let answer = cluster.on(leader, append).await.unwrap();
                (answer, sim.elapsed() - 10 * MS * n)
            }
        });
        let answers = join_all(appends).await;
        let is_unknown = |answer: &Result<Ack, LogError>| matches!(answer, Err(LogError::UnknownOutcome(_)));
        let unknown = answers.iter().filter(|(answer, _)| is_unknown(answer)).count();
        let refused = answers.iter().filter(|(answer, _)| matches!(answer, Err(LogError::NotLeader { .. }))).count();
        assert!(unknown > 0 && refused > 0 && unknown + refused == answers.len(), "{unknown} {refused} {answers:?}");
        assert!(answers.iter().all(|(_, at)| *at < began + 1000 * MS), "{answers:?}");
        // By then the others have a new leader.
        sim.heal_all();
        let other = cluster.on(others[0], async |log: Log| log.partition("order", 0).unwrap().info()).await;
        assert!(other.unwrap().leader.is_some_and(|now| now != leader));
    });
}

#[test]
fn restarted_leader_without_majority_does_not_lead() {
    with_cluster(12, |sim, cluster| async move {
        let leader = cluster.await_leader("order", 0).await;
        cluster
            .on(leader, async |log| log.partition("order", 0).unwrap().append(vec![NewRecord::new("x")]).await)
            .await
            .unwrap()
            .unwrap();
        cluster.nodes().into_iter().for_each(|node| cluster.kill(node));
        let log = cluster.restart(leader).await.unwrap();
        sim.sleep(100 * MS).await;
        let partition = log.partition("order", 0).unwrap();
        assert_eq!(partition.leader_term(), None);
        sim.sleep(1000 * MS).await;
        assert_eq!(partition.core.log.wal().vote().map(|vote| vote.node), Some(leader));
        assert_eq!(partition.leader_term(), None);
    });
}
