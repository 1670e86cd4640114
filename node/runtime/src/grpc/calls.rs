//! Turns gRPC requests into [`Call`]s to the services, and their results into replies.
//!
//! ```text
//! metadata ─▶ Call: key, session, consistency ─┐
//! message  ─▶ ids, amounts, times ─────────────┴▶ function of the program ─┬▶ message, metadata
//!                                                                          └▶ Problem ─▶ gRPC status
//! ```
use super::failure;
use crate::{
    access::Principal,
    client::Services,
    http::{Call, Freshness, HandlerState, Problem, idempotency::fingerprint},
};
use prost::Message;
use std::sync::Arc;
use tonic::{Extensions, Request, Response, Status, metadata::MetadataMap};

/// The usual limit for the size of a request in bytes, as for the body of an HTTP request.
pub const MAX_REQUEST: usize = 1024 * 1024;

/// Result of a gRPC method.
pub type RpcReply<T> = Result<Response<T>, Status>;

/// Starts the calls of gRPC methods. It handles the metadata `idempotency-key`, `corduroy-session` and
/// `corduroy-consistency`. [`reply`] finishes a call.
#[derive(Clone, Debug)]
pub struct GrpcCalls {
    pub(crate) services: Services,
    pub(crate) state: Arc<HandlerState>,
}

impl GrpcCalls {
    /// Starts a read. Returns its call and the request message.
    pub fn read<Q>(&self, request: Request<Q>) -> Result<(Call, Q), Status> {
        let (metadata, extensions, asked) = request.into_parts();
        let headers = metadata.into_headers();
        let principal = principal(&extensions)?;
        let fresh =
            Freshness::of_headers(&headers, Freshness::Session).map_err(|problem| failure::from_problem(&problem))?;
        Ok((
            Call::read(self.services.clone(), self.state.clone(), principal, &headers, fresh).audited(&extensions),
            asked,
        ))
    }

    /// Starts a mutation. Returns its call and the request message. `method` distinguishes requests with equal
    /// messages.
    pub fn change<Q: Message>(&self, method: &str, request: Request<Q>) -> Result<(Call, Q), Status> {
        let (metadata, extensions, asked) = request.into_parts();
        let headers = metadata.into_headers();
        let principal = principal(&extensions)?;
        let fingerprint = fingerprint("gRPC", method, &asked.encode_to_vec());
        let call = Call::mutation(self.services.clone(), self.state.clone(), principal, &headers, fingerprint);
        Ok((call.map_err(|problem| failure::from_problem(&problem))?.audited(&extensions), asked))
    }
}

/// The sender of a request. The node adds it to each call that it lets through, so a request without one is a defect.
fn principal(extensions: &Extensions) -> Result<&Principal, Status> {
    let missing = || failure::from_problem(&Problem::new("fault", "the request has no principal"));
    extensions.get::<Principal>().ok_or_else(missing)
}

/// The gRPC reply for the result of a call.
pub async fn reply<T>(call: &Call, outcome: impl Future<Output = Result<T, Problem>>) -> RpcReply<T> {
    let outcome = outcome.await;
    let metadata = MetadataMap::from_headers(call.reply_headers());
    match outcome {
        Ok(answer) => Ok(Response::from_parts(metadata, answer, Extensions::default())),
        Err(problem) => {
            let mut status = failure::from_problem(&call.final_problem(problem));
            *status.metadata_mut() = metadata;
            Err(status)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{access::CLUSTER_KEY, registry::Registry};
    use tonic::Code;

    #[test]
    fn request_without_a_principal_is_refused_as_a_defect() {
        let services = <Services>::new(&Registry::default());
        let api = GrpcCalls { services, state: Arc::default() };
        let request = || {
            let mut request = Request::new(());
            request.extensions_mut().insert(Principal::cluster_key());
            request
        };
        for (missing, found) in [
            (api.read(Request::new(())), api.read(request())),
            (api.change("CreateUser", Request::new(())), api.change("CreateUser", request())),
        ] {
            assert_eq!(missing.expect_err("a defect").code(), Code::Internal);
            assert_eq!(found.expect("a valid request").0.principal().name(), CLUSTER_KEY);
        }
    }
}
