//! The *replay* of a run: compares the steps that its function awaits with the recorded ones, and begins those that are new. When the
//! function has ended, it does the same for the compensations. No I/O, and none of the types of a workflow.
//!
//! A *plan* is what the function awaits at once: one step, or several with `all` and `first`.
//!
//! **Invariant**: what the function sees depends only on the recorded steps and on the order of their results.
use crate::run::{Action, Event, MAX_BYTES, MAX_STEPS, Outcome, Role, Run, StepRecord};
use corduroy::{CodecError, Payload, Refusal, Timestamp};
use std::{any::Any, collections::BTreeMap, rc::Rc};

/// A step that the function asks for.
#[derive(Clone)]
pub(crate) struct Request {
    pub action: Action,
    pub role: Role,
    /// Decodes the recorded command or effect as its current type, and encodes it again.
    pub reencode: fn(&Payload) -> Result<Payload, CodecError>,
    /// Sends the command or asks for the effect: a `context::Begin`. The type is erased, so that steps need no type of a workflow.
    pub begin: Option<Rc<dyn Any>>,
}

/// Makes the compensation of a step from its result.
pub(crate) type MakeCompensation<'a> = Box<dyn FnOnce(&Payload) -> Result<Request, CodecError> + 'a>;

/// What the function awaits.
pub(crate) enum Plan<'a> {
    One(Box<Request>, Option<MakeCompensation<'a>>),
    All(Vec<Plan<'a>>),
    First(Vec<Plan<'a>>),
    /// The step cannot be taken, for this reason.
    Invalid(String),
}

/// A plan whose steps have their numbers.
enum Numbered {
    One(usize),
    All(Vec<Numbered>),
    First(Vec<Numbered>),
}

/// The results of a plan.
pub(crate) enum Resolved {
    One {
        step: usize,
        outcome: Outcome,
    },
    All(Vec<Resolved>),
    /// The index of the winner, and its results.
    First(usize, Box<Resolved>),
}

/// Why a run cannot go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error("step {step} was `{recorded}`, but is now `{requested}`. {CHANGED}")]
    Changed { step: usize, recorded: String, requested: String },
    #[error("step {step} was `{recorded}`, but the function no longer gets there. {CHANGED}")]
    Missing { step: usize, recorded: String },
    #[error("step {step} awaits a future that is no step, such as a timer or a request. Use `cx.sleep`, or an effect")]
    ForeignFuture { step: usize },
    #[error(
        "the function goes on while it waits for step {step}. Combine steps with `cx.all`, `cx.first` or `timeout`"
    )]
    Concurrent { step: usize },
    #[error("step {} exceeds the limit of {MAX_STEPS} steps. Split the work into several runs", MAX_STEPS + 1)]
    TooManySteps,
    #[error(
        "step {step} exceeds the limit of {MAX_BYTES} bytes for the calls of a run, or for their results. Pass ids instead of large values"
    )]
    TooLarge { step: usize },
    #[error("step {step} is invalid: {why}")]
    Invalid { step: usize, why: String },
    #[error("cannot read the result of step {step}: {why}")]
    UnreadableResult { step: usize, why: CodecError },
    #[error("cannot read the input: {0}")]
    UnreadableInput(CodecError),
    #[error("cannot store the output: {0}")]
    UnstorableOutput(CodecError),
    #[error("its result has {0} bytes, but the limit is {MAX_BYTES}")]
    ResultTooLarge(usize),
    #[error(
        "step {step} sends a command to {service}, which the workflow does not declare. Add `on.calls` to its `sources`"
    )]
    Undeclared { step: usize, service: String },
    #[error("step {step}, `{action}`, was refused: {refusal}. Resume the run to send it again, or skip the step")]
    CompensationRefused { step: usize, action: String, refusal: Box<Refusal> },
    #[error("the function panicked before step {step}: {message}")]
    Panicked { step: usize, message: String },
    #[error("it was started by version {run} of the workflow, but this build has version {build}")]
    LaterVersion { run: u32, build: u32 },
}

const CHANGED: &str = "The function has changed, or is not deterministic";

/// Why the function is not polled any further.
pub(crate) enum Halt {
    /// It waits for the plan that begins with this step.
    Waiting(usize),
    /// It has come to the point at which the run was cancelled.
    Cancelled,
    Error(ReplayError),
}

impl From<ReplayError> for Halt {
    fn from(error: ReplayError) -> Self {
        Halt::Error(error)
    }
}

/// How the function has ended.
pub(crate) enum Ending {
    Completed(Payload),
    Failed(Refusal),
    Cancelled,
}

/// What a replay adds to a run.
#[derive(Default)]
pub(crate) struct Changes {
    pub events: Vec<Event>,
    /// The requests of the steps that have begun, by number.
    pub requests: BTreeMap<usize, Request>,
    /// The function has returned an output. The run may still have to compensate steps that have lost a race.
    pub has_output: bool,
}

/// The compensation of a step that has succeeded.
struct Compensation {
    request: Request,
    /// The function has got the result of the step.
    is_seen: bool,
}

/// One replay.
pub(crate) struct Replay {
    /// With all changes so far.
    run: Run,
    /// Log time of the decision.
    now: Timestamp,
    /// Whether a refused compensation is sent again.
    retries: bool,
    changes: Changes,
    /// Number of the next step that is awaited.
    next: usize,
    /// Log time of the last result that the function has got, or of the start.
    time: Timestamp,
    /// By the number of the step that they undo.
    compensations: BTreeMap<usize, Compensation>,
    /// A step with a compensation has not ended, so it is not known yet whether that is needed.
    is_unsettled: bool,
    /// The replay has ended within a recorded step, so the compensation of that one is not known.
    is_within_step: bool,
    halt: Option<Halt>,
}

impl Replay {
    pub(crate) fn new(run: Run, now: Timestamp, retries: bool) -> Self {
        Replay {
            time: run.started,
            run,
            now,
            retries,
            changes: Changes::default(),
            next: 1,
            compensations: BTreeMap::new(),
            is_unsettled: false,
            is_within_step: false,
            halt: None,
        }
    }

    /// The step that the function waits for, or else the next one.
    pub(crate) fn current_step(&self) -> usize {
        if let Some(Halt::Waiting(step)) = self.halt { step } else { self.next }
    }

    pub(crate) fn time(&self) -> Timestamp {
        self.time
    }

    /// Notes why the function cannot go on. The first error counts.
    pub(crate) fn halt(&mut self, halt: Halt) {
        if !matches!(self.halt, Some(Halt::Error(_))) {
            self.halt = Some(halt);
        }
    }

    /// Returns the results of a plan, once it has all that it needs. Begins its steps if they are new.
    pub(crate) fn resolve(&mut self, plan: Plan<'_>) -> Result<Resolved, Halt> {
        if self.halt.is_some() {
            return Err(ReplayError::Concurrent { step: self.current_step() }.into());
        }

        let first = self.next;
        let numbered = self.number(plan, true)?;

        self.take_signals(&numbered);
        self.abandon_losers(&numbered);

        match self.results_of(&numbered) {
            Some((_, resolved)) => {
                self.deliver(&resolved);
                Ok(resolved)
            }
            None if self.run.cancellation.is_some() => Err(Halt::Cancelled),
            None => Err(Halt::Waiting(first)),
        }
    }

    /// Gives each step of a plan its number, and notes the compensations of those that have succeeded.
    fn number(&mut self, plan: Plan<'_>, is_alone: bool) -> Result<Numbered, Halt> {
        let step = self.next;
        let invalid = |why: &str| Halt::Error(ReplayError::Invalid { step, why: why.to_owned() });
        let mut number_all = |plans: Vec<_>| plans.into_iter().map(|plan| self.number(plan, false)).collect();

        match plan {
            Plan::Invalid(why) => Err(invalid(&why)),
            Plan::First(plans) if plans.is_empty() => Err(invalid("`first` needs at least one step")),
            Plan::All(plans) => Result::map(number_all(plans), Numbered::All),
            Plan::First(plans) => Result::map(number_all(plans), Numbered::First),
            Plan::One(request, _) if request.role == Role::Pivot && !is_alone => {
                Err(invalid("a pivot must be awaited alone, without `all`, `first` or `timeout`"))
            }
            Plan::One(request, compensation) => {
                let is_new = self.run.step(step).is_none_or(|record| record.role == Role::Compensation);
                if is_new && self.run.cancellation.is_some() {
                    return Err(Halt::Cancelled);
                }

                self.is_within_step = true;
                self.compare_or_begin(&request)?;
                if let Some(make) = compensation {
                    self.note_compensation(step, make)?;
                }
                self.is_within_step = false;
                Ok(Numbered::One(step))
            }
        }
    }

    /// Takes the next step: checks it against the recorded one, or else begins it.
    fn compare_or_begin(&mut self, request: &Request) -> Result<(), ReplayError> {
        let step = self.next;
        self.next += 1;

        match self.run.step(step) {
            Some(record) if request.matches(record) => return Ok(()),
            Some(record) => {
                let recorded = describe(&record.action, record.role);
                return Err(ReplayError::Changed {
                    step,
                    recorded,
                    requested: describe(&request.action, request.role),
                });
            }
            None if request.role == Role::Compensation && request.action.bytes() <= MAX_BYTES => {}
            None if step > MAX_STEPS => return Err(ReplayError::TooManySteps),
            None if self.run.size().calls + request.action.bytes() > MAX_BYTES => {
                return Err(ReplayError::TooLarge { step });
            }
            None => {}
        }

        self.emit(Event::StepBegan { step, action: request.action.clone(), role: request.role });
        self.changes.requests.insert(step, request.clone());
        Ok(())
    }

    /// This does not wait until the function gets the result. So a step is also undone if it has lost a race, or has ended after a
    /// cancellation.
    fn note_compensation(&mut self, step: usize, make: MakeCompensation<'_>) -> Result<(), ReplayError> {
        match self.outcome_of(step) {
            None => self.is_unsettled = true,
            Some(Outcome::Done(value)) => {
                let request = make(value).map_err(|why| ReplayError::UnreadableResult { step, why })?;
                let request = Request { role: Role::Compensation, ..request };
                self.compensations.insert(step, Compensation { request, is_seen: false });
            }
            Some(Outcome::TooLarge(_)) => return Err(ReplayError::TooLarge { step }),
            Some(Outcome::Refused(_) | Outcome::Skipped(_) | Outcome::Abandoned) => {}
        }
        Ok(())
    }

    fn outcome_of(&self, step: usize) -> Option<&Outcome> {
        self.run.step(step)?.outcome()
    }

    /// The results of a plan, and the order of the one that has completed them. `None`: the function has to wait.
    fn results_of(&self, plan: &Numbered) -> Option<(usize, Resolved)> {
        match plan {
            Numbered::One(step) => {
                let result = self.run.step(*step)?.result.as_ref()?;
                let is_late =
                    self.run.cancellation.as_ref().is_some_and(|cancellation| result.order >= cancellation.order);
                let counts = !is_late && result.outcome != Outcome::Abandoned;
                counts.then(|| (result.order, Resolved::One { step: *step, outcome: result.outcome.clone() }))
            }
            Numbered::All(plans) => {
                let (orders, results): (Vec<_>, _) =
                    plans.iter().map(|plan| self.results_of(plan)).collect::<Option<_>>()?;
                Some((orders.into_iter().max().unwrap_or(0), Resolved::All(results)))
            }
            Numbered::First(plans) => {
                let ended = plans.iter().enumerate().filter_map(|(index, plan)| Some((index, self.results_of(plan)?)));
                let (index, (order, resolved)) = ended.min_by_key(|(_, (order, _))| *order)?;
                Some((order, Resolved::First(index, Box::new(resolved))))
            }
        }
    }

    /// Ends the waits in each race that is decided. Otherwise one of them could take a signal that is meant for a later step.
    fn abandon_losers(&mut self, plan: &Numbered) {
        match plan {
            Numbered::One(_) => {}
            Numbered::First(_) if self.results_of(plan).is_some() => self.abandon(plan),
            Numbered::All(plans) | Numbered::First(plans) => plans.iter().for_each(|plan| self.abandon_losers(plan)),
        }
    }

    fn abandon(&mut self, plan: &Numbered) {
        match *plan {
            Numbered::All(ref plans) | Numbered::First(ref plans) => plans.iter().for_each(|plan| self.abandon(plan)),
            Numbered::One(step) => {
                if self.run.step(step).is_some_and(|record| record.result.is_none() && record.action.is_wait()) {
                    self.emit(Event::StepEnded { step, outcome: Outcome::Abandoned });
                }
            }
        }
    }

    /// Gives the waiting signals to the steps of a plan, the oldest first.
    fn take_signals(&mut self, plan: &Numbered) {
        while let Some(signal) = self.run.signals.first()
            && let Some(step) = self.find_taker(plan, signal.order)
        {
            self.emit(Event::StepEnded { step, outcome: Outcome::Done(signal.value.clone()) });
        }
    }

    /// The first step that waited for a signal when one arrived. A run that was stopped may have later results, too.
    fn find_taker(&self, plan: &Numbered, arrival: usize) -> Option<usize> {
        match plan {
            Numbered::One(step) => {
                let record = self.run.step(*step)?;
                (record.action == Action::Signal && record.result.is_none()).then_some(*step)
            }
            Numbered::First(_) if self.results_of(plan).is_some_and(|(decided, _)| decided < arrival) => None,
            Numbered::All(plans) | Numbered::First(plans) => {
                plans.iter().find_map(|plan| self.find_taker(plan, arrival))
            }
        }
    }

    /// Notes that the function gets these results.
    fn deliver(&mut self, resolved: &Resolved) {
        match resolved {
            Resolved::All(all) => all.iter().for_each(|resolved| self.deliver(resolved)),
            Resolved::First(_, winner) => self.deliver(winner),
            Resolved::One { step, .. } => {
                let record = self.run.step(*step).expect("a step with a result is recorded");
                self.time = self.time.max(record.result.as_ref().map_or(self.time, |result| result.time));

                if record.role == Role::Pivot && record.may_have_acted() {
                    self.compensations.retain(|_, compensation| !compensation.is_seen);
                }
                if let Some(compensation) = self.compensations.get_mut(step) {
                    compensation.is_seen = true;
                }
            }
        }
    }

    /// Ends the replay, after the function was polled. `returned` is `None` if that has not ended.
    pub(crate) fn finish(mut self, returned: Option<Ending>) -> Result<Changes, ReplayError> {
        let step = self.current_step();
        match (&self.halt, &returned) {
            (None, None) => self.halt(ReplayError::ForeignFuture { step }.into()),
            (Some(Halt::Waiting(_)), Some(_)) => self.halt(ReplayError::Concurrent { step }.into()),
            _ => {}
        }

        let ending = match (self.halt.take(), returned) {
            // A defect after the last recorded step does not prevent a cancellation.
            (Some(Halt::Error(_)), _) if self.run.cancellation.is_some() && self.knows_all_compensations() => {
                Ending::Cancelled
            }
            (Some(Halt::Error(error)), _) => return Err(error),
            (Some(Halt::Waiting(_)), _) => return self.check_no_step_is_left(|_| true).map(|()| self.changes),
            (Some(Halt::Cancelled), _) => Ending::Cancelled,
            (None, returned) => returned.expect("a function that neither waits nor returns was halted above"),
        };
        self.check_no_step_is_left(|record| record.role != Role::Compensation)?;
        self.changes.has_output = matches!(ending, Ending::Completed(_));

        self.abandon(&Numbered::All((1..self.next).map(Numbered::One).collect()));
        if !self.is_unsettled && self.compensate()? {
            self.check_no_step_is_left(|_| true)?;
            self.emit_end(ending);
        }
        Ok(self.changes)
    }

    fn knows_all_compensations(&self) -> bool {
        !self.is_within_step && self.run.step(self.next).is_none_or(|record| record.role == Role::Compensation)
    }

    /// Fails if the run has a next step for which `counts` holds.
    fn check_no_step_is_left(&self, counts: impl Fn(&StepRecord) -> bool) -> Result<(), ReplayError> {
        match self.run.step(self.next).filter(|record| counts(record)) {
            Some(record) => {
                Err(ReplayError::Missing { step: self.next, recorded: describe(&record.action, record.role) })
            }
            None => Ok(()),
        }
    }

    /// Takes the compensations one after the other, the latest step first. Returns whether all are done.
    fn compensate(&mut self) -> Result<bool, ReplayError> {
        for Compensation { request, is_seen } in std::mem::take(&mut self.compensations).into_values().rev() {
            let is_needed = !is_seen || !self.changes.has_output;
            if is_needed && !self.take_compensation(&request)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether a compensation is done. Each attempt after a refusal is a step of its own.
    fn take_compensation(&mut self, request: &Request) -> Result<bool, ReplayError> {
        loop {
            let step = self.next;
            self.compare_or_begin(request)?;

            match self.outcome_of(step) {
                None => return Ok(false),
                Some(Outcome::Refused(_)) if self.retries || self.run.step(self.next).is_some() => {}
                Some(Outcome::Refused(refusal)) => {
                    let action = describe(&request.action, request.role);
                    return Err(ReplayError::CompensationRefused { step, action, refusal: Box::new(refusal.clone()) });
                }
                Some(_) => return Ok(true),
            }
        }
    }

    fn emit_end(&mut self, ending: Ending) {
        let reason = self.run.cancellation.as_ref().map(|cancellation| cancellation.reason.clone());
        self.emit(match ending {
            Ending::Completed(output) => Event::Completed { output },
            Ending::Failed(error) => Event::Failed { error },
            Ending::Cancelled => {
                Event::Cancelled { reason: reason.expect("only a cancellation halts the function so") }
            }
        });
    }

    fn emit(&mut self, event: Event) {
        self.run.apply(&event, self.now);
        self.changes.events.push(event);
    }
}

impl Request {
    /// Whether this asks for the recorded step. The time of a sleep may differ: the recorded one counts.
    fn matches(&self, record: &StepRecord) -> bool {
        // A type that has got a field with a default gives other bytes for the same value.
        let is_same = |new: &Payload, old: &Payload| new == old || (self.reencode)(old).is_ok_and(|old| old == *new);

        // A compensation may be added later, but not removed.
        let has_role = self.role == record.role || (record.role, self.role) == (Role::Normal, Role::Undoable);

        has_role
            && match (&self.action, &record.action) {
                (Action::Command { service, key, command }, Action::Command { service: to, key: of, command: old }) => {
                    service == to && key == of && is_same(command, old)
                }
                (Action::Effect { name, data }, Action::Effect { name: of, data: old }) => {
                    name == of && is_same(data, old)
                }
                (Action::Sleep { .. }, Action::Sleep { .. }) | (Action::Signal, Action::Signal) => true,
                _ => false,
            }
    }
}

/// A step, for people.
pub(crate) fn describe(action: &Action, role: Role) -> String {
    match role {
        Role::Normal => action.to_string(),
        Role::Undoable => format!("{action}, with a compensation"),
        Role::Pivot => format!("pivot: {action}"),
        Role::Compensation => format!("compensation: {action}"),
    }
}
