//! The running checkouts, and the events of an order in all services.
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod page;
