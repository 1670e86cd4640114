//! The identity of a data directory, stored in three copies, and the lock of the directory.
//!
//! ```text
//! DIR/LOCK          locked by the process that has the directory open
//! DIR/DATA_LOSS     a peer refused this directory as lost or outdated: it is never opened again
//! DIR/joining       how the node joined a running cluster, if it did: see `crate::join`
//! DIR/identity.1    ┐ cluster, node, incarnation, boot epoch, joined;
//! DIR/identity.2    │ written one after the other: side file,
//! DIR/identity.3    ┘ sync, rename, sync of the directory
//! DIR/wal/          segments
//! ```
//!
//! The *incarnation* is a random id, which tells this directory from an empty replacement. The *boot epoch* counts how often
//! the directory was opened. The module `copies` decides which copy is valid. If none is, the node halts.
//!
//! **Invariant**: the incarnation never changes. Each open raises the boot epoch, durably, before any peer learns it.
//! Peers remember both values, so they recognize a restored backup by its lower boot epoch.
use super::{
    copies::{self, NoValidCopy, Triplicate},
    frame::{id_at, u32_at, u64_at},
    manifest::Manifest,
    recover::{disk_failed, io_error},
    segment::{parse_name, wal_dir},
};
use crate::{
    error::OpenError,
    halt::Halt,
    id::{ClusterId, NodeId},
    world::{Disk, DiskLock},
};
use std::{io, path::Path};

const LOCK: &str = "LOCK";
const LOST: &str = "DATA_LOSS";
/// Maximum length of the reason in that file, in bytes.
const LOST_TEXT: usize = 1024;
const MAGIC: [u8; 4] = *b"CDID";
/// The version of the whole data directory.
const VERSION: u8 = 2;
/// Length of a copy in bytes.
pub(crate) const IDENTITY_LEN: usize = 80;

/// The identity of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// Node that the directory belongs to.
    pub node: NodeId,
    /// Random id, chosen when the directory was created.
    pub incarnation: [u8; 16],
    /// Number of times the directory was opened, including this time.
    pub boot_epoch: u64,
    /// Whether the node has joined its cluster. From then on its log must exist.
    pub joined: bool,
    /// Number of the last change, from 1.
    revision: u64,
    /// [`VERSION`] of the build that wrote it.
    version: u8,
}

impl Identity {
    /// Opens a data directory for writing: creates and locks it, creates or checks its identity, and raises the boot
    /// epoch. A new directory gets `fresh_incarnation`.
    ///
    /// # Errors
    /// [`OpenError::Locked`] if another process has it open. `WrongIdentity` if it belongs to another node or cluster,
    /// or is not a data directory. `DataLoss` if part of it is missing or a peer has refused it. `Corrupt` if no two
    /// copies of the identity agree. `DiskFailed` if a write or sync failed. `IncompatibleBuild` if it has another format.
    pub fn open(
        disk: &dyn Disk,
        dir: &Path,
        cluster: ClusterId,
        node: NodeId,
        fresh_incarnation: [u8; 16],
    ) -> Result<(Identity, Box<dyn DiskLock>), OpenError> {
        let lock = Identity::claim(disk, dir)?;

        let mut identity = match copies::read::<Identity>(disk, dir)? {
            Ok(held) => {
                let identity = held.check_version(dir)?.check(disk, dir, cluster, node)?;
                copies::write(disk, dir, &identity, &mut || ()).map_err(disk_failed("write the identity in", dir))?;
                identity
            }
            Err(NoValidCopy::Absent | NoValidCopy::Unfinished) => {
                if has_segments(disk, dir)? {
                    let detail = format!("{} holds a log but no identity", dir.display());
                    return Err(OpenError::Halt(Halt::DataLoss(detail)));
                }
                Identity {
                    cluster,
                    node,
                    incarnation: fresh_incarnation,
                    boot_epoch: 0,
                    joined: false,
                    revision: 0,
                    version: VERSION,
                }
            }
            Err(NoValidCopy::Damaged(what)) => return Err(OpenError::Halt(Halt::Corrupt(what))),
        };

        identity.boot_epoch += 1;
        identity.store(disk, dir).map_err(disk_failed("write the identity in", dir))?;
        Ok((identity, lock))
    }

    /// Creates a data directory if it is missing, and locks it.
    ///
    /// # Errors
    /// Those of [`Identity::open`] that do not depend on the content of the identity.
    pub(crate) fn claim(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DiskLock>, OpenError> {
        refuse_foreign(disk, dir)?;
        disk.create_dir_all(dir).map_err(disk_failed("create", dir))?;
        let lock = lock(disk, dir)?;
        refuse_lost(disk, dir)?;
        Ok(lock)
    }

    /// Reads the identity of a data directory without changing anything. Tools use it, even while a node has the
    /// directory open.
    ///
    /// # Errors
    /// `WrongIdentity` if there is no identity, `Corrupt` if no two copies agree.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Identity, OpenError> {
        Identity::find(disk, dir)?.ok_or_else(|| not_ours(dir))
    }

    /// As [`Identity::read`], but `None` if there is no identity.
    pub(crate) fn find(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, OpenError> {
        if !disk.exists(dir).map_err(io_error("cannot look for", dir))? {
            return Ok(None);
        }
        match copies::read::<Identity>(disk, dir)? {
            Ok(identity) => identity.check_version(dir).map(Some),
            Err(NoValidCopy::Absent | NoValidCopy::Unfinished) => Ok(None),
            Err(NoValidCopy::Damaged(what)) => Err(OpenError::Halt(Halt::Corrupt(what))),
        }
    }

    /// Records that the node has joined its cluster. Durable when this returns. If it fails, the caller must halt the
    /// node.
    pub fn set_joined(&mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        if self.joined {
            return Ok(());
        }
        self.joined = true;
        self.store(disk, dir)
    }

    fn check_version(self, dir: &Path) -> Result<Identity, OpenError> {
        match self.version {
            VERSION => Ok(self),
            other => Err(OpenError::Halt(Halt::IncompatibleBuild(format!(
                "{} has format version {other}, and this build reads only version {VERSION}. There is no conversion: run the \
                 build that wrote it, or start a new cluster in empty directories",
                dir.display()
            )))),
        }
    }

    fn check(self, disk: &dyn Disk, dir: &Path, cluster: ClusterId, node: NodeId) -> Result<Identity, OpenError> {
        if (self.cluster, self.node) != (cluster, node) {
            return Err(OpenError::Halt(Halt::WrongIdentity(format!(
                "{} belongs to node {} of cluster {}, this is node {node} of cluster {cluster}",
                dir.display(),
                self.node,
                self.cluster
            ))));
        }

        if self.joined && !has_segments(disk, dir)? {
            let detail = format!("{} belongs to a node that has joined its cluster, and holds no log", dir.display());
            return Err(OpenError::Halt(Halt::DataLoss(detail)));
        }
        Ok(self)
    }

    fn store(&mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.revision += 1;
        copies::write(disk, dir, self, &mut || ())
    }
}

impl Triplicate for Identity {
    const NAME: &'static str = "identity";
    const FILE_NAMES: [&'static str; 3] = ["identity.1", "identity.2", "identity.3"];
    const MAX_LEN: usize = IDENTITY_LEN;

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; IDENTITY_LEN];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4] = self.version;
        bytes[5] = self.joined.into();
        bytes[8..16].copy_from_slice(&self.revision.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.cluster.0);
        bytes[32..40].copy_from_slice(&self.node.to_le_bytes());
        bytes[40..56].copy_from_slice(&self.incarnation);
        bytes[56..64].copy_from_slice(&self.boot_epoch.to_le_bytes());
        // 64..76: reserved.

        let crc = crc32c::crc32c(&bytes[..IDENTITY_LEN - 4]);
        bytes[IDENTITY_LEN - 4..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Identity> {
        let intact = bytes.len() == IDENTITY_LEN
            && bytes[0..4] == MAGIC
            && crc32c::crc32c(&bytes[..IDENTITY_LEN - 4]) == u32_at(bytes, IDENTITY_LEN - 4)
            && bytes[5] <= 1
            && bytes[6..8].iter().chain(&bytes[64..76]).all(|&reserved| reserved == 0);
        intact.then(|| Identity {
            version: bytes[4],
            joined: bytes[5] == 1,
            revision: u64_at(bytes, 8),
            cluster: ClusterId(id_at(bytes, 16)),
            node: u64_at(bytes, 32),
            incarnation: id_at(bytes, 40),
            boot_epoch: u64_at(bytes, 56),
        })
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn has_same_origin(&self, other: &Self) -> bool {
        (self.cluster, self.node, self.incarnation) == (other.cluster, other.node, other.incarnation)
    }
}

/// Marks the directory as lost, with the reason, so that it is never opened again.
///
/// An outdated copy of a directory writes a few frames at each start. Without the mark, enough starts could bring it up
/// to the sequence number that its peers remember, and they would accept it.
pub(crate) fn mark_lost(disk: &dyn Disk, dir: &Path, why: &str) -> io::Result<()> {
    let path = dir.join(LOST);
    if disk.exists(&path)? {
        return Ok(());
    }

    let file = disk.create_new(&path)?;
    // The file name is the mark. There may be no space for the reason.
    let text = &why.as_bytes()[..why.len().min(LOST_TEXT)];
    let written = file.write_all_at(0, &[text]).and_then(|()| file.sync_all());
    disk.sync_dir(dir)?;
    written
}

fn refuse_lost(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(LOST);
    if !disk.exists(&path).map_err(io_error("cannot look for", &path))? {
        return Ok(());
    }

    let mut why = vec![0; LOST_TEXT];
    let read = disk.open_read(&path).and_then(|file| {
        why.truncate(file.len()?.min(LOST_TEXT as u64) as usize);
        file.read_exact_at(0, &mut why)
    });
    let why = read.map_or_else(|error| error.to_string(), |()| String::from_utf8_lossy(&why).into_owned());
    Err(OpenError::Halt(Halt::DataLoss(format!(
        "{} says that this directory was refused before: {why}",
        path.display()
    ))))
}

/// Locks a data directory, which must exist.
pub(crate) fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DiskLock>, OpenError> {
    let path = dir.join(LOCK);
    disk.lock(&path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OpenError::Locked(dir.to_path_buf()),
        _ => io_error("cannot lock", &path)(error),
    })
}

/// Refuses a directory that has other files but neither an identity nor a log, before anything is created in it.
fn refuse_foreign(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    if !disk.exists(dir).map_err(io_error("cannot look for", dir))? {
        return Ok(());
    }

    let names = disk.list(dir).map_err(io_error("cannot list", dir))?;
    if names.iter().any(|name| Identity::FILE_NAMES.contains(&name.as_str())) {
        return Ok(());
    }

    // The program may keep files of its own beside its log.
    let is_ours = names.iter().all(|name| is_known_name(name)) || matches!(has_segments(disk, dir), Ok(true));
    if is_ours { Ok(()) } else { Err(not_ours(dir)) }
}

/// Whether a data directory may have a file or folder with this name.
fn is_known_name(name: &str) -> bool {
    copies::is_copy::<Identity>(name)
        || copies::is_copy::<Manifest>(name)
        // `lost+found` belongs to the file system.
        || matches!(name, LOCK | "joining" | "joining.new" | "wal" | "checkpoints" | "views" | "lost+found")
}

fn not_ours(dir: &Path) -> OpenError {
    OpenError::Halt(Halt::WrongIdentity(format!("{} is not a Corduroy data directory", dir.display())))
}

/// Whether the directory has any segment.
fn has_segments(disk: &dyn Disk, dir: &Path) -> Result<bool, OpenError> {
    let wal = wal_dir(dir);
    if !disk.exists(&wal).map_err(io_error("cannot look for", &wal))? {
        return Ok(false);
    }
    let names = disk.list(&wal).map_err(io_error("cannot list", &wal))?;
    Ok(names.iter().any(|name| parse_name(name).is_some()))
}
