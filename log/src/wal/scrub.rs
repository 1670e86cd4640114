//! The scrub verifies every frame of the WAL, by default once a week, to find corruption in data that nobody reads (R20). This
//! file does one step of it, in a segment or a cold file (entries that were copied out of old segments). `crate::repair`
//! schedules the steps. A much cheaper check, [`Wal::missing_files`], only looks whether the files exist.
use super::{
    Identity, Wal,
    cold::ColdHeader,
    copies::Triplicate as _,
    damage::{DamagedPayload, is_damage},
    index::FrameLocation,
    manifest::Manifest,
    scan::{Origin, Scan, ScanError},
    segment::{FileId, SEGMENT_HEADER_LEN},
};
use crate::{
    halt::Halt,
    id::{LogId, PartitionId},
};
use std::{io, path::PathBuf};

/// Approximate bytes that one step reads.
const STEP_BYTES: u64 = 1 << 20;

/// The next frame to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScrubPosition {
    file: FileId,
    /// Byte offset in the file. 0: its header.
    pub offset: u64,
    sequence: u64,
}

impl ScrubPosition {
    pub(crate) fn start_of(file: FileId) -> Self {
        ScrubPosition { file, offset: 0, sequence: 0 }
    }
}

impl Wal {
    /// All segments and cold files that are not deleted.
    pub(crate) fn files(&self) -> Vec<FileId> {
        self.inner.shared.files()
    }

    /// The files that the next start needs, and that are gone. Blocks on the disk.
    pub(crate) fn missing_files(&self) -> io::Result<Vec<PathBuf>> {
        let shared = &self.inner.shared;
        let mut missing = Vec::new();
        for file in shared.files() {
            let path = shared.segments.path(file);
            // In this order, because a deletion removes the file last.
            if !shared.segments.disk().exists(&path)? && !shared.is_deleted(file) {
                missing.push(path);
            }
        }

        for names in [Manifest::FILE_NAMES, Identity::FILE_NAMES] {
            let mut copies = Vec::new();
            for path in names.map(|name| self.inner.options.dir.join(name)) {
                if !shared.segments.disk().exists(&path)? {
                    copies.push(path);
                }
            }
            // A start needs two of the three copies, and writes the third one again.
            if copies.len() > 1 {
                missing.extend(copies);
            }
        }
        Ok(missing)
    }

    /// Verifies the next durable frames of a file, and reports damage to [`Wal::damage`]. Returns where to continue, or
    /// `None` at the end of the file, and after damage that hides the next frame. Blocks on the disk.
    pub(crate) fn scrub(&self, from: ScrubPosition) -> Option<ScrubPosition> {
        let path = self.inner.shared.segments.path(from.file);
        let reason = match self.verify_frames(from) {
            Ok(next) => return next,
            Err(_) if self.inner.shared.is_deleted(from.file) => return None,
            Err(ScanError::Io(error)) if !is_damage(&error) && !self.is_missing(from.file) => {
                // There may be too many open files.
                tracing::warn!(file = %path.display(), %error, "cannot scrub a file");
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

    /// Whether a file is gone although the WAL has not deleted it.
    fn is_missing(&self, file: FileId) -> bool {
        let shared = &self.inner.shared;
        // In this order, because a deletion removes the file last.
        let exists = shared.segments.disk().exists(&shared.segments.path(file)).unwrap_or(true);
        !exists && !shared.is_deleted(file)
    }

    fn verify_frames(&self, mut at: ScrubPosition) -> Result<Option<ScrubPosition>, ScanError> {
        let segments = &self.inner.shared.segments;
        let options = &self.inner.options;
        let last = match at.file {
            FileId::Segment(number) => self.enter_segment(number, &mut at)?,
            FileId::Cold(number) => self.enter_cold_file(number, &mut at)?,
        };
        let Some(last) = last else { return Ok(None) };

        let file = segments.disk().open_read(&segments.path(at.file))?;
        let origin = Origin { cluster: options.cluster, node: options.node, segment: at.file.number() };
        file.evict(at.offset, STEP_BYTES);
        let mut scan = Scan::at(&*file, origin, at.offset, at.sequence, STEP_BYTES as usize)?;

        let begin = at.offset;
        while at.sequence <= last && at.offset < begin + STEP_BYTES {
            let (header, _) = scan.header(at.offset, at.sequence)?;
            match scan.frame(at.offset, at.sequence) {
                Err(ScanError::Damage { offset, what }) if header.kind.is_entry() => {
                    let partition = PartitionId(header.partition);
                    let id = LogId { term: header.term, index: header.index };
                    let location = FrameLocation { file: at.file, offset, len: header.len };
                    let what = format!("{} at byte {offset}: {what}", segments.path(at.file).display());
                    let damaged = DamagedPayload { partition, id, crc: header.crc, location, what };
                    self.damage().report(&io::Error::other(damaged));
                }
                frame => drop(frame?),
            }
            at.offset += header.frame_len();
            at.sequence += 1;
        }

        self.damage().count_scrubbed(at.offset - begin);
        Ok((at.sequence <= last).then_some(at))
    }

    /// Moves a position at the start of a segment past its header, which it verifies. Returns [`Wal::last_sequence`].
    fn enter_segment(&self, number: u64, at: &mut ScrubPosition) -> Result<Option<u64>, ScanError> {
        if at.offset == 0 {
            let damaged = |_| ScanError::Damage { offset: 0, what: "the segment header does not verify".into() };
            at.sequence = self.inner.shared.segments.header(number)?.map_err(damaged)?.first_sequence;
            at.offset = SEGMENT_HEADER_LEN;
        }
        Ok(self.last_sequence(number)?)
    }

    /// Moves a position at the start of a cold file past its header and table, which it verifies. Returns the last index:
    /// the frames of a cold file have their indexes as sequence numbers.
    fn enter_cold_file(&self, number: u64, at: &mut ScrubPosition) -> Result<Option<u64>, ScanError> {
        let ColdHeader { partition, table, .. } =
            ColdHeader::read(self.inner.shared.owned_by(&self.inner.options), number)?;
        if at.offset == 0 {
            let damaged = || ScanError::Damage { offset: table.at.offset, what: "the table does not verify".into() };
            self.reader(partition).read_table(at.file, &table)?.ok_or_else(damaged)?;
            at.sequence = table.first;
            at.offset = table.end();
        }
        Ok(table.range().next_back())
    }

    /// Sequence number of the last durable frame of a segment. `None`: it was deleted, or the header of the next one is
    /// damaged, which the scrub of that segment reports.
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
