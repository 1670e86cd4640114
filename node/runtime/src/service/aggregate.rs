//! The trait for the usual kind of service, in which each command reads and changes one *aggregate*: the state under one key, such
//! as an account. Each `Aggregate` also gets an implementation of the more general trait `Service`.
use super::{At, CodecError, Contract, Decide, Head, IndexKey, Input, Refusal, Service, Sources, Storable as _};

/// The rules for one aggregate, such as a seat or an account. The [module](super) has an example.
///
/// Before its first event, an aggregate has the default value of its state. The reply to a command is made from the new
/// state with [`From`], unless the decision calls [`Decide::reply`].
///
/// **Functions without `self` must be deterministic**: no clock, randomness or I/O, and no result that depends on the
/// order of a `HashMap`. Settings belong in `self`.
pub trait Aggregate: Contract<Reply: From<<Self as Contract>::State>> + Send + Sync + Sized {
    /// See [`Service::PARTITIONS`].
    const PARTITIONS: u32 = 1;
    /// See [`Service::PARKS`].
    const PARKS: bool = true;
    /// See [`Service::PRIVATE_COMMANDS`].
    const PRIVATE_COMMANDS: bool = false;
    /// The names of the indexes in [`Aggregate::index`].
    const INDEXES: &'static [&'static str] = &[];
    /// Increase it when [`Aggregate::index`] changes, so that the indexes are rebuilt.
    const INDEX_VERSION: u16 = 1;
    /// See [`Service::STATE_VERSION`].
    const STATE_VERSION: u32 = 1;
    /// See [`Service::EVENT_FORMAT`].
    const EVENT_FORMAT: u32 = 1;

    /// Decides on a command, on the leader: emits events, sets timers and asks for effects.
    ///
    /// # Errors
    /// A refusal discards these events, timers and effects. If a client sent the command, it gets the refusal as its answer. A
    /// refused command from a source or a timer becomes a dead letter.
    fn decide(&self, state: &Self::State, command: Self::Command, cx: &mut Decide<'_, Self>) -> Result<(), Refusal>;

    /// Applies an event to the state, on every replica.
    fn evolve(state: &mut Self::State, event: &Self::Event);

    /// Whether an event deletes the state. Timers and effects of the aggregate stay.
    fn deletes(_event: &Self::Event) -> bool {
        false
    }

    /// See [`Service::migrate`].
    fn migrate(_version: u32, stored: &[u8]) -> Result<Self::State, CodecError> {
        Self::State::from_stored(stored)
    }

    /// See [`Service::is_public`].
    fn is_public(_command: &Self::Command) -> bool {
        false
    }

    /// See [`Service::knows`].
    fn knows(_event: &Self::Event) -> bool {
        true
    }

    /// See [`Service::event_names`].
    fn event_names() -> Vec<String> {
        Vec::new()
    }

    /// See [`Service::sources`].
    fn sources(&self, _on: &mut Sources<Self>) {}

    /// The entries by which an [`IndexQuery`](super::IndexQuery) finds an aggregate. List their names in [`Aggregate::INDEXES`].
    fn index(_state: &Self::State) -> Vec<IndexKey> {
        Vec::new()
    }
}

impl<A: Aggregate> Service for A {
    const PARTITIONS: u32 = <A as Aggregate>::PARTITIONS;
    const PARKS: bool = <A as Aggregate>::PARKS;
    const PRIVATE_COMMANDS: bool = <A as Aggregate>::PRIVATE_COMMANDS;
    const INDEXES: &'static [&'static str] = <A as Aggregate>::INDEXES;
    const INDEX_VERSION: u16 = <A as Aggregate>::INDEX_VERSION;
    const STATE_VERSION: u32 = <A as Aggregate>::STATE_VERSION;
    const EVENT_FORMAT: u32 = <A as Aggregate>::EVENT_FORMAT;
    type Partition = ();

    fn decide(&self, head: &Head<'_, A>, input: Input<'_, A>, cx: &mut Decide<'_, A>) -> Result<(), Refusal> {
        if input.key.is_empty() {
            return Err(Refusal::rule("key", "the key of the aggregate is empty"));
        }
        Aggregate::decide(self, &head.get(input.key).unwrap_or_default(), input.command.clone(), cx)
    }

    fn evolve(state: &mut Option<A::State>, _key: &str, event: &A::Event, _at: At) {
        if A::deletes(event) {
            *state = None;
        } else {
            <A as Aggregate>::evolve(state.get_or_insert_default(), event);
        }
    }

    fn migrate(version: u32, stored: &[u8]) -> Result<A::State, CodecError> {
        <A as Aggregate>::migrate(version, stored)
    }

    fn is_public(command: &A::Command) -> bool {
        <A as Aggregate>::is_public(command)
    }

    fn knows(event: &A::Event) -> bool {
        <A as Aggregate>::knows(event)
    }

    fn event_names() -> Vec<String> {
        <A as Aggregate>::event_names()
    }

    fn implicit_reply(head: &Head<'_, A>, key: &str) -> Option<A::Reply> {
        Some(head.get(key).unwrap_or_default().into())
    }

    fn index(_key: &str, state: &A::State) -> Vec<IndexKey> {
        <A as Aggregate>::index(state)
    }

    fn sources(&self, on: &mut Sources<A>) {
        Aggregate::sources(self, on);
    }
}
