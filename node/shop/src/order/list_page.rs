//! The console's list of orders: the latest ones, or search results. Its forms add an order or mark one as delivered.
use crate::{latest, money::Rate};
use askama::Template;
use corduroy::axum::{body::Bytes, extract::Path, http::Method, response::Response};
use corduroy::{
    console::{FormToken, List, PageRequest, ROWS, UtcTime, field},
    http::escaped,
};
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

pub(crate) const PATH: &str = "/_corduroy/console/orders";

/// The statuses that the search form offers.
const STATUSES: [&str; 5] = ["New", "Pending", "Placed", "Fulfilled", "Cancelled"];

#[derive(Template)]
#[template(path = "orders.html")]
struct Page {
    form_token: FormToken,
    list: List<Order>,
    /// The list contains the recently changed orders, not search results.
    is_latest: bool,
    customer: String,
    status: String,
    may_add: bool,
    may_deliver: bool,
    /// Idempotency key of the form: submitting it twice creates one order.
    key: Uuid,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Order {
    pub order_id: String,
    pub order_ref: String,
    pub customer_id: String,
    pub status: String,
    pub net_total: Option<String>,
    pub vat_rate: Option<Rate>,
    pub grand_total: Option<String>,
    pub order_date: UtcTime,
    pub delivered_at: Option<UtcTime>,
}

impl Order {
    /// Whether the order can be marked as delivered.
    pub(crate) fn is_due(&self) -> bool {
        self.status == "confirmed"
    }
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let customer = request.query("customer");
    let status = request.query("status");
    let is_latest = customer.is_none() && status.is_none();

    let content = async {
        let list = if is_latest {
            latest::for_page(&request, "order", "/orders/latest").await?
        } else {
            let filters = [("customer", customer), ("status", status), ("after", request.query("after"))];
            let query = filters.iter().filter_map(|(name, value)| Some(format!("&{name}={}", escaped((*value)?))));
            request.list(&format!("/orders/detail?limit={ROWS}{}", query.collect::<String>())).await?
        };

        let may_add = request.may(Method::POST, "/orders/value").await;
        let may_deliver = request.may(Method::POST, "/orders/deliver/any").await;
        let [customer, status] = [customer, status].map(|value| value.unwrap_or_default().to_owned());
        Ok(Page {
            list,
            is_latest,
            customer,
            status,
            may_add,
            may_deliver,
            key: Uuid::new_v4(),
            form_token: request.form_token(),
        })
    };
    request.show("Orders", content.await)
}

pub(crate) async fn add(request: PageRequest, form: Bytes) -> Response {
    let total = field(&form, "total");
    let key = field(&form, "key");

    // Without a total, the route uses its default.
    let order = if total.is_empty() { json!({}) } else { json!({ "netTotal": total }) };
    let key = Some(key.as_str()).filter(|key| !key.is_empty());
    request.finish(request.post("/orders/value", key, &order).await, PATH)
}

pub(crate) async fn deliver(request: PageRequest, Path(id): Path<String>) -> Response {
    request.finish(request.post(&format!("/orders/deliver/{}", escaped(&id)), None, &json!({})).await, PATH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_only_the_buttons_that_the_principal_may_use() {
        let order = r#"{"orderId":"7","orderRef":"OS000007-ORD","customerId":"ada","status":"confirmed","orderDate":"2024-07-01T12:00:00Z"}"#;
        for (may_add, may_deliver) in [(false, false), (true, false), (false, true)] {
            let list = List { rows: vec![serde_json::from_str(order).expect("an order")], next: None };
            let customer = String::new();
            let status = String::new();
            let key = Uuid::nil();
            let page = Page {
                list,
                is_latest: true,
                customer,
                status,
                may_add,
                may_deliver,
                key,
                form_token: FormToken::default(),
            };
            let page = page.render().expect("a page");
            assert_eq!(page.contains("action=\"/add-order\""), may_add, "{page}");
            assert_eq!(page.contains("action=\"/mark-as-delivered/7\""), may_deliver, "{page}");
        }
    }
}
