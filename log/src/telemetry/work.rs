//! Counts the work that entries cause: messages to peers, writes to their sockets, and polls of tasks.
//!
//! These counters belong to the process, because tasks and sockets do not know their node. A scrape copies them to its recorder.
use super::{Recorder, catalog};
use corduroy_proto::v1::peer_message::Body;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) static SOCKET_WRITES: EventCounter = EventCounter::new();
pub(crate) static TASK_POLLS: EventCounter = EventCounter::new();
/// Indexed by [`MessageKind`].
static MESSAGES: [EventCounter; MessageKind::ALL.len()] = [const { EventCounter::new() }; MessageKind::ALL.len()];

/// A counter with a cache line of its own, so that threads that count different events do not slow each other down.
#[repr(align(128))]
pub(crate) struct EventCounter(AtomicU64);

impl EventCounter {
    const fn new() -> Self {
        EventCounter(AtomicU64::new(0))
    }

    pub(crate) fn add(&self, events: u64) {
        self.0.fetch_add(events, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The kinds of messages between nodes that are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// An append with entries.
    Append,
    /// An append without entries, which carries the commit index.
    Commit,
    /// The answer to appends.
    Ack,
    /// The heartbeat of one partition.
    Heartbeat,
    /// The answer to the heartbeat of one partition.
    HeartbeatAck,
    /// Any other message, such as a vote, a ping or a forwarded request.
    Other,
}

impl MessageKind {
    /// All kinds.
    pub const ALL: [MessageKind; 6] =
        [Self::Append, Self::Commit, Self::Ack, Self::Heartbeat, Self::HeartbeatAck, Self::Other];

    /// The value of the label `kind`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Commit => "commit",
            Self::Ack => "ack",
            Self::Heartbeat => "heartbeat",
            Self::HeartbeatAck => "heartbeat-ack",
            Self::Other => "other",
        }
    }

    pub(crate) fn of(message: &Body) -> Self {
        match message {
            Body::Append(append) if append.entries.is_empty() => Self::Commit,
            Body::Append(_) => Self::Append,
            Body::AppendAck(_) => Self::Ack,
            Body::Heartbeats(_) => Self::Heartbeat,
            Body::HeartbeatAcks(_) => Self::HeartbeatAck,
            _ => Self::Other,
        }
    }
}

/// How often a message counts. Heartbeats and their answers count once per partition, because each is work for a Raft group.
pub(crate) fn message_count(message: &Body) -> u64 {
    match message {
        Body::Heartbeats(heartbeats) => heartbeats.beats.len() as u64,
        Body::HeartbeatAcks(answers) => answers.acks.len() as u64,
        _ => 1,
    }
}

/// Counts a message that is sent to a peer.
pub(crate) fn count_message(message: &Body) {
    MESSAGES[MessageKind::of(message) as usize].add(message_count(message));
}

/// Copies all counters to a recorder.
pub(crate) fn report(to: &Recorder) {
    for kind in MessageKind::ALL {
        to.counter(&catalog::PEER_MESSAGES, &[kind.as_str()]).absolute(MESSAGES[kind as usize].get());
    }
    to.counter(&catalog::PEER_SOCKET_WRITES, &[]).absolute(SOCKET_WRITES.get());
    to.counter(&catalog::TASK_POLLS, &[]).absolute(TASK_POLLS.get());
}
