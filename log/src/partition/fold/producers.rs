//! Producer sessions: what each producer has appended, to recognize repeated appends.
//!
//! A *stamp* is the producer id, epoch and sequence number of an append. The *owner* of a producer is the principal that uses it. A
//! producer is *silent* if it has not appended for a minute.
//!
//! **Invariant**: for each producer and epoch, the partition has the records from `first` to `next` in this order, each once. These
//! numbers do not wrap, even if those of the producer do.
//! **Invariant**: the producers of one owner take at most a quarter of the table, and only silent producers are forgotten early.
use super::{Rejection, SnapshotError, shards::ShardedMap};
use crate::{
    id::Offset,
    partition::LimitUsage,
    producer::{ProducerId, ProducerStamp},
};
use corduroy_proto::{Timestamp, v1 as pb};
use std::collections::{BTreeMap, BTreeSet};

/// Age of a partition in microseconds, by which producers are forgotten. It advances with log time, but by one minute at most between two
/// batches. So neither a clock that jumps nor a long idle time ends a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age(pub u64);

impl Age {
    /// The age after log time has advanced from `from` to `to`.
    pub(super) fn after(self, from: Timestamp, to: Timestamp) -> Self {
        Age(self.0 + to.0.saturating_sub(from.0).min(STEP_MICROS))
    }
}

/// The most that the age advances between two batches.
const STEP_MICROS: u64 = 60 * 1_000_000;
/// How long a producer is remembered after its last append, and repeated appends are recognized. Part of the format: all replicas must
/// forget the same producers.
const SESSION_MICROS: u64 = 24 * 3600 * 1_000_000;
/// If there are too many producers, those idle for this long are forgotten earlier. It must not exceed one step of the age: refused
/// producers write no batch, and without a batch the age advances by one step at most.
const SILENT_MICROS: u64 = STEP_MICROS;
/// Producers of one [`Owner`] in a partition, at most.
pub(crate) const MAX_SESSIONS: usize = 16 << 10;
/// Producers of all owners in a partition, at most.
const MAX_ALL_SESSIONS: usize = 4 * MAX_SESSIONS;
/// Runs of records per producer whose offsets are remembered. Also the limit of its appends in flight.
pub(crate) const MAX_RUNS: usize = 128;

/// The first bytes of a producer id. A node gives all producers of one principal the same prefix.
type Owner = [u8; 4];

fn owner_of(producer: &ProducerId) -> Owner {
    *producer.0.first_chunk().expect("an id has 16 bytes")
}

/// Sessions by their last append.
type ByAge = BTreeSet<(Age, ProducerId)>;

/// The state of one producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    pub epoch: u32,
    /// Sequence number of its first record: 0, unless its numbers wrap.
    first: u64,
    /// Sequence number of its next record.
    pub next: u64,
    /// Age of the partition at its last append.
    at: Age,
    /// Its last records, oldest first, in runs of consecutive sequence numbers and offsets.
    runs: Vec<Run>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    sequence: u64,
    count: u64,
    offset: Offset,
}

impl Run {
    /// The sequence number after the run. `None`: its sequence numbers or its offsets overflow.
    fn next_sequence(&self) -> Option<u64> {
        self.offset.checked_add(self.count)?;
        self.sequence.checked_add(self.count)
    }
}

impl Session {
    /// The offset of the first of these records, if it is still remembered.
    pub(crate) fn offset(&self, sequence: u64, records: u64) -> Option<Offset> {
        let run = self.runs.iter().rev().find(|run| run.sequence <= sequence)?;
        let end = sequence.checked_add(records)?;
        (end <= run.sequence + run.count).then(|| run.offset + (sequence - run.sequence))
    }

    fn append(&mut self, count: u64, offset: Offset) {
        let sequence = self.next;
        self.next = sequence + count;
        match self.runs.last_mut() {
            Some(run) if run.sequence + run.count == sequence && run.offset + run.count == offset => run.count += count,
            _ => {
                if self.runs.len() == MAX_RUNS {
                    self.runs.remove(0);
                }
                self.runs.push(Run { sequence, count, offset });
            }
        }
    }
}

/// The sessions of all producers of a partition.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    sessions: ShardedMap<ProducerId, Session>,
    /// Indexes to find the oldest session, of all owners and of each one. Derived from `sessions`.
    by_age: ByAge,
    by_owner: BTreeMap<Owner, ByAge>,
}

impl Producers {
    pub(crate) fn session(&self, producer: &ProducerId) -> Option<&Session> {
        self.sessions.get(producer)
    }

    /// The session of a producer, unless it has expired.
    pub(crate) fn live_session(&self, producer: &ProducerId, now: Age) -> Option<&Session> {
        self.session(producer).filter(|session| !is_expired(session.at, now))
    }

    /// Checks whether these records are the next ones of their producer.
    pub(crate) fn check(&self, stamp: &ProducerStamp, records: u64, now: Age) -> Result<(), Rejection> {
        let ProducerStamp { producer, epoch, wraps, .. } = *stamp;
        let session = self.live_session(&producer, now);
        let next = match session {
            Some(session) if epoch < session.epoch => return Err(Rejection::Epoch { current: session.epoch }),
            Some(session) if epoch == session.epoch => session.next,
            None if self.is_full(&producer, now) => return Err(Rejection::Producers),
            None if wraps => stamp.wrapped(stamp.sequence),
            _ => 0,
        };

        let out_of_sequence = Rejection::Sequence { expected: stamp.wrapped(next) };
        let sequence = u64::try_from(i128::from(next) + stamp.distance_from(next)).map_err(|_| out_of_sequence)?;
        let end = sequence.checked_add(records).ok_or(out_of_sequence)?;

        match session {
            _ if sequence == next => Ok(()),
            // Records before `first` were never appended. They must not count as duplicates, which a producer treats as a success.
            Some(session) if session.first <= sequence && end <= next => {
                Err(Rejection::Duplicate { first: session.offset(sequence, records) })
            }
            _ => Err(out_of_sequence),
        }
    }

    /// Whether a new producer has to be refused.
    fn is_full(&self, new: &ProducerId, now: Age) -> bool {
        self.displaced_by(new).is_some_and(|(at, _)| !is_silent(at, now))
    }

    /// The session that must make room for a new producer: the oldest of its owner, or else of all. `None`: there is room.
    fn displaced_by(&self, new: &ProducerId) -> Option<(Age, ProducerId)> {
        let own = self.by_owner.get(&owner_of(new)).filter(|own| own.len() >= MAX_SESSIONS);
        own.or((self.by_age.len() >= MAX_ALL_SESSIONS).then_some(&self.by_age))?.first().copied()
    }

    /// Counts only the producers that are not silent, because silent ones are displaced by new ones.
    pub(super) fn limit_usage(&self, now: Age) -> [LimitUsage; 2] {
        let active = |sessions: &ByAge| sessions.iter().rev().take_while(|(at, _)| !is_silent(*at, now)).count();
        let of_one = self.by_owner.values().map(active).max().unwrap_or_default();
        [
            LimitUsage::new("active producers of one principal", of_one, MAX_SESSIONS),
            LimitUsage::new("active producers", active(&self.by_age), MAX_ALL_SESSIONS),
        ]
    }

    /// Records an append that passed [`Producers::check`].
    pub(crate) fn append(&mut self, stamp: &ProducerStamp, records: u64, offset: Offset, now: Age) {
        let ProducerStamp { producer, epoch, .. } = *stamp;
        while let Some(&(at, oldest)) = self.by_age.first().filter(|(at, _)| is_expired(*at, now)) {
            self.forget(at, oldest);
        }

        let first = stamp.wrapped(stamp.sequence);
        let mut new = Session { epoch, first, next: first, at: now, runs: Vec::new() };
        match self.sessions.get_mut(&producer) {
            Some(session) => {
                let before = session.at;
                if session.epoch != epoch {
                    *session = new;
                }
                session.append(records, offset);
                session.at = now;
                // In this order, so that the index of its owner is not freed and created again.
                if before != now {
                    self.index(now, producer);
                    self.unindex(before, producer);
                }
            }
            None => {
                if let Some((at, oldest)) = self.displaced_by(&producer) {
                    self.forget(at, oldest);
                }
                new.append(records, offset);
                self.sessions.insert(producer, new);
                self.index(now, producer);
            }
        }
    }

    fn forget(&mut self, at: Age, producer: ProducerId) {
        self.sessions.remove(&producer);
        self.unindex(at, producer);
    }

    fn index(&mut self, at: Age, producer: ProducerId) {
        self.by_age.insert((at, producer));
        self.by_owner.entry(owner_of(&producer)).or_default().insert((at, producer));
    }

    fn unindex(&mut self, at: Age, producer: ProducerId) {
        self.by_age.remove(&(at, producer));
        let own = self.by_owner.get_mut(&owner_of(&producer)).expect("every session is in the index");
        own.remove(&(at, producer));
        if own.is_empty() {
            self.by_owner.remove(&owner_of(&producer));
        }
    }

    /// A copy of the sessions for a checkpoint.
    pub(super) fn image(&self) -> ShardedMap<ProducerId, Session> {
        self.sessions.clone()
    }

    pub(super) fn restore(encoded: &[pb::ProducerSession]) -> Result<Self, SnapshotError> {
        let sessions = encoded.iter().map(decode).collect::<Result<ShardedMap<_, _>, _>>()?;
        let mut producers = Producers::default();
        sessions.iter().for_each(|(producer, session)| producers.index(session.at, *producer));
        Ok(Producers { sessions, ..producers })
    }
}

impl PartialEq for Producers {
    fn eq(&self, other: &Self) -> bool {
        self.sessions == other.sessions
    }
}

impl Eq for Producers {}

fn is_silent(last: Age, now: Age) -> bool {
    now.0.saturating_sub(last.0) >= SILENT_MICROS
}

fn is_expired(last: Age, now: Age) -> bool {
    now.0.saturating_sub(last.0) > SESSION_MICROS
}

pub(super) fn encode((producer, session): (&ProducerId, &Session)) -> pb::ProducerSession {
    let run = |run: &Run| pb::ProducerRun { sequence: run.sequence, count: run.count, offset: run.offset };
    pb::ProducerSession {
        producer: producer.0.to_vec().into(),
        epoch: session.epoch,
        age: session.at.0,
        first: session.first,
        next: session.next,
        runs: session.runs.iter().map(run).collect(),
    }
}

fn decode(encoded: &pb::ProducerSession) -> Result<(ProducerId, Session), SnapshotError> {
    let inconsistent = SnapshotError::Invalid("the session of a producer is inconsistent");
    let Ok(producer) = <[u8; 16]>::try_from(&encoded.producer[..]) else { return Err(inconsistent) };
    let run = |run: &pb::ProducerRun| Run { sequence: run.sequence, count: run.count, offset: run.offset };
    let runs: Vec<Run> = encoded.runs.iter().map(run).collect();

    let are_in_order = runs.windows(2).all(|pair| pair[0].next_sequence().is_some_and(|next| next <= pair[1].sequence));
    let ends_at_next = runs.last().and_then(Run::next_sequence) == Some(encoded.next);
    if runs.len() > MAX_RUNS || !are_in_order || !ends_at_next || encoded.first >= encoded.next {
        return Err(inconsistent);
    }

    let session =
        Session { epoch: encoded.epoch, first: encoded.first, next: encoded.next, at: Age(encoded.age), runs };
    Ok((ProducerId(producer), session))
}
