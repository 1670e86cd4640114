//! Flow control of a replication stream: limits the unanswered appends, and with them the memory used for a slow follower.
use std::collections::VecDeque;

/// Unanswered appends per stream that need an ack, at most.
const APPENDS: usize = 64;
/// Unanswered bytes per stream, at most. A single append may be larger.
const BYTES: usize = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Size of each unanswered append, in order; `None` for those that need no ack. `bytes` is the sum of the sizes.
    unanswered: VecDeque<Option<usize>>,
    bytes: usize,
    /// How many of the unanswered appends need an ack.
    awaited: usize,
    answered: u64,
}

impl Window {
    /// Whether no ack is awaited.
    pub(super) fn is_empty(&self) -> bool {
        self.awaited == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.awaited >= APPENDS || self.bytes >= BYTES
    }

    /// Whether any append was sent.
    pub(super) fn has_sent(&self) -> bool {
        self.answered > 0 || !self.unanswered.is_empty()
    }

    /// Records that an append of this size was sent.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.unanswered.push_back(Some(bytes));
        self.bytes += bytes;
        self.awaited += 1;
    }

    /// Records that an append was sent that needs no ack.
    pub(super) fn sent_without_ack(&mut self) {
        self.unanswered.push_back(None);
    }

    /// Records that the first `answered` appends of the stream are answered. Returns false if fewer were sent.
    pub(super) fn answered(&mut self, answered: u64) -> bool {
        while self.answered < answered {
            let Some(append) = self.unanswered.pop_front() else { return false };
            if let Some(bytes) = append {
                self.bytes -= bytes;
                self.awaited -= 1;
            }
            self.answered += 1;
        }

        assert!(self.awaited > 0 || self.bytes == 0, "no append awaits an ack, but {} bytes do", self.bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_limited_in_appends_and_bytes() {
        let mut window = Window::default();
        for _ in 0..APPENDS {
            assert!(!window.is_full());
            window.sent(1);
        }
        assert!(window.is_full());
        assert!(window.answered(1) && !window.is_full());
        assert!(window.answered(APPENDS as u64) && window.is_empty());
        window.sent(BYTES);
        assert!(window.is_full(), "a single append may be larger than the limit");
        assert!(window.answered(1 + APPENDS as u64) && !window.is_full());
    }

    #[test]
    fn appends_without_ack_do_not_fill_window_and_are_answered_with_next() {
        let mut window = Window::default();
        assert!(!window.has_sent());
        (0..2 * APPENDS).for_each(|_| window.sent_without_ack());
        assert!(window.has_sent() && window.is_empty() && !window.is_full());
        window.sent(1);
        assert!(!window.is_empty());
        assert!(window.answered(2 * APPENDS as u64 + 1) && window.is_empty());
    }

    #[test]
    fn answer_to_unsent_append_is_refused() {
        let mut window = Window::default();
        window.sent(7);
        assert!(window.answered(0) && window.answered(1) && window.answered(1), "a repeated answer changes nothing");
        window.sent(7);
        assert!(!window.answered(u64::MAX));
    }
}
