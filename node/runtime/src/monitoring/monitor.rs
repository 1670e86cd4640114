//! `Monitor`, the monitoring state of a running node: metrics, diagnostics and alerts. Readiness checks, `/metrics` and the
//! monitoring tasks share it.
use crate::{
    engine::{calls::Services, registry::Registry},
    lifecycle::Lifecycle,
    monitoring::{
        alerts::{AlertKind, ErrorGroups, PendingAlerts},
        diagnostics::Observations,
    },
    security::guard::Guard,
    telemetry::Metrics,
};
use std::sync::{Arc, atomic::AtomicBool};
use tokio::sync::Mutex;

/// The monitoring of a running node.
pub(crate) struct Monitor {
    pub(crate) life: Arc<Lifecycle>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) services: Services,
    pub(crate) metrics: Metrics,
    pub(crate) observations: Observations,
    /// Problems of this node that are not published yet.
    pub(crate) pending_alerts: PendingAlerts,
    /// Problems of the whole cluster.
    pub(crate) errors: Mutex<ErrorGroups>,
    /// Whether the node has been ready since its start.
    pub(crate) was_ready: AtomicBool,
}

impl Monitor {
    pub(crate) fn new(guard: Arc<Guard>, services: Services, metrics: Metrics) -> Self {
        Monitor {
            life: guard.life.clone(),
            observations: Observations::new(&guard),
            guard,
            services,
            metrics,
            pending_alerts: PendingAlerts::default(),
            errors: Mutex::default(),
            was_ready: AtomicBool::new(false),
        }
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.services.registry
    }

    /// Reports that a problem has occurred `count` times on this node. `service` is empty if the problem belongs to none.
    pub(crate) fn alert(&self, kind: AlertKind, service: &str, text: String, count: u64) {
        let uptime = self.life.uptime();
        match kind {
            AlertKind::Request => self.observations.note_error("a request was answered with 500", uptime),
            AlertKind::MissedEvents => self.observations.note_error("a webhook has missed deleted events", uptime),
            // `status` sees these in the present state of the node.
            AlertKind::DeadLetter
            | AlertKind::Loop
            | AlertKind::Node
            | AlertKind::ClusterKey
            | AlertKind::TlsCertificate => {}
        }

        self.pending_alerts.add(self.life.node(), kind, service, text, count);
    }
}
