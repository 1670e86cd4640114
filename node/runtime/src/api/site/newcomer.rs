//! The HTTP server of a node that waits until a running cluster admits it. `/livez` answers as always, and everything
//! else with 503.
use super::{Site, probes};
use crate::{
    api::http::{HEADER_TIMEOUT, LIVENESS, NODE, add_security_headers, origin, server},
    config::NodeConfig,
};
use axum::{
    Router,
    extract::Request,
    http::StatusCode,
    middleware::{self, Next},
    response::IntoResponse as _,
    routing::get,
};
use corduroy_log::world::real::ClientListener;
use corduroy_tls::{NodeTls, Protocol};
use futures::future::{BoxFuture, pending};
use tokio::{net::TcpListener, sync::watch};

/// Answers until the future is dropped. `reason`: why the node waits. The reason may name other nodes, so only a node without
/// security shows it.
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
    let mut app =
        Router::new().route("/livez", get(probes::live)).route(LIVENESS, get(probes::liveness)).fallback(unready);
    for alias in site.routes.aliases_of(LIVENESS) {
        app = app.route(alias, get(probes::liveness));
    }

    let host_names = origin::names(config);
    let node = config.log.node;
    let app = app.layer(middleware::from_fn(move |request: Request, next: Next| {
        let checked = origin::check_host(&host_names, &request);
        async move {
            let mut response = match checked {
                Ok(()) => next.run(request).await,
                Err(problem) => problem.into_response(),
            };
            response.headers_mut().insert(NODE, node.into());
            add_security_headers(response.headers_mut());
            response
        }
    }));

    let listener = ClientListener::with_limits(
        listener,
        Protocol::Http1,
        tls.filter(|_| config.is_https()),
        config.connection_limits(),
    );
    Box::pin(server::serve(listener, app, HEADER_TIMEOUT, pending()))
}
