//! Finds the steps of a key, with their causes and consequences.
//!
//! Only the initial search scans the whole log. Two later scans start at the time of the story: one for steps that a service has linked
//! to an event itself (`Decide::follows_from`), and one for the steps behind a gap. An answer that is cut off from its command costs one
//! more scan of its partition.
use super::{
    Gap, open_all,
    request::{MAX_REQUEST, Progress, Request, StoryStep, UnseenCause, into_requests, is_preparation, is_same_request},
    steps::{Answer, Link, Pending, Step, Steps},
};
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
/// Timers and dead letters of one step that are looked up to see whether they are pending, at most.
const MAX_PENDING: usize = 20;
/// How far the log time of a partition may be behind that of an event which its steps name, in microseconds.
const MAX_SKEW: u64 = 60_000_000;

/// What to look for.
pub(crate) struct Question {
    /// The key of an aggregate, an idempotency key, the id of a command, or a trace id.
    pub(crate) key: String,
    /// The only service in which the key is searched.
    pub(crate) service: Option<String>,
    /// Log time from which on the key is searched, in microseconds.
    pub(crate) since: u64,
    /// The services whose steps may be shown.
    pub(crate) services: Vec<String>,
    /// All other services.
    pub(crate) hidden: Vec<String>,
    pub(crate) consistency: Consistency,
}

/// The requests that concern a key.
pub(crate) struct Story {
    /// Oldest first.
    pub(crate) requests: Vec<Request>,
    pub(crate) gaps: Vec<Gap>,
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
struct Found {
    step: Step,
    /// The step that has caused this one. If there is an `unseen_cause`, it is the last step of the request before that.
    cause: Option<StepId>,
    unseen_cause: Option<UnseenCause>,
    /// Of a client's command, or of a deleted one that the step has answered.
    progress: Progress,
    /// The step that has answered that command.
    answerer: Option<Step>,
    pending: Vec<Pending>,
}

impl Found {
    fn new(step: Step) -> Self {
        Found {
            step,
            cause: None,
            unseen_cause: None,
            progress: Progress::Unknown,
            answerer: None,
            pending: Vec::new(),
        }
    }
}

/// The result of looking for the cause of a step.
enum Lookup {
    Step {
        partition: usize,
        step: Box<Step>,
    },
    Unseen(UnseenCause),
    /// No step has caused it, but a client, a schedule, or a record of a plain topic.
    Outside,
}

/// A step of the aggregate that a command of the story has changed, before any other command has changed it.
struct LaterStep {
    command: StepId,
    step: Step,
}

/// An answer that a step of the story has given to the command of an earlier step.
struct LateAnswer {
    step: StepId,
    answer: Answer,
}

impl LateAnswer {
    fn is_to(&self, step: &Step) -> bool {
        step.client_command().is_some_and(|command| command.id == self.answer.id)
    }
}

struct Search<'a> {
    services: &'a Services,
    question: &'a Question,
    partitions: Vec<Steps<'a>>,
    found: BTreeMap<StepId, Found>,
    /// The steps whose consequences are searched, too.
    followed: BTreeSet<StepId>,
    /// The partitions in which the search has seen that no step names an event.
    names_no_events: BTreeSet<usize>,
    /// The partitions that may have deleted steps of the story.
    deleted: BTreeSet<usize>,
    is_cut: bool,
    gaps: Vec<Gap>,
}

/// Finds the story of a key.
pub(crate) async fn find(services: &Services, question: &Question) -> Story {
    let mut gaps = Vec::new();
    let partitions = open_all(services, &question.services, question.consistency, &mut gaps).await;
    gaps.extend((!question.hidden.is_empty()).then_some(Gap::Hidden { services: question.hidden.len() }));
    let mut search = Search {
        services,
        question,
        partitions,
        found: BTreeMap::new(),
        followed: BTreeSet::new(),
        names_no_events: BTreeSet::new(),
        deleted: BTreeSet::new(),
        is_cut: false,
        gaps,
    };

    let matches = search.find_matches().await;
    // The latest first, in case that not all fit.
    for id in matches.iter().rev() {
        search.follow_backward(*id).await;
    }
    search.follow_forward(matches).await;

    search.find_commands().await;
    search.add_preparations().await;
    search.find_answers().await;
    search.add_steps_behind_gaps().await;
    search.add_answerers().await;
    search.add_steps_that_name().await;

    search.find_pending().await;
    search.add_last_gaps().await;
    search.into_story()
}

impl Search<'_> {
    /// The value, or else `None` and a gap in the story.
    fn or_gap<T>(&mut self, partition: usize, result: Result<T, LogError>) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };

        let name = self.partitions[partition].name();
        if !self.gaps.iter().any(|gap| matches!(gap, Gap::Unreadable { partition, .. } if *partition == name)) {
            self.gaps.push(Gap::unreadable(name, &error));
        }
        None
    }

    /// Adds a step, unless it was found before.
    fn add(&mut self, partition: usize, step: Step) -> StepId {
        let id = StepId::of(partition, &step);
        self.found.entry(id).or_insert(Found::new(step));
        id
    }

    fn get_mut(&mut self, id: StepId) -> &mut Found {
        self.found.get_mut(&id).expect("the step was added")
    }

    fn has_room(&mut self) -> bool {
        self.is_cut |= self.found.len() >= MAX_STEPS;
        !self.is_cut
    }

    /// The steps whose input is the command of a client.
    fn commands(&self) -> Vec<StepId> {
        self.found.iter().filter(|(_, found)| found.step.client_command().is_some()).map(|(id, _)| *id).collect()
    }

    fn root_of(&self, mut id: StepId) -> StepId {
        while let Some(cause) = self.found[&id].cause {
            id = cause;
        }
        id
    }

    /// The latest steps with the key, oldest first.
    async fn find_matches(&mut self) -> Vec<StepId> {
        let question = self.question;
        let mut latest = BTreeMap::new();
        let mut count = 0;
        let mut shortened = Vec::new();
        let mut answerer = None;
        for partition in 0..self.partitions.len() {
            let steps = &mut self.partitions[partition];
            if question.service.as_ref().is_some_and(|service| service != steps.service) {
                continue;
            }

            let mut matcher = Matcher::new(&question.key, steps.service);
            let mut names_events = false;
            let mut has_aggregate = false;
            let mut take = |step: Step| {
                names_events |= step.content.follows_from.is_some();
                if matcher.matches(&step) {
                    count += 1;
                    has_aggregate |= matcher.has_key(&step);
                    latest.insert((step.time, StepId::of(partition, &step)), step);
                    if latest.len() > MAX_MATCHES {
                        latest.pop_first();
                    }
                } else if matcher.is_answered_by(&step) {
                    answerer = Some((StepId::of(partition, &step), step));
                }
            };

            let result = steps.all_since(question.since, &mut take).await;
            self.or_gap(partition, result);
            if !names_events {
                self.names_no_events.insert(partition);
            }
            if self.has_deleted_since(partition, question.since).await {
                shortened.push(partition);
                // The aggregate may be older than the steps that are kept.
                self.deleted.extend(has_aggregate.then_some(partition));
            }
        }

        if count == 0 {
            // The answer to a command outlives the step of the command.
            if let Some((id, step)) = answerer {
                return vec![self.add(id.partition, step)];
            }
            self.deleted.extend(shortened);
        }
        let earlier = count - latest.len() as u64;
        self.gaps.extend((earlier > 0).then_some(Gap::Earlier { steps: earlier }));
        latest.into_iter().map(|((_, id), step)| self.add(id.partition, step)).collect()
    }

    async fn has_deleted_since(&mut self, partition: usize, time: u64) -> bool {
        let result = self.partitions[partition].losses().await;
        self.or_gap(partition, result).is_some_and(|losses| losses.iter().any(|gap| gap.end() > Some(time)))
    }

    /// Looks for the step that has caused a step of a partition.
    async fn cause_of(&mut self, partition: usize, step: &Step) -> Lookup {
        let (partition, result) = match (step.source(), step.consumes()) {
            (Some(source), _) => {
                let is_source =
                    |steps: &Steps<'_>| (steps.service, steps.partition) == (&source.topic, source.partition);
                match self.partitions.iter().position(is_source) {
                    Some(at) => (at, self.partitions[at].emitter_of(source.offset, source.time).await),
                    None if self.question.hidden.contains(&source.topic) => return Lookup::Unseen(UnseenCause::Hidden),
                    None if self.question.services.contains(&source.topic) => {
                        return Lookup::Unseen(UnseenCause::Unreadable);
                    }
                    None => return Lookup::Outside,
                }
            }
            (_, Some(link)) => (partition, self.partitions[partition].producer_of(link).await),
            _ => return Lookup::Outside,
        };

        match self.or_gap(partition, result) {
            Some(Some(step)) => Lookup::Step { partition, step: Box::new(step) },
            Some(None) if self.partitions[partition].has_deleted() => {
                self.deleted.insert(partition);
                Lookup::Unseen(UnseenCause::Deleted)
            }
            Some(None) => Lookup::Unseen(UnseenCause::NotShown),
            None => Lookup::Unseen(UnseenCause::Unreadable),
        }
    }

    async fn follow_backward(&mut self, mut id: StepId) {
        loop {
            let step = self.found[&id].step.clone();
            let unseen = match self.cause_of(id.partition, &step).await {
                Lookup::Outside => return,
                Lookup::Unseen(unseen) => unseen,
                Lookup::Step { partition, step } => {
                    let is_new = !self.found.contains_key(&StepId::of(partition, &step));
                    if is_new && !self.has_room() {
                        UnseenCause::NotShown
                    } else {
                        let parent = self.add(partition, *step);
                        self.get_mut(id).cause.get_or_insert(parent);
                        if !is_new {
                            return;
                        }
                        id = parent;
                        continue;
                    }
                }
            };
            self.get_mut(id).unseen_cause = Some(unseen);
            return;
        }
    }

    /// Adds all steps that these steps have led to.
    async fn follow_forward(&mut self, mut open: Vec<StepId>) {
        open.retain(|id| self.followed.insert(*id));
        while let Some(id) = open.pop().filter(|_| self.has_room()) {
            let step = self.found[&id].step.clone();
            if step.has_side_effects() && !self.partitions[id.partition].is_complete_after(&step) {
                self.deleted.insert(id.partition);
            }

            let result = self.partitions[id.partition].consumers_of(&step).await;
            let consumers = self.or_gap(id.partition, result).unwrap_or_default();
            let mut effects = Vec::from_iter(consumers.into_iter().map(|effect| (id.partition, effect)));
            for partition in 0..self.partitions.len() {
                let result = self.partitions[partition].readers_of(&step).await;
                let readers = self.or_gap(partition, result).unwrap_or_default();
                self.deleted.extend(readers.are_deleted.then_some(partition));
                effects.extend(readers.steps.into_iter().map(|effect| (partition, effect)));
            }

            for (partition, effect) in effects {
                let child = self.add(partition, effect);
                // Overwrite a cause that the backward search has found. A dead letter that fails again keeps its id, so only the
                // forward search can tell its attempts apart.
                let found = self.get_mut(child);
                found.cause = Some(id);
                found.unseen_cause = None;
                if self.followed.insert(child) {
                    open.push(child);
                }
            }
        }
    }

    /// Finds the commands of answers from which no chain of steps leads back to a client. If a command is deleted, its answer stands for it.
    async fn find_commands(&mut self) {
        for partition in 0..self.partitions.len() {
            let answers = self.answers_without_commands(partition);
            let Some(last) = answers.last().map(|late| self.found[&late.step].step.clone()) else { continue };

            let is_answered = |step: &Step| answers.iter().any(|late| late.is_to(step));
            let result = self.partitions[partition].commands_before(&last, 0, &is_answered).await;
            let Some(commands) = self.or_gap(partition, result) else { continue };

            for late in answers {
                if let Some(command) = commands.iter().rfind(|command| late.is_to(command)) {
                    let id = self.add(partition, command.clone());
                    self.follow_forward(vec![id]).await;
                } else if self.partitions[partition].has_deleted() {
                    self.deleted.insert(partition);
                    self.get_mut(late.step).progress = Progress::AnswerOnly(late.answer);
                }
            }
        }
    }

    /// The answers of a partition whose commands are not in the story, and may be behind deleted steps. Oldest first.
    fn answers_without_commands(&self, partition: usize) -> Vec<LateAnswer> {
        let commands = self.commands();
        let mut answers = Vec::new();
        for (id, found) in self.found.iter().filter(|(id, _)| id.partition == partition) {
            let root = &self.found[&self.root_of(*id)];
            let is_behind_gap =
                root.unseen_cause == Some(UnseenCause::Deleted) || self.partitions[partition].has_deleted();
            if is_behind_gap && root.step.client_command().is_none() {
                answers.extend(found.step.late_answers().map(|answer| LateAnswer { step: *id, answer }));
            }
        }

        answers.retain(|late| !commands.iter().any(|command| late.is_to(&self.found[command].step)));
        answers
    }

    /// Adds the commands that have prepared the latest one, so that its request has the same start with any key that finds it.
    async fn add_preparations(&mut self) {
        let Some(id) = self.commands().into_iter().max_by_key(|id| self.found[id].step.time) else { return };
        let step = self.found[&id].step.clone();
        let since = step.time.saturating_sub(MAX_REQUEST).max(self.question.since);

        let is_of_request = |earlier: &Step| is_same_request(earlier, &step);
        let result = self.partitions[id.partition].commands_before(&step, since, &is_of_request).await;
        let earlier = self.or_gap(id.partition, result).unwrap_or_default();
        for preparation in earlier.into_iter().rev().take_while(is_preparation).take(MAX_MATCHES) {
            self.add(id.partition, preparation);
        }
    }

    /// Finds the answer to each command, also if the story is cut.
    async fn find_answers(&mut self) {
        for id in self.commands() {
            let steps = &self.partitions[id.partition];
            let unanswered = Progress::without_answer(steps, &self.found[&id].step);
            let result = steps.answerer_of(&self.found[&id].step).await;
            let Some(answerer) = self.or_gap(id.partition, result) else { continue };
            if answerer.is_none() && matches!(unanswered, Progress::Unknown) {
                self.deleted.insert(id.partition);
            }

            let found = self.get_mut(id);
            let answer = answerer.as_ref().and_then(|step| step.answer_to(found.step.client_command()?));
            found.progress = answer.map_or(unanswered, Progress::Answered);
            found.answerer = answerer;
        }
    }

    /// Continues after steps that cannot be seen: adds the later steps of each command's aggregate whose causes cannot be seen either.
    /// Those up to the answer are taken as steps of that command. Later ones may be of any request, so they stand alone.
    async fn add_steps_behind_gaps(&mut self) {
        if self.gaps.is_empty() && self.deleted.is_empty() {
            return;
        }

        for partition in 0..self.partitions.len() {
            // For each command, the last step of its aggregate that belongs to it.
            let mut last = BTreeMap::new();
            for LaterStep { command, step } in self.later_steps(partition).await {
                let id = StepId::of(partition, &step);
                if !self.found.contains_key(&id) {
                    let Lookup::Unseen(unseen) = self.cause_of(partition, &step).await else { continue };
                    if !self.has_room() {
                        return;
                    }
                    self.found.insert(id, Found { unseen_cause: Some(unseen), ..Found::new(step) });
                    self.follow_forward(vec![id]).await;
                }

                let answerer = self.found[&command].answerer.as_ref();
                if answerer.is_none_or(|answerer| id <= StepId::of(partition, answerer)) {
                    self.adopt(id, last.get(&command).copied().unwrap_or(command));
                }
                if self.root_of(id) == command {
                    last.insert(command, id);
                }
            }
        }
    }

    /// Puts a step below an earlier one of its partition, if its own cause cannot be seen.
    fn adopt(&mut self, id: StepId, parent: StepId) {
        let found = self.get_mut(id);
        if found.unseen_cause.is_some() && parent < id {
            found.cause.get_or_insert(parent);
        }
    }

    async fn later_steps(&mut self, partition: usize) -> Vec<LaterStep> {
        let mut commands = self.commands();
        commands.retain(|id| id.partition == partition && self.followed.contains(id));
        let Some(began) = commands.first().map(|id| self.found[id].step.time) else { return Vec::new() };

        let mut later = Vec::new();
        let mut command_of_key: HashMap<Vec<u8>, StepId> = HashMap::new();
        let mut take = |step: Step| {
            let id = StepId::of(partition, &step);
            match step.client_command() {
                Some(_) if step.events.is_empty() => {}
                Some(command) if commands.contains(&id) => _ = command_of_key.insert(command.key.clone().into(), id),
                Some(command) => _ = command_of_key.remove(command.key.as_bytes()),
                None if later.len() < MAX_STEPS => {
                    let command = step.keys().find_map(|key| command_of_key.get(key).copied());
                    later.extend(command.map(|command| LaterStep { command, step }));
                }
                None => {}
            }
        };
        let result = self.partitions[partition].all_since(began, &mut take).await;
        self.or_gap(partition, result);
        later
    }

    /// Adds the steps that have answered a command, and to which no chain of steps has led.
    async fn add_answerers(&mut self) {
        for command in self.commands() {
            let answerer = self.get_mut(command).answerer.take();
            let Some(step) = answerer.filter(|_| self.followed.contains(&command)) else { continue };

            let id = StepId::of(command.partition, &step);
            if !self.found.contains_key(&id) {
                let unseen = match self.cause_of(id.partition, &step).await {
                    Lookup::Unseen(unseen) => Some(unseen),
                    Lookup::Step { .. } => Some(UnseenCause::NotShown),
                    Lookup::Outside => None,
                };
                self.found.insert(id, Found { cause: Some(command), unseen_cause: unseen, ..Found::new(step) });
                self.follow_forward(vec![id]).await;
            }
            self.adopt(id, command);
        }
    }

    /// Adds the steps whose `follows_from` is an event of these steps. Their consequences are not followed: each is either about
    /// another event, or has its own `follows_from`.
    async fn add_steps_that_name(&mut self) {
        let mut emitters = HashMap::new();
        for (id, step) in self.followed.iter().map(|id| (*id, &self.found[id].step)) {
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
                    self.found
                        .entry(StepId::of(partition, &step))
                        .or_insert(Found { cause: Some(cause), ..Found::new(step) });
                }
            }
        }
    }

    /// Finds what each step has begun, and what has not happened yet.
    async fn find_pending(&mut self) {
        let mut consumed = BTreeMap::<StepId, Vec<Link>>::new();
        for found in self.found.values() {
            if let (Some(cause), Some(link)) = (found.cause, found.step.consumes()) {
                consumed.entry(cause).or_default().push(link);
            }
        }

        for id in Vec::from_iter(self.found.keys().copied()) {
            let step = &self.found[&id].step;
            let is_open = |link: &Link| consumed.get(&id).is_none_or(|links| !links.contains(link));
            let open = Vec::from_iter(step.produces().filter(is_open).take(MAX_PENDING));

            let mut pending = Vec::new();
            for reader in self.partitions.iter().filter(|reader| reader.is_behind(step)) {
                let is_paused = self.services.log().is_ok_and(|log| log.is_paused(reader.service));
                pending.push(Pending::Reader { service: reader.service.to_owned(), is_paused });
            }
            pending.dedup();

            for link in open {
                if matches!(link, Link::Parked(_)) {
                    let is_searched =
                        self.followed.contains(&id) && !self.is_cut && !self.deleted.contains(&id.partition);
                    pending.extend(is_searched.then_some(Pending::Parked));
                } else {
                    let result = self.partitions[id.partition].pending(link).await;
                    pending.extend(self.or_gap(id.partition, result).flatten());
                }
            }
            self.get_mut(id).pending = pending;
        }
    }

    async fn add_last_gaps(&mut self) {
        for partition in std::mem::take(&mut self.deleted) {
            let result = self.partitions[partition].losses().await;
            let losses = self.or_gap(partition, result).unwrap_or_default();
            self.gaps.extend(losses);
        }
        self.gaps.extend(self.is_cut.then_some(Gap::Cut { steps: self.found.len() }));
    }

    /// Puts each step after its cause, and those with the same cause in the order of their times.
    fn into_story(mut self) -> Story {
        let mut children = BTreeMap::<Option<StepId>, Vec<(u64, StepId)>>::new();
        for (id, Found { step, cause, .. }) in &self.found {
            children.entry(*cause).or_default().push((step.time, *id));
        }

        let mut children_of = |id, depth: usize| {
            let mut ids = children.remove(&id).unwrap_or_default();
            ids.sort_unstable();
            ids.into_iter().rev().map(move |(_, id)| (depth, id))
        };

        let mut steps = Vec::new();
        let mut stack: Vec<(usize, StepId)> = children_of(None, 0).collect();
        while let Some((depth, id)) = stack.pop() {
            let Some(Found { step, unseen_cause, progress, pending, .. }) = self.found.remove(&id) else { continue };
            steps.push(StoryStep { step, depth, unseen_cause, progress, pending, is_routine: false });
            stack.extend(children_of(Some(id), depth + 1));
        }
        Story { requests: into_requests(steps, self.gaps.is_empty()), gaps: self.gaps }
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

    fn has_key(&self, step: &Step) -> bool {
        step.keys().any(|key| key == self.key.as_bytes())
    }

    fn is_answered_by(&self, step: &Step) -> bool {
        self.id.is_some_and(|id| step.content.answers.iter().any(|answer| *id.as_bytes() == answer.id[..]))
    }

    fn matches(&mut self, step: &Step) -> bool {
        self.has_key(step)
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
