//! Runs a program under faults, checks its invariants, and shrinks a failure.
//!
//! ```text
//!   seed ─▶ plan: workload and faults ─▶ run: three nodes in virtual time ─▶ history ─▶ invariants
//!             ▲                                                                           │ violated
//!             └── without some of its actions ◀──────────────── driver::shrink ◀──────────┘
//! ```
pub mod faults;
mod history;
mod plan;
mod run;

#[cfg(test)]
mod tests;

pub use history::End;
pub use plan::Workload;

use super::{
    ServiceSim,
    driver::{Failure, Listener, Outcome, Shrinker, Simulator, report, shrink},
    sim::lock,
};
use crate::{
    Builder, Registry,
    service::{Effect, EffectResult, Job, Service},
};
use corduroy_log::world::panic_message;
use history::History;
use plan::Plan;
use std::{
    cell::Cell,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, Once},
};

/// Variables that select one seed, and the number of seeds.
const SEED: &str = "CORDUROY_SIM_SEED";
const SEEDS: &str = "CORDUROY_SIM_SEEDS";
/// Runs that may be spent on shrinking a failure.
const SHRINK_RUNS: u32 = 300;

type Script = Box<dyn Fn(&mut Workload) + Sync>;
type AddFake<O> = Arc<dyn Fn(Registry, Arc<Mutex<O>>) -> Registry + Send + Sync>;
type Invariant<O> = Box<dyn Fn(&End<O>) + Sync>;

/// A test of a whole program: three nodes in virtual time, a workload, faults, and invariants.
///
/// For each seed it chooses kills, power cuts, cut links, pauses, wrong clocks, slow disks and long outages, and lets effects fail, be late and
/// be repeated. Then it lets all effects end and the remaining timers fire, and checks the invariants. No node may halt,
/// the replicas must be equal, and there must be no dead letter.
///
/// It runs the services and effects of the program, with default settings. It runs no routes, tasks or projections.
///
/// `O` is the state of the outside, such as the charges that a card processor has seen.
#[must_use = "call `run`"]
pub struct Simulation<O = ()> {
    program: Registry,
    /// The build that the nodes begin with.
    previous: Option<Registry>,
    outside: O,
    fakes: Vec<AddFake<O>>,
    setup: Vec<Script>,
    workloads: Vec<Script>,
    invariants: Vec<(String, Invariant<O>)>,
    allows_dead_letters: bool,
    seeds: u64,
}

impl Simulation {
    /// Simulates a program: an `App`, or the builder of a node.
    pub fn new(program: impl Into<Builder>) -> Self {
        Simulation::with_outside(program, ())
    }
}

impl<O: Clone + Send + Sync + 'static> Simulation<O> {
    /// As [`Simulation::new`]. Each run begins with a clone of `outside`, which no fault touches.
    pub fn with_outside(program: impl Into<Builder>, outside: O) -> Self {
        Simulation {
            program: program.into().services().clone(),
            previous: None,
            outside,
            fakes: Vec::new(),
            setup: Vec::new(),
            workloads: Vec::new(),
            invariants: Vec::new(),
            allows_dead_letters: false,
            seeds: 20,
        }
    }

    /// Replaces the function of an effect. The real ones are never called, so an effect without this fails the test.
    pub fn effect<E: Effect>(
        mut self,
        fake: impl Fn(&mut O, Job<E>) -> EffectResult<E> + Send + Sync + 'static,
    ) -> Self {
        let fake = Arc::new(fake);
        self.fakes.push(Arc::new(move |node, outside| {
            let fake = fake.clone();
            node.effect(async move |job| fake(&mut lock(&outside), job))
        }));
        self
    }

    /// Tests a rolling update. The nodes begin with the services of an earlier build, and get those of the program one after the
    /// other during the workload. Keep the earlier rules in a module of the test, or depend on an earlier version of your crate.
    ///
    /// The setup runs on the earlier build. Effects and invariants are those of the program.
    pub fn updated_from(self, previous: impl Into<Builder>) -> Self {
        Simulation { previous: Some(previous.into().services().clone()), ..self }
    }

    /// Adds commands that are sent first, one after the other and without faults. They must be accepted, and shrinking
    /// keeps them.
    pub fn setup(mut self, script: impl Fn(&mut Workload) + Sync + 'static) -> Self {
        self.setup.push(Box::new(script));
        self
    }

    /// Adds what clients do during the faults. Their commands overlap, and may be executed in another order. Shrinking
    /// removes some, so the invariants must hold for any part of the workload.
    pub fn workload(mut self, script: impl Fn(&mut Workload) + Sync + 'static) -> Self {
        self.workloads.push(Box::new(script));
        self
    }

    /// Adds a check of the end of each run. It panics, with `assert!`, if the invariant is violated.
    pub fn invariant(mut self, name: &str, check: impl Fn(&End<O>) + Sync + 'static) -> Self {
        self.invariants.push((name.to_owned(), Box::new(check)));
        self
    }

    /// Adds a condition that holds for each aggregate of a service, after each decision.
    pub fn always<S: Service>(self, name: &str, holds: impl Fn(&S::State) -> bool + Sync + 'static) -> Self {
        self.invariant(name, move |end| {
            end.replay::<S>(|key, state| assert!(holds(state), "{}/{key} was {state:?}", S::NAME));
        })
    }

    /// Accepts dead letters. Then the simulator also lets last attempts of effects fail.
    pub fn allow_dead_letters(self) -> Self {
        Simulation { allows_dead_letters: true, ..self }
    }

    /// Sets the number of runs. Default: 20. The variable `CORDUROY_SIM_SEEDS` overrides it, and `CORDUROY_SIM_SEED` selects
    /// one seed and prints its timeline.
    pub fn seeds(self, seeds: u64) -> Self {
        Simulation { seeds, ..self }
    }

    /// Runs all seeds.
    ///
    /// # Panics
    /// With the report of [`Simulation::try_run`].
    #[track_caller]
    pub fn run(self) {
        if let Err(report) = self.try_run() {
            panic!("{report}");
        }
    }

    /// Runs all seeds, up to the first that fails.
    ///
    /// # Errors
    /// See [`SimulationError`].
    pub fn try_run(self) -> Result<(), SimulationError> {
        self.program.check_services().map_err(|error| SimulationError::Setup(error.to_string()))?;
        let chosen = variable(SEED)?;
        let seeds = chosen.map_or(0..variable(SEEDS)?.unwrap_or(self.seeds), |seed| seed..seed.saturating_add(1));

        let driven = Driven(self);
        let mut events = 0;
        for seed in seeds {
            let plan = driven.draw(seed);
            let print: Listener = Box::new(|line| println!("{line}"));
            match driven.run(&plan, chosen.map(|_| print)).result {
                Ok(count) => events += count,
                Err(failure) => {
                    eprintln!("seed {seed} fails with {plan}; looking for a shorter run");
                    let (plan, failure) = shrink(&driven, plan, failure, SHRINK_RUNS);
                    return Err(SimulationError::Violation { seed, report: report(&driven, seed, &plan, &failure) });
                }
            }
        }

        driven.missing(&events, 0).pop().map_or(Ok(()), |why| Err(SimulationError::Setup(why)))
    }
}

/// Why a [`Simulation`] has not passed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SimulationError {
    /// A seed has broken an invariant or a guarantee.
    #[error("{report}")]
    Violation {
        /// The seed, for `CORDUROY_SIM_SEED`.
        seed: u64,
        /// The violation, the timeline of the shortest run that was found to have it, and the command that repeats it.
        report: String,
    },
    /// The simulation proves nothing: its program or an environment variable is invalid, or its workload has caused no event.
    #[error("{0}")]
    Setup(String),
}

fn variable(name: &str) -> Result<Option<u64>, SimulationError> {
    let Ok(text) = std::env::var(name) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| SimulationError::Setup(format!("invalid {name} {text:?}: expected a number")))
}

/// A simulation, as the driver sees it.
struct Driven<O>(Simulation<O>);

impl<O: Clone + Send + Sync + 'static> Simulator for Driven<O> {
    type Plan = Plan;
    /// Number of events after the setup.
    type Tally = usize;

    fn replay(&self, seed: u64) -> String {
        let thread = std::thread::current();
        format!("repeat: {SEED}={seed} cargo test {}", thread.name().filter(|name| *name != "main").unwrap_or_default())
    }

    fn draw(&self, seed: u64) -> Plan {
        let plan = Plan::draw(seed, &self.0.setup, &self.0.workloads, &self.0.program);
        if self.0.previous.is_some() { plan.with_updates() } else { plan }
    }

    fn run(&self, plan: &Plan, listener: Option<Listener>) -> Outcome<usize> {
        let Simulation { program, previous, outside, fakes, invariants, allows_dead_letters, .. } = &self.0;
        let sim = ServiceSim::seed(plan.seed);
        let history = Arc::new(Mutex::new(History::new(sim.world(), program)));
        let outside = Arc::new(Mutex::new(outside.clone()));
        let add_fakes = {
            let fakes = fakes.clone();
            let outside = outside.clone();
            Arc::new(move |node| fakes.iter().fold(node, |node, add| add(node, outside.clone())))
        };

        let ended = quietly(|| run::run(&sim, plan, &history, previous.clone(), add_fakes, *allows_dead_letters));
        let halt = plan::NODES.into_iter().find_map(|node| Some(format!("node {node}: {}", sim.world().halted(node)?)));
        let stop = plan::NODES
            .into_iter()
            .find_map(|node| Some(format!("node {node}: {}", sim.world().stopped_service(node)?)));
        quietly(|| sim.run(stop_nodes)).ok();

        let mut history = lock(&history);
        let letter = history.dead_letter.take().filter(|_| !allows_dead_letters);
        let built_in = [
            ("an effect cannot be simulated", history.broken_effect.take()),
            ("a node has halted", halt),
            ("a service has stopped (if `evolve` is not deterministic, give the events to `Rules`)", stop),
            ("an input has become a dead letter", letter),
            ("the run cannot go on", ended.as_ref().err().map(ToString::to_string)),
        ];
        let violated = built_in.into_iter().find_map(|(name, why)| Some((name, why?))).or_else(|| {
            let end = history.end(lock(&outside).clone());
            invariants.iter().find_map(|(name, check)| {
                let panic = quietly(|| check(&end)).err()?;
                Some((name.as_str(), panic.to_string()))
            })
        });

        let events = std::mem::take(&mut history.timeline);
        let result = match violated {
            Some((name, why)) => {
                Err(Failure { invariant: identity(name, &why), violation: format!("{name}: {why}"), events })
            }
            None => {
                listener.into_iter().for_each(|mut print| print(&events.join("\n")));
                Ok(ended.unwrap_or_default())
            }
        };
        Outcome { result, trace: sim.world().trace_hash() }
    }

    fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrinker.thin(|plan| &mut plan.faults);
        shrinker.thin(|plan| &mut plan.actions);
    }

    fn add(sum: &mut usize, events: &usize) {
        *sum += events;
    }

    fn summary(_: &usize) -> Option<String> {
        None
    }

    fn missing(&self, events: &usize, _: u64) -> Vec<String> {
        if *events > 0 {
            return Vec::new();
        }
        vec![format!(
            "no seed was run, or the workload has caused no event, so the test proves nothing. {SEED}=0 prints a run"
        )]
    }
}

/// Kills all nodes. Otherwise their tasks would refer to the simulation, and it would never be freed.
async fn stop_nodes(sim: &ServiceSim) {
    plan::NODES.into_iter().filter(|node| sim.world().is_alive(*node)).for_each(|node| sim.world().kill(node));
    sim.sleep(std::time::Duration::from_secs(1)).await;
}

/// What separates the message of a panic from its place in the code.
const AT: &str = "\n  at ";

/// Identifies a violation by its invariant and its assertion. A shorter run must fail at the same assertion, because another
/// assertion may fail only for the lack of a command that was removed.
fn identity(invariant: &str, why: &str) -> String {
    format!("{invariant} {}", why.rsplit_once(AT).map_or("", |(_, place)| place))
}

/// A panic that [`quietly`] has caught.
#[derive(Debug, thiserror::Error)]
#[error("{message}{place}")]
struct CaughtPanic {
    message: String,
    /// [`AT`] and the place in the code. Empty if the place is unknown.
    place: String,
}

/// Returns the message and the place of a panic instead of printing it: a failure is repeated many times while it shrinks.
fn quietly<T>(work: impl FnOnce() -> T) -> Result<T, CaughtPanic> {
    thread_local!(static IS_QUIET: Cell<bool> = const { Cell::new(false) });
    thread_local!(static PLACE: Cell<Option<String>> = const { Cell::new(None) });
    static HOOK: Once = Once::new();

    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if IS_QUIET.get() {
                PLACE.set(panic.location().map(|place| format!("{AT}{place}")));
            } else {
                print(panic);
            }
        }));
    });

    IS_QUIET.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_QUIET.set(false);
    result.map_err(|panic| CaughtPanic { message: panic_message(&*panic), place: PLACE.take().unwrap_or_default() })
}
