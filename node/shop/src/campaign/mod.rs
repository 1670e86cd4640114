//! Marketing campaigns and their events.
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod page;
pub mod rules;
