//! The temporary cluster of the library, with the settings, the topic and the assertions of these tests.
use super::{AssertExit as _, AssertNode, CORDUROY, NodeProcess, SHOP, TEST_TIMEOUT, free_ports, isolated_command};
use corduroy::cluster::{self, DataArgs};
use corduroy_client::{Admin, Client, ClusterStatus, Error};
use corduroy_tls::ClusterKey;
use std::{
    fmt::Write as _,
    ops::{Deref, DerefMut},
    path::Path,
    process::Output,
    time::Duration,
};
use tokio::time::Instant;

/// Topic that the tests append to.
pub const TOPIC: &str = "order";
/// Number of partitions of `order`, `payment`, `stock`, `voucher` and `account`. More than the default of one, so that
/// tests cover several.
pub const SHOP_PARTITIONS: u32 = 4;

/// Time limit for a client's call, including its retries. Longer than an election on a busy machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A cluster of real processes. Node ids start at 1: node `i` is `nodes[i - 1]`, also if it joined later.
pub struct Cluster(cluster::Cluster);

impl Deref for Cluster {
    type Target = cluster::Cluster;

    fn deref(&self) -> &cluster::Cluster {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut cluster::Cluster {
        &mut self.0
    }
}

impl Cluster {
    /// Starts three nodes without services, and waits until each is ready.
    pub fn start() -> Self {
        let mut cluster = Self::configured();
        cluster.start_all();
        cluster
    }

    /// Configures three nodes without services, and starts none.
    ///
    /// WAL segments are small, so that every run fills several.
    pub fn configured() -> Self {
        Self::without_services(CORDUROY)
    }

    /// As [`Cluster::configured`], with any program.
    pub fn without_services(program: &str) -> Self {
        let none: Option<&[&str]> = Some(&["none"]);
        Self::of_program(
            program,
            &[none; 3],
            "[limits]\nrecord = \"64KiB\"\nbatch = \"256KiB\"\nin_flight = \"1MiB\"\nsegment = \"1MiB\"\nhot_tail = \"64KiB\"\n",
        )
    }

    /// Configures one node of the shop per element of `services`, with these services (`None`: all), and starts none. `lines` are
    /// added to the configuration file. Services without a table there get [`SHOP_PARTITIONS`].
    pub fn of(services: &[Option<&[&str]>], lines: &str) -> Self {
        let mut lines = lines.to_owned();
        for service in ["order", "payment", "stock", "voucher", "account"] {
            let table = format!("[{service}]\n");
            if !lines.contains(&table) {
                lines.push_str(&format!("\n{table}partitions = {SHOP_PARTITIONS}\n"));
            }
        }
        Self::of_program(SHOP, services, &lines)
    }

    /// As [`Cluster::of`], for any program.
    pub fn of_program(program: &str, services: &[Option<&[&str]>], lines: &str) -> Self {
        let mut cluster = cluster::Cluster::prepare_with(&DataArgs::default(), services, lines).unwrap();
        cluster.use_program(program);
        cluster.nodes.iter_mut().for_each(|node| node.is_standalone = true);
        Cluster(cluster)
    }

    /// Gives the nodes a cluster key, and the clients its credentials. No node may be running.
    pub fn secure(&mut self) -> ClusterKey {
        self.use_new_key().unwrap()
    }

    /// Starts another node without services, which joins the cluster, and waits until it is ready.
    pub fn join(&mut self) -> &mut NodeProcess {
        let node = self.0.join(free_ports()).unwrap();
        node.wait_ready();
        node
    }

    /// Starts the nodes that are not running, and waits until all are ready.
    pub fn start_all(&mut self) {
        self.nodes.iter_mut().filter(|node| !node.is_running()).for_each(NodeProcess::start);
        self.nodes.iter_mut().for_each(NodeProcess::wait_ready);
    }

    /// Kills all nodes with SIGKILL. They are frozen first. Otherwise the later ones would notice the first death, and their votes
    /// would take to the disk what they had only in memory.
    pub fn kill_all(&mut self) {
        for node in &self.nodes {
            assert!(node.pause(), "node {} exited before it was killed", node.id);
        }
        self.nodes.iter_mut().for_each(AssertNode::kill);
    }

    /// Kills a node, calls `work` with the directory of its views, restarts the node, and waits until all are ready.
    pub fn with_node_down(&mut self, id: u64, work: impl FnOnce(&Path)) {
        self.node(id).kill();
        work(&self.node(id).data.join("views"));
        self.start_all();
    }

    /// As [`Cluster::with_node_down`], after a clean shutdown, which flushes the views.
    pub fn with_node_stopped(&mut self, id: u64, work: impl FnOnce(&Path)) {
        self.node(id).terminate();
        self.node(id).wait().assert(0, &[]);
        work(&self.node(id).data.join("views"));
        self.start_all();
    }

    /// The node with this id.
    pub fn node(&mut self, id: u64) -> &mut NodeProcess {
        self.node_mut(id)
    }

    /// Creates a client with its own connections and its own cache of leaders.
    pub async fn client(&self) -> Client {
        self.client_with_timeout(CALL_TIMEOUT).await
    }

    /// Like [`Cluster::client`], with another time limit for each call, including its retries.
    pub async fn client_with_timeout(&self, timeout: Duration) -> Client {
        let builder = self.client_builder().timeout(timeout);
        builder.connect().await.unwrap_or_else(|error| panic!("cannot connect a client: {error}\n{}", self.logs()))
    }

    /// Creates a client for the admin API.
    pub fn admin(&self) -> Admin {
        self.admin_with_timeout(CALL_TIMEOUT).unwrap()
    }

    /// Runs a command of the program of node 1, in the directory of the cluster and with its key. Spaces separate the arguments.
    pub fn run(&self, arguments: &str) -> Output {
        let first = &self.nodes[0];
        let admin = Vec::from_iter(self.nodes.iter().map(NodeProcess::admin));

        let mut command = isolated_command(first.program.as_ref().unwrap());
        command.args(arguments.split(' ')).current_dir(self.dir());
        command.envs(first.cluster_key.iter().map(|file| ("CORDUROY_CLUSTER_KEY", file)));
        command.env("CORDUROY_ADMIN", admin.join(","));
        command.env("CORDUROY_GRPC", self.grpc().join(","));
        command.env("CORDUROY_HTTP", self.http().join(","));
        tokio::task::block_in_place(|| command.output()).unwrap()
    }

    /// Creates [`TOPIC`] with three replicas per partition, and waits until every partition has a leader.
    pub async fn create_topic(&self, partitions: u32) {
        let created = self.admin().create_topic(TOPIC, partitions, Some(3)).await;
        created.unwrap_or_else(|error| panic!("cannot create the topic: {error}\n{}", self.logs()));
        self.leaders(partitions).await;
    }

    /// Waits until every partition of [`TOPIC`] has a leader. Returns their node ids, by partition.
    pub async fn leaders(&self, partitions: u32) -> Vec<u64> {
        self.leaders_if(partitions, |_| true).await
    }

    /// Like [`Cluster::leaders`], but also waits until node `gone` leads no partition.
    pub async fn leaders_without(&self, partitions: u32, gone: u64) -> Vec<u64> {
        self.leaders_if(partitions, |leaders| !leaders.contains(&gone)).await
    }

    async fn leaders_if(&self, partitions: u32, wanted: impl Fn(&[u64]) -> bool) -> Vec<u64> {
        self.wait_until(&format!("leaders of {partitions} partitions"), async || {
            let status = self.admin().cluster().await.map_err(|error| error.to_string())?;
            let seen = topic_leaders(&status, TOPIC);
            let leaders: Option<Vec<u64>> = seen.iter().copied().collect();
            let leaders = leaders.filter(|leaders| leaders.len() == partitions as usize && wanted(leaders));
            leaders.ok_or_else(|| format!("{seen:?}"))
        })
        .await
    }

    /// Calls `answer` every 25 ms until it returns `Ok`, and returns its value.
    ///
    /// # Panics
    /// After [`TEST_TIMEOUT`], with `what`, the last error and the logs of the nodes.
    pub async fn wait_until<T>(&self, what: &str, mut answer: impl AsyncFnMut() -> Result<T, String>) -> T {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            match answer().await {
                Ok(value) => return value,
                Err(seen) => assert!(Instant::now() < deadline, "waited for {what}, saw {seen}\n{}", self.logs()),
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }

    /// End offset of every replica of [`TOPIC`] on the running nodes: (node, partition, end offset).
    pub async fn end_offsets(&self) -> Result<Vec<(u64, u32, u64)>, Error> {
        let admin = self.admin();
        let mut ends = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let status = admin.node_status(&node.admin()).await?;
            let of_topic = status.partitions.iter().filter(|partition| partition.topic == TOPIC);
            ends.extend(of_topic.map(|partition| (node.id, partition.partition, partition.end_offset)));
        }
        Ok(ends)
    }

    /// Sends SIGTERM to all running nodes, and asserts that each exits with code 0.
    pub fn shut_down(&mut self) {
        self.nodes.iter().filter(|node| node.is_running()).for_each(NodeProcess::terminate);
        for node in self.nodes.iter_mut().filter(|node| node.is_running()) {
            let exit = node.wait();
            exit.assert(0, &[]);
            assert!(!exit.log.contains("a service has stopped"), "{}", exit.log);
        }
    }

    /// The last lines of every node's log, for panic messages.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            // Writing to a String does not fail.
            let _ = writeln!(text, "--- node {}, last lines of its log:\n{}", node.id, node.log_tail());
        }
        text
    }
}

/// Leaders of the partitions of a topic, by partition.
pub fn topic_leaders(status: &ClusterStatus, topic: &str) -> Vec<Option<u64>> {
    let mut found: Vec<_> = status.partitions.iter().filter(|partition| partition.topic == topic).collect();
    found.sort_by_key(|partition| partition.partition);
    found.into_iter().map(|partition| partition.leader).collect()
}
