//! The console page with the running checkouts, and the services they are waiting for.
use askama::Template;
use corduroy::axum::response::Response;
use corduroy::{
    console::{List, PageRequest, ROWS, UtcTime},
    http::escaped,
};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "sagas.html")]
struct Page {
    list: List<Saga>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Saga {
    order_id: String,
    attempt: u32,
    state: String,
    step: Option<String>,
    since: Option<UtcTime>,
    deadline: Option<UtcTime>,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let after = escaped(request.query("after").unwrap_or_default());
    let found = request.list(&format!("/sagas?limit={ROWS}&after={after}")).await;
    request.show("Sagas", found.map(|list| Page { list }))
}
