//! Packs waiting messages into packets. Each packet also has `confirmed`, the sequence number of this node's last WAL record on
//! disk. Peers use it to detect a data directory that was rolled back (`handshake`).
//!
//! ```text
//!   send ─┬─ the connection is idle ─────────▶ packet of one message ──┬─▶ connection
//!         └─▶ queue ─▶ writer task ─▶ packet of all waiting messages ──┘
//! ```
//!
//! Entries, and appends that are forwarded to a leader, wait for room before they are queued ([`Outbox::poll_room`]), so a slow
//! connection delays them instead of filling memory. All other messages are few: an ack per append, and a request per
//! vote, heartbeat, read or call, whose callers limit how many are in progress.
use super::handshake::PeerDirectory;
use crate::{limits::APPEND_ENTRIES, telemetry::work, world};
use corduroy_proto::{
    packet,
    v1::{AppendBatch, Packet, PeerMessage, peer_message::Body},
};
use prost::Message as _;
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};
use tokio::sync::mpsc;

/// A packet is closed at this size: large enough to amortize its fixed cost, small enough that votes and acks behind it
/// do not wait long.
const PACKET_BYTES: usize = 256 << 10;
/// Entries are accepted while fewer bytes than this wait on a connection.
const ROOM_BYTES: usize = 8 << 20;

/// Approximate size of a message without its payload.
const OVERHEAD: usize = 64;

/// Maximum number of elements in a list message (heartbeats, death reports).
pub(crate) const MAX_LISTED: usize = 1024;

/// Proves that no packet exceeds the receiver's limit on elements. Before its last message, a packet has less than `PACKET_BYTES`,
/// and every `OVERHEAD` bytes of that are at most two elements (a message, and its entry or list element). The last message adds at
/// most `APPEND_ENTRIES` or `MAX_LISTED` more.
const _: () = assert!(2 * (PACKET_BYTES / OVERHEAD + 1) + APPEND_ENTRIES <= packet::MAX_ELEMENTS);
const _: () = assert!(2 * (PACKET_BYTES / OVERHEAD + 1) + MAX_LISTED < packet::MAX_ELEMENTS);

/// The send queue of one connection. Clones share it. The writer task ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Outbox {
    queue: mpsc::UnboundedSender<Body>,
    load: Arc<Load>,
    connection: mpsc::Sender<Packet>,
    confirmed: Confirmed,
}

/// Reads how much this node has on disk. Called after the messages of a packet are known, so that it covers everything
/// they depend on.
type Confirmed = Arc<dyn Fn() -> u64 + Send + Sync>;

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").field("load", &self.load).finish_non_exhaustive()
    }
}

/// The size of what waits in the queue.
#[derive(Debug, Default)]
struct Load(Mutex<LoadState>);

#[derive(Debug, Default)]
struct LoadState {
    bytes: usize,
    /// Tasks that wait for room.
    wakers: Vec<Waker>,
}

impl Load {
    fn lock(&self) -> MutexGuard<'_, LoadState> {
        self.0.lock().expect("no panic while it is locked")
    }

    fn sent(&self, bytes: usize) {
        let wakers = {
            let mut waiting = self.lock();
            assert!(bytes <= waiting.bytes, "{bytes} bytes were sent, but only {} were queued", waiting.bytes);
            waiting.bytes -= bytes;
            if waiting.bytes < ROOM_BYTES { std::mem::take(&mut waiting.wakers) } else { Vec::new() }
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Outbox {
    /// Starts the writer task of a connection.
    pub(crate) fn start(connection: mpsc::Sender<Packet>, directory: Arc<PeerDirectory>) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        let load = Arc::new(Load::default());
        let confirmed: Confirmed = Arc::new(move || directory.confirmed());
        drop(world::spawn(write(waiting, load.clone(), connection.clone(), confirmed.clone())));
        Outbox { queue, load, connection, confirmed }
    }

    /// Sends a message, or queues it behind others. `false`: the connection is lost.
    pub(crate) fn send(&self, message: Body) -> bool {
        work::count_message(&message);
        let mut load = self.load.lock();
        // On an idle connection there is nothing to overtake or to share a packet with, so this needs no writer task.
        if load.bytes == 0
            && self.connection.capacity() == self.connection.max_capacity()
            && let Ok(slot) = self.connection.try_reserve()
        {
            drop(load);
            slot.send(Packet { messages: vec![PeerMessage { body: Some(message) }], confirmed: (self.confirmed)() });
            return true;
        }

        load.bytes += size(&message);
        drop(load);
        self.queue.send(message).is_ok()
    }

    /// Ready when there is room for records. The caller must also watch for the end of the connection.
    pub(crate) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut waiting = self.load.lock();
        if waiting.bytes < ROOM_BYTES {
            return Poll::Ready(());
        }

        if !waiting.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }
}

async fn write(
    mut waiting: mpsc::UnboundedReceiver<Body>,
    load: Arc<Load>,
    connection: mpsc::Sender<Packet>,
    confirmed: Confirmed,
) {
    while let Some(first) = waiting.recv().await {
        let mut bytes = size(&first);
        let mut messages = Vec::with_capacity(1 + waiting.len().min(PACKET_BYTES / OVERHEAD));
        messages.push(PeerMessage { body: Some(first) });
        while bytes < PACKET_BYTES {
            let Ok(next) = waiting.try_recv() else { break };
            bytes += size(&next);
            messages.push(PeerMessage { body: Some(next) });
        }

        if connection.send(Packet { messages, confirmed: confirmed() }).await.is_err() {
            return;
        }
        load.sent(bytes);
    }
}

/// Approximate size of a message on the wire.
fn size(message: &Body) -> usize {
    let list = |len: usize| OVERHEAD * (1 + len);
    match message {
        Body::Append(append) => append_size(append),
        Body::Heartbeats(heartbeats) => list(heartbeats.beats.len()),
        Body::HeartbeatAcks(answers) => list(answers.acks.len()),
        Body::Gone(gone) => list(gone.processes.len() + gone.logs.len()),
        Body::Leaderships(list) => OVERHEAD + list.len(),
        // Appends and calls have payloads.
        Body::Request(request) => OVERHEAD + request.encoded_len(),
        Body::Response(response) => OVERHEAD + response.encoded_len(),
        _ => OVERHEAD,
    }
}

/// Approximate size of an append on the wire and in memory.
pub(crate) fn append_size(append: &AppendBatch) -> usize {
    append.entries.iter().map(|entry| entry.payload.len() + OVERHEAD).sum::<usize>() + OVERHEAD
}
