//! `/_corduroy/groups`: lists consumer groups, shows their members and lag, resets their offsets, and deletes them.
use crate::{
    api::{
        entrance,
        http::{Call, Json, Path, Problem, ProblemKind, Routes, delete, get, post, time},
    },
    groups::{GroupError, Groups, Lag, Reset, ResetTo, summary},
    security::access::{Right, consumer_of},
};
use axum::http::StatusCode;
use corduroy_log::{Consistency::Linearizable, Log, LogError, Timestamp};
use corduroy_proto::groups::{self as pb, Verdict};
use futures::{StreamExt as _, future::try_join, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Partitions that have not answered after this time are shown without offsets.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);
/// Partitions that are asked at once.
const CONCURRENT_READS: usize = 256;

/// The handlers check the rights to the group and its topics.
pub(super) fn routes() -> Routes {
    const OF_CHANGES: &[&str] = &["unknown-group", "unknown-topic", "group-not-empty", "rule-violated"];
    let list = get(list)
        .signed_in()
        .summary("List consumer groups")
        .id("listGroups")
        .json::<Vec<GroupSummary>>(StatusCode::OK, "by name; without the right `metrics`, only one's own");
    let describe = get(describe)
        .signed_in()
        .summary("Show a consumer group")
        .id("getGroup")
        .json::<Group>(StatusCode::OK, "its members, and its partitions with their lag")
        .refuses(&["unknown-group", "rule-violated"]);
    let reset = post(reset)
        .signed_in()
        .summary("Reset the offsets of a group without members")
        .id("resetGroup")
        .body::<GroupReset>()
        .example(r#"{"to":"start"}"#)
        .json::<Vec<OffsetChange>>(StatusCode::OK, "the old and new offsets")
        .refuses(OF_CHANGES);
    let remove = delete(remove)
        .signed_in()
        .summary("Delete a group without members, and its offsets")
        .id("deleteGroup")
        .response(StatusCode::NO_CONTENT, "deleted")
        .refuses(OF_CHANGES);

    Routes::new()
        .route("/_corduroy/groups", list)
        .route("/_corduroy/groups/{group}", [describe, remove])
        .route("/_corduroy/groups/{group}/reset", reset)
        .without_sessions()
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupSummary {
    pub name: String,
    /// `empty`, `rebalancing` or `stable`.
    pub state: String,
    /// That of its last members: `grpc` or `kafka`.
    pub protocol: String,
    pub members: u32,
    pub topics: Vec<String>,
}

impl From<pb::GroupSummary> for GroupSummary {
    fn from(pb::GroupSummary { name, protocol_type, members, is_rebalancing, topics, .. }: pb::GroupSummary) -> Self {
        let state = match (members, is_rebalancing) {
            (0, _) => "empty",
            (_, true) => "rebalancing",
            (_, false) => "stable",
        };
        GroupSummary {
            name,
            state: state.into(),
            protocol: protocol_type.map_or("grpc", |_| "kafka").into(),
            members,
            topics,
        }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Group {
    pub name: String,
    pub state: String,
    pub protocol: String,
    /// The sum for all partitions. Null if one has not answered.
    pub lag: Option<u64>,
    /// The most that the lag may be. Null unless a partition has one.
    pub max_lag: Option<u64>,
    pub members: Vec<GroupMember>,
    pub partitions: Vec<GroupPartition>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupMember {
    pub id: String,
    pub client: String,
    pub host: String,
    /// How many it reads.
    pub partitions: usize,
}

impl GroupMember {
    fn new(pb::Member { id, client, host, .. }: pb::Member, owners: &Owners) -> Self {
        let partitions = owners.values().filter(|owner| **owner == id).count();
        GroupMember { id, client, host, partitions }
    }
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupPartition {
    pub topic: String,
    pub partition: u32,
    /// The id of the member that reads it.
    pub member: Option<String>,
    /// The committed offset, if there is one.
    pub offset: Option<u64>,
    /// Null if the partition has not answered.
    pub end: Option<u64>,
    /// Kept records after the committed offset. Without one: those since the group subscribed.
    pub lag: Option<u64>,
    /// Without a committed offset, all records that are kept, if there are any: the group may have begun at the start.
    pub max_lag: Option<u64>,
    /// Records after the committed offset that a retention has deleted.
    pub missed: Option<u64>,
}

fn groups(call: &Call) -> Result<Groups, Problem> {
    Ok(call.services().registry.groups()?)
}

fn problem(error: GroupError, name: &str) -> Problem {
    match error {
        GroupError::Refused(Verdict::UnknownGroup) => Problem::unknown("group", name),
        GroupError::Refused(Verdict::NotEmpty) => Problem::new(ProblemKind::GROUP_NOT_EMPTY, error.to_string()),
        GroupError::Refused(_) => Problem::rule("group", error.to_string()),
        GroupError::Log(error) => error.into(),
    }
}

fn require_view(call: &Call, name: &str) -> Result<(), Problem> {
    let principal = call.principal();
    if principal.may(Right::Metrics) { Ok(()) } else { Ok(principal.require(Right::Cursor(consumer_of(name)))?) }
}

/// Removes the topics that the caller may not see. Other members of its group may have read such topics.
fn keep_visible(call: &Call, topics: &mut Vec<String>) {
    let principal = call.principal();
    topics.retain(|topic| principal.may(Right::Metrics) || principal.may(Right::Read(topic)));
}

async fn list(call: Call) -> Result<Json<Vec<GroupSummary>>, Problem> {
    let groups = groups(&call)?;
    let mut all = groups.list().await.map_err(|error| problem(error, ""))?;
    all.retain(|group| require_view(&call, &group.name).is_ok());
    all.iter_mut().for_each(|group| keep_visible(&call, &mut group.topics));

    groups.keep_topics_in_use(&mut all).await;
    Ok(Json(Vec::from_iter(all.into_iter().map(GroupSummary::from))))
}

/// The id of the member that reads each partition, by topic and partition.
type Owners = BTreeMap<(String, u32), String>;

fn owners(group: &pb::Group) -> Owners {
    let subscriptions = group.members.iter().flat_map(|member| &member.subscriptions);
    let names = BTreeMap::from_iter(subscriptions.map(|topic| (topic.topic_id, &topic.topic)));

    let mut owners = BTreeMap::new();
    for owned in &group.partitions {
        if let Some(topic) = names.get(&owned.topic_id) {
            owners.insert((topic.to_string(), owned.partition), owned.owner.clone());
        }
    }
    for member in &group.members {
        for pb::TopicPartitions { topic, partitions } in
            member.assignment.iter().flat_map(|assignment| &assignment.topics)
        {
            owners.extend(partitions.iter().map(|partition| ((topic.clone(), *partition), member.id.clone())));
        }
    }
    owners
}

async fn describe(call: Call, Path(name): Path<String>) -> Result<Json<Group>, Problem> {
    let name = name.as_str();
    require_view(&call, name)?;
    let groups = groups(&call)?;
    let mut group = groups.get_in_use(name).await.map_err(|error| problem(error, name))?;
    keep_visible(&call, &mut group.topics);

    let log = &groups.log;
    let owners = &owners(&group);
    let summary = summary(&group);
    let deadline = Instant::now() + OFFSETS_TIMEOUT;
    let partitions: Vec<_> = stream::iter(groups.partitions(&group.topics))
        .map(|key| read_partition(log, &summary, owners, key, deadline))
        .buffered(CONCURRENT_READS)
        .collect()
        .await;

    let GroupSummary { name, state, protocol, .. } = summary.into();
    let members = group.members.into_iter().map(|member| GroupMember::new(member, owners)).collect();
    let has_range = partitions.iter().any(|partition| partition.max_lag.is_some());
    Ok(Json(Group {
        name,
        state,
        protocol,
        lag: partitions.iter().map(|partition| partition.lag).sum(),
        max_lag: has_range.then(|| partitions.iter().filter_map(|read| read.max_lag.or(read.lag)).sum()),
        members,
        partitions,
    }))
}

/// Reads the offsets of a group in one partition. They are `None` if the partition fails, or does not answer by the deadline.
async fn read_partition(
    log: &Log,
    group: &pb::GroupSummary,
    owners: &Owners,
    key: (String, u32),
    deadline: Instant,
) -> GroupPartition {
    let member = owners.get(&key).cloned();
    let (topic, partition) = key;

    let offsets = timeout_at(deadline, read_offsets(log, group, &topic, partition)).await;
    GroupPartition { topic, partition, member, ..offsets.ok().and_then(Result::ok).unwrap_or_default() }
}

/// Sets only the offsets and the lag.
async fn read_offsets(
    log: &Log,
    group: &pb::GroupSummary,
    topic: &str,
    partition: u32,
) -> Result<GroupPartition, LogError> {
    let cursor = log.cursor(topic, partition, &group.name, Linearizable);
    let (cursor, kept) = try_join(cursor, log.offsets(topic, partition, Linearizable)).await?;

    let offset = cursor.map(|cursor| cursor.offset);
    let subscribed = group.subscribed.iter().find(|subscribed| subscribed.topic == topic);
    let since = subscribed.map(|subscribed| Timestamp(subscribed.since));
    let Lag { records, max_records, missed, .. } = match offset {
        Some(offset) => Lag::at(offset, &kept),
        None => Lag::without_cursor(log, topic, partition, &kept, since).await,
    };

    Ok(GroupPartition {
        offset,
        end: Some(kept.end),
        lag: Some(records),
        max_lag: max_records,
        missed: Some(missed),
        ..GroupPartition::default()
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct GroupReset {
    /// `start`, `end`, an offset, or a time in RFC 3339. The result is within the records that are kept.
    to: String,
    /// Default: all topics of the group. With a topic, the group need not exist yet.
    topic: Option<String>,
    /// Default: all partitions.
    partition: Option<u32>,
    /// Only show the offsets.
    #[serde(default)]
    dry_run: bool,
    /// The response of a dry run. Exactly its offsets are set, also if `to` means others by now. The reset is refused if the
    /// group has moved since.
    confirmed: Option<Vec<ConfirmedChange>>,
}

/// The move of a cursor, as it was shown to the person who has confirmed it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfirmedChange {
    topic: String,
    #[schemars(range(max = i32::MAX))]
    partition: u32,
    /// The present offset. Null: there is none.
    #[schemars(range(max = i64::MAX))]
    before: Option<u64>,
    /// The new offset.
    #[schemars(range(max = i64::MAX))]
    offset: u64,
}

/// Replaces the offsets of a planned reset by the confirmed ones.
///
/// # Errors
/// The reset has other partitions or other present offsets than were confirmed, or a new offset is out of range.
pub(crate) fn use_confirmed(resets: &mut [Reset], confirmed: &[ConfirmedChange]) -> Result<(), Problem> {
    let outdated = |why: &str| Problem::rule("confirmed", format!("{why}. Nothing is reset: preview it again"));
    let other_partitions = || outdated("the preview has other partitions than the reset");
    if resets.len() != confirmed.len() {
        return Err(other_partitions());
    }

    let changes =
        BTreeMap::from_iter(confirmed.iter().map(|change| ((change.topic.clone(), change.partition), change)));
    for Reset { topic, partition, before, offset, kept, .. } in resets {
        let change = changes.get(&(topic.clone(), *partition)).ok_or_else(other_partitions)?;
        if change.before != *before {
            return Err(outdated(&format!("the cursor in {topic}/{partition} has moved since the preview")));
        }
        if !(kept.start..=kept.end).contains(&change.offset) {
            return Err(outdated(&format!("{topic}/{partition} does not have offset {} now", change.offset)));
        }
        *offset = change.offset;
    }
    Ok(())
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct OffsetChange {
    pub topic: String,
    pub partition: u32,
    pub before: Option<u64>,
    pub offset: u64,
}

/// Checks the rights to change the offsets of a group, in one topic or in all topics of the group. Returns the topics.
async fn begin_change(call: &Call, groups: &Groups, name: &str, topic: Option<String>) -> Result<Vec<String>, Problem> {
    let principal = call.principal();
    principal.require(Right::Cursor(consumer_of(name)))?;
    let entrance = call.entrance();

    let topics = match topic {
        Some(topic) => vec![topic],
        None => groups.get_in_use(name).await.map_err(|error| problem(error, name))?.topics,
    };
    topics.iter().try_for_each(|topic| principal.require(Right::Read(topic)))?;

    if principal.may(Right::Cursor("*")) {
        call.begin_change().await?;
    }
    entrance.confirm_recent().await?;
    Ok(topics)
}

async fn reset(
    call: Call,
    Path(name): Path<String>,
    Json(request): Json<GroupReset>,
) -> Result<Json<Vec<OffsetChange>>, Problem> {
    let name = name.as_str();
    let GroupReset { to, topic, partition, dry_run, confirmed } = request;
    call.audit_object(&format!("to {to}{}", if dry_run { " (dry run)" } else { "" }));
    let to = match (&*to, to.parse()) {
        ("start", _) => ResetTo::Offset(0),
        ("end", _) => ResetTo::Offset(u64::MAX),
        (_, Ok(offset)) => ResetTo::Offset(offset),
        (time, _) => ResetTo::Time(Timestamp(time::parse("to", time)?)),
    };

    let groups = groups(&call)?;
    let mut partitions = groups.partitions(&begin_change(&call, &groups, name, topic.clone()).await?);
    match topic {
        Some(topic) => {
            drop(entrance::check_cursors(&topic).and(groups.log.leadership(&topic, partition.unwrap_or(0)))?)
        }
        None if partition.is_some() => return Err(Problem::rule("partition", "it needs a topic")),
        None => {}
    }
    partitions.retain(|(_, number)| partition.is_none_or(|only| only == *number));
    if partitions.is_empty() {
        return Err(Problem::rule("topic", format!("group {name:?} has no offsets: name the topic to set them in")));
    }

    let mut resets = groups.plan_reset(name, partitions, to).await?;
    if let Some(confirmed) = confirmed {
        use_confirmed(&mut resets, &confirmed)?;
    }

    let mut places = Vec::new();
    for new in resets.iter().filter(|reset| reset.before.is_none()) {
        let cursor = entrance::CursorPath { topic: &new.topic, partition: new.partition, name };
        places.push(call.entrance().reserve_cursor(cursor, 0).await?);
    }
    if !dry_run {
        groups.reset(name, &resets).await.map_err(|error| problem(error, name))?;
    }
    let changes = resets.iter().map(|reset| OffsetChange {
        topic: reset.topic.clone(),
        partition: reset.partition,
        before: reset.before,
        offset: reset.offset,
    });
    Ok(Json(Vec::from_iter(changes)))
}

async fn remove(call: Call, Path(name): Path<String>) -> Result<StatusCode, Problem> {
    let name = name.as_str();
    let groups = groups(&call)?;
    begin_change(&call, &groups, name, None).await?;
    groups.delete(name).await.map_err(|error| problem(error, name))?;
    Ok(StatusCode::NO_CONTENT)
}
