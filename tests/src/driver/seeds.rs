//! Runs many seeds in parallel, or one with its events.
use super::{Listener, Simulator, report, shrink};
use std::{
    sync::{Mutex, PoisonError},
    time::Instant,
};

/// Every seed that is a multiple of this runs twice, to check that it is reproducible.
const REPEAT_EVERY: u64 = 100;

/// Which seeds to run, and for how long.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Options {
    /// Number of seeds to run
    #[arg(long, global = true, default_value_t = 50)]
    seeds: u64,
    /// First seed
    #[arg(long, global = true, default_value_t = 0)]
    from: u64,
    /// Stop after this many seconds, even if seeds are left
    #[arg(long, global = true)]
    seconds: Option<u64>,
    /// Number of parallel runs
    #[arg(long, global = true, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    jobs: usize,
    /// Continue after a failed run
    #[arg(long, global = true)]
    keep_going: bool,
    /// Run only this seed
    #[arg(long, global = true, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// With --seed: print events as they happen; twice: also packets and syncs
    #[arg(long, global = true, requires = "seed", action = clap::ArgAction::Count)]
    trace: u8,
    /// With --seed: if the run fails, remove faults and operations as long as it still fails, with at most this many runs
    #[arg(long, global = true, requires = "seed", value_name = "RUNS", num_args = 0..=1, default_missing_value = "2000")]
    shrink: Option<u32>,
}

/// What the parallel runs share.
#[derive(Default)]
struct Progress<T> {
    started: u64,
    done: u64,
    sum: T,
    /// Seed, number of seeds run until then, violation.
    failures: Vec<(u64, u64, String)>,
}

impl Options {
    /// Runs the seeds and prints their results. Returns whether all have passed.
    pub fn run(&self, simulator: &impl Simulator) -> bool {
        match self.seed {
            Some(seed) => self.run_one(simulator, seed),
            None => self.run_many(simulator),
        }
    }

    fn run_one(&self, simulator: &impl Simulator, seed: u64) -> bool {
        let plan = simulator.draw(seed);
        println!("seed {seed}\n{plan}");
        let shows_details = self.trace > 1;
        let listener: Listener = Box::new(move |event| {
            // There are thousands of packets and syncs.
            if shows_details || !(event.contains(" packet ") || event.contains(" synced ")) {
                println!("{event}");
            }
        });
        let outcome = simulator.run(&plan, (self.trace > 0).then_some(listener));
        match outcome.result {
            Ok(tally) => {
                println!("{tally}\nseed {seed} passed, trace {:016x}", outcome.trace);
                true
            }
            Err(failure) => {
                self.shrink.inspect(|runs| println!("{failure}\nshrinking, with at most {runs} runs"));
                let (plan, failure) = shrink(simulator, plan, failure, self.shrink.unwrap_or(0));
                println!("{}", report(simulator, seed, &plan, &failure));
                false
            }
        }
    }

    /// Runs seeds until one fails. The last line is for scripts.
    fn run_many<S: Simulator>(&self, simulator: &S) -> bool {
        let began = Instant::now();
        let progress = Mutex::new(Progress::<S::Tally>::default());
        let lock = || progress.lock().unwrap_or_else(PoisonError::into_inner);
        let next_seed = || {
            let mut progress = lock();
            let is_late = self.seconds.is_some_and(|seconds| began.elapsed().as_secs() >= seconds);
            let goes_on =
                progress.started < self.seeds && !is_late && (self.keep_going || progress.failures.is_empty());
            progress.started += 1;
            goes_on.then(|| self.from.wrapping_add(progress.started - 1))
        };
        let work = || {
            while let Some(seed) = next_seed() {
                let result = run_seed(simulator, seed);
                let progress = &mut *lock();
                progress.done += 1;
                match result {
                    Ok(tally) => S::add(&mut progress.sum, &tally),
                    Err(violation) => progress.failures.push((seed, progress.done, violation)),
                }
            }
        };
        std::thread::scope(|scope| (0..self.jobs.max(1)).for_each(|_| drop(scope.spawn(work))));
        let Progress { done, sum, mut failures, .. } = std::mem::take(&mut *lock());
        println!("{sum}");
        let missing = simulator.missing(&sum, done);
        if failures.is_empty() && !missing.is_empty() {
            failures.push((self.from, done, format!("these events never happened: {}", missing.join(", "))));
        }
        match failures.first() {
            Some((seed, after, violation)) => {
                println!("{} of {done} seeds failed", failures.len());
                println!("caught: seed {seed} after {after} seeds: {}", violation.replace('\n', "; "));
            }
            None => {
                println!("clean: {done} seeds, {:.0} per minute", done as f64 * 60.0 / began.elapsed().as_secs_f64())
            }
        }
        failures.is_empty()
    }
}

/// Runs a seed, and prints its result.
fn run_seed<S: Simulator>(simulator: &S, seed: u64) -> Result<S::Tally, String> {
    let began = Instant::now();
    let plan = simulator.draw(seed);
    let first = simulator.run(&plan, None);
    let tally = first.result.map_err(|failure| {
        println!("{}", report(simulator, seed, &plan, &failure));
        failure.violation
    })?;
    if let Some(summary) = S::summary(&tally) {
        println!("seed {seed}: {summary}, trace {:016x}, {:.1} s", first.trace, began.elapsed().as_secs_f64());
    }
    if seed.is_multiple_of(REPEAT_EVERY) {
        let second = simulator.run(&plan, None);
        if second.trace != first.trace || !second.result.is_ok_and(|again| again.to_string() == tally.to_string()) {
            return Err(format!("not reproducible: traces {:016x} and {:016x}", first.trace, second.trace));
        }
    }
    Ok(tally)
}
