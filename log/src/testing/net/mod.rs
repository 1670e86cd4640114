//! Links between nodes and the connections over them.
//!
//! ```text
//!   outgoing ─▶ send_packets (sets arrival time) ─▶ in flight ─▶ deliver_packets (waits for it) ─▶ incoming
//! ```
//!
//! **Invariant**: a connection delivers in order and without gaps until it is lost. A cut link delays packets; only the
//! keepalive ends the connection.
//!
//! **Invariant**: nodes learn of events no faster than packets travel. The end of a process, a closed connection and a
//! refusal arrive after one latency; a power cut and a cut link are noticed only by a timeout.
use super::{
    LinkStats, executor, lock,
    universe::{Death, Life, Universe},
};
use crate::{
    connection_audit::ConnectionAudit,
    id::NodeId,
    telemetry::{MessageKind, work::message_count},
    world::{Connection, Net, NetError, Purpose, TunnelEnd},
};
use corduroy_proto::v1::Packet;
use futures::future::BoxFuture;
use link::Link;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Notify, mpsc};
use wire::Wire;

mod link;
mod tunnel;
mod wire;

pub use link::SimLink;

/// Maximum number of connections that wait at a listener to be accepted. Further ones fail.
const ACCEPTED_CONNECTIONS: usize = 64;

struct Listener {
    life: Arc<Life>,
    accepted: mpsc::Sender<Connection>,
}

impl Listener {
    fn is_open(&self) -> bool {
        self.life.is_alive() && !self.accepted.is_closed()
    }
}

/// All links, listeners and connections.
#[derive(Default)]
pub(super) struct Network {
    /// The node that last listened at an address.
    addresses: BTreeMap<String, NodeId>,
    /// Other names of addresses.
    aliases: BTreeMap<String, String>,
    listeners: BTreeMap<String, Listener>,
    /// Cut links, with a number that tells one cut from a later one.
    cuts: BTreeMap<(NodeId, NodeId), u64>,
    next_cut: u64,
    healed: Arc<Notify>,
    wires: BTreeMap<u64, Wire>,
    next_wire: u64,
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// Pairs of nodes, smaller id first, whose connections are accepted and deliver nothing.
    half_open: BTreeSet<(NodeId, NodeId)>,
    /// Pairs of nodes, smaller id first, whose connections are refused.
    refused: BTreeSet<(NodeId, NodeId)>,
    /// Nodes whose connections for entries are accepted and deliver nothing.
    entries_held: BTreeSet<NodeId>,
    /// No tunnel can be opened.
    blocks_detours: bool,
    /// Number of repeated requests. Their ids count down from the maximum, which no caller reaches.
    late_requests: u64,
    /// Messages that have arrived over all links, indexed by [`MessageKind`].
    delivered: [u64; MessageKind::ALL.len()],
}

impl Network {
    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains_key(&(from, to))
    }

    fn wires_of(&self, node: NodeId) -> Vec<Wire> {
        self.wires.values().filter(|wire| wire.side_of(node).is_some()).cloned().collect()
    }

    /// Drops everything, so that no reference keeps the simulation alive.
    pub(super) fn clear(&mut self) {
        *self = Network::default();
    }
}

impl Universe {
    /// Calls `look` with one direction of a link.
    fn link<T>(&self, from: NodeId, to: NodeId, look: impl FnOnce(&mut Link) -> T) -> T {
        let mut network = lock(&self.network);
        let link = network
            .links
            .entry((from, to))
            .or_insert_with(|| Link::new(self.config.latency.clone(), self.stream(&format!("link/{from}/{to}"))));
        look(link)
    }

    pub(super) fn link_stats(&self, from: NodeId, to: NodeId) -> LinkStats {
        self.link(from, to, |link| link.stats)
    }

    fn count_messages(&self, packet: &Packet) {
        let mut network = lock(&self.network);
        for message in packet.messages.iter().filter_map(|message| message.body.as_ref()) {
            network.delivered[MessageKind::of(message) as usize] += message_count(message);
        }
    }

    pub(super) fn delivered_messages(&self, kind: MessageKind) -> u64 {
        lock(&self.network).delivered[kind as usize]
    }

    /// Draws the latency of the next packet over a link.
    fn latency(&self, from: NodeId, to: NodeId) -> Duration {
        self.link(from, to, Link::draw_latency)
    }

    pub(super) fn set_link(&self, from: NodeId, to: NodeId, quality: SimLink) {
        self.link(from, to, |link| link.quality = quality);
    }

    pub(super) fn block_detours(&self) {
        lock(&self.network).blocks_detours = true;
    }

    pub(super) fn reset(self: &Arc<Self>, a: NodeId, b: NodeId) {
        for wire in self.between(a, b) {
            self.link(a, b, |link| link.stats.reset += 1);
            self.lose(wire.id(), "connection reset by the network");
        }
    }

    pub(super) fn half_open(self: &Arc<Self>, a: NodeId, b: NodeId) {
        self.trace().event(format_args!("link {a} - {b} is half open"));
        lock(&self.network).half_open.insert((a.min(b), a.max(b)));
        for wire in self.between(a, b) {
            self.stall(&wire);
        }
    }

    pub(super) fn end_half_open(&self, which: impl Fn(NodeId, NodeId) -> bool) {
        lock(&self.network).half_open.retain(|(a, b)| !which(*a, *b));
    }

    pub(super) fn hold_entries(self: &Arc<Self>, node: NodeId) {
        self.trace().event(format_args!("connections of node {node} for entries deliver nothing"));
        let wires = {
            let mut network = lock(&self.network);
            network.entries_held.insert(node);
            network.wires_of(node)
        };
        for wire in wires.iter().filter(|wire| wire.purpose() == Purpose::Bulk) {
            self.stall(wire);
        }
    }

    pub(super) fn release_entries(&self, which: impl Fn(NodeId) -> bool) {
        lock(&self.network).entries_held.retain(|node| !which(*node));
    }

    pub(super) fn refuse(self: &Arc<Self>, a: NodeId, b: NodeId) {
        self.trace().event(format_args!("connections {a} - {b} are refused"));
        lock(&self.network).refused.insert((a.min(b), a.max(b)));
        self.reset(a, b);
    }

    pub(super) fn alias(&self, name: &str, address: &str) {
        lock(&self.network).aliases.insert(name.to_owned(), address.to_owned());
    }

    pub(super) fn stop_refusing(&self, which: impl Fn(NodeId, NodeId) -> bool) {
        lock(&self.network).refused.retain(|(a, b)| !which(*a, *b));
    }

    fn between(&self, a: NodeId, b: NodeId) -> Vec<Wire> {
        let wires = lock(&self.network).wires_of(a);
        wires.into_iter().filter(|wire| wire.side_of(b).is_some()).collect()
    }

    /// Stops delivery on a connection. The keepalive ends it later.
    fn stall(self: &Arc<Self>, wire: &Wire) {
        wire.stall();
        let universe = self.clone();
        let id = wire.id();
        self.start(async move {
            executor::sleep(universe.config.keepalive).await;
            universe.lose(id, "keepalive timed out");
        });
    }

    /// Delivers requests a second time, later, over any connection that exists then: as if the sender had retried, or
    /// the network had held them back. Nobody waits for the responses.
    fn repeat(self: &Arc<Self>, from: NodeId, to: NodeId, mut packet: Packet) {
        packet.confirmed = 0;
        packet.messages.retain(link::may_come_late);
        if packet.messages.is_empty() {
            return;
        }
        let delay = self.link(from, to, Link::draw_lateness);
        let universe = self.clone();
        self.start(async move {
            executor::sleep(delay).await;
            universe.wait_for_link(from, to).await;
            // Prefer other connections to those for consensus: one of these carries the pings, and serves no requests.
            let mut wires = universe.between(from, to);
            wires.sort_by_key(|wire| wire.purpose() != Purpose::Consensus);
            let there = wires.into_iter().rev().find_map(|wire| wire.receiver_of(from));
            let Some(there) = there else { return };
            for message in &mut packet.messages {
                let mut network = lock(&universe.network);
                network.late_requests += 1;
                link::renumber(message, u64::MAX - network.late_requests);
            }
            universe.trace().detail(format_args!("packet {from} -> {to} once more"));
            // The request is dropped if the connection is full or closed.
            if there.try_send(packet).is_ok() {
                universe.link(from, to, |link| link.stats.late += 1);
            }
        });
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        lock(&self.network).is_cut(from, to)
    }

    /// Holds a packet back while the link is cut.
    async fn wait_for_link(&self, from: NodeId, to: NodeId) {
        if self.is_cut(from, to) {
            self.link(from, to, |link| link.stats.held += 1);
        }
        loop {
            let healed = lock(&self.network).healed.clone();
            // No race: there is only one thread, so nothing heals between the check and the wait.
            if !self.is_cut(from, to) {
                return;
            }
            healed.notified().await;
            executor::sleep(self.latency(from, to)).await;
        }
    }

    pub(super) fn cut(self: &Arc<Self>, from: NodeId, to: NodeId) {
        let (cut, wires) = {
            let mut network = lock(&self.network);
            if network.is_cut(from, to) {
                return;
            }
            network.next_cut += 1;
            let cut = network.next_cut;
            network.cuts.insert((from, to), cut);
            let both = |wire: &Wire| wire.side_of(to).is_some();
            (cut, network.wires_of(from).into_iter().filter(both).collect::<Vec<_>>())
        };
        self.trace().event(format_args!("link {from} -> {to} is cut"));
        for wire in wires {
            let universe = self.clone();
            self.start(async move {
                executor::sleep(universe.config.keepalive).await;
                let lasts = lock(&universe.network).cuts.get(&(from, to)) == Some(&cut);
                if lasts {
                    universe.lose(wire.id(), "keepalive timed out");
                }
            });
        }
    }

    pub(super) fn heal(&self, mut which: impl FnMut(NodeId, NodeId) -> bool) {
        let (healed, links) = {
            let mut network = lock(&self.network);
            let links: Vec<_> = network.cuts.keys().copied().filter(|(from, to)| which(*from, *to)).collect();
            for link in &links {
                network.cuts.remove(link);
            }
            (network.healed.clone(), links)
        };
        for (from, to) in links {
            self.trace().event(format_args!("link {from} -> {to} is healed"));
        }
        healed.notify_waiters();
    }

    /// Ends a connection on both sides at once.
    fn lose(self: &Arc<Self>, id: u64, reason: &str) {
        let Some(wire) = lock(&self.network).wires.remove(&id) else { return };
        self.trace().event(format_args!("{wire} is lost: {reason}"));
        wire.lose(self, reason);
    }

    /// Ends a connection after the time that a packet takes from `from` to the other side.
    fn lose_later(self: &Arc<Self>, wire: &Wire, from: NodeId, reason: &'static str) {
        let universe = self.clone();
        let id = wire.id();
        let to = wire.other(from);
        let latency = self.latency(from, to);
        let arrival = wire.arrival_after(from, latency);
        self.start(async move {
            executor::sleep_until(arrival).await;
            universe.wait_for_link(from, to).await;
            universe.lose(id, reason);
        });
    }

    /// Ends the connections and listeners of a dead node.
    pub(super) fn node_died(self: &Arc<Self>, life: &Arc<Life>, death: Death) {
        let node = life.node;
        let wires = lock(&self.network).wires_of(node);
        for wire in wires {
            // Packets still queued in the process are lost with it.
            wire.stop_sending(self, node);
            match death {
                Death::Process => self.lose_later(&wire, node, "connection reset by peer"),
                Death::Power => {
                    let universe = self.clone();
                    self.start(async move {
                        executor::sleep(universe.config.keepalive).await;
                        universe.lose(wire.id(), "keepalive timed out");
                    });
                }
            }
        }
        let closed: Vec<_> = {
            let mut network = lock(&self.network);
            let gone = |listener: &Listener| Arc::ptr_eq(&listener.life, life);
            let addresses: Vec<_> =
                network.listeners.iter().filter(|(_, l)| gone(l)).map(|(address, _)| address.clone()).collect();
            addresses.iter().filter_map(|address| network.listeners.remove(address)).collect()
        };
        drop(closed);
    }

    /// A restarted machine does not know its old connections and resets them.
    pub(super) fn node_restarted(self: &Arc<Self>, node: NodeId) {
        let wires = lock(&self.network).wires_of(node);
        for wire in wires {
            self.lose_later(&wire, node, "connection reset by peer");
        }
    }
}

/// The network of a machine, for one run of its node. An address is any string, and belongs to the machine that listens
/// there. Connections name the node at the other end. Callers check whether it is the expected one. The id of a node is
/// the number of its machine, unless it has joined a running [`SimCluster`](super::SimCluster).
#[derive(Clone)]
pub(super) struct SimNet {
    universe: Arc<Universe>,
    life: Arc<Life>,
}

impl fmt::Debug for SimNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimNet").field(&self.life).finish()
    }
}

impl SimNet {
    pub(super) fn new(universe: Arc<Universe>, life: Arc<Life>) -> Self {
        SimNet { universe, life }
    }

    /// Creates a connection and passes the other end to the listener.
    fn accept(&self, address: &str, purpose: Purpose) -> Result<(Connection, Wire), NetError> {
        let listener = {
            let network = lock(&self.universe.network);
            let listener = network.listeners.get(address).filter(|listener| listener.is_open());
            listener.map(|listener| (listener.life.clone(), listener.accepted.clone()))
        };
        let refused = || NetError::Refused(format!("{address}: connection refused"));
        let (there, accepted) = listener.ok_or_else(refused)?;
        let (near, far, wire) = wire::connect(&self.universe, purpose, self.life.clone(), there);
        // No lock is held here: a rejected connection is dropped by `try_send`.
        match accepted.try_send(far) {
            Ok(()) => Ok((near, wire)),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(refused()),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(NetError::Unreachable(format!("{address}: too many new connections")))
            }
        }
    }
}

impl Net for SimNet {
    fn connect<'a>(
        &'a self,
        _: NodeId,
        address: &'a str,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Connection, NetError>> {
        Box::pin(async move {
            let resolved = lock(&self.universe.network).aliases.get(address).cloned();
            let address = resolved.as_deref().unwrap_or(address);
            let unreachable = |why: &str| NetError::Unreachable(format!("{address}: {why}"));
            let universe = &self.universe;
            let here = self.life.node;
            if !self.life.is_alive() {
                return Err(unreachable("this node is dead"));
            }
            let there = lock(&universe.network).addresses.get(address).copied();
            let Some(there) = there else {
                executor::sleep(universe.latency(here, here)).await;
                return Err(NetError::Refused(format!("{address}: connection refused, no node ever listened there")));
            };
            let silent = universe.is_cut(here, there) || universe.is_cut(there, here) || !universe.is_responsive(there);
            for (from, to) in [(here, there), (there, here)] {
                if universe.is_cut(from, to) {
                    universe.link(from, to, |link| link.stats.unanswered += 1);
                }
            }
            if silent {
                executor::sleep(universe.config.connect_timeout).await;
                return Err(unreachable("timed out"));
            }
            executor::sleep(universe.latency(here, there)).await;
            let refused = lock(&universe.network).refused.contains(&(here.min(there), here.max(there)));
            let accepted = match refused {
                true => Err(NetError::Refused(format!("{address}: connection refused by the network"))),
                false => self.accept(address, purpose),
            };
            universe.link(here, there, |link| link.stats.refused += u64::from(refused));
            executor::sleep(universe.latency(there, here)).await;
            let (connection, wire) = accepted?;
            let delivers_nothing = {
                let network = lock(&universe.network);
                let is_held = [here, there].iter().any(|node| network.entries_held.contains(node));
                purpose == Purpose::Bulk && is_held || network.half_open.contains(&(here.min(there), here.max(there)))
            };
            if delivers_nothing {
                universe.stall(&wire);
            }
            universe.trace().event(format_args!("{} is connected to {there} for {purpose:?}", self.life));
            Ok(connection)
        })
    }

    fn open_tunnel(&self, carrier: Connection, _: TunnelEnd) -> BoxFuture<'_, Result<Connection, NetError>> {
        Box::pin(async move {
            if lock(&self.universe.network).blocks_detours {
                return Err(NetError::Unreachable("detours are blocked".into()));
            }
            tunnel::open(carrier, self.life.identity()).await
        })
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        _: ConnectionAudit,
    ) -> BoxFuture<'a, io::Result<mpsc::Receiver<Connection>>> {
        Box::pin(async move {
            if !self.life.is_alive() {
                return Err(io::Error::other(format!("{:?} is dead", self.life)));
            }
            let (accepted, connections) = mpsc::channel(ACCEPTED_CONNECTIONS);
            let listener = Listener { life: self.life.clone(), accepted };
            let replaced = {
                let mut network = lock(&self.universe.network);
                if network.listeners.get(address).is_some_and(Listener::is_open) {
                    return Err(io::ErrorKind::AddrInUse.into());
                }
                network.addresses.insert(address.to_owned(), self.life.node);
                network.listeners.insert(address.to_owned(), listener)
            };
            drop(replaced);
            Ok(connections)
        })
    }
}

/// The later of a time and now plus a latency.
fn arrival(latency: Duration, not_before: Duration) -> Duration {
    (executor::elapsed() + latency).max(not_before)
}
