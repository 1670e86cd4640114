//! The log over HTTP: appends, reads and cursors (consumer offsets stored in the log). Any node answers.
//!
//! Each page of records has a `restoreId`, which identifies the topic and the cluster's last restore from a backup. A client
//! sends it back with its offset, so that the node can refuse an offset that now refers to other records.
use crate::{
    api::{
        entrance::{
            self, AddressedRecord, AppendFailure, CurrentHistory, CursorChange, CursorPath, History, RecordPosition,
        },
        http::{
            Access, BODY_TIMEOUT, Call, Json, Limit, MAX_BODY, Path, Problem, ProblemKind, Query, RawBody, Routes,
            delete, get, parse_json, post, put, time,
        },
        reader::page::{Page, PageQuery},
        streams::{self, NewRecordJson, RecordJson},
    },
    security::access::{NotSignedIn, Right},
};
use axum::{
    extract::{DefaultBodyLimit, Request},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use corduroy_log::{AppendOptions, Expect, LogError, NewRecord, ProducerStamp, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};
use std::{ops::Range, str::FromStr, time::Duration};
use tokio::time::timeout;

/// The longest wait of a read. Proxies usually give up after a minute.
const MAX_WAIT_SECONDS: u64 = 50;
/// The most bytes that JSON needs for one byte of a text: `\u0001`.
const ESCAPED_BYTES: usize = 6;
/// Bytes of JSON that are allowed around the texts of a record: for its fields, its headers and white space.
const FIELD_BYTES: usize = 2 << 20;
/// Maximum number of cursors of a page. One more is read to find the next page.
const MAX_CURSORS: u32 = 999;

pub(super) fn routes() -> Routes {
    let append = post(append)
        .signed_in()
        .summary("Append records")
        .id("appendRecords")
        .query::<AppendQuery>()
        .body::<Vec<NewRecordJson>>()
        .example(r#"[{"key":"user-7","value":"signed in"}]"#)
        .json::<Vec<RecordPosition>>(StatusCode::OK, "on disk at a majority; one position for each record")
        .refuses(&["unknown-topic", "rule-violated"])
        .refuses(&["offset-mismatch", "out-of-sequence", "already-appended", "fenced"]);
    let read = get(read)
        .access(Access::Topic)
        .without_query_slot()
        .summary("Read records")
        .id("readRecords")
        .query::<ReadQuery>()
        .query::<Limit>()
        .json::<RecordPage<'_>>(StatusCode::OK, "the records from the offset on, without gaps")
        .refuses(&["unknown-topic", "rule-violated", "no-longer-kept", "offset-out-of-range"]);

    let number = json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": i32::MAX, "examples": [0] });
    Routes::new()
        .route("/_corduroy/topics/{topic}/records", append)
        .route("/_corduroy/topics/{topic}/partitions/{partition}/records", read)
        .merge(cursor_routes())
        .path_parameter("partition", &number)
        .strict()
        .without_sessions()
}

fn cursor_routes() -> Routes {
    let list = get(list_cursors)
        .summary("List cursors")
        .id("listCursors")
        .query::<CursorQuery>()
        .query::<Limit>()
        .json::<CursorPage>(StatusCode::OK, "by name")
        .refuses(&["unknown-topic"]);
    let show = get(get_cursor)
        .summary("Get a cursor")
        .id("getCursor")
        .json::<Cursor>(StatusCode::OK, "the cursor")
        .refuses(&["unknown-topic", "unknown-cursor"]);
    let commit = put(commit_cursor)
        .summary("Commit an offset")
        .id("commitCursor")
        .body::<CursorCommit>()
        .example(r#"{"offset":0}"#)
        .json::<Cursor>(StatusCode::OK, "on disk at a majority")
        .refuses(&["unknown-topic", "rule-violated", "offset-out-of-range", "fenced"]);
    let remove = delete(delete_cursor)
        .summary("Delete a cursor")
        .id("deleteCursor")
        .response(StatusCode::NO_CONTENT, "there is no such cursor now")
        .refuses(&["unknown-topic", "rule-violated"]);

    let of_one = [show, commit, remove].map(|endpoint| endpoint.access(Access::Topic));
    Routes::new()
        .route("/_corduroy/topics/{topic}/partitions/{partition}/cursors", list.access(Access::Topic))
        .route("/_corduroy/topics/{topic}/partitions/{partition}/cursors/{name}", of_one)
}

#[derive(Deserialize)]
struct PartitionPath {
    topic: String,
    partition: u32,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct AppendQuery {
    /// For all records. Default: the one that a record names, that of its key, or 0.
    #[schemars(range(max = i32::MAX))]
    partition: Option<u32>,
    /// Append only if the first record gets this offset.
    #[schemars(range(max = i64::MAX))]
    expected_offset: Option<u64>,
    /// Append only if the last record of the key has this offset; -1: if it has none. Needs a key index.
    #[schemars(with = "Option<i64>", range(min = -1, max = i64::MAX))]
    expected_key_offset: Option<String>,
    /// A name for the sender. With it, `sequence` and `partition`, a repeated request appends nothing.
    producer: Option<String>,
    /// How many records this producer has appended to the partition before, in this epoch.
    #[schemars(range(max = i64::MAX))]
    sequence: Option<u64>,
    /// A higher one restarts the sequence, and fences lower ones. Default: 0.
    #[schemars(range(max = i32::MAX))]
    epoch: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ReadQuery {
    /// The first offset; -N: that of the last N records. Default: the first one that is kept.
    #[schemars(with = "Option<i64>", range(min = -i64::MAX, max = i64::MAX))]
    from: Option<String>,
    /// In place of `from`: begin with the first record at or after this time.
    at: Option<String>,
    /// Only records with this key. A page can then be empty before the end.
    key: Option<String>,
    /// Seconds to wait if there is no record yet, up to 50. Default: 0.
    #[schemars(range(max = MAX_WAIT_SECONDS))]
    wait: Option<u64>,
    /// That of the page that gave `from`. The read is refused if a restore has lost records before it, or the topic was
    /// created again.
    restore_id: Option<String>,
}

fn number<T: FromStr>(name: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|_| Problem::malformed(name, format!("expected a whole number from 0, found {text:?}")))
}

/// Parses an array of records, or records one after the other, as in JSON lines. Each may name its partition.
fn parse_records(body: &[u8]) -> Result<Vec<AddressedRecord>, Problem> {
    let texts: serde_json::Result<Vec<&RawValue>> = match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body),
        _ => serde_json::Deserializer::from_slice(body).into_iter().collect(),
    };

    match texts.map_err(|error| Problem::malformed("body", error.to_string()))? {
        texts if texts.is_empty() => Err(Problem::malformed("body", "expected at least one record")),
        texts if texts.len() > 1 && body.len() > MAX_BODY => {
            Err(Problem::new(ProblemKind::TOO_LARGE, "a body above 1 MiB can have only one record: split the request"))
        }
        texts => texts.into_iter().enumerate().map(|(index, text)| parse_record(index, text)).collect(),
    }
}

/// Parses one record of a request. Its index names the record in errors.
fn parse_record(index: usize, text: &RawValue) -> Result<AddressedRecord, Problem> {
    let malformed = |why: &str| Problem::malformed(&format!("[{index}]"), why);
    if !text.get().starts_with('{') {
        return Err(malformed("expected an object"));
    }

    let json = parse_json::<NewRecordJson>(text.get().as_bytes()).map_err(|problem| malformed(problem.detail()))?;
    let partition = json.partition;
    let record = NewRecord::try_from(json).map_err(|error| malformed(&error.to_string()))?;
    Ok(AddressedRecord { partition, record })
}

fn append_options(call: &Call, query: &AppendQuery) -> Result<AppendOptions, Problem> {
    let expect = match (query.expected_offset, query.expected_key_offset.as_deref()) {
        (end, None) => end.map(Expect::End),
        (None, Some("-1")) => Some(Expect::LastOfKey(None)),
        (None, Some(last)) => Some(Expect::LastOfKey(Some(number("expectedKeyOffset", last)?))),
        (Some(_), Some(_)) => return Err(Problem::rule("expectedKeyOffset", "an append can have only one condition")),
    };

    let producer = match (&query.producer, query.sequence, query.epoch) {
        (None, None, None) => None,
        (Some(name), Some(sequence), epoch) if !name.is_empty() => {
            let producer = call.principal().producer_id(name.as_bytes());
            Some(ProducerStamp { producer, epoch: epoch.unwrap_or(0), sequence, wraps: false })
        }
        _ => return Err(Problem::rule("producer", "deduplication needs both `producer` and `sequence`")),
    };
    Ok(AppendOptions { producer, expect })
}

/// The most bytes to read of the body of an append. Each record that can be read can be appended again, although its JSON may be much
/// larger than the usual maximum. Such a request must announce its length.
fn body_limit(request: &Request, record_bytes: u64) -> usize {
    let largest = ESCAPED_BYTES * record_bytes as usize + FIELD_BYTES;
    let announced = request.headers().get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    announced.filter(|length| (MAX_BODY..=largest).contains(length)).unwrap_or(MAX_BODY)
}

async fn append(
    call: Call,
    Path(topic): Path<String>,
    Query(query): Query<AppendQuery>,
    mut request: Request,
) -> Result<Json<Vec<RecordPosition>>, Problem> {
    let entrance = call.entrance();
    entrance.check_append(&topic)?;

    // The sender's share of memory has counted only the usual maximum so far.
    let limit = body_limit(&request, call.log()?.limits().record_bytes);
    let take = || entrance.share().reserve(2 * (limit - MAX_BODY));
    let _memory = (limit > MAX_BODY).then(|| take().ok_or(NotSignedIn::OverQuota)).transpose()?;
    DefaultBodyLimit::max(limit).apply(&mut request);
    let RawBody(body) = RawBody::read(request, BODY_TIMEOUT).await?;

    if call.principal().has_session() {
        // The sender is a person in the console, so the audit log records the append.
        call.begin_change().await?;
    }

    let mut records = parse_records(&body)?;
    let bytes = records.iter().map(|addressed| entrance::decoded_bytes(&addressed.record)).sum();
    let _memory = entrance.share().reserve(bytes).ok_or(NotSignedIn::OverQuota)?;

    if let Some(given) = query.partition {
        records.iter_mut().for_each(|record| record.partition = Some(given));
    }
    let options = append_options(&call, &query)?;
    match entrance.append_each(&topic, records, &options).await {
        Ok(positions) => Ok(Json(positions)),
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

/// Parses a `restoreId`, which has the id of the topic and the id of the restore.
fn parse_history(text: &str) -> Result<History, Problem> {
    let parsed = text.split_once('-').and_then(|(topic, restore)| topic.parse().ok().zip(restore.parse().ok()));
    let invalid = || Problem::malformed("restoreId", format!("expected that of an earlier page, found {text:?}"));
    parsed.map(|(topic, restore)| History { topic_id: Some(topic), restore_id: Some(restore) }).ok_or_else(invalid)
}

async fn read(
    call: Call,
    Path(path): Path<PartitionPath>,
    Query(request): Query<ReadQuery>,
    Query(limit): Query<Limit>,
) -> Result<Response, Problem> {
    let topic = path.topic.as_str();
    let partition = path.partition;
    let log = call.log()?;
    let entrance = call.entrance();
    entrance.check_read(topic)?;

    let key = request.key.as_deref().map(str::as_bytes);
    let query = PageQuery { topic, partition, key, limit: limit.rows()? as usize };
    let wait = request.wait.unwrap_or(0);
    if wait > MAX_WAIT_SECONDS {
        return Err(Problem::malformed("wait", format!("expected at most {MAX_WAIT_SECONDS} seconds")));
    }

    let consistency = call.consistency_without_session();
    let Range { start, end } = log.offsets(topic, partition, consistency).await?;
    let from = first_offset(&call, &path, &request, start..end).await?;
    let stored = request.restore_id.as_deref().map(parse_history).transpose()?.unwrap_or_default();
    let CurrentHistory { topic_id, restore_id } = entrance.check_position(topic, partition, from, stored)?;
    // A stale replica may be behind the reader.
    if from > end && !call.is_stale() {
        return Err(LogError::OffsetOutOfRange { partition: format!("{topic}/{partition}"), offset: from, end }.into());
    }

    let slot = entrance.begin_read(topic).await?;
    let mut page = query.read(log, from..end).await?;
    drop(slot);

    if page.records.is_empty() && page.next >= end && wait > 0 {
        let _waiting = entrance.begin_wait(1).ok_or(NotSignedIn::OverQuota)?;
        let empty = Page { records: Vec::new(), next: page.next };
        page = tokio::select! {
            biased;
            () = call.access_lost(Right::Read(topic)) => empty,
            () = streams::node_stopping(log.clone()) => empty,
            arrived = timeout(Duration::from_secs(wait), query.wait(log, page.next)) => arrived.unwrap_or(Ok(empty))?,
        };
    }
    // The topic may have been created again meanwhile.
    entrance.check_position(topic, partition, from, History { topic_id: Some(topic_id), restore_id: None })?;

    entrance.count_read(&page.records);
    let decoder = call.services().decoder(topic);
    let page = RecordPage {
        records: page.records.iter().map(|record| RecordJson::with_value(&decoder, partition, record)).collect(),
        next: page.next,
        start,
        end: page.records.last().map_or(end, |last| end.max(last.offset + 1)),
        partitions: log.topic(topic).map_or(1, |found| found.partitions.len()),
        restore_id: format!("{topic_id}-{restore_id}"),
    };
    Ok(Json(page).into_response())
}

/// The offset at which a read begins. `kept`: the offsets that the partition has.
async fn first_offset(call: &Call, path: &PartitionPath, query: &ReadQuery, kept: Range<u64>) -> Result<u64, Problem> {
    match (&query.from, &query.at) {
        (None, None) => Ok(kept.start),
        (Some(from), None) => match from.strip_prefix('-') {
            Some(count) => Ok(kept.end.saturating_sub(number("from", count)?).max(kept.start)),
            None => number("from", from),
        },
        (None, Some(at)) => {
            let time = Timestamp(time::parse("at", at)?);
            let _slot = call.entrance().share().read_slot().await;
            let found =
                call.log()?.offset_at(&path.topic, path.partition, time, call.consistency_without_session()).await?;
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

#[derive(Deserialize, JsonSchema)]
struct CursorQuery {
    /// The `next` of the page before.
    start: Option<String>,
}

async fn list_cursors(
    call: Call,
    Path(PartitionPath { topic, partition }): Path<PartitionPath>,
    Query(query): Query<CursorQuery>,
    Query(limit): Query<Limit>,
) -> Result<Json<CursorPage>, Problem> {
    let start = query.start.unwrap_or_default();
    let limit = limit.rows()?.min(MAX_CURSORS);
    let found = call.log()?.cursors(&topic, partition, &start, limit + 1, call.consistency_without_session()).await?;

    let mut found = found.into_iter();
    let cursors = found.by_ref().take(limit as usize).map(|(name, cursor)| Cursor::new(&name, cursor)).collect();
    Ok(Json(CursorPage { cursors, next: found.next().map(|(name, _)| name) }))
}

/// The parameters in the path of a cursor.
#[derive(Deserialize)]
struct CursorName {
    topic: String,
    partition: u32,
    name: String,
}

impl CursorName {
    fn path(&self) -> CursorPath<'_> {
        CursorPath { topic: &self.topic, partition: self.partition, name: &self.name }
    }
}

async fn get_cursor(call: Call, Path(cursor): Path<CursorName>) -> Result<Json<Cursor>, Problem> {
    let CursorPath { topic, partition, name } = cursor.path();
    let found = call.log()?.cursor(topic, partition, name, call.consistency_without_session()).await?;
    Ok(Json(Cursor::new(name, found.ok_or_else(|| Problem::unknown("cursor", name))?)))
}

async fn commit_cursor(
    call: Call,
    Path(cursor): Path<CursorName>,
    Json(request): Json<CursorCommit>,
) -> Result<Json<Cursor>, Problem> {
    let path = cursor.path();
    let CursorCommit { offset, restore_id, fence, metadata } = request;
    let stored = restore_id.as_deref().map(parse_history).transpose()?.unwrap_or_default();

    let commit = call.log()?.commit_cursor(path.topic, path.partition, path.name, offset, fence, &metadata);
    let change = CursorChange::Commit { offset, stored, metadata_bytes: metadata.len() };
    let committed = call.entrance().change_cursor(path, change, Box::pin(commit)).await?;
    Ok(Json(Cursor::new(path.name, committed)))
}

async fn delete_cursor(call: Call, Path(cursor): Path<CursorName>) -> Result<StatusCode, Problem> {
    let path = cursor.path();
    let delete = call.log()?.delete_cursor(path.topic, path.partition, path.name);
    call.entrance().change_cursor(path, CursorChange::Delete, Box::pin(delete)).await?;
    Ok(StatusCode::NO_CONTENT)
}
