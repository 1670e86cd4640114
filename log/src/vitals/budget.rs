//! A limit on how much may be in flight at once.
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// A limit in the owner's unit: bytes or requests. Never waits.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicU64,
    limit: u64,
}

/// An amount taken from a [`Budget`]; returned when dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    budget: Arc<Budget>,
    amount: u64,
}

impl Budget {
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Budget { used: AtomicU64::new(0), limit })
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// The amount in use.
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes an amount even above the limit, for owners that have a limit of their own.
    pub(crate) fn charge(self: &Arc<Self>, amount: u64) -> Permit {
        self.used.fetch_add(amount, Ordering::Relaxed);
        Permit { budget: self.clone(), amount }
    }

    /// Takes an amount. If nothing is in use, any amount is granted. The error is the amount already in use.
    pub(crate) fn take(self: &Arc<Self>, amount: u64) -> Result<Permit, u64> {
        let before = self.used.fetch_add(amount, Ordering::Relaxed);
        let share = Permit { budget: self.clone(), amount };
        if before > 0 && before.saturating_add(amount) > self.limit { Err(before) } else { Ok(share) }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_refuses_above_limit_and_reuses_returned_amounts() {
        let budget = Budget::new(10);
        let first = budget.take(6).unwrap();
        assert_eq!(budget.take(5).unwrap_err(), 6);
        let second = budget.take(4).unwrap();
        assert_eq!(budget.used(), 10, "refused amounts are not counted");
        drop((first, second));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn charge_may_exceed_limit_and_counts() {
        let budget = Budget::new(10);
        let taken = budget.take(8).unwrap();
        let charged = budget.charge(5);
        drop(taken);
        assert_eq!((budget.used(), budget.take(6).unwrap_err()), (5, 5));
        drop(charged);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn amount_larger_than_budget_passes_alone() {
        let budget = Budget::new(10);
        let large = budget.take(50).unwrap();
        assert_eq!(budget.take(1).unwrap_err(), 50);
        drop(large);
        budget.take(1).unwrap();
    }
}
