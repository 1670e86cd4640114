//! ListOffsets: the start or the end of a partition, or the first record with a timestamp, at its leader.
//!
//! **Invariant**: a search uses the timestamps that Fetch returns.
use crate::{
    codec::{Code, Error, messages::*},
    context::{Context, flatten, for_each_partition},
};
use corduroy_log::{Consistency::Linearizable, Offset};
use std::{collections::BTreeSet, ops::Range};

/// In place of a timestamp or an offset: the end and the start of a partition.
const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
/// Memory that is set aside while a search reads and decodes batches.
const SEARCH_BYTES: usize = 16 << 20;

pub(crate) async fn list_offsets(cx: &Context, request: ListOffsets) -> ListOffsetsResponse {
    // As in Kafka, a request may name a partition only once. That also limits its work.
    let mut seen = BTreeSet::new();
    let asked = flatten(&request.topics).into_iter().map(|(topic, query)| (topic, query.index));
    let repeated = &BTreeSet::from_iter(asked.filter(|partition| !seen.insert(*partition)));

    let answer = |topic, &OffsetQuery { index, timestamp, .. }| async move {
        let found = match repeated.contains(&(topic, index)) {
            true => Err(Code::INVALID_REQUEST),
            false => find_offset(cx, topic, index, timestamp).await,
        };
        match found {
            Ok(Some(TimedOffset { offset, timestamp })) => {
                OffsetResult { index, offset: offset.cast_signed(), timestamp, ..Default::default() }
            }
            missing => OffsetResult { index, error: missing.err().unwrap_or_default(), ..Default::default() },
        }
    };
    ListOffsetsResponse { topics: for_each_partition(&request.topics, answer).await, ..Default::default() }
}

/// An offset, and the timestamp of its record.
struct TimedOffset {
    offset: Offset,
    /// -1 for the start and the end of a partition.
    timestamp: i64,
}

/// Finds the offset for a timestamp. `None`: all records are older.
async fn find_offset(cx: &Context, topic: &str, index: u32, timestamp: i64) -> Result<Option<TimedOffset>, Code> {
    let readable = cx.check_read(topic).and_then(|()| cx.led_partition(topic, index));
    let partition = readable.map_err(|Error { code, .. }| code)?;

    match timestamp {
        LATEST | EARLIEST => {
            let offsets = partition.offsets(Linearizable).await;
            let Range { start, end } = offsets.map_err(|_| Code::NOT_LEADER_OR_FOLLOWER)?;
            Ok(Some(TimedOffset { offset: if timestamp == LATEST { end } else { start }, timestamp: -1 }))
        }
        // Kafka gives other negative numbers a meaning only in later versions, and has this answer for the earlier ones.
        ..0 => Err(Code::UNSUPPORTED_VERSION),
        _ => {
            let _reading = cx.session.memory(SEARCH_BYTES).await;
            let found =
                partition.first_record_since(timestamp, Linearizable).await.map_err(|_| Code::LEADER_NOT_AVAILABLE)?;
            Ok(found.map(|record| TimedOffset { offset: record.offset, timestamp: record.timestamp_ms() }))
        }
    }
}
