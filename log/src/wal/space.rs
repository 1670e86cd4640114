//! Decides from measured values whether a node's disk has enough space. The module `supply` measures, and preallocates two
//! files: the next segment, and a *reserve* that is deleted when space runs out.
//!
//! ```text
//!     Plenty ── free space below `low`, or no reserve ──▶ Low ── no space for the next segment ──▶ Full
//!        ▲                                                 │                                       │
//!        └──── free space above `resume`, next segment and reserve exist again ◀───────────────────┘
//! ```
//!
//! **Invariant**: returning to `Plenty` needs more free space than staying there, so a disk near the threshold does not
//! change the state with every segment.

use std::fmt;

/// Whether a node's disk has space for writes of clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// Enough space: clients may write.
    #[default]
    Plenty,
    /// Little space: writes of clients are refused. Everything else continues.
    Low,
    /// No space for another segment: only essential writes, such as votes, are accepted while they fit.
    Full,
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Space::Plenty => "plenty",
            Space::Low => "low",
            Space::Full => "full",
        })
    }
}

/// State of a preallocated file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Preallocation {
    /// Not created yet, or just used.
    #[default]
    Missing,
    /// The file exists and is durable.
    Ready,
    /// The disk had no space for it.
    NoSpace,
}

/// The measured state of the disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gauge {
    pub free: u64,
    pub total: u64,
    /// The preallocated next segment.
    pub spare: Preallocation,
    /// The emergency reserve, which is deleted when the disk has no space for a segment.
    pub reserve: Preallocation,
    /// Whether the writer is waiting for space.
    pub blocked: bool,
    /// Space that checkpoints need before a log can be purged.
    pub for_checkpoints: u64,
}

/// Thresholds of free space, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Thresholds {
    /// Below this, space is low.
    pub low: u64,
    /// From this on, a disk that was low has enough space again.
    pub resume: u64,
}

impl Thresholds {
    /// Computes the thresholds: a share of the disk, but at least two segments and the space for checkpoints.
    pub(crate) fn new(total: u64, min_free_percent: u8, segment_bytes: u64, for_checkpoints: u64) -> Self {
        let percent = |share: u8| (u128::from(total) * u128::from(share) / 100) as u64;
        let low = percent(min_free_percent).max(for_checkpoints.saturating_add(2 * segment_bytes));
        Thresholds { low, resume: low.saturating_add(percent(1).max(segment_bytes)) }
    }
}

/// Computes the next state from the last state and the measured values.
pub(crate) fn next_space(before: Space, gauge: &Gauge, thresholds: &Thresholds) -> Space {
    if gauge.blocked || gauge.spare == Preallocation::NoSpace {
        return Space::Full;
    }

    let ready = gauge.spare == Preallocation::Ready && gauge.reserve == Preallocation::Ready;
    let enough = match before {
        Space::Plenty => gauge.free >= thresholds.low && gauge.reserve != Preallocation::NoSpace,
        Space::Low | Space::Full => gauge.free >= thresholds.resume && ready,
    };
    if enough { Space::Plenty } else { Space::Low }
}

#[cfg(test)]
mod tests {
    use super::{
        Preallocation::{Missing, NoSpace, Ready},
        *,
    };

    const THRESHOLDS: Thresholds = Thresholds { low: 100, resume: 120 };

    fn gauge(free: u64, spare: Preallocation, reserve: Preallocation) -> Gauge {
        Gauge { free, total: 2000, spare, reserve, ..Gauge::default() }
    }

    #[test]
    fn thresholds_are_disk_share_but_at_least_two_segments() {
        assert_eq!(Thresholds::new(10_000, 5, 10, 0), Thresholds { low: 500, resume: 600 });
        assert_eq!(Thresholds::new(10_000, 5, 1000, 0), Thresholds { low: 2000, resume: 3000 });
        assert_eq!(Thresholds::new(10_000, 0, 10, 0), Thresholds { low: 20, resume: 120 });
        assert_eq!(Thresholds::new(10_000, 5, 10, 400).low, 500);
        assert_eq!(Thresholds::new(10_000, 5, 10, 900).low, 920);
        assert!(Thresholds::new(u64::MAX, 100, 1, 0).resume >= Thresholds::new(u64::MAX, 100, 1, 0).low);
    }

    #[test]
    fn free_space_near_threshold_does_not_flip_state() {
        let ready = |free| gauge(free, Ready, Ready);
        let mut space = Space::Plenty;
        let mut changes = 0;
        for free in [101, 99, 101, 99, 119, 99, 101, 119, 120, 119, 100, 101, 119] {
            let next = next_space(space, &ready(free), &THRESHOLDS);
            changes += u32::from(next != space);
            space = next;
        }
        assert_eq!((space, changes), (Space::Plenty, 2));
    }

    #[test]
    fn space_recovers_only_with_spare_and_reserve() {
        for before in [Space::Low, Space::Full] {
            assert_eq!(next_space(before, &gauge(500, Missing, Ready), &THRESHOLDS), Space::Low);
            assert_eq!(next_space(before, &gauge(500, Ready, Missing), &THRESHOLDS), Space::Low);
            assert_eq!(next_space(before, &gauge(500, Ready, Ready), &THRESHOLDS), Space::Plenty);
        }
    }

    #[test]
    fn missing_spare_alone_does_not_lower_space() {
        assert_eq!(next_space(Space::Plenty, &gauge(500, Missing, Missing), &THRESHOLDS), Space::Plenty);
    }

    #[test]
    fn disk_without_space_for_next_segment_is_full() {
        assert_eq!(next_space(Space::Plenty, &gauge(500, NoSpace, Ready), &THRESHOLDS), Space::Full);
        let blocked = Gauge { blocked: true, ..gauge(500, Ready, Ready) };
        assert_eq!(next_space(Space::Plenty, &blocked, &THRESHOLDS), Space::Full);
        assert_eq!(next_space(Space::Plenty, &gauge(500, Ready, NoSpace), &THRESHOLDS), Space::Low);
    }
}
