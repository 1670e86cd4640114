//! `GET /metrics`.
use super::Gateway;
use crate::{observe::Gauge, registry::Registry};
use axum::{
    extract::State,
    http::header::{CONTENT_TYPE, HeaderName},
};
use corduroy_log::{
    Log, Member, MemberState,
    view::{RebuildReason, ViewState},
    wal::Space,
    world::RealWorld,
};
use futures::future;
use metrics::{counter, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;

/// Renders the metrics that this node has recorded, and its current state.
pub(super) async fn metrics(State(gateway): State<Gateway>) -> ([(HeaderName, &'static str); 1], String) {
    let shared = &gateway.shared;
    let of_program = future::join_all(gateway.gauges.iter().map(|gauges| gauges(shared.services()))).await.concat();
    // A recorder for this scrape alone, so that what is gone, such as a deleted topic, is not reported.
    let current = PrometheusBuilder::new().add_global_label("node", shared.node().to_string()).build_recorder();
    metrics::with_local_recorder(&current, || {
        set("corduroy_ready", "1 while this node should get traffic.", &[], shared.is_ready().into());
        let uptime = gateway.started.elapsed().as_secs_f64();
        set("corduroy_uptime_seconds", "Since the process started the node.", &[], uptime);
        if let Some(log) = shared.opened() {
            report_partitions(log, shared.registry());
            report_disk_and_clock(log);
            report_views(log);
        }
        report_services(shared.registry());
        for Gauge { name, help, labels, value } in of_program {
            set(name, help, &labels, value);
        }
    });
    let text = shared.metrics().render() + &current.handle().render();
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text)
}

type Labels = [(&'static str, String)];

/// Reports a gauge.
fn set(name: &'static str, help: &'static str, labels: &Labels, value: f64) {
    metrics::describe_gauge!(name, help);
    gauge!(name, labels).set(value);
}

/// Reports a counter.
fn count(name: &'static str, help: &'static str, labels: &Labels, value: u64) {
    metrics::describe_counter!(name, help);
    counter!(name, labels).absolute(value);
}

fn report_partitions(log: &Log, registry: &Registry<RealWorld>) {
    for partition in log.partitions() {
        let info = partition.info();
        let labels = [("topic", info.topic.to_string()), ("partition", info.partition.to_string())];
        let is_leader = info.leader == Some(log.node());
        set("corduroy_partition_start_offset", "First offset in the log.", &labels, info.start as f64);
        set("corduroy_partition_end_offset", "First offset that cannot be read yet.", &labels, info.end as f64);
        set("corduroy_partition_term", "Raft term.", &labels, info.term as f64);
        set("corduroy_partition_is_leader", "1 if this node is the leader.", &labels, is_leader.into());
        set("corduroy_partition_has_leader", "1 if a leader is known.", &labels, info.leader.is_some().into());
        if let Some(delay) = partition.retention_delay() {
            let help = "1 while this replica keeps records that the retention lets go.";
            set("corduroy_retention_delayed", help, &[&labels[..], &[("cause", delay.cause().into())]].concat(), 1.0);
        }
    }
    let help = "Partitions of the cluster whose replicas are not where they should be.";
    set("corduroy_pending_moves", help, &[], log.pending_moves() as f64);
    let help = "Replicas of the cluster on nodes that this node does not reach, or on no node.";
    set("corduroy_missing_replicas", help, &[], (missing_replicas(log) + registry.unplaced_replicas(log)).into());
}

fn report_disk_and_clock(log: &Log) {
    let disk = log.disk_space();
    set("corduroy_disk_free_bytes", "Free bytes in the file system of the data directory.", &[], disk.free as f64);
    set("corduroy_disk_total_bytes", "Size of that file system.", &[], disk.total as f64);
    set("corduroy_disk_low_bytes", "Appends are refused if less is free.", &[], disk.low as f64);
    let help = "1 while appends are refused for lack of space.";
    set("corduroy_disk_refuses_appends", help, &[], (disk.space != Space::Plenty).into());

    let wal = log.wal_stats();
    let help = "Space in old files that no partition needs, and that is not freed yet.";
    set("corduroy_garbage_bytes", help, &[], wal.garbage_bytes as f64);
    let help = "Bytes that were copied out of old files, so that these could be deleted.";
    count("corduroy_relocated_bytes_total", help, &[], wal.relocated_bytes);

    let damage = log.damage();
    let help = "Damaged entries that were fetched from other nodes.";
    count("corduroy_repaired_entries_total", help, &[], damage.repaired);
    count("corduroy_scrubbed_bytes_total", "Bytes that the scrub has verified.", &[], damage.scrubbed_bytes);
    let help = "Damaged places on the disk that are not repaired.";
    set("corduroy_unrepaired_damage", help, &[], damage.unrepaired.len() as f64);

    if let Some(micros) = log.clock_ahead() {
        let help = "How far the wall clock is ahead of the median of the other nodes' clocks.";
        set("corduroy_clock_ahead_seconds", help, &[], micros as f64 / 1e6);
    }
    let help = "1 while a wrong clock keeps this node from leading.";
    set("corduroy_clock_wrong", help, &[], (!log.trusts_clock()).into());
}

fn report_views(log: &Log) {
    for view in log.views() {
        let labels = [("view", view.name.to_owned())];
        let help = "1 while the view follows the log, 0 while it is opened or rebuilt.";
        set("corduroy_view_following", help, &labels, (view.state == ViewState::Following).into());
        let help = "Records that are applied, but not in the view yet.";
        set("corduroy_view_behind_records", help, &labels, view.behind() as f64);
        for reason in RebuildReason::ALL {
            let times = view.rebuilds.iter().find(|(found, _)| *found == reason).map_or(0, |(_, times)| *times);
            let labels = [("view", view.name.to_owned()), ("reason", reason.to_string())];
            count("corduroy_view_rebuilds_total", "Rebuilds of the view from the log, by reason.", &labels, times);
        }
    }
}

/// Dead letters are those of partitions that this node leads, so the sum over all nodes is that of the cluster.
fn report_services(registry: &Registry<RealWorld>) {
    for status in registry.loops() {
        let labels = [("loop", status.name)];
        count("corduroy_loop_failures_total", "Number of times a defect ended the loop.", &labels, status.failures);
        if let Some(is_running) = status.ok {
            let help = "1 while a loop of a service runs on this node, 0 while it hangs or restarts.";
            set("corduroy_loop_running", help, &labels, is_running.into());
        }
    }
    for (service, partition, letters) in registry.dead_letters() {
        let labels = [("service", service.to_owned()), ("partition", partition.to_string())];
        let help = "Dead letters in the partitions that this node leads.";
        set("corduroy_dead_letters", help, &labels, letters.len() as f64);
    }
}

/// Number of replicas in the cluster on nodes that this node does not reach, or that were replaced.
fn missing_replicas(log: &Log) -> u32 {
    let unreachable = log.disconnected_peers();
    let is_missing = |member: &&Member| {
        let is_replaced = matches!(member.state, MemberState::Replaced { .. });
        is_replaced || unreachable.iter().any(|(node, _)| *node == member.address.id)
    };
    // Each member has a replica of `_cluster/0`, too.
    log.members().iter().filter(is_missing).map(|member| member.partitions + 1).sum()
}
