//! Makes the calls of webhooks.
//!
//! The [rules](crate::rules) do no I/O. They ask for effects (read new events, make a call), and the runtime carries these out at the
//! leader of `webhook/0`.
//!
//! - `effects`: their functions. `state`, `event_reader`: what these read.
//! - `message`: the body of a call. `transport`: sends it over HTTP. `target`: which hosts and addresses may be called.
//!   `tls`: which certificates are trusted.
//! - `metrics`: calls and backlogs.
//!
//! **Invariant**: a slow receiver delays no other subscription.
pub(crate) mod effects;

mod event_reader;
mod state;

mod message;
pub(crate) mod target;
mod tls;
mod transport;

mod metrics;

pub(crate) use metrics::{consumers, gauges};

#[cfg(all(test, feature = "testing"))]
mod tests;

use crate::{config::WebhookConfig, proto::Outcome};
use corduroy_runtime::{Builder, calls::Services};
use effects::Functions;
use futures::future::BoxFuture;
use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

/// A request to the receiver of a webhook.
#[derive(Clone, Debug)]
pub struct WebhookRequest {
    /// URL of the receiver.
    pub url: String,
    /// Id of the event. The same for every attempt.
    pub id: String,
    /// Time of this attempt, in seconds since 1970.
    pub timestamp: u64,
    /// Names of the secrets that sign the request.
    pub secrets: Vec<String>,
    /// Media type of the body.
    pub content_type: &'static str,
    /// The W3C trace context of the event, if it has one.
    pub traceparent: Option<String>,
    /// JSON.
    pub body: Vec<u8>,
}

/// The result of a request.
#[derive(Clone, Debug)]
pub struct WebhookResponse {
    /// Whether the event was delivered.
    pub outcome: Outcome,
    /// HTTP status or error, for people.
    pub result: String,
    /// Minimum pause before the next attempt, as requested by the receiver.
    pub retry_after: Duration,
}

/// Sends a request and returns its result, in bounded time.
pub type Transport = Arc<dyn Fn(WebhookRequest) -> BoxFuture<'static, WebhookResponse> + Send + Sync>;

/// The error of an attempt before the background task below has run. Simulations run no such tasks.
const NOT_STARTED: &str = "this node has not started its webhooks";

/// Adds the functions of the effects to a node.
pub(crate) fn add(node: Builder, config: WebhookConfig) -> Builder {
    let shared = Arc::new(OnceLock::<Functions>::new());
    let reads = shared.clone();
    let calls = shared.clone();

    node.effect(async move |job| reads.get().ok_or(NOT_STARTED)?.read(job).await)
        .effect(async move |job| calls.get().ok_or(NOT_STARTED)?.call(job).await)
        // Create the functions in a task of the node: metrics that are registered there belong to that node.
        .background_task(move |node| {
            shared.get_or_init(|| functions(node.services(), config));
            std::future::pending()
        })
}

fn functions(services: Services, config: WebhookConfig) -> Functions {
    let formats = config.formats.clone();
    let http = transport::HttpTransport::new(config, services);
    let measured = Arc::new(MeasuredTransport { http, metrics: metrics::CallMetrics::register() });

    let transport: Transport = Arc::new(move |request| {
        let measured = measured.clone();
        Box::pin(async move { measured.send(request).await })
    });
    Functions::new(transport, formats)
}

/// Sends requests over HTTP, and records their outcomes and durations.
struct MeasuredTransport {
    http: transport::HttpTransport,
    metrics: metrics::CallMetrics,
}

impl MeasuredTransport {
    async fn send(&self, request: WebhookRequest) -> WebhookResponse {
        let began = Instant::now();
        let response = self.http.send(request).await;
        self.metrics.record(&response, began);
        response
    }
}
