//! Reads the state of a service from any node: sends a query to one replica of a partition after another, until one answers.
use super::{ELECTION_TIMEOUT, QUORUM_TIMEOUT, Services, commands::with_partition};
use crate::{
    engine::start::{PageRequest, ReadPage, StatePage},
    service::{Contract, IndexKey, Page, Service, decode_answer, key_of_entry, partition_of},
};
use bytes::Bytes;
use corduroy_log::{
    Consistency, LeaderSearch, LogError, Timestamp, check_not_people,
    world::{self, Instant},
};
use corduroy_proto::{
    PartitionOffset,
    runtime::{self as pb, query_call, service_answer::Outcome, service_call},
};
use futures::FutureExt as _;
use std::{sync::Arc, time::Duration};

/// Timeout of one attempt of a query.
const TRY_TIMEOUT: Duration = Duration::from_secs(5);
/// States that a new source or projection reads at once, at most.
const PAGE_STATES: u32 = 1000;

/// The result of a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryResult<T> {
    /// What the query asked for.
    pub value: T,
    /// The result includes everything below this offset.
    pub position: PartitionOffset,
    /// Log time of the last batch that the result includes.
    pub time: Timestamp,
}

impl<T> QueryResult<T> {
    /// The same result with a decoded value.
    pub(crate) fn try_map<U>(self, decode: impl FnOnce(T) -> Result<U, LogError>) -> Result<QueryResult<U>, LogError> {
        Ok(QueryResult { value: decode(self.value)?, position: self.position, time: self.time })
    }
}

/// Selects the aggregates of a partition for a list.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selection<'a> {
    /// The aggregates whose keys begin with this text.
    Prefix(&'a str),
    /// The aggregates with this entry in an index.
    Entry(&'a IndexKey),
}

impl Services {
    /// Reads the state of an aggregate. The value is `None` if it does not exist.
    ///
    /// # Errors
    /// [`LogError::UnknownTopic`]. [`LogError::Unavailable`] if no replica answers in time.
    pub async fn get<S: Contract>(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<QueryResult<Option<S::State>>, LogError> {
        let partitions = self.partitions(S::NAME).ok_or_else(|| LogError::UnknownTopic(S::NAME.into()))?;
        let partition = partition_of(key, partitions);
        let found = self.query(S::NAME, partition, query_call::What::Get(key.to_owned()), consistency).await?;
        found.try_map(|answer| answer.aggregates.first().map(|found| decode_answer(&found.state)).transpose())
    }

    /// Reads aggregates of a partition, ordered by key: those whose key starts with `prefix` and is greater than `after`.
    ///
    /// # Errors
    /// As [`Services::get`].
    pub async fn scan<S: Contract>(
        &self,
        partition: u32,
        prefix: &str,
        after: &str,
        limit: u32,
        consistency: Consistency,
    ) -> Result<QueryResult<Page<S::State>>, LogError> {
        self.page(S::NAME, partition, Selection::Prefix(prefix), after, limit, consistency).await?.try_map(Page::decode)
    }

    /// Reads aggregates of a partition with their encoded states, ordered by key.
    pub(crate) async fn page(
        &self,
        service: &str,
        partition: u32,
        selection: Selection<'_>,
        after: &str,
        limit: u32,
        consistency: Consistency,
    ) -> Result<QueryResult<Page<Bytes>>, LogError> {
        let what = match selection {
            Selection::Prefix(prefix) => {
                query_call::What::Scan(pb::ScanCall { prefix: prefix.into(), after: after.into(), limit })
            }
            Selection::Entry(entry) => {
                let (after, before) = entry.bounds_after(after);
                query_call::What::Find(pb::FindCall { after: after.into(), before: before.into(), limit })
            }
        };

        self.query(service, partition, what, consistency).await?.try_map(|answer| {
            let last = match selection {
                Selection::Prefix(_) => answer.aggregates.last().map(|last| last.key.as_str()),
                // The last entry may be an outdated one, whose aggregate is not in the answer.
                Selection::Entry(_) => key_of_entry(&answer.behind),
            };
            let next = last.filter(|_| answer.more).map(str::to_owned);
            Ok(Page::of(answer.aggregates, next))
        })
    }

    /// The function with which sources and projections read states.
    pub(crate) fn page_reader(&self) -> ReadPage {
        let services = self.clone();
        Arc::new(move |request: PageRequest| services.clone().read_page(request).boxed())
    }

    async fn read_page(self, request: PageRequest) -> Result<StatePage, LogError> {
        let PageRequest { service, partition, position } = request;
        let after = position.delivered.last_key().unwrap_or_default();
        let consistency = Consistency::Session(position.offset);

        let found = self.page(&service, partition, Selection::Prefix(""), after, PAGE_STATES, consistency).await?;
        Ok(StatePage::new(found.value, found.position.offset, found.time))
    }

    /// Reads the state of a partition beside its aggregates ([`Service::Partition`]).
    ///
    /// # Errors
    /// As [`Services::get`].
    pub async fn partition_state<S: Service>(
        &self,
        partition: u32,
        consistency: Consistency,
    ) -> Result<QueryResult<S::Partition>, LogError> {
        let found = self.query(S::NAME, partition, query_call::What::Partition(true), consistency).await?;
        found.try_map(|answer| decode_answer(&answer.partition))
    }

    /// Sends any query to a partition. Tries this node first, then others.
    ///
    /// # Errors
    /// As [`Services::get`].
    #[doc(hidden)]
    pub async fn query(
        &self,
        service: &str,
        partition: u32,
        what: query_call::What,
        consistency: Consistency,
    ) -> Result<QueryResult<pb::QueryAnswer>, LogError> {
        check_not_people(service, "read")?;
        self.query_unchecked(service, partition, what, consistency).await
    }

    /// As [`Services::query`], also for the keys of people.
    pub(crate) async fn query_unchecked(
        &self,
        service: &str,
        partition: u32,
        what: query_call::What,
        consistency: Consistency,
    ) -> Result<QueryResult<pb::QueryAnswer>, LogError> {
        let is_linearizable = matches!(consistency, Consistency::Linearizable);
        let consistency = match consistency {
            Consistency::Linearizable => query_call::Consistency::Linearizable(true),
            Consistency::Stale => query_call::Consistency::Stale(true),
            Consistency::Session(offset) => query_call::Consistency::Session(offset),
        };
        let call = pb::QueryCall { consistency: Some(consistency), what: Some(what) };

        let began = Instant::now();
        let mut why = String::from("no node was called");
        let log = self.log()?;
        let mut search = LeaderSearch::new(log.partition(service, partition).ok().map(|_| log.node()));
        loop {
            let waited = began.elapsed();
            let needs_leader = is_linearizable && waited < ELECTION_TIMEOUT;
            let Some(node) = self.next_node(&mut search, (service, partition), waited, needs_leader)? else {
                return Err(LogError::Unavailable(with_partition(service, partition, why)));
            };

            let timeout = if search.is_in_last_round() { QUORUM_TIMEOUT } else { TRY_TIMEOUT };
            match self.call_node(node, service, partition, service_call::What::Query(call.clone()), timeout).await {
                Outcome::Query(answer) => {
                    let position = pb::Position { topic: service.into(), partition, offset: answer.end };
                    return Ok(QueryResult { position, time: Timestamp(answer.time), value: answer });
                }
                Outcome::TooLarge(why) => return Err(LogError::Unavailable(why)),
                Outcome::Unavailable(reason) | Outcome::Unknown(reason) | Outcome::Busy(reason) => why = reason,
                _ => why = format!("unexpected answer from node {node}"),
            }

            world::sleep(search.failed(None)).await;
        }
    }
}
