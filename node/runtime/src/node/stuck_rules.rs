//! The task that drives the [`Watchdog`], which finds inputs for which the rules of a service do not return (*suspects*).
//!
//! It writes the suspects into a file, for the next start of this node, and sends them to the other nodes, for the next leader. If a rule
//! aborts the process, it does both in the moment for which [`signals::delay_aborts`] keeps the process alive.
use super::signals;
use crate::{
    engine::{
        leader::watchdog::{TICK, Watchdog},
        registry::Registry,
    },
    monitoring::diagnostics::replace_file,
    program,
};
use corduroy_log::{Log, world};
use corduroy_proto::runtime::{self as pb, service_call};
use futures::future::{join, join_all};
use prost::Message as _;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::runtime::Handle;

/// Name of the file in the data directory.
const FILE: &str = "suspects";
/// Time limit for telling another node.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Watches the rules of all services on this node.
pub(super) struct StuckRules {
    watchdog: Arc<Watchdog>,
    limit: Duration,
    log: Log,
    /// The runtime on which the rules run.
    rules_runtime: Handle,
    path: PathBuf,
    /// What the file has.
    saved: Vec<pb::Suspect>,
}

impl StuckRules {
    /// Loads the suspects of the last run. Call it on the runtime of the services, before they start.
    pub(super) fn load(registry: &Registry, log: &Log, dir: &Path) -> Self {
        let path = dir.join(FILE);
        let file = fs::read(&path).and_then(|bytes| Ok(pb::Suspects::decode(&bytes[..])?)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "cannot read which inputs have stopped rules; they are tried again");
            }
            pb::Suspects::default()
        });

        // Another build may have the fix.
        for suspect in file.suspects.iter().filter(|_| file.build == program::build_id()) {
            tracing::error!(attempts = suspect.attempts, "before this start, {}", suspect.why);
            registry.watchdog.add(suspect.clone());
        }

        let limit = registry.config.rule_timeout;
        StuckRules {
            watchdog: registry.watchdog.clone(),
            limit,
            log: log.clone(),
            rules_runtime: Handle::current(),
            path,
            saved: file.suspects,
        }
    }

    /// Runs until the log stops. It needs another runtime than the rules, because they may block theirs.
    pub(super) async fn run(mut self) {
        while !self.log.is_stopping() {
            world::sleep(TICK).await;
            let is_aborting = signals::is_aborting();
            let mut new = self.watchdog.tick(self.limit);
            if self.watchdog.is_busy() {
                // Wake an idle worker. The one in the rule may have been the one that watches sockets and timers.
                drop(self.rules_runtime.spawn(async {}));
            }

            if is_aborting && self.watchdog.is_busy() {
                // Meanwhile the rules on all other threads return.
                world::sleep(TICK).await;
                new.extend(self.watchdog.blame_abort());
            }
            self.publish(new).await;

            if is_aborting {
                signals::finish_abort();
            }
        }
    }

    /// Sends new suspects to all other nodes, and writes the file if it is outdated.
    async fn publish(&mut self, new: Vec<pb::Suspect>) {
        let log = self.log.clone();
        let mut calls = Vec::new();
        for suspect in new {
            tracing::error!(attempts = suspect.attempts, "{}", suspect.why);
            let call =
                pb::ServiceCall { what: Some(service_call::What::Suspect(suspect)), ..pb::ServiceCall::default() };
            let others = log.members().into_iter().map(|member| member.address.id).filter(|node| *node != log.node());
            calls.extend(others.map(|node| log.call(node, call.encode_to_vec().into(), SEND_TIMEOUT)));
        }

        // A node that does not answer has to find out by itself.
        join(join_all(calls), self.save()).await;
    }

    async fn save(&mut self) {
        let suspects = self.watchdog.suspects_after_a_kill();
        if suspects == self.saved {
            return;
        }

        // Not tried again after an error, because that would be ten times a second.
        self.saved.clone_from(&suspects);
        let bytes = pb::Suspects { build: program::build_id(), suspects }.encode_to_vec();
        let path = self.path.clone();
        let write = move || replace_file(&path, &bytes);

        // After a stack overflow no thread can start: the standard library keeps a lock that each new one needs.
        let written = if signals::is_aborting() { write() } else { world::spawn_blocking(write).await.flatten() };
        if let Err(error) = written {
            tracing::warn!(path = %self.path.display(), %error, "cannot write which inputs have stopped rules");
        }
    }
}
