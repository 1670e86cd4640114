//! Shows running checkouts (sagas) over HTTP, in the console and on the command line. The saga itself is in `order/rules`.
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod page;
