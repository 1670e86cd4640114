//! Limits how fast a node copies logs to new replicas, so that its appends do not become slow.
use crate::world::Instant;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

/// Unused time that still counts, so that pauses of the sender do not reduce the rate.
const BURST: Duration = Duration::from_millis(50);

/// A limit on the bytes per second that are sent to replicas without a vote. All senders share it.
pub(crate) struct CopyLimit {
    begin: Instant,
    bucket: Mutex<TokenBucket>,
}

impl CopyLimit {
    pub(crate) fn new(bytes_per_second: u64) -> Arc<Self> {
        let bucket = TokenBucket { bytes_per_second, empty_until: Duration::ZERO };
        Arc::new(CopyLimit { begin: Instant::now(), bucket: Mutex::new(bucket) })
    }

    /// Takes bytes from the limit. Returns the time to wait before they may be sent.
    pub(crate) fn take(&self, bytes: usize) -> Duration {
        let now = Instant::now() - self.begin;
        self.bucket.lock().expect("no panic while it is locked").take(now, bytes as u64)
    }
}

/// A token bucket whose times count from its creation. Bytes are taken in the order of the calls, so no sender waits for
/// a later one.
#[derive(Debug)]
struct TokenBucket {
    bytes_per_second: u64,
    /// When all bytes that were taken are paid for.
    empty_until: Duration,
}

impl TokenBucket {
    /// Returns the time from `now` until the bytes may be sent.
    fn take(&mut self, now: Duration, bytes: u64) -> Duration {
        let begin = self.empty_until.max(now.saturating_sub(BURST));
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second.max(1));
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.empty_until = begin.saturating_add(cost);
        begin.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_wait_for_those_that_were_taken_before() {
        // 1000 bytes per second: one byte per millisecond. Each row: time, bytes, time to wait.
        let rows = [
            (1000, 100, 0),
            (1000, 5000, 50),
            (1000, 1, 5050),
            (3000, 1, 3051),
            (6052, 10, 0),
            (6052, 0, 10),
            (60_000, 50, 0),
            (60_000, 100, 0),
            (60_000, 1, 100),
        ];
        let mut bucket = TokenBucket { bytes_per_second: 1000, empty_until: Duration::ZERO };
        for (now, bytes, wait) in rows {
            let waits = bucket.take(Duration::from_millis(now), bytes);
            assert_eq!(waits, Duration::from_millis(wait), "{bytes} bytes at {now} ms");
        }
    }

    #[test]
    fn steady_sender_gets_the_whole_rate() {
        let mut bucket = TokenBucket { bytes_per_second: 100 << 20, empty_until: Duration::ZERO };
        let mut now = Duration::from_secs(1);
        let mut sent = 0;
        while now < Duration::from_secs(11) {
            now += bucket.take(now, 1 << 20) + Duration::from_millis(1);
            sent += 1;
        }
        assert!((1000..=1006).contains(&sent), "{sent} MiB in ten seconds");
    }
}
