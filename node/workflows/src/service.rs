//! [`Runs`], the service whose aggregates are the runs of one workflow. Each command records its input, and then replays the run.
use crate::{
    Workflow,
    context::{Begin, replay},
    replay::{Changes, ReplayError, describe},
    run::{Action, End, Event, MAX_BYTES, Outcome, Role, Run, Status, StepId},
};
use corduroy::{
    At, CodecError, Contract, Decide, Head, IndexKey, Input, Origin, Payload, Refusal, Service, Sources, Storable,
    service::{DeadLetterKind, NewDeadLetter},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, marker::PhantomData};

/// Name of the index of runs by [`Status::name`].
pub(crate) const STATUS_INDEX: &str = "status";
/// Maximum number of signals that wait for a step.
const MAX_SIGNALS: usize = 100;
/// Maximum bytes of the reason for a cancellation, a termination or a skip.
const MAX_REASON: usize = 1000;

/// The service that stores the runs of the workflow `W`. Use it wherever a service is named: for sources, [`Caller`](corduroy::Caller)s
/// and simulations. Its index `status` finds runs by [`Status::name`].
pub struct Runs<W>(PhantomData<fn() -> W>);

/// A command for a run, with the input `I` and the signal `S` of its workflow. The reply is the [`Progress`] of the run.
///
/// A command for a key without a run is refused as `not-found`, and one for a run that has ended as `run-ended`. From an event, the
/// first becomes a dead letter, and the second is dropped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command<I, S> {
    /// Starts the run, unless its key has one. A client that sends another input than before is refused as `run-exists`.
    Start(I),
    /// As `Start`, but a new run replies only when it ends, stops, sleeps or waits for a signal.
    StartAndWait(I),
    /// Gives the run a signal. Up to 100 can wait for a step; more are refused as `too-many-signals`.
    Signal(S),
    /// Ends the run after its compensations, for this reason. Refused as `too-late` once a [pivot](crate::Call::pivot) has begun,
    /// or the function has returned an output.
    Cancel(String),
    /// Ends the run at once and without compensations, for this reason.
    Terminate(String),
    /// Ends a step as if it was refused. A sleep ends as usual, and a compensation counts as done.
    Skip {
        /// Number of the step, from 1.
        step: usize,
        /// Why, for people.
        reason: String,
    },
    /// Replays a stopped run, and sends a refused compensation again. Refused as `run-stopped` if it still cannot go on.
    Resume,
    #[doc(hidden)]
    StepEnded { id: StepId, outcome: Outcome },
    #[doc(hidden)]
    Delete,
}

/// How far a run is, for its caller. In JSON it has `status`, and `result` once the run has ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "status", content = "result", rename_all = "lowercase")]
pub enum Progress<O> {
    /// It has not ended.
    #[default]
    Running,
    /// Its function has returned this output.
    Completed(O),
    /// Its function has returned this refusal. Or the run was `cancelled` or `terminated`, which is then the name of the refusal.
    Failed(#[schemars(with = "serde_json::Map<String, serde_json::Value>")] Refusal),
}

impl Run {
    /// How far the run is. `O` is the [output](Workflow::Output) of its workflow.
    ///
    /// # Errors
    /// The stored output is no `O`.
    pub fn progress<O: Storable>(&self) -> Result<Progress<O>, CodecError> {
        Ok(match &self.end {
            None => Progress::Running,
            Some(End::Completed(output)) => Progress::Completed(output.decode()?),
            Some(End::Failed(refusal)) => Progress::Failed(refusal.clone()),
            Some(End::Cancelled(reason)) => Progress::Failed(Refusal::new("cancelled", reason)),
            Some(End::Terminated(reason)) => Progress::Failed(Refusal::new("terminated", reason)),
        })
    }
}

/// The sources that only a workflow has.
pub trait WorkflowSources {
    /// Lets the workflow [send commands](crate::Context::send) to the service `C`. If another program runs `C`, that program must call
    /// [`Builder::accept_commands`](corduroy::Builder::accept_commands).
    fn calls<C: Contract>(&mut self);
}

impl<W: Workflow> WorkflowSources for Sources<Runs<W>> {
    fn calls<C: Contract>(&mut self) {
        self.replies::<C>(|reply, to| {
            let outcome = match reply.result {
                Ok(value) => Payload::of(&value).map(Outcome::Done),
                Err(refusal) => Ok(Outcome::Refused(refusal)),
            };
            match (StepId::from_tag(&reply.tag), outcome) {
                (Some(id), Ok(outcome)) => to.send(reply.key, Command::StepEnded { id, outcome }),
                (None, _) => to.invalid(format!("the tag {:?} names no step", reply.tag)),
                (_, Err(why)) => to.invalid(why.to_string()),
            }
        });
    }
}

impl<W> Default for Runs<W> {
    fn default() -> Self {
        Runs(PhantomData)
    }
}

impl<W: Workflow> fmt::Debug for Runs<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Runs").field(&W::NAME).finish()
    }
}

impl<W: Workflow> Contract for Runs<W> {
    const NAME: &'static str = W::NAME;
    type Command = Command<W::Input, W::Signal>;
    type Event = Event;
    type State = Run;
    type Reply = Progress<W::Output>;
}

impl<W: Workflow> Service for Runs<W> {
    const PARTITIONS: u32 = W::PARTITIONS;
    /// A stopped run still records the results of its steps.
    const PARKS: bool = false;
    const INDEXES: &'static [&'static str] = &[STATUS_INDEX];
    /// Only so that the nodes announce their versions. No decision calls `use_format`, which would rule out a rollback.
    const EVENT_FORMAT: u32 = W::VERSION;
    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let found = head.get(input.key);
        let exists = found.is_some();
        let mut decision = Decision { run: found.unwrap_or_default(), cx };

        match input.command {
            Command::Start(input) | Command::StartAndWait(input) if exists => decision.start_again(input),
            Command::Start(input) => decision.start(input, false),
            Command::StartAndWait(input) => decision.start(input, true),
            Command::StepEnded { id, outcome } => decision.end_step(*id, outcome.clone()),
            Command::Resume if decision.run.status() != Status::Stopped && !decision.has_client() => Ok(()),
            _ if !exists => Err(Refusal::not_found(format!("{} has no run {:?}", W::NAME, input.key))),
            Command::Delete => decision.delete(),
            _ if decision.run.end.is_some() => decision.refuse_as_ended(),
            Command::Signal(signal) => decision.signal(signal),
            Command::Cancel(reason) => decision.cancel(reason),
            Command::Terminate(reason) => decision.terminate(reason),
            Command::Skip { step, reason } => decision.skip(*step, reason),
            Command::Resume => decision.resume(),
        }?;
        decision.reply()
    }

    fn evolve(run: &mut Option<Run>, _key: &str, event: &Event, at: At) {
        match event {
            Event::Deleted => *run = None,
            event => run.get_or_insert_default().apply(event, at.time),
        }
    }

    fn index(_key: &str, run: &Run) -> Vec<IndexKey> {
        vec![IndexKey::new(STATUS_INDEX, run.status().name())]
    }

    fn sources(&self, on: &mut Sources<Self>) {
        W::sources(on);
    }

    /// A run that is stopped already is not the fault of this build.
    fn check_state(key: &str, run: &Run) -> Result<(), CodecError> {
        match run.status() {
            Status::Running | Status::Compensating => {
                replay::<W>(key, run, run.updated, false).map(drop).map_err(CodecError::new)
            }
            Status::Stopped => Ok(()),
            _ => run.progress::<W::Output>().map(drop).map_err(|why| why.context("cannot read its output")),
        }
    }
}

/// The decision on one command.
struct Decision<'c, 'a, W: Workflow> {
    /// With the events of this decision so far.
    run: Run,
    cx: &'c mut Decide<'a, Runs<W>>,
}

/// The commands.
impl<W: Workflow> Decision<'_, '_, W> {
    fn start(&mut self, input: &W::Input, waits: bool) -> Result<(), Refusal> {
        if self.cx.key().is_empty() {
            return Err(Refusal::rule("key", "the key of the run is empty"));
        }
        let input = self.payload_of("input", input)?;

        // During a rolling update, a node with the earlier build may lead next.
        let version = self.cx.place().event_format.map_or(W::VERSION, |common| common.clamp(1, W::VERSION));
        self.emit(Event::Started { version, input });
        self.advance();

        if waits && is_busy(&self.run) && self.has_client() {
            let by = self.cx.defer();
            self.emit(Event::Awaited { by });
        }
        Ok(())
    }

    fn start_again(&mut self, input: &W::Input) -> Result<(), Refusal> {
        if self.has_client() && !has_input::<W>(&self.run, input) {
            let key = self.cx.key();
            return Err(Refusal::new("run-exists", format!("the run {key:?} was started with another input")));
        }
        Ok(())
    }

    fn end_step(&mut self, id: StepId, outcome: Outcome) -> Result<(), Refusal> {
        if !self.run.is_pending(id) {
            let is_given_up = id.run == self.run.started && self.run.given_up.contains(&id.step);
            if is_given_up && matches!(outcome, Outcome::Done(_)) {
                let remedy = "Nothing undoes it: do that by hand, and discard this dead letter";
                self.cx.fault(format!("step {} has succeeded after an operator had given it up. {remedy}", id.step));
            }
            return Ok(());
        }

        let is_compensation = self.run.step(id.step).is_some_and(|record| record.role == Role::Compensation);
        let bytes = outcome.bytes();
        let outcome = match outcome {
            Outcome::Done(_) if is_compensation => Outcome::Done(Payload::default()),
            Outcome::Done(_) if self.run.size().results + bytes > MAX_BYTES => Outcome::TooLarge(bytes),
            outcome => outcome,
        };
        self.emit(Event::StepEnded { step: id.step, outcome });
        self.advance();
        Ok(())
    }

    fn signal(&mut self, signal: &W::Signal) -> Result<(), Refusal> {
        if self.run.signals.len() >= MAX_SIGNALS {
            return Err(Refusal::new(
                "too-many-signals",
                format!("the run has not taken its last {MAX_SIGNALS} signals"),
            ));
        }

        let signal = self.payload_of("signal", signal)?;
        self.emit(Event::SignalReceived { signal });
        self.advance();
        Ok(())
    }

    fn cancel(&mut self, reason: &str) -> Result<(), Refusal> {
        let reason = checked_reason(reason)?;
        if self.run.cancellation.is_some() {
            return Ok(());
        }
        let pivot =
            (1..).zip(&self.run.steps).find(|(_, record)| record.role == Role::Pivot && record.may_have_acted());
        if let Some((step, record)) = pivot {
            return Err(self.too_late(format!("step {step}, `{}`, cannot be undone", record.action)));
        }

        self.emit(Event::CancelRequested { reason });
        match self.replay(false) {
            Ok(changes) if changes.has_output => return Err(self.too_late("its function has returned".into())),
            Ok(changes) => self.apply(changes),
            Err(error) => self.stop(&error),
        }
        Ok(())
    }

    fn terminate(&mut self, reason: &str) -> Result<(), Refusal> {
        let reason = checked_reason(reason)?;
        self.emit(Event::Terminated { reason });
        Ok(())
    }

    fn skip(&mut self, step: usize, reason: &str) -> Result<(), Refusal> {
        let reason = checked_reason(reason)?;
        let count = self.run.steps.len();
        let record = self.run.step(step).ok_or_else(|| Refusal::rule("step", format!("the run has {count} steps")))?;

        let is_open_compensation = step == count && record.role == Role::Compensation;
        match record.outcome() {
            None if record.action == Action::Signal => {
                return Err(Refusal::rule("step", "it waits for a signal: send one, or cancel the run"));
            }
            None => {}
            Some(Outcome::Refused(_)) if is_open_compensation => {}
            Some(outcome) => {
                let action = describe(&record.action, record.role);
                return Err(Refusal::rule("step", format!("`{action}` has ended already: {outcome}")));
            }
        }

        self.emit(Event::StepEnded { step, outcome: Outcome::Skipped(reason) });
        self.advance();
        Ok(())
    }

    /// If a dead letter has sent the command, the refusal keeps that letter.
    fn resume(&mut self) -> Result<(), Refusal> {
        let changes = self.replay(true).map_err(|error| Refusal::new("run-stopped", error.to_string()))?;
        self.apply(changes);
        Ok(())
    }

    fn delete(&mut self) -> Result<(), Refusal> {
        if self.run.end.is_some() {
            self.emit(Event::Deleted);
        }
        Ok(())
    }

    fn refuse_as_ended(&mut self) -> Result<(), Refusal> {
        self.cx.ignore();
        let status = self.run.status().name();
        Err(Refusal::new("run-ended", format!("the run {:?} has ended: it is {status}", self.cx.key()))
            .text("state", status))
    }

    fn too_late(&mut self, why: String) -> Refusal {
        self.cx.ignore();
        Refusal::new("too-late", format!("the run cannot be cancelled: {why}"))
    }

    fn has_client(&self) -> bool {
        matches!(self.cx.origin(), Origin::Client { .. })
    }

    fn payload_of(&self, path: &str, value: &impl Storable) -> Result<Payload, Refusal> {
        let payload = Payload::of(value).map_err(|why| Refusal::rule(path, why.to_string()))?;
        let bytes = payload.as_json().len();
        let room = MAX_BYTES.saturating_sub(self.run.size().received);
        if bytes > room {
            return Err(Refusal::new(
                "too-large",
                format!("the {path} has {bytes} bytes, but the run has room for {room}"),
            ));
        }
        Ok(payload)
    }
}

/// The replay, and what follows from its events.
impl<W: Workflow> Decision<'_, '_, W> {
    fn replay(&self, retries: bool) -> Result<Changes, ReplayError> {
        let changes = replay::<W>(self.cx.key(), &self.run, self.cx.now(), retries)?;
        for (&step, request) in &changes.requests {
            if let Action::Command { service, .. } = &request.action
                && !self.cx.can_send_to(service)
            {
                return Err(ReplayError::Undeclared { step, service: service.clone() });
            }
        }
        Ok(changes)
    }

    /// Lets the run go on as far as it can.
    fn advance(&mut self) {
        match self.replay(false) {
            Ok(changes) => self.apply(changes),
            Err(error) => self.stop(&error),
        }
    }

    fn apply(&mut self, Changes { events, requests, .. }: Changes) {
        if self.run.error.is_some() {
            self.emit(Event::Resumed);
        }

        for event in events {
            let began = if let Event::StepBegan { step, .. } = event { Some(step) } else { None };
            self.emit(event);

            let begin = began.and_then(|step| requests[&step].begin.as_deref());
            if let Some((step, begin)) = began.zip(begin) {
                let begin: &Begin<W> = begin.downcast_ref().expect("a context of this workflow has made the step");
                begin(self.cx, &self.run, step);
            }
        }
    }

    /// The dead letter tells operators, and its redrive resumes the run.
    fn stop(&mut self, error: &ReplayError) {
        let error = error.to_string();
        if self.run.error.as_ref() == Some(&error) {
            return;
        }

        if self.run.error.is_none() {
            self.cx.add_dead_letter(NewDeadLetter {
                key: self.cx.key(),
                command: &Command::Resume,
                source: None,
                kind: DeadLetterKind::Fault,
                error: format!("the run is stopped: {error}"),
                tries: 0,
                redriven: 0,
            });
        }
        self.emit(Event::Stopped { error });
    }

    /// Emits an event, and keeps the timers in step with it.
    fn emit(&mut self, event: Event) {
        match &event {
            Event::StepBegan { step, action: Action::Sleep { until }, .. } => {
                let wake = Command::StepEnded { id: self.run.id_of(*step), outcome: Outcome::Done(Payload::default()) };
                self.cx.timer(timer_of(*step)).at(*until, wake);
            }
            Event::StepEnded { step, outcome: Outcome::Abandoned | Outcome::Skipped(_) } => {
                self.cx.timer(timer_of(*step)).cancel();
            }
            Event::Completed { .. } | Event::Failed { .. } | Event::Cancelled { .. } | Event::Terminated { .. } => {
                self.run.pending().for_each(|(step, _)| self.cx.timer(timer_of(step)).cancel());
                if let Some(keep) = W::KEEP {
                    self.cx.timer("delete").after(keep, Command::Delete);
                }
            }
            _ => {}
        }

        let waiter = self.run.waiter;
        self.run.apply(&event, self.cx.now());
        self.cx.emit(event);

        if let Some(waiter) = waiter.filter(|_| self.run.end.is_some()) {
            match self.progress() {
                Ok(progress) => self.cx.reply_to(waiter, |_| progress),
                Err(refusal) => self.cx.refuse_to(waiter, refusal),
            }
        }
    }

    /// Answers the command of this decision. Also answers the one that has started the run, if that would have to wait for long.
    fn reply(mut self) -> Result<(), Refusal> {
        if let Some(waiter) = self.run.waiter.filter(|_| !is_busy(&self.run)) {
            self.cx.reply_to(waiter, |_| Progress::Running);
            self.emit(Event::Awaited { by: None });
        }

        // Otherwise the reply is the default, which is `Running`, or it is deferred.
        if self.has_client() && self.run.end.is_some() {
            let progress = self.progress()?;
            self.cx.reply(progress);
        }
        Ok(())
    }

    fn progress(&self) -> Result<Progress<W::Output>, Refusal> {
        let unreadable =
            |why| Refusal::new("fault", format!("the run has completed, but its output cannot be read: {why}"));
        self.run.progress().map_err(unreadable)
    }
}

/// Whether a run was started with this input.
pub(crate) fn has_input<W: Workflow>(run: &Run, input: &W::Input) -> bool {
    let recorded = run.input.decode::<W::Input>().and_then(|recorded| recorded.to_stored());
    recorded.is_ok_and(|recorded| input.to_stored() == Ok(recorded))
}

/// Whether a run is open, and waits only for commands and effects. These usually end soon.
fn is_busy(run: &Run) -> bool {
    matches!(run.status(), Status::Running | Status::Compensating) && !run.waits_for().any(Action::is_wait)
}

fn timer_of(step: usize) -> String {
    format!("step-{step}")
}

fn checked_reason(reason: &str) -> Result<String, Refusal> {
    if reason.trim().is_empty() || reason.len() > MAX_REASON {
        return Err(Refusal::rule("reason", format!("expected a text of 1 to {MAX_REASON} bytes")));
    }
    Ok(reason.to_owned())
}
