//! Enforces *erasure deadlines*: a log can demand that the bytes of its purged entries leave the disk within some time. At the
//! deadline, a file with any such bytes is marked as *due*: the cleaner copies its other entries out and deletes it. The
//! cleaner never touches the two newest segments, so this module also asks the writer for new segments.
//!
//! The deadlines are not stored. Recovery finds the files again, but not the time of the purge, so after a restart they are due
//! at once. Otherwise a node that restarts often would never erase them.
use super::{Cleaner, Survey};
use crate::{
    wal::{Space, memory::VacatedFiles, queue::Urgency, segment::FileId, write_batch::Op},
    world::Instant,
};
use std::time::Duration;

/// Time after its deadline within which a file must be gone, before the erasure counts as overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// When the cleaner has learned that a file lost entries of a log.
pub(super) struct VacatedFile {
    noticed: Instant,
    is_from_recovery: bool,
    /// None of these entries has a lower index.
    first: u64,
}

impl Cleaner {
    /// Records the files that have lost entries since the last call.
    pub(super) fn note_vacated(&mut self, is_from_recovery: bool) {
        for core in self.partitions() {
            let VacatedFiles { files, first } = core.lock().take_vacated();
            for file in files {
                let known = self.vacated.entry(core.id()).or_default();
                known.entry(file).or_insert_with(|| VacatedFile { noticed: Instant::now(), is_from_recovery, first });
            }
        }
    }

    /// Marks the files as due whose deadline has come. Asks for a rotation if one of them is too new to be cleaned. If the disk
    /// is low on space, any garbage in the newest segments causes a rotation: appends are refused, so these segments would
    /// never fill up.
    pub(super) fn mark_expired(&mut self, survey: &mut Survey) {
        self.note_vacated(false);
        let newest = self.shared.stats().segment;
        let is_low = self.shared.supply.space() != Space::Plenty;

        let mut needs_rotation = false;
        for core in self.partitions() {
            let Some(files) = self.vacated.get_mut(&core.id()) else { continue };
            files.retain(|file, _| !self.shared.is_deleted(*file));
            core.lock().first_in_taken = files.values().map(|vacated| vacated.first).min();

            let within = core.lock().erase_within;
            let mut is_overdue = self.lacks_space && !files.is_empty();
            for (file, vacated) in files {
                let is_new = matches!(file, FileId::Segment(number) if number + 1 >= newest);
                needs_rotation |= is_new && is_low;

                let within = within.map(|within| if vacated.is_from_recovery { Duration::ZERO } else { within });
                let Some(late) = within.and_then(|within| vacated.noticed.elapsed().checked_sub(within)) else {
                    continue;
                };
                survey.entry(*file).and_modify(|usage| usage.is_due = true);
                needs_rotation |= is_new;
                is_overdue |= late >= OVERDUE_AFTER;
            }
            core.lock().is_erasure_overdue = is_overdue;
        }

        if needs_rotation && self.shared.supply.has_headroom() {
            drop(self.shared.queue.push(Op::Rotate { segment: newest }, Urgency::Now));
        }
    }
}
