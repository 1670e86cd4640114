//! What all layers report: the metrics of the node in `catalog`, and traces in `trace`. The metrics of the log are in
//! `corduroy_log::telemetry`.
pub mod catalog;

#[cfg(feature = "opentelemetry")]
pub(crate) mod otlp;
pub(crate) mod trace;
