//! Decides which processes of other nodes are dead, from the reports of all nodes. Pure functions; `health::failover`
//! acts on them.
//!
//! When a process dies, its operating system resets its connections and refuses new ones. A node that sees both
//! *suspects* the process, reports it to the others by its run id (the random number in its handshakes), and receives
//! their reports. One report proves little, since a device on the way can reset and refuse connections, too. So a
//! process counts as dead only if a majority of a partition's voters reports it, including this node.
//!
//! **Invariant**: a suspicion ends when the process answers again. After a false suspicion the process is trusted for a
//! period that doubles each time, and a node is suspected at most once per [`SUSPICION_INTERVAL`]. So flapping links
//! cannot keep a cluster busy.
use crate::{
    id::{LogId, NodeId, PartitionId},
    vitals::VoterSets,
};
use std::{collections::BTreeMap, time::Duration};

/// Minimum time between two suspicions of one node.
const SUSPICION_INTERVAL: Duration = Duration::from_secs(1);
/// How long a process is trusted after its first false suspicion. Doubles each time.
const MIN_TRUST: Duration = Duration::from_secs(10);
const MAX_TRUST: Duration = Duration::from_secs(600);

/// What is known about the processes of other nodes. All times are since this node's log was opened.
#[derive(Debug, Default)]
pub(crate) struct DeathReports {
    known: BTreeMap<NodeId, ProcessRecord>,
    /// The last report of each peer.
    reports: BTreeMap<NodeId, DeathReport>,
}

/// What this node knows about the process of another node.
#[derive(Clone, Copy, Debug)]
struct ProcessRecord {
    /// Run id of the process that last answered.
    run: u64,
    /// Whether it is suspected to be dead.
    suspected: bool,
    /// When the node was last suspected.
    last_suspected: Option<Duration>,
    /// How often this process was suspected and answered again.
    false_suspicions: u32,
    /// The process is not suspected before this time.
    trusted_until: Duration,
}

/// The report of one node about dead processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeathReport {
    /// Run ids of the dead processes, by node.
    pub processes: BTreeMap<NodeId, u64>,
    /// The reporter's last log id in the partitions that these processes led.
    pub logs: BTreeMap<PartitionId, Option<LogId>>,
}

/// The nodes that report a process dead, each with its last log id in one partition if it sent that.
pub(crate) type Witnesses = BTreeMap<NodeId, Option<LogId>>;

/// The death of a process, as a majority of a partition's voters reports it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConfirmedDeath {
    /// Run id of the dead process.
    pub run: u64,
    pub witnesses: Witnesses,
}

/// What this node concludes when a peer's machine refuses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suspicion {
    /// The process is suspected from now on.
    New,
    /// The process was suspected already, or another process has replaced it.
    Known,
    /// The process was falsely suspected, or suspected too recently, and is trusted for now.
    TooOften,
}

impl DeathReports {
    /// Records that a process answered. Returns whether the node was suspected until now.
    pub(crate) fn record_answer(&mut self, node: NodeId, run: u64, now: Duration) -> bool {
        let fresh = ProcessRecord {
            run,
            suspected: false,
            last_suspected: None,
            false_suspicions: 0,
            trusted_until: Duration::ZERO,
        };
        let known = self.known.entry(node).or_insert(fresh);
        let was_suspected = known.suspected;

        if known.run != run {
            *known = ProcessRecord { last_suspected: known.last_suspected, ..fresh };
            // A new process has not sent a report yet.
            self.reports.remove(&node);
        } else if was_suspected {
            known.suspected = false;
            let trust = MIN_TRUST.saturating_mul(1 << known.false_suspicions.min(16));
            known.trusted_until = now + trust.min(MAX_TRUST);
            known.false_suspicions += 1;
        }
        was_suspected
    }

    /// Records that a process connected to this node. Returns the same as [`DeathReports::record_answer`]. An incoming connection
    /// from the known process may have been delayed, so it does not end a suspicion: only an answer does.
    pub(crate) fn record_call(&mut self, node: NodeId, run: u64, now: Duration) -> bool {
        let is_new = self.known.get(&node).is_none_or(|known| known.run != run);
        is_new && self.record_answer(node, run, now)
    }

    /// Records that the connection to a process was lost and its machine refuses a new one.
    pub(crate) fn record_refusal(&mut self, node: NodeId, run: u64, now: Duration) -> Suspicion {
        let Some(known) = self.known.get_mut(&node).filter(|known| known.run == run && !known.suspected) else {
            return Suspicion::Known;
        };
        if now < known.trusted_until || known.last_suspected.is_some_and(|last| now < last + SUSPICION_INTERVAL) {
            return Suspicion::TooOften;
        }

        known.suspected = true;
        known.last_suspected = Some(now);
        Suspicion::New
    }

    /// The processes that this node suspects.
    pub(crate) fn suspects(&self) -> BTreeMap<NodeId, u64> {
        self.known.iter().filter(|(_, known)| known.suspected).map(|(node, known)| (*node, known.run)).collect()
    }

    /// Replaces the report of a peer. Each report is complete.
    pub(crate) fn record_report(&mut self, node: NodeId, report: DeathReport) {
        self.reports.insert(node, report);
    }

    /// Whether a process that was suspected has answered again.
    pub(crate) fn is_back(&self, node: NodeId, run: u64) -> bool {
        self.known.get(&node).is_some_and(|known| known.run == run && !known.suspected)
    }

    /// The run id of the process of `node` that died, and the nodes among `voters` that report it, with their last log
    /// ids in the partition. `None` unless they are a majority of the voters, and this node is among them.
    pub(crate) fn witnesses(
        &self,
        node: NodeId,
        me: NodeId,
        voters: &VoterSets,
        partition: PartitionId,
    ) -> Option<ConfirmedDeath> {
        let run = self.known.get(&node).filter(|known| known.suspected)?.run;

        let agrees = |(_, report): &(&NodeId, &DeathReport)| report.processes.get(&node) == Some(&run);
        let others = self.reports.iter().filter(agrees).filter(|(reporter, _)| voters.contains(**reporter));
        let mut witnesses: Witnesses =
            others.map(|(reporter, report)| (*reporter, report.logs.get(&partition).copied().flatten())).collect();
        witnesses.remove(&node);
        witnesses.insert(me, None);

        let is_majority = voters.contains(me) && voters.has_majority(|node| witnesses.contains_key(&node));
        is_majority.then_some(ConfirmedDeath { run, witnesses })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId(7);
    const OLD: u64 = 70;
    const NEW: u64 = 71;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// The state of node 1, which knows process [`OLD`] of node 3.
    fn new_state() -> DeathReports {
        let mut reports = DeathReports::default();
        assert!(!reports.record_answer(3, OLD, at(0)));
        reports
    }

    fn report(node: NodeId, run: u64) -> DeathReport {
        DeathReport { processes: BTreeMap::from([(node, run)]), logs: BTreeMap::new() }
    }

    fn is_dead(reports: &DeathReports, voters: &[NodeId]) -> bool {
        reports.witnesses(3, 1, &VoterSets::new([voters.to_vec()]), PARTITION).is_some()
    }

    #[test]
    fn single_death_report_is_not_enough() {
        let mut own = new_state();
        assert_eq!(own.record_refusal(3, OLD, at(5)), Suspicion::New);
        assert!(!is_dead(&own, &[1, 2, 3]) && !is_dead(&own, &[1, 2, 3, 4, 5]));
        let mut others = new_state();
        others.record_report(2, report(3, OLD));
        others.record_report(4, report(3, OLD));
        assert!(!is_dead(&others, &[1, 2, 3, 4, 5]), "this node was not refused");
    }

    #[test]
    fn death_needs_reports_from_majority_of_voters() {
        let mut reports = new_state();
        reports.record_refusal(3, OLD, at(5));
        reports.record_report(2, report(3, OLD));
        assert!(is_dead(&reports, &[1, 2, 3]));
        assert!(!is_dead(&reports, &[1, 2, 3, 4, 5]), "two of five");
        assert!(!is_dead(&reports, &[1, 3, 4]), "node 2 is not a voter");
        assert!(!is_dead(&reports, &[2, 3, 4]), "this node is not a voter");
        assert!(!is_dead(&reports, &[1, 3]), "one of two is no majority");
        reports.record_report(3, report(3, OLD));
        assert!(!is_dead(&reports, &[1, 3, 4]), "a node cannot report its own death");
    }

    #[test]
    fn death_needs_majority_of_each_voter_set_while_members_change() {
        let mut reports = new_state();
        reports.record_refusal(3, OLD, at(5));
        reports.record_report(2, report(3, OLD));
        let is_dead = |reports: &DeathReports, sets: [Vec<NodeId>; 2]| {
            reports.witnesses(3, 1, &VoterSets::new(sets), PARTITION).is_some()
        };
        assert!(is_dead(&reports, [vec![1, 2, 3], vec![1, 2, 4]]));
        assert!(!is_dead(&reports, [vec![1, 2, 3], vec![2, 4, 5]]), "one of three in the newer set");
        reports.record_report(4, report(3, OLD));
        assert!(is_dead(&reports, [vec![1, 2, 3], vec![2, 4, 5]]));
    }

    #[test]
    fn death_reports_must_name_the_same_process() {
        let mut reports = new_state();
        reports.record_refusal(3, OLD, at(5));
        reports.record_report(2, report(3, NEW));
        assert!(!is_dead(&reports, &[1, 2, 3]), "another process");
        reports.record_report(2, report(2, OLD));
        assert!(!is_dead(&reports, &[1, 2, 3]), "a process of another node");
        reports.record_report(2, report(3, OLD));
        assert!(is_dead(&reports, &[1, 2, 3]));
        assert!(reports.record_answer(3, NEW, at(10)), "the node was suspected");
        assert!(!is_dead(&reports, &[1, 2, 3]), "a new process runs");
        assert_eq!(reports.record_refusal(3, OLD, at(20)), Suspicion::Known, "a late result for the old process");
    }

    #[test]
    fn death_report_is_dropped_when_withdrawn_or_reporter_dies() {
        let mut reports = new_state();
        reports.record_refusal(3, OLD, at(5));
        reports.record_report(2, report(3, OLD));
        reports.record_report(2, DeathReport::default());
        assert!(!is_dead(&reports, &[1, 2, 3]));
        reports.record_answer(2, 20, at(6));
        reports.record_report(2, report(3, OLD));
        reports.record_answer(2, 20, at(7));
        assert!(is_dead(&reports, &[1, 2, 3]), "a reconnection of the same process");
        reports.record_answer(2, 21, at(8));
        assert!(!is_dead(&reports, &[1, 2, 3]));
    }

    #[test]
    fn late_call_of_dead_process_does_not_revive_the_node() {
        let mut reports = new_state();
        reports.record_refusal(3, OLD, at(5));
        assert!(!reports.record_call(3, OLD, at(6)));
        assert_eq!(reports.suspects(), BTreeMap::from([(3, OLD)]));
        assert!(reports.record_call(3, NEW, at(7)) && reports.suspects().is_empty());
    }

    #[test]
    fn falsely_suspected_process_is_trusted_for_doubling_periods() {
        let mut reports = new_state();
        let mut now = at(2000);
        for suspicions in 0..10_u32 {
            assert_eq!(reports.record_refusal(3, OLD, now), Suspicion::New);
            assert_eq!(reports.suspects(), BTreeMap::from([(3, OLD)]));
            assert!(reports.record_answer(3, OLD, now));
            assert!(reports.suspects().is_empty());
            let trust = (MIN_TRUST * 2_u32.pow(suspicions)).min(MAX_TRUST);
            assert_eq!(reports.record_refusal(3, OLD, now + trust - at(1)), Suspicion::TooOften);
            now += trust;
        }
    }

    #[test]
    fn crash_looping_node_is_suspected_at_limited_rate() {
        let mut reports = new_state();
        assert_eq!(reports.record_refusal(3, OLD, at(0)), Suspicion::New);
        reports.record_answer(3, NEW, at(300));
        assert_eq!(reports.record_refusal(3, NEW, at(500)), Suspicion::TooOften);
        assert_eq!(reports.record_refusal(3, NEW, SUSPICION_INTERVAL), Suspicion::New, "the process is still refused");
    }

    #[test]
    fn unknown_process_is_never_suspected() {
        assert_eq!(DeathReports::default().record_refusal(3, OLD, at(0)), Suspicion::Known);
    }

    #[test]
    fn witnesses_report_their_last_log_ids() {
        let mut reports = new_state();
        reports.record_refusal(3, OLD, at(5));
        let last = Some(LogId { term: 2, index: 9 });
        reports.record_report(2, DeathReport { logs: BTreeMap::from([(PARTITION, last)]), ..report(3, OLD) });
        let witnesses = reports.witnesses(3, 1, &VoterSets::new([vec![1, 2, 3]]), PARTITION);
        assert_eq!(witnesses, Some(ConfirmedDeath { run: OLD, witnesses: BTreeMap::from([(1, None), (2, last)]) }));
        assert!(!reports.is_back(3, OLD) && !reports.is_back(3, NEW));
        reports.record_answer(3, OLD, at(6));
        assert!(reports.is_back(3, OLD));
    }
}
