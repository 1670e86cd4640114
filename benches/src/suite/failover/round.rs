//! One failover: stops a node, measures the interruption, and restarts the node.
use super::StopMethod;
use crate::suite::{cluster::Cluster, elections, gap, leaders::Leaders, targets, writer::Writers};
use corduroy::cli::Failure;
use corduroy_client::Admin;
use std::{
    collections::BTreeSet,
    fmt,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

/// Time without a fault before the node is stopped.
const STEADY_TIME: Duration = Duration::from_secs(2);
/// Time after the recovery that is still measured, to include a second election.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Maximum time without an acknowledgement of a partition.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for the restarted node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The measurements of one failover.
#[derive(Debug)]
pub(super) struct Round {
    /// The node that was stopped.
    victim: u64,
    /// Partitions that the victim led, with their longest gap between acknowledgements.
    pub(super) affected: Vec<(u32, Duration)>,
    /// Time from the stop until another node led, for each affected partition.
    pub(super) elected: Vec<Duration>,
    /// Time from there until the next acknowledgement, for each affected partition.
    pub(super) followed: Vec<Duration>,
    /// All other partitions, with their longest gap between acknowledgements.
    pub(super) others: Vec<(u32, Duration)>,
    /// Time from the restart of the victim until it is ready and has caught up.
    pub(super) catch_up: Duration,
}

impl Round {
    pub(super) async fn run(
        cluster: &mut Cluster,
        writers: &Writers,
        topic: &str,
        how: StopMethod,
    ) -> Result<Self, Failure> {
        cluster.while_healthy(steady(writers)).await?;
        let admin = cluster.admin()?;
        let leaders = Leaders::find(&admin, &targets::of_topic(topic, writers.partitions())).await?;
        let victim = leaders.busiest_node()?;
        let led: BTreeSet<u32> = leaders.led_by(victim).into_iter().collect();
        let others = cluster.ids().into_iter().filter(|id| *id != victim).map(|id| cluster.node(id).admin()).collect();
        let stopped_at = Instant::now();
        let name = topic.to_owned();
        let watched = led.clone();
        let mut watching = JoinSet::new();
        watching.spawn(async move { elections::watch(admin, others, &name, watched, stopped_at).await });
        match how {
            StopMethod::Killed => drop(cluster.kill(victim).await?),
            StopMethod::Stopped => cluster.terminate(victim).await?,
        }
        cluster.while_healthy(all_acknowledge(writers, Instant::now())).await?;
        sleep(SETTLE_TIME).await;
        let now = Instant::now();
        // All partitions acknowledge again, so they have leaders, and this does not wait long.
        let elected = timeout(SILENCE_TIMEOUT, watching.join_next()).await.ok().flatten().and_then(Result::ok);
        let elected = elected
            .ok_or_else(|| Failure::refused(format!("the new leaders were not found within {SILENCE_TIMEOUT:?}")))?;
        let followed =
            elected.iter().filter_map(|(partition, led)| writers.next_ack(*partition, stopped_at + led.after));
        let followed = followed.collect();
        let gaps = (0..writers.partitions()).map(|partition| {
            let times: Vec<Instant> = writers.history(partition).acks.iter().map(|ack| ack.at).collect();
            (partition, gap::longest(&times, stopped_at, now))
        });
        let (affected, others) = gaps.partition(|(partition, _)| led.contains(partition));
        let catch_up = restart(cluster, &cluster.admin()?, writers, topic, victim).await?;
        let elected = elected.into_values().map(|led| led.after).collect();
        Ok(Round { victim, affected, elected, followed, others, catch_up })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let milliseconds = |time: &Duration| time.as_secs_f64() * 1e3;
        let longest = self.affected.iter().map(|(_, gap)| milliseconds(gap)).fold(0.0, f64::max);
        let shortest = self.affected.iter().map(|(_, gap)| milliseconds(gap)).fold(f64::INFINITY, f64::min);
        write!(
            f,
            "stopped node {}, the leader of {} partitions; new leaders within {:.0} ms; gaps from {shortest:.1} to \
             {longest:.1} ms; caught up {:.0} ms after its restart",
            self.victim,
            self.affected.len(),
            self.elected.iter().map(milliseconds).fold(0.0, f64::max),
            milliseconds(&self.catch_up)
        )
    }
}

/// Resolves when every partition has acknowledged appends for [`STEADY_TIME`].
async fn steady(writers: &Writers) -> Result<(), Failure> {
    all_acknowledge(writers, Instant::now()).await?;
    sleep(STEADY_TIME).await;
    all_acknowledge(writers, Instant::now()).await
}

/// Resolves when every partition has acknowledged an append after `since`.
async fn all_acknowledge(writers: &Writers, since: Instant) -> Result<(), Failure> {
    let silent = || {
        let after = |partition: &u32| writers.history(*partition).acks.last().is_some_and(|ack| ack.at > since);
        (0..writers.partitions()).find(|partition| !after(partition))
    };
    while let Some(partition) = silent() {
        if since.elapsed() > SILENCE_TIMEOUT {
            return Err(Failure::refused(format!(
                "partition {partition} has acknowledged nothing for {SILENCE_TIMEOUT:?}"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Restarts a node. Returns the time until it is ready and has all records that were acknowledged before.
async fn restart(
    cluster: &mut Cluster,
    admin: &Admin,
    writers: &Writers,
    topic: &str,
    id: u64,
) -> Result<Duration, Failure> {
    let ends: Vec<u64> = (0..writers.partitions())
        .map(|partition| writers.history(partition).acks.last().map_or(0, |ack| ack.offset + 1))
        .collect();
    let start = Instant::now();
    cluster.start(id)?;
    let address = cluster.node(id).admin();
    let caught_up = async {
        while !has_caught_up(admin, &address, topic, &ends).await {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        done = timeout(CATCH_UP_TIMEOUT, caught_up) => match done {
            Ok(()) => Ok(start.elapsed()),
            Err(_) => {
                Err(Failure::refused(format!("node {id} did not catch up within {CATCH_UP_TIMEOUT:?} of its restart")))
            }
        },
        failure = cluster.node_failure() => Err(failure),
    }
}

async fn has_caught_up(admin: &Admin, address: &str, topic: &str, ends: &[u64]) -> bool {
    let Ok(status) = admin.node_status(address).await else { return false };
    let here = status.partitions.iter().filter(|partition| partition.topic == topic);
    let reached = here.filter(|partition| partition.end_offset >= ends[partition.partition as usize]).count();
    status.ready && reached == ends.len()
}
