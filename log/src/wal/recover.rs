//! Recovery: computes the state of every partition from the files. It only reads. [`RecoveredWal::repair`] then changes
//! the files where needed.
//!
//! It reads the *footer* of each sealed segment, a summary of its frames. Only the newest segment, and those without a valid
//! footer, are read frame by frame.
//!
//! The manifest lists the segments that were deleted. The first segment after such a gap needs a valid footer. Entries of
//! deleted segments that are still in a log are found in the *cold files*, to which the cleaner has copied them.
//!
//! The important decision is between a *torn write* and *corruption*. A batch in the newest segment that does not verify is
//! torn, unless a later *mark* says that it was durable: every batch header states how far the WAL had been synced. No client
//! was told of a torn batch, so it is cut, with everything after it. Anything else that does not verify was durable once, so it
//! is corrupt, and the node does not open: cutting there would lose acknowledged data. The exception is a corrupt footer,
//! because the frames have the same content.
use super::{
    cold,
    footer::{FOOTER_FRAMES, FrameRange},
    manifest::{Gap, Manifest, ManifestStore},
    payload::{Mark, Position},
    replay::{Files, FooterLink, Replay, ReplayError},
    salvage::{LostFrames, has_first_frame, rebuild_header},
    scan::{Batch, FOOTER_WINDOW, Origin, Scan, ScanError, ScannedFooter},
    segment::{FileId, Links, SEGMENT_HEADER_LEN, SegmentHeader, SegmentHeaderError, Segments},
};
use crate::{error::OpenError, halt::Halt, id::PartitionId};
use std::{collections::BTreeMap, io, path::Path};

/// How much of the sealed segments to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// The footers, if they verify.
    Footers,
    /// As `Footers`, but skips the payloads of entries that are known to be durable: each is verified when it is read. Damage
    /// that affects only some logs is no error. Only for tools, which write nothing.
    Headers,
    /// Every frame. The footers are compared with them.
    Frames,
}

/// The result of a recovery.
#[derive(Debug)]
pub(crate) struct RecoveredWal {
    pub replay: Replay,
    pub(super) manifest: ManifestStore,
    /// The last mark in the newest segment.
    pub(super) mark: Mark,
    pub(super) newest: Option<NewestSegment>,
    /// Deleted segments whose files are still there.
    pub(super) deleted: Vec<u64>,
    /// Numbers of all cold files, needed or not.
    pub(super) cold: Vec<u64>,
    /// With [`Depth::Headers`]: the manifest, with unreadable segments as further gaps.
    pub(super) listed: Manifest,
    /// With [`Depth::Headers`]: the frames that were skipped.
    pub(super) lost: Option<LostFrames>,
    /// With [`Depth::Headers`]: the logs whose entries cannot be located, each with the reason.
    pub(super) unreadable: BTreeMap<PartitionId, String>,
}

/// The segment with the highest number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NewestSegment {
    pub number: u64,
    /// End of the last valid batch.
    pub end: u64,
    /// Length of the file.
    pub len: u64,
    /// Whether the WAL was closed cleanly: the last batch is a mark for everything before it, and only zeros follow.
    pub closed: bool,
    /// Start of its footer, if that is its last batch. Then a crash came before the next segment was created.
    pub footer: Option<u64>,
}

/// Reads and verifies the WAL of a node.
pub(crate) fn recover(files: Files<'_>, depth: Depth) -> Result<RecoveredWal, OpenError> {
    let FileNumbers { segments: numbers, cold } = file_numbers(files.segments)?;
    let disk = files.segments.disk();
    let dir = files.segments.data_dir();
    let manifest = ManifestStore::check(disk, dir, files.cluster, files.node, numbers.last().copied().unwrap_or(0))?;
    let mut listed = manifest.get().clone();
    let (deleted, numbers): (Vec<u64>, Vec<u64>) = numbers.iter().partition(|number| listed.gap_of(**number).is_some());

    let mut skipped = String::new();
    let Recovery { mut replay, mark, newest, lost, .. } = loop {
        let mut recovery = Recovery::new(files, depth);
        match recovery.replay_segments(&listed, &numbers) {
            Ok(()) => break recovery,
            // Treat the segment as deleted: a later footer has the state, and the check below finds the logs that need it.
            Err(OpenError::Halt(Halt::Corrupt(why)))
                if depth == Depth::Headers && numbers.last() > Some(&(recovery.current + 1)) =>
            {
                listed.add_gaps(&[Gap::new(&rebuild_header(files, recovery.current), recovery.current)]);
                skipped = format!(" ({why})");
            }
            Err(error) => return Err(error),
        }
    };

    let damaged = cold::recover(files, &cold, depth, &mut replay.partitions)?;
    let mut unreadable = BTreeMap::new();
    for (partition, error) in replay.check(files, &listed) {
        let dir = files.segments.dir();
        let what = match error {
            ReplayError::Io(error) => return Err(io_error("cannot read", dir)(error)),
            ReplayError::Invalid(what) => format!("a file in {}/ is missing or damaged: {what}", dir.display()),
        };
        if depth != Depth::Headers {
            return Err(damaged.unwrap_or_else(|| OpenError::Halt(Halt::Corrupt(what + "; nothing was changed"))));
        }
        unreadable.insert(partition, what + &skipped);
    }

    Ok(RecoveredWal { replay, manifest, mark, newest, deleted, cold, listed, lost, unreadable })
}

/// The header of the segment after `number`. If that segment was deleted, the manifest has what its header said.
pub(super) fn successor(files: Files<'_>, manifest: &Manifest, number: u64) -> Result<SegmentHeader, OpenError> {
    let Some(gap) = manifest.gap_of(number + 1) else { return read_header(files, number + 1) };
    let at = |offset| Position { segment: number, offset };
    Ok(SegmentHeader {
        cluster: files.cluster,
        node: files.node,
        number: number + 1,
        first_sequence: gap.previous_sequence.saturating_add(1),
        previous: Mark { at: at(gap.previous_end), sequence: gap.previous_sequence },
        footer: at(gap.previous_footer),
        // No frames follow that could need the links.
        links: Links::default(),
    })
}

/// Reads the header of a segment, and checks that it belongs to this file.
fn read_header(files: Files<'_>, number: u64) -> Result<SegmentHeader, OpenError> {
    let path = files.segments.path(number);
    files.segments.reader(number).map_err(io_error("cannot open", &path))?;
    let header = files.segments.header(number).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => corrupt(&path, 0, "the file is shorter than a segment header"),
        _ => io_error("cannot read", &path)(error),
    })?;
    let header = header.map_err(|error| match error {
        SegmentHeaderError::Damaged => corrupt(&path, 0, "the segment header does not verify"),
        SegmentHeaderError::Version(version) => OpenError::Halt(Halt::UnknownEntry(format!(
            "{}: segment format version {version}, which this build does not know",
            path.display()
        ))),
        SegmentHeaderError::Reserved => OpenError::Halt(Halt::UnknownEntry(format!(
            "{}: the segment header uses reserved bytes, which this build does not know",
            path.display()
        ))),
    })?;

    if (header.cluster, header.node) != (files.cluster, files.node) {
        return Err(OpenError::Halt(Halt::WrongIdentity(format!(
            "{} was written by node {} of cluster {}, this is node {} of cluster {}",
            path.display(),
            header.node,
            header.cluster,
            files.node,
            files.cluster
        ))));
    }
    if header.number != number {
        let what = format!("this is segment {}: a file was renamed or overwritten", header.number);
        return Err(corrupt(&path, 0, &what));
    }
    Ok(header)
}

/// The numbers of the files in the directory of a WAL, ascending.
#[derive(Default)]
struct FileNumbers {
    segments: Vec<u64>,
    cold: Vec<u64>,
}

fn file_numbers(segments: &Segments) -> Result<FileNumbers, OpenError> {
    let dir = segments.dir();
    if !segments.disk().exists(dir).map_err(io_error("cannot look for", dir))? {
        return Ok(FileNumbers::default());
    }

    let names = segments.disk().list(dir).map_err(io_error("cannot list", dir))?;
    let mut numbers = FileNumbers::default();
    // The names are sorted, and their numbers have the same length.
    for file in names.iter().filter_map(|name| FileId::parse(name)) {
        match file {
            FileId::Segment(number) => numbers.segments.push(number),
            FileId::Cold(number) => numbers.cold.push(number),
        }
    }
    Ok(numbers)
}

struct Recovery<'a> {
    files: Files<'a>,
    depth: Depth,
    /// The segment that is being replayed.
    current: u64,
    replay: Replay,
    mark: Mark,
    newest: Option<NewestSegment>,
    lost: Option<LostFrames>,
}

/// The end of a sealed segment, according to the header of the next one.
pub(super) struct SealedSegment {
    range: FrameRange,
    /// Position of the footer's batch.
    footer: Position,
    /// Whether the footer is the last batch of this segment, and not the first one of the next.
    last: bool,
}

impl SealedSegment {
    /// Finds the end and the footer of a segment in the header of the next one. `None` if the header contradicts the
    /// segment.
    pub(super) fn new(number: u64, first_sequence: u64, next: &SegmentHeader) -> Option<SealedSegment> {
        let end = next.previous;
        let footer = next.footer;
        if end.at.segment != number || end.at.offset < SEGMENT_HEADER_LEN {
            return None;
        }

        let (end_of_frames, footer_frames) = match footer {
            Position { segment, offset }
                if segment == number && offset >= SEGMENT_HEADER_LEN && offset < end.at.offset =>
            {
                (offset, FOOTER_FRAMES)
            }
            Position { segment, offset: SEGMENT_HEADER_LEN } if segment == next.number => (end.at.offset, 0),
            _ => return None,
        };

        let range = FrameRange {
            segment: number,
            end: end_of_frames,
            first_sequence,
            last_sequence: end.sequence.checked_sub(footer_frames)?,
        };
        let last = footer_frames > 0;
        (range.last_sequence.checked_add(1)? >= range.first_sequence).then_some(SealedSegment { range, footer, last })
    }

    /// Reads the directory of the footer.
    pub(super) fn read_footer(&self, files: Files<'_>, next: &SegmentHeader) -> Result<ScannedFooter, ScanError> {
        let at = self.footer;
        let file = files.segments.reader(at.segment)?;
        let origin = Origin { cluster: files.cluster, node: files.node, segment: at.segment };

        if at.segment == next.number {
            // A footer in the newest segment may be torn, and would then be cut. So all of it must verify before
            // anything relies on it.
            Scan::at(&*file, origin, at.offset, next.first_sequence, FOOTER_WINDOW)?.next_batch()?;
            return Scan::footer(&*file, origin, at.offset, next.first_sequence);
        }
        Scan::footer(&*file, origin, at.offset, next.previous.sequence.saturating_sub(FOOTER_FRAMES - 1))
    }
}

impl<'a> Recovery<'a> {
    fn new(files: Files<'a>, depth: Depth) -> Self {
        let mut replay = Replay::new();
        replay.checks_purges = depth != Depth::Headers;
        Recovery { files, depth, current: 0, replay, mark: Mark::default(), newest: None, lost: None }
    }

    /// Replays the listed segments. `numbers`: those that have a file, ascending.
    fn replay_segments(&mut self, listed: &Manifest, numbers: &[u64]) -> Result<(), OpenError> {
        let files = self.files;
        let highest = numbers.last().copied().unwrap_or(0);
        if let Some(missing) = listed.segments(highest).find(|number| numbers.binary_search(number).is_err()) {
            self.current = missing;
            return Err(OpenError::Halt(Halt::Corrupt(format!(
                "{} is missing, and this node cannot start without it: put the file back; nothing was changed",
                files.segments.path(missing).display()
            ))));
        }

        let mut previous = Mark::default();
        let mut next: Option<SegmentHeader> = None;
        for number in listed.segments(highest) {
            self.current = number;
            let found = next.filter(|next| next.number == number);
            let found = found.map_or_else(|| read_header(files, number), Ok);
            let found = self.rebuild_if_corrupt(found, number, highest)?;
            let follows_gap = listed.gap_of(number - 1).is_some() && number != highest;
            match follows_gap {
                true => self.replay.skip_to(number),
                false => self.check_follows(number, &found, previous)?,
            }

            next = (number != highest)
                .then(|| self.rebuild_if_corrupt(successor(files, listed, number), number + 1, highest))
                .transpose()?;
            self.replay.first_sequence = found.first_sequence;
            let end = match &next {
                Some(next) => self.recover_sealed(number, next, follows_gap)?,
                None => self.recover_newest(number, found.footer)?,
            };
            previous = Mark { at: Position { segment: number, offset: end }, sequence: self.replay.sequence - 1 };
        }
        Ok(())
    }

    /// With [`Depth::Headers`], replaces the corrupt header of segment `number` by a rebuilt one. `highest` is the number
    /// of the newest segment.
    fn rebuild_if_corrupt(
        &self,
        header: Result<SegmentHeader, OpenError>,
        number: u64,
        highest: u64,
    ) -> Result<SegmentHeader, OpenError> {
        match header {
            // Without a first frame, the newest segment may have lost any number of frames.
            Err(OpenError::Halt(Halt::Corrupt(_)))
                if self.depth == Depth::Headers && (number != highest || has_first_frame(self.files, number)) =>
            {
                Ok(rebuild_header(self.files, number))
            }
            header => header,
        }
    }

    /// Checks that the header of a segment continues the segments before it.
    fn check_follows(&self, number: u64, found: &SegmentHeader, previous: Mark) -> Result<(), OpenError> {
        let expected = SegmentHeader {
            cluster: self.files.cluster,
            node: self.files.node,
            number,
            first_sequence: self.replay.sequence,
            previous,
            footer: found.footer,
            links: self.replay.links(),
        };
        if *found == expected {
            return Ok(());
        }
        Err(corrupt(&self.files.segments.path(number), 0, "the segment header contradicts the segments before it"))
    }

    /// Recovers a sealed segment from its footer or its frames. Returns its end, which the header `next` states.
    fn recover_sealed(&mut self, number: u64, next: &SegmentHeader, follows_gap: bool) -> Result<u64, OpenError> {
        let path = self.files.segments.path(number);
        let sealed = SealedSegment::new(number, self.replay.first_sequence, next).ok_or_else(|| {
            corrupt(&self.files.segments.path(next.number), 0, "the segment header contradicts the segment before it")
        })?;

        if self.depth != Depth::Frames || follows_gap {
            let at = sealed.footer;
            match sealed.read_footer(self.files, next) {
                Ok(footer) => {
                    let restored = self.replay.restore(footer, sealed.range, sealed.last);
                    let holder = self.files.segments.path(at.segment);
                    restored.map_err(|mismatch| corrupt(&holder, at.offset, &mismatch.to_string()))?;
                    return Ok(next.previous.at.offset);
                }
                Err(ScanError::Damage { offset, what }) if !follows_gap => tracing::warn!(
                    segment = %path.display(), offset, what,
                    "the footer of the segment does not verify; reading its frames instead"
                ),
                Err(stop) => return Err(stop_error(&self.files.segments.path(at.segment), stop)),
            }
        }

        self.replay_frames(number, next, &sealed)
    }

    /// Replays the frames of a sealed segment. Returns its end.
    fn replay_frames(&mut self, number: u64, next: &SegmentHeader, sealed: &SealedSegment) -> Result<u64, OpenError> {
        let path = self.files.segments.path(number);
        let file = self.files.segments.reader(number).map_err(io_error("cannot open", &path))?;
        let mut scan =
            Scan::new(&*file, self.origin(number), self.replay.sequence).map_err(io_error("cannot read", &path))?;
        if self.depth == Depth::Headers {
            scan.unverified_below = sealed.range.end;
        }

        while scan.offset() < sealed.range.end {
            let batch = scan.next_batch().map_err(|stop| stop_error(&path, stop))?;
            self.replay_batch(&path, number, batch)?;
        }

        if sealed.last {
            match scan.next_batch() {
                Ok(batch) => self.replay_batch(&path, number, batch)?,
                Err(ScanError::Damage { offset, what }) => {
                    tracing::warn!(
                        segment = %path.display(), offset, what,
                        "the footer of the segment does not verify; all its other frames do"
                    );
                    self.replay.sequence += FOOTER_FRAMES;
                    self.replay.set_links(next.links);
                    self.replay.seal();
                    self.replay.carried = None;
                    self.replay.next_footer = FooterLink::Chain;
                    return Ok(next.previous.at.offset);
                }
                Err(stop) => return Err(stop_error(&path, stop)),
            }
        }

        let carried = !sealed.last;
        self.replay.carried = carried.then(|| self.replay.footer(sealed.range));
        self.replay.seal();
        self.replay.next_footer = if carried { FooterLink::Any } else { FooterLink::Chain };
        Ok(scan.offset())
    }

    /// Replays the newest segment as far as it verifies, and checks that the rest is only a torn write. Returns its
    /// end.
    fn recover_newest(&mut self, number: u64, footer_before: Position) -> Result<u64, OpenError> {
        let path = self.files.segments.path(number);
        let file = self.files.segments.reader(number).map_err(io_error("cannot open", &path))?;
        let mut scan =
            Scan::new(&*file, self.origin(number), self.replay.sequence).map_err(io_error("cannot read", &path))?;

        let mut durable = Mark::default();
        if self.depth == Depth::Headers {
            let mark = scan.rest().map_err(io_error("cannot read", &path))?.mark;
            durable = mark.filter(|mark| mark.at.segment == number).unwrap_or_default();
            scan.unverified_below = durable.at.offset;
        }

        let mut closed = false;
        let mut footer = None;
        let damage = loop {
            let begin = scan.offset();
            match scan.next_batch() {
                Ok(batch) => {
                    closed =
                        batch.frames.len() == 1 && batch.header.mark.at == Position { segment: number, offset: begin };
                    footer = batch.is_footer_of(number).then_some(begin);
                    // The last mark is the highest one, because marks never decrease.
                    self.mark = batch.header.mark;
                    self.replay_batch(&path, number, batch)?;
                }
                Err(ScanError::Damage { offset, .. }) if begin < durable.at.offset => {
                    let lost = self.lost.insert(LostFrames { segment: number, offset, count: 0 });
                    while let Some(frame) = scan.next_intact_frame(durable).map_err(io_error("cannot read", &path))? {
                        lost.replay(&mut self.replay, &frame);
                    }
                }
                Err(ScanError::Damage { offset, what }) => break corrupt(&path, offset, &what),
                Err(stop) => return Err(stop_error(&path, stop)),
            }
        };
        self.lost.iter().for_each(|lost| lost.finish(&mut self.replay));

        let end = scan.offset();
        // The footer at the start was durable before the file got its name, so it cannot be torn.
        if end == SEGMENT_HEADER_LEN && footer_before.segment == number {
            return Err(damage);
        }
        let rest = scan.rest().map_err(io_error("cannot read", &path))?;
        if rest.mark.is_some_and(|mark| mark.at > Position { segment: number, offset: end }) {
            return Err(damage);
        }
        self.newest = Some(NewestSegment { number, end, len: scan.file_len(), closed: closed && rest.zeros, footer });
        Ok(end)
    }

    fn replay_batch(&mut self, path: &Path, segment: u64, batch: Batch) -> Result<(), OpenError> {
        for frame in batch.frames {
            if let Some(lost) = &mut self.lost {
                lost.replay(&mut self.replay, &frame);
                continue;
            }
            self.replay.frame(self.files, segment, &frame).map_err(|error| match error {
                ReplayError::Invalid(what) => corrupt(path, frame.offset, &what),
                ReplayError::Io(error) => io_error("cannot read", self.files.segments.dir())(error),
            })?;
        }
        Ok(())
    }

    fn origin(&self, segment: u64) -> Origin {
        Origin { cluster: self.files.cluster, node: self.files.node, segment }
    }
}

/// The error for a file that cannot be read and must not be cut.
pub(super) fn stop_error(path: &Path, stop: ScanError) -> OpenError {
    let at = |offset: u64, what: String| format!("{} at byte {offset}: {what}", path.display());
    match stop {
        ScanError::Damage { offset, what } => corrupt(path, offset, &what),
        ScanError::Foreign { offset, what } => OpenError::Halt(Halt::WrongIdentity(at(offset, what))),
        ScanError::Unknown { offset, what } => OpenError::Halt(Halt::UnknownEntry(at(offset, what))),
        ScanError::Io(error) => io_error("cannot read", path)(error),
    }
}

fn corrupt(path: &Path, offset: u64, what: &str) -> OpenError {
    OpenError::Halt(Halt::Corrupt(format!("{} at byte {offset}: {what}; nothing was changed", path.display())))
}

pub(crate) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { what, path: path.to_path_buf(), source }
}

pub(crate) fn disk_failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |error| OpenError::Halt(Halt::DiskFailed(format!("cannot {what} {}: {error}", path.display())))
}
