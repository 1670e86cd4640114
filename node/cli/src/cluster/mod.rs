//! A temporary cluster of local processes, for benchmarks, tests and `corduroy demo`. Its data is removed at the end.
//!
//! - [`mesh`] and [`proxy`]: the network between the nodes, which can be cut.
//! - [`elections`]: the time until partitions have a new leader.
//! - [`gap`] and [`latencies`]: how long clients wait.
//! - [`idle`]: waits until the services have processed all events.
pub mod elections;
pub mod gap;
pub mod idle;
pub mod latencies;
pub mod mesh;
pub mod proxy;

use crate::{
    exit::Failure,
    http::HttpClient,
    up::{
        child::{Children, NodeExit},
        layout::{Layout, Member},
        wait,
    },
};
use corduroy_client::{Admin, Client};
use corduroy_log::RealLog;
use corduroy_node::{
    config::{Flags, NodeConfig, Sources},
    node::{Node, NodeServices},
    os,
};
use corduroy_shop::ShopConfig;
use mesh::Mesh;
use std::{path::PathBuf, sync::atomic::AtomicUsize, time::Duration};
use tempfile::TempDir;
use tokio::time::timeout;

/// Timeout of one request, retries included. Longer than any failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for an embedded node with a large state to write its last checkpoints.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(1800);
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
    mesh: Option<Mesh>,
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
        let dir = tempfile::Builder::new().prefix("corduroy-bench-").disable_cleanup(*keep).tempdir_in(data);
        let dir = dir.map_err(inside)?;
        let layout = Layout::temporary(dir.path().to_owned(), nodes, services, *secure)?;
        Ok(Cluster { layout, children: Children::default(), embedded: None, mesh: None, dir, keep: *keep })
    }

    /// Starts this program as nodes from now on, instead of the one that runs. Its arguments are the configuration
    /// file, the id and the data directory of a node, as in `examples/loyalty`.
    pub fn use_program(&mut self, program: impl Into<PathBuf>) {
        self.layout.program = Some(program.into());
    }

    /// Puts proxies between the nodes, and with `with_clients` also between clients and nodes. No node may be running.
    ///
    /// # Errors
    /// As [`Mesh::start`].
    pub async fn add_proxies(&mut self, with_clients: bool) -> Result<(), Failure> {
        self.mesh = Some(Mesh::start(&mut self.layout, with_clients).await?);
        Ok(())
    }

    /// The network between the nodes.
    ///
    /// # Panics
    /// Without [`Cluster::add_proxies`].
    pub fn mesh(&self) -> &Mesh {
        self.mesh.as_ref().expect("`add_proxies` was called before the nodes started")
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
    pub async fn embed(&mut self, id: u64) -> Result<RealLog, Failure> {
        let node = Node::builder().config(self.config_of(id)?.0).start().await?;
        let log = node.log();
        self.embedded = Some(node);
        Ok(log)
    }

    /// Starts one node inside this process, with the services of the demo shop. Idempotency keys are kept for `keep`.
    ///
    /// # Errors
    /// The node cannot start.
    pub async fn embed_shop(&mut self, id: u64, keep: Duration) -> Result<NodeServices, Failure> {
        let (mut config, shop) = self.config_of(id)?;
        (config.services.keep.client_keys, config.services.keep.gateway_keys) = (keep, keep);
        // This process continues after the shutdown. If the shutdown timed out, its data directory would stay locked.
        config.shutdown_timeout = CHECKPOINT_TIMEOUT;
        let builder = corduroy_shop::with_services(Node::builder(), &shop);
        let node = builder.config(config).start().await?;
        let services = node.services();
        self.embedded = Some(node);
        Ok(services)
    }

    /// Shuts down the node inside this process, if there is one. Afterwards it can be started as a process.
    pub async fn stop_embedded(&mut self) {
        if let Some(node) = self.embedded.take() {
            node.shutdown().await;
        }
    }

    fn config_of(&self, id: u64) -> Result<(NodeConfig, ShopConfig), Failure> {
        os::raise_file_limit().map_err(Failure::start)?;
        let (data, cluster_key) = (Some(self.data_of(id)), self.layout.key_file());
        let insecure_dev = Some(cluster_key.is_none());
        let flags = Flags { node_id: Some(id), data, cluster_key, insecure_dev, ..Flags::default() };
        Ok(corduroy_shop::config::load(&Sources { file: Some(self.layout.file()), flags, ..Sources::default() })?)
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
        let proxied = |member: &Member| self.mesh.as_ref().and_then(|mesh| mesh.grpc_of(member.id));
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
