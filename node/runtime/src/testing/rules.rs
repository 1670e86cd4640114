//! Unit tests for the rules of a service, in the style of *given, when, then*.
use crate::service::{
    Head, Input, Origin, PeerEvent, Place, Refusal, Reply, Routes, Service, Ticket, Unreadable, partition_of,
};
use crate::{
    leader::executor::{Decision, call_decide, retry_timer},
    replica::state::State,
};
use bytes::Bytes;
use corduroy_log::Timestamp;
use corduroy_proto::runtime::{self as pb, step::Cause};
use prost::Message;
use std::{fmt, time::Duration};

/// One partition of a service, without a log and without other nodes. Effects of a decision apply immediately.
///
/// ```
/// use corduroy_node::{service::*, testing::Rules};
///
/// /// Counts.
/// struct Counter;
///
/// impl Service for Counter {
///     const NAME: &'static str = "counter";
///     type State = u64;
///     type Partition = ();
///     type Event = u64;
///     type Command = u64;
///     type Reply = u64;
///
///     fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
///         if *input.command == 0 {
///             return Err(Refusal::new("nothing", "adds nothing"));
///         }
///         cx.emit(input.key, *input.command);
///         cx.reply(head.get(input.key).unwrap_or_default() + input.command);
///         Ok(())
///     }
///
///     fn evolve(state: &mut Option<u64>, _key: &str, event: &u64, _at: At) {
///         *state = Some(state.unwrap_or_default() + event);
///     }
/// }
///
/// let mut rules = Rules::new(Counter).given("a", &[2, 3]);
/// let then = rules.when("a", &4);
/// assert_eq!((then.events(), then.reply()), (vec![4], Some(9)));
/// assert_eq!(rules.when("a", &0).refusal().unwrap().name(), "nothing");
/// assert_eq!(rules.state("a"), Some(9));
/// ```
pub struct Rules<S: Service> {
    service: S,
    place: Place,
    /// Whether [`Rules::at`] has chosen the partition.
    is_placed: bool,
    state: State<S>,
    now: Timestamp,
    random: u64,
    commands: u64,
}

/// The result of one input.
pub struct Then<S: Service> {
    ticket: Ticket,
    refusal: Option<Refusal>,
    events: Vec<(String, Bytes)>,
    answers: Vec<(Ticket, Result<S::Reply, Refusal>)>,
    positions: Vec<pb::Position>,
    deferred: bool,
    ignored: bool,
    fault: Option<(&'static str, String)>,
    retry: Option<Duration>,
    dead_letters: Vec<pb::DeadLetter>,
}

impl<S: Service> Rules<S> {
    /// Creates the service with all of its aggregates, in a cluster without other services. Each input is decided in the
    /// partition of its key ([`Service::PARTITIONS`]), so a key of another one is a fault, as in a cluster.
    pub fn new(service: S) -> Self {
        let place = Place { partition: 0, partitions: 1, ..Place::default() };
        Rules {
            service,
            place,
            is_placed: false,
            state: State::default(),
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
        events.iter().for_each(|event| self.state.apply_event(key, event));
        self
    }

    /// Executes a command of an anonymous client.
    pub fn when(&mut self, key: &str, command: &S::Command) -> Then<S> {
        self.commands += 1;
        let mut id = [0; 16];
        id[8..].copy_from_slice(&self.commands.to_be_bytes());
        self.decide(key, command, Origin::Client { principal: "" }, 0, Some(Ticket(id)), &pb::Step::default())
    }

    /// Delivers an event of another service. Returns the results of the commands that [`Service::route`] makes from it,
    /// in order. Each command sees the effects of the one before it.
    ///
    /// # Errors
    /// [`Service::route`] cannot read the event.
    pub fn receive(
        &mut self,
        topic: &str,
        partition: u32,
        offset: u64,
        key: &str,
        event: &impl Message,
    ) -> Result<Vec<Then<S>>, Unreadable> {
        let source = pb::SourceCause { topic: topic.into(), partition, offset, time: self.now.0 };
        let event: Bytes = event.encode_to_vec().into();
        let event = PeerEvent { source: &source, key, event: &event };
        let commands = Routes::of(&self.service, &self.place, &event)?.commands;
        let mut thens = Vec::new();
        for (key, command) in commands {
            thens.push(self.decide(&key, &command, Origin::Peer(&source), 0, None, &pb::Step::default()));
        }
        Ok(thens)
    }

    /// Advances the log time and executes, in order, the timers that become due. Also executes inputs that waited
    /// behind a dead letter which is settled now.
    pub fn wait(&mut self, duration: Duration) -> Vec<Then<S>> {
        let until = Timestamp(self.now.0 + duration.as_micros() as u64);
        let mut thens = Vec::new();
        loop {
            if let Some(input) = self.state.next_unblocked() {
                thens.push(self.run(&input, Cause::Parked(input.key.clone())));
                continue;
            }
            let Some(timer) = self.state.due_timer(until) else { break };
            self.now = self.now.max(Timestamp(timer.due));
            let key = timer.key.clone();
            let command = timer.command.clone();
            let tries = timer.tries;
            let input = pb::Input { key, command, tries, ..pb::Input::default() };
            if S::PARKS && self.state.is_blocked(&input.key) {
                let cause = Some(Cause::Timer(timer.id));
                self.state.apply_step(&pb::Step { cause, parks: Some(input), ..pb::Step::default() });
            } else {
                thens.push(self.run(&input, Cause::Timer(timer.id)));
            }
        }
        self.now = until;
        thens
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
        let command = S::Command::decode(input.command.clone()).expect("encoded by this service");
        let origin = input.source.as_ref().map_or(Origin::Timer, Origin::Peer);
        let step = pb::Step { cause: Some(cause), ..pb::Step::default() };
        self.decide(&input.key, &command, origin, input.tries, None, &step)
    }

    /// The state of an aggregate.
    pub fn state(&self, key: &str) -> Option<S::State> {
        self.state.get(key)
    }

    /// All aggregates that have events of their own.
    pub fn states(&self) -> Vec<(String, S::State)> {
        self.state.scan("", None).collect()
    }

    /// The state of the partition beside its aggregates.
    pub fn partition(&self) -> &S::Partition {
        self.state.partition()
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
        self.state = State::decode(&self.state.encode(), None).expect("encoded above");
        self
    }

    fn decide(
        &mut self,
        key: &str,
        command: &S::Command,
        origin: Origin<'_>,
        tries: u32,
        ticket: Option<Ticket>,
        step: &pb::Step,
    ) -> Then<S> {
        let random = &mut self.random;
        // SplitMix64: good enough for tests.
        let mut draw = move || {
            *random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (*random ^ (*random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^ (mixed >> 31)
        };
        let input = Input { key, command, origin, tries };
        let mut place = self.place.clone();
        if !self.is_placed && !S::LOCAL_KEYS {
            place.partitions = S::PARTITIONS;
            place.partition = partition_of(key, S::PARTITIONS);
        }
        let decided = call_decide(&self.service, &self.state, &place, self.now, &mut draw, ticket, input);
        let Decision { outcome, refusal } = decided;
        self.state.set_time(self.now);
        for (key, event) in &outcome.events {
            self.state.apply_event(key, event);
        }
        let head = Head { state: &self.state, place: &place };
        let answer = |reply| match reply {
            Reply::Now(reply) => Ok(reply),
            Reply::Later(reply) => Ok(reply(&head)),
            Reply::No(refusal) => Err(refusal),
        };
        let answers = outcome.answers.into_iter().map(|(ticket, reply)| (ticket, answer(reply))).collect();
        let mut timers = outcome.timers;
        if let Some(after) = outcome.retry {
            let source = match origin {
                Origin::Peer(source) => Some(source.clone()),
                Origin::Client { .. } | Origin::Timer => None,
            };
            let command = command.encode_to_vec().into();
            let input = pb::Input { key: key.to_owned(), command, source, tries, ..pb::Input::default() };
            timers.push(retry_timer(&input, self.now, after));
        }
        let dead_letters = outcome.dead_letters;
        let step =
            pb::Step { timers, cancelled: outcome.cancelled, dead_letters: dead_letters.clone(), ..step.clone() };
        self.state.apply_step(&step);
        Then {
            ticket: ticket.unwrap_or(Ticket([0; 16])),
            refusal,
            events: outcome.events.iter().map(|(key, event)| (key.clone(), event.encode_to_vec().into())).collect(),
            answers,
            positions: outcome.positions,
            deferred: outcome.deferred,
            ignored: outcome.ignored,
            fault: outcome.fault.map(|fault| (fault.reason, fault.why)),
            retry: outcome.retry,
            dead_letters,
        }
    }
}

impl<S: Service> Then<S> {
    /// The emitted events, in order.
    pub fn events(&self) -> Vec<S::Event> {
        self.keyed_events().into_iter().map(|(_, event)| event).collect()
    }

    /// The emitted events, with the keys of their aggregates.
    pub fn keyed_events(&self) -> Vec<(String, S::Event)> {
        let decode = |bytes: &Bytes| S::Event::decode(bytes.clone()).expect("encoded by this service");
        self.events.iter().map(|(key, bytes)| (key.clone(), decode(bytes))).collect()
    }

    /// The reply to the command. `None`: there is none, or the command was refused.
    pub fn reply(&self) -> Option<S::Reply> {
        self.answer_to(self.ticket)?.ok()
    }

    /// The refusal of the command.
    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal.clone().or_else(|| self.answer_to(self.ticket)?.err())
    }

    /// The answer to an earlier command that was deferred.
    pub fn answer_to(&self, ticket: Ticket) -> Option<Result<S::Reply, Refusal>> {
        self.answers.iter().find(|(other, _)| *other == ticket).map(|(_, answer)| answer.clone())
    }

    /// The positions that were added to each reply and refusal. See [`Decide::add_position`](crate::service::Decide::add_position).
    pub fn positions(&self) -> &[pb::Position] {
        &self.positions
    }

    /// The ticket of the command, if its reply was deferred.
    pub fn deferred(&self) -> Option<Ticket> {
        self.deferred.then_some(self.ticket)
    }

    /// Whether the input was dropped with [`Decide::ignore`](crate::service::Decide::ignore).
    pub fn is_ignored(&self) -> bool {
        self.ignored
    }

    /// Why the input became a dead letter.
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_ref().map(|(_, why)| why.as_str())
    }

    /// The kind of the dead letter: `refused`, `fault`, `invalid` or `exhausted`.
    pub fn fault_reason(&self) -> Option<&'static str> {
        self.fault.as_ref().map(|(reason, _)| *reason)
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
