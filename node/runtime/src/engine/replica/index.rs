//! Secondary indexes: finding aggregates by something other than their key.
//!
//! ```text
//!   log ─▶ keys of the aggregates that a batch changes ─▶ their current states ─▶ Service::index ─▶ view
//!   Services::find ─▶ view, once it is as recent as the read requires ─▶ keys ─▶ current states, filtered again
//! ```
//!
//! The index is stored in a *view* ([`corduroy_log::view`]): a read model that follows the log and can be rebuilt. Each node that
//! has a replica of the partition keeps one.
//!
//! **Invariant**: a view only tells which aggregates to look at. Results are read from the state, and are returned only
//! if they still match there.
use super::Replica;
use crate::service::{IndexKey, state::State};
use corduroy_log::view::{IndexedKey, IndexedState, ViewInput};
use corduroy_proto::runtime as pb;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

impl<M> Replica<M> {
    /// The keys under which the view lists an aggregate, given its stored bytes (`row`).
    pub(crate) fn view_keys(&self, state: &State, key: &str, row: &[u8]) -> Vec<Vec<u8>> {
        self.service.index(state, key, row).iter().map(IndexKey::view_key).collect()
    }
}

/// These methods use a copy of the state: reading the tables takes time, and a panic of the service must affect only its view.
impl<M: Send> IndexedState for Replica<M> {
    fn version(&self) -> u32 {
        // Another state version may have other entries, too.
        let service = self.service.info();
        xxh3_64_with_seed(&service.index_version.to_le_bytes(), service.state_version.into()) as u32
    }

    fn bytes(&self) -> u64 {
        self.with_state(State::bytes)
    }

    fn changed_keys(&self, input: &ViewInput<'_>) -> Vec<Vec<u8>> {
        if input.added() == 0 {
            // A batch without events may carry a copy of the leader's state, after a migration. Aggregates that the copy deletes
            // keep their index entries, which queries then filter out.
            let copy = pb::Effects::decode(input.effects()).ok().and_then(|effects| effects.copy);
            return copy.unwrap_or_default().aggregates.into_iter().map(|row| row.key.into_bytes()).collect();
        }

        // A batch that does not decode has not changed the state, either.
        let records = input.records().unwrap_or_default();
        let changed = records.iter().flat_map(|record| self.service.concerns(record).unwrap_or_default());
        changed.map(String::into_bytes).collect()
    }

    fn index_keys(&self, keys: Vec<Vec<u8>>) -> Vec<IndexedKey> {
        let state = self.state();
        let indexed = keys.into_iter().map(|key| {
            let text = std::str::from_utf8(&key).ok();
            let view_keys = text.and_then(|key| Some(self.view_keys(&state, key, &state.row(key)?)));
            (key, view_keys.unwrap_or_default())
        });
        indexed.collect()
    }

    fn walk(&self, after: Option<&[u8]>, limit: usize) -> Vec<IndexedKey> {
        let state = self.state();
        let rows = state.rows("", after.and_then(|after| std::str::from_utf8(after).ok())).take(limit);
        rows.map(|(key, row)| (key.as_bytes().to_vec(), self.view_keys(&state, &key, &row))).collect()
    }
}
