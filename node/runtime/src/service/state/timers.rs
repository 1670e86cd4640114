//! The timers of a partition that are no effects. There can be millions of them, and most wait for days. So they stay encoded, which
//! takes a fraction of the memory. A decoded timer would also keep the buffer of the batch that has set it.
use super::Due;
use bytes::Bytes;
use corduroy_proto::runtime as pb;
use imbl::{OrdMap, OrdSet};
use prost::Message as _;
use std::sync::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Clones share memory.
///
/// **Invariant**: the three sets have only timers that are in `encoded`.
#[derive(Clone, Default)]
pub(super) struct Timers {
    /// By id.
    encoded: OrdMap<u64, Arc<[u8]>>,
    due: OrdSet<Due>,
    /// The timers that have a name.
    named: OrdSet<NameEntry>,
    /// The ids of those whose name begins with `_`, which the runtime has set.
    reserved: OrdSet<u64>,
}

/// Finds a timer by its name and its key. Several timers can have one hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NameEntry {
    hash: u64,
    id: u64,
}

impl NameEntry {
    fn new(name: &str, key: &str, id: u64) -> Self {
        NameEntry { hash: xxh3_64_with_seed(key.as_bytes(), xxh3_64(name.as_bytes())), id }
    }
}

impl Timers {
    /// `encoded` is the encoding of `timer`.
    pub(super) fn insert(&mut self, timer: &pb::Timer, encoded: &[u8]) {
        self.encoded.insert(timer.id, encoded.into());
        self.due.insert(Due::of_timer(timer));
        if !timer.name.is_empty() {
            self.named.insert(NameEntry::new(&timer.name, &timer.key, timer.id));
        }
        if timer.name.starts_with('_') {
            self.reserved.insert(timer.id);
        }
    }

    /// Returns the encoding of the timer, if it was set.
    pub(super) fn remove(&mut self, id: u64) -> Option<Arc<[u8]>> {
        let encoded = self.encoded.remove(&id)?;
        let timer = decode(&encoded);
        self.due.remove(&Due::of_timer(&timer));
        self.named.remove(&NameEntry::new(&timer.name, &timer.key, id));
        self.reserved.remove(&id);
        Some(encoded)
    }

    pub(super) fn get(&self, id: u64) -> Option<pb::Timer> {
        self.encoded.get(&id).map(|encoded| decode(encoded))
    }

    pub(super) fn find(&self, name: &str, key: &str) -> Option<u64> {
        let candidates = self.named.range(NameEntry::new(name, key, 0)..=NameEntry::new(name, key, u64::MAX));
        candidates
            .map(|entry| self.indexed(entry.id))
            .find(|timer| timer.name == name && timer.key == key)
            .map(|timer| timer.id)
    }

    /// When the first timer is due.
    pub(super) fn first(&self) -> Option<&Due> {
        self.due.get_min()
    }

    /// All timers, the earliest first.
    pub(super) fn by_time(&self) -> impl Iterator<Item = pb::Timer> {
        self.due.iter().map(|due| self.indexed(due.id))
    }

    /// The encodings of all timers, by id. They are not copied.
    pub(super) fn encoded(&self) -> impl Iterator<Item = Bytes> {
        self.encoded.values().cloned().map(Bytes::from_owner)
    }

    pub(super) fn reserved(&self) -> impl Iterator<Item = pb::Timer> {
        self.reserved.iter().map(|id| self.indexed(*id))
    }

    fn indexed(&self, id: u64) -> pb::Timer {
        self.get(id).expect("a timer in a set exists")
    }
}

fn decode(encoded: &[u8]) -> pb::Timer {
    pb::Timer::decode(encoded).expect("it was encoded here")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_is_found_by_its_own_name_and_key_until_it_is_removed() {
        let mut timers = Timers::default();
        for (id, name, key) in [(1, "a", "bc"), (2, "ab", "c"), (3, "", "c"), (4, "_a", "c")] {
            let timer = pb::Timer { id, due: 10 - id, name: name.into(), key: key.into(), ..pb::Timer::default() };
            timers.insert(&timer, &timer.encode_to_vec());
        }
        // As if the hashes of two names were equal.
        timers.named.insert(NameEntry::new("ab", "c", 1));

        let found = [("a", "bc"), ("ab", "c"), ("", "c"), ("a", "c")].map(|(name, key)| timers.find(name, key));
        assert_eq!(found, [Some(1), Some(2), None, None]);
        assert_eq!(Vec::from_iter(timers.by_time().map(|timer| timer.id)), [4, 3, 2, 1]);
        assert_eq!(timers.reserved().count(), 1);

        assert!(timers.remove(4).is_some() && timers.remove(4).is_none());
        assert_eq!(
            (timers.find("_a", "c"), timers.reserved().count(), timers.first().map(|due| due.id)),
            (None, 0, Some(3))
        );
    }
}
