//! Encodes the lists of groups in quiet heartbeats and their answers. A *quiet heartbeat* is one message for all idle Raft groups
//! that two nodes share, with the partition id and last log id of each (`partition::quiet`).
use crate::{
    id::{LogId, PartitionId},
    vitals::QuietGroup,
};
use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

/// Groups in one list, at most.
const MAX_GROUPS: usize = 8192;

pub(crate) fn encode_groups(groups: &[QuietGroup]) -> Bytes {
    let mut bytes = Vec::with_capacity(10 * groups.len());
    for number in groups.iter().flat_map(|(id, last)| [id.0, last.term, last.index]) {
        encode_varint(number, &mut bytes);
    }
    bytes.into()
}

/// `None`: the list is malformed or too long.
pub(crate) fn decode_groups(mut bytes: &[u8]) -> Option<Vec<QuietGroup>> {
    let mut groups = Vec::new();
    while !bytes.is_empty() && groups.len() < MAX_GROUPS {
        let mut next = || decode_varint(&mut bytes).ok();
        groups.push((PartitionId(next()?), LogId { term: next()?, index: next()? }));
    }
    bytes.is_empty().then_some(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_quiet_groups_is_decoded_unless_cut_or_too_long() {
        let group = (PartitionId::new(3, 1), LogId { term: 2, index: u64::MAX });
        let bytes = encode_groups(&[group; 2]);
        assert_eq!(decode_groups(&bytes), Some(vec![group; 2]));
        assert_eq!(decode_groups(&bytes[..bytes.len() - 1]), None);
        assert_eq!(decode_groups(&encode_groups(&vec![group; MAX_GROUPS + 1])), None);
    }
}
