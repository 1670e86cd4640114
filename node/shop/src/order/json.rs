//! Orders as JSON. Clients rely on exactly these fields.
use super::rules::{S1Status, StatusNames, order_ref, total};
use crate::{dates, money};
use corduroy_shop_proto::order as pb;
use pb::{Kind, Line, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The reply of `/orders/find`.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct FindResponse<'a> {
    order_id: &'a str,
    paid: bool,
    /// Pairs of an item id and a quantity.
    // The schema of a tuple has `prefixItems`, which schemathesis cannot read.
    #[schemars(with = "Vec<[serde_json::Value; 2]>")]
    items: Vec<(&'a str, i64)>,
    user_id: &'a str,
    total_cost: i64,
    status: &'static str,
}

impl<'a> FindResponse<'a> {
    pub(crate) fn of(order: &'a pb::Order) -> Self {
        let S1Status { paid, name: status } = StatusNames::of(order).s1;
        let items = order.lines.iter().map(|line| (line.item.as_str(), line.quantity)).collect();
        FindResponse { order_id: &order.id, paid, items, user_id: &order.customer, total_cost: total(order), status }
    }
}

/// A short form of an order, for lists.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Summary<'a> {
    order_ref: String,
    customer_ref: &'a str,
    number_of_items: usize,
    status_name: &'static str,
}

impl<'a> Summary<'a> {
    pub(crate) fn of(order: &'a pb::Order) -> Self {
        Summary {
            order_ref: order_ref(order.number),
            customer_ref: &order.customer,
            number_of_items: order.lines.len(),
            status_name: StatusNames::of(order).s2,
        }
    }
}

/// An order with its amounts, and whether it is delivered. An order for items has neither net total nor VAT rate: its
/// prices include the tax.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OrderAmounts<'a> {
    order_id: &'a str,
    order_ref: String,
    net_total: Option<String>,
    vat_rate: Option<u32>,
    grand_total: String,
    delivery_sent: bool,
    order_date: String,
}

impl<'a> OrderAmounts<'a> {
    pub(crate) fn of(order: &'a pb::Order) -> Self {
        let value = order.kind() == Kind::Value;
        OrderAmounts {
            order_id: &order.id,
            order_ref: order_ref(order.number),
            net_total: value.then(|| money::show(order.net)),
            vat_rate: value.then_some(order.vat_bp),
            grand_total: money::show(order.gross),
            delivery_sent: order.status() == Status::Delivered,
            order_date: dates::show(order.order_date),
        }
    }
}

/// An order with all details.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Detail<'a> {
    order_id: &'a str,
    order_ref: String,
    customer_id: &'a str,
    kind: &'static str,
    status: &'static str,
    attempt: u32,
    last_refusal: Option<LastRefusal<'a>>,
    lines: Vec<DetailLine<'a>>,
    /// `null` until each line has a price. The checkout looks them up.
    total: Option<String>,
    net_total: Option<String>,
    vat_rate: Option<u32>,
    /// As `total`.
    grand_total: Option<String>,
    order_date: String,
    delivery_sent: bool,
    delivered_at: Option<String>,
    vouchers: Vec<Voucher<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct DetailLine<'a> {
    item_id: &'a str,
    quantity: i64,
    price: Option<String>,
}

impl<'a> DetailLine<'a> {
    fn of(line: &'a Line) -> Self {
        DetailLine { item_id: &line.item, quantity: line.quantity, price: line.price.map(money::show) }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LastRefusal<'a> {
    reason: &'a str,
    step: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    item_id: &'a str,
    requested: i64,
    available: i64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Voucher<'a> {
    code: &'a str,
    strategy: &'a str,
    value: String,
}

impl<'a> Voucher<'a> {
    fn of(voucher: &'a pb::Voucher) -> Self {
        let pb::Voucher { code, strategy, value, .. } = voucher;
        Voucher { code, strategy, value: money::show(*value) }
    }
}

impl<'a> Detail<'a> {
    pub(crate) fn of(order: &'a pb::Order) -> Self {
        let value = order.kind() == Kind::Value;
        let total = order.lines.iter().all(|line| line.price.is_some()).then(|| money::show(total(order)));
        Detail {
            order_id: &order.id,
            order_ref: order_ref(order.number),
            customer_id: &order.customer,
            kind: if value { "value" } else { "items" },
            status: StatusNames::of(order).own,
            attempt: order.attempt,
            last_refusal: order.last_refusal.as_ref().map(LastRefusal::of),
            lines: order.lines.iter().map(DetailLine::of).collect(),
            total: total.clone(),
            net_total: value.then(|| money::show(order.net)),
            vat_rate: value.then_some(order.vat_bp),
            grand_total: total,
            order_date: dates::show(order.order_date),
            delivery_sent: order.status() == Status::Delivered,
            delivered_at: (order.status() == Status::Delivered).then(|| dates::show(order.delivered_at)),
            vouchers: order.vouchers.iter().map(Voucher::of).collect(),
        }
    }
}

impl<'a> LastRefusal<'a> {
    fn of(refusal: &'a pb::Refusal) -> Self {
        let pb::Refusal { reason, step, item, requested, available, .. } = refusal;
        LastRefusal { reason, step, item_id: item, requested: *requested, available: *available }
    }
}

/// An order with totals over its items. In requests, the client supplies them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OrderWithTotals {
    pub order_id: String,
    pub customer_id: String,
    pub total_price: i64,
    pub total_quantity: i64,
    pub items: Vec<OrderItem>,
    #[serde(default, skip_deserializing)]
    pub status: &'static str,
    /// Only in requests: `none` if there is nothing to deliver.
    #[serde(default, skip_serializing)]
    pub delivery: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OrderItem {
    pub product_id: String,
    /// In cents. Required in requests; `null` in replies until the line has a price.
    #[serde(deserialize_with = "required")]
    pub price: Option<i64>,
    pub quantity: i64,
}

impl OrderItem {
    fn of(line: &Line) -> Self {
        OrderItem { product_id: line.item.clone(), price: line.price, quantity: line.quantity }
    }
}

fn required<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    i64::deserialize(deserializer).map(Some)
}

impl OrderWithTotals {
    pub(crate) fn of(order: &pb::Order) -> Self {
        OrderWithTotals {
            order_id: order.id.clone(),
            customer_id: order.customer.clone(),
            total_price: total(order),
            total_quantity: order.lines.iter().fold(0, |sum, line| sum.saturating_add(line.quantity)),
            items: order.lines.iter().map(OrderItem::of).collect(),
            status: StatusNames::of(order).s3,
            delivery: None,
        }
    }
}
