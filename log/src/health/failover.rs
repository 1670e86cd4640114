//! The task that replaces leaders whose process has died.
//!
//! A *witness* is a voter that reports the death (`vitals::death_reports`). Each witness runs a *campaign*: it asks for votes after
//! a delay that depends on its *rank* among the possible successors (`succession`).
//!
//! ```text
//!   link: lost, refused ─▶ Processes ─▶ report to peers ─▶ reports of peers ─▶ a majority of a group's voters agrees
//!                                                                │
//!        lift the lease of the dead leader's vote ◀──────────────┘
//!        ask for votes (with pre-vote), one node after the other, repeatedly ──▶ new leader
//! ```
//!
//! Safety rests on Raft alone; this only removes a delay. Voters refuse votes while they believe that their leader is
//! alive (its lease), for up to half a second after its death. The lease is lifted by a request to transfer leadership
//! to *no node*. If the request named a node, that node could skip the pre-vote, and a single suspicious node could
//! depose a live leader.
//!
//! **Invariant**: the report of a single node has no effect. A lease lifted on one voter changes nothing for the
//! others.
use super::succession::{FailoverCampaign, rank};
use crate::{
    cluster::HostedPartitions,
    id::{NodeId, PartitionId},
    partition::Partition,
    peer::Peers,
    raft,
    vitals::{
        Processes,
        death_reports::{ConfirmedDeath, Witnesses},
    },
    world,
};
use corduroy_proto::v1::LastLog;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How often a group without a leader is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

struct Failover {
    me: NodeId,
    processes: Arc<Processes>,
    peers: Arc<Peers>,
    hosted: Arc<HostedPartitions>,
    campaigns: BTreeMap<PartitionId, FailoverCampaign>,
}

/// Replaces leaders whose process has died, until this node stops.
pub(crate) async fn fail_over(me: NodeId, processes: Arc<Processes>, peers: Arc<Peers>, hosted: Arc<HostedPartitions>) {
    let mut failover = Failover { me, processes, peers, hosted, campaigns: BTreeMap::new() };
    loop {
        failover.processes.changed().await;
        failover.check().await;

        while !failover.campaigns.is_empty() {
            let changed = failover.processes.changed();
            // A change and a timeout both lead to the same check.
            world::timeout(POLL_INTERVAL, changed).await.ok();
            failover.check().await;
        }
    }
}

/// This node's candidacy for succeeding a dead leader.
struct Candidacy {
    /// Run id of the dead process: the random number by which it identified itself in handshakes.
    run: u64,
    witnesses: Witnesses,
    rank: u32,
}

impl Failover {
    async fn check(&mut self) {
        let partitions = self.hosted.all();
        if let Some(report) = self.processes.update_report(|node| logs_led_by(&partitions, node)) {
            self.peers.announce_deaths(&report);
            for process in &report.processes {
                partitions.iter().for_each(|partition| partition.note_suspect(process.node));
            }
        }

        let mut campaigns = std::mem::take(&mut self.campaigns);
        for partition in partitions {
            let before = campaigns.remove(&partition.id());
            if let Some(campaign) = self.advance(&partition, before).await {
                self.campaigns.insert(partition.id(), campaign);
            }
        }
    }

    /// Starts, continues or ends the campaign for one partition.
    async fn advance(&self, partition: &Partition, before: Option<FailoverCampaign>) -> Option<FailoverCampaign> {
        let vote = partition.vote();
        let now = self.processes.now();
        let mut campaign = match before {
            Some(FailoverCampaign { dead, run, .. }) if self.processes.is_back(dead.node, run) => return None,
            Some(campaign) if campaign.is_over(vote, now) => {
                tracing::info!(partition = %partition.name(), term = vote.term, candidate = vote.node, elected = vote.committed, "the campaign for a new leader has ended");
                return None;
            }
            Some(campaign) => campaign,
            None => self.start(partition).await?,
        };

        let dead = campaign.dead.node;
        if campaign.should_ask(vote, now, || Some(self.candidacy(partition, dead)?.rank)) {
            partition.start_election().await;
        }
        Some(campaign)
    }

    /// Starts a campaign if a majority reports that the leader's process has died, and its lease has not been lifted
    /// yet.
    async fn start(&self, partition: &Partition) -> Option<FailoverCampaign> {
        let dead = partition.vote();
        if !dead.committed || dead.node == self.me || partition.is_lease_revoked(dead) {
            return None;
        }

        let Candidacy { run, witnesses, rank } = self.candidacy(partition, dead.node)?;
        tracing::warn!(partition = %partition.name(), leader = dead.node, term = dead.term, witnesses = ?witnesses.keys(), rank, "the leader's process is gone");
        partition.revoke_lease(dead).await;
        Some(FailoverCampaign::new(dead, run, rank, self.processes.now()))
    }

    /// This node's candidacy. `None` while no majority of the voters reports the leader's process dead.
    fn candidacy(&self, partition: &Partition, dead: NodeId) -> Option<Candidacy> {
        let voters = partition.voters();
        let ConfirmedDeath { run, witnesses } = self.processes.witnesses(dead, &voters, partition.id())?;
        let rank = rank(self.me, partition.last(), dead, &witnesses, &voters.in_order(&partition.order()));
        Some(Candidacy { run, witnesses, rank })
    }
}

/// The last log id of each partition that a node leads.
fn logs_led_by(partitions: &[Partition], node: NodeId) -> Vec<LastLog> {
    let led = partitions.iter().filter(|partition| partition.vote().node == node);
    led.map(|partition| LastLog {
        partition: partition.id().0,
        last_log_id: partition.last().map(raft::log_id_to_wire),
    })
    .collect()
}
