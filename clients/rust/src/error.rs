//! Errors, by what the caller should do next.
use corduroy_proto::ErrorKind;
use std::{collections::BTreeMap, time::Duration};
use tonic::{Code, ConnectError, Status};
use tonic_types::StatusExt;

/// The `domain` of gRPC error details from Corduroy nodes.
const DOMAIN: &str = "corduroy";

/// Why a call failed. [`Error::kind`] says what to do next. Messages from nodes are passed on unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The change may have taken effect, or may still do so. Commands of services can be repeated with the same
    /// idempotency key. Before you append the same records again, read the partition, use a condition
    /// ([`Client::append_if_key`](crate::Client::append_if_key)), or let readers skip records whose id they have seen.
    #[error("unknown outcome: {0}")]
    UnknownOutcome(String),
    /// Could not connect to any node. Nothing was sent.
    #[error("no node could be reached: {0}")]
    Unreachable(String),
    /// The timeout expired. Nothing was appended.
    #[error("no answer in time: {0}")]
    Timeout(String),
    /// The node does not lead the partition. Nothing was appended.
    #[error("{message}")]
    NotLeader {
        /// Message from the node.
        message: String,
        /// Node id of the leader, if the node knows it.
        leader: Option<u64>,
        /// gRPC address of the leader, if the node knows it.
        leader_grpc: Option<String>,
    },
    /// The node has no replica of the partition. Nothing was appended.
    #[error("{message}")]
    NotHosted {
        /// Message from the node.
        message: String,
        /// Known gRPC addresses of nodes with a replica.
        replicas_grpc: Vec<String>,
    },
    /// The node is overloaded. Nothing was appended. Retry later.
    #[error("{message}")]
    Busy {
        /// Message from the node.
        message: String,
        /// Time to wait before a retry.
        retry_after: Duration,
    },
    /// A disk of the cluster is full. Nothing was appended; reads still work. Retry later: there may be space again, or
    /// another leader.
    #[error("{message}")]
    Full {
        /// Message from the node: which disk is full, and how much space is needed.
        message: String,
        /// Time to wait before a retry.
        retry_after: Duration,
    },
    /// No majority answered, or the node is not ready yet. Nothing was appended.
    #[error("{0}")]
    Unavailable(String),
    /// The node is shutting down, or its replica of the partition has halted. Nothing was appended.
    #[error("{0}")]
    Halted(String),
    /// An earlier append to the same partition failed. Nothing was appended, to keep the order.
    #[error("{0}")]
    PrecedingFailed(String),
    /// The partition does not end at the expected offset of a conditional append. Nothing was appended: read the new
    /// records and decide again.
    #[error("{message}")]
    OffsetMismatch {
        /// Message from the node.
        message: String,
        /// Actual end of the partition.
        actual: u64,
    },
    /// The last record of the key does not have the expected offset of a conditional append. Nothing was appended: read
    /// the new records and decide again.
    #[error("{message}")]
    KeyMismatch {
        /// Message from the node.
        message: String,
        /// Actual offset of the key's last record. `None` if the key has no records.
        actual: Option<u64>,
    },
    /// The sequence number of the append is not the next one of its producer. The partition has forgotten the producer (24 h after its
    /// last append), has lost its earlier records, or has other records with these sequence numbers. Nothing was appended.
    #[error("{message}")]
    OutOfSequence {
        /// Message from the node.
        message: String,
        /// Sequence number that the partition expects next.
        expected: u64,
    },
    /// A newer epoch of this producer has appended. Nothing was appended, and this epoch can never append again.
    #[error("{message}")]
    ProducerFenced {
        /// Message from the node.
        message: String,
        /// Current epoch of the producer.
        current: u32,
    },
    /// The records were appended before, but the partition no longer remembers their offset.
    #[error("{0}")]
    AlreadyAppended(String),
    /// Another consumer has taken over the cursor, or it was deleted. Nothing was changed: stop consuming, or acquire the cursor again.
    #[error("{message}")]
    CursorFenced {
        /// Message from the node.
        message: String,
        /// Current fence (fencing token) of the cursor. Each takeover raises it.
        current: u64,
    },
    /// The partition has reached its limit of producers, cursors or keys. Nothing was changed.
    #[error("{0}")]
    TooMany(String),
    /// The topic does not exist.
    #[error("{0}")]
    UnknownTopic(String),
    /// A topic with this name exists already.
    #[error("{0}")]
    TopicExists(String),
    /// The topic has fewer partitions.
    #[error("{0}")]
    PartitionOutOfRange(String),
    /// A record exceeds the size limit of the cluster.
    #[error("{0}")]
    RecordTooLarge(String),
    /// The records of one request exceed the size limit of a batch, or a request to a service is too large.
    #[error("{0}")]
    BatchTooLarge(String),
    /// The offset is beyond the end of the partition.
    #[error("{0}")]
    OffsetOutOfRange(String),
    /// The records at the offset were deleted, as the retention of the topic allows.
    #[error("{message}")]
    Trimmed {
        /// Message from the node.
        message: String,
        /// The first offset that is kept.
        start: u64,
    },
    /// The cluster was restored, and may have lost records that the reader has read. Other records get their offsets.
    /// Discard what was read from `end` on, and start again there.
    #[error("{message}")]
    Restored {
        /// Message from the node.
        message: String,
        /// Number of the partition.
        partition: u32,
        /// The records before this offset are unchanged.
        end: u64,
    },
    /// A service refused the request. This is final: a retry with the same idempotency key is refused again.
    #[error("{name}: {message}")]
    Refused {
        /// Name of the problem, such as `rule-violated`. `/_corduroy/problems/{name}` on any node describes it.
        name: String,
        /// Message from the service.
        message: String,
        /// Details by name, such as `itemId` and `available`.
        details: BTreeMap<String, String>,
    },
    /// The cluster needs credentials, or does not accept these. Nothing was changed.
    #[error("{0}")]
    NotSignedIn(String),
    /// The credentials do not allow this request. Nothing was changed. The message says what they allow.
    #[error("{0}")]
    NotAllowed(String),
    /// The request is invalid. The message says why.
    #[error("{0}")]
    Invalid(String),
    /// The server speaks another protocol, or violated this one.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The connection failed after the request was sent. Appends return `UnknownOutcome` instead.
    #[error("connection lost: {0}")]
    Lost(String),
}

impl Error {
    /// What the caller can do next.
    ///
    /// ```
    /// # use corduroy_client::{Error, ErrorKind};
    /// assert_eq!(Error::Unavailable("no majority".into()).kind(), ErrorKind::Unavailable);
    /// // Read the new records first: the same append would be refused again.
    /// assert_eq!(Error::OffsetMismatch { message: "it ends at 7".into(), actual: 7 }.kind(), ErrorKind::Conflict);
    /// ```
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unreachable(_)
            | Self::Timeout(_)
            | Self::NotLeader { .. }
            | Self::NotHosted { .. }
            | Self::Busy { .. }
            | Self::Full { .. }
            | Self::Unavailable(_)
            | Self::Halted(_)
            | Self::PrecedingFailed(_) => ErrorKind::Unavailable,
            Self::UnknownOutcome(_) | Self::Lost(_) => ErrorKind::UnknownOutcome,
            Self::OffsetMismatch { .. }
            | Self::KeyMismatch { .. }
            | Self::OutOfSequence { .. }
            | Self::ProducerFenced { .. }
            | Self::AlreadyAppended(_)
            | Self::CursorFenced { .. }
            | Self::TopicExists(_) => ErrorKind::Conflict,
            Self::OffsetOutOfRange(_) | Self::Trimmed { .. } | Self::Restored { .. } => ErrorKind::OutOfRange,
            Self::NotSignedIn(_) | Self::NotAllowed(_) => ErrorKind::Denied,
            Self::TooMany(_)
            | Self::UnknownTopic(_)
            | Self::PartitionOutOfRange(_)
            | Self::RecordTooLarge(_)
            | Self::BatchTooLarge(_)
            | Self::Refused { .. }
            | Self::Invalid(_)
            | Self::Protocol(_) => ErrorKind::Rejected,
        }
    }

    /// Whether the kind is [`ErrorKind::Unavailable`]: the call had no effect, and can succeed later or at another node.
    pub fn is_retryable(&self) -> bool {
        self.kind() == ErrorKind::Unavailable
    }

    /// Whether the client itself is refused. Other nodes refuse it, too.
    pub(crate) fn is_denied(&self) -> bool {
        self.kind() == ErrorKind::Denied
    }

    /// Converts a gRPC status. `address` is the node that returned it.
    pub(crate) fn from_status(status: &Status, address: &str) -> Self {
        let details = status.get_error_details();
        let message = status.message().to_owned();
        let Some(info) = details.error_info().filter(|info| info.domain == DOMAIN) else {
            return Self::without_details(status, address);
        };

        let retry_after = details.retry_info().and_then(|info| info.retry_delay);
        // Services use problem names in lowercase; the log API uses reasons in uppercase.
        if info.reason.starts_with(|first: char| first.is_ascii_lowercase()) {
            let named = info.metadata.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
            return Self::from_problem(&info.reason, message, named, retry_after);
        }

        let data = |name: &str| info.metadata.get(name).filter(|value| !value.is_empty());
        let leader = data("leader").and_then(|id| id.parse().ok());
        let addresses = data("replicas_grpc").map(|list| list.split(',').map(str::to_owned).collect());
        let found = ["actual", "expected", "current", "start", "end"]
            .into_iter()
            .find_map(data)
            .and_then(|value| value.parse().ok());
        let hint = Hint {
            leader,
            leader_grpc: data("leader_grpc").cloned(),
            replicas_grpc: addresses.unwrap_or_default(),
            found,
            partition: data("partition").and_then(|number| number.parse().ok()).unwrap_or_default(),
        };

        Self::from_reason(&info.reason, message, hint, retry_after)
    }

    /// Converts a *problem*: an error of a service, which has a name such as `no-quorum`.
    fn from_problem(
        name: &str,
        message: String,
        details: BTreeMap<String, String>,
        retry_after: Option<Duration>,
    ) -> Self {
        match name {
            "no-quorum" => Error::Unavailable(message),
            "overloaded" | "rate-limited" => {
                Error::Busy { message, retry_after: retry_after.unwrap_or(Duration::from_secs(1)) }
            }
            "disk-full" => Error::Full { message, retry_after: retry_after.unwrap_or(Duration::from_secs(1)) },
            "outcome-unknown" => Error::UnknownOutcome(message),
            "not-signed-in" => Error::NotSignedIn(message),
            "not-allowed" => Error::NotAllowed(message),
            name => Error::Refused { name: name.to_owned(), message, details },
        }
    }

    /// Converts a reason of the log API. `log.proto` lists them.
    pub(crate) fn from_reason(reason: &str, message: String, hint: Hint, retry_after: Option<Duration>) -> Self {
        match reason {
            "NOT_LEADER" => Error::NotLeader { message, leader: hint.leader, leader_grpc: hint.leader_grpc },
            "NOT_HOSTED" => Error::NotHosted { message, replicas_grpc: hint.replicas_grpc },
            "BUSY" => Error::Busy { message, retry_after: retry_after.unwrap_or(Duration::from_millis(10)) },
            "FULL" => Error::Full { message, retry_after: retry_after.unwrap_or(Duration::from_millis(250)) },
            "UNKNOWN_OUTCOME" => Error::UnknownOutcome(message.trim_start_matches("unknown outcome: ").to_owned()),
            "PRECEDING_FAILED" => Error::PrecedingFailed(message),
            "OFFSET_MISMATCH" => Error::OffsetMismatch { message, actual: hint.found.unwrap_or_default() },
            "KEY_MISMATCH" => Error::KeyMismatch { message, actual: hint.found },
            "OUT_OF_SEQUENCE" => Error::OutOfSequence { message, expected: hint.found.unwrap_or_default() },
            "PRODUCER_FENCED" => {
                let current = u32::try_from(hint.found.unwrap_or_default()).unwrap_or(u32::MAX);
                Error::ProducerFenced { message, current }
            }
            "ALREADY_APPENDED" => Error::AlreadyAppended(message),
            "CURSOR_FENCED" => Error::CursorFenced { message, current: hint.found.unwrap_or_default() },
            "TOO_MANY" => Error::TooMany(message),
            "UNKNOWN_TOPIC" => Error::UnknownTopic(message),
            "TOPIC_EXISTS" => Error::TopicExists(message),
            "PARTITION_OUT_OF_RANGE" => Error::PartitionOutOfRange(message),
            "RECORD_TOO_LARGE" => Error::RecordTooLarge(message),
            "BATCH_TOO_LARGE" => Error::BatchTooLarge(message),
            "OFFSET_OUT_OF_RANGE" => Error::OffsetOutOfRange(message),
            "TRIMMED" => Error::Trimmed { message, start: hint.found.unwrap_or_default() },
            "RESTORED" => Error::Restored { message, partition: hint.partition, end: hint.found.unwrap_or_default() },
            "NOT_SIGNED_IN" => Error::NotSignedIn(message),
            "NOT_ALLOWED" => Error::NotAllowed(message),
            "INVALID_ARGUMENT" => Error::Invalid(message),
            "UNAVAILABLE" => Error::Unavailable(message),
            "HALTED" => Error::Halted(message),
            other => Error::Protocol(format!("unknown error reason {other}: {message}")),
        }
    }

    /// Converts a status without Corduroy's details: from the transport, a message size limit, or another server.
    fn without_details(status: &Status, address: &str) -> Self {
        if is_connect_error(status) {
            let why = innermost(status);
            // Encrypted connections name the address themselves.
            return Error::Unreachable(if why.starts_with(address) { why } else { format!("{address}: {why}") });
        }

        let message = status.message();
        match status.code() {
            Code::OutOfRange | Code::ResourceExhausted if message.contains("message length too large") => {
                Error::BatchTooLarge(message.to_owned())
            }
            Code::Unimplemented if message.is_empty() => {
                Error::Protocol(format!("{address} does not know this request: is it another port, or an older node?"))
            }
            Code::Unimplemented | Code::NotFound | Code::InvalidArgument => {
                Error::Protocol(format!("{address} answered {:?}: {message}", status.code()))
            }
            code => Error::Lost(format!("{address}: {code:?}: {message}")),
        }
    }
}

/// Details of an error: where to retry, and the value that violated a condition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hint {
    pub(crate) leader: Option<u64>,
    pub(crate) leader_grpc: Option<String>,
    pub(crate) replicas_grpc: Vec<String>,
    /// The actual offset, sequence number, epoch or fence, where another one was expected.
    pub(crate) found: Option<u64>,
    pub(crate) partition: u32,
}

/// Whether connecting failed, so that the request was never sent.
fn is_connect_error(status: &Status) -> bool {
    let mut source: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Returns the text of the root cause, such as "Connection refused". The errors around it say less.
fn innermost(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}
