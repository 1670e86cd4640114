//! Counts appends at their partitions, so that the appends of all protocols are included.
use super::{Recorder, catalog::*};
use metrics::{Counter, Histogram};
use std::time::Duration;

/// The metrics of appends on one node.
pub(crate) struct AppendMetrics {
    appends: Counter,
    records: Counter,
    bytes: Counter,
    seconds: Histogram,
    pub failures: Counter,
}

impl AppendMetrics {
    pub(super) fn new(recorder: &Recorder) -> Self {
        AppendMetrics {
            appends: recorder.counter(&APPENDS, &[]),
            records: recorder.counter(&APPEND_RECORDS, &[]),
            bytes: recorder.counter(&APPEND_BYTES, &[]),
            seconds: recorder.histogram(&APPEND_SECONDS, &[]),
            failures: recorder.counter(&APPEND_FAILURES, &[]),
        }
    }

    /// Counts an append whose records are committed.
    pub(crate) fn count_committed(&self, records: u32, bytes: u32, time: Duration) {
        self.appends.increment(1);
        self.records.increment(records.into());
        self.bytes.increment(bytes.into());
        self.seconds.record(time);
    }
}
