//! Why a node did not start.
use crate::config::ConfigError;
use corduroy_log::{JoinError, OpenError};
use corduroy_tls::KeyError;
use std::{io, net::SocketAddr};

/// Why a node did not start, or stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node cannot listen on a port.
    #[error("cannot listen on {address} for {purpose} (--{flag}): {}", listen_problem(source))]
    Listen {
        /// The address from the configuration.
        address: SocketAddr,
        /// Who connects to it: `HTTP`, `gRPC clients`, `operators` or `other nodes`.
        purpose: &'static str,
        /// The command-line flag that sets the address, without dashes.
        flag: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The configuration does not fit the services of this program, or cannot be applied.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node cannot join the running cluster.
    #[error("not joined: {0}")]
    Join(JoinError),
    /// No certificate can be made with the cluster key.
    #[error(transparent)]
    ClusterKey(#[from] KeyError),
    /// The operating system refused to create threads.
    #[error("cannot start the threads of the log: {0}")]
    Threads(io::Error),
    /// [`Builder::config`](crate::Builder::config) was not called.
    #[error("no configuration: call Builder::config first")]
    NoConfig,
    /// A server or a background task ended before the node was shut down.
    #[error("a server of this node failed: {0}")]
    Server(String),
}

fn listen_problem(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "another process uses this port".to_owned(),
        _ => error.to_string(),
    }
}
