//! Corduroy: an ordered, replayable, fault-tolerant event log, and the services on it, inside your own program.
//!
//! This is the whole `main` of a replicated program:
//!
//! ```no_run
//! # use corduroy::{At, Decide, Head, Input, Refusal, Service, axum::Router};
//! # use std::process::ExitCode;
//! # struct Counter;
//! # impl Service for Counter {
//! #     const NAME: &'static str = "counter";
//! #     type State = u64;
//! #     type Partition = ();
//! #     type Event = u64;
//! #     type Command = u64;
//! #     type Reply = u64;
//! #     fn decide(&self, _: &Head<'_, Self>, _: Input<'_, Self>, _: &mut Decide<'_, Self>) -> Result<(), Refusal> { Ok(()) }
//! #     fn evolve(_: &mut Option<u64>, _: &str, _: &u64, _: At) {}
//! # }
//! # fn routes() -> Router { Router::new() }
//! fn main() -> ExitCode {
//!     corduroy::App::new("counter").service(Counter).http(routes()).main()
//! }
//! ```
//!
//! `counter up` starts three nodes of it on this machine, and `counter --help` lists everything else that it can do.
//!
//! | to | see |
//! |---|---|
//! | write the rules of a service | [`Service`], and the module [`service`] |
//! | serve HTTP | [`Http`] for a plain axum router, [`Caller`] in its handlers, [`ProblemKind`] for statuses |
//! | add subcommands, console pages, tasks or settings | [`App`], [`cli`], [`console`] |
//! | test | `testing` (with the feature `testing`) for rules and simulations, [`cluster`] for processes |
//!
//! `docs/use/first-program.md` builds such a program step by step.

mod app;
pub mod cli;
pub mod cluster;
mod commands;

// One module for each command.
mod access;
mod append;
mod audit;
mod backup;
mod cluster_key;
mod completions;
mod console_link;
mod cursors;
mod dead_letters;
mod dump;
mod inspect;
mod man;
mod members;
mod node;
mod read;
mod restore;
mod status;
mod timers;
mod topics;
mod up;

// What they share.
mod connect;
mod exit;
mod http_client;
mod moment;
mod output;
mod records;
mod request;

pub use app::{App, Plugin};
#[cfg(feature = "testing")]
pub use corduroy_node::testing;
pub use corduroy_node::{
    Builder, Gauge, NodeHandle, Registry,
    access::{Principal, Right},
    axum,
    client::{self, Services},
    config::SettingsReader,
    console, grpc,
    http::{self, Caller, Http, Problem, ProblemKind},
    prost, schemars,
    service::{self, At, Decide, Head, Input, Origin, PeerEvent, Refusal, Routes, Service, Unreadable},
};
