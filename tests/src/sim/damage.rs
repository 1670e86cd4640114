//! Damages durable data in a node's WAL, and checks the consequences.
//!
//! Only data below a durable mark is damaged: behind the last mark damage cannot be told from a torn write
//! (`docs/internals/disk-format.md`). At most one node of a run is damaged, so every partition has a majority without it. The
//! node must open with everything that was committed there, or refuse to start, name the damage, and stay down.
use super::{run::Run, tally::Event, violation::Invariant};
use crate::wal_sim::marks;
use corduroy_log::{
    Halt, LogId, NodeId, PartitionId, Term,
    testing::{Corruption, DiskImage},
    wal::read_offline,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

const SECTOR: u64 = 512;
/// Bytes of the segment header, before the first frame.
const HEADER: u64 = 4096;

/// A node whose WAL was damaged.
#[derive(Debug)]
pub(super) struct DamagedNode {
    pub(super) node: NodeId,
    /// For each partition, the last durable entry and the last durable committed mark before the damage.
    pub(super) had: BTreeMap<PartitionId, (Option<LogId>, Option<LogId>)>,
    /// Whether the node refused to open. Then it stays down.
    pub(super) refused: bool,
}

/// Damages the WAL of a node. `noise` chooses the location and the kind of damage. Does nothing if no data is durable
/// yet.
pub(super) fn inflict(run: &Run, node: NodeId, noise: u64) {
    let sim = run.sim();
    let image = sim.durable_image(node);
    let segments = durable_segments(&image);
    let before = read_offline(&sim.durable_disk(node), Path::new("/data"));
    let had = before.map(|wal| wal.partitions().iter().map(|had| (had.id, (had.last, had.committed))).collect());
    for attempt in 0..8 {
        let noise = xxhash_rust::xxh3::xxh3_64_with_seed(&noise.to_le_bytes(), attempt);
        let Some((path, rot)) = choose(&segments, noise) else { continue };
        if sim.corrupt_file(node, &path, rot).is_ok() {
            // After a second damage the node must still have what it had before the first.
            let damaged = DamagedNode { node, had: had.unwrap_or_default(), refused: false };
            run.state().damaged.get_or_insert(damaged);
            return;
        }
    }
}

/// The segments, newest first, with the number of bytes that a mark declares durable.
fn durable_segments(image: &DiskImage) -> Vec<(PathBuf, u64)> {
    let mark = marks::highest(image);
    let durable = |(path, bytes): (&Path, &[u8])| {
        let end = match marks::number(path)?.cmp(&mark.segment) {
            std::cmp::Ordering::Less => marks::end(bytes),
            // Whole sectors only, because the batch with the mark follows directly behind it.
            std::cmp::Ordering::Equal => mark.offset / SECTOR * SECTOR,
            std::cmp::Ordering::Greater => return None,
        };
        (end > HEADER).then(|| (path.to_owned(), end))
    };
    marks::segments(image).into_iter().rev().filter_map(durable).collect()
}

fn choose(segments: &[(PathBuf, u64)], noise: u64) -> Option<(PathBuf, Corruption)> {
    let mut left = noise;
    let mut draw = |bound: u64| {
        let drawn = left % bound;
        left /= bound;
        drawn
    };
    // A start reads the newest two segments. Older ones are only read on request.
    let back = if draw(2) == 0 { 0 } else { draw(segments.len().max(1) as u64) };
    let (path, end) = segments.get(back as usize)?;
    let from = if draw(8) == 0 { 0 } else { HEADER };
    let offset = from + draw(end - from);
    let sector = offset / SECTOR;
    let rot = match draw(5) {
        0 => Corruption::FlipBit { offset, bit: draw(8) as u8 },
        1 => Corruption::Zero { sector },
        2 => Corruption::Garble { sector },
        3 => Corruption::LostWrite { sector },
        _ => Corruption::MisdirectedWrite { from: sector, to: draw(end.div_ceil(SECTOR)) },
    };
    Some((path.clone(), rot))
}

/// Checks a damaged node that did not open, or halted after it had opened: it must name the damaged file, and stays
/// down. `before` is its disk before the start, if nothing can have been written since.
pub(super) fn check_refusal(run: &Run, node: NodeId, halt: &Halt, before: Option<&DiskImage>) {
    let fail = |what: &str| run.fail(Invariant::Damage, format_args!("node {node} {what}: {halt}"));
    run.sim().trace(format_args!("node {node} refuses its damaged WAL: {halt}"));
    if !matches!(halt, Halt::Corrupt(_)) || !halt.detail().contains("/data/wal/") {
        fail("does not name the damaged file");
    }
    let after = run.sim().copy_disk(node);
    if before.is_some_and(|before| marks::segments(before) != marks::segments(&after)) {
        fail("refused its damaged WAL, but changed it");
    }
    run.cluster.kill(node);
    let mut state = run.state();
    state.tally.note(Event::DamageRefused, 1);
    if let Some(damaged) = &mut state.damaged {
        damaged.refused = true;
    }
}

impl DamagedNode {
    /// The last entry of a partition that was committed and durable before the damage, and so must still be there.
    /// `term_of` returns the term of a committed entry.
    pub(super) fn must_have(&self, partition: PartitionId, term_of: impl Fn(u64) -> Option<Term>) -> Option<LogId> {
        let (last, committed) = self.had.get(&partition)?;
        last.filter(|last| term_of(last.index) == Some(last.term)).or(*committed)
    }
}
