//! HTTP routes that place a complete order in one request: for items without prices, which the checkout looks up (`POST /orders`), for
//! items with prices (`POST /order`), or for an amount of money (`POST /orders/value`).
use super::{
    http::{place, send},
    json::{OrderAmounts, OrderWithTotals, Summary},
    lookup,
    rules::{Order, order_ref},
};
use crate::{
    dates, ids, money,
    notifications::{RefusedOrder, RefusedOrders},
};
use corduroy::{
    ProblemKind,
    axum::{
        http::header,
        response::{IntoResponse as _, Response},
    },
    http::RawBody,
    prelude::*,
};
use corduroy_shop_proto::order as pb;
use pb::{Kind, Line, command::Command};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Net amount of an order for which the request names none, in cents.
pub(crate) const DEFAULT_NET: i64 = 15_000;

pub(crate) fn routes(refused: RefusedOrders) -> Routes {
    const ENVELOPE: &str = r#"{"data":{"id":"a-key","order":{"orderId":"7","customerId":"ada","totalPrice":20,
        "totalQuantity":2,"items":[{"productId":"3","price":10,"quantity":2}]}}}"#;
    let items = post(items)
        .summary("Place an order for items. The checkout sets their prices")
        .body::<ItemsRequest>()
        .example(r#"{"customerRef":"ada","orderItems":[{"productId":"3","quantity":2}]}"#)
        .json::<Summary<'_>>(StatusCode::CREATED, "placed")
        .refuses(&["rule-violated"]);
    let value = post(value)
        .summary("Place a paid order for an amount. Default: 150.00")
        .optional_body::<ValueRequest>()
        .example(r#"{"netTotal":"150.00","customerId":"ada","orderDate":"2024-07-01T12:00:00Z"}"#)
        .json::<OrderAmounts<'_>>(StatusCode::CREATED, "placed and confirmed")
        .refuses(&["rule-violated"]);
    let envelope = post(envelope)
        .summary("Place an order with prices and start its checkout")
        .body::<EnvelopeRequest>()
        .example(ENVELOPE)
        .json::<Envelope>(StatusCode::OK, "placed; the checkout has started")
        .refuses(&["id-conflict", "rule-violated"]);
    let with_totals = get(with_totals)
        .summary("Get an order with its totals")
        .json::<Wrapped<Wrapped<OrderWithTotals>>>(StatusCode::OK, "the order")
        .refuses(&["unknown-order"]);

    Routes::new()
        .route("/orders", items)
        .route("/orders/value", value)
        .route("/order", envelope)
        .needs(Right::Write("order"))
        .route("/order/{id}", with_totals.needs(Right::Read("order")))
        .with_state(refused)
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ItemsRequest {
    customer_ref: String,
    order_items: Vec<Item>,
    delivery: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Item {
    product_id: String,
    quantity: i64,
}

/// Notifies the subscribers of this node of an order that was refused because the request is invalid. No event records
/// such an order.
fn notify_refusal(refused: &RefusedOrders, orders: &Caller<Order>, body: &RawBody, problem: &Problem) {
    if !problem.is(ProblemKind::MALFORMED) && !problem.is(ProblemKind::RULE_VIOLATED) {
        return;
    }

    // The body can have any of the three formats.
    let body: serde_json::Value = body.json().unwrap_or_default();
    let order = [&body["data"]["order"], &body["order"]].into_iter().find(|order| order.is_object()).unwrap_or(&body);
    refused.publish(RefusedOrder {
        key: orders.idempotency_key().to_owned(),
        order: valid_id(order["orderId"].as_str()),
        customer: valid_id(order["customerId"].as_str().or(order["customerRef"].as_str())),
    });
}

/// Leaves an invalid id out. It may be as long as a request, and notifications are buffered for slow subscribers.
fn valid_id(text: Option<&str>) -> String {
    text.filter(|text| ids::is_id(text)).unwrap_or_default().to_owned()
}

async fn items(orders: Caller<Order>, refused: State<RefusedOrders>, body: RawBody) -> Result<Response, Problem> {
    place_items(&orders, &body).await.inspect_err(|problem| notify_refusal(&refused, &orders, &body, problem))
}

async fn place_items(orders: &Caller<Order>, body: &RawBody) -> Result<Response, Problem> {
    let asked: ItemsRequest = body.json()?;
    let customer = ids::id("customerRef", &asked.customer_ref)?.to_owned();
    if asked.order_items.is_empty() {
        return Err(Problem::rule("orderItems", "expected at least one"));
    }
    let mut lines = Vec::new();
    for (at, item) in asked.order_items.into_iter().enumerate() {
        ids::id(&format!("orderItems[{at}].productId"), &item.product_id)?;
        lines.push(Line { item: item.product_id, quantity: item.quantity, ..Line::default() });
    }

    let needs_delivery = wants_delivery(asked.delivery.as_deref());
    let placed = place(orders, pb::Place { customer, lines, needs_delivery, ..pb::Place::default() }).await;
    let order = placed.map_err(|problem| problem.with_renamed_path("lines", "orderItems"))?;

    let location = [(header::LOCATION, format!("/Orders/{}", order_ref(order.number)))];
    Ok((StatusCode::CREATED, location, Json(Summary::of(&order))).into_response())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ValueRequest {
    net_total: Option<Box<RawValue>>,
    customer_id: Option<String>,
    order_date: Option<String>,
}

async fn value(orders: Caller<Order>, refused: State<RefusedOrders>, body: RawBody) -> Result<Response, Problem> {
    place_value(&orders, &body).await.inspect_err(|problem| notify_refusal(&refused, &orders, &body, problem))
}

async fn place_value(orders: &Caller<Order>, body: &RawBody) -> Result<Response, Problem> {
    let asked = if body.0.is_empty() { ValueRequest::default() } else { body.json()? };
    let net = asked.net_total.map_or(Ok(DEFAULT_NET), |raw| money::of_json("netTotal", &raw))?;
    let net = ids::not_negative("netTotal", net)?;
    let customer = asked.customer_id.unwrap_or_default();
    ids::id_or_none("customerId", &customer)?;
    let order_date = asked.order_date.map(|text| dates::parse("orderDate", &text)).transpose()?;

    let wanted = pb::Place { customer, kind: Kind::Value.into(), net, order_date, ..pb::Place::default() };
    let order = place(orders, wanted).await.map_err(|problem| problem.with_renamed_path("net", "netTotal"))?;

    let location = [(header::LOCATION, format!("/orders/detail/{}", order.id))];
    Ok((StatusCode::CREATED, location, Json(OrderAmounts::of(&order))).into_response())
}

/// The body of `POST /order`: an envelope, or an object with an envelope as `data`.
#[derive(Deserialize, JsonSchema)]
struct EnvelopeRequest {
    data: Option<Envelope>,
    id: Option<String>,
    order: Option<OrderWithTotals>,
}

#[derive(Deserialize, Serialize, JsonSchema)]
struct Envelope {
    id: String,
    order: OrderWithTotals,
}

/// Places an order with prices, and replies when its checkout has begun. The envelope's id is the idempotency key if
/// the headers contain none.
async fn envelope(
    orders: Caller<Order>,
    refused: State<RefusedOrders>,
    body: RawBody,
) -> Result<Json<Envelope>, Problem> {
    place_envelope(&orders, &body).await.inspect_err(|problem| notify_refusal(&refused, &orders, &body, problem))
}

async fn place_envelope(orders: &Caller<Order>, body: &RawBody) -> Result<Json<Envelope>, Problem> {
    let Envelope { id, order } = match body.json()? {
        EnvelopeRequest { data: Some(data), .. } => data,
        EnvelopeRequest { id: Some(id), order: Some(order), .. } => Envelope { id, order },
        EnvelopeRequest { id: None, .. } => return Err(Problem::malformed("", "missing field `id`")),
        EnvelopeRequest { .. } => return Err(Problem::malformed("", "missing field `order`")),
    };
    orders.set_default_key(&id).map_err(|_| Problem::malformed("id", "expected 1 to 255 visible ASCII characters"))?;

    ids::id("order.orderId", &order.order_id)?;
    ids::id("order.customerId", &order.customer_id)?;
    check_totals(&order)?;
    let mut lines = Vec::new();
    for (at, item) in order.items.iter().enumerate() {
        ids::id(&format!("order.items[{at}].productId"), &item.product_id)?;
        lines.push(Line { item: item.product_id.clone(), quantity: item.quantity, price: item.price, quoted: true });
    }

    let needs_delivery = wants_delivery(order.delivery.as_deref()) && !lines.is_empty();
    let wanted =
        pb::Place { customer: order.customer_id, lines, needs_delivery, checkout: true, ..pb::Place::default() };
    let placed = send(orders, &order.order_id, Command::Place(wanted)).await;
    let placed = placed.map_err(|problem| problem.with_renamed_path("lines", "order.items"))?;
    Ok(Json(Envelope { id, order: OrderWithTotals::of(&placed.order) }))
}

#[derive(Serialize, JsonSchema)]
struct Wrapped<T> {
    order: T,
}

async fn with_totals(
    orders: Caller<Order>,
    Path(id): Path<String>,
) -> Result<Json<Wrapped<Wrapped<OrderWithTotals>>>, Problem> {
    let order = lookup::order(&orders, "id", &id).await?;
    Ok(Json(Wrapped { order: Wrapped { order: OrderWithTotals::of(&order) } }))
}

fn wants_delivery(delivery: Option<&str>) -> bool {
    delivery != Some("none")
}

/// Checks that the totals of the request are the sums over its items.
fn check_totals(order: &OrderWithTotals) -> Result<(), Problem> {
    let mut price = Some(0_i64);
    let mut quantity = Some(0_i64);
    for item in &order.items {
        let cost = item.quantity.checked_mul(item.price.unwrap_or_default());
        price = price.zip(cost).and_then(|(sum, cost)| sum.checked_add(cost));
        quantity = quantity.and_then(|sum| sum.checked_add(item.quantity));
    }

    for (path, given, sum) in
        [("order.totalPrice", order.total_price, price), ("order.totalQuantity", order.total_quantity, quantity)]
    {
        match sum {
            None => return Err(Problem::rule(path, "the number is too large")),
            Some(sum) if sum != given => {
                return Err(Problem::rule(path, format!("the items add up to {sum}, not to {given}")));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{super::json::OrderItem, *};

    #[test]
    fn totals_other_than_those_of_the_items_are_refused() {
        let item = |price, quantity| OrderItem { product_id: "p".into(), price: Some(price), quantity };
        let order = |total_price, total_quantity, items| OrderWithTotals {
            order_id: "1".into(),
            customer_id: "c".into(),
            total_price,
            total_quantity,
            items,
            status: "",
            delivery: None,
        };
        let name = |order| check_totals(&order).map_err(|problem| problem.to_string());
        assert_eq!(name(order(40, 5, vec![item(10, 3), item(5, 2)])), Ok(()));
        assert_eq!(name(order(0, 0, vec![])), Ok(()));
        let wrong = name(order(41, 5, vec![item(10, 3), item(5, 2)]));
        assert_eq!(wrong, Err("rule-violated: order.totalPrice: the items add up to 40, not to 41".into()));
        assert!(name(order(40, 4, vec![item(10, 3), item(5, 2)])).is_err());
        assert!(name(order(0, 3, vec![item(i64::MAX, 3)])).is_err());
    }

    #[test]
    fn envelope_is_read_alone_and_as_data() {
        let order = r#"{"orderId":"1","customerId":"c","totalPrice":6,"totalQuantity":2,"extra":1,
            "items":[{"productId":"p","price":3,"quantity":2}]}"#;
        let inner: EnvelopeRequest = serde_json::from_str(&format!(r#"{{"id":"k","order":{order}}}"#)).expect("valid");
        let outer: EnvelopeRequest =
            serde_json::from_str(&format!(r#"{{"data":{{"id":"k","order":{order}}}}}"#)).expect("valid");
        assert_eq!(inner.order, outer.data.map(|data| data.order));
        let float = order.replace("\"price\":3", "\"price\":3.0");
        assert!(serde_json::from_str::<OrderWithTotals>(&float).is_err(), "amounts are whole numbers");
        assert!(serde_json::from_str::<OrderWithTotals>(&order.replace("\"price\":3,", "")).is_err(), "and required");
    }
}
