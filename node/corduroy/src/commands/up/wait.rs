//! Waits until a cluster is ready, and shows the progress on standard error.
use super::layout::{Layout, Member};
use crate::{commands::members::has_low_disk, output::table};
use corduroy_client::{Admin, ClusterStatus, NodeView};
use indicatif::{ProgressBar, ProgressStyle};
use std::{
    io::{self, IsTerminal as _},
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Timeout of one request for the state of the cluster.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the state of the cluster is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time to wait for all running nodes, including new ones that join. After it, a majority is enough.
const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(30);
/// Time after which the reason is printed why nodes are not ready.
const EXPLAIN_AFTER: Duration = Duration::from_secs(30);

/// Resolves when the cluster is ready for requests. `running`: the number of nodes that run, or will.
pub(crate) async fn until_ready(admin: &Admin, running: &AtomicUsize) {
    let mut progress = ProgressLine::new();
    loop {
        let cluster = admin.cluster().await.unwrap_or_default();
        let running = running.load(Ordering::Relaxed);
        if is_ready(&cluster, running, progress.since.elapsed()) {
            progress.finish();
            return;
        }

        progress.show(&summary(&cluster, running));
        progress.explain_delay(&cluster);
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether every node that answers is ready, every partition has a leader, and all running nodes answer. After
/// [`ALL_NODES_TIMEOUT`] a majority of the cluster is enough.
fn is_ready(cluster: &ClusterStatus, running: usize, waited: Duration) -> bool {
    let answering: Vec<_> = cluster.nodes.iter().filter(|node| node.pid.is_some()).collect();
    let enough = if waited < ALL_NODES_TIMEOUT { running } else { cluster.nodes.len() / 2 + 1 };
    answering.len() >= enough
        && answering.iter().all(|node| node.ready)
        && !cluster.partitions.is_empty()
        && cluster.partitions.iter().all(|partition| partition.leader.is_some())
}

fn summary(cluster: &ClusterStatus, nodes: usize) -> String {
    let answering = cluster.nodes.iter().filter(|node| node.pid.is_some()).count();
    let ready = cluster.nodes.iter().filter(|node| node.ready).count();
    let all = cluster.partitions.len();
    let led = cluster.partitions.iter().filter(|p| p.leader.is_some()).count();
    let is_full = cluster.nodes.iter().any(has_low_disk);
    let disk = if is_full { "; the disk is nearly full: free some space" } else { "" };
    format!("{answering} of {nodes} nodes answer, {ready} are ready, {led} of {all} partitions have a leader{disk}")
}

/// Why a node is not ready. A full disk comes first: the failing checks only show its consequences.
fn explain(node: &NodeView) -> String {
    match &node.disk {
        Some(disk) if has_low_disk(node) => {
            format!("refuses appends, because its disk has only {} MiB of free space", disk.free_bytes >> 20)
        }
        _ if node.pid.is_none() => "does not answer".to_owned(),
        _ => node.waiting_for.join("; "),
    }
}

/// Progress on standard error: one line that changes in place on a terminal, elsewhere a new line per change.
pub(crate) struct ProgressLine {
    bar: Option<ProgressBar>,
    last: String,
    since: Instant,
    explained: bool,
}

impl ProgressLine {
    pub(crate) fn new() -> Self {
        let bar = io::stderr().is_terminal().then(|| {
            let style =
                ProgressStyle::with_template("{spinner} {msg} ({elapsed})").expect("the template is well-formed");
            let bar = ProgressBar::new_spinner().with_style(style);
            bar.enable_steady_tick(POLL_INTERVAL);
            bar
        });
        ProgressLine { bar, last: String::new(), since: Instant::now(), explained: false }
    }

    pub(crate) fn show(&mut self, text: &str) {
        if self.last == text {
            return;
        }
        text.clone_into(&mut self.last);
        match &self.bar {
            Some(bar) => bar.set_message(self.last.clone()),
            None => eprintln!("{text}"),
        }
    }

    /// Prints once why nodes are not ready, if that takes longer than [`EXPLAIN_AFTER`].
    fn explain_delay(&mut self, cluster: &ClusterStatus) {
        if self.explained || self.since.elapsed() < EXPLAIN_AFTER {
            return;
        }

        self.explained = true;
        for node in cluster.nodes.iter().filter(|node| !node.ready) {
            let line = format!("after {EXPLAIN_AFTER:?}: node {} {}", node.id, explain(node));
            match &self.bar {
                Some(bar) => bar.println(line),
                None => eprintln!("{line}"),
            }
        }
    }

    /// Ends the progress without a message.
    pub(crate) fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }

    /// Ends the progress, because the cluster is ready.
    pub(crate) fn finish(&self) {
        match &self.bar {
            Some(bar) => bar.finish_and_clear(),
            None => eprintln!("ready"),
        }
    }
}

/// Table of the nodes, with their process ids, addresses and files.
pub(super) fn nodes_table(layout: &Layout, pid: impl Fn(&Member) -> Option<u32>) -> String {
    let rows = layout.members.iter().map(|member| {
        vec![
            layout.id_of(member).map_or("-".into(), |id| id.to_string()),
            pid(member).map_or("-".into(), |pid| pid.to_string()),
            format!("http://{}", member.http()),
            member.grpc(),
            member.admin(),
            layout.data_of(member).display().to_string(),
            layout.log_of(member).display().to_string(),
        ]
    });
    table(&["node", "pid", "http", "grpc", "admin", "data", "log"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_client::DiskView;

    #[test]
    fn full_disk_is_named_as_the_reason() {
        let disk = |space: &str| DiskView {
            space: space.into(),
            free_bytes: 187 << 20,
            total_bytes: 700 << 20,
            low_bytes: 256 << 20,
        };
        let node = |space: &str| NodeView {
            id: 1,
            pid: Some(7),
            waiting_for: vec!["cluster: registering with the cluster".into()],
            disk: Some(disk(space)),
            ..NodeView::default()
        };
        let summary_of = |node| summary(&ClusterStatus { nodes: vec![node], ..ClusterStatus::default() }, 1);
        assert_eq!(explain(&node("plenty")), "cluster: registering with the cluster");
        assert!(!summary_of(node("plenty")).contains("disk"));
        for space in ["low", "full"] {
            assert_eq!(explain(&node(space)), "refuses appends, because its disk has only 187 MiB of free space");
            assert!(summary_of(node(space)).ends_with("; the disk is nearly full: free some space"));
        }
    }
}
