//! The page "Topics", and the page with the records of a partition.
use super::{
    PageError,
    format::{self, UtcTime},
    page_request::{FormToken, PageRequest, ROWS, field},
};
use crate::{
    api::{
        http::{ProblemKind, escaped},
        streams::is_portable_json,
    },
    security::access::Right,
};
use askama::Template;
use axum::{body::Bytes, extract::Path, http::Method, response::Response};
use serde::Deserialize;
use serde_json::{json, value::RawValue};
use std::iter::repeat_n;
use uuid::Uuid;

pub(super) const PATH: &str = "/_corduroy/console/topics";
/// Deeper levels of a JSON record are not indented any further: a record can have thousands of levels.
const MAX_INDENT: usize = 16;

#[derive(Template)]
#[template(path = "topics.html")]
struct Topics {
    form_token: FormToken,
    topics: Vec<Topic>,
    may_create: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Topic {
    name: String,
    partitions: u32,
    replication: u32,
    service: bool,
    retain_seconds: Option<u64>,
    retain_bytes: Option<u64>,
    records: u64,
    bytes: u64,
}

#[derive(Template)]
#[template(path = "records.html")]
struct Records {
    form_token: FormToken,
    topic: String,
    partition: u32,
    key_links: KeyLinks,
    /// Number of partitions of the topic.
    partitions: u32,
    start: u64,
    end: u64,
    records: Vec<Record>,
    /// The page shows the newest records, and updates itself.
    is_live: bool,
    /// The requested offset, as entered.
    from: String,
    /// The requested time, as entered.
    at: String,
    /// The requested key. Empty: all keys.
    key: String,
    /// The idempotency key of the form that appends a record. `None`: there is no such form.
    append_id: Option<Uuid>,
    /// Links to the neighboring pages.
    older: Option<String>,
    newer: Option<String>,
}

/// The response of the route that reads records.
#[derive(Deserialize)]
pub(super) struct RecordPage {
    partitions: u32,
    start: u64,
    end: u64,
    next: u64,
    records: Vec<Record>,
}

impl RecordPage {
    /// Reads the records that this node has. `query`: escaped parameters of the route.
    pub(super) async fn read(
        request: &PageRequest,
        topic: &str,
        partition: u32,
        query: &str,
    ) -> Result<Self, PageError> {
        let path = format!("/_corduroy/topics/{}/partitions/{partition}/records?{query}", escaped(topic));
        request.get_stale(topic, &path).await
    }

    /// The offset at which the page begins.
    pub(super) fn first(&self) -> u64 {
        self.records.first().map_or(self.end, |record| record.offset)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) time: UtcTime,
    pub(super) key: Option<String>,
    pub(super) key_base64: Option<String>,
    event: Option<String>,
    data: Option<Box<RawValue>>,
    pub(super) value: Option<String>,
    value_base64: Option<String>,
    event_time_ms: Option<i64>,
    headers: Vec<Box<RawValue>>,
}

impl Record {
    /// The kind of the record's content (empty for plain JSON), and the content as JSON.
    pub(super) fn content(&self) -> (&str, String) {
        match self {
            Record { event: Some(event), data: Some(data), .. } => (event, data.to_string()),
            Record { value: Some(text), .. } if is_portable_json(text) => ("", text.clone()),
            Record { value: Some(text), .. } => ("text", json!(text).to_string()),
            Record { value_base64: Some(bytes), .. } => ("base64", json!(bytes).to_string()),
            Record { .. } => ("no value", "null".into()),
        }
    }

    pub(super) fn pretty(&self) -> String {
        let headers = self.headers.iter().map(|header| format!("\nheader {header}"));
        let time = self.event_time_ms.map(|time| format!("\nevent time {time} ms since 1970"));
        indented(&self.content().1) + &headers.chain(time).collect::<String>()
    }
}

/// The pages that the keys of a topic link to, beside the records of the key.
pub(super) struct KeyLinks {
    /// The topic is that of a service, so a key names an aggregate.
    pub(super) to_state: bool,
    pub(super) to_why: bool,
}

impl KeyLinks {
    pub(super) fn new(request: &PageRequest, topic: &str) -> Self {
        let to_state = request.readable_services().iter().any(|service| service == topic);
        KeyLinks { to_state, to_why: to_state && request.has(Right::Metrics) }
    }
}

/// Breaks JSON into indented lines. The JSON is not parsed, because that would round numbers and drop repeated members.
pub(super) fn indented(json: &str) -> String {
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut before = ' ';
    let mut in_string = false;
    let mut is_escaped = false;

    for char in json.chars() {
        if in_string {
            in_string = is_escaped || char != '"';
            is_escaped = !is_escaped && char == '\\';
        } else if char.is_ascii_whitespace() {
            continue;
        } else {
            let opened = matches!(before, '{' | '[');
            let closes = matches!(char, '}' | ']');
            depth -= usize::from(closes);
            if opened != closes || before == ',' {
                text.push('\n');
                text.extend(repeat_n("  ", depth.min(MAX_INDENT)));
            }
            depth += usize::from(matches!(char, '{' | '['));
            in_string = char == '"';
            before = char;
        }

        text.push(char);
        if char == ':' && !in_string {
            text.push(' ');
        }
    }
    text
}

/// The retention of a topic, as text.
fn retention(topic: &Topic) -> String {
    let age = topic.retain_seconds.map(|seconds| format::seconds(seconds as f64));
    let limits: Vec<String> = age.into_iter().chain(topic.retain_bytes.map(format::size)).collect();
    if limits.is_empty() { "all".into() } else { limits.join(" or ") }
}

pub(super) async fn page(request: PageRequest) -> Response {
    let may_create = request.may(Method::POST, "/_corduroy/topics").await;
    let topics = request.get::<Vec<Topic>>("/_corduroy/topics").await;
    for topic in topics.iter().flatten() {
        request.check_quorum(&topic.name);
    }

    request.show("Topics", topics.map(|topics| Topics { topics, may_create, form_token: request.form_token() }))
}

pub(super) async fn create(request: PageRequest, form: Bytes) -> Response {
    let created = async {
        let topic = json!({
            "name": field(&form, "name").trim(),
            "partitions": number_field(&form, "partitions", 1)?,
            "replication": number_field(&form, "replicas", 1)?,
            "keyIndex": !field(&form, "index").is_empty(),
            "retainSeconds": number_field(&form, "days", 86_400)?,
            "retainBytes": number_field(&form, "gigabytes", 1_000_000_000)?,
        });
        request.post("/_corduroy/topics", None, &topic).await
    };
    request.finish(created.await, PATH)
}

/// The whole number in a field of a form, multiplied by `unit`. `None`: the field is empty.
pub(super) fn number_field(form: &[u8], name: &str, unit: u64) -> Result<Option<u64>, PageError> {
    let text = field(form, name);
    if text.is_empty() {
        return Ok(None);
    }
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(PageError::invalid(format!("{name}: expected a whole number, found {text:?}")));
    }

    let number = text.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    number.map(Some).ok_or_else(|| PageError::invalid(format!("{name}: {text} is too large: enter a smaller number")))
}

pub(super) async fn append(request: PageRequest, Path(topic): Path<String>, form: Bytes) -> Response {
    #[derive(Deserialize)]
    struct Appended {
        partition: u32,
    }

    let key = Some(field(&form, "key")).filter(|key| !key.is_empty());
    let partition = match &key {
        Some(key) => request.partition_of_key(&topic, key),
        None => field(&form, "partition").parse().unwrap_or(0),
    };
    let record = json!({ "key": key, "value": field(&form, "value"), "partition": partition });

    let topic = escaped(&topic);
    // The form has a random id, so only the same form with the same content is a repetition.
    let route = format!("/_corduroy/topics/{topic}/records?sequence=0&producer={}", blake3::hash(&form));
    match request.post_and_read::<[_; 1]>(&route, None, &record).await {
        Ok([Appended { partition }]) => request.finish(Ok(()), &format!("{PATH}/{topic}/{partition}")),
        Err(error) => request.finish(Err(error), PATH),
    }
}

pub(super) async fn records(request: PageRequest, Path((topic, partition)): Path<(String, u32)>) -> Response {
    let content = async {
        let from = request.query("from").unwrap_or_default();
        let at = request.query("at").unwrap_or_default();
        let key = request.exact_query("key").unwrap_or_default();

        let of_key = if key.is_empty() { String::new() } else { format!("&key={}", escaped(key)) };
        let begin = match (at, from) {
            ("", "") if key.is_empty() => format!("&from=-{ROWS}"),
            ("", "") => String::new(),
            ("", from) => format!("&from={}", escaped(from)),
            (at, _) => format!("&at={}", escaped(&format::in_utc(at))),
        };
        let query = format!("limit={ROWS}{of_key}");
        let page = match RecordPage::read(&request, &topic, partition, &format!("{query}{begin}")).await {
            Err(error) if error.is(ProblemKind::NO_LONGER_KEPT) => {
                RecordPage::read(&request, &topic, partition, &query).await
            }
            page => page,
        };

        let RecordPage { partitions, start, end, next, mut records } = page?;
        let first = records.first().map(|record| record.offset).filter(|_| key.is_empty());
        let is_live = from.is_empty() && at.is_empty() && key.is_empty();
        if is_live {
            records.reverse();
        }

        let link = |offset: u64| format!("?from={offset}{of_key}");
        let older = first.filter(|first| *first > start).map(|first| first.saturating_sub(ROWS as u64).max(start));
        let newer = (next < end).then_some(next);
        let may_append =
            request.has(Right::Operate) && request.has(Right::Write(&topic)) && request.is_writable(&topic);

        Ok(Records {
            form_token: request.form_token(),
            from: from.to_owned(),
            at: at.to_owned(),
            key: key.to_owned(),
            append_id: may_append.then(Uuid::new_v4),
            older: older.map(link),
            newer: newer.map(link),
            key_links: KeyLinks::new(&request, &topic),
            topic: topic.clone(),
            partition,
            partitions,
            start,
            end,
            records,
            is_live,
        })
    };
    request.show(&format!("{topic}/{partition}"), content.await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_that_overflows_is_called_too_large() {
        let error = |form: &str| format!("{:?}", number_field(form.as_bytes(), "age", 86_400));
        assert!(error("age=99999999999999999").contains("is too large"));
        assert!(error("age=999999999999999999999999").contains("is too large"));
        assert!(error("age=1.5").contains("expected a whole number"));
    }

    #[test]
    fn json_is_indented_and_its_values_are_unchanged() {
        let json = r#"{"id":12345678901234567890123,"a":[1.10,{}], "a":"b:\"{,"}"#;
        let lines = [
            r#"{"#,
            r#"  "id": 12345678901234567890123,"#,
            r#"  "a": ["#,
            r#"    1.10,"#,
            r#"    {}"#,
            r#"  ],"#,
            r#"  "a": "b:\"{,""#,
            r#"}"#,
        ];
        assert_eq!(indented(json), lines.join("\n"));
        assert_eq!(indented("17"), "17");
    }
}
