//! `/_corduroy/topics/{topic}/search`: the newest records of all partitions that have a key, a text or a header.
use crate::{
    api::{
        entrance,
        http::{Access, Call, Json, Limit, Path, Problem, Query, Routes, get, time},
        reader::search::{Found, Progress, Search, Start},
        streams::RecordJson,
    },
    service::Decoder,
};
use axum::{
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use corduroy_log::{Header, Record, partition_for_key};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) fn routes() -> Routes {
    let search = get(search)
        .access(Access::Topic)
        .summary("Search the records of all partitions, newest first")
        .id("searchRecords")
        .query::<SearchQuery>()
        .query::<Limit>()
        .json::<SearchPage<'_>>(StatusCode::OK, "the records that were found, and how far the search has come")
        .refuses(&["unknown-topic", "rule-violated"]);
    Routes::new().route("/_corduroy/topics/{topic}/search", search).strict().without_sessions()
}

#[derive(Deserialize, JsonSchema)]
struct SearchQuery {
    /// Only records with this key.
    key: Option<String>,
    /// Only records with this text in their value. For the event of a service: in its name, or in its fields as JSON.
    text: Option<String>,
    /// Only records with this header: `NAME`, or `NAME=TEXT` if its value must contain a text.
    header: Option<String>,
    /// The `next` of the page before.
    before: Option<String>,
}

impl SearchQuery {
    fn matches(&self, decoder: &Decoder, record: &Record) -> bool {
        self.key.as_ref().is_none_or(|key| record.key.as_deref() == Some(key.as_bytes()))
            && self.header.as_ref().is_none_or(|wanted| record.headers.iter().any(|header| is_header(header, wanted)))
            && self.text.as_ref().is_none_or(|text| has_text(decoder, &record.value, text))
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

fn is_header(header: &Header, wanted: &str) -> bool {
    let (name, text) = wanted.split_once('=').unwrap_or((wanted, ""));
    header.name == name && contains(&header.value, text)
}

fn has_text(decoder: &Decoder, value: &[u8], text: &str) -> bool {
    let in_event = || {
        let event = decoder.event(value);
        event.name.contains(text) || event.data.to_string().contains(text)
    };
    contains(value, text) || (decoder.knows_all_of(value) && in_event())
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct SearchPage<'r> {
    /// Newest first. It can be empty before the search is over.
    records: Vec<RecordJson<'r>>,
    /// Number of records that this page has searched.
    searched: u64,
    /// Number of records that are left to later pages, without those of unreadable partitions.
    remaining: u64,
    /// None of them is newer than this. Null: none is left, or a partition was not reached yet.
    searched_back_to: Option<String>,
    /// The partitions that were not searched, or only in part.
    unreadable: Vec<UnreadablePartition>,
    /// The `before` of the next page. Null: no record is left.
    next: Option<String>,
    /// Number of partitions of the topic.
    partitions: u32,
    /// The partition of the key, if the topic has a key index. No other one is searched.
    key_partition: Option<u32>,
}

#[derive(Serialize, JsonSchema)]
struct UnreadablePartition {
    partition: u32,
    error: String,
}

impl UnreadablePartition {
    fn of(progress: &Progress) -> Option<Self> {
        Some(UnreadablePartition { partition: progress.partition, error: progress.error.as_ref()?.to_string() })
    }
}

/// Where a search begins in each of these partitions. `before` has an offset for each, or nothing for its end, between dots.
fn starts(partitions: Vec<u32>, before: Option<&str>) -> Result<Vec<Start>, Problem> {
    let invalid = || Problem::rule("before", "expected the `next` of an earlier page of the same search");
    let parse = |text: &str| if text.is_empty() { Ok(None) } else { text.parse().map(Some).map_err(|_| invalid()) };
    let offsets: Vec<Option<u64>> = match before {
        Some(before) => before.split('.').map(parse).collect::<Result<_, _>>()?,
        None => vec![None; partitions.len()],
    };

    if offsets.len() != partitions.len() {
        return Err(invalid());
    }
    Ok(partitions.into_iter().zip(offsets).map(|(partition, before)| Start { partition, before }).collect())
}

/// The text that [`starts`] parses.
fn next_of(found: &Found) -> String {
    let offsets = found.partitions.iter().map(Progress::next);
    Vec::from_iter(offsets.map(|offset| offset.map(|offset| offset.to_string()).unwrap_or_default())).join(".")
}

async fn search(
    call: Call,
    Path(topic): Path<String>,
    Query(query): Query<SearchQuery>,
    Query(limit): Query<Limit>,
) -> Result<Response, Problem> {
    let log = call.log()?;
    call.entrance().check_read(&topic)?;
    let settings = entrance::find_topic(log, &topic).await?;

    let partitions = settings.partitions.len() as u32;
    let indexed_key = query.key.as_ref().filter(|_| settings.key_index);
    let key_partition = indexed_key.map(|key| partition_for_key(key.as_bytes(), partitions));
    let searched = key_partition.map_or(0..partitions, |only| only..only + 1);

    let decoder = call.services().decoder(&topic);
    let search = Search {
        topic: &topic,
        starts: starts(searched.collect(), query.before.as_deref())?,
        matches: &|record| query.matches(&decoder, record),
        limit: limit.rows()? as usize,
        consistency: call.consistency_without_session(),
    };
    let _slot = call.entrance().begin_read(&topic).await?;
    let found = Box::pin(search.run(log)).await;

    call.entrance().count_read(&Vec::from_iter(found.records.iter().map(|found| found.record.clone())));
    let records = found.records.iter().map(|found| RecordJson::with_value(&decoder, found.partition, &found.record));
    let page = SearchPage {
        records: records.collect(),
        searched: found.searched(),
        remaining: found.remaining(),
        searched_back_to: found.searched_back_to().map(|back_to| time::show(back_to.0)),
        unreadable: found.partitions.iter().filter_map(UnreadablePartition::of).collect(),
        next: (found.remaining() > 0).then(|| next_of(&found)),
        partitions,
        key_partition,
    };
    Ok(Json(page).into_response())
}
