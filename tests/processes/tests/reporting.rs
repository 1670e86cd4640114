//! Three processes, a card processor, SQLite and a real PostgreSQL server. Nodes are killed with `kill -9` in the middle of
//! a call and of a transaction.
use corduroy::{
    axum::{self, http::HeaderMap},
    cli::{Failure, HttpRequest},
    cluster::{Cluster, DataArgs},
    prelude::*,
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use tokio_postgres::{Client, NoTls};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect(what);
}

async fn connect(database: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(database, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn count(client: &Client, query: &str) -> Option<i64> {
    Some(client.query_one(query, &[]).await.ok()?.get(0))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a PostgreSQL server: see .ci/postgres"]
async fn each_sale_is_once_in_sqlite_and_postgres_when_nodes_are_killed() -> Result<(), Failure> {
    let database = std::env::var("CORDUROY_REPORTING_DATABASE").expect("an empty database");
    // The number of calls by idempotency key. The first one for a slow seat gets no answer.
    let calls = Arc::new(Mutex::new(BTreeMap::<String, u32>::new()));
    let seen = calls.clone();
    let processor = async move |headers: HeaderMap, body: String| {
        let key = headers["idempotency-key"].to_str().unwrap().to_owned();
        let number = *seen.lock().unwrap().entry(key).and_modify(|calls| *calls += 1).or_insert(1);
        if number == 1 && body.contains("slow") {
            std::future::pending::<()>().await;
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = format!("[cards]\nurl = \"http://{}/\"\n", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/", axum::routing::post(processor))).into_future());

    let mut cluster = Cluster::prepare(&DataArgs { data: std::env::temp_dir(), keep: false, secure: true }, 3, &[])?;
    cluster.use_program(env!("CARGO_BIN_EXE_test-reporting"));
    let file = cluster.node(1).config.clone();
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &settings).unwrap();
    cluster.start_all().await?;
    let http = cluster.http_client()?;
    let hold = async |seat: &str| {
        let path = format!("/seats/{seat}");
        let request = HttpRequest {
            method: "POST",
            path: &path,
            key: Some(seat),
            body: Some("\"ada\"".into()),
            ..HttpRequest::default()
        };
        assert_eq!(http.send(0, &request, TIMEOUT).await.unwrap().status, 200);
    };
    let [watcher, blocker] = [connect(&database).await, connect(&database).await];
    let mut sold = 0;
    for round in 0..3 {
        until("all rows", async || count(&watcher, "SELECT count(*) FROM sales").await == Some(sold)).await;
        blocker.batch_execute("BEGIN; LOCK sales").await.unwrap();
        hold(&format!("slow-{round}")).await;
        for number in 0..9 {
            hold(&format!("{round}-{number}")).await;
        }
        sold += 10;
        until("a call in progress", async || calls.lock().unwrap().len() as i64 == sold).await;
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        until("a transaction with the position and without its rows", async || {
            count(&watcher, waiting).await > Some(0)
        })
        .await;
        // Two of the three lead a service. All die, in another order in each round.
        for node in (0..3).map(|turn| 1 + (round + turn) % 3) {
            cluster.kill(node).await?;
        }
        blocker.batch_execute("COMMIT").await.unwrap();
        // Without one of them, so that the projection has to move in some round.
        for node in cluster.ids().into_iter().filter(|node| *node != 1 + round) {
            cluster.start(node)?;
        }
        until("all rows", async || count(&watcher, "SELECT count(DISTINCT seat) FROM sales").await == Some(sold)).await;
        cluster.start(1 + round)?;
        cluster.until_ready().await?;
    }
    let rows = watcher.query("SELECT seat FROM sales", &[]).await.unwrap();
    let mut seats: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    seats.sort();
    assert_eq!((seats.len(), calls.lock().unwrap().len()), (30, 30));
    assert!(calls.lock().unwrap().values().filter(|calls| **calls > 1).count() >= 3, "the slow calls were repeated");
    for node in 0..3 {
        let request = HttpRequest { method: "GET", path: "/customers/ada", ..HttpRequest::default() };
        until("the same rows in SQLite", async || {
            let mut found = http.send(node, &request, TIMEOUT).await.unwrap().body;
            found.as_array_mut().into_iter().for_each(|seats| seats.sort_by_key(ToString::to_string));
            found == json!(seats)
        })
        .await;
    }
    cluster.stop().await;
    Ok(())
}
