//! The client: its configuration, and the loops that retry a call until its deadline.
use crate::{
    Error, Producer,
    leaders::LeaderSearches,
    pool::{self, Channel, Pool},
    producer_ids::{CallIds, ProducerIds},
    retry::{self, CallKind, NextStep, PAUSES, may_have_taken_effect},
    routes::{Leader, LostLeader, PartitionRoute, Routes, Topology},
};
use corduroy_proto::{
    Backoff,
    v1::{self, log_client::LogClient},
};
use corduroy_tls::Credentials;
use futures::future::join_all;
use std::{
    collections::HashMap,
    future::Future,
    ops::Range,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// Minimum time for another attempt. A shorter one would only replace the last error with a timeout.
const MIN_ATTEMPT: Duration = Duration::from_millis(50);
/// Timeout of one attempt of a call that can be retried at another node.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time without an answer from the leader, the client asks the other nodes for a newer leader.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_millis(250);
/// Longer timeouts are cut to these 30 years, so that a deadline is always a valid instant.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_hours(30 * 365 * 24);
/// How often a client asks for the nodes of its cluster, and for the partitions of its topics.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// How often [`Client::added_partitions`] looks at the number of partitions that the client knows.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

/// Configures a [`Client`]. Created by [`Client::builder`].
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    credentials: Option<Credentials>,
    timeout: Duration,
    connect_timeout: Duration,
    in_flight_bytes: usize,
    name: Option<String>,
}

impl ClientBuilder {
    /// gRPC addresses (`host:port`) of some nodes. One reachable node is enough; the client discovers the others.
    /// Default: those of the [credentials](ClientBuilder::credentials).
    ///
    /// ```
    /// let builder = corduroy_client::Client::builder().endpoints(["127.0.0.1:7001", "127.0.0.1:7002"]);
    /// ```
    pub fn endpoints<I>(mut self, endpoints: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// Encrypts all connections, and signs in with a token. Clusters with a cluster key need this.
    ///
    /// ```no_run
    /// # async fn connect() -> Result<(), Box<dyn std::error::Error>> {
    /// use corduroy_client::{Client, Credentials};
    ///
    /// let credentials = Credentials::load("billing.cred".as_ref())?;
    /// let client = Client::builder().credentials(credentials).connect().await?;
    /// # Ok(()) }
    /// ```
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Timeout of every call, including retries, and of every record that a [`Producer`] sends. Default: 15 s.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let builder = corduroy_client::Client::builder().timeout(Duration::from_secs(5));
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Timeout for opening one connection. Default: 1 s.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let builder = corduroy_client::Client::builder().connect_timeout(Duration::from_millis(200));
    /// ```
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Maximum bytes of unacknowledged records per [`Producer`]. `send` waits while the limit is reached. Default: 32
    /// MiB.
    ///
    /// ```
    /// let builder = corduroy_client::Client::builder().in_flight_bytes(4 << 20);
    /// ```
    pub fn in_flight_bytes(mut self, bytes: usize) -> Self {
        self.in_flight_bytes = bytes.max(1);
        self
    }

    /// Name of this client, in visible ASCII. It is sent in the `user-agent` header, so operators can identify
    /// connections.
    ///
    /// ```
    /// let builder = corduroy_client::Client::builder().name("billing/1.4");
    /// ```
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Connects to the cluster and discovers its nodes.
    ///
    /// # Errors
    /// `Unreachable` if no endpoint answers within the timeout; `Invalid` if there are no endpoints or one is not an
    /// address; `NotSignedIn` if the cluster does not accept the credentials, or needs some.
    ///
    /// ```
    #[doc = include_str!("../doc/cluster.rs")]
    /// let client = corduroy_client::Client::builder().endpoints(cluster.grpc()).connect().await?;
    /// # Ok(()) }) }
    /// ```
    pub async fn connect(mut self) -> Result<Client, Error> {
        if self.endpoints.is_empty()
            && let Some(credentials) = &self.credentials
        {
            self.endpoints.clone_from(&credentials.addresses.grpc);
        }
        if self.endpoints.is_empty() {
            return Err(Error::Invalid("no endpoints: pass at least one gRPC address (host:port)".into()));
        }

        let pool = Pool::new(self.connect_timeout, self.name.as_deref(), self.credentials.as_ref())?;
        for endpoint in &self.endpoints {
            pool.endpoint(endpoint)?;
        }

        let inner = Inner {
            pool,
            routes: Routes::new(self.endpoints.clone()),
            searches: LeaderSearches::default(),
            producer_ids: ProducerIds::default(),
            call_ids: CallIds::default(),
            options: self,
        };
        let client = Client { inner: Arc::new(inner), appenders: Arc::default() };

        client.find_any_node().await?;
        tokio::spawn(refresh(Arc::downgrade(&client.inner)));
        Ok(client)
    }
}

/// A client of one cluster. Cloning is cheap: clones share connections and routing information.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    /// The shared producers behind [`Client::append`], by topic. Not in `inner`, which they hold: that would be a cycle,
    /// and connections would stay open after the last client is dropped.
    appenders: Arc<Mutex<HashMap<String, Producer>>>,
}

#[derive(Debug)]
struct Inner {
    options: ClientBuilder,
    pool: Pool,
    routes: Routes,
    searches: LeaderSearches,
    producer_ids: ProducerIds,
    call_ids: CallIds,
}

/// Refreshes the list of nodes until the client is dropped. Refreshing only after a failed call would be too late: all known nodes
/// may have left the cluster by then.
async fn refresh(client: Weak<Inner>) {
    let mut last = None;
    loop {
        sleep(REFRESH_INTERVAL).await;
        let Some(inner) = client.upgrade() else { return };
        let client = Client { inner, appenders: Arc::default() };

        let mut addresses = client.routes().all_endpoints();
        if client.pool().gateway().is_some() {
            addresses.sort_by_key(|address| !client.inner.options.endpoints.contains(address));
        } else {
            // Ask the members in turn, because a node that is cut off has an old list. Other configured addresses stay last.
            let members = client.routes().endpoints().len().min(addresses.len());
            let after = addresses[..members].iter().position(|address| Some(address) == last.as_ref());
            addresses[..members].rotate_left(after.map_or(0, |at| at + 1));
        }

        for address in addresses {
            if client.discover_at(&address, ATTEMPT_TIMEOUT).await.is_ok() {
                // After a failure the old count stays, until the next round.
                let topics = client.routes().counted_topics();
                join_all(topics.iter().map(|topic| client.ask_topology(&address, topic, ATTEMPT_TIMEOUT))).await;

                last = Some(address);
                break;
            }
        }
    }
}

impl Client {
    /// Returns a builder with default settings.
    ///
    /// ```
    #[doc = include_str!("../doc/cluster.rs")]
    /// let client = corduroy_client::Client::builder()
    ///     .endpoints(cluster.grpc())
    ///     .timeout(std::time::Duration::from_secs(5))
    ///     .connect()
    ///     .await?;
    /// # Ok(()) }) }
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            endpoints: Vec::new(),
            credentials: None,
            timeout: Duration::from_secs(15),
            connect_timeout: Duration::from_secs(1),
            in_flight_bytes: 32 << 20,
            name: None,
        }
    }

    /// Returns the nodes, and the partitions of `topic` with their leaders, as the first node that answers knows them.
    ///
    /// # Errors
    /// `UnknownTopic` if no node knows the topic; `Unreachable`, `Timeout`, `Unavailable`.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let topology = client.topology("orders").await?;
    /// assert_eq!(topology.partitions.len(), 2);
    /// match topology.partitions[0].leader {
    ///     Some(leader) => println!("orders/0 is led by node {leader} at {:?}", topology.address(leader)),
    ///     None => println!("the node that answered knows no leader of orders/0 yet"),
    /// }
    /// # Ok(()) }) }
    /// ```
    pub async fn topology(&self, topic: &str) -> Result<Topology, Error> {
        self.ask_any_node(Some(topic)).await
    }

    /// Asks one node after the other about a topic. Without a topic, finds out how to reach the nodes.
    async fn ask_any_node(&self, topic: Option<&str>) -> Result<Topology, Error> {
        let deadline = Instant::now() + self.timeout();
        let mut backoff = PAUSES;
        let mut unknown = 0;
        let mut failures = 0;

        loop {
            let address = self.routes().next_endpoint(failures);
            let left = deadline.saturating_duration_since(Instant::now());
            let answer = match topic {
                Some(topic) => self.ask_topology(&address, topic, left.min(ATTEMPT_TIMEOUT)).await,
                None => Box::pin(self.discover_at(&address, left.min(ATTEMPT_TIMEOUT))).await,
            };
            let error = match answer {
                Ok(topology) => return Ok(topology),
                Err(error) => error,
            };

            failures += 1;
            // A node may not know a new topic yet. The topic is unknown only if all nodes say so.
            unknown += usize::from(matches!(error, Error::UnknownTopic(_)));

            let pause = match retry::next_step(&error, CallKind::Read, &address) {
                _ if unknown >= self.routes().endpoints().len() => None,
                NextStep::GiveUp => None,
                NextStep::After(pause) => Some(pause),
                NextStep::Follow(_) | NextStep::Elsewhere => Some(retry::pause(&mut backoff)),
            };
            match pause {
                Some(pause) if Instant::now() + pause + MIN_ATTEMPT < deadline => sleep(pause).await,
                _ => return Err(error),
            }
        }
    }

    /// Returns the number of partitions of a topic. Only the first call asks a node. The client then updates the number
    /// every 3 s, because partitions can be added.
    ///
    /// # Errors
    /// As [`Client::topology`].
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// assert_eq!(client.partitions("orders").await?, 2);
    /// # Ok(()) }) }
    /// ```
    pub async fn partitions(&self, topic: &str) -> Result<u32, Error> {
        match self.routes().partitions(topic) {
            Some(count) => Ok(count),
            None => Ok(u32::try_from(self.topology(topic).await?.partitions.len()).unwrap_or(u32::MAX)),
        }
    }

    /// Waits until a topic has more than `known` partitions, and returns the numbers of the others. A reader begins these at
    /// offset 0, or it misses their first records. Errors only prolong the wait.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// admin.add_partitions("orders", 3).await?;
    /// assert_eq!(client.added_partitions("orders", 2).await, 2..3);
    /// # Ok(()) }) }
    /// ```
    pub async fn added_partitions(&self, topic: &str, known: u32) -> Range<u32> {
        loop {
            match self.partitions(topic).await {
                Ok(count) if count > known => return known..count,
                _ => sleep(COUNT_INTERVAL).await,
            }
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.inner.options.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.inner.routes
    }

    pub(crate) fn searches(&self) -> &LeaderSearches {
        &self.inner.searches
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.inner.pool
    }

    pub(crate) fn call_ids(&self) -> &CallIds {
        &self.inner.call_ids
    }

    pub(crate) fn producer_ids(&self) -> &ProducerIds {
        &self.inner.producer_ids
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.inner.options.timeout
    }

    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.inner.options.in_flight_bytes
    }

    /// Returns the shared producer behind [`Client::append`], and creates it for the first append.
    pub(crate) fn appender(&self, topic: &str) -> Producer {
        let mut appenders = self.appenders.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(appender) = appenders.get(topic) {
            return appender.clone();
        }

        let client = Client { inner: self.inner.clone(), appenders: Arc::default() };
        let appender = client.producer(topic).shared().build();
        appenders.insert(topic.to_owned(), appender.clone());
        appender
    }

    /// Asks one endpoint after the other until one answers.
    async fn find_any_node(&self) -> Result<(), Error> {
        self.ask_any_node(None).await.map(drop).map_err(|error| match error {
            Error::Timeout(text) | Error::Lost(text) => Error::Unreachable(text),
            other => other,
        })
    }

    /// Calls the leader of a partition. Retries by the rules of [`retry`] until the deadline.
    pub(crate) async fn call_leader<T, F, Fut>(
        &self,
        (topic, partition): (&str, u32),
        kind: CallKind,
        make: F,
    ) -> Result<T, Error>
    where
        F: Fn(LogClient<Channel>) -> Fut,
        Fut: Future<Output = Result<T, Status>>,
    {
        let deadline = Instant::now() + self.timeout();
        let mut lost = None::<LostLeader>;
        let mut hint = None;
        let mut hints = 0;
        let mut backoff = PAUSES;
        let mut node_error = None::<Error>;
        let mut doubt = false;

        loop {
            let leader = match hint.take() {
                Some(address) => Leader { address, term: 0 },
                None => {
                    let found = self.find_leader_by(deadline, topic, partition, lost.as_ref()).await;
                    found.map_err(|error| kind.final_error(prefer_node_error(error, node_error.take()), doubt))?
                }
            };
            let error = match self.attempt(&leader, (topic, partition), kind, deadline, &make).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };

            // The same node has answered `UnknownTopic` twice, and in between it has confirmed that it leads a topic with this name.
            // So it is not just behind: the call refers to an earlier topic with that name, which was deleted.
            let is_deleted = matches!((&node_error, &error), (Some(Error::UnknownTopic(_)), Error::UnknownTopic(_)))
                && is_lost(lost.as_ref(), &leader.address);
            let step = if is_deleted { NextStep::GiveUp } else { retry::next_step(&error, kind, &leader.address) };
            doubt |= may_have_taken_effect(&error);
            if !matches!(error, Error::Unreachable(_) | Error::Lost(_) | Error::Timeout(_)) {
                node_error = Some(error.clone());
            }

            let pause = match step {
                NextStep::GiveUp => return Err(kind.final_error(error, doubt)),
                NextStep::After(pause) => pause.max(retry::pause(&mut backoff)),
                // Follow only two hints in a row at once: stale nodes can point to each other in a circle.
                NextStep::Follow(address) if hints < 2 && !is_lost(lost.as_ref(), &address) => {
                    hints += 1;
                    hint = Some(address);
                    Duration::ZERO
                }
                NextStep::Follow(_) | NextStep::Elsewhere => {
                    self.routes().forget(topic, partition, &leader);
                    lost = Some(LostLeader { leader, since: Instant::now() });
                    hints = 0;
                    retry::pause(&mut backoff)
                }
            };

            if Instant::now() + pause + MIN_ATTEMPT >= deadline {
                return Err(kind.final_error(prefer_node_error(error, node_error), doubt));
            }
            sleep(pause).await;
        }
    }

    /// Makes one attempt. If the call can be repeated, the attempt ends after [`ATTEMPT_TIMEOUT`], or when a silent
    /// leader has been replaced.
    async fn attempt<T, F, Fut>(
        &self,
        leader: &Leader,
        (topic, partition): (&str, u32),
        kind: CallKind,
        deadline: Instant,
        make: &F,
    ) -> Result<T, Error>
    where
        F: Fn(LogClient<Channel>) -> Fut,
        Fut: Future<Output = Result<T, Status>>,
    {
        let address = &leader.address;
        let left = deadline.saturating_duration_since(Instant::now());
        let bound = if kind.may_repeat() { left.min(ATTEMPT_TIMEOUT) } else { left };
        let call = timeout(bound, Box::pin(make(self.pool().log(address)?)));
        let newer = async {
            sleep(SILENCE_LIMIT).await;
            self.newer_leader(topic, partition, leader).await
        };

        tokio::select! {
            biased;
            answer = call => match answer {
                Ok(answer) => answer.map_err(|status| Error::from_status(&status, address)),
                Err(_) => Err(Error::Timeout(format!("{address} did not answer within {bound:.1?}"))),
            },
            newer = newer, if kind.may_repeat() => {
                Err(Error::Lost(format!("{address} does not answer, and {} is the leader now", newer.address)))
            }
        }
    }

    /// Makes a call that any replica can answer. Tries the leader first, if it is known, then other nodes. With `only`,
    /// it calls only that node.
    pub(crate) async fn call_any_replica<T, F, Fut>(
        &self,
        partition: (&str, u32),
        only: Option<&str>,
        make: F,
    ) -> Result<T, Error>
    where
        F: Fn(LogClient<Channel>) -> Fut,
        Fut: Future<Output = Result<T, Status>>,
    {
        self.call_any_node(partition, only, CallKind::Read, ATTEMPT_TIMEOUT, |channel| make(pool::log(channel))).await
    }

    /// Makes a repeatable call that any node can answer. Tries the leader of the partition first, if it is known, then
    /// other nodes. With `only`, it calls only that node. `attempt` is the timeout per node.
    pub(crate) async fn call_any_node<T, F, Fut>(
        &self,
        partition: (&str, u32),
        only: Option<&str>,
        kind: CallKind,
        attempt: Duration,
        make: F,
    ) -> Result<T, Error>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<T, Status>>,
    {
        let deadline = Instant::now() + self.timeout();
        let mut selector = NodeSelector::new(self, partition, only);
        let mut doubt = false;
        let mut last_reason = String::new();

        loop {
            let address = selector.next();
            let bound = deadline.saturating_duration_since(Instant::now()).min(attempt);
            let error = match timeout(bound, Box::pin(make(self.pool().channel(&address)?))).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(status)) => Error::from_status(&status, &address),
                Err(_) => Error::Timeout(format!("{address} did not answer within {bound:.1?}{last_reason}")),
            };

            // The last attempt has little time, so its timeout would hide the cause.
            if let Error::Unavailable(why) = &error {
                last_reason = format!("; before that: {why}");
            }
            doubt |= may_have_taken_effect(&error);

            match selector.failed(&error, &address) {
                Some(pause) if Instant::now() + pause + MIN_ATTEMPT < deadline => sleep(pause).await,
                _ => return Err(kind.final_error(selector.conclude(error), doubt)),
            }
        }
    }
}

/// Replaces `Unreachable` with `Unavailable` if some node answered before: then the cluster was reached, and that
/// answer tells more than the failed connection.
fn prefer_node_error(error: Error, node_error: Option<Error>) -> Error {
    match (error, node_error) {
        (Error::Unreachable(text), Some(node_error)) => Error::Unavailable(format!("{node_error}; {text}")),
        (error, _) => error,
    }
}

fn is_lost(lost: Option<&LostLeader>, address: &str) -> bool {
    lost.is_some_and(|lost| lost.leader.address == address)
}

pub(crate) fn route(partition: v1::PartitionMetadata) -> PartitionRoute {
    let v1::PartitionMetadata { partition, leader, replicas, term } = partition;
    PartitionRoute { partition, leader, term, replicas }
}

/// Selects the node for each attempt of a call that any replica can answer.
pub(crate) struct NodeSelector<'a> {
    client: &'a Client,
    partition: (&'a str, u32),
    only: Option<&'a str>,
    /// Address from the last answer that named a better node.
    follow: Option<String>,
    followed: u32,
    /// The leader was tried.
    leader_tried: bool,
    /// Failed attempts since a node answered.
    failures: usize,
    unknown_topic: usize,
    backoff: Backoff,
    /// The last error that a node returned, as opposed to connection failures and timeouts.
    node_error: Option<Error>,
}

impl<'a> NodeSelector<'a> {
    pub(crate) fn new(client: &'a Client, partition: (&'a str, u32), only: Option<&'a str>) -> Self {
        NodeSelector {
            client,
            partition,
            only,
            follow: None,
            followed: 0,
            leader_tried: false,
            failures: 0,
            unknown_topic: 0,
            backoff: PAUSES,
            node_error: None,
        }
    }

    /// Skips the leader, because an earlier attempt there failed.
    pub(crate) fn skip_leader(&mut self) {
        self.leader_tried = true;
    }

    /// Returns the address for the next attempt.
    pub(crate) fn next(&mut self) -> String {
        if let Some(only) = self.only {
            return only.to_owned();
        }

        let routes = self.client.routes();
        let (topic, partition) = self.partition;
        let leader = if self.leader_tried { None } else { routes.leader(topic, partition, None) };
        self.leader_tried = true;

        let follow = self.follow.take().or(leader.map(|leader| leader.address));
        follow.unwrap_or_else(|| routes.next_endpoint(self.failures))
    }

    /// Resets the pauses and counters, because a node answered.
    pub(crate) fn succeeded(&mut self) {
        self.backoff.reset();
        self.followed = 0;
        self.failures = 0;
        self.unknown_topic = 0;
        self.leader_tried = false;
        self.node_error = None;
    }

    /// Records a failed attempt. Returns the pause before the next one, or `None` if another attempt cannot help.
    pub(crate) fn failed(&mut self, error: &Error, address: &str) -> Option<Duration> {
        if !matches!(error, Error::Unreachable(_) | Error::Lost(_) | Error::Timeout(_)) {
            self.node_error = Some(error.clone());
        }
        self.failures += 1;

        // A node may not know a new topic or partition yet. It is unknown only if all nodes say so.
        let lacks_partition = matches!(error, Error::PartitionOutOfRange(_));
        self.unknown_topic += usize::from(lacks_partition || matches!(error, Error::UnknownTopic(_)));
        if self.unknown_topic >= self.client.routes().endpoints().len() {
            return None;
        }

        let only = self.only.is_some();
        match retry::next_step(error, CallKind::Read, address) {
            NextStep::GiveUp if lacks_partition && !only => Some(retry::pause(&mut self.backoff)),
            NextStep::GiveUp => None,
            NextStep::After(pause) => Some(pause.max(retry::pause(&mut self.backoff))),
            NextStep::Elsewhere if only && !matches!(error, Error::Unavailable(_)) => None,
            NextStep::Elsewhere => Some(retry::pause(&mut self.backoff)),
            NextStep::Follow(_) if only => None,
            NextStep::Follow(there) => {
                self.follow = Some(there);
                self.followed += 1;
                Some(if self.followed <= 2 { Duration::ZERO } else { retry::pause(&mut self.backoff) })
            }
        }
    }

    /// Returns the error for the caller.
    pub(crate) fn conclude(&self, error: Error) -> Error {
        prefer_node_error(error, self.node_error.clone())
    }
}
