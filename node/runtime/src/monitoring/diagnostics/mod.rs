//! What one node can tell an operator beside its status.
//!
//! - `consumers`: the lag of the cursors and services whose partitions it leads, and of the consumers that it runs.
//! - `growth`: the growth of its topics, and when its disk will be full.
//! - `history`: the elections that it has seen and the backups that it was told of, in a file.
//! - `process`: its open files, its memory and its data directory.
//! - `refusals`: the causes for which it keeps refusing clients.
//! - `shared_settings`: the settings that differ between nodes, and should not.
//!
//! `crate::monitoring::status` merges the answers of all nodes.
//!
//! **Invariant**: nothing here needs a majority or writes to the log, because it is asked for when these fail.
mod consumers;
mod growth;
mod history;
mod process;
mod refusals;
mod shared_settings;

pub(crate) use self::{
    history::replace_file,
    process::{DataDirectory, ProcessState},
};

use self::{
    consumers::Consumers,
    growth::{Growth, TopicLimits},
    history::History,
    refusals::RecentRefusals,
};
use crate::{
    config::BackupConfig,
    engine::{
        calls::Services, host::Backlog, leader::executor::aggregate_limit, projection::ConsumerOffset,
        registry::Registry,
    },
    groups,
    security::{expiring_tokens::ExpiringTokens, guard::Guard},
    telemetry::catalog::COMMAND_SECONDS,
};
use corduroy_log::{
    LimitUsage, Log, Partition, PartitionId, Reach, Refusals, RetentionDelay,
    backup::{BackupStatus, ContinuousBackup},
    telemetry::{Latency, catalog::PEER_ROUND_TRIP_SECONDS},
};
use corduroy_proto::v1;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

/// A table with a size limit (such as that of cursors, idempotency keys or groups) is reported once it is this full. The value is
/// below three quarters, which is all that one consumer can use of the table of groups.
const NEAR_LIMIT: f64 = 0.7;
/// Tables that are reported, at most. The same holds for large aggregates.
const MAX_NEAR_LIMITS: usize = 100;
/// Bytes of the key of an aggregate that are reported.
const MAX_KEY: usize = 200;
/// An error is reported for this long.
const ERROR_MEMORY: Duration = Duration::from_mins(10);

/// What a node remembers between two requests for diagnostics.
#[derive(Default)]
pub(crate) struct Observations {
    pub(crate) consumers: Consumers,
    growth: Mutex<Growth>,
    pub(crate) history: History,
    backup: OnceLock<(BackupConfig, Arc<ContinuousBackup>)>,
    /// The uptime at the last error of each kind.
    errors: Mutex<BTreeMap<&'static str, Duration>>,
    key_problem: Mutex<Option<String>>,
    certificate_problem: Mutex<Option<String>>,
    key_fingerprint: Mutex<Option<String>>,
    expiring_tokens: Arc<ExpiringTokens>,
    process: Mutex<ProcessState>,
    refusals: Mutex<RecentRefusals>,
    /// The node runs without a cluster key.
    is_development: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

impl Observations {
    pub(crate) fn new(guard: &Guard) -> Self {
        let expiring_tokens = guard.expiring_tokens.clone();
        Observations { is_development: !guard.is_on(), expiring_tokens, ..Observations::default() }
    }

    /// Remembers the sizes of the topics and the free space, if that is due.
    pub(crate) fn sample_sizes(&self, log: &Log, uptime: Duration) {
        lock(&self.growth).sample(uptime, log.disk_space().free, || log.topic_sizes());
    }

    /// Reports on the continuous backup from now on.
    pub(crate) fn watch_backup(&self, config: &BackupConfig, backup: Arc<ContinuousBackup>) {
        self.backup.get_or_init(|| (config.clone(), backup));
    }

    fn continuous_backup(&self, log: &Log) -> Option<v1::ContinuousBackup> {
        let (config, backup) = self.backup.get()?;
        let BackupStatus { as_of, is_copying, last, failure, .. } = backup.status(log);
        let (bytes, skipped, key_starts) =
            last.map(|last| (last.bytes, last.skipped, last.key_starts)).unwrap_or_default();

        Some(v1::ContinuousBackup {
            destination: config.to.clone(),
            every: micros(config.every),
            as_of: as_of.map(|time| time.0),
            is_copying,
            failure: failure.unwrap_or_default(),
            bytes,
            skipped,
            key_starts,
        })
    }

    /// Remembers an error that leaves no other trace. `what`: its kind, as a clause.
    pub(crate) fn note_error(&self, what: &'static str, uptime: Duration) {
        lock(&self.errors).insert(what, uptime);
    }

    /// Remembers which cluster key is in use.
    pub(crate) fn set_key_fingerprint(&self, fingerprint: String) {
        *lock(&self.key_fingerprint) = Some(fingerprint);
    }

    /// Remembers what is wrong with the cluster key now.
    pub(crate) fn set_key_problem(&self, problem: Option<String>) {
        *lock(&self.key_problem) = problem;
    }

    /// Remembers what is wrong with `tls.certificate` now.
    pub(crate) fn set_certificate_problem(&self, problem: Option<String>) {
        *lock(&self.certificate_problem) = problem;
    }

    pub(crate) fn set_process_state(&self, state: ProcessState) {
        *lock(&self.process) = state;
    }

    /// Takes the refusals since the last call. It is called once a second.
    pub(crate) fn add_refusals(&self, refusals: &Refusals, uptime: Duration) {
        lock(&self.refusals).add_round(refusals.take(), uptime);
    }

    fn node_state(
        &self,
        log: &Log,
        registry: &Registry,
        of_program: &[ConsumerOffset],
        uptime: Duration,
    ) -> v1::NodeState {
        let mut errors = lock(&self.errors);
        errors.retain(|_, at| uptime < *at + ERROR_MEMORY);

        let peers = Vec::from_iter(log.nodes().into_iter().map(|node| node.id).filter(|node| *node != log.node()));
        let disconnected = log.disconnected_peers();
        let is_unreached = |peer: &u64| disconnected.contains_key(peer) || log.reach(*peer) == Reach::OnlyHeard;

        let damage = log.damage();
        let ProcessState { directory_problem, open_files, inodes, memory } = lock(&self.process).clone();
        v1::NodeState {
            uptime: micros(uptime),
            is_development: self.is_development,
            disconnected: peers.iter().copied().filter(is_unreached).collect(),
            failed_handshakes: Vec::from_iter(
                log.failed_handshakes().into_iter().map(|(peer, error)| v1::FailedHandshake { peer, error }),
            ),
            heard: peers.iter().copied().filter(|peer| log.reach(*peer) != Reach::Silent).collect(),
            key_fingerprint: lock(&self.key_fingerprint).clone(),
            unplaced_replicas: registry.unplaced_replicas(log),
            stalled_replicas: log.stalled_replicas(),
            damage: damage.unrepaired.into_iter().next(),
            repaired_entries: damage.repaired,
            failed_loops: registry.failed_loops(),
            paused_consumers: consumers::paused(of_program),
            failing_consumers: consumers::failing(of_program),
            recent_errors: errors.keys().map(|what| (*what).to_owned()).collect(),
            key_problem: lock(&self.key_problem).clone(),
            certificate_problem: lock(&self.certificate_problem).clone(),
            expiring_credentials: self
                .expiring_tokens
                .report(log.env().clock.now(), |token| log.access_grant_of_token(token)),
            directory_problem,
            open_files,
            inodes,
            memory,
            refusals: lock(&self.refusals).lasting(),
            missing_sources: missing_sources(log, registry, of_program),
            lacks_kafka_port: lacks_kafka_port(log),
            time_ahead: time_ahead(log),
            timing_mismatches: log.timing_mismatches(),
            setting_mismatches: shared_settings::mismatches(&log.shared_settings()),
        }
    }

    /// `elections_since`: in microseconds since 1970.
    pub(crate) async fn diagnose(
        &self,
        log: &Log,
        services: &Services,
        uptime: Duration,
        elections_since: u64,
    ) -> v1::NodeDiagnostics {
        let of_program = self.consumers.of_program(services).await;
        let positions = Box::pin(self.consumers.positions(log, services, &of_program)).await;
        let v1::NodeHistory { elections, backups } = self.history.events(log, elections_since);
        let limits_of = |topic: &str| {
            log.topic(topic)
                .map(|topic| TopicLimits { retention: topic.retention, partitions: topic.partitions.len() as u64 })
        };

        v1::NodeDiagnostics {
            node: log.node(),
            consumers: positions.furthest_behind,
            omitted_consumers: positions.omitted,
            latencies: log.latencies().into_iter().map(stage_latency).collect(),
            disk: lock(&self.growth).forecast(uptime, &log.topic_sizes(), &log.disk_space(), limits_of),
            elections,
            backups,
            continuous_backup: self.continuous_backup(log),
            hold: log.is_held().then(|| hold(log, &services.registry)),
            near_limits: near_limits(log, &services.registry),
            detours: log.detours().into_iter().map(|(peer, through)| v1::Detour { peer, through }).collect(),
            stopped_services: log.stopped_services(),
            stuck_inputs: services.registry.watchdog.suspects().into_iter().map(|suspect| suspect.why).collect(),
            stuck_threads: services.registry.watchdog.stuck_threads() as u32,
            waiting_builds: log.waiting_builds().into_iter().collect(),
            partition_mismatches: partition_mismatches(log, &services.registry),
            large_aggregates: large_aggregates(log, &services.registry),
            paused_services: log.paused_services(),
            backlogs: services.registry.backlogs().into_iter().map(service_backlog).collect(),
            state: Some(self.node_state(log, &services.registry, &of_program, uptime)),
            ..v1::NodeDiagnostics::default()
        }
    }
}

/// The topics that the services, projections and other consumers of this node read, and that do not exist.
fn missing_sources(log: &Log, registry: &Registry, of_program: &[ConsumerOffset]) -> Vec<v1::MissingSource> {
    let mut sources = Vec::new();
    // A service that has not started is reported as such.
    for service in registry.enabled_services().filter(|service| log.topic(service).is_some()) {
        let source = |topic: &String| v1::MissingSource { reader: format!("service {service}"), topic: topic.clone() };
        sources.extend(registry.listens(service).iter().map(source));
    }
    for (name, topic) in registry.loops.projections() {
        sources.push(v1::MissingSource { reader: format!("projection {name}"), topic: topic.into() });
    }
    for ConsumerOffset { kind, name, topic, .. } in of_program {
        sources.push(v1::MissingSource { reader: format!("{kind} {name}"), topic: topic.clone() });
    }

    sources.retain(|source| log.topic(&source.topic).is_none());
    // A consumer has an offset for each partition.
    sources.dedup();
    sources
}

fn lacks_kafka_port(log: &Log) -> bool {
    let members = log.members();
    let is_closed =
        members.iter().any(|own| own.address.id == log.node() && own.partitions > 0 && own.kafka.is_empty());
    is_closed && members.iter().any(|other| !other.kafka.is_empty())
}

fn time_ahead(log: &Log) -> Option<v1::TimeAhead> {
    let of = |partition: &Partition| {
        let ahead = micros(partition.log_time_ahead()?);
        Some(v1::TimeAhead { partition: partition.name(), ahead })
    };
    let partitions = log.partitions();
    let led = partitions.iter().filter(|partition| partition.leader_term().is_some());
    led.filter_map(of).max_by_key(|found| found.ahead)
}

fn service_backlog(backlog: Backlog) -> v1::ServiceBacklog {
    v1::ServiceBacklog {
        service: backlog.service.into(),
        dead_letters: backlog.dead_letters as u64,
        blocked_inputs: backlog.blocked_inputs as u64,
        failing_effects: backlog.failing_effects.into_iter().collect(),
        overdue: micros(backlog.oldest_due_timer),
    }
}

/// The tables that are nearly full, in the partitions that this node leads. The fullest first.
fn near_limits(log: &Log, registry: &Registry) -> Vec<v1::NearLimit> {
    let mut near = Vec::new();
    for partition in log.partitions().iter().filter(|partition| partition.leader_term().is_some()) {
        let info = partition.info();
        let mut usage = partition.limit_usage();
        if let Some(host) = registry.host(&info.topic) {
            let used = host.most_keys(info.partition);
            usage.push(LimitUsage { what: "idempotency keys of one caller", used, limit: registry.config.keep.quota });
        }
        if info.topic == groups::TOPIC {
            usage.push(registry.group_mailbox.limit_usage());
        }

        for LimitUsage { what, used, limit } in usage {
            if limit > 0 && share(used, limit) >= NEAR_LIMIT {
                near.push(v1::NearLimit { partition: partition.name(), what: what.into(), used, limit });
            }
        }
    }

    near.sort_by(|a, b| share(b.used, b.limit).total_cmp(&share(a.used, a.limit)));
    near.truncate(MAX_NEAR_LIMITS);
    near
}

fn share(used: u64, limit: u64) -> f64 {
    used as f64 / limit as f64
}

/// The aggregates on this node that have more than a quarter of their limit, the largest first. That leaves time to split them.
fn large_aggregates(log: &Log, registry: &Registry) -> Vec<v1::LargeAggregate> {
    let limit = aggregate_limit(log.limits());
    let mut large = Vec::new();
    for partition in log.partitions() {
        let info = partition.info();
        let largest = registry.host(&info.topic).and_then(|host| host.largest_aggregate(info.partition));
        if let Some(found) = largest.filter(|found| found.bytes > limit / 4) {
            let key = found.key[..found.key.floor_char_boundary(MAX_KEY)].to_owned();
            large.push(v1::LargeAggregate { service: info.topic, key, bytes: found.bytes, limit });
        }
    }

    large.sort_by_key(|aggregate| Reverse(aggregate.bytes));
    large.truncate(MAX_NEAR_LIMITS);
    large
}

fn partition_mismatches(log: &Log, registry: &Registry) -> Vec<v1::PartitionMismatch> {
    registry.enabled_services().filter_map(|service| registry.partition_mismatch(log, service)).collect()
}

/// The work that waits for the end of the hold, in the partitions that this node leads. A cluster is *held* from its restore until
/// `cluster resume`: services execute nothing, and no records are deleted.
fn hold(log: &Log, registry: &Registry) -> v1::Hold {
    let mut work = Vec::new();
    let held = registry.enabled_services().filter(|name| log.is_service_held(name));
    for host in held.filter_map(|name| registry.host(name)) {
        let due = host.due_work().into_iter();
        work.extend(due.map(|due| v1::HeldWork {
            service: host.name().into(),
            effects: due.effects,
            timers: due.timers,
        }));
    }

    let is_reported =
        |partition: &&Partition| partition.leader_term().is_some() && partition.id() != PartitionId::CLUSTER;
    let trims = log.partitions().iter().filter(is_reported).filter_map(held_trim).collect();

    v1::Hold { since: log.restore_times().last().map_or(0, |time| time.0), work, trims }
}

/// The records of a partition that only the hold keeps from being deleted.
fn held_trim(partition: &Partition) -> Option<v1::HeldTrim> {
    match partition.retention_delay()? {
        RetentionDelay::Held(records) => Some(v1::HeldTrim { topic: partition.info().topic, records }),
        _ => None,
    }
}

fn stage_latency(Latency { metric, label, count, p50, p99, tail, current }: Latency) -> v1::StageLatency {
    let (stage, subject) = match metric {
        _ if metric == PEER_ROUND_TRIP_SECONDS.name => ("round-trip".to_owned(), label),
        _ if metric == COMMAND_SECONDS.name => ("command".to_owned(), label),
        _ => (label, String::new()),
    };
    v1::StageLatency {
        stage,
        subject,
        count,
        p50: micros(p50),
        p99: micros(p99),
        tail: micros(tail),
        current: micros(current),
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
