//! Deletes files in which no entry is left, wherever they are in the WAL.
//!
//! All partitions share the segments. If only the oldest segment could be deleted, a single record that never expires would
//! keep all later segments on disk. So the WAL may have *gaps* of deleted segments. The *manifest*, which says which segments
//! must exist, lists them.
//!
//! Recovery reads the *footer* of each sealed segment, a summary of its frames. A segment without entries is kept if recovery needs it:
//!
//! - It is the newest segment, or the newest sealed one, whose footer has the state of all partitions.
//! - It holds the footer of the segment before it, which stays.
//! - The footer of the next segment is damaged. The frames of that one cannot be replayed after a gap.
//!
//! **Invariant**: the frames that removed the entries are durable, then the manifest is, then the files are removed.
use super::{Cleaner, Survey};
use crate::wal::{
    log::completion,
    manifest::{Gap, MAX_GAPS, Manifest},
    queue::Urgency,
    recover::{SealedSegment, successor},
    replay::Files,
    scan::ScannedFooter,
    segment::{FileId, SegmentHeader},
    supply::{CHECK_INTERVAL, pause},
    write_batch::Op,
    writer::Shared,
};
use futures::future::{Either, select};
use std::{io, pin::pin};

/// Above this number of gaps, the cleaner empties the segments between two gaps, so that these merge. That keeps the manifest,
/// which each rotation writes, within one block.
const FEW_GAPS: usize = 64;

impl Cleaner {
    /// Deletes the files that nothing needs any more, and takes them out of the survey.
    pub(super) async fn delete_unused(&self, survey: &mut Survey) -> io::Result<()> {
        let Shared { segments, supply, .. } = &*self.shared;
        let manifest = self.shared.manifest().clone();
        let gaps = find_gaps(self.files(), &manifest, &unused_segments(survey));
        let cold = survey.range(FileId::Cold(0)..).filter(|(_, usage)| usage.live == 0);
        let mut deleted: Vec<FileId> = cold.map(|(file, _)| *file).collect();
        if gaps.is_empty() && deleted.is_empty() || !self.await_mark().await {
            return Ok(());
        }

        for file in &deleted {
            self.shared.cold().remove(&file.number());
        }
        if !gaps.is_empty() && supply.make_room(segments, manifest.space_for(gaps.len()))? {
            let mut store = self.shared.manifest_store();
            store.add_gaps(segments.disk(), segments.data_dir(), &gaps)?;
            *self.shared.manifest() = store.get().clone();
            deleted.extend(gaps.iter().flat_map(|gap| gap.first..=gap.last).map(FileId::Segment));
        }

        tracing::debug!(?deleted, "deleting files");
        for file in deleted {
            assert!(self.shared.is_deleted(file), "{file:?} must be recorded as deleted before it is removed");
            segments.remove(file);
            survey.remove(&file);
            self.shared.stats().deleted_segments += u64::from(matches!(file, FileId::Segment(_)));
        }
        supply.wake();
        Ok(())
    }

    /// Waits until the writer has written a mark, which states that all earlier frames are durable. Without one, damage in the
    /// last batch would count as a torn write, and its purges would be undone. `false`: the writer has ended.
    async fn await_mark(&self) -> bool {
        let (done, marked) = completion();
        drop(self.shared.queue.push(Op::Mark { done }, Urgency::Now));

        // A writer that waits for space writes no mark, and needs this deletion.
        let blocked = async {
            while !self.shared.supply.is_blocked() {
                if !pause(CHECK_INTERVAL).await {
                    return false;
                }
            }
            true
        };

        match select(pin!(marked), pin!(blocked)).await {
            Either::Left((marked, _)) => marked.is_ok(),
            Either::Right((is_blocked, _)) => is_blocked,
        }
    }

    /// Marks segments as due if they keep an unused segment from being deleted, or lie between too many gaps.
    pub(super) fn mark_obstacles(&self, survey: &mut Survey) {
        let manifest = self.shared.manifest().clone();

        let mut due = Vec::new();
        for number in unused_segments(survey) {
            if matches!(self.shared.segments.header(number), Ok(Ok(header)) if header.footer.segment == number) {
                due.push(number - 1);
            }
            if !may_end_gap(self.files(), &manifest, number) {
                due.push(number + 1);
            }
        }

        if manifest.gaps.len() > FEW_GAPS {
            let is_free = |number| survey.get(&FileId::Segment(number)).is_some_and(|usage| !usage.is_blocked);
            let between = manifest.gaps.windows(2).map(|gaps| gaps[0].last + 1..gaps[1].first);
            let shortest = between.filter(|run| run.clone().all(is_free)).min_by_key(|run| run.end - run.start);
            due.extend(shortest.unwrap_or_default());
        }

        for number in due {
            survey.entry(FileId::Segment(number)).and_modify(|usage| usage.is_due = true);
        }
    }
}

fn unused_segments(survey: &Survey) -> Vec<u64> {
    survey.range(..FileId::Cold(0)).filter(|(_, usage)| usage.live == 0).map(|(file, _)| file.number()).collect()
}

/// The new gaps: the runs of unused segments that can be deleted now.
fn find_gaps(files: Files<'_>, manifest: &Manifest, unused: &[u64]) -> Vec<Gap> {
    let runs = unused.chunk_by(|one, next| one + 1 == *next);
    runs.filter_map(|run| gap_within(files, manifest, run)).take(MAX_GAPS.strict_sub(manifest.gaps.len())).collect()
}

/// The part of a run of unused segments that recovery does not need. A segment that cannot be read stays for now.
fn gap_within(files: Files<'_>, manifest: &Manifest, run: &[u64]) -> Option<Gap> {
    let is_deleted = |number: u64| manifest.gap_of(number).is_some();
    let may_be_first = |header: &SegmentHeader| header.footer.segment != header.number || is_deleted(header.number - 1);
    let header = run.iter().filter_map(|number| files.segments.header(*number).ok()?.ok()).find(may_be_first)?;
    let may_be_last = |number: &u64| may_end_gap(files, manifest, *number);
    let last = run.iter().copied().rev().take_while(|number| *number >= header.number).find(may_be_last)?;
    Some(Gap::new(&header, last))
}

/// Whether recovery could continue at the next segment if this one were deleted.
fn may_end_gap(files: Files<'_>, manifest: &Manifest, number: u64) -> bool {
    manifest.gap_of(number + 1).is_some() || has_valid_footer(files, manifest, number + 1)
}

/// Whether recovery can read a sealed segment by its footer alone.
fn has_valid_footer(files: Files<'_>, manifest: &Manifest, number: u64) -> bool {
    read_footer(files, manifest, number).is_some()
}

fn read_footer(files: Files<'_>, manifest: &Manifest, number: u64) -> Option<ScannedFooter> {
    let header = files.segments.header(number).ok()?.ok()?;
    let next = successor(files, manifest, number).ok()?;
    SealedSegment::new(number, header.first_sequence, &next)?.read_footer(files, &next).ok()
}
