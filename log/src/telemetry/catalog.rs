//! The metrics of the log. Each doc comment is also the help text that is exported with the metric.
declare_metrics! {
    /// Appends that this node has committed as leader, through any entrance. Without duplicates, events of services, and topics that begin with `_`.
    APPENDS: Counter "corduroy_appends_total" [];
    /// Records of these appends.
    APPEND_RECORDS: Counter "corduroy_append_records_total" [];
    /// Bytes of these records.
    APPEND_BYTES: Counter "corduroy_append_bytes_total" [];
    /// From the arrival of such an append at its partition to its acknowledgement.
    APPEND_SECONDS: Histogram "corduroy_append_seconds" [];
    /// Attempts to append that a replica of this node has refused, or whose outcome it has not learnt. Their senders may have retried them.
    APPEND_FAILURES: Counter "corduroy_append_failures_total" [];
    /// Time of a batch in `queue`, until a `majority` has it, and to `apply` it, at its leader; time of each `sync` of this node's disk.
    COMMIT_STAGE_SECONDS: Histogram "corduroy_commit_stage_seconds" [stage];
    /// Entries that this node has appended as leader, in all partitions. An entry can hold several appends or commands.
    LEADER_ENTRIES: Counter "corduroy_leader_entries_total" [];
    /// Syncs of the write-ahead log.
    WAL_SYNCS: Counter "corduroy_wal_syncs_total" [];
    /// Messages that this process has sent to peers: `append`, `commit` (an append without entries), `ack`, `heartbeat` and `heartbeat-ack` (one per partition), `other`.
    PEER_MESSAGES: Counter "corduroy_peer_messages_total" [kind];
    /// Writes of this process to connections between nodes. A write can hold many messages.
    PEER_SOCKET_WRITES: Counter "corduroy_peer_socket_writes_total" [];
    /// Polls of the tasks of the log and the services in this process. Without the tasks that serve sockets.
    TASK_POLLS: Counter "corduroy_task_polls_total" [];
    /// From a ping of this node to its answer, also through a detour.
    PEER_ROUND_TRIP_SECONDS: Histogram "corduroy_peer_round_trip_seconds" [peer];
    /// Entries of partitions led here that the peer does not have yet.
    REPLICATION_LAG: Gauge "corduroy_replication_lag_entries" [peer];
    /// Elections that this node has won, by their reason. `majority-lost`: it has gone on leading after an outage.
    LEADER_CHANGES: Counter "corduroy_leader_changes_total" [reason];
    /// Time that partitions had no leader before these elections, summed over the partitions.
    LEADERLESS_MILLISECONDS: Counter "corduroy_leaderless_milliseconds_total" [];
    /// First offset in the log.
    PARTITION_START: Gauge "corduroy_partition_start_offset" [topic, partition];
    /// First offset that cannot be read yet.
    PARTITION_END: Gauge "corduroy_partition_end_offset" [topic, partition];
    /// Raft term.
    PARTITION_TERM: Gauge "corduroy_partition_term" [topic, partition];
    /// 1 if this node is the leader.
    PARTITION_IS_LEADER: Gauge "corduroy_partition_is_leader" [topic, partition];
    /// 1 if a leader is known.
    PARTITION_HAS_LEADER: Gauge "corduroy_partition_has_leader" [topic, partition];
    /// Partitions of the cluster whose replicas are not where they should be.
    PENDING_MOVES: Gauge "corduroy_pending_moves" [];
    /// Size of the topic's replicas on this node, with their key indexes.
    TOPIC_BYTES: Gauge "corduroy_topic_bytes" [topic];
    /// Approximate size of their checkpoints. Those of a service have its state.
    TOPIC_STATE_BYTES: Gauge "corduroy_topic_state_bytes" [topic];
    /// 1 while this replica keeps records that the retention lets go. Absent otherwise.
    RETENTION_DELAYED: Gauge "corduroy_retention_delayed" [topic, partition, cause];
    /// Space in old files that no partition needs, and that is not freed yet.
    GARBAGE_BYTES: Gauge "corduroy_garbage_bytes" [];
    /// Bytes that were copied out of old files, so that these could be deleted.
    RELOCATED_BYTES: Counter "corduroy_relocated_bytes_total" [];
    /// Free bytes in the file system of the data directory.
    DISK_FREE_BYTES: Gauge "corduroy_disk_free_bytes" [];
    /// Size of that file system.
    DISK_TOTAL_BYTES: Gauge "corduroy_disk_total_bytes" [];
    /// Appends are refused if less is free.
    DISK_LOW_BYTES: Gauge "corduroy_disk_low_bytes" [];
    /// 1 while appends are refused for lack of space.
    DISK_REFUSES_APPENDS: Gauge "corduroy_disk_refuses_appends" [];
    /// Damaged entries that were fetched from other nodes.
    REPAIRED_ENTRIES: Counter "corduroy_repaired_entries_total" [];
    /// Bytes that the scrub has verified.
    SCRUBBED_BYTES: Counter "corduroy_scrubbed_bytes_total" [];
    /// Damaged places on the disk that are not repaired.
    UNREPAIRED_DAMAGE: Gauge "corduroy_unrepaired_damage" [];
    /// How far the wall clock is ahead of the median of the other nodes' clocks.
    CLOCK_AHEAD_SECONDS: Gauge "corduroy_clock_ahead_seconds" [];
    /// 1 while a wrong clock keeps this node from leading.
    CLOCK_WRONG: Gauge "corduroy_clock_wrong" [];
    /// 1 while a restored cluster waits for `cluster resume`.
    CLUSTER_HELD: Gauge "corduroy_cluster_held" [];
    /// 1 while the view follows the log, 0 while it is opened or rebuilt.
    VIEW_FOLLOWING: Gauge "corduroy_view_following" [view];
    /// Records that are applied, but not in the view yet.
    VIEW_BEHIND: Gauge "corduroy_view_behind_records" [view];
    /// Rebuilds of the view from the log.
    VIEW_REBUILDS: Counter "corduroy_view_rebuilds_total" [view, reason];
}
