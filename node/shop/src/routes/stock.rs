//! The routes of stock: items, their prices and quantities, and whether the items of an order are in stock.
use super::{
    OK, RULE,
    access::{READ_ORDERS, READ_STOCK, WRITE_STOCK},
    get, post,
};
use crate::{order::http as orders, seeds, stock::http as stock};
use corduroy_node::http::Route;

/// All routes of stock.
pub(crate) fn stock() -> Vec<Route> {
    vec![
        post("/stock/item/create/{price}", "Create an item without stock", WRITE_STOCK, stock::create)
            .json::<stock::NewItem>(OK, "created")
            .refuses(RULE),
        get("/stock/find/{item_id}", "Get the price and free stock of an item", READ_STOCK, stock::find)
            .json::<stock::Offer>(OK, "the item")
            .refuses(&["unknown-item"]),
        post("/stock/add/{item_id}/{amount}", "Add pieces to the stock of an item", WRITE_STOCK, stock::add)
            .json::<stock::FreeStock>(OK, "added")
            .refuses(&["unknown-item", "rule-violated"]),
        post(
            "/stock/subtract/{item_id}/{amount}",
            "Remove pieces from the stock of an item",
            WRITE_STOCK,
            stock::subtract,
        )
        .json::<stock::FreeStock>(OK, "removed")
        .refuses(&["unknown-item", "out-of-stock", "rule-violated"]),
        post(
            "/stock/batch_init/{n}/{starting_stock}/{item_price}",
            "Create items 0 to n-1, replacing existing ones",
            WRITE_STOCK,
            seeds::items,
        )
        .json::<seeds::Confirmation>(OK, "created")
        .refuses(RULE),
        get("/stock/checkid/{order_id}", "Get the stock status of an order", READ_ORDERS, orders::stock_status)
            .json::<String>(OK, "MISSING, PAID, REJECTED or ROLLEDBACK"),
    ]
}
