//! [`Caller`]: the axum extractor with which the handlers of the embedding program send commands and queries to a service.
//!
//! An *aggregate* is the entity with one key in a service. A *contract* has the name and the message types of a service, without
//! its logic. The *sources* of a service are the topics and other services whose records it reads.
use super::{
    call::{Call, Command, Sequence, ServicePartition},
    idempotency,
    problem::{Problem, ProblemKind},
};
use crate::{
    api::reader::{
        follow::{OnTrim, RecordStream},
        page::PageQuery,
        position::Position,
    },
    engine::{
        calls::{Selection, Services, derived_id},
        people::People,
    },
    security::access::{Principal, Right},
    service::{
        At, CommandId, Contract, IndexKey, IndexQuery, Page, Received, Refusal, Service, Storable as _, decode_answer,
        decode_error, is_message, partition_of,
    },
};
use axum::{extract::FromRequestParts, http::request::Parts};
use corduroy_log::{Consistency, LogError, Timestamp};
use corduroy_proto::runtime::{EventsCall, command_call, query_call};
use futures::future;
use std::{cmp::Reverse, fmt, marker::PhantomData, ops::Range};

/// Sends commands to the service `S` and reads its states, for the sender of a request. An axum extractor, for
/// [`Routes`](super::Routes) and for console pages. A handler can take several, for different services. `S` can be the
/// contract of a service that another program runs.
///
/// ```
/// # use corduroy_runtime::{http::{Caller, Json, Path, Problem}, service::contract};
/// # struct Counter;
/// # contract!(Counter { name: "counter", command: u64, event: u64, state: u64 });
/// async fn add(counter: Caller<Counter>, Path(name): Path<String>) -> Result<Json<u64>, Problem> {
///     counter.send(&name, &1).await.map(Json)
/// }
/// ```
///
/// - **Any node answers.** A command goes to the leader of its partition, and to the next one if that fails.
/// - **Rights.** Commands need [`Right::Write`] for the service, and reads need [`Right::Read`]. On a public route, the
///   caller has all rights.
/// - **`Idempotency-Key`.** A request that is sent again with the same key, to any node, takes effect once and gets the
///   same replies. For that, the handler runs again, and must send the same commands in the same order, or name them
///   ([`Caller::for_step`]). A command for another aggregate is refused, as is another request with the same key.
///   The response has the key, which is generated if the request has none.
/// - **Sessions.** Reads are linearizable. With the header `Corduroy-Session` of an earlier response, any replica that has
///   reached it can answer. `Corduroy-Consistency: stale` reads the data of this node, even without a quorum.
///
/// Errors are [`Problem`]s, which a handler can return. Each read can fail with `not-allowed` and `no-quorum`.
pub struct Caller<S> {
    call: Call,
    scope: Scope,
    service: PhantomData<fn(S)>,
}

/// The options that `for_user`, `for_step`, `for_tenant`, `in_partition` and `unrestricted` set.
#[derive(Clone, Debug, Default)]
struct Scope {
    user: Option<String>,
    step: Option<String>,
    partition: Option<u32>,
    is_unrestricted: bool,
    accepts_tenant: bool,
}

impl<S> Clone for Caller<S> {
    fn clone(&self) -> Self {
        self.with(self.scope.clone())
    }
}

impl<S: Contract> fmt::Debug for Caller<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").field("service", &S::NAME).field("principal", &self.call.principal().name()).finish()
    }
}

impl<S: Contract, State: Sync> FromRequestParts<State> for Caller<S> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        let call = Call::from_request_parts(parts, &()).await?;
        check_service(call.services(), S::NAME)?;
        Ok(Caller::new(call))
    }
}

impl<State: Sync> FromRequestParts<State> for People {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        Ok(Call::from_request_parts(parts, &()).await?.people())
    }
}

fn check_service(services: &Services, name: &str) -> Result<(), Problem> {
    if services.is_unknown(name) && !services.names().contains(&name) {
        let why = format!("no node has the service {name:?}: add it with `service`, or start the program that has it");
        return Err(Problem::bug(why));
    }
    Ok(())
}

/// Commands.
impl<S: Contract> Caller<S> {
    /// Sends a command to the aggregate with this key, and returns the reply once its effects are on disk at a majority.
    ///
    /// # Errors
    /// The refusal of the service, with its name. `not-allowed`. `no-quorum`, `overloaded`, `rate-limited` or `disk-full`:
    /// it had no effect. `outcome-unknown`: it may have had one, so the client must repeat the request with the same key.
    pub async fn send(&self, key: &str, command: &S::Command) -> Result<S::Reply, Problem> {
        self.require(if self.scope.accepts_tenant { Right::TenantWrite(S::NAME) } else { Right::Write(S::NAME) })?;
        let id = self.scope.command_id(&self.call, S::NAME);
        let at = self.locate(key)?;
        let what = command_call::What::Command(command.to_stored_checked().map_err(Refusal::malformed)?.into());

        let reply = self.call.send(Command { id, at, key, what, user: self.scope.user.clone() }).await?;
        S::Reply::from_answer(&reply).map_err(|why| {
            let detail =
                format!("the command was executed, but its reply does not fit the contract of {}: {why}", S::NAME);
            Problem::new(ProblemKind::OUTCOME_UNKNOWN, detail).with("partition", at.to_string())
        })
    }

    /// A key for an aggregate that this request creates: a UUID. Each call returns another one, and a request that is sent
    /// again gets the same ones. They are ordered by time, unless the client's idempotency key is not a UUIDv7.
    pub fn new_key(&self) -> String {
        let number = self.call.next_number(S::NAME, Sequence::NewKeys);
        idempotency::new_key(self.scope.first_id(&self.call, S::NAME), number)
    }

    /// The idempotency key of the request. One is generated if the client has sent none.
    pub fn idempotency_key(&self) -> &str {
        self.call.key().text()
    }

    /// Sets the idempotency key of a request without the header `Idempotency-Key`, for clients that send theirs elsewhere.
    /// Call it before anything else that needs the key.
    ///
    /// # Errors
    /// `malformed`, unless the key has 1 to 255 visible ASCII characters.
    pub fn set_default_key(&self, key: &str) -> Result<(), Problem> {
        self.call.set_default_key(key)
    }
}

/// Reads of states.
impl<S: Contract> Caller<S> {
    /// Reads the state of the aggregate with this key. `None`: it does not exist.
    pub async fn get(&self, key: &str) -> Result<Option<S::State>, Problem> {
        let answer = self.for_reading()?.query(self.locate(key)?, query_call::What::Get(key.to_owned())).await?;
        answer.aggregates.first().map(|found| decode_answer(&found.state)).transpose().map_err(unreadable)
    }

    /// Reads up to `limit` aggregates whose keys begin with `prefix` and are greater than `after`, ordered by key. A page
    /// can have fewer rows, and still have a next one.
    ///
    /// # Errors
    /// `malformed` if `limit` is 0.
    pub async fn list(&self, prefix: &str, after: impl Into<String>, limit: u32) -> Result<Page<S::State>, Problem> {
        self.select(Selection::Prefix(prefix), after.into(), limit).await
    }

    /// As [`Caller::list`], for the aggregates that have this entry in an index.
    pub async fn list_by(
        &self,
        entry: &IndexKey,
        after: impl Into<String>,
        limit: u32,
    ) -> Result<Page<S::State>, Problem> {
        self.select(Selection::Entry(entry), after.into(), limit).await
    }

    async fn select(&self, selection: Selection<'_>, after: String, limit: u32) -> Result<Page<S::State>, Problem> {
        let page = self.for_reading()?.list(S::NAME, self.partitions()?, selection, after, limit).await?;
        page.decode().map_err(unreadable)
    }

    /// Finds a page of aggregates by a range of values in an index, in all partitions.
    ///
    /// # Errors
    /// `no-quorum` also while the index is rebuilt. `malformed` for a wrong limit or cursor.
    pub async fn find(&self, query: IndexQuery) -> Result<Page<S::State>, Problem>
    where
        S: Service,
    {
        let call = self.for_reading()?;
        query.check_index::<S>().map_err(Problem::bug)?;
        query.bounds().map_err(|(name, why)| Problem::malformed(name, why))?;

        let found =
            call.services().find_encoded(S::NAME, &query, |partition| call.consistency(Self::at(partition))).await;
        let (page, reads) = found.map_err(|error| Problem::of_read(&error, S::NAME))?;
        for read in reads {
            call.record_read(Self::at(read.position.partition), Ok(read))?;
        }
        page.decode().map_err(|error| Problem::of_read(&error, S::NAME))
    }

    /// Reads the state of a partition beside its aggregates: [`Service::Partition`].
    pub async fn partition_state(&self, partition: u32) -> Result<S::Partition, Problem>
    where
        S: Service,
    {
        let answer = self.for_reading()?.query(Self::at(partition), query_call::What::Partition(true)).await?;
        decode_answer(&answer.partition).map_err(unreadable)
    }

    /// Waits until the partition of a key has read its sources up to the client's session token. A read after that sees
    /// what the client's commands to other services have caused in this one.
    ///
    /// # Errors
    /// `no-quorum` after two seconds.
    pub async fn catch_up(&self, key: &str) -> Result<(), Problem> {
        self.for_reading()?.catch_up(self.locate(key)?).await
    }

    /// The number of records in its sources that the partition of a key has not read yet. If it is 0, a later read has the
    /// results of all records that were acknowledged before the request.
    pub async fn lag(&self, key: &str) -> Result<u64, Problem> {
        self.for_reading()?.lag(self.locate(key)?).await
    }
}

/// Reads of events.
impl<S: Contract> Caller<S> {
    /// Reads events of the aggregate with this key. `offsets` must be ascending, and come from the aggregate's state, which has
    /// stored them ([`At::offset`]). The result omits events that retention has deleted, and ends after 4 MiB.
    pub async fn events(&self, key: &str, offsets: Vec<u64>) -> Result<Vec<Received<S::Event>>, Problem> {
        let call = self.for_reading()?;
        let at = self.locate(key)?;

        // The events exist, so any replica that has applied them can answer.
        let end = offsets.last().map_or(0, |last| last.saturating_add(1));
        let consistency = if call.is_stale() { Consistency::Stale } else { Consistency::Session(end) };
        let answer = call.query_with(at, query_call::What::Events(EventsCall { offsets }), consistency).await?;

        let events = answer.events.iter().map(|stored| {
            let event = S::read_event(&stored.event).map_err(decode_error).map_err(unreadable)?;
            Ok(Received::of_event(event, key, at.partition, At { offset: stored.offset, time: Timestamp(stored.time) }))
        });
        events.collect()
    }

    /// Reads the last `count` events of each partition, or 4 MiB of them, the newest first. Leaves out those that this
    /// build cannot decode.
    pub async fn latest_events(&self, count: u64) -> Result<Vec<Received<S::Event>>, Problem> {
        let call = self.for_reading()?;
        let tails = self.partitions()?.map(|partition| async move {
            let kept = call.offsets(Self::at(partition)).await?;
            let query = PageQuery { topic: S::NAME, partition, key: None, limit: usize::MAX };
            let tail = query.read(call.log()?, kept.end.saturating_sub(count).max(kept.start)..kept.end).await;
            tail.map(|page| (partition, page.records)).map_err(|error| Problem::of_read(&error, S::NAME))
        });

        let mut events = Vec::new();
        for (partition, records) in future::try_join_all(tails).await? {
            for record in records.into_iter().filter(|record| !is_message(&record.headers)) {
                let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
                let at = At { offset: record.offset, time: record.time };
                events.extend(S::read_event(&record.value).map(|event| Received::of_event(event, &key, partition, at)));
            }
        }
        events.sort_by_key(|event| Reverse((event.time, event.offset)));
        Ok(events)
    }
}

/// Partitions.
impl<S: Contract> Caller<S> {
    /// The numbers of the partitions that this caller uses: all partitions of the service, or the one of [`Caller::in_partition`].
    ///
    /// # Errors
    /// `no-quorum` until the service has its topic.
    pub fn partitions(&self) -> Result<Range<u32>, Problem> {
        let count = self.call.partitions(S::NAME)?;
        match self.scope.partition {
            None => Ok(0..count),
            Some(partition) if partition < count => Ok(partition..partition + 1),
            Some(partition) => Err(Problem::bug(format!("{} has no partition {partition}", S::NAME))),
        }
    }

    /// The partition to which this caller sends the commands and reads for a key.
    ///
    /// # Errors
    /// As [`Caller::partitions`].
    pub fn partition_of(&self, key: &str) -> Result<u32, Problem> {
        let partitions = self.partitions()?;
        Ok(self.scope.partition.unwrap_or_else(|| partition_of(key, partitions.end)))
    }

    /// The consistency of this request's reads from a partition.
    pub fn consistency(&self, partition: u32) -> Consistency {
        self.call.consistency(Self::at(partition))
    }

    fn locate(&self, key: &str) -> Result<ServicePartition<'static>, Problem> {
        self.partition_of(key).map(Self::at)
    }

    fn at(partition: u32) -> ServicePartition<'static> {
        ServicePartition { service: S::NAME, partition }
    }

    fn for_reading(&self) -> Result<&Call, Problem> {
        if !self.scope.is_unrestricted {
            self.require(if self.scope.accepts_tenant { Right::TenantRead(S::NAME) } else { Right::Read(S::NAME) })?;
        }
        Ok(&self.call)
    }
}

/// Other callers for the same request.
impl<S> Caller<S> {
    pub(crate) fn new(call: Call) -> Self {
        Caller { call, scope: Scope::default(), service: PhantomData }
    }

    /// Keeps the idempotency keys of this user apart from those of other users, with a separate quota. For programs that sign
    /// their users in themselves: otherwise all clients of public routes share one set of keys.
    pub fn for_user(&self, user: impl Into<String>) -> Self {
        self.with(Scope { user: Some(user.into()), ..self.scope.clone() })
    }

    /// Identifies the command of the returned caller by a name, and not by its order. For handlers that send commands concurrently,
    /// or choose them by what they read. Each name is for one command.
    pub fn for_step(&self, step: impl Into<String>) -> Self {
        self.with(Scope { step: Some(step.into()), ..self.scope.clone() })
    }

    /// Uses this partition for all keys, and lists only its aggregates. For services with [`Service::LOCAL_KEYS`].
    pub fn in_partition(&self, partition: u32) -> Self {
        self.with(Scope { partition: Some(partition), ..self.scope.clone() })
    }

    /// Reads without checking the rights of the sender: for data that the handler needs, such as a price. The handler
    /// decides what the sender sees of it. Commands still need [`Right::Write`].
    pub fn unrestricted(&self) -> Self {
        self.with(Scope { is_unrestricted: true, ..self.scope.clone() })
    }

    /// Also reads and sends for a sender that has only the rules of a tenant: `read:SERVICE/TENANT`, `write:SERVICE/TENANT`. **The
    /// handler must limit that sender to the data of [its tenant](Caller::tenant)**, for example by beginning each key with it.
    pub fn for_tenant(&self) -> Self {
        self.with(Scope { accepts_tenant: true, ..self.scope.clone() })
    }

    fn with(&self, scope: Scope) -> Self {
        Caller { call: self.call.clone(), scope, service: PhantomData }
    }
}

/// The request.
impl<S> Caller<S> {
    /// The sender of the request. `None`: nobody has signed in, because the route is public or the cluster has no key.
    pub fn principal(&self) -> Option<&Principal> {
        Some(self.call.principal()).filter(|principal| !principal.name().is_empty())
    }

    /// The tenant to which the sender is limited in this service. `None`: it is not limited to one.
    pub fn tenant(&self) -> Option<&str>
    where
        S: Contract,
    {
        self.call.principal().tenant(S::NAME)
    }

    /// Refuses the request unless its sender has a right. For rights that depend on the request.
    ///
    /// # Errors
    /// `not-allowed`.
    pub fn require(&self, right: Right<'_>) -> Result<(), Problem> {
        Ok(self.call.principal().require(right)?)
    }

    /// As [`follow`](crate::streams::follow), for a stream to the sender of the request. It counts against the sender's share of
    /// the node's memory and waiting calls. End it at [`Caller::access_lost`].
    ///
    /// # Errors
    /// `not-allowed` if the sender may not read the topic, and `overloaded` if it has used up its share.
    pub fn follow(
        &self,
        topic: &str,
        partitions: &[u32],
        from: &Position,
        on_trim: OnTrim,
    ) -> Result<RecordStream, Problem> {
        self.require(Right::Read(topic))?;
        self.call.follow(topic, partitions, from, on_trim)
    }

    /// Resolves when the sender of the request loses a right. A stream that needs the right should end then.
    pub async fn access_lost(&self, right: Right<'_>) {
        self.call.access_lost(right).await;
    }

    /// Tells the audit log what the request changes, if its path does not say that. The audit log records changes on routes
    /// that need [`Right::Operate`] or [`Right::Admin`].
    pub fn audit(&self, object: &str) {
        self.call.audit_object(object);
    }

    /// The time by the clock of this machine, or the log time of what the request has read, if that is later.
    pub fn now(&self) -> Timestamp {
        self.call.now()
    }

    /// Seals and opens personal data for this request. An HTTP handler can also take [`People`] as an argument.
    pub fn people(&self) -> People {
        self.call.people()
    }

    /// The node's own client for all services, and its log. It checks no rights, and knows no idempotency keys or sessions.
    pub fn services(&self) -> &Services {
        self.call.services()
    }
}

impl Scope {
    /// The id from which the ids of commands and the keys of new aggregates are derived.
    fn first_id(&self, call: &Call, service: &str) -> CommandId {
        let id = call.command_id(service);
        self.user.as_ref().map_or(id, |user| derived_id(id, &format!("user {user}")))
    }

    /// The id of the next command.
    fn command_id(&self, call: &Call, service: &'static str) -> CommandId {
        let first = self.first_id(call, service);
        match &self.step {
            Some(step) => derived_id(first, &format!("step {step}")),
            None => match call.next_number(service, Sequence::Commands) {
                0 => first,
                number => derived_id(first, &number.to_string()),
            },
        }
    }
}

fn unreadable(error: LogError) -> Problem {
    Problem::bug(error.to_string())
}
