//! Counts the memory of requests without credentials, over HTTP and gRPC, for the
//! [`AnonymousMemory`](corduroy_log::world::real::AnonymousMemory) of the node.
//!
//! All such requests share one memory limit (`limits.anonymous`), so that unauthenticated clients cannot exhaust the node. This
//! module cannot see what a handler keeps, so it assumes that the whole body stays in memory until the request is answered.
use axum::{
    body::{Body, Bytes},
    http::{Version, request::Parts},
};
use corduroy_log::world::real::{Charge, ClientConnection};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tonic::Status;

/// Estimated bytes of a request without its headers and body: its task, and the buffers of gRPC.
const REQUEST_BYTES: usize = 24 << 10;
/// Estimated bytes of a header, or of a part of a body, beside its content.
const ELEMENT_BYTES: usize = 128;
/// Only this many bytes of a body are counted. By default axum and tonic buffer no more, so a larger body must be a stream.
const MAX_KEPT: usize = 4 << 20;

/// The memory of a request. It counts until this value and the bodies are dropped.
#[derive(Clone)]
pub(crate) struct AnonymousRequest {
    charge: Arc<Charge>,
    is_grpc: bool,
}

/// The error of a request for which there is no memory.
pub(crate) fn no_memory() -> Status {
    Status::resource_exhausted("too many requests without credentials are in progress (limits.anonymous)")
}

/// Estimated memory of a request without its body.
pub(crate) fn request_bytes(parts: &Parts) -> usize {
    let headers = parts.headers.iter().map(|(name, value)| ELEMENT_BYTES + name.as_str().len() + value.len());
    let target = parts.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let host = parts.uri.authority().map_or(0, |host| host.as_str().len());
    REQUEST_BYTES + 2 * (target + host + headers.sum::<usize>())
}

impl AnonymousRequest {
    /// `None`: there is no memory for the request.
    pub(crate) fn begin(connection: &ClientConnection, parts: &Parts) -> Option<Self> {
        let charge = connection.charge(request_bytes(parts))?;
        Some(AnonymousRequest { charge: Arc::new(charge), is_grpc: parts.version == Version::HTTP_2 })
    }

    pub(crate) fn count_request(&self, body: Body) -> Body {
        let charge = self.charge.clone();
        let mut received = 0;
        count(body, move |data| {
            received += data.len();
            // Twice, because buffers grow by doubling.
            (received > MAX_KEPT || charge.add(ELEMENT_BYTES + 2 * data.len())).then_some(data)
        })
    }

    /// Each part of the response counts until it is sent.
    pub(crate) fn count_response(self, body: Body) -> Body {
        count(body, move |data| {
            // Static and shared bytes, such as those of a file in the program, cost nothing.
            let bytes = if self.is_grpc || data.is_unique() { data.len().min(MAX_KEPT) } else { 0 };
            let memory = (self.charge.connection().charge(bytes)?, self.charge.clone());
            Some(keep_with(data, memory))
        })
    }
}

/// Wraps the bytes so that `value`, such as a memory reservation, lives until they are dropped.
pub(crate) fn keep_with<T: Send + 'static>(data: Bytes, value: T) -> Bytes {
    struct Owner<T> {
        data: Bytes,
        _value: T,
    }
    impl<T> AsRef<[u8]> for Owner<T> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }
    Bytes::from_owner(Owner { data, _value: value })
}

/// Passes each part of a body through `count`. The body fails if that returns `None`.
fn count(body: Body, count: impl FnMut(Bytes) -> Option<Bytes> + Send + 'static) -> Body {
    if body.is_end_stream() { body } else { Body::new(CountedBody { body, count: Box::new(count) }) }
}

struct CountedBody {
    body: Body,
    count: Box<dyn FnMut(Bytes) -> Option<Bytes> + Send>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| match frame?.into_data() {
            Ok(data) => (self.count)(data).map(Frame::data).ok_or_else(|| axum::Error::new(no_memory())),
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
