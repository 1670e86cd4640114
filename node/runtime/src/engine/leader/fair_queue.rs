//! The order in which a leader executes the commands that wait: their senders take turns. So the commands of one name delay those
//! of another by one command each, however many there are. The commands of one name keep their order.
use std::collections::{BTreeMap, VecDeque};

/// A queue that is served in rounds. Each sender has at most one item in a round.
pub(super) struct FairQueue<T> {
    /// Sorted by round, and then by arrival.
    entries: VecDeque<Entry<T>>,
    /// The round of the item that was taken last.
    round: u64,
    /// The first round in which each sender has no item yet.
    next_rounds: BTreeMap<u64, u64>,
}

struct Entry<T> {
    round: u64,
    item: T,
}

impl<T> FairQueue<T> {
    pub(super) fn new() -> Self {
        FairQueue { entries: VecDeque::new(), round: 0, next_rounds: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// `sender`: a hash of its name.
    pub(super) fn push(&mut self, sender: u64, item: T) {
        let next_round = self.next_rounds.entry(sender).or_default();
        let round = self.round.max(*next_round);
        *next_round = round + 1;

        let index = self.entries.partition_point(|entry| entry.round <= round);
        self.entries.insert(index, Entry { round, item });
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.entries.front().map(|entry| &entry.item)
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        let Entry { round, item } = self.entries.pop_front()?;
        self.round = round;
        if self.entries.is_empty() {
            self.next_rounds.clear();
        }
        Some(item)
    }

    pub(super) fn into_items(self) -> impl Iterator<Item = T> {
        self.entries.into_iter().map(|entry| entry.item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_sender_takes_turns_with_one_that_has_filled_the_queue() {
        let mut queue = FairQueue::new();
        for item in ["a1", "a2", "a3", "a4", "a5", "a6"] {
            queue.push(1, item);
        }
        assert_eq!([(); 3].map(|()| queue.pop_front()), ["a1", "a2", "a3"].map(Some));

        for item in ["b1", "b2", "b3"] {
            queue.push(2, item);
        }
        assert_eq!(Vec::from_iter(queue.into_items()), ["b1", "a4", "b2", "a5", "b3", "a6"]);
    }
}
