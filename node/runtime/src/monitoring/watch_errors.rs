//! Finds errors of this node, and publishes them in the topic `alerts`.
use crate::monitoring::alerts::{
    TOPIC,
    alert::{Alert, AlertKind},
};
use crate::monitoring::monitor::Monitor;
use corduroy_log::{CLUSTER_TOPIC, Log, LogError, NewRecord, NewTopic, NodeId};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// Pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A node that was connected is reported when it is unreachable for this long.
const LOST_AFTER: Duration = Duration::from_secs(3);
/// A node that was never connected is reported after this time, since it may still be starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of alerts in one batch. The others follow with the next check.
const MAX_BATCH: usize = 100;

/// What this node has reported already.
#[derive(Default)]
struct Watcher {
    /// Number of reported failures of each loop.
    loops: BTreeMap<String, u64>,
    /// For each partition, the number up to which all dead letters are known to be reported.
    letters: BTreeMap<(&'static str, u32), u64>,
    nodes: BTreeMap<NodeId, PeerState>,
}

/// The connection to another node.
#[derive(Default)]
struct PeerState {
    /// Whether the node was ever connected.
    was_connected: bool,
    /// `None`: the node is connected.
    outage: Option<Outage>,
}

/// A time in which another node is disconnected.
struct Outage {
    since: Instant,
    is_reported: bool,
}

/// Checks for errors and publishes them until the node stops.
pub(crate) async fn watch(monitor: Arc<Monitor>) {
    let mut watcher = Watcher::default();
    while !monitor.life.is_stopping() {
        let check = async {
            if let Some(log) = monitor.life.opened()
                && monitor.registry().enabled_services().next().is_some()
                && let Err(error) = watcher.check(&monitor, log).await
            {
                tracing::warn!(%error, "cannot publish alerts yet; trying again");
            }
        };
        tokio::select! {
            () = check => {}
            () = monitor.life.stopping() => return,
        }

        let _ = timeout(CHECK_INTERVAL, monitor.life.stopping()).await;
    }
}

impl Watcher {
    async fn check(&mut self, monitor: &Monitor, log: &Log) -> Result<(), LogError> {
        self.check_loops(monitor);
        self.check_nodes(monitor, log);

        // Boxed, because the compiler limits how deep futures are nested, also in crates that embed a node.
        let mut letters = Box::pin(self.check_dead_letters(monitor, log)).await?;
        letters.truncate(MAX_BATCH);
        let pending = monitor.pending_alerts.take(MAX_BATCH - letters.len());
        if letters.is_empty() && pending.is_empty() {
            return Ok(());
        }

        let records = letters.iter().chain(&pending).map(to_record).collect();
        let outcome = Box::pin(publish(log, records)).await;
        if outcome.is_err() {
            monitor.pending_alerts.put_back(pending);
        }
        outcome
    }

    fn check_loops(&mut self, monitor: &Monitor) {
        for (service, text) in monitor.registry().take_missed_events() {
            monitor.alert(AlertKind::MissedEvents, service, text, 1);
        }

        for status in monitor.registry().loops() {
            let reported = self.loops.get(&status.name).copied().unwrap_or_default();
            if status.failures > reported {
                let service = status.name.split('/').next().unwrap_or_default();
                let text = format!("{}: {}", status.name, status.last_panic);
                monitor.alert(AlertKind::Loop, service, text, status.failures - reported);
                self.loops.insert(status.name, status.failures);
            }
        }
    }

    /// All nodes check their connections. Only the leader of the cluster map reports unreachable nodes.
    fn check_nodes(&mut self, monitor: &Monitor, log: &Log) {
        let away = log.disconnected_peers();
        let is_reporter = log.partition(CLUSTER_TOPIC, 0).is_ok_and(|map| map.leader_term().is_some());
        let members: Vec<NodeId> = log.nodes().iter().map(|node| node.id).collect();
        // Nodes leave the cluster.
        self.nodes.retain(|node, _| members.contains(node));

        for node in members.into_iter().filter(|node| *node != monitor.life.node()) {
            let peer = self.nodes.entry(node).or_default();
            let Some(reason) = away.get(&node) else {
                *peer = PeerState { was_connected: true, outage: None };
                continue;
            };

            let time_limit = if peer.was_connected { LOST_AFTER } else { START_TIMEOUT };
            let outage = peer.outage.get_or_insert(Outage { since: Instant::now(), is_reported: false });
            if !outage.is_reported && is_reporter && outage.since.elapsed() >= time_limit {
                outage.is_reported = true;
                let text = format!("node {node} is gone; its log may say why: {reason}");
                monitor.alert(AlertKind::Node, "", text, 1);
            }
        }
    }

    /// Creates alerts for the dead letters that no node has reported yet.
    async fn check_dead_letters(&mut self, monitor: &Monitor, log: &Log) -> Result<Vec<Alert>, LogError> {
        let alert_at = monitor.life.config.alert_at as usize;
        let mut alerts = Vec::new();
        for (service, partition, letters) in monitor.registry().dead_letters() {
            let reported = self.letters.entry((service, partition)).or_default();
            if letters.len() < alert_at || letters.get_max().is_none_or(|(newest, _)| newest <= reported) {
                continue;
            }

            let mut errors = monitor.errors.lock().await;
            errors.catch_up(log).await?;
            let new = errors.new_alerts(monitor.life.node(), service, partition, &letters, *reported);
            *reported = new.counted;
            alerts.extend(new.alerts);
        }
        Ok(alerts)
    }
}

/// Appends alerts to their topic, which is created if needed. Clients cannot write it.
async fn publish(log: &Log, alerts: Vec<NewRecord>) -> Result<(), LogError> {
    if log.topic(TOPIC).is_none() {
        match log.create_topic(NewTopic::new(TOPIC, 1)).await {
            Ok(_) | Err(LogError::TopicExists(_)) => {}
            Err(error) => return Err(error),
        }
    }
    log.append_to(TOPIC, 0, alerts).await.map(drop)
}

fn to_record(alert: &Alert) -> NewRecord {
    // Texts, numbers and timestamps can always be serialized.
    let value = serde_json::to_vec(alert).unwrap_or_default();
    NewRecord::new(value).with_key(alert.fingerprint.clone())
}
