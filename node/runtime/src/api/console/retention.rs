//! The form that changes the retention of a topic. It asks for confirmation if records are deleted, as `topics alter` does.
use super::{
    PageError,
    page_request::{FormToken, PageRequest, field},
    topics::{self, number_field},
};
use crate::{api::http::escaped, security::access::Right};
use askama::Template;
use axum::{body::Bytes, extract::Path, response::Response};
use serde::Deserialize;
use serde_json::json;

/// A choice beside a number.
pub(super) struct Unit {
    pub(super) name: &'static str,
    factor: u64,
}

/// The largest first. The factor of the last one is 1.
const AGE_UNITS: &[Unit] = &[
    Unit { name: "days", factor: 86_400 },
    Unit { name: "hours", factor: 3600 },
    Unit { name: "minutes", factor: 60 },
    Unit { name: "seconds", factor: 1 },
];
const SIZE_UNITS: &[Unit] = &[
    Unit { name: "GB", factor: 1_000_000_000 },
    Unit { name: "MB", factor: 1_000_000 },
    Unit { name: "bytes", factor: 1 },
];

/// The form, with the present limits of a topic.
pub(super) struct RetentionForm {
    pub(super) form_token: FormToken,
    pub(super) limits: [LimitField; 2],
}

/// A number and its unit.
pub(super) struct LimitField {
    pub(super) label: &'static str,
    pub(super) name: &'static str,
    /// Empty: no limit.
    pub(super) number: String,
    pub(super) unit: &'static str,
    pub(super) units: &'static [Unit],
}

impl RetentionForm {
    /// `None`: the principal cannot change the retention of this topic.
    pub(super) fn new(request: &PageRequest, topic: &str) -> Option<Self> {
        let retention = request.changeable_retention(topic).filter(|_| request.has(Right::Admin))?;
        let age = LimitField::new("Keep for", "age", retention.age.map(|age| age.as_secs()), AGE_UNITS);
        let size = LimitField::new("Keep the newest", "size", retention.bytes, SIZE_UNITS);
        Some(RetentionForm { form_token: request.form_token(), limits: [age, size] })
    }
}

impl LimitField {
    /// Shows a limit in its largest whole unit, so that a field that is not edited keeps its value.
    fn new(label: &'static str, name: &'static str, limit: Option<u64>, units: &'static [Unit]) -> Self {
        let unit = units.iter().find(|unit| limit.unwrap_or(0).is_multiple_of(unit.factor));
        let unit = unit.expect("the last factor is 1");
        let number = limit.map(|limit| (limit / unit.factor).to_string()).unwrap_or_default();
        LimitField { label, name, number, unit: unit.name, units }
    }
}

/// The limit in a submitted form, in the smallest unit. `None`: there is no limit.
fn limit_of(form: &[u8], name: &str, units: &[Unit]) -> Result<Option<u64>, PageError> {
    let chosen = field(form, &format!("{name}-unit"));
    let unit = units.iter().find(|unit| unit.name == chosen);
    let unit = unit.ok_or_else(|| PageError::invalid(format!("{name}: unknown unit {chosen:?}")))?;
    number_field(form, name, unit.factor)
}

/// The response of the route that changes a retention.
#[derive(Deserialize)]
struct Change {
    consequences: Vec<String>,
    version: String,
}

#[derive(Template)]
#[template(path = "retention.html")]
struct Confirmation<'a> {
    form_token: FormToken,
    topic: &'a str,
    seconds: Option<u64>,
    bytes: Option<u64>,
    change: Change,
}

pub(super) async fn change(request: PageRequest, Path(topic): Path<String>, form: Bytes) -> Response {
    match change_or_ask(&request, &topic, &form).await {
        Ok(Some(question)) => request.show(&format!("Change the retention of {topic}"), Ok(question)),
        outcome => request.finish(outcome.map(drop), topics::PATH),
    }
}

/// Changes the retention, or returns the question that must be answered first. A confirmed form has the field `version`.
async fn change_or_ask<'a>(
    request: &PageRequest,
    topic: &'a str,
    form: &[u8],
) -> Result<Option<Confirmation<'a>>, PageError> {
    let route = format!("/_corduroy/topics/{}/retention", escaped(topic));
    let seconds = limit_of(form, "age", AGE_UNITS)?;
    let bytes = limit_of(form, "size", SIZE_UNITS)?;

    let mut version = field(form, "version");
    if version.is_empty() {
        let dry_run = json!({ "retainSeconds": seconds, "retainBytes": bytes, "dryRun": true });
        let change: Change = request.post_and_read(&route, None, &dry_run).await?;
        if !change.consequences.is_empty() {
            return Ok(Some(Confirmation { form_token: request.form_token(), topic, seconds, bytes, change }));
        }
        version = change.version;
    }

    request.post(&route, None, &json!({ "retainSeconds": seconds, "retainBytes": bytes, "version": version })).await?;
    Ok(None)
}
