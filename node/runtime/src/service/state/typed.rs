//! The methods of a [`State`] that need the types of its service: they read aggregates, and apply events to them. A *row* is the
//! stored bytes of an aggregate. A *seeded* aggregate was created as part of a range of keys, and may have no row.
use super::{State, aggregates::Row};
use crate::service::{At, CodecError, Service, Storable as _, check_unchanged, checked, encoded};
use corduroy_log::Table;
use corduroy_proto::runtime as pb;
use std::{any::Any, iter::once};

/// An aggregate while events are applied to it.
struct OpenAggregate<'a, T> {
    key: &'a str,
    /// Its row before these events.
    before: Option<Row>,
    state: Option<T>,
}

impl State {
    /// The state before the first event.
    pub(crate) fn new<S: Service>() -> Self {
        State::of::<S>(S::Partition::default())
    }

    pub(super) fn of<S: Service>(partition: S::Partition) -> Self {
        State::with_partition(Box::new(partition), S::PARKS)
    }

    /// Restores the state from a checkpoint and its table.
    pub(crate) fn decode<S: Service>(encoded: &pb::ServiceState, table: Option<Table>) -> Result<Self, CodecError> {
        let partition = S::Partition::from_stored(&encoded.partition);
        let partition = partition.map_err(|error| error.context("state of the partition"))?;
        let state = State::of::<S>(partition).with_stored_rows(encoded, table)?;

        for pb::StoredAggregate { key, state, .. } in encoded.aggregates.iter().filter(|row| !row.removed) {
            S::State::from_stored(state).map_err(|error| error.context(format_args!("aggregate {key:?}")))?;
        }
        state.verify(encoded)
    }

    /// The state that the partition has beside its aggregates.
    pub(crate) fn partition<S: Service>(&self) -> &S::Partition {
        let partition: &dyn Any = &*self.partition.0;
        partition.downcast_ref().expect("the state belongs to this service")
    }

    pub(super) fn partition_mut<S: Service>(&mut self) -> &mut S::Partition {
        let partition: &mut dyn Any = &mut *self.partition.0;
        partition.downcast_mut().expect("the state belongs to this service")
    }

    /// The state of an aggregate, stored or seeded ([`Service::seeded`]).
    pub(crate) fn get<S: Service>(&self, key: &str) -> Option<S::State> {
        self.effective::<S>(key, self.row(key).as_deref())
    }

    /// The state of an aggregate, given its row if it has one. A seeded state takes precedence.
    pub(crate) fn effective<S: Service>(&self, key: &str, row: Option<&[u8]>) -> Option<S::State> {
        let stored = row.map(decoded::<S>);
        S::seeded(self.partition::<S>(), key, stored.as_ref()).or(stored)
    }

    /// The stored aggregates whose keys start with `prefix`, sorted by key.
    pub(crate) fn scan<S: Service>(&self, prefix: &str) -> impl Iterator<Item = (String, S::State)> + use<'_, S> {
        let rows = self.rows(prefix, None);
        rows.filter_map(|(key, row)| Some((key.to_string(), self.effective::<S>(&key, Some(&row))?)))
    }

    /// Applies the events of a step, each with its key, to the aggregates they concern, and to the state of the partition.
    pub(crate) fn apply_events<S: Service>(&mut self, events: &[(&str, S::Event)]) {
        self.evolve::<S>(None, &mut events.iter().map(|(key, event)| (*key, event)), encoded);
    }

    /// Like [`State::apply_events`], for events that are not in the log yet. Panics if a state cannot be stored.
    pub(crate) fn apply_new_events<S: Service>(&mut self, events: &[(String, S::Event)]) {
        if S::State::IS_LOSSLESS && S::Partition::IS_LOSSLESS {
            self.evolve::<S>(None, &mut events.iter().map(|(key, event)| (&**key, event)), encoded);
        } else {
            events.iter().for_each(|(key, event)| self.apply_new_event::<S>(key, event));
        }
    }

    /// As [`State::apply_new_events`], for one event.
    pub(crate) fn apply_new_event<S: Service>(&mut self, key: &str, event: &S::Event) {
        let twin = (self.is_strict && !S::State::IS_LOSSLESS).then(|| self.clone());
        self.evolve::<S>(None, &mut once((key, event)), checked);

        if let Some(mut twin) = twin {
            twin.evolve::<S>(None, &mut once((key, event)), |state| {
                check_unchanged(state).unwrap_or_else(|why| panic!("{why}"));
                encoded(state)
            });
            assert!(
                twin.hash() == self.hash(),
                "`evolve` is not deterministic: {event:?} has made {}/{key} {:?}, and {:?}",
                S::NAME,
                self.get::<S>(key),
                twin.get::<S>(key)
            );
        }

        if !S::Partition::IS_LOSSLESS {
            checked(self.partition::<S>());
        }
    }

    /// Applies an event to the state of the partition, and to the aggregate `one` alone. Returns whether the event belongs to the
    /// history of that aggregate.
    pub(crate) fn replay_event<S: Service>(&mut self, one: &str, key: &str, event: &S::Event) -> bool {
        let concerned = S::concerns(key, event);
        let is_own = concerned.contains(&one);

        // If an event does not concern its own key, it may seed a whole range of aggregates. To find out whether `one` is among
        // them, compare its state before and after the event.
        let bytes_of = |state: &State| state.get::<S>(one).as_ref().map(encoded);
        let before = (!is_own && !concerned.contains(&key)).then(|| bytes_of(self));
        self.evolve::<S>(Some(one), &mut once((key, event)), encoded);
        is_own || before.is_some_and(|before| before != bytes_of(self))
    }

    /// Applies events, to the aggregate `one` alone if that is given. An aggregate stays decoded for the next event, unless storing
    /// could change it.
    fn evolve<'e, S: Service>(
        &mut self,
        one: Option<&str>,
        events: &mut dyn Iterator<Item = (&'e str, &'e S::Event)>,
        encode: fn(&S::State) -> Vec<u8>,
    ) {
        let mut open: Option<OpenAggregate<'_, S::State>> = None;
        for (key, event) in events {
            let at = At { offset: self.end, time: self.time };
            for touched in S::concerns(key, event).into_iter().filter(|touched| one.is_none_or(|one| one == *touched)) {
                if let Some(done) = open.take_if(|open| open.key != touched || !S::State::IS_LOSSLESS) {
                    self.close(&done, encode);
                }

                let OpenAggregate { state, .. } = open.get_or_insert_with(|| {
                    let before = self.row(touched);
                    OpenAggregate { key: touched, state: before.as_deref().map(decoded::<S>), before }
                });
                if let Some(seeded) = S::seeded(self.partition::<S>(), touched, state.as_ref()) {
                    *state = Some(seeded);
                }
                S::evolve(state, touched, event, at);
            }

            S::evolve_partition(self.partition_mut::<S>(), key, event, at);
            self.end += 1;
        }

        if let Some(done) = open {
            self.close(&done, encode);
        }
    }

    fn close<T>(&mut self, aggregate: &OpenAggregate<'_, T>, encode: fn(&T) -> Vec<u8>) {
        self.aggregates.replace(aggregate.key, aggregate.before.as_ref(), aggregate.state.as_ref().map(encode));
    }
}

/// Decodes a row, which cannot fail: this code has encoded it. Rows of a checkpoint were decoded once when it was restored, and rows
/// of a table are protected by checksums.
fn decoded<S: Service>(row: &[u8]) -> S::State {
    S::State::from_stored(row).expect("a state that was encoded")
}
