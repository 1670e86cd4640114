//! Metrics, logging, and the signals that stop a node.

mod log_file;
pub mod logs;
mod metrics;
pub mod signals;

pub(crate) use self::metrics::{Metrics, install_global_recorder, recorder_of};
pub use self::{log_file::limit_output, logs::LogFormat, metrics::Gauge};
