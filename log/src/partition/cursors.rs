//! Named cursors store the next offset of a consumer that keeps no state of its own.
//!
//! A cursor belongs to one partition and is replicated with it: a commit is on disk at a majority before it is acknowledged, and survives a
//! change of the leader. Many commits share one Raft entry, so 10,000 cursors cost little more than one. A commit that is refused, or that
//! repeats what the cursor has, needs no entry. So an idle consumer writes nothing.
//!
//! The *fence* of a cursor is a number (a fencing token) that keeps out a consumer that was replaced without knowing it:
//! [`Partition::acquire_cursor`] raises the fence, and commits with a lower one are refused.
//!
//! A retention waits for no cursor, except for a [`ProjectionCursor`].
use super::{Core, Partition, fold::CursorVerdict};
use crate::{
    batch::CursorChange,
    error::LogError,
    id::{NodeId, Offset},
    vitals::Permit,
};
use corduroy_proto::{Consistency, Cursor};
use std::{collections::BTreeMap, fmt};
use tokio::sync::oneshot;

/// Longest name of a cursor, in bytes.
pub const CURSOR_NAME_BYTES: usize = 255;
/// Longest metadata of a cursor in bytes, as in Kafka.
const METADATA_BYTES: usize = 4096;

/// The cursor of a *projection*: a consumer in the program of the nodes, which stores its position in a database of its own. The
/// retention keeps the records from its offset on. It is displayed as `sales`, or as `sales@2` for the copy on node 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectionCursor {
    /// Name of the projection.
    pub projection: String,
    /// The node that has this copy, if each has its own. The cursor stops counting when that node has left the cluster.
    pub node: Option<NodeId>,
}

impl ProjectionCursor {
    /// The names of all such cursors begin with this.
    pub(crate) const PREFIX: &'static str = CursorChange::PROJECTION_PREFIX;

    /// The name of the cursor, such as `_projection/sales` or `_projection@2/sales`.
    pub fn name(&self) -> String {
        let node = self.node.map(|node| format!("@{node}")).unwrap_or_default();
        format!("{}{node}/{}", Self::PREFIX, self.projection)
    }

    /// Reads a [`ProjectionCursor::name`]. `None`: it is the name of another cursor.
    pub fn parse(name: &str) -> Option<Self> {
        let (node, projection) = name.strip_prefix(Self::PREFIX)?.split_once('/')?;
        let node = if node.is_empty() { None } else { Some(node.strip_prefix('@')?.parse().ok()?) };
        Some(ProjectionCursor { projection: projection.to_owned(), node })
    }

    /// Checks that a client may create or move the cursor with this name.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if the name is reserved for projections.
    pub fn check_not_reserved(name: &str) -> Result<(), LogError> {
        if name.starts_with(Self::PREFIX) {
            let prefix = Self::PREFIX;
            return Err(LogError::Invalid(format!(
                "names that begin with {prefix} are reserved for projections: choose another"
            )));
        }
        Ok(())
    }
}

impl fmt::Display for ProjectionCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "{}@{node}", self.projection),
            None => f.write_str(&self.projection),
        }
    }
}

/// What to do with a change that has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    Apply,
    /// Only report that the change would have an effect. So the request is harmless, however often and late it arrives.
    Probe,
}

/// An accepted change that waits to be proposed.
pub(crate) struct CursorJob {
    pub change: CursorChange,
    pub intent: Intent,
    reply: oneshot::Sender<Result<CursorVerdict, LogError>>,
    /// Share of the limits on bytes in flight, released when the change is answered.
    _admitted: [Permit; 2],
}

impl CursorJob {
    pub(super) fn refuse(self, error: &LogError) {
        self.reply.send(Err(error.clone())).ok();
    }

    pub(super) fn answer(self, verdict: CursorVerdict) {
        self.reply.send(Ok(verdict)).ok();
    }
}

impl Partition {
    /// Records that a consumer has processed everything below `offset`. The offset may be lower than before, to process records again. The
    /// first commit creates the cursor. One that changes nothing leaves [`Cursor::time`] as it is.
    ///
    /// # Errors
    /// [`LogError::CursorFenced`] if a higher fence was used or acquired; [`LogError::OffsetOutOfRange`] beyond the end of the partition;
    /// [`LogError::TooMany`]; [`LogError::Invalid`] for an invalid name; otherwise as [`Partition::append`].
    pub async fn commit_cursor(&self, name: &str, offset: Offset, fence: u64) -> Result<Cursor, LogError> {
        self.commit_cursor_with(name, offset, fence, "").await
    }

    /// As [`Partition::commit_cursor`], and stores a text until the next commit: [`Cursor::metadata`].
    ///
    /// # Errors
    /// Also [`LogError::Invalid`] for more than 4096 bytes, and [`LogError::TooMany`] beyond 16 MiB for all cursors of the partition.
    pub async fn commit_cursor_with(
        &self,
        name: &str,
        offset: Offset,
        fence: u64,
        metadata: &str,
    ) -> Result<Cursor, LogError> {
        let change = CursorChange::Commit { name: name.into(), offset, fence, metadata: metadata.into(), stamp: None };
        self.apply_change(change).await
    }

    /// Takes over a cursor, so that its previous owner can no longer commit. Returns the offset to continue from and the new fence. Creates
    /// the cursor at the start of the partition if there is none.
    ///
    /// # Errors
    /// [`LogError::TooMany`]; [`LogError::Invalid`] for an invalid name; otherwise as [`Partition::append`].
    pub async fn acquire_cursor(&self, name: &str) -> Result<Cursor, LogError> {
        self.apply_change(CursorChange::Acquire { name: name.into(), stamp: None }).await
    }

    /// Deletes a cursor. Succeeds if there is none.
    ///
    /// # Errors
    /// As [`Partition::append`].
    pub async fn delete_cursor(&self, name: &str) -> Result<(), LogError> {
        self.change_cursor(CursorChange::Delete { name: name.into(), stamp: None }, Intent::Apply).await.map(drop)
    }

    /// The cursor with this name, if there is one. Works on any replica.
    ///
    /// # Errors
    /// As [`Partition::read`].
    pub async fn cursor(&self, name: &str, consistency: Consistency) -> Result<Option<Cursor>, LogError> {
        self.core.await_consistency(consistency).await?;
        Ok(self.core.applied.cursor(name))
    }

    /// All cursors, sorted by name. Works on any replica.
    ///
    /// # Errors
    /// As [`Partition::read`].
    pub async fn cursors(&self, consistency: Consistency) -> Result<BTreeMap<String, Cursor>, LogError> {
        self.core.await_consistency(consistency).await?;
        Ok(self.core.applied.cursors())
    }

    /// Whether this replica expects that a change has an effect. The replica may be behind.
    pub(crate) fn expects_effect(&self, change: &CursorChange) -> bool {
        self.core.applied.verdict_without_effect(change).is_none()
    }

    /// The offset of a cursor at this replica, which may be behind. 0 if there is none.
    pub(crate) fn cursor_offset(&self, name: &str) -> Offset {
        self.core.applied.cursor(name).map_or(0, |cursor| cursor.offset)
    }

    /// The offsets of the cursors of projections at this replica, by the name of the cursor.
    pub(crate) fn projection_offsets(&self) -> BTreeMap<String, Offset> {
        self.core.applied.cursor_offsets(ProjectionCursor::PREFIX)
    }

    /// Applies a commit or an acquisition, and returns the cursor. The change must have no stamp (the id by which retries are recognized).
    async fn apply_change(&self, change: CursorChange) -> Result<Cursor, LogError> {
        match self.change_cursor(change, Intent::Apply).await? {
            ChangeResult::Done(Some(cursor)) => Ok(cursor),
            other => unreachable!("a commit or an acquisition without a stamp has the result {other:?}"),
        }
    }

    /// Checks a change of a named cursor, and has the leader handle it.
    pub(crate) async fn change_cursor(&self, change: CursorChange, intent: Intent) -> Result<ChangeResult, LogError> {
        check_cursor_name(change.name())?;
        let bytes = change.metadata().len();
        if bytes > METADATA_BYTES {
            return Err(LogError::Invalid(format!("cursor metadata has {bytes} bytes; the limit is {METADATA_BYTES}")));
        }
        match self.core.check_accepts_bookkeeping() {
            Err(LogError::Full { .. }) if change.is_for_retention() => {}
            checked => checked?,
        }

        let name = change.name().to_owned();
        let (offset, fence) =
            if let CursorChange::Commit { offset, fence, .. } = change { (offset, fence) } else { (0, 0) };
        let verdict = self.core.propose_change(change, intent)?.await?;

        let partition = self.name();
        match verdict {
            CursorVerdict::Changed(cursor) => Ok(ChangeResult::Done(Some(cursor))),
            CursorVerdict::Deleted | CursorVerdict::Trimmed => Ok(ChangeResult::Done(None)),
            CursorVerdict::NotApplied => Ok(ChangeResult::NotApplied { offset: self.cursor_offset(&name) }),
            CursorVerdict::Fenced { fence: current } => Err(LogError::CursorFenced { partition, name, fence, current }),
            CursorVerdict::Beyond { end } => Err(LogError::OffsetOutOfRange { partition, offset, end }),
            CursorVerdict::TooMany { what, limit } => Err(LogError::TooMany { what, partition, limit: limit as u64 }),
        }
    }
}

/// The result of a change that was not refused.
#[derive(Debug)]
pub(crate) enum ChangeResult {
    /// The change is applied. Contains the cursor after it, if there is one.
    Done(Option<Cursor>),
    /// See [`CursorVerdict::NotApplied`]. `offset` is the current offset of the cursor.
    NotApplied { offset: Offset },
}

impl Core {
    /// Proposes a change without any check, also if the disk is nearly full.
    pub(super) fn propose_change(
        &self,
        change: CursorChange,
        intent: Intent,
    ) -> Result<impl Future<Output = Result<CursorVerdict, LogError>> + Send + use<>, LogError> {
        let admitted = self.appends.admit(|| self.name(), change.len() + size_of::<CursorJob>())?;
        let (reply, answer) = oneshot::channel();
        if !self.appends.send_cursor(CursorJob { change, intent, reply, _admitted: admitted }) {
            return Err(LogError::Stopped(format!("{} has stopped", self.name())));
        }
        Ok(self.await_answer(answer))
    }
}

/// Checks the name of a cursor.
///
/// # Errors
/// [`LogError::Invalid`] with the rule.
pub fn check_cursor_name(name: &str) -> Result<(), LogError> {
    if name.is_empty() || name.len() > CURSOR_NAME_BYTES || name.chars().any(char::is_control) {
        let quoted = &name[..name.floor_char_boundary(CURSOR_NAME_BYTES)];
        return Err(LogError::Invalid(format!(
            "invalid cursor name {quoted:?}: use 1 to {CURSOR_NAME_BYTES} bytes without control characters"
        )));
    }
    Ok(())
}
