//! The members of the cluster, and how an operator changes them. Each change is an event in the *cluster map*, the metadata that is
//! replicated as the partition `_cluster/0`. Background tasks then move the replicas.
use super::{Log, Topic};
use crate::{
    address::NodeAddress,
    cluster::{
        CLUSTER_TOPIC, Departure, LostPartition, Move, check_keeping, check_removal, lost_in_move, lost_partitions,
        pending_moves, waiting_moves,
    },
    error::LogError,
    id::{NodeId, PartitionId},
    peer::MemberList as _,
};
use corduroy_proto::{
    Consistency, Removal,
    v1::{
        NodeLeaves, NodeStays, ServiceBuild, SharedSetting, SourceOffsetRequest, StalledReplicas, TimingMismatch,
        WithoutNode, cluster_event::Event, peer_request, peer_response,
    },
};
use std::collections::BTreeMap;

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id and its addresses.
    pub address: NodeAddress,
    /// Whether it stays in the cluster.
    pub state: MemberState,
    /// Its zone. Empty: it has none.
    pub zone: String,
    /// Its address for Kafka clients. Empty: it has none.
    pub kafka: String,
    /// The services that it runs. `None`: it has not announced them yet.
    pub services: Option<Vec<String>>,
    /// Whether it votes on the cluster map. At most five members do.
    pub is_voter: bool,
    /// Partitions that have a replica there.
    pub partitions: u32,
    /// Its build of each service, with the versions.
    pub builds: Vec<ServiceBuild>,
    /// The latest protocol version that its build knows. See [`Log::finalize_upgrade`].
    pub protocol: u32,
}

/// Whether a node stays in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It stays.
    Active,
    /// An operator removes it: its replicas are being moved to other nodes.
    Leaving,
    /// Another node has taken its address, and its replicas are being moved.
    Replaced {
        /// The other node.
        by: NodeId,
    },
}

impl Log {
    /// All nodes of the cluster that this node knows, by id.
    pub fn members(&self) -> Vec<Member> {
        let controller = self.controller();
        let voters = controller.voters();
        let map = controller.map.get();

        let members = controller.members.all_in(&map).into_iter().map(|address| {
            let state = match map.departing.get(&address.id) {
                None => MemberState::Active,
                Some(Departure::Leaving) => MemberState::Leaving,
                Some(Departure::Replaced(successor)) => MemberState::Replaced { by: *successor },
            };
            let registration = map.registration(address.id);
            Member {
                state,
                zone: registration.map(|node| node.zone.clone()).unwrap_or_default(),
                kafka: registration.map(|node| node.kafka.clone()).unwrap_or_default(),
                services: registration.map(|node| node.services.clone()),
                is_voter: voters.contains(&address.id),
                partitions: map.partitions_on(address.id),
                builds: map.nodes.get(&address.id).map(|node| node.builds.clone()).unwrap_or_default(),
                protocol: map.common_protocol([address.id]),
                address,
            }
        });
        members.collect()
    }

    /// The other members whose heartbeat interval is more than half of this node's shortest election timeout. This node may
    /// replace them as leaders although they work.
    #[doc(hidden)]
    pub fn timing_mismatches(&self) -> Vec<TimingMismatch> {
        let election_min_millis = u64::try_from(self.timing().election_min.as_millis()).unwrap_or(u64::MAX);
        let controller = self.controller();
        let map = controller.map.get();

        let mut mismatches = Vec::new();
        for peer in controller.members.all_in(&map).into_iter().map(|address| address.id) {
            let heartbeat_millis = map.registration(peer).map_or(0, |node| node.heartbeat_millis);
            if peer != self.node() && heartbeat_millis > election_min_millis / 2 {
                mismatches.push(TimingMismatch { peer, heartbeat_millis, election_min_millis });
            }
        }
        mismatches
    }

    /// By peer, the replicas that lack entries of partitions led by this node, and have taken none for some seconds. That includes
    /// those of peers that are down.
    #[doc(hidden)]
    pub fn stalled_replicas(&self) -> Vec<StalledReplicas> {
        let mut peers = BTreeMap::<NodeId, StalledReplicas>::new();

        // A partition becomes quiet only when all of its replicas have all entries.
        for partition in self.inner.hosted.awake() {
            for (peer, time) in partition.stalled_followers() {
                let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                let stalled = peers.entry(peer).or_insert_with(|| StalledReplicas { peer, ..Default::default() });
                stalled.replicas += 1;
                if millis > stalled.stalled_millis {
                    stalled.partition = partition.name();
                    stalled.stalled_millis = millis;
                }
            }
        }
        peers.into_values().collect()
    }

    /// The [`shared_settings`](crate::Config::shared_settings) with which each member has last started. Members that leave are omitted.
    #[doc(hidden)]
    pub fn shared_settings(&self) -> BTreeMap<NodeId, Vec<SharedSetting>> {
        let controller = self.controller();
        let map = controller.map.get();

        let members = controller.members.all_in(&map).into_iter().map(|address| address.id);
        let staying = members.filter(|id| !map.departing.contains_key(id));
        staying.filter_map(|id| Some((id, map.registration(id)?.shared_settings.clone()))).collect()
    }

    /// The partitions led by this node whose replicas are being moved. If it leads `_cluster/0`, also those that should
    /// be moved but cannot, with the reason.
    pub fn moves(&self) -> Vec<Move> {
        let mut moves = self.inner.mover.moves();
        for waiting in waiting_moves(self.controller()) {
            if !moves.iter().any(|known| known.topic == waiting.topic && known.partition == waiting.partition) {
                moves.push(waiting);
            }
        }
        moves
    }

    /// Number of partitions in the whole cluster whose replicas are not where they should be, according to this node's
    /// map.
    pub fn pending_moves(&self) -> usize {
        pending_moves(&self.controller().map.get())
    }

    /// Removes a node from the cluster, running or not. Returns when this node knows it. Then the replicas of the node
    /// move to the others, and after that the node halts with [`Halt::Removed`](crate::halt::Halt::Removed). Works on
    /// any node, and has no further effect if it is repeated.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if the node cannot leave, with the reason and what to do; [`LogError::Unavailable`];
    /// [`LogError::UnknownOutcome`].
    pub async fn remove_node(&self, node: NodeId) -> Result<Removal, LogError> {
        self.refresh_members().await?;
        let controller = self.controller();
        if controller.map.get().removed.contains_key(&node) {
            return Ok(Removal { partitions: 0, forced: Vec::new() });
        }

        let members = controller.members.all();
        let ids = controller.members.ids();
        let unreachable: Vec<NodeId> = self.disconnected_peers().into_keys().collect();
        let partitions = check_removal(&controller.map.get(), &ids, &unreachable, node)?;

        // The map does not know a configured node that has never started.
        let is_registered = controller.map.get().nodes.contains_key(&node);
        if let Some(member) = members.iter().find(|member| member.id == node && !is_registered) {
            self.change_map(Event::NodeRegistered(member.to_wire())).await?;
        }
        self.change_map(Event::NodeLeaves(NodeLeaves { id: node })).await?;

        let map = controller.map.get();
        if map.departing.contains_key(&node) || map.removed.contains_key(&node) {
            return Ok(Removal { partitions, forced: Vec::new() });
        }
        Err(LogError::Unavailable("the nodes or the topics have just changed: try again".into()))
    }

    /// As [`Log::remove_node`], for a node that is lost for good. **This can lose acknowledged records**: partitions that
    /// have no majority without it go on with the replica that is left, or begin again empty, at offset 0.
    ///
    /// # Errors
    /// Also [`LogError::Invalid`] if the node answers, or if a service depends on the records that would be lost.
    pub async fn remove_lost_node(&self, node: NodeId) -> Result<Removal, LogError> {
        self.refresh_members().await?;
        let controller = self.controller();
        if controller.map.get().removed.contains_key(&node) {
            return Ok(Removal { partitions: 0, forced: Vec::new() });
        }

        let ids = controller.members.ids();
        let is_unreachable = |other: &NodeId| *other != self.node() && !self.peers().is_connected(*other);
        let unreachable: Vec<NodeId> = ids.iter().copied().filter(is_unreachable).collect();
        check_removal(&controller.map.get(), &ids, &unreachable, node)?;

        let mut lost = lost_partitions(&controller.map.get(), &unreachable, node)?;
        lost.extend(self.lost_in_moves(node, &unreachable).await?);
        for partition in &lost {
            self.check_loss(partition).await?;
        }

        let mut removal = self.remove_node(node).await?;
        for LostPartition { event, outcome, .. } in lost {
            self.change_map(Event::PartitionForced(event)).await?;
            tracing::warn!(lost = node, "{outcome}");
            removal.forced.push(outcome);
        }
        Ok(removal)
    }

    /// The partitions that were moving to a lost node, and have no majority without it.
    async fn lost_in_moves(&self, node: NodeId, unreachable: &[NodeId]) -> Result<Vec<LostPartition>, LogError> {
        let moves: Vec<_> = {
            let map = self.controller().map.get();
            let moves =
                map.partitions().filter(|(.., plan)| plan.hosts.contains(&node) && !plan.replicas.contains(&node));
            moves.map(|(id, topic, plan)| (id, topic.to_owned(), plan.clone())).collect()
        };

        let mut lost = Vec::new();
        for (id, topic, plan) in moves {
            // Another replica that is missing may have later entries.
            if plan.hosts.iter().any(|host| *host != node && unreachable.contains(host)) {
                continue;
            }

            let mut replicas = Vec::new();
            for host in plan.hosts.iter().copied().filter(|host| *host != node) {
                let state = self.ask_without_node(host, &topic, id, node).await?;
                replicas.push((host, state));
            }
            lost.extend(lost_in_move((id, &topic, &plan), &replicas));
        }
        Ok(lost)
    }

    /// Asks the replica on `host` for its last entry, and whether its voters have a majority without `node`.
    async fn ask_without_node(
        &self,
        host: NodeId,
        topic: &str,
        id: PartitionId,
        node: NodeId,
    ) -> Result<WithoutNode, LogError> {
        let number = id.partition();
        let failed = |why: &str| LogError::Unavailable(format!("cannot ask node {host} about {topic}/{number}: {why}"));

        if host == self.node() {
            return Ok(self.inner.hosted.partition(id).ok_or_else(|| failed("it is being opened"))?.without_node(node));
        }

        let link = self.peers().link(host).ok_or_else(|| failed("it is not connected"))?;
        let answer = link.request(id, peer_request::Body::WithoutNode(node), self.timing().read_timeout).await;
        match answer.map_err(|error| failed(&error.to_string()))? {
            peer_response::Body::WithoutNode(state) => Ok(state),
            _ => Err(failed("unexpected response")),
        }
    }

    /// Fails if the partition would lose records, and belongs to a service or is read by one. New records would reuse the lost
    /// offsets, and a service that has read past these offsets would skip them.
    async fn check_loss(
        &self,
        LostPartition { topic, event, loses_records, .. }: &LostPartition,
    ) -> Result<(), LogError> {
        if !loses_records {
            return Ok(());
        }

        let source = PartitionId::new(event.topic_id, event.partition).0;
        let request = SourceOffsetRequest { source, topic: topic.clone(), start: 0 };
        let why = match self.controller().slowest_listener(request).await {
            _ if self.topic(topic).is_some_and(|found| found.service.as_ref() == Some(topic)) => {
                "it has the state of a service".into()
            }
            Ok(None) => return Ok(()),
            Ok(Some((_, listener))) => format!("{listener} listens to it"),
            Err(why) => why,
        };

        Err(LogError::Invalid(format!(
            "{topic}/{} cannot go on without its records: {why}. Delete its topic, or restore a backup",
            event.partition
        )))
    }

    /// Cancels [`Log::remove_node`]. Replicas that have moved stay where they are.
    ///
    /// # Errors
    /// [`LogError::Invalid`] if the node has left already, or if another one has taken its place;
    /// [`LogError::Unavailable`]; [`LogError::UnknownOutcome`].
    pub async fn keep_node(&self, node: NodeId) -> Result<(), LogError> {
        self.refresh_members().await?;
        self.check_keeping(node)?;

        self.change_map(Event::NodeStays(NodeStays { id: node })).await?;
        // The node may have left just before the event was applied.
        self.check_keeping(node)
    }

    fn check_keeping(&self, node: NodeId) -> Result<(), LogError> {
        let controller = self.controller();
        let members = controller.members.ids();
        check_keeping(&controller.map.get(), &members, node)
    }

    /// Changes the number of replicas per partition. Returns when this node knows it; the replicas are created and
    /// removed in the background.
    ///
    /// # Errors
    /// [`LogError::UnknownTopic`]; [`LogError::Invalid`] if there are fewer nodes; [`LogError::Unavailable`];
    /// [`LogError::UnknownOutcome`].
    pub async fn set_replication(&self, topic: &str, replication: u32) -> Result<Topic, LogError> {
        self.controller().set_replication(topic, replication).await
    }

    /// Waits until this node has applied all earlier changes of the cluster map.
    pub(super) async fn refresh_members(&self) -> Result<(), LogError> {
        self.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await.map(drop)
    }
}
