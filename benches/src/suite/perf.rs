//! Counts events of the kernel, such as system calls, with the program `perf`.
use std::{collections::BTreeMap, io, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
    time::timeout,
};

/// Time for `perf` to start, and to end.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Numbers of events by their group, which is the part of their name before the colon.
pub(super) type EventCounts = BTreeMap<String, f64>;

/// A running `perf stat`.
///
/// It counts while its command `cat` runs. `cat` ends with its input, so neither outlives this process.
pub(super) struct Perf(Child);

impl Perf {
    /// Resolves when `perf` counts in all threads of these processes. `events` is the value of its flag `--event`.
    pub(super) async fn start(events: &str, pids: &[u32]) -> io::Result<Self> {
        let pids = Vec::from_iter(pids.iter().map(u32::to_string)).join(",");
        let mut command = Command::new("perf");
        command.args(["stat", "--field-separator", ",", "--event", events, "--pid", pids.as_str(), "--", "cat"]);
        command.env("LC_ALL", "C").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut perf = Perf(command.kill_on_drop(true).spawn()?);

        let echoed = timeout(TIMEOUT, perf.echo()).await?;
        if let Err(error) = echoed {
            // Prefer the error of perf: it names the cause, and a closed pipe does not.
            perf.finish().await?;
            return Err(error);
        }
        Ok(perf)
    }

    /// Sends a byte through `cat`, which runs only when the counters do.
    async fn echo(&mut self) -> io::Result<()> {
        self.0.stdin.as_mut().expect("it is a pipe").write_all(b"\n").await?;
        self.0.stdout.as_mut().expect("it is a pipe").read_u8().await?;
        Ok(())
    }

    /// Stops counting, and returns the events since the start.
    pub(super) async fn finish(mut self) -> io::Result<EventCounts> {
        drop(self.0.stdin.take());
        let output = timeout(TIMEOUT, self.0.wait_with_output()).await??;

        let text = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(add_by_group(&text)) } else { Err(io::Error::other(text.trim().to_owned())) }
    }
}

/// Parses the output of `perf stat`. Each line begins with a count, a unit and an event, or has no number if that was not counted.
fn add_by_group(output: &str) -> EventCounts {
    let mut counts = EventCounts::new();
    for line in output.lines() {
        let fields = Vec::from_iter(line.split(','));
        let [count, _, event, ..] = fields[..] else { continue };
        let Ok(count) = count.parse::<f64>() else { continue };

        let group = event.split(':').next().unwrap_or(event);
        *counts.entry(group.to_owned()).or_default() += count;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_added_by_group_unless_they_were_not_counted() {
        let output = [
            "1050,,raw_syscalls:sys_enter,10790597,100.00,97.307,K/sec",
            "34,,allocations:large,6659300,100.00,,",
            "607,,allocations:small,6659300,100.00,,",
            "<not supported>,,cycles,0,100.00,,",
            "",
        ];
        let expected = EventCounts::from([("allocations".to_owned(), 641.0), ("raw_syscalls".to_owned(), 1050.0)]);
        assert_eq!(add_by_group(&output.join("\n")), expected);
    }
}
