//! `corduroy up` with services on separate nodes.
use crate::harness::{HttpClient, SHOP, Up, wait_until};
use serde_json::json;
use std::net::TcpListener;

/// Nodes of the layout.
const NODES: u16 = 9;

/// The part of A54 about one command: nine nodes with one service each complete a checkout, and Ctrl-C stops them.
#[tokio::test(flavor = "multi_thread")]
async fn up_starts_the_requested_layout() {
    let mut up = Up::of(SHOP, &["--layout", "order=1,2,3;payment=4,5,6;stock=7,8,9"]);
    assert_eq!(up.ready["nodes"].as_array().map(Vec::len), Some(NODES.into()), "{}", up.ready);

    let nodes: Vec<HttpClient> = (1..=NODES).map(|node| HttpClient::at(up.base + node)).collect();
    let ask = async |node: usize, method: &str, path: &str| {
        let answer = nodes[node - 1].retry(0, method, path, path, None).await;
        assert_eq!(answer.status, 200, "{method} {path}: {answer:?}");
        answer.body
    };
    let user = ask(1, "POST", "/payment/create_user").await["user_id"].as_str().unwrap().to_owned();
    let item = ask(4, "POST", "/stock/item/create/5").await["item_id"].as_str().unwrap().to_owned();
    let order = ask(7, "POST", &format!("/orders/create/{user}")).await["order_id"].as_str().unwrap().to_owned();
    ask(7, "POST", &format!("/payment/add_funds/{user}/15")).await;
    ask(1, "POST", &format!("/stock/add/{item}/50")).await;
    ask(4, "POST", &format!("/orders/addItem/{order}/{item}/3")).await;
    assert_eq!(ask(9, "POST", &format!("/orders/checkout/{order}")).await["paid"], true);
    assert_eq!(ask(2, "GET", &format!("/payment/find_user/{user}")).await["credit"], 0);
    assert_eq!(ask(5, "GET", &format!("/stock/find/{item}")).await, json!({ "stock": 47, "price": 5 }));

    wait_until("`consumers` to show that all events are read", || {
        let output = up.command(&["consumers"]).output().unwrap();
        let shown = String::from_utf8_lossy(&output.stdout).into_owned();
        let reads = |service: &str, topic: &str| {
            let mut rows = shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
            rows.any(|row| matches!(row[..], [a, "service", b, "0", ..] if a == service && b == topic))
        };
        let peers = [("order", "payment"), ("order", "stock"), ("payment", "order"), ("stock", "order")];
        if peers.iter().all(|(service, topic)| reads(service, topic)) { Ok(()) } else { Err(shown) }
    });

    assert_eq!(up.stop().code(), Some(0), "{}", up.errors());
    for node in 1..=NODES {
        assert!(TcpListener::bind(("127.0.0.1", up.base + node)).is_ok(), "node {node} still serves");
    }
}
