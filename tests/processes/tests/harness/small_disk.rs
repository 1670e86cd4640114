//! A small file system for one data directory, which a test can fill.
use std::{
    fs::{self, OpenOptions},
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

/// A mounted tmpfs, unmounted when dropped. Syncs have no effect on it, so it can only test a lack of space.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Creates the directory `at` and mounts a tmpfs of this size on it.
    ///
    /// # Errors
    /// Why this machine cannot mount it (root is needed). The test passes this to [`super::report_skipped`].
    pub fn mount(at: &Path, mebibytes: u32) -> Result<Self, String> {
        fs::create_dir_all(at).expect("a temporary directory");
        let size = format!("size={mebibytes}m,mode=0700");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).output();
        match output {
            Ok(output) if output.status.success() => Ok(SmallDisk { at: at.to_owned() }),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
            Err(error) => Err(format!("mount: {error}")),
        }
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    /// Writes a file that takes all free space. Returns its added length in bytes.
    pub fn fill(&self) -> u64 {
        let mut filler = OpenOptions::new().create(true).append(true).open(self.filler()).expect("room for a name");
        let mut filled = 0;
        // Smaller and smaller writes, until not one byte is free.
        for piece in [1 << 20, 4096, 1] {
            loop {
                match filler.write(&vec![0xf1; piece]) {
                    Ok(written) => filled += written as u64,
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => panic!("writing the filler file: {error}"),
                }
            }
        }
        filled
    }

    /// Free space in bytes.
    pub fn free(&self) -> u64 {
        let space = rustix::fs::statvfs(&self.at).expect("it is mounted");
        space.f_bavail * space.f_frsize
    }

    /// Deletes the file that [`SmallDisk::fill`] wrote.
    pub fn empty(&self) {
        fs::remove_file(self.filler()).expect("it was filled");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // -l (lazy): after a failed test a process may still have files open here.
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}
