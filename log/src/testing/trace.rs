//! The history of a simulation: a hash of all events, and the text of the last ones.
use super::executor::elapsed;
use std::{collections::VecDeque, fmt::Write as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of events whose text is kept for the report of a failed run.
const KEPT_EVENTS: usize = 200;

/// Called with the text of each event.
pub(super) type Listener = Box<dyn FnMut(&str) + Send>;

/// The history of a run.
#[derive(Default)]
pub(super) struct Trace {
    hash: u64,
    recent: VecDeque<String>,
    milestones: VecDeque<String>,
    scratch: String,
    listener: Option<Listener>,
}

impl Trace {
    /// Adds an event, also to the milestones.
    pub(super) fn event(&mut self, event: std::fmt::Arguments<'_>) {
        self.detail(event);
        if self.milestones.len() == KEPT_EVENTS {
            self.milestones.pop_front();
        }
        self.milestones.extend(self.recent.back().cloned());
    }

    /// Adds a frequent event, such as a packet or a sync. It does not become a milestone.
    pub(super) fn detail(&mut self, event: std::fmt::Arguments<'_>) {
        if self.recent.len() == KEPT_EVENTS {
            self.scratch = self.recent.pop_front().unwrap_or_default();
        }
        let mut text = std::mem::take(&mut self.scratch);
        text.clear();
        // Writing to a String cannot fail.
        let _ = write!(text, "{:.6}s {event}", elapsed().as_secs_f64());
        self.hash = xxh3_64_with_seed(text.as_bytes(), self.hash);
        self.add(elapsed().as_nanos() as u64);
        if let Some(listener) = &mut self.listener {
            listener(&text);
        }
        self.recent.push_back(text);
    }

    pub(super) fn listen(&mut self, listener: Listener) {
        self.listener = Some(listener);
    }

    /// The last events, without the frequent ones.
    pub(super) fn milestones(&self) -> Vec<String> {
        self.milestones.iter().cloned().collect()
    }

    /// Adds a number to the hash alone.
    pub(super) fn add(&mut self, number: u64) {
        self.hash = xxh3_64_with_seed(&number.to_le_bytes(), self.hash);
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn recent(&self) -> Vec<String> {
        self.recent.iter().cloned().collect()
    }
}
