# Alert rules for Prometheus: one for each condition of `status`. docs/operate/alerts.md says what to do for each.
# The nodes judge the conditions, and export them as `corduroy_condition`. The rules only say how long one must last.
# A node exports only its own view: a peer that it cannot reach may be down, or may run behind a broken link.
# They expect one job for each cluster, and scrapes at least every 30 seconds.
groups:
  - name: corduroy
    rules:
      # A node without a majority cannot check tokens, so this is the alert of a lost majority, too.
      - alert: CorduroyNodeDown
        expr: max by (job) (corduroy_condition{condition="node-down"}) > 0 or (up == 0 and on (job, instance) last_over_time(corduroy_build_info[1d]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A node is down, or another node or Prometheus cannot reach it"
          description: "`status --cluster-key FILE` names the node, and tells a stopped node from a broken link, also without a majority."

      - alert: CorduroyServiceStopped
        expr: max by (job) (corduroy_condition{condition="service-stopped"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A service has stopped on a node, because its code cannot apply the log"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyServiceLacksNodes
        expr: max by (job) (corduroy_condition{condition="service-lacks-nodes"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A node reaches fewer nodes of a service than it needs, or the service cannot start"
          description: "The missing nodes may run behind a broken link. `status` names the cause, and what helps."

      - alert: CorduroyDiskFull
        expr: max by (job) (corduroy_condition{condition="disk-full"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "A node refuses appends, because its disk is nearly full"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyDamagedDisk
        expr: max by (job) (corduroy_condition{condition="damaged-disk"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A disk has damaged data that is not repaired"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyDataDirectory
        expr: max by (job) (corduroy_condition{condition="data-directory"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "The data directory of a running node is deleted, replaced or not writable, or has lost a file"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyNodeNotReady
        expr: max by (job) (corduroy_condition{condition="node-not-ready"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A node is not ready for traffic"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyNoLeader
        expr: max by (job) (corduroy_condition{condition="no-leader"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A node reaches no leader of a partition, or no majority of its replicas"
          description: "The partition accepts no writes, unless those nodes run behind a broken link. `status` names the cause, and what helps."

      - alert: CorduroyNoDiagnostics
        expr: max by (job) (corduroy_condition{condition="no-diagnostics"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A node runs, but its diagnostics have failed"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyHeld
        expr: max by (job) (corduroy_condition{condition="held"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The cluster was restored, and is not resumed yet"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyBrokenLink
        expr: max by (job) (corduroy_condition{condition="broken-link"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Two nodes reach each other only through a third one"
          description: "`status` names the link. Without any route between them, CorduroyNodeDown fires instead."

      - alert: CorduroyReplicaStalled
        expr: max by (job) (corduroy_condition{condition="replica-stalled"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A replica on a running node lacks entries, and takes none"
          description: "`status` names the node and a partition. Stop no other node until this has ended."

      - alert: CorduroyPartitionsMove
        expr: max by (job) (corduroy_condition{condition="partitions-move"}) > 0
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "Partitions are being moved to other nodes"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyMissingReplicas
        expr: max by (job) (corduroy_condition{condition="missing-replicas"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Partitions have fewer replicas than they should have"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyUnfinishedUpdate
        expr: max by (job) (corduroy_condition{condition="unfinished-update"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Only a minority of the nodes of a service has its new build"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyUpgradeNotFinalized
        expr: max by (job) (corduroy_condition{condition="upgrade-not-finalized"}) > 0
        for: 7d
        labels: { severity: warning }
        annotations:
          summary: "A node knows a later protocol version than the cluster uses"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyServicePaused
        expr: max by (job) (corduroy_condition{condition="service-paused"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "An operator has paused a service"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyStuckRule
        expr: max by (job) (corduroy_condition{condition="stuck-rule"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A rule has hung, or has ended a node"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyDeadLetters
        expr: max by (job) (corduroy_condition{condition="dead-letters"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A service has dead letters"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyBlockedInputs
        expr: max by (job) (corduroy_condition{condition="blocked-inputs"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Events or timers wait behind dead letters with their keys"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyEffectFails
        expr: max by (job) (corduroy_condition{condition="effect-fails"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The last attempt of an effect has failed"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyTimersLate
        expr: max by (job) (corduroy_condition{condition="timers-late"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A timer or an effect has been due for five minutes"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyLoopFails
        expr: max by (job) (corduroy_condition{condition="loop-fails"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A loop of a service or a projection has failed in the last two minutes"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyRecentErrors
        expr: max by (job) (corduroy_condition{condition="recent-errors"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "A request was answered with 500, or a webhook has missed events, in the last ten minutes"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyViewUnavailable
        expr: max by (job) (corduroy_condition{condition="view-unavailable"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A view fails, or is being rebuilt"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyMissingSource
        expr: max by (job) (corduroy_condition{condition="missing-source"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A service, a projection or a webhook reads a topic that does not exist"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyConsumerPaused
        expr: max by (job) (corduroy_condition{condition="consumer-paused"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A webhook is paused, by an operator or by its receiver"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyConsumerFails
        expr: max by (job) (corduroy_condition{condition="consumer-fails"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A call of a webhook has failed, and is not delivered yet"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyConsumerMissedRecords
        expr: max by (job) (corduroy_condition{condition="consumer-missed-records"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Records were deleted before a consumer read them"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyConsumerBehind
        expr: max by (job) (corduroy_condition{condition="consumer-behind"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A consumer is five minutes behind"
          description: "`status` names the cause, and what helps."

      - alert: CorduroySlowDisk
        expr: max by (job) (corduroy_condition{condition="slow-disk"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The syncs of a disk are slow, always or at times"
          description: "`status` names the cause, and what helps."

      - alert: CorduroySlowLink
        expr: max by (job) (corduroy_condition{condition="slow-link"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The round trips between two nodes are slow, always or at times"
          description: "`status` names the cause, and what helps."

      - alert: CorduroySlowCommits
        expr: max by (job) (corduroy_condition{condition="slow-commits"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A stage of commits takes a second, always or at times"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyLittleDiskSpace
        expr: max by (job) (corduroy_condition{condition="little-disk-space"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A disk has little room before appends are refused"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyFewInodes
        expr: max by (job) (corduroy_condition{condition="few-inodes"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The file system of a node has used 80 % of its inodes"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyDiskFillsUp
        expr: max by (job) (corduroy_condition{condition="disk-fills-up"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A disk will be full within a week"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyRepairedDisk
        expr: max by (job) (corduroy_condition{condition="repaired-disk"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A disk has returned damaged data, which other nodes have replaced"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyRetentionDelayed
        expr: max by (job) (corduroy_condition{condition="retention-delayed"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A partition keeps records that its retention lets go"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyNearLimit
        expr: max by (job) (corduroy_condition{condition="near-limit"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A table of a partition has 70 % of its limit"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyLargeAggregate
        expr: max by (job) (corduroy_condition{condition="large-aggregate"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "An aggregate has a quarter of its limit"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyClientsRefused
        expr: max by (job) (corduroy_condition{condition="clients-refused"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node keeps refusing clients, because a port, a share or a queue is full"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyFileLimit
        expr: max by (job) (corduroy_condition{condition="file-limit"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node has 80 % of the open files that it may have"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyMemoryLimit
        expr: max by (job) (corduroy_condition{condition="memory-limit"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node has 80 % of the memory that its cgroup allows"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyPartitionMismatch
        expr: max by (job) (corduroy_condition{condition="partition-mismatch"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A service is declared with another number of partitions than its topic has"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyMissingKafkaPort
        expr: max by (job) (corduroy_condition{condition="missing-kafka-port"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Only some nodes have a Kafka port"
          description: "`status` names the cause, and what helps."

      - alert: CorduroySettingMismatch
        expr: max by (job) (corduroy_condition{condition="setting-mismatch"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A setting that should be equal on all nodes is not"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyTimingMismatch
        expr: max by (job) (corduroy_condition{condition="timing-mismatch"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The heartbeats of one node are too rare for the election timeout of another one"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyWrongClock
        expr: max by (job) (corduroy_condition{condition="wrong-clock"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of a node is wrong, so the node cannot lead"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyLogTimeAhead
        expr: max by (job) (corduroy_condition{condition="log-time-ahead"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The log time of a partition is more than a minute ahead of the clocks"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyClusterKey
        expr: max by (job) (corduroy_condition{condition="cluster-key"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "The cluster key expires soon or has expired, or its file cannot be used"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyTlsCertificate
        expr: max by (job) (corduroy_condition{condition="tls-certificate"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "`tls.certificate` is not valid now or expires soon, or its files cannot be used"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyCredentialsExpire
        expr: max by (job) (corduroy_condition{condition="credentials-expire"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "A client uses credentials that have expired, or soon will"
          description: "`status` names the cause, and what helps."

      # A node that was down has missed the report of a backup, so all nodes must agree.
      - alert: CorduroyNoRecentBackup
        expr: min by (job) (corduroy_condition{condition="no-recent-backup"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup is behind, or there is no complete backup from the last 26 hours"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyBackupFailed
        expr: max by (job) (corduroy_condition{condition="backup-failed"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The last backup has failed, or is partial"
          description: "`status` names the cause, and what helps."

      - alert: CorduroyLeaderFailed
        expr: max by (job) (corduroy_condition{condition="leader-failed"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "A fault has cost a leader in the last hour"
          description: "`status` names the cause, and what helps."
