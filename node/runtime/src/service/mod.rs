//! The API for authors of services.
//!
//! A service manages *aggregates* of one kind, such as orders or accounts. Each aggregate has a key and a state. To
//! write a service, implement two functions of the trait [`Service`]:
//!
//! - [`decide`](Service::decide) gets a command and the current state. It emits events and replies, or it refuses.
//! - [`evolve`](Service::evolve) applies an event to the state.
//!
//! ```
//! use corduroy_node::service::*;
//!
//! /// Counters, by key. A command adds a number, and the reply is the new sum.
//! struct Counter;
//!
//! impl Service for Counter {
//!     const NAME: &'static str = "counter";
//!     type State = u64;
//!     type Partition = ();
//!     type Event = u64;
//!     type Command = u64;
//!     type Reply = u64;
//!
//!     fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
//!         if *input.command == 0 {
//!             return Err(Refusal::new("nothing", "adds nothing"));
//!         }
//!         cx.emit(input.key, *input.command);
//!         cx.reply(head.get(input.key).unwrap_or_default() + input.command);
//!         Ok(())
//!     }
//!
//!     fn evolve(state: &mut Option<u64>, _key: &str, event: &u64, _at: At) {
//!         *state = Some(state.unwrap_or_default() + event);
//!     }
//! }
//! ```
//!
//! Real services use Protocol Buffers messages ([`prost`]) instead of numbers. Add the service to a node with
//! [`Builder::service`](crate::Builder::service), and send it commands with
//! [`Services::command`](crate::client::Services::command). To test its rules without a cluster, use
//! `corduroy_node::testing::Rules`.
//!
//! To react to events of other services, also implement [`Service::route`].
//!
//! # How inputs are processed
//!
//! ```text
//!   command of a client ──────────────┐
//!   event of another service ─▶ route ─▶ decide ─▶ events, replies, timers: one log entry ─▶ evolve
//!   timer that is due ────────────────┘  (leader)                                            (every replica)
//! ```
//!
//! The result of a decision is in one log entry, together with the position in the source that it came from. The entry
//! is accepted or rejected as a whole ([`corduroy_log::CommandBatch`]). So you need no outbox, no table of processed
//! messages, and no repairs after a crash.
mod index;
mod json;
mod refusal;

pub use self::{
    index::{FoundPage, IndexKey},
    json::{Content, Decoder},
    refusal::Refusal,
};
pub use corduroy_log::Consistency;

use crate::replica::state::State;
use bytes::Bytes;
use corduroy_log::{Format, Timestamp};
use corduroy_proto::runtime as pb;
use prost::Message;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

/// The rules for one kind of aggregate, such as orders, accounts or items. The [module](self) has an example.
///
/// The aggregates of a service are distributed over its partitions by key. The leader of a partition processes its
/// inputs one after the other.
///
/// - [`decide`](Service::decide) runs only on the leader. It can refuse a command.
/// - [`evolve`](Service::evolve) runs on every replica. It cannot refuse: events are facts.
/// - [`route`](Service::route) runs on the leader. It turns events of other services into commands.
///
/// States, events and commands are stored as Protocol Buffers. They also implement [`Serialize`]: the console, the
/// command line, event streams and webhooks show them as JSON ([`Content`]).
///
/// Besides the name and the types, only `decide` and `evolve` are required.
///
/// **Functions without `self` must be deterministic.** They must return the same on every replica, now and in later
/// versions. So they must not use clocks, randomness, I/O, floats, or the order of unordered maps. Settings belong in
/// `self`. They may change between restarts, so only `decide` and `route` can use them.
pub trait Service: Send + Sync + Sized + 'static {
    /// Name of the service and of its topic: up to 63 of a-z, 0-9, '.', '_' and '-'. `none` and `alerts` are reserved.
    const NAME: &'static str;
    /// Names of the services, or other topics, whose events this one reads ([`Service::route`]). It waits for those that do
    /// not exist yet, and `/readyz?verbose` lists them.
    const LISTENS: &'static [&'static str] = &[];
    /// Default number of partitions, used when the topic is created and fixed from then on. More partitions share the
    /// work among more cores, but each one reads all events of the services in [`Service::LISTENS`].
    ///
    /// A decision can use only the aggregates of its own partition ([`Place::has`]). Any other key is a fault.
    const PARTITIONS: u32 = 1;
    /// Whether a partition may keep aggregates under any key, such as a sum that each one has for itself. The service then
    /// has to know where they are: commands and reads by key still go to [`partition_of`].
    const LOCAL_KEYS: bool = false;
    /// Whether an event or timer waits while there is a dead letter with its key. Commands of clients never wait. Set
    /// it to `false` if the order of inputs does not matter.
    const PARKS: bool = true;
    /// Version of [`Service::index`]. Increase it when that function changes, so that the indexes are rebuilt. 0: the
    /// service has no index.
    const INDEX: u32 = 0;

    /// State of one aggregate.
    type State: Message + Serialize + Default + Clone + std::fmt::Debug;
    /// State of a partition beside its aggregates, such as counters or ranges of ids. `()` if there is none.
    type Partition: Message + Default + Clone + std::fmt::Debug;
    /// What has happened to an aggregate. Events are stored permanently: add fields, but never change existing ones.
    type Event: Message + Serialize + Default + Clone + std::fmt::Debug;
    /// A request to change an aggregate. Commands come from clients, from the service's own timers, and from
    /// [`Service::route`].
    type Command: Message + Serialize + Default + Clone + std::fmt::Debug;
    /// The answer to a command.
    type Reply: Message + Default + Clone + std::fmt::Debug;

    /// Processes one input: emits events, replies, sets timers ([`Decide`]). `Err` refuses it for a business reason,
    /// and discards these effects.
    ///
    /// A client gets the refusal as its answer. An event of another service and a timer have nobody to answer, so a
    /// refused one becomes a dead letter (`refused`), and later ones with its key wait ([`Service::PARKS`]). If the other
    /// service has to learn of it, emit an event instead. To drop the input, call [`Decide::ignore`].
    ///
    /// `head` contains all earlier decisions of this leader, committed or not.
    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal>;

    /// Applies an event to the state of an aggregate. The state is `None` before the first event. Set it to `None` to
    /// delete the aggregate.
    fn evolve(state: &mut Option<Self::State>, key: &str, event: &Self::Event, at: At);

    /// Whether this build knows the event. A replica that gets an unknown event, emitted by a later build, does not
    /// skip it. The node halts (`UNKNOWN_ENTRY`), and continues at the same position when it is started with a build
    /// that knows the event.
    fn knows(_event: &Self::Event) -> bool {
        true
    }

    /// The names of all events ([`Content::name`]). With them, a filter by a misspelled name is refused. Empty, the
    /// default: any name is accepted.
    fn event_names() -> Vec<String> {
        Vec::new()
    }

    /// Applies an event to the state of the partition.
    fn evolve_partition(_partition: &mut Self::Partition, _key: &str, _event: &Self::Event, _at: At) {}

    /// The keys of the aggregates that an event changes. Default: only the one it was emitted for.
    fn concerns<'e>(key: &'e str, _event: &'e Self::Event) -> Vec<&'e str> {
        vec![key]
    }

    /// The state of an aggregate that was created as part of a range, not by an event of its own. For services that
    /// create many aggregates at once and store the range in [`Service::Partition`]. A result of `Some` replaces
    /// `stored`, the state from the aggregate's own events.
    fn seeded(_partition: &Self::Partition, _key: &str, _stored: Option<&Self::State>) -> Option<Self::State> {
        None
    }

    /// The index entries of an aggregate, computed from its state. [`Services::find`](crate::client::Services::find)
    /// uses them to find aggregates by something other than the key.
    ///
    /// Every event that changes the result must be one that concerns the aggregate ([`Service::concerns`]). Aggregates
    /// that exist only as part of a range ([`Service::seeded`]) are not indexed.
    fn index(_key: &str, _state: &Self::State) -> Vec<IndexKey> {
        Vec::new()
    }

    /// Turns an event of another service into commands for aggregates of this one. Every partition of this service
    /// reads every event, and [`Routes`] keeps only the commands for its own aggregates. An error stores the event as a
    /// dead letter, in each partition. So do commands that together exceed a quarter of `limits.batch`: by default
    /// 1 MiB, or about 10,000 small ones.
    fn route(&self, _event: &PeerEvent<'_>, _to: &mut Routes<'_, Self>) -> Result<(), Unreadable> {
        Ok(())
    }
}

/// Position and time of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At {
    /// Offset of the event in its partition.
    pub offset: u64,
    /// Log time of the event.
    pub time: Timestamp,
}

/// The leader state: the state of the partition after everything that this leader has decided, committed or not.
pub struct Head<'a, S: Service> {
    pub(crate) state: &'a State<S>,
    pub(crate) place: &'a Place,
}

impl<S: Service> Head<'_, S> {
    /// The state of an aggregate of this partition. `None` if it does not exist.
    #[track_caller]
    pub fn get(&self, key: &str) -> Option<S::State> {
        self.place.assert_has::<S>(key);
        self.state.get(key)
    }

    /// The state of the partition beside its aggregates.
    pub fn partition(&self) -> &S::Partition {
        self.state.partition()
    }

    /// The aggregates whose keys start with `prefix`, ordered by key. Leaves out aggregates that exist only as part of
    /// a range ([`Service::seeded`]).
    pub fn scan(&self, prefix: &str) -> impl Iterator<Item = (String, S::State)> {
        self.state.scan(prefix, None)
    }
}

/// An input of [`Service::decide`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a, S: Service> {
    /// Key of the aggregate. For a command that was routed to a partition instead of an aggregate, the key given to
    /// [`Routes::to_partition`] or [`Routes::to_each`].
    pub key: &'a str,
    /// The command to execute.
    pub command: &'a S::Command,
    /// Where the command comes from.
    pub origin: Origin<'a>,
    /// Number of earlier attempts that ended with [`Decide::retry`].
    pub tries: u32,
}

/// Where a command comes from.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// A client sent it.
    Client {
        /// Name of the caller, from [`CommandOptions::principal`](crate::client::CommandOptions::principal). Empty:
        /// anonymous.
        principal: &'a str,
    },
    /// [`Service::route`] made it from this event of another service.
    Peer(&'a pb::SourceCause),
    /// A timer fired ([`Decide::after`]).
    Timer,
}

/// An event of another service, as input of [`Service::route`].
#[derive(Clone, Copy, Debug)]
pub struct PeerEvent<'a> {
    /// Position and log time of the event.
    pub source: &'a pb::SourceCause,
    /// Key of the aggregate that the event was emitted for.
    pub key: &'a str,
    /// The encoded event. See [`PeerEvent::decode`].
    pub event: &'a Bytes,
}

impl PeerEvent<'_> {
    /// Name of the service that emitted the event.
    pub fn topic(&self) -> &str {
        &self.source.topic
    }

    /// Decodes the event. `E` is [`Service::Event`] of the service that emitted it.
    ///
    /// # Errors
    /// The bytes are not a valid `E`.
    pub fn decode<E: Message + Default>(&self) -> Result<E, Unreadable> {
        E::decode(self.event.clone()).map_err(|error| Unreadable(format!("not an event of {}: {error}", self.topic())))
    }

    /// Decodes an event that is one of several kinds, and returns the kind. `oneof` returns the field that has it.
    ///
    /// # Errors
    /// The bytes are not a valid `E`, or the event is of a kind that only later builds know. If [`Service::route`]
    /// returns this error, the event becomes a dead letter, which a later build can redrive.
    pub fn decode_oneof<E: Message + Default, K>(&self, oneof: impl FnOnce(E) -> Option<K>) -> Result<K, Unreadable> {
        let unknown = || Unreadable(format!("unknown event type in topic {}", self.topic()));
        oneof(self.decode()?).ok_or_else(unknown)
    }

    /// The position after this event. A read at this position sees the event and everything before it in its partition.
    pub fn position(&self) -> pb::Position {
        pb::Position {
            topic: self.source.topic.clone(),
            partition: self.source.partition,
            offset: self.source.offset + 1,
        }
    }
}

/// An event of another service cannot be decoded or routed. Contains the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

/// The partition that processes an input, and the sizes of the services in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Number of this partition, from 0.
    pub partition: u32,
    /// Number of partitions of this service.
    pub partitions: u32,
    /// Number of partitions of each other service in the cluster, by name.
    pub peers: BTreeMap<String, u32>,
    /// The latest format of events that every node of the cluster knows. See [`Decide::format`].
    pub format: Format,
}

impl Place {
    /// Whether an aggregate with this key belongs to this partition.
    pub fn has(&self, key: &str) -> bool {
        partition_of(key, self.partitions) == self.partition
    }

    /// Ends a decision that uses an aggregate of another partition, which would get a second state here.
    #[track_caller]
    fn assert_has<S: Service>(&self, key: &str) {
        assert!(
            S::LOCAL_KEYS || self.partitions <= 1 || self.has(key),
            "the key {key:?} belongs to {name}/{}, so a decision of {name}/{} cannot use it: let a service react to an \
             event, or give {name} one partition",
            partition_of(key, self.partitions),
            self.partition,
            name = S::NAME,
        );
    }
}

/// The partition that an aggregate with this key belongs to, of a service with this number of partitions.
pub fn partition_of(key: &str, partitions: u32) -> u32 {
    corduroy_client::partition_for_key(key.as_bytes(), partitions)
}

/// Collects the commands that [`Service::route`] makes from an event.
pub struct Routes<'a, S: Service> {
    pub(crate) place: &'a Place,
    pub(crate) commands: Vec<(String, S::Command)>,
    pub(crate) can_wait: bool,
    /// A partition that a command was sent to, and that does not exist.
    missing: Option<u32>,
}

impl<'a, S: Service> Routes<'a, S> {
    /// Creates an empty collection for a partition.
    pub fn new(place: &'a Place) -> Self {
        Routes { place, commands: Vec::new(), can_wait: false, missing: None }
    }

    /// Calls [`Service::route`], and returns what it has collected.
    pub(crate) fn of(service: &S, place: &'a Place, event: &PeerEvent<'_>) -> Result<Self, Unreadable> {
        let mut routes = Routes::new(place);
        service.route(event, &mut routes)?;
        let Some(missing) = routes.missing else { return Ok(routes) };
        Err(Unreadable(format!(
            "routed to {}/{missing}, but the last partition is {}",
            S::NAME,
            place.partitions.saturating_sub(1)
        )))
    }

    /// Sends a command to an aggregate of this service.
    pub fn to(&mut self, key: impl Into<String>, command: S::Command) {
        let key = key.into();
        if self.place.has(&key) {
            self.commands.push((key, command));
        }
    }

    /// Sends a command to one partition of this service. If it becomes a dead letter, later inputs with the same `key`
    /// wait behind it. If the service has no such partition, the event becomes a dead letter (`invalid`). To keep a
    /// state under `key` there, it needs [`Service::LOCAL_KEYS`].
    pub fn to_partition(&mut self, partition: u32, key: impl Into<String>, command: S::Command) {
        if self.place.partition == partition {
            self.commands.push((key.into(), command));
        } else if partition >= self.place.partitions {
            self.missing = Some(partition);
        }
    }

    /// Sends a command to every partition of this service. If it becomes a dead letter, later inputs with the same
    /// `key` wait behind it. To keep a state under `key` in each, it needs [`Service::LOCAL_KEYS`].
    pub fn to_each(&mut self, key: impl Into<String>, command: S::Command) {
        self.commands.push((key.into(), command));
    }

    /// Lets the event wait for up to 50 ms, so that its effects share a log entry with those of later events. Use it if
    /// no client and no other service waits for them.
    pub fn can_wait(&mut self) {
        self.can_wait = true;
    }

    /// The commands for this partition, with the keys of their aggregates.
    pub fn commands(&self) -> &[(String, S::Command)] {
        &self.commands
    }
}

/// A new dead letter for [`Decide::add_dead_letter`].
#[derive(Clone, Debug)]
pub struct NewDeadLetter<'a, S: Service> {
    /// Key of the aggregate. Later events and timers with the same key wait behind the dead letter.
    pub key: &'a str,
    /// The command to execute when the dead letter is redriven.
    pub command: &'a S::Command,
    /// The event that the dead letter is about.
    pub source: Option<pb::SourceCause>,
    /// Kind of the dead letter, such as `undeliverable` or `expired`.
    pub reason: &'static str,
    /// What went wrong, for people.
    pub error: String,
    /// Number of failed attempts before the last one, without redrives.
    pub tries: u32,
    /// How often the dead letter was redriven before. Decides when it is retried automatically.
    pub redriven: u32,
}

/// The idempotency key of a command, 16 bytes. It identifies the command also when the reply comes later: store it in
/// an event, and pass it to [`Decide::reply_to`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub [u8; 16]);

impl Ticket {
    /// Encodes the ticket, to store it in an event.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// Decodes a ticket that was stored in an event. `None`: it does not have 16 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Ticket(bytes.try_into().ok()?))
    }
}

type Later<S> = Box<dyn FnOnce(&Head<'_, S>) -> <S as Service>::Reply + Send>;

/// The answer to a command.
pub(crate) enum Reply<S: Service> {
    Now(S::Reply),
    /// Computed from the state after the events of the decision.
    Later(Later<S>),
    No(Refusal),
}

/// Why an input becomes a dead letter.
#[derive(Debug)]
pub(crate) struct Fault {
    /// Kind of the dead letter: `refused`, `fault`, `invalid` or `exhausted`.
    pub reason: &'static str,
    /// Explanation for people.
    pub why: String,
}

impl Fault {
    /// Creates a fault of kind `fault`: a defect of the input or of the service.
    pub fn new(why: String) -> Self {
        Fault { reason: "fault", why }
    }
}

/// What a decision has produced. It has no effect until it is added to a command batch.
pub(crate) struct Outcome<S: Service> {
    pub events: Vec<(String, S::Event)>,
    pub answers: Vec<(Ticket, Reply<S>)>,
    pub positions: Vec<pb::Position>,
    pub timers: Vec<pb::Timer>,
    pub cancelled: Vec<u64>,
    pub deferred: bool,
    pub ignored: bool,
    pub retry: Option<Duration>,
    pub fault: Option<Fault>,
    pub dead_letters: Vec<pb::DeadLetter>,
}

impl<S: Service> Default for Outcome<S> {
    fn default() -> Self {
        Outcome {
            events: Vec::new(),
            answers: Vec::new(),
            positions: Vec::new(),
            timers: Vec::new(),
            cancelled: Vec::new(),
            deferred: false,
            ignored: false,
            retry: None,
            fault: None,
            dead_letters: Vec::new(),
        }
    }
}

/// The effects of a decision, as an argument of [`Service::decide`].
///
/// They apply together, after `decide` has returned `Ok`. None of them applies if `decide` refuses, or calls
/// [`Decide::ignore`], [`Decide::retry`], [`Decide::fault`], [`Decide::invalid`] or [`Decide::exhaust`].
pub struct Decide<'a, S: Service> {
    pub(crate) place: &'a Place,
    pub(crate) now: Timestamp,
    pub(crate) random: &'a mut dyn FnMut() -> u64,
    pub(crate) ticket: Option<Ticket>,
    pub(crate) next_timer: u64,
    pub(crate) outcome: Outcome<S>,
}

impl<S: Service> Decide<'_, S> {
    /// The log time that the events of this decision get.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// A random number. If the decision depends on it, the result must be in an event.
    pub fn random(&mut self) -> u64 {
        (self.random)()
    }

    /// The partition that processes the input.
    pub fn place(&self) -> &Place {
        self.place
    }

    /// The latest format of events that every node of the cluster knows. Do not emit events that were introduced by a
    /// later format: replicas and subscribers of an older build would halt.
    pub fn format(&self) -> Format {
        self.place.format
    }

    /// Emits an event for an aggregate of this partition.
    #[track_caller]
    pub fn emit(&mut self, key: impl Into<String>, event: S::Event) {
        let key = key.into();
        if !S::LOCAL_KEYS {
            for changed in S::concerns(&key, &event) {
                self.place.assert_has::<S>(changed);
            }
        }
        self.outcome.events.push((key, event));
    }

    /// Replies to the current command. A command without a reply gets the default value of [`Service::Reply`].
    pub fn reply(&mut self, reply: S::Reply) {
        self.answer(self.ticket, Reply::Now(reply));
    }

    /// Replies to the current command, with a value that is computed from the state after the events of this decision.
    pub fn reply_with(&mut self, reply: impl FnOnce(&Head<'_, S>) -> S::Reply + Send + 'static) {
        self.answer(self.ticket, Reply::Later(Box::new(reply)));
    }

    /// Postpones the reply to the current command. Store the ticket in an event, and reply later with
    /// [`Decide::reply_to`]. `None`: the input is not a command of a client, so nobody waits for a reply.
    pub fn defer(&mut self) -> Option<Ticket> {
        self.outcome.deferred = true;
        self.ticket
    }

    /// Replies to a command that was deferred, with a value that is computed from the state after the events of this
    /// decision.
    pub fn reply_to(&mut self, ticket: Ticket, reply: impl FnOnce(&Head<'_, S>) -> S::Reply + Send + 'static) {
        self.answer(Some(ticket), Reply::Later(Box::new(reply)));
    }

    /// Refuses a command that was deferred.
    pub fn refuse_to(&mut self, ticket: Ticket, refusal: Refusal) {
        self.answer(Some(ticket), Reply::No(refusal));
    }

    fn answer(&mut self, ticket: Option<Ticket>, reply: Reply<S>) {
        self.outcome.answers.extend(ticket.map(|ticket| (ticket, reply)));
    }

    /// Adds a position to the session token of the replies. A read with this token sees everything up to that position,
    /// also in other services.
    pub fn add_position(&mut self, position: pb::Position) {
        self.outcome.positions.push(position);
    }

    /// Sets a timer: after this much log time, the service executes the command for an aggregate of this partition. Timers
    /// are stored in the log, so they survive restarts and changes of the leader. Returns the id for [`Decide::cancel`].
    #[track_caller]
    pub fn after(&mut self, duration: Duration, key: impl Into<String>, command: &S::Command) -> u64 {
        let key = key.into();
        self.place.assert_has::<S>(&key);
        let id = self.next_timer + self.outcome.timers.len() as u64;
        let due = self.now.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        let command = command.encode_to_vec().into();
        self.outcome.timers.push(pb::Timer { id, due, key, command, tries: 0, source: None });
        id
    }

    /// Cancels a timer. Has no effect if the timer has fired already.
    pub fn cancel(&mut self, timer: u64) {
        self.outcome.cancelled.push(timer);
    }

    /// Discards this decision and drops the input on purpose, such as a timer that has become pointless. It does not
    /// become a dead letter, even if `decide` then returns a refusal. If it returns `Ok`, a call of [`Decide::retry`] or
    /// [`Decide::fault`] in the same decision takes precedence.
    ///
    /// A client still gets its answer: that refusal, or else the default value of [`Service::Reply`]. So one rule can
    /// refuse a command of a client, and drop the same command if it comes from another service.
    pub fn ignore(&mut self) {
        self.outcome.ignored = true;
    }

    /// Discards this decision and executes the input again after this much log time. Use it if the problem will resolve
    /// itself. After 10 attempts the input becomes a dead letter (`exhausted`). A redrive is one attempt. Later inputs
    /// with the same key do not wait meanwhile.
    ///
    /// Only for events and timers. For a command of a client it is a fault, because the client waits for an answer:
    /// refuse the command, or use [`Decide::defer`].
    pub fn retry(&mut self, after: Duration) {
        self.outcome.retry = Some(after);
    }

    /// Discards this decision and stores the input as a dead letter of kind `exhausted`, because it was retried often
    /// enough.
    pub fn exhaust(&mut self, why: impl Into<String>) {
        self.outcome.fault = Some(Fault { reason: "exhausted", why: why.into() });
    }

    /// Discards this decision and stores the input as a dead letter of kind `invalid`, because the input is incomplete
    /// or contradictory.
    pub fn invalid(&mut self, why: impl Into<String>) {
        self.outcome.fault = Some(Fault { reason: "invalid", why: why.into() });
    }

    /// Adds a dead letter, besides the other effects of this decision. Use it for an external operation that has
    /// failed. Its command is executed only when the dead letter is redriven.
    #[track_caller]
    pub fn add_dead_letter(&mut self, letter: NewDeadLetter<'_, S>) {
        self.place.assert_has::<S>(letter.key);
        let input = pb::Input {
            key: letter.key.to_owned(),
            command: letter.command.encode_to_vec().into(),
            source: letter.source,
            tries: letter.tries,
            ..pb::Input::default()
        };
        self.outcome.dead_letters.push(pb::DeadLetter {
            id: 0,
            input: Some(input),
            reason: letter.reason.into(),
            error: letter.error,
            redriven: letter.redriven,
            first: self.now.0,
            last: self.now.0,
            again: 0,
        });
    }

    /// Discards this decision and stores the input as a dead letter of kind `fault`, because the service cannot process
    /// it, now or later.
    pub fn fault(&mut self, why: impl Into<String>) {
        self.outcome.fault = Some(Fault::new(why.into()));
    }
}
