//! The console's page of one order, with its events in all services.
use super::list_page::Order;
use askama::Template;
use axum::{extract::Path, http::Method, response::Response};
use corduroy_node::{
    console::{Count, PageRequest, RelativeTime},
    http::escaped,
};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "order.html")]
struct Page {
    detail: Detail,
    saga: Saga,
    may_deliver: bool,
}

/// The fields of the list, and those that only this page shows.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Detail {
    #[serde(flatten)]
    order: Order,
    customer_id: String,
    last_refusal: Option<Refusal>,
    lines: Vec<Line>,
    vouchers: Vec<Voucher>,
}

#[derive(Deserialize)]
struct Refusal {
    reason: String,
    step: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Line {
    item_id: String,
    quantity: u64,
    price: Option<String>,
}

#[derive(Deserialize)]
struct Voucher {
    code: String,
    value: String,
}

#[derive(Deserialize)]
struct Saga {
    attempt: u32,
    deadline: Option<RelativeTime>,
    timeline: Vec<TimelineEvent>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TimelineEvent {
    at: RelativeTime,
    partition: String,
    offset: u64,
    event: String,
    took_ms: Count,
}

impl TimelineEvent {
    fn service(&self) -> &str {
        self.partition.split('/').next().unwrap_or_default()
    }

    /// The color of its service in the console.
    fn color(&self) -> &str {
        match self.service() {
            "order" => "accent",
            "payment" => "good",
            "stock" => "warn",
            _ => "bad",
        }
    }
}

pub(crate) async fn page(request: PageRequest, Path(order): Path<String>) -> Response {
    let content = async {
        let id = escaped(&order);
        let saga = request.get(&format!("/sagas/{id}")).await?;
        let may_deliver = request.may(Method::POST, &format!("/orders/deliver/{id}")).await;
        Ok(Page { detail: request.get(&format!("/orders/detail/{id}")).await?, saga, may_deliver })
    };
    request.show("Order", content.await)
}
