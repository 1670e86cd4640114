//! The built-in kinds of HTTP errors (RFC 9457 problems), and the type with which a program defines its own. A kind maps the
//! name of an error, or of a service's refusal of a command, to an HTTP status, a gRPC code and a help page.
use crate::config::ConfigError;
use axum::http::StatusCode;
use tonic::Code;

/// A kind of problem: the HTTP status of the refusals with one name, and the page that explains them.
///
/// A refusal without a kind has the status 409.
///
/// ```
/// # use corduroy_runtime::{axum::http::StatusCode, http::ProblemKind};
/// const SOLD_OUT: ProblemKind =
///     ProblemKind::new("sold-out", StatusCode::GONE, "Sold out", "No seat is left.", "Choose another show.");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProblemKind {
    /// The name of the [`Refusal`](crate::service::Refusal), and the last part of `type` in a problem. Clients rely on it.
    pub name: &'static str,
    /// HTTP status, from 400 to 599.
    pub status: StatusCode,
    /// Short summary, the same for all problems of this kind.
    pub title: &'static str,
    /// Why the problem occurs.
    pub cause: &'static str,
    /// What the client can do.
    pub remedy: &'static str,
    pub(super) is_retryable: bool,
    pub(super) code: Code,
}

impl ProblemKind {
    /// Describes a kind. `name` consists of a-z, 0-9 and '-'.
    pub const fn new(
        name: &'static str,
        status: StatusCode,
        title: &'static str,
        cause: &'static str,
        remedy: &'static str,
    ) -> Self {
        let code = match status.as_u16() {
            400 | 413 | 422 => Code::InvalidArgument,
            401 => Code::Unauthenticated,
            403 => Code::PermissionDenied,
            404 => Code::NotFound,
            410 => Code::OutOfRange,
            412 => Code::Aborted,
            429 | 507 => Code::ResourceExhausted,
            500 => Code::Internal,
            503 => Code::Unavailable,
            504 => Code::Unknown,
            _ => Code::FailedPrecondition,
        };
        ProblemKind { name, status, title, cause, remedy, is_retryable: matches!(status.as_u16(), 503 | 507), code }
    }

    /// Tells clients to try again in a second (`Retry-After`), as for the statuses 503 and 507.
    pub const fn retryable(self) -> Self {
        ProblemKind { is_retryable: true, ..self }
    }

    /// Sets the code for gRPC clients. Default: the one that is closest to the HTTP status.
    pub const fn grpc_code(self, code: Code) -> Self {
        ProblemKind { code, ..self }
    }
}

/// The kinds of problems of a node: those of every node, and those of its program.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProblemKinds(pub(crate) Vec<ProblemKind>);

impl ProblemKinds {
    pub(crate) fn all(&self) -> impl Iterator<Item = &ProblemKind> {
        KINDS.iter().chain(&self.0)
    }

    pub(crate) fn find(&self, name: &str) -> Option<ProblemKind> {
        self.all().find(|kind| kind.name == name).copied()
    }

    /// Refuses kinds that are invalid, or that hide each other.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        for ProblemKind { name, status, .. } in &self.0 {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            if name.is_empty() || !name.bytes().all(is_allowed) {
                return Err(ConfigError::Http(format!(
                    "invalid name of a problem {name:?}: expected a-z, 0-9 and '-'"
                )));
            }
            if !(status.is_client_error() || status.is_server_error()) {
                return Err(ConfigError::Http(format!(
                    "problem {name:?} has the status {status}: expected 400 to 599"
                )));
            }
            if self.all().filter(|kind| kind.name == *name).count() > 1 {
                return Err(ConfigError::Http(format!(
                    "there is already a problem named {name:?}: choose another name"
                )));
            }
        }
        Ok(())
    }
}

const CHECK_ID: &str =
    "Check the id. To find what another node has just created, send the session token of that reply.";
const TRY_LATER: &str = "This request has changed nothing; an earlier one with the same idempotency key still may. \
                         Wait for the time in Retry-After, then retry with the same key.";

/// The kinds of problems that every node has.
#[rustfmt::skip]
impl ProblemKind {
    /// Malformed request.
    pub const MALFORMED: Self = Self::new("malformed", StatusCode::BAD_REQUEST, "Malformed request",
        "It is not valid JSON, a field is missing or has the wrong type, or a number, a date or an id is invalid.",
        "Correct the fields that the errors name. An id has 1 to 64 characters of A-Z a-z 0-9 . _ ~ -");

    /// Not signed in.
    pub const NOT_SIGNED_IN: Self = Self::new("not-signed-in", StatusCode::UNAUTHORIZED, "Not signed in",
        "The request has no valid token. It may be revoked or expired, or belong to another cluster.",
        "Send a token in the header Authorization: Bearer cdy_... An administrator makes one with `corduroy access token NAME --role reader`.");

    /// Not allowed.
    pub const NOT_ALLOWED: Self = Self::new("not-allowed", StatusCode::FORBIDDEN, "Not allowed",
        "The token is valid, but its rules do not allow this request.",
        "Ask an administrator for the right that the detail names. `corduroy access allow NAME RULE` adds one.");

    /// Cross-site request.
    pub const CROSS_SITE: Self = Self::new("cross-site", StatusCode::FORBIDDEN, "Cross-site request",
        "According to the browser, a page of another origin sent the request. Its user may not know.",
        "Send it from a page of this node, or from a program other than a browser.");

    /// Unknown host name.
    pub const UNKNOWN_HOST: Self = Self::new("unknown-host", StatusCode::MISDIRECTED_REQUEST, "Unknown host name",
        "The request names a host that is not this node. Malicious web pages whose name points to this machine do that (DNS rebinding).",
        "Use an IP address or localhost, or add the name to gateway.names in the configuration of the node.");

    /// Not found.
    pub const NOT_FOUND: Self = Self::new("not-found", StatusCode::NOT_FOUND, "Not found",
        "No route has this path, or nothing has this id.", "Check the id. /openapi.json lists all routes.");

    /// Unknown dead letter.
    pub const UNKNOWN_DEAD_LETTER: Self = Self::new("unknown-dead-letter", StatusCode::NOT_FOUND, "Unknown dead letter",
        "No dead letter of this partition has this id.", CHECK_ID);

    /// Unknown timer or effect.
    pub const UNKNOWN_TIMER: Self = Self::new("unknown-timer", StatusCode::NOT_FOUND, "Unknown timer",
        "No pending timer or effect has this id. It may have ended. A timer that repeats or is set again gets a new id.",
        "List the timers again. Pause the service to keep them from changing.");

    /// Unknown aggregate.
    pub const UNKNOWN_AGGREGATE: Self = Self::new("unknown-aggregate", StatusCode::NOT_FOUND, "Unknown aggregate",
        "The service has no events for this key, or had none at the requested time.",
        "Check the key and the time.");

    /// Unknown topic.
    pub const UNKNOWN_TOPIC: Self = Self::new("unknown-topic", StatusCode::NOT_FOUND, "Unknown topic", "No topic has this name.", CHECK_ID);

    /// Unknown consumer group.
    pub const UNKNOWN_GROUP: Self = Self::new("unknown-group", StatusCode::NOT_FOUND, "Unknown consumer group", "No group has this name.", "Check the name.");

    /// Unknown cursor.
    pub const UNKNOWN_CURSOR: Self = Self::new("unknown-cursor", StatusCode::NOT_FOUND, "Unknown cursor", "The partition has no cursor with this name.",
        "A new consumer chooses where to start. Its first commit creates the cursor.");

    /// Method not allowed.
    pub const METHOD_NOT_ALLOWED: Self = Self::new("method-not-allowed", StatusCode::METHOD_NOT_ALLOWED, "Method not allowed",
        "The path exists, but not with this method.", "Use a method that the Allow header lists.");

    /// The dead letter is already settled.
    pub const DEAD_LETTER_SETTLED: Self = Self::new("dead-letter-settled", StatusCode::CONFLICT, "The dead letter is already settled",
        "It was retried or discarded before.", "Nothing is left to do.");

    /// The event was read already.
    pub const EVENT_ALREADY_READ: Self = Self::new("event-already-read", StatusCode::CONFLICT, "The event was read already",
        "The service has passed this offset, so it cannot skip the event any more.",
        "Check the offset: `corduroy consumers` shows the next one. If the event has become a dead letter, discard that.");

    /// The group has members.
    pub const GROUP_NOT_EMPTY: Self = Self::new("group-not-empty", StatusCode::CONFLICT, "The group has members",
        "Their next commits would undo the change.", "Stop them, and wait until `corduroy groups list` shows the group as empty.");

    /// The condition of the append does not hold.
    pub const OFFSET_MISMATCH: Self = Self::new("offset-mismatch", StatusCode::CONFLICT, "The condition of the append does not hold",
        "Other records came first. `actual` is the end of the partition, or the offset of the key's last record.",
        "Nothing was appended. Read the newer records, and decide again.");

    /// These are not the next records of the producer.
    pub const OUT_OF_SEQUENCE: Self = Self::new("out-of-sequence", StatusCode::CONFLICT, "These are not the next records of the producer",
        "An earlier append has failed, only some of the records are repeated, other records have these numbers, or the partition has forgotten the producer after a day without appends.",
        "Nothing was appended. Continue with the sequence number `expected`.");

    /// The records are in the log already.
    pub const ALREADY_APPENDED: Self = Self::new("already-appended", StatusCode::CONFLICT, "The records are in the log already",
        "The partition has these sequence numbers, but no longer knows their offsets.",
        "If the request was repeated, continue as after a success. Otherwise nothing was appended: take a higher `epoch`.");

    /// Another process has taken over.
    pub const FENCED: Self = Self::new("fenced", StatusCode::CONFLICT, "Another process has taken over",
        "The producer has a higher epoch, or the cursor a higher fence: `current`.", "Stop, or take over with a higher one.");

    /// The offset is past the end.
    pub const OFFSET_OUT_OF_RANGE: Self = Self::new("offset-out-of-range", StatusCode::CONFLICT, "The offset is past the end",
        "It is wrong, the topic was created again, or the cluster was restored from a backup.",
        "Discard what you have read from the offset `end` on, and continue there.");

    /// Refused by the service.
    pub const REFUSED: Self = Self::new("refused", StatusCode::CONFLICT, "Refused by the service",
        "A service refused the request for a reason without a page of its own.", "See the fields reason and detail of the error.");

    /// The records are no longer kept.
    pub const NO_LONGER_KEPT: Self = Self::new("no-longer-kept", StatusCode::GONE, "The records are no longer kept",
        "The request needs records that were deleted, as the retention of their topic allows.", "Read from the offset `start` on, or ask for the current state.");

    /// Precondition failed.
    pub const PRECONDITION_FAILED: Self = Self::new("precondition-failed", StatusCode::PRECONDITION_FAILED, "Precondition failed",
        "The resource has changed: If-Match names another version.", "Read it again, then apply the change to the current version.");

    /// Request timeout.
    pub const TOO_SLOW: Self = Self::new("too-slow", StatusCode::REQUEST_TIMEOUT, "Request timeout",
        "The body did not arrive within 30 seconds.", "Nothing has changed. Send the request again without delay.");

    /// The request is too large.
    pub const TOO_LARGE: Self = Self::new("too-large", StatusCode::PAYLOAD_TOO_LARGE, "The request is too large",
        "A body has at most 1 MiB, and the events of a command at most a quarter of limits.batch. It had no effect.", "Split the request.");

    /// Unsupported Content-Encoding.
    pub const UNSUPPORTED_ENCODING: Self = Self::new("unsupported-encoding", StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported Content-Encoding",
        "The body of the request is compressed.", "Send it uncompressed, without the header Content-Encoding.");

    /// Invalid value.
    pub const RULE_VIOLATED: Self = Self::new("rule-violated", StatusCode::UNPROCESSABLE_ENTITY, "Invalid value",
        "The request is well-formed, but a value is not allowed, such as a negative amount.",
        "Correct the fields that the errors name.");

    /// The idempotency key is in use.
    pub const IDEMPOTENCY_MISMATCH: Self = Self::new("idempotency-mismatch", StatusCode::UNPROCESSABLE_ENTITY, "The idempotency key is in use",
        "A different request was sent with this key.", "Use a new key for each new request.");

    /// Too many requests.
    pub const RATE_LIMITED: Self = Self::new("rate-limited", StatusCode::TOO_MANY_REQUESTS, "Too many requests",
        "The caller exceeded its rate, or has too many idempotency keys (idempotency.quota).",
        TRY_LATER);

    /// Internal error of the service.
    pub const FAULT: Self = Self::new("fault", StatusCode::INTERNAL_SERVER_ERROR, "Internal error of the service",
        "This is a defect. The request has not changed anything yet. It is stored as a dead letter, and takes effect if that is retried.",
        "Tell an operator, who can retry the dead letter after the defect is fixed. Repeat the request only with the same \
         idempotency key, which then returns its result.");

    /// A partition has no leader.
    pub const NO_QUORUM: Self = Self::new("no-quorum", StatusCode::SERVICE_UNAVAILABLE, "A partition has no leader",
        "A majority of its nodes is unreachable, or a new leader is being elected.", TRY_LATER);

    /// The cluster is held: it was restored from a backup, and no operator has resumed it yet.
    pub const CLUSTER_HELD: Self = Self::new("cluster-held", StatusCode::SERVICE_UNAVAILABLE, "The cluster is held",
        "It was restored from a backup. Reads work, but services execute nothing until an operator has checked it.",
        "This request has changed nothing. Ask an operator to resume the cluster, and then repeat it.");

    /// An operator has paused the service.
    pub const SERVICE_PAUSED: Self = Self::new("service-paused", StatusCode::SERVICE_UNAVAILABLE, "The service is paused",
        "An operator has paused it. Reads work, but it executes no commands.",
        "This request has changed nothing; an earlier one with the same idempotency key may have. Ask an operator to run \
         `corduroy services resume NAME`. Then retry with the same key.");

    /// Overloaded.
    pub const OVERLOADED: Self = Self::new("overloaded", StatusCode::SERVICE_UNAVAILABLE, "Overloaded",
        "The queue of the node is full.", TRY_LATER).grpc_code(Code::ResourceExhausted);

    /// The disks are full.
    pub const DISK_FULL: Self = Self::new("disk-full", StatusCode::INSUFFICIENT_STORAGE, "The disks are full",
        "The nodes that store this data have too little free space. Reads still work.",
        "This request has changed nothing; an earlier one with the same idempotency key still may. Free space on the disks \
         that the detail names. Then retry with the same key.");

    /// Outcome unknown.
    pub const OUTCOME_UNKNOWN: Self = Self::new("outcome-unknown", StatusCode::GATEWAY_TIMEOUT, "Outcome unknown",
        "The request timed out. It may have taken effect, or still may.",
        "Retry with the same idempotency key to get the result. The request takes effect at most once.");
}

/// All of these, in the order of the documentation.
const KINDS: &[ProblemKind] = &[
    ProblemKind::MALFORMED,
    ProblemKind::NOT_SIGNED_IN,
    ProblemKind::NOT_ALLOWED,
    ProblemKind::CROSS_SITE,
    ProblemKind::UNKNOWN_HOST,
    ProblemKind::NOT_FOUND,
    ProblemKind::UNKNOWN_DEAD_LETTER,
    ProblemKind::UNKNOWN_TIMER,
    ProblemKind::UNKNOWN_AGGREGATE,
    ProblemKind::UNKNOWN_TOPIC,
    ProblemKind::UNKNOWN_GROUP,
    ProblemKind::UNKNOWN_CURSOR,
    ProblemKind::METHOD_NOT_ALLOWED,
    ProblemKind::DEAD_LETTER_SETTLED,
    ProblemKind::EVENT_ALREADY_READ,
    ProblemKind::GROUP_NOT_EMPTY,
    ProblemKind::OFFSET_MISMATCH,
    ProblemKind::OUT_OF_SEQUENCE,
    ProblemKind::ALREADY_APPENDED,
    ProblemKind::FENCED,
    ProblemKind::OFFSET_OUT_OF_RANGE,
    ProblemKind::REFUSED,
    ProblemKind::NO_LONGER_KEPT,
    ProblemKind::PRECONDITION_FAILED,
    ProblemKind::TOO_SLOW,
    ProblemKind::TOO_LARGE,
    ProblemKind::UNSUPPORTED_ENCODING,
    ProblemKind::RULE_VIOLATED,
    ProblemKind::IDEMPOTENCY_MISMATCH,
    ProblemKind::RATE_LIMITED,
    ProblemKind::FAULT,
    ProblemKind::NO_QUORUM,
    ProblemKind::CLUSTER_HELD,
    ProblemKind::SERVICE_PAUSED,
    ProblemKind::OVERLOADED,
    ProblemKind::DISK_FULL,
    ProblemKind::OUTCOME_UNKNOWN,
];
