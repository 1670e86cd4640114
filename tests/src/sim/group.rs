//! One partition over all of its replicas and their restarts, as [`super::watch`] has seen it.
use super::{
    quorums::{Candidate, find_loss, find_split},
    violation::{CheckResult, Invariant, Violation},
};
use corduroy_log::{LogId, NodeId, Term, wal::WalEntry};
use std::collections::{BTreeMap, BTreeSet};

/// How many entries a node may lack when it gets a vote. Twice what the product allows, because entries are appended in
/// the meantime.
const MAX_LAG: u64 = 128;

/// A partition.
#[derive(Default)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) leaders: BTreeMap<Term, NodeId>,
    /// The term of each committed entry.
    pub(super) committed: Vec<Term>,
    /// The first entry, which must be the same on all replicas.
    pub(super) first: Option<WalEntry>,
    /// What each replica has on its disk, by node. A dead node may have a little more.
    pub(super) logs: BTreeMap<NodeId, DurableLog>,
    /// The voter sets of each membership, by its entry.
    memberships: BTreeMap<LogId, Vec<Vec<NodeId>>>,
    /// Nodes that have just got a vote, and the index up to which they must have all entries.
    pub(super) promoted: Vec<(NodeId, u64)>,
    /// Number of committed entries at the last check.
    checked: usize,
    /// Whether the last membership on a disk has changed since the last check.
    changed: bool,
}

/// The durable part of a replica's log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DurableLog {
    /// The last entry.
    pub(super) last: Option<LogId>,
    /// The last entry with a membership.
    pub(super) membership: Option<LogId>,
}

impl Group {
    /// The last committed entry.
    pub(super) fn newest(&self) -> Option<LogId> {
        let index = self.committed.len().checked_sub(1)?;
        Some(LogId { term: self.committed[index], index: index as u64 })
    }

    /// Number of memberships that the partition has had.
    pub(super) fn memberships(&self) -> usize {
        self.memberships.len()
    }

    /// Records the last membership in the log of a running replica. It may not be durable yet.
    pub(super) fn note_membership(&mut self, node: NodeId, entry: LogId, voters: Vec<Vec<NodeId>>) {
        if !self.memberships.contains_key(&entry) {
            if let Some((_, before)) = self.memberships.range(..entry).next_back() {
                let is_new = |node: &NodeId| !before.iter().flatten().any(|voter| voter == node);
                let needed = entry.index.saturating_sub(MAX_LAG);
                self.promoted.extend(voters.iter().flatten().copied().filter(is_new).map(|node| (node, needed)));
            }
            self.memberships.insert(entry, voters);
        }
        let log = self.logs.entry(node).or_default();
        if Some(entry) <= log.last && log.membership != Some(entry) {
            log.membership = Some(entry);
            self.changed = true;
        }
    }

    /// Records what is on the disk of a replica. `has`: whether an entry is there.
    pub(super) fn note_disk(&mut self, node: NodeId, last: Option<LogId>, has: impl Fn(LogId) -> bool) {
        let is_only = self.memberships.len() == 1;
        let mut newest_first = self.memberships.keys().rev().copied();
        let membership = newest_first.find(|entry| Some(*entry) <= last && (is_only || has(*entry)));
        self.logs.insert(node, DurableLog { last, membership });
    }

    /// Records a replica that has not caught up since its log was reset. It votes as if its log still ended with `last`,
    /// and cannot be elected.
    pub(super) fn note_reset(&mut self, node: NodeId, last: Option<LogId>) {
        self.logs.insert(node, DurableLog { last, membership: None });
    }

    /// Whether there are new committed entries or memberships since the last call.
    pub(super) fn has_news(&mut self) -> bool {
        let checked = std::mem::replace(&mut self.checked, self.committed.len());
        let changed = std::mem::take(&mut self.changed);
        changed || checked < self.committed.len() || !self.promoted.is_empty()
    }

    /// Whether the known logs show that nothing can be lost. If not, the disks may have more.
    pub(super) fn looks_safe(&mut self, absent: &BTreeSet<NodeId>) -> bool {
        let newest = self.newest().unwrap_or_default();
        let has_newest = |last: LogId| last.index >= newest.index && last.term >= newest.term;
        let current = self.logs.iter().filter(|(_, log)| log.last.is_some_and(has_newest)).map(|(node, _)| *node);
        let is_safe = self.check_voters(absent, &current.collect()).is_ok();
        if is_safe {
            self.promoted.clear();
        }
        is_safe
    }

    /// Checks that committed entries cannot be lost, and that only nodes vote that have caught up. `current` nodes have
    /// the last committed entry. `absent` ones have left the cluster, or have no readable disk.
    pub(super) fn check_voters(&self, absent: &BTreeSet<NodeId>, current: &BTreeSet<NodeId>) -> CheckResult {
        let replicas = self.candidates(absent, current);
        if let Some(newest) = self.newest()
            && let Some(how) = find_loss(&replicas)
        {
            return Err(Violation::new(Invariant::Durable, format_args!("entry {newest} is committed, but {how}")));
        }
        if let Some((one, other)) = find_split(&replicas) {
            let what = format_args!("two leaders could be elected: {one}, and {other}");
            return Err(Violation::new(Invariant::Voters, what));
        }
        for (node, needed) in self.promoted.iter().filter(|(node, _)| !absent.contains(node)) {
            let end = self.logs.get(node).and_then(|log| log.last).map_or(0, |last| last.index);
            if end < *needed {
                let what = format_args!("node {node} got a vote, but its log ends at entry {end}, before {needed}");
                return Err(Violation::new(Invariant::Voters, what));
            }
        }
        Ok(())
    }

    /// All replicas and voters, except those that are absent.
    fn candidates(&self, absent: &BTreeSet<NodeId>, current: &BTreeSet<NodeId>) -> Vec<Candidate<'_>> {
        let voters = self.memberships.values().flatten().flatten();
        let nodes: BTreeSet<NodeId> =
            self.logs.keys().chain(voters).copied().filter(|node| !absent.contains(node)).collect();
        let candidate = |node| {
            let DurableLog { last, membership } = self.logs.get(&node).copied().unwrap_or_default();
            let voters = membership.and_then(|entry| self.memberships.get(&entry)).map_or(&[][..], Vec::as_slice);
            Candidate { node, last, voters, is_current: current.contains(&node) }
        };
        nodes.into_iter().map(candidate).collect()
    }
}
