//! File systems on loop devices, which simulate a power cut under a real node.
//!
//! The power cut is the shutdown ioctl of the file system, without a flush of its journal. After it no write reaches
//! the device, and unmounting discards the page cache and the journal in memory. This cannot show torn sectors, or a
//! drive that loses writes after it confirmed them.
//!
//! **Invariant**: no test leaves a mount behind. Dropping a disk unmounts it, which also frees the loop device.
use super::report_skipped;
use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// Environment variable that makes these tests fail, instead of being skipped, on a machine that cannot cut power.
pub const REQUIRED: &str = "CORDUROY_POWER_CUTS_REQUIRED";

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
}

/// Whether this machine can mount disks and cut their power. If not, reports the test as skipped.
///
/// # Panics
/// If it cannot, and [`REQUIRED`] is set.
pub fn can_cut_power() -> bool {
    let tried = [FileSystem::Ext4, FileSystem::Xfs].into_iter().try_for_each(|kind| {
        let mut disk = LoopDisk::new(kind)?;
        disk.cut_power()?;
        disk.power_on()
    });
    let Err(why) = tried else { return true };
    report_skipped(REQUIRED, &format!("no power cuts: {why}"));
    false
}

impl LoopDisk {
    /// Creates the file system and mounts it.
    ///
    /// # Errors
    /// The message of the tool that failed.
    pub fn new(kind: FileSystem) -> Result<Self, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let image = dir.path().join("image");
        let mount_point = dir.path().join("disk");
        let created = std::fs::create_dir(&mount_point)
            .and_then(|()| std::fs::File::create_new(&image))
            .and_then(|file| file.set_len(BYTES));
        created.map_err(|error| error.to_string())?;
        match kind {
            FileSystem::Ext4 => tool("mkfs.ext4", &["-q", "-F"], &[&image])?,
            FileSystem::Xfs => tool("mkfs.xfs", &["-q"], &[&image])?,
        }
        let mut disk = LoopDisk { image, mount_point, mounted: false, _dir: dir };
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
        match std::fs::File::create(self.mount_point.join("after-the-cut")) {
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
