//! Errors of this node that are not published yet, counted by *fingerprint*: a hash that ignores the numbers and ids in their texts.
use super::alert::{Alert, AlertKind, fingerprint, truncated};
use corduroy_log::NodeId;
use jiff::Timestamp;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Maximum number of fingerprints. Errors with further ones are only in the node's own log.
const MAX_PENDING: usize = 1000;

/// The unpublished alerts, by fingerprint.
#[derive(Debug, Default)]
pub(crate) struct PendingAlerts(Mutex<BTreeMap<String, Alert>>);

impl PendingAlerts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Alert>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds `count` errors with the same text. `service`: empty for errors of the node.
    pub(crate) fn add(&self, node: NodeId, kind: AlertKind, service: &str, text: String, count: u64) {
        let now = Timestamp::now();
        let fingerprint = fingerprint(kind, service, &text);
        let service = service.to_owned();
        let text = truncated(&text);
        let first_at = now;
        let last_at = now;
        let alert = Alert { fingerprint, kind, service, text, count, first_at, last_at, node, letters: None };
        self.put_back(vec![alert]);
    }

    /// Removes and returns up to `limit` alerts to publish, the oldest first.
    pub(crate) fn take(&self, limit: usize) -> Vec<Alert> {
        let mut pending = self.lock();
        let mut oldest: Vec<_> = pending.values().map(|alert| (alert.first_at, alert.fingerprint.clone())).collect();
        oldest.sort();
        oldest.into_iter().take(limit).filter_map(|(_, fingerprint)| pending.remove(&fingerprint)).collect()
    }

    /// Adds alerts that could not be published. Merges them with newer ones that have the same fingerprint.
    pub(crate) fn put_back(&self, alerts: Vec<Alert>) {
        let mut pending = self.lock();
        for alert in alerts {
            if let Some(known) = pending.get_mut(&alert.fingerprint) {
                known.count += alert.count;
                known.first_at = known.first_at.min(alert.first_at);
                if alert.last_at >= known.last_at {
                    known.last_at = alert.last_at;
                    known.text = alert.text;
                }
            } else if pending.len() < MAX_PENDING {
                pending.insert(alert.fingerprint.clone(), alert);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_differ_only_in_numbers_are_counted_together() {
        let pending = PendingAlerts::default();
        pending.add(1, AlertKind::Request, "", "GET /a has failed after 5 ms".into(), 1);
        let first = pending.take(1);
        pending.add(1, AlertKind::Request, "", "GET /a has failed after 7 ms".into(), 2);
        pending.add(1, AlertKind::Request, "", "GET /b has failed after 7 ms".into(), 1);
        pending.put_back(first);
        let texts: Vec<_> = pending.take(2).into_iter().map(|alert| (alert.text, alert.count)).collect();
        assert_eq!(texts.len(), 2, "{texts:?}");
        assert!(texts.contains(&("GET /a has failed after 7 ms".into(), 3)), "{texts:?}");
        assert!(pending.take(1).is_empty());
    }

    #[test]
    fn every_alert_is_taken_although_new_ones_keep_coming() {
        let pending = PendingAlerts::default();
        let mut texts = std::collections::BTreeSet::new();
        let kinds = ["a", "b", "c", "d"];
        for _ in kinds {
            kinds.iter().for_each(|kind| pending.add(1, AlertKind::Request, "", (*kind).into(), 1));
            texts.extend(pending.take(1).into_iter().map(|alert| alert.text));
        }
        assert_eq!(texts.len(), kinds.len(), "{texts:?}");
    }
}
