//! The one list of all that can be wrong with a cluster.
//!
//! To add a condition: declare it here, detect it in `problems.rs` or `warnings.rs`, and give it a rule in
//! `deploy/monitoring/alerts.yaml` and a section in `docs/operate/alerts.md`. The tests fail until it has both, and until
//! `tests/processes/tests/conditions` causes it.
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How serious a condition is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// The cluster is not healthy.
    Problem,
    /// The cluster works, but needs attention.
    Warning,
}

impl Severity {
    /// `problem` or `warning`.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Problem => "problem",
            Severity::Warning => "warning",
        }
    }
}

/// A page of the console. Most have a command that shows the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// The first page, and `status`.
    Nodes,
    /// Sizes and retentions of topics.
    Topics,
    /// The lag of consumers.
    Consumers,
    /// The stages of commits.
    Latency,
    /// Free space and growth.
    Disks,
    /// Changes of leader.
    Elections,
    /// Runs of backups.
    Backups,
    /// The states of services.
    Services,
    /// Timers and effects.
    Timers,
    /// Inputs that have failed.
    DeadLetters,
    /// Recent errors of all nodes.
    Errors,
}

impl Page {
    /// The address of the page, without `/_corduroy/console`.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Page::Nodes => "#nodes",
            Page::Topics => "/topics",
            Page::Consumers => "/consumers",
            Page::Latency => "/latency",
            Page::Disks => "/disks",
            Page::Elections => "/elections",
            Page::Backups => "/backups",
            Page::Services => "/services",
            Page::Timers => "/timers",
            Page::DeadLetters => "/dead-letters",
            Page::Errors => "/errors",
        }
    }

    /// What the page shows, for the text of a link.
    pub(crate) fn subject(self) -> &'static str {
        match self {
            Page::Nodes => "nodes",
            Page::Timers => "timers and effects",
            Page::DeadLetters => "dead letters",
            _ => self.path().trim_start_matches('/'),
        }
    }

    /// The command that shows the same. `None`: that is `status` itself, or there is none.
    pub(super) fn command(self) -> Option<&'static str> {
        match self {
            Page::Nodes | Page::Errors => None,
            Page::Topics => Some("topics list"),
            Page::Services => Some("services list"),
            Page::DeadLetters => Some("dead-letters list"),
            _ => Some(self.path().trim_start_matches('/')),
        }
    }
}

/// Declares [`Condition`]. Each line has the name, the id, the [`Severity`] and the [`Page`].
macro_rules! conditions {
    ($($(#[$doc:meta])* $name:ident $id:literal $severity:ident $page:ident;)*) => {
        /// A kind of thing that can be wrong with a cluster. They are shown in this order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        pub enum Condition {
            $($(#[$doc])* $name,)*
        }

        impl Condition {
            /// All conditions.
            pub const ALL: &[Condition] = &[$(Condition::$name),*];

            /// Its name in JSON and in the metric `corduroy_condition`, such as `node-down`.
            pub fn id(self) -> &'static str {
                match self { $(Condition::$name => $id,)* }
            }

            /// The name of its alert rule, such as `CorduroyNodeDown`.
            pub fn alert(self) -> &'static str {
                match self { $(Condition::$name => concat!("Corduroy", stringify!($name)),)* }
            }

            /// Whether it is a problem or a warning.
            pub fn severity(self) -> Severity {
                match self { $(Condition::$name => Severity::$severity,)* }
            }

            /// The page that shows more about it.
            pub fn page(self) -> Page {
                match self { $(Condition::$name => Page::$page,)* }
            }
        }
    };
}

conditions! {
    /// A node does not answer.
    NodeDown "node-down" Problem Nodes;
    /// A service has stopped on a node, because its code cannot apply the log.
    ServiceStopped "service-stopped" Problem Services;
    /// A service has fewer running nodes than it needs, or cannot start.
    ServiceLacksNodes "service-lacks-nodes" Problem Nodes;
    /// A node refuses appends, because its disk is nearly full.
    DiskFull "disk-full" Problem Disks;
    /// A disk has damaged data that is not repaired.
    DamagedDisk "damaged-disk" Problem Nodes;
    /// The data directory of a running node is deleted, replaced or not writable, or has lost a file that a start needs.
    DataDirectory "data-directory" Problem Nodes;
    /// A node is not ready for traffic.
    NodeNotReady "node-not-ready" Problem Nodes;
    /// A partition has no leader, so it accepts no writes.
    NoLeader "no-leader" Problem Nodes;
    /// A node runs, but its diagnostics have failed. It may have any other condition.
    NoDiagnostics "no-diagnostics" Problem Nodes;

    /// The cluster was restored, and is not resumed yet.
    Held "held" Warning Nodes;
    /// Two running nodes have no direct connection.
    BrokenLink "broken-link" Warning Nodes;
    /// A replica on a running node lacks entries, and has taken none for some seconds.
    ReplicaStalled "replica-stalled" Warning Nodes;
    /// Partitions are being moved to other nodes.
    PartitionsMove "partitions-move" Warning Nodes;
    /// Partitions have fewer replicas than they should have.
    MissingReplicas "missing-replicas" Warning Nodes;
    /// Only a minority of the nodes of a service has its new build.
    UnfinishedUpdate "unfinished-update" Warning Nodes;
    /// A node knows a later protocol version than the cluster uses.
    UpgradeNotFinalized "upgrade-not-finalized" Warning Nodes;
    /// An operator has paused a service.
    ServicePaused "service-paused" Warning Services;
    /// A rule has hung, or has ended a node.
    StuckRule "stuck-rule" Warning DeadLetters;
    /// A service has dead letters.
    DeadLetters "dead-letters" Warning DeadLetters;
    /// Events or timers wait behind dead letters with their keys.
    BlockedInputs "blocked-inputs" Warning DeadLetters;
    /// The last attempt of an effect has failed.
    EffectFails "effect-fails" Warning Timers;
    /// A timer or an effect has been due for five minutes.
    TimersLate "timers-late" Warning Timers;
    /// A loop of a service or a projection has failed in the last two minutes.
    LoopFails "loop-fails" Warning Nodes;
    /// A request was answered with 500, or a webhook has missed events, in the last ten minutes.
    RecentErrors "recent-errors" Warning Errors;
    /// A view fails, or is being rebuilt.
    ViewUnavailable "view-unavailable" Warning Nodes;
    /// A service, a projection or a webhook reads a topic that does not exist.
    MissingSource "missing-source" Warning Services;
    /// A webhook is paused, by an operator or by its receiver.
    ConsumerPaused "consumer-paused" Warning Consumers;
    /// A call of a webhook has failed, and is not delivered yet.
    ConsumerFails "consumer-fails" Warning Consumers;
    /// Records were deleted before a consumer read them.
    ConsumerMissedRecords "consumer-missed-records" Warning Consumers;
    /// A consumer is five minutes behind.
    ConsumerBehind "consumer-behind" Warning Consumers;
    /// The syncs of a disk are slow, always or at times.
    SlowDisk "slow-disk" Warning Latency;
    /// The round trips between two nodes are slow, always or at times.
    SlowLink "slow-link" Warning Latency;
    /// A stage of commits takes a second, always or at times.
    SlowCommits "slow-commits" Warning Latency;
    /// A disk has little room before appends are refused.
    LittleDiskSpace "little-disk-space" Warning Disks;
    /// The file system of a node has used 80 % of its inodes.
    FewInodes "few-inodes" Warning Disks;
    /// A disk will be full within a week.
    DiskFillsUp "disk-fills-up" Warning Disks;
    /// A disk has returned damaged data, which other nodes have replaced.
    RepairedDisk "repaired-disk" Warning Nodes;
    /// A partition keeps records that its retention lets go.
    RetentionDelayed "retention-delayed" Warning Topics;
    /// A table of a partition has 70 % of its limit.
    NearLimit "near-limit" Warning Nodes;
    /// An aggregate has a quarter of its limit.
    LargeAggregate "large-aggregate" Warning Nodes;
    /// A node keeps refusing clients, because a port, a share or a queue is full.
    ClientsRefused "clients-refused" Warning Nodes;
    /// A node has 80 % of the open files that it may have.
    FileLimit "file-limit" Warning Nodes;
    /// A node has 80 % of the memory that its cgroup allows.
    MemoryLimit "memory-limit" Warning Nodes;
    /// A service is declared with another number of partitions than its topic has.
    PartitionMismatch "partition-mismatch" Warning Services;
    /// Only some nodes have a Kafka port.
    MissingKafkaPort "missing-kafka-port" Warning Nodes;
    /// A setting that should be equal on all nodes is not.
    SettingMismatch "setting-mismatch" Warning Nodes;
    /// The heartbeats of one node are too rare for the election timeout of another one.
    TimingMismatch "timing-mismatch" Warning Elections;
    /// The clock of a node is wrong, so the node cannot lead.
    WrongClock "wrong-clock" Warning Nodes;
    /// The log time of a partition is more than a minute ahead of the clocks.
    LogTimeAhead "log-time-ahead" Warning Nodes;
    /// The cluster key expires soon or has expired, or its file cannot be used.
    ClusterKey "cluster-key" Warning Nodes;
    /// `tls.certificate` is not valid now or expires soon, or its files cannot be used.
    TlsCertificate "tls-certificate" Warning Nodes;
    /// A client uses credentials that have expired, or soon will.
    CredentialsExpire "credentials-expire" Warning Nodes;
    /// The continuous backup is behind. Without one: there is no complete backup from the last 26 hours.
    NoRecentBackup "no-recent-backup" Warning Backups;
    /// The continuous backup or the last run of `backup` has failed, or is partial.
    BackupFailed "backup-failed" Warning Backups;
    /// A fault has cost a leader in the last hour.
    LeaderFailed "leader-failed" Warning Elections;
}

impl Condition {
    /// Whether it is unsafe to stop another node while this holds. `status --wait` waits for the end of these.
    pub(super) fn is_unsettled(self) -> bool {
        self.severity() == Severity::Problem
            || matches!(self, Condition::BrokenLink | Condition::ReplicaStalled | Condition::PartitionsMove)
    }
}
