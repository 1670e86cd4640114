//! `Decide`, the context that a service's `decide` function gets. It collects the results of one *input* (a command from a client,
//! from an event of another service, or from a timer): events, replies, timers, and *effects*, which are calls to the outside.
//!
//! An input that cannot be processed is stored as a *dead letter*, which an operator can discard or *redrive* (execute again). Times
//! are *log time*: the time that the leader gives a batch, which never decreases.
use super::{
    CodecError, Contract, Effect, EventPosition, Head, Message, Origin, Payload, Place, Refusal, Service, Storable,
    check_unchanged, checked, effect, schedule, state::State,
};
use bytes::Bytes;
use corduroy_log::Timestamp;
use corduroy_proto::runtime as pb;
use std::time::Duration;

/// Why an input has become a dead letter. Operators see it as the `reason`, and can filter by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterKind {
    /// A rule has refused an event or a timer, for which no client waits.
    Refused,
    /// The input is incomplete or contradictory.
    Invalid,
    /// A rule has panicked, or cannot process the input, now or later.
    Fault,
    /// The input was retried too often.
    Exhausted,
    /// The input was too old when its turn came.
    Expired,
    /// A call to the outside has failed for good.
    Undeliverable,
    /// An operator has cancelled the effect.
    Cancelled,
    /// An operator has skipped the event.
    Skipped,
    /// A rule has not returned for the input: it has hung, or has ended the process.
    Stuck,
}

impl DeadLetterKind {
    pub(crate) const ALL: [Self; 9] = [
        Self::Refused,
        Self::Invalid,
        Self::Fault,
        Self::Exhausted,
        Self::Expired,
        Self::Undeliverable,
        Self::Cancelled,
        Self::Skipped,
        Self::Stuck,
    ];

    /// The name in the log and in the API, such as `expired`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Invalid => "invalid",
            Self::Fault => "fault",
            Self::Exhausted => "exhausted",
            Self::Expired => "expired",
            Self::Undeliverable => "undeliverable",
            Self::Cancelled => "cancelled",
            Self::Skipped => "skipped",
            Self::Stuck => "stuck",
        }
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
    pub source: Option<EventPosition<'a>>,
    /// Why the work was given up.
    pub kind: DeadLetterKind,
    /// What went wrong, for people.
    pub error: String,
    /// Number of failed attempts before the last one, without redrives.
    pub tries: u32,
    /// How often the dead letter was redriven before. Decides when it is retried automatically.
    pub redriven: u32,
}

/// The id of a command, 16 bytes that follow from its idempotency key. It also identifies the command when the reply comes later: store it in
/// an event, and pass it to [`Decide::reply_to`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct CommandId(pub [u8; 16]);

impl CommandId {
    /// Encodes the id, to store it in an event.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// Decodes an id that was stored in an event. `None`: it does not have 16 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(CommandId(bytes.try_into().ok()?))
    }
}

/// Computes and encodes a reply, from the state after the events of a decision.
type Encode = Box<dyn FnOnce(&State, &Place) -> Vec<u8> + Send>;

/// The answer to a command.
pub(crate) enum Reply {
    Value(Encode),
    Refusal(Refusal),
}

impl Reply {
    /// A reply whose encoding panics if it cannot be stored.
    pub(crate) fn of<S: Service>(reply: impl FnOnce(&Head<'_, S>) -> S::Reply + Send + 'static) -> Self {
        Reply::Value(Box::new(move |state, place| {
            let reply = reply(&Head::new(state, place));
            if state.is_strict {
                check_unchanged(&reply).unwrap_or_else(|why| panic!("{why}"));
            }
            checked(&reply)
        }))
    }

    /// The outcome that an answer stores. Panics if the rules do, or if the reply cannot be stored.
    pub(crate) fn encode(self, state: &State, place: &Place) -> pb::answer::Outcome {
        match self {
            Reply::Value(encode) => pb::answer::Outcome::Reply(encode(state, place).into()),
            Reply::Refusal(refusal) => pb::answer::Outcome::Refusal(refusal.0),
        }
    }
}

/// Why an input becomes a dead letter.
#[derive(Debug)]
pub(crate) struct Fault {
    pub kind: DeadLetterKind,
    /// Explanation for people.
    pub why: String,
}

impl Fault {
    /// Creates a fault of kind `fault`: a defect of the input or of the service.
    pub fn new(why: String) -> Self {
        Fault { kind: DeadLetterKind::Fault, why }
    }
}

/// What a decision has produced beside events. It has no effect until it is added to a command batch.
#[derive(Default)]
pub(crate) struct Outcome {
    pub answers: Vec<(CommandId, Reply)>,
    /// Commands for other services.
    pub messages: Vec<Message>,
    pub positions: Vec<pb::Position>,
    pub timers: Vec<pb::Timer>,
    pub cancelled: Vec<u64>,
    pub follows_from: Option<pb::SourceCause>,
    /// The highest event format that the decision has used.
    pub event_format: u32,
    pub deferred: bool,
    pub ignored: bool,
    pub retry: Option<Duration>,
    pub fault: Option<Fault>,
    pub dead_letters: Vec<pb::DeadLetter>,
}

/// Collects the results of a decision: events, replies, timers and effects.
///
/// They apply together, after `decide` has returned `Ok`. None of them applies if `decide` refuses, or calls
/// [`Decide::ignore`], [`Decide::retry`] or [`Decide::fault`].
pub struct Decide<'a, S: Service> {
    pub(crate) place: &'a Place,
    pub(crate) now: Timestamp,
    pub(crate) random: &'a mut dyn FnMut() -> u64,
    pub(crate) command_id: Option<CommandId>,
    pub(crate) state: &'a State,
    pub(crate) key: &'a str,
    pub(crate) origin: Origin<'a>,
    /// The services whose replies the service reads.
    pub(crate) receivers: &'a [&'static str],
    /// Why a message of this decision cannot be stored.
    pub(crate) unstorable: Option<CodecError>,
    /// Each with the key of its aggregate.
    pub(crate) events: Vec<(String, S::Event)>,
    pub(crate) outcome: Outcome,
}

impl<'a, S: Service> Decide<'a, S> {
    /// The key of the aggregate that the command is for.
    pub fn key(&self) -> &'a str {
        self.key
    }

    /// Where the command comes from.
    pub fn origin(&self) -> Origin<'a> {
        self.origin
    }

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

    /// Whether this decision may use the events and timer commands that are new in this [`Service::EVENT_FORMAT`]. That is allowed
    /// once all nodes of the service can read the format.
    ///
    /// After the first decision that got `true`, builds with an earlier format cannot run this partition any more. So ask only
    /// where you need it.
    #[must_use]
    #[track_caller]
    pub fn use_format(&mut self, format: u32) -> bool {
        assert!(format <= S::EVENT_FORMAT, "{} uses format {format}: raise its EVENT_FORMAT", S::NAME);

        let is_usable = self.place.event_format.is_none_or(|known| format <= known.max(self.state.event_format));
        if is_usable {
            self.outcome.event_format = self.outcome.event_format.max(format);
        }
        is_usable
    }

    /// Emits an event for the aggregate of the command.
    #[track_caller]
    pub fn emit(&mut self, event: S::Event) {
        self.emit_for(self.key, event);
    }

    /// Emits an event for any aggregate of this partition.
    #[track_caller]
    pub fn emit_for(&mut self, key: impl Into<String>, event: S::Event) {
        let key = key.into();
        if !S::LOCAL_KEYS {
            for changed in S::concerns(&key, &event) {
                self.place.assert_has::<S>(changed);
            }
        }

        // The leader must apply the event as the other replicas will read it, without fields that are not stored.
        let event =
            if S::Event::IS_LOSSLESS { event } else { S::Event::from_stored(&self.store(&event)).unwrap_or(event) };
        self.events.push((key, event));
    }

    /// Encodes a message. If it cannot be stored, the decision is a fault.
    fn store(&mut self, message: &impl Storable) -> Bytes {
        let unchanged = if self.state.is_strict { check_unchanged(message) } else { Ok(()) };
        unchanged
            .and_then(|()| message.to_stored_checked())
            .map_err(|why| self.unstorable = Some(why))
            .unwrap_or_default()
            .into()
    }

    /// Replies to the current command. Without this call, it gets [`Service::implicit_reply`].
    pub fn reply(&mut self, reply: S::Reply) {
        self.reply_with(move |_| reply);
    }

    /// Replies to the current command, with a value that is computed from the state after the events of this decision.
    pub fn reply_with(&mut self, reply: impl FnOnce(&Head<'_, S>) -> S::Reply + Send + 'static) {
        self.answer(self.command_id, Reply::of::<S>(reply));
    }

    /// Postpones the reply to the current command. Store the id in an event, and reply later with
    /// [`Decide::reply_to`]. `None`: the input is not a command of a client, so nobody waits for a reply.
    pub fn defer(&mut self) -> Option<CommandId> {
        self.outcome.deferred = true;
        self.command_id
    }

    /// Replies to a command that was deferred, with a value that is computed from the state after the events of this
    /// decision.
    pub fn reply_to(&mut self, command_id: CommandId, reply: impl FnOnce(&Head<'_, S>) -> S::Reply + Send + 'static) {
        self.answer(Some(command_id), Reply::of::<S>(reply));
    }

    /// Refuses a command that was deferred.
    pub fn refuse_to(&mut self, command_id: CommandId, refusal: Refusal) {
        self.answer(Some(command_id), Reply::Refusal(refusal));
    }

    fn answer(&mut self, command_id: Option<CommandId>, reply: Reply) {
        self.outcome.answers.extend(command_id.map(|command_id| (command_id, reply)));
    }

    /// Adds a position to the session token of the replies. A read with this token sees everything below this offset,
    /// also in another service.
    pub fn add_position(&mut self, topic: &str, partition: u32, offset: u64) {
        self.outcome.positions.push(pb::Position { topic: topic.into(), partition, offset });
    }

    /// Links this decision to an event, so that the command `why` lists it among the consequences of that event. Needed only for
    /// work that the service takes from a queue of its own. For ordinary inputs, the log records the cause anyway.
    pub fn follows_from(&mut self, event: EventPosition<'_>) {
        self.outcome.follows_from = Some(event.to_stored());
    }

    /// The timer with this name, of the aggregate of the command. Timers are stored in the log, so they survive restarts
    /// and changes of the leader, and fire once. An empty name, or one that begins with `_`, is a fault.
    ///
    /// ```
    /// # use corduroy_runtime::{service::*, testing::Rules};
    /// # use std::time::Duration;
    /// /// A light that goes off after a minute. Commands and events say whether it is on.
    /// struct Light;
    /// contract!(Light { name: "light", command: bool, event: bool, state: bool });
    ///
    /// impl Aggregate for Light {
    ///     fn decide(&self, _: &bool, is_on: bool, cx: &mut Decide<Self>) -> Result<(), Refusal> {
    ///         if is_on {
    ///             cx.timer("off").after(Duration::from_secs(60), false);
    ///         }
    ///         cx.emit(is_on);
    ///         Ok(())
    ///     }
    ///
    ///     fn evolve(light: &mut bool, is_on: &bool) {
    ///         *light = *is_on;
    ///     }
    /// }
    ///
    /// let mut rules = Rules::new(Light);
    /// rules.when("hall", &true);
    /// rules.wait(Duration::from_secs(60));
    /// assert_eq!(rules.state("hall"), Some(false));
    /// ```
    #[track_caller]
    pub fn timer(&mut self, name: impl Into<String>) -> Timer<'_, 'a, S> {
        self.timer_for(self.key, name)
    }

    /// As [`Decide::timer`], for any aggregate of this partition.
    #[track_caller]
    pub fn timer_for(&mut self, key: impl Into<String>, name: impl Into<String>) -> Timer<'_, 'a, S> {
        let key = key.into();
        self.place.assert_has::<S>(&key);

        let name: String = name.into();
        assert!(
            !name.is_empty() && !name.starts_with('_'),
            "invalid timer name {name:?}: it is empty or begins with _"
        );

        Timer { cx: self, key, name }
    }

    /// Asks for a call to the outside. It begins once this decision is committed, and its result comes back as a command
    /// for the same aggregate.
    #[track_caller]
    pub fn effect(&mut self, effect: impl Effect<Service = S>) {
        self.effect_for(self.key, effect);
    }

    /// As [`Decide::effect`], for any aggregate of this partition.
    #[track_caller]
    pub fn effect_for<E: Effect<Service = S>>(&mut self, key: impl Into<String>, effect: E) {
        let key = key.into();
        self.place.assert_has::<S>(&key);

        let command = self.store(&effect);
        let idempotency_key = effect::idempotency_key(&key, &effect);
        let effect =
            pb::Effect { name: E::NAME.into(), idempotency_key, queue: effect.queue(), ..pb::Effect::default() };
        let timer = pb::Timer { due: self.now.0, key, command, effect: Some(effect), ..pb::Timer::default() };
        self.outcome.timers.push(timer);
    }

    /// Sends a command to the aggregate `key` of the service `C`, which executes it exactly once, like the command of a client. Its
    /// reply or refusal comes back with this `tag`, to the function from [`Sources::replies`](super::Sources::replies). Without
    /// that declaration, the decision is a fault.
    ///
    /// `C` needs no code for this. It gets the commands of one aggregate in order. If one becomes a dead letter there, the reply comes
    /// when that is redriven or discarded.
    #[track_caller]
    pub fn send<C: Contract>(&mut self, key: impl Into<String>, command: &C::Command, tag: impl Into<String>) {
        assert!(
            self.can_send_to(C::NAME),
            "{} sends a command to {}, but its `sources` do not declare that service",
            S::NAME,
            C::NAME
        );

        let command = Payload::from_bytes(&self.store(command));
        let message = Message::CommandSent { to: C::NAME.into(), key: key.into(), tag: tag.into(), command };
        self.outcome.messages.push(message);
    }

    /// Whether the sources of this service declare the replies of another one, as [`Decide::send`] requires.
    pub fn can_send_to(&self, service: &str) -> bool {
        self.receivers.contains(&service)
    }

    /// Discards this decision and drops the input on purpose, such as a timer that has become pointless. It does not
    /// become a dead letter, even if `decide` then returns a refusal. If it returns `Ok`, a call of [`Decide::retry`] or
    /// [`Decide::fault`] in the same decision takes precedence.
    ///
    /// A client still gets its answer: that refusal, or else [`Service::implicit_reply`]. So one rule can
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

    /// Adds a dead letter, besides the other results of this decision: work that the rules have given up.
    /// Its command is executed only when the dead letter is redriven.
    #[track_caller]
    pub fn add_dead_letter(&mut self, letter: NewDeadLetter<'_, S>) {
        self.place.assert_has::<S>(letter.key);

        let input = pb::Input {
            key: letter.key.to_owned(),
            command: self.store(letter.command),
            source: letter.source.map(EventPosition::to_stored),
            tries: letter.tries,
            ..pb::Input::default()
        };
        self.outcome.dead_letters.push(pb::DeadLetter {
            id: 0,
            input: Some(input),
            reason: letter.kind.name().into(),
            error: letter.error,
            redriven: letter.redriven,
            first: self.now.0,
            last: self.now.0,
            again: 0,
            client: None,
        });
    }

    /// Discards this decision and stores the input as a dead letter of kind `fault`, because the service cannot process
    /// it, now or later.
    pub fn fault(&mut self, why: impl Into<String>) {
        self.fault_as(DeadLetterKind::Fault, why);
    }

    /// As [`Decide::fault`], with a kind that tells operators more.
    pub fn fault_as(&mut self, kind: DeadLetterKind, why: impl Into<String>) {
        self.outcome.fault = Some(Fault { kind, why: why.into() });
    }
}

/// A timer of an aggregate, from [`Decide::timer`]. Setting it replaces an earlier timer with the same name.
#[must_use = "set or cancel the timer"]
pub struct Timer<'c, 'a, S: Service> {
    cx: &'c mut Decide<'a, S>,
    key: String,
    name: String,
}

impl<S: Service> Timer<'_, '_, S> {
    /// Executes the command once, after this much log time.
    pub fn after(self, duration: Duration, command: S::Command) {
        let due = self.cx.now + duration;
        self.at(due, command);
    }

    /// Executes the command once, at this log time. If that time has passed, the command is due now.
    pub fn at(self, due: Timestamp, command: S::Command) {
        self.set(due, "", &command);
    }

    /// Executes the command on a schedule, until the timer is cancelled. See [`Sources::schedule`](super::Sources::schedule).
    ///
    /// # Errors
    /// The refusal `rule-violated`, if the schedule is invalid.
    pub fn repeat(self, schedule: &str, command: S::Command) -> Result<(), Refusal> {
        let due =
            schedule::next_time(schedule, self.cx.now).map_err(|why| Refusal::rule("schedule", why.to_string()))?;
        self.set(due, schedule, &command);
        Ok(())
    }

    /// Cancels the timer, if it is set. One that has fired and waits behind a dead letter is still executed.
    pub fn cancel(mut self) {
        self.remove();
    }

    fn set(mut self, due: Timestamp, schedule: &str, command: &S::Command) {
        self.remove();
        let Timer { cx, key, name } = self;
        let command = cx.store(command);
        let due = due.max(cx.now).0;
        cx.outcome.timers.push(pb::Timer {
            due,
            key,
            name,
            command,
            schedule: schedule.into(),
            ..pb::Timer::default()
        });
    }

    fn remove(&mut self) {
        let Timer { cx, key, name } = self;
        cx.outcome.timers.retain(|timer| timer.key != *key || timer.name != *name);
        cx.outcome.cancelled.extend(cx.state.timer_id(name, key));
    }
}
