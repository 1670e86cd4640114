//! The page "Topics", and the page with the records of a partition.
use super::{
    cluster::Cluster,
    format::{Count, RelativeTime},
    page_request::{PageRequest, ROWS},
};
use crate::http::escaped;
use askama::Template;
use axum::{extract::Path, response::Response};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::{collections::BTreeMap, iter::repeat_n};

/// Deeper levels of a JSON record are not indented any further: it can have thousands.
const MAX_INDENT: usize = 16;

#[derive(Template)]
#[template(path = "topics.html")]
struct Topics {
    topics: Vec<Topic>,
}

struct Topic {
    name: String,
    partitions: Vec<Partition>,
    records: Count,
}

struct Partition {
    number: u32,
    records: Count,
}

#[derive(Template)]
#[template(path = "records.html")]
struct Records {
    topic: String,
    partition: u32,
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
    /// Links to the neighboring pages.
    older: Option<String>,
    newer: Option<String>,
}

/// The response of `GET /_corduroy/streams/{topic}/{partition}`.
#[derive(Deserialize)]
struct RecordPage {
    partitions: u32,
    start: u64,
    end: u64,
    records: Vec<Record>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    offset: u64,
    time: RelativeTime,
    key: Option<String>,
    key_base64: Option<String>,
    event: Option<String>,
    data: Option<Box<RawValue>>,
    value: Option<Box<RawValue>>,
    value_base64: Option<Box<RawValue>>,
    headers: Vec<Box<RawValue>>,
}

impl Record {
    /// The kind of its content, unless that is JSON, and the content as JSON.
    fn content(&self) -> (&str, &str) {
        match self {
            Record { event: Some(event), data: Some(data), .. } => (event, data.get()),
            Record { value: Some(text), .. } => ("text", text.get()),
            Record { value_base64: Some(bytes), .. } => ("base64", bytes.get()),
            Record { data, .. } => ("", data.as_deref().map_or("null", RawValue::get)),
        }
    }

    fn pretty(&self) -> String {
        let headers = self.headers.iter().map(|header| format!("\nheader {header}"));
        indented(self.data.as_deref().map_or(self.content().1, RawValue::get)) + &headers.collect::<String>()
    }
}

/// Breaks JSON into indented lines. It is not parsed, because that would round numbers and drop repeated members.
pub(super) fn indented(json: &str) -> String {
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut before = ' ';
    let mut in_string = false;
    let mut is_escaped = false;
    for char in json.chars() {
        if in_string {
            (in_string, is_escaped) = (is_escaped || char != '"', !is_escaped && char == '\\');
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

pub(super) async fn page(request: PageRequest) -> Response {
    let content = async {
        let cluster: Cluster = request.get("/_corduroy/cluster").await?;
        let mut topics: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
        for partition in cluster.partitions {
            let records = Count(partition.end_offset.saturating_sub(partition.start_offset));
            topics.entry(partition.topic).or_default().push(Partition { number: partition.partition, records });
        }
        let topic = |(name, partitions): (String, Vec<Partition>)| {
            let records = Count(partitions.iter().map(|partition| partition.records.0).sum());
            Topic { name, partitions, records }
        };
        Ok(Topics { topics: topics.into_iter().map(topic).collect() })
    };
    request.show("Topics", content.await)
}

pub(super) async fn records(request: PageRequest, Path((topic, partition)): Path<(String, u32)>) -> Response {
    let content = async {
        let from = request.query("from").unwrap_or_default();
        let at = request.query("at").unwrap_or_default();
        let begin = match (at, from) {
            ("", "") => "latest".to_owned(),
            ("", from) => escaped(from),
            // A `datetime-local` input has no time zone. It is labeled as UTC.
            (at, _) if at.ends_with('Z') => format!("earliest&at={}", escaped(at)),
            (at, _) => format!("earliest&at={}Z", escaped(at)),
        };
        let path = format!("/_corduroy/streams/{}/{partition}?limit={ROWS}&from={begin}", escaped(&topic));
        let RecordPage { partitions, start, end, mut records } = request.get(&path).await?;
        let first = records.first().map(|record| record.offset);
        let last = records.last().map(|record| record.offset);
        let is_live = from.is_empty() && at.is_empty();
        if is_live {
            records.reverse();
        }
        let link = |offset: u64| format!("?from={offset}");
        let older = first.filter(|first| *first > start).map(|first| first.saturating_sub(ROWS as u64).max(start));
        let newer = last.filter(|last| last + 1 < end).map(|last| last + 1);
        Ok(Records {
            from: from.to_owned(),
            at: at.to_owned(),
            older: older.map(link),
            newer: newer.map(link),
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
