//! Numbers the calls to the coordinator of consumer groups, so that it can recognize repeated ones. A node repeats a call until it
//! is answered, so an earlier attempt may arrive late. A late heartbeat would bring back a member that has left. No I/O.
//!
//! **Invariant**: a coordinator executes each call at most once. It refuses a call that its sender has finished, or has sent to an
//! earlier term. The next coordinator may execute a call again if the sender still waits. That is harmless: the change is there
//! already, and at most the group's fencing number rises.
use super::AttemptError;
use corduroy_log::{NodeId, Term};
use corduroy_proto::groups::{GroupAnswer, GroupCallId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The calls that this node has sent.
#[derive(Debug, Default)]
pub(super) struct SentCalls(Mutex<Numbers>);

#[derive(Debug, Default)]
struct Numbers {
    last: u64,
    open: BTreeSet<u64>,
}

/// A call that is over when this is dropped.
pub(super) struct OpenCall<'a> {
    calls: &'a SentCalls,
    number: u64,
}

impl SentCalls {
    fn lock(&self) -> MutexGuard<'_, Numbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self) -> OpenCall<'_> {
        let Numbers { last, open } = &mut *self.lock();
        *last += 1;
        open.insert(*last);
        OpenCall { calls: self, number: *last }
    }
}

impl OpenCall<'_> {
    /// The id of an attempt at the coordinator of this term.
    pub(super) fn id(&self, node: NodeId, boot: u64, term: Term) -> GroupCallId {
        let first_open = *self.calls.lock().open.first().expect("this call is open");
        GroupCallId { node, boot, number: self.number, first_open, term }
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.calls.lock().open.remove(&self.number);
    }
}

/// Orders the calls of one node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct CallNumber {
    /// The start of the node.
    boot: u64,
    /// The number of the call since that start.
    number: u64,
}

/// The answers that a coordinator has given to calls that may still be open.
#[derive(Default)]
pub(super) struct AnsweredCalls {
    senders: BTreeMap<NodeId, Sender>,
    /// Calls whose changes are not stored yet.
    unstored: Vec<(NodeId, CallNumber)>,
}

#[derive(Default)]
struct Sender {
    first_open: CallNumber,
    answers: BTreeMap<CallNumber, GroupAnswer>,
}

impl AnsweredCalls {
    /// Answers an attempt in this term. Calls `execute` only for the first attempt of a call.
    pub(super) fn answer(
        &mut self,
        id: GroupCallId,
        term: Term,
        execute: impl FnOnce() -> GroupAnswer,
    ) -> Result<GroupAnswer, AttemptError> {
        let number = CallNumber { boot: id.boot, number: id.number };
        let sender = self.senders.entry(id.node).or_default();
        if id.term < term || number < sender.first_open {
            return Err(AttemptError::Outdated { term });
        }

        sender.first_open = sender.first_open.max(CallNumber { boot: id.boot, number: id.first_open });
        sender.answers = sender.answers.split_off(&sender.first_open);

        let answer = sender.answers.entry(number).or_insert_with(|| {
            self.unstored.push((id.node, number));
            execute()
        });
        Ok(answer.clone())
    }

    /// Ends a round. If its changes may not be stored, its calls must be executed again.
    pub(super) fn end_round(&mut self, is_stored: bool) {
        for (node, number) in self.unstored.drain(..).filter(|_| !is_stored) {
            self.senders.entry(node).or_default().answers.remove(&number);
        }
    }
}
