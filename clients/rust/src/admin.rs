//! The admin client: cluster status and topic management.
//!
//! The status is merged from the answers of all nodes. The *cluster map* is the replicated metadata of the cluster: its members,
//! its topics, and where their replicas are.
use crate::{
    Error, MoveView, NewTopic, Retention, ServiceBuild, ServiceView,
    client::{ATTEMPT_TIMEOUT, MAX_TIMEOUT},
    members::merge_services,
    pool::{Channel, Pool},
    retry::{self, CallKind, NextStep, PAUSES, may_have_taken_effect},
};
use corduroy_proto::v1::{self, admin_client::AdminClient};
use corduroy_tls::Credentials;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{Arc, Mutex, Once, PoisonError, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

/// Timeout of a status request to one node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a diagnostics request. A node takes up to a second to find the lag of its consumers.
const DIAGNOSTICS_TIMEOUT: Duration = Duration::from_secs(4);
/// Pause between two requests for the list of members. The first request comes sooner.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The topic of the cluster map, of which every node has a replica.
const CLUSTER_TOPIC: &str = "_cluster";

/// A client of the admin ports. Any node can answer for the cluster. After its first call it keeps track of the members, so it
/// outlives the nodes that it started with.
#[derive(Debug)]
pub struct Admin {
    nodes: Arc<AdminNodes>,
    timeout: Duration,
    /// Id of the cluster, from the credentials.
    pub(crate) cluster: Option<[u8; 16]>,
}

#[derive(Debug)]
struct AdminNodes {
    pool: Pool,
    configured: Vec<String>,
    /// The addresses of the other members.
    learned: Mutex<Vec<String>>,
    refresher: Once,
}

impl AdminNodes {
    /// The configured addresses, and then those of the other members.
    fn endpoints(self: &Arc<Self>) -> Vec<String> {
        self.refresher.call_once(|| drop(tokio::spawn(AdminNodes::refresh(Arc::downgrade(self)))));
        [&self.configured[..], &self.learned.lock().unwrap_or_else(PoisonError::into_inner)].concat()
    }

    /// Runs until the client is dropped or refused.
    async fn refresh(nodes: Weak<Self>) {
        sleep(REFRESH_INTERVAL / 5).await;
        while let Some(nodes) = nodes.upgrade() {
            for address in nodes.endpoints() {
                match nodes.status(&address).await {
                    Ok(status) if status.ready => {
                        let members = status.nodes.into_iter().map(|node| node.admin);
                        let others =
                            members.filter(|address| !address.is_empty() && !nodes.configured.contains(address));
                        *nodes.learned.lock().unwrap_or_else(PoisonError::into_inner) = others.collect();
                        break;
                    }
                    Err(error) if error.is_denied() => return,
                    _ => {}
                }
            }

            drop(nodes);
            sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn status(&self, address: &str) -> Result<v1::NodeStatusResponse, Error> {
        let mut node = self.pool.admin(address)?;
        answer_of(address, STATUS_TIMEOUT, node.node_status(v1::NodeStatusRequest {})).await
    }
}

/// What the nodes have replied to a request for their status.
#[derive(Default)]
struct Replies {
    answers: Vec<v1::NodeStatusResponse>,
    /// Each with the address of its node.
    errors: Vec<(String, Error)>,
}

impl Replies {
    /// The error at an address, if a node has sent it.
    fn refusal_at(&self, address: &str) -> Option<String> {
        let (_, error) = self.errors.iter().find(|(asked, _)| asked == address)?;
        let is_answer = error.is_denied() || matches!(error, Error::Unavailable(_) | Error::Busy { .. });
        is_answer.then(|| error.to_string())
    }
}

/// Waits for the answer of one node.
async fn answer_of<T>(
    address: &str,
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Error> {
    match timeout(limit, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(Error::from_status(&status, address)),
        Err(_) => Err(Error::Timeout(format!("{address} did not answer within {limit:?}"))),
    }
}

/// Settings of an existing topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicInfo {
    /// Distinguishes the topic from earlier and later topics with the same name.
    pub id: u32,
    /// Name of the topic.
    pub name: String,
    /// Number of partitions. [`Admin::add_partitions`] raises it.
    pub partitions: u32,
    /// Replicas per partition.
    pub replication: u32,
    /// Whether the topic has a key index, which [`crate::Client::append_if_key`] needs.
    pub key_index: bool,
    /// If set, only nodes that run this service have replicas.
    pub service: Option<String>,
    /// Which records may be deleted.
    pub retention: Retention,
}

/// Status of a node, from the cluster map and the node itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// Id of the node, from 1.
    pub id: u64,
    /// `active`, `leaving` (its replicas are being moved to other nodes) or `replaced` (likewise, because another node
    /// has taken its address). Empty if no node that answers has opened its log yet.
    pub state: String,
    /// Id of the node that has taken its address.
    pub replaced_by: Option<u64>,
    /// Its zone. Empty: it has none.
    pub zone: String,
    /// The services that it has announced.
    pub services: Vec<String>,
    /// Whether it votes on the cluster map.
    pub is_voter: bool,
    /// Number of partitions that have a replica on this node.
    pub partitions: u32,
    /// The build of each service on this node, with its versions.
    pub builds: Vec<ServiceBuild>,
    /// The latest protocol version that its build knows. 0: unknown.
    pub protocol: u32,
    /// Version of its program. Empty if it does not answer.
    pub version: String,
    /// Address for other nodes (`host:port`).
    pub peer: String,
    /// HTTP address (`host:port`).
    pub http: String,
    /// gRPC address (`host:port`).
    pub grpc: String,
    /// Admin address (`host:port`).
    pub admin: String,
    /// Address for Kafka clients (`host:port`). Empty: it has none.
    pub kafka: String,
    /// Process id. `None` if the node does not answer.
    pub pid: Option<u32>,
    /// The error with which the node has answered instead of its status, as when it cannot check tokens. So it runs, but has no `pid`.
    pub refusal: Option<String>,
    /// Whether the node reports that it is ready for traffic. `false` if it does not answer.
    pub ready: bool,
    /// The failing readiness checks, as `name: detail`.
    pub waiting_for: Vec<String>,
    /// Disk space of the data directory. `None` if the node does not answer or has not opened its log yet.
    pub disk: Option<DiskView>,
}

/// Disk space of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskView {
    /// `plenty`, `low` (appends are refused) or `full` (there is also no space for another segment).
    pub space: String,
    /// Free space of the file system in bytes.
    pub free_bytes: u64,
    /// Size of the file system in bytes.
    pub total_bytes: u64,
    /// Appends are refused if fewer bytes are free.
    pub low_bytes: u64,
}

/// Status of a partition, from its leader, or else from the replica with the newest term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionView {
    /// Topic name. `_cluster` is the topic of the cluster map.
    pub topic: String,
    /// Partition number within the topic.
    pub partition: u32,
    /// Node id of the leader. `None` if no node that answers knows a live leader.
    pub leader: Option<u64>,
    /// The leader that a replica follows, if that node does not answer this client. It may be down, or only unreachable from here.
    pub unconfirmed_leader: Option<u64>,
    /// Raft term of the replica that this status comes from.
    pub term: u64,
    /// Ids of the nodes with a replica.
    pub replicas: Vec<u64>,
    /// First offset that is kept.
    pub start_offset: u64,
    /// First offset that is not readable yet.
    pub end_offset: u64,
    /// Size of the log of one replica in bytes, with its key index.
    pub bytes: u64,
    /// Approximate size of the checkpoints in bytes. The checkpoints of a service hold its state, which retention does not delete.
    pub state_bytes: u64,
    /// Why records are kept although the retention allows their deletion.
    pub retention_delay: Option<String>,
}

/// Status of the cluster. The nodes are asked at about the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// All nodes, ordered by id, including those that do not answer.
    pub nodes: Vec<NodeView>,
    /// All partitions, ordered by topic and number.
    pub partitions: Vec<PartitionView>,
    /// All topics, ordered by name.
    pub topics: Vec<TopicInfo>,
    /// The services that have a topic, or that a node has announced, by name.
    pub services: Vec<ServiceView>,
    /// Partitions whose replicas are being moved, ordered by topic and number. Those without a leader are missing.
    pub moves: Vec<MoveView>,
    /// Number of partitions whose replicas are being moved, with and without a leader.
    pub pending_moves: u32,
    /// The protocol version that the cluster uses. 0: unknown. See [`Admin::finalize_upgrade`].
    pub protocol: u32,
}

impl ClusterStatus {
    /// The latest protocol version that any node knows, if the cluster does not use it yet: an upgrade has begun, and is not finalized.
    pub fn pending_protocol(&self) -> Option<u32> {
        let known = self.nodes.iter().filter(|node| node.replaced_by.is_none()).map(|node| node.protocol);
        known.max().filter(|latest| self.protocol > 0 && *latest > self.protocol)
    }

    /// Merges the answers of nodes, as [`Admin::cluster`] does.
    #[doc(hidden)]
    pub fn from_answers(answers: &[v1::NodeStatusResponse]) -> Self {
        merge(answers)
    }

    /// Whether every node is ready and every partition has a leader.
    ///
    /// ```
    /// # use corduroy_client::{ClusterStatus, PartitionView};
    /// let leaderless = PartitionView {
    ///     topic: "orders".into(),
    ///     leader: None,
    ///     ..PartitionView::default()
    /// };
    /// assert!(!ClusterStatus { partitions: vec![leaderless], ..ClusterStatus::default() }.is_ready());
    /// ```
    pub fn is_ready(&self) -> bool {
        self.nodes.iter().all(|node| node.ready) && self.partitions.iter().all(|p| p.leader.is_some())
    }
}

impl Admin {
    /// Creates a client for these admin addresses (`host:port`). One reachable node is enough. Connects at the first
    /// call.
    ///
    /// # Errors
    /// `Invalid` if there are no addresses, or one of them is invalid.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use corduroy_client::Admin;
    /// # let runtime = tokio::runtime::Runtime::new().unwrap();
    /// # let _entered = runtime.enter();
    /// let admin = Admin::new(["127.0.0.1:7201", "127.0.0.1:7202"], Duration::from_secs(15));
    /// assert!(admin.is_ok());
    /// assert!(Admin::new(["no address"], Duration::from_secs(15)).is_err());
    /// ```
    pub fn new<I>(endpoints: I, timeout: Duration) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        Admin::open(endpoints.into_iter().map(Into::into).collect(), None, timeout)
    }

    /// Creates a client that signs in over TLS, for the admin addresses of the credentials. Connects at the first call.
    ///
    /// # Errors
    /// As [`Admin::new`]; `Invalid` also if the credentials have no valid authority.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// use corduroy_client::{Admin, Credentials};
    ///
    /// let admin = Admin::with_credentials(Credentials::load("ada.cred".as_ref())?, Duration::from_secs(15))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn with_credentials(credentials: Credentials, timeout: Duration) -> Result<Self, Error> {
        Admin::open(credentials.addresses.admin.clone(), Some(&credentials), timeout)
    }

    fn open(endpoints: Vec<String>, credentials: Option<&Credentials>, timeout: Duration) -> Result<Self, Error> {
        let pool = Pool::new(Duration::from_secs(1), None, credentials)?;
        for endpoint in &endpoints {
            pool.endpoint(endpoint)?;
        }
        if endpoints.is_empty() {
            return Err(Error::Invalid("no endpoints: pass at least one admin address (host:port)".into()));
        }

        let nodes =
            Arc::new(AdminNodes { pool, configured: endpoints, learned: Mutex::default(), refresher: Once::new() });
        let timeout = timeout.min(MAX_TIMEOUT);
        Ok(Admin { nodes, timeout, cluster: credentials.map(|credentials| credentials.cluster) })
    }

    /// Changes which records a topic keeps. The others are deleted in the background, and reads of them fail with
    /// [`Error::Trimmed`]. Records that a listening service has not read yet are kept in any case.
    ///
    /// # Errors
    /// `UnknownTopic`; `Invalid` for a topic of the nodes; `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// # use corduroy_client::Retention;
    /// admin.create_topic("clicks", 1, None).await?;
    /// let retention = Retention { bytes: Some(50_000_000_000), ..Retention::ALL };
    /// assert_eq!(admin.set_retention("clicks", retention).await?.retention, retention);
    /// # Ok(()) }) }
    /// ```
    pub async fn set_retention(&self, name: &str, retention: Retention) -> Result<TopicInfo, Error> {
        let retention = Some(retention.into());
        self.alter(v1::AlterTopicRequest { name: name.to_owned(), replication: 0, retention, partitions: 0 }).await
    }

    /// Asks every node for its status, and merges the answers. Nodes that do not answer are included as not ready.
    ///
    /// # Errors
    /// `Unreachable` if none of the configured nodes answers; `Protocol` if only other servers do; `NotSignedIn`,
    /// `NotAllowed`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// let cluster = admin.cluster().await?;
    /// assert_eq!(cluster.nodes.len(), 3);
    /// # Ok(()) }) }
    /// ```
    pub async fn cluster(&self) -> Result<ClusterStatus, Error> {
        let known = &self.nodes.endpoints();
        let mut replies = Replies::default();
        self.ask_all(known, &mut replies).await;
        if replies.answers.is_empty() {
            return Err(summarize_errors(&Vec::from_iter(replies.errors.into_iter().map(|(_, error)| error))));
        }

        // The answers name the other nodes.
        let mut others: Vec<String> = replies.answers.iter().flat_map(|a| &a.nodes).map(|n| n.admin.clone()).collect();
        others.sort();
        others.dedup();
        others.retain(|address| !address.is_empty() && !known.contains(address));
        self.ask_all(&others, &mut replies).await;

        let mut cluster = merge(&replies.answers);
        for node in cluster.nodes.iter_mut().filter(|node| node.pid.is_none()) {
            node.refusal = replies.refusal_at(&node.admin);
        }
        Ok(cluster)
    }

    /// Returns the status of one node. Like the other hidden methods, it is for the command line and returns messages of the protocol.
    ///
    /// # Errors
    /// `Unreachable`, `Lost`, `Timeout`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// let status = admin.node_status(&cluster.admin()[0]).await?;
    /// assert_eq!(status.node, 1);
    /// # Ok(()) }) }
    /// ```
    #[doc(hidden)]
    pub async fn node_status(&self, address: &str) -> Result<v1::NodeStatusResponse, Error> {
        self.nodes.status(address).await
    }

    /// Returns what one node has measured and seen: consumers, latencies, growth, elections and backups.
    ///
    /// # Errors
    /// As [`Admin::node_status`]; `Unavailable` while it recovers its log.
    #[doc(hidden)]
    pub async fn diagnostics(
        &self,
        address: &str,
        request: v1::GetDiagnosticsRequest,
    ) -> Result<v1::NodeDiagnostics, Error> {
        let mut node = self.nodes.pool.admin(address)?;
        answer_of(address, DIAGNOSTICS_TIMEOUT, node.get_diagnostics(request)).await
    }

    /// Tells all nodes that answer that a backup has begun or ended, for `corduroy backups` and the metrics.
    ///
    /// # Errors
    /// As [`Admin::cluster`], or the error of one node if none has taken the report.
    #[doc(hidden)]
    pub async fn report_backup(&self, run: &v1::BackupRun) -> Result<(), Error> {
        let nodes = self.cluster().await?.nodes.into_iter().filter(|node| node.pid.is_some()).map(|node| node.admin);
        // The configured addresses may be the only ones that this client reaches.
        let addresses: BTreeSet<String> = nodes.chain(self.nodes.configured.clone()).collect();

        let reports = addresses.iter().map(|address| self.report_backup_to(address, run));
        let results = futures::future::join_all(reports).await;
        results.into_iter().reduce(Result::or).expect("a client has an address")
    }

    async fn report_backup_to(&self, address: &str, run: &v1::BackupRun) -> Result<(), Error> {
        let mut node = self.nodes.pool.admin(address)?;
        answer_of(address, STATUS_TIMEOUT, node.report_backup(run.clone())).await.map(drop)
    }

    /// Creates a topic with default settings, and waits until each partition has a leader. `replication` `None`: 3, or
    /// the number of nodes if there are fewer.
    ///
    /// # Errors
    /// As [`Admin::create`].
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// let topic = admin.create_topic("orders", 4, None).await?;
    /// assert_eq!((topic.partitions, topic.replication), (4, 3));
    /// # Ok(()) }) }
    /// ```
    pub async fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        replication: Option<u32>,
    ) -> Result<TopicInfo, Error> {
        self.create(NewTopic { replication, ..NewTopic::new(name, partitions) }).await
    }

    /// Creates a topic, and waits until each partition has a leader.
    ///
    /// # Errors
    /// `TopicExists`, `Invalid`, `Unavailable`, `UnknownOutcome`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// # use corduroy_client::NewTopic;
    /// let topic = admin.create(NewTopic { key_index: true, ..NewTopic::new("accounts", 2) }).await?;
    /// assert!(topic.key_index);
    /// # Ok(()) }) }
    /// ```
    pub async fn create(&self, new: NewTopic) -> Result<TopicInfo, Error> {
        let NewTopic { name, partitions, replication, key_index, service, retention } = new;
        let service = service.unwrap_or_default();
        let retention = Some(retention.into());
        let request = v1::CreateTopicRequest { name, partitions, replication, key_index, service, retention };

        let answer = self
            .call(CallKind::NonIdempotent, |mut node| {
                let request = request.clone();
                async move { Ok(node.create_topic(request).await?.into_inner()) }
            })
            .await?;
        answer.topic.map(topic).ok_or_else(|| Error::Protocol("the response has no topic".into()))
    }

    /// Returns all topics except `_cluster`, ordered by name.
    ///
    /// # Errors
    /// `Unreachable`, `Timeout`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// admin.create_topic("orders", 1, None).await?;
    /// assert_eq!(admin.list_topics().await?[0].name, "orders");
    /// # Ok(()) }) }
    /// ```
    pub async fn list_topics(&self) -> Result<Vec<TopicInfo>, Error> {
        let list = |mut node: AdminClient<Channel>| async move {
            Ok(node.list_topics(v1::ListTopicsRequest {}).await?.into_inner())
        };
        Ok(self.call(CallKind::Read, list).await?.topics.into_iter().map(topic).collect())
    }

    /// Deletes a topic.
    ///
    /// # Errors
    /// `UnknownTopic`, `Unavailable`, `UnknownOutcome`.
    ///
    /// ```
    #[doc = include_str!("../doc/admin.rs")]
    /// admin.create_topic("orders", 1, None).await?;
    /// admin.delete_topic("orders").await?;
    /// assert!(admin.list_topics().await?.is_empty());
    /// # Ok(()) }) }
    /// ```
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        self.delete(v1::DeleteTopicRequest { name: name.to_owned(), force: false }).await
    }

    /// Deletes a topic even if it belongs to a service, whose state is then lost. A node that starts with this service creates
    /// the topic again, empty.
    ///
    /// # Errors
    /// As [`Admin::delete_topic`].
    pub async fn delete_service_topic(&self, name: &str) -> Result<(), Error> {
        self.delete(v1::DeleteTopicRequest { name: name.to_owned(), force: true }).await
    }

    async fn delete(&self, request: v1::DeleteTopicRequest) -> Result<(), Error> {
        self.call(CallKind::NonIdempotent, |mut node| {
            let request = request.clone();
            async move { Ok(node.delete_topic(request).await?.into_inner()) }
        })
        .await
        .map(drop)
    }

    /// Reads a part of a partition's log as it is stored. `corduroy_log::backup::back_up` sends these requests.
    ///
    /// # Errors
    /// `Unreachable`, `Timeout`, `NotAllowed`.
    #[doc(hidden)]
    pub async fn read_replica(&self, request: v1::ReadReplicaRequest) -> Result<v1::ReadReplicaResponse, Error> {
        self.call(CallKind::Read, |mut node| async move { Ok(node.read_replica(request).await?.into_inner()) }).await
    }

    /// Returns the status of the nodes that answer, and the errors of the others.
    async fn ask_all(&self, addresses: &[String], replies: &mut Replies) {
        let asked = addresses.iter().map(|address| self.node_status(address));
        for (address, reply) in addresses.iter().zip(futures::future::join_all(asked).await) {
            match reply {
                Ok(answer) => replies.answers.push(answer),
                Err(error) => replies.errors.push((address.clone(), error)),
            }
        }
    }

    /// Calls one node after the other. Retries by the rules of [`retry`] until the deadline.
    pub(crate) async fn call<T, F, Fut>(&self, kind: CallKind, make: F) -> Result<T, Error>
    where
        F: Fn(AdminClient<Channel>) -> Fut,
        Fut: Future<Output = Result<T, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        let endpoints = self.nodes.endpoints();
        let mut backoff = PAUSES;
        let mut doubt = false;
        let mut answer = None;
        let mut attempts = 0..;

        loop {
            let attempt: usize = attempts.next().expect("the range has no end");
            let address = &endpoints[attempt % endpoints.len()];
            let left = deadline.saturating_duration_since(Instant::now());
            // A hanging node must not use up the whole timeout of a call that another node can answer.
            let bound = if kind.may_repeat() { left.min(ATTEMPT_TIMEOUT) } else { left };

            // A call that cannot be repeated is not sent to a hanging node at all, if there is another one.
            let is_checked = !kind.may_repeat() && attempt + 1 < endpoints.len();
            let error = if is_checked && let Err(Error::Timeout(why)) = self.node_status(address).await {
                Error::Unreachable(why)
            } else {
                match timeout(bound, Box::pin(make(self.nodes.pool.admin(address)?))).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(status)) => Error::from_status(&status, address),
                    Err(_) => Error::Timeout(format!("{address} did not answer within {bound:.1?}")),
                }
            };

            doubt |= may_have_taken_effect(&error);
            // Prefer the error that a node returned: it names the cause, and a failed connection to another node does not.
            let error = match (error, &answer) {
                (Error::Unreachable(_), Some(answer)) if attempt + 1 >= endpoints.len() => Error::clone(answer),
                (error @ Error::Unreachable(_), _) => error,
                (error, _) => answer.insert(error).clone(),
            };

            let is_waiting = !matches!(error, Error::Unreachable(_) | Error::UnknownTopic(_));
            let pause = match retry::next_step(&error, kind, address) {
                // Do not retry a change of an unknown topic: the node has updated its cluster map before it refused, and each attempt
                // would add a record to the audit log.
                _ if kind != CallKind::Read && matches!(error, Error::UnknownTopic(_)) => None,
                // One round is enough to know that all nodes are unreachable, or that none knows the topic.
                NextStep::Elsewhere | NextStep::Follow(_) if attempt + 1 < endpoints.len() => Some(Duration::ZERO),
                NextStep::Elsewhere | NextStep::Follow(_) if is_waiting => Some(retry::pause(&mut backoff)),
                NextStep::After(pause) => Some(pause),
                _ => None,
            };
            match pause {
                Some(pause) if Instant::now() + pause < deadline => sleep(pause).await,
                _ => return Err(kind.final_error(error, doubt)),
            }
        }
    }
}

pub(crate) fn topic(topic: v1::Topic) -> TopicInfo {
    let v1::Topic { id, name, partitions, replication, key_index, service, retention } = topic;
    let service = Some(service).filter(|service| !service.is_empty());
    let retention = retention.unwrap_or_default().into();
    TopicInfo { id, name, partitions, replication, key_index, service, retention }
}

/// Returns the error for a round of status requests that all failed.
fn summarize_errors(errors: &[Error]) -> Error {
    if let Some(answer) = errors.iter().find(|error| error.is_denied() || matches!(error, Error::Protocol(_))) {
        return answer.clone();
    }

    let reasons = errors.iter().map(|error| match error {
        Error::Unreachable(reason) => reason.clone(),
        error => error.to_string(),
    });
    Error::Unreachable(reasons.collect::<Vec<_>>().join("; "))
}

/// Merges the answers of several nodes.
pub(crate) fn merge(answers: &[v1::NodeStatusResponse]) -> ClusterStatus {
    // Nodes that lag behind may still list members that have left.
    let newest = answers.iter().max_by_key(|answer| map_offset(answer));
    let nodes = merge_nodes(answers, newest);
    let topics: BTreeMap<String, TopicInfo> =
        newest.iter().flat_map(|a| &a.topics).map(|t| (t.name.clone(), topic(t.clone()))).collect();
    let moves = answers.iter().flat_map(|answer| &answer.moves);
    let moves: BTreeMap<(&str, u32), MoveView> =
        moves.map(|found| ((&*found.topic, found.partition), found.into())).collect();

    // A partition for which no replica has answered is listed, too, without a leader.
    let expected = newest.into_iter().flat_map(|answer| &answer.topics).flat_map(|topic| {
        (0..topic.partitions).map(|partition| PartitionView {
            topic: topic.name.clone(),
            partition,
            ..PartitionView::default()
        })
    });
    let mut partitions = BTreeMap::new();
    for view in expected.chain(merge_partitions(answers)) {
        partitions.insert((view.topic.clone(), view.partition), view);
    }

    ClusterStatus {
        services: merge_services(answers, &nodes, &topics),
        partitions: partitions.into_values().collect(),
        nodes: nodes.into_values().collect(),
        topics: topics.into_values().collect(),
        moves: moves.into_values().collect(),
        pending_moves: newest.map_or(0, |answer| answer.pending_moves),
        protocol: newest.map_or(0, |answer| answer.protocol),
    }
}

/// Returns the members that `newest` lists, by id, each with the status that it reports itself.
fn merge_nodes(answers: &[v1::NodeStatusResponse], newest: Option<&v1::NodeStatusResponse>) -> BTreeMap<u64, NodeView> {
    let listed = newest.into_iter().flat_map(|answer| &answer.nodes);
    let mut nodes: BTreeMap<u64, NodeView> = listed.map(|node| (node.id, node_view(node))).collect();

    for node in answers.iter().flat_map(|answer| &answer.nodes) {
        let Some(view) = nodes.get_mut(&node.id) else { continue };
        // A node may not know all addresses of another node yet.
        for (known, reported) in
            [(&mut view.http, &node.http), (&mut view.grpc, &node.grpc), (&mut view.admin, &node.admin)]
        {
            if known.is_empty() {
                known.clone_from(reported);
            }
        }
    }

    for answer in answers {
        if let Some(view) = nodes.get_mut(&answer.node) {
            view.pid = Some(answer.pid);
            view.ready = answer.ready;
            view.version.clone_from(&answer.version);
            view.disk = answer.disk.as_ref().map(|disk| DiskView {
                space: disk.space.clone(),
                free_bytes: disk.free_bytes,
                total_bytes: disk.total_bytes,
                low_bytes: disk.low_bytes,
            });
            let failing = answer.checks.iter().filter(|check| !check.ok);
            view.waiting_for = failing.map(|check| format!("{}: {}", check.name, check.detail)).collect();
        }
    }

    nodes
}

/// What the cluster map says about a node.
fn node_view(node: &v1::Node) -> NodeView {
    NodeView {
        id: node.id,
        state: node.state.clone(),
        replaced_by: node.replaced_by,
        zone: node.zone.clone(),
        services: node.services.clone(),
        is_voter: node.is_voter,
        partitions: node.partitions,
        builds: node.builds.clone(),
        protocol: node.protocol,
        peer: node.peer.clone(),
        http: node.http.clone(),
        grpc: node.grpc.clone(),
        admin: node.admin.clone(),
        kafka: node.kafka.clone(),
        ..NodeView::default()
    }
}

/// How much of the cluster map a node has applied. 0: its log is not open yet.
fn map_offset(answer: &v1::NodeStatusResponse) -> u64 {
    answer.partitions.iter().find(|partition| partition.topic == CLUSTER_TOPIC).map_or(0, |map| map.end_offset)
}

/// The status of a partition as one replica reports it.
#[derive(Clone, Copy)]
struct ReplicaReport<'a> {
    node: u64,
    status: &'a v1::PartitionStatus,
}

impl ReplicaReport<'_> {
    fn is_better_than(&self, other: &Self) -> bool {
        let rank = |status: &v1::PartitionStatus| (status.term, status.role == "leader", status.end_offset);
        rank(self.status) > rank(other.status)
    }
}

/// Returns the status of each partition from its leader. If no leader answers, takes the replica with the newest term
/// and the most records; its `leader` counts only if that node answered.
fn merge_partitions(answers: &[v1::NodeStatusResponse]) -> Vec<PartitionView> {
    let mut best: BTreeMap<(&str, u32), ReplicaReport<'_>> = BTreeMap::new();
    let mut delays = BTreeMap::new();
    for answer in answers {
        for status in &answer.partitions {
            if !status.retention_delay.is_empty() {
                delays.insert(
                    (&status.topic, status.partition),
                    format!("on node {}, {}", answer.node, status.retention_delay),
                );
            }

            let report = ReplicaReport { node: answer.node, status };
            let slot = best.entry((&status.topic, status.partition)).or_insert(report);
            if report.is_better_than(slot) {
                *slot = report;
            }
        }
    }

    let answered = |node: &u64| answers.iter().any(|answer| answer.node == *node);
    best.into_values()
        .map(|ReplicaReport { node, status }| PartitionView {
            topic: status.topic.clone(),
            partition: status.partition,
            leader: if status.role == "leader" { Some(node) } else { status.leader.filter(answered) },
            unconfirmed_leader: status.leader.filter(|leader| !answered(leader)),
            term: status.term,
            replicas: status.replicas.clone(),
            start_offset: status.start_offset,
            end_offset: status.end_offset,
            bytes: status.bytes,
            state_bytes: status.state_bytes,
            retention_delay: Some(status.retention_delay.clone())
                .filter(|reason| !reason.is_empty())
                .or_else(|| delays.remove(&(&status.topic, status.partition))),
        })
        .collect()
}
