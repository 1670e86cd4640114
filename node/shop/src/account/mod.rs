//! Customer accounts: balance, orders, vouchers, and all events of a customer in one sequence.
pub(crate) mod command;
pub(crate) mod http;
pub mod rules;
