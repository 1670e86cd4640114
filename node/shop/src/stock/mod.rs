//! Stock: items, their prices, and the quantities that orders reserve.
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod page;
pub mod rules;
