//! `GET /_corduroy/cluster` and `/_corduroy/diagnostics`: the state of the cluster, collected from all nodes.
use crate::{
    api::http::{Call, Json, Problem, ProblemKind, Query, Routes, get, time},
    monitoring::status::{ClusterReport, Diagnostics, Status},
    security::access::Right,
};
use axum::{
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use corduroy_client::{Admin, Error};
use corduroy_tls::Addresses;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

/// Timeout for a node to answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// Connections to the admin ports of all nodes. Requests share them.
#[derive(Clone, Debug, Default)]
pub(super) struct AdminConnection(Arc<Mutex<Option<AdminClient>>>);

#[derive(Debug)]
struct AdminClient {
    admin: Arc<Admin>,
    addresses: Vec<String>,
    /// Hash of the token that the connections use. `None`: nobody signs in.
    token: Option<[u8; 32]>,
}

impl AdminConnection {
    /// The client of the admin ports. It signs in with the cluster key, and is replaced when the key or the nodes change.
    pub(super) fn admin(&self, call: &Call) -> Result<Arc<Admin>, Problem> {
        let cluster_key = call.state().shared.guard().cluster_key();
        let token = cluster_key.as_ref().map(|key| key.root_token().hash());
        // A node that has never run has no known address. A node that is being replaced has the address of its successor.
        let addresses = call.log()?.nodes().into_iter().map(|node| node.admin);
        let addresses: BTreeSet<String> = addresses.filter(|address| !address.is_empty()).collect();
        let addresses: Vec<String> = addresses.into_iter().collect();

        let mut client = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = |client: &&AdminClient| client.token == token && client.addresses == addresses;
        if let Some(current) = client.as_ref().filter(is_current) {
            return Ok(current.admin.clone());
        }

        let admin = match &cluster_key {
            Some(key) => {
                let addresses = Addresses { admin: addresses.clone(), ..Addresses::default() };
                Admin::with_credentials(key.credentials(addresses), TIMEOUT)
            }
            None => Admin::new(addresses.clone(), TIMEOUT),
        };
        let admin = Arc::new(admin.map_err(unreachable)?);
        *client = Some(AdminClient { admin: admin.clone(), addresses, token });
        Ok(admin)
    }
}

pub(super) fn routes(connection: AdminConnection) -> Routes {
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
        .with_state(connection)
}

#[derive(Deserialize, JsonSchema)]
struct DiagnosticsQuery {
    /// Only elections at or after this time. Default: those of the last hour.
    since: Option<String>,
}

async fn diagnostics(
    call: Call,
    State(connection): State<AdminConnection>,
    Query(query): Query<DiagnosticsQuery>,
) -> Result<Json<Diagnostics>, Problem> {
    let since = query.since.map(|text| time::parse("since", &text)).transpose()?;
    let admin = connection.admin(&call)?;

    let report = match since {
        Some(since) => ClusterReport::collect_since(&admin, UNIX_EPOCH + Duration::from_micros(since), false).await,
        None => ClusterReport::collect(&admin).await,
    };
    Ok(Json(report.map_err(unreachable)?.diagnostics))
}

async fn status(call: Call, State(connection): State<AdminConnection>) -> Result<Response, Problem> {
    let admin = connection.admin(&call)?;
    let report = ClusterReport::collect(&admin).await.map_err(unreachable)?;
    Ok(Json(report.status()).into_response())
}

pub(super) fn unreachable(error: Error) -> Problem {
    Problem::new(ProblemKind::NO_QUORUM, error.to_string()).with("partition", "_cluster/0")
}
