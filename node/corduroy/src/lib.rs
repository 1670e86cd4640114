//! Corduroy: an ordered, replayable, fault-tolerant event log, and the services on it, inside your own program.
//!
//! This is the whole `main` of a replicated program:
//!
//! ```no_run
//! # use corduroy::prelude::*;
//! # struct Counter;
//! # contract!(Counter { name: "counter", command: u64, event: u64, state: u64 });
//! # impl Aggregate for Counter {
//! #     fn decide(&self, _: &u64, _: u64, _: &mut Decide<Self>) -> Result<(), Refusal> { Ok(()) }
//! #     fn evolve(_: &mut u64, _: &u64) {}
//! # }
//! # fn routes() -> Routes { Routes::new() }
//! fn main() -> ExitCode {
//!     corduroy::App::new("counter").service(Counter).http(routes()).main()
//! }
//! ```
//!
//! `counter up` starts three nodes of it on this machine, and `counter --help` lists everything else that it can do.
//!
//! | to | see |
//! |---|---|
//! | write the rules of a service | [`Aggregate`], and the module [`service`] |
//! | call the outside, keep a read model | [`Effect`], [`projection`] |
//! | write a saga as an async function | the crate `corduroy-workflows` |
//! | store personal data that can be erased | [`Sealed`], [`People`] |
//! | serve HTTP | [`Routes`], [`Caller`] in their handlers, [`ProblemKind`] for statuses |
//! | add subcommands, console pages, tasks or settings | [`App`], [`cli`], [`console`] |
//! | test | `testing` (with the feature `testing`) for rules and simulations, [`cluster`] for processes |
//!
//! `docs/use/first-program.md` builds such a program step by step.

mod app;
#[cfg(feature = "object-store")]
mod bucket;
pub mod cli;
pub mod cluster;
mod commands;

// What the commands share.
mod connect;
mod exit;
mod http_client;
mod output;
mod records;
mod request;
mod time_argument;

pub use app::{App, Plugin};
#[doc(hidden)]
pub use commands::new::NewProject;
/// The log of a node, as [`Services::log`] and [`Node::log`] return it.
pub use corduroy_log as log;
#[cfg(feature = "testing")]
pub use corduroy_runtime::testing;
pub use corduroy_runtime::{
    Builder, ConsumerOffset, ConsumerPause, Gauge, Node, NodeHandle, StartError,
    access::{NotSignedIn, Principal, Right},
    axum,
    calls::{self, Services},
    config::{self, SettingsReader},
    console, grpc,
    http::{self, Caller, Json, Problem, ProblemKind, Routes},
    people::{self, People, PeopleError, Sealed},
    program, projection, prost, schemars,
    service::{
        self, Aggregate, At, CodecError, Contract, Decide, Effect, EffectError, EffectResult, Head, IndexKey,
        IndexQuery, Input, Job, Origin, Page, Payload, Raw, Received, Recipients, Refusal, Service, Sources, Start,
        Storable, Timestamp, Unreadable, contract, protobuf,
    },
    streams,
};
/// The runtime of handlers, effects and projections.
pub use tokio;

/// What most programs need: `use corduroy::prelude::*;`.
pub mod prelude {
    pub use crate::{
        Aggregate, App, Caller, Contract, Decide, Effect, EffectError, EffectResult, IndexKey, IndexQuery, Job, Json,
        Page, People, Problem, Refusal, Right, Routes, Sealed, Sources, Start, Timestamp,
        axum::{Extension, extract::State, http::StatusCode},
        contract,
        http::{Path, Query, delete, get, patch, post, put},
        projection::{Batch, DataDir, Projection, ProjectionError, RunsOn},
    };
    pub use std::{process::ExitCode, time::Duration};
}
