//! The view of states: a secondary index over the state that the state machines of services (*machines*) keep. It maps index keys to keys
//! of the state.
//!
//! | tree | key | value |
//! |---|---|---|
//! | `places` | index key, key of the state | nothing |
//! | `keys` | key of the state | its index keys, sorted |
//!
//! The machine names the index keys of each key of its state ([`IndexedState`]). The view reads from the log only which
//! keys a batch may have changed. The current index keys come from the state, the previous ones from the tree `keys`.
//! This needs no queue: a view that lags continues in the log. A new view walks over the state instead, and then
//! continues in the log at the entry where the walk began; keys that changed during the walk are corrected by the
//! entries after it. The view needs nothing that was purged.
//!
//! While it catches up, a view may show a later state of some keys than its position says, because the state is always read as it is now.
//! So the position also stores the last entry whose effects the view may show. If the replica has not applied that entry, as after a power
//! cut, the view is not read until it has.
use super::{
    Change, View, ViewInput, ViewReader,
    position::{decode, encode},
};
use crate::world::{Direction, StoreError, Tree};
use std::ops::Bound;

/// The name of the view.
pub(crate) const NAME: &str = "states";

const PLACES: Tree = "places";
const KEYS: Tree = "keys";

/// Keys processed in one step of the walk over a state.
const WALK_KEYS: usize = 256;

/// A key of a machine's state, with its index keys.
pub type IndexedKey = (Vec<u8>, Vec<Vec<u8>>);

/// The state of a [`Machine`](crate::Machine), as the view of states indexes it.
///
/// The index keys of a key depend only on what the state has for this key. Every batch that changes them must report
/// the key in [`IndexedState::changed_keys`]. No index key may be a prefix of another one.
pub trait IndexedState: Send + Sync {
    /// Increase this when the index keys change. Views written by an older build are then rebuilt.
    fn version(&self) -> u32;
    /// Approximate size of the state in bytes. When most of it is gone, the view is rebuilt to free its space.
    fn bytes(&self) -> u64;
    /// The keys whose index keys a batch may have changed.
    fn changed_keys(&self, input: &ViewInput<'_>) -> Vec<Vec<u8>>;
    /// These keys with their index keys in the current state; without index keys if the key does not exist.
    fn index_keys(&self, keys: Vec<Vec<u8>>) -> Vec<IndexedKey>;
    /// Up to `limit` keys after `after`, in order, with their index keys in the current state.
    fn walk(&self, after: Option<&[u8]>, limit: usize) -> Vec<IndexedKey>;
}

/// The view of states: see the module documentation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct States;

impl View for States {
    fn name(&self) -> &'static str {
        NAME
    }

    fn version(&self) -> u32 {
        2
    }

    fn trees(&self) -> &'static [Tree] {
        &[PLACES, KEYS]
    }

    fn covers(&self, _topic: &str) -> bool {
        true
    }

    fn indexes_states(&self) -> bool {
        true
    }

    fn apply(&self, input: &ViewInput<'_>, change: &mut Change<'_>) -> Result<(), StoreError> {
        let Some(state) = input.state else { return Ok(()) };
        change.index_later(state.changed_keys(input));
        Ok(())
    }
}

/// Indexes the keys that many batches have changed: each once, and in order, so that neighbors in the state and the store are read together.
pub(super) fn index(
    state: &dyn IndexedState,
    mut keys: Vec<Vec<u8>>,
    change: &mut Change<'_>,
) -> Result<(), StoreError> {
    keys.sort_unstable();
    keys.dedup();
    update_index(state.index_keys(keys), change)
}

/// Processes the next part of a state, after a key (empty: from the start). Returns where to continue; `None`: the walk
/// is complete.
pub(super) fn walk(
    state: &dyn IndexedState,
    after: &[u8],
    change: &mut Change<'_>,
) -> Result<Option<Vec<u8>>, StoreError> {
    let keys = state.walk(Some(after).filter(|after| !after.is_empty()), WALK_KEYS);
    let last = (keys.len() == WALK_KEYS).then(|| keys.last().map(|(key, _)| key.clone())).flatten();
    update_index(keys, change)?;
    Ok(last)
}

/// Replaces the index keys of these keys by the current ones.
fn update_index(keys: Vec<IndexedKey>, change: &mut Change<'_>) -> Result<(), StoreError> {
    for (key, mut current) in keys {
        current.sort_unstable();
        current.dedup();
        let old = change.get(KEYS, &key)?;
        let new = (!current.is_empty()).then(|| encode(&current));
        if new == old {
            continue;
        }

        // The old index keys tell which entries of `PLACES` exist, so those entries are not read.
        let before: Vec<Vec<u8>> = old.as_ref().map(|old| decode(KEYS, old)).transpose()?.unwrap_or_default();
        for index_key in before.iter().filter(|index_key| current.binary_search(index_key).is_err()) {
            change.replace_known(PLACES, &[index_key, &key[..]].concat(), Some(&[]), None);
        }
        for index_key in current.iter().filter(|index_key| before.binary_search(index_key).is_err()) {
            change.replace_known(PLACES, &[index_key, &key[..]].concat(), None, Some(Vec::new()));
        }

        change.replace_known(KEYS, &key, old.as_deref(), new);
    }
    Ok(())
}

/// The keys of the state that have an index key, in order, after `after` (empty: from the start).
pub(crate) fn keys_at(
    reader: &ViewReader<'_>,
    index_key: &[u8],
    after: &[u8],
    limit: usize,
) -> Result<Vec<Vec<u8>>, StoreError> {
    let from = [index_key, after].concat();
    let to = prefix_end(index_key);
    let from = if after.is_empty() { Bound::Included(&from[..]) } else { Bound::Excluded(&from[..]) };
    let to = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);

    let pairs = reader.range(PLACES, (from, to), Direction::Ascending, limit)?;
    Ok(pairs.into_iter().map(|(mut key, _)| key.split_off(index_key.len())).collect())
}

/// The smallest key after all keys with this prefix. `None`: there is none.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_past_all_keys_with_prefix() {
        for (prefix, expected) in
            [(&b"ab"[..], Some(&b"ac"[..])), (b"a\xff", Some(b"b")), (b"\xff\xff", None), (b"", None)]
        {
            assert_eq!(prefix_end(prefix).as_deref(), expected, "{prefix:?}");
        }
    }
}
