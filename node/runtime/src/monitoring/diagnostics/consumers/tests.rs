//! The lag of groups, from the reports of simulated nodes.
use crate::{
    engine::calls::Services,
    monitoring::{
        diagnostics::Observations,
        status::{Consumer, Diagnostics},
    },
    testing::{ServiceSim, SimServices},
};
use corduroy_client::ClusterStatus;
use corduroy_log::{Log, NewRecord, NewTopic};
use corduroy_proto::groups::{GroupCall, HeartbeatRequest, Member, Subscription, group_call::Action};
use std::time::Duration;

const TOPIC: &str = "mail";
const MINUTE: Duration = Duration::from_secs(60);

async fn diagnostics(cluster: &SimServices) -> Diagnostics {
    let mut answers = Vec::new();
    for node in cluster.logs().running() {
        let diagnose = async |services: Services| {
            let log = services.log().expect("the node has started");
            Observations::default().diagnose(log, &services, Duration::ZERO, 0).await
        };
        answers.push(cluster.on(node, diagnose).await.expect("the node runs"));
    }
    Diagnostics::merge(&ClusterStatus::default(), answers, Default::default(), 0)
}

/// Each consumer with its lag, by name.
async fn lags(cluster: &SimServices) -> Vec<String> {
    let found = diagnostics(cluster).await;
    let show = |read: &Consumer<'_>| format!("{}: {}", read.name, crate::groups::show_lag(read.lag, read.max_lag));
    let mut lags = Vec::from_iter(Consumer::all(&found.consumers).iter().map(show));
    lags.sort();
    lags
}

async fn warnings(cluster: &SimServices) -> Vec<String> {
    let findings = diagnostics(cluster).await.late_consumers();
    findings.into_iter().map(|finding| finding.text).filter(|text| text.contains("behind in mail")).collect()
}

/// Sends a heartbeat of the only member of a group. Without topics it leaves.
async fn heartbeat(cluster: &SimServices, group: &str, topics: &[&str]) {
    let subscription = |topic: &&str| Subscription { topic: (*topic).into(), topic_id: 1, partitions: 2 };
    let subscriptions = topics.iter().map(subscription).collect();
    let member = Member { id: "a".into(), session_timeout_ms: 1_800_000, subscriptions, ..Member::default() };
    let action = Some(Action::Heartbeat(HeartbeatRequest::default()));
    let call = GroupCall { group: group.into(), member: Some(member), action, ..GroupCall::default() };

    let send = async move |services: Services| services.registry.groups()?.call(&call).await;
    cluster.on(1, send).await.expect("the node runs").expect("there is a coordinator");
}

#[test]
fn group_that_never_commits_has_a_lag_and_then_a_warning() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(3, |node| node).await;
        let logs = cluster.logs();
        let append = async |partition, count| {
            logs.append(TOPIC, partition, vec![NewRecord::new("a"); count]).await.expect("it has a leader");
        };
        logs.create_topic(NewTopic::new(TOPIC, 2)).await.expect("it is new");
        append(0, 10).await;
        append(1, 10).await;
        for node in logs.running() {
            cluster.start_groups(node);
        }

        sim.sleep(2 * MINUTE).await;
        for group in ["half", "never"] {
            heartbeat(&cluster, group, &[TOPIC]).await;
        }
        let commit = async |log: Log| log.commit_cursor(TOPIC, 0, "half", 10, 0, "").await;
        logs.on(1, commit).await.expect("the node runs").expect("it has a leader");
        sim.sleep(MINUTE).await;
        assert_eq!(lags(&cluster).await, ["half: 0 to 10", "never: 0 to 20"]);

        append(1, 3).await;
        sim.sleep(3 * MINUTE).await;
        assert_eq!(lags(&cluster).await, ["half: 3 to 13", "never: 3 to 23"]);
        assert_eq!(warnings(&cluster).await, [""; 0], "the records are six minutes old, but the groups only four");

        sim.sleep(MINUTE + MINUTE / 10).await;
        let found = warnings(&cluster).await;
        assert!(found.len() == 2 && found.iter().all(|text| text.contains("without a committed offset")), "{found:?}");

        for group in ["half", "never"] {
            heartbeat(&cluster, group, &[]).await;
        }
        assert_eq!(lags(&cluster).await, ["half: 0"]);
    });
}
