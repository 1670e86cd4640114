//! The part of opening a WAL that writes, after `recover` has only read: cuts a torn write (an incomplete last batch), removes
//! leftover files, syncs the recovered data, and computes where the writer continues. Corrupt entries are repaired in `damage`,
//! not here.
use super::{
    footer::{Directory, FOOTER_FRAMES, FrameRange, payload_of},
    manifest::ManifestStore,
    payload::{Mark, Position},
    recover::{NewestSegment, RecoveredWal, disk_failed, io_error},
    replay::Files,
    segment::{FileId, Links, SEGMENT_HEADER_LEN, SegmentHeader, Segments, is_unfinished},
    supply::{self, NewSegment, Supply},
    write_batch::Tail,
    writer::SegmentState,
};
use crate::{error::OpenError, world::DiskFile};
use std::io;

/// Bytes to rewrite at a time.
const REWRITE: u64 = 1 << 20;

/// The state with which the writer starts.
#[derive(Debug)]
pub(crate) struct WriterStart {
    pub file: Box<dyn DiskFile>,
    pub capacity: u64,
    pub tail: Tail,
    pub state: SegmentState,
    pub manifest: ManifestStore,
}

impl RecoveredWal {
    /// Cuts a torn write and makes the recovered data durable. The caller must not use that data before this returns,
    /// because valid bytes may exist only in the page cache.
    ///
    /// Nothing is appended to a segment that was cut: the writer creates the next one for its first batch.
    pub(crate) fn repair(&mut self, files: Files<'_>, supply: &Supply) -> Result<WriterStart, OpenError> {
        let segments = files.segments;
        let dir = segments.dir();
        remove_unfinished(segments)?;
        segments.disk().create_dir_all(dir).map_err(disk_failed("create", dir))?;
        supply.open(segments).map_err(io_error("cannot look at", dir))?;

        let Some(newest) = self.newest else { return self.create_first_segment(files, supply) };
        let path = segments.path(newest.number);
        let file = segments.disk().open(&path).map_err(io_error("cannot open", &path))?;
        if !newest.closed && newest.len > newest.end {
            file.truncate(newest.end).map_err(disk_failed("cut", &path))?;
        }
        self.rewrite_unmarked(&*file, newest).map_err(disk_failed("write", &path))?;
        file.sync_all().map_err(disk_failed("sync", &path))?;
        segments.disk().sync_dir(dir).map_err(disk_failed("sync", dir))?;

        // A crash may have come before the segment was added to the manifest. Add it only now, because before the sync
        // a power cut could still remove the name of the segment.
        self.record_newest(segments, newest.number)?;
        // Remove deleted segments only now, because all copies of the manifest must have their gap.
        self.deleted.iter().for_each(|number| segments.remove(FileId::Segment(*number)));

        let at = Position { segment: newest.number, offset: newest.end };
        let tail = self.tail(files, Mark { at, sequence: self.replay.sequence - 1 });
        let footer = newest.footer.map(|offset| Position { offset, ..at });
        let state = match footer {
            _ if newest.closed => SegmentState::Open,
            None => SegmentState::Cut,
            Some(footer) => {
                self.index_by_footer(&tail, footer);
                SegmentState::Sealed(footer)
            }
        };
        let capacity = if newest.closed { newest.len } else { newest.end };
        Ok(WriterStart { file, capacity, tail, state, manifest: self.manifest.clone() })
    }

    /// Creates the first segment of a new log.
    fn create_first_segment(&mut self, files: Files<'_>, supply: &Supply) -> Result<WriterStart, OpenError> {
        let at = Position { segment: 1, offset: SEGMENT_HEADER_LEN };
        let header = SegmentHeader {
            cluster: files.cluster,
            node: files.node,
            number: at.segment,
            first_sequence: self.replay.sequence,
            previous: Mark::default(),
            footer: Position::default(),
            links: Links::default(),
        };

        let path = files.segments.path(at.segment);
        let created = supply.new_segment(files.segments, &header, &[], 0, None);
        let NewSegment { file, capacity } = created.map_err(disk_failed("create", &path))?;
        self.record_newest(files.segments, at.segment)?;

        let tail = self.tail(files, Mark { at, ..Mark::default() });
        Ok(WriterStart {
            file,
            capacity,
            tail: Tail { durable: Mark::default(), ..tail },
            state: SegmentState::Open,
            manifest: self.manifest.clone(),
        })
    }

    /// Records the newest segment in the manifest.
    fn record_newest(&mut self, segments: &Segments, newest: u64) -> Result<(), OpenError> {
        let dir = segments.data_dir();
        self.manifest
            .advance(segments.disk(), dir, newest, &mut || ())
            .map_err(disk_failed("write the manifest in", dir))
    }

    /// Locates the entries of the newest segment through its footer, which was compared with the frames.
    fn index_by_footer(&mut self, tail: &Tail, footer: Position) {
        let range = tail.frame_range();
        let range =
            FrameRange { end: footer.offset, last_sequence: range.last_sequence.strict_sub(FOOTER_FRAMES), ..range };
        let payload = self.replay.footer(range);
        for part in Directory::of_payload(&payload, payload_of(footer)).partitions {
            self.replay.partitions.entry(part.id).or_default().index.seal(part.block);
        }
    }

    /// Rewrites the bytes after the last mark, the last position that the WAL recorded as durable. If a sync failed before the
    /// restart, these pages may be marked clean although they were never written, and another sync would skip them.
    fn rewrite_unmarked(&self, file: &dyn DiskFile, newest: NewestSegment) -> io::Result<()> {
        let mut at = if self.mark.at.segment == newest.number { self.mark.at.offset } else { SEGMENT_HEADER_LEN };
        while at < newest.end {
            let mut bytes = vec![0; (newest.end - at).min(REWRITE) as usize];
            file.read_exact_at(at, &mut bytes)?;
            file.write_all_at(at, &[&bytes])?;
            at += bytes.len() as u64;
        }
        Ok(())
    }

    /// The tail after the last recovered frame.
    fn tail(&mut self, files: Files<'_>, durable: Mark) -> Tail {
        Tail {
            cluster: files.cluster,
            node: files.node,
            at: durable.at,
            sequence: self.replay.sequence,
            first_sequence: self.replay.first_sequence,
            chains: self.replay.chains.clone(),
            durable,
        }
    }
}

/// Removes files whose creation a crash interrupted.
fn remove_unfinished(segments: &Segments) -> Result<(), OpenError> {
    let disk = segments.disk();
    let dir = segments.dir();
    if !disk.exists(dir).map_err(io_error("cannot look for", dir))? {
        return Ok(());
    }

    for name in disk.list(dir).map_err(io_error("cannot list", dir))? {
        if is_unfinished(&name) || supply::is_unfinished(&name) {
            disk.remove_file(&dir.join(&name)).map_err(disk_failed("remove", &dir.join(&name)))?;
        }
    }
    Ok(())
}
