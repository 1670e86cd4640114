//! Files and directories of the operating system.
use crate::world::{Disk, DiskFile, DiskLock};
use futures::future::BoxFuture;
use rustix::{
    fs::{CWD, OFlags, RenameFlags},
    io::Errno,
};
use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::Path,
};

/// Only the owner may list, enter and change a directory.
pub(super) const DIRECTORY_MODE: u32 = 0o700;
/// Only the owner may read and write a file.
pub(super) const FILE_MODE: u32 = 0o600;

/// The file system of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

/// An open file.
#[derive(Debug)]
struct RealFile(File);

impl RealFile {
    fn boxed(file: File) -> Box<dyn DiskFile> {
        Box::new(RealFile(file))
    }
}

/// An exclusive lock on a file; the operating system releases it when the process ends, however it ends.
#[derive(Debug)]
struct RealLock {
    file: File,
}

impl DiskLock for RealLock {}

impl Drop for RealLock {
    /// Closing is not enough: a child process that another thread is starting has a copy of the descriptor for a moment.
    fn drop(&mut self) {
        self.file.unlock().ok();
    }
}

impl Disk for RealDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            // An earlier attempt may have ended after creating the directory and before syncing its parent.
            return sync_parent(path);
        }

        if let Some(parent) = named_parent(path) {
            self.create_dir_all(parent)?;
        }
        match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(io::Error::new(error.kind(), "it is a file, or a link whose target is missing"));
            }
            other => other?,
        }
        sync_parent(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // Names that are not UTF-8 belong to other programs, and must not stop a node.
        let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE).open(path).map(RealFile::boxed)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        open_regular(OpenOptions::new().read(true).write(true), path).map(RealFile::boxed)
    }

    fn open_read(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        open_regular(OpenOptions::new().read(true), path).map(RealFile::boxed)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
            // NFS lacks this flag.
            Err(Errno::INVAL | Errno::NOSYS) => fs::hard_link(from, to).and_then(|()| fs::remove_file(from)),
            renamed => Ok(renamed?),
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file =
            open_regular(OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE), path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { file })),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let space = rustix::fs::statvfs(path)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    fn total_bytes(&self, path: &Path) -> io::Result<u64> {
        let space = rustix::fs::statvfs(path)?;
        // Blocks reserved for root do not count as available.
        let others = space.f_bfree.saturating_sub(space.f_bavail);
        Ok(space.f_blocks.saturating_sub(others).saturating_mul(space.f_frsize))
    }
}

/// Opens a file, but neither a link nor a pipe: root may restore a backup that another user could write.
fn open_regular(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    match options.custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed()).open(path) {
        Ok(file) if file.metadata()?.is_file() => Ok(file),
        Err(error) if !path.is_symlink() => Err(error),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file")),
    }
}

/// The parent, unless it is the current directory or the root; those exist.
fn named_parent(path: &Path) -> Option<&Path> {
    path.parent().filter(|parent| !parent.as_os_str().is_empty())
}

/// Makes the name of `path` durable if its parent can be opened. A parent that may be searched but not read (such as
/// the home directory on a hardened machine) cannot be synced by this user.
fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        None => return Ok(()),
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    match File::open(parent) {
        Ok(parent) => parent.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

impl DiskFile for RealFile {
    fn write_all_at(&self, offset: u64, buffers: &[&[u8]]) -> io::Result<()> {
        write_vectored_at(&self.0, offset, buffers)
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, offset: u64, len: u64) {
        // Linux keeps a group of pages that is only partly in the range.
        const LARGEST_FOLIO: u64 = 2 << 20;
        let from = offset - offset % LARGEST_FOLIO;
        let len = std::num::NonZeroU64::new((offset + len).next_multiple_of(LARGEST_FOLIO) - from);
        // This is only advice to the kernel, so an error does not matter.
        let _ = rustix::fs::fadvise(&self.0, from, len, rustix::fs::Advice::DontNeed);
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let from = self.len()?;
        if from < len { reserve(&self.0, from, len) } else { Ok(()) }
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> BoxFuture<'_, io::Result<()>> {
        // fdatasync on Linux. On macOS the standard library also flushes the drive's cache (F_FULLFSYNC).
        Box::pin(async { self.0.sync_data() })
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

/// Writes with one system call per `MAX_BUFFERS` buffers. Continues after short and interrupted writes.
#[cfg(target_os = "linux")]
fn write_vectored_at(file: &File, mut offset: u64, buffers: &[&[u8]]) -> io::Result<()> {
    use std::io::IoSlice;

    /// The most buffers that Linux accepts in one call (IOV_MAX).
    const MAX_BUFFERS: usize = 1024;

    let mut slices: Vec<IoSlice<'_>> = buffers.iter().filter(|b| !b.is_empty()).map(|b| IoSlice::new(b)).collect();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let call = &rest[..rest.len().min(MAX_BUFFERS)];
        match rustix::io::pwritev(file, call, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut rest, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn write_vectored_at(file: &File, mut offset: u64, buffers: &[&[u8]]) -> io::Result<()> {
    for buffer in buffers {
        file.write_all_at(buffer, offset)?;
        offset += buffer.len() as u64;
    }
    Ok(())
}

/// Extends the file from `from` to `len` bytes with reserved space. Writes zeros if the file system cannot reserve.
#[cfg(target_os = "linux")]
fn reserve(file: &File, from: u64, len: u64) -> io::Result<()> {
    use rustix::{
        fs::{FallocateFlags, fallocate},
        io::Errno,
    };
    loop {
        match fallocate(file, FallocateFlags::empty(), from, len - from) {
            Ok(()) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => return write_zeros(file, from, len),
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn reserve(file: &File, from: u64, len: u64) -> io::Result<()> {
    write_zeros(file, from, len)
}

fn write_zeros(file: &File, from: u64, len: u64) -> io::Result<()> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let mut at = from;
    while at < len {
        let chunk = (len - at).min(ZEROS.len() as u64);
        file.write_all_at(&ZEROS[..chunk as usize], at)?;
        at += chunk;
    }
    Ok(())
}
