//! Measures two latencies of a leader's entries, for metrics: from append to commit, and from commit to apply.
use crate::{
    id::{LogId, NodeId, Term, Vote},
    telemetry::Telemetry,
    world::Instant,
};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

/// Maximum number of appends that are timed at once. A leader without a majority can append any number.
const MAX_TIMED: usize = 256;

/// The times of one replica's entries.
pub(crate) struct CommitClock {
    node: NodeId,
    telemetry: Arc<Telemetry>,
    times: Mutex<Times>,
}

/// An entry, and when it was appended or committed.
#[derive(Clone, Copy)]
pub(crate) struct TimedEntry {
    pub id: LogId,
    pub at: Instant,
}

struct Times {
    /// The last entry of each append of this leader that is not committed yet.
    appended: VecDeque<TimedEntry>,
    /// The oldest commit that is not applied yet.
    committed: Option<TimedEntry>,
    /// The first commit of the last term in which this replica has led.
    term_start: Option<TimedEntry>,
}

impl CommitClock {
    pub(crate) fn new(node: NodeId, telemetry: Arc<Telemetry>) -> Self {
        let times = Times { appended: VecDeque::new(), committed: None, term_start: None };
        CommitClock { node, telemetry, times: Mutex::new(times) }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().expect("bookkeeping does not panic")
    }

    /// Records an append. `vote` is the vote of this replica: only the entries of its own leadership are counted and timed.
    pub(super) fn appended(&self, last: LogId, entries: usize, vote: Vote) {
        if vote.node == self.node && vote.term == last.term {
            self.telemetry.leader_entries.increment(entries as u64);
            let appended = &mut self.times().appended;
            if appended.len() == MAX_TIMED {
                appended.pop_front();
            }
            appended.push_back(TimedEntry { id: last, at: Instant::now() });
        }
    }

    pub(super) fn committed(&self, last: LogId) {
        let mut times = self.times();
        while let Some(TimedEntry { id, at }) = times.appended.pop_front_if(|appended| appended.id <= last) {
            // An entry of an earlier term was committed or replaced by a later leader.
            if id.term == last.term {
                let now = Instant::now();
                self.telemetry.majority.record(now - at);

                let commit = TimedEntry { id, at: now };
                times.committed.get_or_insert(commit);
                if times.term_start.is_none_or(|first| first.id.term < id.term) {
                    times.term_start = Some(commit);
                }
            }
        }
    }

    /// Records that the entries below the index `next` are applied.
    pub(super) fn applied(&self, next: u64) {
        if let Some(commit) = self.times().committed.take_if(|commit| commit.id.index < next) {
            self.telemetry.apply.record(commit.at.elapsed());
        }
    }

    /// The first entry that this replica has committed in a term, and when. `None`: it has committed none in that term.
    pub(crate) fn term_start(&self, term: Term) -> Option<TimedEntry> {
        self.times().term_start.filter(|first| first.id.term == term)
    }
}
