//! Orders that were refused because their request was invalid. They have no event in the log, so the node that refused
//! one notifies only the clients that are connected to it at that moment.
use tokio::sync::broadcast::{Receiver, Sender, channel};

/// Refused orders that are buffered for a slow subscriber. It misses older ones.
const BUFFERED: usize = 256;

/// An order that was refused. Ids that are missing in the request, or invalid, are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RefusedOrder {
    /// The idempotency key of the request.
    pub key: String,
    pub order: String,
    pub customer: String,
}

/// A broadcast channel for the orders that this node refuses.
#[derive(Clone, Debug)]
pub(crate) struct RefusedOrders(Sender<RefusedOrder>);

impl Default for RefusedOrders {
    fn default() -> Self {
        RefusedOrders(channel(BUFFERED).0)
    }
}

impl RefusedOrders {
    /// Sends a refused order to all subscribers.
    pub(crate) fn publish(&self, order: RefusedOrder) {
        // Sending fails if there are no subscribers.
        let _ = self.0.send(order);
    }

    /// Receives all refused orders from now on.
    pub(crate) fn subscribe(&self) -> Receiver<RefusedOrder> {
        self.0.subscribe()
    }
}
