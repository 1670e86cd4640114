//! How close a partition is to its limits on producers, cursors, keys and checkpoint size. `docs/operate/sizing.md` lists them.
use super::{Partition, checkpoint::MAX_CHECKPOINT_BYTES};

/// How much of a limit is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitUsage {
    /// What is counted, as a plural, such as `cursors`.
    pub what: &'static str,
    /// The present number.
    pub used: u64,
    /// The number at which more are refused.
    pub limit: u64,
}

impl LimitUsage {
    pub(super) fn new(what: &'static str, used: usize, limit: usize) -> Self {
        LimitUsage { what, used: used as u64, limit: limit as u64 }
    }
}

impl Partition {
    /// The tables of this replica that have a limit: producers, cursors, the key index, and its newest checkpoint.
    pub fn limit_usage(&self) -> Vec<LimitUsage> {
        let host = &self.core.host;
        let keys = self.core.applied.keys() as u64;
        let checkpoint = host.checkpoints.checkpoints().newest_body_bytes(self.id());

        let mut usage = self.core.applied.limit_usage(self.log_time());
        usage.push(LimitUsage { what: "keys in its key index", used: keys, limit: host.limits.keys });
        usage.push(LimitUsage { what: "bytes in its checkpoint", used: checkpoint, limit: MAX_CHECKPOINT_BYTES });
        usage
    }
}
