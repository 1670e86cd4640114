//! Deliveries: one slot on a day per confirmed order.
pub(crate) mod http;
pub(crate) mod page;
pub mod rules;
