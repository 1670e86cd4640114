//! A node: a replicated log, the services on it, and their HTTP and gRPC servers.
//!
//! Most programs use the crate `corduroy` instead, which adds the command line. This one is for a process that has its
//! own, and starts a node in it:
//!
//! ```no_run
//! use corduroy_node::{Node, config::{NodeConfig, Sources}};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let sources = Sources { file: Some("node.toml".into()), ..Sources::default() };
//! Node::builder().config(NodeConfig::load(&sources)?).run().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | [`service`] | the traits that the author of a service implements |
//! | [`client`] | sends commands and queries from any node to the nodes of a partition |
//! | `server` | answers them there |
//! | `leader` | the leader loop of a partition: mailbox, executor, timers and sources |
//! | `replica` | the state of a partition on each of its nodes |
//! | `registry` | the list of the services of a node |
//! | [`projection`] | read models in databases of the program |
//! | `story` | the steps of a request in all services, by their causes |
//! | [`access`] | principals, and what they may do |
//! | `groups` | the coordinator of consumer groups |
//! | [`http`] | the HTTP server: request context, routes and errors |
//! | [`grpc`] | the Log and Admin services |
//! | [`console`] | the web console: its layout, and the pages of every node |
//! | `operations`, [`streams`] | dead letters, timers and states for operators; records as server-sent events |
//! | [`config`] | settings from a file, the environment and flags |
//! | `site` | puts the routes of the node and of its program together |
//! | `node` | starts all of these, and shuts them down in order |
//! | `join` | opens the ports of a node, and joins a running cluster |
//! | `security` | the cluster key of a running node, and its TLS |
//! | `audit` | the audit log: sign-ins, changes by administrators, refusals |
//! | `alerts`, `observe` | problems of all nodes; metrics, log lines, signals |
//! | `diagnostics`, `status` | what one node knows of consumers, growth, elections and backups; the same for the cluster |
//!
//! **Invariant**: this crate contains no service.

#[cfg(all(test, not(all(feature = "cron", feature = "kafka", feature = "testing"))))]
compile_error!("the tests need the features of the workspace: run `cargo unit corduroy-node`, or add `--all-features`");

// The modules, from the bottom up. Each uses only those above it in this list; a test keeps that. The hidden
// ones are for the command line, and are not part of the public API.

// The process, its settings and its key.
pub mod program;

#[doc(hidden)]
pub mod os;

pub mod config;

#[doc(hidden)]
pub mod telemetry;

mod start_error;

mod security;

pub mod access;

#[doc(hidden)]
pub mod groups;

// A service, and its state on each replica. These two use each other.
pub mod service;

mod replica;

// The way of a command or a query, to the leader of its partition. These five use each other.
pub mod client;
mod leader;
mod registry;
mod server;

mod story;

// The state of a node, and what keeps it up to date.
#[doc(hidden)]
pub mod observe;

mod alerts;

#[doc(hidden)]
pub mod audit;

mod diagnostics;

pub mod projection;

mod pauses;

mod lifecycle;

mod guard;

mod monitor;

mod shared;

mod tasks;

mod authentication;

mod readiness;

mod entrance;

#[doc(hidden)]
pub mod status;

mod scrape;

// Its interfaces.
mod reader;

pub mod http;

pub mod grpc;

#[cfg(feature = "kafka")]
#[doc(hidden)]
pub mod kafka_port;

pub mod streams;

mod operations;

pub mod console;

mod site;

// Its start and its end.
mod join;

mod node;

#[cfg(feature = "testing")]
pub mod testing;

pub use axum;
pub use leader::loops::{LoopMonitor, LoopReporter, LoopStatus};
pub use node::{Builder, Node, NodeHandle};
pub use observe::Gauge;
pub use projection::ConsumerOffset;
/// The types of [`protobuf!`](service::protobuf) implement [`Message`](prost::Message) of this version.
pub use prost;
pub use registry::Registry;
pub use replica::rehearsal::RehearsalResult;
/// The bodies of an [`Endpoint`](http::Endpoint) implement [`JsonSchema`](schemars::JsonSchema) of this version.
pub use schemars;
pub use start_error::StartError;
