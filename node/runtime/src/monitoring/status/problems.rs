//! Finds the conditions that make a cluster not healthy. Pure.
use super::{ClusterReport, Condition, Finding, NodeState, StoppedService, health::counted, warnings::show_size};
use corduroy_client::{NodeView, PartitionView, ServiceView};
use corduroy_log::CLUSTER_TOPIC;
use std::collections::BTreeMap;

/// Failed readiness checks that are named for each node, at most.
const MAX_CHECKS: usize = 3;
/// Fewer free inodes count as none. A node that runs out of them frees a few, by deleting its reserve and unused files.
const MIN_INODES: u64 = 16;

const START_MAJORITY: &str = "start a majority of the replicas, which `corduroy status --all` lists";

impl ClusterReport {
    /// All problems.
    pub(super) fn problems(&self) -> Vec<Finding> {
        let nodes = &self.cluster.nodes;
        let mut found = Vec::from_iter(self.report_if_majority_is_lost());
        found.extend(nodes.iter().filter_map(|node| self.report_if_down(node)));
        found.extend(nodes.iter().filter_map(|node| self.report_if_full(node)));
        found.extend(nodes.iter().filter_map(report_failed_checks));
        let judged = self.cluster.partitions.iter().filter(|partition| !self.may_have_unchecked_leader(partition));
        found.extend(
            judged.filter_map(|view| report_if_leaderless(view).or_else(|| self.report_if_without_majority(view))),
        );
        found.extend(report_shortages(&self.cluster.services));

        found.extend(self.diagnostics.stopped_services.iter().map(report_stopped_service));
        found.extend(self.diagnostics.nodes.iter().filter_map(report_if_damaged));
        found.extend(self.diagnostics.nodes.iter().filter_map(report_data_directory));
        found.extend(self.diagnostics.failures.iter().map(|(node, error)| report_failed_diagnostics(*node, error)));
        found
    }

    /// A node that has answered, and has a connection to this one.
    fn witness_of(&self, node: u64) -> Option<&NodeState> {
        self.diagnostics.nodes.iter().find(|other| !other.disconnected.contains(&node))
    }

    /// Whether a node that runs, and has sent no status, may lead a partition. A gap then says that no leader has reported.
    fn may_have_unchecked_leader(&self, PartitionView { replicas, .. }: &PartitionView) -> bool {
        let mut unchecked = self.cluster.nodes.iter().filter(|node| node.pid.is_none() && self.runs(node.id));
        // The replicas are unknown if none has answered.
        unchecked.any(|node| replicas.is_empty() || replicas.contains(&node.id))
    }

    /// Whether a node certainly does not vote. One to which another node is connected still may.
    fn is_lost(&self, node: u64) -> bool {
        !self.runs(node) && self.witness_of(node).is_none()
    }

    /// A lost majority causes most other problems.
    fn report_if_majority_is_lost(&self) -> Option<Finding> {
        let voters = Vec::from_iter(self.cluster.nodes.iter().filter(|node| node.is_voter));
        let lost = voters.iter().filter(|node| self.is_lost(node.id)).count();
        if lost == 0 || 2 * lost < voters.len() {
            return None;
        }

        let text = format!("the majority is lost: no answer from {lost} of the {} voting nodes", voters.len());
        let advice = "partitions without a majority accept no writes. Start or reconnect those nodes first: most other problems \
                      follow from this one. If they are lost for good, see \"If a majority is lost\" in docs/operate/recovery.md";
        Some(Finding::new(Condition::NodeDown, text, advice))
    }

    /// A leader stays in its role when it loses its majority, but commits nothing.
    fn report_if_without_majority(&self, view: &PartitionView) -> Option<Finding> {
        let PartitionView { topic, partition, replicas, .. } = view;
        let lost = replicas.iter().filter(|node| self.is_lost(**node)).count();
        // The cluster map also has replicas without a vote, and a finding of its own.
        if topic == CLUSTER_TOPIC || lost == 0 || 2 * lost < replicas.len() {
            return None;
        }

        let text =
            format!("{topic}/{partition} has no majority: no answer from {lost} of its {} replicas", replicas.len());
        Some(Finding::new(Condition::NoLeader, text, START_MAJORITY))
    }

    fn report_if_down(&self, node: &NodeView) -> Option<Finding> {
        let id = node.id;
        let witness = self.witness_of(id);
        let nodes = &self.diagnostics.nodes;

        let (text, advice) = match (node.replaced_by, self.runs(id), witness) {
            (Some(successor), ..) => {
                (format!("node {successor} takes the place of node {id}"), "wait until its replicas are copied")
            }
            (None, true, _) => return None,
            (None, false, Some(witness)) => (
                format!("node {id} does not answer, but node {} still has a connection to it", witness.node),
                "its process hangs or is paused, or the network has just begun to drop its packets",
            ),
            (None, false, None) if let Some(failure) = nodes.iter().find_map(|other| other.failed_handshake(id)) => (
                format!("node {id} does not answer, and {failure}"),
                "a process runs at its address, so starting it does not help. Correct this cause; the logs of both nodes say more",
            ),
            (None, false, None) => (
                format!("node {id} does not answer"),
                "start it; its log says why it has stopped. If it runs, it hangs or is cut off. If it is lost for good, see `corduroy help members remove`",
            ),
        };
        Some(Finding::new(Condition::NodeDown, text, advice).on(id))
    }

    fn report_if_full(&self, node: &NodeView) -> Option<Finding> {
        let disk = node.disk.as_ref().filter(|disk| disk.space != "plenty")?;
        let id = node.id;
        let free = show_size(disk.free_bytes);

        // Some file systems make inodes from free space, so a lack of bytes explains a lack of inodes.
        let has_bytes =
            self.diagnostics.disks.iter().any(|usage| usage.node == id && usage.free_bytes > usage.low_bytes);
        let inodes = self.diagnostics.nodes.iter().find(|state| state.node == id).and_then(|state| state.inodes);
        let lacks_inodes = inodes.is_some_and(|inodes| inodes.limit.saturating_sub(inodes.used) < MIN_INODES);

        let (cause, advice) = if has_bytes && lacks_inodes {
            (
                format!("has run out of inodes, although {free} are free"),
                "delete files of other programs; `du --inodes` finds them",
            )
        } else if has_bytes && disk.space == "full" {
            (
                format!("is full, although {free} are free"),
                "the file system refuses new files: check its quotas, and its space for metadata",
            )
        } else {
            (format!("is {}", disk.space), "enlarge the disk, or set a retention")
        };
        Some(Finding::new(Condition::DiskFull, format!("node {id} refuses appends: its disk {cause}"), advice).on(id))
    }
}

impl NodeState {
    /// Why this node and a peer that runs do not accept each other, as a clause.
    pub(super) fn failed_handshake(&self, peer: u64) -> Option<String> {
        let error = self.failed_handshakes.get(&peer)?;
        Some(format!("the handshake of node {} with node {peer} fails: {error}", self.node))
    }
}

/// Why a node that answers is not ready.
fn report_failed_checks(node: &NodeView) -> Option<Finding> {
    if node.ready || node.pid.is_none() {
        return None;
    }

    let id = node.id;
    let failed = node.waiting_for.len();
    let named = node.waiting_for[..failed.min(MAX_CHECKS)].join("; ");
    let text = match failed {
        0 => format!("node {id} is not ready"),
        1..=MAX_CHECKS => format!("node {id}: {named}"),
        _ => format!("node {id}: {named} ({failed} checks fail in all)"),
    };

    let advice = "`/readyz?verbose` on the HTTP port of a node lists all of its checks";
    Some(Finding::new(Condition::NodeNotReady, text, advice).on(id))
}

fn report_if_leaderless(view: &PartitionView) -> Option<Finding> {
    let PartitionView { topic, partition, .. } = view;
    let (text, advice) = match (view.leader, view.unconfirmed_leader) {
        (Some(_), _) => return None,
        (None, Some(node)) => (
            format!("{topic}/{partition} has no leader that answers: a replica follows node {node}"),
            "that node is down, or out of reach from here",
        ),
        (None, None) => (format!("{topic}/{partition} has no leader"), START_MAJORITY),
    };
    Some(Finding::new(Condition::NoLeader, text, advice))
}

/// The services that have too few running nodes. Those with the same problem share a finding.
fn report_shortages(services: &[ServiceView]) -> Vec<Finding> {
    let dropped = services.iter().find(|service| service.has_started && service.running.is_empty());

    let mut problems: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for ServiceView { name, replication, running, has_started } in services {
        let problem = match running.len() {
            0 => "no running node".to_owned(),
            nodes
                if nodes >= *replication as usize
                    && !has_started
                    && let Some(ServiceView { name: old, .. }) = dropped =>
            {
                format!(
                    "not started while no node runs {old}. If it is that service, give it the name {old} again. Otherwise delete that topic"
                )
            }
            nodes if nodes >= *replication as usize => continue,
            nodes if *has_started => format!("only {nodes} of {replication} nodes running"),
            nodes => format!(
                "not started, with {nodes} of {replication} nodes: start more, or lower the setting `replication`"
            ),
        };
        problems.entry(problem).or_default().push(name);
    }

    let finding = |(problem, names): (String, Vec<&str>)| {
        let noun = if names.len() == 1 { "service" } else { "services" };
        let text = format!("{noun} {}: {problem}", names.join(", "));
        Finding::new(Condition::ServiceLacksNodes, text, "`corduroy members` shows which nodes run each service")
    };
    problems.into_iter().map(finding).collect()
}

fn report_stopped_service(StoppedService { node, service, partitions, why, writer_nodes }: &StoppedService) -> Finding {
    let nodes = Vec::from_iter(writer_nodes.iter().map(u64::to_string)).join(", ");
    let writers = match writer_nodes.len() {
        0 => "no node runs that build now".into(),
        1 => format!("node {nodes} runs that build"),
        _ => format!("nodes {nodes} run that build"),
    };

    let partitions = counted(partitions.len() as u64, "partition");
    let text = format!("service {service} has stopped on node {node}, in {partitions}: {why}");
    let advice = format!("{writers}. Node {node} still stores the entries and votes, so nothing is lost");
    Finding::new(Condition::ServiceStopped, text, &advice).on(*node)
}

fn report_if_damaged(NodeState { node, damage, .. }: &NodeState) -> Option<Finding> {
    let text = format!("the disk of node {node} has damage that is not repaired: {}", damage.as_ref()?);
    let advice =
        "start all nodes, so that it can fetch the data. docs/operate/recovery.md says when to replace the node";
    Some(Finding::new(Condition::DamagedDisk, text, advice).on(*node))
}

fn report_data_directory(NodeState { node, directory_problem, .. }: &NodeState) -> Option<Finding> {
    let text = format!("node {node}: its data directory {}", directory_problem.as_ref()?);
    let advice = "move back what was moved, or correct the permissions. Otherwise the node cannot start again: make a backup now, \
                  stop no other node, and replace this one. See \"If files are deleted\" in docs/operate/recovery.md";
    Some(Finding::new(Condition::DataDirectory, text, advice).on(*node))
}

fn report_failed_diagnostics(node: u64, error: &str) -> Finding {
    let text = format!("node {node} runs, but cannot be checked: {error}");
    let advice = "try again, and read its log. A node that is cut off accepts only `--cluster-key`. Commands ask at its admin port, \
                  and the console at its peer port: check that the port is open, and that large packets pass (MTU)";
    Finding::new(Condition::NoDiagnostics, text, advice).on(node)
}
