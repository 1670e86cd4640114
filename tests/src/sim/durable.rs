//! Reads the disks as a power cut at this moment would leave them, with the code that reads data directories offline.
//! Committed entries must be on enough disks, and no durable entry may have a later term than the durable vote. Each
//! node has one data directory, and all replicas of a partition begin with the same entry.
use super::{
    tally::Event,
    violation::{Invariant, Violation},
    watch::Watch,
};
use corduroy_log::{
    LogId, NodeId, PartitionId,
    wal::{OfflinePartition, OfflineWal, read_offline},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

impl Watch {
    /// Checks the durable content of every disk.
    pub(super) fn read_disks(&mut self) {
        self.run.state().tally.note(Event::DisksRead, 1);
        // The nodes whose disks have the last committed entry of a partition.
        let mut current: BTreeMap<PartitionId, BTreeSet<NodeId>> = BTreeMap::new();
        let mut absent = self.run.state().gone.clone();
        for machine in self.run.machines() {
            let disk = self.run.sim().durable_disk(machine);
            let wal = match read_offline(&disk, Path::new("/data")) {
                Ok(wal) => wal,
                // The original content of a damaged disk is unknown.
                Err(_) if self.run.state().is_damaged(machine) => {
                    absent.insert(machine);
                    continue;
                }
                Err(error) => {
                    let what = format_args!("the durable data of node {machine} is invalid: {error}");
                    self.run.fail(Invariant::Durable, what);
                    continue;
                }
            };
            self.check_identity(&wal);
            for found in wal.partitions() {
                if self.check_partition(&wal, &found) {
                    current.entry(found.id).or_default().insert(wal.identity().node);
                }
            }
        }
        for (id, group) in &mut self.partitions {
            let current = current.remove(id).unwrap_or_default();
            if let Err(Violation { invariant, detail }) = group.check_voters(&absent, &current) {
                self.run.fail(invariant, format_args!("{}: {detail}", group.name));
            }
            group.promoted.clear();
        }
    }

    /// Checks that a node has the same data directory as before, and that nobody else had its id.
    fn check_identity(&mut self, wal: &OfflineWal) {
        let identity = wal.identity();
        let before = *self.incarnations.entry(identity.node).or_insert(identity.incarnation);
        if before != identity.incarnation || self.run.state().gone.contains(&identity.node) {
            let what = format_args!("two data directories have had the id {}", identity.node);
            self.run.fail(Invariant::Identity, what);
        }
    }

    /// Checks one partition on a disk. Returns whether the last committed entry is there.
    fn check_partition(&mut self, wal: &OfflineWal, found: &OfflinePartition) -> bool {
        let run = self.run.clone();
        let node = wal.identity().node;
        let group = self.partitions.get_mut(&found.id);
        let name = group.as_ref().map_or("a new partition", |group| &group.name).to_owned();
        if found.last.is_some_and(|last| last.term > found.vote.map_or(0, |vote| vote.term)) {
            let OfflinePartition { last, vote, .. } = found;
            let what =
                format_args!("{name} on node {node}: entry {last:?} is durable, but the durable vote is {vote:?}");
            run.fail(Invariant::Durable, what);
        }
        let Some(group) = group else { return false };
        if found.last < found.last_before_reset {
            group.note_reset(node, found.last_before_reset);
            return found.last_before_reset >= group.newest();
        }
        let read = |index: u64| wal.entries(found.id, index..index + 1, 1).map(|entries| entries.into_iter().next());
        let has = |entry: LogId| {
            if found.purged.is_some_and(|purged| purged.index >= entry.index) {
                return true;
            }
            match read(entry.index) {
                Ok(read) => read.is_some_and(|read| read.id == entry),
                // The node has stored the entry, and a fault has destroyed it since.
                Err(_) => run.state().is_damaged(node) && found.last >= Some(entry),
            }
        };
        group.note_disk(node, found.last, has);
        // In most runs the members never change, so nobody could begin a log of its own.
        if run.settings.spares > 0
            && let Ok(Some(first)) = read(0)
            && *group.first.get_or_insert_with(|| first.clone()) != first
        {
            let what = format_args!("{name} on node {node} has another first entry than an earlier replica");
            run.fail(Invariant::Identity, what);
        }
        group.newest().is_some_and(has)
    }
}
