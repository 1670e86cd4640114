//! Small records that must not be lost (the identity and the manifest) are stored in three copies, each with a revision number (R17).
//!
//! A change replaces the copies one after the other: write a temporary *side file*, sync it, rename it, sync the directory. A
//! read decides as follows:
//!
//! - Two equal copies win.
//! - Two intact copies of the same directory whose revisions differ by one: a change stopped after the first copy. The
//!   older copy wins, since a change counts only when all three copies have it.
//! - Anything else is damage. An unreadable copy does not matter if the other two are equal.
//!
//! **Invariant**: before its first change, a process writes the record that it read to all three copies. Otherwise two
//! interrupted changes in a row could leave three different copies. The process does so even if the copies look equal,
//! because they may be equal only in the page cache.
use super::{recover::io_error, supply::is_out_of_space};
use crate::{error::OpenError, world::Disk};
use std::{io, path::Path};

/// A record that is stored in three copies.
pub(crate) trait Triplicate: Clone + PartialEq {
    /// Name of the record, for messages.
    const NAME: &'static str;
    /// File names of the copies in the data directory.
    const FILE_NAMES: [&'static str; 3];
    /// Maximum length of a copy in bytes.
    const MAX_LEN: usize;

    fn encode(&self) -> Vec<u8>;
    /// Decodes a copy. `None` if its length, its checksum or its format is wrong.
    fn decode(bytes: &[u8]) -> Option<Self>;
    /// Number of the last change, from 1.
    fn revision(&self) -> u64;
    /// Whether both are revisions of the same record.
    fn has_same_origin(&self, other: &Self) -> bool;
}

/// Why no copy is valid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoValidCopy {
    /// There is no copy.
    Absent,
    /// Only the first copy of revision 1 exists: its creation was interrupted.
    Unfinished,
    /// There are copies, but no two agree.
    Damaged(String),
}

/// Reads the valid record, by the rules of this module.
pub(crate) fn read<T: Triplicate>(disk: &dyn Disk, dir: &Path) -> Result<Result<T, NoValidCopy>, OpenError> {
    let mut present = 0;
    let mut intact = Vec::new();
    let mut unreadable = None;
    for name in T::FILE_NAMES {
        let path = dir.join(name);
        if !disk.exists(&path).map_err(io_error("cannot look for", &path))? {
            continue;
        }
        present += 1;
        match read_file(disk, &path, T::MAX_LEN) {
            // Encode again to reject copies with reserved bytes that are not zero.
            Ok(bytes) => intact.extend(T::decode(&bytes).filter(|copy| copy.encode() == bytes)),
            Err(error) => unreadable = Some(io_error("cannot read", &path)(error)),
        }
    }

    if let Some(held) = majority(&intact) {
        return Ok(Ok(held));
    }
    // The other two differ, and the unreadable copy may equal the newer one. So there is no decision.
    if let Some(error) = unreadable {
        return Err(error);
    }
    if let Some(held) = older(&intact) {
        return Ok(Ok(held));
    }

    Ok(Err(match (present, intact.as_slice()) {
        (0, _) => NoValidCopy::Absent,
        (1, [only]) if only.revision() == 1 => NoValidCopy::Unfinished,
        _ => NoValidCopy::Damaged(format!(
            "{}: no two copies of the {} agree: {present} of 3 exist, {} are intact",
            dir.display(),
            T::NAME,
            intact.len()
        )),
    }))
}

/// Writes all copies, each completely before the next one. Calls `written` after each. The record is durable when this
/// returns. If it fails, the caller must halt the node.
pub(crate) fn write<T: Triplicate>(disk: &dyn Disk, dir: &Path, copy: &T, written: &mut dyn FnMut()) -> io::Result<()> {
    for name in T::FILE_NAMES {
        let path = dir.join(name);
        let side = dir.join(format!("{name}.new"));
        if disk.exists(&side)? {
            disk.remove_file(&side)?;
        }

        match write_aside(disk, &side, copy) {
            Ok(()) => disk.rename(&side, &path)?,
            // A node must also start on a full disk (R66), so overwrite the copy in place. If that write is torn, the
            // copy counts as missing: the other two are equal, or differ by one revision.
            Err(error) if is_out_of_space(&error) && disk.exists(&path)? => {
                if disk.exists(&side)? {
                    disk.remove_file(&side)?;
                }
                overwrite(disk, &path, copy)?;
            }
            Err(error) => return Err(error),
        }

        disk.sync_dir(dir)?;
        written();
    }
    Ok(())
}

/// Whether `name` is a copy or the side file of one.
pub(crate) fn is_copy<T: Triplicate>(name: &str) -> bool {
    T::FILE_NAMES.contains(&name.strip_suffix(".new").unwrap_or(name))
}

/// The record that at least two copies have.
fn majority<T: Triplicate>(copies: &[T]) -> Option<T> {
    copies.iter().find(|a| copies.iter().filter(|b| a == b).count() >= 2).cloned()
}

/// The older of two intact copies whose revisions differ by one.
fn older<T: Triplicate>(copies: &[T]) -> Option<T> {
    let [a, b] = copies else { return None };
    let (older, newer) = if a.revision() < b.revision() { (a, b) } else { (b, a) };
    let one_apart = older.revision().checked_add(1) == Some(newer.revision());
    (one_apart && older.has_same_origin(newer)).then(|| older.clone())
}

fn write_aside<T: Triplicate>(disk: &dyn Disk, side: &Path, copy: &T) -> io::Result<()> {
    let file = disk.create_new(side)?;
    file.write_all_at(0, &[&copy.encode()])?;
    file.sync_all()
}

fn overwrite<T: Triplicate>(disk: &dyn Disk, path: &Path, copy: &T) -> io::Result<()> {
    let file = disk.open(path)?;
    let bytes = copy.encode();
    file.write_all_at(0, &[&bytes])?;
    if file.len()? > bytes.len() as u64 {
        file.truncate(bytes.len() as u64)?;
    }
    file.sync_all()
}

/// Reads a file, but at most `longest` + 1 bytes, which is enough to see that it is too long.
fn read_file(disk: &dyn Disk, path: &Path, longest: usize) -> io::Result<Vec<u8>> {
    let file = disk.open_read(path)?;
    let len = file.len()?.min(longest as u64 + 1);
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}
