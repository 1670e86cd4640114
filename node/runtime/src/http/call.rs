//! One request to the services, over HTTP or gRPC. Keeps the positions that the request has read or written, for the
//! session token in the response.
//!
//! Reads are as fresh as the client requests. Reads that are part of a mutation are linearizable.
use super::{
    consistency::{self, Freshness, HandlerState},
    idempotency::{self, IdempotencyKey},
    pages::{Chunk, Page},
    problem::Problem,
    session::{self, Session},
};
use crate::{
    access::{Principal, Right},
    audit::Outcome,
    authentication::RequestAudit,
    client::{AggregateHistory, CommandAnswer, CommandError, CommandOptions, QueryResult, ReplayEnd, Services},
    entrance::Audited,
    service::{At, Contract, FoundPage, IndexKey, IndexQuery, Service, Storable as _, Ticket, partition_of},
};
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use corduroy_log::{Consistency, Log, LogError, Timestamp};
use corduroy_proto::runtime::{Position, QueryAnswer, ScanCall, command_call, query_call};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long a read waits until a service has read its sources up to the client's session token, and how often it
/// checks.
const SOURCES_TIMEOUT: Duration = Duration::from_secs(2);
const SOURCES_POLL: Duration = Duration::from_millis(20);

/// A request to the services: sends commands and queries, and collects the headers of the response.
#[derive(Debug)]
pub struct Call {
    services: Services,
    freshness: Freshness,
    state: Arc<HandlerState>,
    principal: Principal,
    audit: Option<RequestAudit>,
    session: Session,
    /// Hash of the request, to detect another one with the same idempotency key. `None` for reads.
    fingerprint: Option<u64>,
    /// Set only for mutations.
    key: OnceLock<IdempotencyKey>,
    progress: Mutex<Progress>,
    service_names: OnceLock<Vec<String>>,
}

#[derive(Debug, Default)]
struct Progress {
    seen: Session,
    /// Lowest and highest log time of the results that were read.
    oldest: Option<Timestamp>,
    newest: Option<Timestamp>,
    commands: usize,
    replays: usize,
    /// Number of commands that have taken effect, or still may.
    effects: usize,
}

impl Audited for Call {
    fn request_audit(&self) -> Option<RequestAudit> {
        self.audit.clone()
    }
}

impl Call {
    /// Creates a call that only reads.
    pub(crate) fn read(
        services: Services,
        state: Arc<HandlerState>,
        principal: &Principal,
        headers: &HeaderMap,
        freshness: Freshness,
    ) -> Self {
        let principal = principal.clone();
        let session = session::of(headers);
        let progress = Mutex::default();
        Call {
            services,
            freshness,
            state,
            principal,
            audit: None,
            session,
            fingerprint: None,
            key: OnceLock::new(),
            service_names: OnceLock::new(),
            progress,
        }
    }

    /// Creates a call that changes something. It takes effect once, even if the request is sent again with the same
    /// idempotency key.
    pub(crate) fn mutation(
        services: Services,
        state: Arc<HandlerState>,
        principal: &Principal,
        headers: &HeaderMap,
        fingerprint: u64,
    ) -> Result<Self, Problem> {
        let call = Call::read(services, state, principal, headers, Freshness::Linearizable);
        if let Some(given) = IdempotencyKey::of(headers)? {
            call.key.get_or_init(|| given);
        }
        // A later holder of the name gets neither the stored answer nor a second effect.
        Ok(Call { fingerprint: Some((fingerprint ^ principal.created().0).max(1)), ..call })
    }

    /// Connects the call to the audit record of the request with these extensions.
    pub(crate) fn audited(self, extensions: &Extensions) -> Self {
        Call { audit: extensions.get().cloned(), ..self }
    }

    /// Tells the audit log what a [`Route`](super::Route) or a gRPC method changes, if its path does not: an id, a URL.
    pub fn audit_object(&self, object: &str) {
        self.audit.iter().for_each(|audit| audit.add_object(object));
    }

    /// Leaves the idempotency key out of the response.
    pub(super) fn hide_key(&mut self) {
        self.fingerprint = None;
    }

    /// Makes the audit log record this request with its outcome, although its route is not for operators alone.
    pub(crate) async fn begin_change(&self) -> Result<(), Problem> {
        match &self.audit {
            Some(audit) => Ok(audit.begin_change(false).await?),
            None => Ok(()),
        }
    }

    /// Tells the audit log that a change has failed, although its response is no error.
    pub(crate) fn audit_failure(&self, reason: &str) {
        self.audit.iter().for_each(|audit| audit.finish(Outcome::Failed, reason, None));
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The sender of the request.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The client that sends its commands and queries.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// The idempotency key for the response. `None` for reads.
    pub fn reply_key(&self) -> Option<&str> {
        self.fingerprint.map(|_| self.key().text())
    }

    /// The current time in microseconds since 1970: the clock of this machine, or the log time of the results if that
    /// is later.
    pub fn now(&self) -> u64 {
        self.progress().newest.map_or(0, |newest| newest.0).max(clock())
    }

    /// The consistency of reads from a partition.
    fn consistency<S: Contract>(&self, partition: u32) -> Consistency {
        self.freshness.of(&self.session, &self.state, S::NAME, partition)
    }

    /// Whether the client has asked for the data of this node, even without a quorum.
    pub(crate) fn is_stale(&self) -> bool {
        self.freshness == Freshness::Stale
    }

    /// Whether reads from a partition are linearizable.
    pub fn is_linearizable<S: Contract>(&self, partition: u32) -> bool {
        self.consistency::<S>(partition) == Consistency::Linearizable
    }

    /// The idempotency key of the request. One is generated if the client sent none.
    pub fn key(&self) -> &IdempotencyKey {
        self.key.get_or_init(|| IdempotencyKey::generated(self.services.new_id()))
    }

    /// The id of the command that this request sends to a service. Derive others from it if there are several.
    pub fn command_id(&self, service: &str) -> Ticket {
        self.key().id(self.principal.name(), service)
    }

    /// Uses `text` as the idempotency key if the request has no `Idempotency-Key` header.
    pub fn set_default_key(&self, text: &str) -> Result<(), Problem> {
        let given = IdempotencyKey::parse(text)?;
        self.key.get_or_init(|| given);
        Ok(())
    }

    /// Number of partitions of a service.
    pub fn partitions<S: Contract>(&self) -> Result<u32, Problem> {
        self.partitions_of(S::NAME)
    }

    pub(crate) fn partitions_of(&self, service: &str) -> Result<u32, Problem> {
        self.services.partitions(service).filter(|count| *count > 0).ok_or_else(|| {
            let detail = self.services.registry.describe_shortage(service).unwrap_or_else(|| {
                format!("service {service:?} is not available yet: this node does not know its topic")
            });
            Problem::new("no-quorum", detail).with("partition", service)
        })
    }

    /// The partition of a key.
    pub fn partition_of<S: Contract>(&self, key: &str) -> Result<u32, Problem> {
        Ok(partition_of(key, self.partitions::<S>()?))
    }

    /// Executes a command with the idempotency key of the request.
    pub async fn command<S: Contract>(&self, key: &str, command: &S::Command) -> Result<S::Reply, Problem> {
        self.command_in::<S>(self.partition_of::<S>(key)?, key, command).await
    }

    /// Like [`Call::command`], for a partition that is given by number.
    pub async fn command_in<S: Contract>(
        &self,
        partition: u32,
        key: &str,
        command: &S::Command,
    ) -> Result<S::Reply, Problem> {
        let answered = self.command_as::<S>(self.command_id(S::NAME), partition, key, command).await;
        let answered = answered.map_err(|error| Problem::of_command(&error, &partition_name::<S>(partition)))?;
        Ok(answered.value)
    }

    /// Executes one of several commands of a request. Each needs its own `id`. A repeated request must send it to the
    /// same aggregate: otherwise its handler would take the stored reply for one of that other aggregate.
    pub async fn command_as<S: Contract>(
        &self,
        id: Ticket,
        partition: u32,
        key: &str,
        command: &S::Command,
    ) -> Result<CommandAnswer<S::Reply>, CommandError> {
        self.command_for::<S>(None, id, partition, key, command).await
    }

    /// As [`Call::command_as`], for an end user: see [`CommandOptions::user`].
    pub(super) async fn command_for<S: Contract>(
        &self,
        user: Option<String>,
        id: Ticket,
        partition: u32,
        key: &str,
        command: &S::Command,
    ) -> Result<CommandAnswer<S::Reply>, CommandError> {
        let mut options = CommandOptions { user, ..self.begin_command(id) };
        options.fingerprint = self.fingerprint.map_or(0, |request| xxh3_64_with_seed(key.as_bytes(), request).max(1));
        self.record_answer(self.services.command_to::<S>(partition, key, command, &options).await)
    }

    /// Executes a command that a client has encoded. Returns the encoded reply.
    pub(crate) async fn public_command(
        &self,
        at: &ServicePartition<'_>,
        key: &str,
        command: Bytes,
    ) -> Result<Bytes, Problem> {
        let options = self.begin_command(self.command_id(at.service));
        let what = command_call::What::PublicCommand(command);
        let answer = self.services.send(at.service, at.partition, key, what, options.fingerprint, &options).await;
        Ok(self.record_answer(answer).map_err(|error| Problem::of_command(&error, &at.to_string()))?.value)
    }

    /// Returns the options of a command. From now on it may take effect, until its answer is recorded.
    fn begin_command(&self, id: Ticket) -> CommandOptions {
        self.progress().effects += 1;
        CommandOptions {
            is_client_key: self.key().is_from_client(),
            request: crate::client::hash_of_key(self.key().text()),
            fingerprint: self.fingerprint.unwrap_or_default(),
            principal: self.principal.name().to_owned(),
            timeout: self.services.default_timeout(),
            ..CommandOptions::new(id)
        }
    }

    /// Executes a dead letter again.
    pub async fn redrive(
        &self,
        id: Ticket,
        at: &ServicePartition<'_>,
        letter: u64,
    ) -> Result<CommandAnswer<()>, CommandError> {
        let options = self.begin_command(id);
        self.record_answer(self.services.redrive(at.service, at.partition, letter, &options).await)
    }

    /// Discards a dead letter.
    pub async fn discard(
        &self,
        id: Ticket,
        at: &ServicePartition<'_>,
        letter: u64,
        reason: &str,
    ) -> Result<CommandAnswer<()>, CommandError> {
        let options = self.begin_command(id);
        self.record_answer(self.services.discard(at.service, at.partition, letter, reason, &options).await)
    }

    /// Resolves when the sender of the request loses a right. A stream that needs it ends then.
    pub async fn access_lost(&self, right: Right<'_>) {
        if let Ok(log) = self.services.log() {
            let denied = self.principal.access_lost(log, right).await;
            self.audit.iter().for_each(|audit| audit.refuse(&denied, ""));
        }
    }

    /// Adds the positions of an answer to the session token of the response.
    fn record_answer<T>(
        &self,
        answered: Result<CommandAnswer<T>, CommandError>,
    ) -> Result<CommandAnswer<T>, CommandError> {
        let mut progress = self.progress();
        progress.commands += 1;
        let has_no_effect = !matches!(answered, Ok(_) | Err(CommandError::Unknown(_)));
        progress.effects -= usize::from(has_no_effect);
        let (positions, replayed) = match &answered {
            Ok(answered) => (&answered.positions[..], answered.replayed),
            Err(CommandError::Refused(refusal)) => (&refusal.positions[..], refusal.replayed),
            Err(_) => (&[][..], false),
        };
        positions.iter().for_each(|position| self.state.record(position));
        progress.seen.observe(positions);
        progress.replays += usize::from(replayed);
        drop(progress);
        answered
    }

    /// Reads the state of an aggregate.
    pub async fn get<S: Contract>(&self, key: &str) -> Result<Option<S::State>, Problem> {
        self.get_in::<S>(self.partition_of::<S>(key)?, key).await
    }

    /// Like [`Call::get`], for a partition that is given by number.
    pub async fn get_in<S: Contract>(&self, partition: u32, key: &str) -> Result<Option<S::State>, Problem> {
        let at = ServicePartition { service: S::NAME, partition };
        let answer = self.query_partition(&at, query_call::What::Get(key.to_owned())).await?;
        let state = answer.aggregates.first().map(|found| S::State::from_answer(&found.state)).transpose();
        state.map_err(|_| Problem::defect("a readable state"))
    }

    /// Reads aggregates of a partition, ordered by key, after the key `after`. The boolean tells whether there are
    /// more.
    pub async fn scan<S: Contract>(
        &self,
        partition: u32,
        prefix: &str,
        after: &str,
        limit: u32,
    ) -> Result<(Vec<(String, S::State)>, bool), Problem> {
        let consistency = self.consistency::<S>(partition);
        let found = self.services.scan::<S>(partition, prefix, after, limit, consistency).await;
        self.record_read::<S, _>(partition, found)
    }

    /// Reads a page of the aggregates of all partitions whose keys begin with `prefix`, with their encoded states. Also
    /// returns the key that the next page starts after, if there may be one.
    pub(crate) async fn list(
        &self,
        service: &str,
        prefix: &str,
        page: &Page,
    ) -> Result<(Vec<(String, Bytes)>, Option<String>), Problem> {
        let fetch = |partition, after, size| async move {
            let scan = ScanCall { prefix: prefix.to_owned(), after, limit: u32::try_from(size).unwrap_or(u32::MAX) };
            let found =
                self.query_partition(&ServicePartition { service, partition }, query_call::What::Scan(scan)).await?;
            let horizon = found.aggregates.last().filter(|_| found.more).map(|last| last.key.clone());
            Ok(Chunk { rows: found.aggregates.into_iter().map(|found| (found.key, found.state)).collect(), horizon })
        };
        page.collect_with_keys(self.partitions_of(service)?, fetch, |_| true).await
    }

    /// Finds aggregates of all partitions by an index. See [`Services::find`].
    pub async fn find<S: Service>(&self, query: &IndexQuery) -> Result<FoundPage<S::State>, Problem> {
        query.check_index::<S>().map_err(|why| Problem::new("fault", why))?;
        query.bounds().map_err(|(name, why)| Problem::malformed(name, why))?;
        let found = self.services.find::<S>(query, |partition| self.consistency::<S>(partition)).await;
        let (page, reads) = found.map_err(|error| Problem::of_read(&error, S::NAME))?;
        reads.into_iter().try_for_each(|read| self.record_read_from(S::NAME, Ok(read)))?;
        Ok(page)
    }

    /// Finds aggregates of a partition by an index, after the key `after`. See [`Services::find_in`].
    pub async fn find_in<S: Service>(
        &self,
        partition: u32,
        by: &IndexKey,
        after: &str,
        limit: u32,
    ) -> Result<FoundPage<S::State>, Problem> {
        let consistency = self.consistency::<S>(partition);
        let found = self.services.find_in::<S>(partition, by, after, limit, consistency).await;
        self.record_read::<S, _>(partition, found)
    }

    /// Reads the state of a partition beside its aggregates.
    pub async fn partition_state<S: Service>(&self, partition: u32) -> Result<S::Partition, Problem> {
        let consistency = self.consistency::<S>(partition);
        self.record_read::<S, _>(partition, self.services.partition_state::<S>(partition, consistency).await)
    }

    /// The partitions of a service, or of all services of the cluster.
    pub fn service_partitions(&self, service: Option<&str>) -> Vec<ServicePartition<'_>> {
        let names = self.service_names.get_or_init(|| self.services.started()).iter().map(String::as_str);
        let of = |service| {
            let partitions = 0..self.services.partitions(service).unwrap_or(0);
            partitions.map(move |partition| ServicePartition { service, partition })
        };
        names.filter(|name| service.is_none_or(|service| service == *name)).flat_map(of).collect()
    }

    /// Sends any query to a partition.
    pub async fn query_partition(
        &self,
        at: &ServicePartition<'_>,
        what: query_call::What,
    ) -> Result<QueryAnswer, Problem> {
        let consistency = self.freshness.of(&self.session, &self.state, at.service, at.partition);
        let found = self.services.query(at.service, at.partition, what, consistency).await;
        self.record_read_from(&at.to_string(), found)
    }

    /// A value that the handlers of this node share ([`Builder::share`](crate::Builder::share)).
    pub fn shared<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.state.shared.get()
    }

    /// The first offset of a partition, and its end.
    pub async fn bounds(&self, at: &ServicePartition<'_>) -> Result<(u64, u64), Problem> {
        let consistency = self.freshness.of(&self.session, &self.state, at.service, at.partition);
        let bounds = self.log()?.offsets(at.service, at.partition, consistency).await;
        bounds.map_err(|error| Problem::of_read(&error, &at.to_string()))
    }

    /// Returns an aggregate as it was at some point.
    pub async fn replay(
        &self,
        at: &ServicePartition<'_>,
        key: &str,
        until: ReplayEnd,
    ) -> Result<AggregateHistory, Problem> {
        let replayed = Box::pin(self.services.replay(at.service, at.partition, key, until)).await;
        replayed.map_err(|error| Problem::of_read(&error, &at.to_string()))
    }

    /// The log of this node.
    pub fn log(&self) -> Result<&Log, Problem> {
        self.services.log().map_err(|error| Problem::new("no-quorum", error.to_string()))
    }

    /// Reads the events of a partition at these ascending offsets. The result can lack the last ones.
    pub async fn events<S: Contract>(&self, partition: u32, offsets: Vec<u64>) -> Result<Vec<(At, S::Event)>, Problem> {
        let seen = offsets.last().map_or(0, |last| last.saturating_add(1));
        // The events exist, so any replica that has applied them can answer.
        let consistency = match self.freshness {
            Freshness::Stale => Consistency::Stale,
            Freshness::Nearby | Freshness::Session | Freshness::Linearizable => Consistency::Session(seen),
        };
        self.record_read::<S, _>(partition, self.services.events::<S>(partition, offsets, consistency).await)
    }

    /// The positions up to which a partition has read its sources.
    pub async fn source_positions<S: Contract>(&self, partition: u32) -> Result<Vec<Position>, Problem> {
        let at = ServicePartition { service: S::NAME, partition };
        let answer = self.query_partition(&at, query_call::What::Sources(true)).await?;
        Ok(answer.sources)
    }

    /// Waits until a partition has read its sources up to the session token of the client.
    pub async fn wait_for_sources<S: Service>(&self, partition: u32) -> Result<(), Problem> {
        let seen = match self.freshness {
            Freshness::Stale => Vec::new(),
            Freshness::Nearby | Freshness::Session | Freshness::Linearizable => {
                let sources = self.services.registry.listens(S::NAME);
                self.session.of_topics(&sources.iter().map(String::as_str).collect::<Vec<_>>())
            }
        };
        let began = Instant::now();
        while !seen.is_empty() {
            let read = self.source_positions::<S>(partition).await?;
            let has = |seen: &&Position| {
                let mut of_this =
                    read.iter().filter(|read| (&read.topic, read.partition) == (&seen.topic, seen.partition));
                seen.offset == 0 || of_this.any(|read| read.offset >= seen.offset)
            };
            let Some(missing) = seen.iter().find(|seen| !has(seen)) else { break };
            if began.elapsed() >= SOURCES_TIMEOUT {
                let detail = format!("{}/{} is not read up to the session token yet", missing.topic, missing.partition);
                return Err(Problem::new("no-quorum", detail).with("partition", partition_name::<S>(partition)));
            }
            tokio::time::sleep(SOURCES_POLL).await;
        }
        Ok(())
    }

    /// The end of a partition.
    pub async fn end<S: Contract>(&self, partition: u32) -> Result<Position, Problem> {
        let at = ServicePartition { service: S::NAME, partition };
        let answer = self.query_partition(&at, query_call::What::Sources(true)).await?;
        Ok(Position { topic: S::NAME.into(), partition, offset: answer.end })
    }

    fn record_read<S: Contract, T>(
        &self,
        partition: u32,
        found: Result<QueryResult<T>, LogError>,
    ) -> Result<T, Problem> {
        self.record_read_from(&partition_name::<S>(partition), found)
    }

    fn record_read_from<T>(&self, partition: &str, found: Result<QueryResult<T>, LogError>) -> Result<T, Problem> {
        let found = found.map_err(|error| Problem::of_read(&error, partition))?;
        if self.freshness != Freshness::Stale {
            self.state.record(&found.position);
        }
        let mut progress = self.progress();
        progress.seen.observe(&[found.position]);
        progress.oldest = Some(progress.oldest.map_or(found.time, |oldest| oldest.min(found.time)));
        progress.newest = progress.newest.max(Some(found.time));
        Ok(found.value)
    }

    /// The problem for the response. If another command of the request has taken effect, or still may, a problem like
    /// `no-quorum` becomes `outcome-unknown`, so that the client repeats the request with the same key.
    pub fn final_problem(&self, problem: Problem) -> Problem {
        let problem = if self.progress().effects > 0 { problem.executed_in_part() } else { problem };
        problem.with_kinds(&self.state.problems)
    }

    /// The headers that every response has.
    pub fn reply_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some(value) = self.reply_key().and_then(|key| HeaderValue::from_str(key).ok()) {
            headers.insert(idempotency::HEADER, value);
        }
        let progress = self.progress();
        if progress.commands > 0 && progress.commands == progress.replays {
            headers.insert(idempotency::REPLAY, HeaderValue::from_static("true"));
        }
        if matches!(self.freshness, Freshness::Stale | Freshness::Nearby)
            && let Some(oldest) = progress.oldest
        {
            headers.insert(consistency::AGE, HeaderValue::from(age(oldest)));
            insert(&mut headers, consistency::POSITION, &progress.seen.describe());
        }
        let session = progress.seen.clone().merged(&self.session);
        headers.extend(session::header(&session).map(|token| (session::HEADER, token)));
        headers
    }
}

/// A partition of a service, written `order/2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServicePartition<'s> {
    /// Name of the service.
    pub service: &'s str,
    /// Number of the partition.
    pub partition: u32,
}

impl fmt::Display for ServicePartition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.partition)
    }
}

fn insert(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// Age of a log time in milliseconds, by the clock of this machine.
fn age(time: Timestamp) -> u64 {
    clock().saturating_sub(time.0) / 1000
}

/// Microseconds since 1970, by the clock of this machine.
fn clock() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_micros()).unwrap_or(u64::MAX)
}

/// The name of a partition, such as `order/2`.
pub fn partition_name<S: Contract>(partition: u32) -> String {
    format!("{}/{partition}", S::NAME)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;

    #[test]
    fn partly_executed_request_has_an_unknown_outcome() {
        let services = <Services>::new(&Registry::default());
        let state = Arc::default();
        let principal = Principal::anyone();
        let call = Call::mutation(services, state, &principal, &HeaderMap::new(), 1).expect("a valid request");
        let answer = |outcome: Result<CommandAnswer<()>, CommandError>| {
            call.begin_command(call.command_id("order"));
            call.record_answer(outcome).is_ok()
        };
        let no_quorum = || CommandError::NoQuorum("no leader".into());
        let problem = || call.final_problem(Problem::of_command(&no_quorum(), "order/1"));
        assert!(!answer(Err(no_quorum())));
        assert_eq!(problem().name(), "no-quorum", "nothing was executed");
        assert!(answer(Ok(CommandAnswer { value: (), positions: Vec::new(), replayed: false })));
        assert_eq!((problem().name(), problem().retry_after()), ("outcome-unknown", None));
        assert_eq!(call.final_problem(Problem::unknown("order", "7")).name(), "unknown-order", "a final answer");
    }
}
