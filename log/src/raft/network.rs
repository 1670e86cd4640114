//! openraft's network, over the connections between nodes.
//!
//! Entries go to each follower on a replication stream; heartbeats of all groups share messages. A replica that lacks purged entries gets
//! the *base* as its snapshot: the checkpoint after which the leader's log begins.
//!
//! After each commit openraft sends a *commit-only append*, which has no entries. It is held back until the next append replaces it,
//! unless readers wait at the follower.
use super::{
    convert::{
        append_to_wire, check_consecutive, from_log_id, from_vote, heartbeat_to_wire, log_id_from_wire, log_id_to_wire,
        to_log_id, to_vote, transfer_to_wire, vote_from_wire, vote_to_wire,
    },
    snapshot::SnapshotSender,
    state_machine::SnapshotData,
    types::TypeConfig,
    window::Window,
};
use crate::{
    id::{NodeId, PartitionId},
    partition::{Checkpoints, CopyLimit, NodeContext},
    peer::{AppendStream, PeerError, Peers, append_size},
    vitals::{Vitals, Voters},
    world,
};
use corduroy_proto::v1::{self as pb, append_ack::Outcome, peer_request, peer_response};
use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    AnyError, RaftNetworkFactory, RaftNetworkV2,
    alias::{SnapshotOf, VoteOf},
    error::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    impls::EmptyNode,
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use openraft_rt::Select2;
use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::sync::Notify;

/// Pause between attempts to replicate to an unreachable peer. An attempt without a connection costs almost nothing.
const RETRY: Duration = Duration::from_millis(100);
/// How long a commit-only append is held back. A reader that is new at the follower waits this long once.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// Ends the replication streams of a partition that are too far behind. openraft purges nothing that a stream has yet to
/// send, so a slow replica could fill the disk of its leader. After the end of its stream, the replica gets the base.
#[derive(Default)]
pub(crate) struct StreamFloor {
    index: AtomicU64,
    raised: Notify,
}

impl StreamFloor {
    /// Ends the streams whose replicas lack an entry below this index.
    pub(crate) fn raise(&self, index: u64) {
        self.index.fetch_max(index, Ordering::AcqRel);
        self.raised.notify_waiters();
    }
}

/// Creates the network clients of one partition's Raft group.
pub(crate) struct Network {
    partition: PartitionId,
    voters: Arc<Voters>,
    floor: Arc<StreamFloor>,
    peers: Arc<Peers>,
    vitals: Arc<Vitals>,
    copy_limit: Arc<CopyLimit>,
    checkpoints: Checkpoints,
    answer_timeout: Duration,
}

impl Network {
    pub(crate) fn new(
        partition: PartitionId,
        voters: Arc<Voters>,
        floor: Arc<StreamFloor>,
        host: &NodeContext,
    ) -> Self {
        Network {
            partition,
            voters,
            floor,
            peers: host.peers.clone(),
            vitals: host.vitals.clone(),
            copy_limit: host.copy_limit.clone(),
            checkpoints: host.checkpoints.checkpoints().clone(),
            answer_timeout: host.timing.answer_timeout(),
        }
    }

    fn client(&self, target: NodeId, heartbeats_only: bool) -> PeerClient {
        PeerClient {
            target,
            partition: self.partition,
            voters: self.voters.clone(),
            floor: self.floor.clone(),
            peers: self.peers.clone(),
            vitals: self.vitals.clone(),
            copy_limit: self.copy_limit.clone(),
            checkpoints: self.checkpoints.clone(),
            answer_timeout: self.answer_timeout,
            last_old_entry: OnceLock::new(),
            heartbeats_only,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        self.client(target, false)
    }

    /// Heartbeats share messages with those of other groups. A replication stream would be opened and closed for each of them.
    async fn new_heartbeat_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        self.client(target, true)
    }
}

/// The client of one partition's Raft group for one peer. It finds the link for each request or stream, because links
/// come and go with the members.
pub(crate) struct PeerClient {
    target: NodeId,
    partition: PartitionId,
    voters: Arc<Voters>,
    floor: Arc<StreamFloor>,
    peers: Arc<Peers>,
    vitals: Arc<Vitals>,
    copy_limit: Arc<CopyLimit>,
    checkpoints: Checkpoints,
    /// Time for the answer to a heartbeat or a vote.
    answer_timeout: Duration,
    /// Index of the last entry that was committed when this client began to send.
    last_old_entry: OnceLock<u64>,
    /// This client sends only heartbeats.
    heartbeats_only: bool,
}

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type AppendResults<'s> = BoxStream<'s, Rpc<AppendResult<TypeConfig>>>;

fn unreachable(error: &PeerError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl PeerClient {
    /// Opens a replication stream. `None`: there is no connection.
    fn open_append(&self) -> Option<AppendStream> {
        self.peers.bulk(self.target)?.session()?.open_append(self.partition)
    }

    async fn request(&self, body: peer_request::Body, deadline: Duration) -> Rpc<peer_response::Body> {
        let link = self.peers.link(self.target).ok_or_else(|| unreachable(&PeerError::NotConnected(self.target)))?;
        link.request(self.partition, body, deadline).await.map_err(|error| unreachable(&error))
    }

    /// Fails if this node's disk does not respond, so that the node does not look alive (R25). This stops heartbeats and entries, but not
    /// votes.
    fn check_silent(&self) -> Rpc<()> {
        if self.vitals.is_silent(&self.voters) {
            return Err(unreachable(&PeerError::OwnDiskStuck(self.target)));
        }
        Ok(())
    }

    fn too_far_behind(&self) -> RPCError<TypeConfig> {
        unreachable(&PeerError::Unavailable(self.target, "it lacks entries that are being purged".into()))
    }

    /// The time to wait before an append may be sent. `None`: send it now. The rate is limited only for a learner that copies old entries.
    /// Newer entries are never delayed, so the target catches up even if appends exceed the limit.
    fn pause_before(&self, append: &pb::AppendBatch) -> Option<Duration> {
        let committed = append.commit.as_ref()?.index;
        let last_old = *self.last_old_entry.get_or_init(|| committed);
        if append.entries.last()?.index > last_old || self.voters.get().contains(self.target) {
            return None;
        }
        Some(self.copy_limit.take(append_size(append))).filter(|pause| !pause.is_zero())
    }

    fn answer_limit(&self) -> Duration {
        self.answer_timeout + self.peers.router().patience(self.target)
    }

    /// Sends a heartbeat and waits for the answer. openraft sends no other one meanwhile, and a busy peer drops it unanswered.
    async fn send_heartbeat(&self, request: AppendEntriesRequest<TypeConfig>) -> Rpc<AppendResult<TypeConfig>> {
        self.check_silent()?;

        let target = self.target;
        let not_connected = || unreachable(&PeerError::NotConnected(target));
        let link = self.peers.link(target).ok_or_else(not_connected)?;
        let session = link.session().ok_or_else(not_connected)?;
        let pending = session.beat(heartbeat_to_wire(self.partition, &request)).ok_or_else(not_connected)?;

        let mut pending = pin!(pending.answer());
        let mut answer = world::timeout(self.answer_limit(), &mut pending).await;
        if answer.is_err() && !self.peers.router().answers(target) {
            // Maybe this node hears nobody. Its followers are about to elect another leader, and the next heartbeat would stop them.
            answer = world::timeout(self.answer_timeout, pending).await;
        }

        let late = |_| unreachable(&PeerError::Unavailable(target, "it has not answered a heartbeat".into()));
        let ack = answer.map_err(late)?.ok_or_else(|| unreachable(&PeerError::Lost(target)))?;
        append_result(target, ack.outcome)
    }

    async fn request_vote(&self, body: peer_request::Body) -> Rpc<VoteResponse<TypeConfig>> {
        let (peer_response::Body::Vote(answer) | peer_response::Body::PreVote(answer)) =
            self.request(body, self.answer_limit()).await?
        else {
            return Err(unreachable(&PeerError::Unexpected(self.target)));
        };

        let last = answer.last_log_id.as_ref().map(|id| to_log_id(log_id_from_wire(id)));
        Ok(VoteResponse::new(to_vote(vote_from_wire(answer.vote.as_ref())), last, answer.granted))
    }
}

fn append_result(target: NodeId, outcome: Option<Outcome>) -> Rpc<AppendResult<TypeConfig>> {
    match outcome {
        Some(Outcome::Matched(matched)) => Ok(Ok(matched.log_id.as_ref().map(|id| to_log_id(log_id_from_wire(id))))),
        Some(Outcome::Conflict(id)) => {
            Ok(Err(AppendError::Conflict { log_id: to_log_id(log_id_from_wire(&id)), hint: None }))
        }
        Some(Outcome::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(to_vote(vote_from_wire(Some(&vote)))))),
        Some(Outcome::Failed(why)) => Err(unreachable(&PeerError::Unavailable(target, why))),
        None => Err(unreachable(&PeerError::Unexpected(target))),
    }
}

fn vote_to_request(request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(vote_to_wire(from_vote(&request.vote))),
        last_log_id: request.last_log_id.as_ref().map(|id| log_id_to_wire(from_log_id(id))),
        transfer_from: request.leadership_transfer_from.as_ref().map(|vote| vote_to_wire(from_vote(vote))),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let target = self.target;
        let mut answers = self.stream_append(stream::iter([request]), option).await?;
        answers.next().await.unwrap_or_else(|| Err(unreachable(&PeerError::Unexpected(target))))
    }

    fn stream_append<'s, S>(&'s mut self, input: S, _: RPCOption) -> BoxFuture<'s, Rpc<AppendResults<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        async move {
            if self.heartbeats_only {
                let this = &*self;
                return Ok(input.then(move |request| this.send_heartbeat(request)).boxed());
            }

            let appends = self.open_append().ok_or_else(|| unreachable(&PeerError::NotConnected(self.target)))?;
            Ok(pump(self, input, appends))
        }
        .boxed()
    }

    async fn vote(&mut self, request: VoteRequest<TypeConfig>, _: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        self.request_vote(peer_request::Body::Vote(vote_to_request(&request))).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<TypeConfig>, _: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        self.request_vote(peer_request::Body::PreVote(vote_to_request(&request))).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let refused =
            TransferLeaderError::VoteChanged { expected: *request.from_leader(), actual: *request.from_leader() };
        let body = peer_request::Body::Transfer(transfer_to_wire(&request));

        match self.request(body, option.hard_ttl()).await? {
            peer_response::Body::Transfer(answer) if answer.accepted => Ok(Ok(())),
            peer_response::Body::Transfer(answer) => {
                tracing::debug!(partition = %self.partition, target = self.target, why = %answer.refused, "leadership transfer refused");
                Ok(Err(refused))
            }
            _ => Err(unreachable(&PeerError::Unexpected(self.target))),
        }
    }

    /// The pause between attempts is constant, so that a peer gets entries soon after it has returned.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY)))
    }

    /// Sends the base. openraft's time limit is too short for that, and openraft retries any error but `Unreachable` without a pause.
    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let PeerClient { target, partition, peers, copy_limit, checkpoints, .. } = &*self;
        let sender = SnapshotSender { target: *target, partition: *partition, peers, copy_limit, checkpoints };
        let last = snapshot.meta.last_log_id.as_ref().map(from_log_id).unwrap_or_default();

        match world::select2(pin!(cancel), sender.send(from_vote(&vote), last).boxed()).await {
            Select2::First(closed) => Err(closed.into()),
            Select2::Second(Ok(vote)) => Ok(SnapshotResponse::new(to_vote(vote))),
            Select2::Second(Err(error)) => {
                Err(StreamingError::Unreachable(Unreachable::new(&AnyError::error(error.to_string()))))
            }
        }
    }
}

/// Sends the appends of `input` and returns the stream of their answers.
fn pump<S>(client: &PeerClient, input: S, appends: AppendStream) -> AppendResults<'_>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let floor_raised = client.floor.raised.notified().boxed();
    let pump = Pump {
        client,
        floor_raised,
        unacked: None,
        input: Some(input),
        appends,
        delayed: None,
        commit: None,
        has_readers: false,
        window: Window::default(),
        failed: false,
    };

    let answers = stream::unfold(pump, async |mut pump| {
        let item = std::future::poll_fn(|cx| pump.poll(cx)).await?;
        Some((item, pump))
    });
    answers.boxed()
}

/// An append that is sent after a pause.
struct DelayedAppend {
    pause: BoxFuture<'static, ()>,
    append: pb::AppendBatch,
}

/// Sends the appends of one replication stream and receives its answers, in one task.
struct Pump<'c, S> {
    client: &'c PeerClient,
    input: Option<S>,
    appends: AppendStream,
    /// Waits for the limit on copies.
    delayed: Option<DelayedAppend>,
    /// The commit-only append that is held back.
    commit: Option<DelayedAppend>,
    /// As of the follower's last ack.
    has_readers: bool,
    window: Window,
    /// Index of the first entry that the replica has not confirmed. `None`: the stream has had no append yet.
    unacked: Option<u64>,
    floor_raised: BoxFuture<'c, ()>,
    failed: bool,
}

impl<S> Pump<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Returns the next answer. Meanwhile it sends the appends that openraft provides, up to the limits of the window.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Rpc<AppendResult<TypeConfig>>>> {
        if self.failed {
            return Poll::Ready(None);
        }

        while self.floor_raised.poll_unpin(cx).is_ready() {
            self.floor_raised = self.client.floor.raised.notified().boxed();
            if self.unacked.is_some_and(|index| index < self.client.floor.index.load(Ordering::Acquire)) {
                self.failed = true;
                return Poll::Ready(Some(Err(self.client.too_far_behind())));
            }
        }

        loop {
            let progress = match self.poll_send(cx) {
                Ok(progress) => progress,
                Err(silent) => {
                    self.failed = true;
                    return Poll::Ready(Some(Err(silent)));
                }
            };
            if self.input.is_none() && self.window.is_empty() {
                return Poll::Ready(None);
            }

            match self.appends.poll_ack(cx) {
                Poll::Ready(Some(ack)) => {
                    self.has_readers =
                        matches!(ack.outcome, Some(Outcome::Matched(pb::Matched { has_readers: true, .. })));
                    let result = match self.window.answered(ack.answered) {
                        true => append_result(self.client.target, ack.outcome),
                        false => Err(unreachable(&PeerError::Unexpected(self.client.target))),
                    };
                    if let Ok(Ok(Some(matched))) = &result {
                        self.unacked = Some(matched.index().saturating_add(1));
                    }
                    self.failed = !matches!(result, Ok(Ok(_)));
                    return Poll::Ready(Some(result));
                }
                Poll::Ready(None) => {
                    self.failed = true;
                    return Poll::Ready(Some(Err(unreachable(&PeerError::Lost(self.client.target)))));
                }
                Poll::Pending if progress => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Sends one append, if there is one and room for it. Returns whether anything has changed.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Rpc<bool> {
        if self.window.is_full() || self.appends.poll_room(cx).is_pending() {
            return Ok(false);
        }

        if let Some(delayed) = &mut self.delayed
            && delayed.pause.poll_unpin(cx).is_pending()
        {
            return Ok(false);
        }
        if let Some(delayed) = self.delayed.take() {
            return self.send(delayed.append);
        }

        let Some(input) = &mut self.input else { return Ok(false) };
        match input.poll_next_unpin(cx) {
            Poll::Ready(Some(request)) => {
                let append = append_to_wire(self.appends.id(), &request);
                // The entries may have been purged while they were read.
                check_consecutive(&append).map_err(|_| self.client.too_far_behind())?;
                self.unacked.get_or_insert(append.prev.map_or(0, |prev| prev.index + 1));

                self.commit = None;
                if append.entries.is_empty() && self.window.has_sent() && !self.has_readers {
                    self.commit = Some(DelayedAppend { pause: world::sleep(COMMIT_DELAY).boxed(), append });
                    return Ok(true);
                }

                let Some(pause) = self.client.pause_before(&append) else { return self.send(append) };
                self.delayed = Some(DelayedAppend { pause: world::sleep(pause).boxed(), append });
                Ok(true)
            }
            Poll::Ready(None) => {
                self.input = None;
                Ok(true)
            }
            Poll::Pending => {
                let due = self.commit.take_if(|commit| self.has_readers || commit.pause.poll_unpin(cx).is_ready());
                due.map_or(Ok(false), |commit| self.send(commit.append))
            }
        }
    }

    /// Sends an append. Returns whether the connection has taken it.
    fn send(&mut self, mut append: pb::AppendBatch) -> Rpc<bool> {
        // Check only after the input was polled: openraft's pause between attempts is inside that stream, so an earlier error would skip
        // it.
        self.client.check_silent()?;

        // openraft waits for the first answer of a stream. Later appends without entries only tell the follower the commit index, so they
        // need no answer.
        append.no_ack = append.entries.is_empty() && self.window.has_sent();
        match append.no_ack {
            true => self.window.sent_without_ack(),
            false => self.window.sent(append_size(&append)),
        }

        // If the connection is lost, the stream of answers ends.
        Ok(self.appends.send(append))
    }
}
