//! `/_corduroy/why/{key}`: shows the story of an aggregate key, an idempotency key or a trace as JSON. The story consists of the
//! steps in all services that concern the key, with their causes and consequences. A step is one input that a service has
//! processed, with its results. `monitoring/story` does the search.
use super::{dead_letters::id_of, inspect::cause_text};
use crate::{
    api::http::{Call, Json, Path, Problem, Query, Routes, ServicePartition, get, time},
    engine::calls::Services,
    monitoring::story::{self, Question, Step},
    security::access::Right,
    service::Decoder,
};
use axum::http::StatusCode;
use corduroy_proto::runtime::{self as pb, answer::Outcome, step::Cause};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// A search reads whole logs, so a node runs only a few at once.
static SEARCHES: Semaphore = Semaphore::const_new(2);
/// Maximum number of events that are listed for one step.
const MAX_EVENTS: usize = 20;

pub(super) fn routes() -> Routes {
    // The handler checks the rights to the services that it searches.
    let story = get(story)
        .signed_in()
        .summary("List the steps of a key, an idempotency key or a trace in all services")
        .query::<StoryQuery>()
        .json::<StoryJson>(StatusCode::OK, "the steps, each after its cause")
        .refuses(&["rule-violated"]);
    Routes::new().route("/_corduroy/why/{key}", story)
}

#[derive(Deserialize, JsonSchema)]
struct StoryQuery {
    /// Search only from this time on. Default: all that is kept.
    since: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoryJson {
    /// Each after the step that has caused it. Empty: nothing has this key.
    pub steps: Vec<StepJson>,
    /// Why steps may be missing, one sentence each.
    pub gaps: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StepJson {
    /// Number of steps that have led to it. Its cause is the last step before it with a lower depth.
    pub depth: usize,
    pub at: String,
    /// Since the last step with depth 0. Each partition has its own log time, so it can be a little below 0.
    pub after_seconds: f64,
    pub service: String,
    pub partition: u32,
    pub term: u64,
    /// Null: the step has changed nothing, so the log does not have it.
    pub key: Option<String>,
    pub cause: String,
    /// Its cause is an event of a source, and not a command, a timer or the result of an effect.
    pub from_source: bool,
    /// Its first 20 events.
    pub events: Vec<EventJson>,
    /// Its other results: refusals, timers, effects and dead letters.
    pub results: Vec<String>,
    /// It has made a dead letter, or an attempt has failed.
    pub failed: bool,
    pub trace_id: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct EventJson {
    pub offset: u64,
    /// Empty: this node cannot decode it.
    pub event: String,
}

async fn story(
    call: Call,
    Path(asked): Path<String>,
    Query(query): Query<StoryQuery>,
) -> Result<Json<StoryJson>, Problem> {
    let since = query.since.map_or(Ok(0), |text| time::parse("since", &text))?;
    call.log()?;
    let all = call.services().started();
    let (services, hidden): (Vec<String>, Vec<String>) =
        all.iter().cloned().partition(|name| call.principal().may(Right::Read(name)));

    let named = asked.split_once('/').filter(|(service, _)| all.iter().any(|name| name == service));
    let service = named.map(|(service, _)| service);
    if let Some(service) = service.or(hidden.first().filter(|_| services.is_empty()).map(String::as_str)) {
        call.principal().require(Right::Read(service))?;
    }

    let mut key = named.map_or(asked.as_str(), |(_, key)| key).to_owned();
    for (name, lookup) in &call.state().key_lookups {
        if service.is_none_or(|service| service == *name) && services.iter().any(|readable| readable == name) {
            key = lookup(call.clone(), key.clone()).await.unwrap_or(key);
        }
    }

    let consistency = call.consistency_without_session();
    let question = Question { key, service: service.map(str::to_owned), since, services, consistency };
    let _slot = call.entrance().share().search_slot().await;
    let permit = SEARCHES.acquire().await;
    let mut story = Box::pin(story::find(call.services(), &question)).await;
    if story.steps.is_empty() && story.gaps.is_empty() && service.is_some() {
        // An idempotency key may begin with the name of a service, too.
        let question = Question { key: asked.clone(), service: None, ..question };
        story = Box::pin(story::find(call.services(), &question)).await;
    }
    drop(permit);

    let mut gaps: Vec<String> =
        story.gaps.iter().map(|(partition, why)| format!("{partition} cannot be read: {why}")).collect();
    gaps.extend((story.earlier > 0).then(|| format!("{} earlier steps with this key are left out", story.earlier)));
    gaps.extend(story.is_cut.then(|| format!("the story is cut after {} steps", story.steps.len())));
    gaps.extend((!hidden.is_empty()).then(|| "there are services that you may not read".to_owned()));

    let mut began = 0;
    let mut steps = Vec::new();
    for (depth, step) in &story.steps {
        began = if *depth == 0 { step.time } else { began };
        steps.push(StepJson::new(call.services(), step, *depth, began));
    }
    Ok(Json(StoryJson { steps, gaps }))
}

impl StepJson {
    fn new(services: &Services, step: &Step, depth: usize, began: u64) -> Self {
        let at = ServicePartition { service: &step.service, partition: step.partition };
        let decoder = services.decoder(&step.service);
        StepJson {
            depth,
            at: time::show(step.time),
            after_seconds: (step.time as f64 - began as f64) / 1e6,
            service: step.service.to_string(),
            partition: step.partition,
            term: step.term,
            key: step.keys().next().map(|key| String::from_utf8_lossy(key).into_owned()),
            cause: step.content.cause.as_ref().map(|cause| cause_text(&at, cause)).unwrap_or_default(),
            from_source: matches!(step.content.cause, Some(Cause::Source(_))),
            events: step.events.iter().take(MAX_EVENTS).map(|record| EventJson::new(&decoder, record)).collect(),
            results: results(&at, step),
            failed: step.letters().next().is_some() || step.content.timers.iter().any(|timer| timer.tries > 0),
            trace_id: step.trace().map(|trace| format!("{:032x}", trace.trace_id)),
        }
    }
}

impl EventJson {
    fn new(decoder: &Decoder, record: &corduroy_log::Record) -> Self {
        let content = decoder.event(&record.value);
        // An event of another program's service has no name here, but its JSON may still name the variant.
        let variant = || content.data.as_object().filter(|members| members.len() == 1)?.keys().next().cloned();
        let name = Some(content.name.clone()).filter(|name| !name.is_empty()).or_else(variant);
        EventJson { offset: record.offset, event: name.unwrap_or_default() }
    }
}

/// Describes the results of a step other than its listed events.
fn results(at: &ServicePartition<'_>, step: &Step) -> Vec<String> {
    let pb::Step { answers, timers, cancelled, parks, cause, .. } = &step.content;
    let more = step.events.len().saturating_sub(MAX_EVENTS);
    let mut results = Vec::from_iter((more > 0).then(|| format!("{more} more events")));

    for timer in timers.iter().take(MAX_EVENTS) {
        let id = id_of(at, timer.id);
        let due = time::show(timer.due);
        results.push(match &timer.effect {
            Some(effect) if timer.tries > 0 => {
                format!("attempt {} of {} failed; retries at {due} ({id})", timer.tries, effect.name)
            }
            Some(effect) => format!("starts effect {} ({id})", effect.name),
            None if timer.tries > 0 => format!("retries at {due} ({id})"),
            None => format!("sets timer {} for {due} ({id})", timer.name),
        });
    }
    if !matches!(cause, Some(Cause::Schedule(_))) {
        results.extend(cancelled.iter().take(MAX_EVENTS).map(|id| format!("cancels timer {}", id_of(at, *id))));
    }

    let letters = step.letters().take(MAX_EVENTS);
    results.extend(letters.map(|letter| format!("dead letter {} ({})", id_of(at, letter.id), letter.reason)));
    results.extend(parks.as_ref().map(|_| "waits behind earlier inputs".to_owned()));

    let is_own = |answer: &pb::Answer| step.command().is_some_and(|command| command.id == answer.id);
    results.extend(answers.iter().take(MAX_EVENTS).filter_map(|answer| match answer.outcome.as_ref()? {
        Outcome::Refusal(refusal) => Some(format!("refuses: {}", refusal.name)),
        Outcome::Reply(_) | Outcome::LargeReply(_) => (!is_own(answer)).then(|| "replies".to_owned()),
    }));
    results
}
