//! `GET /_corduroy/cluster` and `/_corduroy/diagnostics`: the state of the cluster, collected from all nodes.
//!
//! A node asks the others over its peer connections. They take a detour around a broken link, and need no other open port.
use crate::{
    api::{
        grpc::admin::{clock_status, node_status},
        http::{Call, Json, Problem, Query, Routes, get, time},
        shared::Shared,
    },
    monitoring::status::{ClusterReport, Diagnostics, RECENT, Status, cluster_time, unix_micros},
    security::access::Right,
};
use axum::{
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use corduroy_client::ClusterStatus;
use corduroy_log::{Log, NodeId};
use corduroy_proto::{
    runtime::{ReportCall, ServiceCall, service_call::What},
    v1::NodeReport,
};
use futures::future::{join, join_all};
use prost::Message as _;
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::{Duration, SystemTime};
use tokio::runtime::Handle;

/// Timeout for a node to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Routes {
    let status = get(status)
        .summary("Get the nodes, the leaders and the lag of services")
        .json::<Status<'_>>(StatusCode::OK, "the state, gathered from all nodes");
    let diagnostics = get(diagnostics)
        .summary("Get consumers, latencies, disks, backups and elections")
        .query::<DiagnosticsQuery>()
        .json::<Diagnostics>(StatusCode::OK, "what the nodes have measured and seen")
        .refuses(&["rule-violated"]);

    Routes::new()
        .route("/_corduroy/diagnostics", diagnostics)
        .strict()
        .route("/_corduroy/cluster", status)
        .needs(Right::Metrics)
}

#[derive(Deserialize, JsonSchema)]
struct DiagnosticsQuery {
    /// Only elections at or after this time. Default: those of the last hour.
    since: Option<String>,
}

async fn diagnostics(call: Call, Query(query): Query<DiagnosticsQuery>) -> Result<Json<Diagnostics>, Problem> {
    let since = query.since.map(|text| time::parse("since", &text)).transpose()?;
    Ok(Json(cluster_report(&call, since).await?.diagnostics))
}

async fn status(call: Call) -> Result<Response, Problem> {
    let report = cluster_report(&call, None).await?;
    Ok(Json(report.status()).into_response())
}

/// `elections_since`: in microseconds since 1970. `None`: the recent elections.
async fn cluster_report(call: &Call, elections_since: Option<u64>) -> Result<ClusterReport, Problem> {
    let shared = &call.state().shared;
    let Some(log) = shared.opened() else { return Ok(report_before_open(shared)) };
    let now = cluster_time(SystemTime::now(), Some(clock_status(log)));
    let since = elections_since.unwrap_or_else(|| unix_micros(now - RECENT));

    let reports = collect(shared, log, ReportCall { elections_since: Some(since) }).await;
    Ok(ClusterReport::from_reports(reports, unix_micros(now)))
}

/// A node that recovers its log cannot ask the others, so it reports only on itself.
fn report_before_open(shared: &Shared) -> ClusterReport {
    let mut status = node_status(shared);
    status.nodes.retain(|node| node.id == status.node);

    let report = NodeReport { status: Some(status), ..NodeReport::default() };
    ClusterReport::from_reports(vec![report], unix_micros(SystemTime::now()))
}

/// The nodes, topics and partitions, without the diagnostics.
pub(super) async fn cluster_status(call: &Call) -> Result<ClusterStatus, Problem> {
    let log = call.log()?;
    let reports = collect(&call.state().shared, log, ReportCall { elections_since: None }).await;
    let statuses = Vec::from_iter(reports.into_iter().filter_map(|report| report.status));
    Ok(ClusterStatus::from_answers(&statuses))
}

/// The reports of the nodes that answer. They are ordered by id, so that all nodes give the same result.
pub(super) async fn collect(shared: &Shared, log: &Log, request: ReportCall) -> Vec<NodeReport> {
    let others = Vec::from_iter(log.nodes().into_iter().map(|node| node.id).filter(|node| *node != log.node()));
    let asked = Vec::from_iter(others.into_iter().map(|node| ask(log, node, request)));
    let (own, answers) = join(Box::pin(own_report(shared, request)), join_all(asked)).await;

    let mut reports = Vec::from_iter(answers.into_iter().flatten().chain([own]));
    reports.sort_by_key(|report| report.status.as_ref().map(|status| status.node));
    reports
}

/// `None`: the node does not answer.
async fn ask(log: &Log, node: NodeId, request: ReportCall) -> Option<NodeReport> {
    let call = ServiceCall { what: Some(What::Report(request)), ..ServiceCall::default() };
    let answer = log.call(node, call.encode_to_vec().into(), TIMEOUT).await;
    let answer = answer.inspect_err(|error| tracing::debug!(node, %error, "a node has sent no report")).ok()?;
    NodeReport::decode(answer).ok()
}

/// Lets this node answer when another one asks for its report. The report is made on the runtime of the ports, so that it does not delay
/// the threads of the log.
pub(crate) fn serve_reports(shared: &Shared) {
    let weak = shared.downgrade();
    let runtime = Handle::current();
    shared.registry().set_reporter(Box::new(move |request| {
        let task = weak.upgrade().map(|shared| runtime.spawn(async move { own_report(&shared, request).await }));
        Box::pin(async move { task?.await.ok() })
    }));
}

async fn own_report(shared: &Shared, request: ReportCall) -> NodeReport {
    let mut report = NodeReport { status: Some(node_status(shared)), ..NodeReport::default() };
    if let (Some(log), Some(since)) = (shared.opened(), request.elections_since) {
        let services = shared.services();
        let uptime = shared.life().uptime();
        report.diagnostics = Some(shared.monitor().observations.diagnose(log, &services, uptime, since).await);
        report.erased_key_offsets = log.erased_key_offsets();
    }
    report
}
