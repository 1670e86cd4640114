//! Files and directories, with the durability rules of POSIX and nothing stronger.
use futures::future::BoxFuture;
use std::{fmt, io, path::Path};

/// A directory tree.
///
/// **Contract.** Data is durable only after [`DiskFile::sync_data`] (or `sync_all`) of that file returned `Ok`; a name,
/// a rename or a removal only after [`Disk::sync_dir`] of its directory; a directory only after a sync of its parent.
/// After a failed write or sync, everything written since the last successful sync is in an unknown state: the caller
/// halts and does not retry. Interrupted and short writes are not errors: implementations continue at the right offset.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Creates a directory and its missing ancestors, mode 0700, each synced into its parent.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory, sorted. Bytes that are not UTF-8 are replaced.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Whether a file or directory of that name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Creates a file, mode 0600, open for reading and writing. Fails with `AlreadyExists`.
    fn create_new(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for reading only.
    fn open_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Replaces `to` by `from`, atomically as far as readers are concerned.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// As [`Disk::rename`], but fails with `AlreadyExists` if `to` exists.
    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Takes the exclusive lock on `path` (created when missing). Fails with `WouldBlock` when another process has it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// Bytes free for this process in the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Approximate size of that file system as far as this process could use it; [`Disk::free_bytes`] is a part of it.
    fn total_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// A lock on a directory. It is released when it is dropped, or when the process ends.
pub trait DiskLock: fmt::Debug + Send + Sync + 'static {}

/// An open file. Positions are bytes from its start.
#[allow(clippy::len_without_is_empty, reason = "no caller asks whether a file is empty")]
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// Writes all of `buffers`, one after the other, from `offset` on.
    fn write_all_at(&self, offset: u64, buffers: &[&[u8]]) -> io::Result<()>;
    /// Fills `buffer` from `offset` on. Fails with `UnexpectedEof` where the file is too short.
    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Lets the next read of this synced range come from the device and not from memory, where the system can do that.
    fn evict(&self, _offset: u64, _len: u64) {}
    /// The length of the file.
    fn len(&self) -> io::Result<u64>;
    /// Extends the file to `len` bytes; the new bytes read as zeros. Never shortens.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Cuts the file to `len` bytes.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Makes all data written before the call durable. It is async because it is slow: the real world blocks inside the
    /// future, which is polled on the WAL's own thread, and the simulated world sleeps.
    fn sync_data(&self) -> BoxFuture<'_, io::Result<()>>;
    /// Like `sync_data`, but includes the file's metadata. Blocks; used when files are created and rotated.
    fn sync_all(&self) -> io::Result<()>;
}
