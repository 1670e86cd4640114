//! Vouchers for delivered orders, and the routes that show sagas and timers, on real nodes.
use crate::{
    harness::{AssertNode as _, Cluster, HttpClient, HttpResponse},
    webhooks::{PARTNER, inbox},
};
use futures::future;
use serde_json::{Value, json};
use std::{collections::BTreeSet, time::Duration};

/// Places an order with this net total, delivers it, and returns its id.
async fn deliver_order(callers: &HttpClient, node: usize, net: &str, customer: &str) -> String {
    callers.deliver_order(node, &json!({ "netTotal": net, "customerId": customer })).await
}

/// Waits until an order has vouchers, and returns them.
async fn wait_for_vouchers(callers: &HttpClient, node: usize, order: &str) -> Vec<Value> {
    let found = callers.wait_for(node, &format!("/vouchers?order={order}"), |found| *found != json!([])).await;
    found.as_array().unwrap().clone()
}

async fn redeem(callers: &HttpClient, node: usize, code: &str, key: &str, body: &Value) -> HttpResponse {
    let headers = [("idempotency-key", key)];
    callers.ask(node, "POST", &format!("/vouchers/{code}/redeem"), &headers, Some(body)).await.unwrap()
}

/// A6, and A5 with a tax rate of 16 percent.
async fn check_tax_rate_by_order_date(callers: &HttpClient) {
    for (date, net, rate, gross) in [
        ("2020-12-31T23:59:59Z", "86.20", 1600, "99.99"),
        ("2021-01-01T00:00:00Z", "84.02", 1900, "99.98"),
        ("2020-06-30T23:59:59Z", "84.03", 1900, "100.00"),
        ("2020-07-01T00:00:00Z", "86.21", 1600, "100.00"),
    ] {
        let body = json!({ "netTotal": net, "orderDate": date, "customerId": "eve" });
        let placed = callers.ask(0, "POST", "/orders/value", &[], Some(&body)).await.unwrap();
        assert_eq!((&placed.body["vatRate"], &placed.body["grandTotal"]), (&json!(rate), &json!(gross)), "{date}");
        let id = placed.body["orderId"].as_str().unwrap();
        assert_eq!(callers.post(1, &format!("/orders/deliver/{id}")).await.status, 200);
        if gross == "100.00" {
            assert_eq!(wait_for_vouchers(callers, 2, id).await.len(), 1);
        }
    }
    // The smaller orders were delivered first, and have earned nothing.
    let all = callers.get(0, "/vouchers?customer=eve").await;
    assert_eq!(all.body.as_array().unwrap().len(), 2, "{all:?}");
}

/// A4 to A7, in one cluster.
#[tokio::test(flavor = "multi_thread")]
async fn delivered_order_earns_a_voucher_that_can_be_redeemed_once() {
    let cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);

    // A5: the total with 19 percent tax decides: 100.00 earns a voucher, 99.98 does not.
    let large = deliver_order(&callers, 0, "84.03", "ada").await;
    let small = deliver_order(&callers, 1, "84.02", "ada").await;
    let vouchers = wait_for_vouchers(&callers, 2, &large).await;
    let [voucher] = &vouchers[..] else { panic!("{vouchers:?}") };
    let code = voucher["code"].as_str().unwrap();
    let fields: BTreeSet<&str> = voucher.as_object().unwrap().keys().map(String::as_str).collect();
    let exactly = [
        "code",
        "orderId",
        "strategy",
        "kind",
        "value",
        "customerId",
        "createdAt",
        "expiresAt",
        "redeemed",
        "redeemedAt",
    ];
    assert_eq!(fields, BTreeSet::from(exactly));
    assert_eq!(
        (&voucher["value"], &voucher["kind"], &voucher["customerId"]),
        (&json!("5.00"), &json!("absolute"), &json!("ada"))
    );

    check_tax_rate_by_order_date(&callers).await;

    // A4: the order shows the voucher, too.
    let listed = json!([{ "code": code, "strategy": voucher["strategy"], "value": "5.00" }]);
    callers.wait_for(1, &format!("/orders/detail/{large}"), |detail| detail["vouchers"] == listed).await;

    // The account of the customer shows it, too.
    let listed = json!([{ "code": code, "value": "5.00", "redeemed": false }]);
    callers.wait_for(2, "/accounts/ada", |account| account["vouchers"] == listed).await;

    // Every node finds it by its code, its customer and its order.
    for node in 0..callers.nodes() {
        assert_eq!(callers.get(node, &format!("/Vouchers/{}", code.to_lowercase())).await.body, *voucher);
        let of_ada = callers.get(node, "/vouchers?customer=ada&redeemed=false").await;
        assert_eq!(of_ada.body, json!([voucher]), "node {node}");
        assert_eq!(callers.get(node, "/vouchers?redeemed=true").await.body, json!([]));
        assert_eq!(callers.get(node, &format!("/vouchers?order={small}")).await.body, json!([]));
        assert_eq!(callers.get(node, "/vouchers/0000ZZZZZZZZZZZZZZZZ").await.problem(), "unknown-voucher");
        assert_eq!(callers.get(node, "/vouchers?redeemed=maybe").await.problem(), "malformed");
    }

    // A7: twenty concurrent requests to redeem it.
    let foreign = redeem(&callers, 0, code, "foreign", &json!({ "customerId": "bob" })).await;
    assert_eq!((foreign.status, foreign.problem(), &foreign.body["code"]), (409, "voucher-owner", &json!(code)));
    let body = json!({ "customerId": "ada", "orderId": small });
    let keys = (0..20).map(|caller| format!("caller-{caller}"));
    let keys: Vec<String> = keys.collect();
    let answers =
        future::join_all(keys.iter().enumerate().map(|(node, key)| redeem(&callers, node, code, key, &body))).await;
    let (won, lost): (Vec<_>, Vec<_>) = answers.iter().enumerate().partition(|(_, answer)| answer.status == 200);
    assert_eq!((won.len(), lost.len()), (1, 19), "{answers:?}");
    assert!(lost.iter().all(|(_, answer)| (answer.status, answer.problem()) == (409, "voucher-redeemed")), "{lost:?}");
    let (winner, answer) = won[0];
    assert_eq!(answer.body["redeemed"], json!(true));
    let again = redeem(&callers, winner + 1, code, &keys[winner], &body).await;
    assert_eq!((again.status, &again.body, again.header("idempotent-replay")), (200, &answer.body, Some("true")));
    assert_eq!(redeem(&callers, 0, "0000ZZZZZZZZZZZZZZZZ", "none", &body).await.problem(), "unknown-voucher");
    assert_eq!(redeem(&callers, 0, code, "bad", &json!({ "customerId": "a b" })).await.problem(), "malformed");
    assert_eq!(redeem(&callers, 0, code, "worse", &json!({ "customerId": 7 })).await.status, 400);
}

/// A8, with real kills: each of the three nodes is killed while orders are delivered, and restarted.
#[tokio::test(flavor = "multi_thread")]
async fn each_large_order_has_one_voucher_after_node_failures() {
    let mut cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);
    let mut orders = Vec::new();
    for (round, node) in cluster.nodes.iter_mut().enumerate() {
        for order in 0..10 {
            let net = if order % 2 == 0 { "150.00" } else { "10.00" };
            orders.push((deliver_order(&callers, round, net, "ada").await, order % 2 == 0));
            if order == 5 {
                node.kill();
            }
        }
        node.start();
    }
    let others = callers.reconnect();
    for (order, large) in orders {
        if large {
            assert_eq!(wait_for_vouchers(&others, 0, &order).await.len(), 1, "{order}");
        } else {
            let found = others.get(0, &format!("/vouchers?order={order}")).await;
            assert_eq!(found.body, json!([]), "{order}");
        }
    }
}

/// A15: one strategy issues its voucher at once. The other one always returns "not yet": it is asked three times,
/// although the leader dies in between. The nodes run `node/shop/examples/strategies.rs`, which shows how to add
/// strategies.
#[tokio::test(flavor = "multi_thread")]
async fn undecided_strategy_is_asked_three_times_despite_leader_failure() {
    let settings =
        format!("[voucher]\npartitions = 1\nretry = [\"3s\", \"1s\"]\n[inbox]\nsecrets = \"partner={PARTNER}\"\n");
    let mut cluster = Cluster::of(&[None, None, None], &settings);
    cluster.nodes.iter_mut().for_each(|node| node.program = Some(crate::harness::example("strategies")));
    cluster.start_all();
    let callers = HttpClient::of(&cluster);
    let placed = callers.ask(0, "POST", "/orders/value", &[], Some(&json!({ "netTotal": "1.00" }))).await.unwrap();
    let order = placed.body["orderId"].as_str().unwrap_or_else(|| panic!("{placed:?}"));
    let began = std::time::Instant::now();
    assert_eq!(callers.post(1, &format!("/orders/deliver/{order}")).await.status, 200);
    let [given] = &wait_for_vouchers(&callers, 2, order).await[..] else { panic!("not exactly one voucher") };
    assert_eq!((&given["strategy"], &given["value"]), (&json!("Every-Order-Ten-Percent"), &json!("10.00")));

    // The first try was immediate, and a timer is set for the second.
    let waits = format!("{order}/Known-Customer-One-Euro");
    let timers = format!("/_corduroy/timers?service=voucher&key={}", waits.replace('/', "%2F"));
    callers.wait_for(0, &timers, |found| found.as_array().is_some_and(|found| found.len() == 1)).await;
    assert_eq!(callers.get(1, "/_corduroy/dead-letters").await.body, json!([]));
    let leader = cluster.leaders_of("voucher").await[0].unwrap();
    cluster.node(leader).kill();
    let others = callers.without_node(usize::try_from(leader - 1).unwrap());
    let is_there = |found: &Value| found.as_array().is_some_and(|found| !found.is_empty());
    let letters = others.wait_for(0, "/_corduroy/dead-letters", is_there).await;
    assert!(began.elapsed() >= Duration::from_secs(4), "it took {:?}", began.elapsed());
    let [letter] = &letters.as_array().unwrap()[..] else { panic!("{letters}") };
    let shown = ["service", "key", "reason", "tries"].map(|name| &letter[name]);
    assert_eq!(shown, [&json!("voucher"), &json!(waits), &json!("exhausted"), &json!(3)], "{letter}");
    assert_eq!(wait_for_vouchers(&others, 1, order).await, std::slice::from_ref(given));

    // If the customer of an order is known, both strategies issue a voucher at once.
    let known = deliver_order(&others, 0, "1.00", "ada").await;
    let both = format!("/vouchers?order={known}");
    others.wait_for(0, &both, |found| found.as_array().is_some_and(|found| found.len() == 2)).await;

    // Orders of partners earn vouchers by the same strategies.
    let message = inbox::message("theirs").to_string();
    let taken = inbox::post(&others, 0, "m1", PARTNER, &message).await;
    assert_eq!(taken.status, 202, "{taken:?}");
    assert_eq!(wait_for_vouchers(&others, 1, "theirs").await[0]["strategy"], json!("Every-Order-Ten-Percent"));
}

/// Every node shows the saga of a paid order, with the events of all services in order. There are no dead letters.
#[tokio::test(flavor = "multi_thread")]
async fn why_shows_the_events_of_an_order_in_all_services() {
    let cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);
    let item = callers.item(5, 50).await;
    let user = callers.user(15).await;
    let order = callers.order(&user, &[(&item, 1)]).await;
    let before = callers.get(0, &format!("/sagas/{order}")).await;
    assert_eq!((before.status, &before.body["state"], &before.body["step"]), (200, &json!("open"), &Value::Null));
    assert_eq!(callers.post(0, &format!("/orders/checkout/{order}")).await.status, 200);
    for node in 0..callers.nodes() {
        let saga = callers.get(node, &format!("/sagas/{order}")).await;
        assert_eq!(
            (saga.status, &saga.body["state"], &saga.body["attempt"]),
            (200, &json!("confirmed"), &json!(1)),
            "{saga:?}"
        );
        // The payment is posted after the reply.
        let is_posted = |story: &Value| story.to_string().contains(r#""event":"Posted""#);
        let story = callers.wait_for(node, &format!("/_corduroy/why/{order}"), is_posted).await;
        let timeline = story["steps"].as_array().unwrap();
        let events = timeline.iter().flat_map(|step| step["events"].as_array().unwrap());
        let events: Vec<&str> = events.map(|event| event["event"].as_str().unwrap()).collect();
        assert_eq!(story["gaps"], json!([]), "{story}");
        let request = &story["request"];
        assert_eq!([&request["outcome"], &request["name"]], ["succeeded", "Checkout"], "{request}");
        assert!(request["input"].is_object() && request["result"].is_object(), "{request}");
        let listed = callers.get(node, "/_corduroy/requests?service=order&outcome=succeeded").await.body;
        assert!(listed["requests"].as_array().unwrap().iter().any(|row| row["id"] == request["id"]), "{listed}");
        let place =
            |name| events.iter().position(|event| *event == name).unwrap_or_else(|| panic!("{name}: {events:?}"));
        let steps = [
            "OrderPlaced",
            "LineAdded",
            "CheckoutStarted",
            "PaymentHeld",
            "PaymentSecured",
            "StockRequested",
            "StockHeld",
            "StockSecured",
            "OrderConfirmed",
        ];
        assert!(steps.windows(2).all(|pair| place(pair[0]) < place(pair[1])), "{events:?}");
        assert!(timeline.iter().all(|event| event["term"].as_u64() > Some(0)), "{timeline:?}");
        assert_eq!(callers.get(node, "/sagas").await.body, json!([]));
        assert_eq!(callers.get(node, "/_corduroy/dead-letters").await.body, json!([]));
        assert_eq!(callers.get(node, "/sagas/nobody").await.problem(), "unknown-order");
        assert_eq!(callers.get(node, "/_corduroy/dead-letters/voucher-0-1").await.problem(), "unknown-dead-letter");
        assert_eq!(callers.get(node, "/_corduroy/dead-letters/none").await.problem(), "unknown-dead-letter");
    }
}

/// The saga of a checkout shows the stopped service that it waits for, and the timer that would end it.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_checkout_is_shown_with_its_timer_until_it_ends() {
    let shop: &[&str] = &["order", "payment", "delivery"];
    let carried = [Some(shop), Some(shop), Some(shop), Some(&["stock"][..])];
    let mut cluster = Cluster::of(&carried, "");
    cluster.start_all();
    let callers = HttpClient::of(&cluster);
    let item = callers.item(5, 50).await;
    let user = callers.user(15).await;
    let order = callers.order(&user, &[(&item, 1)]).await;
    cluster.nodes[3].kill();
    let others = callers.without_node(3);
    let begun = [("prefer", "respond-async")];
    let begun = others.ask(0, "POST", &format!("/orders/checkout/{order}"), &begun, None).await.unwrap();
    assert_eq!((begun.status, begun.header("location")), (202, Some(&*format!("/sagas/{order}"))), "{begun:?}");

    let saga = others.wait_for(1, &format!("/sagas/{order}"), |saga| saga["step"] == "stock").await;
    assert_eq!((&saga["state"], &saga["attempt"]), (&json!("reserving"), &json!(1)), "{saga}");
    for node in 0..others.nodes() {
        let under_way = others.get(node, "/sagas?state=reserving").await;
        let [listed] = &under_way.body.as_array().unwrap()[..] else { panic!("{under_way:?}") };
        let shown = ["orderId", "step", "since", "deadline"].map(|name| &listed[name]);
        assert_eq!(shown, [&json!(order), &json!("stock"), &saga["since"], &saga["deadline"]]);
        assert_eq!(others.get(node, "/sagas?state=releasing").await.body, json!([]));
        assert_eq!(others.get(node, "/sagas?older=1h").await.body, json!([]));
        let timers = others.get(node, &format!("/_corduroy/timers?service=order&key={order}")).await;
        let [timer] = &timers.body.as_array().unwrap()[..] else { panic!("{timers:?}") };
        assert_eq!((&timer["command"], &timer["due"]), (&json!("Deadline"), &saga["deadline"]), "{timer}");
    }
    for older in ["soon", "18446744073709551615s1000000000ns"] {
        assert_eq!(others.get(0, &format!("/sagas?older={older}")).await.problem(), "malformed", "{older}");
    }

    cluster.nodes[3].start();
    cluster.nodes[3].wait_ready();
    callers.wait_for(0, "/sagas", |sagas| *sagas == json!([])).await;
    assert_eq!(callers.get(2, &format!("/sagas/{order}")).await.body["state"], json!("confirmed"));
    let timers = callers.get(0, &format!("/_corduroy/timers?service=order&key={order}")).await;
    assert_eq!(timers.body, json!([]), "{timers:?}");
}
