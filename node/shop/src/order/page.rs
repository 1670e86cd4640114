//! The console's page of one order.
use super::list_page::Order;
use askama::Template;
use corduroy::axum::{extract::Path, http::Method, response::Response};
use corduroy::{
    console::{FormToken, PageRequest, UtcTime},
    http::escaped,
};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "order.html")]
struct Page {
    form_token: FormToken,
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
    deadline: Option<UtcTime>,
}

pub(crate) async fn page(request: PageRequest, Path(order): Path<String>) -> Response {
    let content = async {
        let id = escaped(&order);
        let saga = request.get(&format!("/sagas/{id}")).await?;
        let may_deliver = request.may(Method::POST, &format!("/orders/deliver/{id}")).await;
        Ok(Page {
            detail: request.get(&format!("/orders/detail/{id}")).await?,
            saga,
            may_deliver,
            form_token: request.form_token(),
        })
    };
    request.show("Order", content.await)
}
