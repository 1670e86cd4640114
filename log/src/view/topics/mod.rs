//! The view of topics: an index of the log by time and by key.
//!
//! | tree | key | value |
//! |---|---|---|
//! | `times` | log time (8, big-endian), offset (8, big-endian) | index of the entry |
//! | `keys` | digest of the key (16), offset of the last record with it in its batch (8, big-endian) | index of the entry, offset of its first record |
//! | `spans` | level (1), offset of the last record of the span (8, big-endian) | highest timestamp in the span |
//! | `tail` | none | what has been appended since the last key of `times`, and since the last span of each level |
//!
//! `times` is sparse: one position per second or MiB, whichever comes first. From there a search reads the headers of the batches. `keys`
//! exists for topics with a key index, and has one position per key and batch. It stores only digests of the keys, so a lookup compares
//! the real keys of the records that it finds.
//!
//! The timestamps that producers give their records can be in any order. So `spans` divides the records into spans, and has the highest
//! timestamp of each. A search skips long spans, then short ones, and reads the first one that can have its record.
use super::{Change, View, ViewInput, ViewReader};
use crate::{
    id::Offset,
    producer::{KeyDigest, digest_of},
    world::{Direction, Pair, StoreError, Tree},
};
use bincode::{Decode, Encode};
use corduroy_proto::Timestamp;
use std::{collections::BTreeMap, ops::Bound, time::Duration};

/// The name of the view.
pub(crate) const NAME: &str = "topics";

const TIMES: Tree = "times";
const KEYS: Tree = "keys";
const SPANS: Tree = "spans";
const TAIL: Tree = "tail";

/// Minimum distance between two positions in `times`; either one is enough.
const TIME_APART: Duration = Duration::from_secs(1);
const BYTES_APART: u64 = 1 << 20;
/// The bytes of batches after which a span ends, for each level.
const SPAN_BYTES: [u64; 2] = [256 << 20, 256 << 10];
/// The spans of one level that one query skips at most. A long span has no more short ones.
const SPANS_PER_QUERY: usize = 1024;

/// The view of topics; see the module documentation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Topics;

/// The part of a partition that is not indexed yet. It is one value, because each batch changes it.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct Tail {
    /// `None`: `times` has no position yet.
    pace: Option<Pace>,
    spans: [OpenSpan; SPAN_BYTES.len()],
}

/// Time of the last position in `times`, and the bytes appended since.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct Pace {
    time: u64,
    bytes: u64,
}

/// The records after the last span of a level.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
struct OpenSpan {
    bytes: u64,
    max_timestamp_ms: Option<i64>,
}

/// A position in the log: index of an entry, and offset of its first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryPosition {
    pub index: u64,
    pub base: Offset,
}

/// A batch that has records with a given key.
pub(crate) struct KeyBatch {
    /// Offset of the last record with that key in the batch.
    pub last: Offset,
    pub position: EntryPosition,
}

impl View for Topics {
    fn name(&self) -> &'static str {
        NAME
    }

    fn version(&self) -> u32 {
        3
    }

    fn trees(&self) -> &'static [Tree] {
        &[TIMES, KEYS, SPANS, TAIL]
    }

    fn trees_by_offset(&self) -> &'static [Tree] {
        &[TIMES, KEYS, SPANS]
    }

    fn covers(&self, _topic: &str) -> bool {
        true
    }

    fn apply(&self, input: &ViewInput<'_>, change: &mut Change<'_>) -> Result<(), StoreError> {
        let mut tail: Tail = change.get_as(TAIL, &[])?.unwrap_or_default();
        put_time(input, change, &mut tail)?;
        put_spans(input, change, &mut tail)?;
        change.put_as(TAIL, &[], &tail)?;

        if input.key_index() { put_keys(input, change) } else { Ok(()) }
    }
}

/// Adds the position of a batch to `times`, if one is due. Batches without records count, too, because a search has to pass them.
fn put_time(input: &ViewInput<'_>, change: &mut Change<'_>, tail: &mut Tail) -> Result<(), StoreError> {
    let time = input.time().0;
    let mut pace = match tail.pace {
        Some(pace) if pace.bytes < BYTES_APART && time.saturating_sub(pace.time) < TIME_APART.as_micros() as u64 => {
            pace
        }
        _ => {
            let key = [time.to_be_bytes(), input.base().to_be_bytes()].concat();
            change.put_as(TIMES, &key, &input.index())?;
            Pace { time, bytes: 0 }
        }
    };

    pace.bytes += input.bytes();
    tail.pace = Some(pace);
    Ok(())
}

/// Adds the records of a batch to the open spans, and ends those that are full.
fn put_spans(input: &ViewInput<'_>, change: &mut Change<'_>, tail: &mut Tail) -> Result<(), StoreError> {
    if input.added() == 0 {
        return Ok(());
    }

    let last = input.base() + input.added() - 1;
    let max_timestamp_ms = input.batch.max_timestamp_ms();
    for (level, span) in tail.spans.iter_mut().enumerate() {
        span.bytes += input.bytes();
        span.max_timestamp_ms = span.max_timestamp_ms.max(max_timestamp_ms);
        if span.bytes >= SPAN_BYTES[level] {
            change.put_as(SPANS, &span_key(level, last), &span.max_timestamp_ms)?;
            *span = OpenSpan::default();
        }
    }
    Ok(())
}

fn span_key(level: usize, last: Offset) -> Vec<u8> {
    [&[level as u8][..], &last.to_be_bytes()].concat()
}

fn put_keys(input: &ViewInput<'_>, change: &mut Change<'_>) -> Result<(), StoreError> {
    let last: BTreeMap<KeyDigest, Offset> = input.keys().map(|(offset, key)| (digest_of(key), offset)).collect();
    for (key, offset) in last {
        change.put_as(KEYS, &key_at(&key, offset), &(input.index(), input.base()))?;
    }
    Ok(())
}

fn key_at(key: &KeyDigest, offset: Offset) -> Vec<u8> {
    [&key.0[..], &offset.to_be_bytes()].concat()
}

/// The number at the end of a key of a tree.
fn last_number(tree: Tree, key: &[u8]) -> Result<u64, StoreError> {
    let short = || StoreError::Damaged(format!("a key of {tree} is too short"));
    Ok(u64::from_be_bytes(*key.last_chunk().ok_or_else(short)?))
}

/// Where to start the search for the first record at or after a time: everything before is older. `None`: at the start
/// of the log.
pub(crate) fn position_before(reader: &ViewReader<'_>, time: Timestamp) -> Result<Option<EntryPosition>, StoreError> {
    let to = time.0.to_be_bytes();
    let older = reader.range(TIMES, (Bound::Unbounded, Bound::Excluded(&to)), Direction::Descending, 1)?;
    let position =
        |(key, value): &Pair| Ok(EntryPosition { base: last_number(TIMES, key)?, index: reader.decode(TIMES, value)? });
    older.first().map(position).transpose()
}

/// Where to continue the search for the first record from offset `from` on with this timestamp or a later one. All records that it skips
/// have earlier timestamps.
pub(crate) fn skip_earlier_spans(
    reader: &ViewReader<'_>,
    mut from: Offset,
    timestamp_ms: i64,
) -> Result<Offset, StoreError> {
    for level in 0..SPAN_BYTES.len() {
        let first = span_key(level, from);
        let last = span_key(level, Offset::MAX);
        let range = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        for (key, value) in reader.range(SPANS, range, Direction::Ascending, SPANS_PER_QUERY)? {
            if reader.decode::<Option<i64>>(SPANS, &value)? >= Some(timestamp_ms) {
                break;
            }
            from = last_number(SPANS, &key)? + 1;
        }
    }
    Ok(from)
}

/// The batches that have records with a key at offsets from `from` to `end` (exclusive), in order and at most `limit`.
pub(crate) fn batches_of_key(
    reader: &ViewReader<'_>,
    key: &KeyDigest,
    from: Offset,
    end: Offset,
    limit: usize,
) -> Result<Vec<KeyBatch>, StoreError> {
    let from = key_at(key, from);
    let to = key_at(key, end);
    let pairs = reader.range(KEYS, (Bound::Included(&from), Bound::Excluded(&to)), Direction::Ascending, limit)?;
    pairs.iter().map(|pair| decode_key_batch(reader, pair)).collect()
}

fn decode_key_batch(reader: &ViewReader<'_>, (key, value): &Pair) -> Result<KeyBatch, StoreError> {
    let (index, base) = reader.decode(KEYS, value)?;
    Ok(KeyBatch { last: last_number(KEYS, key)?, position: EntryPosition { index, base } })
}
