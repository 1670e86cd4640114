//! A cluster of simulated nodes, for tests of code that uses the log.
mod backup;

pub use backup::{RestoredCluster, SimBackup};

use super::{Sim, lock};
use crate::world::{TaskError, TaskHandle};
use crate::{
    address::NodeAddress,
    config::{Config, JoinedNode},
    error::{LogError, OpenError},
    id::{ClusterId, NodeId},
    join::{JoinError, JoinRequest, join},
    log::Log,
    topic::Topic,
    world,
};
use corduroy_proto::{Ack, NewRecord, NewTopic};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Virtual time after which a [`SimCluster`] stops waiting and panics.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a wait checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const CLUSTER: ClusterId = ClusterId([9; 16]);
const DIR: &str = "/data";

/// A cluster that begins with nodes 1 to n, each with a log on its own simulated machine. Clones refer to the same
/// cluster.
///
/// Methods take and return the numbers of machines. The first nodes have the same numbers. A node that joins later gets
/// its id from the cluster: see [`SimCluster::node_on`].
///
/// Call methods that start, stop or wait from the test, inside [`Sim::run`], and not from a task of a node.
///
/// # Example
/// A service that appends to the log survives the crash of the leader it used:
/// ```
/// use corduroy_log::{Consistency, NewRecord, NewTopic, testing::{SimCluster, Sim}};
///
/// let sim = Sim::seed(7);
/// sim.run(async {
///     let cluster = SimCluster::new(&sim, 3);
///     cluster.start().await;
///     cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
///
///     let first = cluster.append("order", 0, vec![NewRecord::new("before")]).await.unwrap();
///     let leader = cluster.await_leader("order", 0).await;
///     cluster.power_cut(leader);
///     let second = cluster.append("order", 0, vec![NewRecord::new("after")]).await.unwrap();
///     assert_eq!((first.first_offset, second.first_offset), (0, 1));
///
///     cluster.restart(leader).await.unwrap();
///     cluster.ready().await;
///     let read = cluster.on(leader, async |log| {
///         log.partition("order", 0)?.read(0, 1 << 20, 100, Consistency::Linearizable).await
///     });
///     assert_eq!(read.await.expect("the node lives").unwrap().records.len(), 2);
/// });
/// ```
#[derive(Clone)]
pub struct SimCluster {
    inner: Arc<Inner>,
}

type Adjustment = Arc<dyn Fn(&mut Config) + Send + Sync>;

struct Inner {
    sim: Sim,
    id: ClusterId,
    /// The data directory on each machine.
    dir: &'static str,
    addresses: Vec<NodeAddress>,
    adjust: Adjustment,
    /// By machine.
    logs: Mutex<BTreeMap<NodeId, Log>>,
    /// The nodes that have joined the running cluster, by machine.
    joined: Mutex<BTreeMap<NodeId, JoinedNode>>,
}

impl fmt::Debug for SimCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimCluster").field("nodes", &self.nodes()).finish_non_exhaustive()
    }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum SimStartError {
    /// The log did not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node could not join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The node died while it joined the cluster or opened its log.
    #[error("the node died while it joined the cluster or opened its log")]
    Died,
}

impl SimCluster {
    /// A cluster with default limits and timing. No node runs yet.
    pub fn new(sim: &Sim, nodes: u64) -> Self {
        Self::with_config(sim, nodes, |_| {})
    }

    /// A cluster with other settings. `adjust` is called with the default configuration at each start of a node, and
    /// before a node joins. It should not change `node`, `joined` and the ids in `nodes`.
    pub fn with_config(sim: &Sim, nodes: u64, adjust: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        let addresses = (1..=nodes).map(|id| NodeAddress::new(id, address(id))).collect();
        let logs = Mutex::default();
        let joined = Mutex::default();
        let inner =
            Inner { sim: sim.clone(), id: CLUSTER, dir: DIR, addresses, adjust: Arc::new(adjust), logs, joined };
        SimCluster { inner: Arc::new(inner) }
    }

    /// The simulation in which the cluster runs.
    pub fn sim(&self) -> &Sim {
        &self.inner.sim
    }

    /// The machines of all nodes, running or not: the first ones and those that have joined.
    pub fn nodes(&self) -> Vec<NodeId> {
        let joined: Vec<NodeId> = lock(&self.inner.joined).keys().copied().collect();
        let machines: BTreeSet<NodeId> = self.inner.addresses.iter().map(|node| node.id).chain(joined).collect();
        machines.into_iter().collect()
    }

    /// The id of the node on a machine.
    pub fn node_on(&self, machine: NodeId) -> NodeId {
        lock(&self.inner.joined).get(&machine).map_or(machine, |node| node.id)
    }

    /// Starts every stopped node, and waits until all are ready for traffic.
    ///
    /// # Panics
    /// When a node does not start, or is not ready within a virtual minute.
    pub async fn start(&self) {
        for node in self.nodes() {
            if self.log(node).is_none()
                && let Err(error) = self.restart(node).await
            {
                panic!("seed {}: node {node} did not start: {error}", self.sim().initial_seed());
            }
        }
        self.ready().await;
    }

    /// Starts a node on its existing disk, killing it first if it runs. Returns when its log is open; the node may not
    /// be ready yet: see [`SimCluster::ready`].
    pub async fn restart(&self, node: NodeId) -> Result<Log, SimStartError> {
        let sim = self.sim();
        let started = lock(&self.inner.logs).remove(&node).is_some();
        let env = if started || !sim.is_alive(node) { sim.restart(node) } else { sim.env(node) };
        let joined = lock(&self.inner.joined).get(&node).cloned();
        let config = match joined {
            Some(joined) => self.joined_config(node, joined),
            None => self.adjusted(Config::new(DIR, CLUSTER, node, self.inner.addresses.clone())),
        };
        sim.universe().life(node).set_identity(config.node);
        let opened = sim.spawn_on(node, Log::open(config, env)).await;
        let log = opened.map_err(|_| SimStartError::Died)??;
        lock(&self.inner.logs).insert(node, log.clone());
        Ok(log)
    }

    /// Adds a node: the one on this machine joins through the running ones, and is then started, as by
    /// [`SimCluster::restart`]. Kills the node that runs there. Waits until the cluster decides. Returns the id of the
    /// new node, which is the same one again if it has joined before.
    ///
    /// The address is that of the machine. So after [`SimCluster::wipe`] a machine replaces its old node.
    ///
    /// # Example
    /// ```
    /// use corduroy_log::testing::{Sim, SimCluster};
    ///
    /// let sim = Sim::seed(7);
    /// sim.run(async {
    ///     let cluster = SimCluster::new(&sim, 1);
    ///     cluster.start().await;
    ///     assert_eq!(cluster.join(2).await.unwrap(), 2);
    /// });
    /// ```
    pub async fn join(&self, machine: NodeId) -> Result<NodeId, SimStartError> {
        let contacts = self.running().into_iter().filter(|other| *other != machine).map(address).collect();
        self.forget(machine);
        let env = self.sim().restart(machine);
        self.sim().universe().life(machine).set_identity(0);
        let unknown = JoinedNode { id: 0, incarnation: [0; 16], nodes: Vec::new() };
        let Config { dir, cluster, mut nodes, listen, zone, services, .. } = self.joined_config(machine, unknown);
        let address = nodes.remove(0);
        let request = JoinRequest { dir, cluster, contacts, address, listen, zone, services };
        let joining = self.sim().spawn_on(machine, async move { join(request, &env, |_| {}).await });
        let node = joining.await.map_err(|_| SimStartError::Died)??;
        let id = node.id;
        lock(&self.inner.joined).insert(machine, node);
        self.restart(machine).await?;
        Ok(id)
    }

    fn joined_config(&self, machine: NodeId, node: JoinedNode) -> Config {
        self.adjusted(Config::joined(self.inner.dir, self.inner.id, node, NodeAddress::new(0, address(machine))))
    }

    fn adjusted(&self, mut config: Config) -> Config {
        (self.inner.adjust)(&mut config);
        config
    }

    /// [`Sim::wipe`]: the node dies, and its machine gets an empty disk. Then let it join again. If it is restarted
    /// instead, the others refuse it, because it has lost its data.
    pub fn wipe(&self, machine: NodeId) {
        self.forget(machine);
        self.sim().wipe(machine);
    }

    /// [`Sim::kill`]: the process dies, and all written data stays.
    pub fn kill(&self, node: NodeId) {
        self.forget(node);
        self.sim().kill(node);
    }

    /// [`Sim::power_cut`]: data that was not synced may be lost.
    pub fn power_cut(&self, node: NodeId) {
        self.forget(node);
        self.sim().power_cut(node);
    }

    /// [`Sim::pause`]: suspends the process until [`SimCluster::resume`].
    pub fn pause(&self, node: NodeId) {
        self.sim().pause(node);
    }

    /// [`Sim::resume`]: continues a paused process.
    pub fn resume(&self, node: NodeId) {
        self.sim().resume(node);
    }

    /// Drops the handle outside of the lock, because its destructor may run other code.
    fn forget(&self, node: NodeId) {
        let log = lock(&self.inner.logs).remove(&node);
        drop(log);
    }

    /// The log of a running node. `None` if it was not started, was killed, or has halted ([`Sim::halted`] says why).
    pub fn log(&self, node: NodeId) -> Option<Log> {
        if !self.sim().is_alive(node) {
            return None;
        }
        lock(&self.inner.logs).get(&node).cloned()
    }

    /// The running nodes.
    pub fn running(&self) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|node| self.log(*node).is_some()).collect()
    }

    /// The node that considers itself leader of a partition; of two, the one with the higher term. After a crash or a
    /// cut there may be none, or, until its lease expires, one that the others no longer follow.
    pub fn leader(&self, topic: &str, partition: u32) -> Option<NodeId> {
        let leads = |node: NodeId| {
            let log = self.log(node)?;
            let info = log.partition(topic, partition).ok()?.info();
            (info.leader == Some(log.node())).then_some((info.term, node))
        };
        self.nodes().into_iter().filter_map(leads).max().map(|(_, node)| node)
    }

    /// Waits until the partition has a leader.
    ///
    /// # Panics
    /// When there is none within a virtual minute.
    pub async fn await_leader(&self, topic: &str, partition: u32) -> NodeId {
        self.wait(&format!("a leader of {topic}/{partition}"), || self.leader(topic, partition)).await
    }

    /// Waits until every running node is ready for traffic.
    ///
    /// # Panics
    /// When that takes more than a virtual minute. The message names the failed check.
    pub async fn ready(&self) {
        let unready = || {
            let of = |node| self.log(node).map(|log| log.readiness()).unwrap_or_default().into_iter();
            let checks = self.running().into_iter().flat_map(|node| of(node).map(move |check| (node, check)));
            checks.filter(|(_, check)| !check.ok).map(|(node, check)| format!("{check:?} on node {node}")).next()
        };
        let deadline = self.sim().elapsed() + TIMEOUT;
        while let Some(unready) = unready() {
            assert!(self.sim().elapsed() < deadline, "seed {}: not ready: {unready}", self.sim().initial_seed());
            self.sim().sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> T {
        let deadline = self.sim().elapsed() + TIMEOUT;
        loop {
            if let Some(found) = look() {
                return found;
            }
            assert!(
                self.sim().elapsed() < deadline,
                "seed {}: waited {TIMEOUT:?} for {what}",
                self.sim().initial_seed()
            );
            self.sim().sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a task with the log of a node, on that node. Resolves to [`TaskError::Cancelled`] if the node dies or does
    /// not run.
    pub fn on<T, F>(&self, node: NodeId, work: impl FnOnce(Log) -> F) -> TaskHandle<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        match self.log(node) {
            Some(log) => self.sim().spawn_on(node, work(log)),
            None => TaskHandle::cancelled(),
        }
    }

    /// Creates a topic through any running node, and waits until each of its partitions has a leader.
    pub async fn create_topic(&self, new: NewTopic) -> Result<Topic, LogError> {
        let stopped = || LogError::Unavailable("no node runs".into());
        let node = self.running().first().copied().ok_or_else(stopped)?;
        let created = self.on(node, async |log: Log| log.create_topic(new).await).await;
        let topic = created.unwrap_or_else(|_| Err(died(node)))?;
        for partition in 0..topic.partitions.len() as u32 {
            self.await_leader(&topic.name, partition).await;
        }
        Ok(topic)
    }

    /// Appends through the leader. Retries for up to a virtual minute when there is no leader, another one, or a busy
    /// one. Does not retry after an unknown outcome, because the records may have been appended.
    pub async fn append(&self, topic: &str, partition: u32, records: Vec<NewRecord>) -> Result<Ack, LogError> {
        let deadline = self.sim().elapsed() + TIMEOUT;
        loop {
            let leader = self.await_leader(topic, partition).await;
            let name = topic.to_owned();
            let records = records.clone();
            let appended =
                self.on(leader, async move |log: Log| log.partition(&name, partition)?.append(records).await);
            match appended.await {
                Ok(Err(LogError::NotLeader { .. } | LogError::Busy { .. } | LogError::Unavailable(_)))
                    if self.sim().elapsed() < deadline =>
                {
                    world::sleep(POLL_INTERVAL).await;
                }
                Ok(outcome) => return outcome,
                Err(TaskError::Cancelled) => return Err(died(leader)),
                Err(TaskError::Panicked(message)) => panic!("seed {}: {message}", self.sim().initial_seed()),
            }
        }
    }
}

/// The address of a machine.
fn address(machine: NodeId) -> String {
    format!("node-{machine}")
}

fn died(node: NodeId) -> LogError {
    LogError::UnknownOutcome(format!("node {node} died before it answered"))
}
