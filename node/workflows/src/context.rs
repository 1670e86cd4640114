//! [`Context`], from which the function of a workflow gets its steps, and the one place where that function is polled.
use crate::{
    Runs, Workflow, WorkflowEffect,
    effect::StepEffect,
    replay::{Changes, Ending, Halt, Replay, ReplayError, Request},
    run::{Action, MAX_BYTES, Role, Run},
    step::{Call, IntoStep, Shared, Step},
};
use corduroy::{CodecError, Contract, Decide, Payload, Refusal, Storable, Timestamp, log::world::panic_message};
use std::{
    cell::{Cell, RefCell},
    fmt,
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{self, Poll, Wake, Waker},
    time::Duration,
};

/// Sends the command of a step, or asks for its effect. It gets the run, which has that step already, and the number of the step.
pub(crate) type Begin<W> = Box<dyn Fn(&mut Decide<'_, Runs<W>>, &Run, usize)>;

/// What the function of a workflow can do. Its methods return steps, which begin when they are awaited.
///
/// A run has at most 200 steps. It has 256 KiB for its input and signals, the same for its commands and effects, and the same for their
/// results. Compensations do not count.
pub struct Context<W> {
    key: String,
    version: u32,
    shared: Shared,
    workflow: PhantomData<fn() -> W>,
}

impl<W: Workflow> Context<W> {
    /// The key of this run.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The [`Workflow::VERSION`] that this run was started with.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The log time at which the last awaited step has ended, or the run has started. It is the same in each replay.
    pub fn now(&self) -> Timestamp {
        self.shared.time.get()
    }

    /// Sends a command to an aggregate of the service `C`, which executes it exactly once. Gives its reply or its refusal.
    ///
    /// Declare the service with [`calls`](crate::WorkflowSources::calls).
    pub fn send<C: Contract>(&self, key: impl Into<String>, command: C::Command) -> Call<'_, C::Reply> {
        let key = key.into();
        let action =
            Payload::of(&command).map(|command| Action::Command { service: C::NAME.into(), key: key.clone(), command });

        let begin: Begin<W> = Box::new(move |cx, run, step| cx.send::<C>(&key, &command, run.id_of(step).to_tag()));
        self.call::<C::Command, _>(action, begin)
    }

    /// Runs an effect: a call to the outside. Gives the output of its function, or the refusal that this has returned.
    pub fn run<E: WorkflowEffect<Workflow = W>>(&self, effect: E) -> Call<'_, E::Output> {
        let action = Payload::of(&effect).map(|data| Action::Effect { name: E::NAME.into(), data });

        let begin: Begin<W> = Box::new(move |cx, run, step| cx.effect(StepEffect::new(effect.clone(), run, step)));
        self.call::<E, _>(action, begin)
    }

    /// `D` is the type of the command or of the effect.
    fn call<D: Storable, T: Storable>(&self, action: Result<Action, CodecError>, begin: Begin<W>) -> Call<'_, T> {
        let reencode = |recorded: &Payload| Payload::of(&recorded.decode::<D>()?);
        let request =
            action.map(|action| Request { action, role: Role::Normal, reencode, begin: Some(Rc::new(begin)) });
        Call::new(&self.shared, request)
    }

    /// Waits for this much log time. A sleep that has begun keeps its end if a later build asks for another duration.
    pub fn sleep(&self, duration: Duration) -> Step<'_, ()> {
        self.sleep_until(self.shared.now + duration)
    }

    /// Waits until this log time.
    pub fn sleep_until(&self, time: Timestamp) -> Step<'_, ()> {
        Step::sleep_until(&self.shared, time)
    }

    /// Gives the next signal. One that has arrived before this step has waited for it. For a deadline, add
    /// [`timeout`](IntoStep::timeout).
    pub fn signal(&self) -> Step<'_, W::Signal> {
        Step::signal(&self.shared)
    }

    /// Takes several steps at the same time, and gives all their values in the same order, once the last has ended. For steps of
    /// different types, use [`and`](IntoStep::and).
    pub fn all<'a, S: IntoStep<'a>>(&'a self, steps: impl IntoIterator<Item = S>) -> Step<'a, Vec<S::Value>> {
        Step::all(&self.shared, steps.into_iter().map(S::into_step))
    }

    /// Takes several steps at the same time, and gives the value of the one that ends first, even if that is a refusal.
    ///
    /// The other sleeps and waits for signals end. Commands and effects cannot be taken back, so they may still succeed. Give them a
    /// [compensation](Call::compensate) if that matters.
    pub fn first<'a, S: IntoStep<'a>>(&'a self, steps: impl IntoIterator<Item = S>) -> Step<'a, S::Value> {
        Step::first(&self.shared, steps.into_iter().map(S::into_step))
    }
}

impl<W> fmt::Debug for Context<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("key", &self.key).field("version", &self.version).finish_non_exhaustive()
    }
}

/// Notices foreign futures. They keep the waker or call it, and steps do neither.
#[derive(Default)]
struct Tripwire(AtomicBool);

impl Wake for Tripwire {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Replays an open run, and returns what follows from its last input. `retries`: a refused compensation is sent again.
pub(crate) fn replay<W: Workflow>(key: &str, run: &Run, now: Timestamp, retries: bool) -> Result<Changes, ReplayError> {
    if run.version > W::VERSION {
        return Err(ReplayError::LaterVersion { run: run.version, build: W::VERSION });
    }
    let input = run.input.decode().map_err(ReplayError::UnreadableInput)?;

    let replay = RefCell::new(Replay::new(run.clone(), now, retries));
    let shared = Shared { replay, time: Cell::new(run.started), now };
    let cx = Context::<W> { key: key.to_owned(), version: run.version, shared, workflow: PhantomData };
    let polled = catch_unwind(AssertUnwindSafe(|| poll_once(&cx.shared, W::run(&cx, input))));

    let mut replay = cx.shared.replay.into_inner();
    let returned = match polled {
        Ok(Poll::Pending) => Ok(None),
        Ok(Poll::Ready(result)) => ending_of(result).map(Some),
        Err(panic) => {
            Err(ReplayError::Panicked { step: replay.current_step(), message: panic_message(&*panic).to_string() })
        }
    };
    let returned = returned.unwrap_or_else(|error| {
        replay.halt(error.into());
        None
    });
    replay.finish(returned)
}

fn ending_of(result: Result<impl Storable, Refusal>) -> Result<Ending, ReplayError> {
    let stored = match &result {
        Ok(output) => Payload::of(output),
        Err(refusal) => Payload::of(refusal),
    };
    let stored = stored.map_err(ReplayError::UnstorableOutput)?;

    match stored.as_json().len() {
        bytes if bytes > MAX_BYTES => Err(ReplayError::ResultTooLarge(bytes)),
        _ => Ok(result.map_or_else(Ending::Failed, |_| Ending::Completed(stored))),
    }
}

fn poll_once<T>(shared: &Shared, function: impl Future<Output = T>) -> Poll<T> {
    let tripwire = Arc::new(Tripwire::default());
    let mut function = pin!(function);
    let polled = function.as_mut().poll(&mut task::Context::from_waker(&Waker::from(tripwire.clone())));

    if Arc::strong_count(&tripwire) > 1 || tripwire.0.load(Ordering::Relaxed) {
        let mut replay = shared.replay.borrow_mut();
        let step = replay.current_step();
        replay.halt(Halt::Error(ReplayError::ForeignFuture { step }));
    }
    polled
}
