//! Tasks and timers: on tokio, or on the scheduler of a simulation.
//!
//! **Invariant**: these functions are called inside a tokio runtime with timers enabled, or inside `Sim::run`.
use super::{Instant, Tasks, real, scheduler::simulation};
use futures::{
    FutureExt as _,
    future::{BoxFuture, Either},
};
use openraft_rt::{AsyncRuntime as _, Select2, Select3};
use pin_project_lite::pin_project;
use std::{
    any::Any,
    fmt, io,
    panic::{AssertUnwindSafe, resume_unwind},
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinHandle};

/// Runs a future as a task of its own. In a simulation, the task belongs to the calling node and ends with it.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> TaskHandle<T> {
    spawn_boxed(Box::pin(task))
}

/// Compiled once for each type of result, and not for each future.
fn spawn_boxed<T: Send + 'static>(task: BoxFuture<'static, T>) -> TaskHandle<T> {
    let Some(scheduler) = simulation() else {
        return TaskHandle(TaskResult::Tokio(real::tasks::spawn(task)));
    };

    let (task, handle) = with_handle(task);
    scheduler.spawn(task);
    handle
}

/// Prepares a task for a simulation: its result goes to the handle. A panic is reported to the handle, and then resumed, so
/// that the scheduler sees it too.
pub(crate) fn with_handle<T: Send + 'static>(task: BoxFuture<'static, T>) -> (BoxFuture<'static, ()>, TaskHandle<T>) {
    let (sender, receiver) = oneshot::channel();

    // Sending fails if the handle was dropped, which detaches the task.
    let task = async move {
        match AssertUnwindSafe(task).catch_unwind().await {
            Ok(result) => drop(sender.send(Ok(result))),
            Err(payload) => {
                drop(sender.send(Err(TaskError::Panicked(panic_message(payload.as_ref())))));
                resume_unwind(payload);
            }
        }
    };
    (Box::pin(task), TaskHandle(TaskResult::Simulated(receiver)))
}

/// Runs a future that may block. Outside of a simulation it has a thread with this name, which ends with the future.
pub fn spawn_dedicated(name: &str, task: impl Future<Output = ()> + Send + 'static) {
    let task = Box::pin(task);
    match simulation() {
        Some(scheduler) => scheduler.spawn(task),
        None => real::tasks::spawn_dedicated(name, task),
    }
}

/// Runs a function that may block, on another thread. A simulation runs it on its own thread, when the future is polled: another thread
/// would end at a different time in each run.
///
/// # Errors
/// The function panicked, or the runtime shuts down.
pub fn spawn_blocking<T: Send + 'static>(
    function: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = io::Result<T>> + Send {
    match simulation() {
        Some(_) => Either::Left(async { Ok(function()) }),
        None => Either::Right(real::tasks::spawn_blocking(Box::new(function))),
    }
}

/// Runs a function that may block, on the calling thread. The other tasks of this thread move to another one, so they go on even if the
/// function never returns. That needs tokio's runtime with several threads. Otherwise, and in a simulation, they wait.
pub fn block_in_place<T>(function: impl FnOnce() -> T) -> T {
    match simulation() {
        Some(_) => function(),
        None => real::tasks::block_in_place(function),
    }
}

/// Lets the tasks that are ready on this thread run first. Unlike that of tokio, it does not ask the kernel for new events.
pub(crate) async fn yield_now() {
    let mut passed = false;
    std::future::poll_fn(|context| match std::mem::replace(&mut passed, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// The number of threads that run the tasks of the caller's runtime.
pub fn workers() -> usize {
    simulation().map_or_else(real::tasks::workers, |_| 1)
}

/// Why a task has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// It panicked with this message. That also fails a simulation.
    #[error("the task panicked: {0}")]
    Panicked(String),
    /// Its node died, or its runtime or simulation ended.
    #[error("the task ended with its node")]
    Cancelled,
}

/// Resolves to the result of a task. Dropping it detaches the task.
#[derive(Debug)]
pub struct TaskHandle<T>(TaskResult<T>);

#[derive(Debug)]
enum TaskResult<T> {
    Tokio(JoinHandle<T>),
    Simulated(oneshot::Receiver<Result<T, TaskError>>),
}

impl<T> TaskHandle<T> {
    /// The handle of a task that was never started.
    #[cfg(feature = "testing")]
    pub(crate) fn cancelled() -> Self {
        TaskHandle(TaskResult::Simulated(oneshot::channel().1))
    }
}

impl<T> Future for TaskHandle<T> {
    type Output = Result<T, TaskError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            TaskResult::Tokio(task) => task.poll_unpin(context).map_err(|error| match error.try_into_panic() {
                Ok(payload) => TaskError::Panicked(panic_message(payload.as_ref())),
                Err(_) => TaskError::Cancelled,
            }),
            TaskResult::Simulated(result) => {
                result.poll_unpin(context).map(|result| result.unwrap_or(Err(TaskError::Cancelled)))
            }
        }
    }
}

/// The message of a caught panic.
pub fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}

/// Waits for this long, counted from the call.
pub fn sleep(time: Duration) -> Sleep {
    sleep_until(Instant::now() + time)
}

/// Waits until the monotonic clock reaches `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    let timer = match simulation() {
        Some(scheduler) => Either::Left(scheduler.sleep_until(deadline)),
        None => Either::Right(real::tasks::sleep_until(deadline)),
    };
    Sleep { timer }
}

pin_project! {
    /// The future of [`sleep`].
    #[must_use = "a future does nothing unless it is awaited"]
    pub struct Sleep {
        #[pin]
        timer: Either<BoxFuture<'static, ()>, tokio::time::Sleep>,
    }
}

impl fmt::Debug for Sleep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sleep").finish_non_exhaustive()
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.project().timer.poll(context)
    }
}

/// Gives up a future that takes longer than this, counted from the call. A future that is ready at the deadline still succeeds.
pub fn timeout<F: Future>(time: Duration, future: F) -> Timeout<F> {
    Timeout { future, deadline: sleep(time) }
}

/// As [`timeout`], until an instant.
pub fn timeout_at<F: Future>(deadline: Instant, future: F) -> Timeout<F> {
    Timeout { future, deadline: sleep_until(deadline) }
}

/// The deadline passed before the future was ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

pin_project! {
    /// The future of [`timeout`].
    #[derive(Debug)]
    #[must_use = "a future does nothing unless it is awaited"]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        deadline: Sleep,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        match this.future.poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => poll_deadline(this.deadline, context).map(Err),
        }
    }
}

/// Ignores tokio's budget of work for a task. Otherwise a future that always uses it up would never time out.
fn poll_deadline(deadline: Pin<&mut Sleep>, context: &mut Context<'_>) -> Poll<Elapsed> {
    pin!(tokio::task::unconstrained(deadline)).poll(context).map(|()| Elapsed)
}

/// Waits for the first of two futures, and drops the other one. If both are ready, the first one wins.
pub fn select2<A, B>(a: A, b: B) -> impl Future<Output = Select2<A::Output, B::Output>> + Send
where
    A: Future + Send,
    B: Future + Send,
{
    Tasks::select2(a, b)
}

/// As [`select2`], for three futures.
pub fn select3<A, B, C>(a: A, b: B, c: C) -> impl Future<Output = Select3<A::Output, B::Output, C::Output>> + Send
where
    A: Future + Send,
    B: Future + Send,
    C: Future + Send,
{
    Tasks::select3(a, b, c)
}
