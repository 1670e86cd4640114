//! Secondary indexes: finding aggregates by something other than their key.
//!
//! ```text
//!   log ─▶ keys of the aggregates that a batch changes ─▶ their current states ─▶ Service::index ─▶ view
//!   Services::find ─▶ view, once it is as recent as the read requires ─▶ keys ─▶ current states, filtered again
//! ```
//!
//! The view is [`corduroy_log::view`]. Each node that has a replica of the partition keeps one.
//!
//! **Invariant**: a view only tells which aggregates to look at. Results are read from the state, and are returned only
//! if they still match there.
use crate::service::{FoundPage, IndexKey, Service};
use crate::{
    client::{QueryResult, Services, decode_error},
    replica::{Replica, state::State},
    server::response_size::take_fitting,
};
use corduroy_log::{
    Consistency, LogError, Partition,
    view::{IndexedKey, IndexedState, ViewInput},
    world::World,
};
use corduroy_proto::runtime::{self as pb, query_call};
use prost::Message;

fn view_keys<S: Service>(key: &str, state: &S::State) -> Vec<Vec<u8>> {
    S::index(key, state).iter().map(IndexKey::view_key).collect()
}

impl<S: Service, M: Send> IndexedState for Replica<S, M> {
    fn version(&self) -> u32 {
        S::INDEX
    }

    fn changed_keys(&self, input: &ViewInput<'_>) -> Vec<Vec<u8>> {
        // A batch that does not decode has not changed the state, either.
        let records = input.records().unwrap_or_default().into_iter();
        let changed = records.filter_map(|record| {
            let event = S::Event::decode(record.value).ok()?;
            let key = record.key.unwrap_or_default();
            let concerned = S::concerns(std::str::from_utf8(&key).ok()?, &event);
            Some(concerned.into_iter().map(|key| key.as_bytes().to_vec()).collect::<Vec<_>>())
        });
        changed.flatten().collect()
    }

    fn index_keys(&self, keys: Vec<Vec<u8>>) -> Vec<IndexedKey> {
        let state_of = |state: &State<S>, key: &[u8]| state.get_stored(std::str::from_utf8(key).ok()?);
        // Uses a copy of the state: reading the tables takes time, and a panic of the service must affect only its
        // view.
        let state = self.state();
        let found = keys.into_iter().map(|key| (state_of(&state, &key), key));
        let indexed = |(found, key): (Option<S::State>, Vec<u8>)| {
            let view_keys = found.map(|state| view_keys::<S>(&String::from_utf8_lossy(&key), &state));
            (key, view_keys.unwrap_or_default())
        };
        found.map(indexed).collect()
    }

    fn walk(&self, after: Option<&[u8]>, limit: usize) -> Vec<IndexedKey> {
        let after = after.and_then(|after| std::str::from_utf8(after).ok());
        let state = self.state();
        let page: Vec<_> = state.scan("", after).take(limit).collect();
        let indexed = |(key, state): (String, S::State)| {
            let view_keys = view_keys::<S>(&key, &state);
            (key.into_bytes(), view_keys)
        };
        page.into_iter().map(indexed).collect()
    }
}

/// Looks up the keys with an index entry in the view of this node.
pub(crate) async fn keys<W: World>(
    partition: &Partition<W>,
    call: &pb::FindCall,
    limit: usize,
    consistency: Consistency,
) -> Result<Vec<String>, LogError> {
    let keys = partition.find(&call.place, call.after.as_bytes(), limit, consistency).await?;
    Ok(keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect())
}

/// Builds the response for the keys that were found in the index. Leaves out aggregates that no longer have the entry.
pub(crate) fn answer<S: Service, M: Send>(
    replica: &Replica<S, M>,
    call: &pb::FindCall,
    limit: usize,
    keys: Vec<String>,
) -> pb::QueryAnswer {
    let last = keys.last().filter(|_| keys.len() == limit).cloned();
    let state = replica.state();
    let end = state.end();
    let time = state.time().0;
    let states = keys.into_iter().filter_map(|key| state.get_stored(&key).map(|state| (key, state)));
    let matches =
        |(key, state): &(String, S::State)| view_keys::<S>(key, state).iter().any(|view_key| *view_key == call.place);
    let stored = |(key, state): (String, S::State)| pb::StoredAggregate {
        key,
        state: state.encode_to_vec().into(),
        removed: false,
    };
    let (aggregates, is_full) = take_fitting(&mut states.filter(matches).map(stored), limit);
    let behind = if is_full { aggregates.last().map(|last| last.key.clone()) } else { last };
    let more = behind.is_some();
    let behind = behind.unwrap_or_default();
    pb::QueryAnswer { end, time, aggregates, more, behind, ..pb::QueryAnswer::default() }
}

impl<W: World> Services<W> {
    /// Finds the aggregates of a partition whose [`Service::index`] contains `by`, ordered by key and after the key
    /// `after`. Looks at about `limit` aggregates, so a page can have fewer results and still not be the last one. Any
    /// replica whose view is recent enough answers.
    ///
    /// # Errors
    /// As [`Services::get`]. Also [`LogError::Unavailable`], with the reason, if no replica has a recent enough view in
    /// time.
    pub async fn find<S: Service>(
        &self,
        partition: u32,
        by: &IndexKey,
        after: &str,
        limit: u32,
        consistency: Consistency,
    ) -> Result<QueryResult<FoundPage<S::State>>, LogError> {
        let find = pb::FindCall { place: by.view_key().into(), after: after.into(), limit };
        let found = self.query(S::NAME, partition, query_call::What::Find(find), consistency).await?;
        let pb::QueryAnswer { aggregates, more, behind, .. } = found.value;
        let state = |aggregate: pb::StoredAggregate| {
            Ok((aggregate.key, S::State::decode(aggregate.state).map_err(decode_error)?))
        };
        let aggregates = aggregates.into_iter().map(state).collect::<Result<_, LogError>>()?;
        let value = FoundPage { aggregates, behind: more.then_some(behind) };
        Ok(QueryResult { value, position: found.position, time: found.time })
    }
}
