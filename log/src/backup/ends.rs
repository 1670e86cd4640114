//! Finds where the logs of all partitions end, and tells all nodes which entries a continuous backup still needs.
//!
//! A linearizable read of each partition would wake all quiet groups. So each node is asked once about all of its replicas. If a
//! majority of the voters has no entry beyond the last applied one, then no later entry can have been acknowledged. Only the other
//! partitions, which are awake anyway, get a linearizable read.
use crate::{
    cluster::{CLUSTER_TOPIC, Map},
    decoding::decode_list,
    error::LogError,
    id::{NodeId, PartitionId},
    log::Log,
    peer::ReplicaRequestError,
    topic::PEOPLE_TOPIC,
    world,
};
use bytes::Bytes;
use corduroy_proto::v1::{
    self as pb, ReadReplicaRequest, peer_request, peer_response, read_replica_request::Part as Wanted,
    read_replica_response::Part,
};
use futures::future::join_all;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Time limit for the answer of a node.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for a linearizable read. A client waits three seconds for all ends.
const READ_TIMEOUT: Duration = Duration::from_millis(1500);

/// Reads the ends of all logs, in three steps.
///
/// A consumer appends its output before it commits its cursor. So the ends of the second step have the output of all commits below the
/// ends of the first one, and a restore can keep these commits. Likewise a key exists before it seals anything, so the keys are last.
pub(super) async fn read_ends(log: &Log) -> Result<pb::ClusterEnds, LogError> {
    let began = log.time().estimate.0;
    let mut reader =
        EndReader { log, nodes: log.nodes().iter().map(|node| node.id).collect(), failures: BTreeMap::new() };

    let first = MapView::read(log).await?;
    let before = reader.read(&first.partitions).await;

    // A consumer may have written to a topic that was created meanwhile.
    let map = MapView::read(log).await?;
    let mut ends = reader.read(&map.partitions).await;
    ends.extend(reader.read(&map.key_partitions).await);
    ends.insert(PartitionId::CLUSTER, map.end);

    let all = [PartitionId::CLUSTER].into_iter().chain(map.partitions).chain(map.key_partitions);
    let logs = all.map(|id| pb::LogEnd {
        partition: id.0,
        replica: ends.remove(&id),
        cursors_end: before.get(&id).map_or(0, |end| end.next),
        failure: reader.failures.remove(&id).unwrap_or_default(),
    });
    let logs = logs.collect();

    // The logs may name a node that has joined meanwhile.
    log.controller().refresh_map().await?;
    let cluster = Some(identity(log, &log.controller().map.get()));
    let now = log.time();
    let confirmed = now.earliest.map_or(0, |time| time.0);
    Ok(pb::ClusterEnds { cluster, began, ended: now.estimate.0.max(began), confirmed, topics: map.topics, logs })
}

fn identity(log: &Log, map: &Map) -> pb::ClusterIdentity {
    let id = Bytes::copy_from_slice(&log.cluster().0);
    let incarnations = map.nodes.values().map(|node| &node.incarnation).chain(map.removed_incarnations.values());
    pb::ClusterIdentity {
        origin: map.restores.first().map_or(&id, |restore| &restore.old_cluster).clone(),
        id,
        incarnations: incarnations.filter(|incarnation| !incarnation.is_empty()).cloned().collect(),
        last_node: map.nodes.keys().chain(map.removed.keys()).copied().max().unwrap_or_default(),
        restored_at: map.restores.last().map_or(0, |restore| restore.time),
    }
}

/// The end of the log of the cluster map, and the partitions that the map has there.
struct MapView {
    end: pb::ReplicaEnd,
    topics: Vec<pb::TopicName>,
    partitions: Vec<PartitionId>,
    /// Those with the keys of people, which are not among the others.
    key_partitions: Vec<PartitionId>,
}

impl MapView {
    async fn read(log: &Log) -> Result<Self, LogError> {
        let controller = log.controller();
        controller.refresh_map().await?;
        let replica = log.partition(CLUSTER_TOPIC, 0)?;

        // The map changes under the lock of the applied state. So it belongs to an end that is equal before and after it is read.
        loop {
            let end = replica.applied_end();
            let view = MapView::of(&controller.map.get(), end);
            if replica.applied_end().next == view.end.next {
                return Ok(view);
            }
        }
    }

    fn of(map: &Map, end: pb::ReplicaEnd) -> Self {
        let names = map.topics.iter().map(|(name, topic)| (topic.id, name.as_str()));
        let names = [(PartitionId::CLUSTER.topic(), CLUSTER_TOPIC)].into_iter().chain(names);
        let partitions = |with_keys: bool| {
            let all = map.partitions().filter(|(_, topic, _)| (*topic == PEOPLE_TOPIC) == with_keys);
            all.map(|(id, ..)| id).collect()
        };

        MapView {
            end,
            topics: names.map(|(id, name)| pb::TopicName { id, name: name.into() }).collect(),
            partitions: partitions(false),
            key_partitions: partitions(true),
        }
    }
}

/// Reads ends several times, but waits only once for a node or a partition that does not answer.
struct EndReader<'a> {
    log: &'a Log,
    /// The nodes that have answered so far.
    nodes: BTreeSet<NodeId>,
    /// Why the ends of these partitions may lack acknowledged entries.
    failures: BTreeMap<PartitionId, String>,
}

impl EndReader<'_> {
    /// The ends of those partitions that have a replica which answers.
    async fn read(&mut self, partitions: &[PartitionId]) -> BTreeMap<PartitionId, pb::ReplicaEnd> {
        let mut ends = BTreeMap::new();
        if partitions.is_empty() {
            return ends;
        }

        let replicas = self.ask_nodes().await;
        let mut unsettled = Vec::new();
        for id in partitions {
            let replicas = replicas.get(id).map_or(&[][..], Vec::as_slice);
            let Some(newest) =
                replicas.iter().max_by_key(|replica| replica.end.as_ref().map(|end| (end.next, end.first_offset)))
            else {
                self.failures.insert(*id, "no node with a replica answers".into());
                continue;
            };

            let end = newest.end.clone().unwrap_or_default();
            if !is_settled(newest, replicas) && !self.failures.contains_key(id) {
                unsettled.push(confirm(self.log, *id, end.node));
            }
            ends.insert(*id, end);
        }

        for (id, confirmed) in join_all(unsettled).await {
            match confirmed {
                Ok(end) => drop(ends.insert(id, end)),
                Err(why) => drop(self.failures.insert(id, why)),
            }
        }
        ends
    }

    async fn ask_nodes(&mut self) -> BTreeMap<PartitionId, Vec<pb::ReplicaProgress>> {
        let log = self.log;
        let answers = join_all(self.nodes.iter().map(|&node| async move { (node, ask_node(log, node).await) })).await;

        let mut replicas = BTreeMap::<_, Vec<_>>::new();
        for (node, answer) in answers {
            if answer.is_none() {
                self.nodes.remove(&node);
            }
            for replica in answer.into_iter().flat_map(|answer| answer.replicas) {
                replicas.entry(PartitionId(replica.partition)).or_default().push(replica);
            }
        }
        replicas
    }
}

async fn ask_node(log: &Log, node: NodeId) -> Option<pb::NodeProgress> {
    if node == log.node() {
        return Some(log.controller().hosted.progress());
    }

    let link = log.peers().link(node)?;
    match link.request(PartitionId::CLUSTER, peer_request::Body::Progress(true), ASK_TIMEOUT).await {
        Ok(peer_response::Body::Progress(progress)) => decode_list(progress),
        _ => None,
    }
}

/// Whether no entry after those that `newest` has applied can have been acknowledged. The next entry would be on a majority of the voters.
fn is_settled(newest: &pb::ReplicaProgress, replicas: &[pb::ReplicaProgress]) -> bool {
    let next = newest.end.as_ref().map_or(0, |end| end.next);
    let is_voter =
        |replica: &pb::ReplicaProgress| replica.end.as_ref().is_some_and(|end| newest.voters.contains(&end.node));
    let without_more = replicas.iter().filter(|replica| is_voter(replica) && replica.stored <= next);
    2 * without_more.count() > newest.voters.len()
}

/// Reads the end of a partition at a node, after a majority has confirmed it.
async fn confirm(log: &Log, id: PartitionId, node: NodeId) -> (PartitionId, Result<pb::ReplicaEnd, String>) {
    let request = ReadReplicaRequest { partition: id.0, node, part: Some(Wanted::End(true)) };
    let result = match world::timeout(READ_TIMEOUT, Box::pin(read_replica_at(log, node, request))).await {
        Ok(Ok(response)) => match response.part {
            Some(Part::End(end)) => Ok(end),
            Some(Part::Retry(why)) => Err(why),
            _ => Err(format!("node {node} sent an unexpected answer")),
        },
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no majority of its replicas answers".into()),
    };
    (id, result)
}

/// Reads the replica on a node.
pub(super) async fn read_replica_at(
    log: &Log,
    node: NodeId,
    request: ReadReplicaRequest,
) -> Result<pb::ReadReplicaResponse, ReplicaRequestError> {
    let id = PartitionId(request.partition);
    if node == log.node() {
        let partition = log.controller().hosted.partition(id).ok_or(ReplicaRequestError::NotOpen(node))?;
        return Ok(partition.read_replica(request.part).await);
    }

    let link = log.peers().bulk(node).ok_or(ReplicaRequestError::NoLink(node))?;
    match link.request(id, peer_request::Body::ReadReplica(request), log.timing().read_timeout).await? {
        peer_response::Body::ReadReplica(response) => Ok(response),
        _ => Err(ReplicaRequestError::UnexpectedAnswer(node)),
    }
}

/// Tells all nodes how far the continuous backup has come. A node that misses this may purge too early, which costs a larger copy.
pub(super) async fn announce(log: &Log, position: pb::BackupPosition) {
    log.controller().host.backup.set(&position);
    let position = Bytes::from(position.encode_to_vec());

    let links =
        log.nodes().into_iter().filter(|node| node.id != log.node()).filter_map(|node| log.peers().link(node.id));
    let requests = links.map(|link| {
        let body = peer_request::Body::BackupPosition(position.clone());
        async move { link.request(PartitionId::CLUSTER, body, ASK_TIMEOUT).await.ok() }
    });
    join_all(requests).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: NodeId, applied: u64, stored: u64) -> pb::ReplicaProgress {
        let end = Some(pb::ReplicaEnd { node, next: applied, ..Default::default() });
        pb::ReplicaProgress { partition: 1, end, stored, voters: vec![1, 2, 3] }
    }

    #[test]
    fn end_is_settled_only_if_a_majority_of_voters_has_nothing_more() {
        let newest = replica(1, 5, 5);
        let settles = |other| is_settled(&newest, &[newest.clone(), other]);
        assert!(settles(replica(2, 5, 5)) && settles(replica(2, 3, 4)));
        assert!(!settles(replica(2, 5, 6)), "nodes 2 and 3 may have committed entry 5");
        assert!(!settles(replica(4, 5, 5)), "a learner does not count");

        let changing = pb::ReplicaProgress { voters: Vec::new(), ..newest.clone() };
        assert!(!is_settled(&changing, &[changing.clone(), replica(2, 5, 5)]));
    }
}
