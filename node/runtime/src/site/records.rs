//! The log over HTTP: appends, reads and cursors. Any node answers.
use crate::{
    access::{Right, RouteAccess},
    entrance::{AppendFailure, CursorChange, CursorPath, History, RecordPosition},
    http::{
        Answer, HttpCall, Problem, Route, pages, parse_json,
        routes::{delete, get, post, put},
        time,
    },
    streams::{self, NewRecordJson, Page, PageQuery, RecordJson},
};
use axum::http::StatusCode;
use corduroy_log::{AppendOptions, Consistency, Expect, LogError, NewRecord, ProducerStamp, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};
use std::{ops::Range, str::FromStr, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The longest wait of a read. Proxies usually give up after a minute.
const MAX_WAIT_SECONDS: u64 = 50;
/// Cursors of a page, at most. One more is read to find the next page.
const MAX_CURSORS: usize = 999;

const APPEND: &[(&str, &str)] = &[
    ("partition", "for all records. Default: the one that a record names, that of its key, or 0"),
    ("expectedOffset", "append only if the first record gets this offset"),
    (
        "expectedKeyOffset",
        "append only if the last record of the key has this offset; -1: if it has none. Needs a key index",
    ),
    ("producer", "a name for the sender. With it and `sequence`, a repeated request appends nothing"),
    ("sequence", "how many records this producer has appended to the partition before, in this epoch"),
    ("epoch", "a higher one restarts the sequence, and fences lower ones. Default: 0"),
];
const READ: &[(&str, &str)] = &[
    ("from", "the first offset; -N: that of the last N records. Default: the first one that is kept"),
    ("at", "in place of `from`: begin with the first record at or after this time"),
    ("key", "only records with this key. A page can then be empty before the end"),
    pages::QUERY[0],
    ("wait", "seconds to wait if there is no record yet, up to 50. Default: 0"),
    (
        "restoreId",
        "that of the page that gave `from`; refuses the read if a restore has lost records before it, or the topic was created again",
    ),
];
const LIST: &[(&str, &str)] = &[("start", "the `next` of the page before"), pages::QUERY[0]];

pub(super) fn routes() -> Vec<Route> {
    const CURSOR: &str = "/_corduroy/topics/{topic}/partitions/{partition}/cursors/{name}";
    let routes = [
        post("/_corduroy/topics/{topic}/records", "Append records", RouteAccess::Needs(&[]), append)
            .id("appendRecords")
            .query(APPEND)
            .body::<Vec<NewRecordJson>>(r#"[{"key":"user-7","value":"signed in"}]"#)
            .json::<Vec<RecordPosition>>(StatusCode::OK, "on disk at a majority; one position for each record")
            .refuses(&[
                "unknown-topic",
                "rule-violated",
                "offset-mismatch",
                "out-of-sequence",
                "already-appended",
                "fenced",
            ]),
        get("/_corduroy/topics/{topic}/partitions/{partition}/records", "Read records", RouteAccess::Topic, read)
            .id("readRecords")
            .query(READ)
            .json::<RecordPage<'_>>(StatusCode::OK, "the records from the offset on, without gaps")
            .refuses(&["unknown-topic", "rule-violated", "no-longer-kept", "offset-out-of-range"]),
        get(
            "/_corduroy/topics/{topic}/partitions/{partition}/cursors",
            "List cursors",
            RouteAccess::Topic,
            list_cursors,
        )
        .id("listCursors")
        .query(LIST)
        .json::<CursorPage>(StatusCode::OK, "by name")
        .refuses(&["unknown-topic"]),
        get(CURSOR, "Get a cursor", RouteAccess::Topic, get_cursor)
            .id("getCursor")
            .json::<Cursor>(StatusCode::OK, "the cursor")
            .refuses(&["unknown-topic", "unknown-cursor"]),
        put(CURSOR, "Commit an offset", RouteAccess::Topic, commit_cursor)
            .id("commitCursor")
            .body::<CursorCommit>(r#"{"offset":0}"#)
            .json::<Cursor>(StatusCode::OK, "on disk at a majority")
            .refuses(&["unknown-topic", "rule-violated", "offset-out-of-range", "fenced"]),
        delete(CURSOR, "Delete a cursor", RouteAccess::Topic, delete_cursor)
            .id("deleteCursor")
            .response(StatusCode::NO_CONTENT, "there is no such cursor now")
            .refuses(&["unknown-topic", "rule-violated"]),
    ];
    routes.map(|route| route.strict().without_sessions().parameters(describe_parameter)).into()
}

fn describe_parameter(_: &str, name: &str) -> Option<(Value, Value)> {
    let (minimum, maximum) = match name {
        "partition" | "epoch" => (0, i32::MAX as u64),
        "expectedOffset" | "sequence" => (0, i64::MAX as u64),
        "from" => (-i64::MAX, i64::MAX as u64),
        "expectedKeyOffset" => (-1, i64::MAX as u64),
        "wait" => (0, MAX_WAIT_SECONDS),
        _ => return None,
    };
    Some((json!({ "type": "integer", "format": "int64", "minimum": minimum, "maximum": maximum }), json!(0)))
}

fn number<T: FromStr>(name: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|_| Problem::malformed(name, format!("expected a whole number from 0, found {text:?}")))
}

fn parameter<T: FromStr>(request: &HttpCall, name: &str) -> Result<Option<T>, Problem> {
    request.query(name).map(|text| number(name, text)).transpose()
}

fn partition_of(request: &HttpCall) -> Result<(&str, u32), Problem> {
    Ok((request.param("topic"), number("partition", request.param("partition"))?))
}

pub(super) fn consistency(request: &HttpCall) -> Consistency {
    if request.call.is_stale() { Consistency::Stale } else { Consistency::Linearizable }
}

/// Parses an array of records, or records one after the other, as in JSON lines. Each may name its partition.
fn parse_records(body: &[u8]) -> Result<Vec<(Option<u32>, NewRecord)>, Problem> {
    let texts: serde_json::Result<Vec<&RawValue>> = match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body),
        _ => serde_json::Deserializer::from_slice(body).into_iter().collect(),
    };
    let record = |(at, text): (usize, &RawValue)| {
        let parsed = match text.get().starts_with('{') {
            true => parse_json::<NewRecordJson>(text.get().as_bytes()).map_err(|problem| problem.detail().to_owned()),
            false => Err("expected an object".into()),
        };
        parsed
            .and_then(|json| Ok((json.partition, json.try_into()?)))
            .map_err(|why| Problem::malformed(&format!("[{at}]"), why))
    };
    match texts.map_err(|error| Problem::malformed("body", error.to_string()))? {
        texts if texts.is_empty() => Err(Problem::malformed("body", "expected at least one record")),
        texts => texts.into_iter().enumerate().map(record).collect(),
    }
}

fn append_options(request: &HttpCall) -> Result<AppendOptions, Problem> {
    let expect = match (parameter(request, "expectedOffset")?, request.query("expectedKeyOffset")) {
        (end, None) => end.map(Expect::End),
        (None, Some("-1")) => Some(Expect::LastOfKey(None)),
        (None, Some(last)) => Some(Expect::LastOfKey(Some(number("expectedKeyOffset", last)?))),
        (Some(_), Some(_)) => return Err(Problem::rule("expectedKeyOffset", "an append can have only one condition")),
    };
    let producer = match (request.query("producer"), parameter(request, "sequence")?, parameter(request, "epoch")?) {
        (None, None, None) => None,
        (Some(name), Some(sequence), epoch) if !name.is_empty() => {
            let producer = request.call.principal().producer_id(name.as_bytes());
            Some(ProducerStamp { producer, epoch: epoch.unwrap_or(0), sequence, wraps: false })
        }
        _ => return Err(Problem::rule("producer", "deduplication needs both `producer` and `sequence`")),
    };
    Ok(AppendOptions { producer, expect })
}

async fn append(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let entrance = request.entrance()?;
    let topic = request.param("topic");
    entrance.check_append(topic)?;
    if request.call.principal().has_session() {
        // A person in the console.
        request.call.begin_change().await?;
    }

    let mut records = parse_records(request.body())?;
    if let Some(given) = parameter(&request, "partition")? {
        records.iter_mut().for_each(|(partition, _)| *partition = Some(given));
    }
    match entrance.append_each(topic, records, &append_options(&request)?).await {
        Ok(positions) => Ok(Answer::json(&positions)),
        Err(AppendFailure { error, positions }) if positions.is_empty() => Err(error.into()),
        Err(AppendFailure { error, positions }) => {
            Err(Problem::from(error).with("positions", serde_json::json!(positions)))
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct RecordPage<'r> {
    records: Vec<RecordJson<'r>>,
    /// The `from` of the next read, and the offset to commit.
    next: u64,
    /// The first offset that the partition keeps.
    start: u64,
    /// The offset after the last record of the partition.
    end: u64,
    /// Number of partitions of the topic.
    partitions: usize,
    /// Identifies the topic, and the last restore of the cluster from a backup.
    restore_id: String,
}

/// Parses a `restoreId`, which has the id of the topic and that of the restore.
fn parse_history(text: &str) -> Result<History, Problem> {
    let parsed = text.split_once('-').and_then(|(topic, restore)| topic.parse().ok().zip(restore.parse().ok()));
    let invalid = || Problem::malformed("restoreId", format!("expected that of an earlier page, found {text:?}"));
    parsed.map(|(topic, restore)| History { topic_id: Some(topic), restore_id: Some(restore) }).ok_or_else(invalid)
}

async fn read(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (topic, partition) = partition_of(&request)?;
    let log = request.call.log()?;
    let entrance = request.entrance()?;
    entrance.check_read(topic)?;

    let key = request.query("key").map(str::as_bytes);
    let query = PageQuery { topic, partition, key, limit: pages::limit(&request)? };
    let wait = parameter(&request, "wait")?.unwrap_or(0);
    if wait > MAX_WAIT_SECONDS {
        return Err(Problem::malformed("wait", format!("expected at most {MAX_WAIT_SECONDS} seconds")));
    }

    let (start, end) = log.offsets(topic, partition, consistency(&request)).await?;
    let from = first_offset(&request, start..end).await?;
    let stored = request.query("restoreId").map(parse_history).transpose()?.unwrap_or_default();
    let (topic_id, restore_id) = entrance.check_position((topic, partition), from, stored)?;
    // A stale replica may be behind the reader.
    if from > end && !request.call.is_stale() {
        return Err(LogError::OffsetOutOfRange { partition: format!("{topic}/{partition}"), offset: from, end }.into());
    }

    let mut page = query.read(log, from..end).await?;
    if page.records.is_empty() && page.next >= end && wait > 0 {
        let empty = Page { records: Vec::new(), next: page.next };
        page = tokio::select! {
            biased;
            () = request.call.access_lost(Right::Read(topic)) => empty,
            () = streams::node_stopping(log.clone()) => empty,
            arrived = timeout(Duration::from_secs(wait), query.wait(log, page.next)) => arrived.unwrap_or(Ok(empty))?,
        };
    }
    // The topic may have been created again meanwhile.
    entrance.check_position((topic, partition), from, History { topic_id: Some(topic_id), restore_id: None })?;

    entrance.count_read(&page.records);
    let decoder = request.call.services().decoder(topic);
    Ok(Answer::json(&RecordPage {
        records: page.records.iter().map(|record| RecordJson::with_value(&decoder, partition, record)).collect(),
        next: page.next,
        start,
        end: page.records.last().map_or(end, |last| end.max(last.offset + 1)),
        partitions: log.topic(topic).map_or(1, |found| found.partitions.len()),
        restore_id: format!("{topic_id}-{restore_id}"),
    }))
}

/// The offset at which a read begins. `kept`: the offsets that the partition has.
async fn first_offset(request: &HttpCall, kept: Range<u64>) -> Result<u64, Problem> {
    match (request.query("from"), request.query("at")) {
        (None, None) => Ok(kept.start),
        (Some(from), None) => match from.strip_prefix('-') {
            Some(count) => Ok(kept.end.saturating_sub(number("from", count)?).max(kept.start)),
            None => number("from", from),
        },
        (None, Some(at)) => {
            let (topic, partition) = partition_of(request)?;
            let time = Timestamp(time::parse("at", at)?);
            let found = request.call.log()?.offset_at(topic, partition, time, consistency(request)).await?;
            Ok(found.offset.clamp(kept.start, kept.end.max(kept.start)))
        }
        (Some(_), Some(_)) => Err(Problem::rule("at", "a read begins at either `from` or `at`")),
    }
}

#[derive(Serialize, JsonSchema)]
struct Cursor {
    name: String,
    /// The first offset that its consumer has not processed.
    offset: u64,
    fence: u64,
    /// Of its last change.
    time: String,
    metadata: String,
}

impl Cursor {
    fn new(name: &str, corduroy_log::Cursor { offset, fence, time, metadata }: corduroy_log::Cursor) -> Self {
        Cursor { name: name.into(), offset, fence, time: time::show(time.0), metadata: metadata.to_string() }
    }
}

#[derive(Serialize, JsonSchema)]
struct CursorPage {
    cursors: Vec<Cursor>,
    /// The `start` of the next page, if there is one.
    next: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct CursorCommit {
    offset: u64,
    /// That of the page that gave the offset. Refused if a restore has lost records before it, or the topic was created again.
    restore_id: Option<String>,
    /// Refused if the cursor has a higher one. So a consumer takes over by committing with a higher one.
    #[serde(default)]
    fence: u64,
    /// Any text of up to 4096 bytes.
    #[serde(default)]
    metadata: String,
}

async fn list_cursors(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (topic, partition) = partition_of(&request)?;
    let (start, limit) = (request.query("start").unwrap_or_default(), pages::limit(&request)?.min(MAX_CURSORS));
    let mut found = request
        .call
        .log()?
        .cursors(topic, partition, start, limit as u32 + 1, consistency(&request))
        .await?
        .into_iter();
    let cursors = found.by_ref().take(limit).map(|(name, cursor)| Cursor::new(&name, cursor)).collect();
    Ok(Answer::json(&CursorPage { cursors, next: found.next().map(|(name, _)| name) }))
}

async fn get_cursor(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let ((topic, partition), name) = (partition_of(&request)?, request.param("name"));
    let cursor = request.call.log()?.cursor(topic, partition, name, consistency(&request)).await?;
    Ok(Answer::json(&Cursor::new(name, cursor.ok_or_else(|| Problem::unknown("cursor", name))?)))
}

fn cursor_of(request: &HttpCall) -> Result<CursorPath<'_>, Problem> {
    let (topic, partition) = partition_of(request)?;
    Ok(CursorPath { topic, partition, name: request.param("name") })
}

async fn commit_cursor(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let path = cursor_of(&request)?;
    let CursorCommit { offset, restore_id, fence, metadata } = request.json()?;
    let stored = restore_id.as_deref().map(parse_history).transpose()?.unwrap_or_default();

    let commit = request.call.log()?.commit_cursor(path.topic, path.partition, path.name, offset, fence, &metadata);
    let cursor =
        request.entrance()?.change_cursor(path, CursorChange::Commit(offset, stored), Box::pin(commit)).await?;
    Ok(Answer::json(&Cursor::new(path.name, cursor)))
}

async fn delete_cursor(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let path = cursor_of(&request)?;
    let delete = request.call.log()?.delete_cursor(path.topic, path.partition, path.name);
    request.entrance()?.change_cursor(path, CursorChange::Delete, Box::pin(delete)).await?;
    Ok(Answer::no_content())
}
