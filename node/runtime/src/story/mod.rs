//! The story of a request: its steps in all services, found by their causes in the log.
//!
//! ```text
//!   search all partitions ─▶ steps with the key ─┬─ backward: the step that made the event, timer or dead letter of each
//!                                                └─ forward:  the steps that these events, timers and dead letters caused
//! ```
//!
//! - `steps` reads the steps of one partition from any of its replicas, and finds a batch by binary search.
//!
//! Only the search reads all of the log. Nothing is indexed, sampled or stored for a story, so every past request has one.
mod steps;

pub(crate) use self::steps::Step;

use self::steps::Steps;
use crate::{
    client::{Services, derived_id, id_of_key},
    service::Ticket,
    telemetry::trace::TraceContext,
};
use corduroy_log::{Consistency, LogError, world::World};
use corduroy_proto::runtime::{self as pb, step::Cause};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use uuid::Uuid;

/// Steps with the key that are followed, at most. They are the latest.
const MAX_MATCHES: usize = 100;
/// Steps of a story, at most.
const MAX_STEPS: usize = 2000;
/// Commands of one request to one service that its idempotency key finds, at most.
const MAX_COMMANDS: usize = 16;

/// What to look for.
pub(crate) struct Question {
    /// The key of an aggregate, an idempotency key, or a trace id.
    pub(crate) key: String,
    /// The only service in which the key is searched.
    pub(crate) service: Option<String>,
    /// Log time from which on it is searched, in microseconds.
    pub(crate) since: u64,
    /// The services whose steps may be shown.
    pub(crate) services: Vec<String>,
    pub(crate) consistency: Consistency,
}

/// The steps that belong to a key.
#[derive(Default)]
pub(crate) struct Story {
    /// Each after its cause, with the number of its ancestors.
    pub(crate) steps: Vec<(usize, Step)>,
    /// Number of earlier steps with the key, which are left out.
    pub(crate) earlier: u64,
    /// There are more causes or effects than fit.
    pub(crate) is_cut: bool,
    /// Why steps may be missing, by partition.
    pub(crate) gaps: BTreeMap<String, String>,
}

/// A partition, the index of a batch, and the number of a step in it.
type StepId = (usize, u64, u32);

struct Search<'a, W: World> {
    partitions: Vec<Steps<'a, W>>,
    /// Each step with its cause, if that is a step, too.
    found: BTreeMap<StepId, (Step, Option<StepId>)>,
    story: Story,
}

/// Finds the story of a key. A partition that cannot be read is a gap in it.
pub(crate) async fn find<W: World>(services: &Services<W>, question: &Question) -> Story {
    let mut search = Search { partitions: Vec::new(), found: BTreeMap::new(), story: Story::default() };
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
    search.follow_forward(matches).await;
    search.into_story()
}

impl<W: World> Search<'_, W> {
    /// The value, or else nothing and a gap in the story.
    fn or_gap<T: Default>(&mut self, partition: usize, result: Result<T, LogError>) -> T {
        result.unwrap_or_else(|error| {
            self.story.gaps.insert(self.partitions[partition].name(), error.to_string());
            T::default()
        })
    }

    /// Adds a step. Returns its id, and whether it is new.
    fn add(&mut self, partition: usize, step: Step) -> (StepId, bool) {
        let id = (partition, step.index, step.number);
        let is_new = !self.found.contains_key(&id);
        self.found.entry(id).or_insert((step, None));
        (id, is_new)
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
            let mut take = |step: Step| {
                if matcher.matches(&step) {
                    count += 1;
                    latest.insert((step.time, partition, step.index, step.number), step);
                    if latest.len() > MAX_MATCHES {
                        latest.pop_first();
                    }
                }
            };
            let result = steps.all_since(question.since, &mut take).await;
            self.or_gap(partition, result);
        }
        self.story.earlier = count - latest.len() as u64;
        latest.into_iter().map(|((_, partition, ..), step)| self.add(partition, step).0).collect()
    }

    async fn follow_backward(&mut self, mut id: StepId) {
        while self.has_room() {
            let step = &self.found[&id].0;
            let (partition, cause) = match (&step.content.cause, step.consumes()) {
                (Some(Cause::Source(source)), _) => {
                    let is_source =
                        |steps: &Steps<'_, W>| (steps.service, steps.partition) == (&source.topic, source.partition);
                    // Otherwise it is a plain topic, or may not be read.
                    let Some(partition) = self.partitions.iter().position(is_source) else { return };
                    (partition, self.partitions[partition].emitter_of(source.offset, source.time).await)
                }
                (_, Some(link)) => (id.0, self.partitions[id.0].producer_of(link).await),
                _ => return,
            };
            let Some(cause) = self.or_gap(partition, cause) else { return };
            let (parent, is_new) = self.add(partition, cause);
            self.found.entry(id).and_modify(|(_, cause)| _ = cause.get_or_insert(parent));
            if !is_new {
                return;
            }
            id = parent;
        }
    }

    async fn follow_forward(&mut self, matches: Vec<StepId>) {
        let mut seen: BTreeSet<StepId> = matches.iter().copied().collect();
        let mut open = matches;
        while let Some(id) = open.pop().filter(|_| self.has_room()) {
            let step = self.found[&id].0.clone();
            let result = self.partitions[id.0].consumers_of(&step).await;
            let mut effects: Vec<(usize, Step)> =
                self.or_gap(id.0, result).into_iter().map(|effect| (id.0, effect)).collect();
            for partition in 0..self.partitions.len() {
                let result = self.partitions[partition].readers_of(&step).await;
                effects.extend(self.or_gap(partition, result).into_iter().map(|effect| (partition, effect)));
            }
            for (partition, effect) in effects {
                let (child, _) = self.add(partition, effect);
                // A dead letter that has failed again keeps its id. Only this direction tells the attempts apart.
                self.found.entry(child).and_modify(|(_, cause)| *cause = Some(id));
                if seen.insert(child) {
                    open.push(child);
                }
            }
        }
    }

    /// Puts each step after its cause, and those with the same cause in the order of their times.
    fn into_story(mut self) -> Story {
        let mut children = BTreeMap::<Option<StepId>, Vec<(u64, StepId)>>::new();
        for (id, (step, cause)) in &self.found {
            children.entry(*cause).or_default().push((step.time, *id));
        }
        let mut children_of = |id, depth: usize| {
            let mut ids = children.remove(&id).unwrap_or_default();
            ids.sort_unstable();
            ids.into_iter().rev().map(move |(_, id)| (depth, id))
        };
        let mut stack: Vec<(usize, StepId)> = children_of(None, 0).collect();
        while let Some((depth, id)) = stack.pop() {
            self.story.steps.extend(self.found.remove(&id).map(|(step, _)| (depth, step)));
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
    /// The ids of the commands that a request with this idempotency key sends, by its principal.
    commands: HashMap<String, Vec<Ticket>>,
}

impl<'a> Matcher<'a> {
    fn new(key: &'a str, service: &'a str) -> Self {
        let of_header = TraceContext::parse(key.as_bytes()).map(|context| Uuid::from_u128(context.trace_id));
        Matcher { key, service, id: Uuid::try_parse(key).ok().or(of_header), commands: HashMap::new() }
    }

    fn matches(&mut self, step: &Step) -> bool {
        step.keys().any(|key| key == self.key.as_bytes())
            || self.id.is_some_and(|id| step.trace().is_some_and(|trace| trace.trace_id == id.as_u128()))
            || step.command().is_some_and(|command| self.is_command(command))
    }

    fn is_command(&mut self, command: &pb::CommandCause) -> bool {
        if !self.commands.contains_key(&command.principal) {
            let first = id_of_key(&command.principal, self.service, self.key);
            let further = (1..MAX_COMMANDS).map(|number| derived_id(first, &number.to_string()));
            let ids = [first].into_iter().chain(further).chain(self.id.map(|id| Ticket(id.into_bytes())));
            self.commands.insert(command.principal.clone(), ids.collect());
        }
        self.commands[&command.principal].iter().any(|id| id.0 == command.id[..])
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
