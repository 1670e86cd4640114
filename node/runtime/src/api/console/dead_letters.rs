//! The console pages for dead letters (inputs that a service could not process), with buttons to retry (`redrive`) and discard them.
use crate::api::{
    console::{FormToken, List, PageRequest, UtcTime, field},
    http::escaped,
};
use askama::Template;
use axum::{body::Bytes, extract::Path, http::Method, response::Response};
use serde::Deserialize;
use serde_json::{Value, json};

const PATH: &str = "/_corduroy/console/dead-letters";

#[derive(Template)]
#[template(path = "dead_letters.html")]
struct ListPage {
    form_token: FormToken,
    list: List<DeadLetter>,
    may_redrive: bool,
}

#[derive(Template)]
#[template(path = "dead_letter.html")]
struct DetailPage {
    form_token: FormToken,
    letter: DeadLetter,
    input: String,
    may_redrive: bool,
    may_discard: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeadLetter {
    id: String,
    service: String,
    partition: u32,
    key: String,
    reason: String,
    error: String,
    source: Option<Source>,
    tries: u32,
    /// Number of inputs that this dead letter blocks.
    blocked: usize,
    first_at: UtcTime,
    last_at: UtcTime,
    #[serde(default)]
    input: Value,
    record: Option<Value>,
}

#[derive(Deserialize)]
struct Source {
    topic: String,
    partition: u32,
    offset: u64,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let may_redrive = request.may(Method::POST, "/_corduroy/dead-letters/redrive").await;
    request.show(
        "Dead letters",
        request.list("/_corduroy/dead-letters").await.map(|list| ListPage {
            list,
            may_redrive,
            form_token: request.form_token(),
        }),
    )
}

pub(crate) async fn one(request: PageRequest, Path(id): Path<String>) -> Response {
    let found = request.get::<DeadLetter>(&route(&id, "")).await;
    let may_redrive = request.may(Method::POST, &route(&id, "/redrive")).await;
    let may_discard = request.may(Method::POST, &route(&id, "/discard")).await;

    let page = found.map(|letter| {
        let input = serde_json::to_string_pretty(letter.record.as_ref().unwrap_or(&letter.input)).unwrap_or_default();
        DetailPage { letter, input, may_redrive, may_discard, form_token: request.form_token() }
    });
    request.show("Dead letter", page)
}

pub(crate) async fn redrive(request: PageRequest, Path(id): Path<String>) -> Response {
    request.finish(request.post(&route(&id, "/redrive"), None, &json!({})).await, PATH)
}

pub(crate) async fn redrive_all(request: PageRequest) -> Response {
    request.finish(request.post("/_corduroy/dead-letters/redrive", None, &json!({})).await, PATH)
}

pub(crate) async fn discard(request: PageRequest, Path(id): Path<String>, form: Bytes) -> Response {
    let reason = json!({ "reason": field(&form, "reason") });
    request.finish(request.post(&route(&id, "/discard"), None, &reason).await, PATH)
}

/// The JSON route of a dead letter, or of an action on it.
fn route(id: &str, action: &str) -> String {
    format!("/_corduroy/dead-letters/{}{action}", escaped(id))
}
