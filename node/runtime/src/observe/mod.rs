//! Metrics, logging, and the signals that stop a node.

mod log_file;
pub mod logs;
mod metrics;
pub mod signals;

pub(crate) use self::metrics::Metrics;
pub use self::{log_file::limit_output, logs::LogFormat, metrics::Gauge};
