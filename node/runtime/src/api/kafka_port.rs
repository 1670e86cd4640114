//! What the crate `corduroy-kafka` needs of a node: a listener with its limits and its TLS, sign-in, the audit log, memory and metrics.
//! This module knows nothing of the Kafka protocol. A connection begins as a `Stranger`, and becomes a `Session` when it signs
//! in with a token. The session has a principal: the name and the rights of the client.
use crate::{
    api::{
        entrance::{self, Audited, CursorChange, CursorPath, History},
        shared::Shared,
    },
    config::{NodeConfig, reachable_address, split_address, start_error::StartError},
    groups::{GroupError, Groups},
    security::{
        access::{AccessDenied, NotSignedIn, Principal, QuotaPermit, Right, Share},
        audit::{AuditEvent, Outcome},
        authentication::{RequestAudit, authenticate_token},
    },
    telemetry::catalog::{KAFKA_REQUEST_SECONDS, REFUSED_SIGN_INS},
};
use corduroy_log::{
    CLUSTER_TOPIC, Consistency, Cursor, Log, LogError, NewTopic, Offset, Retention, Topic,
    world::real::{ClientConnection, ClientListener, ClientStream},
};
use corduroy_proto::{
    Backoff,
    groups::{GroupAnswer, GroupCall},
    v1::KafkaSettings,
};
use corduroy_tls::Protocol;
use futures::future::BoxFuture;
use prost::Message as _;
use std::{
    fmt::Display,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, time::sleep};

pub use crate::api::entrance::{Entrance, RequestError};

/// Pauses of a request that asks for memory while there is none.
const MEMORY_POLL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(320));
/// The most memory that a request which can wait leaves to others with its name. Their responses cannot wait.
const HEADROOM: usize = 32 << 20;
/// How often a request that waits checks that its token is still valid.
const ACCESS_CHECK: Duration = Duration::from_millis(500);
/// Clients repeat refused requests. So the log of the node gets at most this many different warnings in this time.
const MAX_WARNINGS: usize = 20;
const WARNING_WINDOW: Duration = Duration::from_secs(60);

/// A port that is not open yet.
pub(crate) struct PortSettings {
    pub listen: SocketAddr,
    pub advertise: Option<String>,
    pub serve: Box<dyn FnOnce(KafkaPort) -> BoxFuture<'static, ()> + Send>,
}

impl PortSettings {
    /// Opens the port, and adds its address to the cluster map and to the certificate of the node. Returns the function that
    /// serves the port.
    pub(crate) async fn open(
        self,
        config: &mut NodeConfig,
    ) -> Result<impl FnOnce(Shared) -> BoxFuture<'static, ()> + use<>, StartError> {
        let PortSettings { listen, advertise, serve } = self;
        let failed =
            |source| StartError::Listen { address: listen, purpose: "Kafka clients", flag: "listen-kafka", source };
        let listener = TcpListener::bind(listen).await.map_err(failed)?;

        let own = config.log.nodes.iter().find(|node| node.id == config.log.node);
        let host = own.and_then(|own| split_address(&own.grpc)).map_or("localhost", |(host, _)| host);
        config.log.kafka = advertise.unwrap_or(reachable_address(listener.local_addr().map_err(failed)?, host));

        Ok(|shared: Shared| {
            let listener = shared.accept_clients(listener, Protocol::Kafka, shared.guard().tls());
            serve(KafkaPort { listener, shared, warnings: Arc::default() })
        })
    }
}

/// A refusal that was logged recently.
struct Warning {
    at: Instant,
    why: String,
}

/// The open port.
pub struct KafkaPort {
    listener: ClientListener,
    shared: Shared,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

impl KafkaPort {
    /// The next connection. While the log is recovering, connections are closed at once, so that their clients try other nodes.
    pub async fn accept(&mut self) -> (ClientStream, Stranger) {
        loop {
            let stream = self.listener.accept().await;
            if let Ok(groups) = self.shared.registry().groups() {
                let shared = self.shared.clone();
                let warnings = self.warnings.clone();
                let connection = stream.connection();
                return (stream, Stranger(Arc::new(Connection { shared, groups, connection, warnings })));
            }
        }
    }
}

struct Connection {
    shared: Shared,
    groups: Groups,
    connection: ClientConnection,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

impl Connection {
    fn audit(&self, principal: &str, action: String) -> RequestAudit {
        RequestAudit::of_event(
            self.shared.guard(),
            AuditEvent { principal: principal.into(), address: self.connection.address(), action },
        )
    }

    fn warn(&self, client: &str, why: &str) {
        let [client, why] = [client, why].map(|text| &text[..text.floor_char_boundary(500)]);
        let mut recent = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|warning| warning.at.elapsed() < WARNING_WINDOW);

        if recent.len() < MAX_WARNINGS && recent.iter().all(|earlier| earlier.why != why) {
            recent.push(Warning { at: Instant::now(), why: why.into() });
            tracing::warn!(
                client,
                address = self.connection.address().map(tracing::field::display),
                why,
                "refused a Kafka client"
            );
        }
    }
}

/// A client that has not signed in.
pub struct Stranger(Arc<Connection>);

impl Stranger {
    /// The log of this node.
    pub fn log(&self) -> &Log {
        &self.0.groups.log
    }

    /// Whether the node has a cluster key. Otherwise any token signs in.
    pub fn must_sign_in(&self) -> bool {
        self.0.shared.guard().is_on()
    }

    /// Finds the principal of a token, and counts the connection for it.
    pub async fn sign_in(&self, token: &str) -> Result<Session, NotSignedIn> {
        let Connection { shared, connection, .. } = &*self.0;
        match authenticate_token(shared.guard(), Some(token)).await {
            Ok(principal) => {
                let share = shared.shares().of(principal.name());
                share.sign_in(connection)?;
                Ok(Session { connection: self.0.clone(), principal, share, api: "", began: Instant::now() })
            }
            Err(NotSignedIn::Unavailable) => Err(NotSignedIn::Unavailable),
            Err(why) => {
                shared.metrics().recorder.counter(&REFUSED_SIGN_INS, &[]).increment(1);
                self.0.audit("", "Kafka SaslAuthenticate".into()).finish(Outcome::Refused, &why.to_string(), None);
                Err(why)
            }
        }
    }

    /// Logs why a client was refused, unless that was just logged. `client`: the name that it gives itself.
    pub fn warn(&self, client: &str, why: &str) {
        self.0.warn(client, why);
    }
}

/// A part of the node's memory for clients, until this is dropped.
pub type Memory = QuotaPermit;

/// A client that has signed in, during one of its requests.
#[derive(Clone)]
pub struct Session {
    connection: Arc<Connection>,
    principal: Principal,
    share: Share,
    api: &'static str,
    began: Instant,
}

impl Audited for Session {
    fn request_audit(&self) -> Option<RequestAudit> {
        Some(self.audit())
    }
}

impl Session {
    /// Access to the log on behalf of this client, with checks of its rights.
    pub fn entrance(&self) -> Entrance<'_> {
        Entrance { shared: &self.connection.shared, principal: &self.principal, request: self, began: self.began }
    }

    /// The session for a new request. `api` is the name of its Kafka API.
    pub fn for_request(&self, api: &'static str) -> Self {
        Session { api, began: Instant::now(), ..self.clone() }
    }

    /// Restarts the age of this request after one of its parts is done, unless the request is too old already. So a request with
    /// many parts, such as the deletion of several topics, is not refused by [`Entrance::check_recent`] for its total duration.
    pub fn note_progress(&mut self) {
        if self.entrance().check_recent().is_ok() {
            self.count_age_from(Instant::now());
        }
    }

    /// Measures the age of this request from `instant`, the last time at which the client saw progress, if that is later than
    /// its start. Does nothing if the process was paused: then [`Entrance::check_recent`] must still refuse the request.
    pub fn count_age_from(&mut self, instant: Instant) {
        if !self.connection.shared.pauses().may_have_delayed(self.began) {
            self.began = self.began.max(instant);
        }
    }

    /// The log of the node.
    pub fn log(&self) -> &Log {
        &self.groups().log
    }

    /// The consumer groups of the cluster.
    pub fn groups(&self) -> &Groups {
        &self.connection.groups
    }

    /// As [`Groups::call`], within the client's share.
    pub async fn call_group(&self, call: &GroupCall) -> Result<GroupAnswer, GroupError> {
        self.share.paced_group_call(call.encoded_len(), self.groups().call(call)).await
    }

    /// The name and rights of the client, as of the last [`Session::renew`].
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The client's share of this node.
    pub fn share(&self) -> &Share {
        &self.share
    }

    /// The IP address of the client.
    pub fn host(&self) -> String {
        self.connection.connection.address().map(|address| address.to_canonical().to_string()).unwrap_or_default()
    }

    /// See [`Stranger::warn`].
    pub fn warn(&self, client: &str, why: &str) {
        self.connection.warn(client, why);
    }

    fn audit(&self) -> RequestAudit {
        self.connection.audit(self.principal.name(), format!("Kafka {}", self.api))
    }

    /// Updates the rights of the client. After an error the connection must end: the token is no longer valid, or this node cannot tell.
    pub fn renew(&mut self) -> Result<(), AccessDenied> {
        self.principal.renew(&self.connection.groups.log);
        if self.principal.has_no_rights() { self.require(Right::Read("*"), "") } else { self.principal.check_lease() }
    }

    /// Resolves when [`Session::renew`] fails.
    pub async fn access_lost(mut self) -> AccessDenied {
        loop {
            sleep(ACCESS_CHECK).await;
            if let Err(denied) = self.renew() {
                return denied;
            }
        }
    }

    /// Checks a right. The audit log gets a refusal, with its object.
    pub fn require(&self, right: Right<'_>, object: &str) -> Result<(), AccessDenied> {
        self.principal.require(right).inspect_err(|denied| self.audit().refuse(denied, object))
    }

    /// Makes a change. If the client is an operator or administrator, the audit log gets it with its outcome.
    pub async fn audited<T, E: Display + From<LogError>>(
        &self,
        action: String,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.record_change(action, false, change).await
    }

    /// `is_urgent`: the change may be needed to free a full disk, so it is also made while the queue of the audit log is full.
    async fn record_change<T, E: Display + From<LogError>>(
        &self,
        action: String,
        is_urgent: bool,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let audit = self.connection.audit(self.principal.name(), action);
        if self.principal.may(Right::Cursor("*")) {
            audit.begin_change(is_urgent).await?;
        }

        let result = Box::pin(change).await;
        match &result {
            Ok(_) => audit.finish(Outcome::Succeeded, "", None),
            Err(error) => audit.finish(Outcome::Failed, &error.to_string(), None),
        }
        result
    }

    /// Refuses invalid names, and the topics of services and of the nodes.
    pub fn check_writable(&self, topic: &str) -> Result<(), LogError> {
        entrance::check_writable(self.connection.shared.registry(), topic)
    }

    /// Finds a topic, also if another node has only just created it.
    pub fn find_topic<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Topic, LogError>> {
        Box::pin(entrance::find_topic(self.log(), name))
    }

    /// Creates a topic, and waits for its leaders. Checks no rights.
    pub fn create_topic(&self, new: NewTopic, kafka: KafkaSettings) -> BoxFuture<'_, Result<(), LogError>> {
        Box::pin(async move {
            let topic =
                self.audited(format!("create topic {}", new.name), self.log().create_kafka_topic(new, kafka)).await?;
            entrance::await_leaders(self.log(), &topic).await;
            Ok(())
        })
    }

    /// Adds partitions until a topic has `total`, and waits for their leaders. Checks no rights.
    pub fn add_partitions<'a>(&'a self, name: &'a str, total: u32) -> BoxFuture<'a, Result<(), LogError>> {
        let grow = async move {
            self.entrance().check_recent()?;
            entrance::add_partitions(self.log(), name, total).await.map(drop)
        };
        Box::pin(self.record_change(format!("alter topic {name}: {total} partitions"), true, grow))
    }

    /// Waits until this node knows all earlier changes of topics.
    pub fn refresh_topics(&self) -> BoxFuture<'_, Result<(), LogError>> {
        Box::pin(async { self.log().offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await.map(drop) })
    }

    /// Changes the settings of a topic. `summary` has them for the audit log. Checks no rights.
    pub fn alter_topic<'a>(
        &'a self,
        name: &'a str,
        retention: Retention,
        kafka: KafkaSettings,
        summary: &str,
    ) -> BoxFuture<'a, Result<(), LogError>> {
        let alter = async move {
            self.entrance().check_recent()?;
            self.log().alter_kafka_topic(name, retention, kafka).await.map(drop)
        };
        Box::pin(self.record_change(format!("alter topic {name}: {summary}"), true, alter))
    }

    /// Deletes an offset, if the client may do so.
    pub fn delete_cursor<'a>(
        &'a self,
        topic: &'a str,
        partition: u32,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        let delete = Box::pin(self.log().delete_cursor(topic, partition, name));
        Box::pin(self.entrance().change_cursor(CursorPath { topic, partition, name }, CursorChange::Delete, delete))
    }

    /// Commits an offset, if the client may do so.
    pub fn commit_cursor<'a>(
        &'a self,
        (topic, partition): (&'a str, u32),
        name: &'a str,
        offset: Offset,
        fence: u64,
        metadata: &'a str,
    ) -> BoxFuture<'a, Result<Cursor, RequestError>> {
        let commit = Box::pin(self.log().commit_cursor(topic, partition, name, offset, fence, metadata));
        Box::pin(self.entrance().change_cursor(
            CursorPath { topic, partition, name },
            CursorChange::Commit { offset, stored: History::default(), metadata_bytes: metadata.len() },
            commit,
        ))
    }

    /// Reserves memory without waiting. `None`: the principal has used up its share.
    pub fn try_memory(&self, bytes: usize) -> Option<Memory> {
        self.share.reserve(bytes)
    }

    /// Waits until there is memory.
    pub async fn memory(&self, bytes: usize) -> Memory {
        let mut pauses = MEMORY_POLL;
        loop {
            match self.try_memory(bytes.min(HEADROOM)).and_then(|_headroom| self.try_memory(bytes)) {
                Some(memory) => return memory,
                None => sleep(pauses.next_pause()).await,
            }
        }
    }

    /// Adds an answered request to the metrics.
    pub fn count_request(&self, time: Duration) {
        self.connection.shared.metrics().recorder.histogram(&KAFKA_REQUEST_SECONDS, &[self.api]).record(time);
    }
}
