//! Limits on sizes, with their defaults.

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
    /// Bytes per second that the scrub (the periodic verification of all stored data) reads, at most.
    pub scrub_bytes_per_second: u64,
    /// Read cache of each view (an index that is derived from the log). 0: this node keeps no views, so it cannot look up records
    /// by key or by time.
    pub view_cache_bytes: u64,
    /// A partition gets a checkpoint (its state in a file) after at most this many bytes of batches.
    pub checkpoint_bytes: u64,
    /// Maximum number of partitions per topic.
    pub partitions: u32,
    /// Maximum number of keys per partition, for topics with a key index. Each takes about 50 bytes. Appends with
    /// further keys are refused.
    pub keys: u64,
    /// Size of a file that is deleted when the disk is full, so that votes, trims and the cluster map can be written.
    /// It is never larger than a segment. 0: no such file.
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

/// Members of a cluster, at most. Each one is connected to all others.
pub(crate) const MAX_MEMBERS: usize = 64;

/// Entries in one append to a follower, at most.
pub(crate) const APPEND_ENTRIES: usize = 1024;

/// Idle partitions that a background task looks at in one round, so that its cost does not grow with their number.
pub(crate) const IDLE_PER_ROUND: usize = 128;
