//! Lists that need a view: by customer, status and day, while orders are placed and after the views were damaged.
use super::all;
use crate::harness::{
    AssertExit as _, AssertNode as _, Cluster, HttpClient, HttpResponse, NodeProcess, http_get,
    stores::{copy, corrupt, rebuilds, store},
    wait_until,
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

/// Name of the view behind these lists.
const VIEW: &str = "states";
const CUSTOMERS: usize = 6;
const CONCURRENCY: usize = 32;

/// Status names of the orders placed so far, by customer and ref.
#[derive(Default)]
pub struct PlacedOrders {
    orders: Mutex<BTreeMap<String, BTreeMap<String, &'static str>>>,
}

fn customer(number: usize) -> String {
    format!("Customer-{}", number % CUSTOMERS)
}

/// Reads all pages of a list, each from the next node.
async fn pages(callers: &HttpClient, node: usize, path: &str) -> Vec<Value> {
    let mut all = Vec::new();
    let mut next = path.to_owned();
    for page in 0.. {
        let answer = callers.get(node + page, &next).await;
        assert_eq!(answer.status, 200, "{next}: {answer:?}");
        all.extend(answer.body.as_array().expect("a list").clone());
        let link = answer.header("link").map(|link| link.split(['<', '>']).nth(1).expect("a link").to_owned());
        match link {
            Some(link) => next = link,
            None => break,
        }
    }
    all
}

fn refs(orders: &[Value]) -> Vec<String> {
    orders.iter().map(|order| order["orderRef"].as_str().expect("a ref").to_owned()).collect()
}

/// Places an order of value 1.00.
async fn place(callers: &HttpClient, node: usize, customer: &str) -> HttpResponse {
    let body = json!({ "netTotal": "1.00", "customerId": customer });
    callers.ask(node, "POST", "/orders/value", &[], Some(&body)).await.expect("it answers")
}

impl PlacedOrders {
    /// Places one order per number. Cancels one of five, and delivers one of five.
    async fn fill(&self, callers: &HttpClient, numbers: std::ops::Range<usize>) {
        let order = |number| async move {
            let by = customer(number);
            let node = number % callers.nodes();
            let placed = place(callers, node, &by).await;
            let name = placed.body["orderRef"].as_str().unwrap_or_else(|| panic!("{placed:?}")).to_owned();
            let (path, status) = match number % 5 {
                0 => ("cancel", "Cancelled"),
                1 => ("deliver", "Fulfilled"),
                _ => ("detail", "Placed"),
            };
            let method = if path == "detail" { "GET" } else { "POST" };
            let done = callers.ask(node + 1, method, &format!("/orders/{path}/{name}"), &[], None).await;
            let done = done.expect("it answers");
            assert_eq!(done.status, 200, "{done:?}");
            self.orders.lock().unwrap().entry(by).or_default().insert(name, status);
        };
        all(CONCURRENCY, numbers.map(order)).await;
    }

    fn of_customer(&self, by: &str) -> BTreeMap<String, &'static str> {
        self.orders.lock().unwrap().get(by).cloned().unwrap_or_default()
    }

    /// Asserts that the lists of every node contain exactly the placed orders.
    async fn check_all(&self, callers: &HttpClient) {
        all(callers.nodes(), (0..callers.nodes()).map(|node| self.check(callers, node))).await;
    }

    /// Asserts that a node's lists contain exactly the placed orders.
    async fn check(&self, callers: &HttpClient, node: usize) {
        for number in 0..CUSTOMERS {
            let by = customer(number);
            // Customers are found in upper and lower case.
            let path = format!("/orders/customer/{}?limit=20", by.to_uppercase());
            let found = callers.get(node, &format!("/orders/customer/{by}")).await;
            assert_eq!(found.status, 200, "{found:?}");
            let listed = |orders: &[Value]| {
                let pair = |order: &Value| (order["orderRef"].clone(), order["statusName"].clone());
                orders.iter().map(pair).map(|(name, status)| (name.to_string(), status.to_string())).collect::<Vec<_>>()
            };
            let found = listed(found.body.as_array().expect("a list"));
            assert_eq!(found, listed(&pages(callers, node, &path).await), "{by} at {node}: pages differ from list");
            let expected: BTreeSet<_> = self
                .of_customer(&by)
                .iter()
                .map(|(name, status)| (json!(name).to_string(), json!(status).to_string()))
                .collect();
            assert_eq!(found.len(), expected.len(), "{by} at {node}");
            assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "{by} at {node}");
        }
        let all = self.orders.lock().unwrap().clone();
        for (query, wanted) in
            [("status=cancelled", "Cancelled"), ("status=FULFILLED", "Fulfilled"), ("undelivered=true", "Placed")]
        {
            let found = refs(&pages(callers, node, &format!("/orders?{query}&limit=90")).await);
            let of = |orders: &BTreeMap<String, &'static str>| {
                orders.iter().filter(|(_, status)| **status == wanted).map(|(name, _)| name.clone()).collect::<Vec<_>>()
            };
            let expected: BTreeSet<String> = all.values().flat_map(of).collect();
            assert_eq!(found.len(), expected.len(), "{query} at {node}");
            assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "{query} at {node}");
        }
        let of_both = format!("/orders?customer={}&status=placed", customer(3));
        let placed = self.of_customer(&customer(3)).values().filter(|status| **status == "Placed").count();
        assert_eq!(pages(callers, node, &of_both).await.len(), placed);
        for nothing in ["/orders?status=new&undelivered=true", "/orders/customer/nobody"] {
            assert_eq!(callers.get(node, nothing).await.body, json!([]), "{nothing}");
        }
    }
}

/// A16: while the same customers place orders, pages contain every earlier order exactly once.
pub async fn pages_list_every_order_once_while_orders_are_placed(callers: &HttpClient, shop: &PlacedOrders) {
    shop.fill(callers, 0..120).await;
    let done = AtomicBool::new(false);
    let filling = async {
        shop.fill(callers, 120..240).await;
        done.store(true, Ordering::Relaxed);
    };
    let reading = async {
        let mut rounds = 0;
        while !done.load(Ordering::Relaxed) || rounds < CUSTOMERS {
            let by = customer(rounds);
            let before = shop.of_customer(&by);
            let found = refs(&pages(callers, rounds, &format!("/orders/customer/{by}?limit=5")).await);
            let unique: BTreeSet<_> = found.iter().cloned().collect();
            assert_eq!(unique.len(), found.len(), "{by}: an order is listed twice");
            let missing: Vec<_> = before.keys().filter(|name| !unique.contains(*name)).collect();
            assert!(missing.is_empty(), "{by}: {missing:?} are missing");
            rounds += 1;
        }
    };
    futures::join!(filling, reading);
    shop.check_all(callers).await;
}

/// Orders created with `batch_init` are in lists, changed or not.
pub async fn seeded_orders_are_found_by_customer_and_status(callers: &HttpClient) {
    const N: usize = 60;
    const USERS: usize = 4;
    for round in 0..2 {
        let made = callers.post(round, &format!("/orders/batch_init/{N}/5/{USERS}/3")).await;
        assert_eq!(made.status, 200, "{made:?}");
        let cancel = |id| async move { callers.post(id, &format!("/orders/cancel/{id}")).await };
        let cancelled = (0..N).step_by(7).map(cancel);
        assert!(all(CONCURRENCY, cancelled).await.iter().all(|answer| answer.status == 200));
        let detail = |id| async move { callers.get(id, &format!("/orders/detail/{id}")).await };
        let details = all(CONCURRENCY, (0..N).map(detail)).await;
        let text = |detail: &HttpResponse, name: &str| detail.body[name].as_str().expect("a text").to_owned();
        for user in 0..USERS {
            let own = details.iter().filter(|detail| text(detail, "customerId") == user.to_string());
            let expected: BTreeSet<_> = own.map(|detail| text(detail, "orderRef")).collect();
            let found = refs(&pages(callers, user, &format!("/orders/customer/{user}?limit=4")).await);
            assert_eq!(found.len(), expected.len(), "customer {user}");
            assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "customer {user}");
        }
        let cancelled = details.iter().filter(|detail| text(detail, "status") == "cancelled").count();
        assert_eq!(cancelled, N.div_ceil(7));
        let new = refs(&pages(callers, 1, "/orders?status=new&limit=40").await);
        let expected = details.iter().filter(|detail| text(detail, "status") == "open");
        let expected: BTreeSet<_> = expected.map(|detail| text(detail, "orderRef")).collect();
        assert_eq!(new.into_iter().collect::<BTreeSet<_>>(), expected);
    }
}

/// Orders are found by date, both ends of the range included. Short ranges use the view, long ones read all orders.
pub async fn orders_are_found_by_date(callers: &HttpClient, year: u32) {
    let at = |day: usize, time: &str| format!("{year}-03-{:02}T{time}Z", day + 1);
    let place = |number: usize| {
        let date = at(number % 30, if number.is_multiple_of(2) { "00:00:00" } else { "23:59:59.999999" });
        async move {
            let body = json!({ "netTotal": "1.00", "customerId": customer(number), "orderDate": date });
            let key = format!("{year}-{number}");
            let placed = callers.retry(number, "POST", "/orders/value", &key, Some(&body)).await;
            (date, placed.body["orderRef"].as_str().unwrap_or_else(|| panic!("{placed:?}")).to_owned())
        }
    };
    let placed = all(CONCURRENCY, (0..60).map(place)).await;
    let day = |day: usize| format!("{year}-03-{:02}", day + 1);
    let ranges = [
        (format!("from={}&to={}", day(4), day(4)), at(4, "00:00:00"), at(4, "23:59:59.999999")),
        (format!("from={}&to={}", day(2), day(9)), at(2, "00:00:00"), at(9, "23:59:59.999999")),
        (format!("from={}&to={}", at(2, "00:00:01"), at(4, "00:00:00")), at(2, "00:00:01"), at(4, "00:00:00")),
        (format!("from={year}-01-01&to={year}-12-31"), at(0, "00:00:00"), at(29, "23:59:59.999999")),
        (format!("from={}&to={}", day(9), day(2)), at(9, "00:00:00"), at(2, "00:00:00")),
    ];
    for (node, (query, from, to)) in ranges.into_iter().enumerate() {
        let within = placed.iter().filter(|(date, _)| (&from..=&to).contains(&date)).map(|(_, name)| name.clone());
        let expected: BTreeSet<_> = within.collect();
        let found = refs(&pages(callers, node, &format!("/orders?{query}&limit=10")).await);
        assert_eq!(found.len(), expected.len(), "{query}");
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "{query}");
    }
    let both = format!("/orders?from={}&to={}&customer={}&status=placed", day(0), day(29), customer(3));
    assert_eq!(pages(callers, 0, &both).await.len(), (0..60).filter(|number| number % CUSTOMERS == 3).count());
    assert_eq!(callers.get(0, "/orders?from=soon").await.problem(), "malformed");
}

/// Deliveries are found by day and by state.
pub async fn deliveries_are_found_by_day_and_state(callers: &HttpClient) {
    let user = callers.user(1000).await;
    let item = callers.item(1, 100).await;
    let orders = super::create_orders(callers, 8, &vec![user; 12], &item).await;
    for (turn, order) in orders.iter().enumerate() {
        assert_eq!(callers.post(turn, &format!("/orders/checkout/{order}")).await.status, 200);
        if turn < 5 {
            assert_eq!(callers.post(turn, &format!("/orders/deliver/{order}")).await.status, 200);
        }
    }
    for (state, many) in [("delivered", 5), ("scheduled", 7)] {
        let are_there = |found: &Value| found.as_array().is_some_and(|found| found.len() == many);
        callers.wait_for(0, &format!("/deliveries?state={state}"), are_there).await;
    }
    let whole = pages(callers, 0, "/deliveries").await;
    assert_eq!(whole.len(), orders.len(), "{whole:?}");
    let day = whole[0]["day"].as_str().expect("a day").to_owned();
    for node in 0..callers.nodes() {
        for (query, many) in [
            (format!("day={day}"), whole.iter().filter(|delivery| delivery["day"] == *day).count()),
            ("state=scheduled".to_owned(), 7),
            ("state=Delivered".to_owned(), 5),
            ("day=1999-12-31".to_owned(), 0),
        ] {
            let found = pages(callers, node, &format!("/deliveries?{query}&limit=4")).await;
            assert_eq!(found.len(), many, "{query}: {found:?}");
            assert!(found.iter().all(|delivery| whole.contains(delivery)), "{query}: {found:?}");
        }
    }
}

/// If no node can store its views, these lists fail with 503, and everything else works. Then every node builds its
/// missing view again.
pub async fn lists_fail_without_views_while_orders_are_placed(
    cluster: &mut Cluster,
    callers: &HttpClient,
    shop: &PlacedOrders,
) {
    let folders: Vec<_> = cluster.nodes.iter().map(|node| node.data.join("views")).collect();
    cluster.kill_all();
    for views in &folders {
        fs::remove_dir_all(views).expect("the node is down");
        fs::write(views, b"a file in its place").expect("it can be written");
    }
    cluster.start_all();
    let path = &format!("/orders/customer/{}", customer(0));
    for refused in all(callers.nodes(), (0..callers.nodes()).map(|node| callers.get(node, path))).await {
        let why = refused.body["detail"].as_str().unwrap_or_default();
        assert_eq!((refused.status, refused.problem()), (503, "no-quorum"), "{refused:?}");
        assert!(why.contains("view \"states\" is ") && why.contains("records that this read needs"), "{why}");
        assert!(refused.header("retry-after").is_some(), "{refused:?}");
    }
    for node in 0..callers.nodes() {
        let whole = callers.get(node, "/orders?limit=5").await;
        assert_eq!(whole.body.as_array().map(Vec::len), Some(5), "this list needs no view: {whole:?}");
    }
    shop.fill(callers, 240..250).await;
    // A running node tries again after a growing pause; a restarted one at once.
    cluster.kill_all();
    for views in &folders {
        fs::remove_file(views).expect("the file exists");
    }
    cluster.start_all();
    for node in &cluster.nodes {
        wait_for_view(node);
        assert_eq!(rebuilds(node.ports.http, node.id, VIEW, "missing"), 1);
    }
    shop.check_all(callers).await;
}

/// Waits until the view of a node follows the log. Then it was read from disk and verified, or built again.
fn wait_for_view(node: &NodeProcess) {
    wait_until("a view to follow the log", || {
        let (_, checks) = http_get(node.ports.http, "/readyz?verbose")?;
        if checks.contains("view states: following") { Ok(()) } else { Err(checks) }
    });
}

/// F47: a node's view is replaced by one that is ahead of its log or by an older copy, or it is damaged. Afterwards its
/// lists are right.
pub async fn lists_are_right_after_views_are_replaced_or_damaged(
    cluster: &mut Cluster,
    callers: &HttpClient,
    shop: &PlacedOrders,
) {
    // Node 1 misses some orders, and then gets the view of node 2, which has them.
    cluster.node(1).kill();
    shop.fill(&callers.without_node(0), 250..270).await;
    // This read waits until the view of node 2 has all orders. A node that shuts down flushes its views.
    assert_eq!(callers.get(1, "/orders?status=placed").await.status, 200);
    cluster.node(2).terminate();
    cluster.node(2).wait().assert(0, &[]);
    let [first, second] = [0, 1].map(|node| store(&cluster.nodes[node].data.join("views"), VIEW));
    let replace = |own: &Path, other: &Path| {
        fs::remove_dir_all(own).expect("the node is down");
        copy(other, own);
    };
    replace(&first, &second);
    let old = cluster.dir().join("an-older-copy");
    copy(&second, &old);
    cluster.start_all();
    wait_for_view(&cluster.nodes[0]);
    shop.check_all(callers).await;

    // Node 2 gets its view of that time again. The view of node 1 is damaged.
    shop.fill(callers, 270..290).await;
    cluster.node(2).kill();
    replace(&store(&cluster.nodes[1].data.join("views"), VIEW), &old);
    cluster.with_node_down(1, |views| corrupt(&store(views, VIEW)));
    wait_for_view(&cluster.nodes[0]);
    let http = cluster.nodes[0].ports.http;
    let reasons = ["unopenable", "damaged", "failed", "panicked"];
    let rebuilt: u64 = reasons.iter().map(|reason| rebuilds(http, 1, VIEW, reason)).sum();
    assert!(rebuilt >= 1, "{}", cluster.logs());
    shop.check_all(callers).await;
}
