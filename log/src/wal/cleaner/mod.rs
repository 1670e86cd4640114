//! The cleaner frees the space of entries that have left their logs. It has a thread of its own, so that no work of the
//! writer grows with the number of files.
//!
//! ```text
//!   survey ──▶ deletion ──────────▶ policy ──────────────▶ relocation ──▶ next round
//!   live bytes   removes files        chooses files with     copies their live
//!   per file     without live bytes   much garbage           entries to cold files
//! ```
//!
//! An entry is *live* while it is in its log. All other bytes of a file are *garbage*. Some garbage has a deadline: see
//! `erasure`. A *cold file* has committed entries of one partition that were copied out of older files. An *extent* is the run
//! of entries that one partition has in one file.
//!
//! **Invariant**: only the cleaner removes files from an open WAL. So what it has surveyed stays readable.
//! **Invariant** (R15): a failed write or sync halts the node. A lack of space, or a failed read, only delays the work.
mod deletion;

mod erasure;

mod policy;

mod relocation;

use self::{
    erasure::VacatedFile,
    policy::{FileUsage, Policy},
};
use super::{
    Space, WalOptions,
    cold::ColdHeader,
    index::Extent,
    memory::Core,
    read::Reader,
    replay::Files,
    segment::FileId,
    supply::{SpaceRequest, pause},
    writer::Shared,
};
use crate::{
    halt::Halt,
    id::PartitionId,
    world::{self, Instant},
};
use std::{collections::BTreeMap, future, io, mem, ops::Range, pin::pin, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// Time between two rounds if nothing wakes the cleaner.
const INTERVAL: Duration = Duration::from_secs(1);
/// Minimum pause after a round, as a multiple of the time of its survey.
const IDLE_FACTOR: u32 = 10;
/// Time for which a file is left alone after a failed relocation, so that it does not hold up the others.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The files that the cleaner may change: all but the two newest segments.
type Survey = BTreeMap<FileId, FileUsage>;

/// The cleaner of a WAL.
pub(super) struct Cleaner {
    shared: Arc<Shared>,
    options: WalOptions,
    /// Number of the last cold file that was found or begun.
    last_cold: u64,
    /// [`FileUsage::size`] of the files in the last survey.
    sizes: BTreeMap<FileId, u64>,
    /// The extents in the last survey that have lost entries. Their live bytes are cached here, because computing them needs
    /// the table of entry locations from disk.
    shortened: BTreeMap<(FileId, PartitionId), ShortenedExtent>,
    /// When the relocation of a file has failed.
    failed: BTreeMap<FileId, Instant>,
    /// The files with garbage of each partition.
    vacated: BTreeMap<PartitionId, BTreeMap<FileId, VacatedFile>>,
    /// In the last round, the disk had no space to copy the live entries of any file.
    lacks_space: bool,
    /// Kept until nothing is left to copy.
    space_request: Option<SpaceRequest>,
}

/// What is left of an extent that has lost entries.
struct ShortenedExtent {
    range: Range<u64>,
    live_bytes: u64,
}

impl Cleaner {
    pub(super) fn new(shared: Arc<Shared>, options: WalOptions) -> Self {
        let last_cold = shared.cold().last().copied().unwrap_or(0);
        let mut cleaner = Cleaner {
            shared,
            options,
            last_cold,
            sizes: [].into(),
            shortened: [].into(),
            failed: [].into(),
            vacated: [].into(),
            lacks_space: false,
            space_request: None,
        };
        cleaner.note_vacated(true);
        cleaner
    }

    /// Runs until the WAL is closed, or the disk fails.
    pub(super) async fn run(mut self, ended: oneshot::Sender<()>) {
        while !self.shared.queue.is_closed() {
            let began = Instant::now();
            let survey = self.survey();
            let rest = began.elapsed() * IDLE_FACTOR;

            match self.clean(survey).await {
                Ok(true) => {}
                Ok(false) => self.wait(rest).await,
                Err(error) => {
                    self.shared
                        .halter
                        .halt(Halt::DiskFailed(format!("{}: {error}", self.shared.segments.dir().display())));
                    break;
                }
            }
        }
        let _ = ended.send(());
    }

    /// Waits until the writer reports a change, or for [`INTERVAL`]. Unless the WAL is closed, waits at least for `rest`.
    async fn wait(&self, rest: Duration) {
        let began = Instant::now();
        let mut timer = pin!(async {
            if !pause(INTERVAL.max(rest)).await {
                future::pending::<()>().await;
            }
        });
        let mut woken = pin!(async {
            self.shared.wake_cleaner.notified().await;
            while began.elapsed() < rest && !self.shared.queue.is_closed() {
                self.shared.wake_cleaner.notified().await;
            }
        });
        world::select2(&mut woken, &mut timer).await;
    }

    /// One round. Returns whether entries were relocated, so that the next round has files to delete.
    async fn clean(&mut self, mut survey: Survey) -> io::Result<bool> {
        self.delete_unused(&mut survey).await?;
        self.shared.stats().garbage_bytes = survey.values().map(FileUsage::garbage).sum();

        self.mark_obstacles(&mut survey);
        self.mark_expired(&mut survey);

        let Shared { segments, supply, .. } = &*self.shared;
        let policy = Policy {
            segment_bytes: self.options.segment_bytes,
            free: segments.disk().free_bytes(segments.dir()).unwrap_or(0),
            is_low: supply.space() != Space::Plenty,
        };
        let chosen = policy.choose(&survey);
        let would_choose = |free| policy.is_low && !Policy { free, ..policy }.choose(&survey).is_empty();
        self.lacks_space = chosen.is_empty() && would_choose(u64::MAX);
        if chosen.is_empty() {
            let attainable = policy.free + supply.preallocated_bytes();
            if would_choose(attainable) {
                self.space_request = Some(supply.request_space(attainable));
            } else if self.failed.is_empty() && self.space_request.take().is_some() {
                supply.wake();
            }
            return Ok(false);
        }

        let mut copied = 0;
        for core in self.partitions() {
            let before = copied;
            copied += self.relocate(&core, &chosen, policy).await?;
            // If many partitions merge their cold files at once, a round is long.
            if copied / policy.segment_bytes > before / policy.segment_bytes {
                let mut survey = self.survey();
                self.delete_unused(&mut survey).await?;
            }
        }
        Ok(copied > 0)
    }

    /// Finds out how much of each file is live.
    fn survey(&mut self) -> Survey {
        // Read this first, because all partitions have sealed a segment before the next one is counted.
        let newest = self.shared.stats().segment;
        let is_old = |file: &FileId| !matches!(file, FileId::Segment(number) if number + 1 >= newest);
        let size = |file: FileId| (file, self.sizes.get(&file).copied().or_else(|| self.read_size(file)));
        let sizes: Vec<_> = self.shared.files().into_iter().filter(is_old).map(size).collect();
        self.sizes = sizes.iter().filter_map(|(file, size)| Some((*file, (*size)?))).collect();

        self.failed.retain(|_, at| at.elapsed() < RETRY_AFTER);
        let usage = |(file, size): (FileId, Option<u64>)| {
            let is_blocked = self.failed.contains_key(&file);
            (file, FileUsage { size: size.unwrap_or(0), is_blocked, ..FileUsage::default() })
        };
        let mut survey: Survey = sizes.into_iter().map(usage).collect();

        let mut known = mem::take(&mut self.shortened);
        for core in self.partitions() {
            let state = core.lock();
            let extents = state.durable().index.extents().clone();
            let committed = state.committed_end();
            drop(state);
            for extent in extents {
                let Some(usage) = survey.get_mut(&extent.file) else { continue };
                usage.is_blocked |= extent.range.end > committed;
                let known = known.remove(&(extent.file, core.id())).filter(|known| known.range == extent.range);
                usage.live += self.live_bytes(core.id(), &extent, known.map(|known| known.live_bytes)).max(1);
            }
        }
        survey
    }

    fn read_size(&self, file: FileId) -> Option<u64> {
        match file {
            FileId::Segment(_) => self.shared.segments.reader(file).and_then(|file| file.len()).ok(),
            FileId::Cold(number) => ColdHeader::read(self.files(), number).ok().map(|header| header.table.bytes),
        }
    }

    /// Length of the frames of an extent. `known` is the result of the last survey.
    fn live_bytes(&mut self, partition: PartitionId, extent: &Extent, known: Option<u64>) -> u64 {
        if let Some(whole) = extent.whole_table() {
            return whole.bytes;
        }

        let read = || Some(Reader { files: self.files(), partition }.table(extent).ok()?.frame_bytes(&extent.range));
        let Some(bytes) = known.or_else(read) else { return extent.max_bytes() };
        let shortened = ShortenedExtent { range: extent.range.clone(), live_bytes: bytes };
        self.shortened.insert((extent.file, partition), shortened);
        bytes
    }

    fn partitions(&self) -> Vec<Arc<Core>> {
        self.shared.partitions().values().cloned().collect()
    }

    fn files(&self) -> Files<'_> {
        self.shared.owned_by(&self.options)
    }
}
