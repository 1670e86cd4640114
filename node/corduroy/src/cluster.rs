//! A temporary cluster of local processes, for tests and benchmarks. Its data is removed at the end.
pub use crate::commands::up::layout::unused_port;

use crate::{
    commands::up::{
        child::{Children, NodeExit},
        layout::{Layout, Member},
        wait,
    },
    exit::Failure,
    http_client::HttpClient,
};
use corduroy_client::{Admin, Client};
use corduroy_log::Log;
use corduroy_runtime::{
    Builder, Node,
    config::{ConfigSources, Flags, NodeConfig},
    os,
};
use std::{collections::BTreeMap, path::PathBuf, sync::atomic::AtomicUsize, time::Duration};
use tempfile::TempDir;
use tokio::time::timeout;

/// Timeout of one request, retries included. Longer than any failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a node to end after SIGTERM. Its own deadline is shorter.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(20);

/// Flags of a temporary cluster.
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

/// The nodes of a temporary cluster.
///
/// **Invariant**: [`Cluster::stop`] leaves no process. If this process ends before, nodes of this program end with it.
pub struct Cluster {
    layout: Layout,
    children: Children,
    embedded: Option<Node>,
    /// The gRPC ports of proxies for clients, by node.
    client_ports: BTreeMap<u64, u16>,
    /// Data directory, removed when this is dropped: after the nodes have ended.
    dir: TempDir,
    keep: bool,
}

impl Cluster {
    /// Creates the data directory and chooses ports, without starting a node. Without `services` the nodes run all.
    ///
    /// # Errors
    /// The directory cannot be created, or there are too few free ports.
    pub fn prepare(data_args: &DataArgs, nodes: u64, services: &[&str]) -> Result<Self, Failure> {
        let DataArgs { data, keep, secure } = data_args;
        let inside = |error| Failure::start(format!("cannot create a directory in {}: {error}", data.display()));
        let dir = tempfile::Builder::new().prefix("corduroy-cluster-").disable_cleanup(*keep).tempdir_in(data);
        let dir = dir.map_err(inside)?;
        let layout = Layout::temporary(dir.path().to_owned(), nodes, services, *secure)?;
        Ok(Cluster {
            layout,
            children: Children::default(),
            embedded: None,
            client_ports: BTreeMap::new(),
            dir,
            keep: *keep,
        })
    }

    /// Starts this program as nodes from now on, instead of the one that runs. In a test, that is
    /// `env!("CARGO_BIN_EXE_NAME")`.
    pub fn use_program(&mut self, program: impl Into<PathBuf>) {
        self.layout.program = Some(program.into());
    }

    /// Sets an environment variable, such as that of a setting, for the processes that start from now on.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.layout.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Lets the processes that start from now on serve Kafka clients. Returns their addresses, in the order of their ids.
    ///
    /// # Errors
    /// There are too few free ports.
    pub fn open_kafka_ports(&mut self) -> Result<Vec<String>, Failure> {
        self.layout.add_kafka_ports()
    }

    /// Tells a stopped node to reach others through proxies: at `peer_ports` instead of theirs, by node. Clients use
    /// `client_ports`, also when a node redirects them.
    ///
    /// # Errors
    /// Its configuration cannot be written.
    pub fn use_proxies(
        &mut self,
        id: u64,
        peer_ports: &BTreeMap<u64, u16>,
        client_ports: &BTreeMap<u64, u16>,
    ) -> Result<(), Failure> {
        let mut members = self.layout.members.clone();
        for member in &mut members {
            member.peer = peer_ports.get(&member.id).copied().unwrap_or(member.peer);
            member.grpc = client_ports.get(&member.id).copied().unwrap_or(member.grpc);
        }
        self.client_ports.clone_from(client_ports);
        self.layout.write_node_config(id, &members)
    }

    /// The port of a node for other nodes.
    pub fn peer_port_of(&self, id: u64) -> u16 {
        self.layout.member(id).peer
    }

    /// The port of a node for gRPC clients.
    pub fn grpc_port_of(&self, id: u64) -> u16 {
        self.layout.member(id).grpc
    }

    /// Data directory of one node.
    pub fn data_of(&self, id: u64) -> PathBuf {
        self.layout.data_of(self.layout.member(id))
    }

    /// The ids of the nodes, from 1.
    pub fn ids(&self) -> Vec<u64> {
        self.layout.members.iter().map(|member| member.id).collect()
    }

    /// Process ids of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.ids().into_iter().filter_map(|id| self.pid(id)).collect()
    }

    /// Process id of one node. `None` if it does not run as a process.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.children.pid(id)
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
    /// The process cannot be started.
    pub fn start(&mut self, id: u64) -> Result<(), Failure> {
        self.children.start(&self.layout, self.layout.member(id))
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
        let data = Some(self.data_of(id));
        let cluster_key = self.layout.key_file();
        let insecure_dev = Some(cluster_key.is_none());
        let flags = Flags { node_id: Some(id), data, cluster_key, insecure_dev, ..Flags::default() };
        Ok(NodeConfig::load(&ConfigSources { file: Some(self.layout.file()), flags, ..ConfigSources::default() })?)
    }

    /// Resolves when every partition has a leader.
    ///
    /// # Errors
    /// A node ends, or the cluster is not ready within 2 minutes.
    pub async fn until_ready(&mut self) -> Result<(), Failure> {
        let running = AtomicUsize::new(self.pids().len() + usize::from(self.embedded.is_some()));
        tokio::select! {
            ready = wait::until_ready(&self.layout, &running) => ready,
            node_exit = self.children.next_exit() => Err(Failure::start(node_exit.describe(&self.layout))),
            () = tokio::time::sleep(READY_TIMEOUT) => {
                Err(Failure::start(format!("the cluster was not ready within {READY_TIMEOUT:?}")))
            }
        }
    }

    /// Resolves when a node process ends. Returns the reason as an error.
    pub async fn node_failure(&mut self) -> Failure {
        let node_exit = self.children.next_exit().await;
        Failure::refused(node_exit.describe(&self.layout))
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

    /// Kills one node like `kill -9`, and waits until it has ended. Returns how it ended, as text.
    ///
    /// # Errors
    /// Another node ended.
    pub async fn kill(&mut self, id: u64) -> Result<String, Failure> {
        self.children.kill_one(id);
        let node_exit = self.children.next_exit().await;
        if node_exit.id == id { Ok(node_exit.reason()) } else { Err(self.unexpected_exit(&node_exit)) }
    }

    /// Sends SIGTERM to one node, and waits until it has ended.
    ///
    /// # Errors
    /// The node ends with another exit code than 0 or not in time, or another node ends.
    pub async fn terminate(&mut self, id: u64) -> Result<(), Failure> {
        self.children.terminate_one(id);
        match timeout(TERMINATE_TIMEOUT, self.children.next_exit()).await {
            Ok(node_exit) if node_exit.id == id && node_exit.is_clean() => Ok(()),
            Ok(node_exit) => Err(self.unexpected_exit(&node_exit)),
            Err(_) => Err(Failure::refused(format!("node {id} did not end within {TERMINATE_TIMEOUT:?}"))),
        }
    }

    fn unexpected_exit(&self, node_exit: &NodeExit) -> Failure {
        Failure::refused(node_exit.describe(&self.layout))
    }

    /// Connects a client to all nodes, through the client proxies if there are any. `in_flight_bytes` limits
    /// the size of its appends in flight.
    ///
    /// # Errors
    /// No node can be reached.
    pub async fn client(&self, in_flight_bytes: usize) -> Result<Client, Failure> {
        let proxied = |member: &Member| self.client_ports.get(&member.id).map(|port| format!("127.0.0.1:{port}"));
        let endpoints = self.layout.members.iter().map(|member| proxied(member).unwrap_or_else(|| member.grpc()));
        let mut builder = Client::builder().endpoints(endpoints).timeout(REQUEST_TIMEOUT);
        if let Some(credentials) = self.layout.credentials() {
            builder = builder.credentials(credentials);
        }
        Ok(builder.in_flight_bytes(in_flight_bytes).connect().await?)
    }

    /// Creates a client for the HTTP API of all nodes.
    ///
    /// # Errors
    /// The cluster key is invalid.
    pub fn http_client(&self) -> Result<HttpClient, Failure> {
        self.layout.http_client(self.layout.credentials().as_ref())
    }

    /// HTTP addresses of all nodes, in the order of their ids.
    pub fn http(&self) -> Vec<String> {
        self.layout.members.iter().map(Member::http).collect()
    }

    /// Creates a client for the admin API of all nodes.
    ///
    /// # Errors
    /// An address is invalid.
    pub fn admin(&self) -> Result<Admin, Failure> {
        self.layout.admin(Duration::from_secs(30))
    }

    /// Admin address of one node.
    pub fn admin_of(&self, id: u64) -> String {
        self.layout.member(id).admin()
    }

    /// gRPC address of one node itself, not of a proxy.
    pub fn grpc_of(&self, id: u64) -> String {
        self.layout.member(id).grpc()
    }

    /// Stops all nodes and removes the data directory, unless [`DataArgs::keep`] is set.
    pub async fn stop(mut self) {
        // The embedded node first: without the others its shutdown would wait for its deadline.
        self.stop_embedded().await;
        self.children.kill().await;
        if self.keep {
            let dir: PathBuf = self.dir.path().to_owned();
            eprintln!("the data is in {}", dir.display());
        }
    }
}
