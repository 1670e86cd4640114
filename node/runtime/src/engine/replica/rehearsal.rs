//! A *rehearsal* tests a new build before it is deployed: it applies the log of a backup to an empty replica, and reports what would
//! stop the service on a real node, such as an unreadable event or a different state hash.
use super::{Replica, ReplicaMachine};
use crate::{
    config::StateLimits,
    service::{AnyService, state::State},
};
use corduroy_log::{
    CommittedEntry, Machine, PartitionId,
    backup::{BackupError, BackupReplay, Progress},
};
use corduroy_proto::runtime as pb;
use prost::Message as _;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The result of [`Registry::rehearse`](crate::Registry::rehearse) for one partition.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct RehearsalResult {
    /// Name of the service.
    pub service: String,
    /// Number of the partition, from 0.
    pub partition: u32,
    /// Number of events that were read.
    pub events: u64,
    /// Number of entries whose state hash was compared. Those of other state versions are not.
    pub compared: u64,
    /// The first thing that this build cannot read, or computes differently.
    pub failure: Option<String>,
}

#[derive(Default)]
struct Findings {
    events: AtomicU64,
    compared: AtomicU64,
}

impl Findings {
    /// Counts the events of an entry that the replica is about to apply, and whether its state hash will be compared.
    fn count(&self, replica: &Replica<()>, entry: &CommittedEntry<'_>) {
        let state_version = replica.service.info().state_version;
        let effects = pb::Effects::decode(entry.batch.effects()).unwrap_or_default();
        let is_binding =
            effects.writer.is_some_and(|writer| writer.state_version == state_version && !writer.is_canary);
        let is_compared = is_binding && effects.state_hash.and(replica.with_state(State::exact_hash)).is_some();

        self.events.fetch_add(entry.batch.records().into(), Ordering::Relaxed);
        self.compared.fetch_add(is_compared.into(), Ordering::Relaxed);
    }
}

/// An empty replica, to which the log of a backup is applied.
pub(crate) struct Rehearsal {
    machine: Box<dyn Machine>,
    findings: Arc<Findings>,
    replica: Arc<Replica<()>>,
}

impl Rehearsal {
    pub(crate) fn new(service: Arc<dyn AnyService>, partition: u32) -> Self {
        let replica = Arc::new(Replica::new(service, partition, StateLimits::default().changed_bytes));
        let findings = Arc::<Findings>::default();

        // Objections are to canaries (new builds on trial), whose hashes have not stopped the cluster's own replicas either.
        let mut machine = ReplicaMachine::new(replica.clone(), Arc::new(drop), ());

        let counting = findings.clone();
        let observed = replica.clone();
        machine.observer = Some(Arc::new(move |_, _, entry| counting.count(&observed, entry)));

        Rehearsal { machine: Box::new(machine), findings, replica }
    }

    pub(crate) async fn run(
        self,
        backup: &BackupReplay,
        service: &str,
        id: PartitionId,
        progress: Progress<'_>,
    ) -> Result<RehearsalResult, BackupError> {
        let Findings { events, compared } = &*self.findings;
        let applied = backup.apply((service, id), self.machine, progress).await?;

        let partition = id.partition();
        let failure = match applied {
            Ok(()) => check_commands(&*self.replica.service, &self.replica.state())
                .err()
                .map(|why| format!("{service}/{partition}: {why}")),
            Err(failure) => Some(failure.to_string()),
        };
        Ok(RehearsalResult {
            service: service.into(),
            partition,
            events: events.load(Ordering::Relaxed),
            compared: compared.load(Ordering::Relaxed),
            failure,
        })
    }
}

/// Checks that the commands which are still to be executed can be read. Unreadable ones would become dead letters.
fn check_commands(service: &dyn AnyService, state: &State) -> Result<(), String> {
    // A new build sets its schedules again.
    let timers = state.timers().filter(|timer| timer.schedule.is_empty());
    let timers = timers.map(|timer| ("timer", &timer.key, &timer.command));
    let blocked =
        state.parked().flat_map(|(_, inputs)| inputs).map(|input| ("blocked input", &input.key, &input.command));

    // `is_public` fails exactly if the command does not decode. Its answer does not matter here.
    timers.chain(blocked).try_for_each(|(kind, key, command)| {
        service
            .is_public(command)
            .map(drop)
            .map_err(|why| format!("cannot read the command of a {kind} of {key:?}: {why}"))
    })
}
