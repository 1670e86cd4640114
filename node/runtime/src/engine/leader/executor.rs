//! Executes inputs (commands, events of other services, timers, results of effects) with the rules of a service. Pure: no tasks,
//! clocks or network.
//!
//! The rules run on the *leader state*: the applied state plus all that this leader has decided since. Each input adds a *step* with
//! its results to the *draft*, which is sealed into a *command batch*, one log entry. An input is *poison* if it fails after it has
//! changed the leader state.
//!
//! - `routing`: from the event of a source to inputs.
//! - `answers`: the replies and refusals of a decision, for clients and for other services.
//! - `dead_letters`: inputs that cannot be executed, and those that wait behind them.
//! - `operators`: inputs that an operator removes.
use super::watchdog::{RuleInput, RuleWatch};
use crate::{
    engine::replica::{builds::Builds, idempotency::Share},
    service::{
        AnyService, AttemptResult, CodecError, CommandId, DeadLetterKind, Decision, DecisionContext, EncodedInput,
        EventPosition, Fault, Origin, Place, Refusal, ServiceInfo, Unreadable, is_message, next_occurrence,
        state::{Delivered, SourceProgress, State, stable_id},
    },
    telemetry::trace::{self, TraceContext, Traced},
};
use bytes::Bytes;
use corduroy_log::{CommandBatch, Limits, NewRecord, PartitionId, Timestamp, world::panic_message};
use corduroy_proto::runtime::{self as pb, answer, command_cause::Content, step::Cause};
use prost::Message;
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    mem::take,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

mod answers;
mod dead_letters;
mod operators;
mod routing;

use self::{
    dead_letters::{identity, shortened},
    routing::UnroutedEvent,
};
pub(crate) use routing::{RoutedEvent, Router};

/// A batch with about this many bytes of events and answers is full.
const FULL_BYTES: u64 = 256 << 10;
/// A batch with this many inputs is full.
const FULL_INPUTS: usize = 1024;
/// Bytes of a step beside its input, at most.
const STEP_BYTES: usize = 64;
/// Bytes of a record beside its key and value, at most.
const RECORD_BYTES: usize = 64;
/// Bytes of the header of a message, at most.
const MESSAGE_HEADER_BYTES: usize = 96;
/// How often an input is tried before it becomes a dead letter, if it asks to be retried every time.
const MAX_ATTEMPTS: u32 = 10;
/// The largest command of a client that its step stores, in bytes.
const MAX_STORED_COMMAND: usize = 512;
/// Bytes of the name of a command that its step stores instead, at most.
const MAX_STORED_NAME: usize = 64;

/// The leader state, and the next command batch.
///
/// **Invariant**: the leader state equals that of a replica which has applied everything this leader has decided,
/// because the same code changes both.
///
/// **Invariant**: the draft fits into a log entry. An input is executed only while the draft is below a quarter of the maximum entry
/// size. The input then adds at most three more quarters: one of events and timers, one of answers, and one of commands that are
/// parked until the next batch.
pub(crate) struct Executor {
    service: Arc<dyn AnyService>,
    pub(crate) place: Place,
    pub(crate) builds: Builds,
    pub(crate) watch: RuleWatch,
    state: State,
    draft: Draft,
    /// Commands executed here that may not be applied yet.
    in_flight: HashMap<CommandId, InFlightCommand>,
    random: Box<dyn FnMut() -> u64 + Send>,
    /// Inputs that become dead letters at their next execution. They are kept when the state is replaced, because the draft with
    /// such a dead letter may be lost before it is written.
    poison: VecDeque<PoisonInput>,
    /// Maximum bytes of one event.
    event_limit: u64,
    /// Maximum bytes of the events and timers of one input, and of its answers: a quarter of a log entry.
    input_limit: u64,
    /// Maximum age of an event of a source when it is executed.
    max_age: Option<Duration>,
    /// Delays before the automatic retries of a dead letter: before the first, the second, and so on.
    auto_redrive: Vec<Duration>,
}

/// A command that may not be applied yet.
struct InFlightCommand {
    fingerprint: u64,
    share: Option<Share>,
}

/// An input that failed after it had changed the leader state.
struct PoisonInput {
    /// The [`identity`] of its cause.
    cause: Cause,
    input: pb::Input,
    why: String,
}

/// The next command batch.
#[derive(Default)]
struct Draft {
    time: Timestamp,
    steps: Vec<pb::Step>,
    events: Vec<NewRecord>,
    bytes: usize,
    copy: Option<pb::StateCopy>,
    sources: SourceProgress,
    /// Whether the leader state has been given the log time of this batch.
    is_started: bool,
    /// The id of its first new timer.
    next_timer: u64,
    /// The id of its first new dead letter.
    next_letter: u64,
    /// Idempotency keys of the commands in it.
    commands: Vec<CommandId>,
    /// The answers for which its steps have only markers.
    large_replies: Vec<pb::Answer>,
}

/// An input on its way through the rules.
struct Execution<'a> {
    cause: Cause,
    input: &'a pb::Input,
    /// The idempotency key of the command or of the redrive.
    command_id: Option<CommandId>,
    /// The dead letter that is redriven.
    letter: Option<&'a pb::DeadLetter>,
    trace: Option<TraceContext>,
}

impl Execution<'_> {
    /// The command that gets the reply of the service: this one, or the one that is redriven. The redrive itself is answered with
    /// its own result, not with that reply.
    fn client(&self) -> Option<CommandId> {
        match self.cause {
            Cause::Command(_) => self.command_id,
            _ if let Some(sender) = &self.input.sender => CommandId::from_bytes(&sender.command_id),
            _ => CommandId::from_bytes(&self.letter?.client.as_ref()?.command_id),
        }
    }

    fn origin(&self) -> Origin<'_> {
        let principal = match &self.cause {
            Cause::Command(command) => Some(&command.principal),
            _ if let Some(sender) = &self.input.sender => Some(&sender.principal),
            _ => self.letter.and_then(|letter| letter.client.as_ref()).map(|client| &client.principal),
        };

        match (principal, &self.input.source) {
            (Some(name), _) => Origin::Client { principal: Some(name.as_str()).filter(|name| !name.is_empty()) },
            (None, Some(source)) => Origin::Event(EventPosition::of(source)),
            (None, None) => Origin::Timer,
        }
    }
}

/// Result of executing an input.
#[derive(Debug, PartialEq)]
pub(crate) enum StepResult {
    /// The step of the input is in the draft.
    Added,
    /// The input failed after it had changed the leader state, so that state and the draft are useless. After
    /// [`Executor::replace_state`] the same input becomes a dead letter.
    Poison,
}

/// Why the leader cannot copy its state into the log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("the aggregate {key:?} does not fit into a batch: raise limits.batch")]
    TooLarge { key: String },
    /// This build cannot read the copy that it has made.
    #[error(transparent)]
    Unreadable(#[from] CodecError),
}

impl Executor {
    /// Creates an executor with the state before the first event.
    pub(crate) fn new(
        service: Arc<dyn AnyService>,
        place: Place,
        limits: &Limits,
        random: impl FnMut() -> u64 + Send + 'static,
    ) -> Self {
        Executor {
            place,
            builds: Builds::of(service.info()),
            watch: RuleWatch::default(),
            state: service.new_state(),
            service,
            draft: Draft::default(),
            in_flight: HashMap::new(),
            random: Box::new(random),
            poison: VecDeque::new(),
            event_limit: limits.record_bytes,
            input_limit: limits.batch_bytes / 4,
            max_age: None,
            auto_redrive: Vec::new(),
        }
    }

    /// Sets the maximum age, in log time, of events of sources. Older ones become dead letters.
    pub(crate) fn max_age(mut self, max_age: Option<Duration>) -> Self {
        self.max_age = max_age;
        self
    }

    /// Sets the delays before automatic retries of a dead letter: before the first, the second, and so on.
    pub(crate) fn auto_redrive(mut self, delays: Vec<Duration>) -> Self {
        self.auto_redrive = delays;
        self
    }

    pub(crate) fn service(&self) -> &ServiceInfo {
        self.service.info()
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Continues from another state, and drops the draft.
    pub(crate) fn replace_state(&mut self, state: State) {
        self.state = state;
        self.draft = Draft::default();
        self.in_flight.clear();
    }

    /// Drops the state and the draft.
    pub(crate) fn clear(&mut self) {
        self.replace_state(self.service.new_state());
    }

    /// The fingerprint of a command that may not be applied yet.
    pub(crate) fn fingerprint(&self, id: &CommandId) -> Option<u64> {
        self.in_flight.get(id).map(|command| command.fingerprint)
    }

    /// The commands in the next batch.
    pub(crate) fn draft_commands(&self) -> &[CommandId] {
        &self.draft.commands
    }

    /// Number of commands that may not be applied yet.
    pub(crate) fn commands_in_flight(&self) -> u64 {
        self.in_flight.len() as u64
    }

    /// The commands of one caller (a quota's `Share`) that may not be applied yet.
    pub(crate) fn commands_of(&self, share: Share) -> impl Iterator<Item = &CommandId> {
        self.in_flight.iter().filter(move |(_, command)| command.share == Some(share)).map(|(id, _)| id)
    }

    /// Sets the log time of the next batch if it is still empty: the time of the clock, but not before the last batch.
    pub(crate) fn set_time(&mut self, clock: Timestamp) {
        if self.draft.steps.is_empty() {
            self.draft.time = clock.max(self.state.time());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.draft.steps.is_empty() && self.draft.sources.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.draft.bytes as u64 >= FULL_BYTES.min(self.input_limit) || self.draft.steps.len() >= FULL_INPUTS
    }

    /// Returns the batch and the keys of its commands. The writer adds its term and number.
    pub(crate) fn seal(&mut self, sources: BTreeMap<PartitionId, Range<u64>>) -> (CommandBatch, Vec<CommandId>) {
        if self.draft.steps.is_empty() {
            self.start_batch();
        }

        let draft = take(&mut self.draft);
        let effects = pb::Effects {
            steps: draft.steps,
            state_hash: self.state.exact_hash(),
            end: self.state.end(),
            writer: Some(self.builds.writer(self.state.event_format)),
            copy: draft.copy,
            next_timer: draft.next_timer,
            next_letter: draft.next_letter,
            sources: draft.sources.encode(),
        };

        // Encode an empty draft as no bytes, because a full disk accepts only such a batch. It is needed even then: idempotency keys
        // expire only when a batch is applied.
        let is_empty = effects.steps.is_empty() && effects.copy.is_none() && effects.sources.is_none();
        let effects = if is_empty { Vec::new() } else { effects.encode_to_vec() }.into();
        let batch =
            CommandBatch { time: draft.time, sources, effects, events: draft.events, ..CommandBatch::default() };
        (batch, draft.commands)
    }

    /// Fills the empty draft with the part of a copy of the state that begins at a key. Returns the first key of the next part.
    pub(crate) fn copy_state(&mut self, from: String) -> Result<Option<String>, CopyError> {
        let copy = self.state.copy_from(from, FULL_BYTES.min(self.input_limit) as usize, self.builds.all.state_changes);
        if copy.encoded_len() as u64 > largest_input(self.input_limit) {
            let key = copy.aggregates.first().map_or("", |row| &row.key);
            return Err(CopyError::TooLarge { key: key.to_owned() });
        }

        self.service.apply_copy(&mut self.state, &copy)?;
        Ok(self.draft.copy.insert(copy).until.clone())
    }

    /// Records [`SourceProgress::first_topic`], unless that was done before.
    pub(crate) fn record_first_topic(&mut self, first: pb::FirstTopic) {
        if self.state.sources.first_topic(&first.name).is_none() {
            self.state.sources.set_first_topic(first.clone());
            self.draft.sources.set_first_topic(first);
        }
    }

    /// Records [`SourceProgress::first_event`].
    pub(crate) fn record_first_event(&mut self, source: PartitionId, offset: u64) {
        self.state.sources.set_first_event(source, offset);
        self.draft.sources.set_first_event(source, offset);
    }

    /// Records which states of a source are executed. The batch must also get the cursor of that source.
    pub(crate) fn record_delivered(&mut self, source: PartitionId, delivered: Delivered) {
        if *self.state.sources.delivered(source) != delivered {
            self.draft.bytes += delivered.last_key().map_or(0, str::len);
            self.state.sources.set_delivered(source, delivered.clone());
            self.draft.sources.set_delivered(source, delivered);
        }
    }

    /// Forgets commands that are applied. From then on the replica knows them.
    pub(crate) fn remove_applied(&mut self, commands: &[CommandId]) {
        for command in commands {
            self.in_flight.remove(command);
        }
    }

    fn add_command(&mut self, cause: &pb::CommandCause) -> Option<CommandId> {
        let command_id = CommandId::from_bytes(&cause.id)?;
        self.in_flight.insert(command_id, InFlightCommand { fingerprint: cause.fingerprint, share: Share::of(cause) });
        self.start_batch();
        self.draft.commands.push(command_id);
        Some(command_id)
    }

    /// Prepares the state for the first step of a batch, so that all steps see its log time.
    fn start_batch(&mut self) {
        if !std::mem::replace(&mut self.draft.is_started, true) {
            self.state.set_time(self.draft.time);
            self.draft.next_timer = self.state.next_timer();
            self.draft.next_letter = self.state.next_letter();
        }
    }

    /// Executes a command of a client.
    pub(crate) fn execute_command(&mut self, cause: pb::CommandCause, command: &Bytes) -> StepResult {
        let cause = pb::CommandCause { content: Some(self.content_to_store(command)), ..cause };
        let command_id = self.add_command(&cause);
        let input = pb::Input {
            key: cause.key.clone(),
            command: command.clone(),
            trace: cause.trace.clone(),
            ..pb::Input::default()
        };
        self.execute(Cause::Command(cause), &input, command_id, None)
    }

    /// What the log keeps of a client's command. A small one is stored as it is, because finding its name would cost more.
    fn content_to_store(&self, command: &Bytes) -> Content {
        let info = self.service.info();
        if command.len() <= MAX_STORED_COMMAND && !info.has_private_commands {
            return Content::Input(command.clone());
        }

        let mut name = catch_unwind(AssertUnwindSafe(|| info.decoder.command(command).name)).unwrap_or_default();
        name.truncate(name.floor_char_boundary(MAX_STORED_NAME));
        if info.has_private_commands { Content::Private(name) } else { Content::Large(name) }
    }

    /// Executes the commands that an event of a source is routed to.
    pub(crate) fn execute_routed(&mut self, RoutedEvent { source, inputs, .. }: RoutedEvent) -> StepResult {
        match inputs {
            Ok(inputs) => self.execute_inputs(&source, inputs),
            // Each partition keeps a dead letter: it is not known which of them a later build routes the event to.
            Err(UnroutedEvent { event, kind, why }) => {
                self.add_dead_letter(Cause::Source(source), *event, kind, why, None);
                StepResult::Added
            }
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn execute_event(&mut self, source: &pb::SourceCause, record: &corduroy_log::Record) -> StepResult {
        self.execute_routed(self.router(0, self.watch.clone())(source.clone(), record.clone()))
    }

    /// Executes the commands of one event. Commands for which the draft has no room are parked, and so come first in the
    /// next draft.
    fn execute_inputs(&mut self, source: &pb::SourceCause, inputs: impl IntoIterator<Item = pb::Input>) -> StepResult {
        for input in inputs {
            let cause = Cause::Source(source.clone());
            if self.draft.bytes as u64 >= self.input_limit {
                self.park(cause, input);
            } else if self.execute_or_park(cause, input) == StepResult::Poison {
                return StepResult::Poison;
            }
        }
        StepResult::Added
    }

    /// Executes the command of a timer.
    pub(crate) fn execute_timer(&mut self, timer: &pb::Timer) -> StepResult {
        let input = pb::Input {
            key: timer.key.clone(),
            command: timer.command.clone(),
            source: timer.source.clone(),
            tries: timer.tries,
            trace: timer.trace.clone(),
            ..pb::Input::default()
        };

        match next_occurrence(timer, self.draft.time) {
            Ok(Some(step)) => self.add(step),
            Ok(None) => {}
            Err(why) => {
                let why = format!("it does not repeat: {why}");
                self.add_dead_letter(Cause::Timer(timer.id), input, DeadLetterKind::Fault, why, None);
                return StepResult::Added;
            }
        }

        self.execute_or_park(Cause::Timer(timer.id), input)
    }

    /// Sets and cancels timers, so that the partition has the schedules of this build.
    pub(crate) fn set_schedules(&mut self) {
        if let Some(step) = self.service.set_schedules(&self.state, &self.place, self.draft.time) {
            self.add(step);
        }
    }

    /// Executes the result of an attempt. The same step deletes its timer, so no second result is executed.
    pub(crate) fn end_attempt(&mut self, id: u64, result: AttemptResult) -> StepResult {
        let Some(timer) = self.state.effect(id).cloned() else { return StepResult::Added };
        let cause = Cause::Effect(id);
        let effect = timer.effect.clone().unwrap_or_default();
        let input = pb::Input { key: timer.key.clone(), trace: timer.trace.clone(), ..pb::Input::default() };

        let why = match result {
            AttemptResult::Command(command) if command.len() as u64 <= self.input_limit => {
                // If an earlier result of this effect was poison, use that one, so that it becomes a dead letter. A new result could
                // be poison, too, but would not be recognized if its bytes differ.
                let poison = self.poison.iter().find(|poison| poison.cause == cause).map(|poison| poison.input.clone());
                return self.execute_or_park(cause, poison.unwrap_or(pb::Input { command, ..input }));
            }
            AttemptResult::Retry { pause, why } => {
                let effect = Some(pb::Effect { error: shortened(why), first_timer: stable_id(&timer), ..effect });
                let due = (self.draft.time + pause).0;
                let next = pb::Timer { id: 0, due, tries: timer.tries + 1, effect, ..(*timer).clone() };
                self.add(pb::Step { cause: Some(cause), timers: vec![next], ..pb::Step::default() });
                return StepResult::Added;
            }
            AttemptResult::Command(command) => {
                format!("its result has {} bytes: the limit is {}", command.len(), self.input_limit)
            }
            AttemptResult::DeadLetter(why) => why,
        };

        let why = format!("effect {} has failed: {why}", effect.name);
        self.add_dead_letter(cause, input_of_effect(&timer), DeadLetterKind::Undeliverable, why, None);
        StepResult::Added
    }

    /// Adds a step that has no events, and answers the caller if there is one.
    fn answer_only(&mut self, cause: Cause, command_id: Option<CommandId>, outcome: Result<(), Refusal>) -> StepResult {
        self.add(pb::Step { cause: Some(cause), answers: plain_answer(command_id, outcome), ..pb::Step::default() });
        StepResult::Added
    }

    /// Executes an input, in its trace if it has one. `letter` is the dead letter that it comes from.
    fn execute(
        &mut self,
        cause: Cause,
        input: &pb::Input,
        command_id: Option<CommandId>,
        letter: Option<&pb::DeadLetter>,
    ) -> StepResult {
        let execution = Execution { cause, input, command_id, letter, trace: None };
        let service = self.service.info().name;
        let Some(traced) = Traced::input(format_args!("{service} decide"), "consumer", &input.trace) else {
            return self.decide(execution);
        };
        let result = traced.span.in_scope(|| self.decide(Execution { trace: Some(traced.context), ..execution }));

        match self.draft.steps.last().filter(|_| result == StepResult::Added) {
            Some(pb::Step { dead_letter: None, answers, .. }) => {
                let refusal = answers.iter().find_map(|answer| match &answer.outcome {
                    Some(answer::Outcome::Refusal(refusal)) => Some(refusal.name.as_str()),
                    _ => None,
                });
                traced.set_outcome(refusal.unwrap_or("ok"), false);
            }
            _ => traced.set_outcome("dead-letter", true),
        }
        result
    }

    /// Asks the rules, and adds the step that follows from their decision.
    fn decide(&mut self, execution: Execution<'_>) -> StepResult {
        let Execution { cause, input, .. } = &execution;

        // An event may be routed to several commands, of which only one is poison.
        let poison = self.poison.iter().find(|poison| poison.input == **input && poison.cause == identity(cause));
        if let Some(why) = poison.map(|poison| poison.why.clone()) {
            return self.give_up(execution, DeadLetterKind::Fault, why);
        }

        self.start_batch();
        if let Some(why) = self.expiry_error(cause, input) {
            return self.give_up(execution, DeadLetterKind::Expired, why);
        }

        if let Err(why) = self.watch.begin(RuleInput::Command { key: &input.key, command: &input.command }) {
            return self.give_up(execution, DeadLetterKind::Stuck, why.to_string());
        }
        let mut decision = match self.call_rules(&execution) {
            Ok(decision) => decision,
            // The command does not decode, so its sender has another build. Refuse it, because a dead letter would block the key.
            Err(Unreadable(why)) if matches!(cause, Cause::Command(_)) => {
                return self.answer_only(execution.cause, execution.command_id, Err(Refusal::malformed(why)));
            }
            Err(Unreadable(why)) => return self.give_up(execution, DeadLetterKind::Invalid, why),
        };

        let unstorable = decision.unstorable.take().map(|why| Fault::new(why.to_string()));
        if let Some(Fault { kind, why }) = unstorable.or(decision.outcome.fault.take()) {
            return self.give_up(execution, kind, why);
        }
        match decision.outcome.retry {
            Some(after) => self.postpone(execution, after),
            None => self.add_decision(execution, decision),
        }
    }

    fn call_rules(&mut self, execution: &Execution<'_>) -> Result<Decision, Unreadable> {
        let pb::Input { key, command, tries, .. } = execution.input;
        let origin = execution.origin();

        let context = DecisionContext {
            state: &self.state,
            place: &self.place,
            now: self.draft.time,
            random: &mut *self.random,
            command_id: execution.client(),
        };
        self.service.decide(context, EncodedInput { key, command, origin, tries: *tries })
    }

    /// Stores the input as a dead letter.
    fn give_up(&mut self, execution: Execution<'_>, kind: DeadLetterKind, why: String) -> StepResult {
        self.add_dead_letter(execution.cause, execution.input.clone(), kind, why, execution.letter);
        StepResult::Added
    }

    /// Sets a timer that executes the input again.
    fn postpone(&mut self, execution: Execution<'_>, after: Duration) -> StepResult {
        if matches!(execution.cause, Cause::Redrive(_)) {
            // Inputs that wait behind the dead letter would overtake it, and the caller would get no answer.
            let why = format!("not possible yet: redrive it again in {after:?} or later");
            return self.give_up(execution, DeadLetterKind::Exhausted, why);
        }
        if execution.input.tries + 1 >= MAX_ATTEMPTS {
            let why = format!("not possible in {MAX_ATTEMPTS} attempts");
            return self.give_up(execution, DeadLetterKind::Exhausted, why);
        }

        let timer = retry_timer(execution.input, self.draft.time, after);
        self.add(pb::Step { cause: Some(execution.cause), timers: vec![timer], ..pb::Step::default() });
        StepResult::Added
    }

    /// Applies a decision to the leader state, and adds it to the draft.
    fn add_decision(&mut self, execution: Execution<'_>, decision: Decision) -> StepResult {
        let Decision { events, mut outcome, refusal, .. } = decision;
        let mut records = events.to_records();
        let event_count = records.len();
        records.extend(outcome.messages.iter().map(|message| message.to_record(&execution.input.key)));
        let dead_letters = take(&mut outcome.dead_letters).into_iter().map(|letter| self.with_retry_time(letter));
        let mut step = pb::Step {
            timers: take(&mut outcome.timers),
            cancelled: take(&mut outcome.cancelled),
            follows_from: outcome.follows_from.take(),
            dead_letters: dead_letters.collect(),
            ..pb::Step::default()
        };

        let largest = records.iter().map(size_of_event).max().unwrap_or_default();
        let total = step.encoded_len() as u64 + records.iter().map(size_of_event).sum::<u64>();
        if largest > self.event_limit || total > self.input_limit {
            return self.refuse_as_too_large(execution, largest, total);
        }

        // Pass the trace context on to events and timers only if it fits. Otherwise the trace ends here.
        let added = trace::STORED_BYTES * (records.len() + step.timers.len()) as u64;
        let has_room = largest + trace::STORED_BYTES <= self.event_limit && total + added <= self.input_limit;
        if let Some(trace) = execution.trace.filter(|_| has_room) {
            records.iter_mut().for_each(|record| record.headers.push(trace.to_header()));
            let single = step.timers.iter_mut().filter(|timer| timer.schedule.is_empty());
            single.for_each(|timer| timer.trace = trace.for_timer());
            self.draft.bytes += added as usize;
        }

        // Apply the events first, because answers may be computed from the new state. A failure leaves some of them in it.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| events.apply_to(&mut self.state))) {
            let why = format!("cannot apply an event: {}", panic_message(&*panic));
            return self.mark_as_poison(&execution.cause, execution.input, why);
        }
        let event_format = outcome.event_format;
        match self.add_answers(&execution, outcome, refusal, &mut step) {
            Ok(replies) => records.extend(replies),
            Err(why) => return self.mark_as_poison(&execution.cause, execution.input, why.to_string()),
        }

        self.state.event_format = self.state.event_format.max(event_format);
        self.state.skip_messages(records.len() - event_count);
        step.cause = Some(execution.cause);
        self.add_with_records(step, records);
        StepResult::Added
    }

    /// Adds a step with its events and messages, which must already be in the leader state.
    fn add_with_records(&mut self, step: pb::Step, mut records: Vec<NewRecord>) {
        let events = records.len() as u32;
        self.draft.bytes += records.iter().map(|record| size_of_event(record) as usize + RECORD_BYTES).sum::<usize>();
        self.draft.events.append(&mut records);
        self.add(pb::Step { events, ..step });
    }

    /// Ends an input whose decision does not fit into a batch. `largest` is the size of its largest event, `total` that of the step.
    fn refuse_as_too_large(&mut self, execution: Execution<'_>, largest: u64, total: u64) -> StepResult {
        let why = format!(
            "{total} bytes of events and timers, {largest} in one event: the limits are {} and {}",
            self.input_limit, self.event_limit
        );
        if !matches!(execution.cause, Cause::Command(_)) {
            return self.give_up(execution, DeadLetterKind::Fault, why);
        }

        // The client can send less. A dead letter would block the key, and could never be retried.
        let refusal = Refusal::new("too-large", format!("the command causes {why}"));
        self.answer_only(execution.cause, execution.command_id, Err(refusal))
    }

    /// Adds a step. Its events must already be in the draft.
    fn add(&mut self, mut step: pb::Step) {
        self.start_batch();
        if let Some(Cause::Parked(key)) = &step.cause {
            step.parked_by = self.state.first_parked(key).and_then(|input| input.parked_by);
        }
        if let Some(Cause::Effect(id) | Cause::Cancel(pb::Cancel { timer: id, .. })) = &step.cause {
            let effect = self.state.effect(*id).and_then(|timer| timer.effect.as_ref());
            step.first_timer = effect.map_or(0, |effect| effect.first_timer);
        }
        if let Some(input) = &mut step.parks {
            input.parked_by = Some(pb::StepRef { time: self.draft.time.0, number: self.draft.steps.len() as u32 });
        }

        self.state.apply_step(&step);
        self.draft.bytes += step.encoded_len() + STEP_BYTES;
        self.draft.steps.push(step);
    }
}

fn size_of_event(record: &NewRecord) -> u64 {
    let header = if is_message(&record.headers) { MESSAGE_HEADER_BYTES } else { 0 };
    (record.value.len() + record.key.as_ref().map_or(0, Bytes::len) + header) as u64
}

/// An answer without a reply of the service, if a caller waits for one.
fn plain_answer(command_id: Option<CommandId>, outcome: Result<(), Refusal>) -> Vec<pb::Answer> {
    let outcome = match outcome {
        Ok(()) => answer::Outcome::Reply(Bytes::new()),
        Err(refusal) => answer::Outcome::Refusal(refusal.0),
    };
    Vec::from_iter(command_id.map(|id| pb::Answer { id: id.to_bytes(), outcome: Some(outcome), positions: Vec::new() }))
}

/// Bytes of the largest aggregate that can be copied to the other replicas after a migration.
pub(crate) fn aggregate_limit(limits: &Limits) -> u64 {
    largest_input(limits.batch_bytes / 4)
}

/// Bytes of the largest input that can be parked or become a dead letter. `quarter` is a quarter of the maximum size of a log entry.
fn largest_input(quarter: u64) -> u64 {
    3 * quarter
}

/// An effect as its dead letter stores it.
fn input_of_effect(timer: &pb::Timer) -> pb::Input {
    pb::Input {
        key: timer.key.clone(),
        command: timer.command.clone(),
        tries: timer.tries,
        effect: timer.effect.clone(),
        trace: timer.trace.clone(),
        ..pb::Input::default()
    }
}

/// The timer that executes an input again after a delay.
pub(crate) fn retry_timer(input: &pb::Input, now: Timestamp, after: Duration) -> pb::Timer {
    pb::Timer {
        due: (now + after).0,
        key: input.key.clone(),
        command: input.command.clone(),
        tries: input.tries + 1,
        source: input.source.clone(),
        trace: input.trace.clone(),
        ..pb::Timer::default()
    }
}

#[cfg(test)]
mod tests;
