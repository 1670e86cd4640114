//! The console page "Webhooks", and the page of one webhook with its pending calls and its last results.
use crate::http::without_query;
use corduroy::{
    Right,
    axum::{extract::Path, response::Response},
    console::{ConsolePage, Count, HOME, List, OPERATIONS, PageError, PageRequest, ROWS, UtcTime, table},
    http::{escaped, get, html},
    program,
};
use serde::Deserialize;

pub(crate) fn pages() -> [ConsolePage; 2] {
    [
        ConsolePage::new("webhooks", get(list)).link(OPERATIONS, "Webhooks", Right::Operate),
        ConsolePage::new("webhooks/{id}", get(one)),
    ]
}

/// A webhook, as its routes return it.
#[derive(Deserialize)]
struct Webhook {
    id: String,
    url: String,
    topics: Vec<String>,
    state: String,
    reason: Option<String>,
    delivered: u64,
    results: Vec<Attempt>,
    #[serde(default)]
    pending: Vec<PendingCall>,
}

#[derive(Deserialize)]
struct Attempt {
    id: String,
    at: UtcTime,
    result: String,
}

#[derive(Deserialize)]
struct PendingCall {
    id: String,
    failed: u32,
    due: Option<UtcTime>,
    result: Option<String>,
}

async fn list(request: PageRequest) -> Response {
    let path =
        format!("/_corduroy/webhooks?limit={ROWS}&after={}", escaped(request.query("after").unwrap_or_default()));
    show(&request, "Webhooks", request.list(&path).await.map(|list| list_html(&list)))
}

async fn one(request: PageRequest, Path(id): Path<String>) -> Response {
    let webhook = request.get(&format!("/_corduroy/webhooks/{}", escaped(&id))).await;
    show(&request, "Webhook", webhook.map(|webhook| details_html(&webhook)))
}

/// Shows HTML that updates itself, or the error.
fn show(request: &PageRequest, title: &str, content: Result<String, PageError>) -> Response {
    match content {
        Ok(content) => {
            request.html(title, &format!(r#"<div id="live" hx-get="" hx-trigger="every 2s">{content}</div>"#))
        }
        Err(error) => request.show(title, Err::<PageError, _>(error)),
    }
}

fn list_html(list: &List<Webhook>) -> String {
    let headings = r#"<th>URL</th><th class="wide">Topics</th><th>State</th><th class="num wide">Delivered</th><th>Last result</th>"#;
    let empty = format!("No webhooks. <code>{} webhook --help</code> shows how to create one.", program::name());
    let more =
        list.next.as_ref().map(|next| format!(r#"<p class="pager"><a href="{}" rel="next">More</a></p>"#, html(next)));
    table(headings, list.rows.iter().map(webhook_row), &empty) + &more.unwrap_or_default()
}

fn webhook_row(webhook: &Webhook) -> String {
    let last = webhook.results.iter().max_by_key(|attempt| attempt.at);
    let last = last.map(|last| format!(r#"{} <span class="quiet wide">{}</span>"#, html(&last.result), last.at));
    format!(
        r#"<tr><th scope="row"><a class="name" href="{HOME}/webhooks/{id}">{url}</a></th><td class="wide">{topics}</td><td>{state}</td><td class="num wide">{delivered}</td><td class="name">{last}</td></tr>"#,
        id = escaped(&webhook.id),
        url = html(without_query(&webhook.url)),
        topics = html(&webhook.topics.join(", ")),
        state = state_html(webhook),
        delivered = Count(webhook.delivered),
        last = last.unwrap_or_default(),
    )
}

fn state_html(Webhook { state, .. }: &Webhook) -> String {
    let class = if state == "active" { "good" } else { "warn" };
    format!(r#"<span class="state unbroken {class}">{}</span>"#, html(state))
}

fn details_html(webhook: &Webhook) -> String {
    let fact = |name: &str, value: String| format!(r#"<div><dt>{name}</dt><dd class="name">{value}</dd></div>"#);
    let facts = [
        fact("URL", html(without_query(&webhook.url))),
        fact("State", state_html(webhook)),
        fact("Topics", html(&webhook.topics.join(", "))),
        fact("Delivered", Count(webhook.delivered).to_string()),
        fact("Pending", webhook.pending.len().to_string()),
        fact("Id", html(&webhook.id)),
    ];
    let reason = webhook.reason.as_ref().map(|reason| format!(r#"<p class="notice">{}</p>"#, html(reason)));

    let mut results = Vec::from_iter(&webhook.results);
    results.sort_by_key(|attempt| attempt.at);
    let headings = r#"<th>Time</th><th>Result</th><th class="wide">Call</th>"#;
    let results = table(headings, results.into_iter().rev().map(attempt_row), "No call was made yet.");

    let headings = r#"<th>Call</th><th class="num">Failed</th><th>Last result</th><th class="wide">Next attempt</th>"#;
    let pending = table(headings, webhook.pending.iter().take(ROWS).map(pending_row), "No call is waiting.");
    let first = if webhook.pending.len() > ROWS { format!(": the first {ROWS}") } else { String::new() };

    format!(
        r#"{}<dl class="facts">{}</dl><h2>Last results</h2>{results}<h2>Pending calls{first}</h2>{pending}"#,
        reason.unwrap_or_default(),
        facts.concat(),
    )
}

fn attempt_row(Attempt { id, at, result }: &Attempt) -> String {
    format!(r#"<tr><td>{at}</td><td class="name">{}</td><td class="id wide">{}</td></tr>"#, html(result), html(id))
}

fn pending_row(PendingCall { id, failed, due, result }: &PendingCall) -> String {
    format!(
        r#"<tr><td class="id">{id}</td><td class="num">{failed}</td><td class="name">{result}</td><td class="wide">{due}</td></tr>"#,
        id = html(id),
        result = html(result.as_deref().unwrap_or_default()),
        due = due.map(|due| due.to_string()).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pages_show_neither_markup_nor_the_query_of_a_url() {
        let markup = "<img src=x>";
        let webhook = json!({
            "id": markup, "url": format!("http://a/{markup}?token=secret"), "topics": [markup], "state": markup,
            "reason": markup, "delivered": 1,
            "results": [{ "id": markup, "at": "2024-01-01T00:00:00Z", "result": markup }],
            "pending": [{ "id": markup, "failed": 2, "due": null, "result": markup }],
        });
        let webhook: Webhook = serde_json::from_value(webhook).expect("a webhook");

        for page in [details_html(&webhook), webhook_row(&webhook)] {
            assert!(page.contains("&lt;img") && !page.contains("<img") && !page.contains("secret"), "{page}");
        }
    }
}
