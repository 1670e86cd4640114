//! Exponential backoff.
use std::time::Duration;

/// Pauses between attempts. Each is twice as long as the one before, up to a limit.
///
/// ```
/// # use corduroy_proto::Backoff;
/// # use std::time::Duration;
/// let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3));
/// assert_eq!([(); 3].map(|()| backoff.next_pause().as_secs()), [1, 2, 3]);
/// backoff.reset();
/// assert_eq!(backoff.pause().as_secs(), 1);
/// ```
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    pause: Duration,
}

impl Backoff {
    /// Creates pauses from `first` to `longest`. None is shorter than `first`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Backoff { first, longest, pause: first }
    }

    /// The pause that is due.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Returns the pause that is due, and doubles the following one.
    pub fn next_pause(&mut self) -> Duration {
        let following = self.limit(self.pause.saturating_mul(2));
        std::mem::replace(&mut self.pause, following)
    }

    /// Clamps `pause` to the range from the first to the longest pause.
    pub fn limit(&self, pause: Duration) -> Duration {
        pause.min(self.longest).max(self.first)
    }

    /// Begins again with the first pause.
    pub fn reset(&mut self) {
        self.pause = self.first;
    }
}
