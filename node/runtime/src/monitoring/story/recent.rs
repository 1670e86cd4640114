//! Lists the latest commands of clients with their outcomes. There is no index: each partition is read backward from its end, up to a
//! limit of bytes. An answer is never before its command, so it has been seen when the command is reached.
use super::{
    Gap, open_all,
    request::{Outcome, Progress, is_preparation, is_same_request},
    steps::{Answer, Step, Steps},
};
use crate::engine::calls::Services;
use bytes::Bytes;
use corduroy_log::{Consistency, LogError};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

/// Entries of the first window of a partition. It is read even if it is large, so that each partition shows something.
const FIRST_WINDOW: u64 = 4;
/// Windows double up to this many entries.
const MAX_WINDOW: u64 = 1024;

/// Which commands to list.
pub(crate) struct Filter {
    pub(crate) services: Vec<String>,
    /// Empty: all.
    pub(crate) outcomes: Vec<Outcome>,
    /// Log time, in microseconds.
    pub(crate) since: u64,
    pub(crate) limit: usize,
    /// Bytes of log to search. Each partition has an equal share.
    pub(crate) max_bytes: usize,
    pub(crate) consistency: Consistency,
}

/// The command of a client, or the step that has answered a deleted one.
pub(crate) struct Listed {
    pub(crate) step: Step,
    /// Log time of the step, or of the first command that has prepared it.
    pub(crate) began: u64,
    pub(crate) progress: Progress,
}

/// The latest commands.
pub(crate) struct Listing {
    /// Newest first.
    pub(crate) commands: Vec<Listed>,
    /// The log time back to which all readable partitions were searched. 0: to their beginning.
    pub(crate) complete_since: u64,
    /// Number of partitions that were searched.
    pub(crate) searched: usize,
    pub(crate) gaps: Vec<Gap>,
}

/// Lists the latest commands that match a filter.
pub(crate) async fn list(services: &Services, filter: &Filter) -> Listing {
    let mut gaps = Vec::new();
    let partitions = open_all(services, &filter.services, filter.consistency, &mut gaps).await;
    let share = filter.max_bytes / partitions.len().max(1);

    let mut commands = Vec::new();
    let mut searched = 0;
    for mut steps in partitions {
        let mut collector = Collector { filter, answers: BTreeMap::new(), later: HashMap::new(), found: Vec::new() };
        let end = collector.read(&mut steps, share).await;
        searched += usize::from(end.is_ok());
        gaps.extend(end.unwrap_or_else(|error| vec![Gap::unreadable(steps.name(), &error)]));

        commands.append(&mut collector.found);
        commands.sort_by_key(|listed| Reverse(listed.began));
        commands.truncate(filter.limit);
    }

    // What is older than a full list would not be in it anyway.
    let oldest = commands.last().filter(|_| commands.len() == filter.limit);
    let wanted_since = oldest.map_or(filter.since, |listed| listed.began);
    gaps.retain(|gap| gap.end().is_none_or(|before| before > wanted_since));

    // The search goes on through a compacted log, which has all steps with events.
    let limits = gaps.iter().filter(|gap| !matches!(gap, Gap::Compacted { .. }));
    let complete_since = limits.filter_map(Gap::end).fold(wanted_since, u64::max);
    Listing { commands, complete_since, searched, gaps }
}

/// Collects the commands of one partition from its steps, newest first.
struct Collector<'a> {
    filter: &'a Filter,
    /// The last answers to commands that are not reached yet, by their ids.
    answers: BTreeMap<Bytes, OpenAnswer>,
    /// The command that was seen last of each request, by the hash of its idempotency key.
    later: HashMap<u64, LaterCommand>,
    found: Vec<Listed>,
}

/// An answer whose command is not reached yet.
struct OpenAnswer {
    step: Step,
    answer: Answer,
}

/// A command that earlier ones may have prepared.
struct LaterCommand {
    step: Step,
    /// Index into [`Collector::found`]. `None`: it is not listed.
    row: Option<usize>,
}

impl Collector<'_> {
    /// Reads until the filter is satisfied. Returns the gaps, also those before the commands that were asked for.
    async fn read(&mut self, steps: &mut Steps<'_>, mut bytes_left: usize) -> Result<Vec<Gap>, LogError> {
        let mut end = steps.indexes.end;
        let mut entries = FIRST_WINDOW;
        let mut reached = steps.now;
        let mut is_satisfied = false;
        let mut unsearched = None;
        while end > steps.indexes.start {
            let start = end.saturating_sub(entries).max(steps.indexes.start);
            let max_bytes = if entries == FIRST_WINDOW { usize::MAX } else { bytes_left };
            let Some(window) = steps.window(start..end, max_bytes).await? else {
                unsearched = Some(Gap::Unsearched { partition: steps.name(), before: reached });
                break;
            };

            window.steps.into_iter().rev().for_each(|step| self.take(steps, step));
            reached = window.began.unwrap_or(reached);
            end = start;
            if is_satisfied {
                break;
            }
            // One more window follows, for the commands that have prepared the oldest ones.
            is_satisfied = self.found.len() == self.filter.limit || reached < self.filter.since;

            bytes_left = bytes_left.saturating_sub(window.bytes);
            entries = (entries * 2).min(MAX_WINDOW);
        }

        let mut gaps = steps.losses().await?;
        let is_deleted = |gap: &Gap| matches!(gap, Gap::Deleted { before, .. } if reached < *before);
        let has_read_all = end == steps.indexes.start || gaps.iter().any(is_deleted);
        if !has_read_all {
            gaps.extend(unsearched);
        } else if steps.has_deleted() {
            self.take_open_answers();
        }
        Ok(gaps)
    }

    /// Lists the answers whose commands are deleted.
    fn take_open_answers(&mut self) {
        for OpenAnswer { step, answer } in std::mem::take(&mut self.answers).into_values() {
            if self.is_wanted(&step, Outcome::of(&answer)) {
                self.found.push(Listed { began: step.time, step, progress: Progress::AnswerOnly(answer) });
            }
        }
    }

    fn take(&mut self, partition: &Steps<'_>, step: Step) {
        for answer in step.late_answers() {
            self.answers.entry(answer.id.clone()).or_insert_with(|| OpenAnswer { step: step.clone(), answer });
        }

        let Some(command) = step.client_command() else { return };
        let answer = self.answers.remove(&command.id).map(|open| open.answer).or_else(|| step.answer_to(command));
        let progress = answer.map_or_else(|| Progress::without_answer(partition, &step), Progress::Answered);
        let outcome = progress.outcome();

        // A command that has only prepared the next one of its request would look like a request that has succeeded.
        let next = self.later.get(&command.request).filter(|next| is_same_request(&step, &next.step));
        if let Some(next) = next.filter(|_| is_preparation(&step)) {
            if let Some(row) = next.row {
                self.found[row].began = step.time;
            }
            return;
        }

        let is_listed = self.is_wanted(&step, outcome) && self.found.len() < self.filter.limit;
        let row = is_listed.then_some(self.found.len());
        self.later.insert(command.request, LaterCommand { step: step.clone(), row });
        if is_listed {
            self.found.push(Listed { began: step.time, step, progress });
        }
    }

    fn is_wanted(&self, step: &Step, outcome: Outcome) -> bool {
        step.time >= self.filter.since && (self.filter.outcomes.is_empty() || self.filter.outcomes.contains(&outcome))
    }
}
