//! `/_corduroy/topics`: lists, creates and deletes topics, adds partitions, changes their retention, shows the offsets of their partitions, and
//! resets a cursor (a consumer's offset, stored in the log) in all partitions of a topic.
use super::cluster::cluster_status;
use crate::{
    api::{
        entrance,
        http::{Call, Json, Path, Problem, Routes, delete, get, post, time},
        operations::groups::{ConfirmedChange, use_confirmed},
    },
    groups::ResetTo,
    monitoring::data_loss,
    program,
    security::access::{Right, consumer_of},
};
use axum::http::StatusCode;
use corduroy_client::{PartitionView, TopicInfo};
use corduroy_log::{LogError, NewTopic, Retention, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{ops::Range, time::Duration};

pub(super) fn routes() -> Routes {
    let list = get(list)
        .needs(Right::Metrics)
        .summary("List topics")
        .id("listTopics")
        .json::<Vec<Topic>>(StatusCode::OK, "all topics, by name");
    let create = post(create)
        .needs(Right::Admin)
        .summary("Create a topic")
        .id("createTopic")
        .body::<TopicRequest>()
        .example(r#"{"name":"clicks","partitions":4,"retainSeconds":604800}"#)
        .response(StatusCode::NO_CONTENT, "created")
        .refuses(&["rule-violated"]);
    let remove = delete(remove)
        .needs(Right::Admin)
        .summary("Delete a topic and its records")
        .id("deleteTopic")
        .response(StatusCode::NO_CONTENT, "deleted")
        .refuses(&["unknown-topic", "rule-violated"]);
    let retention = post(set_retention)
        .needs(Right::Admin)
        .summary("Change the retention of a topic")
        .id("setRetention")
        .body::<RetentionRequest>()
        .example(r#"{"retainSeconds":604800,"dryRun":true}"#)
        .json::<RetentionChange>(StatusCode::OK, "changed, unless it is a dry run")
        .refuses(&["unknown-topic", "rule-violated"]);
    let partitions = get(partitions)
        .signed_in()
        .summary("List the partitions of a topic")
        .id("listPartitions")
        .json::<Vec<PartitionOffsets>>(StatusCode::OK, "for those who may read or write the topic")
        .refuses(&["unknown-topic", "rule-violated"]);
    let grow = post(add_partitions)
        .needs(Right::Admin)
        .summary("Add partitions to a topic; keys change their partition")
        .id("addPartitions")
        .body::<GrowthRequest>()
        .example(r#"{"partitions":8}"#)
        .response(StatusCode::NO_CONTENT, "the topic has this many partitions")
        .refuses(&["unknown-topic", "rule-violated"]);
    let reset = post(reset)
        .needs(Right::Operate)
        .summary("Reset a cursor to a time; needs `operate` and the right to change it")
        .id("resetCursor")
        .body::<ResetRequest>()
        .example(r#"{"name":"mailer","to":"2024-07-02T12:00:00Z"}"#)
        .json::<Vec<Reset>>(StatusCode::OK, "the partitions that have this cursor")
        .refuses(&["unknown-topic", "rule-violated"]);

    Routes::new()
        .route("/_corduroy/topics", [list, create])
        .route("/_corduroy/topics/{topic}", remove)
        .route("/_corduroy/topics/{topic}/retention", retention)
        .route("/_corduroy/topics/{topic}/partitions", [partitions, grow])
        .route("/_corduroy/topics/{topic}/cursors/reset", reset)
        .strict()
        .without_sessions()
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Topic {
    name: String,
    partitions: u32,
    replication: u32,
    /// It holds the events of the service with its name.
    service: bool,
    key_index: bool,
    /// Null: no limit by age.
    retain_seconds: Option<u64>,
    /// Null: no limit by size.
    retain_bytes: Option<u64>,
    /// Records that can be read.
    records: u64,
    /// Size of one replica of all partitions.
    bytes: u64,
}

impl Topic {
    /// `partitions`: the partitions of all topics.
    fn new(call: &Call, topic: &TopicInfo, partitions: &[PartitionView]) -> Self {
        let own = partitions.iter().filter(|partition| partition.topic == topic.name);
        let records = own.clone().map(|partition| partition.end_offset.saturating_sub(partition.start_offset));
        let bytes = own.map(|partition| partition.bytes);

        Topic {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication: topic.replication,
            service: call.log().is_ok_and(|log| log.is_service_topic(&topic.name)),
            key_index: topic.key_index,
            retain_seconds: topic.retention.age.map(|age| age.as_secs()),
            retain_bytes: topic.retention.bytes,
            records: records.fold(0, u64::saturating_add),
            bytes: bytes.fold(0, u64::saturating_add),
        }
    }
}

async fn list(call: Call) -> Result<Json<Vec<Topic>>, Problem> {
    let cluster = cluster_status(&call).await?;
    let mut topics: Vec<Topic> =
        cluster.topics.iter().map(|topic| Topic::new(&call, topic, &cluster.partitions)).collect();
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Json(topics))
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TopicRequest {
    name: String,
    partitions: u32,
    /// Default: 3, or all nodes if there are fewer.
    replication: Option<u32>,
    #[serde(default)]
    key_index: bool,
    /// Default: no limit by age.
    retain_seconds: Option<u64>,
    /// Default: no limit by size.
    retain_bytes: Option<u64>,
}

async fn create(call: Call, Json(request): Json<TopicRequest>) -> Result<StatusCode, Problem> {
    let TopicRequest { name, partitions, replication, key_index, retain_seconds, retain_bytes } = request;
    call.audit_object(&name);
    let log = call.log()?;
    if name.starts_with('_') {
        return Err(Problem::rule("name", "a name that begins with '_' is reserved for a topic of the nodes"));
    }
    entrance::check_writable(&call.services().registry, &name)?;

    let retention = Retention { age: retain_seconds.map(Duration::from_secs), bytes: retain_bytes };
    let new = NewTopic { replication, key_index, retention, ..NewTopic::new(&name, partitions) };
    entrance::await_leaders(log, &log.create_topic(new).await?).await;
    Ok(StatusCode::NO_CONTENT)
}

async fn remove(call: Call, Path(topic): Path<String>) -> Result<StatusCode, Problem> {
    let log = call.log()?;
    let entrance = call.entrance();
    entrance::check_writable(&call.services().registry, &topic)?;
    entrance::find_topic(log, &topic).await?;
    entrance.check_recent()?;

    log.delete_topic(&topic).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RetentionRequest {
    /// Default: no limit by age, also if the topic has one.
    retain_seconds: Option<u64>,
    /// Default: no limit by size, also if the topic has one.
    retain_bytes: Option<u64>,
    /// Only say what the change deletes.
    #[serde(default)]
    dry_run: bool,
    /// That of a dry run. The change is refused if the topic was replaced since, or has got another retention.
    version: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct RetentionChange {
    /// Of a dry run: what the change deletes, in sentences for people. Empty: nothing.
    consequences: Vec<String>,
    /// Identifies the topic and its retention before the change.
    version: String,
}

async fn set_retention(
    call: Call,
    Path(name): Path<String>,
    Json(request): Json<RetentionRequest>,
) -> Result<Json<RetentionChange>, Problem> {
    let RetentionRequest { retain_seconds, retain_bytes, dry_run, version: expected } = request;
    let new = Retention { age: retain_seconds.map(Duration::from_secs), bytes: retain_bytes };
    let limits = format!("{} s, {} bytes (0: no limit)", retain_seconds.unwrap_or(0), retain_bytes.unwrap_or(0));
    call.audit_object(&format!("{limits}{}", if dry_run { " (dry run)" } else { "" }));

    entrance::check_retention(&name)?;
    if retain_seconds == Some(0) || retain_bytes == Some(0) {
        return Err(Problem::rule("body", "a limit must be more than 0: leave it out to keep all records"));
    }

    let log = call.log()?;
    let topic = entrance::find_topic(log, &name).await?;
    let Retention { age, bytes } = topic.retention;
    let version = format!("{}-{}-{}", topic.id, age.unwrap_or_default().as_secs(), bytes.unwrap_or(0));
    if expected.is_some_and(|expected| expected != version) {
        return Err(Problem::rule("version", format!("{name} was changed or replaced meanwhile: look at it again")));
    }

    // The status of the cluster may take seconds, after which a change would be refused as outdated.
    if !dry_run {
        call.entrance().check_recent()?;
        log.set_retention(&name, new).await?;
        return Ok(Json(RetentionChange { consequences: Vec::new(), version }));
    }

    let cluster = cluster_status(&call).await?;
    let listed = cluster.topics.iter().find(|listed| listed.id == topic.id);
    let listed = listed.ok_or_else(|| LogError::UnknownTopic(name.clone()))?;
    let sentences = data_loss::of_retention(&cluster, listed, new);
    Ok(Json(RetentionChange { consequences: sentences.iter().map(|text| program::in_hints(text)).collect(), version }))
}

#[derive(Serialize, JsonSchema)]
struct PartitionOffsets {
    partition: u32,
    /// The first offset that is kept.
    start: Option<u64>,
    /// The offset after the last record.
    end: Option<u64>,
    /// Why the offsets are null: this partition is down, and others are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl PartitionOffsets {
    fn new(partition: u32, offsets: Result<Range<u64>, LogError>) -> Self {
        match offsets {
            Ok(kept) => PartitionOffsets { partition, start: Some(kept.start), end: Some(kept.end), error: None },
            Err(error) => PartitionOffsets { partition, start: None, end: None, error: Some(error.to_string()) },
        }
    }
}

async fn partitions(call: Call, Path(topic): Path<String>) -> Result<Json<Vec<PartitionOffsets>>, Problem> {
    let topic = topic.as_str();
    call.entrance().check_offsets(topic)?;
    let log = call.log()?;
    let count = entrance::find_topic(log, topic).await?.partitions.len() as u32;

    let consistency = call.consistency_without_session();
    let asked = (0..count).map(|partition| log.offsets(topic, partition, consistency));
    let offsets = entrance::offsets_of_each(asked.collect()).await?;

    Ok(Json(Vec::from_iter((0..).zip(offsets).map(|(partition, offsets)| PartitionOffsets::new(partition, offsets)))))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct GrowthRequest {
    /// The number of partitions afterwards. It cannot decrease.
    partitions: u32,
}

async fn add_partitions(
    call: Call,
    Path(name): Path<String>,
    Json(request): Json<GrowthRequest>,
) -> Result<StatusCode, Problem> {
    call.audit_object(&format!("{} partitions", request.partitions));
    let log = call.log()?;
    entrance::check_growable(&call.services().registry, &name, request.partitions)?;
    entrance::find_topic(log, &name).await?;
    call.entrance().check_recent()?;

    entrance::add_partitions(log, &name, request.partitions).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ResetRequest {
    /// Name of the cursor. Stop its consumer first: its next commit would undo the change.
    name: String,
    /// The consumer continues with the first record at or after this time.
    to: String,
    /// The moves that a person has confirmed. Exactly these offsets are set, also if `to` means others by now. The reset is
    /// refused if the cursor has moved since.
    confirmed: Option<Vec<ConfirmedChange>>,
}

#[derive(Serialize, JsonSchema)]
struct Reset {
    partition: u32,
    before: u64,
    offset: u64,
}

async fn reset(
    call: Call,
    Path(topic): Path<String>,
    Json(request): Json<ResetRequest>,
) -> Result<Json<Vec<Reset>>, Problem> {
    let topic = topic.as_str();
    let ResetRequest { name, to, confirmed } = request;
    call.audit_object(&format!("{name} to {to}"));
    call.principal().require(Right::Read(topic))?;
    call.principal().require(Right::Cursor(consumer_of(&name)))?;
    call.entrance().confirm_recent().await?;

    let to = Timestamp(time::parse("to", &to)?);
    let groups = call.services().registry.groups()?;
    entrance::check_cursors(topic).and(groups.log.find_topic(topic))?;

    // Nothing is changed unless all partitions answer.
    let mut resets = groups.plan_reset(&name, groups.partitions(&[topic.into()]), ResetTo::Time(to)).await?;
    resets.retain(|reset| reset.before.is_some());
    if resets.is_empty() {
        return Err(Problem::rule("name", format!("{topic} has no cursor {name:?}")));
    }
    if let Some(confirmed) = confirmed {
        use_confirmed(&mut resets, &confirmed)?;
    }

    groups.move_cursors(&name, &resets, 0).await?;
    let moved = resets
        .iter()
        .filter_map(|reset| Some(Reset { partition: reset.partition, before: reset.before?, offset: reset.offset }));
    Ok(Json(Vec::from_iter(moved)))
}
