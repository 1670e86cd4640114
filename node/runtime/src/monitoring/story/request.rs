//! Groups the steps of a story into *requests*, and judges each: its outcome, its duration, what it waits for, and which of its steps
//! are routine. A request is one or more commands with one idempotency key, or an input that no step of the story has caused.
use super::steps::{Answer, Pending, Step, Steps};
use corduroy_proto::runtime::{self as pb, answer, step::Cause};
use std::collections::HashMap;

/// Commands with the same idempotency key are one request if they begin within this many microseconds.
pub(super) const MAX_REQUEST: u64 = 60_000_000;

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Succeeded,
    /// A rule of the service has refused it.
    Refused,
    /// The service could not process it.
    Failed,
    Waiting,
    /// The steps that would tell cannot be seen.
    Unknown,
}

impl Outcome {
    /// The outcome of a command that has this answer.
    pub(crate) fn of(answer: &Answer) -> Self {
        match &answer.outcome {
            answer::Outcome::Reply(_) | answer::Outcome::LargeReply(_) => Outcome::Succeeded,
            answer::Outcome::Refusal(refusal) if refusal.name == "fault" => Outcome::Failed,
            answer::Outcome::Refusal(_) => Outcome::Refused,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Outcome::Succeeded => "succeeded",
            Outcome::Refused => "refused",
            Outcome::Failed => "failed",
            Outcome::Waiting => "waiting",
            Outcome::Unknown => "unknown",
        }
    }
}

/// How far the command of a client has come.
#[derive(Clone, Debug)]
pub(crate) enum Progress {
    Answered(Answer),
    /// The step has answered a command whose own step is deleted.
    AnswerOnly(Answer),
    /// Its partition has no answer up to this log time.
    Waiting {
        now: u64,
    },
    /// Its partition cannot be read or may have deleted the answer, or the step has no command.
    Unknown,
}

impl Progress {
    /// The progress of a command for which its partition has no answer.
    pub(super) fn without_answer(partition: &Steps<'_>, step: &Step) -> Self {
        if partition.is_complete_after(step) { Progress::Waiting { now: partition.now } } else { Progress::Unknown }
    }

    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Progress::Answered(answer) | Progress::AnswerOnly(answer) => Outcome::of(answer),
            Progress::Waiting { .. } => Outcome::Waiting,
            Progress::Unknown => Outcome::Unknown,
        }
    }

    /// The log time of the answer, or up to which the command has waited. `None`: its duration is not known.
    pub(crate) fn time(&self) -> Option<u64> {
        match self {
            Progress::Answered(Answer { time, .. }) | Progress::Waiting { now: time } => Some(*time),
            Progress::AnswerOnly(_) | Progress::Unknown => None,
        }
    }
}

/// Why the cause of a step is not in the story.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnseenCause {
    Deleted,
    /// The caller may not read its service.
    Hidden,
    /// Its partition does not answer.
    Unreadable,
    /// The story is cut, or the cause belongs to another one.
    NotShown,
}

/// A step at its place in a story.
pub(crate) struct StoryStep {
    pub(crate) step: Step,
    /// Number of steps above it.
    pub(crate) depth: usize,
    pub(crate) unseen_cause: Option<UnseenCause>,
    pub(crate) progress: Progress,
    pub(crate) pending: Vec<Pending>,
    /// See [`mark_routine`].
    pub(crate) is_routine: bool,
}

/// A request with its consequences.
pub(crate) struct Request {
    /// Each after its cause. Never empty.
    pub(crate) steps: Vec<StoryStep>,
    /// Index of the step that stands for the request: the command that decides its outcome, or else the answer to a deleted
    /// command, or else the first step.
    main: usize,
    pub(crate) outcome: Outcome,
}

impl Request {
    /// `is_complete`: the story has no gaps.
    fn new(mut steps: Vec<StoryStep>, is_complete: bool) -> Self {
        mark_routine(&mut steps);

        // The last command decides, unless an earlier one has not ended well: a handler may go on after a refusal, but not after these.
        let is_open = |at: &usize| !matches!(steps[*at].progress.outcome(), Outcome::Succeeded | Outcome::Refused);
        let commands =
            (0..steps.len()).filter(|at| steps[*at].depth == 0 && steps[*at].step.client_command().is_some());
        let answer = steps.iter().rposition(|found| matches!(found.progress, Progress::AnswerOnly(_)));
        match commands.max_by_key(|at| (is_open(at), *at)).or(answer) {
            Some(main) => Request { outcome: steps[main].progress.outcome(), main, steps },
            None => Request { outcome: outcome_without_command(&steps, is_complete), main: 0, steps },
        }
    }

    pub(crate) fn main(&self) -> &StoryStep {
        &self.steps[self.main]
    }

    /// Log time of its first step.
    pub(crate) fn began(&self) -> u64 {
        self.steps[0].step.time
    }

    /// Log time of its outcome, or up to which it has waited. `None`: its duration is not known.
    pub(crate) fn ended(&self) -> Option<u64> {
        if matches!(self.main().progress, Progress::AnswerOnly(_)) {
            return None;
        }

        let last_step = self.steps.iter().map(|found| found.step.time).max();
        let has_ended = matches!(self.outcome, Outcome::Succeeded | Outcome::Failed);
        self.main().progress.time().or(last_step.filter(|_| has_ended))
    }
}

/// The outcome of an input that nobody answers, such as a record of a topic or a schedule.
fn outcome_without_command(steps: &[StoryStep], is_complete: bool) -> Outcome {
    let pending = || steps.iter().flat_map(|found| &found.pending);
    let is_discarded = steps.iter().any(|found| matches!(found.step.content.cause, Some(Cause::Discard(_))));

    if is_discarded || pending().any(|pending| matches!(pending, Pending::Letter { .. })) {
        Outcome::Failed
    } else if pending().any(Pending::is_unfinished) {
        Outcome::Waiting
    } else if is_complete && steps[0].unseen_cause.is_none() {
        Outcome::Succeeded
    } else {
        Outcome::Unknown
    }
}

/// Marks the steps of services that only follow a request, as a read model does. Such a service causes no other step of the request. Its
/// routine steps turn an event into events and do nothing else, and there are at least two of them.
fn mark_routine(steps: &mut [StoryStep]) {
    let is_plain = |found: &StoryStep| {
        matches!(found.step.content.cause, Some(Cause::Source(_)))
            && found.depth > 0
            && found.unseen_cause.is_none()
            && found.step.content.answers.is_empty()
            && !found.step.has_side_effects()
            && !found.pending.iter().any(Pending::is_unfinished)
    };

    let mut plain_steps = HashMap::new();
    for found in steps.iter().filter(|found| is_plain(found)) {
        *plain_steps.entry(found.step.service.clone()).or_insert(0) += 1;
    }
    for pair in steps.windows(2).filter(|pair| pair[1].depth > pair[0].depth) {
        plain_steps.remove(&pair[0].step.service);
    }

    for found in steps {
        found.is_routine = is_plain(found) && plain_steps.get(&found.step.service).is_some_and(|count| *count > 1);
    }
}

/// Whether two steps are commands of one request. `first` is the earlier one.
pub(super) fn is_same_request(first: &Step, second: &Step) -> bool {
    let is_same = |one: &pb::CommandCause, other: &pb::CommandCause| {
        one.request != 0 && (one.request, &one.principal, one.user) == (other.request, &other.principal, other.user)
    };
    second.time.saturating_sub(first.time) <= MAX_REQUEST
        && first.client_command().zip(second.client_command()).is_some_and(|(one, other)| is_same(one, other))
}

/// Whether a command has succeeded at once and changed nothing. If its request goes on, it has only prepared the next command.
pub(super) fn is_preparation(step: &Step) -> bool {
    let answer = step.client_command().and_then(|command| step.answer_to(command));
    step.changes_nothing() && answer.is_some_and(|answer| Outcome::of(&answer) == Outcome::Succeeded)
}

/// Groups trees of steps, which are in the order of their times. `is_complete`: the story has no gaps.
pub(super) fn into_requests(steps: Vec<StoryStep>, is_complete: bool) -> Vec<Request> {
    let mut groups: Vec<Vec<StoryStep>> = Vec::new();
    let mut current = 0;
    for found in steps {
        if found.depth == 0 {
            let earlier = groups.iter().rposition(|group| is_same_request(&group[0].step, &found.step));
            current = earlier.unwrap_or(groups.len());
            groups.extend(earlier.is_none().then(Vec::new));
        }
        groups[current].push(found);
    }
    groups.into_iter().map(|steps| Request::new(steps, is_complete)).collect()
}
