//! The steps of a workflow as values: they describe what to do, and do nothing until they are awaited.
use crate::{
    replay::{Halt, MakeCompensation, Plan, Replay, ReplayError, Request, Resolved},
    run::{Action, Outcome, Role},
};
use corduroy::{CodecError, Payload, Refusal, Storable, Timestamp};
use std::{
    cell::{Cell, RefCell},
    fmt,
    marker::PhantomData,
    pin::Pin,
    task::{self, Poll},
    time::Duration,
};

/// What the steps of one replay share.
pub(crate) struct Shared {
    pub replay: RefCell<Replay>,
    /// A copy of [`Replay::time`], which the function of a compensation may read while the replay is borrowed.
    pub time: Cell<Timestamp>,
    /// Log time of the decision.
    pub now: Timestamp,
}

/// Makes the value that the function gets from the results of a plan.
type Read<'a, T> = Box<dyn FnOnce(Resolved) -> Result<T, ReplayError> + 'a>;

/// One or several steps, from the methods of [`Context`](crate::Context). Awaiting it gives a `T`.
#[must_use = "a step does nothing unless it is awaited"]
pub struct Step<'a, T> {
    shared: &'a Shared,
    plan: Plan<'a>,
    read: Read<'a, T>,
}

/// A command or an effect, from [`Context::send`](crate::Context::send) or [`Context::run`](crate::Context::run). Awaiting it gives a
/// `Result<T, Refusal>`.
#[must_use = "a step does nothing unless it is awaited"]
pub struct Call<'a, T> {
    shared: &'a Shared,
    /// The error says why the command or the effect cannot be stored.
    request: Result<Request, CodecError>,
    compensation: Option<MakeCompensation<'a>>,
    result: PhantomData<fn() -> T>,
}

impl<'a, T: Storable> Call<'a, T> {
    pub(crate) fn new(shared: &'a Shared, request: Result<Request, CodecError>) -> Self {
        Call { shared, request, compensation: None, result: PhantomData }
    }

    /// Says how to undo this step. `undo` gets its result, and returns a command or an effect.
    ///
    /// If the run fails or is cancelled, it undoes the steps that have succeeded, the latest first. For that it waits until they have
    /// ended. A step that has succeeded but lost a race is also undone when the run completes.
    pub fn compensate<U>(self, undo: impl FnOnce(T) -> Call<'a, U> + 'a) -> Self {
        let make = move |result: &Payload| undo(result.decode()?).request;
        let undoable = |request: Request| {
            if request.role == Role::Normal { Request { role: Role::Undoable, ..request } } else { request }
        };
        Call { request: self.request.map(undoable), compensation: Some(Box::new(make)), ..self }
    }

    /// Marks this step as the point of no return, such as a transfer that cannot be recalled. The run cannot be cancelled once it has
    /// begun, unless it is refused. After its success, the steps before it are never undone.
    pub fn pivot(self) -> Self {
        Call { request: self.request.map(|request| Request { role: Role::Pivot, ..request }), ..self }
    }
}

impl<'a> Step<'a, ()> {
    pub(crate) fn sleep_until(shared: &'a Shared, until: Timestamp) -> Self {
        Step::wait(shared, Action::Sleep { until }, Box::new(|_| Ok(())))
    }
}

impl<'a, T: 'a> Step<'a, T> {
    pub(crate) fn signal(shared: &'a Shared) -> Self
    where
        T: Storable,
    {
        let read = |resolved| Ok(read_one(resolved)?.expect("a wait for a signal is neither refused nor skipped"));
        Step::wait(shared, Action::Signal, Box::new(read))
    }

    fn wait(shared: &'a Shared, action: Action, read: Read<'a, T>) -> Self {
        let request = Request { action, role: Role::Normal, reencode: |payload| Ok(payload.clone()), begin: None };
        Step { shared, plan: Plan::One(Box::new(request), None), read }
    }

    pub(crate) fn all(shared: &'a Shared, steps: impl Iterator<Item = Self>) -> Step<'a, Vec<T>> {
        let (plans, reads): (_, Vec<_>) = steps.map(|step| (step.plan, step.read)).unzip();
        let read = |resolved| reads.into_iter().zip(parts_of(resolved)).map(|(read, part)| read(part)).collect();
        Step { shared, plan: Plan::All(plans), read: Box::new(read) }
    }

    pub(crate) fn first(shared: &'a Shared, steps: impl Iterator<Item = Self>) -> Self {
        let (plans, mut reads): (_, Vec<_>) = steps.map(|step| (step.plan, step.read)).unzip();
        let read = move |resolved| match resolved {
            Resolved::First(index, winner) => reads.swap_remove(index)(*winner),
            _ => unreachable!("results have the shape of their plan"),
        };
        Step { shared, plan: Plan::First(plans), read: Box::new(read) }
    }

    /// The value for the function, once the steps have the results for it.
    fn resolve(self) -> Result<T, Halt> {
        let resolved = self.shared.replay.borrow_mut().resolve(self.plan)?;
        self.shared.time.set(self.shared.replay.borrow().time());
        Ok((self.read)(resolved)?)
    }
}

fn parts_of(resolved: Resolved) -> Vec<Resolved> {
    let Resolved::All(parts) = resolved else { unreachable!("results have the shape of their plan") };
    parts
}

fn read_one<T: Storable>(resolved: Resolved) -> Result<Result<T, Refusal>, ReplayError> {
    let Resolved::One { step, outcome } = resolved else { unreachable!("results have the shape of their plan") };
    match outcome {
        Outcome::Done(value) => value.decode().map(Ok).map_err(|why| ReplayError::UnreadableResult { step, why }),
        Outcome::Refused(refusal) => Ok(Err(refusal)),
        Outcome::Skipped(reason) => Ok(Err(Refusal::new("skipped", format!("step {step} was skipped: {reason}")))),
        Outcome::TooLarge(_) => Err(ReplayError::TooLarge { step }),
        Outcome::Abandoned => unreachable!("an abandoned step has no result for the function"),
    }
}

/// The methods that [`Step`] and [`Call`] share.
pub trait IntoStep<'a>: Sized {
    /// What awaiting it gives.
    type Value: 'a;

    /// Converts it, so that it can be in one list with other steps.
    fn into_step(self) -> Step<'a, Self::Value>;

    /// Changes the value, so that steps of different kinds can be in one [`Context::first`](crate::Context::first).
    fn map<U>(self, convert: impl FnOnce(Self::Value) -> U + 'a) -> Step<'a, U> {
        let Step { shared, plan, read } = self.into_step();
        Step { shared, plan, read: Box::new(|resolved| read(resolved).map(convert)) }
    }

    /// Takes both steps at the same time, and gives both values. For a list, use [`Context::all`](crate::Context::all).
    fn and<O: IntoStep<'a>>(self, other: O) -> Step<'a, (Self::Value, O::Value)> {
        let Step { shared, plan, read: read_left } = self.into_step();
        let Step { plan: other_plan, read: read_right, .. } = other.into_step();

        let read = |resolved| match <[Resolved; 2]>::try_from(parts_of(resolved)) {
            Ok([left, right]) => Ok((read_left(left)?, read_right(right)?)),
            Err(_) => unreachable!("results have the shape of their plan"),
        };
        Step { shared, plan: Plan::All(vec![plan, other_plan]), read: Box::new(read) }
    }

    /// Gives `None` if the step has not ended after this much log time. That is a race with a sleep: see
    /// [`Context::first`](crate::Context::first).
    fn timeout(self, duration: Duration) -> Step<'a, Option<Self::Value>> {
        let step = self.map(Some);
        let shared = step.shared;
        let deadline = Step::sleep_until(shared, shared.now + duration).map(|()| None);
        Step::first(shared, [step, deadline].into_iter())
    }
}

impl<'a, T: 'a> IntoStep<'a> for Step<'a, T> {
    type Value = T;

    fn into_step(self) -> Self {
        self
    }
}

impl<'a, T: Storable> IntoStep<'a> for Call<'a, T> {
    type Value = Result<T, Refusal>;

    fn into_step(self) -> Step<'a, Self::Value> {
        let plan = match self.request {
            Ok(request) => Plan::One(Box::new(request), self.compensation),
            Err(why) => Plan::Invalid(why.to_string()),
        };
        Step { shared: self.shared, plan, read: Box::new(read_one) }
    }
}

/// A step that is awaited. It is polled once: if the step has to wait, the whole function is dropped, and replayed later.
#[derive(Debug)]
#[must_use = "a step does nothing unless it is awaited"]
pub struct StepFuture<'a, T>(Option<Step<'a, T>>);

impl<'a, T: 'a> Future for StepFuture<'a, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<T> {
        let Some(step) = self.0.take() else { return Poll::Pending };
        let shared = step.shared;

        match step.resolve() {
            Ok(value) => Poll::Ready(value),
            Err(halt) => {
                shared.replay.borrow_mut().halt(halt);
                Poll::Pending
            }
        }
    }
}

impl<'a, T: 'a> IntoFuture for Step<'a, T> {
    type Output = T;
    type IntoFuture = StepFuture<'a, T>;

    fn into_future(self) -> Self::IntoFuture {
        StepFuture(Some(self))
    }
}

impl<'a, T: Storable> IntoFuture for Call<'a, T> {
    type Output = Result<T, Refusal>;
    type IntoFuture = StepFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.into_step().into_future()
    }
}

impl<T> fmt::Debug for Step<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Call<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Call").field(&self.request.as_ref().map(|request| &request.action)).finish()
    }
}
