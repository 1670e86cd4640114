//! `corduroy consumers`, `latency`, `disks`, `backups` and `elections`. Each collects the same diagnostics from all nodes, and prints
//! one part of them. That includes the findings of `status` about this part, and what could not be seen.
use crate::{
    cli::block_on,
    commands::{repository::KeyArgs, restore_points},
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, show_size, table},
    time_argument::parse_time_or_age,
    time_argument::to_timestamp,
};
use corduroy_runtime::status::{
    Backup, ClusterReport, Consumer, ConsumerLag, Diagnostics, DiskUsage, Election, Page, StageLatency, TopicUsage,
    show_findings, show_gaps, show_seconds,
};
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap, time::SystemTime};

/// Show how far each consumer is behind.
///
/// Consumers are cursors, services, projections and webhooks.
/// The lag in seconds is the age of the oldest record that it has not processed. Missed records were deleted by a retention before it
/// read them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy consumers                     the one that is longest behind is the first
  corduroy consumers mailer              each partition of this consumer

JSON: {\"consumers\":[{\"kind\",\"name\",\"partition\",\"topic\",\"source\",\"offset\",\"lag\",\"maxLag\",\"lagSeconds\",\"missed\"}],\"omitted\",\"leaderless\",\
\"silentNodes\",\"conditions\",\"unknown\"}. partition is that of a service, and null for other kinds; source is that of the topic. A lag is null if it is unknown. \
Where a group has no committed offset, lag counts the records since it subscribed, and maxLag all records.")]
pub(super) struct ConsumersArgs {
    /// Name of a consumer.
    name: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Show where commits spend their time, and which disk or link is slow.
///
/// A batch waits in the queue of its leader, then for a majority to sync it, and is then applied. The time for a majority includes the sync
/// and the round trip of the fastest replicas. All figures are of the last 30 to 60 seconds.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy latency

JSON: {\"latencies\":[{\"node\",\"stage\",\"subject\",\"count\",\"p50Seconds\",\"p99Seconds\",\"tailSeconds\",\"currentSeconds\"}],\"silentNodes\",\"conditions\",\"unknown\"}. stage is \
queue, sync, majority, apply, round-trip (subject: the peer) or command (subject: the service). current is the median of the last five. The slowest 1 %, and at least five, took tail or longer.")]
pub(super) struct LatencyArgs {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Show the size and growth of topics, and when disks will be full.
///
/// Each node measures the growth over the last 30 to 60 minutes, or since its start. A topic grows only up to its retention. Other
/// files on the same disk count if they have taken a twentieth of the room that is left, in that time or in the last minute or two.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy disks

JSON: {\"disks\":[{\"node\",\"freeBytes\",\"totalBytes\",\"lowBytes\",\"observedSeconds\",\"secondsLeft\",\"otherFiles\":{\"bytes\",\"seconds\"},\"topics\":[{\"topic\",\"bytes\",\"bytesPerDay\",\
\"limitBytes\"}]}],\"silentNodes\",\"conditions\",\"unknown\"}. secondsLeft is null if the disk never fills or that is unknown, limitBytes if the topic has no retention, otherFiles unless they fill the disk.")]
pub(super) struct DisksArgs {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Show the state of backups, or list the restore points of one.
///
/// Without a URL it asks the nodes about the continuous backup, and the last runs of `corduroy backup`. They remember 100 runs, and always the last
/// complete one, but do not know whether its files still exist.
///
/// With a URL it needs no cluster. It lists the ranges of time that `restore --at` accepts, and the gaps between them. It reads only a few objects;
/// `rehearse` verifies all that a restore needs.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy backups
  corduroy backups s3://bucket/prod --backup-key backup.key

JSON: {\"continuous\",\"backups\":[{\"at\",\"ageSeconds\",\"tookSeconds\",\"state\",\"destination\",\"bytes\",\"newBytes\",\"detail\",\"keyStarts\"}],\"silentNodes\",\"conditions\",\"unknown\"}, newest \
first. state is complete, partial, failed, or unfinished: it runs, or was interrupted. continuous is null, or \
{\"destination\",\"everySeconds\",\"asOf\",\"ageSeconds\",\"node\",\"failure\",\"bytes\",\"skipped\",\"keyStarts\"}.

JSON with a URL: {\"clusters\":[{\"cluster\",\"restoredAt\",\"ranges\":[{\"from\",\"to\"}],\"keepSeconds\",\"bytes\",\"problems\",\"warnings\"}]}.

With a URL, the exit code is 1 if there is no restore point, or the newest cannot be restored.")]
pub(super) struct BackupsArgs {
    /// Directory or bucket of a backup.
    url: Option<String>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// List the changes of leader, with their reasons and the time without a leader.
///
/// Each node remembers the last 5000 that its replicas have seen, also across restarts.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy elections                     those of the last 24 hours
  corduroy elections --since 2026-11-27

JSON: {\"elections\":[{\"at\",\"partition\",\"term\",\"leader\",\"previous\",\"reason\",\"leaderlessSeconds\"}],\"silentNodes\",\"conditions\",\"unknown\"}, newest first. \
reason is timeout, process-died, halted, majority-lost, slow-writes, disk-full, wrong-clock, shutdown, rebalance or start. For start, previous and \
leaderlessSeconds are null.")]
pub(super) struct ElectionsArgs {
    /// A time (RFC 3339), the start of a day in UTC, or an age such as -7d.
    #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true, value_parser = parse_since)]
    since: SystemTime,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Parses the value of `--since` or `--at`, in which an age needs no sign.
pub(super) fn parse_since(text: &str) -> Result<SystemTime, String> {
    parse_time_or_age(text, SystemTime::now())
}

/// The result of a command, in both output formats.
struct Answer {
    json: Value,
    text: String,
}

/// Collects the diagnostics of the nodes, and prints what `answer` makes of them. `page` selects the findings and the gaps.
fn run(
    page: Page,
    admin: &AdminArgs,
    elections_since: SystemTime,
    format: Option<Format>,
    answer: &dyn Fn(Diagnostics) -> Result<Answer, Failure>,
) -> Result<(), Failure> {
    block_on(admin.run(async |admin| {
        let diagnostics = ClusterReport::collect_since(&admin, elections_since, false).await?.diagnostics;
        let silent = diagnostics.silent_nodes.clone();
        let health = diagnostics.health.clone();
        let findings = health.findings_on(page);
        let gaps = health.gaps_on(page);

        let Answer { mut json, text } = answer(diagnostics)?;
        json["silentNodes"] = json!(silent);
        json["conditions"] = json!(findings);
        json["unknown"] = json!(gaps);

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&json)?,
            Format::Text => out.line(format!("{}\n{}", text.trim_end(), show_gaps(&gaps)).trim_end())?,
        }
        out.flush()
    }))
}

/// The findings of a page, or a sentence if there are none, and then the details.
fn report(found: &Diagnostics, page: Page, otherwise: &str, details: &[String]) -> String {
    let findings = found.health.findings_on(page);
    let head = if findings.is_empty() { format!("{otherwise}\n") } else { show_findings(&findings, page) };
    details.iter().fold(head, |text, part| format!("{text}\n{part}\n"))
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "unknown".into(), |value| value.to_string())
}

pub(super) fn consumers(args: &ConsumersArgs, format: Option<Format>) -> Result<(), Failure> {
    run(Page::Consumers, &args.admin, SystemTime::now(), format, &|found| {
        let Diagnostics { mut consumers, omitted_consumers, leaderless, silent_nodes, .. } = found;
        consumers.retain(|read| args.name.as_ref().is_none_or(|name| *name == read.name));
        let is_complete = omitted_consumers == 0 && leaderless.is_empty() && silent_nodes.is_empty();

        let text = match &args.name {
            Some(name) if consumers.is_empty() && is_complete => {
                return Err(Failure::refused(format!("no consumer named {name:?} reads a topic")));
            }
            _ if consumers.is_empty() => "no consumer is known to read a topic".to_owned(),
            Some(_) => partitions_table(&consumers),
            None => consumers_table(&consumers),
        };

        let json = json!({ "consumers": consumers, "omitted": omitted_consumers, "leaderless": leaderless });
        Ok(Answer { json, text })
    })
}

fn consumers_table(consumers: &[ConsumerLag]) -> String {
    let rows = Consumer::all(consumers).into_iter().map(consumer_row);
    table(&["consumer", "kind", "reads", "lag", "behind", "missed"], rows)
}

fn consumer_row(Consumer { kind, name, topic, lag, max_lag, lag_seconds, missed }: Consumer<'_>) -> Vec<String> {
    let behind = or_unknown(lag_seconds.map(show_seconds));
    vec![name.into(), kind.into(), topic.into(), lag_cell(lag, max_lag), behind, missed.to_string()]
}

fn partitions_table(consumers: &[ConsumerLag]) -> String {
    table(&["consumer", "reads", "offset", "lag", "behind", "missed"], consumers.iter().map(partition_row))
}

fn partition_row(consumer: &ConsumerLag) -> Vec<String> {
    let ConsumerLag { name, partition, topic, source, offset, lag, max_lag, lag_seconds, missed, .. } = consumer;
    let name = partition.map_or_else(|| name.clone(), |partition| format!("{name}/{partition}"));
    let behind = or_unknown(lag_seconds.map(show_seconds));
    vec![name, format!("{topic}/{source}"), offset.to_string(), lag_cell(*lag, *max_lag), behind, missed.to_string()]
}

fn lag_cell(lag: Option<u64>, max_lag: Option<u64>) -> String {
    match max_lag {
        Some(_) => format!("{} (uncommitted)", corduroy_runtime::groups::show_lag(lag, max_lag)),
        None => or_unknown(lag),
    }
}

pub(super) fn latency(args: &LatencyArgs, format: Option<Format>) -> Result<(), Failure> {
    const STAGES: [&str; 6] = ["command", "queue", "majority", "apply", "sync", "round-trip"];
    run(Page::Latency, &args.admin, SystemTime::now(), format, &|mut found| {
        found.latencies.sort_by_key(|latency| STAGES.iter().position(|stage| *stage == latency.stage));

        // The stages `command` and `majority` consist of the other ones.
        let parts = found.latencies.iter().filter(|latency| !["command", "majority"].contains(&&*latency.stage));
        let verdict = match parts.max_by(|one, other| one.p99_seconds.total_cmp(&other.p99_seconds)) {
            Some(most) => format!(
                "the highest p99 is {} on node {}: {}. Nothing is slow often enough for a warning",
                stage_name(most),
                most.node,
                show_seconds(most.p99_seconds)
            ),
            None => "nothing was written in the last minute".to_owned(),
        };

        let rows = table(&["stage", "node", "count", "p50", "p99", "now"], found.latencies.iter().map(latency_row));
        let text = report(&found, Page::Latency, &verdict, &[rows]);
        Ok(Answer { json: json!({ "latencies": found.latencies }), text })
    })
}

fn stage_name(StageLatency { stage, subject, .. }: &StageLatency) -> String {
    match &**stage {
        "command" => format!("command of {subject}"),
        "round-trip" => format!("round trip to node {subject}"),
        _ => stage.clone(),
    }
}

fn latency_row(latency: &StageLatency) -> Vec<String> {
    let times = [latency.p50_seconds, latency.p99_seconds, latency.current_seconds].map(show_seconds);
    [stage_name(latency), latency.node.to_string(), latency.count.to_string()].into_iter().chain(times).collect()
}

pub(super) fn disks(args: &DisksArgs, format: Option<Format>) -> Result<(), Failure> {
    run(Page::Disks, &args.admin, SystemTime::now(), format, &|found| {
        let mut largest = BTreeMap::<&str, &TopicUsage>::new();
        for topic in found.disks.iter().flat_map(|disk| &disk.topics) {
            let known = largest.entry(&topic.topic).or_insert(topic);
            *known = std::cmp::max_by_key(*known, topic, |topic| topic.bytes);
        }
        let mut topics: Vec<&TopicUsage> = largest.into_values().collect();
        topics.sort_by_key(|topic| Reverse((topic.bytes_per_day, topic.bytes)));

        let disk_rows = found.disks.iter().map(disk_row);
        let topic_rows = topics.into_iter().map(topic_row);
        let tables = [
            table(&["node", "free", "topics", "growth a day", "measured over", "full in"], disk_rows),
            table(&["topic", "largest size on a node", "growth a day", "grows up to"], topic_rows),
        ];
        let verdict = if found.health.gaps_on(Page::Disks).is_empty() {
            "no disk will be full within a week, if its topics and other files grow like this"
        } else {
            "it is not known for every disk whether it fills"
        };
        let text = report(&found, Page::Disks, verdict, &tables);
        Ok(Answer { json: json!({ "disks": found.disks }), text })
    })
}

fn disk_row(disk: &DiskUsage) -> Vec<String> {
    vec![
        disk.node.to_string(),
        format!("{} of {}", show_size(disk.free_bytes), show_size(disk.total_bytes)),
        show_size(disk.topics.iter().map(|topic| topic.bytes).sum()),
        show_growth(disk.topics.iter().map(|topic| topic.bytes_per_day).fold(0, i64::saturating_add)),
        show_seconds(disk.observed_seconds as f64),
        match disk.seconds_left {
            None if disk.is_measured() => "never".into(),
            None => "unknown".into(),
            Some(0) => "now".into(),
            Some(left) => show_seconds(left as f64),
        },
    ]
}

fn topic_row(topic: &TopicUsage) -> Vec<String> {
    let limit = topic.limit_bytes.map_or_else(|| "no retention".into(), |limit| show_size(limit.max(topic.bytes)));
    vec![topic.topic.clone(), show_size(topic.bytes), show_growth(topic.bytes_per_day), limit]
}

fn show_growth(bytes_per_day: i64) -> String {
    format!("{}{}", if bytes_per_day < 0 { "-" } else { "" }, show_size(bytes_per_day.unsigned_abs()))
}

pub(super) fn backups(args: &BackupsArgs, format: Option<Format>) -> Result<(), Failure> {
    if let Some(url) = &args.url {
        return restore_points::run(&args.key.open(url)?, format);
    }

    run(Page::Backups, &args.admin, SystemTime::now(), format, &|found| {
        let headings = ["began", "state", "size", "new", "took", "destination", "detail"];
        let rows = found.backups.iter().map(backup_row);
        let runs = Vec::from_iter((!found.backups.is_empty()).then(|| table(&headings, rows)));

        let verdict = match (&found.continuous_backup, found.backups.iter().find(|run| run.state == "complete")) {
            (Some(continuous), _) => continuous.describe_age(),
            (None, Some(run)) => format!("the last complete backup is {} old", show_seconds(run.age_seconds as f64)),
            (None, None) => "there is no complete backup".to_owned(),
        };
        let text = report(&found, Page::Backups, &verdict, &runs);
        Ok(Answer { json: json!({ "continuous": found.continuous_backup, "backups": found.backups }), text })
    })
}

fn backup_row(run: &Backup) -> Vec<String> {
    let Backup { at, state, destination, detail, .. } = run;
    let size = |bytes| if bytes == 0 && state != "complete" { "-".into() } else { show_size(bytes) };
    let took = if state == "unfinished" { "-".into() } else { show_seconds(run.took_seconds) };
    vec![at.clone(), state.clone(), size(run.bytes), size(run.new_bytes), took, destination.clone(), detail.clone()]
}

pub(super) fn elections(args: &ElectionsArgs, format: Option<Format>) -> Result<(), Failure> {
    run(Page::Elections, &args.admin, args.since, format, &|found| {
        let since = format!("{:.0}", to_timestamp(args.since));
        let headings = ["time", "partition", "term", "leader", "without a leader", "reason"];
        let text = match &found.elections[..] {
            [] => format!("no change of leader since {since}"),
            all => {
                let verdict = match all.iter().find(|election| election.previous.is_none()) {
                    Some(start) => format!("partitions were down until {}: the logs of their nodes say why", start.at),
                    None => format!("no fault has cost a leader since {since}"),
                };
                report(&found, Page::Elections, &verdict, &[table(&headings, all.iter().map(election_row))])
            }
        };
        Ok(Answer { json: json!({ "elections": found.elections }), text })
    })
}

fn election_row(election: &Election) -> Vec<String> {
    let Election { at, partition, term, leader, previous, leaderless_seconds, .. } = election;
    let leaders = previous.map_or_else(|| leader.to_string(), |previous| format!("{previous} -> {leader}"));
    let without = or_unknown(leaderless_seconds.map(show_seconds));
    vec![at.clone(), partition.clone(), term.to_string(), leaders, without, election.cause().into()]
}
