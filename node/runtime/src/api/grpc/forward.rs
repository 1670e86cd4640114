//! Forwards gRPC calls to other nodes, for clients that can reach only this one, such as through a forwarded port or a load
//! balancer. The client names the target node in the metadata `corduroy-forward-to`.
//!
//! **Invariant**: a call goes only to the gRPC address of a member, at most once, and with the token of its client.
use super::{error_codes::Failure, message_memory::last_frame};
use crate::{
    api::shared::Shared,
    security::{access::Principal, authentication::RequestAudit},
};
use axum::{
    body::Body,
    extract::Request,
    http::{HeaderName, HeaderValue},
    middleware::{self, Next},
    response::Response,
};
use corduroy_client::FORWARD_TO;
use corduroy_log::{LogError, NodeAddress, NodeId};
use corduroy_tls::{Addresses, ClientTls, Connector, Protocol};
use futures::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use std::{
    collections::HashMap,
    convert::Infallible,
    error::Error,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tonic::{
    Status,
    service::Routes,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;

/// Time limit for connecting to a node, and for its answer to a ping.
const TIMEOUT: Duration = Duration::from_secs(3);
/// HTTP/2 window of a stream in bytes. This node buffers that much for a client that does not read its responses.
const STREAM_WINDOW: u32 = 128 << 10;

/// The metadata of a call that another node has passed on.
pub(super) const FORWARDED: &str = "corduroy-forwarded";
/// The address of its client, for the audit log.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The connections to other nodes.
struct Forwarder {
    shared: Shared,
    /// By node and principal. On a shared channel, one principal could use up the streams of the others.
    channels: Mutex<HashMap<(NodeId, String), Channel>>,
}

/// Forwards the calls that name another node. Their access must have been checked.
pub(super) fn to_other_nodes(routes: Routes, shared: &Shared) -> Routes {
    let forwarder = Arc::new(Forwarder { shared: shared.clone(), channels: Mutex::default() });
    let forward = move |request: Request, next: Next| forwarder.clone().dispatch(request, next);
    routes.into_axum_router().layer(middleware::from_fn(forward)).into()
}

impl Forwarder {
    /// Passes a call to its handler on this node, or forwards it.
    async fn dispatch(self: Arc<Self>, mut request: Request, next: Next) -> Response {
        match self.take_target(&mut request) {
            Ok(None) => next.run(request).await,
            Ok(Some(node)) => Box::pin(self.forward(&node, request)).await.unwrap_or_else(Status::into_http),
            Err(error) => Failure::new(&error, None).into_status().into_http(),
        }
    }

    /// Removes the target from the metadata of a call, and returns that node. `None`: the call is for this node.
    fn take_target(&self, request: &mut Request) -> Result<Option<NodeAddress>, LogError> {
        let Some(address) = request.headers_mut().remove(FORWARD_TO) else { return Ok(None) };
        let principal = request.extensions().get::<Principal>();
        // Anonymous calls are not forwarded: they could use up the streams to other nodes, and any node can serve public methods.
        if self.shared.guard().is_on() && principal.is_none_or(|principal| principal.name().is_empty()) {
            return Ok(None);
        }

        // A node may have the address of the one that it replaces.
        let node = self.shared.log()?.nodes().into_iter().rfind(|node| address == node.grpc);
        let node = node.ok_or_else(|| LogError::Unavailable(format!("no node has the address {address:?}")))?;
        Ok(Some(node).filter(|node| node.id != self.shared.node()))
    }

    async fn forward(&self, node: &NodeAddress, mut request: Request) -> Result<Response, Status> {
        request.headers_mut().insert(FORWARDED, self.shared.node().into());
        if let Some(audit) = request.extensions().get::<RequestAudit>().cloned() {
            audit.leave_refusal_to_other_node();
            // The other node believes this address only if this one is among its `gateway.proxies`.
            let client = audit.event().address.and_then(|address| HeaderValue::try_from(address.to_string()).ok());
            request.headers_mut().extend(client.map(|client| (FORWARDED_FOR, client)));
        }

        let key = (node.id, request.extensions().get().map_or("", Principal::name).to_owned());
        let channel = self.connect(node, &key).await.map_err(|error| {
            let why = format!("node {} cannot reach {}: {error}", self.shared.node(), node.grpc);
            Failure::new(&LogError::Unavailable(why), None).into_status()
        })?;

        let response = channel.oneshot(request.map(tonic::body::Body::new)).await.map_err(|error| {
            // The address or the cluster key may have changed.
            self.channels().remove(&key);
            lost(&error)
        })?;

        // A status in the headers must end the stream in the same frame. Clients treat an empty body after it as a broken stream.
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return Ok(response.map(|_| Body::empty()));
        }

        let shared = self.shared.clone();
        Ok(response.map(|body| {
            let frames = BodyStream::new(body).take_until(async move { shared.stopping().await });
            Body::new(StreamBody::new(
                frames.map(|frame| Ok::<_, Infallible>(frame.unwrap_or_else(|error| last_frame(&lost(&error))))),
            ))
        }))
    }

    async fn connect(
        &self,
        node: &NodeAddress,
        key: &(NodeId, String),
    ) -> Result<Channel, Box<dyn Error + Send + Sync>> {
        if let Some(channel) = self.channels().get(key) {
            return Ok(channel.clone());
        }

        let tls = self.shared.guard().cluster_key().map(|key| ClientTls::new(&key.credentials(Addresses::default())));
        let connector = Connector::new(tls.transpose()?, Protocol::Grpc, TIMEOUT);
        let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc))?
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW * super::STREAMS)
            .http2_keep_alive_interval(TIMEOUT)
            .keep_alive_timeout(TIMEOUT);

        let channel = endpoint.connect_with_connector(connector).await?;
        self.channels().insert(key.clone(), channel.clone());
        Ok(channel)
    }

    fn channels(&self) -> MutexGuard<'_, HashMap<(NodeId, String), Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A status without `ErrorInfo`. Clients treat it like a lost connection: the outcome of the call is unknown.
fn lost(error: &dyn Error) -> Status {
    Status::unavailable(format!("the forwarded call has failed: {error}"))
}
