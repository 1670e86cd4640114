//! Replays the history of one aggregate from the log of its partition.
//!
//! Replicas store only current states. The log has all events, and the cause of each. A replay applies them with the
//! same code as a replica, on any node, whether it has a replica or not. It has to apply all events of the partition,
//! because an event for another key can change the partition state, and with it the state of this aggregate
//! ([`Service::seeded`](crate::service::Service::seeded)).
use super::Services;
use crate::service::{
    AnyService,
    state::{State, stable_cause},
};
use bytes::Bytes;
use corduroy_log::{LogError, Offset, PlacedBatch, Term, Timestamp};
use corduroy_proto::runtime::{self as pb, step::Cause};
use prost::Message;
use std::collections::VecDeque;

/// Maximum number of events in the result. The latest ones are kept.
const MAX_EVENTS: usize = 1000;

/// Where a replay ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayEnd {
    /// The first offset to leave out. At most the end of the partition.
    pub end: Offset,
    /// Batches with a later log time are left out.
    pub time: Timestamp,
}

/// The state of an aggregate at some point, and the events that led to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AggregateHistory {
    /// The state, encoded as [`Contract::State`](crate::service::Contract::State). `None`: the aggregate did not exist.
    pub state: Option<Bytes>,
    /// The latest events of the aggregate, in order.
    pub events: VecDeque<HistoryEvent>,
    /// Number of earlier events, which are left out.
    pub earlier: u64,
    /// Offset and log time of the last replayed event of the partition.
    pub last: Option<(Offset, Timestamp)>,
}

/// An event that changed an aggregate.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryEvent {
    /// Offset of the event in its partition.
    pub offset: Offset,
    /// Log time of the event.
    pub time: Timestamp,
    /// Term of the leader that emitted the event. `None`: a client appended the record.
    pub term: Option<Term>,
    /// The input that caused the event. An effect has the id of its first attempt.
    pub cause: Option<Cause>,
    /// The event, encoded as [`Contract::Event`](crate::service::Contract::Event).
    pub event: Bytes,
}

/// The replay of an aggregate.
struct Replay<'a> {
    service: &'a dyn AnyService,
    key: &'a str,
    /// Contains only this aggregate and the partition state.
    state: State,
    /// The result so far. Its `state` is set at the end.
    history: AggregateHistory,
}

impl<'a> Replay<'a> {
    /// Starts a replay before the first event.
    fn new(service: &'a dyn AnyService, key: &'a str) -> Self {
        Replay { service, key, state: service.new_state(), history: AggregateHistory::default() }
    }

    /// Applies the events of a batch with offsets below `end`.
    fn apply(&mut self, placed: &PlacedBatch, end: Offset) -> Result<(), String> {
        let batch = &placed.batch;
        let effects = pb::Effects::decode(batch.effects()).map_err(|error| error.to_string())?;
        let records = placed.records(placed.base).map_err(|error| error.to_string())?;
        let mut records = records.into_iter().take_while(|record| record.offset < end);

        self.state.set_time(batch.time());
        self.state.set_end(placed.base);
        for step in effects.steps {
            for record in records.by_ref().take(step.events as usize) {
                let replayed = self.service.replay_event(&mut self.state, self.key, &record);
                let is_relevant = replayed.map_err(|event| event.to_string())?;

                let history = &mut self.history;
                history.last = Some((record.offset, record.time));
                if is_relevant {
                    history.events.push_back(HistoryEvent {
                        offset: record.offset,
                        time: record.time,
                        term: batch.term(),
                        cause: stable_cause(&step),
                        // Copied, because a record keeps the memory of its whole batch.
                        event: Bytes::copy_from_slice(&record.value),
                    });
                }
                if history.events.len() > MAX_EVENTS {
                    history.events.pop_front();
                    history.earlier += 1;
                }
            }
        }
        Ok(())
    }

    fn finish(self) -> AggregateHistory {
        let state = self.service.aggregate(&self.state, self.key, self.state.row(self.key).as_deref());
        AggregateHistory { state, ..self.history }
    }
}

impl Services {
    /// Returns an aggregate as it was at some point. Reads the partition from its beginning, which can take long. Drop
    /// the future to cancel it.
    ///
    /// # Errors
    /// [`LogError::UnknownTopic`]. [`LogError::Unavailable`] if this build cannot read an event.
    /// [`LogError::Trimmed`] unless the partition has all its events: the rest of them would give a wrong state.
    #[doc(hidden)]
    pub async fn replay(
        &self,
        service: &str,
        partition: u32,
        key: &str,
        until: ReplayEnd,
    ) -> Result<AggregateHistory, LogError> {
        let host = self.registry.host(service).ok_or_else(|| LogError::UnknownTopic(service.into()))?;
        let mut replay = Replay::new(&*host.service, key);
        let mut events = self.log()?.subscribe(service, partition, 0)?;

        while events.next_offset() < until.end {
            for placed in events.next_batches().await? {
                if placed.base >= until.end || placed.batch.time() > until.time {
                    return Ok(replay.finish());
                }
                let applied = replay.apply(&placed, until.end);
                applied
                    .map_err(|why| LogError::Unavailable(format!("{service}/{partition}@{}: {why}", placed.base)))?;
            }
        }
        Ok(replay.finish())
    }
}
