//! A50 with real nodes: state that was restored from a checkpoint equals state from the whole log.
//!
//! While customers buy, nodes 1 and 2 are stopped in turn, which writes checkpoints, and restarted. Node 3 has none. At
//! the end all nodes are killed and restarted. Then all must give equal answers, whichever of them lead.
use crate::harness::{
    AssertExit as _, AssertNode as _, Cluster, HttpClient, HttpResponse, NodeProcess, TEST_TIMEOUT, free_ports,
};
use futures::{StreamExt as _, future, stream};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

/// An election takes longer than the maximum age of events in the account service, so that some events expire.
const CONFIG: &str = "\
[timing]
election_min = \"1500ms\"
election_max = \"2s\"
[subscription.account]
max_age = \"1s\"
";
const CUSTOMERS: usize = 8;
/// Pause between the orders of a customer.
const PAUSE: Duration = Duration::from_millis(300);
/// Maximum number of concurrent requests.
const AT_ONCE: usize = 16;

/// A POST request with its idempotency key and its answer.
#[derive(Debug)]
struct AnsweredRequest {
    path: String,
    key: String,
    answer: HttpResponse,
}

/// Places, pays and delivers one order after the other until `closed` is set. Returns all requests.
async fn buy(client: HttpClient, user: String, item: String, closed: Arc<AtomicBool>) -> Vec<AnsweredRequest> {
    let mut requests: Vec<AnsweredRequest> = Vec::new();
    while !closed.load(Ordering::Relaxed) {
        let mut post = async |path: String| {
            let key = format!("{user}-{}", requests.len());
            let answer = client.retry(requests.len(), "POST", &path, &key, None).await;
            requests.push(AnsweredRequest { path, key, answer: answer.clone() });
            answer
        };
        let created = post(format!("/orders/create/{user}")).await;
        let order = created.body["order_id"].as_str().unwrap_or_else(|| panic!("{created:?}")).to_owned();
        post(format!("/orders/addItem/{order}/{item}")).await;
        if post(format!("/orders/checkout/{order}")).await.status == 200 {
            post(format!("/orders/deliver/{order}")).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
    requests
}

/// The checkpoint files below a folder.
fn checkpoints(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).expect("readable").map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            found.extend(checkpoints(&path));
        } else if path.extension().is_some_and(|extension| extension == "ckpt") {
            found.push(path);
        }
    }
    found
}

/// Stops a node, which writes checkpoints, and starts it from these.
fn restart_from_checkpoints(node: &mut NodeProcess) {
    node.terminate();
    node.wait().assert(0, &[]);
    node.start();
    node.wait_ready();
}

/// Pauses leaders of the account service in turn, until events expire there and a dead letter blocks later events.
async fn let_events_expire(cluster: &Cluster, client: &HttpClient) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    for partition in (0..4).cycle() {
        let Some(leader) = cluster.leaders_of("account").await[partition] else { continue };
        let leader = cluster.nodes.iter().find(|node| node.id == leader).unwrap();
        assert!(leader.pause());
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(leader.resume());
        tokio::time::sleep(Duration::from_millis(500)).await;
        let letters = client.get(0, "/_corduroy/dead-letters").await.body;
        let blocks_events = |letter: &Value| letter["blocked"].as_u64() > Some(0);
        if letters.as_array().is_some_and(|letters| letters.iter().any(blocks_events)) {
            return;
        }
        assert!(Instant::now() < deadline, "no dead letter blocks events: {letters}");
    }
}

/// The answers of one node, by path. With `consistency=stale` a node answers from its own replicas.
async fn read_paths(client: &HttpClient, node: usize, paths: &[String]) -> BTreeMap<String, Value> {
    let asked = paths.iter().map(|path| async move {
        let answer = client.get(node, path).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        (path.clone(), answer.body)
    });
    stream::iter(asked).buffer_unordered(AT_ONCE).collect().await
}

/// Waits until all nodes give equal answers, and returns these by path.
async fn wait_until_equal(client: &HttpClient, paths: &[String]) -> BTreeMap<String, Value> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let nodes = future::join_all((0..client.nodes()).map(|node| read_paths(client, node, paths))).await;
        let differs = |path: &&String| nodes.iter().any(|node| node[*path] != nodes[0][*path]);
        let Some(path) = paths.iter().find(differs) else { return nodes.into_iter().next().unwrap() };
        let each: Vec<_> = nodes.iter().map(|node| node[path].to_string()).collect();
        assert!(Instant::now() < deadline, "{path} differs:\n{}", each.join("\n"));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Paths of everything the requests may have changed, each with `consistency=stale`: orders, users, the item and all
/// lists.
fn paths(requests: &[AnsweredRequest], users: &[String], item: &str) -> Vec<String> {
    let created = requests.iter().filter_map(|request| request.answer.body["order_id"].as_str());
    let mut orders: Vec<&str> = created.collect();
    orders.sort_unstable();
    orders.dedup();
    let lists =
        ["/_corduroy/timers", "/_corduroy/dead-letters", "/vouchers", "/orders", "/deliveries", "/_corduroy/webhooks"];
    let lists = lists.map(|list| format!("{list}?limit=10000"));
    let of_users = users.iter().flat_map(|user| [format!("/payment/find_user/{user}"), format!("/accounts/{user}")]);
    let mut paths: Vec<_> = orders.into_iter().map(|order| format!("/orders/detail/{order}")).collect();
    paths.extend(lists.into_iter().chain(of_users).chain([format!("/stock/find/{item}")]));
    paths
        .into_iter()
        .map(|path| format!("{path}{}consistency=stale", if path.contains('?') { '&' } else { '?' }))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_restored_from_checkpoints_equal_node_with_full_replay() {
    let mut cluster = Cluster::shop(CONFIG);
    let client = HttpClient::of(&cluster);
    // Nothing listens at this URL, so each delivered order leaves a timer: the webhook is retried after five minutes.
    let unreachable = format!("http://127.0.0.1:{}/", free_ports().http);
    let wanted = json!({ "url": unreachable, "topics": ["order"], "filter": { "types": ["OrderDelivered"] } });
    let subscribed = client.retry(0, "POST", "/_corduroy/webhooks", "subscription", Some(&wanted)).await;
    assert_eq!(subscribed.status, 201, "{subscribed:?}");
    let item = client.item(100, 1_000_000).await;
    let users = future::join_all((0..CUSTOMERS).map(|_| client.user(1_000_000))).await;

    let closed = Arc::<AtomicBool>::default();
    let buying = |user: &String| tokio::spawn(buy(client.clone(), user.clone(), item.clone(), closed.clone()));
    let customers: Vec<_> = users.iter().map(buying).collect();
    let_events_expire(&cluster, &client).await;
    for id in [1, 2] {
        tokio::task::block_in_place(|| restart_from_checkpoints(cluster.node(id)));
    }
    closed.store(true, Ordering::Relaxed);
    let requests: Vec<AnsweredRequest> =
        future::join_all(customers).await.into_iter().flat_map(Result::unwrap).collect();
    cluster.settle().await;
    cluster.kill_all();
    assert!(cluster.nodes[..2].iter().all(|node| !checkpoints(&node.data).is_empty()));
    assert_eq!(checkpoints(&cluster.node(3).data), Vec::<PathBuf>::new(), "node 3 must apply the whole log");
    tokio::task::block_in_place(|| cluster.start_all());

    let found = wait_until_equal(&client, &paths(&requests, &users, &item)).await;
    let list = |path: &str| found[&format!("{path}?limit=10000&consistency=stale")].as_array().unwrap().clone();
    let timers = list("/_corduroy/timers").len();
    let letters = list("/_corduroy/dead-letters");
    let blocked: u64 = letters.iter().filter_map(|letter| letter["blocked"].as_u64()).sum();
    println!("{} requests, {timers} timers, {} dead letters, {blocked} blocked", requests.len(), letters.len());
    assert!(timers > 0 && !letters.is_empty() && blocked > 0, "{timers} timers, {letters:?}");

    // Each node is stopped once, so leaders change. Every leader must repeat the stored answer to a known key.
    for gone in [3, 1, 2] {
        cluster.node(gone).kill();
        let others = client.without_node(usize::try_from(gone - 1).unwrap());
        let again = requests.iter().enumerate().map(|(at, request)| {
            let others = &others;
            async move {
                let again = others.retry(at, "POST", &request.path, &request.key, None).await;
                let known = again.header("idempotent-replay") == Some("true");
                assert!(
                    known && (again.status, &again.body) == (request.answer.status, &request.answer.body),
                    "{request:?}: {again:?}"
                );
            }
        });
        stream::iter(again).buffer_unordered(AT_ONCE).collect::<()>().await;
        tokio::task::block_in_place(|| cluster.start_all());
    }
    wait_until_equal(&client, &paths(&requests, &users, &item)).await;
}
