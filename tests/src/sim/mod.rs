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
//! `corduroy_log::testing`. `docs/internals/testing.md` explains how to run, replay and shrink, and what is not modelled.
//!
//! **Invariant**: a run is a function of its settings, its plan and the code.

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

#[cfg(test)]
mod tests;

pub use changes::{MemberChange, MemberChangeKind};
pub use kind::FaultKind;
pub(crate) use members::describe_moves;
pub use plan::{Fault, NonCoreState, Operation, OperationKind, Plan, Victim};
pub use settings::Settings;
pub use tally::{Event, FaultCounts, MANY, Tally};
pub use violation::{Invariant, Violation};

use crate::driver::{Bug, Failure, Listener, Outcome, Shrinker, Simulator};
use corduroy_log::{
    NewTopic,
    testing::{Sim, SimCluster},
    world::panic_message,
};
use run::{IDLE_TOPIC, Run, TOPIC};
use settings::MAX_NODES;
use std::{fmt, panic::AssertUnwindSafe};
use watch::Watch;

/// The log of a whole cluster
///
/// A run takes about a minute of virtual time: a safety phase with faults, a liveness phase in which a healed majority
/// must serve, and a check of everything that the clients saw.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LogSim {
    /// Plant a bug in the simulated disks, which must be caught
    #[arg(long)]
    pub bug: Option<Bug>,
    /// Number of nodes. More than five are in three zones. Default: 1, 3 or 5, by the seed
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=MAX_NODES))]
    pub nodes: Option<u64>,
}

/// Everything that a seed decides.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Sizes and times, and the seed.
    pub settings: Settings,
    /// Faults and operations.
    pub plan: Plan,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.settings, self.plan)
    }
}

impl Simulator for LogSim {
    type Plan = Scenario;
    type Tally = Tally;

    fn replay(&self, seed: u64) -> String {
        let bug = self.bug.map(|bug| format!(" --bug {bug:?}")).unwrap_or_default();
        let nodes = self.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
        crate::driver::replay(&format!("log{bug}{nodes}"), seed)
    }

    fn draw(&self, seed: u64) -> Scenario {
        let settings = Settings { bug: self.bug, ..Settings::draw(seed, self.nodes) };
        Scenario { plan: Plan::draw(&settings), settings }
    }

    fn run(&self, Scenario { settings, plan }: &Scenario, listener: Option<Listener>) -> Outcome<Tally> {
        let sim = Sim::with_config(settings.seed, settings.world.clone());
        if let Some(listener) = listener {
            sim.listen(listener);
        }
        // Safety must not depend on detours, and they would hide most faults of single links.
        if !settings.seed.is_multiple_of(2) {
            sim.block_detours();
        }

        let result = std::panic::catch_unwind(AssertUnwindSafe(|| sim.run(run_phases(&sim, settings, plan))));
        let result = result.unwrap_or_else(|panic| Err(Violation::new(Invariant::NoPanic, panic_message(&*panic))));
        let failure = |violation: Violation| Failure {
            invariant: format!("{:?}", violation.invariant),
            violation: violation.to_string(),
            events: sim.milestones(),
        };
        Outcome { result: result.map_err(failure), trace: sim.trace_hash() }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|scenario| &mut scenario.plan.faults);
        shrinker.thin(|scenario| &mut scenario.plan.changes);
        shrinker.thin(|scenario| &mut scenario.plan.operations);
    }

    fn add(sum: &mut Tally, tally: &Tally) {
        sum.add(tally);
    }

    fn summary(tally: &Tally) -> Option<String> {
        let [acked, read, committed] =
            [Event::Acknowledged, Event::Read, Event::Committed].map(|event| tally.of(event));
        Some(format!("{acked} acknowledged, {read} reads, {committed} committed, {} faults", tally.fired()))
    }

    fn missing(&self, sum: &Tally, _: u64) -> Vec<String> {
        sum.missing()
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
    let idle = NewTopic { replication: new.replication, ..NewTopic::new(IDLE_TOPIC, 1) };
    for new in [new, idle].into_iter().chain(settings.has_retention.then(|| retention::new_topic(settings))) {
        let created = cluster.create_topic(new).await;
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
