//! Kills a leader, waits until other nodes lead its partitions, and restarts it.
use super::stats::Stats;
use crate::measure::{elections, gap, latencies::rounded};
use corduroy::{cli::Failure, cluster::Cluster};
use corduroy_client::Admin;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Topic whose leaders are killed. Every customer needs it.
const TOPIC: &str = "order";
/// Pause before each kill, and after the last one. Then the demo waits until another checkout succeeds.
pub(super) const KILL_INTERVAL: Duration = Duration::from_secs(2);
/// Time for the election of new leaders.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum time without the killed node after the election. A second election in this time counts for the longest gap.
const MIN_DOWNTIME: Duration = Duration::from_secs(1);
/// Time until some checkout succeeds, also while a node is down.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a restarted node to be ready.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A killed leader, and its effect on the customers.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Kill {
    /// Id of the node.
    leader: u64,
    /// One for each partition that the node led.
    pub(super) gaps: Vec<Gap>,
    /// Acknowledged checkouts between the previous kill and this one.
    paid_before: u64,
    /// Acknowledged checkouts from the kill until the node was ready again.
    paid_meanwhile: u64,
}

impl Kill {
    /// Acknowledged checkouts from the end of the previous kill to the end of this one.
    pub(super) fn paid(&self) -> u64 {
        self.paid_before + self.paid_meanwhile
    }
}

/// Time without responses of a partition whose leader was killed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Gap {
    /// Such as `order/2`.
    partition: String,
    /// Id of the killed node.
    leader: u64,
    /// Id of the new leader.
    led_by: u64,
    /// Time from the kill to the new leader.
    led_after_ms: f64,
    /// Longest time between two responses, from the kill until the restart.
    longest_gap_ms: f64,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Gap { partition, leader, led_by, led_after_ms, longest_gap_ms } = self;
        write!(
            f,
            "{partition}: leader {leader} killed, led by {led_by} after {led_after_ms:.0} ms, longest gap {longest_gap_ms:.0} ms"
        )
    }
}

/// Kills a node that leads a partition of orders, like `kill -9`. Restarts it after checkouts have succeeded without
/// it. The leaders are chosen in turn, by the number of kills `before`.
pub(super) async fn kill_leader(cluster: &mut Cluster, stats: &Stats, before: &[Kill]) -> Result<Kill, Failure> {
    let admin = cluster.admin()?;
    let leaders = leaders(&admin).await?;
    let victim = leaders.values().copied().cycle().nth(before.len());
    let victim = victim.ok_or_else(|| Failure::refused("the topic order has no partition"))?;
    let led: BTreeSet<u32> =
        leaders.iter().filter(|(_, leader)| **leader == victim).map(|(partition, _)| *partition).collect();
    let others = cluster.ids().into_iter().filter(|id| *id != victim).map(|id| cluster.node(id).admin()).collect();

    let counted: u64 = before.iter().map(Kill::paid).sum();
    let paid_before = stats.paid_orders() - counted;
    let address = cluster.node(victim).admin();

    stats.start_response_times(leaders.len() as u32);
    let killed_at = Instant::now();
    let electing = timeout(ELECTION_TIMEOUT, elections::watch(admin, others, TOPIC, led, killed_at));
    let (killed, elected) = tokio::join!(cluster.kill(victim), electing);
    killed?;
    let late = |_| Failure::refused(format!("no new leader {ELECTION_TIMEOUT:?} after node {victim} was killed"));
    let elected = elected.map_err(late)?;

    sleep(MIN_DOWNTIME).await;
    until_checkout(stats, stats.paid_orders()).await?;

    let responses = stats.take_response_times();
    let now = Instant::now();
    let mut gaps = Vec::new();
    for (partition, new_leader) in elected {
        let times = responses.get(&partition).map(Vec::as_slice).unwrap_or_default();
        gaps.push(Gap {
            partition: format!("{TOPIC}/{partition}"),
            leader: victim,
            led_by: new_leader.node,
            led_after_ms: to_milliseconds(new_leader.after),
            longest_gap_ms: to_milliseconds(gap::longest(times, killed_at, now)),
        });
    }

    restart(cluster, victim, &address).await?;
    Ok(Kill { leader: victim, gaps, paid_before, paid_meanwhile: stats.paid_orders() - counted - paid_before })
}

/// Starts a killed node again, and waits until it is ready. `address` is its admin address.
async fn restart(cluster: &mut Cluster, node: u64, address: &str) -> Result<(), Failure> {
    cluster.start(node)?;

    let admin = cluster.admin()?;
    let ready = async {
        while !admin.node_status(address).await.is_ok_and(|status| status.ready) {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        ready = timeout(RESTART_TIMEOUT, ready) => {
            ready.map_err(|_| Failure::refused(format!("node {node} was not ready within {RESTART_TIMEOUT:?}")))
        }
        failure = cluster.node_failure() => Err(failure),
    }
}

fn to_milliseconds(time: Duration) -> f64 {
    rounded(time.as_secs_f64() * 1000.0)
}

/// Resolves when there are more acknowledged checkouts than `paid`.
pub(super) async fn until_checkout(stats: &Stats, paid: u64) -> Result<(), Failure> {
    let checkout = timeout(CHECKOUT_TIMEOUT, stats.until_more_paid_than(paid)).await;
    checkout.map_err(|_| Failure::refused(format!("no checkout succeeded within {CHECKOUT_TIMEOUT:?}")))
}

/// Waits until each partition of orders has a leader. Returns the leaders by partition.
async fn leaders(admin: &Admin) -> Result<BTreeMap<u32, u64>, Failure> {
    let polling = async {
        loop {
            let partitions = admin.cluster().await?.partitions.into_iter().filter(|partition| partition.topic == TOPIC);
            let leaders: Option<BTreeMap<u32, u64>> =
                partitions.map(|one| Some((one.partition, one.leader?))).collect();
            if let Some(leaders) = leaders.filter(|leaders| !leaders.is_empty()) {
                return Ok(leaders);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(ELECTION_TIMEOUT, polling)
        .await
        .map_err(|_| Failure::refused(format!("a partition of order has no leader after {ELECTION_TIMEOUT:?}")))?
}
