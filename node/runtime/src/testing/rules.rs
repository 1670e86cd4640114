//! Unit tests for the rules of a service (its `decide` and `evolve` functions), without a log or a cluster, in the style of *given,
//! when, then*.
use super::Keyed;
use crate::{
    engine::leader::executor::retry_timer,
    service::{
        CommandId, Contract, DeadLetterKind, Decision, DecisionContext, Effect, EventPosition, Head, Input, Message,
        Origin, Payload, Place, Refusal, Replied, Reply, Service, Sources, Storable, Unreadable, call_decide,
        check_unchanged, checked, next_occurrence, partition_of, set_schedules, state::State, text_key,
    },
};
use corduroy_log::{NewRecord, Timestamp};
use corduroy_proto::{
    PartitionOffset,
    runtime::{self as pb, step::Cause},
};
use std::{collections::BTreeMap, fmt, time::Duration};

/// One partition of a service, without a log and without other nodes. A decision applies immediately. The module
/// [`service`](crate::service) has an example.
///
/// Its methods panic if a message or a state cannot be stored.
pub struct Rules<S: Service> {
    service: S,
    sources: Sources<S>,
    place: Place,
    /// Whether [`Rules::at`] has chosen the partition.
    is_placed: bool,
    state: State,
    now: Timestamp,
    random: u64,
    commands: u64,
}

/// The result of one input.
pub struct Then<S: Service> {
    command_id: CommandId,
    refusal: Option<Refusal>,
    events: Vec<(String, S::Event)>,
    effects: Vec<pb::Timer>,
    messages: Vec<Message>,
    answers: Vec<(CommandId, Result<S::Reply, Refusal>)>,
    positions: Vec<pb::Position>,
    deferred: bool,
    ignored: bool,
    fault: Option<(DeadLetterKind, String)>,
    retry: Option<Duration>,
    dead_letters: Vec<pb::DeadLetter>,
}

impl<S: Service> Rules<S> {
    /// Creates the service with all of its aggregates, in a cluster without other services. Each input is decided in the
    /// partition of its key ([`Service::PARTITIONS`]), so a key of another one is a fault, as in a cluster.
    pub fn new(service: S) -> Self {
        let place = Place { partition: 0, partitions: 1, ..Place::default() };
        let sources = Sources::of(&service);
        sources.check().unwrap_or_else(|why| panic!("{why}"));
        Rules {
            sources,
            service,
            place,
            is_placed: false,
            state: State::new::<S>().strict(),
            now: Timestamp(1_000_000),
            random: 1,
            commands: 0,
        }
    }

    /// Changes the number of the partition, or the sizes of the services in the cluster.
    pub fn at(mut self, place: Place) -> Self {
        self.place = place;
        self.is_placed = true;
        self
    }

    /// The current log time.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Sets the log time without executing timers. To execute them, use [`Rules::wait`].
    pub fn set_now(&mut self, now: Timestamp) {
        self.now = now;
    }

    /// Applies events to an aggregate.
    pub fn given(mut self, key: &str, events: &[S::Event]) -> Self {
        self.state.set_time(self.now);
        events.iter().for_each(|event| self.state.apply_new_event::<S>(key, &as_stored(event)));
        self
    }

    /// Executes a command of an anonymous client.
    pub fn when(&mut self, key: &str, command: &S::Command) -> Then<S> {
        self.commands += 1;
        let mut id = [0; 16];
        id[8..].copy_from_slice(&self.commands.to_be_bytes());
        self.decide(key, command, Origin::Client { principal: None }, 0, Some(CommandId(id)), &pb::Step::default())
    }

    /// Delivers an event of the service `C`. Returns the results of the commands that its source makes from it, in order.
    ///
    /// # Panics
    /// `C` is no source of the service, or the event is invalid.
    pub fn receive<C: Contract>(&mut self, key: &str, event: &C::Event) -> Vec<Then<S>> {
        self.receive_at(C::NAME, 0, 0, key, event).unwrap_or_else(|why| panic!("{why}"))
    }

    /// As [`Rules::receive`], for the state of an aggregate ([`Sources::states_and_events`]).
    ///
    /// # Panics
    /// The service does not read the states of `C`, or the state is invalid.
    pub fn receive_state<C: Contract>(&mut self, key: &str, state: &C::State) -> Vec<Then<S>> {
        let source =
            pb::SourceCause { topic: C::NAME.into(), partition: 0, offset: 0, time: self.now.0, is_state: true };
        self.deliver(&source, key, state).unwrap_or_else(|why| panic!("{why}"))
    }

    /// As [`Rules::receive`], for a record at any position of any topic.
    ///
    /// # Errors
    /// The record would become a dead letter.
    pub fn receive_at(
        &mut self,
        topic: &str,
        partition: u32,
        offset: u64,
        key: &str,
        event: &impl Storable,
    ) -> Result<Vec<Then<S>>, Unreadable> {
        let source = pb::SourceCause { topic: topic.into(), partition, offset, time: self.now.0, is_state: false };
        self.deliver(&source, key, event)
    }

    /// Delivers the answer of the service `C` to a command that the aggregate `key` has sent with this tag.
    ///
    /// # Panics
    /// The service does not read the replies of `C`.
    pub fn receive_reply<C: Contract>(
        &mut self,
        key: &str,
        tag: &str,
        result: Result<C::Reply, Refusal>,
    ) -> Vec<Then<S>> {
        let result = result.map(|reply| Payload::from_bytes(&checked(&reply)));
        let reply = Replied { key: key.to_owned(), tag: tag.to_owned(), result };
        let routed = self.sources.route_reply(&self.place, C::NAME, reply);
        let commands = routed.unwrap_or_else(|why| panic!("{why}")).commands;
        self.decide_all(commands, EventPosition { topic: C::NAME, partition: 0, offset: 0, time: self.now })
    }

    fn deliver(
        &mut self,
        source: &pb::SourceCause,
        key: &str,
        value: &impl Storable,
    ) -> Result<Vec<Then<S>>, Unreadable> {
        let record = NewRecord::new(checked(value)).with_key(key.to_owned());
        let commands = self.sources.route(&self.place, source, &record)?.commands;
        Ok(self.decide_all(commands, EventPosition::of(source)))
    }

    /// Executes the commands that a source has made from one record.
    fn decide_all(&mut self, commands: Vec<(String, S::Command)>, source: EventPosition<'_>) -> Vec<Then<S>> {
        let mut thens = Vec::new();
        for (key, command) in commands {
            thens.push(self.decide(&key, &command, Origin::Event(source), 0, None, &pb::Step::default()));
        }
        thens
    }

    /// Advances the log time and executes, in order, the timers that become due. Also executes inputs that waited
    /// behind a dead letter which is settled now.
    pub fn wait(&mut self, duration: Duration) -> Vec<Then<S>> {
        let until = self.now + duration;
        if let Some(step) = set_schedules(&self.sources, &self.state, &self.place, self.now) {
            self.state.apply_step(&step);
        }

        let mut thens = Vec::new();
        loop {
            if let Some(input) = self.state.next_unblocked() {
                thens.push(self.run(&input, Cause::Parked(input.key.clone())));
                continue;
            }
            let Some(timer) = self.state.due_timer(until) else { break };
            thens.extend(self.fire(&timer));
        }

        self.now = until;
        thens
    }

    /// Advances the log time to a timer, and executes its command. `None`: the command is parked behind a dead letter.
    fn fire(&mut self, timer: &pb::Timer) -> Option<Then<S>> {
        self.now = self.now.max(Timestamp(timer.due));
        if let Some(step) = next_occurrence(timer, self.now).expect("it was valid before") {
            self.state.apply_step(&step);
        }

        let cause = Cause::Timer(timer.id);
        let input = pb::Input {
            key: timer.key.clone(),
            command: timer.command.clone(),
            source: timer.source.clone(),
            tries: timer.tries,
            ..pb::Input::default()
        };
        if self.state.must_park(&input.key) {
            self.state.apply_step(&pb::Step { cause: Some(cause), parks: Some(input.into()), ..pb::Step::default() });
            return None;
        }
        Some(self.run(&input, cause))
    }

    /// Redrives a dead letter that was added with [`Decide::add_dead_letter`](crate::service::Decide::add_dead_letter). `letter`
    /// is its id, from 1. `None`: there is none with this id any more.
    pub fn redrive(&mut self, letter: u64) -> Option<Then<S>> {
        let input = self.state.letter(letter)?.input.clone()?;
        Some(self.run(&input, Cause::Redrive(pb::Redrive { letter, command: None })))
    }

    /// Discards a dead letter.
    pub fn discard(&mut self, letter: u64) {
        let cause = Some(Cause::Discard(pb::Discard { letter, ..pb::Discard::default() }));
        self.state.apply_step(&pb::Step { cause, ..pb::Step::default() });
    }

    /// Executes a stored input.
    fn run(&mut self, input: &pb::Input, cause: Cause) -> Then<S> {
        let command = S::Command::from_stored(&input.command).expect("encoded by this service");
        let origin = input.source.as_ref().map(EventPosition::of).map_or(Origin::Timer, Origin::Event);
        let step = pb::Step { cause: Some(cause), ..pb::Step::default() };
        self.decide(&input.key, &command, origin, input.tries, None, &step)
    }

    /// The state of an aggregate.
    pub fn state(&self, key: &str) -> Option<S::State> {
        self.state.get::<S>(key)
    }

    /// All aggregates that have events of their own.
    pub fn states(&self) -> BTreeMap<String, S::State> {
        self.state.scan::<S>("").collect()
    }

    /// The state of the partition beside its aggregates.
    pub fn partition(&self) -> &S::Partition {
        self.state.partition::<S>()
    }

    /// Number of timers that are set.
    pub fn timers(&self) -> usize {
        self.state.timers().count()
    }

    /// A hash of the complete state.
    pub fn hash(&self) -> u64 {
        self.state.hash()
    }

    /// Encodes the state as a checkpoint and decodes it again.
    pub fn restored(mut self) -> Self {
        self.state = State::decode::<S>(&self.state.encode(), None).expect("encoded above").strict();
        self
    }

    /// The partition in which an input with this key is decided.
    fn place_of(&self, key: &str) -> Place {
        let mut place = self.place.clone();
        if !self.is_placed && !S::LOCAL_KEYS {
            place.partitions = S::PARTITIONS;
            place.partition = partition_of(key, S::PARTITIONS);
        }
        place
    }

    /// Decides an input and applies the decision. `step` has the cause of the input, if that is a stored one.
    fn decide(
        &mut self,
        key: &str,
        command: &S::Command,
        origin: Origin<'_>,
        tries: u32,
        command_id: Option<CommandId>,
        step: &pb::Step,
    ) -> Then<S> {
        let input = Input { key, command: &as_stored(command), origin, tries };
        let place = self.place_of(key);
        let seed = &mut self.random;
        let mut draw = move || next_random(seed);
        let context =
            DecisionContext { state: &self.state, place: &place, now: self.now, random: &mut draw, command_id };
        let Decision { events, mut outcome, refusal, unstorable } =
            call_decide(&self.service, &self.sources, context, input);
        if let Some(why) = unstorable {
            panic!("{why}");
        }

        self.state.set_time(self.now);
        events.apply_to(&mut self.state);

        if refusal.is_none() && outcome.fault.is_none() && !outcome.deferred {
            // The implicit reply comes last, so an explicit one is found first.
            let implicit = S::implicit_reply(&Head::new(&self.state, &place), key);
            outcome.answers.extend(command_id.zip(implicit.map(|reply| Reply::of::<S>(|_| reply))));
        }
        let answer = |reply| match reply {
            Reply::Value(encode) => Ok(decoded(&encode(&self.state, &place))),
            Reply::Refusal(refusal) => Err(refusal),
        };
        let answers = outcome.answers.into_iter().map(|(command_id, reply)| (command_id, answer(reply))).collect();

        let mut timers = outcome.timers;
        if let Some(after) = outcome.retry {
            timers.push(retry_timer(&stored_input(key, command, origin, tries), self.now, after));
        }
        let dead_letters = outcome.dead_letters;
        let step =
            pb::Step { timers, cancelled: outcome.cancelled, dead_letters: dead_letters.clone(), ..step.clone() };
        self.state.apply_step(&step);

        let records = events.to_records();
        Then {
            command_id: command_id.unwrap_or(CommandId([0; 16])),
            refusal,
            events: records.iter().map(|event| (text_key(event).to_owned(), decoded(&event.value))).collect(),
            effects: step.timers,
            messages: outcome.messages,
            answers,
            positions: outcome.positions,
            deferred: outcome.deferred,
            ignored: outcome.ignored,
            fault: outcome.fault.map(|fault| (fault.kind, fault.why)),
            retry: outcome.retry,
            dead_letters,
        }
    }
}

/// The next number of SplitMix64, which is good enough for tests.
fn next_random(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*seed ^ (*seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// An input as a timer stores it for a retry.
fn stored_input(key: &str, command: &impl Storable, origin: Origin<'_>, tries: u32) -> pb::Input {
    let source = match origin {
        Origin::Event(source) => Some(source.to_stored()),
        Origin::Client { .. } | Origin::Timer => None,
    };
    pb::Input { key: key.to_owned(), command: checked(command).into(), source, tries, ..pb::Input::default() }
}

/// A value as it is read from the log.
fn as_stored<T: Storable>(value: &T) -> T {
    check_unchanged(value).unwrap_or_else(|why| panic!("{why}"));
    decoded(&checked(value))
}

fn decoded<T: Storable>(stored: &[u8]) -> T {
    T::from_stored(stored).expect("it was checked")
}

impl<S: Service> Then<S> {
    /// The effects of one type that were asked for. No function is called: send their results with [`Rules::when`].
    pub fn effects<E: Effect<Service = S>>(&self) -> Vec<E> {
        let own =
            self.effects.iter().filter(|timer| timer.effect.as_ref().is_some_and(|effect| effect.name == E::NAME));
        own.map(|timer| E::from_stored(&timer.command).expect("it was checked")).collect()
    }

    /// The commands that were sent to the service `C`, with their keys. Answer them with [`Rules::receive_reply`].
    pub fn sent<C: Contract>(&self) -> Vec<Keyed<C::Command>> {
        let commands = self.messages.iter().filter_map(|message| match message {
            Message::CommandSent { to, key, command, .. } if to == C::NAME => {
                Some(Keyed { key: key.clone(), value: decoded(&command.to_bytes()) })
            }
            _ => None,
        });
        commands.collect()
    }

    /// The emitted events, in order.
    pub fn events(&self) -> Vec<S::Event> {
        self.events.iter().map(|(_, event)| event.clone()).collect()
    }

    /// The emitted events, with the keys of their aggregates.
    pub fn keyed_events(&self) -> Vec<Keyed<S::Event>> {
        self.events.iter().cloned().map(|(key, value)| Keyed { key, value }).collect()
    }

    /// The reply to the command. `None`: there is none, or the command was refused.
    pub fn reply(&self) -> Option<S::Reply> {
        self.answer_to(self.command_id)?.ok()
    }

    /// The refusal of the command.
    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal.clone().or_else(|| self.answer_to(self.command_id)?.err())
    }

    /// The answer to an earlier command that was deferred.
    pub fn answer_to(&self, command_id: CommandId) -> Option<Result<S::Reply, Refusal>> {
        self.answers.iter().find(|(other, _)| *other == command_id).map(|(_, answer)| answer.clone())
    }

    /// The positions that were added to each reply and refusal. See [`Decide::add_position`](crate::service::Decide::add_position).
    pub fn positions(&self) -> &[PartitionOffset] {
        &self.positions
    }

    /// The id of the command, if its reply was deferred.
    pub fn deferred(&self) -> Option<CommandId> {
        self.deferred.then_some(self.command_id)
    }

    /// Whether the input was dropped with [`Decide::ignore`](crate::service::Decide::ignore).
    pub fn is_ignored(&self) -> bool {
        self.ignored
    }

    /// Why the input became a dead letter.
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_ref().map(|(_, why)| why.as_str())
    }

    /// The kind of that dead letter.
    pub fn fault_kind(&self) -> Option<DeadLetterKind> {
        self.fault.as_ref().map(|(kind, _)| *kind)
    }

    /// The kinds of the dead letters that were added with [`Decide::add_dead_letter`](crate::service::Decide::add_dead_letter).
    pub fn added_dead_letters(&self) -> Vec<&str> {
        self.dead_letters.iter().map(|letter| letter.reason.as_str()).collect()
    }

    /// The delay until the input is executed again ([`Decide::retry`](crate::service::Decide::retry)).
    pub fn retry(&self) -> Option<Duration> {
        self.retry
    }
}

impl<S: Service> fmt::Debug for Then<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Then")
            .field("refusal", &self.refusal)
            .field("events", &self.keyed_events())
            .field("answers", &self.answers)
            .field("deferred", &self.deferred)
            .field("fault", &self.fault)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{Aggregate, Decide, Sources, Start, contract};

    struct Bell;
    contract!(Bell { name: "bell", command: u32, event: u32, state: u32 });

    /// Retries at an even microsecond, as tests begin at one. Then its event says whether the command came from an event.
    struct Door;
    contract!(Door { name: "door", command: u32, event: bool, state: bool });

    impl Aggregate for Door {
        fn decide(&self, _: &bool, _: u32, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
            match cx.now().0 % 2 {
                0 => cx.retry(Duration::from_micros(1)),
                _ => cx.emit(matches!(cx.origin(), Origin::Event(_))),
            }
            Ok(())
        }

        fn evolve(state: &mut bool, is_from_event: &bool) {
            *state = *is_from_event;
        }

        fn sources(&self, on: &mut Sources<Self>) {
            on.events::<Bell>(Start::Earliest, |event, to| to.send(event.key, event.data));
        }
    }

    #[test]
    fn retried_event_keeps_its_origin_as_in_a_cluster() {
        let mut rules = Rules::new(Door);
        rules.receive::<Bell>("front", &1);
        assert_eq!(rules.state("front"), None, "the first attempt asks for a retry");

        rules.wait(Duration::from_secs(1));
        assert_eq!(rules.state("front"), Some(true));
    }
}
