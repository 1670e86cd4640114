//! Makes the calls of webhooks.
//!
//! ```text
//!   topics ──from the cursors──▶ sender of a subscription ──▶ transport ──HTTP──▶ receiver
//!                                  ▲            │                                 2xx, 410, other status, no answer
//!                     retries that are due      └──▶ report: ranges read, and calls that failed ──▶ rules
//! ```
//!
//! Only the leader of partition `webhook/0` makes calls. The log of that partition tells it when subscriptions change,
//! so a cluster without subscriptions does no work here. All progress is in the state of the webhook service: the next
//! leader continues where the last report ended. Calls that were made but not reported are repeated, with the same id.
//!
//! - `leader`: runs a sender for each subscription, while this node leads. `subscription_sender`: the sender of one
//!   subscription. `state`, `event_reader`: what it reads.
//! - `message`: the body of a call. `transport`: sends it over HTTP. `target`: which hosts and addresses may be called.
//!   `tls`: which certificates are trusted.
//! - `metrics`: calls and backlogs.
//!
//! **Invariant**: a slow receiver delays no other subscription.
pub(crate) mod leader;

mod event_reader;
mod state;
mod subscription_sender;

mod message;
pub(crate) mod target;
mod tls;
mod transport;

mod metrics;

pub(crate) use metrics::gauges;

#[cfg(all(test, feature = "testing"))]
mod tests;

use crate::{config::WebhookConfig, proto::Outcome};
use corduroy_node::client::Services;
use futures::future::BoxFuture;
use std::{
    sync::Arc,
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

/// Makes the calls of all subscriptions while this node leads their partition. Never ends.
pub(crate) fn run(services: Services, config: WebhookConfig) -> impl Future<Output = ()> + Send {
    let formats = config.formats.clone();
    let shared = Arc::new((transport::HttpTransport::new(config, services.clone()), metrics::CallMetrics::register()));
    let transport: Transport = Arc::new(move |request| {
        let shared = shared.clone();
        Box::pin(async move {
            let ((http, metrics), began) = (&*shared, Instant::now());
            let response = http.send(request).await;
            metrics.record(&response, began);
            response
        })
    });
    leader::send_while_leader(services, transport, formats)
}
