//! A *rehearsal* tests a new build before it is deployed. It applies the log of a backup to an empty replica, and then reads all that
//! the partition has stored for later: aggregates, timers, effects, dead letters, blocked inputs, and the positions in its sources.
use super::{Replica, ReplicaMachine};
use crate::{
    config::StateLimits,
    service::{
        AnyService, CodecError, DeadLetterKind, EffectFunction, EffectFunctions, ServiceInfo, Start, Unreadable,
        is_declared_schedule, state::State,
    },
};
use corduroy_log::{
    CommittedEntry, Machine, PartitionId,
    backup::{BackupError, BackupReplay, Progress},
};
use corduroy_proto::runtime as pb;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The result of [`Registry::rehearse`](crate::Registry::rehearse) for one partition.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct RehearsalResult {
    /// Name of the service.
    pub service: String,
    /// Number of the partition, from 0. `None`: the service is new, so the backup has no partition of it.
    pub partition: Option<u32>,
    /// Number of events that were read.
    pub events: u64,
    /// Number of entries whose state hash was compared. Those of other state versions are not.
    pub compared: u64,
    /// The first thing that this build cannot read, or computes differently.
    pub failure: Option<String>,
    /// What this build will do that its author may not expect, such as reading all records of a new source.
    pub warnings: Vec<String>,
}

impl RehearsalResult {
    /// The result for a service that the backup does not have.
    pub(crate) fn of_new_service(service: &ServiceInfo, backup: &BackupReplay, kept: &KeptOffsets) -> Self {
        let name = service.name;
        let sources = service.event_topics.iter().filter_map(|topic| describe_new_source(service, topic, backup, kept));
        let warnings = [format!("{name} is new, and begins without any state")].into_iter().chain(sources).collect();
        RehearsalResult { service: name.into(), partition: None, events: 0, compared: 0, failure: None, warnings }
    }

    /// The result for a partition of a service that the new build lacks.
    pub(crate) fn of_lost_service(service: &str, partition: u32) -> Self {
        let failure = format!(
            "this build has no service {service:?}, which runs beside its other services. If it was renamed, give it its earlier name \
             again. If it was removed on purpose, pass `--removed {service}`"
        );
        RehearsalResult {
            service: service.into(),
            partition: Some(partition),
            events: 0,
            compared: 0,
            failure: Some(failure),
            warnings: Vec::new(),
        }
    }
}

/// Something that a partition has stored, and that this build cannot use.
#[derive(Debug, thiserror::Error)]
enum StoredError {
    #[error("cannot read the command of a {kind} of {key:?}: {why}")]
    Command { kind: &'static str, key: String, why: Unreadable },
    #[error("cannot read the effect {name} in a {kind} of {key:?}: {why}")]
    Effect { kind: &'static str, name: String, key: String, why: CodecError },
    #[error("cannot continue {key:?}{}: {why}", and_more(*others))]
    Aggregate { key: String, why: CodecError, others: usize },
    #[error("it would continue to read {name} at offset {cursor}, but the records before {start} are deleted")]
    Trimmed { name: String, cursor: u64, start: u64 },
    #[error(
        "it has got only some of the states of {name}: declare the source with `states_and_events` until it has all"
    )]
    StatesLeft { name: String },
}

fn and_more(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" (and {count} more)") }
}

/// The offsets that the partitions of sources keep, as far as the backup has them.
pub(crate) type KeptOffsets = BTreeMap<PartitionId, Range<u64>>;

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
        id: PartitionId,
        effects: &EffectFunctions,
        kept: &KeptOffsets,
        progress: Progress<'_>,
    ) -> Result<RehearsalResult, BackupError> {
        let Rehearsal { machine, findings, replica } = self;
        let service = replica.service.info().name;
        let partition = id.partition();
        let replayed = backup.apply(service, id, Some(machine), progress).await?;

        let stored = replayed.map(|log| Stored {
            service: &*replica.service,
            state: replica.state(),
            cursors: log.sources,
            backup,
            kept,
        });
        let failure = match &stored {
            Ok(stored) => stored.check(effects).err().map(|why| format!("{service}/{partition}: {why}")),
            Err(failure) => Some(failure.to_string()),
        };

        Ok(RehearsalResult {
            service: service.into(),
            partition: Some(partition),
            events: findings.events.load(Ordering::Relaxed),
            compared: findings.compared.load(Ordering::Relaxed),
            failure,
            warnings: stored.map(|stored| stored.changed_sources()).unwrap_or_default(),
        })
    }
}

/// What a partition has stored at the end of the backup.
struct Stored<'a> {
    service: &'a dyn AnyService,
    state: State,
    /// The next offset to read in each source.
    cursors: BTreeMap<PartitionId, u64>,
    backup: &'a BackupReplay,
    kept: &'a KeptOffsets,
}

/// A command or an effect that is still to be executed.
struct StoredInput<'a> {
    /// Where it is stored, such as `timer`.
    kind: &'static str,
    key: &'a str,
    data: &'a [u8],
    effect: Option<&'a pb::Effect>,
}

impl<'a> StoredInput<'a> {
    fn of_timer(timer: &'a pb::Timer) -> Self {
        let kind = if timer.effect.is_some() { "pending attempt" } else { "timer" };
        StoredInput { kind, key: &timer.key, data: &timer.command, effect: timer.effect.as_ref() }
    }

    /// `None`: it is an event that no source has turned into a command yet.
    fn of_input(kind: &'static str, input: &'a pb::Input) -> Option<Self> {
        input.event.is_none().then(|| StoredInput {
            kind,
            key: &input.key,
            data: &input.command,
            effect: input.effect.as_ref(),
        })
    }
}

impl Stored<'_> {
    fn check(&self, effects: &EffectFunctions) -> Result<(), StoredError> {
        self.check_aggregates()?;

        // A new build sets its declared schedules again.
        for timer in self.state.timers().filter(|timer| !is_declared_schedule(timer)) {
            self.check_input(&StoredInput::of_timer(&timer), effects)?;
        }
        self.other_inputs().try_for_each(|input| self.check_input(&input, effects))?;
        self.check_cursors()
    }

    fn check_aggregates(&self) -> Result<(), StoredError> {
        let rows = self.state.rows("", None);
        let mut failures = rows.filter_map(|(key, row)| {
            let why = self.service.check_state(&self.state, &key, &row).err()?;
            Some((key.to_string(), why))
        });
        match failures.next() {
            Some((key, why)) => Err(StoredError::Aggregate { key, why, others: failures.count() }),
            None => Ok(()),
        }
    }

    /// The effects, blocked inputs and dead letters.
    fn other_inputs(&self) -> impl Iterator<Item = StoredInput<'_>> {
        let blocked = self.state.parked().flat_map(|(_, inputs)| inputs);
        // The running build may not be able to read an invalid one either.
        let letters = self.state.letters().filter(|letter| letter.reason != DeadLetterKind::Invalid.name());

        let blocked = blocked.filter_map(|input| StoredInput::of_input("blocked input", input));
        let letters = letters.filter_map(|letter| StoredInput::of_input("dead letter", letter.input.as_ref()?));
        self.state.effects().map(StoredInput::of_timer).chain(blocked).chain(letters)
    }

    fn check_input(&self, input: &StoredInput<'_>, effects: &EffectFunctions) -> Result<(), StoredError> {
        let &StoredInput { kind, key, data, effect } = input;
        let Some(pb::Effect { name, .. }) = effect else {
            // `is_public` fails exactly if the command does not decode. Its answer does not matter here.
            return self.service.is_public(data).map(drop).map_err(|why| StoredError::Command {
                kind,
                key: key.into(),
                why,
            });
        };

        let function =
            effects.get(&(self.service.info().name, name.as_str())).cloned().unwrap_or_else(EffectFunction::missing);
        (function.check)(data).map_err(|why| StoredError::Effect { kind, name: name.clone(), key: key.into(), why })
    }

    /// Checks that each source of this build can continue at its cursor.
    fn check_cursors(&self) -> Result<(), StoredError> {
        for (topic, begins) in &self.service.info().starts {
            for source in self.backup.partitions_of(topic) {
                let Some(&cursor) = self.cursors.get(&source) else { continue };
                let name = format!("{topic}/{}", source.partition());
                let start = self.kept.get(&source).map_or(0, |kept| kept.start);

                if cursor < start {
                    return Err(StoredError::Trimmed { name, cursor, start });
                }
                if *begins != Start::States && !self.state.sources.delivered(source).is_all() {
                    return Err(StoredError::StatesLeft { name });
                }
            }
        }
        Ok(())
    }

    /// Describes the sources that this build adds or drops.
    fn changed_sources(&self) -> Vec<String> {
        let service @ ServiceInfo { name, starts, event_topics, .. } = self.service.info();
        let read: BTreeSet<&str> = self.cursors.keys().filter_map(|source| self.backup.topic_of(*source)).collect();

        let dropped = read.iter().filter(|topic| !starts.contains_key(**topic));
        let dropped =
            dropped.map(|topic| format!("{name} no longer reads {topic}, so a retention there no longer waits for it"));
        let added = event_topics.iter().filter(|topic| !read.contains(topic.as_str()));
        let added = added.filter_map(|topic| describe_new_source(service, topic, self.backup, self.kept));
        dropped.chain(added).collect()
    }
}

/// Says what a service will get from a source that it has not read before. `None`: the topic has no records yet.
fn describe_new_source(
    service: &ServiceInfo,
    topic: &str,
    backup: &BackupReplay,
    kept: &KeptOffsets,
) -> Option<String> {
    let offsets = || backup.partitions_of(topic).filter_map(|source| kept.get(&source));
    offsets().find(|kept| kept.end > 0)?;

    let start = service.starts[topic];
    let service = service.name;
    let records: u64 = offsets().map(|kept| kept.end - kept.start).sum();
    Some(match start {
        Start::Earliest => {
            format!("{service} will get all {records} old records of its new source {topic}, and run their effects")
        }
        Start::Latest => format!("{service} will get none of the old records of its new source {topic}"),
        Start::States => {
            format!("{service} will get the current states of its new source {topic}, and run their effects")
        }
    })
}
