//! Reads from the bytes of a WAL how far it is marked as durable. Written from `docs/internals/disk-format.md`, not from the
//! product's code.
use corduroy_log::testing::DiskImage;
use std::path::Path;

const HEADER_LEN: usize = 112;
const BATCH_HEADER: u8 = 1;

/// A durable mark: everything before this segment, offset and sequence number is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DurableMark {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) sequence: u64,
}

impl DurableMark {
    fn at(bytes: &[u8], at: usize) -> DurableMark {
        DurableMark {
            segment: read_u64(bytes, at),
            offset: read_u64(bytes, at + 8),
            sequence: read_u64(bytes, at + 16),
        }
    }
}

/// The segments of a disk, oldest first.
pub(crate) fn segments(image: &DiskImage) -> Vec<(&Path, &[u8])> {
    let files = image.files().filter(|file| file.path.extension().is_some_and(|extension| extension == "seg"));
    files.map(|file| (file.path, file.content)).collect()
}

/// The cold files of a disk, oldest first.
pub(crate) fn cold_files(image: &DiskImage) -> Vec<(&Path, &[u8])> {
    let files = image.files().filter(|file| file.path.extension().is_some_and(|extension| extension == "cold"));
    files.map(|file| (file.path, file.content)).collect()
}

/// The number in the name of a segment.
pub(crate) fn number(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// The highest readable mark, from the headers of batches and of segments.
pub(crate) fn highest(image: &DiskImage) -> DurableMark {
    let mut highest = DurableMark::default();
    for (_, bytes) in segments(image) {
        if bytes.len() >= 4096 && crc(&bytes[..4092]) == read_u32(bytes, 4092) && bytes.starts_with(b"CDWS") {
            highest = highest.max(DurableMark::at(bytes, 48));
        }
        for mark in batches(bytes) {
            highest = highest.max(mark);
        }
    }
    highest
}

/// End of the preceding segment, according to this segment's header.
pub(crate) fn previous_end(bytes: &[u8]) -> u64 {
    DurableMark::at(bytes, 48).offset
}

/// Whether this segment contains the footer of the preceding one, according to its header. Then the preceding one was
/// cut.
pub(crate) fn holds_footer_of_previous(bytes: &[u8]) -> bool {
    read_u64(bytes, 72) == read_u64(bytes, 32)
}

/// End of the written part of a segment: the last byte that is not 0.
pub(crate) fn end(bytes: &[u8]) -> u64 {
    // Most of a segment is unwritten, and blocks compare much faster than single bytes.
    let unwritten = 512 * bytes.rchunks(512).take_while(|block| **block == [0; 512]).count();
    let last = bytes[..bytes.len() - unwritten].iter().rposition(|&byte| byte != 0);
    last.map_or(0, |last| last as u64 + 1)
}

fn batches(bytes: &[u8]) -> impl Iterator<Item = DurableMark> + '_ {
    (4096..bytes.len().saturating_sub(HEADER_LEN + 40)).step_by(8).filter_map(|at| {
        let frame = &bytes[at..];
        let intact = frame.starts_with(b"CDWF")
            && frame[5] == BATCH_HEADER
            && crc(&frame[..108]) == read_u32(frame, 108)
            && crc(&frame[HEADER_LEN..HEADER_LEN + 40]) == read_u32(frame, 76);
        intact.then(|| DurableMark::at(frame, HEADER_LEN))
    })
}

pub(super) fn crc(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

pub(super) fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

pub(super) fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}
