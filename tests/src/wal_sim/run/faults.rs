//! Faults of a running node, and damage while it is down.
use super::{
    super::{
        copies::{self, CopyDamageKind, MetadataFile},
        damage,
        fault::{Crash, DamageKind, DamageLocation},
    },
    NODE, Run,
    outcome::Stop,
};
use corduroy_log::testing::{DiskCall, DiskError, DiskImage};

/// Damage to the segments, after which other checks apply.
pub(super) struct LogDamage {
    /// The disk before the damage. `None` if the node was running, or has written since.
    pub(super) before: Option<DiskImage>,
    /// The damage cut the end of the newest segment. If the WAL opens nevertheless, no damage is left.
    pub(super) ends_early: bool,
}

/// Damage to copies of the identity or the manifest since the last start.
pub(super) struct CopyDamage {
    pub(super) file: MetadataFile,
    /// The disk before the damage.
    pub(super) before: DiskImage,
}

impl<T: FnMut(&str)> Run<T> {
    /// Lets the node die at a later disk operation.
    pub(super) fn crash_at(&mut self, operations: u64, crash: &Crash) {
        match crash.power {
            true => self.sim.power_cut_at(NODE, operations),
            false => self.sim.kill_at(NODE, operations),
        }
        self.next_crash = Some(Crash { power: false, ..crash.clone() });
    }

    /// Lets a disk call fail, which halts the node.
    pub(super) fn fail(&mut self, call: DiskCall, nth: u64, error: DiskError, then: &Crash) {
        self.sim.fail_disk(NODE, call, nth, error);
        self.next_crash = Some(then.clone());
    }

    /// Limits the free disk space, in blocks of 4096 bytes.
    pub(super) fn full(&mut self, blocks: u64) {
        self.sim.set_disk_capacity(NODE, Some(self.sim.disk_used(NODE) + blocks * 4096));
        self.full = true;
    }

    /// Removes the limit of the disk space.
    pub(super) fn space(&mut self) {
        self.sim.set_disk_capacity(NODE, None);
        self.full = false;
    }

    /// Makes the file system read-only until the node has halted.
    pub(super) async fn read_only(&mut self) -> Result<(), Stop> {
        self.sim.set_disk_read_only(NODE, true);
        self.vote(0);
        self.wait().await?;
        self.sim.clear_disk_faults(NODE);
        Ok(())
    }

    /// Damages synced data, while the node runs or while it is down.
    pub(super) async fn damage(
        &mut self,
        kind: DamageKind,
        place: DamageLocation,
        down: Option<&Crash>,
    ) -> Result<(), Stop> {
        let before = match down {
            Some(crash) => {
                self.end(crash.power)?;
                Some(self.sim.copy_disk(NODE))
            }
            None => None,
        };
        if damage::inflict(&self.sim, NODE, kind, place) {
            self.tally.damage += 1;
            let before = before.filter(|_| self.log_damage.is_none());
            let ends_early = self.log_damage.is_none() && down.is_some() && kind == DamageKind::Cut && place.back == 0;
            self.log_damage = Some(LogDamage { before, ends_early });
        }
        match down {
            Some(crash) => self.start(crash.clone()).await,
            None => self.compare_each(),
        }
    }

    /// Damages copies of the identity or the manifest while the node is down. Does nothing if segments are damaged as
    /// well, because the result of the next start must be predictable.
    pub(super) async fn damage_copies(
        &mut self,
        (file, kind): (MetadataFile, CopyDamageKind),
        which: u8,
        noise: u64,
        down: &Crash,
    ) -> Result<(), Stop> {
        self.end(down.power)?;
        let before = self.sim.copy_disk(NODE);
        let older = self.older.as_ref().filter(|_| self.log_damage.is_none());
        if older.is_some_and(|older| copies::inflict(&self.sim, NODE, (file, kind), which, noise, older)) {
            self.tally.copies_stale += u64::from(kind == CopyDamageKind::Stale);
            self.tally.copies_half += u64::from(kind == CopyDamageKind::Half);
            self.copy_damage = Some(CopyDamage { file, before });
        }
        self.start(down.clone()).await
    }

    /// Writes two different histories on two copies of the disk, and puts a segment of one into the other. Both have
    /// the same segments and lengths, but other votes.
    pub(super) async fn fork(&mut self, votes: u8, place: DamageLocation) -> Result<(), Stop> {
        if self.log_damage.is_some() {
            return Ok(());
        }
        self.reopen().await?;
        self.end(false)?;
        let copy = self.sim.copy_disk(NODE);
        let model = self.model.clone();
        let mut ways = Vec::new();
        for _ in 0..2 {
            if !ways.is_empty() {
                self.sim.restore_disk(NODE, &copy);
                self.model = model.clone();
            }
            self.start(Crash::plain(false)).await?;
            for vote in 0..usize::from(votes) {
                self.revive_if_dead().await?;
                self.vote(vote % self.ids.len());
                self.wait().await?;
            }
            self.end(false)?;
            ways.push(self.sim.copy_disk(NODE));
        }
        if damage::transplant(&self.sim, NODE, &ways[0], &ways[1], place) {
            self.tally.damage += 1;
            self.tally.forks += 1;
            self.log_damage = Some(LogDamage { before: ways.pop(), ends_early: false });
        }
        self.start(Crash::plain(false)).await
    }
}
