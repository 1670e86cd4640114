//! Calls the WAL, and records each call in the model.
use super::{
    super::model::{Atom, Flow},
    Run,
};
use bytes::Bytes;
use corduroy_log::{
    LogId, PartitionId, Vote,
    wal::{EntryKind, PeerIdentity, WalEntry},
};
use futures::FutureExt as _;
use std::{future::Future, io, pin::Pin};
use tokio::sync::oneshot;

type PendingResult = Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

/// A call without an answer yet.
pub(super) struct Call {
    pub(super) what: &'static str,
    pub(super) flow: Flow,
    /// Number of atoms in its flow after the call.
    pub(super) end: usize,
    pub(super) answer: PendingResult,
}

impl<T: FnMut(&str)> Run<T> {
    /// Records a call, unless it was refused immediately.
    fn record_call(&mut self, what: &'static str, flow: Flow, atoms: Vec<Atom>, mut answer: PendingResult) {
        self.tally.calls += 1;
        let at_once = answer.as_mut().now_or_never();
        if let Some(Err(error)) = &at_once {
            // Data that had to be read for the call could not be read. If the whole log has failed, `revive_if_dead`
            // notices that.
            self.trace(format_args!("refused: {what}: {error}"));
            return;
        }
        let end = self.model.record_call(flow, atoms);
        let answer = if at_once.is_some() { Box::pin(async { Ok(()) }) } else { answer };
        self.waiting.push_back(Call { what, flow, end, answer });
    }

    pub(super) fn append(&mut self, at: usize, sizes: &[u32]) {
        let id = self.ids[at];
        let partition = self.model.now.partition(id);
        let first = if partition.start_is_unknown() && at % 2 == 1 { 7 } else { partition.next() };
        self.term += u64::from(sizes.len().is_multiple_of(3));
        let term = self.term;
        let entries: Vec<WalEntry> =
            sizes.iter().zip(first..).map(|(&size, index)| entry(id, term, index, size)).collect();
        let (sender, receiver) = oneshot::channel();
        // The receiver is gone once the run is over.
        self.log(at).append(entries.clone(), Box::new(move |result| drop(sender.send(result))));
        let answer = async { receiver.await.unwrap_or_else(|_| Err(io::Error::other("the node died"))) };
        self.tally.entries += entries.len() as u64;
        let flow = Flow::Partition(id);
        self.record_call(
            "append",
            flow,
            entries.into_iter().map(|entry| Atom::Entry(id, entry)).collect(),
            Box::pin(answer),
        );
    }

    pub(super) fn truncate(&mut self, at: usize, remove: u8) {
        let id = self.ids[at];
        let partition = self.model.now.partition(id);
        let removed = u64::from(remove).min(partition.entries.len() as u64);
        let first_removed = partition.next() - removed;
        let answer = self.log(at).truncate_after(first_removed.checked_sub(1));
        self.tally.truncations += u64::from(removed > 0);
        let atoms = if removed > 0 { vec![Atom::Truncate(id, first_removed)] } else { Vec::new() };
        self.record_call("truncate", Flow::Partition(id), atoms, Box::pin(answer));
    }

    pub(super) fn purge(&mut self, at: usize, forget: u8) {
        let id = self.ids[at];
        let partition = self.model.now.partition(id);
        let upto = match usize::from(forget).checked_sub(1) {
            Some(forget) => partition.entries.get(forget).map(|(entry, _)| entry.id),
            // Purges the same entries again.
            None => partition.purged,
        };
        let Some(upto) = upto else { return };
        let is_new = partition.purged != Some(upto);
        let answer = self.log(at).purge(upto);
        self.tally.purges += u64::from(is_new);
        let atoms = if is_new { vec![Atom::Purge(id, upto)] } else { Vec::new() };
        self.record_call("purge", Flow::Partition(id), atoms, Box::pin(answer));
    }

    pub(super) fn install(&mut self, at: usize, ahead: u8) {
        let id = self.ids[at];
        self.term += 1;
        let upto = LogId { term: self.term, index: self.model.now.partition(id).next() + u64::from(ahead) };
        let hash = [self.term as u8; 16];
        let answer = self.log(at).install(upto, hash);
        self.tally.purges += 1;
        self.record_call("install", Flow::Partition(id), vec![Atom::Install(id, upto, hash)], Box::pin(answer));
    }

    pub(super) fn reset(&mut self, at: usize) {
        let id = self.ids[at];
        let answer = self.log(at).reset();
        self.tally.resets += 1;
        self.model.record_committed(id, None);
        self.record_call("reset", Flow::Partition(id), vec![Atom::Reset(id)], Box::pin(answer));
    }

    pub(super) fn vote(&mut self, at: usize) {
        self.term += 1;
        let vote = Vote { term: self.term, node: 1 + self.term % 3, committed: self.term.is_multiple_of(2) };
        let answer = self.log(at).save_vote(vote);
        self.tally.votes += 1;
        let id = self.ids[at];
        self.record_call("vote", Flow::Partition(id), vec![Atom::Vote(id, vote)], Box::pin(answer));
    }

    pub(super) fn peer(&mut self, node: u8) {
        self.term += 1;
        let peer = PeerIdentity {
            node: node.into(),
            incarnation: [node; 16],
            boot_epoch: self.term,
            confirmed: self.term * 10,
        };
        let answer = self.wal.as_ref().expect("a node that is alive has a log").save_peer(peer);
        self.record_call("peer", Flow::Peers, vec![Atom::Peer(peer)], Box::pin(answer));
    }

    /// Saves the last entry as committed. The WAL does not report when this is on disk.
    pub(super) fn committed(&mut self, at: usize) {
        let last = self.log(at).last();
        if last.is_some() {
            self.model.record_committed(self.ids[at], last);
        }
        self.log(at).save_committed(last);
    }
}

/// An entry of `size` payload bytes that identify it.
fn entry(id: PartitionId, term: u64, index: u64, size: u32) -> WalEntry {
    let mark = format!("{id}: entry {index} of term {term}; ");
    let payload: Vec<u8> = mark.bytes().cycle().take(size as usize).collect();
    let kind = match (size, index % 5) {
        (0, _) => EntryKind::Blank,
        (_, 0) => EntryKind::Membership,
        _ => EntryKind::Batch,
    };
    WalEntry { id: LogId { term, index }, kind, crc: crc32c::crc32c(&payload), payload: Bytes::from(payload) }
}
