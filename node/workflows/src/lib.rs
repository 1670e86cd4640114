//! Workflows for a Corduroy program: async functions that survive failovers and deploys.
//!
//! ```
//! use corduroy::prelude::*;
//! use corduroy_workflows::{prelude::*, testing::TestRun};
//!
//! /// Waits a day for a confirmation, and returns the name of the member.
//! struct SignUps;
//!
//! impl Workflow for SignUps {
//!     const NAME: &str = "sign-ups";
//!     type Input = String;
//!     type Signal = ();
//!     type Output = String;
//!
//!     async fn run(cx: &Context<Self>, name: String) -> Result<String, Refusal> {
//!         match cx.signal().timeout(Duration::from_hours(24)).await {
//!             Some(()) => Ok(name),
//!             None => Err(Refusal::new("not-confirmed", "sign up again")),
//!         }
//!     }
//! }
//!
//! let app = App::new("club").plugin(Workflows::default().with::<SignUps>());
//!
//! let mut run = TestRun::<SignUps>::start("m-1", "Ada".into());
//! run.signal(()).unwrap();
//! assert_eq!(run.progress(), Progress::Completed("Ada".into()));
//! ```
//!
//! `docs/use/workflows.md` explains them.
//!
//! # How it works
//!
//! A *run* is one execution of a workflow. It is an aggregate of the ordinary service [`Runs`], and its state is the list of its
//! *steps* with their results. For each input, `decide` *replays* the function from its beginning:
//!
//! ```text
//!   start, signal, ─▶ decide ─▶ poll the function once ─▶ a recorded step returns its result at once
//!   or result                                          └▶ a new one becomes a message, an effect or a timer
//!      ▲                                                                        │
//!      └────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! **Invariant**: the function runs only in `decide`, and `evolve` needs none of its types. So changed code can stop a run, but never
//! a replica.
//!
//! **Invariant**: this crate uses only the public API of `corduroy`. It has no task, executor or cache.

// Each module uses only those before it, apart from the trait `Workflow`.
mod run;

mod replay;

mod context;
mod effect;
mod step;

mod service;

mod caller;
mod command;
mod http;
mod pages;

#[cfg(feature = "testing")]
pub mod testing;

#[cfg(test)]
mod tests;

pub use self::{
    caller::WorkflowCaller,
    context::Context,
    effect::{WorkflowEffect, WorkflowEffects},
    run::{Action, Event, Outcome, Role, Run, Status, StepId},
    service::{Command, Progress, Runs, WorkflowSources},
    step::{Call, IntoStep, Step, StepFuture},
};

use corduroy::{App, Plugin, Refusal, Sources, Storable, cli::Requests};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt, time::Duration};

/// What most workflows need: `use corduroy_workflows::prelude::*;`.
pub mod prelude {
    pub use crate::{
        Context, IntoStep, Progress, Runs, Workflow, WorkflowCaller, WorkflowEffect, WorkflowEffects, WorkflowSources,
        Workflows,
    };
}

/// A process with several steps, written as one function. Add it to a program with [`Workflows`].
///
/// Its types need `#[derive(Clone, Debug, Serialize, Deserialize)]`. Later builds must be able to read the values of open runs.
pub trait Workflow: Sized + 'static {
    /// Name of the workflow, of its service and of its topic. See [`Contract::NAME`](corduroy::Contract::NAME).
    const NAME: &'static str;
    /// Raise it when the function takes other steps than before, and keep the earlier ones for the runs that have an earlier
    /// [`Context::version`]. New runs get it once all nodes have it.
    const VERSION: u32 = 1;
    /// See [`Service::PARTITIONS`](corduroy::Service::PARTITIONS).
    const PARTITIONS: u32 = 1;
    /// A run is deleted this long after its end, and its key can then start another one. Each run has a timer in memory until then.
    /// `None`: its input and its result stay on disk for ever.
    const KEEP: Option<Duration> = None;

    /// What a run is started with.
    type Input: Storable + Serialize + DeserializeOwned;
    /// What can be sent to a run that is under way. `()` if there is nothing.
    type Signal: Storable + Serialize + DeserializeOwned;
    /// The result of a run that completes.
    type Output: Storable + Serialize + DeserializeOwned;

    /// The steps of a run.
    ///
    /// **It must be deterministic**, because it is replayed after each step: no clock, randomness, I/O or order of a `HashMap`. It can
    /// await only the steps of `cx`, one at a time.
    ///
    /// # Errors
    /// The run fails with this refusal, after its [compensations](Call::compensate).
    fn run(cx: &Context<Self>, input: Self::Input) -> impl Future<Output = Result<Self::Output, Refusal>>;

    /// Declares the services that it [sends commands to](WorkflowSources::calls), and the events that start or signal its runs.
    fn sources(_on: &mut Sources<Runs<Self>>) {}
}

/// The workflows of a program. Add all of them with one call of [`App::plugin`].
///
/// That adds a service for each workflow, the command `workflows`, the routes under `/_corduroy/workflows`, and a page of the console.
#[derive(Default)]
pub struct Workflows {
    catalog: http::Catalog,
    services: Vec<fn(App) -> App>,
}

impl Workflows {
    /// Adds a workflow.
    pub fn with<W: Workflow>(mut self) -> Self {
        const { assert!(W::VERSION > 0, "the first VERSION of a workflow is 1") };

        self.catalog.add::<W>();
        self.services.push(|app| app.service(Runs::<W>::default()));
        self
    }
}

impl fmt::Debug for Workflows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.catalog.names()).finish()
    }
}

impl Plugin for Workflows {
    fn add_to(self, app: App) -> App {
        let app = self.services.into_iter().fold(app, |app, add| add(app));
        app.command("Operations", "workflows", Requests::<command::Subcommand>::run)
            .http(http::routes(self.catalog))
            .node(|node, _| node.pages(pages::pages()))
    }
}
