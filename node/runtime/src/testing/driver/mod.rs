//! What all simulators share: running seeds, reporting a failure, and *shrinking* it to a smaller plan that still fails. A *plan* is
//! all that a seed decides: sizes, faults and operations. A *tally* counts what happened in a run.
//!
//! ```text
//!   seed ─▶ Simulator::draw ─▶ plan ─▶ Simulator::run ─▶ tally ─▶ sum of all seeds: did enough happen?
//!                               ▲            └─▶ Failure ─▶ report, with the command that replays it
//!                               └── shrink ◀────────┘
//! ```
//!
//! **Invariant**: a run is a function of its plan and the code. Every hundredth seed runs twice to check that.
mod rng;
mod shrink;

pub use rng::SeededRng;
pub use shrink::{Shrinker, shrink};

use std::fmt::{self, Display};

/// Called with a line for every event.
pub type Listener = Box<dyn FnMut(&str) + Send>;

/// A simulator, with its options.
pub trait Simulator: Sync + Sized {
    /// Everything that a seed decides: sizes, faults and operations.
    type Plan: Clone + Display;
    /// Counts what happened, in one run or in many.
    type Tally: Default + Display + Send;

    /// The lines that tell how to run a seed again.
    fn replay(&self, seed: u64) -> String;

    /// The plan of a seed.
    fn draw(&self, seed: u64) -> Self::Plan;

    /// Runs a plan. A panic of the code under test is a failure.
    fn run(&self, plan: &Self::Plan, listener: Option<Listener>) -> Outcome<Self::Tally>;

    /// Tries smaller plans. It is called again as long as it finds one.
    fn shrink(shrinker: &mut Shrinker<'_, Self>);

    /// Adds the counters of a run to a sum.
    fn add(sum: &mut Self::Tally, tally: &Self::Tally);

    /// The most important counters of a run, in one line. `None`: runs are too short to print a line for each.
    fn summary(tally: &Self::Tally) -> Option<String>;

    /// The events that this number of runs must have had, but did not. A run in which nothing happens proves nothing.
    fn missing(&self, sum: &Self::Tally, runs: u64) -> Vec<String>;

    /// Runs a seed, for a test. Returns its counters and its trace.
    ///
    /// # Panics
    /// If it fails, with the report.
    #[track_caller]
    fn holds(&self, seed: u64) -> (Self::Tally, u64) {
        let plan = self.draw(seed);
        match self.run(&plan, None) {
            Outcome { result: Ok(tally), trace } => (tally, trace),
            Outcome { result: Err(failure), .. } => panic!("{}", report(self, seed, &plan, &failure)),
        }
    }

    /// Runs a seed, and returns its failure, if it has one.
    fn failure(&self, seed: u64) -> Option<Failure> {
        self.run(&self.draw(seed), None).result.err()
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome<T> {
    /// The counters, or the first violation.
    pub result: Result<T, Failure>,
    /// Hash of the events. Equal for equal runs.
    pub trace: u64,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Identifies the invariant: the text is the same for all its violations.
    pub invariant: String,
    /// Where and how it was violated.
    pub violation: String,
    /// The last events, oldest first.
    pub events: Vec<String>,
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.violation)
    }
}

/// Everything that is known about a failed run.
pub fn report<S: Simulator>(simulator: &S, seed: u64, plan: &S::Plan, failure: &Failure) -> String {
    let events: String = failure.events.iter().map(|event| format!("    {event}\n")).collect();
    format!("seed {seed} failed: {failure}\n{plan}\n{events}violation: {failure}\n{}", simulator.replay(seed))
}
