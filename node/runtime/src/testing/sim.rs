//! Simulates a cluster with services, reproducibly from one seed. Only the gRPC and HTTP ports of the nodes are
//! missing.
use crate::{
    config::{ServiceConfig, StateLimits},
    engine::{
        calls::{CommandAnswer, CommandError, CommandOptions, Services},
        projection::{self, Projection, ProjectionError},
        registry::Registry,
    },
    groups::Groups,
    service::{CommandId, Contract},
};
use corduroy_log::{
    Config, Consistency, Log, LogError, NodeId,
    backup::{Location, PointQuery, RestoreSource},
    testing::{RestoredCluster, Sim as World, SimCluster, SimStartError},
    world::TaskError,
};
use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    mem::replace,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Time limit of every wait, in virtual time.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two checks of a condition, and between two attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A partition of a service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServicePartitionId {
    /// Name of the service.
    pub service: &'static str,
    /// Number of the partition, from 0.
    pub partition: u32,
}

/// Prints no field names, because one message lists all partitions of the cluster.
impl fmt::Debug for ServicePartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&(self.service, self.partition), f)
    }
}

/// How far a replica has applied its log, and the state that it has.
#[derive(PartialEq)]
struct ReplicaHash {
    node: NodeId,
    /// The applied offset.
    end: u64,
    hash: u64,
    state_version: u32,
}

/// Prints no field names, because one message lists all replicas of the cluster.
impl fmt::Debug for ReplicaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&(self.node, self.end, self.hash, self.state_version), f)
    }
}

/// Bytes of changed state after which a checkpoint writes a new table (its file of aggregates). It is this small so that every run
/// tests tables.
const CHANGES: u64 = 1 << 10;

/// The services of each node, by its id.
type Registries = Arc<Mutex<BTreeMap<NodeId, Registry>>>;

/// Adds the services of one build to an empty registry.
type Build = Arc<dyn Fn(Registry) -> Registry + Send + Sync>;

/// A simulated cluster that begins with nodes 1 to n, with services. Clones refer to the same cluster. Methods take and
/// return the numbers of machines, as those of [`SimCluster`] do.
///
/// ```
/// # use corduroy_runtime::{service::*, testing::ServiceSim};
/// # struct Counter;
/// # contract!(Counter { name: "counter", command: u64, event: u64, state: u64 });
/// # impl Aggregate for Counter {
/// #     fn decide(&self, _: &u64, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> { Ok(cx.emit(amount)) }
/// #     fn evolve(sum: &mut u64, amount: &u64) { *sum += amount }
/// # }
/// ServiceSim::seed(7).run(async |sim| {
///     let cluster = sim.cluster(3, |node| node.service(Counter)).await;
///     assert_eq!(cluster.command::<Counter>("a", &2).await.unwrap().value, 2);
///
///     // Acknowledged commands survive the loss of the leader.
///     cluster.kill(cluster.leader::<Counter>("a").await);
///     assert_eq!(cluster.command::<Counter>("a", &3).await.unwrap().value, 5);
/// });
/// ```
#[derive(Clone)]
pub struct SimServices {
    cluster: SimCluster,
    registries: Registries,
    /// The nodes that have got another build, by id.
    builds: Arc<Mutex<BTreeMap<NodeId, Build>>>,
    /// The next command id.
    ids: Arc<AtomicU64>,
}

impl fmt::Debug for SimServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimServices").field(&self.cluster).finish()
    }
}

/// A simulated world: machines, disks, network and clocks. The same seed gives the same run.
#[derive(Clone, Debug)]
pub struct ServiceSim(World);

impl ServiceSim {
    /// Creates the world of a seed.
    pub fn seed(seed: u64) -> Self {
        ServiceSim(World::seed(seed))
    }

    /// Runs a test in this world, in virtual time.
    pub fn run<T>(&self, test: impl AsyncFnOnce(&ServiceSim) -> T) -> T {
        self.0.run(test(self))
    }

    /// The world of the log, to inject faults into machines, disks and network.
    pub fn world(&self) -> &World {
        &self.0
    }

    /// Starts a cluster and waits until it is ready. `services` adds the services of each node to an empty registry.
    ///
    /// # Panics
    /// The services are [invalid](Registry::install), or the cluster is not ready within a virtual minute.
    pub async fn cluster(
        &self,
        nodes: u64,
        services: impl Fn(Registry) -> Registry + Send + Sync + 'static,
    ) -> SimServices {
        self.cluster_with(nodes, services, |_| {}).await
    }

    /// As [`ServiceSim::cluster`]. `adjust` changes the default configuration of each node.
    ///
    /// # Panics
    /// As [`ServiceSim::cluster`].
    pub async fn cluster_with(
        &self,
        nodes: u64,
        services: impl Fn(Registry) -> Registry + Send + Sync + 'static,
        adjust: impl Fn(&mut Config) + Send + Sync + 'static,
    ) -> SimServices {
        let cluster = self.stopped_cluster(nodes, Arc::new(services), adjust);
        cluster.start_all().await;
        cluster
    }

    /// As [`ServiceSim::cluster`], with the data of a real backup: a directory, or a [`PointQuery`] for one with a key. The clocks begin at its time, and its pending timers and effects run. All of it is in memory,
    /// once for each node. Returns when the partitions have their replicas.
    ///
    /// # Panics
    /// The backup cannot be restored, a node halts, or a service stops.
    pub async fn cluster_from_backup(
        &self,
        backup: impl Into<PointQuery>,
        nodes: u64,
        services: impl Fn(Registry) -> Registry + Send + Sync + 'static,
    ) -> SimServices {
        let mut point = backup.into();
        let Location::Directory(backup) =
            replace(&mut point.repository.location, Location::Directory(SimCluster::BACKUP_DIR.into()))
        else {
            panic!("a simulation cannot read a bucket: copy its objects into a directory");
        };
        let fail = |error: &dyn fmt::Display| -> ! { panic!("cannot restore {}: {error}", backup.display()) };

        let empty = self.stopped_cluster(1, Arc::new(services), |_| {});
        empty.cluster.import_backup(1, &backup).unwrap_or_else(|error| fail(&error));
        let restored = empty.cluster.restore(1, RestoreSource::Backup(point), &[]).await;
        let RestoredCluster { cluster: logs, summary } = restored.unwrap_or_else(|error| fail(&error));

        // Set the clocks forward to the time of the backup.
        let offset = summary.point.map_or(0, |point| point.time.0) as i64 - self.0.env(1).clock.now().0 as i64;
        (1..=nodes).for_each(|machine| self.0.set_clock_offset(machine, offset.max(0)));

        let cluster = empty.start_restored(logs).await;
        let check_halts = || {
            if let Some(halt) = (1..=nodes).find_map(|node| self.0.halted(node)) {
                fail(&halt)
            }
            if let Some(why) = (1..=nodes).find_map(|node| self.0.stopped_service(node)) {
                fail(&why)
            }
        };
        check_halts();

        for machine in 2..=nodes {
            cluster.join(machine).await.unwrap_or_else(|error| fail(&error));
        }
        cluster.ready().await;

        let deadline = self.0.elapsed() + 10 * TIMEOUT;
        while (1..=nodes).filter_map(|node| cluster.cluster.log(node)).any(|log| log.pending_moves() > 0)
            && self.0.elapsed() < deadline
        {
            self.sleep(POLL_INTERVAL).await;
        }
        check_halts();

        cluster.ready().await;
        cluster.logs().resume_cluster().await;
        cluster
    }

    fn stopped_cluster(
        &self,
        nodes: u64,
        services: Build,
        adjust: impl Fn(&mut Config) + Send + Sync + 'static,
    ) -> SimServices {
        let builds = Arc::<Mutex<BTreeMap<NodeId, Build>>>::default();
        let updated = builds.clone();
        let registries = Registries::default();
        let created = registries.clone();

        let cluster = SimCluster::with_config(&self.0, nodes, move |config| {
            adjust(config);
            let keep = StateLimits { changed_bytes: CHANGES, ..StateLimits::default() };
            let services = lock(&updated).get(&config.node).unwrap_or(&services).clone();
            let registry = services(Registry::default().config(ServiceConfig { keep, ..ServiceConfig::default() }));
            registry.install(config).unwrap_or_else(|error| panic!("node {}: {error}", config.node));
            lock(&created).insert(config.node, registry);
        });
        SimServices { cluster, registries, builds, ids: Arc::new(AtomicU64::new(1)) }
    }

    /// Lets virtual time pass.
    pub async fn sleep(&self, duration: Duration) {
        self.0.sleep(duration).await;
    }
}

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("no thread panics while it holds the lock")
}

impl SimServices {
    /// The cluster of logs below the services.
    pub fn logs(&self) -> &SimCluster {
        &self.cluster
    }

    /// Starts a node with its existing disk. If it runs, it is killed first.
    ///
    /// # Panics
    /// The node does not start.
    pub async fn restart(&self, node: NodeId) {
        let log = match self.cluster.restart(node).await {
            Ok(log) => log,
            Err(error) => panic!("node {node} does not start: {error}"),
        };
        self.start_services(node, log).await;
    }

    /// As [`SimServices::restart`], with another build from now on: a step of a rolling update, or of a rollback. Two types with the
    /// same service name play two builds.
    pub async fn deploy(&self, node: NodeId, services: impl Fn(Registry) -> Registry + Send + Sync + 'static) {
        lock(&self.builds).insert(self.cluster.node_on(node), Arc::new(services));
        self.restart(node).await;
    }

    /// Adds a node with the same services: the one on this machine joins through the running ones. Returns its id.
    /// Partitions move to it later. See [`SimCluster::join`].
    ///
    /// # Errors
    /// The node cannot join, or it dies. It may try again.
    pub async fn join(&self, machine: NodeId) -> Result<NodeId, SimStartError> {
        let id = self.cluster.join(machine).await?;
        if let Some(log) = self.cluster.log(machine) {
            self.start_services(machine, log).await;
        }
        Ok(id)
    }

    /// Starts the same services on a cluster that [`SimCluster::restore`] has created, and waits until it is ready. Kill
    /// the old cluster first. The new one is held until [`SimCluster::resume_cluster`].
    pub async fn start_restored(&self, cluster: SimCluster) -> SimServices {
        let restored = SimServices { cluster, ..self.clone() };
        restored.start_all().await;
        restored
    }

    async fn start_all(&self) {
        for node in self.cluster.nodes() {
            self.restart(node).await;
        }
        self.ready().await;
    }

    /// The services of a node. `None`: it was never started.
    fn registry(&self, node: NodeId) -> Option<Registry> {
        lock(&self.registries).get(&self.cluster.node_on(node)).cloned()
    }

    async fn start_services(&self, node: NodeId, log: Log) {
        let registry = self.registry(node).expect("created when the node started");
        let started = self.cluster.sim().spawn_on(node, async move { Services::new(&registry).start(&log) });
        drop(started.await);
    }

    /// Kills the process of a node. What it has written stays on its disk.
    pub fn kill(&self, node: NodeId) {
        self.cluster.kill(node);
    }

    /// Cuts the power of a node. Its disk may lose what was not synced.
    pub fn power_cut(&self, node: NodeId) {
        self.cluster.power_cut(node);
    }

    /// Pauses the process of a node until [`SimServices::resume`].
    pub fn pause(&self, node: NodeId) {
        self.cluster.pause(node);
    }

    /// Continues a paused process.
    pub fn resume(&self, node: NodeId) {
        self.cluster.resume(node);
    }

    /// Waits until every running node is ready and the topics of all services exist.
    ///
    /// # Panics
    /// This takes more than a virtual minute.
    pub async fn ready(&self) {
        let deadline = self.cluster.sim().elapsed() + TIMEOUT;
        while !self.cluster.running().into_iter().all(|node| self.knows_all_topics(node)) {
            assert!(self.cluster.sim().elapsed() < deadline, "topics of services are missing");
            self.cluster.sim().sleep(POLL_INTERVAL).await;
        }
        self.cluster.ready().await;
    }

    /// Whether a node knows the topics of all its services. `true` if it does not run.
    fn knows_all_topics(&self, node: NodeId) -> bool {
        let Some(log) = self.cluster.log(node) else { return true };
        let names = self.registry(node).map(|registry| registry.names()).unwrap_or_default();
        names.iter().all(|name| log.topic(name).is_some())
    }

    /// Waits for a leader of the partition that has a key, and returns its node.
    pub async fn leader<S: Contract>(&self, key: &str) -> NodeId {
        let partitions = self.any().await.partitions(S::NAME).expect("a service of the cluster");
        self.cluster.await_leader(S::NAME, crate::service::partition_of(key, partitions)).await
    }

    /// The services, as a client of the first running node.
    async fn any(&self) -> Services {
        let node = self.cluster.running().first().copied().expect("a node runs");
        Services::new(&self.registry(node).expect("created when the node started"))
    }

    /// Runs `work` on a node, with access to the services. `None`: the node does not run, or ended during the work.
    ///
    /// # Panics
    /// `work` panics.
    pub async fn on<T, F>(&self, node: NodeId, work: impl FnOnce(Services) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let registry = self.registry(node)?;
        match self.cluster.on(node, move |_: Log| work(Services::new(&registry))).await {
            Ok(done) => Some(done),
            Err(TaskError::Cancelled) => None,
            Err(TaskError::Panicked(message)) => panic!("{message}"),
        }
    }

    /// Runs a projection on a running node, until that node ends. `open` is called whenever the projection starts there, and after each
    /// error. It must use no real I/O: keep the database in memory.
    pub fn start_projection<P: Projection, F>(&self, node: NodeId, open: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<P, ProjectionError>> + Send + 'static,
    {
        let registry = self.registry(node).expect("created when the node started");
        drop(self.cluster.sim().spawn_on(node, projection::run(Services::new(&registry), open)));
    }

    /// Starts the task with which a running node coordinates consumer groups. It ends with the node.
    #[doc(hidden)]
    pub fn start_groups(&self, node: NodeId) -> Option<Arc<Groups>> {
        let groups =
            Arc::new(Groups { log: self.cluster.log(node)?, mailbox: self.registry(node)?.group_mailbox.clone() });
        let coordinator = groups.clone();
        drop(self.cluster.sim().spawn_on(node, async move { coordinator.run().await }));
        Some(groups)
    }

    /// A new command id.
    pub fn id(&self) -> CommandId {
        let mut id = [0; 16];
        id[8..].copy_from_slice(&self.ids.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        CommandId(id)
    }

    /// Sends a command to one node after another until the result is known. All attempts have the same id, so the
    /// command takes effect once.
    ///
    /// # Errors
    /// The service refuses the command, or the result is still unknown after a virtual minute.
    pub async fn command<S: Contract>(
        &self,
        key: &str,
        command: &S::Command,
    ) -> Result<CommandAnswer<S::Reply>, CommandError> {
        self.command_as::<S>(self.id(), key, command).await
    }

    /// As [`SimServices::command`], with the given id.
    ///
    /// # Errors
    /// As [`SimServices::command`].
    pub async fn command_as<S: Contract>(
        &self,
        id: CommandId,
        key: &str,
        command: &S::Command,
    ) -> Result<CommandAnswer<S::Reply>, CommandError> {
        let sim = self.cluster.sim();
        let deadline = sim.elapsed() + TIMEOUT;
        let options =
            CommandOptions { is_client_key: true, timeout: Duration::from_secs(20), ..CommandOptions::new(id) };

        for turn in 0.. {
            let running = self.cluster.running();
            let answer = match running.get((turn + id.0[15] as usize) % running.len().max(1)) {
                Some(node) => {
                    let key = key.to_owned();
                    let command = command.clone();
                    let options = options.clone();
                    let ask = async move |services: Services| services.command::<S>(&key, &command, &options).await;
                    self.on(*node, ask).await
                }
                None => None,
            };

            match answer {
                Some(
                    answer @ (Ok(_)
                    | Err(
                        CommandError::Refused(_)
                        | CommandError::Mismatch
                        | CommandError::Held
                        | CommandError::Paused(_),
                    )),
                ) => return answer,
                Some(Err(error)) if sim.elapsed() >= deadline => return Err(error),
                None if sim.elapsed() >= deadline => return Err(CommandError::Unknown("no node runs".into())),
                Some(Err(_)) | None => sim.sleep(POLL_INTERVAL).await,
            }
        }
        unreachable!("there is no end of numbers")
    }

    /// Waits until the cluster is idle: all services have read their sources to the end, and the replicas of each
    /// partition have the same applied offset. Returns the hash of each partition's state.
    ///
    /// # Panics
    /// The cluster is not idle within a virtual minute, a service has stopped, or the states of two replicas differ although all have one state version.
    pub async fn rest(&self) -> BTreeMap<ServicePartitionId, u64> {
        let sim = self.cluster.sim();
        let deadline = sim.elapsed() + TIMEOUT;
        let mut before = None;
        let mut unchanged_checks = 0;
        loop {
            sim.sleep(Duration::from_millis(250)).await;
            // Its state would be missing from the comparison.
            let stopped = self.cluster.running().into_iter().find_map(|node| sim.stopped_service(node));
            assert!(stopped.is_none(), "seed {}: a service has stopped: {stopped:?}", sim.initial_seed());

            let now = self.states();
            let at_ends = now.values().all(|replicas| replicas.windows(2).all(|pair| pair[0].end == pair[1].end));
            unchanged_checks = if at_ends && before.as_ref() == Some(&now) { unchanged_checks + 1 } else { 0 };
            if unchanged_checks >= 4 && self.all_read() {
                return now
                    .iter()
                    .map(|(partition, replicas)| (*partition, self.common_hash(partition, replicas)))
                    .collect();
            }

            assert!(sim.elapsed() < deadline, "seed {}: the cluster is not idle: {now:x?}", sim.initial_seed());
            before = Some(now);
        }
    }

    /// The state hash of a partition. Panics if its replicas differ although all have one state version.
    fn common_hash(&self, partition: &ServicePartitionId, replicas: &[ReplicaHash]) -> u64 {
        let hash = replicas.first().map_or(0, |replica| replica.hash);
        let are_equal = replicas.iter().all(|replica| replica.hash == hash);
        let is_updating = replicas.windows(2).any(|pair| pair[0].state_version != pair[1].state_version);
        assert!(
            are_equal || is_updating,
            "seed {}: the replicas of {partition:?} differ: {replicas:x?}",
            self.cluster.sim().initial_seed()
        );
        hash
    }

    /// Bytes of the aggregates that a node has in memory.
    #[doc(hidden)]
    pub fn bytes_in_memory(&self, node: NodeId) -> u64 {
        self.registry(node).map_or(0, |registry| registry.hosts().map(|host| host.bytes_in_memory()).sum())
    }

    /// The commands that each partition on a node remembers, to recognize repetitions.
    #[doc(hidden)]
    pub fn stored_commands(&self, node: NodeId) -> BTreeMap<ServicePartitionId, super::StoredCommands> {
        let Some(registry) = self.registry(node) else { return BTreeMap::new() };
        let mut all = BTreeMap::new();
        for host in registry.hosts() {
            for (partition, commands) in host.stored_commands() {
                all.insert(ServicePartitionId { service: host.name(), partition }, commands);
            }
        }
        all
    }

    /// The replicas of every partition on the running nodes.
    fn states(&self) -> BTreeMap<ServicePartitionId, Vec<ReplicaHash>> {
        let mut states: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for node in self.cluster.running() {
            let Some(registry) = self.registry(node) else { continue };
            for host in registry.hosts() {
                let state_version = host.build().state_version;
                for state in host.state_hashes() {
                    let replica = ReplicaHash { node, end: state.end, hash: state.hash, state_version };
                    let id = ServicePartitionId { service: host.name(), partition: state.partition };
                    states.entry(id).or_default().push(replica);
                }
            }
        }
        states
    }

    /// Whether every service has read all of its sources to the end.
    fn all_read(&self) -> bool {
        let ends: BTreeMap<_, u64> = self
            .cluster
            .running()
            .into_iter()
            .filter_map(|node| self.cluster.log(node))
            .flat_map(|log| log.partitions())
            .map(|partition| (partition.id(), partition.applied_offset()))
            .collect();

        let logs = self.cluster.running().into_iter().filter_map(|node| self.cluster.log(node));
        let mut cursors = logs.flat_map(|log| log.partitions()).flat_map(|partition| partition.source_offsets());
        cursors.all(|(source, at)| ends.get(&source).is_none_or(|end| at >= *end))
    }

    /// The states of all aggregates of a service on one node, by key.
    ///
    /// # Panics
    /// The node does not answer, or a partition cannot be read.
    pub async fn aggregates<S: Contract>(&self, node: NodeId) -> BTreeMap<String, S::State> {
        let found = self.on(node, async |services: Services| {
            let mut all = BTreeMap::new();
            let partitions = services.partitions(S::NAME).ok_or_else(|| LogError::UnknownTopic(S::NAME.into()))?;
            for partition in 0..partitions {
                let mut next = Some(String::new());
                while let Some(after) = next {
                    let page = services.scan::<S>(partition, "", &after, 1000, Consistency::Stale).await?.value;
                    all.extend(page.rows.into_iter().map(|row| (row.key, row.state)));
                    next = page.next;
                }
            }
            Ok::<_, LogError>(all)
        });

        match found.await {
            Some(Ok(found)) => found,
            failed => panic!("node {node} cannot read the aggregates of {}: {failed:?}", S::NAME),
        }
    }
}

#[cfg(test)]
mod tests;
