//! Which processes of other nodes seem dead. This wraps the pure logic of [`super::death_reports`] with a lock, a clock and a
//! signal for the failover task. A process is identified by its *run id* (`run`), a random number in its handshakes.
use super::death_reports::{ConfirmedDeath, DeathReport, DeathReports, Suspicion};
use crate::{
    id::{LogId, NodeId, PartitionId},
    vitals::VoterSets,
    world::Instant,
};
use corduroy_proto::v1::{self as pb, ProcessesGone};
use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};
use tokio::sync::Notify;

/// Maximum number of elements in a report, sent or received. It equals the default of `limits.partitions`.
const MAX_ELEMENTS: usize = 1 << 10;

/// What this node knows about the processes of its peers.
pub(crate) struct Processes {
    me: NodeId,
    began: Instant,
    reports: Mutex<DeathReports>,
    /// The current report of this node.
    own_report: Mutex<ProcessesGone>,
    /// Wakes the failover task.
    changed: Notify,
}

impl Processes {
    pub(crate) fn new(me: NodeId) -> Self {
        let began = Instant::now();
        Processes { me, began, reports: Mutex::default(), own_report: Mutex::default(), changed: Notify::new() }
    }

    fn reports(&self) -> MutexGuard<'_, DeathReports> {
        self.reports.lock().expect("bookkeeping does not panic")
    }

    /// Time since the log was opened.
    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records that a process answered.
    pub(crate) fn record_answer(&self, node: NodeId, run: u64) {
        let recovered = self.reports().record_answer(node, run, self.now());
        self.note_recovery(recovered, node);
    }

    /// Records that a process connected to this node.
    pub(crate) fn record_call(&self, node: NodeId, run: u64) {
        let recovered = self.reports().record_call(node, run, self.now());
        self.note_recovery(recovered, node);
    }

    fn note_recovery(&self, recovered: bool, node: NodeId) {
        if recovered {
            tracing::info!(peer = node, "a node whose process seemed dead is back");
            self.changed.notify_one();
        }
    }

    /// Records that the connection to a process was lost and a new one was refused.
    pub(crate) fn record_refusal(&self, node: NodeId, run: u64) {
        match self.reports().record_refusal(node, run, self.now()) {
            Suspicion::New => {
                tracing::warn!(
                    peer = node,
                    "the process of a peer seems to be dead: its connection was lost and a new one refused"
                );
                self.changed.notify_one();
            }
            Suspicion::Known => {}
            Suspicion::TooOften => {
                tracing::debug!(peer = node, "a peer refuses connections, but was suspected too recently");
            }
        }
    }

    /// Records the report of a peer.
    pub(crate) fn record_report(&self, peer: NodeId, message: &ProcessesGone) {
        let processes = message.processes.iter().take(MAX_ELEMENTS).map(|process| (process.node, process.run));
        let logs = message.logs.iter().take(MAX_ELEMENTS).map(|log| {
            let last = log.last_log_id.as_ref().map(|id| LogId { term: id.term, index: id.index });
            (PartitionId(log.partition), last)
        });
        let report = DeathReport { processes: processes.collect(), logs: logs.collect() };

        if !report.processes.is_empty() {
            tracing::warn!(peer, gone = ?report.processes.keys(), "a peer reports dead processes");
        }
        self.reports().record_report(peer, report);
        self.changed.notify_one();
    }

    /// The current report of this node. Empty if it suspects no process.
    pub(crate) fn report(&self) -> ProcessesGone {
        self.own_report.lock().expect("bookkeeping does not panic").clone()
    }

    /// Updates this node's report. Returns it if it has changed.
    pub(crate) fn update_report(&self, logs: impl Fn(NodeId) -> Vec<pb::LastLog>) -> Option<ProcessesGone> {
        let suspects = self.reports().suspects();
        let mut report = self.own_report.lock().expect("bookkeeping does not panic");
        let reported = report.processes.iter().map(|process| (process.node, process.run));
        if reported.eq(suspects.iter().map(|(node, run)| (*node, *run))) {
            return None;
        }

        let processes = suspects.iter().map(|(node, run)| pb::ProcessGone { node: *node, run: *run }).collect();
        let logs = suspects.keys().flat_map(|node| logs(*node)).take(MAX_ELEMENTS).collect();
        *report = ProcessesGone { processes, logs };
        Some(report.clone())
    }

    /// See [`DeathReports::witnesses`].
    pub(crate) fn witnesses(&self, node: NodeId, voters: &VoterSets, partition: PartitionId) -> Option<ConfirmedDeath> {
        self.reports().witnesses(node, self.me, voters, partition)
    }

    /// See [`DeathReports::is_back`].
    pub(crate) fn is_back(&self, node: NodeId, run: u64) -> bool {
        self.reports().is_back(node, run)
    }

    /// Waits for the next change since the last call. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}
