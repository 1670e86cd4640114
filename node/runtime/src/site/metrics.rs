//! `GET /metrics`.
use super::Gateway;
use crate::observe::{render_damage, render_replicas, render_services};
use axum::{
    extract::State,
    http::header::{CONTENT_TYPE, HeaderName},
};
use corduroy_log::{Log, Member, MemberState};
use futures::future;

/// Renders all metrics of this node, and the current state of its partitions.
pub(super) async fn metrics(State(gateway): State<Gateway>) -> ([(HeaderName, &'static str); 1], String) {
    let shared = &gateway.shared;
    let partitions = shared.opened().map(|log| log.partitions()).unwrap_or_default();
    let infos: Vec<_> = partitions.iter().map(|partition| partition.info()).collect();
    let disk = shared.opened().map(|log| log.disk_space());
    let clock = shared.opened().map(|log| (log.clock_ahead(), log.trusts_clock()));
    let views = shared.opened().map(|log| log.views()).unwrap_or_default();
    let text = shared.metrics().render(gateway.started.elapsed(), shared.is_ready(), disk, clock, &views, &infos);
    let gauges = future::join_all(gateway.gauges.iter().map(|gauges| gauges(shared.services()))).await.concat();
    let loops = shared.registry().loops();
    let letters = shared.registry().dead_letters();
    let replicas = shared.opened().map(|log| render_replicas(log.node(), log.pending_moves(), missing_replicas(log)));
    let text = text + &shared.opened().map(|log| render_damage(log.node(), &log.damage())).unwrap_or_default();
    let text = text + &replicas.unwrap_or_default() + &render_services(shared.node(), &loops, &letters, gauges);
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text)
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
