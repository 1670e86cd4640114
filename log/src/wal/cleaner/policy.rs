//! Decides which files are worth a relocation, and which entries go into one cold file. Does no I/O.
//!
//! A *relocation* copies the *live* entries of a file (those still in a log) to *cold files*, each for one partition. Deleting
//! the file then frees its other bytes, the *garbage*. So the emptiest files go first, and the others wait until there is too
//! much garbage: by then they have often lost their last entries, and need no copy.
//!
//! **Invariant**: as long as no file is blocked and the disk has space, files are chosen until the garbage is at most a third
//! of the live bytes, plus [`SLACK_SEGMENTS`].
use super::Survey;
use crate::wal::segment::FileId;
use std::{collections::BTreeSet, ops::Range};

/// Garbage that is always tolerated, in segments. It lets one round serve several segments.
const SLACK_SEGMENTS: u64 = 2;
/// Beyond [`SLACK_SEGMENTS`], there may be one byte of garbage for this many live ones.
const LIVE_PER_GARBAGE: u64 = 3;
/// A file is nearly empty, or nearly full, if the rest is less than one part in this many.
const NEARLY: u64 = 16;
/// Cold files are merged up to this fraction of a segment.
const COLD_PER_SEGMENT: u64 = 4;
/// The limit for merging is at least this many bytes, because each file wastes a part of its last block.
const MIN_MERGE_LIMIT: u64 = 64 << 10;

/// What a survey has found out about a file. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileUsage {
    /// Length of a segment, or of the frames of a cold file. So a new cold file has no garbage.
    pub size: u64,
    /// Length of the frames of the live entries. 0: the file has none.
    pub live: u64,
    /// Some entries are not known to be committed, or could not be copied.
    pub is_blocked: bool,
    /// The file must be emptied, however little garbage it has.
    pub is_due: bool,
}

impl FileUsage {
    pub(super) fn garbage(&self) -> u64 {
        self.size.saturating_sub(self.live)
    }
}

/// What a round may do with an extent, the run of entries that one partition has in one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    Copy,
    /// The extent is a cold file, which may be merged with a neighbour that is copied.
    MayMerge,
}

/// An extent as the policy sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub action: Action,
    /// Length of its frames.
    pub bytes: u64,
}

/// The circumstances of a round. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    pub segment_bytes: u64,
    /// Free space of the disk.
    pub free: u64,
    /// Whether the node refuses appends for lack of space. Then no garbage is tolerated.
    pub is_low: bool,
}

impl Policy {
    /// The files to empty in this round. Their live entries are about one segment at most, and fit on the disk.
    pub(super) fn choose(&self, survey: &Survey) -> BTreeSet<FileId> {
        let mut files: Vec<_> = survey.iter().filter(|(_, usage)| usage.live > 0 && !usage.is_blocked).collect();
        files.sort_by_key(|(_, usage)| (usage.live << 16) / usage.size.max(1));

        let slack = SLACK_SEGMENTS * self.segment_bytes;
        let tolerated = slack + survey.values().map(|usage| usage.live).sum::<u64>() / LIVE_PER_GARBAGE;
        let mut garbage: u64 = files.iter().map(|(_, usage)| usage.garbage()).sum();
        let exceeds_slack = garbage > slack;

        let mut chosen = BTreeSet::new();
        let mut copied = 0;
        for (file, usage) in files {
            let is_cheap = exceeds_slack && usage.live <= usage.size / NEARLY;
            let is_needed = (self.is_low || garbage > tolerated) && usage.garbage() > usage.size / NEARLY;
            // Tables and headers add less than an eighth.
            let fits = copied < self.segment_bytes && copied + usage.live <= self.free - self.free / 8;
            if (usage.is_due || is_cheap || is_needed) && fits {
                chosen.insert(*file);
                copied += usage.live;
                garbage -= usage.garbage();
            }
        }
        chosen
    }

    /// Groups the extents of a log. Each group becomes one cold file.
    ///
    /// A group takes in neighbours of up to twice its size. So even if a partition gets only a few entries in each segment, its
    /// number of files and the number of times that an entry is copied grow only with the logarithm of its size.
    pub(super) fn group(&self, extents: &[Candidate]) -> Vec<Range<usize>> {
        let mut groups = Vec::new();
        let mut done = 0;
        while let Some(first) = (done..extents.len()).find(|at| extents[*at].action == Action::Copy) {
            let mut group = first..first + 1;
            let mut bytes = extents[first].bytes;
            loop {
                if extents.get(group.end).is_some_and(|next| self.may_join(next, bytes)) {
                    bytes += extents[group.end].bytes;
                    group.end += 1;
                } else if group.start > done && self.may_join(&extents[group.start - 1], bytes) {
                    group.start -= 1;
                    bytes += extents[group.start].bytes;
                } else {
                    break;
                }
            }

            done = group.end;
            groups.push(group);
        }
        groups
    }

    /// Whether a group of `group_bytes` may take in a neighbour.
    fn may_join(&self, neighbour: &Candidate, group_bytes: u64) -> bool {
        let limit = MIN_MERGE_LIMIT.max(self.segment_bytes / COLD_PER_SEGMENT);
        let fits = group_bytes + neighbour.bytes <= limit;
        match neighbour.action {
            Action::Copy => fits,
            Action::MayMerge => fits && !self.is_low && neighbour.bytes <= 2 * group_bytes,
            Action::Keep => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const POLICY: Policy = Policy { segment_bytes: 1000, free: 1 << 40, is_low: false };

    fn survey(live: &[u64]) -> Survey {
        let usage = |live: &u64| FileUsage { size: 1000, live: *live, ..FileUsage::default() };
        (0..).map(FileId::Segment).zip(live.iter().map(usage)).collect()
    }

    fn chosen(policy: Policy, live: &[u64]) -> Vec<u64> {
        policy.choose(&survey(live)).into_iter().map(FileId::number).collect()
    }

    #[test]
    fn only_nearly_empty_files_are_copied_while_garbage_is_little() {
        assert_eq!(chosen(POLICY, &[1, 1]), [0; 0]);
        assert_eq!(chosen(POLICY, &[990, 1, 990, 500, 1, 990, 990]), [1, 4]);
    }

    #[test]
    fn low_disk_gets_back_all_garbage_whose_copy_fits() {
        let low = Policy { is_low: true, ..POLICY };
        assert_eq!(chosen(low, &[990, 900, 300]), [1, 2]);
        assert_eq!(chosen(Policy { free: 1100, ..low }, &[990, 900, 300]), [2]);
    }

    #[test]
    fn slow_partition_has_few_files_and_few_copies() {
        let policy = Policy { segment_bytes: 1 << 30, ..POLICY };
        let mut extents = Vec::new();
        let mut copied = 0;
        // Sizes that fall are the worst case.
        for bytes in (1000..2000).rev() {
            extents.push(Candidate { action: Action::Copy, bytes });
            let group = policy.group(&extents).pop().unwrap();
            let merged: u64 = extents.drain(group).map(|extent| extent.bytes).sum();
            extents.push(Candidate { action: Action::MayMerge, bytes: merged });
            copied += merged;
            assert!(extents.len() <= 10, "{extents:?}");
        }
        assert!(copied < 10 * 1_500_000, "{copied}");
    }

    proptest! {
        #[test]
        fn rounds_end_with_bounded_garbage(live in proptest::collection::vec(1..=1000_u64, 0..60)) {
            let mut files = survey(&live);
            for _ in &live {
                for file in POLICY.choose(&files) {
                    files.entry(file).and_modify(|usage| usage.size = usage.live);
                }
            }
            prop_assert!(POLICY.choose(&files).is_empty());
            prop_assert!(files.values().map(FileUsage::garbage).sum::<u64>() <= live.iter().sum::<u64>() / 3 + 2000);
        }
    }
}
