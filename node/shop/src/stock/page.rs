//! The console page of stock: the items that changed last, and one that was searched for.
use crate::{latest, money::Money};
use askama::Template;
use corduroy::axum::response::Response;
use corduroy::{
    console::{List, PageRequest},
    http::escaped,
};
use serde::Deserialize;

#[derive(Template)]
#[template(path = "stock.html")]
struct Page {
    list: List<Item>,
    /// The item that was searched for. Empty: none.
    item_id: String,
    details: Option<ItemDetails>,
}

#[derive(Deserialize)]
struct Item {
    item_id: String,
    stock: i64,
    held: i64,
    sold: i64,
    price: Money,
}

#[derive(Deserialize)]
struct ItemDetails {
    stock: i64,
    price: Money,
}

pub(crate) async fn page(request: PageRequest) -> Response {
    let content = async {
        let item_id = request.query("item").unwrap_or_default();
        let details = match item_id {
            "" => None,
            item => request.find(&format!("/stock/find/{}", escaped(item))).await?,
        };
        let list = latest::for_page(&request, "stock", "/stock/latest").await?;
        Ok(Page { list, item_id: item_id.to_owned(), details })
    };
    request.show("Stock", content.await)
}
