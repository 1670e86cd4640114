//! The faults of simulated clusters with services. [`Simulation`](super::Simulation) injects them, and so does the
//! simulator with which Corduroy tests itself.
//!
//! A fault hits the leader of a partition. When it ends, all nodes run and all links work. A wrong clock stays wrong.
mod stale_batches;

use crate::testing::SimServices;
use corduroy_log::{
    Log, NodeId,
    testing::{Probe, SimConfig},
};
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
/// Maximum time until a node under load reaches a write.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const HOUR_IN_MICROS: i64 = 3_600_000_000;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The leader's process is killed and restarted.
    Kill,
    /// The leader's process is killed during a write, while batches are in flight.
    KillAtWrite,
    /// The leader's machine loses its power during a write.
    PowerCut,
    /// All machines lose their power at once.
    PowerCutOfAll,
    /// The leader is cut off from the other nodes.
    Cut,
    /// The leader receives from the other nodes, but cannot send to them.
    Mute,
    /// The leader's process is suspended.
    Pause,
    /// The leader's wall clock is wrong, also after a restart.
    WrongClock,
    /// The leader's wall clock jumps back and forth.
    JumpingClock,
    /// The leader's clocks run too fast or too slow.
    Drift,
    /// The leader's disk is slow.
    SlowDisk,
    /// Old command batches are proposed again, as by a leader that does not know that it was deposed.
    StaleBatches,
    /// A follower loses its power, and with it uncommitted entries of a leader that is cut off from the third node.
    Unsynced,
    /// All nodes are disconnected for a while, and have slow disks afterwards. A leader may then continue in the same
    /// term, with batches in its log whose outcome it has reported as unknown.
    QuorumLoss,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [FaultKind; 14] = [
        FaultKind::Kill,
        FaultKind::KillAtWrite,
        FaultKind::PowerCut,
        FaultKind::PowerCutOfAll,
        FaultKind::Cut,
        FaultKind::Mute,
        FaultKind::Pause,
        FaultKind::WrongClock,
        FaultKind::JumpingClock,
        FaultKind::Drift,
        FaultKind::SlowDisk,
        FaultKind::StaleBatches,
        FaultKind::Unsynced,
        FaultKind::QuorumLoss,
    ];

    /// Continues the sentence "node 1, the leader of a service, ...".
    pub(super) fn describe(self) -> &'static str {
        match self {
            FaultKind::Kill => "is killed and down",
            FaultKind::KillAtWrite => "is killed at one of its next writes, and down",
            FaultKind::PowerCut => "loses its power at one of its next writes, and is down",
            FaultKind::PowerCutOfAll => "and all others lose their power",
            FaultKind::Cut => "is cut off",
            FaultKind::Mute => "cannot send",
            FaultKind::Pause => "is paused",
            FaultKind::WrongClock => "has a wrong clock",
            FaultKind::JumpingClock => "has a clock that jumps",
            FaultKind::Drift => "has a clock that runs too fast or too slow",
            FaultKind::SlowDisk => "has a slow disk",
            FaultKind::StaleBatches => "gets old decisions again",
            FaultKind::Unsynced => "is cut off, and a follower loses what it has not synced",
            FaultKind::QuorumLoss => "and all others lose their links three times, each",
        }
    }
}

/// A fault of the leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// What happens.
    pub kind: FaultKind,
    /// The topic of the partition.
    pub topic: &'static str,
    /// The number of the partition.
    pub partition: u32,
    /// How long the main part of the fault lasts.
    pub lasts: Duration,
    /// A random number below [`Fault::DETAILS`]. It selects the error of a clock, or the write at which a node dies.
    pub detail: u64,
}

/// A run of a simulator, as its faults see it.
#[expect(async_fn_in_trait, reason = "a simulation has one thread")]
pub trait FaultTarget {
    /// The cluster of the run.
    fn cluster(&self) -> &SimServices;

    /// The nodes that belong to the cluster, running or not.
    fn nodes(&self) -> Vec<NodeId>;

    /// Starts a node that is dead, or is about to die.
    async fn restart(&self, node: NodeId);

    /// Sets how far the wall clock of a node is from the right time.
    fn set_clock_error(&self, node: NodeId, micros: i64);

    /// Called before a crash, which tests more if it interrupts commands.
    async fn wait_for_commands(&self) {}

    /// Called with the number of stale batches that the log has rejected.
    fn count_fenced(&self, _batches: u64) {}
}

impl Fault {
    /// The number of values of [`Fault::detail`].
    pub const DETAILS: u64 = 1 << 20;

    /// Executes the fault, until it is over. `leader` leads its partition.
    pub async fn inject(&self, run: &impl FaultTarget, leader: NodeId) {
        let Fault { kind, topic, partition, lasts, detail } = *self;
        let cluster = run.cluster();
        let sim = cluster.logs().sim();
        let others = Vec::from_iter(run.nodes().into_iter().filter(|other| *other != leader));

        match kind {
            FaultKind::Kill => {
                run.wait_for_commands().await;
                cluster.kill(leader);
                sim.sleep(lasts).await;
                run.restart(leader).await;
            }
            FaultKind::KillAtWrite | FaultKind::PowerCut => self.crash_at_write(run, leader).await,
            FaultKind::PowerCutOfAll => {
                run.wait_for_commands().await;
                power_off(run).await;
            }
            FaultKind::Cut => {
                others.iter().for_each(|other| sim.cut(leader, *other));
                sim.sleep(lasts).await;
                others.iter().for_each(|other| sim.heal(leader, *other));
            }
            FaultKind::Mute => {
                others.iter().for_each(|other| sim.cut_one_way(leader, *other));
                sim.sleep(lasts).await;
                others.iter().for_each(|other| sim.heal_one_way(leader, *other));
            }
            FaultKind::Pause => {
                cluster.pause(leader);
                sim.sleep(lasts).await;
                cluster.resume(leader);
            }
            FaultKind::WrongClock => {
                // The node leads with a wrong clock, and may do so again after the restart.
                run.set_clock_error(leader, clock_error_micros(detail));
                sim.sleep(lasts).await;
                cluster.kill(leader);
                sim.sleep(lasts / 2).await;
                run.restart(leader).await;
            }
            FaultKind::JumpingClock => {
                for jump in 0..4 {
                    run.set_clock_error(leader, clock_error_micros(detail + jump));
                    sim.sleep(lasts / 4).await;
                }
            }
            FaultKind::Drift => {
                sim.set_clock_rate(leader, if detail.is_multiple_of(2) { 500 } else { 2000 });
                sim.sleep(lasts).await;
                sim.set_clock_rate(leader, 1000);
            }
            FaultKind::SlowDisk => {
                sim.set_sync_delay(leader, 30 * MS..=120 * MS);
                sim.sleep(lasts).await;
                sim.set_sync_delay(leader, SimConfig::default().sync_delay);
            }
            FaultKind::StaleBatches => run.count_fenced(stale_batches::propose(cluster, topic, partition).await),
            FaultKind::Unsynced => self.lose_unsynced(run, leader).await,
            FaultKind::QuorumLoss => self.lose_quorum(run, leader).await,
        }
    }

    async fn crash_at_write(&self, run: &impl FaultTarget, node: NodeId) {
        let sim = run.cluster().logs().sim();
        run.wait_for_commands().await;
        let write = 1 + self.detail % 40;
        match self.kind {
            FaultKind::PowerCut => sim.power_cut_at(node, write),
            _ => sim.kill_at(node, write),
        }

        let deadline = sim.elapsed() + WRITE_TIMEOUT;
        while sim.is_alive(node) && sim.elapsed() < deadline {
            sim.sleep(MS).await;
        }
        // An idle node may not have reached that write. Disarm the crash, so that it does not happen after the fault, and kill the
        // node now.
        if sim.is_alive(node) {
            sim.kill_at(node, u64::from(u32::MAX));
            run.cluster().kill(node);
        }

        sim.sleep(self.lasts).await;
        run.restart(node).await;
    }

    /// A leader is cut off from the third node, and sends entries to a follower with a slow disk. The follower loses them
    /// in a power cut. Then it continues with the third node, without the old leader and these entries.
    async fn lose_unsynced(&self, run: &impl FaultTarget, leader: NodeId) {
        let cluster = run.cluster();
        let sim = cluster.logs().sim();
        let [slow, third, ..] = self.other_nodes(run, leader)[..] else { unreachable!("there are three nodes") };

        sim.cut(leader, third);
        sim.set_sync_delay(slow, 300 * MS..=500 * MS);
        sim.sleep(MS * (30 + (self.detail / 2) as u32 % 150)).await;
        run.wait_for_commands().await;
        let deadline = sim.elapsed() + WRITE_TIMEOUT;
        while !has_unsynced(cluster, slow) && sim.elapsed() < deadline {
            sim.sleep(MS).await;
        }

        cluster.power_cut(slow);
        sim.cut(leader, slow);
        sim.set_sync_delay(slow, SimConfig::default().sync_delay);
        sim.sleep(100 * MS).await;
        run.restart(slow).await;

        sim.sleep(2000 * MS).await;
        sim.heal(leader, third);
        sim.heal(leader, slow);
    }

    /// Cuts all links and heals them one after the other, several times. A leader with the longest log continues to lead
    /// with the first follower that it reaches. Slow disks delay the commit of its batches in flight.
    async fn lose_quorum(&self, run: &impl FaultTarget, leader: NodeId) {
        let sim = run.cluster().logs().sim();
        let nodes = [vec![leader], self.other_nodes(run, leader)].concat();
        let links = nodes.iter().enumerate().flat_map(|(at, a)| nodes[at + 1..].iter().map(move |b| (*a, *b)));
        let links = Vec::from_iter(links);

        for round in 1..=3 {
            run.wait_for_commands().await;
            links.iter().for_each(|(a, b)| sim.cut(*a, *b));
            sim.sleep(self.lasts).await;

            nodes.iter().for_each(|node| sim.set_sync_delay(*node, 100 * MS..=400 * MS));
            for (a, b) in &links {
                sim.heal(*a, *b);
                sim.sleep(MS * (self.detail / round % 300) as u32).await;
            }
            sim.sleep(300 * MS).await;
            nodes.iter().for_each(|node| sim.set_sync_delay(*node, SimConfig::default().sync_delay));
        }
    }

    /// The other nodes. Those with a replica of the partition are first, in an order drawn from the seed.
    fn other_nodes(&self, run: &impl FaultTarget, leader: NodeId) -> Vec<NodeId> {
        let log = run.cluster().logs().log(leader);
        let placed = log.and_then(|log| log.leadership(self.topic, self.partition).ok());
        let replicas = placed.map(|known| known.replicas).unwrap_or_default();

        let mut others = run.nodes();
        others.retain(|node| *node != leader);
        others.sort_by_key(|node| !replicas.contains(node));
        if !self.detail.is_multiple_of(2) {
            others.swap(0, 1);
        }
        others
    }
}

/// Cuts the power of all nodes, and restarts them.
pub async fn power_off(run: &impl FaultTarget) {
    let nodes = run.nodes();
    nodes.iter().for_each(|node| run.cluster().power_cut(*node));
    run.cluster().logs().sim().sleep(100 * MS).await;

    for node in nodes {
        run.restart(node).await;
    }
}

/// Whether a node has entries that a power cut may lose.
fn has_unsynced(cluster: &SimServices, node: NodeId) -> bool {
    let log = cluster.logs().log(node);
    let mut probes = log.iter().flat_map(Log::partitions).map(Probe::new);
    probes.any(|probe| probe.last() != probe.last_durable())
}

/// An error of up to two hours for a wall clock. With an error of days, idempotency keys would expire.
fn clock_error_micros(detail: u64) -> i64 {
    let error = (detail % 7 + 1) as i64 * HOUR_IN_MICROS / 4;
    if detail.is_multiple_of(2) { error } else { -error }
}
