//! A node: a replicated log, the services on it, and their HTTP and gRPC servers.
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
//! | [`console`] | the web console: its layout, and the pages about the cluster |
//! | [`config`] | settings from a file, the environment and flags |
//! | [`node`] | starts all of these, and shuts them down in order |
//! | `join` | opens the ports of a node, and joins a running cluster |
//! | `security` | the cluster key of a running node, and its TLS |
//! | [`audit`] | the audit log: sign-ins, changes by administrators, refusals |
//! | `alerts`, [`observe`] | problems of all nodes; metrics, log lines, signals |
//!
//! **Invariant**: this crate contains no service. Those of the demo shop are in `corduroy-shop`.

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
mod routing;

pub mod config;
mod join;
pub mod node;
mod readiness;
mod security;
mod shared;

mod alerts;
pub mod audit;
pub mod observe;
pub mod os;
pub mod status;
pub mod world;

#[cfg(feature = "testing")]
pub mod testing;

pub use axum;
/// Messages of the demo shop, such as [`order::Event`](corduroy_proto::order::Event), for services that read them.
pub use corduroy_proto as proto;
pub use leader::{
    loops::{LoopMonitor, LoopReporter, LoopStatus},
    time::LeaderClock,
};
pub use node::{Builder, Node, NodeServices, StartError};
/// The types of a [`Service`](service::Service) implement [`Message`](prost::Message) of this version.
pub use prost;
