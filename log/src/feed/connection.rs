//! The subscribing side of feeds. A *feed* streams the batches of one partition from a replica on another node. All feeds from one
//! node share a connection.
use crate::{
    address::NodeAddress,
    cluster::Members,
    id::{NodeId, Offset, PartitionId},
    peer::{self, Outbox, PeerDirectory, Router},
    world::{self, Connection, NetError, Purpose},
};
use corduroy_proto::v1::{FeedBatch, FeedClose, FeedCredit, FeedOpen, Packet, peer_message::Body};
use futures::{StreamExt as _, stream::BoxStream};
use openraft_rt::Select2;
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{mpsc, oneshot};

/// The connections to all other members, open or not.
pub(crate) struct FeedConnections {
    router: Arc<Router>,
    directory: Arc<PeerDirectory>,
    members: Arc<Members>,
    /// By node. `None`: this node is stopping, and no connection may be added.
    open: Mutex<Option<BTreeMap<NodeId, PeerSlot>>>,
}

/// The connection to another node.
#[derive(Default)]
struct PeerSlot {
    /// Locked while connecting, so that only one connection is made.
    connecting: Arc<tokio::sync::Mutex<()>>,
    connection: Weak<FeedConnection>,
}

/// An open connection. It closes with its last feed.
pub(crate) struct FeedConnection {
    node: NodeId,
    outbox: Outbox,
    next: AtomicU64,
    /// `None`: the connection is lost.
    open: Mutex<Option<OpenFeeds>>,
}

struct OpenFeeds {
    feeds: BTreeMap<u64, mpsc::UnboundedSender<FeedMessage>>,
    /// Dropping this ends the receiving task, and with it the connection.
    _keep_open: oneshot::Sender<()>,
}

/// A message for one feed.
pub(crate) enum FeedMessage {
    Batches(Vec<FeedBatch>),
    /// The feed has ended for this reason.
    End(String),
    /// The feed has ended, because the partition begins at this later offset.
    Trimmed(Offset),
}

/// Why a feed cannot be opened at a node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FeedError {
    #[error("this node is stopping")]
    Stopping,
    #[error("node {0} is not another member of the cluster")]
    NotMember(NodeId),
    /// No connection could be made, for this reason.
    #[error("{0}")]
    Connect(String),
    #[error("the connection to node {0} is lost")]
    Lost(NodeId),
}

impl FeedConnections {
    pub(crate) fn new(router: Arc<Router>, directory: Arc<PeerDirectory>, members: Arc<Members>) -> Arc<Self> {
        Arc::new(FeedConnections { router, directory, members, open: Mutex::new(Some(BTreeMap::new())) })
    }

    /// Runs `change` on the connection to a node. Fails if this node is stopping.
    fn with<T>(&self, node: NodeId, change: impl FnOnce(&mut PeerSlot) -> T) -> Result<T, FeedError> {
        let mut open = self.open.lock().expect("bookkeeping does not panic");
        let slot = open.as_mut().map(|open| open.entry(node).or_default());
        slot.map(change).ok_or(FeedError::Stopping)
    }

    /// Opens a feed of a partition at a node, starting at `offset`. `window`: its first credit, in bytes.
    pub(crate) async fn open(
        self: &Arc<Self>,
        node: NodeId,
        partition: PartitionId,
        offset: Offset,
        window: u64,
    ) -> Result<Feed, FeedError> {
        // In a task, because connecting holds locks that others need, and a subscriber may stop polling at any time.
        let this = self.clone();
        let connected = world::spawn(async move { this.connection_to(node).await }).await;
        connected.map_err(|error| FeedError::Connect(error.to_string()))??.feed(partition, offset, window)
    }

    /// The open connection to a node, or else a new one.
    async fn connection_to(&self, node: NodeId) -> Result<Arc<FeedConnection>, FeedError> {
        let to = self.members.get(node).filter(|_| node != self.directory.me());
        let to = to.ok_or(FeedError::NotMember(node))?;

        let connecting = self.with(node, |slot| slot.connecting.clone())?;
        let _connecting = connecting.lock().await;
        let known = self.with(node, |slot| slot.connection.upgrade())?;
        if let Some(open) = known.filter(|connection| connection.is_open()) {
            return Ok(open);
        }

        let new = self.connect(&to).await?;
        // If this node began to stop in the meantime, this fails, and dropping the connection closes it.
        self.with(node, |slot| slot.connection = Arc::downgrade(&new))?;
        Ok(new)
    }

    async fn connect(&self, to: &NodeAddress) -> Result<Arc<FeedConnection>, FeedError> {
        let connected = peer::connect(&self.router, &self.directory, to, Purpose::Bulk).await;
        let connected = connected.map_err(|trouble| FeedError::Connect(trouble.text))?;
        let Connection { outgoing, incoming, .. } = connected.connection;

        let (keep_open, closed) = oneshot::channel();
        let connection = Arc::new(FeedConnection {
            node: to.id,
            outbox: Outbox::start(outgoing, self.directory.clone()),
            next: AtomicU64::new(1),
            open: Mutex::new(Some(OpenFeeds { feeds: BTreeMap::new(), _keep_open: keep_open })),
        });

        drop(world::spawn(receive(to.id, incoming, closed, Arc::downgrade(&connection), self.directory.clone())));
        Ok(connection)
    }

    /// Closes the connections for good.
    pub(crate) fn stop(&self) {
        let open = self.open.lock().expect("bookkeeping does not panic").take();
        for connection in open.unwrap_or_default().into_values().filter_map(|slot| slot.connection.upgrade()) {
            connection.close();
        }
    }
}

/// Passes the messages of `node` to their feeds, until the connection is lost or `closed` resolves.
async fn receive(
    node: NodeId,
    mut incoming: BoxStream<'static, Result<Packet, NetError>>,
    mut closed: oneshot::Receiver<()>,
    connection: Weak<FeedConnection>,
    directory: Arc<PeerDirectory>,
) {
    loop {
        let packet = match world::select2(pin!(&mut closed), incoming.next()).await {
            Select2::Second(Some(Ok(packet))) => packet,
            Select2::First(_) | Select2::Second(_) => break,
        };

        directory.record_confirmed(node, packet.confirmed);
        let Some(connection) = connection.upgrade() else { break };
        packet.messages.into_iter().filter_map(|message| message.body).for_each(|body| connection.handle(body));
    }

    if let Some(connection) = connection.upgrade() {
        connection.close();
    }
}

impl FeedConnection {
    /// Runs `change` on the feeds. `None`: the connection is lost.
    fn with<T>(&self, change: impl FnOnce(&mut BTreeMap<u64, mpsc::UnboundedSender<FeedMessage>>) -> T) -> Option<T> {
        self.open.lock().expect("bookkeeping does not panic").as_mut().map(|open| change(&mut open.feeds))
    }

    fn is_open(&self) -> bool {
        self.with(|_| ()).is_some()
    }

    fn close(&self) {
        self.open.lock().expect("bookkeeping does not panic").take();
    }

    fn feed(self: Arc<Self>, partition: PartitionId, offset: Offset, window: u64) -> Result<Feed, FeedError> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, messages) = mpsc::unbounded_channel();
        self.with(|feeds| feeds.insert(id, sender)).ok_or(FeedError::Lost(self.node))?;

        let open = FeedOpen { feed: id, partition: partition.0, offset, credit: window };
        if !self.outbox.send(Body::FeedOpen(open)) {
            return Err(FeedError::Lost(self.node));
        }
        Ok(Feed { connection: self, id, messages, deferred: 0 })
    }

    fn handle(&self, body: Body) {
        match body {
            Body::FeedBatches(batches) => {
                let feed = self.with(|feeds| feeds.get(&batches.feed).cloned()).flatten();
                if let Some(feed) = feed {
                    feed.send(FeedMessage::Batches(batches.batches)).ok();
                }
            }
            Body::FeedEnd(end) => {
                if let Some(feed) = self.with(|feeds| feeds.remove(&end.feed)).flatten() {
                    feed.send(end.start.map_or(FeedMessage::End(end.why), FeedMessage::Trimmed)).ok();
                }
            }
            other => tracing::warn!(peer = self.node, ?other, "ignoring a message that does not belong to a feed"),
        }
    }
}

/// An open feed. Dropping it closes it on both ends.
pub(crate) struct Feed {
    connection: Arc<FeedConnection>,
    id: u64,
    messages: mpsc::UnboundedReceiver<FeedMessage>,
    /// Credit that the next call of [`Feed::next`] grants.
    deferred: u64,
}

impl Feed {
    pub(crate) fn node(&self) -> NodeId {
        self.connection.node
    }

    /// Waits for the next message. `None`: the connection is lost.
    pub(crate) async fn next(&mut self) -> Option<FeedMessage> {
        if self.deferred > 0 {
            self.grant(self.deferred);
            self.deferred = 0;
        }
        self.messages.recv().await
    }

    /// As [`Feed::grant`], but only when the next message is awaited.
    pub(crate) fn grant_later(&mut self, bytes: u64) {
        self.deferred += bytes;
    }

    /// Grants credit: the serving node may send this many more bytes.
    pub(crate) fn grant(&self, bytes: u64) {
        // `Feed::next` reports a lost connection.
        self.connection.outbox.send(Body::FeedCredit(FeedCredit { feed: self.id, bytes }));
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        if self.connection.with(|feeds| feeds.remove(&self.id)).flatten().is_some() {
            self.connection.outbox.send(Body::FeedClose(FeedClose { feed: self.id }));
        }
    }
}
