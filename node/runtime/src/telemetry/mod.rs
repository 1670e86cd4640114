//! What all layers report: the metrics of the node in `catalog`. Those of the log are in `corduroy_log::telemetry`.
pub mod catalog;
