//! A disk in memory with the durability of POSIX and nothing stronger.
//!
//! ```text
//!   SimDisk, SimFile ── handles of one run of a node; they fail after its death
//!        ▼
//!   Storage ── tree of Directory (names, each with its unsynced history)
//!      │              └── Content (sectors, each with its durable content while that differs)
//!      └── Faults: injected errors, capacity, planted bugs, a record of corrupted files
//! ```
//!
//! **Invariant**: a sync makes durable what was written before it *began*, and does so only when it *ends*.
//!
//! **Invariant**: a power cut decides independently for each unsynced sector, length and name whether it survives.
//!
//! Not simulated: interrupted and short writes (the [`DiskFile`] contract makes implementations continue after them;
//! `world/real` is tested for that), the space of a removed file that is still open, and a torn write within a sector
//! (use [`Corruption::Garble`]).
use super::{
    executor, lock,
    universe::{Life, Universe},
};
use crate::world::{Disk, DiskFile, DiskLock};
use content::Content;
use directory::Entry;
use futures::future::BoxFuture;
use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

mod content;
mod corruption;
mod directory;
mod faults;
mod storage;

pub(super) use storage::Storage;

pub use corruption::{CorruptedFile, Corruption, DiskImage, ImageFile};
pub use faults::{DiskCall, DiskError, DiskFailure, PlantedBug};

/// Access to a node's disk for one run of the node.
#[derive(Clone)]
pub(super) struct SimDisk {
    universe: Arc<Universe>,
    life: Arc<Life>,
    storage: Arc<Mutex<Storage>>,
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimDisk").field(&self.life).finish()
    }
}

impl SimDisk {
    pub(super) fn new(universe: Arc<Universe>, life: Arc<Life>, storage: Arc<Mutex<Storage>>) -> Self {
        SimDisk { universe, life, storage }
    }

    /// Locks the disk for an operation that changes nothing.
    fn look(&self) -> io::Result<MutexGuard<'_, Storage>> {
        if self.life.is_alive() { Ok(lock(&self.storage)) } else { Err(self.dead()) }
    }

    /// Locks the disk for an operation that changes something. The node may die here: see
    /// [`Sim::power_cut_at`](super::Sim::power_cut_at).
    fn operate(&self) -> io::Result<MutexGuard<'_, Storage>> {
        let mut storage = self.look()?;
        if let Some(death) = storage.count_operation() {
            drop(storage);
            self.universe.end(&self.life, death);
            return Err(self.dead());
        }
        Ok(storage)
    }

    /// As [`SimDisk::operate`], for calls that have no effect when they fail.
    fn call(&self, call: DiskCall) -> io::Result<MutexGuard<'_, Storage>> {
        let mut storage = self.operate()?;
        storage.faults.check(call)?;
        Ok(storage)
    }

    fn dead(&self) -> io::Error {
        io::Error::other(format!("{:?} is dead", self.life))
    }

    fn trace(&self, event: fmt::Arguments<'_>) {
        self.universe.trace().detail(format_args!("{} {event}", self.life));
    }

    fn file(&self, path: &Path, content: Arc<Mutex<Content>>, writable: bool) -> Box<dyn DiskFile> {
        Box::new(SimFile { disk: self.clone(), path: path.to_owned(), content, writable })
    }

    fn open_as(&self, path: &Path, writable: bool) -> io::Result<Box<dyn DiskFile>> {
        let mut storage = self.look()?;
        storage.faults.check(DiskCall::Open)?;
        if writable {
            storage.faults.check_writable(DiskCall::Open)?;
        }
        match storage.entry(path)? {
            Entry::File(content) => Ok(self.file(path, content, writable)),
            Entry::Directory(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }
}

impl Disk for SimDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.call(DiskCall::CreateDir)?.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut storage = self.look()?;
        storage.faults.check(DiskCall::List)?;
        let directory = storage.directory(dir)?;
        let names = lock(&directory).list();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let storage = self.look()?;
        match storage.directory(path).map(drop).or_else(|_| storage.entry(path).map(drop)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let (parent, name) = self.call(DiskCall::Create)?.parent(path)?;
        let content = lock(&parent).create_file(name)?;
        Ok(self.file(path, content, true))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open_as(path, true)
    }

    fn open_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open_as(path, false)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let storage = self.call(DiskCall::Rename)?;
        let entry = storage.entry(from)?;
        let (old, old_name) = storage.parent(from)?;
        let (new, new_name) = storage.parent(to)?;
        if matches!(lock(&new).get(new_name), Some(Entry::Directory(_))) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        lock(&new).set(new_name, Some(entry));
        if !(Arc::ptr_eq(&old, &new) && old_name == new_name) {
            lock(&old).set(old_name, None);
        }
        Ok(())
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.exists(to)? { Err(io::ErrorKind::AlreadyExists.into()) } else { self.rename(from, to) }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let storage = self.call(DiskCall::Remove)?;
        if let Entry::Directory(_) = storage.entry(path)? {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let (parent, name) = storage.parent(path)?;
        lock(&parent).set(name, None);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let storage = self.call(DiskCall::SyncDir)?;
        let directory = storage.directory(dir)?;
        let lies = storage.faults.sync_dir_lies();
        drop(storage);
        if !lies {
            lock(&directory).sync();
        }
        self.trace(format_args!("synced directory {}", dir.display()));
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut storage = self.call(DiskCall::Lock)?;
        let (parent, name) = storage.parent(path)?;
        let exists = lock(&parent).get(name).is_some();
        if !exists {
            lock(&parent).create_file(name)?;
        }
        let number = storage.lock(path)?;
        Ok(Box::new(SimLock { storage: self.storage.clone(), path: path.to_owned(), number }))
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let storage = self.look()?;
        storage.directory(path).map(drop).or_else(|_| storage.entry(path).map(drop))?;
        Ok(storage.free())
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        let storage = self.look()?;
        storage.directory(path).map(drop).or_else(|_| storage.entry(path).map(drop))?;
        Ok(storage.total())
    }
}

/// An open file. It fails after the node's death.
struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    content: Arc<Mutex<Content>>,
    writable: bool,
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFile").field("life", &self.disk.life).field("path", &self.path).finish_non_exhaustive()
    }
}

impl SimFile {
    fn writing(&self) -> io::Result<MutexGuard<'_, Storage>> {
        if !self.writable {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the file was opened read-only"));
        }
        self.disk.operate()
    }

    fn finish(&self, call: DiskCall, sync: content::Sync) -> io::Result<()> {
        let mut storage = self.disk.operate()?;
        let mut content = lock(&self.content);
        if let Err(error) = storage.faults.check(call) {
            content.fail_sync(sync);
            self.disk.trace(format_args!("failed to sync {}", self.path.display()));
            return Err(error);
        }
        let (sectors, hash) = sync.summary();
        content.finish_sync(sync);
        self.disk.trace(format_args!("synced {}, {sectors} sectors, {hash:016x}", self.path.display()));
        Ok(())
    }
}

impl DiskFile for SimFile {
    fn write_all_at(&self, offset: u64, buffers: &[&[u8]]) -> io::Result<()> {
        let mut storage = self.writing()?;
        let bytes = buffers.concat();
        let mut content = lock(&self.content);
        if let Err(error) = storage.faults.check(DiskCall::Write) {
            let whole = error.kind() == io::ErrorKind::ReadOnlyFilesystem;
            let part = if whole { 0 } else { storage.draw_part(bytes.len() as u64) };
            content.write(offset, &bytes[..part as usize]);
            return Err(error);
        }
        let len = content.len();
        let end = offset + bytes.len() as u64;
        drop(content);
        let room = storage.room(len, end);
        let mut content = lock(&self.content);
        if room < end {
            content.write(offset, &bytes[..room.saturating_sub(offset) as usize]);
            return Err(storage.faults.record_failure(DiskCall::Write, DiskError::Full));
        }
        storage.faults.wrote(&bytes);
        content.write(offset, &bytes);
        Ok(())
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut storage = self.disk.look()?;
        storage.faults.check(DiskCall::Read)?;
        storage.faults.read_bytes += buffer.len() as u64;
        let content = lock(&self.content);
        match storage.faults.stale_reads.checked_sub(1) {
            Some(left) => {
                storage.faults.stale_reads = left;
                content.read_older(offset, buffer)
            }
            None => content.read(offset, buffer),
        }
    }

    fn len(&self) -> io::Result<u64> {
        let _alive = self.disk.look()?;
        Ok(lock(&self.content).len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut storage = self.writing()?;
        storage.faults.check(DiskCall::Allocate)?;
        let present = lock(&self.content).len();
        if storage.room(present, len) < len {
            return Err(storage.faults.record_failure(DiskCall::Allocate, DiskError::Full));
        }
        lock(&self.content).extend(len);
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut storage = self.writing()?;
        storage.faults.check(DiskCall::Truncate)?;
        lock(&self.content).truncate(len);
        Ok(())
    }

    fn sync_data(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let (sync, delay) = {
                let mut storage = self.disk.operate()?;
                if storage.faults.sync_data_lies() {
                    return Ok(());
                }
                let sync = lock(&self.content).begin_sync();
                let delay = storage.draw_sync_delay(Content::bytes_of(&sync));
                (sync, delay)
            };
            executor::sleep(delay).await;
            self.finish(DiskCall::SyncData, sync)
        })
    }

    fn sync_all(&self) -> io::Result<()> {
        let sync = {
            let _alive = self.disk.look()?;
            lock(&self.content).begin_sync()
        };
        self.finish(DiskCall::SyncAll, sync)
    }
}

/// A lock on a file. Released when dropped, and when the node dies.
#[derive(Debug)]
struct SimLock {
    storage: Arc<Mutex<Storage>>,
    path: PathBuf,
    number: u64,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        lock(&self.storage).unlock(&self.path, self.number);
    }
}
