//! Hostile input. `.ci/kafka` shows that real clients understand the codec.
#![allow(clippy::unwrap_used, reason = "tests")]
use super::{messages::*, *};
use corduroy_proto::{NewRecord, Timestamp};
use std::io::Write as _;

fn batch_of(attributes: i16, count: i32, records: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    BatchHeader { attributes, count, last_offset_delta: count - 1, ..BatchHeader::default() }.write(&mut bytes, 0);
    bytes.extend(records);
    batch::seal(&mut bytes);
    bytes
}

#[test]
fn lengths_in_requests_allocate_nothing() {
    let many_names = [&(1_u32 << 20).to_be_bytes()[..], &vec![0; 2 << 20]].concat();
    for body in [&[0x7f, 0xff, 0xff, 0xff][..], &many_names] {
        assert!(Reader::new(Bytes::copy_from_slice(body), 1).read::<Metadata>().unwrap_err().contains("more than"));
    }
    // The largest length at each position of each version. An allocation of that many elements would abort.
    for (key, version) in APIS.iter().flat_map(|(key, versions)| versions.clone().map(|version| (*key, version))) {
        for zeros in 0..40 {
            let body = [&vec![0; zeros][..], &[0x7f, 0xff, 0xff, 0xff]].concat();
            drop(Request::read(
                &RequestHeader { key, version, ..RequestHeader::default() },
                &mut Reader::new(body.into(), 0),
            ));
        }
    }
}

#[test]
fn each_invalid_batch_has_its_error() {
    const EMPTY: &[u8] = &[12, 0, 0, 0, 1, 1, 0];
    let changed = |at: usize| {
        let mut bytes = batch_of(0, 1, EMPTY);
        bytes[at] ^= 3;
        bytes
    };
    assert!(batch::decode(batch_of(0, 1, EMPTY).into(), 100).is_ok());
    for (bytes, code, text) in [
        (Vec::new(), Code::INVALID_RECORD, "too early"),
        (changed(16), Code::UNSUPPORTED_FOR_MESSAGE_FORMAT, "0.11"),
        (changed(62), Code::CORRUPT_MESSAGE, "checksum"),
        (batch_of(0, 1, EMPTY).repeat(2), Code::INVALID_RECORD, "exactly one"),
        (batch_of(0x10, 1, EMPTY), Code::INVALID_RECORD, "transactions"),
        (batch_of(0, i32::MAX, &[]), Code::INVALID_RECORD, "too early"),
        (batch_of(0, 1, &EMPTY.repeat(2)), Code::INVALID_RECORD, "follow"),
        (batch_of(0, 2, &EMPTY.repeat(2)), Code::INVALID_RECORD, "gaps"),
        (batch_of(0, 1, &[20, 0, 0, 0, 1, 1, 0xfe, 0xff, 0xff, 0xff, 0x0f]), Code::INVALID_RECORD, "headers"),
        (batch_of(2, 1, &[0x80, 0x80, 0x80, 0x80, 4]), Code::MESSAGE_TOO_LARGE, "unpacked"),
        (batch_of(4, 1, &[0x28, 0xb5, 0x2f, 0xfd, 0, 0x80]), Code::INVALID_RECORD, "window"),
    ] {
        let error = batch::decode(bytes.into(), 100).unwrap_err();
        assert!(error.code == code && error.text.contains(text), "{text}: {error:?}");
    }
}

#[test]
fn each_compression_is_unpacked_to_its_end_and_within_the_limit() {
    let record = NewRecord {
        event_time_ms: Some(0),
        ..NewRecord::new(vec![0; 5000]).with_header("a", "1").with_header("a", "2")
    };
    let mut encoded = Vec::new();
    batch::encode(&[record.clone().at(0, Timestamp(0))], None, 0, &mut encoded);
    let plain = &encoded[batch::HEADER_BYTES..];
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    gzip.write_all(plain).and(lz4.write_all(plain)).unwrap();
    let snappy = |bytes| snap::raw::Encoder::new().compress_vec(bytes).unwrap();
    let mut xerial = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    plain.chunks(1000).for_each(|block| Bytes::from(snappy(block)).write(&mut xerial, 0));
    let zstd = ruzstd::encoding::compress_to_vec(plain, ruzstd::encoding::CompressionLevel::Fastest);
    for (compression, packed) in [
        (0, plain.to_vec()),
        (1, gzip.finish().unwrap()),
        (2, snappy(plain)),
        (2, xerial),
        (3, lz4.finish().unwrap()),
        (4, zstd),
    ] {
        let decode = |limit| batch::decode(batch_of(compression, 1, &packed).into(), limit).map_err(|error| error.code);
        assert_eq!(decode(plain.len()), Ok((None, vec![record.clone()])), "{compression}");
        assert_eq!(decode(plain.len() - 1), Err(Code::MESSAGE_TOO_LARGE), "{compression}");

        // The header counts one record, and there are two.
        let twice = batch::decode(batch_of(compression, 1, &packed.repeat(2)).into(), 1 << 20);
        assert_eq!(twice.map_err(|error| error.code), Err(Code::INVALID_RECORD), "{compression}");
    }
}

#[test]
fn records_with_distant_times_or_other_clocks_share_no_batch() {
    const NOW: i64 = 1_800_000_000_000;
    let event_times = [Some(NOW * 1000), Some(NOW), Some(NOW - 5), Some(i64::MIN), None, None, None];
    let log_times = [7000, 7000, 7000, 7000, 7000, 7999, 8000];
    let record = |at: usize| {
        NewRecord { event_time_ms: event_times[at], ..NewRecord::new("x") }.at(at as u64, Timestamp(log_times[at]))
    };
    let records = Vec::from_iter((0..7).map(record));

    let mut encoded = Vec::new();
    assert_eq!(batch::encode(&records, None, usize::MAX, &mut encoded), 7);
    let headers = batch::split(encoded.clone().into()).map(|one| Reader::new(one, 0).read::<BatchHeader>().unwrap());
    let found = Vec::from_iter(headers.map(|header| (header.offset, header.count, header.max_time, header.attributes)));
    let log_time = batch::LOG_APPEND_TIME;
    assert_eq!(
        found,
        [(0, 1, NOW * 1000, 0), (1, 2, NOW, 0), (3, 1, i64::MIN, 0), (4, 2, 7, log_time), (6, 1, 8, log_time)]
    );

    // The limit is for all batches together, and only the first record may exceed it.
    for (max_bytes, count) in [(0, 1), (encoded.len() - 1, 6), (encoded.len(), 7)] {
        let mut limited = Vec::new();
        assert_eq!(batch::encode(&records, None, max_bytes, &mut limited), count);
        assert!(count == 1 || limited.len() <= max_bytes);
    }
}

fn unhex(text: &str) -> Bytes {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Checks that a request and its response are these bytes, without their lengths, and are read back.
fn assert_bytes<A: Api>(version: i16, request: &A, response: &A::Response, expected: [&str; 2]) {
    let [request_bytes, response_bytes] = expected.map(unhex);
    let header = RequestHeader { key: A::KEY, version, correlation_id: 7, client_id: "c".into() };
    assert_eq!(frame(&header, request, version)[4..], request_bytes[..]);
    assert_eq!(frame(&7, response, version)[4..], response_bytes[..]);

    let mut reader = Reader::new(request_bytes.clone(), version);
    reader.read::<RequestHeader>().unwrap();
    assert_eq!(frame(&header, &reader.read::<A>().unwrap(), version)[4..], request_bytes[..]);
}

/// The bytes are from the encoder of kafka-python, which is generated from Kafka's definitions.
#[test]
fn flexible_versions_have_the_bytes_of_kafka() {
    let partitions = vec![PartitionMetadata { leader: 1, replicas: vec![1], in_sync: vec![1], ..Default::default() }];
    let metadata = MetadataResponse {
        brokers: vec![Broker { id: 1, host: "h".into(), port: 9, rack: None }],
        cluster_id: "c".into(),
        controller: 1,
        topics: vec![TopicMetadata { name: "T".into(), partitions, ..Default::default() }],
        ..Default::default()
    };
    assert_bytes(
        10,
        &Metadata { topics: Some(vec![TopicName { id: 0, name: "T".into() }]), ..Default::default() },
        &metadata,
        [
            "0003000a0000000700016300020000000000000000000000000000000002540001000000",
            "00000007000000000002000000010268000000090000026300000001020000025400000000000000000000000000000000000200\
             000000000000000001ffffffff02000000010200000001010080000000008000000000",
        ],
    );

    let asked = vec![Topic { name: "T".into(), partitions: vec![3] }];
    let partitions = vec![CommittedOffset { index: 3, offset: 5, ..Default::default() }];
    assert_bytes(
        7,
        &OffsetFetch { group: "g".into(), topics: Some(asked), requires_stable: true },
        &OffsetFetchResponse { topics: vec![Topic { name: "T".into(), partitions }], ..Default::default() },
        [
            "00090007000000070001630002670202540200000003000100",
            "00000007000000000002025402000000030000000000000005ffffffff0100000000000000",
        ],
    );

    let group = GroupListing {
        name: "g".into(),
        protocol_type: "consumer".into(),
        state: "Empty".into(),
        kind: "classic".into(),
    };
    assert_bytes(
        5,
        &ListGroups { states: vec!["Empty".into()], types: Vec::new() },
        &ListGroupsResponse { groups: vec![group], ..Default::default() },
        [
            "0010000500000007000163000206456d7074790100",
            "000000070000000000000002026709636f6e73756d657206456d70747908636c61737369630000",
        ],
    );

    assert_bytes(
        4,
        &InitProducerId { timeout_ms: 1, ..Default::default() },
        &InitProducerIdResponse { id: 2, epoch: 0, ..Default::default() },
        ["0016000400000007000163000000000001ffffffffffffffffffff00", "00000007000000000000000000000000000002000000"],
    );
}

#[test]
fn tagged_fields_are_skipped_and_flexible_lengths_are_limited() {
    let read = |body: &str| Reader::new(unhex(body), 4).read::<ListGroups>().map(|request| request.states);
    // The header has the field 5 with two bytes, and the request the empty field 9.
    assert_eq!(read("010502abcd020261010900"), Ok(vec!["a".into()]));

    for (body, why) in [
        ("ffffffff0f", "more than 20000"),
        ("00ffffffff0f", "more than 20000"),
        ("00ffffffffffffffffff01", "too long"),
        ("0002ffff03", "more than 32767"),
        ("0105ffff03", "too early"),
    ] {
        assert!(read(body).unwrap_err().contains(why), "{body}");
    }
}
