//! Admin calls that remove nodes, change the replication of a topic, finalize an upgrade, or resume a restored cluster. Also the
//! parts of the cluster status that say which nodes run each service, and which replicas are being moved.
use crate::{Admin, Error, NodeView, TopicInfo, admin::topic, retry::CallKind};
use corduroy_proto::{Removal, v1};
use std::{collections::BTreeMap, time::Duration};

/// A service, and the nodes that run it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceView {
    /// Name of the service.
    pub name: String,
    /// Number of nodes that the service needs. 0: unknown, because it has not started and none of its nodes answers.
    pub replication: u32,
    /// Ids of the nodes that run it and answer.
    pub running: Vec<u64>,
    /// Whether its topic exists. Until then it accepts no commands.
    pub has_started: bool,
}

/// The services that have a topic, or that a node has announced.
pub(crate) fn merge_services(
    answers: &[v1::NodeStatusResponse],
    nodes: &BTreeMap<u64, NodeView>,
    topics: &BTreeMap<String, TopicInfo>,
) -> Vec<ServiceView> {
    let announced = nodes.values().flat_map(|node| &node.services).map(|name| (name, 0));
    let waiting = answers.iter().flat_map(|answer| &answer.waiting_services);
    let started = topics.values().filter(|topic| topic.service.as_ref() == Some(&topic.name));

    let mut needed: BTreeMap<&String, u32> = announced.collect();
    needed.extend(waiting.map(|service| (&service.name, service.replication)));
    needed.extend(started.map(|topic| (&topic.name, topic.replication)));

    let services = needed.into_iter().map(|(name, replication)| {
        let running = nodes.values().filter(|node| node.pid.is_some() && node.services.contains(name));
        ServiceView {
            name: name.clone(),
            replication,
            running: running.map(|node| node.id).collect(),
            has_started: topics.contains_key(name),
        }
    });
    services.collect()
}

/// A partition whose replicas are being moved, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveView {
    /// Topic name.
    pub topic: String,
    /// Partition number within the topic.
    pub partition: u32,
    /// Ids of the nodes with a replica, the preferred leader first.
    pub from: Vec<u64>,
    /// Ids of the nodes that will have one, in the same order.
    pub to: Vec<u64>,
    /// Number of entries that the slowest new replica has.
    pub copied: u64,
    /// Number of entries of the partition.
    pub entries: u64,
    /// How long the leader has been moving the replicas.
    pub since: Duration,
    /// Why the move is stalled. `None`: it makes progress.
    pub waits_for: Option<String>,
}

impl MoveView {
    /// Ids of the nodes that lose their replica, such as `1, 3`. `-`: none.
    pub fn losing(&self) -> String {
        only_in(&self.from, &self.to)
    }

    /// Ids of the nodes that get a replica, such as `1, 3`. `-`: none.
    pub fn getting(&self) -> String {
        only_in(&self.to, &self.from)
    }

    /// How much the slowest new replica has, in percent of the entries.
    pub fn percent(&self) -> u64 {
        self.copied.saturating_mul(100).checked_div(self.entries).map_or(0, |percent| percent.min(100))
    }
}

fn only_in(nodes: &[u64], others: &[u64]) -> String {
    let nodes: Vec<String> = nodes.iter().filter(|node| !others.contains(node)).map(u64::to_string).collect();
    if nodes.is_empty() { "-".to_owned() } else { nodes.join(", ") }
}

impl From<&v1::Move> for MoveView {
    fn from(status: &v1::Move) -> Self {
        MoveView {
            topic: status.topic.clone(),
            partition: status.partition,
            from: status.from.clone(),
            to: status.to.clone(),
            copied: status.copied,
            entries: status.entries,
            since: Duration::from_millis(status.since_millis),
            waits_for: status.waits_for.clone(),
        }
    }
}

impl Admin {
    /// Moves the replicas of a node to other nodes, and then removes it from the cluster. Returns the number of
    /// partitions to move, without waiting for them: [`Admin::cluster`] shows the progress. The node may be dead, or may
    /// have left already.
    ///
    /// # Errors
    /// `Invalid` if the other nodes cannot take the replicas; the message says what to do.
    /// `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn remove_node(&self, id: u64) -> Result<u32, Error> {
        let removed = self.call(CallKind::Idempotent, |mut node| async move {
            Ok(node.remove_node(v1::RemoveNodeRequest { id, force: false }).await?.into_inner())
        });
        Ok(removed.await?.partitions)
    }

    /// As [`Admin::remove_node`], for a node that is lost for good. **This can lose acknowledged records**: partitions that
    /// have no majority without it go on with the replica that is left, or begin again empty, at offset 0.
    ///
    /// # Errors
    /// Also `Invalid` if the node answers, or if a service depends on the records that would be lost.
    pub async fn remove_lost_node(&self, id: u64) -> Result<Removal, Error> {
        let removed = self.call(CallKind::Idempotent, |mut node| async move {
            Ok(node.remove_node(v1::RemoveNodeRequest { id, force: true }).await?.into_inner())
        });
        removed.await.map(|removed| Removal { partitions: removed.partitions, forced: removed.forced })
    }

    /// Cancels [`Admin::remove_node`]. Replicas that have moved stay where they are.
    ///
    /// # Errors
    /// `Invalid` if the node has left already; `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn keep_node(&self, id: u64) -> Result<(), Error> {
        let kept = self.call(CallKind::Idempotent, |mut node| async move {
            Ok(node.keep_node(v1::KeepNodeRequest { id }).await?.into_inner())
        });
        kept.await.map(drop)
    }

    /// Resumes a cluster that was restored from a backup. Until then it is *held*: services execute nothing, and retention deletes no
    /// records. Returns whether it was held.
    ///
    /// # Errors
    /// `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn resume_cluster(&self) -> Result<bool, Error> {
        let resumed = self.call(CallKind::Idempotent, |mut node| async move {
            Ok(node.resume_cluster(v1::ResumeClusterRequest {}).await?.into_inner())
        });
        resumed.await.map(|resumed| resumed.was_held)
    }

    /// Lets the cluster use the formats of the release that all its nodes run, and returns that protocol version. **No node can go back
    /// to an earlier release afterwards.** Repeating this has no further effect.
    ///
    /// # Errors
    /// `Invalid` if a member runs an older release or does not answer; `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn finalize_upgrade(&self) -> Result<u32, Error> {
        let finalized = self.call(CallKind::Idempotent, |mut node| async move {
            Ok(node.finalize_upgrade(v1::FinalizeUpgradeRequest {}).await?.into_inner())
        });
        finalized.await.map(|finalized| finalized.protocol)
    }

    /// Changes the number of replicas of a topic. They are created or removed in the background.
    ///
    /// # Errors
    /// `UnknownTopic`; `Invalid` if there are not enough nodes; `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn set_replication(&self, name: &str, replication: u32) -> Result<TopicInfo, Error> {
        self.alter(v1::AlterTopicRequest { name: name.to_owned(), replication, ..Default::default() }).await
    }

    /// Adds partitions until a topic has `total`. Succeeds if it has that many already.
    ///
    /// No record moves. Keys change their partition, so the order of a key's records across the change is not kept. A retention
    /// by size grows in proportion, and each existing cursor begins the new partitions at offset 0.
    ///
    /// # Errors
    /// `UnknownTopic`; `Invalid` for fewer partitions, more than the limit, a key index, or a topic of a service or of the nodes;
    /// `NotAllowed`, `Unavailable`, `UnknownOutcome`.
    pub async fn add_partitions(&self, topic: &str, total: u32) -> Result<TopicInfo, Error> {
        self.alter(v1::AlterTopicRequest { name: topic.to_owned(), partitions: total, ..Default::default() }).await
    }

    pub(crate) async fn alter(&self, request: v1::AlterTopicRequest) -> Result<TopicInfo, Error> {
        let altered = self.call(CallKind::Idempotent, |mut node| {
            let request = request.clone();
            async move { Ok(node.alter_topic(request).await?.into_inner()) }
        });
        altered.await?.topic.map(topic).ok_or_else(|| Error::Protocol("the response has no topic".into()))
    }
}
