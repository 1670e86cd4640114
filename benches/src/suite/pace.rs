//! Schedules requests at fixed times, for open-loop load.
//!
//! ```text
//!   Pace: request 0, 1, 2 ... ─▶ a thread that waits for each scheduled time ─▶ channel ─▶ sender
//! ```
//!
//! A closed loop sends the next request after the last response, so it sends least while latency is worst. An open loop
//! does not wait for responses. Latency counts from the scheduled time and includes delays of the sender, so a pause of
//! one second affects all requests that were scheduled in it.
//!
//! **Invariant**: scheduled times depend only on the pace. If the sender falls behind, requests queue up; none is
//! dropped.
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Maximum number of requests that wait for the sender.
const CHANNEL_SIZE: usize = 4096;
/// How late the kernel may wake the thread, in nanoseconds. The default, 50 us, would be visible in the results.
#[cfg(target_os = "linux")]
const TIMER_SLACK: std::num::NonZeroU64 = std::num::NonZeroU64::new(1_000).expect("it is not 0");

/// A constant rate of requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// Scheduled time of the first request.
    pub(super) begin: Instant,
    pub(super) per_second: f64,
}

/// A request and its scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScheduledRequest {
    /// Number of the request, from 0.
    pub(super) number: u64,
    pub(super) at: Instant,
}

impl Pace {
    /// Returns the request with this number.
    pub(super) fn request(&self, number: u64) -> ScheduledRequest {
        ScheduledRequest { number, at: self.begin + Duration::from_secs_f64(number as f64 / self.per_second) }
    }

    /// Returns a channel that delivers each request at its scheduled time. It ends at the first request for which
    /// `goes_on` returns `false`.
    pub(super) fn start(
        self,
        goes_on: impl Fn(&ScheduledRequest) -> bool + Send + 'static,
    ) -> mpsc::Receiver<ScheduledRequest> {
        let (requests, receiver) = mpsc::channel(CHANNEL_SIZE);
        std::thread::spawn(move || {
            // If the kernel refuses this, the thread wakes up a little later.
            #[cfg(target_os = "linux")]
            let _ = rustix::thread::set_current_timer_slack(Some(TIMER_SLACK));
            for next in (0..).map(|number| self.request(number)).take_while(goes_on) {
                std::thread::sleep(next.at.saturating_duration_since(Instant::now()));
                if requests.blocking_send(next).is_err() {
                    return;
                }
            }
        });
        receiver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_times_do_not_drift() {
        let begin = Instant::now();
        let pace = Pace { begin, per_second: 3.0 };
        assert_eq!(pace.request(0).at, begin);
        assert_eq!((pace.request(3_000_000).at - begin).as_millis(), 1_000_000_000);
    }

    #[tokio::test]
    async fn requests_arrive_without_gaps_and_never_early() {
        let begin = Instant::now();
        let mut requests = Pace { begin, per_second: 1000.0 }.start(|request| request.number < 50);
        // Requests queue up in the meantime.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let mut count = 0;
        while let Some(next) = requests.recv().await {
            assert_eq!(next.number, count);
            assert!(Instant::now() >= next.at, "number {count} came early");
            count += 1;
        }
        assert_eq!(count, 50);
    }
}
