//! Calls to the gRPC methods of services: those of a program, and the tools for operators that every node has.
use crate::{
    Client, Error,
    client::ATTEMPT_TIMEOUT,
    partition_for_key,
    pool::{Channel, MAX_ANSWER},
    retry::CallKind,
};
use corduroy_contract::{Contract, Storable as _};
use corduroy_proto::{
    operators::{self as pb, operators_client::OperatorsClient},
    session::{HEADER, Session},
    v1::{GetStateRequest, SendCommandRequest, aggregates_client::AggregatesClient},
};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataMap, MetadataValue},
};
use uuid::Uuid;

/// Metadata key of the idempotency key.
const KEY: &str = "idempotency-key";

/// A client of the services of a cluster. Created by [`Client::services`]. Clones share the session.
///
/// Every change has an idempotency key. It is retried at any node until it is answered, and takes effect once even if
/// nodes fail. If a service refuses a request, the error is [`Error::Refused`] with the name of the problem. If the
/// client's timeout expires while the change may have taken effect, the error is [`Error::UnknownOutcome`].
///
/// Reads see at least all changes that this value and its clones have made or read before, at any node.
#[derive(Clone, Debug)]
pub struct Services {
    client: Client,
    key: Option<String>,
    /// Timeout of one attempt.
    attempt: Duration,
    session: Arc<Mutex<Session>>,
}

/// The node that a call tries first. Any other node forwards it, so this saves one hop.
#[derive(Clone, Copy, Debug)]
pub enum FirstNode<'a> {
    /// Any node.
    Any,
    /// The leader for the aggregate with this service and key.
    LeaderOf(&'a str, &'a str),
    /// The leader for a new aggregate of this service, whose key is the idempotency key.
    LeaderOfNew(&'a str),
}

impl Client {
    /// Returns a client of the services of the cluster, with a new session.
    ///
    /// ```
    #[doc = include_str!("../doc/topic.rs")]
    /// let found = client.services().dead_letters(Default::default()).await?;
    /// assert_eq!(found.count, 0);
    /// # Ok(()) }) }
    /// ```
    pub fn services(&self) -> Services {
        Services { client: self.clone(), key: None, attempt: ATTEMPT_TIMEOUT, session: Arc::default() }
    }
}

impl Services {
    /// Returns a client with a fixed idempotency key (1 to 255 visible ASCII characters), for one change. Repeating
    /// that change with the same key, from any process and after a crash, returns the same answer and has no further
    /// effect. Without a fixed key, each change gets a new one.
    pub fn with_key(&self, key: impl Into<String>) -> Self {
        Services { key: Some(key.into()), ..self.clone() }
    }

    /// Removes the timeout per attempt, for long calls: a retry at another node would not be faster.
    pub fn without_attempt_timeout(&self) -> Self {
        Services { attempt: Duration::MAX, ..self.clone() }
    }

    /// Sends a command to an aggregate of the service with the contract `C`, and returns the reply.
    ///
    /// # Errors
    /// `Refused`: with the name that the service gives, `malformed`, or `unknown-topic`. Access is denied unless the service has
    /// declared the command public. See also [`Services`].
    pub async fn send<C: Contract>(&self, key: &str, command: &C::Command) -> Result<C::Reply, Error> {
        let command = command.to_stored_checked().map_err(Error::Invalid)?.into();
        let message = SendCommandRequest { service: C::NAME.into(), key: key.into(), command };
        let send = |channel, request| async move { aggregates(channel).send_command(request).await };
        let answer = self.change(FirstNode::LeaderOf(C::NAME, key), message, send).await?;
        C::Reply::from_answer(&answer.reply).map_err(|why| {
            Error::UnknownOutcome(format!(
                "the command was executed, but its reply does not fit the contract of {}: {why}",
                C::NAME
            ))
        })
    }

    /// Reads the state of an aggregate of the service with the contract `C`. `None`: it does not exist.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the state does not fit the contract. See also [`Services`].
    pub async fn get<C: Contract>(&self, key: &str) -> Result<Option<C::State>, Error> {
        let message = GetStateRequest { service: C::NAME.into(), key: key.into() };
        let get = |channel, request| async move { aggregates(channel).get_state(request).await };
        let answer = self.read(FirstNode::LeaderOf(C::NAME, key), message, get).await?;
        let state = answer.state.map(|state| C::State::from_answer(&state)).transpose();
        state.map_err(|why| Error::Invalid(format!("the state does not fit the contract of {}: {why}", C::NAME)))
    }

    /// Calls a method that changes something. `send` makes one attempt, with a client that tonic has generated.
    ///
    /// # Errors
    /// See [`Services`].
    pub async fn change<Q, A, F, Fut>(&self, first: FirstNode<'_>, message: Q, send: F) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let key = self.key.clone().unwrap_or_else(|| Uuid::now_v7().to_string());
        self.call(first, message, Some(&key), send).await
    }

    /// Calls a method that only reads, as [`Services::change`] does.
    ///
    /// # Errors
    /// See [`Services`].
    pub async fn read<Q, A, F, Fut>(&self, first: FirstNode<'_>, message: Q, send: F) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        self.call(first, message, None, send).await
    }

    /// `key`: the idempotency key of a change.
    async fn call<Q, A, F, Fut>(&self, first: FirstNode<'_>, message: Q, key: Option<&str>, send: F) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let invalid = |key| Error::Invalid(format!("invalid idempotency key {key:?}: use visible ASCII"));
        let header = key.map(|key| key.parse::<MetadataValue<Ascii>>().map_err(|_| invalid(key))).transpose()?;
        let partition = match first {
            FirstNode::Any => ("", 0),
            FirstNode::LeaderOf(service, aggregate) => self.partition(service, aggregate).await?,
            FirstNode::LeaderOfNew(service) => self.partition(service, key.unwrap_or_default()).await?,
        };
        let make = |channel| {
            let mut request = Request::new(message.clone());
            let metadata = request.metadata_mut();
            header.iter().for_each(|key| _ = metadata.insert(KEY, key.clone()));
            let token = self.session().token().and_then(|token| token.parse().ok());
            token.into_iter().for_each(|token: MetadataValue<Ascii>| _ = metadata.insert(HEADER, token));
            let answer = send(channel, request);
            async move {
                let answer = answer.await;
                self.take_session_token(answer.as_ref().map_or_else(Status::metadata, Response::metadata));
                answer.map(Response::into_inner)
            }
        };
        let kind = if key.is_some() { CallKind::Idempotent } else { CallKind::Read };
        self.client.call_any_node(partition, None, kind, self.attempt, make).await
    }

    async fn partition<'s>(&self, service: &'s str, key: &str) -> Result<(&'s str, u32), Error> {
        Ok((service, partition_for_key(key.as_bytes(), self.client.partitions(service).await?)))
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the session token of a response, so that later reads see at least the same state.
    fn take_session_token(&self, metadata: &MetadataMap) {
        metadata.get(HEADER).into_iter().for_each(|token| self.session().read(token.as_bytes()));
    }
}

fn aggregates(channel: Channel) -> AggregatesClient<Channel> {
    AggregatesClient::new(channel).max_decoding_message_size(MAX_ANSWER)
}

/// Creates a function that calls a method of `Operators`. It allows large responses, for lists.
macro_rules! method {
    ($method:ident) => {
        |channel, request| async move {
            OperatorsClient::new(channel).max_decoding_message_size(MAX_ANSWER).$method(request).await
        }
    };
}

/// Tools for operators.
impl Services {
    /// Returns one page of dead letters, ordered by service, partition and number.
    ///
    /// # Errors
    /// Those of all calls: see [`Services`].
    pub async fn dead_letters(
        &self,
        request: pb::ListDeadLettersRequest,
    ) -> Result<pb::ListDeadLettersResponse, Error> {
        self.read(FirstNode::Any, request, method!(list_dead_letters)).await
    }

    /// Returns a dead letter with its input.
    ///
    /// # Errors
    /// `Refused`: `unknown-dead-letter`.
    pub async fn dead_letter(&self, letter: &str) -> Result<pb::DeadLetter, Error> {
        let message = pb::GetDeadLetterRequest { letter_id: letter.to_owned() };
        self.read(FirstNode::Any, message, method!(get_dead_letter)).await
    }

    /// Retries a dead letter. If it fails again it keeps its id, and counts one more attempt.
    ///
    /// # Errors
    /// `Refused`: `unknown-dead-letter`, `dead-letter-settled`.
    pub async fn redrive(&self, letter: &str) -> Result<pb::RedriveDeadLettersResponse, Error> {
        let message = pb::RedriveDeadLetterRequest { letter_id: letter.to_owned() };
        self.change(FirstNode::Any, message, method!(redrive_dead_letter)).await
    }

    /// Retries all dead letters that match a filter, one after the other, and returns how many succeeded. An effect
    /// or a webhook call counts as soon as it is queued again. After a timeout, call it again to retry the rest.
    ///
    /// # Errors
    /// Those of all calls: see [`Services`].
    pub async fn redrive_all(&self, filter: pb::DeadLetterFilter) -> Result<pb::RedriveDeadLettersResponse, Error> {
        let message = pb::RedriveDeadLettersRequest { filter: Some(filter) };
        self.without_attempt_timeout().change(FirstNode::Any, message, method!(redrive_dead_letters)).await
    }

    /// Discards a dead letter for a reason, and continues with the events behind it.
    ///
    /// # Errors
    /// `Refused`: `unknown-dead-letter`, `dead-letter-settled`, `rule-violated`.
    pub async fn discard(&self, letter: &str, reason: &str) -> Result<(), Error> {
        let message = pb::DiscardDeadLetterRequest { letter_id: letter.to_owned(), reason: reason.to_owned() };
        self.change(FirstNode::Any, message, method!(discard_dead_letter)).await.map(drop)
    }

    /// Returns the timers, earliest first.
    ///
    /// # Errors
    /// Those of all calls: see [`Services`].
    pub async fn timers(&self, request: pb::ListTimersRequest) -> Result<Vec<pb::Timer>, Error> {
        Ok(self.read(FirstNode::Any, request, method!(list_timers)).await?.timers)
    }

    /// Returns the state of an aggregate at a point in time, and the events behind it. The node computes it from the
    /// log, which takes as long as reading the whole partition.
    ///
    /// # Errors
    /// `Refused`: `unknown-topic`, `unknown-aggregate`, `rule-violated`.
    pub async fn inspect(&self, request: pb::InspectRequest) -> Result<pb::Inspected, Error> {
        self.without_attempt_timeout().read(FirstNode::Any, request, method!(inspect)).await
    }
}
