//! Notifications about orders, which three real nodes send over WebSockets.
use crate::harness::{AssertNode as _, Cluster, HttpClient};
use futures::StreamExt as _;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async, tungstenite::Message};

/// Time to wait for the next message.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Subscriber(WebSocketStream<MaybeTlsStream<TcpStream>>);

impl Subscriber {
    async fn connect(cluster: &Cluster, node: usize, query: &str) -> Self {
        let port = cluster.nodes[node].ports.http;
        let url = format!("ws://127.0.0.1:{port}/notifications?{query}");
        let (socket, answer) = connect_async(url).await.unwrap();
        assert_eq!(answer.status().as_u16(), 101);
        let mut subscriber = Subscriber(socket);
        assert_eq!(subscriber.next().await, json!({ "message": "connected to notification service" }));
        subscriber
    }

    async fn next(&mut self) -> Value {
        loop {
            let message = timeout(TIMEOUT, self.0.next()).await.expect("a message").expect("an open socket").unwrap();
            match message {
                Message::Text(text) => return serde_json::from_str(&text).unwrap(),
                Message::Ping(_) | Message::Pong(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Receives `count` messages. All of them must be about this order.
    async fn take(&mut self, order: &str, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        while messages.len() < count {
            let message = self.next().await;
            assert_eq!(message["aggregateId"], json!(order), "{message}");
            messages.push(message);
        }
        messages
    }

    async fn subjects(&mut self, order: &str, count: usize) -> Vec<String> {
        let messages = self.take(order, count).await;
        messages.iter().map(|message| message["subject"].as_str().unwrap().to_owned()).collect()
    }
}

/// Posts an order with its prices, which starts its checkout. Returns the order id.
async fn post(callers: &HttpClient, node: usize, customer: &str, items: &[(&str, i64, i64)]) -> String {
    let id = uuid::Uuid::new_v4().to_string();
    let lines: Vec<Value> = items
        .iter()
        .map(|(item, price, quantity)| json!({ "productId": item, "price": price, "quantity": quantity }))
        .collect();
    let (price, quantity) =
        items.iter().fold((0, 0), |(sum, count), (_, price, quantity)| (sum + price * quantity, count + quantity));
    let order = json!({
        "orderId": id, "customerId": customer, "totalPrice": price, "totalQuantity": quantity, "items": lines,
    });
    let body = json!({ "data": { "id": format!("key-{id}"), "order": order } });
    let posted = callers.ask(node, "POST", "/order", &[], Some(&body)).await.unwrap();
    assert_eq!(posted.status, 200, "{posted:?}");
    id
}

/// Subjects of the notifications of a successful checkout, in order.
const CHECKOUT_SUBJECTS: [&str; 7] = [
    "ORDER_CREATE",
    "ORDER_PLACED_SUCCESS",
    "ORDER_CONFIRMATION_SUCCESS",
    "PAYMENT_CHARGE_SUCCESS",
    "INVENTORY_UPDATE_SUCCESS",
    "DELIVERY_SCHEDULED_SUCCESS",
    "ORDER_FINALISED_SUCCESS",
];

/// A36, the first halves of A40 and A41, INV-33: there is a notification for each step of a checkout, in order, and for
/// each step of its rollback, in reverse order.
#[tokio::test(flavor = "multi_thread")]
async fn notifications_follow_checkout_steps_and_rollback_in_reverse() {
    let cluster = Cluster::shop("[automation]\nenabled = true\n");
    let callers = HttpClient::of(&cluster);
    let (first, second, user) = seed_shop(&callers).await;
    let mut all = Subscriber::connect(&cluster, 0, "").await;
    let mut reservation = Subscriber::connect(&cluster, 1, "profile=reservation").await;
    let mut of_user = Subscriber::connect(&cluster, 2, &format!("customer={user}")).await;
    let mut some = Subscriber::connect(&cluster, 0, "subjects=ORDER_FINALISED_SUCCESS,INVENTORY_RESERVED").await;

    let order = post(&callers, 1, &user, &[(&first, 10, 3), (&second, 5, 2)]).await;
    let messages = all.take(&order, CHECKOUT_SUBJECTS.len()).await;
    let subjects: Vec<&str> = messages.iter().map(|message| message["subject"].as_str().unwrap()).collect();
    assert_eq!(subjects, CHECKOUT_SUBJECTS);
    for message in &messages {
        assert_eq!((&message["customerId"], message.get("seq")), (&json!(user), None), "{message}");
        let parts: Vec<&str> = message["id"].as_str().unwrap().split('-').collect();
        assert!(parts.len() == 3 && parts.iter().all(|part| part.parse::<u64>().is_ok()), "{message}");
    }
    assert_eq!(
        (&messages[0]["type"], &messages[0]["operation"], &messages[1]["aliases"]),
        (&json!("COMMAND"), &json!("CREATE"), &json!(["ORDER_CREATED"]))
    );
    let reserved = reservation.take(&order, 4).await;
    let reserved: Vec<_> = reserved
        .iter()
        .map(|message| (message["subject"].as_str().unwrap(), message["resource"].as_str().unwrap()))
        .collect();
    let four = [
        ("ORDER_CREATE", "ORDER"),
        ("ORDER_CREATED", "ORDER"),
        ("INVENTORY_RESERVED", "INVENTORY"),
        ("INVENTORY_RESERVED", "ORDER"),
    ];
    assert_eq!(reserved, four);
    assert_eq!(some.subjects(&order, 2).await, ["INVENTORY_UPDATE_SUCCESS", "ORDER_FINALISED_SUCCESS"]);
    assert_eq!(
        (callers.stock(0, &first).await, callers.stock(1, &second).await, callers.credit(2, &user).await),
        (7, 13, 960)
    );
    let own = of_user.take(&order, CHECKOUT_SUBJECTS.len()).await;
    assert_eq!(own.iter().map(|message| message["subject"].as_str().unwrap()).collect::<Vec<_>>(), CHECKOUT_SUBJECTS);
    let seqs: Vec<u64> = own.iter().map(|message| message["seq"].as_u64().unwrap()).collect();
    assert!(seqs.is_sorted() && own.iter().all(|message| message["customerId"] == json!(user)), "{own:?}");

    // A40: insufficient credit. Nothing is reserved.
    let poor = callers.user(1).await;
    let order = post(&callers, 2, &poor, &[(&first, 10, 1)]).await;
    assert_eq!(
        all.subjects(&order, 5).await,
        [
            "ORDER_CREATE",
            "ORDER_PLACED_SUCCESS",
            "ORDER_CONFIRMATION_SUCCESS",
            "PAYMENT_PROCESSED_ERROR",
            "ORDER_PLACED_ROLLBACK"
        ]
    );
    // A41: insufficient stock. The payment is refunded.
    let order = post(&callers, 0, &user, &[(&first, 10, 8)]).await;
    assert_eq!(
        all.subjects(&order, 7).await,
        [
            "ORDER_CREATE",
            "ORDER_PLACED_SUCCESS",
            "ORDER_CONFIRMATION_SUCCESS",
            "PAYMENT_CHARGE_SUCCESS",
            "INVENTORY_UPDATE_ERROR",
            "PAYMENT_CHARGE_ROLLBACK",
            "ORDER_CONFIRMATION_ROLLBACK"
        ]
    );
    assert_eq!((callers.stock(0, &first).await, callers.credit(1, &user).await), (7, 960));

    refused_orders_are_notified_by_the_refusing_node(&callers, &mut all, &mut of_user).await;
    clear_shop(&callers, [&first, &second], &user).await;

    for (query, problem) in [
        ("subjects=NOTHING", "rule-violated"),
        ("profile=other", "rule-violated"),
        ("after=x", "malformed"),
        ("after=0:99999", "rule-violated"),
        ("", "malformed"),
    ] {
        let refused = callers.get(0, &format!("/notifications?{query}")).await;
        assert_eq!(refused.problem(), problem, "{query}");
    }
    // Browsers let any page open a WebSocket to any host, so the node refuses foreign origins.
    let foreign = [("origin", "https://example.com"), ("connection", "upgrade"), ("upgrade", "websocket")];
    let refused = callers.ask(0, "GET", "/notifications", &foreign, None).await.unwrap();
    assert_eq!(refused.problem(), "cross-site", "{refused:?}");
}

/// Seeds the shop through the automation routes, first with other data, which the default seed replaces. Returns two
/// items and a customer.
async fn seed_shop(callers: &HttpClient) -> (String, String, String) {
    assert_eq!(callers.get(0, "/automation-testing/ready").await.status, 200);
    let seed = |node: usize, body: Option<Value>| async move {
        callers.ask(node, "POST", "/automation-testing/seed", &[], body.as_ref()).await.unwrap()
    };
    let products = json!([{ "productId": "PRODUCT_001", "price": 10, "quantity": 90 }]);
    let accounts = json!([]);
    let other = seed(0, Some(json!({ "products": products, "accounts": accounts }))).await;
    assert_eq!((other.status, callers.stock(1, "PRODUCT_001").await), (200, 90), "{other:?}");
    assert_eq!(callers.get(1, "/payment/find_user/CUSTOMER_001").await.status, 404);
    let usual = seed(2, None).await;
    assert_eq!((usual.status, usual.body["products"].as_array().unwrap().len()), (200, 2), "{usual:?}");
    let there = (callers.stock(0, "PRODUCT_001").await, callers.stock(1, "PRODUCT_002").await);
    assert_eq!((there, callers.credit(2, "CUSTOMER_001").await), ((10, 15), 1000));
    let dearer = json!({ "products": [{ "productId": "PRODUCT_001", "price": 11, "quantity": 1 }] });
    assert_eq!(seed(0, Some(dearer)).await.problem(), "price-changed");
    let less = json!({ "accounts": [{ "customerId": "CUSTOMER_001", "credit": -1 }] });
    assert_eq!(seed(0, Some(less)).await.problem(), "rule-violated");
    ("PRODUCT_001".into(), "PRODUCT_002".into(), "CUSTOMER_001".into())
}

/// Deletes everything through the automation route: stock and credit become 0, and the open order is cancelled.
async fn clear_shop(callers: &HttpClient, items: [&str; 2], user: &str) {
    let open = callers.order(user, &[(items[0], 1)]).await;
    let all = callers.ask(1, "DELETE", "/automation-testing/all", &[], None).await.unwrap();
    assert_eq!(all.status, 200, "{all:?}");
    for item in items {
        assert_eq!(callers.stock(0, item).await, 0);
    }
    assert_eq!(callers.credit(2, user).await, 0);
    assert_eq!(callers.get(0, &format!("/orders/detail/{open}")).await.body["status"], "cancelled");
}

/// A refused order leaves no event, so only the node that refused it notifies its subscribers.
async fn refused_orders_are_notified_by_the_refusing_node(
    callers: &HttpClient,
    of_first: &mut Subscriber,
    of_third: &mut Subscriber,
) {
    let order = |id: &str, customer: &str, total: i64| {
        let items = json!([{ "productId": "PRODUCT_001", "price": 10, "quantity": 1 }]);
        let order =
            json!({ "orderId": id, "customerId": customer, "totalPrice": total, "totalQuantity": 1, "items": items });
        json!({ "data": { "id": format!("key-{id}"), "order": order } })
    };
    // The subscriber at the third node has asked for notifications about CUSTOMER_001 only.
    for (node, id, customer) in [(0, "wrong-1", "CUSTOMER_001"), (2, "wrong-2", "bob"), (2, "wrong-3", "CUSTOMER_001")]
    {
        let refused = callers.ask(node, "POST", "/order", &[], Some(&order(id, customer, 11))).await.unwrap();
        assert_eq!(refused.problem(), "rule-violated", "{refused:?}");
    }
    for (subscriber, id) in [(of_first, "wrong-1"), (of_third, "wrong-3")] {
        let mut message = subscriber.next().await;
        while message["subject"] != "ORDER_CONFIRMATION_ERROR" {
            message = subscriber.next().await;
        }
        assert_eq!((&message["aggregateId"], &message["id"]), (&json!(id), &json!(format!("key-{id}"))), "{message}");
        assert_eq!((&message["customerId"], &message["data"]), (&json!("CUSTOMER_001"), &Value::Null), "{message}");
    }
}

/// Asserts that no message arrives within 500 ms.
async fn expect_no_message(subscriber: &mut Subscriber) {
    let message = timeout(Duration::from_millis(500), subscriber.next()).await;
    assert!(message.is_err(), "{message:?}");
}

/// A38, and A41 with a participant that does not answer: the node of the stock service is paused. Orders posted
/// meanwhile continue when it resumes. After their deadline they are rolled back, and can be checked out again.
#[tokio::test(flavor = "multi_thread")]
async fn orders_wait_or_roll_back_while_stock_service_is_paused() {
    let others: &[&str] = &["order", "payment", "delivery", "account"];
    let carried = [Some(others), Some(others), Some(others), Some(&["stock"][..])];
    let lines = "[saga]\ntimeout = \"1s\"\nasync_timeout = \"4s\"\nrelease_wait = \"500ms\"\n";
    let mut cluster = Cluster::of(&carried, lines);
    cluster.start_all();
    let callers = HttpClient::of(&cluster);
    assert_eq!(callers.get(0, "/automation-testing/ready").await.problem(), "not-found", "automation is disabled");
    let item = callers.item(10, 10).await;
    let user = callers.user(100).await;
    let with_order = callers.without_node(3);
    let mut all = Subscriber::connect(&cluster, 0, "").await;

    // A pause shorter than the deadline: the order waits.
    assert!(cluster.nodes[3].pause());
    let order = post(&with_order, 1, &user, &[(&item, 10, 1)]).await;
    assert_eq!(all.subjects(&order, 4).await, CHECKOUT_SUBJECTS[..4]);
    expect_no_message(&mut all).await;
    assert!(cluster.nodes[3].resume());
    assert_eq!(all.subjects(&order, 3).await, CHECKOUT_SUBJECTS[4..]);

    // A pause beyond the deadline: the order is released. The rollback is notified once stock has answered.
    assert!(cluster.nodes[3].pause());
    let order = post(&with_order, 2, &user, &[(&item, 10, 2)]).await;
    assert_eq!(all.subjects(&order, 4).await, CHECKOUT_SUBJECTS[..4]);
    wait_for_status(&with_order, &order, "releasing").await;
    expect_no_message(&mut all).await;
    assert!(cluster.nodes[3].resume());
    let back = ["INVENTORY_UPDATE_ROLLBACK", "PAYMENT_CHARGE_ROLLBACK", "ORDER_CONFIRMATION_ROLLBACK"];
    assert_eq!(all.subjects(&order, 3).await, back);
    assert_eq!((callers.stock(0, &item).await, callers.credit(1, &user).await), (9, 90));
    let paid = callers.retry(0, "POST", &format!("/orders/checkout/{order}"), "later", None).await;
    assert_eq!((paid.status, &paid.body["attempt"]), (200, &json!(2)), "{paid:?}");
    assert_eq!(all.subjects(&order, 5).await, CHECKOUT_SUBJECTS[2..]);

    // A client that waits for the result gets the timeout, although stock has not answered.
    let order = callers.order(&user, &[(&item, 1)]).await;
    assert_eq!(all.subjects(&order, 2).await, CHECKOUT_SUBJECTS[..2]);
    assert!(cluster.nodes[3].pause());
    let late = with_order.post(0, &format!("/orders/checkout/{order}")).await;
    assert_eq!((late.status, late.problem(), &late.body["releasePending"]), (409, "checkout-timeout", &json!(true)));
    assert_eq!(all.subjects(&order, 2).await, CHECKOUT_SUBJECTS[2..4]);
    assert!(cluster.nodes[3].resume());
    assert_eq!(all.subjects(&order, 3).await, back);
    assert_eq!((callers.stock(0, &item).await, callers.credit(1, &user).await), (7, 70));
}

async fn wait_for_status(callers: &HttpClient, order: &str, status: &str) {
    let looking = async {
        while callers.get(0, &format!("/orders/detail/{order}")).await.body["status"] != status {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, looking).await.unwrap_or_else(|_| panic!("{order} is not {status}"));
}

/// The second half of A40: no delivery slot is free.
#[tokio::test(flavor = "multi_thread")]
async fn missing_delivery_slot_notifies_of_every_rollback_step() {
    let cluster = Cluster::shop("[delivery]\ncapacity_per_day = 0\n");
    let callers = HttpClient::of(&cluster);
    let item = callers.item(10, 10).await;
    let user = callers.user(100).await;
    let mut all = Subscriber::connect(&cluster, 0, "").await;
    let order = post(&callers, 1, &user, &[(&item, 10, 1)]).await;
    let messages = all.subjects(&order, 9).await;
    assert_eq!(
        messages[5..],
        [
            "DELIVERY_SCHEDULED_ERROR",
            "INVENTORY_UPDATE_ROLLBACK",
            "PAYMENT_CHARGE_ROLLBACK",
            "ORDER_CONFIRMATION_ROLLBACK"
        ],
        "{messages:?}"
    );
    assert_eq!((callers.stock(0, &item).await, callers.credit(1, &user).await), (10, 100));
}

/// INV-34, and A38 for a subscriber: its node dies, it reconnects to another one with its last position, and misses
/// nothing.
#[tokio::test(flavor = "multi_thread")]
async fn reconnecting_subscriber_gets_every_notification_once_in_order() {
    let mut cluster = Cluster::shop("");
    let callers = HttpClient::of(&cluster);
    let item = callers.item(1, 1000).await;
    let user = callers.user(1000).await;
    let query = format!("customer={user}");
    let mut subscriber = Subscriber::connect(&cluster, 0, &query).await;
    let mut messages: Vec<Value> = Vec::new();
    let mut orders = Vec::new();
    for round in 0..3 {
        let others = if round == 0 { callers.reconnect() } else { callers.without_node(0) };
        for place in 0..5 {
            orders.push(post(&others, place, &user, &[(&item, 1, 1)]).await);
        }
        match round {
            0 => {
                messages.push(subscriber.next().await);
                // The first of the two messages of one event.
                assert_eq!(messages[0]["subject"], "ORDER_CREATE");
                cluster.nodes[0].kill();
            }
            // Reconnects with the position of the last message, and in the last round with its id.
            1 => {
                let position = messages.last().unwrap()["position"].as_str().unwrap();
                subscriber = Subscriber::connect(&cluster, 1, &format!("{query}&after={position}")).await;
                while messages.len() < 10 || messages.last().unwrap()["subject"] != "ORDER_CREATE" {
                    messages.push(subscriber.next().await);
                }
            }
            _ => {
                let id = messages.last().unwrap()["id"].as_str().unwrap();
                subscriber = Subscriber::connect(&cluster, 2, &format!("{query}&after={id}")).await;
                while messages.len() < orders.len() * CHECKOUT_SUBJECTS.len() {
                    messages.push(subscriber.next().await);
                }
            }
        }
    }
    let ids: Vec<&str> = messages.iter().map(|message| message["id"].as_str().unwrap()).collect();
    let once: std::collections::BTreeSet<&str> = ids.iter().copied().collect();
    assert_eq!(once.len(), ids.len(), "{ids:?}");
    for order in &orders {
        let of_order: Vec<&str> = messages
            .iter()
            .filter(|message| message["aggregateId"] == json!(order))
            .map(|message| message["subject"].as_str().unwrap())
            .collect();
        assert_eq!(of_order, CHECKOUT_SUBJECTS, "{order}");
    }
    let seqs: Vec<u64> = messages.iter().map(|message| message["seq"].as_u64().unwrap()).collect();
    assert!(seqs.is_sorted(), "{seqs:?}");
}
