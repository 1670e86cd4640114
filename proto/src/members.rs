//! What the log and its client say about the nodes of a cluster.

/// The code of a service on a node.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct ServiceBuild {
    /// Name of the service.
    #[prost(string, tag = "1")]
    pub service: String,
    /// Differs between executables.
    #[prost(fixed64, tag = "2")]
    pub id: u64,
    /// The `STATE_VERSION` of the service.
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
    /// After the removal of a lost node: what became of each partition without a majority, as a sentence.
    pub forced: Vec<String>,
}
