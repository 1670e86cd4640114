//! Ends and restarts a node: clean close, kill, halt or power cut.
use super::{
    super::fault::Crash,
    MAX_CHECKS, NODE, Run,
    outcome::{Stop, broken},
};
use corduroy_log::{Halt, testing::DiskError};
use futures::FutureExt as _;

impl<T: FnMut(&str)> Run<T> {
    pub(super) async fn reopen(&mut self) -> Result<(), Stop> {
        let wal = self.wal.take().expect("a node that is alive has a log");
        let mut closed = Box::pin(wal.close());
        let mut look = 0;
        while closed.as_mut().now_or_never().is_none() && self.sim.is_alive(NODE) {
            self.let_pass(look).await;
            look += 1;
            if look == MAX_CHECKS && self.full {
                self.space();
                look = 0;
            }
            if look == MAX_CHECKS {
                return broken("a close completes", "no answer");
            }
        }
        self.observe()?;
        if !self.sim.is_alive(NODE) {
            return self.revive_if_dead().await;
        }
        if let Some(call) = self.waiting.front() {
            return broken("a close answers every call", call.what);
        }
        self.tally.reopenings += 1;
        drop(wal);
        // Not a crash: the process ends, and the disk keeps its data.
        self.sim.kill(NODE);
        // A writer that waits for space gives up when it is closed, and its calls fail.
        let kept = !std::mem::take(&mut self.failed);
        self.recover(Crash::plain(false), kept).await
    }

    /// Crashes the node and starts it again.
    pub(super) async fn die(&mut self, crash: Crash) -> Result<(), Stop> {
        self.end(crash.power)?;
        self.start(crash).await
    }

    pub(super) fn end(&mut self, power: bool) -> Result<(), Stop> {
        self.observe()?;
        self.cut(power);
        self.count_death(power);
        self.clear_process_state();
        Ok(())
    }

    pub(super) fn cut(&self, power: bool) {
        match power {
            true => self.sim.power_cut(NODE),
            false => self.sim.kill(NODE),
        }
    }

    pub(super) fn count_death(&mut self, power: bool) {
        self.tally.power_cuts += u64::from(power);
        self.tally.kills += u64::from(!power);
    }

    pub(super) async fn revive_if_dead(&mut self) -> Result<(), Stop> {
        if self.sim.is_alive(NODE) {
            return Ok(());
        }
        self.observe()?;
        if let Some(halt) = self.sim.halted(NODE) {
            let failed = self.sim.disk_failures(NODE).len() > self.failures;
            if !matches!(halt, Halt::DiskFailed(_)) || !failed {
                return broken("a node halts only if its disk failed", halt);
            }
            self.tally.halts += 1;
        }
        let crash = self.next_crash.take().unwrap_or(Crash::plain(false));
        if crash.power {
            self.sim.power_cut(NODE);
        }
        self.count_death(crash.power);
        self.sim.clear_disk_faults(NODE);
        self.clear_process_state();
        self.start(crash).await
    }

    /// Forgets the state of the old process.
    pub(super) fn clear_process_state(&mut self) {
        self.wal = None;
        self.waiting.clear();
        self.failed = false;
        let failures = self.sim.disk_failures(NODE);
        self.tally.full +=
            failures[self.failures..].iter().filter(|failure| failure.error == DiskError::Full).count() as u64;
        self.failures = failures.len();
    }

    pub(super) async fn start(&mut self, crash: Crash) -> Result<(), Stop> {
        self.recover(crash, false).await
    }
}
