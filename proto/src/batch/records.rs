//! Encoding and decoding of records.
use super::{BatchError, Kind};
use crate::{Header, NewRecord};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::ops::Range;

/// Bytes that every record begins with.
const FIXED: usize = 12;
/// Bytes of a header before its name.
const HEADER_FIXED: usize = 6;
/// In place of a length: there is no key, or the value of a header is null.
const ABSENT: u32 = u32::MAX;
/// Flag of a record whose value is null.
const NULL_VALUE: u16 = 1;
/// Flag of a record whose fixed part is followed by an event time.
const HAS_TIME: u16 = 1 << 1;
const TIME_BYTES: usize = 8;

/// Bytes a record takes in a batch.
pub fn record_len(record: &NewRecord) -> u64 {
    let time = record.event_time_ms.map_or(0, |_| TIME_BYTES);
    record.size() + (FIXED + time + HEADER_FIXED * record.headers.len()) as u64
}

/// Encodes a record. It must have at most 65535 headers, names of at most 65535 bytes, and less than 4 GiB in all.
/// Null values must be empty.
pub fn put_record(buffer: &mut BytesMut, record: &NewRecord) {
    buffer.put_u32_le(record.value.len() as u32);
    buffer.put_u32_le(record.key.as_ref().map_or(ABSENT, |key| key.len() as u32));
    buffer.put_u16_le(record.headers.len() as u16);
    buffer.put_u16_le(if record.null_value { NULL_VALUE } else { 0 } | record.event_time_ms.map_or(0, |_| HAS_TIME));

    if let Some(time) = record.event_time_ms {
        buffer.put_i64_le(time);
    }
    if let Some(key) = &record.key {
        buffer.extend_from_slice(key);
    }
    for header in &record.headers {
        buffer.put_u16_le(header.name.len() as u16);
        buffer.put_u32_le(if header.null_value { ABSENT } else { header.value.len() as u32 });
        buffer.extend_from_slice(header.name.as_bytes());
        buffer.extend_from_slice(&header.value);
    }
    buffer.extend_from_slice(&record.value);
}

fn length(encoded: u32) -> Option<usize> {
    (encoded != ABSENT).then_some(encoded as usize)
}

/// Iterator over the records of a batch. If the batch is invalid, it ends with one error.
#[derive(Clone, Debug)]
pub struct Records {
    batch: Bytes,
    /// Where the next record begins.
    at: usize,
    number: u32,
    count: u32,
    /// The iterator has ended.
    done: bool,
}

impl Records {
    pub(super) fn new(batch: Bytes, at: usize, count: u32, kind: Kind) -> Self {
        Records { batch, at, number: 0, count, done: kind == Kind::Cursors }
    }

    /// Number of records left, according to the header of the batch.
    pub fn remaining(&self) -> u32 {
        if self.done { 0 } else { self.count - self.number }
    }

    /// Moves `at` forward by `len` bytes, and returns their range. `part` names the bytes in the error.
    fn advance(&self, at: &mut usize, len: usize, part: &'static str) -> Result<Range<usize>, BatchError> {
        let total = self.batch.len();
        let end = at.checked_add(len).filter(|end| *end <= total).ok_or(BatchError::Short(total, part))?;
        Ok(std::mem::replace(at, end)..end)
    }

    fn read(&mut self) -> Result<NewRecord, BatchError> {
        let number = self.number;
        let mut at = self.at;

        let mut fixed = &self.batch[self.advance(&mut at, FIXED, "record header")?];
        let value_len = fixed.get_u32_le();
        let key_len = fixed.get_u32_le();
        let header_count = fixed.get_u16_le();
        let flags = fixed.get_u16_le();
        let null_value = flags & NULL_VALUE != 0;
        if flags & !(NULL_VALUE | HAS_TIME) != 0 || null_value && value_len > 0 {
            return Err(BatchError::Reserved(number));
        }

        let event_time_ms = match flags & HAS_TIME {
            0 => None,
            _ => Some((&self.batch[self.advance(&mut at, TIME_BYTES, "record time")?]).get_i64_le()),
        };
        let key = match key_len {
            ABSENT => None,
            n => Some(self.batch.slice(self.advance(&mut at, n as usize, "record key")?)),
        };

        let mut headers = Vec::with_capacity(header_count.into());
        for _ in 0..header_count {
            let mut lengths = &self.batch[self.advance(&mut at, HEADER_FIXED, "header length")?];
            let name_len = lengths.get_u16_le() as usize;
            let len = length(lengths.get_u32_le());
            let name = &self.batch[self.advance(&mut at, name_len, "header name")?];
            let name = str::from_utf8(name).map_err(|_| BatchError::HeaderName(number))?.to_owned();
            let value = self.batch.slice(self.advance(&mut at, len.unwrap_or(0), "header value")?);
            headers.push(Header { name, value, null_value: len.is_none() });
        }

        let value = self.batch.slice(self.advance(&mut at, value_len as usize, "record value")?);
        self.at = at;
        self.number += 1;
        Ok(NewRecord { key, headers, value, null_value, event_time_ms })
    }
}

impl Iterator for Records {
    type Item = Result<NewRecord, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        if self.number == self.count {
            self.done = true;
            let trailing = self.batch.len() - self.at;
            return (trailing > 0).then_some(Err(BatchError::Trailing(trailing)));
        }

        let record = self.read();
        self.done = record.is_err();
        Some(record)
    }

    /// Skips records without decoding them. If one of them is truncated or has unknown flags, its error is returned.
    fn nth(&mut self, skipped: usize) -> Option<Self::Item> {
        for _ in 0..skipped {
            let mut rest = &self.batch[self.at..];
            if self.remaining() == 0 || take_outline(&mut rest).is_none_or(|outline| outline.has_unknown_flags) {
                break;
            }
            self.at = self.batch.len() - rest.len();
            self.number += 1;
        }
        self.next()
    }

    /// Limits the count in the header by the number of bytes, because the header may be wrong.
    fn size_hint(&self) -> (usize, Option<usize>) {
        let most = (self.batch.len() - self.at) / FIXED;
        ((self.remaining() as usize).min(most), None)
    }
}

/// The keys of encoded records, each with the index of its record. Ends at the first invalid record; decoding the
/// records reports the error.
pub fn keys(content: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    (0..).zip(outlines(content)).filter_map(|(number, outline)| Some((number, outline.key?)))
}

/// The event time of each encoded record. Ends as [`keys`] does.
pub fn event_times(content: &[u8]) -> impl Iterator<Item = Option<i64>> {
    outlines(content).map(|outline| outline.event_time_ms)
}

/// The parts of a record that indexes need. Reading them allocates nothing.
struct Outline<'a> {
    key: Option<&'a [u8]>,
    event_time_ms: Option<i64>,
    has_unknown_flags: bool,
}

fn outlines(mut content: &[u8]) -> impl Iterator<Item = Outline<'_>> {
    std::iter::from_fn(move || take_outline(&mut content))
}

/// Removes the first record from `records`.
fn take_outline<'a>(records: &mut &'a [u8]) -> Option<Outline<'a>> {
    let (mut fixed, mut rest) = records.split_at_checked(FIXED)?;
    let value_len = fixed.get_u32_le();
    let key_len = fixed.get_u32_le();
    let headers = fixed.get_u16_le();
    let flags = fixed.get_u16_le();
    let event_time_ms = match flags & HAS_TIME {
        0 => None,
        _ => Some(rest.split_off(..TIME_BYTES)?.get_i64_le()),
    };

    let key = match key_len {
        ABSENT => None,
        n => Some(rest.split_off(..n as usize)?),
    };

    for _ in 0..headers {
        let mut lengths = rest.split_off(..HEADER_FIXED)?;
        let name = lengths.get_u16_le() as usize;
        let value = length(lengths.get_u32_le()).unwrap_or(0);
        rest.split_off(..name + value)?;
    }
    rest.split_off(..value_len as usize)?;

    *records = rest;
    Some(Outline { key, event_time_ms, has_unknown_flags: flags & !(NULL_VALUE | HAS_TIME) != 0 })
}
