//! The console page of payments: users and their credit, and the history of one user.
use crate::{latest, money::Money};
use askama::Template;
use corduroy::axum::response::Response;
use corduroy::{
    console::{List, PageRequest, ROWS, UtcTime},
    http::escaped,
};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "payments.html")]
struct Page {
    list: List<User>,
    /// The user that was searched for. Empty: none.
    user_id: String,
    account: Option<Account>,
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct User {
    user_id: String,
    credit: Money,
    held: Money,
    spent: Money,
}

#[derive(Deserialize)]
struct Account {
    balance: Money,
    seq: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    seq: u64,
    at: UtcTime,
    event: String,
    order_id: Option<String>,
    balance: Option<Money>,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let content = async {
        let user_id = request.query("user").unwrap_or_default();
        let mut account = None;
        let mut events = Vec::new();
        if !user_id.is_empty() {
            let path = format!("/accounts/{}", escaped(user_id));
            account = request.find::<Account>(&path).await?;
            if let Some(Account { seq, .. }) = account {
                let before = seq.saturating_sub(ROWS as u64);
                events = request.get(&format!("{path}/events?limit={ROWS}&after={before}")).await?;
                events.reverse();
            }
        }

        let list = latest::for_page(&request, "payment", "/payment/latest").await?;
        Ok(Page { list, user_id: user_id.to_owned(), account, events })
    };
    request.show("Payments", content.await)
}
