//! The continuous backup: the leader of the cluster map stores an increment in each interval. Full backups and cleaning run beside that.
//!
//! **Invariant**: nothing in the log waits for the store. Replicas keep entries for the backup only while it stores increments, and only
//! within the budget of `partition::retention`.
use super::{
    BackupError, BackupSummary,
    clean::{Cleaned, clean},
    copy::{RETRY_PAUSE, read_cluster_ends},
    ends::announce,
    full::write_full,
    objects::{Objects, Repository},
    series::{IfUnavailable, Series, SeriesOptions, micros},
};
use crate::{
    cluster::CLUSTER_TOPIC,
    log::Log,
    world::{self, Instant},
};
use corduroy_proto::{Timestamp, v1 as pb};
use futures::future::{Either, maybe_done, select};
use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// How often a node checks whether it is the one to copy.
const ROLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a partition may be unavailable before the backup goes on without it. An election takes less.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request to the store is repeated. After that, the work on a full backup is lost.
const STORE_TIMEOUT: Duration = Duration::from_hours(1);
/// Replicas keep entries for this many intervals after the last increment, and at least for [`MIN_LEASE`].
const LEASE_INTERVALS: u32 = 3;
const MIN_LEASE: Duration = Duration::from_secs(60);
/// The longest pause after an increment has failed.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Time between two cleanings.
const CLEANING_INTERVAL: Duration = Duration::from_hours(1);
/// Pause after a full backup or a cleaning has failed.
const MAINTENANCE_PAUSE: Duration = Duration::from_mins(5);

/// Copies a cluster into a repository for as long as it runs. Run it on every node, with the same settings: one of them copies at a time.
///
/// Losing all disks then loses at most one interval and one upload, while the store keeps up. A [held](Log::is_held) cluster is not
/// copied, because it may be the test of a backup.
#[derive(Debug)]
pub struct ContinuousBackup {
    repository: Repository,
    every: Duration,
    keep: Duration,
    state: Mutex<State>,
    /// The last error of a request that is being repeated.
    trouble: Arc<Mutex<Option<String>>>,
}

#[derive(Debug, Default)]
struct State {
    is_copying: bool,
    last: Option<BackupSummary>,
    key_starts: Vec<u64>,
    /// Why no increments are stored.
    failure: Option<String>,
    /// Why the last full backup has failed, or why a new one is needed.
    full_failure: Option<String>,
    cleaning_failure: Option<String>,
}

/// What a node knows of the continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupStatus {
    /// The backup has everything that was acknowledged before this time. `None`: this node has heard of no restore point since its start.
    pub as_of: Option<Timestamp>,
    /// This node is the one that copies. Only then it knows the other fields.
    pub is_copying: bool,
    /// The last restore point.
    pub last: Option<BackupSummary>,
    /// What does not work, as a sentence.
    pub failure: Option<String>,
}

impl ContinuousBackup {
    /// `every`: the time between two restore points. `keep`: how long they are kept.
    pub fn new(repository: Repository, every: Duration, keep: Duration) -> Self {
        ContinuousBackup { repository, every, keep, state: Mutex::default(), trouble: Arc::default() }
    }

    /// Copies the cluster whenever this node leads the cluster map. Returns when the log stops, and can be dropped at any time.
    pub async fn run(&self, log: &Log) {
        let is_copier = || {
            let leads = log.partition(CLUSTER_TOPIC, 0).is_ok_and(|map| map.leader_term().is_some());
            leads && !log.is_held() && !log.is_stopping()
        };
        let while_role_is = |role: bool| async move {
            while is_copier() == role && !log.is_stopping() {
                world::sleep(ROLE_INTERVAL).await;
            }
        };

        while !log.is_stopping() {
            while_role_is(false).await;
            self.state().is_copying = true;
            world::select2(while_role_is(true), Box::pin(self.copy(log))).await;

            *self.state() = State::default();
            self.trouble.lock().expect("no panic while it is locked").take();
        }
    }

    /// What this node knows.
    pub fn status(&self, log: &Log) -> BackupStatus {
        let trouble = self.trouble.lock().expect("no panic while it is locked").clone();
        let state = self.state();
        let failures = [&trouble, &state.failure, &state.full_failure, &state.cleaning_failure];

        BackupStatus {
            as_of: log.controller().host.backup.as_of(),
            is_copying: state.is_copying,
            last: state.last.clone().map(|last| BackupSummary { key_starts: state.key_starts.clone(), ..last }),
            failure: failures.into_iter().flatten().next().cloned(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while it is locked")
    }

    /// Never returns.
    async fn copy(&self, log: &Log) {
        let mut objects = Objects::new(&self.repository, log.env(), log.cluster());
        objects.timeout = STORE_TIMEOUT;
        objects.trouble = self.trouble.clone();

        let mut pause = ROLE_INTERVAL;
        loop {
            let Err(error) = Copier::run(self, log, &objects).await;
            // The first pause is short, because the former leader may only have stored one more increment.
            let has_failed_before = self.state().failure.is_some();
            pause = if has_failed_before { MAX_PAUSE.min(2 * pause) } else { ROLE_INTERVAL };

            let failure = Some(error.to_string());
            if std::mem::replace(&mut self.state().failure, failure.clone()) != failure {
                tracing::warn!(%error, "the continuous backup has failed, retrying");
            }
            world::sleep(pause).await;
        }
    }
}

/// The work of the node that copies, until the first error of an increment.
struct Copier<'a> {
    backup: &'a ContinuousBackup,
    log: &'a Log,
    objects: &'a Objects,
    series: Series<'a>,
    next_increment: Instant,
    next_cleaning: Instant,
    /// No full backup begins before this time.
    next_full: Instant,
    /// Objects are missing, so the next full backup must share none.
    is_broken: bool,
}

impl<'a> Copier<'a> {
    async fn run(backup: &'a ContinuousBackup, log: &'a Log, objects: &'a Objects) -> Result<Infallible, BackupError> {
        let as_of = log.controller().host.backup.as_of();
        let options = SeriesOptions { every: backup.every, keep: Some(backup.keep), as_of };
        let series = Series::open(log, objects, options, log.time().estimate).await?;
        let now = Instant::now();
        let mut copier = Copier {
            backup,
            log,
            objects,
            series,
            next_increment: now,
            next_cleaning: now,
            next_full: now,
            is_broken: false,
        };

        // A restore point that an earlier leader has stored counts, even if this one cannot store any.
        if as_of.is_none() {
            copier.publish().await;
        }
        if backup.state().failure.is_some() && copier.series.has_full() {
            copier.make_room().await?;
        }

        loop {
            world::sleep_until(copier.next_increment).await;
            copier.store_increment().await?;

            if copier.series.has_full() && Instant::now() >= copier.next_cleaning {
                copier.clean().await?;
            }
            if copier.needs_full() && Instant::now() >= copier.next_full {
                copier.write_full().await?;
            }
        }
    }

    /// Deletes what has expired, in case the store is full.
    async fn make_room(&mut self) -> Result<(), BackupError> {
        let ends = read_cluster_ends(self.log).await?;
        self.series.expire(&ends).await?;
        // A failure shows at the regular cleaning.
        clean(self.objects).await.ok();
        Ok(())
    }

    async fn store_increment(&mut self) -> Result<(), BackupError> {
        let began = Instant::now();
        let ends = self.read_ends().await?;
        self.series.advance(&ends, IfUnavailable::Skip(PARTITION_TIMEOUT)).await?;
        self.backup.state().failure = None;
        self.publish().await;

        // An increment with a base is no restore point. The next one is, unless it waits until further entries are purged.
        let is_urgent = self.series.has_full() && !self.series.is_at_point();
        self.next_increment = began + if is_urgent { RETRY_PAUSE } else { self.backup.every };
        Ok(())
    }

    /// Reads the ends of all logs. Waits a moment for partitions that were available until now.
    async fn read_ends(&self) -> Result<pb::ClusterEnds, BackupError> {
        let began = Instant::now();
        let partial: Vec<u64> = self.series.partial().collect();
        loop {
            let ends = read_cluster_ends(self.log).await?;
            let is_expected = |end: &pb::LogEnd| end.failure.is_empty() || partial.contains(&end.partition);
            if ends.logs.iter().all(is_expected) || began.elapsed() >= PARTITION_TIMEOUT {
                return Ok(ends);
            }
            world::sleep(RETRY_PAUSE).await;
        }
    }

    /// Tells the status and all replicas how far the backup has come.
    async fn publish(&self) {
        let Some(summary) = self.series.summary() else { return };
        let lease = micros(MIN_LEASE.max(LEASE_INTERVALS * self.backup.every));
        let position = pb::BackupPosition { as_of: summary.as_of.0, next: self.series.positions(), lease };

        self.backup.state().last = Some(summary);
        announce(self.log, position).await;
    }

    /// While a partition is not available, a new full backup would lack its earlier copy.
    fn needs_full(&self) -> bool {
        !self.series.has_full() || self.is_broken || self.series.is_full_due() && self.series.partial().next().is_none()
    }

    async fn write_full(&mut self) -> Result<(), BackupError> {
        let ends = self.read_ends().await?;
        self.series.begin_full(&ends).await?;
        let ends = self.read_ends().await?;
        let is_complete = ends.logs.iter().all(|end| end.failure.is_empty());
        if !is_complete && self.series.has_full() && !self.is_broken {
            self.series.end_full(None);
            return Ok(());
        }

        let plan = self.series.plan_full(ends, !self.is_broken);
        let objects = self.objects;
        let log = self.log;
        let work = async move {
            // Remove what earlier attempts have left. A failure shows at the regular cleaning.
            clean(objects).await.ok();
            write_full(log, objects, plan).await
        };

        match self.beside_increments(Box::pin(work)).await? {
            Ok(full) => {
                self.series.end_full(Some(full));
                self.is_broken = false;
                self.backup.state().full_failure = None;
                self.next_increment = Instant::now();
            }
            Err(error) => {
                tracing::warn!(%error, "the full backup has failed, retrying later");
                self.series.end_full(None);
                self.backup.state().full_failure = Some(format!("the full backup has failed: {error}"));
                let pause = if self.series.has_full() { self.maintenance_pause() } else { self.backup.every };
                self.next_full = Instant::now() + pause;
            }
        }
        self.next_cleaning = Instant::now();
        Ok(())
    }

    async fn clean(&mut self) -> Result<(), BackupError> {
        let cleaned = self.beside_increments(Box::pin(clean(self.objects))).await?;
        let pause =
            if cleaned.is_ok() { CLEANING_INTERVAL.min(self.series.full_interval()) } else { self.maintenance_pause() };
        self.next_cleaning = Instant::now() + pause;

        let mut state = self.backup.state();
        state.cleaning_failure =
            cleaned.as_ref().err().map(|error| format!("expired objects are not deleted: {error}"));
        match cleaned {
            Ok(Cleaned::Intact { key_starts }) => state.key_starts = key_starts,
            Ok(Cleaned::Broken(error)) => {
                tracing::warn!(%error, "the backup lacks an object, so everything is copied again");
                state.full_failure = Some(format!("{error}, so everything is copied again"));
                self.is_broken = true;
            }
            Err(error) => tracing::warn!(%error, "cannot delete the expired objects of the backup, retrying later"),
        }
        Ok(())
    }

    fn maintenance_pause(&self) -> Duration {
        MAINTENANCE_PAUSE.min(self.series.full_interval())
    }

    /// Stores increments on time until some other work is done.
    async fn beside_increments<T>(&mut self, work: impl Future<Output = T>) -> Result<T, BackupError> {
        let mut work = pin!(maybe_done(work));
        while world::timeout_at(self.next_increment, work.as_mut()).await.is_err() {
            // An increment is never dropped halfway, because it may be stored.
            match select(Box::pin(self.store_increment()), work.as_mut()).await {
                Either::Left((stored, _)) => stored?,
                Either::Right(((), increment)) => increment.await?,
            }
        }
        Ok(work.take_output().expect("the work is done"))
    }
}
