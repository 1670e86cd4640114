//! Webhooks, which send events, and the inbox, which receives order events of partners: three real nodes and a real
//! receiver.
pub mod inbox;
pub mod receiver;
mod tls;
mod unreliable_receivers;

use crate::harness::{AssertNode as _, Cluster, HttpClient, SHOP, http_get, isolated_command, wait_until};
use receiver::Receiver;
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

/// Time in which events must arrive.
const TIMEOUT: Duration = Duration::from_secs(120);

const MAIN: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const NEXT: &str = "whsec_bmV4dG5leHRuZXh0bmV4dG5leHRuZXh0bmV4dG5leHQ=";
pub const PARTNER: &str = "whsec_cGFydG5lcnBhcnRuZXJwYXJ0bmVycGFydG5lcg==";

/// Configuration that makes the six calls of a webhook within 0.6 s instead of 65 hours, and redrives dead letters
/// once.
fn configuration(ca_file: &std::path::Path) -> String {
    format!(
        "[webhook]\nca_file = {ca_file:?}\nretry = \"60ms, 90ms, 120ms, 150ms, 180ms\"\ntimeout = \"2s\"\n\
         secrets = \"main={MAIN}, next={NEXT}, partner={PARTNER}\"\n\
         [inbox]\nsecrets = [\"partner={PARTNER}\"]\n[dead_letters]\nauto_redrive = [\"250ms\"]\n"
    )
}

/// Creates a webhook for delivered orders, and returns its id. `more` adds or replaces fields of the request.
async fn subscribe(callers: &HttpClient, url: &str, more: Value) -> String {
    let mut wanted = json!({
        "url": url, "topics": ["order"], "secrets": ["main"], "filter": { "types": ["OrderDelivered"] },
    });
    wanted.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let made = callers.ask(1, "POST", "/_corduroy/webhooks", &[], Some(&wanted)).await.unwrap();
    let id = made.body["id"].as_str().unwrap_or_else(|| panic!("{made:?}")).to_owned();
    assert_eq!((made.status, made.header("location")), (201, Some(&*format!("/_corduroy/webhooks/{id}"))));
    id
}

async fn change(callers: &HttpClient, id: &str, change: Value) -> Value {
    let changed = callers.ask(2, "PATCH", &format!("/_corduroy/webhooks/{id}"), &[], Some(&change)).await.unwrap();
    assert_eq!(changed.status, 200, "{changed:?}");
    changed.body
}

/// Places an order of 150.00, delivers it, and returns its id.
async fn deliver(callers: &HttpClient) -> String {
    callers.deliver_order(0, &json!({ "customerId": "ada" })).await
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_deliver_events_and_inbox_receives_partner_orders() {
    let trusted = tls::Identity::new();
    let untrusted = tls::Identity::new();
    let authorities = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&authorities, &trusted.pem).unwrap();
    let mut cluster = Cluster::shop(&configuration(authorities.path()));
    let callers = HttpClient::of(&cluster);
    let known = [("main", MAIN)];
    let receiver = Receiver::start(&known).await;
    inbox::partner_events_earn_vouchers_or_become_dead_letters(&callers).await;
    failing_receiver_delays_no_other_consumer(&callers, &receiver).await;
    undelivered_event_becomes_dead_letter_and_is_redriven(&callers, &receiver, cluster.nodes[0].ports.http).await;
    webhooks_are_paused_changed_tested_and_deleted(&callers, &receiver).await;
    inbox_accepts_webhooks_in_order_update_format(&cluster, &callers).await;
    command_line_creates_and_deletes_webhooks(&cluster, &receiver).await;
    invalid_webhooks_are_refused(&callers).await;
    let trusted = trusted.start_receiver(&known).await;
    let untrusted = untrusted.start_receiver(&known).await;
    unreliable_receivers::tls_receiver_needs_a_trusted_certificate(&callers, &trusted, &untrusted).await;
    unreliable_receivers::missing_response_fails_and_endless_body_does_not(&callers).await;
    unreliable_receivers::nodes_of_the_cluster_are_not_called(&callers, cluster.nodes[1].ports.http).await;
    calling_node_reports_metrics(&cluster, &callers).await;
    no_event_is_lost_when_the_calling_node_dies(&mut cluster, &callers, &receiver).await;
    for node in &cluster.nodes {
        // Each node was started once, so this is all of its output.
        let log = node.log_of_run();
        assert!(log.contains("the node is up"), "{log}");
        let leak = log.lines().find(|line| line.contains("whsec_"));
        assert_eq!(leak, None, "a secret is in the log of node {}", node.id);
    }
}

/// A9: vouchers, accounts, activities and a webhook each handle every event once, while another webhook fails.
async fn failing_receiver_delays_no_other_consumer(callers: &HttpClient, receiver: &Receiver) {
    receiver.respond("/dead", 500);
    subscribe(callers, &receiver.url("/dead"), json!({ "filter": {} })).await;
    let id = subscribe(callers, &receiver.url("/well"), json!({})).await;
    let mut orders = BTreeSet::new();
    for _ in 0..10 {
        orders.insert(deliver(callers).await);
    }
    let got = receiver.wait_for("/well", 10).await;
    let delivered: BTreeSet<String> = got.iter().map(|got| got.body["subject"].as_str().unwrap().to_owned()).collect();
    assert_eq!((delivered, got.len()), (orders.clone(), 10), "each event once");
    for message in &got {
        assert_eq!(message.issuer.as_deref(), Ok("main"));
        // CloudEvents SDKs recognize an event by its content type.
        assert_eq!(message.content_type, "application/cloudevents+json");
        let event = &message.body;
        assert_eq!((&event["specversion"], &event["type"]), (&json!("1.0"), &json!("OrderDelivered")));
        let source = event["source"].as_str().unwrap();
        assert!(source.starts_with("/corduroy/") && source.ends_with("/order"), "{event}");
        assert_eq!(message.id, format!("order-{}", event["id"].as_str().unwrap()));
        assert!(message.id.contains('@'), "the events of a recreated topic have other ids: {}", message.id);
        assert_eq!(event["data"]["order"], event["subject"]);
    }
    for order in &orders {
        let of_order = |found: &Value| found.as_array().is_some_and(|found| found.len() == 1);
        callers.wait_for(0, &format!("/vouchers?order={order}"), of_order).await;
    }
    callers
        .wait_for(0, "/accounts/ada", |account| account["vouchers"].as_array().is_some_and(|all| all.len() == 10))
        .await;
    let days: BTreeSet<&str> = got.iter().map(|got| &got.body["time"].as_str().unwrap()[..10]).collect();
    let counted = async || {
        let mut completed = 0;
        for day in &days {
            let counters = callers.get(0, &format!("/activities/{day}")).await.body;
            let of_type =
                counters.as_array().unwrap().iter().filter(|row| row["activityTypeCode"] == "ORDER_COMPLETED");
            completed += of_type.map(|row| row["quantity"].as_u64().unwrap()).sum::<u64>();
        }
        completed
    };
    let deadline = Instant::now() + TIMEOUT;
    while counted().await != 10 {
        assert!(Instant::now() < deadline, "{} completed orders are counted", counted().await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let shown = callers.wait_for(0, &format!("/_corduroy/webhooks/{id}"), |shown| shown["delivered"] == 10).await;
    assert_eq!((&shown["pending"], &shown["state"]), (&json!([]), &json!("active")));
}

/// A11 and A12, with shorter delays.
async fn undelivered_event_becomes_dead_letter_and_is_redriven(callers: &HttpClient, receiver: &Receiver, port: u16) {
    receiver.respond("/late", 500);
    let id = subscribe(callers, &receiver.url("/late"), json!({})).await;
    let order = deliver(callers).await;
    // Six calls, and a seventh when the dead letter is redriven automatically.
    let got = receiver.wait_for("/late", 7).await;
    let ids: BTreeSet<&str> = got.iter().map(|got| got.id.as_str()).collect();
    assert_eq!(ids.len(), 1, "all are of one event: {ids:?}");
    let pauses: Vec<Duration> = got.windows(2).map(|pair| pair[1].at - pair[0].at).collect();
    for (pause, due) in pauses.iter().zip([60, 90, 120, 150, 180, 250]) {
        assert!(*pause >= Duration::from_millis(due * 9 / 10), "{pauses:?}");
    }
    let is_left = |letters: &Value| {
        letters
            .as_array()
            .unwrap()
            .iter()
            .any(|letter| letter["redriven"] == 1 && letter["tries"] == 7 && is_of(letter, &id, &got[0].id))
    };
    let letters = callers.wait_for(0, "/_corduroy/dead-letters?service=webhook&reason=undeliverable", is_left).await;
    let letter = letters.as_array().unwrap().iter().find(|letter| is_of(letter, &id, &got[0].id)).unwrap();
    assert_eq!((&letter["againAt"], &letter["source"]["topic"]), (&Value::Null, &json!("order")), "{letter}");

    receiver.respond("/late", 200);
    let redrive = format!("/_corduroy/dead-letters/{}/redrive", letter["id"].as_str().unwrap());
    let first = callers.post(0, &redrive).await;
    assert_eq!((first.status, first.body), (202, json!({ "redriven": 0, "queued": 1, "failed": 0 })));
    let is_reading = |timer: &Value| timer["command"] == "read" && timer["inProgress"] == true;
    callers.wait_for(0, "/_corduroy/timers", |timers| timers.as_array().unwrap().iter().any(is_reading)).await;
    let (_, page) = crate::harness::http_get(port, "/_corduroy/console/timers").unwrap();
    assert!(page.contains(r#"<td>now</td><td class="wide">webhook"#) && page.contains("<code>read</code>"), "{page}");
    let second = callers.post(1, &redrive).await;
    assert_eq!((second.status, second.problem()), (409, "dead-letter-settled"));
    let got = receiver.wait_for("/late", 8).await;
    assert_eq!((&got[7].id, got[7].body["subject"].as_str()), (&got[0].id, Some(order.as_str())));

    // The receiver recovers before the automatic redrive, so no operator is needed.
    receiver.respond_then("/late", 500, 6, 200);
    deliver(callers).await;
    let got = receiver.wait_for("/late", 15).await;
    assert!(got[8..].iter().all(|other| other.id == got[8].id), "{got:?}");
    let shown = callers.wait_for(0, &format!("/_corduroy/webhooks/{id}"), |shown| shown["delivered"] == 2).await;
    assert_eq!(shown["pending"], json!([]));
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert_eq!(receiver.calls("/late").len(), 15, "there are no more calls");

    // The story of the first order has its eight calls, and none of the second order.
    for key in [order.clone(), format!("order%2F{order}")] {
        let story = callers.get(1, &format!("/_corduroy/why/{key}")).await.body;
        let calls = story["steps"].as_array().unwrap().iter().filter(|step| step["key"] == *id);
        let results = Vec::from_iter(calls.map(|step| step["events"][1]["event"].as_str().unwrap()));
        assert_eq!(results, [&["CallFailed"; 5][..], &["CallGivenUp"; 2], &["CallDelivered"]].concat(), "{story}");
    }
}

/// Whether a dead letter is about this event and this webhook. Another webhook may have one for the same event.
fn is_of(letter: &Value, subscription: &str, event: &str) -> bool {
    letter["key"] == format!("~{subscription}/{event}")
}

async fn webhooks_are_paused_changed_tested_and_deleted(callers: &HttpClient, receiver: &Receiver) {
    receiver.respond("/gone", 410);
    let id = subscribe(callers, &receiver.url("/gone"), json!({ "ordered": true, "maxAge": "1h" })).await;
    let path = format!("/_corduroy/webhooks/{id}");
    deliver(callers).await;
    let paused = callers.wait_for(0, &path, |shown| shown["state"] == "paused").await;
    assert_eq!((&paused["results"][0]["result"], &paused["maxAge"]), (&json!("410"), &json!("1h")), "{paused}");
    let warning = format!("webhook {id} is paused: the receiver answered 410 Gone");
    callers.wait_for(0, "/_corduroy/diagnostics", |found| found.to_string().contains(&warning)).await;
    deliver(callers).await;
    receiver.respond("/gone", 200);
    // Two secrets sign each message, so that a secret can be replaced: a receiver accepts either.
    let active = change(callers, &id, json!({ "state": "active", "secrets": ["next", "main"] })).await;
    assert_eq!((&active["reason"], &active["secrets"]), (&Value::Null, &json!(["next", "main"])));
    let got = receiver.wait_for("/gone", 3).await;
    assert!(got.iter().all(|got| got.issuer.as_deref() == Ok("main")), "{got:?}");
    let ids: BTreeSet<&str> = got[1..].iter().map(|got| got.id.as_str()).collect();
    assert!(ids.len() == 2 && ids.contains(got[0].id.as_str()), "nothing is lost: {got:?}");

    let tested = callers.post(0, &format!("{path}/test")).await;
    assert_eq!((tested.status, tested.header("location")), (202, Some(path.as_str())));
    assert_eq!(receiver.wait_for("/gone", 4).await[3].body["type"], "TestRequested");

    // Redirects are not followed: they could lead to a host that is not allowed.
    receiver.respond("/moved", 302);
    change(callers, &id, json!({ "url": receiver.url("/moved") })).await;
    deliver(callers).await;
    receiver.wait_for("/moved", 2).await;
    assert!(receiver.calls("/elsewhere").is_empty());

    let ids = |listed: &Value| listed.as_array().unwrap().iter().map(|row| row["id"].clone()).collect::<Vec<_>>();
    assert!(ids(&callers.get(1, "/_corduroy/webhooks").await.body).contains(&json!(id)));
    assert_eq!(callers.ask(0, "DELETE", &path, &[], None).await.unwrap().status, 204);
    assert_eq!(callers.get(2, &path).await.problem(), "unknown-subscription");
    assert!(!ids(&callers.get(1, "/_corduroy/webhooks").await.body).contains(&json!(id)));
}

/// Here the inbox is that of the same cluster. Another cluster's would do the same. Webhooks call it through a relay,
/// because they cannot call the ports of their own cluster.
async fn inbox_accepts_webhooks_in_order_update_format(cluster: &Cluster, callers: &HttpClient) {
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = cluster.nodes[0].ports.http;
    let inbox = format!("http://{}/inbox/order-events", relay.local_addr().unwrap());
    drop(tokio::spawn(async move {
        loop {
            let (mut caller, _) = relay.accept().await.unwrap();
            // Fails while the node is down.
            if let Ok(mut inbox) = TcpStream::connect(("127.0.0.1", node)).await {
                drop(tokio::spawn(async move { copy_bidirectional(&mut caller, &mut inbox).await }));
            }
        }
    }));
    let wanted = json!({ "filter": {}, "format": "order-update", "secrets": ["partner"] });
    let id = subscribe(callers, &inbox, wanted).await;
    let order = deliver(callers).await;
    let shown = callers.wait_for(0, &format!("/_corduroy/webhooks/{id}"), |shown| shown["delivered"] == 2).await;
    assert!(shown["results"].as_array().unwrap().iter().all(|result| result["result"] == "202"), "{shown}");
    let vouchers = callers.wait_for(0, &format!("/vouchers?order={order}"), |found| *found != json!([])).await;
    assert_eq!(vouchers.as_array().unwrap().len(), 1, "an order has one voucher, although two sources report it");
}

async fn command_line_creates_and_deletes_webhooks(cluster: &Cluster, receiver: &Receiver) {
    let http = format!("127.0.0.1:{}", cluster.nodes[1].ports.http);
    let command = |arguments: &[&str]| {
        let done = isolated_command(SHOP)
            .args(["--format", "json", "webhook", "--http", &http])
            .args(arguments)
            .output()
            .unwrap();
        assert!(done.status.success(), "{arguments:?}: {done:?}");
        serde_json::from_slice::<Value>(&done.stdout).unwrap()
    };
    let url = receiver.url("/command");
    let created = command(&["create", &url, "--topic", "order,stock", "--event", "OrderDelivered", "--secret", "main"]);
    let id = created["id"].as_str().unwrap();
    assert_eq!(
        (&created["topics"], &created["filter"]["types"]),
        (&json!(["order", "stock"]), &json!(["OrderDelivered"]))
    );
    command(&["test", id]);
    assert_eq!(receiver.wait_for("/command", 1).await[0].issuer.as_deref(), Ok("main"));
    assert_eq!(command(&["pause", id])["state"], "paused");
    assert_eq!(command(&["resume", id])["state"], "active");
    assert_eq!(command(&["show", id])["url"], json!(url));
    assert!(command(&["list"]).as_array().unwrap().iter().any(|row| row["id"] == id));
    command(&["delete", id, "--yes"]);
}

async fn invalid_webhooks_are_refused(callers: &HttpClient) {
    let here = "http://127.0.0.1:9/";
    for (wanted, problem, path) in [
        (json!({ "url": "http://example.com/", "topics": ["order"] }), "rule-violated", json!("url")),
        (json!({ "url": "ftp://127.0.0.1/", "topics": ["order"] }), "rule-violated", json!("url")),
        (json!({ "url": here, "topics": [] }), "rule-violated", json!("topics")),
        (json!({ "url": here, "topics": ["webhook"] }), "rule-violated", json!("topics[0]")),
        (json!({ "url": here, "topics": ["order", "order"] }), "rule-violated", json!("topics[1]")),
        (json!({ "url": here, "topics": ["nothing"] }), "unknown-topic", Value::Null),
        (
            json!({ "url": here, "topics": ["order"], "filter": { "types": ["OrderLost"] } }),
            "rule-violated",
            json!("filter.types[0]"),
        ),
        (json!({ "url": here, "topics": ["order"], "secrets": ["none"] }), "rule-violated", json!("secrets[0]")),
        (json!({ "url": here, "topics": ["stock"], "format": "order-update" }), "rule-violated", json!("topics")),
        (json!({ "url": here, "topics": ["order"], "maxAge": "old" }), "malformed", json!("maxAge")),
        (
            json!({ "url": here, "topics": ["order"], "maxAge": "18446744073709551615s1000000000ns" }),
            "malformed",
            json!("maxAge"),
        ),
        (json!({ "topics": ["order"] }), "malformed", json!("")),
    ] {
        let refused = callers.ask(0, "POST", "/_corduroy/webhooks", &[], Some(&wanted)).await.unwrap();
        assert_eq!((refused.problem(), &refused.body["errors"][0]["path"]), (problem, &path), "{wanted}: {refused:?}");
    }
    for (method, path) in [("GET", ""), ("PATCH", ""), ("DELETE", ""), ("POST", "/test")] {
        let body = (method == "PATCH").then(|| json!({}));
        let refused =
            callers.ask(1, method, &format!("/_corduroy/webhooks/nobody{path}"), &[], body.as_ref()).await.unwrap();
        assert_eq!((refused.status, refused.problem()), (404, "unknown-subscription"), "{method} {path}");
    }
}

/// Only the node that makes the calls has metrics of webhooks.
async fn calling_node_reports_metrics(cluster: &Cluster, callers: &HttpClient) {
    let leader = cluster.leaders_of("webhook").await[0].expect("there is a leader");
    let (calls, others): (Vec<_>, Vec<_>) = cluster.nodes.iter().partition(|node| node.id == leader);
    // The id of a webhook, by the path of its URL.
    let listed = callers.get(0, "/_corduroy/webhooks").await.body;
    let of = |path: &str| {
        let is = |row: &&Value| row["url"].as_str().is_some_and(|url| url.ends_with(path));
        listed.as_array().unwrap().iter().find(is).expect(path)["id"].as_str().unwrap().to_owned()
    };
    let metric = |port: u16, name: &str, label: &str| {
        let (_, metrics) = http_get(port, "/metrics").unwrap();
        let is = |line: &&str| line.starts_with(&format!("corduroy_{name}{{")) && line.contains(label);
        metrics.lines().find(is).map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
    };
    let port = calls[0].ports.http;
    let well = of("/well");
    let dead = of("/dead");
    // The sender reports excluded records at its next call, or after ten seconds. An order without a voucher has no
    // events after its delivery.
    callers.deliver_order(0, &json!({ "customerId": "ada", "netTotal": "10.00" })).await;
    wait_until("all records to be read", || {
        match ["consumer_lag_records", "webhook_waiting_calls"].map(|name| metric(port, name, &well)) {
            [Some(0.0), Some(0.0)] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert!(metric(port, "webhook_waiting_calls", &dead).is_some());
    for (name, label) in [("calls_total", "delivered"), ("calls_total", "failed"), ("call_seconds_count", "")] {
        assert!(metric(port, &format!("webhook_{name}"), label) > Some(0.0), "{name} {label}");
    }
    for other in others {
        assert_eq!(metric(other.ports.http, "consumer_lag_records", &well), None);
    }
}

/// INV-35, with a real kill: a call whose result was not saved is repeated, with the same id.
async fn no_event_is_lost_when_the_calling_node_dies(cluster: &mut Cluster, callers: &HttpClient, receiver: &Receiver) {
    subscribe(callers, &receiver.url("/killed"), json!({})).await;
    let mut orders = BTreeSet::new();
    for order in 0..30 {
        orders.insert(deliver(callers).await);
        if order == 10 {
            let leader = cluster.leaders_of("webhook").await[0].expect("there is a leader");
            cluster.node(leader).kill();
        }
    }
    let delivered = || {
        let got = receiver.calls("/killed");
        got.into_iter().map(|got| (got.body["subject"].as_str().unwrap().to_owned(), got.id)).collect::<BTreeSet<_>>()
    };
    let deadline = Instant::now() + TIMEOUT;
    while delivered().len() < orders.len() {
        assert!(Instant::now() < deadline, "{} of {}", delivered().len(), orders.len());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let subjects: BTreeSet<String> = delivered().into_iter().map(|(order, _)| order).collect();
    assert_eq!((subjects, delivered().len()), (orders, 30), "each event has one id");
}
