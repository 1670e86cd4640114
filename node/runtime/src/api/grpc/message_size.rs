//! Keeps responses below 4 MiB: gRPC clients refuse larger messages by default.
use prost::Message;

/// Maximum bytes of the list in a response. The rest of the 4 MiB is for its other fields.
pub(super) const LIST_BYTES: usize = (4 << 20) - 1024;
/// Maximum bytes of the field number and the length in front of an element.
const ELEMENT_OVERHEAD: usize = 6;

/// Removes the elements that do not fit into one response, and returns them. The first one always stays, because it
/// cannot be split.
pub(super) fn split_off_excess<T: Message>(list: &mut Vec<T>) -> Vec<T> {
    let mut bytes = 0;
    let exceeds = |element: &T| {
        bytes += element.encoded_len() + ELEMENT_OVERHEAD;
        bytes > LIST_BYTES
    };
    match list.iter().position(exceeds) {
        Some(first) => list.split_off(first.max(1)),
        None => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::v1::{ReadResponse, StoredRecord};

    #[test]
    fn response_is_cut_at_the_message_limit_of_clients() {
        let record = |bytes: usize| StoredRecord { value: vec![0; bytes].into(), ..StoredRecord::default() };
        let mut records = vec![record(100); 50_000];
        let excess = split_off_excess(&mut records);
        assert_eq!(records.len() + excess.len(), 50_000);
        let response = ReadResponse {
            records,
            start_offset: u64::MAX,
            end_offset: u64::MAX,
            restore_id: u64::MAX,
            topic_id: u32::MAX,
        };
        assert!((4_000_000..=4 << 20).contains(&response.encoded_len()), "{} bytes", response.encoded_len());

        let cut = |sizes: &[usize]| {
            let mut records: Vec<StoredRecord> = sizes.iter().map(|bytes| record(*bytes)).collect();
            (split_off_excess(&mut records).len(), records.len())
        };
        assert_eq!(cut(&[]), (0, 0));
        assert_eq!(cut(&[1, 1]), (0, 2));
        assert_eq!(cut(&[1, 5 << 20, 1]), (2, 1));
        assert_eq!(cut(&[5 << 20, 1]), (1, 1), "at least one, or a reader could never continue");
    }
}
