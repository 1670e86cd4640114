//! The addresses of a node.
use crate::id::NodeId;
use corduroy_proto::v1::NodeRegistered;

/// A node and its addresses (host:port). The log itself uses only `peer`. The others are stored in the cluster's replicated
/// metadata, so that clients can get them from any node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// Id of the node.
    pub id: NodeId,
    /// Address for other nodes.
    pub peer: String,
    /// Address for gRPC clients; empty if it serves none.
    pub grpc: String,
    /// Address for HTTP clients; empty if it serves none.
    pub http: String,
    /// Address for operators; empty if it serves none.
    pub admin: String,
}

impl NodeAddress {
    /// A node that serves only other nodes, at this address (host:port).
    pub fn new(id: NodeId, peer: impl Into<String>) -> Self {
        NodeAddress { id, peer: peer.into(), grpc: String::new(), http: String::new(), admin: String::new() }
    }

    /// The record that registers this node with the cluster, with only the id and the addresses filled in.
    pub(crate) fn to_wire(&self) -> NodeRegistered {
        let NodeAddress { id, peer, grpc, http, admin } = self.clone();
        NodeRegistered { id, peer, grpc, http, admin, ..NodeRegistered::default() }
    }

    pub(crate) fn from_wire(node: NodeRegistered) -> Self {
        let NodeRegistered { id, peer, grpc, http, admin, .. } = node;
        NodeAddress { id, peer, grpc, http, admin }
    }
}
