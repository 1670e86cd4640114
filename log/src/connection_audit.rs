//! Reports refused connections and new nodes to the application, and limits the warnings about refusals.
use crate::id::NodeId;
use openraft_rt::Instant;
use std::{
    collections::BTreeSet,
    fmt, io,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

type Record = dyn Fn(ConnectionEvent<'_>) + Send + Sync;

/// A caller was refused, or was admitted as a new node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionEvent<'a> {
    /// The caller was refused, for example a node of another cluster.
    Refused {
        /// Its address, if that is known.
        address: Option<IpAddr>,
        /// A text for people.
        reason: &'a str,
    },
    /// This node has admitted the caller to the cluster.
    Joined {
        /// The node id that it was given.
        node: NodeId,
        /// Its address for other nodes.
        address: &'a str,
    },
}

/// Gets the [`ConnectionEvent`]s of a port, so that an application can write them to an audit log. The default ignores them.
#[derive(Clone, Default)]
pub struct ConnectionAudit(pub(crate) Option<Arc<Record>>);

impl ConnectionAudit {
    /// `record` must not block.
    pub fn new(record: impl Fn(ConnectionEvent<'_>) + Send + Sync + 'static) -> Self {
        ConnectionAudit(Some(Arc::new(record)))
    }

    pub(crate) fn record(&self, event: ConnectionEvent<'_>) {
        if let Some(record) = &self.0 {
            record(event);
        }
    }

    pub(crate) fn record_refusal(&self, address: Option<IpAddr>, reason: &str) {
        self.record(ConnectionEvent::Refused { address, reason });
    }

    /// Records a failed handshake, unless the other end has just closed the connection: some health checks connect and close at once.
    pub(crate) fn record_error(&self, address: IpAddr, error: &io::Error) {
        if !matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted
        ) {
            self.record_refusal(Some(address), &error.to_string());
        }
    }
}

impl fmt::Debug for ConnectionAudit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "ConnectionAudit(..)" } else { "ConnectionAudit(ignored)" })
    }
}

/// Different causes that [`Refusals`] holds, at most.
const MAX_CAUSES: usize = 100;

/// Collects why a node refuses clients for lack of a resource, until its monitoring takes the causes. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Refusals(Arc<Mutex<BTreeSet<String>>>);

impl Refusals {
    /// Records a refusal. `cause`: a clause that is the same for all refusals of its kind, such as `port 8001 is full`.
    pub fn record(&self, cause: String) {
        let mut causes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if causes.len() < MAX_CAUSES {
            causes.insert(cause);
        }
    }

    /// Removes and returns the causes that were recorded since the last call.
    pub fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Minimum time between two warnings. Any client can cause them, and refused nodes connect again and again.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Counts refused connections between two warnings.
#[derive(Debug)]
pub(crate) struct RefusalCounter<I> {
    /// Connections refused since the last warning.
    count: u64,
    warned: Option<I>,
}

impl<I> Default for RefusalCounter<I> {
    fn default() -> Self {
        RefusalCounter { count: 0, warned: None }
    }
}

impl<I: Instant> RefusalCounter<I> {
    /// Counts a refused connection. If a warning is due, returns the number since the last one.
    pub(crate) fn record(&mut self) -> Option<u64> {
        self.count += 1;
        if self.warned.is_some_and(|warned| warned.elapsed() < WARNING_INTERVAL) {
            return None;
        }

        self.warned = Some(I::now());
        Some(std::mem::take(&mut self.count))
    }
}
