//! The metrics of a log: latencies, leader changes, topic sizes, and the gauges that are set before a scrape.
use super::Log;
use crate::{
    id::NodeId,
    telemetry::{Latency, LatencyHistogram, LeaderChange, Metric, Recorder, catalog::*, work},
    view::{RebuildReason, ViewState},
    wal::Space,
};
use std::{collections::BTreeMap, sync::Arc};

/// The space that the replicas of a topic take on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicSize {
    /// Number of replicas.
    pub replicas: u32,
    /// Bytes of their logs and key indexes.
    pub log_bytes: u64,
    /// The part of `log_bytes` that counts towards a retention by size.
    pub retained_bytes: u64,
    /// Approximate bytes of their checkpoints. The checkpoints of a service contain its state.
    pub state_bytes: u64,
}

impl Log {
    /// The latencies of the last minute: of each stage of a commit, and of round trips to peers. Those without samples are left out.
    pub fn latencies(&self) -> Vec<Latency> {
        self.inner.vitals.telemetry.latencies()
    }

    /// The changes of leader that the replicas of this node have seen since the last call, oldest first. At most the last 4096.
    pub fn take_leader_changes(&self) -> Vec<LeaderChange> {
        self.inner.vitals.telemetry.take_leader_changes()
    }

    /// The histogram for a metric and one label value. The durations recorded in it also appear in [`Log::latencies`].
    #[doc(hidden)]
    pub fn timer(&self, metric: &Metric, label: &str) -> Arc<LatencyHistogram> {
        self.inner.vitals.telemetry.timer(metric, label)
    }

    /// [`Config::recorder`](crate::Config::recorder).
    #[doc(hidden)]
    pub fn recorder(&self) -> &Recorder {
        &self.inner.config.recorder
    }

    /// The size of each topic that has a replica on this node, by name.
    pub fn topic_sizes(&self) -> BTreeMap<String, TopicSize> {
        let mut sizes = BTreeMap::<String, TopicSize>::new();
        for partition in self.partitions() {
            let size = sizes.entry(partition.info().topic).or_default();
            size.replicas += 1;
            size.log_bytes += partition.log_bytes() + partition.index_bytes();
            size.retained_bytes += partition.retained_bytes();
            size.state_bytes += partition.state_bytes();
        }
        sizes
    }

    /// Sets the metrics that describe the current state: offsets, terms, sizes, disk space, damage, the clock, views, and counts of work. Call it
    /// before each scrape, with `Recorder::default()` for the global recorder. All other metrics are updated as things happen.
    pub fn report_gauges(&self, to: &Recorder) {
        to.describe(ALL);
        self.report_partitions(to);
        self.report_disk_and_clock(to);
        work::report(to);

        for view in self.views() {
            to.gauge(&VIEW_FOLLOWING, &[view.name]).set(f64::from(view.state == ViewState::Following));
            to.gauge(&VIEW_BEHIND, &[view.name]).set(view.behind() as f64);
            for reason in RebuildReason::ALL {
                let times = view.rebuilds.iter().find(|(found, _)| *found == reason).map_or(0, |(_, times)| *times);
                to.counter(&VIEW_REBUILDS, &[view.name, &reason.to_string()]).absolute(times);
            }
        }
    }

    fn report_partitions(&self, to: &Recorder) {
        let mut lags = BTreeMap::<NodeId, u64>::new();
        for partition in self.partitions() {
            let info = partition.info();
            let number = info.partition.to_string();
            let set = |metric, value: f64| to.gauge(metric, &[&info.topic, &number]).set(value);

            set(&PARTITION_START, info.start as f64);
            set(&PARTITION_END, info.end as f64);
            set(&PARTITION_TERM, info.term as f64);
            set(&PARTITION_IS_LEADER, (info.leader == Some(self.node())).into());
            set(&PARTITION_HAS_LEADER, info.leader.is_some().into());
            if let Some(delay) = partition.retention_delay() {
                to.gauge(&RETENTION_DELAYED, &[&info.topic, &number, delay.cause()]).set(1.0);
            }

            let Some((matched, last)) = partition.replicated() else { continue };
            for peer in partition.members().into_iter().filter(|member| *member != self.node()) {
                *lags.entry(peer).or_default() += last.saturating_sub(matched.get(&peer).copied().unwrap_or(0));
            }
        }

        for (peer, lag) in lags {
            to.gauge(&REPLICATION_LAG, &[&peer.to_string()]).set(lag as f64);
        }
        for (topic, size) in self.topic_sizes() {
            to.gauge(&TOPIC_BYTES, &[&topic]).set(size.log_bytes as f64);
            to.gauge(&TOPIC_STATE_BYTES, &[&topic]).set(size.state_bytes as f64);
        }
        to.gauge(&PENDING_MOVES, &[]).set(self.pending_moves() as f64);
    }

    fn report_disk_and_clock(&self, to: &Recorder) {
        let set = |metric, value: u64| to.gauge(metric, &[]).set(value as f64);
        let disk = self.disk_space();
        set(&DISK_FREE_BYTES, disk.free);
        set(&DISK_TOTAL_BYTES, disk.total);
        set(&DISK_LOW_BYTES, disk.low);
        set(&DISK_REFUSES_APPENDS, (disk.space != Space::Plenty).into());

        let wal = self.wal_stats();
        set(&GARBAGE_BYTES, wal.garbage_bytes);
        to.counter(&WAL_SYNCS, &[]).absolute(wal.syncs);
        to.counter(&RELOCATED_BYTES, &[]).absolute(wal.relocated_bytes);

        let damage = self.damage();
        to.counter(&REPAIRED_ENTRIES, &[]).absolute(damage.repaired);
        to.counter(&SCRUBBED_BYTES, &[]).absolute(damage.scrubbed_bytes);
        set(&UNREPAIRED_DAMAGE, damage.unrepaired.len() as u64);

        if let Some(micros) = self.clock_ahead() {
            to.gauge(&CLOCK_AHEAD_SECONDS, &[]).set(micros as f64 / 1e6);
        }
        set(&CLOCK_WRONG, (!self.trusts_clock()).into());
        set(&CLUSTER_HELD, self.is_held().into());
    }
}
