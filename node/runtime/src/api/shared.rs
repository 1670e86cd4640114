//! The state of a node that the handlers of all its ports share: its configuration and log (`Lifecycle`), its security
//! (`Guard`), its metrics and alerts (`Monitor`), its services, the shares of clients, and the detection of process
//! pauses (`Pauses`).
use crate::{
    config::NodeConfig,
    engine::{calls::Services, registry::Registry},
    lifecycle::Lifecycle,
    monitoring::monitor::Monitor,
    security::{
        access::{Quota, Shares},
        audit::AuditQueue,
        guard::Guard,
        keys::Security,
    },
    telemetry::{Metrics, pauses::Pauses},
};
use corduroy_log::{
    Log, LogError, NodeId,
    world::real::{ClientListener, ConnectionLimits},
};
use corduroy_tls::{NodeTls, Protocol};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::net::TcpListener;

/// Shared state of a node. Clones are cheap and refer to the same state.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Inner>);

/// A [`Shared`] that does not keep the state alive, for a part of that state.
pub(crate) struct WeakShared(Weak<Inner>);

impl WeakShared {
    /// `None`: the node has stopped.
    pub(crate) fn upgrade(&self) -> Option<Shared> {
        self.0.upgrade().map(Shared)
    }
}

struct Inner {
    life: Arc<Lifecycle>,
    guard: Arc<Guard>,
    monitor: Arc<Monitor>,
    services: Services,
    /// The limits of each port for clients. The ports share the memory that the limits allow.
    connection_limits: ConnectionLimits,
    shares: Shares,
    new_cursors: Quota,
    pauses: Pauses,
}

impl Shared {
    pub(crate) fn new(
        mut config: NodeConfig,
        services: Registry,
        keys: Option<Arc<Security>>,
        audit: Arc<AuditQueue>,
    ) -> Self {
        let metrics = Metrics::new(config.log.node);
        config.log.recorder = metrics.recorder.clone();

        let services = Services::new(&services);
        let life = Arc::new(Lifecycle::new(config));
        let guard = Arc::new(Guard::new(life.clone(), keys, audit));
        let monitor = Arc::new(Monitor::new(guard.clone(), services.clone(), metrics));

        let refusals = services.registry.refusals.clone();
        let client_bytes = usize::try_from(life.config.client_bytes).unwrap_or(usize::MAX);
        let shares = Shares::new(client_bytes, &life.config.log.limits, services.registry.pacer.clone());
        shares.memory().report_to(refusals.clone(), "memory for clients");

        Shared(Arc::new(Inner {
            connection_limits: ConnectionLimits { refusals, ..life.config.connection_limits() },
            shares,
            life,
            guard,
            monitor,
            services,
            new_cursors: Quota::new(usize::MAX),
            pauses: Pauses::default(),
        }))
    }

    pub(crate) fn downgrade(&self) -> WeakShared {
        WeakShared(Arc::downgrade(&self.0))
    }

    pub(crate) fn life(&self) -> &Lifecycle {
        &self.0.life
    }

    pub(crate) fn guard(&self) -> &Arc<Guard> {
        &self.0.guard
    }

    pub(crate) fn monitor(&self) -> &Arc<Monitor> {
        &self.0.monitor
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.0.life.config
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.life.node()
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.monitor.metrics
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
            .audit(self.0.guard.audit.for_port(port))
    }

    pub(crate) fn shares(&self) -> &Shares {
        &self.0.shares
    }

    /// Counts the cursors that requests are creating, by consumer and partition. It has no limit.
    pub(crate) fn new_cursors(&self) -> &Quota {
        &self.0.new_cursors
    }

    /// The services of this build, and their partitions on this node.
    pub(crate) fn registry(&self) -> &Registry {
        &self.0.services.registry
    }

    /// A client for the services of the cluster.
    pub(crate) fn services(&self) -> Services {
        self.0.services.clone()
    }

    /// See [`Lifecycle::opened`].
    pub(crate) fn opened(&self) -> Option<&Log> {
        self.0.life.opened()
    }

    /// See [`Lifecycle::log`].
    pub(crate) fn log(&self) -> Result<&Log, LogError> {
        self.0.life.log()
    }

    /// See [`Lifecycle::stopping`].
    pub(crate) async fn stopping(&self) {
        self.0.life.stopping().await;
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.0.pauses
    }

    /// How long an append may wait while its partition is overloaded.
    pub(crate) fn append_timeout(&self) -> Duration {
        self.config().log.timing.append_timeout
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
