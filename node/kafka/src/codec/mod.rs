//! Encodes and decodes the wire format of Kafka, without any I/O.
//!
//! - [`messages`]: requests and responses, each field with its versions.
//! - [`batch`]: record batches, and their compression.
//!
//! The later versions of some messages are *flexible*: lengths are variable-length numbers, and each struct ends with optional *tagged
//! fields*. The port skips those, and writes none.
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
const TOO_LONG: Malformed = "a number is too long";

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
    pub const GROUP_SUBSCRIBED_TO_TOPIC: Code = Code(86);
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
    is_flexible: bool,
    elements_left: usize,
}

impl Reader {
    pub fn new(bytes: Bytes, version: i16) -> Self {
        Reader { bytes, version, is_flexible: false, elements_left: MAX_ELEMENTS }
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

    fn unsigned_varint(&mut self) -> Result<u64, Malformed> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.bytes.try_get_u8().map_err(|_| TRUNCATED)?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(TOO_LONG)
    }

    /// A length, a count or a tag of a flexible version.
    fn flexible_number(&mut self) -> Result<i64, Malformed> {
        u32::try_from(self.unsigned_varint()?).map(i64::from).map_err(|_| TOO_LONG)
    }

    /// The length of a text or an array, negative for null. It has the type `T` unless the version is flexible.
    fn length<T: Field + Into<i64>>(&mut self) -> Result<i64, Malformed> {
        if self.is_flexible { Ok(self.flexible_number()? - 1) } else { T::read(self).map(Into::into) }
    }

    fn count_elements(&mut self, count: usize) -> Result<(), Malformed> {
        self.elements_left =
            self.elements_left.checked_sub(count).ok_or("it has more than 20000 topics and partitions")?;
        Ok(())
    }

    /// Skips the tagged fields at the end of a struct.
    fn end_struct(&mut self) -> Result<(), Malformed> {
        let count = if self.is_flexible { self.flexible_number()? } else { 0 };
        self.count_elements(count as usize)?;
        for _ in 0..count {
            let _tag = self.flexible_number()?;
            let length = self.flexible_number()?;
            self.take(length)?;
        }
        Ok(())
    }

    /// Begins a flexible message. Its header, which was read without knowing that, has tagged fields too.
    fn begin_flexible(&mut self) -> Result<(), Malformed> {
        self.is_flexible = true;
        self.end_struct()
    }
}

/// Encodes the fields of a message in order.
#[derive(Debug)]
pub struct Writer<'a> {
    bytes: &'a mut Vec<u8>,
    version: i16,
    is_flexible: bool,
}

impl Writer<'_> {
    /// See [`Reader::length`].
    fn length<T: Field + Into<i64>>(&mut self, length: T) {
        if self.is_flexible {
            put_unsigned_varint(self.bytes, (length.into() + 1).cast_unsigned())
        } else {
            length.put(self)
        }
    }

    fn end_struct(&mut self) {
        self.bytes.extend(self.is_flexible.then_some(0));
    }

    /// See [`Reader::begin_flexible`].
    fn begin_flexible(&mut self) {
        self.is_flexible = true;
        self.end_struct();
    }
}

fn put_unsigned_varint(to: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

/// A part of a message.
pub trait Field: Sized {
    fn read(from: &mut Reader) -> Result<Self, Malformed>;
    fn put(&self, to: &mut Writer<'_>);

    /// Encodes a whole message.
    fn write(&self, to: &mut Vec<u8>, version: i16) {
        self.put(&mut Writer { bytes: to, version, is_flexible: false });
    }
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
            fn put(&self, to: &mut Writer<'_>) {
                to.bytes.put_slice(&self.to_be_bytes());
            }
        }
    )*};
}

integers!(i8: try_get_i8, i16: try_get_i16, i32: try_get_i32, u32: try_get_u32, i64: try_get_i64, u128: try_get_u128);

impl Field for bool {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        Ok(i8::read(from)? != 0)
    }
    fn put(&self, to: &mut Writer<'_>) {
        to.bytes.push((*self).into());
    }
}

impl Field for Code {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.read().map(Code)
    }
    fn put(&self, to: &mut Writer<'_>) {
        self.0.put(to);
    }
}

impl Field for Option<String> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let length = from.length::<i16>()?;
        if length > i16::MAX.into() {
            return Err("a text has more than 32767 bytes");
        }
        from.take(length)?.map(|bytes| String::from_utf8(bytes.to_vec()).map_err(|_| "a text is not UTF-8")).transpose()
    }
    fn put(&self, to: &mut Writer<'_>) {
        match self {
            Some(text) => text.put(to),
            None => to.length(-1_i16),
        }
    }
}

/// Here and below, null is read as empty.
impl Field for String {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.read().map(Option::<String>::unwrap_or_default)
    }
    fn put(&self, to: &mut Writer<'_>) {
        // Truncate: an error message may quote a client's string that already has the maximum length.
        let length = self.floor_char_boundary(i16::MAX as usize);
        to.length(length as i16);
        to.bytes.put_slice(&self.as_bytes()[..length]);
    }
}

impl Field for Bytes {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let length = from.length::<i32>()?;
        Ok(from.take(length)?.unwrap_or_default())
    }
    fn put(&self, to: &mut Writer<'_>) {
        to.length(self.len() as i32);
        to.bytes.put_slice(self);
    }
}

impl<T: Field> Field for Vec<T> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        from.read().map(Option::<Vec<T>>::unwrap_or_default)
    }
    fn put(&self, to: &mut Writer<'_>) {
        to.length(self.len() as i32);
        self.iter().for_each(|element| element.put(to));
    }
}

impl<T: Field> Field for Option<Vec<T>> {
    fn read(from: &mut Reader) -> Result<Self, Malformed> {
        let Ok(count) = usize::try_from(from.length::<i32>()?) else { return Ok(None) };
        from.count_elements(count)?;

        let mut elements = Vec::new();
        for _ in 0..count {
            elements.push(from.read()?);
        }
        Ok(Some(elements))
    }
    fn put(&self, to: &mut Writer<'_>) {
        match self {
            Some(elements) => elements.put(to),
            None => to.length(-1_i32),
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
