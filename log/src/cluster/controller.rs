//! Makes this node match the cluster map: the replicated metadata, built from the events in the partition `_cluster/0`.
//!
//! The node joins (once in its life), opens `_cluster/0`, registers its addresses, then opens and closes partitions as
//! topics are created and deleted, and as replicas move. This runs until the log is closed. `/readyz` shows the current
//! step.
//!
//! **Invariant**: only the *founders* of a Raft group (the nodes with a replica when it was created) initialize it, all with the
//! same members. Any other node waits until the group adds it: a second group that it started by itself would have another first
//! entry with the same log id.
use super::{
    CLUSTER_TOPIC, ClusterMap, HostedPartitions, Map, Members, service_stops::ServiceStops, voters::MAX_VOTERS,
};
use crate::{
    address::NodeAddress,
    cluster::Appender,
    config::Config,
    deployment::Deployment,
    error::LogError,
    halt::Halt,
    id::{NodeId, Offset, PartitionId, Term},
    partition::{FoldOptions, Machine, MachineFactory, NodeContext, Partition},
    peer::MemberList as _,
    raft,
    wal::Identity,
    world::{self, Disk, DiskLock},
};
use corduroy_proto::v1::{NodeRegistered, ProtocolRaised, ServiceBuild, SharedSetting, cluster_event::Event};
use openraft_rt::Select2;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io,
    path::PathBuf,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::sync::Notify;

/// Pause before a failed registration is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The node's data directory: its identity and its lock.
pub(crate) struct DataDir {
    pub dir: PathBuf,
    pub identity: Identity,
    pub lock: Option<Arc<Box<dyn DiskLock>>>,
}

impl DataDir {
    fn set_joined(&mut self, disk: &Arc<dyn Disk>) -> io::Result<()> {
        self.identity.set_joined(disk.as_ref(), &self.dir)
    }
}

/// Reconciles the partitions of this node with the cluster map.
pub(crate) struct Controller {
    pub host: Arc<NodeContext>,
    pub hosted: Arc<HostedPartitions>,
    pub map: Arc<ClusterMap>,
    pub appender: Arc<Appender>,
    pub members: Arc<Members>,
    /// The addresses of this node.
    address: NodeAddress,
    zone: String,
    kafka: String,
    shared_settings: Vec<SharedSetting>,
    /// The services this node runs.
    services: Vec<String>,
    builds: Vec<ServiceBuild>,
    /// The latest protocol version that this build knows.
    protocol: u32,
    data: Mutex<DataDir>,
    step: Mutex<&'static str>,
    damaged: Mutex<BTreeMap<PartitionId, DamagedPartition>>,
    stops: Arc<ServiceStops>,
    unfounded: Arc<Unfounded>,
    /// Locked while partitions are opened and closed, and while `retention` works on the files of one.
    pub(super) files: tokio::sync::Mutex<()>,
}

/// The replicas that must be opened again, because they [miss their first entry](Partition::misses_first_entry).
#[derive(Default)]
struct Unfounded {
    partitions: Mutex<BTreeSet<PartitionId>>,
    added: Notify,
}

impl Unfounded {
    fn partitions(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.partitions.lock().expect("bookkeeping does not panic")
    }
}

/// A partition that cannot be opened until one of its entries is repaired.
pub(crate) struct DamagedPartition {
    /// `topic/partition`.
    pub name: String,
    pub reason: String,
}

/// The value of [`Controller::step`] once the node is part of the cluster.
pub(crate) const RUNNING: &str = "running";

type Plans = BTreeMap<PartitionId, Plan>;

/// A partition that should run on this node.
struct Plan {
    topic: String,
    /// Where its replicas should be, the preferred leader first.
    order: Vec<NodeId>,
    /// The nodes that must not lead it, because of their build of its service.
    followers_only: Vec<NodeId>,
    /// The nodes that may start its Raft group.
    founders: Vec<NodeId>,
    options: FoldOptions,
    /// The partition belongs to a service, so it needs the service's state machine.
    is_of_service: bool,
    deployment: Deployment,
    /// Set if an operator has *forced* the partition to continue on this node alone, because its other replicas are lost: the term
    /// in which this node makes itself the only member.
    forced_term: Option<Term>,
}

/// What this node needs of a new version of the map.
struct MapView {
    next: Offset,
    /// This node has left the cluster.
    is_removed: bool,
    plans: Plans,
}

impl Controller {
    pub(crate) fn new(
        host: Arc<NodeContext>,
        hosted: Arc<HostedPartitions>,
        map: Arc<ClusterMap>,
        appender: Arc<Appender>,
        members: Arc<Members>,
        config: &Config,
        data: DataDir,
    ) -> Arc<Self> {
        let own = config.nodes.iter().find(|node| node.id == config.node).expect("the configuration was checked");
        Arc::new(Controller {
            host,
            hosted,
            map,
            appender,
            members,
            address: own.clone(),
            zone: config.zone.clone(),
            kafka: config.kafka.clone(),
            shared_settings: config.shared_settings.clone(),
            services: config.services.clone(),
            builds: config.builds.clone(),
            protocol: config.protocol,
            data: Mutex::new(data),
            step: Mutex::new("starting"),
            damaged: Mutex::default(),
            unfounded: Arc::default(),
            stops: Arc::default(),
            files: tokio::sync::Mutex::default(),
        })
    }

    /// The current step on the way to [`RUNNING`].
    pub(crate) fn step(&self) -> &'static str {
        *self.step.lock().expect("copying does not panic")
    }

    /// Checks that this node receives the changes of the cluster map. Only then can it tell that a topic which is missing in its
    /// map does not exist. The caller must not hold the lock on the map.
    pub(crate) fn check_follows_map(&self) -> Result<(), LogError> {
        let follows = |cluster: Partition| cluster.leader_term().is_some() || cluster.follows_leader();
        if self.step() == RUNNING && self.hosted.partition(PartitionId::CLUSTER).is_some_and(follows) {
            return Ok(());
        }

        let node = self.host.node;
        Err(LogError::Unavailable(format!(
            "node {node} may not know all topics: it is starting, or _cluster/0 has no leader"
        )))
    }

    /// The members that vote in `_cluster/0`, ascending.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        let sets = self.hosted.partition(PartitionId::CLUSTER).map(|cluster| cluster.membership().voters);
        sets.and_then(|mut sets| sets.pop()).into_iter().flatten().collect()
    }

    /// The error for a topic that is not in the map.
    pub(crate) fn missing_topic(&self, name: &str) -> LogError {
        self.check_follows_map().err().unwrap_or_else(|| LogError::UnknownTopic(name.into()))
    }

    fn set_step(&self, step: &'static str) {
        tracing::debug!(step, "controller");
        *self.step.lock().expect("copying does not panic") = step;
    }

    /// The partitions that wait for the repair of an entry.
    pub(crate) fn damaged(&self) -> MutexGuard<'_, BTreeMap<PartitionId, DamagedPartition>> {
        self.damaged.lock().expect("bookkeeping does not panic")
    }

    /// Resolves when it is worth trying to open the damaged partitions again: the WAL's count of resolved damage has passed
    /// `resolved`.
    async fn repaired(&self, resolved: u64) {
        loop {
            let changed = self.host.wal.damage().changed();
            if !self.damaged().is_empty() && self.host.wal.damage().resolved() > resolved {
                return;
            }
            changed.await;
        }
    }

    fn data(&self) -> MutexGuard<'_, DataDir> {
        self.data.lock().expect("the identity is written by one task")
    }

    /// Releases the lock on the data directory.
    pub(crate) fn release(&self) {
        self.data().lock.take();
    }

    /// Runs until it is dropped.
    ///
    /// # Errors
    /// The reason for which the node must halt.
    pub(crate) async fn run(self: Arc<Self>, machines: MachineFactory) -> Result<Infallible, Halt> {
        let is_founding = !self.data().identity.joined && !self.members.has_joined();
        self.join_once().await?;
        self.open_cluster_partition().await?;
        drop(world::spawn(self.clone().register()));
        if is_founding {
            drop(world::spawn(self.clone().choose_first_protocol()));
        }

        let mut seen = None;
        let mut resolved = 0;
        loop {
            let changed = self.map.wait(|map| (seen != Some(map.next)).then(|| self.view(map)));
            let must_open = async {
                world::select2(pin!(self.repaired(resolved)), pin!(self.unfounded.added.notified())).await;
            };
            let MapView { next, is_removed, plans } = match world::select2(pin!(changed), pin!(must_open)).await {
                Select2::First(view) => view,
                Select2::Second(()) => self.view(&self.map.get()),
            };

            // After a repair, all damaged partitions are tried again.
            let resolved_before = std::mem::replace(&mut resolved, self.host.wal.damage().resolved());
            self.damaged().retain(|id, _| plans.contains_key(id) && resolved == resolved_before);
            seen = Some(next);

            if is_removed {
                return Err(Halt::removed(self.host.node));
            }
            self.update_members();
            self.map.get().check_protocol(self.protocol).map_err(|error| Halt::UnknownEntry(error.to_string()))?;
            if self.is_downgraded() {
                // Wait until the map has this older build's registration. Until then the cluster may still raise its protocol to a
                // version that this build does not know.
                continue;
            }

            let mut here: BTreeSet<PartitionId> = plans.keys().copied().collect();
            self.reconcile(plans, &machines).await?;
            // The index of a service that has stopped may be of a wrong state, so the next start must build it again.
            here.retain(|id| !self.stops.contains(*id));
            self.forget_views(next, here);
            if self.is_known() {
                self.set_step(RUNNING);
            }
        }
    }

    /// Marks the data directory as part of the cluster, unless an earlier run has done so.
    async fn join_once(&self) -> Result<(), Halt> {
        if self.data().identity.joined {
            return Ok(());
        }

        // A node that joins a running cluster need not ask: the cluster has given it a free id.
        if !self.members.has_joined() {
            self.set_step("asking every other node whether this node's id is free");
            self.host.peers.wait_until_accepted().await;
        }

        let joined = self.data().set_joined(&self.host.env.disk);
        joined.map_err(|error| Halt::DiskFailed(error.to_string()))
    }

    /// Opens `_cluster/0`, which recovers the cluster map.
    async fn open_cluster_partition(&self) -> Result<(), Halt> {
        self.set_step("recovering the cluster map");
        let order = self.members.active();
        let founders = self.members.founders().iter().copied().take(MAX_VOTERS).collect();
        let plan = Plan {
            topic: CLUSTER_TOPIC.into(),
            order,
            followers_only: Vec::new(),
            founders,
            options: FoldOptions::default(),
            is_of_service: false,
            deployment: Deployment::default(),
            forced_term: None,
        };

        self.open(PartitionId::CLUSTER, plan, Some(self.map.machine())).await?;
        self.announce_opened();
        Ok(())
    }

    fn view(&self, map: &Map) -> MapView {
        let is_removed = map.removed.contains_key(&self.host.node);
        MapView { next: map.next, is_removed, plans: self.plans_of(map) }
    }

    /// The partitions this node should run, except `_cluster/0`.
    fn plans_of(&self, map: &Map) -> Plans {
        let own = self.registration();
        let mut plans = BTreeMap::new();
        for (name, topic) in &map.topics {
            let hosted = (0..).zip(&topic.partitions).filter(|(_, partition)| partition.hosts.contains(&own.id));
            for (number, partition) in hosted {
                let is_of_service = topic.service.as_ref() == Some(name);
                let followers_only =
                    if is_of_service { map.followers_only(name, number, partition, &own) } else { Vec::new() };
                let mut order = map.leader_order(topic, partition);
                order.sort_by_key(|node| followers_only.contains(node));

                let plan = Plan {
                    topic: name.clone(),
                    order,
                    followers_only,
                    founders: partition.founders.clone(),
                    options: topic.options(),
                    is_of_service,
                    deployment: map.deployments.get(name).cloned().unwrap_or_default(),
                    forced_term: partition.forced_term(own.id),
                };
                plans.insert(PartitionId::new(topic.id, number), plan);
            }
        }
        plans
    }

    /// Connects to new members, and forgets those that left.
    fn update_members(&self) {
        self.host.peers.update();
        let peers = self.members.ids().into_iter().filter(|node| *node != self.host.node);
        self.host.vitals.set_peers(&peers.collect::<Vec<_>>());
        if let Some(cluster) = self.hosted.partition(PartitionId::CLUSTER) {
            cluster.set_order(&self.members.active());
        }
    }

    async fn reconcile(&self, plans: Plans, machines: &MachineFactory) -> Result<(), Halt> {
        let _files = self.files.lock().await;
        self.update_open_partitions(&plans).await;
        self.open_missing_partitions(plans, machines).await
    }

    /// Passes the new plans to the open partitions. Closes partitions that have no plan, or must be opened again.
    async fn update_open_partitions(&self, plans: &Plans) {
        let unfounded = std::mem::take(&mut *self.unfounded.partitions());
        for partition in self.hosted.all() {
            let id = partition.id();
            match plans.get(&id) {
                _ if id == PartitionId::CLUSTER => {}
                Some(plan) if self.pending_force(id, plan).is_none() && !unfounded.contains(&id) => {
                    partition.set_order(&plan.order);
                    partition.set_followers_only(&plan.followers_only);
                    partition.set_deployment(&plan.deployment);
                }
                _ => {
                    tracing::info!(partition = %partition.name(), "closing a partition that was deleted, has moved away or must start again");
                    self.hosted.remove(id);
                    partition.stop().await;
                    self.stops.remove(id);
                    // `retention` removes its files, once it knows that the map is current.
                    self.host.checkpoints.unwatch(id);
                }
            }
        }
    }

    /// Opens the planned partitions that do not run yet, except those that wait for a repair.
    async fn open_missing_partitions(&self, plans: Plans, machines: &MachineFactory) -> Result<(), Halt> {
        let mut opened = false;
        for (id, plan) in plans {
            if self.hosted.partition(id).is_some() || self.damaged().contains_key(&id) {
                continue;
            }

            let name = format!("{}/{}", plan.topic, id.partition());
            let mut machine = machines.make(&plan.topic, id);
            machine.iter_mut().for_each(|machine| machine.set_deployment(&plan.deployment));

            let damage = self.host.wal.damage();
            let resolved = damage.resolved();
            match self.open(id, plan, machine).await {
                Ok(()) => opened = true,
                // Other nodes may have the same damage, and if all halted, the cluster would stop. So only this partition stops (P5).
                Err(Halt::Corrupt(why)) if damage.has_payload_of(id) || damage.resolved() > resolved => {
                    tracing::error!(
                        partition = name,
                        why,
                        "a partition stays closed until another node has its damaged entry"
                    );
                    self.host.checkpoints.unwatch(id);
                    self.damaged().insert(id, DamagedPartition { name, reason: why });
                }
                Err(halt) => return Err(halt),
            }
        }

        if opened {
            self.announce_opened();
        }
        Ok(())
    }

    /// Lets leaders that found a partition closed here try again at once, instead of after a pause.
    fn announce_opened(&self) {
        self.host.peers.announce(self.host.vitals.own_condition());
    }

    /// Removes the partitions that are not in `here` from the views (the local indexes): they were deleted, have moved away, or have stopped.
    /// Topics with an id above `next` are kept. An id follows from the offset of the topic's creation, so this map does not know
    /// them yet.
    fn forget_views(&self, next: Offset, here: BTreeSet<PartitionId>) {
        self.host.views.forget(move |id| id.topic() != 0 && u64::from(id.topic()) <= next && !here.contains(&id));
    }

    /// The term in which this node must make itself the only member of a forced partition. `None`: it is not forced, or that is done.
    fn pending_force(&self, id: PartitionId, plan: &Plan) -> Option<Term> {
        let term = plan.forced_term?;
        let log = self.host.wal.partition(id);
        log.last().max(log.last_before_reset()).is_none_or(|last| last.term < term).then_some(term)
    }

    async fn open(&self, id: PartitionId, plan: Plan, machine: Option<Box<dyn Machine>>) -> Result<(), Halt> {
        if let Some(term) = self.pending_force(id, &plan) {
            let forced = raft::become_sole_member(&self.host.wal.partition(id), self.host.node, term, Vec::new()).await;
            forced.map_err(|error| Halt::DiskFailed(error.to_string()))?;
        }

        let Plan { topic, order, followers_only, founders, options, is_of_service, .. } = plan;
        let is_founder = founders.contains(&self.host.node);
        let log = self.host.wal.partition(id);
        if is_founder && raft::has_only_voted(&log) {
            raft::write_first_entry(&log, &founders).await.map_err(|error| Halt::DiskFailed(error.to_string()))?;
        }

        let lacks_service = is_of_service && machine.is_none();
        let partition = Partition::open(self.host.clone(), id, topic, order, options, machine, lacks_service).await?;
        tracing::debug!(partition = %partition.name(), restored = partition.restored().map(|id| id.index), applied = partition.applied_offset(), replayed = partition.replayed(), "opened");
        if lacks_service {
            tracing::warn!(partition = %partition.name(), "this node does not run the service, so it writes no checkpoints of it");
        }

        partition.set_followers_only(&followers_only);
        if is_of_service {
            self.stops.watch(&partition);
        }

        if is_founder {
            partition.expect_founders(&founders);
        }
        self.hosted.insert(partition.clone());
        if is_founder {
            let unfounded = self.unfounded.clone();
            drop(world::spawn(async move {
                partition.initialize(&founders).await;
                if partition.misses_first_entry().await {
                    unfounded.partitions().insert(id);
                    unfounded.added.notify_one();
                }
            }));
        }
        Ok(())
    }

    /// This node's entry for the cluster map.
    pub(crate) fn registration(&self) -> NodeRegistered {
        NodeRegistered {
            incarnation: self.data().identity.incarnation.to_vec().into(),
            zone: self.zone.clone(),
            kafka: self.kafka.clone(),
            shared_settings: self.shared_settings.clone(),
            services: self.services.clone(),
            builds: self.builds.clone(),
            protocol: self.protocol,
            stopped: self.stops.to_wire(),
            heartbeat_millis: u64::try_from(self.host.timing.heartbeat.as_millis()).unwrap_or(u64::MAX),
            ..self.address.to_wire()
        }
    }

    /// Whether the map has this node with a later protocol version than this build knows.
    fn is_downgraded(&self) -> bool {
        self.map.get().nodes.get(&self.host.node).is_some_and(|node| node.protocol > self.protocol)
    }

    fn is_registered(&self, map: &Map) -> bool {
        map.nodes.get(&self.host.node) == Some(&self.registration())
    }

    /// Whether the map has this node with its addresses and services, and with no event format that this build cannot read. Then the
    /// node can work while the map has no majority.
    fn is_known(&self) -> bool {
        let own = self.registration();
        self.map.get().registration(self.host.node).is_some_and(|known| {
            known.incarnation == own.incarnation
                && known.services == own.services
                && known.builds.iter().zip(&own.builds).all(|(known, own)| known.event_format <= own.event_format)
                && NodeAddress::from_wire(known.clone()) == self.address
        })
    }

    /// Registers this node whenever the map does not have its current addresses. A proposal of an earlier run may still
    /// be committed and replace them.
    async fn register(self: Arc<Self>) -> Infallible {
        // A map that is still catching up may already have the registration.
        let mut pause = Duration::ZERO;
        loop {
            let found = self.map.wait(|map| self.is_registered(map).then_some(()));
            if world::timeout(pause, found).await.is_ok() {
                // Record on disk that this registration is committed. Otherwise an older build that starts here after a crash would
                // recover a map with its own old registration. It would become ready, while the other nodes still assume that this
                // node reads the newer formats.
                let knows_later_protocol = self.protocol > self.map.get().protocol();
                if knows_later_protocol || self.builds.iter().any(|build| build.event_format > 1) {
                    self.host.wal.write_committed_positions();
                }
                let outdated = self.map.wait(|map| (!self.is_registered(map)).then_some(()));
                world::select2(pin!(outdated), pin!(self.stops.changed())).await;
            }

            if self.step() != RUNNING || !self.is_known() {
                self.set_step("registering with the cluster");
            }
            if let Some(conflict) = self.members.address_conflict(self.host.node) {
                tracing::warn!("{conflict}");
            }

            if let Err(error) = self.propose(Event::NodeRegistered(self.registration())).await {
                tracing::debug!(%error, "registration failed, retrying");
            }
            pause = RETRY_PAUSE;
        }
    }

    /// Lets a new cluster use the latest protocol version that its founders know: it has no earlier release to go back to.
    ///
    /// Only the node that leads `_cluster/0` when the last founder registers does so. A founder that starts much later is not that
    /// leader, so it cannot finalize an upgrade by accident. If the leader fails just then, an operator has to finalize.
    async fn choose_first_protocol(self: Arc<Self>) {
        let founders = self.members.founders();
        let known_by_all = |map: &Map| {
            let are_registered = founders.iter().all(|node| map.registration(*node).is_some());
            are_registered.then(|| map.common_protocol(founders.iter().copied()))
        };
        let protocol = self.map.wait(known_by_all).await;

        let leads = self.hosted.partition(PartitionId::CLUSTER).is_some_and(|cluster| cluster.leader_term().is_some());
        let is_later = protocol > self.map.get().protocol();
        if leads
            && is_later
            && let Err(error) = self.propose(Event::ProtocolRaised(ProtocolRaised { protocol })).await
        {
            tracing::warn!(%error, protocol, "the new cluster may not use its latest protocol version until it is finalized");
        }
    }
}
