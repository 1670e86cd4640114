//! A small file system for one data directory, which a test can fill.
use std::{
    fs::{self, File, OpenOptions},
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
    process::Command,
};
use uuid::Uuid;

/// A mounted tmpfs, unmounted when dropped. Syncs have no effect on it, so it can only test a lack of space.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Creates the directory `at` and mounts a tmpfs of this size on it, with 1000 inodes.
    ///
    /// # Panics
    /// If this process may not mount file systems.
    pub fn mount(at: &Path, mebibytes: u32) -> Self {
        fs::create_dir_all(at).expect("a temporary directory");

        let options = format!("size={mebibytes}m,nr_inodes=1000,mode=0700");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(at).output();
        let output = output.expect("this test needs the program `mount`");
        assert!(output.status.success(), "this test needs root: {}", String::from_utf8_lossy(&output.stderr));

        SmallDisk { at: at.to_owned() }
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

    /// Writes a file that takes all free space except this much. The disk is at no time fuller than that.
    pub fn fill_except(&self, mebibytes: u32) {
        let length = self.free() - (u64::from(mebibytes) << 20);
        fs::write(self.filler(), vec![0xf1; length as usize]).expect("that much is free");
    }

    /// Creates empty files until at most this many inodes are free.
    pub fn use_inodes_except(&self, inodes: u64) {
        while rustix::fs::statvfs(&self.at).expect("it is mounted").f_favail > inodes {
            match File::create(self.at.join(format!("filler-{}", Uuid::new_v4()))) {
                Ok(_) => {}
                // The node has taken the last one.
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => panic!("creating a filler file: {error}"),
            }
        }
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
