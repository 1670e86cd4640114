//! Daily counts of order events.
pub(crate) mod http;
pub(crate) mod page;
pub mod rules;
