//! Finds the order that a request names by its id or by its reference, such as `OS000017-ORD` (case is ignored). A reference is resolved
//! through an alias: a key of the order service whose state is only the id of an order.
use super::rules::{Order, parse_ref, partition_of_ref, ref_key};
use crate::ids;
use corduroy::{Caller, Problem};
use corduroy_shop_proto::order::{self as pb, state::State};

/// The id of the order with this id or reference. The order may not exist. `field` names the text in the error.
pub(crate) async fn order_id(orders: &Caller<Order>, field: &str, text: &str) -> Result<String, Problem> {
    if let Some(number) = parse_ref(ids::id(field, text)?) {
        // A client that may only change orders, or read deliveries, can name an order by its reference, too.
        let partition = orders.unrestricted().in_partition(partition_of_ref(number, orders.partitions()?.end));
        if let Some(State::Alias(id)) = partition.get(&ref_key(number)).await?.and_then(|state| state.state) {
            return Ok(id);
        }
    }
    // The id of an order may look like a reference.
    Ok(text.to_owned())
}

/// The order with this id or reference, if it exists.
pub(crate) async fn find(orders: &Caller<Order>, field: &str, text: &str) -> Result<Option<pb::Order>, Problem> {
    let id = order_id(orders, field, text).await?;
    Ok(orders.get(&id).await?.and_then(into_order))
}

/// The order with this id or reference, or the problem `unknown-order`.
pub(crate) async fn order(orders: &Caller<Order>, field: &str, text: &str) -> Result<pb::Order, Problem> {
    find(orders, field, text).await?.ok_or_else(|| Problem::unknown("order", text))
}

/// `None`: the state is that of an alias.
pub(crate) fn as_order(state: &pb::State) -> Option<&pb::Order> {
    match state.state.as_ref()? {
        State::Order(order) => Some(order),
        State::Alias(_) => None,
    }
}

/// As [`as_order`].
pub(crate) fn into_order(state: pb::State) -> Option<pb::Order> {
    match state.state? {
        State::Order(order) => Some(order),
        State::Alias(_) => None,
    }
}
