//! Streams of records to clients, and parts from which a program builds its own.
//!
//! - `follow`: the partitions of a topic as one stream of records. `position`: a client's offsets as text.
//! - `record`: a record as JSON.
//! - `sse`: the records of a topic as server-sent events. `page`: one page of a partition's records.
//!
//! Clients see committed records only. After a disconnect a client sends its last position, and the stream resumes
//! there. A stream ends when its client loses the right to read the topic.
mod follow;
mod page;
mod position;
mod record;
mod sse;

pub use self::{
    follow::{OnTrim, Records, follow, follow_partition},
    page::records,
    position::{Position, split_restore_id, with_restore_id},
    record::{HeaderJson, NewRecordJson, RecordContent, traceparent_of},
    sse::{check_not_lost, check_not_past_end, ends, of_topic},
};
pub(crate) use self::{
    page::{Page, PageQuery},
    record::{RecordJson, is_portable_json},
};

use crate::{
    access::{Right, RouteAccess},
    http::{HttpCall, Route, routes::get},
};
use axum::http::StatusCode;
use corduroy_log::Log;
use std::{sync::Arc, time::Duration};

/// How often to check whether the node is stopping.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Resolves when this node begins to stop. Clients then resume their streams at another node.
pub async fn node_stopping(log: Log) {
    while !log.is_leaving() && !log.is_stopping() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Resolves when the client of a request loses the right to read a topic.
pub async fn access_lost(request: Arc<HttpCall>, topic: String) {
    request.call.access_lost(Right::Read(&topic)).await;
}

const STREAM: &[(&str, &str)] = &[
    ("partition", "only this partition. Default: all"),
    ("from", "earliest, latest (default), or the first offset: 17 of one partition, 0:17,1:20 of several"),
    ("key", "only records with this key"),
];

pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/_corduroy/streams/{topic}", "Stream the records of a topic", RouteAccess::Topic, sse::topic)
            .query(STREAM)
            .media("text/event-stream")
            .response(StatusCode::OK, "server-sent events; Last-Event-ID resumes the stream")
            .refuses(&["unknown-topic", "rule-violated"]),
    ]
}
