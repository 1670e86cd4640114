//! Leader discovery. While any caller waits for a leader, a task asks the nodes who leads.
//!
//! There is one task per topic, for all of its partitions. It asks in short rounds, see [`between_rounds`]. A slow node
//! does not delay the others, and gets no new request before it has answered the last one or timed out.
use crate::{
    Client, Error,
    client::route,
    pool::{self, Channel},
    retry::between_rounds,
    routes::{Leader, LostLeader, NodeEndpoint, Topology},
};
use corduroy_proto::v1;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// Timeout of one request.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for a node to answer at the address that it announces.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time the search asks all nodes and configured addresses, not only the known replicas.
const ASK_ALL_AFTER: Duration = Duration::from_millis(500);

/// The running leader searches, by topic. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderSearches(Arc<Mutex<HashMap<String, LeaderSearch>>>);

/// The search for leaders of one topic.
#[derive(Debug)]
struct LeaderSearch {
    /// Number of waiting callers, by partition.
    waiting: BTreeMap<u32, usize>,
    /// When the latest caller started to wait. Rounds are short again from then on.
    since: Instant,
    /// The nodes whose last answer in this search was an error, with that error.
    errors: HashMap<String, Error>,
    /// Nodes that have answered or timed out at least once.
    asked: BTreeSet<String>,
    /// The highest number of partitions in these answers. A node may not know yet that partitions were added.
    partitions: Option<u32>,
}

/// What the next round of a search asks for.
struct SearchRound {
    /// The partitions with waiting callers.
    partitions: BTreeSet<u32>,
    /// Time since the latest caller started to wait.
    elapsed: Duration,
}

/// The answer of one node to a metadata request.
struct NodeMetadata {
    /// Id of the node that has answered.
    node: u64,
    topology: Topology,
}

impl LeaderSearches {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, LeaderSearch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Registers a waiting caller. Dropping it unregisters the caller.
struct WaitingCaller {
    client: Client,
    topic: String,
    partition: u32,
}

impl WaitingCaller {
    /// Registers a caller, and starts the search if none is running.
    fn register(client: &Client, topic: &str, partition: u32) -> Self {
        let mut searches = client.searches().lock();
        let mut started = false;
        let search = searches.entry(topic.to_owned()).or_insert_with(|| {
            started = true;
            let errors = HashMap::new();
            let asked = BTreeSet::new();
            LeaderSearch { waiting: BTreeMap::new(), since: Instant::now(), errors, asked, partitions: None }
        });

        search.since = Instant::now();
        let is_past_last = search.partitions.is_some_and(|count| partition >= count);
        if search.waiting.is_empty() || (is_past_last && !search.waiting.contains_key(&partition)) {
            // These answers belong to other callers, and may be old.
            search.errors.clear();
            search.asked.clear();
            search.partitions = None;
        }
        *search.waiting.entry(partition).or_default() += 1;
        drop(searches);

        if started {
            tokio::spawn(search_for(client.clone(), topic.to_owned()));
        }
        WaitingCaller { client: client.clone(), topic: topic.to_owned(), partition }
    }

    /// Returns the error that ends the search: a node refuses this client, or every node was asked, and all that
    /// answered say that the topic or the partition does not exist.
    fn final_error(&self) -> Option<Error> {
        let endpoints = self.client.routes().endpoints();
        let searches = self.client.searches().lock();
        let search = searches.get(&self.topic)?;
        if let Some(denied) = search.errors.values().find(|error| error.is_denied()) {
            return Some(denied.clone());
        }

        let asked = endpoints.iter().all(|endpoint| search.asked.contains(endpoint));
        if let Some(count) = search.partitions.filter(|count| asked && self.partition >= *count) {
            let WaitingCaller { topic, partition, .. } = self;
            let last = count.saturating_sub(1);
            let why = format!("topic {topic:?} has no partition {partition}: the last one is {last}");
            return Some(Error::PartitionOutOfRange(why));
        }

        let mut unknown = None;
        for endpoint in &endpoints {
            match search.errors.get(endpoint) {
                Some(error @ Error::UnknownTopic(_)) => unknown = Some(error.clone()),
                Some(Error::Unreachable(_) | Error::Lost(_) | Error::Timeout(_)) => {}
                _ => return None,
            }
        }
        unknown.filter(|_| asked)
    }
}

impl Drop for WaitingCaller {
    fn drop(&mut self) {
        let mut searches = self.client.searches().lock();
        let Some(search) = searches.get_mut(&self.topic) else { return };
        if let Some(count) = search.waiting.get_mut(&self.partition) {
            *count -= 1;
            if *count == 0 {
                search.waiting.remove(&self.partition);
            }
        }
    }
}

impl Client {
    /// Returns the leader of a partition. Waits until there is one. After the loss of a leader it returns its
    /// successor, or the same leader once that node has confirmed its leadership again.
    ///
    /// # Errors
    /// `UnknownTopic` if all nodes say so; `PartitionOutOfRange`; `NotSignedIn`, `NotAllowed`.
    pub(crate) async fn find_leader(
        &self,
        topic: &str,
        partition: u32,
        lost: Option<&LostLeader>,
    ) -> Result<Leader, Error> {
        if let Some(leader) = self.routes().leader(topic, partition, lost) {
            return Ok(leader);
        }

        let waiting = WaitingCaller::register(self, topic, partition);
        loop {
            let changed = self.routes().changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();

            if let Some(leader) = self.routes().leader(topic, partition, lost) {
                return Ok(leader);
            }
            if let Some(error) = waiting.final_error() {
                return Err(error);
            }
            changed.await;
        }
    }

    /// As [`Client::find_leader`], with a deadline. The error after the deadline includes the answers of the nodes.
    pub(crate) async fn find_leader_by(
        &self,
        deadline: Instant,
        topic: &str,
        partition: u32,
        lost: Option<&LostLeader>,
    ) -> Result<Leader, Error> {
        let found = tokio::time::timeout_at(deadline, self.find_leader(topic, partition, lost)).await;
        found.unwrap_or_else(|_| Err(self.no_leader(topic, partition)))
    }

    /// Waits until another node leads in a later term. For callers whose leader does not answer.
    pub(crate) async fn newer_leader(&self, topic: &str, partition: u32, than: &Leader) -> Leader {
        let _waiting = WaitingCaller::register(self, topic, partition);
        loop {
            let changed = self.routes().changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(leader) = self.routes().newer_leader(topic, partition, than) {
                return leader;
            }
            changed.await;
        }
    }

    /// Returns the error for a partition without a leader, with the last answers of the nodes.
    fn no_leader(&self, topic: &str, partition: u32) -> Error {
        let searches = self.searches().lock();
        let errors = searches.get(topic).map(|search| search.errors.clone()).unwrap_or_default();
        drop(searches);

        let endpoints = self.routes().endpoints();
        let texts: Vec<String> = endpoints.iter().filter_map(|e| Some(errors.get(e)?.to_string())).collect();
        let reached = endpoints.iter().any(|endpoint| !matches!(errors.get(endpoint), Some(Error::Unreachable(_))));
        let text = match texts.is_empty() {
            true => format!("{topic}/{partition} has no leader"),
            false => format!("{topic}/{partition} has no leader: {}", texts.join("; ")),
        };
        if reached { Error::Unavailable(text) } else { Error::Unreachable(texts.join("; ")) }
    }

    /// Asks one node for the nodes of the cluster and the partitions of a topic, and stores the answer in the routes.
    pub(crate) async fn ask_topology(
        &self,
        address: &str,
        topic: &str,
        time_limit: Duration,
    ) -> Result<Topology, Error> {
        let answer = self.ask_metadata(self.pool().channel(address)?, address, topic, time_limit).await;
        answer.map(|answer| answer.topology)
    }

    /// Learns the current nodes, and finds out how to reach them. If the node behind `address` does not answer at the address that it
    /// announces, then `address` is a forwarded port or a load balancer, and all calls go through `address`.
    pub(crate) async fn discover_at(&self, address: &str, time_limit: Duration) -> Result<Topology, Error> {
        let NodeMetadata { node, topology } =
            self.ask_metadata(self.pool().direct(address)?, address, "", time_limit).await?;

        let is_hidden = match topology.address(node).filter(|own| *own != address) {
            Some(own) => {
                let mut direct = pool::log(self.pool().direct(own)?);
                let answer = timeout(PROBE_TIMEOUT, direct.metadata(v1::MetadataRequest::default())).await;
                !matches!(answer, Ok(Ok(answer)) if answer.get_ref().node == node)
            }
            None => false,
        };

        *self.pool().gateway() = is_hidden.then(|| address.to_owned());
        Ok(topology)
    }

    /// Sends a metadata request over `channel`, and stores the answer in the routes.
    async fn ask_metadata(
        &self,
        channel: Channel,
        address: &str,
        topic: &str,
        time_limit: Duration,
    ) -> Result<NodeMetadata, Error> {
        let mut node = pool::log(channel);
        let request = v1::MetadataRequest { topic: topic.to_owned() };
        let answer = match timeout(time_limit, node.metadata(request)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => return Err(Error::from_status(&status, address)),
            Err(_) => return Err(Error::Timeout(format!("{address} did not answer within {time_limit:.1?}"))),
        };

        let topology = Topology {
            nodes: answer.nodes.into_iter().map(|n| NodeEndpoint { id: n.id, grpc: n.grpc }).collect(),
            partitions: answer.partitions.into_iter().map(route).collect(),
        };
        self.routes().batch_bytes.store(answer.batch_bytes, Ordering::Relaxed);
        self.routes().learn(topic, &topology, address);
        Ok(NodeMetadata { node: answer.node, topology })
    }
}

/// Asks the nodes for the leaders of a topic, as long as any caller waits.
async fn search_for(client: Client, topic: String) {
    let mut asking: JoinSet<(String, Result<Topology, Error>)> = JoinSet::new();
    let mut under_way: BTreeSet<String> = BTreeSet::new();

    loop {
        let Some(SearchRound { partitions, elapsed }) = next_round(&client, &topic) else { return };
        for address in candidates(&client, &topic, &partitions, elapsed) {
            if under_way.insert(address.clone()) {
                let client = client.clone();
                let topic = topic.clone();
                asking.spawn(async move {
                    let answer = client.ask_topology(&address, &topic, ANSWER_TIMEOUT).await;
                    (address, answer)
                });
            }
        }

        let round = sleep(between_rounds(elapsed));
        tokio::pin!(round);
        loop {
            tokio::select! {
                () = &mut round => break,
                Some(Ok((address, answer))) = asking.join_next() => {
                    under_way.remove(&address);
                    record_answer(&client, &topic, address, answer);
                }
            }
        }
    }
}

/// Removes the search and returns `None` if no caller waits.
fn next_round(client: &Client, topic: &str) -> Option<SearchRound> {
    let mut searches = client.searches().lock();
    let search = searches.get(topic)?;
    if search.waiting.is_empty() {
        searches.remove(topic);
        return None;
    }
    Some(SearchRound { partitions: search.waiting.keys().copied().collect(), elapsed: search.since.elapsed() })
}

/// Returns the addresses to ask: the known replicas, or all nodes if none is known. If the search takes long, also all
/// nodes, and the configured addresses.
fn candidates(client: &Client, topic: &str, waiting: &BTreeSet<u32>, asked_for: Duration) -> BTreeSet<String> {
    let mut candidates = client.routes().replicas(topic, waiting);
    if asked_for > ASK_ALL_AFTER {
        candidates.extend(client.routes().all_endpoints());
    } else if candidates.is_empty() {
        candidates.extend(client.routes().endpoints());
    }
    candidates
}

/// Stores the answer of a node, and wakes the waiting callers.
fn record_answer(client: &Client, topic: &str, address: String, answer: Result<Topology, Error>) {
    let mut searches = client.searches().lock();
    if let Some(search) = searches.get_mut(topic) {
        search.asked.insert(address.clone());
        match answer {
            Ok(topology) => {
                let count = u32::try_from(topology.partitions.len()).ok().filter(|count| *count > 0);
                search.partitions = search.partitions.max(count);
                search.errors.remove(&address)
            }
            Err(error) => search.errors.insert(address, error),
        };
    }
    drop(searches);

    client.routes().changed.notify_waiters();
}
