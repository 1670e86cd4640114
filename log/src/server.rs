//! The server for other nodes: does the handshake of each accepted connection, then serves the peer's requests.
//!
//! A peer sends Raft messages, with entries on one *replication stream* per partition; requests for *feeds* (subscriptions to a
//! replica here); and *announcements* of its condition, its leaderships and the processes that it believes dead. If its direct link
//! is broken, the connection arrives as a *tunnel* through a third node (`peer::router`).
mod joining;

use crate::{
    batch::Batch,
    calls::Calls,
    cluster::{ClusterMap, Controller, HostedPartitions},
    connection_audit::{ConnectionAudit, RefusalCounter},
    decoding::decode_list,
    error::ServeError,
    feed::FeedServer,
    id::{NodeId, PartitionId},
    partition::Partition,
    peer::{
        TunnelError, decode_groups, encode_groups,
        handshake::{HandshakeError, PeerDirectory},
        link::{first_message, handshake_packet},
        outbox::{MAX_LISTED, Outbox, append_size},
        peers::Peers,
    },
    raft::{self, TypeConfig},
    repair::read_payload,
    vitals::{Budget, Condition, Permit, Processes, Vitals},
    wal::Space,
    world::{self, Connection, Instant},
};
use bytes::Bytes;
use corduroy_proto::{
    Consistency, Timestamp,
    v1::{
        self as pb, AppendAck, AppendBatch, Heartbeat, HeartbeatAck, HeartbeatAcks, Heartbeats, JoinCheck, PeerRequest,
        PeerResponse, append_ack::Outcome, peer_message::Body, peer_request, peer_response,
    },
};
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, MaybeDone, maybe_done},
    stream::FuturesUnordered,
};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse};
use openraft_rt::WatchReceiver as _;
use prost::Message as _;
use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::task::coop::{Unconstrained, unconstrained};

/// Time limit for the caller's handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests and heartbeats of one caller that may be in progress.
const MAX_REQUESTS: u64 = 4096;
/// Replication streams of one caller, which needs one per partition: twice the largest allowed `limits.partitions`.
const MAX_STREAMS: usize = 8192;
/// Appends of one stream that may be in progress: more than a leader sends without waiting for an ack.
const MAX_PENDING_APPENDS: u64 = 256;

/// What is needed to serve connections.
pub(crate) struct ServerContext {
    pub directory: Arc<PeerDirectory>,
    pub map: Arc<ClusterMap>,
    pub hosted: Arc<HostedPartitions>,
    pub vitals: Arc<Vitals>,
    pub processes: Arc<Processes>,
    pub peers: Arc<Peers>,
    /// Bytes of entries received but not yet on disk, over all connections.
    pub received: Arc<Budget>,
    /// Handles calls of the application.
    pub calls: Calls,
    pub audit: ConnectionAudit,
    pub refusals: Mutex<RefusalCounter<Instant>>,
    /// Admits new nodes. Empty while the log is being opened.
    pub controller: OnceLock<Arc<Controller>>,
    /// Held while a node is being admitted: one at a time.
    pub admission_lock: tokio::sync::Mutex<()>,
    pub announcers: Announcers,
}

/// For each peer, the newest connection on which it has announced its state. Announcements on older connections are ignored: after
/// the peer has changed to another route, the old connection can still deliver outdated ones when its link heals.
#[derive(Default)]
pub(crate) struct Announcers {
    accepted: AtomicU64,
    newest: Mutex<BTreeMap<NodeId, u64>>,
}

impl Announcers {
    /// Numbers a connection that was just accepted.
    fn next_number(&self) -> u64 {
        self.accepted.fetch_add(1, Ordering::Relaxed)
    }

    /// Records an announcement on a connection. Returns `true` if the peer has already announced on a newer connection.
    fn is_outdated(&self, peer: NodeId, connection: u64) -> bool {
        let mut newest = self.newest.lock().expect("no panic while it is locked");
        let newest = newest.entry(peer).or_default();
        *newest = connection.max(*newest);
        connection < *newest
    }

    /// Whether a peer announces its state on this connection.
    fn is_newest(&self, peer: NodeId, connection: u64) -> bool {
        self.newest.lock().expect("no panic while it is locked").get(&peer) == Some(&connection)
    }
}

impl ServerContext {
    pub(super) fn record_refusal(&self, peer: Option<NodeId>, detail: &str) {
        let warning = self.refusals.lock().expect("no panic while it is locked").record();
        if let Some(count) = warning {
            tracing::warn!(count, peer, detail, "refused connections to the peer port (detail: the last one)");
        }
    }
}

/// Serves one accepted connection until it is lost. The rare kinds of connection are boxed, because their futures are large.
pub(crate) async fn serve(mut connection: Connection, serving: Arc<ServerContext>) {
    let router = serving.peers.router();
    let proven = connection.peer;

    let served = match first_of(&mut connection).await {
        Some(Body::Relay(_)) if proven.is_some_and(|node| serving.directory.is_removed(node)) => {
            Err(TunnelError::CallerRemoved)
        }
        Some(Body::Relay(request)) => Box::pin(router.relay(connection, request)).await,
        Some(Body::Tunnel(first)) => Box::pin(serve_tunnel(connection, first, &serving)).await,
        first => return serve_caller(connection, first, &serving).await,
    };

    if let Err(error) = served {
        serving.record_refusal(proven, &error.to_string());
    }
}

async fn serve_tunnel(carrier: Connection, first: Bytes, serving: &Arc<ServerContext>) -> Result<(), TunnelError> {
    let mut tunnel = serving.peers.router().accept_tunnel(carrier, first).await?;
    let first = first_of(&mut tunnel).await;
    serve_caller(tunnel, first, serving).await;
    Ok(())
}

/// The first message of a connection, which tells its kind.
async fn first_of(connection: &mut Connection) -> Option<Body> {
    first_message(world::timeout(HANDSHAKE_TIMEOUT, connection.incoming.next()).await.ok()?).ok()
}

/// Serves a connection that is meant for this node, and is not to be relayed to another one.
async fn serve_caller(connection: Connection, first: Option<Body>, serving: &Arc<ServerContext>) {
    let answer = match first {
        Some(Body::Hello(hello)) => return serve_peer(connection, hello, serving).await,
        Some(Body::Ping(ping)) => return serving.peers.router().answer_pings(connection, ping).await,
        Some(Body::Join(request)) => Box::pin(joining::answer_join(serving, request)).await,
        Some(Body::JoinCheck(_)) => Body::JoinCheck(JoinCheck { node: serving.directory.me(), ..JoinCheck::default() }),
        _ => return serving.record_refusal(connection.peer, "it did not start with a handshake"),
    };
    connection.outgoing.send(handshake_packet(answer)).await.ok();
}

/// Answers the handshake of a peer, and then its messages.
async fn serve_peer(connection: Connection, hello: pb::Hello, serving: &Arc<ServerContext>) {
    let ServerContext { directory, map, announcers, .. } = &**serving;
    let Connection { outgoing, mut incoming, peer: proven } = connection;
    let number = announcers.next_number();
    let mut removals = map.removals();
    let run = hello.handshake.as_ref().map_or(0, |handshake| handshake.run);

    let (answer, peer) = match directory.check_hello(&hello, proven).await {
        Ok(peer) => (Body::Welcome(directory.handshake()), Some(peer)),
        Err(HandshakeError::Refused(refused)) => {
            let peer = proven.or(hello.handshake.map(|handshake| handshake.node));
            serving.record_refusal(peer, &refused.detail);
            serving.audit.record_refusal(None, &refused.detail);
            (Body::Refused(refused), None)
        }
        Err(HandshakeError::Disk(_)) => return,
    };
    let sent = outgoing.send(handshake_packet(answer)).await;
    let (Ok(()), Some(peer)) = (sent, peer) else {
        // The caller closes first. A reset from this side could overtake the refusal, and a removed node would never halt.
        drop(world::timeout(HANDSHAKE_TIMEOUT, incoming.next()).await);
        return;
    };

    serving.processes.record_call(peer, run);
    serving.peers.reconnect_now(peer);

    let feeder = FeedServer::new(serving.hosted.clone(), directory.clone(), outgoing.clone());
    let answers = Responder { outbox: Outbox::start(outgoing, directory.clone()) };
    let requests = Budget::new(MAX_REQUESTS);
    let mut caller =
        Caller { peer, number, answers, streams: BTreeMap::new(), feeder, requests, serving: serving.clone() };

    while let Some(Ok(packet)) = incoming.next().await {
        let before = std::mem::replace(&mut removals, map.removals());
        if removals != before && directory.is_removed(peer) {
            tracing::info!(peer, "closing the connection of a node that has left the cluster");
            return;
        }

        directory.record_confirmed(peer, packet.confirmed);
        packet.messages.into_iter().filter_map(|message| message.body).for_each(|body| caller.handle(body));
    }

    if announcers.is_newest(peer, number) {
        serving.vitals.record_disconnect(peer);
    }
}

/// The state of one connected caller.
struct Caller {
    peer: NodeId,
    /// See [`Announcers`].
    number: u64,
    answers: Responder,
    streams: BTreeMap<u64, ReplicationStream>,
    feeder: FeedServer,
    /// One unit per request in progress.
    requests: Arc<Budget>,
    serving: Arc<ServerContext>,
}

struct ReplicationStream {
    partition: PartitionId,
    /// Returns the outcome of an append. Raft gets the append with the first poll.
    handle: AppendHandler,
    appends: Arc<PendingAppends>,
    /// One unit per append that is not on disk yet.
    pending: Arc<Budget>,
}

type AppendHandler = Box<dyn Fn(ReceivedAppend) -> BoxFuture<'static, Outcome> + Send>;

impl Drop for ReplicationStream {
    fn drop(&mut self) {
        self.appends.close();
    }
}

struct ReceivedAppend {
    request: AppendEntriesRequest<TypeConfig>,
    /// Shares of the limits on appends and on bytes, released when the append is on disk.
    admitted: [Permit; 2],
}

impl Caller {
    fn handle(&mut self, body: Body) {
        match body {
            Body::Condition(_) | Body::Leaderships(_) | Body::Gone(_)
                if self.serving.announcers.is_outdated(self.peer, self.number) => {}
            Body::AppendOpen(open) => self.open(open.stream, PartitionId(open.partition)),
            Body::Append(append) => self.append(append),
            Body::AppendClose(close) => drop(self.streams.remove(&close.stream)),
            Body::Request(request) => self.request(request),
            Body::FeedOpen(open) => self.feeder.open(&open),
            Body::FeedCredit(credit) => self.feeder.grant(&credit),
            Body::FeedClose(close) => self.feeder.close(&close),
            Body::Heartbeats(heartbeats) => self.heartbeats(heartbeats),
            Body::Condition(condition) => self.condition(&condition),
            Body::Clock(reading) => self.serving.vitals.record_clock(self.peer, Timestamp(reading.time)),
            Body::Leaderships(list) => {
                self.serving.vitals.leaders.record(self.peer, &list);
                self.serving.peers.give_up_replaced_leaders();
            }
            Body::Gone(gone) => self.serving.processes.record_report(self.peer, &gone),
            other => tracing::warn!(peer = self.peer, ?other, "ignoring a message that only a called node may send"),
        }
    }

    /// Records the condition (disk, clock, shutdown) that a peer announces. The peer may have opened partitions or have disk space
    /// again, so replication to it resumes at once.
    fn condition(&self, condition: &pb::NodeCondition) {
        self.serving.vitals.record_condition(self.peer, condition_of(condition));
        for partition in self.serving.hosted.awake() {
            partition.replicate_now(self.peer);
        }
    }

    fn open(&mut self, stream: u64, partition: PartitionId) {
        if self.streams.len() >= MAX_STREAMS {
            self.answers.fail(stream, format!("busy: {MAX_STREAMS} streams are open on this connection"));
            return;
        }
        let Some(partition) = running(&self.serving.hosted, partition) else {
            self.answers.fail(stream, ServeError::PartitionNotRunning(partition).to_string());
            return;
        };

        let appends = Arc::new(PendingAppends::new());
        drop(world::spawn(acknowledge(stream, appends.clone(), self.answers.clone())));

        let id = partition.id();
        let handle = Box::new(move |append| handle_append(partition.clone(), append).boxed());
        let pending = Budget::new(MAX_PENDING_APPENDS);
        self.streams.insert(stream, ReplicationStream { partition: id, handle, appends, pending });
    }

    fn append(&mut self, append: AppendBatch) {
        let stream = append.stream;
        // The stream was closed by an error that the caller will see soon.
        let Some(incoming) = self.streams.get(&stream) else { return };

        let pending = incoming.pending.take(1).map_err(ServeError::TooManyAppends);
        let admitted = pending.and_then(|pending| Ok([pending, self.admit(incoming.partition, &append)?]));
        let accepted = match admitted {
            Ok(admitted) => {
                let no_ack = append.no_ack;
                let request = raft::to_append_request(append);
                request.map(|request| (ReceivedAppend { request, admitted }, no_ack)).map_err(|damage| {
                    tracing::warn!(peer = self.peer, %damage, "refused an append");
                    damage.to_string()
                })
            }
            Err(error) => {
                let why = error.to_string();
                // Only at debug level: the leader retries ten times a second, and the log file may be on the disk that
                // is full.
                tracing::debug!(peer = self.peer, why, "no room for an append");
                Err(why)
            }
        };

        let is_open = match accepted {
            Ok((append, no_ack)) => incoming.appends.push((incoming.handle)(append), no_ack),
            Err(why) => {
                self.answers.fail(stream, why);
                false
            }
        };
        if !is_open {
            self.streams.remove(&stream);
        }
    }

    /// Reserves memory for an append until it is on disk, and checks the free disk space. The leader retries after a
    /// pause.
    fn admit(&self, partition: PartitionId, append: &AppendBatch) -> Result<Permit, ServeError> {
        let ServerContext { received, vitals, .. } = &*self.serving;
        let bytes = append_size(append) as u64;

        let mut batches = append.entries.iter().filter(|entry| entry.kind() == pb::EntryKind::Batch);
        if !vitals.takes_entries(received.used() + bytes)
            && !batches.all(|entry| is_essential(vitals, partition, entry))
        {
            return Err(ServeError::DiskFull);
        }

        received.take(bytes).map_err(|used| ServeError::TooManyBytes { used, limit: received.limit() })
    }

    fn request(&self, request: PeerRequest) {
        match self.requests.take(1) {
            Ok(permit) => {
                let answer = answer(self.serving.clone(), self.peer, request, self.answers.clone());
                drop(world::spawn(async move {
                    answer.await;
                    drop(permit);
                }));
            }
            Err(used) => {
                let why = format!("busy: {used} requests are in progress");
                self.answers.respond(request.id, peer_response::Body::Unavailable(why));
            }
        }
    }

    /// Passes heartbeats to their groups. Above the limit they are dropped without a response: their senders time out.
    fn heartbeats(&self, Heartbeats { id, beats }: Heartbeats) {
        let Ok(permits) = self.requests.take(beats.len() as u64) else {
            tracing::debug!(peer = self.peer, "too many requests in progress, dropping heartbeats");
            return;
        };

        let hosted = self.serving.hosted.clone();
        let acks: FuturesUnordered<_> = beats.into_iter().map(|beat| handle_heartbeat(hosted.clone(), beat)).collect();
        let answers = self.answers.clone();
        drop(world::spawn(async move {
            // Acks that are ready together are sent together. A group that waits for its disk delays no other.
            let mut acks = acks.ready_chunks(MAX_LISTED);
            while let Some(acks) = acks.next().await {
                answers.outbox.send(Body::HeartbeatAcks(HeartbeatAcks { id, acks }));
            }
            drop(permits);
        }));
    }
}

/// Whether a batch is accepted although the disk is full. Without such batches, a full disk could never be freed.
fn is_essential(vitals: &Vitals, partition: PartitionId, entry: &pb::Entry) -> bool {
    if vitals.waits_for_space() {
        return false;
    }
    if partition == PartitionId::CLUSTER {
        return true;
    }

    let Ok(batch) = Batch::from_verified(entry.payload.clone(), entry.crc) else { return false };
    // Services and consumers must be able to record their progress, so that the topics that they read can be trimmed.
    batch.only_frees_space() || (batch.command_header().is_some() || batch.records() == 0) && vitals.has_headroom()
}

/// The replica of a partition on this node, unless it has halted: openraft would log an error for each request.
fn running(hosted: &HostedPartitions, id: PartitionId) -> Option<Partition> {
    hosted.partition(id).filter(|partition| partition.halt_reason().is_none())
}

fn condition_of(condition: &pb::NodeCondition) -> Condition {
    let space = match condition.space() {
        pb::DiskSpace::Plenty => Space::Plenty,
        pb::DiskSpace::Low => Space::Low,
        pb::DiskSpace::Full => Space::Full,
    };
    let pb::NodeCondition { writes_overdue, leaving, halting, clock_wrong, .. } = *condition;
    Condition { space, writes_overdue, leaving, halting, clock_wrong }
}

/// Sends responses and acks on a connection.
#[derive(Clone)]
struct Responder {
    outbox: Outbox,
}

impl Responder {
    /// Sends an ack. `false`: the connection is lost.
    fn acknowledge(&self, stream: u64, answered: u64, outcome: Outcome) -> bool {
        self.outbox.send(Body::AppendAck(AppendAck { stream, answered, outcome: Some(outcome) }))
    }

    fn fail(&self, stream: u64, why: String) {
        self.acknowledge(stream, 0, Outcome::Failed(why));
    }

    fn respond(&self, id: u64, body: peer_response::Body) {
        self.outbox.send(Body::Response(PeerResponse { id, body: Some(body) }));
    }
}

/// The appends of one stream that are not acknowledged yet.
///
/// The task that receives an append also passes it to Raft. So the task that sends the acks wakes up only for outcomes.
struct PendingAppends(Mutex<PendingState>);

type PendingOutcome = MaybeDone<Unconstrained<BoxFuture<'static, Outcome>>>;

struct PendingState {
    /// In the order of their arrival, each with its number in the stream.
    outcomes: VecDeque<(u64, PendingOutcome)>,
    /// Number of appends received.
    received: u64,
    /// Wakes the task that sends the acks.
    waker: Waker,
    /// The caller sends no further appends, or none are accepted, because one has failed.
    is_closed: bool,
}

impl PendingAppends {
    fn new() -> Self {
        let waker = Waker::noop().clone();
        PendingAppends(Mutex::new(PendingState { outcomes: VecDeque::new(), received: 0, waker, is_closed: false }))
    }

    fn lock(&self) -> MutexGuard<'_, PendingState> {
        self.0.lock().expect("no panic while it is locked")
    }

    /// Passes an append to Raft, by polling its outcome. With `no_ack` the outcome is then dropped: the next ack also
    /// answers this append. `false`: the stream has failed.
    fn push(&self, outcome: BoxFuture<'static, Outcome>, no_ack: bool) -> bool {
        let mut state = self.lock();
        if state.is_closed {
            return false;
        }

        state.received += 1;
        // Exempt from tokio's cooperative scheduling budget: after 128 messages in one poll, tokio would hold further ones back,
        // and later appends could overtake them. openraft's queue is never full: it has room for 65,536 messages.
        let mut outcome = maybe_done(unconstrained(outcome));
        if outcome.poll_unpin(&mut Context::from_waker(&state.waker)).is_ready() {
            state.waker.wake_by_ref();
        }

        if !no_ack {
            let number = state.received;
            state.outcomes.push_back((number, outcome));
        }
        true
    }

    /// Polls for the next outcome, and returns it with the number of appends that it answers. Successes that are ready
    /// together are answered by the last one. `None`: the stream has ended.
    fn poll_ack(&self, cx: &mut Context<'_>) -> Poll<Option<(u64, Outcome)>> {
        let mut state = self.lock();
        state.waker.clone_from(cx.waker());

        let mut ack = None;
        while matches!(ack, None | Some((_, Outcome::Matched(_))))
            && let Some((number, outcome)) = state.outcomes.front_mut()
            && outcome.poll_unpin(cx).is_ready()
        {
            ack = Pin::new(outcome).take_output().map(|outcome| (*number, outcome));
            state.outcomes.pop_front();
        }

        match ack {
            None if !state.is_closed || !state.outcomes.is_empty() => Poll::Pending,
            ack => Poll::Ready(ack),
        }
    }

    /// Accepts no further appends. The acks of earlier appends are still sent.
    fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.waker.wake_by_ref();
    }
}

/// Sends the acks of one stream, which ends after its first failure.
async fn acknowledge(stream: u64, appends: Arc<PendingAppends>, answers: Responder) {
    while let Some((answered, outcome)) = poll_fn(|cx| appends.poll_ack(cx)).await {
        let has_failed = !matches!(outcome, Outcome::Matched(_));
        if !answers.acknowledge(stream, answered, outcome) || has_failed {
            break;
        }
    }

    appends.close();
    appends.lock().outcomes.clear();
}

/// Passes an append of a stream to its group.
async fn handle_append(partition: Partition, append: ReceivedAppend) -> Outcome {
    let _admitted = append.admitted;
    append_outcome(&partition, append.request).await
}

/// Passes a heartbeat to its group.
async fn handle_heartbeat(hosted: Arc<HostedPartitions>, beat: Heartbeat) -> HeartbeatAck {
    let id = PartitionId(beat.partition);
    let outcome = match running(&hosted, id) {
        Some(partition) => append_outcome(&partition, raft::heartbeat_request(&beat)).await,
        None => Outcome::Failed(ServeError::PartitionNotRunning(id).to_string()),
    };
    HeartbeatAck { partition: id.0, ack: Some(AppendAck { outcome: Some(outcome), ..AppendAck::default() }) }
}

async fn append_outcome(partition: &Partition, request: AppendEntriesRequest<TypeConfig>) -> Outcome {
    let leader = raft::from_vote(&request.vote);
    let log_id = |id: &_| raft::log_id_to_wire(raft::from_log_id(id));
    let outcome = match partition.raft().append_entries(request).await {
        Ok(Ok(matched)) => {
            Outcome::Matched(pb::Matched { log_id: matched.as_ref().map(log_id), has_readers: partition.has_readers() })
        }
        Ok(Err(AppendError::Conflict { log_id: prev, hint: _ })) => Outcome::Conflict(log_id(&prev)),
        Ok(Err(AppendError::HigherVote(vote))) => Outcome::HigherVote(raft::vote_to_wire(raft::from_vote(&vote))),
        Err(error) => Outcome::Failed(error.to_string()),
    };

    if let Outcome::Matched(_) | Outcome::Conflict(_) = outcome {
        partition.note_leader_heard(leader);
    }
    outcome
}

/// Handles one request and sends the response.
async fn answer(serving: Arc<ServerContext>, peer: NodeId, request: PeerRequest, answers: Responder) {
    let partition = PartitionId(request.partition);
    let body = match request.body {
        Some(peer_request::Body::Call(call)) => match serving.calls.answer(call).await {
            Ok(answer) => peer_response::Body::Answer(answer),
            Err(error) => unavailable(error),
        },
        Some(peer_request::Body::Payload(id)) => {
            let read = match serving.controller.get() {
                Some(controller) => {
                    let read =
                        Box::pin(read_payload(&controller.host.wal, partition, raft::log_id_from_wire(&id))).await;
                    read.map_err(|error| error.to_string())
                }
                None => Err("this node is starting".into()),
            };
            read.map_or_else(peer_response::Body::Unavailable, peer_response::Body::Payload)
        }
        Some(peer_request::Body::QuietHeartbeat(groups)) => match decode_groups(&groups) {
            Some(groups) => {
                let refused = serving.hosted.follow_quietly(peer, groups, serving.peers.router().patience(peer));
                peer_response::Body::NotQuiet(encode_groups(&refused))
            }
            None => peer_response::Body::Unavailable("invalid list of quiet groups".into()),
        },
        Some(peer_request::Body::Progress(_)) => {
            peer_response::Body::Progress(serving.hosted.progress().encode_to_vec().into())
        }
        Some(peer_request::Body::BackupPosition(position)) => match serving.controller.get().zip(decode_list(position))
        {
            Some((controller, position)) => {
                controller.host.backup.set(&position);
                peer_response::Body::Noted(true)
            }
            None => peer_response::Body::Unavailable("this node is starting, or the position is invalid".into()),
        },
        // A node with a wrong clock must not lead, and the sender may not know yet that this node's clock is wrong.
        Some(peer_request::Body::Transfer(transfer))
            if transfer.to == serving.directory.me() && !serving.vitals.trusts_clock() =>
        {
            let refused = String::from("this node's clock is far from its peers' clocks");
            peer_response::Body::Transfer(pb::LeaderTransferred { accepted: false, refused })
        }
        // Boxed, so that the task of each forwarded command does not take the kilobytes that this future needs.
        Some(body) => Box::pin(handle_request(&serving.hosted, partition, body)).await,
        None => peer_response::Body::Unavailable("unknown kind of request: the caller may run a newer build".into()),
    };

    answers.respond(request.id, body);
}

/// Handles a request to one partition.
async fn handle_request(hosted: &HostedPartitions, id: PartitionId, body: peer_request::Body) -> peer_response::Body {
    let Some(partition) = running(hosted, id) else {
        return unavailable(ServeError::PartitionNotRunning(id));
    };

    match body {
        peer_request::Body::Vote(request) | peer_request::Body::PreVote(request)
            if !partition.may_be_elected(request.last_log_id.as_ref().map(raft::log_id_from_wire)) =>
        {
            let why = "the candidate lacks entries that this replica had before it moved away";
            peer_response::Body::Unavailable(why.into())
        }
        peer_request::Body::Vote(request) => answer_vote(&partition, &request).await,
        peer_request::Body::PreVote(request) => answer_pre_vote(&partition, &request).await,
        peer_request::Body::Transfer(transfer) => answer_transfer(&partition, &transfer).await,
        peer_request::Body::ReadIndex(_) => peer_response::Body::ReadIndex(partition.answer_read_index().await),
        peer_request::Body::Bounds(request) => answer_bounds(&partition, &request).await,
        // Boxed, because the future is large and the request is rare.
        peer_request::Body::Snapshot(chunk) => {
            let received = Box::pin(partition.receive_snapshot(chunk)).await;
            received.map_or_else(unavailable, peer_response::Body::Snapshot)
        }
        peer_request::Body::ReadReplica(request) => {
            peer_response::Body::ReadReplica(Box::pin(partition.read_replica(request.part)).await)
        }
        peer_request::Body::ArchiveBlock(request) => {
            let block = Box::pin(partition.read_archive_block(request)).await;
            block.map_or_else(unavailable, peer_response::Body::Payload)
        }
        peer_request::Body::WithoutNode(node) => peer_response::Body::WithoutNode(partition.without_node(node)),
        peer_request::Body::SourceOffset(request) => {
            let answer = Box::pin(partition.listener_offset(&request)).await;
            let answer = answer.map(|offset| pb::SourceOffsetResponse { offset });
            answer.map_or_else(unavailable, peer_response::Body::SourceOffset)
        }
        peer_request::Body::Call(_)
        | peer_request::Body::Payload(_)
        | peer_request::Body::QuietHeartbeat(_)
        | peer_request::Body::Progress(_)
        | peer_request::Body::BackupPosition(_) => {
            unreachable!("these are handled before")
        }
        peer_request::Body::Cursor(call) => {
            peer_response::Body::Cursor(Box::pin(partition.answer_cursor_call(call)).await)
        }
        peer_request::Body::Append(append) => peer_response::Body::Append(partition.answer_append(append).await),
    }
}

fn unavailable(error: ServeError) -> peer_response::Body {
    peer_response::Body::Unavailable(error.to_string())
}

async fn answer_vote(partition: &Partition, request: &pb::VoteRequest) -> peer_response::Body {
    if request.transfer_from.is_none() && partition.has_quiet_lease() {
        return peer_response::Body::Vote(refusal(partition));
    }

    partition.wake();
    let from = request.transfer_from.as_ref().map(|vote| raft::to_vote(raft::vote_from_wire(Some(vote))));
    let request = VoteRequest { leadership_transfer_from: from, ..vote_request(request) };
    match partition.raft().vote(request).await {
        Ok(answer) => peer_response::Body::Vote(vote_response(&answer)),
        Err(error) => peer_response::Body::Unavailable(error.to_string()),
    }
}

async fn answer_pre_vote(partition: &Partition, request: &pb::VoteRequest) -> peer_response::Body {
    if partition.has_quiet_lease() || partition.has_slow_leader() {
        return peer_response::Body::PreVote(refusal(partition));
    }

    match partition.raft().pre_vote(vote_request(request)).await {
        Ok(answer) => peer_response::Body::PreVote(vote_response(&answer)),
        Err(error) => peer_response::Body::Unavailable(error.to_string()),
    }
}

async fn answer_transfer(partition: &Partition, transfer: &pb::TransferLeader) -> peer_response::Body {
    partition.note_transfer(raft::vote_from_wire(transfer.from.as_ref()));
    let refused = match partition.raft().handle_transfer_leader(raft::transfer_request(transfer)).await {
        Ok(answer) => answer.err().map(|error| error.to_string()),
        Err(fatal) => return peer_response::Body::Unavailable(fatal.to_string()),
    };

    let accepted = refused.is_none();
    peer_response::Body::Transfer(pb::LeaderTransferred { accepted, refused: refused.unwrap_or_default() })
}

async fn answer_bounds(partition: &Partition, request: &pb::BoundsRequest) -> peer_response::Body {
    let consistency = Consistency::from_wire(request.consistency, request.session_offset);
    let outcome = match partition.offsets_since(request.since.map(Timestamp), consistency).await {
        Ok((start, end)) => pb::bounds_response::Outcome::Bounds(pb::Bounds { start, end }),
        Err(error) => pb::bounds_response::Outcome::Failed(error.to_string()),
    };
    peer_response::Body::Bounds(pb::BoundsResponse { outcome: Some(outcome) })
}

fn vote_request(request: &pb::VoteRequest) -> VoteRequest<TypeConfig> {
    let last = request.last_log_id.as_ref().map(|id| raft::to_log_id(raft::log_id_from_wire(id)));
    VoteRequest::new(raft::to_vote(raft::vote_from_wire(request.vote.as_ref())), last)
}

/// Refuses a vote, as openraft does during the leader's lease.
fn refusal(partition: &Partition) -> pb::VoteResponse {
    let vote = partition.raft().metrics().borrow_watched().vote;
    vote_response(&VoteResponse::new(vote, partition.last().map(raft::to_log_id), false))
}

fn vote_response(response: &VoteResponse<TypeConfig>) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(raft::vote_to_wire(raft::from_vote(&response.vote))),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(|id| raft::log_id_to_wire(raft::from_log_id(id))),
    }
}

#[cfg(test)]
mod tests;
