//! What has happened in a run, taken from the entries that replicas apply: a timeline for people, and data for invariants. An entry
//! consists of *steps*, each of which is one input of a service with its results.
use super::plan::{EffectFault, SentCommand};
use crate::{
    Registry,
    service::{CommandId, Content, Contract, Refusal, Service, Storable, is_message, state::State},
    testing::Keyed,
};
use corduroy_log::{CommittedEntry, Record, Timestamp, testing::Sim as World};
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use prost::Message as _;
use std::{collections::BTreeMap, time::Duration};

pub(super) struct History {
    world: World,
    pub program: Registry,
    start: Timestamp,
    /// How far the clocks have jumped.
    pub skipped: Duration,
    pub timeline: Vec<String>,
    pub commands: BTreeMap<CommandId, SentCommand>,
    pub effect_faults: Vec<EffectFault>,
    /// The first dead letter of the run.
    pub dead_letter: Option<String>,
    /// Why the first effect that cannot be simulated has failed.
    pub broken_effect: Option<String>,
    partitions: BTreeMap<(&'static str, u32), PartitionHistory>,
    decisions: Vec<Decision>,
    accepted: Vec<SentCommand>,
}

#[derive(Default)]
struct PartitionHistory {
    /// Index of the last entry that was seen.
    index: u64,
    last_timer: u64,
    timers: BTreeMap<u64, pb::Timer>,
}

/// The events and messages of one step.
struct Decision {
    service: &'static str,
    partition: u32,
    events: Vec<Record>,
}

impl Decision {
    fn without_messages(&self) -> impl Iterator<Item = &Record> {
        self.events.iter().filter(|record| !is_message(&record.headers))
    }
}

/// The input of a step, for the timeline.
struct StepInput {
    /// `None`: the step does not name the key of its input.
    key: Option<String>,
    text: String,
}

fn key_of(record: &Record) -> String {
    String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned()
}

pub(super) fn shown(Content { name, data }: Content) -> String {
    if data.is_null() || data == serde_json::json!({}) { name } else { format!("{name} {data}") }
}

impl History {
    pub fn new(world: &World, program: &Registry) -> Self {
        History {
            start: world.run(async { world.env(0).clock.now() }),
            world: world.clone(),
            program: program.clone(),
            skipped: Duration::ZERO,
            timeline: Vec::new(),
            commands: BTreeMap::new(),
            effect_faults: Vec::new(),
            dead_letter: None,
            broken_effect: None,
            partitions: BTreeMap::new(),
            decisions: Vec::new(),
            accepted: Vec::new(),
        }
    }

    pub fn now(&self) -> Timestamp {
        self.start + self.world.elapsed() + self.skipped
    }

    pub fn events(&self) -> usize {
        self.decisions.iter().map(|decision| decision.events.len()).sum()
    }

    /// The timers and effects that are pending.
    pub fn timers(&self) -> impl Iterator<Item = &pb::Timer> {
        self.partitions.values().flat_map(|partition| partition.timers.values())
    }

    /// Adds a line to the timeline.
    pub fn note(&mut self, subject: &str, text: &str) {
        let time = self.world.elapsed() + self.skipped;
        let seconds = time.as_secs();
        let clock =
            format!("{}:{:02}:{:02}.{:03}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, time.subsec_millis());
        let days = if seconds < 86_400 { String::new() } else { format!("{}d ", seconds / 86_400) };
        self.timeline.push(format!("{days}{clock}  {subject:<16}  {text}"));
    }

    /// Records an entry, unless another replica has applied it before.
    pub fn observe(&mut self, service: &'static str, partition: u32, entry: &CommittedEntry<'_>) {
        let seen = &mut self.partitions.entry((service, partition)).or_default().index;
        if entry.id.index <= *seen {
            return;
        }
        *seen = entry.id.index;

        let mut records = entry.batch.decode(entry.base).expect("this build has written it").into_iter();
        for step in pb::Effects::decode(entry.batch.effects()).expect("this build has written it").steps {
            let decision =
                Decision { service, partition, events: records.by_ref().take(step.events as usize).collect() };
            let fired = self.update_timers(&decision, &step);
            if let Some(StepInput { key, text }) = self.input_of(service, &step, fired) {
                let key = key
                    .or_else(|| decision.events.first().map(key_of))
                    .or_else(|| Some(step.timers.first()?.key.clone()));
                let results = self.results_of(&decision, key.as_deref(), &step);
                let subject = key.map_or(service.into(), |key| format!("{service}/{key}"));
                self.note(&subject, &format!("{text} -> {results}"));
            }
            self.decisions.push(decision);
        }
    }

    /// Returns the timer that has caused the step.
    fn update_timers(&mut self, decision: &Decision, step: &pb::Step) -> Option<pb::Timer> {
        let partition = self.partitions.entry((decision.service, decision.partition)).or_default();
        partition.timers.retain(|id, _| !step.cancelled.contains(id));
        let fired = match step.cause {
            // A repeating timer was just replaced by its successor.
            Some(Cause::Timer(id) | Cause::Effect(id)) => {
                partition.timers.remove(&id).or_else(|| partition.timers.get(&partition.last_timer).cloned())
            }
            _ => None,
        };

        for timer in &step.timers {
            partition.last_timer += 1;
            partition.timers.insert(partition.last_timer, timer.clone());
        }
        fired
    }

    /// Describes the input of a step. `fired` is the timer that has caused the step. `None`: the timeline leaves the step out.
    fn input_of(&self, service: &str, step: &pb::Step, fired: Option<pb::Timer>) -> Option<StepInput> {
        let command = |bytes: &[u8]| shown(self.program.decoder(service).command(bytes));
        Some(match (step.cause.as_ref()?, fired) {
            (Cause::Schedule(_), _) => return None,
            (_, Some(pb::Timer { key, effect: Some(effect), .. })) => {
                StepInput { key: Some(key), text: format!("result of {}", effect.name) }
            }
            (_, Some(timer)) => StepInput { key: Some(timer.key), text: format!("timer: {}", command(&timer.command)) },
            (Cause::Command(cause), _) => {
                let sent = self.commands.get(&CommandId::from_bytes(&cause.id)?)?;
                StepInput { key: Some(cause.key.clone()), text: command(&sent.command) }
            }
            (Cause::Source(source), _) => StepInput { key: None, text: self.describe_source(source) },
            _ => StepInput { key: None, text: "an input that has waited".into() },
        })
    }

    /// Describes the event or record that has caused a step.
    fn describe_source(&self, source: &pb::SourceCause) -> String {
        let pb::SourceCause { topic, partition, offset, is_state, .. } = source;
        if *is_state {
            return format!("on a state of {topic}");
        }

        let own = self.decisions.iter().rev().filter(|other| other.service == topic && other.partition == *partition);
        match own.flat_map(|other| &other.events).find(|record| record.offset == *offset) {
            Some(record) => {
                let event = self.program.decoder(topic).event(&record.value);
                format!("on {} of {topic}/{}", event.name, key_of(record))
            }
            None => format!("on record {offset} of {topic}"),
        }
    }

    /// Describes the results of a step. Also records accepted commands, dead letters, and effects without a function.
    fn results_of(&mut self, decision: &Decision, key: Option<&str>, step: &pb::Step) -> String {
        let mut results = Vec::new();
        for record in &decision.events {
            let event = shown(self.program.decoder(decision.service).event(&record.value));
            results.push(if key == Some(&key_of(record)) { event } else { format!("{event} for {}", key_of(record)) });
        }

        results.extend(step.timers.iter().map(|timer| match &timer.effect {
            _ if timer.tries > 0 => "retry".into(),
            Some(effect) => format!("effect {}", effect.name),
            None => format!("timer {}", timer.name),
        }));
        for pb::Effect { name, .. } in step.timers.iter().filter_map(|timer| timer.effect.as_ref()) {
            if !self.program.effects.contains_key(&(decision.service, name)) {
                self.broken_effect.get_or_insert(format!("effect {name} has no function: add one with `App::effect`"));
            }
        }

        for answer in &step.answers {
            match &answer.outcome {
                Some(answer::Outcome::Refusal(refusal)) => {
                    results.push(format!("refused: {}", Refusal(refusal.clone())))
                }
                _ => self
                    .accepted
                    .extend(CommandId::from_bytes(&answer.id).and_then(|id| self.commands.get(&id)).cloned()),
            }
        }

        for letter in step.dead_letter.as_deref().into_iter().chain(&step.dead_letters) {
            let key = letter.input.as_ref().map_or("", |input| &input.key);
            self.dead_letter.get_or_insert(format!("{}/{key}: {}: {}", decision.service, letter.reason, letter.error));
            results.push(format!("dead letter: {}", letter.error));
        }
        results.extend(step.parks.as_ref().map(|_| "waits".into()));

        if results.is_empty() { "nothing".into() } else { results.join(", ") }
    }

    pub fn end<O>(&mut self, outside: O) -> End<O> {
        End {
            outside,
            services: self.program.names(),
            decisions: std::mem::take(&mut self.decisions),
            accepted: std::mem::take(&mut self.accepted),
        }
    }
}

/// The end of a run, for [`Simulation::invariant`](super::Simulation::invariant).
pub struct End<O> {
    /// The state of the outside.
    pub outside: O,
    services: Vec<&'static str>,
    decisions: Vec<Decision>,
    accepted: Vec<SentCommand>,
}

fn decoded<T: Storable>(bytes: &[u8]) -> T {
    T::from_stored(bytes).expect("it was checked before it was stored")
}

fn event_of<C: Contract>(record: &Record) -> C::Event {
    C::read_event(&record.value).expect("the nodes have applied it")
}

impl<O> End<O> {
    /// The states of all aggregates of a service, by key.
    pub fn states<S: Service>(&self) -> BTreeMap<String, S::State> {
        self.replay::<S>(|_, _| {}).values().flat_map(|state| state.scan::<S>("")).collect()
    }

    /// All events of a service with the keys of their aggregates, in order.
    pub fn events<C: Contract>(&self) -> Vec<Keyed<C::Event>> {
        self.require(C::NAME);
        let own = self.decisions.iter().filter(|decision| decision.service == C::NAME);
        own.flat_map(Decision::without_messages)
            .map(|record| Keyed { key: key_of(record), value: event_of::<C>(record) })
            .collect()
    }

    /// The commands of the setup and the workload that a service has not refused, with their keys, in order.
    pub fn accepted<C: Contract>(&self) -> Vec<Keyed<C::Command>> {
        self.require(C::NAME);
        let own = self.accepted.iter().filter(|sent| sent.service == C::NAME);
        own.map(|sent| Keyed { key: sent.key.clone(), value: decoded(&sent.command) }).collect()
    }

    fn require(&self, service: &str) {
        assert!(self.services.contains(&service), "the program has no service {service:?}: add it with `service`");
    }

    /// Applies all events. `visit` gets each aggregate that a decision has changed.
    pub(super) fn replay<S: Service>(&self, visit: impl Fn(&str, &S::State)) -> BTreeMap<u32, State> {
        self.require(S::NAME);

        let mut partitions: BTreeMap<u32, State> = BTreeMap::new();
        for decision in self.decisions.iter().filter(|decision| decision.service == S::NAME) {
            let state = partitions.entry(decision.partition).or_insert_with(|| State::new::<S>().strict());
            let mut changed = Vec::new();
            for record in decision.without_messages() {
                let key = key_of(record);
                let event = event_of::<S>(record);
                state.set_time(record.time);
                state.set_end(record.offset);
                state.apply_new_event::<S>(&key, &event);
                changed.extend(S::concerns(&key, &event).into_iter().map(str::to_owned));
            }
            changed.iter().for_each(|key| state.get::<S>(key).iter().for_each(|state| visit(key, state)));
        }
        partitions
    }
}
