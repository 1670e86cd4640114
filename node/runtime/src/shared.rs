//! The state of a node that its HTTP and gRPC handlers and its background tasks share.
use crate::{
    access::{AccessLease, Quota},
    alerts::{ErrorGroups, PendingAlerts},
    audit::AuditQueue,
    client::Services,
    config::NodeConfig,
    diagnostics::Observations,
    observe::Metrics,
    pauses::Pauses,
    registry::Registry,
    security::Security,
};
use corduroy_log::{
    Log, LogError, NodeId,
    world::{
        RealWorld,
        real::{ClientListener, ConnectionLimits},
    },
};
use corduroy_tls::{ClusterKey, NodeTls, Protocol};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    net::TcpListener,
    sync::{Mutex, watch},
};

/// Memory for the bodies of HTTP requests with credentials, while they arrive.
const HTTP_BODIES: usize = 256 << 20;
/// Memory for decoded appends, and for what waits behind them in their gRPC streams.
const BACKLOG: usize = 1 << 30;

/// Shared state of a node. Clones are cheap and refer to the same state.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Inner>);

struct Inner {
    config: NodeConfig,
    started: Instant,
    metrics: Metrics,
    observations: Observations,
    services: Services,
    /// `None`: the node runs without security.
    security: Option<Arc<Security>>,
    audit: Arc<AuditQueue>,
    pending_alerts: PendingAlerts,
    errors: Mutex<ErrorGroups>,
    /// Set when recovery is complete.
    log: OnceLock<Log>,
    access_lease: Arc<AccessLease>,
    /// Of each port for clients. They share the memory in it.
    connection_limits: ConnectionLimits,
    http_bodies: Quota,
    backlog: Quota,
    /// Set when a shutdown begins. The node is no longer ready, but still serves requests.
    leaving: AtomicBool,
    was_ready: AtomicBool,
    pauses: Pauses,
    /// True when the servers and tasks of the node have to end.
    stop: watch::Sender<bool>,
}

impl Shared {
    pub(crate) fn new(
        mut config: NodeConfig,
        services: Registry<RealWorld>,
        security: Option<Arc<Security>>,
        audit: Arc<AuditQueue>,
    ) -> Self {
        let metrics = Metrics::new(config.log.node);
        config.log.recorder = metrics.recorder.clone();
        Shared(Arc::new(Inner {
            started: Instant::now(),
            metrics,
            observations: Observations::default(),
            connection_limits: config.connection_limits(),
            http_bodies: Quota::new(HTTP_BODIES),
            backlog: Quota::new(BACKLOG),
            config,
            services: Services::new(&services),
            security,
            audit,
            pending_alerts: PendingAlerts::default(),
            errors: Mutex::default(),
            log: OnceLock::new(),
            access_lease: Arc::default(),
            leaving: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
            pauses: Pauses::default(),
            stop: watch::Sender::new(false),
        }))
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.0.config
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.config.log.node
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.0.started.elapsed()
    }

    pub(crate) fn observations(&self) -> &Observations {
        &self.0.observations
    }

    /// `None`: the node runs without security.
    pub(crate) fn security(&self) -> Option<&Arc<Security>> {
        self.0.security.as_ref()
    }

    /// The TLS of this node. `None`: its connections are not encrypted.
    pub(crate) fn tls(&self) -> Option<&NodeTls> {
        self.security().map(|security| security.tls())
    }

    /// See [`NodeConfig::is_https`].
    pub(crate) fn is_https(&self) -> bool {
        self.config().is_https()
    }

    /// The cluster key as it is now. `None`: there is none.
    pub(crate) fn cluster_key(&self) -> Option<Arc<ClusterKey>> {
        self.security().map(|security| security.key())
    }

    /// The queue for the audit log.
    pub(crate) fn audit(&self) -> &AuditQueue {
        &self.0.audit
    }

    /// Accepts the clients of a port. `tls`: `None` for connections without encryption.
    pub(crate) fn accept_clients(
        &self,
        listener: TcpListener,
        protocol: Protocol,
        tls: Option<&NodeTls>,
    ) -> ClientListener {
        let port = listener.local_addr().map_or(0, |address| address.port());
        ClientListener::with_limits(listener, protocol, tls.cloned(), self.0.connection_limits.clone())
            .audit(self.0.audit.for_port(port))
    }

    /// See [`BACKLOG`].
    pub(crate) fn backlog(&self) -> &Quota {
        &self.0.backlog
    }

    /// See [`HTTP_BODIES`].
    pub(crate) fn http_bodies(&self) -> &Quota {
        &self.0.http_bodies
    }

    /// Problems of this node that are not published yet.
    pub(crate) fn pending_alerts(&self) -> &PendingAlerts {
        &self.0.pending_alerts
    }

    /// Problems of the whole cluster.
    pub(crate) fn errors(&self) -> &Mutex<ErrorGroups> {
        &self.0.errors
    }

    /// The services of this build, and their partitions on this node.
    pub(crate) fn registry(&self) -> &Registry<RealWorld> {
        &self.0.services.registry
    }

    /// A client for the services of the cluster.
    pub(crate) fn services(&self) -> Services {
        self.0.services.clone()
    }

    /// The log, once it is open.
    pub(crate) fn opened(&self) -> Option<&Log> {
        self.0.log.get()
    }

    /// The log, or an error while it is recovering.
    pub(crate) fn log(&self) -> Result<&Log, LogError> {
        let node = self.node();
        self.opened().ok_or_else(|| LogError::Unavailable(format!("node {node} is recovering its log")))
    }

    pub(crate) fn set_log(&self, log: Log) {
        if self.0.log.set(log).is_err() {
            unreachable!("a node opens its log once");
        }
    }

    pub(crate) fn access_lease(&self) -> &Arc<AccessLease> {
        &self.0.access_lease
    }

    /// Whether the node has been ready since its start.
    pub(crate) fn was_ready(&self) -> &AtomicBool {
        &self.0.was_ready
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.0.pauses
    }

    /// Makes the node unready, so that load balancers send new requests elsewhere. Requests that arrive are still
    /// served.
    pub(crate) fn set_leaving(&self) {
        self.0.leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn stop(&self) {
        self.0.stop.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.0.stop.borrow()
    }

    /// Resolves when the node begins to stop.
    pub(crate) async fn stopping(&self) {
        let mut stop = self.0.stop.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = stop.wait_for(|stopping| *stopping).await;
    }

    /// Whether the node is told to stop, or about to be.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_stopping() || self.0.leaving.load(Ordering::Relaxed)
    }

    /// How long an append may wait while its partition is overloaded.
    pub(crate) fn append_timeout(&self) -> Duration {
        self.0.config.log.timing.append_timeout
    }
}

#[cfg(test)]
impl Shared {
    /// The state of a node without services, which has not opened its log yet.
    pub(crate) fn for_tests(config: NodeConfig) -> Self {
        let security = Security::new(&config).expect("a valid key").map(Arc::new);
        Shared::new(config, Registry::default(), security, AuditQueue::new(false).0)
    }
}
