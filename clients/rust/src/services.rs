//! Commands and queries for any service, with the types of its contract.
//!
//! A *contract* is the name of a service and the types of its messages. An *aggregate* is the state that a service keeps for one key.
//! The *session* holds the offsets that this client has seen; each request carries them, so that a read never returns older state.
use crate::{
    Client, Error,
    client::ATTEMPT_TIMEOUT,
    partition_for_key,
    pool::{Channel, MAX_ANSWER},
    retry::CallKind,
};
use corduroy_contract::{Contract, Storable as _};
use corduroy_proto::{
    session_token::{HEADER, Session},
    v1::{GetStateRequest, SendCommandRequest, aggregates_client::AggregatesClient},
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
pub struct ServiceClient {
    client: Client,
    key: Option<String>,
    session: Arc<Mutex<Session>>,
}

impl Client {
    /// Returns a client of the services of the cluster, with a new session.
    pub fn services(&self) -> ServiceClient {
        ServiceClient { client: self.clone(), key: None, session: Arc::default() }
    }
}

impl ServiceClient {
    /// Returns a client with a fixed idempotency key (1 to 255 visible ASCII characters), for one change. Repeating
    /// that change with the same key, from any process and after a crash, returns the same answer and has no further
    /// effect. Without a fixed key, each change gets a new one.
    pub fn with_key(&self, key: impl Into<String>) -> Self {
        ServiceClient { key: Some(key.into()), ..self.clone() }
    }

    /// Sends a command to an aggregate of the service with the contract `C`, and returns the reply.
    ///
    /// # Errors
    /// `Refused`: with the name that the service gives, `malformed`, or `unknown-topic`. Access is denied unless the service has
    /// declared the command public. See also [`ServiceClient`].
    pub async fn send<C: Contract>(&self, key: &str, command: &C::Command) -> Result<C::Reply, Error> {
        let command = command.to_stored_checked().map_err(|why| Error::Invalid(why.to_string()))?.into();
        let message = SendCommandRequest { service: C::NAME.into(), key: key.into(), command };
        let send = |channel, request| async move { aggregates(channel).send_command(request).await };
        let idempotency_key = self.key.clone().unwrap_or_else(|| Uuid::now_v7().to_string());
        let answer = self.call(C::NAME, key, Some(&idempotency_key), message, send).await?;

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
    /// [`Error::Invalid`] if the state does not fit the contract. See also [`ServiceClient`].
    pub async fn get<C: Contract>(&self, key: &str) -> Result<Option<C::State>, Error> {
        let message = GetStateRequest { service: C::NAME.into(), key: key.into() };
        let get = |channel, request| async move { aggregates(channel).get_state(request).await };
        let answer = self.call(C::NAME, key, None, message, get).await?;

        let state = answer.state.map(|state| C::State::from_answer(&state)).transpose();
        state.map_err(|why| Error::Invalid(format!("the state does not fit the contract of {}: {why}", C::NAME)))
    }

    /// Calls the leader of an aggregate, or else any node. `send` makes one attempt. Only commands have an idempotency key.
    async fn call<Q, A, F, Fut>(
        &self,
        service: &str,
        aggregate: &str,
        idempotency_key: Option<&str>,
        message: Q,
        send: F,
    ) -> Result<A, Error>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let key_header = idempotency_key.map(parse_key).transpose()?;
        let kind = if key_header.is_some() { CallKind::Idempotent } else { CallKind::Read };
        let partition = partition_for_key(aggregate.as_bytes(), self.client.partitions(service).await?);

        let attempt = |channel| {
            let mut request = Request::new(message.clone());
            if let Some(key) = &key_header {
                request.metadata_mut().insert(KEY, key.clone());
            }
            if let Some(token) = self.session().token().and_then(|token| token.parse().ok()) {
                request.metadata_mut().insert(HEADER, token);
            }

            let answer = send(channel, request);
            async move {
                let answer = answer.await;
                self.take_session_token(answer.as_ref().map_or_else(Status::metadata, Response::metadata));
                answer.map(Response::into_inner)
            }
        };
        self.client.call_any_node((service, partition), None, kind, ATTEMPT_TIMEOUT, attempt).await
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the session token of a response, so that later reads see at least the same state.
    fn take_session_token(&self, metadata: &MetadataMap) {
        metadata.get(HEADER).into_iter().for_each(|token| self.session().read(token.as_bytes()));
    }
}

fn parse_key(key: &str) -> Result<MetadataValue<Ascii>, Error> {
    key.parse().map_err(|_| Error::Invalid(format!("invalid idempotency key {key:?}: use visible ASCII")))
}

fn aggregates(channel: Channel) -> AggregatesClient<Channel> {
    AggregatesClient::new(channel).max_decoding_message_size(MAX_ANSWER)
}
