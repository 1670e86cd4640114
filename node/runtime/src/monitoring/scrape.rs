//! All metrics of a node, as Prometheus reads them: those that it has recorded, and its current state.
use crate::{
    engine::registry::Registry,
    monitoring::{
        monitor::Monitor,
        status::{ClusterReport, Condition, Consumer, ConsumerLag, Health, RECENT, cluster_time, unix_micros},
    },
    telemetry::{Gauge, catalog::*, recorder_of},
};
use corduroy_log::{Log, Member, MemberState, telemetry::Recorder};
use corduroy_proto::v1::{BackupState, NodeDiagnostics, NodeStatusResponse};
use std::time::SystemTime;

/// Consumers with series of their own, at most. Clients choose the names of cursors. The others are summed up.
const MAX_CONSUMERS: usize = 500;

/// The metrics in the Prometheus text format, with these gauges of the program. `status` is that of this node.
pub(crate) async fn render(monitor: &Monitor, status: NodeStatusResponse, of_program: Vec<Gauge>) -> String {
    // A recorder for this scrape alone, so that what is gone, such as a deleted topic, is not reported.
    let current = recorder_of(monitor.life.node());
    let to = Recorder::new(current.clone());
    to.describe(ALL);

    to.gauge(&READY, &[]).set(f64::from(status.ready));
    to.gauge(&UPTIME, &[]).set(monitor.life.uptime());

    let now = cluster_time(SystemTime::now(), status.clock);
    let mut seen = None;
    if let Some(log) = monitor.life.opened() {
        log.report_gauges(&to);
        to.gauge(&MISSING_REPLICAS, &[]).set(missing_replicas(log) + monitor.registry().unplaced_replicas(log));
        let since = unix_micros(now - RECENT);
        let diagnostics = monitor.observations.diagnose(log, &monitor.services, monitor.life.uptime(), since).await;
        seen = Some(diagnostics.clone());
        report_diagnostics(diagnostics, &to);
    }
    report_conditions(ClusterReport::of_node(status, seen, unix_micros(now)).health(), &to);
    report_services(monitor.registry(), &to);
    monitor.registry().pacer.report_metrics(&to);

    metrics::with_local_recorder(&*current, || {
        #[cfg(target_os = "linux")]
        {
            let process = metrics_process::Collector::default();
            process.describe();
            process.collect();
        }
        for Gauge { name, help, labels, value } in of_program {
            metrics::describe_gauge!(name, help);
            metrics::gauge!(name, &labels).set(value);
        }
    });

    monitor.metrics.render() + &current.handle().render()
}

/// Every condition has a series, so that a rule can ask whether all nodes agree.
fn report_conditions(health: &Health, to: &Recorder) {
    for &condition in Condition::ALL {
        let holds = health.conditions.iter().any(|finding| finding.condition == condition);
        to.gauge(&CONDITION, &[condition.id(), condition.severity().as_str()]).set(f64::from(holds));
    }
}

fn report_diagnostics(
    NodeDiagnostics { consumers, disk, backups, continuous_backup, detours, .. }: NodeDiagnostics,
    to: &Recorder,
) {
    for detour in detours {
        to.gauge(&BROKEN_LINK, &[&detour.peer.to_string()]).set(1.0);
    }

    let consumers: Vec<ConsumerLag> = consumers.into_iter().map(ConsumerLag::from).collect();
    for consumer in limit_series(Consumer::all(&consumers)) {
        let labels = [consumer.kind, consumer.name, consumer.topic];
        to.gauge(&CONSUMER_MISSED_RECORDS, &labels).set(consumer.missed as f64);
        consumer.lag.inspect(|lag| to.gauge(&CONSUMER_LAG_RECORDS, &labels).set(*lag as f64));
        consumer.lag_seconds.inspect(|lag| to.gauge(&CONSUMER_LAG_SECONDS, &labels).set(*lag));
    }

    if let Some(seconds) = disk.and_then(|disk| disk.seconds_left) {
        to.gauge(&DISK_FULL_SECONDS, &[]).set(seconds as f64);
    }

    let last = backups.into_iter().rfind(|run| run.state() == BackupState::Complete).unwrap_or_default();
    let point = continuous_backup.and_then(|backup| Some((backup.as_of?, backup.bytes)));
    let (time, bytes) = point.unwrap_or_default().max((last.began, last.bytes));
    to.gauge(&LAST_BACKUP_TIME, &[]).set(time as f64 / 1e6);
    to.gauge(&LAST_BACKUP_BYTES, &[]).set(bytes as f64);
}

/// Keeps the first [`MAX_CONSUMERS`], and sums up the others as one consumer of the kind `others`, so that alerts still see them.
fn limit_series(mut consumers: Vec<Consumer<'_>>) -> Vec<Consumer<'_>> {
    if consumers.len() > MAX_CONSUMERS {
        let others = consumers.split_off(MAX_CONSUMERS);
        consumers.push(Consumer {
            kind: "others",
            name: "*",
            topic: "*",
            lag: others.iter().filter_map(|other| other.lag).reduce(u64::saturating_add),
            max_lag: None,
            lag_seconds: others.iter().filter_map(|other| other.lag_seconds).reduce(f64::max),
            missed: others.iter().map(|other| other.missed).fold(0, u64::saturating_add),
        });
    }
    consumers
}

/// Only the partitions that this node leads are reported, so the sum over all nodes is that of the cluster.
fn report_services(registry: &Registry, to: &Recorder) {
    for status in registry.loops() {
        to.counter(&LOOP_FAILURES, &[&status.name]).absolute(status.failures);
        status.ok.inspect(|is_running| to.gauge(&LOOP_RUNNING, &[&status.name]).set(f64::from(*is_running)));
    }

    let stops = registry.log().map(|log| log.stopped_services()).unwrap_or_default();
    for service in registry.enabled_services() {
        let stopped = stops.iter().find(|stop| stop.service == service).map_or(0, |stop| stop.partitions.len());
        to.gauge(&STOPPED_PARTITIONS, &[service]).set(stopped as f64);
    }

    for backlog in registry.backlogs() {
        let labels = [backlog.service, &backlog.partition.to_string()];
        to.gauge(&DEAD_LETTERS, &labels).set(backlog.dead_letters as f64);
        to.gauge(&OLDEST_DEAD_LETTER, &labels).set(backlog.oldest_dead_letter);
        to.gauge(&OLDEST_TIMER, &labels).set(backlog.oldest_due_timer);
        to.gauge(&OLDEST_DEFERRED_REPLY, &labels).set(backlog.oldest_deferred_reply);
    }
}

/// Number of replicas in the cluster on nodes that this node does not reach, or that were replaced.
fn missing_replicas(log: &Log) -> u32 {
    let unreachable = log.disconnected_peers();
    let is_missing = |member: &&Member| {
        let is_replaced = matches!(member.state, MemberState::Replaced { .. });
        is_replaced || unreachable.contains_key(&member.address.id)
    };
    // Each member has a replica of `_cluster/0`, too.
    log.members().iter().filter(is_missing).map(|member| member.partitions + 1).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_proto::v1::ConsumerPosition;

    #[test]
    fn cursors_of_one_name_displace_no_series_of_another() {
        let cursor = |name: String, lag: u64| {
            let kind = "cursor".into();
            ConsumerLag::from(ConsumerPosition {
                kind,
                name,
                lag: Some(lag),
                lag_time: Some(lag),
                ..Default::default()
            })
        };
        let mut cursors = Vec::from_iter((0..1000).map(|number| cursor(format!("eve/{number}"), 9000)));
        cursors.extend(["ada", "ada/mail"].map(|name| cursor(name.into(), 1)));

        let series = limit_series(Consumer::all(&cursors));
        assert_eq!([series[1].name, series[3].name], ["ada", "ada/mail"]);
        let others = &series[MAX_CONSUMERS..];
        assert_eq!((others.len(), others[0].kind, others[0].lag), (1, "others", Some(502 * 9000)));
    }
}
