//! openraft's log storage, backed by one partition of the WAL.
//!
//! Votes and entries go through the same ordered writer, so a vote is always durable before the entries of its term. An append returns as
//! soon as the entries are queued and readable from memory. The writer of the WAL tells openraft when they are synced.
use super::{
    CommitClock,
    convert::{EntryError, entry_from_wal, entry_to_wal, from_log_id, from_vote, membership_of, to_log_id, to_vote},
    types::TypeConfig,
};
use crate::{
    batch::Batch,
    halt::Halt,
    id::{LogId, NodeId, Term, Vote},
    wal::{EntryKind, PartitionLog, WalEntry},
    world::{self, Halter},
};
use futures::{Stream, stream};
use openraft::{
    Entry, EntryPayload, LogState, RaftLogReader,
    alias::{EntryOf, LogIdOf, VoteOf},
    storage::{IOFlushed, RaftLogStorage},
};
use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds, RangeInclusive},
    sync::Arc,
};

/// Bytes of entries to read at once, to apply them or to send them to a follower.
pub(super) const READ_BYTES: u64 = 256 << 10;

/// The Raft log of one partition. Clones share it and serve as readers.
#[derive(Clone)]
pub(crate) struct LogStore {
    wal: PartitionLog,
    clock: Arc<CommitClock>,
}

/// Two adjacent entries of different terms.
struct TermBoundary {
    /// The last entry of the earlier term.
    last: LogId,
    /// The first entry of the next term.
    next: LogId,
}

impl LogStore {
    pub(crate) fn new(wal: PartitionLog, clock: CommitClock) -> Self {
        LogStore { wal, clock: Arc::new(clock) }
    }

    pub(crate) fn clock(&self) -> &CommitClock {
        &self.clock
    }

    pub(crate) fn wal(&self) -> &PartitionLog {
        &self.wal
    }

    /// Reads entries of a range: at least one if it has any, about `max_bytes` of payload.
    pub(crate) fn read(&self, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<EntryOf<TypeConfig>>> {
        let entries = self.wal.entries(range, max_bytes)?;
        entries
            .into_iter()
            .map(|entry| entry_from_wal(entry).map_err(|error| unusable(error, self.wal.halter())))
            .collect()
    }

    /// As [`LogStore::read`], but waits for the repair of damaged entries.
    pub(super) async fn read_repaired(
        &self,
        range: Range<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<EntryOf<TypeConfig>>> {
        loop {
            match self.read(range.clone(), max_bytes) {
                Err(error) => self.wal.await_repair(error).await?,
                entries => return entries,
            }
        }
    }

    /// As [`LogStore::read_repaired`], but entries that are not in memory are read on a blocking thread. So a leader can send heartbeats
    /// while it reads its whole log for a new replica.
    pub(crate) async fn read_in_background(
        &self,
        range: Range<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<EntryOf<TypeConfig>>> {
        while !self.wal.is_in_memory(range.start) {
            let store = self.clone();
            let range = range.clone();
            match world::spawn_blocking(move || store.read(range, max_bytes)).await? {
                Err(error) => self.wal.await_repair(error).await?,
                entries => return entries,
            }
        }
        self.read_repaired(range, max_bytes).await
    }

    /// The index after the last entry known to be committed.
    pub(super) fn committed_end(&self) -> u64 {
        self.wal.committed().map_or(0, |id| id.index + 1).min(self.end())
    }

    /// The index after the last entry.
    pub(super) fn end(&self) -> u64 {
        self.wal.last().map_or(0, |id| id.index + 1)
    }

    /// Finds the last entry of the term of `at`, and the entry after it. `last` must be in a later term.
    fn end_of_term(&self, at: LogId, last: LogId) -> io::Result<TermBoundary> {
        let mut inside = at;
        let mut beyond = last;
        while inside.index + 1 < beyond.index {
            let middle = inside.index + (beyond.index - inside.index) / 2;
            let middle = self.wal.log_id(middle).ok_or_else(|| missing(middle))?;
            if middle.term == at.term {
                inside = middle;
            } else {
                beyond = middle;
            }
        }
        Ok(TermBoundary { last: inside, next: beyond })
    }

    /// The part of a range that is in the log.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };

        let first = self.wal.purged().map_or(0, |purged| purged.index + 1);
        let next = self.wal.last().map_or(0, |last| last.index + 1);
        let start = start.max(first);
        start..end.min(next).max(start)
    }
}

/// Appends batches and a membership with this node alone, in a new term, and marks the whole log as committed. Raft must not be running.
pub(crate) async fn become_sole_member(
    log: &PartitionLog,
    node: NodeId,
    term: Term,
    batches: Vec<Batch>,
) -> io::Result<()> {
    log.save_vote(Vote { term, node, committed: false }).await?;

    let first = log.last().map_or(0, |last| last.index + 1);
    let batches = batches.into_iter().map(|batch| (EntryKind::Batch, batch.bytes().clone()));
    let contents = batches.chain([(EntryKind::Membership, membership_of(&[node]))]);
    let entries = (first..).zip(contents).map(|(index, (kind, payload))| WalEntry {
        id: LogId { term, index },
        kind,
        crc: crc32c::crc32c(&payload),
        payload,
    });
    log.append(entries.collect(), Box::new(drop));

    log.save_committed(log.last());
    log.flushed().await
}

/// Whether a replica has a vote, but has never had an entry. It does not know the members, so it cannot campaign. And openraft refuses to
/// initialize it.
pub(crate) fn has_only_voted(log: &PartitionLog) -> bool {
    log.vote().is_some_and(|vote| vote.term > 0) && log.last().or(log.purged()).or(log.last_before_reset()).is_none()
}

/// Writes the entry with which openraft initializes a group of these founders. The log must be empty, and Raft must not be running.
pub(crate) async fn write_first_entry(log: &PartitionLog, founders: &[NodeId]) -> io::Result<()> {
    let payload = membership_of(founders);
    let id = LogId { term: 0, index: 0 };
    let entry = WalEntry { id, kind: EntryKind::Membership, crc: crc32c::crc32c(&payload), payload };
    log.append(vec![entry], Box::new(drop));
    log.flushed().await
}

fn missing(index: u64) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("entry {index} is not in the log"))
}

/// An intact entry that this build cannot read halts the node. If it were skipped, the replicas would differ.
fn unusable(error: EntryError, halter: &Halter) -> io::Error {
    halter.halt(Halt::UnknownEntry(error.to_string()));
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// Reads all entries of the range, however large they are. openraft only asks for single entries, and at the start for those not known
    /// to be committed, 64 at a time. Their size was limited when they were appended.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<EntryOf<TypeConfig>>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.read_repaired(self.clamp(&range), u64::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<EntryOf<TypeConfig>>, io::Error> {
        self.read_in_background(start..end, READ_BYTES).await
    }

    /// Gives only the ids, as blank entries. openraft collects a thousand entries of any size before it applies them, so
    /// [`StateMachine`](super::StateMachine) reads their content itself. Nothing else calls this.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<EntryOf<TypeConfig>, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let entry = |id| Entry { log_id: to_log_id(id), payload: EntryPayload::Blank };
        let range = self.clamp(&range);
        let wal = self.wal.clone();
        stream::iter(range.map(move |index| wal.log_id(index).map(entry).ok_or_else(|| missing(index))))
    }

    /// The last log id of each term. Uses the index in memory, while openraft's default implementation reads entries.
    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogIdOf<TypeConfig>>,
    ) -> Result<Vec<LogIdOf<TypeConfig>>, io::Error> {
        let mut at = from_log_id(range.start());
        let last = from_log_id(range.end());
        let mut found = Vec::new();
        while at.term != last.term {
            let boundary = self.end_of_term(at, last)?;
            found.push(to_log_id(boundary.last));
            at = boundary.next;
        }
        found.push(to_log_id(last));
        Ok(found)
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<TypeConfig>>, io::Error> {
        Ok(self.wal.vote().map(to_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_purged_log_id = self.wal.purged().map(to_log_id);
        let last_log_id = self.wal.last().map(to_log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<TypeConfig>) -> Result<(), io::Error> {
        self.wal.save_vote(from_vote(vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<TypeConfig>>) -> Result<(), io::Error> {
        let committed = committed.as_ref().map(from_log_id);
        self.wal.save_committed(committed);
        committed.inspect(|last| self.clock.committed(*last));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<TypeConfig>>, io::Error> {
        Ok(self.wal.committed().map(to_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<TypeConfig>> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<_> = entries.into_iter().map(|entry| entry_to_wal(&entry)).collect();
        if let (Some(last), Some(vote)) = (entries.last(), self.wal.vote()) {
            self.clock.appended(last.id, entries.len(), vote);
        }
        self.wal.append(entries, Box::new(move |result| callback.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<TypeConfig>>) -> Result<(), io::Error> {
        self.wal.truncate_after(last.map(|id| id.index())).await
    }

    async fn purge(&mut self, upto: LogIdOf<TypeConfig>) -> Result<(), io::Error> {
        self.wal.purge(from_log_id(&upto)).await
    }
}
