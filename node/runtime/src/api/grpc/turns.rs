//! Counts the processor time of a gRPC call against the [`Share`] of its sender. Calls without a name are not counted.
//!
//! | work | how it is counted |
//! |---|---|
//! | until the response begins: scanning and decoding the request, and the handler | [`CallTurns::run`] takes a turn for each poll |
//! | encoding the response, and decoding later requests of the Log service's streams | [`Metered`] charges the time, and pauses between messages |
//!
//! [`Metered`] takes no turns, because a slow client can stop its polls. Then it would keep a turn from the other calls of its name.
//!
//! **Invariant**: bytes that arrive while a call waits for a turn count against the memory of its sender. HTTP/2 does not tell how
//! many it has buffered, so they are moved to a [`Backlog`].
use super::{STREAM_WINDOW, error_codes::Failure};
use crate::security::access::{QuotaPermit, Share};
use axum::body::{Body, Bytes};
use futures::{FutureExt as _, Stream, future::BoxFuture};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::{Context, Poll, Waker, ready},
    time::Instant,
};
use tokio::task::coop::poll_proceed;

/// Estimated bytes of a frame in a backlog, without its data.
const FRAME_BYTES: usize = 512;
/// A handler yields after this many bytes of its request, so that a fast sender cannot extend one turn for ever.
const TURN_BYTES: usize = 256 << 10;

/// The turns of one call, in the extensions of its request. The default is for a sender without a name, and does nothing.
#[derive(Clone, Default)]
pub(super) struct CallTurns {
    share: Option<Share>,
    /// Gone when the handler has dropped the body of the request.
    backlog: Weak<Mutex<Backlog>>,
}

impl CallTurns {
    /// Creates the turns of a call, and wraps the body of its request.
    pub(super) fn begin(share: Share, body: &mut Body) -> Self {
        let backlog = Arc::new(Mutex::new(Backlog { body: std::mem::take(body), ..Backlog::default() }));
        let turns = CallTurns { share: Some(share), backlog: Arc::downgrade(&backlog) };
        *body = Body::new(BackloggedBody { backlog, bytes_since_yield: 0 });
        turns
    }

    /// The turns of the request that has these extensions.
    pub(super) fn of(extensions: &http::Extensions) -> Self {
        extensions.get::<CallTurns>().cloned().unwrap_or_default()
    }

    /// Runs a call, and takes a turn for each poll of it.
    pub(super) async fn run<F: Future>(&self, call: F) -> F::Output {
        let Some(share) = &self.share else { return call.await };
        let mut call = pin!(call);
        let mut turns = share.turns();

        poll_fn(|cx| {
            let mut had_turn = false;
            let polled = turns.poll(cx, |cx| {
                had_turn = true;
                call.as_mut().poll(cx)
            });
            if !had_turn && let Some(backlog) = self.backlog.upgrade() {
                lock(&backlog).read_ahead(share, cx);
            }
            polled
        })
        .await
    }

    /// Counts the polls of a stream or a body that outlives [`CallTurns::run`].
    pub(super) fn meter<T>(&self, inner: T) -> Metered<T> {
        Metered { inner, share: self.share.clone(), pause: None }
    }
}

/// The body of a request, with the frames that have arrived while its call waited for a turn.
#[derive(Default)]
struct Backlog {
    body: Body,
    frames: VecDeque<QueuedFrame>,
    /// The memory of `frames`.
    bytes: usize,
    /// Memory for the bytes that HTTP/2 buffers while the backlog is full.
    window: Option<QuotaPermit>,
    /// Follows the last frame.
    error: Option<axum::Error>,
    /// The task that waits for the next frame. A handler may have passed the body to another task.
    reader: Option<Waker>,
}

struct QueuedFrame {
    frame: Frame<Bytes>,
    _memory: QuotaPermit,
}

fn lock(backlog: &Mutex<Backlog>) -> MutexGuard<'_, Backlog> {
    backlog.lock().unwrap_or_else(PoisonError::into_inner)
}

fn frame_bytes(frame: &Frame<Bytes>) -> usize {
    FRAME_BYTES + frame.data_ref().map_or(0, Bytes::len)
}

impl Backlog {
    /// Queues the frames that have arrived. If the sender has no memory for them, the request fails.
    fn read_ahead(&mut self, share: &Share, cx: &mut Context<'_>) {
        if let Err(error) = self.fill(share, cx) {
            *self = Backlog { error: Some(error), reader: self.reader.take(), ..Backlog::default() };
        }

        // The body remembers only the task that has polled it last.
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn fill(&mut self, share: &Share, cx: &mut Context<'_>) -> Result<(), axum::Error> {
        let no_memory = || axum::Error::new(Failure::no_message_memory().into_status());

        while self.window.is_none() {
            let Poll::Ready(next) = Pin::new(&mut self.body).poll_frame(cx) else { break };
            let Some(frame) = next.transpose()? else {
                self.body = Body::empty();
                break;
            };

            let bytes = frame_bytes(&frame);
            self.frames.push_back(QueuedFrame { frame, _memory: share.reserve(bytes).ok_or_else(no_memory)? });
            self.bytes += bytes;
            if self.bytes >= STREAM_WINDOW as usize {
                self.window = Some(share.reserve(STREAM_WINDOW as usize).ok_or_else(no_memory)?);
            }
        }
        Ok(())
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Some(QueuedFrame { frame, .. }) = self.frames.pop_front() {
            self.bytes -= frame_bytes(&frame);
            return Poll::Ready(Some(Ok(frame)));
        }
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }

        self.window = None;
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.reader = polled.is_pending().then(|| cx.waker().clone());
        polled
    }
}

/// The body of a request, as its handler reads it.
struct BackloggedBody {
    backlog: Arc<Mutex<Backlog>>,
    bytes_since_yield: usize,
}

impl HttpBody for BackloggedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.bytes_since_yield >= TURN_BYTES {
            self.bytes_since_yield = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let next = ready!(lock(&self.backlog).poll_frame(cx));
        if let Some(Ok(frame)) = &next {
            self.bytes_since_yield += frame_bytes(frame);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        let backlog = lock(&self.backlog);
        backlog.frames.is_empty() && backlog.error.is_none() && backlog.body.is_end_stream()
    }
}

/// A stream or a body whose polls are charged to a share. After each item it pauses while the name has used more than its share.
/// It does not pause before the first one, because a response is not counted as memory until it is encoded.
pub(super) struct Metered<T> {
    inner: T,
    share: Option<Share>,
    pause: Option<BoxFuture<'static, ()>>,
}

impl<T: Unpin> Metered<T> {
    fn poll_metered<R>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        let Some(share) = &self.share else { return poll(Pin::new(&mut self.inner), cx) };
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }

        // One buffer can hold many thousands of messages. tokio's budget lets other tasks run between them.
        let budget = ready!(poll_proceed(cx));
        let began = Instant::now();
        let polled = poll(Pin::new(&mut self.inner), cx);
        share.charge(began.elapsed());
        if polled.is_ready() {
            budget.made_progress();
        }

        // Mostly there is no pause. That needs no allocation.
        if polled.is_ready() && share.pause().now_or_never().is_none() {
            let share = share.clone();
            self.pause = Some(Box::pin(async move { share.pause().await }));
        }
        polled
    }
}

impl<T: Stream + Unpin> Stream for Metered<T> {
    type Item = T::Item;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T::Item>> {
        self.get_mut().poll_metered(cx, |inner, cx| inner.poll_next(cx))
    }
}

impl<T: HttpBody + Unpin> HttpBody for Metered<T> {
    type Data = T::Data;
    type Error = T::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<T::Data>, T::Error>>> {
        self.get_mut().poll_metered(cx, |inner, cx| inner.poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::access::{Pacer, Shares};
    use axum::body::to_bytes;
    use corduroy_log::Limits;
    use futures::{StreamExt as _, stream};
    use std::{convert::Infallible, thread::available_parallelism, time::Duration};
    use tokio::sync::oneshot;
    use tonic::{Code, Status};

    const MIB: usize = 1 << 20;

    /// A body of frames of 1 MiB, each filled with its number.
    fn numbered_frames(count: u8) -> Body {
        Body::from_stream(stream::iter(0..count).map(|number| Ok::<_, Infallible>(vec![number; MIB])))
    }

    /// Uses all turns of a name until the result is dropped.
    async fn take_all_turns(share: &Share) -> Vec<oneshot::Sender<()>> {
        let mut finishes = Vec::new();
        for _ in 0..available_parallelism().map_or(1, usize::from) {
            let (began, has_begun) = oneshot::channel();
            let (finish, may_finish) = oneshot::channel::<()>();
            let share = share.clone();
            let work = move || (began.send(()), may_finish.blocking_recv());
            drop(tokio::spawn(async move { share.compute(work).await.map(drop) }));
            has_begun.await.expect("it begins");
            finishes.push(finish);
        }
        finishes
    }

    #[tokio::test]
    async fn request_that_waits_for_a_turn_is_counted_and_kept_in_order() {
        // The frames of a request, and its memory: they themselves, or a full backlog and a window.
        for (frames, counted_mib) in [(1, 1), (20, 8)] {
            let shares = Shares::new(100 * MIB, &Limits::default(), Pacer::default());
            let busy = take_all_turns(&shares.of("eve")).await;
            let mut body = numbered_frames(frames);
            let turns = CallTurns::begin(shares.of("eve"), &mut body);

            let mut call = pin!(turns.run(to_bytes(body, usize::MAX)));
            assert!(call.as_mut().now_or_never().is_none());
            assert_eq!(shares.memory().held_by("eve") / MIB, counted_mib);

            drop(busy);
            let received = call.await.expect("there is memory");
            assert!(received.iter().step_by(MIB).copied().eq(0..frames));
            assert_eq!(shares.memory().held_by("eve"), 0);
        }
    }

    #[tokio::test]
    async fn waiting_request_without_memory_is_refused_as_busy() {
        let shares = Shares::new(4 * MIB, &Limits::default(), Pacer::default());
        let busy = take_all_turns(&shares.of("eve")).await;
        let mut body = numbered_frames(20);
        let turns = CallTurns::begin(shares.of("eve"), &mut body);

        let mut call = pin!(turns.run(to_bytes(body, usize::MAX)));
        assert!(call.as_mut().now_or_never().is_none());
        assert_eq!(shares.memory().held_by("eve"), 0);

        drop(busy);
        let error = call.await.expect_err("her share is 3 MiB");
        assert_eq!(Status::from_error(error.into()).code(), Code::ResourceExhausted);
    }

    #[tokio::test]
    async fn costly_message_pauses_its_stream_only_beside_other_names() {
        let second_is_ready = |is_alone: bool| {
            let shares = Shares::new(MIB, &Limits::default(), Pacer::default());
            let eve = shares.of("eve");
            assert!(eve.in_turns(async {}).now_or_never().is_some());
            if !is_alone {
                shares.note_visitor();
            }

            let encode = |number: u8| {
                // As if encoding had taken this long.
                eve.add_usage(Duration::from_secs(60), Instant::now());
                number
            };

            let turns = CallTurns::begin(eve.clone(), &mut Body::empty());
            let mut messages = turns.meter(stream::iter([1, 2]).map(encode));
            assert_eq!(messages.next().now_or_never(), Some(Some(1)));
            messages.next().now_or_never().is_some()
        };
        assert_eq!([true, false].map(second_is_ready), [true, false]);
    }
}
