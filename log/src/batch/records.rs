//! Encodes the records of appends, and joins appends into batches.
use super::{Batch, BatchHeader, Conditions, Kind, layout};
use crate::{error::LogError, limits::Limits, producer::ProducerStamp};
use bytes::{BufMut, BytesMut};
use corduroy_proto::{NewRecord, Timestamp};

/// Headers of one record. A read always returns its first record, so this bounds the work for that one.
const MAX_HEADERS: usize = 1000;

/// The checked and encoded records of one append, to be joined with others into a batch.
#[derive(Debug, Default)]
pub(crate) struct EncodedRecords {
    /// Room for a header with the conditions, followed by the records.
    buffer: BytesMut,
    records: u32,
    conditions: Conditions,
}

impl EncodedRecords {
    /// Checks the records of one append against the limits, and encodes them.
    pub(crate) fn encode(records: &[NewRecord], conditions: Conditions, limits: &Limits) -> Result<Self, LogError> {
        if records.is_empty() {
            return Err(LogError::Invalid("an append needs at least one record".into()));
        }

        let header = conditions.header_len();
        let mut size = header as u64;
        for (index, record) in records.iter().enumerate() {
            size += check_record(index, record, limits)?;
        }
        if size > limits.batch_bytes {
            return Err(LogError::BatchTooLarge { size, limit: limits.batch_bytes });
        }

        let mut buffer = BytesMut::with_capacity(size as usize);
        buffer.put_bytes(0, header);
        for record in records {
            layout::put_record(&mut buffer, record);
        }
        let records = u32::try_from(records.len()).expect("a batch has fewer records than bytes");
        Ok(EncodedRecords { buffer, records, conditions })
    }

    /// Size of the encoded records in bytes.
    pub(crate) fn size(&self) -> usize {
        self.buffer.len() - self.conditions.header_len()
    }

    /// Number of records.
    pub(crate) fn records(&self) -> u32 {
        self.records
    }

    /// The conditions that another append must have to be joined after this one. After an append with a producer id and
    /// sequence number, only the next append of that producer can follow. `None`: nothing can be joined, because a batch that
    /// expects an end or a key is accepted or rejected as a whole.
    pub(crate) fn next_conditions(&self) -> Option<Conditions> {
        match self.conditions {
            Conditions { end: None, key: None, producer: None } => Some(Conditions::default()),
            Conditions { end: None, key: None, producer: Some(stamp) } => {
                let sequence = stamp.wrapped(stamp.sequence.checked_add(self.records.into())?);
                Some(Conditions { producer: Some(ProducerStamp { sequence, ..stamp }), ..Conditions::default() })
            }
            _ => None,
        }
    }
}

/// Joins appends into one batch, in order, and adds the time and the checksum. Each append must have the
/// [`next_conditions`](EncodedRecords::next_conditions) of the one before.
pub(crate) fn seal(requests: impl IntoIterator<Item = EncodedRecords>, time: Timestamp) -> Batch {
    let mut requests = requests.into_iter();
    let EncodedRecords { mut buffer, mut records, conditions } =
        requests.next().expect("a batch has at least one append");
    for next in requests {
        buffer.extend_from_slice(&next.buffer[next.conditions.header_len()..]);
        records += next.records;
    }

    let header = BatchHeader {
        kind: Kind::Records,
        count: records,
        time: time.0,
        is_time_unconfirmed: false,
        conditions,
        command: None,
    };
    Batch::seal(header, buffer)
}

/// Checks a record against the limits, and returns its encoded size.
pub(super) fn check_record(index: usize, record: &NewRecord, limits: &Limits) -> Result<u64, LogError> {
    let size = record.size();
    let count = record.headers.len();
    if let Some(header) = record.headers.iter().find(|header| header.name.len() > usize::from(u16::MAX)) {
        let length = header.name.len();
        return Err(LogError::Invalid(format!(
            "record {index} has a header name of {length} bytes; the limit is 65535"
        )));
    }
    if count > MAX_HEADERS {
        return Err(LogError::Invalid(format!("record {index} has {count} headers; the limit is {MAX_HEADERS}")));
    }

    let mut values = record
        .headers
        .iter()
        .map(|header| (header.null_value, &header.value))
        .chain([(record.null_value, &record.value)]);
    if values.any(|(is_null, value)| is_null && !value.is_empty()) {
        return Err(LogError::Invalid(format!("record {index} has a value that is marked as null, but is not empty")));
    }

    if size > limits.record_bytes {
        return Err(LogError::RecordTooLarge { index, size, limit: limits.record_bytes });
    }
    Ok(layout::record_len(record))
}
