//! The console page "Requests": the latest commands of clients with their outcomes, each with a link to its steps.
use super::{ROWS, format, page_request::PageRequest};
use crate::api::{
    http::escaped,
    operations::requests::{ListJson, RequestJson},
};
use askama::Template;
use axum::response::Response;

/// A link that filters by outcome.
struct Tab {
    name: &'static str,
    /// The value of the parameter `outcome`.
    outcome: &'static str,
}

const TABS: [Tab; 5] = [
    Tab { name: "All", outcome: "" },
    Tab { name: "Refused or failed", outcome: "refused,failed" },
    Tab { name: "Failed", outcome: "failed" },
    Tab { name: "Waiting", outcome: "waiting" },
    Tab { name: "Succeeded", outcome: "succeeded" },
];

#[derive(Template)]
#[template(path = "requests.html")]
struct Page<'a> {
    page: &'a PageRequest,
    services: Vec<String>,
    /// The filters. Empty: not set.
    service: &'a str,
    outcome: &'a str,
    since: &'a str,
    list: ListJson,
}

/// The link to the steps of a request. Its service and its time keep the search short.
fn link_to(request: &RequestJson) -> String {
    let key = format!("{}/{}", request.service, request.id.as_deref().unwrap_or_default());
    format!("/_corduroy/console/why?key={}&since={}", escaped(&key), escaped(&request.at))
}

/// How long a request took, or has waited.
pub(super) fn duration(request: &RequestJson) -> String {
    match request.seconds {
        None => "unknown".into(),
        Some(0.0) => "one step".into(),
        Some(seconds) => format::seconds(seconds),
    }
}

pub(super) async fn page(request: PageRequest) -> Response {
    let service = request.query("service").unwrap_or_default();
    let outcome = request.query("outcome").unwrap_or_default();
    let since = request.query("since").unwrap_or_default();

    let mut path = format!("/_corduroy/requests?limit={ROWS}");
    let since_in_utc = request.query("since").map(format::in_utc).unwrap_or_default();
    for (name, value) in [("service", service), ("outcome", outcome), ("since", &since_in_utc)] {
        if !value.is_empty() {
            path += &format!("&{name}={}", escaped(value));
        }
    }

    let services = request.readable_services();
    let list = request.get(&path).await;
    request.show("Requests", list.map(|list| Page { page: &request, services, service, outcome, since, list }))
}
