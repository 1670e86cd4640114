//! `GET /_corduroy/cluster`: nodes, leaders, and the lag of services behind their sources, collected from all nodes.
use crate::http::{
    answer::Answer,
    http_call::HttpCall,
    problem::Problem,
    routes::{Route, get},
};
use crate::{
    access::{Right, RouteAccess},
    status::ClusterReport,
};
use axum::http::StatusCode;
use corduroy_client::{Admin, Error};
use corduroy_tls::Addresses;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Timeout for a node to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Connections to the admin ports of all nodes. Requests share them.
#[derive(Clone, Debug, Default)]
struct AdminConnection(Arc<Mutex<Option<AdminClient>>>);

#[derive(Debug)]
struct AdminClient {
    admin: Arc<Admin>,
    addresses: Vec<String>,
    /// Hash of the token that the connections use. `None`: nobody signs in.
    token: Option<[u8; 32]>,
}

impl AdminConnection {
    /// The client of the admin ports. It signs in with the cluster key, and is replaced when that or the nodes change.
    fn admin(&self, request: &HttpCall) -> Result<Arc<Admin>, Problem> {
        let token = request.cluster_key.as_ref().map(|key| key.root_token().hash());
        // Those of nodes that have never run are unknown. A node that is being replaced has those of its successor.
        let addresses = request.call.log()?.nodes().into_iter().map(|node| node.admin);
        let addresses: BTreeSet<String> = addresses.filter(|address| !address.is_empty()).collect();
        let addresses: Vec<String> = addresses.into_iter().collect();
        let mut client = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = |client: &&AdminClient| client.token == token && client.addresses == addresses;
        if let Some(current) = client.as_ref().filter(is_current) {
            return Ok(current.admin.clone());
        }
        let admin = match &request.cluster_key {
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

const CLUSTER: &str = r#"{"nodes":[{"id":1,"http":"127.0.0.1:8000","grpc":"127.0.0.1:7000","pid":4711,"ready":true,
    "disk":{"space":"plenty","freeBytes":9000000000,"totalBytes":10000000000,"pinnedBytes":0,"pinnedBy":[]},
    "clock":{"aheadMillis":0,"wrong":false},
    "views":[{"view":"topics","state":"following","behind":0,"rebuilds":0}]},
    {"id":2,"http":"127.0.0.1:8001","grpc":"127.0.0.1:7001","pid":4712,"ready":false,"disk":null,
    "clock":{"aheadMillis":null,"wrong":false},"views":[]},
    {"id":3,"http":"127.0.0.1:8002","grpc":"127.0.0.1:7002","pid":null,"ready":false,"disk":null,"clock":null,"views":[]}],
    "partitions":[{"topic":"seats","partition":0,"leader":1,"term":1,"replicas":[1,2,3],"startOffset":0,"endOffset":17},
    {"topic":"seats","partition":1,"leader":null,"term":1,"replicas":[1,2,3],"startOffset":0,"endOffset":17}],
    "subscriptions":[{"service":"billing","partition":0,"topic":"seats","source":0,"offset":17,"lag":0},
    {"service":"billing","partition":0,"topic":"seats","source":1,"offset":17,"lag":null}]}"#;

pub(super) fn route() -> Route {
    let connection = AdminConnection::default();
    let status = move |request| status(request, connection.clone());
    get(
        "/_corduroy/cluster",
        "Get the nodes, the leaders and the lag of services",
        RouteAccess::Needs(&[Right::Metrics]),
        status,
    )
    .grpc("Admin/NodeStatus")
    .response(StatusCode::OK, "the state, gathered from all nodes", CLUSTER)
}

async fn status(request: Arc<HttpCall>, connection: AdminConnection) -> Result<Answer, Problem> {
    let admin = connection.admin(&request)?;
    Ok(Answer::json(&ClusterReport::collect(&admin).await.map_err(unreachable)?.status()))
}

fn unreachable(error: Error) -> Problem {
    Problem::new("no-quorum", error.to_string()).with("partition", "_cluster/0")
}
