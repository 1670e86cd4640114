//! What a token may do to others, how it is renewed, and what the audit log says about it.
use crate::harness::{Cluster, HttpClient, HttpResponse, SHOP};
use corduroy_client::{Client, Credentials, Error, ReadOptions};
use corduroy_node::audit::{self, AuditRecord};
use corduroy_proto::v1::{EntryRange, ReadReplicaRequest, read_replica_request::Part};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

async fn grant(cluster: &Cluster, name: &str, rules: &str) -> Credentials {
    let rules: Vec<String> = rules.split(' ').map(str::to_owned).collect();
    cluster.admin().create_access(name, &rules, None).await.unwrap()
}

async fn ask(cluster: &Cluster, sender: &Credentials, request: &str, body: Option<Value>) -> HttpResponse {
    let (method, path) = request.split_once(' ').unwrap();
    let headers = [("authorization", &*format!("Bearer {}", sender.token.as_str())), ("idempotency-key", path)];
    HttpClient::of(cluster).ask(0, method, path, &headers, body.as_ref()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_keep_to_their_own_and_are_audited_truthfully() {
    let mut cluster = Cluster::of_program(SHOP, &[None], "[webhook]\ntargets = \"hooks.example\"\n");
    cluster.secure();
    cluster.start_all();
    cluster.admin().create_topic("clicks", 1, None).await.unwrap();
    reader_changes_only_its_own_cursors(&cluster).await;
    renewal_has_no_gap_and_keeps_idempotency_keys(&cluster).await;
    audit_log_has_outcomes_and_objects(&mut cluster).await;
}

async fn reader_changes_only_its_own_cursors(cluster: &Cluster) {
    for (name, rules, is_allowed) in [
        ("bill", "writer", false),
        ("billing", "read:clicks", true),
        ("deputy", "read:clicks cursor:bill*", true),
        ("blind", "write:clicks cursor:*", false),
        ("olga", "operator", true),
    ] {
        let client = Client::builder().credentials(grant(cluster, name, rules).await).connect().await.unwrap();
        for cursor in ["billing", "billing/mail"] {
            for result in [
                client.commit_cursor("clicks", 0, cursor, 0, 0).await.map(drop),
                client.acquire_cursor("clicks", 0, cursor).await.map(drop),
                client.delete_cursor("clicks", 0, cursor).await,
            ] {
                assert!(
                    matches!((&result, is_allowed), (Ok(()), true) | (Err(Error::NotAllowed(_)), false)),
                    "{name}, {cursor}: {result:?}"
                );
            }
        }
    }
    let client = &Client::builder().credentials(grant(cluster, "eve", "reader").await).connect().await.unwrap();
    let create = |number: u32| async move { client.commit_cursor("clicks", 0, &format!("eve/{number}"), 0, 0).await };
    assert!(stream::iter(0..1000).map(create).buffer_unordered(100).all(async |created| created.is_ok()).await);
    assert!(create(1000).await.unwrap_err().to_string().contains("cursors of one consumer"));
    create(0).await.expect("it exists");
}

async fn renewal_has_no_gap_and_keeps_idempotency_keys(cluster: &Cluster) {
    let admin = cluster.admin();
    let create_user = async |sender: &Credentials| ask(cluster, sender, "POST /payment/create_user", None).await;
    let first = grant(cluster, "till", "writer").await;
    let user = create_user(&first).await.success("create_user").unwrap();
    let second = admin.renew_access("till", Some(HOUR), HOUR).await.unwrap();
    for sender in [&first, &second] {
        assert_eq!(create_user(sender).await.body, user);
    }
    admin.renew_access("till", None, HOUR).await.expect_err("it would no longer expire");
    let third = admin.renew_access("till", Some(HOUR), Duration::ZERO).await.unwrap();
    for (sender, problem) in [(&first, "not-signed-in"), (&second, "not-signed-in"), (&third, "")] {
        assert_eq!(create_user(sender).await.problem(), problem);
    }
    admin.revoke_access("till").await.unwrap();
    assert_eq!(create_user(&grant(cluster, "till", "writer").await).await.problem(), "idempotency-mismatch");
    ask(cluster, &third, "POST /_corduroy/sign-in/codes", None).await;
}

async fn audit_log_has_outcomes_and_objects(cluster: &mut Cluster) {
    let admin = cluster.admin();
    admin.create_topic("clicks", 1, None).await.unwrap_err();
    admin.set_replication("_cluster", 1).await.unwrap_err();
    admin.revoke_access("nobody").await.unwrap();
    let part = Some(Part::Entries(EntryRange { from: 0, to: 1 }));
    admin.read_replica(ReadReplicaRequest { partition: 0, node: 1, part }).await.unwrap();
    let otto = grant(cluster, "otto", "operate write:webhook read:clicks").await;
    for topic in ["payment", "clicks"] {
        let webhook = json!({ "url": "https://hooks.example/a?secret", "topics": [topic] });
        ask(cluster, &otto, "POST /_corduroy/webhooks", Some(webhook)).await;
    }
    for request in [
        "GET /_corduroy/inspect/payment/7",
        "GET /notifications",
        "GET /_corduroy/streams/stock/0",
        "DELETE /_corduroy/webhooks/7",
    ] {
        ask(cluster, &otto, request, None).await;
    }
    // A node writes refusals once a minute, and when it stops.
    cluster.shut_down();
    cluster.start_all();
    cluster.join();
    let expected = [
        "cluster-key Succeeded create topic clicks",
        "cluster-key Failed create topic clicks: a topic named",
        "cluster-key Failed alter topic _cluster",
        "cluster-key Failed revoke access nobody",
        "cluster-key Succeeded back up topic _cluster",
        "cluster-key Succeeded renew access till",
        "cluster-key Succeeded join as node 2 at 127.0.0.1",
        "bill Refused corduroy.v1.Log/DeleteCursor: needs cursor:billing",
        "olga Succeeded take over cursor billing of clicks",
        " Refused POST /_corduroy/sign-in/codes",
        "otto Refused POST /_corduroy/webhooks payment to https://hooks.example/a: needs read:payment",
        "otto Succeeded POST /_corduroy/webhooks clicks to https://hooks.example/a ",
        "otto Refused GET /_corduroy/inspect/payment/7: needs read:payment",
        "otto Refused GET /notifications",
        "otto Refused GET /_corduroy/streams/stock/0: needs read:stock",
        "otto Failed DELETE /_corduroy/webhooks/7: ",
    ];
    let client = cluster.client().await;
    let with_the_join = async || {
        let page = client.read(audit::TOPIC, 0, 0, &ReadOptions::default()).await.map_err(|error| error.to_string())?;
        let line = |AuditRecord { principal, outcome, action, reason, .. }| {
            format!("\n{principal} {outcome:?} {action}: {reason}")
        };
        let lines: String =
            page.records.iter().map(|record| line(serde_json::from_slice(&record.value).unwrap())).collect();
        if lines.contains("join as") { Ok(lines) } else { Err(lines) }
    };
    let lines = cluster.wait_until("the record of the join", with_the_join).await;
    let missing: Vec<_> = expected.iter().filter(|line| !lines.contains(&format!("\n{line}"))).collect();
    assert!(missing.is_empty(), "{missing:#?} are not in {lines}");
    assert_eq!(lines.matches("Succeeded POST").count(), 1, "{lines}");
}
