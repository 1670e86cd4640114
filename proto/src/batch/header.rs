//! The header of a batch. It has everything that a replica needs to accept or reject the batch.
//!
//! *Log time* is the time that the leader gives a batch. A *command batch* is what the leader of a service has decided together;
//! `command.rs` explains its sources and effects. A *cursor* is the stored offset of a consumer.
use super::{BatchError, KeyDigest, ProducerId, ProducerStamp};
use bytes::{Buf, BufMut};

/// Bytes of the part that every header has.
const FIXED: usize = 16;
const VERSION: u8 = 1;
/// Encodes the absence of an offset.
const NONE: u64 = u64::MAX;

/// The kind of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Appended records.
    Records = 1,
    /// Changes of named cursors. They take no offset.
    Cursors = 2,
    /// A command batch of a service: its events, as records, and their effects. May have no events.
    Commands = 3,
}

/// Bytes of an encoded [`CommandHeader`].
const COMMAND_HEADER: usize = 24;
/// Bytes of a [`SourceAdvance`](super::SourceAdvance).
const SOURCE: usize = 24;

/// The additional header of a command batch, before its sources, effects and events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandHeader {
    /// Raft term in which the batch was decided. The batch is rejected in any other term.
    pub term: u64,
    /// Number of the batch among the accepted command batches of that term, from 0.
    pub sequence: u64,
    /// Number of sources that the batch has read.
    pub sources: u16,
    /// Size of the effects in bytes.
    pub effects: u32,
}

impl CommandHeader {
    /// Bytes between the header and the events: sources and effects.
    pub fn prelude(&self) -> usize {
        SOURCE * usize::from(self.sources) + self.effects as usize
    }
}

/// Flags of the optional sections after the fixed part, in the order of the sections.
mod section {
    pub const EXPECTED_END: u16 = 1;
    pub const PRODUCER: u16 = 1 << 1;
    pub const EXPECTED_KEY: u16 = 1 << 2;
    pub const ALL: u16 = EXPECTED_END | PRODUCER | EXPECTED_KEY;
}

/// The flag of [`BatchHeader::is_time_unconfirmed`]. It has no section.
const UNCONFIRMED_TIME: u16 = 1 << 3;

/// A condition on the last record of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyExpectation {
    /// Digest of the key.
    pub key: KeyDigest,
    /// Expected offset of its last record. `None`: the key must have no record.
    pub last: Option<u64>,
}

/// Conditions of a batch, checked when it is applied. If one does not hold, the batch is rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The partition must end at this offset.
    pub end: Option<u64>,
    /// The last record of a key must be at this offset.
    pub key: Option<KeyExpectation>,
    /// The batch must be the next one of its producer.
    pub producer: Option<ProducerStamp>,
}

impl Conditions {
    /// Bytes of a header with these conditions.
    pub fn header_len(&self) -> usize {
        let Conditions { end, key, producer } = self;
        FIXED + 8 * usize::from(end.is_some()) + 32 * usize::from(producer.is_some()) + 24 * usize::from(key.is_some())
    }

    fn flags(&self) -> u16 {
        let flag = |set: bool, flag: u16| if set { flag } else { 0 };
        flag(self.end.is_some(), section::EXPECTED_END)
            | flag(self.producer.is_some(), section::PRODUCER)
            | flag(self.key.is_some(), section::EXPECTED_KEY)
    }
}

/// The header of a batch. The [module](super) documents its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The kind of the batch.
    pub kind: Kind,
    /// Number of records or cursor changes.
    pub count: u32,
    /// Log time, microseconds since 1970.
    pub time: u64,
    /// The clocks of a majority of the nodes have not confirmed `time`, so the batch may have been written later. Retention then
    /// counts its age from the next batch with a confirmed time.
    pub is_time_unconfirmed: bool,
    /// Conditions under which the batch is accepted.
    pub conditions: Conditions,
    /// `Some` exactly if the kind is [`Kind::Commands`].
    pub command: Option<CommandHeader>,
}

impl BatchHeader {
    /// Encoded size in bytes.
    #[allow(clippy::len_without_is_empty, reason = "a header is never empty")]
    pub fn len(&self) -> usize {
        self.conditions.header_len() + if self.command.is_some() { COMMAND_HEADER } else { 0 }
    }

    /// Encodes the header into the first [`BatchHeader::len`] bytes.
    ///
    /// # Panics
    /// When the buffer is shorter.
    pub fn encode(&self, mut into: &mut [u8]) {
        let Conditions { end, key, producer } = self.conditions;
        into.put_u8(VERSION);
        into.put_u8(self.kind as u8);
        into.put_u16_le(self.conditions.flags() | if self.is_time_unconfirmed { UNCONFIRMED_TIME } else { 0 });
        into.put_u32_le(self.count);
        into.put_u64_le(self.time);

        if let Some(end) = end {
            into.put_u64_le(end);
        }
        if let Some(ProducerStamp { producer, epoch, sequence, wraps }) = producer {
            into.put_slice(&producer.0);
            into.put_u32_le(epoch);
            into.put_u32_le(wraps.into());
            into.put_u64_le(sequence);
        }
        if let Some(KeyExpectation { key, last }) = key {
            into.put_slice(&key.0);
            into.put_u64_le(last.unwrap_or(NONE));
        }

        if let Some(CommandHeader { term, sequence, sources, effects }) = self.command {
            into.put_u64_le(term);
            into.put_u64_le(sequence);
            into.put_u16_le(sources);
            into.put_u16_le(0);
            into.put_u32_le(effects);
        }
    }

    /// Decodes the header at the beginning of a batch.
    ///
    /// # Errors
    /// A [`BatchError`] if the header is truncated, unknown or invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, BatchError> {
        let short = || BatchError::Short(bytes.len(), "batch header");
        let mut rest = bytes;
        if rest.len() < FIXED {
            return Err(short());
        }

        let version = rest.get_u8();
        let kind = rest.get_u8();
        let flags = rest.get_u16_le();
        let unknown = BatchError::Unknown { version, kind, flags };
        let is_time_unconfirmed = flags & UNCONFIRMED_TIME != 0;
        let flags = flags & !UNCONFIRMED_TIME;
        let known = match kind {
            1 => Kind::Records,
            2 if flags == 0 => Kind::Cursors,
            3 if flags == 0 => Kind::Commands,
            _ => return Err(unknown),
        };
        if version != VERSION || flags & !section::ALL != 0 {
            return Err(unknown);
        }

        let count = rest.get_u32_le();
        if count == 0 && known != Kind::Commands {
            return Err(BatchError::Empty);
        }
        let time = rest.get_u64_le();

        let mut conditions = Conditions::default();
        if flags & section::EXPECTED_END != 0 {
            conditions.end = Some(rest.try_get_u64_le().map_err(|_| short())?);
        }
        if flags & section::PRODUCER != 0 {
            let section = rest.split_off(..32).ok_or_else(short)?;
            conditions.producer = Some(decode_producer(section)?);
        }
        if flags & section::EXPECTED_KEY != 0 {
            let section = rest.split_off(..24).ok_or_else(short)?;
            conditions.key = Some(decode_key_expectation(section));
        }

        let command = match known {
            Kind::Commands => Some(decode_command_header(rest.split_off(..COMMAND_HEADER).ok_or_else(short)?)?),
            Kind::Records | Kind::Cursors => None,
        };
        Ok(BatchHeader { kind: known, count, time, is_time_unconfirmed, conditions, command })
    }
}

fn decode_command_header(mut section: &[u8]) -> Result<CommandHeader, BatchError> {
    let term = section.get_u64_le();
    let sequence = section.get_u64_le();
    let sources = section.get_u16_le();
    let reserved = section.get_u16_le();
    if reserved != 0 {
        return Err(BatchError::ReservedHeader);
    }
    Ok(CommandHeader { term, sequence, sources, effects: section.get_u32_le() })
}

fn decode_key_expectation(mut section: &[u8]) -> KeyExpectation {
    let mut key = KeyDigest::default();
    section.copy_to_slice(&mut key.0);
    KeyExpectation { key, last: Some(section.get_u64_le()).filter(|&last| last != NONE) }
}

fn decode_producer(mut section: &[u8]) -> Result<ProducerStamp, BatchError> {
    let mut producer = ProducerId::default();
    section.copy_to_slice(&mut producer.0);
    let epoch = section.get_u32_le();
    let flags = section.get_u32_le();
    if flags > 1 {
        return Err(BatchError::ReservedHeader);
    }
    Ok(ProducerStamp { producer, epoch, sequence: section.get_u64_le(), wraps: flags == 1 })
}
