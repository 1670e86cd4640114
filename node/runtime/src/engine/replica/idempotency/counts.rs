//! Counts the idempotency keys of clients in a partition, by *share* (the caller that a quota applies to). Also tracks the first log
//! entry with one of their answers, which must not be purged. The keys themselves are on disk.
//!
//! Keys with similar expiry times are counted together in a *slice*, which is dropped when its last key expires. So an expired key
//! may still be counted, and its answer kept in the log, for up to the width of one slice. Times are *ages* of the partition: see
//! the parent module.
//!
//! **Invariant**: the memory does not grow with the number of keys or of callers.
//! **Invariant**: the count of a share is never too high, so no caller is refused for the keys of another one.
use super::Share;
use corduroy_proto::runtime as pb;
use std::collections::BTreeMap;

/// Slices in the lifetime of a key. For a day, each has 15 minutes.
const SLICES: u64 = 96;
/// Maximum number of shares that a slice counts. With more shares the counts are approximate (the Misra-Gries algorithm): each is
/// too low by at most the number of keys divided by this.
const MAX_SHARES: usize = 256;

#[derive(Default)]
pub(crate) struct KeyCounts {
    /// By the expiry of their first key.
    slices: BTreeMap<u64, Slice>,
    /// Keys in all slices.
    total: u64,
}

#[derive(Default)]
struct Slice {
    last_expiry: u64,
    keys: u64,
    /// The lowest index of an entry with an answer.
    first_answer: Option<u64>,
    shares: BTreeMap<Share, u64>,
}

impl Slice {
    fn add(&mut self, share: Share, expires: u64) {
        self.last_expiry = self.last_expiry.max(expires);
        self.keys += 1;

        if self.shares.len() < MAX_SHARES || self.shares.contains_key(&share) {
            *self.shares.entry(share).or_default() += 1;
        } else {
            self.shares.retain(|_, count| {
                *count = count.saturating_sub(1);
                *count > 0
            });
        }
    }

    fn encode(&self, first_expiry: u64) -> pb::KeySlice {
        pb::KeySlice {
            first_expiry,
            last_expiry: self.last_expiry,
            keys: self.keys,
            first_answer: self.first_answer,
            shares: self.shares.iter().map(|(share, keys)| pb::KeyShare { share: share.0, keys: *keys }).collect(),
        }
    }
}

impl KeyCounts {
    /// Counts a key that is added at this age.
    pub(super) fn add(&mut self, share: Share, expires: u64, age: u64) {
        let width = expires.saturating_sub(age) / SLICES;
        let open = self.slices.range(expires - width..=expires).next_back();
        let first_expiry = open.map_or(expires, |(first_expiry, _)| *first_expiry);
        self.slices.entry(first_expiry).or_default().add(share, expires);
        self.total += 1;
    }

    /// Notes the entry with the answer of a key that has not expired.
    pub(super) fn add_answer(&mut self, expires: u64, index: u64) {
        if let Some((_, slice)) = self.slices.range_mut(..=expires).next_back() {
            slice.last_expiry = slice.last_expiry.max(expires);
            slice.first_answer.get_or_insert(index);
        }
    }

    /// Drops the first slices, if all their keys have expired at this age.
    pub(super) fn expire(&mut self, age: u64) {
        while let Some(first) = self.slices.first_entry().filter(|first| first.get().last_expiry <= age) {
            self.total = self.total.strict_sub(first.remove().keys);
        }
    }

    pub(super) fn has_expired(&self, age: u64) -> bool {
        self.slices.values().next().is_some_and(|first| first.last_expiry <= age)
    }

    pub(super) fn has_answer_up_to(&self, index: u64) -> bool {
        self.slices.values().filter_map(|slice| slice.first_answer).any(|first| first <= index)
    }

    /// The number of keys of all shares, as of the last batch.
    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    /// The number of keys of a share at this age.
    pub(crate) fn of_share(&self, share: Share, age: u64) -> u64 {
        self.live_slices(age).filter_map(|slice| slice.shares.get(&share)).sum()
    }

    /// The next age after `age` at which the count of a share drops.
    pub(crate) fn next_expiry(&self, share: Share, age: u64) -> Option<u64> {
        self.live_slices(age).filter(|slice| slice.shares.contains_key(&share)).map(|slice| slice.last_expiry).min()
    }

    /// The slices that have not ended at this age.
    fn live_slices(&self, age: u64) -> impl Iterator<Item = &Slice> {
        self.slices.values().filter(move |slice| slice.last_expiry > age)
    }

    /// The number of keys of the share that has the most, as of the last batch.
    pub(crate) fn largest_share(&self) -> u64 {
        let mut sums = BTreeMap::<Share, u64>::new();
        for (share, count) in self.slices.values().flat_map(|slice| &slice.shares) {
            *sums.entry(*share).or_default() += count;
        }
        sums.into_values().max().unwrap_or_default()
    }

    pub(super) fn encode(&self) -> Vec<pb::KeySlice> {
        self.slices.iter().map(|(first_expiry, slice)| slice.encode(*first_expiry)).collect()
    }

    pub(super) fn decode(stored: &[pb::KeySlice]) -> Self {
        let mut counts = KeyCounts::default();
        for &pb::KeySlice { first_expiry, last_expiry, keys, first_answer, ref shares } in stored {
            let mut slice = Slice { last_expiry, keys, first_answer, shares: BTreeMap::new() };
            slice.shares.extend(shares.iter().map(|stored| (Share(stored.share), stored.keys)));
            counts.slices.insert(first_expiry, slice);
            counts.total = counts.total.saturating_add(keys);
        }
        counts
    }
}
