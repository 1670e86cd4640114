//! Progress of a long append, on standard error.
use indicatif::{HumanCount, ProgressBar, ProgressStyle};
use std::{
    io::{self, IsTerminal as _},
    time::{Duration, Instant},
};

/// Nothing is printed before this time, so that short appends are silent.
const QUIET: Duration = Duration::from_secs(2);
/// Time between two lines if standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of records between two looks at the clock, which costs time.
const CLOCK_INTERVAL: u64 = 256;

/// Counts acknowledged records and prints the number.
///
/// On a terminal that is a line that changes in place, elsewhere a new line every [`LINE_INTERVAL`]. Nothing is printed
/// if the acknowledgements go to a terminal, too.
pub(super) struct Progress {
    bar: Option<ProgressBar>,
    started: Instant,
    printed_at: Instant,
    records: u64,
}

impl Progress {
    pub(super) fn new() -> Self {
        let moving = io::stderr().is_terminal() && !io::stdout().is_terminal();
        let bar = moving.then(|| {
            let style = ProgressStyle::with_template("{spinner} {human_pos} records acknowledged, {per_sec}");
            ProgressBar::new_spinner().with_style(style.expect("the template is well-formed"))
        });
        Progress { bar, started: Instant::now(), printed_at: Instant::now(), records: 0 }
    }

    pub(super) fn acknowledged(&mut self) {
        self.records += 1;
        if !self.records.is_multiple_of(CLOCK_INTERVAL) || self.started.elapsed() < QUIET {
            return;
        }

        match &self.bar {
            Some(bar) => bar.set_position(self.records),
            None if self.printed_at.elapsed() >= LINE_INTERVAL && !io::stderr().is_terminal() => {
                self.printed_at = Instant::now();
                eprintln!("{} records acknowledged", HumanCount(self.records));
            }
            None => {}
        }
    }

    pub(super) fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
