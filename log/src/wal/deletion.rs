//! Deletes segments in which no entry is left, wherever they are in the WAL.
//!
//! All partitions share the segments. If only the oldest ones could go, one record of a topic that keeps everything
//! would keep all later segments. So the WAL may have gaps, and the manifest lists them.
//!
//! A segment without entries stays if a start needs it:
//!
//! - It is the newest segment, or the newest sealed one, whose footer has the state of all partitions.
//! - It holds the footer of the segment before it, which stays.
//! - The footer of the next segment is damaged. The frames of that one cannot be replayed after a gap.
//!
//! **Invariant**: the frames that removed the entries are durable, then the manifest is, then the files are removed.
use super::{
    manifest::{Gap, MAX_GAPS, Manifest},
    recover::{SealedSegment, successor},
    replay::Files,
    segment::SegmentHeader,
    writer::{Shared, Writer},
};
use crate::world::{Disk, World};
use std::io;

impl<W: World> Writer<W> {
    /// Deletes the segments that nothing needs any more.
    pub(super) async fn delete_segments(&mut self) -> io::Result<()> {
        let shared = self.shared.clone();
        let Shared { segments, tables, supply, .. } = &*shared;
        let files = Files { segments, tables, cluster: self.tail.cluster, node: self.tail.node };
        let gaps = find_gaps(files, self.manifest.get(), &self.unused_segments());
        if gaps.is_empty() {
            return Ok(());
        }
        if !supply.make_room(segments, self.manifest.get().space_for(gaps.len()))? {
            self.may_delete = true;
            return Ok(());
        }
        // Without a mark, damage in the last batch would count as a torn write, and its purges would be undone.
        self.mark().await?;
        let disk_timer = &self.disk_timer;
        disk_timer.start();
        self.manifest.add_gaps(segments.disk(), segments.data_dir(), &gaps, &mut || disk_timer.start())?;
        disk_timer.stop();
        let deleted: Vec<u64> = gaps.iter().flat_map(|gap| gap.first..=gap.last).collect();
        tracing::debug!(?deleted, "deleting segments");
        *shared.manifest() = self.manifest.get().clone();
        shared.stats.lock().expect("nothing panics while it holds the statistics").deleted_segments +=
            deleted.len() as u64;
        supply.remove_later(segments, deleted);
        Ok(())
    }

    /// The segments without entries, except for the two newest ones. A busy partition leaves few to check for the others.
    fn unused_segments(&self) -> Vec<u64> {
        let manifest = self.manifest.get();
        let mut unused: Vec<u64> = manifest.segments(manifest.newest).collect();
        unused.retain(|number| number + 1 < manifest.newest);
        for core in self.shared.partitions().values() {
            let state = core.lock();
            unused.retain(|number| !state.durable().index.uses(*number));
        }
        unused
    }
}

/// Those of the unused segments that can be deleted.
fn find_gaps<D: Disk>(files: Files<'_, D>, manifest: &Manifest, unused: &[u64]) -> Vec<Gap> {
    let runs = unused.chunk_by(|one, next| one + 1 == *next);
    runs.filter_map(|run| gap_within(files, manifest, run)).take(MAX_GAPS - manifest.gaps.len()).collect()
}

/// The part of consecutive unused segments that a start does not need. One that cannot be read stays for now.
fn gap_within<D: Disk>(files: Files<'_, D>, manifest: &Manifest, run: &[u64]) -> Option<Gap> {
    let is_deleted = |number: u64| manifest.gap_of(number).is_some();
    let may_be_first = |header: &SegmentHeader| header.footer.segment != header.number || is_deleted(header.number - 1);
    let header = run.iter().filter_map(|number| files.segments.header(*number).ok()?.ok()).find(may_be_first)?;
    let may_be_last = |number: &u64| is_deleted(number + 1) || has_valid_footer(files, manifest, number + 1);
    let last = run.iter().copied().rev().take_while(|number| *number >= header.number).find(may_be_last)?;
    Some(Gap {
        first: header.number,
        last,
        previous_end: header.previous.at.offset,
        previous_sequence: header.previous.sequence,
        previous_footer: header.footer.offset,
    })
}

/// Whether a start can read a sealed segment by its footer alone.
fn has_valid_footer<D: Disk>(files: Files<'_, D>, manifest: &Manifest, number: u64) -> bool {
    let footer = || {
        let header = files.segments.header(number).ok()?.ok()?;
        let next = successor(files, manifest, number).ok()?;
        SealedSegment::new(number, header.first_sequence, &next)?.read_footer(files, &next).ok()
    };
    footer().is_some()
}
