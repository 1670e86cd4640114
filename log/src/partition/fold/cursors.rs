//! The named cursors of a partition, as part of the fold.
use super::shards::ShardedMap;
use crate::{batch::CursorChange, id::Offset};
use corduroy_proto::{Cursor, Timestamp, v1 as pb};

/// Cursors per partition, at most. Part of the format: all replicas must refuse the same changes.
const MAX_CURSORS: usize = 100_000;

/// The result of a cursor change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CursorVerdict {
    /// The cursor after the change.
    Changed(Cursor),
    /// The cursor does not exist any more.
    Deleted,
    /// The partition begins at the offset, or later.
    Trimmed,
    /// Another consumer has taken over the cursor.
    Fenced { fence: u64 },
    /// The offset is beyond the end of the partition.
    Beyond { end: Offset },
    /// The partition has the maximum number of cursors.
    TooMany { limit: usize },
}

/// Applies a change at log time `now`. `start` and `end` are those of the partition.
pub(super) fn change(
    cursors: &mut ShardedMap<String, Cursor>,
    change: CursorChange,
    start: &mut Offset,
    end: Offset,
    now: Timestamp,
) -> CursorVerdict {
    let known = cursors.get(change.name()).copied();
    let creates = known.is_none() && matches!(change, CursorChange::Commit { .. } | CursorChange::Acquire { .. });
    if creates && cursors.len() >= MAX_CURSORS {
        return CursorVerdict::TooMany { limit: MAX_CURSORS };
    }
    let current = known.unwrap_or(Cursor { offset: 0, fence: 0, time: now });
    let (name, changed) = match change {
        CursorChange::Commit { fence, .. } if fence < current.fence => {
            return CursorVerdict::Fenced { fence: current.fence };
        }
        CursorChange::Commit { offset, .. } if offset > end => return CursorVerdict::Beyond { end },
        CursorChange::Commit { name, offset, fence } => (name, Cursor { offset, fence, time: now }),
        CursorChange::Acquire { name } => {
            (name, Cursor { fence: current.fence.saturating_add(1), time: now, ..current })
        }
        CursorChange::Delete { name } => {
            cursors.remove(&name);
            return CursorVerdict::Deleted;
        }
        CursorChange::Trim { offset, .. } => {
            *start = offset.clamp(*start, end);
            return CursorVerdict::Trimmed;
        }
    };
    cursors.insert(name, changed);
    CursorVerdict::Changed(changed)
}

pub(super) fn encode((name, cursor): (&String, &Cursor)) -> pb::CursorState {
    pb::CursorState { name: name.clone(), offset: cursor.offset, fence: cursor.fence, time: cursor.time.0 }
}

pub(super) fn restore(encoded: &[pb::CursorState]) -> ShardedMap<String, Cursor> {
    let cursor = |encoded: &pb::CursorState| {
        let pb::CursorState { name, offset, fence, time } = encoded.clone();
        (name, Cursor { offset, fence, time: Timestamp(time) })
    };
    encoded.iter().map(cursor).collect()
}
