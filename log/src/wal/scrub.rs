//! Reads a segment frame by frame and verifies it, to find corruption in data that nobody reads (R20).
use super::{
    Wal,
    damage::{DamagedPayload, is_damage},
    index::FrameLocation,
    scan::{Origin, Scan, ScanError},
    segment::SEGMENT_HEADER_LEN,
};
use crate::{
    halt::Halt,
    id::{LogId, PartitionId},
    world::{Disk, World},
};
use std::io;

/// Approximate bytes that one step reads.
const STEP_BYTES: u64 = 1 << 20;

/// The next frame to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScrubPosition {
    segment: u64,
    /// Byte offset in the segment. 0: its header.
    pub offset: u64,
    sequence: u64,
}

impl ScrubPosition {
    pub(crate) fn start_of(segment: u64) -> Self {
        ScrubPosition { segment, offset: 0, sequence: 0 }
    }
}

impl<W: World> Wal<W> {
    /// The numbers of all segments that are not deleted.
    pub(crate) fn segments(&self) -> Vec<u64> {
        let newest = self.stats().segment;
        self.inner.shared.manifest().segments(newest).collect()
    }

    /// Verifies the next durable frames of a segment, and reports damage to [`Wal::damage`]. Returns where to continue, or
    /// `None` at the end of the segment, and after damage that hides the next frame. Blocks on the disk.
    pub(crate) fn scrub(&self, from: ScrubPosition) -> Option<ScrubPosition> {
        let path = self.inner.shared.segments.path(from.segment);
        let reason = match self.verify_frames(from) {
            Ok(next) => return next,
            Err(ScanError::Io(error)) if !is_damage(&error) && !self.is_missing(from.segment) => {
                // The segment may have been deleted meanwhile, or there are too many open files.
                tracing::warn!(segment = %path.display(), %error, "cannot scrub a segment");
                return None;
            }
            Err(ScanError::Io(error)) => Halt::Corrupt(format!("{}: {error}", path.display())),
            Err(
                ScanError::Damage { offset, what }
                | ScanError::Foreign { offset, what }
                | ScanError::Unknown { offset, what },
            ) => Halt::Corrupt(format!("{} at byte {offset}: {what}", path.display())),
        };
        self.damage().report_fatal(reason);
        None
    }

    /// Whether the file of a segment is gone although the WAL has not deleted it.
    fn is_missing(&self, segment: u64) -> bool {
        let shared = &self.inner.shared;
        // In this order, because a deletion changes the manifest first.
        let exists = shared.segments.disk().exists(&shared.segments.path(segment)).unwrap_or(true);
        !exists && shared.manifest().gap_of(segment).is_none()
    }

    fn verify_frames(&self, mut at: ScrubPosition) -> Result<Option<ScrubPosition>, ScanError> {
        let segments = &self.inner.shared.segments;
        let options = &self.inner.options;
        let Some(last) = self.last_sequence(at.segment)? else { return Ok(None) };
        let file = segments.disk().open_read(&segments.path(at.segment))?;
        if at.offset == 0 {
            let damaged = |_| ScanError::Damage { offset: 0, what: "the segment header does not verify".into() };
            (at.offset, at.sequence) =
                (SEGMENT_HEADER_LEN, segments.header(at.segment)?.map_err(damaged)?.first_sequence);
        }
        let origin = Origin { cluster: options.cluster, node: options.node, segment: at.segment };
        let mut scan = Scan::at(&file, origin, at.offset, at.sequence, STEP_BYTES as usize)?;
        let begin = at.offset;
        while at.sequence <= last && at.offset < begin + STEP_BYTES {
            let (header, _) = scan.header(at.offset, at.sequence)?;
            match scan.frame(at.offset, at.sequence) {
                Err(ScanError::Damage { offset, what }) if header.kind.is_entry() => {
                    let partition = PartitionId(header.partition);
                    let id = LogId { term: header.term, index: header.index };
                    let location = FrameLocation { segment: at.segment, offset, len: header.len };
                    let what = format!("{} at byte {offset}: {what}", segments.path(at.segment).display());
                    self.damage().report(&io::Error::other(DamagedPayload {
                        partition,
                        id,
                        crc: header.crc,
                        location,
                        what,
                    }));
                }
                frame => drop(frame?),
            }
            (at.offset, at.sequence) = (at.offset + header.frame_len(), at.sequence + 1);
        }
        self.damage().count_scrubbed(at.offset - begin);
        Ok((at.sequence <= last).then_some(at))
    }

    /// Sequence number of the last durable frame of a segment. `None`: it was deleted, or the header of the next one is
    /// damaged, which the scrub of that one reports.
    fn last_sequence(&self, segment: u64) -> io::Result<Option<u64>> {
        let stats = self.stats();
        let manifest = self.inner.shared.manifest().clone();
        Ok(match manifest.gap_of(segment + 1) {
            _ if manifest.gap_of(segment).is_some() => None,
            _ if segment == stats.segment => Some(stats.durable_sequence),
            Some(gap) => Some(gap.previous_sequence),
            None => self.inner.shared.segments.header(segment + 1)?.ok().map(|next| next.previous.sequence),
        })
    }
}
