# Alert rules for Prometheus. docs/operate/monitoring.md explains them. `status` warns at the same limits.
# They expect one job for each cluster, and scrapes at least every 30 seconds.
groups:
  - name: corduroy
    rules:
      # A node without a majority cannot check tokens, so this is the alert of a lost majority, too.
      - alert: CorduroyNodeDown
        expr: up == 0 and on (job, instance) last_over_time(corduroy_build_info[1d])
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down, or has no contact with a majority of the nodes"
          description: "`status --cluster-key FILE` works also without a majority."

      - alert: CorduroyNoLeader
        expr: max by (job, topic, partition) (corduroy_partition_has_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.partition }} has no leader, so it accepts no writes"
          description: "`status` says which nodes are missing."

      - alert: CorduroyDiskFull
        expr: corduroy_disk_refuses_appends == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses appends, because its disk is nearly full"
          description: "`disks` shows the largest topics. Set a retention, or enlarge the disk."

      - alert: CorduroyDamagedDisk
        expr: corduroy_unrepaired_damage > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged data that it cannot repair"
          description: "`status` says whether the node has to be replaced."

      - alert: CorduroyNodeNotReady
        expr: corduroy_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "`status` says what it waits for."

      - alert: CorduroyMissingReplicas
        expr: max by (job) (corduroy_missing_replicas) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas are on nodes that do not answer, or on no node"
          description: "Start, replace or add a node. `status` says which."

      - alert: CorduroyMovesStuck
        expr: max by (job) (corduroy_pending_moves > 0 and changes(corduroy_pending_moves[1h]) == 0)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions wait to be moved, and none has finished for an hour"
          description: "`members` says what they wait for."

      - alert: CorduroySlowDisk
        expr: histogram_quantile(0.5, rate(corduroy_commit_stage_seconds_bucket{stage="sync"}[2m])) > 0.1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A sync on {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: "`latency` shows the effect on commits."

      - alert: CorduroyBrokenLink
        expr: corduroy_broken_link > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches node {{ $labels.peer }} only through another node"
          description: "Everything works, but that node must not fail. Check the network and the firewalls between the two."

      - alert: CorduroySlowLink
        expr: histogram_quantile(0.5, rate(corduroy_peer_round_trip_seconds_bucket[2m])) > 0.05
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A round trip from {{ $labels.instance }} to node {{ $labels.peer }} takes {{ $value | humanizeDuration }}"
          description: "`latency` shows all links. Raise this limit if the nodes are far apart."

      - alert: CorduroyLeaderFailed
        expr: sum by (job, reason) (increase(corduroy_leader_changes_total{reason!~"shutdown|rebalance|start"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Leaders were replaced in the last 15 minutes: {{ $labels.reason }}"
          description: "`elections` lists each change, with the time without a leader."

      - alert: CorduroyConsumerBehind
        expr: max by (job, kind, consumer, topic) (corduroy_consumer_lag_seconds) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.consumer }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}"
          description: "`consumers` lists all of them. Delete a cursor that nobody uses."

      - alert: CorduroyConsumerMissedRecords
        expr: sum by (job, kind, consumer, topic) (corduroy_consumer_missed_records) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} records of {{ $labels.topic }} were deleted before {{ $labels.consumer }} read them"
          description: "`consumers` shows the partitions."

      - alert: CorduroyDiskFillsUp
        expr: corduroy_disk_full_in_seconds < 7 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}"
          description: "`disks` shows which topics grow."

      - alert: CorduroyNoRecentBackup
        expr: time() - max by (job) (corduroy_last_backup_timestamp_seconds) > 26 * 3600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "There is no complete backup from the last 26 hours"
          description: "`backups` lists the last runs."

      - alert: CorduroyRetentionDelayed
        expr: count by (job, topic, cause) (corduroy_retention_delayed)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.topic }} keeps records that its retention lets go: {{ $labels.cause }}"
          description: "`status` says what holds them."

      - alert: CorduroyServiceStopped
        expr: corduroy_service_stopped_partitions > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has stopped on {{ $labels.instance }}"
          description: "`status` names the entry, the build that has written it, and the way out."

      - alert: CorduroyDeadLetters
        expr: sum by (job, service) (corduroy_dead_letters) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} has {{ $value }} dead letters"
          description: "`dead-letters list` shows them."

      - alert: CorduroyTimersLate
        expr: max by (job, service) (corduroy_oldest_due_timer_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A timer or effect of {{ $labels.service }} has been due for {{ $value | humanizeDuration }}"
          description: "`timers` lists them."

      - alert: CorduroyWrongClock
        expr: corduroy_clock_wrong == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong, so the node cannot lead"
          description: "Check the time service of that machine."

      - alert: CorduroyClusterKeyExpires
        expr: min by (job) (corduroy_certificate_expires_seconds) < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The cluster key expires in {{ $value | humanizeDuration }}"
          description: "Replace it with `cluster rotate`."
