//! Replicas that move while nodes are cut off or die, and nodes without their disks, in virtual time. Most tests write
//! the plans themselves.
use corduroy_log::{
    CLUSTER_TOPIC, Consistency, Log, NewRecord, NewTopic, NodeId, Offset, PartitionId,
    testing::{Probe, ReplicaMembership, Sim, SimCluster, SimLink, rounds},
    world,
};
use corduroy_proto::v1::{ClusterEvent, PartitionPlanned, cluster_event::Event};
use futures::future::{join, join_all, pending, select};
use prost::Message as _;
use std::{cell::Cell, pin::pin, time::Duration};

const TOPIC: &str = "order";
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// The steps of a move: three entries that change the members, and the report to the cluster map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Learner,
    TwoSets,
    NewSet,
    Report,
}

/// A node that takes part in a move.
#[derive(Clone, Copy, Debug)]
enum Role {
    Leader,
    Newcomer,
    Leaving,
    MapLeader,
}

/// A partition with three replicas, in a cluster of five nodes.
struct Group {
    cluster: SimCluster,
    id: PartitionId,
    /// The replicas, the leader first. It does not lead the cluster map.
    replicas: [NodeId; 3],
    /// A node without a replica, which does not lead the cluster map either.
    spare: NodeId,
}

impl Group {
    async fn start(sim: &Sim) -> Self {
        let cluster = SimCluster::new(sim, 5);
        cluster.start().await;
        let new = NewTopic { replication: Some(3), ..NewTopic::new(TOPIC, 5) };
        let topic = cluster.create_topic(new).await.unwrap();
        let map = cluster.await_leader(CLUSTER_TOPIC, 0).await;
        let leads = |partition: u32| cluster.leader(TOPIC, partition).filter(|leader| *leader != map);
        let (partition, leader) = (0..5).find_map(|partition| Some((partition, leads(partition)?))).unwrap();
        let mut replicas = topic.partitions[partition as usize].clone();
        let spare = cluster.nodes().into_iter().find(|node| !replicas.contains(node) && *node != map).unwrap();
        replicas.sort_by_key(|node| *node != leader);
        Group { cluster, id: PartitionId::new(topic.id, partition), replicas: replicas.try_into().unwrap(), spare }
    }

    /// Plans other replicas, as the cluster does when a node leaves. `replaces` is the last plan, or 0. Returns the new
    /// one.
    async fn plan(&self, replicas: &[NodeId], replaces: Offset) -> Offset {
        let topic_id = self.id.topic();
        let partition = self.id.partition();
        let replicas = replicas.to_vec();
        let planned = PartitionPlanned { topic_id, partition, replicas, replaces };
        let event = ClusterEvent { event: Some(Event::PartitionPlanned(planned)) }.encode_to_vec();
        self.cluster.append(CLUSTER_TOPIC, 0, vec![NewRecord::new(event)]).await.unwrap().first_offset
    }

    fn probe(&self, node: NodeId) -> Option<Probe> {
        let mut partitions = self.cluster.log(node)?.partitions().into_iter();
        partitions.find(|partition| partition.id() == self.id).map(Probe::new)
    }

    /// The sets of voters, as far as a node knows.
    fn voters(&self, node: NodeId) -> Vec<Vec<NodeId>> {
        self.probe(node).and_then(|probe| probe.membership()).map(|membership| membership.voters).unwrap_or_default()
    }

    /// Whether the last membership in the log of a node has two sets of voters, and is committed.
    fn is_between_two_sets(&self, node: NodeId) -> bool {
        let Some(probe) = self.probe(node) else { return false };
        let membership = probe.membership();
        membership.is_some_and(|last| last.voters.len() == 2 && probe.status().committed >= Some(last.entry))
    }

    /// The last step of a move away from these voters. `None`: it has not begun.
    fn last_step(&self, from: &[NodeId]) -> Option<Step> {
        let memberships = self.cluster.nodes().into_iter().filter_map(|node| self.probe(node)?.membership());
        let ReplicaMembership { entry, voters } = memberships.max_by_key(|membership| membership.entry)?;
        let map = self.cluster.leader(CLUSTER_TOPIC, 0).and_then(|node| self.cluster.log(node));
        match &voters[..] {
            [set] if set == from => (entry.index > 0).then_some(Step::Learner),
            [_] if map.is_some_and(|map| map.pending_moves() == 0) => Some(Step::Report),
            [_] => Some(Step::NewSet),
            _ => Some(Step::TwoSets),
        }
    }

    async fn wait_until(&self, what: &str, is_so: impl Fn() -> bool) {
        wait_until(self.cluster.sim(), what, is_so).await;
    }

    /// Plans these replicas, which include the spare node. Returns when that is a learner, and gets no entries.
    async fn add_stalled_learner(&self, replicas: &[NodeId]) {
        let sim = self.cluster.sim();
        let leader = self.replicas[0];
        for _ in 0..100 {
            self.cluster.append(TOPIC, self.id.partition(), vec![NewRecord::new("x")]).await.unwrap();
        }
        // The log is still on its way when the new replica has been opened.
        sim.set_link(leader, self.spare, SimLink { bytes_per_second: Some(10_000), ..SimLink::default() });
        self.plan(replicas, 0).await;
        self.wait_until("the new replica is opened", || self.probe(self.spare).is_some()).await;
        sim.hold_entries(self.spare);
        sim.set_link(leader, self.spare, SimLink::default());
        let has_learner = || self.last_step(&sorted(self.replicas)) == Some(Step::Learner);
        self.wait_until("the new replica is a learner", has_learner).await;
    }

    /// Appends 0, 1, 2 and so on. Returns the acknowledged numbers with the times of their acknowledgements.
    async fn append_numbers(&self, is_over: &Cell<bool>) -> Vec<(u64, Duration)> {
        let mut acknowledged = Vec::new();
        let mut number = 0_u64;
        while !is_over.get() {
            let record = NewRecord::new(number.to_string());
            if self.cluster.append(TOPIC, self.id.partition(), vec![record]).await.is_ok() {
                acknowledged.push((number, self.cluster.sim().elapsed()));
            }
            number += 1;
            self.cluster.sim().sleep(20 * MS).await;
        }
        acknowledged
    }

    /// Appends a record at the first of these nodes that accepts it. Returns whether it was acknowledged.
    async fn append_at(&self, nodes: &[NodeId], value: &'static str) -> bool {
        let partition = self.id.partition();
        for node in nodes {
            let appended = self
                .cluster
                .on(*node, async move |log| log.partition(TOPIC, partition)?.append(vec![NewRecord::new(value)]).await);
            // Without a majority there is no answer.
            if let Ok(Ok(Ok(_))) = world::timeout(SECOND, appended).await {
                return true;
            }
        }
        false
    }

    /// All records, as a node has them.
    async fn read_at(&self, node: NodeId) -> Vec<String> {
        read_at(&self.cluster, self.id.partition(), node, Consistency::Linearizable).await
    }
}

async fn wait_until(sim: &Sim, what: &str, is_so: impl Fn() -> bool) {
    let deadline = sim.elapsed() + 60 * SECOND;
    while !is_so() {
        assert!(sim.elapsed() < deadline, "waited a minute until {what}");
        sim.sleep(MS / 2).await;
    }
}

async fn read_at(cluster: &SimCluster, partition: u32, node: NodeId, consistency: Consistency) -> Vec<String> {
    let read =
        cluster.on(node, async move |log| log.partition(TOPIC, partition)?.read(0, 1 << 20, 10_000, consistency).await);
    let records = read.await.unwrap().unwrap().records;
    records.iter().map(|record| String::from_utf8_lossy(&record.value).into_owned()).collect()
}

/// Three nodes, and a partition with one record on all of them.
async fn start_three(sim: &Sim) -> SimCluster {
    let cluster = SimCluster::new(sim, 3);
    cluster.start().await;
    cluster.create_topic(NewTopic { replication: Some(3), ..NewTopic::new(TOPIC, 1) }).await.unwrap();
    cluster.append(TOPIC, 0, vec![NewRecord::new("before")]).await.unwrap();
    cluster
}

fn sorted<const N: usize>(mut nodes: [NodeId; N]) -> Vec<NodeId> {
    nodes.sort_unstable();
    nodes.to_vec()
}

/// A partition is half way from the voters {a, b, c} to {a, b, d}. Its leader a goes on, but nobody hears of that. The
/// next leader is told to go back, and d gets none of its entries. If it did go back, {a, d} and {b, c} could both
/// commit records.
#[test]
fn opposite_plans_of_two_leaders_do_not_split_a_partition() {
    let mut met = 0;
    for seed in 0..u64::from(rounds(4, 12)) {
        let sim = Sim::seed(seed);
        met += sim.run(async {
            let group = Group::start(&sim).await;
            let (cluster, [a, b, c], d) = (&group.cluster, group.replicas, group.spare);
            assert!(group.append_at(&[a], "before").await);

            let there = group.plan(&[a, b, d], 0).await;
            let know = || [b, c, d].iter().all(|node| group.voters(*node).len() == 2);
            group.wait_until("two sets of voters decide", || group.is_between_two_sets(a) && know()).await;
            sim.hold_entries(a);
            group.wait_until("the leader goes on", || group.voters(a) == [sorted([a, b, d])]).await;
            group.plan(&[a, b, c], there).await;
            // Heartbeats still pass. They tell the others what is committed.
            sim.sleep(300 * MS).await;
            assert!(know(), "seed {seed}: the others do not hear of that");

            sim.hold_entries(d);
            cluster.nodes().into_iter().filter(|node| *node != a).for_each(|node| sim.cut(a, node));
            let next = || cluster.leader(TOPIC, group.id.partition()).filter(|leader| *leader != a);
            group.wait_until("another node leads", || next().is_some()).await;
            let is_met = next() != Some(d);
            sim.sleep(3 * SECOND).await;
            let one = group.append_at(&[b, c], "one").await;

            cluster.nodes().into_iter().filter(|node| ![a, d].contains(node)).for_each(|node| sim.cut(d, node));
            sim.heal(a, d);
            sim.release_entries(a);
            sim.release_entries(d);
            sim.sleep(5 * SECOND).await;
            let two = group.append_at(&[a, d], "two").await;
            assert!(!(one && two), "seed {seed}: {b} and {c} accepted a record, and so did {a} and {d}");

            sim.heal_all();
            sim.sleep(5 * SECOND).await;
            cluster.append(TOPIC, group.id.partition(), vec![NewRecord::new("after")]).await.unwrap();
            let is_back = || [a, b, c].iter().all(|node| group.voters(*node) == [sorted([a, b, c])]);
            group.wait_until("the last plan is carried out", is_back).await;
            for node in [a, b, c] {
                let records = group.read_at(node).await;
                for (value, acknowledged) in [("before", true), ("one", one), ("two", two), ("after", true)] {
                    let count = records.iter().filter(|record| *record == value).count();
                    let is_right = count == 1 || count == 0 && !acknowledged;
                    assert!(is_right, "seed {seed}, node {node}: {value:?} is there {count} times: {records:?}");
                }
            }
            u32::from(is_met)
        });
    }
    assert!(met > 0, "the second leader was always the new replica, which has no plan to go back");
}

/// Heartbeats reach the new replica, but entries do not.
#[test]
fn new_replica_gets_a_vote_only_after_it_has_the_log() {
    let sim = Sim::seed(1);
    sim.run(async {
        let group = Group::start(&sim).await;
        let ([a, b, c], d) = (group.replicas, group.spare);
        group.add_stalled_learner(&[a, b, d]).await;
        for _ in 0..500 {
            sim.sleep(10 * MS).await;
            assert_eq!(group.voters(a), [sorted([a, b, c])], "node {d} has no entry yet");
        }
        assert_eq!(group.probe(d).and_then(|probe| probe.last()), None, "entries have reached the new replica");
        assert!(group.append_at(&[a], "during").await, "the others need no answer from it");
        sim.heal_all();
        group.wait_until("the replica has moved", || group.voters(d) == [sorted([a, b, d])]).await;
    });
}

/// A partition moves from the voters {a, b, c} to {a, b, d}, but the entry with both sets reaches only d. If the leader a
/// went on to the new set, {a, d} and {b, c} could both commit records.
#[test]
fn uncommitted_change_of_members_is_not_followed_by_another() {
    let sim = Sim::seed(1);
    sim.run(async {
        let group = Group::start(&sim).await;
        let (cluster, [a, b, c], d) = (&group.cluster, group.replicas, group.spare);
        group.add_stalled_learner(&[a, b, d]).await;
        sim.sleep(100 * MS).await;
        sim.hold_entries(b);
        sim.hold_entries(c);
        sim.release_entries(d);
        group.wait_until("the new replica knows both sets", || group.voters(d).len() == 2).await;
        // Longer than the leader waits for the commit.
        sim.sleep(4500 * MS).await;
        assert_eq!(group.voters(b), [sorted([a, b, c])], "node {b} has heard of the change");

        for other in cluster.nodes().into_iter().filter(|node| ![a, d].contains(node)) {
            sim.cut(a, other);
            sim.cut(d, other);
        }
        sim.release_entries(b);
        sim.release_entries(c);
        sim.sleep(10 * SECOND).await;
        assert!(group.append_at(&[b, c], "one").await, "{b} and {c} are a majority of the old set");
        assert!(!group.append_at(&[a, d], "two").await, "{b} and {c} accepted a record, and so did {a} and {d}");

        sim.heal_all();
        group.wait_until("the replica has moved", || cluster.log(d).is_some_and(|log| log.pending_moves() == 0)).await;
        assert_eq!(group.read_at(d).await.last().map(String::as_str), Some("one"));
    });
}

/// Moves a replica, and kills a node right after a step. Returns when the move is complete and all records are there.
async fn move_with_kill(sim: &Sim, step: Step, role: Role, leader_leaves: bool) {
    let group = Group::start(sim).await;
    let cluster = &group.cluster;
    let partition = group.id.partition();
    let from = sorted(group.replicas);
    let leaving = group.replicas[if leader_leaves { 0 } else { 2 }];
    let to = group.replicas.map(|node| if node == leaving { group.spare } else { node });
    let what = format!("{role:?} killed after {step:?}, leader leaves: {leader_leaves}");
    let has_moved = || {
        let is_told = |node| cluster.log(node).is_some_and(|log| log.pending_moves() == 0);
        let votes = |node: &NodeId| group.voters(*node) == [sorted(to)];
        cluster.nodes().into_iter().all(is_told) && to.iter().all(votes) && group.probe(leaving).is_none()
    };

    let is_over = Cell::new(false);
    let moving = async {
        sim.sleep(SECOND).await;
        let planned = sim.elapsed();
        group.plan(&to, 0).await;
        group.wait_until(&format!("the step is seen: {what}"), || group.last_step(&from) == Some(step)).await;
        let victim = match role {
            Role::Leader => cluster.await_leader(TOPIC, partition).await,
            Role::Newcomer => group.spare,
            Role::Leaving => leaving,
            Role::MapLeader => cluster.await_leader(CLUSTER_TOPIC, 0).await,
        };
        assert_eq!(group.last_step(&from), Some(step), "{what}: the kill is too late");
        cluster.kill(victim);
        let killed = sim.elapsed();
        sim.sleep(2 * SECOND).await;
        let restarted = sim.elapsed();
        cluster.restart(victim).await.unwrap();
        group.wait_until(&format!("the replica has moved: {what}"), has_moved).await;
        let completed = sim.elapsed();
        sim.sleep(SECOND).await;
        is_over.set(true);
        [(Duration::ZERO, planned), (killed, restarted), (completed, Duration::MAX)]
    };
    let (periods, acknowledged) = join(moving, group.append_numbers(&is_over)).await;
    for (begin, end) in periods {
        let is_served = acknowledged.iter().any(|(_, at)| (begin..end).contains(at));
        assert!(is_served, "{what}: no append succeeded between {begin:?} and {end:?}");
    }
    for node in to {
        let records: Vec<u64> = group.read_at(node).await.iter().map(|number| number.parse().unwrap()).collect();
        assert!(records.is_sorted_by(|a, b| a < b), "{what}: repeated or out of order on node {node}: {records:?}");
        let lost = acknowledged.iter().find(|(number, _)| records.binary_search(number).is_err());
        assert_eq!(lost, None, "{what}: an acknowledged record is not on node {node}");
    }
}

/// Four runs have each step and each role once, and sixteen have all pairs. Thirty-two have each pair twice: the leader
/// leaves, or another replica. The first eight kill a leader between the two steps of a change of voters.
#[test]
fn move_is_completed_when_a_node_is_killed_after_any_step() {
    let steps = [Step::Learner, Step::TwoSets, Step::NewSet, Step::Report];
    let roles = [Role::Leader, Role::Newcomer, Role::Leaving, Role::MapLeader];
    for run in 0..rounds(8, 32) as usize {
        let step = steps[run % 4];
        let role = roles[(run + 3 * (run / 4)) % 4];
        let sim = Sim::seed(run as u64);
        sim.run(move_with_kill(&sim, step, role, (run / 4 + run / 16) % 2 == 1));
    }
}

#[test]
fn three_nodes_become_five_and_three_others_without_loss() {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = start_three(&sim).await;
        let is_over = Cell::new(false);
        let appending = async {
            let mut appended = vec!["before".to_owned()];
            while !is_over.get() {
                let value = appended.len().to_string();
                let record = NewRecord::new(value.clone());
                let append = cluster.on(3, async |log| log.append_to(TOPIC, 0, vec![record]).await);
                append.await.unwrap().expect("appends go on");
                appended.push(value);
                sim.sleep(20 * MS).await;
            }
            appended
        };
        let resizing = async {
            for machine in [4, 5] {
                cluster.join(machine).await.unwrap();
            }
            for founder in [1, 2] {
                let is_settled = |node| cluster.log(node).is_some_and(|log| log.pending_moves() == 0);
                sim.sleep(2 * SECOND).await;
                wait_until(&sim, "no replica moves", || is_settled(3)).await;
                cluster.on(3, async move |log| log.remove_node(founder).await).await.unwrap().unwrap();
                wait_until(&sim, "the founder has left", || cluster.log(founder).is_none()).await;
            }
            is_over.set(true);
        };

        let (appended, ()) = join(appending, resizing).await;
        for node in 3..=5 {
            assert_eq!(read_at(&cluster, 0, node, Consistency::Linearizable).await, appended, "node {node}");
        }
    });
}

/// Kills two nodes for good, lets `newcomers` machines join at new addresses, and removes the two in turn.
fn remove_two_lost_nodes(nodes: u64, new: NewTopic, lost: [NodeId; 2], newcomers: u64) {
    let sim = Sim::seed(1);
    sim.run(async {
        let cluster = SimCluster::new(&sim, nodes);
        cluster.start().await;
        let topic = cluster.create_topic(new).await.unwrap();
        cluster.append(TOPIC, 0, vec![NewRecord::new("before")]).await.unwrap();

        lost.into_iter().for_each(|node| cluster.wipe(node));
        sim.sleep(5 * SECOND).await;
        for machine in nodes + 1..=nodes + newcomers {
            cluster.join(machine).await.unwrap();
        }

        let log = cluster.log(3).unwrap();
        cluster.on(3, async move |log| log.remove_node(lost[0]).await).await.unwrap().unwrap();
        let has_left = |node| log.members().iter().all(|member| member.address.id != node);
        wait_until(&sim, "the first node has left", || has_left(lost[0])).await;
        let removal = cluster.on(3, async move |log| log.remove_lost_node(lost[1]).await).await.unwrap().unwrap();
        assert_eq!(removal.forced, [""; 0]);
        wait_until(&sim, "the second node has left", || has_left(lost[1]) && log.pending_moves() == 0).await;

        let has_replica = |node: &NodeId| cluster.log(*node).is_some_and(|log| log.partition(TOPIC, 0).is_ok());
        let replicas = || Vec::from_iter((1..=nodes + newcomers).filter(has_replica));
        wait_until(&sim, "all replicas run", || replicas().len() == topic.partitions[0].len()).await;
        for node in replicas() {
            assert_eq!(read_at(&cluster, 0, node, Consistency::Linearizable).await, ["before"], "node {node}");
        }
    });
}

#[test]
fn two_lost_nodes_are_removed_in_turn() {
    let five_replicas = || NewTopic { replication: Some(5), ..NewTopic::new(TOPIC, 3) };
    remove_two_lost_nodes(5, five_replicas(), [4, 5], 2);
    remove_two_lost_nodes(5, five_replicas(), [2, 1], 2);
    remove_two_lost_nodes(7, five_replicas(), [1, 7], 0);
}

/// Of six nodes, the last one has no vote in the cluster map. It is the only possible successor of a voter.
#[test]
fn lost_voter_is_removed_while_its_successor_is_lost() {
    for lost in [[1, 6], [6, 1]] {
        remove_two_lost_nodes(6, NewTopic { replication: Some(3), ..NewTopic::new(TOPIC, 1) }, lost, 0);
    }
}

/// Two of three machines lose their disks, and come back under their old ids or as new nodes. Only the third one still
/// has the records.
#[test]
fn wiped_nodes_never_outvote_the_last_copy() {
    for are_new in [false, true] {
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = start_three(&sim).await;
            // Until the followers know that the record is committed.
            sim.sleep(SECOND / 10).await;
            cluster.wipe(2);
            cluster.wipe(3);
            let come_back = [2, 3].map(|machine| {
                let cluster = &cluster;
                async move {
                    match are_new {
                        true => cluster.join(machine).await.is_ok(),
                        false => cluster.restart(machine).await.is_ok(),
                    }
                }
            });
            // New nodes ask until they are admitted.
            let come_back = async { join(join_all(come_back), pending::<()>()).await };
            select(pin!(come_back), pin!(sim.sleep(20 * SECOND))).await;
            for machine in [2, 3] {
                let replicas = cluster.log(machine).map(|log| log.partitions().len()).unwrap_or_default();
                assert_eq!(replicas, 0, "new nodes: {are_new}: machine {machine} takes part");
            }
            let appended = cluster
                .on(1, async |log| log.partition(TOPIC, 0)?.append(vec![NewRecord::new("without majority")]).await);
            let outcome = world::timeout(SECOND, appended).await;
            assert!(!matches!(outcome, Ok(Ok(Ok(_)))), "new nodes: {are_new}: a record was accepted");
            assert_eq!(read_at(&cluster, 0, 1, Consistency::Stale).await, ["before"], "new nodes: {are_new}");
        });
    }
}

/// One machine has lost its disk, and another one is down.
#[test]
fn wiped_node_waits_until_an_old_disk_is_back() {
    let sim = Sim::seed(2);
    sim.run(async {
        let cluster = start_three(&sim).await;
        cluster.wipe(2);
        cluster.kill(3);
        let return_later = async {
            sim.sleep(20 * SECOND).await;
            assert!(cluster.log(2).is_none(), "a single old node has admitted the new one");
            cluster.restart(3).await.unwrap();
        };
        let (joined, ()) = join(cluster.join(2), return_later).await;
        assert_eq!(joined.unwrap(), 4);
        let has_left = || {
            let ids = |log: Log| log.members().iter().map(|member| member.address.id).collect::<Vec<_>>();
            [1, 2, 3].into_iter().all(|machine| cluster.log(machine).is_some_and(|log| ids(log) == [1, 3, 4]))
        };
        wait_until(&sim, "node 4 has replaced node 2", has_left).await;
        cluster.append(TOPIC, 0, vec![NewRecord::new("after")]).await.unwrap();
        for machine in [1, 2, 3] {
            let records = read_at(&cluster, 0, machine, Consistency::Linearizable).await;
            assert_eq!(records, ["before", "after"], "machine {machine}");
        }
    });
}
