//! Status of the running demo: a line that changes in place on a terminal, elsewhere a new line per second.
use super::stats::{Counters, Stats, format_refused};
use indicatif::{ProgressBar, ProgressStyle};
use std::{
    io::{self, IsTerminal as _},
    sync::Arc,
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval};

const INTERVAL: Duration = Duration::from_secs(1);

/// The status line. Clones share the same line. `None`: standard error is no terminal.
#[derive(Clone)]
pub(super) struct StatusLine(Option<ProgressBar>);

impl StatusLine {
    pub(super) fn new() -> Self {
        StatusLine(io::stderr().is_terminal().then(|| {
            let style = ProgressStyle::with_template("{elapsed} {msg}").expect("the template is well-formed");
            ProgressBar::new_spinner().with_style(style)
        }))
    }

    /// Prints the counters of each second, until this task is aborted.
    pub(super) async fn run(self, stats: Arc<Stats>) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;

        loop {
            ticks.tick().await;
            let line = text(&stats.take_recent());
            match &self.0 {
                Some(bar) => {
                    bar.set_message(line);
                    bar.tick();
                }
                None => eprintln!("{line}"),
            }
        }
    }

    /// Prints a permanent line.
    pub(super) fn print(&self, line: &str) {
        match &self.0 {
            Some(bar) => bar.println(line),
            None => eprintln!("{line}"),
        }
    }

    pub(super) fn finish(&self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

/// Formats the counters of one second.
fn text(counters: &Counters) -> String {
    let refused: u64 = counters.refused.values().sum();
    let [p50, p99] = [0.5, 0.99].map(|quantile| match counters.checkouts.count() {
        0 => "-".to_owned(),
        _ => format!("{:.0} ms", counters.checkouts.milliseconds(quantile)),
    });
    format!(
        "{} requests/s, {} checkouts/s, p50 {p50}, p99 {p99}; refused: {}",
        counters.requests,
        counters.checkouts.count() - refused,
        format_refused(&counters.refused)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_line_shows_counters_since_the_last_one() {
        let stats = Stats::default();
        (0..5).for_each(|_| stats.record_request());
        stats.record_paid("7", Duration::from_millis(20));
        stats.record_refused("out-of-stock", Duration::from_millis(10));
        let line = text(&stats.take_recent());
        assert_eq!(line, "5 requests/s, 1 checkouts/s, p50 10 ms, p99 20 ms; refused: 1 out-of-stock");
        assert!(text(&stats.take_recent()).starts_with("0 requests/s, 0 checkouts/s, p50 -, p99 -"));
        assert_eq!((stats.total().requests, stats.paid_orders()), (5, 1));
    }
}
