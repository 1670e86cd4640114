//! Vouchers, which customers get for large orders, also for orders of other systems.
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod inbox;
pub(crate) mod page;
pub mod rules;
