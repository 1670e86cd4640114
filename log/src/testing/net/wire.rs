//! A connection: two directions, each with a task that sends and a task that delivers.
use super::{arrival, link::Link};
use crate::{
    id::NodeId,
    testing::{
        executor, lock,
        tasks::Task,
        universe::{Life, Universe},
    },
    world::{self, Connection, NetError, Purpose},
};
use bytes::Bytes;
use corduroy_proto::{packet, v1::Packet};
use futures::{StreamExt as _, stream};
use openraft_rt::Select2;
use prost::Message as _;
use std::{
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::mpsc;

/// Packets queued at either end before a sender waits.
const QUEUED_PACKETS: usize = 64;
/// Packets in flight before a sender waits.
const PACKETS_IN_FLIGHT: usize = 256;

/// A connection, as the network sees it. Clones refer to the same connection.
#[derive(Clone)]
pub(super) struct Wire(Arc<Inner>);

struct Inner {
    id: u64,
    purpose: Purpose,
    /// The caller and the callee.
    lives: [Arc<Life>; 2],
    /// State of what each side sends, indexed by [`Side`].
    directions: [Direction; 2],
    lost: Mutex<Option<String>>,
    /// The connection delivers nothing any more, and the nodes have not noticed yet.
    stalled: AtomicBool,
    /// Queue of packets for the callee.
    callee_receives: Mutex<Option<mpsc::WeakSender<Packet>>>,
    tasks: Mutex<Vec<(Side, Role, Arc<Task>)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Caller = 0,
    Callee = 1,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Side::Caller => Side::Callee,
            Side::Callee => Side::Caller,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Sender,
    Deliverer,
}

struct Direction {
    state: Mutex<DirectionState>,
}

struct DirectionState {
    /// Arrival time of the last packet sent. Later packets do not overtake it.
    last_arrival: Duration,
    /// Time at which the next packet can be transmitted, given the bandwidth.
    free: Duration,
    /// The sender closed the connection, and the receiver knows.
    closed: bool,
}

/// A packet in flight with its arrival time. `None` for the bytes: the sender closed the connection.
type InFlight = (Duration, Option<Bytes>);

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {} ({} to {})", self.0.id, self.0.lives[0], self.0.lives[1])
    }
}

impl Wire {
    pub(super) fn id(&self) -> u64 {
        self.0.id
    }

    pub(super) fn purpose(&self) -> Purpose {
        self.0.purpose
    }

    pub(super) fn side_of(&self, node: NodeId) -> Option<Side> {
        [Side::Caller, Side::Callee].into_iter().find(|side| self.life(*side).node == node)
    }

    /// The node at the other end. For a connection of a node to itself, the same node.
    pub(super) fn other(&self, node: NodeId) -> NodeId {
        self.side_of(node).map_or(node, |side| self.life(side.other()).node)
    }

    fn life(&self, side: Side) -> &Arc<Life> {
        &self.0.lives[side as usize]
    }

    fn direction(&self, sender: Side) -> &Direction {
        &self.0.directions[sender as usize]
    }

    /// Arrival time of something that `node` sends now: not before its earlier packets.
    pub(super) fn arrival_after(&self, node: NodeId, latency: Duration) -> Duration {
        match self.side_of(node) {
            Some(side) => self.stamp(side, latency, Duration::ZERO),
            None => executor::elapsed() + latency,
        }
    }

    fn stamp(&self, sender: Side, latency: Duration, transmission: Duration) -> Duration {
        let mut state = lock(&self.direction(sender).state);
        state.free = arrival(transmission, state.free + transmission);
        state.last_arrival = (state.free + latency).max(state.last_arrival);
        state.last_arrival
    }

    pub(super) fn stall(&self) {
        self.0.stalled.store(true, Ordering::Relaxed);
    }

    /// The callee's packet queue, if `caller` opened this connection and it still delivers.
    pub(super) fn receiver_of(&self, caller: NodeId) -> Option<mpsc::Sender<Packet>> {
        let usable = self.life(Side::Caller).node == caller && !self.0.stalled.load(Ordering::Relaxed);
        usable.then(|| lock(&self.0.callee_receives).as_ref()?.upgrade())?
    }

    /// Drops the packets that the node has queued and not sent.
    pub(super) fn stop_sending(&self, universe: &Arc<Universe>, node: NodeId) {
        let tasks = lock(&self.0.tasks).clone();
        for (side, role, task) in tasks {
            if self.life(side).node == node && role == Role::Sender {
                task.cancel(universe);
            }
        }
    }

    /// Makes sends fail and ends the incoming streams, on both sides.
    pub(super) fn lose(&self, universe: &Arc<Universe>, reason: &str) {
        *lock(&self.0.lost) = Some(reason.to_owned());
        let tasks = std::mem::take(&mut *lock(&self.0.tasks));
        for (_, _, task) in tasks {
            task.cancel(universe);
        }
    }

    /// Takes packets from one side and puts them in flight.
    async fn send_packets(
        self,
        universe: Arc<Universe>,
        side: Side,
        mut outgoing: mpsc::Receiver<Packet>,
        flight: mpsc::Sender<InFlight>,
    ) {
        let from = self.life(side).node;
        let to = self.life(side.other()).node;
        loop {
            let bytes = outgoing.recv().await.map(|packet| Bytes::from(packet.encode_to_vec()));
            let last = bytes.is_none();
            let len = bytes.as_ref().map_or(0, Bytes::len);
            let (latency, transmission) = universe.link(from, to, |link| (link.draw_latency(), link.transmission(len)));
            let at = self.stamp(side, latency, transmission);
            if flight.send((at, bytes)).await.is_err() || last {
                return;
            }
        }
    }

    /// Delivers the packets of one side to the other.
    async fn deliver_packets(
        self,
        universe: Arc<Universe>,
        side: Side,
        mut flight: mpsc::Receiver<InFlight>,
        incoming: mpsc::Sender<Packet>,
    ) {
        let sender = self.life(side);
        let receiver = self.life(side.other());
        loop {
            let in_flight = match world::select2(flight.recv(), incoming.closed()).await {
                Select2::First(Some(in_flight)) => in_flight,
                // The sender died with packets queued. `Network` resets the connection later.
                Select2::First(None) => return std::future::pending().await,
                Select2::Second(()) => break,
            };
            let (at, bytes) = in_flight;
            executor::sleep_until(at).await;
            universe.wait_for_link(sender.node, receiver.node).await;
            let limit = universe.link(sender.node, receiver.node, |link| link.quality.max_packet_bytes);
            if limit.zip(bytes.as_ref()).is_some_and(|(limit, bytes)| bytes.len() > limit) {
                universe.stall(&self);
            }
            if self.0.stalled.load(Ordering::Relaxed) {
                universe.link(sender.node, receiver.node, |link| link.stats.dropped += 1);
                return std::future::pending().await;
            }
            let Some(bytes) = bytes else {
                return self.closed(&universe, side);
            };
            {
                let hash = xxhash_rust::xxh3::xxh3_64(&bytes);
                let id = self.0.id;
                universe.trace().detail(format_args!("packet {sender} -> {receiver} ({id}) {hash:016x}"));
            }
            let packet = match packet::decode(bytes) {
                Ok(packet) => packet,
                Err(error) => return universe.lose(self.0.id, &error.to_string()),
            };
            universe.count_messages(&packet);
            if side == Side::Caller && universe.link(sender.node, receiver.node, Link::draw_repeat) {
                universe.repeat(sender.node, receiver.node, packet.clone());
            }
            if incoming.send(packet).await.is_err() {
                break;
            }
        }
        // The receiver closed the connection. If its process is dead, `node_died` handles the connection.
        if receiver.is_alive() {
            universe.lose_later(&self, receiver.node, "closed by peer");
        }
        while flight.recv().await.is_some() {}
        std::future::pending().await
    }

    /// Records that the receiver has learned that the sender closed the connection.
    fn closed(&self, universe: &Arc<Universe>, side: Side) {
        lock(&self.direction(side).state).closed = true;
        if lock(&self.direction(side.other()).state).closed {
            lock(&universe.network).wires.remove(&self.0.id);
        }
    }

    /// The end of the connection at `side`.
    fn end(&self, side: Side, outgoing: mpsc::Sender<Packet>, incoming: mpsc::Receiver<Packet>) -> Connection {
        let wire = self.clone();
        let incoming = stream::unfold((Some(incoming), wire), |(incoming, wire)| async move {
            let mut incoming = incoming?;
            match incoming.recv().await {
                Some(packet) => Some((Ok(packet), (Some(incoming), wire))),
                None => {
                    let lost = lock(&wire.0.lost).clone()?;
                    Some((Err(NetError::Lost(lost)), (None, wire)))
                }
            }
        });
        Connection { outgoing, incoming: incoming.fuse().boxed(), peer: Some(self.life(side.other()).identity()) }
    }
}

/// Creates a connection. Returns the caller's end, the callee's end, and the connection itself.
pub(super) fn connect(
    universe: &Arc<Universe>,
    purpose: Purpose,
    caller: Arc<Life>,
    callee: Arc<Life>,
) -> (Connection, Connection, Wire) {
    let id = {
        let mut network = lock(&universe.network);
        network.next_wire += 1;
        network.next_wire
    };
    let now = executor::elapsed();
    let direction = || Direction { state: Mutex::new(DirectionState { last_arrival: now, free: now, closed: false }) };
    let wire = Wire(Arc::new(Inner {
        id,
        purpose,
        lives: [caller, callee],
        directions: [direction(), direction()],
        lost: Mutex::default(),
        stalled: AtomicBool::new(false),
        callee_receives: Mutex::default(),
        tasks: Mutex::default(),
    }));
    lock(&universe.network).wires.insert(id, wire.clone());

    let carry = |side: Side| {
        let (outgoing, queued) = mpsc::channel(QUEUED_PACKETS);
        let (flight, landing) = mpsc::channel(PACKETS_IN_FLIGHT);
        let (delivered, incoming) = mpsc::channel(QUEUED_PACKETS);
        if side == Side::Caller {
            *lock(&wire.0.callee_receives) = Some(delivered.downgrade());
        }
        let departs = universe.start(wire.clone().send_packets(universe.clone(), side, queued, flight));
        let arrives = universe.start(wire.clone().deliver_packets(universe.clone(), side, landing, delivered));
        lock(&wire.0.tasks).extend([(side, Role::Sender, departs), (side, Role::Deliverer, arrives)]);
        (outgoing, incoming)
    };
    let (caller_sends, callee_receives) = carry(Side::Caller);
    let (callee_sends, caller_receives) = carry(Side::Callee);
    let near = wire.end(Side::Caller, caller_sends, caller_receives);
    let far = wire.end(Side::Callee, callee_sends, callee_receives);
    (near, far, wire)
}
