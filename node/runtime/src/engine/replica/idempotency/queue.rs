//! The executed commands whose idempotency keys a node has generated. They are kept only for minutes, so they stay in memory, in the
//! order of their expiry. Expiry times are *ages* of the partition: see the parent module.
use super::PastCommand;
use crate::service::CommandId;
use hashbrown::HashTable;
use imbl::Vector;
use xxhash_rust::xxh3::xxh3_64;

/// A queue with a hash table that finds its commands. A command takes 40 bytes, and about 10 in the hash table.
#[derive(Default)]
pub(super) struct Queue {
    /// Shares memory with the copies that checkpoints are written from.
    commands: Vector<(CommandId, PastCommand)>,
    /// Commands forgotten so far, which is the number of the first one that is kept.
    forgotten: u64,
    /// Numbers of the commands, by the hash of their keys.
    numbers: HashTable<u64>,
}

fn hash(id: &CommandId) -> u64 {
    xxh3_64(&id.0)
}

impl Queue {
    fn position(&self, id: &CommandId) -> Option<usize> {
        let position = |number: &u64| (number - self.forgotten) as usize;
        self.numbers.find(hash(id), |number| self.commands[position(number)].0 == *id).map(position)
    }

    pub(super) fn get(&self, id: &CommandId) -> Option<PastCommand> {
        self.position(id).map(|position| self.commands[position].1)
    }

    pub(super) fn get_mut(&mut self, id: &CommandId) -> Option<&mut PastCommand> {
        self.position(id).map(|position| &mut self.commands[position].1)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(CommandId, PastCommand)> {
        self.commands.iter()
    }

    /// A copy that shares its memory.
    pub(super) fn copy(&self) -> Vector<(CommandId, PastCommand)> {
        self.commands.clone()
    }

    /// Adds a command with a key that the queue does not have.
    pub(super) fn push(&mut self, id: CommandId, past: PastCommand) {
        let number = self.forgotten + self.commands.len() as u64;
        self.commands.push_back((id, past));
        let rehash = |number: &u64| hash(&self.commands[(number - self.forgotten) as usize].0);
        self.numbers.insert_unique(hash(&id), number, rehash);
    }

    /// Forgets the commands at the front that have expired at this age.
    pub(super) fn expire(&mut self, age: u64) {
        while let Some((id, _)) = self.commands.front().filter(|(_, past)| past.expires <= age) {
            if let Ok(entry) = self.numbers.find_entry(hash(id), |number| *number == self.forgotten) {
                entry.remove();
            }
            self.commands.pop_front();
            self.forgotten += 1;
        }
    }
}
