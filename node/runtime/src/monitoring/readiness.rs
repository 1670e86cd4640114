//! Whether a node should get traffic: the checks behind `/readyz`, the gRPC health service and the metric
//! `corduroy_ready`.
//!
//! Checks of the log itself (leaders, disk, clock, views) are in `Log::readiness`.
use crate::monitoring::monitor::Monitor;
use corduroy_log::{Log, Partition, PartitionInfo, Readiness, Role};
use std::{collections::BTreeSet, sync::atomic::Ordering, time::SystemTime};

impl Monitor {
    /// The readiness checks of this node. The node should get traffic only if all of them pass.
    pub(crate) fn checks(&self) -> Vec<Readiness> {
        let Some(log) = self.life.opened() else {
            return vec![new_check("recovery", false, "recovering the log")];
        };

        let mut checks = vec![new_check("recovery", true, "done")];
        if self.life.is_leaving() {
            checks.push(new_check("running", false, "shutting down"));
        }
        if log.is_held() {
            checks.push(new_check(
                "hold",
                true,
                "the cluster was restored: reads work, and commands are refused until `cluster resume`",
            ));
        }
        if let Some(security) = &self.guard.keys {
            // A problem with the key file does not fail the check: the node continues with the key that it has loaded.
            let detail = security.status(SystemTime::now()).unwrap_or_else(|problem| problem.to_string());
            checks.push(new_check("cluster key", true, &detail));
        }

        checks.extend(log.readiness());
        checks.extend(self.registry().check_waiting_services(log));
        for name in self.registry().enabled_services() {
            // A missing source topic does not fail the check: the service still answers commands, and the topic may never be created.
            for source in self.registry().listens(name).iter().filter(|source| log.topic(source).is_none()) {
                let detail = format!("waiting: there is no topic named {source:?}");
                checks.push(new_check(&format!("{name} reads {source}"), true, &detail));
            }
        }

        let loops = self.registry().loops().into_iter();
        checks.extend(
            loops.filter_map(|status| Some(Readiness { name: status.name, ok: status.ok?, detail: status.detail })),
        );

        if checks.iter().all(|check| check.ok) {
            self.was_ready.store(true, Ordering::Relaxed);
        } else if self.was_ready.load(Ordering::Relaxed) {
            excuse_new_partitions(log, &mut checks);
        }
        checks
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.checks().iter().all(|check| check.ok)
    }
}

fn new_check(name: &str, ok: bool, detail: &str) -> Readiness {
    Readiness { name: name.into(), ok, detail: detail.into() }
}

/// Marks the checks of new partitions, which are still in their first election, as passed. Otherwise creating a topic would make all
/// nodes unready at once.
fn excuse_new_partitions(log: &Log, checks: &mut [Readiness]) {
    // A partition that has no records looks new for any time. That must not keep a node ready which is cut off from most others.
    if 2 * log.disconnected_peers().len() >= log.nodes().len() {
        return;
    }

    let is_new = |info: PartitionInfo| info.term <= 1 && info.end == 0 && info.role != Role::Halted;
    let new: BTreeSet<String> =
        log.partitions().iter().filter(|here| is_new(here.info())).map(Partition::name).collect();
    checks.iter_mut().filter(|check| new.contains(&check.name)).for_each(|check| check.ok = true);
}
