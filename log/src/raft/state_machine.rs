//! openraft's state machine: applies committed entries to the partition's [`AppliedState`].
//!
//! openraft's snapshots are the partition's checkpoints: the same bytes, written in the same order.
use super::{
    convert::{decode_membership, encode_membership, from_log_id, to_log_id},
    log_store::{LogStore, READ_BYTES},
    types::{ApplyResult, TypeConfig},
};
use crate::{
    partition::{AppliedState, Checkpoints, Image, VoterSets},
    raft::log_id_from_wire,
    topic::LogId,
    wal::LogHash,
    world::World,
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, RaftSnapshotBuilder, StoredMembership,
    alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf},
    storage::{EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta},
};
use prost::Message as _;
use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex, Weak},
    task::Poll,
};

/// Applies the entries of one partition. The state itself is in [`AppliedState`], which readers share.
pub(crate) struct StateMachine<W: World> {
    applied: Arc<AppliedState>,
    log: LogStore<W>,
    checkpoints: Checkpoints<W>,
    restored: Weak<pb::PartitionSnapshot>,
}

impl<W: World> StateMachine<W> {
    /// `restored` is the checkpoint from which `applied` was restored. openraft asks for it several times when it starts. It gets this copy
    /// for as long as the caller keeps it, and after that the file is read.
    pub(crate) fn new(
        applied: Arc<AppliedState>,
        log: LogStore<W>,
        checkpoints: Checkpoints<W>,
        restored: Weak<pb::PartitionSnapshot>,
    ) -> Self {
        StateMachine { applied, log, checkpoints, restored }
    }

    /// Applies all entries that are known to be committed, before the Raft group starts. Returns their number.
    ///
    /// openraft would do the same in chunks of 64 entries, which may have 256 MiB.
    pub(crate) async fn catch_up(&self) -> io::Result<u64> {
        let first = self.applied.next_index();
        let end = self.log.committed_end().max(first);
        self.read(first..end, |entry| {
            self.apply_entry(entry);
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
        let note = |entry: EntryOf<TypeConfig<W>>| {
            if let EntryPayload::Membership(membership) = entry.payload {
                last = Some(membership);
            }
        };
        self.read(self.applied.next_index()..self.log.end(), note).await?;
        Ok(last.map(|membership| VoterSets::of(membership.get_joint_config())).unwrap_or_default())
    }

    /// Passes all entries of a range to `take`. It is an error if one is missing.
    async fn read(&self, range: Range<u64>, mut take: impl FnMut(EntryOf<TypeConfig<W>>)) -> io::Result<()> {
        let mut next = range.start;
        while next < range.end {
            let entries = self.log.read(next..range.end, READ_BYTES)?;
            if entries.first().is_none_or(|first| first.log_id.index() != next) {
                return Err(invalid(format!("entry {next} is not in the log")));
            }
            next += entries.len() as u64;
            entries.into_iter().for_each(&mut take);
            yield_now().await;
        }
        Ok(())
    }

    fn apply_entry(&self, entry: EntryOf<TypeConfig<W>>) -> ApplyResult {
        let id = from_log_id::<W>(&entry.log_id);
        match entry.payload {
            EntryPayload::Blank => self.applied.apply_empty(id, 0),
            EntryPayload::Membership(membership) => self.applied.change_membership(id, encode_membership(&membership)),
            EntryPayload::Normal(batch) => self.applied.apply(id, &batch),
        }
    }
}

/// Lets other tasks on this thread run.
pub(crate) async fn yield_now() {
    let mut passed = false;
    std::future::poll_fn(|context| match std::mem::replace(&mut passed, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// Decodes a membership for openraft.
fn membership<W: World>(stored: Option<(LogId, Bytes)>) -> io::Result<StoredMembershipOf<TypeConfig<W>>> {
    let Some((id, encoded)) = stored else { return Ok(StoredMembership::default()) };
    Ok(StoredMembership::new(Some(to_log_id::<W>(id)), decode_membership(&encoded).map_err(invalid)?))
}

/// Converts a checkpoint to a snapshot of openraft.
fn to_snapshot<W: World>(data: &pb::PartitionSnapshot) -> io::Result<SnapshotOf<TypeConfig<W>, Bytes>> {
    let stored = data.membership_id.as_ref().map(|id| (log_id_from_wire(id), data.membership.clone()));
    let last_log_id = data.last.as_ref().map(|id| to_log_id::<W>(log_id_from_wire(id)));
    let meta = SnapshotMeta { last_log_id, last_membership: membership::<W>(stored)? };
    Ok(Snapshot { meta, snapshot: data.encode_to_vec().into() })
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl<W: World> RaftStateMachine<TypeConfig<W>> for StateMachine<W> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder<W>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<TypeConfig<W>>>, StoredMembershipOf<TypeConfig<W>>), io::Error> {
        Ok((self.applied.last().map(to_log_id::<W>), membership::<W>(self.applied.membership())?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig<W>>, io::Error>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let applied = self.apply_entry(entry);
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        self.applied.publish();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<W> {
        SnapshotBuilder {
            image: Mutex::new(self.applied.image()),
            applied: self.applied.clone(),
            log: self.log.clone(),
            checkpoints: self.checkpoints.clone(),
        }
    }

    /// Writes the checkpoint first, then lets the log begin after it, then replaces the state. After a crash before the log's frame is on
    /// disk, the old log is still there, and the checkpoint is skipped because it is ahead of it. After a later crash, both are there.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig<W>>,
        snapshot: Bytes,
    ) -> Result<(), io::Error> {
        let data = pb::PartitionSnapshot::decode(snapshot).map_err(invalid)?;
        let carried = to_snapshot::<W>(&data)?.meta;
        if &carried != meta {
            return Err(invalid(format!("the snapshot contains {carried}, but its metadata says {meta}")));
        }
        let last = data.last.as_ref().map(log_id_from_wire).ok_or_else(|| invalid("the snapshot has no last entry"))?;
        let hash = LogHash::try_from(&data.log_hash[..]).map_err(invalid)?;
        // Check the whole content before anything depends on it.
        if data.table.is_some() {
            return Err(invalid("the snapshot names a table, but does not contain its rows"));
        }
        self.applied.check(&data, None).map_err(invalid)?;
        self.checkpoints.save(self.log.id(), data.clone()).await?;
        self.log.install(last, hash).await?;
        self.applied.install(&data, None).map_err(invalid)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig<W>, Bytes>>, io::Error> {
        if let Some(restored) = self.restored.upgrade() {
            return to_snapshot::<W>(&restored).map(Some);
        }
        match self.checkpoints.newest(self.log.id()) {
            Ok(newest) => newest.as_ref().map(to_snapshot::<W>).transpose(),
            // Without a snapshot, openraft uses the whole log (R38). An error would stop the group.
            Err(error) if self.log.wal().purged().is_none() => {
                tracing::error!(partition = %self.log.id(), %error, "checkpoint skipped: it cannot be read, but the log is complete");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Writes a checkpoint of the state at the time when the builder was created.
pub(crate) struct SnapshotBuilder<W: World> {
    image: Mutex<Option<Image>>,
    applied: Arc<AppliedState>,
    log: LogStore<W>,
    checkpoints: Checkpoints<W>,
}

impl<W: World> RaftSnapshotBuilder<TypeConfig<W>> for SnapshotBuilder<W> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig<W>, Bytes>, io::Error> {
        let image = self.image.get_mut().expect("no panic while it is locked").take();
        if let Some(image) = image {
            self.checkpoints.take(self.log.wal(), &self.applied, image).await?;
        }
        to_snapshot::<W>(&self.checkpoints.newest(self.log.id())?.unwrap_or_default())
    }
}
