//! The log over HTTP: appends, reads and cursors. Any node answers.
use crate::{
    access::{Right, RouteAccess, consumer_of},
    http::{
        Answer, HttpCall, Problem, Route, pages, parse_json,
        routes::{delete, get, post, put},
        time,
    },
    routing,
    streams::{self, NewRecordJson, RecordJson},
};
use axum::http::StatusCode;
use corduroy_log::{AppendOptions, Consistency, Expect, Log, LogError, NewRecord, ProducerStamp, partition_for_key};
use futures::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};
use std::{collections::BTreeMap, str::FromStr, sync::Arc, time::Duration};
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
    ("from", "the first offset. Default: the first one that is kept"),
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
            .grpc("Log/Append")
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
            .grpc("Log/Read")
            .query(READ)
            .json::<RecordPage<'_>>(StatusCode::OK, "the records from the offset on, without gaps")
            .refuses(&["unknown-topic", "no-longer-kept", "offset-out-of-range"]),
        get(
            "/_corduroy/topics/{topic}/partitions/{partition}/cursors",
            "List cursors",
            RouteAccess::Topic,
            list_cursors,
        )
        .id("listCursors")
        .grpc("Log/ListCursors")
        .query(LIST)
        .json::<CursorPage>(StatusCode::OK, "by name")
        .refuses(&["unknown-topic"]),
        get(CURSOR, "Get a cursor", RouteAccess::Topic, get_cursor)
            .id("getCursor")
            .grpc("Log/FetchCursor")
            .json::<Cursor>(StatusCode::OK, "the cursor")
            .refuses(&["unknown-topic", "unknown-cursor"]),
        put(CURSOR, "Commit an offset", RouteAccess::Topic, commit_cursor)
            .id("commitCursor")
            .grpc("Log/CommitCursor")
            .body::<CursorCommit>(r#"{"offset":0}"#)
            .json::<Cursor>(StatusCode::OK, "on disk at a majority")
            .refuses(&["unknown-topic", "rule-violated", "offset-out-of-range", "fenced"]),
        delete(CURSOR, "Delete a cursor", RouteAccess::Topic, delete_cursor)
            .id("deleteCursor")
            .grpc("Log/DeleteCursor")
            .response(StatusCode::NO_CONTENT, "there is no such cursor now")
            .refuses(&["unknown-topic", "rule-violated"]),
    ];
    routes.map(|route| route.strict().without_sessions().parameters(describe_parameter)).into()
}

fn describe_parameter(_: &str, name: &str) -> Option<(Value, Value)> {
    let (minimum, maximum) = match name {
        "partition" | "epoch" => (0, i32::MAX as u64),
        "from" | "expectedOffset" | "sequence" => (0, i64::MAX as u64),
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

#[derive(Serialize, JsonSchema)]
struct RecordPosition {
    partition: u32,
    offset: u64,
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
    // Each key would be a producer, and a partition remembers only 16,384 of a principal.
    if request.header("idempotency-key").is_some() {
        return Err(Problem::rule(
            "Idempotency-Key",
            "appends are deduplicated by the parameters `producer` and `sequence` instead",
        ));
    }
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
    let (call, topic) = (&request.call, request.param("topic"));
    call.principal().require(Right::Write(topic))?;
    if call.principal().has_session() {
        // A person in the console.
        call.begin_change().await?;
    }
    let (records, options) = (parse_records(request.body())?, append_options(&request)?);
    let log = call.log()?;
    routing::check_writable(&call.services().registry, topic)?;
    let partitions = routing::find_topic(log, topic).await?.partitions.len() as u32;
    let given = parameter(&request, "partition")?;
    let mut batches = BTreeMap::<u32, Vec<NewRecord>>::new();
    let mut positions = Vec::new();
    for (index, (own, record)) in records.into_iter().enumerate() {
        if record.size() > log.limits().record_bytes {
            return Err(
                LogError::RecordTooLarge { index, size: record.size(), limit: log.limits().record_bytes }.into()
            );
        }
        let partition =
            given.or(own).or_else(|| record.key.as_ref().map(|key| partition_for_key(key, partitions))).unwrap_or(0);
        if partition >= partitions {
            return Err(LogError::PartitionOutOfRange { topic: topic.into(), partition, count: partitions }.into());
        }
        let batch = batches.entry(partition).or_default();
        positions.push(RecordPosition { partition, offset: batch.len() as u64 });
        batch.push(record);
    }
    // A sender that counts for the whole topic would have some of its records taken for duplicates.
    if options.producer.is_some_and(|stamp| stamp.sequence > 0) && given.is_none() && partitions > 1 {
        return Err(Problem::rule(
            "partition",
            "a producer counts its records for each partition, so it must name one",
        ));
    }
    if batches.len() > 1 && options.expect.is_some() {
        return Err(Problem::rule("partition", "with a condition, all records must go to one partition"));
    }
    let acks =
        join_all(batches.iter().map(|(partition, records)| log.append_with(topic, *partition, records, &options)))
            .await;
    let may_have_effect = acks.iter().any(|ack| matches!(ack, Ok(_) | Err(LogError::UnknownOutcome(_))));
    let first_offsets = acks.into_iter().map(|ack| ack.map(|ack| (ack.partition, ack.first_offset)));
    let first_offsets: BTreeMap<u32, u64> =
        first_offsets.collect::<Result<_, _>>().map_err(|error| match may_have_effect {
            true => Problem::new("outcome-unknown", format!("records may have been appended: {error}")),
            false => error.into(),
        })?;
    positions.iter_mut().for_each(|position| position.offset += first_offsets[&position.partition]);
    Ok(Answer::json(&positions))
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct RecordPage<'r> {
    records: Vec<RecordJson<'r>>,
    /// The `from` of the next read, and the offset to commit.
    next: u64,
    /// The offset after the last record of the partition.
    end: u64,
    /// Identifies the topic, and the last restore of the cluster from a backup.
    restore_id: String,
}

/// What the offsets of a page refer to. Clients get it as one text, `restoreId`.
#[derive(Clone, Copy, PartialEq)]
struct History {
    topic_id: u32,
    restore_id: u64,
}

impl History {
    fn current(log: &Log, topic: &str) -> Result<Self, LogError> {
        // `_cluster` has the id 0, and is not in its own map.
        Ok(History { topic_id: log.topic(topic).map_or(0, |topic| topic.id), restore_id: log.restore_id()? })
    }

    fn parse(text: &str) -> Result<Self, Problem> {
        let parsed = text.split_once('-').and_then(|(topic, restore)| topic.parse().ok().zip(restore.parse().ok()));
        let invalid = || Problem::malformed("restoreId", format!("expected that of an earlier page, found {text:?}"));
        parsed.map(|(topic_id, restore_id)| History { topic_id, restore_id }).ok_or_else(invalid)
    }

    /// Checks that a reader can continue at an offset of this history.
    fn check(self, log: &Log, (topic, partition): (&str, u32), offset: u64) -> Result<(), Problem> {
        if self.topic_id != History::current(log, topic)?.topic_id {
            let detail =
                format!("topic {topic:?} was deleted since that page. A new one with its name has other records");
            return Err(Problem::new("offset-out-of-range", detail).with("end", 0));
        }
        Ok(log.check_offset(topic, partition, offset, self.restore_id)?)
    }
}

async fn read(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let ((topic, partition), log) = (partition_of(&request)?, request.call.log()?);
    let limit = pages::limit(&request)?;
    let wait = parameter(&request, "wait")?.unwrap_or(0);
    if wait > MAX_WAIT_SECONDS {
        return Err(Problem::malformed("wait", format!("expected at most {MAX_WAIT_SECONDS} seconds")));
    }
    let (start, end) = log.offsets(topic, partition, consistency(&request)).await?;
    let from = parameter(&request, "from")?.unwrap_or(start);
    let history = History::current(log, topic)?;
    if let Some(stored) = request.query("restoreId") {
        History::parse(stored)?.check(log, (topic, partition), from)?;
    }
    // A stale replica may be behind the reader.
    if from > end && !request.call.is_stale() {
        return Err(LogError::OffsetOutOfRange { partition: format!("{topic}/{partition}"), offset: from, end }.into());
    }
    let mut records = streams::records(log, topic, partition, from..end, limit).await?;
    if records.is_empty() && wait > 0 {
        let mut subscription = log.subscribe(topic, partition, from)?;
        records = tokio::select! {
            biased;
            () = request.call.access_lost(Right::Read(topic)) => Vec::new(),
            () = streams::node_stopping(log.clone()) => Vec::new(),
            next = timeout(Duration::from_secs(wait), subscription.next()) => next.unwrap_or(Ok(Vec::new()))?,
        };
    }
    // The topic may have been created again meanwhile.
    history.check(log, (topic, partition), from)?;

    let end = records.last().map_or(end, |last| end.max(last.offset + 1));
    let decoder = request.call.services().decoder(topic);
    let records =
        Vec::from_iter(records.iter().take(limit).map(|record| RecordJson::with_value(&decoder, partition, record)));
    Ok(Answer::json(&RecordPage {
        next: from + records.len() as u64,
        records,
        end,
        restore_id: format!("{}-{}", history.topic_id, history.restore_id),
    }))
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
#[serde(deny_unknown_fields)]
struct CursorCommit {
    offset: u64,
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

/// The name of the cursor, if the request may change it.
fn cursor_to_change(request: &HttpCall) -> Result<&str, Problem> {
    request.call.principal().require(Right::Cursor(consumer_of(request.param("name"))))?;
    routing::check_cursors(request.param("topic"))?;
    Ok(request.param("name"))
}

async fn commit_cursor(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (call, name) = (&request.call, cursor_to_change(&request)?);
    let (topic, partition) = partition_of(&request)?;
    let CursorCommit { offset, fence, metadata } = request.json()?;
    routing::check_cursor_quota(call.log()?, call.principal(), (topic, partition), name).await?;
    let cursor = call.log()?.commit_cursor(topic, partition, name, offset, fence, &metadata).await?;
    call.audit_cursor("move", (topic, partition), name, &format!(" to offset {offset}"));
    Ok(Answer::json(&Cursor::new(name, cursor)))
}

async fn delete_cursor(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let name = cursor_to_change(&request)?;
    let (topic, partition) = partition_of(&request)?;
    request.call.log()?.delete_cursor(topic, partition, name).await?;
    request.call.audit_cursor("delete", (topic, partition), name, "");
    Ok(Answer::no_content())
}
