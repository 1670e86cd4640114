//! Finds what the diagnostics could not see. Pure.
use super::{BrokenLink, ClusterReport, Consumer, Diagnostics, Gap, NodeState, Subject, health::counted};

/// A node that has run for fewer seconds may not have its direct connections yet.
const CONNECT_TIME: u64 = 10;
/// Growth that was measured for fewer seconds says nothing.
const MIN_OBSERVED: u64 = 60;
/// Fewer syncs say nothing about a disk.
const MIN_SYNCS: u64 = 5;
/// Names in one gap, at most.
const MAX_NAMES: usize = 5;

/// An address that a node advertises to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientPort {
    /// Id of the node.
    pub node: u64,
    /// `HTTP`, `gRPC` or `Kafka`.
    pub protocol: &'static str,
    /// `host:port`.
    pub address: String,
}

impl ClusterReport {
    /// The ports for clients of the nodes that have answered, by node.
    pub fn client_ports(&self) -> Vec<ClientPort> {
        let mut ports = Vec::new();
        for node in self.cluster.nodes.iter().filter(|node| node.pid.is_some()) {
            for (protocol, address) in [("HTTP", &node.http), ("gRPC", &node.grpc), ("Kafka", &node.kafka)] {
                ports.push(ClientPort { node: node.id, protocol, address: address.clone() });
            }
        }

        ports.retain(|port| !port.address.is_empty());
        ports
    }

    /// Records the [`ClusterReport::client_ports`] to which this machine cannot connect. They are gaps and no findings, because
    /// clients on other machines may reach them.
    pub fn set_unreachable_ports(&mut self, ports: &[ClientPort]) {
        let gaps = ports.chunk_by(|one, other| one.node == other.node).map(unreachable_ports);
        self.judge(gaps.collect());
    }
}

/// `ports`: at least one, all of the same node.
fn unreachable_ports(ports: &[ClientPort]) -> Gap {
    let node = ports[0].node;
    let names = Vec::from_iter(ports.iter().map(|port| format!("{} at {}", port.protocol, port.address))).join(", ");
    let text = format!(
        "clients may not reach node {node}: this machine cannot connect to {names}. If it should, check the firewalls and the advertised addresses"
    );
    Gap { subject: Subject::Port, text }
}

impl Diagnostics {
    /// All gaps.
    pub(super) fn gaps(&self) -> Vec<Gap> {
        let of = |subject, texts: Vec<String>| texts.into_iter().map(move |text| Gap { subject, text });
        of(Subject::Node, self.missing_nodes())
            .chain(of(Subject::Link, self.new_links()))
            .chain(of(Subject::Consumers, self.unknown_lags()))
            .chain(of(Subject::Latency, self.idle_disks()))
            .chain(of(Subject::Disks, self.unknown_growth()))
            .collect()
    }

    /// Whether one end of a link has only just started. Its first connection may be a detour by chance.
    pub(super) fn is_new(&self, link: &BrokenLink) -> bool {
        self.nodes.iter().any(|state| link.nodes.contains(&state.node) && state.uptime_seconds < CONNECT_TIME)
    }

    fn missing_nodes(&self) -> Vec<String> {
        let describe = |node: &u64| match self.failures.get(node) {
            Some(error) => format!("the diagnostics of node {node} have failed: {error}"),
            None => format!("node {node} does not answer, so all that only it knows is missing"),
        };
        self.silent_nodes.iter().map(describe).collect()
    }

    fn new_links(&self) -> Vec<String> {
        let describe = |BrokenLink { nodes: [one, other], .. }: &BrokenLink| {
            format!("nodes {one} and {other} have no direct connection yet, after the start of one of them")
        };
        self.broken_links.iter().filter(|link| self.is_new(link)).map(describe).collect()
    }

    fn unknown_lags(&self) -> Vec<String> {
        let mut texts = Vec::new();
        if !self.leaderless.is_empty() {
            texts.push(format!("no leader has reported the consumers of {}", list(&self.leaderless)));
        }

        let unknown: Vec<String> = Consumer::all(&self.consumers)
            .iter()
            .filter(|consumer| consumer.lag.is_none() || consumer.lag_seconds.is_none())
            .map(|consumer| format!("{} {:?}", consumer.kind, consumer.name))
            .collect();
        if !unknown.is_empty() {
            texts.push(format!("the lag of {} is unknown", list(&unknown)));
        }

        if self.omitted_consumers > 0 {
            texts.push(format!(
                "{} with less lag, which `cursors list` shows",
                counted(self.omitted_consumers, "cursor")
            ));
        }
        texts
    }

    fn idle_disks(&self) -> Vec<String> {
        let has_synced = |node: u64| {
            self.latencies.iter().any(|stage| stage.node == node && stage.stage == "sync" && stage.count >= MIN_SYNCS)
        };
        let idle = self.name_nodes(|node| !has_synced(node));
        Vec::from_iter(
            idle.map(|nodes| format!("too little was written in the last minute to judge the disk of {nodes}")),
        )
    }

    fn unknown_growth(&self) -> Vec<String> {
        let known = Vec::from_iter(self.disks.iter().filter(|disk| disk.is_measured() || disk.seconds_left.is_some()));
        let new = self.name_nodes(|node| known.iter().all(|disk| disk.node != node));
        Vec::from_iter(
            new.map(|nodes| format!("the growth of the disk is unknown until a minute after the start, on {nodes}")),
        )
    }

    /// Names the nodes that have answered and match, as in `nodes 1, 3`. `None`: there is none.
    fn name_nodes(&self, matches: impl Fn(u64) -> bool) -> Option<String> {
        let ids = self.nodes.iter().map(|NodeState { node, .. }| *node).filter(|node| matches(*node));
        let ids: Vec<String> = ids.map(|node| node.to_string()).collect();
        let noun = if ids.len() == 1 { "node" } else { "nodes" };
        (!ids.is_empty()).then(|| format!("{noun} {}", list(&ids)))
    }
}

impl super::DiskUsage {
    /// Whether the growth was measured for long enough to say that the disk does not fill.
    pub fn is_measured(&self) -> bool {
        self.observed_seconds >= MIN_OBSERVED
    }
}

/// Names the first ones, and counts the others.
fn list(names: &[String]) -> String {
    match names.split_at(names.len().min(MAX_NAMES)) {
        (first, []) => first.join(", "),
        (first, others) => format!("{} and {} more", first.join(", "), others.len()),
    }
}
