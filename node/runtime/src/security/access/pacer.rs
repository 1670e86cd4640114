//! Runs the decisions of [`pace`](super::pace): makes writes wait, and exchanges reports with the other nodes.
//!
//! A node sends reports only while its clients cause a load. A report that is lost is not repeated: the next one replaces it.
use super::pace::{Busy, Flight, Lane, MAX_PAUSE, REPORT_INTERVAL, Writers};
use crate::telemetry::catalog::{CLIENT_PAUSES, PACED_OPERATIONS};
use corduroy_log::{Log, NodeId, telemetry::Recorder};
use corduroy_proto::runtime::{self as pb, service_call};
use prost::Message as _;
use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::sleep};

/// The writes of all names at one node. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pacer(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    writers: Mutex<Writers>,
    /// Notified when a load may have begun, so that an idle node needs no timer.
    written: Notify,
}

/// A write that has no answer yet. It counts as answered when this is dropped.
#[derive(Debug)]
pub(super) struct PacedWrite {
    pacer: Pacer,
    flight: Flight,
    is_cancelled: AtomicBool,
}

impl Pacer {
    /// Waits while the name must pause, and then counts its write. It waits only once, so that a name cannot starve.
    pub(super) async fn begin(&self, name_hash: u64, lane: Lane, bytes: usize) -> PacedWrite {
        let pause = self.pause(name_hash, Instant::now());
        if !pause.is_zero() {
            sleep(pause).await;
        }

        let flight = self.writers().begin(name_hash, lane, bytes, Instant::now());
        self.0.written.notify_one();
        PacedWrite { pacer: self.clone(), flight, is_cancelled: AtomicBool::new(false) }
    }

    /// See [`Writers::pause`].
    pub(super) fn pause(&self, name_hash: u64, now: Instant) -> Duration {
        self.writers().pause(name_hash, now)
    }

    /// See [`Writers::pause_of_running`].
    pub(super) fn pause_of_running(&self, name_hash: u64, now: Instant) -> Duration {
        self.writers().pause_of_running(name_hash, now)
    }

    /// See [`Writers::note_busy`].
    pub(super) fn note_busy(&self, name_hash: u64, busy: Busy, now: Instant) {
        self.writers().note_busy(name_hash, busy, now);
        self.0.written.notify_one();
    }

    /// See [`Writers::forget`].
    pub(super) fn forget(&self, name_hash: u64) {
        self.writers().forget(name_hash);
    }

    pub(crate) fn report_metrics(&self, to: &Recorder) {
        let totals = self.writers().totals();
        for lane in Lane::ALL {
            to.counter(&PACED_OPERATIONS, &[lane.as_str()]).absolute(totals.operations[lane as usize]);
        }
        to.counter(&CLIENT_PAUSES, &[]).absolute(totals.paused.as_secs());
    }

    /// Answers the report of another node.
    pub(crate) fn answer(&self, report: &pb::Backlogs) -> pb::Pauses {
        self.writers().answer(report, Instant::now())
    }

    /// Reports backlogs to all other nodes, until the future is dropped.
    pub(crate) async fn report(&self, log: &Log) {
        loop {
            sleep(REPORT_INTERVAL).await;
            let report = self.writers().report(log.node(), Instant::now());
            if report.backlogs.is_empty() && report.loads.is_empty() {
                self.0.written.notified().await;
                continue;
            }

            // A task for each call, so that a slow node does not delay the next report.
            for node in log.members().into_iter().map(|member| member.address.id).filter(|node| *node != log.node()) {
                tokio::spawn(self.clone().report_to(log.clone(), node, report.clone()));
            }
        }
    }

    async fn report_to(self, log: Log, node: NodeId, report: pb::Backlogs) {
        let call = pb::ServiceCall { what: Some(service_call::What::Backlogs(report)), ..pb::ServiceCall::default() };
        let answer = log.call(node, call.encode_to_vec().into(), MAX_PAUSE).await;
        if let Ok(Ok(pauses)) = answer.map(pb::Pauses::decode) {
            self.writers().note_pauses(&pauses, Instant::now());
        }
    }

    fn writers(&self) -> MutexGuard<'_, Writers> {
        self.0.writers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PacedWrite {
    /// Notes that nobody waits for the answer. The write is still load.
    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Drop for PacedWrite {
    fn drop(&mut self) {
        self.flight.is_cancelled = *self.is_cancelled.get_mut();
        self.pacer.writers().finish(self.flight, Instant::now());
    }
}
