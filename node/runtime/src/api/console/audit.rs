//! The page "Audit": sign-ins, changes by administrators, and refused requests.
use super::{format, page_request::PageRequest, search::Found, topics::Record};
use crate::{
    api::http::{ProblemKind, escaped},
    security::audit::{AuditRecord, Outcome, TOPIC},
};
use askama::Template;
use axum::response::Response;

#[derive(Template)]
#[template(path = "audit.html")]
struct Audit<'a> {
    /// The filter, as entered.
    text: &'a str,
    found: Found,
    /// The cluster has the topic of the audit log.
    exists: bool,
}

/// For the template. `None`: the record is invalid.
fn parse(record: &Record) -> Option<AuditRecord> {
    serde_json::from_str(record.value.as_deref()?).ok()
}

/// For the template: the filter for the records of a principal.
fn of_principal(name: &str) -> String {
    escaped(&format!("\"principal\":{}", serde_json::json!(name))).to_string()
}

pub(super) async fn page(request: PageRequest) -> Response {
    let text = request.query("text").unwrap_or_default();
    let page = match Found::search(&request, TOPIC, &["text"]).await {
        Err(error) if error.is(ProblemKind::UNKNOWN_TOPIC) => {
            Ok(Audit { text, found: Found::default(), exists: false })
        }
        found => found.map(|found| Audit { text, found, exists: true }),
    };
    request.show("Audit", page)
}
