//! File systems on loop devices, which simulate a power cut under a real node.
//!
//! The power cut is the shutdown ioctl of the file system, without a flush of its journal. After it no write reaches
//! the device, and unmounting discards the page cache and the journal in memory. This cannot show torn sectors, or a
//! drive that loses writes after it confirmed them.
//!
//! **Invariant**: no test leaves a mount behind. Dropping a disk unmounts it, which also frees the loop device.
use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// Size of a disk. The file is sparse. XFS needs at least 300 MiB.
const BYTES: u64 = 512 << 20;

/// Type of the file system on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// ext4 with the defaults of `mkfs.ext4`, so with a journal.
    Ext4,
    /// XFS with the defaults of `mkfs.xfs`.
    Xfs,
}

/// A mounted file system in a file.
#[derive(Debug)]
pub struct LoopDisk {
    image: PathBuf,
    mount_point: PathBuf,
    mounted: bool,
    _dir: TempDir,
    _shared_lock: File,
}

/// Waits until no test has a [`LoopDisk`], and keeps new ones out until the file is dropped.
///
/// A test that creates mount namespaces needs this. A new namespace gets a copy of each mount, and a disk stays without power
/// until its last copy is unmounted.
pub fn exclude_loop_disks() -> File {
    let lock = lock_file();
    lock.lock().expect("the file system has locks");
    lock
}

fn lock_file() -> File {
    File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/loop-disks.lock")).expect("cargo has created the directory")
}

impl LoopDisk {
    /// Creates the file system and mounts it.
    ///
    /// # Errors
    /// The message of the tool that failed.
    pub fn new(kind: FileSystem) -> Result<Self, String> {
        let lock = lock_file();
        lock.lock_shared().map_err(|error| error.to_string())?;

        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let image = dir.path().join("image");
        let mount_point = dir.path().join("disk");
        let created = std::fs::create_dir(&mount_point)
            .and_then(|()| File::create_new(&image))
            .and_then(|file| file.set_len(BYTES));
        created.map_err(|error| error.to_string())?;
        match kind {
            FileSystem::Ext4 => tool("mkfs.ext4", &["-q", "-F"], &[&image])?,
            FileSystem::Xfs => tool("mkfs.xfs", &["-q"], &[&image])?,
        }
        let mut disk = LoopDisk { image, mount_point, mounted: false, _dir: dir, _shared_lock: lock };
        disk.power_on()?;
        Ok(disk)
    }

    /// Directory on which it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Cuts the power: from now on no write reaches the device, and every write fails.
    ///
    /// # Errors
    /// If `xfs_io` fails, or writes still succeed.
    pub fn cut_power(&self) -> Result<(), String> {
        // -x: allow file systems other than XFS; the ioctl is the same. Without -f the journal is not flushed.
        tool("xfs_io", &["-x", "-c", "shutdown"], &[&self.mount_point])?;
        match File::create(self.mount_point.join("after-the-cut")) {
            Ok(_) => Err(format!("a file was created on {} after its power was cut", self.mount_point.display())),
            Err(_) => Ok(()),
        }
    }

    /// Unmounts the disk and mounts it again, with only the writes that reached the device. Processes with open files
    /// on it must have exited.
    ///
    /// # Errors
    /// The message of `umount` or `mount`.
    pub fn power_on(&mut self) -> Result<(), String> {
        if self.mounted {
            tool("umount", &[], &[&self.mount_point])?;
            self.mounted = false;
        }
        tool("mount", &["-o", "loop"], &[&self.image, &self.mount_point])?;
        self.mounted = true;
        Ok(())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if !self.mounted || tool("umount", &[], &[&self.mount_point]).is_ok() {
            return;
        }
        // A process still has a file open. A lazy unmount takes effect when the last one is closed.
        if let Err(why) = tool("umount", &["--lazy"], &[&self.mount_point]) {
            let _ = writeln!(io::stderr(), "cannot unmount {}: {why}", self.mount_point.display());
        }
    }
}

/// Runs a system tool, and waits for its exit.
fn tool(name: &str, flags: &[&str], paths: &[&Path]) -> Result<(), String> {
    let output = Command::new(name).args(flags).args(paths).output().map_err(|error| format!("{name}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{name} {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}
