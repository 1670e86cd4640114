//! The stores of a view: opening the newest one, creating a new one, and discarding a bad one.
//!
//! A store is a folder `NAME.GENERATION`; each new store gets a higher generation. It has the suffix `.new` while it is built, and `.bad`
//! while it is removed. The *keeper* is the task that owns it, and the *board* is the status that other tasks read.
use super::{Keeper, Phase};
use crate::{
    view::{
        RebuildReason, ViewState,
        position::{format_change, has_version},
        scan::Scan,
    },
    world::{Instant, StoreError, ViewStore},
};
use corduroy_proto::Backoff;
use std::{path::Path, time::Duration};

/// Pauses before a new store is tried after repeated failures.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

impl Keeper {
    pub(super) fn store(&self) -> Option<&dyn ViewStore> {
        match &self.phase {
            Phase::Building { store } | Phase::Following { store, .. } => Some(store.as_ref()),
            _ => None,
        }
    }

    pub(super) fn enter(&mut self, phase: Phase, state: ViewState) {
        self.phase = phase;
        self.board.lock().state = state;
    }

    /// Opens the newest store and removes all others.
    pub(super) fn open_newest(&mut self) {
        let names = match self.views.list(&self.dir) {
            Ok(names) => names,
            Err(error) => return self.retry_later(&error.to_string()),
        };

        let prefix = format!("{}.", self.view.name());
        let mut complete = Vec::new();
        for name in names {
            let Some(suffix) = name.strip_prefix(&prefix) else { continue };
            let generation = suffix.split('.').next().and_then(|digits| digits.parse::<u64>().ok());
            self.generation = self.generation.max(generation.unwrap_or(0));
            match suffix.parse::<u64>() {
                Ok(generation) => complete.push(generation),
                Err(_) => self.remove(&self.dir.join(&name)),
            }
        }

        let newest = complete.iter().max().copied();
        for older in complete.into_iter().filter(|generation| Some(*generation) != newest) {
            self.remove(&self.dir.join(format!("{prefix}{older}")));
        }

        match newest {
            Some(generation) => {
                self.path = self.dir.join(format!("{prefix}{generation}"));
                self.open();
            }
            None => {
                if !self.is_new {
                    self.record_rebuild(RebuildReason::Missing, "no store exists");
                }
                self.create();
            }
        }
    }

    pub(super) fn open(&mut self) {
        let opened = self.views.open(&self.path, self.cache_bytes);
        let opened = opened.and_then(|store| has_version(&*store, self.view.version()).map(|fits| (store, fits)));
        match opened {
            Ok((store, true)) => self.enter(Phase::Verifying { store, scan: Scan::default() }, ViewState::Opening),
            Ok((store, false)) => {
                drop(store);
                self.discard(RebuildReason::Version, "the store was written by another build");
            }
            Err(error) => self.discard(RebuildReason::Unopenable, &error.to_string()),
        }
    }

    /// Creates an empty store under a temporary name.
    pub(super) fn create(&mut self) {
        self.generation += 1;
        self.peak_bytes = 0;
        self.has_lost_partition = false;
        self.path = self.dir.join(format!("{}.{}.new", self.view.name(), self.generation));
        self.positions.clear();

        let created = self.views.create(&self.path, self.cache_bytes).and_then(|mut store| {
            store.apply(vec![format_change(self.view.version())])?;
            Ok(store)
        });
        match created {
            Ok(store) => self.enter(Phase::Building { store }, ViewState::Rebuilding),
            Err(error) => {
                let path = self.path.clone();
                self.remove(&path);
                self.retry_later(&error.to_string());
            }
        }
    }

    pub(super) fn verify(&mut self) {
        let Phase::Verifying { store, scan } = &mut self.phase else { return };
        match scan.step(store.as_ref(), self.view.trees()) {
            Ok(None) => {}
            Err(error) => self.discard_failed(&error),
            Ok(Some(positions)) => {
                let pairs = scan.pairs;
                let Phase::Verifying { store, .. } = std::mem::replace(&mut self.phase, Phase::New) else { return };
                tracing::debug!(view = self.view.name(), pairs, partitions = positions.len(), "verified");

                self.positions = positions;
                self.reset_stages();
                self.find_deleted();
                self.enter(Phase::Following { store, since: Instant::now() }, ViewState::Following);
            }
        }
    }

    /// Gives a complete new store its final name. The store is then opened and verified like any other.
    pub(super) fn publish(&mut self) {
        let Phase::Building { store } = std::mem::replace(&mut self.phase, Phase::New) else { return };
        self.unflushed_since = None;

        let to = self.dir.join(format!("{}.{}", self.view.name(), self.generation));
        let renamed = store.close().and_then(|()| self.views.rename(&self.path, &to));
        match renamed {
            Ok(()) => {
                self.path = to;
                self.open();
            }
            Err(error) => self.discard_failed(&error),
        }
    }

    /// Discards the store after it has returned an error.
    pub(super) fn discard_failed(&mut self, error: &StoreError) {
        let reason = match error {
            StoreError::Failed(_) => RebuildReason::Failed,
            StoreError::Panicked(_) => RebuildReason::Panicked,
            StoreError::Damaged(_) => RebuildReason::Damaged,
        };
        self.discard(reason, &error.to_string());
    }

    /// Discards the store and starts a rebuild.
    pub(super) fn discard(&mut self, reason: RebuildReason, why: &str) {
        self.record_rebuild(reason, why);

        // Threads of the old store may still write to its path, so a new store always gets another name.
        self.phase = Phase::New;
        self.unflushed_since = None;
        let bad = self.dir.join(format!("{}.{}.bad", self.view.name(), self.generation));
        let moved = self.views.rename(&self.path, &bad).map(|()| bad);
        self.remove(&moved.unwrap_or_else(|_| self.path.clone()));

        self.positions.clear();
        self.reset_stages();
        self.retry_later(why);
    }

    /// Tries again with a new store: at once the first time, later after a growing pause.
    pub(super) fn retry_later(&mut self, why: &str) {
        let pause = self.backoff.as_mut().map_or(Duration::ZERO, Backoff::next_pause);
        self.backoff.get_or_insert(PAUSES);
        self.board.lock().last = Some(why.to_owned());
        let state = if pause.is_zero() { ViewState::Rebuilding } else { ViewState::Failing };
        self.enter(Phase::Waiting { until: Instant::now() + pause }, state);
    }

    /// Counts and logs a rebuild.
    pub(super) fn record_rebuild(&mut self, reason: RebuildReason, why: &str) {
        tracing::warn!(view = self.view.name(), %reason, why, "rebuilding the view");
        let mut board = self.board.lock();
        *board.rebuilds.entry(reason).or_default() += 1;
        board.last = Some(format!("{reason}: {why}"));
    }

    /// Removes a store. If that fails, the next start tries again.
    pub(super) fn remove(&self, path: &Path) {
        if let Err(error) = self.views.remove(path) {
            tracing::warn!(view = self.view.name(), %error, "cannot remove an old store of the view; the next start tries again");
        }
    }
}
