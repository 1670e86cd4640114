//! What all parts of a node report as it happens: metrics, traces and log lines.
//!
//! - `catalog`: the names of the node's metrics. Those of the log are in `corduroy_log::telemetry`. `metrics`: their recorder.
//! - `trace`: the trace context of requests, events and timers. `otlp`: the export of spans.
//! - `logs`: the format of log lines. `log_file`: the file for them, and its rotation.
//! - `pauses`: notices when the whole process has not run for a while.
pub mod catalog;
mod log_file;
pub mod logs;
mod metrics;
#[cfg(feature = "opentelemetry")]
pub(crate) mod otlp;
pub(crate) mod pauses;
pub(crate) mod trace;

pub(crate) use self::metrics::{Metrics, install_global_recorder, recorder_of};
pub use self::{log_file::limit_output, logs::LogFormat, metrics::Gauge};
