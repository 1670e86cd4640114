//! The executed commands of a partition, by idempotency key. A command that is sent again has one effect and one answer (R52).
//!
//! ```text
//!   generated key ─▶ queue, in memory
//!   client's key ──▶ unanswered, in memory ─ answer ─▶ rows, in the table of a checkpoint
//!                └─▶ counts, for quotas and purges
//! ```
//!
//! Keys of clients are kept for long (a day by default), so they go to disk: into the *table*, the sorted file of a checkpoint.
//!
//! How long a key is kept must not depend on a clock that jumps, or a repeated command takes effect twice. So keys expire by the
//! *age* of the partition. The age is the log time (the timestamp of batches) without the gaps between terms. Within a term, log
//! time follows the leader's monotonic clock. At the start of a term it may jump with a wall clock, which is why the gaps do not
//! count.
//!
//! **Invariant**: a key is found until the first batch at or after its expiry, on every replica. Replicas drop its row at different times.
mod counts;
mod queue;
mod rows;

#[cfg(test)]
mod tests;

use self::{counts::KeyCounts, queue::Queue, rows::KeyRows};
use crate::{
    config::StateLimits,
    service::{CommandId, state::aggregates::OtherRows},
};
use bytes::{Buf as _, BufMut as _, Bytes};
use corduroy_log::{ContentError, Table, Term, Timestamp};
use corduroy_proto::runtime as pb;
use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes of a command in a checkpoint. Its row in a table has about as many.
const COMMAND_BYTES: usize = 40;

/// An executed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastCommand {
    /// Hash of its content.
    pub fingerprint: u64,
    /// Age of the partition at which it is forgotten, in microseconds.
    pub expires: u64,
    /// Index of the entry with its answer. 0: no answer yet.
    pub answered: u64,
}

/// The commands that share a quota: those of one principal, or of one end user behind it. A hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Share(u64);

impl Share {
    /// `None`: a node has generated the key, so it counts towards no quota.
    pub(crate) fn of(cause: &pb::CommandCause) -> Option<Self> {
        cause.by_client.then(|| Share(xxh3_64_with_seed(cause.principal.as_bytes(), cause.user)))
    }
}

/// The executed commands that are not forgotten.
#[derive(Default)]
pub(crate) struct CommandHistory {
    /// Commands with keys that a node has generated. They are kept for minutes.
    generated: Queue,
    /// Commands with keys of clients, until they are answered.
    unanswered: OrdMap<CommandId, PastCommand>,
    unanswered_by_expiry: OrdSet<(u64, CommandId)>,
    /// Commands with keys of clients, once they are answered.
    rows: KeyRows,
    /// Counts all keys of clients, answered or not.
    counts: KeyCounts,
    /// Term and log time of the last batch.
    term: Term,
    time: Timestamp,
    /// The sum of the gaps in log time between terms, in microseconds. The age is the log time minus this.
    skipped: u64,
}

impl CommandHistory {
    /// Finds a command that is not forgotten. May read a block of the table.
    pub(crate) fn get(&self, id: &CommandId) -> Option<PastCommand> {
        self.generated.get(id).or_else(|| self.unanswered.get(id).copied()).or_else(|| self.row(id))
    }

    fn row(&self, id: &CommandId) -> Option<PastCommand> {
        self.rows.get(id).filter(|past| past.expires > self.last_age())
    }

    /// Whether the answer of a command that is not forgotten may be in an entry up to this index.
    pub(crate) fn has_answer_up_to(&self, index: u64) -> bool {
        self.counts.has_answer_up_to(index)
            || self.generated.iter().any(|(_, past)| (1..=index).contains(&past.answered))
    }

    /// Age of the partition, in microseconds, in a batch of this term and log time.
    pub(crate) fn age(&self, term: Term, time: Timestamp) -> u64 {
        let skipped = if term == self.term { 0 } else { time.0.saturating_sub(self.time.0) };
        time.0.saturating_sub(self.skipped + skipped)
    }

    /// The age at the last batch.
    fn last_age(&self) -> u64 {
        self.age(self.term, self.time)
    }

    /// Begins a batch of this term and log time. Forgets expired commands.
    pub(crate) fn begin_batch(&mut self, term: Term, time: Timestamp) {
        let age = self.age(term, time);
        self.term = term;
        self.time = time;
        self.skipped = time.0 - age;

        self.generated.expire(age);
        while let Some(&(_, id)) = self.unanswered_by_expiry.get_min().filter(|(expires, _)| *expires <= age) {
            self.take_unanswered(&id);
        }
        self.counts.expire(age);
        if self.counts.total() == 0 {
            self.rows.clear_recent();
        }
    }

    /// Whether a batch at this age would free something.
    pub(crate) fn has_expired(&self, age: u64) -> bool {
        self.counts.has_expired(age) || self.generated.iter().next().is_some_and(|(_, past)| past.expires <= age)
    }

    /// The numbers of the keys of clients.
    pub(crate) fn counts(&self) -> &KeyCounts {
        &self.counts
    }

    /// Adds a command that the leader has executed as a new one. It hides any earlier one with its key.
    pub(crate) fn add(&mut self, cause: &pb::CommandCause) {
        let Some(id) = CommandId::from_bytes(&cause.id) else { return };
        let expires = cause.expires.saturating_sub(self.skipped);
        let past = PastCommand { fingerprint: cause.fingerprint, expires, answered: 0 };

        match (self.generated.get_mut(&id), Share::of(cause)) {
            // The key keeps its place in the queue, so the commands behind it may be forgotten later than they expire.
            (Some(earlier), _) => *earlier = past,
            (None, None) => self.generated.push(id, past),
            (None, Some(share)) => {
                self.counts.add(share, expires, self.last_age());
                self.put_unanswered(id, past);
            }
        }
    }

    /// Sets the index of the entry with a command's answer. It replaces an earlier one, as after the redrive of a failed command.
    pub(crate) fn answer(&mut self, id: &CommandId, index: u64) {
        if let Some(past) = self.generated.get_mut(id) {
            past.answered = index;
        } else if let Some(past) = self.take_unanswered(id).or_else(|| self.row(id)) {
            self.counts.add_answer(past.expires, index);
            self.rows.insert(*id, PastCommand { answered: index, ..past });
        }
    }

    fn put_unanswered(&mut self, id: CommandId, past: PastCommand) {
        if let Some(earlier) = self.unanswered.insert(id, past) {
            self.unanswered_by_expiry.remove(&(earlier.expires, id));
        }
        self.unanswered_by_expiry.insert((past.expires, id));
    }

    fn take_unanswered(&mut self, id: &CommandId) -> Option<PastCommand> {
        let past = self.unanswered.remove(id)?;
        self.unanswered_by_expiry.remove(&(past.expires, *id));
        Some(past)
    }

    /// Copies the commands. The returned function finds the log time of the oldest one without an answer, which may take long.
    pub(crate) fn oldest_unanswered(&self, keep: StateLimits) -> impl FnOnce() -> Option<u64> + use<> {
        let of_client = self.unanswered_by_expiry.get_min().map(|(expires, _)| (*expires, keep.key_lifetime(true)));
        let generated = self.generated.copy();
        let skipped = self.skipped;

        move || {
            let unanswered = generated.iter().find(|(_, past)| past.answered == 0);
            let oldest =
                of_client.into_iter().chain(unanswered.map(|(_, past)| (past.expires, keep.key_lifetime(false))));
            oldest.map(|(expires, kept)| expires.saturating_add(skipped).saturating_sub(kept.as_micros() as u64)).min()
        }
    }

    /// Whether there are no commands.
    pub(crate) fn is_empty(&self) -> bool {
        self.counts.total() == 0 && self.generated.iter().next().is_none()
    }

    /// The term of the last batch.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// All commands that are not forgotten, by key.
    #[cfg(feature = "testing")]
    pub(crate) fn all(&self) -> std::collections::BTreeMap<CommandId, PastCommand> {
        let unanswered = self.unanswered.iter().map(|(id, past)| (*id, *past));
        self.rows.walk(self.last_age()).chain(unanswered).chain(self.generated.iter().copied()).collect()
    }

    /// What decides whether the next checkpoint writes a new table. `table` is that of the aggregates.
    pub(crate) fn table_needs(&self, table: Option<&Table>) -> OtherRows {
        self.rows.needs(table, self.counts.total())
    }

    /// Takes the rows for the new table with this number. They follow those of all aggregates.
    pub(crate) fn freeze(&mut self, number: u64) -> impl Iterator<Item = (Bytes, Bytes)> + Send + use<> {
        self.rows.freeze(number, self.last_age())
    }

    /// Uses the table with the rows that were frozen under this number. Returns the replaced data, to be dropped.
    pub(crate) fn table_written(&mut self, number: u64, table: Table) -> impl Send + use<> {
        self.rows.table_written(number, table)
    }

    /// Copies the commands that are in no table, for a checkpoint. The returned function encodes them.
    pub(crate) fn snapshot(&self) -> impl FnOnce() -> pb::CommandHistory + Send + use<> {
        let generated = self.generated.copy();
        let unanswered = self.unanswered.clone();
        let answered = self.rows.recent(self.last_age());
        let rest = pb::CommandHistory {
            slices: self.counts.encode(),
            term: self.term,
            skipped: self.skipped,
            ..pb::CommandHistory::default()
        };

        move || pb::CommandHistory {
            generated: encode(&mut generated.iter().copied()),
            unanswered: encode(&mut unanswered.into_iter()),
            answered: encode(&mut { answered }),
            ..rest
        }
    }

    /// Restores the commands of a checkpoint with this table, whose last batch had this log time.
    pub(crate) fn decode(
        stored: &pb::CommandHistory,
        table: Option<Table>,
        time: Timestamp,
    ) -> Result<Self, ContentError> {
        if stored.skipped > time.0 {
            return Err(ContentError::Invalid("the commands have skipped more time than has passed".into()));
        }

        let mut commands = CommandHistory {
            rows: KeyRows::of_table(table),
            counts: KeyCounts::decode(&stored.slices),
            term: stored.term,
            time,
            skipped: stored.skipped,
            ..CommandHistory::default()
        };

        for (id, past) in decode(&stored.generated)? {
            if commands.generated.get(&id).is_some() {
                return Err(ContentError::Invalid("two commands have the same key".into()));
            }
            commands.generated.push(id, past);
        }
        decode(&stored.unanswered)?.for_each(|(id, past)| commands.put_unanswered(id, past));
        decode(&stored.answered)?.for_each(|(id, past)| commands.rows.insert(id, past));
        Ok(commands)
    }
}

fn encode(commands: &mut dyn Iterator<Item = (CommandId, PastCommand)>) -> Bytes {
    let mut bytes = Vec::new();
    for (id, PastCommand { fingerprint, expires, answered }) in commands {
        bytes.put_slice(&id.0);
        [fingerprint, expires, answered].into_iter().for_each(|number| bytes.put_u64_le(number));
    }
    bytes.into()
}

fn decode(bytes: &[u8]) -> Result<impl Iterator<Item = (CommandId, PastCommand)>, ContentError> {
    let (commands, []) = bytes.as_chunks::<COMMAND_BYTES>() else {
        let why = format!("a list of commands has {} bytes, which is no multiple of {COMMAND_BYTES}", bytes.len());
        return Err(ContentError::Invalid(why));
    };

    Ok(commands.iter().map(|command| {
        let mut rest = &command[..];
        let id = CommandId(rest.get_u128().to_be_bytes());
        (id, PastCommand { fingerprint: rest.get_u64_le(), expires: rest.get_u64_le(), answered: rest.get_u64_le() })
    }))
}
