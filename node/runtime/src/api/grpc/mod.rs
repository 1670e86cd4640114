//! The gRPC servers of a node. The port for clients has the Log service, the services of the application, health and
//! reflection. The port for operators has the Admin service and reflection.
//!
//! ```text
//! request ─▶ access.rs ─▶ log.rs, append_stream.rs, subscribe.rs, lookup.rs, admin.rs ─▶ corduroy_log
//!                                │ decode, encode: convert.rs                   │ LogError
//!                                ▼                                              ▼
//!                             response ◀──────────────────────────────── failure.rs (maps errors to gRPC codes)
//! ```
//!
//! A request that is larger than the largest batch plus `SLACK` is refused before it is decoded. Responses are limited
//! by `message_size.rs`. `message_memory.rs` limits the memory of all messages that clients send or take too slowly.
//! `turns.rs` counts the processor time of each call against the share of its sender.
//! Nothing is compressed: a node announces no encoding, and refuses requests that use one.
//!
//! **Invariant**: errors of the log and of services get their gRPC codes and reasons in `failure.rs` only.

mod access;
pub(super) mod admin;
mod aggregates;
mod append_stream;
mod calls;
mod connection;
mod convert;
mod decoded_size;
mod error_codes;
mod forward;
mod groups;
mod log;
mod lookup;
mod message_memory;
mod message_size;
mod subscribe;
mod turns;

#[cfg(test)]
mod tests;

pub use access::MethodAccess;
pub use calls::{GrpcCalls, MAX_REQUEST, RpcReply};

use crate::api::shared::Shared;
use corduroy_proto::{
    groups::groups_server::GroupsServer,
    v1::{admin_server::AdminServer, aggregates_server::AggregatesServer, log_server::LogServer},
};
use corduroy_tls::Protocol;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::{
    service::{Routes, RoutesBuilder},
    transport::Server,
};
use tonic_health::server::HealthReporter;

/// Bytes that a request may have beside a batch of the largest size. Within this margin, a refusal can still name the
/// record that is too large.
const SLACK: usize = 2 << 20;
/// HTTP/2 flow control windows in bytes, large enough that a pipelining producer does not wait for updates.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Concurrent HTTP/2 streams per connection. A consumer needs one for each partition that this node leads: up to 1024,
/// the default of `limits.partitions`.
const STREAMS: u32 = 1024;
/// Total bytes of the headers of a request.
const HEADERS: u32 = 16 << 10;
/// Maximum bytes of a health check, which anybody may send.
const HEALTH_REQUEST: usize = 1 << 10;
/// Pause between two pings, and time to answer one. A connection that does not answer is closed.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Adds gRPC services to a port.
pub(crate) type AddServices = Box<dyn FnOnce(GrpcCalls, &mut RoutesBuilder) + Send>;

/// The gRPC services of a program.
#[derive(Default)]
pub(crate) struct OwnServices {
    pub(crate) add: Vec<AddServices>,
    /// Their encoded sets of descriptors, for reflection.
    pub(crate) descriptors: Vec<&'static [u8]>,
    /// What their methods need, by names such as `Seats/Hold`.
    pub(crate) methods: Vec<(&'static str, MethodAccess)>,
}

/// Why a gRPC server has ended before its node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    /// A set of descriptors is invalid, so the server has not started.
    #[error("reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The server of a port has failed.
    #[error("{port}: {source}")]
    Transport { port: &'static str, source: tonic::transport::Error },
}

/// Serves the Log, Groups and Aggregates services, health, reflection and the services of the program until the node stops.
pub(crate) async fn serve_clients<H>(
    listener: TcpListener,
    shared: Shared,
    calls: GrpcCalls,
    own: OwnServices,
    health: tonic_health::pb::health_server::HealthServer<H>,
) -> Result<(), ServeError>
where
    H: tonic_health::pb::health_server::Health,
{
    let limit = usize::try_from(shared.config().log.limits.batch_bytes).unwrap_or(usize::MAX).saturating_add(SLACK);
    let service = LogServer::new(log::LogApi::new(shared.clone())).max_decoding_message_size(limit);
    let mut routes = RoutesBuilder::default();
    routes.add_service(GroupsServer::new(groups::GroupsApi(shared.clone())).max_decoding_message_size(MAX_REQUEST));
    own.add.into_iter().for_each(|add| add(calls.clone(), &mut routes));
    let aggregates = AggregatesServer::new(calls).max_decoding_message_size(MAX_REQUEST);
    let health = health.max_decoding_message_size(HEALTH_REQUEST);
    let routes = routes.routes().add_service(service).add_service(aggregates).add_service(health);

    let routes = forward::to_other_nodes(routes, &shared);
    let routes = access::check(
        message_memory::limit(add_reflection(routes, &own.descriptors)?, shared.shares().memory()),
        &shared,
        own.methods,
    );
    serve(listener, shared, routes).await.map_err(|source| ServeError::Transport { port: "gRPC", source })
}

/// Serves the Admin service and reflection until the node stops.
pub(crate) async fn serve_operators(listener: TcpListener, shared: Shared) -> Result<(), ServeError> {
    let service = AdminServer::new(admin::AdminApi::new(shared.clone()));
    let routes = access::check(
        message_memory::limit(add_reflection(Routes::new(service), &[])?, shared.shares().memory()),
        &shared,
        Vec::new(),
    );
    serve(listener, shared, routes).await.map_err(|source| ServeError::Transport { port: "admin", source })
}

/// Serves routes until the node stops, with TLS if the node has a cluster key.
async fn serve(listener: TcpListener, shared: Shared, routes: Routes) -> Result<(), tonic::transport::Error> {
    let incoming = connection::incoming(shared.accept_clients(listener, Protocol::Grpc, shared.guard().tls()));
    let router = server(KEEPALIVE).add_routes(routes);
    router.serve_with_incoming_shutdown(incoming, async move { shared.stopping().await }).await
}

/// Sets the status that the health service reports.
pub(crate) async fn report_health(health: &HealthReporter, ready: bool) {
    let status = if ready { tonic_health::ServingStatus::Serving } else { tonic_health::ServingStatus::NotServing };
    for service in ["", "corduroy.v1.Log"] {
        health.set_service_status(service, status).await;
    }
}

/// Creates a server with the HTTP/2 limits of a node. `keepalive`: see [`KEEPALIVE`].
fn server(keepalive: Duration) -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(STREAMS)
        .http2_max_header_list_size(HEADERS)
        .http2_keepalive_interval(Some(keepalive))
        .http2_keepalive_timeout(Some(keepalive))
}

/// Adds server reflection in both versions: many tools know only `v1alpha`.
fn add_reflection(routes: Routes, own: &[&'static [u8]]) -> Result<Routes, ServeError> {
    use tonic_reflection::server::Builder;
    let sets = [&[corduroy_proto::FILE_DESCRIPTOR_SET, tonic_health::pb::FILE_DESCRIPTOR_SET], own].concat();
    let builder = || sets.iter().copied().fold(Builder::configure(), Builder::register_encoded_file_descriptor_set);

    let v1 = builder().build_v1()?;
    let v1alpha = builder().build_v1alpha()?;
    Ok(routes.add_service(v1).add_service(v1alpha))
}
