//! All requests of a run with their responses.
//!
//! Requests go to the targets in turn, and all have the same number of records. So the number of a request determines
//! its target and its records.
use crate::suite::{record_check::ExpectedRecords, timeline::Sample};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// Outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Acknowledged, with the offset of the first record.
    Acked(u64),
    /// Not appended.
    Refused,
    /// Appended or not.
    Unknown,
    /// Not sent, because too many requests were in flight.
    Withheld,
}

/// One request.
#[derive(Clone, Copy, Debug)]
struct Request {
    scheduled: Instant,
    /// Time and outcome of the response.
    answer: Option<(Instant, Outcome)>,
}

/// All requests of a run.
pub(super) struct Ledger {
    targets: u32,
    batch: u32,
    requests: Mutex<Vec<Request>>,
}

/// Numbers of records by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Counts {
    pub(super) sent: u64,
    pub(super) acknowledged: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
    /// Not sent, because too many requests were in flight.
    pub(super) withheld: u64,
}

impl Ledger {
    pub(super) fn new(targets: u32, batch: u32) -> Self {
        Ledger { targets, batch, requests: Mutex::default() }
    }

    fn requests(&self) -> MutexGuard<'_, Vec<Request>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the next request. Returns its number, its target, and the number of its first record within the target.
    pub(super) fn begin(&self, scheduled: Instant) -> (u64, u32, u64) {
        let mut requests = self.requests();
        let number = requests.len() as u64;
        requests.push(Request { scheduled, answer: None });
        (number, self.target(number), number / u64::from(self.targets) * u64::from(self.batch))
    }

    /// Stores the outcome of a request.
    pub(super) fn settle(&self, number: u64, outcome: Outcome) {
        self.requests()[number as usize].answer = Some((Instant::now(), outcome));
    }

    fn target(&self, number: u64) -> u32 {
        (number % u64::from(self.targets)) as u32
    }

    /// Returns the answered requests, for a timeline.
    pub(super) fn samples(&self) -> Vec<Sample> {
        let requests = self.requests();
        let sample = |request: &Request| {
            let (answered, outcome) = request.answer?;
            let acked = if matches!(outcome, Outcome::Acked(_)) { self.batch.into() } else { 0 };
            Some(Sample { scheduled: request.scheduled, answered, acked })
        };
        requests.iter().filter_map(sample).collect()
    }

    /// Returns the times of the acknowledgements of each target, in ascending order.
    pub(super) fn ack_times(&self) -> Vec<Vec<Instant>> {
        let mut times = vec![Vec::new(); self.targets as usize];
        for (number, request) in (0..).zip(self.requests().iter()) {
            if let Some((at, Outcome::Acked(_))) = request.answer {
                times[self.target(number) as usize].push(at);
            }
        }
        times.iter_mut().for_each(|times| times.sort_unstable());
        times
    }

    /// Returns the records that the log of a target must contain.
    pub(super) fn expected(&self, target: u32) -> ExpectedRecords {
        let requests = self.requests();
        let batch = u64::from(self.batch);
        let of_target = requests.iter().skip(target as usize).step_by(self.targets as usize);
        let mut expected = ExpectedRecords::default();
        for request in of_target {
            let numbers = expected.sent..expected.sent + batch;
            expected.sent = numbers.end;
            match request.answer {
                Some((_, Outcome::Acked(offset))) => expected.acked.extend(numbers.zip(offset..)),
                Some((_, Outcome::Refused | Outcome::Withheld)) => expected.refused.extend(numbers),
                Some((_, Outcome::Unknown)) | None => {}
            }
        }
        expected
    }

    /// Returns the numbers of records by outcome. A request without a response has an unknown outcome.
    pub(super) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        let batch = u64::from(self.batch);
        for request in self.requests().iter() {
            counts.sent += batch;
            match request.answer {
                Some((_, Outcome::Acked(_))) => counts.acknowledged += batch,
                Some((_, Outcome::Refused)) => counts.refused += batch,
                Some((_, Outcome::Withheld)) => counts.withheld += batch,
                Some((_, Outcome::Unknown)) | None => counts.unknown += batch,
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_go_to_the_targets_in_turn() {
        let ledger = Ledger::new(2, 10);
        let now = Instant::now();
        let begun: Vec<_> = (0..5).map(|_| ledger.begin(now)).collect();
        assert_eq!(begun, [(0, 0, 0), (1, 1, 0), (2, 0, 10), (3, 1, 10), (4, 0, 20)]);
    }

    #[test]
    fn expected_records_and_counts_follow_the_outcomes() {
        let ledger = Ledger::new(2, 2);
        let now = Instant::now();
        for _ in 0..8 {
            ledger.begin(now);
        }
        ledger.settle(0, Outcome::Acked(0));
        ledger.settle(2, Outcome::Unknown);
        ledger.settle(4, Outcome::Refused);
        ledger.settle(6, Outcome::Acked(4));
        ledger.settle(1, Outcome::Withheld);
        let expected = ledger.expected(0);
        assert_eq!((expected.sent, &*expected.acked), (8, &[(0, 0), (1, 1), (6, 4), (7, 5)][..]));
        assert_eq!(expected.refused, [4, 5]);
        assert_eq!(ledger.expected(1).refused, [0, 1]);
        let counts = Counts { sent: 16, acknowledged: 4, refused: 2, unknown: 8, withheld: 2 };
        assert_eq!(ledger.counts(), counts);
        assert_eq!((ledger.ack_times()[0].len(), ledger.ack_times()[1].len()), (2, 0));
        assert_eq!(ledger.samples().iter().map(|sample| sample.acked).sum::<u64>(), 4);
    }
}
