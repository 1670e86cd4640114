//! Planned changes of the members: nodes join and leave, and machines lose their disks.
use super::settings::Settings;
use crate::driver::SeededRng;
use std::{fmt, time::Duration};

/// Start of the first change. The cluster works before.
const FIRST: Duration = Duration::from_secs(2);
/// Start of the last change, so that it can be completed.
const LAST: Duration = Duration::from_secs(32);

/// A planned change of the members. An operator makes one after the other, while faults happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// Number in the original plan. It does not change when the plan shrinks.
    pub number: usize,
    /// Earliest start time.
    pub at: Duration,
    /// Kind of change.
    pub kind: MemberChangeKind,
    /// Selects the machine or the number of replicas.
    pub choice: u64,
    /// Milliseconds: until the power of a joining machine fails, or until an operator changes their mind. 0: never.
    pub delay: u64,
}

/// A kind of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChangeKind {
    /// A spare machine joins.
    Join,
    /// A node is removed.
    Remove,
    /// A node is removed, and kept before it has left.
    Keep,
    /// A machine loses its disk, and joins again at its address.
    Replace,
    /// The topic gets another number of replicas.
    Alter,
}

/// Draws the changes for these settings. The first one is a node that joins, because most others need it.
pub(super) fn changes(settings: &Settings) -> Vec<MemberChange> {
    use MemberChangeKind::*;
    if settings.spares == 0 {
        return Vec::new();
    }
    let mut draw = SeededRng::named(settings.seed, "changes of members");
    let count = draw.within(3..=6);
    let step = (LAST - FIRST) / count as u32;
    let change = |number: u64| {
        let kind = draw.pick(&[Join, Remove, Keep, Replace, Replace, Alter]);
        MemberChange {
            number: number as usize,
            at: FIRST + step * number as u32 + draw.millis(0..=step.as_millis() as u64),
            kind: if number == 0 { Join } else { kind },
            choice: draw.below(60),
            delay: draw.pick(&[0, 0, 3, 20, 300, 2_000]),
        }
    };
    (0..count).map(change).collect()
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MemberChange { number, kind, choice, delay, .. } = self;
        write!(f, "change {number}: {kind:?} at {:.3} s (choice {choice}, {delay} ms)", self.at.as_secs_f64())
    }
}
