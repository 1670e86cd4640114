//! Calls the rules of a service, and contains their panics.
use crate::{
    replica::state::State,
    service::{Decide, Fault, Head, Input, Outcome, Place, Refusal, Reply, Service, Ticket, checked},
};
use corduroy_log::{Timestamp, world::panic_message};
use corduroy_proto::runtime::{self as pb, answer};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Maximum number of events of one input.
const MAX_EVENTS: usize = 10_000;

/// What a service decided for an input.
pub(crate) struct Decision<S: Service> {
    pub outcome: Outcome<S>,
    pub refusal: Option<Refusal>,
    /// Why one of its messages cannot be stored. Then nothing else of it counts.
    pub unstorable: Option<String>,
}

/// Calls [`Service::decide`]. Changes no state. `ticket` is that of the client who waits for the answer. A panic, too many
/// events, or a refusal that no client gets, becomes a fault.
pub(crate) fn call_decide<S: Service>(
    service: &S,
    head: &State<S>,
    place: &Place,
    now: Timestamp,
    random: &mut dyn FnMut() -> u64,
    ticket: Option<Ticket>,
    input: Input<'_, S>,
) -> Decision<S> {
    let Input { key, origin, .. } = input;
    let mut cx =
        Decide { place, now, random, ticket, state: head, key, origin, unstorable: None, outcome: Outcome::default() };
    let result = catch_unwind(AssertUnwindSafe(|| service.decide(&Head { state: head, place }, input, &mut cx)));
    let mut outcome = cx.outcome;
    let refusal = match result {
        Ok(Ok(())) => None,
        Ok(Err(refusal)) => {
            let is_dead_letter = ticket.is_none() && !outcome.ignored;
            let fault = is_dead_letter.then(|| Fault { reason: "refused", why: refusal.to_string() });
            outcome = Outcome { fault, ignored: outcome.ignored, ..Outcome::default() };
            Some(refusal)
        }
        Err(panic) => {
            outcome = faulty(format!("a rule panicked: {}", panic_message(&*panic)));
            None
        }
    };
    if outcome.events.len() > MAX_EVENTS {
        outcome = faulty(format!("{} events for one input: at most {MAX_EVENTS} are allowed", outcome.events.len()));
    }
    if ticket.is_some() && outcome.retry.is_some() && outcome.fault.is_none() {
        // The timer would answer no client.
        outcome = faulty("a rule called `retry` for a client's command: refuse it, or defer the reply".into());
    }
    if outcome.fault.is_some() {
        outcome = Outcome { fault: outcome.fault, ..Outcome::default() };
    } else if outcome.retry.is_some() {
        outcome = Outcome { retry: outcome.retry, ..Outcome::default() };
    } else if outcome.ignored {
        outcome = Outcome { ignored: true, ..Outcome::default() };
    }
    Decision { outcome, refusal, unstorable: cx.unstorable }
}

fn faulty<S: Service>(why: String) -> Outcome<S> {
    Outcome { fault: Some(Fault::new(why)), ..Outcome::default() }
}

/// Encodes the answers to an input. `head` is the state after its events. `own` is the key of the command that is
/// executed: without a reply of its own, it gets the implicit one for the aggregate `key`.
pub(crate) fn encode_answers<S: Service>(
    head: &Head<'_, S>,
    own: Option<Ticket>,
    key: &str,
    answers: Vec<(Ticket, Reply<S>)>,
    deferred: bool,
    refusal: Option<Refusal>,
    positions: Vec<pb::Position>,
) -> Result<Vec<pb::Answer>, String> {
    let mut replies = answers;
    match (own, refusal) {
        (Some(ticket), Some(refusal)) => replies.push((ticket, Reply::No(refusal))),
        (Some(ticket), None) if !deferred && !replies.iter().any(|(other, _)| *other == ticket) => {
            let key = key.to_owned();
            replies
                .push((ticket, Reply::Later(Box::new(move |head| S::implicit_reply(head, &key).unwrap_or_default()))));
        }
        _ => {}
    }
    let encoded = catch_unwind(AssertUnwindSafe(|| {
        let answer = |(ticket, reply): (Ticket, Reply<S>)| {
            let outcome = match reply {
                Reply::Now(reply) => answer::Outcome::Reply(checked(&reply).into()),
                Reply::Later(reply) => answer::Outcome::Reply(checked(&reply(head)).into()),
                Reply::No(refusal) => answer::Outcome::Refusal(refusal.0),
            };
            pb::Answer { id: ticket.to_bytes(), outcome: Some(outcome), positions: positions.clone() }
        };
        replies.into_iter().map(answer).collect()
    }));
    encoded.map_err(|panic| format!("an answer panicked: {}", panic_message(&*panic)))
}
