//! Record batches of Kafka 0.11 and later ("magic 2"). Decoding supports gzip, snappy, lz4 and zstd. Encoding never compresses.
use super::{Code, Error, Field as _, Malformed, Reader, messages::BatchHeader, put_unsigned_varint};
use bytes::{BufMut as _, Bytes};
use corduroy_proto::{Header, NewRecord, Record};
use std::io::{self, Read};

/// Byte positions in a [`BatchHeader`]. The length field and the checksum each cover all bytes that follow them.
const LENGTH_END: usize = 12;
const MAGIC: usize = 16;
const CRC_END: usize = 21;
/// Size of a [`BatchHeader`].
pub const HEADER_BYTES: usize = 61;
/// Bits of [`BatchHeader::attributes`].
const COMPRESSION: u8 = 0x07;
pub(super) const LOG_APPEND_TIME: i16 = 0x08;
const TRANSACTIONAL_OR_CONTROL: i16 = 0x30;
/// Limit on the records and headers of a batch together. An empty one takes 2 to 7 bytes encoded, and up to [`ELEMENT_BYTES`] decoded.
const MAX_ELEMENTS: usize = 200_000;
const ELEMENT_BYTES: usize = 2 * size_of::<NewRecord>();
/// The largest window of zstd, which its level 19 uses. The buffers of the other decoders are no larger than two of these.
const WINDOW_BYTES: usize = 8 << 20;
/// Java and Python write snappy in blocks, after these bytes and two versions.
const XERIAL: &[u8] = b"\x82SNAPPY\0";

pub const NO_TRANSACTIONS: &str = "Corduroy has no Kafka transactions: remove transactional.id";

/// What an idempotent producer puts on a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
    pub sequence: i32,
}

fn compression(batch: &[u8]) -> u8 {
    batch.get(CRC_END + 1).map_or(0, |attributes| attributes & COMPRESSION)
}

/// Reads the producer from the header, without validating the batch. `None`: it is not idempotent, or the header is truncated.
pub fn producer(batch: &Bytes) -> Option<Producer> {
    let BatchHeader { producer: id, epoch, sequence, .. } = Reader::new(batch.clone(), 0).read().ok()?;
    (id >= 0).then_some(Producer { id, epoch, sequence })
}

/// The most memory that [`decode`] can take.
pub fn decoding_bytes(batch: &[u8], limit: usize) -> usize {
    match compression(batch) {
        0 => batch.len() + (batch.len() / 2).min(MAX_ELEMENTS) * ELEMENT_BYTES,
        _ => 3 * limit + (MAX_ELEMENTS * ELEMENT_BYTES).max(3 * WINDOW_BYTES),
    }
}

/// Whether [`decode`] may take too long for a thread that serves other clients.
pub fn is_costly(batch: &[u8]) -> bool {
    compression(batch) != 0 || batch.len() > 128 << 10
}

/// Decodes exactly one batch, whose records have at most `limit` bytes when they are unpacked.
pub fn decode(batch: Bytes, limit: usize) -> Result<(Option<Producer>, Vec<NewRecord>), Error> {
    if batch.get(MAGIC).is_some_and(|magic| *magic != 2) {
        return Err(Code::UNSUPPORTED_FOR_MESSAGE_FORMAT.because("records need the format of Kafka 0.11 or later"));
    }

    let header: BatchHeader = Reader::new(batch.clone(), 0).read().map_err(invalid_batch)?;
    if header.length as usize != batch.len() - LENGTH_END {
        return Err(invalid_batch("a request must have exactly one batch for each partition"));
    }
    if header.crc != crc32c::crc32c(&batch[CRC_END..]) {
        return Err(Code::CORRUPT_MESSAGE.because("the batch has a wrong checksum"));
    }
    if header.attributes & TRANSACTIONAL_OR_CONTROL != 0 {
        return Err(invalid_batch(NO_TRANSACTIONS));
    }
    let BatchHeader { producer: id, epoch, sequence, count, .. } = header;
    if count < 1 || header.last_offset_delta != count - 1 || (id >= 0 && (epoch < 0 || sequence < 0)) {
        return Err(invalid_batch("its count, epoch or sequence is wrong"));
    }

    let bytes = unpack(compression(&batch), batch.slice(HEADER_BYTES..), limit)
        .map_err(|error| invalid_batch(&error.to_string()))?;
    let Some(bytes) = bytes else {
        let text = format!("the batch has more than {limit} bytes when it is unpacked (limits.batch)");
        return Err(Code::MESSAGE_TOO_LARGE.because(text));
    };

    let mut rest = Reader { elements_left: MAX_ELEMENTS, ..Reader::new(bytes, 0) };
    let mut records = Vec::new();
    for delta in 0..count {
        records.push(rest.record(delta, header.first_time).map_err(invalid_batch)?);
    }

    match rest.bytes.is_empty() {
        true => Ok(((id >= 0).then_some(Producer { id, epoch, sequence }), records)),
        false => Err(invalid_batch("bytes follow its last record")),
    }
}

fn invalid_batch(why: &str) -> Error {
    Code::INVALID_RECORD.because(format!("invalid batch: {why}"))
}

/// `None`: the result has more than `limit` bytes.
fn unpack(compression: u8, packed: Bytes, limit: usize) -> io::Result<Option<Bytes>> {
    let mut unread = &packed[..];
    let bytes = match compression {
        0 => return Ok((packed.len() <= limit).then_some(packed)),
        1 => read_past_limit(&mut flate2::bufread::MultiGzDecoder::new(&mut unread), limit)?,
        2 => return unpack_snappy(packed, limit),
        3 => read_past_limit(&mut lz4_flex::frame::FrameDecoder::new(&mut unread), limit)?,
        4 => {
            let decoder =
                ruzstd::decoding::StreamingDecoder::new_with_max_window_size(&mut unread, WINDOW_BYTES as u64);
            read_past_limit(&mut decoder.map_err(io::Error::other)?, limit)?
        }
        _ => return Err(io::Error::other("unknown compression")),
    };

    if bytes.len() > limit {
        return Ok(None);
    }
    if unread.is_empty() { Ok(Some(bytes)) } else { Err(io::Error::other("bytes follow its compressed records")) }
}

/// Reads at most one byte more than `limit`, which is enough to tell that the limit is exceeded.
fn read_past_limit(decoder: &mut dyn Read, limit: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    decoder.take(limit as u64 + 1).read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
}

fn unpack_snappy(packed: Bytes, limit: usize) -> io::Result<Option<Bytes>> {
    let has_blocks = packed.starts_with(XERIAL);
    let mut rest = Reader::new(packed, 0);
    rest.take(if has_blocks { 16 } else { 0 }).map_err(io::Error::other)?;

    let mut bytes = Vec::new();
    while !rest.bytes.is_empty() {
        let block: Bytes =
            if has_blocks { rest.read().map_err(io::Error::other)? } else { std::mem::take(&mut rest.bytes) };
        let start = bytes.len();
        let length = snap::raw::decompress_len(&block)?;
        if length > limit - start {
            return Ok(None);
        }

        bytes.resize(start + length, 0);
        snap::raw::Decoder::new().decompress(&block, &mut bytes[start..])?;
    }
    Ok(Some(bytes.into()))
}

impl Reader {
    /// A signed number in zigzag encoding.
    fn varint(&mut self) -> Result<i64, Malformed> {
        let number = self.unsigned_varint()?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    fn nullable(&mut self) -> Result<Option<Bytes>, Malformed> {
        self.varint().and_then(|length| self.take(length))
    }

    fn record(&mut self, offset_delta: i32, first_time: i64) -> Result<NewRecord, Malformed> {
        let length = self.varint()?;
        let before = self.bytes.len();
        let _attributes: i8 = self.read()?;
        let time = first_time.wrapping_add(self.varint()?);
        if self.varint()? != i64::from(offset_delta) {
            return Err("the offsets of its records have gaps");
        }

        let key = self.nullable()?;
        let value = self.nullable()?;

        let count = usize::try_from(self.varint()?).ok().filter(|count| *count < self.elements_left);
        let count = count.ok_or("it has more than 200000 records and headers")?;
        self.elements_left -= count + 1;
        let mut headers = Vec::new();
        for _ in 0..count {
            let name = self
                .nullable()?
                .and_then(|name| String::from_utf8(name.to_vec()).ok())
                .ok_or("the name of a header is not UTF-8")?;
            let value = self.nullable()?;
            headers.push(Header { name, null_value: value.is_none(), value: value.unwrap_or_default() });
        }

        if length != (before - self.bytes.len()) as i64 {
            return Err("a record has a wrong length");
        }
        Ok(NewRecord {
            key,
            headers,
            null_value: value.is_none(),
            value: value.unwrap_or_default(),
            event_time_ms: (time != -1).then_some(time),
        })
    }
}

fn put_varint(to: &mut Vec<u8>, number: i64) {
    put_unsigned_varint(to, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn put_nullable(to: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(to, bytes.map_or(-1, |bytes| bytes.len() as i64));
    to.put_slice(bytes.unwrap_or_default());
}

/// Appends batches with the first of these consecutive records, and as many more as fit into `max_bytes`. Returns their number.
pub fn encode(records: &[Record], producer: Option<Producer>, max_bytes: usize, to: &mut Vec<u8>) -> usize {
    let start = to.len();
    let mut count = 0;
    while count < records.len() {
        let end = to.len();
        let added = encode_batch(&records[count..], producer, max_bytes.saturating_sub(end - start), to);
        if count > 0 && to.len() - start > max_bytes {
            to.truncate(end);
            break;
        }
        count += added;
    }
    count
}

/// Whether the timestamps of two records allow them to be in one batch.
fn may_share_batch(first: &Record, other: &Record) -> bool {
    match (first.event_time_ms, other.event_time_ms) {
        // A batch has the differences to its first timestamp. Some clients decode them into 32 bits, or into nanoseconds. So one producer
        // with a wrong time would spoil the timestamps of others.
        (Some(first), Some(other)) => first.abs_diff(other) <= i32::MAX as u64,
        // A batch of the type LogAppendTime has one timestamp for all its records.
        (None, None) => first.timestamp_ms() == other.timestamp_ms(),
        _ => false,
    }
}

/// Appends one batch with the first record, and as many more as fit. Returns their number.
fn encode_batch(records: &[Record], producer: Option<Producer>, max_bytes: usize, to: &mut Vec<u8>) -> usize {
    let first = &records[0];
    let Producer { id, epoch, sequence } = producer.unwrap_or(Producer { id: -1, epoch: -1, sequence: -1 });
    let offset = first.offset.cast_signed();
    let first_time = first.timestamp_ms();
    let mut header = BatchHeader {
        offset,
        attributes: if first.event_time_ms.is_none() { LOG_APPEND_TIME } else { 0 },
        first_time,
        max_time: first_time,
        producer: id,
        epoch,
        sequence,
        ..BatchHeader::default()
    };

    let start = to.len();
    to.put_bytes(0, HEADER_BYTES);

    let mut part = Vec::new();
    for record in records.iter().take_while(|record| may_share_batch(first, record)) {
        part.clear();
        put_record(&mut part, record, header.count, first_time);
        let end = to.len();
        put_nullable(to, Some(&part));
        if header.count > 0 && to.len() - start > max_bytes {
            to.truncate(end);
            break;
        }

        header.last_offset_delta = header.count;
        header.count += 1;
        header.max_time = header.max_time.max(record.timestamp_ms());
    }

    part.clear();
    header.write(&mut part, 0);
    to[start..start + HEADER_BYTES].copy_from_slice(&part);
    seal(&mut to[start..]);
    header.count as usize
}

/// Appends a record without its length.
fn put_record(to: &mut Vec<u8>, record: &Record, offset_delta: i32, first_time: i64) {
    // The attributes.
    to.push(0);
    put_varint(to, record.timestamp_ms() - first_time);
    put_varint(to, offset_delta.into());
    put_nullable(to, record.key.as_deref());
    put_nullable(to, (!record.null_value).then_some(&record.value));

    put_varint(to, record.headers.len() as i64);
    for Header { name, value, null_value } in &record.headers {
        put_nullable(to, Some(name.as_bytes()));
        put_nullable(to, (!null_value).then_some(value));
    }
}

/// Divides the result of [`encode`] into its batches.
pub fn split(mut batches: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let header: BatchHeader = Reader::new(batches.clone(), 0).read().ok()?;
        Some(batches.split_to(batches.len().min(LENGTH_END + header.length as usize)))
    })
}

/// Sets the length and the checksum of a batch.
pub(super) fn seal(batch: &mut [u8]) {
    if let Some(crc) = batch.get(CRC_END..).map(crc32c::crc32c) {
        let length = (batch.len() - LENGTH_END) as u32;
        batch[LENGTH_END - 4..LENGTH_END].copy_from_slice(&length.to_be_bytes());
        batch[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
    }
}
