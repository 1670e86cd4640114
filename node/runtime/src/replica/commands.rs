//! The executed commands of a partition, by idempotency key. A command that is sent again has one effect and one answer
//! (R52). Also counts the keys of each principal.
//!
//! How long a key is kept must not depend on a clock that jumps, or a repeated command takes effect twice. Log time follows
//! the wall clock of a leader only when its term begins, so the time between two terms counts as a minute at most.
//! Within a term log time follows the leader's monotonic clock, and counts in full.
use crate::{config::StateLimits, service::Ticket};
use corduroy_log::{Term, Timestamp};
use corduroy_proto::runtime as pb;
use hashbrown::HashTable;
use imbl::Vector;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// Log time between two terms counts as this at most. Microseconds.
const MAX_TIME_BETWEEN_TERMS: u64 = 60 * 1_000_000;
/// Number of commands to search for a principal's next expiry.
const MAX_SEARCHED: usize = 10_000;

/// An executed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PastCommand {
    id: Ticket,
    /// Hash of its content.
    pub fingerprint: u64,
    /// Age of the partition at which it is forgotten; see [`CommandHistory::age`].
    expires: u64,
    /// Index of the entry with its answer. 0: no answer yet.
    pub answered: u64,
    /// Hash of its principal, if the client supplied the key; see [`hash_principal`].
    principal: u64,
}

/// The executed commands that are not forgotten. Clients supply some keys and gateways generate others. The two are
/// kept for different times, so each has its own queue, sorted by expiry. A hash table finds them. A command takes 48
/// bytes, and about 10 in the hash table.
#[derive(Default)]
pub(crate) struct CommandHistory {
    by_clients: Queue,
    by_gateways: Queue,
    /// Number of client-supplied keys of each principal.
    counts: BTreeMap<u64, u64>,
    /// Term and log time of the last batch.
    term: Term,
    time: Timestamp,
    /// Log time that does not count, in microseconds.
    skipped: u64,
}

#[derive(Default)]
struct Queue {
    /// Shares memory with the copies that checkpoints are written from.
    commands: Vector<PastCommand>,
    /// Commands forgotten so far, which is the number of the first one that is kept.
    forgotten: u64,
    /// Numbers of the commands, by the hash of their keys.
    numbers: HashTable<u64>,
}

/// The hash that stands for a principal. 0: a client that named none.
pub(crate) fn hash_principal(name: &str) -> u64 {
    if name.is_empty() { 0 } else { xxh3_64(name.as_bytes()) }
}

fn hash(id: &Ticket) -> u64 {
    xxh3_64(&id.0)
}

impl Queue {
    fn at(&self, number: u64) -> &PastCommand {
        &self.commands[(number - self.forgotten) as usize]
    }

    fn find(&self, id: &Ticket) -> Option<u64> {
        self.numbers.find(hash(id), |number| self.at(*number).id == *id).copied()
    }

    fn add(&mut self, past: PastCommand) {
        let number = self.forgotten + self.commands.len() as u64;
        self.commands.push_back(past);
        let (all, forgotten) = (&self.commands, self.forgotten);
        self.numbers.insert_unique(hash(&past.id), number, |number| hash(&all[(*number - forgotten) as usize].id));
    }

    fn expire(&mut self, now: u64, mut gone: impl FnMut(&PastCommand)) {
        while let Some(first) = self.commands.front().filter(|first| first.expires <= now) {
            gone(first);
            let number = self.forgotten;
            if let Ok(entry) = self.numbers.find_entry(hash(&first.id), |found| *found == number) {
                entry.remove();
            }
            self.commands.pop_front();
            self.forgotten += 1;
        }
    }

    /// Replaces the command with the same key. `false`: there is none. The command keeps its place in the queue, so
    /// those behind it may be forgotten later than they expire.
    fn replace(&mut self, past: PastCommand) -> bool {
        let Some(number) = self.find(&past.id) else { return false };
        let old = &mut self.commands[(number - self.forgotten) as usize];
        *old = PastCommand { principal: old.principal, ..past };
        true
    }

    fn answer(&mut self, id: &Ticket, index: u64) {
        if let Some(number) = self.find(id) {
            self.commands[(number - self.forgotten) as usize].answered = index;
        }
    }
}

impl CommandHistory {
    /// Finds a command that is not forgotten.
    pub(crate) fn get(&self, id: &Ticket) -> Option<PastCommand> {
        [&self.by_clients, &self.by_gateways].into_iter().find_map(|queue| Some(*queue.at(queue.find(id)?)))
    }

    /// Whether the answer of a command that is not forgotten is in an entry up to this index.
    pub(crate) fn has_answer_up_to(&self, index: u64) -> bool {
        let mut all = self.by_clients.commands.iter().chain(&self.by_gateways.commands);
        all.any(|past| (1..=index).contains(&past.answered))
    }

    /// Age of the partition, in microseconds, in a batch of this term and log time: log time without the part that does
    /// not count.
    pub(crate) fn age(&self, term: Term, time: Timestamp) -> u64 {
        let passed = time.0.saturating_sub(self.time.0);
        let skipped = if term == self.term { 0 } else { passed.saturating_sub(MAX_TIME_BETWEEN_TERMS) };
        time.0.saturating_sub(self.skipped + skipped)
    }

    /// Begins a batch of this term and log time. Forgets expired commands.
    pub(crate) fn begin_batch(&mut self, term: Term, time: Timestamp) {
        let now = self.age(term, time);
        (self.term, self.time, self.skipped) = (term, time, time.0 - now);
        let counts = &mut self.counts;
        self.by_clients.expire(now, |past| match counts.get_mut(&past.principal) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&past.principal)),
        });
        self.by_gateways.expire(now, |_| {});
    }

    /// Whether a batch at this age would forget a command.
    pub(crate) fn has_expired(&self, age: u64) -> bool {
        let oldest = [&self.by_clients, &self.by_gateways].map(|queue| queue.commands.front());
        oldest.into_iter().flatten().any(|past| past.expires <= age)
    }

    /// Number of client-supplied keys that a principal has at this age. Does not count those that the next batch will
    /// forget.
    pub(crate) fn count(&self, principal: u64, age: u64) -> u64 {
        let expired = self.by_clients.commands.iter().take_while(|past| past.expires <= age);
        let expired = expired.filter(|past| past.principal == principal).count() as u64;
        self.counts.get(&principal).map_or(0, |count| count.saturating_sub(expired))
    }

    /// The same, but counts those too, which needs no search.
    pub(crate) fn count_with_expired(&self, principal: u64) -> u64 {
        self.counts.get(&principal).copied().unwrap_or_default()
    }

    /// The age at which the principal's next key expires. Can be too low if the principal has none among the next
    /// 10,000 keys.
    pub(crate) fn next_expiry(&self, principal: u64, age: u64) -> Option<u64> {
        let mut last = None;
        let past = self.by_clients.commands.iter().skip_while(|past| past.expires <= age).take(MAX_SEARCHED);
        let first = past.inspect(|past| last = Some(past.expires)).find(|past| past.principal == principal);
        first.map(|past| past.expires).or(last)
    }

    /// Adds a command.
    pub(crate) fn add(&mut self, cause: &pb::CommandCause) {
        let Some(id) = Ticket::from_bytes(&cause.id) else { return };
        let principal = if cause.by_client { hash_principal(&cause.principal) } else { 0 };
        let expires = cause.expires.saturating_sub(self.skipped);
        let past = PastCommand { id, fingerprint: cause.fingerprint, expires, answered: 0, principal };
        // The leader executed it as a new one. This replica may still have an earlier one with the same key, from a
        // checkpoint of another build. It must answer as the leader does.
        if self.by_clients.replace(past) || self.by_gateways.replace(past) {
            return;
        }
        self.insert(past, cause.by_client);
    }

    fn insert(&mut self, past: PastCommand, by_client: bool) {
        if by_client {
            *self.counts.entry(past.principal).or_default() += 1;
            self.by_clients.add(past);
        } else {
            self.by_gateways.add(past);
        }
    }

    /// Sets the index of the entry with a command's answer.
    pub(crate) fn answer(&mut self, id: &Ticket, index: u64) {
        self.by_clients.answer(id, index);
        self.by_gateways.answer(id, index);
    }

    /// Copies the commands. The returned function finds the log time of the oldest one without an answer, which may take long.
    pub(crate) fn oldest_unanswered(&self, keep: StateLimits) -> impl FnOnce() -> Option<u64> + use<> {
        let queues = [
            (self.by_clients.commands.clone(), keep.client_keys),
            (self.by_gateways.commands.clone(), keep.gateway_keys),
        ];
        let skipped = self.skipped;
        move || {
            let oldest = queues.iter().filter_map(|(commands, kept)| {
                let past = commands.iter().find(|past| past.answered == 0)?;
                Some(past.expires.saturating_add(skipped).saturating_sub(kept.as_micros() as u64))
            });
            oldest.min()
        }
    }

    /// Whether there are no commands.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_clients.commands.is_empty() && self.by_gateways.commands.is_empty()
    }

    /// Number of commands.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.by_clients.commands.len() + self.by_gateways.commands.len()
    }

    /// The term of the last batch.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Copies the commands for a checkpoint. The returned function encodes them. The skipped time is added to their
    /// expiry.
    pub(crate) fn snapshot(&self) -> impl FnOnce() -> Vec<pb::StoredCommand> + Send + use<> {
        let clients = self.by_clients.commands.clone();
        let gateways = self.by_gateways.commands.clone();
        let skipped = self.skipped;
        move || {
            let stored = |by_client: bool| {
                move |past: &PastCommand| pb::StoredCommand {
                    id: past.id.to_bytes(),
                    fingerprint: past.fingerprint,
                    expires: past.expires.saturating_add(skipped),
                    answered: past.answered,
                    by_client,
                    principal: past.principal,
                }
            };
            clients.iter().map(stored(true)).chain(gateways.iter().map(stored(false))).collect()
        }
    }

    /// Restores the commands of a checkpoint, whose last batch had this term and log time.
    pub(crate) fn decode(stored: &[pb::StoredCommand], term: Term, time: Timestamp) -> Result<Self, String> {
        let mut commands = CommandHistory { term, time, ..CommandHistory::default() };
        for command in stored {
            let id = Ticket::from_bytes(&command.id).ok_or("the key of a command is not 16 bytes long")?;
            let &pb::StoredCommand { fingerprint, expires, answered, principal, .. } = command;
            let past = PastCommand { id, fingerprint, expires, answered, principal };
            if commands.get(&id).is_some() {
                return Err("two commands have the same key".into());
            }
            commands.insert(past, command.by_client);
        }
        Ok(commands)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const WHO: [&str; 3] = ["", "ada", "bob"];

    fn cause(id: u8, expires: u64, by_client: bool) -> pb::CommandCause {
        pb::CommandCause {
            id: Ticket([id; 16]).to_bytes(),
            fingerprint: id.into(),
            expires,
            by_client,
            principal: if by_client { WHO[id as usize % WHO.len()].into() } else { "ada".into() },
            ..pb::CommandCause::default()
        }
    }

    #[test]
    fn command_executed_again_replaces_the_earlier_one() {
        let mut commands = CommandHistory::default();
        commands.begin_batch(1, Timestamp(0));
        [cause(1, 10, true), cause(2, 12, true)].iter().for_each(|cause| commands.add(cause));
        commands.answer(&Ticket([1; 16]), 7);
        commands.add(&pb::CommandCause { fingerprint: 9, ..cause(1, 20, true) });
        let past = commands.get(&Ticket([1; 16])).expect("a known command");
        assert_eq!((past.fingerprint, past.expires, past.answered, commands.len()), (9, 20, 0, 2));
        commands.begin_batch(1, Timestamp(19));
        assert_eq!(commands.len(), 2);
        commands.begin_batch(1, Timestamp(20));
        assert_eq!(commands.len(), 0);
    }

    proptest! {
        /// The commands equal those in a plain list, also after a checkpoint is restored.
        #[test]
        fn commands_are_remembered_until_they_expire(
            steps in proptest::collection::vec((0..20u8, any::<bool>(), 0..3u64), 0..200)
        ) {
            let mut commands = CommandHistory::default();
            let mut model = Vec::<(u8, u64, u64, bool)>::new();
            let mut now = 0;
            for (index, (id, by_client, passed)) in steps.into_iter().enumerate() {
                now += passed;
                commands.begin_batch(1, Timestamp(now));
                model.retain(|(_, expires, ..)| *expires > now);
                let ticket = Ticket([id; 16]);
                let index = index as u64 + 1;
                match model.iter_mut().find(|known| known.0 == id) {
                    Some(known) => {
                        known.2 = index;
                        commands.answer(&ticket, index);
                    }
                    None => {
                        let expires = now + if by_client { 24 } else { 10 };
                        model.push((id, expires, 0, by_client));
                        commands.add(&cause(id, expires, by_client));
                    }
                }
                prop_assert_eq!(commands.len(), model.len());
                for id in 0..20 {
                    let expected = model.iter().find(|known| known.0 == id).map(|known| known.2);
                    prop_assert_eq!(commands.get(&Ticket([id; 16])).map(|past| past.answered), expected);
                }
            }
            let restored =
                CommandHistory::decode(&commands.snapshot()(), 1, Timestamp(now)).expect("a valid checkpoint");
            prop_assert_eq!(restored.snapshot()(), commands.snapshot()());
            // Keys that have expired since the last batch are not counted.
            now += 5;
            model.retain(|(_, expires, ..)| *expires > now);
            for (at, who) in WHO.into_iter().enumerate() {
                let own = || model.iter().filter(|(id, _, _, by_client)| *by_client && *id as usize % WHO.len() == at);
                for commands in [&commands, &restored] {
                    prop_assert_eq!(commands.count(hash_principal(who), now), own().count() as u64, "{:?}", who);
                    if let Some(first) = own().map(|(_, expires, ..)| *expires).min() {
                        prop_assert_eq!(commands.next_expiry(hash_principal(who), now), Some(first));
                    }
                }
            }
        }
    }

    const MINUTE: u64 = 60 * 1_000_000;
    const DAY: u64 = 24 * 60 * MINUTE;

    /// A command that is kept for a day from log time 0.
    fn kept_for_a_day() -> CommandHistory {
        let mut commands = CommandHistory::default();
        commands.begin_batch(1, Timestamp(0));
        commands.add(&cause(1, DAY, true));
        commands
    }

    fn has(commands: &CommandHistory) -> bool {
        commands.get(&Ticket([1; 16])).is_some()
    }

    #[test]
    fn command_expires_by_time_that_passes_within_a_term() {
        let mut commands = kept_for_a_day();
        commands.begin_batch(1, Timestamp(DAY - 1));
        assert!(has(&commands));
        commands.begin_batch(1, Timestamp(DAY));
        assert!(!has(&commands));
    }

    #[test]
    fn jump_of_log_time_between_terms_counts_as_a_minute() {
        let mut commands = kept_for_a_day();
        commands.begin_batch(2, Timestamp(30 * DAY));
        assert!(has(&commands), "the clock of the new leader is a month ahead");
        let mut restored = CommandHistory::decode(&commands.snapshot()(), commands.term(), Timestamp(30 * DAY))
            .expect("a valid checkpoint");
        for commands in [&mut commands, &mut restored] {
            commands.begin_batch(2, Timestamp(31 * DAY - MINUTE - 1));
            assert!(has(commands), "a day has not passed");
            commands.begin_batch(2, Timestamp(31 * DAY - MINUTE));
            assert!(!has(commands));
        }
    }
}
