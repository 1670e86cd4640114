//! A cluster with real files, sockets and time inside this process, for tests of code that uses the log.
use crate::{
    Log,
    address::NodeAddress,
    config::Config,
    error::OpenError,
    id::{ClusterId, NodeId},
    join::{JoinError, JoinRequest, join},
    limits::{Limits, Timing},
    world::Env,
};
use corduroy_tls::{ClusterKey, NodeTls};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::{SocketAddr, TcpListener},
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};
use tempfile::TempDir;

/// Time after which a wait fails.
const TIMEOUT: Duration = Duration::from_secs(60);
/// First port to use. It is below the range of ports for outgoing connections, so that a restarted node finds its port
/// free.
const FIRST_PORT: u16 = 10_000;
/// Number of ports to choose from, beginning with the first one.
const PORT_COUNT: u16 = 20_000;

/// Nodes 1 to n of one cluster, with files in a temporary directory and encrypted connections on loopback. They use
/// little space and elect leaders quickly. More can join.
///
/// To test process crashes, start real processes. To control time, crashes and the network, use
/// [`SimCluster`](super::SimCluster).
pub struct Cluster {
    configs: BTreeMap<NodeId, Config>,
    logs: BTreeMap<NodeId, Log>,
    key: ClusterKey,
    dir: TempDir,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("running", &self.logs.keys()).finish_non_exhaustive()
    }
}

/// Why a [`Cluster`] did not start.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// No temporary directory could be created, or no port is free.
    #[error("cannot prepare a node's directory or port: {0}")]
    Io(#[from] io::Error),
    /// The log of a node did not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A node could not join.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// A node was not ready in time. Contains the failed checks.
    #[error("node {0} is not ready after a minute: {1}")]
    NotReady(NodeId, String),
}

impl Cluster {
    /// Starts this number of nodes and waits until all are ready.
    ///
    /// # Errors
    /// See [`ClusterError`].
    pub async fn start(nodes: u64) -> Result<Self, ClusterError> {
        let dir = tempfile::tempdir()?;
        let address = |id: NodeId| Ok(NodeAddress::new(id, free_port()?.to_string()));
        let addresses = (1..=nodes).map(address).collect::<io::Result<Vec<_>>>()?;
        let id = ClusterId(rand::random());
        let config = |node: NodeId| {
            let data_dir = dir.path().join(format!("node-{node}"));
            (node, quick_config(Config::new(data_dir, id, node, addresses.clone())))
        };
        let configs = (1..=nodes).map(config).collect();
        let key = ClusterKey::generate(id.0);
        let mut cluster = Cluster { configs, logs: BTreeMap::new(), key, dir };
        for node in 1..=nodes {
            cluster.open(node).await?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Adds a node to the running cluster, and opens its log. Returns its id. It may not be ready yet: see
    /// [`Cluster::ready`].
    ///
    /// # Errors
    /// See [`ClusterError`].
    ///
    /// # Panics
    /// When no node runs.
    pub async fn join(&mut self) -> Result<NodeId, ClusterError> {
        let member = self.logs.keys().next().expect("a running node");
        let Config { cluster, nodes, format, .. } = self.configs[member].clone();
        let contacts = nodes.into_iter().filter(|node| node.id == *member).map(|node| node.peer).collect();
        let dir = self.dir.path().join(format!("joined-{}", self.configs.len()));
        let address = NodeAddress::new(0, free_port()?.to_string());
        let listen = None;
        let services = Vec::new();
        let request =
            JoinRequest { dir: dir.clone(), cluster, contacts, address: address.clone(), listen, services, format };
        let env = Env::with_tls(NodeTls::new(&self.key, 0, &[]).expect("the key is valid"));
        let node = join(request, &env, |_| {}).await?;
        let id = node.id;
        self.configs.insert(id, quick_config(Config::joined(dir, cluster, node, address)));
        self.open(id).await?;
        Ok(id)
    }

    /// The log of a running node.
    pub fn log(&self, node: NodeId) -> Option<&Log> {
        self.logs.get(&node)
    }

    /// Opens the log of a stopped node.
    ///
    /// # Errors
    /// [`OpenError`].
    ///
    /// # Panics
    /// When the cluster has no such node.
    pub async fn open(&mut self, node: NodeId) -> Result<(), OpenError> {
        let config = self.configs.get(&node).expect("a node of the cluster").clone();
        let tls = NodeTls::new(&self.key, node, &[]).expect("the key is valid");
        self.logs.insert(node, Log::open(config, Env::with_tls(tls)).await?);
        Ok(())
    }

    /// Shuts down the log of a node cleanly.
    pub async fn stop(&mut self, node: NodeId) {
        if let Some(log) = self.logs.remove(&node) {
            log.shutdown().await;
        }
    }

    /// Waits until every running node is ready.
    ///
    /// # Errors
    /// [`ClusterError::NotReady`] after a minute.
    pub async fn ready(&self) -> Result<(), ClusterError> {
        for (node, log) in &self.logs {
            if tokio::time::timeout(TIMEOUT, log.ready()).await.is_err() {
                let open = log.readiness().into_iter().filter(|check| !check.ok);
                let open: Vec<String> = open.map(|check| format!("{}: {}", check.name, check.detail)).collect();
                return Err(ClusterError::NotReady(*node, open.join("; ")));
            }
        }
        Ok(())
    }
}

/// Adjusts a configuration for tests: small files and short election timeouts.
pub fn quick_config(config: Config) -> Config {
    let ms = Duration::from_millis;
    let limits = Limits { segment_bytes: 16 << 20, reserve_bytes: 1 << 20, ..config.limits };
    let timing = Timing { heartbeat: ms(40), election_min: ms(150), election_max: ms(250), ..config.timing };
    Config { limits, timing, ..config }
}

/// A free port on loopback. This process never returns the same port twice, and other processes start at other ports.
///
/// # Errors
/// When no port is free.
pub fn free_port() -> io::Result<SocketAddr> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let start = u64::from(std::process::id()) * 613;
    for _ in 0..PORT_COUNT {
        let taken = u64::from(TAKEN.fetch_add(1, Ordering::Relaxed));
        let port = u64::from(FIRST_PORT) + (start + taken) % u64::from(PORT_COUNT);
        let address = SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).expect("below 30000")));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err(io::Error::other("no free port from 10000 to 29999"))
}
