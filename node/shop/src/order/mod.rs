//! Orders and their checkout.
//!
//! - `rules`: the order service with its checkout saga.
//! - `http`: creates orders, changes their lines and checks them out. `placing`: creates an order with all its lines in one request.
//!   `delivering`:
//!   marks orders as delivered. `listing`: lists of orders. `json`: orders as JSON. `lookup`: finds an order by id or
//!   reference.
//! - `page`, `list_page`: the pages of the console. `command`: the subcommand `shop order`. `webhook`: a body format for webhooks
//!   about orders.
pub(crate) mod command;
pub mod rules;

pub(crate) mod delivering;
pub(crate) mod http;
pub(crate) mod json;
pub(crate) mod list_page;
pub(crate) mod listing;
pub(crate) mod lookup;
pub(crate) mod page;
pub(crate) mod placing;
pub(crate) mod webhook;
