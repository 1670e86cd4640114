//! Preallocated files: the next segment (the *spare*), and a reserve that is deleted when the disk has no other space.
//!
//! ```text
//!   supplier (own thread) ──creates──▶ DIR/wal/spare, DIR/wal/reserve ──▶ measures: Plenty, Low, Full
//!                                          │             │
//!   writer, at a rotation ◀──takes─────────┘             │ deleted, if there is no space for a segment
//!                         ◀──────────────────────────────┘
//! ```
//!
//! Creating a segment takes an allocation and two syncs. So a thread of its own does it, never the writer between a
//! batch and its sync. To take the spare, the writer writes its header, renames it and syncs the directory. Without a
//! spare the writer creates a segment itself, a smaller one if needed.
//!
//! Freeing space needs space: a purge first writes a checkpoint, and the cleaner first copies the remaining entries of a file.
//! So a segment never takes more than half of what is free. If other programs take the rest, the reserve and then the spare are
//! given up. The reserve is created again as soon as that work is done, even on a disk that stays full: other programs can take free
//! space, but not a file.
//!
//! **Invariant** (R15, R66): a lack of space is not a failure while a file has only its temporary name: it has no acknowledged
//! data and is removed. Any other error, and any error from the rename on, is a failure of the disk.
//! **Invariant** (R2): a spare becomes a segment only if its first block is all zeros. A power cut during a rename can leave
//! one file named both as the spare and as a segment, and this check keeps it from being used twice.
use super::{
    segment::{SEGMENT_HEADER_LEN, SegmentHeader, Segments},
    space::{Gauge, Preallocation, Space, Thresholds, next_space},
    writer::Shared,
};
use crate::{
    halt::Halt,
    world::{self, Disk, DiskFile},
};
use std::{
    future, io,
    path::Path,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// Time between two checks of the disk, and between two attempts of a writer that waits for space.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

const SPARE: &str = "spare";
const RESERVE: &str = "reserve";
/// Minimum length of a segment in bytes: enough for a vote and a mark.
const MIN_SEGMENT_LEN: u64 = 2 * SEGMENT_HEADER_LEN;

/// On a full disk, 1/8 of the segment is kept for votes, marks, trims and the cluster map.
pub(super) const VOTE_RESERVE_DIVISOR: u64 = 8;

/// Work that frees space may write until only one part in this many of the low threshold is free.
const HEADROOM_DIVISOR: u64 = 4;
/// A short segment has one part in this many of the usual length.
const SHORT_SEGMENT_DIVISOR: u64 = 16;

/// Options of preallocation and of the check for free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupplyOptions {
    /// Length of the emergency reserve in bytes; 0 for none.
    pub reserve_bytes: u64,
    /// Writes of clients are refused below this share of the file system, and in any case below two segments plus the
    /// space for checkpoints.
    pub min_free_percent: u8,
}

/// Free space and its thresholds, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Whether clients may write.
    pub space: Space,
    /// Free space in the file system of the data directory.
    pub free: u64,
    /// Size of that file system.
    pub total: u64,
    /// Writes of clients are refused below this.
    pub low: u64,
    /// Once refused, they are accepted again when this much is free.
    pub resume: u64,
}

/// A segment that was just created.
pub(crate) struct NewSegment {
    pub file: Box<dyn DiskFile>,
    /// Length of the file in bytes.
    pub capacity: u64,
}

/// While this exists, the supplier does not take back the space that it has freed for [`Supply::request_space`].
#[must_use]
pub(crate) struct SpaceRequest {
    _bytes: Arc<u64>,
}

/// Manages the preallocated files of a WAL. Its writer and its supplier share it.
pub(crate) struct Supply {
    options: Option<SupplyOptions>,
    segment_bytes: u64,
    state: Mutex<State>,
    wake: Notify,
    /// Locked while the spare is taken or deleted.
    spare: Mutex<()>,
}

#[derive(Default)]
struct State {
    gauge: Gauge,
    space: Space,
    /// See [`Supply::request_space`].
    is_space_requested: bool,
    /// The free space that each [`SpaceRequest`] needs, in bytes.
    requests: Vec<Weak<u64>>,
    ended: bool,
}

/// Whether the error means that the disk or a quota is full.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl Supply {
    /// Without options, nothing is preallocated and free space is not checked.
    pub(crate) fn new(options: Option<SupplyOptions>, segment_bytes: u64) -> Self {
        Supply {
            options,
            segment_bytes: round_up(segment_bytes),
            state: Mutex::default(),
            wake: Notify::new(),
            spare: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the state")
    }

    pub(crate) fn space(&self) -> Space {
        self.state().space
    }

    /// Bytes of entries that fit into further segments, without the space that the cleaner needs.
    pub(super) fn room(&self) -> u64 {
        let State { gauge, space, .. } = *self.state();
        let in_spare = self.segment_bytes - self.segment_bytes / VOTE_RESERVE_DIVISOR;
        match space {
            Space::Full => 0,
            _ if self.options.is_none() => u64::MAX,
            _ => in_spare.max(gauge.free / 2),
        }
    }

    /// Size of the spare and the reserve, as far as they exist.
    pub(super) fn preallocated_bytes(&self) -> u64 {
        let Gauge { spare, reserve, .. } = self.state().gauge;
        let files = [(spare, self.segment_bytes), (reserve, self.options.map_or(0, |options| options.reserve_bytes))];
        files.into_iter().filter(|(state, _)| *state == Preallocation::Ready).map(|(_, bytes)| bytes).sum()
    }

    /// Asks the supplier to delete the reserve, or else the spare. Keep the result until the work that needs the space is done.
    /// Until then, a new file must leave `bytes` free, and at least the low threshold, which is enough for any purge.
    pub(super) fn request_space(&self, bytes: u64) -> SpaceRequest {
        let bytes = Arc::new(bytes);
        let mut state = self.state();
        state.requests.retain(|request| request.strong_count() > 0);
        state.requests.push(Arc::downgrade(&bytes));
        state.is_space_requested = true;
        drop(state);

        self.wake();
        SpaceRequest { _bytes: bytes }
    }

    /// The most that any request needs. `None` without requests.
    fn requested_bytes(&self) -> Option<u64> {
        self.state().requests.iter().filter_map(Weak::upgrade).map(|bytes| *bytes).max()
    }

    /// Whether there is space for writes that lead to deletions, even if clients are refused.
    pub(super) fn has_headroom(&self) -> bool {
        let Gauge { free, total, blocked, reserve, .. } = self.state().gauge;
        let Some(options) = self.options else { return !blocked };

        // The space of a deleted reserve is for the cleaner.
        let owed = if reserve == Preallocation::Ready { 0 } else { options.reserve_bytes };
        !blocked && free >= self.thresholds(total, 0).low / HEADROOM_DIVISOR + owed
    }

    /// Length of the next segment when the cleaner asks for a rotation before the current one is full. It is short if a segment
    /// of the usual length could leave the disk low on space.
    pub(super) fn early_segment_bytes(&self) -> u64 {
        let Gauge { free, total, spare, for_checkpoints, .. } = self.state().gauge;
        match self.options.is_none()
            || spare == Preallocation::Ready && free >= self.thresholds(total, for_checkpoints).resume
        {
            true => self.segment_bytes,
            false => round_up(self.segment_bytes / SHORT_SEGMENT_DIVISOR),
        }
    }

    pub(crate) fn report(&self) -> DiskSpace {
        let state = self.state();
        let Gauge { free, total, for_checkpoints, .. } = state.gauge;
        let Thresholds { low, resume } = self.thresholds(total, for_checkpoints);
        DiskSpace { space: state.space, free, total, low, resume }
    }

    fn thresholds(&self, total: u64, for_checkpoints: u64) -> Thresholds {
        let percent = self.options.map_or(0, |options| options.min_free_percent);
        Thresholds::new(total, percent, self.segment_bytes, for_checkpoints)
    }

    /// Raises the thresholds, so that clients leave this many bytes for checkpoints.
    pub(super) fn keep_free(&self, bytes: u64) {
        self.update(|gauge| gauge.for_checkpoints = bytes);
    }

    /// Changes the measured values and updates the state.
    fn update(&self, change: impl FnOnce(&mut Gauge)) {
        let mut state = self.state();
        change(&mut state.gauge);
        if self.options.is_none() {
            state.space = if state.gauge.blocked { Space::Full } else { Space::Plenty };
            return;
        }

        let space =
            next_space(state.space, &state.gauge, &self.thresholds(state.gauge.total, state.gauge.for_checkpoints));
        if space != state.space {
            let Gauge { free, total, .. } = state.gauge;
            match space {
                Space::Plenty => tracing::info!(free, total, "the disk has space again: accepting writes of clients"),
                _ => tracing::error!(?space, free, total, "the disk is low on space: refusing writes of clients"),
            }
        }
        state.space = space;
    }

    /// Checks the files of an earlier process and the free space. Must be called before the first segment is created.
    pub(crate) fn open(&self, segments: &Segments) -> io::Result<()> {
        let Some(options) = self.options else { return Ok(()) };
        let disk = segments.disk();
        let dir = segments.dir();
        let spare = check_file(disk, &dir.join(SPARE), |len| len == self.segment_bytes, true)?;
        let reserve = check_file(disk, &dir.join(RESERVE), |len| len >= options.reserve_bytes, false)?;

        let free = disk.free_bytes(dir)?;
        let total = disk.total_bytes(dir)?;
        self.update(|gauge| {
            *gauge = Gauge { free, total, spare, reserve, ..Gauge::default() };
            if options.reserve_bytes == 0 {
                gauge.reserve = Preallocation::Ready;
            }
        });
        Ok(())
    }

    /// Creates a segment with space for `need` bytes after its header. `first` is the part of these bytes that is already
    /// known. `wanted` replaces the usual length.
    ///
    /// Tries, in this order: the spare, a new file, a new file after deleting the reserve, and smaller files. Fails with
    /// an out-of-space error if none of them fits.
    pub(crate) fn new_segment(
        &self,
        segments: &Segments,
        header: &SegmentHeader,
        first: &[&[u8]],
        need: u64,
        wanted: Option<u64>,
    ) -> io::Result<NewSegment> {
        let least = round_up(SEGMENT_HEADER_LEN + need).max(MIN_SEGMENT_LEN);
        let usual = wanted.unwrap_or(self.segment_bytes).max(least);
        if usual == self.segment_bytes
            && let Some(file) = self.take_spare(segments, header, first)?
        {
            return Ok(NewSegment { file, capacity: usual });
        }

        let len = self.affordable_len(segments, least, usual);
        match segments.create(header, len, first) {
            Err(error) if is_out_of_space(&error) => self.release(segments)?,
            created => return created.map(|file| NewSegment { file, capacity: len }),
        }

        let mut len = self.affordable_len(segments, least, usual);
        loop {
            match segments.create(header, len, first) {
                Err(error) if is_out_of_space(&error) && len > least => len = round_up(len / 2).max(least),
                created => return created.map(|file| NewSegment { file, capacity: len }),
            }
        }
    }

    /// Extends a segment to `len` bytes. Deletes a preallocated file if that is needed.
    pub(super) fn grow(&self, segments: &Segments, segment: &dyn DiskFile, len: u64) -> io::Result<()> {
        match segment.allocate(len) {
            Err(error) if is_out_of_space(&error) => self.release(segments)?,
            grown => return grown,
        }
        segment.allocate(len)
    }

    /// Measures the free space, and returns half of it as the length of a segment, between `least` and `usual`.
    fn affordable_len(&self, segments: &Segments, least: u64, usual: u64) -> u64 {
        self.options.map_or(usual, |_| round_up(self.measure(segments).free / 2).clamp(least, usual))
    }

    /// Turns the spare into the segment of `header`. `None` if there is no usable spare.
    fn take_spare(
        &self,
        segments: &Segments,
        header: &SegmentHeader,
        first: &[&[u8]],
    ) -> io::Result<Option<Box<dyn DiskFile>>> {
        let _spare = self.spare.lock().expect("nothing panics while it holds the spare");
        if self.state().gauge.spare != Preallocation::Ready {
            return Ok(None);
        }

        let path = segments.dir().join(SPARE);
        let file = match segments.disk().open(&path) {
            // Somebody removed the file to free space.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.update(|gauge| gauge.spare = Preallocation::Missing);
                return Ok(None);
            }
            opened => opened?,
        };

        match fill_spare(&*file, header, first) {
            Ok(()) => segments.name(&path, header.number.into())?,
            // Overwriting needs space on a copy-on-write file system.
            Err(error) if is_out_of_space(&error) => {
                segments.disk().remove_file(&path)?;
                self.update(|gauge| gauge.spare = Preallocation::NoSpace);
                return Ok(None);
            }
            Err(error) => return Err(error),
        }

        // Only after the rename, because the supplier creates a new file with the same name.
        self.update(|gauge| gauge.spare = Preallocation::Missing);
        self.wake.notify_one();
        Ok(Some(file))
    }

    /// Whether this many bytes are free. Deletes a preallocated file if that is needed.
    pub(super) fn make_room(&self, segments: &Segments, bytes: u64) -> io::Result<bool> {
        let is_free = || bytes == 0 || self.measure(segments).free >= bytes;
        if !is_free() {
            self.release(segments)?;
        }
        Ok(is_free())
    }

    /// Deletes the reserve. Without one, deletes the spare.
    fn release(&self, segments: &Segments) -> io::Result<()> {
        if segments.disk().exists(&segments.dir().join(RESERVE))? {
            remove_preallocated(segments, RESERVE)?;
            self.update(|gauge| gauge.reserve = Preallocation::NoSpace);
            return Ok(());
        }
        // Somebody may have removed the reserve. If it still counted, the cleaner would ask for it without end.
        if self.options.is_some_and(|options| options.reserve_bytes > 0) {
            self.update(|gauge| gauge.reserve = Preallocation::NoSpace);
        }

        let _spare = self.spare.lock().expect("nothing panics while it holds the spare");
        if self.state().gauge.spare == Preallocation::Ready {
            remove_preallocated(segments, SPARE)?;
            self.update(|gauge| gauge.spare = Preallocation::NoSpace);
        }
        Ok(())
    }

    /// Wakes the supplier, so that it measures the free space now.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Whether the writer is waiting for space.
    pub(crate) fn is_blocked(&self) -> bool {
        self.state().gauge.blocked
    }

    /// Records whether the writer is waiting for space.
    pub(crate) fn set_blocked(&self, blocked: bool) {
        self.update(|gauge| gauge.blocked = blocked);
    }

    pub(crate) fn end(&self) {
        self.state().ended = true;
        self.wake.notify_one();
    }

    /// Deletes a preallocated file if space was requested since the last call. Returns whether it was.
    fn grant_request(&self, segments: &Segments) -> io::Result<bool> {
        let is_requested = std::mem::take(&mut self.state().is_space_requested);
        if is_requested {
            self.release(segments)?;
        }
        Ok(is_requested)
    }

    /// Measures the free space, and creates missing files.
    fn refill(&self, segments: &Segments, options: SupplyOptions) -> io::Result<()> {
        let gauge = self.measure(segments);
        if gauge.blocked {
            return Ok(());
        }

        // A file takes at most half of what is free. It must also leave what was requested.
        let low = self.thresholds(gauge.total, gauge.for_checkpoints).low;
        let requested = self.requested_bytes().map_or(0, |bytes| bytes.max(low));
        if gauge.spare != Preallocation::Ready {
            let usable = gauge.free.saturating_sub(requested.max(self.segment_bytes));
            let made = preallocate(segments, SPARE, self.segment_bytes, usable)?;
            self.update(|gauge| gauge.spare = made);
        }

        // A reserve may be larger than the low threshold, and must not raise it.
        let gauge = self.measure(segments);
        if gauge.reserve != Preallocation::Ready {
            let usable = gauge.free.saturating_sub(requested.max(options.reserve_bytes.min(low)));
            let made = preallocate(segments, RESERVE, options.reserve_bytes, usable)?;
            self.update(|gauge| gauge.reserve = made);
            self.measure(segments);
        }
        Ok(())
    }

    fn measure(&self, segments: &Segments) -> Gauge {
        let disk = segments.disk();
        let dir = segments.dir();
        match disk.free_bytes(dir).and_then(|free| Ok((free, disk.total_bytes(dir)?))) {
            Ok((free, total)) => self.update(|gauge| (gauge.free, gauge.total) = (free, total)),
            // Keep the last values. A write would report a real problem.
            Err(error) => tracing::warn!(%error, dir = %dir.display(), "cannot read the free space"),
        }
        self.state().gauge
    }
}

/// Runs the supplier until [`Supply::end`].
pub(crate) async fn run(shared: Arc<Shared>, ended: oneshot::Sender<()>) {
    let Shared { supply, segments, .. } = &*shared;
    while let Some(options) = supply.options.filter(|_| !supply.state().ended) {
        if let Err(error) = check(&shared, options) {
            shared.halter.halt(Halt::DiskFailed(format!("{}: {error}", segments.dir().display())));
            break;
        }

        let timer = async {
            if !pause(CHECK_INTERVAL).await {
                future::pending::<()>().await;
            }
        };
        world::select2(pin!(supply.wake.notified()), pin!(timer)).await;
    }
    let _ = ended.send(());
}

/// One round of the supplier.
fn check(shared: &Shared, options: SupplyOptions) -> io::Result<()> {
    let Shared { supply, segments, .. } = shared;
    let newest = shared.stats().segment;
    check_writable(segments, newest)?;

    if supply.grant_request(segments)? {
        // The sooner the cleaner uses the space, the less time other programs have to take it.
        shared.wake_cleaner.notify_one();
    }
    supply.refill(segments, options)
}

/// Waits for some time. Returns false if the runtime has ended, which the calling thread may outlive. For that
/// reason the timer runs in a task of its own.
pub(crate) async fn pause(time: Duration) -> bool {
    world::spawn(world::sleep(time)).await.is_ok()
}

/// Checks that the file system is not read-only, by opening a file for writing. So an idle node notices it, too.
fn check_writable(segments: &Segments, newest: u64) -> io::Result<()> {
    match segments.disk().open(&segments.path(newest)) {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Err(error),
        _ => Ok(()),
    }
}

/// Writes the header of a segment and its first batch, if there is one, to the spare, durably.
fn fill_spare(file: &dyn DiskFile, header: &SegmentHeader, first: &[&[u8]]) -> io::Result<()> {
    file.write_all_at(0, &[&header.encode()])?;
    file.sync_all()?;
    if first.is_empty() {
        return Ok(());
    }

    // Write the batch only after the header is durable. Otherwise a power cut could leave a spare that looks unused.
    file.write_all_at(SEGMENT_HEADER_LEN, first)?;
    file.sync_all()
}

/// Creates a file of zeros, which gets its name only when it is durable. `free` is the free space: without enough of
/// it, nothing is tried.
fn preallocate(segments: &Segments, name: &str, len: u64, free: u64) -> io::Result<Preallocation> {
    if free < len {
        return Ok(Preallocation::NoSpace);
    }

    let disk = segments.disk();
    let dir = segments.dir();
    let path = dir.join(name);
    let side = dir.join(format!("{name}.new"));
    match segments.complete(&side, len, &[]) {
        Ok(_) => {}
        Err(error) if is_out_of_space(&error) => return Ok(Preallocation::NoSpace),
        Err(error) => return Err(error),
    }

    disk.rename(&side, &path)?;
    disk.sync_dir(dir)?;
    Ok(Preallocation::Ready)
}

fn remove_preallocated(segments: &Segments, name: &str) -> io::Result<()> {
    tracing::error!(file = name, "the disk has no space left: deleting a preallocated file");
    match segments.disk().remove_file(&segments.dir().join(name)) {
        // Several threads may need the space.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    segments.disk().sync_dir(segments.dir())
}

/// Checks a preallocated file, and removes it if it is not usable.
fn check_file(
    disk: &dyn Disk,
    path: &Path,
    fits: impl FnOnce(u64) -> bool,
    must_be_unused: bool,
) -> io::Result<Preallocation> {
    if !disk.exists(path)? {
        return Ok(Preallocation::Missing);
    }

    let file = disk.open_read(path)?;
    let len = file.len()?;
    if fits(len) && (!must_be_unused || is_unused(&*file, len)) {
        return Ok(Preallocation::Ready);
    }

    disk.remove_file(path)?;
    Ok(Preallocation::Missing)
}

/// Whether a file of `len` bytes has only zeros in the place of a segment header.
fn is_unused(file: &dyn DiskFile, len: u64) -> bool {
    let mut header = [0; SEGMENT_HEADER_LEN as usize];
    len >= SEGMENT_HEADER_LEN && file.read_exact_at(0, &mut header).is_ok() && header.iter().all(|byte| *byte == 0)
}

/// Whether a file is a preallocated one whose creation a crash interrupted.
pub(crate) fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(".new").is_some_and(|name| name == SPARE || name == RESERVE)
}

fn round_up(len: u64) -> u64 {
    len.next_multiple_of(SEGMENT_HEADER_LEN)
}
