//! Webhooks for a Corduroy program: URLs that are called for each event of some topics, at least once, with retries,
//! signatures and dead letters.
//!
//! ```no_run
//! corduroy::App::new("tickets").plugin(corduroy_webhooks::Webhooks::default()).main();
//! ```
//!
//! That adds the service `webhook`, the command `webhook`, the routes under `/_corduroy/webhooks`, a page of the
//! console, and the settings in `[webhook]`. `docs/use/webhooks.md` explains them.
//!
//! - [`rules`]: the service that stores webhooks and their progress. `calls`: the functions of its effects.
//! - [`signature`]: Standard Webhooks signatures of outgoing calls and incoming messages.
mod calls;
mod command;
mod config;
mod http;
mod pages;
pub mod rules;
pub mod signature;

/// Package `corduroy.webhook.v1`: commands, events and state of the service.
pub mod proto {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.webhook.v1.rs"));
}

/// The metrics of webhooks.
#[doc(hidden)]
pub mod metrics {
    corduroy_log::declare_metrics! {
        /// Webhook calls of this node: `delivered`, `failed` or `gone`.
        CALLS: Counter "corduroy_webhook_calls_total" [outcome];
        /// Duration of these calls.
        CALL_SECONDS: Histogram "corduroy_webhook_call_seconds" [];
        /// Calls of a webhook without a final result, on the node that makes the calls.
        WAITING_CALLS: Gauge "corduroy_webhook_waiting_calls" [subscription];
    }
}

/// Calls without a network, for simulations.
#[cfg(feature = "testing")]
pub mod testing {
    use crate::calls::effects::Functions;
    pub use crate::calls::{Transport, WebhookRequest, WebhookResponse};
    use corduroy_runtime::Registry;
    use std::sync::Arc;

    /// Adds the functions of the webhook service's effects to a simulated node. `transport` receives the calls.
    pub fn call_webhooks(node: Registry, transport: Transport) -> Registry {
        let reads = Arc::new(Functions::new(transport, Vec::new()));
        let calls = reads.clone();
        node.effect(async move |job| reads.read(job).await).effect(async move |job| calls.call(job).await)
    }
}

pub use config::read_secrets;

use config::WebhookConfig;
use corduroy::{App, Builder, Plugin, ProblemKind, SettingsReader, axum::http::StatusCode, cli::Requests};
use corduroy_log::Record;
use serde_json::Value;

const UNKNOWN: ProblemKind = ProblemKind::new(
    "unknown-subscription",
    StatusCode::NOT_FOUND,
    "Unknown webhook",
    "No webhook has this id.",
    "Check the id.",
);

/// Adds webhooks to a program.
#[derive(Clone, Debug, Default)]
pub struct Webhooks {
    formats: Vec<BodyFormat>,
}

/// A format for the bodies of calls, beside CloudEvents.
#[derive(Clone, Copy, Debug)]
pub struct BodyFormat {
    /// The value of `format` in a webhook.
    pub name: &'static str,
    /// The only topic that such a webhook can have.
    pub topic: &'static str,
    /// The body for a record. `None`: the record causes no call.
    pub body: fn(&Record) -> Option<Value>,
}

impl Webhooks {
    /// Adds a format that webhooks can choose.
    pub fn format(mut self, format: BodyFormat) -> Self {
        self.formats.push(format);
        self
    }

    /// Adds everything but the command to a node that is not part of an [`App`].
    pub fn add_to_node(&self, node: Builder, settings: &mut SettingsReader) -> Builder {
        let config = WebhookConfig::read(settings, self.formats.clone());
        calls::add(node, config.clone())
            .service(rules::Webhook::new(config.retry.clone()))
            .http(http::routes(config))
            .pages(pages::pages())
            .problems(&[UNKNOWN])
            .gauges(calls::gauges)
            .consumers(calls::consumers)
    }
}

impl Plugin for Webhooks {
    fn add_to(self, app: App) -> App {
        app.command("Operations", "webhook", Requests::<command::Command>::run)
            .node(move |node, settings| self.add_to_node(node, settings))
    }
}
