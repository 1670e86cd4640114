//! Opens all connections to the peers: directly, or through a third node while the direct link is broken
//! (`docs/internals/design.md`). On such a *detour* the third node *relays* the bytes of a *tunnel*, which is a connection
//! between the two ends.
//!
//! ```text
//!   links, feeds ── connect ──▶ Router ── direct ──────────────────────────────▶ peer
//!                                 │    └─ relay ──▶ third node ── tunnel ──────▶ peer
//!                                 └── for each peer, a task that pings it and tries other routes
//! ```
//!
//! Nothing above this module knows of routes. When a route changes, its connections end as if they were lost, and their owners connect
//! again. Each answer to a ping lists the members that its sender does not reach, so a node that is down causes no attempts at a detour.
//!
//! The node in between uses its own route to the peer, which may be a detour too. Such a node is chosen only if none has a direct
//! link to both ends.
//!
//! **Invariant**: a detour has at most [`MAX_RELAYS`] nodes in between. They connect only to members, and pass on only the bytes of a tunnel.
use super::{
    link::{first_message, handshake_packet},
    route_choice::{Reach, Route, RouteState, Search},
};
use crate::{
    address::NodeAddress,
    id::NodeId,
    limits::MAX_MEMBERS,
    telemetry::{Telemetry, catalog::PEER_ROUND_TRIP_SECONDS},
    vitals::Budget,
    world::{self, Connection, Instant, Net, NetError, Purpose, TunnelEnd, tunnel_bytes, tunnel_packet},
};
use bytes::Bytes;
use corduroy_proto::v1::{Packet, Ping, Pong, Relay, peer_message::Body, relay};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Shared, pending},
    stream::{self, BoxStream},
};
use openraft_rt::{Select2, Select3};
use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    task::Poll,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// Interval between pings to a peer, and between the starts of attempts at other routes.
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// Pings that may wait for their answers.
const MAX_PINGS: usize = 32;
/// The first ping on a connection, and then one in this many, is larger than an Ethernet frame. So is its answer. A link with a
/// wrong MTU passes only small packets.
const PINGS_PER_LARGE_ONE: u64 = 5;
static PADDING: [u8; 2000] = [0; 2000];
/// Pings that the direct route must answer without a delay, before it replaces a detour that works.
const PROBATION_PINGS: u32 = 5;
/// Time limit for an answer on a new route, and for the handshake of a tunnel.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// An attempt at a route that is not preferred begins this much later.
const HEAD_START: Duration = Duration::from_millis(100);
/// A peer that was paused answers on all routes at once. So a new route that has answered is only taken if the old one stays silent
/// for this long, plus a round trip of the new one.
const GRACE: Duration = Duration::from_millis(20);
/// Detours that are tried at the same time. With two, there is no delay if one of them has a broken link too.
const DETOURS_AT_ONCE: usize = 2;
/// Nodes between the ends of a detour, at most. One is not enough: a node may reach the majority only through another node, and the
/// path from there to the leader may be a detour too.
const MAX_RELAYS: u32 = 3;
/// Connections that this node relays at a time. Each uses one of the file descriptors that are reserved for the log. One broken
/// link causes ten relayed connections.
const MAX_RELAYED: u64 = 256;

/// The routes to all other members.
pub(crate) struct Router {
    me: NodeId,
    net: Arc<dyn Net>,
    telemetry: Arc<Telemetry>,
    began: Instant,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// One unit per connection that this node relays.
    relayed: Arc<Budget>,
}

/// What the router knows of a member.
struct Peer {
    address: NodeAddress,
    state: RouteState,
    last_answer: Answer,
    /// When that arrived, or else when the pings began.
    last_answer_at: Duration,
    /// Dropping this ends the connections on the current route.
    connections: Lifetime,
    /// Dropping this ends the task that pings it.
    watcher: Lifetime,
}

/// Why this node neither relays nor accepts a tunnel. In the texts, "it" is the caller.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error("it has left the cluster")]
    CallerRemoved,
    #[error("node {0} is not another member of the cluster")]
    UnknownCallee(NodeId),
    #[error("this node relays {0} connections already")]
    Busy(u64),
    #[error("its tunnel has no handshake")]
    NoHandshake,
    #[error("its tunnel is {0}")]
    Failed(NetError),
}

/// Dropping this resolves all clones of its future `end`.
struct Lifetime {
    _alive: oneshot::Sender<()>,
    end: End,
}

type End = Shared<oneshot::Receiver<()>>;

impl Default for Lifetime {
    fn default() -> Self {
        let (_alive, end) = oneshot::channel();
        Lifetime { _alive, end: end.shared() }
    }
}

impl Router {
    pub(crate) fn new(me: NodeId, net: Arc<dyn Net>, telemetry: Arc<Telemetry>) -> Arc<Self> {
        Arc::new(Router {
            me,
            net,
            telemetry,
            began: Instant::now(),
            peers: Mutex::default(),
            relayed: Budget::new(MAX_RELAYED),
        })
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().expect("bookkeeping does not panic")
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Watches the routes to these members, and to no others.
    pub(super) fn set_members(self: &Arc<Self>, members: &BTreeMap<NodeId, NodeAddress>) {
        let mut peers = self.peers();
        peers.retain(|node, peer| members.get(node).is_some_and(|member| member.peer == peer.address.peer));
        for (node, address) in members {
            peers.entry(*node).or_insert_with(|| self.start_watcher(address));
        }
    }

    fn start_watcher(self: &Arc<Self>, address: &NodeAddress) -> Peer {
        let peer = Peer {
            address: address.clone(),
            state: RouteState::default(),
            last_answer: Answer::default(),
            last_answer_at: self.now(),
            connections: Lifetime::default(),
            watcher: Lifetime::default(),
        };

        let watcher = Watcher { router: self.clone(), to: address.clone(), probe: None, attempts: BTreeMap::new() };
        let end = peer.watcher.end.clone();
        drop(world::spawn(async move {
            world::select2(end, watcher.run()).await;
        }));
        peer
    }

    /// The peers that are reached through another node, each with that node.
    pub(crate) fn detours(&self) -> BTreeMap<NodeId, NodeId> {
        let detour = |(node, peer): (&NodeId, &Peer)| match peer.state.route() {
            Route::Via(relay) => Some((*node, relay)),
            Route::Direct => None,
        };
        self.peers().iter().filter_map(detour).collect()
    }

    /// Whether a peer has answered a recent ping, on any route.
    pub(crate) fn answers(&self, to: NodeId) -> bool {
        self.peers().get(&to).is_some_and(|peer| peer.state.answers(self.now()))
    }

    /// How well this node is in touch with a peer. `clock_age`: see [`Reach::of_silent_route`].
    pub(crate) fn reach(&self, to: NodeId, clock_age: Option<Duration>) -> Reach {
        let now = self.now();
        match self.peers().get(&to) {
            Some(peer) if peer.state.answers(now) => Reach::Answers,
            Some(peer) => Reach::of_silent_route(now.saturating_sub(peer.last_answer_at), clock_age),
            None => Reach::Silent,
        }
    }

    /// Whether the connections to a peer are missing only because its route has just changed.
    pub(super) fn is_reconnecting(&self, to: NodeId) -> bool {
        self.peers().get(&to).is_some_and(|peer| peer.state.is_reconnecting(self.now()))
    }

    /// How much longer than usual Raft groups wait for a peer. An election would not help against a slow peer, and many
    /// elections make all nodes slower.
    pub(crate) fn patience(&self, with: NodeId) -> Duration {
        self.peers().get(&with).map_or(Duration::ZERO, |peer| peer.state.patience(self.now()))
    }

    /// The [`Router::patience`] with the quickest peer that answers. If that peer is slow, the cause is at this node, or everywhere.
    pub(crate) fn least_patience(&self) -> Duration {
        let now = self.now();
        let peers = self.peers();
        let answering = peers.values().filter(|peer| peer.state.answers(now));
        answering.map(|peer| peer.state.patience(now)).min().unwrap_or_default()
    }

    /// Ends the connections to the silent peers for which `is_replaced` holds.
    pub(super) fn give_up(&self, is_replaced: impl Fn(NodeId) -> bool) {
        let now = self.now();
        for (node, peer) in self.peers().iter_mut() {
            if peer.state.give_up(now, || is_replaced(*node)) {
                tracing::info!(peer = node, "a silent peer was replaced as a leader: ending its connections");
                peer.connections = Lifetime::default();
            }
        }
    }

    /// Resolves when the route to a peer changes after this call.
    pub(super) fn next_change(&self, to: NodeId) -> impl Future<Output = ()> + use<> {
        let end = self.peers().get(&to).map(|peer| peer.connections.end.clone());
        async move {
            match end {
                Some(end) => drop(end.await),
                None => pending().await,
            }
        }
    }

    /// Opens a connection on the current route to a node. It ends when the route changes.
    pub(super) async fn connect(&self, to: &NodeAddress, purpose: Purpose) -> Result<Connection, NetError> {
        loop {
            let known = self.peers().get(&to.id).map(|peer| (peer.state.route(), peer.connections.end.clone()));
            let Some((route, end)) = known else { return self.dial(to, Route::Direct, purpose).await };
            if let Select2::Second(connection) = world::select2(end.clone(), self.dial(to, route, purpose)).await {
                return connection.map(|open| Connection { incoming: until(end, open.incoming), ..open });
            }
        }
    }

    fn dial<'a>(
        &'a self,
        to: &'a NodeAddress,
        route: Route,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<Connection, NetError>> {
        let Route::Via(relay) = route else { return self.net.connect(to.id, &to.peer, purpose).boxed() };

        let detour = async move {
            let request = Relay { to: to.id, purpose: purpose_to_wire(purpose).into(), hops: 0 };
            self.net.open_tunnel(self.ask_to_relay(relay, request).await?, TunnelEnd::Caller(to.id)).await
        };
        // A refusal by the node in between says nothing about the peer's process.
        let through = move |error| NetError::Unreachable(format!("through node {relay}: {error}"));
        detour.map(move |opened| opened.map_err(through)).boxed()
    }

    /// Opens a connection that carries a tunnel.
    async fn ask_to_relay(&self, relay: NodeId, request: Relay) -> Result<Connection, NetError> {
        let lost = || NetError::Lost("it is gone".into());
        let address = self.peers().get(&relay).map(|peer| peer.address.peer.clone()).ok_or_else(lost)?;
        let carrier = self.net.connect(relay, &address, purpose_from_wire(request.purpose())).await?;
        carrier.outgoing.send(handshake_packet(Body::Relay(request))).await.map_err(|_| lost())?;
        Ok(carrier)
    }

    /// The members that should be able to relay connections to `to`. The list begins at another member for each pair of nodes.
    fn relays_to(&self, to: NodeId) -> Vec<NodeId> {
        let now = self.now();
        let peers = self.peers();
        let can_relay = |peer: &&Peer| {
            peer.address.id != to && peer.state.is_direct(now) && !peer.last_answer.unreached.contains(&to)
        };
        let (far, near): (Vec<_>, Vec<_>) =
            peers.values().filter(can_relay).partition(|peer| peer.last_answer.detoured.contains(&to));

        let mut relays =
            Vec::from_iter(if near.is_empty() { far } else { near }.into_iter().map(|peer| peer.address.id));
        let first = self.me.wrapping_add(to).checked_rem(relays.len() as u64).unwrap_or(0);
        relays.rotate_left(first as usize);
        relays
    }

    /// Answers the pings on a connection until it ends. The first one has been received.
    pub(crate) async fn answer_pings(&self, mut caller: Connection, mut ping: Ping) {
        while caller.outgoing.send(handshake_packet(Body::Pong(self.pong(&ping)))).await.is_ok()
            && let Ok(Body::Ping(next)) = first_message(caller.incoming.next().await)
        {
            ping = next;
        }
    }

    fn pong(&self, ping: &Ping) -> Pong {
        let now = self.now();
        let peers = self.peers();
        Pong {
            node: self.me,
            padding: padding(!ping.padding.is_empty()),
            unreached: encode_ids(&peers, |state| !state.answers(now)),
            detoured: encode_ids(&peers, |state| state.answers(now) && !state.is_direct(now)),
        }
    }

    /// Passes on the tunnel of a caller, until either side ends it, or this node's own route to the callee changes.
    pub(crate) async fn relay(&self, caller: Connection, request: Relay) -> Result<(), TunnelError> {
        let Relay { to, hops, .. } = request;
        let known = self
            .peers()
            .get(&to)
            .map(|peer| (peer.address.peer.clone(), peer.state.route(), peer.connections.end.clone()));
        let (address, route, end) = known.ok_or(TunnelError::UnknownCallee(to))?;
        let _relayed = self.relayed.take(1).map_err(TunnelError::Busy)?;

        // The caller notices a failure, and tries another route.
        let relaying = async {
            let callee = match route {
                Route::Direct => self.net.connect(to, &address, purpose_from_wire(request.purpose())).await,
                Route::Via(next) if hops < MAX_RELAYS - 1 => {
                    self.ask_to_relay(next, Relay { hops: hops + 1, ..request }).await
                }
                Route::Via(_) => return,
            };
            if let Ok(callee) = callee {
                world::select2(pass_on(caller.incoming, callee.outgoing), pass_on(callee.incoming, caller.outgoing))
                    .await;
            }
        };
        world::select2(end, relaying).await;
        Ok(())
    }

    /// Accepts the tunnel in a connection, whose first bytes have been received.
    pub(crate) async fn accept_tunnel(&self, carrier: Connection, first: Bytes) -> Result<Connection, TunnelError> {
        let incoming = stream::iter([Ok(tunnel_packet(first))]).chain(carrier.incoming).boxed();
        let opening = self.net.open_tunnel(Connection { incoming, ..carrier }, TunnelEnd::Callee);
        let opened = world::timeout(ATTEMPT_TIMEOUT, opening).await.map_err(|_| TunnelError::NoHandshake)?;
        opened.map_err(TunnelError::Failed)
    }
}

/// Passes on the bytes of a tunnel until their source ends. If the other side is lost first, its last bytes may still be on their way back.
async fn pass_on(mut from: BoxStream<'static, Result<Packet, NetError>>, to: mpsc::Sender<Packet>) {
    while let Some(Ok(packet)) = from.next().await {
        for bytes in tunnel_bytes(packet) {
            to.send(tunnel_packet(bytes)).await.ok();
        }
    }
}

/// The packets of a connection until `end` resolves. Then the connection is reported as lost.
fn until(
    end: End,
    incoming: BoxStream<'static, Result<Packet, NetError>>,
) -> BoxStream<'static, Result<Packet, NetError>> {
    let mut open = Some((end, incoming));
    let packets = stream::poll_fn(move |cx| {
        let Some((end, incoming)) = &mut open else { return Poll::Ready(None) };
        if end.poll_unpin(cx).is_pending() {
            return incoming.poll_next_unpin(cx);
        }
        open = None;
        Poll::Ready(Some(Err(NetError::Lost("the route to the peer has changed".into()))))
    });
    packets.boxed()
}

/// The ids of the peers for which `is_listed` holds, as a list in a pong.
fn encode_ids(peers: &BTreeMap<NodeId, Peer>, is_listed: impl Fn(&RouteState) -> bool) -> Bytes {
    peers.iter().filter(|(_, peer)| is_listed(&peer.state)).flat_map(|(node, _)| node.to_le_bytes()).collect()
}

fn decode_ids(list: &[u8]) -> Vec<NodeId> {
    list.as_chunks().0.iter().take(MAX_MEMBERS).map(|id| NodeId::from_le_bytes(*id)).collect()
}

fn padding(is_large: bool) -> Bytes {
    if is_large { Bytes::from_static(&PADDING) } else { Bytes::new() }
}

fn purpose_to_wire(purpose: Purpose) -> relay::Purpose {
    match purpose {
        Purpose::Consensus => relay::Purpose::Consensus,
        Purpose::Bulk => relay::Purpose::Bulk,
        Purpose::Calls => relay::Purpose::Calls,
    }
}

fn purpose_from_wire(purpose: relay::Purpose) -> Purpose {
    match purpose {
        relay::Purpose::Consensus => Purpose::Consensus,
        relay::Purpose::Bulk => Purpose::Bulk,
        relay::Purpose::Calls => Purpose::Calls,
    }
}

/// A connection for pings.
struct Probe {
    connection: Connection,
    /// When each ping without an answer was sent.
    pings: VecDeque<Instant>,
    sent: u64,
}

/// The answer to a ping.
#[derive(Default)]
struct Answer {
    round_trip: Duration,
    /// The members that its sender does not reach.
    unreached: Vec<NodeId>,
    /// The members that its sender reaches only through other nodes.
    detoured: Vec<NodeId>,
}

impl Probe {
    /// Connects on a route, and waits for the answer to a first ping.
    async fn open(router: &Router, to: &NodeAddress, route: Route) -> Option<(Probe, Answer)> {
        let open = async {
            let connection = router.dial(to, route, Purpose::Consensus).await.ok()?;
            let mut probe = Probe { connection, pings: VecDeque::new(), sent: 0 };
            probe.ping();
            let answer = probe.answer(to.id).await?;
            Some((probe, answer))
        };
        world::timeout(ATTEMPT_TIMEOUT, open).await.ok()?
    }

    fn ping(&mut self) {
        let ping = Body::Ping(Ping { padding: padding(self.sent.is_multiple_of(PINGS_PER_LARGE_ONE)) });
        if self.pings.len() < MAX_PINGS && self.connection.outgoing.try_send(handshake_packet(ping)).is_ok() {
            self.pings.push_back(Instant::now());
            self.sent += 1;
        }
    }

    /// Waits for the next answer. `None`: the connection is lost, or another node than `from` has answered.
    async fn answer(&mut self, from: NodeId) -> Option<Answer> {
        let Body::Pong(pong) = first_message(self.connection.incoming.next().await).ok()? else { return None };
        let round_trip = self.pings.pop_front()?.elapsed();

        let is_expected = pong.node == from && self.connection.peer.is_none_or(|proven| proven == from);
        is_expected.then(|| Answer {
            round_trip,
            unreached: decode_ids(&pong.unreached),
            detoured: decode_ids(&pong.detoured),
        })
    }
}

/// Why a new connection for pings is opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    /// To replace a silent route with this one.
    Failover(Route),
    /// To replace a detour that works with the direct route.
    Failback,
}

impl Goal {
    fn route(self) -> Route {
        match self {
            Goal::Failover(route) => route,
            Goal::Failback => Route::Direct,
        }
    }
}

/// An attempt at a route. `None`: it has failed.
type Attempt = BoxFuture<'static, Option<(Probe, Answer)>>;

/// The task that pings one peer, and changes the route to it.
struct Watcher {
    router: Arc<Router>,
    to: NodeAddress,
    /// The connection for pings on the current route.
    probe: Option<Probe>,
    attempts: BTreeMap<Goal, Attempt>,
}

impl Watcher {
    async fn run(mut self) {
        loop {
            self.probe.iter_mut().for_each(Probe::ping);
            self.start_attempts();

            let mut tick = pin!(world::sleep(PING_INTERVAL));
            loop {
                let answer = next_answer(self.probe.as_mut(), self.to.id);
                match world::select3(answer, next_success(&mut self.attempts), &mut tick).await {
                    Select3::First(Some(answer)) => self.record_answer(answer),
                    Select3::First(None) => self.record_loss(),
                    Select3::Second((route, probe, answer)) => self.choose(route, probe, answer),
                    Select3::Third(()) => break,
                }
            }
        }
    }

    /// Runs `change` on what the router knows of the peer, with the present time. `None`: it is no longer watched.
    fn with_peer<T>(&self, change: impl FnOnce(&mut Peer, Duration) -> T) -> Option<T> {
        let mut peers = self.router.peers();
        let peer = peers.get_mut(&self.to.id).filter(|peer| peer.address.peer == self.to.peer)?;
        Some(change(peer, self.router.now()))
    }

    fn search(&self) -> Search {
        self.with_peer(|peer, now| peer.state.search(now)).unwrap_or(Search::None)
    }

    /// Tries the direct route and more detours, if they are needed. Earlier attempts go on: on a broken link they take seconds to fail.
    fn start_attempts(&mut self) {
        let goals = match self.search() {
            Search::None => return,
            Search::Direct => vec![Goal::Failback],
            Search::All => {
                let detours = self.router.relays_to(self.to.id).into_iter().map(Route::Via).map(Goal::Failover);
                let untried = detours.filter(|goal| !self.attempts.contains_key(goal));
                Vec::from_iter([Goal::Failover(Route::Direct)].into_iter().chain(untried.take(DETOURS_AT_ONCE)))
            }
        };

        for goal in goals {
            if !self.attempts.contains_key(&goal) {
                let attempt = match goal {
                    Goal::Failover(route) => self.fail_over(route),
                    Goal::Failback => self.fail_back(),
                };
                self.attempts.insert(goal, attempt);
            }
        }
    }

    fn fail_over(&self, route: Route) -> Attempt {
        let router = self.router.clone();
        let to = self.to.clone();
        let is_preferred = self.with_peer(|peer, _| peer.state.prefers(route)).unwrap_or(false);

        Box::pin(async move {
            if !is_preferred {
                world::sleep(HEAD_START).await;
            }

            let (probe, answer) = Probe::open(&router, &to, route).await?;
            world::sleep(GRACE + answer.round_trip).await;
            Some((probe, answer))
        })
    }

    /// Puts the direct route on probation: it must answer several pings without a delay.
    fn fail_back(&self) -> Attempt {
        let router = self.router.clone();
        let to = self.to.clone();

        Box::pin(async move {
            let (mut probe, first) = Probe::open(&router, &to, Route::Direct).await?;
            router.peers().get_mut(&to.id)?.state.begin_probation();

            let mut slowest = Duration::ZERO;
            for _ in 0..PROBATION_PINGS {
                world::sleep(PING_INTERVAL).await;
                probe.ping();
                let answer = world::timeout(ATTEMPT_TIMEOUT, probe.answer(to.id)).await.ok()??;
                slowest = slowest.max(answer.round_trip);
            }

            // If the peer was paused, the late answers on the detour are still under way.
            world::sleep(GRACE + first.round_trip).await;
            let has_passed = router.peers().get(&to.id)?.state.passes_probation(first.round_trip, slowest);
            has_passed.then_some((probe, first))
        })
    }

    fn record_answer(&mut self, answer: Answer) {
        self.router.telemetry.timer(&PEER_ROUND_TRIP_SECONDS, &self.to.id.to_string()).record(answer.round_trip);
        self.with_peer(|peer, now| {
            peer.state.record_answer(now, answer.round_trip);
            peer.last_answer = answer;
            peer.last_answer_at = now;
        });

        // A failback outlasts the silences of the detour: between busy nodes, they are frequent.
        self.attempts.retain(|goal, _| *goal == Goal::Failback);
    }

    fn record_loss(&mut self) {
        self.probe = None;
        self.attempts.remove(&Goal::Failback);
        self.with_peer(|peer, now| {
            if peer.state.record_loss(now) {
                peer.connections = Lifetime::default();
            }
        });
        self.start_attempts();
    }

    fn choose(&mut self, route: Route, probe: Probe, answer: Answer) {
        self.probe = Some(probe);
        self.attempts.clear();
        self.with_peer(|peer, now| {
            match (peer.state.route(), route) {
                (Route::Direct, Route::Direct) => {}
                (Route::Via(_), Route::Direct) => tracing::info!(peer = self.to.id, "the link to a peer works again"),
                (_, Route::Via(through)) => {
                    tracing::warn!(
                        peer = self.to.id,
                        through,
                        "the link to a peer is broken: going through another node"
                    );
                }
            }
            if peer.state.choose(route, now) {
                peer.connections = Lifetime::default();
            }
        });
        self.record_answer(answer);
    }
}

async fn next_answer(probe: Option<&mut Probe>, from: NodeId) -> Option<Answer> {
    match probe {
        Some(probe) => probe.answer(from).await,
        None => pending().await,
    }
}

/// Waits until an attempt succeeds. Removes those that have ended.
fn next_success(attempts: &mut BTreeMap<Goal, Attempt>) -> impl Future<Output = (Route, Probe, Answer)> + Send {
    poll_fn(|cx| {
        let mut success = None;
        attempts.retain(|goal, attempt| {
            let Poll::Ready(ended) = attempt.poll_unpin(cx) else { return true };
            success = success.take().or(ended.map(|(probe, answer)| (goal.route(), probe, answer)));
            false
        });
        success.map_or(Poll::Pending, Poll::Ready)
    })
}
