//! Counts events over many runs, so that a batch of runs without some event fails.
use std::fmt;

macro_rules! tally {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// Counters of events.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Tally {
            $($(#[doc = $doc])* pub $name: u64,)*
        }

        impl Tally {
            /// Adds the counters of another tally.
            pub fn add(&mut self, other: &Tally) {
                $(self.$name += other.$name;)*
            }

            /// Names and values, in a fixed order.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }
    };
}

tally! {
    /// Runs.
    runs,
    /// Calls that wait for the disk.
    calls,
    /// Acknowledged calls.
    acknowledged,
    /// Entries appended.
    entries,
    /// Truncations that removed something.
    truncations,
    /// Purges and installed snapshots.
    purges,
    /// Logs that were emptied, as when a replica moves away.
    resets,
    /// Segments that a running WAL has deleted.
    deletions,
    /// Recoveries of a WAL with deleted segments between others.
    gaps,
    /// Bytes of entries that were copied to cold files.
    relocated,
    /// Recoveries of a WAL with cold files.
    cold_recoveries,
    /// Votes.
    votes,
    /// Entries read from a running WAL and compared.
    reads,
    /// Segments started by a running WAL.
    rotations,
    /// Clean closes followed by an open.
    reopenings,
    /// Kills.
    kills,
    /// Power cuts.
    power_cuts,
    /// Crashes during a recovery.
    recovery_crashes,
    /// Successful recoveries after a crash.
    recoveries,
    /// Recoveries that found calls without an acknowledgement.
    unacked_kept,
    /// Recoveries that lost calls without an acknowledgement.
    unacked_lost,
    /// Recoveries that found only a part of a call.
    partial_calls,
    /// Halts because of a failed disk call.
    halts,
    /// Recoveries that failed because of a disk call, and were repeated.
    failed_recoveries,
    /// Disk calls that failed for lack of space.
    full,
    /// Damages of segments.
    damage,
    /// Damaged WALs that did not open.
    damage_refused,
    /// Damaged WALs that opened.
    damage_opened,
    /// Segments of another history put between those of the disk.
    forks,
    /// Reads that returned an error because of damage.
    damage_reads,
    /// Recoveries that lost acknowledged calls because of damage behind the last durable mark.
    damage_unmarked,
    /// Starts that repaired a damaged copy of the identity.
    identity_repaired,
    /// Starts refused because the copies of the identity contradict each other.
    identity_refused,
    /// Starts that repaired a damaged copy of the manifest.
    manifest_repaired,
    /// Starts refused because the copies of the manifest contradict each other.
    manifest_refused,
    /// Copies replaced by their content of before the last start.
    copies_stale,
    /// Copies of which the second half was replaced by older content.
    copies_half,
    /// Reads that returned an error because the disk failed or returned old data.
    read_errors,
}

impl Tally {
    /// Counters that are zero, which must not be after many seeds.
    pub fn missing(&self) -> Vec<&'static str> {
        self.all().into_iter().filter(|&(_, count)| count == 0).map(|(name, _)| name).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (name, count)) in self.all().into_iter().enumerate() {
            let separator = if at % 5 == 4 { "\n" } else { "" };
            write!(f, "{name:>18} {count:>8}{separator}")?;
        }
        Ok(())
    }
}
