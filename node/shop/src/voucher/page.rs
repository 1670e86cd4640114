//! The console page of vouchers: the newest, the redeemed or the unredeemed ones. It can also redeem a voucher.
use crate::latest;
use askama::Template;
use corduroy::axum::{extract::Path, http::Method, response::Response};
use corduroy::{
    console::{FormToken, List, PageRequest, ROWS, UtcTime},
    http::escaped,
};
use serde::Deserialize;
use serde_json::json;

pub(crate) const PATH: &str = "/_corduroy/console/vouchers";

#[derive(Template)]
#[template(path = "vouchers.html")]
struct Page {
    form_token: FormToken,
    list: List<Voucher>,
    /// `true` or `false`. Empty: the newest vouchers.
    redeemed: String,
    may_redeem: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Voucher {
    code: String,
    order_id: String,
    customer_id: String,
    kind: String,
    value: String,
    created_at: UtcTime,
    redeemed_at: Option<UtcTime>,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let content = async {
        let redeemed = request.query("redeemed").unwrap_or_default().to_owned();
        let list = if redeemed.is_empty() {
            latest::for_page(&request, "voucher", "/vouchers/latest").await?
        } else {
            let after = escaped(request.query("after").unwrap_or_default());
            request.list(&format!("/vouchers?limit={ROWS}&redeemed={}&after={after}", escaped(&redeemed))).await?
        };

        let may_redeem = request.may(Method::POST, "/vouchers/any/redeem").await;
        Ok(Page { list, redeemed, may_redeem, form_token: request.form_token() })
    };
    request.show("Vouchers", content.await)
}

pub(crate) async fn redeem(request: PageRequest, Path(code): Path<String>) -> Response {
    request.finish(request.post(&format!("/vouchers/{}/redeem", escaped(&code)), None, &json!({})).await, PATH)
}
