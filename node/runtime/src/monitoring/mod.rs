//! Answers the questions of operators: is the cluster healthy, what has failed, who lags, and why did a request end as it did?
//!
//! Each module uses only those that are declared before it. A test checks that.

// The errors of all nodes, in the topic `alerts`.
pub(crate) mod alerts;

// What one node knows of consumers, growth, elections and backups.
pub(crate) mod diagnostics;

// The report and the conditions of `status`, for the whole cluster.
pub mod status;

// Where the key of a forgotten person may still be.
pub mod erasure;

// What a change of a topic deletes.
pub mod data_loss;

// The steps of a request in all services, for `why`.
pub(crate) mod story;

// All of these for one running node.
pub(crate) mod monitor;

// The checks of `/readyz`.
mod readiness;

// The text of `/metrics`.
pub(crate) mod scrape;

// The task that finds errors, and publishes them as alerts.
pub(crate) mod watch_errors;

// The task that keeps the history of sizes, elections and backups.
pub(crate) mod watch_history;

// The task that measures open files, memory, the data directory and refusals.
pub(crate) mod watch_process;
