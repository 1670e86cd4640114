//! Decides which node asks for votes after the death of a leader's process, and when. Pure functions.
//!
//! A *witness* is a voter that has reported the death. If all witnesses asked at once, they could split the votes, and the next
//! attempt would come an election timeout later. So each has a rank and waits accordingly. The longest log comes first, because
//! others may not be electable; among equals the placement order (the partition's list of replicas, the preferred leader first)
//! decides, so that the partitions of the dead node are spread over the others. A candidate repeats its request soon: a vote that
//! was refused because of a lease is granted as soon as that lease is lifted.
use crate::{
    id::{LogId, NodeId, Vote},
    vitals::death_reports::Witnesses,
};
use std::{cmp::Reverse, time::Duration};

/// Time between two requests of one candidate.
const RETRY_INTERVAL: Duration = Duration::from_millis(15);
/// Head start of each rank before the next one: enough for two requests.
const RANK_DELAY: Duration = Duration::from_millis(35);
/// How long a running election is left alone at first, since its votes have to be written. Doubles each time.
const ELECTION_GRACE: Duration = Duration::from_millis(60);
/// After this time the group is left to openraft's election timeouts.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The number of nodes that should ask for votes before this one, to succeed `dead`. `own` is this node's last log id;
/// `replicas` are the voters in placement order. A replica whose report has not arrived yet is assumed to have as long
/// a log as this node, because reports arrive within moments of each other but in different order at each node.
pub(crate) fn rank(me: NodeId, own: Option<LogId>, dead: NodeId, witnesses: &Witnesses, replicas: &[NodeId]) -> u32 {
    let rank = |node: NodeId| replicas.iter().position(|replica| *replica == node).unwrap_or(replicas.len());
    let claim = |node: NodeId| (witnesses.get(&node).copied().unwrap_or(own), Reverse(rank(node)));
    let others = replicas.iter().filter(|node| **node != me && **node != dead);
    others.filter(|node| claim(**node) > (own, Reverse(rank(me)))).count() as u32
}

/// The attempt of one witness to become leader of a group whose leader's process has died.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailoverCampaign {
    /// The vote of the dead leader.
    pub dead: Vote,
    /// Run id of its process: the random number by which it identified itself in handshakes.
    pub run: u64,
    began: Duration,
    rank: u32,
    /// The group's vote at the last check.
    vote: Vote,
    /// When to ask for votes next.
    next: Duration,
    grace: Duration,
}

impl FailoverCampaign {
    pub(crate) fn new(dead: Vote, run: u64, rank: u32, now: Duration) -> Self {
        FailoverCampaign {
            dead,
            run,
            began: now,
            rank,
            vote: dead,
            next: now + RANK_DELAY * rank,
            grace: ELECTION_GRACE,
        }
    }

    /// Whether the group has another leader, or the campaign took too long.
    pub(crate) fn is_over(&self, vote: Vote, now: Duration) -> bool {
        vote.committed && vote != self.dead || now > self.began + TIMEOUT
    }

    /// Whether to ask for votes now. Call it every few milliseconds. `rank` gives the rank by the reports known now. At
    /// the start the nodes may have had different reports and chosen the same rank; so the rank is updated when the
    /// group's vote changes.
    pub(crate) fn should_ask(&mut self, vote: Vote, now: Duration, rank: impl FnOnce() -> Option<u32>) -> bool {
        if vote != self.vote {
            self.vote = vote;
            self.rank = rank().unwrap_or(self.rank);
            self.next = now + self.grace + RANK_DELAY * self.rank;
        }

        if now < self.next {
            return false;
        }

        if vote == self.dead {
            self.next = now + RETRY_INTERVAL;
        } else {
            self.grace *= 2;
            self.next = now + self.grace + RANK_DELAY * self.rank;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const DEAD: Vote = Vote { term: 4, node: 3, committed: true };

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn log(term: u64, index: u64) -> Option<LogId> {
        Some(LogId { term, index })
    }

    /// The times within two seconds at which a witness asks for votes, if the group's vote is `vote(time)`.
    fn request_times(rank: u32, vote: impl Fn(u64) -> Vote) -> Vec<u64> {
        let mut campaign = FailoverCampaign::new(DEAD, 70, rank, at(0));
        let checks = (0..400).map(|check| check * 5);
        let alive = checks
            .take_while(|millis| !FailoverCampaign::new(DEAD, 70, rank, at(0)).is_over(vote(*millis), at(*millis)));
        alive.filter(|millis| campaign.should_ask(vote(*millis), at(*millis), || None)).collect()
    }

    #[test]
    fn longest_log_ranks_first_then_placement_order() {
        let witnesses = BTreeMap::from([(1, None), (2, log(4, 9)), (5, log(4, 7))]);
        let rank = |own, order: &[NodeId]| rank(1, own, 3, &witnesses, order);
        assert_eq!(rank(log(4, 10), &[3, 2, 5, 1]), 0);
        assert_eq!(rank(log(5, 1), &[3, 2, 5, 1]), 0, "a later term beats a longer log");
        assert_eq!(rank(log(4, 9), &[3, 2, 5, 1]), 1);
        assert_eq!(rank(log(4, 9), &[3, 1, 2, 5]), 0);
        assert_eq!(rank(log(4, 8), &[3, 1, 2, 5]), 1);
        assert_eq!(rank(None, &[3, 1, 2, 5]), 2);
    }

    #[test]
    fn witnesses_with_equal_reports_have_distinct_ranks() {
        let logs = BTreeMap::from([(1, log(4, 9)), (2, log(4, 9)), (5, log(4, 8))]);
        let ranks = [1, 2, 5].map(|me| rank(me, logs[&me], 3, &logs, &[3, 5, 2, 1]));
        assert_eq!(ranks, [1, 0, 2]);
    }

    /// Three of five replicas are a majority, and each node may know of a different three.
    #[test]
    fn witnesses_with_different_reports_have_distinct_ranks() {
        let order = [3, 5, 4, 1, 2];
        let of = |me: NodeId, heard: [NodeId; 2]| {
            let witnesses = heard.into_iter().map(|node| (node, log(4, 9))).chain([(me, None)]).collect();
            rank(me, log(4, 9), 3, &witnesses, &order)
        };
        assert_eq!([of(5, [1, 2]), of(4, [1, 2]), of(1, [4, 2]), of(2, [1, 5])], [0, 1, 2, 3]);
    }

    #[test]
    fn first_candidate_asks_every_15_ms_and_others_later() {
        assert_eq!(request_times(0, |_| DEAD)[..4], [0, 15, 30, 45]);
        assert_eq!(request_times(1, |_| DEAD)[..2], [35, 50]);
        assert_eq!(request_times(2, |_| DEAD)[0], 70);
    }

    #[test]
    fn campaign_ends_with_new_leader_or_after_timeout() {
        let led = Vote { term: 5, node: 2, committed: true };
        assert_eq!(request_times(0, |millis| if millis < 20 { DEAD } else { led }), [0, 15]);
        let last = request_times(0, |_| DEAD).pop().expect("it asked");
        assert!((980..=1000).contains(&last), "{last}");
    }

    /// Two nodes had the same rank at first, because one did not know how long the log of the other was.
    #[test]
    fn ranks_are_updated_after_split_vote() {
        let second_attempt = |known: u32| {
            let mut campaign = FailoverCampaign::new(DEAD, 70, 0, at(0));
            let mut asks = |vote, millis| campaign.should_ask(vote, at(millis), || Some(known));
            assert!(asks(DEAD, 0));
            let split = Vote { term: 5, node: 1, committed: false };
            (5..).step_by(5).find(|millis| asks(split, *millis)).expect("it asks again")
        };
        assert_eq!((second_attempt(0), second_attempt(1)), (65, 100));
    }

    #[test]
    fn running_election_gets_more_time_after_each_attempt() {
        let candidate = |term| Vote { term, node: 1, committed: false };
        assert_eq!(request_times(0, |millis| if millis < 10 { DEAD } else { candidate(5) }), [0, 70, 190, 430, 910]);
        let later = request_times(1, |millis| if millis < 10 { DEAD } else { candidate(5) });
        assert_eq!(later[0], 105, "a later rank waits longer");
    }
}
