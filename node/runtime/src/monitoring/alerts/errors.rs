//! The errors of the whole cluster, grouped by *fingerprint*: a hash that ignores the numbers and ids in their texts. They are read
//! from the topic `alerts` on request. The groups also tell which dead letters (inputs that a service could not process) are
//! reported already, so that a new leader does not count them again.
use super::{
    TOPIC,
    alert::{Alert, AlertKind, DeadLetterRange, fingerprint, instant, to_timestamp, truncated},
};
use crate::engine::host::DeadLetters;
use corduroy_log::{Consistency, Log, LogError, NodeId};
use jiff::Timestamp;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// Time limit of [`ErrorGroups::catch_up`]. The next call continues where it stopped.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of groups up to which a node reports new kinds of dead letters. Further kinds share one group per service,
/// [`OTHERS`]. Readers accept twice as many groups, since several nodes may report new kinds at once.
const MAX_GROUPS: usize = 1000;
/// The text of the shared groups. It is part of the fingerprints of stored alerts: don't change it.
const OTHERS: &str = "others: there are more kinds of faults than are told apart";

/// All errors of the cluster with the same fingerprint, as `GET /_corduroy/errors` returns them.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ErrorGroup {
    fingerprint: String,
    kind: AlertKind,
    service: String,
    /// Text of the latest error.
    text: String,
    count: u64,
    #[serde(with = "instant")]
    first_at: Timestamp,
    #[serde(with = "instant")]
    last_at: Timestamp,
    /// The nodes that have reported it.
    nodes: BTreeSet<NodeId>,
    /// The last counted dead letter of each partition.
    #[serde(skip)]
    letters: BTreeMap<String, u64>,
}

/// All groups, as far as the topic was read.
#[derive(Debug, Default)]
pub(crate) struct ErrorGroups {
    /// Next offset to read.
    next: u64,
    /// By fingerprint.
    groups: BTreeMap<String, ErrorGroup>,
}

/// The result of [`ErrorGroups::new_alerts`].
pub(crate) struct NewAlerts {
    pub(crate) alerts: Vec<Alert>,
    /// All dead letters up to this number are known to be counted.
    pub(crate) counted: u64,
}

impl ErrorGroups {
    /// Reads the topic up to its current end. If no majority is available, reads up to the end that one replica knows.
    ///
    /// # Errors
    /// No replica of the topic is reachable, or the time limit is exceeded.
    pub(crate) async fn catch_up(&mut self, log: &Log) -> Result<(), LogError> {
        let late = || LogError::Unavailable(format!("the alerts could not be read within {READ_TIMEOUT:?}"));
        timeout(READ_TIMEOUT, self.read(log)).await.unwrap_or_else(|_| Err(late()))
    }

    async fn read(&mut self, log: &Log) -> Result<(), LogError> {
        if log.topic(TOPIC).is_none() {
            return Ok(());
        }

        let end = match log.offsets(TOPIC, 0, Consistency::Linearizable).await {
            Ok(kept) => kept.end,
            Err(_) => log.offsets(TOPIC, 0, Consistency::Stale).await?.end,
        };

        let mut subscription = log.subscribe(TOPIC, 0, self.next)?;
        while self.next < end {
            let records = match subscription.next().await {
                Err(LogError::Trimmed { start, .. }) => {
                    subscription.skip_to(start);
                    Vec::new()
                }
                records => records?,
            };
            for record in records {
                // Alerts of a kind that only newer builds know are ignored.
                if let Ok(alert) = serde_json::from_slice(&record.value) {
                    self.add(alert);
                }
            }
            self.next = subscription.next_offset();
        }
        Ok(())
    }

    fn add(&mut self, mut alert: Alert) {
        if !self.groups.contains_key(&alert.fingerprint) && self.groups.len() >= 2 * MAX_GROUPS {
            alert.fingerprint = fingerprint(alert.kind, &alert.service, OTHERS);
        }
        // The text of the latest error would be wrong for the others in the shared group.
        if alert.fingerprint == fingerprint(alert.kind, &alert.service, OTHERS) {
            alert.text = OTHERS.into();
        }

        let Alert { fingerprint, kind, service, text, count, first_at, last_at, node, letters } = alert;
        let group = self.groups.entry(fingerprint.clone()).or_insert_with(|| {
            let text = text.clone();
            let nodes = BTreeSet::new();
            let letters = BTreeMap::new();
            ErrorGroup { fingerprint, kind, service, text, count: 0, first_at, last_at, nodes, letters }
        });

        if let Some(DeadLetterRange { partition, after, last }) = letters {
            let counted = group.letters.entry(partition).or_default();
            // Another leader has reported the same dead letters.
            if after < *counted {
                return;
            }
            *counted = last;
        }

        group.count = group.count.saturating_add(count);
        group.first_at = group.first_at.min(first_at);
        group.nodes.insert(node);
        if last_at >= group.last_at {
            group.last_at = last_at;
            group.text = text;
        }
    }

    /// Creates the alerts for dead letters of a partition that no group counts yet. `counted`: all dead letters up to
    /// this number are known to be counted.
    pub(crate) fn new_alerts(
        &self,
        node: NodeId,
        service: &str,
        partition: u32,
        letters: &DeadLetters,
        mut counted: u64,
    ) -> NewAlerts {
        let partition = format!("{service}-{partition}");
        let mut alerts = BTreeMap::<String, Alert>::new();
        let mut room = MAX_GROUPS.saturating_sub(self.groups.len());

        for (number, letter) in letters.range(counted + 1..) {
            let text = format!("{}: {}", letter.reason, letter.error);
            let mut fingerprint = fingerprint(AlertKind::DeadLetter, service, &text);
            if !self.groups.contains_key(&fingerprint) && !alerts.contains_key(&fingerprint) {
                match room.checked_sub(1) {
                    Some(left) => room = left,
                    None => fingerprint = super::alert::fingerprint(AlertKind::DeadLetter, service, OTHERS),
                }
            }

            let after = self.groups.get(&fingerprint).and_then(|group| group.letters.get(&partition)).copied();
            let after = after.unwrap_or_default();
            if *number <= after {
                counted = if alerts.is_empty() { *number } else { counted };
                continue;
            }

            let alert = alerts.entry(fingerprint.clone()).or_insert_with(|| Alert {
                fingerprint,
                kind: AlertKind::DeadLetter,
                service: service.to_owned(),
                text: String::new(),
                count: 0,
                first_at: to_timestamp(letter.first),
                last_at: to_timestamp(letter.first),
                node,
                letters: Some(DeadLetterRange { partition: partition.clone(), after, last: *number }),
            });
            alert.count += 1;
            alert.text = truncated(&text);
            alert.last_at = to_timestamp(letter.last).max(alert.last_at);
            if let Some(range) = &mut alert.letters {
                range.last = *number;
            }
        }

        NewAlerts { alerts: alerts.into_values().collect(), counted }
    }

    /// All groups, those with the latest errors first.
    pub(crate) fn groups(&self) -> Vec<ErrorGroup> {
        let mut groups: Vec<_> = self.groups.values().cloned().collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.last_at));
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::runtime::DeadLetter;
    use std::sync::Arc;

    fn letters(numbers: std::ops::Range<u64>) -> DeadLetters {
        let letter = |number: u64| {
            let error = format!("order {number} is {}", if number.is_multiple_of(2) { "late" } else { "lost" });
            let first = number * 1_000_000;
            let last = number * 1_000_000;
            (
                number,
                Arc::new(DeadLetter {
                    id: number,
                    reason: "fault".into(),
                    error,
                    first,
                    last,
                    ..DeadLetter::default()
                }),
            )
        };
        numbers.map(letter).collect()
    }

    fn new_alerts(errors: &ErrorGroups, node: NodeId, partition: u32, letters: &DeadLetters) -> Vec<Alert> {
        errors.new_alerts(node, "seats", partition, letters, 0).alerts
    }

    fn counts(errors: &ErrorGroups) -> Vec<(String, u64)> {
        errors.groups().into_iter().map(|group| (group.text, group.count)).collect()
    }

    #[test]
    fn dead_letter_that_two_leaders_report_counts_once() {
        let mut errors = ErrorGroups::default();
        let first = new_alerts(&errors, 1, 0, &letters(1..6));
        // Another leader knows more of them, and reports later.
        let more = new_alerts(&errors, 2, 0, &letters(1..8));
        first.into_iter().chain(more).for_each(|alert| errors.add(alert));
        assert_eq!(counts(&errors), [("fault: order 5 is lost".into(), 3), ("fault: order 4 is late".into(), 2)]);
        let rest = new_alerts(&errors, 2, 0, &letters(1..8));
        rest.into_iter().for_each(|alert| errors.add(alert));
        assert_eq!(counts(&errors), [("fault: order 7 is lost".into(), 4), ("fault: order 6 is late".into(), 3)]);
        assert_eq!(new_alerts(&errors, 1, 0, &letters(1..8)), []);
        // Counted dead letters are skipped, later ones are not.
        assert_eq!(errors.new_alerts(1, "seats", 0, &letters(1..8), 0).counted, 7);
        let NewAlerts { alerts: later, counted } = errors.new_alerts(1, "seats", 0, &letters(1..10), 7);
        assert_eq!((later.iter().map(|alert| alert.count).sum::<u64>(), counted), (2, 7));
        // Each partition has its own numbers.
        new_alerts(&errors, 1, 1, &letters(2..3)).into_iter().for_each(|alert| errors.add(alert));
        assert_eq!(errors.groups()[1].count, 4);
    }

    #[test]
    fn dead_letters_beyond_the_group_limit_share_a_group() {
        let mut errors = ErrorGroups::default();
        let word = |number: usize| number.to_string().bytes().map(|digit| (digit + 49) as char).collect::<String>();
        let letter = |number: usize| {
            let error = word(number);
            let id = number as u64;
            (id, Arc::new(DeadLetter { id, reason: "fault".into(), error, ..DeadLetter::default() }))
        };
        let all: DeadLetters = (1..=MAX_GROUPS + 50).map(letter).collect();
        for _ in 0..2 {
            new_alerts(&errors, 1, 0, &all).into_iter().for_each(|alert| errors.add(alert));
        }
        let groups = errors.groups();
        assert_eq!(groups.len(), MAX_GROUPS + 1);
        let others = groups.iter().find(|group| group.text == OTHERS).expect("a shared group");
        assert_eq!((others.count, groups.iter().map(|group| group.count).sum::<u64>()), (50, MAX_GROUPS as u64 + 50));
    }
}
