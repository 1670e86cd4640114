//! HTTP errors as problem details (RFC 9457).
//!
//! - `kinds`: the list of all problems.
mod kinds;

pub use kinds::KINDS;

use crate::{
    access::{AccessDenied, NotSignedIn},
    client::CommandError,
    service::Refusal,
};
use axum::{
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header},
    response::{Html, IntoResponse, Response},
};
use corduroy_log::error::LogError;
use corduroy_proto::runtime::extra;
use kinds::Kind;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::{fmt, time::Duration};

/// Seconds after which a request can be retried by default. Elections are over by then.
const RETRY_AFTER: u64 = 1;
/// Maximum length of the reason why a field is refused. Bytes.
const MAX_REASON: usize = 500;

/// An error response: its kind, an explanation, and further fields.
#[derive(Debug)]
pub struct Problem(Box<Inner>);

#[derive(Debug)]
struct Inner {
    kind: &'static Kind,
    detail: String,
    instance: Option<String>,
    key: Option<String>,
    extras: Map<String, Value>,
    /// Seconds until the request can be retried.
    retry: Option<u64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Body<'a> {
    r#type: String,
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_key: Option<&'a str>,
    #[serde(flatten)]
    extras: &'a Map<String, Value>,
}

impl Problem {
    /// Creates a problem of the kind `name`. A name without a kind becomes `refused`, with the name as `reason`.
    pub fn new(name: &str, detail: impl Into<String>) -> Self {
        let kind = Kind::named(name);
        let retry = matches!(kind.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE);
        let retry = retry || name == "order-busy";
        let retry = retry.then_some(RETRY_AFTER);
        let (detail, instance, key) = (detail.into(), None, None);
        let problem = Problem(Box::new(Inner { kind, detail, instance, key, extras: Map::new(), retry }));
        if kind.name == name { problem } else { problem.with("reason", name) }
    }

    /// The value at `path` cannot be parsed. `path` names a field or a parameter.
    pub fn malformed(path: &str, reason: impl Into<String>) -> Self {
        Problem::at("malformed", path, reason.into())
    }

    /// The value at `path` is not allowed.
    pub fn rule(path: &str, reason: impl Into<String>) -> Self {
        Problem::at("rule-violated", path, reason.into())
    }

    fn at(name: &str, path: &str, mut reason: String) -> Self {
        // The reason may quote a value of the request, which can have a megabyte.
        reason.truncate(reason.floor_char_boundary(MAX_REASON));
        let detail = if path.is_empty() { reason.clone() } else { format!("{path}: {reason}") };
        Problem::new(name, detail).with("errors", json!([{ "path": path, "reason": reason }]))
    }

    /// Nothing of the type `what` has this id.
    pub fn unknown(what: &str, id: &str) -> Self {
        Problem::new(&format!("unknown-{what}"), format!("{what} {id} does not exist")).with("id", id)
    }

    /// The answer of a service lacks something that it always has. `what` names it. This is a bug.
    pub fn defect(what: &str) -> Self {
        tracing::error!(what, "invalid answer of a service");
        Problem::new("fault", format!("the answer of the service lacks {what}"))
    }

    /// The service refused the request.
    pub fn of_refusal(refusal: &Refusal) -> Self {
        let texts = |wanted: &str| {
            refusal.extras().find_map(|(name, value)| match value {
                extra::Value::Text(text) if name == wanted => Some(text.clone()),
                _ => None,
            })
        };
        if let (true, Some(path)) = (matches!(refusal.name(), "rule-violated" | "malformed"), texts("path")) {
            let reason = texts("reason").unwrap_or_else(|| refusal.detail().to_owned());
            return Problem::at(refusal.name(), &path, reason);
        }
        refusal.extras().fold(Problem::new(refusal.name(), refusal.detail()), |problem, (name, value)| match value {
            extra::Value::Text(text) => problem.with(name, text.as_str()),
            extra::Value::Number(number) => problem.with(name, *number),
            extra::Value::Flag(flag) => problem.with(name, *flag),
        })
    }

    /// A command to `partition` has failed.
    pub fn of_command(error: &CommandError, partition: &str) -> Self {
        match error {
            CommandError::Refused(refusal) => Problem::of_refusal(&refusal.value),
            CommandError::Mismatch => {
                Problem::new("idempotency-mismatch", "a different request was sent with this idempotency key")
            }
            CommandError::Busy(why) => Problem::new("overloaded", why).with("partition", partition),
            CommandError::Full(why) => Problem::new("disk-full", why).with("partition", partition),
            CommandError::Quota(why, after) => {
                Problem::new("rate-limited", why).with("partition", partition).with_retry_after(*after)
            }
            CommandError::NoQuorum(why) => Problem::new("no-quorum", why).with("partition", partition),
            CommandError::NoService(_) => Problem::new("no-quorum", error.to_string()).with("partition", partition),
            CommandError::Unknown(why) => Problem::new("outcome-unknown", why).with("partition", partition),
        }
    }

    /// Whether the problem is of this kind.
    pub fn is(&self, kind: &str) -> bool {
        self.0.kind.name == kind
    }

    /// Whether the problem is of this kind and has no field named `extra`.
    pub fn is_without(&self, kind: &str, extra: &str) -> bool {
        self.is(kind) && !self.0.extras.contains_key(extra)
    }

    /// A query to `partition` has failed.
    pub fn of_read(error: &LogError, partition: &str) -> Self {
        let problem = match error {
            LogError::Trimmed { start, .. } => Problem::new("no-longer-kept", error.to_string()).with("start", *start),
            _ => Problem::new("no-quorum", error.to_string()),
        };
        problem.with("partition", partition)
    }

    /// Adds a field. A field named `status` becomes `orderStatus`, because `status` is the HTTP status.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        let name = if name == "status" { "orderStatus" } else { name };
        self.0.extras.insert(name.to_owned(), value.into());
        self
    }

    /// Sets the time after which the request can be retried.
    fn with_retry_after(mut self, after: Duration) -> Self {
        self.0.retry = Some(after.as_secs().max(RETRY_AFTER));
        self
    }

    /// Renames fields in the errors: a path that starts with `service`, the name in the service, then starts with
    /// `request`, the name in the HTTP request.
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

    /// The problem of a request of which other parts may have been executed.
    pub(super) fn executed_in_part(mut self) -> Self {
        if matches!(self.name(), "rate-limited" | "overloaded" | "no-quorum" | "disk-full") {
            self.0.detail = format!("the request may have been executed in part: {}", self.0.detail);
            (self.0.kind, self.0.retry) = (Kind::named("outcome-unknown"), None);
        }
        self
    }

    /// Adds the path and the idempotency key of the request.
    pub fn with_request(mut self, path: &str, key: Option<&str>) -> Self {
        self.0.instance = Some(path.to_owned());
        self.0.key = key.map(str::to_owned);
        self
    }

    /// The name of its kind, such as `out-of-stock`.
    pub fn name(&self) -> &'static str {
        self.0.kind.name
    }

    /// What is wrong with this request.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The further fields.
    pub fn extras(&self) -> &Map<String, Value> {
        &self.0.extras
    }

    /// The time after which the request can be retried.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry.map(Duration::from_secs)
    }
}

impl From<NotSignedIn> for Problem {
    fn from(reason: NotSignedIn) -> Self {
        let name = if reason == NotSignedIn::Unavailable { "no-quorum" } else { "not-signed-in" };
        Problem::new(name, reason.to_string())
    }
}

impl From<AccessDenied> for Problem {
    fn from(denied: AccessDenied) -> Self {
        Problem::new("not-allowed", denied.to_string())
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.kind.name, self.0.detail)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Inner { kind, detail, instance, key, extras, retry } = *self.0;
        let body = Body {
            r#type: format!("/problems/{}", kind.name),
            title: kind.title,
            status: kind.status.as_u16(),
            detail: &detail,
            instance: instance.as_deref(),
            idempotency_key: key.as_deref(),
            extras: &extras,
        };
        // Serializing cannot fail: the maps have text keys.
        let body = serde_json::to_vec(&body).unwrap_or_default();
        let media = HeaderValue::from_static("application/problem+json");
        let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, media)]);
        if let Some(seconds) = retry {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if kind.status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        if kind.name == "not-signed-in" {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        (kind.status, headers, body).into_response()
    }
}

/// The HTML page that explains a kind of problem. `None`: there is no such kind.
pub fn page(name: &str) -> Option<Html<String>> {
    let Kind { name, status, title, cause, remedy } = kinds::find(name)?;
    Some(Html(format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{name}</title></head>\n<body>\n\
         <h1>{title}</h1>\n<p><code>{name}</code>, status {}</p>\n<h2>Cause</h2>\n<p>{cause}</p>\n\
         <h2>Remedy</h2>\n<p>{remedy}</p>\n</body></html>\n",
        status.as_u16()
    )))
}

/// 404: no route has this path.
pub async fn not_found(uri: Uri) -> Response {
    let detail = format!("no route has the path {}; try /, /livez, /readyz?verbose or /metrics", uri.path());
    Problem::new("not-found", detail).with("id", uri.path()).with_request(uri.path(), None).into_response()
}

/// 405: the path does not support this method.
pub async fn method_not_allowed(method: Method, uri: Uri) -> Response {
    let detail = format!("{} does not support {method}", uri.path());
    Problem::new("method-not-allowed", detail).with_request(uri.path(), None).into_response()
}

#[cfg(test)]
mod tests;
