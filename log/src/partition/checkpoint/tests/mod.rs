//! Tests of checkpoints, with one replica without a Raft group: a WAL, the applied state and the checkpoints.
use super::{store::Store, *};
use crate::{
    batch::Batch,
    cluster::ClusterMap,
    id::{ClusterId, LogId},
    limits::Limits,
    partition::fold::{Fold, FoldOptions},
    raft::{LogStore, StateMachine},
    testing::Sim,
    wal::{EntryKind, Wal, WalEntry, WalOptions},
    world::{Disk, Halter, OnHalt},
};
use bytes::Bytes;
use corduroy_proto::{
    NewRecord, Timestamp,
    v1::{ClusterEvent, TopicCreated, cluster_event::Event},
};
use openraft::storage::RaftStateMachine as _;
use prost::Message as _;
use std::{future::Future, ops::Range, path::PathBuf, sync::Arc, time::Duration};

mod corruption;
mod install;
mod newer_build;
mod node;
mod restart;

const CLUSTER: ClusterId = ClusterId(*b"a test's cluster");
const OWNER: Owner = Owner { cluster: CLUSTER, node: 1, incarnation: [4; 16] };
const DIR: &str = "/data";

struct Replica {
    wal: Wal,
    log: PartitionLog,
    map: Arc<ClusterMap>,
    applied: Arc<AppliedState>,
    checkpoints: Checkpoints,
    machine: StateMachine,
    /// Last entry in the checkpoint from which it was restored.
    restored: Option<LogId>,
    replayed: u64,
}

impl Replica {
    /// Opens the replica on the disk of node 1.
    async fn open(disk: Arc<dyn Disk>) -> Result<Replica, RestoreError> {
        let options = WalOptions {
            dir: DIR.into(),
            cluster: CLUSTER,
            node: 1,
            segment_bytes: 32 << 10,
            commit_bytes: 8 << 10,
            hot_tail_bytes: 4 << 10,
            supply: None,
            halter: Halter::default(),
            hot_tail_total_bytes: 64 << 10,
            index_cache_bytes: 1 << 10,
        };
        let opening = |error: OpenError| RestoreError::Io(io::Error::other(format!("{error}")));
        let wal = Wal::open(&disk, options).map_err(opening)?;
        let checkpoints = Checkpoints::open(disk, Path::new(DIR), OWNER, Halter::default()).map_err(opening)?;
        // The partition of the cluster map, because it has a machine.
        let log = wal.partition(PartitionId::CLUSTER);
        let map = Arc::new(ClusterMap::default());
        let applied = Arc::new(AppliedState::new(FoldOptions::default(), Some(map.machine())));
        let restored = checkpoints.restore(&log, &applied)?;
        let store = LogStore::new(log.clone(), crate::raft::CommitClock::new(1, Arc::default()));
        let machine = StateMachine::new(applied.clone(), store, checkpoints.clone());
        let replayed = machine.catch_up().await.map_err(RestoreError::Io)?;
        Ok(Replica { wal, log, map, applied, checkpoints, machine, restored, replayed })
    }

    /// Appends entries, waits until they are durable, and applies them as committed.
    async fn feed(&mut self, entries: Vec<WalEntry>) -> io::Result<()> {
        let last = entries.last().map(|entry| entry.id);
        let (done, answer) = oneshot::channel();
        self.log.append(entries, Box::new(move |result| drop(done.send(result))));
        answer.await.unwrap_or_else(|_| Err(io::Error::other("cut short")))?;
        self.log.save_committed(last);
        self.machine.catch_up().await.map(drop)
    }

    async fn checkpoint(&mut self) -> io::Result<()> {
        let image = self.applied.image().expect("an entry was applied");
        self.checkpoints.take(&self.log, &self.applied, image).await
    }

    /// Receives a snapshot in chunks of 1000 bytes, and installs it.
    async fn install(&mut self, last: Option<pb::LogId>, state: Bytes) -> io::Result<()> {
        let state_bytes = state.len() as u64;
        let mut received = None;
        for (data, offset) in state.chunks(1000).zip((0..).step_by(1000)) {
            let chunk =
                pb::SnapshotChunk { last, state_bytes, offset, data: state.slice_ref(data), ..Default::default() };
            received = self.checkpoints.receive(self.log.id(), &self.applied, chunk).await?;
        }
        self.checkpoints.install(&self.log, &self.applied, received.expect("that was the last chunk")).await
    }

    /// The fold and the cluster map.
    fn state(&self) -> (Option<pb::PartitionSnapshot>, String) {
        (self.applied.snapshot(), format!("{:?}", *self.map.get()))
    }
}

/// A record that creates a topic in the cluster map.
fn created(name: u64, padding: usize) -> NewRecord {
    let topic = TopicCreated { name: format!("t{name}-{}", "x".repeat(padding)), ..TopicCreated::default() };
    NewRecord::new(ClusterEvent { event: Some(Event::TopicCreated(topic)) }.encode_to_vec())
}

fn membership(voters: &[u64]) -> Bytes {
    let configs = vec![pb::VoterSet { voters: voters.to_vec() }];
    pb::Membership { configs, nodes: voters.to_vec() }.encode_to_vec().into()
}

/// Entries of all kinds. Batches have one to three records.
fn entries(indexes: Range<u64>) -> Vec<WalEntry> {
    let entry = |index: u64| {
        let (kind, payload) = match index % 7 {
            0 => (EntryKind::Blank, Bytes::new()),
            1 => (EntryKind::Membership, membership(&[1, 2, 3 + index])),
            _ => {
                let records: Vec<_> = (0..1 + index % 3).map(|nth| created(index * 3 + nth, 20)).collect();
                let batch = Batch::encode(&records, &Limits::default(), Timestamp(1000 + index)).expect("small");
                (EntryKind::Batch, batch.bytes().clone())
            }
        };
        let crc = if kind == EntryKind::Blank { 0 } else { crc32c::crc32c(&payload) };
        WalEntry { id: LogId { term: 1 + index / 20, index }, kind, payload, crc }
    };
    indexes.map(entry).collect()
}

/// Runs a script as a task of node 1.
async fn on_node<T: Send + 'static>(sim: &Sim, script: impl Future<Output = T> + Send + 'static) -> T {
    sim.spawn_on(1, script).await.expect("the node keeps running")
}

/// Path of the checkpoint that ends with entry `index`.
fn path(index: u64) -> PathBuf {
    Path::new("/data/checkpoints").join(format!("{:016x}-{index:020}.ckpt", 0))
}

/// Reads a checkpoint from the disk.
fn read(disk: &Arc<dyn Disk>, index: u64) -> pb::PartitionSnapshot {
    let store = Store::open(disk.clone(), Path::new(DIR), OWNER, Halter::new(OnHalt::stop_log())).expect("opens");
    store.read(PartitionId::CLUSTER, index).expect("is intact")
}

/// Writes an intact checkpoint to the disk, as `owner` would.
fn put(disk: &Arc<dyn Disk>, owner: &Owner, index: u64, snapshot: &pb::PartitionSnapshot) {
    let body = snapshot.encode_to_vec();
    let file = [file::encode_header(owner, PartitionId::CLUSTER, &body), body].concat();
    put_bytes(disk, index, &file);
}

fn put_bytes(disk: &Arc<dyn Disk>, index: u64, bytes: &[u8]) {
    if disk.exists(&path(index)).expect("the disk works") {
        disk.remove_file(&path(index)).expect("is removed");
    }
    let file = disk.create_new(&path(index)).expect("is new");
    file.write_all_at(0, &[bytes]).expect("is written");
    file.sync_all().expect("is synced");
    disk.sync_dir(Path::new("/data/checkpoints")).expect("is synced");
}

/// The file names in the folder of checkpoints.
fn names(disk: &Arc<dyn Disk>) -> Vec<String> {
    disk.list(Path::new("/data/checkpoints")).expect("is there")
}

/// Flips a bit of a file, and syncs it.
async fn flip(disk: &Arc<dyn Disk>, path: &Path, at: u64) {
    let file = disk.open(path).expect("is there");
    let mut byte = [0];
    file.read_exact_at(at, &mut byte).expect("is long enough");
    file.write_all_at(at, &[&[byte[0] ^ 0x10]]).expect("is written");
    file.sync_data().await.expect("is synced");
}
