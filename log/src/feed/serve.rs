//! The serving side of feeds. A *feed* streams the batches of a local replica to a subscriber on another node. Each has a task,
//! which sends only as many bytes as the subscriber has granted as *credit*.
use super::MESSAGE_BYTES;
use crate::{
    cluster::HostedPartitions,
    error::{LogError, ServeError},
    id::PartitionId,
    partition::{Partition, PlacedBatch},
    peer::PeerDirectory,
    world,
};
use corduroy_proto::v1::{
    FeedBatch, FeedBatches, FeedClose, FeedCredit, FeedEnd, FeedOpen, Packet, PeerMessage, peer_message::Body,
};
use futures::{StreamExt as _, stream::BoxStream};
use openraft_rt::Select2;
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex},
};
use tokio::sync::mpsc;

/// Maximum number of feeds on one connection.
const MAX_FEEDS: usize = 4096;
/// Maximum number of batches in one message.
const MAX_BATCHES: usize = 1024;

/// A packet with one message is within the receiver's limit on elements.
const _: () = assert!(MAX_BATCHES < corduroy_proto::packet::MAX_ELEMENTS);

/// Serves the feeds of one connection. Dropping it ends them.
pub(crate) struct FeedServer {
    hosted: Arc<HostedPartitions>,
    wire: PacketSender,
    /// By feed id: where to send newly granted credit.
    feeds: Arc<Mutex<BTreeMap<u64, mpsc::UnboundedSender<u64>>>>,
}

/// Sends messages to the subscriber. Waits for the connection instead of queueing in memory.
#[derive(Clone)]
struct PacketSender {
    outgoing: mpsc::Sender<Packet>,
    directory: Arc<PeerDirectory>,
}

impl PacketSender {
    /// `false`: the connection is lost.
    async fn send(&self, body: Body) -> bool {
        let confirmed = self.directory.confirmed();
        self.outgoing.send(Packet { messages: vec![PeerMessage { body: Some(body) }], confirmed }).await.is_ok()
    }
}

impl FeedServer {
    pub(crate) fn new(
        hosted: Arc<HostedPartitions>,
        directory: Arc<PeerDirectory>,
        outgoing: mpsc::Sender<Packet>,
    ) -> Self {
        FeedServer { hosted, wire: PacketSender { outgoing, directory }, feeds: Arc::default() }
    }

    fn feeds(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, mpsc::UnboundedSender<u64>>> {
        self.feeds.lock().expect("bookkeeping does not panic")
    }

    /// Starts a feed, or refuses it with the reason.
    pub(crate) fn open(&self, open: &FeedOpen) {
        let (credits, granted) = mpsc::unbounded_channel();
        let from = self.source(open).and_then(|partition| {
            let mut feeds = self.feeds();
            if feeds.len() >= MAX_FEEDS || feeds.contains_key(&open.feed) {
                return Err(ServeError::TooManyFeeds(feeds.len()));
            }
            feeds.insert(open.feed, credits);
            Ok(partition)
        });

        let wire = self.wire.clone();
        let feeds = self.feeds.clone();
        let feed = open.feed;
        let offset = open.offset;
        let mut credit = Credit::default();
        credit.grant(open.credit);

        drop(world::spawn(async move {
            let end = match from {
                Ok(partition) => {
                    let end = FeedTask { feed, wire: wire.clone(), granted, credit }.run(partition, offset).await;
                    feeds.lock().expect("bookkeeping does not panic").remove(&feed);
                    end
                }
                Err(error) => Some(FeedEnd { feed, why: error.to_string(), start: None }),
            };
            if let Some(end) = end {
                wire.send(Body::FeedEnd(end)).await;
            }
        }));
    }

    /// The local replica, if it reaches up to the requested offset.
    fn source(&self, open: &FeedOpen) -> Result<Partition, ServeError> {
        let id = PartitionId(open.partition);
        let partition = self.hosted.partition(id).ok_or(ServeError::PartitionNotRunning(id))?;
        let end = partition.applied_offset();
        if open.offset > end {
            return Err(ServeError::OffsetOutOfRange { partition: partition.name(), end });
        }
        Ok(partition)
    }

    pub(crate) fn grant(&self, credit: &FeedCredit) {
        // A feed that has ended needs no credit.
        if let Some(feed) = self.feeds().get(&credit.feed) {
            feed.send(credit.bytes).ok();
        }
    }

    pub(crate) fn close(&self, close: &FeedClose) {
        self.feeds().remove(&close.feed);
    }
}

impl Drop for FeedServer {
    fn drop(&mut self) {
        self.feeds().clear();
    }
}

/// One feed and its credit.
struct FeedTask {
    feed: u64,
    wire: PacketSender,
    granted: mpsc::UnboundedReceiver<u64>,
    credit: Credit,
}

/// Bytes that may still be sent. Batches are sent whole, so this can become negative; the debt is deducted from the
/// next credit.
#[derive(Debug, Default)]
struct Credit(i64);

impl Credit {
    fn grant(&mut self, bytes: u64) {
        self.0 = self.0.saturating_add_unsigned(bytes);
    }

    fn spend(&mut self, bytes: u64) {
        self.0 = self.0.saturating_sub_unsigned(bytes);
    }

    fn is_spent(&self) -> bool {
        self.0 <= 0
    }
}

/// What to do next.
enum Next {
    Batches(Vec<PlacedBatch>),
    /// End the feed for this reason. `None`: the subscriber closed it.
    End(Option<LogError>),
}

impl FeedTask {
    /// Sends batches until the feed ends. Returns the reason, unless the subscriber closed the feed or the connection
    /// is lost.
    async fn run(mut self, partition: Partition, offset: u64) -> Option<FeedEnd> {
        let mut batches = partition.subscribe_batches(offset, MESSAGE_BYTES);
        drop(partition);

        loop {
            if !self.wait_for_credit().await {
                return None;
            }

            let next = self.next(&mut batches).await;
            match next {
                Next::Batches(batches) => {
                    if !self.send(batches).await {
                        return None;
                    }
                }
                Next::End(error) => {
                    let error = error?;
                    let start = if let LogError::Trimmed { start, .. } = error { Some(start) } else { None };
                    return Some(FeedEnd { feed: self.feed, why: error.to_string(), start });
                }
            }
        }
    }

    /// Waits for the next batches or for the end of the feed. Credit that arrives meanwhile is added.
    async fn next(&mut self, batches: &mut BoxStream<'static, Result<Vec<PlacedBatch>, LogError>>) -> Next {
        loop {
            let granted = pin!(self.granted.recv());
            match world::select2(granted, batches.next()).await {
                Select2::First(Some(bytes)) => self.credit.grant(bytes),
                Select2::First(None) => return Next::End(None),
                Select2::Second(Some(Ok(batches))) => return Next::Batches(batches),
                Select2::Second(Some(Err(error))) => return Next::End(Some(error)),
                Select2::Second(None) => {
                    return Next::End(Some(LogError::Stopped("the partition was closed on this node".into())));
                }
            }
        }
    }

    /// Waits until there is credit. `false`: the subscriber closed the feed.
    async fn wait_for_credit(&mut self) -> bool {
        while self.credit.is_spent() {
            match self.granted.recv().await {
                Some(bytes) => self.credit.grant(bytes),
                None => return false,
            }
        }
        true
    }

    /// Sends batches. `false`: the connection is lost.
    async fn send(&mut self, batches: Vec<PlacedBatch>) -> bool {
        self.credit.spend(super::cost(&batches));

        let mut batches = batches.into_iter().map(to_wire).peekable();
        while batches.peek().is_some() {
            let message = FeedBatches { feed: self.feed, batches: batches.by_ref().take(MAX_BATCHES).collect() };
            if !self.wire.send(Body::FeedBatches(message)).await {
                return false;
            }
        }
        true
    }
}

fn to_wire(placed: PlacedBatch) -> FeedBatch {
    FeedBatch { base: placed.base, payload: placed.batch.bytes().clone(), crc: placed.batch.crc() }
}
