//! The console page of deliveries: the newest ones, or those of a day.
use crate::latest;
use askama::Template;
use corduroy::axum::response::Response;
use corduroy::{
    console::{List, PageRequest, ROWS},
    http::escaped,
};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "deliveries.html")]
struct Page {
    list: List<Delivery>,
    /// Such as 2024-07-02. Empty: the newest deliveries of all days.
    day: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Delivery {
    order_id: String,
    customer_id: String,
    day: Option<String>,
    state: String,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let content = async {
        let day = request.query("day").unwrap_or_default().to_owned();
        let list = if day.is_empty() {
            latest::for_page(&request, "delivery", "/deliveries/latest").await?
        } else {
            let after = escaped(request.query("after").unwrap_or_default());
            request.list(&format!("/deliveries?limit={ROWS}&day={}&after={after}", escaped(&day))).await?
        };
        Ok(Page { list, day })
    };
    request.show("Deliveries", content.await)
}
