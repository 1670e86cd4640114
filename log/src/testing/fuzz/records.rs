//! Batches of records, as they arrive from peers and disks.
use super::{array, number};
use crate::{
    batch::{Batch, CommandBatch, EncodedRecords, seal, seal_cursors},
    cluster::{Map, cluster_events},
    id::LogId,
    limits::Limits,
    partition::fold::{Fold, FoldOptions},
};
use arbitrary::Unstructured;
use bytes::Bytes;
use corduroy_proto::{Header, NewRecord, Record, Timestamp};

/// Decodes a batch: arbitrary bytes with a valid checksum, or records with arbitrary content.
pub fn records(data: &[u8]) {
    let mut input = Unstructured::new(data);
    if number(&mut input, 2) == 0 { bytes(input.take_rest()) } else { content(&mut input) }
}

fn bytes(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    let crc = crc32c::crc32c(&bytes);
    let Ok(batch) = Batch::verify(bytes.clone(), crc) else { return };
    // Events of the cluster map are records, too. Applying any of them must not panic.
    if let Ok(events) = cluster_events(7, &batch) {
        let mut map = Map::default();
        events.into_iter().for_each(|(offset, event)| map.apply(offset, event));
    }
    fold(&batch);
    // The encoders below do not know of the mark: the leader adds it.
    let batch = batch.with_time_confirmed(true);
    let bytes = batch.bytes().clone();
    let changes = batch.cursor_changes();
    if !changes.is_empty() {
        assert_eq!(
            seal_cursors(&changes, batch.time()).bytes(),
            &bytes,
            "decoding and encoding cursor changes altered the bytes"
        );
        return;
    }
    let Ok(decoded) = batch.decode(7) else { return };
    assert_eq!(decoded.len() as u64, u64::from(batch.records()), "number of records differs from the header");
    if let Some(header) = batch.command_header() {
        // Only batches with each source once, in ascending order, come from an encoder.
        if !batch.sources().is_sorted_by(|(one, _), (next, _)| one < next) {
            return;
        }
        let again = CommandBatch {
            term: header.term,
            sequence: header.sequence,
            time: batch.time(),
            sources: batch.sources().collect(),
            effects: batch.effects(),
            events: without_offsets(&decoded),
        };
        let again = again.seal(&limits()).expect("a decoded command batch can be encoded");
        assert_eq!(again.bytes(), &bytes, "decoding and encoding a command batch altered the bytes");
        return;
    }
    if decoded.is_empty() {
        return;
    }
    let keys = decoded.iter().enumerate().filter_map(|(number, record)| Some((number as u64, record.key.as_deref()?)));
    assert!(batch.keys().eq(keys), "keys differ from those of the records");
    let records = EncodedRecords::encode(&without_offsets(&decoded), *batch.conditions(), &limits());
    let again = seal([records.expect("decoded records can be encoded")], batch.time());
    assert_eq!(again.bytes(), &bytes, "decoding and encoding records altered the bytes");
}

/// Applies a batch twice. Each time it is accepted or rejected. The second time, it must be rejected if a producer
/// numbered its records.
fn fold(batch: &Batch) {
    let mut fold = Fold::new(FoldOptions { key_index: true, partitions: 1 });
    let first = fold.apply(LogId { term: 1, index: 0 }, batch);
    let second = fold.apply(LogId { term: 1, index: 1 }, batch);
    assert!(first.end >= first.base && second.base == first.end);
    if batch.conditions().producer.is_some() && batch.records() > 0 {
        assert_eq!(second.end, second.base, "records with a producer's sequence numbers were accepted twice");
    }
}

fn content(input: &mut Unstructured<'_>) {
    let time = Timestamp(u64::from_le_bytes(array(input)));
    let records: Vec<NewRecord> = (0..1 + number(input, 4)).map(|_| record(input)).collect();
    let batch = Batch::encode(&records, &limits(), time).expect("the records are below the limits");
    let verified = Batch::verify(batch.bytes().clone(), batch.crc()).expect("an encoded batch is valid");
    assert_eq!((verified.records() as usize, verified.time()), (records.len(), time));
    let decoded = verified.decode(7).expect("an encoded batch decodes");
    assert_eq!(without_offsets(&decoded), records);
    assert!(decoded.iter().zip(7..).all(|(record, offset)| record.offset == offset && record.time == time));

    let mut flipped = batch.bytes().to_vec();
    let at = number(input, flipped.len());
    flipped[at] ^= 1 << number(input, 8);
    assert!(Batch::verify(flipped.into(), batch.crc()).is_err(), "a flipped bit in byte {at} was not detected");
}

fn record(input: &mut Unstructured<'_>) -> NewRecord {
    let mut record = NewRecord::new(blob(input));
    if number(input, 2) == 1 {
        record.key = Some(blob(input));
    }
    for _ in 0..number(input, 3) {
        let name = String::from_utf8_lossy(&blob(input)).into_owned();
        let value = blob(input);
        record.headers.push(Header { name, null_value: value.is_empty() && number(input, 2) == 1, value });
    }
    record.null_value = record.value.is_empty() && number(input, 2) == 1;
    record.event_time_ms = (number(input, 2) == 1).then(|| i64::from_le_bytes(array(input)));
    record
}

fn blob(input: &mut Unstructured<'_>) -> Bytes {
    let len = number(input, 64);
    Bytes::copy_from_slice(input.bytes(len.min(input.len())).unwrap_or_default())
}

/// The records without offset and time, as they were before the append.
fn without_offsets(records: &[Record]) -> Vec<NewRecord> {
    records.iter().cloned().map(NewRecord::from).collect()
}

/// No limits, so that only the format matters.
fn limits() -> Limits {
    Limits { record_bytes: u64::MAX, batch_bytes: u64::MAX, ..Limits::default() }
}
