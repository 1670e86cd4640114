//! Index keys of deliveries. The keys of the aggregates are order ids.
use corduroy::service::IndexKey;
use corduroy_shop_proto::delivery::{self as pb, Status};

/// Version of the indexes. Increment it when [`of`] returns other keys: the indexes are then rebuilt.
pub(crate) const VERSION: u16 = 1;
/// The names of the indexes.
pub(crate) const NAMES: &[&str] = &["day", "state"];

/// The index key of deliveries on a day, in days since 1970-01-01.
pub fn of_day(day: i64) -> IndexKey {
    IndexKey::new("day", day.to_string())
}

/// The index key of deliveries in a state, by its [`state_name`] in any case.
pub fn of_state(name: &str) -> IndexKey {
    IndexKey::new("state", name.to_ascii_lowercase())
}

/// The name of a state in routes and replies.
pub fn state_name(status: Status) -> &'static str {
    match status {
        Status::Unspecified => "requested",
        Status::Held => "held",
        Status::Refused => "refused",
        Status::Voided => "voided",
        Status::Scheduled => "scheduled",
        Status::Delivered => "delivered",
    }
}

/// The day of a delivery, in days since 1970-01-01. `None`: no slot was reserved.
pub fn day_of(delivery: &pb::Delivery) -> Option<i64> {
    let status = delivery.status();
    let has_day = status != Status::Refused && (status != Status::Voided || delivery.day != 0);
    has_day.then_some(delivery.day)
}

/// All index keys of a delivery.
pub(crate) fn of(delivery: &pb::Delivery) -> Vec<IndexKey> {
    let state = of_state(state_name(delivery.status()));
    day_of(delivery).map(of_day).into_iter().chain([state]).collect()
}
