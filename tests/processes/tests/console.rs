//! Tests the web console with a real browser and real nodes. They need Chromium and its driver: `.ci/run console`
//! installs both and runs the test.
//!
//! `CORDUROY_PICTURES=DIR` saves screenshots of all pages: in light and dark colours, and in the size of a phone.
use crate::harness::{AssertNode as _, Browser, Cluster, HttpClient};
use serde_json::{Value, json};
use std::{path::PathBuf, time::Duration};

/// All services except `voucher`.
const SHOP: &[&str] = &["order", "payment", "stock", "delivery", "campaign", "activity", "account", "webhook"];
/// Index of the only node that runs the voucher service.
const VOUCHERS: usize = 2;
/// Maximum age of events in the voucher service. Older ones become dead letters.
const MAX_AGE: Duration = Duration::from_secs(2);

const PAGES: [&str; 33] = [
    "/",
    "/_corduroy/console/topics",
    "/_corduroy/console/topics/order",
    "/_corduroy/console/topics/order?text=Order&header=traceparent",
    "/_corduroy/console/topics/order/0",
    "/_corduroy/console/topics/order/0?from=0",
    "/_corduroy/console/topics/order/0?at=2024-01-01T00:00",
    "/_corduroy/console/consumers",
    "/_corduroy/console/consumers/order?kind=service&name=payment",
    "/_corduroy/console/groups",
    "/_corduroy/console/requests",
    "/_corduroy/console/why",
    "/_corduroy/console/latency",
    "/_corduroy/console/disks",
    "/_corduroy/console/elections",
    "/_corduroy/console/backups",
    "/_corduroy/console/dead-letters",
    "/_corduroy/console/errors",
    "/_corduroy/console/audit",
    "/_corduroy/console/webhooks",
    "/_corduroy/docs",
    "/_corduroy/console/timers",
    "/_corduroy/console/orders",
    "/_corduroy/console/orders?status=Placed",
    "/_corduroy/console/vouchers",
    "/_corduroy/console/stock",
    "/_corduroy/console/payments",
    "/_corduroy/console/deliveries",
    "/_corduroy/console/campaigns",
    "/_corduroy/console/activity",
    "/_corduroy/console/sagas",
    "/_corduroy/console/states?service=order",
    "/_corduroy/console/states?service=stock",
];

/// A3, and the tasks of operators.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn shop_can_be_operated_in_a_browser() {
    let lines = format!("[subscription.voucher]\nmax_age = \"{}ms\"\n", MAX_AGE.as_millis());
    let mut cluster = Cluster::of(&[Some(SHOP), Some(SHOP), Some(&["voucher"])], &lines);
    cluster.start_all();
    let client = HttpClient::of(&cluster);
    let browser = Browser::start().await;
    let node = format!("http://127.0.0.1:{}", cluster.nodes[0].ports.http);
    let (_, line) = crate::harness::http_get(cluster.nodes[0].ports.http, "/").unwrap();
    assert!(line.starts_with("shop: node 1"), "other clients than browsers get plain text: {line}");
    let sample = create_sample_data(&client).await;
    cluster.settle().await;

    let pages: Vec<String> = PAGES
        .iter()
        .map(|page| (*page).to_owned())
        .chain([
            format!("/_corduroy/console/orders/{}", sample.order),
            format!("/_corduroy/console/why?key=order/{}", sample.order),
            format!("/_corduroy/console/states/order/{}", sample.order),
            format!("/_corduroy/console/topics/order?key={}", sample.order),
            format!("/_corduroy/console/payments?user={}", sample.user),
            format!("/_corduroy/console/stock?item={}", sample.item),
        ])
        .collect();
    check_pages_write_nothing(&browser, &client, &node, &pages).await;
    add_and_deliver_order(&browser, &node).await;
    check_updates_keep_focus_and_input(&browser, &node).await;
    create_topic_append_search_and_reset_a_cursor(&browser, &cluster, &node).await;
    check_open_record_survives_updates_and_errors(&browser, &node).await;
    check_failed_updates_are_reported(&browser, &node).await;
    detect_dead_node_and_redrive_dead_letter(&browser, &mut cluster, &node).await;
    // Discards the failed requests from the time in which a node was dead.
    browser.take_console_errors().await;
    if picture_folder().is_some() {
        save_pictures(&browser, &node, &pages).await;
    }
    check_pages_without_quorum(&browser, &mut cluster, &node).await;
}

/// A reader signs in with a link, and gets no link or button that would be refused. An administrator signs in with a
/// token.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn signed_in_browser_gets_only_permitted_pages_and_buttons() {
    let mut cluster = Cluster::of(&[None], "");
    let admin = cluster.secure().root_token();
    cluster.start_all();
    let reader = cluster.admin().create_access("reader", &["reader".to_owned()], None).await;
    let reader = reader.expect("the node is ready").token;
    let port = cluster.nodes[0].ports.http;
    let client = HttpClient::at(port);
    let node = format!("http://127.0.0.1:{port}");
    let browser = Browser::start().await;
    let post = async |path: &str, token: &str, body: Value| {
        let authorization = format!("Bearer {token}");
        let headers = [("authorization", authorization.as_str())];
        client.ask(0, "POST", path, &headers, Some(&body)).await.expect("the node runs").body
    };
    post("/orders/value", admin.as_str(), json!({ "netTotal": 150 })).await;

    browser.open(&format!("{node}/_corduroy/sign-in")).await;
    browser.wait_for("document.querySelector('[name=token]')").await;
    let code = post("/_corduroy/sign-in/codes", reader.as_str(), json!({})).await;
    // Only the fragment of the address changes, so the browser does not load the page again.
    browser.open(&format!("{node}/_corduroy/sign-in#{}", code["code"].as_str().expect("a code"))).await;
    browser.wait_for("document.querySelector('.where')?.innerText.includes('Signed in as reader')").await;
    let links = browser.run("return [...document.querySelectorAll('nav a')].map((link) => link.href)").await;
    let links: Vec<&str> = links.as_array().expect("a list").iter().filter_map(Value::as_str).collect();
    assert!(links.len() > 5, "{links:?}");
    for link in links {
        browser.open(link).await;
        browser.wait_for("document.querySelector('main h1') && document.readyState === 'complete'").await;
        let refused = browser.run("return document.querySelector('.trouble, main form[method=post]')?.innerText").await;
        assert_eq!(refused, Value::Null, "{link}");
    }

    browser.click("[action='/_corduroy/sign-out'] button").await;
    browser.wait_for("document.querySelector('[name=token]')").await;
    browser.fill("[name=token]", admin.as_str()).await;
    browser.click("button").await;
    browser.wait_for("document.querySelector('.where')?.innerText.includes('Signed in as cluster-key')").await;
    browser.open(&format!("{node}/_corduroy/console/orders")).await;
    let (order, _) = newest_order(&browser).await;
    deliver(&browser, &order).await;

    // A page that is open in another window notices the end of the session.
    let first = browser.open_window().await;
    browser.open(&node).await;
    browser.click("[action='/_corduroy/sign-out'] button").await;
    browser.switch_to_window(&first).await;
    browser.wait_for("location.pathname === '/_corduroy/sign-in' && document.querySelector('[name=token]')").await;
}

/// Ids of an order and its parts, for the pages that show one of them.
struct SampleData {
    order: String,
    user: String,
    item: String,
}

/// Creates data for every page: an item, a user, a paid order, a campaign and an event.
async fn create_sample_data(client: &HttpClient) -> SampleData {
    let item = client.item(5, 50).await;
    let user = client.user(100).await;
    let order = client.order(&user, &[(&item, 3)]).await;
    assert_eq!(client.post(0, &format!("/orders/checkout/{order}")).await.status, 200);
    let campaign = json!({ "name": "Winter", "startDate": "2024-01-01T00:00:00Z", "endDate": "2099-01-01T00:00:00Z" });
    assert_eq!(client.ask(0, "POST", "/campaign-events", &[], Some(&campaign)).await.unwrap().status, 201);
    let mut event = campaign;
    event["campaignEventId"] = json!(0);
    assert_eq!(client.ask(1, "POST", "/events", &[], Some(&event)).await.unwrap().status, 201);
    SampleData { order, user, item }
}

/// Every page loads without errors in the browser, fits on a phone, and appends nothing to any topic.
async fn check_pages_write_nothing(browser: &Browser, client: &HttpClient, node: &str, pages: &[String]) {
    let ends = async || {
        let cluster = client.get(0, "/_corduroy/cluster").await.body;
        let partitions = cluster["partitions"].as_array().unwrap().clone();
        partitions.iter().map(|partition| partition["endOffset"].clone()).collect::<Vec<Value>>()
    };
    let before = ends().await;
    assert!(before.len() > 20, "{before:?}");
    for page in pages {
        browser.set_screen(390, 800, false).await;
        browser.open(&format!("{node}{page}")).await;
        browser.wait_for("document.querySelector('h1') && document.readyState === 'complete'").await;
        assert_eq!(browser.run("return document.querySelector('.trouble')?.innerText").await, Value::Null, "{page}");
        let wide = browser.run("return document.documentElement.scrollWidth - innerWidth").await;
        assert!(wide.as_i64().unwrap() <= 0, "{page} is {wide} pixels wider than a phone");
        assert_eq!(browser.take_console_errors().await, [""; 0], "{page}");
    }
    assert_eq!(ends().await, before);
}

/// Adds an order with an empty total, which means 150.00, and delivers it. An open page of vouchers shows the new
/// voucher without a reload, and can redeem it.
async fn add_and_deliver_order(browser: &Browser, node: &str) {
    browser.set_screen(1280, 800, false).await;
    browser.open(&format!("{node}/_corduroy/console/vouchers")).await;
    browser.run("window.isTheSame = true").await;
    let vouchers = browser.open_window().await;

    browser.open(&format!("{node}/_corduroy/console/orders")).await;
    assert_eq!(browser.run("return document.querySelector('[name=total]').value").await, "150");
    browser.fill("[name=total]", "").await;
    browser.click("[action='/add-order'] button").await;
    let (order, row) = newest_order(browser).await;
    assert!(["150.00", "19 %", "178.50"].iter().all(|text| row.contains(text)), "{row}");
    deliver(browser, &order).await;
    // An invalid amount creates no order, and the page names the field.
    browser.fill("[name=total]", "99.999").await;
    browser.click("[action='/add-order'] button").await;
    browser.wait_for("document.querySelector('.trouble')?.innerText.includes('netTotal')").await;
    assert_eq!(browser.take_console_errors().await.len(), 1, "the browser must log the refused request");

    browser.switch_to_window(&vouchers).await;
    browser.wait_for("document.querySelector('[id^=redeem-]')").await;
    assert_eq!(browser.run("return window.isTheSame").await, true, "the page was reloaded");
    browser.click("[id^=redeem-]").await;
    browser.wait_for("document.querySelector('tbody') && !document.querySelector('[id^=redeem-]')").await;
}

/// Waits for an undelivered order at the top of the list. Returns its id and the text of its row.
async fn newest_order(browser: &Browser) -> (String, String) {
    browser.wait_for("document.querySelector('tbody tr [id^=deliver-]')").await;
    let row = browser.run("const row = document.querySelector('tbody tr'); return [row.id, row.innerText]").await;
    let text = |place: usize| row[place].as_str().unwrap().to_owned();
    (text(0).strip_prefix("order-").unwrap().to_owned(), text(1))
}

/// Clicks the button that delivers an order, and waits until the list shows the time of delivery.
async fn deliver(browser: &Browser, order: &str) {
    browser.click(&format!("[id='deliver-{order}']")).await;
    browser.wait_for(&format!("document.querySelector('[id=\"order-{order}\"] td:last-child time')")).await;
}

/// Ends with the first page, which shows the appends and the lag of the cursor.
async fn create_topic_append_search_and_reset_a_cursor(browser: &Browser, cluster: &Cluster, node: &str) {
    let shows = async |text: &str| {
        browser.wait_for(&format!("document.querySelector('main')?.innerText.includes({text:?})")).await
    };
    browser.open(&format!("{node}/_corduroy/console/topics")).await;
    browser.click("#new-topic").await;
    browser.fill("[name=name]", "clicks").await;
    browser.fill("[name=days]", "7").await;
    save_picture(browser, "create-topic").await;
    browser.click("#create").await;
    browser.wait_for("document.querySelector('#topic-clicks')?.innerText.includes('7.0 days')").await;
    browser.open(&format!("{node}/_corduroy/console/topics/clicks/0")).await;
    for (offset, key) in ["ada", "bob", "ada"].into_iter().enumerate() {
        browser.click("#new-record").await;
        browser.fill(".panel [name=key]", key).await;
        browser.fill("[name=value]", "clicked").await;
        save_picture(browser, "append").await;
        browser.click("#append").await;
        browser
            .wait_for(&format!("document.querySelector('#record-{offset}') && !document.querySelector('.panel').open"))
            .await;
    }
    shows("Offsets 0 to 2.").await;
    browser.fill("[role=search] input", "ada").await;
    browser.click("#find").await;
    browser
        .wait_for("[...document.querySelectorAll('tbody tr')].map((row) => row.id).join() === 'record-0-2,record-0-0'")
        .await;

    let client = cluster.client().await;
    let fence = client.acquire_cursor("clicks", 0, "mailer").await.unwrap().fence;
    client.commit_cursor("clicks", 0, "mailer", 3, fence).await.unwrap();
    let offset = async || client.cursor("clicks", 0, "mailer", &Default::default()).await.unwrap().unwrap().offset;
    browser.open(&format!("{node}/_corduroy/console/consumers/clicks?name=mailer&to=2024-01-01T00:00")).await;
    shows("3 \u{2192} 0").await;
    save_picture(browser, "reset").await;
    assert_eq!(offset().await, 3, "it asks first");
    browser.click("#reset").await;
    browser.wait_for("document.querySelector('#preview') && !document.querySelector('#reset')").await;
    assert_eq!(offset().await, 0);

    let mut member = client.group("indexer").topic("clicks").join().await.unwrap();
    member.next().await.unwrap().unwrap();
    browser.open(&format!("{node}/_corduroy/console/groups")).await;
    shows("stable").await;
    save_picture(browser, "groups").await;
    browser.click("tbody a").await;
    shows("127.0.0.1").await;
    save_picture(browser, "group").await;
    member.close().await.unwrap();

    browser.open(&format!("{node}/_corduroy/console/nosuch")).await;
    shows("There is no such page").await;
    browser.open(node).await;
    shows("3 records").await;
    browser.wait_for("document.querySelector('#rates canvas')").await;

    count_updates(browser).await;
    browser.wait_for("window.renewed >= 1").await;
    let has_chart = browser.run("return document.querySelector('#rates canvas')?.checkVisibility()").await;
    assert_eq!(has_chart, true, "an update has removed the chart");
}

/// From now on, `window.renewed` counts the updates of the page.
async fn count_updates(browser: &Browser) {
    browser.run("window.renewed = 0; document.addEventListener('htmx:after:swap', () => window.renewed++)").await;
}

/// Live updates of a page keep the focus and the text that was typed.
async fn check_updates_keep_focus_and_input(browser: &Browser, node: &str) {
    browser.open(&format!("{node}/_corduroy/console/orders")).await;
    browser.fill("[name=customer]", "ada").await;
    count_updates(browser).await;
    browser.wait_for("window.renewed >= 2").await;
    let kept = browser.run("return [document.activeElement.name, document.activeElement.value]").await;
    assert_eq!(kept, json!(["customer", "ada"]));
    browser.run("document.querySelector('tbody a').focus(); window.focused = document.activeElement.href; window.renewed = 0").await;
    browser.wait_for("window.renewed >= 2").await;
    assert_eq!(browser.run("return document.activeElement.href === window.focused").await, true);
}

/// A record that the user has opened stays open during updates. Error pages do not replace it.
async fn check_open_record_survives_updates_and_errors(browser: &Browser, node: &str) {
    let is_open = async || browser.run("return document.querySelector('#live details')?.open").await == true;
    browser.open(&format!("{node}/_corduroy/console/topics/clicks/0")).await;
    browser.run("document.querySelector('#live details').open = true").await;
    count_updates(browser).await;
    browser.wait_for("window.renewed >= 1").await;
    assert!(is_open().await, "an update has closed the record");

    browser.run("const real = fetch; window.fetch = (_, request) => real('/_corduroy/console/nosuch', request)").await;
    browser.wait_for("!document.querySelector('#lost').hidden").await;
    assert!(is_open().await, "an error page has replaced the record");
}

/// A page whose updates fail gives the reason, also if the user has scrolled down.
async fn check_failed_updates_are_reported(browser: &Browser, node: &str) {
    let page = format!("{node}/_corduroy/console/topics/clicks/0");
    let says = |text: &str| format!("document.querySelector('#lost:not([hidden])')?.innerText.includes('{text}')");

    browser.open(&page).await;
    browser.run("const real = fetch; window.fetch = (_, request) => real('../deleted/0', request)").await;
    browser.wait_for(&says("deleted")).await;

    // The request ends neither with an answer nor with an error, like one to a node that hangs.
    browser.open(&page).await;
    browser.run("window.fetch = () => new Promise(() => {})").await;
    browser.run("document.querySelector('main').style.height = '9000px'; scrollTo(0, 4000)").await;
    browser.wait_for(&says("Connection lost")).await;
    assert_eq!(browser.run("return document.querySelector('#lost').getBoundingClientRect().top >= 0").await, true);
}

/// Kills the voucher node and delivers an order. When the node is back, the event is too old and becomes a dead letter.
/// Redriving it creates the voucher.
async fn detect_dead_node_and_redrive_dead_letter(browser: &Browser, cluster: &mut Cluster, node: &str) {
    browser.open(node).await;
    browser.run("window.isTheSame = true").await;
    browser.wait_for("document.querySelector('#node-3 .state:not(.bad)')").await;
    cluster.nodes[VOUCHERS].kill();
    browser.wait_for("document.querySelector('#node-3').innerText.includes('unreachable')").await;
    browser.wait_for("document.querySelector('#topic-voucher .bad')").await;
    browser.wait_for("document.querySelector('#verdict.bad') && document.querySelector('#node-down.bad')").await;
    assert_eq!(browser.run("return window.isTheSame").await, true, "the page was reloaded");

    browser.open(&format!("{node}/_corduroy/console/orders")).await;
    browser.click("[action='/add-order'] button").await;
    let (order, _) = newest_order(browser).await;
    deliver(browser, &order).await;
    tokio::time::sleep(MAX_AGE).await;
    cluster.nodes[VOUCHERS].start();
    cluster.nodes[VOUCHERS].wait_ready();

    browser.open(&format!("{node}/_corduroy/console/dead-letters")).await;
    browser.wait_for("document.querySelector('[id^=letter-voucher-]')?.innerText.includes('expired')").await;
    save_picture(browser, "dead-letters").await;
    browser.click("[id^=letter-voucher-] a").await;
    browser.wait_for("document.querySelector('pre')?.innerText.includes('Consider')").await;
    save_picture(browser, "dead-letter").await;
    browser.open(&format!("{node}/_corduroy/console/dead-letters")).await;
    browser.wait_for("document.querySelector('[id^=letter-] a') && document.readyState === 'complete'").await;
    browser.click("[id^=redrive-voucher-]").await;
    browser.wait_for("document.querySelector('.empty')").await;
    browser.open(&format!("{node}/_corduroy/console/vouchers?redeemed=false")).await;
    browser.wait_for(&format!("document.querySelector('a[href$=\"{order}\"]')")).await;
}

/// Two nodes have replicas of the orders. When one of them is killed, the other shows its own data and a notice. When
/// that is killed too, the open page reports the lost connection.
async fn check_pages_without_quorum(browser: &Browser, cluster: &mut Cluster, node: &str) {
    cluster.nodes[1].kill();
    browser.open(&format!("{node}/_corduroy/console/orders")).await;
    browser
        .wait_for("document.querySelector('#old .notice') && document.querySelectorAll('tbody tr').length >= 3")
        .await;
    for page in ["topics", "topics/order", "topics/order/0", "orders"] {
        browser.open(&format!("{node}/_corduroy/console/{page}")).await;
        // An age of ten digits counts from 1970.
        browser
            .wait_for(r"/^No quorum\D*(\d{1,9} s old.)?$/.test(document.querySelector('#old .notice')?.innerText)")
            .await;
    }
    browser.wait_for("document.querySelector('#lost').hidden").await;
    cluster.nodes[0].kill();
    browser.wait_for("!document.querySelector('#lost').hidden").await;
}

/// The folder for screenshots. `None`: they are not wanted.
fn picture_folder() -> Option<PathBuf> {
    std::env::var_os("CORDUROY_PICTURES").map(PathBuf::from)
}

/// Saves a screenshot of the current page, if wanted.
async fn save_picture(browser: &Browser, name: &str) {
    if let Some(folder) = picture_folder() {
        browser.save_screenshot(&folder.join(format!("{name}.png"))).await;
    }
}

/// Saves screenshots of all pages in three styles.
async fn save_pictures(browser: &Browser, node: &str, pages: &[String]) {
    for (name, width, dark) in [("light", 1280, false), ("dark", 1280, true), ("phone", 390, false)] {
        browser.set_screen(width, 844, dark).await;
        for (number, page) in pages.iter().enumerate() {
            browser.open(&format!("{node}{page}")).await;
            let title = browser.run("return document.querySelector('h1').innerText.replace(/\\W+/g, '-')").await;
            save_picture(browser, &format!("{number:02}-{}-{name}", title.as_str().unwrap())).await;
        }
    }
}
