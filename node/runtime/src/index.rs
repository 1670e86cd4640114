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
use crate::service::{IndexKey, IndexQuery, Page, Service, encoded, key_of_entry};
use crate::{
    client::{QueryResult, Selection, Services},
    replica::{Replica, state::State},
    server::response_size::take_fitting,
};
use corduroy_log::{
    Consistency, LogError, Partition,
    view::{IndexedKey, IndexedState, ViewInput},
    world::World,
};
use corduroy_proto::runtime::{self as pb, query_call};
use futures::future::try_join_all;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A page ends after this many bytes of states.
const PAGE_BYTES: usize = 16 << 20;

fn view_keys<S: Service>(key: &str, state: &S::State) -> Vec<Vec<u8>> {
    S::index(key, state).iter().map(IndexKey::view_key).collect()
}

impl<S: Service, M: Send> IndexedState for Replica<S, M> {
    fn version(&self) -> u32 {
        // Another state version may have other entries, too.
        xxh3_64_with_seed(&S::INDEX.to_le_bytes(), S::STATE_VERSION.into()) as u32
    }

    fn bytes(&self) -> u64 {
        self.with_state(State::bytes)
    }

    fn changed_keys(&self, input: &ViewInput<'_>) -> Vec<Vec<u8>> {
        if input.added() == 0 {
            // Aggregates that a copy deletes keep their entries, which queries leave out.
            let copy = pb::Effects::decode(input.effects()).ok().and_then(|effects| effects.copy);
            return copy.unwrap_or_default().aggregates.into_iter().map(|row| row.key.into_bytes()).collect();
        }
        // A batch that does not decode has not changed the state, either.
        let records = input.records().unwrap_or_default().into_iter();
        let changed = records.filter_map(|record| {
            let event = S::read_event(&record.value).ok()?;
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

/// Looks up entries in the view of this node.
pub(crate) async fn entries<W: World>(
    partition: &Partition<W>,
    call: &pb::FindCall,
    limit: usize,
    consistency: Consistency,
) -> Result<Vec<Vec<u8>>, LogError> {
    let shared = call.after.iter().zip(&call.before).take_while(|(a, b)| a == b).count();
    let (prefix, after) = call.after.split_at(shared);
    let found = partition.find(prefix, after, limit, consistency).await?;
    Ok(found.iter().map(|rest| [prefix, rest].concat()).take_while(|entry| *entry < call.before).collect())
}

/// Builds the response for the entries that were found. Leaves out those that their aggregates no longer have.
pub(crate) fn answer<S: Service, M: Send>(replica: &Replica<S, M>, limit: usize, found: &[Vec<u8>]) -> pb::QueryAnswer {
    let state = replica.state();
    let mut answer = pb::QueryAnswer { end: state.end(), time: state.time().0, ..pb::QueryAnswer::default() };
    let mut current = found.iter().filter_map(|entry| {
        answer.behind = entry.clone().into();
        let key = key_of_entry(entry)?;
        let has_entry = |state: &S::State| view_keys::<S>(key, state).iter().any(|own| entry.starts_with(own));
        let state = state.get_stored(key).filter(has_entry)?;
        answer.entries.push(answer.behind.clone());
        Some(pb::StoredAggregate { key: key.to_owned(), state: encoded(&state).into(), removed: false })
    });
    let (aggregates, is_full) = take_fitting(&mut current, limit);
    pb::QueryAnswer { aggregates, more: is_full || found.len() == limit, ..answer }
}

impl<W: World> Services<W> {
    /// Finds aggregates of all partitions by an index. The page is full unless it is the last one, or has 16 MiB. Each
    /// partition is read at its own moment, with the consistency that `consistency` returns for its number. Also returns
    /// the positions of these reads.
    ///
    /// # Errors
    /// As [`Services::find_in`]. [`LogError::Invalid`] for a wrong index, limit or cursor.
    pub async fn find<S: Service>(
        &self,
        query: &IndexQuery,
        consistency: impl Fn(u32) -> Consistency,
    ) -> Result<(Page<S::State>, Vec<QueryResult<()>>), LogError> {
        query.check_index::<S>().map_err(LogError::Invalid)?;
        let (after, before) = query.bounds().map_err(|(name, why)| LogError::Invalid(format!("{name}: {why}")))?;
        let partitions = self.partitions(S::NAME).ok_or_else(|| LogError::UnknownTopic(S::NAME.into()))?;
        let mut call = pb::FindCall { after: after.into(), before: before.into(), limit: query.limit + 1 };
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut reads = Vec::new();
        let next = 'page: loop {
            let ask = |number| self.query(S::NAME, number, query_call::What::Find(call.clone()), consistency(number));
            let answers = try_join_all((0..partitions).map(ask).collect::<Vec<_>>()).await?;
            // After this entry, those of some partition may be missing.
            let horizon = answers.iter().filter(|found| found.value.more).map(|found| found.value.behind.clone()).min();
            let mut rows = std::collections::BTreeMap::new();
            for QueryResult { value, position, time } in answers {
                rows.extend(value.entries.into_iter().zip(value.aggregates));
                reads.push(QueryResult { value: (), position, time });
            }
            rows.retain(|entry, _| horizon.as_ref().is_none_or(|horizon| entry <= horizon));
            for (entry, aggregate) in rows {
                if page.len() == query.limit as usize || bytes >= PAGE_BYTES {
                    break 'page Some(IndexQuery::cursor_of(&call.after));
                }
                call.after = entry;
                bytes += aggregate.state.len();
                page.push(aggregate);
            }
            let Some(horizon) = horizon else { break None };
            call.after = horizon;
        };
        Ok((Page::of(page, next).decode()?, reads))
    }

    /// Finds the aggregates of one partition whose [`Service::index`] contains `by`, ordered by key and after the key
    /// `after`. For lists that merge several of these. Looks at about `limit` aggregates, so a page can have fewer results
    /// and still not be the last one. Any replica whose view is recent enough answers.
    ///
    /// # Errors
    /// As [`Services::get`]. Also [`LogError::Unavailable`], with the reason, if no replica has a recent enough view in
    /// time.
    pub async fn find_in<S: Service>(
        &self,
        partition: u32,
        by: &IndexKey,
        after: &str,
        limit: u32,
        consistency: Consistency,
    ) -> Result<QueryResult<Page<S::State>>, LogError> {
        self.page(S::NAME, partition, Selection::Entry(by), after, limit, consistency).await?.try_map(Page::decode)
    }
}
