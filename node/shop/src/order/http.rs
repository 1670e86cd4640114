//! HTTP routes that create an order, change its lines, check it out, cancel it, and read it or the status of its payment and stock.
use super::{
    json::{Detail, FindResponse},
    lookup,
    rules::{Order, S1Status, StatusNames, hold_status, total},
};
use crate::{
    ids,
    stock::{self, rules::Stock},
};
use corduroy::{
    axum::{
        http::{HeaderMap, HeaderName, header},
        response::{IntoResponse as _, Response},
    },
    prelude::*,
};
use corduroy_shop_proto::order as pb;
use futures::future;
use pb::{HoldStatus, Line, Participant, command::Command};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");

pub(crate) fn routes() -> Routes {
    changes().needs(Right::Write("order")).merge(reads().needs(Right::Read("order")))
}

fn changes() -> Routes {
    const OF_LINES: &[&str] = &["unknown-order", "unknown-item", "order-busy", "order-closed", "rule-violated"];
    let create = post(create).summary("Create an order without lines").json::<NewOrder>(StatusCode::OK, "created");
    let add_item = post(add_item).json::<LineChange>(StatusCode::OK, "added").refuses(OF_LINES);
    let remove_item = delete(remove_item)
        .summary("Remove the latest line of an item")
        .json::<LineChange>(StatusCode::OK, "removed")
        .refuses(OF_LINES);
    let checkout = post(checkout)
        .summary("Pay an order and take its items from stock")
        .json::<CheckoutResponse>(StatusCode::OK, "paid")
        .response(StatusCode::ACCEPTED, "started, because of `Prefer: respond-async`")
        .refuses(&["unknown-order", "order-busy", "order-closed", "rule-violated"])
        .refuses(&["out-of-stock", "out-of-credit", "account-missing", "item-missing", "price-changed"])
        .refuses(&["no-delivery-slot", "checkout-timeout", "checkout-cancelled"]);
    let cancel = post(cancel)
        .summary("Cancel an unpaid order for items, or an undelivered order for an amount")
        .json::<Detail<'_>>(StatusCode::OK, "cancelled")
        .refuses(&["unknown-order", "order-closed"]);

    Routes::new()
        .route("/orders/create/{user_id}", create)
        .route("/orders/addItem/{order_id}/{item_id}", add_item.clone().summary("Add one piece of an item"))
        .route("/orders/addItem/{order_id}/{item_id}/{quantity}", add_item.summary("Add several pieces of an item"))
        .route("/orders/removeItem/{order_id}/{item_id}", remove_item)
        .route("/orders/checkout/{order_id}", checkout)
        .route("/orders/cancel/{order}", cancel)
}

fn reads() -> Routes {
    const STATUSES: &str = "MISSING, PAID, REJECTED or ROLLEDBACK";
    let find = get(find).summary("Get an order").json::<FindResponse<'_>>(StatusCode::OK, "the order");
    let detail = get(detail).summary("Get all details of an order").json::<Detail<'_>>(StatusCode::OK, "the order");
    let payment = get(async |orders, order| participant_status(orders, order, Participant::Payment).await)
        .summary("Get the payment status of an order")
        .json::<String>(StatusCode::OK, STATUSES);
    let stock = get(async |orders, order| participant_status(orders, order, Participant::Stock).await)
        .summary("Get the stock status of an order")
        .json::<String>(StatusCode::OK, STATUSES);

    Routes::new()
        .route("/orders/find/{order_id}", find.refuses(&["unknown-order"]))
        .route("/orders/detail/{order}", detail.refuses(&["unknown-order"]))
        .route("/payment/checkid/{order_id}", payment)
        .route("/stock/checkid/{order_id}", stock)
}

/// The reply to a command, with the state of the order after the command.
pub(super) struct OrderReply {
    pub(super) order: pb::Order,
    /// The other fields of the reply.
    pub(super) details: pb::Reply,
}

/// Sends a command to an order.
pub(super) async fn send(orders: &Caller<Order>, id: &str, command: Command) -> Result<OrderReply, Problem> {
    let mut details = orders.send(id, &pb::Command { command: Some(command) }).await?;
    let order = details.order.take().ok_or_else(|| Problem::bug("the reply has no order"))?;
    Ok(OrderReply { order, details })
}

/// Places an order with a new id.
pub(super) async fn place(orders: &Caller<Order>, place: pb::Place) -> Result<pb::Order, Problem> {
    Ok(send(orders, &orders.new_key(), Command::Place(place)).await?.order)
}

#[derive(Serialize, JsonSchema)]
struct NewOrder {
    order_id: String,
}

async fn create(orders: Caller<Order>, Path(user): Path<String>) -> Result<Json<NewOrder>, Problem> {
    let customer = ids::id("user_id", &user)?.to_owned();
    let order = place(&orders, pb::Place { customer, needs_delivery: true, ..pb::Place::default() }).await?;
    Ok(Json(NewOrder { order_id: order.id }))
}

#[derive(Deserialize)]
struct LinePath {
    /// The id or the reference of the order.
    order_id: String,
    item_id: String,
    quantity: Option<String>,
}

/// The reply to adding or removing a line.
#[derive(Serialize, JsonSchema)]
struct LineChange {
    order_id: String,
    item_id: String,
    quantity: i64,
    total_cost: i64,
}

impl LineChange {
    fn new(order: pb::Order, item_id: String, quantity: i64) -> Self {
        LineChange { total_cost: total(&order), order_id: order.id, item_id, quantity }
    }
}

/// Adds a line with the current price of its item.
async fn add_item(
    orders: Caller<Order>,
    stock: Caller<Stock>,
    Path(path): Path<LinePath>,
) -> Result<Json<LineChange>, Problem> {
    let item = ids::id("item_id", &path.item_id)?;
    let quantity = path.quantity.map_or(Ok(1), |text| ids::integer("quantity", &text))?;
    let (id, price) =
        future::try_join(lookup::order_id(&orders, "order_id", &path.order_id), price(&stock, item)).await?;
    let price = price.ok_or_else(|| Problem::unknown("item", item))?;

    let line = Line { item: item.to_owned(), quantity, price: Some(price), quoted: false };
    let reply = send(&orders, &id, Command::AddLine(line)).await;
    let reply = reply.map_err(|problem| problem.with_renamed_path("line.", ""))?;
    Ok(Json(LineChange::new(reply.order, path.item_id, quantity)))
}

/// Removes the newest line of an item.
async fn remove_item(orders: Caller<Order>, Path(path): Path<LinePath>) -> Result<Json<LineChange>, Problem> {
    let item = ids::id("item_id", &path.item_id)?;
    let id = lookup::order_id(&orders, "order_id", &path.order_id).await?;

    let OrderReply { order, details } = send(&orders, &id, Command::RemoveLine(item.to_owned())).await?;
    Ok(Json(LineChange::new(order, path.item_id, details.line.map_or(0, |line| line.quantity))))
}

/// The reply to a successful checkout.
#[derive(Serialize, JsonSchema)]
struct CheckoutResponse {
    order_id: String,
    paid: bool,
    status: &'static str,
    total_cost: i64,
    attempt: u32,
    #[serde(rename = "alreadyPaid")]
    already_paid: bool,
}

async fn checkout(
    orders: Caller<Order>,
    stock: Caller<Stock>,
    Path(order): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let id = lookup::order_id(&orders, "order_id", &order).await?;
    let first = pb::Checkout { prices: Vec::new(), r#async: prefers_async(&headers), offers_prices: true };
    let mut reply = send(&orders, &id, Command::Checkout(first.clone())).await?;
    if reply.details.needs_prices {
        let second =
            pb::Checkout { prices: missing_prices(&stock, &reply.order).await?, offers_prices: false, ..first };
        reply = send(&orders, &id, Command::Checkout(second)).await?;
    }

    let OrderReply { order, details } = reply;
    let S1Status { paid, name: status } = StatusNames::of(&order).s1;
    if !paid {
        let headers =
            [(header::LOCATION, format!("/sagas/{}", order.id)), (PREFERENCE_APPLIED, "respond-async".into())];
        return Ok((StatusCode::ACCEPTED, headers).into_response());
    }

    let response = CheckoutResponse {
        paid,
        status,
        total_cost: total(&order),
        attempt: order.attempt,
        already_paid: details.already_paid,
        order_id: order.id,
    };
    Ok(Json(response).into_response())
}

/// Whether the client asks for a response as soon as the checkout has begun (RFC 7240).
fn prefers_async(headers: &HeaderMap) -> bool {
    let values = headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let mut preferences = values.flat_map(|value| value.split([',', ';']));
    preferences.any(|preference| preference.trim().eq_ignore_ascii_case("respond-async"))
}

/// The current price of an item. A client that may change orders needs no right to read the stock.
async fn price(stock: &Caller<Stock>, item: &str) -> Result<Option<i64>, Problem> {
    Ok(stock::http::item(&stock.unrestricted(), item).await?.map(|item| item.price))
}

/// The current prices of items whose lines have no price. Items that do not exist are left out: the order then refuses
/// the checkout.
async fn missing_prices(stock: &Caller<Stock>, order: &pb::Order) -> Result<Vec<Line>, Problem> {
    let items: BTreeSet<&str> =
        order.lines.iter().filter(|line| line.price.is_none()).map(|line| line.item.as_str()).collect();
    let prices = future::try_join_all(Vec::from_iter(items.iter().map(|item| price(stock, item)))).await?;

    let lines =
        items.into_iter().zip(prices).map(|(item, price)| Line { item: item.to_owned(), price, ..Line::default() });
    Ok(lines.filter(|line| line.price.is_some()).collect())
}

async fn cancel(orders: Caller<Order>, Path(order): Path<String>) -> Result<Response, Problem> {
    let id = lookup::order_id(&orders, "order", &order).await?;
    let cancelled = send(&orders, &id, Command::Cancel(pb::Cancel {})).await?.order;
    Ok(Json(Detail::of(&cancelled)).into_response())
}

async fn find(orders: Caller<Order>, Path(order): Path<String>) -> Result<Response, Problem> {
    Ok(Json(FindResponse::of(&lookup::order(&orders, "order_id", &order).await?)).into_response())
}

async fn detail(orders: Caller<Order>, Path(order): Path<String>) -> Result<Response, Problem> {
    Ok(Json(Detail::of(&lookup::order(&orders, "order", &order).await?)).into_response())
}

/// Answers with the status of the holds (reservations) that payment or stock has for the latest checkout attempt of an order.
async fn participant_status(
    orders: Caller<Order>,
    Path(order): Path<String>,
    participant: Participant,
) -> Result<Json<&'static str>, Problem> {
    let order = lookup::find(&orders, "order_id", &order).await?;
    Ok(Json(match order.map_or(HoldStatus::Asked, |order| hold_status(&order, participant)) {
        HoldStatus::Asked => "MISSING",
        HoldStatus::Held => "PAID",
        HoldStatus::Refused => "REJECTED",
        HoldStatus::Voided => "ROLLEDBACK",
    }))
}
