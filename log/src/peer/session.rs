//! The calling side of one connection: requests that wait for responses, and streams that wait for acks.
use super::{
    beats::{BeatId, Beats},
    outbox::Outbox,
};
use crate::{id::PartitionId, vitals::Condition, wal::Space};
use bytes::Bytes;
use corduroy_proto::{
    Timestamp,
    v1::{
        AppendAck, AppendBatch, AppendClose, AppendOpen, ClockReading, DiskSpace, Heartbeat, HeartbeatAcks,
        NodeCondition, PeerRequest, PeerResponse, ProcessesGone, peer_message::Body, peer_request, peer_response,
    },
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{mpsc, oneshot};

/// The pending requests and streams of one connection. Closing it tells every waiter that no response will come.
#[derive(Debug)]
pub(crate) struct Session {
    outbox: Outbox,
    next: AtomicU64,
    waiting: Mutex<Option<Waiters>>,
}

#[derive(Debug, Default)]
struct Waiters {
    requests: BTreeMap<u64, oneshot::Sender<peer_response::Body>>,
    streams: BTreeMap<u64, mpsc::UnboundedSender<AppendAck>>,
    beats: Beats,
}

impl Session {
    pub(crate) fn new(outbox: Outbox) -> Arc<Self> {
        Arc::new(Session { outbox, next: AtomicU64::new(1), waiting: Mutex::new(Some(Waiters::default())) })
    }

    /// Runs `change` on the waiters. `None`: the session is closed.
    fn with<T>(&self, change: impl FnOnce(&mut Waiters) -> T) -> Option<T> {
        self.waiting.lock().expect("bookkeeping does not panic").as_mut().map(change)
    }

    /// Sends a request. The receiver fails when the connection is lost. `None`: it is lost already.
    pub(crate) fn request(&self, partition: PartitionId, body: peer_request::Body) -> Option<PendingRequest<'_>> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.with(|waiting| waiting.requests.insert(id, sender))?;
        let sent = self.outbox.send(Body::Request(PeerRequest { id, partition: partition.0, body: Some(body) }));
        sent.then_some(PendingRequest { session: self, id, answer })
    }

    /// Waits until the connection has room for records. This may never end if the connection is lost.
    pub(crate) async fn wait_for_room(&self) {
        std::future::poll_fn(|cx| self.outbox.poll_room(cx)).await;
    }

    /// Opens a replication stream. `None`: the connection is lost.
    pub(crate) fn open_append(self: &Arc<Self>, partition: PartitionId) -> Option<AppendStream> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, acks) = mpsc::unbounded_channel();
        self.with(|waiting| waiting.streams.insert(id, sender))?;
        Some(AppendStream { session: self.clone(), id, unopened: Some(partition), acks })
    }

    /// Sends this node's condition: disk space, overdue writes, wrong clock, shutdown.
    pub(crate) fn send_condition(&self, condition: Condition) {
        let space = match condition.space {
            Space::Plenty => DiskSpace::Plenty,
            Space::Low => DiskSpace::Low,
            Space::Full => DiskSpace::Full,
        };
        let Condition { writes_overdue, leaving, halting, clock_wrong, .. } = condition;
        self.outbox.send(Body::Condition(NodeCondition {
            space: space.into(),
            writes_overdue,
            leaving,
            halting,
            clock_wrong,
        }));
    }

    /// Sends this node's clock reading.
    pub(crate) fn send_clock(&self, wall: Timestamp) {
        self.outbox.send(Body::Clock(ClockReading { time: wall.0 }));
    }

    /// Sends the list of the partitions that this node leads.
    pub(crate) fn send_leaderships(&self, list: Bytes) {
        self.outbox.send(Body::Leaderships(list));
    }

    /// Sends the list of processes that this node believes dead.
    pub(crate) fn send_death_report(&self, gone: ProcessesGone) {
        self.outbox.send(Body::Gone(gone));
    }

    /// Sends a heartbeat, now or together with those that are held back. `None`: the connection is lost.
    pub(crate) fn beat(&self, beat: Heartbeat) -> Option<PendingBeat<'_>> {
        let (sender, answer) = oneshot::channel();
        let (id, message) = self.with(|waiting| waiting.beats.push(beat, sender))?;
        let sent = message.is_none_or(|message| self.outbox.send(Body::Heartbeats(message)));
        sent.then_some(PendingBeat { session: self, id, answer })
    }

    /// Holds heartbeats back until there are this many, or until [`Session::flush_beats`].
    pub(crate) fn hold_beats(&self, count: usize) {
        self.with(|waiting| waiting.beats.hold(count));
    }

    /// Sends the heartbeats that are held back.
    pub(crate) fn flush_beats(&self) {
        if let Some(message) = self.with(|waiting| waiting.beats.flush()).flatten() {
            self.outbox.send(Body::Heartbeats(message));
        }
    }

    /// Delivers acks to the senders of heartbeats.
    pub(crate) fn deliver_beat_acks(&self, acks: HeartbeatAcks) {
        self.with(|waiting| waiting.beats.deliver(acks));
    }

    /// Delivers a response. After its deadline a request has no waiter, and the response is dropped.
    pub(crate) fn deliver_response(&self, response: PeerResponse) {
        let waiter = self.with(|waiting| waiting.requests.remove(&response.id)).flatten();
        if let (Some(waiter), Some(body)) = (waiter, response.body) {
            waiter.send(body).ok();
        }
    }

    /// Delivers an ack to its stream.
    pub(crate) fn deliver_ack(&self, ack: AppendAck) {
        let stream = self.with(|waiting| waiting.streams.get(&ack.stream).cloned()).flatten();
        if let Some(stream) = stream {
            stream.send(ack).ok();
        }
    }

    /// Ends all waits, because the connection is lost.
    pub(crate) fn close(&self) {
        self.waiting.lock().expect("bookkeeping does not panic").take();
    }
}

/// A request in flight. Dropping it cancels the wait.
pub(crate) struct PendingRequest<'s> {
    session: &'s Session,
    id: u64,
    answer: oneshot::Receiver<peer_response::Body>,
}

impl PendingRequest<'_> {
    /// Waits for the response. `None`: the connection was lost first.
    pub(crate) async fn answer(mut self) -> Option<peer_response::Body> {
        (&mut self.answer).await.ok()
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.session.with(|waiting| waiting.requests.remove(&self.id));
    }
}

/// A heartbeat in flight. Dropping it cancels the wait.
pub(crate) struct PendingBeat<'s> {
    session: &'s Session,
    id: BeatId,
    answer: oneshot::Receiver<AppendAck>,
}

impl PendingBeat<'_> {
    /// Waits for the ack. `None`: the connection was lost first.
    pub(crate) async fn answer(mut self) -> Option<AppendAck> {
        (&mut self.answer).await.ok()
    }
}

impl Drop for PendingBeat<'_> {
    fn drop(&mut self) {
        self.session.with(|waiting| waiting.beats.forget(self.id));
    }
}

/// A replication stream of one partition. Dropping it closes it on both ends.
pub(crate) struct AppendStream {
    session: Arc<Session>,
    id: u64,
    /// The partition, until the first append. The peer is told of the stream only with that append. If it were told earlier and did
    /// not run the partition, its immediate refusal would cut short openraft's backoff.
    unopened: Option<PartitionId>,
    acks: mpsc::UnboundedReceiver<AppendAck>,
}

impl AppendStream {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Sends an append. `false`: the connection is lost.
    pub(crate) fn send(&mut self, append: AppendBatch) -> bool {
        if let Some(partition) = self.unopened.take() {
            self.session.outbox.send(Body::AppendOpen(AppendOpen { stream: self.id, partition: partition.0 }));
        }
        self.session.outbox.send(Body::Append(append))
    }

    /// Ready when the connection has room for an append. [`AppendStream::poll_ack`] reports a lost connection.
    pub(crate) fn poll_room(&self, cx: &mut std::task::Context<'_>) -> std::task::Poll<()> {
        self.session.outbox.poll_room(cx)
    }

    /// Polls for the next ack. `None`: the connection is lost.
    pub(crate) fn poll_ack(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Option<AppendAck>> {
        self.acks.poll_recv(cx)
    }
}

impl Drop for AppendStream {
    fn drop(&mut self) {
        let is_connected = self.session.with(|waiting| waiting.streams.remove(&self.id)).is_some();
        if is_connected && self.unopened.is_none() {
            self.session.outbox.send(Body::AppendClose(AppendClose { stream: self.id }));
        }
    }
}
