//! Streams of records to clients, and parts from which a program builds its own.
//!
//! - `record`: a record as JSON.
//! - `sse`: the records of a topic as server-sent events.
//!
//! Clients see committed records only. After a disconnect a client sends its last position, and the stream resumes
//! there. A stream ends when its client loses the right to read the topic.
mod record;
mod sse;

pub use self::{
    record::{HeaderJson, NewRecordJson, RecordContent, RecordFieldError, traceparent_of},
    sse::{check_not_lost, check_not_past_end, ends, of_topic},
};
pub(crate) use self::{
    record::{RecordJson, is_portable_json},
    sse::routes,
};
pub use crate::api::reader::{
    follow::{OnTrim, PartitionRecord, RecordStream, follow, follow_partition},
    position::{Position, PositionText, split_restore_id, with_restore_id},
};

use corduroy_log::Log;
use std::time::Duration;

/// How often to check whether the node is stopping.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Resolves when this node begins to stop. Clients then resume their streams at another node.
pub async fn node_stopping(log: Log) {
    while !log.is_leaving() && !log.is_stopping() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
