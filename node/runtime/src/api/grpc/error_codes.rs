//! Maps the errors of the log, and the problems that services report, to gRPC statuses.
//!
//! | error | code | reason | what a client can do |
//! |---|---|---|---|
//! | `NotLeader` | FAILED_PRECONDITION | NOT_LEADER | ask `leader_grpc`, or another node after the delay |
//! | `NotHosted` | FAILED_PRECONDITION | NOT_HOSTED | ask one of `replicas_grpc` |
//! | `Busy` | RESOURCE_EXHAUSTED | BUSY | repeat after the retry delay |
//! | `Full` | RESOURCE_EXHAUSTED | FULL | repeat after the retry delay, when there may be space |
//! | `OffsetMismatch` | FAILED_PRECONDITION | OFFSET_MISMATCH | read the newer records, then decide again |
//! | `KeyMismatch` | FAILED_PRECONDITION | KEY_MISMATCH | read the newer records, then decide again |
//! | `OutOfSequence` | FAILED_PRECONDITION | OUT_OF_SEQUENCE | append record `expected` first |
//! | `ProducerFenced` | FAILED_PRECONDITION | PRODUCER_FENCED | stop: a newer producer has taken over |
//! | `AlreadyAppended` | ALREADY_EXISTS | ALREADY_APPENDED | continue: the records are in the log |
//! | `CursorFenced` | FAILED_PRECONDITION | CURSOR_FENCED | stop: another consumer has taken over |
//! | `TooMany` | RESOURCE_EXHAUSTED | TOO_MANY | delete some |
//! | `UnknownOutcome` | UNKNOWN | UNKNOWN_OUTCOME | check whether it was appended, then repeat |
//! | (stream) | ABORTED | PRECEDING_FAILED | repeat all failed appends in order, on another stream |
//! | (end of a stream) | RESOURCE_EXHAUSTED | TOO_MANY | the same |
//! | (large message) | RESOURCE_EXHAUSTED | BUSY | repeat after the retry delay |
//! | `Unavailable` | UNAVAILABLE | UNAVAILABLE | repeat after the retry delay |
//! | `Stopped` | UNAVAILABLE | HALTED | ask another node |
//! | `UnknownTopic` | NOT_FOUND | UNKNOWN_TOPIC | create the topic |
//! | `TopicExists` | ALREADY_EXISTS | TOPIC_EXISTS | use the topic |
//! | `PartitionOutOfRange` | INVALID_ARGUMENT | PARTITION_OUT_OF_RANGE | correct the request |
//! | `RecordTooLarge` | INVALID_ARGUMENT | RECORD_TOO_LARGE | correct the request |
//! | `BatchTooLarge` | INVALID_ARGUMENT | BATCH_TOO_LARGE | send smaller batches |
//! | `OffsetOutOfRange` | OUT_OF_RANGE | OFFSET_OUT_OF_RANGE | correct the request, or wait |
//! | `Trimmed` | OUT_OF_RANGE | TRIMMED | continue at offset `start` |
//! | `Restored` | OUT_OF_RANGE | RESTORED | read again from offset `end` |
//! | `Invalid` | INVALID_ARGUMENT | INVALID_ARGUMENT | correct the request |
//! | `NotSignedIn` | UNAUTHENTICATED | NOT_SIGNED_IN | send a valid token as `authorization: Bearer cdy_...` |
//! | `AccessDenied` | PERMISSION_DENIED | NOT_ALLOWED | ask an administrator for the right that the text names |
//!
//! A request that failed did not append anything, except perhaps with UNKNOWN_OUTCOME.
//!
//! A problem that a service reports ([`from_problem`]) has its name as reason, and its fields as metadata.
//! `/_corduroy/problems/{name}` explains it. Its code is that of its [`ProblemKind`](crate::http::ProblemKind).
use crate::{
    api::{
        entrance::{self, RequestError},
        http::Problem,
    },
    security::access::{AccessDenied, NotSignedIn},
};
use corduroy_log::{Log, LogError, NodeId};
use corduroy_proto::v1;
use serde_json::Value;
use std::{collections::HashMap, time::Duration};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// `ErrorInfo.domain` of all errors.
const DOMAIN: &str = "corduroy";
/// Retry delay if a node has no majority, knows no leader, has not opened its log yet, or has no memory for a message.
const SHORT_DELAY: Duration = Duration::from_millis(100);

/// An error as gRPC clients get it: as the status of a call or as a response on an append stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// gRPC status code.
    pub code: Code,
    /// `ErrorInfo.reason`, for programs.
    pub reason: &'static str,
    message: String,
    leader: Option<NodeHint>,
    replicas: Vec<NodeHint>,
    found: Option<NamedNumber>,
    /// Number of the partition, for readers of several.
    partition: Option<u32>,
    retry_after: Option<Duration>,
}

/// A node that the client can ask instead.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeHint {
    id: NodeId,
    /// Its gRPC address, if known.
    grpc: Option<String>,
}

/// A number that the partition has or expects, with its name in the metadata of the status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NamedNumber {
    name: &'static str,
    value: u64,
}

impl NamedNumber {
    /// The number that an error of the log reports, if any.
    fn of(error: &LogError) -> Option<Self> {
        let (name, value) = match error {
            LogError::OffsetMismatch { actual, .. } => ("actual", *actual),
            LogError::KeyMismatch { actual, .. } => ("actual", (*actual)?),
            LogError::Trimmed { start, .. } => ("start", *start),
            LogError::Restored { end, .. } => ("end", *end),
            LogError::OutOfSequence { expected, .. } => ("expected", *expected),
            LogError::ProducerFenced { current, .. } => ("current", u64::from(*current)),
            LogError::CursorFenced { current, .. } => ("current", *current),
            _ => return None,
        };
        Some(NamedNumber { name, value })
    }
}

impl Failure {
    /// Describes an error of the log. With `log`, the gRPC addresses of the nodes that the error names are included.
    pub fn new(error: &LogError, log: Option<&Log>) -> Self {
        let (code, reason) = classify(error);
        let mut failure = Failure::plain(code, reason, error.to_string());
        failure.found = NamedNumber::of(error);

        let hint = |id: NodeId| NodeHint { id, grpc: log.and_then(|log| entrance::grpc_address(log, id)) };
        match error {
            LogError::NotLeader { leader, .. } => {
                failure.leader = leader.map(hint);
                failure.retry_after = leader.is_none().then_some(SHORT_DELAY);
            }
            LogError::NotHosted { replicas, .. } => failure.replicas = replicas.iter().copied().map(hint).collect(),
            LogError::Busy { retry_after, .. } | LogError::Full { retry_after, .. } => {
                failure.retry_after = Some(*retry_after)
            }
            LogError::Unavailable(_) => failure.retry_after = Some(SHORT_DELAY),
            LogError::Restored { partition, .. } => failure.partition = Some(*partition),
            _ => {}
        }
        failure
    }

    /// As [`Failure::new`], for any refusal of a request.
    pub(crate) fn of_request(error: &RequestError, log: Option<&Log>) -> Self {
        match error {
            RequestError::Denied(denied) => Failure::not_allowed(denied),
            RequestError::Log(error) => Failure::new(error, log),
            RequestError::TopicReplaced(topic) => Failure::new(&LogError::UnknownTopic(topic.clone()), log),
        }
    }

    /// The error of an append that was not tried because an earlier one of its stream failed.
    pub fn preceding() -> Self {
        let message = "not tried: an earlier append of this stream failed; open another stream to go on".to_owned();
        Failure::plain(Code::Aborted, "PRECEDING_FAILED", message)
    }

    /// The error that ends an append stream on which too many appends failed.
    pub fn too_many_failed(message: String) -> Self {
        Failure::plain(Code::ResourceExhausted, "TOO_MANY", message)
    }

    /// The error of a large message for which there is no memory, because its sender has used up its share.
    pub fn no_message_memory() -> Self {
        let message = "these credentials have used up their share of the memory for clients (limits.clients): try again later, or send fewer records at once".to_owned();
        let failure = Failure::plain(Code::ResourceExhausted, "BUSY", message);
        Failure { retry_after: Some(SHORT_DELAY), ..failure }
    }

    /// Whether later appends of the same stream must be refused, since the client may retry this one. Not so if a retry
    /// would get the same answer.
    pub fn breaks_order(&self) -> bool {
        !matches!(self.code, Code::InvalidArgument)
            && !matches!(self.reason, "OFFSET_MISMATCH" | "KEY_MISMATCH" | "ALREADY_APPENDED" | "TOO_MANY")
    }

    /// The error of a call without valid credentials.
    pub fn not_signed_in(error: NotSignedIn) -> Self {
        match error {
            // Another node can answer, or this one in a moment.
            NotSignedIn::Unavailable => {
                let failure = Failure::plain(Code::Unavailable, "UNAVAILABLE", error.to_string());
                Failure { retry_after: Some(SHORT_DELAY), ..failure }
            }
            NotSignedIn::OverQuota => Failure { message: error.to_string(), ..Failure::no_message_memory() },
            _ => Failure::plain(Code::Unauthenticated, "NOT_SIGNED_IN", error.to_string()),
        }
    }

    /// The error of a call whose principal lacks a right.
    pub fn not_allowed(denied: &AccessDenied) -> Self {
        if denied.rule.is_none() {
            return Failure::not_signed_in(NotSignedIn::Unavailable);
        }
        Failure::plain(Code::PermissionDenied, "NOT_ALLOWED", denied.to_string())
    }

    fn plain(code: Code, reason: &'static str, message: String) -> Self {
        Failure {
            code,
            reason,
            message,
            leader: None,
            replicas: Vec::new(),
            found: None,
            partition: None,
            retry_after: None,
        }
    }

    /// Converts the failure to the status of a call.
    pub fn into_status(self) -> Status {
        let mut metadata = HashMap::new();
        if let Some(NodeHint { id, grpc }) = self.leader {
            metadata.insert("leader".to_owned(), id.to_string());
            metadata.extend(grpc.map(|address| ("leader_grpc".to_owned(), address)));
        }
        if !self.replicas.is_empty() {
            let ids: Vec<String> = self.replicas.iter().map(|replica| replica.id.to_string()).collect();
            let addresses: Vec<String> = self.replicas.into_iter().filter_map(|replica| replica.grpc).collect();
            metadata.insert("replicas".to_owned(), ids.join(","));
            metadata.insert("replicas_grpc".to_owned(), addresses.join(","));
        }
        metadata.extend(self.found.map(|NamedNumber { name, value }| (name.to_owned(), value.to_string())));
        metadata.extend(self.partition.map(|number| ("partition".to_owned(), number.to_string())));

        let mut details = ErrorDetails::with_error_info(self.reason, DOMAIN, metadata);
        if self.retry_after.is_some() {
            details.set_retry_info(self.retry_after);
        }
        Status::with_error_details(self.code, self.message, details)
    }

    /// Converts the failure to a response on an append stream.
    pub fn into_append_failure(self) -> v1::AppendFailure {
        v1::AppendFailure {
            code: self.code.into(),
            message: self.message,
            reason: self.reason.to_owned(),
            leader: self.leader.as_ref().map(|leader| leader.id),
            leader_grpc: self.leader.and_then(|leader| leader.grpc).unwrap_or_default(),
            found: self.found.map(|found| found.value),
            retry_after_ms: self.retry_after.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}

impl From<Box<Failure>> for Status {
    fn from(failure: Box<Failure>) -> Self {
        failure.into_status()
    }
}

/// The status for a problem that a service reports.
pub fn from_problem(problem: &Problem) -> Status {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let (invalid, others): (Vec<_>, Vec<_>) = problem.extras().iter().partition(|(name, _)| *name == "errors");
    let metadata: HashMap<String, String> =
        others.into_iter().map(|(name, value)| (name.clone(), text(value))).collect();

    let mut details = ErrorDetails::with_error_info(problem.name(), DOMAIN, metadata);
    for error in invalid.into_iter().filter_map(|(_, errors)| errors.as_array()).flatten() {
        details.add_bad_request_violation(text(&error["path"]), text(&error["reason"]));
    }
    if let Some(pause) = problem.retry_after() {
        details.set_retry_info(Some(pause));
    }
    Status::with_error_details(problem.grpc_code(), problem.detail(), details)
}

fn classify(error: &LogError) -> (Code, &'static str) {
    match error {
        LogError::NotLeader { .. } => (Code::FailedPrecondition, "NOT_LEADER"),
        LogError::NotHosted { .. } => (Code::FailedPrecondition, "NOT_HOSTED"),
        LogError::Busy { .. } => (Code::ResourceExhausted, "BUSY"),
        LogError::Full { .. } => (Code::ResourceExhausted, "FULL"),
        LogError::OffsetMismatch { .. } => (Code::FailedPrecondition, "OFFSET_MISMATCH"),
        LogError::KeyMismatch { .. } => (Code::FailedPrecondition, "KEY_MISMATCH"),
        LogError::OutOfSequence { .. } => (Code::FailedPrecondition, "OUT_OF_SEQUENCE"),
        LogError::ProducerFenced { .. } => (Code::FailedPrecondition, "PRODUCER_FENCED"),
        LogError::AlreadyAppended { .. } => (Code::AlreadyExists, "ALREADY_APPENDED"),
        LogError::CursorFenced { .. } => (Code::FailedPrecondition, "CURSOR_FENCED"),
        LogError::TooMany { .. } => (Code::ResourceExhausted, "TOO_MANY"),
        LogError::UnknownOutcome(_) => (Code::Unknown, "UNKNOWN_OUTCOME"),
        LogError::Unavailable(_) => (Code::Unavailable, "UNAVAILABLE"),
        LogError::Stopped(_) => (Code::Unavailable, "HALTED"),
        LogError::UnknownTopic(_) => (Code::NotFound, "UNKNOWN_TOPIC"),
        LogError::TopicExists(_) => (Code::AlreadyExists, "TOPIC_EXISTS"),
        LogError::PartitionOutOfRange { .. } => (Code::InvalidArgument, "PARTITION_OUT_OF_RANGE"),
        LogError::RecordTooLarge { .. } => (Code::InvalidArgument, "RECORD_TOO_LARGE"),
        LogError::BatchTooLarge { .. } => (Code::InvalidArgument, "BATCH_TOO_LARGE"),
        LogError::OffsetOutOfRange { .. } => (Code::OutOfRange, "OFFSET_OUT_OF_RANGE"),
        LogError::Trimmed { .. } => (Code::OutOfRange, "TRIMMED"),
        LogError::Restored { .. } => (Code::OutOfRange, "RESTORED"),
        LogError::Invalid(_) => (Code::InvalidArgument, "INVALID_ARGUMENT"),
        // The request may have had an effect.
        _ => (Code::Unknown, "UNKNOWN_OUTCOME"),
    }
}
