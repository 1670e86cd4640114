mod clusters;

use super::*;
use crate::{
    id::{ClusterId, PartitionId},
    partition::{AppliedState, Checkpoints, FoldOptions, Owner, ReceivedSnapshot},
    wal::{Wal, WalOptions},
    world::{Env, Halter},
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use futures::{Stream, TryStreamExt as _};
use openraft::{
    RaftSnapshotBuilder, StorageError,
    alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf},
    storage::{EntryResponder, RaftStateMachine, Snapshot},
    testing::log::{StoreBuilder, Suite},
};
use prost::Message as _;
use std::{
    io,
    sync::{Arc, Mutex},
};

type Config = TypeConfig;

/// One of two partitions on a WAL, in a temporary directory.
struct Store;

impl StoreBuilder<Config, LogStore, SuiteMachine, (tempfile::TempDir, Wal)> for Store {
    async fn build(&self) -> Result<((tempfile::TempDir, Wal), LogStore, SuiteMachine), StorageError<Config>> {
        let dir = tempfile::tempdir().unwrap();
        let options = WalOptions {
            dir: dir.path().into(),
            cluster: ClusterId([7; 16]),
            node: 1,
            segment_bytes: 1 << 20,
            commit_bytes: 64 << 10,
            hot_tail_bytes: 0,
            hot_tail_total_bytes: 0,
            index_cache_bytes: 0,
            supply: None,
            halter: Halter::default(),
        };
        let wal = Wal::open(&Env::real().disk, options).unwrap();
        // The other partition, whose frames in the same segments must be ignored.
        wal.partition(PartitionId::new(1, 0))
            .save_vote(crate::id::Vote { term: 99, node: 9, committed: true })
            .await
            .unwrap();
        let log = LogStore::new(wal.partition(PartitionId::new(1, 1)), super::CommitClock::new(1, Arc::default()));
        let owner = Owner { cluster: ClusterId([7; 16]), node: 1, incarnation: [8; 16] };
        let checkpoints = Checkpoints::open(Env::real().disk, dir.path(), owner, Halter::default()).unwrap();
        let applied = Arc::new(AppliedState::new(FoldOptions::default(), None));
        let inner = StateMachine::new(applied.clone(), log.clone(), checkpoints.clone());
        let machine = SuiteMachine { inner, applied, checkpoints, current: Arc::default() };
        Ok(((dir, wal), log, machine))
    }
}

type SuiteSnapshot = SnapshotOf<Config, pb::PartitionSnapshot>;

/// The suite expects a new snapshot to have all applied entries, but ours is the base. So this makes such snapshots, in
/// memory. It also applies entries that are not in the log. Everything else is done by the real state machine.
struct SuiteMachine {
    inner: StateMachine,
    applied: Arc<AppliedState>,
    checkpoints: Checkpoints,
    current: Arc<Mutex<Option<pb::PartitionSnapshot>>>,
}

struct SuiteBuilder(pb::PartitionSnapshot);

fn suite_snapshot(state: pb::PartitionSnapshot) -> io::Result<SuiteSnapshot> {
    let meta = to_snapshot(ReceivedSnapshot { state: state.clone(), table: None, archive: None })?.meta;
    Ok(Snapshot { meta, snapshot: state })
}

impl RaftSnapshotBuilder<Config> for SuiteBuilder {
    type SnapshotData = pb::PartitionSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<SuiteSnapshot> {
        suite_snapshot(self.0.clone())
    }
}

impl RaftStateMachine<Config> for SuiteMachine {
    type SnapshotData = pb::PartitionSnapshot;
    type SnapshotBuilder = SuiteBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Config>>, StoredMembershipOf<Config>)> {
        self.inner.applied_state().await
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Config>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let result = self.inner.apply_entry(entry);
            responder.into_iter().for_each(|responder| responder.send(result.clone()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SuiteBuilder {
        let state = self.applied.snapshot();
        self.current.lock().unwrap().clone_from(&state);
        SuiteBuilder(state.unwrap_or_default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Config>,
        state: pb::PartitionSnapshot,
    ) -> io::Result<()> {
        let data = Bytes::from(state.encode_to_vec());
        let chunk = pb::SnapshotChunk { last: state.last, state_bytes: data.len() as u64, data, ..Default::default() };
        let received = self.checkpoints.receive(PartitionId::new(1, 1), &self.applied, chunk).await?;
        *self.current.lock().unwrap() = Some(state);
        self.inner.install_snapshot(meta, received.map(Box::new)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SuiteSnapshot>> {
        self.current.lock().unwrap().clone().map(suite_snapshot).transpose()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_storage_suite_passes_on_the_real_store() {
    Suite::test_all(Store).await.unwrap();
}
