//! HTTP errors as problem details (RFC 9457), and the conversions from errors of the log and from refusals (the named errors
//! with which a service rejects a command).
//!
//! - `kinds`: the list of all problems.
mod kinds;

pub use kinds::ProblemKind;
pub(crate) use kinds::ProblemKinds;

use super::html;
use crate::{
    api::entrance::RequestError,
    engine::{calls::CommandError, people::PeopleError},
    program,
    security::access::{AccessDenied, NotSignedIn},
    service::Refusal,
};
use axum::{
    Extension,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use corduroy_log::{LogError, PEOPLE_TOPIC};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::{fmt, time::Duration};
use tonic::Code;

/// Start of the path of the page about a kind of problem. The path is the `type` of the problem.
pub(crate) const PATH: &str = "/_corduroy/problems/";
/// The fields that every problem has.
const FIELDS: [&str; 6] = ["type", "title", "status", "detail", "instance", "idempotencyKey"];
/// Seconds after which a request can be retried by default. Elections are over by then.
const RETRY_AFTER: u64 = 1;
/// Maximum bytes of the reason why a field is refused.
const MAX_REASON: usize = 500;

/// An error response: its [`ProblemKind`], an explanation, and further fields.
#[derive(Clone, Debug)]
pub struct Problem(Box<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    name: String,
    /// For a kind that the program defines, this is a default until [`Problem::with_kinds`] looks the name up.
    kind: ProblemKind,
    detail: String,
    instance: Option<String>,
    key: Option<String>,
    extras: Map<String, Value>,
    /// Seconds until the request can be retried, if that is not the default of its kind.
    retry: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Problem")]
pub(crate) struct Body<'a> {
    r#type: String,
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    #[serde(flatten)]
    extras: &'a Map<String, Value>,
}

impl Problem {
    /// The media type of the response.
    pub(crate) const MEDIA: &str = "application/problem+json";

    /// Creates a problem of one of the kinds that every node has, or of one of your own.
    ///
    /// ```
    /// # use corduroy_runtime::http::{Problem, ProblemKind};
    /// let problem = Problem::new(ProblemKind::NOT_ALLOWED, "this seat belongs to another customer").with("seat", 17);
    /// assert!(problem.is(ProblemKind::NOT_ALLOWED) && !problem.is_temporary());
    /// ```
    pub fn new(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Problem(Box::new(Inner {
            name: kind.name.to_owned(),
            kind,
            detail: detail.into(),
            instance: None,
            key: None,
            extras: Map::new(),
            retry: None,
        }))
    }

    /// Creates a problem by name. If no kind has this name, the problem gets the kind `default`, and the name as its `reason`.
    fn named(name: &str, default: ProblemKind, detail: impl Into<String>) -> Self {
        let mut problem = Problem::new(ProblemKinds::default().find(name).unwrap_or(default), detail);
        name.clone_into(&mut problem.0.name);
        problem
    }

    /// Looks up the kind of the problem again, including the kinds of the program.
    pub(crate) fn with_kinds(mut self, kinds: &ProblemKinds) -> Self {
        self.0.kind = kinds.find(&self.0.name).unwrap_or(self.0.kind);
        self
    }

    /// The value at `path` cannot be parsed. `path` names a field or a parameter.
    pub fn malformed(path: &str, reason: impl Into<String>) -> Self {
        Problem::at(ProblemKind::MALFORMED, path, reason.into())
    }

    /// The value at `path` is not allowed.
    pub fn rule(path: &str, reason: impl Into<String>) -> Self {
        Problem::at(ProblemKind::RULE_VIOLATED, path, reason.into())
    }

    fn at(kind: ProblemKind, path: &str, mut reason: String) -> Self {
        // The reason may quote a value of the request, which can have a megabyte.
        reason.truncate(reason.floor_char_boundary(MAX_REASON));
        let detail = if path.is_empty() { reason.clone() } else { format!("{path}: {reason}") };
        Problem::new(kind, detail).with("errors", json!([{ "path": path, "reason": reason }]))
    }

    /// Status 404: there is no `what` with this id. The name of the problem is `unknown-{what}`, such as `unknown-topic`.
    pub fn unknown(what: &str, id: &str) -> Self {
        Problem::named(&format!("unknown-{what}"), ProblemKind::NOT_FOUND, format!("{what} {id} does not exist"))
            .with("id", id)
    }

    /// The program has a bug: status 500. The text is also logged as an error.
    pub fn bug(detail: impl Into<String>) -> Self {
        let detail = detail.into();
        tracing::error!("{detail}");
        Problem::new(ProblemKind::FAULT, detail)
    }

    /// The service refused the request.
    pub(crate) fn of_refusal(refusal: &Refusal) -> Self {
        let problem = Problem::named(refusal.name(), ProblemKind::REFUSED, refusal.detail());
        let fields = refusal.fields();

        let is_about_field = problem.is(ProblemKind::RULE_VIOLATED) || problem.is(ProblemKind::MALFORMED);
        if let Some(path) = fields.get("path").and_then(Value::as_str).filter(|_| is_about_field) {
            let reason = fields.get("reason").and_then(Value::as_str).unwrap_or(refusal.detail());
            return Problem::at(problem.0.kind, path, reason.to_owned());
        }

        fields.into_iter().fold(problem, |problem, (name, value)| problem.with(&name, value))
    }

    /// A command to `partition` has failed.
    pub fn of_command(error: &CommandError, partition: &str) -> Self {
        match error {
            CommandError::Refused(refusal) => Problem::of_refusal(&refusal.value),
            CommandError::Mismatch => Problem::new(
                ProblemKind::IDEMPOTENCY_MISMATCH,
                "a different request was sent with this idempotency key",
            ),
            CommandError::Busy(why) => Problem::new(ProblemKind::OVERLOADED, why).with("partition", partition),
            CommandError::Full(why) => Problem::new(ProblemKind::DISK_FULL, why).with("partition", partition),
            CommandError::Quota(why, after) => {
                Problem::new(ProblemKind::RATE_LIMITED, why).with("partition", partition).with_retry_after(*after)
            }
            CommandError::Held => {
                Problem::new(ProblemKind::CLUSTER_HELD, error.to_string()).with("partition", partition)
            }
            CommandError::Paused(_) => {
                Problem::new(ProblemKind::SERVICE_PAUSED, error.to_string()).with("partition", partition)
            }
            CommandError::NoQuorum(why) => Problem::new(ProblemKind::NO_QUORUM, why).with("partition", partition),
            CommandError::NoService(_) => {
                Problem::new(ProblemKind::NO_QUORUM, error.to_string()).with("partition", partition)
            }
            CommandError::Unknown(why) => Problem::new(ProblemKind::OUTCOME_UNKNOWN, why).with("partition", partition),
        }
    }

    /// Whether the problem is of this kind.
    pub fn is(&self, kind: ProblemKind) -> bool {
        self.0.name == kind.name
    }

    /// A query to `partition` has failed.
    pub fn of_read(error: &LogError, partition: &str) -> Self {
        let problem = match error {
            LogError::Trimmed { start, .. } => {
                Problem::new(ProblemKind::NO_LONGER_KEPT, error.to_string()).with("start", *start)
            }
            _ => Problem::new(ProblemKind::NO_QUORUM, error.to_string()),
        };
        problem.with("partition", partition)
    }

    /// Adds a field. If its name is that of a standard field, it gets the suffix `Value`: `status` becomes `statusValue`.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        let suffix = if FIELDS.contains(&name) { "Value" } else { "" };
        self.0.extras.insert(format!("{name}{suffix}"), value.into());
        self
    }

    /// Sets the time after which the request can be retried.
    fn with_retry_after(mut self, after: Duration) -> Self {
        self.0.retry = Some(after.as_secs().max(RETRY_AFTER));
        self
    }

    /// Translates field names in `errors` from those of the service to those of the HTTP request: replaces the prefix `service`
    /// of a path by `request`.
    pub fn with_renamed_path(mut self, service: &str, request: &str) -> Self {
        let errors = self.0.extras.get_mut("errors").and_then(Value::as_array_mut);
        let paths = errors.into_iter().flatten().filter_map(|error| error.get_mut("path"));
        for path in paths {
            if let Some(rest) = path.as_str().and_then(|path| path.strip_prefix(service)) {
                let renamed = format!("{request}{rest}");
                self.0.detail = self.0.detail.replacen(&format!("{service}{rest}"), &renamed, 1);
                *path = Value::String(renamed);
            }
        }
        self
    }

    /// For a request of which other commands may have taken effect: turns a problem that promises "no effect" into `outcome-unknown`.
    pub(crate) fn executed_in_part(mut self) -> Self {
        let without_effect = [
            ProblemKind::RATE_LIMITED,
            ProblemKind::OVERLOADED,
            ProblemKind::NO_QUORUM,
            ProblemKind::SERVICE_PAUSED,
            ProblemKind::DISK_FULL,
        ];
        if without_effect.into_iter().any(|kind| self.is(kind)) {
            let detail = format!("the request may have been executed in part: {}", self.0.detail);
            let unknown = Problem::new(ProblemKind::OUTCOME_UNKNOWN, detail);
            *self.0 = Inner { extras: std::mem::take(&mut self.0.extras), ..*unknown.0 };
        }
        self
    }

    /// Adds the path and the idempotency key of the request.
    pub(crate) fn with_request(mut self, path: &str, key: Option<&str>) -> Self {
        self.0.instance = Some(path.to_owned());
        self.0.key = key.map(str::to_owned);
        self
    }

    /// The name of the problem, such as `no-quorum`.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The code for gRPC clients.
    pub(crate) fn grpc_code(&self) -> Code {
        self.0.kind.code
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.0.kind.status
    }

    /// What is wrong with this request.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The further fields.
    pub fn extras(&self) -> &Map<String, Value> {
        &self.0.extras
    }

    /// Whether the same request may succeed later, or has an unknown outcome. Other problems are final answers.
    pub fn is_temporary(&self) -> bool {
        self.retry_after().is_some() || self.is(ProblemKind::OUTCOME_UNKNOWN)
    }

    /// The time after which the request can be retried.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry.or(self.0.kind.is_retryable.then_some(RETRY_AFTER)).map(Duration::from_secs)
    }
}

impl From<NotSignedIn> for Problem {
    fn from(reason: NotSignedIn) -> Self {
        let kind = match reason {
            NotSignedIn::Unavailable => ProblemKind::NO_QUORUM,
            NotSignedIn::OverQuota => ProblemKind::OVERLOADED,
            _ => ProblemKind::NOT_SIGNED_IN,
        };
        Problem::new(kind, reason.to_string())
    }
}

impl From<LogError> for Problem {
    fn from(error: LogError) -> Self {
        let new = |kind| Problem::new(kind, error.to_string());
        match &error {
            LogError::UnknownTopic(topic) => Problem::unknown("topic", topic),
            LogError::PartitionOutOfRange { .. } => new(ProblemKind::UNKNOWN_TOPIC),
            LogError::TopicExists(_) => Problem::rule("name", error.to_string()),
            LogError::Invalid(_) | LogError::TooMany { .. } => Problem::rule("", error.to_string()),
            LogError::RecordTooLarge { .. } | LogError::BatchTooLarge { .. } => new(ProblemKind::TOO_LARGE),
            LogError::OffsetMismatch { actual, .. } => new(ProblemKind::OFFSET_MISMATCH).with("actual", *actual),
            LogError::KeyMismatch { actual, .. } => new(ProblemKind::OFFSET_MISMATCH).with("actual", *actual),
            // The texts of the log have the id of the producer, but an HTTP client knows only its name.
            LogError::OutOfSequence { partition, sequence, expected, .. } => {
                let detail = format!("{partition} expects sequence {expected} of this producer, not {sequence}");
                Problem::new(ProblemKind::OUT_OF_SEQUENCE, detail).with("expected", *expected)
            }
            LogError::AlreadyAppended { partition, sequence, .. } => {
                let detail = format!("{partition} already has sequence {sequence} of this producer");
                Problem::new(ProblemKind::ALREADY_APPENDED, detail)
            }
            LogError::ProducerFenced { partition, epoch, current, .. } => {
                let detail = format!("{partition} has epoch {current} of this producer, and the append has {epoch}");
                Problem::new(ProblemKind::FENCED, detail).with("current", *current)
            }
            LogError::CursorFenced { current, .. } => new(ProblemKind::FENCED).with("current", *current),
            LogError::OffsetOutOfRange { end, .. } | LogError::Restored { end, .. } => {
                new(ProblemKind::OFFSET_OUT_OF_RANGE).with("end", *end)
            }
            LogError::Trimmed { start, .. } => new(ProblemKind::NO_LONGER_KEPT).with("start", *start),
            LogError::Busy { .. } => new(ProblemKind::OVERLOADED),
            LogError::Full { .. } => new(ProblemKind::DISK_FULL),
            LogError::NotLeader { .. }
            | LogError::NotHosted { .. }
            | LogError::Unavailable(_)
            | LogError::Stopped(_) => new(ProblemKind::NO_QUORUM),
            _ => new(ProblemKind::OUTCOME_UNKNOWN),
        }
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Denied(denied) => denied.into(),
            RequestError::Log(error) => error.into(),
            RequestError::TopicReplaced(_) => {
                Problem::new(ProblemKind::OFFSET_OUT_OF_RANGE, error.to_string()).with("end", 0)
            }
        }
    }
}

impl From<PeopleError> for Problem {
    fn from(error: PeopleError) -> Self {
        let detail = error.to_string();
        match error {
            PeopleError::InvalidId(_) => Problem::rule("", detail),
            PeopleError::Forgotten(id) => {
                Problem::named("person-forgotten", ProblemKind::REFUSED, detail).with("id", id)
            }
            PeopleError::NoKey(_) | PeopleError::Invalid(_) => Problem::bug(detail),
            PeopleError::Unavailable(_) => Problem::new(ProblemKind::NO_QUORUM, detail).with("partition", PEOPLE_TOPIC),
            PeopleError::Command(error) => Problem::of_command(&error, PEOPLE_TOPIC),
        }
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Problem::of_refusal(&refusal)
    }
}

impl From<AccessDenied> for Problem {
    fn from(denied: AccessDenied) -> Self {
        match &denied.rule {
            Some(rule) => Problem::new(ProblemKind::NOT_ALLOWED, denied.to_string()).with("rule", rule.as_str()),
            None => NotSignedIn::Unavailable.into(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.name, self.0.detail)
    }
}

impl std::error::Error for Problem {}

/// The response has the problem in its extensions.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Inner { name, kind, detail, instance, key, extras, .. } = &*self.0;
        let body = Body {
            r#type: format!("{PATH}{}", kind.name),
            reason: Some(name.as_str()).filter(|name| *name != kind.name && !extras.contains_key("reason")),
            title: kind.title,
            status: kind.status.as_u16(),
            detail,
            instance: instance.as_deref(),
            idempotency_key: key.as_deref(),
            extras,
        };
        // Serializing cannot fail: the maps have text keys.
        let body = serde_json::to_vec(&body).unwrap_or_default();

        let media = HeaderValue::from_static(Problem::MEDIA);
        let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, media)]);
        if let Some(pause) = self.retry_after() {
            headers.insert(header::RETRY_AFTER, pause.as_secs().into());
        }
        if self.is(ProblemKind::UNSUPPORTED_ENCODING) {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        if self.is(ProblemKind::NOT_SIGNED_IN) {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }

        (kind.status, headers, Extension(self), body).into_response()
    }
}

/// The HTML page that explains a kind of problem.
pub(crate) fn page(kind: &ProblemKind) -> String {
    let [name, title, cause, remedy] =
        [kind.name, kind.title, kind.cause, kind.remedy].map(|text| html(&program::in_hints(text)));
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{name}</title></head>\n<body>\n\
         <h1>{title}</h1>\n<p><code>{name}</code>, status {}</p>\n<h2>Cause</h2>\n<p>{cause}</p>\n\
         <h2>Remedy</h2>\n<p>{remedy}</p>\n</body></html>\n",
        kind.status.as_u16()
    )
}

#[cfg(test)]
mod tests;
