//! Consumers, latencies, disks, backups and elections of the whole cluster, merged from the answers of its nodes. Pure.
use super::Health;
use crate::security::access::{consumer_of, take_turns_by_owner};
use corduroy_client::ClusterStatus;
use corduroy_log::telemetry::ElectionReason;
use corduroy_proto::v1::{self, BackupState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// What the nodes have measured and seen.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Diagnostics {
    /// The verdict on the whole cluster.
    pub health: Health,
    /// The nodes that have not answered. What only they know is missing.
    pub silent_nodes: Vec<u64>,
    /// Those of them that run, each with the error of the request for its diagnostics.
    pub failures: BTreeMap<u64, String>,
    /// The nodes that have answered.
    pub nodes: Vec<NodeState>,
    /// By service.
    pub backlogs: Vec<ServiceBacklog>,
    /// The partitions without a leader that answers. Their cursors, and the lag of their services, are missing.
    pub leaderless: Vec<String>,
    /// The links between nodes that do not work, although both nodes run. By their nodes.
    pub broken_links: Vec<BrokenLink>,
    /// The services that have stopped on a node, because their code cannot apply the log.
    pub stopped_services: Vec<StoppedService>,
    /// The inputs for which rules have hung or ended a node in the last ten minutes, as texts.
    pub stuck_inputs: BTreeSet<String>,
    /// By node, the number of its threads that are still in a rule which was given up.
    pub stuck_threads: BTreeMap<u64, u32>,
    /// By node, the services that it does not lead, because too few replicas have its build yet.
    pub waiting_builds: BTreeMap<u64, Vec<String>>,
    /// By name, partition and topic.
    pub consumers: Vec<ConsumerLag>,
    /// Number of further ones: each node reports the 7000 that are furthest behind.
    pub omitted_consumers: u64,
    /// Of the last 30 to 60 seconds.
    pub latencies: Vec<StageLatency>,
    /// By node.
    pub disks: Vec<DiskUsage>,
    /// Newest first.
    pub backups: Vec<Backup>,
    /// Null unless a node has the setting `backup.to`.
    pub continuous_backup: Option<ContinuousBackup>,
    /// Newest first.
    pub elections: Vec<Election>,
    /// Null unless the cluster was restored, and is not resumed yet.
    pub hold: Option<Hold>,
    /// The services that an operator has paused.
    pub paused_services: BTreeSet<String>,
    /// The tables that have reached 70 % of their limit: the 100 fullest of each node.
    pub near_limits: Vec<NearLimit>,
    /// The services for which a node declares another number of partitions than their topics have, by name.
    pub partition_mismatches: Vec<PartitionMismatch>,
    /// The aggregates that have more than a quarter of their limit, the largest first: about one for each partition.
    pub large_aggregates: Vec<LargeAggregate>,
    /// The metrics and the settings of each node, if they were requested.
    #[serde(skip)]
    pub details: BTreeMap<u64, (String, String)>,
}

/// The process and the files of a node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeState {
    /// Id of the node.
    pub node: u64,
    /// Time since its start.
    pub uptime_seconds: u64,
    /// It runs without a cluster key.
    pub is_development: bool,
    /// The peers that it does not reach on any route.
    pub disconnected: Vec<u64>,
    /// Those of them at whose addresses a process answers, each with the error of the handshake.
    pub failed_handshakes: BTreeMap<u64, String>,
    /// Identifies the cluster key that it uses. `None`: it has none.
    pub key_fingerprint: Option<String>,
    /// Replicas of the cluster for which there is no node.
    pub unplaced_replicas: u32,
    /// Of the partitions that it leads, by peer.
    pub stalled_replicas: Vec<StalledReplicas>,
    /// The first damaged place on its disk that is not repaired.
    pub damage: Option<String>,
    /// Damaged entries that it has fetched from other nodes since its start.
    pub repaired_entries: u64,
    /// Names of the loops that have failed in the last two minutes.
    pub failed_loops: Vec<String>,
    /// The paused ones of the consumers that its program runs, such as webhooks.
    pub paused_consumers: Vec<PausedConsumer>,
    /// The consumers of its program that repeat a failed attempt, as clauses.
    pub failing_consumers: Vec<String>,
    /// The kinds of errors of the last ten minutes, as texts.
    pub recent_errors: Vec<String>,
    /// What is wrong with its cluster key.
    pub key_problem: Option<String>,
    /// What is wrong with its `tls.certificate`.
    pub certificate_problem: Option<String>,
    /// The credentials in use there that have expired or soon will, as clauses. At most 20.
    pub expiring_credentials: Vec<String>,
    /// What has happened to its data directory.
    pub directory_problem: Option<String>,
    /// Its file descriptors. `None`: that is unknown, or there is no limit.
    pub open_files: Option<ResourceUsage>,
    /// The inodes of the file system of its data directory. `None` likewise.
    pub inodes: Option<ResourceUsage>,
    /// Its resident bytes, and the limit of its cgroup. `None` likewise.
    pub memory: Option<ResourceUsage>,
    /// The causes for which it has refused clients in five seconds of the last minute.
    pub refusals: Vec<String>,
    /// The topics that are read there, but do not exist.
    pub missing_sources: Vec<MissingSource>,
    /// It has replicas and no Kafka port, and another node has such a port.
    pub lacks_kafka_port: bool,
    /// Of the partitions that it leads, the one whose log time is furthest ahead, if by more than a minute.
    pub time_ahead: Option<TimeAhead>,
    /// The other members whose heartbeats are too rare for its election timeout.
    pub timing_mismatches: Vec<TimingMismatch>,
    /// The settings that should be equal on all nodes and are not, as clauses.
    pub setting_mismatches: Vec<String>,
}

/// The replicas on a peer that lack entries, and have taken none for some seconds.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StalledReplicas {
    /// Id of the peer.
    pub peer: u64,
    /// Their number.
    pub replicas: u64,
    /// The one that has waited longest, such as `orders/2`.
    pub partition: String,
    /// For how long that one has made no progress.
    pub seconds: f64,
}

/// A member whose heartbeat interval is more than half of the election timeout of another node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimingMismatch {
    /// Id of the member.
    pub peer: u64,
    /// Its `timing.heartbeat`.
    pub heartbeat_millis: u64,
    /// The `timing.election_min` of the other node.
    pub election_min_millis: u64,
}

/// How much a process uses of a limit of the operating system.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ResourceUsage {
    /// The present amount.
    pub used: u64,
    /// The amount that it may use.
    pub limit: u64,
}

/// A consumer that processes nothing until it is resumed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PausedConsumer {
    /// Such as `webhook 7`.
    pub consumer: String,
    /// Why it is paused.
    pub reason: String,
    /// How to resume it.
    pub advice: String,
}

/// A topic that is read, but does not exist.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct MissingSource {
    /// Such as `service orders` or `projection totals`.
    pub reader: String,
    /// Name of the topic.
    pub topic: String,
}

/// A partition whose log time is ahead of the clocks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TimeAhead {
    /// Such as `orders/2`.
    pub partition: String,
    /// By how much.
    pub seconds: u64,
}

/// The work that is stuck in a service. Partitions without a leader are missing.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServiceBacklog {
    /// Name of the service.
    pub service: String,
    /// Number of its dead letters.
    pub dead_letters: u64,
    /// Number of the inputs that wait behind them.
    pub blocked_inputs: u64,
    /// Names of the effects that are retried.
    pub failing_effects: BTreeSet<String>,
    /// For how long the oldest timer or effect has been due.
    pub overdue_seconds: f64,
}

/// Two running nodes without a direct connection.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrokenLink {
    /// The lower id first.
    pub nodes: [u64; 2],
    /// A node that passes on their traffic. Null: there is none.
    pub through: Option<u64>,
}

/// A service that has stopped on a node. The node still stores its entries, and votes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoppedService {
    /// The node.
    pub node: u64,
    /// Name of the service.
    pub service: String,
    /// The partitions that have stopped there.
    pub partitions: Vec<u32>,
    /// The entry of the first of them, the build that has written it, and the way out.
    pub why: String,
    /// The nodes that run that build.
    pub writer_nodes: Vec<u64>,
}

/// A table of a partition that is nearly full.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct NearLimit {
    /// Such as `orders/2`.
    pub partition: String,
    /// What is counted, such as `cursors`.
    pub what: String,
    /// The present number.
    pub used: u64,
    /// The number at which more are refused.
    pub limit: u64,
}

/// A service whose declared number of partitions has no effect, because its topic exists with another one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PartitionMismatch {
    /// Name of the service.
    pub service: String,
    /// The number in the program or its settings.
    pub declared: u32,
    /// The number that the topic has.
    pub actual: u32,
}

/// An aggregate that approaches its limit.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LargeAggregate {
    /// Name of its service.
    pub service: String,
    /// The first 200 bytes of its key.
    pub key: String,
    /// Size of its encoded state.
    pub bytes: u64,
    /// The size above which a migration cannot copy it to the other replicas.
    pub limit: u64,
}

/// A restored cluster that waits for `cluster resume`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hold {
    /// When it was restored.
    pub since: String,
    /// The services that have something to do once it is resumed, by name.
    pub services: Vec<HeldWork>,
    /// By topic, the number of records that its retention then deletes, once the listening services have read them.
    pub expired_records: BTreeMap<String, u64>,
}

/// What a service does once its cluster is resumed. Partitions without a leader are missing.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct HeldWork {
    /// Name of the service.
    pub service: String,
    /// Effects without a result. Each may have reached the outside before the restore.
    pub effects: u64,
    /// Timers that are due.
    pub timers: u64,
    /// Records of its sources that it has not read. They may cause further effects.
    pub events: u64,
}

/// How far a consumer has read a partition.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerLag {
    /// `cursor`, `service`, `projection`, `webhook`, or a kind of the program.
    pub kind: String,
    /// Unique for its kind.
    pub name: String,
    /// The partition of the service. Null for other kinds.
    pub partition: Option<u32>,
    /// The topic that it reads.
    pub topic: String,
    /// The partition of that topic.
    pub source: u32,
    /// First offset that it has not processed.
    pub offset: u64,
    /// Records that it can still read. Null: unknown.
    pub lag: Option<u64>,
    /// Null unless it is a group that has no committed offset here, and so may have begun at the start: all records that are kept.
    /// `offset`, `lag` and `lagSeconds` then count from the time when it subscribed.
    pub max_lag: Option<u64>,
    /// Age of the oldest unread record. Null: unknown.
    pub lag_seconds: Option<f64>,
    /// Records that were deleted before it read them.
    pub missed: u64,
}

/// A consumer in all partitions of a topic.
#[derive(Debug, PartialEq)]
pub struct Consumer<'a> {
    /// See [`ConsumerLag::kind`].
    pub kind: &'a str,
    /// Name of the consumer.
    pub name: &'a str,
    /// The topic that it reads.
    pub topic: &'a str,
    /// Records that it can still read. `None`: unknown for some partition.
    pub lag: Option<u64>,
    /// The most that the lag may be, if a partition has a [`ConsumerLag::max_lag`].
    pub max_lag: Option<u64>,
    /// Age of the oldest unread record, as far as known.
    pub lag_seconds: Option<f64>,
    /// Records that were deleted before it read them.
    pub missed: u64,
}

/// The durations of one stage on one node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StageLatency {
    /// The node that has measured them.
    pub node: u64,
    /// `queue`, `sync`, `majority`, `apply`, `round-trip` or `command`.
    pub stage: String,
    /// The id of the peer for `round-trip`, the service for `command`.
    pub subject: String,
    /// Number of durations.
    pub count: u64,
    /// Their median.
    pub p50_seconds: f64,
    /// Their 99th percentile.
    pub p99_seconds: f64,
    /// The slowest 1 %, and at least five, took this long or longer. 0: there were fewer than five.
    pub tail_seconds: f64,
    /// The median of the last five.
    pub current_seconds: f64,
}

/// The disk of a node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskUsage {
    /// Id of the node.
    pub node: u64,
    /// Free space of its file system.
    pub free_bytes: u64,
    /// Size of its file system.
    pub total_bytes: u64,
    /// Appends are refused if less is free.
    pub low_bytes: u64,
    /// The time over which the growth was measured: up to an hour.
    pub observed_seconds: u64,
    /// Until appends are refused, at this growth. Null: never, or unknown in the first minute.
    pub seconds_left: Option<u64>,
    /// Null unless these fill the disk sooner than the topics do.
    pub other_files: Option<OtherFiles>,
    /// The fastest growing first.
    pub topics: Vec<TopicUsage>,
}

/// Free space that was lost, but not to topics.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct OtherFiles {
    /// Its size.
    pub bytes: u64,
    /// The time in which it was lost.
    pub seconds: u64,
}

/// The replicas of a topic on one node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TopicUsage {
    /// Name of the topic.
    pub topic: String,
    /// Their logs, key indexes and checkpoints.
    pub bytes: u64,
    /// Their growth.
    pub bytes_per_day: i64,
    /// The size at which its retention ends this growth. Null: it has none.
    pub limit_bytes: Option<u64>,
}

/// One run of a backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// When it began.
    pub at: String,
    /// Time since then.
    pub age_seconds: u64,
    /// Time until its last report.
    pub took_seconds: f64,
    /// `complete`, `partial`, `failed`, or `unfinished`: it runs, or was interrupted.
    pub state: String,
    /// The machine and the directory.
    pub destination: String,
    /// Size of the backup.
    pub bytes: u64,
    /// What this run has added.
    pub new_bytes: u64,
    /// The error, or what was left out.
    pub detail: String,
    /// For each partition of `_people`: the backup has none of its records below this offset. Empty if that is unknown.
    pub key_starts: Vec<u64>,
}

/// The continuous backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ContinuousBackup {
    /// The URL or the directory.
    pub destination: String,
    /// Time between two restore points.
    pub every_seconds: f64,
    /// It has everything that was acknowledged before this time. Null: no node knows of a restore point.
    pub as_of: Option<String>,
    /// Time since then.
    pub age_seconds: Option<f64>,
    /// The node that copies. Null: none that answers does, so the following fields are unknown.
    pub node: Option<u64>,
    /// What does not work. Null: all does.
    pub failure: Option<String>,
    /// Size of the last restore point.
    pub bytes: u64,
    /// The partitions that it cannot copy.
    pub skipped: Vec<String>,
    /// As [`Backup::key_starts`].
    pub key_starts: Vec<u64>,
}

impl ContinuousBackup {
    /// How old the last restore point is, as a clause.
    pub fn describe_age(&self) -> String {
        let destination = &self.destination;
        match self.age_seconds {
            Some(age) => format!("the last restore point in {destination} is {} old", super::show_seconds(age)),
            None => format!("no restore point in {destination} is known"),
        }
    }
}

/// A change of leader.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Election {
    /// When the new leader began.
    pub at: String,
    /// Such as `orders/2`.
    pub partition: String,
    /// The term of the new leader.
    pub term: u64,
    /// The new leader.
    pub leader: u64,
    /// The one before it. Null: no replica has known one since it started.
    pub previous: Option<u64>,
    /// `timeout`, `process-died`, `halted`, `majority-lost`, `slow-writes`, `disk-full`, `wrong-clock`, `shutdown`, `rebalance` or `start`.
    pub reason: String,
    /// Time without a leader. Null without `previous`.
    pub leaderless_seconds: Option<f64>,
}

fn show_time(micros: u64) -> String {
    let time = i64::try_from(micros).ok().and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    format!("{:.3}", time.unwrap_or(jiff::Timestamp::MAX))
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// The state of a run, as [`Backup::state`] has it.
pub(crate) fn backup_state(run: &v1::BackupRun) -> &'static str {
    match run.state() {
        BackupState::Unfinished => "unfinished",
        BackupState::Complete => "complete",
        BackupState::Partial => "partial",
        BackupState::Failed => "failed",
    }
}

impl Diagnostics {
    /// `now`: in microseconds since 1970.
    pub(crate) fn merge(
        cluster: &ClusterStatus,
        answers: Vec<v1::NodeDiagnostics>,
        failures: BTreeMap<u64, String>,
        now: u64,
    ) -> Self {
        let is_silent = |node: &u64| answers.iter().all(|answer| answer.node != *node);
        let leaderless = cluster.partitions.iter().filter(|partition| partition.leader.as_ref().is_none_or(is_silent));
        let mut all = Diagnostics {
            silent_nodes: cluster.nodes.iter().map(|node| node.id).filter(is_silent).collect(),
            leaderless: leaderless.map(|partition| format!("{}/{}", partition.topic, partition.partition)).collect(),
            nodes: answers.iter().map(NodeState::from).collect(),
            backlogs: merge_backlogs(&answers),
            broken_links: merge_broken_links(&answers, &failures),
            failures,
            stuck_inputs: answers.iter().flat_map(|answer| answer.stuck_inputs.clone()).collect(),
            stuck_threads: answers
                .iter()
                .filter(|answer| answer.stuck_threads > 0)
                .map(|answer| (answer.node, answer.stuck_threads))
                .collect(),
            stopped_services: answers.iter().flat_map(stopped_services).collect(),
            waiting_builds: answers
                .iter()
                .filter(|answer| !answer.waiting_builds.is_empty())
                .map(|answer| (answer.node, answer.waiting_builds.clone()))
                .collect(),
            backups: merge_backups(&answers, now),
            continuous_backup: merge_continuous_backup(&answers, now),
            elections: merge_elections(&answers),
            paused_services: answers.iter().flat_map(|answer| answer.paused_services.clone()).collect(),
            partition_mismatches: merge_partition_mismatches(&answers),
            large_aggregates: merge_large_aggregates(&answers),
            ..Diagnostics::default()
        };

        let holds: Vec<v1::Hold> = answers.iter().filter_map(|answer| answer.hold.clone()).collect();
        for v1::NodeDiagnostics {
            node,
            consumers,
            omitted_consumers,
            latencies,
            disk,
            metrics,
            settings,
            near_limits,
            ..
        } in answers
        {
            all.consumers.extend(consumers.into_iter().map(ConsumerLag::from));
            all.omitted_consumers += omitted_consumers;
            all.latencies.extend(latencies.into_iter().map(|latency| StageLatency::new(node, latency)));
            all.disks.extend(disk.map(|disk| DiskUsage::new(node, disk)));
            all.near_limits.extend(near_limits.into_iter().map(NearLimit::from));
            all.details.insert(node, (metrics, settings));
        }

        // During a change of leader, two nodes may report the same consumer.
        let identity = |read: &ConsumerLag| {
            (read.name.clone(), read.kind.clone(), read.partition, read.topic.clone(), read.source)
        };
        all.consumers.sort_by_cached_key(|read| (identity(read), Reverse(read.offset)));
        all.consumers.dedup_by_key(|read| identity(read));

        all.hold = merge_holds(&holds, &all.consumers);
        all
    }
}

fn stopped_services(answer: &v1::NodeDiagnostics) -> impl Iterator<Item = StoppedService> {
    answer.stopped_services.iter().cloned().map(|v1::ServiceStop { service, partitions, why, writer_nodes }| {
        StoppedService { node: answer.node, service, partitions, why, writer_nodes }
    })
}

/// One report of each broken link. Usually both of its ends report a *detour*: they reach each other through a third node.
fn merge_broken_links(answers: &[v1::NodeDiagnostics], failures: &BTreeMap<u64, String>) -> Vec<BrokenLink> {
    let heard = answers.iter().flat_map(|answer| &answer.state).flat_map(|state| state.heard.iter().copied());
    let running =
        BTreeSet::from_iter(answers.iter().map(|answer| answer.node).chain(heard).chain(failures.keys().copied()));

    let mut links = BTreeMap::new();
    for answer in answers {
        let ends = |peer: u64| [answer.node.min(peer), answer.node.max(peer)];
        for &v1::Detour { peer, through } in &answer.detours {
            links.entry(ends(peer)).or_insert(Some(through));
        }
        for peer in answer.state.iter().flat_map(|state| &state.disconnected) {
            if running.contains(peer) {
                links.insert(ends(*peer), None);
            }
        }
    }
    links.into_iter().map(|(nodes, through)| BrokenLink { nodes, through }).collect()
}

/// Sums up the partitions of each service.
fn merge_backlogs(answers: &[v1::NodeDiagnostics]) -> Vec<ServiceBacklog> {
    let mut services = BTreeMap::<&str, ServiceBacklog>::new();
    for backlog in answers.iter().flat_map(|answer| &answer.backlogs) {
        let sum = services.entry(&backlog.service).or_default();
        sum.dead_letters += backlog.dead_letters;
        sum.blocked_inputs += backlog.blocked_inputs;
        sum.failing_effects.extend(backlog.failing_effects.iter().cloned());
        sum.overdue_seconds = sum.overdue_seconds.max(seconds(backlog.overdue));
    }
    services.into_iter().map(|(name, sum)| ServiceBacklog { service: name.into(), ..sum }).collect()
}

/// One report of each mismatch. Usually all nodes of a service declare the same number.
fn merge_partition_mismatches(answers: &[v1::NodeDiagnostics]) -> Vec<PartitionMismatch> {
    let mut mismatches = BTreeSet::new();
    for reported in answers.iter().flat_map(|answer| &answer.partition_mismatches) {
        let v1::PartitionMismatch { service, declared, actual } = reported.clone();
        mismatches.insert(PartitionMismatch { service, declared, actual });
    }
    mismatches.into_iter().collect()
}

/// One report of each large aggregate, which all its replicas know.
fn merge_large_aggregates(answers: &[v1::NodeDiagnostics]) -> Vec<LargeAggregate> {
    let mut large = Vec::new();
    for reported in answers.iter().flat_map(|answer| &answer.large_aggregates) {
        let v1::LargeAggregate { service, key, bytes, limit } = reported.clone();
        large.push(LargeAggregate { service, key, bytes, limit });
    }

    let mut seen = BTreeSet::new();
    large.sort_by_key(|aggregate| Reverse(aggregate.bytes));
    large.retain(|aggregate| seen.insert((aggregate.service.clone(), aggregate.key.clone())));
    large
}

/// Sums up the work of each service. `None`: no node is held.
fn merge_holds(holds: &[v1::Hold], consumers: &[ConsumerLag]) -> Option<Hold> {
    let since = show_time(holds.first()?.since);

    let mut services = BTreeMap::<&str, HeldWork>::new();
    for work in holds.iter().flat_map(|hold| &hold.work) {
        let sum = services.entry(&work.service).or_default();
        sum.effects += work.effects;
        sum.timers += work.timers;
    }
    for reader in Consumer::all(consumers).into_iter().filter(|reader| reader.kind == "service") {
        services.entry(reader.name).or_default().events += reader.lag.unwrap_or_default();
    }

    let busy = services.into_iter().filter(|(_, work)| work.effects + work.timers + work.events > 0);
    let services = busy.map(|(name, work)| HeldWork { service: name.into(), ..work }).collect();

    let mut expired_records = BTreeMap::<String, u64>::new();
    for trim in holds.iter().flat_map(|hold| &hold.trims) {
        *expired_records.entry(trim.topic.clone()).or_default() += trim.records;
    }
    Some(Hold { since, services, expired_records })
}

/// One report of each election: that of the new leader, or else the one with the shortest time without a leader. A replica that was
/// itself unreachable overestimates that time.
fn merge_elections(answers: &[v1::NodeDiagnostics]) -> Vec<Election> {
    let mut reports: Vec<(u64, &v1::Election)> =
        answers.iter().flat_map(|answer| answer.elections.iter().map(|election| (answer.node, election))).collect();
    // A leader can lose its majority many times in one term, and each time has only one report.
    let outages =
        Vec::from_iter(reports.extract_if(.., |(_, seen)| seen.reason == ElectionReason::MajorityLost.as_str()));

    reports.sort_by_key(|(node, seen)| {
        (&seen.partition, seen.term, seen.previous.is_none(), *node != seen.leader, seen.leaderless)
    });
    reports.dedup_by_key(|(_, seen)| (&seen.partition, seen.term));
    reports.extend(outages);
    reports.sort_by_key(|(_, seen)| Reverse(seen.time));

    reports.into_iter().map(|(_, seen)| to_election(seen)).collect()
}

fn to_election(seen: &v1::Election) -> Election {
    Election {
        at: show_time(seen.time),
        partition: seen.partition.clone(),
        term: seen.term,
        leader: seen.leader,
        previous: seen.previous,
        reason: seen.reason.clone(),
        leaderless_seconds: seen.leaderless.map(seconds),
    }
}

/// The last report of each run. A node that was away has missed the first or the last one.
fn merge_backups(answers: &[v1::NodeDiagnostics], now: u64) -> Vec<Backup> {
    let mut runs = BTreeMap::<u64, Vec<&v1::BackupRun>>::new();
    answers.iter().flat_map(|answer| &answer.backups).for_each(|run| runs.entry(run.id).or_default().push(run));

    let last = |reports: Vec<_>| {
        reports.into_iter().min_by_key(|run: &&v1::BackupRun| (run.state() == BackupState::Unfinished, run.began))
    };
    let mut runs: Vec<&v1::BackupRun> = runs.into_values().filter_map(last).collect();
    runs.sort_by_key(|run| Reverse(run.began));

    runs.into_iter().map(|run| to_backup(run, now)).collect()
}

fn to_backup(run: &v1::BackupRun, now: u64) -> Backup {
    Backup {
        at: show_time(run.began),
        age_seconds: now.saturating_sub(run.began) / 1_000_000,
        took_seconds: seconds(run.updated.saturating_sub(run.began)),
        state: backup_state(run).into(),
        destination: run.destination.clone(),
        bytes: run.bytes,
        new_bytes: run.new_bytes,
        detail: run.detail.clone(),
        key_starts: run.key_starts.clone(),
    }
}

/// The report of the node that copies, with the newest restore point that any node has heard of.
fn merge_continuous_backup(answers: &[v1::NodeDiagnostics], now: u64) -> Option<ContinuousBackup> {
    let reports = || answers.iter().filter_map(|answer| Some((answer.node, answer.continuous_backup.as_ref()?)));
    let (node, report) = reports().max_by_key(|(_, report)| (report.is_copying, report.as_of))?;
    let as_of = reports().filter_map(|(_, report)| report.as_of).max();

    Some(ContinuousBackup {
        destination: report.destination.clone(),
        every_seconds: seconds(report.every),
        as_of: as_of.map(show_time),
        age_seconds: as_of.map(|time| seconds(now.saturating_sub(time))),
        node: report.is_copying.then_some(node),
        failure: Some(report.failure.clone()).filter(|failure| !failure.is_empty()),
        bytes: report.bytes,
        skipped: report.skipped.clone(),
        key_starts: report.key_starts.clone(),
    })
}

impl From<&v1::NodeDiagnostics> for NodeState {
    fn from(answer: &v1::NodeDiagnostics) -> Self {
        let state = answer.state.clone().unwrap_or_default();
        let usage = |v1::ResourceUsage { used, limit }| ResourceUsage { used, limit };
        let paused = |v1::PausedConsumer { consumer, reason, advice }| PausedConsumer { consumer, reason, advice };
        let source = |v1::MissingSource { reader, topic }| MissingSource { reader, topic };
        let time_ahead = |v1::TimeAhead { partition, ahead }| TimeAhead { partition, seconds: ahead / 1_000_000 };

        NodeState {
            node: answer.node,
            uptime_seconds: state.uptime / 1_000_000,
            is_development: state.is_development,
            disconnected: state.disconnected,
            failed_handshakes: state.failed_handshakes.into_iter().map(|failed| (failed.peer, failed.error)).collect(),
            key_fingerprint: state.key_fingerprint,
            unplaced_replicas: state.unplaced_replicas,
            stalled_replicas: state.stalled_replicas.into_iter().map(StalledReplicas::from).collect(),
            damage: state.damage,
            repaired_entries: state.repaired_entries,
            failed_loops: state.failed_loops,
            paused_consumers: state.paused_consumers.into_iter().map(paused).collect(),
            failing_consumers: state.failing_consumers,
            recent_errors: state.recent_errors,
            key_problem: state.key_problem,
            certificate_problem: state.certificate_problem,
            expiring_credentials: state.expiring_credentials,
            directory_problem: state.directory_problem,
            open_files: state.open_files.map(usage),
            inodes: state.inodes.map(usage),
            memory: state.memory.map(usage),
            refusals: state.refusals,
            missing_sources: state.missing_sources.into_iter().map(source).collect(),
            lacks_kafka_port: state.lacks_kafka_port,
            time_ahead: state.time_ahead.map(time_ahead),
            timing_mismatches: state.timing_mismatches.into_iter().map(TimingMismatch::from).collect(),
            setting_mismatches: state.setting_mismatches,
        }
    }
}

impl From<v1::StalledReplicas> for StalledReplicas {
    fn from(v1::StalledReplicas { peer, replicas, partition, stalled_millis }: v1::StalledReplicas) -> Self {
        StalledReplicas { peer, replicas, partition, seconds: stalled_millis as f64 / 1e3 }
    }
}

impl From<v1::TimingMismatch> for TimingMismatch {
    fn from(v1::TimingMismatch { peer, heartbeat_millis, election_min_millis }: v1::TimingMismatch) -> Self {
        TimingMismatch { peer, heartbeat_millis, election_min_millis }
    }
}

impl From<v1::NearLimit> for NearLimit {
    fn from(v1::NearLimit { partition, what, used, limit }: v1::NearLimit) -> Self {
        NearLimit { partition, what, used, limit }
    }
}

impl From<v1::ConsumerPosition> for ConsumerLag {
    fn from(position: v1::ConsumerPosition) -> Self {
        let v1::ConsumerPosition { kind, name, partition, topic, source, offset, lag, max_lag, lag_time, missed } =
            position;
        ConsumerLag {
            kind,
            name,
            partition,
            topic,
            source,
            offset,
            lag,
            max_lag,
            lag_seconds: lag_time.map(seconds),
            missed,
        }
    }
}

impl<'a> Consumer<'a> {
    /// Sums up the partitions of each consumer. The one that is longest behind is the first. But the owners of cursors take
    /// turns, so that the many cursors of one name do not push other consumers off a list.
    pub fn all(positions: &'a [ConsumerLag]) -> Vec<Self> {
        let mut groups = BTreeMap::<_, Vec<&ConsumerLag>>::new();
        for read in positions {
            groups.entry((&*read.kind, &*read.name, &*read.topic)).or_default().push(read);
        }

        let mut all: Vec<Self> =
            groups.into_iter().map(|((kind, name, topic), reads)| Consumer::sum(kind, name, topic, reads)).collect();
        all.sort_by_key(|consumer| {
            Reverse((consumer.lag_seconds.map(|lag| (lag * 1e3) as u64), consumer.lag, consumer.missed))
        });
        take_turns_by_owner(all, |consumer| (consumer.kind == "cursor").then(|| consumer_of(consumer.name)))
    }

    fn sum(kind: &'a str, name: &'a str, topic: &'a str, mut reads: Vec<&ConsumerLag>) -> Self {
        let lag_seconds = reads.iter().filter_map(|read| read.lag_seconds).reduce(f64::max);

        // Each partition of a service reads all records, so the slowest one counts.
        reads.sort_by_key(|read| (read.source, read.offset));
        reads.dedup_by_key(|read| read.source);
        let lag = reads.iter().map(|read| read.lag).sum();
        let has_range = reads.iter().any(|read| read.max_lag.is_some());
        let max_lag = has_range.then(|| reads.iter().filter_map(|read| read.max_lag.or(read.lag)).sum());
        Consumer { kind, name, topic, lag, max_lag, lag_seconds, missed: reads.iter().map(|read| read.missed).sum() }
    }
}

impl StageLatency {
    fn new(node: u64, v1::StageLatency { stage, subject, count, p50, p99, tail, current }: v1::StageLatency) -> Self {
        let [p50_seconds, p99_seconds, tail_seconds, current_seconds] = [p50, p99, tail, current].map(seconds);
        StageLatency { node, stage, subject, count, p50_seconds, p99_seconds, tail_seconds, current_seconds }
    }
}

fn to_topic_usage(v1::TopicGrowth { topic, bytes, bytes_per_day, limit }: v1::TopicGrowth) -> TopicUsage {
    TopicUsage { topic, bytes, bytes_per_day, limit_bytes: limit }
}

impl DiskUsage {
    fn new(
        node: u64,
        v1::DiskGrowth { free_bytes, total_bytes, low_bytes, observed, seconds_left, other_files, topics }: v1::DiskGrowth,
    ) -> Self {
        let mut topics: Vec<TopicUsage> = topics.into_iter().map(to_topic_usage).collect();
        topics.sort_by_key(|topic| Reverse((topic.bytes_per_day, topic.bytes)));

        let observed_seconds = observed / 1_000_000;
        let other_files =
            other_files.map(|other| OtherFiles { bytes: other.bytes, seconds: other.observed / 1_000_000 });
        DiskUsage { node, free_bytes, total_bytes, low_bytes, observed_seconds, seconds_left, other_files, topics }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_of_a_service_is_that_of_its_slowest_partition_in_each_source() {
        let read = |partition: Option<u32>, source, offset: u64| ConsumerLag {
            kind: partition.map_or("cursor", |_| "service").into(),
            name: "billing".into(),
            partition,
            topic: "seats".into(),
            source,
            offset,
            lag: Some(10 - offset),
            max_lag: None,
            lag_seconds: Some((10 - offset) as f64),
            missed: 0,
        };
        let reads = [read(Some(0), 0, 9), read(Some(1), 0, 7), read(Some(0), 1, 6), read(None, 0, 5), read(None, 1, 5)];
        let sums: Vec<_> = Consumer::all(&reads).iter().map(|sum| (sum.kind, sum.lag, sum.lag_seconds)).collect();
        assert_eq!(sums, [("cursor", Some(10), Some(5.0)), ("service", Some(7), Some(4.0))]);
    }

    #[test]
    fn election_is_listed_once_as_the_best_witness_saw_it() {
        let saw = |node, previous, leaderless| v1::NodeDiagnostics {
            node,
            elections: vec![v1::Election { term: 4, leader: 2, previous, leaderless, ..Default::default() }],
            ..Default::default()
        };
        let merged =
            |answers: &[_]| Vec::from_iter(merge_elections(answers).iter().map(|seen| seen.leaderless_seconds));
        let [paused, follower] = [saw(1, Some(1), Some(9_000_000)), saw(3, Some(1), Some(400_000))];
        assert_eq!(merged(&[paused.clone(), saw(2, Some(1), Some(500_000)), follower.clone()]), [Some(0.5)]);
        let mut outage = saw(2, Some(2), Some(7_000_000));
        outage.elections[0].reason = "majority-lost".into();
        assert_eq!(merged(&[follower.clone(), outage]), [Some(0.4), Some(7.0)]);
        assert_eq!(merged(&[paused, saw(2, None, None), follower]), [Some(0.4)]);
    }
}
