//! The shop's pages in the console, and their links in the navigation.
use crate::{
    activity, campaign, delivery,
    order::{list_page as orders, page as order},
    payment, sagas, stock, voucher,
};
use corduroy::{
    Right::Read,
    console::{ConsolePage, OPERATIONS},
    http::{get, post},
};

const SHOP: &str = "Shop";

pub(crate) fn pages() -> Vec<ConsolePage> {
    vec![
        ConsolePage::new(orders::PATH, get(orders::page)).link(SHOP, "Orders", Read("order")),
        ConsolePage::new("orders/{order}", get(order::page)),
        // The application that these forms reimplement has them at these paths (`tests/shop/coverage.md`).
        ConsolePage::new("/add-order", post(orders::add)),
        ConsolePage::new("/mark-as-delivered/{id}", post(orders::deliver)),
        ConsolePage::new(voucher::page::PATH, get(voucher::page::page)).link(SHOP, "Vouchers", Read("voucher")),
        ConsolePage::new("vouchers/{code}/redeem", post(voucher::page::redeem)),
        ConsolePage::new("stock", get(stock::page::page)).link(SHOP, "Stock", Read("stock")),
        ConsolePage::new("payments", get(payment::page::page)).link(SHOP, "Payments", Read("payment")),
        ConsolePage::new("deliveries", get(delivery::page::page)).link(SHOP, "Deliveries", Read("delivery")),
        ConsolePage::new("campaigns", get(campaign::page::page)).link(SHOP, "Campaigns", Read("campaign")),
        ConsolePage::new("activity", get(activity::page::page)).link(SHOP, "Activity", Read("activity")),
        ConsolePage::new("sagas", get(sagas::page::page)).link(OPERATIONS, "Sagas", Read("order")),
    ]
}
