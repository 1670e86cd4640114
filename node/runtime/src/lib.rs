//! A node: a replicated log, the services on it, and their HTTP and gRPC servers.
//!
//! Most programs use the crate `corduroy` instead, which adds the command line. This one is for a process that has its
//! own, and starts a node in it:
//!
//! ```no_run
//! use corduroy_runtime::{Node, config::{NodeConfig, ConfigSources}};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let sources = ConfigSources { file: Some("node.toml".into()), ..ConfigSources::default() };
//! Node::builder().config(NodeConfig::load(&sources)?).run().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # The parts
//!
//! The source has one folder for each part. A part uses only those below it in this table.
//!
//! | folder | what it does | public modules |
//! |---|---|---|
//! | `node` | starts all parts, joins a cluster, and shuts down in order | [`Node`] and its [`Builder`] |
//! | `api` | the ports: HTTP with the console, gRPC and Kafka | [`http`], [`grpc`], [`console`], [`streams`] |
//! | `monitoring` | readiness, alerts, diagnostics, `status` and `why` | |
//! | `engine` | runs services on the log: replicas, leaders, and calls to them | [`calls`], [`people`], [`projection`] |
//! | `service` | what the author of a service implements, and the state that results. No I/O | [`service`] |
//! | `groups` | the coordinator of consumer groups | |
//! | `security` | the cluster key, sign-in, rights and the audit log | [`access`] |
//! | `telemetry`, `config` | metrics, traces and log lines; settings | [`config`] |
//!
//! **Invariant**: this crate contains no service but the one with the keys of [`people`], which a program has to ask for.

#[cfg(all(test, not(all(feature = "cron", feature = "kafka", feature = "testing"))))]
compile_error!(
    "the tests need the features of the workspace: run `cargo unit corduroy-runtime`, or add `--all-features`"
);

// Each part uses only those that are declared before it. A test checks that.
pub mod program;

pub mod config;

#[doc(hidden)]
pub mod telemetry;

mod lifecycle;

mod security;

#[doc(hidden)]
pub mod groups;

pub mod service;

mod engine;

mod monitoring;

mod api;

mod node;

#[cfg(feature = "testing")]
pub mod testing;

// For the command line, and for simulators. These are not part of the public API.
#[cfg(feature = "kafka")]
#[doc(hidden)]
pub use api::kafka_port;
#[doc(hidden)]
pub use monitoring::{data_loss, erasure};
#[doc(hidden)]
pub use {engine::registry::Registry, monitoring::status, node::os, node::signals, security::audit};

pub use api::{console, grpc, http, streams};
pub use axum;
pub use config::start_error::StartError;
pub use engine::{
    calls,
    leader::loop_monitor::{LoopMonitor, LoopReporter, LoopStatus},
    people,
    projection::{self, ConsumerOffset, ConsumerPause},
    replica::rehearsal::RehearsalResult,
};
pub use node::{Builder, Node, NodeHandle};
/// The types of [`protobuf!`](service::protobuf) implement [`Message`](prost::Message) of this version.
pub use prost;
/// The bodies of an [`Endpoint`](http::Endpoint) implement [`JsonSchema`](schemars::JsonSchema) of this version.
pub use schemars;
pub use security::access;
pub use telemetry::Gauge;
