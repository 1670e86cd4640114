//! Timers on a node's clock, whose speed may change while they run.
use super::{
    clock::SimTime,
    executor::{Timer, sleep},
};
use openraft_rt::Instant as _;
use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

/// Resolves when the node's clock reaches the deadline: never earlier, and late if the clock was sped up meanwhile.
pub struct SimSleep {
    deadline: SimTime,
    timer: Timer,
}

impl fmt::Debug for SimSleep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimSleep").field(&self.deadline).finish()
    }
}

impl SimSleep {
    #[track_caller]
    pub(super) fn until(deadline: SimTime) -> Self {
        SimSleep { deadline, timer: sleep(deadline.until_then()) }
    }
}

impl Future for SimSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        while Pin::new(&mut self.timer).poll(context).is_ready() {
            if SimTime::now() >= self.deadline {
                return Poll::Ready(());
            }
            self.timer = sleep(self.deadline.until_then());
        }
        Poll::Pending
    }
}

/// The timeout passed before the future was ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct SimElapsed;

/// A future with a timeout. If both are ready, the future wins.
pub struct SimTimeout<F> {
    future: Pin<Box<F>>,
    sleep: SimSleep,
}

impl<F> fmt::Debug for SimTimeout<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimTimeout").field(&self.sleep).finish()
    }
}

impl<F> SimTimeout<F> {
    #[track_caller]
    pub(super) fn at(deadline: SimTime, future: F) -> Self {
        SimTimeout { future: Box::pin(future), sleep: SimSleep::until(deadline) }
    }
}

impl<F: Future> Future for SimTimeout<F> {
    type Output = Result<F::Output, SimElapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut self.sleep).poll(context).map(|()| Err(SimElapsed))
    }
}
