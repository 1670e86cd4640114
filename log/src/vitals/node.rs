//! `Vitals`: what this node knows about its own disk and clock and those of its peers. It collects the inputs for the pure
//! functions in `judge` and `clocks`. A node's *condition* is the summary that it reports to its peers.
use super::{
    clocks::{Clocks, ClusterTime},
    leader_fitness::{Condition, Replica, low_majority, must_be_silent},
    leaders::Leaders,
};
use crate::{
    halt::Halt,
    id::NodeId,
    telemetry::Telemetry,
    timing::DiskTimeouts,
    vitals::Voters,
    wal::{DiskSpace, Space, Wal},
    world::{Clock, Instant},
};
use corduroy_proto::Timestamp;
use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long the writes of a node count as overdue after a late write, or after its entries reached no majority. A slow
/// disk has fast moments; if the node reported each of them, it would gain and lose leadership at random.
const OVERDUE_FOR: Duration = Duration::from_secs(5);

/// The state of this node's disk and clock, and what the peers reported of theirs.
pub(crate) struct Vitals {
    wal: Wal,
    timeouts: DiskTimeouts,
    others: Mutex<BTreeMap<NodeId, PeerState>>,
    /// Whether the disk of any peer is low or full.
    any_low: AtomicBool,
    /// See [`Vitals::leave`].
    leaving: AtomicBool,
    /// See [`Vitals::leave_before_halt`].
    halting: AtomicBool,
    /// When a write was last found to be overdue, or a leadership was given up ([`Vitals::note_stall`]).
    overdue: Mutex<Option<Instant>>,
    clock: Arc<dyn Clock>,
    clocks: Mutex<Clocks>,
    began: Instant,
    pub telemetry: Arc<Telemetry>,
    pub leaders: Leaders,
}

#[derive(Clone, Copy, Default)]
struct PeerState {
    connected: bool,
    condition: Condition,
    /// When its last clock reading arrived. `None`: the connection that carried it has ended.
    heard_at: Option<Instant>,
}

impl Vitals {
    pub(crate) fn new(
        wal: Wal,
        clock: Arc<dyn Clock>,
        timeouts: DiskTimeouts,
        others: impl Iterator<Item = NodeId>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        let peers: Vec<NodeId> = others.collect();
        let others = peers.iter().map(|node| (*node, PeerState::default())).collect();
        let mut clocks = Clocks::default();
        clocks.set_peers(&peers);

        Vitals {
            wal,
            timeouts,
            others: Mutex::new(others),
            any_low: AtomicBool::new(false),
            leaving: AtomicBool::new(false),
            halting: AtomicBool::new(false),
            overdue: Mutex::default(),
            clock,
            clocks: Mutex::new(clocks),
            began: Instant::now(),
            telemetry,
            leaders: Leaders::default(),
        }
    }

    fn others(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerState>> {
        self.others.lock().expect("bookkeeping does not panic")
    }

    fn clocks(&self) -> MutexGuard<'_, Clocks> {
        self.clocks.lock().expect("bookkeeping does not panic")
    }

    pub(crate) fn timeouts(&self) -> DiskTimeouts {
        self.timeouts
    }

    /// For how long the disk has been working on the current write. `None`: it is idle.
    pub(crate) fn disk_busy_for(&self) -> Option<Duration> {
        self.wal.disk_busy_time()
    }

    /// Halts this node.
    pub(crate) fn halt(&self, reason: Halt) {
        self.wal.halter().halt(reason);
    }

    /// The state of this node's free disk space.
    pub(crate) fn space(&self) -> Space {
        self.wal.space()
    }

    /// Whether this node's disk can take this many more bytes of entries from a leader. A full disk still does while
    /// they fit into the current segment, so that entries in flight can be finished and a new leader can start.
    pub(crate) fn takes_entries(&self, bytes: u64) -> bool {
        bytes <= self.wal.room()
    }

    /// Whether there is space for a service to catch up with the topics that it reads, so that their records can be deleted.
    pub(crate) fn has_headroom(&self) -> bool {
        self.wal.has_headroom()
    }

    /// Whether the WAL can write nothing at all, because even its reserve is used up.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.wal.waits_for_space()
    }

    /// Free and total disk space.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        self.wal.disk_space()
    }

    /// The condition that this node reports to its peers.
    pub(crate) fn own_condition(&self) -> Condition {
        let mut overdue = self.overdue.lock().expect("bookkeeping does not panic");
        if self.is_disk_overdue() {
            *overdue = Some(Instant::now());
        }

        let writes_overdue = overdue.is_some_and(|seen| seen.elapsed() < OVERDUE_FOR);
        let leaving = self.leaving.load(Ordering::Relaxed);
        let halting = leaving && (self.halting.load(Ordering::Relaxed) || self.wal.halter().reason().is_some());
        let clock_wrong = !self.trusts_clock();
        Condition { space: self.space(), writes_overdue, leaving, halting, clock_wrong }
    }

    /// Records that this node gives up a leadership because no majority takes its entries (R68). Its writes count as
    /// overdue for a while, so that it does not get the leadership back at once.
    pub(crate) fn note_stall(&self) {
        *self.overdue.lock().expect("bookkeeping does not panic") = Some(Instant::now());
    }

    /// The wall clock of this node, right or wrong.
    pub(crate) fn wall(&self) -> Timestamp {
        self.clock.now()
    }

    /// How far this node's clock is ahead of the median of its peers' clocks, in microseconds; see [`Clocks::ahead`].
    pub(crate) fn clock_ahead(&self) -> Option<i64> {
        self.clocks().ahead(self.clock.now(), self.began.elapsed())
    }

    /// Whether this node's clock is not known to be wrong.
    pub(crate) fn trusts_clock(&self) -> bool {
        !self.time().is_own_clock_wrong
    }

    /// The time according to the clocks of the cluster.
    pub(crate) fn time(&self) -> ClusterTime {
        self.clocks().time(self.clock.now(), self.began.elapsed())
    }

    /// See [`Clocks::times_in_doubt`].
    pub(crate) fn times_in_doubt(&self) -> Option<RangeInclusive<Timestamp>> {
        self.clocks().times_in_doubt(self.began.elapsed())
    }

    /// Records the clock reading of a peer.
    pub(crate) fn record_clock(&self, peer: NodeId, wall: Timestamp) {
        self.clocks().record(peer, wall, self.began.elapsed());
        self.others().entry(peer).and_modify(|other| other.heard_at = Some(Instant::now()));
    }

    /// Records that the connection on which a peer sends its clock readings has ended.
    pub(crate) fn record_disconnect(&self, peer: NodeId) {
        self.others().entry(peer).and_modify(|other| other.heard_at = None);
    }

    /// The time since the last clock reading of a peer. `None`: it has no connection to this node.
    pub(crate) fn clock_age(&self, peer: NodeId) -> Option<Duration> {
        self.others().get(&peer)?.heard_at.map(|at| at.elapsed())
    }

    /// Marks this node as stopping, so that no peer transfers leadership to it. `false`: it was marked before.
    pub(crate) fn leave(&self) -> bool {
        !self.leaving.swap(true, Ordering::Relaxed)
    }

    /// As [`Vitals::leave`], for a node that halts once it has transferred its leaderships. Its peers report that as a fault.
    pub(crate) fn leave_before_halt(&self) {
        self.halting.store(true, Ordering::Relaxed);
        self.leave();
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// The last condition that a peer has reported. `None`: it is no peer.
    pub(crate) fn condition_of(&self, peer: NodeId) -> Option<Condition> {
        self.others().get(&peer).map(|other| other.condition)
    }

    /// Every other node, and whether it is connected and healthy.
    pub(crate) fn peers_health(&self) -> Vec<(NodeId, bool)> {
        let others = self.others();
        others.iter().map(|(node, other)| (*node, other.connected && other.condition.is_healthy())).collect()
    }

    /// Whether a write of this node takes too long right now.
    pub(crate) fn is_disk_overdue(&self) -> bool {
        self.disk_busy_for().is_some_and(|waited| waited > self.timeouts.overdue)
    }

    /// Whether this node must send neither heartbeats nor entries to the other replicas of a partition (R25). Only the
    /// disks of its voters count, because no other node can take over.
    pub(crate) fn is_silent(&self, voters: &Voters) -> bool {
        let waited = self.disk_busy_for();
        // Called for every message: look at the peers only if the disk is overdue.
        if waited.is_none_or(|waited| waited <= self.timeouts.overdue) {
            return false;
        }

        let voters = voters.get();
        must_be_silent(waited, self.timeouts.overdue, &voters, &self.replicas(|node| voters.contains(node)))
    }

    /// The peers for which `is_wanted` is true.
    pub(crate) fn replicas(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<Replica> {
        let others = self.others();
        let wanted = others.iter().filter(|(node, _)| is_wanted(**node));
        wanted
            .map(|(&node, &PeerState { connected, condition, .. })| Replica { node, connected, condition, matched: 0 })
            .collect()
    }

    /// Returns a peer that is short of disk space, if the connected voters with enough space are no majority.
    pub(crate) fn low_majority(&self, voters: &Voters) -> Option<NodeId> {
        // Called for every append: look at the peers only if one of them is low.
        if !self.any_low.load(Ordering::Relaxed) {
            return None;
        }

        let voters = voters.get();
        low_majority(&voters, &self.replicas(|node| voters.contains(node)))
    }

    /// Sets the other nodes of the cluster, and forgets those that have left.
    pub(crate) fn set_peers(&self, peers: &[NodeId]) {
        self.clocks().set_peers(peers);

        let mut others = self.others();
        others.retain(|node, _| peers.contains(node));
        self.note_low(&others);
    }

    /// Records that the connection to a peer was opened or lost.
    pub(crate) fn set_connected(&self, peer: NodeId, connected: bool) {
        self.update_peer(peer, |other| other.connected = connected);
    }

    /// Records the condition that a peer reported.
    pub(crate) fn record_condition(&self, peer: NodeId, condition: Condition) {
        let before = self.update_peer(peer, |other| std::mem::replace(&mut other.condition, condition));
        if before != condition {
            tracing::info!(peer, space = ?condition.space, writes_overdue = condition.writes_overdue, leaving = condition.leaving, clock_wrong = condition.clock_wrong, "the condition of a peer has changed");
        }
    }

    fn update_peer<T>(&self, peer: NodeId, change: impl FnOnce(&mut PeerState) -> T) -> T {
        let mut others = self.others();
        let result = change(others.entry(peer).or_default());
        self.note_low(&others);
        result
    }

    fn note_low(&self, others: &BTreeMap<NodeId, PeerState>) {
        let any_low = others.values().any(|other| other.condition.space != Space::Plenty);
        self.any_low.store(any_low, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{ClusterId, LogId, PartitionId},
        testing::Sim,
        vitals::VoterSets,
        wal::{EntryKind, WalEntry, WalOptions},
        world::Halter,
    };
    use bytes::Bytes;

    /// The state of node 1 of `nodes`. All others are connected and healthy.
    fn vitals(sim: &Sim, nodes: NodeId) -> (Wal, Vitals) {
        let options = WalOptions {
            dir: "/data".into(),
            cluster: ClusterId([3; 16]),
            node: 1,
            segment_bytes: 64 << 10,
            commit_bytes: 8 << 10,
            hot_tail_bytes: 0,
            hot_tail_total_bytes: 0,
            index_cache_bytes: 0,
            supply: None,
            halter: Halter::default(),
        };
        let wal = Wal::open(&sim.env(1).disk, options).expect("opens");
        let vitals = Vitals::new(wal.clone(), sim.env(1).clock, DiskTimeouts::default(), 2..=nodes, Arc::default());
        for node in 2..=nodes {
            vitals.set_connected(node, true);
        }
        (wal, vitals)
    }

    fn voters(nodes: &[NodeId]) -> Voters {
        Voters::new(VoterSets::new([nodes.to_vec()]))
    }

    #[test]
    fn silence_depends_on_replicas_of_the_partition() {
        let sim = Sim::seed(1);
        sim.run(async {
            let inside = sim.clone();
            let judged = sim.spawn_on(1, async move {
                let (wal, vitals) = vitals(&inside, 7);
                vitals.record_condition(4, Condition { writes_overdue: true, ..Condition::default() });
                vitals.set_connected(5, false);
                assert!(!vitals.is_silent(&voters(&[1, 2, 3])), "the disk is idle");
                inside.set_sync_delay(1, Duration::from_secs(5)..=Duration::from_secs(5));
                let id = LogId { term: 1, index: 0 };
                let entry = WalEntry { id, kind: EntryKind::Blank, payload: Bytes::new(), crc: 0 };
                wal.partition(PartitionId::new(1, 0)).append(vec![entry], Box::new(drop));
                inside.sleep(Duration::from_secs(1)).await;
                assert!(vitals.is_silent(&voters(&[1, 2, 3])), "nodes 2 and 3 are fast");
                assert!(!vitals.is_silent(&voters(&[1, 4, 5])), "nodes 4 and 5 are not a fast majority");
                assert!(!vitals.is_silent(&voters(&[1])), "there is no other replica");
            });
            judged.await.expect("the script ends");
        });
    }

    #[test]
    fn full_disks_of_peers_are_tracked() {
        let sim = Sim::seed(2);
        sim.run(async {
            let inside = sim.clone();
            let judged = sim.spawn_on(1, async move {
                let (_wal, vitals) = vitals(&inside, 3);
                let full = Condition { space: Space::Full, ..Condition::default() };
                assert_eq!(vitals.low_majority(&voters(&[1, 2, 3])), None);
                vitals.record_condition(2, full);
                assert_eq!(vitals.low_majority(&voters(&[1, 2, 3])), None, "two of three have room");
                vitals.record_condition(3, full);
                assert_eq!(vitals.low_majority(&voters(&[1, 2, 3])), Some(2));
                assert_eq!(vitals.low_majority(&voters(&[1])), None);
                vitals.record_condition(2, Condition::default());
                assert_eq!(vitals.low_majority(&voters(&[1, 2, 3])), None);
                vitals.set_peers(&[2]);
                assert_eq!(vitals.peers_health(), [(2, true)], "node 3 has left the cluster");
            });
            judged.await.expect("the script ends");
        });
    }
}
