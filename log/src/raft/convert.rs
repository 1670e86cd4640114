//! Conversions between the types of openraft, the WAL and the wire protocol.
use super::types::TypeConfig;
use crate::{
    batch::{Batch, BatchError},
    decoding::{ContentError, decode_exact},
    id::{LogId, NodeId, PartitionId, Vote},
    wal::{EntryKind, WalEntry},
};
use bytes::Bytes;
use corduroy_proto::v1 as pb;
use openraft::{
    EntryPayload, Membership,
    alias::{CommittedLeaderIdOf, EntryOf, LogIdOf, VoteOf},
    impls::{EmptyNode, Entry},
    raft::{AppendEntriesRequest, TransferLeaderRequest},
    vote::RaftLeaderId as _,
};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn to_log_id(id: LogId) -> LogIdOf<TypeConfig> {
    openraft::LogId::new(CommittedLeaderIdOf::<TypeConfig>::from(id.term), id.index)
}

pub(crate) fn from_log_id(id: &LogIdOf<TypeConfig>) -> LogId {
    LogId { term: id.committed_leader_id().term, index: id.index() }
}

pub(crate) fn to_vote(vote: Vote) -> VoteOf<TypeConfig> {
    match vote.committed {
        true => VoteOf::<TypeConfig>::new_committed(vote.term, vote.node),
        false => VoteOf::<TypeConfig>::new(vote.term, vote.node),
    }
}

pub(crate) fn from_vote(vote: &VoteOf<TypeConfig>) -> Vote {
    Vote { term: vote.leader_id.term(), node: *vote.leader_id.node_id(), committed: vote.committed }
}

/// Maximum size of an encoded membership, enough for hundreds of members. Decoded, a member or a set takes up to 50 times its encoded
/// bytes.
const MEMBERSHIP_BYTES: usize = 16 << 10;

/// Why an entry from the WAL or a peer cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("entry {0}: {1}")]
    Batch(LogId, BatchError),
    #[error("entry {0}: membership does not decode: {1}")]
    Membership(LogId, ContentError),
    #[error("entry {0}: membership of {1} bytes is larger than the limit of 16 KiB")]
    MembershipSize(LogId, usize),
    #[error("entry {0}: payload checksum is {1:#010x}, expected {2:#010x}")]
    Checksum(LogId, u32, u32),
    #[error("entry {0}: unknown kind {1}")]
    Kind(LogId, i32),
    #[error("entry {0} does not follow the entry before it")]
    Gap(LogId),
}

/// Converts an entry of openraft to one of the WAL.
pub(crate) fn entry_to_wal(entry: &EntryOf<TypeConfig>) -> WalEntry {
    let (kind, payload, crc) = match &entry.payload {
        EntryPayload::Blank => (EntryKind::Blank, Bytes::new(), 0),
        EntryPayload::Normal(batch) => (EntryKind::Batch, batch.bytes().clone(), batch.crc()),
        EntryPayload::Membership(membership) => {
            let payload = encode_membership(membership);
            let crc = crc32c::crc32c(&payload);
            (EntryKind::Membership, payload, crc)
        }
    };
    WalEntry { id: from_log_id(&entry.log_id), kind, payload, crc }
}

/// Converts an entry of the WAL to one of openraft. The caller must have verified the checksum of the payload.
pub(crate) fn entry_from_wal(entry: WalEntry) -> Result<EntryOf<TypeConfig>, EntryError> {
    let payload = match entry.kind {
        EntryKind::Blank => EntryPayload::Blank,
        EntryKind::Membership => {
            let len = entry.payload.len();
            if len > MEMBERSHIP_BYTES {
                return Err(EntryError::MembershipSize(entry.id, len));
            }
            let membership =
                decode_membership(&entry.payload).map_err(|error| EntryError::Membership(entry.id, error))?;
            EntryPayload::Membership(membership)
        }
        EntryKind::Batch => {
            let batch = Batch::from_verified(entry.payload, entry.crc);
            EntryPayload::Normal(batch.map_err(|error| EntryError::Batch(entry.id, error))?)
        }
    };
    Ok(Entry { log_id: to_log_id(entry.id), payload })
}

pub(crate) fn log_id_to_wire(id: LogId) -> pb::LogId {
    pb::LogId { term: id.term, index: id.index }
}

pub(crate) fn log_id_from_wire(id: &pb::LogId) -> LogId {
    LogId { term: id.term, index: id.index }
}

pub(crate) fn vote_to_wire(vote: Vote) -> pb::Vote {
    pb::Vote { term: vote.term, node: vote.node, committed: vote.committed }
}

pub(crate) fn vote_from_wire(vote: Option<&pb::Vote>) -> Vote {
    vote.map_or_else(Vote::default, |vote| Vote { term: vote.term, node: vote.node, committed: vote.committed })
}

pub(crate) fn entry_to_wire(entry: &EntryOf<TypeConfig>) -> pb::Entry {
    wal_entry_to_wire(entry_to_wal(entry))
}

pub(crate) fn wal_entry_to_wire(WalEntry { id, kind, payload, crc }: WalEntry) -> pb::Entry {
    let kind = match kind {
        EntryKind::Blank => pb::EntryKind::Blank,
        EntryKind::Membership => pb::EntryKind::Membership,
        EntryKind::Batch => pb::EntryKind::Batch,
    };
    pb::Entry { term: id.term, index: id.index, kind: kind.into(), payload, crc }
}

fn entry_from_wire(entry: pb::Entry) -> Result<EntryOf<TypeConfig>, EntryError> {
    entry_from_wal(wal_entry_from_wire(entry)?)
}

/// Converts an entry from a peer or a backup, and verifies its checksum.
pub(crate) fn wal_entry_from_wire(entry: pb::Entry) -> Result<WalEntry, EntryError> {
    let id = LogId { term: entry.term, index: entry.index };
    let kind = match pb::EntryKind::try_from(entry.kind) {
        Ok(pb::EntryKind::Blank) => EntryKind::Blank,
        Ok(pb::EntryKind::Membership) => EntryKind::Membership,
        Ok(pb::EntryKind::Batch) => EntryKind::Batch,
        _ => return Err(EntryError::Kind(id, entry.kind)),
    };

    let actual = crc32c::crc32c(&entry.payload);
    if actual != entry.crc {
        return Err(EntryError::Checksum(id, actual, entry.crc));
    }
    Ok(WalEntry { id, kind, payload: entry.payload, crc: entry.crc })
}

pub(crate) fn append_to_wire(stream: u64, request: &AppendEntriesRequest<TypeConfig>) -> pb::AppendBatch {
    pb::AppendBatch {
        stream,
        vote: Some(vote_to_wire(from_vote(&request.vote))),
        prev: request.prev_log_id.as_ref().map(|id| log_id_to_wire(from_log_id(id))),
        commit: request.leader_commit.as_ref().map(|id| log_id_to_wire(from_log_id(id))),
        entries: request.entries.iter().map(entry_to_wire).collect(),
        no_ack: false,
    }
}

/// Checks that the entries of an append follow its previous entry, without a gap. openraft does so only in debug builds.
pub(super) fn check_consecutive(append: &pb::AppendBatch) -> Result<(), EntryError> {
    let mut before = append.prev.map(|prev| prev.index);
    for &pb::Entry { term, index, .. } in &append.entries {
        if before.replace(index) != index.checked_sub(1) {
            return Err(EntryError::Gap(LogId { term, index }));
        }
    }
    Ok(())
}

pub(crate) fn to_append_request(append: pb::AppendBatch) -> Result<AppendEntriesRequest<TypeConfig>, EntryError> {
    check_consecutive(&append)?;
    Ok(AppendEntriesRequest {
        vote: to_vote(vote_from_wire(append.vote.as_ref())),
        prev_log_id: append.prev.as_ref().map(|id| to_log_id(log_id_from_wire(id))),
        leader_commit: append.commit.as_ref().map(|id| to_log_id(log_id_from_wire(id))),
        entries: append.entries.into_iter().map(entry_from_wire).collect::<Result<_, _>>()?,
    })
}

/// A heartbeat is an append without entries.
pub(crate) fn heartbeat_request(beat: &pb::Heartbeat) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: to_vote(vote_from_wire(beat.vote.as_ref())),
        prev_log_id: beat.prev.as_ref().map(|id| to_log_id(log_id_from_wire(id))),
        leader_commit: beat.commit.as_ref().map(|id| to_log_id(log_id_from_wire(id))),
        entries: Vec::new(),
    }
}

pub(crate) fn heartbeat_to_wire(partition: PartitionId, request: &AppendEntriesRequest<TypeConfig>) -> pb::Heartbeat {
    pb::Heartbeat {
        partition: partition.0,
        vote: Some(vote_to_wire(from_vote(&request.vote))),
        prev: request.prev_log_id.as_ref().map(|id| log_id_to_wire(from_log_id(id))),
        commit: request.leader_commit.as_ref().map(|id| log_id_to_wire(from_log_id(id))),
    }
}

pub(crate) fn encode_membership(membership: &Membership<NodeId, EmptyNode>) -> Bytes {
    let configs =
        membership.get_joint_config().iter().map(|voters| pb::VoterSet { voters: voters.iter().copied().collect() });
    let nodes = membership.nodes().map(|(id, _)| *id);
    pb::Membership { configs: configs.collect(), nodes: nodes.collect() }.encode_to_vec().into()
}

pub(crate) fn decode_membership(bytes: &[u8]) -> Result<Membership<NodeId, EmptyNode>, ContentError> {
    let wire: pb::Membership = decode_exact(bytes)?;
    let configs: Vec<BTreeSet<NodeId>> = wire.configs.into_iter().map(|set| set.voters.into_iter().collect()).collect();
    let nodes: BTreeMap<NodeId, EmptyNode> = wire.nodes.into_iter().map(|id| (id, EmptyNode::default())).collect();
    Ok(Membership::new_with_defaults(configs, nodes.into_keys()))
}

/// Why an encoded membership does not decode.
#[derive(Debug, thiserror::Error)]
#[error("invalid membership: {0}")]
pub(crate) struct InvalidMembership(ContentError);

/// The highest id in an encoded membership; 0 if it is empty.
pub(crate) fn last_member(membership: &[u8]) -> Result<NodeId, InvalidMembership> {
    let membership = decode_exact::<pb::Membership>(membership).map_err(InvalidMembership)?;
    Ok(membership.nodes.into_iter().max().unwrap_or_default())
}

/// The encoded membership of a group in which all members vote.
pub(crate) fn membership_of(voters: &[NodeId]) -> Bytes {
    let voters = BTreeSet::from_iter(voters.iter().copied());
    encode_membership(&Membership::new_with_defaults(vec![voters.clone()], voters))
}

pub(crate) fn transfer_to_wire(request: &TransferLeaderRequest<TypeConfig>) -> pb::TransferLeader {
    pb::TransferLeader {
        from: Some(vote_to_wire(from_vote(request.from_leader()))),
        to: *request.to_node_id(),
        last_log_id: request.last_log_id().map(|id| log_id_to_wire(from_log_id(id))),
    }
}

pub(crate) fn transfer_request(transfer: &pb::TransferLeader) -> TransferLeaderRequest<TypeConfig> {
    let last = transfer.last_log_id.as_ref().map(|id| to_log_id(log_id_from_wire(id)));
    TransferLeaderRequest::new(to_vote(vote_from_wire(transfer.from.as_ref())), transfer.to, last)
}
