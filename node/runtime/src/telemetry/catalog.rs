//! The metrics of a node, beside those of its log.
corduroy_log::declare_metrics! {
    /// Commands that this node has sent: `ok`, `refused` by the service, `mismatch`, `busy`, `full`, `quota`, `held`, `paused`, `no-quorum` or `unknown`.
    COMMANDS: Counter "corduroy_commands_total" [service, outcome];
    /// From sending such a command to its answer, with all retries.
    COMMAND_SECONDS: Histogram "corduroy_command_seconds" [service];
    /// HTTP requests. `route` is the pattern of the path, or `other`.
    HTTP_REQUESTS: Counter "corduroy_http_requests_total" [method, route, status];
    /// From such a request to the headers of its response.
    HTTP_REQUEST_SECONDS: Histogram "corduroy_http_request_seconds" [method, route];
    /// gRPC calls, with their status when the response began. A stream counts once.
    GRPC_CALLS: Counter "corduroy_grpc_calls_total" [method, code];
    /// From such a call to the start of its response.
    GRPC_CALL_SECONDS: Histogram "corduroy_grpc_call_seconds" [method];
    /// From a Kafka request to its response. `Fetch`, `JoinGroup` and `SyncGroup` wait on purpose.
    KAFKA_REQUEST_SECONDS: Histogram "corduroy_kafka_request_seconds" [api];
    /// Requests and calls that were refused for missing or invalid credentials.
    REFUSED_SIGN_INS: Counter "corduroy_refused_sign_ins_total" [];
    /// What counts as the load of clients with a name: an `append`, a change of a `cursor`, a `command`, a `read` that waits for other nodes, or a `page` of records.
    PACED_OPERATIONS: Counter "corduroy_paced_operations_total" [kind];
    /// Whole seconds for which names have paused at this node, because their load has delayed lighter ones.
    CLIENT_PAUSES: Counter "corduroy_client_pause_seconds_total" [];
    /// Records sent to readers over gRPC, HTTP and Kafka.
    READ_RECORDS: Counter "corduroy_read_records_total" [];
    /// Bytes of these records.
    READ_BYTES: Counter "corduroy_read_bytes_total" [];
    /// Open gRPC subscriptions.
    SUBSCRIPTIONS: Gauge "corduroy_subscriptions" [];
    /// Records that a `cursor`, `service`, `projection` or `webhook` has not processed. One node reports each partition. Up to 500 consumers have series, with a share for each owner of cursors. The kind `others` sums up the rest.
    CONSUMER_LAG_RECORDS: Gauge "corduroy_consumer_lag_records" [kind, consumer, topic];
    /// Age of the oldest of these records.
    CONSUMER_LAG_SECONDS: Gauge "corduroy_consumer_lag_seconds" [kind, consumer, topic];
    /// Records that were deleted before that consumer read them, until it commits a later offset.
    CONSUMER_MISSED_RECORDS: Gauge "corduroy_consumer_missed_records" [kind, consumer, topic];
    /// Partitions in which a service has stopped on this node, because its code cannot apply the log.
    STOPPED_PARTITIONS: Gauge "corduroy_service_stopped_partitions" [service];
    /// Dead letters in the partitions that this node leads.
    DEAD_LETTERS: Gauge "corduroy_dead_letters" [service, partition];
    /// Age of the oldest of them.
    OLDEST_DEAD_LETTER: Gauge "corduroy_oldest_dead_letter_seconds" [service, partition];
    /// For how long the oldest timer or attempt of an effect has been due. Without effects that have no time limit.
    OLDEST_TIMER: Gauge "corduroy_oldest_due_timer_seconds" [service, partition];
    /// Age of the oldest command whose reply is deferred and not given yet.
    OLDEST_DEFERRED_REPLY: Gauge "corduroy_oldest_deferred_reply_seconds" [service, partition];
    /// 1 while a loop of a service runs on this node, 0 while it hangs or restarts.
    LOOP_RUNNING: Gauge "corduroy_loop_running" [loop];
    /// Number of times a defect ended the loop.
    LOOP_FAILURES: Counter "corduroy_loop_failures_total" [loop];
    /// Errors after which a projection was opened again.
    PROJECTION_ERRORS: Counter "corduroy_projection_errors_total" [projection];
    /// When the last complete backup or restore point that this node knows of began, since 1970. 0: there is none.
    LAST_BACKUP_TIME: Gauge "corduroy_last_backup_timestamp_seconds" [];
    /// Size of that backup. Only the node that copies knows that of a restore point.
    LAST_BACKUP_BYTES: Gauge "corduroy_last_backup_bytes" [];
    /// Until this node refuses appends, if its topics and other files grow as in the last hour. Absent: never.
    DISK_FULL_SECONDS: Gauge "corduroy_disk_full_in_seconds" [];
    /// Replicas of the cluster on nodes that this node does not reach, or on no node.
    MISSING_REPLICAS: Gauge "corduroy_missing_replicas" [];
    /// 1 for each peer that this node reaches only through another node.
    BROKEN_LINK: Gauge "corduroy_broken_link" [peer];
    /// 1 while this node sees a condition of `status`, otherwise 0. `severity` is `problem` or `warning`.
    CONDITION: Gauge "corduroy_condition" [condition, severity];
    /// 1 while this node should get traffic.
    READY: Gauge "corduroy_ready" [];
    /// Since the process started the node.
    UPTIME: Gauge "corduroy_uptime_seconds" [];
    /// Always 1. `version` is that of the program, `corduroy` that of the runtime.
    BUILD_INFO: Gauge "corduroy_build_info" [program, version, corduroy];
    /// Until the authority of the cluster key expires. Negative: since then.
    CERTIFICATE_EXPIRES: Gauge "corduroy_certificate_expires_seconds" [];
}
