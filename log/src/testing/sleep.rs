//! Timers on a node's clock, whose speed may change while they run.
use super::{
    clock::time_until,
    executor::{Timer, sleep},
};
use crate::world::Instant;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

/// Resolves when the node's clock reaches the deadline: never earlier, and late if the clock was sped up meanwhile.
pub(super) struct SimSleep {
    deadline: Instant,
    timer: Timer,
}

impl SimSleep {
    #[track_caller]
    pub(super) fn until(deadline: Instant) -> Self {
        SimSleep { deadline, timer: sleep(time_until(deadline)) }
    }
}

impl Future for SimSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        while Pin::new(&mut self.timer).poll(context).is_ready() {
            if Instant::now() >= self.deadline {
                return Poll::Ready(());
            }
            self.timer = sleep(time_until(self.deadline));
        }
        Poll::Pending
    }
}
