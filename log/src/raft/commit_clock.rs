//! Times the entries of a leader: from their append to their commit, and on to their apply.
use crate::{
    id::{LogId, NodeId, Term, Vote},
    telemetry::Telemetry,
    world::Instant,
};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

/// Appends that are timed at once, at most. A leader without a majority appends any number.
const MAX_TIMED: usize = 256;

/// The times of one replica's entries.
pub(crate) struct CommitClock {
    node: NodeId,
    telemetry: Arc<Telemetry>,
    times: Mutex<Times<Instant>>,
}

struct Times<T> {
    /// The last entry of each append of this leader that is not committed yet.
    appended: VecDeque<(LogId, T)>,
    /// The oldest commit that is not applied yet.
    committed: Option<(u64, T)>,
    /// The first commit of the last term in which this replica has led.
    term_start: Option<(LogId, T)>,
}

impl CommitClock {
    pub(crate) fn new(node: NodeId, telemetry: Arc<Telemetry>) -> Self {
        let times = Times { appended: VecDeque::new(), committed: None, term_start: None };
        CommitClock { node, telemetry, times: Mutex::new(times) }
    }

    fn times(&self) -> MutexGuard<'_, Times<Instant>> {
        self.times.lock().expect("bookkeeping does not panic")
    }

    /// `vote`: that of this replica. Only its own entries are timed.
    pub(super) fn appended(&self, last: LogId, vote: Vote) {
        if vote.node == self.node && vote.term == last.term {
            let appended = &mut self.times().appended;
            if appended.len() == MAX_TIMED {
                appended.pop_front();
            }
            appended.push_back((last, Instant::now()));
        }
    }

    pub(super) fn committed(&self, last: LogId) {
        let mut times = self.times();
        while let Some((id, at)) = times.appended.pop_front_if(|(id, _)| *id <= last) {
            // Otherwise a later leader has committed or replaced it.
            if id.term == last.term {
                let now = Instant::now();
                self.telemetry.majority.record(now - at);
                times.committed.get_or_insert((id.index, now));
                if times.term_start.is_none_or(|(first, _)| first.term < id.term) {
                    times.term_start = Some((id, now));
                }
            }
        }
    }

    /// `next`: the first index that is not applied.
    pub(super) fn applied(&self, next: u64) {
        if let Some((_, at)) = self.times().committed.take_if(|(index, _)| *index < next) {
            self.telemetry.apply.record(at.elapsed());
        }
    }

    /// The first entry that this replica has committed in a term, and when. `None`: it has committed none in that term.
    pub(crate) fn term_start(&self, term: Term) -> Option<(u64, Instant)> {
        self.times().term_start.filter(|(first, _)| first.term == term).map(|(first, at)| (first.index, at))
    }
}
