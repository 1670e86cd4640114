//! Implements openraft's `AsyncRuntime` with the tasks and timers of `world`, so that Raft runs on tokio or in a simulation.
use super::{
    Elapsed, Instant, Rng as _, Sleep, TaskError, TaskHandle, Timeout, real, scheduler::simulation, tasks,
    watch::OrderedWatch,
};
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use std::{convert::Infallible, io, time::Duration};

/// The runtime that openraft is instantiated with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tasks;

impl AsyncRuntime for Tasks {
    type JoinError = TaskError;
    type JoinHandle<T: OptionalSend + 'static> = TaskHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = ThreadRng;
    type Mpsc = TokioMpsc;
    type Watch = OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> TaskHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tasks::spawn(future)
    }

    fn spawn_blocking<F, T>(function: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        tasks::spawn_blocking(function)
    }

    fn sleep(duration: Duration) -> Sleep {
        tasks::sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        tasks::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        tasks::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Instant, future: F) -> Timeout<F> {
        tasks::timeout_at(deadline, future)
    }

    fn is_panic(error: &TaskError) -> bool {
        matches!(error, TaskError::Panicked(_))
    }

    fn thread_rng() -> ThreadRng {
        ThreadRng
    }

    /// Starts nothing: tasks run on the runtime of their caller.
    fn new(_threads: usize) -> Self {
        Tasks
    }

    /// Only the test suites of openraft call this. The future gets a new tokio runtime.
    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        TokioRuntime::new(2).block_on(future)
    }
}

/// The randomness with which openraft draws its election timeouts.
#[derive(Debug)]
pub struct ThreadRng;

impl rand_core::TryRng for ThreadRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(next_u64() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        bytes.fill_with(|| next_u64() as u8);
        Ok(())
    }
}

fn next_u64() -> u64 {
    simulation().map_or_else(|| real::RealRng.next_u64(), |scheduler| scheduler.next_u64())
}
