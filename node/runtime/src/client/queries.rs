//! Sends queries to the replicas of a partition.
use super::{ELECTION_TIMEOUT, QUORUM_TIMEOUT, Services};
use crate::service::{At, Contract, Service, Storable as _, partition_of};
use corduroy_log::{Consistency, LeaderSearch, LogError, Timestamp, world::World};
use corduroy_proto::runtime::{self as pb, query_call, service_answer::Outcome, service_call};
use openraft_rt::Instant;
use std::time::Duration;

/// Timeout of one attempt of a query.
const TRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryResult<T> {
    /// What the query asked for.
    pub value: T,
    /// The result includes everything below this offset.
    pub position: pb::Position,
    /// Log time of the last batch that the result includes.
    pub time: Timestamp,
}

impl<W: World> Services<W> {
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
        let state = |aggregate: &pb::StoredAggregate| S::State::from_answer(&aggregate.state).map_err(decode_error);
        let value = found.value.aggregates.first().map(state).transpose()?;
        Ok(QueryResult { value, position: found.position, time: found.time })
    }

    /// Reads aggregates of a partition, ordered by key: those whose key starts with `prefix` and is greater than
    /// `after`. The boolean tells whether there are more.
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
    ) -> Result<QueryResult<(Vec<(String, S::State)>, bool)>, LogError> {
        let scan = pb::ScanCall { prefix: prefix.into(), after: after.into(), limit };
        let found = self.query(S::NAME, partition, query_call::What::Scan(scan), consistency).await?;
        let state = |aggregate: &pb::StoredAggregate| {
            Ok((aggregate.key.clone(), S::State::from_answer(&aggregate.state).map_err(decode_error)?))
        };
        let aggregates = found.value.aggregates.iter().map(state).collect::<Result<_, LogError>>()?;
        Ok(QueryResult { value: (aggregates, found.value.more), position: found.position, time: found.time })
    }

    /// Reads the events of a partition at these ascending offsets. The result can lack the last ones, because the size
    /// of a response is limited. It lacks those that are no longer kept.
    ///
    /// # Errors
    /// As [`Services::get`].
    pub async fn events<S: Contract>(
        &self,
        partition: u32,
        offsets: Vec<u64>,
        consistency: Consistency,
    ) -> Result<QueryResult<Vec<(At, S::Event)>>, LogError> {
        let what = query_call::What::Events(pb::EventsCall { offsets });
        let found = self.query(S::NAME, partition, what, consistency).await?;
        let event = |stored: &pb::StoredEvent| {
            let at = At { offset: stored.offset, time: Timestamp(stored.time) };
            Ok((at, S::read_event(&stored.event).map_err(decode_error)?))
        };
        let value = found.value.events.iter().map(event).collect::<Result<_, LogError>>()?;
        Ok(QueryResult { value, position: found.position, time: found.time })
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
        let value = S::Partition::from_answer(&found.value.partition).map_err(decode_error)?;
        Ok(QueryResult { value, position: found.position, time: found.time })
    }

    /// Sends any query to a partition. Tries this node first, then others.
    ///
    /// # Errors
    /// As [`Services::get`].
    pub async fn query(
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
        let began = W::now();
        let mut why = String::from("no node was called");
        let log = self.log()?;
        let mut search = LeaderSearch::new(log.partition(service, partition).ok().map(|_| log.node()));
        loop {
            let waited = began.elapsed();
            let needs_leader = is_linearizable && waited < ELECTION_TIMEOUT;
            let Some(node) = self.next_node(&mut search, (service, partition), waited, needs_leader)? else {
                return Err(LogError::Unavailable(format!("{service}/{partition}: {why}")));
            };
            let timeout = if search.is_in_last_round() { QUORUM_TIMEOUT } else { TRY_TIMEOUT };
            match self.call_node(node, service, partition, service_call::What::Query(call.clone()), timeout).await {
                Outcome::Query(answer) => {
                    let position = pb::Position { topic: service.into(), partition, offset: answer.end };
                    return Ok(QueryResult { position, time: Timestamp(answer.time), value: answer });
                }
                Outcome::Unavailable(reason) | Outcome::Unknown(reason) | Outcome::Busy(reason) => why = reason,
                _ => why = format!("unexpected answer from node {node}"),
            }
            W::sleep(search.failed(None)).await;
        }
    }
}

pub(crate) fn decode_error(error: String) -> LogError {
    LogError::Unavailable(format!("invalid data from a service: {error}"))
}
