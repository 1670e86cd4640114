//! Damages the segments and cold files of a WAL.
use super::{
    fault::{DamageKind, DamageLocation},
    marks,
};
use corduroy_log::{
    NodeId,
    testing::{Corruption, DiskImage, Sim},
};
use std::path::Path;

const SECTOR: u64 = 512;
/// Bytes of the segment header, before the first frame.
const HEADER: u64 = 4096;

/// The files that can be damaged. The newest segment is the last one.
fn files(image: &DiskImage) -> Vec<(&Path, &[u8])> {
    [marks::cold_files(image), marks::segments(image)].concat()
}

/// Damages a file. Returns `false` if nothing could be changed.
pub(super) fn inflict(sim: &Sim, node: NodeId, kind: DamageKind, place: DamageLocation) -> bool {
    let image = sim.copy_disk(node);
    let segments = files(&image);
    let Some(newest) = segments.len().checked_sub(1) else { return false };
    let at = newest - (place.back as usize % segments.len());
    let (path, bytes) = segments[at];
    let end = marks::end(bytes).max(1);
    // Most written bytes are frames. One time in eight the damage may also hit the header.
    let from = if end > HEADER && !(place.noise / 8).is_multiple_of(8) { HEADER } else { 0 };
    let offset = (from + (end - from) * place.thousandth / 1000).min(end - 1);
    let sector = offset / SECTOR;
    let rot = match kind {
        DamageKind::Flip => Corruption::FlipBit { offset, bit: (place.noise % 8) as u8 },
        DamageKind::Zero => Corruption::Zero { sector },
        DamageKind::Garble => Corruption::Garble { sector },
        DamageKind::LostWrite => Corruption::LostWrite { sector },
        DamageKind::Misdirected => {
            Corruption::MisdirectedWrite { from: sector, to: place.noise % end.div_ceil(SECTOR) }
        }
        DamageKind::Cut => Corruption::Truncated { len: offset },
        DamageKind::Lost => Corruption::FileLost,
        DamageKind::Swapped => return swap(sim, node, &image, at, place.noise as usize % segments.len()),
    };
    sim.corrupt_file(node, path, rot).is_ok()
}

/// Replaces a segment of `into` by the one of `from`, a disk with another history. Chooses only segments that differ,
/// and whose preceding segments differ too; otherwise the result would be a valid history. Skips segments that contain
/// the footer of the preceding one, because a start trusts that footer and does not read the preceding segment. Returns
/// `false` if there is no such segment.
pub(super) fn transplant(sim: &Sim, node: NodeId, from: &DiskImage, into: &DiskImage, place: DamageLocation) -> bool {
    let pairs: Vec<_> = marks::segments(into).into_iter().zip(marks::segments(from)).collect();
    let counts_differ = |at: usize| {
        let ((_, ours), (_, theirs)) = pairs[at - 1];
        let end = marks::previous_end(pairs[at].1.1) as usize;
        ours.get(..end).zip(theirs.get(..end)).is_some_and(|(ours, theirs)| ours != theirs)
    };
    let differ = |at: usize| pairs[at].0.0 == pairs[at].1.0 && pairs[at].0.1 != pairs[at].1.1;
    let possible: Vec<usize> = (1..pairs.len())
        .filter(|&at| differ(at) && counts_differ(at) && !marks::holds_footer_of_previous(pairs[at].1.1))
        .collect();
    if possible.is_empty() {
        return false;
    }
    let (path, content) = pairs[possible[place.back as usize % possible.len()]].1;
    let mut mixed = into.clone();
    mixed.put(path, content.to_vec());
    sim.restore_disk(node, &mixed);
    true
}

/// Replaces the content of a segment by that of another one.
fn swap(sim: &Sim, node: NodeId, image: &DiskImage, to: usize, from: usize) -> bool {
    let segments = files(image);
    let path = segments[to].0;
    let content = segments[from].1.to_vec();
    if from == to || sim.is_alive(node) {
        return false;
    }
    let mut swapped = image.clone();
    swapped.put(path, content);
    sim.restore_disk(node, &swapped);
    true
}
