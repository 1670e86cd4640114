//! Finds the order or item that a request names. An order has an id, and a reference such as `OS000017-ORD`, which is
//! read in upper and lower case.
use super::rules::{Order, parse_ref, partition_of_ref, ref_key};
use crate::stock::rules::Stock;
use corduroy_node::http::{Call, HttpCall, Problem};
use corduroy_shop_proto::{
    order::{self as pb, state::State},
    stock,
};

/// The id of the order that a path parameter names by id or reference. The order may not exist.
pub(crate) async fn order_id(request: &HttpCall, name: &str) -> Result<String, Problem> {
    order_id_of(&request.call, request.id(name)?).await
}

/// The id of the order with this id or reference. The order may not exist.
pub(crate) async fn order_id_of(call: &Call, text: &str) -> Result<String, Problem> {
    if let Some(number) = parse_ref(text) {
        let partition = partition_of_ref(number, call.partitions::<Order>()?);
        let found = call.get_in::<Order>(partition, &ref_key(number)).await?;
        if let Some(State::Alias(id)) = found.and_then(|state| state.state) {
            return Ok(id);
        }
    }
    // The id of an order may look like a reference.
    Ok(text.to_owned())
}

/// The order with this id.
pub(crate) async fn order_of(call: &Call, id: &str) -> Result<Option<pb::Order>, Problem> {
    Ok(match call.get::<Order>(id).await?.and_then(|state| state.state) {
        Some(State::Order(order)) => Some(order),
        Some(State::Alias(_)) | None => None,
    })
}

/// The order that a path parameter names by id or reference.
pub(crate) async fn order(request: &HttpCall, name: &str) -> Result<pb::Order, Problem> {
    order_named(&request.call, request.id(name)?).await
}

/// The order with this id or reference.
pub(crate) async fn order_named(call: &Call, text: &str) -> Result<pb::Order, Problem> {
    let id = order_id_of(call, text).await?;
    order_of(call, &id).await?.ok_or_else(|| Problem::unknown("order", text))
}

/// The item with this id.
pub(crate) async fn item(call: &Call, id: &str) -> Result<Option<stock::Item>, Problem> {
    Ok(match call.get::<Stock>(id).await?.and_then(|state| state.state) {
        Some(stock::state::State::Item(item)) => Some(item),
        Some(stock::state::State::Hold(_)) | None => None,
    })
}
