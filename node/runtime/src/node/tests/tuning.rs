//! Limits and times, of which many show only under load or faults. A simulation repeats exactly, so a setting has an
//! effect if a run with it differs from one without it: in a result, a packet, a write, or the time of a task.
use super::{Notes, Reader, Settings};
use crate::{
    config::NodeConfig,
    testing::{ServiceSim, SimServices},
};
use corduroy_log::{
    Config, Consistency, Log, NewRecord, NewTopic,
    testing::{DiskCall, DiskError},
};
use futures::future::{LocalBoxFuture, join_all};
use std::{fmt::Debug, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const TOPIC: &str = "clicks";

type Scenario = for<'a> fn(&'a ServiceSim, &'a SimServices) -> LocalBoxFuture<'a, ()>;
/// Keys with values.
type Values = &'static [(&'static str, &'static str)];

/// Each scenario, the settings that it needs, and those that each change its run.
const TUNING: [(Scenario, Values, Values); 7] = [
    (
        |sim, cluster| Box::pin(load(sim, cluster)),
        &[("limits.in_flight", "256KiB")],
        &[
            ("limits.record", "1KiB"),
            ("limits.batch", "150KiB"),
            ("limits.in_flight", "1MiB"),
            ("limits.node_in_flight", "256KiB"),
            ("limits.segment", "2MiB"),
            ("limits.commit", "64KiB"),
            ("limits.view_cache", "0B"),
            ("limits.partitions", "1"),
            ("limits.keys", "1"),
            ("limits.reserve", "0B"),
            ("limits.min_free_percent", "50"),
        ],
    ),
    (|sim, cluster| Box::pin(reads(sim, cluster)), &[], &[("limits.hot_tail", "0B"), ("limits.hot_tail_total", "0B")]),
    (
        |sim, cluster| Box::pin(reads(sim, cluster)),
        &[("limits.hot_tail", "0B"), ("limits.commit", "256KiB")],
        &[("limits.index_cache", "0B")],
    ),
    (
        |sim, cluster| Box::pin(faults(sim, cluster)),
        &[],
        &[
            ("timing.heartbeat", "110ms"),
            ("timing.election_min", "300ms"),
            ("timing.election_max", "400ms"),
            ("timing.append_timeout", "500ms"),
            ("timing.read_timeout", "100ms"),
            ("timing.disk_overdue", "100ms"),
            ("timing.disk_stuck", "210ms"),
            ("timing.disk_failed", "2500ms"),
            ("ingest.backoff", "20ms"),
        ],
    ),
    (
        |sim, cluster| Box::pin(idle(sim, cluster)),
        &[("limits.segment", "8MiB")],
        &[("limits.checkpoint", "1MiB"), ("timing.checkpoint_interval", "10s"), ("timing.quiet_after", "1s")],
    ),
    (
        |sim, cluster| Box::pin(idle(sim, cluster)),
        &[("timing.scrub_interval", "10s")],
        &[("timing.scrub_interval", "20s"), ("limits.scrub_per_second", "1MiB")],
    ),
    (|sim, cluster| Box::pin(growth(sim, cluster)), &[], &[("limits.move_per_second", "1MiB")]),
];

pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    TUNING.into_iter().flat_map(|(.., changes)| changes).map(|(key, _)| *key)
}

#[test]
fn every_limit_and_time_changes_a_simulated_run() {
    let mut without_effect: Vec<&(&str, &str)> = Vec::new();
    for (scenario, needed, changes) in TUNING {
        let settings = || needed.iter().fold(Settings::new(), |settings, (key, value)| settings.with(key, value));
        let unchanged = trace(scenario, settings().load());
        assert_eq!(trace(scenario, settings().load()), unchanged, "runs differ without a change");
        let is_same = |(key, value): &&(&str, &str)| trace(scenario, settings().with(key, value).load()) == unchanged;
        without_effect.extend(changes.iter().filter(is_same));
    }
    assert!(without_effect.is_empty(), "no effect: {without_effect:?}");
}

/// The hash of all events of a run. Node 3 runs the reader, and the others its source.
fn trace(scenario: Scenario, config: NodeConfig) -> u64 {
    ServiceSim::seed(1).run(async |sim| {
        let NodeConfig { mut services, log, .. } = config;
        services.listed_nodes = [("notes".into(), 2), ("reader".into(), 1)].into();
        let adjust = move |config: &mut Config| {
            config.limits = log.limits.clone();
            config.timing = log.timing.clone();
            config.services = vec![if config.node == 3 { "reader" } else { "notes" }.to_owned()];
        };
        let cluster = sim
            .cluster_with(3, move |node| node.service(Notes::<0>).service(Reader {}).config(services.clone()), adjust)
            .await;
        scenario(sim, &cluster).await;
        sim.world().trace_hash()
    })
}

/// Adds a result to the events of the run. The settings may make any call fail.
fn record(sim: &ServiceSim, result: impl Debug) {
    sim.world().trace(format_args!("{result:?}"));
}

/// Appends batches of 200 kB to the partitions of a new topic, all at once.
async fn fill(sim: &ServiceSim, cluster: &SimServices, partitions: u32, batches: u32) {
    let logs = cluster.logs();
    record(sim, logs.create_topic(NewTopic { key_index: true, ..NewTopic::new(TOPIC, partitions) }).await);
    sim.sleep(SECOND).await;
    let append = |number: u32| {
        let records = vec![NewRecord::new(vec![7; 100_000]).with_key(number.to_string()); 2];
        logs.on(1, async move |log: Log| log.append(TOPIC, records).await)
    };
    record(sim, join_all((0..batches).map(append)).await);
}

/// Reads one record at a node.
async fn read(sim: &ServiceSim, cluster: &SimServices, node: u64, offset: u64, consistency: Consistency) {
    let read = async move |log: Log| log.partition(TOPIC, 0)?.read(offset, 1, 1, consistency).await.map(drop);
    record(sim, cluster.logs().on(node, read).await);
}

async fn load(sim: &ServiceSim, cluster: &SimServices) {
    (1..=3).for_each(|node| sim.world().set_disk_capacity(node, Some(8 << 20)));
    fill(sim, cluster, 4, 12).await;
    sim.sleep(SECOND).await;
}

/// Reads records of two segments in turns. Reads of a disk are no events of a run, so they are counted by making
/// one of them fail.
async fn reads(sim: &ServiceSim, cluster: &SimServices) {
    fill(sim, cluster, 1, 12).await;
    sim.sleep(SECOND).await;
    for failing in 1..=8 {
        read(sim, cluster, 1, 0, Consistency::Stale).await;
        read(sim, cluster, 1, 12, Consistency::Stale).await;
        sim.world().fail_disk(1, DiskCall::Read, failing, DiskError::Io);
        read(sim, cluster, 1, 0, Consistency::Stale).await;
        sim.world().clear_disk_faults(1);
    }
}

/// The disk of the leader is slow, and then two nodes die.
async fn faults(sim: &ServiceSim, cluster: &SimServices) {
    fill(sim, cluster, 1, 1).await;
    let logs = cluster.logs();
    let leader = logs.await_leader(TOPIC, 0).await;
    sim.world().set_sync_delay(leader, 3 * SECOND..=3 * SECOND);
    let append = async |log: Log| log.append(TOPIC, vec![NewRecord::new("late")]).await;
    drop(logs.on(leader, append));
    sim.sleep(3 * SECOND).await;
    cluster.kill(1);
    cluster.kill(2);
    drop(logs.on(3, append));
    read(sim, cluster, 3, 0, Consistency::Linearizable).await;
    sim.sleep(SECOND).await;
}

async fn idle(sim: &ServiceSim, cluster: &SimServices) {
    fill(sim, cluster, 1, 12).await;
    sim.sleep(11 * SECOND).await;
}

async fn growth(sim: &ServiceSim, cluster: &SimServices) {
    fill(sim, cluster, 1, 12).await;
    cluster.join(4).await.expect("it joins");
    sim.sleep(SECOND).await;
    record(sim, cluster.logs().on(1, async |log: Log| log.set_replication(TOPIC, 4).await).await);
    sim.sleep(4 * SECOND).await;
}
