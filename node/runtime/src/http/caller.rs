//! The extractor with which the handlers of a program reach its services.
use super::{Call, Freshness, HandlerState, Page, idempotency, partition_name, problem::Problem};
use crate::{
    access::{Principal, Right},
    client::Services,
    service::{Contract, FoundPage, IndexQuery, Service, Storable as _, Ticket},
};
use axum::{
    body::Body,
    extract::{FromRequestParts, Request},
    http::{HeaderMap, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use http_body_util::BodyExt as _;
use std::{
    collections::BTreeMap,
    fmt,
    marker::PhantomData,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};
use xxhash_rust::xxh3::Xxh3Default;

/// Sends commands to the service `S` and reads its states, for the sender of a request. An axum extractor, for the
/// routers of [`Http`](super::Http) and for console pages. A handler can take several, for different services. `S` can be
/// the contract of a service that another program runs.
///
/// - **Any node answers.** A command goes to the leader of its partition, and to the next one if that fails.
/// - **Rights.** Commands need [`Right::Write`] for the service, and reads need [`Right::Read`]. On a public route, the
///   caller has all rights.
/// - **`Idempotency-Key`.** A request that is sent again with the same key, to any node, takes effect once and gets the
///   same replies. For that, the handler runs again, and must send the same commands in the same order. A command
///   for another aggregate is refused, as is another request with the same key.
///   The response has the key, which is generated if the request has none.
/// - **Sessions.** Reads are linearizable. With the header `Corduroy-Session` of an earlier response, any replica that has
///   reached it can answer. `Corduroy-Consistency: stale` reads the data of this node, even without a quorum.
///
/// Errors are [`Problem`]s, which a handler can return.
pub struct Caller<S> {
    context: Arc<Context>,
    /// See [`Caller::for_user`].
    user: Option<String>,
    service: PhantomData<fn(S)>,
}

impl<S> Clone for Caller<S> {
    fn clone(&self) -> Self {
        Caller { context: self.context.clone(), user: self.user.clone(), service: PhantomData }
    }
}

impl<S: Contract> fmt::Debug for Caller<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").field("service", &S::NAME).field("principal", &self.context.principal.name()).finish()
    }
}

/// What all callers of a request share.
struct Context {
    services: Services,
    state: Arc<HandlerState>,
    principal: Principal,
    headers: HeaderMap,
    /// Hash of the method, the URL and what was read of the body. `None`: the method changes nothing.
    fingerprint: Option<Arc<Mutex<Xxh3Default>>>,
    /// Created at the first use, after the extractors have read the body.
    call: OnceLock<Result<Call, Problem>>,
    /// Number of commands that were sent to each service.
    commands: Mutex<BTreeMap<&'static str, u32>>,
    /// Number of keys that were made for new aggregates.
    new_keys: AtomicU32,
}

impl Context {
    fn call(&self) -> Result<&Call, Problem> {
        let create = || {
            let Context { services, state, principal, headers, .. } = self;
            let Some(hasher) = &self.fingerprint else {
                return Ok(Call::read(
                    services.clone(),
                    state.clone(),
                    principal,
                    headers,
                    Freshness::of_headers(headers, Freshness::Session)?,
                ));
            };
            let fingerprint = hasher.lock().unwrap_or_else(PoisonError::into_inner).digest().max(1);
            Call::mutation(services.clone(), state.clone(), principal, headers, fingerprint)
        };
        self.call.get_or_init(create).as_ref().map_err(Problem::clone)
    }
}

impl<S: Contract, State: Sync> FromRequestParts<State> for Caller<S> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &State) -> Result<Self, Problem> {
        let fault = |why: String| {
            tracing::error!("{why}");
            Problem::new("fault", why)
        };
        let no_node =
            || fault("this router is not connected to a node: pass it to `http`, or to `NodeHandle::router`".into());
        let context = parts.extensions.get::<Arc<Context>>().ok_or_else(no_node)?.clone();
        if context.services.is_unknown(S::NAME) && !context.services.names().contains(&S::NAME) {
            return Err(fault(format!(
                "no node has the service {:?}: add it with `service`, or start the program that has it",
                S::NAME
            )));
        }
        Ok(Caller { context, user: None, service: PhantomData })
    }
}

impl<S: Contract> Caller<S> {
    /// Sends a command to the aggregate with this key, and returns the reply once its effects are on disk at a majority.
    ///
    /// # Errors
    /// The refusal of the service, with its name. `not-allowed`. `no-quorum`, `overloaded`, `rate-limited` or `disk-full`:
    /// it had no effect. `outcome-unknown`: it may have had one, so the client must repeat the request with the same key.
    pub async fn send(&self, key: &str, command: &S::Command) -> Result<S::Reply, Problem> {
        let call = self.call_with(Right::Write(S::NAME))?;
        let earlier = {
            let mut commands = self.context.commands.lock().unwrap_or_else(PoisonError::into_inner);
            let count = commands.entry(S::NAME).or_default();
            std::mem::replace(count, *count + 1)
        };
        let first = self.first_id()?;
        let id = if earlier == 0 { first } else { idempotency::derived(first, &earlier.to_string()) };
        let partition = call.partition_of::<S>(key)?;
        let answer = call.command_for::<S>(self.user.clone(), id, partition, key, command).await;
        Ok(answer.map_err(|error| Problem::of_command(&error, &partition_name::<S>(partition)))?.value)
    }

    /// Reads the state of the aggregate with this key. `None`: it does not exist.
    ///
    /// # Errors
    /// `not-allowed`, `no-quorum`.
    pub async fn get(&self, key: &str) -> Result<Option<S::State>, Problem> {
        self.call_with(Right::Read(S::NAME))?.get::<S>(key).await
    }

    /// Reads up to `limit` aggregates whose keys begin with `prefix` and are greater than `after`, ordered by key. Also
    /// returns the `after` for the next page, if there may be one. A page can have fewer rows, or none.
    ///
    /// # Errors
    /// As [`Caller::get`]. `malformed` if `limit` is 0.
    pub async fn list(
        &self,
        prefix: &str,
        after: &str,
        limit: u32,
    ) -> Result<(Vec<(String, S::State)>, Option<String>), Problem> {
        let page = Page::new(after.to_owned(), Some(limit))?;
        let (found, next) = self.call_with(Right::Read(S::NAME))?.list(S::NAME, prefix, &page).await?;
        let decode = |(key, state): (String, bytes::Bytes)| {
            Ok((key, S::State::from_answer(&state).map_err(|_| Problem::defect("a readable state"))?))
        };
        Ok((found.into_iter().map(decode).collect::<Result<_, Problem>>()?, next))
    }

    /// Finds a page of aggregates by an index, in all partitions.
    ///
    /// # Errors
    /// As [`Caller::get`], also while the index is rebuilt. `malformed` for a wrong limit or cursor.
    pub async fn find(&self, query: IndexQuery) -> Result<FoundPage<S::State>, Problem>
    where
        S: Service,
    {
        self.call_with(Right::Read(S::NAME))?.find::<S>(&query).await
    }

    /// A key for an aggregate that this request creates: a UUID. Each call returns another one, and a request that is sent
    /// again gets the same ones.
    ///
    /// # Errors
    /// `malformed` if the `Idempotency-Key` is invalid.
    pub fn new_key(&self) -> Result<String, Problem> {
        let number = self.context.new_keys.fetch_add(1, Ordering::Relaxed);
        let id = idempotency::derived(self.first_id()?, &format!("key {number}"));
        Ok(idempotency::text_of(id))
    }

    /// Keeps the idempotency keys of this user apart from those of others, with a quota of their own. For programs that sign
    /// their users in themselves: otherwise all clients of public routes share one set of keys.
    pub fn for_user(self, user: impl Into<String>) -> Self {
        Caller { user: Some(user.into()), ..self }
    }

    /// The sender of the request. `None`: nobody has signed in, because the route is public or the cluster has no key.
    pub fn principal(&self) -> Option<&Principal> {
        Some(&self.context.principal).filter(|principal| !principal.name().is_empty())
    }

    /// The request to the services, for all other queries, such as [`Call::events`].
    ///
    /// # Errors
    /// `not-allowed` unless the sender may read `S`. The call does not check that for other services.
    pub fn call(&self) -> Result<&Call, Problem> {
        self.call_with(Right::Read(S::NAME))
    }

    /// The id of the first command of the request to this service.
    fn first_id(&self) -> Result<Ticket, Problem> {
        let id = self.context.call()?.command_id(S::NAME);
        Ok(self.user.as_ref().map_or(id, |user| idempotency::derived(id, &format!("user {user}"))))
    }

    fn call_with(&self, right: Right<'_>) -> Result<&Call, Problem> {
        self.context.principal.require(right)?;
        self.context.call()
    }
}

/// Runs a handler that may take [`Caller`]s, and completes its response.
pub(crate) async fn with_caller<F: Future<Output = Response>>(
    services: Services,
    state: Arc<HandlerState>,
    principal: Principal,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let fingerprint = (!parts.method.is_safe()).then(|| {
        let mut hasher = Xxh3Default::new();
        hasher.update(
            format!("{}\0{}\0", parts.method, parts.uri.path_and_query().map_or("", |url| url.as_str())).as_bytes(),
        );
        if principal.name().is_empty() {
            // The program signs its clients in. One of them must not get the reply to another one that has the same key.
            hasher.update(parts.headers.get(header::AUTHORIZATION).map_or(&[], |value| value.as_bytes()));
            hasher.update(&[0]);
        }
        Arc::new(Mutex::new(hasher))
    });
    if let Some(hasher) = fingerprint.clone() {
        // Also without a key: the client can repeat the request with the generated one.
        body = Body::new(body.map_frame(move |frame| {
            hasher.lock().unwrap_or_else(PoisonError::into_inner).update(frame.data_ref().map_or(&[], |data| data));
            frame
        }));
    }
    let path = parts.uri.path().to_owned();
    parts.extensions.extend(state.shared.clone());
    let context = Arc::new(Context {
        services,
        state,
        principal,
        headers: parts.headers.clone(),
        fingerprint,
        call: OnceLock::new(),
        commands: Mutex::default(),
        new_keys: AtomicU32::new(0),
    });
    parts.extensions.insert(context.clone());
    let mut response = handler(Request::from_parts(parts, body)).await;
    let call = context.call.get().and_then(|call| call.as_ref().ok());
    // A layer of the program may have replaced the body of a problem.
    let is_problem =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|media| media == "application/problem+json");
    if let Some(problem) = response.extensions_mut().remove::<Problem>().filter(|_| is_problem) {
        let problem = match call {
            Some(call) => call.final_problem(problem).with_request(&path, call.reply_key()),
            None => problem.with_kinds(&context.state.problems).with_request(&path, None),
        };
        let mut headers = std::mem::take(response.headers_mut());
        for outdated in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::RETRY_AFTER] {
            headers.remove(outdated);
        }
        response = (headers, problem).into_response();
    }
    response.headers_mut().extend(call.map(Call::reply_headers).unwrap_or_default());
    response
}
