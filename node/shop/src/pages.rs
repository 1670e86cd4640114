//! The shop's pages in the console, and their links in the navigation.
use crate::{
    activity, campaign, delivery,
    order::{list_page as orders, page as order},
    payment, sagas, stock, voucher,
};
use axum::routing::{get, post};
use corduroy_node::{
    access::Right::Read,
    console::{OPERATIONS, Page},
};

const SHOP: &str = "Shop";

pub(crate) fn pages() -> Vec<Page> {
    vec![
        Page::new(orders::PATH, get(orders::page)).link(SHOP, "Orders", Read("order")),
        Page::new("orders/{order}", get(order::page)),
        // The reference system has its forms at these paths.
        Page::new("/add-order", post(orders::add)),
        Page::new("/mark-as-delivered/{id}", post(orders::deliver)),
        Page::new(voucher::page::PATH, get(voucher::page::page)).link(SHOP, "Vouchers", Read("voucher")),
        Page::new("vouchers/{code}/redeem", post(voucher::page::redeem)),
        Page::new("stock", get(stock::page::page)).link(SHOP, "Stock", Read("stock")),
        Page::new("payments", get(payment::page::page)).link(SHOP, "Payments", Read("payment")),
        Page::new("deliveries", get(delivery::page::page)).link(SHOP, "Deliveries", Read("delivery")),
        Page::new("campaigns", get(campaign::page::page)).link(SHOP, "Campaigns", Read("campaign")),
        Page::new("activity", get(activity::page::page)).link(SHOP, "Activity", Read("activity")),
        Page::new("sagas", get(sagas::page::page)).link(OPERATIONS, "Sagas", Read("order")),
    ]
}
