//! Dead letters: inputs that a service could not process. Operators retry (`redrive`) or discard them.
//!
//! The id of a dead letter contains its partition: `billing-2-17` is number 17 of `billing/2`.
use super::partitions_of;
use crate::{
    client::CommandError,
    http::{Answer, Call, HttpCall, Page, Problem, ServicePartition, idempotency, pages, time},
    service::Content,
    streams::RecordJson,
};
use axum::http::HeaderName;
use corduroy_log::Timestamp;
use corduroy_proto::runtime::{self as pb, query_call};
use futures::future;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Header with the number of dead letters on all pages.
const COUNT: HeaderName = HeaderName::from_static("corduroy-count");

/// A dead letter. Times are microseconds since 1970.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeadLetter {
    pub id: String,
    pub service: String,
    pub partition: u32,
    /// Later inputs with the same key are blocked.
    pub key: String,
    pub reason: String,
    pub error: String,
    /// The event that was not processed. `None`: it was a command or a timer.
    pub source: Option<Source>,
    /// Number of attempts, including retries by `redrive`.
    pub tries: u32,
    pub redriven: u32,
    /// Number of inputs that wait for its key. Only the oldest dead letter of a key counts them.
    pub blocked: u32,
    #[serde(serialize_with = "time::serialize")]
    #[schemars(with = "String")]
    pub first_at: u64,
    #[serde(serialize_with = "time::serialize")]
    #[schemars(with = "String")]
    pub last_at: u64,
    /// Time of the next automatic retry (`dead_letters.auto_redrive`). 0: there is none.
    #[serde(serialize_with = "time::serialize_some")]
    #[schemars(with = "Option<String>")]
    pub again_at: u64,
    /// Its number within the partition.
    #[serde(skip)]
    number: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Source {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    #[serde(serialize_with = "time::serialize")]
    #[schemars(with = "String")]
    at: u64,
}

/// A dead letter with its input.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DeadLetterDetail<'r> {
    #[serde(flatten)]
    letter: DeadLetter,
    input: Input,
    /// The record of the source, unchanged, if it could not be turned into commands.
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<RecordJson<'r>>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Input {
    /// `event` if it could not be decoded, otherwise `effect` or `command`.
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

    /// Decodes its input: the event if it was not turned into a command, otherwise the command.
    pub(crate) fn decode(&self, call: &Call, input: &pb::Input) -> Content {
        let topic = self.source.as_ref().map_or("", |source| source.topic.as_str());
        if let Some(effect) = &input.effect {
            return Content::of_effect(&effect.name, &input.command);
        }
        match &input.event {
            Some(event) => call.services().decoder(topic).event(&event.value),
            None => call.services().decoder(&self.service).command(&input.command),
        }
    }

    fn place(&self) -> ServicePartition<'_> {
        ServicePartition { service: &self.service, partition: self.partition }
    }
}

pub(crate) fn id_of(at: &ServicePartition<'_>, letter: u64) -> String {
    format!("{}-{}-{letter}", at.service, at.partition)
}

/// The partition and the number in an id.
fn parse_id(id: &str) -> Option<(ServicePartition<'_>, u64)> {
    let mut parts = id.rsplitn(3, '-');
    let letter = parts.next()?.parse().ok()?;
    let partition = parts.next()?.parse().ok()?;
    Some((ServicePartition { service: parts.next()?, partition }, letter))
}

/// The partition and the number in an id, if the partition exists.
fn locate<'i>(call: &Call, id: &'i str) -> Result<(ServicePartition<'i>, u64), Problem> {
    call.audit_object(id);
    let (at, letter) = parse_id(id).ok_or_else(|| unknown(id))?;
    if call.service_partitions(Some(at.service)).contains(&at) { Ok((at, letter)) } else { Err(unknown(id)) }
}

fn unknown(id: &str) -> Problem {
    Problem::new("unknown-dead-letter", format!("dead letter {id} does not exist")).with("id", id)
}

/// Selects dead letters. Fields that are `None` match all.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Filter {
    pub service: Option<String>,
    pub reason: Option<String>,
    pub key: Option<String>,
}

impl Filter {
    fn of_query(request: &HttpCall) -> Self {
        let text = |name| request.query(name).map(str::to_owned);
        Filter { service: text("service"), reason: text("reason"), key: text("key") }
    }

    fn matches(&self, letter: &DeadLetter) -> bool {
        let is = |wanted: &Option<String>, what: &str| wanted.as_ref().is_none_or(|wanted| wanted == what);
        is(&self.reason, &letter.reason) && is(&self.key, &letter.key)
    }
}

/// All dead letters that match a filter, sorted by service, partition and number.
async fn find_all(call: &Call, filter: &Filter) -> Result<Vec<DeadLetter>, Problem> {
    let places = partitions_of(call, filter.service.as_deref())?;
    let answers = places.iter().map(|at| call.query_partition(at, query_call::What::Letters(true)));
    let answers = future::try_join_all(answers).await?;
    let mut found = Vec::new();
    for (at, answer) in places.iter().zip(&answers) {
        let mut blocked = count_blocked(answer);
        let letters = answer.letters.iter().map(|letter| DeadLetter::of(at, letter, &mut blocked));
        found.extend(letters.filter(|letter| filter.matches(letter)));
    }
    Ok(found)
}

/// Number of blocked inputs by key.
fn count_blocked(answer: &pb::QueryAnswer) -> BTreeMap<&str, usize> {
    answer.parked.iter().map(|parked| (parked.key.as_str(), parked.inputs.len())).collect()
}

/// One page of the list.
pub(crate) struct DeadLetterPage {
    pub letters: Vec<DeadLetter>,
    /// The id after which the next page starts. `None`: this is the last page.
    pub more: Option<String>,
    /// Number of dead letters on all pages.
    pub count: usize,
}

pub(crate) async fn page_of(call: &Call, filter: &Filter, page: &Page) -> Result<DeadLetterPage, Problem> {
    // The dead letter after which the page starts may not exist any more.
    let behind = match page.after() {
        "" => None,
        after => Some(parse_id(after).ok_or_else(|| Problem::malformed("after", "expected the id of a dead letter"))?),
    };
    let behind = behind.map(|(at, number)| (at.service, at.partition, number));
    let mut letters = find_all(call, filter).await?;
    let count = letters.len();
    letters.retain(|letter| Some((letter.service.as_str(), letter.partition, letter.number)) > behind);
    let is_last = letters.len() <= page.limit();
    letters.truncate(page.limit());
    let more = letters.last().filter(|_| !is_last).map(|last| last.id.clone());
    Ok(DeadLetterPage { letters, more, count })
}

pub(crate) async fn all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let filter = Filter::of_query(&request);
    let page = Page::of(&request)?;
    let DeadLetterPage { letters, more, count } = page_of(&request.call, &filter, &page).await?;
    Ok(pages::answer(&request, &(letters, more)).header(COUNT, &count.to_string()))
}

/// The dead letter with an id, and its input.
pub(crate) async fn find(call: &Call, id: &str) -> Result<(DeadLetter, pb::Input), Problem> {
    let (at, letter) = locate(call, id)?;
    let answer = call.query_partition(&at, query_call::What::Letter(letter)).await?;
    let found = answer.letters.first().ok_or_else(|| unknown(id))?;
    Ok((DeadLetter::of(&at, found, &mut count_blocked(&answer)), found.input.clone().unwrap_or_default()))
}

pub(crate) async fn one(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (letter, input) = find(&request.call, request.param("id")).await?;
    let kind = if input.event.is_some() {
        "event"
    } else if input.effect.is_some() {
        "effect"
    } else {
        "command"
    };
    let message = letter.decode(&request.call, &input);
    let source = input.source.unwrap_or_default();
    let record = input.event.map(|record| record.at(source.offset, Timestamp(source.time)));
    let decoder = request.call.services().decoder(&source.topic);
    let record = record.as_ref().map(|record| RecordJson::new(&decoder, source.partition, record));
    Ok(Answer::json(&DeadLetterDetail {
        letter,
        record,
        input: Input { kind, name: message.name, data: message.data },
    }))
}

pub(crate) async fn redrive(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let id = request.param("id");
    Ok(Answer::json(&retry(&request.call, id).await?).accepted_at(&format!("/_corduroy/dead-letters/{id}")))
}

/// Retries a dead letter. If that fails, it stays a dead letter, with one more attempt.
pub(crate) async fn retry(call: &Call, id: &str) -> Result<RedriveResult, Problem> {
    let (at, letter) = locate(call, id)?;
    let found = call.query_partition(&at, query_call::What::Letter(letter)).await?;
    let mut result = RedriveResult::default();
    result.retry(call, &at, letter, found.letters.first().map_or("", |letter| &letter.reason)).await?;
    Ok(result.audited(call))
}

/// Result of retrying dead letters.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct RedriveResult {
    /// Number of inputs that were processed.
    pub redriven: u64,
    /// Number of effects and webhook calls that were queued again. One that fails becomes a new dead letter.
    pub queued: u64,
    /// Number of retries that failed. These stay dead letters.
    pub failed: u64,
}

impl RedriveResult {
    /// Retries a dead letter that has this reason, and counts the result.
    async fn retry(
        &mut self,
        call: &Call,
        at: &ServicePartition<'_>,
        letter: u64,
        reason: &str,
    ) -> Result<(), Problem> {
        let id = idempotency::derived(call.command_id("dead-letters"), &id_of(at, letter));
        match call.redrive(id, at, letter).await {
            // Webhooks also queue their `expired` calls.
            Ok(_) if reason == "undeliverable" || at.service == "webhook" => self.queued += 1,
            Ok(_) => self.redriven += 1,
            Err(CommandError::Refused(refusal)) if refusal.value.name() == "fault" => self.failed += 1,
            Err(error) => return Err(Problem::of_command(&error, &at.to_string())),
        }
        Ok(())
    }

    fn audited(self, call: &Call) -> Self {
        call.audit_object(&format!("({} redriven, {} queued)", self.redriven, self.queued));
        if self.failed > 0 {
            call.audit_failure(&format!("{} failed again", self.failed));
        }
        self
    }
}

/// Retries all dead letters that match a filter, one after the other.
pub(crate) async fn retry_all(call: &Call, filter: &Filter) -> Result<RedriveResult, Problem> {
    [&filter.service, &filter.reason, &filter.key].into_iter().flatten().for_each(|text| call.audit_object(text));
    let mut result = RedriveResult::default();
    for letter in find_all(call, filter).await? {
        match result.retry(call, &letter.place(), letter.number, &letter.reason).await {
            // Another request has retried or discarded it in the meantime.
            Err(problem) if problem.is("dead-letter-settled") => {}
            other => other?,
        }
    }
    Ok(result.audited(call))
}

pub(crate) async fn redrive_all(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let outcome = retry_all(&request.call, &request.json_or_default()?).await?;
    Ok(Answer::json(&outcome).accepted_at("/_corduroy/dead-letters"))
}

/// Body of a request to discard a dead letter.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Discard {
    reason: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Discarded<'a> {
    id: &'a str,
    state: &'static str,
    reason: &'a str,
}

pub(crate) async fn discard(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let (id, Discard { reason }) = (request.param("id"), request.json_or_default()?);
    discard_letter(&request.call, id, reason.trim()).await?;
    Ok(Answer::json(&Discarded { id, state: "discarded", reason: reason.trim() }))
}

/// Discards a dead letter. The reason is kept in the log.
pub(crate) async fn discard_letter(call: &Call, id: &str, reason: &str) -> Result<(), Problem> {
    if reason.trim().is_empty() {
        return Err(Problem::rule("reason", "expected a reason"));
    }
    let (at, letter) = locate(call, id)?;
    let command = idempotency::derived(call.command_id("dead-letters"), &id_of(&at, letter));
    let discarded = call.discard(command, &at, letter, reason.trim()).await;
    discarded.map(drop).map_err(|error| Problem::of_command(&error, &at.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_contains_service_partition_and_number() {
        for (id, service, partition, letter) in
            [("billing-2-17", "billing", 2, 17), ("my-points-0-1", "my-points", 0, 1)]
        {
            let at = ServicePartition { service, partition };
            assert_eq!(parse_id(id), Some((at, letter)));
            assert_eq!(id_of(&at, letter), id);
        }
        for none in ["", "17", "2-17", "billing-2-", "billing-x-1", "billing-2-1x"] {
            assert_eq!(parse_id(none), None, "{none}");
        }
    }
}
