//! Compares a running WAL with the model.
use super::{
    super::model::{PartitionSummary, WalSummary},
    NODE, Run,
    outcome::{Stop, broken},
};
use corduroy_log::{
    PartitionId,
    testing::{DiskCall, DiskError, DiskFailure},
    wal::Wal,
};
use futures::FutureExt as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

impl<T: FnMut(&str)> Run<T> {
    /// Takes the available answers, and compares the visible state. Must not be called after the node was found dead.
    pub(super) fn observe(&mut self) -> Result<(), Stop> {
        let failed_before = self.failed;
        let mut failed = BTreeSet::new();
        let mut unanswered = BTreeMap::new();
        let mut still = VecDeque::new();
        for mut call in std::mem::take(&mut self.waiting) {
            match call.answer.as_mut().now_or_never() {
                None => {
                    unanswered.entry(call.flow).or_insert(call.what);
                    still.push_back(call);
                }
                Some(Ok(())) if failed_before || failed.contains(&call.flow) => {
                    return broken("no call is acknowledged after a failure", call.what);
                }
                Some(Ok(())) => {
                    if let Some(before) = unanswered.get(&call.flow) {
                        return broken(
                            "a partition acknowledges calls in order",
                            format_args!("{} was answered before an earlier {before}", call.what),
                        );
                    }
                    self.tally.acknowledged += 1;
                    self.model.record_ack(call.flow, call.end);
                }
                Some(Err(_)) => {
                    self.failed = true;
                    failed.insert(call.flow);
                }
            }
        }
        self.waiting = still;
        if !self.sim.is_alive(NODE) || self.failed {
            return Ok(());
        }
        self.compare_now()
    }

    /// Compares the visible state: entries are visible immediately, votes and peers once they are durable.
    pub(super) fn compare_now(&mut self) -> Result<(), Stop> {
        let Some(wal) = self.wal.clone() else { return Ok(()) };
        let found = self.summarize(&wal);
        self.model.observe_durable(&found);
        let stats = wal.stats();
        self.model.durable_sequence(stats.durable_sequence);
        self.tally.deletions += stats.deleted_segments - std::mem::replace(&mut self.deleted, stats.deleted_segments);
        self.tally.relocated += stats.relocated_bytes - std::mem::replace(&mut self.relocated, stats.relocated_bytes);
        if stats.segment != self.segment {
            self.tally.rotations += 1;
            self.segment = stats.segment;
        }
        for (id, found) in found.partitions {
            let expected = self.model.now.partition(id).summary();
            if (found.purged, found.last, found.hash) != (expected.purged, expected.last, expected.hash) {
                return broken(
                    "a call is visible immediately",
                    format_args!("{id}: {found:?} instead of {expected:?}"),
                );
            }
        }
        Ok(())
    }

    pub(super) fn summarize(&self, wal: &Wal) -> WalSummary {
        let summary = |id: PartitionId| {
            let log = wal.partition(id);
            let (vote, last_before_reset, purged) = (log.vote(), log.last_before_reset(), log.purged());
            (id, PartitionSummary { vote, last_before_reset, purged, last: log.last(), hash: log.log_hash() })
        };
        WalSummary {
            partitions: wal.partitions().into_iter().map(summary).collect(),
            peers: wal.peers().into_iter().map(|peer| (peer.node, peer)).collect(),
        }
    }

    pub(super) fn read(&mut self, at: usize, back: u8, count: u8) -> Result<(), Stop> {
        let partition = self.model.now.partition(self.ids[at]);
        let start = partition.next().saturating_sub(back.into());
        let range = start..start + u64::from(count);
        self.compare(at, range, 1 + u64::from(count) * 100, self.log_damage.is_some())
    }

    pub(super) fn read_badly(&mut self, at: usize) -> Result<(), Stop> {
        let partition = self.model.now.partition(self.ids[at]);
        let range = partition.first()..partition.next();
        let before = self.tally.damage_reads;
        self.compare(at, range, u64::MAX, true)?;
        self.tally.read_errors += self.tally.damage_reads - before;
        self.tally.damage_reads = before;
        self.sim.read_stale(NODE, 0);
        self.sim.clear_disk_faults_of(NODE, DiskCall::Read);
        self.sim.clear_disk_faults_of(NODE, DiskCall::Open);
        self.failures = self.sim.disk_failures(NODE).len();
        Ok(())
    }

    /// Reads entries and compares them. `bad`: the disk is damaged or failing, so an error is allowed.
    pub(super) fn compare(&mut self, at: usize, range: Range<u64>, bytes: u64, bad: bool) -> Result<(), Stop> {
        let id = self.ids[at];
        let read = match self.log(at).entries(range.clone(), bytes) {
            Ok(read) => read,
            Err(_) if bad => {
                self.tally.damage_reads += 1;
                return Ok(());
            }
            Err(error) => return broken("appended entries can be read", format_args!("{id} {range:?}: {error}")),
        };
        let partition = self.model.now.partition(id);
        let mut expected = range.start.max(partition.first())..range.end.min(partition.next());
        for entry in &read {
            let index = expected.next();
            if index.and_then(|index| partition.get(index)) != Some(entry) {
                return broken(
                    "a read returns the appended entries",
                    format_args!("{id} {range:?}: {:?} with {} bytes at {index:?}", entry.id, entry.payload.len()),
                );
            }
        }
        if !expected.is_empty() && (bytes == u64::MAX || read.is_empty()) {
            return broken(
                "a read returns the appended entries",
                format_args!("{id} {range:?}: {expected:?} is missing"),
            );
        }
        self.tally.reads += read.len() as u64;
        Ok(())
    }

    /// Reads entry by entry: each is correct or an error.
    pub(super) fn compare_each(&mut self) -> Result<(), Stop> {
        for at in 0..self.ids.len() {
            let partition = self.model.now.partition(self.ids[at]);
            for index in partition.first()..partition.next() {
                self.compare(at, index..index + 1, u64::MAX, true)?;
            }
        }
        Ok(())
    }

    /// Checks that a node halts after a failed write or sync.
    pub(super) fn check_halted_after_failure(&self) -> Result<(), Stop> {
        let deadly = |DiskFailure { call, error }: &DiskFailure| {
            let write = matches!(call, DiskCall::Write | DiskCall::SyncData | DiskCall::SyncDir | DiskCall::SyncAll);
            write && *error != DiskError::Full
        };
        let failed = self.sim.disk_failures(NODE)[self.failures..].iter().find(|failure| deadly(failure)).copied();
        match failed {
            Some(failure) if self.sim.is_alive(NODE) => {
                broken("a node whose disk failed halts", format_args!("{failure:?}"))
            }
            _ => Ok(()),
        }
    }
}
