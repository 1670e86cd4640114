//! The HTTP server of a node that waits until a running cluster admits it. `/livez` answers as always, and everything
//! else with 503.
use super::{Site, dispatch, health};
use crate::{
    config::NodeConfig,
    http::{HEADER_TIMEOUT, LIVENESS, origin, server, with_node_rules},
};
use axum::{Router, http::StatusCode, routing::get};
use corduroy_log::world::real::ClientListener;
use corduroy_tls::{NodeTls, Protocol};
use futures::future::{BoxFuture, pending};
use tokio::{net::TcpListener, sync::watch};

/// Answers until it is dropped. `reason`: why the node waits. It may name other nodes, so only a node without security
/// shows it.
pub(crate) fn serve_newcomer(
    listener: TcpListener,
    config: &NodeConfig,
    site: &Site,
    tls: Option<NodeTls>,
    reason: watch::Receiver<String>,
) -> BoxFuture<'static, ()> {
    let is_secure = config.cluster_key.is_some();
    let unready = move || {
        let reason = if is_secure { "see the log of this node".to_owned() } else { reason.borrow().clone() };
        async move { (StatusCode::SERVICE_UNAVAILABLE, format!("[-] joining the cluster: {reason}\nnot ready\n")) }
    };
    let routes = Router::new().route("/livez", get(health::live)).route(LIVENESS, get(health::liveness));
    let routes = with_node_rules(origin::names(config), None, routes.fallback(unready));
    let app = dispatch(config.log.node, site.aliases.clone(), routes, None);
    let listener = ClientListener::with_limits(
        listener,
        Protocol::Http1,
        tls.filter(|_| config.is_https()),
        config.connection_limits(),
    );
    Box::pin(server::serve(listener, app, HEADER_TIMEOUT, pending()))
}
