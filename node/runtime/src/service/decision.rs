//! Calls [`Service::decide`] for one input, catches its panics, and drops the results that must not take effect.
//!
//! A *refusal* is a business answer, such as insufficient credit. A *fault* means that the input cannot be processed, so it is
//! stored for an operator as a dead letter.
use super::{
    CodecError, CommandId, DeadLetterKind, Decide, Fault, Head, Input, Outcome, Place, Refusal, Service, Sources,
    encoded, state::State,
};
use corduroy_log::{NewRecord, Timestamp, world::panic_message};
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

/// Maximum number of events of one input.
const MAX_EVENTS: usize = 10_000;

/// What a decision can use beside its input.
pub(crate) struct DecisionContext<'a> {
    pub state: &'a State,
    pub place: &'a Place,
    pub now: Timestamp,
    pub random: &'a mut dyn FnMut() -> u64,
    /// The idempotency key of the client that waits for the answer.
    pub command_id: Option<CommandId>,
}

/// What a service decided for an input.
pub(crate) struct Decision {
    pub events: Box<dyn NewEvents>,
    pub outcome: Outcome,
    pub refusal: Option<Refusal>,
    /// Why one of its messages cannot be stored. If this is set, the rest of the decision is discarded.
    pub unstorable: Option<CodecError>,
}

/// The events of a decision. They keep their type, so that the leader need not decode what it has just encoded.
pub(crate) trait NewEvents {
    fn to_records(&self) -> Vec<NewRecord>;

    /// Panics if `evolve` does, or if a state cannot be stored.
    fn apply_to(&self, state: &mut State);
}

/// Each event with the key of its aggregate.
struct Events<S: Service>(Vec<(String, S::Event)>);

impl<S: Service> NewEvents for Events<S> {
    fn to_records(&self) -> Vec<NewRecord> {
        self.0.iter().map(|(key, event)| NewRecord::new(encoded(event)).with_key(key.clone())).collect()
    }

    fn apply_to(&self, state: &mut State) {
        state.apply_new_events::<S>(&self.0);
    }
}

/// Calls [`Service::decide`]. Changes no state. A panic, too many events, or a refusal that no client gets, becomes a fault.
pub(crate) fn call_decide<S: Service>(
    service: &S,
    sources: &Sources<S>,
    context: DecisionContext<'_>,
    input: Input<'_, S>,
) -> Decision {
    let DecisionContext { state, place, now, random, command_id } = context;
    let mut cx = Decide {
        place,
        now,
        random,
        command_id,
        state,
        key: input.key,
        origin: input.origin,
        receivers: &sources.receivers,
        unstorable: None,
        events: Vec::new(),
        outcome: Outcome::default(),
    };
    let result = catch_unwind(AssertUnwindSafe(|| service.decide(&Head::new(state, place), input, &mut cx)));

    let Decide { mut events, mut outcome, unstorable, .. } = cx;
    let records = events.len() + outcome.messages.len();
    let refusal = prune_outcome(result, &mut outcome, records, command_id.is_some());
    if refusal.is_some() || outcome.fault.is_some() || outcome.retry.is_some() || outcome.ignored {
        events.clear();
    }
    Decision { events: Box::new(Events::<S>(events)), outcome, refusal, unstorable }
}

/// Removes from `outcome` the parts that this result of `decide` discards. Returns the refusal, if the result is one.
fn prune_outcome(
    result: thread::Result<Result<(), Refusal>>,
    outcome: &mut Outcome,
    events: usize,
    has_client: bool,
) -> Option<Refusal> {
    let fault = match result {
        Ok(Err(refusal)) => {
            let is_dead_letter = !has_client && !outcome.ignored;
            let fault = is_dead_letter.then(|| Fault { kind: DeadLetterKind::Refused, why: refusal.to_string() });
            *outcome = Outcome { fault, ignored: outcome.ignored, ..Outcome::default() };
            return Some(refusal);
        }
        Err(panic) => Some(Fault::new(format!("a rule panicked: {}", panic_message(&*panic)))),
        Ok(Ok(())) if events > MAX_EVENTS => {
            Some(Fault::new(format!("{events} events for one input: at most {MAX_EVENTS} are allowed")))
        }
        // A retry runs as a timer, which has no client, so the waiting client would never get its answer.
        Ok(Ok(())) if has_client && outcome.retry.is_some() && outcome.fault.is_none() => {
            Some(Fault::new("a rule called `retry` for a client's command: refuse it, or defer the reply".into()))
        }
        Ok(Ok(())) => outcome.fault.take(),
    };

    if fault.is_some() {
        *outcome = Outcome { fault, ..Outcome::default() };
    } else if outcome.retry.is_some() {
        *outcome = Outcome { retry: outcome.retry, ..Outcome::default() };
    } else if outcome.ignored {
        *outcome = Outcome { ignored: true, ..Outcome::default() };
    }
    None
}
