//! Compares the wall clocks of the nodes to find a wrong one (R55). Pure functions.
//!
//! Every node sends its clock reading to the others once a second. A reading arrives late, never early, so of a peer's
//! last readings the largest is nearest to the truth. Each is stored as its difference from this node's monotonic
//! clock, so that a jump of this node's own wall clock shows at once.
use crate::id::NodeId;
use corduroy_proto::Timestamp;
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// How far a clock may be from the others', in microseconds.
const MAX_DIFFERENCE: u64 = 2_000_000;
/// Readings kept per peer.
const READINGS: usize = 3;
/// After this time without a reading a peer is ignored.
const MAX_AGE: Duration = Duration::from_secs(10);

/// The clock readings of the peers, and the verdict on this node's clock.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    /// The last readings of each peer, oldest first.
    readings: BTreeMap<NodeId, VecDeque<Reading>>,
    /// This node's clock was found wrong and has not been found right since.
    wrong: bool,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    /// This node's monotonic clock at the time of arrival.
    at: Duration,
    /// The peer's wall clock minus `at`, in microseconds.
    distance: i64,
}

fn distance(wall: Timestamp, at: Duration) -> i64 {
    i64::try_from(i128::from(wall.0) - at.as_micros() as i128).unwrap_or(i64::MAX)
}

impl Clocks {
    /// Records that a peer's clock showed `wall` when this node's monotonic clock showed `at`, or earlier.
    pub(crate) fn record(&mut self, peer: NodeId, wall: Timestamp, at: Duration) {
        let readings = self.readings.entry(peer).or_default();
        readings.push_back(Reading { at, distance: distance(wall, at) });
        if readings.len() > READINGS {
            readings.pop_front();
        }
    }

    /// How far this node's wall clock is ahead of the median of its peers' clocks, in microseconds. `None` with fewer
    /// than two peers: of two clocks that differ, either may be wrong. For an even number of peers, a clock between the
    /// two middle ones is 0 ahead, so that of three nodes only the one with the wrong clock finds itself wrong.
    pub(crate) fn ahead(&self, wall: Timestamp, now: Duration) -> Option<i64> {
        let mut peers: Vec<i64> = self.distances(now).collect();
        if peers.len() < 2 {
            return None;
        }
        peers.sort_unstable();
        let (low, high) = (peers[(peers.len() - 1) / 2], peers[peers.len() / 2]);
        let own = distance(wall, now);
        Some(own.saturating_sub(own.clamp(low, high)))
    }

    /// Whether this node's wall clock is too far from its peers' clocks. While there is no median, a wrong clock stays
    /// wrong until it agrees with one peer: losing a peer does not correct a clock.
    pub(crate) fn is_wrong(&mut self, wall: Timestamp, now: Duration) -> bool {
        let own = distance(wall, now);
        self.wrong = match self.ahead(wall, now) {
            Some(ahead) => ahead.unsigned_abs() > MAX_DIFFERENCE,
            None => self.wrong && self.distances(now).all(|peer| own.abs_diff(peer) > MAX_DIFFERENCE),
        };
        self.wrong
    }

    /// The wall clock that log time may follow: this node's clock, or `None` if that is wrong. With only one peer it is
    /// the slower one of the two clocks if they are too far apart.
    pub(crate) fn reference(&mut self, wall: Timestamp, now: Duration) -> Option<Timestamp> {
        if self.is_wrong(wall, now) {
            return None;
        }
        let own = distance(wall, now);
        let mut peers = self.distances(now);
        let ahead = match (peers.next(), peers.next()) {
            (Some(peer), None) => u64::try_from(own.saturating_sub(peer)).unwrap_or(0),
            _ => 0,
        };
        Some(Timestamp(if ahead > MAX_DIFFERENCE { wall.0.saturating_sub(ahead) } else { wall.0 }))
    }

    /// The clock difference of each peer that was heard recently.
    fn distances(&self, now: Duration) -> impl Iterator<Item = i64> {
        let fresh =
            move |all: &&VecDeque<Reading>| all.back().is_some_and(|last| now.saturating_sub(last.at) < MAX_AGE);
        let recent = self.readings.values().filter(fresh);
        recent.filter_map(|readings| readings.iter().map(|reading| reading.distance).max())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const DAY: i64 = 86_400_000_000;
    /// The time that right clocks show when the monotonic clock is at zero.
    const BEGAN: i64 = 1_767_225_600_000_000;

    fn wall(now: Duration, off: i64) -> Timestamp {
        Timestamp((BEGAN + now.as_micros() as i64 + off) as u64)
    }

    /// Peers whose clocks are wrong by these offsets, each heard once.
    fn clocks_of_peers(offs: &[i64]) -> Clocks {
        let mut clocks = Clocks::default();
        for (peer, off) in (2..).zip(offs) {
            clocks.record(peer, wall(Duration::from_secs(1), *off), Duration::from_secs(1));
        }
        clocks
    }

    fn wrong(own: i64, peers: &[i64]) -> bool {
        let now = Duration::from_secs(2);
        clocks_of_peers(peers).is_wrong(wall(now, own), now)
    }

    #[test]
    fn outlier_of_three_clocks_is_wrong() {
        for off in [30 * DAY, -30 * DAY, MAX_DIFFERENCE as i64 + 1, -(MAX_DIFFERENCE as i64) - 1] {
            assert!(wrong(off, &[0, 0]), "{off}");
            assert!(!wrong(0, &[0, off]) && !wrong(0, &[off, 0]), "{off}");
        }
        assert!(!wrong(MAX_DIFFERENCE as i64, &[0, 0]), "exactly the tolerance");
    }

    #[test]
    fn no_clock_is_judged_with_fewer_than_two_peers() {
        let now = Duration::from_secs(2);
        assert_eq!(clocks_of_peers(&[]).ahead(wall(now, 30 * DAY), now), None);
        assert_eq!(clocks_of_peers(&[0]).ahead(wall(now, 30 * DAY), now), None);
        let later = Duration::from_secs(11);
        assert_eq!(clocks_of_peers(&[0, 0]).ahead(wall(later, 30 * DAY), later), None, "they were heard too long ago");
    }

    #[test]
    fn log_time_follows_slower_clock_with_one_peer() {
        let now = Duration::from_secs(2);
        let reference = |own: i64, peers: &[i64]| clocks_of_peers(peers).reference(wall(now, own), now);
        assert_eq!(reference(30 * DAY, &[]), Some(wall(now, 30 * DAY)), "no peer is heard");
        assert_eq!(reference(30 * DAY, &[0]), Some(wall(now, 0)));
        assert_eq!(reference(0, &[30 * DAY]), Some(wall(now, 0)));
        assert_eq!(reference(1_000, &[0]), Some(wall(now, 1_000)), "they agree");
        assert_eq!(reference(30 * DAY, &[0, 0]), None, "this node's clock is wrong");
    }

    #[test]
    fn wrong_clock_stays_wrong_when_peers_disappear() {
        let mut clocks = clocks_of_peers(&[0, 0]);
        let mut wrong = |second: u64, own: i64, peer: Option<i64>| {
            let at = Duration::from_secs(second);
            if let Some(off) = peer {
                clocks.record(2, wall(at, off), at);
            }
            clocks.is_wrong(wall(at, own), at)
        };
        assert!(wrong(2, 30 * DAY, Some(0)));
        assert!(wrong(12, 30 * DAY, Some(0)) && wrong(40, 30 * DAY, None), "one peer is lost, then the other");
        assert!(!wrong(41, 0, Some(0)), "the clock was corrected");
        assert!(!wrong(42, 30 * DAY, Some(0)), "either clock may be wrong");
    }

    #[test]
    fn forward_jump_of_peer_shows_at_once_backward_after_three_readings() {
        let mut clocks = clocks_of_peers(&[0, 0]);
        let mut ahead = |second: u64, offs: [i64; 2]| {
            let at = Duration::from_secs(second);
            clocks.record(2, wall(at, offs[0]), at);
            clocks.record(3, wall(at, offs[1]), at);
            clocks.ahead(wall(at, 0), at)
        };
        assert_eq!(ahead(2, [DAY, DAY]), Some(-DAY));
        assert_eq!([ahead(3, [0, 0]), ahead(4, [0, 0]), ahead(5, [0, 0])], [Some(-DAY), Some(-DAY), Some(0)]);
    }

    #[test]
    fn middle_clock_is_right_when_all_differ() {
        assert_eq!(
            [wrong(0, &[DAY, 2 * DAY]), wrong(DAY, &[0, 2 * DAY]), wrong(2 * DAY, &[0, DAY])],
            [true, false, true]
        );
    }

    proptest! {
        /// While most clocks are right, each right clock is found right and each wrong one wrong, with any delay up to
        /// a second.
        #[test]
        fn minority_of_wrong_clocks_never_makes_right_clock_wrong(
            nodes in 3..8usize,
            off in prop_oneof![3_100_000..30 * DAY, -30 * DAY..-3_100_000],
            delays in proptest::collection::vec(0..1_000_000i64, 7 * 5),
        ) {
            let wrong = (nodes - 1) / 2;
            let of = |node: usize| if node < wrong { off } else { 0 };
            let now = Duration::from_secs(5);
            for me in 0..nodes {
                let mut clocks = Clocks::default();
                for second in 0..5u64 {
                    for peer in (0..nodes).filter(|peer| *peer != me) {
                        let sent = Duration::from_secs(second);
                        let delay = Duration::from_micros(delays[peer * 5 + second as usize] as u64);
                        clocks.record(peer as u64, wall(sent, of(peer)), sent + delay);
                    }
                }
                let wall = wall(now, of(me));
                prop_assert_eq!(clocks.is_wrong(wall, now), me < wrong, "{} of {}: {:?}", me, nodes, clocks.ahead(wall, now));
            }
        }
    }
}
