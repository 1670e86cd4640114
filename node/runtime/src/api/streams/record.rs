//! Converts records to JSON, for event streams, pages and webhooks, and parses the JSON of records to append.
//!
//! **Invariant**: different records have different JSON, and no record makes the JSON around it unreadable.
use crate::{api::http::time, service::Decoder, telemetry::trace::TraceContext};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use corduroy_log::{Header, NewRecord, Record};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Value, value::RawValue};
use std::fmt;

/// `serde_json` parses at most 128 levels of nesting. This many of them are reserved for the document around a record.
const OUTER_LEVELS: usize = 28;

/// The W3C header `traceparent` of a record, if it has a valid one.
pub fn traceparent_of(record: &Record) -> Option<String> {
    TraceContext::of_record(&record.headers).map(|context| context.to_string())
}

/// The value of a record.
#[derive(Clone, Debug, PartialEq)]
pub enum RecordContent<'r> {
    /// An event of a known service: its name, and its fields.
    Event(String, Value),
    /// JSON as it was appended. A parsed [`Value`] would have rounded numbers, and lack repeated members.
    Json(&'r str),
    /// Other UTF-8, and JSON that common parsers refuse: with half a surrogate pair, or a hundred levels of nesting.
    Text(&'r str),
    /// Anything else, in base64.
    Binary(String),
    /// The value is null.
    Null,
}

impl<'r> RecordContent<'r> {
    /// Classifies the value of a record. `decoder`: the decoder of the record's topic.
    pub fn of(decoder: &Decoder, record: &'r Record) -> Self {
        let event = decoder.event(&record.value);
        match str::from_utf8(&record.value) {
            _ if record.null_value => RecordContent::Null,
            _ if !event.name.is_empty() => RecordContent::Event(event.name, event.data),
            Ok(text) if is_portable_json(text) => RecordContent::Json(text),
            Ok(text) => RecordContent::Text(text),
            Err(_) => RecordContent::Binary(STANDARD.encode(&record.value)),
        }
    }
}

/// Whether a text is JSON that common parsers accept, also inside another document.
pub(crate) fn is_portable_json(text: &str) -> bool {
    let nested = || [&"[".repeat(OUTER_LEVELS), text, &"]".repeat(OUTER_LEVELS)].concat();
    serde_json::from_str::<&RawValue>(text).is_ok() && serde_json::from_str::<Parsed>(&nested()).is_ok()
}

/// JSON that was parsed and discarded. A [`Value`] can take a hundred times the size of its text, and [`IgnoredAny`] checks neither
/// nesting, nor numbers, nor surrogates.
struct Parsed;

impl<'de> Deserialize<'de> for Parsed {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(Parsed)
    }
}

impl<'de> Visitor<'de> for Parsed {
    type Value = Parsed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Parsed, E> {
        Ok(Parsed)
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<Parsed, E> {
        Ok(Parsed)
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<Parsed, E> {
        Ok(Parsed)
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<Parsed, E> {
        Ok(Parsed)
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<Parsed, E> {
        Ok(Parsed)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Parsed, E> {
        // Readers that use `serde_json` give a member with this name a special meaning.
        if text == "$serde_json::private::RawValue" { Err(E::custom("a reserved name")) } else { Ok(Parsed) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Parsed, A::Error> {
        while items.next_element::<Parsed>()?.is_some() {}
        Ok(Parsed)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Parsed, A::Error> {
        while members.next_entry::<Parsed, Parsed>()?.is_some() {}
        Ok(Parsed)
    }
}

/// A record as JSON, with its partition and offset.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Record")]
pub(crate) struct RecordJson<'r> {
    partition: u32,
    offset: u64,
    time: String,
    /// The time that the producer gave, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time_ms: Option<i64>,
    /// Null if there is none, or it is not UTF-8.
    key: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    event: Option<String>,
    /// The fields of an event, or a value that is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    /// Unless `data` has all of it, byte for byte.
    #[serde(flatten)]
    value: ValueJson<'r>,
    headers: Vec<HeaderJson<'r>>,
}

/// A header of a record as JSON: `name`, and `value`, `valueBase64` or `nullValue`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Header")]
pub struct HeaderJson<'r> {
    name: &'r str,
    #[serde(flatten)]
    value: ValueJson<'r>,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ValueJson<'r> {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    null_value: Option<bool>,
}

impl<'r> ValueJson<'r> {
    fn of(bytes: &'r [u8]) -> Self {
        let value = str::from_utf8(bytes).ok();
        ValueJson { value, value_base64: value.is_none().then(|| STANDARD.encode(bytes)), null_value: None }
    }

    fn nullable(bytes: &'r [u8], is_null: bool) -> Self {
        if is_null { ValueJson { null_value: Some(true), ..ValueJson::default() } } else { ValueJson::of(bytes) }
    }
}

impl<'r> HeaderJson<'r> {
    /// All headers of a record.
    pub fn all_of(record: &'r Record) -> Vec<Self> {
        record
            .headers
            .iter()
            .map(|header| HeaderJson {
                name: &header.name,
                value: ValueJson::nullable(&header.value, header.null_value),
            })
            .collect()
    }
}

impl<'r> RecordJson<'r> {
    /// As [`RecordJson::new`], but always with the value, and with `data` only for an event.
    pub(crate) fn with_value(decoder: &Decoder, partition: u32, record: &'r Record) -> Self {
        let json = RecordJson::new(decoder, partition, record);
        let value = ValueJson::nullable(&record.value, record.null_value);
        RecordJson { value, data: json.data.filter(|_| json.event.is_some()), ..json }
    }

    pub(crate) fn new(decoder: &Decoder, partition: u32, record: &'r Record) -> Self {
        let (event, data, is_complete) = match RecordContent::of(decoder, record) {
            RecordContent::Event(name, data) => {
                (Some(name), Some(data.to_string()), decoder.knows_all_of(&record.value))
            }
            RecordContent::Json(text) => {
                // Server-sent events do not preserve line breaks. In JSON these are only white space, so they can become spaces.
                let line = text.trim().replace(['\r', '\n'], " ");
                let is_complete = line == text;
                (None, Some(line), is_complete)
            }
            RecordContent::Text(_) | RecordContent::Binary(_) | RecordContent::Null => (None, None, false),
        };
        let ValueJson { value: key, value_base64: key_base64, .. } =
            record.key.as_deref().map(ValueJson::of).unwrap_or_default();

        RecordJson {
            partition,
            offset: record.offset,
            time: time::show(record.time.0),
            event_time_ms: record.event_time_ms,
            key,
            key_base64,
            event,
            data: data.and_then(|data| RawValue::from_string(data).ok()),
            value: if is_complete {
                ValueJson::default()
            } else {
                ValueJson::nullable(&record.value, record.null_value)
            },
            headers: HeaderJson::all_of(record),
        }
    }
}

/// A record to append. It needs one of `value`, `valueBase64` and `nullValue`.
// A record that was read is accepted, too. Other fields are errors, because they may be misspelled.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "NewRecord")]
pub struct NewRecordJson {
    /// Default: that of the key, or 0.
    pub partition: Option<u32>,
    #[serde(rename = "offset")]
    #[schemars(skip)]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "time")]
    #[schemars(skip)]
    _time: Option<IgnoredAny>,
    #[schemars(skip)]
    event: Option<IgnoredAny>,
    #[serde(rename = "data")]
    #[schemars(skip)]
    _data: Option<IgnoredAny>,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    null_value: bool,
    /// When the event happened, in milliseconds since 1970.
    event_time_ms: Option<i64>,
    headers: Option<Vec<NewHeader>>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewHeader {
    name: String,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    null_value: bool,
}

/// Why the fields of a [`NewRecordJson`] are not a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordFieldError {
    /// The record has none of `value`, `valueBase64` and `nullValue`.
    #[error(r#"missing field `value`; a null value is "nullValue":true"#)]
    MissingValue,
    /// The record has a decoded event instead of a value.
    #[error("this is a decoded event: print it with --raw to append it")]
    DecodedEvent,
    /// The header with this name has none of `value`, `valueBase64` and `nullValue`.
    #[error("header {0:?} has no value, and no `nullValue`")]
    MissingHeaderValue(String),
    /// The record or a header has a value, and is also marked as null.
    #[error("both a value and `nullValue` are present")]
    ValueAndNull,
    /// This field, `key` or `value`, is present both as text and in base64.
    #[error("both `{0}` and `{0}Base64` are present")]
    TextAndBase64(&'static str),
    /// A field in base64 cannot be decoded.
    #[error("invalid `{field}Base64`: {reason}")]
    InvalidBase64 {
        /// `key` or `value`.
        field: &'static str,
        /// The message of the decoder.
        reason: String,
    },
}

impl TryFrom<NewRecordJson> for NewRecord {
    type Error = RecordFieldError;

    fn try_from(json: NewRecordJson) -> Result<Self, RecordFieldError> {
        let missing = match json.event {
            Some(_) => RecordFieldError::DecodedEvent,
            None => RecordFieldError::MissingValue,
        };
        Ok(NewRecord {
            key: parse_bytes("key", json.key, json.key_base64)?,
            headers: json.headers.into_iter().flatten().map(parse_header).collect::<Result<_, _>>()?,
            value: parse_value(json.value, json.value_base64, json.null_value)?.ok_or(missing)?,
            null_value: json.null_value,
            event_time_ms: json.event_time_ms,
        })
    }
}

fn parse_header(header: NewHeader) -> Result<Header, RecordFieldError> {
    let value = parse_value(header.value, header.value_base64, header.null_value)?;
    let Some(value) = value else { return Err(RecordFieldError::MissingHeaderValue(header.name)) };
    Ok(Header { name: header.name, value, null_value: header.null_value })
}

/// The bytes of a value. A null value has no bytes. `None`: the value is missing.
fn parse_value(text: Option<String>, base64: Option<String>, is_null: bool) -> Result<Option<Bytes>, RecordFieldError> {
    match parse_bytes("value", text, base64)? {
        Some(_) if is_null => Err(RecordFieldError::ValueAndNull),
        value => Ok(value.or(is_null.then(Bytes::new))),
    }
}

/// Bytes as text, or in base64. `None` if both fields are missing.
fn parse_bytes(
    field: &'static str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, RecordFieldError> {
    match (text, base64) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(value) => Ok(Some(Bytes::from(value))),
            Err(error) => Err(RecordFieldError::InvalidBase64 { field, reason: error.to_string() }),
        },
        (Some(_), Some(_)) => Err(RecordFieldError::TextAndBase64(field)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_portable_only_if_common_parsers_accept_it() {
        assert!(is_portable_json(r#"{"a":[null,true,-1,2,0.5,"\n",{}]}"#));

        let deep = "[".repeat(110) + &"]".repeat(110);
        for text in [deep.as_str(), r#""\ud800""#, "1e999", "1,2", r#"{"$serde_json::private::RawValue":1}"#] {
            assert!(!is_portable_json(text), "{text}");
        }
    }
}
