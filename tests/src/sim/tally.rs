//! Counts what happened in runs, and checks that it was enough. A run in which nothing happens proves nothing.
//!
//! A fault is *fired* when it starts. It is *effective* if counters of the simulated world show an effect: a delayed
//! packet, a failed call, a dead process ([`super::effects`]). Every planned fault must fire, unless no target is
//! available. Some kinds must be effective every time; all others at least once in many seeds.
use super::{
    kind::FaultKind,
    violation::{CheckResult, Invariant, Violation},
};
use std::{collections::BTreeMap, fmt};

/// Number of runs that together must have had every event.
pub const MANY: u64 = 50;

/// Counters of the faults of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Planned faults.
    pub planned: u64,
    /// Planned faults that did not start because no target was available.
    pub skipped: u64,
    /// Faults that started.
    pub fired: u64,
    /// Faults that had an effect.
    pub effective: u64,
    /// Faults with an effect whose victim had a quiet replica when they began.
    pub quiet: u64,
    /// Total number of effects, such as delayed packets, slow syncs or deaths.
    pub effects: u64,
    /// Faults that should have had an effect, but did not.
    pub ineffective: u64,
}

impl FaultCounts {
    fn add(&mut self, other: &FaultCounts) {
        self.planned += other.planned;
        self.skipped += other.skipped;
        self.fired += other.fired;
        self.effective += other.effective;
        self.quiet += other.quiet;
        self.effects += other.effects;
        self.ineffective += other.ineffective;
    }
}

/// An event that is counted besides faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// Acknowledged appends.
    Acknowledged,
    /// Refused appends.
    Refused,
    /// Appends with an unknown outcome.
    Unknown,
    /// Answered reads.
    Read,
    /// Records received by subscribers.
    Subscribed,
    /// Committed entries.
    Committed,
    /// Elected leaders.
    Leadership,
    /// Partitions led by more than one node during the run.
    Moved,
    /// Leaders that were away for long, without another fault.
    Deposed,
    /// Segments started by a running WAL.
    Rotation,
    /// Runs of a node in which its WAL wrote more than two segments.
    Outgrown,
    /// Checkpoints on the disks before the last power cut.
    Checkpoint,
    /// Replicas restored from a checkpoint.
    Restored,
    /// Unsynced sectors at power cuts.
    Unsynced,
    /// Appends refused because the disk was full.
    Full,
    /// Starts refused because of damage.
    DamageRefused,
    /// Successful starts with a damaged WAL.
    DamageOpened,
    /// Checks of the durable content of all disks.
    DisksRead,
    /// Lookups by key and time that were compared with the logs.
    LookedUp,
    /// Replicas whose index by time was compared with that of another replica.
    TimesCompared,
    /// Replicas whose index by time was not compared, because they or all others are compacted.
    TimesSkipped,
    /// Views that were rebuilt by the last start of their node.
    Rebuilt,
    /// Operations outside of the time around faults.
    Quiet,
    /// Successful operations outside of the time around faults.
    QuietDone,
    /// Acknowledged appends with sequence numbers.
    Produced,
    /// Acknowledged appends with sequence numbers that were sent more than once.
    ProducedAgain,
    /// Acknowledged appends on a condition about a key.
    Keyed,
    /// Acknowledged commits of cursors.
    CursorCommitted,
    /// Fetched cursors.
    CursorFetched,
    /// Reads with session consistency.
    SessionRead,
    /// Spare machines that joined.
    Joined,
    /// Machines that lost their disk and joined again.
    Replaced,
    /// Nodes that left the cluster.
    Removed,
    /// Nodes that were about to leave, and were kept.
    Kept,
    /// Changes of the number of replicas.
    Altered,
    /// Partitions whose voters changed.
    Reassigned,
    /// Records that a retention has trimmed.
    Trimmed,
    /// Replicas whose log is purged at the end.
    Purged,
    /// Segments deleted.
    Deleted,
    /// Bytes of entries copied to cold files.
    Relocated,
    /// Snapshots installed.
    Installed,
    /// Complete backups.
    BackedUp,
    /// Backups that were restored, and compared with the final logs.
    BackupRestored,
    /// Damaged entries that were fetched from other nodes.
    Repaired,
}

impl Event {
    /// All events.
    pub const ALL: [Event; 44] = [
        Event::Acknowledged,
        Event::Refused,
        Event::Unknown,
        Event::Read,
        Event::Subscribed,
        Event::Committed,
        Event::Leadership,
        Event::Moved,
        Event::Deposed,
        Event::Rotation,
        Event::Outgrown,
        Event::Checkpoint,
        Event::Restored,
        Event::Unsynced,
        Event::Full,
        Event::DamageRefused,
        Event::DamageOpened,
        Event::DisksRead,
        Event::LookedUp,
        Event::TimesCompared,
        Event::TimesSkipped,
        Event::Rebuilt,
        Event::Quiet,
        Event::QuietDone,
        Event::Produced,
        Event::ProducedAgain,
        Event::Keyed,
        Event::CursorCommitted,
        Event::CursorFetched,
        Event::SessionRead,
        Event::Joined,
        Event::Replaced,
        Event::Removed,
        Event::Kept,
        Event::Altered,
        Event::Reassigned,
        Event::Trimmed,
        Event::Purged,
        Event::Deleted,
        Event::Relocated,
        Event::Installed,
        Event::BackedUp,
        Event::BackupRestored,
        Event::Repaired,
    ];

    /// Changes of the members. Only some runs have them.
    const CHANGES: [Event; 5] = [Event::Joined, Event::Replaced, Event::Removed, Event::Kept, Event::Altered];

    /// Number of runs that together must have had the event. `None`: it is too rare, because no other fault may happen
    /// at the same time, or it adds nothing to a run.
    fn needed_runs(self) -> Option<u64> {
        match self {
            Event::Deposed | Event::TimesSkipped => None,
            Event::Repaired => Some(10 * MANY),
            event if Event::CHANGES.contains(&event) => Some(10 * MANY),
            _ => Some(MANY),
        }
    }
}

/// Counters of one run, or of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of runs.
    pub runs: u64,
    pub(super) faults: BTreeMap<FaultKind, FaultCounts>,
    pub(super) events: BTreeMap<Event, u64>,
}

/// Events that must happen with the settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TallyExpectation {
    /// There is enough time for a checkpoint.
    pub(super) checkpoints: bool,
    /// The plan has changes of the members.
    pub(super) changes: bool,
}

impl Tally {
    /// Counters of the faults of one kind.
    pub fn fault_counts(&self, kind: FaultKind) -> FaultCounts {
        self.faults.get(&kind).copied().unwrap_or_default()
    }

    /// Number of faults of all kinds that started.
    pub fn fired(&self) -> u64 {
        self.faults.values().map(|counts| counts.fired).sum()
    }

    /// Number of times an event happened.
    pub fn of(&self, event: Event) -> u64 {
        self.events.get(&event).copied().unwrap_or_default()
    }

    pub(super) fn fault_counts_mut(&mut self, kind: FaultKind) -> &mut FaultCounts {
        self.faults.entry(kind).or_default()
    }

    pub(super) fn note(&mut self, event: Event, times: u64) {
        *self.events.entry(event).or_default() += times;
    }

    /// Adds the counters of another tally.
    pub fn add(&mut self, other: &Tally) {
        self.runs += other.runs;
        for (kind, counts) in &other.faults {
            self.fault_counts_mut(*kind).add(counts);
        }
        for (event, times) in &other.events {
            self.note(*event, *times);
        }
    }

    /// Checks that enough happened in one run.
    pub(super) fn judge(&self, expected: TallyExpectation) -> CheckResult {
        let fail = |detail: String| Err(Violation::new(Invariant::Vacuous, detail));
        for (kind, counts) in &self.faults {
            if counts.fired + counts.skipped != counts.planned {
                return fail(format!("{kind:?}: {} planned, but {} fired", counts.planned, counts.fired));
            }
            if counts.ineffective > 0 {
                return fail(format!(
                    "{kind:?}: {} of {} had no effect, but should have",
                    counts.ineffective, counts.fired
                ));
            }
        }
        let (done, quiet) = (self.of(Event::QuietDone), self.of(Event::Quiet));
        if done * 10 < quiet * 9 {
            return fail(format!("only {done} of {quiet} operations outside of faults succeeded"));
        }
        if expected.changes && Event::CHANGES.iter().all(|event| self.of(*event) == 0) {
            return fail("changes of the members were planned, but none was completed".into());
        }
        let implied = [
            (Event::Committed, true, "nothing was committed"),
            (Event::DisksRead, true, "no disk was read"),
            (Event::LookedUp, true, "nothing was looked up"),
            (Event::Moved, self.of(Event::Deposed) > 0, "a leader was away for long, but no other node led"),
            (
                Event::Rotation,
                self.of(Event::Outgrown) > 0,
                "more than a segment was written, but no new one was started",
            ),
            (Event::Reassigned, self.of(Event::Joined) > 0, "a node joined, but no partition changed its voters"),
            (Event::Checkpoint, expected.checkpoints, "there was time for a checkpoint, but there is none"),
            (Event::Restored, self.of(Event::Checkpoint) > 0, "there were checkpoints, but no start used one"),
        ];
        let missing = implied.into_iter().find(|(event, implied, _)| *implied && self.of(*event) == 0);
        missing.map_or(Ok(()), |(_, _, what)| fail(what.into()))
    }

    /// Kinds of faults and events that never happened in many runs. Empty for fewer than [`MANY`] runs.
    pub fn missing(&self) -> Vec<String> {
        if self.runs < MANY {
            return Vec::new();
        }
        let unmet = FaultKind::ALL
            .into_iter()
            .filter(|kind| self.fault_counts(*kind).effective == 0)
            .map(|kind| format!("{kind:?}"));
        let awake = FaultKind::ALL
            .into_iter()
            .filter(|kind| self.runs >= 4 * MANY && self.fault_counts(*kind).quiet == 0)
            .map(|kind| format!("{kind:?} of a quiet replica"));
        let demanded = Event::ALL.into_iter().filter(|event| event.needed_runs().is_some_and(|runs| self.runs >= runs));
        let unseen = demanded.filter(|event| self.of(*event) == 0).map(|event| format!("{event:?}"));
        unmet.chain(awake).chain(unseen).collect()
    }
}

/// One row for each kind of fault, then all events.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "in {} runs", self.runs)?;
        writeln!(
            f,
            "{:>20} {:>8} {:>8} {:>8} {:>8} {:>8} {:>12}",
            "fault", "planned", "skipped", "fired", "effective", "quiet", "effects"
        )?;
        for kind in FaultKind::ALL {
            let FaultCounts { planned, skipped, fired, effective, quiet, effects, .. } = self.fault_counts(kind);
            writeln!(
                f,
                "{:>20} {planned:>8} {skipped:>8} {fired:>8} {effective:>8} {quiet:>8} {effects:>12}",
                format!("{kind:?}")
            )?;
        }
        for (at, event) in Event::ALL.into_iter().enumerate() {
            let separator = if at % 4 == 3 { "\n" } else { "" };
            write!(f, "{:>15} {:>9}{separator}", format!("{event:?}"), self.of(event))?;
        }
        Ok(())
    }
}
