//! Copies the entries that are still in a log out of old files, so that these can be deleted. The copies go to *cold files*,
//! each with committed entries of one partition. An *extent* is the run of entries that a partition has in one file.
//!
//! **Invariant**: the order is: write under a temporary name, sync, read back, rename, sync the directory, change the index.
//! Only then does the cleaner see the old files as unused.
use super::{
    Cleaner,
    policy::{Action, Candidate, Policy},
};
use crate::{
    wal::{
        cold::ColdHeader,
        frame::{HEADER_LEN, log_hash},
        index::Extent,
        memory::{Core, HashLocation, ReadSource},
        read::Reader,
        segment::FileId,
        supply::is_out_of_space,
    },
    world::{DiskFile, Instant},
};
use std::{collections::BTreeSet, io};

/// Why a cold file was not written.
enum CopyError {
    /// The WAL is closed.
    Closed,
    /// Entries in this file cannot be read.
    Source(FileId, io::Error),
    /// There is no space for the new file, or it cannot be created or read. A later attempt may succeed.
    Target(io::Error),
    /// The disk has failed.
    Disk(io::Error),
}

impl CopyError {
    fn of_write(error: io::Error) -> Self {
        if is_out_of_space(&error) { CopyError::Target(error) } else { CopyError::Disk(error) }
    }
}

impl Cleaner {
    /// Relocates the entries that a partition has in the chosen files. Returns the bytes that were copied.
    pub(super) async fn relocate(&mut self, core: &Core, chosen: &BTreeSet<FileId>, policy: Policy) -> io::Result<u64> {
        let mut copied = 0;
        for (mut header, sources) in self.plan(core, chosen, policy) {
            let (failed, error) = match self.write_cold(&mut header, &sources).await {
                Ok(()) => {
                    self.shared.cold().insert(header.file().number());
                    core.lock().relocate(&header);
                    self.shared.stats().relocated_bytes += header.table.bytes;
                    copied += header.table.bytes;
                    continue;
                }
                Err(CopyError::Closed) => break,
                Err(CopyError::Disk(error)) => return Err(error),
                Err(CopyError::Source(file, error)) => {
                    self.shared.damage.report(&error);
                    (vec![file], error)
                }
                Err(CopyError::Target(error)) => (sources.iter().map(|source| source.file).collect(), error),
            };

            if is_out_of_space(&error) {
                let needed = sources.iter().map(Extent::max_bytes).sum();
                self.space_request = Some(self.shared.supply.request_space(needed));
            }
            tracing::warn!(partition = %core.id(), %error, "cannot copy entries out of an old file, retrying later");
            self.failed.extend(failed.into_iter().map(|file| (file, Instant::now())));
        }
        Ok(copied)
    }

    /// The cold files to write for a partition, each with its sources. From now on their entries cannot be truncated.
    fn plan(&mut self, core: &Core, chosen: &BTreeSet<FileId>, policy: Policy) -> Vec<(ColdHeader, Vec<Extent>)> {
        let mut state = core.lock();
        let committed_end = state.committed_end();
        let extents = state.durable().index.extents().iter();
        let candidates: Vec<_> = extents.map(|extent| self.classify(extent, committed_end, chosen)).collect();

        let mut planned = Vec::new();
        for group in policy.group(&candidates) {
            let durable = state.durable();
            let sources: Vec<Extent> = durable.index.extents().range(group).cloned().collect();
            let range = sources[0].range.start..sources[sources.len() - 1].range.end;
            self.last_cold += 1;
            let header = ColdHeader::new(self.last_cold, core.id(), durable.resets, range.clone(), &durable.log.terms);
            state.forbid_truncation_below(range.end);
            planned.push((header, sources));
        }
        planned
    }

    /// Decides what this round may do with an extent.
    fn classify(&self, extent: &Extent, committed_end: u64, chosen: &BTreeSet<FileId>) -> Candidate {
        let action = match extent.file {
            file if extent.range.end > committed_end || self.failed.contains_key(&file) => Action::Keep,
            file if chosen.contains(&file) => Action::Copy,
            FileId::Cold(_) => Action::MayMerge,
            FileId::Segment(_) => Action::Keep,
        };
        Candidate { action, bytes: extent.max_bytes() }
    }

    /// Writes a cold file durably, or leaves nothing behind.
    async fn write_cold(&self, header: &mut ColdHeader, sources: &[Extent]) -> Result<(), CopyError> {
        let segments = &self.shared.segments;
        let side = segments.side_path(header.file());
        let file = segments.disk().create_new(&side).map_err(CopyError::Target)?;

        if let Err(error) = self.copy(&*file, header, sources).await {
            // If this fails, too, the next start removes the file.
            let _ = segments.disk().remove_file(&side);
            return Err(error);
        }
        segments.name(&side, header.file()).map_err(CopyError::Disk)
    }

    async fn copy(&self, file: &dyn DiskFile, header: &mut ColdHeader, sources: &[Extent]) -> Result<(), CopyError> {
        let files = self.files();
        let reader = Reader { files, partition: header.partition };
        let step = self.options.commit_bytes;

        let mut table = Vec::new();
        let mut frames = Vec::new();
        let mut hash = None;
        for source in sources {
            let unreadable = |error| CopyError::Source(source.file, error);
            let stored_hash = |index| reader.hash(HashLocation::Sealed(source.clone()), index).map_err(unreadable);
            let mut rest = source.range.clone();
            while !rest.is_empty() {
                if self.shared.queue.is_closed() {
                    return Err(CopyError::Closed);
                }

                // Sync in steps, so that a sync of the writer never waits for much more than one of its own batches.
                if frames.len() as u64 >= step {
                    write_verified(file, &[(header.end() - frames.len() as u64, &frames)]).await?;
                    frames.clear();
                }

                let part = rest.start..rest.end.min(rest.start + step.div_ceil(HEADER_LEN as u64));
                let located = ReadSource::Sealed(source.clone(), part.clone(), header.terms.part(part));
                for entry in reader.entries(vec![located], step).map_err(unreadable)? {
                    let next = hash.map(|before| Ok(log_hash(&before, entry.id.index, entry.id.term, entry.crc)));
                    let next = next.unwrap_or_else(|| stored_hash(entry.id.index))?;
                    header.add(files, &entry, next, &mut table, &mut frames);
                    hash = Some(next);
                    rest.start += 1;
                }
            }

            if hash != Some(stored_hash(rest.end - 1)?) {
                let path = files.segments.path(source.file);
                let what = format!("{}: the log hash of partition {} does not match", path.display(), header.partition);
                return Err(unreadable(io::Error::new(io::ErrorKind::InvalidData, what)));
            }
        }

        let head = [header.encode(files), table].concat();
        write_verified(file, &[(0, &head), (header.end() - frames.len() as u64, &frames)]).await
    }
}

/// Writes parts of a file at their offsets, syncs them and reads them back.
async fn write_verified(file: &dyn DiskFile, parts: &[(u64, &[u8])]) -> Result<(), CopyError> {
    for (offset, bytes) in parts {
        file.write_all_at(*offset, &[bytes]).map_err(CopyError::of_write)?;
    }
    file.sync_data().await.map_err(CopyError::of_write)?;
    for (offset, bytes) in parts {
        file.evict(*offset, bytes.len() as u64);
        let mut found = vec![0; bytes.len()];
        file.read_exact_at(*offset, &mut found).map_err(CopyError::Target)?;
        if found != *bytes {
            return Err(CopyError::Target(io::Error::other("the disk returns other bytes than were written")));
        }
    }
    Ok(())
}
