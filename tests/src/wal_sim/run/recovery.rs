//! Checks what a start recovers, or why it refuses to open.
use super::{
    super::{
        copies::{self, MetadataFile},
        fault::Crash,
        marks,
    },
    NODE, Run,
    faults::CopyDamage,
    outcome::{Stop, broken},
};
use corduroy_log::{
    Halt, OpenError,
    testing::{DiskImage, ImageFile},
    wal::{Identity, Wal, WalOptions},
    world::Disk,
};
use std::sync::Arc;

/// Opens a data directory as a node does: identity, WAL, then the `joined` flag. The lock may be dropped because no
/// other process opens the directory. Returns the identity as found on disk.
fn open(disk: &Arc<dyn Disk>, options: WalOptions, fresh: [u8; 16]) -> Result<(Identity, Wal), OpenError> {
    let dir = options.dir.clone();
    let (identity, _lock) = Identity::open(disk.as_ref(), &dir, options.cluster, options.node, fresh)?;
    let wal = Wal::open(disk, options)?;
    let mut joined = identity;
    let noted = joined.set_joined(disk.as_ref(), &dir);
    noted.map_err(|error| OpenError::Halt(Halt::DiskFailed(error.to_string())))?;
    Ok((identity, wal))
}

/// Whether the WAL was refused because of damage on the disk.
fn is_damage(error: &OpenError) -> bool {
    matches!(error, OpenError::Halt(Halt::Corrupt(_) | Halt::DataLoss(_)))
}

/// Whether two disks are equal, ignoring the copies of `but`.
fn equal(one: &DiskImage, other: &DiskImage, but: Option<MetadataFile>) -> bool {
    let counts = |file: &ImageFile<'_>| but.is_none_or(|ignored| !ignored.owns(file.path));
    one.files().filter(counts).eq(other.files().filter(counts))
}

impl<T: FnMut(&str)> Run<T> {
    /// Starts the node, and repeats this if the node dies or the disk fails meanwhile. `closed`: the WAL was closed
    /// cleanly.
    pub(super) async fn recover(&mut self, crash: Crash, closed: bool) -> Result<(), Stop> {
        let mut nested = crash.nested.into_iter();
        let mut failing = crash.failing;
        loop {
            self.sim.restart(NODE);
            let armed = nested.next();
            match armed {
                Some((operations, true)) => self.sim.power_cut_at(NODE, operations),
                Some((operations, false)) => self.sim.kill_at(NODE, operations),
                None => {
                    if let Some((call, nth, error)) = failing.take() {
                        self.sim.fail_disk(NODE, call, nth, error);
                    }
                }
            }
            let before = self.sim.copy_disk(NODE);
            let began = self.sim.disk_operations(NODE);
            self.starts = self.starts.wrapping_add(1);
            let disk = self.sim.env(NODE).disk;
            let options = self.options.clone();
            let fresh = [self.starts; 16];
            let opened = self.sim.spawn_on(NODE, async move { open(&disk, options, fresh) }).await;
            let Some(opened) = opened.ok().filter(|_| self.sim.is_alive(NODE)) else {
                self.tally.recovery_crashes += 1;
                self.trace(format_args!("died during the recovery"));
                if let Some(then) = self.next_crash.take() {
                    nested = then.nested.into_iter();
                }
                continue;
            };
            match opened {
                Ok((identity, wal)) => {
                    let operations = self.sim.disk_operations(NODE) - began;
                    self.longest_recovery = self.longest_recovery.max(operations);
                    self.sim.clear_disk_faults(NODE);
                    self.failures = self.sim.disk_failures(NODE).len();
                    self.check_copies(identity, &before)?;
                    self.check_recovery(wal, &before, closed && armed.is_none())?;
                    self.older = Some(before);
                    return Ok(());
                }
                Err(error) => self.check_refusal(&error, &before, crash.power)?,
            }
        }
    }

    /// Checks whether a start was refused for a valid reason, and prepares the next one.
    fn check_refusal(&mut self, error: &OpenError, before: &DiskImage, power: bool) -> Result<(), Stop> {
        self.trace(format_args!("refused to open: {error}"));
        let failed = self.sim.disk_failures(NODE).len() > self.failures;
        self.failures = self.sim.disk_failures(NODE).len();
        let called_so = matches!(error, OpenError::Halt(Halt::DiskFailed(_)) | OpenError::Io { .. });
        if failed && !called_so && self.log_damage.is_none() && self.copy_damage.is_none() {
            return broken("a disk failure is reported as one", error);
        }
        if failed && called_so {
            self.sim.clear_disk_faults(NODE);
            self.tally.failed_recoveries += 1;
            if self.full {
                self.space();
            }
            self.cut(power);
            return Ok(());
        }
        if let (Some(file), Some(damage)) = (copies::expected_refusal(before), self.copy_damage.take()) {
            return self.check_copies_refusal(file, &damage, error, before);
        }
        let Some(damage) = self.log_damage.take() else { return broken("an undamaged WAL opens", error) };
        if !is_damage(error) {
            return broken("damage is reported as damage", error);
        }
        // The identity counts all starts, including those that fail.
        if !equal(before, &self.sim.copy_disk(NODE), Some(MetadataFile::Identity)) {
            return broken("a refused WAL is not changed", error);
        }
        self.tally.damage_refused += 1;
        self.sim.kill(NODE);
        let Some(before) = damage.before else { return Err(Stop::Over) };
        self.sim.restore_disk(NODE, &before);
        Ok(())
    }

    /// Checks a start that was refused because of the copies of a file.
    fn check_copies_refusal(
        &mut self,
        file: MetadataFile,
        damage: &CopyDamage,
        error: &OpenError,
        before: &DiskImage,
    ) -> Result<(), Stop> {
        if !is_damage(error) || !error.to_string().contains(file.name()) {
            return broken("damage is reported as damage", error);
        }
        let counted = (file == MetadataFile::Manifest).then_some(MetadataFile::Identity);
        if !equal(before, &self.sim.copy_disk(NODE), counted) {
            return broken("a refused WAL is not changed", error);
        }
        match file {
            MetadataFile::Identity => self.tally.identity_refused += 1,
            MetadataFile::Manifest => self.tally.manifest_refused += 1,
        }
        self.sim.kill(NODE);
        self.sim.restore_disk(NODE, &damage.before);
        Ok(())
    }

    /// Checks the copies of identity and manifest after a successful start.
    fn check_copies(&mut self, identity: Identity, before: &DiskImage) -> Result<(), Stop> {
        if let Some(file) = copies::expected_refusal(before) {
            return broken("contradicting copies are refused", file.name());
        }
        let after = self.sim.copy_disk(NODE);
        if let Some(file) = MetadataFile::ALL.into_iter().find(|file| !file.is_whole(&after)) {
            return broken("a start repairs every copy", file.name());
        }
        if !self.model.accepts_identity(identity) {
            return broken("a start keeps the identity and raises its boot epoch", format_args!("{identity:?}"));
        }
        match self.copy_damage.take().map(|damage| damage.file) {
            Some(MetadataFile::Identity) => self.tally.identity_repaired += 1,
            Some(MetadataFile::Manifest) => self.tally.manifest_repaired += 1,
            None => {}
        }
        Ok(())
    }

    /// Checks that a recovery found every acknowledged call, and a prefix of the others.
    fn check_recovery(&mut self, wal: Wal, before: &DiskImage, closed: bool) -> Result<(), Stop> {
        let found = self.summarize(&wal);
        let closed = closed && self.log_damage.is_none();
        let mut lowest = self.model.floors();
        if self.log_damage.is_some() {
            lowest = self.model.floors_at(marks::highest(before).sequence);
            self.tally.damage_opened += 1;
        }
        let Some(recovered) = self.model.recover(&found, &lowest) else {
            return broken(
                "a recovery returns all acknowledged calls and a prefix of the others",
                format_args!("no prefix of the calls with at least {lowest:?} frames gives {found:?}"),
            );
        };
        if closed && recovered.lost {
            return broken("no call is lost after a clean close", format_args!("{found:?}"));
        }
        let sequence = wal.stats().durable_sequence;
        let highest = self.model.highest_sequence();
        if sequence < highest && self.log_damage.is_some() {
            self.model.forget_sequences_after(sequence);
        } else if sequence < highest {
            return broken("sequence numbers never decrease", format_args!("{sequence} after {highest}"));
        }
        for at in 0..self.ids.len() {
            let id = self.ids[at];
            let committed = wal.partition(id).committed();
            if !self.model.accepts_committed(id, committed, closed, self.log_damage.is_some()) {
                return broken("a recovered committed mark was saved before", format_args!("{id}: {committed:?}"));
            }
        }
        self.tally.recoveries += 1;
        self.tally.unacked_kept += u64::from(recovered.kept);
        self.tally.unacked_lost += u64::from(recovered.lost);
        self.tally.partial_calls += u64::from(recovered.half);
        self.tally.damage_unmarked += u64::from(recovered.unmarked);
        let numbers: Vec<u64> = marks::segments(before).iter().filter_map(|(path, _)| marks::number(path)).collect();
        self.tally.gaps += u64::from(numbers.windows(2).any(|pair| pair[0] + 1 < pair[1]));
        self.tally.cold_recoveries += u64::from(!marks::cold_files(before).is_empty());
        self.segment = wal.stats().segment;
        self.deleted = 0;
        self.relocated = 0;
        self.wal = Some(wal);
        self.trace(format_args!("opened: {recovered:?}"));
        if let Some(damage) = &mut self.log_damage {
            // The copy has none of the steps that follow.
            damage.before = None;
            let over = damage.ends_early;
            self.compare_each()?;
            if !over {
                return Ok(());
            }
            self.log_damage = None;
        }
        (0..self.ids.len()).try_for_each(|at| self.compare(at, 0..u64::MAX, u64::MAX, false))
    }
}
