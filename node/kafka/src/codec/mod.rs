//! Encodes and decodes the wire format of Kafka, without any I/O.
//!
//! - [`messages`]: requests and responses, each field with its versions.
//! - [`batch`]: record batches, and their compression.
//!
//! Except for ApiVersions 3, no supported version is "flexible" (Kafka's encoding with compact lengths and tagged fields).
//!
//! **Invariant**: memory is allocated only for bytes that have arrived, never for what a length field announces. All arrays of a message
//! together have at most [`MAX_ELEMENTS`] elements.
#![allow(missing_docs, reason = "the fields are those of Kafka's protocol guide")]

pub mod batch;
pub mod messages;

#[cfg(test)]
mod tests;

use self::messages::{ConsumerAssignment, ConsumerSubscription, Request, RequestHeader};
use bytes::{Buf as _, BufMut as _, Bytes};

/// Enough for 10,000 topics with a partition each.
pub const MAX_ELEMENTS: usize = 20_000;

/// Why bytes cannot be decoded.
pub type Malformed = &'static str;

const TRUNCATED: Malformed = "it ends too early";

/// An error code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Code(pub i16);

impl Code {
    pub const NONE: Code = Code(0);
    pub const OFFSET_OUT_OF_RANGE: Code = Code(1);
    pub const CORRUPT_MESSAGE: Code = Code(2);
    pub const UNKNOWN_TOPIC_OR_PARTITION: Code = Code(3);
    pub const LEADER_NOT_AVAILABLE: Code = Code(5);
    pub const NOT_LEADER_OR_FOLLOWER: Code = Code(6);
    pub const REQUEST_TIMED_OUT: Code = Code(7);
    pub const MESSAGE_TOO_LARGE: Code = Code(10);
    pub const OFFSET_METADATA_TOO_LARGE: Code = Code(12);
    pub const COORDINATOR_LOAD_IN_PROGRESS: Code = Code(14);
    pub const COORDINATOR_NOT_AVAILABLE: Code = Code(15);
    pub const NOT_COORDINATOR: Code = Code(16);
    pub const INVALID_TOPIC: Code = Code(17);
    pub const NOT_ENOUGH_REPLICAS: Code = Code(19);
    pub const INVALID_REQUIRED_ACKS: Code = Code(21);
    pub const ILLEGAL_GENERATION: Code = Code(22);
    pub const INCONSISTENT_GROUP_PROTOCOL: Code = Code(23);
    pub const INVALID_GROUP_ID: Code = Code(24);
    pub const UNKNOWN_MEMBER_ID: Code = Code(25);
    pub const INVALID_SESSION_TIMEOUT: Code = Code(26);
    pub const REBALANCE_IN_PROGRESS: Code = Code(27);
    pub const INVALID_COMMIT_OFFSET_SIZE: Code = Code(28);
    pub const TOPIC_AUTHORIZATION_FAILED: Code = Code(29);
    pub const GROUP_AUTHORIZATION_FAILED: Code = Code(30);
    pub const UNSUPPORTED_SASL_MECHANISM: Code = Code(33);
    pub const UNSUPPORTED_VERSION: Code = Code(35);
    pub const TOPIC_ALREADY_EXISTS: Code = Code(36);
    pub const INVALID_PARTITIONS: Code = Code(37);
    pub const INVALID_REPLICATION_FACTOR: Code = Code(38);
    pub const INVALID_REPLICA_ASSIGNMENT: Code = Code(39);
    pub const INVALID_CONFIG: Code = Code(40);
    pub const INVALID_REQUEST: Code = Code(42);
    pub const UNSUPPORTED_FOR_MESSAGE_FORMAT: Code = Code(43);
    pub const OUT_OF_ORDER_SEQUENCE_NUMBER: Code = Code(45);
    pub const DUPLICATE_SEQUENCE_NUMBER: Code = Code(46);
    pub const INVALID_PRODUCER_EPOCH: Code = Code(47);
    pub const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: Code = Code(53);
    pub const KAFKA_STORAGE_ERROR: Code = Code(56);
    pub const SASL_AUTHENTICATION_FAILED: Code = Code(58);
    pub const NON_EMPTY_GROUP: Code = Code(68);
    pub const GROUP_ID_NOT_FOUND: Code = Code(69);
    pub const MEMBER_ID_REQUIRED: Code = Code(79);
    pub const GROUP_MAX_SIZE_REACHED: Code = Code(81);
    pub const FENCED_INSTANCE_ID: Code = Code(82);
    pub const INVALID_RECORD: Code = Code(87);

    pub fn because(self, text: impl ToString) -> Error {
        Error { code: self, text: text.to_string() }
    }
}

/// An error for a client. Only some responses have a place for the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub code: Code,
    pub text: String,
}

/// Decodes the fields of a message in order. Holds the bytes that are not read yet.
#[derive(Debug)]
pub struct Reader {
    bytes: Bytes,
    pub version: i16,
    elements_left: usize,
}

impl Reader {
    pub fn new(bytes: Bytes, version: i16) -> Self {
        Reader { bytes, version, elements_left: MAX_ELEMENTS }
    }

    pub fn read<T: Field>(&mut self) -> Result<T, Malformed> {
        T::read(self)
    }

    /// The bytes that were not read.
    pub fn into_rest(self) -> Bytes {
        self.bytes
    }

    /// The elements of all arrays that were read.
    pub fn elements(&self) -> usize {
        MAX_ELEMENTS - self.elements_left
    }

    /// The next bytes. `None` if the length is negative.
    fn take(&mut self, length: i64) -> Result<Option<Bytes>, Malformed> {
        match usize::try_from(length) {
            Ok(length) if length > self.bytes.len() => Err(TRUNCATED),
            length => Ok(length.ok().map(|length| self.bytes.split_to(length))),
        }
    }
}

/// A part of a message.
pub trait Field: Sized {
    fn read(from: &mut Reader) -> Result<Self, Malformed>;
    fn write(&self, to: &mut Vec<u8>, version: i16);
}

/// Encodes a message after its length and its header. The header of a response is its correlation id.
pub fn frame(header: &impl Field, message: &impl Field, version: i16) -> Vec<u8> {
    let mut frame = vec![0; 4];
    header.write(&mut frame, version);
    message.write(&mut frame, version);

    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

macro_rules! integers {
    ($($type:ty: $get:ident),*) => {$(
        impl Field for $type {
            fn read(from: &mut Reader) -> Result<Self, Malformed> {
                from.bytes.$get().map_err(|_| TRUNCATED)
            }
            fn write(&self, to: &mut Vec<u8>, _: i16) {
                to.put_slice(&self.to_be_bytes());
            }
        }
    )*};
}

integers!(i8: try_get_i8, i16: try_get_i16, i32: try_get_i32, u32: try_get_u32, i64: try_get_i64);

impl Field for bool {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Ok(i8::read(from)? != 0)
    }
    fn write(&self, to: &mut Vec<u8>, _: i16) {
        to.push((*self).into());
    }
}

impl Field for Code {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.read().map(Code)
    }
    fn write(&self, to: &mut Vec<u8>, _: i16) {
        to.put_i16(self.0);
    }
}

impl Field for Option<String> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let length = i16::read(from)?;
        from.take(length.into())?
            .map(|bytes| String::from_utf8(bytes.to_vec()).map_err(|_| "a text is not UTF-8"))
            .transpose()
    }
    fn write(&self, to: &mut Vec<u8>, version: i16) {
        match self {
            Some(text) => text.write(to, version),
            None => to.put_i16(-1),
        }
    }
}

/// Here and below, null is read as empty.
impl Field for String {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.read().map(Option::<String>::unwrap_or_default)
    }
    fn write(&self, to: &mut Vec<u8>, _: i16) {
        // Truncate: an error message may quote a client's string that already has the maximum length.
        let length = self.floor_char_boundary(i16::MAX as usize);
        to.put_i16(length as i16);
        to.put_slice(&self.as_bytes()[..length]);
    }
}

impl Field for Bytes {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let length = i32::read(from)?;
        Ok(from.take(length.into())?.unwrap_or_default())
    }
    fn write(&self, to: &mut Vec<u8>, _: i16) {
        to.put_u32(self.len() as u32);
        to.put_slice(self);
    }
}

impl<T: Field> Field for Vec<T> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.read().map(Option::<Vec<T>>::unwrap_or_default)
    }
    fn write(&self, to: &mut Vec<u8>, version: i16) {
        to.put_u32(self.len() as u32);
        self.iter().for_each(|element| element.write(to, version));
    }
}

impl<T: Field> Field for Option<Vec<T>> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let Ok(count) = usize::try_from(i32::read(from)?) else { return Ok(None) };
        from.elements_left =
            from.elements_left.checked_sub(count).ok_or("it has more than 20000 topics and partitions")?;

        let mut elements = Vec::new();
        for _ in 0..count {
            elements.push(from.read()?);
        }
        Ok(Some(elements))
    }
    fn write(&self, to: &mut Vec<u8>, version: i16) {
        match self {
            Some(elements) => elements.write(to, version),
            None => to.put_i32(-1),
        }
    }
}

/// The fuzz target: gives any bytes to each decoder. Panics if records change when they are encoded and decoded again.
pub fn fuzz(data: &[u8]) {
    let reader = || Reader::new(Bytes::copy_from_slice(data), 0);
    let mut request = reader();
    drop(request.read().and_then(|header: RequestHeader| Request::read(&header, &mut request)));
    drop((reader().read::<ConsumerSubscription>(), reader().read::<ConsumerAssignment>()));

    // A fuzzer would not find the checksum.
    let mut sealed = data.to_vec();
    batch::seal(&mut sealed);
    if let Ok((producer, records)) = batch::decode(sealed.into(), 1 << 20) {
        let stored =
            (0..).zip(&records).map(|(offset, record)| record.clone().at(offset, corduroy_proto::Timestamp(0)));
        let mut encoded = Vec::new();
        batch::encode(&Vec::from_iter(stored), producer, usize::MAX, &mut encoded);

        let timed = records
            .into_iter()
            .map(|record| corduroy_proto::NewRecord { event_time_ms: record.event_time_ms.or(Some(0)), ..record });
        let decoded =
            batch::split(encoded.into()).flat_map(|one| batch::decode(one, 8 << 20).expect("it was just encoded").1);
        assert_eq!(Vec::from_iter(decoded), Vec::from_iter(timed));
    }
}
