//! Counters of the effects of faults, so that a test can tell whether an injected fault did anything, and of messages.
use super::{Sim, lock};
use crate::{id::NodeId, telemetry::MessageKind};

/// Effects of faults on one node since the simulation began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// Times the process ended, for any reason.
    pub deaths: u64,
    /// Deaths at a disk operation chosen with [`Sim::power_cut_at`] or [`Sim::kill_at`].
    pub deaths_at_operations: u64,
    /// Deaths because the node halted itself.
    pub halts: u64,
    /// Sectors that were not synced at a power cut.
    pub unsynced_sectors: u64,
    /// Times a task was ready to run while the node was paused.
    pub held_back: u64,
    /// Reads of the wall clock while it had an offset.
    pub wrong_clock_reads: u64,
    /// Reads of the monotonic clock while it ran too fast or too slowly.
    pub drifted_clock_reads: u64,
    /// Syncs that took longer than [`SimConfig::sync_delay`](super::SimConfig::sync_delay) allows.
    pub slow_syncs: u64,
    /// Disk calls that failed because of an injected fault or a full disk.
    pub failed_calls: u64,
    /// Calls of [`Sim::corrupt_file`] that damaged a file.
    pub corrupted_files: u64,
    /// Bytes that were read from the disk.
    pub read_bytes: u64,
}

/// Effects of faults on one direction of a link since the simulation began. Counts packets and connection events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Packets that waited because the link was cut.
    pub held: u64,
    /// Connection attempts that timed out because the link was cut.
    pub unanswered: u64,
    /// Packets delayed by [`SimLink::latency`](super::SimLink::latency).
    pub slowed: u64,
    /// Packets that were lost and retransmitted.
    pub resent: u64,
    /// Packets delayed by [`SimLink::bytes_per_second`](super::SimLink::bytes_per_second).
    pub throttled: u64,
    /// Requests that were delivered a second time.
    pub late: u64,
    /// Connections that were reset.
    pub reset: u64,
    /// Connection attempts refused because of [`Sim::refuse`].
    pub refused: u64,
    /// Half-open connections that accepted a packet and did not deliver it.
    pub dropped: u64,
}

/// Counters of the effects of faults, and of messages.
impl Sim {
    /// Returns the counters of a node.
    pub fn node_stats(&self, node: NodeId) -> NodeStats {
        let universe = self.universe();
        let (wrong_clock_reads, drifted_clock_reads) = universe.clock(node).misreadings();
        let storage = universe.storage(node);
        let disk = lock(&storage);
        let life = universe.counters(node);
        NodeStats {
            deaths: life.deaths,
            deaths_at_operations: disk.deaths,
            halts: life.halts,
            unsynced_sectors: disk.unsynced,
            held_back: life.held_back,
            wrong_clock_reads,
            drifted_clock_reads,
            slow_syncs: disk.slow_syncs,
            failed_calls: disk.faults.failures.len() as u64,
            corrupted_files: disk.faults.corrupted.len() as u64,
            read_bytes: disk.faults.read_bytes,
        }
    }

    /// Returns the counters of the link from one node to another.
    pub fn link_stats(&self, from: NodeId, to: NodeId) -> LinkStats {
        self.universe().link_stats(from, to)
    }

    /// The number of messages of a kind that have arrived at any node since the simulation began.
    pub fn delivered_messages(&self, kind: MessageKind) -> u64 {
        self.universe().delivered_messages(kind)
    }
}
