//! HTTP routes for dead letters: inputs that a service could not process. Operators retry (`redrive`) or discard them; either
//! one *settles* the dead letter. Until then, later events and timers with the same key are blocked (`parked`).
//!
//! The id of a dead letter contains its partition: `billing-2-17` is number 17 of `billing/2`.
use super::{Reason, hidden_text, partitions_of, required_reason};
use crate::{
    api::{
        http::{
            Call, Command, Json, Paging, Path, Problem, ProblemKind, Query, Routes, ServicePartition, get, post, time,
        },
        streams::RecordJson,
    },
    engine::calls::derived_id,
    security::access::Right,
    service::{Content, DeadLetterKind},
};
use axum::{
    http::{HeaderName, StatusCode, header},
    response::{IntoResponse, Response},
};
use corduroy_log::Timestamp;
use corduroy_proto::runtime::{self as pb, command_call, query_call};
use futures::future;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Header with the number of dead letters on all pages.
const COUNT: HeaderName = HeaderName::from_static("corduroy-count");

pub(super) fn routes() -> Routes {
    const OF_CHANGES: &[&str] = &["unknown-dead-letter", "dead-letter-settled"];
    let list = get(list)
        .summary("List dead letters")
        .query::<Paging>()
        .query::<Filter>()
        .json::<Vec<DeadLetter>>(StatusCode::OK, "one page of the list; Corduroy-Count has the total");
    let show = get(show)
        .summary("Get a dead letter with its input")
        .json::<DeadLetterDetail>(StatusCode::OK, "the dead letter")
        .refuses(&["unknown-dead-letter"]);
    let redrive_all = post(redrive_all)
        .summary("Retry all dead letters that match a filter")
        .optional_body::<RedriveFilter>()
        .example(r#"{"service":"billing","reason":"exhausted"}"#)
        .json::<RedriveResult>(StatusCode::ACCEPTED, "retried");
    let redrive = post(redrive)
        .summary("Retry a dead letter")
        .json::<RedriveResult>(StatusCode::ACCEPTED, "retried; if it failed again it is still in the list")
        .refuses(OF_CHANGES);
    let discard = post(discard)
        .summary("Discard a dead letter and continue with the events behind it")
        .optional_body::<Reason>()
        .example(r#"{"reason":"a duplicate"}"#)
        .json::<Discarded>(StatusCode::OK, "discarded")
        .refuses(OF_CHANGES)
        .refuses(&["rule-violated"]);

    Routes::new()
        .route("/_corduroy/dead-letters", list)
        .route("/_corduroy/dead-letters/redrive", redrive_all)
        .route("/_corduroy/dead-letters/{id}", show)
        .route("/_corduroy/dead-letters/{id}/redrive", redrive)
        .route("/_corduroy/dead-letters/{id}/discard", discard)
        .needs(Right::Operate)
}

/// A dead letter. Times are microseconds since 1970.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct DeadLetter {
    id: String,
    service: String,
    partition: u32,
    /// Later inputs with the same key are blocked.
    key: String,
    reason: String,
    error: String,
    /// The event that was not processed. `None`: it was a command or a timer.
    source: Option<Source>,
    /// Number of attempts, including retries by `redrive`.
    tries: u32,
    redriven: u32,
    /// Number of inputs that wait for its key. Only the oldest dead letter of a key counts them.
    blocked: u32,
    #[serde(serialize_with = "time::serialize")]
    #[schemars(with = "String")]
    first_at: u64,
    #[serde(serialize_with = "time::serialize")]
    #[schemars(with = "String")]
    last_at: u64,
    /// Time of the next automatic retry (`dead_letters.auto_redrive`). 0: there is none.
    #[serde(serialize_with = "time::serialize_some")]
    #[schemars(with = "Option<String>")]
    again_at: u64,
    /// Its number within the partition.
    #[serde(skip)]
    number: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Source {
    topic: String,
    partition: u32,
    offset: u64,
    #[serde(serialize_with = "time::serialize")]
    #[schemars(with = "String")]
    at: u64,
}

/// A dead letter with its input.
#[derive(Debug, Serialize, JsonSchema)]
struct DeadLetterDetail<'r> {
    #[serde(flatten)]
    letter: DeadLetter,
    input: Input,
    /// The record of the source, unchanged, if it could not be turned into commands.
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<RecordJson<'r>>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Input {
    /// `event` or `state` if it was skipped or could not be decoded, otherwise `effect` or `command`.
    kind: &'static str,
    name: String,
    data: Value,
}

impl DeadLetter {
    fn of(at: &ServicePartition<'_>, letter: &pb::DeadLetter, uncounted: &mut BTreeMap<&str, usize>) -> Self {
        let input = letter.input.clone().unwrap_or_default();
        let source = input.source.map(|source| Source {
            topic: source.topic,
            partition: source.partition,
            offset: source.offset,
            at: source.time,
        });
        let blocked = if input.effect.is_none() { uncounted.remove(input.key.as_str()) } else { None };

        DeadLetter {
            id: id_of(at, letter.id),
            service: at.service.to_owned(),
            partition: at.partition,
            blocked: u32::try_from(blocked.unwrap_or(0)).unwrap_or(u32::MAX),
            key: input.key,
            reason: letter.reason.clone(),
            error: letter.error.clone(),
            source,
            tries: input.tries.saturating_add(letter.redriven).saturating_add(1),
            redriven: letter.redriven,
            first_at: letter.first,
            last_at: letter.last,
            again_at: letter.again,
            number: letter.id,
        }
    }

    /// Removes the key and the error, unless the sender may read the service.
    fn visible_to(self, call: &Call) -> Self {
        match hidden_text(call, &self.service) {
            Some(hidden) => DeadLetter { key: hidden.clone(), error: hidden, ..self },
            None => self,
        }
    }

    /// Decodes the input of the dead letter: the event if it was not turned into a command, otherwise the command.
    fn decode(&self, call: &Call, input: &pb::Input) -> Content {
        let topic = self.source.as_ref().map_or("", |source| source.topic.as_str());
        if let Some(effect) = &input.effect {
            return Content::of_effect(&effect.name, &input.command);
        }
        match &input.event {
            Some(state) if is_state(input) => call.services().decoder(topic).state(&state.value),
            Some(event) => call.services().decoder(topic).event(&event.value),
            None => call.services().decoder(&self.service).command(&input.command),
        }
    }

    fn service_partition(&self) -> ServicePartition<'_> {
        ServicePartition { service: &self.service, partition: self.partition }
    }
}

pub(crate) fn id_of(at: &ServicePartition<'_>, letter: u64) -> String {
    format!("{}-{}-{letter}", at.service, at.partition)
}

/// The parts of the id of a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LetterId<'i> {
    at: ServicePartition<'i>,
    /// The number of the dead letter within its partition.
    number: u64,
}

fn parse_id(id: &str) -> Option<LetterId<'_>> {
    let mut parts = id.rsplitn(3, '-');
    let number = parts.next()?.parse().ok()?;
    let partition = parts.next()?.parse().ok()?;
    Some(LetterId { at: ServicePartition { service: parts.next()?, partition }, number })
}

/// Parses an id, and checks that its partition exists.
fn locate<'i>(call: &Call, id: &'i str) -> Result<LetterId<'i>, Problem> {
    call.audit_object(id);
    let parsed = parse_id(id).ok_or_else(|| unknown(id))?;
    if call.service_partitions(Some(parsed.at.service)).contains(&parsed.at) { Ok(parsed) } else { Err(unknown(id)) }
}

fn unknown(id: &str) -> Problem {
    Problem::new(ProblemKind::UNKNOWN_DEAD_LETTER, format!("dead letter {id} does not exist")).with("id", id)
}

/// Selects dead letters. Fields that are `None` match all.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
struct Filter {
    /// Only those of this service.
    service: Option<String>,
    /// `refused`, `invalid`, `fault`, `exhausted`, `expired`, `undeliverable`, `cancelled`, `skipped` or `stuck`.
    reason: Option<String>,
    /// Only those with this event key.
    key: Option<String>,
}

/// Selects the dead letters to retry. Fields that are missing match all, so an unknown one is refused.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RedriveFilter {
    /// Only those of this service.
    service: Option<String>,
    /// Only those with this reason, as in the list. Default: all except `cancelled`.
    reason: Option<String>,
    /// Only those with this event key.
    key: Option<String>,
}

impl Filter {
    fn check_reason(&self) -> Result<(), Problem> {
        let known = DeadLetterKind::ALL.map(DeadLetterKind::name);
        match self.reason.as_deref().filter(|reason| !known.contains(reason)) {
            Some(unknown) => {
                Err(Problem::malformed("reason", format!("{unknown:?} is not one of {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }

    fn matches(&self, letter: &DeadLetter) -> bool {
        let is = |wanted: &Option<String>, what: &str| wanted.as_ref().is_none_or(|wanted| wanted == what);
        is(&self.reason, &letter.reason) && is(&self.key, &letter.key)
    }

    /// Whether a redrive includes the matches with this reason. A cancelled effect, such as a refund, must not run by accident.
    fn redrives(&self, reason: &str) -> bool {
        self.reason.is_some() || reason != DeadLetterKind::Cancelled.name()
    }
}

/// All dead letters that match a filter, sorted by service, partition and number.
async fn find_all(call: &Call, filter: &Filter) -> Result<Vec<DeadLetter>, Problem> {
    filter.check_reason()?;
    let partitions = partitions_of(call, filter.service.as_deref())?;
    let answers = partitions.iter().map(|at| call.query(*at, query_call::What::Letters(true)));
    let answers = future::try_join_all(answers).await?;

    let mut found = Vec::new();
    for (at, answer) in partitions.iter().zip(&answers) {
        let mut blocked = count_blocked(answer);
        let letters = answer.letters.iter().map(|letter| DeadLetter::of(at, letter, &mut blocked).visible_to(call));
        found.extend(letters.filter(|letter| filter.matches(letter)));
    }
    Ok(found)
}

/// Number of blocked inputs by key.
fn count_blocked(answer: &pb::QueryAnswer) -> BTreeMap<&str, usize> {
    answer.parked.iter().map(|parked| (parked.key.as_str(), parked.inputs.len())).collect()
}

async fn list(call: Call, Query(filter): Query<Filter>, paging: Paging) -> Result<impl IntoResponse, Problem> {
    // The dead letter after which the page starts may not exist any more.
    let after = match paging.after() {
        "" => None,
        after => Some(parse_id(after).ok_or_else(|| Problem::malformed("after", "expected the id of a dead letter"))?),
    };
    let after = after.map(|LetterId { at, number }| (at.service, at.partition, number));

    let mut letters = find_all(&call, &filter).await?;
    let count = letters.len();
    letters.retain(|letter| Some((letter.service.as_str(), letter.partition, letter.number)) > after);

    let limit = paging.limit() as usize;
    let next = (letters.len() > limit).then(|| letters[limit - 1].id.clone());
    letters.truncate(limit);
    Ok(([(COUNT, count)], paging.respond(letters, next)))
}

async fn show(call: Call, Path(id): Path<String>) -> Result<Response, Problem> {
    let LetterId { at, number } = locate(&call, &id)?;
    let answer = call.query(at, query_call::What::Letter(number)).await?;
    let found = answer.letters.first().ok_or_else(|| unknown(&id))?;
    let letter = DeadLetter::of(&at, found, &mut count_blocked(&answer)).visible_to(&call);

    let input = found.input.clone().unwrap_or_default();
    let kind = if is_state(&input) {
        "state"
    } else if input.event.is_some() {
        "event"
    } else if input.effect.is_some() {
        "effect"
    } else {
        "command"
    };
    let message = letter.decode(&call, &input);

    // An event or a state that was not turned into a command is data of its source.
    let source = input.source.unwrap_or_default();
    let of_source = hidden_text(&call, &source.topic).filter(|_| input.event.is_some());
    if let Some(hidden) = hidden_text(&call, at.service).or(of_source) {
        let input = Input { kind, name: message.name, data: hidden.into() };
        return Ok(Json(DeadLetterDetail { letter, record: None, input }).into_response());
    }

    let record =
        input.event.filter(|_| !source.is_state).map(|record| record.at(source.offset, Timestamp(source.time)));
    let decoder = call.services().decoder(&source.topic);
    let record = record.as_ref().map(|record| RecordJson::new(&decoder, source.partition, record));

    let input = Input { kind, name: message.name, data: message.data };
    Ok(Json(DeadLetterDetail { letter, record, input }).into_response())
}

/// Whether an input is the state of an aggregate of a source, which was not turned into commands.
fn is_state(input: &pb::Input) -> bool {
    input.event.is_some() && input.source.as_ref().is_some_and(|source| source.is_state)
}

/// Retries a dead letter. If that fails, it stays a dead letter, with one more attempt.
async fn redrive(call: Call, Path(id): Path<String>) -> Result<Response, Problem> {
    let LetterId { at, number: letter } = locate(&call, &id)?;
    let found = call.query(at, query_call::What::Letter(letter)).await?;

    let mut result = RedriveResult::default();
    result.retry(&call, at, letter, found.letters.first().map_or("", |letter| &letter.reason)).await?;
    Ok(result.finish(&call, format!("/_corduroy/dead-letters/{}", id_of(&at, letter))))
}

/// Retries or discards a dead letter.
async fn settle(call: &Call, at: ServicePartition<'_>, letter: u64, what: command_call::What) -> Result<(), Problem> {
    let id = derived_id(call.command_id("dead-letters"), &id_of(&at, letter));
    call.send(Command { id, at, key: "", what, user: None }).await.map(drop)
}

/// Result of retrying dead letters.
#[derive(Debug, Default, Serialize, JsonSchema)]
struct RedriveResult {
    /// Number of inputs that were processed.
    redriven: u64,
    /// Number of effects and webhook calls that were queued again. One that fails becomes a new dead letter.
    queued: u64,
    /// Number of retries that failed. These stay dead letters.
    failed: u64,
}

impl RedriveResult {
    /// Retries a dead letter that has this reason, and counts the result.
    async fn retry(&mut self, call: &Call, at: ServicePartition<'_>, letter: u64, reason: &str) -> Result<(), Problem> {
        match settle(call, at, letter, command_call::What::Redrive(letter)).await {
            // Webhooks also queue their `expired` calls.
            Ok(_) if matches!(reason, "undeliverable" | "cancelled") || at.service == "webhook" => self.queued += 1,
            Ok(_) => self.redriven += 1,
            Err(problem) if problem.is(ProblemKind::FAULT) => self.failed += 1,
            Err(problem) => return Err(problem),
        }
        Ok(())
    }

    /// Tells the audit log the result, and creates the response. `location` shows what is left.
    fn finish(self, call: &Call, location: String) -> Response {
        call.audit_object(&format!("({} redriven, {} queued)", self.redriven, self.queued));
        if self.failed > 0 {
            call.audit_failure(&format!("{} failed again", self.failed));
        }
        (StatusCode::ACCEPTED, [(header::LOCATION, location)], Json(self)).into_response()
    }
}

/// Retries all dead letters that match a filter, one after the other.
async fn redrive_all(call: Call, body: Option<Json<RedriveFilter>>) -> Result<Response, Problem> {
    let Json(RedriveFilter { service, reason, key }) = body.unwrap_or_default();
    let filter = Filter { service, reason, key };
    [&filter.service, &filter.reason, &filter.key].into_iter().flatten().for_each(|text| call.audit_object(text));

    let mut letters = find_all(&call, &filter).await?;
    letters.retain(|letter| filter.redrives(&letter.reason));

    let mut result = RedriveResult::default();
    for letter in letters {
        match result.retry(&call, letter.service_partition(), letter.number, &letter.reason).await {
            // Another request has retried or discarded it in the meantime.
            Err(problem) if problem.is(ProblemKind::DEAD_LETTER_SETTLED) => {}
            other => other?,
        }
    }
    Ok(result.finish(&call, "/_corduroy/dead-letters".into()))
}

#[derive(Serialize, JsonSchema)]
struct Discarded {
    id: String,
    state: &'static str,
    reason: String,
}

/// Discards a dead letter. The reason is kept in the log.
async fn discard(
    call: Call,
    Path(id): Path<String>,
    request: Option<Json<Reason>>,
) -> Result<Json<Discarded>, Problem> {
    let reason = required_reason(request)?;
    call.audit_object(&format!("({reason})"));
    let LetterId { at, number: letter } = locate(&call, &id)?;
    settle(&call, at, letter, command_call::What::Discard(pb::DiscardCall { letter, reason: reason.clone() })).await?;
    Ok(Json(Discarded { id, state: "discarded", reason }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redrive_of_many_includes_cancelled_effects_only_on_request() {
        let of_service = Filter { service: Some("billing".into()), ..Filter::default() };
        assert!(of_service.redrives("undeliverable") && !of_service.redrives("cancelled"));
        assert!(Filter { reason: Some("cancelled".into()), ..of_service }.redrives("cancelled"));
    }

    #[test]
    fn id_contains_service_partition_and_number() {
        for (id, service, partition, letter) in
            [("billing-2-17", "billing", 2, 17), ("my-points-0-1", "my-points", 0, 1)]
        {
            let at = ServicePartition { service, partition };
            assert_eq!(parse_id(id), Some(LetterId { at, number: letter }));
            assert_eq!(id_of(&at, letter), id);
        }
        for none in ["", "17", "2-17", "billing-2-", "billing-x-1", "billing-2-1x"] {
            assert_eq!(parse_id(none), None, "{none}");
        }
    }
}
