//! The state of a run, and the events that change it. They hold the values of the workflow as [`Payload`]s, without their types.
use corduroy::{CodecError, Payload, Refusal, Storable, Timestamp, service::CommandId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of steps of a run, without its compensations. Each input replays all of them.
pub(crate) const MAX_STEPS: usize = 200;
/// Maximum bytes of each part of the [`Size`] of a run. Each event encodes all of them again.
pub(crate) const MAX_BYTES: usize = 256 << 10;
/// Characters of a value in a description, at most.
const MAX_SHOWN: usize = 200;

/// The state of one run of a workflow.
///
/// **Invariant**: compensations follow all other steps. A run that has ended has no signals, and has steps only if it was terminated.
/// None of these is pending.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
// Without the trait `Deserialize`, so that it can have its own `Storable`.
#[serde(remote = "Self")]
pub struct Run {
    pub(crate) version: u32,
    pub(crate) started: Timestamp,
    pub(crate) updated: Timestamp,
    pub(crate) input: Payload,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) steps: Vec<StepRecord>,
    /// The signals that no step has taken yet, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) signals: Vec<Signal>,
    /// Number of results, signals and cancellations so far. Each gets this as its *order*, which decides races.
    pub(crate) arrivals: usize,
    /// The commands and effects that an operator has given up while they were under way, by number. They stay after the end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) given_up: Vec<usize>,
    /// The command that waits for the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waiter: Option<CommandId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cancellation: Option<Cancellation>,
    /// Why the run is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<End>,
}

/// The bytes of the values of a run, without its compensations. Each part has a limit of its own, so that a client cannot use up the
/// room for a result that a compensation needs.
#[derive(Default)]
pub(crate) struct Size {
    /// The input and all signals.
    pub received: usize,
    /// The commands and effects.
    pub calls: usize,
    /// Their results.
    pub results: usize,
}

/// A step that has begun.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StepRecord {
    pub action: Action,
    #[serde(default, skip_serializing_if = "Role::is_normal")]
    pub role: Role,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<StepResult>,
}

/// How and when a step has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StepResult {
    /// See [`Run::arrivals`]. A signal keeps the order of its arrival, also if a step takes it later.
    pub order: usize,
    pub time: Timestamp,
    pub outcome: Outcome,
}

/// A signal that waits for a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Signal {
    /// See [`Run::arrivals`].
    pub order: usize,
    pub value: Payload,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cancellation {
    /// See [`Run::arrivals`]. The function sees no later result.
    pub order: usize,
    pub reason: String,
}

/// How a run has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum End {
    Completed(Payload),
    Failed(Refusal),
    Cancelled(String),
    Terminated(String),
}

/// What a step does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// Sends a command, and waits for the reply.
    Command {
        /// Name of the service.
        service: String,
        /// Key of the aggregate.
        key: String,
        /// The command.
        command: Payload,
    },
    /// Calls the outside.
    Effect {
        /// [`WorkflowEffect::NAME`](crate::WorkflowEffect::NAME).
        name: String,
        /// The effect.
        data: Payload,
    },
    /// Waits for a time.
    Sleep {
        /// The log time at which it ends.
        until: Timestamp,
    },
    /// Waits for a signal.
    Signal,
}

/// What a step means for compensations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It needs no compensation.
    #[default]
    Normal,
    /// It has a compensation.
    Undoable,
    /// It cannot be undone: see [`Call::pivot`](crate::Call::pivot).
    Pivot,
    /// It undoes an earlier step.
    Compensation,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome {
    /// The reply, the output or the signal. Null for a sleep and for a compensation.
    Done(Payload),
    /// The service or the outside has refused.
    Refused(Refusal),
    /// An operator has ended the step, for this reason. The function gets the refusal `skipped`.
    Skipped(String),
    /// It is a sleep or a wait for a signal, and the run no longer waits for it.
    Abandoned,
    /// It has succeeded, but its result has this many bytes, which do not fit into the run.
    TooLarge(usize),
}

/// Identifies a step among those of all runs with one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepId {
    /// The log time at which the run has started.
    pub(crate) run: Timestamp,
    /// Number of the step, from 1.
    pub(crate) step: usize,
}

/// What has happened to a run. Other services can read these events with `on.events::<Runs<W>>`. Steps are numbered from 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Event {
    /// The run has started with this input, and keeps this version.
    Started { version: u32, input: Payload },
    /// This command waits for the result. `None`: it has got its reply.
    Awaited { by: Option<CommandId> },
    /// A step has begun.
    StepBegan { step: usize, action: Action, role: Role },
    /// A step has ended.
    StepEnded { step: usize, outcome: Outcome },
    /// A signal has arrived. It waits until a step takes it.
    SignalReceived { signal: Payload },
    /// The run is to be cancelled, after its compensations.
    CancelRequested { reason: String },
    /// The run cannot go on with this build, or one of its compensations was refused.
    Stopped { error: String },
    /// A stopped run goes on.
    Resumed,
    /// The function has returned this [output](crate::Workflow::Output).
    Completed { output: Payload },
    /// The function has returned this refusal, and the compensations are done.
    Failed { error: Refusal },
    /// The run was cancelled, and the compensations are done.
    Cancelled { reason: String },
    /// An operator has ended the run without compensations.
    Terminated { reason: String },
    /// The time of [`Workflow::KEEP`](crate::Workflow::KEEP) has passed.
    Deleted,
}

/// How far a run is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "RunStatus")]
pub enum Status {
    /// It waits for a step.
    Running,
    /// It undoes steps, usually after a failure or a cancellation.
    Compensating,
    /// It cannot go on without an operator, and has a dead letter.
    Stopped,
    /// Its function has returned an output.
    Completed,
    /// Its function has returned a refusal.
    Failed,
    /// It was cancelled.
    Cancelled,
    /// It was ended without compensations.
    Terminated,
}

impl Status {
    pub(crate) const ALL: [Status; 7] = [
        Status::Running,
        Status::Compensating,
        Status::Stopped,
        Status::Completed,
        Status::Failed,
        Status::Cancelled,
        Status::Terminated,
    ];

    /// The name in the API, and in the index `status`.
    pub fn name(self) -> &'static str {
        match self {
            Status::Running => "running",
            Status::Compensating => "compensating",
            Status::Stopped => "stopped",
            Status::Completed => "completed",
            Status::Failed => "failed",
            Status::Cancelled => "cancelled",
            Status::Terminated => "terminated",
        }
    }
}

impl Run {
    /// How far the run is.
    pub fn status(&self) -> Status {
        let is_compensating = self.steps.last().is_some_and(|step| step.role == Role::Compensation);
        match &self.end {
            Some(End::Completed(_)) => Status::Completed,
            Some(End::Failed(_)) => Status::Failed,
            Some(End::Cancelled(_)) => Status::Cancelled,
            Some(End::Terminated(_)) => Status::Terminated,
            None if self.error.is_some() => Status::Stopped,
            None if is_compensating || self.cancellation.is_some() => Status::Compensating,
            None => Status::Running,
        }
    }

    /// What the run was started with.
    pub fn input(&self) -> &Payload {
        &self.input
    }

    /// The steps that have begun and not ended.
    pub fn waits_for(&self) -> impl Iterator<Item = &Action> {
        self.pending().map(|(_, record)| &record.action)
    }

    /// Those steps, with their numbers.
    pub(crate) fn pending(&self) -> impl Iterator<Item = (usize, &StepRecord)> {
        (1..).zip(&self.steps).filter(|(_, record)| record.result.is_none())
    }

    /// The step with this number, from 1.
    pub(crate) fn step(&self, number: usize) -> Option<&StepRecord> {
        self.steps.get(number.checked_sub(1)?)
    }

    pub(crate) fn id_of(&self, step: usize) -> StepId {
        StepId { run: self.started, step }
    }

    /// Whether a step belongs to this run, and has not ended.
    pub(crate) fn is_pending(&self, id: StepId) -> bool {
        id.run == self.started && self.step(id.step).is_some_and(|record| record.result.is_none())
    }

    pub(crate) fn size(&self) -> Size {
        let values = self.signals.iter().map(|signal| &signal.value).chain([&self.input]);
        let mut size = Size { received: values.map(|value| value.as_json().len()).sum(), ..Size::default() };

        for record in self.steps.iter().filter(|record| record.role != Role::Compensation) {
            size.calls += record.action.bytes();
            let part = if record.action == Action::Signal { &mut size.received } else { &mut size.results };
            *part += record.outcome().map_or(0, Outcome::bytes);
        }
        size
    }

    fn next_order(&mut self) -> usize {
        self.arrivals += 1;
        self.arrivals
    }

    /// Applies an event with its log time.
    pub(crate) fn apply(&mut self, event: &Event, time: Timestamp) {
        self.updated = time;
        match event.clone() {
            Event::Started { version, input } => {
                *self = Run { version, started: time, updated: time, input, ..Run::default() };
            }
            Event::Awaited { by } => self.waiter = by,
            Event::StepBegan { action, role, .. } => self.steps.push(StepRecord { action, role, result: None }),
            Event::StepEnded { step, outcome } => self.end_step(step, outcome, time),
            Event::SignalReceived { signal } => {
                let order = self.next_order();
                self.signals.push(Signal { order, value: signal });
            }
            Event::CancelRequested { reason } => {
                self.cancellation = Some(Cancellation { order: self.next_order(), reason });
            }
            Event::Stopped { error } => self.error = Some(error),
            Event::Resumed => self.error = None,
            Event::Completed { output } => self.finish(End::Completed(output)),
            Event::Failed { error } => self.finish(End::Failed(error)),
            Event::Cancelled { reason } => self.finish(End::Cancelled(reason)),
            Event::Terminated { reason } => self.terminate(reason, time),
            Event::Deleted => {}
        }
    }

    /// A refused compensation can end a second time, when it is skipped.
    fn end_step(&mut self, step: usize, outcome: Outcome, time: Timestamp) {
        let record = &self.steps[step - 1];
        if record.result.is_none() && !record.action.is_wait() && matches!(outcome, Outcome::Skipped(_)) {
            self.given_up.push(step);
        }

        let takes_signal = record.action == Action::Signal && matches!(outcome, Outcome::Done(_));
        let order = if takes_signal { self.signals.remove(0).order } else { self.next_order() };
        self.steps[step - 1].result = Some(StepResult { order, time, outcome });
    }

    /// Keeps the steps, because an operator must undo them by hand.
    fn terminate(&mut self, reason: String, time: Timestamp) {
        for step in Vec::from_iter(self.pending().map(|(step, _)| step)) {
            self.end_step(step, Outcome::Skipped(reason.clone()), time);
        }

        let steps = std::mem::take(&mut self.steps);
        self.finish(End::Terminated(reason));
        self.steps = steps;
    }

    /// Drops all that only an open run needs. The events still have it.
    fn finish(&mut self, end: End) {
        let Run { version, started, updated, input, given_up, .. } = std::mem::take(self);
        *self = Run { version, started, updated, input, given_up, end: Some(end), ..Run::default() };
    }
}

/// The default would decode and encode each new state once more, to check that it is unchanged.
impl Storable for Run {
    const IS_LOSSLESS: bool = true;

    fn to_stored(&self) -> Result<Vec<u8>, CodecError> {
        serde_json::to_vec(self).map_err(CodecError::new)
    }

    fn from_stored(bytes: &[u8]) -> Result<Self, CodecError> {
        Run::deserialize(&mut serde_json::Deserializer::from_slice(bytes)).map_err(CodecError::new)
    }
}

impl Serialize for Run {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Run::serialize(self, to)
    }
}

impl StepRecord {
    pub(crate) fn outcome(&self) -> Option<&Outcome> {
        self.result.as_ref().map(|result| &result.outcome)
    }

    /// Whether the step has taken effect, or still may.
    pub(crate) fn may_have_acted(&self) -> bool {
        matches!(self.outcome(), None | Some(Outcome::Done(_) | Outcome::TooLarge(_)))
    }
}

impl Outcome {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Outcome::Done(value) => value.as_json().len(),
            Outcome::Refused(refusal) => refusal.detail().len(),
            Outcome::Skipped(_) | Outcome::Abandoned | Outcome::TooLarge(_) => 0,
        }
    }
}

impl Action {
    /// Whether it only waits, and so can be abandoned. Commands and effects cannot be taken back.
    pub(crate) fn is_wait(&self) -> bool {
        matches!(self, Action::Sleep { .. } | Action::Signal)
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Action::Command { key, command, .. } => key.len() + command.as_json().len(),
            Action::Effect { data, .. } => data.as_json().len(),
            Action::Sleep { .. } | Action::Signal => 0,
        }
    }
}

impl Role {
    fn is_normal(&self) -> bool {
        *self == Role::Normal
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Command { service, key, command } => write!(f, "command {} to {service}/{key}", excerpt(command)),
            Action::Effect { name, data } => write!(f, "effect {name} {}", excerpt(data)),
            Action::Sleep { until } => write!(f, "sleep until {}", corduroy::http::time::show(until.0)),
            Action::Signal => f.write_str("signal"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done(value) if *value == Payload::default() => f.write_str("done"),
            Outcome::Done(value) => write!(f, "done: {}", excerpt(value)),
            Outcome::Refused(refusal) => write!(f, "refused: {refusal}"),
            Outcome::Skipped(reason) => write!(f, "skipped: {reason}"),
            Outcome::Abandoned => f.write_str("abandoned"),
            Outcome::TooLarge(bytes) => write!(f, "done, with a result of {bytes} bytes that is too large"),
        }
    }
}

fn excerpt(value: &Payload) -> String {
    shorten(value.as_json(), MAX_SHOWN)
}

/// Cuts a text after this many characters.
pub(crate) fn shorten(text: &str, length: usize) -> String {
    text.char_indices().nth(length).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

impl StepId {
    /// The tag of a command that the step sends.
    pub(crate) fn to_tag(self) -> String {
        format!("{}/{}", self.run.0, self.step)
    }

    pub(crate) fn from_tag(tag: &str) -> Option<Self> {
        let (run, step) = tag.split_once('/')?;
        Some(StepId { run: Timestamp(run.parse().ok()?), step: step.parse().ok()? })
    }
}
