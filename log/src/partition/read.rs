//! Reads of applied records on this replica, with the requested consistency.
//!
//! Reads see offsets from the *start*, below which retention has *trimmed* the records, up to the applied offset. Entries come from the
//! Raft log, or from its *archive*: a file with the entries that are kept up to the *base*, the checkpoint after which a purged log
//! begins. A field or variable `base` of type `Offset` is something else: the offset of a batch's first record.
use super::{
    AppliedState, Core, Partition, PlacedBatch, ReadResult,
    checkpoint::{ArchivedEntry, Base},
    fold::LogPosition,
};
use crate::{
    batch::{Batch, BatchError},
    error::LogError,
    id::{LogId, NodeId, Offset, Term},
    raft,
    rounds::begin_round,
    topic::check_not_people,
    world::{self, Instant},
};
use bytes::Bytes;
use corduroy_proto::{
    Consistency, NewRecord, Record,
    v1::{self as pb, peer_request, peer_response, read_index_response::Outcome},
};
use openraft::{
    EntryPayload, LinearizerOption,
    error::{LinearizableReadError, RaftError},
};
use std::{iter::successors, ops::Range, sync::Arc, time::Duration};

/// Approximate bytes of entries to read at once.
pub(super) const READ_CHUNK: u64 = 256 << 10;
/// The first chunk of a page has this many bytes for each record that fits into it.
const BYTES_PER_RECORD: u64 = 256;
/// A reader that begins with few bytes reads this many times more at each step.
pub(super) const GROWTH: u64 = 4;
/// Pause between attempts to find a leader.
const LEADER_POLL: Duration = Duration::from_millis(10);

impl Partition {
    /// Reads records from `offset` on: at least one if there is one, about `max_bytes` of [`Record::page_bytes`], and `max_records` at
    /// most. The result is empty if there is no record at `offset` yet.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] if `offset` is past the end; [`LogError::Trimmed`] if it is before the start;
    /// [`LogError::Unavailable`] or [`LogError::NotLeader`] if the consistency cannot be ensured in time.
    pub async fn read(
        &self,
        offset: Offset,
        max_bytes: u64,
        max_records: u32,
        consistency: Consistency,
    ) -> Result<ReadResult, LogError> {
        self.core.await_consistency(consistency).await?;
        let end = self.core.applied.end();
        if offset > end {
            return Err(LogError::OffsetOutOfRange { partition: self.name(), offset, end });
        }

        let page = Page::new(offset, max_bytes, max_records as usize);
        let records = self.core.read_applied(page, None, end).await?.records;
        Ok(ReadResult { records, start: self.core.applied.start().min(offset), end })
    }

    /// The offsets that can be read: from the first one that is still stored, up to the end.
    pub async fn offsets(&self, consistency: Consistency) -> Result<Range<Offset>, LogError> {
        self.core.await_consistency(consistency).await?;
        Ok(self.core.bounds())
    }

    /// Tells a follower how far it must have applied the log before it may serve a linearizable read.
    pub(crate) async fn answer_read_index(&self) -> pb::ReadIndexResponse {
        let outcome = match self.core.read_index_as_leader().await {
            Ok(id) => Outcome::LogId(raft::log_id_to_wire(id)),
            Err(ReadIndexError::NotLeader(leader)) => Outcome::NotLeader(leader.unwrap_or(0)),
            Err(ReadIndexError::Failed(why)) => Outcome::Failed(why),
        };
        pb::ReadIndexResponse { outcome: Some(outcome) }
    }
}

/// A page of records for one reader, while it is filled.
#[derive(Debug)]
pub(super) struct Page {
    /// Offset of the first record to read.
    offset: Offset,
    max_bytes: u64,
    max_records: usize,
    bytes: u64,
    pub records: Vec<Record>,
    /// The position of the batch in which the next page begins.
    pub resume: Option<LogPosition>,
}

impl Page {
    pub(super) fn new(offset: Offset, max_bytes: u64, max_records: usize) -> Self {
        // At least one record, or the reader would request the same empty page forever.
        Page { offset, max_bytes: max_bytes.max(1), max_records, bytes: 0, records: Vec::new(), resume: None }
    }

    /// The offset after the last record taken.
    fn end(&self) -> Offset {
        self.offset + self.records.len() as u64
    }

    /// The bytes of entries to read at each step. A small page begins with few, because a whole chunk can have thousands of entries.
    fn chunks(&self) -> impl Iterator<Item = u64> + use<> {
        let expected = self.max_bytes.min(BYTES_PER_RECORD.saturating_mul(self.max_records as u64));
        let first = expected.clamp(BYTES_PER_RECORD, READ_CHUNK);
        successors(Some(first), |chunk| Some(READ_CHUNK.min(GROWTH * chunk)))
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.max_bytes || self.records.len() >= self.max_records
    }

    /// Takes the requested records of a batch. The batch begins at offset `base` and adds `added` records to the partition.
    fn take(&mut self, batch: &Batch, base: Offset, added: u64) -> Result<(), BatchError> {
        if base + added <= self.offset.max(base) {
            return Ok(());
        }

        for record in batch.decode_from(base, self.offset) {
            let record = record?;
            self.bytes += record.page_bytes();
            self.records.push(record);
            if self.is_full() {
                break;
            }
        }
        Ok(())
    }
}

/// An applied entry, with the end of the partition before it (`base`) and the number of records it added.
pub(super) struct AppliedEntry {
    id: LogId,
    /// `None`: the entry has no batch.
    pub batch: Option<Batch>,
    pub base: Offset,
    pub added: u64,
    /// The batch was rejected, for a reason that its header does not show.
    is_rejected: bool,
}

impl AppliedEntry {
    fn archived(ArchivedEntry { id, base, batch }: ArchivedEntry) -> Self {
        AppliedEntry { id, base, added: batch.records().into(), batch: Some(batch), is_rejected: false }
    }

    /// The entry as an archive stores it. `None`: archives leave such entries out.
    pub(super) fn into_archived(self) -> Option<ArchivedEntry> {
        let is_needed = |batch: &Batch| self.added > 0 || batch.command_header().is_some() && !self.is_rejected;
        Some(ArchivedEntry { id: self.id, base: self.base, batch: self.batch.filter(is_needed)? })
    }

    /// The position of the next entry.
    pub(super) fn end(&self) -> LogPosition {
        LogPosition { index: self.id.index + 1, offset: self.base + self.added }
    }
}

pub(super) enum ReadIndexError {
    NotLeader(Option<NodeId>),
    Failed(String),
}

impl Core {
    /// Waits until this replica may serve a read with this consistency.
    pub(super) async fn await_consistency(&self, consistency: Consistency) -> Result<(), LogError> {
        let timeout = self.host.timing.read_timeout;
        let why = match consistency {
            Consistency::Stale => return Ok(()),
            Consistency::Session(seen) if self.applied.end() >= seen => return Ok(()),
            Consistency::Session(seen) => format!("this replica did not reach offset {seen}"),
            Consistency::Linearizable => String::from("no majority confirmed the read"),
        };

        let _round = if consistency == Consistency::Linearizable { begin_round(self.id).await } else { None };
        let settled = async {
            if let Consistency::Session(seen) = consistency {
                return self.await_applied(|applied| applied.end() >= seen).await;
            }
            let target = self.read_index_in_time().await?;
            self.await_applied(|applied| applied.next_index() > target.index).await
        };

        let settled = world::timeout(timeout, settled).await;
        settled.unwrap_or_else(|_| Err(LogError::Unavailable(format!("{}: {why} within {timeout:?}", self.name()))))
    }

    /// Waits until enough is applied. Fails if this replica is closed meanwhile: another one can serve the read.
    async fn await_applied(&self, is_enough: impl Fn(&AppliedState) -> bool) -> Result<(), LogError> {
        self.applied.wait(|applied| is_enough(applied) || applied.is_closed()).await;
        match is_enough(&self.applied) {
            true => Ok(()),
            false => Err(LogError::Unavailable(format!("{} was closed on node {}", self.name(), self.host.node))),
        }
    }

    /// Calls [`Core::read_index`] again while there is no leader, or the leader or the route to it changes. Gives up after the length of
    /// an election, counted from the first failure. A leader that is cut off from its majority gives up at once, because it has waited
    /// that long already.
    async fn read_index_in_time(&self) -> Result<LogId, LogError> {
        let mut failed_at = None;
        loop {
            match self.read_index().await {
                Err(LogError::NotLeader { .. } | LogError::Unavailable(_))
                    if failed_at.get_or_insert_with(Instant::now).elapsed() < self.answer_limit()
                        && !self.raft.as_leader().is_ok_and(|leader| self.is_cut_off(leader.term())) =>
                {
                    world::sleep(LEADER_POLL).await;
                }
                settled => return settled,
            }
        }
    }

    /// The last log id that was committed before this call, confirmed by a majority.
    async fn read_index(&self) -> Result<LogId, LogError> {
        self.check_running()?;
        let leader = match self.read_index_as_leader().await {
            Ok(id) => return Ok(id),
            Err(ReadIndexError::Failed(why)) => return Err(LogError::Unavailable(why)),
            Err(ReadIndexError::NotLeader(leader)) => leader.ok_or_else(|| self.not_leader(None))?,
        };

        let link = self.host.peers.link(leader).ok_or_else(|| self.not_leader(Some(leader)))?;
        let question = peer_request::Body::ReadIndex(pb::ReadIndexRequest {});
        let answer = link.request(self.id, question, self.host.timing.read_timeout).await;

        match answer.map_err(|error| LogError::Unavailable(format!("{}: {error}", self.name())))? {
            peer_response::Body::ReadIndex(pb::ReadIndexResponse { outcome: Some(outcome) }) => match outcome {
                Outcome::LogId(id) => Ok(raft::log_id_from_wire(&id)),
                Outcome::NotLeader(0) => Err(self.not_leader(None)),
                Outcome::NotLeader(leader) => Err(self.not_leader(Some(leader))),
                Outcome::Failed(why) => Err(LogError::Unavailable(why)),
            },
            _ => Err(LogError::Unavailable(format!("{}: node {leader} sent an unexpected answer", self.name()))),
        }
    }

    /// Confirms with a majority that this replica has been the leader without interruption since the start of `term`.
    pub(super) async fn confirm_leadership(&self, term: Term) -> Result<(), LogError> {
        match self.read_index_as_leader().await {
            Ok(_) if self.raft.as_leader().is_ok_and(|leader| leader.term() == term) => Ok(()),
            Ok(_) => Err(self.not_leader(None)),
            Err(ReadIndexError::NotLeader(leader)) => Err(self.not_leader(leader)),
            Err(ReadIndexError::Failed(why)) => Err(LogError::Unavailable(why)),
        }
    }

    pub(super) async fn read_index_as_leader(&self) -> Result<LogId, ReadIndexError> {
        if self.raft.as_leader().is_ok() {
            self.wake();
        }

        // No lease read: only answers that the followers give after this call confirm the leadership.
        let read_index = LinearizerOption::new(Some(Duration::ZERO), !self.withholds_heartbeats());
        match self.raft.get_read_linearizer(read_index.with_wait_timeout(self.answer_limit())).await {
            Ok(linearizer) => Ok(raft::from_log_id(linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(elsewhere))) => {
                Err(ReadIndexError::NotLeader(elsewhere.leader_id))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                let why =
                    format!("{}: its leader, node {}, gets no answer from a majority", self.name(), self.host.node);
                Err(ReadIndexError::Failed(why))
            }
            Err(error) => Err(ReadIndexError::Failed(format!("{}: {error}", self.name()))),
        }
    }

    /// Reads a page of records below `end`, which must be applied. `from` is the [`Page::resume`] of the previous page. Without it, reading
    /// starts at the nearest entry of the offset index before the page.
    pub(super) async fn read_applied(
        self: &Arc<Self>,
        mut page: Page,
        from: Option<LogPosition>,
        end: Offset,
    ) -> Result<Page, LogError> {
        check_not_people(&self.topic, "read")?;
        self.check_start(page.offset)?;
        if page.offset >= end {
            return Ok(page);
        }

        let mut at = match from {
            Some(mark) => mark,
            None => self.seek(page.offset)?,
        };
        page.resume = Some(at);

        for chunk in page.chunks() {
            if at.offset >= end || page.is_full() {
                break;
            }

            for entry in self.entries_for(page.end(), at, chunk).await? {
                if let Some(batch) = &entry.batch {
                    let taken = page.take(batch, entry.base, entry.added);
                    taken.map_err(|error| self.damaged(error.to_string()))?;
                }

                at = entry.end();
                if page.is_full() && page.end() < at.offset {
                    return Ok(page);
                }
                page.resume = Some(at);
                if at.offset >= end || page.is_full() {
                    return Ok(page);
                }
            }
        }
        Ok(page)
    }

    /// The entry with the record at an offset below the applied offset.
    pub(super) fn entry_at(&self, offset: Offset) -> Result<(LogId, Batch), LogError> {
        let mut at = self.seek(offset)?;
        loop {
            for entry in self.read_entries(at, READ_CHUNK)? {
                at = entry.end();
                if let Some(batch) = entry.batch
                    && at.offset > offset
                {
                    return Ok((entry.id, batch));
                }
            }
        }
    }

    /// Whether the applied records from this offset on have these keys and values.
    pub(super) fn has_records(&self, first: Offset, records: &[NewRecord]) -> Result<bool, LogError> {
        let end = first + records.len() as u64;
        let mut at = self.seek(first)?;
        while at.offset < end {
            for entry in self.read_entries(at, READ_CHUNK)? {
                at = entry.end();
                let overlaps = entry.added > 0 && entry.base < end && at.offset > first;
                let Some(batch) = entry.batch.filter(|_| overlaps) else { continue };
                let stored = batch.decode(entry.base).map_err(|error| self.damaged(error.to_string()))?;
                if stored.iter().any(|stored| differs(stored, first, records)) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// The effects (the data for the service's state machine) of the command batch in an applied entry.
    pub(super) async fn effects_at(self: &Arc<Self>, index: u64) -> Result<Bytes, LogError> {
        let missing = || LogError::Unavailable(format!("{}: entry {index} is no command batch", self.name()));
        if index >= self.applied.next_index() {
            return Err(missing());
        }

        // The offset is not used, so any will do.
        let entries = self.applied_entries(LogPosition { index, offset: 0 }, 1).await?;
        let entry = entries.into_iter().next().filter(|entry| entry.id.index == index);
        entry.and_then(|entry| entry.batch).map(|batch| batch.effects()).ok_or_else(missing)
    }

    /// See [`Partition::command_batches`].
    pub(super) async fn command_batches(
        self: &Arc<Self>,
        mut index: u64,
        bytes: u64,
    ) -> Result<Vec<(u64, Batch)>, LogError> {
        check_not_people(&self.topic, "read")?;

        let mut batches = Vec::new();
        while batches.is_empty() && index < self.applied.next_index() {
            // The offset is not used, so any will do.
            let entries = self.applied_entries(LogPosition { index, offset: 0 }, bytes).await?;
            index = entries.last().map_or(index, |last| last.end().index);
            let accepted = entries.into_iter().filter(|entry| !entry.is_rejected);
            let found = accepted.filter_map(|entry| Some((entry.id.index, entry.batch?)));
            batches.extend(found.filter(|(_, batch)| batch.term().is_some()));
        }
        Ok(batches)
    }

    fn seek(&self, offset: Offset) -> Result<LogPosition, LogError> {
        self.applied.seek(offset).ok_or_else(|| match self.check_start(offset) {
            Ok(()) => self.damaged(format!("no entry for offset {offset} below {}", self.applied.end())),
            Err(trimmed) => trimmed,
        })
    }

    /// The offsets that can be read: from the start up to the applied offset.
    pub(super) fn bounds(&self) -> Range<Offset> {
        let start = self.applied.start();
        let end = self.applied.end();
        start.min(end)..end
    }

    /// Refuses an offset before the start. All replicas do so alike, even those that still have the records.
    pub(super) fn check_start(&self, offset: Offset) -> Result<(), LogError> {
        if offset < self.applied.start() { Err(self.trimmed()) } else { Ok(()) }
    }

    fn trimmed(&self) -> LogError {
        LogError::Trimmed { partition: self.name(), start: self.applied.start() }
    }

    /// As [`Core::applied_entries`], for a reader that needs the records from `offset` on. If the entry at `at` was purged but these records
    /// were not, it continues at the first entry that is kept.
    async fn entries_for(
        self: &Arc<Self>,
        offset: Offset,
        mut at: LogPosition,
        bytes: u64,
    ) -> Result<Vec<AppliedEntry>, LogError> {
        loop {
            match self.applied_entries(at, bytes).await {
                Err(LogError::Trimmed { .. }) => at = self.check_start(offset).and_then(|()| self.seek(offset))?,
                entries => return entries,
            }
        }
    }

    /// Reads whole batches below `end`, which must be applied and above `offset`: the one with the record at `offset`, and more up to about
    /// `max_bytes`. Also returns the position after them. Pass that as `from` in the next call; without it, reading starts at the nearest
    /// entry of the offset index before `offset`.
    pub(super) async fn read_batches(
        self: &Arc<Self>,
        offset: Offset,
        from: Option<LogPosition>,
        end: Offset,
        max_bytes: u64,
    ) -> Result<(Vec<PlacedBatch>, LogPosition), LogError> {
        assert!(offset < end, "a read of batches begins at offset {offset}, but ends at {end}");
        check_not_people(&self.topic, "read")?;
        self.check_start(offset)?;
        let mut at = match from {
            Some(mark) => mark,
            None => self.seek(offset)?,
        };

        let mut batches = Vec::new();
        let mut bytes = 0;
        let mut chunk = max_bytes.max(1);
        while at.offset < end && (batches.is_empty() || bytes < max_bytes) {
            for entry in self.entries_for(offset.max(at.offset), at, chunk).await? {
                at = entry.end();
                if let AppliedEntry { batch: Some(batch), base, added, .. } = entry
                    && added > 0
                    && base + added > offset
                {
                    bytes += batch.bytes().len() as u64;
                    batches.push(PlacedBatch { base, batch });
                    if bytes >= max_bytes {
                        break;
                    }
                }
            }

            // Many entries may lie before the first batch.
            chunk = match batches.is_empty() {
                true => chunk.max(READ_CHUNK.min(chunk.saturating_mul(GROWTH))),
                false => max_bytes.saturating_sub(bytes).max(1),
            };
        }
        Ok((batches, at))
    }

    /// As [`Core::read_entries`], but entries that are not in memory are read on a blocking thread.
    async fn applied_entries(self: &Arc<Self>, at: LogPosition, bytes: u64) -> Result<Vec<AppliedEntry>, LogError> {
        if self.log.wal().is_in_memory(at.index) {
            return self.read_entries(at, bytes);
        }

        let core = self.clone();
        let read = world::spawn_blocking(move || core.read_entries(at, bytes)).await;
        match read.unwrap_or_else(|error| Err(LogError::Stopped(format!("{}: {error}", self.name())))) {
            Err(LogError::Unavailable(_)) if self.host.wal.damage().was_found() => {
                Box::pin(self.read_after_repair(at, bytes)).await
            }
            read => read,
        }
    }

    /// Repeats a failed read, when the entries that it needs are repaired.
    async fn read_after_repair(&self, at: LogPosition, bytes: u64) -> Result<Vec<AppliedEntry>, LogError> {
        let upto = self.applied.next_index();
        self.log.read_in_background(at.index..upto, bytes).await.map_err(|error| self.damaged(error.to_string()))?;
        self.read_range(at, upto, bytes)
    }

    /// Reads applied entries from `at` on, at least one; the one at `at` must be applied. Leaves out those that a compaction has removed.
    /// May block on a disk.
    pub(super) fn read_entries(&self, at: LogPosition, bytes: u64) -> Result<Vec<AppliedEntry>, LogError> {
        self.read_range(at, self.applied.next_index(), bytes)
    }

    /// As [`Core::read_entries`], but only entries before `upto`, which must all be applied.
    pub(super) fn read_range(&self, at: LogPosition, upto: u64, bytes: u64) -> Result<Vec<AppliedEntry>, LogError> {
        let LogPosition { index, offset } = at;
        if let Some(base) = self.base_covering(index) {
            return self.read_archive(&base, index..upto, bytes);
        }

        let entries = self.log.read(index..upto, bytes).map_err(|error| self.damaged(error.to_string()))?;
        let rejected = self.applied.rejected(index..index + entries.len() as u64);
        // A purge may have removed entries meanwhile, and forgotten which of them were rejected. It sets the base first.
        if let Some(base) = self.base_covering(index) {
            return self.read_archive(&base, index..upto, bytes);
        }
        if entries.is_empty() {
            return Err(self.damaged(format!("the log ends at entry {index} (offset {offset}), before entry {upto}")));
        }

        let mut base = offset;
        let mut applied = Vec::with_capacity(entries.len());
        for (index, entry) in (index..).zip(entries) {
            let id = raft::from_log_id(&entry.log_id);
            if id.index != index {
                return Err(self.damaged(format!("entry {index}, offset {base}, is not kept here; found {id}")));
            }
            let is_rejected = rejected.binary_search(&index).is_ok();
            let batch = if let EntryPayload::Normal(batch) = entry.payload { Some(batch) } else { None };
            let added = batch.as_ref().filter(|_| !is_rejected).map_or(0, |batch| batch.added(base));
            applied.push(AppliedEntry { id, batch, base, added, is_rejected });
            base += added;
        }
        Ok(applied)
    }

    /// The base, if the entry with this index is at or before it.
    fn base_covering(&self, index: u64) -> Option<Base> {
        self.applied.base_with_archive().filter(|base| index <= base.summary.last.index)
    }

    /// Reads entries up to a base. If none of them is kept, the result is the last entry of the base, without its batch.
    fn read_archive(&self, base: &Base, indexes: Range<u64>, bytes: u64) -> Result<Vec<AppliedEntry>, LogError> {
        let Base { summary, archive } = base;
        let archive = archive.as_ref().filter(|_| indexes.start >= summary.start.position.index);
        let entries = archive.ok_or_else(|| self.trimmed())?.read(indexes, bytes);
        let entries = entries.map_err(|error| self.damaged(error.to_string()))?;

        if entries.is_empty() {
            return Ok(vec![AppliedEntry {
                id: summary.last,
                batch: None,
                base: summary.end,
                added: 0,
                is_rejected: false,
            }]);
        }
        Ok(entries.into_iter().map(AppliedEntry::archived).collect())
    }

    pub(super) fn damaged(&self, detail: String) -> LogError {
        tracing::error!(partition = %self.name(), %detail, "cannot read a committed part of the log");
        LogError::Unavailable(format!("{}: {detail}", self.name()))
    }
}

/// Whether a stored record differs from the one at its offset among `records`, which begin at offset `first`.
fn differs(stored: &Record, first: Offset, records: &[NewRecord]) -> bool {
    let expected = stored.offset.checked_sub(first).and_then(|index| records.get(index as usize));
    expected.is_some_and(|record| {
        (&record.key, &record.value, record.null_value) != (&stored.key, &stored.value, stored.null_value)
    })
}
