//! Causes a fault, ends it, and collects the proof that it happened.
//!
//! **Invariant**: the run fails if the fault did not happen. Otherwise a broken benchmark would look like a cluster that
//! survives everything.
use super::{mesh::Mesh, scenario::Scenario};
use crate::suite::{cluster::Cluster, leaders::Leaders, targets::Target};
use corduroy::cli::Failure;
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until, timeout};

/// Interval between two resets of the connections.
const RESET_INTERVAL: Duration = Duration::from_millis(200);
/// The time that a slow link adds to each round trip.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(250);
/// Maximum time for a restarted node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A fault that is about to happen.
#[derive(Debug)]
pub(super) struct Fault {
    scenario: Scenario,
    /// The affected node. `None` if the scenario affects none, or all.
    victim: Option<u64>,
    /// The other end of the victim's link, if only one link is affected.
    far_end: Option<u64>,
    /// Numbers of the targets that the victim leads.
    pub(super) led: Vec<u32>,
}

/// A fault that has happened and ended.
#[derive(Debug)]
pub(super) struct InjectedFault {
    pub(super) victim: Option<u64>,
    pub(super) from: Instant,
    pub(super) until: Instant,
    pub(super) proofs: Vec<Proof>,
}

/// An observation that proves the fault, or shows that it did not happen as planned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Proof {
    /// The observation as text.
    pub(super) what: String,
    /// Whether the observation is as expected.
    pub(super) shown: bool,
}

/// One direction of the link between two nodes.
struct LinkTraffic {
    from: u64,
    to: u64,
    /// Whether the fault cuts this direction.
    cut: bool,
    /// Bytes passed and held before the fault.
    before: (u64, u64),
}

impl Fault {
    /// Chooses the victim according to the current leaders.
    pub(super) async fn choose(scenario: Scenario, cluster: &Cluster, targets: &[Target]) -> Result<Self, Failure> {
        let leaders = Leaders::find(&cluster.admin()?, targets).await?;
        let victim = match scenario {
            Scenario::None | Scenario::AllSlow | Scenario::Rolling => None,
            Scenario::Follower => Some(follower(cluster)),
            _ => Some(leaders.busiest_node()?),
        };
        let led = victim.map_or(Vec::new(), |victim| leaders.led_by(victim));
        if scenario == Scenario::Follower && !led.is_empty() {
            return Err(Failure::refused(format!("node {} must not lead, but leads {led:?}", follower(cluster))));
        }
        let far_end = match victim.filter(|_| matches!(scenario, Scenario::LinkCut | Scenario::LinkSlow)) {
            Some(victim) => Some(far_end(cluster, victim).await?),
            None => None,
        };
        Ok(Fault { scenario, victim, far_end, led })
    }

    /// Whether the fault affects what one node sends to another.
    fn affects(&self, from: u64, to: u64) -> bool {
        let ends = [Some(from), Some(to)];
        match self.scenario {
            Scenario::AllSlow => true,
            Scenario::LinkCut | Scenario::LinkSlow => ends.contains(&self.victim) && ends.contains(&self.far_end),
            Scenario::LeaderDeaf => Some(to) == self.victim,
            Scenario::LeaderMute => Some(from) == self.victim,
            _ => ends.contains(&self.victim),
        }
    }

    /// Causes the fault for this duration, and ends it.
    pub(super) async fn inject(
        &self,
        cluster: &mut Cluster,
        mesh: &Mesh,
        time: Duration,
    ) -> Result<InjectedFault, Failure> {
        let from = Instant::now();
        let proofs = match (self.scenario, self.victim) {
            (Scenario::LeaderKilled, Some(victim)) => kill(cluster, victim, time).await?,
            (Scenario::LeaderReset, Some(victim)) => reset(cluster, mesh, victim, time).await?,
            (Scenario::Rolling, _) => restart_all(cluster).await?,
            (Scenario::LinkSlow | Scenario::AllSlow, _) => slow_down(cluster, mesh, self, time).await?,
            (_, Some(victim)) => cut(cluster, mesh, self, victim, time).await?,
            (_, None) => {
                wait_undisturbed(cluster, time).await?;
                Vec::new()
            }
        };
        Ok(InjectedFault { victim: self.victim, from, until: Instant::now(), proofs })
    }
}

/// Returns the node that must not lead any partition in [`Scenario::Follower`].
pub(super) fn follower(cluster: &Cluster) -> u64 {
    *cluster.ids().last().expect("a cluster has nodes")
}

/// Waits for this duration. Fails if a node process ends.
pub(super) async fn wait_undisturbed(cluster: &mut Cluster, time: Duration) -> Result<(), Failure> {
    match timeout(time, cluster.node_failure()).await {
        Ok(failure) => Err(failure),
        Err(_) => Ok(()),
    }
}

/// A node whose link to the victim matters: with the shop, the leader of a service that the orders wait for.
async fn far_end(cluster: &Cluster, victim: u64) -> Result<u64, Failure> {
    let status = cluster.admin()?.cluster().await?;
    let leader_of = |topic| status.partitions.iter().find(|partition| partition.topic == topic)?.leader;
    let mut candidates = ["payment", "stock"].into_iter().filter_map(leader_of).chain(cluster.ids());
    Ok(candidates.find(|node| *node != victim).expect("a cluster has at least three nodes"))
}

/// Delays the affected links.
async fn slow_down(cluster: &mut Cluster, mesh: &Mesh, fault: &Fault, time: Duration) -> Result<Vec<Proof>, Failure> {
    let slow = Vec::from_iter(mesh.directions().into_iter().filter(|(from, to)| fault.affects(*from, *to)));
    slow.iter().for_each(|(from, to)| mesh.delay(*from, *to, SLOW_ROUND_TRIP / 2));
    let outcome = wait_undisturbed(cluster, time).await;
    mesh.heal();

    let proof = |(from, to)| {
        let delayed = mesh.traffic(from, to).delayed;
        Proof { what: format!("node {from} to {to}: {delayed} bytes delayed"), shown: delayed > 0 }
    };
    outcome.map(|()| slow.into_iter().map(proof).collect())
}

/// Cuts links of the victim, in one direction or in both.
async fn cut(
    cluster: &mut Cluster,
    mesh: &Mesh,
    fault: &Fault,
    victim: u64,
    time: Duration,
) -> Result<Vec<Proof>, Failure> {
    let scenario = fault.scenario;
    let near = mesh.directions().into_iter().filter(|(from, to)| *from == victim || *to == victim);
    let links: Vec<LinkTraffic> = near
        .map(|(from, to)| {
            let traffic = mesh.traffic(from, to);
            LinkTraffic { from, to, cut: fault.affects(from, to), before: (traffic.passed, traffic.held) }
        })
        .collect();
    let clients = mesh.client_traffic(victim).held;
    links.iter().filter(|link| link.cut).for_each(|link| mesh.cut(link.from, link.to));
    let with_clients = scenario.cuts_clients() && mesh.cut_clients(victim);
    let outcome = wait_undisturbed(cluster, time).await;
    let mut proofs: Vec<Proof> = links.iter().map(|link| link.proof(mesh)).collect();
    if scenario.cuts_clients() {
        let held = mesh.client_traffic(victim).held - clients;
        let what = format!("clients and node {victim}: {held} bytes held");
        proofs.push(Proof { what, shown: with_clients && held > 0 });
    }
    mesh.heal();
    outcome.map(|()| proofs)
}

impl LinkTraffic {
    /// A proxy must have held data in a cut direction. In any other direction it must have passed data and held none.
    fn proof(&self, mesh: &Mesh) -> Proof {
        let traffic = mesh.traffic(self.from, self.to);
        let passed = traffic.passed - self.before.0;
        let held = traffic.held - self.before.1;
        let (state, shown) = if self.cut { ("cut", held > 0) } else { ("whole", passed > 0 && held == 0) };
        let what = format!("node {} to {}, {state}: {held} bytes held, {passed} passed", self.from, self.to);
        Proof { what, shown }
    }
}

/// Resets the connections of the victim repeatedly.
async fn reset(cluster: &mut Cluster, mesh: &Mesh, victim: u64, time: Duration) -> Result<Vec<Proof>, Failure> {
    let before = mesh.connections_reset();
    let end = tokio::time::Instant::now() + time;
    let mut rounds = 0;
    while tokio::time::Instant::now() < end {
        mesh.reset(victim);
        rounds += 1;
        wait_undisturbed(cluster, RESET_INTERVAL.min(end.saturating_duration_since(tokio::time::Instant::now())))
            .await?;
    }
    let count = mesh.connections_reset() - before;
    // At least once for both connections to each other node.
    let least = 2 * (cluster.ids().len() as u64 - 1);
    let what = format!("node {victim}: {count} connections reset in {rounds} rounds");
    Ok(vec![Proof { what, shown: count >= least }])
}

/// Kills the victim, and restarts it at the end.
async fn kill(cluster: &mut Cluster, victim: u64, time: Duration) -> Result<Vec<Proof>, Failure> {
    let end = tokio::time::Instant::now() + time;
    let before = cluster.node(victim).pid();
    let how = cluster.kill(victim).await?.reason();
    tokio::select! {
        () = sleep_until(end) => {}
        failure = cluster.node_failure() => return Err(failure),
    }
    cluster.start(victim)?;
    let after = cluster.node(victim).pid();
    let what = format!("node {victim}, process {}: {how}; started again as {}", pid_text(before), pid_text(after));
    Ok(vec![Proof { what, shown: how.contains("SIGKILL") && before.is_some() && before != after }])
}

/// Shuts down and restarts one node after the other. Waits until each is ready before it stops the next.
async fn restart_all(cluster: &mut Cluster) -> Result<Vec<Proof>, Failure> {
    let mut proofs = Vec::new();
    for id in cluster.ids() {
        let before = cluster.node(id).pid();
        cluster.terminate(id).await?;
        cluster.start(id)?;
        until_ready(cluster, id).await?;
        let after = cluster.node(id).pid();
        let what = format!(
            "node {id}, process {}: shut down after SIGTERM; started again as {}",
            pid_text(before),
            pid_text(after)
        );
        proofs.push(Proof { what, shown: before.is_some() && after.is_some() && before != after });
    }
    Ok(proofs)
}

fn pid_text(pid: Option<u32>) -> String {
    pid.map_or_else(|| "none".to_owned(), |pid| pid.to_string())
}

/// Resolves when a node reports that it is ready for traffic.
async fn until_ready(cluster: &mut Cluster, id: u64) -> Result<(), Failure> {
    let admin = cluster.admin()?;
    let address = cluster.node(id).admin();
    let ready = async {
        while !admin.node_status(&address).await.is_ok_and(|status| status.ready) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let ready = async {
        let late = || Failure::refused(format!("node {id} was not ready within {READY_TIMEOUT:?} of its restart"));
        timeout(READY_TIMEOUT, ready).await.unwrap_or_else(|_| Err(late()))
    };
    cluster.while_healthy(ready).await
}
