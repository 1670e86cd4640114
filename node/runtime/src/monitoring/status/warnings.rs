//! Finds the conditions that need attention in a cluster that works. Pure.
use super::{
    BrokenLink, ClusterReport, Condition, Consumer, ContinuousBackup, Diagnostics, DiskUsage, Election, Finding,
    HeldWork, Hold, LargeAggregate, MissingSource, NearLimit, NodeState, PartitionMismatch, PausedConsumer,
    ResourceUsage, ServiceBacklog, StageLatency, StalledReplicas, TimeAhead, TimingMismatch, TopicUsage,
    health::counted,
};
use corduroy_client::{NodeView, PartitionView};
use corduroy_log::telemetry::ElectionReason;
use corduroy_proto::v1::ClockStatus;
use std::collections::{BTreeMap, BTreeSet};

/// Seconds for which a consumer may be behind, or a timer may be due.
const MAX_LAG: f64 = 300.0;
const DAY: u64 = 86_400;
const MIN_DISK_TIME: u64 = 7 * DAY;
/// A daily backup may take two hours.
const MAX_BACKUP_AGE: u64 = DAY + 7200;
/// Seconds by which a restore point of the continuous backup may be late.
const MAX_BACKUP_DELAY: f64 = 30.0;
/// The part of a limit of the operating system from which a node needs attention.
const NEAR_PROCESS_LIMIT: f64 = 0.8;
/// Seconds after the start of a node in which the topics of services may still be created.
const START_TIME: u64 = 10;

/// The seconds from which a stage is slow.
struct LatencyLimits {
    /// For the median of the last five.
    current: f64,
    /// For the median of the last minute.
    median: f64,
    /// For [`StageLatency::tail_seconds`].
    tail: f64,
}

const SYNC: LatencyLimits = LatencyLimits { current: 0.1, median: 0.05, tail: 0.1 };
/// A lost packet costs 200 ms.
const ROUND_TRIP: LatencyLimits = LatencyLimits { current: 0.05, median: 0.05, tail: 0.2 };
const COMMIT: LatencyLimits = LatencyLimits { current: 1.0, median: 1.0, tail: 1.0 };
/// The median of fewer durations is chance.
const MIN_DURATIONS: u64 = 5;

/// A duration for people, such as `0.4 ms`, `12 s` or `3.5 days`.
pub fn show_seconds(seconds: f64) -> String {
    let (number, unit) = match seconds {
        0.0 => return "0 s".into(),
        ..1.0 => (seconds * 1e3, "ms"),
        ..120.0 => (seconds, "s"),
        ..7200.0 => (seconds / 60.0, "min"),
        ..172_800.0 => (seconds / 3600.0, "h"),
        _ => (seconds / DAY as f64, "days"),
    };
    let decimals = usize::from(number < 10.0) + usize::from(number < 0.1);
    format!("{number:.decimals$} {unit}")
}

/// A size such as `48.1 GB`.
pub fn show_size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().si().to_string()
}

impl ClusterReport {
    /// All warnings.
    pub(super) fn warnings(&self) -> Vec<Finding> {
        let seen = &self.diagnostics;
        let mut found = [self.moves(), self.delayed_retentions(), seen.held_work(), seen.stuck_rules()].concat();
        found.extend(self.cluster.nodes.iter().flat_map(|node| self.clock_and_views(node)));
        found.extend(seen.nodes.iter().flat_map(report_node));
        found.extend(seen.nodes.iter().flat_map(report_resources));
        found.extend(seen.nodes.iter().flat_map(report_timing_mismatches));
        found.extend(seen.setting_mismatches());
        found.extend(seen.expiring_credentials());
        found.extend(seen.missing_sources());
        found.extend(seen.time_ahead());
        found.extend(report_if_keys_differ(&seen.nodes));
        found.extend(
            seen.broken_links
                .iter()
                .filter(|link| !seen.is_new(link))
                .map(|link| report_broken_link(link, &seen.nodes)),
        );
        found.extend(seen.missing_replicas());
        found.extend(seen.nodes.iter().flat_map(|leader| self.stalled_replicas(leader)));

        found.extend(seen.waiting_builds.iter().map(|(node, services)| report_unfinished_update(*node, services)));
        found.extend(self.pending_upgrade());
        found.extend(seen.paused_services.iter().map(String::as_str).map(report_pause));
        found.extend(seen.backlogs.iter().flat_map(|backlog| report_backlog(backlog, seen.waits(&backlog.service))));
        found.extend(seen.paused_consumers());
        found.extend(seen.failing_consumers());
        found.extend(seen.late_consumers());
        found.extend(seen.large_aggregates.iter().map(report_large_aggregate));
        found.extend(seen.partition_mismatches.iter().map(report_partition_mismatch));

        found.extend(seen.latencies.iter().filter_map(report_if_slow));
        found.extend(seen.disks.iter().filter_map(report_if_little_room));
        found.extend(seen.disks.iter().filter_map(report_if_filling));
        found.extend(seen.near_limits.iter().map(report_near_limit));
        match &seen.continuous_backup {
            // A held cluster is not copied.
            Some(_) if seen.hold.is_some() => {}
            Some(backup) => found.extend(report_continuous_backup(backup)),
            None => found.extend(seen.old_backup()),
        }
        found.extend(seen.failed_backup());
        found.extend(seen.failed_leaders());
        found
    }

    fn moves(&self) -> Vec<Finding> {
        let finding = |text| Finding::new(Condition::PartitionsMove, text, "`corduroy members` shows the progress");
        let leaving = self.cluster.nodes.iter().filter(|node| node.state == "leaving");
        let mut found =
            Vec::from_iter(leaving.map(|node| finding(format!("node {} is being emptied", node.id)).on(node.id)));

        match self.cluster.moves.len().max(self.cluster.pending_moves as usize) {
            0 => {}
            1 => found.push(finding("1 partition moves".into())),
            moves => found.push(finding(format!("{moves} partitions move"))),
        }

        for moving in &self.cluster.moves {
            let Some(reason) = &moving.waits_for else { continue };
            found.push(finding(format!("{}/{} waits: {reason}", moving.topic, moving.partition)));
        }
        found
    }

    fn pending_upgrade(&self) -> Option<Finding> {
        let latest = self.cluster.pending_protocol()?;
        let older = self.cluster.nodes.iter().filter(|node| node.replaced_by.is_none() && node.protocol < latest);
        let older = Vec::from_iter(older.map(|node| format!("node {}", node.id))).join(", ");

        let text = format!("the upgrade from protocol version {} to {latest} is not finalized", self.cluster.protocol);
        let advice = match older.is_empty() {
            true => {
                "when you no longer need a way back to the earlier release, run `corduroy cluster finalize`".to_owned()
            }
            false => format!("upgrade {older}, or take the other nodes back"),
        };
        Some(Finding::new(Condition::UpgradeNotFinalized, text, &advice))
    }

    /// Leaves out the replicas of nodes that are down: those have a finding already.
    fn stalled_replicas(&self, leader: &NodeState) -> Vec<Finding> {
        let stalled = leader.stalled_replicas.iter().filter(|stalled| self.runs(stalled.peer));
        stalled.map(|stalled| report_stalled_replicas(leader.node, stalled)).collect()
    }

    fn delayed_retentions(&self) -> Vec<Finding> {
        let finding = |PartitionView { topic, partition, retention_delay, .. }: &PartitionView| {
            let why = retention_delay.as_ref()?;
            let text = format!("{topic}/{partition} keeps records that its retention lets go: {why}");
            Some(Finding::new(Condition::RetentionDelayed, text, ""))
        };
        // In a held cluster all retention is delayed, and the warnings about the hold say so already.
        self.cluster.partitions.iter().filter(|_| self.diagnostics.hold.is_none()).filter_map(finding).collect()
    }

    fn clock_and_views(&self, &NodeView { id, .. }: &NodeView) -> Vec<Finding> {
        let clock = self.clock_of(id).filter(|clock| clock.wrong);
        let mut found = Vec::from_iter(clock.map(|clock| report_wrong_clock(id, clock)));

        for view in self.views_of(id).iter().filter(|view| view.state != "following") {
            let text = format!("node {id}: view {} is {}, {} records behind", view.name, view.state, view.behind);
            let advice = "reads by index are refused there until it has caught up";
            found.push(Finding::new(Condition::ViewUnavailable, text, advice).on(id));
        }
        found
    }
}

impl Diagnostics {
    /// Whether a service executes nothing, on purpose.
    fn waits(&self, service: &str) -> bool {
        self.hold.is_some() || self.paused_services.contains(service)
    }

    fn missing_replicas(&self) -> Option<Finding> {
        let missing = self.nodes.iter().map(|state| state.unplaced_replicas).max().filter(|missing| *missing > 0)?;
        let text = format!("the cluster has no node for {}", counted(missing.into(), "replica"));
        Some(Finding::new(Condition::MissingReplicas, text, "add nodes, or lower the replication"))
    }

    fn setting_mismatches(&self) -> Vec<Finding> {
        let advice =
            "each node decides with its own value. Give all nodes the same one, and restart those that you change";
        let mismatches = BTreeSet::from_iter(self.nodes.iter().flat_map(|state| &state.setting_mismatches));
        mismatches.into_iter().map(|text| Finding::new(Condition::SettingMismatch, text, advice)).collect()
    }

    fn expiring_credentials(&self) -> Vec<Finding> {
        let advice = "run `corduroy access renew NAME`, and give the client the new credentials";
        let expiring = BTreeSet::from_iter(self.nodes.iter().flat_map(|state| &state.expiring_credentials));
        expiring.into_iter().map(|text| Finding::new(Condition::CredentialsExpire, text, advice)).collect()
    }

    fn missing_sources(&self) -> Vec<Finding> {
        let finding = |MissingSource { reader, topic }: &MissingSource| {
            let text = format!("{reader} reads the topic {topic:?}, which does not exist");
            Finding::new(
                Condition::MissingSource,
                text,
                "create the topic or start its service, or correct or remove its reader",
            )
        };
        let started = self.nodes.iter().filter(|state| state.uptime_seconds >= START_TIME);
        BTreeSet::from_iter(started.flat_map(|state| &state.missing_sources)).into_iter().map(finding).collect()
    }

    fn paused_consumers(&self) -> Vec<Finding> {
        let finding = |PausedConsumer { consumer, reason, advice }: &PausedConsumer| {
            Finding::new(Condition::ConsumerPaused, format!("{consumer} is paused: {reason}"), advice)
        };
        let paused = self.nodes.iter().flat_map(|state| &state.paused_consumers);
        BTreeSet::from_iter(paused).into_iter().map(finding).collect()
    }

    fn failing_consumers(&self) -> Vec<Finding> {
        let advice = "check the system that it calls. This warning ends when all failed attempts have been repeated with success";
        let failing = BTreeSet::from_iter(self.nodes.iter().flat_map(|state| &state.failing_consumers));
        failing.into_iter().map(|text| Finding::new(Condition::ConsumerFails, text, advice)).collect()
    }

    fn time_ahead(&self) -> Option<Finding> {
        let all = self.nodes.iter().filter_map(|state| state.time_ahead.as_ref());
        let TimeAhead { partition, seconds } = all.max_by_key(|found| found.seconds)?;

        let time = show_seconds(*seconds as f64);
        let text = format!("log time is up to {time} ahead of the clocks, the most in {partition}");
        let advice = "check NTP. Log time never goes back: until the clocks have caught up, new records get times in the future, \
                      so a selection by time can be wrong, and timers and retentions by age wait";
        Some(Finding::new(Condition::LogTimeAhead, text, advice))
    }

    fn stuck_rules(&self) -> Vec<Finding> {
        let advice = "such an input becomes a dead letter, at the latest when it comes a third time";
        let inputs = self.stuck_inputs.iter().map(|why| Finding::new(Condition::StuckRule, why, advice));

        let threads = self.stuck_threads.iter().map(|(node, threads)| {
            let text = format!("node {node} has {} in rules that do not return", counted((*threads).into(), "thread"));
            let advice = "the node works, but they may use its processor or its memory: restart it";
            Finding::new(Condition::StuckRule, text, advice).on(*node)
        });
        inputs.chain(threads).collect()
    }

    /// Warns that the cluster is held (restored from a backup, and not resumed yet), and lists what happens once it is resumed.
    fn held_work(&self) -> Vec<Finding> {
        let Some(Hold { since, services, expired_records }) = &self.hold else { return Vec::new() };
        let text = format!(
            "the cluster is held since its restore at {since}: services execute nothing, and no record is deleted"
        );
        let advice = "check its data, and run `corduroy cluster resume`. `corduroy timers` lists timers and effects";
        let hold = Finding::new(Condition::Held, text, advice);

        let deletions = expired_records.iter().map(|(topic, records)| report_held_deletion(topic, *records));
        [hold].into_iter().chain(services.iter().map(report_held_work)).chain(deletions).collect()
    }

    pub(in crate::monitoring) fn late_consumers(&self) -> Vec<Finding> {
        let is_waiting = |consumer: &Consumer<'_>| consumer.kind == "service" && self.waits(consumer.name);
        let running = Consumer::all(&self.consumers).into_iter().filter(|consumer| !is_waiting(consumer));
        running.filter_map(report_if_late).collect()
    }

    /// A cluster for development needs no backups, unless somebody has begun to make them.
    fn old_backup(&self) -> Option<Finding> {
        let text = match self.backups.iter().find(|run| run.state == "complete") {
            None if self.backups.is_empty() && self.nodes.iter().all(|state| state.is_development) => return None,
            None => "there is no complete backup".to_owned(),
            Some(run) if run.age_seconds > MAX_BACKUP_AGE => {
                format!("the last complete backup is {} old", show_seconds(run.age_seconds as f64))
            }
            Some(_) => return None,
        };
        Some(Finding::new(
            Condition::NoRecentBackup,
            text,
            "set backup.to for a continuous backup, or run `corduroy backup DIR` every day",
        ))
    }

    fn failed_backup(&self) -> Option<Finding> {
        let run = self.backups.iter().find(|run| run.state != "unfinished");
        // With a continuous backup, no further run may ever follow.
        let run = run.filter(|run| self.continuous_backup.is_none() || run.age_seconds <= MAX_BACKUP_AGE)?;
        let text = match &*run.state {
            "failed" => format!("the last backup has failed: {}", run.detail),
            "partial" => format!("the last backup is partial: {}", run.detail),
            _ => return None,
        };
        Some(Finding::new(Condition::BackupFailed, text, "remove the cause, and run `corduroy backup DIR` again"))
    }

    /// The nodes that have lost leaderships by a fault, the latest fault first.
    fn failed_leaders(&self) -> Vec<Finding> {
        let mut faults = BTreeMap::<_, Vec<&Election>>::new();
        for election in self.elections.iter().filter(|election| election.reason().is_some_and(ElectionReason::is_fault))
        {
            faults.entry((election.previous.unwrap_or_default(), &election.reason)).or_default().push(election);
        }

        let mut faults = Vec::from_iter(faults);
        faults.sort_by(|(_, one), (_, other)| other[0].at.cmp(&one[0].at));
        faults.into_iter().map(|((node, _), elections)| self.report_lost_leaderships(node, &elections)).collect()
    }

    /// `elections`: those in which the node lost a leadership for the same reason, newest first. There is at least one.
    fn report_lost_leaderships(&self, node: u64, elections: &[&Election]) -> Finding {
        let longest = elections.iter().filter_map(|election| election.leaderless_seconds).fold(0.0, f64::max);
        let lost = match elections {
            [only] => format!("the leadership of {}", only.partition),
            all => format!("{} leaderships, the last one", all.len()),
        };
        let Election { at, .. } = elections[0];
        let cause = elections[0].cause();
        let mut text = format!(
            "node {node} lost {lost} at {at}: {cause}. There was no leader for up to {}",
            show_seconds(longest)
        );

        let is_unconfirmed = |election: &&Election| {
            election.reason() == Some(ElectionReason::Timeout) && self.silent_nodes.contains(&election.leader)
        };
        if elections.iter().any(is_unconfirmed) {
            text += ". The next leader has not answered, so this may be the view of a replica that was away itself";
        }

        Finding::new(Condition::LeaderFailed, text, "read the logs of the nodes at that time").on(node)
    }
}

/// The warnings about the process and the files of one node.
fn report_node(state: &NodeState) -> Vec<Finding> {
    let node = state.node;
    let mut found = Vec::new();
    for name in &state.failed_loops {
        let text = format!("node {node}: {name} has failed in the last two minutes");
        found.push(Finding::new(Condition::LoopFails, text, "it is tried again. The error is in the log of the node"));
    }
    for error in &state.recent_errors {
        let text = format!("node {node}: {error} in the last ten minutes");
        found.push(Finding::new(Condition::RecentErrors, text, "`/_corduroy/errors` on its HTTP port lists them"));
    }

    if state.repaired_entries > 0 {
        let entries = state.repaired_entries;
        let text =
            format!("the disk of node {node} has damaged data: other nodes have replaced {entries} of its entries");
        let advice = "nothing is lost, but check that disk. A restart of the node ends this warning";
        found.push(Finding::new(Condition::RepairedDisk, text, advice));
    }
    if state.lacks_kafka_port {
        let text = format!("node {node} has no Kafka port, so Kafka clients cannot use the partitions that it leads");
        found.push(Finding::new(Condition::MissingKafkaPort, text, "open that port on all nodes, or on none"));
    }
    if let Some(problem) = &state.key_problem {
        found.push(Finding::new(Condition::ClusterKey, format!("node {node}: {problem}"), ""));
    }
    if let Some(problem) = &state.certificate_problem {
        found.push(Finding::new(Condition::TlsCertificate, format!("node {node}: {problem}"), ""));
    }
    found.into_iter().map(|finding| finding.on(node)).collect()
}

/// The warnings about the resources that a node has used up, or nearly.
fn report_resources(state: &NodeState) -> Vec<Finding> {
    let node = state.node;
    let mut found = Vec::new();
    for cause in &state.refusals {
        let text = format!("node {node} has kept refusing or delaying clients in the last minute: {cause}");
        let advice = "find the client that causes the load, and slow it down or add nodes";
        found.push(Finding::new(Condition::ClientsRefused, text, advice));
    }

    let is_near = |usage: &ResourceUsage| usage.used as f64 >= NEAR_PROCESS_LIMIT * usage.limit as f64;
    if let Some(ResourceUsage { used, limit }) = state.open_files.filter(is_near) {
        let text = format!("node {node} has {used} open files, and its limit is {limit}");
        let advice = "a node halts if it cannot open a file of its log. Raise `ulimit -n` (systemd: LimitNOFILE), and restart it";
        found.push(Finding::new(Condition::FileLimit, text, advice));
    }
    if let Some(ResourceUsage { used, limit }) = state.inodes.filter(is_near) {
        let text = format!("the disk of node {node} has used {used} of its {limit} inodes");
        let advice = "a node refuses appends if it cannot create files. Delete files of other programs; `du --inodes` finds them";
        found.push(Finding::new(Condition::FewInodes, text, advice));
    }
    if let Some(ResourceUsage { used, limit }) = state.memory.filter(is_near) {
        let text =
            format!("node {node} uses {} of memory, and its cgroup allows {}", show_size(used), show_size(limit));
        let advice = "raise that limit, or the system may end the node";
        found.push(Finding::new(Condition::MemoryLimit, text, advice));
    }
    found.into_iter().map(|finding| finding.on(node)).collect()
}

fn report_timing_mismatches(state: &NodeState) -> Vec<Finding> {
    let node = state.node;
    let finding = |&TimingMismatch { peer, heartbeat_millis, election_min_millis }: &TimingMismatch| {
        let text = format!(
            "node {peer} has a `timing.heartbeat` of {heartbeat_millis} ms, which is too long for the `timing.election_min` of node {node}, {election_min_millis} ms"
        );
        let advice = "a leader with such heartbeats is replaced although it works. Give all nodes the same `timing` settings: \
                      each election timeout must be at least twice the longest heartbeat";
        Finding::new(Condition::TimingMismatch, text, advice).on(peer)
    };
    state.timing_mismatches.iter().map(finding).collect()
}

fn report_wrong_clock(node: u64, clock: &ClockStatus) -> Finding {
    let place = match clock.ahead {
        Some(micros) if micros < 0 => format!("{:.1} s behind", micros.unsigned_abs() as f64 / 1e6),
        Some(micros) => format!("{:.1} s ahead of", micros as f64 / 1e6),
        None => "far from".into(),
    };
    let text = format!("node {node}: its clock is {place} the other nodes': does not lead");
    Finding::new(Condition::WrongClock, text, "check NTP on its machine").on(node)
}

/// After the first step of a rotation such nodes still accept each other. After the second one they do not.
fn report_if_keys_differ(nodes: &[NodeState]) -> Option<Finding> {
    let mut users = BTreeMap::<&str, Vec<String>>::new();
    for state in nodes {
        let Some(fingerprint) = &state.key_fingerprint else { continue };
        users.entry(fingerprint.as_str()).or_default().push(format!("node {}", state.node));
    }
    if users.len() < 2 {
        return None;
    }

    let keys = Vec::from_iter(users.iter().map(|(key, names)| format!("{key} on {}", names.join(", "))));
    let text = format!("the nodes have different cluster keys: {}", keys.join("; "));
    let advice = "copy the newest key to all nodes before you finish the rotation, or they will refuse each other";
    Some(Finding::new(Condition::ClusterKey, text, advice))
}

fn report_stalled_replicas(leader: u64, stalled: &StalledReplicas) -> Finding {
    let StalledReplicas { peer, replicas, partition, seconds } = stalled;
    let others = match replicas.saturating_sub(1) {
        0 => String::new(),
        others => format!(" and of {}", counted(others, "other partition")),
    };

    let time = show_seconds(*seconds);
    let text =
        format!("node {peer} lacks entries of {partition}{others}, and has taken none from node {leader} for {time}");
    let advice = "keep the other nodes running: writes may fail without them. Check the network between the two nodes and its MTU, \
                  and the disk and the log of the follower. If it receives a snapshot after a long absence, wait";
    Finding::new(Condition::ReplicaStalled, text, advice).on(*peer)
}

fn report_broken_link(&BrokenLink { nodes: [one, other], through }: &BrokenLink, nodes: &[NodeState]) -> Finding {
    let failure = |from: u64, to: u64| nodes.iter().find(|state| state.node == from)?.failed_handshake(to);
    let effect = match through {
        Some(third) => format!("their traffic goes through node {third}"),
        None => {
            failure(one, other).or_else(|| failure(other, one)).unwrap_or_else(|| "they do not reach each other".into())
        }
    };
    let text = format!("the link between nodes {one} and {other} is broken: {effect}");
    let advice = "both nodes run. Check the network, its MTU and the firewalls between their peer ports. Until then, keep the other nodes running";
    Finding::new(Condition::BrokenLink, text, advice).on(one).on(other)
}

fn report_unfinished_update(node: u64, services: &[String]) -> Finding {
    let services = services.join(", ");
    let text =
        format!("node {node} has a new build of {services}, and leads none of it until a majority has that build");
    Finding::new(Condition::UnfinishedUpdate, text, "finish the update, or undo it").on(node)
}

fn report_held_work(HeldWork { service, effects, timers, events }: &HeldWork) -> Finding {
    let counts = [(effects, "pending effect"), (timers, "due timer"), (events, "unread event")];
    let work = counts.into_iter().filter(|(count, _)| **count > 0).map(|(count, noun)| counted(*count, noun));
    let work: Vec<String> = work.collect();
    Finding::new(Condition::Held, format!("once it is resumed, service {service} executes {}", work.join(", ")), "")
}

fn report_held_deletion(topic: &str, records: u64) -> Finding {
    let text = format!("once it is resumed, topic {topic} loses {}", counted(records, "expired record"));
    let advice = format!("to keep them, run `corduroy topics alter {topic} --retain all` first");
    Finding::new(Condition::Held, text, &advice)
}

fn report_pause(service: &str) -> Finding {
    Finding::new(
        Condition::ServicePaused,
        format!("service {service} is paused: its commands are refused, and its events, timers and effects wait"),
        &format!("run `corduroy services resume {service}`"),
    )
}

/// `is_waiting`: the service is paused or held, so its timers are late on purpose.
fn report_backlog(backlog: &ServiceBacklog, is_waiting: bool) -> Vec<Finding> {
    let ServiceBacklog { service, dead_letters, blocked_inputs, failing_effects, overdue_seconds } = backlog;
    let mut found = Vec::new();
    if *dead_letters > 0 {
        let text = format!("service {service} has {}", counted(*dead_letters, "dead letter"));
        found.push(Finding::new(Condition::DeadLetters, text, "remove the cause and retry them, or discard them"));
    }
    if *blocked_inputs > 0 {
        let text =
            format!("service {service} has {} behind its dead letters", counted(*blocked_inputs, "blocked input"));
        found.push(Finding::new(
            Condition::BlockedInputs,
            text,
            "they go on once the dead letters of their keys are gone",
        ));
    }

    for effect in failing_effects {
        let text = format!("the effect {effect} of service {service} has failed, and is retried");
        found.push(Finding::new(Condition::EffectFails, text, "check the system that it calls"));
    }
    if *overdue_seconds >= MAX_LAG && !is_waiting {
        let text =
            format!("a timer or effect of service {service} has been due for {}", show_seconds(*overdue_seconds));
        found.push(Finding::new(Condition::TimersLate, text, "the service is overloaded, or an effect hangs"));
    }
    found
}

fn report_continuous_backup(backup: &ContinuousBackup) -> Vec<Finding> {
    let mut found = Vec::new();
    if backup.age_seconds.is_none_or(|age| age > 2.0 * backup.every_seconds + MAX_BACKUP_DELAY) {
        let advice =
            "check that the store is reachable and fast enough. The first backup takes as long as copying all data";
        found.push(Finding::new(Condition::NoRecentBackup, backup.describe_age(), advice));
    }

    if let Some(failure) = &backup.failure {
        let text = format!("the continuous backup has a problem: {failure}");
        found.push(Finding::new(Condition::BackupFailed, text, "remove the cause, and it goes on by itself"));
    } else if let [first, others @ ..] = &backup.skipped[..] {
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let text = format!(
            "the continuous backup cannot copy {first}{others}, so it makes no full backup and deletes nothing"
        );
        found.push(Finding::new(Condition::BackupFailed, text, "start the nodes that are down, or remove them"));
    }
    found
}

fn report_near_limit(NearLimit { partition, what, used, limit }: &NearLimit) -> Finding {
    let text = format!("partition {partition} has {used} {what}, and its limit is {limit}");
    Finding::new(
        Condition::NearLimit,
        text,
        "docs/operate/sizing.md says what happens at the limit, and how to make room",
    )
}

fn report_large_aggregate(LargeAggregate { service, key, bytes, limit }: &LargeAggregate) -> Finding {
    Finding::new(
        Condition::LargeAggregate,
        format!(
            "the aggregate {key:?} of service {service} has {}, and its limit is {}",
            show_size(*bytes),
            show_size(*limit)
        ),
        "split its state over several keys, or raise limits.batch. docs/operate/sizing.md says what happens at the limit",
    )
}

fn report_partition_mismatch(PartitionMismatch { service, declared, actual }: &PartitionMismatch) -> Finding {
    let declared = counted(u64::from(*declared), "partition");
    Finding::new(
        Condition::PartitionMismatch,
        format!(
            "service {service} is declared with {declared}, but its topic keeps the {actual} with which it was created"
        ),
        &format!("declare {actual} again. docs/use/writing-a-service.md says why the number is fixed"),
    )
}

fn report_if_slow(latency: &StageLatency) -> Option<Finding> {
    let StageLatency { node, stage, subject, .. } = latency;
    let finding = match &**stage {
        "sync" => Finding::new(
            Condition::SlowDisk,
            format!("the disk of node {node} is slow: a sync takes {}", slow_time(latency, &SYNC)?),
            "check that disk, and what else uses it",
        ),
        "round-trip" => Finding::new(
            Condition::SlowLink,
            format!(
                "the link from node {node} to node {subject} is slow: a round trip takes {}",
                slow_time(latency, &ROUND_TRIP)?
            ),
            "check the network, and whether both nodes get enough processor time",
        ),
        "queue" | "majority" | "apply" => Finding::new(
            Condition::SlowCommits,
            format!("commits on node {node} are slow: the stage {stage} takes {}", slow_time(latency, &COMMIT)?),
            "check the load of the nodes",
        ),
        // A command may wait for a deferred reply on purpose.
        _ => return None,
    };
    Some(finding.on(*node))
}

/// The time that a stage takes, as text. `None`: it is within its limits.
fn slow_time(latency: &StageLatency, limits: &LatencyLimits) -> Option<String> {
    if latency.current_seconds >= limits.current {
        Some(show_seconds(latency.current_seconds))
    } else if latency.p50_seconds >= limits.median && latency.count >= MIN_DURATIONS {
        Some(format!("{}, in the median of the last minute", show_seconds(latency.p50_seconds)))
    } else if latency.tail_seconds >= limits.tail {
        Some(format!("{} or more at times", show_seconds(latency.tail_seconds)))
    } else {
        None
    }
}

fn report_if_late(Consumer { kind, name, topic, lag, max_lag, lag_seconds, missed }: Consumer<'_>) -> Option<Finding> {
    let advice = "check that its consumer runs";
    if missed > 0 {
        let text = format!("{kind} {name:?} has missed {missed} records of {topic}, which are deleted");
        return Some(Finding::new(Condition::ConsumerMissedRecords, text, advice));
    }

    let time = show_seconds(lag_seconds.filter(|seconds| *seconds >= MAX_LAG)?);
    let text = match (lag, max_lag) {
        (None, _) => format!("{kind} {name:?} is {time} behind in {topic}"),
        (Some(lag), None) => format!("{kind} {name:?} is {lag} records and {time} behind in {topic}"),
        (Some(_), Some(_)) => format!(
            "group {name:?} is {} records and {time} behind in {topic}, where it has partitions without a committed offset",
            crate::groups::show_lag(lag, max_lag),
        ),
    };
    Some(Finding::new(Condition::ConsumerBehind, text, advice))
}

/// Warns below twice the free space at which appends are refused.
fn report_if_little_room(disk: &DiskUsage) -> Option<Finding> {
    let room = disk.free_bytes.checked_sub(disk.low_bytes).filter(|room| *room < disk.low_bytes)?;
    let text =
        format!("the disk of node {} has room for only {} before appends are refused", disk.node, show_size(room));
    Some(Finding::new(Condition::LittleDiskSpace, text, "enlarge the disk, or set a retention").on(disk.node))
}

fn report_if_filling(disk: &DiskUsage) -> Option<Finding> {
    let left = disk.seconds_left.filter(|left| (1..MIN_DISK_TIME).contains(left))?;
    let (cause, advice) = match &disk.other_files {
        Some(other) => (
            format!(
                "files that belong to no topic have taken {} in the last {}",
                show_size(other.bytes),
                show_seconds(other.seconds as f64)
            ),
            "find out what else writes to that file system".to_owned(),
        ),
        None => {
            let most = disk.topics.iter().max_by_key(|topic| growth_within(topic, left))?;
            let cause = format!(
                "topic {} grows by {} a day, judging by the last {}",
                most.topic,
                show_size(most.bytes_per_day.unsigned_abs()),
                show_seconds(disk.observed_seconds as f64)
            );
            (cause, format!("limit it with `corduroy topics alter {} --retain SIZE`, or enlarge the disk", most.topic))
        }
    };

    let text = format!("the disk of node {} will be full in {}: {cause}", disk.node, show_seconds(left as f64));
    Some(Finding::new(Condition::DiskFillsUp, text, &advice).on(disk.node))
}

/// The bytes by which a topic grows in this time, up to its limit.
fn growth_within(topic: &TopicUsage, seconds: u64) -> u64 {
    let unlimited = (topic.bytes_per_day as f64 * seconds as f64 / DAY as f64) as u64;
    topic.limit_bytes.map_or(unlimited, |limit| limit.saturating_sub(topic.bytes).min(unlimited))
}

impl Election {
    fn reason(&self) -> Option<ElectionReason> {
        ElectionReason::ALL.into_iter().find(|reason| reason.as_str() == self.reason)
    }

    /// The reason of the election in words. "It" in the text is the previous leader.
    pub fn cause(&self) -> &str {
        match self.reason() {
            Some(ElectionReason::Timeout) => {
                "it lost contact with the others (one side was paused, overloaded or cut off)"
            }
            Some(ElectionReason::ProcessDied) => "its process died",
            Some(ElectionReason::Halted) => "it halted because of a fault, which its log names",
            Some(ElectionReason::MajorityLost) => "it reached no majority for a while, and then led again",
            Some(ElectionReason::SlowWrites) => "its writes were too slow",
            Some(ElectionReason::DiskFull) => "its disk was nearly full",
            Some(ElectionReason::WrongClock) => "its clock was wrong",
            Some(ElectionReason::Shutdown) => "it was shut down",
            Some(ElectionReason::Rebalance) => "it handed over, to balance the nodes",
            Some(ElectionReason::Start) => "the replicas were started, after a shutdown or a crash",
            None => &self.reason,
        }
    }
}
