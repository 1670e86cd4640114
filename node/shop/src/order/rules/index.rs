//! The indexes of orders: by customer, by status and by day.
use super::status::StatusNames;
use corduroy::service::IndexKey;
use corduroy_shop_proto::order::{self as pb, state::State};

/// Version of the indexes. Raise it when the result of [`of`] changes: all nodes then rebuild them.
pub(crate) const VERSION: u16 = 2;
/// The names of the indexes.
pub(crate) const NAMES: &[&str] = &["customer", "status", "day"];

/// The index key for the orders of a customer. Case is ignored.
pub fn of_customer(customer: &str) -> IndexKey {
    IndexKey::new("customer", customer.to_ascii_lowercase())
}

/// The index key for the orders with a status, by its name in [`StatusNames::s2`]. Case is ignored.
pub fn of_status(name: &str) -> IndexKey {
    IndexKey::new("status", name.to_ascii_lowercase())
}

/// The index key for the orders of a day, by order date. Days are in UTC and counted from 1970-01-01.
pub fn of_day(day: u64) -> IndexKey {
    IndexKey::new("day", day.to_string())
}

/// The day, counted from 1970-01-01, of a time in microseconds since 1970.
pub fn day_of(micros: u64) -> u64 {
    micros / 86_400_000_000
}

/// The index keys of an order. Aliases, which only point to an order, have none.
pub(crate) fn of(state: &pb::State) -> Vec<IndexKey> {
    match &state.state {
        Some(State::Order(order)) => {
            vec![of_customer(&order.customer), of_status(StatusNames::of(order).s2), of_day(day_of(order.order_date))]
        }
        Some(State::Alias(_)) | None => Vec::new(),
    }
}
