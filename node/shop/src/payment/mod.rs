//! Payment: the credit of users, and the amounts that orders reserve.
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod page;
pub mod rules;
