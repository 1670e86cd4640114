//! The task that watches this node's disk, its clock and its replication, and acts on problems.
//!
//! It sends the peers this node's *condition* (disk space, overdue writes, wrong clock, shutdown), its clock reading and its
//! leaderships. An unhealthy node transfers its leaderships and does not ask for votes, by the rules in `vitals::judge`. If a write
//! hangs for too long, the node halts.
use crate::{
    cluster::HostedPartitions,
    halt::Halt,
    id::PartitionId,
    partition::Partition,
    peer::Peers,
    telemetry::ROTATION_INTERVAL,
    vitals::{
        Leaderships, Vitals,
        leader_fitness::{Condition, Fitness, may_campaign, successor},
    },
    world::{self, Instant},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How often the task checks: a fraction of the time after which a write is overdue.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most that one poll adds to the time of a write. If more has passed, this process did not run, which says nothing about its disk.
const MAX_POLL_TIME: Duration = POLL_INTERVAL.saturating_mul(2);
/// Idle (quiet) replicas are checked only once in this many polls.
const POLLS_PER_QUIET_CHECK: usize = 5;
/// How often the condition is sent again while something is wrong.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a transfer that did not succeed is tried again.
const OFFER_RETRY: Duration = Duration::from_secs(2);
/// How often the clock reading is sent to the peers.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// A group that has had no leader for this long accepts an unhealthy one.
const LONG_LEADERLESS: Duration = Duration::from_secs(10);
/// Transfers started per check. The elections of too many groups at once would wait for each other's votes.
const MAX_OFFERS: usize = 32;

struct Watch {
    vitals: Arc<Vitals>,
    peers: Arc<Peers>,
    hosted: Arc<HostedPartitions>,
    /// The condition last sent to the peers.
    announced: Condition,
    announced_at: Instant,
    /// When each partition was last offered to another node.
    offered: BTreeMap<PartitionId, Instant>,
    /// Since when this node has not led each partition. Kept only while this node is unhealthy.
    following: BTreeMap<PartitionId, Instant>,
    /// The partitions that were reported as halted.
    halted: BTreeSet<PartitionId>,
    /// Whether this node was unhealthy at the last check.
    unhealthy: bool,
    /// When the clock reading was last sent to the peers.
    clock_sent: Instant,
    /// The leaderships of this node, as last sent to the peers.
    led: Leaderships,
    /// When the disk was last polled, and the time of its unfinished write then.
    last_disk_poll: (Instant, Duration),
}

/// Watches this node until it stops.
pub(crate) async fn watch(vitals: Arc<Vitals>, peers: Arc<Peers>, hosted: Arc<HostedPartitions>) {
    let now = Instant::now();
    let mut watch = Watch::new(vitals, peers, hosted, now);
    let mut rotated = now;

    for round in 0.. {
        world::sleep(POLL_INTERVAL).await;

        if round % POLLS_PER_QUIET_CHECK == 0 {
            let due = watch.hosted.due(round / POLLS_PER_QUIET_CHECK);
            due.iter().for_each(Partition::wake_if_changed);
            watch.hand_over_services(&due).await;
            watch.announce_leaderships(&due, &watch.hosted.others(watch.led.keys().copied().collect()));
        } else {
            watch.announce_leaderships(&watch.hosted.awake(), &[]);
        }
        watch.peers.give_up_replaced_leaders();

        if rotated.elapsed() >= ROTATION_INTERVAL {
            watch.vitals.telemetry.rotate();
            rotated = Instant::now();
        }

        let timeouts = watch.vitals.timeouts();
        let waited = watch.poll_disk();
        if waited > timeouts.failed {
            watch.vitals.halt(Halt::DiskFailed(format!(
                "the disk has not finished a write within {waited:.1?}; the limit is {:?}",
                timeouts.failed
            )));
            return;
        }
        watch.check(waited > timeouts.stuck).await;
    }
}

impl Watch {
    fn new(vitals: Arc<Vitals>, peers: Arc<Peers>, hosted: Arc<HostedPartitions>, now: Instant) -> Self {
        Watch {
            vitals,
            peers,
            hosted,
            announced: Condition::default(),
            announced_at: now,
            offered: BTreeMap::new(),
            following: BTreeMap::new(),
            halted: BTreeSet::new(),
            unhealthy: false,
            clock_sent: now,
            led: Leaderships::new(),
            last_disk_poll: (now, Duration::ZERO),
        }
    }

    /// How long the unfinished write of the disk has taken, without the time in which this process was suspended.
    fn poll_disk(&mut self) -> Duration {
        let (polled_at, before) = self.last_disk_poll;
        let busy_for = self.vitals.disk_busy_for().unwrap_or_default();

        let waited = busy_for.min(before + polled_at.elapsed().min(MAX_POLL_TIME));
        self.last_disk_poll = (Instant::now(), waited);
        waited
    }

    /// Tells the peers if this node has begun or ceased to lead any of these partitions.
    fn announce_leaderships(&mut self, running: &[Partition], closed: &[PartitionId]) {
        let term_of = |partition: &Partition| partition.raft().as_leader().ok().map(|leader| leader.term());
        let running = running.iter().map(|partition| (partition.id(), term_of(partition)));

        let mut has_changed = false;
        for (id, term) in running.chain(closed.iter().map(|id| (*id, None))) {
            let before = match term {
                Some(term) => self.led.insert(id, term),
                None => self.led.remove(&id),
            };
            has_changed |= before != term;
        }

        if has_changed {
            self.peers.announce_leaderships(&self.led);
        }
    }

    /// Logs each partition whose Raft group has ended, once. Its other replicas continue without this one.
    fn report_halted(&mut self) {
        for partition in self.hosted.awake() {
            if let Some(why) = partition.halt_reason()
                && self.halted.insert(partition.id())
            {
                let partition = partition.name();
                tracing::error!(partition, why, "a partition has halted on this node: restart the node");
            }
        }
    }

    async fn check(&mut self, stuck: bool) {
        if self.clock_sent.elapsed() >= CLOCK_INTERVAL {
            self.peers.announce_clock(self.vitals.wall());
            self.clock_sent = Instant::now();
            self.report_halted();
        }

        let own = self.vitals.own_condition();
        self.announce_condition(own);

        let mut gives_up = false;
        for partition in self.hosted.awake() {
            partition.observe_replication();
            gives_up |= partition.gives_up();
        }

        self.hand_over_services(&self.hosted.awake()).await;

        // This also runs once after the node has recovered, to allow campaigning again.
        if self.unhealthy || gives_up || !own.is_healthy() {
            self.unhealthy = !own.is_healthy();
            self.manage_leadership(own, stuck).await;
        }
    }

    /// Transfers the leaderships that this node has although its build of their service may not lead, or has stopped.
    async fn hand_over_services(&mut self, partitions: &[Partition]) {
        let successors = partitions.iter().filter(|partition| !self.was_offered(partition));
        let successors = successors.filter_map(|partition| Some((partition, partition.service_successor()?)));

        for (partition, to) in Vec::from_iter(successors.take(MAX_OFFERS)) {
            tracing::info!(partition = %partition.name(), to, "transferring leadership to a node whose build of the service may lead");
            self.offered.insert(partition.id(), Instant::now());
            partition.transfer_leadership(to).await;
        }
    }

    /// Whether a transfer of this leadership was started lately.
    fn was_offered(&self, partition: &Partition) -> bool {
        self.offered.get(&partition.id()).is_some_and(|when| when.elapsed() < OFFER_RETRY)
    }

    /// Sends this node's condition to the peers if it has changed, and repeatedly while the node is unhealthy.
    fn announce_condition(&mut self, own: Condition) {
        if own.clock_wrong != self.announced.clock_wrong {
            let ahead_micros = self.vitals.clock_ahead();
            if own.clock_wrong {
                tracing::error!(
                    ahead_micros,
                    "this node's clock is far from its peers' clocks, so it does not lead: check NTP"
                );
            } else {
                tracing::info!(ahead_micros, "this node's clock agrees with its peers again");
            }
        }

        if own != self.announced || !own.is_healthy() && self.announced_at.elapsed() > ANNOUNCE_INTERVAL {
            self.peers.announce(own);
            self.announced = own;
            self.announced_at = Instant::now();
        }
    }

    /// Decides for every partition whether this node may campaign, and whether it should transfer leadership.
    async fn manage_leadership(&mut self, own: Condition, stuck: bool) {
        if own.leaving {
            return;
        }
        if own.is_healthy() {
            self.following.clear();
        }

        let mut offers = 0;
        for partition in self.hosted.all() {
            // Learners neither vote nor get leadership.
            let voters = partition.voters();
            let mut others = self.vitals.replicas(|node| voters.contains(node));
            // A leader stops leading when it begins a transfer. If its successor fails, only an election gives the group a leader
            // again, so this node must be allowed to campaign.
            let is_needed = self.is_long_leaderless(&partition) || partition.is_being_transferred();
            partition.set_elections_enabled(may_campaign(own, &voters, &others, is_needed));

            if offers == MAX_OFFERS || self.was_offered(&partition) {
                continue;
            }
            let Some(matched) = partition.match_indexes() else { continue };
            for other in &mut others {
                other.connected &= matched.contains_key(&other.node);
                other.matched = matched.get(&other.node).copied().unwrap_or_default();
                // Like a node that is about to stop, such a replica votes, but would give the leadership back.
                other.condition.leaving |= !partition.may_be_led_by(other.node);
            }

            let stalled = partition.gives_up();
            let me = Fitness { space: own.space, stuck, stalled, clock_wrong: own.clock_wrong };
            if let Some(to) = successor(me, &voters, &others) {
                offers += 1;
                self.offered.insert(partition.id(), Instant::now());
                if stalled {
                    self.vitals.note_stall();
                }
                self.offer(&partition, to, me).await;
            }
        }
    }

    fn is_long_leaderless(&mut self, partition: &Partition) -> bool {
        if partition.leader_term().is_some() {
            self.following.remove(&partition.id());
            return false;
        }

        let following = self.following.entry(partition.id()).or_insert_with(Instant::now).elapsed();
        partition.since_leader_heard().map_or(following, |heard| heard.min(following)) > LONG_LEADERLESS
    }

    async fn offer(&self, partition: &Partition, to: u64, me: Fitness) {
        tracing::warn!(partition = %partition.name(), to, space = ?me.space, stuck = me.stuck, stalled = me.stalled, clock_wrong = me.clock_wrong, "transferring leadership to a healthier node");
        partition.transfer_leadership(to).await;
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Halt, Log, NewRecord, NewTopic,
        testing::{Sim, SimCluster},
        world,
    };
    use std::{assert_matches, time::Duration};

    const SECOND: Duration = Duration::from_secs(1);

    /// The leader transfers its leadership to a node that was just suspended. The third node has a wrong clock. Returns
    /// the time until there is a new term. `is_announced`: the third node hears of the transfer.
    fn time_without_leader(is_announced: bool) -> Duration {
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 3);
            cluster.start().await;
            let topic = cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
            let [leader, target, third] = topic.partitions[0][..] else { panic!("three replicas") };
            sim.set_clock_offset(third, 60_000_000);
            sim.sleep(15 * SECOND).await;
            assert_eq!(cluster.leader("order", 0), Some(leader));
            let replica = cluster.log(leader).unwrap().partition("order", 0).unwrap();
            let term = replica.info().term;
            let began = sim.elapsed();

            cluster.pause(target);
            if !is_announced {
                sim.reset(leader, third);
            }
            let transfer = async move |log: Log| {
                log.partition("order", 0).unwrap().transfer_leadership(target).await;
            };
            cluster.on(leader, transfer).await.expect("the node lives");
            while replica.info().term == term && sim.elapsed() < began + 60 * SECOND {
                sim.sleep(SECOND / 100).await;
            }
            sim.elapsed() - began
        })
    }

    #[test]
    fn failed_transfer_ends_with_an_election() {
        for is_announced in [true, false] {
            let time = time_without_leader(is_announced);
            assert!(time < 2 * SECOND, "{is_announced}: {time:?}");
        }
    }

    /// Suspends a node for a minute, during a sync that takes `sync`. Then it runs for `after`. Returns why it has halted.
    fn halt_after_a_pause(sync: Duration, after: Duration) -> Option<Halt> {
        let sim = Sim::seed(1);
        sim.run(async {
            let cluster = SimCluster::new(&sim, 1);
            cluster.start().await;
            cluster.create_topic(NewTopic::new("order", 1)).await.unwrap();
            cluster.await_leader("order", 0).await;

            sim.set_sync_delay(1, sync..=sync);
            let mut append = cluster.on(1, async |log| log.append("order", vec![NewRecord::new("x")]).await);
            assert!(world::timeout(SECOND / 2, &mut append).await.is_err(), "the append waits for its sync");
            sim.set_sync_delay(1, Duration::ZERO..=Duration::ZERO);

            cluster.pause(1);
            sim.sleep(60 * SECOND).await;
            cluster.resume(1);
            sim.sleep(after).await;
            sim.halted(1)
        })
    }

    #[test]
    fn pause_during_a_write_is_not_blamed_on_the_disk() {
        // The sync ends during the pause, just after it, and shortly before the limit.
        for sync in [1, 61, 69] {
            assert_matches!(halt_after_a_pause(sync * SECOND, 30 * SECOND), None, "a sync of {sync} s");
        }
    }

    #[test]
    fn write_that_hangs_beyond_a_pause_halts_the_node() {
        assert_matches!(halt_after_a_pause(1000 * SECOND, 10 * SECOND), Some(Halt::DiskFailed(_)));
    }
}
