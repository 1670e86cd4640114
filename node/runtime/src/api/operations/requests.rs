//! `/_corduroy/requests`: lists the latest commands of clients with their outcomes. Also describes a request and the gaps of a search
//! for `why`.
use crate::{
    api::http::{Call, Json, Problem, Query, Routes, get, idempotency, names, time},
    engine::calls::Services,
    monitoring::story::{self, Answer, Filter, Gap, Outcome, Progress, Step},
    security::access::Right,
    service::{CommandId, Content, Decoder, Refusal},
};
use axum::http::StatusCode;
use corduroy_proto::runtime::{self as pb, answer, command_cause};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;

/// A search reads large parts of logs, so a node runs only a few at once.
pub(super) static SEARCHES: Semaphore = Semaphore::const_new(2);
/// The outcomes by which a list can be filtered.
const OUTCOMES: [Outcome; 4] = [Outcome::Succeeded, Outcome::Refused, Outcome::Failed, Outcome::Waiting];

const DEFAULT_LIMIT: usize = 50;
const MAX_LIMIT: usize = 1000;
/// Bytes of log that one list searches.
const MAX_SEARCHED: usize = 32 << 20;
/// The largest stored event or reply that is shown, in bytes.
const MAX_PAYLOAD: usize = 16 << 10;
/// Bytes of stored events and replies that one response shows.
const MAX_PAYLOADS: usize = 1 << 20;

pub(super) fn routes() -> Routes {
    // The handler checks the rights to the services that it searches.
    let list = get(list)
        .signed_in()
        .summary("List the latest requests to services, with their outcomes")
        .query::<ListQuery>()
        .json::<ListJson>(StatusCode::OK, "newest first")
        .refuses(&["rule-violated"]);
    Routes::new().route("/_corduroy/requests", list)
}

#[derive(Deserialize, JsonSchema)]
struct ListQuery {
    /// Only those to this service.
    service: Option<String>,
    /// Only those with one of these outcomes, separated by commas: succeeded, refused, failed, waiting.
    outcome: Option<String>,
    /// Only those from this time on.
    since: Option<String>,
    /// Maximum number of requests, up to 1000. Default: 50.
    #[schemars(with = "Option<i64>", range(min = 1, max = 1000))]
    limit: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListJson {
    /// Newest first.
    pub requests: Vec<RequestJson>,
    /// The search has looked back to this time in all partitions that it could read. Null: to their beginning.
    pub searched_since: Option<String>,
    /// Number of partitions that were searched.
    pub searched_partitions: usize,
    /// Number of partitions that could not be read.
    pub unreadable_partitions: usize,
    /// Why requests may be missing, one sentence each.
    pub gaps: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RequestJson {
    /// `succeeded`, `refused`, `failed`, `waiting` or `unknown`.
    pub outcome: String,
    /// Why it was refused, has failed, or is unknown.
    pub reason: Option<String>,
    /// From its first step to its answer, or until now if it is waiting. 0: the first step has answered. Null: not known.
    pub seconds: Option<f64>,
    /// The name of its command, or else a description.
    pub name: String,
    /// The id of its command, which `why` accepts. Null: it is no command of a client.
    pub id: Option<String>,
    pub at: String,
    pub service: String,
    pub key: Option<String>,
    /// Who has sent it. Null: nobody who has signed in.
    pub principal: Option<String>,
    /// The fields of its command.
    pub input: Value,
    /// The reply, or the fields of the refusal.
    pub result: Value,
    /// Why the input or the result is null, one sentence each.
    pub omitted: Vec<String>,
    /// What has not happened yet, also after an answer. Only `why` fills it.
    pub waits_for: Vec<String>,
    /// The ids of the dead letters for which it waits. Only `why` fills it.
    pub dead_letters: Vec<String>,
}

async fn list(call: Call, Query(query): Query<ListQuery>) -> Result<Json<ListJson>, Problem> {
    let since = query.since.map_or(Ok(0), |text| time::parse("since", &text))?;
    let outcomes = query.outcome.map_or(Ok(Vec::new()), |text| text.split(',').map(parse_outcome).collect())?;
    let limit = query.limit.map_or(Some(DEFAULT_LIMIT), |text| text.parse().ok());
    let limit = limit.filter(|limit| (1..=MAX_LIMIT).contains(limit));
    let limit = limit.ok_or_else(|| Problem::malformed("limit", format!("expected a number from 1 to {MAX_LIMIT}")))?;

    let Readable { mut services, mut hidden } = Readable::of(&call)?;
    if let Some(name) = &query.service {
        // Check the right first, so that the error for an unknown name tells nothing about hidden services.
        call.principal().require(Right::Read(name))?;
        names::one_of("service", Some(name), &Vec::from_iter(services.iter().map(String::as_str)))?;
        services.retain(|service| service.eq_ignore_ascii_case(name));
        hidden.clear();
    }

    let consistency = call.consistency_without_session();
    let filter = Filter { services, outcomes, since, limit, max_bytes: MAX_SEARCHED, consistency };
    let permit = SEARCHES.acquire().await;
    let mut listing = Box::pin(story::list(call.services(), &filter)).await;
    drop(permit);
    listing.gaps.extend((!hidden.is_empty()).then_some(Gap::Hidden { services: hidden.len() }));

    let mut payloads = Payloads::new(call.services());
    let requests = listing
        .commands
        .iter()
        .map(|listed| RequestJson::new(&mut payloads, &listed.step, listed.began, &listed.progress));
    Ok(Json(ListJson {
        requests: requests.collect(),
        searched_since: (listing.complete_since > 0).then(|| time::show(listing.complete_since)),
        searched_partitions: listing.searched,
        unreadable_partitions: listing.gaps.iter().filter(|gap| matches!(gap, Gap::Unreadable { .. })).count(),
        gaps: listing.gaps.iter().map(gap_text).collect(),
    }))
}

fn parse_outcome(text: &str) -> Result<Outcome, Problem> {
    let found = OUTCOMES.into_iter().find(|outcome| outcome.name().eq_ignore_ascii_case(text));
    found.ok_or_else(|| {
        let all = OUTCOMES.map(Outcome::name).join(", ");
        Problem::malformed("outcome", format!("invalid outcome {text:?}: expected one or more of: {all}"))
    })
}

/// The services of the cluster, by whether the caller may read them.
pub(super) struct Readable {
    pub(super) services: Vec<String>,
    pub(super) hidden: Vec<String>,
}

impl Readable {
    /// Refuses a caller who may read no service.
    pub(super) fn of(call: &Call) -> Result<Self, Problem> {
        call.log()?;
        let all = call.services().started().into_iter();
        let (services, hidden): (Vec<String>, Vec<String>) =
            all.partition(|name| call.principal().may(Right::Read(name)));

        if let Some(first) = hidden.first().filter(|_| services.is_empty()) {
            call.principal().require(Right::Read(first))?;
        }
        Ok(Readable { services, hidden })
    }
}

pub(super) fn gap_text(gap: &Gap) -> String {
    match gap {
        Gap::Unreadable { partition, why } => format!("{partition} cannot be read: {why}"),
        Gap::Deleted { partition, before } => {
            format!("the steps of {partition} before {} are no longer kept", time::show(*before))
        }
        Gap::Compacted { partition, before } => format!(
            "a compaction may have removed steps of {partition} before {}, but only those without events, such as refusals",
            time::show(*before)
        ),
        Gap::Hidden { services } => format!("you may not read {services} of the services"),
        Gap::Earlier { steps } => format!("{steps} earlier steps with this key are left out"),
        Gap::Cut { steps } => {
            format!("the story is cut after {steps} steps: ask for one request, or from a later time")
        }
        Gap::Unsearched { partition, before } => format!(
            "{partition} was not searched before {}, because one list reads only a part of the log",
            time::show(*before)
        ),
    }
}

/// Decodes the messages for one response, up to a limit of bytes.
pub(super) struct Payloads<'a> {
    services: &'a Services,
    bytes_left: usize,
}

impl<'a> Payloads<'a> {
    pub(super) fn new(services: &'a Services) -> Self {
        Payloads { services, bytes_left: MAX_PAYLOADS }
    }

    pub(super) fn decoder(&self, step: &Step) -> Decoder {
        self.services.decoder(&step.service)
    }

    /// Counts a message. Returns whether the response has room for it.
    pub(super) fn admit(&mut self, message: &[u8]) -> bool {
        let has_room = message.len() <= MAX_PAYLOAD.min(self.bytes_left);
        if has_room {
            self.bytes_left -= message.len();
        }
        has_room
    }
}

/// The name of a message. One of another program's service has none here, but its JSON may still name the variant.
pub(super) fn name_of(content: &Content) -> Option<String> {
    let variant = || content.data.as_object().filter(|members| members.len() == 1)?.keys().next().cloned();
    Some(content.name.clone()).filter(|name| !name.is_empty()).or_else(variant)
}

/// The name and the fields of a client's command. The fields are null unless the log has them.
pub(super) fn content_of(decoder: &Decoder, command: &pb::CommandCause) -> Content {
    let content = match &command.content {
        Some(command_cause::Content::Input(input)) => decoder.command(input),
        Some(command_cause::Content::Large(name) | command_cause::Content::Private(name)) => {
            Content { name: name.clone(), data: Value::Null }
        }
        None => Content { name: "command of an operator".into(), data: Value::Null },
    };
    Content { name: name_of(&content).unwrap_or_else(|| "command".into()), data: content.data }
}

impl RequestJson {
    /// Describes the request that a step stands for. `began`: the log time of its first step.
    pub(super) fn new(payloads: &mut Payloads<'_>, step: &Step, began: u64, progress: &Progress) -> Self {
        let mut request = RequestJson {
            outcome: progress.outcome().name().into(),
            reason: None,
            seconds: progress.time().map(|time| seconds_between(began, time)),
            name: String::new(),
            id: None,
            at: time::show(began),
            service: step.service.to_string(),
            key: step.keys().next().map(|key| String::from_utf8_lossy(key).into_owned()),
            principal: None,
            input: Value::Null,
            result: Value::Null,
            omitted: Vec::new(),
            waits_for: Vec::new(),
            dead_letters: Vec::new(),
        };
        if let Progress::AnswerOnly(answer) = progress {
            request.name = "Request (name not kept)".into();
            request.id = CommandId::from_bytes(&answer.id).map(idempotency::text_of);
            request
                .omitted
                .push("its command is no longer kept, so its name, input, start and duration are unknown".into());

            // The command would tell whether the service is private. Without its code, assume that it is.
            let host = payloads.services.registry.host(&step.service);
            let is_private = host.is_none_or(|host| host.service.info().has_private_commands);
            request.omitted.extend(is_private.then(|| "the service may keep its replies private".to_owned()));
            request.set_answer(payloads, step, answer, is_private);
            return request;
        }
        let Some(command) = step.client_command() else { return request };

        let decoder = payloads.decoder(step);
        Content { name: request.name, data: request.input } = content_of(&decoder, command);
        request.id = CommandId::from_bytes(&command.id).map(idempotency::text_of);
        request.principal = Some(command.principal.clone()).filter(|name| !name.is_empty());

        let is_private = matches!(command.content, Some(command_cause::Content::Private(_)));
        if is_private {
            request.omitted.push("the service keeps its inputs and replies private".into());
        } else if matches!(command.content, Some(command_cause::Content::Large(_))) {
            request.omitted.push("the input was too large to be stored".into());
        }

        if let Progress::Answered(answer) = progress {
            request.set_answer(payloads, step, answer, is_private);
        }
        request
    }

    /// Fills in the reason and the result.
    fn set_answer(&mut self, payloads: &mut Payloads<'_>, step: &Step, answer: &Answer, is_private: bool) {
        match &answer.outcome {
            answer::Outcome::Refusal(refusal) => {
                let refusal = Refusal(refusal.clone());
                self.reason = Some(if is_private { refusal.name().to_owned() } else { refusal.to_string() });
                let fields = Some(refusal.fields()).filter(|fields| !is_private && !fields.is_empty());
                self.result = fields.map_or(Value::Null, Value::Object);
            }
            _ if is_private => {}
            answer::Outcome::Reply(reply) if payloads.admit(reply) => self.result = payloads.decoder(step).reply(reply),
            answer::Outcome::Reply(_) => self.omitted.push("the reply is too large to be shown".into()),
            answer::Outcome::LargeReply(_) => self.omitted.push("the reply was too large to be stored".into()),
        }
    }
}

/// Seconds from one log time to another. Each partition has its own log time, so a later step may have an earlier one: then it is 0.
pub(super) fn seconds_between(from: u64, to: u64) -> f64 {
    to.saturating_sub(from) as f64 / 1e6
}
