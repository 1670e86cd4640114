//! The ports of a node: HTTP with the console, gRPC and Kafka.
//!
//! Each module uses only those that are declared before it. A test checks that.

// The state of the node, as handlers see it.
pub(crate) mod shared;

// The checks of appends, reads and cursors that all protocols share.
mod entrance;

// Reads the records of a topic, as a stream or as a page.
mod reader;

// The HTTP framework: routes, their rights and descriptions, callers and errors.
pub mod http;

// The gRPC services for clients and for operators.
pub mod grpc;

#[cfg(feature = "kafka")]
pub mod kafka_port;

// The HTTP routes that stream records.
pub mod streams;

// The HTTP routes for dead letters, timers, states, groups and `why`.
mod operations;

// The pages of the web console.
pub mod console;

// The other HTTP routes of the node. Also combines all routes with those of the embedding program.
pub(crate) mod site;
