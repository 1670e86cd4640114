//! Webhooks on whole clusters in virtual time: all events are delivered and retries are on time, although leaders fail.
use super::{Transport, WebhookResponse};
use crate::{
    proto::{self as pb, Cursor, Outcome, Status, command::Command, state::State},
    rules::{Webhook, group_of_key, id_of},
};
use corduroy_log::{
    Config, NewRecord, NewTopic, NodeId, Role,
    backup::RestoreSource,
    testing::{RaftHooks, Sim as World, SimCluster, rounds},
    world::Tasks,
};
use corduroy_runtime::{
    Registry,
    calls::{CommandError, CommandOptions},
    service::Contract as _,
    testing::{ServiceSim, SimServices},
};
use openraft_rt::AsyncRuntime;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const TOPIC: &str = "points";
const ID: &str = "s";
/// A call of this URL panics.
const BROKEN: &str = "http://broken/";
const SECOND: Duration = Duration::from_secs(1);
/// Pauses between attempts. Long enough for an election.
const RETRY: [Duration; 5] = [
    Duration::from_secs(5),
    Duration::from_secs(10),
    Duration::from_secs(20),
    Duration::from_secs(40),
    Duration::from_secs(80),
];

/// The receiver of all calls.
#[derive(Clone)]
struct Receiver {
    world: World,
    /// Event id and virtual time of each call.
    calls: Arc<Mutex<Vec<(String, Duration)>>>,
    /// The header `traceparent` of each call that has one.
    traces: Arc<Mutex<Vec<String>>>,
    /// Whether it accepts events.
    well: Arc<AtomicBool>,
    /// Duration of a call.
    pace: Duration,
}

impl Receiver {
    fn new(sim: &ServiceSim, well: bool) -> Self {
        let calls = Arc::default();
        let pace = Duration::from_millis(2);
        Receiver { world: sim.world().clone(), calls, traces: Arc::default(), well: Arc::new(well.into()), pace }
    }

    fn transport(&self) -> Transport {
        let receiver = self.clone();
        Arc::new(move |request| {
            let receiver = receiver.clone();
            Box::pin(async move {
                assert_ne!(request.url, BROKEN, "planted panic");
                <Tasks as AsyncRuntime>::sleep(receiver.pace).await;
                receiver.calls.lock().expect("no panic while locked").push((request.id, receiver.world.elapsed()));
                receiver.traces.lock().expect("no panic while locked").extend(request.traceparent);
                let well = receiver.well.load(Ordering::Relaxed);
                let outcome = if well { Outcome::Delivered } else { Outcome::Failed };
                WebhookResponse { outcome, result: String::new(), retry_after: Duration::ZERO }
            })
        })
    }

    fn calls(&self) -> Vec<(String, Duration)> {
        self.calls.lock().expect("no panic while locked").clone()
    }
}

fn services(receiver: &Receiver) -> impl Fn(Registry) -> Registry + use<> {
    let transport = receiver.transport();
    move |node| crate::testing::call_webhooks(node, transport.clone()).service(Webhook::new(RETRY.into()))
}

/// Three nodes, a topic with one partition, and a subscription to it.
async fn cluster(sim: &ServiceSim, receiver: &Receiver, ordered: bool) -> SimServices {
    let cluster = sim.cluster(3, services(receiver)).await;
    cluster.logs().create_topic(NewTopic::new(TOPIC, 1)).await.expect("a new topic");
    command(&cluster, Command::Create(pb::Subscription { ordered, ..wanted(&[TOPIC]) })).await.expect("created");
    cluster
}

/// A subscription that reads these topics from the beginning.
fn wanted(topics: &[&str]) -> pb::Subscription {
    let cursor = |topic: &&str| Cursor { topic: (*topic).into(), ..Cursor::default() };
    let cursors = topics.iter().map(cursor).collect();
    let topics = topics.iter().map(|topic| (*topic).into()).collect();
    pb::Subscription { topics, cursors, ..pb::Subscription::default() }
}

async fn command(cluster: &SimServices, command: Command) -> Result<pb::Reply, CommandError> {
    command_for(cluster, ID, command).await
}

async fn command_for(cluster: &SimServices, id: &str, command: Command) -> Result<pb::Reply, CommandError> {
    let command = pb::Command { command: Some(command) };
    Ok(cluster.command::<Webhook>(id, &command).await?.value)
}

async fn set(cluster: &SimServices, id: &str, status: Status) {
    let change = pb::Change { status: Some(status.into()), ..pb::Change::default() };
    command_for(cluster, id, Command::Change(change)).await.expect("the subscription exists");
}

async fn append(cluster: &SimServices, key: &str) {
    let record = NewRecord { key: Some(key.to_owned().into()), ..NewRecord::new("1") };
    cluster.logs().append(TOPIC, 0, vec![record]).await.expect("a majority runs");
}

#[test]
fn first_call_and_its_retry_have_the_trace_of_their_event() {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, false);
        let cluster = cluster(sim, &receiver, false).await;
        let records = [TRACE, "no\ntrace"].map(|value| NewRecord::new("1").with_header("traceparent", value));
        cluster.logs().append(TOPIC, 0, records.into()).await.expect("a majority runs");
        sim.sleep(2 * RETRY[0]).await;
        assert_eq!(receiver.calls().len(), 4);
        assert_eq!(*receiver.traces.lock().expect("no panic while locked"), [TRACE, TRACE]);
    });
}

/// `status` warns of a consumer with a failure, also in the pauses between its attempts.
#[test]
fn webhook_has_a_failure_until_its_failed_call_is_delivered() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let cluster = cluster(sim, &receiver, false).await;
        let fails_after = async |pause: Duration| {
            sim.sleep(pause).await;

            let mut offsets = Vec::new();
            for node in cluster.logs().running() {
                let found = cluster.on(node, async |services| super::consumers(services.clone()).await).await;
                offsets.extend(found.expect("the node runs"));
            }
            offsets.iter().any(|offset| offset.failure.is_some())
        };

        append(&cluster, "a").await;
        assert!(!fails_after(3 * SECOND).await);

        receiver.well.store(false, Ordering::Relaxed);
        append(&cluster, "a").await;
        assert!(fails_after(3 * SECOND).await);
        assert!(fails_after(125 * SECOND).await);

        receiver.well.store(true, Ordering::Relaxed);
        assert!(!fails_after(RETRY[4]).await);
    });
}

/// A11. Retries are timers in the log, so a new leader makes them at the same times, and with the same id.
#[test]
fn leader_failure_between_calls_does_not_shift_retries() {
    for seed in 0..rounds(1, 3).into() {
        ServiceSim::seed(seed).run(async |sim| {
            let receiver = Receiver::new(sim, false);
            let cluster = cluster(sim, &receiver, false).await;
            append(&cluster, "a").await;
            let mut dead = None;
            while receiver.calls().len() < 6 {
                let called = receiver.calls().len();
                while receiver.calls().len() == called {
                    sim.sleep(SECOND / 10).await;
                }
                if let Some(node) = dead.take() {
                    cluster.restart(node).await;
                } else {
                    let leader = cluster.leader::<Webhook>(ID).await;
                    // Let it report the call first. Otherwise the next leader repeats the call at once.
                    sim.sleep(SECOND).await;
                    cluster.kill(leader);
                    dead = Some(leader);
                }
            }
            sim.sleep(200 * SECOND).await;
            let calls = receiver.calls();
            assert_eq!(calls.len(), 6, "seed {seed}: {calls:?}");
            assert!(calls.iter().all(|(id, _)| id == "points-0-0"), "seed {seed}: {calls:?}");
            let pauses = calls.windows(2).map(|pair| pair[1].1 - pair[0].1);
            for (pause, due) in pauses.zip(RETRY) {
                // The clock of log time may be 10 % slower or faster, and electing a leader takes up to a second.
                assert!(
                    pause >= due * 9 / 10 && pause <= due * 11 / 10 + SECOND,
                    "seed {seed}: the pause was {pause:?} instead of {due:?}"
                );
            }
        });
    }
}

/// INV-35 and INV-37, while leaders fail and the receiver refuses events at times.
#[test]
fn leader_failures_lose_no_event_and_keep_order() {
    for seed in 0..4 {
        ServiceSim::seed(seed).run(async |sim| {
            let ordered = seed % 2 == 0;
            let receiver = Receiver::new(sim, true);
            let cluster = cluster(sim, &receiver, ordered).await;
            for round in 0..4 {
                receiver.well.store(round % 2 == 0, Ordering::Relaxed);
                for event in 0..10 {
                    append(&cluster, ["a", "b", "c"][event % 3]).await;
                }
                let leader = cluster.leader::<Webhook>(ID).await;
                cluster.kill(leader);
                sim.sleep(2 * SECOND).await;
                cluster.restart(leader).await;
            }
            receiver.well.store(true, Ordering::Relaxed);
            let from = receiver.calls().len();
            // Resuming the subscription makes all retries due.
            set(&cluster, ID, Status::Active).await;
            sim.sleep(20 * SECOND).await;
            let delivered: BTreeSet<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
            assert_eq!(delivered.len(), 40, "seed {seed}");
            let node = cluster.leader::<Webhook>(ID).await;
            let states = cluster.aggregates::<Webhook>(node).await;
            let left = states.values().filter(|state| matches!(state.state, Some(State::Group(_)))).count();
            assert_eq!(left, 0, "seed {seed}: {states:?}");
            if ordered {
                let mut last: BTreeMap<u64, u64> = BTreeMap::new();
                for (id, _) in &receiver.calls()[from..] {
                    let offset: u64 = id.rsplit('-').next().and_then(|offset| offset.parse().ok()).expect("an offset");
                    let before = last.insert(offset % 10 % 3, offset);
                    assert!(before.is_none_or(|before| before <= offset), "seed {seed}: {offset} after {before:?}");
                }
            }
        });
    }
}

#[test]
fn pause_stops_calls_in_the_middle_of_a_group() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver { pace: SECOND, ..Receiver::new(sim, true) };
        let cluster = cluster(sim, &receiver, true).await;
        set(&cluster, ID, Status::Paused).await;
        for _ in 0..10 {
            append(&cluster, "a").await;
        }
        set(&cluster, ID, Status::Active).await;
        sim.sleep(3 * SECOND).await;
        set(&cluster, ID, Status::Paused).await;
        sim.sleep(20 * SECOND).await;
        assert!((2..6).contains(&receiver.calls().len()), "{:?}", receiver.calls());
        set(&cluster, ID, Status::Active).await;
        sim.sleep(20 * SECOND).await;
        let delivered: Vec<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
        assert_eq!(delivered, (0..10).map(|offset| format!("points-0-{offset}")).collect::<Vec<_>>());
    });
}

#[test]
fn panic_in_one_sender_is_reported_and_delays_no_other() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let cluster = cluster(sim, &receiver, false).await;
        let broken = pb::Subscription { url: BROKEN.into(), ..wanted(&[TOPIC]) };
        command_for(&cluster, "t", Command::Create(broken)).await.expect("created");
        for key in ["a", "b", "c"] {
            append(&cluster, key).await;
            sim.sleep(2 * SECOND).await;
        }
        let delivered: Vec<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
        assert_eq!(delivered, ["points-0-0", "points-0-1", "points-0-2"], "each event is delivered once");
        let leader = cluster.leader::<Webhook>(ID).await;
        let what = corduroy_proto::runtime::query_call::What::Timers(true);
        let timers = cluster
            .on(leader, async |services| services.query("webhook", 0, what, corduroy_log::Consistency::Stale).await);
        let timers = timers.await.expect("the leader runs").expect("it answers").value.timers;
        let failing = timers
            .iter()
            .filter(|timer| timer.effect.as_ref().is_some_and(|effect| effect.error.contains("planted panic")));
        assert_eq!(failing.map(|timer| &*timer.key).collect::<Vec<_>>(), ["t"; 3]);
    });
}

/// R55, for subscriptions with a maximum age.
#[test]
fn clock_jump_does_not_expire_events() {
    const MONTH: i64 = 30 * 24 * 3600 * 1_000_000;
    for seed in 0..3 {
        ServiceSim::seed(seed).run(async |sim| {
            let receiver = Receiver::new(sim, true);
            let cluster = cluster(sim, &receiver, false).await;
            let aging = pb::Subscription { max_age: 3_600_000_000, ..wanted(&[TOPIC]) };
            command_for(&cluster, "aging", Command::Create(aging)).await.expect("created");
            set(&cluster, "aging", Status::Paused).await;
            append(&cluster, "a").await;
            sim.sleep(2 * SECOND).await;
            sim.world().set_clock_offset(cluster.leader::<Webhook>(ID).await, MONTH);
            set(&cluster, "aging", Status::Active).await;
            sim.sleep(20 * SECOND).await;
            assert_eq!(receiver.calls().len(), 2, "seed {seed}: {:?}", receiver.calls());
        });
    }
}

#[test]
fn deleted_topic_does_not_delay_other_topics() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let cluster = cluster(sim, &receiver, false).await;
        cluster.logs().create_topic(NewTopic::new("gone", 1)).await.expect("a new topic");
        command_for(&cluster, "both", Command::Create(wanted(&["gone", TOPIC]))).await.expect("created");
        set(&cluster, ID, Status::Paused).await;
        append(&cluster, "a").await;
        sim.sleep(2 * SECOND).await;
        let deleted = cluster.logs().on(1, async |log| log.delete_topic("gone").await);
        deleted.await.expect("the node runs").expect("the topic exists");
        sim.sleep(2 * SECOND).await;
        append(&cluster, "a").await;
        sim.sleep(5 * SECOND).await;
        let delivered: Vec<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
        assert_eq!(delivered, ["points-0-0", "points-0-1"]);
    });
}

/// The new topic has the same offsets, and one more partition. A call of the old topic is pending.
#[test]
fn recreated_topic_is_delivered_from_its_beginning() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let cluster = cluster(sim, &receiver, false).await;
        let create = async |partitions: u32| {
            let created = cluster.logs().create_topic(NewTopic::new("news", partitions)).await.expect("a new topic");
            // Until then, other nodes may append to the old topic.
            sim.sleep(SECOND).await;
            created.id
        };
        let append = async |partition: u32| {
            cluster.logs().append("news", partition, vec![NewRecord::new("1")]).await.expect("a majority runs");
            sim.sleep(2 * SECOND).await;
        };
        let old = create(1).await;
        let cursors = vec![Cursor { topic: "news".into(), topic_id: old, ..Cursor::default() }];
        let subscription = pb::Subscription { cursors, ..wanted(&["news"]) };
        command_for(&cluster, "news", Command::Create(subscription)).await.expect("created");
        append(0).await;
        receiver.well.store(false, Ordering::Relaxed);
        append(0).await;
        let deleted = cluster.logs().on(1, async |log| log.delete_topic("news").await);
        deleted.await.expect("the node runs").expect("the topic exists");
        receiver.well.store(true, Ordering::Relaxed);
        let new = create(2).await;
        // The sender looks for the new topic at least this often.
        sim.sleep(15 * SECOND).await;
        // The second record has the offset of the pending call.
        for partition in [0, 0, 1] {
            append(partition).await;
        }
        // Time for all retries.
        sim.sleep(200 * SECOND).await;
        let called: Vec<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
        let events = [("0-0", old), ("0-1", old), ("0-0", new), ("0-1", new), ("1-0", new)];
        assert_eq!(called, events.map(|(event, topic)| format!("news-{event}@{topic}")));
        let states = cluster.aggregates::<Webhook>(1).await;
        assert!(states.values().all(|state| !matches!(state.state, Some(State::Group(_)))), "{states:?}");
    });
}

#[test]
fn added_partition_is_delivered_from_its_beginning() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let cluster = cluster(sim, &receiver, false).await;
        let topic_id = cluster.logs().create_topic(NewTopic::new("news", 1)).await.expect("a new topic").id;
        let cursors = vec![Cursor { topic: "news".into(), topic_id, ..Cursor::default() }];
        let subscription = pb::Subscription { cursors, ..wanted(&["news"]) };
        command_for(&cluster, "news", Command::Create(subscription)).await.expect("created");
        sim.sleep(SECOND).await;

        let grown = cluster.logs().on(1, async |log| log.add_partitions("news", 2).await);
        grown.await.expect("the node runs").expect("a plain topic can grow");
        sim.sleep(SECOND).await;
        cluster.logs().append("news", 1, vec![NewRecord::new("1")]).await.expect("a majority runs");
        sim.sleep(15 * SECOND).await;

        let called: Vec<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
        assert_eq!(called, [format!("news-1-0@{topic_id}")]);
    });
}

/// One node with these limits, and a subscription to a topic with the longest name, which is also returned.
async fn with_limits(
    sim: &ServiceSim,
    receiver: &Receiver,
    (batch_bytes, record_bytes): (u64, u64),
    ordered: bool,
) -> (SimServices, String) {
    let configure = move |config: &mut Config| {
        config.limits.batch_bytes = batch_bytes;
        config.limits.record_bytes = record_bytes;
    };
    let cluster = sim.cluster_with(1, services(receiver), configure).await;

    let topic = "t".repeat(249);
    let topic_id = cluster.logs().create_topic(NewTopic::new(&topic, 1)).await.expect("a new topic").id;
    let cursors = vec![Cursor { topic: topic.clone(), topic_id, ..Cursor::default() }];
    let subscription = pb::Subscription { ordered, cursors, ..wanted(&[&topic]) };
    command(&cluster, Command::Create(subscription)).await.expect("created");
    (cluster, topic)
}

#[test]
fn backlog_is_read_resumed_and_deleted_with_the_lowest_limits() {
    const EVENTS: usize = 60;
    let events = || (0..EVENTS).map(|key| NewRecord { key: Some(format!("{key:0200}").into()), ..NewRecord::new("1") });

    for (limits, ordered) in [((64 << 10, 32 << 10), true), ((64 << 10, 32 << 10), false), ((4 << 20, 16 << 10), true)]
    {
        ServiceSim::seed(1).run(async |sim| {
            let receiver = Receiver::new(sim, false);
            let (cluster, topic) = with_limits(sim, &receiver, limits, ordered).await;
            let calls_after_append = async || {
                cluster.logs().append(&topic, 0, events().collect()).await.expect("the node runs");
                sim.sleep(SECOND).await;
                receiver.calls().len()
            };
            assert_eq!(calls_after_append().await, EVENTS, "each event is read, and its first call fails");

            receiver.well.store(true, Ordering::Relaxed);
            set(&cluster, ID, Status::Active).await;
            sim.sleep(SECOND).await;
            assert_eq!(receiver.calls().len(), 2 * EVENTS, "each call is made before its retry is due");

            receiver.well.store(false, Ordering::Relaxed);
            assert_eq!(calls_after_append().await, 3 * EVENTS);
            command(&cluster, Command::Delete(pb::Delete {})).await.expect("deleted");
            sim.sleep(SECOND).await;
            assert_eq!(cluster.aggregates::<Webhook>(1).await, BTreeMap::new());
        });
    }
}

/// The cursors of the new partitions do not fit into one event.
#[test]
fn many_added_partitions_are_read_with_the_lowest_limits() {
    const PARTITIONS: u32 = 70;
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let (cluster, topic) = with_limits(sim, &receiver, (64 << 10, 16 << 10), false).await;

        let name = topic.clone();
        let grown = cluster.logs().on(1, async move |log| log.add_partitions(&name, PARTITIONS).await);
        grown.await.expect("the node runs").expect("a plain topic can grow");
        cluster.logs().append(&topic, PARTITIONS - 1, vec![NewRecord::new("1")]).await.expect("the node runs");
        sim.sleep(2 * SECOND).await;
        assert_eq!(receiver.calls().len(), 1);
    });
}

/// Without its effect `read`, a webhook would look active, and never make a call again.
#[test]
fn operator_cannot_cancel_the_reading_of_a_webhook() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let cluster = cluster(sim, &receiver, false).await;

        let options = CommandOptions::new(cluster.id());
        let cancel =
            cluster.on(1, async move |services| services.cancel_timer(Webhook::NAME, 0, 1, "", &options).await);
        let error = cancel.await.expect("the node runs").expect_err("the first timer is the effect `read`");
        assert!(error.to_string().contains("needs all its timers and effects"), "{error}");

        append(&cluster, "a").await;
        sim.sleep(SECOND).await;
        assert_eq!(receiver.calls().len(), 1);
    });
}

/// F46. The restored subscription is ahead of its topic, as if the old cluster had sent events that the backup lacks.
#[test]
fn webhook_goes_back_to_the_end_of_a_restored_topic() {
    ServiceSim::seed(1).run(async |sim| {
        let receiver = Receiver::new(sim, true);
        let old = cluster(sim, &receiver, false).await;
        command(&old, Command::Delete(pb::Delete {})).await.expect("it exists");
        append(&old, "restored").await;
        let cursors = vec![Cursor { topic: TOPIC.into(), offset: 3, ..Cursor::default() }];
        command_for(&old, "ahead", Command::Create(pb::Subscription { cursors, ..wanted(&[TOPIC]) }))
            .await
            .expect("created");
        set(&old, "ahead", Status::Paused).await;
        old.logs().back_up(9).await.expect("the cluster runs");
        (1..=3).for_each(|node| old.kill(node));
        let restored = old.logs().restore(9, RestoreSource::Backup(SimCluster::BACKUP_DIR.into()), &[]).await;
        let new = old.start_restored(restored.expect("the backup is complete").cluster).await;
        new.logs().resume_cluster().await;
        for _ in 0..4 {
            append(&new, "new").await;
        }
        set(&new, "ahead", Status::Active).await;
        sim.sleep(5 * SECOND).await;
        new.restart(9).await;
        sim.sleep(5 * SECOND).await;
        let time = new.logs().log(9).expect("it runs").restore_times()[0].0 / 1_000_000;
        let mut ids: Vec<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
        ids.sort();
        assert_eq!(ids, (1..5).map(|offset| format!("points-0-{offset}~{time}")).collect::<Vec<_>>());
    });
}

/// The old cluster had queued a call for an event that the backup lacks. A new event gets its offset and its key, and so its queue.
#[test]
fn call_for_an_event_lost_in_a_restore_delays_no_new_event() {
    for ordered in [false, true] {
        ServiceSim::seed(1).run(async |sim| {
            let receiver = Receiver::new(sim, true);
            let old = cluster(sim, &receiver, ordered).await;
            set(&old, ID, Status::Paused).await;
            let time = old.logs().log(1).expect("it runs").env().clock.now().0;
            let call = pb::Call { topic: TOPIC.into(), time, ..pb::Call::default() };
            let group = if ordered { group_of_key(&call, "ada") } else { id_of(&call) };
            let report = pb::Report {
                ranges: vec![pb::Range { topic: TOPIC.into(), partition: 0, from: 0, to: 1 }],
                groups: vec![pb::GroupReport { group, calls: vec![call] }],
                ..pb::Report::default()
            };
            command(&old, Command::Report(report)).await.expect("the report continues at the cursor");
            old.logs().back_up(9).await.expect("the cluster runs");
            (1..=3).for_each(|node| old.kill(node));

            let restored = old.logs().restore(9, RestoreSource::Backup(SimCluster::BACKUP_DIR.into()), &[]).await;
            let new = old.start_restored(restored.expect("the backup is complete").cluster).await;
            append(&new, "ada").await;
            new.logs().resume_cluster().await;
            set(&new, ID, Status::Active).await;
            sim.sleep(RETRY[0] / 2).await;

            let restored_at = new.logs().log(9).expect("it runs").restore_times()[0].0 / 1_000_000;
            let ids = Vec::from_iter(receiver.calls().into_iter().map(|(id, _)| id));
            assert_eq!(ids, [format!("points-0-0~{restored_at}")], "ordered: {ordered}");
            assert_eq!(Vec::from_iter(new.aggregates::<Webhook>(9).await.into_keys()), [ID], "no call is pending");
        });
    }
}

/// Such a leader does not read its own replica. It asks one of the others, which may lag.
#[test]
fn events_are_delivered_by_a_leader_that_the_map_does_not_list_yet() {
    for lagging in 0..2 {
        ServiceSim::seed(1).run(async |sim| {
            let receiver = Receiver::new(sim, true);
            let transport = receiver.transport();
            let services =
                move |node| crate::testing::call_webhooks(node, transport.clone()).service(Webhook::new(RETRY.into()));
            let cluster = sim.cluster(5, services).await;
            let logs = cluster.logs();
            let topic = logs
                .create_topic(NewTopic { replication: Some(1), ..NewTopic::new(TOPIC, 5) })
                .await
                .expect("a new topic");
            let cursors = (0..5).map(|partition| Cursor { topic: TOPIC.into(), partition, ..Cursor::default() });
            let wanted = pb::Subscription { cursors: cursors.collect(), ..wanted(&[TOPIC]) };
            command(&cluster, Command::Create(wanted)).await.expect("created");

            // The map loses its majority before it lists the new voter.
            let (added, listed) = add_voter(sim, logs).await;
            let others = logs.nodes().into_iter().filter(|node| *node != added && *node != listed[1 - lagging]);
            others.for_each(|node| sim.world().hold_entries(node));
            transfer_leadership(sim, logs, added).await;

            let partition = topic.partitions.iter().position(|replicas| *replicas == [added]).expect("one on each");
            for _ in 0..3 {
                logs.append(TOPIC, partition as u32, vec![NewRecord::new("1")]).await.expect("its node works");
                sim.sleep(SECOND / 10).await;
            }
            assert_eq!(listed_replicas(logs, added), listed, "the move has ended too early");

            sim.world().heal_all();
            sim.sleep(60 * SECOND).await;
            let called: BTreeSet<String> = receiver.calls().into_iter().map(|(id, _)| id).collect();
            assert_eq!(called.len(), 3, "only {called:?} were delivered");
        });
    }
}

/// The replicas of the webhook service, according to the cluster map of a node.
fn listed_replicas(logs: &SimCluster, node: NodeId) -> Vec<NodeId> {
    logs.log(node).expect("the node runs").leadership(Webhook::NAME, 0).expect("the topic exists").replicas
}

/// Gives the webhook service two replicas, and then a third one. Returns it as soon as it votes, and the other two.
async fn add_voter(sim: &ServiceSim, logs: &SimCluster) -> (NodeId, Vec<NodeId>) {
    let replicate = async |replication| {
        let set = logs.on(1, async move |log| log.set_replication(Webhook::NAME, replication).await);
        set.await.expect("the node runs").expect("there are enough nodes");
    };
    replicate(2).await;
    sim.sleep(10 * SECOND).await;
    let listed = listed_replicas(logs, 1);

    replicate(3).await;
    let votes = |node: &NodeId| {
        let partition = logs.log(*node).and_then(|log| log.partition(Webhook::NAME, 0).ok());
        partition.is_some_and(|partition| partition.info().role == Role::Follower)
    };
    loop {
        sim.sleep(SECOND / 1000).await;
        if let Some(added) = logs.nodes().into_iter().filter(|node| !listed.contains(node)).find(votes) {
            // A move takes a step every 50 ms. The next one ends the joint consensus, and the one after it tells the map.
            sim.sleep(Duration::from_millis(60)).await;
            return (added, listed);
        }
    }
}

/// Makes a node the leader of the webhook service.
async fn transfer_leadership(sim: &ServiceSim, logs: &SimCluster, to: NodeId) {
    let leader = logs.await_leader(Webhook::NAME, 0).await;
    let transfer = logs.on(leader, async move |log| {
        RaftHooks(&log.partition(Webhook::NAME, 0).expect("it leads")).transfer_leadership(to).await;
    });
    transfer.await.expect("the node runs");
    sim.sleep(SECOND / 10).await;
    assert_eq!(logs.leader(Webhook::NAME, 0), Some(to));
}
