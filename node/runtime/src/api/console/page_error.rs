//! The error of a JSON route, shown instead of a page or as the result of a form.
use crate::api::http::{ProblemKind, problem};
use askama::Template;
use axum::http::{HeaderMap, StatusCode, header};
use serde::Deserialize;

/// A failed call of a JSON route, and the section that shows it.
#[derive(Debug, Template)]
#[template(path = "page_error.html")]
pub struct PageError {
    /// Status of the response.
    pub status: StatusCode,
    /// A retry may succeed: the response has a `Retry-After` header.
    pub is_temporary: bool,
    problem: Problem,
}

/// The body of an error response.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Problem {
    #[serde(rename = "type")]
    kind: String,
    title: String,
    detail: String,
    /// The name of a service's refusal, if no `ProblemKind` is registered for that name.
    reason: serde_json::Value,
}

impl PageError {
    /// Reads the response of a failed call.
    pub fn from_response(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let problem = serde_json::from_slice(body).unwrap_or_else(|_| Problem {
            title: "Unexpected response from this node".into(),
            detail: String::from_utf8_lossy(body).into_owned(),
            ..Problem::default()
        });
        PageError { status, is_temporary: headers.contains_key(header::RETRY_AFTER), problem }
    }

    /// The error for a successful response with other data than the page expects. This is a defect, and is logged as an error.
    pub fn unreadable(error: &serde_json::Error) -> Self {
        tracing::error!(%error, "a page of the console cannot read the response of a route");
        let title = "Unexpected data from this node".into();
        let problem = Problem { title, detail: error.to_string(), ..Problem::default() };
        PageError { status: StatusCode::INTERNAL_SERVER_ERROR, is_temporary: false, problem }
    }

    /// The error for an invalid field of a form.
    pub(super) fn invalid(detail: String) -> Self {
        let problem = Problem { title: "Invalid input".into(), detail, ..Problem::default() };
        PageError { status: StatusCode::BAD_REQUEST, is_temporary: false, problem }
    }

    /// Whether the route exists, but found nothing with the requested id.
    pub fn is_unknown(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && !self.is(ProblemKind::NOT_FOUND)
    }

    /// Whether the problem is of this kind.
    pub fn is(&self, kind: ProblemKind) -> bool {
        self.name() == kind.name
    }

    fn name(&self) -> &str {
        match self.problem.kind.strip_prefix(problem::PATH).unwrap_or_default() {
            "refused" | "not-found" if self.problem.reason.is_string() => {
                self.problem.reason.as_str().unwrap_or_default()
            }
            name => name,
        }
    }
}
