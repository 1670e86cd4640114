//! The named cursors of a partition (the offsets of its consumers), as every replica computes them from the log.
//!
//! The *fence* of a cursor is a fencing token: an acquisition raises it, and a commit with a lower one is refused. A change may have a
//! *stamp*, which identifies the *call* that sent it, so that retries of that call take effect once. Two operations of retention are
//! encoded as cursor changes, too: `Trim` raises the start of the partition, and `Unconfirm` marks log times as unreliable.
use super::shards::ShardedMap;
use crate::{batch::CursorChange, id::Offset, partition::LimitUsage};
use corduroy_proto::{Cursor, Timestamp, v1 as pb};

/// Cursors per partition, at most. Part of the format: all replicas must refuse the same changes.
const MAX_CURSORS: usize = 100_000;
/// Bytes of metadata of all cursors of a partition, at most. Also part of the format.
const MAX_METADATA_BYTES: usize = 16 << 20;
/// The highest fence that an acquisition gives. A producer session stores `fence + 1` as an offset and adds 1 to it, which must not
/// overflow.
const MAX_FENCE: u64 = u64::MAX - 2;

/// The result of a cursor change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CursorVerdict {
    /// The cursor after the change.
    Changed(Cursor),
    /// The cursor does not exist any more.
    Deleted,
    /// A change of the retention was applied. After a trim the partition begins at its offset, or later.
    Trimmed,
    /// Another consumer has taken over the cursor, or the one that the sender owned was deleted.
    Fenced { fence: u64 },
    /// The offset is beyond the end of the partition.
    Beyond { end: Offset },
    /// The partition has the maximum number of cursors, or of bytes of their metadata.
    TooMany { what: &'static str, limit: usize },
    /// The change would have an effect, but was only a probe or is late: its call is over, or a later call has moved the cursor.
    NotApplied,
}

impl CursorVerdict {
    /// The verdict as a number: 0 for a refusal, otherwise the fence plus one. The producer session of a stamped change stores it in place
    /// of an offset, to answer retries.
    pub(super) fn outcome(&self) -> u64 {
        match self {
            CursorVerdict::Changed(cursor) => cursor.fence.min(MAX_FENCE) + 1,
            CursorVerdict::Deleted | CursorVerdict::Trimmed => 1,
            _ => 0,
        }
    }
}

/// The cursors of a partition. Clones share memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursors {
    pub by_name: ShardedMap<String, Cursor>,
    metadata_bytes: usize,
}

impl Cursors {
    /// The verdict of a change that leaves the cursors as they are, because it is refused or asks for the current state. `None`: the
    /// change has an effect. `end` is the end of the partition.
    pub(super) fn verdict_without_effect(&self, change: &CursorChange, end: Offset) -> Option<CursorVerdict> {
        let current = self.by_name.get(change.name());
        let creates = current.is_none() && matches!(change, CursorChange::Commit { .. } | CursorChange::Acquire { .. });
        if creates && self.by_name.len() >= MAX_CURSORS {
            return Some(CursorVerdict::TooMany { what: "cursors", limit: MAX_CURSORS });
        }

        if matches!(change, CursorChange::Acquire { .. }) && current.is_some_and(|current| current.fence >= MAX_FENCE) {
            return Some(CursorVerdict::TooMany { what: "takeovers of one cursor", limit: MAX_FENCE as usize });
        }

        let CursorChange::Commit { offset, fence, metadata, .. } = change else {
            let is_gone = current.is_none() && matches!(change, CursorChange::Delete { .. });
            return is_gone.then_some(CursorVerdict::Deleted);
        };

        let bytes_of_others = self.metadata_bytes.strict_sub(current.map_or(0, |current| current.metadata.len()));
        let is_owner = change.stamp().is_some_and(|stamp| stamp.is_owner);
        match current {
            Some(current) if *fence < current.fence || is_owner && *fence != current.fence => {
                Some(CursorVerdict::Fenced { fence: current.fence })
            }
            None if is_owner => Some(CursorVerdict::Fenced { fence: 0 }),
            _ if *offset > end => Some(CursorVerdict::Beyond { end }),
            _ if bytes_of_others + metadata.len() > MAX_METADATA_BYTES => {
                Some(CursorVerdict::TooMany { what: "bytes of cursor metadata", limit: MAX_METADATA_BYTES })
            }
            Some(current) if (current.offset, current.fence, &*current.metadata) == (*offset, *fence, metadata) => {
                Some(CursorVerdict::Changed(current.clone()))
            }
            _ => None,
        }
    }

    /// Whether a change would undo another one that its sender did not know of.
    pub(super) fn is_overtaken(&self, change: &CursorChange) -> bool {
        let Some(stamp) = change.stamp() else { return false };
        let (offset, own_fence) = self.by_name.get(change.name()).map_or((0, None), |at| (at.offset, Some(at.fence)));
        let takes_over =
            matches!(change, CursorChange::Commit { fence, .. } if own_fence.is_some_and(|own| *fence > own));
        !(stamp.at_least..=stamp.at_most).contains(&offset) && !takes_over
    }

    /// The verdict of a change that has succeeded before, with this [`CursorVerdict::outcome`]. The cursor may have changed since.
    pub(super) fn verdict_of_repeated(&self, change: CursorChange, outcome: u64, now: Timestamp) -> CursorVerdict {
        match change {
            CursorChange::Commit { offset, fence, metadata, .. } => {
                CursorVerdict::Changed(Cursor { offset, fence, time: now, metadata: metadata.into() })
            }
            CursorChange::Acquire { name, .. } => CursorVerdict::Changed(Cursor {
                fence: outcome - 1,
                ..self.by_name.get(&name).cloned().unwrap_or_default()
            }),
            CursorChange::Delete { .. } | CursorChange::Trim { .. } | CursorChange::Unconfirm { .. } => {
                CursorVerdict::Deleted
            }
        }
    }

    /// Applies a change at log time `now`. `start` and `end` are those of the partition.
    pub(super) fn change(
        &mut self,
        change: CursorChange,
        start: &mut Offset,
        end: Offset,
        now: Timestamp,
    ) -> CursorVerdict {
        if let Some(verdict) = self.verdict_without_effect(&change, end) {
            return verdict;
        }

        // A new cursor has not missed the records that were deleted before it existed.
        let new = || Cursor { offset: *start, ..Cursor::default() };
        let current = self.by_name.get(change.name()).cloned().unwrap_or_else(new);
        let bytes_of_others = self.metadata_bytes.strict_sub(current.metadata.len());
        let (name, changed) = match change {
            CursorChange::Commit { name, offset, fence, metadata, .. } => {
                (name, Cursor { offset, fence, time: now, metadata: metadata.into() })
            }
            CursorChange::Acquire { name, .. } => (name, Cursor { fence: current.fence + 1, time: now, ..current }),
            CursorChange::Delete { name, .. } => {
                self.by_name.remove(&name);
                self.metadata_bytes = bytes_of_others;
                return CursorVerdict::Deleted;
            }
            CursorChange::Trim { offset, .. } => {
                *start = offset.clamp(*start, end);
                return CursorVerdict::Trimmed;
            }
            CursorChange::Unconfirm { .. } => return CursorVerdict::Trimmed,
        };

        self.metadata_bytes = bytes_of_others + changed.metadata.len();
        self.by_name.insert(name, changed.clone());
        CursorVerdict::Changed(changed)
    }

    pub(super) fn limit_usage(&self) -> [LimitUsage; 2] {
        [
            LimitUsage::new("cursors", self.by_name.len(), MAX_CURSORS),
            LimitUsage::new("bytes of cursor metadata", self.metadata_bytes, MAX_METADATA_BYTES),
        ]
    }

    pub(super) fn encode(&self) -> Vec<pb::CursorState> {
        self.by_name.iter().map(|(name, cursor)| encode_cursor(name, cursor)).collect()
    }

    pub(super) fn restore(encoded: &[pb::CursorState]) -> Self {
        let by_name: ShardedMap<_, _> = encoded.iter().cloned().map(decode_cursor).collect();
        Cursors { metadata_bytes: by_name.iter().map(|(_, cursor)| cursor.metadata.len()).sum(), by_name }
    }
}

fn encode_cursor(name: &str, cursor: &Cursor) -> pb::CursorState {
    pb::CursorState {
        name: name.to_owned(),
        offset: cursor.offset,
        fence: cursor.fence,
        time: cursor.time.0,
        metadata: cursor.metadata.to_string(),
    }
}

fn decode_cursor(encoded: pb::CursorState) -> (String, Cursor) {
    let pb::CursorState { name, offset, fence, time, metadata } = encoded;
    (name, Cursor { offset, fence, time: Timestamp(time), metadata: metadata.into() })
}
