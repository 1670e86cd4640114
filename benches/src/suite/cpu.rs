//! CPU time of the client, of the nodes, and of everything else on the machine, which shows how far to trust a result.
use super::latencies::rounded;
use serde::Serialize;
use std::{fmt, ops::Add};

/// Unit of CPU time in `/proc`: USER_HZ, which is 100 on every architecture that Linux supports today.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU time used so far, in ticks. Only differences are meaningful.
#[derive(Clone, Copy, Debug)]
pub(super) struct CpuClock {
    client: u64,
    nodes: u64,
    machine: u64,
}

/// CPU time used between two measurements, in seconds, summed over all cores.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CpuSeconds {
    pub(super) client: f64,
    pub(super) nodes: f64,
    /// All other processes, and work of the kernel that it does not attribute to a process.
    pub(super) others: f64,
}

/// CPU time per operation, in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct CpuMillis {
    nodes: f64,
    client: f64,
}

impl CpuClock {
    /// Reads the current values. `None` if the system does not report them.
    pub(super) fn read(nodes: &[u32]) -> Option<Self> {
        let sum = nodes.iter().map(|pid| process_ticks(&pid.to_string())).sum::<Option<u64>>()?;
        let machine = machine_ticks(&std::fs::read_to_string("/proc/stat").ok()?)?;
        Some(CpuClock { client: process_ticks("self")?, nodes: sum, machine })
    }

    /// Returns the CPU time used since `before`.
    pub(super) fn since(self, before: CpuClock) -> CpuSeconds {
        let seconds = |now: u64, then: u64| now.saturating_sub(then) as f64 / TICKS_PER_SECOND;
        let (client, nodes) = (seconds(self.client, before.client), seconds(self.nodes, before.nodes));
        let others = (seconds(self.machine, before.machine) - client - nodes).max(0.0);
        CpuSeconds { client: rounded(client), nodes: rounded(nodes), others: rounded(others) }
    }
}

impl CpuSeconds {
    /// CPU time of the client and the nodes together.
    pub(super) fn total(&self) -> f64 {
        self.client + self.nodes
    }

    /// Divides the CPU time of the nodes and of the client by the number of operations.
    pub(super) fn per_operation(&self, operations: u64) -> CpuMillis {
        let millis = |seconds: f64| rounded(seconds * 1e3 / operations.max(1) as f64);
        CpuMillis { nodes: millis(self.nodes), client: millis(self.client) }
    }
}

impl Add for CpuSeconds {
    type Output = CpuSeconds;
    fn add(self, other: CpuSeconds) -> CpuSeconds {
        let CpuSeconds { client, nodes, others } = other;
        CpuSeconds { client: self.client + client, nodes: self.nodes + nodes, others: self.others + others }
    }
}

impl fmt::Display for CpuSeconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CpuSeconds { client, nodes, others } = self;
        write!(f, "CPU time: nodes {nodes:.1} s, client {client:.1} s, everything else on this machine {others:.1} s")
    }
}

impl fmt::Display for CpuMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "nodes {} ms, client {} ms", self.nodes, self.client)
    }
}

fn process_ticks(pid: &str) -> Option<u64> {
    user_and_system(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Adds fields 14 and 15 of `/proc/PID/stat`. The second field, the name, is in parentheses and can contain any
/// characters.
fn user_and_system(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

/// Adds the times of the first line of `/proc/stat`, without the idle ones. Their order is user, nice, system, idle,
/// iowait, irq, softirq, steal.
fn machine_ticks(stat: &str) -> Option<u64> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let times: Vec<u64> = line.split_ascii_whitespace().map_while(|word| word.parse().ok()).collect();
    let busy = |at: usize| times.get(at).copied();
    Some(busy(0)? + busy(1)? + busy(2)? + busy(5)? + busy(6)? + busy(7)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_can_contain_spaces_and_parentheses() {
        let stat = "4242 (a (b) c) S 1 2 3 4 5 6 7 8 9 10 70 8 0 0 20 0 1 0 12345 1 1";
        assert_eq!(user_and_system(stat), Some(78));
    }

    #[test]
    fn idle_time_is_not_counted() {
        assert_eq!(machine_ticks("cpu  10 20 30 4000 500 6 7 8 0 0\ncpu0 1 2 3\n"), Some(81));
        assert_eq!(machine_ticks("nothing"), None);
    }

    #[test]
    fn cpu_time_is_divided_by_the_number_of_operations() {
        let before = CpuClock { client: 10, nodes: 20, machine: 30 };
        let after = CpuClock { client: 25, nodes: 70, machine: 130 };
        assert_eq!(after.since(before).per_operation(100).to_string(), "nodes 5 ms, client 1.5 ms");
    }
}
