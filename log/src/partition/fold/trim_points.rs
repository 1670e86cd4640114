//! The places at which a retention can cut a log, each with the time and the size of the log there.
//!
//! Every replica computes these *trim points* while it applies the log, without knowing the retention, which may be set at any time. So
//! the points must suit any retention: they are dense near the end of the log, and further apart the older they are. Their number grows
//! with the logarithm of the log's age and size.
//!
//! The time of a batch is *confirmed* if a majority of the clocks showed that it was not behind the real time. An unconfirmed batch may be
//! younger than its time says. Its point has no time until a confirmed batch follows, and then gets the time of that batch. So a clock
//! that is behind never makes records old (R55).
//!
//! **Invariant**: two neighbouring points are one batch apart, or their distance in time and bytes is small compared to the log after
//! them.
use super::SnapshotError;
use crate::id::Offset;
use corduroy_proto::{Timestamp, v1 as pb};

/// A retention by time deletes a record late by at most the retention divided by this number, or by [`MIN_TIME_STEP`].
const TIME_STEPS: u64 = 24;
/// The shortest time step between trim points, in microseconds.
const MIN_TIME_STEP: u64 = 1_000_000;
/// A retention by size is exceeded by at most its size divided by this number, or by one batch.
pub(crate) const SIZE_STEPS: u64 = 8;
/// Entries between two searches for points that are not needed.
const THIN_EVERY: u64 = 32;

/// The time of a point that no confirmed batch has followed yet. No retention by time reaches it.
pub(crate) const UNCONFIRMED: Timestamp = Timestamp(u64::MAX);

/// A partition just after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrimPoint {
    /// Raft index of the batch.
    pub index: u64,
    /// The applied offset.
    pub end: Offset,
    /// An upper bound for the records below `end`: of their log times, and of the real times at which they were appended. May be
    /// [`UNCONFIRMED`].
    pub time: Timestamp,
    /// Size of the log, including purged entries.
    pub log_bytes: u64,
    /// Size of the records below `end`, including trimmed ones.
    pub record_bytes: u64,
}

impl TrimPoint {
    /// Whether no field is greater than that of a later point.
    fn precedes(&self, later: &TrimPoint) -> bool {
        self.index <= later.index
            && self.end <= later.end
            && self.time <= later.time
            && self.log_bytes <= later.log_bytes
            && self.record_bytes <= later.record_bytes
    }

    fn encode(&self) -> pb::TrimPoint {
        let TrimPoint { index, end, time, log_bytes, record_bytes } = *self;
        pb::TrimPoint { index, end_offset: end, time: time.0, log_bytes, record_bytes }
    }

    fn decode(encoded: &pb::TrimPoint) -> Self {
        let pb::TrimPoint { index, end_offset, time, log_bytes, record_bytes } = *encoded;
        TrimPoint { index, end: end_offset, time: Timestamp(time), log_bytes, record_bytes }
    }
}

/// Whether two points are so close, compared to the log after them, that no point between them is needed. `now` is the log time at
/// `newest`, confirmed or not.
fn are_close(from: &TrimPoint, to: &TrimPoint, newest: &TrimPoint, now: Timestamp) -> bool {
    let time_step = MIN_TIME_STEP.max(now.0.saturating_sub(to.time.0) / TIME_STEPS);
    let is_close_in =
        |size: fn(&TrimPoint) -> u64| size(to).strict_sub(size(from)) <= size(newest).strict_sub(size(to)) / SIZE_STEPS;

    // Trims go by the size of the records, and purges by that of the log.
    to.time.0.strict_sub(from.time.0) <= time_step
        && is_close_in(|at| at.record_bytes)
        && is_close_in(|at| at.log_bytes)
}

/// The trim points of a log, ascending. The last one is at its last batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrimPoints(Vec<TrimPoint>);

impl TrimPoints {
    pub(crate) fn all(&self) -> &[TrimPoint] {
        &self.0
    }

    /// Adds the point after a batch, with its log time. `start` is the start of the partition.
    pub(super) fn push(&mut self, mut newest: TrimPoint, is_time_confirmed: bool, start: Offset) {
        let now = newest.time;
        if is_time_confirmed {
            self.0.iter_mut().rev().take_while(|point| point.time == UNCONFIRMED).for_each(|point| point.time = now);
        } else {
            newest.time = UNCONFIRMED;
        }
        self.0.push(newest);

        if newest.index.is_multiple_of(THIN_EVERY) {
            self.thin(newest, now, start);
        }
    }

    /// Drops the points whose neighbours are close to each other. `newest` is the last point.
    fn thin(&mut self, newest: TrimPoint, now: Timestamp, start: Offset) {
        let mut kept: Vec<TrimPoint> = Vec::with_capacity(self.0.len());
        for (point, next) in self.0.iter().zip(&self.0[1..]) {
            // Replicas purge up to the point at the start.
            let is_at_start = (point.end..next.end).contains(&start);
            if is_at_start || !kept.last().is_some_and(|before| are_close(before, next, &newest, now)) {
                kept.push(*point);
            }
        }

        kept.push(newest);
        self.0 = kept;
    }

    /// Marks the points with this time or a later one as unconfirmed.
    pub(super) fn unconfirm(&mut self, from: Timestamp) {
        self.0.iter_mut().rev().take_while(|point| point.time >= from).for_each(|point| point.time = UNCONFIRMED);
    }

    pub(super) fn encode(&self) -> Vec<pb::TrimPoint> {
        self.0.iter().map(TrimPoint::encode).collect()
    }

    /// `last` is the end of the log.
    pub(super) fn restore(encoded: &[pb::TrimPoint], last: TrimPoint) -> Result<Self, SnapshotError> {
        let points: Vec<TrimPoint> = encoded.iter().map(TrimPoint::decode).collect();
        match points.iter().chain([&last]).is_sorted_by(|earlier, later| earlier.precedes(later)) {
            true => Ok(TrimPoints(points)),
            false => Err(SnapshotError::Invalid("the trim points are not in order")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfirmed_points_get_the_time_of_the_next_confirmed_batch() {
        let mut points = TrimPoints::default();
        let mut push = |index: u64, seconds: u64, is_confirmed| {
            let time = Timestamp(seconds * 1_000_000);
            points.push(TrimPoint { index, end: index, time, log_bytes: index, record_bytes: index }, is_confirmed, 0);
            Vec::from_iter(
                points.all().iter().map(|point| (point.time != UNCONFIRMED).then_some(point.time.0 / 1_000_000)),
            )
        };
        push(1, 10, true);
        push(2, 11, false);
        assert_eq!(push(3, 12, false), [Some(10), None, None]);
        assert_eq!(push(4, 7200, true), [Some(10), Some(7200), Some(7200), Some(7200)]);
    }

    /// A terabyte in a year, with pauses and bursts.
    #[test]
    fn few_points_let_every_retention_cut_close_to_its_limit() {
        let mut points = TrimPoints::default();
        let mut last = TrimPoint { index: 0, end: 0, time: Timestamp(0), log_bytes: 0, record_bytes: 0 };
        for index in 1..=50_000 {
            let (micros, bytes) = if index / 700 % 2 == 0 { (10, 40_000_000) } else { (1_260_000_000, 100) };
            last = TrimPoint {
                index,
                end: index,
                time: Timestamp(last.time.0 + micros),
                log_bytes: last.log_bytes + bytes + 100,
                record_bytes: last.record_bytes + bytes,
            };
            points.push(last, true, index.min(1234));
            assert!(points.all().len() < 500, "{} points at entry {index}", points.all().len());
        }
        for pair in points.all().windows(2).filter(|pair| pair[1].index > pair[0].index + 1) {
            assert!(pair[1].time.0 - pair[0].time.0 <= 1_000_000.max((last.time.0 - pair[1].time.0) / 24), "{pair:?}");
            assert!(pair[1].log_bytes - pair[0].log_bytes <= (last.log_bytes - pair[1].log_bytes) / 8, "{pair:?}");
            let records_after = last.record_bytes - pair[1].record_bytes;
            assert!(pair[1].record_bytes - pair[0].record_bytes <= records_after / 8, "{pair:?}");
        }
        assert!(points.all().iter().any(|point| point.end == 1234), "the point at the start stays");
        assert_eq!(TrimPoints::restore(&points.encode(), last).unwrap(), points);
        assert!(TrimPoints::restore(&points.encode(), TrimPoint { log_bytes: 0, ..last }).is_err());
    }
}
