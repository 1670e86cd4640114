//! A node with the services of the demo shop and the loyalty service. Start three of them for a cluster:
//!
//! ```text
//! loyalty CONFIG ID DATA      e.g. loyalty cluster.toml 1 data/node-1
//! ```
use corduroy_node::{
    Node, NodeServices,
    access::{Right, RouteAccess},
    axum::{Router, http::Method},
    config::{Flags, Sources},
    http::{Answer, HttpCall, Problem, Route, router},
    observe::{LogFormat, logs},
};
use loyalty::{Change, Loyalty, Points};
use serde_json::json;
use std::{error::Error, sync::Arc};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [file, id, data] =
        std::env::args().skip(1).collect::<Vec<_>>().try_into().map_err(|_| "usage: loyalty CONFIG ID DATA")?;
    let flags =
        Flags { node_id: Some(id.parse()?), data: Some(data.into()), insecure_dev: Some(true), ..Flags::default() };
    let sources = Sources { file: Some(file.into()), flags, ..Sources::default() }.with_process_environment();
    let (config, shop) = corduroy_shop::config::load(&sources)?;
    logs::init(LogFormat::Auto, logs::DEFAULT_FILTER, config.log_file.as_ref())?;
    let builder = corduroy_shop::with_services(Node::builder(), &shop);
    Ok(builder.config(config).service::<Loyalty>().routes(routes).run().await?)
}

const READ: RouteAccess = RouteAccess::Needs(&[Right::Read("loyalty")]);
const WRITE: RouteAccess = RouteAccess::Needs(&[Right::Write("loyalty")]);

fn routes(services: NodeServices) -> Router {
    let table = vec![
        Route::new(Method::GET, "/loyalty/{customer}", "Show the points of a customer", READ, balance),
        Route::new(Method::POST, "/loyalty/{customer}/spend/{points}", "Spend points", WRITE, spend),
    ];
    router(&services, &Arc::default(), table)
}

async fn balance(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let customer = request.param("customer");
    let points = request.call.get::<Loyalty>(customer).await?;
    Ok(answer(customer, &points.unwrap_or_default()))
}

async fn spend(request: Arc<HttpCall>) -> Result<Answer, Problem> {
    let customer = request.param("customer");
    let points = request.param("points").parse().map_err(|_| Problem::malformed("points", "expected a number"))?;
    let left = request.call.command::<Loyalty>(customer, &Change { earn: false, points }).await?;
    Ok(answer(customer, &left))
}

fn answer(customer: &str, points: &Points) -> Answer {
    Answer::json(&json!({ "customer": customer, "balance": points.balance, "orders": points.orders }))
}
