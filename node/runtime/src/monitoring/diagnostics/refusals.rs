//! Tells lasting refusals of clients from single ones. Pure.
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A cause is reported once it has occurred in this many rounds within [`WINDOW`]. A round takes a second.
const MIN_ROUNDS: usize = 5;
const WINDOW: Duration = Duration::from_mins(1);
/// Causes that are reported, at most.
const MAX_REPORTED: usize = 20;

/// For each cause, the uptimes of the recent rounds in which it has occurred.
#[derive(Default)]
pub(super) struct RecentRefusals(BTreeMap<String, Vec<Duration>>);

impl RecentRefusals {
    pub(super) fn add_round(&mut self, causes: BTreeSet<String>, uptime: Duration) {
        for cause in causes {
            self.0.entry(cause).or_default().push(uptime);
        }

        self.0.retain(|_, rounds| {
            rounds.retain(|at| uptime < *at + WINDOW);
            !rounds.is_empty()
        });
    }

    pub(super) fn lasting(&self) -> Vec<String> {
        let lasting = self.0.iter().filter(|(_, rounds)| rounds.len() >= MIN_ROUNDS);
        lasting.map(|(cause, _)| cause.clone()).take(MAX_REPORTED).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::access::Quota;
    use corduroy_log::Refusals;

    #[test]
    fn used_share_is_reported_only_while_its_refusals_last() {
        let refusals = Refusals::default();
        let quota = Quota::new(100);
        quota.report_to(refusals.clone(), "memory");

        let mut recent = RecentRefusals::default();
        let mut round = |second, refused: &[&str]| {
            assert!(quota.take(&"bob".into(), 1).is_some());
            assert!(refused.iter().all(|name| quota.take(&(*name).into(), 99).is_none()));
            recent.add_round(refusals.take(), Duration::from_secs(second));
            recent.lasting()
        };

        assert_eq!(round(0, &["ada"; 50]), [""; 0]);
        assert!((1..5).all(|second| round(second, &["eve"]).is_empty()));
        assert_eq!(round(5, &["eve"]), [r#""eve" has used up its share of the memory"#]);
        assert_eq!(round(60, &[]).len(), 1);
        assert_eq!(round(61, &[]), [""; 0]);
    }
}
