//! Damages a record in the write-ahead log of a node.
use super::wait_until;
use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// The first byte of the value of a record, in a segment file.
#[derive(Debug)]
pub struct StoredByte {
    path: PathBuf,
    offset: usize,
}

impl StoredByte {
    /// Waits until a segment in this data directory has the value.
    pub fn find(data: &Path, value: &[u8]) -> Self {
        let find_in = |path: PathBuf| {
            let offset = fs::read(&path).ok()?.windows(value.len()).position(|found| found == value)?;
            Some(StoredByte { path, offset })
        };

        wait_until("the record to be on the disk", || {
            let files = fs::read_dir(data.join("wal")).unwrap();
            files.map(|file| file.unwrap().path()).find_map(find_in).ok_or_else(|| "no segment has it".to_owned())
        })
    }

    /// The byte that the file has now.
    pub fn read(&self) -> u8 {
        fs::read(&self.path).unwrap()[self.offset]
    }

    /// Inverts the lowest bit.
    pub fn flip_bit(&self) {
        let file = OpenOptions::new().write(true).open(&self.path).unwrap();
        file.write_all_at(&[self.read() ^ 1], self.offset as u64).unwrap();
    }
}
