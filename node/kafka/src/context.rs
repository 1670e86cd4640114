//! Helpers for all Kafka request handlers: rights of the sender, lookup of brokers and leaders, and Kafka error codes for `LogError`.
use crate::codec::{
    Code, Error,
    messages::{Broker, RequestHeader, Topic},
};
use corduroy_log::{Leadership, Log, LogError, Member, NodeId, Partition, check_not_people, check_topic_name};
use corduroy_runtime::{
    access::{AccessDenied, Right},
    groups,
    kafka_port::{RequestError, Session},
};
use futures::{StreamExt as _, stream};
use std::{
    collections::{HashMap, HashSet},
    fmt,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Partitions of a request that are handled at once.
const CONCURRENT_PARTITIONS: usize = 256;
/// How long a request waits for an election. Waiting is faster than answering "no leader": clients then back off for longer than an
/// election takes.
pub(crate) const ELECTION_WAIT: Duration = Duration::from_millis(250);
pub(crate) const ELECTION_POLL: Duration = Duration::from_millis(10);

/// The sender, header and settings of a request.
pub(crate) struct Context {
    pub session: Session,
    pub header: RequestHeader,
    pub auto_create_partitions: u32,
}

/// Why a request gets no response. The connection is closed then, and the node logs the reason.
#[derive(Debug)]
pub(crate) enum NoResponse {
    /// This node is starting or cut off.
    NotInCluster(LogError),
    /// The sender's token is no longer valid, or this node cannot tell. The error is from [`Session::renew`].
    AccessLost(AccessDenied),
    /// An append with `acks=0` has failed with this text.
    AppendFailed(String),
    NoMemory,
    TooManyWaits,
    UnexpectedSignIn,
}

impl fmt::Display for NoResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoResponse::NotInCluster(error) => write!(f, "{error}"),
            NoResponse::AccessLost(denied) => write!(f, "{denied}"),
            NoResponse::AppendFailed(text) => f.write_str(text),
            NoResponse::NoMemory => f.write_str("there is no memory for its response"),
            NoResponse::TooManyWaits => f.write_str("these credentials have too many waiting requests at this node"),
            NoResponse::UnexpectedSignIn => f.write_str(
                "the client has signed in already, or this node has no cluster key: then set security.protocol=PLAINTEXT",
            ),
        }
    }
}

impl Context {
    pub(crate) fn log(&self) -> &Log {
        self.session.log()
    }

    /// Refuses a sender that lacks a right to a topic or to a group. Few responses can name the right, so the node logs it.
    pub(crate) fn require(&self, right: Right<'_>, object: &str) -> Result<(), Error> {
        let code = if matches!(right, Right::Cursor(_)) {
            Code::GROUP_AUTHORIZATION_FAILED
        } else {
            Code::TOPIC_AUTHORIZATION_FAILED
        };
        self.session.require(right, object).map_err(|denied| self.logged(code.because(denied)))
    }

    /// Refuses a topic that the sender may not read. Nobody may read the keys of people.
    pub(crate) fn check_read(&self, topic: &str) -> Result<(), Error> {
        self.session.entrance().check_read(topic).map_err(|error| self.topic_refusal(error))?;

        // The log refuses these reads, too. But a fetch reports its errors with a code after which consumers retry for ever.
        check_not_people(topic, "read").map_err(|error| self.logged(Code::TOPIC_AUTHORIZATION_FAILED.because(error)))
    }

    /// The error for a topic that the sender may not use.
    pub(crate) fn topic_refusal(&self, error: RequestError) -> Error {
        match error {
            RequestError::Denied(denied) => self.logged(Code::TOPIC_AUTHORIZATION_FAILED.because(denied)),
            RequestError::Log(error @ LogError::Invalid(_)) => self.logged(Code::INVALID_TOPIC.because(error)),
            // The node is stopping, or cannot confirm the rights now.
            other => Code::NOT_LEADER_OR_FOLLOWER.because(other),
        }
    }

    /// Writes an error to the log of the node, because clients do not show its text.
    pub(crate) fn logged(&self, error: Error) -> Error {
        self.session.warn(&self.header.client_id, &error.text);
        error
    }

    /// The partition, if this node leads it. A leader that is cut off from the majority returns an error, or its consumers would wait
    /// forever.
    pub(crate) fn led_partition(&self, topic: &str, index: u32) -> Result<Partition, Error> {
        check_name(topic)?;
        match self.log().partition(topic, index) {
            Ok(partition) if partition.leader_term().is_some() => Ok(partition),
            Err(error @ (LogError::UnknownTopic(_) | LogError::PartitionOutOfRange { .. })) => Err(error.into()),
            _ => Err(Code::NOT_LEADER_OR_FOLLOWER
                .because(format!("node {} does not lead {topic}/{index}", self.log().node()))),
        }
    }

    /// The nodes that have a Kafka port and are connected to this one. If this node is cut off from the majority, it also lists the
    /// disconnected nodes, so that clients can find them.
    pub(crate) fn brokers(&self) -> Vec<Broker> {
        let mut members = self.log().members();
        let gone = self.log().disconnected_peers();
        if self.log().list_topics().is_ok() && 2 * gone.len() < members.len() {
            members.retain(|member| !gone.contains_key(&member.address.id));
        }

        members.into_iter().filter_map(to_broker).collect()
    }

    /// The leader of a partition, as far as this node knows. This node names itself only if `led_partition` succeeds.
    pub(crate) fn leader(&self, topic: &str, index: u32) -> Option<i32> {
        let leader = self.log().leadership(topic, index).ok()?.leader?;
        (leader != self.log().node() || self.led_partition(topic, index).is_ok()).then_some(leader as i32)
    }

    /// Whether this node reaches no majority of a partition's replicas.
    pub(crate) fn lacks_majority(&self, topic: &str, index: u32) -> bool {
        let Ok(Leadership { replicas, .. }) = self.log().leadership(topic, index) else { return false };
        let gone = self.log().disconnected_peers();
        let is_gone = |replica: &&NodeId| gone.contains_key(replica);
        2 * replicas.iter().filter(is_gone).count() >= replicas.len()
    }

    /// The broker that clients should use for groups. Any other one would forward their requests.
    pub(crate) fn coordinator(&self) -> Option<Broker> {
        let leader = self.leader(groups::TOPIC, 0)?;
        self.brokers().into_iter().min_by_key(|broker| broker.id != leader)
    }
}

/// `None`: the member has no Kafka port.
fn to_broker(member: Member) -> Option<Broker> {
    let (host, port) = member.kafka.rsplit_once(':')?;
    let rack = Some(member.zone).filter(|zone| !zone.is_empty());
    Some(Broker {
        id: member.address.id as i32,
        host: host.trim_matches(['[', ']']).into(),
        port: port.parse().ok()?,
        rack,
    })
}

/// Fails on a node that is starting or cut off. Such a node must seem to be down, or librdkafka would keep asking it.
pub(crate) async fn check_in_cluster(log: &Log) -> Result<(), LogError> {
    let deadline = Instant::now() + ELECTION_WAIT;
    while let Err(error) = log.list_topics() {
        if Instant::now() >= deadline {
            let leads = log.partitions().iter().any(|partition| partition.leader_term().is_some());
            return if leads { Ok(()) } else { Err(error) };
        }
        sleep(ELECTION_POLL).await;
    }
    Ok(())
}

/// Checks the name of a topic, so that later errors quote only short names. Internal topics, which begin with `_`, are valid.
pub(crate) fn check_name(topic: &str) -> Result<(), Error> {
    check_topic_name(topic.strip_prefix('_').unwrap_or(topic)).map_err(|error| Code::INVALID_TOPIC.because(error))
}

/// Converts a duration in a request, and limits it to the range from zero to `max`.
pub(crate) fn millis(millis: i32, max: Duration) -> Duration {
    Duration::from_millis(millis.try_into().unwrap_or(0)).min(max)
}

pub(crate) fn code_of<T>(result: Result<T, Error>) -> Code {
    result.map_or_else(|error| error.code, |_| Code::NONE)
}

/// All partitions of a request, each with the name of its topic.
pub(crate) fn flatten<P>(topics: &[Topic<P>]) -> Vec<(&str, &P)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| (&*topic.name, partition))).collect()
}

/// Keeps only the last mention of each partition, as Kafka does. Otherwise a small request could ask for any amount of work.
pub(crate) fn merge_repeated<P>(topics: &mut [Topic<P>], index_of: impl Fn(&P) -> u32) {
    let mut seen = HashMap::<&str, HashSet<u32>>::new();
    for Topic { name, partitions } in topics.iter_mut().rev() {
        let seen = seen.entry(name.as_str()).or_default();
        partitions.reverse();
        partitions.retain(|partition| seen.insert(index_of(partition)));
        partitions.reverse();
    }
}

/// Arranges results in the order of [`flatten`] as the topics of a response.
pub(crate) fn arrange<P, R>(topics: &[Topic<P>], results: impl IntoIterator<Item = R>) -> Vec<Topic<R>> {
    let mut results = results.into_iter();
    topics
        .iter()
        .map(|topic| Topic {
            name: topic.name.clone(),
            partitions: results.by_ref().take(topic.partitions.len()).collect(),
        })
        .collect()
}

/// Answers each partition of a request.
pub(crate) async fn for_each_partition<'r, P, F: Future>(
    topics: &'r [Topic<P>],
    answer: impl Fn(&'r str, &'r P) -> F,
) -> Vec<Topic<F::Output>> {
    let all = flatten(topics);
    let answers = stream::iter(0..all.len()).map(|at| answer(all[at].0, all[at].1));
    arrange(topics, answers.buffered(CONCURRENT_PARTITIONS).collect::<Vec<_>>().await)
}

impl From<LogError> for Error {
    fn from(error: LogError) -> Self {
        let code = match error {
            LogError::NotLeader { .. } | LogError::NotHosted { .. } => Code::NOT_LEADER_OR_FOLLOWER,
            LogError::Unavailable(_) | LogError::TooMany { what: "producers", .. } => Code::NOT_ENOUGH_REPLICAS,
            LogError::Full { .. } => Code::KAFKA_STORAGE_ERROR,
            LogError::UnknownTopic(_) | LogError::PartitionOutOfRange { .. } => Code::UNKNOWN_TOPIC_OR_PARTITION,
            LogError::TopicExists(_) => Code::TOPIC_ALREADY_EXISTS,
            LogError::RecordTooLarge { .. } | LogError::BatchTooLarge { .. } => Code::MESSAGE_TOO_LARGE,
            LogError::AlreadyAppended { .. } => Code::DUPLICATE_SEQUENCE_NUMBER,
            LogError::OutOfSequence { .. } => Code::OUT_OF_ORDER_SEQUENCE_NUMBER,
            LogError::ProducerFenced { .. } => Code::INVALID_PRODUCER_EPOCH,
            LogError::OffsetOutOfRange { .. } | LogError::Trimmed { .. } => Code::OFFSET_OUT_OF_RANGE,
            LogError::Invalid(_) | LogError::TooMany { .. } => Code::INVALID_RECORD,
            // This is the only code that all clients treat as an unknown outcome.
            _ => Code::REQUEST_TIMED_OUT,
        };
        code.because(error)
    }
}
