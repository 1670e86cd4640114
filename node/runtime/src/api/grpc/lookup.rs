//! Two methods of the gRPC service `Log`: `OffsetForTime` finds an offset by time, and `ReadKey` reads the records with one key.
use super::{
    convert,
    log::{DEFAULT_PAGE, MAX_PAGE},
    message_size,
};
use crate::telemetry::Metrics;
use corduroy_log::{Consistency, KeyPage, LogError, Partition};
use corduroy_proto::v1;

/// The offset of the first record whose log time is the requested one or later.
pub(super) async fn offset_for_time(
    partition: &Partition,
    request: v1::OffsetForTimeRequest,
) -> Result<v1::OffsetForTimeResponse, LogError> {
    let time = request.time.ok_or_else(|| LogError::Invalid("the request has no time".into()))?;
    let consistency = Consistency::from_wire(request.consistency, request.session_offset);
    let found = partition.offset_at(time.into(), consistency).await?;
    Ok(v1::OffsetForTimeResponse { offset: found.offset, start_offset: found.start, end_offset: found.end })
}

/// Reads a page of the records that have a key.
pub(super) async fn read_key(
    partition: &Partition,
    request: v1::ReadKeyRequest,
    metrics: &Metrics,
) -> Result<v1::ReadKeyResponse, LogError> {
    let max_bytes = request.max_bytes.unwrap_or(DEFAULT_PAGE).min(MAX_PAGE);
    let max_records = request.max_records.unwrap_or(u32::MAX);
    let consistency = Consistency::from_wire(request.consistency, request.session_offset);
    let page = partition.read_key(&request.key, request.offset, max_bytes, max_records, consistency).await?;

    let response = encode_page(page);
    metrics.sent(response.records.len() as u64, convert::stored_bytes(&response.records));
    Ok(response)
}

/// Encodes a page. Records that do not fit into the response are left for the next page.
fn encode_page(page: KeyPage) -> v1::ReadKeyResponse {
    let mut records = convert::stored_records(page.records);
    let excess = message_size::split_off_excess(&mut records);
    let next_offset = excess.first().map_or(page.next, |first| first.offset);
    v1::ReadKeyResponse { records, next_offset, start_offset: page.start, end_offset: page.end }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_log::Timestamp;
    use prost::Message as _;

    #[test]
    fn records_of_a_key_that_do_not_fit_are_left_for_the_next_page() {
        let value = vec![b'x'; 1_000_000];
        let record = |offset| v1::Record::new(value.clone()).at(offset, Timestamp(0));
        let page = KeyPage { records: [10, 20, 30, 40, 50].map(record).into(), next: 60, start: 0, end: 90 };
        let response = encode_page(page);
        assert!(response.encoded_len() < 4 << 20, "{} bytes", response.encoded_len());
        assert_eq!((response.records.len(), response.next_offset, response.end_offset), (4, 50, 90));
    }
}
