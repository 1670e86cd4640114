//! The two files that a node stores in three copies, identity and manifest: damage to the copies, and which of them a
//! start may use. Written from `docs/internals/disk-format.md`, not from the product's code.
use super::marks::{self, crc, read_u32, read_u64};
use corduroy_log::{
    NodeId,
    testing::{Corruption, DiskImage, Sim},
};
use std::{
    ops::Range,
    path::{Path, PathBuf},
};

/// Bytes of a copy. A manifest has more if segments were deleted.
const LEN: usize = 80;
/// Bytes at the start of a copy that a half-written one has. They include the revision, but not the checksum.
const HALF: usize = LEN / 2;

/// A file that is stored in three copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataFile {
    /// The directory's node and incarnation, and the number of starts.
    Identity,
    /// The newest segment there must be.
    Manifest,
}

/// A kind of damage to copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDamageKind {
    /// One bit is flipped.
    Flip,
    /// The file is cut short.
    Cut,
    /// The file is missing.
    Lost,
    /// The file has its content of before the last start.
    Stale,
    /// The first half is current; the second half is that of before the last start.
    Half,
}

impl CopyDamageKind {
    /// All kinds.
    pub const ALL: [CopyDamageKind; 5] =
        [CopyDamageKind::Flip, CopyDamageKind::Cut, CopyDamageKind::Lost, CopyDamageKind::Stale, CopyDamageKind::Half];
}

impl MetadataFile {
    /// Both files.
    pub const ALL: [MetadataFile; 2] = [MetadataFile::Identity, MetadataFile::Manifest];

    /// Name of the file, which is also in the errors of a node that refuses it.
    pub(super) fn name(self) -> &'static str {
        match self {
            MetadataFile::Identity => "identity",
            MetadataFile::Manifest => "manifest",
        }
    }

    /// With the format version.
    fn magic(self) -> &'static [u8] {
        match self {
            MetadataFile::Identity => b"CDID\x02",
            MetadataFile::Manifest => b"CDMF\x01",
        }
    }

    /// Bytes that all revisions of a directory's file have in common: cluster and node, and the incarnation of an
    /// identity.
    fn common_range(self) -> Range<usize> {
        match self {
            MetadataFile::Identity => 16..56,
            MetadataFile::Manifest => 16..40,
        }
    }

    fn path(self, nth: u64) -> PathBuf {
        Path::new("/data").join(format!("{}.{}", self.name(), nth + 1))
    }

    /// Whether a path is one of the copies, or a temporary file of one.
    pub(super) fn owns(self, path: &Path) -> bool {
        let finished = if path.extension().is_some_and(|extension| extension == "new") {
            path.with_extension("")
        } else {
            path.into()
        };
        (0..3).any(|nth| self.path(nth) == finished)
    }

    /// Contents of the copies that exist.
    fn copies(self, image: &DiskImage) -> Vec<&[u8]> {
        (0..3).filter_map(|nth| content(image, &self.path(nth))).collect()
    }

    /// Whether there are three copies, all valid and equal.
    pub(super) fn is_whole(self, image: &DiskImage) -> bool {
        let copies = self.copies(image);
        copies.len() == 3 && copies.iter().all(|copy| *copy == copies[0]) && self.verifies(copies[0])
    }

    fn verifies(self, bytes: &[u8]) -> bool {
        let gaps = || if self == MetadataFile::Manifest { read_u32(bytes, 48) as usize } else { 0 };
        bytes.len() >= LEN
            && bytes.len() == LEN + 40 * gaps()
            && bytes.starts_with(self.magic())
            && crc(&bytes[..bytes.len() - 4]) == read_u32(bytes, bytes.len() - 4)
    }

    /// The copy that a start must use: one of two equal copies, or the older one of two successive revisions.
    /// `Ok(None)` if no change was ever complete.
    fn valid_copy(self, image: &DiskImage) -> Result<Option<&[u8]>, ()> {
        let there = self.copies(image);
        let mut intact: Vec<&[u8]> = there.iter().copied().filter(|bytes| self.verifies(bytes)).collect();
        intact.sort_by_key(|bytes| revision(bytes));
        if let Some(pair) = intact.windows(2).find(|pair| pair[0] == pair[1]) {
            return Ok(Some(pair[0]));
        }
        match (there.len(), &intact[..]) {
            (0, _) => Ok(None),
            (1, [only]) if revision(only) == 1 => Ok(None),
            (_, [older, newer])
                if revision(older) + 1 == revision(newer)
                    && older[self.common_range()] == newer[self.common_range()] =>
            {
                Ok(Some(older))
            }
            _ => Err(()),
        }
    }
}

/// Number of the change that wrote the copy.
fn revision(bytes: &[u8]) -> u64 {
    read_u64(bytes, 8)
}

/// The file for which a node must refuse to start: its copies contradict each other, or do not match the segments.
pub(super) fn expected_refusal(image: &DiskImage) -> Option<MetadataFile> {
    let name = marks::segments(image).last().and_then(|(path, _)| marks::number(path));
    let newest = name.unwrap_or(0);
    MetadataFile::ALL.into_iter().find(|file| match (file, file.valid_copy(image)) {
        (_, Err(())) => true,
        (MetadataFile::Identity, Ok(copy)) => copy.is_none() && newest > 0,
        (MetadataFile::Manifest, Ok(copy)) => {
            let noted = copy.map_or(0, |bytes| read_u64(bytes, 40));
            !(noted..=noted + 1).contains(&newest)
        }
    })
}

/// Damages copies while the node is down. `which` has a bit for each of the three copies. `Stale` and `Half` change
/// only one copy: two stale ones look like an older copy of the whole directory, which the disk alone cannot reveal.
/// `older` is the disk before the last start. Returns `false` if nothing was changed.
pub(super) fn inflict(
    sim: &Sim,
    node: NodeId,
    (file, kind): (MetadataFile, CopyDamageKind),
    which: u8,
    noise: u64,
    older: &DiskImage,
) -> bool {
    let mut chosen = (0..3).filter(|nth| which & (1 << nth) != 0).map(|nth| file.path(nth));
    let rot = match kind {
        CopyDamageKind::Flip => Corruption::FlipBit { offset: noise / 8 % LEN as u64, bit: (noise % 8) as u8 },
        CopyDamageKind::Cut => Corruption::Truncated { len: noise % LEN as u64 },
        CopyDamageKind::Lost => Corruption::FileLost,
        CopyDamageKind::Stale | CopyDamageKind::Half => {
            return chosen.next().is_some_and(|path| put_back(sim, node, &path, kind, older));
        }
    };
    chosen.filter(|path| sim.corrupt_file(node, path, rot).is_ok()).count() > 0
}

/// Replaces a copy, or its second half, by its older content.
fn put_back(sim: &Sim, node: NodeId, path: &Path, kind: CopyDamageKind, older: &DiskImage) -> bool {
    let mut image = sim.copy_disk(node);
    let whole = |image| content(image, path).filter(|bytes| bytes.len() >= LEN);
    let (Some(now), Some(before)) = (whole(&image), whole(older)) else { return false };
    let mixed = match kind {
        CopyDamageKind::Half => [&now[..HALF], &before[HALF..]].concat(),
        _ => before.to_vec(),
    };
    let changes = mixed != now;
    if changes {
        image.put(path, mixed);
        sim.restore_disk(node, &image);
    }
    changes
}

fn content<'a>(image: &'a DiskImage, path: &Path) -> Option<&'a [u8]> {
    image.files().find(|file| file.path == path).map(|file| file.content)
}
