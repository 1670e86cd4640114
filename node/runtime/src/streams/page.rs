//! `/_corduroy/streams/{topic}/{partition}`: the records of a partition, one page at a time.
use super::{follow, position::Position, record::RecordJson};
use crate::http::{Answer, HttpCall, Problem, pages, time};
use corduroy_log::{Consistency, Log, LogError, Record, Timestamp};
use futures::StreamExt as _;
use schemars::JsonSchema;
use serde::Serialize;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// A page ends once its records have this many bytes.
const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// Time limit for reading an existing record.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A page of a search for a key ends after this time.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// The JSON of a page.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Page<'r> {
    /// Number of partitions of the topic.
    partitions: usize,
    /// First available offset, and the offset after the last one.
    start: u64,
    end: u64,
    /// The `from` of the next page.
    next: u64,
    records: Vec<RecordJson<'r>>,
}

pub(crate) async fn page(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let log = request.call.log()?;
    let topic = request.param("topic");
    let limit = pages::limit(&request)?;
    let number =
        |name: &str, text: &str| text.parse::<u64>().map_err(|_| Problem::malformed(name, "expected a number"));
    let partition = u32::try_from(number("partition", request.param("partition"))?).unwrap_or(u32::MAX);
    let failed = |error: LogError| match error {
        LogError::UnknownTopic(_) | LogError::PartitionOutOfRange { .. } => {
            Problem::unknown("topic", &format!("{topic}/{partition}"))
        }
        other => Problem::of_read(&other, &format!("{topic}/{partition}")),
    };
    let (start, end) = log.offsets(topic, partition, Consistency::Stale).await.map_err(failed)?;
    let from: u64 = match (request.query("at"), request.query("from")) {
        (Some(time), _) => {
            let time = Timestamp(time::parse("at", time)?);
            log.offset_at(topic, partition, time, Consistency::Stale).await.map_err(failed)?.offset
        }
        (None, Some("earliest")) => start,
        (None, None) if request.query("key").is_some() => start,
        (None, None | Some("latest")) => end.saturating_sub(limit as u64),
        (None, Some(offset)) => number("from", offset)?,
    };
    let offsets = from.clamp(start, end.max(start))..end;
    let (records, next) = match request.query("key") {
        Some(key) => records_of_key(log, topic, partition, key.as_bytes(), offsets, limit).await,
        None => scan(log, topic, partition, None, offsets, limit).await,
    }
    .map_err(failed)?;
    request.entrance()?.count_read(&records);
    let decoder = request.call.services().decoder(topic);
    let records = records.iter().map(|record| RecordJson::new(&decoder, partition, record)).collect();
    let partitions = log.topic(topic).map_or(1, |found| found.partitions.len());
    Ok(Answer::json(&Page { partitions, start, end, next, records }))
}

/// Reads up to `limit` records at existing offsets, also of partitions that this node holds no replica of. Stops
/// earlier after about 4 MiB.
pub async fn records(
    log: &Log,
    topic: &str,
    partition: u32,
    offsets: Range<u64>,
    limit: usize,
) -> Result<Vec<Record>, LogError> {
    Ok(scan(log, topic, partition, None, offsets, limit).await?.0)
}

/// As [`scan`]. Uses the key index if this node has one.
async fn records_of_key(
    log: &Log,
    topic: &str,
    partition: u32,
    key: &[u8],
    offsets: Range<u64>,
    limit: usize,
) -> Result<(Vec<Record>, u64), LogError> {
    if let Ok(here) = log.partition(topic, partition)
        && let Ok(page) = here.read_key(key, offsets.start, PAGE_BYTES as u64, limit as u32, Consistency::Stale).await
    {
        return Ok((page.records, page.next));
    }
    scan(log, topic, partition, Some(key), offsets, limit).await
}

/// Returns the records, or those of a key, and the offset at which it has stopped.
async fn scan(
    log: &Log,
    topic: &str,
    partition: u32,
    key: Option<&[u8]>,
    offsets: Range<u64>,
    limit: usize,
) -> Result<(Vec<Record>, u64), LogError> {
    let began = Instant::now();
    let mut position = Position::default();
    position.start_at(partition, offsets.start);
    let mut records = follow::follow(log, topic, &[partition], &position, follow::OnTrim::Fail)?;
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut next = offsets.start;
    while next < offsets.end && found.len() < limit && bytes < PAGE_BYTES {
        let missing = || LogError::Unavailable(format!("{topic}/{partition} returned no record at offset {next}"));
        let record = timeout(READ_TIMEOUT, records.next()).await.map_err(|_| missing())?;
        let (_, record) = record.ok_or_else(missing)??;
        next = record.offset + 1;
        if key.is_none_or(|key| record.key.as_deref() == Some(key)) {
            bytes += record.size() as usize;
            found.push(record);
        } else if began.elapsed() > SEARCH_TIME {
            break;
        }
    }
    Ok((found, next))
}
