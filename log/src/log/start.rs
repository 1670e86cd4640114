//! Starts a node: opens its storage, connects it to its peers, and spawns its background tasks.
//!
//! The *cluster map* is the replicated metadata, and the *controller* opens and closes partitions according to it. *Vitals* are
//! what the node knows about disks and clocks, its own and those of its peers. *Views* are indexes that are derived from the log.
use super::{Inner, Log, wal_options};
use crate::{
    calls::Calls,
    cluster::{
        Appender, ClusterMap, Controller, DataDir, HostedPartitions, LeadershipBalancer, Members, Mover, Planner,
        RetentionTask,
    },
    config::Config,
    connection_audit::ConnectionAudit,
    error::OpenError,
    feed::FeedConnections,
    health,
    id::NodeId,
    join::saved_member,
    partition::{Checkpoints, CopyLimit, MachineFactory, NodeContext, Owner, Policy, Scheduler},
    peer::{MemberList as _, PeerDirectory, Peers},
    raft::{self, RaftConfig},
    repair::{run_repairs, run_scrubs},
    server::{self, ServerContext},
    stop::StopSignal,
    telemetry::Telemetry,
    view::{View, ViewSet, states::States, topics::Topics},
    vitals::{Budget, Processes, Vitals},
    wal::{Identity, Wal, WalOptions},
    world::{self, Connection, Env, Halter, Instant, Net},
};
use openraft_rt::Select2;
use std::{io, mem::take, pin::pin, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// How long a node that has joined tries to listen. [`join`](fn@crate::join) may have used the same port a moment ago,
/// and then the port is not free at once.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts to listen.
const PORT_RETRY_PAUSE: Duration = Duration::from_millis(10);

impl Log {
    pub(super) async fn start(mut config: Config, env: Env, views: Vec<Arc<dyn View>>) -> Result<Self, OpenError> {
        config.check()?;
        let halter = Halter::new(config.on_halt.clone());
        let env = if config.on_halt.exits() { env } else { env.fenced_by(&halter) };
        if config.joined.is_none() {
            // Without this, a node that has joined later would act as one of the nodes with which the cluster began.
            config.joined =
                saved_member(&*env.disk, &config.dir, config.cluster)?.filter(|node| node.id == config.node);
        }
        let raft_config = raft::config(config.cluster.to_string(), &config.timing)?;

        let incoming = listen_for_peers(&config, &env).await?;
        let storage = Storage::open(&config, &env, &halter, views).await?;
        let cluster = ClusterParts::start(&config, &env, &storage, halter);

        // Only tasks keep the callbacks of the application. A callback may refer to this log, so storing it in the log would create
        // a reference cycle.
        let calls = take(&mut config.calls);
        let audit = take(&mut config.audit);
        let machines = take(&mut config.machines);

        let stopping = Arc::new(StopSignal::default());
        let serving = cluster.server_context(&config, calls, audit);
        drop(world::spawn(accept(incoming, serving.clone(), stopping.clone())));
        let balancer = spawn_health_tasks(&config, &cluster, &stopping);

        let host = node_context(&config, &env, &storage, &cluster, raft_config);
        let Storage { data, wal, checkpoints, views } = storage;
        let ClusterParts { map, members, vitals, hosted, peers, feeds, .. } = cluster;
        let boot_epoch = data.identity.boot_epoch;
        let appender = Arc::new(Appender::new(host.clone(), hosted.clone(), map.clone(), stopping.clone()));
        let controller =
            Controller::new(host, hosted.clone(), map.clone(), appender.clone(), members.clone(), &config, data);
        drop(serving.controller.set(controller.clone()));
        let mover = spawn_controller_tasks(&controller, machines, &balancer, &stopping);

        let inner = Inner {
            config,
            env,
            boot_epoch,
            wal,
            peers,
            feeds,
            checkpoints,
            views,
            hosted,
            map,
            members,
            controller,
            mover,
            vitals,
            balancer,
            appender,
            stopping,
        };
        let log = Log { inner: Arc::new(inner) };
        drop(world::spawn(log.clone().stop_at_halt()));
        spawn_until_stopped(&log.inner.stopping, log.clone().finish_growths());
        Ok(log)
    }
}

/// Opens the port for other nodes.
async fn listen_for_peers(config: &Config, env: &Env) -> Result<mpsc::Receiver<Connection>, OpenError> {
    let own = config.nodes.iter().find(|node| node.id == config.node).expect("the configuration was checked");
    let address = config.listen.clone().unwrap_or_else(|| own.peer.clone());
    let time_limit = if config.joined.is_some() { PORT_TIMEOUT } else { Duration::ZERO };

    let incoming = listen(&*env.net, &address, &config.audit, time_limit).await;
    incoming.map_err(|source| OpenError::Listen { address, source })
}

/// Listens at an address. While another process has the port, tries again for up to `time_limit`.
async fn listen(
    net: &dyn Net,
    address: &str,
    audit: &ConnectionAudit,
    time_limit: Duration,
) -> io::Result<mpsc::Receiver<Connection>> {
    let began = Instant::now();
    loop {
        match net.listen(address, audit.clone()).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && began.elapsed() < time_limit => {
                world::sleep(PORT_RETRY_PAUSE).await;
            }
            listening => return listening,
        }
    }
}

/// The contents of the data directory, opened.
struct Storage {
    data: DataDir,
    wal: Wal,
    checkpoints: Scheduler,
    views: ViewSet,
}

impl Storage {
    /// Locks the data directory, recovers the WAL, and starts the tasks for checkpoints and views.
    async fn open(config: &Config, env: &Env, halter: &Halter, views: Vec<Arc<dyn View>>) -> Result<Self, OpenError> {
        let incarnation = config.joined.as_ref().map_or_else(|| env.rng.next_id(), |joined| joined.incarnation);
        let (identity, lock) = Identity::open(&*env.disk, &config.dir, config.cluster, config.node, incarnation)?;
        let wal = Wal::open(&env.disk, WalOptions { halter: halter.clone(), ..wal_options(config) })?;
        let lock = Arc::new(lock);
        wal.hold_lock(lock.clone());

        let owner = Owner { cluster: config.cluster, node: config.node, incarnation: identity.incarnation };
        let checkpoints = match Checkpoints::open(env.disk.clone(), &config.dir, owner, halter.clone()) {
            Ok(checkpoints) => checkpoints,
            Err(error) => {
                // Release the lock, so that the caller can try again.
                drop(lock);
                wal.close().await;
                return Err(error);
            }
        };
        let policy = Policy { bytes: config.limits.checkpoint_bytes, interval: config.timing.checkpoint_interval };
        let checkpoints = Scheduler::start(checkpoints, wal.clone(), policy);

        let cache = config.limits.view_cache_bytes;
        let is_new = identity.boot_epoch == 1;
        let views = ViewSet::start(all_views(config, views), &env.views, &config.dir, cache, &wal, is_new);

        let data = DataDir { dir: config.dir.clone(), identity, lock: Some(lock) };
        Ok(Storage { data, wal, checkpoints, views })
    }
}

/// The log's own views, and then the `additional` ones. A node without a view cache keeps no views.
fn all_views(config: &Config, additional: Vec<Arc<dyn View>>) -> Vec<Arc<dyn View>> {
    if config.limits.view_cache_bytes == 0 {
        return Vec::new();
    }

    let mut views: Vec<Arc<dyn View>> = vec![Arc::new(Topics)];
    if config.machines.is_set() {
        views.push(Arc::new(States));
    }
    views.extend(additional);
    views
}

/// What this node knows about the cluster, and its connections to the other nodes.
struct ClusterParts {
    map: Arc<ClusterMap>,
    members: Arc<Members>,
    directory: Arc<PeerDirectory>,
    vitals: Arc<Vitals>,
    processes: Arc<Processes>,
    hosted: Arc<HostedPartitions>,
    peers: Arc<Peers>,
    feeds: Arc<FeedConnections>,
}

impl ClusterParts {
    /// Begins with an empty cluster map and without partitions, and starts the links to the known members.
    fn start(config: &Config, env: &Env, storage: &Storage, halter: Halter) -> Self {
        let wal = &storage.wal;
        let identity = &storage.data.identity;
        let map = Arc::new(ClusterMap::new(halter));
        let met: Vec<NodeId> = wal.peers().iter().map(|peer| peer.node).collect();
        let members = Members::new(config, identity.joined.then_some(&met), map.clone());
        let directory = PeerDirectory::new(identity, env.rng.next_u64(), config.protocol, members.clone(), wal.clone());

        let others = members.ids().into_iter().filter(|node| *node != config.node);
        let telemetry = Arc::new(Telemetry::new(config.recorder.clone()));
        wal.time_syncs(telemetry.sync.clone());
        let vitals = Arc::new(Vitals::new(wal.clone(), env.clock.clone(), config.timing.disk, others, telemetry));
        let processes = Arc::new(Processes::new(config.node));

        let hosted = Arc::new(HostedPartitions::default());
        let on_connect = hosted.on_connect();
        let has_calls = config.calls.is_set();
        let peers = Peers::start(&env.net, &directory, &vitals, &processes, on_connect, members.clone(), has_calls);
        let feeds = FeedConnections::new(peers.router().clone(), directory.clone(), members.clone());

        ClusterParts { map, members, directory, vitals, processes, hosted, peers, feeds }
    }

    /// The context of the port for other nodes. The caller sets its controller later.
    fn server_context(&self, config: &Config, calls: Calls, audit: ConnectionAudit) -> Arc<ServerContext> {
        Arc::new(ServerContext {
            directory: self.directory.clone(),
            map: self.map.clone(),
            hosted: self.hosted.clone(),
            vitals: self.vitals.clone(),
            processes: self.processes.clone(),
            peers: self.peers.clone(),
            received: Budget::new(config.limits.node_in_flight_bytes),
            calls,
            audit,
            refusals: Default::default(),
            controller: Default::default(),
            admission_lock: Default::default(),
            announcers: Default::default(),
        })
    }
}

/// Serves peers until the log is closed.
async fn accept(mut incoming: mpsc::Receiver<Connection>, serving: Arc<ServerContext>, stopping: Arc<StopSignal>) {
    let mut stopped = pin!(stopping.wait());
    while let Select2::Second(Some(connection)) = world::select2(&mut stopped, pin!(incoming.recv())).await {
        spawn_until_stopped(&stopping, server::serve(connection, serving.clone()));
    }
}

/// Spawns the tasks that watch this node, replace dead leaders, send heartbeats and balance leadership.
fn spawn_health_tasks(config: &Config, cluster: &ClusterParts, stopping: &Arc<StopSignal>) -> Arc<LeadershipBalancer> {
    let ClusterParts { vitals, processes, hosted, peers, .. } = cluster;
    let me = config.node;

    spawn_until_stopped(stopping, health::watch(vitals.clone(), peers.clone(), hosted.clone()));
    spawn_until_stopped(stopping, health::fail_over(me, processes.clone(), peers.clone(), hosted.clone()));
    let heartbeats = health::run_heartbeats(me, config.timing.clone(), vitals.clone(), peers.clone(), hosted.clone());
    spawn_until_stopped(stopping, heartbeats);

    let balancer = Arc::new(LeadershipBalancer::new(me, vitals.clone(), peers.clone(), hosted.clone()));
    spawn_until_stopped(stopping, balancer.clone().balance());
    balancer
}

/// The context that all partitions of this node share.
fn node_context(
    config: &Config,
    env: &Env,
    storage: &Storage,
    cluster: &ClusterParts,
    raft_config: Arc<RaftConfig>,
) -> Arc<NodeContext> {
    Arc::new(NodeContext {
        node: config.node,
        env: env.clone(),
        wal: storage.wal.clone(),
        peers: cluster.peers.clone(),
        checkpoints: storage.checkpoints.clone(),
        views: storage.views.clone(),
        raft_config,
        limits: config.limits.clone(),
        timing: config.timing.clone(),
        in_flight: Budget::new(config.limits.node_in_flight_bytes),
        copy_limit: CopyLimit::new(config.limits.move_bytes_per_second),
        vitals: cluster.vitals.clone(),
        quiet: cluster.hosted.quiet.clone(),
        backup: Default::default(),
    })
}

/// Spawns the controller, and the tasks that move replicas, free disk space and repair damage.
fn spawn_controller_tasks(
    controller: &Arc<Controller>,
    machines: MachineFactory,
    balancer: &Arc<LeadershipBalancer>,
    stopping: &Arc<StopSignal>,
) -> Arc<Mover> {
    drop(world::spawn(run_controller(controller.clone(), machines, stopping.clone())));

    let mover = Mover::new(controller.clone());
    spawn_until_stopped(stopping, mover.clone().run());
    spawn_until_stopped(stopping, Planner::new(controller.clone()).run());

    spawn_until_stopped(stopping, RetentionTask::new(controller.clone()).run_trims());
    spawn_until_stopped(stopping, RetentionTask::new(controller.clone()).run_purges());

    spawn_until_stopped(stopping, run_repairs(controller.clone(), balancer.clone()));
    spawn_until_stopped(stopping, run_scrubs(controller.host.clone()));

    mover
}

/// Runs the controller. If it fails, the node halts; otherwise the node would look as if it were still starting.
async fn run_controller(controller: Arc<Controller>, machines: MachineFactory, stopping: Arc<StopSignal>) {
    let running = pin!(controller.clone().run(machines));
    let ended = world::select2(pin!(stopping.wait()), running).await;

    // Closing the log can make the controller fail, because a partition is closed while it is being opened.
    if let Select2::Second(Err(halt)) = ended
        && !stopping.is_set()
    {
        controller.host.wal.halter().halt(halt);
    }
}

/// Spawns a task that is dropped when the log is closed.
fn spawn_until_stopped<F: Future<Output = ()> + Send + 'static>(stopping: &Arc<StopSignal>, task: F) {
    drop(world::spawn(until_stopped(stopping.clone(), task)));
}

async fn until_stopped<F: Future<Output = ()> + Send>(stopping: Arc<StopSignal>, task: F) {
    world::select2(pin!(stopping.wait()), pin!(task)).await;
}
