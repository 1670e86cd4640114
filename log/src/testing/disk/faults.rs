//! Fault injection for disks: failing calls, a full or read-only file system, corrupted files, and planted bugs that
//! tests must detect.
use super::{CorruptedFile, Corruption, DiskImage};
use crate::{
    id::NodeId,
    testing::{Sim, lock},
    wal::frame,
};
use rustix::io::Errno;
use std::{io, path::Path};

/// A call of [`Disk`](crate::world::Disk) or [`DiskFile`](crate::world::DiskFile).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskCall {
    /// `create_dir_all`.
    CreateDir,
    /// `list`.
    List,
    /// `create_new`.
    Create,
    /// `open` and `open_read`.
    Open,
    /// `rename`.
    Rename,
    /// `remove_file`.
    Remove,
    /// `sync_dir`.
    SyncDir,
    /// `lock`.
    Lock,
    /// `write_all_at`.
    Write,
    /// `read_exact_at`.
    Read,
    /// `allocate`.
    Allocate,
    /// `truncate`.
    Truncate,
    /// `sync_data`.
    SyncData,
    /// `sync_all`.
    SyncAll,
}

impl DiskCall {
    /// Every kind of call.
    pub const ALL: [DiskCall; 14] = [
        DiskCall::CreateDir,
        DiskCall::List,
        DiskCall::Create,
        DiskCall::Open,
        DiskCall::Rename,
        DiskCall::Remove,
        DiskCall::SyncDir,
        DiskCall::Lock,
        DiskCall::Write,
        DiskCall::Read,
        DiskCall::Allocate,
        DiskCall::Truncate,
        DiskCall::SyncData,
        DiskCall::SyncAll,
    ];
}

/// The error of a failed call. As with a real disk, the [`io::Error`] has the `errno`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskError {
    /// An input/output error: EIO.
    Io,
    /// The disk is full: ENOSPC.
    Full,
    /// The file system is read-only: EROFS.
    ReadOnly,
    /// The process has too many open files: EMFILE.
    TooManyFiles,
    /// An error without `errno`.
    Kind(io::ErrorKind),
}

impl From<DiskError> for io::Error {
    fn from(error: DiskError) -> Self {
        match error {
            DiskError::Io => Errno::IO.into(),
            DiskError::Full => Errno::NOSPC.into(),
            DiskError::ReadOnly => Errno::ROFS.into(),
            DiskError::TooManyFiles => Errno::MFILE.into(),
            DiskError::Kind(kind) => kind.into(),
        }
    }
}

/// A call of the disk that has failed, from [`Sim::disk_failures`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFailure {
    /// The kind of call.
    pub call: DiskCall,
    /// The error that the call returned.
    pub error: DiskError,
}

/// An injected error that was not returned yet.
#[derive(Clone, Debug)]
struct PlannedFault {
    calls: Vec<DiskCall>,
    /// Number of such calls that still succeed.
    after: u64,
    error: DiskError,
}

/// A deliberate bug of the simulated disk, to check that tests detect it.
#[derive(Clone, Copy, Debug)]
pub enum PlantedBug {
    /// `sync_data` returns `Ok` without syncing if the predicate holds for any write since the last sync.
    SyncDataLies(fn(&[u8]) -> bool),
    /// `sync_dir` returns `Ok` without syncing.
    SyncDirLies,
}

impl PlantedBug {
    /// A vote is answered before it is on disk: syncs of batches with a vote do nothing.
    pub const VOTE_SYNC_LIES: PlantedBug = PlantedBug::SyncDataLies(holds_a_vote);
}

fn holds_a_vote(bytes: &[u8]) -> bool {
    let headers = (0..bytes.len()).step_by(frame::ALIGN as usize).filter_map(|at| bytes.get(at..)?.first_chunk());
    headers.filter_map(|bytes| frame::Header::decode(bytes).ok()).any(|header| header.kind == frame::Kind::Vote)
}

/// The faults of one disk.
#[derive(Debug, Default)]
pub(in crate::testing) struct Faults {
    pending: Vec<PlannedFault>,
    pub(in crate::testing) failures: Vec<DiskFailure>,
    pub(super) capacity: Option<u64>,
    read_only: bool,
    planted: Option<PlantedBug>,
    /// Whether the predicate of [`PlantedBug::SyncDataLies`] held for a write since the last sync.
    lie: bool,
    pub(super) stale_reads: u64,
    /// Bytes that were read.
    pub(in crate::testing) read_bytes: u64,
    pub(in crate::testing) corrupted: Vec<CorruptedFile>,
}

impl Faults {
    /// Returns the injected error of this call, if there is one.
    pub(super) fn check(&mut self, call: DiskCall) -> io::Result<()> {
        match self.draw(call) {
            Some(error) => Err(self.record_failure(call, error)),
            None => Ok(()),
        }
    }

    fn draw(&mut self, call: DiskCall) -> Option<DiskError> {
        let mut due = None;
        for (at, fault) in self.pending.iter_mut().enumerate().filter(|(_, fault)| fault.calls.contains(&call)) {
            match fault.after.checked_sub(1) {
                Some(after) => fault.after = after,
                None => due = due.or(Some(at)),
            }
        }
        if let Some(at) = due {
            return Some(self.pending.remove(at).error);
        }
        let changes = !matches!(call, DiskCall::List | DiskCall::Open | DiskCall::Read);
        (self.read_only && changes).then_some(DiskError::ReadOnly)
    }

    /// Fails if the file system is read-only. For calls that ask for write access.
    pub(super) fn check_writable(&mut self, call: DiskCall) -> io::Result<()> {
        if self.read_only { Err(self.record_failure(call, DiskError::ReadOnly)) } else { Ok(()) }
    }

    /// Records that a call failed, and returns the error.
    pub(super) fn record_failure(&mut self, call: DiskCall, error: DiskError) -> io::Error {
        self.failures.push(DiskFailure { call, error });
        error.into()
    }

    pub(super) fn plan(&mut self, calls: &[DiskCall], after: u64, error: DiskError) {
        self.pending.push(PlannedFault { calls: calls.to_vec(), after, error });
    }

    pub(super) fn wrote(&mut self, bytes: &[u8]) {
        if let Some(PlantedBug::SyncDataLies(when)) = self.planted {
            self.lie |= when(bytes);
        }
    }

    /// Whether this `sync_data` must return `Ok` without syncing.
    pub(super) fn sync_data_lies(&mut self) -> bool {
        std::mem::take(&mut self.lie)
    }

    pub(super) fn sync_dir_lies(&self) -> bool {
        matches!(self.planted, Some(PlantedBug::SyncDirLies))
    }
}

/// Injection of disk faults.
impl Sim {
    /// Makes the node's `nth` call of this kind from now on (1: the next one) fail, once. A failed write has written a
    /// random part. A failed sync loses its data, as with a real kernel: reads return it until the power is cut, and no
    /// later sync writes it.
    ///
    /// # Panics
    /// When `nth` is 0.
    pub fn fail_disk(&self, node: NodeId, call: DiskCall, nth: u64, error: DiskError) {
        let after = nth.checked_sub(1).expect("calls are numbered from 1");
        lock(&self.universe().storage(node)).faults.plan(&[call], after, error);
    }

    /// The calls that failed so far because of an injected fault or a full disk, in order.
    pub fn disk_failures(&self, node: NodeId) -> Vec<DiskFailure> {
        lock(&self.universe().storage(node)).faults.failures.clone()
    }

    /// Cancels all disk faults that did not happen yet: failing calls, stale reads, and the read-only mode.
    pub fn clear_disk_faults(&self, node: NodeId) {
        let storage = self.universe().storage(node);
        let mut storage = lock(&storage);
        storage.faults.pending.clear();
        storage.faults.read_only = false;
        storage.faults.stale_reads = 0;
    }

    /// Cancels the injected errors of one kind of call.
    pub fn clear_disk_faults_of(&self, node: NodeId, call: DiskCall) {
        lock(&self.universe().storage(node)).faults.pending.retain(|fault| !fault.calls.contains(&call));
    }

    /// Sets the size of the node's file system; `None`: it never fills. Writes and allocations that need more space
    /// fail with ENOSPC (`StorageFull`); such a write has written what fitted. A file takes its length in blocks of
    /// 4096 bytes, and nothing after its removal, even if it is open. Names take no space.
    pub fn set_disk_capacity(&self, node: NodeId, bytes: Option<u64>) {
        lock(&self.universe().storage(node)).faults.capacity = bytes;
    }

    /// Bytes that the node's files take.
    pub fn disk_used(&self, node: NodeId) -> u64 {
        lock(&self.universe().storage(node)).used()
    }

    /// Makes the node's file system read-only, as kernels do after an error: every call that changes something,
    /// including syncs and locks, fails with EROFS. Stays in effect across restarts.
    pub fn set_disk_read_only(&self, node: NodeId, read_only: bool) {
        lock(&self.universe().storage(node)).faults.read_only = read_only;
    }

    /// Sets the number of bytes that the node's disk writes atomically: 512 (the default) or 4096.
    ///
    /// # Panics
    /// For any other number.
    pub fn set_sector_size(&self, node: NodeId, bytes: u64) {
        assert!(bytes == 512 || bytes == 4096, "invalid sector size {bytes}: expected 512 or 4096");
        lock(&self.universe().storage(node)).sector = bytes;
    }

    /// Plants a bug in the node's disk, or removes it.
    pub fn plant_disk_bug(&self, node: NodeId, bug: Option<PlantedBug>) {
        lock(&self.universe().storage(node)).faults.planted = bug;
    }

    /// Damages the durable content of a file. Reads return the damage, because the file's cached pages count as
    /// evicted. Data that was not synced yet may still overwrite it. Recorded in [`Sim::corrupted_files`].
    ///
    /// # Errors
    /// When there is no such file, or when the damage would be outside of it or change nothing.
    pub fn corrupt_file(&self, node: NodeId, path: &Path, corruption: Corruption) -> io::Result<()> {
        let storage = self.universe().storage(node);
        let mut storage = lock(&storage);
        storage.corrupt(path, corruption)?;
        self.trace(format_args!("disk of node {node}: {corruption:?} in {}", path.display()));
        Ok(())
    }

    /// Makes the node's next `reads` reads return the durable content from before the last sync of each sector.
    pub fn read_stale(&self, node: NodeId, reads: u64) {
        lock(&self.universe().storage(node)).faults.stale_reads = reads;
    }

    /// The files damaged by [`Sim::corrupt_file`] so far, in order.
    pub fn corrupted_files(&self, node: NodeId) -> Vec<CorruptedFile> {
        lock(&self.universe().storage(node)).faults.corrupted.clone()
    }

    /// Copies the node's disk as its processes see it, including unsynced data.
    pub fn copy_disk(&self, node: NodeId) -> DiskImage {
        lock(&self.universe().storage(node)).copy()
    }

    /// Copies only the durable content of the node's disk: the worst result of a power cut.
    pub fn durable_image(&self, node: NodeId) -> DiskImage {
        let universe = self.universe();
        let durable = lock(&universe.storage(node)).durable(universe.stream("durable"));
        durable.copy()
    }

    /// Replaces the disk of a dead node with a copy, durably.
    ///
    /// # Panics
    /// When the node is alive.
    pub fn restore_disk(&self, node: NodeId, image: &DiskImage) {
        assert!(!self.is_alive(node), "node {node} is alive; call Sim::kill first");
        lock(&self.universe().storage(node)).restore(image);
        self.trace(format_args!("disk of node {node} restored from a copy"));
    }
}
