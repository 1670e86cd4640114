//! Bundles what a node needs to authenticate and audit requests: the cluster key (the secret that all nodes share) with its TLS,
//! the queue for the audit log, and the lease that says whether the node's copy of the access grants is current.
use crate::{
    lifecycle::Lifecycle,
    security::{access::AccessLease, audit::AuditQueue, expiring_tokens::ExpiringTokens, keys::Security},
};
use corduroy_tls::{ClusterKey, NodeTls};
use std::sync::Arc;

/// The security of a running node.
pub(crate) struct Guard {
    pub(crate) life: Arc<Lifecycle>,
    /// `None`: the node runs without security.
    pub(crate) keys: Option<Arc<Security>>,
    pub(crate) audit: Arc<AuditQueue>,
    pub(crate) lease: Arc<AccessLease>,
    pub(crate) expiring_tokens: Arc<ExpiringTokens>,
}

impl Guard {
    pub(crate) fn new(life: Arc<Lifecycle>, keys: Option<Arc<Security>>, audit: Arc<AuditQueue>) -> Self {
        Guard { life, keys, audit, lease: Arc::default(), expiring_tokens: Arc::default() }
    }

    /// Whether clients have to sign in.
    pub(crate) fn is_on(&self) -> bool {
        self.keys.is_some()
    }

    /// The TLS of this node. `None`: its connections are not encrypted.
    pub(crate) fn tls(&self) -> Option<&NodeTls> {
        self.keys.as_ref().map(|keys| keys.tls())
    }

    /// The cluster key as it is now. `None`: there is none.
    pub(crate) fn cluster_key(&self) -> Option<Arc<ClusterKey>> {
        self.keys.as_ref().map(|keys| keys.key())
    }
}

#[cfg(test)]
impl Guard {
    /// For a node that has not opened its log yet.
    pub(crate) fn for_tests(config: crate::config::NodeConfig) -> Self {
        let keys = Security::new(&config).expect("a valid key").map(Arc::new);
        Guard::new(Arc::new(Lifecycle::new(config)), keys, AuditQueue::new(false).0)
    }
}
