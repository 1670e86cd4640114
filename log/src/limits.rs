//! Limits on sizes and times.
use std::time::Duration;

/// Limits on sizes, in bytes unless noted otherwise.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Largest record: key, value and headers together.
    pub record_bytes: u64,
    /// Largest batch, which is also the largest append request and the largest Raft entry.
    pub batch_bytes: u64,
    /// Bytes accepted but not yet committed, per partition. Above this, appends are refused as busy.
    pub in_flight_bytes: u64,
    /// The same for all partitions of the node together. Also the limit on entries received from leaders on other nodes
    /// that are not yet on disk.
    pub node_in_flight_bytes: u64,
    /// Size of a WAL segment, at most 4 GiB.
    pub segment_bytes: u64,
    /// Largest write of one group commit.
    pub commit_bytes: u64,
    /// Recent entries kept in memory, per partition.
    pub hot_tail_bytes: u64,
    /// The same for all partitions together. Above this, the largest tails are shortened first.
    pub hot_tail_total_bytes: u64,
    /// Memory for the positions of entries in sealed WAL segments, for all partitions together. Eight bytes per entry;
    /// the rest is loaded when needed.
    pub index_cache_bytes: u64,
    /// Bytes per second of old entries that this node sends to new replicas, for all partitions together. Entries that
    /// are appended during the copy do not count.
    pub move_bytes_per_second: u64,
    /// Bytes per second that the scrub reads, at most.
    pub scrub_bytes_per_second: u64,
    /// Read cache of each view. 0: this node keeps no views, so it cannot look up records by key or by time.
    pub view_cache_bytes: u64,
    /// A partition gets a checkpoint after at most this many bytes of batches.
    pub checkpoint_bytes: u64,
    /// Maximum number of partitions per topic.
    pub partitions: u32,
    /// Maximum number of keys per partition, for topics with a key index. Each takes about 50 bytes. Appends with
    /// further keys are refused.
    pub keys: u64,
    /// Size of a file that is deleted when the disk is full, so that votes, trims and the cluster map can be written.
    /// 0: no such file.
    pub reserve_bytes: u64,
    /// Appends are refused as full if less than this share of the file system is free, and always below two segments
    /// plus the space that checkpoints need before a log can be purged.
    pub min_free_percent: u8,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            record_bytes: 1 << 20,
            batch_bytes: 4 << 20,
            in_flight_bytes: 16 << 20,
            node_in_flight_bytes: 128 << 20,
            segment_bytes: 128 << 20,
            commit_bytes: 4 << 20,
            hot_tail_bytes: 16 << 20,
            hot_tail_total_bytes: 256 << 20,
            index_cache_bytes: 32 << 20,
            move_bytes_per_second: 50 << 20,
            scrub_bytes_per_second: 20 << 20,
            view_cache_bytes: 16 << 20,
            checkpoint_bytes: 256 << 20,
            partitions: 1024,
            keys: 1_000_000,
            reserve_bytes: 16 << 20,
            min_free_percent: 5,
        }
    }
}

/// Timeouts and intervals. The heartbeat and election times must be the same on all nodes.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Interval between heartbeats of a leader.
    pub heartbeat: Duration,
    /// A follower that hears no leader asks for votes after a random time between `election_min` and `election_max`.
    pub election_min: Duration,
    /// See `election_min`. Also the length of a leader's lease on its followers' votes.
    pub election_max: Duration,
    /// A partition without appends and linearizable reads for this long becomes quiet, and costs almost no processor time. Its next
    /// append takes one more round trip.
    pub quiet_after: Duration,
    /// Timeout of an append. After it the outcome is unknown.
    pub append_timeout: Duration,
    /// Timeout of a linearizable read.
    pub read_timeout: Duration,
    /// A partition that has changed gets a checkpoint after at most this time.
    pub checkpoint_interval: Duration,
    /// The scrub reads and verifies all stored data once in this time.
    pub scrub_interval: Duration,
    /// When a slow disk is treated as overdue, stuck and failed.
    pub disk: DiskTimeouts,
}

/// Time limits for one write or sync of the WAL. Each must be longer than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskTimeouts {
    /// After this time the node sends neither heartbeats nor entries, so that others take over, if a majority of them
    /// has faster disks.
    pub overdue: Duration,
    /// After this time the node transfers its leaderships. A leader also gives up if no majority has taken entries for
    /// three times as long.
    pub stuck: Duration,
    /// After this time the node halts with `DISK_FAILED`.
    pub failed: Duration,
}

impl Default for DiskTimeouts {
    fn default() -> Self {
        DiskTimeouts {
            overdue: Duration::from_millis(200),
            stuck: Duration::from_secs(2),
            failed: Duration::from_secs(10),
        }
    }
}

impl Timing {
    /// How long a leader waits for the answers of its followers. They have replaced it by then, if they could. A read needs up to two round
    /// trips, because it waits for the heartbeat before its own.
    pub(crate) fn answer_timeout(&self) -> Duration {
        2 * self.election_max
    }
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(350),
            quiet_after: Duration::from_secs(3),
            append_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            disk: DiskTimeouts::default(),
            checkpoint_interval: Duration::from_secs(600),
            scrub_interval: Duration::from_secs(7 * 86_400),
        }
    }
}

/// Members of a cluster, at most. Each one is connected to all others.
pub(crate) const MAX_MEMBERS: usize = 64;

/// Entries in one append to a follower, at most.
pub(crate) const APPEND_ENTRIES: usize = 1024;

/// Idle partitions that a background task looks at in one round, so that its cost does not grow with their number.
pub(crate) const IDLE_PER_ROUND: usize = 128;
