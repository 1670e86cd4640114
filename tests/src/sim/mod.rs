//! The cluster simulator. One seed is one run of a whole cluster, with clients and faults.
//!
//! ```text
//!   seed ─▶ Settings: sizes, times, kinds of faults          (swarm testing: each run leaves out a random part)
//!        ─▶ Plan: faults and operations, with their times    (a list, so that the shrinker can remove some)
//!             │
//!             ▼
//!   safety ──────────────▶ liveness ────────────▶ settle ─────────▶ verdict
//!   clients work,          a majority is healed   all nodes heal,   log checker over all acks, reads and logs;
//!   faults happen          and must serve         one more cut      did enough happen?
//!        └──── Watch: consensus invariants, in memory and on disk ────┘
//! ```
//!
//! In some runs the members change, too: spare machines join, nodes leave, and machines lose their disks. Then all
//! replicas must have moved before the nodes settle. A *machine* has a fixed number here. The id of its node in the
//! cluster is the same, unless the machine joined later.
//!
//! The code under test is the product's: openraft, WAL and partitions. Disks, network and clocks are simulated by
//! `corduroy_log::testing`. `docs/internals/simulation.md` explains how to run, replay and shrink, and what is not modelled.
//!
//! **Invariant**: a run is a function of its settings, its plan and the code.

pub(crate) mod draw;
mod kind;
mod settings;

mod changes;
mod plan;

mod run;

mod backup;
mod clients;
mod producers;
mod retention;
mod topics;

mod damage;
mod effects;
mod faults;
mod members;
mod nodes;

mod durable;
mod group;
mod quorums;
mod watch;

mod lookups;
mod phases;
mod verdict;

mod tally;
mod violation;

mod shrink;

#[cfg(test)]
mod tests;

pub use changes::{MemberChange, MemberChangeKind};
pub use kind::FaultKind;
pub(crate) use members::describe_moves;
pub use plan::{Fault, NonCoreState, Operation, OperationKind, Plan, Victim};
pub use settings::{Bug, Settings};
pub use shrink::shrink;
pub use tally::{Event, FaultCounts, MANY, Tally};
pub use violation::{Invariant, Violation};

use corduroy_log::{
    NewTopic,
    testing::{Sim, SimCluster},
    world::panic_message,
};
use run::{Run, TOPIC};
use std::{fmt, panic::AssertUnwindSafe};
use watch::Watch;

/// A run without a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PassedRun {
    /// Counters.
    pub tally: Tally,
    /// [`Sim::trace_hash`].
    pub trace: u64,
}

/// A run with a violation.
#[derive(Clone, Debug)]
pub struct FailedRun {
    /// Settings, including the seed.
    pub settings: Settings,
    /// The executed plan.
    pub plan: Plan,
    /// The first violation.
    pub violation: Violation,
    /// The last events, oldest first.
    pub events: Vec<String>,
    /// [`Sim::trace_hash`].
    pub trace: u64,
}

impl fmt::Display for FailedRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} failed: {}", self.settings.seed, self.violation)?;
        writeln!(f, "{}\n{}", self.settings, self.plan)?;
        for event in &self.events {
            writeln!(f, "    {event}")?;
        }
        let seed = self.settings.seed;
        writeln!(f, "violation: {}", self.violation)?;
        writeln!(f, "replay: cargo run -p tests --bin sim -- --seed {seed} --trace")?;
        write!(f, "shrink: cargo run -p tests --bin sim -- --seed {seed} --shrink")
    }
}

/// Runs the plan of a seed, with a planted bug if one is given.
pub fn run(seed: u64, bug: Option<Bug>) -> Result<PassedRun, Box<FailedRun>> {
    let settings = Settings { bug, ..Settings::draw(seed) };
    let plan = Plan::draw(&settings);
    run_plan(&settings, &plan, None)
}

/// Called with a line for every event.
pub type Listener = Box<dyn FnMut(&str) + Send>;

/// Whether an event is about a packet or a sync. There are thousands of these.
pub fn is_detail(event: &str) -> bool {
    event.contains(" packet ") || event.contains(" synced ")
}

/// Runs a plan.
pub fn run_plan(settings: &Settings, plan: &Plan, listener: Option<Listener>) -> Result<PassedRun, Box<FailedRun>> {
    let sim = Sim::with_config(settings.seed, settings.world.clone());
    if let Some(listener) = listener {
        sim.listen(listener);
    }
    // A panic of the product's code is a violation.
    let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| sim.run(run_phases(&sim, settings, plan))));
    let outcome =
        outcome.unwrap_or_else(|payload| Err(Violation::new(Invariant::NoPanic, panic_message(payload.as_ref()))));
    let trace = sim.trace_hash();
    match outcome {
        Ok(tally) => Ok(PassedRun { tally, trace }),
        Err(violation) => {
            let (settings, plan) = (settings.clone(), plan.clone());
            Err(Box::new(FailedRun { settings, plan, violation, events: sim.milestones(), trace }))
        }
    }
}

async fn run_phases(sim: &Sim, settings: &Settings, plan: &Plan) -> Result<Tally, Violation> {
    if let Some(bug) = settings.bug {
        (1..=settings.machines()).for_each(|machine| sim.plant_disk_bug(machine, Some(bug.planted())));
    }
    let own = settings.clone();
    let cluster = SimCluster::with_config(sim, settings.nodes, move |config| own.apply(config));
    cluster.start().await;
    let new = NewTopic {
        replication: Some(settings.replication),
        key_index: settings.key_index,
        ..NewTopic::new(TOPIC, settings.partitions)
    };
    let created = cluster.create_topic(new).await;
    created.map_err(|error| Violation::new(Invariant::Start, format_args!("cannot create the topic: {error}")))?;
    if settings.has_retention {
        let created = cluster.create_topic(retention::new_topic(settings)).await;
        created.map_err(|error| Violation::new(Invariant::Start, format_args!("cannot create the topic: {error}")))?;
    }
    cluster.ready().await;
    sim.trace("ready");
    let run = Run::new(settings.clone(), cluster);
    let mut watch = Watch::new(&run);
    phases::safety(&run, plan, &mut watch).await?;
    phases::liveness(&run, plan, &mut watch).await?;
    if !plan.changes.is_empty() {
        members::finish(&run, &mut watch).await?;
    }
    phases::settle(&run, &mut watch).await?;
    lookups::compare(&run).await?;
    if settings.has_retention {
        retention::check(&run).await?;
    }
    let logs = verdict::dump(&run).await?;
    backup::check(&run).await?;
    verdict::judge(&run, logs, &watch, plan)
}
