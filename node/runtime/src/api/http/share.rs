//! Counts the requests of signed-in clients against their [`Share`] of the node, from the headers until the response is written.
//!
//! ```text
//! request ─▶ memory for it and its body ─▶ slot, if it is a query ─▶ handler, in turns ─▶ memory for the response ─▶ socket
//!            └▶ 503                                                                       └▶ 503, or the connection is closed
//! ```
//!
//! The requests that a console page sends within this process are part of the request for the page.
use super::{
    MAX_BODY,
    endpoint::{Access, Declaration},
    problem::{Problem, ProblemKind},
};
use crate::{
    api::shared::Shared,
    security::{
        access::{NotSignedIn, Principal, QuotaPermit, Share, Turns},
        authentication::anonymous::{keep_with, request_bytes},
    },
};
use axum::{
    body::{Body, Bytes},
    extract::Request,
    http::{Version, request::Parts},
    response::{IntoResponse as _, Response},
};
use corduroy_log::world::real::ClientConnection;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

/// Responses up to this size in bytes are covered by the memory of their request, and so are never refused.
const SMALL: usize = 16 << 10;
/// The rights of a query that took this long are checked again before it is answered.
const CHECK_AFTER: Duration = Duration::from_millis(500);

/// A request that counts against the share of its sender.
#[derive(Clone)]
pub(super) struct Admitted {
    share: Share,
    /// For the request and its body.
    memory: Arc<QuotaPermit>,
}

/// Counts the connection and the memory of a request. Fails with `OverQuota` if the sender has used up its share.
pub(super) fn admit(shared: &Shared, parts: &Parts, body: &Body, sender: &Principal) -> Result<Admitted, NotSignedIn> {
    let share = shared.shares().of(sender.name());
    let body_bytes = body.size_hint().upper().map_or(MAX_BODY, |bytes| bytes.min(MAX_BODY as u64) as usize);
    // Twice, because the handler decodes the body.
    let memory = share.reserve(request_bytes(parts) + 2 * body_bytes).ok_or(NotSignedIn::OverQuota)?;

    if let Some(connection) = parts.extensions.get::<ClientConnection>() {
        share.sign_in(connection)?;
    }
    Ok(Admitted { share, memory: Arc::new(memory) })
}

/// Serves a request within the share of its sender, if it was [admitted](admit).
pub(super) async fn within_share<F: Future<Output = Response>>(
    shared: &Shared,
    declared: &Declaration,
    mut request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Response {
    let admitted = request.extensions_mut().remove::<Admitted>();
    let Some(admitted) = admitted else {
        if !declared.is_built_in {
            shared.shares().note_visitor();
        }
        return Box::pin(serve(request)).await;
    };

    let began = Instant::now();
    let uri = request.uri().clone();
    let version = request.version();
    let is_read = request.method().is_safe();
    // Probes are public, and must not wait.
    let is_query =
        is_read && declared.is_built_in && declared.access != Access::Public && !declared.takes_no_query_slot;
    let sender = request.extensions().get::<Principal>().filter(|_| is_query).cloned();

    let _slot = if is_query { Some(admitted.share.query_slot().await) } else { None };
    let response = admitted.share.in_turns(Box::pin(serve(request))).await;

    let refuse = |problem: Problem| problem.with_request(uri.path(), None).into_response();
    let has_changed = |sender: Principal| shared.opened().is_some_and(|log| !sender.is_unchanged(log));
    if response.status().is_success() && began.elapsed() > CHECK_AFTER && sender.is_some_and(has_changed) {
        let why = "the rights of the sender may have changed: send the request again";
        return refuse(Problem::new(ProblemKind::NO_QUORUM, why));
    }

    // A change has had its effect, so it must not be refused. Without memory for its response, the connection is closed.
    let bytes = response.body().size_hint().exact().map_or(0, |bytes| bytes as usize);
    let whole = match admitted.reserve(bytes) {
        Err(reason) if is_read => return refuse(reason.into()),
        reserved => reserved.unwrap_or_default().map(Arc::new),
    };

    // A stream computes while it is polled. HTTP/2 may stop polling a body that waits for its turn.
    let is_stream = response.body().size_hint().exact().is_none();
    let turns = (is_stream && version != Version::HTTP_2).then(|| admitted.share.turns());
    response.map(|body| Body::new(CountedBody { body, admitted, whole, turns }))
}

impl Admitted {
    /// Reserves memory for a response, or for a part of one. `None`: it is too small to be counted.
    fn reserve(&self, bytes: usize) -> Result<Option<QuotaPermit>, NotSignedIn> {
        (bytes > SMALL).then(|| self.share.reserve(bytes).ok_or(NotSignedIn::OverQuota)).transpose()
    }
}

/// The body of a response. Its bytes keep their memory until the server has written them.
struct CountedBody {
    body: Body,
    admitted: Admitted,
    /// Memory for all of the body. `None`: each part is counted when it is produced.
    whole: Option<Arc<QuotaPermit>>,
    turns: Option<Turns>,
}

impl CountedBody {
    fn count(&self, data: Bytes) -> Result<Bytes, NotSignedIn> {
        let memory = match &self.whole {
            Some(whole) => Some(whole.clone()),
            None => self.admitted.reserve(data.len())?.map(Arc::new),
        };
        Ok(keep_with(data, (memory, self.admitted.memory.clone())))
    }
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let CountedBody { body, turns, .. } = &mut *self;
        let frame = ready!(match turns {
            Some(turns) => turns.poll(cx, |cx| Pin::new(body).poll_frame(cx)),
            None => Pin::new(body).poll_frame(cx),
        });

        Poll::Ready(frame.map(|frame| match frame?.into_data() {
            Ok(data) => self.count(data).map(Frame::data).map_err(axum::Error::new),
            Err(trailers) => Ok(trailers),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::keys::tests::config;
    use axum::http::{Method, StatusCode};
    use corduroy_tls::ClusterKey;
    use futures::{FutureExt as _, stream};
    use http_body_util::BodyExt as _;
    use std::{convert::Infallible, future::pending};

    const MIB: usize = 1 << 20;

    /// A node with 8 MiB for clients.
    fn node() -> Shared {
        let mut config = config(&ClusterKey::generate([7; 16]));
        config.client_bytes = 8 << 20;
        Shared::for_tests(config)
    }

    async fn send(node: &Shared, sender: &Principal, method: Method, body: impl Future<Output = Body>) -> Response {
        let (mut parts, ()) = Request::builder().method(method).body(()).expect("a request").into_parts();
        let admitted = admit(node, &parts, &Body::empty(), sender).expect("there is memory");
        parts.extensions.insert(admitted);

        let declared = Declaration { is_built_in: true, ..Declaration::default() };
        let request = Request::from_parts(parts, Body::empty());
        within_share(node, &declared, request, |_| body.map(Response::new)).await
    }

    #[tokio::test]
    async fn unwritten_responses_use_only_the_share_of_their_sender() {
        let node = node();
        let ada = Principal::for_tests(&[]);
        let get = async |sender, bytes| send(&node, sender, Method::GET, async { vec![0_u8; bytes].into() }).await;

        let unwritten = get(&ada, 5 * MIB).await.into_body().frame().await.expect("a frame").expect("no error");
        assert_eq!(get(&ada, MIB).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(get(&ada, SMALL).await.status(), StatusCode::OK);
        let other = Principal::cluster_key();
        assert_eq!(get(&other, 2 * MIB).await.status(), StatusCode::OK);

        let change = send(&node, &ada, Method::POST, async { vec![0_u8; MIB].into() }).await;
        assert_eq!(change.status(), StatusCode::OK, "it has had its effect");
        assert!(change.into_body().collect().await.is_err());
        let events = Body::from_stream(stream::iter([Ok::<_, Infallible>(vec![0_u8; MIB])]));
        assert!(send(&node, &ada, Method::GET, async { events }).await.into_body().collect().await.is_err());

        drop(unwritten);
        assert_eq!(node.shares().memory().free(), 8 * MIB);
    }

    #[tokio::test]
    async fn queries_of_one_sender_wait_for_each_other() {
        let node = node();
        let ada = Principal::for_tests(&[]);
        let mut running = Vec::from_iter((0..16).map(|_| Box::pin(send(&node, &ada, Method::GET, pending()))));
        running.iter_mut().for_each(|query| assert!(query.now_or_never().is_none()));

        let is_answered =
            |sender, method| send(&node, sender, method, async { Body::empty() }).now_or_never().is_some();
        let other = Principal::cluster_key();
        assert!(!is_answered(&ada, Method::GET));
        assert!(is_answered(&ada, Method::POST) && is_answered(&other, Method::GET));
    }
}
