//! Three processes of this binary. Nodes are killed with `kill -9` while orders are delivered; each order earns its
//! points once.
use corduroy::{
    cli::{Failure, HttpClient, HttpRequest, HttpResponse},
    cluster::{Cluster, DataArgs, isolated_command},
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request to one node after the other, with the same idempotency key, until one answers.
async fn ask(http: &HttpClient, method: &str, path: &str, body: Option<&Value>, key: &str) -> HttpResponse {
    let body = body.map(|body| body.to_string().into());
    let request = HttpRequest { method, path, key: Some(key), body, ..HttpRequest::default() };
    http.send(0, &request, TIMEOUT).await.expect("two of three nodes run")
}

#[tokio::test(flavor = "multi_thread")]
async fn each_order_earns_points_once_when_nodes_are_killed() -> Result<(), Failure> {
    let mut cluster = Cluster::prepare(&DataArgs { data: std::env::temp_dir(), keep: false, secure: false }, 3, &[])?;
    cluster.use_program(env!("CARGO_BIN_EXE_loyalty"));
    cluster.start_all().await?;
    let http = HttpClient::new(cluster.http());
    let mut delivered = 0;
    for node in cluster.ids() {
        for number in 0..20 {
            let key = format!("order-{node}-{number}");
            let order = json!({ "netTotal": "100.00", "customerId": "ada" });
            let placed = ask(&http, "POST", "/orders/value", Some(&order), &key).await;
            assert_eq!(placed.status, 201, "{placed:?}");
            let id = placed.body["orderId"].as_str().expect("an id");
            if number == 10 {
                // Each round kills another node, so one of them kills the leader.
                cluster.kill(node).await?;
            }
            let path = format!("/orders/deliver/{id}");
            let answer = ask(&http, "POST", &path, None, &format!("{key}-delivered")).await;
            assert_eq!(answer.status, 200, "{answer:?}");
            delivered += 1;
        }
        cluster.start(node)?;
        cluster.until_ready().await?;
    }
    // 119.00 gross each.
    let began = Instant::now();
    let expected = json!({ "balance": 119 * delivered, "orders": delivered });
    loop {
        let found = ask(&http, "GET", "/loyalty/ada", None, "").await.body;
        if found == expected {
            break;
        }
        assert!(found["orders"].as_u64() <= Some(delivered), "an order was counted twice: {found}");
        assert!(began.elapsed() < TIMEOUT, "{found}, expected {expected}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The same request with the same key, three times: the points are spent once.
    for _ in 0..3 {
        let left = ask(&http, "POST", "/loyalty/ada/spend/19", None, "a-gift").await;
        assert_eq!((left.status, &left.body["balance"]), (200, &json!(119 * delivered - 19)));
    }
    let refused = ask(&http, "POST", "/loyalty/ada/spend/1000000", None, "too-much").await;
    assert_eq!((refused.status, &refused.body["type"]), (402, &json!("/_corduroy/problems/too-few-points")));

    let left = 119 * delivered - 19;
    let arguments = ["points", "ada", "--format", "json", "--http", &cluster.http()[0]];
    let printed = isolated_command(env!("CARGO_BIN_EXE_loyalty")).args(arguments).output().expect("it runs");
    assert_eq!(serde_json::from_slice::<Value>(&printed.stdout).expect("JSON")["balance"], left);
    let page = ask(&http, "GET", "/_corduroy/console/points", None, "").await.body.to_string();
    assert!(page.contains(&format!("1 customers have {left} points")), "{page}");
    cluster.stop().await;
    Ok(())
}
