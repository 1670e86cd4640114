//! What the nodes did during a load: their CPU time, their partitions, their elections and their counts.
use crate::suite::{
    cluster::Cluster,
    counts::{CountArgs, CountMeter, Counts},
    cpu::CpuClock,
    latencies::rounded,
};
use corduroy::cli::Failure;
use corduroy_client::{Admin, ClusterStatus, PartitionView};
use serde::Serialize;
use std::{
    fmt,
    time::{Duration, Instant},
};

/// Observes a cluster between [`UsageMeter::start`] and [`UsageMeter::finish`].
pub(super) struct UsageMeter {
    admin: Admin,
    pids: Vec<u32>,
    counts: CountMeter,
    status: ClusterStatus,
    clocks: Clocks,
}

/// The CPU time used so far.
struct Clocks {
    at: Instant,
    all: CpuClock,
    by_node: Vec<CpuClock>,
}

/// The result of a [`UsageMeter`].
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Usage {
    #[serde(skip)]
    pub(super) elapsed: Duration,
    pub(super) cpu_seconds: CpuUse,
    /// Partitions of the workload that a node leads at the end.
    pub(super) leads: Spread,
    /// Partitions of the workload that have a replica on a node.
    pub(super) replicas: Spread,
    /// New terms of all partitions. A transfer of leadership begins one, too.
    pub(super) elections: u64,
    pub(super) counts: Option<Counts>,
}

/// CPU time by its user. The field that has it names the unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CpuUse {
    pub(super) busiest_node: f64,
    pub(super) mean_node: f64,
    pub(super) client: f64,
    /// Everything else on the machine.
    pub(super) others: f64,
}

/// The lowest and the highest number of any node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Spread {
    min: usize,
    max: usize,
}

impl UsageMeter {
    pub(super) async fn start(cluster: &Cluster, count_args: &CountArgs) -> Result<Self, Failure> {
        let admin = cluster.admin()?;
        let status = admin.cluster().await?;
        let mut counts = CountMeter::new(cluster, count_args)?;
        counts.start().await;

        // The clocks are last, so that they do not count the requests above.
        let pids = cluster.pids();
        let clocks = Clocks::read(&pids)?;
        Ok(UsageMeter { admin, pids, counts, status, clocks })
    }

    /// `topics` are those of the workload. `operations` is the divisor of the counts.
    pub(super) async fn finish(self, topics: &[&str], operations: u64) -> Result<Usage, Failure> {
        let clocks = Clocks::read(&self.pids)?;
        let counts = self.counts.finish(operations).await;
        let status = self.admin.cluster().await?;

        Ok(Usage {
            elapsed: clocks.at - self.clocks.at,
            cpu_seconds: clocks.seconds_since(&self.clocks),
            leads: Spread::of(&status, topics, |partition, node| partition.leader == Some(node)),
            replicas: Spread::of(&status, topics, |partition, node| partition.replicas.contains(&node)),
            elections: new_terms(&self.status, &status),
            counts,
        })
    }
}

impl Clocks {
    fn read(pids: &[u32]) -> Result<Self, Failure> {
        let missing =
            || Failure::refused("cannot read the CPU time of the nodes from /proc: this benchmark needs Linux");
        let all = CpuClock::read(pids).ok_or_else(missing)?;
        let by_node = pids.iter().map(|pid| CpuClock::read(&[*pid])).collect::<Option<Vec<_>>>().ok_or_else(missing)?;
        Ok(Clocks { at: Instant::now(), all, by_node })
    }

    fn seconds_since(&self, before: &Clocks) -> CpuUse {
        let all = self.all.since(before.all);
        let by_node = self.by_node.iter().zip(&before.by_node).map(|(now, before)| now.since(*before).nodes);
        CpuUse {
            busiest_node: by_node.fold(0.0, f64::max),
            mean_node: rounded(all.nodes / self.by_node.len() as f64),
            client: all.client,
            others: all.others,
        }
    }
}

impl CpuUse {
    pub(super) fn times(self, factor: f64) -> Self {
        CpuUse {
            busiest_node: rounded(self.busiest_node * factor),
            mean_node: rounded(self.mean_node * factor),
            client: rounded(self.client * factor),
            others: rounded(self.others * factor),
        }
    }
}

impl Spread {
    /// Counts for each node the partitions of `topics` for which `is_at` accepts its id.
    fn of(status: &ClusterStatus, topics: &[&str], is_at: impl Fn(&PartitionView, u64) -> bool) -> Self {
        let count = |node: u64| partitions_of(status, topics).filter(|partition| is_at(partition, node)).count();
        let counts = Vec::from_iter(status.nodes.iter().map(|node| count(node.id)));
        Spread { min: counts.iter().copied().min().unwrap_or(0), max: counts.iter().copied().max().unwrap_or(0) }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.min, self.max)
    }
}

pub(super) fn partitions_of<'a>(status: &'a ClusterStatus, topics: &[&str]) -> impl Iterator<Item = &'a PartitionView> {
    status.partitions.iter().filter(move |partition| topics.iter().any(|topic| partition.topic == *topic))
}

/// Adds the terms that have begun between two statuses, in the partitions that are in both.
fn new_terms(before: &ClusterStatus, after: &ClusterStatus) -> u64 {
    let terms = after.partitions.iter().filter_map(|now| {
        let then = before.partitions.iter().find(|then| then.topic == now.topic && then.partition == now.partition)?;
        Some(now.term.saturating_sub(then.term))
    });
    terms.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_client::NodeView;

    fn partition(topic: &str, partition: u32, leader: u64, term: u64) -> PartitionView {
        PartitionView { topic: topic.to_owned(), partition, leader: Some(leader), term, ..PartitionView::default() }
    }

    fn status(partitions: Vec<PartitionView>) -> ClusterStatus {
        let nodes = Vec::from_iter((1..=3).map(|id| NodeView { id, ..NodeView::default() }));
        ClusterStatus { nodes, partitions, ..ClusterStatus::default() }
    }

    #[test]
    fn spread_counts_idle_nodes_and_ignores_other_topics() {
        let status = status(vec![
            partition("a", 0, 1, 1),
            partition("a", 1, 1, 1),
            partition("a", 2, 2, 1),
            partition("b", 0, 3, 1),
        ]);
        let leads = Spread::of(&status, &["a"], |partition, node| partition.leader == Some(node));
        assert_eq!(leads, Spread { min: 0, max: 2 });
    }

    #[test]
    fn elections_are_counted_also_if_the_leader_stays() {
        let before = status(vec![partition("a", 0, 1, 1), partition("a", 1, 2, 4)]);
        let after = status(vec![partition("a", 0, 1, 3), partition("a", 1, 3, 5), partition("new", 0, 1, 1)]);
        assert_eq!(new_terms(&before, &after), 3);
    }
}
