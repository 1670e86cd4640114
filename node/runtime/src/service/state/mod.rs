//! The state of a service's partition, which results from applying its log: aggregates (states by key), timers, pending effects
//! (calls to the outside), dead letters (inputs that failed), and *parked* inputs, which wait behind a dead letter with their key.
//! No I/O. Clones share memory.
//!
//! This file treats aggregates as bytes, so it is compiled once. `typed` has the methods that need the types of a service, and
//! `migration` those for states of other builds.
use self::{
    aggregates::{AggregateSize, Aggregates, OtherRows, Row, hash_of},
    timers::Timers,
};
use super::{CodecError, Storable, encoded};
use bytes::Bytes;
use corduroy_log::{Table, TableImage, Timestamp};
use corduroy_proto::runtime::{self as pb, step::Cause};
use imbl::{OrdMap, OrdSet, Vector};
use prost::Message;
use std::{any::Any, sync::Arc};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

pub(crate) mod aggregates;
mod memory_limit;
mod migration;
mod source_progress;
mod timers;
mod typed;

pub(crate) use memory_limit::{MemoryLimit, ScratchTable};

pub(crate) use self::source_progress::{Delivered, SourceProgress};

/// A queue of effects of one type.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EffectQueue {
    /// See [`Effect::NAME`](super::Effect::NAME).
    pub effect: String,
    /// See [`Effect::queue`](super::Effect::queue).
    name: String,
}

/// When a timer, or the automatic retry of a dead letter, is due. Sorted by time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    /// Log time, in microseconds.
    time: u64,
    /// The id of the timer or of the dead letter.
    id: u64,
}

impl Due {
    fn of_timer(timer: &pb::Timer) -> Self {
        Due { time: timer.due, id: timer.id }
    }

    fn of_letter(letter: &pb::DeadLetter) -> Self {
        Due { time: letter.again, id: letter.id }
    }
}

/// A [`Service::Partition`](super::Service::Partition) of any type.
trait PartitionState: Any + Send + Sync {
    fn boxed_clone(&self) -> Box<dyn PartitionState>;
    fn to_bytes(&self) -> Vec<u8>;
}

impl<T: Storable> PartitionState for T {
    fn boxed_clone(&self) -> Box<dyn PartitionState> {
        Box::new(self.clone())
    }

    fn to_bytes(&self) -> Vec<u8> {
        encoded(self)
    }
}

/// The state that a partition has beside its aggregates. It stays decoded, because each decision may read it.
struct AnyPartition(Box<dyn PartitionState>);

impl Clone for AnyPartition {
    fn clone(&self) -> Self {
        AnyPartition(self.0.boxed_clone())
    }
}

/// The state of a partition.
///
/// **Invariant**: `hash` is the sum of the hashes of all timers, dead letters, parked inputs, deferred replies and skipped events. It does not
/// depend on their order.
#[derive(Clone)]
pub(crate) struct State {
    /// Encoded, so that they are small, and equal states have equal bytes.
    aggregates: Aggregates,
    partition: AnyPartition,
    /// The offset of the next event.
    end: u64,
    /// The table includes all events below this offset, and perhaps later ones.
    table_end: u64,
    time: Timestamp,
    timers: Timers,
    /// The timers of effects, by id. They share their ids with the other timers.
    effects: OrdMap<u64, Arc<pb::Timer>>,
    /// The same, by queue.
    effects_due: OrdMap<EffectQueue, OrdSet<Due>>,
    next_timer: u64,
    letters: OrdMap<u64, Arc<pb::DeadLetter>>,
    /// Automatic retries of dead letters.
    letters_due: OrdSet<Due>,
    /// Ids of the dead letters of clients, by the ids of their commands.
    letter_ids: OrdMap<Bytes, u64>,
    /// Number of dead letters by key.
    blocked: OrdMap<Arc<str>, u64>,
    next_letter: u64,
    parked: OrdMap<Arc<str>, Vector<Arc<pb::Input>>>,
    /// The services that wait for deferred replies, by the ids of their commands.
    deferred: OrdMap<Bytes, Arc<pb::Sender>>,
    /// The events of sources that an operator has skipped, until they are read. Usually there are none.
    skipped: Vector<Arc<pb::SkippedEvent>>,
    /// See [`Service::PARKS`](super::Service::PARKS).
    parks: bool,
    hash: u64,
    /// Like the cursors, this is not part of the hash: no rule of the service computes it.
    pub(crate) sources: SourceProgress,
    /// The highest event format that was used. 0 means 1.
    pub(crate) event_format: u32,
    lineage: pb::Lineage,
    /// See [`pb::ServiceState::copied`].
    copied: u64,
    /// In tests: new values must pass [`check_unchanged`](super::check_unchanged), and `evolve` must repeat its result.
    pub(crate) is_strict: bool,
}

impl State {
    /// A state without aggregates, timers and dead letters.
    fn with_partition(partition: Box<dyn PartitionState>, parks: bool) -> Self {
        State {
            aggregates: Aggregates::default(),
            partition: AnyPartition(partition),
            end: 0,
            table_end: 0,
            time: Timestamp::default(),
            timers: Timers::default(),
            effects: OrdMap::new(),
            effects_due: OrdMap::new(),
            next_timer: 1,
            letters: OrdMap::new(),
            letters_due: OrdSet::new(),
            letter_ids: OrdMap::new(),
            blocked: OrdMap::new(),
            next_letter: 1,
            parked: OrdMap::new(),
            deferred: OrdMap::new(),
            skipped: Vector::new(),
            parks,
            hash: 0,
            sources: SourceProgress::default(),
            event_format: 0,
            lineage: pb::Lineage::Exact,
            copied: 0,
            is_strict: false,
        }
    }

    #[cfg(feature = "testing")]
    pub(crate) fn strict(self) -> Self {
        State { is_strict: true, ..self }
    }

    /// The stored state of an aggregate. One that exists only as part of a range has none.
    pub(crate) fn row(&self, key: &str) -> Option<Row> {
        self.aggregates.get(key)
    }

    /// The stored aggregates whose keys start with `prefix` and follow `after`, sorted by key.
    pub(crate) fn rows(&self, prefix: &str, after: Option<&str>) -> Box<dyn Iterator<Item = (Arc<str>, Row)> + Send> {
        let after = after.filter(|after| *after > prefix);
        let rows = self.aggregates.walk(after.unwrap_or(prefix));

        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        let rows = rows.take_while(move |(key, _)| key.starts_with(&prefix));
        Box::new(rows.filter(move |(key, _)| after.as_deref().is_none_or(|after| &**key > after)))
    }

    /// The encoded state that the partition has beside its aggregates.
    pub(crate) fn encoded_partition(&self) -> Vec<u8> {
        self.partition.0.to_bytes()
    }

    /// The offset of the next event.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Log time of the last batch.
    pub(crate) fn time(&self) -> Timestamp {
        self.time
    }

    /// The next timer, if it is due at this time.
    pub(crate) fn due_timer(&self, by: Timestamp) -> Option<pb::Timer> {
        self.timers.get(self.timers.first().filter(|due| due.time <= by.0)?.id)
    }

    /// Log time of the next timer or automatic retry.
    pub(crate) fn next_due(&self) -> Option<u64> {
        [self.timers.first(), self.letters_due.get_min()].into_iter().flatten().map(|due| due.time).min()
    }

    /// The next dead letter to be retried automatically, if that is due at this time.
    pub(crate) fn due_letter(&self, by: Timestamp) -> Option<Arc<pb::DeadLetter>> {
        let due = self.letters_due.get_min()?;
        (due.time <= by.0).then(|| self.letters.get(&due.id).expect("a due letter exists").clone())
    }

    pub(crate) fn next_timer(&self) -> u64 {
        self.next_timer
    }

    /// The timers that are no effects, the earliest first.
    pub(crate) fn timers(&self) -> impl Iterator<Item = pb::Timer> {
        self.timers.by_time()
    }

    /// The next attempt of an effect, by the id of its timer.
    pub(crate) fn effect(&self, id: u64) -> Option<&Arc<pb::Timer>> {
        self.effects.get(&id)
    }

    /// A timer or an effect by its id, or an effect by its [`stable_id`]. May look at all effects.
    pub(crate) fn find_timer(&self, id: u64) -> Option<pb::Timer> {
        self.timers.get(id).or_else(|| self.effects().find(|timer| timer.id == id || stable_id(timer) == id).cloned())
    }

    pub(crate) fn timer_id(&self, name: &str, key: &str) -> Option<u64> {
        self.timers.find(name, key)
    }

    /// The timers whose names begin with `_`, which rules cannot set.
    pub(crate) fn reserved_timers(&self) -> impl Iterator<Item = pb::Timer> {
        self.timers.reserved()
    }

    /// The next attempts of the effects in each queue, the earliest first.
    pub(crate) fn effect_queues(&self) -> impl Iterator<Item = (&EffectQueue, impl Iterator<Item = &Arc<pb::Timer>>)> {
        self.effects_due.iter().map(|(queue, due)| (queue, due.iter().map(|due| &self.effects[&due.id])))
    }

    pub(crate) fn effects(&self) -> impl Iterator<Item = &pb::Timer> {
        self.effect_queues().flat_map(|(_, timers)| timers).map(|timer| &**timer)
    }

    pub(crate) fn letter(&self, id: u64) -> Option<&Arc<pb::DeadLetter>> {
        self.letters.get(&id)
    }

    pub(crate) fn next_letter(&self) -> u64 {
        self.next_letter
    }

    /// A copy of all dead letters, by number. It shares their memory.
    pub(crate) fn letter_map(&self) -> OrdMap<u64, Arc<pb::DeadLetter>> {
        self.letters.clone()
    }

    pub(crate) fn letters(&self) -> impl Iterator<Item = &pb::DeadLetter> {
        self.letters.values().map(|letter| &**letter)
    }

    pub(crate) fn parked(&self) -> impl Iterator<Item = (&str, &Vector<Arc<pb::Input>>)> {
        self.parked.iter().map(|(key, inputs)| (&**key, inputs))
    }

    pub(crate) fn first_parked(&self, key: &str) -> Option<&Arc<pb::Input>> {
        self.parked.get(key)?.front()
    }

    /// The service that waits for the deferred reply to a command.
    pub(crate) fn deferred_sender(&self, command_id: &[u8]) -> Option<&pb::Sender> {
        self.deferred.get(command_id).map(|sender| &**sender)
    }

    pub(crate) fn skipped(&self) -> impl Iterator<Item = &pb::SkippedEvent> {
        self.skipped.iter().map(|event| &**event)
    }

    /// Whether inputs of a key have to wait, because the key has a dead letter or parked inputs.
    pub(crate) fn is_blocked(&self, key: &str) -> bool {
        self.parked.contains_key(key) || self.has_letter(key)
    }

    /// Whether an event or a timer with this key must be parked.
    pub(crate) fn must_park(&self, key: &str) -> bool {
        self.parks && self.is_blocked(key)
    }

    /// Whether this is the oldest of the dead letters that block its key.
    pub(crate) fn is_first_to_block(&self, letter: &pb::DeadLetter) -> bool {
        let key = blocked_key(letter);
        key.is_some() && self.letters.range(..letter.id).all(|(_, older)| blocked_key(older) != key)
    }

    fn has_letter(&self, key: &str) -> bool {
        self.blocked.contains_key(key)
    }

    /// The next parked input that need not wait for a dead letter.
    pub(crate) fn next_unblocked(&self) -> Option<Arc<pb::Input>> {
        let (_, inputs) = self.parked.iter().find(|(key, _)| !self.parks || !self.has_letter(key))?;
        inputs.front().cloned()
    }

    /// Hash of the whole state. Equal states have equal hashes.
    pub(crate) fn hash(&self) -> u64 {
        let sum = self.hash.wrapping_add(self.aggregates.sum());
        let mut counters = [0; 32];
        for (at, number) in [self.time.0, self.next_timer, self.next_letter, sum].into_iter().enumerate() {
            counters[at * 8..at * 8 + 8].copy_from_slice(&number.to_le_bytes());
        }
        xxh3_64_with_seed(&counters, xxh3_64(&self.encoded_partition()))
    }

    /// Approximate size of all aggregates.
    pub(crate) fn bytes(&self) -> u64 {
        self.aggregates.bytes()
    }

    /// Bytes of the aggregates that are in memory.
    #[cfg(feature = "testing")]
    pub(crate) fn bytes_in_memory(&self) -> u64 {
        self.aggregates.bytes_in_memory()
    }

    /// See [`Aggregates::largest`]. It is no part of the hash.
    pub(crate) fn largest_aggregate(&self) -> Option<AggregateSize> {
        self.aggregates.largest().cloned()
    }

    /// The checkpoint's table: the sorted file with the aggregates that have not changed lately.
    pub(crate) fn table(&self) -> Option<&Table> {
        self.aggregates.table()
    }

    /// The aggregates for the table of a checkpoint. If more than `limit` bytes have changed, that is a new table.
    pub(crate) fn freeze(&mut self, limit: u64, others: OtherRows) -> TableImage {
        let image = self.aggregates.freeze(limit, others);
        if matches!(image, TableImage::New(..)) {
            self.table_end = self.end;
        }
        image
    }

    /// See [`Machine::erase_replaced_rows`](corduroy_log::Machine::erase_replaced_rows).
    pub(crate) fn erase_replaced_rows(&mut self, below: u64) {
        if self.table_end < below {
            self.aggregates.erase_hidden_rows();
        }
    }

    /// Whether so many rows have changed that they should move from memory into a table.
    pub(crate) fn is_over(&self, limit: u64, others: OtherRows) -> bool {
        self.aggregates.is_over(limit, others)
    }

    /// Replaces the rows that were frozen under this number by the table they were written to. Returns the replaced
    /// data, to be dropped.
    pub(crate) fn table_written(&mut self, freeze: u64, table: Table) -> impl Send + use<> {
        self.aggregates.table_written(freeze, table)
    }

    /// Sets the offset of the next event.
    pub(crate) fn set_end(&mut self, end: u64) {
        self.end = end;
    }

    /// Passes the offsets of some messages to other services.
    pub(crate) fn skip_messages(&mut self, count: usize) {
        self.end += count as u64;
    }

    /// Sets the log time of the next batch.
    pub(crate) fn set_time(&mut self, time: Timestamp) {
        self.time = time;
    }

    /// Applies a step (the stored results of one input), except for its events.
    pub(crate) fn apply_step(&mut self, step: &pb::Step) {
        match step.cause.as_ref() {
            Some(Cause::Timer(id) | Cause::Effect(id)) => self.remove_timer(*id),
            Some(Cause::Parked(key)) => self.pop_parked(key),
            Some(Cause::Redrive(redrive)) => self.remove_letter(redrive.letter),
            Some(Cause::Discard(discard)) => self.remove_letter(discard.letter),
            Some(Cause::Cancel(cancel)) => self.remove_timer(cancel.timer),
            Some(Cause::Command(command)) => self.detach_letter(&command.id),
            Some(Cause::Skip(skip)) => skip.event.iter().for_each(|event| self.add_skipped(event.clone())),
            Some(Cause::Source(source)) if !source.is_state => {
                self.remove_skipped(&source.topic, source.partition, source.offset)
            }
            Some(Cause::Source(_) | Cause::Schedule(_)) | None => {}
        }

        // Cancel timers first, because a new timer may have the name of a cancelled one.
        for timer in &step.cancelled {
            self.remove_timer(*timer);
        }
        for timer in &step.timers {
            self.add_timer(timer);
        }

        for letter in step.dead_letter.as_deref().into_iter().chain(&step.dead_letters) {
            let id = if letter.id == 0 { self.next_letter } else { letter.id };
            self.next_letter = self.next_letter.max(id.strict_add(1));
            self.add_letter(pb::DeadLetter { id, ..letter.clone() });
        }
        if let Some(input) = step.parks.as_deref() {
            self.park(input.clone());
        }

        if let Some(sender) = step.defers.as_deref() {
            self.add_deferred(sender.clone());
        }
        for command_id in &step.replies {
            self.remove_deferred(command_id);
        }
    }

    fn add_timer(&mut self, timer: &pb::Timer) {
        let id = self.next_timer;
        self.next_timer = id.strict_add(1);
        self.insert_timer(pb::Timer { id, ..timer.clone() });
    }

    fn insert_timer(&mut self, timer: pb::Timer) {
        let encoded = timer.encode_to_vec();
        self.hash = self.hash.wrapping_add(hash_of("timer", &encoded));

        let Some(queue) = queue_of(&timer) else { return self.timers.insert(&timer, &encoded) };
        self.effects_due.entry(queue).or_default().insert(Due::of_timer(&timer));
        self.effects.insert(timer.id, own_copy(&encoded));
    }

    fn remove_timer(&mut self, id: u64) {
        if let Some(encoded) = self.timers.remove(id) {
            self.hash = self.hash.wrapping_sub(hash_of("timer", &encoded));
        }
        let Some(timer) = self.effects.remove(&id) else { return };
        self.hash = self.hash.wrapping_sub(hash_of("timer", &timer.encode_to_vec()));

        let queue = queue_of(&timer).expect("it is the timer of an effect");
        let due = &mut self.effects_due[&queue];
        due.remove(&Due::of_timer(&timer));
        if due.is_empty() {
            self.effects_due.remove(&queue);
        }
    }

    /// Adds a message to the hash, and returns the copy of it that the state keeps.
    fn include<M: Message + Default>(&mut self, kind: &str, message: M) -> Arc<M> {
        let encoded = message.encode_to_vec();
        self.hash = self.hash.wrapping_add(hash_of(kind, &encoded));
        own_copy(&encoded)
    }

    fn add_letter(&mut self, letter: pb::DeadLetter) {
        let letter = self.include("letter", letter);

        if let Some(key) = blocked_key(&letter) {
            *self.blocked.entry(key).or_default() += 1;
        }
        if letter.again != 0 {
            self.letters_due.insert(Due::of_letter(&letter));
        }
        if let Some(client) = &letter.client {
            self.letter_ids.insert(client.command_id.clone(), letter.id);
        }

        self.letters.insert(letter.id, letter);
    }

    fn remove_letter(&mut self, id: u64) {
        let Some(letter) = self.letters.remove(&id) else { return };
        self.hash = self.hash.wrapping_sub(hash_of("letter", &letter.encode_to_vec()));

        self.letters_due.remove(&Due::of_letter(&letter));
        if let Some(client) = &letter.client {
            self.letter_ids.remove(&client.command_id);
        }

        let Some(key) = blocked_key(&letter) else { return };
        match self.blocked.get(&key).copied() {
            Some(count) if count > 1 => drop(self.blocked.insert(key, count - 1)),
            _ => drop(self.blocked.remove(&key)),
        }
    }

    /// Takes an idempotency key from the dead letter that has it, because it has expired and a new command uses it. Otherwise a
    /// redrive would replace the answer to that command.
    fn detach_letter(&mut self, command_id: &Bytes) {
        let Some(id) = self.letter_ids.get(command_id).copied() else { return };
        let mut letter = (*self.letters[&id]).clone();
        self.remove_letter(id);

        // The rules still need an id, to defer the reply.
        let unused = xxh3_128(&[&command_id[..], &id.to_le_bytes()[..]].concat());
        letter.client.get_or_insert_default().command_id = Bytes::copy_from_slice(&unused.to_le_bytes());
        self.add_letter(letter);
    }

    fn park(&mut self, input: pb::Input) {
        let input = self.include("parked", input);
        let key: Arc<str> = input.key.as_str().into();
        let mut inputs = self.parked.get(&key).cloned().unwrap_or_default();
        inputs.push_back(input);
        self.parked.insert(key, inputs);
    }

    fn pop_parked(&mut self, key: &str) {
        let Some(mut inputs) = self.parked.get(key).cloned() else { return };
        if let Some(input) = inputs.pop_front() {
            self.hash = self.hash.wrapping_sub(hash_of("parked", &input.encode_to_vec()));
        }

        if inputs.is_empty() {
            self.parked.remove(key);
        } else {
            self.parked.insert(key.into(), inputs);
        }
    }

    fn add_deferred(&mut self, sender: pb::Sender) {
        let sender = self.include("deferred", sender);
        self.deferred.insert(sender.command_id.clone(), sender);
    }

    fn remove_deferred(&mut self, command_id: &Bytes) {
        let Some(sender) = self.deferred.remove(command_id) else { return };
        self.hash = self.hash.wrapping_sub(hash_of("deferred", &sender.encode_to_vec()));
    }

    fn add_skipped(&mut self, event: pb::SkippedEvent) {
        self.remove_skipped(&event.topic, event.partition, event.offset);
        let event = self.include("skipped", event);
        self.skipped.push_back(event);
    }

    fn remove_skipped(&mut self, topic: &str, partition: u32, offset: u64) {
        let is_it =
            |event: &pb::SkippedEvent| event.offset == offset && event.partition == partition && event.topic == topic;
        let Some(at) = self.skipped().position(is_it) else { return };
        let event = self.skipped.remove(at);
        self.hash = self.hash.wrapping_sub(hash_of("skipped", &event.encode_to_vec()));
    }

    /// Encodes the state for a checkpoint, without the commands and without the rows of the table.
    pub(crate) fn encode(&self) -> pb::ServiceState {
        let aggregates = self.aggregates.recent().map(|(key, state)| pb::StoredAggregate {
            key: key.to_string(),
            state: state.cloned().map(Bytes::from_owner).unwrap_or_default(),
            removed: state.is_none(),
        });
        let parked = self.parked().map(|(key, inputs)| pb::ParkedInputs {
            key: key.to_owned(),
            inputs: inputs.iter().map(|input| (**input).clone()).collect(),
        });
        let effects = self.effects.values().map(|timer| timer.encode_to_vec().into());

        pb::ServiceState {
            end: self.end,
            time: self.time.0,
            aggregates: aggregates.collect(),
            sum: self.aggregates.sum(),
            bytes: self.bytes(),
            partition: self.encoded_partition().into(),
            timers: self.timers.encoded().chain(effects).collect(),
            next_timer: self.next_timer,
            letters: self.letters().cloned().collect(),
            next_letter: self.next_letter,
            parked: parked.collect(),
            skipped: self.skipped().cloned().collect(),
            deferred: self.deferred.values().map(|sender| (**sender).clone()).collect(),
            commands: None,
            hash: self.hash(),
            writer: None,
            lineage: self.lineage.into(),
            copied: self.copied,
            sources: self.sources.encode(),
        }
    }

    /// Checks that a restored state has the hash that its checkpoint names.
    fn verify(self, encoded: &pb::ServiceState) -> Result<Self, CodecError> {
        match self.hash() {
            hash if hash == encoded.hash => Ok(self),
            hash => Err(CodecError::new(format!(
                "the state hash is {hash:016x}, but the checkpoint says {:016x}",
                encoded.hash
            ))),
        }
    }

    /// Fills an empty state from a checkpoint, except for the field `partition`. It decodes no aggregate.
    fn with_stored_rows(self, encoded: &pb::ServiceState, table: Option<Table>) -> Result<Self, CodecError> {
        let mut state = State {
            event_format: encoded.writer.unwrap_or_default().event_format,
            lineage: encoded.lineage(),
            copied: encoded.copied,
            end: encoded.end,
            table_end: if encoded.aggregates.is_empty() { encoded.end } else { 0 },
            time: Timestamp(encoded.time),
            aggregates: Aggregates::restore(table, encoded.sum, encoded.bytes),
            ..self
        };

        for pb::StoredAggregate { key, state: bytes, removed } in &encoded.aggregates {
            if !state.aggregates.restore_row(key, (!removed).then_some(bytes)) {
                return Err(CodecError::new(format!("aggregate {key:?} is stored twice")));
            }
        }
        if state.table().is_none() {
            // All rows are here, so the hash can cover their content.
            state.aggregates.recompute_sum();
        }

        for timer in &encoded.timers {
            let timer =
                corduroy_log::decode_exact(&timer[..]).map_err(|why| CodecError::new(why).context("a timer"))?;
            state.insert_timer(timer);
        }
        encoded.letters.iter().for_each(|letter| state.add_letter(letter.clone()));
        for parked in &encoded.parked {
            parked.inputs.iter().for_each(|input| state.park(input.clone()));
        }
        encoded.skipped.iter().for_each(|event| state.add_skipped(event.clone()));
        encoded.deferred.iter().for_each(|sender| state.add_deferred(sender.clone()));
        state.next_timer = encoded.next_timer;
        state.next_letter = encoded.next_letter;
        state.sources.apply(encoded.sources.as_ref());

        Ok(state)
    }
}

/// The id by which operators know a timer. Each attempt of an effect has a timer of its own, so an effect keeps the id of its first.
pub(crate) fn stable_id(timer: &pb::Timer) -> u64 {
    timer.effect.as_ref().map(|effect| effect.first_timer).filter(|first| *first > 0).unwrap_or(timer.id)
}

/// The cause of a step, in which an effect has its [`stable_id`] instead of the id of one attempt.
pub(crate) fn stable_cause(step: &pb::Step) -> Option<Cause> {
    let mut cause = step.cause.clone()?;
    if let Cause::Effect(id) | Cause::Cancel(pb::Cancel { timer: id, .. }) = &mut cause
        && step.first_timer > 0
    {
        *id = step.first_timer;
    }
    Some(cause)
}

/// Decodes a message into memory of its own. The byte fields of a message from a batch or a checkpoint are slices of it, and would keep
/// all of it in memory.
fn own_copy<M: Message + Default>(encoded: &[u8]) -> Arc<M> {
    Arc::new(M::decode(encoded).expect("the message was just encoded"))
}

fn queue_of(timer: &pb::Timer) -> Option<EffectQueue> {
    timer.effect.as_ref().map(|effect| EffectQueue { effect: effect.name.clone(), name: effect.queue.clone() })
}

/// The key whose later inputs wait behind this dead letter. `None` for an effect, because effects have no order.
fn blocked_key(letter: &pb::DeadLetter) -> Option<Arc<str>> {
    letter.input.as_ref().filter(|input| input.effect.is_none()).map(|input| input.key.as_str().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_does_not_keep_batch_of_applied_step() {
        let bytes = || Bytes::from_static(b"bytes");
        let input = || pb::Input { command: bytes(), ..pb::Input::default() };
        let client = pb::Client { command_id: bytes(), ..pb::Client::default() };
        let letter = pb::DeadLetter { input: Some(input()), client: Some(client), ..pb::DeadLetter::default() };
        let timer = pb::Timer { command: bytes(), ..pb::Timer::default() };
        let effect = pb::Timer { effect: Some(pb::Effect::default()), ..timer.clone() };
        let sender = pb::Sender { command_id: bytes(), ..pb::Sender::default() };
        let steps = [
            ("timer", pb::Step { timers: vec![timer], ..pb::Step::default() }),
            ("effect", pb::Step { timers: vec![effect], ..pb::Step::default() }),
            ("dead letter", pb::Step { dead_letters: vec![letter], ..pb::Step::default() }),
            ("parked input", pb::Step { parks: Some(input().into()), ..pb::Step::default() }),
            ("deferred reply", pb::Step { defers: Some(sender.into()), ..pb::Step::default() }),
        ];

        for (what, step) in steps {
            let mut state = State::with_partition(Box::new(()), true);
            let batch = Bytes::from(step.encode_to_vec());

            state.apply_step(&pb::Step::decode(batch.clone()).expect("the step was just encoded"));

            assert_ne!(state.hash, 0, "{what}");
            assert!(batch.is_unique(), "{what}");
        }
    }
}
