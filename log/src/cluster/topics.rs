//! Creates, alters and deletes topics, from any node. Each change is an event in `_cluster/0`, the partition from which every node
//! builds the cluster map (its metadata). `propose` appends such events, also for all other changes of the map.
use super::{
    CLUSTER_TOPIC, Candidates, Controller, Map, NamedPartition, TopicPlan, appender::LOOKUP_TIME, candidates,
    check_topic, place,
};
use crate::{
    error::LogError,
    id::{NodeId, PartitionId},
    partition::AppendOptions,
    topic::{Topic, check_not_people, check_retention},
    world::{self, Instant},
};
use bytes::Bytes;
use corduroy_proto::{
    NewRecord, NewTopic, Retention,
    v1::{self as pb, ClusterEvent, cluster_event::Event},
};
use prost::Message as _;
use std::time::Duration;

/// Time to append an event, for which a leader may have to be elected first, and time to apply it on this node.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Controller {
    /// Appends an event to `_cluster/0`, and waits until this node has applied it.
    pub(crate) async fn propose(&self, event: Event) -> Result<(), LogError> {
        let replicas = self.members.active();
        let records = [NewRecord::new(ClusterEvent { event: Some(event) }.encode_to_vec())];
        let partition = NamedPartition { topic: CLUSTER_TOPIC, id: PartitionId::CLUSTER };
        let appended = self.appender.append(partition, &replicas, &AppendOptions::default(), &records, TIMEOUT).await;
        let offset = appended.map_err(add_likely_cause)?.first_offset;

        let applied = self.map.wait(|map| (map.next > offset).then_some(()));
        let applied = world::timeout(TIMEOUT, applied).await;
        applied.map_err(|_| LogError::UnknownOutcome(format!("this node has not applied _cluster/0 up to {offset}")))
    }

    /// Creates a topic. Returns when this node has applied it.
    pub(crate) async fn create_topic(&self, new: NewTopic, kafka: pb::KafkaSettings) -> Result<Topic, LogError> {
        check_topic(&new, self.host.limits.partitions)?;
        check_retention(new.retention)?;
        // If the topic seems to exist, this node's map may be behind a deletion.
        if self.topic_id(&new.name).is_ok() {
            self.refresh_map_in_time().await?;
        }

        let nodes = self.members.staying();
        let Candidates { nodes, replicas } = {
            let map = self.map.get();
            if map.topics.contains_key(&new.name) {
                return Err(LogError::TopicExists(new.name));
            }
            candidates(&new, &nodes, &map.nodes)?
        };

        let nodes = self.usable_nodes(nodes, replicas);
        let request: Bytes = self.host.env.rng.next_id().to_vec().into();
        let placed = place(&new.name, new.partitions, replicas, &nodes, &self.map.get());
        let created = pb::TopicCreated {
            request_id: request.clone(),
            name: new.name.clone(),
            replication: new.replication.unwrap_or_default(),
            key_index: new.key_index,
            service: new.service.clone().unwrap_or_default(),
            retention: (new.retention != Retention::ALL).then(|| new.retention.into()),
            kafka: (kafka != pb::KafkaSettings::default()).then_some(kafka),
            partitions: placed.into_iter().map(|replicas| pb::PartitionPlacement { replicas }).collect(),
        };
        self.propose(Event::TopicCreated(created)).await?;

        let map = self.map.get();
        match map.topics.get(&new.name) {
            Some(plan) if plan.request == request => Ok(topic(&map, &new.name, plan)),
            None if nodes.iter().any(|node| map.removed.contains_key(node) || map.departing.contains_key(node)) => {
                let text = format!("topic {:?} was not created, because a node was just removed: try again", new.name);
                Err(LogError::Unavailable(text))
            }
            _ => Err(LogError::TopicExists(new.name)),
        }
    }

    /// The candidates on which new partitions with this number of replicas are placed.
    fn usable_nodes(&self, nodes: Vec<NodeId>, replicas: u32) -> Vec<NodeId> {
        let is_running = |node: &NodeId| *node == self.host.node || self.host.peers.is_connected(*node);
        let running: Vec<NodeId> = nodes.iter().copied().filter(is_running).collect();

        // Nodes that are down get replicas too, unless a partition could lack a majority because of them. Such a partition works at
        // once, and need not move when the nodes are back.
        let may_lack_majority = 2 * (nodes.len() - running.len()) >= replicas as usize;
        if may_lack_majority && running.len() >= replicas as usize { running } else { nodes }
    }

    /// Adds partitions until a topic has `total`. Returns when this node has applied it.
    pub(crate) async fn add_partitions(&self, name: &str, total: u32) -> Result<Topic, LogError> {
        if name.starts_with('_') {
            return Err(LogError::Invalid(format!("{name} is a topic of the nodes, and cannot get more partitions")));
        }
        self.refresh_map_in_time().await?;

        let plan = self.map.get().topics.get(name).cloned();
        let plan = plan.ok_or_else(|| self.missing_topic(name))?;
        let before = plan.partitions.len() as u32;
        let current = topic(&self.map.get(), name, &plan);
        if total == before {
            return Ok(current);
        }
        current.check_growth(total, self.host.limits.partitions)?;

        let partitions = self.place_added(name, &plan, total)?;
        self.propose(Event::PartitionsAdded(pb::PartitionsAdded { topic_id: plan.id, before, partitions })).await?;

        let map = self.map.get();
        match map.topics.get(name).filter(|grown| grown.id == plan.id) {
            Some(grown) if grown.partitions.len() >= total as usize => Ok(topic(&map, name, grown)),
            Some(_) => Err(LogError::Unavailable(format!("topic {name:?} or its nodes have just changed: try again"))),
            None => Err(LogError::UnknownTopic(name.into())),
        }
    }

    /// Places the partitions that a topic lacks, as if it were created with `total`.
    fn place_added(&self, name: &str, plan: &TopicPlan, total: u32) -> Result<Vec<pb::PartitionPlacement>, LogError> {
        let replication = (plan.replication > 0).then_some(plan.replication);
        let wanted = NewTopic { replication, service: plan.service.clone(), ..NewTopic::new(name, total) };
        let staying = self.members.staying();
        let Candidates { nodes, replicas } = candidates(&wanted, &staying, &self.map.get().nodes)?;

        let nodes = self.usable_nodes(nodes, replicas);
        let placed = place(name, total, replicas, &nodes, &self.map.get());
        let added = placed.into_iter().skip(plan.partitions.len());
        Ok(added.map(|replicas| pb::PartitionPlacement { replicas }).collect())
    }

    /// Changes the number of replicas per partition. Returns when this node has applied it; the planner creates and
    /// removes the replicas.
    pub(crate) async fn set_replication(&self, name: &str, replication: u32) -> Result<Topic, LogError> {
        self.topic_id(name)?;
        self.check_replication(name, replication)?;
        self.alter(name, pb::TopicAltered { replication, ..Default::default() }).await
    }

    /// Checks that there is a node for each replica, according to this node's map.
    fn check_replication(&self, name: &str, replication: u32) -> Result<(), LogError> {
        let nodes = self.members.staying();
        let map = self.map.get();
        let plan = map.topics.get(name).ok_or_else(|| LogError::UnknownTopic(name.into()))?;

        let partitions = plan.partitions.len() as u32;
        let service = plan.service.clone();
        let wanted = NewTopic { replication: Some(replication), service, ..NewTopic::new(name, partitions) };
        candidates(&wanted, &nodes, &map.nodes)?;

        if map.possible_replicas(plan) < replication {
            return Err(LogError::Unavailable(format!(
                "topic {name:?}: some nodes have not registered yet; start them"
            )));
        }
        Ok(())
    }

    /// Changes which records a topic keeps. Returns when this node has applied it.
    pub(crate) async fn set_retention(&self, name: &str, retention: Retention) -> Result<Topic, LogError> {
        check_retention(retention)?;
        self.alter(name, pb::TopicAltered { retention: Some(retention.into()), ..Default::default() }).await
    }

    /// As [`Controller::set_retention`], and changes the settings for the Kafka port with the same event.
    pub(crate) async fn set_kafka_settings(
        &self,
        name: &str,
        retention: Retention,
        kafka: pb::KafkaSettings,
    ) -> Result<Topic, LogError> {
        check_retention(retention)?;
        let change = pb::TopicAltered { retention: Some(retention.into()), kafka: Some(kafka), ..Default::default() };
        self.alter(name, change).await
    }

    /// Pauses or resumes the service of a topic. Returns when this node has applied it.
    pub(crate) async fn set_paused(&self, name: &str, is_paused: bool) -> Result<(), LogError> {
        self.alter(name, pb::TopicAltered { is_paused: Some(is_paused), ..Default::default() }).await.map(drop)
    }

    fn topic_id(&self, name: &str) -> Result<u32, LogError> {
        let id = self.map.get().topics.get(name).map(|plan| plan.id);
        id.ok_or_else(|| self.missing_topic(name))
    }

    /// Changes the settings of a topic. `change` needs only the settings that change.
    ///
    /// A request that was delayed does not undo a later one: its sender may have given up, and gone on at another node.
    async fn alter(&self, name: &str, change: pb::TopicAltered) -> Result<Topic, LogError> {
        let pb::TopicAltered { replication, retention, is_paused, kafka, .. } = change;
        // The keys need as many replicas as the data that they encrypt, so that number can be changed.
        if replication == 0 {
            check_not_people(name, if is_paused.is_some() { "paused" } else { "altered" })?;
        }

        let began = Instant::now();
        let topic_id = self.topic_id(name)?;
        loop {
            let alterations = self.map.get().topics.get(name).map(|plan| plan.alterations);
            let altered = pb::TopicAltered { name: name.into(), topic_id, alterations, ..change };
            self.propose(Event::TopicAltered(altered)).await?;

            let map = self.map.get();
            let plan = map.topics.get(name).filter(|plan| plan.id == topic_id);
            let plan = plan.ok_or_else(|| LogError::UnknownTopic(name.into()))?;
            let has_retention = retention.is_none_or(|wanted| plan.retention == wanted.into());
            let has_pause = is_paused.is_none_or(|wanted| plan.is_paused == wanted);
            let has_kafka = kafka.is_none_or(|wanted| plan.kafka == wanted);
            if has_retention && has_pause && has_kafka && [0, plan.replication].contains(&replication) {
                return Ok(topic(&map, name, plan));
            }
            drop(map);

            if replication > 0 {
                // A node may have begun to leave just before the event.
                self.check_replication(name, replication)?;
            }
            if began.elapsed() > LOOKUP_TIME {
                return Err(LogError::Invalid(format!(
                    "topic {name:?} was altered while this request waited: check its settings before you change them again"
                )));
            }
        }
    }

    /// Deletes a topic. Returns when this node has applied it.
    pub(crate) async fn delete_topic(&self, name: &str) -> Result<(), LogError> {
        check_not_people(name, "deleted")?;
        let topic_id = self.topic_id(name)?;

        // Fail fast if this node is cut off. Otherwise the deletion could take effect much later, when its sender has given up and
        // uses the topic again through another node.
        self.refresh_map_in_time().await?;
        if self.topic_id(name)? != topic_id {
            return Err(LogError::Invalid(format!(
                "topic {name:?} was just deleted and created again: check it before you delete the new one"
            )));
        }

        let request_id = self.host.env.rng.next_id().to_vec().into();
        let deleted = pb::TopicDeleted { request_id, name: name.into(), topic_id };
        self.propose(Event::TopicDeleted(deleted)).await?;
        Ok(())
    }

    /// Makes sure that the map has all earlier changes. Fails after `LOOKUP_TIME`, instead of waiting for a broken link to heal.
    pub(crate) async fn refresh_map_in_time(&self) -> Result<(), LogError> {
        let late = || LogError::Unavailable(format!("no answer within {LOOKUP_TIME:?}"));
        let refreshed = world::timeout(LOOKUP_TIME, Box::pin(self.refresh_map())).await;
        refreshed.unwrap_or_else(|_| Err(late())).map_err(add_likely_cause)
    }
}

/// Converts a topic of the map to the public type.
pub(crate) fn topic(map: &Map, name: &str, plan: &TopicPlan) -> Topic {
    let wanted = plan.partitions.iter().map(|partition| map.wanted_replicas(plan, partition.order()));
    Topic {
        name: name.into(),
        id: plan.id,
        partitions: plan.partitions.iter().map(|partition| partition.replicas.clone()).collect(),
        replication: plan.replication.max(wanted.max().unwrap_or_default() as u32),
        key_index: plan.key_index,
        service: plan.service.clone(),
        retention: plan.retention,
    }
}

/// Adds the likely cause to an error that means that no leader could be reached.
fn add_likely_cause(error: LogError) -> LogError {
    match error {
        LogError::NotLeader { .. } | LogError::Unavailable(_) => LogError::Unavailable(format!(
            "the cluster map cannot change: is a majority of its voters running? ({error})"
        )),
        other => other,
    }
}
