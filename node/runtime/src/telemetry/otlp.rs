//! Exports spans over OTLP/HTTP, as the variables of OpenTelemetry configure it.
//!
//! A thread of the SDK sends them in batches. Its queue is bounded, so a collector that is slow or down costs only dropped spans.
use super::trace::TraceContext;
use crate::config::ConfigError;
use bytes::Bytes;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use opentelemetry::{
    Context, Key, KeyValue, Value,
    trace::{SpanContext, Status, TraceContextExt as _, TraceFlags, TraceState, TracerProvider as _},
};
use opentelemetry_http::{HttpClient, HttpError, hyper::HyperClient};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig as _};
use opentelemetry_sdk::{
    Resource,
    resource::{EnvResourceDetector, ResourceDetector as _},
    trace::SdkTracerProvider,
};
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::runtime::{self, Runtime};
use tracing::{Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::{Layer, filter::filter_fn, registry::LookupSpan};

/// Time limit of a request to the collector.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping process waits for its last spans to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

/// The layer that exports spans. Log lines are not exported: they may quote data.
pub(crate) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> Result<impl Layer<S>, ConfigError> {
    let client = Client { http: OnceLock::new(), is_failing: AtomicBool::new(false) };
    let exporter = SpanExporter::builder().with_http().with_http_client(client).build().map_err(|error| {
        ConfigError::Logs(format!("cannot export traces: {error}. An endpoint is a URL such as http://collector:4318"))
    })?;

    let instance = format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), std::process::id());
    let resource = Resource::builder()
        .with_attribute(KeyValue::new("service.instance.id", instance))
        .with_service_name(service_name());

    let provider = SdkTracerProvider::builder().with_resource(resource.build()).with_batch_exporter(exporter);
    let tracer = PROVIDER.get_or_init(|| provider.build()).tracer("corduroy");

    let layer = tracing_opentelemetry::layer().with_tracer(tracer);
    let layer = layer.with_location(false).with_threads(false).with_tracked_inactivity(false);
    Ok(layer.with_filter(filter_fn(|metadata| metadata.is_span() && !metadata.target().starts_with("openraft"))))
}

/// The name that the variables of OpenTelemetry give, or else that of the program.
fn service_name() -> Value {
    let named = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty()).map(Value::from);
    let in_attributes = || EnvResourceDetector::new().detect().get(&Key::new("service.name"));
    named.or_else(in_attributes).unwrap_or_else(|| crate::program::name().into())
}

/// Sends the last spans.
pub(crate) fn flush() {
    if let Some(provider) = PROVIDER.get() {
        provider.shutdown_with_timeout(FLUSH_TIMEOUT).ok();
    }
}

/// The context of a span, if it is sampled. Sets the parent of the span first, if there is one.
pub(super) fn context_of(span: &Span, parent: Option<TraceContext>) -> Option<TraceContext> {
    if let Some(TraceContext { trace_id, span_id, flags, .. }) = parent {
        let remote = SpanContext::new(trace_id.into(), span_id.into(), TraceFlags::new(flags), true, TraceState::NONE);
        span.set_parent(Context::new().with_remote_span_context(remote)).ok()?;
    }

    let context = span.context();
    let own = context.span().span_context().clone();
    own.is_sampled().then(|| TraceContext {
        trace_id: u128::from_be_bytes(own.trace_id().to_bytes()),
        span_id: u64::from_be_bytes(own.span_id().to_bytes()),
        flags: own.trace_flags().to_u8(),
        timers: parent.map_or(0, |parent| parent.timers),
    })
}

pub(super) fn set_outcome(span: &Span, outcome: &str, is_error: bool) {
    span.set_attribute("corduroy.outcome", outcome.to_owned());
    if is_error {
        span.set_status(Status::error(outcome.to_owned()));
    }
}

/// The HTTP client of the exporter's thread, which has no runtime.
#[derive(Debug)]
struct Client {
    http: OnceLock<BlockingClient>,
    is_failing: AtomicBool,
}

/// An HTTP client, and the runtime that drives it.
#[derive(Debug)]
struct BlockingClient {
    runtime: Runtime,
    client: HyperClient<HttpsConnector<HttpConnector>>,
}

impl BlockingClient {
    fn new(is_https: bool) -> Result<Self, HttpError> {
        #[expect(deprecated, reason = "the provider of all connections")]
        let crypto = Arc::new(rustls::crypto::ring::default_provider());
        let tls = if is_https {
            HttpsConnectorBuilder::new().with_provider_and_native_roots(crypto)?
        } else {
            // Plain HTTP must also work on a machine that has no root certificates.
            HttpsConnectorBuilder::new().with_tls_config(
                rustls::ClientConfig::builder_with_provider(crypto)
                    .with_safe_default_protocol_versions()?
                    .with_root_certificates(rustls::RootCertStore::empty())
                    .with_no_client_auth(),
            )
        };

        let client = HyperClient::new(tls.https_or_http().enable_http1().build(), TIMEOUT, None);
        Ok(BlockingClient { runtime: runtime::Builder::new_current_thread().enable_all().build()?, client })
    }
}

impl Client {
    fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, HttpError> {
        if self.http.get().is_none() {
            self.http.set(BlockingClient::new(request.uri().scheme_str() == Some("https"))?).ok();
        }
        let BlockingClient { runtime, client } = self.http.wait();
        runtime.block_on(client.send_bytes(request))
    }
}

#[tonic::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, HttpError> {
        let result = self.send(request);

        let error = match &result {
            Ok(response) => {
                Some(response.status()).filter(|status| !status.is_success()).map(|status| status.to_string())
            }
            Err(error) => Some(error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))),
        };
        // Only changes are logged.
        match (self.is_failing.swap(error.is_some(), Ordering::Relaxed), error) {
            (false, Some(error)) => {
                tracing::warn!(error, "cannot send spans to the OTLP/HTTP endpoint; they are dropped")
            }
            (true, None) => tracing::info!("spans are sent again"),
            _ => {}
        }
        result
    }
}
