//! Divides a limited resource, such as memory, among principals (named clients), so that one cannot use up what the others need.
use corduroy_log::world::real::is_fair_share;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// An amount of which each principal may hold a [share](is_fair_share). Clones refer to the same amount.
#[derive(Clone, Debug)]
pub(crate) struct Quota {
    limit: usize,
    held: Arc<Mutex<Holdings>>,
}

#[derive(Debug, Default)]
struct Holdings {
    total: usize,
    by_principal: HashMap<Arc<str>, usize>,
    /// For each suspended principal, the time until which it gets no permits.
    suspended: HashMap<Arc<str>, Instant>,
}

/// A part of a [`Quota`]. Free again when this is dropped.
#[derive(Debug)]
pub(crate) struct QuotaPermit {
    quota: Quota,
    principal: Arc<str>,
    amount: usize,
}

impl Quota {
    pub(crate) fn new(limit: usize) -> Self {
        Quota { limit, held: Arc::default() }
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// The amount that no principal holds.
    pub(crate) fn free(&self) -> usize {
        self.limit - self.lock().total
    }

    /// Refuses new permits to a principal for this long. If it is suspended already, the suspension is extended.
    pub(crate) fn suspend(&self, principal: &Arc<str>, duration: Duration) {
        let now = Instant::now();
        let mut held = self.lock();
        held.suspended.retain(|_, until| *until > now);
        *held.suspended.entry(principal.clone()).or_insert(now) += duration;
    }

    /// `None`: the principal would have more than its share, or is suspended.
    pub(crate) fn take(&self, principal: &Arc<str>, amount: usize) -> Option<QuotaPermit> {
        let mut held = self.lock();
        let own = held.by_principal.get(principal).unwrap_or(&0) + amount;
        let is_suspended = held.suspended.get(principal).is_some_and(|until| *until > Instant::now());
        if is_suspended || !is_fair_share(own, held.total + amount, self.limit) {
            return None;
        }

        held.total += amount;
        held.by_principal.insert(principal.clone(), own);
        Some(QuotaPermit { quota: self.clone(), principal: principal.clone(), amount })
    }

    fn lock(&self) -> MutexGuard<'_, Holdings> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let mut held = self.quota.lock();
        held.total -= self.amount;
        match held.by_principal.get_mut(&self.principal) {
            Some(own) if *own > self.amount => *own -= self.amount,
            _ => _ = held.by_principal.remove(&self.principal),
        }
    }
}
