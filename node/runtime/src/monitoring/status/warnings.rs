//! What needs attention in a cluster that works: broken and slow links, slow disks, stopped consumers, filling disks, old backups, and
//! elections.
//!
//! The limits are those of the alert rules in `deploy/monitoring/alerts.yaml`.
use super::{
    BrokenLink, Consumer, Diagnostics, DiskUsage, Election, HeldWork, Hold, LargeAggregate, NearLimit,
    PartitionMismatch, StageLatency, StoppedService, TopicUsage,
};
use corduroy_log::telemetry::ElectionReason;
use serde::Serialize;
use std::collections::BTreeMap;

const SLOW_SYNC: f64 = 0.1;
const SLOW_ROUND_TRIP: f64 = 0.05;
const MAX_LAG: f64 = 300.0;
const DAY: u64 = 86_400;
const MIN_DISK_TIME: u64 = 7 * DAY;
/// A daily backup may take two hours.
const MAX_BACKUP_AGE: u64 = DAY + 7200;
/// Consumers that are named, at most.
const MAX_CONSUMERS: usize = 5;
/// Nearly full tables that are named, at most. The same holds for large aggregates.
const MAX_TABLES: usize = 10;

/// Something that is wrong, and what helps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What is wrong, and why.
    pub text: String,
    /// What to do, or the command that shows more. Empty: nothing to add.
    pub advice: String,
}

impl Finding {
    /// Creates a finding.
    pub fn new(text: impl Into<String>, advice: &str) -> Self {
        Finding { text: text.into(), advice: crate::program::in_hints(advice) }
    }
}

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

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl Diagnostics {
    /// All warnings.
    pub fn warnings(&self) -> Vec<Finding> {
        [
            self.link_warnings(),
            self.stop_warnings(),
            self.unfinished_updates(),
            self.stuck_rules(),
            self.held_work(),
            self.paused_services.iter().map(String::as_str).map(report_pause).collect(),
            self.slow_parts(),
            self.late_consumers(),
            self.filling_disks(),
            self.filling_tables(),
            self.large_aggregates.iter().take(MAX_TABLES).map(report_large_aggregate).collect(),
            self.partition_mismatches.iter().map(report_partition_mismatch).collect(),
            self.old_backup(),
            self.failed_leaders(),
        ]
        .concat()
    }

    /// One warning for each link that is broken.
    pub fn link_warnings(&self) -> Vec<Finding> {
        self.broken_links.iter().map(report_broken_link).collect()
    }

    /// One warning for each service that has stopped on a node.
    pub fn stop_warnings(&self) -> Vec<Finding> {
        self.stopped_services.iter().map(report_stopped_service).collect()
    }

    fn stuck_rules(&self) -> Vec<Finding> {
        let advice = "such an input becomes a dead letter, at the latest when it comes a third time: see `corduroy dead-letters list`";
        let inputs = self.stuck_inputs.iter().take(MAX_TABLES).map(|why| Finding::new(why, advice));

        let threads = self.stuck_threads.iter().map(|(node, threads)| {
            let text = format!("node {node} has {} in rules that do not return", counted((*threads).into(), "thread"));
            Finding::new(text, "the node works, but they may use its processor or its memory: restart it")
        });
        inputs.chain(threads).collect()
    }

    fn unfinished_updates(&self) -> Vec<Finding> {
        let finding = |(node, services): (&u64, &Vec<String>)| {
            let text = format!(
                "node {node} has a new build of {}, and leads none of it until a majority has that build",
                services.join(", ")
            );
            Finding::new(text, "finish the update, or undo it")
        };
        self.waiting_builds.iter().map(finding).collect()
    }

    /// Warns that the cluster is held (restored from a backup, and not resumed yet), and lists what happens once it is resumed.
    fn held_work(&self) -> Vec<Finding> {
        let Some(Hold { since, services, expired_records }) = &self.hold else { return Vec::new() };
        let text = format!(
            "the cluster is held since its restore at {since}: services execute nothing, and no record is deleted"
        );
        let hold = Finding::new(
            text,
            "check its data, and run `corduroy cluster resume`. `corduroy timers` lists timers and effects",
        );

        let deletions = expired_records.iter().map(|(topic, records)| report_held_deletion(topic, *records));
        [hold].into_iter().chain(services.iter().map(report_held_work)).chain(deletions).collect()
    }

    /// The disks and links that are slow now.
    pub fn slow_parts(&self) -> Vec<Finding> {
        self.latencies.iter().filter_map(report_if_slow).collect()
    }

    fn late_consumers(&self) -> Vec<Finding> {
        let is_stopped = |consumer: &Consumer<'_>| {
            consumer.kind == "service" && (self.hold.is_some() || self.paused_services.contains(consumer.name))
        };
        let running = Consumer::all(&self.consumers).into_iter().filter(|consumer| !is_stopped(consumer));
        let mut late = Vec::from_iter(running.filter_map(report_if_late));
        if late.len() > MAX_CONSUMERS {
            let others = late.drain(MAX_CONSUMERS..).count();
            late.push(Finding::new(
                format!("further consumers that are behind: {others}"),
                "`corduroy consumers` lists them",
            ));
        }
        late
    }

    /// The disks that will be full within a week.
    pub fn filling_disks(&self) -> Vec<Finding> {
        self.disks.iter().filter_map(report_if_filling).collect()
    }

    fn filling_tables(&self) -> Vec<Finding> {
        let finding = |NearLimit { partition, what, used, limit }: &NearLimit| {
            let text = format!("partition {partition} has {used} {what}, and its limit is {limit}");
            Finding::new(text, "docs/operate/limits.md says what happens at the limit, and how to make room")
        };
        self.near_limits.iter().take(MAX_TABLES).map(finding).collect()
    }

    /// Warns if the last complete backup is older than a day, or if a later run has failed.
    pub fn old_backup(&self) -> Vec<Finding> {
        let last_ended = self.backups.iter().find(|run| run.state != "unfinished");
        let text = match (self.backups.iter().find(|run| run.state == "complete"), last_ended) {
            (None, _) => "there is no complete backup".to_owned(),
            (Some(run), _) if run.age_seconds > MAX_BACKUP_AGE => {
                format!("the last complete backup is {} old", show_seconds(run.age_seconds as f64))
            }
            (_, Some(run)) if run.state == "failed" => format!("the last backup has failed: {}", run.detail),
            (_, Some(run)) if run.state == "partial" => format!("the last backup is partial: {}", run.detail),
            _ => return Vec::new(),
        };
        vec![Finding::new(text, "run `corduroy backup DIR` every day. `corduroy backups` lists the runs")]
    }

    /// The nodes that have lost leaderships by a fault.
    pub fn failed_leaders(&self) -> Vec<Finding> {
        let mut faults = BTreeMap::<_, Vec<&Election>>::new();
        for election in self.elections.iter().filter(|election| election.reason().is_some_and(ElectionReason::is_fault))
        {
            faults.entry((election.previous.unwrap_or_default(), &election.reason)).or_default().push(election);
        }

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

        Finding::new(text, "read the logs of the nodes at that time. `corduroy elections` lists each change")
    }
}

fn report_broken_link(BrokenLink { nodes: [one, other], through }: &BrokenLink) -> Finding {
    Finding::new(
        format!("the link between nodes {one} and {other} is broken: their traffic goes through node {through}"),
        "both nodes run. Check the network, its MTU and the firewalls between their peer ports. Until then, keep the third node running",
    )
}

fn report_stopped_service(StoppedService { node, service, partitions, why, writer_nodes }: &StoppedService) -> Finding {
    let nodes = Vec::from_iter(writer_nodes.iter().map(u64::to_string)).join(", ");
    let writers = match writer_nodes.len() {
        0 => "no node runs that build now".into(),
        1 => format!("node {nodes} runs that build"),
        _ => format!("nodes {nodes} run that build"),
    };

    let partitions = counted(partitions.len() as u64, "partition");
    Finding::new(
        format!("service {service} has stopped on node {node}, in {partitions}: {why}"),
        &format!("{writers}. Node {node} still stores the entries and votes, so nothing is lost"),
    )
}

fn report_held_work(HeldWork { service, effects, timers, events }: &HeldWork) -> Finding {
    let counts = [(effects, "pending effect"), (timers, "due timer"), (events, "unread event")];
    let work = counts.into_iter().filter(|(count, _)| **count > 0).map(|(count, noun)| counted(*count, noun));
    let work: Vec<String> = work.collect();
    Finding::new(format!("once it is resumed, service {service} executes {}", work.join(", ")), "")
}

fn report_held_deletion(topic: &str, records: u64) -> Finding {
    let advice = format!("to keep them, run `corduroy topics alter {topic} --retain all` first");
    Finding::new(format!("once it is resumed, topic {topic} loses {}", counted(records, "expired record")), &advice)
}

fn report_pause(service: &str) -> Finding {
    Finding::new(
        format!("service {service} is paused: its commands are refused, and its events, timers and effects wait"),
        &format!("run `corduroy services resume {service}`"),
    )
}

fn report_large_aggregate(LargeAggregate { service, key, bytes, limit }: &LargeAggregate) -> Finding {
    Finding::new(
        format!(
            "the aggregate {key:?} of service {service} has {}, and its limit is {}",
            show_size(*bytes),
            show_size(*limit)
        ),
        "split its state over several keys, or raise limits.batch. docs/operate/limits.md says what happens at the limit",
    )
}

fn report_partition_mismatch(PartitionMismatch { service, declared, actual }: &PartitionMismatch) -> Finding {
    let declared = counted(u64::from(*declared), "partition");
    Finding::new(
        format!(
            "service {service} is declared with {declared}, but its topic keeps the {actual} with which it was created"
        ),
        &format!("declare {actual} again. docs/use/writing-a-service.md says why the number is fixed"),
    )
}

fn report_if_slow(latency: &StageLatency) -> Option<Finding> {
    let node = latency.node;
    let time = show_seconds(latency.current_seconds);
    match &*latency.stage {
        "sync" if latency.current_seconds >= SLOW_SYNC => Some(Finding::new(
            format!("the disk of node {node} is slow: a sync takes {time}"),
            "check that disk, and what else uses it. `corduroy latency` shows the effect on commits",
        )),
        "round-trip" if latency.current_seconds >= SLOW_ROUND_TRIP => Some(Finding::new(
            format!("the link from node {node} to node {} is slow: a round trip takes {time}", latency.subject),
            "check the network, and whether both nodes get enough processor time. `corduroy latency` shows all links",
        )),
        _ => None,
    }
}

fn report_if_late(Consumer { kind, name, topic, lag, max_lag, lag_seconds, missed }: Consumer<'_>) -> Option<Finding> {
    let text = match (lag, lag_seconds.filter(|seconds| *seconds >= MAX_LAG)) {
        _ if missed > 0 => format!("{kind} {name:?} has missed {missed} records of {topic}, which are deleted"),
        (Some(_), Some(seconds)) if max_lag.is_some() => format!(
            "group {name:?} is {} records and {} behind in {topic}, where it has partitions without a committed offset",
            crate::groups::show_lag(lag, max_lag),
            show_seconds(seconds)
        ),
        (Some(lag), Some(seconds)) => {
            format!("{kind} {name:?} is {lag} records and {} behind in {topic}", show_seconds(seconds))
        }
        _ => return None,
    };
    Some(Finding::new(text, "check that its consumer runs. `corduroy consumers` lists all of them"))
}

fn report_if_filling(disk: &DiskUsage) -> Option<Finding> {
    let left = disk.seconds_left.filter(|left| (1..MIN_DISK_TIME).contains(left))?;
    let most = disk.topics.iter().max_by_key(|topic| growth_within(topic, left))?;

    let text = format!(
        "the disk of node {} will be full in {}: topic {} grows by {} a day, judging by the last {}",
        disk.node,
        show_seconds(left as f64),
        most.topic,
        show_size(most.bytes_per_day.unsigned_abs()),
        show_seconds(disk.observed_seconds as f64)
    );
    let advice = format!("limit it with `corduroy topics alter {} --retain SIZE`, or enlarge the disk", most.topic);
    Some(Finding::new(text, &advice))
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

#[cfg(test)]
mod tests {
    use super::{super::Backup, *};

    #[test]
    fn durations_have_two_or_three_digits() {
        let shown = [0.0, 0.00004, 0.0004, 0.3, 1.25, 90.0, 600.0, 9000.0, 300_000.0].map(show_seconds);
        assert_eq!(shown, ["0 s", "0.04 ms", "0.4 ms", "300 ms", "1.2 s", "90 s", "10 min", "2.5 h", "3.5 days"]);
    }

    #[test]
    fn hold_lists_the_work_of_services_and_retentions() {
        let work = HeldWork { service: "billing".into(), effects: 1, timers: 0, events: 3 };
        let hold = Hold { since: "noon".into(), services: vec![work], expired_records: [("clicks".into(), 10)].into() };
        let warnings = Diagnostics { hold: Some(hold), ..Diagnostics::default() }.warnings();
        let texts: Vec<&str> = warnings.iter().map(|finding| &*finding.text).collect();
        assert!(texts[0].starts_with("the cluster is held since its restore at noon"), "{texts:?}");
        assert_eq!(texts[1], "once it is resumed, service billing executes 1 pending effect, 3 unread events");
        assert_eq!(texts[2], "once it is resumed, topic clicks loses 10 expired records");
    }

    #[test]
    fn backup_needs_attention_unless_the_last_one_is_complete_and_recent() {
        let warning = |runs: &[(&str, u64)]| {
            let backup = |&(state, hours): &(&str, u64)| Backup {
                at: String::new(),
                age_seconds: hours * 3600,
                took_seconds: 0.0,
                state: state.into(),
                destination: String::new(),
                bytes: 0,
                new_bytes: 0,
                detail: "no space".into(),
            };
            let diagnostics = Diagnostics { backups: runs.iter().map(backup).collect(), ..Diagnostics::default() };
            diagnostics.old_backup().pop().map(|finding| finding.text).unwrap_or_default()
        };
        assert_eq!(warning(&[("unfinished", 0), ("complete", 25)]), "");
        assert_eq!(warning(&[("partial", 1)]), "there is no complete backup");
        assert_eq!(warning(&[("unfinished", 1), ("complete", 30)]), "the last complete backup is 30 h old");
        assert_eq!(warning(&[("failed", 1), ("complete", 2)]), "the last backup has failed: no space");
    }
}
