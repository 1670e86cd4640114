//! openraft's state machine: applies committed entries to the partition's [`AppliedState`].
//!
//! openraft's snapshot is the *base*: the checkpoint after which the purged log begins. openraft does not know of other checkpoints.
use super::{
    convert::{decode_membership, encode_membership, from_log_id, to_log_id},
    log_store::{LogStore, READ_BYTES},
    types::{ApplyResult, TypeConfig},
};
use crate::{
    id::LogId,
    partition::{AppliedState, Checkpoints, ReceivedSnapshot},
    raft::log_id_from_wire,
    vitals::VoterSets,
    world::yield_now,
};
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use openraft::{
    EntryPayload, RaftSnapshotBuilder, StoredMembership,
    alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf},
    storage::{EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta},
};
use std::{io, ops::Range, sync::Arc};

/// Applies the entries of one partition. The state itself is in [`AppliedState`], which readers share.
pub(crate) struct StateMachine {
    applied: Arc<AppliedState>,
    log: LogStore,
    checkpoints: Checkpoints,
}

/// The content of a snapshot. `None` stands for this replica's base, which the sender reads from disk itself: if the state machine read
/// it, any read error would stop the Raft group.
pub(crate) type SnapshotData = Option<Box<ReceivedSnapshot>>;
type RaftSnapshot = SnapshotOf<TypeConfig, SnapshotData>;

impl StateMachine {
    pub(crate) fn new(applied: Arc<AppliedState>, log: LogStore, checkpoints: Checkpoints) -> Self {
        StateMachine { applied, log, checkpoints }
    }

    /// The last entry of the base.
    fn base(&self) -> Option<LogId> {
        self.log.wal().log_id(self.applied.base()?.index.strict_sub(1))
    }

    /// Applies all entries that are known to be committed, before the Raft group starts. Returns their number.
    ///
    /// openraft would do the same in chunks of 64 entries, which may have 256 MiB.
    pub(crate) async fn catch_up(&self) -> io::Result<u64> {
        let first = self.applied.next_index();
        let end = self.log.committed_end().max(first);
        self.read(first..end, |entry| {
            self.apply_entry(entry);
            self.applied.limit_memory();
        })
        .await?;

        self.applied.publish();
        Ok(end - first)
    }

    /// Reads the entries after the applied ones before openraft does, because openraft's errors do not name the cause.
    /// Returns the voters as of the end of the log.
    pub(crate) async fn check_tail(&self) -> io::Result<VoterSets> {
        let applied = self.applied.membership().map(|(_, encoded)| decode_membership(&encoded));
        let mut last = applied.transpose().map_err(invalid)?;

        let note = |entry: EntryOf<TypeConfig>| {
            if let EntryPayload::Membership(membership) = entry.payload {
                last = Some(membership);
            }
        };
        self.read(self.applied.next_index()..self.log.end(), note).await?;

        Ok(last.map(|membership| VoterSets::of(membership.get_joint_config())).unwrap_or_default())
    }

    /// Passes all entries of a range to `take`. It is an error if one is missing.
    async fn read(&self, range: Range<u64>, mut take: impl FnMut(EntryOf<TypeConfig>)) -> io::Result<()> {
        let mut next = range.start;
        while next < range.end {
            let entries = self.log.read_repaired(next..range.end, READ_BYTES).await?;
            if entries.first().is_none_or(|first| first.log_id.index() != next) {
                return Err(invalid(format!("entry {next} is not in the log")));
            }

            next += entries.len() as u64;
            entries.into_iter().for_each(&mut take);
            if next < range.end {
                yield_now().await;
            }
        }
        Ok(())
    }

    pub(super) fn apply_entry(&self, entry: EntryOf<TypeConfig>) -> ApplyResult {
        let id = from_log_id(&entry.log_id);
        match entry.payload {
            EntryPayload::Blank => self.applied.apply_empty(id, 0),
            EntryPayload::Membership(membership) => self.applied.change_membership(id, encode_membership(&membership)),
            EntryPayload::Normal(batch) => self.applied.apply(id, &batch),
        }
    }
}

/// Decodes a membership for openraft.
fn membership(stored: Option<(LogId, Bytes)>) -> io::Result<StoredMembershipOf<TypeConfig>> {
    let Some((id, encoded)) = stored else { return Ok(StoredMembership::default()) };
    Ok(StoredMembership::new(Some(to_log_id(id)), decode_membership(&encoded).map_err(invalid)?))
}

/// Converts a received snapshot for openraft.
pub(crate) fn to_snapshot(received: ReceivedSnapshot) -> io::Result<RaftSnapshot> {
    let state = &received.state;
    let stored = state.membership_id.as_ref().map(|id| (log_id_from_wire(id), state.membership.clone()));
    let last_log_id = state.last.as_ref().map(|id| to_log_id(log_id_from_wire(id)));
    let meta = SnapshotMeta { last_log_id, last_membership: membership(stored)? };
    Ok(Snapshot { meta, snapshot: Some(Box::new(received)) })
}

/// This replica's base as a snapshot. Only a receiver needs the members, and finds them in the content.
fn base_snapshot(last: Option<LogId>) -> RaftSnapshot {
    let meta = SnapshotMeta { last_log_id: last.map(to_log_id), last_membership: StoredMembership::default() };
    Snapshot { meta, snapshot: None }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>), io::Error> {
        Ok((self.applied.last().map(to_log_id), membership(self.applied.membership())?))
    }

    /// The entries have only their ids: see `LogStore::entries_stream`.
    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.map_ok(|(entry, responder)| (entry.log_id, responder)).try_collect().await?;
        let first = entries.first().map_or(0, |(id, _)| id.index());
        let range = first..first + entries.len() as u64;

        let mut entries = entries.into_iter();
        let apply = |entry: EntryOf<TypeConfig>| {
            let (id, responder) = entries.next().expect("the range has an index for each entry");
            assert_eq!(entry.log_id, id, "a committed entry was replaced");
            let result = self.apply_entry(entry);
            if let Some(responder) = responder {
                responder.send(result);
            }
        };
        self.read(range, apply).await?;

        self.applied.publish();
        self.log.clock().applied(self.applied.next_index());
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(self.base())
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<TypeConfig>, data: SnapshotData) -> Result<(), io::Error> {
        let received = data.ok_or_else(|| invalid("a replica cannot install its own base"))?;
        self.checkpoints.install(self.log.wal(), &self.applied, *received).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        Ok(self.base().map(|last| base_snapshot(Some(last))))
    }
}

/// Tells openraft of a new base, which ends with this entry. The base is on disk already.
pub(crate) struct SnapshotBuilder(Option<LogId>);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        Ok(base_snapshot(self.0))
    }
}
