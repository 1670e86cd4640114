//! Cursor changes, and their encoding in a batch.
//!
//! A *cursor* is a consumer's next offset, stored in the partition's log. Its *fence* is a number that increases when another
//! consumer takes over, so that commits of the earlier one are refused. The changes that retention makes use the same kind of
//! batch.
use super::{Batch, BatchError, BatchHeader, Conditions, Kind, layout};
use crate::{
    id::Offset,
    producer::{ProducerId, ProducerStamp},
};
use bytes::{Buf, BufMut, BytesMut};
use corduroy_proto::Timestamp;

/// Bytes of an encoded change before its name.
const FIXED: usize = 24;
/// Bytes of an encoded [`CallStamp`].
const STAMP: usize = 36;
/// The flags of an encoded change.
const HAS_STAMP: u8 = 1;
const IS_OWNER: u8 = 2;
/// The kinds of an encoded change.
const COMMIT: u8 = 1;
const ACQUIRE: u8 = 2;
const DELETE: u8 = 3;
const TRIM: u8 = 4;
const UNCONFIRM: u8 = 5;

/// Identifies a change that a node may send more than once, so that it takes effect once. It uses the deduplication of appends:
/// each call has a new epoch of a producer id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallStamp {
    pub producer: ProducerId,
    pub epoch: u32,
    /// The change is refused if the cursor is outside `at_least..=at_most`, because then a later call has moved the cursor. A
    /// change with a higher fence is never refused for that reason.
    pub at_least: Offset,
    pub at_most: Offset,
    /// If set, a commit is refused unless the cursor exists and has the same fence as the commit.
    pub is_owner: bool,
}

impl From<CallStamp> for ProducerStamp {
    fn from(CallStamp { producer, epoch, .. }: CallStamp) -> Self {
        ProducerStamp { producer, epoch, sequence: 0, wraps: false }
    }
}

/// A change of one cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CursorChange {
    /// The consumer has processed everything below the offset.
    Commit {
        name: String,
        offset: Offset,
        fence: u64,
        metadata: String,
        stamp: Option<CallStamp>,
    },
    /// A consumer takes over the cursor: the fence increases by one.
    Acquire {
        name: String,
        stamp: Option<CallStamp>,
    },
    Delete {
        name: String,
        stamp: Option<CallStamp>,
    },
    /// Moves the start of the partition: records below the offset cannot be read any more. It changes no named cursor.
    Trim {
        offset: Offset,
        /// The key index forgets the records below this offset. It differs from `offset` only in a restored log: a
        /// restore takes trims back, but must not change which batches are accepted.
        keys_below: Offset,
    },
    /// Marks the log times from `from` on as unconfirmed, because the clocks that confirmed them may have been wrong. Retention
    /// counts the age of their records only from a later time that a majority of the clocks confirms.
    Unconfirm {
        from: Timestamp,
    },
}

impl CursorChange {
    /// The names of the cursors of projections begin with this.
    pub(crate) const PROJECTION_PREFIX: &'static str = "_projection";

    /// Deletes the records below an offset, and their keys.
    pub(crate) fn trim(offset: Offset) -> Self {
        CursorChange::Trim { offset, keys_below: offset }
    }

    /// Whether the change serves the retention, so that even a full disk must take it. The retention waits for the cursors of projections.
    pub(crate) fn is_for_retention(&self) -> bool {
        matches!(self, CursorChange::Trim { .. } | CursorChange::Unconfirm { .. })
            || self.name().starts_with(Self::PROJECTION_PREFIX)
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            CursorChange::Commit { name, .. }
            | CursorChange::Acquire { name, .. }
            | CursorChange::Delete { name, .. } => name,
            CursorChange::Trim { .. } | CursorChange::Unconfirm { .. } => "",
        }
    }

    pub(crate) fn metadata(&self) -> &str {
        if let CursorChange::Commit { metadata, .. } = self { metadata } else { "" }
    }

    /// `None`: the change is sent only once.
    pub(crate) fn stamp(&self) -> Option<CallStamp> {
        match self {
            CursorChange::Commit { stamp, .. }
            | CursorChange::Acquire { stamp, .. }
            | CursorChange::Delete { stamp, .. } => *stamp,
            CursorChange::Trim { .. } | CursorChange::Unconfirm { .. } => None,
        }
    }

    /// Encoded size in bytes.
    pub(crate) fn len(&self) -> usize {
        FIXED + self.stamp().map_or(0, |_| STAMP) + self.name().len() + self.metadata().len()
    }
}

/// Encodes changes as one batch, in order.
pub(crate) fn seal_cursors(changes: &[CursorChange], time: Timestamp) -> Batch {
    let header = BatchHeader {
        kind: Kind::Cursors,
        count: u32::try_from(changes.len()).expect("the proposer limits the changes of a batch"),
        time: time.0,
        is_time_unconfirmed: false,
        conditions: Conditions::default(),
        command: None,
    };

    let size = changes.iter().map(CursorChange::len).sum::<usize>() + header.len();
    let mut buffer = BytesMut::with_capacity(size);
    buffer.put_bytes(0, header.len());
    for change in changes {
        put_change(&mut buffer, change);
    }
    Batch::seal(header, buffer)
}

fn put_change(buffer: &mut BytesMut, change: &CursorChange) {
    let (kind, offset, fence) = match change {
        CursorChange::Commit { offset, fence, .. } => (COMMIT, *offset, *fence),
        CursorChange::Acquire { .. } => (ACQUIRE, 0, 0),
        CursorChange::Delete { .. } => (DELETE, 0, 0),
        CursorChange::Trim { offset, keys_below } => (TRIM, *offset, *keys_below),
        CursorChange::Unconfirm { from } => (UNCONFIRM, from.0, 0),
    };
    buffer.put_u8(kind);
    buffer.put_u8(change.stamp().map_or(0, |stamp| if stamp.is_owner { HAS_STAMP | IS_OWNER } else { HAS_STAMP }));
    buffer.put_u16_le(u16::try_from(change.name().len()).expect("the length of names is checked before"));
    buffer.put_u32_le(u32::try_from(change.metadata().len()).expect("and that of metadata"));
    buffer.put_u64_le(offset);
    buffer.put_u64_le(fence);

    if let Some(CallStamp { producer, epoch, at_least, at_most, .. }) = change.stamp() {
        buffer.put_slice(&producer.0);
        buffer.put_u32_le(epoch);
        buffer.put_u64_le(at_least);
        buffer.put_u64_le(at_most);
    }

    buffer.put_slice(change.name().as_bytes());
    buffer.put_slice(change.metadata().as_bytes());
}

/// Decodes a batch of cursor changes.
pub(super) fn decode(batch: &layout::Batch) -> Result<Vec<CursorChange>, BatchError> {
    let mut rest = batch.content();
    let mut changes = Vec::with_capacity(batch.header().count.min(65_536) as usize);
    for number in 0..batch.header().count {
        let short = || BatchError::Short(batch.bytes().len(), "cursor change");
        let mut fixed = rest.split_off(..FIXED).ok_or_else(short)?;
        let kind = fixed.get_u8();
        let flags = fixed.get_u8();
        let name_len = fixed.get_u16_le();
        let metadata_len = fixed.get_u32_le();
        let are_flags_valid = matches!((kind, flags), (_, 0) | (COMMIT | ACQUIRE | DELETE, HAS_STAMP))
            || (kind, flags) == (COMMIT, HAS_STAMP | IS_OWNER);
        if !are_flags_valid || kind != COMMIT && metadata_len != 0 {
            return Err(BatchError::Cursor(number, "reserved bits are set"));
        }

        let offset = fixed.get_u64_le();
        let fence = fixed.get_u64_le();
        let stamp = (flags != 0).then(|| rest.split_off(..STAMP).ok_or_else(short)).transpose()?;
        let stamp = stamp.map(|bytes| decode_stamp(bytes, flags & IS_OWNER != 0));

        let mut text = |len: usize, problem| {
            let bytes = rest.split_off(..len).ok_or_else(short)?;
            str::from_utf8(bytes).map(str::to_owned).map_err(|_| BatchError::Cursor(number, problem))
        };
        let name = text(name_len.into(), "the name is not UTF-8")?;
        changes.push(match (kind, offset, fence) {
            (COMMIT, offset, fence) => CursorChange::Commit {
                name,
                offset,
                fence,
                metadata: text(metadata_len as usize, "the metadata is not UTF-8")?,
                stamp,
            },
            (ACQUIRE, 0, 0) => CursorChange::Acquire { name, stamp },
            (DELETE, 0, 0) => CursorChange::Delete { name, stamp },
            (TRIM, offset, keys_below) if name.is_empty() => CursorChange::Trim { offset, keys_below },
            (UNCONFIRM, from, 0) if name.is_empty() => CursorChange::Unconfirm { from: Timestamp(from) },
            _ => return Err(BatchError::Cursor(number, "unknown kind")),
        });
    }

    if rest.is_empty() { Ok(changes) } else { Err(BatchError::Trailing(rest.len())) }
}

fn decode_stamp(mut bytes: &[u8], is_owner: bool) -> CallStamp {
    let mut producer = ProducerId::default();
    bytes.copy_to_slice(&mut producer.0);
    CallStamp {
        producer,
        epoch: bytes.get_u32_le(),
        at_least: bytes.get_u64_le(),
        at_most: bytes.get_u64_le(),
        is_owner,
    }
}
