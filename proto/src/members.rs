//! Types about the nodes of a cluster that both the log and its client return: the build of a service on a node, and the result
//! of a request to remove a node.

/// Identifies the code that a node runs for a service, and the versions of stored data that this code supports.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct ServiceBuild {
    /// Name of the service.
    #[prost(string, tag = "1")]
    pub service: String,
    /// Differs between executables.
    #[prost(fixed64, tag = "2")]
    pub id: u64,
    /// The `STATE_VERSION` of the service. Its author raises it when the same events give another state than before.
    #[prost(uint32, tag = "3")]
    pub state_version: u32,
    /// The latest event format that it can read.
    #[prost(uint32, tag = "4")]
    pub event_format: u32,
}

/// The removal of a node, which has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// Number of partitions that have to move before the node has left.
    pub partitions: u32,
    /// Only if the removal of a lost node was forced: one sentence for each partition that had no majority, saying how it continues.
    pub forced: Vec<String>,
}
