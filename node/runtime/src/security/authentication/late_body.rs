//! Checks the sender's rights again while the body of a request arrives. The first check happens when the headers arrive.
//! Without further checks, a client could delay the body and complete its request after its rights were revoked.
use crate::security::{access::Principal, guard::Guard};
use axum::body::{Body, Bytes};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    error::Error,
    iter::successors,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};
use tonic::Status;

/// A part of a body that arrives this long after the last check triggers another check.
const CHECK_AFTER: Duration = Duration::from_millis(500);

struct CheckedBody {
    body: Body,
    guard: Arc<Guard>,
    principal: Principal,
    checked: Instant,
}

/// Lets a body fail if the rights of its sender change while it arrives.
pub(crate) fn check_late_body(guard: &Arc<Guard>, principal: &Principal, body: Body) -> Body {
    if !guard.is_on() || body.is_end_stream() {
        return body;
    }

    Body::new(CheckedBody { body, guard: guard.clone(), principal: principal.clone(), checked: Instant::now() })
}

/// The error of such a body. gRPC sends it as it is, and HTTP finds it with [`late_refusal`].
pub(crate) fn rights_changed() -> axum::Error {
    axum::Error::new(Status::unavailable("the rights of the sender may have changed: send the request again"))
}

/// The message for the sender, if [`check_late_body`] has caused this error.
pub(crate) fn late_refusal<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e str> {
    let mut causes = successors(Some(error), |&error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<Status>()).map(Status::message)
}

impl HttpBody for CheckedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if self.checked.elapsed() >= CHECK_AFTER {
            if self.guard.life.opened().is_some_and(|log| !self.principal.is_unchanged(log)) {
                return Poll::Ready(Some(Err(rights_changed())));
            }
            self.checked = Instant::now();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
