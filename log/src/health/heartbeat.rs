//! Heartbeats and election timers of all groups of a node, in one task.
//!
//! By default every openraft group has a timer that ticks fifty times a second, and sends its own message to each
//! follower at every heartbeat. With some dozens of idle groups that is nearly all a cluster does. So the timers are
//! stopped, and one task does their work:
//!
//! ```text
//!   every heartbeat:   groups led by this node send heartbeats ─▶ one message per peer (R27) ─▶ its groups ─▶ one answer
//!                      followers that have not heard their leader lately ─▶ timer runs ─▶ openraft's timeouts decide
//!                      quiet groups led by this node ─▶ one list per peer ─▶ its table ─▶ one answer (`partition::quiet`)
//! ```
//!
//! Elections cost processor time and syncs. If many groups hold one at the same time, their heartbeats are late, more
//! groups miss their leaders, and so on without end; a thousand groups on two cores did nothing else. So only a few
//! timers start at a time ([`TimerStarts`]). While all peers answer slowly, no timer runs, because it would begin the next election
//! before the answers to the last one have come. Instead the replicas of a group take [`Turn`]s, spaced by the *patience*: the
//! extra time that the router allows for a slow peer.
//!
//! A group is *quiet* while it is idle and its heartbeats bypass openraft; `partition::quiet` has the rules for that. Both
//! invariants are about the other groups, which are *awake*.
//!
//! **Invariant**: the timer of a follower starts before its lease or its timeout can expire, unless very many start at
//! once, or the leader's node is slow. So elections happen as if the timer always ran. Only a message that the *group* accepted from its leader
//! counts: the leader's node may be alive while its group is not.
//! **Invariant**: a follower gets a heartbeat or an append at least every one and a half heartbeat intervals. A leader that
//! lost its majority still probes the others.
use crate::{
    cluster::HostedPartitions,
    id::{NodeId, PartitionId, Vote},
    partition::Partition,
    peer::Peers,
    timing::Timing,
    vitals::Vitals,
    world::{self, Instant},
};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

/// How long the heartbeats of all groups are collected before they are sent together. The groups need some time to
/// produce them.
const COLLECT_TIME: Duration = Duration::from_millis(2);

/// A node with more awake leaders is *crowded*: their heartbeats would cost more than their entries.
const MAX_AWAKE_LEADERS: usize = 16;
/// On a crowded node, `timing.quiet_after` is divided by this. By default that leaves half a heartbeat interval.
const CROWDED_DIVISOR: u32 = 64;

/// The state of a group at a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GroupState {
    /// This node leads it and sends a heartbeat.
    Leads,
    /// It follows a leader that it hears.
    HearsLeader,
    /// It has no leader, or has not heard its leader for half of the lease.
    MissesLeader,
    /// It waits for its leader without a timer, because it could not be elected: it has no vote, or no members at all.
    Waits,
}

impl GroupState {
    fn of(
        me: NodeId,
        vote: Vote,
        heard: Option<Duration>,
        lease: Duration,
        can_campaign: impl Fn() -> bool,
    ) -> GroupState {
        match (vote.committed, heard) {
            (true, _) if vote.node == me => GroupState::Leads,
            (true, Some(ago)) if ago < lease / 2 => GroupState::HearsLeader,
            // This check comes last, because it is the most expensive one.
            _ if !can_campaign() => GroupState::Waits,
            _ => GroupState::MissesLeader,
        }
    }
}

/// A token bucket for starting election timers. It holds at most [`TimerStarts::BURST`] tokens, and gets
/// [`TimerStarts::PER_HEARTBEAT`] at each heartbeat. Timers that already run are not counted.
#[derive(Debug)]
struct TimerStarts(u32);

impl TimerStarts {
    /// About the number of groups that one node of three leads in a cluster of four hundred groups.
    const BURST: u32 = 128;
    /// 160 per second at the default heartbeat: that many elections use half a core, in a cluster of three nodes on two cores.
    const PER_HEARTBEAT: u32 = 16;

    fn refill(&mut self) {
        self.0 = (self.0 + Self::PER_HEARTBEAT).min(Self::BURST);
    }

    fn take(&mut self) -> bool {
        let left = self.0.checked_sub(1);
        self.0 = left.unwrap_or_default();
        left.is_some()
    }
}

/// A replica's wait for its next election, while all peers are slow.
struct Turn {
    /// The wait begins again when the vote changes.
    vote: Vote,
    since: Instant,
    /// An election may be under way, so the wait is one turn longer.
    is_repeat: bool,
}

impl Turn {
    fn is_due(&self, partition: &Partition, lease: Duration, patience: Duration) -> bool {
        let rank = partition.rank(self.vote.committed.then_some(self.vote.node));
        self.since.elapsed() >= lease + (rank + u32::from(self.is_repeat)) * patience / 2
    }
}

/// Starts the elections of the replicas that miss their leader.
struct Elections {
    lease: Duration,
    starts: TimerStarts,
    turns: BTreeMap<PartitionId, Turn>,
}

impl Elections {
    fn start_timers(&mut self, missing: &[Partition]) {
        self.turns.clear();
        let stopped = missing.iter().filter(|partition| !partition.is_election_timer_running());
        for partition in stopped.take_while(|_| self.starts.take()) {
            partition.set_election_timer_running(true);
        }
    }

    fn take_turns(&mut self, missing: &[Partition], patience: Duration) {
        let mut before = std::mem::take(&mut self.turns);
        for partition in missing {
            partition.set_election_timer_running(false);
            let vote = partition.vote();
            let waiting = before.remove(&partition.id()).filter(|turn| turn.vote == vote);
            let mut turn = waiting.unwrap_or_else(|| Turn { vote, since: Instant::now(), is_repeat: !vote.committed });

            if turn.is_due(partition, self.lease, patience) && self.starts.take() {
                partition.try_election();
                turn = Turn { vote, since: Instant::now(), is_repeat: true };
            }
            self.turns.insert(partition.id(), turn);
        }
    }
}

/// Sends heartbeats and starts election timers until the node stops.
pub(crate) async fn run_heartbeats(
    me: NodeId,
    timing: Timing,
    vitals: Arc<Vitals>,
    peers: Arc<Peers>,
    hosted: Arc<HostedPartitions>,
) {
    let starts = TimerStarts(TimerStarts::BURST);
    let mut elections = Elections { lease: timing.election_max, starts, turns: BTreeMap::new() };
    let mut crowded_until = Instant::now();

    loop {
        world::sleep(timing.heartbeat).await;
        elections.starts.refill();
        send_quiet_heartbeats(&vitals, &peers, &hosted);

        let idle = timing.quiet_after / if Instant::now() < crowded_until { CROWDED_DIVISOR } else { 1 };
        let mut led = Vec::new();
        let mut missing = Vec::new();
        for partition in hosted.awake() {
            let heard = partition.since_leader_heard();
            let can_campaign = || partition.can_campaign();
            let state = GroupState::of(me, partition.vote(), heard, timing.election_max, can_campaign);
            match state {
                GroupState::MissesLeader if partition.has_slow_leader() => partition.set_election_timer_running(false),
                GroupState::MissesLeader => missing.push((Reverse(heard.unwrap_or(Duration::MAX)), partition)),
                GroupState::HearsLeader | GroupState::Waits => partition.set_election_timer_running(false),
                GroupState::Leads => {
                    partition.set_election_timer_running(partition.has_transfer_failed());
                    // A leader that becomes quiet still sends this heartbeat, from which the followers learn the last commit.
                    partition.quiesce_leader(idle);
                    led.push(partition);
                }
            }
        }

        // The replicas that have waited longest come first.
        missing.sort_by_key(|(longest, _)| *longest);
        let missing = Vec::from_iter(missing.into_iter().map(|(_, partition)| partition));
        match peers.router().least_patience() {
            Duration::ZERO => elections.start_timers(&missing),
            patience => elections.take_turns(&missing, patience),
        }

        if led.len() > MAX_AWAKE_LEADERS {
            crowded_until = Instant::now() + timing.quiet_after;
        }

        // An append replaces a heartbeat.
        led.retain(|partition| !partition.is_answered_within(timing.heartbeat / 2));
        if !led.is_empty() {
            send_heartbeats(me, &led, &peers).await;
        }
    }
}

/// Wakes the quiet groups that have lost contact, and sends the heartbeats of the other quiet groups that this node leads.
fn send_quiet_heartbeats(vitals: &Vitals, peers: &Peers, hosted: &HostedPartitions) {
    let now = Instant::now();
    for (follower, mut groups) in hosted.quiet.tick(now, |peer| peers.router().patience(peer)) {
        let Some(link) = peers.link(follower) else { continue };
        if vitals.is_disk_overdue() {
            groups.retain(|(id, _)| hosted.partition(*id).is_some_and(|partition| !partition.is_silent()));
        }

        let quiet = hosted.quiet.clone();
        drop(world::spawn(async move {
            if let Some(refused) = link.send_quiet_heartbeat(&groups).await {
                quiet.record_answer(follower, &groups, &refused, now);
            }
        }));
    }
}

/// Sends the heartbeats of the groups that this node leads, and that are awake.
async fn send_heartbeats(me: NodeId, led: &[Partition], peers: &Peers) {
    let mut counts = BTreeMap::new();
    // Learners get heartbeats, too.
    for follower in led.iter().flat_map(|partition| partition.members()).filter(|member| *member != me) {
        *counts.entry(follower).or_default() += 1;
    }

    peers.hold_beats(&counts);
    for partition in led {
        partition.send_heartbeat();
    }

    world::sleep(COLLECT_TIME).await;
    peers.flush_beats();
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(350);

    fn vote(node: NodeId, committed: bool) -> Vote {
        Vote { term: 3, node, committed }
    }

    fn of(vote: Vote, heard_millis: Option<u64>) -> GroupState {
        GroupState::of(1, vote, heard_millis.map(Duration::from_millis), LEASE, || true)
    }

    #[test]
    fn follower_election_timer_starts_before_lease_expires() {
        assert_eq!(
            (of(vote(2, true), Some(0)), of(vote(2, true), Some(174))),
            (GroupState::HearsLeader, GroupState::HearsLeader)
        );
        assert_eq!(
            (of(vote(2, true), Some(175)), of(vote(2, true), Some(u64::MAX / 2))),
            (GroupState::MissesLeader, GroupState::MissesLeader)
        );
        assert_eq!(of(vote(2, true), None), GroupState::MissesLeader, "no leader was ever heard");
        let timing = Timing::default();
        assert!(
            timing.election_max / 2 + timing.heartbeat < timing.election_max,
            "the next check comes before the lease expires"
        );
    }

    #[test]
    fn election_timer_runs_without_leader_and_stops_at_leader() {
        assert_eq!(
            of(vote(2, false), Some(0)),
            GroupState::MissesLeader,
            "the node was a leader when it was heard, now it is a candidate"
        );
        assert_eq!(
            of(vote(1, false), Some(0)),
            GroupState::MissesLeader,
            "this node led before its restart, or is a candidate"
        );
        assert_eq!(of(vote(1, true), None), GroupState::Leads);
    }

    #[test]
    fn election_timer_never_runs_without_vote() {
        let of = |vote, heard| GroupState::of(1, vote, heard, LEASE, || false);
        assert_eq!(of(vote(2, true), None), GroupState::Waits);
        assert_eq!(of(vote(2, true), Some(LEASE)), GroupState::Waits);
        assert_eq!(of(vote(0, false), None), GroupState::Waits);
        assert_eq!(of(vote(1, true), None), GroupState::Leads, "it replicates the entry that removes it");
    }

    #[test]
    fn members_are_searched_only_without_leader() {
        let of = |vote, heard| GroupState::of(1, vote, heard, LEASE, || panic!("the group has a leader"));
        assert_eq!(of(vote(1, true), None), GroupState::Leads);
        assert_eq!(of(vote(2, true), Some(Duration::ZERO)), GroupState::HearsLeader);
    }

    #[test]
    fn election_timers_start_in_limited_batches() {
        let mut starts = TimerStarts(TimerStarts::BURST);
        let mut granted = |heartbeats: u32| {
            (0..heartbeats).for_each(|_| starts.refill());
            (0..10_000).filter(|_| starts.take()).count() as u32
        };
        assert_eq!(granted(0), TimerStarts::BURST);
        assert_eq!(granted(0), 0);
        assert_eq!(granted(1), TimerStarts::PER_HEARTBEAT);
        assert_eq!(granted(3), 3 * TimerStarts::PER_HEARTBEAT);
        assert_eq!(granted(1000), TimerStarts::BURST);
    }
}
