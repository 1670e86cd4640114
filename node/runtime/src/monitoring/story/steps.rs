//! Reads the *steps* of one partition of a service (a step is one input with its results), and finds the causes and consequences of
//! a step. There is no index: log time and the ids of timers and dead letters only rise, so a binary search finds the batch.
use super::Gap;
use crate::{engine::calls::Services, service::decode_error, telemetry::trace::TraceContext};
use bytes::Bytes;
use corduroy_log::{Consistency, LogError, Offset, PartitionId, Record, Term, batch::Batch};
use corduroy_proto::runtime::{self as pb, query_call::What, step::Cause};
use prost::Message as _;
use std::{collections::HashMap, ops::Range, sync::Arc};

/// Size of the first page of a scan. Most scans end soon, so pages begin small and double.
const FIRST_PAGE: u32 = 2 << 10;
const MAX_PAGE: u32 = 1 << 20;
/// Each partition has its own log time, so a step may have an earlier time than the event that caused it. The search for it begins
/// this many microseconds before the event, and goes further back if needed.
const FIRST_SKEW: u64 = 1000;

/// One input of a service, and its results.
#[derive(Clone)]
pub(crate) struct Step {
    pub(crate) service: Arc<str>,
    pub(crate) partition: u32,
    /// Raft index of its batch, and its number in it.
    pub(super) index: u64,
    pub(super) number: u32,
    pub(crate) time: u64,
    pub(crate) term: Term,
    /// The stored step, with the ids of its timers and dead letters filled in.
    pub(crate) content: pb::Step,
    pub(crate) events: Vec<Record>,
}

/// What a step leaves in its partition for a later one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    Timer(u64),
    Letter(u64),
    Parked(pb::StepRef),
}

/// The answer to a command.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    /// The id of the command.
    pub(crate) id: Bytes,
    /// Log time of the step that has given it.
    pub(crate) time: u64,
    pub(crate) outcome: pb::answer::Outcome,
}

/// What a step has begun, and what has not happened yet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Pending {
    /// A timer, a retry, or the next attempt of an effect.
    Timer(Box<pb::Timer>),
    Letter {
        id: u64,
        reason: String,
    },
    /// The input of the step waits behind earlier ones.
    Parked,
    /// A service has not read the events of the step.
    Reader {
        service: String,
        is_paused: bool,
    },
}

impl Pending {
    /// Whether this is unfinished work. A timer for later is not, nor is a reader that runs.
    pub(crate) fn is_unfinished(&self) -> bool {
        match self {
            Pending::Timer(timer) => timer.name.is_empty(),
            Pending::Letter { .. } | Pending::Parked => true,
            Pending::Reader { is_paused, .. } => *is_paused,
        }
    }
}

impl Step {
    /// The command that this step has executed.
    pub(crate) fn command(&self) -> Option<&pb::CommandCause> {
        crate::engine::replica::command_of(&self.content)
    }

    /// The command of a client, if that is the input of this step.
    pub(crate) fn client_command(&self) -> Option<&pb::CommandCause> {
        if let Some(Cause::Command(command)) = &self.content.cause { Some(command) } else { None }
    }

    /// The answer that this step gives to a command.
    pub(super) fn answer_to(&self, command: &pb::CommandCause) -> Option<Answer> {
        self.answers().find(|answer| answer.id == command.id)
    }

    /// The answers that this step gives, to its own command and to those of earlier steps.
    pub(super) fn answers(&self) -> impl Iterator<Item = Answer> {
        let stored = self.content.answers.iter();
        stored.filter_map(|answer| {
            Some(Answer { id: answer.id.clone(), time: self.time, outcome: answer.outcome.clone()? })
        })
    }

    /// The answers that this step gives to the commands of earlier steps.
    pub(super) fn late_answers(&self) -> impl Iterator<Item = Answer> {
        self.answers().filter(|answer| self.command().is_none_or(|own| own.id != answer.id))
    }

    /// Whether this step has results other than events and answers.
    pub(super) fn has_side_effects(&self) -> bool {
        self.produces().next().is_some() || !self.content.cancelled.is_empty()
    }

    /// Whether this step has left the state of its partition as it was.
    pub(crate) fn changes_nothing(&self) -> bool {
        self.events.is_empty() && !self.has_side_effects()
    }

    pub(crate) fn letters(&self) -> impl Iterator<Item = &pb::DeadLetter> {
        self.content.dead_letter.as_deref().into_iter().chain(&self.content.dead_letters)
    }

    fn stored_inputs(&self) -> impl Iterator<Item = &pb::Input> {
        self.letters().filter_map(|letter| letter.input.as_ref()).chain(self.content.parks.as_deref())
    }

    /// The keys of the aggregates that this step concerns, as far as the log has them.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let parked =
            self.content.cause.iter().filter_map(|cause| if let Cause::Parked(key) = cause { Some(key) } else { None });
        let of_input = self.command().map(|command| &command.key).into_iter().chain(parked).map(String::as_bytes);
        let stored =
            self.stored_inputs().map(|input| &input.key).chain(self.content.timers.iter().map(|timer| &timer.key));
        let of_events = self.events.iter().filter_map(|event| event.key.as_deref());
        of_input.chain(of_events).chain(stored.map(String::as_bytes)).filter(|key| !key.is_empty())
    }

    pub(crate) fn trace(&self) -> Option<TraceContext> {
        let stored = self.command().map(|command| &command.trace).into_iter();
        let mut stored = stored
            .chain(self.stored_inputs().map(|input| &input.trace))
            .chain(self.content.timers.iter().map(|timer| &timer.trace));
        stored
            .find_map(|stored| TraceContext::from_stored(stored))
            .or_else(|| TraceContext::of_record(&self.events.first()?.headers))
    }

    /// The event that has caused this step.
    pub(super) fn source(&self) -> Option<&pb::SourceCause> {
        match &self.content.cause {
            Some(Cause::Source(source)) if !source.is_state => Some(source),
            _ => self.content.follows_from.as_ref(),
        }
    }

    pub(super) fn consumes(&self) -> Option<Link> {
        match self.content.cause.as_ref()? {
            Cause::Timer(id) | Cause::Effect(id) => Some(Link::Timer(*id)),
            Cause::Cancel(cancel) => Some(Link::Timer(cancel.timer)),
            Cause::Redrive(pb::Redrive { letter, .. }) | Cause::Discard(pb::Discard { letter, .. }) => {
                Some(Link::Letter(*letter))
            }
            Cause::Parked(_) => self.content.parked_by.map(Link::Parked),
            Cause::Command(_) | Cause::Source(_) | Cause::Skip(_) | Cause::Schedule(_) => None,
        }
    }

    pub(super) fn produces(&self) -> impl Iterator<Item = Link> {
        let timers = self.content.timers.iter().map(|timer| Link::Timer(timer.id));
        let parked = self.content.parks.iter().filter_map(|input| input.parked_by.map(Link::Parked));
        timers.chain(self.letters().map(|letter| Link::Letter(letter.id))).chain(parked)
    }

    fn offsets(&self) -> Range<Offset> {
        self.events.first().map_or(0..0, |first| first.offset..first.offset + self.events.len() as u64)
    }
}

/// A command batch, decoded.
struct StepBatch {
    header: Header,
    sources: Vec<(PartitionId, Range<Offset>)>,
    steps: Vec<Step>,
    /// Instead of `steps`, if a retention has deleted the batch, and it is still on disk. They are never shown.
    deleted: Vec<Step>,
    bytes: usize,
}

/// The steps of a partition that the events of a step have caused.
#[derive(Default)]
pub(super) struct Readers {
    pub(super) steps: Vec<Step>,
    /// There may have been others, which are deleted.
    pub(super) are_deleted: bool,
}

/// The steps of consecutive batches, oldest first.
pub(super) struct Window {
    pub(super) steps: Vec<Step>,
    pub(super) bytes: usize,
    /// Log time of the first batch. `None`: there is none.
    pub(super) began: Option<u64>,
}

/// What a binary search compares. None of it decreases from batch to batch.
#[derive(Clone, Copy)]
struct Header {
    index: u64,
    time: u64,
    /// `None`: the batch has no steps.
    next_ids: Option<NextIds>,
    /// No retention has deleted its steps. `None`: it has none.
    is_kept: Option<bool>,
}

/// The ids of the first new timer and the first new dead letter of a batch.
#[derive(Clone, Copy)]
struct NextIds {
    timer: u64,
    letter: u64,
}

/// Says whether a batch is after the one that is searched. `None`: the header does not tell.
type IsAfter<'f> = &'f (dyn Fn(Header) -> Option<bool> + Sync);
/// Takes the next batch of a scan. Returns whether to go on.
type Visit<'f> = &'f mut (dyn FnMut(StepBatch) -> bool + Send);

/// The steps of a partition, up to the time at which this was opened.
pub(super) struct Steps<'a> {
    services: &'a Services,
    pub(super) service: &'a str,
    pub(super) partition: u32,
    pub(super) indexes: Range<u64>,
    /// The events that are kept.
    offsets: Range<Offset>,
    /// Before this index, a compaction may have removed batches without events.
    pub(super) first_complete: u64,
    /// The log time of the partition, and how far its service has read each source.
    pub(super) now: u64,
    sources: Vec<pb::Position>,
    /// The first batch at or after an index. All searches begin with the same indexes.
    probes: HashMap<u64, Option<Header>>,
}

impl<'a> Steps<'a> {
    pub(super) async fn open(
        services: &'a Services,
        service: &'a str,
        partition: u32,
        consistency: Consistency,
    ) -> Result<Self, LogError> {
        let sources = services.query(service, partition, What::Sources(true), consistency).await?.value.sources;

        let none = What::Batches(pb::BatchesCall { from: u64::MAX, bytes: 0 });
        let answer = services.query(service, partition, none, consistency).await?.value;
        let pb::StoredBatches { first, end, start_offset, first_complete, .. } = answer.batches.unwrap_or_default();

        Ok(Steps {
            services,
            service,
            partition,
            indexes: first..end,
            offsets: start_offset..answer.end,
            first_complete,
            now: answer.time,
            sources,
            probes: HashMap::new(),
        })
    }

    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.service, self.partition)
    }

    /// Whether steps may be missing at the start of the log, after a retention or a compaction.
    pub(super) fn has_deleted(&self) -> bool {
        self.offsets.start > 0 || self.first_complete > 0
    }

    /// Whether no later step of this partition is missing.
    pub(super) fn is_complete_after(&self, step: &Step) -> bool {
        step.index >= self.first_complete
    }

    /// The gaps at the start of the log. Their times may be later than the last missing step, but are never earlier.
    pub(super) async fn losses(&mut self) -> Result<Vec<Gap>, LogError> {
        let mut gaps = Vec::new();
        let mut kept_since = 0;
        if self.offsets.start > 0 {
            kept_since = self.kept_since().await?;
            gaps.push(Gap::Deleted { partition: self.name(), before: kept_since });
        }

        if self.first_complete > 0 {
            let before = self.time_at(self.first_complete).await?;
            gaps.extend((before > kept_since).then(|| Gap::Compacted { partition: self.name(), before }));
        }
        Ok(gaps)
    }

    /// The log time before which a retention has deleted steps.
    async fn kept_since(&mut self) -> Result<u64, LogError> {
        // A batch without steps does not tell, and there may be millions in a row. So it counts as deleted up to the first event.
        let first_event = self.time_of_first_event().await?.unwrap_or(u64::MAX);
        let first = self.search(&|header| Some(header.is_kept.unwrap_or(header.time >= first_event))).await?;

        let last_deleted =
            if first > self.indexes.start.max(self.first_complete) { self.probe(first - 1).await? } else { None };
        match last_deleted {
            Some(header) => Ok(header.time + 1),
            None => self.time_at(first).await,
        }
    }

    /// The log time of the first batch at or after an index, or else that of the partition.
    async fn time_at(&mut self, index: u64) -> Result<u64, LogError> {
        Ok(self.probe(index).await?.map_or(self.now, |header| header.time))
    }

    async fn time_of_first_event(&self) -> Result<Option<u64>, LogError> {
        if self.offsets.is_empty() {
            return Ok(None);
        }
        let call = What::Events(pb::EventsCall { offsets: vec![self.offsets.start] });
        let answer = Box::pin(self.services.query(self.service, self.partition, call, Consistency::Stale)).await?;
        Ok(answer.value.events.first().map(|event| event.time))
    }

    /// The steps in a range of indexes. `None`: they have more than `max_bytes`.
    pub(super) async fn window(&self, indexes: Range<u64>, max_bytes: usize) -> Result<Option<Window>, LogError> {
        let mut window = Window { steps: Vec::new(), bytes: 0, began: None };
        let mut visit = |batch: StepBatch| {
            if batch.header.index >= indexes.end {
                return false;
            }
            window.began.get_or_insert(batch.header.time);
            window.bytes += batch.bytes;
            window.steps.extend(batch.steps);
            window.bytes <= max_bytes
        };
        self.scan(indexes.start, FIRST_PAGE, &mut visit).await?;
        Ok(Some(window).filter(|window| window.bytes <= max_bytes))
    }

    /// The last step that has answered the command of a step. It is always in the same partition, so a gap in another one cannot hide it.
    pub(super) async fn answerer_of(&self, step: &Step) -> Result<Option<Step>, LogError> {
        let Some(command) = step.client_command() else { return Ok(None) };
        // A redrive or a discard replaces the answer of a command that has become a dead letter.
        let is_final = |step: &Step| step.answer_to(command).is_some() && step.content.dead_letter.is_none();
        let mut found = step.answer_to(command).map(|_| step.clone());
        if is_final(step) {
            return Ok(found);
        }

        let mut visit = |batch: StepBatch| {
            for later in batch.steps.into_iter().filter(|later| (later.index, later.number) > (step.index, step.number))
            {
                // The idempotency key has expired, and another command uses it.
                if later.client_command().is_some_and(|other| other.id == command.id) {
                    return false;
                }
                if is_final(&later) {
                    found = Some(later);
                    return false;
                }
            }
            true
        };
        self.scan(step.index, FIRST_PAGE, &mut visit).await?;
        Ok(found)
    }

    /// The timer or the dead letter, if the partition still has it.
    pub(super) async fn pending(&self, link: Link) -> Result<Option<Pending>, LogError> {
        let what = match link {
            Link::Timer(id) => What::Timer(id),
            Link::Letter(id) => What::Letter(id),
            Link::Parked(_) => return Ok(None),
        };
        let mut answer =
            Box::pin(self.services.query(self.service, self.partition, what, Consistency::Stale)).await?.value;

        let timer = answer.timers.pop().map(|timer| Pending::Timer(Box::new(timer)));
        Ok(timer.or(answer.letters.pop().map(|letter| Pending::Letter { id: letter.id, reason: letter.reason })))
    }

    /// Whether this partition reads the events of a step, and has not come to all of them.
    pub(super) fn is_behind(&self, step: &Step) -> bool {
        let cursor =
            self.sources.iter().find(|read| (&*read.topic, read.partition) == (&*step.service, step.partition));
        // A source that was never read has no cursor, and one that was removed keeps it. So the code tells more, if this node has it.
        let is_reader = match self.services.registry.host(self.service) {
            Some(host) => host.service.info().topics.iter().any(|topic| **topic == *step.service),
            None => cursor.is_some(),
        };
        is_reader && cursor.map_or(0, |read| read.offset) < step.offsets().end
    }

    /// Passes the steps from a log time on to `take`.
    pub(super) async fn all_since(&mut self, time: u64, take: &mut (dyn FnMut(Step) + Send)) -> Result<(), LogError> {
        let from = self.first_at(time).await?;
        let mut visit = |batch: StepBatch| {
            batch.steps.into_iter().for_each(&mut *take);
            true
        };
        self.scan(from, FIRST_PAGE, &mut visit).await
    }

    /// The commands of clients that `is_wanted`, from a log time on and before a step. Oldest first.
    pub(super) async fn commands_before(
        &mut self,
        step: &Step,
        since: u64,
        is_wanted: &(dyn Fn(&Step) -> bool + Sync),
    ) -> Result<Vec<Step>, LogError> {
        let from = self.first_at(since).await?;
        let mut found = Vec::new();
        let mut visit = |batch: StepBatch| {
            let earlier =
                batch.steps.into_iter().filter(|other| (other.index, other.number) < (step.index, step.number));
            found.extend(earlier.filter(|other| other.client_command().is_some() && is_wanted(other)));
            batch.header.index < step.index
        };
        self.scan(from, FIRST_PAGE, &mut visit).await?;
        Ok(found)
    }

    /// The step that has emitted the event with this offset and log time. `None`: it is no longer kept.
    pub(super) async fn emitter_of(&mut self, offset: Offset, time: u64) -> Result<Option<Step>, LogError> {
        let from = self.first_at(time).await?;
        self.find(from, &|header| Some(header.time > time), &|step| step.offsets().contains(&offset)).await
    }

    /// The step that has set a timer, made a dead letter, or parked an input. `None`: it is no longer kept.
    pub(super) async fn producer_of(&mut self, link: Link) -> Result<Option<Step>, LogError> {
        let is_after = |Header { time, next_ids, .. }| match link {
            Link::Timer(id) => next_ids.map(|next| next.timer > id),
            Link::Letter(id) => next_ids.map(|next| next.letter > id),
            Link::Parked(by) => Some(time > by.time),
        };

        let from = match link {
            Link::Parked(by) => self.first_at(by.time).await?,
            _ => self.search(&is_after).await?.saturating_sub(1),
        };
        self.find(from, &is_after, &|step| step.produces().any(|made| made == link)).await
    }

    /// The later steps of this partition that the timers, dead letters and parked inputs of a step have caused.
    pub(super) async fn consumers_of(&mut self, step: &Step) -> Result<Vec<Step>, LogError> {
        let is_pending = |link: &Link| {
            step.content.timers.iter().any(|timer| *link == Link::Timer(timer.id) && timer.due > self.now)
        };
        let mut open: Vec<Link> = step.produces().filter(|link| !is_pending(link)).collect();
        let mut found = Vec::new();
        if open.is_empty() {
            return Ok(found);
        }

        let mut visit = |batch: StepBatch| {
            for later in batch.steps.into_iter().filter(|later| (later.index, later.number) > (step.index, step.number))
            {
                // A repeating timer is cancelled by the step before its own, which sets the next one.
                let repeats = matches!(later.content.cause, Some(Cause::Schedule(_)));
                open.retain(|link| repeats || !later.content.cancelled.iter().any(|id| *link == Link::Timer(*id)));

                if let Some(at) = open.iter().position(|link| later.consumes() == Some(*link)) {
                    open.swap_remove(at);
                    found.push(later);
                }
            }
            !open.is_empty()
        };
        self.scan(step.index, FIRST_PAGE, &mut visit).await?;
        Ok(found)
    }

    /// The steps of this partition that the events of a step of any partition have caused.
    pub(super) async fn readers_of(&mut self, step: &Step) -> Result<Readers, LogError> {
        let offsets = step.offsets();
        let is_source = |topic: &str, partition| (topic, partition) == (&*step.service, step.partition);
        let read =
            self.sources.iter().find(|read| is_source(&read.topic, read.partition)).map_or(0, |read| read.offset);
        let topic = self.services.log()?.topic(&step.service).filter(|_| !offsets.is_empty() && read > offsets.start);
        let Some(source) = topic.map(|topic| PartitionId::new(topic.id, step.partition)) else {
            return Ok(Readers::default());
        };

        let mut skew = FIRST_SKEW;
        loop {
            let from = self.first_at(step.time.saturating_sub(skew)).await?;
            let mut found = Readers::default();
            let mut first_read = None;
            let mut visit = |batch: StepBatch| {
                let is_effect = |later: &Step| matches!(&later.content.cause, Some(Cause::Source(event)) if !event.is_state && is_source(&event.topic, event.partition) && offsets.contains(&event.offset));
                found.are_deleted |= batch.deleted.iter().any(is_effect);
                found.steps.extend(batch.steps.into_iter().filter(is_effect));

                let Some((_, range)) = batch.sources.into_iter().find(|(id, _)| *id == source) else { return true };
                first_read.get_or_insert(range.start);
                range.end < offsets.end.min(read)
            };
            self.scan(from, FIRST_PAGE, &mut visit).await?;

            // Otherwise the events were read before the start of the scan, so it is repeated from an earlier time.
            let is_complete = first_read.is_some_and(|first| first <= offsets.start);
            if is_complete || from <= self.indexes.start || skew > step.time {
                let has_holes = self.first_complete > from.max(self.indexes.start);
                found.are_deleted |= has_holes || (!is_complete && self.first_complete > 0);
                return Ok(found);
            }
            skew = skew.saturating_mul(16);
        }
    }

    /// Scans from an index for the first step that `is_wanted`. Gives up after a batch for which `is_after` holds.
    async fn find(
        &self,
        from: u64,
        is_after: IsAfter<'_>,
        is_wanted: &(dyn Fn(&Step) -> bool + Sync),
    ) -> Result<Option<Step>, LogError> {
        let mut found = None;
        let mut visit = |batch: StepBatch| {
            found = batch.steps.into_iter().find(is_wanted);
            found.is_none() && is_after(batch.header) != Some(true)
        };
        self.scan(from, FIRST_PAGE, &mut visit).await?;
        Ok(found)
    }

    /// The index from which on all batches have this log time, or a later one.
    async fn first_at(&mut self, time: u64) -> Result<u64, LogError> {
        self.search(&|header| Some(header.time >= time)).await
    }

    /// Binary search: returns the index that follows the last batch for which `is_after` is false.
    async fn search(&mut self, is_after: IsAfter<'_>) -> Result<u64, LogError> {
        let Range { start: mut low, end: mut high } = self.indexes;
        while low < high {
            let middle = low + (high - low) / 2;
            let mut probe = self.probe(middle).await?;
            while let Some(header) = probe.filter(|header| header.index < high && is_after(*header).is_none()) {
                probe = self.probe(header.index + 1).await?;
            }

            match probe.filter(|header| is_after(*header) == Some(false)) {
                Some(before) => low = before.index + 1,
                None => high = middle,
            }
        }
        Ok(low)
    }

    async fn probe(&mut self, index: u64) -> Result<Option<Header>, LogError> {
        if let Some(known) = self.probes.get(&index) {
            return Ok(*known);
        }

        let mut found = None;
        self.scan(index, 1, &mut |batch| found.replace(batch.header).is_some()).await?;
        self.probes.insert(index, found);
        Ok(found)
    }

    async fn scan(&self, mut from: u64, mut bytes: u32, visit: Visit<'_>) -> Result<(), LogError> {
        let service: Arc<str> = self.service.into();
        while from < self.indexes.end {
            let call = What::Batches(pb::BatchesCall { from, bytes });
            let answer = Box::pin(self.services.query(self.service, self.partition, call, Consistency::Stale)).await?;
            let pb::StoredBatches { batches, first, end, start_offset, .. } = answer.value.batches.unwrap_or_default();

            // The replica that has answered may have less than the one that was opened. A silent hole would give a wrong story.
            if first > from.max(self.indexes.start) {
                return Err(LogError::Trimmed { partition: self.name(), start: start_offset });
            }
            if batches.is_empty() && end < self.indexes.end {
                return Err(LogError::Unavailable("the replica that has answered is behind".into()));
            }

            from = batches.last().map_or(u64::MAX, |last| last.index + 1);
            for stored in batches.into_iter().take_while(|stored| stored.index < self.indexes.end) {
                if !visit(decode(&service, self.partition, stored, self.offsets.start)?) {
                    return Ok(());
                }
            }

            bytes = (bytes * 2).min(MAX_PAGE);
            // Let other tasks run: reads of a local replica may never wait.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }
}

/// Decodes a batch. One whose events are before `start` has no steps: a retention has deleted it.
fn decode(service: &Arc<str>, partition: u32, stored: pb::StoredBatch, start: Offset) -> Result<StepBatch, LogError> {
    let bytes = stored.bytes.len();
    let batch = Batch::verify(stored.bytes, stored.crc).map_err(decode_error)?;
    let effects = pb::Effects::decode(batch.effects()).map_err(decode_error)?;
    let pb::Effects { steps, end, mut next_timer, mut next_letter, .. } = effects;

    let index = stored.index;
    let time = batch.time().0;
    let next_ids = (!steps.is_empty()).then_some(NextIds { timer: next_timer, letter: next_letter });
    let base = end.saturating_sub(batch.records().into());
    let header = Header { index, time, next_ids, is_kept: next_ids.map(|_| base >= start) };

    let mut events = batch.decode(base).map_err(decode_error)?.into_iter();
    let term = batch.term().unwrap_or_default();
    let next = |id: &mut u64| std::mem::replace(id, *id + 1);
    let step = |(number, mut content): (u32, pb::Step)| {
        content.timers.iter_mut().for_each(|timer| timer.id = next(&mut next_timer));
        let letters = content.dead_letter.as_deref_mut().into_iter().chain(&mut content.dead_letters);
        letters.filter(|letter| letter.id == 0).for_each(|letter| letter.id = next(&mut next_letter));
        let events = events.by_ref().take(content.events as usize).collect();
        Step { service: service.clone(), partition, index, number, time, term, content, events }
    };
    let all = (0..).zip(steps).map(step).collect();
    let (steps, deleted) = if base >= start { (all, Vec::new()) } else { (Vec::new(), all) };

    Ok(StepBatch { header, sources: batch.sources().collect(), steps, deleted, bytes })
}
