//! Divides a limited resource, such as memory, among principals (named clients), so that one cannot use up what the others need.
use corduroy_log::{Refusals, world::real::is_fair_share};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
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
    report: Option<Report>,
}

/// Where a quota records its refusals.
#[derive(Debug)]
struct Report {
    refusals: Refusals,
    resource: &'static str,
}

/// The cause of a refusal, for [`Refusals`].
pub(crate) fn describe_used_share(principal: &str, resource: &str) -> String {
    match principal {
        "" => format!("clients without a name have used up their share of the {resource}"),
        name => format!("{name:?} has used up its share of the {resource}"),
    }
}

/// A part of a limited resource, such as the memory for clients. Free again when this is dropped.
#[derive(Debug)]
pub struct QuotaPermit {
    quota: Quota,
    principal: Arc<str>,
    amount: usize,
}

impl Quota {
    pub(crate) fn new(limit: usize) -> Self {
        Quota { limit, held: Arc::default() }
    }

    /// Records each refusal from now on. `resource`: what is limited, such as `memory for clients`.
    pub(crate) fn report_to(&self, refusals: Refusals, resource: &'static str) {
        self.lock().report = Some(Report { refusals, resource });
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// The amount that no principal holds.
    pub(crate) fn free(&self) -> usize {
        self.limit - self.lock().total
    }

    /// The amount that a principal holds.
    pub(crate) fn held_by(&self, principal: &str) -> usize {
        self.lock().by_principal.get(principal).copied().unwrap_or(0)
    }

    /// `None`: the principal would have more than its share.
    pub(crate) fn take(&self, principal: &Arc<str>, amount: usize) -> Option<QuotaPermit> {
        let mut held = self.lock();
        let own = held.by_principal.get(principal).unwrap_or(&0) + amount;
        if !is_fair_share(own, held.total + amount, self.limit) {
            if let Some(Report { refusals, resource }) = &held.report {
                refusals.record(describe_used_share(principal, resource));
            }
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

/// Orders items so that their owners take turns: the first item of each owner, then the second one of each, and so on. So a list
/// that is cut to a limit has a share for each owner. Items without an owner are in the first round. Within a round the order stays.
pub(crate) fn take_turns_by_owner<T>(items: Vec<T>, owner_of: impl Fn(&T) -> Option<&str>) -> Vec<T> {
    let mut counts = HashMap::<&str, usize>::new();
    let mut rounds = Vec::new();
    for item in &items {
        let count = owner_of(item).map(|owner| counts.entry(owner).and_modify(|count| *count += 1).or_default());
        rounds.push(count.map_or(0, |count| *count));
    }

    let mut items = Vec::from_iter(rounds.into_iter().zip(items));
    items.sort_by_key(|(round, _)| *round);
    items.into_iter().map(|(_, item)| item).collect()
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
