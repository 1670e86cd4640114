//! `/_corduroy/groups`: consumer groups with their members and their lag.
use crate::{
    access::{Right, RouteAccess, consumer_of},
    entrance,
    groups::{GroupError, Groups, ResetTo, summary},
    http::{
        Answer, HttpCall, Problem, Route,
        routes::{delete, get, post},
        time,
    },
};
use axum::http::StatusCode;
use corduroy_log::{Consistency::Linearizable, Timestamp};
use corduroy_proto::groups::{self as pb, Verdict};
use futures::{StreamExt as _, future::try_join, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Partitions that have not answered after this time are shown without offsets.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);
/// Partitions that are asked at once.
const CONCURRENT_READS: usize = 256;

pub(crate) fn routes() -> Vec<Route> {
    const SIGNED_IN: RouteAccess = RouteAccess::Needs(&[]);
    const CHANGE: &[&str] = &["unknown-group", "unknown-topic", "group-not-empty", "rule-violated"];
    let routes = [
        get("/_corduroy/groups", "List consumer groups", SIGNED_IN, list)
            .id("listGroups")
            .json::<Vec<GroupSummary>>(StatusCode::OK, "by name; without the right `metrics`, only one's own"),
        get("/_corduroy/groups/{group}", "Show a consumer group", SIGNED_IN, describe)
            .id("getGroup")
            .json::<Group>(StatusCode::OK, "its members, and its partitions with their lag")
            .refuses(&["unknown-group", "rule-violated"]),
        post("/_corduroy/groups/{group}/reset", "Reset the offsets of a group without members", SIGNED_IN, reset)
            .id("resetGroup")
            .body::<GroupReset>(r#"{"to":"start"}"#)
            .json::<Vec<OffsetChange>>(StatusCode::OK, "the old and new offsets")
            .refuses(CHANGE),
        delete("/_corduroy/groups/{group}", "Delete a group without members, and its offsets", SIGNED_IN, remove)
            .id("deleteGroup")
            .response(StatusCode::NO_CONTENT, "deleted")
            .refuses(CHANGE),
    ];
    routes.map(|route| route.strict().without_sessions()).into()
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
    fn from(pb::GroupSummary { name, protocol_type, members, is_rebalancing, topics }: pb::GroupSummary) -> Self {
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
pub(crate) struct Group {
    pub name: String,
    pub state: String,
    pub protocol: String,
    /// The sum for all partitions. Null if one has not answered.
    pub lag: Option<u64>,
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

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupPartition {
    pub topic: String,
    pub partition: u32,
    /// The id of the member that reads it.
    pub member: Option<String>,
    /// The committed offset, if there is one.
    pub offset: Option<u64>,
    /// Null if the partition has not answered.
    pub end: Option<u64>,
    /// Kept records that are not committed.
    pub lag: Option<u64>,
    /// Records after the committed offset that a retention has deleted.
    pub missed: Option<u64>,
}

fn groups(request: &HttpCall) -> Result<Groups, Problem> {
    Ok(request.call.services().registry.groups()?)
}

fn problem(error: GroupError, name: &str) -> Problem {
    match error {
        GroupError::Refused(Verdict::UnknownGroup) => Problem::unknown("group", name),
        GroupError::Refused(Verdict::NotEmpty) => Problem::new("group-not-empty", error.to_string()),
        GroupError::Refused(_) => Problem::rule("group", error.to_string()),
        GroupError::Log(error) => error.into(),
    }
}

fn require_view(request: &HttpCall, name: &str) -> Result<(), Problem> {
    let principal = request.call.principal();
    if principal.may(Right::Metrics) { Ok(()) } else { Ok(principal.require(Right::Cursor(consumer_of(name)))?) }
}

/// Others may have read further topics in the caller's group.
fn keep_visible(request: &HttpCall, topics: &mut Vec<String>) {
    let principal = request.call.principal();
    topics.retain(|topic| principal.may(Right::Metrics) || principal.may(Right::Read(topic)));
}

async fn list(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let mut all = groups(&request)?.list().await.map_err(|error| problem(error, ""))?;
    all.iter_mut().for_each(|group| keep_visible(&request, &mut group.topics));
    let visible = all.into_iter().filter(|group| require_view(&request, &group.name).is_ok());
    Ok(Answer::json(&Vec::from_iter(visible.map(GroupSummary::from))))
}

/// The member that reads each partition.
fn owners(group: &pb::Group) -> BTreeMap<(String, u32), String> {
    let subscriptions = group.members.iter().flat_map(|member| &member.subscriptions);
    let names = BTreeMap::from_iter(subscriptions.map(|topic| (topic.topic_id, &topic.topic)));
    let native =
        |owned: &pb::Ownership| Some(((names.get(&owned.topic_id)?.to_string(), owned.partition), owned.owner.clone()));
    let mut owners = BTreeMap::from_iter(group.partitions.iter().filter_map(native));
    for member in &group.members {
        for pb::TopicPartitions { topic, partitions } in
            member.assignment.iter().flat_map(|assignment| &assignment.topics)
        {
            owners.extend(partitions.iter().map(|partition| ((topic.clone(), *partition), member.id.clone())));
        }
    }
    owners
}

async fn describe(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let name = request.param("group");
    require_view(&request, name)?;
    let groups = groups(&request)?;
    let mut group = groups.get(name).await.map_err(|error| problem(error, name))?;
    keep_visible(&request, &mut group.topics);
    let (log, owners) = (&groups.log, &owners(&group));
    let deadline = Instant::now() + OFFSETS_TIMEOUT;
    let read = |key: (String, u32)| async move {
        let member = owners.get(&key).cloned();
        let (topic, partition) = key;
        let read =
            try_join(log.cursor(&topic, partition, name, Linearizable), log.offsets(&topic, partition, Linearizable));
        let (cursor, bounds) = timeout_at(deadline, read).await.ok().and_then(Result::ok).unzip();
        let offset = cursor.flatten().map(|cursor| cursor.offset);
        let lag = bounds.map(|(start, end)| end.saturating_sub(start.max(offset.unwrap_or(0))));
        let missed = bounds.map(|(start, _)| offset.map_or(0, |offset| start.saturating_sub(offset)));
        GroupPartition { topic, partition, member, offset, end: bounds.map(|(_, end)| end), lag, missed }
    };
    let partitions: Vec<_> =
        stream::iter(groups.partitions(&group.topics)).map(read).buffered(CONCURRENT_READS).collect().await;
    let GroupSummary { name, state, protocol, .. } = summary(&group).into();
    let member = |pb::Member { id, client, host, .. }| GroupMember {
        partitions: owners.values().filter(|owner| **owner == id).count(),
        id,
        client,
        host,
    };
    let members = group.members.into_iter().map(member).collect();
    Ok(Answer::json(&Group {
        name,
        state,
        protocol,
        lag: partitions.iter().map(|partition| partition.lag).sum(),
        members,
        partitions,
    }))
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
}

#[derive(Serialize, JsonSchema)]
struct OffsetChange<'a> {
    topic: &'a str,
    partition: u32,
    before: Option<u64>,
    offset: u64,
}

/// Checks the rights to change the offsets of a group, in one topic or in all of its own. Returns the topics.
async fn begin_change(request: &HttpCall, groups: &Groups, topic: Option<String>) -> Result<Vec<String>, Problem> {
    let (name, principal) = (request.param("group"), request.call.principal());
    principal.require(Right::Cursor(consumer_of(name)))?;
    let entrance = request.entrance()?;
    let topics = match topic {
        Some(topic) => vec![topic],
        None => groups.get(name).await.map_err(|error| problem(error, name))?.topics,
    };
    topics.iter().try_for_each(|topic| principal.require(Right::Read(topic)))?;
    if principal.may(Right::Cursor("*")) {
        request.call.begin_change().await?;
    }
    entrance.confirm_recent().await?;
    Ok(topics)
}

async fn reset(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let GroupReset { to, topic, partition, dry_run } = request.json()?;
    request.call.audit_object(&format!("to {to}{}", if dry_run { " (dry run)" } else { "" }));
    let to = match (&*to, to.parse()) {
        ("start", _) => ResetTo::Offset(0),
        ("end", _) => ResetTo::Offset(u64::MAX),
        (_, Ok(offset)) => ResetTo::Offset(offset),
        (time, _) => ResetTo::Time(Timestamp(time::parse("to", time)?)),
    };
    let (name, groups) = (request.param("group"), groups(&request)?);
    let mut partitions = groups.partitions(&begin_change(&request, &groups, topic.clone()).await?);
    match topic {
        Some(topic) => {
            drop(entrance::check_cursors(&topic).and(groups.log.leader_and_replicas(&topic, partition.unwrap_or(0)))?)
        }
        None if partition.is_some() => return Err(Problem::rule("partition", "it needs a topic")),
        None => {}
    }
    partitions.retain(|(_, number)| partition.is_none_or(|only| only == *number));
    let resets = groups.plan_reset(name, partitions, to).await?;
    if !dry_run {
        groups.reset(name, &resets).await.map_err(|error| problem(error, name))?;
    }
    let changes = resets.iter().map(|reset| OffsetChange {
        topic: &reset.topic,
        partition: reset.partition,
        before: reset.before,
        offset: reset.offset,
    });
    Ok(Answer::json(&Vec::from_iter(changes)))
}

async fn remove(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (name, groups) = (request.param("group"), groups(&request)?);
    begin_change(&request, &groups, None).await?;
    groups.delete(name).await.map_err(|error| problem(error, name))?;
    Ok(Answer::no_content())
}
