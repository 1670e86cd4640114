//! The API for authors of services.
//!
//! A service manages *aggregates* of one kind, such as orders or accounts. Each aggregate has a key and a state. To
//! write one, name its types with [`contract!`], and implement [`Aggregate`]:
//!
//! ```
//! use corduroy_runtime::service::*;
//!
//! /// Counters, by key. A command adds a number, and the reply is the new sum.
//! struct Counter;
//!
//! contract!(Counter { name: "counter", command: u32, event: u32, state: u64 });
//!
//! impl Aggregate for Counter {
//!     fn decide(&self, _sum: &u64, amount: u32, cx: &mut Decide<Self>) -> Result<(), Refusal> {
//!         if amount == 0 {
//!             return Err(Refusal::new("nothing", "adds nothing"));
//!         }
//!         cx.emit(amount);
//!         Ok(())
//!     }
//!
//!     fn evolve(sum: &mut u64, amount: &u32) {
//!         *sum += u64::from(*amount);
//!     }
//! }
//!
//! let mut rules = corduroy_runtime::testing::Rules::new(Counter).given("a", &[2, 3]);
//! assert_eq!(rules.when("a", &4).reply(), Some(9));
//! ```
//!
//! Real services use structs and enums instead of numbers ([`Storable`]). If a decision needs several aggregates, or a
//! state of the whole partition, implement [`Service`] instead.
//!
//! # How inputs are processed
//!
//! ```text
//!   command of a client ──┐
//!   event of a source ────┼─▶ decide ─▶ events, replies, timers, effects: one log entry ─▶ evolve
//!   timer that is due ────┤  (leader)                               │                   (every replica)
//!   result of an effect ──┴──────────◀── call to the outside ◀──────┘
//! ```
//!
//! The result of a decision is in one log entry, together with the position in the source that it came from. The entry
//! is accepted or rejected as a whole ([`corduroy_log::CommandBatch`]). So you need no outbox, no table of processed
//! messages, and no repairs after a crash.
mod aggregate;
mod decide;
mod decision;
mod effect;
mod erased;
mod index;
mod json;
mod message;
mod page;
mod refusal;
mod schedule;
mod sources;
pub(crate) mod state;

pub use self::{
    aggregate::Aggregate,
    decide::{CommandId, DeadLetterKind, Decide, NewDeadLetter, Timer},
    effect::{Effect, EffectError, EffectResult, Job},
    index::{IndexKey, IndexQuery, IndexValue},
    json::{Content, Decoder},
    message::{MESSAGE_HEADER, Replied, is_message},
    page::{Page, Row},
    refusal::Refusal,
    sources::{EventPosition, Received, Recipients, Sources, Start, Unreadable},
};
pub(crate) use self::{
    decide::{Fault, Outcome, Reply},
    decision::{Decision, DecisionContext, call_decide},
    effect::{Attempt, AttemptResult, EffectFunction, EffectFunctions, hash_parts, with_causes},
    erased::{AnyService, EncodedInput, ServiceInfo, erase},
    index::key_of_entry,
    message::{Message, sender_at},
    page::{decode_answer, decode_error},
    schedule::{is_declared_schedule, next_occurrence, set_schedules},
    sources::text_key,
};
pub use corduroy_contract::{CodecError, Contract, Payload, Raw, Storable, contract, protobuf};
pub use corduroy_log::{Consistency, Timestamp};

use self::state::State;
use std::{collections::BTreeMap, marker::PhantomData};

/// Encodes a value that has passed [`Storable::to_stored_checked`], here or on the leader.
pub(crate) fn encoded(value: &impl Storable) -> Vec<u8> {
    value.to_stored().expect("the value was stored before")
}

/// Encodes a new value, in code whose panics are faults of the service.
pub(crate) fn checked(value: &impl Storable) -> Vec<u8> {
    value.to_stored_checked().unwrap_or_else(|why| panic!("{why}"))
}

/// For tests: checks that a value looks the same after it was stored, apart from the order of its elements. A real node does not
/// check this. If storing loses data, such as a skipped field, all replicas lose the same data and stay equal.
pub(crate) fn check_unchanged<T: Storable>(value: &T) -> Result<(), CodecError> {
    if T::IS_LOSSLESS {
        return Ok(());
    }

    let read = T::from_stored(&value.to_stored_checked()?)?;
    let [before, after] = [value, &read].map(|value| {
        let mut text = format!("{value:?}").into_bytes();
        text.sort_unstable();
        text
    });

    if before == after {
        Ok(())
    } else {
        Err(CodecError::new(format!("cannot store {value:?}: it is read back as {read:?}")))
    }
}

/// The rules of a service, with access to its whole partition. Most services implement the simpler [`Aggregate`], and
/// get this trait from it.
///
/// The aggregates of a service are distributed over its partitions by key. The leader of a partition processes its
/// inputs one after the other.
///
/// - [`decide`](Service::decide) runs only on the leader. It can refuse a command.
/// - [`evolve`](Service::evolve) runs on every replica. It cannot refuse: events are facts.
/// - [`sources`](Service::sources) turn events of other services into commands, on the leader.
///
/// **Functions without `self` must be deterministic.** They must return the same on every replica, now and in later
/// versions. So they must not use clocks, randomness, I/O, or the order of unordered maps. Settings belong in
/// `self`. They may change between restarts, so only `decide` and `sources` can use them.
pub trait Service: Contract + Send + Sync + Sized {
    /// Default number of partitions, used when the topic is created and fixed from then on. More partitions share the
    /// work among more cores, but each one reads all events of its [`Service::sources`].
    ///
    /// A decision can use only the aggregates of its own partition ([`Place::has`]). Any other key is a fault.
    const PARTITIONS: u32 = 1;
    /// Whether a partition may keep aggregates under keys that belong to other partitions, such as its own copy of a sum. The
    /// service must then track which partition has such an aggregate: commands and reads by key still go to [`partition_of`].
    const LOCAL_KEYS: bool = false;
    /// Whether an event or timer waits while there is a dead letter with its key. Commands of clients never wait. Set
    /// it to `false` if the order of inputs does not matter.
    const PARKS: bool = true;
    /// Whether operators may cancel its timers and effects. Set it to `false` if the rules rely on each of them to end.
    const CANCELLABLE: bool = true;
    /// The lowest [`decision_limit`] with which the rules work, in bytes. A node with a lower one refuses to run the service.
    const MIN_DECISION_LIMIT: u64 = 0;
    /// Set it if commands or replies have secrets, such as passwords, that events do not have. The log then stores only the name of a
    /// client's command, and `why` and `requests` show neither its input nor its reply. A dead letter still has the whole command.
    const PRIVATE_COMMANDS: bool = false;
    /// The names of the indexes in [`Service::index`]. Without any, that function is not called.
    const INDEXES: &'static [&'static str] = &[];
    /// Increase it when [`Service::index`] changes, so that the indexes are rebuilt.
    const INDEX_VERSION: u16 = 1;
    /// Raise it when the same events give another state than before: after a change of a state's fields, or of `evolve`. A node
    /// then rebuilds its states from the events when it starts.
    const STATE_VERSION: u32 = 1;
    /// The latest format that this build can read. Raise it with new events that older builds cannot read, and emit these only
    /// if [`Decide::use_format`] allows it.
    const EVENT_FORMAT: u32 = 1;

    /// State of a partition beside its aggregates, such as counters or ranges of ids. `()` if there is none.
    type Partition: Storable + Default;

    /// Processes one input: emits events, replies, sets timers ([`Decide`]). `Err` refuses it for a business reason,
    /// and discards all of these.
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

    /// Converts a state of an earlier [`Service::STATE_VERSION`], if the events before it were deleted. By default it is decoded as
    /// the current type, which suits new fields with `#[serde(default)]`.
    ///
    /// # Errors
    /// The service stops on this node, with this error.
    fn migrate(_version: u32, stored: &[u8]) -> Result<Self::State, CodecError> {
        Self::State::from_stored(stored)
    }

    /// As [`Service::migrate`], for the state of the partition.
    fn migrate_partition(_version: u32, stored: &[u8]) -> Result<Self::Partition, CodecError> {
        Self::Partition::from_stored(stored)
    }

    /// Whether clients that may write to the service can send this command as it is, over gRPC. By default none, because
    /// commands such as the results of effects must come only from the code of nodes.
    fn is_public(_command: &Self::Command) -> bool {
        false
    }

    /// The reply to a command whose decision has given none, from the state after it. `None`: the default value.
    ///
    /// The log does not store an implicit reply of more than 4 KiB. A repeated command then gets one from the current state.
    fn implicit_reply(_head: &Head<'_, Self>, _key: &str) -> Option<Self::Reply> {
        None
    }

    /// Whether this build understands an event that it has decoded. Return `false` for a kind of event from a later build, such as a
    /// protobuf message that decodes with an empty `oneof`.
    ///
    /// A replica that gets an unknown event, emitted by a later build, does not skip it. The service stops on that node, and continues
    /// at the same position when the node is started with a build that knows the event.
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

    /// The index entries of an aggregate, computed from its state. [`Services::find`](crate::calls::Services::find)
    /// uses them to find aggregates by something other than the key.
    ///
    /// Every event that changes the result must be one that concerns the aggregate ([`Service::concerns`]). Aggregates
    /// that exist only as part of a range ([`Service::seeded`]) are not indexed.
    fn index(_key: &str, _state: &Self::State) -> Vec<IndexKey> {
        Vec::new()
    }

    /// Declares where commands come from, beside clients: other services, plain topics and schedules. It must declare the
    /// same at each call.
    fn sources(&self, _on: &mut Sources<Self>) {}

    /// Checks that this build can continue an aggregate. Only the command `rehearse` calls it, for each aggregate in a backup.
    ///
    /// # Errors
    /// The rehearsal fails with this error.
    fn check_state(_key: &str, _state: &Self::State) -> Result<(), CodecError> {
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
    state: &'a State,
    place: &'a Place,
    service: PhantomData<fn() -> S>,
}

impl<'a, S: Service> Head<'a, S> {
    pub(crate) fn new(state: &'a State, place: &'a Place) -> Self {
        Head { state, place, service: PhantomData }
    }

    /// The state of an aggregate of this partition. `None` if it does not exist.
    #[track_caller]
    pub fn get(&self, key: &str) -> Option<S::State> {
        self.place.assert_has::<S>(key);
        self.state.get::<S>(key)
    }

    /// The state of the partition beside its aggregates.
    pub fn partition(&self) -> &S::Partition {
        self.state.partition::<S>()
    }

    /// The aggregates whose keys start with `prefix`, ordered by key. Leaves out aggregates that exist only as part of
    /// a range ([`Service::seeded`]).
    pub fn scan(&self, prefix: &str) -> impl Iterator<Item = Row<S::State>> {
        self.state.scan::<S>(prefix).map(|(key, state)| Row { key, state })
    }
}

/// An input of [`Service::decide`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a, S: Service> {
    /// Key of the aggregate. For a command that was routed to a partition instead of an aggregate, the key given to
    /// [`Recipients::to_partition`] or [`Recipients::to_each`].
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
    /// A client sent it, or another service did with [`Decide::send`].
    Client {
        /// Its [`CommandOptions::principal`](crate::calls::CommandOptions::principal). That of a service is `service:NAME`.
        principal: Option<&'a str>,
    },
    /// A source made it from this event.
    Event(EventPosition<'a>),
    /// A timer has fired, or it is the result of an effect.
    Timer,
}

/// The partition that processes an input, the sizes of the services in the cluster, and the limits of a decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Number of this partition, from 0.
    pub partition: u32,
    /// Number of partitions of this service.
    pub partitions: u32,
    /// Number of partitions of each other service in the cluster, by name.
    pub peers: BTreeMap<String, u32>,
    /// The latest event format that all nodes of the service can read ([`Decide::use_format`]). `None`: that of this build.
    pub event_format: Option<u32>,
    /// The [`decision_limit`] of the node that decides. `None`: there is no limit.
    pub decision_limit: Option<u64>,
}

/// The bytes of events and timers that a decision may have, however they are divided: a quarter of `limits.batch`, or `limits.record`
/// if that is less. The result of an effect may be as large.
pub fn decision_limit(limits: &corduroy_log::Limits) -> u64 {
    limits.record_bytes.min(limits.batch_bytes / 4)
}

impl Place {
    /// Whether an aggregate with this key belongs to this partition.
    pub fn has(&self, key: &str) -> bool {
        partition_of(key, self.partitions) == self.partition
    }

    /// Panics if the key belongs to another partition. Otherwise the aggregate would get a second, separate state in this one.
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
