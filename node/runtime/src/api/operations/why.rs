//! `/_corduroy/why/{key}`: shows the outcome and the story of an aggregate key, an idempotency key or a trace as JSON. The story consists of the
//! steps in all services that concern the key, with their causes and consequences. A step is one input that a service has
//! processed, with its results. `monitoring/story` does the search.
use super::{
    dead_letters,
    inspect::cause_text,
    requests::{Payloads, Readable, RequestJson, SEARCHES, content_of, gap_text, name_of, seconds_between},
    timers,
};
use crate::{
    api::http::{Call, Json, Path, Problem, Query, Routes, ServicePartition, get, time},
    monitoring::{
        status::show_seconds,
        story::{self, Outcome, Pending, Question, Request, Step, StoryStep, UnseenCause},
    },
    security::access::Right,
    service::{
        Message,
        state::{stable_cause, stable_id},
    },
};
use axum::http::StatusCode;
use corduroy_log::Record;
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum number of events, or of other results of one kind, that are listed for one step.
const MAX_LISTED: usize = 20;

pub(super) fn routes() -> Routes {
    // The handler checks the rights to the services that it searches.
    let story = get(story)
        .signed_in()
        .summary("Get the outcome and the steps of a key, an idempotency key or a trace in all services")
        .query::<StoryQuery>()
        .json::<StoryJson>(StatusCode::OK, "the outcome, and the steps, each after its cause")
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
    /// The latest request of a client, or else the latest one. Null: nothing has this key.
    pub request: Option<RequestJson>,
    /// Why steps may be missing, one sentence each.
    pub gaps: Vec<String>,
    /// The steps of all requests, the oldest request first. Each is after the step that has caused it.
    pub steps: Vec<StepJson>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StepJson {
    /// The request that begins with this step. Null in its other steps.
    pub request: Option<RequestJson>,
    /// Number of steps above it. Its cause is the last step before it with a lower depth, unless it has `unseenCause`.
    pub depth: usize,
    pub at: String,
    /// Since the first step of its request.
    pub after_seconds: f64,
    pub service: String,
    pub partition: u32,
    pub term: u64,
    /// Null: the step has changed nothing, so the log does not have it.
    pub key: Option<String>,
    pub cause: String,
    /// Its cause is an event of a source, and not a command, a timer or the result of an effect.
    pub from_source: bool,
    /// Why the step that has caused it is not shown.
    pub unseen_cause: Option<String>,
    /// The fields of its command, if a client has sent one and the log has them.
    pub input: Value,
    /// Its first 20 events.
    pub events: Vec<EventJson>,
    /// Its other results: answers, timers, effects and dead letters.
    pub results: Vec<String>,
    /// `failed`: it has made a dead letter. `refused`: it has refused a command. `retry`: an attempt has failed, and another one follows.
    pub trouble: Option<String>,
    /// Its service only follows the request, in several steps that cause nothing else.
    pub routine: bool,
    pub trace_id: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct EventJson {
    pub offset: u64,
    /// Empty: this node cannot decode it.
    pub event: String,
    /// Its fields. Null: the event has more than 16 KiB, or the response has 1 MiB of them.
    pub data: Value,
}

async fn story(
    call: Call,
    Path(asked): Path<String>,
    Query(query): Query<StoryQuery>,
) -> Result<Json<StoryJson>, Problem> {
    let since = query.since.map_or(Ok(0), |text| time::parse("since", &text))?;
    let Readable { services, hidden } = Readable::of(&call)?;

    let named = asked.split_once('/').filter(|(service, _)| services.iter().chain(&hidden).any(|name| name == service));
    let service = named.map(|(service, _)| service);
    if let Some(service) = service {
        call.principal().require(Right::Read(service))?;
    }

    let mut key = named.map_or(asked.as_str(), |(_, key)| key).to_owned();
    for (name, lookup) in &call.state().key_lookups {
        if service.is_none_or(|service| service == *name) && services.iter().any(|readable| readable == name) {
            key = lookup(call.clone(), key.clone()).await.unwrap_or(key);
        }
    }

    let consistency = call.consistency_without_session();
    let question = Question { key, service: service.map(str::to_owned), since, services, hidden, consistency };
    let _slot = call.entrance().share().search_slot().await;
    let permit = SEARCHES.acquire().await;
    let mut story = Box::pin(story::find(call.services(), &question)).await;
    if story.requests.is_empty() && service.is_some() {
        // An idempotency key may begin with the name of a service, too.
        let question = Question { key: asked.clone(), service: None, ..question };
        story = Box::pin(story::find(call.services(), &question)).await;
    }
    drop(permit);

    // The latest request first, in case that not all payloads fit.
    let mut payloads = Payloads::new(call.services());
    let described = Vec::from_iter(story.requests.iter().rev().map(|request| describe(&mut payloads, request)));
    let steps = Vec::from_iter(described.into_iter().rev().flatten());

    let requests = steps.iter().filter_map(|step| step.request.as_ref());
    let request = requests.max_by_key(|request| request.id.is_some()).cloned();
    Ok(Json(StoryJson { request, gaps: story.gaps.iter().map(gap_text).collect(), steps }))
}

fn partition_of(step: &Step) -> ServicePartition<'_> {
    ServicePartition { service: &step.service, partition: step.partition }
}

/// The steps of a request. The first one has its summary.
fn describe(payloads: &mut Payloads<'_>, request: &Request) -> Vec<StepJson> {
    let mut summary = Some(summary(payloads, request));
    let step = |at| StepJson { request: summary.take(), ..StepJson::new(payloads, request, at) };
    (0..request.steps.len()).map(step).collect()
}

fn summary(payloads: &mut Payloads<'_>, request: &Request) -> RequestJson {
    let main = request.main();
    let mut summary = RequestJson {
        outcome: request.outcome.name().into(),
        seconds: request.ended().map(|time| seconds_between(request.began(), time)),
        waits_for: waits_for(request),
        dead_letters: dead_letter_ids(request),
        ..RequestJson::new(payloads, &main.step, request.began(), &main.progress)
    };

    if summary.id.is_none() {
        summary.name = name_without_command(payloads, &request.steps[0]);
    }
    if request.outcome == Outcome::Unknown {
        let reason = main.unseen_cause.map(|unseen| format!("an earlier step {}", unseen_text(unseen)));
        summary.reason = Some(reason.unwrap_or_else(|| "some of its steps cannot be seen".into()));
    }
    summary
}

/// Describes a request by its first step, as the subject of a sentence.
fn name_without_command(payloads: &Payloads<'_>, first: &StoryStep) -> String {
    let input = match &first.step.content.cause {
        Some(Cause::Source(source)) if !source.is_state => {
            format!("record {} of {}/{}", source.offset, source.topic, source.partition)
        }
        _ => cause_of(payloads, &first.step),
    };
    match first.unseen_cause {
        Some(_) => format!("The request that led to {input}"),
        None => format!("The processing of {input}"),
    }
}

/// Describes what has not happened yet. Timers for later and readers that run matter only while the request waits.
fn waits_for(request: &Request) -> Vec<String> {
    let mut texts = Vec::new();
    for StoryStep { step, pending, .. } in &request.steps {
        let at = partition_of(step);
        for pending in pending.iter().filter(|pending| pending.is_unfinished() || request.outcome == Outcome::Waiting) {
            let text = match pending {
                Pending::Timer(timer) => timer_text(&at, timer),
                Pending::Letter { id, reason } => {
                    format!("a redrive or a discard of dead letter {} ({reason})", dead_letters::id_of(&at, *id))
                }
                Pending::Parked => format!("earlier inputs with the same key in {at}"),
                Pending::Reader { service, is_paused: true } => format!("service {service}, which is paused"),
                Pending::Reader { service, .. } => format!("service {service}, which has not read all events of {at}"),
            };
            if !texts.contains(&text) && texts.len() < MAX_LISTED {
                texts.push(text);
            }
        }
    }
    texts
}

fn dead_letter_ids(request: &Request) -> Vec<String> {
    let mut ids = Vec::new();
    for StoryStep { step, pending, .. } in &request.steps {
        for pending in pending {
            if let Pending::Letter { id, .. } = pending {
                ids.push(dead_letters::id_of(&partition_of(step), *id));
            }
        }
    }

    ids.sort();
    ids.dedup();
    ids.truncate(MAX_LISTED);
    ids
}

fn timer_text(at: &ServicePartition<'_>, timer: &pb::Timer) -> String {
    let id = timers::id_of(at, stable_id(timer));
    let due = time::show(timer.due);
    match &timer.effect {
        Some(effect) => format!("attempt {} of effect {}, due at {due} ({id})", timer.tries + 1, effect.name),
        None if timer.name.is_empty() => format!("a retry at {due} ({id})"),
        None => format!("timer {} at {due} ({id})", timer.name),
    }
}

/// Ends a sentence about a step.
fn unseen_text(unseen: UnseenCause) -> &'static str {
    match unseen {
        UnseenCause::Deleted => "is no longer kept",
        UnseenCause::Hidden => "is in a service that you may not read",
        UnseenCause::Unreadable => "cannot be read now",
        UnseenCause::NotShown => "is not shown",
    }
}

/// Describes the input of a step.
fn cause_of(payloads: &Payloads<'_>, step: &Step) -> String {
    match stable_cause(&step.content) {
        Some(Cause::Command(command)) => content_of(&payloads.decoder(step), &command).name,
        Some(cause) => cause_text(&partition_of(step), &cause),
        None => String::new(),
    }
}

impl StepJson {
    fn new(payloads: &mut Payloads<'_>, request: &Request, index: usize) -> Self {
        let found = &request.steps[index];
        let step = &found.step;
        let is_continued = request.steps[index + 1..].iter().any(|later| later.depth == 0);
        let input = step.client_command().map(|command| content_of(&payloads.decoder(step), command).data);

        StepJson {
            request: None,
            depth: found.depth,
            at: time::show(step.time),
            after_seconds: seconds_between(request.began(), step.time),
            service: step.service.to_string(),
            partition: step.partition,
            term: step.term,
            key: step.keys().next().map(|key| String::from_utf8_lossy(key).into_owned()),
            cause: cause_of(payloads, &found.step),
            from_source: matches!(step.content.cause, Some(Cause::Source(_))),
            unseen_cause: found
                .unseen_cause
                .map(|unseen| format!("the step that has caused it {}", unseen_text(unseen))),
            input: input.unwrap_or_default(),
            events: step.events.iter().take(MAX_LISTED).map(|record| EventJson::new(payloads, step, record)).collect(),
            results: results(step, is_continued),
            trouble: trouble(step).map(str::to_owned),
            routine: found.is_routine,
            trace_id: step.trace().map(|trace| format!("{:032x}", trace.trace_id)),
        }
    }
}

impl EventJson {
    fn new(payloads: &mut Payloads<'_>, step: &Step, record: &Record) -> Self {
        let content = payloads.decoder(step).event(&record.value);
        let event = name_of(&content).unwrap_or_default();
        let data = if payloads.admit(&record.value) { content.data } else { Value::Null };
        EventJson { offset: record.offset, event, data }
    }
}

fn trouble(step: &Step) -> Option<&'static str> {
    let is_refusal = |answer: &pb::Answer| matches!(answer.outcome, Some(answer::Outcome::Refusal(_)));
    if step.letters().next().is_some() {
        Some("failed")
    } else if step.content.answers.iter().any(is_refusal) || step.events.iter().find_map(Message::refusal_in).is_some()
    {
        Some("refused")
    } else {
        step.content.timers.iter().any(|timer| timer.tries > 0).then_some("retry")
    }
}

/// Describes the results of a step other than its listed events. `is_continued`: its request has a later command.
fn results(step: &Step, is_continued: bool) -> Vec<String> {
    let at = &partition_of(step);
    let pb::Step { answers, timers, cancelled, parks, cause, .. } = &step.content;
    let more = step.events.len().saturating_sub(MAX_LISTED);
    let mut results = Vec::from_iter((more > 0).then(|| format!("{more} more events")));

    for timer in timers.iter().take(MAX_LISTED) {
        let id = timers::id_of(at, stable_id(timer));
        let delay = show_seconds(seconds_between(step.time, timer.due));
        results.push(match &timer.effect {
            Some(effect) if timer.tries > 0 => {
                format!("attempt {} of {} failed; retries in {delay} ({id})", timer.tries, effect.name)
            }
            Some(effect) => format!("starts effect {} ({id})", effect.name),
            None if timer.tries > 0 => format!("retries in {delay} ({id})"),
            None => format!("sets timer {} to fire in {delay} ({id})", timer.name),
        });
    }
    if !matches!(cause, Some(Cause::Schedule(_))) {
        let ids = cancelled.iter().take(MAX_LISTED);
        results.extend(ids.map(|id| format!("cancels timer {}", timers::id_of(at, *id))));
    }

    let letters = step.letters().take(MAX_LISTED);
    results.extend(
        letters.map(|letter| format!("dead letter {} ({})", dead_letters::id_of(at, letter.id), letter.reason)),
    );
    results.extend(parks.as_ref().map(|_| "waits behind earlier inputs".to_owned()));

    let is_own = |answer: &pb::Answer| step.command().is_some_and(|command| command.id == answer.id);
    results.extend(answers.iter().take(MAX_LISTED).filter_map(|answer| match answer.outcome.as_ref()? {
        answer::Outcome::Refusal(refusal) => Some(format!("refuses: {}", refusal.name)),
        answer::Outcome::Reply(_) | answer::Outcome::LargeReply(_) => (!is_own(answer)).then(|| "replies".to_owned()),
    }));
    let refusals = step.events.iter().filter_map(Message::refusal_in).take(MAX_LISTED);
    results.extend(refusals.map(|refusal| format!("refuses: {}", refusal.name())));

    if results.is_empty() && step.events.is_empty() {
        let text = match step.client_command() {
            None => "no change",
            Some(_) if answers.is_empty() => "no change: the service answers later",
            Some(_) if is_continued => {
                "no change: the service only replied, and the request went on with its next command"
            }
            Some(_) => "no change: the service only replied",
        };
        results.push(text.to_owned());
    }
    results
}
