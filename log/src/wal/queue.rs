//! The queue between producers (any caller of the WAL) and the WAL's writer, which takes all queued items at once (group commit).
//!
//! It is a mutex, a vector and the writer's waker. There is no timer and no delay: while the writer handles one batch,
//! the next one fills.
//!
//! The mutex is imported from the parent module. It is `std`'s here, and `loom`'s in `log/tests/queue_models.rs`, which
//! includes this file and checks its interleavings.
//!
//! **Invariant**: items leave in the order in which they were pushed, each exactly once. An item goes to the writer, or to the
//! caller of [`Queue::poison`]. A push to a closed queue returns the item to its producer.
//! **Invariant**: an urgent push or a close wakes a waiting writer.
//!
//! The queue has no limit. Producers limit their bytes in flight.
use super::Mutex;
use std::{
    future::poll_fn,
    mem,
    task::{Context, Poll, Waker},
};

/// Whether an item causes a write by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// A caller waits for the item, so write it now.
    Now,
    /// Write the item along with the next urgent one, or at the close.
    Deferred,
}

/// Whether more items can follow the ones that were taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TakeResult {
    /// More items may follow.
    More,
    /// These were the last items. There may be none.
    Last,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    Closed,
    Poisoned,
}

struct State<T> {
    items: Vec<T>,
    /// Whether one of `items` is urgent.
    urgent: bool,
    phase: Phase,
    /// The waker of the writer, while it waits.
    waker: Option<Waker>,
}

/// A queue with many producers and one consumer.
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        let state = State { items: Vec::new(), urgent: false, phase: Phase::Open, waker: None };
        Queue { state: Mutex::new(state) }
    }

    /// Adds an item at the end. Returns it if the queue is closed.
    pub(crate) fn push(&self, item: T, urgency: Urgency) -> Result<(), T> {
        let waker = {
            let mut state = self.lock();
            if state.phase != Phase::Open {
                return Err(item);
            }
            state.items.push(item);
            if urgency == Urgency::Deferred {
                return Ok(());
            }
            state.urgent = true;
            state.waker.take()
        };

        wake(waker);
        Ok(())
    }

    /// Closes the queue. The writer still gets the queued items, and then learns of the end.
    pub(crate) fn close(&self) {
        let waker = {
            let mut state = self.lock();
            if state.phase == Phase::Open {
                state.phase = Phase::Closed;
            }
            state.waker.take()
        };
        wake(waker);
    }

    /// Closes the queue after a failure. Returns the queued items, so that the caller can report them as failed.
    pub(crate) fn poison(&self) -> Vec<T> {
        let mut state = self.lock();
        state.phase = Phase::Poisoned;
        state.urgent = false;
        mem::take(&mut state.items)
    }

    /// Whether the queue is closed or poisoned.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().phase != Phase::Open
    }

    /// Whether [`Queue::poison`] was called.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.lock().phase == Phase::Poisoned
    }

    /// Waits for an urgent item or the end, then moves all items into `into`, which must be empty. Only one task, the
    /// writer, may wait at a time.
    pub(crate) async fn take(&self, into: &mut Vec<T>) -> TakeResult {
        poll_fn(|cx| self.poll_take(cx, into)).await
    }

    fn poll_take(&self, cx: &mut Context<'_>, into: &mut Vec<T>) -> Poll<TakeResult> {
        assert!(into.is_empty(), "take was called with {} unprocessed items", into.len());
        let mut state = self.lock();
        if state.phase == Phase::Open && !state.urgent {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Self::move_all(&mut state, into))
    }

    /// Moves all items into `into`, which must be empty, without waiting: for a writer that has other work.
    pub(crate) fn take_now(&self, into: &mut Vec<T>) -> TakeResult {
        assert!(into.is_empty(), "take_now was called with {} unprocessed items", into.len());
        Self::move_all(&mut self.lock(), into)
    }

    fn move_all(state: &mut State<T>, into: &mut Vec<T>) -> TakeResult {
        // Swap the vectors to reuse their allocations.
        mem::swap(&mut state.items, into);
        state.urgent = false;
        if state.phase == Phase::Open { TakeResult::More } else { TakeResult::Last }
    }

    fn lock(&self) -> impl std::ops::DerefMut<Target = State<T>> + '_ {
        self.state.lock().expect("nothing panics while it holds the queue")
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}
