//! Reads the *steps* of one partition of a service (a step is one input with its results), and finds the causes and consequences of
//! a step. There is no index: log time and the ids of timers and dead letters only rise, so a binary search finds the batch.
use crate::{engine::calls::Services, service::decode_error, telemetry::trace::TraceContext};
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

impl Step {
    /// The command that this step has executed.
    pub(crate) fn command(&self) -> Option<&pb::CommandCause> {
        crate::engine::replica::command_of(&self.content)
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

    fn produces(&self) -> impl Iterator<Item = Link> {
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
}

/// What a binary search compares. None of it decreases from batch to batch.
#[derive(Clone, Copy)]
struct Header {
    index: u64,
    time: u64,
    /// `None`: the batch has no steps.
    next_ids: Option<NextIds>,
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
    indexes: Range<u64>,
    /// The log time of the partition, and how far its service has read each source.
    now: u64,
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
        let pb::StoredBatches { first, end, .. } = answer.batches.unwrap_or_default();

        Ok(Steps {
            services,
            service,
            partition,
            indexes: first..end,
            now: answer.time,
            sources,
            probes: HashMap::new(),
        })
    }

    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.service, self.partition)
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
    pub(super) async fn readers_of(&mut self, step: &Step) -> Result<Vec<Step>, LogError> {
        let offsets = step.offsets();
        let is_source = |topic: &str, partition| (topic, partition) == (&*step.service, step.partition);
        let read =
            self.sources.iter().find(|read| is_source(&read.topic, read.partition)).map_or(0, |read| read.offset);
        let topic = self.services.log()?.topic(&step.service).filter(|_| !offsets.is_empty() && read > offsets.start);
        let Some(source) = topic.map(|topic| PartitionId::new(topic.id, step.partition)) else { return Ok(Vec::new()) };

        let mut skew = FIRST_SKEW;
        loop {
            let from = self.first_at(step.time.saturating_sub(skew)).await?;
            let mut found = Vec::new();
            let mut first_read = None;
            let mut visit = |batch: StepBatch| {
                let is_effect = |later: &Step| matches!(&later.content.cause, Some(Cause::Source(event)) if !event.is_state && is_source(&event.topic, event.partition) && offsets.contains(&event.offset));
                found.extend(batch.steps.into_iter().filter(is_effect));

                let Some((_, range)) = batch.sources.into_iter().find(|(id, _)| *id == source) else { return true };
                first_read.get_or_insert(range.start);
                range.end < offsets.end.min(read)
            };
            self.scan(from, FIRST_PAGE, &mut visit).await?;

            // Otherwise the events were read before the start of the scan, so it is repeated from an earlier time.
            if first_read.is_some_and(|first| first <= offsets.start) || from <= self.indexes.start || skew > step.time
            {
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
            let pb::StoredBatches { batches, start_offset, .. } = answer.value.batches.unwrap_or_default();

            from = batches.last().map_or(u64::MAX, |last| last.index + 1);
            for stored in batches.into_iter().take_while(|stored| stored.index < self.indexes.end) {
                if !visit(decode(&service, self.partition, stored, start_offset)?) {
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
    let batch = Batch::verify(stored.bytes, stored.crc).map_err(decode_error)?;
    let effects = pb::Effects::decode(batch.effects()).map_err(decode_error)?;
    let pb::Effects { steps, end, mut next_timer, mut next_letter, .. } = effects;

    let index = stored.index;
    let time = batch.time().0;
    let next_ids = (!steps.is_empty()).then_some(NextIds { timer: next_timer, letter: next_letter });
    let header = Header { index, time, next_ids };

    let base = end.saturating_sub(batch.records().into());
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
    let steps = (0..).zip(steps).filter(|_| base >= start).map(step).collect();

    Ok(StepBatch { header, sources: batch.sources().collect(), steps })
}
