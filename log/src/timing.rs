//! Timeouts and intervals, such as those of elections, with their defaults.
use std::time::Duration;

/// Timeouts and intervals. The heartbeat and election times must be the same on all nodes.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Interval between heartbeats of a leader.
    pub heartbeat: Duration,
    /// A follower that hears no leader asks for votes after a random time between `election_min` and `election_max`.
    pub election_min: Duration,
    /// See `election_min`. Also the length of a leader's lease: for this long after hearing its leader, a follower refuses to vote
    /// for another node.
    pub election_max: Duration,
    /// A partition without appends and linearizable reads for this long becomes quiet: its heartbeats bypass Raft, and cost almost
    /// no processor time. Its next append takes one more round trip. A node that leads more than 16 awake partitions waits only a
    /// 64th of this time.
    pub quiet_after: Duration,
    /// Timeout of an append. After it the outcome is unknown.
    pub append_timeout: Duration,
    /// Timeout of a linearizable read.
    pub read_timeout: Duration,
    /// A partition that has changed gets a checkpoint (its state in a file) after at most this time.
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
    /// How long a leader waits for the answers of its followers. By then the followers have elected another leader, if they could. A
    /// read needs up to two round trips, because its heartbeat waits for the previous one.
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
