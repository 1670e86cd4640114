//! The format of records as JSON and text: `read` and `dump` print it, `append --input json` reads the JSON.
//!
//! JSON, one object per line: `{"partition","offset","time","key","value","headers"}`. `time` is RFC 3339, UTC, with
//! microseconds. `key` is null if the record has none. Bytes that are not UTF-8 are written as `"keyBase64"` and
//! `"valueBase64"` instead of `"key"` and `"value"`. Headers are an array of `{"name","value"}` or
//! `{"name","valueBase64"}`. An event of a service of this program has `"event"` and `"data"` instead of `"value"`.
//! A null value is `"nullValue":true`. A record with a time of its producer has `"eventTimeMs"`.
use crate::{
    exit::Failure,
    output::{Format, Output, escape_control},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use corduroy_client::{NewRecord, Record, Timestamp};
use corduroy_runtime::{
    service::{Content, Decoder},
    streams::{HeaderJson, NewRecordJson, RecordFieldError},
};
use serde::{Deserialize, Serialize, Serializer, ser::SerializeMap};
use std::fmt;

/// Writes one record: as JSON, or as text with tabs between its fields. `decoder` is the decoder of its topic.
pub(super) fn write(
    out: &mut Output,
    format: Format,
    decoder: &Decoder,
    partition: u32,
    record: &Record,
) -> Result<(), Failure> {
    let event = decoder.complete_event(&record.value);
    match format {
        Format::Json => out.json(&RecordJson { partition, record, event }),
        Format::Text => {
            let key = record
                .key
                .as_deref()
                .map_or("-".into(), |key| text_field(key, |key| key == "-" || key.contains(char::is_control)));
            let value = match event {
                Some(Content { name, data }) => format!("{name} {data}"),
                None if record.null_value => "-".into(),
                // The last field, so it may have tabs.
                None => text_field(&record.value, |value| value == "-" || value.contains(['\n', '\r'])),
            };
            out.line(&format!("{partition}\t{}\t{}\t{key}\t{value}", record.offset, rfc3339(record.time)))
        }
    }
}

/// Bytes as they are, as a JSON string if they would be ambiguous, or as `b"\xff"` if they are not UTF-8.
fn text_field(bytes: &[u8], needs_quotes: fn(&str) -> bool) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if needs_quotes(text) || text.starts_with('"') || text.starts_with("b\"") => {
            escape_control(&serde_json::Value::from(text).to_string())
        }
        Ok(text) => text.to_owned(),
        Err(_) => format!("b\"{}\"", bytes.escape_ascii()),
    }
}

/// A record as a JSON object.
struct RecordJson<'a> {
    partition: u32,
    record: &'a Record,
    event: Option<Content>,
}

impl Serialize for RecordJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("partition", &self.partition)?;
        map.serialize_entry("offset", &self.record.offset)?;
        map.serialize_entry("time", &rfc3339(self.record.time))?;
        if let Some(time) = self.record.event_time_ms {
            map.serialize_entry("eventTimeMs", &time)?;
        }

        match &self.record.key {
            None => map.serialize_entry("key", &())?,
            Some(key) => bytes(&mut map, "key", "keyBase64", key)?,
        }
        match &self.event {
            Some(Content { name, data }) => {
                map.serialize_entry("event", name)?;
                map.serialize_entry("data", data)?;
            }
            None if self.record.null_value => map.serialize_entry("nullValue", &true)?,
            None => bytes(&mut map, "value", "valueBase64", &self.record.value)?,
        }
        map.serialize_entry("headers", &HeaderJson::all_of(self.record))?;
        map.end()
    }
}

/// Writes bytes under the name `text`, or under the name `base64` if they are not UTF-8.
fn bytes<M: SerializeMap>(map: &mut M, text: &'static str, base64: &'static str, value: &[u8]) -> Result<(), M::Error> {
    match std::str::from_utf8(value) {
        Ok(value) => map.serialize_entry(text, value),
        Err(_) => map.serialize_entry(base64, &STANDARD.encode(value)),
    }
}

/// A record to append.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InputRecord {
    pub(super) record: NewRecord,
    /// The partition that the input names for it.
    pub(super) partition: Option<u32>,
}

/// Why a line is not a record in JSON.
#[derive(Debug)]
pub(super) enum InvalidRecord {
    Array,
    Json(serde_json::Error),
    /// The fields contradict each other, or one is missing or badly encoded.
    Fields(RecordFieldError),
}

impl fmt::Display for InvalidRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Array => f.write_str("expected an object, found an array"),
            // The line number in this error is always 1.
            Self::Json(error) => f.write_str(&error.to_string().replace(" at line 1 column ", " at column ")),
            Self::Fields(error) => write!(f, "{error}"),
        }
    }
}

impl std::error::Error for InvalidRecord {}

/// Parses a record from a line of JSON. Ignores its offset and time.
pub(super) fn parse(line: &[u8]) -> Result<InputRecord, InvalidRecord> {
    // serde would take the elements of an array for the fields.
    if line.trim_ascii_start().starts_with(b"[") {
        return Err(InvalidRecord::Array);
    }

    let json: NewRecordJson = serde_json::from_slice(line).map_err(InvalidRecord::Json)?;
    let partition = json.partition;
    let record = NewRecord::try_from(json).map_err(InvalidRecord::Fields)?;
    Ok(InputRecord { record, partition })
}

/// The `time` of a record in JSON, in milliseconds since 1970. `None`: it has none in RFC 3339.
pub(super) fn parse_time_ms(line: &[u8]) -> Option<i64> {
    #[derive(Deserialize)]
    struct TimeJson {
        time: String,
    }

    let TimeJson { time } = serde_json::from_slice(line).ok()?;
    time.parse().ok().map(jiff::Timestamp::as_millisecond)
}

/// Formats a time as RFC 3339 in UTC, with microseconds: `2026-01-02T03:04:05.000006Z`.
pub(super) fn rfc3339(time: Timestamp) -> String {
    let micros = i64::try_from(time.0).unwrap_or(i64::MAX);
    // Times after the year 9999 have no such form. They are written as microseconds since 1970.
    jiff::Timestamp::from_microsecond(micros)
        .map_or_else(|_| format!("+{micros}us"), |time| time.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use corduroy_client::Header;

    fn record() -> Record {
        NewRecord::new("placed").at(7, Timestamp(1_767_323_045_000_006))
    }

    fn json(record: &Record) -> String {
        serde_json::to_string(&RecordJson { partition: 2, record, event: None }).expect("serializable")
    }

    #[test]
    fn utf8_value_is_text_and_missing_key_is_null() {
        assert_eq!(
            json(&record()),
            r#"{"partition":2,"offset":7,"time":"2026-01-02T03:04:05.000006Z","key":null,"value":"placed","headers":[]}"#
        );
    }

    /// A record with headers, and with bytes that are not UTF-8.
    fn binary_record() -> Record {
        let header = Header::new("trace", vec![0xff]);
        Record {
            key: Some(Bytes::from_static(&[0xff, 0])),
            value: Bytes::from_static(&[0xfe]),
            headers: vec![header, Header::new("kind", "test")],
            ..record()
        }
    }

    #[test]
    fn bytes_that_are_not_utf8_are_base64() {
        assert_eq!(
            json(&binary_record()),
            concat!(
                r#"{"partition":2,"offset":7,"time":"2026-01-02T03:04:05.000006Z","keyBase64":"/wA=","valueBase64":"/g==","#,
                r#""headers":[{"name":"trace","valueBase64":"/w=="},{"name":"kind","value":"test"}]}"#
            )
        );
    }

    #[test]
    fn empty_key_differs_from_missing_key() {
        let record = Record { key: Some(Bytes::new()), ..record() };
        assert!(json(&record).contains(r#""key":"""#));
    }

    #[test]
    fn printed_record_is_parsed_with_key_headers_and_value() {
        let headers = vec![Header { null_value: true, ..Header::new("kind", "") }];
        let null = NewRecord { headers, event_time_ms: Some(i64::MIN), ..NewRecord::null() }.at(0, Timestamp(0));
        for record in [null, record(), binary_record(), Record { key: Some(Bytes::new()), ..record() }] {
            let parsed = parse(json(&record).as_bytes()).expect("valid");
            assert_eq!(parsed, InputRecord { record: record.into(), partition: Some(2) });
        }
        let parsed = parse(br#"{"value":"placed","headers":null}"#).expect("valid");
        assert_eq!(parsed, InputRecord { record: NewRecord::new("placed"), partition: None });
    }

    #[test]
    fn invalid_record_is_refused_with_the_reason() {
        for (line, reason) in [
            ("[0]", "expected an object"),
            ("placed", "expected value at column 1"),
            (r#"{"key":"a"}"#, "missing field `value`"),
            (r#"{"value":"a","keys":"b"}"#, "unknown field `keys`"),
            (r#"{"value":5}"#, "invalid type: integer `5`, expected a string"),
            (r#"{"value":"a","valueBase64":"YQ=="}"#, "both `value` and `valueBase64`"),
            (r#"{"value":"","nullValue":true}"#, "both a value and `nullValue`"),
            (r#"{"valueBase64":"?"}"#, "invalid `valueBase64`: "),
            (r#"{"value":"a","headers":[{"name":"kind"}]}"#, r#"header "kind" has no value"#),
        ] {
            let error = parse(line.as_bytes()).expect_err("invalid").to_string();
            assert!(error.starts_with(reason), "{line}: {error}");
        }
    }
}
