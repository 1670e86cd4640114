//! Damage to durable data, and copies of a whole disk.
use super::{
    content::{Content, SECTOR},
    directory::{Directory, Entry},
    storage::Storage,
};
use crate::testing::lock;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

/// A kind of damage to one file. Sectors have 512 bytes and are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// One bit is flipped.
    FlipBit {
        /// Offset of the byte in the file.
        offset: u64,
        /// Number of the bit, 0 to 7.
        bit: u8,
    },
    /// A sector reads as zeros.
    Zero {
        /// Number of the sector.
        sector: u64,
    },
    /// A sector reads as random bytes.
    Garble {
        /// Number of the sector.
        sector: u64,
    },
    /// The last synced write of a sector was acknowledged but never made.
    LostWrite {
        /// Number of the sector.
        sector: u64,
    },
    /// The last synced write of a sector went to another sector.
    MisdirectedWrite {
        /// The sector it was meant for.
        from: u64,
        /// The sector it overwrote.
        to: u64,
    },
    /// The file is cut off.
    Truncated {
        /// The remaining length in bytes.
        len: u64,
    },
    /// The file is missing.
    FileLost,
}

/// A file that was damaged with [`Sim::corrupt_file`](crate::testing::Sim::corrupt_file).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptedFile {
    /// Path of the file.
    pub path: PathBuf,
    /// What was done to it.
    pub corruption: Corruption,
}

/// A copy of all files of a disk: each path with its content, or with `None` for a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskImage(Vec<(PathBuf, Option<Vec<u8>>)>);

/// One file of a [`DiskImage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageFile<'a> {
    /// Path of the file.
    pub path: &'a Path,
    /// All bytes of the file.
    pub content: &'a [u8],
}

impl DiskImage {
    /// The files, ordered by path.
    pub fn files(&self) -> impl Iterator<Item = ImageFile<'_>> {
        self.0.iter().filter_map(|(path, bytes)| Some(ImageFile { path: path.as_path(), content: bytes.as_deref()? }))
    }

    /// Replaces the content of a file in this copy. Has no effect if there is no such file.
    pub fn put(&mut self, path: &Path, content: Vec<u8>) {
        if let Some((_, Some(bytes))) = self.0.iter_mut().find(|(known, bytes)| known == path && bytes.is_some()) {
            *bytes = content;
        }
    }
}

impl Storage {
    pub(super) fn corrupt(&mut self, path: &Path, corruption: Corruption) -> io::Result<()> {
        let Entry::File(content) = self.entry(path)? else { return Err(io::ErrorKind::IsADirectory.into()) };
        if corruption == Corruption::FileLost {
            let (parent, name) = self.parent(path)?;
            let mut parent = lock(&parent);
            parent.set(name, None);
            parent.sync_name(name);
        } else {
            let garble = self.rng.next_u64();
            lock(&content).corrupt(corruption, garble)?;
        }
        self.faults.corrupted.push(CorruptedFile { path: path.to_owned(), corruption });
        Ok(())
    }

    pub(super) fn copy(&self) -> DiskImage {
        let mut image = Vec::new();
        copy(&self.root, Path::new("/"), &mut image);
        DiskImage(image)
    }

    pub(super) fn restore(&mut self, image: &DiskImage) {
        self.root = Arc::default();
        for (path, bytes) in &image.0 {
            match bytes {
                None => self.create_dir_all(path).expect("the image contains each parent directory"),
                Some(bytes) => {
                    let (parent, name) = self.parent(path).expect("the image lists a directory before its files");
                    let content = lock(&parent).create_file(name).expect("names in the image are unique");
                    lock(&content).fill(bytes);
                    lock(&parent).sync();
                }
            }
        }
    }
}

fn copy(directory: &Arc<Mutex<Directory>>, path: &Path, image: &mut Vec<(PathBuf, Option<Vec<u8>>)>) {
    let directory = lock(directory);
    for name in directory.list() {
        let path = path.join(&name);
        match directory.get(&name) {
            Some(Entry::File(content)) => image.push((path, Some(lock(content).bytes()))),
            Some(Entry::Directory(inner)) => {
                image.push((path.clone(), None));
                copy(inner, &path, image);
            }
            None => {}
        }
    }
}

impl Content {
    fn corrupt(&mut self, corruption: Corruption, garble: u64) -> io::Result<()> {
        let inside = |sector: u64| sector * SECTOR < self.len();
        let possible = match corruption {
            Corruption::FlipBit { offset, bit } => offset < self.len() && bit < 8,
            Corruption::Zero { sector } | Corruption::Garble { sector } | Corruption::LostWrite { sector } => {
                inside(sector)
            }
            Corruption::MisdirectedWrite { from, to } => inside(from) && inside(to) && from != to,
            Corruption::Truncated { len } => len < self.len(),
            Corruption::FileLost => false,
        };
        if !possible {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{corruption:?} is not possible in a file of {} bytes", self.len()),
            ));
        }
        let changed = match corruption {
            Corruption::FlipBit { offset, bit } => self.damage(offset / SECTOR, |sector| {
                sector[(offset % SECTOR) as usize] ^= 1 << bit;
            }),
            Corruption::Zero { sector } => self.damage(sector, |sector| sector.fill(0)),
            Corruption::Garble { sector } => self.damage(sector, |sector| {
                let mut word = garble;
                for byte in sector {
                    word = word.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                    *byte = (word >> 56) as u8;
                }
            }),
            Corruption::LostWrite { sector } => {
                let older = self.older(sector);
                self.damage(sector, |bytes| *bytes = older)
            }
            Corruption::MisdirectedWrite { from, to } => {
                let moved = self.durable(from);
                let older = self.older(from);
                let left = self.damage(from, |bytes| *bytes = older);
                self.damage(to, |bytes| *bytes = moved) || left
            }
            Corruption::Truncated { len } => {
                self.cut(len);
                true
            }
            Corruption::FileLost => false,
        };
        if changed {
            Ok(())
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{corruption:?} changes nothing")))
        }
    }
}
