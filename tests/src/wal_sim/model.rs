//! The model of a WAL: the list of all calls of each partition, frame by frame, and the state after any prefix of it.
use corduroy_log::{
    LogId, NodeId, PartitionId, Vote,
    wal::{Identity, LogHash, PeerIdentity, WalEntry},
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The part of a call that is one frame on disk, which is present as a whole or not at all.
#[derive(Clone, Debug)]
pub(super) enum Atom {
    Entry(PartitionId, WalEntry),
    /// Removes the entries from this index on.
    Truncate(PartitionId, u64),
    Purge(PartitionId, LogId),
    Install(PartitionId, LogId, LogHash),
    Reset(PartitionId),
    Vote(PartitionId, Vote),
    Peer(PeerIdentity),
}

/// State of one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Partition {
    pub(super) vote: Option<Vote>,
    last_before_reset: Option<LogId>,
    pub(super) purged: Option<LogId>,
    purged_hash: LogHash,
    /// Index of the first entry, if nothing was purged.
    begins: u64,
    /// Entries, each with the log hash after it.
    pub(super) entries: VecDeque<(WalEntry, LogHash)>,
}

impl Partition {
    pub(super) fn first(&self) -> u64 {
        self.purged.map_or(self.begins, |id| id.index + 1)
    }

    pub(super) fn next(&self) -> u64 {
        self.first() + self.entries.len() as u64
    }

    /// Whether the log is empty and was never purged, so that any index may be the first.
    pub(super) fn start_is_unknown(&self) -> bool {
        self.entries.is_empty() && self.purged.is_none()
    }

    pub(super) fn get(&self, index: u64) -> Option<&WalEntry> {
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.entries.get(at).map(|(entry, _)| entry)
    }

    pub(super) fn summary(&self) -> PartitionSummary {
        let last = self.entries.back();
        PartitionSummary {
            vote: self.vote,
            last_before_reset: self.last_before_reset,
            purged: self.purged,
            last: last.map(|(entry, _)| entry.id).or(self.purged),
            hash: last.map_or(self.purged_hash, |(_, hash)| *hash),
        }
    }

    fn push(&mut self, entry: WalEntry) {
        if self.start_is_unknown() {
            self.begins = entry.id.index;
        }
        let hash = log_hash(&self.summary().hash, &entry);
        self.entries.push_back((entry, hash));
    }

    fn purge(&mut self, upto: LogId) {
        while self.entries.front().is_some_and(|(entry, _)| entry.id.index <= upto.index) {
            self.purged_hash = self.entries.pop_front().expect("there is a front").1;
        }
        self.purged = Some(upto);
    }
}

/// The visible state of a partition. The log hash stands for the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionSummary {
    pub(super) vote: Option<Vote>,
    pub(super) last_before_reset: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    pub(super) hash: LogHash,
}

/// The visible state of a WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WalSummary {
    pub(super) partitions: BTreeMap<PartitionId, PartitionSummary>,
    pub(super) peers: BTreeMap<NodeId, PeerIdentity>,
}

/// State of all partitions, and the known identities of peers.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    partitions: BTreeMap<PartitionId, Partition>,
    peers: BTreeMap<NodeId, PeerIdentity>,
}

impl State {
    pub(super) fn partition(&mut self, id: PartitionId) -> &mut Partition {
        self.partitions.entry(id).or_default()
    }

    pub(super) fn apply(&mut self, atom: &Atom) {
        match atom {
            Atom::Entry(id, entry) => self.partition(*id).push(entry.clone()),
            Atom::Truncate(id, first_removed) => {
                let partition = self.partition(*id);
                let kept = first_removed - partition.first();
                partition.entries.truncate(kept as usize);
            }
            Atom::Purge(id, upto) => self.partition(*id).purge(*upto),
            Atom::Install(id, upto, hash) => {
                let partition = self.partition(*id);
                partition.entries.clear();
                partition.purged = Some(*upto);
                partition.purged_hash = *hash;
            }
            Atom::Reset(id) => {
                let partition = self.partition(*id);
                let PartitionSummary { vote, last_before_reset, last, .. } = partition.summary();
                let last_before_reset = last_before_reset.max(Some(last.unwrap_or_default()));
                *partition = Partition { vote, last_before_reset, ..Partition::default() };
            }
            Atom::Vote(id, vote) => self.partition(*id).vote = Some(*vote),
            Atom::Peer(peer) => drop(self.peers.insert(peer.node, *peer)),
        }
    }

    /// Whether the state of a flow equals the one found in the WAL.
    fn matches(&self, flow: Flow, found: &WalSummary) -> bool {
        match flow {
            Flow::Partition(id) => {
                let ours = self.partitions.get(&id).map(Partition::summary).unwrap_or_default();
                ours == found.partitions.get(&id).copied().unwrap_or_default()
            }
            Flow::Peers => self.peers == found.peers,
        }
    }
}

/// A sequence of calls that the WAL keeps in order. Calls of different flows have no order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Flow {
    Partition(PartitionId),
    Peers,
}

/// Number of atoms of each flow.
pub(super) type Counts = BTreeMap<Flow, usize>;

/// The calls of one flow.
#[derive(Clone, Debug, Default)]
struct FlowCalls {
    atoms: Vec<Atom>,
    /// Number of atoms after each call.
    ends: Vec<usize>,
    /// Number of atoms that must survive a crash.
    floor: usize,
}

impl FlowCalls {
    /// Length of the longest prefix that gives the state found in the WAL and has at least `lowest` atoms.
    fn longest_prefix(&self, flow: Flow, found: &WalSummary, lowest: usize) -> Option<usize> {
        let mut state = State::default();
        let mut prefix = None;
        for count in 0..=self.atoms.len() {
            if count > 0 {
                state.apply(&self.atoms[count - 1]);
            }
            if count >= lowest && state.matches(flow, found) {
                prefix = Some(count);
            }
        }
        prefix
    }
}

/// All calls, and how many of them must survive a crash.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    flows: BTreeMap<Flow, FlowCalls>,
    /// The state after all calls, which a running WAL shows immediately.
    pub(super) now: State,
    /// Sequence numbers reported as durable, each with the floors at that time.
    known: Vec<(u64, Counts)>,
    committed: BTreeMap<PartitionId, CommittedMarks>,
    /// Identity found by the last start.
    identity: Option<Identity>,
}

/// The committed marks saved for a partition.
#[derive(Clone, Debug, Default)]
struct CommittedMarks {
    /// The mark that the last recovery found.
    found: Option<LogId>,
    /// The marks saved since, in order. `None`: a reset.
    since: Vec<Option<LogId>>,
    /// All marks ever saved.
    ever: BTreeSet<LogId>,
}

/// How the recovered state differs from the acknowledged calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RecoveryOutcome {
    /// Calls without an acknowledgement are present.
    pub(super) kept: bool,
    /// Calls without an acknowledgement are missing.
    pub(super) lost: bool,
    /// A part of a call is present.
    pub(super) half: bool,
    /// Acknowledged calls are missing, which is allowed only after damage behind the last durable mark.
    pub(super) unmarked: bool,
}

impl Model {
    /// Adds a call, and returns the number of atoms in its flow.
    pub(super) fn record_call(&mut self, flow: Flow, atoms: Vec<Atom>) -> usize {
        for atom in &atoms {
            self.now.apply(atom);
        }
        let calls = self.flows.entry(flow).or_default();
        calls.atoms.extend(atoms);
        calls.ends.push(calls.atoms.len());
        calls.atoms.len()
    }

    /// Records that the first `atoms` atoms of a flow are durable.
    pub(super) fn record_ack(&mut self, flow: Flow, atoms: usize) {
        let calls = self.flows.entry(flow).or_default();
        calls.floor = calls.floor.max(atoms);
    }

    /// A visible vote or peer is durable, and so is every earlier call of its flow.
    pub(super) fn observe_durable(&mut self, found: &WalSummary) {
        let visible = |atom: &Atom| match atom {
            Atom::Vote(id, vote) => found.partitions.get(id).is_some_and(|summary| summary.vote == Some(*vote)),
            Atom::Peer(peer) => found.peers.get(&peer.node) == Some(peer),
            _ => false,
        };
        for calls in self.flows.values_mut() {
            if let Some(at) = calls.atoms[calls.floor..].iter().rposition(visible) {
                calls.floor += at + 1;
            }
        }
    }

    pub(super) fn durable_sequence(&mut self, sequence: u64) {
        let floors = self.floors();
        match self.known.last_mut() {
            Some((known, before)) if *known == sequence => *before = floors,
            _ => self.known.push((sequence, floors)),
        }
    }

    pub(super) fn highest_sequence(&self) -> u64 {
        self.known.last().map_or(0, |(sequence, _)| *sequence)
    }

    pub(super) fn forget_sequences_after(&mut self, sequence: u64) {
        self.known.retain(|&(known, _)| known <= sequence);
    }

    /// The atoms that must be present if the disk marks only this sequence number as durable.
    pub(super) fn floors_at(&self, sequence: u64) -> Counts {
        let at = self.known.partition_point(|(known, _)| *known <= sequence);
        at.checked_sub(1).map(|at| self.known[at].1.clone()).unwrap_or_default()
    }

    /// The atoms that must survive a crash.
    pub(super) fn floors(&self) -> Counts {
        self.flows.iter().map(|(flow, calls)| (*flow, calls.floor)).collect()
    }

    pub(super) fn record_committed(&mut self, id: PartitionId, at: Option<LogId>) {
        let committed = self.committed.entry(id).or_default();
        committed.since.push(at);
        committed.ever.extend(at);
    }

    /// Whether a recovery may find this committed mark. `closed`: the WAL was closed cleanly. `damaged`: an older mark
    /// is valid, too.
    pub(super) fn accepts_committed(
        &mut self,
        id: PartitionId,
        found: Option<LogId>,
        closed: bool,
        damaged: bool,
    ) -> bool {
        let committed = self.committed.entry(id).or_default();
        let mut possible = vec![std::mem::replace(&mut committed.found, found)];
        possible.append(&mut committed.since);
        match (damaged, closed) {
            (true, _) => found.is_none_or(|found| committed.ever.contains(&found)),
            (false, true) => possible.last() == Some(&found),
            (false, false) => possible.contains(&found),
        }
    }

    /// Whether a start may find this identity: the same incarnation, a higher boot epoch than ever before, and `joined`
    /// since the first start.
    pub(super) fn accepts_identity(&mut self, found: Identity) -> bool {
        self.identity.replace(found).is_none_or(|before| {
            found.incarnation == before.incarnation && found.boot_epoch > before.boot_epoch && found.joined
        })
    }

    /// Replaces the model by the recovered state: in each flow the longest prefix that gives `found` and has at least
    /// `lowest` atoms. Returns `None` if there is none.
    pub(super) fn recover(&mut self, found: &WalSummary, lowest: &Counts) -> Option<RecoveryOutcome> {
        let nothing = PartitionSummary::default();
        let known = |id: &PartitionId| self.flows.contains_key(&Flow::Partition(*id));
        let foreign = found.partitions.iter().any(|(id, summary)| *summary != nothing && !known(id));
        if foreign || !found.peers.is_empty() && !self.flows.contains_key(&Flow::Peers) {
            return None;
        }
        let longest = |(flow, calls): (&Flow, &FlowCalls)| {
            let lowest = lowest.get(flow).copied().unwrap_or_default().min(calls.floor);
            Some((*flow, calls.longest_prefix(*flow, found, lowest)?))
        };
        let counts = self.flows.iter().map(longest).collect::<Option<Counts>>()?;
        let mut recovered = RecoveryOutcome::default();
        self.now = State::default();
        for (flow, calls) in &mut self.flows {
            let count = counts[flow];
            recovered.kept |= count > calls.floor;
            recovered.lost |= count < calls.atoms.len();
            recovered.half |= count > 0 && !calls.ends.contains(&count);
            recovered.unmarked |= count < calls.floor;
            calls.atoms.truncate(count);
            calls.ends.retain(|&end| end <= count);
            calls.floor = count;
            calls.atoms.iter().for_each(|atom| self.now.apply(atom));
        }
        self.known.retain(|(_, floors)| floors.iter().all(|(flow, floor)| *floor <= counts[flow]));
        Some(recovered)
    }
}

/// The log hash as defined in `docs/internals/disk-format.md`.
fn log_hash(before: &LogHash, entry: &WalEntry) -> LogHash {
    let mut bytes = before.to_vec();
    bytes.extend(entry.id.index.to_le_bytes());
    bytes.extend(entry.id.term.to_le_bytes());
    bytes.extend(entry.crc.to_le_bytes());
    xxhash_rust::xxh3::xxh3_128(&bytes).to_le_bytes()
}
