//! Streams of events and notifications to clients.
//!
//! - `follow`: the partitions of a topic as one stream of records. `position`: a client's offsets as text.
//! - `sse`: the records of a topic as server-sent events. `page`: one page of a partition's records.
//! - `socket`: notifications about orders over a WebSocket. `notification`: their content. `refused_orders`: orders
//!   that were refused, and so have no events.
//!
//! Clients see committed records only. After a disconnect a client sends its last position, and the stream resumes
//! there. A stream ends when its client loses the right to read the topic.
mod follow;
mod notification;
mod page;
mod position;
mod refused_orders;
mod socket;
mod sse;

pub(crate) use self::{
    follow::{OnTrim, follow_partition},
    page::{page, records},
    refused_orders::{RefusedOrder, RefusedOrders},
    socket::notifications,
    sse::{content_of, topic},
};

use corduroy_log::RealLog;
use corduroy_node::{access::Right, http::HttpCall};
use std::{sync::Arc, time::Duration};

/// How often to check whether the node is stopping.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Resolves when this node begins to stop. Clients then resume their streams at another node.
async fn node_stopping(log: RealLog) {
    while !log.is_leaving() && !log.is_stopping() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Resolves when the client of a request loses the right to read a topic.
async fn access_lost(request: Arc<HttpCall>, topic: String) {
    request.call.access_lost(Right::Read(&topic)).await;
}
