//! Kafka's requests about topics: Metadata, CreateTopics, CreatePartitions, DeleteTopics and DescribeLogDirs.
use crate::{
    codec::{Code, Error, messages::*},
    context::{Context, ELECTION_POLL, ELECTION_WAIT, NoResponse, check_name, code_of, flatten},
    settings::{Capabilities, Settings},
};
use corduroy_log::{LogError, NewTopic, PartitionInfo};
use corduroy_proto::v1::KafkaSettings;
use corduroy_runtime::access::Right;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, sleep};

/// Topics that one Metadata request creates. The client asks again for the others.
const MAX_AUTO_CREATED: usize = 16;

fn may_see(cx: &Context, topic: &str) -> bool {
    [Right::Read(topic), Right::Write(topic)].into_iter().any(|right| cx.session.principal().may(right))
}

/// Whether lists of all topics have this one. They leave out the topics of the nodes: a group cannot commit there, so a consumer that
/// subscribes to a pattern must not find them.
fn is_listed(cx: &Context, topic: &str) -> bool {
    !topic.starts_with('_') && may_see(cx, topic)
}

/// Refuses a name that is invalid, or of a topic that the sender may neither read nor write.
pub(crate) fn check_visible(cx: &Context, name: &str) -> Result<(), Error> {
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
async fn find_or_create(cx: &Context, names: Vec<TopicName>, allows_creation: bool) -> FoundTopics {
    let names = BTreeSet::from_iter(names.into_iter().map(|topic| topic.name));
    let may_create = allows_creation && cx.auto_create_partitions > 0 && cx.session.principal().may(Right::Admin);
    let is_current = match names.iter().find(|name| cx.log().topic(name).is_none()) {
        Some(name) => matches!(cx.session.find_topic(name).await, Ok(_) | Err(LogError::UnknownTopic(_))),
        None => true,
    };

    let mut creations_left = MAX_AUTO_CREATED;
    let mut found = Vec::new();
    for name in names {
        let mut missing = if is_current { Code::UNKNOWN_TOPIC_OR_PARTITION } else { Code::LEADER_NOT_AVAILABLE };
        if may_create && is_current && cx.log().topic(&name).is_none() && cx.session.check_writable(&name).is_ok() {
            missing = Code::LEADER_NOT_AVAILABLE;
            if let Some(left) = creations_left.checked_sub(1) {
                creations_left = left;
                match cx
                    .session
                    .create_topic(NewTopic::new(&name, cx.auto_create_partitions), KafkaSettings::default())
                    .await
                {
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
    Ok(all
        .into_iter()
        .filter(|topic| is_listed(cx, &topic.name))
        .map(|topic| (topic.name.clone(), Ok(topic)))
        .collect())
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

pub(crate) fn check_changeable(cx: &Context, name: &str) -> Result<(), Error> {
    cx.require(Right::Admin, name)?;
    cx.session.check_writable(name).map_err(|error| Code::INVALID_TOPIC.because(error))
}

pub(crate) fn admin_error(error: LogError) -> Error {
    match error {
        LogError::Invalid(_) => Code::INVALID_REQUEST.because(error),
        LogError::TopicExists(_) | LogError::UnknownTopic(_) => error.into(),
        _ => Code::REQUEST_TIMED_OUT.because(error),
    }
}

pub(crate) async fn create(cx: &Context, request: CreateTopics) -> CreateTopicsResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let created = match check_creation(cx, &topic) {
            Ok(Creation { new, kafka }) if !request.only_validates => {
                cx.session.create_topic(new, kafka).await.map_err(admin_error)
            }
            Ok(Creation { new, .. }) if cx.log().topic(&new.name).is_some() => {
                Err(LogError::TopicExists(new.name).into())
            }
            checked => checked.map(drop),
        };
        let (error, text) = created.map_or_else(|error| (error.code, Some(error.text)), |()| (Code::NONE, None));
        topics.push(CreationResult { name: topic.name, error, text });
    }
    CreateTopicsResponse { topics, ..Default::default() }
}

/// A topic that a request may create.
struct Creation {
    new: NewTopic,
    kafka: KafkaSettings,
}

fn check_creation(cx: &Context, topic: &TopicToCreate) -> Result<Creation, Error> {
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
    let capabilities = Capabilities {
        partitions,
        replication: replication.unwrap_or_else(|| default_replication(cx)),
        record_bytes: cx.log().limits().record_bytes,
    };
    let Settings { retention, kafka } = Settings::from_configs(&topic.configs, capabilities)?;
    Ok(Creation { new: NewTopic { replication, retention, ..NewTopic::new(&topic.name, partitions) }, kafka })
}

pub(crate) fn default_replication(cx: &Context) -> u32 {
    cx.log().nodes().len().min(3) as u32
}

/// Checks a number of partitions or replicas. `None`: the client asks for the default.
fn check_count(given: i32, max: u32, code: Code) -> Result<Option<u32>, Error> {
    match u32::try_from(given) {
        Ok(count) if (1..=max).contains(&count) => Ok(Some(count)),
        _ if given == -1 => Ok(None),
        _ => Err(code.because(format!("expected 1 to {max}, or -1 for the default; found {given}"))),
    }
}

pub(crate) async fn add_partitions(cx: &Context, request: CreatePartitions) -> CreatePartitionsResponse {
    let mut topics = Vec::new();
    let mut session = cx.session.clone();
    for topic in request.topics {
        let grown = match check_growth(cx, &topic).await {
            Ok(total) if !request.only_validates => {
                session.add_partitions(&topic.name, total).await.map_err(admin_error)
            }
            checked => checked.map(drop),
        };
        let (error, text) = grown.map_or_else(|error| (error.code, Some(error.text)), |()| (Code::NONE, None));
        topics.push(GrowthResult { name: topic.name, error, text });
        session.note_progress();
    }
    CreatePartitionsResponse { topics, ..Default::default() }
}

/// Checks that a topic may grow, and returns its number of partitions afterwards.
async fn check_growth(cx: &Context, topic: &TopicToGrow) -> Result<u32, Error> {
    check_changeable(cx, &topic.name)?;
    if topic.assignments.as_ref().is_some_and(|assignments| !assignments.is_empty()) {
        return Err(Code::INVALID_REPLICA_ASSIGNMENT.because("Corduroy places replicas itself: give only the total"));
    }

    let found = cx.session.find_topic(&topic.name).await.map_err(admin_error)?;
    let total = u32::try_from(topic.total).unwrap_or(0);
    found.check_growth(total, cx.log().limits().partitions).map_err(|error| Code::INVALID_PARTITIONS.because(error))?;
    Ok(total)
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

/// The sizes of the replicas on this node.
pub(crate) fn describe_log_dirs(cx: &Context, request: DescribeLogDirs) -> DescribeLogDirsResponse {
    let asked = request.topics.as_deref().map(|topics| BTreeSet::from_iter(flatten(topics)));

    let mut sizes = BTreeMap::<String, Vec<ReplicaSize>>::new();
    for partition in cx.log().partitions() {
        let PartitionInfo { topic, partition: index, .. } = partition.info();
        if is_listed(cx, &topic) && asked.as_ref().is_none_or(|asked| asked.contains(&(&*topic, &index))) {
            let bytes = partition.log_bytes().cast_signed();
            sizes.entry(topic).or_default().push(ReplicaSize { index, bytes, ..Default::default() });
        }
    }

    // All partitions of a node share its files, so there is one directory. Clients need not know its path.
    let topics = sizes.into_iter().map(|(name, partitions)| Topic { name, partitions }).collect();
    let directory = LogDirectory { path: "data".into(), topics, ..Default::default() };
    DescribeLogDirsResponse { directories: vec![directory], ..Default::default() }
}
