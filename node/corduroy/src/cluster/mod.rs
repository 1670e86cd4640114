//! A temporary cluster of local processes, for tests and benchmarks. Its data is removed at the end.
//!
//! ```no_run
//! use corduroy::cluster::{Cluster, DataArgs};
//!
//! # async fn test() -> Result<(), corduroy::cli::Failure> {
//! let mut cluster = Cluster::prepare(&DataArgs::default(), 3, &[])?;
//! cluster.use_program("target/debug/counter");
//! cluster.start_all().await?;
//!
//! cluster.kill(1).await?;
//! let status = cluster.admin()?.cluster().await?;
//! assert_eq!(status.nodes.len(), 3);
//! # Ok(())
//! # }
//! ```
mod process;

pub use process::{NodeExit, NodeProcess, Ports, isolated_command, unused_port};

use crate::{commands::up::wait, exit::Failure, http_client::HttpClient};
use corduroy_client::{Admin, Client, ClientBuilder, Credentials};
use corduroy_log::Log;
use corduroy_runtime::{
    Builder, Node,
    config::{ConfigSources, Flags, NodeConfig},
    os,
};
use corduroy_tls::{Addresses, ClusterKey};
use process::address;
use std::{
    collections::BTreeMap,
    fs::OpenOptions,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::atomic::AtomicUsize,
    time::Duration,
};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// Name of the configuration file of all nodes.
const CONFIG_FILE: &str = "cluster.toml";
/// Timeout of one request, retries included. Longer than any failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for the requests of an operator.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a node to end after SIGTERM. Its own deadline is shorter.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to check whether a process has ended. Seldom, because benchmarks do so while they measure.
const EXIT_INTERVAL: Duration = Duration::from_millis(50);
/// The same after SIGKILL.
const KILL_INTERVAL: Duration = Duration::from_millis(1);

/// Flags of a temporary cluster. The default is one without security in the system's temporary directory.
#[derive(Clone, Debug, clap::Args)]
pub struct DataArgs {
    /// Directory in which a temporary data directory is created.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data: PathBuf,
    /// Keep the temporary data directory at the end.
    #[arg(long)]
    pub keep: bool,
    /// Use a cluster key: connections are encrypted, and clients sign in.
    #[arg(long)]
    pub secure: bool,
}

impl Default for DataArgs {
    fn default() -> Self {
        DataArgs { data: std::env::temp_dir(), keep: false, secure: false }
    }
}

/// The nodes of a temporary cluster. Dropping it kills them.
pub struct Cluster {
    /// The nodes, in the order of their ids.
    pub nodes: Vec<NodeProcess>,
    /// `cluster_id` in the configuration of all nodes.
    pub id: Uuid,
    /// With these, clients sign in. `None`: the nodes run without security.
    pub credentials: Option<Credentials>,
    /// Lines of the configuration file beside the list of nodes.
    settings: String,
    embedded: Option<Node>,
    /// The gRPC ports of proxies for clients, by node.
    client_ports: BTreeMap<u64, u16>,
    /// Declared after the nodes, so that it is removed after they have ended.
    dir: TempDir,
    keep: bool,
}

impl Cluster {
    /// Creates the data directory and chooses ports, without starting a node. Without `services` the nodes run all.
    ///
    /// # Errors
    /// The directory cannot be written, or there are too few free ports.
    pub fn prepare(data_args: &DataArgs, nodes: u64, services: &[&str]) -> Result<Self, Failure> {
        let services = Some(services).filter(|names| !names.is_empty());
        Self::prepare_with(data_args, &Vec::from_iter((0..nodes).map(|_| services)), "")
    }

    /// As [`Cluster::prepare`], with one node for each element of `services` (`None`: it runs all). `settings` are lines for their
    /// configuration file.
    ///
    /// # Errors
    /// As [`Cluster::prepare`].
    pub fn prepare_with(data_args: &DataArgs, services: &[Option<&[&str]>], settings: &str) -> Result<Self, Failure> {
        let DataArgs { data, keep, secure } = data_args;
        let dir = tempfile::Builder::new().prefix("corduroy-cluster-").disable_cleanup(*keep).tempdir_in(data);
        let dir =
            dir.map_err(|error| Failure::start(format!("cannot create a directory in {}: {error}", data.display())))?;

        let mut nodes = Vec::new();
        for (id, services) in (1..).zip(services) {
            let mut node = NodeProcess::new(id, Ports::unused()?, dir.path());
            node.services = services.map(|names| names.iter().map(ToString::to_string).collect());
            nodes.push(node);
        }

        let mut cluster = Cluster {
            nodes,
            id: Uuid::now_v7(),
            credentials: None,
            settings: settings.to_owned(),
            embedded: None,
            client_ports: BTreeMap::new(),
            dir,
            keep: *keep,
        };
        write_private(&cluster.dir().join(CONFIG_FILE), &cluster.configuration(|node| node.ports))?;
        if *secure {
            cluster.use_new_key()?;
        }
        Ok(cluster)
    }

    /// The text of a configuration file. `ports_of` gives the ports at which each node is reached.
    fn configuration(&self, ports_of: impl Fn(&NodeProcess) -> Ports) -> String {
        let mut text = format!("cluster_id = \"{}\"\n\n{}", self.id, self.settings);
        for node in &self.nodes {
            text += &format!("\n[[nodes]]\nid = {}\n{}", node.id, addresses_toml(ports_of(node)));
            if let Some(services) = &node.services {
                text += &format!("services = {services:?}\n");
            }
        }
        text
    }

    /// Gives each node its own copy of a new cluster key, and the clients its credentials. No node may be running.
    ///
    /// # Errors
    /// A file cannot be written, or exists.
    pub fn use_new_key(&mut self) -> Result<ClusterKey, Failure> {
        let key = ClusterKey::generate(self.id.into_bytes());
        for node in &mut self.nodes {
            let file = self.dir.path().join(format!("node-{}.key", node.id));
            key.create(&file).map_err(Failure::start)?;
            node.cluster_key = Some(file);
        }

        self.credentials = Some(key.credentials(Addresses::default()));
        Ok(key)
    }

    /// Sets [`NodeProcess::program`] of all nodes.
    pub fn use_program(&mut self, program: impl AsRef<Path>) {
        self.nodes.iter_mut().for_each(|node| node.program = Some(program.as_ref().to_owned()));
    }

    /// Sets a variable in [`NodeProcess::environment`] of all nodes.
    pub fn set_env(&mut self, name: &str, value: &str) {
        for node in &mut self.nodes {
            node.environment.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Lets the processes that start from now on serve Kafka clients. Returns their addresses, in the order of their ids.
    ///
    /// # Errors
    /// There are too few free ports.
    pub fn open_kafka_ports(&mut self) -> Result<Vec<String>, Failure> {
        let mut addresses = Vec::new();
        for node in &mut self.nodes {
            let address = address(unused_port()?);
            node.environment.insert("CORDUROY_LISTEN_KAFKA".to_owned(), address.clone());
            addresses.push(address);
        }
        Ok(addresses)
    }

    /// Configures the stopped node `id` to use proxies. It connects to other nodes at `peer_ports`. Clients connect at `client_ports`,
    /// also when this node redirects them. Both maps give the port of a proxy by the id of the node behind it.
    ///
    /// # Errors
    /// Its configuration cannot be written.
    pub fn use_proxies(
        &mut self,
        id: u64,
        peer_ports: &BTreeMap<u64, u16>,
        client_ports: &BTreeMap<u64, u16>,
    ) -> Result<(), Failure> {
        let nodes = self.configuration(|node| Ports {
            peer: peer_ports.get(&node.id).copied().unwrap_or(node.ports.peer),
            grpc: client_ports.get(&node.id).copied().unwrap_or(node.ports.grpc),
            ..node.ports
        });
        let file = self.dir().join(format!("node-{id}.toml"));
        write_private(&file, &format!("{nodes}\n[listen]\n{}", addresses_toml(self.node(id).ports)))?;

        self.node_mut(id).config = file;
        self.client_ports.clone_from(client_ports);
        Ok(())
    }

    /// The directory with the configuration, the data and the logs of all nodes.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The ids of the nodes, from 1.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Process ids of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(NodeProcess::pid).collect()
    }

    /// The node with this id.
    ///
    /// # Panics
    /// There is none.
    #[track_caller]
    pub fn node(&self, id: u64) -> &NodeProcess {
        &self.nodes[self.index_of(id)]
    }

    /// As [`Cluster::node`].
    #[track_caller]
    pub fn node_mut(&mut self, id: u64) -> &mut NodeProcess {
        let index = self.index_of(id);
        &mut self.nodes[index]
    }

    #[track_caller]
    fn index_of(&self, id: u64) -> usize {
        let Some(index) = self.nodes.iter().position(|node| node.id == id) else {
            panic!("there is no node {id}: the nodes are {:?}", self.ids());
        };
        index
    }

    /// Starts all nodes as processes and waits until the cluster is ready.
    ///
    /// # Errors
    /// As [`Cluster::start`] and [`Cluster::until_ready`].
    pub async fn start_all(&mut self) -> Result<(), Failure> {
        for id in self.ids() {
            self.start(id)?;
        }
        self.until_ready().await
    }

    /// Starts one node as a process, without waiting for it.
    ///
    /// # Errors
    /// As [`NodeProcess::spawn`].
    pub fn start(&mut self, id: u64) -> Result<(), Failure> {
        self.node_mut(id).spawn(&[])
    }

    /// Starts another node, which joins the cluster and runs no services. It has the program and the key of the first node. On the ports of
    /// a node that is gone, it takes over the partitions of that node. This does not wait for it.
    ///
    /// # Errors
    /// As [`NodeProcess::spawn`].
    pub fn join(&mut self, ports: Ports) -> Result<&mut NodeProcess, Failure> {
        let id = self.nodes.last().map_or(1, |last| last.id + 1);
        let mut node = NodeProcess::new(id, ports, self.dir());
        if let Some(first) = self.nodes.first() {
            node.program.clone_from(&first.program);
            node.cluster_key.clone_from(&first.cluster_key);
            node.is_standalone = first.is_standalone;
        }
        node.join = Some(self.join_flags(ports));

        node.spawn(&[])?;
        self.nodes.push(node);
        Ok(self.node_mut(id))
    }

    /// The flags with which a node without services joins this cluster, and listens on these ports.
    pub fn join_flags(&self, ports: Ports) -> Vec<String> {
        let contacts = Vec::from_iter(self.nodes.iter().map(|node| address(node.ports.peer))).join(",");

        let mut flags = vec![format!("--join={contacts}"), format!("--address={}", address(ports.peer))];
        flags.extend(ports.listen_flags());
        flags.push("--services=none".into());
        flags
    }

    /// Starts one node inside this process and returns its log.
    ///
    /// # Errors
    /// The node cannot start.
    pub async fn embed(&mut self, id: u64) -> Result<Log, Failure> {
        let builder = Node::builder().config(self.config_of(id)?);
        Ok(self.embed_with(builder).await?.log())
    }

    /// Starts a node with services inside this process. Its configuration is from [`Cluster::config_of`].
    ///
    /// # Errors
    /// The node cannot start.
    pub async fn embed_with(&mut self, builder: Builder) -> Result<&Node, Failure> {
        Ok(self.embedded.insert(builder.start().await?))
    }

    /// Shuts down the node inside this process, if there is one. Afterwards it can be started as a process.
    pub async fn stop_embedded(&mut self) {
        if let Some(node) = self.embedded.take() {
            node.shutdown().await;
        }
    }

    /// The configuration of a node, to start it inside this process.
    ///
    /// # Errors
    /// It cannot be read, or this process may open too few files.
    pub fn config_of(&self, id: u64) -> Result<NodeConfig, Failure> {
        os::raise_file_limit().map_err(Failure::start)?;

        let node = self.node(id);
        let flags = Flags {
            node_id: Some(id),
            data: Some(node.data.clone()),
            cluster_key: node.cluster_key.clone(),
            insecure_dev: Some(node.cluster_key.is_none()),
            ..Flags::default()
        };
        let file = Some(self.dir().join(CONFIG_FILE));
        Ok(NodeConfig::load(&ConfigSources { file, flags, ..ConfigSources::default() })?)
    }

    /// Resolves when the running nodes are ready, and every partition has a leader.
    ///
    /// # Errors
    /// A node ends, or the cluster is not ready within 2 minutes.
    pub async fn until_ready(&mut self) -> Result<(), Failure> {
        let running = AtomicUsize::new(self.pids().len() + usize::from(self.embedded.is_some()));
        let admin = self.admin_with_timeout(wait::STATUS_TIMEOUT)?;
        tokio::select! {
            () = wait::until_ready(&admin, &running) => Ok(()),
            exit = self.next_exit(EXIT_INTERVAL) => Err(Failure::start(exit.describe())),
            () = sleep(READY_TIMEOUT) => {
                Err(Failure::start(format!("the cluster was not ready within {READY_TIMEOUT:?}")))
            }
        }
    }

    /// Waits for the next process to end. Waits forever if none is running.
    async fn next_exit(&mut self, interval: Duration) -> NodeExit {
        loop {
            match self.nodes.iter_mut().find_map(NodeProcess::try_wait) {
                Some(exit) => return exit,
                None => sleep(interval).await,
            }
        }
    }

    /// Resolves when a node process ends. Returns the reason as an error.
    pub async fn node_failure(&mut self) -> Failure {
        Failure::refused(self.next_exit(EXIT_INTERVAL).await.describe())
    }

    /// Runs `work`, and stops it if a node ends.
    ///
    /// # Errors
    /// That of `work`, or of [`Cluster::node_failure`].
    pub async fn while_healthy<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            done = work => done,
            failure = self.node_failure() => Err(failure),
        }
    }

    /// Kills one node like `kill -9`, and waits until it has ended.
    ///
    /// # Errors
    /// It does not run, or another node has ended.
    pub async fn kill(&mut self, id: u64) -> Result<NodeExit, Failure> {
        if !self.node(id).is_running() {
            return Err(Failure::refused(format!("node {id} does not run")));
        }

        self.node(id).start_kill();
        let exit = self.next_exit(KILL_INTERVAL).await;
        if exit.id == id { Ok(exit) } else { Err(Failure::refused(exit.describe())) }
    }

    /// Sends SIGTERM to one node, and waits until it has ended.
    ///
    /// # Errors
    /// As [`Cluster::until_ended`], within 20 seconds.
    pub async fn terminate(&mut self, id: u64) -> Result<(), Failure> {
        self.node(id).terminate();
        self.until_ended(id, TERMINATE_TIMEOUT).await
    }

    /// Waits for a node to end without an error, as it does when it has left the cluster.
    ///
    /// # Errors
    /// The node ends with an error or not in time, or another node ends.
    pub async fn until_ended(&mut self, id: u64, time_limit: Duration) -> Result<(), Failure> {
        match timeout(time_limit, self.next_exit(EXIT_INTERVAL)).await {
            Ok(exit) if exit.id == id && exit.is_clean() => Ok(()),
            Ok(exit) => Err(Failure::refused(exit.describe())),
            Err(_) => Err(Failure::refused(format!("node {id} did not end within {time_limit:?}"))),
        }
    }

    /// The addresses of all nodes for gRPC clients: those of their proxies, if there are any.
    pub fn grpc(&self) -> Vec<String> {
        self.nodes.iter().map(|node| address(*self.client_ports.get(&node.id).unwrap_or(&node.ports.grpc))).collect()
    }

    /// HTTP addresses of all nodes, in the order of their ids.
    pub fn http(&self) -> Vec<String> {
        self.nodes.iter().map(NodeProcess::http).collect()
    }

    /// A builder for a client of all nodes, with credentials if the cluster needs them.
    pub fn client_builder(&self) -> ClientBuilder {
        let builder = Client::builder().endpoints(self.grpc()).timeout(REQUEST_TIMEOUT);
        self.credentials.iter().cloned().fold(builder, ClientBuilder::credentials)
    }

    /// Connects such a client. `in_flight_bytes` limits the size of its appends in flight.
    ///
    /// # Errors
    /// No node can be reached.
    pub async fn client(&self, in_flight_bytes: usize) -> Result<Client, Failure> {
        Ok(self.client_builder().in_flight_bytes(in_flight_bytes).connect().await?)
    }

    /// Creates a client for the HTTP API of all nodes. Their loopback addresses have no encryption.
    ///
    /// # Errors
    /// The credentials are invalid.
    pub fn http_client(&self) -> Result<HttpClient, Failure> {
        HttpClient::on_loopback(self.http(), self.credentials.as_ref())
    }

    /// Creates a client for the admin API of all nodes, whose requests may take 30 seconds.
    ///
    /// # Errors
    /// The credentials are invalid.
    pub fn admin(&self) -> Result<Admin, Failure> {
        self.admin_with_timeout(ADMIN_TIMEOUT)
    }

    /// As [`Cluster::admin`], with another time limit for each request.
    ///
    /// # Errors
    /// As [`Cluster::admin`].
    pub fn admin_with_timeout(&self, timeout: Duration) -> Result<Admin, Failure> {
        let addresses = self.nodes.iter().map(NodeProcess::admin);
        let Some(mut credentials) = self.credentials.clone() else {
            return Ok(Admin::new(addresses, timeout)?);
        };

        credentials.addresses.admin = addresses.collect();
        Ok(Admin::with_credentials(credentials, timeout)?)
    }

    /// Stops all nodes and removes the data directory, unless [`DataArgs::keep`] is set.
    pub async fn stop(mut self) {
        // The embedded node first: without the others its shutdown would wait for its deadline.
        self.stop_embedded().await;
        self.nodes.iter().for_each(NodeProcess::start_kill);

        if self.keep {
            eprintln!("the data is in {}", self.dir().display());
        }
    }
}

/// The lines of a table in a configuration file that name these ports.
fn addresses_toml(ports: Ports) -> String {
    let [peer, grpc, http, admin] = [ports.peer, ports.grpc, ports.http, ports.admin].map(address);
    format!("peer = {peer:?}\ngrpc = {grpc:?}\nhttp = {http:?}\nadmin = {admin:?}\n")
}

/// Writes a configuration file that only this user can read, because it may have secrets.
fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::start(format!("cannot write {}: {error}", path.display())))
}
