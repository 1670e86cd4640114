//! Kafka's requests about topics: Metadata, CreateTopics, DeleteTopics and DescribeConfigs.
use crate::{
    codec::{Code, Error, messages::*},
    context::{Context, ELECTION_POLL, ELECTION_WAIT, NoResponse, check_name, code_of},
};
use corduroy_log::{LogError, NewTopic, Retention};
use corduroy_runtime::access::Right;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// Topics that one Metadata request creates. The client asks again for the others.
const MAX_AUTO_CREATED: usize = 16;
/// Kinds of a [`Resource`], and the sources of their settings.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const SET_FOR_TOPIC: i8 = 1;
const SET_FOR_BROKER: i8 = 4;

fn may_see(cx: &Context, topic: &str) -> bool {
    [Right::Read(topic), Right::Write(topic)].into_iter().any(|right| cx.session.principal().may(right))
}

/// Refuses a name that is invalid, or of a topic that the sender may neither read nor write.
fn check_visible(cx: &Context, name: &str) -> Result<(), Error> {
    check_name(name)?;
    if may_see(cx, name) { Ok(()) } else { cx.require(Right::Read(name), name) }
}

/// Topics by name, or the error for each.
type FoundTopics = Vec<(String, Result<corduroy_log::Topic, Code>)>;

pub(crate) async fn metadata(cx: &Context, request: Metadata) -> Result<MetadataResponse, NoResponse> {
    // In version 0, an empty list asks for all topics.
    let names = request.topics.filter(|names| cx.header.version > 0 || !names.is_empty());
    let found = match names {
        Some(names) => find_or_create(cx, names, request.allows_creation).await,
        None => list_visible(cx)?,
    };

    let deadline = Instant::now() + ELECTION_WAIT;
    loop {
        let brokers = cx.brokers();
        let topics = Vec::from_iter(found.iter().map(|(name, topic)| describe(cx, &brokers, name, topic)));

        let leaderless = topics.iter().find_map(|topic| {
            Some((&topic.name, topic.partitions.iter().find(|partition| partition.leader < 0)?.index))
        });
        if let Some((name, index)) = leaderless {
            if Instant::now() < deadline {
                sleep(ELECTION_POLL).await;
                continue;
            }
            warn_if_leader_has_no_port(cx, name, index);
        }

        let cluster_id = cx.log().cluster().to_string();
        let controller = cx.log().node() as i32;
        return Ok(MetadataResponse { brokers, cluster_id, controller, topics, ..Default::default() });
    }
}

/// Finds the topics with these names. Creates missing ones, if the request, the settings and the sender's rights allow that.
async fn find_or_create(cx: &Context, names: Vec<String>, allows_creation: bool) -> FoundTopics {
    let may_create = allows_creation && cx.auto_create_partitions > 0 && cx.session.principal().may(Right::Admin);
    let is_current = match names.iter().find(|name| cx.log().topic(name).is_none()) {
        Some(name) => matches!(cx.session.find_topic(name).await, Ok(_) | Err(LogError::UnknownTopic(_))),
        None => true,
    };

    let mut creations_left = MAX_AUTO_CREATED;
    let mut found = Vec::new();
    for name in BTreeSet::from_iter(names) {
        let mut missing = if is_current { Code::UNKNOWN_TOPIC_OR_PARTITION } else { Code::LEADER_NOT_AVAILABLE };
        if may_create && is_current && cx.log().topic(&name).is_none() && cx.session.check_writable(&name).is_ok() {
            missing = Code::LEADER_NOT_AVAILABLE;
            if let Some(left) = creations_left.checked_sub(1) {
                creations_left = left;
                match cx.session.create_topic(NewTopic::new(&name, cx.auto_create_partitions)).await {
                    Ok(()) | Err(LogError::TopicExists(_)) => {}
                    Err(error) => drop(cx.logged(error.into())),
                }
            }
        }

        let topic =
            check_visible(cx, &name).map_err(|error| error.code).and_then(|()| cx.log().topic(&name).ok_or(missing));
        found.push((name, topic));
    }
    found
}

fn list_visible(cx: &Context) -> Result<FoundTopics, NoResponse> {
    // The response has no error code for the whole list, and an incomplete list would tell consumers that their topics are deleted.
    let all = cx.log().list_topics().map_err(NoResponse::NotInCluster)?;
    Ok(all.into_iter().filter(|topic| may_see(cx, &topic.name)).map(|topic| (topic.name.clone(), Ok(topic))).collect())
}

fn warn_if_leader_has_no_port(cx: &Context, name: &str, index: u32) {
    let leader = cx.log().members().into_iter().find(|member| cx.leader(name, index) == Some(member.address.id as i32));
    if let Some(member) = leader.filter(|member| member.kafka.is_empty()) {
        let text = format!("node {} leads {name}/{index}, and has no Kafka port", member.address.id);
        cx.session.warn(&cx.header.client_id, &text);
    }
}

fn describe(cx: &Context, brokers: &[Broker], name: &str, topic: &Result<corduroy_log::Topic, Code>) -> TopicMetadata {
    let partition = |(index, replicas): (u32, &Vec<u64>)| describe_partition(cx, brokers, name, index, replicas);
    let (error, partitions) = match topic {
        Ok(topic) => (Code::NONE, (0..).zip(&topic.partitions).map(partition).collect()),
        Err(code) => (*code, Vec::new()),
    };
    TopicMetadata { error, name: name.into(), is_internal: name.starts_with('_'), partitions, ..Default::default() }
}

fn describe_partition(
    cx: &Context,
    brokers: &[Broker],
    topic: &str,
    index: u32,
    replicas: &[u64],
) -> PartitionMetadata {
    let is_broker = |node: &i32| brokers.iter().any(|broker| broker.id == *node);
    let replicas = Vec::from_iter(replicas.iter().map(|node| *node as i32));
    let (in_sync, offline) = replicas.iter().copied().partition(is_broker);
    let (error, leader) = cx
        .leader(topic, index)
        .filter(is_broker)
        .map_or((Code::LEADER_NOT_AVAILABLE, -1), |leader| (Code::NONE, leader));
    PartitionMetadata { error, index, leader, replicas, in_sync, offline, ..Default::default() }
}

fn check_changeable(cx: &Context, name: &str) -> Result<(), Error> {
    cx.require(Right::Admin, name)?;
    cx.session.check_writable(name).map_err(|error| Code::INVALID_TOPIC.because(error))
}

fn admin_error(error: LogError) -> Error {
    match error {
        LogError::Invalid(_) => Code::INVALID_REQUEST.because(error),
        LogError::TopicExists(_) | LogError::UnknownTopic(_) => error.into(),
        _ => Code::REQUEST_TIMED_OUT.because(error),
    }
}

pub(crate) async fn create(cx: &Context, request: CreateTopics) -> CreateTopicsResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let created = match new_topic(cx, &topic) {
            Ok(new) if !request.only_validates => cx.session.create_topic(new).await.map_err(admin_error),
            Ok(new) if cx.log().topic(&new.name).is_some() => Err(LogError::TopicExists(new.name).into()),
            checked => checked.map(drop),
        };
        let (error, text) = created.map_or_else(|error| (error.code, Some(error.text)), |()| (Code::NONE, None));
        topics.push(CreationResult { name: topic.name, error, text });
    }
    CreateTopicsResponse { topics, ..Default::default() }
}

fn new_topic(cx: &Context, topic: &TopicToCreate) -> Result<NewTopic, Error> {
    check_changeable(cx, &topic.name)?;
    if !topic.assignments.is_empty() {
        return Err(Code::INVALID_REPLICA_ASSIGNMENT.because("Corduroy places replicas itself: give only their number"));
    }

    let partitions = check_count(topic.partitions, cx.log().limits().partitions, Code::INVALID_PARTITIONS)?;
    let replication =
        check_count(topic.replication.into(), cx.log().nodes().len() as u32, Code::INVALID_REPLICATION_FACTOR)?;
    // The answer has no place for a warning.
    if replication == Some(2) {
        tracing::warn!(topic = %topic.name, "a client asks for 2 replicas: unlike in Kafka, they tolerate no failure");
    }

    let partitions = partitions.unwrap_or(cx.auto_create_partitions.max(1));
    Ok(NewTopic {
        replication,
        retention: retention(&topic.configs, partitions)?,
        ..NewTopic::new(&topic.name, partitions)
    })
}

/// Checks a number of partitions or replicas. `None`: the client asks for the default.
fn check_count(given: i32, max: u32, code: Code) -> Result<Option<u32>, Error> {
    match u32::try_from(given) {
        Ok(count) if (1..=max).contains(&count) => Ok(Some(count)),
        _ if given == -1 => Ok(None),
        _ => Err(code.because(format!("expected 1 to {max}, or -1 for the default; found {given}"))),
    }
}

/// The retention that the settings of a new topic ask for. Refuses an unsupported setting if a client would notice its absence.
fn retention(configs: &[Config], partitions: u32) -> Result<Retention, Error> {
    let mut retention = Retention::ALL;
    for Config { name, value } in configs {
        let Some(value) = value else { continue };
        let refusal = |why: &str| Code::INVALID_CONFIG.because(format!("{name}={value}: {why}"));
        let limit =
            || value.parse().map(|limit: i64| u64::try_from(limit).ok()).map_err(|_| refusal("expected a number"));

        match (&**name, &**value) {
            ("retention.ms", _) => {
                retention.age = limit()?.map(|millis| Duration::from_secs(millis.div_ceil(1000).max(1)))
            }
            ("retention.bytes", _) => {
                retention.bytes = limit()?.map(|bytes| bytes.max(1).saturating_mul(partitions.into()))
            }
            ("cleanup.policy", "delete")
            | ("message.timestamp.type", "CreateTime")
            | ("min.insync.replicas" | "compression.type", _) => {}
            ("cleanup.policy", _) => return Err(refusal("Corduroy has no compaction")),
            _ if name.starts_with("segment.") || name.starts_with("flush.") => {}
            _ => return Err(refusal("Corduroy has no such setting")),
        }
    }
    Ok(retention)
}

pub(crate) async fn delete(cx: &Context, request: DeleteTopics) -> DeleteTopicsResponse {
    let mut topics = Vec::new();
    let mut session = cx.session.clone();
    for name in request.names {
        let deleted = async {
            check_changeable(cx, &name)?;
            cx.session.find_topic(&name).await.map_err(admin_error)?;

            let delete = async {
                session.entrance().check_recent()?;
                cx.log().delete_topic(&name).await
            };
            cx.session.audited(format!("delete topic {name}"), delete).await.map_err(admin_error)
        };
        topics.push(DeletionResult { error: code_of(deleted.await), name });
        session.note_progress();
    }
    DeleteTopicsResponse { topics, ..Default::default() }
}

pub(crate) fn describe_configs(cx: &Context, request: DescribeConfigs) -> DescribeConfigsResponse {
    let resources = request.resources.into_iter().map(|resource| describe_resource(cx, resource)).collect();
    DescribeConfigsResponse { resources, ..Default::default() }
}

fn describe_resource(cx: &Context, Resource { kind, name, keys }: Resource) -> ResourceConfigs {
    let all = match configs(cx, kind, &name) {
        Ok(all) => all,
        Err(Error { code, text }) => {
            return ResourceConfigs { error: code, text: Some(text), kind, name, configs: Vec::new() };
        }
    };

    let source = if kind == TOPIC { SET_FOR_TOPIC } else { SET_FOR_BROKER };
    let entries =
        all.into_iter().map(|(name, value)| ConfigEntry { name: name.into(), value, source, ..Default::default() });
    let configs = entries.filter(|entry| keys.is_empty() || keys.contains(&entry.name)).collect();
    ResourceConfigs { kind, name, configs, ..Default::default() }
}

fn configs(cx: &Context, kind: i8, name: &str) -> Result<Vec<(&'static str, String)>, Error> {
    let max_bytes = cx.log().limits().record_bytes.to_string();
    match kind {
        TOPIC => {
            check_visible(cx, name)?;
            let corduroy_log::Topic { retention, partitions, replication, .. } =
                cx.log().find_topic(name).map_err(admin_error)?;

            let limit = |limit: Option<u64>| limit.map_or("-1".into(), |limit| limit.to_string());
            Ok(vec![
                ("cleanup.policy", "delete".into()),
                ("compression.type", "uncompressed".into()),
                ("max.message.bytes", max_bytes),
                ("message.timestamp.type", "CreateTime".into()),
                ("min.insync.replicas", (replication / 2 + 1).to_string()),
                ("retention.bytes", limit(retention.bytes.map(|bytes| bytes / partitions.len() as u64))),
                ("retention.ms", limit(retention.age.map(|age| age.as_millis() as u64))),
            ])
        }
        BROKER => Ok(vec![
            ("auto.create.topics.enable", (cx.auto_create_partitions > 0).to_string()),
            ("default.replication.factor", cx.log().nodes().len().min(3).to_string()),
            ("delete.topic.enable", "true".into()),
            ("log.retention.ms", "-1".into()),
            ("message.max.bytes", max_bytes),
            ("num.partitions", cx.auto_create_partitions.max(1).to_string()),
        ]),
        _ => Err(Code::INVALID_REQUEST.because("only topics and brokers have settings")),
    }
}
