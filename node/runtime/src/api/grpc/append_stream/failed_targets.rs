//! Remembers the targets (topic and optional partition) of appends that failed on a stream before their partition was known. The
//! stream refuses later appends to these targets, so that they cannot overtake the client's retry of the failed one.
use std::{
    collections::{HashMap, HashSet},
    fmt,
};

/// Number of failed targets at which the stream is ended.
const LIMIT: usize = 1024;

/// Where a client wants to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Topic name. Appends with an invalid name are not remembered, so it is short.
    pub(super) topic: String,
    /// `None`: the node chooses it by the key of the first record.
    pub(super) partition: Option<u32>,
}

/// Targets of failed appends. Later appends to the same target are refused without an attempt.
#[derive(Debug, Default)]
pub(super) struct FailedTargets(HashMap<String, HashSet<Option<u32>>>);

/// The limit of failed targets is reached.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LimitReached;

impl fmt::Display for LimitReached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LIMIT} appends of this stream failed before a partition was found: open another stream")
    }
}

impl FailedTargets {
    /// Whether an append to this target might overtake one that failed. An append without a partition may belong to any
    /// partition of its topic.
    pub(super) fn blocks(&self, target: &Target) -> bool {
        self.0.get(&target.topic).is_some_and(|failed| {
            target.partition.is_none() || failed.contains(&None) || failed.contains(&target.partition)
        })
    }

    /// Remembers the target of an append that failed.
    ///
    /// # Errors
    /// [`LimitReached`] if this is the last target there is room for. The stream must end.
    pub(super) fn insert(&mut self, target: Target) -> Result<(), LimitReached> {
        self.0.entry(target.topic).or_default().insert(target.partition);
        if self.0.values().map(HashSet::len).sum::<usize>() < LIMIT { Ok(()) } else { Err(LimitReached) }
    }
}

#[cfg(test)]
mod tests;
