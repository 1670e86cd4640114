//! The plan of a run: all steps are drawn before it starts, so that the shrinker can remove some.
use super::{
    copies::{CopyDamageKind, MetadataFile},
    fault::{Crash, DamageKind, DamageLocation},
};
use corduroy_log::testing::{DiskCall, DiskError};

/// The sizes of a run, in bytes unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// As [`WalOptions::segment_bytes`](corduroy_log::wal::WalOptions::segment_bytes).
    pub segment_bytes: u64,
    /// As [`WalOptions::commit_bytes`](corduroy_log::wal::WalOptions::commit_bytes).
    pub commit_bytes: u64,
    /// As [`WalOptions::hot_tail_bytes`](corduroy_log::wal::WalOptions::hot_tail_bytes).
    pub hot_tail_bytes: u64,
    /// Number of partitions.
    pub partitions: u8,
    /// Sector size: 512 or 4096. The disk writes a sector as a whole or not at all.
    pub sector: u64,
    /// Longest duration of a sync, in microseconds.
    pub sync_micros: u64,
    /// If set, segments are created in advance, with an emergency reserve of this many blocks of 4096 bytes.
    pub supply: Option<u64>,
    /// Whether partitions belong to several topics, so that their ids are not consecutive.
    pub spread: bool,
}

/// A step of a plan. Partitions and indexes are taken modulo what exists, so any subset of a plan is a valid plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Append entries.
    Append {
        /// Partition.
        partition: u8,
        /// Payload size of each entry, in bytes.
        sizes: Vec<u32>,
    },
    /// Remove the newest entries.
    Truncate {
        /// Partition.
        partition: u8,
        /// Number of entries.
        remove: u8,
    },
    /// Purge the oldest entries.
    Purge {
        /// Partition.
        partition: u8,
        /// Number of entries.
        forget: u8,
    },
    /// Install a snapshot that is beyond the end of the log.
    Install {
        /// Partition.
        partition: u8,
        /// Number of entries beyond the end.
        ahead: u8,
    },
    /// Empty the log, as for a replica that has moved away.
    Reset {
        /// Number of the partition whose log is emptied.
        partition: u8,
    },
    /// Save a vote with a higher term.
    Vote {
        /// Partition.
        partition: u8,
    },
    /// Save the last entry as committed.
    Committed {
        /// Partition.
        partition: u8,
    },
    /// Save the identity of a peer.
    Peer {
        /// Node id of the peer.
        node: u8,
    },
    /// Read entries and compare them with the model.
    Read {
        /// Partition.
        partition: u8,
        /// Distance of the first entry from the end.
        back: u8,
        /// Number of entries.
        count: u8,
    },
    /// Read while the disk returns old data once.
    ReadStale {
        /// Partition.
        partition: u8,
    },
    /// Read while one disk call fails.
    ReadFailing {
        /// Partition.
        partition: u8,
    },
    /// Wait until every call is answered.
    Wait,
    /// Let time pass, so that the next step interrupts the writer.
    Pause {
        /// Duration in microseconds.
        micros: u64,
    },
    /// Close the WAL and open it again.
    Reopen,
    /// Crash the node and restart it.
    Crash(Crash),
    /// Crash the node at a later disk operation.
    CrashAt {
        /// Number of the operation, from 1, counted from this step.
        operations: u64,
        /// The crash.
        crash: Crash,
    },
    /// Let a disk call fail, which halts the node.
    Fail {
        /// Kind of the call.
        call: DiskCall,
        /// Number of the call of this kind, from 1.
        nth: u64,
        /// The error.
        error: DiskError,
        /// The crash after the halt.
        then: Crash,
    },
    /// Limit the free disk space.
    Full {
        /// Free space in blocks of 4096 bytes.
        blocks: u64,
    },
    /// Remove the limit of the disk space.
    Space,
    /// Make the file system read-only until the node has halted.
    ReadOnly,
    /// Write two different histories on two copies of the disk, and put a segment of one into the other. Both have the
    /// same segments and lengths, but other votes.
    Fork {
        /// Number of votes in each history.
        votes: u8,
        /// The segment.
        place: DamageLocation,
    },
    /// Damage synced data, while the node runs or while it is down.
    Damage {
        /// Kind of damage.
        kind: DamageKind,
        /// Location.
        place: DamageLocation,
        /// If set, the node is down during the damage: how it dies, and how it starts.
        down: Option<Crash>,
    },
    /// Damage copies of the identity or the manifest while the node is down.
    DamageCopies {
        /// Which file.
        file: MetadataFile,
        /// Kind of damage.
        kind: CopyDamageKind,
        /// Bit mask of the three copies. `Stale` and `Half` change only the first of them.
        which: u8,
        /// Random bits: choose the byte and the bit.
        noise: u64,
        /// How the node dies before the damage, and how it starts after it.
        down: Crash,
    },
}

/// A complete plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed of the plan, and of the simulated disk.
    pub seed: u64,
    /// Sizes.
    pub config: Config,
    /// Steps, in order.
    pub steps: Vec<Step>,
}
