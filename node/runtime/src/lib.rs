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
//! | [`service`] | the trait [`Service`](service::Service), which the author of a service implements |
//! | [`client`] | sends commands and queries from any node to the nodes of a partition |
//! | `server` | answers them there |
//! | `leader` | the leader loop of a partition: mailbox, executor, timers and sources |
//! | `replica` | the state of a partition on each of its nodes |
//! | [`registry`] | the list of the services of a node |
//! | [`access`] | principals, and what they may do |
//! | [`http`] | the HTTP server: request context, routes and errors |
//! | [`grpc`] | the Log and Admin services |
//! | [`console`] | the web console: its layout, and the pages of every node |
//! | `operations`, [`streams`] | dead letters, timers and states for operators; records as server-sent events |
//! | [`config`] | settings from a file, the environment and flags |
//! | `node` | starts all of these, and shuts them down in order |
//! | `join` | opens the ports of a node, and joins a running cluster |
//! | `security` | the cluster key of a running node, and its TLS |
//! | [`audit`] | the audit log: sign-ins, changes by administrators, refusals |
//! | `alerts`, [`observe`] | problems of all nodes; metrics, log lines, signals |
//!
//! **Invariant**: this crate contains no service.

pub mod service;

pub mod client;
mod leader;
pub mod registry;
mod replica;
mod server;

pub mod access;
pub mod console;
pub mod grpc;
pub mod http;
mod operations;
mod routing;
pub mod streams;

pub mod config;
mod join;
mod node;
mod readiness;
mod security;
mod shared;

mod alerts;
pub mod audit;
pub mod observe;
pub mod os;
pub mod program;
pub mod status;

#[cfg(feature = "testing")]
pub mod testing;

pub use axum;
pub use leader::{
    loops::{LoopMonitor, LoopReporter, LoopStatus},
    time::LeaderClock,
};
pub use node::{Builder, Node, NodeHandle, StartError};
/// The types of a [`Service`](service::Service) implement [`Message`](prost::Message) of this version.
pub use prost;
