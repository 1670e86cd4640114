//! The *sources* of a service, from which it gets commands other than those of clients: the events of other services, plain topics
//! (those that belong to no service), and schedules.
use super::{
    At, CodecError, Contract, Payload, Place, Replied, Service, Storable, is_message,
    schedule::{self, ScheduleError},
};
use bytes::Bytes;
use corduroy_log::{NewRecord, Timestamp};
use corduroy_proto::{Header, runtime as pb};
use std::collections::{BTreeMap, BTreeSet};

type Route<S> =
    Box<dyn Fn(&pb::SourceCause, &NewRecord, &mut Recipients<'_, S>) -> Result<(), Unreadable> + Send + Sync>;

type ReplyRoute<S> = Box<dyn Fn(Replied<Payload>, &mut Recipients<'_, S>) -> Result<(), Unreadable> + Send + Sync>;

/// Where a new source or projection begins. It is used once: from then on the reader continues at its stored position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the first record that is kept. A service executes commands for all of that history, with their effects.
    Earliest,
    /// After the last record that exists when the reader first runs. If a service runs before the topic of its source is created, it
    /// reads all records of that topic.
    Latest,
    /// With the current state of each aggregate, followed by the events after that state. For projections; a service calls
    /// [`Sources::states_and_events`], which also describes the limits.
    States,
}

/// The sources of a service. Declaring a source subscribes to it.
///
/// Every partition of the service reads each record once, from the [`Start`] of the source on, and in the order of its partition. It
/// waits for a topic that does not exist yet. The function of a source turns a record into commands. It may be called
/// more than once, so it must have no other effect.
///
/// A record that does not decode becomes a dead letter. So does one whose commands together exceed a quarter of
/// `limits.batch`: by default 1 MiB, or about 10,000 small ones.
pub struct Sources<S: Service> {
    declared: Vec<DeclaredSource<S>>,
    pub(super) schedules: Vec<DeclaredSchedule<S::Command>>,
    /// The topics that belong to services.
    pub(crate) services: Vec<&'static str>,
    /// The services that get commands from this one.
    pub(super) receivers: Vec<&'static str>,
    /// The functions for their replies, in the same order.
    reply_routes: Vec<ReplyRoute<S>>,
    /// The services that send commands to this one.
    pub(super) senders: BTreeSet<&'static str>,
}

/// A topic that a service reads.
struct DeclaredSource<S: Service> {
    topic: String,
    start: Start,
    events: Route<S>,
    states: Option<Route<S>>,
}

/// The arguments of [`Sources::schedule`].
pub(super) struct DeclaredSchedule<C> {
    /// The key of the aggregate that gets the command.
    pub key: String,
    /// The cron expression, with its time zone.
    pub schedule: String,
    pub command: C,
}

/// What is wrong with the sources that a service declares.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidSources {
    #[error("the source {topic:?} is declared twice: handle all of its records in one function")]
    Duplicate { topic: String },
    #[error("the source {topic:?} begins with states, but has no function for them: use `states_and_events`")]
    NoStateFunction { topic: String },
    #[error("the replies of {service:?} are declared twice: handle all of them in one function")]
    DuplicateReplies { service: String },
    #[error("it cannot both read the states of {service:?} and exchange commands with it: read only its events")]
    StatesWithMessages { service: String },
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    /// The command of a schedule cannot be stored.
    #[error(transparent)]
    Command(#[from] CodecError),
}

impl<S: Service> Sources<S> {
    pub(crate) fn of(service: &S) -> Self {
        let mut sources = Sources {
            declared: Vec::new(),
            schedules: Vec::new(),
            services: Vec::new(),
            receivers: Vec::new(),
            reply_routes: Vec::new(),
            senders: BTreeSet::new(),
        };
        service.sources(&mut sources);
        sources
    }

    /// Reads the events of a service.
    pub fn events<C: Contract>(
        &mut self,
        start: Start,
        route: impl Fn(Received<C::Event>, &mut Recipients<'_, S>) + Send + Sync + 'static,
    ) {
        self.services.push(C::NAME);
        self.add(C::NAME, start, Self::decoding(C::read_event, route), None);
    }

    /// Reads the current state of each aggregate of a service once, and then exactly the events after that state. An aggregate that
    /// is created meanwhile comes either as a state or with all of its events. The other service keeps working, and its old events
    /// need not be kept.
    ///
    /// The `offset` and `time` of a state tell when it was read: it includes the events below that offset. States are not converted
    /// from other versions: one that does not decode as `C::State` becomes a dead letter.
    ///
    /// Events are matched with states by their key. So the result is wrong for a service whose events change other aggregates
    /// ([`Service::concerns`]), and lacks the aggregates that exist only as part of a range ([`Service::seeded`]).
    pub fn states_and_events<C: Contract>(
        &mut self,
        route_state: impl Fn(Received<C::State>, &mut Recipients<'_, S>) + Send + Sync + 'static,
        route_event: impl Fn(Received<C::Event>, &mut Recipients<'_, S>) + Send + Sync + 'static,
    ) {
        let states = Self::decoding(<C::State as Storable>::from_stored, route_state);
        self.services.push(C::NAME);
        self.add(C::NAME, Start::States, Self::decoding(C::read_event, route_event), Some(states));
    }

    /// Reads a plain topic, whose values are JSON of the type `T`. [`Raw`](super::Raw) takes any bytes.
    pub fn topic<T: Storable>(
        &mut self,
        topic: &str,
        start: Start,
        route: impl Fn(Received<T>, &mut Recipients<'_, S>) + Send + Sync + 'static,
    ) {
        self.add(topic, start, Self::decoding(T::from_stored, route), None);
    }

    /// Reads the events of a service that are protobuf messages with a `oneof`, which `field` returns. An event of a kind
    /// that only later builds know becomes a dead letter, as does one for which `route` fails.
    pub fn oneof<C: Contract, K: 'static>(
        &mut self,
        start: Start,
        field: fn(C::Event) -> Option<K>,
        route: impl Fn(K, EventPosition<'_>, &mut Recipients<'_, S>) -> Result<(), Unreadable> + Send + Sync + 'static,
    ) {
        let route: Route<S> = Box::new(move |source, record, to| {
            let unknown = || Unreadable(format!("unknown event type in topic {}", C::NAME));
            route(field(decode(C::read_event, source, record)?).ok_or_else(unknown)?, EventPosition::of(source), to)
        });
        self.services.push(C::NAME);
        self.add(C::NAME, start, route, None);
    }

    /// Lets this service send commands to the service `C` with [`Decide::send`](super::Decide::send), and reads the replies. It can
    /// read the events of `C`, too.
    ///
    /// Both services then read all records that the other one keeps. If another program runs `C`, that program must call
    /// [`Builder::accept_commands`](crate::Builder::accept_commands).
    pub fn replies<C: Contract>(
        &mut self,
        route: impl Fn(Replied<C::Reply>, &mut Recipients<'_, S>) + Send + Sync + 'static,
    ) {
        self.services.push(C::NAME);
        self.receivers.push(C::NAME);
        self.reply_routes.push(Box::new(move |Replied { key, tag, result }, to| {
            let unreadable = |why| Unreadable(format!("not a reply of {}: {why}", C::NAME));
            let result = match result {
                Ok(reply) => Ok(C::Reply::from_answer(&reply.to_bytes()).map_err(unreadable)?),
                Err(refusal) => Err(refusal),
            };
            route(Replied { key, tag, result }, to);
            Ok(())
        }));
    }

    fn decoding<T: 'static>(
        read: Read<T>,
        route: impl Fn(Received<T>, &mut Recipients<'_, S>) + Send + Sync + 'static,
    ) -> Route<S> {
        Box::new(move |source, record, to| Received::decode(read, source, record).map(|data| route(data, to)))
    }

    fn add(&mut self, topic: &str, start: Start, events: Route<S>, states: Option<Route<S>>) {
        self.declared.push(DeclaredSource { topic: topic.to_owned(), start, events, states });
    }

    /// Sends a command to an aggregate on a schedule: the five fields of cron and a time zone, such as
    /// `"30 2 * * MON-FRI Europe/Berlin"`. It needs the feature `cron`. With an invalid one, the node does not start.
    ///
    /// Each occurrence fires once, also across failovers. After an outage, the command is sent once for all that were missed.
    pub fn schedule(&mut self, schedule: &str, key: &str, command: S::Command) {
        self.schedules.push(DeclaredSchedule { key: key.to_owned(), schedule: schedule.to_owned(), command });
    }

    /// The topics whose events or records the service reads.
    pub(crate) fn event_topics(&self) -> Vec<String> {
        self.declared.iter().map(|source| source.topic.clone()).collect()
    }

    /// The topics whose messages the service reads.
    pub(crate) fn message_topics(&self) -> BTreeSet<&'static str> {
        self.receivers.iter().chain(&self.senders).copied().collect()
    }

    /// All topics that the service reads.
    pub(crate) fn topics(&self) -> Vec<String> {
        let mut topics = self.event_topics();
        let others = self.message_topics().into_iter().filter(|topic| self.declaration(topic).is_none());
        topics.extend(others.map(str::to_owned));
        topics
    }

    pub(crate) fn starts(&self) -> BTreeMap<String, Start> {
        let start = |topic: &str| self.declaration(topic).map_or(Start::Earliest, |source| source.start);
        self.topics().into_iter().map(|topic| (topic.clone(), start(&topic))).collect()
    }

    fn declaration(&self, topic: &str) -> Option<&DeclaredSource<S>> {
        self.declared.iter().find(|source| source.topic == topic)
    }

    /// Whether a topic belongs to a service. Clients can give the records of other topics any header.
    pub(crate) fn is_service(&self, topic: &str) -> bool {
        self.services.contains(&topic) || self.senders.contains(topic)
    }

    /// Checks that no topic is declared twice, and that each start and each schedule is valid.
    pub(crate) fn check(&self) -> Result<(), InvalidSources> {
        if let Some(topic) = find_duplicate(&self.event_topics()) {
            return Err(InvalidSources::Duplicate { topic: topic.clone() });
        }
        if let Some(service) = find_duplicate(&self.receivers) {
            return Err(InvalidSources::DuplicateReplies { service: (*service).into() });
        }

        // Such a reader begins at the end, and would miss the messages before it.
        let has_states = |topic: &&str| self.declaration(topic).is_some_and(|source| source.start == Start::States);
        if let Some(service) = self.message_topics().into_iter().find(has_states) {
            return Err(InvalidSources::StatesWithMessages { service: service.into() });
        }
        if let Some(source) =
            self.declared.iter().find(|source| source.start == Start::States && source.states.is_none())
        {
            return Err(InvalidSources::NoStateFunction { topic: source.topic.clone() });
        }

        for declared in &self.schedules {
            schedule::next_time(&declared.schedule, Timestamp(0))?;
            declared.command.to_stored_checked()?;
        }
        Ok(())
    }

    /// The commands of an event, a record or a state, for one partition. A message has none.
    pub(crate) fn route<'a>(
        &self,
        place: &'a Place,
        source: &pb::SourceCause,
        record: &NewRecord,
    ) -> Result<Recipients<'a, S>, Unreadable> {
        let topic = &source.topic;
        let mut recipients = Recipients::new(place);
        let declared = match self.declaration(topic) {
            _ if is_message(&record.headers) && self.is_service(topic) => return Ok(recipients),
            Some(declared) => declared,
            None if self.is_service(topic) => return Ok(recipients),
            None => return Err(Unreadable(format!("{topic} is no source of {}", S::NAME))),
        };
        let route = match &declared.states {
            _ if !source.is_state => &declared.events,
            Some(_) if record.null_value => {
                let remedy = "read it, send its commands yourself, and discard this dead letter";
                return Err(Unreadable(format!("the state of {topic} was too large for a dead letter: {remedy}")));
            }
            Some(states) => states,
            None => return Err(Unreadable(format!("{} has no function for the states of {topic}", S::NAME))),
        };

        route(source, record, &mut recipients)?;
        recipients.finish()
    }

    /// The commands for a reply of a service, for one partition.
    pub(crate) fn route_reply<'a>(
        &self,
        place: &'a Place,
        service: &str,
        reply: Replied<Payload>,
    ) -> Result<Recipients<'a, S>, Unreadable> {
        let found = self.receivers.iter().position(|receiver| *receiver == service);
        let at =
            found.ok_or_else(|| Unreadable(format!("{} has no function for the replies of {service}", S::NAME)))?;

        let mut recipients = Recipients::new(place);
        self.reply_routes[at](reply, &mut recipients)?;
        recipients.finish()
    }
}

fn find_duplicate<T: PartialEq>(values: &[T]) -> Option<&T> {
    values.iter().enumerate().find(|(at, value)| values[..*at].contains(value)).map(|(_, value)| value)
}

/// The place of an event, or of a record of a plain topic, in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventPosition<'a> {
    /// The topic, which has the name of its service.
    pub topic: &'a str,
    /// Number of the partition.
    pub partition: u32,
    /// The offset in that partition.
    pub offset: u64,
    /// The log time of the event.
    pub time: Timestamp,
}

impl<'a> EventPosition<'a> {
    pub(crate) fn of(source: &'a pb::SourceCause) -> Self {
        EventPosition {
            topic: &source.topic,
            partition: source.partition,
            offset: source.offset,
            time: Timestamp(source.time),
        }
    }

    pub(crate) fn to_stored(self) -> pb::SourceCause {
        pb::SourceCause {
            topic: self.topic.into(),
            partition: self.partition,
            offset: self.offset,
            time: self.time.0,
            is_state: false,
        }
    }
}

/// An event, a record or a state, decoded, with its position.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Received<T> {
    /// The event, the value of the record, or the state.
    pub data: T,
    /// The key of the aggregate or of the record. Empty if the record has none, or one that is not UTF-8.
    pub key: String,
    /// The key as it was appended.
    pub raw_key: Option<Bytes>,
    /// The headers of the record, in order.
    pub headers: Vec<Header>,
    /// Whether the value of the record is null. Then `data` is decoded from no bytes.
    pub null_value: bool,
    /// The time that its producer gave, in milliseconds since 1970.
    pub event_time_ms: Option<i64>,
    /// Number of its partition.
    pub partition: u32,
    /// Its offset in that partition. A state includes the events below this offset.
    pub offset: u64,
    /// Its log time.
    pub time: Timestamp,
}

impl<T> Received<T> {
    pub(crate) fn decode(read: Read<T>, source: &pb::SourceCause, record: &NewRecord) -> Result<Self, Unreadable> {
        Ok(Received {
            data: decode(read, source, record)?,
            key: text_key(record).to_owned(),
            raw_key: record.key.clone(),
            headers: record.headers.clone(),
            null_value: record.null_value,
            event_time_ms: record.event_time_ms,
            partition: source.partition,
            offset: source.offset,
            time: Timestamp(source.time),
        })
    }

    /// An event whose record is not at hand, so that it has no headers.
    pub(crate) fn of_event(data: T, key: &str, partition: u32, at: At) -> Self {
        Received {
            data,
            key: key.to_owned(),
            raw_key: Some(Bytes::copy_from_slice(key.as_bytes())),
            headers: Vec::new(),
            null_value: false,
            event_time_ms: None,
            partition,
            offset: at.offset,
            time: at.time,
        }
    }

    /// The value of the first header with this name, if it is UTF-8.
    pub fn header(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(&self.headers.iter().find(|header| header.name == name)?.value).ok()
    }
}

/// Decodes the value of a record.
type Read<T> = fn(&[u8]) -> Result<T, CodecError>;

fn decode<T>(read: Read<T>, source: &pb::SourceCause, record: &NewRecord) -> Result<T, Unreadable> {
    let expected = if source.is_state { "a state" } else { "an event" };
    read(&record.value).map_err(|why| Unreadable(format!("not {expected} of {}: {why}", source.topic)))
}

/// See [`Received::key`].
pub(crate) fn text_key(record: &NewRecord) -> &str {
    record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok()).unwrap_or_default()
}

/// An event of a source cannot be decoded or routed. Contains the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

impl From<CodecError> for Unreadable {
    fn from(error: CodecError) -> Self {
        Unreadable(error.to_string())
    }
}

/// Collects the commands that a source makes from an event.
pub struct Recipients<'a, S: Service> {
    pub(crate) place: &'a Place,
    pub(crate) commands: Vec<(String, S::Command)>,
    pub(crate) can_wait: bool,
    invalid: Option<Unreadable>,
}

impl<'a, S: Service> Recipients<'a, S> {
    fn new(place: &'a Place) -> Self {
        Recipients { place, commands: Vec::new(), can_wait: false, invalid: None }
    }

    fn finish(mut self) -> Result<Self, Unreadable> {
        self.invalid.take().map_or(Ok(self), Err)
    }

    /// Sends a command to an aggregate of this service.
    pub fn send(&mut self, key: impl Into<String>, command: S::Command) {
        let key = key.into();
        if self.place.has(&key) {
            self.commands.push((key, command));
        }
    }

    /// Sends a command to one partition of this service. If it becomes a dead letter, later inputs with the same `key`
    /// wait behind it. If the service has no such partition, the event becomes a dead letter (`invalid`). To keep a
    /// state under `key` there, it needs [`Service::LOCAL_KEYS`].
    pub fn to_partition(&mut self, partition: u32, key: impl Into<String>, command: S::Command) {
        if self.place.partition == partition {
            self.commands.push((key.into(), command));
        } else if partition >= self.place.partitions {
            let last = self.place.partitions.saturating_sub(1);
            self.invalid(format!("routed to {}/{partition}, but the last partition is {last}", S::NAME));
        }
    }

    /// Sends a command to every partition of this service. If it becomes a dead letter, later inputs with the same
    /// `key` wait behind it. To keep a state under `key` in each, it needs [`Service::LOCAL_KEYS`].
    pub fn to_each(&mut self, key: impl Into<String>, command: S::Command) {
        self.commands.push((key.into(), command));
    }

    /// Lets the event wait for up to 50 ms, so that its effects share a log entry with those of later events. Use it if
    /// no client and no other service waits for them.
    pub fn can_wait(&mut self) {
        self.can_wait = true;
    }

    /// Sends no command, and stores the event as a dead letter of kind `invalid`.
    pub fn invalid(&mut self, why: impl Into<String>) {
        self.invalid = Some(Unreadable(why.into()));
    }
}
