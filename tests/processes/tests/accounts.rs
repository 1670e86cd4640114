//! Customer accounts on three real nodes: every node returns the same sequence of events.
use crate::harness::{Cluster, HttpClient, HttpResponse};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

/// Configuration with a long saga timeout, so that no checkout fails only because the machine is busy.
const LONG_TIMEOUT: &str = "[saga]\ntimeout = \"60s\"\n";
const CONNECTIONS: usize = 10;
const ORDERS: usize = 200;

/// Sends a request with a session token.
async fn ask_with_token(
    callers: &HttpClient,
    node: usize,
    method: &str,
    path: &str,
    token: &str,
    body: Option<&Value>,
) -> HttpResponse {
    callers.ask(node, method, path, &[("corduroy-session", token)], body).await.unwrap()
}

fn token(answer: &HttpResponse) -> &str {
    answer.header("corduroy-session").unwrap()
}

/// Reads a customer's events from one node, page by page, until there are at least `until`. Asserts that their sequence
/// numbers have no gaps.
async fn read_events(callers: &HttpClient, node: usize, customer: &str, until: usize) -> Vec<Value> {
    let mut seen = Vec::new();
    for _ in 0..3000 {
        let path = format!("/accounts/{customer}/events?after={}&limit=37", seen.len());
        let page = callers.get_when_available(node, &path, &[]).await;
        assert_eq!((page.status, page.header("corduroy-first")), (200, Some("1")), "{page:?}");
        let page = page.body.as_array().unwrap().clone();
        for event in page {
            seen.push(event);
            assert_eq!(seen.last().unwrap()["seq"], seen.len(), "node {node}: gap in the sequence numbers");
        }
        if seen.len() >= until {
            return seen;
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    panic!("node {node}: only {} of {until} events", seen.len());
}

/// A37: places and cancels 200 orders of one customer over 10 connections, while all nodes are asked for its events.
#[tokio::test(flavor = "multi_thread")]
async fn account_readers_on_all_nodes_see_the_same_gapless_events() {
    let mut cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);
    let customer = callers.user(1000).await;
    // The readers have no session token, and accounts lag behind payment.
    callers.wait_for(0, &format!("/accounts/{customer}"), |_| true).await;

    let connections: Vec<HttpClient> = (0..CONNECTIONS).map(|_| callers.reconnect()).collect();
    let order = |turn: usize| {
        let callers = &connections[turn % CONNECTIONS];
        let customer = &customer;
        async move {
            let body = json!({ "customerRef": customer, "orderItems": [{ "productId": "p", "quantity": 1 }] });
            let placed = callers.ask(turn, "POST", "/orders", &[], Some(&body)).await.unwrap();
            assert_eq!(placed.status, 201, "{placed:?}");
            let order = placed.body["orderRef"].as_str().unwrap();
            let cancelled = callers.post(turn + 1, &format!("/orders/cancel/{order}")).await;
            assert_eq!(cancelled.status, 200, "{cancelled:?}");
        }
    };
    let all = stream::iter((0..ORDERS).map(order)).buffer_unordered(CONNECTIONS).collect::<Vec<()>>();
    // Two events for creating the user and adding funds, and two for each order: placed and cancelled.
    let until = 2 + 2 * ORDERS;
    let readers = (0..3).map(|node| read_events(&callers, node, &customer, until));
    let (_, sequences) = tokio::join!(all, futures::future::join_all(readers));
    assert_eq!(sequences[0].len(), until);
    assert!(sequences.iter().all(|sequence| *sequence == sequences[0]), "the nodes return different events");
    let mut of_order: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for event in &sequences[0] {
        if let Some(order) = event["orderId"].as_str() {
            of_order.entry(order).or_default().push(event["event"].as_str().unwrap());
        }
    }
    assert_eq!(of_order.len(), ORDERS);
    assert!(of_order.values().all(|events| *events == ["OrderPlaced", "OrderCancelled"]), "{of_order:?}");

    // After all nodes were killed at once, the sequence is unchanged.
    cluster.kill_all();
    cluster.start_all();
    for node in 0..3 {
        assert_eq!(read_events(&callers, node, &customer, until).await, sequences[0], "node {node}");
    }
    let account = callers.get(1, &format!("/accounts/{customer}")).await;
    assert_eq!((account.body["seq"].as_u64(), account.body["balance"].as_i64()), (Some(until as u64), Some(1000)));
    let orders = account.body["orders"].as_array().unwrap();
    assert_eq!(orders.len(), ORDERS);
    assert!(orders.iter().all(|order| order["status"] == "cancelled" && order["ref"].is_string()), "{orders:?}");
}

/// With the session token of its last response, a client sees its own writes at once, through any node.
#[tokio::test(flavor = "multi_thread")]
async fn account_read_with_session_token_sees_own_writes() {
    let cluster = Cluster::shop(LONG_TIMEOUT);
    let callers = HttpClient::of(&cluster);
    unknown_customer_is_refused(&callers).await;
    let item = callers.item(5, 4).await;
    let user = callers.user(20).await;
    let path = format!("/accounts/{user}");

    let order = callers.order(&user, &[(&item, 3)]).await;
    let paid = callers.post(0, &format!("/orders/checkout/{order}")).await;
    assert_eq!(paid.status, 200, "{paid:?}");
    let account = ask_with_token(&callers, 1, "GET", &path, token(&paid), None).await;
    let body = &account.body;
    assert_eq!((body["customerId"].as_str(), body["balance"].as_i64()), (Some(user.as_str()), Some(5)), "{account:?}");
    let detail = callers.get(2, &format!("/orders/detail/{order}")).await;
    let expected = json!({ "id": order, "ref": detail.body["orderRef"], "status": "confirmed", "total": 15 });
    assert_eq!((&body["orders"], &body["vouchers"]), (&json!([expected]), &json!([])));
    assert_eq!(body.as_object().unwrap().len(), 5, "{body}");

    // The stock is too low for this order, so its payment is refunded.
    let other = callers.order(&user, &[(&item, 1), (&item, 1)]).await;
    let added = callers.post(1, &format!("/payment/add_funds/{user}/5")).await;
    let account = ask_with_token(&callers, 2, "GET", &path, token(&added), None).await;
    assert_eq!(account.body["balance"], 10, "{account:?}");
    let refused = callers.post(2, &format!("/orders/checkout/{other}")).await;
    assert_eq!(refused.problem(), "out-of-stock", "{refused:?}");
    let account = ask_with_token(&callers, 0, "GET", &path, token(&refused), None).await;
    assert_eq!((&account.body["balance"], account.body["orders"].as_array().unwrap().len()), (&json!(10), 2));

    let mut profile = json!({ "displayName": "Ada", "contact": "ada@example.com" });
    let set = callers.ask(1, "PUT", &format!("{path}/profile"), &[], Some(&profile)).await.unwrap();
    profile["customerId"] = json!(user);
    assert_eq!((set.status, &set.body), (200, &profile));
    let events = ask_with_token(&callers, 2, "GET", &format!("{path}/events"), token(&set), None).await;
    let events = events.body.as_array().unwrap();
    let last = events.last().unwrap();
    assert_eq!((&last["event"], &last["source"]), (&json!("ProfileChanged"), &Value::Null), "{last}");
    let forward: Vec<&str> = subjects(events, &order);
    let first_steps = ["ORDER_CREATE", "ORDER_PLACED_SUCCESS", "ORDER_CONFIRMATION_SUCCESS", "PAYMENT_CHARGE_SUCCESS"];
    assert_eq!(forward[..4], first_steps);
    assert_eq!(forward[4..], ["INVENTORY_UPDATE_SUCCESS", "DELIVERY_SCHEDULED_SUCCESS", "ORDER_FINALISED_SUCCESS"]);
    let back = subjects(events, &other);
    assert_eq!(back[..4], first_steps);
    assert_eq!(back[4..], ["INVENTORY_UPDATE_ERROR", "PAYMENT_CHARGE_ROLLBACK", "ORDER_CONFIRMATION_ROLLBACK"]);

    contact_is_gone_once_its_customer_is_forgotten(&cluster, &callers, &user, profile).await;
    seeded_customers_have_their_credit(&callers).await;
}

async fn contact_is_gone_once_its_customer_is_forgotten(
    cluster: &Cluster,
    callers: &HttpClient,
    user: &str,
    mut profile: Value,
) {
    let path = format!("/accounts/{user}/profile");
    assert_eq!(callers.get(2, &path).await.body, profile);
    let history = String::from_utf8(cluster.run(&format!("inspect account/{user}")).stdout).unwrap();
    assert!(history.contains("sealed1:") && !history.contains("ada@example.com"), "{history}");

    let forgotten = cluster.run(&format!("people forget {user} --yes"));
    assert!(forgotten.status.success(), "{forgotten:?}");
    profile["contact"] = Value::Null;
    assert_eq!(callers.get(2, &path).await.body, profile);

    let refused = callers.ask(1, "PUT", &path, &[], Some(&json!({ "contact": "ada@example.com" }))).await.unwrap();
    assert_eq!(refused.problem(), "person-forgotten", "{refused:?}");
}

/// Notification subjects of a customer's events that belong to an order.
fn subjects<'a>(events: &'a [Value], order: &str) -> Vec<&'a str> {
    let of_order = events.iter().filter(|event| event["orderId"] == order);
    of_order.flat_map(|event| event["subjects"].as_array().unwrap()).map(|subject| subject.as_str().unwrap()).collect()
}

async fn unknown_customer_is_refused(callers: &HttpClient) {
    for path in ["/accounts/stranger", "/accounts/stranger/events"] {
        let answer = callers.get(0, path).await;
        assert_eq!((answer.status, answer.problem()), (404, "unknown-user"), "{answer:?}");
    }
    let answer = callers.ask(1, "PUT", "/accounts/stranger/profile", &[], Some(&json!({}))).await.unwrap();
    assert_eq!((answer.status, answer.problem()), (404, "unknown-user"), "{answer:?}");
    for (path, status) in [("/accounts/a%20b", 400), ("/accounts/stranger/events?after=x", 400)] {
        let answer = callers.get(2, path).await;
        assert_eq!((answer.status, answer.problem()), (status, "malformed"), "{answer:?}");
    }
}

async fn seeded_customers_have_their_credit(callers: &HttpClient) {
    let seeded = callers.post(0, "/payment/batch_init/100000/77").await;
    assert_eq!(seeded.status, 200, "{seeded:?}");
    for user in ["0", "99999"] {
        let account = ask_with_token(callers, 1, "GET", &format!("/accounts/{user}"), token(&seeded), None).await;
        let expected = json!({ "customerId": user, "balance": 77, "orders": [], "vouchers": [], "seq": 0 });
        assert_eq!(account.body, expected);
    }
    let unknown = ask_with_token(callers, 2, "GET", "/accounts/100000", token(&seeded), None).await;
    assert_eq!(unknown.status, 404);
}
