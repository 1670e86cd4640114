//! Reports refused connections: to the application, and as a limited number of warnings in the log lines of the node.
use openraft_rt::Instant;
use std::{fmt, io, net::IpAddr, sync::Arc, time::Duration};

type Record = dyn Fn(Option<IpAddr>, &str) + Send + Sync;

/// Gets the connections that a node refuses because of what is at the other end, such as a node of another cluster. An
/// application can write them to an audit log. The default ignores them.
#[derive(Clone, Default)]
pub struct RefusedConnections(pub(crate) Option<Arc<Record>>);

impl RefusedConnections {
    /// `record` gets the address of the other end, if it is known, and the reason.
    pub fn new(record: impl Fn(Option<IpAddr>, &str) + Send + Sync + 'static) -> Self {
        RefusedConnections(Some(Arc::new(record)))
    }

    pub(crate) fn record(&self, address: Option<IpAddr>, reason: &str) {
        if let Some(record) = &self.0 {
            record(address, reason);
        }
    }

    /// Records a failed handshake, unless the other end has just closed the connection: some health checks do.
    pub(crate) fn record_error(&self, address: IpAddr, error: &io::Error) {
        if !matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted) {
            self.record(Some(address), &error.to_string());
        }
    }
}

impl fmt::Debug for RefusedConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "RefusedConnections(..)" } else { "RefusedConnections(ignored)" })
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
