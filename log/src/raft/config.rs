//! openraft's settings.
use super::RaftConfig;
use crate::{error::OpenError, limits::APPEND_ENTRIES, timing::Timing};
use openraft::SnapshotPolicy;
use std::{sync::Arc, time::Duration};

/// The settings for the Raft groups of all partitions.
pub(crate) fn config(cluster: String, timing: &Timing) -> Result<Arc<RaftConfig>, OpenError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let config = RaftConfig {
        cluster_name: cluster,
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        // openraft's timers run only for groups that do not hear from their leader; see `health::heartbeat`.
        enable_tick: false,
        enable_elect: false,
        // A restarted leader would campaign at once, and in all of its groups, although others lead them by now.
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        // openraft sees no heartbeats of a quiet (idle) group, so its probe would conclude that the majority is lost.
        // `Core::withholds_heartbeats` replaces the probe.
        quorum_loss_probe_interval: None,
        broadcast_submitted_on_append: Some(true),
        max_payload_entries: APPEND_ENTRIES as u64,
        max_append_entries: Some(4096),
        snapshot_policy: SnapshotPolicy::Never,
        // The snapshot is the checkpoint that retention chooses (the base). The log begins exactly after it.
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        ..RaftConfig::default()
    };

    config.validate().map(Arc::new).map_err(|error| OpenError::Config(format!("timing: {error}")))
}
