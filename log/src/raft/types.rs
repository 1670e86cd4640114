//! The types with which openraft is instantiated.
use super::state_machine::StateMachine;
use crate::{
    batch::Batch,
    id::{NodeId, Offset, Term},
    partition::fold::Verdict,
    world::Tasks,
};
use corduroy_proto::Timestamp;
use openraft::{
    RaftMetrics, RaftTypeConfig,
    impls::{
        BoxedErrorSource, ChangeMembers, EmptyNode, Entry, EntryPayload, InlineBatch, Membership, ProgressResponder,
        leader_id_std,
    },
    type_config::alias::WatchReceiverOf,
    vote::RaftLeaderId,
};

/// openraft's type configuration. Nodes have no addresses here: those are in the cluster map.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Batch;
    type R = ApplyResult;
    type NodeId = NodeId;
    type Node = EmptyNode;
    type Term = Term;
    type LeaderId = leader_id_std::LeaderId<Term, NodeId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership<NodeId, EmptyNode>;
    type MembershipEdit = ChangeMembers<NodeId, EmptyNode>;
    type Payload = EntryPayload<Batch, Self::Membership>;
    type Entry = Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Tasks;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// The result of applying an entry, which openraft returns to its proposer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyResult {
    /// Offset of the batch's first record. For entries without records: the next offset of the partition.
    pub base: Offset,
    /// Offset after its last record. Equal to `base` for rejected batches and entries without records.
    pub end: Offset,
    /// Log time of the batch.
    pub time: Timestamp,
    /// Whether the batch was accepted.
    pub verdict: Verdict,
}

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;
pub(crate) type RaftConfig = openraft::Config;
