//! Which followers have answered a message that was sent after a read began (Ongaro's dissertation, 6.4).
//!
//! openraft checks that, too, but matches answers to messages by log id. An append that has only a commit index has the log id of the one
//! before it. So an old answer to that one counts as new, and would let a deposed leader serve a linearizable read.
use crate::{id::NodeId, vitals::VoterSets};
use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::Notify;

/// Each read begins a round. A message belongs to the round in which it is sent.
#[derive(Default)]
pub(crate) struct ReadRounds {
    current: AtomicU64,
    /// The last round in which each follower has accepted this node as its leader.
    confirmed: Mutex<BTreeMap<NodeId, u64>>,
    changed: Notify,
}

impl ReadRounds {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.confirmed.lock().expect("no panic while it is locked")
    }

    pub(crate) fn begin(&self) -> u64 {
        self.current.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(super) fn current(&self) -> u64 {
        self.current.load(Ordering::SeqCst)
    }

    pub(super) fn confirm(&self, follower: NodeId, round: u64) {
        let mut confirmed = self.lock();
        if confirmed.get(&follower).is_none_or(|known| *known < round) {
            confirmed.insert(follower, round);
            self.changed.notify_waiters();
        }
    }

    /// Waits until the followers that have confirmed a round are a majority, together with their leader.
    pub(crate) async fn await_majority(&self, round: u64, leader: NodeId, voters: impl Fn() -> VoterSets) {
        loop {
            let changed = self.changed.notified();
            if voters().has_majority(|node| node == leader || self.lock().get(&node) >= Some(&round)) {
                return;
            }
            changed.await;
        }
    }
}
