//! Leadership of a partition: heartbeats, elections, transfers, and whether entries reach a majority.
//!
//! A leader's *lease* is the time after its last message (`election_max`) in which its followers vote for no other node. *Patience* is
//! extra waiting time for a peer that answers, but slowly. An idle group is *quiet*: its heartbeats bypass openraft (see `quiet`).
//!
//! While a group hears from its leader, openraft's own timer is off: one task of the node watches all groups (`health::heartbeat`). openraft
//! still makes every decision. This module only controls when.
use super::{Core, Partition, leader_changes::LeaderEnd};
use crate::{
    id::{LogId, NodeId, PartitionId, Term, Vote},
    raft,
    vitals::VoterSets,
    world::Instant,
};
use futures::FutureExt as _;
use openraft::{ServerState, async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

/// Not a node. A transfer to it only ends the lease of the old leader.
const NO_NODE: NodeId = NodeId::MAX;
/// Replication counts as stalled after this multiple of `timing.disk_stuck`. That is longer than a slow disk needs for a write, and longer
/// than keepalives need to replace a dead connection.
const STALL_FACTOR: u32 = 3;
/// A transfer has failed after this many leases: one for the old lease, and one for each of two elections.
const TRANSFER_LEASES: u32 = 3;
/// A leader without answers goes on with its heartbeats for this many leases. That is longer than its followers wait for it, so a
/// leader that was only paused or is far away keeps its followers.
const TRYING_LEASES: u32 = 3;
/// Maximum number of doublings of the time after which a stalled leader gives up its leadership.
const MAX_DOUBLINGS: u64 = 6;

/// The followers that lack entries.
type Lagging = BTreeMap<NodeId, Lag>;

/// The progress of a follower that lacks entries.
#[derive(Clone, Copy)]
struct Lag {
    /// The last index that the follower is known to have.
    matched: Option<u64>,
    /// Since when `matched` has not changed.
    since: Instant,
}

impl Lag {
    /// The lag of a follower that has `matched` now, given its lag at the previous observation.
    fn observe(before: Option<&Lag>, matched: Option<u64>) -> Lag {
        match before {
            Some(lag) if lag.matched == matched => *lag,
            _ => Lag { matched, since: Instant::now() },
        }
    }
}

/// Since when no majority has answered the leader of a term.
#[derive(Clone, Copy)]
pub(super) struct Unanswered {
    pub term: Term,
    pub since: Instant,
}

/// When a replica asks for votes.
struct Elections {
    is_enabled: bool,
    is_timer_running: bool,
}

impl Default for Elections {
    fn default() -> Self {
        Elections { is_enabled: true, is_timer_running: false }
    }
}

/// What a replica tracks about its leader, in addition to openraft.
#[derive(Default)]
pub(super) struct Leadership {
    elections: Mutex<Elections>,
    /// When the last message of the leader was accepted.
    leader_heard_at: Mutex<Option<Instant>>,
    /// The last leader whose lease was revoked, because its process is dead.
    revoked_lease: Mutex<Option<Vote>>,
    /// The last leader that has announced a transfer, and when it first did.
    transfer: Mutex<Option<(Vote, Instant)>>,
    /// The last term in which this replica led without an answer from a majority, and when that was first noticed.
    unanswered: Mutex<Option<Unanswered>>,
    /// Empty while this replica does not lead.
    lagging: Mutex<Lagging>,
    /// At the leader: since when no majority has taken entries, although some wait.
    stalled: Mutex<Option<Instant>>,
}

impl Leadership {
    /// When this replica was first seen to lead in `term` without an answer.
    fn unanswered_since(&self, term: Term) -> Instant {
        let mut unanswered = lock(&self.unanswered);
        match *unanswered {
            Some(known) if known.term == term => known.since,
            _ => unanswered.insert(Unanswered { term, since: Instant::now() }).since,
        }
    }
}

/// Polls a future once and drops it. It is exempt from tokio's budget: tokio reports every queue as full after 128 messages in one poll of
/// a task, so a node that leads more groups than that would skip the heartbeats of the others.
fn poll_once(ask: impl Future) {
    tokio::task::coop::unconstrained(ask).now_or_never();
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while it is locked")
}

/// Since when no majority of the voters has taken entries. `lagging` has, for each follower that lacks entries, since when it has taken
/// none. It may include learners.
fn stalled_since<T: Ord + Copy>(lagging: &BTreeMap<NodeId, T>, voters: &VoterSets) -> Option<T> {
    voters.sets().iter().filter_map(|set| set_stalled_since(lagging, set)).min()
}

/// As [`stalled_since`], for one set of voters.
fn set_stalled_since<T: Ord + Copy>(lagging: &BTreeMap<NodeId, T>, set: &[NodeId]) -> Option<T> {
    let mut times: Vec<T> = set.iter().filter_map(|node| lagging.get(node).copied()).collect();
    times.sort_unstable();
    // A majority remains if `(len - 1) / 2` voters lag. So the stall begins when one more does.
    times.into_iter().nth((set.len() - 1) / 2)
}

/// The time without progress after which a leader gives up. Doubles with each term in which nothing was committed, because the leaders
/// of these terms were no better.
fn time_limit(limit: Duration, terms_without_commit: u64) -> Duration {
    limit * 2_u32.pow(terms_without_commit.min(MAX_DOUBLINGS) as u32)
}

/// Whether a leader must pause its heartbeats, after no majority has answered it for this long. Followers that still hear it would never
/// elect another leader. So after [`TRYING_LEASES`] it alternates: it pauses for two leases, enough for its lease to end and for an
/// election, and then sends heartbeats for two leases.
fn is_probe_pause(unanswered: Duration, lease: Duration) -> bool {
    unanswered
        .checked_sub(TRYING_LEASES * lease)
        .is_some_and(|time| (time.as_nanos() / (2 * lease).as_nanos()).is_multiple_of(2))
}

impl Partition {
    fn leadership(&self) -> &Leadership {
        &self.core.leadership
    }

    /// This replica's vote. A committed vote names the current leader, which may be this replica.
    pub(crate) fn vote(&self) -> Vote {
        let metrics = self.core.metrics.borrow_watched();
        let durable = raft::from_vote(&metrics.vote);
        if metrics.current_term != durable.term {
            // The new vote is still being written.
            return Vote { term: metrics.current_term, node: NO_NODE, committed: false };
        }

        // After a restart a former leader does not lead, although its vote on disk still says so.
        let is_former_leader = durable.node == self.core.host.node && metrics.state != ServerState::Leader;
        Vote { committed: durable.committed && !is_former_leader, ..durable }
    }

    /// The last entry of this replica's log, whether synced or not.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.core.log.wal().last()
    }

    /// At the leader: the last index known to be replicated to each other voter. Voters that have not answered a
    /// heartbeat lately are missing, and so are learners: they must not lead.
    pub(crate) fn match_indexes(&self) -> Option<BTreeMap<NodeId, u64>> {
        let (matched, _) = self.replicated()?;
        let voters = self.voters();
        let me = self.core.host.node;
        let answering = self.answering().into_iter().filter(|node| *node != me && voters.contains(*node));
        Some(answering.map(|node| (node, matched.get(&node).copied().unwrap_or(0))).collect())
    }

    /// Asks a follower to take over the leadership. Until it does, this replica refuses appends as followers do.
    pub(crate) async fn transfer_leadership(&self, to: NodeId) {
        self.note_transfer(self.vote());
        if let Err(error) = self.core.raft.trigger().transfer_leader(to).await {
            tracing::debug!(partition = %self.name(), %error, "leadership not transferred");
        }
    }

    /// Records that the leader has announced a transfer to another node.
    pub(crate) fn note_transfer(&self, from: Vote) {
        if !self.is_being_transferred() {
            *lock(&self.leadership().transfer) = Some((from, Instant::now()));
        }
        self.wake();
        self.note_leader_end(from.term, LeaderEnd::Transferred);
    }

    /// Whether the current leader has announced a transfer.
    pub(crate) fn is_being_transferred(&self) -> bool {
        self.transfer_time().is_some()
    }

    /// Whether a transfer has taken so long that this leader should ask for votes again. Until then it stays out of elections, so that a
    /// follower can win even if it lacks the leader's uncommitted entries.
    pub(crate) fn has_transfer_failed(&self) -> bool {
        self.transfer_time().is_some_and(|time| time > self.core.host.timing.election_max * TRANSFER_LEASES)
    }

    /// Time since the current leader has announced a transfer.
    fn transfer_time(&self) -> Option<Duration> {
        let transfer = *lock(&self.leadership().transfer);
        transfer.filter(|(from, _)| *from == self.vote()).map(|(_, at)| at.elapsed())
    }

    /// Sets whether this replica may ask for votes when it does not hear from a leader.
    pub(crate) fn set_elections_enabled(&self, enabled: bool) {
        self.change_elections(|elections| elections.is_enabled = enabled);
    }

    /// Starts or stops openraft's election timer. The timer also ends a transfer of leadership that has failed.
    pub(crate) fn set_election_timer_running(&self, running: bool) {
        self.change_elections(|elections| elections.is_timer_running = running);
    }

    /// openraft has one switch for elections and their timer.
    fn change_elections(&self, change: impl FnOnce(&mut Elections)) {
        let mut elections = lock(&self.leadership().elections);
        change(&mut elections);

        let config = self.core.raft.runtime_config();
        let is_on = elections.is_enabled && elections.is_timer_running;
        if config.is_elect_enabled() != is_on {
            config.elect(is_on);
        }
    }

    /// Whether openraft's election timer runs, if elections are enabled.
    pub(crate) fn is_election_timer_running(&self) -> bool {
        lock(&self.leadership().elections).is_timer_running
    }

    /// Sends heartbeats to the followers, if this replica leads.
    pub(crate) fn send_heartbeat(&self) {
        if !self.core.withholds_heartbeats() {
            // Skips a group whose queue is full, so that it does not delay the heartbeats of the others.
            poll_once(self.core.raft.trigger().heartbeat());
        }
    }

    /// Whether each follower of this leader has answered a message that was sent within this time.
    pub(crate) fn is_answered_within(&self, time: Duration) -> bool {
        let metrics = self.core.metrics.borrow_watched();
        let Some(answers) = &metrics.heartbeat else { return false };
        let followers = answers.iter().filter(|(node, _)| **node != self.core.host.node);
        followers.map(|(_, at)| at).all(|at| at.as_ref().is_some_and(|at| (**at).elapsed() < time))
    }

    /// See [`Vitals::is_silent`](crate::vitals::Vitals::is_silent).
    pub(crate) fn is_silent(&self) -> bool {
        self.core.host.vitals.is_silent(&self.core.voters)
    }

    /// Resumes replication to a node at once, if this replica leads, instead of waiting for the next attempt.
    pub(crate) fn replicate_now(&self, to: NodeId) {
        poll_once(self.core.raft.trigger().reset_backoff([to]));
    }

    /// Notes who votes and, at the leader, which followers take entries. Call it several times a second.
    pub(crate) fn observe_replication(&self) {
        self.observe_own_leadership();
        let core = &self.core;
        let leadership = self.leadership();
        core.voters.update(core.metrics.borrow_watched().membership_config.get_joint_config());

        let mut lagging = lock(&leadership.lagging);
        *lagging = core.lagging_followers(&lagging);
        let since = lagging.iter().map(|(node, lag)| (*node, lag.since)).collect();
        *lock(&leadership.stalled) = stalled_since(&since, &core.voters.get());
    }

    /// At the leader: whether a follower has all entries, or got some lately.
    pub(crate) fn takes_entries(&self, follower: NodeId) -> bool {
        let limit = self.core.stall_limit();
        lock(&self.leadership().lagging).get(&follower).is_none_or(|lag| lag.since.elapsed() <= limit)
    }

    /// At the leader: the followers that do not [take entries](Partition::takes_entries), each with the time without progress. The learners
    /// of a move are left out, because they may copy a snapshot for long. Those of the cluster map stay for good, so they count.
    pub(crate) fn stalled_followers(&self) -> BTreeMap<NodeId, Duration> {
        let limit = self.core.stall_limit();
        let voters = self.voters();
        let is_lasting = |node: NodeId| voters.contains(node) || self.id() == PartitionId::CLUSTER;

        let lagging = lock(&self.leadership().lagging);
        let times = lagging.iter().map(|(node, lag)| (*node, lag.since.elapsed()));
        times.filter(|(node, time)| *time > limit && is_lasting(*node)).collect()
    }

    /// Whether this leader should let another replica try, because no majority takes its entries (R68).
    pub(crate) fn gives_up(&self) -> bool {
        let core = &self.core;
        let Ok(leader) = core.raft.as_leader() else { return false };
        core.stalled_for() > time_limit(core.stall_limit(), leader.term().saturating_sub(core.applied.term()))
    }

    /// Records that a message of the leader was accepted just now.
    pub(crate) fn note_leader_heard(&self, leader: Vote) {
        let now = Instant::now();
        *lock(&self.leadership().leader_heard_at) = Some(now);
        self.wake();
        self.note_leader_active(leader.node, leader.term, now);
    }

    /// Whether this replica has heard from a leader lately, and has applied the entries of all earlier terms.
    pub(crate) fn follows_leader(&self) -> bool {
        let term = self.core.log.wal().vote().unwrap_or_default().term;
        self.core.applied.term() >= term && self.since_leader_heard().is_some_and(|time| time < self.core.stall_limit())
    }

    /// When openraft last accepted a message of the leader.
    pub(super) fn leader_message_at(&self) -> Option<Instant> {
        *lock(&self.leadership().leader_heard_at)
    }

    /// Time since the last accepted message of the leader, or its last quiet heartbeat.
    pub(crate) fn since_leader_heard(&self) -> Option<Duration> {
        let quiet =
            self.core.host.quiet.contact(self.id(), |contact| contact.heard_at().filter(|_| !contact.is_leader));
        self.leader_message_at().max(quiet).map(|heard| heard.elapsed())
    }

    /// Whether the leader is only slow, so that this replica neither asks for votes nor grants a pre-vote. This replica may be
    /// that leader.
    pub(crate) fn has_slow_leader(&self) -> bool {
        let host = &self.core.host;
        let vote = self.vote();
        let (patience, silence) = match vote.node == host.node {
            true => (host.peers.router().least_patience(), self.core.unanswered().map(|leader| leader.since.elapsed())),
            false => (host.peers.router().patience(vote.node), self.since_leader_heard()),
        };

        let is_in_time = !patience.is_zero() && silence.is_some_and(|time| time < host.timing.election_max + patience);
        is_in_time && vote.committed && !self.is_lease_revoked(vote) && !self.is_being_transferred()
    }

    /// The place of this replica among those that could succeed a leader, from 0.
    pub(crate) fn rank(&self, leader: Option<NodeId>) -> u32 {
        let successors = self.voters().in_order(&self.order()).into_iter().filter(|node| Some(*node) != leader);
        successors.take_while(|node| *node != self.core.host.node).count() as u32
    }

    /// Whether the lease of this leader was revoked already.
    pub(crate) fn is_lease_revoked(&self, dead: Vote) -> bool {
        *lock(&self.leadership().revoked_lease) == Some(dead)
    }

    /// Ends the lease of a leader whose process is dead, so that this replica can vote for another one. Does nothing if the vote has
    /// changed.
    pub(crate) async fn revoke_lease(&self, dead: Vote) {
        *lock(&self.leadership().revoked_lease) = Some(dead);
        self.wake();
        self.note_leader_end(dead.term, LeaderEnd::Died);

        let to_nobody = TransferLeaderRequest::new(raft::to_vote(dead), NO_NODE, None);
        if let Err(error) = self.core.raft.handle_transfer_leader(to_nobody).await {
            tracing::debug!(partition = %self.name(), %error, "lease not revoked: the Raft group has stopped");
        }
    }

    /// Starts an election with a pre-vote: asks for votes only if a majority would grant them. Does nothing if elections are disabled.
    pub(crate) async fn start_election(&self) {
        if !lock(&self.leadership().elections).is_enabled || !self.may_be_elected(self.last()) {
            return;
        }

        self.wake();
        if let Err(error) = self.core.raft.trigger().elect(true).await {
            tracing::debug!(partition = %self.name(), %error, "no election: the Raft group has stopped");
        }
    }

    /// As [`Partition::start_election`], unless the queue of the group is full.
    pub(crate) fn try_election(&self) {
        poll_once(self.start_election());
    }
}

impl Core {
    /// The term in which this replica leads, and since when no majority has answered it. `None`: it does not lead, or is the only voter.
    pub(super) fn unanswered(&self) -> Option<Unanswered> {
        let leader = self.raft.as_leader().ok().filter(|_| !self.voters.has_only(self.host.node))?;
        let term = leader.term();
        let answered = leader.last_quorum_acked().max(self.quiet_heard_at(term));
        Some(Unanswered { term, since: answered.unwrap_or_else(|| self.leadership.unanswered_since(term)) })
    }

    /// How long this replica waits for the answers of a majority.
    pub(super) fn answer_limit(&self) -> Duration {
        self.host.timing.answer_timeout() + self.host.peers.router().least_patience()
    }

    pub(super) fn withholds_heartbeats(&self) -> bool {
        let Some(unanswered) = self.unanswered() else { return false };
        let time = unanswered.since.elapsed();
        is_probe_pause(time.saturating_sub(self.host.peers.router().least_patience()), self.host.timing.election_max)
    }

    /// The followers that lack entries. None if this replica does not lead.
    fn lagging_followers(&self, before: &Lagging) -> Lagging {
        // Followers that do not even answer heartbeats may be down. Once they return, they get time to take entries.
        if self.raft.as_leader().map_or(true, |leader| self.is_cut_off(leader.term())) {
            return BTreeMap::new();
        }

        let metrics = self.metrics.borrow_watched();
        let followers = metrics.replication.iter().flatten().filter(|(node, _)| **node != self.host.node);
        let matched = followers.map(|(node, id)| (*node, id.as_ref().map(|id| id.index())));
        let behind = matched.filter(|(_, matched)| *matched < metrics.last_log_index);
        behind.map(|(node, matched)| (node, Lag::observe(before.get(&node), matched))).collect()
    }

    fn stall_limit(&self) -> Duration {
        self.host.timing.disk.stuck * STALL_FACTOR
    }

    /// At the leader: for how long no majority has taken entries, although some wait.
    fn stalled_for(&self) -> Duration {
        lock(&self.leadership.stalled).map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Why this leader accepts no appends, if no majority has taken entries for too long.
    pub(super) fn stall_reason(&self) -> Option<String> {
        let stalled = self.stalled_for() > self.stall_limit();
        stalled.then(|| format!("{}: entries do not reach a majority of the replicas", self.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Since when entries are stalled, if these followers lag since these times. Node 1 leads.
    fn stalled(lagging: &[(NodeId, u32)], voters: &[&[NodeId]]) -> Option<u32> {
        stalled_since(&lagging.iter().copied().collect(), &VoterSets::new(voters.iter().map(|set| set.to_vec())))
    }

    #[test]
    fn entries_are_stalled_while_no_majority_takes_them() {
        assert_eq!(stalled(&[(2, 4)], &[&[1, 2, 3]]), None, "the other follower is enough");
        assert_eq!(stalled(&[(2, 7), (3, 4)], &[&[1, 2, 3]]), Some(7));
        assert_eq!(stalled(&[(2, 4), (3, 7)], &[&[1, 2, 3, 4, 5]]), None);
        assert_eq!(stalled(&[(2, 9), (3, 4), (5, 7)], &[&[1, 2, 3, 4, 5]]), Some(9));
        assert_eq!(stalled(&[(2, 4)], &[&[1, 2]]), Some(4));
        assert_eq!(stalled(&[], &[&[1]]), None);
    }

    #[test]
    fn learners_never_stall_entries() {
        assert_eq!(stalled(&[(4, 1), (5, 1)], &[&[1, 2, 3]]), None);
        assert_eq!(stalled(&[(2, 7), (4, 1), (5, 1)], &[&[1, 2, 3]]), None);
        assert_eq!(stalled(&[(4, 1)], &[&[1]]), None);
    }

    #[test]
    fn entries_are_stalled_while_either_voter_set_lacks_majority() {
        assert_eq!(stalled(&[(2, 7), (4, 5)], &[&[1, 2, 3], &[1, 2, 4]]), Some(7));
        assert_eq!(stalled(&[(3, 7), (4, 5)], &[&[1, 2, 3], &[1, 2, 4]]), None);
        assert_eq!(stalled(&[(2, 7), (3, 2), (4, 5)], &[&[1, 2, 3], &[2, 3, 4]]), Some(5));
    }

    #[test]
    fn leader_waits_longer_after_terms_without_commit() {
        let seconds = |terms| time_limit(Duration::from_secs(6), terms).as_secs();
        assert_eq!([0, 1, 2, 3].map(seconds), [6, 12, 24, 48]);
        assert_eq!(seconds(u64::MAX), seconds(MAX_DOUBLINGS));
    }

    #[tokio::test]
    async fn polling_many_groups_ignores_tokio_budget() {
        let (sender, receiver) = tokio::sync::mpsc::channel(10_000);
        (0..1000).for_each(|group| poll_once(sender.send(group)));
        assert_eq!(receiver.len(), 1000);
    }
}
