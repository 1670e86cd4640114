//! Links: connections to the peers that are reopened after a loss.
//!
//! There are two links to each member: one for consensus, whose messages are small, and one for entries and appends,
//! which may be large. So votes and heartbeats never wait behind entries (R61). If the application calls other nodes
//! ([`crate::calls`]), a third link carries these calls.
//!
//! A *session* is one open connection of a link. A *run id* is the random number by which a process identifies itself in
//! handshakes.
use super::{
    OnConnect,
    handshake::{HandshakeError, PeerDirectory, ends_node},
    outbox::Outbox,
    quiet::{decode_groups, encode_groups},
    router::Router,
    session::Session,
};
use crate::{
    address::NodeAddress,
    connection_audit::RefusalCounter,
    halt::Halt,
    id::{NodeId, PartitionId},
    vitals::{Processes, QuietGroup, Vitals},
    world::{self, Connection, Instant, NetError, Purpose},
};
use corduroy_proto::v1::{Packet, PeerMessage, Refusal, Refused, peer_message::Body, peer_request, peer_response};
use futures::StreamExt;
use openraft_rt::Select2;
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::sync::Notify;

/// Pause after the first failed attempt to connect; doubles up to `RETRY_MAX`. It starts short because the next attempt
/// shows whether the peer's process died or only the connection was lost.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(320);
/// After a connection that lasted longer than this, the pause starts at zero again. Flapping links are retried no more
/// often than dead ones.
const STABLE_AFTER: Duration = RETRY_MAX;
/// Time limit for connecting, and again for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the answer to a quiet heartbeat: the longest interval between heartbeats.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a peer did not respond.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("no connection to node {0}")]
    NotConnected(NodeId),
    #[error("node {0} is not contacted while this node's own disk is stuck")]
    OwnDiskStuck(NodeId),
    #[error("the connection to node {0} was lost before the answer came")]
    Lost(NodeId),
    #[error("node {0} did not answer within {1:.1?}")]
    Timeout(NodeId, Duration),
    #[error("unexpected response from node {0}")]
    Unexpected(NodeId),
    #[error("node {0}: {1}")]
    Unavailable(NodeId, String),
}

/// Why a replica, on this node or on another one, gave no answer to a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaRequestError {
    #[error("it is not open on node {0}")]
    NotOpen(NodeId),
    #[error("node {0} is not connected")]
    NoLink(NodeId),
    #[error("node {0} sent an unexpected answer")]
    UnexpectedAnswer(NodeId),
    /// The other node has sent this text instead of an answer.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Peer(#[from] PeerError),
}

/// What all links need.
#[derive(Clone)]
pub(super) struct LinkContext {
    pub(super) router: Arc<Router>,
    pub(super) directory: Arc<PeerDirectory>,
    pub(super) vitals: Arc<Vitals>,
    pub(super) processes: Arc<Processes>,
    pub(super) on_connect: OnConnect,
}

/// A link to one peer, for one purpose.
pub(crate) struct Link {
    to: NodeAddress,
    purpose: Purpose,
    shared: LinkContext,
    state: Mutex<State>,
    changed: Notify,
    /// Ends the pause before the next attempt.
    retry_now: Notify,
}

#[derive(Default)]
struct State {
    session: Option<Arc<Session>>,
    /// The link has ended for good.
    stopped: bool,
    /// Whether the peer has accepted this process at least once.
    accepted: bool,
    /// Why there is no connection, as text.
    trouble: Option<String>,
    /// Whether `trouble` is a failed handshake with a process that runs.
    is_rejected: bool,
    /// Run id of the process that last accepted this node.
    run: Option<u64>,
}

/// A connection whose handshake has succeeded.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub(crate) connection: Connection,
    /// Run id of the peer's process.
    run: u64,
    /// The latest protocol version that its build knows.
    protocol: u32,
}

/// Why an attempt to connect failed.
pub(crate) struct ConnectError {
    /// The reason as text.
    pub(crate) text: String,
    /// Whether the peer's machine refused the connection: no process listens there.
    refused: bool,
    /// Whether a process has answered, and one side does not accept the other.
    is_rejected: bool,
}

impl ConnectError {
    fn rejected(text: String) -> Self {
        ConnectError { text, refused: false, is_rejected: true }
    }
}

impl From<String> for ConnectError {
    fn from(text: String) -> Self {
        ConnectError { text, refused: false, is_rejected: false }
    }
}

impl From<NetError> for ConnectError {
    fn from(error: NetError) -> Self {
        ConnectError {
            text: error.to_string(),
            refused: matches!(error, NetError::Refused(_)),
            is_rejected: matches!(error, NetError::Rejected(_)),
        }
    }
}

impl Link {
    pub(super) fn start(to: NodeAddress, purpose: Purpose, shared: LinkContext) -> Arc<Self> {
        let state = Mutex::default();
        let changed = Notify::new();
        let retry_now = Notify::new();
        let link = Arc::new(Link { to, purpose, shared, state, changed, retry_now });
        drop(world::spawn(link.clone().run()));
        link
    }

    /// Ends the link for good. The peer counts as disconnected when this returns.
    pub(super) fn stop(&self) {
        let session = {
            let mut state = self.state();
            state.stopped = true;
            self.set_connected(false);
            state.session.take()
        };

        if let Some(session) = session {
            session.close();
        }
        self.changed.notify_waiters();
        self.retry_now.notify_one();
    }

    /// Records whether the peer is connected. Only the consensus link does so. The caller holds the lock on the state, so a link
    /// that was stopped cannot overwrite the value.
    fn set_connected(&self, connected: bool) {
        if self.purpose == Purpose::Consensus {
            self.shared.vitals.set_connected(self.peer(), connected);
        }
    }

    /// The peer at the other end.
    pub(crate) fn peer(&self) -> NodeId {
        self.to.id
    }

    pub(super) fn address(&self) -> &str {
        &self.to.peer
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("bookkeeping does not panic")
    }

    /// The session of the open connection. `None`: the link is not connected.
    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        self.state().session.clone()
    }

    /// Why there is no connection. `None`: there is one.
    pub(super) fn trouble(&self) -> Option<String> {
        let state = self.state();
        match (&state.session, &state.trouble) {
            (Some(_), _) => None,
            (None, Some(trouble)) => Some(trouble.clone()),
            (None, None) => Some("connecting".into()),
        }
    }

    /// Why the last attempt to connect has failed, if that was in a handshake with a process that runs.
    pub(super) fn rejection(&self) -> Option<String> {
        let state = self.state();
        state.trouble.clone().filter(|_| state.is_rejected)
    }

    /// Sends the one heartbeat for all quiet (idle) groups. Returns the groups that cannot be quiet at the peer. `None`: it does
    /// not answer.
    pub(crate) async fn send_quiet_heartbeat(&self, groups: &[QuietGroup]) -> Option<Vec<QuietGroup>> {
        let heartbeat = peer_request::Body::QuietHeartbeat(encode_groups(groups));
        let answer = self.request(PartitionId::default(), heartbeat, QUIET_TIMEOUT).await;
        let Ok(peer_response::Body::NotQuiet(refused)) = answer else { return None };
        decode_groups(&refused)
    }

    /// Asks the peer for the latest protocol version that its build knows. `None`: it does not answer.
    ///
    /// This takes a new handshake: the open connection may lead to a process that has ended unnoticed.
    pub(crate) async fn ask_protocol(&self) -> Option<u32> {
        let LinkContext { router, directory, .. } = &self.shared;
        Some(connect(router, directory, &self.to, self.purpose).await.ok()?.protocol)
    }

    /// Ends the pause before the next attempt to connect.
    pub(super) fn retry_now(&self) {
        self.retry_now.notify_one();
    }

    /// Waits until the peer has accepted this process once.
    pub(super) async fn wait_until_accepted(&self) {
        self.wait(|state| state.accepted).await;
    }

    async fn wait(&self, ready: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if ready(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    /// Sends a request and waits for the response, for at most `deadline`.
    pub(crate) async fn request(
        &self,
        partition: PartitionId,
        body: peer_request::Body,
        deadline: Duration,
    ) -> Result<peer_response::Body, PeerError> {
        let session = self.session().ok_or(PeerError::NotConnected(self.peer()))?;
        let pending = session.request(partition, body).ok_or(PeerError::NotConnected(self.peer()))?;

        let answer = world::timeout(deadline, pending.answer()).await;
        match answer.map_err(|_| PeerError::Timeout(self.peer(), deadline))? {
            None => Err(PeerError::Lost(self.peer())),
            Some(peer_response::Body::Unavailable(why)) => Err(PeerError::Unavailable(self.peer(), why)),
            Some(body) => Ok(body),
        }
    }

    async fn run(self: Arc<Self>) {
        let mut pause = Duration::ZERO;
        let mut last_early_retry = None;
        let mut failures = RefusalCounter::<Instant>::default();

        while !self.state().stopped {
            let LinkContext { router, directory, .. } = &self.shared;
            let route_change = router.next_change(self.peer());
            let trouble = match connect(router, directory, &self.to, self.purpose).await {
                Ok(PeerConnection { connection, run, .. }) => {
                    let began = Instant::now();
                    let trouble = self.run_session(connection, run).await;
                    if began.elapsed() > STABLE_AFTER {
                        pause = Duration::ZERO;
                    }
                    ConnectError::from(trouble)
                }
                Err(trouble) => {
                    self.report_refusal(&trouble);
                    // The first errors are not worth a warning: a node that restarts causes a few.
                    let is_lasting = pause == RETRY_MAX && !trouble.refused && self.purpose == Purpose::Consensus;
                    if is_lasting && let Some(count) = failures.record() {
                        let peer = self.peer();
                        let error = &trouble.text;
                        tracing::warn!(count, peer, %error, "cannot connect to a peer (error: the last one)");
                    }
                    trouble
                }
            };

            self.record_trouble(trouble);
            world::select2(route_change, self.wait_before_retry(pause, &mut last_early_retry)).await;
            pause = (pause * 2).clamp(RETRY_MIN, RETRY_MAX);
        }
    }

    fn record_trouble(&self, ConnectError { text, is_rejected, .. }: ConnectError) {
        tracing::debug!(peer = self.peer(), purpose = ?self.purpose, trouble = %text, "cannot connect to peer");
        let mut state = self.state();
        state.trouble = Some(text);
        state.is_rejected = is_rejected;
    }

    /// Pauses before the next attempt. A call from the peer ends the pause early, but only once per `RETRY_MAX`, so
    /// that two nodes with flapping connections do not keep waking each other.
    async fn wait_before_retry(&self, pause: Duration, last_early_retry: &mut Option<Instant>) {
        if last_early_retry.is_some_and(|last| last.elapsed() < RETRY_MAX) {
            world::sleep(pause).await;
        } else if world::timeout(pause, self.retry_now.notified()).await.is_ok() {
            *last_early_retry = Some(Instant::now());
        }
    }

    /// Reports a refused connection, which suggests that the peer's process has died. Only the consensus link reports,
    /// because that one always exists.
    fn report_refusal(&self, trouble: &ConnectError) {
        let run = self.state().run;
        if let Some(run) = run.filter(|_| trouble.refused && self.purpose == Purpose::Consensus) {
            self.shared.processes.record_refusal(self.peer(), run);
        }
    }

    /// Uses the connection until it is lost. Returns the reason.
    async fn run_session(&self, connection: Connection, run: u64) -> String {
        const STOPPED: &str = "this link has ended";
        let Connection { outgoing, mut incoming, .. } = connection;
        let session = Session::new(Outbox::start(outgoing, self.shared.directory.clone()));
        if !self.publish_session(&session, run) {
            return STOPPED.into();
        }
        self.announce_session(&session, run);

        let mut stopped = std::pin::pin!(self.wait(|state| state.stopped));
        let trouble: String = loop {
            match world::select2(&mut stopped, incoming.next()).await {
                Select2::First(()) => break STOPPED.into(),
                Select2::Second(None) => break "closed by the peer".into(),
                Select2::Second(Some(Err(error))) => break error.to_string(),
                Select2::Second(Some(Ok(packet))) => self.deliver(&session, packet),
            }
        };

        self.withdraw_session();
        session.close();
        self.changed.notify_waiters();
        tracing::info!(peer = self.peer(), purpose = ?self.purpose, %trouble, "connection to peer lost");
        trouble
    }

    /// Makes a new session available to the users of this link. `false`: the link has ended.
    fn publish_session(&self, session: &Arc<Session>, run: u64) -> bool {
        let mut state = self.state();
        if state.stopped {
            return false;
        }

        state.session = Some(session.clone());
        state.accepted = true;
        state.trouble = None;
        state.run = Some(run);
        self.set_connected(true);
        true
    }

    /// Sends this node's state on a new session, and wakes the tasks that wait for the connection.
    fn announce_session(&self, session: &Session, run: u64) {
        let LinkContext { vitals, processes, on_connect, .. } = &self.shared;
        if self.purpose == Purpose::Consensus {
            session.send_condition(vitals.own_condition());
            session.send_clock(vitals.wall());
            session.send_death_report(processes.report());
            vitals.leaders.send_own(|list| session.send_leaderships(list));
            processes.record_answer(self.peer(), run);
        }

        self.changed.notify_waiters();
        if self.purpose == Purpose::Bulk {
            tracing::info!(peer = self.peer(), address = %self.to.peer, "connected to peer");
            on_connect(self.peer());
        }
    }

    /// Passes the acks and responses in a packet to their waiters.
    fn deliver(&self, session: &Session, packet: Packet) {
        self.shared.directory.record_confirmed(self.peer(), packet.confirmed);
        for body in packet.messages.into_iter().filter_map(|message| message.body) {
            match body {
                Body::AppendAck(ack) => session.deliver_ack(ack),
                Body::Response(response) => session.deliver_response(response),
                Body::HeartbeatAcks(acks) => session.deliver_beat_acks(acks),
                other => tracing::warn!(peer = self.peer(), ?other, "ignoring a message that only a caller may send"),
            }
        }
    }

    fn withdraw_session(&self) {
        let mut state = self.state();
        state.session = None;
        if !state.stopped {
            self.set_connected(false);
        }
    }
}

/// Connects to a peer and does the handshake.
pub(crate) async fn connect(
    router: &Router,
    directory: &PeerDirectory,
    to: &NodeAddress,
    purpose: Purpose,
) -> Result<PeerConnection, ConnectError> {
    let peer = to.id;
    let timeout = world::timeout(HANDSHAKE_TIMEOUT, router.connect(to, purpose));
    let mut connection = timeout.await.map_err(|_| String::from("connecting timed out"))??;
    if let Some(other) = connection.peer.filter(|proven| *proven != peer) {
        let text = format!("node {other} is at the address of node {peer}: check the configured addresses");
        return Err(ConnectError::rejected(text));
    }

    let hello = handshake_packet(Body::Hello(directory.hello(peer)));
    connection.outgoing.send(hello).await.map_err(|_| String::from("closed during the handshake"))?;
    let answer = world::timeout(HANDSHAKE_TIMEOUT, connection.incoming.next()).await;
    let answer = answer.map_err(|_| String::from("no response to the handshake"))?;

    match first_message(answer) {
        Ok(Body::Welcome(welcome)) => match directory.check_welcome(peer, &welcome).await {
            Ok(()) => Ok(PeerConnection { connection, run: welcome.run, protocol: welcome.protocol_max }),
            Err(HandshakeError::Refused(refused)) => {
                tracing::error!(peer, address = %to.peer, detail = %refused.detail, "a peer failed the handshake");
                Err(ConnectError::rejected(refused.detail))
            }
            Err(HandshakeError::Disk(error)) => Err(error.to_string().into()),
        },
        Ok(Body::Refused(refused)) => Err(ConnectError::rejected(handle_refusal(directory, peer, &refused))),
        Ok(_) => Err(String::from("unexpected response to the handshake").into()),
        Err(error) => Err(error.to_string().into()),
    }
}

/// Handles a refusal by a peer. If this node's data is lost or outdated, or the node has left the cluster, it halts.
fn handle_refusal(directory: &PeerDirectory, peer: NodeId, refused: &Refused) -> String {
    let mut detail = format!("node {peer} refuses this node: {}", refused.detail);
    if ends_node(refused.refusal()) {
        if directory.is_proven(peer, refused) {
            directory.halt(match refused.refusal() {
                Refusal::Removed => Halt::Removed(refused.detail.clone()),
                _ => {
                    directory.mark_lost(&detail);
                    Halt::DataLoss(detail.clone())
                }
            });
            return detail;
        }
        detail += "; the refusal has no valid proof, so this node keeps its data and tries again";
    }

    match refused.refusal() == Refusal::WrongNode && directory.may_be_replaced(peer) {
        true => tracing::debug!(peer, %detail, "another node has the address of a peer"),
        false => tracing::error!(peer, %detail, "a peer refused the handshake"),
    }
    detail
}

/// A packet with a single message.
pub(crate) fn handshake_packet(body: Body) -> Packet {
    Packet { messages: vec![PeerMessage { body: Some(body) }], confirmed: 0 }
}

/// The single message of a handshake packet.
pub(crate) fn first_message(packet: Option<Result<Packet, NetError>>) -> Result<Body, NetError> {
    let mut messages = packet.unwrap_or_else(|| Err(NetError::Lost("closed during the handshake".into())))?.messages;
    let only = if messages.len() == 1 { messages.pop().and_then(|message| message.body) } else { None };
    only.ok_or_else(|| NetError::Lost("the first packet is not a handshake".into()))
}
