//! The types of activity: the kinds of order events that are counted per day.

/// A type of activity. Never change or reuse its number: it is stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActivityType {
    /// Number in stored events.
    pub number: u32,
    /// Code in responses and in the setting `activity.types`.
    pub code: &'static str,
    /// Name for people.
    pub name: &'static str,
}

pub(crate) const CREATED: ActivityType = ActivityType { number: 1, code: "ORDER_CREATED", name: "Order Created" };
pub(crate) const COMPLETED: ActivityType = ActivityType { number: 2, code: "ORDER_COMPLETED", name: "Order Completed" };
pub(crate) const CANCELLED: ActivityType = ActivityType { number: 3, code: "ORDER_CANCELLED", name: "Order Cancelled" };

/// All types.
pub const TYPES: [ActivityType; 3] = [CREATED, COMPLETED, CANCELLED];

/// The type with this number.
pub fn with_number(number: u32) -> Option<ActivityType> {
    TYPES.into_iter().find(|known| known.number == number)
}

/// The type with this code.
pub fn with_code(code: &str) -> Option<ActivityType> {
    TYPES.into_iter().find(|known| known.code == code)
}

/// The code of a type, or its number if this build does not know it.
pub(crate) fn code_or_number(number: u32) -> String {
    with_number(number).map_or_else(|| number.to_string(), |known| known.code.to_owned())
}
