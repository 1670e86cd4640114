//! Places complete orders: for items that the checkout prices, for items with prices, or for an amount.
use super::{
    http as orders,
    json::{OrderAmounts, OrderWithTotals, Summary},
    lookup,
    rules::order_ref,
};
use crate::{
    dates, ids, money,
    notifications::{RefusedOrder, RefusedOrders},
};
use corduroy_node::http::{Answer, Call, HttpCall, Problem};
use corduroy_shop_proto::order as pb;
use pb::{Kind, Line, command::Command};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::sync::Arc;

/// Net amount of an order for which the request names none, in cents.
pub(crate) const DEFAULT_NET: i64 = 15_000;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ItemsRequest {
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
pub(crate) fn notify_refusal(call: &Call, problem: &Problem, order: &str, customer: &str) {
    if problem.is("malformed") || problem.is("rule-violated") {
        // The notification is buffered for slow subscribers. An invalid id is left out: it may be as long as a request.
        let named = |text: &str| if ids::is_id(text) { text.to_owned() } else { String::new() };
        let key = call.key().text().to_owned();
        let order = named(order);
        let customer = named(customer);
        if let Some(refused) = call.shared::<RefusedOrders>() {
            refused.publish(RefusedOrder { key, order, customer });
        }
    }
}

/// Calls [`notify_refusal`] with the ids in the body of the request, in any of its formats.
fn notify_refusal_of_body(request: &HttpCall, problem: &Problem) {
    let body: serde_json::Value = request.json().unwrap_or_default();
    let order = [&body["data"]["order"], &body["order"]].into_iter().find(|order| order.is_object()).unwrap_or(&body);
    let text = |name: &str| order[name].as_str();
    let customer = text("customerId").or_else(|| text("customerRef"));
    notify_refusal(&request.call, problem, text("orderId").unwrap_or_default(), customer.unwrap_or_default());
}

pub(crate) async fn items(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    place_items(&request).await.inspect_err(|problem| notify_refusal_of_body(&request, problem))
}

async fn place_items(request: &HttpCall) -> Result<Answer, Problem> {
    let asked: ItemsRequest = request.json()?;
    let customer = ids::id("customerRef", &asked.customer_ref)?.to_owned();
    if asked.order_items.is_empty() {
        return Err(Problem::rule("orderItems", "expected at least one"));
    }
    let mut lines = Vec::new();
    for (at, item) in asked.order_items.into_iter().enumerate() {
        ids::id(&format!("orderItems[{at}].productId"), &item.product_id)?;
        lines.push(Line { item: item.product_id, quantity: item.quantity, ..Line::default() });
    }
    let needs_delivery = is_delivered(asked.delivery.as_deref());
    let place = pb::Place { customer, lines, needs_delivery, ..pb::Place::default() };
    let placed = orders::place(&request.call, place).await;
    let order = placed.map_err(|problem| problem.with_renamed_path("lines", "orderItems"))?;
    let location = format!("/Orders/{}", order_ref(order.number));
    Ok(Answer::json(&Summary::of(&order)).created(&location))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ValueRequest {
    net_total: Option<Box<RawValue>>,
    customer_id: Option<String>,
    order_date: Option<String>,
}

pub(crate) async fn value(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    place_value(&request).await.inspect_err(|problem| notify_refusal_of_body(&request, problem))
}

async fn place_value(request: &HttpCall) -> Result<Answer, Problem> {
    let asked: ValueRequest = request.json_or_default()?;
    let net = asked.net_total.map_or(Ok(DEFAULT_NET), |raw| money::of_json("netTotal", &raw))?;
    let net = ids::not_negative("netTotal", net)?;
    let customer = asked.customer_id.unwrap_or_default();
    ids::id_or_none("customerId", &customer)?;
    let order_date = asked.order_date.map(|text| dates::parse("orderDate", &text)).transpose()?;
    let place = pb::Place { customer, kind: Kind::Value.into(), net, order_date, ..pb::Place::default() };
    let placed = orders::place(&request.call, place).await;
    let order = placed.map_err(|problem| problem.with_renamed_path("net", "netTotal"))?;
    let location = format!("/orders/detail/{}", order.id);
    Ok(Answer::json(&OrderAmounts::of(&order)).created(&location))
}

/// The body of `POST /order`: an envelope, or an object with an envelope as `data`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct EnvelopeRequest {
    data: Option<Envelope>,
    id: Option<String>,
    order: Option<OrderWithTotals>,
}

#[derive(Deserialize, Serialize, JsonSchema)]
pub(crate) struct Envelope {
    id: String,
    order: OrderWithTotals,
}

/// Places an order with prices, and replies when its checkout has begun. The envelope's id is the idempotency key if
/// the headers contain none.
pub(crate) async fn envelope(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    place_envelope(&request).await.inspect_err(|problem| notify_refusal_of_body(&request, problem))
}

async fn place_envelope(request: &HttpCall) -> Result<Answer, Problem> {
    let Envelope { id, order } = match request.json()? {
        EnvelopeRequest { data: Some(data), .. } => data,
        EnvelopeRequest { id: Some(id), order: Some(order), .. } => Envelope { id, order },
        EnvelopeRequest { id: None, .. } => return Err(Problem::malformed("", "missing field `id`")),
        EnvelopeRequest { .. } => return Err(Problem::malformed("", "missing field `order`")),
    };
    request
        .call
        .set_default_key(&id)
        .map_err(|_| Problem::malformed("id", "expected 1 to 255 visible ASCII characters"))?;
    ids::id("order.orderId", &order.order_id)?;
    ids::id("order.customerId", &order.customer_id)?;
    check_totals(&order)?;
    let mut lines = Vec::new();
    for (at, item) in order.items.iter().enumerate() {
        ids::id(&format!("order.items[{at}].productId"), &item.product_id)?;
        let (item, quantity, price) = (item.product_id.clone(), item.quantity, item.price);
        lines.push(Line { item, quantity, price, quoted: true });
    }
    let needs_delivery = is_delivered(order.delivery.as_deref());
    let placed = place_priced(&request.call, &order.order_id, order.customer_id, lines, needs_delivery).await;
    let placed = placed.map_err(|problem| problem.with_renamed_path("lines", "order.items"))?;
    Ok(Answer::json(&Envelope { id, order: OrderWithTotals::of(&placed) }))
}

/// Places an order with an id from the caller and lines with prices, and begins its checkout.
pub(crate) async fn place_priced(
    call: &Call,
    id: &str,
    customer: String,
    lines: Vec<Line>,
    needs_delivery: bool,
) -> Result<pb::Order, Problem> {
    let needs_delivery = needs_delivery && !lines.is_empty();
    let place = pb::Place { customer, lines, needs_delivery, checkout: true, ..pb::Place::default() };
    Ok(orders::send(call, id, Command::Place(place)).await?.0)
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Wrapped<T> {
    order: T,
}

pub(crate) async fn with_totals(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let order = lookup::order(&request, "id").await?;
    Ok(Answer::json(&Wrapped { order: Wrapped { order: OrderWithTotals::of(&order) } }))
}

fn is_delivered(delivery: Option<&str>) -> bool {
    delivery != Some("none")
}

/// Checks that the totals of the request are the sums over its items.
fn check_totals(order: &OrderWithTotals) -> Result<(), Problem> {
    let (mut price, mut quantity) = (Some(0_i64), Some(0_i64));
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
