//! Checks consensus invariants every few virtual milliseconds.
//!
//! - A partition has at most one leader per term.
//! - Logs are equal up to the commit: each replica has the entries that the first replica committed.
//! - Term, durable vote and commit never decrease, and a node votes once in a term.
//! - Groups stop and nodes halt only because of a fault, or because the node has left the cluster.
//! - A damaged node has everything that was committed and durable on it, or does not run.
//! - Newly committed entries are durable on a majority. While the members of a partition change, no replica without
//!   them can be elected, and no two leaders by different nodes ([`super::quorums`]). The WALs are asked first, then
//!   the disks are read.
use super::{
    damage,
    group::Group,
    run::Run,
    tally::Event,
    violation::{CheckResult, Invariant, Violation},
};
use corduroy_log::{Halt, Log, LogId, NodeId, PartitionId, Term, Vote, testing::Probe, wal::WalStats};
use std::{collections::BTreeMap, sync::Arc};

/// Interval between listings of a node's partitions, in checks.
const RELIST: u64 = 16;

/// The observed state of the cluster. Nodes have the ids that the cluster gave them, so a machine with a new disk is
/// another node.
pub(super) struct Watch {
    pub(super) run: Arc<Run>,
    looks: u64,
    nodes: BTreeMap<NodeId, ObservedNode>,
    pub(super) partitions: BTreeMap<PartitionId, Group>,
    votes: BTreeMap<(NodeId, PartitionId), Vote>,
    /// The incarnation of each node's data directory.
    pub(super) incarnations: BTreeMap<NodeId, [u8; 16]>,
}

/// A node since its last start.
struct ObservedNode {
    boot_epoch: u64,
    /// The counters of its WAL at the last listing.
    stats: WalStats,
    /// Entries repaired until then.
    repaired: u64,
    replicas: Vec<(Probe, Replica)>,
}

/// The observed state of a replica since the last start of its node.
#[derive(Clone, Copy, Default)]
struct Replica {
    term: Term,
    committed: Option<LogId>,
    /// The last entry at the last check. `None` before the first one.
    last: Option<Option<LogId>>,
}

impl Watch {
    pub(super) fn new(run: &Arc<Run>) -> Self {
        Watch {
            run: run.clone(),
            looks: 0,
            nodes: BTreeMap::new(),
            partitions: BTreeMap::new(),
            votes: BTreeMap::new(),
            incarnations: BTreeMap::new(),
        }
    }

    /// Adds the final counts to the tally.
    pub(super) fn count(&self) {
        let led_by = |group: &Group| group.leaders.values().collect::<std::collections::BTreeSet<_>>().len();
        let (leaders, committed) = self.partitions.values().fold((0, 0), |(leaders, committed), group| {
            (leaders + group.leaders.len(), committed + group.committed.len())
        });
        let moved = self.partitions.values().filter(|group| led_by(group) > 1).count();
        let reassigned = self.partitions.values().filter(|group| group.memberships() > 1).count();
        let tally = &mut self.run.state().tally;
        tally.note(Event::Leadership, leaders as u64);
        tally.note(Event::Committed, committed as u64);
        tally.note(Event::Moved, moved as u64);
        tally.note(Event::Reassigned, reassigned as u64);
    }

    /// Checks every running replica.
    pub(super) fn check(&mut self) {
        self.looks += 1;
        let run = self.run.clone();
        for machine in run.machines() {
            let Some(log) = run.cluster.log(machine) else {
                if let Some(halt) = run.sim().halted(machine) {
                    check_halt(&run, machine, &halt);
                }
                continue;
            };
            let node = log.node();
            let known = self.nodes.get(&node).is_some_and(|watched| watched.boot_epoch == log.boot_epoch());
            if !known || self.looks.is_multiple_of(RELIST) {
                self.list(&log);
            }
            let Some(mut watched) = self.nodes.remove(&node) else { continue };
            for (probe, replica) in &mut watched.replicas {
                if let Err(Violation { invariant, detail }) = self.check_replica(&log, probe, replica) {
                    run.fail(invariant, format_args!("{} on node {node}: {detail}", probe.name()));
                }
            }
            self.nodes.insert(node, watched);
        }
        // A node that has died or was not listed yet may have more entries than observed. Its disk shows them.
        if !self.looks_safe() {
            self.read_disks();
        }
    }

    /// Whether the observed logs show that committed entries cannot be lost. Checks only partitions with new entries or
    /// members.
    fn looks_safe(&mut self) -> bool {
        let absent = self.run.state().gone.clone();
        let mut all = true;
        for group in self.partitions.values_mut() {
            if group.has_news() {
                all &= group.looks_safe(&absent);
            }
        }
        all
    }

    /// Lists the partitions of all running nodes.
    pub(super) fn list_all(&mut self) {
        for machine in self.run.machines() {
            if let Some(log) = self.run.cluster.log(machine) {
                self.list(&log);
            }
        }
    }

    fn list(&mut self, log: &Log) {
        let (node, boot_epoch, stats) = (log.node(), log.boot_epoch(), log.wal_stats());
        let before = self.nodes.remove(&node).filter(|watched| watched.boot_epoch == boot_epoch);
        let at_start = WalStats { segment: stats.segment, ..WalStats::default() };
        let earlier = before.as_ref().map_or(at_start, |watched| watched.stats);
        let repaired_before = before.as_ref().map_or(0, |watched| watched.repaired);
        let repaired = log.damage().repaired;
        // A replica that has moved away and back begins again.
        let is_open = |(probe, _): &&(Probe, Replica)| !probe.is_closed();
        let mut known: BTreeMap<PartitionId, Replica> = before
            .map(|watched| {
                watched.replicas.iter().filter(is_open).map(|(probe, replica)| (probe.id(), *replica)).collect()
            })
            .unwrap_or_default();
        let mut state = self.run.state();
        state.tally.note(Event::Rotation, stats.segment - earlier.segment);
        state.tally.note(Event::Deleted, stats.deleted_segments - earlier.deleted_segments);
        state.tally.note(Event::Relocated, stats.relocated_bytes - earlier.relocated_bytes);
        state.tally.note(Event::Repaired, repaired - repaired_before);
        let much = 2 * self.run.settings.limits.segment_bytes;
        if earlier.bytes <= much && stats.bytes > much {
            state.tally.note(Event::Outgrown, 1);
        }
        let mut replicas = Vec::new();
        for partition in log.partitions() {
            let group = self.partitions.entry(partition.id()).or_default();
            if group.name.is_empty() {
                group.name = partition.name();
            }
            let replica = known.remove(&partition.id());
            let probe = Probe::new(partition);
            if replica.is_none() && probe.restored().is_some() {
                state.tally.note(Event::Restored, 1);
            }
            replicas.push((probe, replica.unwrap_or_default()));
        }
        drop(state);
        self.nodes.insert(node, ObservedNode { boot_epoch, stats, repaired, replicas });
    }

    fn check_replica(&mut self, log: &Log, probe: &Probe, replica: &mut Replica) -> CheckResult {
        let wrong = |invariant, what: String| Err(Violation::new(invariant, what));
        let node = log.node();
        let glimpse = probe.status();
        let group = self.partitions.entry(probe.id()).or_default();
        if let Some(term) = glimpse.leader_term {
            let leader = *group.leaders.entry(term).or_insert_with(|| {
                self.run.sim().trace(format_args!("node {node} leads {} in term {term}", probe.name()));
                node
            });
            if leader != node {
                return wrong(Invariant::OneLeader, format!("node {leader} leads in the same term {term}"));
            }
        }
        if glimpse.term < replica.term {
            let what = format!("the term decreased from {} to {}", replica.term, glimpse.term);
            return wrong(Invariant::NothingGoesBack, what);
        }
        replica.term = glimpse.term;
        let is_refilling = probe.last_durable() < probe.last_before_reset();
        if is_refilling {
            group.note_reset(node, probe.last_before_reset());
        } else if let Some(last) = probe.last_durable() {
            group.logs.entry(node).or_default().last = Some(last);
        }
        // Purged entries that this replica never had came in a snapshot.
        let purged = probe.purged();
        let had = replica.last.replace(probe.last());
        if had.is_some_and(|had| had.map(|id| id.index) < purged.map(|id| id.index)) {
            self.run.state().tally.note(Event::Installed, 1);
        }
        // In most runs the members never change.
        let is_known = group.logs.get(&node).is_some_and(|log| log.membership.is_some());
        if (self.run.settings.spares > 0 || self.run.settings.has_learners() || !is_known)
            && !is_refilling
            && let Some(membership) = probe.membership()
        {
            group.note_membership(node, membership.entry, membership.voters);
        }
        let vote = probe.vote();
        if let (None, Some(before)) = (vote, self.votes.get(&(node, probe.id()))) {
            return wrong(Invariant::NothingGoesBack, format!("the durable vote {before:?} is gone"));
        }
        if let Some(vote) = vote {
            let before = *self.votes.entry((node, probe.id())).or_insert(vote);
            let twice = vote.term == before.term && vote.node != before.node && !vote.committed;
            if vote.term < before.term || twice {
                let what = format!("the durable vote changed from {before:?} to {vote:?}");
                return wrong(Invariant::NothingGoesBack, what);
            }
            self.votes.insert((node, probe.id()), vote);
        }
        if let Some(damaged) = self.run.state().damaged.as_ref().filter(|damaged| damaged.node == node)
            && let Some(had) = damaged.must_have(probe.id(), |index| group.committed.get(index as usize).copied())
            && probe.last().is_none_or(|last| last.index < had.index)
        {
            let what = format!("its damaged log opened, but ends with {:?}, before {had}", probe.last());
            return wrong(Invariant::Damage, what);
        }
        if glimpse.committed < replica.committed {
            let what = format!("the commit decreased from {:?} to {:?}", replica.committed, glimpse.committed);
            return wrong(Invariant::NothingGoesBack, what);
        }
        let Some(committed) = glimpse.committed else { return Ok(()) };
        let next = replica.committed.map_or(0, |id| id.index + 1);
        for index in next..=committed.index {
            // A purged entry cannot be compared.
            let Some(id) = probe.log_id(index) else { continue };
            match group.committed.get(index as usize) {
                Some(term) if *term != id.term => {
                    let what = format!("entry {id} is committed, but another replica committed {index}@{term}");
                    return wrong(Invariant::EqualLogs, what);
                }
                Some(_) => {}
                None if group.committed.len() as u64 == index => group.committed.push(id.term),
                None => {
                    let seen = group.committed.len();
                    let what = format!("entry {id} is committed, but only {seen} entries before it were observed");
                    return wrong(Invariant::EqualLogs, what);
                }
            }
        }
        replica.committed = Some(committed);
        // A group also stops when its topic is deleted, or its replica moves away. Then the node no longer hosts it.
        let hosted = || !probe.is_closed() && log.partitions().iter().any(|partition| partition.id() == probe.id());
        let damaged = self.run.state().is_damaged(node);
        if glimpse.stopped && !damaged && hosted() {
            return wrong(Invariant::GroupsRun, "the group has stopped".into());
        }
        Ok(())
    }
}

/// Checks the reason for which a node has halted. One that has left the cluster is no longer watched.
fn check_halt(run: &Run, machine: NodeId, halt: &Halt) {
    if matches!(halt, Halt::Removed(_)) && run.note_removed(machine) {
        return;
    }
    let (may_halt, damaged, lost) = {
        let state = run.state();
        (state.may_halt.contains(&machine), state.is_damaged(machine), state.is_lost(machine))
    };
    if damaged && !lost && !may_halt {
        damage::check_refusal(run, machine, halt, None);
    } else if !damaged && !may_halt {
        run.fail(Invariant::Halts, format_args!("node {machine} halted without a fault: {halt}"));
    }
}
