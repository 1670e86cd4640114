//! Turns an event of a *source* (another service or a topic that this service reads) into commands for the aggregates of this
//! partition. That needs no state, so it runs in the task that reads the source, in parallel with the leader loop.
use super::{Executor, STEP_BYTES, largest_input};
use crate::{
    engine::leader::watchdog::{RuleInput, RuleWatch},
    service::{AnyService, DeadLetterKind, Fault, Place, text_key},
    telemetry::trace::TraceContext,
};
use corduroy_log::{NewRecord, Record, world::panic_message};
use corduroy_proto::runtime as pb;
use prost::Message as _;
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

/// Routes the events of one topic for one partition.
pub(crate) type Router = Arc<dyn Fn(pb::SourceCause, Record) -> RoutedEvent + Send + Sync>;

/// What an event of a source means for a partition.
pub(crate) struct RoutedEvent {
    pub source: pb::SourceCause,
    /// The commands that the event is routed to.
    pub inputs: Result<Vec<pb::Input>, UnroutedEvent>,
    /// Size of the inputs. 0: there are none.
    pub bytes: usize,
    /// See [`Recipients::can_wait`](crate::service::Recipients::can_wait).
    pub can_wait: bool,
}

/// An event that is skipped, or cannot be routed. It becomes a dead letter.
pub(crate) struct UnroutedEvent {
    pub event: Box<pb::Input>,
    pub kind: DeadLetterKind,
    pub why: String,
}

impl RoutedEvent {
    /// `quarter` is a quarter of the maximum size of a log entry.
    fn unrouted(
        source: pb::SourceCause,
        mut record: NewRecord,
        kind: DeadLetterKind,
        why: String,
        quarter: u64,
    ) -> Self {
        // Unlike an event, a state can be larger than a log entry. Its dead letter then has only the key.
        if source.is_state && record.encoded_len() as u64 > quarter {
            record = NewRecord { key: record.key.take(), ..NewRecord::null() };
        }

        let key = text_key(&record).to_owned();
        let event = pb::Input { key, source: Some(source.clone()), event: Some(record), ..pb::Input::default() };
        let bytes = size_of_input(&event);
        RoutedEvent { source, inputs: Err(UnroutedEvent { event: Box::new(event), kind, why }), bytes, can_wait: false }
    }
}

/// The commands of an event, as in [`RoutedEvent`].
pub(super) struct Commands {
    pub inputs: Vec<pb::Input>,
    bytes: usize,
    can_wait: bool,
}

impl Executor {
    /// Creates the router for the topic with this id. It knows only the events that are skipped by now.
    pub(crate) fn router(&self, topic_id: u32, watch: RuleWatch) -> Router {
        let skipped: Vec<_> = self.state.skipped().filter(|event| event.topic_id == topic_id).cloned().collect();
        let service = self.service.clone();
        let place = self.place.clone();
        let quarter = self.input_limit;

        Arc::new(move |source: pb::SourceCause, record: Record| {
            let record = NewRecord::from(record);
            // The function of the source must not see a skipped event, because it may be what crashes.
            let skip =
                skipped.iter().find(|event| event.partition == source.partition && event.offset == source.offset);
            if let Some(skip) = skip.filter(|_| !source.is_state) {
                return RoutedEvent::unrouted(source, record, DeadLetterKind::Skipped, skip.why.clone(), quarter);
            }

            match route(&*service, &watch, &place, quarter, &source, &record) {
                Ok(Commands { inputs, bytes, can_wait }) => RoutedEvent { source, inputs: Ok(inputs), bytes, can_wait },
                Err(Fault { kind, why }) => RoutedEvent::unrouted(source, record, kind, why, quarter),
            }
        })
    }
}

fn size_of_input(input: &pb::Input) -> usize {
    input.encoded_len() + STEP_BYTES
}

/// Calls the function of a source. `quarter` is a quarter of the maximum size of a log entry.
pub(super) fn route(
    service: &dyn AnyService,
    watch: &RuleWatch,
    place: &Place,
    quarter: u64,
    source: &pb::SourceCause,
    record: &NewRecord,
) -> Result<Commands, Fault> {
    let input = RuleInput::Event { source, key: record.key.as_deref().unwrap_or_default() };
    watch.begin(input).map_err(|why| Fault { kind: DeadLetterKind::Stuck, why: why.to_string() })?;

    let invalid = |why| Fault { kind: DeadLetterKind::Invalid, why };
    let routes = match catch_unwind(AssertUnwindSafe(|| service.route(place, source, record))) {
        Ok(routes) => routes.map_err(|error| invalid(error.to_string()))?,
        Err(panic) => return Err(invalid(format!("a rule panicked: {}", panic_message(&*panic)))),
    };

    let trace = TraceContext::of_record(&record.headers).map(TraceContext::to_stored).unwrap_or_default();
    let mut inputs = Vec::with_capacity(routes.commands.len());
    for (key, command) in routes.commands {
        inputs.push(pb::Input {
            key,
            command,
            source: Some(source.clone()),
            trace: trace.clone(),
            sender: routes.sender.clone(),
            ..pb::Input::default()
        });
    }

    let bytes = inputs.iter().map(size_of_input).sum();
    let limit = if inputs.len() == 1 { largest_input(quarter) } else { quarter };
    if bytes as u64 > limit {
        return Err(invalid(format!("routed to {} commands of {bytes} bytes: the limit is {limit}", inputs.len())));
    }
    Ok(Commands { inputs, bytes, can_wait: routes.can_wait })
}
