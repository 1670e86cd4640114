//! Executes a plan and compares every result with the model.
//!
//! ```text
//!   steps ─▶ Run ─┬─ calls ──────▶ the WAL, and the model
//!                 ├─ faults ─────▶ the disk, while the node runs and while it is down
//!                 ├─ lifecycle ──▶ ends and starts ──▶ recovery: checks what was recovered, or why it was refused
//!                 └─ checks ─────▶ answers and reads
//! ```
//!
//! **Invariant**: the visible state is compared after every step. The first violation ends the run.

mod outcome;

mod calls;

mod faults;

mod lifecycle;

mod recovery;

mod checks;

pub use outcome::{Outcome, Violation};

use self::{
    calls::Call,
    faults::{CopyDamage, LogDamage},
    outcome::{Stop, broken},
};
use super::{
    fault::Crash,
    model::Model,
    plan::{Plan, Step},
    tally::Tally,
};
use corduroy_log::{
    ClusterId, PartitionId,
    testing::{DiskCall, DiskError, DiskImage, PlantedBug, Sim, SimConfig},
    wal::{PartitionLog, SupplyOptions, Wal, WalOptions},
    world::{Halter, panic_message},
};
use std::{
    collections::VecDeque,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    time::Duration,
};

const NODE: u64 = 1;
/// Number of times the driver checks for an answer before it counts the call as lost. This takes over ten seconds of
/// virtual time, because a writer without disk space retries only twice a second.
const MAX_CHECKS: u32 = 600;
/// Longest time between two checks.
const LONGEST_WAIT: Duration = Duration::from_millis(20);

/// Executes a plan, with or without a planted bug in the disk.
pub fn run(plan: &Plan, bug: Option<PlantedBug>) -> Outcome {
    run_traced(plan, bug, |_| ())
}

/// As [`run`], and passes a line for every step to `report`.
pub(super) fn run_traced(plan: &Plan, bug: Option<PlantedBug>, report: impl FnMut(&str)) -> Outcome {
    let shortest = Duration::from_micros(10);
    let config = SimConfig {
        sync_delay: shortest..=shortest.max(Duration::from_micros(plan.config.sync_micros)),
        ..SimConfig::default()
    };
    let sim = Sim::with_config(plan.seed, config);
    let mut tally = Tally::default();
    let mut longest_recovery = 0;
    let result = catch_unwind(AssertUnwindSafe(|| {
        sim.run(async {
            sim.set_sector_size(NODE, plan.config.sector);
            sim.plant_disk_bug(NODE, bug);
            let mut run = Run::new(plan, sim.clone(), report);
            let result = run.all(&plan.steps).await;
            (tally, longest_recovery) = (run.tally.clone(), run.longest_recovery);
            // Otherwise the node's tasks would continue in the next call of `sim.run`.
            sim.kill(NODE);
            result
        })
    }));
    let violation = match result {
        Ok(Ok(()) | Err(Stop::Over)) => None,
        Ok(Err(Stop::Violation(violation))) => Some(violation),
        Err(payload) => Some(Violation { invariant: "no panic", detail: panic_message(payload.as_ref()) }),
    };
    tally.runs = 1;
    let events = if violation.is_some() { sim.recent_events() } else { Vec::new() };
    Outcome {
        tally,
        trace_hash: sim.trace_hash(),
        violation,
        events,
        operations: sim.disk_operations(NODE),
        longest_recovery,
    }
}

struct Run<T> {
    options: WalOptions,
    ids: Vec<PartitionId>,
    step_micros: u64,
    sim: Sim,
    report: T,
    tally: Tally,
    model: Model,
    wal: Option<Wal>,
    waiting: VecDeque<Call>,
    /// Whether a call was answered with an error.
    failed: bool,
    /// Number of disk failures that were already checked.
    failures: usize,
    segment: u64,
    /// Segments that this process has deleted.
    deleted: u64,
    /// Bytes that it has relocated.
    relocated: u64,
    /// How the next start goes if the node dies because of an earlier step.
    next_crash: Option<Crash>,
    full: bool,
    log_damage: Option<LogDamage>,
    copy_damage: Option<CopyDamage>,
    /// The disk before the last start.
    older: Option<DiskImage>,
    /// Number of starts, including failed ones.
    starts: u8,
    /// The highest term of a vote or entry.
    term: u64,
    longest_recovery: u64,
}

impl<T: FnMut(&str)> Run<T> {
    fn new(plan: &Plan, sim: Sim, report: T) -> Self {
        let config = &plan.config;
        let id = |at: u8| match config.spread {
            true => PartitionId::new(u32::from(at % 3) * 1000, u32::from(at) * 7),
            false => PartitionId::new(1, at.into()),
        };
        Run {
            options: WalOptions {
                dir: PathBuf::from("/data"),
                cluster: ClusterId(*b"the simulation's"),
                node: NODE,
                segment_bytes: config.segment_bytes,
                commit_bytes: config.commit_bytes,
                hot_tail_bytes: config.hot_tail_bytes,
                // Two partitions fit, plus a few index tables, so that every run reaches both limits.
                hot_tail_total_bytes: 2 * config.hot_tail_bytes,
                index_cache_bytes: 512,
                supply: config.supply.map(|blocks| SupplyOptions { reserve_bytes: blocks * 4096, min_free_percent: 5 }),
                halter: Halter::default(),
            },
            ids: (0..config.partitions).map(id).collect(),
            step_micros: (config.sync_micros / 4).max(10),
            sim,
            report,
            tally: Tally::default(),
            model: Model::default(),
            wal: None,
            waiting: VecDeque::new(),
            failed: false,
            failures: 0,
            segment: 0,
            deleted: 0,
            relocated: 0,
            next_crash: None,
            full: false,
            log_damage: None,
            copy_damage: None,
            older: None,
            starts: 0,
            term: 0,
            longest_recovery: 0,
        }
    }

    async fn all(&mut self, steps: &[Step]) -> Result<(), Stop> {
        // `CrashAt` as the first step may interrupt the first start.
        let ordered = usize::from(matches!(steps.first(), Some(Step::CrashAt { .. })));
        let (ordered, steps) = steps.split_at(ordered);
        for step in ordered {
            self.step(step).await?;
        }
        self.start(Crash::plain(false)).await?;
        for (at, step) in steps.iter().enumerate() {
            self.trace(format_args!("step {at}: {step:?}"));
            self.revive_if_dead().await?;
            self.step(step).await?;
            self.observe()?;
        }
        self.finish().await
    }

    /// Ends the run without faults: every call must be answered and survive a power cut, and the WAL must stay usable.
    async fn finish(&mut self) -> Result<(), Stop> {
        self.trace(format_args!("end of the plan: no more faults"));
        self.sim.clear_disk_faults(NODE);
        self.sim.set_disk_capacity(NODE, None);
        self.full = false;
        self.revive_if_dead().await?;
        self.wait().await?;
        self.die(Crash::plain(true)).await?;
        for partition in 0..self.ids.len() {
            self.revive_if_dead().await?;
            self.append(partition, &[100]);
            self.wait().await?;
        }
        self.revive_if_dead().await?;
        self.reopen().await?;
        self.revive_if_dead().await
    }

    fn trace(&mut self, what: fmt::Arguments<'_>) {
        let what = what.to_string();
        (self.report)(&what);
        self.sim.trace(&what);
    }

    fn which(&self, partition: u8) -> usize {
        usize::from(partition) % self.ids.len()
    }

    fn log(&self, at: usize) -> PartitionLog {
        self.wal.as_ref().expect("a node that is alive has a log").partition(self.ids[at])
    }

    async fn step(&mut self, step: &Step) -> Result<(), Stop> {
        match step {
            Step::Append { partition, sizes } => self.append(self.which(*partition), sizes),
            Step::Truncate { partition, remove } => self.truncate(self.which(*partition), *remove),
            Step::Purge { partition, forget } => self.purge(self.which(*partition), *forget),
            Step::Install { partition, ahead } => self.install(self.which(*partition), *ahead),
            Step::Reset { partition } => self.reset(self.which(*partition)),
            Step::Vote { partition } => self.vote(self.which(*partition)),
            Step::Committed { partition } => self.committed(self.which(*partition)),
            Step::Peer { node } => self.peer(*node),
            Step::Read { partition, back, count } => self.read(self.which(*partition), *back, *count)?,
            Step::ReadStale { partition } => {
                self.sim.read_stale(NODE, 1);
                self.read_badly(self.which(*partition))?;
            }
            Step::ReadFailing { partition } => {
                let call = if partition.is_multiple_of(2) { DiskCall::Read } else { DiskCall::Open };
                self.sim.fail_disk(NODE, call, 1, DiskError::Io);
                self.read_badly(self.which(*partition))?;
            }
            Step::Wait => self.wait().await?,
            Step::Pause { micros } => self.sim.sleep(Duration::from_micros(*micros)).await,
            Step::Reopen => self.reopen().await?,
            Step::Crash(crash) => self.die(crash.clone()).await?,
            Step::CrashAt { operations, crash } => self.crash_at(*operations, crash),
            Step::Fail { call, nth, error, then } => self.fail(*call, *nth, *error, then),
            Step::Full { blocks } => self.full(*blocks),
            Step::Space => self.space(),
            Step::ReadOnly => self.read_only().await?,
            Step::Fork { votes, place } => self.fork(*votes, *place).await?,
            Step::Damage { kind, place, down } => self.damage(*kind, *place, down.as_ref()).await?,
            Step::DamageCopies { file, kind, which, noise, down } => {
                self.damage_copies((*file, *kind), *which, *noise, down).await?;
            }
        }
        Ok(())
    }

    /// Waits until every call is answered or the node is dead.
    async fn wait(&mut self) -> Result<(), Stop> {
        for look in 0..MAX_CHECKS {
            self.observe()?;
            if self.waiting.is_empty() || !self.sim.is_alive(NODE) {
                return self.check_halted_after_failure();
            }
            self.let_pass(look).await;
        }
        if self.full {
            self.tally.full += 1;
            return Ok(());
        }
        broken("every call is answered", self.waiting.front().map_or("", |call| call.what))
    }

    /// Waits for a part of a sync at first, then longer and longer.
    async fn let_pass(&self, look: u32) {
        let wait = Duration::from_micros(self.step_micros) * (1 + look * look / 16);
        self.sim.sleep(wait.min(LONGEST_WAIT)).await;
    }
}
