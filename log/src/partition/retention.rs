//! Shortens the log of a partition. `cluster::retention` calls this regularly.
//!
//! ```text
//!   purged entries │ base │ trimmed records │ start ... records ... end
//! ```
//!
//! The leader *trims*: it appends an entry that moves the start to a *trim point* (a position whose time and size are known), and every
//! replica refuses reads below it. Then each replica *purges* by itself: it makes a checkpoint the *base*, and removes the entries up to
//! it. If it has no checkpoint near the start, it computes one by a *replay*: it applies the log to a copy of the old base. The WAL then
//! frees the space.
//!
//! If most of a log is *bookkeeping* (cursor commits, rejected batches, blank entries of elections), the replica *compacts* it: the base
//! moves beyond the start, and gets an archive with the records before it. When these are trimmed, the archive is written again without
//! them, until it is empty.
//!
//! **Invariant**: only accepted records count towards a retention. So bookkeeping never causes records to be deleted earlier.
//! **Invariant** (R55): a majority of the clocks confirms both when a record was appended, and that its retention is over.
//! **Invariant**: the base, its archive and the log after it have all records from the start on. So they are all that a new replica needs.
//! **Invariant**: with a retention by time, state that a record has replaced or removed leaves the disk with that record. The checkpoint
//! after a trim has a table without such rows, and so has the base that a purge ends at.
//! **Invariant** (R37): a checkpoint is read back, with its table, just before it becomes the base.
use super::{
    Partition,
    checkpoint::{Base, CheckpointSummary, LogStart},
    cursors::{Intent, ProjectionCursor},
    fold::{self, LogPosition, SIZE_STEPS, TrimPoint, UNCONFIRMED},
};
use crate::{
    batch::CursorChange,
    error::{LogError, ServeError},
    id::{Offset, PartitionId},
    topic::{PEOPLE_TOPIC, may_delete},
    wal::{SpaceRequest, is_out_of_space},
    world::Instant,
};
use corduroy_proto::{Consistency, Retention, Timestamp, v1 as pb};
use std::{
    io,
    ops::{Range, RangeInclusive},
    sync::MutexGuard,
    time::Duration,
};

/// A replay is worth its cost if the purged bytes are at least the kept bytes divided by this number.
const KEPT_PER_REPLAYED: u64 = 4;
/// A slow backup or replica may delay the purge of at most the kept bytes divided by this number.
const KEPT_PER_HELD: u64 = 2;
/// A compaction is worth its cost if it removes this many bytes for each one that it copies.
const REMOVED_PER_COPIED: u64 = 2;
/// A compaction must also remove this many bytes, or a quarter of a segment.
const MIN_REMOVED: u64 = 256 << 10;
/// A compaction waits this long for views and followers to pass its checkpoint. Otherwise they would begin again at the new base.
const COMPACTION_DELAY: Duration = Duration::from_secs(3);
/// Log time that is further ahead than this is reported.
const MAX_AHEAD: Duration = Duration::from_secs(60);

/// Why a replica keeps records although the retention of their topic lets them go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RetentionDelay {
    /// A service has not read the records, or cannot be asked. The text names the partition of the service.
    #[error("{0}")]
    Listener(String),
    /// A projection has not stored the records.
    #[error(
        "the projection {cursor} has stored up to offset {offset}. If it was removed from the program, run `cursors delete {partition} {}`",
        .cursor.name()
    )]
    Projection {
        /// The projection that is furthest behind.
        cursor: ProjectionCursor,
        /// `topic/partition`.
        partition: String,
        /// The first offset that it needs.
        offset: Offset,
    },
    /// The partition or the cluster map has no leader with a majority.
    #[error("{0}")]
    Unavailable(String),
    /// The entries of the records have the answers to commands whose idempotency keys have not expired.
    #[error(
        "answers to commands stay on disk until their idempotency keys expire. On a low disk, a shorter idempotency.keep frees them"
    )]
    Idempotency,
    /// A backup is about to read the records.
    #[error("a backup is reading the deleted records")]
    Backup,
    /// A replica that is behind needs the records.
    #[error("a replica that is behind is copying the deleted records")]
    Replica,
    /// The partition's service has two state versions, and the older one needs the log.
    #[error("nodes with an older state version need the deleted records: finish the update of the service, or undo it")]
    Update,
    /// The log time of the records is ahead of this node's clock by this much, so they do not age yet.
    #[error("its log time is {:#} ahead, because a clock was wrong: a retention by size still works", jiff::SignedDuration::from_secs(.0.as_secs().cast_signed()))]
    Clock(Duration),
    /// The cluster was restored, and is not resumed yet. This many records have expired.
    #[error("the cluster is held since its restore; once it is resumed, it deletes up to {0} of them")]
    Held(u64),
    /// No majority of the clocks confirms the age of the records.
    #[error(
        "no majority of the nodes confirms the time: start those that are down, and check their links and their clocks"
    )]
    UnconfirmedTime,
    /// This node cannot write or rewrite a file. The text says why.
    #[error("{0}")]
    Storage(String),
}

impl RetentionDelay {
    /// The kind as one word, such as `listener`, for metrics.
    pub fn cause(&self) -> &'static str {
        match self {
            RetentionDelay::Listener(_) => "listener",
            RetentionDelay::Projection { .. } => "projection",
            RetentionDelay::Unavailable(_) => "unavailable",
            RetentionDelay::Idempotency => "idempotency",
            RetentionDelay::Backup => "backup",
            RetentionDelay::Replica => "replica",
            RetentionDelay::Update => "update",
            RetentionDelay::Held(_) => "held",
            RetentionDelay::Clock(_) | RetentionDelay::UnconfirmedTime => "clock",
            RetentionDelay::Storage(_) => "storage",
        }
    }
}

/// The circumstances of a purge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PurgeRules {
    /// How long trimmed records may stay in the log. `None`: until their space is worth a purge.
    pub within: Option<Duration>,
    /// How much longer trimmed records may stay in an archive, which is costly to write again.
    pub archive_grace: Duration,
    /// The topic has no retention, so a compaction keeps the command batches without records, too.
    pub keeps_history: bool,
    /// The disk is low on space. Then every purge is worth its cost, and waits for no backup or replica.
    pub is_low: bool,
    /// All partitions together have too many [`Partition::excess_bytes`].
    pub is_over_budget: bool,
}

/// The results of the last rounds of trims and purges.
#[derive(Default)]
pub(super) struct RetentionState {
    trim_delay: Option<RetentionDelay>,
    purge_delay: Option<RetentionDelay>,
    /// When a purge last left no record that could go.
    caught_up: Option<Instant>,
    /// The checkpoint up to which the log will be compacted, and when it was chosen.
    compaction: Option<(CheckpointSummary, Instant)>,
    /// Index of the base whose older files were removed last.
    swept: Option<u64>,
    /// The last purge has failed for lack of space.
    space_request: Option<SpaceRequest>,
}

impl Partition {
    /// Size of this replica's applied log in bytes, with the headers of its entries. It includes trimmed records that are not purged yet,
    /// and the records that a compaction has moved out of the log.
    pub fn log_bytes(&self) -> u64 {
        let base = self.base();
        self.total_bytes().saturating_sub(base.log_bytes) + base.archive_bytes
    }

    /// Bytes that this replica's key index counts for in a retention by size: 256 per record. 0 without a key index.
    pub fn index_bytes(&self) -> u64 {
        self.core.applied.index_bytes(self.core.applied.start())
    }

    /// Approximate bytes that count towards a retention by size: those of the records that are kept, and of their key index.
    pub fn retained_bytes(&self) -> u64 {
        let applied = &self.core.applied;
        let start = applied.start();
        let trimmed = applied.last_trim_point(|at| at.end <= start).map_or(0, |at| at.record_bytes);
        applied.record_bytes().saturating_sub(trimmed) + self.index_bytes()
    }

    /// Approximate bytes of this replica's checkpoints. Those of a service have its state, which no retention deletes.
    pub fn state_bytes(&self) -> u64 {
        self.core.host.checkpoints.checkpoints().bytes(self.id())
    }

    /// Size of the log, including purged entries.
    fn total_bytes(&self) -> u64 {
        let applied = self.core.applied.position();
        applied.last.map_or(0, |last| fold::log_bytes(last.index, applied.batch_bytes))
    }

    /// The checkpoint after which the durable log begins. All zeros if the log is complete.
    fn base(&self) -> CheckpointSummary {
        self.core.host.checkpoints.checkpoints().base(self.id()).unwrap_or_default()
    }

    /// The checkpoint after which the log begins once a purge that is under way is done.
    fn newest_base(&self) -> CheckpointSummary {
        self.core.applied.base_with_archive().map(|base| base.summary).unwrap_or_default()
    }

    /// Why this replica keeps records although the retention lets them go. Only the leader knows of listeners and projections.
    pub fn retention_delay(&self) -> Option<RetentionDelay> {
        let overdue = "a file with deleted records is not rewritten yet: the disk is low or slow, or the file has \
                       damaged or uncommitted entries";
        let overdue = self.core.log.wal().is_erasure_overdue().then(|| RetentionDelay::Storage(overdue.into()));
        let state = self.retention_state();
        let delay = state.trim_delay.clone().or(state.purge_delay.clone()).or(overdue);
        drop(state);

        // Without a WAL that takes entries, each step fails with another error, or waits without one.
        if self.core.host.wal.waits_for_space() && (delay.is_some() || self.has_trimmed_records()) {
            return Some(RetentionDelay::Storage(
                "the disk is full, and has no space even to record a deletion".into(),
            ));
        }
        delay
    }

    fn retention_state(&self) -> MutexGuard<'_, RetentionState> {
        self.core.retention.lock().expect("no panic while it is locked")
    }

    pub(crate) fn set_trim_delay(&self, delay: Option<RetentionDelay>) {
        self.retention_state().trim_delay = delay;
    }

    /// The highest offset below which the retention allows deleting records. `None` unless that needs another trim.
    pub(crate) fn expired_offset(&self, retention: Retention) -> Option<Offset> {
        self.expired_offset_at(retention, self.core.host.vitals.time().earliest)
    }

    fn expired_offset_at(&self, retention: Retention, now: Option<Timestamp>) -> Option<Offset> {
        let size = self.core.applied.record_bytes();
        let bytes_after = |at: &TrimPoint| size.saturating_sub(at.record_bytes) + self.core.applied.index_bytes(at.end);
        let is_expired = |at: &TrimPoint| may_delete(retention, at.time, bytes_after(at), now);
        Some(self.core.applied.last_trim_point(is_expired)?.end).filter(|end| *end > self.core.applied.trimmed())
    }

    /// Why a retention by time waits although nothing has expired: the clocks disagree, or records have a time in the future.
    pub(crate) fn clock_delay(&self, retention: Retention) -> Option<RetentionDelay> {
        let applied = &self.core.applied;
        retention.age.filter(|_| applied.start() < applied.end())?;

        let now = self.core.host.vitals.time();
        let is_disputed = now.earliest.is_none_or(|earliest| !now.confirms(earliest));
        let may_have_expired =
            || self.has_unconfirmed_records() || self.expired_offset_at(retention, Some(now.estimate)).is_some();
        if is_disputed && may_have_expired() {
            return Some(RetentionDelay::UnconfirmedTime);
        }

        self.log_time_ahead().map(RetentionDelay::Clock)
    }

    /// How far the log time is ahead of the clocks, because they were wrong earlier or are now. `None`: at most a minute.
    pub fn log_time_ahead(&self) -> Option<Duration> {
        let now = self.core.host.vitals.time().estimate;
        let ahead = Duration::from_micros(self.core.applied.time().0.saturating_sub(now.0));
        (ahead > MAX_AHEAD).then_some(ahead)
    }

    /// Whether the last records do not age yet, because no batch has followed them whose time a majority of the clocks confirms.
    fn has_unconfirmed_records(&self) -> bool {
        // In this order, so that records which are applied in between do not seem unconfirmed.
        self.end_at(|_| true) > self.end_at(|time| time != UNCONFIRMED)
    }

    /// The end of the records whose times meet a condition. It must hold for all earlier times, too.
    fn end_at(&self, condition: impl Fn(Timestamp) -> bool) -> Offset {
        self.core.applied.last_trim_point(|at| condition(at.time)).map_or(0, |at| at.end)
    }

    /// At the leader: corrects the times from which records age.
    pub(crate) async fn correct_times(&self) {
        let Some(correction) = self.time_correction().filter(|_| self.leader_term().is_some()) else { return };
        // After an error the next round tries again.
        if let Ok(outcome) = self.core.propose_change(correction, Intent::Apply) {
            outcome.await.ok();
        }
    }

    fn time_correction(&self) -> Option<CursorChange> {
        let vitals = &self.core.host.vitals;
        if let Some((from, to)) = vitals.times_in_doubt().map(RangeInclusive::into_inner)
            && self.end_at(|time| time <= to) > self.end_at(|time| time < from)
        {
            return Some(CursorChange::Unconfirm { from });
        }

        // Any batch confirms the earlier ones, so an empty trim does.
        let can_confirm = self.has_unconfirmed_records() && vitals.time().confirms(self.log_time());
        can_confirm.then(|| CursorChange::trim(0))
    }

    /// At the leader: moves the start to `offset`, unless it is there already.
    ///
    /// # Errors
    /// As [`Partition::append`], but a full disk is no error.
    #[doc(hidden)]
    pub async fn trim(&self, offset: Offset) -> Result<(), LogError> {
        if offset <= self.core.applied.trimmed() {
            return Ok(());
        }
        self.core.propose_change(CursorChange::trim(offset), Intent::Apply)?.await.map(drop)
    }

    /// Moves the start of this replica alone, to `limit` at most. A replica with a full disk needs this: it may never get the leader's
    /// trim, because it cannot write the entries before it.
    pub(crate) fn trim_alone(&self, retention: Retention, limit: Offset) {
        // Keeps a little more than the retention asks for, so that the leader's trim goes at least as far.
        let bytes = retention.bytes.map(|bytes| bytes.saturating_add(bytes.div_ceil(SIZE_STEPS)));
        let expired = self.expired_offset(Retention { bytes, ..retention });
        self.core.applied.raise_start(expired.unwrap_or_default().min(limit));
    }

    /// The next offset that this partition's service reads of a source. `None`: it does not listen to the topic, or that offset is
    /// deleted, so that the service can never continue. A service that has not recorded its start yet may choose any record that is
    /// kept, so it needs all of them.
    ///
    /// # Errors
    /// The service does not run on this node, or this replica may be behind.
    pub(crate) async fn listener_offset(
        &self,
        request: &pb::SourceOffsetRequest,
    ) -> Result<Option<Offset>, ServeError> {
        if !self.core.applied.listens_to(&request.topic).ok_or(ServeError::ServiceNotRunning)? {
            return Ok(None);
        }

        let offset = || {
            let cursor = self.source_offsets().into_iter().find(|(source, _)| *source == PartitionId(request.source));
            Some(cursor.map_or(request.start, |(_, read)| read)).filter(|read| *read >= request.start)
        };
        if offset().is_none() {
            self.core.await_consistency(Consistency::Linearizable).await?;
        }
        Ok(offset())
    }

    /// Bytes that could be purged, beyond those that a slow backup or replica may hold back.
    pub(crate) fn excess_bytes(&self) -> u64 {
        let Some(point) = self.core.applied.last_unneeded_point() else { return 0 };
        let base = self.base();
        // The log grows while a base is copied.
        let allowed = self.total_bytes().saturating_sub(point.log_bytes) / KEPT_PER_HELD + base.bytes;
        point.log_bytes.saturating_sub(base.log_bytes + allowed)
    }

    /// Purges entries that nobody needs, if that is due.
    pub(crate) async fn purge(&self, rules: PurgeRules) {
        self.core.applied.sweep_keys().await;
        if let Some(now) = self.core.host.vitals.time().earliest.filter(|_| rules.is_low) {
            self.core.applied.release_old_entries(now);
        }

        let mut result = self.try_purge(rules).await;
        let lacks_space = result.as_ref().is_err_and(is_out_of_space);
        self.retention_state().space_request = lacks_space.then(|| self.core.host.wal.request_space());
        if lacks_space {
            result = self.core.host.checkpoints.checkpoints().make_space().await.and(result);
        }

        let delay = result.unwrap_or_else(|error| {
            tracing::warn!(partition = %self.name(), %error, "cannot purge the log, retrying");
            Some(RetentionDelay::Storage(format!("cannot purge the log: {error}")))
        });
        let delay = delay.filter(|_| self.has_trimmed_records());
        self.retention_state().purge_delay = delay;
    }

    /// Whether the durable log has records below the start.
    fn has_trimmed_records(&self) -> bool {
        self.base().start.position.offset < self.core.applied.start()
    }

    /// Purges if that is due. Returns the reason why the log cannot be purged up to the start, if there is one.
    async fn try_purge(&self, rules: PurgeRules) -> io::Result<Option<RetentionDelay>> {
        let core = &self.core;
        let log = core.log.wal();
        let checkpoints = core.host.checkpoints.checkpoints();
        let continuous = core.host.backup.next(core.id);
        let backup = self.backup_position().into_iter().chain(continuous).min();
        checkpoints.remove_before_base(log).await?;
        if core.applied.lacks_machine() {
            return Ok(Some(RetentionDelay::Storage("the service does not run on this node".into())));
        }

        core.applied.forget_rejected_below(log.purged_durably().map_or(0, |purged| purged.index + 1));
        checkpoints.remove_excess_keys(core.id, &core.applied).await?;
        if rules.within.is_some() {
            self.remove_outdated_files().await?;
        }

        let may_wait = !(rules.is_low || rules.is_over_budget && self.excess_bytes() > 0);
        // openraft postpones a purge while a follower is being sent these entries. Choose no later base until that purge is done, or it
        // might be postponed forever.
        let first = core.applied.base().map_or(0, |base| base.index);
        if first != log.purged_durably().map_or(0, |purged| purged.index + 1) && self.leader_term().is_some() {
            if !may_wait {
                core.stream_floor.raise(first);
            }
            return Ok(Some(RetentionDelay::Replica));
        }
        if may_wait && checkpoints.is_base_held(core.id) {
            return Ok(Some(RetentionDelay::Replica));
        }
        // A build that waits for a majority keeps its log even on a low disk, so that its node can always go back.
        if !(rules.is_low && self.may_lead()) && core.applied.is_ahead_of_peers() {
            return Ok(Some(RetentionDelay::Update));
        }

        let limit = backup.filter(|_| may_wait).unwrap_or(u64::MAX);
        let start = core.applied.start();
        let trimmed = core.applied.last_trim_point(|at| at.end <= start);
        let unneeded = core.applied.last_unneeded_point();
        let goal =
            unneeded.and_then(|last| core.applied.last_trim_point(|at| at.index <= last.index && at.index < limit));
        let [trimmed_end, unneeded_end, goal_end] = [trimmed, unneeded, goal].map(|at| at.map_or(0, |at| at.end));

        if let Some(base) = self.next_base(rules, first..limit, goal).await? {
            if base.summary.start.position.offset >= goal_end {
                self.retention_state().caught_up = Some(Instant::now());
            }
            if !may_wait {
                core.stream_floor.raise(base.summary.position().index);
            }
            core.applied.set_base(base);
            // The base is openraft's snapshot. When it learns of a new one, it purges the log up to there.
            core.raft.trigger().snapshot().await.map_err(io::Error::other)?;
        }

        // Once a retention is removed, the answers among its deleted records expire by themselves. Only a low disk cannot wait.
        let matters = !rules.keeps_history || rules.is_low;
        let for_answers = (matters && unneeded_end < trimmed_end).then_some(RetentionDelay::Idempotency);
        // A continuous backup is always one interval behind.
        let for_backup = (goal_end < unneeded_end && continuous.is_none()).then_some(RetentionDelay::Backup);
        Ok(for_answers.or(for_backup))
    }

    /// Removes the files that are older than the base, once for each base.
    async fn remove_outdated_files(&self) -> io::Result<()> {
        let checkpoints = self.core.host.checkpoints.checkpoints();
        let base = checkpoints.base(self.id()).map(|base| base.last.index);
        if self.retention_state().swept != base {
            checkpoints.remove_outdated(self.id()).await?;
            self.retention_state().swept = base;
        }
        Ok(())
    }

    /// Whether a purge must remove the rows that the purged records have replaced. That takes space for a new table, so a low disk
    /// does it only for the keys of people.
    fn erases_rows(&self, rules: PurgeRules) -> bool {
        self.has_keys() || rules.within.is_some() && !rules.is_low
    }

    fn has_keys(&self) -> bool {
        self.core.topic == PEOPLE_TOPIC
    }

    /// An offset below which the WAL has no record of this replica, not even among the bytes that wait for the cleaner.
    pub(crate) fn erased_in_wal(&self) -> Offset {
        // In this order, because a purge vacates files before its base counts.
        let base = self.base();
        let start = base.start.position.offset;
        match self.core.log.wal().first_unerased().filter(|first| *first <= base.last.index) {
            Some(first) => self.core.applied.last_trim_point(|at| at.index < first).map_or(0, |at| at.end.min(start)),
            None => start,
        }
    }

    /// Prepares a base at one of these entries. `goal` is the last entry that nobody needs. `None`: no purge is due.
    async fn next_base(
        &self,
        rules: PurgeRules,
        entries: Range<u64>,
        goal: Option<TrimPoint>,
    ) -> io::Result<Option<Base>> {
        let goal = goal.filter(|goal| goal.end > self.newest_base().start.position.offset);
        let purged = match goal {
            Some(goal) if goal.index < entries.start => self.shorten_archive(rules, entries.clone(), goal).await?,
            _ => self.base_before_start(rules, entries.clone(), goal).await?,
        };
        match purged {
            Some(base) => Ok(Some(base)),
            None => self.compact(rules, entries, goal).await,
        }
    }

    /// Whether trimmed records have waited this long for a purge.
    fn has_waited(&self, time: Duration) -> bool {
        self.retention_state().caught_up.is_none_or(|at| at.elapsed() >= time)
    }

    /// Prepares a base that needs no archive: a checkpoint that exists, or else a new one at `goal`.
    async fn base_before_start(
        &self,
        rules: PurgeRules,
        entries: Range<u64>,
        goal: Option<TrimPoint>,
    ) -> io::Result<Option<Base>> {
        let applied = &self.core.applied;
        let log = self.core.log.wal();
        let checkpoints = self.core.host.checkpoints.checkpoints();
        let base = self.base();
        let goal = goal.filter(|goal| entries.contains(&goal.index));

        // All records in an archive are trimmed, and it is removed with its base.
        let frees_archive = base.archive_bytes > 0;
        let is_late = goal.is_some() && (frees_archive || rules.within.is_some_and(|time| self.has_waited(time)));
        if !is_late && !log.has_sealed_entries() {
            return Ok(None);
        }

        // A service without events has no records, so its log seems to be trimmed. But its command batches must be kept.
        let loses_history = |at: &CheckpointSummary| rules.keeps_history && at.end == 0 && at.eventless_bytes > 0;
        let is_usable = |at: &CheckpointSummary| {
            let is_needed = at.end > applied.start() || loses_history(at) || applied.needs_entries_up_to(at.last.index);
            entries.contains(&at.last.index) && !is_needed
        };
        // A checkpoint with replaced rows will do on the way to the goal, because the replay up to there removes them. No base may
        // have the key of a forgotten person.
        let erases_rows = self.erases_rows(rules);
        let keeps_replaced_rows = |at: &CheckpointSummary| {
            let is_last = self.has_keys() || goal.is_none_or(|goal| goal.end <= at.end);
            erases_rows && is_last && at.may_have_replaced_rows(at.position()) && applied.detached().is_some()
        };
        let summaries = checkpoints.summaries(self.id()).await?;
        let existing = summaries.into_iter().rfind(|at| is_usable(at) && !keeps_replaced_rows(at));

        // Only a replay leaves out the keys that a trim has forgotten.
        let sheds_keys = goal.is_some_and(|goal| goal.end <= applied.trimmed())
            && applied.has_excess_keys(existing.unwrap_or(base).bytes);
        if let Some(existing) = existing.filter(|_| !sheds_keys || applied.detached().is_none()) {
            return checkpoints.prepare_base(log, applied, existing.last.index, None).await.map(Some);
        }

        let is_worth_it = |goal: &TrimPoint| {
            let kept = self.total_bytes().saturating_sub(goal.log_bytes);
            is_late
                || rules.is_low
                || sheds_keys
                || goal.log_bytes >= base.log_bytes + base.bytes.max(kept / KEPT_PER_REPLAYED)
        };
        match goal.filter(is_worth_it).and_then(|goal| Some((goal, applied.detached()?))) {
            Some((goal, scratch)) => {
                checkpoints.replay_base(log, applied, scratch, goal.index, None, erases_rows).await.map(Some)
            }
            None => Ok(None),
        }
    }

    /// Prepares a new base one entry after the current one, with an archive that leaves out the entries up to `goal`.
    async fn shorten_archive(
        &self,
        rules: PurgeRules,
        entries: Range<u64>,
        goal: TrimPoint,
    ) -> io::Result<Option<Base>> {
        let applied = &self.core.applied;
        let base = self.newest_base();
        let removed = goal.record_bytes.saturating_sub(base.start.record_bytes);
        let kept = base.record_bytes.saturating_sub(goal.record_bytes);
        let is_late = rules.within.is_some_and(|time| self.has_waited(time + rules.archive_grace));
        let is_due = is_late || rules.is_low || removed >= kept / KEPT_PER_REPLAYED;
        if !is_due || entries.is_empty() || entries.start >= applied.next_index() {
            return Ok(None);
        }
        let Some(scratch) = applied.detached() else { return Ok(None) };

        let needed = base.archive_bytes.saturating_sub(removed) + base.bytes;
        if needed > self.core.host.vitals.disk_space().free {
            return Err(io::Error::other(format!("it needs {needed} free bytes to copy the records that are kept")));
        }

        let start = start_after(goal, base.start);
        let checkpoints = self.core.host.checkpoints.checkpoints();
        let log = self.core.log.wal();
        checkpoints
            .replay_base(log, applied, scratch, entries.start, Some(start), self.erases_rows(rules))
            .await
            .map(Some)
    }

    /// Prepares a base with an archive, if most of the log up to a checkpoint is bookkeeping.
    async fn compact(
        &self,
        rules: PurgeRules,
        entries: Range<u64>,
        goal: Option<TrimPoint>,
    ) -> io::Result<Option<Base>> {
        let applied = &self.core.applied;
        let log = self.core.log.wal();
        let checkpoints = self.core.host.checkpoints.checkpoints();
        if !log.has_sealed_entries() {
            return Ok(None);
        }

        let base = self.newest_base();
        let min_removed = MIN_REMOVED.min(self.core.host.wal.segment_bytes() / 4);
        let mut start = goal.map_or(base.start, |goal| start_after(goal, base.start));
        let is_worth_it = |at: &CheckpointSummary| {
            if self.erases_rows(rules) && at.may_have_replaced_rows(start.position) {
                return false;
            }

            let Compaction { removed, copied, .. } = Compaction::between(&base, at, rules, min_removed);
            let has_kept_entries = goal.is_none_or(|goal| goal.index < at.last.index);
            let is_possible = has_kept_entries && entries.contains(&at.last.index) && self.has_room_for(copied);
            is_possible && removed >= min_removed.max(copied.saturating_mul(REMOVED_PER_COPIED))
        };
        let candidates = checkpoints.summaries(self.id()).await?.into_iter().filter(is_worth_it);
        let Some(next) = self.choose_compaction(candidates.collect()) else { return Ok(None) };

        let index = next.last.index;
        if !Compaction::between(&base, &next, rules, min_removed).keeps_history {
            start.history = start.history.max(applied.first_needed_index().min(index + 1));
        }
        tracing::info!(partition = %self.name(), index, "compacting the log: most of it is commits or refused requests");
        checkpoints.prepare_base(log, applied, index, Some(start)).await.map(Some)
    }

    /// Chooses the newest of these checkpoints, and returns it in the first round after [`COMPACTION_DELAY`].
    fn choose_compaction(&self, candidates: Vec<CheckpointSummary>) -> Option<CheckpointSummary> {
        let chosen = &mut self.retention_state().compaction;
        chosen.take_if(|(checkpoint, _)| !candidates.contains(checkpoint));
        let newest = *candidates.last()?;
        chosen.get_or_insert_with(|| (newest, Instant::now()));
        chosen.take_if(|(_, since)| since.elapsed() >= COMPACTION_DELAY).map(|(checkpoint, _)| checkpoint)
    }

    /// Whether a new file of this size takes at most half of the free space.
    fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= self.core.host.vitals.disk_space().free / 2
    }
}

/// The new start of a log that began at `before`, once the entries up to a trim point are removed.
fn start_after(point: TrimPoint, before: LogStart) -> LogStart {
    let position = LogPosition { offset: point.end, index: point.index + 1 };
    LogStart { position, record_bytes: point.record_bytes, history: before.history.max(position.index) }
}

/// What a compaction from one base to the next would do.
struct Compaction {
    /// The gain of the compaction, in bytes.
    removed: u64,
    /// The cost of the compaction, in bytes.
    copied: u64,
    /// The compaction keeps the command batches without records.
    keeps_history: bool,
}

impl Compaction {
    fn between(base: &CheckpointSummary, next: &CheckpointSummary, rules: PurgeRules, min_removed: u64) -> Self {
        // The state of a service can be rebuilt as long as all its command batches are kept. So those without events stay, unless they
        // take more space than the events.
        let events = next.log_bytes.saturating_sub(next.bookkeeping_bytes + next.eventless_bytes);
        let is_history_cheap = base.start.history == 0 && next.eventless_bytes <= events.max(min_removed);
        let keeps_history = rules.keeps_history || is_history_cheap;

        let growth = |size: fn(&CheckpointSummary) -> u64| size(next).saturating_sub(size(base));
        let eventless = if keeps_history { 0 } else { growth(|at| at.eventless_bytes) };
        let removed = growth(|at| at.bookkeeping_bytes) + eventless;
        let copied = base.archive_bytes + growth(|at| at.log_bytes).saturating_sub(removed);
        Compaction { removed, copied, keeps_history }
    }
}
