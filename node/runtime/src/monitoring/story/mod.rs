//! Finds the *story* of a request for the command `why`: the chain of causes and consequences across all services. It consists of
//! *steps*. A step is one input of a service with its results, and the log stores its cause.
//!
//! ```text
//!   search all partitions ─▶ steps with the key ─┬─ backward: the step that made the event, timer or dead letter of each
//!                                                └─ forward:  the steps that these events, timers and dead letters caused
//! ```
//!
//! - `steps` reads the steps of one partition from any of its replicas, and finds a batch by binary search.
//!
//! Only the initial search scans the whole log. Steps that a service has linked to an event itself (`Decide::follows_from`) need a
//! second scan, which starts at the time of the story's first event. Nothing is indexed, sampled or stored for a story, so every
//! past request has one.
mod steps;

pub(crate) use self::steps::Step;

use self::steps::Steps;
use crate::{
    engine::calls::{Services, hash_of_key, id_of_key},
    service::CommandId,
    telemetry::trace::TraceContext,
};
use corduroy_log::{Consistency, LogError};
use corduroy_proto::runtime as pb;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use uuid::Uuid;

/// Maximum number of steps that match the key and are followed. The latest ones are chosen.
const MAX_MATCHES: usize = 100;
/// Steps of a story, at most.
const MAX_STEPS: usize = 2000;
/// How far the log time of a partition may be behind that of an event which its steps name, in microseconds.
const MAX_SKEW: u64 = 60_000_000;

/// What to look for.
pub(crate) struct Question {
    /// The key of an aggregate, an idempotency key, or a trace id.
    pub(crate) key: String,
    /// The only service in which the key is searched.
    pub(crate) service: Option<String>,
    /// Log time from which on the key is searched, in microseconds.
    pub(crate) since: u64,
    /// The services whose steps may be shown.
    pub(crate) services: Vec<String>,
    pub(crate) consistency: Consistency,
}

/// The steps that belong to a key.
#[derive(Default)]
pub(crate) struct Story {
    /// Each step after its cause, with the number of its ancestors.
    pub(crate) steps: Vec<(usize, Step)>,
    /// Number of earlier steps with the key, which are left out.
    pub(crate) earlier: u64,
    /// There are more causes or effects than fit.
    pub(crate) is_cut: bool,
    /// Why steps may be missing, by partition.
    pub(crate) gaps: BTreeMap<String, String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StepId {
    /// Index into [`Search::partitions`].
    partition: usize,
    /// Raft index of the step's batch.
    index: u64,
    /// Number of the step in its batch.
    number: u32,
}

impl StepId {
    fn of(partition: usize, step: &Step) -> Self {
        StepId { partition, index: step.index, number: step.number }
    }
}

/// A step of the story.
struct StoryStep {
    step: Step,
    /// The step that has caused this one, if that was found.
    cause: Option<StepId>,
}

struct Search<'a> {
    partitions: Vec<Steps<'a>>,
    found: BTreeMap<StepId, StoryStep>,
    /// The partitions in which the search has seen that no step names an event.
    names_no_events: BTreeSet<usize>,
    story: Story,
}

/// Finds the story of a key. A partition that cannot be read is a gap in it.
pub(crate) async fn find(services: &Services, question: &Question) -> Story {
    let mut search = Search {
        partitions: Vec::new(),
        found: BTreeMap::new(),
        names_no_events: BTreeSet::new(),
        story: Story::default(),
    };
    for service in &question.services {
        for number in 0..services.partitions(service).unwrap_or(0) {
            match Steps::open(services, service, number, question.consistency).await {
                Ok(steps) => search.partitions.push(steps),
                Err(error) => _ = search.story.gaps.insert(format!("{service}/{number}"), error.to_string()),
            }
        }
    }

    let matches = search.find_matches(question).await;
    // The latest first, in case that not all fit.
    for id in matches.iter().rev() {
        search.follow_backward(*id).await;
    }
    let followed = search.follow_forward(matches).await;
    search.add_steps_that_name(followed).await;

    search.into_story()
}

impl Search<'_> {
    /// The value, or else nothing and a gap in the story.
    fn or_gap<T: Default>(&mut self, partition: usize, result: Result<T, LogError>) -> T {
        result.unwrap_or_else(|error| {
            self.story.gaps.insert(self.partitions[partition].name(), error.to_string());
            T::default()
        })
    }

    /// Adds a step, unless it was found before.
    fn add(&mut self, partition: usize, step: Step) -> StepId {
        let id = StepId::of(partition, &step);
        self.found.entry(id).or_insert(StoryStep { step, cause: None });
        id
    }

    fn has_room(&mut self) -> bool {
        self.story.is_cut |= self.found.len() >= MAX_STEPS;
        !self.story.is_cut
    }

    /// The latest steps with the key, oldest first.
    async fn find_matches(&mut self, question: &Question) -> Vec<StepId> {
        let mut latest = BTreeMap::new();
        let mut count = 0;
        for partition in 0..self.partitions.len() {
            let steps = &mut self.partitions[partition];
            if question.service.as_ref().is_some_and(|service| service != steps.service) {
                continue;
            }

            let mut matcher = Matcher::new(&question.key, steps.service);
            let mut names_events = false;
            let mut take = |step: Step| {
                names_events |= step.content.follows_from.is_some();
                if matcher.matches(&step) {
                    count += 1;
                    latest.insert((step.time, StepId::of(partition, &step)), step);
                    if latest.len() > MAX_MATCHES {
                        latest.pop_first();
                    }
                }
            };

            let result = steps.all_since(question.since, &mut take).await;
            self.or_gap(partition, result);
            if !names_events {
                self.names_no_events.insert(partition);
            }
        }

        self.story.earlier = count - latest.len() as u64;
        latest.into_iter().map(|((_, id), step)| self.add(id.partition, step)).collect()
    }

    async fn follow_backward(&mut self, mut id: StepId) {
        while self.has_room() {
            let step = &self.found[&id].step;
            let (partition, cause) = match (step.source(), step.consumes()) {
                (Some(source), _) => {
                    let is_source =
                        |steps: &Steps<'_>| (steps.service, steps.partition) == (&source.topic, source.partition);
                    // A source that is not found is a plain topic, or the caller may not read it.
                    let Some(partition) = self.partitions.iter().position(is_source) else { return };
                    (partition, self.partitions[partition].emitter_of(source.offset, source.time).await)
                }
                (_, Some(link)) => (id.partition, self.partitions[id.partition].producer_of(link).await),
                _ => return,
            };
            let Some(cause) = self.or_gap(partition, cause) else { return };

            let is_new = !self.found.contains_key(&StepId::of(partition, &cause));
            let parent = self.add(partition, cause);
            self.found.entry(id).and_modify(|found| _ = found.cause.get_or_insert(parent));
            if !is_new {
                return;
            }
            id = parent;
        }
    }

    /// Returns the matches and all steps that they have led to.
    async fn follow_forward(&mut self, matches: Vec<StepId>) -> BTreeSet<StepId> {
        let mut seen: BTreeSet<StepId> = matches.iter().copied().collect();
        let mut open = matches;
        while let Some(id) = open.pop().filter(|_| self.has_room()) {
            let step = self.found[&id].step.clone();
            let result = self.partitions[id.partition].consumers_of(&step).await;
            let mut effects: Vec<(usize, Step)> =
                self.or_gap(id.partition, result).into_iter().map(|effect| (id.partition, effect)).collect();
            for partition in 0..self.partitions.len() {
                let result = self.partitions[partition].readers_of(&step).await;
                effects.extend(self.or_gap(partition, result).into_iter().map(|effect| (partition, effect)));
            }

            for (partition, effect) in effects {
                let child = self.add(partition, effect);
                // Overwrite a cause that the backward search has found. A dead letter that fails again keeps its id, so only the
                // forward search can tell its attempts apart.
                self.found.entry(child).and_modify(|found| found.cause = Some(id));
                if seen.insert(child) {
                    open.push(child);
                }
            }
        }
        seen
    }

    /// Adds the steps whose `follows_from` is an event of these steps. Their consequences are not followed: each is either about
    /// another event, or has its own `follows_from`.
    async fn add_steps_that_name(&mut self, causes: BTreeSet<StepId>) {
        let mut emitters = HashMap::new();
        for (id, step) in causes.iter().map(|id| (*id, &self.found[id].step)) {
            let topic = self.partitions[id.partition].service;
            emitters.extend(step.events.iter().map(|event| ((topic, step.partition, event.offset), id)));
        }
        let Some(began) = emitters.values().map(|id| self.found[id].step.time).min() else { return };

        for partition in 0..self.partitions.len() {
            if self.names_no_events.contains(&partition) {
                continue;
            }

            let mut effects = Vec::new();
            let mut take = |step: Step| {
                let named = step.content.follows_from.as_ref().filter(|_| effects.len() < MAX_STEPS);
                let cause =
                    named.and_then(|event| emitters.get(&(&*event.topic, event.partition, event.offset)).copied());
                effects.extend(cause.map(|cause| (step, cause)));
            };
            let result = self.partitions[partition].all_since(began.saturating_sub(MAX_SKEW), &mut take).await;
            self.or_gap(partition, result);

            for (step, cause) in effects {
                if self.has_room() {
                    self.found.entry(StepId::of(partition, &step)).or_insert(StoryStep { step, cause: Some(cause) });
                }
            }
        }
    }

    /// Puts each step after its cause, and those with the same cause in the order of their times.
    fn into_story(mut self) -> Story {
        let mut children = BTreeMap::<Option<StepId>, Vec<(u64, StepId)>>::new();
        for (id, StoryStep { step, cause }) in &self.found {
            children.entry(*cause).or_default().push((step.time, *id));
        }

        let mut children_of = |id, depth: usize| {
            let mut ids = children.remove(&id).unwrap_or_default();
            ids.sort_unstable();
            ids.into_iter().rev().map(move |(_, id)| (depth, id))
        };

        let mut stack: Vec<(usize, StepId)> = children_of(None, 0).collect();
        while let Some((depth, id)) = stack.pop() {
            self.story.steps.extend(self.found.remove(&id).map(|found| (depth, found.step)));
            stack.extend(children_of(Some(id), depth + 1));
        }
        self.story
    }
}

/// Recognizes the steps of a key in one service.
struct Matcher<'a> {
    key: &'a str,
    service: &'a str,
    /// The key as a UUID, which is the id of a command or of a trace.
    id: Option<Uuid>,
    /// The hash of the key as the idempotency key of a request.
    request: u64,
    /// The id of a command with this idempotency key that was sent without a request, by its principal.
    commands: HashMap<String, CommandId>,
}

impl<'a> Matcher<'a> {
    fn new(key: &'a str, service: &'a str) -> Self {
        let of_header = TraceContext::parse(key.as_bytes()).map(|context| Uuid::from_u128(context.trace_id));
        Matcher {
            key,
            service,
            id: Uuid::try_parse(key).ok().or(of_header),
            request: hash_of_key(key),
            commands: HashMap::new(),
        }
    }

    fn matches(&mut self, step: &Step) -> bool {
        step.keys().any(|key| key == self.key.as_bytes())
            || self.id.is_some_and(|id| step.trace().is_some_and(|trace| trace.trace_id == id.as_u128()))
            || step.command().is_some_and(|command| self.is_command(command))
    }

    fn is_command(&mut self, command: &pb::CommandCause) -> bool {
        if !self.commands.contains_key(&command.principal) {
            self.commands.insert(command.principal.clone(), id_of_key(&command.principal, self.service, self.key));
        }
        command.request == self.request
            || self.commands[&command.principal].0 == command.id[..]
            || self.id.is_some_and(|id| *id.as_bytes() == command.id[..])
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
