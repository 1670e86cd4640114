//! Notifications about orders over a WebSocket.
//!
//! `socket`: the connection. `notification`: their content. `refused_orders`: orders that were refused, and so have no
//! events.
mod notification;
mod refused_orders;
mod socket;

pub(crate) use self::{
    refused_orders::{RefusedOrder, RefusedOrders},
    socket::routes,
};
