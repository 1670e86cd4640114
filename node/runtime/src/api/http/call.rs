//! One request to the services, over HTTP or gRPC. It sends commands and queries, and collects the positions (partition and
//! offset) that it has read or written. The response has them as a session token, with which a later read sees at least the same
//! data.
//!
//! The handlers of the node use a [`Call`] directly. The handlers of a program get it as a [`Caller`](super::Caller), which
//! adds the types of a service and checks rights.
//!
//! Reads are as fresh as the client requests. Reads that are part of a change are linearizable. The *sources* of a service are
//! the topics and other services whose records it reads. An *aggregate* is the entity with one key in a service.
use super::{
    consistency::{self, Freshness, ReturnedPositions},
    idempotency::{self, IdempotencyKey},
    openapi::Document,
    problem::{Problem, ProblemKind, ProblemKinds},
    session_token::{self, Session},
};
use crate::{
    api::{
        entrance::{Audited, Entrance},
        reader::{
            follow::{self, OnTrim, RecordStream},
            position,
        },
        shared::Shared,
    },
    engine::{
        calls::{CommandAnswer, CommandError, CommandOptions, QueryResult, Selection, Services, hash_of_key},
        people::{People, PeopleError},
    },
    security::{
        access::{NotSignedIn, Principal, Right, Write, WriteKind},
        audit::Outcome,
        authentication::RequestAudit,
    },
    service::{CommandId, Page, partition_of},
};
use axum::{
    extract::FromRequestParts,
    http::{Extensions, HeaderMap, HeaderValue, request::Parts},
};
use bytes::Bytes;
use corduroy_contract::SEALED_PREFIX;
use corduroy_log::{Consistency, Log, LogError, Timestamp};
use corduroy_proto::runtime::{Position, QueryAnswer, command_call, query_call};
use futures::{
    StreamExt as _,
    future::{self, BoxFuture},
};
use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed};

/// How long a read waits until a service has read its sources up to the client's session token.
const SOURCES_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the waiting read checks the progress of the service.
const SOURCES_POLL: Duration = Duration::from_millis(20);
/// A list with more rows counts as a read of records, of which a sender may have only a few at once.
const SHORT_LIST: u32 = 200;

/// State that all HTTP and gRPC handlers of a node share.
pub(crate) struct HandlerState {
    pub(crate) shared: Shared,
    pub(crate) services: Services,
    /// The host names of the node, in lower case.
    pub(crate) host_names: Vec<String>,
    /// The values of [`Builder::share`](crate::Builder::share).
    pub(crate) values: Extensions,
    pub(crate) problems: ProblemKinds,
    pub(crate) document: Document,
    /// The key lookups of the program, by service.
    pub(crate) key_lookups: BTreeMap<&'static str, KeyLookup>,
    pub(crate) returned: ReturnedPositions,
}

/// Takes the name or the key of an aggregate, and returns its key.
pub(crate) type KeyLookup = Arc<dyn Fn(Call, String) -> BoxFuture<'static, Result<String, Problem>> + Send + Sync>;

impl HandlerState {
    /// The state of a node whose program adds nothing.
    pub(crate) fn new(shared: &Shared) -> Self {
        HandlerState {
            shared: shared.clone(),
            services: shared.services(),
            host_names: super::origin::names(shared.config()),
            values: Extensions::new(),
            problems: ProblemKinds::default(),
            document: Document::default(),
            key_lookups: BTreeMap::new(),
            returned: ReturnedPositions::default(),
        }
    }
}

impl fmt::Debug for HandlerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerState").field("node", &self.shared.node()).finish_non_exhaustive()
    }
}

/// What a request does to the services.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Intent {
    Read(Freshness),
    /// It sends commands. They take effect once, even if the request is sent again with the same idempotency key.
    Change,
}

/// A request to the services: sends commands and queries, and collects the headers of the response. An axum extractor.
/// Clones belong to the same request.
#[derive(Clone)]
pub(crate) struct Call(Arc<Inner>);

struct Inner {
    state: Arc<HandlerState>,
    principal: Principal,
    audit: Option<RequestAudit>,
    session: Session,
    freshness: Freshness,
    /// `None` for reads.
    fingerprint: Option<Fingerprint>,
    key: OnceLock<IdempotencyKey>,
    /// Whether a handler has extracted the call. Only then does the response get the headers of the call.
    is_used: AtomicBool,
    progress: Mutex<Progress>,
    service_names: OnceLock<Vec<String>>,
}

/// Hash of a request, to detect a different request with the same idempotency key.
#[derive(Default)]
struct Fingerprint {
    /// Gets the body while the extractors read it.
    hasher: Mutex<Xxh3Default>,
    /// The hash at the first command, which all later commands use, too.
    hash: OnceLock<u64>,
    /// The request has sealed a value. Then it has personal data, and a stored hash of it would confirm guesses.
    has_sealed: AtomicBool,
    /// Hash of the credentials with which the program signs its client in.
    client: OnceLock<u64>,
}

impl Fingerprint {
    /// The hash of the request, or that of its command if the request may have personal data. A retry seals its values again, which
    /// gives the same ciphertext.
    fn for_command(&self, what: &command_call::What) -> u64 {
        if let command_call::What::Command(command) = what
            && (self.has_sealed.load(Ordering::Relaxed) || has_sealed_value(command))
        {
            return xxh3_64_with_seed(command, self.client.get().copied().unwrap_or(0));
        }
        *self.hash.get_or_init(|| self.hasher.lock().unwrap_or_else(PoisonError::into_inner).digest())
    }
}

/// Whether an encoded command has a sealed value. A handler may have sealed it with a handle that knows nothing of the request.
fn has_sealed_value(command: &[u8]) -> bool {
    command.windows(SEALED_PREFIX.len()).any(|bytes| bytes == SEALED_PREFIX.as_bytes())
}

#[derive(Default)]
struct Progress {
    seen: Session,
    /// Lowest and highest log time of the results that were read.
    oldest: Option<Timestamp>,
    newest: Option<Timestamp>,
    commands: usize,
    replays: usize,
    /// Number of commands that have taken effect, or still may.
    effects: usize,
    /// How many numbers each sequence has given out: see [`Call::next_number`].
    sequences: BTreeMap<(&'static str, Sequence), u32>,
}

/// The counters that a request keeps for each service, so that each of its commands and new keys gets a different id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sequence {
    Commands,
    NewKeys,
}

/// One command of a request.
pub(crate) struct Command<'a> {
    /// Each command of a request has its own id, and a repeated request must use the same one.
    pub(crate) id: CommandId,
    pub(crate) at: ServicePartition<'a>,
    /// The key of the aggregate.
    pub(crate) key: &'a str,
    pub(crate) what: command_call::What,
    /// See [`CommandOptions::user`].
    pub(crate) user: Option<String>,
}

/// A partition of a service, written `order/2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServicePartition<'s> {
    pub(crate) service: &'s str,
    pub(crate) partition: u32,
}

impl fmt::Display for ServicePartition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.partition)
    }
}

impl<State: Sync> FromRequestParts<State> for Call {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        let Some(call) = parts.extensions.get::<Result<Call, Problem>>() else {
            return Err(Problem::bug("this handler is not connected to a node: add it to the `Routes` of the program"));
        };
        let call = call.clone()?;
        call.0.is_used.store(true, Ordering::Relaxed);
        Ok(call)
    }
}

impl Audited for Call {
    fn request_audit(&self) -> Option<RequestAudit> {
        self.0.audit.clone()
    }
}

/// The request and its sender.
impl Call {
    /// Begins the call of a request with these headers and extensions. It fails for an invalid idempotency key.
    pub(crate) fn new(
        state: &Arc<HandlerState>,
        principal: Principal,
        headers: &HeaderMap,
        extensions: &Extensions,
        intent: Intent,
    ) -> Result<Self, Problem> {
        let (freshness, key) = match intent {
            Intent::Read(freshness) => (freshness, None),
            Intent::Change => (Freshness::Linearizable, IdempotencyKey::of(headers)?),
        };

        Ok(Call(Arc::new(Inner {
            state: state.clone(),
            principal,
            audit: extensions.get().cloned(),
            session: session_token::of(headers),
            freshness,
            fingerprint: matches!(intent, Intent::Change).then(Fingerprint::default),
            key: key.map_or_else(OnceLock::new, OnceLock::from),
            is_used: AtomicBool::new(false),
            progress: Mutex::default(),
            service_names: OnceLock::new(),
        })))
    }

    pub(crate) fn state(&self) -> &HandlerState {
        &self.0.state
    }

    pub(crate) fn principal(&self) -> &Principal {
        &self.0.principal
    }

    pub(crate) fn services(&self) -> &Services {
        &self.0.state.services
    }

    pub(crate) fn log(&self) -> Result<&Log, Problem> {
        self.services().log().map_err(|error| Problem::new(ProblemKind::NO_QUORUM, error.to_string()))
    }

    /// Access to the log on behalf of the sender, with checks of its rights.
    pub(crate) fn entrance(&self) -> Entrance<'_> {
        Entrance { shared: &self.0.state.shared, principal: self.principal(), request: self, began: Instant::now() }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The clock of this machine, or the log time of the results if that is later.
    pub(crate) fn now(&self) -> Timestamp {
        self.progress().newest.unwrap_or_default().max(clock())
    }

    /// Resolves when the sender of the request loses a right. A stream that needs the right ends then.
    pub(crate) async fn access_lost(&self, right: Right<'_>) {
        if let Ok(log) = self.log() {
            let denied = self.principal().access_lost(log, right).await;
            self.0.audit.iter().for_each(|audit| audit.refuse(&denied, ""));
        }
    }

    /// Tells the audit log what the request changes, if its path does not: an id, a URL.
    pub(crate) fn audit_object(&self, object: &str) {
        self.0.audit.iter().for_each(|audit| audit.add_object(object));
    }

    /// Makes the audit log record this request with its outcome, although its route is not for operators alone.
    pub(crate) async fn begin_change(&self) -> Result<(), Problem> {
        match &self.0.audit {
            Some(audit) => Ok(audit.begin_change(false).await?),
            None => Ok(()),
        }
    }

    /// Tells the audit log that a change has failed, although its response is no error.
    pub(crate) fn audit_failure(&self, reason: &str) {
        self.0.audit.iter().for_each(|audit| audit.finish(Outcome::Failed, reason, None));
    }
}

/// The partitions of the services.
impl Call {
    /// Number of partitions of a service.
    pub(crate) fn partitions(&self, service: &str) -> Result<u32, Problem> {
        self.services().partitions(service).filter(|count| *count > 0).ok_or_else(|| {
            let unknown = || format!("service {service:?} is not available yet: this node does not know its topic");
            let detail = self.services().registry.describe_shortage(service).unwrap_or_else(unknown);
            Problem::new(ProblemKind::NO_QUORUM, detail).with("partition", service)
        })
    }

    /// The partition of an aggregate.
    pub(crate) fn locate<'s>(&self, service: &'s str, key: &str) -> Result<ServicePartition<'s>, Problem> {
        Ok(ServicePartition { service, partition: partition_of(key, self.partitions(service)?) })
    }

    /// The partitions of a service, or of all services of the cluster.
    pub(crate) fn service_partitions(&self, service: Option<&str>) -> Vec<ServicePartition<'_>> {
        let names = self.0.service_names.get_or_init(|| self.services().started()).iter().map(String::as_str);
        let chosen = names.filter(|name| service.is_none_or(|service| service == *name));

        let mut found = Vec::new();
        for service in chosen {
            let partitions = 0..self.services().partitions(service).unwrap_or(0);
            found.extend(partitions.map(|partition| ServicePartition { service, partition }));
        }
        found
    }
}

/// Commands.
impl Call {
    /// The idempotency key of the request. One is generated if the client has sent none.
    pub(crate) fn key(&self) -> &IdempotencyKey {
        self.0.key.get_or_init(|| IdempotencyKey::generated(self.services().new_id()))
    }

    /// Uses `text` as the idempotency key if the request has no `Idempotency-Key` header.
    pub(super) fn set_default_key(&self, text: &str) -> Result<(), Problem> {
        let given = IdempotencyKey::parse(text)?;
        self.0.key.get_or_init(|| given);
        Ok(())
    }

    /// The id of the first command that this request sends to a service. The ids of later commands are derived from it.
    pub(crate) fn command_id(&self, service: &str) -> CommandId {
        self.key().id(self.principal().name(), service)
    }

    /// Returns the next number of a sequence of this request, starting at 0.
    pub(super) fn next_number(&self, service: &'static str, sequence: Sequence) -> u32 {
        let mut progress = self.progress();
        let count = progress.sequences.entry((service, sequence)).or_default();
        *count += 1;
        *count - 1
    }

    /// Adds a part of the request to its fingerprint: the hash with which a partition tells a retry from a different request
    /// with the same idempotency key.
    pub(crate) fn add_to_fingerprint(&self, parts: &[&[u8]]) {
        if let Some(Fingerprint { hasher, .. }) = &self.0.fingerprint {
            let mut hasher = hasher.lock().unwrap_or_else(PoisonError::into_inner);
            parts.iter().for_each(|part| hasher.update(part));
        }
    }

    /// Adds the credentials with which the program signs its client in. They also count if the rest of the request does not.
    pub(super) fn set_client(&self, credentials: &[u8]) {
        if let Some(Fingerprint { client, .. }) = &self.0.fingerprint {
            client.get_or_init(|| xxh3_64(credentials));
        }
    }

    /// The handle for personal data. Once it has sealed a value, no hash of the request is stored.
    pub(crate) fn people(&self) -> People {
        let call = self.clone();
        self.services().people().with_before_seal(Arc::new(move || call.begin_sealing()))
    }

    fn begin_sealing(&self) -> Result<(), PeopleError> {
        let Some(Fingerprint { hash, has_sealed, .. }) = &self.0.fingerprint else { return Ok(()) };
        if hash.get().is_some() {
            let why = "a handler must seal before it sends its first command: that command has stored a hash of the plain request";
            return Err(PeopleError::Invalid(why.into()));
        }

        has_sealed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The fingerprint for a command to the aggregate with this key. Never 0. It includes the key, so that a retry whose handler
    /// chooses another aggregate is refused. Otherwise the handler would mistake the stored reply for a reply of that aggregate.
    fn fingerprint(&self, key: &str, what: &command_call::What) -> u64 {
        let of_request = self.0.fingerprint.as_ref().map_or(0, |fingerprint| fingerprint.for_command(what));
        // Credentials can be revoked, and created again with the same name. The new holder must not get the stored
        // answers of the old one, so the time of their creation is part of the hash.
        xxh3_64_with_seed(key.as_bytes(), of_request ^ self.principal().created().0).max(1)
    }

    /// Executes a command, and returns its encoded reply.
    pub(crate) fn send<'a>(&'a self, command: Command<'a>) -> BoxFuture<'a, Result<Bytes, Problem>> {
        Box::pin(async move {
            let Command { id, at, key, what, user } = command;
            let options = CommandOptions {
                is_client_key: self.key().is_from_client(),
                request: hash_of_key(self.key().text()),
                principal: Some(self.principal().name()).filter(|name| !name.is_empty()).map(str::to_owned),
                user,
                timeout: self.services().default_timeout(),
                ..CommandOptions::new(id)
            };
            let fingerprint = self.fingerprint(key, &what);

            let bytes = key.len() + what.encoded_len();
            let write = Write { kind: WriteKind::Command, topic: at.service, partition: at.partition, bytes };
            let place = self.entrance().begin_write(write, options.timeout).await;
            let busy = |error: LogError| Problem::of_command(&CommandError::Busy(error.to_string()), &at.to_string());
            let sent = place.map_err(busy)?.send();

            // From now on the command may take effect.
            self.progress().effects += 1;
            let answer = self.services().send(at.service, at.partition, key, what, fingerprint, &options).await;
            sent.finish();
            self.record_answer(&answer);
            answer.map(|answer| answer.value).map_err(|error| Problem::of_command(&error, &at.to_string()))
        })
    }

    /// Adds the positions of an answer to the session token of the response.
    fn record_answer(&self, answer: &Result<CommandAnswer<Bytes>, CommandError>) {
        let (positions, is_replay) = match answer {
            Ok(answer) => (&answer.positions[..], answer.replayed),
            Err(CommandError::Refused(refusal)) => (&refusal.positions[..], refusal.replayed),
            Err(_) => (&[][..], false),
        };
        self.0.state.returned.record(positions);

        let has_no_effect = !matches!(answer, Ok(_) | Err(CommandError::Unknown(_)));
        let mut progress = self.progress();
        progress.seen.observe(positions);
        progress.commands += 1;
        progress.replays += usize::from(is_replay);
        progress.effects -= usize::from(has_no_effect);
    }
}

/// Queries.
impl Call {
    /// The consistency of reads from a partition.
    pub(crate) fn consistency(&self, at: ServicePartition<'_>) -> Consistency {
        self.0.freshness.of(&self.0.session, &self.0.state.returned, at.service, at.partition)
    }

    /// Whether the client has asked for the data of this node, even without a quorum.
    pub(crate) fn is_stale(&self) -> bool {
        self.0.freshness == Freshness::Stale
    }

    /// The consistency of reads for which no session token has a position.
    pub(crate) fn consistency_without_session(&self) -> Consistency {
        if self.is_stale() { Consistency::Stale } else { Consistency::Linearizable }
    }

    /// Sends any query to a partition.
    pub(crate) fn query<'a>(
        &'a self,
        at: ServicePartition<'a>,
        what: query_call::What,
    ) -> BoxFuture<'a, Result<QueryAnswer, Problem>> {
        Box::pin(self.query_with(at, what, self.consistency(at)))
    }

    pub(super) async fn query_with(
        &self,
        at: ServicePartition<'_>,
        what: query_call::What,
        consistency: Consistency,
    ) -> Result<QueryAnswer, Problem> {
        self.record_read(at, self.services().query(at.service, at.partition, what, consistency).await)
    }

    /// Reads up to `limit` aggregates of some partitions with their encoded states, ordered by key.
    pub(crate) fn list<'a>(
        &'a self,
        service: &'a str,
        partitions: Range<u32>,
        selection: Selection<'a>,
        after: String,
        limit: u32,
    ) -> BoxFuture<'a, Result<Page<Bytes>, Problem>> {
        Box::pin(async move {
            if limit == 0 {
                return Err(Problem::malformed("limit", "expected a number from 1 to 10000"));
            }

            // Each partition returns up to `limit` states.
            let _slot = if limit > SHORT_LIST { Some(self.entrance().share().read_slot().await) } else { None };

            let after = after.as_str();
            let pages = partitions.map(|partition| async move {
                let at = ServicePartition { service, partition };
                let page = self.services().page(service, partition, selection, after, limit, self.consistency(at));
                self.record_read(at, page.await)
            });
            let mut page = Page::merge(future::try_join_all(pages).await?);
            page.truncate(limit as usize);
            Ok(page)
        })
    }

    /// Follows partitions of a topic, within the sender's share of the node. Checks no rights.
    pub(crate) fn follow(
        &self,
        topic: &str,
        partitions: &[u32],
        from: &position::Position,
        on_trim: OnTrim,
    ) -> Result<RecordStream, Problem> {
        let share = self.entrance().share();
        let waiting = self.entrance().begin_wait(partitions.len()).ok_or(NotSignedIn::OverQuota)?;
        let records = follow::follow_within(Some(&share), self.log()?, topic, partitions, from, on_trim);
        let records = records.map_err(|error| Problem::of_read(&error, topic))?;
        Ok(records
            .inspect(move |_| {
                let _until_the_stream_ends = &waiting;
            })
            .boxed())
    }

    /// The offsets that a partition of a topic keeps.
    pub(crate) async fn offsets(&self, at: ServicePartition<'_>) -> Result<Range<u64>, Problem> {
        let consistency = self.consistency(at);
        let offsets = self.log()?.offsets(at.service, at.partition, consistency).await;
        offsets.map_err(|error| Problem::of_read(&error, &at.to_string()))
    }

    /// The offset up to which a partition has read each partition of its sources.
    async fn source_offsets(&self, at: ServicePartition<'_>) -> Result<Session, Problem> {
        let mut read = Session::default();
        read.observe(&self.query(at, query_call::What::Sources(true)).await?.sources);
        Ok(read)
    }

    /// Waits until a partition has read its sources up to the session token of the client.
    pub(super) async fn catch_up(&self, at: ServicePartition<'_>) -> Result<(), Problem> {
        let sources = Vec::from_iter(self.services().registry.listens(at.service).iter().map(String::as_str));
        let seen = self.0.session.of_topics(&sources);
        if seen.is_empty() || self.is_stale() {
            return Ok(());
        }

        let began = Instant::now();
        loop {
            let read = self.source_offsets(at).await?;
            let is_missing = |seen: &&Position| read.offset(&seen.topic, seen.partition).unwrap_or(0) < seen.offset;
            let Some(missing) = seen.iter().find(is_missing) else { return Ok(()) };

            if began.elapsed() >= SOURCES_TIMEOUT {
                let detail = format!("{}/{} is not read up to the session token yet", missing.topic, missing.partition);
                return Err(Problem::new(ProblemKind::NO_QUORUM, detail).with("partition", at.to_string()));
            }
            tokio::time::sleep(SOURCES_POLL).await;
        }
    }

    /// Number of records of its sources that a partition has not read yet.
    pub(super) async fn lag(&self, at: ServicePartition<'_>) -> Result<u64, Problem> {
        // The ends are read last, so the lag is never too small.
        let read = self.source_offsets(at).await?;

        let mut sources = Vec::new();
        for topic in self.services().registry.listens(at.service) {
            let partitions = 0..self.services().partitions(topic).unwrap_or(0);
            sources.extend(partitions.map(|partition| ServicePartition { service: topic, partition }));
        }
        let offsets = future::try_join_all(sources.iter().map(|source| self.offsets(*source))).await?;

        let unread = sources.iter().zip(offsets).map(|(source, offsets)| {
            offsets.end.saturating_sub(read.offset(source.service, source.partition).unwrap_or(0))
        });
        Ok(unread.fold(0, u64::saturating_add))
    }

    /// Adds the position of a result to the session token of the response.
    pub(super) fn record_read<T>(
        &self,
        at: ServicePartition<'_>,
        found: Result<QueryResult<T>, LogError>,
    ) -> Result<T, Problem> {
        let QueryResult { value, position, time } = found.map_err(|error| Problem::of_read(&error, &at.to_string()))?;
        let positions = [position];
        if !self.is_stale() {
            self.0.state.returned.record(&positions);
        }

        let mut progress = self.progress();
        progress.seen.observe(&positions);
        progress.oldest = Some(progress.oldest.map_or(time, |oldest| older(oldest, time)));
        progress.newest = progress.newest.max(Some(time));
        Ok(value)
    }
}

/// The response.
impl Call {
    pub(super) fn is_used(&self) -> bool {
        self.0.is_used.load(Ordering::Relaxed)
    }

    /// The idempotency key for the response. `None` for reads.
    pub(super) fn reply_key(&self) -> Option<&str> {
        self.0.fingerprint.as_ref().map(|_| self.key().text())
    }

    /// The problem for the response. If another command of the request has taken effect, or still may, a problem like
    /// `no-quorum` becomes `outcome-unknown`, so that the client repeats the request with the same key.
    pub(crate) fn final_problem(&self, problem: Problem) -> Problem {
        let problem = if self.progress().effects > 0 { problem.executed_in_part() } else { problem };
        problem.with_kinds(&self.0.state.problems)
    }

    pub(crate) fn reply_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let key = self.reply_key().and_then(|key| HeaderValue::from_str(key).ok());
        headers.extend(key.map(|key| (idempotency::HEADER, key)));

        let progress = self.progress();
        if progress.commands > 0 && progress.commands == progress.replays {
            headers.insert(idempotency::REPLAY, HeaderValue::from_static("true"));
        }
        if let (Freshness::Stale | Freshness::Nearby, Some(oldest)) = (self.0.freshness, progress.oldest) {
            let age = (oldest != NO_TIME).then(|| clock().0.saturating_sub(oldest.0) / 1000);
            headers.extend(age.map(|age| (consistency::AGE, HeaderValue::from(age))));
            let position = HeaderValue::from_str(&progress.seen.describe()).ok();
            headers.extend(position.map(|position| (consistency::POSITION, position)));
        }

        let session = progress.seen.clone().merged(&self.0.session);
        headers.extend(session_token::header(&session).map(|token| (session_token::HEADER, token)));
        headers
    }
}

/// The log time of a partition that was never written.
const NO_TIME: Timestamp = Timestamp(0);

/// The older of the log times of two reads. [`NO_TIME`] only if neither has a time.
fn older(one: Timestamp, other: Timestamp) -> Timestamp {
    if one == NO_TIME || other == NO_TIME { one.max(other) } else { one.min(other) }
}

/// The time by the clock of this machine.
fn clock() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(now.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
impl HandlerState {
    /// The state of a node without a log and without a cluster key.
    pub(crate) fn for_tests() -> Arc<Self> {
        let config = crate::security::keys::tests::config(&corduroy_tls::ClusterKey::generate([7; 16]));
        Arc::new(HandlerState::new(&Shared::for_tests(crate::config::NodeConfig { cluster_key: None, ..config })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request to change something, with this body.
    fn request(body: &str) -> Call {
        let state = HandlerState::for_tests();
        let call = Call::new(&state, Principal::anyone(), &HeaderMap::new(), &Extensions::new(), Intent::Change);
        let call = call.expect("a valid request");
        call.add_to_fingerprint(&[body.as_bytes()]);
        call
    }

    fn fingerprint(call: &Call, command: &'static str) -> u64 {
        call.fingerprint("key", &command_call::What::Command(command.into()))
    }

    #[test]
    fn fingerprint_of_a_request_that_seals_ignores_its_body() {
        let sealing = |body, command| {
            let call = request(body);
            call.begin_sealing().expect("no command was sent");
            fingerprint(&call, command)
        };
        assert_eq!(sealing("Ada", "open"), sealing("Bob", "open"));
        assert_ne!(sealing("Ada", "open"), sealing("Ada", "close"));

        let [ada, bob] = ["Ada", "Bob"].map(request);
        assert_eq!(fingerprint(&ada, "set sealed1:AB:7"), fingerprint(&bob, "set sealed1:AB:7"));
        assert_ne!(fingerprint(&ada, "open"), fingerprint(&bob, "open"));
    }

    #[test]
    fn clients_of_the_program_have_other_fingerprints_if_they_seal() {
        let [ada, bob] = ["Bearer a", "Bearer b"].map(|credentials| {
            let call = request("");
            call.set_client(credentials.as_bytes());
            fingerprint(&call, "set sealed1:AB:7")
        });
        assert_ne!(ada, bob);
    }

    #[test]
    fn sealing_after_a_command_is_refused() {
        let call = request("Ada");
        fingerprint(&call, "open");
        assert!(call.begin_sealing().is_err_and(|error| error.to_string().contains("seal before")));
    }

    #[test]
    fn partly_executed_request_has_an_unknown_outcome() {
        let state = HandlerState::for_tests();
        let call = Call::new(&state, Principal::anyone(), &HeaderMap::new(), &Extensions::new(), Intent::Change);
        let call = call.expect("a valid request");
        let record = |answer| {
            call.progress().effects += 1;
            call.record_answer(&answer);
        };
        let no_quorum = || CommandError::NoQuorum("no leader".into());
        let problem = || call.final_problem(Problem::of_command(&no_quorum(), "order/1"));

        record(Err(no_quorum()));
        assert_eq!(problem().name(), "no-quorum", "nothing was executed");

        record(Ok(CommandAnswer { value: Bytes::new(), positions: Vec::new(), replayed: false }));
        assert_eq!((problem().name(), problem().retry_after()), ("outcome-unknown", None));
        assert_eq!(call.final_problem(Problem::unknown("order", "7")).name(), "unknown-order", "a final answer");
    }
}
