//! Tests of services: [`Rules`] without a cluster, a [`Simulation`] with faults, and [`ServiceSim`] for faults of your choice.
//!
//! [`LocalCluster`] is a cluster in the test process, with real files, sockets and syncs: for tests of clients and services.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! corduroy_runtime::testing::block_on(async {
//!     let cluster = corduroy_runtime::testing::LocalCluster::start(3).await?;
//!     let client = corduroy_client::Client::builder().endpoints(cluster.grpc()).connect().await?;
//!     assert_eq!(client.topology("").await?.nodes.len(), 3);
//!     Ok(())
//! })
//! # }
//! ```
//!
//! The nodes use loopback addresses and a temporary directory, which is deleted with the cluster. Their timeouts and
//! files are small, so that they start and elect quickly. To test crashes and power cuts, use the simulated cluster of
//! [`ServiceSim`], or start processes.
#[doc(hidden)]
pub mod driver;
#[doc(hidden)]
pub mod fuzz;
mod rules;
mod sim;
mod simulation;

#[doc(hidden)]
pub use crate::engine::replica::idempotency::PastCommand;
pub use rules::{Rules, Then};
pub use sim::{ServicePartitionId, ServiceSim, SimServices};
#[doc(hidden)]
pub use simulation::faults;
pub use simulation::{End, Simulation, SimulationError, Workload};

use crate::{
    Builder, Node, StartError,
    config::{Listen, NodeConfig},
    engine::people::{self, Sealed, cipher::Key, key_store::Person},
    service::Storable,
};
use corduroy_log::{
    ClusterId, Config, NodeAddress, NodeId,
    testing::{free_port, quick_config},
};
use std::{collections::BTreeMap, error::Error, fmt, io, time::Duration};
use tempfile::TempDir;

/// An event or a command, with the key of its aggregate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyed<T> {
    /// The key of the aggregate.
    pub key: String,
    /// The event or the command.
    pub value: T,
}

/// Seals a value without a cluster, for [`Rules`] and for a [`Simulation`]. Equal values of one person give equal results. Its key is no
/// secret, and no cluster has it: only [`opened`] opens the value. The nodes of a [`ServiceSim`] have real keys.
///
/// ```
/// # use corduroy_runtime::testing::{opened, sealed};
/// let address = sealed("c-17", &"ada@example.com".to_owned());
/// assert_eq!((address.person(), opened(&address).as_str()), ("c-17", "ada@example.com"));
/// ```
///
/// # Panics
/// The id is invalid, or the value cannot be stored.
pub fn sealed<T: Storable>(person: &str, value: &T) -> Sealed<T> {
    let plaintext = people::encode(value).unwrap_or_else(|error| panic!("{error}"));
    let ciphertext = Key::for_tests(person).encrypt(person, plaintext);
    Sealed::from_parts(person, &ciphertext).unwrap_or_else(|error| panic!("{error}"))
}

/// Opens a value of [`sealed`], such as in a fake effect or in an invariant.
///
/// # Panics
/// The value is from elsewhere, or was changed.
pub fn opened<T: Storable>(sealed: &Sealed<T>) -> T {
    let value = people::decrypt(sealed, &Person::Active(Key::for_tests(sealed.person())));
    value.unwrap_or_else(|error| panic!("{error}")).expect("the person has a key")
}

/// The commands that a partition remembers, by idempotency key.
#[doc(hidden)]
pub type StoredCommands = BTreeMap<crate::service::CommandId, PastCommand>;

/// Time limit until all nodes are ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two checks whether nodes are ready.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Adds the services to the builder of a node.
type AddServices = Box<dyn Fn(Builder) -> Builder + Send + Sync>;

/// A cluster of the nodes 1 to n in this process. Dropping it stops the nodes and deletes their data.
pub struct LocalCluster {
    configs: BTreeMap<NodeId, NodeConfig>,
    running: BTreeMap<NodeId, Node>,
    services: AddServices,
    _dir: TempDir,
}

impl fmt::Debug for LocalCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCluster").field("running", &self.running.keys()).finish_non_exhaustive()
    }
}

impl LocalCluster {
    /// Starts a number of nodes and waits until all are ready.
    ///
    /// # Errors
    /// There is no temporary directory or no free port, or a node does not start or is not ready within a minute.
    pub async fn start(nodes: u64) -> Result<Self, Box<dyn Error>> {
        LocalCluster::with(nodes, |builder| builder).await
    }

    /// As [`LocalCluster::start`]. `services` adds services to each node.
    ///
    /// # Errors
    /// As [`LocalCluster::start`].
    pub async fn with(
        nodes: u64,
        services: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Box<dyn Error>> {
        let dir = tempfile::tempdir()?;
        let listens = (1..=nodes).map(|id| Ok((id, free_ports()?))).collect::<io::Result<BTreeMap<_, _>>>()?;
        let addresses: Vec<NodeAddress> = listens.iter().map(|(id, listen)| address_of(*id, listen)).collect();

        let cluster = ClusterId(rand::random());
        let mut configs = BTreeMap::new();
        for (id, listen) in listens {
            let data = dir.path().join(format!("node-{id}"));
            let log = quick_config(Config::new(data, cluster, id, addresses.clone()));
            configs.insert(id, NodeConfig::for_tests(log, listen));
        }

        let mut cluster = LocalCluster { configs, running: BTreeMap::new(), services: Box::new(services), _dir: dir };
        for id in 1..=nodes {
            cluster.start_node(id).await?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// The gRPC addresses of all nodes, in the order of their ids.
    pub fn grpc(&self) -> Vec<String> {
        self.configs.values().map(|config| config.listen.grpc.to_string()).collect()
    }

    /// The admin addresses of all nodes, in the order of their ids.
    pub fn admin(&self) -> Vec<String> {
        self.configs.values().map(|config| config.listen.admin.to_string()).collect()
    }

    /// A running node. `None`: it does not run.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.running.get(&id)
    }

    /// Starts a stopped node with its existing data.
    ///
    /// # Errors
    /// As [`crate::node::Builder::start`]; [`StartError::NoConfig`] if the cluster has no such node.
    pub async fn start_node(&mut self, id: NodeId) -> Result<(), StartError> {
        let config = self.configs.get(&id).cloned().ok_or(StartError::NoConfig)?;
        let builder = (self.services)(Node::builder());
        self.running.insert(id, builder.config(config).start().await?);
        Ok(())
    }

    /// Shuts a node down cleanly. Its data stays.
    pub async fn stop_node(&mut self, id: NodeId) {
        if let Some(node) = self.running.remove(&id) {
            node.shutdown().await;
        }
    }

    /// Waits until every running node is ready.
    ///
    /// # Errors
    /// This takes more than a minute.
    pub async fn ready(&self) -> Result<(), Box<dyn Error>> {
        let ready = async {
            while !self.running.values().all(Node::is_ready) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(READY_TIMEOUT, ready).await.map_err(|_| format!("not ready in {READY_TIMEOUT:?}").into())
    }
}

/// Runs a test on a new Tokio runtime.
///
/// # Errors
/// The error of the test.
///
/// # Panics
/// The runtime cannot be created.
pub fn block_on(test: impl Future<Output = Result<(), Box<dyn Error>>>) -> Result<(), Box<dyn Error>> {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(test)
}

fn address_of(id: NodeId, listen: &Listen) -> NodeAddress {
    NodeAddress {
        id,
        peer: listen.peer.to_string(),
        grpc: listen.grpc.to_string(),
        http: listen.http.to_string(),
        admin: listen.admin.to_string(),
    }
}

fn free_ports() -> io::Result<Listen> {
    Ok(Listen { http: free_port()?, grpc: free_port()?, peer: free_port()?, admin: free_port()? })
}
