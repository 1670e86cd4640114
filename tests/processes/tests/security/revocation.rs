//! A node that is cut off or restarts may have missed that a token was revoked.
use crate::harness::{AssertNode as _, Cluster, TEST_TIMEOUT, TOPIC};
use corduroy_client::{Admin, Client, Consistency, Error, NewRecord, ReadOptions};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};

#[tokio::test(flavor = "multi_thread")]
async fn node_accepts_tokens_only_while_a_majority_confirms_them() {
    let mut cluster = Cluster::configured();
    cluster.secure();
    cluster.start_all();
    let address = format!("127.0.0.1:{}", cluster.nodes[0].ports.admin);
    let created = cluster.admin().create_access("ada", &["admin".to_owned()], None).await;
    let ada = created.expect("the nodes are ready");
    let status = async || {
        let client = Admin::with_credentials(ada.clone(), TEST_TIMEOUT).expect("valid credentials");
        client.node_status(&address).await
    };
    cluster.wait_until("node 1 to know ada", async || status().await.map_err(|error| error.to_string())).await;

    late_body_is_refused(&cluster).await;

    // With one replica, a partition works without the other nodes.
    cluster.admin().create_topic(TOPIC, 3, Some(1)).await.unwrap();
    let partition = cluster.leaders(3).await.iter().position(|leader| *leader == 1).unwrap() as u32;
    let grpc = cluster.grpc().remove(0);
    let connect = async || {
        let builder = Client::builder().endpoints([&grpc]).credentials(ada.clone()).timeout(Duration::from_secs(2));
        let client = builder.connect().await?;
        client.append(TOPIC, Some(partition), vec![NewRecord::new("before")]).await?;
        let mut subscription = client.subscribe(TOPIC, partition, 0).at_node(&grpc);
        subscription.next().await.map(|_| (client, subscription))
    };
    let (client, mut subscription) =
        cluster.wait_until("open streams", async || connect().await.map_err(|error| error.to_string())).await;
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    let ended = loop {
        if let Err(error) = timeout(TEST_TIMEOUT, subscription.next()).await.expect("the subscription ends") {
            break error;
        }
    };
    let stale = ReadOptions { consistency: Consistency::Stale, node: Some(grpc.clone()), ..ReadOptions::default() };
    let (appended, read, shown) = tokio::join!(
        client.append(TOPIC, Some(partition), vec![NewRecord::new("after")]),
        client.read(TOPIC, partition, 0, &stale),
        status()
    );
    for refused in [ended, appended.unwrap_err(), read.unwrap_err(), shown.unwrap_err()] {
        assert!(!matches!(refused, Error::NotSignedIn(_) | Error::NotAllowed(_)), "clients would give up: {refused}");
    }

    cluster.node(1).kill();
    cluster.node(1).start();
    let root = cluster.admin();
    let is_open = async || {
        let checks = root.node_status(&address).await.map_err(|error| error.to_string())?.checks;
        let is_open = checks.iter().any(|check| check.name == "recovery" && check.ok);
        if is_open { Ok(()) } else { Err(format!("{checks:?}")) }
    };
    cluster.wait_until("node 1 to open its log", is_open).await;
    let refused = status().await.expect_err("the others may know that the token was revoked");
    assert!(!matches!(refused, Error::NotSignedIn(_)), "clients would give up: {refused}");
    cluster.start_all();
    cluster.wait_until("node 1 to accept ada", async || status().await.map_err(|error| error.to_string())).await;
}

/// The headers arrive before a revocation, and the body after it.
async fn late_body_is_refused(cluster: &Cluster) {
    let eve = cluster.admin().create_access("eve", &["admin".to_owned()], None).await.unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0].ports.http)).await.unwrap();
    let head = format!(
        "POST /_corduroy/dead-letters/redrive HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n",
        eve.token.as_str()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 100");
    cluster.admin().revoke_access("eve").await.unwrap();
    sleep(Duration::from_millis(600)).await;
    stream.write_all(b"{}").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains("HTTP/1.1 503") && answer.contains("rights of the sender"), "{answer}");
}
