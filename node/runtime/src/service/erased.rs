//! A service without its types. The engine knows only [`AnyService`], whose commands, events and states are bytes. So the engine is
//! compiled once, and only this adapter is compiled for each service.
use super::{
    CodecError, Decision, DecisionContext, Decoder, IndexKey, Input, Message, Origin, Place, Replied, Reply, Service,
    Sources, Start, Storable as _, Unreadable, call_decide, encoded, is_message, sender_at, set_schedules,
    sources::InvalidSources,
    state::{MemoryLimit, State},
    text_key,
};
use bytes::Bytes;
use corduroy_log::{NewRecord, Offset, Record, Table, Timestamp};
use corduroy_proto::runtime as pb;
use std::{
    any::type_name,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// What a service declares.
pub(crate) struct ServiceInfo {
    pub name: &'static str,
    /// The name of its Rust type. In tests, two types play two builds.
    pub type_name: &'static str,
    /// 0: the service has no index.
    pub index_version: u32,
    pub state_version: u32,
    pub event_format: u32,
    pub has_private_commands: bool,
    pub is_cancellable: bool,
    pub min_decision_limit: u64,
    /// The topics that it reads.
    pub topics: Vec<String>,
    /// Where it begins in each of them.
    pub starts: BTreeMap<String, Start>,
    /// Those of these topics that it expects to be services.
    pub peers: Vec<&'static str>,
    /// Those whose events or records it reads.
    pub event_topics: Vec<String>,
    /// Those whose messages it reads.
    pub message_topics: BTreeSet<&'static str>,
    /// The services that it sends commands to.
    pub receivers: Vec<&'static str>,
    /// The services that it gets commands from.
    pub senders: BTreeSet<&'static str>,
    pub decoder: Decoder,
}

/// An [`Input`] with an encoded command.
pub(crate) struct EncodedInput<'a> {
    pub key: &'a str,
    pub command: &'a [u8],
    pub origin: Origin<'a>,
    pub tries: u32,
}

/// The commands that a source has made from a record.
#[derive(Default)]
pub(crate) struct Routed {
    /// Each with the key of its aggregate.
    pub commands: Vec<(String, Bytes)>,
    /// See [`Recipients::can_wait`](super::Recipients::can_wait).
    pub can_wait: bool,
    /// Set if the record is the command of another service.
    pub sender: Option<Box<pb::Sender>>,
}

/// A record that this build cannot apply as an event.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the event at offset {offset}: {why}")]
pub(crate) struct UnknownEvent {
    offset: Offset,
    why: CodecError,
}

/// The rules of a service of any type. Each [`State`] that is passed to it must come from the same service.
///
/// Only [`AnyService::decide`] catches panics of the rules.
pub(crate) trait AnyService: Send + Sync {
    fn info(&self) -> &ServiceInfo;

    /// Checks the declarations of sources and schedules.
    fn check_sources(&self) -> Result<(), InvalidSources>;

    /// The same service, which reads the commands of these services.
    fn with_senders(&self, senders: BTreeSet<&'static str>) -> Arc<dyn AnyService>;

    // At the leader.

    /// Whether clients may send this command. Fails if the bytes do not decode as a command.
    fn is_public(&self, command: &[u8]) -> Result<bool, Unreadable>;

    /// Calls the function of a source. The command of another service needs none.
    fn route(&self, place: &Place, source: &pb::SourceCause, record: &NewRecord) -> Result<Routed, Unreadable>;

    /// See [`call_decide`]. Fails if the command of the input does not decode.
    fn decide(&self, context: DecisionContext<'_>, input: EncodedInput<'_>) -> Result<Decision, Unreadable>;

    /// See [`Service::implicit_reply`].
    fn implicit_reply(&self, key: &str) -> Reply;

    /// See [`set_schedules`].
    fn set_schedules(&self, state: &State, place: &Place, now: Timestamp) -> Option<pb::Step>;

    // At each replica.

    /// The state before the first event.
    fn new_state(&self) -> State;

    /// Applies the records of one step (the results of one input): all of them, or none. Messages only take up offsets.
    fn apply_events(&self, state: &mut State, records: &[Record]) -> Result<(), UnknownEvent>;

    /// See [`State::replay_event`].
    fn replay_event(&self, state: &mut State, one: &str, record: &Record) -> Result<bool, UnknownEvent>;

    /// The keys of the aggregates that an event changes.
    fn concerns(&self, record: &Record) -> Result<Vec<String>, UnknownEvent>;

    /// The encoded state of an aggregate, given its stored bytes (`row`). An aggregate without a row may exist, too: see
    /// [`Service::seeded`].
    fn aggregate(&self, state: &State, key: &str, row: Option<&[u8]>) -> Option<Bytes>;

    /// The index entries of an aggregate, given its stored bytes (`row`).
    fn index(&self, state: &State, key: &str, row: &[u8]) -> Vec<IndexKey>;

    // Checkpoints, and states of other builds.

    /// See [`State::decode`].
    fn decode_state(&self, stored: &pb::ServiceState, table: Option<Table>) -> Result<State, CodecError>;

    /// See [`State::migrate`].
    fn migrate_state(
        &self,
        stored: &pb::ServiceState,
        table: Option<Table>,
        version: u32,
        memory: &MemoryLimit,
    ) -> Result<State, CodecError>;

    /// See [`Service::check_state`].
    fn check_state(&self, state: &State, key: &str, row: &[u8]) -> Result<(), CodecError>;

    /// See [`State::check_types`].
    fn check_types(&self, stored: &pb::ServiceState, table: Option<Table>) -> Result<(), CodecError>;

    /// See [`State::apply_copy`].
    fn apply_copy(&self, state: &mut State, copy: &pb::StateCopy) -> Result<(), CodecError>;
}

/// Hides the types of a service.
pub(crate) fn erase<S: Service>(service: Arc<S>) -> Arc<dyn AnyService> {
    erase_with_senders(service, BTreeSet::new())
}

fn erase_with_senders<S: Service>(service: Arc<S>, senders: BTreeSet<&'static str>) -> Arc<dyn AnyService> {
    let mut sources = Sources::of(&*service);
    sources.senders = senders;

    let info = ServiceInfo {
        name: S::NAME,
        type_name: type_name::<S>(),
        // The number of indexes is part of the version, so adding an index causes a rebuild.
        index_version: match S::INDEXES.len() as u32 {
            0 => 0,
            count => count << 16 | u32::from(S::INDEX_VERSION),
        },
        state_version: S::STATE_VERSION,
        event_format: S::EVENT_FORMAT,
        has_private_commands: S::PRIVATE_COMMANDS,
        is_cancellable: S::CANCELLABLE,
        min_decision_limit: S::MIN_DECISION_LIMIT,
        topics: sources.topics(),
        starts: sources.starts(),
        peers: sources.services.clone(),
        event_topics: sources.event_topics(),
        message_topics: sources.message_topics(),
        receivers: sources.receivers.clone(),
        senders: sources.senders.clone(),
        decoder: Decoder::of::<S>(),
    };
    Arc::new(Erased { service, sources, info })
}

struct Erased<S: Service> {
    service: Arc<S>,
    sources: Sources<S>,
    info: ServiceInfo,
}

impl<S: Service> AnyService for Erased<S> {
    fn info(&self) -> &ServiceInfo {
        &self.info
    }

    fn check_sources(&self) -> Result<(), InvalidSources> {
        self.sources.check()
    }

    fn with_senders(&self, senders: BTreeSet<&'static str>) -> Arc<dyn AnyService> {
        erase_with_senders(self.service.clone(), senders)
    }

    fn is_public(&self, command: &[u8]) -> Result<bool, Unreadable> {
        Ok(S::is_public(&decode_command::<S>(command)?))
    }

    fn route(&self, place: &Place, source: &pb::SourceCause, record: &NewRecord) -> Result<Routed, Unreadable> {
        let message = if self.sources.is_service(&source.topic) { Message::read(record, S::NAME)? } else { None };
        let recipients = match message {
            None => self.sources.route(place, source, record)?,
            Some(Message::ReplySent { key, tag, result, .. }) => {
                self.sources.route_reply(place, &source.topic, Replied { key, tag, result })?
            }
            Some(Message::CommandSent { key, .. }) if !place.has(&key) => return Ok(Routed::default()),
            Some(Message::CommandSent { key, tag, command, .. }) => {
                let commands = vec![(key, command.to_bytes().into_owned().into())];
                let sender = Some(Box::new(sender_at(source, text_key(record), tag)));
                return Ok(Routed { commands, can_wait: false, sender });
            }
        };

        let mut commands = Vec::with_capacity(recipients.commands.len());
        for (key, command) in recipients.commands {
            commands.push((key, command.to_stored_checked()?.into()));
        }
        Ok(Routed { commands, can_wait: recipients.can_wait, sender: None })
    }

    fn decide(&self, context: DecisionContext<'_>, input: EncodedInput<'_>) -> Result<Decision, Unreadable> {
        let EncodedInput { key, command, origin, tries } = input;
        let command = &decode_command::<S>(command)?;
        Ok(call_decide(&*self.service, &self.sources, context, Input { key, command, origin, tries }))
    }

    fn implicit_reply(&self, key: &str) -> Reply {
        let key = key.to_owned();
        Reply::of::<S>(move |head| S::implicit_reply(head, &key).unwrap_or_default())
    }

    fn set_schedules(&self, state: &State, place: &Place, now: Timestamp) -> Option<pb::Step> {
        set_schedules(&self.sources, state, place, now)
    }

    fn new_state(&self) -> State {
        State::new::<S>()
    }

    fn apply_events(&self, state: &mut State, records: &[Record]) -> Result<(), UnknownEvent> {
        let events = records.iter().filter(|record| !is_message(&record.headers));
        let events: Vec<_> = events.map(decode_event::<S>).collect::<Result<_, _>>()?;
        state.apply_events::<S>(&events);
        state.skip_messages(records.len() - events.len());
        Ok(())
    }

    fn replay_event(&self, state: &mut State, one: &str, record: &Record) -> Result<bool, UnknownEvent> {
        if is_message(&record.headers) {
            state.skip_messages(1);
            return Ok(false);
        }
        let (key, event) = decode_event::<S>(record)?;
        Ok(state.replay_event::<S>(one, key, &event))
    }

    fn concerns(&self, record: &Record) -> Result<Vec<String>, UnknownEvent> {
        if is_message(&record.headers) {
            return Ok(Vec::new());
        }
        let (key, event) = decode_event::<S>(record)?;
        Ok(S::concerns(key, &event).into_iter().map(str::to_owned).collect())
    }

    fn aggregate(&self, state: &State, key: &str, row: Option<&[u8]>) -> Option<Bytes> {
        state.effective::<S>(key, row).map(|found| encoded(&found).into())
    }

    fn index(&self, state: &State, key: &str, row: &[u8]) -> Vec<IndexKey> {
        state.effective::<S>(key, Some(row)).map(|found| S::index(key, &found)).unwrap_or_default()
    }

    fn decode_state(&self, stored: &pb::ServiceState, table: Option<Table>) -> Result<State, CodecError> {
        State::decode::<S>(stored, table)
    }

    fn migrate_state(
        &self,
        stored: &pb::ServiceState,
        table: Option<Table>,
        version: u32,
        memory: &MemoryLimit,
    ) -> Result<State, CodecError> {
        State::migrate::<S>(stored, table, version, memory)
    }

    fn check_state(&self, state: &State, key: &str, row: &[u8]) -> Result<(), CodecError> {
        state.effective::<S>(key, Some(row)).map_or(Ok(()), |found| S::check_state(key, &found))
    }

    fn check_types(&self, stored: &pb::ServiceState, table: Option<Table>) -> Result<(), CodecError> {
        State::check_types::<S>(stored, table)
    }

    fn apply_copy(&self, state: &mut State, copy: &pb::StateCopy) -> Result<(), CodecError> {
        state.apply_copy::<S>(copy)
    }
}

fn decode_command<S: Service>(command: &[u8]) -> Result<S::Command, Unreadable> {
    S::Command::from_stored(command).map_err(|why| Unreadable(format!("not a command of {}: {why}", S::NAME)))
}

/// Decodes the event in a record, and the key it was emitted for.
fn decode_event<S: Service>(record: &Record) -> Result<(&str, S::Event), UnknownEvent> {
    let unknown = |why| UnknownEvent { offset: record.offset, why };
    let event = S::read_event(&record.value).map_err(unknown)?;
    let key = std::str::from_utf8(record.key.as_deref().unwrap_or_default());
    let key = key.map_err(|error| unknown(CodecError::new(error)))?;

    if !S::knows(&event) {
        return Err(unknown(CodecError::new(format!(
            "a kind of event that this build does not know, for key {key:?}"
        ))));
    }
    Ok((key, event))
}
