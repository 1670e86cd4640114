//! Writes the increments of a cluster. Each has the new entries of all partitions, up to ends that were read together.
//!
//! An increment that needed no new base is a *restore point*. A base cannot be cut, and may be newer than the ends of other logs. The ends
//! of the next increment are newer than that base, so its logs fit together again.
//!
//! **Invariant**: a writer that gets any error drops its [`Series`], and reads the newest increment again. So it continues from what is
//! stored, also if another writer has stored it.
//! **Invariant**: a full backup counts only if one writer has stored all increments from the one that announces it to the one that names it.
use super::{
    BackupError, BackupSummary,
    copy::{BackupSource, ChunkWriter, CopyResult, LogCopier, Names, continuation, empty_copy, size_of},
    full::{FullPlan, WrittenFull},
    objects::{CHUNKS, KEYS, Objects, increment_name},
};
use crate::id::PartitionId;
use corduroy_proto::{
    Timestamp,
    v1::{self as pb, BackupIncrement, LogCopy},
};
use prost::Message as _;
use std::{collections::BTreeMap, time::Duration};

/// How long restore points are kept by default.
pub const DEFAULT_KEEP: Duration = Duration::from_hours(14 * 24);
/// An idle cluster stores an increment this often, which shows that the backup works.
pub(super) const HEARTBEAT: Duration = Duration::from_mins(5);
/// Time between two full backups. It is less than a day, so that a daily run makes one each time.
const FULL_INTERVAL: Duration = Duration::from_hours(23);
/// A longer time without a restore point is a gap, unless it is less than three intervals.
const MIN_GAP: Duration = Duration::from_secs(30);

/// After this many increments in a row with a new base, the continuous backup leaves out the partitions that need another one. Otherwise one
/// flooded topic would cost all others their restore points.
const MAX_REBASED: u32 = 2;

/// How a series is written.
#[derive(Clone, Copy)]
pub(super) struct SeriesOptions {
    /// Time between two increments. Zero for a single run.
    pub every: Duration,
    /// `None`: as before.
    pub keep: Option<Duration>,
    /// An earlier writer has seen no change up to this time.
    pub as_of: Option<Timestamp>,
}

/// What to do with a partition of which no replica can be read.
#[derive(Clone, Copy)]
pub(super) enum IfUnavailable {
    /// Fail after this time.
    Fail(Duration),
    /// Keep its earlier copy after this time.
    Skip(Duration),
}

/// The increments of a cluster, open for writing.
pub(super) struct Series<'a> {
    source: &'a dyn BackupSource,
    objects: &'a Objects,
    every: Duration,
    /// The last increment without its blocks, and with the changes for the next one.
    state: BackupIncrement,
    has_changes: bool,
    /// The last restore point has everything that was acknowledged before this time. It is later than the point if nothing has changed.
    as_of: Option<Timestamp>,
    /// Number of increments in a row that have needed a base.
    rebased: u32,
    /// When the last increment was known to be the newest one.
    checked: Timestamp,
    /// When the last ends were read.
    now: Timestamp,
    /// The size of the blocks that this writer has stored.
    new_bytes: u64,
}

impl<'a> Series<'a> {
    /// Tests the store, and reads the newest increment.
    pub(super) async fn open(
        source: &'a dyn BackupSource,
        objects: &'a Objects,
        options: SeriesOptions,
        now: Timestamp,
    ) -> Result<Self, BackupError> {
        objects.check_conditions().await?;
        let mut state = match objects.increment_numbers().await?.last() {
            Some(newest) => objects.increment(*newest).await.map_err(advise_on_newest)?,
            None => BackupIncrement { keep: micros(DEFAULT_KEEP), ..BackupIncrement::default() },
        };

        // The full backup of another writer is abandoned.
        let keep = options.keep.map_or(state.keep, micros);
        let has_changes = state.full_in_progress != 0 || state.number > 0 && state.keep != keep;
        state.full_in_progress = 0;
        state.keep = keep;
        drop_blocks(&mut state);

        let as_of = state.last_point.map(|point| Timestamp(point.began).max(options.as_of.unwrap_or_default()));
        Ok(Series {
            source,
            objects,
            every: options.every,
            state,
            has_changes,
            as_of,
            rebased: 0,
            checked: now,
            now,
            new_bytes: 0,
        })
    }

    fn keep(&self) -> Duration {
        Duration::from_micros(self.state.keep)
    }

    /// Time between two full backups. Restore points are deleted together with their full backup, so it depends on how long they are kept.
    pub(super) fn full_interval(&self) -> Duration {
        FULL_INTERVAL.min(self.keep() / 2)
    }

    pub(super) fn has_full(&self) -> bool {
        !self.state.fulls.is_empty()
    }

    pub(super) fn is_full_due(&self) -> bool {
        let is_recent = |full: &pb::FullBackup| full.began.abs_diff(self.now.0) < micros(self.full_interval());
        !self.state.fulls.last().is_some_and(|full| is_recent(full) && full.key_id == self.objects.key_id())
    }

    /// Whether the last increment can be restored.
    pub(super) fn is_at_point(&self) -> bool {
        self.state.last_point.is_some_and(|point| point.number == self.state.number)
    }

    /// The partitions whose copies may lack acknowledged entries.
    pub(super) fn partial(&self) -> impl Iterator<Item = u64> {
        self.state.logs.iter().filter(|log| log.is_partial).map(|log| log.partition)
    }

    /// The next entry that each partition must keep for the backup.
    pub(super) fn positions(&self) -> Vec<pb::PartitionIndex> {
        self.state.logs.iter().map(|log| pb::PartitionIndex { partition: log.partition, index: log.next }).collect()
    }

    /// Announces a full backup with an increment that copies nothing.
    pub(super) async fn begin_full(&mut self, ends: &pb::ClusterEnds) -> Result<(), BackupError> {
        self.check_cluster(ends).await?;
        self.state.full_in_progress = self.state.number + 1;
        self.store(self.state.clone(), ends).await
    }

    /// The plan of the full backup that was announced. `shares`: whether it may share chunks with the last one.
    pub(super) fn plan_full(&self, ends: pb::ClusterEnds, shares: bool) -> FullPlan {
        FullPlan {
            number: self.state.full_in_progress,
            ends,
            previous: self.state.fulls.last().filter(|_| shares).cloned(),
        }
    }

    /// Lets the next increment build on a full backup, or abandon the one that was announced.
    pub(super) fn end_full(&mut self, full: Option<WrittenFull>) {
        self.state.full_in_progress = 0;
        self.has_changes = true;
        let Some(WrittenFull { summary, logs, new_bytes }) = full else { return };

        // Unless increments were written beside it, the next one need not copy the same entries again. A log that the full backup lacks
        // is copied as a whole, so that no point depends on older increments.
        if summary.number == self.state.number {
            self.state.logs = logs.iter().map(continuation).collect();
        } else {
            self.state
                .logs
                .retain(|log| logs.iter().any(|copied| copied.partition == log.partition && !copied.is_partial));
        }
        self.state.fulls.push(summary);
        self.new_bytes += new_bytes;
    }

    /// Stores what is new up to these ends, if anything is.
    pub(super) async fn advance(&mut self, ends: &pb::ClusterEnds, policy: IfUnavailable) -> Result<(), BackupError> {
        self.check_cluster(ends).await?;
        if !self.has_full() {
            return if self.has_changes { self.store(self.state.clone(), ends).await } else { Ok(()) };
        }

        let is_unchanged = self.is_unchanged(ends);
        let is_recent = self.state.last_point.is_some_and(|point| point.ended.abs_diff(ends.ended) < micros(HEARTBEAT));
        if is_unchanged && is_recent && self.is_at_point() && !self.has_changes {
            self.as_of = Some(Timestamp(ends.began));
            return Ok(());
        }

        let mut next = BackupIncrement { topics: ends.topics.clone(), ..self.state.clone() };
        let mut chunks = [CHUNKS, KEYS].map(|folder| ChunkWriter::new(self.objects, folder, self.state.number + 1));
        let copied = self.copy_logs(&mut next, &mut chunks, ends, policy).await;
        let names = chunks.map(|chunks| chunks.names).concat();
        let is_point = match copied {
            Ok(is_point) => is_point,
            Err(error) => return Err(self.discard(names, error).await),
        };
        self.rebased = if is_point { 0 } else { self.rebased + 1 };
        let point = is_point.then(|| self.next_point(ends, is_unchanged && self.is_at_point()));

        let full = next.fulls.last_mut().expect("there is a full backup");
        full.increment_bytes += size_of(&next.logs);
        full.increment_chunks += names.len() as u64;
        full.first_point = full.first_point.or(point);
        next.last_point = point.or(next.last_point);

        self.store(next, ends).await?;
        self.as_of = point.map(|point| Timestamp(point.began)).or(self.as_of);
        Ok(())
    }

    /// Deletes the chunks of an increment that has failed. Otherwise each attempt would take the space that a full store has left.
    async fn discard(&self, chunks: Vec<String>, error: BackupError) -> BackupError {
        for name in chunks {
            if self.objects.delete(name).await.is_err() {
                break;
            }
        }
        error
    }

    /// Lets old points expire with an increment that copies nothing. A store that is too full for the next chunk may still take that.
    pub(super) async fn expire(&mut self, ends: &pb::ClusterEnds) -> Result<(), BackupError> {
        self.check_cluster(ends).await?;
        if self.expired_fulls(&self.state, ends) > 0 { self.store(self.state.clone(), ends).await } else { Ok(()) }
    }

    /// The oldest time that must be restorable needs the last full backup before it. Only a majority of the clocks lets one expire.
    fn expired_fulls(&self, increment: &BackupIncrement, ends: &pb::ClusterEnds) -> usize {
        let is_old = |point: pb::RestorePoint| Timestamp(point.ended) + self.keep() <= Timestamp(ends.confirmed);
        increment.fulls.iter().rposition(|full| full.first_point.is_some_and(is_old)).unwrap_or(0)
    }

    /// Refuses to go on if the cluster or the store is not as it was.
    async fn check_cluster(&mut self, ends: &pb::ClusterEnds) -> Result<(), BackupError> {
        self.now = Timestamp(ends.began);
        let known = self.state.cluster.as_ref().map_or(&[][..], |cluster| &cluster.incarnations);
        let found = ends.cluster.as_ref().map_or(&[][..], |cluster| &cluster.incarnations);
        if !known.is_empty() && !known.iter().any(|incarnation| found.contains(incarnation)) {
            return Err(BackupError::Refused(format!(
                "{} has the backup of another cluster with the same id. Were all nodes started again on empty disks? Restore that \
                 backup, or name another place for this one",
                self.objects.location()
            )));
        }

        // During a long pause, another writer may have stored the next number, and cleaning may have removed it again.
        if self.now > self.checked + self.keep() / 2 {
            if self.objects.increment_numbers().await?.last() > Some(&self.state.number) {
                return Err(BackupError::Conflict(self.objects.location()));
            }
            self.checked = self.now;
        }
        Ok(())
    }

    fn is_unchanged(&self, ends: &pb::ClusterEnds) -> bool {
        let is_copied = |(copy, end): (&LogCopy, &pb::LogEnd)| {
            let is_at_end = match (&end.replica, end.failure.is_empty()) {
                (Some(replica), true) => replica.log_hash == copy.log_hash && end.cursors_end == copy.cursors_end,
                (Some(replica), false) => replica.next <= copy.next,
                (None, _) => true,
            };
            copy.partition == end.partition && copy.is_partial != end.failure.is_empty() && is_at_end
        };
        self.state.logs.len() == ends.logs.len() && self.state.logs.iter().zip(&ends.logs).all(is_copied)
    }

    /// Replaces the logs of an increment by their continuations. Returns whether they fit together.
    async fn copy_logs(
        &self,
        next: &mut BackupIncrement,
        [chunks, key_chunks]: &mut [ChunkWriter<'_>; 2],
        ends: &pb::ClusterEnds,
        policy: IfUnavailable,
    ) -> Result<bool, BackupError> {
        let names = Names(&ends.topics);
        let mut earlier: BTreeMap<u64, LogCopy> = next.logs.drain(..).map(|log| (log.partition, log)).collect();

        let (IfUnavailable::Fail(mut timeout) | IfUnavailable::Skip(mut timeout)) = policy;
        let mut is_point = true;
        for end in &ends.logs {
            let before = earlier.remove(&end.partition).unwrap_or_else(|| empty_copy(end.partition, ends.began));
            let is_partial = !end.failure.is_empty();
            let Some(replica) = end.replica.as_ref().filter(|replica| !is_partial || replica.next > before.next) else {
                next.logs.push(LogCopy { is_partial: true, ..before });
                continue;
            };

            let chunks = if names.has_keys(end.partition) { &mut *key_chunks } else { &mut *chunks };
            let mut copier = LogCopier::new(self.source, chunks, before.clone(), ends.began);
            copier.may_rebase = self.rebased < MAX_REBASED || matches!(policy, IfUnavailable::Fail(_));
            let result = copier.run(replica, timeout).await?;
            is_point &= matches!(result, CopyResult::Copied(_) | CopyResult::Unavailable(_));

            next.logs.push(match result {
                CopyResult::Copied(copy) | CopyResult::Rebased(copy) => {
                    LogCopy { is_partial, cursors_end: end.cursors_end, ..copy }
                }
                CopyResult::Gone => before,
                CopyResult::Unavailable(reason) if matches!(policy, IfUnavailable::Fail(_)) => {
                    return Err(BackupError::Unavailable { partition: names.partition(end.partition), reason });
                }
                CopyResult::Unavailable(_) => {
                    // The other partitions of a lost node must not each wait as long.
                    timeout = Duration::ZERO;
                    LogCopy { is_partial: true, ..before }
                }
            });
        }

        key_chunks.flush().await?;
        next.last_chunk = chunks.finish().await?;
        Ok(is_point)
    }

    /// `is_unchanged`: the last point has the same entries.
    fn next_point(&self, ends: &pb::ClusterEnds, is_unchanged: bool) -> pb::RestorePoint {
        let number = self.state.number + 1;
        let is_soon = self.as_of.is_some_and(|as_of| Timestamp(ends.ended) <= as_of + MIN_GAP.max(3 * self.every));
        // Within a range the times ascend, even if the clocks were set back.
        let before = self.state.last_point.filter(|before| before.ended < ends.ended && (is_soon || is_unchanged));

        pb::RestorePoint {
            number,
            began: ends.began,
            ended: ends.ended,
            range_number: before.map_or(number, |before| before.range_number),
            range_time: before.map_or(ends.ended, |before| before.range_time),
        }
    }

    async fn store(&mut self, mut next: BackupIncrement, ends: &pb::ClusterEnds) -> Result<(), BackupError> {
        next.number += 1;
        next.cluster.clone_from(&ends.cluster);
        next.fulls.drain(..self.expired_fulls(&next, ends));

        self.check_previous().await?;
        self.objects.create(&increment_name(next.number), next.encode_to_vec()).await?;
        self.new_bytes += size_of(&next.logs);
        drop_blocks(&mut next);
        self.state = next;
        self.has_changes = false;
        self.checked = self.now;
        Ok(())
    }

    /// Refuses to continue an increment that the store does not have any more, as after a directory was unmounted or a bucket emptied.
    async fn check_previous(&self) -> Result<(), BackupError> {
        let number = self.state.number;
        if number == 0 || self.objects.increment(number).await?.last_point == self.state.last_point {
            return Ok(());
        }
        Err(BackupError::Conflict(self.objects.location()))
    }

    /// The last restore point. `None`: there is none yet.
    pub(super) fn summary(&self) -> Option<BackupSummary> {
        let names = Names(&self.state.topics);
        let partitions = || self.state.logs.iter().filter(|log| log.partition != PartitionId::CLUSTER.0);
        let full = self.state.fulls.last()?;

        Some(BackupSummary {
            cluster: self.objects.cluster,
            as_of: self.as_of?,
            point: Timestamp(self.state.last_point?.ended),
            topics: self.state.topics.len().saturating_sub(1) as u32,
            partitions: partitions().count() as u32,
            bytes: full.bytes + full.increment_bytes,
            new_bytes: self.new_bytes,
            skipped: self.partial().map(|partition| names.partition(partition)).collect(),
            key_starts: Vec::new(),
            warnings: Vec::new(),
        })
    }
}

fn drop_blocks(increment: &mut BackupIncrement) {
    increment.last_chunk = None;
    increment.logs.iter_mut().for_each(|log| *log = continuation(log));
}

fn advise_on_newest(error: BackupError) -> BackupError {
    error.with_advice("Move that object away to continue from the one before it")
}

pub(super) fn micros(time: Duration) -> u64 {
    (Timestamp(0) + time).0
}
