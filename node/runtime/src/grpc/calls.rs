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
use prost_types::Timestamp;
use std::{sync::Arc, time::Duration};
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

/// Converts microseconds since 1970. 0 means that there is no time.
pub fn instant(micros: u64) -> Option<Timestamp> {
    (micros != 0).then(|| corduroy_log::Timestamp(micros).into())
}

/// Converts a time to microseconds since 1970, rounded down. `path` names the field in the error.
pub fn micros(path: &str, at: Option<Timestamp>) -> Result<Option<u64>, Problem> {
    let Some(Timestamp { seconds, nanos }) = at else { return Ok(None) };
    let nanos = u64::try_from(nanos).ok().filter(|nanos| *nanos < 1_000_000_000);
    let nanos = nanos.ok_or_else(|| Problem::malformed(path, "expected nanoseconds below 1000000000"))?;
    let seconds = u64::try_from(seconds).map_err(|_| Problem::rule(path, "the time is before 1970"))?;
    let micros = seconds.checked_mul(1_000_000).and_then(|micros| micros.checked_add(nanos / 1000));
    micros.map(Some).ok_or_else(|| Problem::rule(path, "the time is too large"))
}

/// Converts a duration. `path` names the field in the error.
pub fn duration(path: &str, time: Option<prost_types::Duration>) -> Result<Option<Duration>, Problem> {
    let time = time.map(Duration::try_from).transpose();
    time.map_err(|_| Problem::malformed(path, "expected a duration"))
}

/// Reads an optional filter. `None`: the text is empty, which matches all.
pub fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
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

    #[test]
    fn time_is_validated_and_rounded_to_microseconds() {
        let of = |seconds, nanos| micros("start", Some(Timestamp { seconds, nanos }));
        assert_eq!(of(2, 5999).ok(), Some(Some(2_000_005)));
        assert_eq!(micros("start", None).ok(), Some(None));
        assert_eq!(instant(2_000_005), Some(Timestamp { seconds: 2, nanos: 5000 }));
        assert_eq!(instant(0), None);
        for (seconds, nanos, name) in
            [(-1, 0, "rule-violated"), (i64::MAX, 0, "rule-violated"), (0, -1, "malformed"), (0, i32::MAX, "malformed")]
        {
            assert_eq!(of(seconds, nanos).expect_err("an invalid time").name(), name);
        }
    }
}
