//! `/_corduroy/streams/{topic}`: the records of a topic as server-sent events.
//!
//! The id of an event has the client's position (its last offset in each partition), the id of the topic and, if the cluster was
//! restored from a backup, the id of that restore. A client resumes by sending it as `Last-Event-ID`.
use super::{node_stopping, record::RecordJson};
use crate::api::reader::{
    follow,
    position::{Position, PositionText, split_restore_id, with_restore_id},
};
use crate::{
    api::{
        entrance::offsets_of_each,
        http::{Access, Call, Path, Problem, Query, Routes, get},
    },
    security::access::Right,
    service::Decoder,
};
use axum::{
    http::{HeaderMap, HeaderName, StatusCode, header},
    response::{
        IntoResponse as _, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use corduroy_log::{Consistency, Log, LogError, Record, Topic};
use futures::{StreamExt as _, future, stream};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use std::{convert::Infallible, ops::Range, time::Duration};

/// Interval of keep-alive comments while there are no events.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Tells nginx to pass on events at once, instead of buffering them.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// After this many records with other keys the client is sent its position, so that it need not read them again.
const POSITION_EVERY: u32 = 1000;

pub(crate) fn routes() -> Routes {
    let stream = get(stream_topic)
        .access(Access::Topic)
        .summary("Stream the records of a topic")
        .query::<StreamQuery>()
        .header("Last-Event-ID", "The id of the last event received. The stream continues after it.")
        .media("text/event-stream")
        .response(StatusCode::OK, "server-sent events; Last-Event-ID resumes the stream")
        .refuses(&["unknown-topic", "rule-violated"]);
    Routes::new().route("/_corduroy/streams/{topic}", stream).strict()
}

#[derive(Deserialize, JsonSchema)]
struct StreamQuery {
    /// Only this partition. Default: all, also those that are added later.
    partition: Option<u32>,
    /// `earliest`, `latest` (default), or the first offset: 17 of one partition, 0:17,1:20 of several.
    from: Option<String>,
    /// Only records with this key.
    key: Option<String>,
}

/// What a request asks for.
struct StreamRequest {
    partitions: Vec<u32>,
    /// Set if the request names a partition. Then event ids have plain offsets.
    only: Option<u32>,
    /// Event ids include its id, because a later topic with the same name has other records at the same offsets.
    found: Topic,
    position: Position,
    key: Option<String>,
}

async fn stream_topic(
    call: Call,
    Path(topic): Path<String>,
    Query(query): Query<StreamQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let log = call.log()?.clone();
    let StreamRequest { partitions, only, found, position, key } = read_request(query, &headers, &log, &topic).await?;
    let restore_id = log.restore_id().map_err(|error| of_topic(&topic, &error))?;
    let records = call.follow(&topic, &partitions, &position, follow::OnTrim::Skip)?;
    let topic_id = found.id;
    let records = if only.is_some() { records } else { with_added_partitions(records, &call, &log, found) };

    let decoder = call.services().decoder(&topic);
    let access_lost = {
        let call = call.clone();
        async move { call.access_lost(Right::Read(&topic)).await }
    };
    let records = records.take_until(node_stopping(log)).take_until(access_lost);

    let mut encoder = EventEncoder { call, decoder, key, only, topic_id, restore_id, position, skipped: 0 };
    // A client that disconnects before the first record can resume here, too.
    let begin = Event::default().id(encoder.id());
    let events =
        records.flat_map(move |next| stream::iter(encoder.encode(next).into_iter().flatten().map(Ok::<_, Infallible>)));
    let events = stream::once(future::ready(Ok(begin))).chain(events);

    // A proxy that compresses the response would hold events back, too.
    let unbuffered = [(header::CACHE_CONTROL, "no-cache, no-transform"), (ACCEL_BUFFERING, "no")];
    Ok((unbuffered, Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE))).into_response())
}

/// Extends the records of a whole topic by those of added partitions, which count against the client's quota, too.
fn with_added_partitions(records: follow::RecordStream, call: &Call, log: &Log, topic: Topic) -> follow::RecordStream {
    let call = call.clone();
    let name = topic.name.clone();
    follow::with_added_partitions(records, log.clone(), topic, move |added| {
        let records = call.follow(&name, added, &Position::default(), follow::OnTrim::Skip);
        records.unwrap_or_else(|problem| stream::iter([Err(LogError::Unavailable(problem.detail().into()))]).boxed())
    })
}

/// Turns the records of one stream into events, and tracks the position of its client.
struct EventEncoder {
    call: Call,
    decoder: Decoder,
    /// Only records with this key are sent.
    key: Option<String>,
    /// See [`StreamRequest::only`].
    only: Option<u32>,
    topic_id: u32,
    restore_id: u64,
    position: Position,
    /// Number of records with other keys since the last record that was sent.
    skipped: u32,
}

impl EventEncoder {
    /// The event id for the current position.
    fn id(&self) -> String {
        with_restore_id(format!("{}@{}", self.position.show(self.only), self.topic_id), self.restore_id)
    }

    /// The events for the next item of the stream. A record can have two: the report of a gap before it, and the record itself.
    fn encode(&mut self, next: Result<follow::PartitionRecord, LogError>) -> [Option<Event>; 2] {
        match next {
            Ok(follow::PartitionRecord { partition, record }) => {
                let expected = self.position.since(partition).map_or(self.position.next(partition), |_| record.offset);
                let gap = trimmed_event(partition, expected, record.offset);
                self.position.advance(partition, record.offset);
                [gap, self.encode_record(partition, &record)]
            }
            Err(error) => [None, Some(Event::default().event("ended").data(error.to_string()))],
        }
    }

    /// The event for a record. Records with other keys have none, except for the position after every [`POSITION_EVERY`] of them.
    fn encode_record(&mut self, partition: u32, record: &Record) -> Option<Event> {
        let is_match = self.key.as_ref().is_none_or(|key| record.key.as_deref() == Some(key.as_bytes()));
        if !is_match {
            self.skipped += 1;
            return self.skipped.is_multiple_of(POSITION_EVERY).then(|| Event::default().id(self.id()));
        }

        self.skipped = 0;
        self.call.entrance().count_read(std::slice::from_ref(record));
        Some(event(&self.decoder, partition, record, &self.id()))
    }
}

async fn read_request(
    query: StreamQuery,
    headers: &HeaderMap,
    log: &Log,
    topic: &str,
) -> Result<StreamRequest, Problem> {
    let found = log.find_topic(topic).map_err(|error| of_topic(topic, &error))?;
    let topic_id = found.id;
    let count = u32::try_from(found.partitions.len()).unwrap_or(u32::MAX);
    let partitions = match query.partition {
        None => (0..count).collect(),
        Some(partition) if partition < count => vec![partition],
        Some(_) => return Err(Problem::rule("partition", format!("{topic} has {count} partitions, from 0"))),
    };
    let only = match &partitions[..] {
        [only] => Some(*only),
        _ => None,
    };

    // A client that has received nothing yet may send an empty id.
    let seen = headers.get("last-event-id").and_then(|id| id.to_str().ok()).filter(|seen| !seen.is_empty());
    let position = match (seen, query.from.as_deref()) {
        (Some(seen), _) => {
            let PositionText { position: seen, restore_id } = split_restore_id(seen);
            // A client that stores only offsets sends no topic id, and no restore id.
            let (seen, id) = seen.split_once('@').map_or((seen, None), |(seen, id)| (seen, Some(id)));
            if id.is_some_and(|id| id != topic_id.to_string()) {
                let why = format!("it is a position in another topic, or in a deleted one with the name {topic}");
                return Err(Problem::rule("Last-Event-ID", why));
            }
            let position = parse_position("Last-Event-ID", seen, only, &partitions)?;
            if id.is_some() {
                check_not_lost(log, topic, &partitions, &position, restore_id, "Last-Event-ID")?;
            }
            position
        }
        (None, Some("earliest")) => Position::default(),
        (None, None | Some("latest")) => ends(log, topic, &partitions).await?,
        (None, Some(text)) => {
            let from = parse_position("from", text, only, &partitions)?;
            let mut position = from.clone();
            for partition in partitions.iter().filter(|partition| from.since(**partition).is_none()) {
                // The query names the first offset to send, not the last one received.
                position.start_at(*partition, from.next(*partition).saturating_sub(1));
            }
            position
        }
    };

    let field = if seen.is_some() { "Last-Event-ID" } else { "from" };
    check_not_past_end(log, topic, &partitions, &position, field).await?;
    Ok(StreamRequest { partitions, only: query.partition, found, position, key: query.key })
}

/// Parses the position in a field of a request. Refuses a position in other partitions than these.
fn parse_position(field: &str, text: &str, only: Option<u32>, partitions: &[u32]) -> Result<Position, Problem> {
    let expected = match only {
        Some(_) => "expected an offset, or PARTITION:OFFSET pairs such as 0:17,1:20",
        None => "expected PARTITION:OFFSET pairs such as 0:17,1:20; an offset alone needs the parameter `partition`",
    };
    let position = Position::parse(text, only).filter(|position| position.is_within(partitions));
    position.ok_or_else(|| Problem::malformed(field, expected))
}

/// Refuses a position that lies after records which a restore from a backup has lost. New records reuse those offsets, and the
/// client would miss them.
pub fn check_not_lost(
    log: &Log,
    topic: &str,
    partitions: &[u32],
    position: &Position,
    restore_id: u64,
    field: &str,
) -> Result<(), Problem> {
    let check = |partition: &u32| log.check_offset(topic, *partition, position.next(*partition), restore_id);
    partitions.iter().try_for_each(check).map_err(|error| match &error {
        LogError::Restored { partition, end, .. } => {
            Problem::rule(field, error.to_string()).with("partition", format!("{topic}/{partition}")).with("end", *end)
        }
        other => of_topic(topic, other),
    })
}

/// Refuses a position past the end of a partition. Such a position comes from an earlier topic with the same name, or from
/// another cluster. The client would wait until the partition is as long, and miss all records before.
pub async fn check_not_past_end(
    log: &Log,
    topic: &str,
    partitions: &[u32],
    position: &Position,
    field: &str,
) -> Result<(), Problem> {
    let check = |partition: u32| check_next_offset(log, topic, partition, position.next(partition), field);
    future::try_join_all(partitions.iter().copied().map(check)).await.map(drop)
}

/// Refuses an offset past the end of one partition.
async fn check_next_offset(log: &Log, topic: &str, partition: u32, next: u64, field: &str) -> Result<(), Problem> {
    if next == 0 || log.offsets(topic, partition, Consistency::Stale).await.is_ok_and(|kept| next <= kept.end) {
        return Ok(());
    }

    // This replica may only be lagging, so ask a majority. If none answers, accept the offset and let the client wait.
    match log.offsets(topic, partition, Consistency::Linearizable).await {
        Ok(Range { end, .. }) if next > end => {
            let why = format!("offset {next} is past the end of {topic}/{partition}, which is {end}");
            Err(Problem::rule(field, why))
        }
        _ => Ok(()),
    }
}

/// The position at the ends of these partitions. For a partition that is down, it has the current time in place of an offset.
/// Fails if all partitions are down.
pub async fn ends(log: &Log, topic: &str, partitions: &[u32]) -> Result<Position, Problem> {
    let now = log.env().clock.now();
    let asked = Vec::from_iter(partitions.iter().map(|partition| log.offsets(topic, *partition, Consistency::Stale)));
    let offsets = offsets_of_each(asked).await;

    let mut position = Position::default();
    for (partition, offsets) in partitions.iter().zip(offsets.map_err(|error| of_topic(topic, &error))?) {
        match offsets {
            Ok(Range { end, .. }) => position.start_at(*partition, end),
            Err(_) => position.start_since(*partition, now),
        }
    }
    Ok(position)
}

/// The problem for an error of reading a topic, which may not exist.
pub fn of_topic(topic: &str, error: &LogError) -> Problem {
    match error {
        LogError::UnknownTopic(_) => Problem::unknown("topic", topic),
        other => Problem::of_read(other, topic),
    }
}

/// Tells a client that has expected the offset `next` that the partition begins later.
fn trimmed_event(partition: u32, next: u64, start: u64) -> Option<Event> {
    let data = || json!({ "partition": partition, "start": start, "missed": start - next }).to_string();
    (next < start).then(|| Event::default().event("trimmed").data(data()))
}

fn event(decoder: &Decoder, partition: u32, record: &Record, id: &str) -> Event {
    // Serializing cannot fail: the fields are texts, numbers and JSON.
    let json = serde_json::to_string(&RecordJson::new(decoder, partition, record)).unwrap_or_default();
    Event::default().id(id).data(json)
}
