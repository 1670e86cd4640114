//! Runs the gRPC methods that the embedding program adds. Gives each a [`Caller`], with which it sends commands and queries to a
//! service, and turns its result into a gRPC reply.
//!
//! ```text
//! metadata ─▶ Caller: key, session, consistency ─┐
//! message  ──────────────────────────────────────┴▶ function of the program ─┬▶ message, metadata
//!                                                                            └▶ Problem ─▶ gRPC status
//! ```
use super::error_codes;
use crate::{
    api::http::{Call, Caller, Freshness, HandlerState, Intent, Problem},
    security::access::{NotSignedIn, Principal},
    service::Contract,
};
use prost::Message;
use std::{
    pin::{Pin, pin},
    sync::Arc,
};
use tonic::{Extensions, Request, Response, Status, metadata::MetadataMap};

/// The usual limit for the size of a request in bytes, as for the body of an HTTP request.
pub const MAX_REQUEST: usize = 1024 * 1024;

/// Result of a gRPC method.
pub type RpcReply<T> = Result<Response<T>, Status>;

/// Runs the gRPC methods of a program. It handles the metadata `idempotency-key`, `corduroy-session` and
/// `corduroy-consistency`, as the node does for the HTTP headers with these names.
#[derive(Clone, Debug)]
pub struct GrpcCalls {
    pub(crate) state: Arc<HandlerState>,
}

impl GrpcCalls {
    /// Runs a method that only reads. `handler` gets a caller and the message of the request.
    ///
    /// # Errors
    /// The problem of the handler, with the [code of its kind](crate::http::ProblemKind::grpc_code).
    pub async fn read<S: Contract, Q, R, F>(
        &self,
        request: Request<Q>,
        handler: impl FnOnce(Caller<S>, Q) -> F,
    ) -> RpcReply<R>
    where
        F: Future<Output = Result<R, Problem>>,
    {
        let call = self.begin_read(&request)?;
        reply(&call, handler(Caller::new(call.clone()), request.into_inner()).await)
    }

    /// As [`GrpcCalls::read`], for a method that sends commands. `method` is its name. It is hashed with the message, so that
    /// reusing an idempotency key for another method is detected even if the messages are equal.
    ///
    /// # Errors
    /// As [`GrpcCalls::read`].
    pub async fn change<S: Contract, Q: Message, R, F>(
        &self,
        method: &str,
        request: Request<Q>,
        handler: impl FnOnce(Caller<S>, Q) -> F,
    ) -> RpcReply<R>
    where
        F: Future<Output = Result<R, Problem>>,
    {
        let call = self.begin_change(method, &request)?;
        let bytes = request.get_ref().encoded_len();
        let change = pin!(handler(Caller::new(call.clone()), request.into_inner()));
        reply(&call, within_share(&call, bytes, change).await)
    }

    pub(super) fn begin_read<Q>(&self, request: &Request<Q>) -> Result<Call, Status> {
        let freshness = Freshness::of_headers(request.metadata().as_ref(), Freshness::Session);
        let call = freshness.and_then(|freshness| self.begin(request, Intent::Read(freshness)));
        call.map_err(|problem| error_codes::from_problem(&problem))
    }

    pub(super) fn begin_change<Q: Message>(&self, method: &str, request: &Request<Q>) -> Result<Call, Status> {
        let call = self.begin(request, Intent::Change).map_err(|problem| error_codes::from_problem(&problem))?;
        call.add_to_fingerprint(&[b"gRPC\0", method.as_bytes(), b"\0", &request.get_ref().encode_to_vec()]);
        Ok(call)
    }

    fn begin<Q>(&self, request: &Request<Q>, intent: Intent) -> Result<Call, Problem> {
        // The node adds the principal to each call that it lets through.
        let principal = request.extensions().get::<Principal>().cloned();
        let principal = principal.ok_or_else(|| Problem::bug("the request has no principal"))?;
        Call::new(&self.state, principal, request.metadata().as_ref(), request.extensions(), intent)
    }
}

/// Runs the handler of a change. Its message, which has this many bytes, counts against the sender's memory, because it may have to
/// wait.
pub(super) async fn within_share<R>(
    call: &Call,
    bytes: usize,
    handler: Pin<&mut impl Future<Output = Result<R, Problem>>>,
) -> Result<R, Problem> {
    if call.principal().name().is_empty() {
        return handler.await;
    }

    // Twice, because the handler encodes a command.
    let share = call.entrance().share();
    let _memory = share.reserve(2 * bytes).ok_or(NotSignedIn::OverQuota)?;
    handler.await
}

/// The gRPC reply for the result of a call.
pub(super) fn reply<T>(call: &Call, outcome: Result<T, Problem>) -> RpcReply<T> {
    let metadata = MetadataMap::from_headers(call.reply_headers());
    match outcome {
        Ok(answer) => Ok(Response::from_parts(metadata, answer, Extensions::default())),
        Err(problem) => {
            let mut status = error_codes::from_problem(&call.final_problem(problem));
            *status.metadata_mut() = metadata;
            Err(status)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::access::CLUSTER_KEY;
    use tonic::Code;

    #[test]
    fn request_without_a_principal_is_refused_as_a_defect() {
        let calls = GrpcCalls { state: HandlerState::for_tests() };
        let begin = |request| [calls.begin_read(request), calls.begin_change("CreateUser", request)];

        let anonymous = Request::new(());
        assert_eq!(begin(&anonymous).map(|call| call.err().map(|status| status.code())), [Some(Code::Internal); 2]);

        let mut signed_in = Request::new(());
        signed_in.extensions_mut().insert(Principal::cluster_key());
        for call in begin(&signed_in) {
            assert_eq!(call.expect("a valid request").principal().name(), CLUSTER_KEY);
        }
    }
}
