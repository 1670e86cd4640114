//! Tests of recent changes, records and console pages.
use super::{LiveNode, READY, Reply, ask_of, text};
use corduroy::axum::http::Method;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The lists have the current states, too.
pub(crate) async fn latest_changes_come_first(live: &LiveNode) {
    // A checkout is answered before payment and stock have settled its holds, which would be later changes.
    for path in ["/payment/latest", "/stock/latest"] {
        let has_holds =
            async || live.get(path).await.is(200).as_array().expect("a list").iter().any(|row| row["held"] != 0);
        let began = Instant::now();
        while has_holds().await {
            assert!(began.elapsed() < READY, "{path} still has holds");
            sleep(Duration::from_millis(20)).await;
        }
    }

    let first = async |path: &str| live.get(path).await.is(200)[0].clone();
    let placed = live.post("/orders/value", r#"{"netTotal":"7.50"}"#).await.is(201);
    let newest = first("/orders/latest").await;
    assert_eq!((&newest["orderId"], &newest["netTotal"]), (&placed["orderId"], &json!("7.50")));
    let older = text(&placed["orderId"]);
    let path = "/orders/latest?limit=2";
    let newer = live.post("/orders/value", "").await.is(201);
    assert_eq!(first(path).await["orderId"], newer["orderId"]);
    live.post(&format!("/orders/deliver/{older}"), "").await.is(200);
    let delivered = first(path).await;
    assert_eq!((text(&delivered["orderId"]), &delivered["deliverySent"]), (older, &json!(true)));
    assert_eq!(delivered, live.get(&format!("/orders/detail/{older}")).await.is(200));
    assert_eq!(live.get(path).await.is(200).as_array().map(Vec::len), Some(2));
    let listed = live.get("/orders/detail?status=fulfilled").await.is(200);
    assert!(listed.as_array().expect("a list").contains(&delivered), "{listed}");

    live.post("/stock/add/29/4", "").await.is(200);
    let item = json!({ "item_id": "29", "stock": 54, "held": 0, "sold": 0, "price": 3 });
    assert_eq!(first("/stock/latest").await, item);
    live.post("/payment/pay/19/40", "").await.is(200);
    assert_eq!(first("/payment/latest").await, json!({ "user_id": "19", "credit": 60, "held": 0, "spent": 40 }));
}

pub(crate) async fn records_are_found_by_offset_and_time(live: &LiveNode) {
    let cluster = live.get("/_corduroy/cluster").await.is(200);
    assert_eq!((&cluster["nodes"][0]["id"], cluster["nodes"].as_array().map(Vec::len)), (&json!(1), Some(1)));
    let of_orders = cluster["partitions"].as_array().expect("a list").iter().filter(|found| found["topic"] == "order");
    let fullest = of_orders.max_by_key(|found| found["endOffset"].as_u64()).expect("the topic has partitions");
    let path = format!("/_corduroy/topics/order/partitions/{}/records", fullest["partition"]);
    let all = live.get(&path).await.is(200);
    let end = all["end"].as_u64().expect("an offset");
    let records = all["records"].as_array().expect("a list");
    assert_eq!((all["start"].as_u64(), all["partitions"].as_u64()), (Some(0), Some(4)));
    let offsets: Vec<u64> = records.iter().filter_map(|record| record["offset"].as_u64()).collect();
    assert_eq!(offsets, (0..end).collect::<Vec<_>>());
    let of = async |query: &str| live.get(&format!("{path}?{query}")).await.is(200)["records"].clone();
    assert_eq!(of("from=2&limit=3").await, json!(records[2..5]));
    assert_eq!(of("from=-2").await, json!(records[records.len() - 2..]));
    assert_eq!(of(&format!("from={end}")).await, json!([]));
    for wanted in records.iter().step_by(3) {
        let since = records.iter().position(|record| record["time"] == wanted["time"]).expect("a listed record");
        assert_eq!(of(&format!("at={}&limit=1", text(&wanted["time"]))).await, json!([records[since]]));
    }
    assert_eq!(of("at=2999-01-01").await, json!([]));
    live.get(&format!("{path}?at=2999-01-01&from=0")).await.refuses(422, "rule-violated");

    let key = &records[0]["key"];
    let of_key = Vec::from_iter(records.iter().filter(|record| record["key"] == *key));
    assert!(of_key.len() < records.len());
    assert_eq!(of(&format!("key={}", text(key))).await, json!(of_key));
    live.get("/_corduroy/topics/order/partitions/4/records").await.refuses(404, "unknown-topic");
    live.get("/_corduroy/topics/nothing/partitions/0/records").await.refuses(404, "unknown-topic");
    live.get("/_corduroy/topics/order/partitions/x/records").await.refuses(400, "malformed");
}

pub(crate) async fn console_shows_orders_and_its_forms_take_effect_once(live: &LiveNode) {
    let page = live.get("/_corduroy/console/orders").await;
    let html = String::from_utf8_lossy(&page.body).into_owned();
    let newest = live.get("/orders/latest").await.is(200)[0]["orderRef"].clone();
    assert!(html.contains(text(&newest)) && html.contains("Grand total"), "{html}");
    assert!(page.header("content-security-policy").contains("default-src 'none'"));
    let missing = live.get("/_corduroy/console/orders/nothing").await;
    assert_eq!((missing.status.as_u16(), missing.header("content-type")), (404, "text/html; charset=utf-8"));
    assert!(String::from_utf8_lossy(&missing.body).contains("Unknown order"));

    let send = async |path: &str, headers: &[(&str, &str)], form: &str| -> Reply {
        ask_of(live.routes.clone(), Method::POST, path, headers, form).await
    };
    let count = async || live.get("/orders").await.is(200).as_array().map(Vec::len);
    let before = count().await;
    for _ in 0..2 {
        let added = send("/add-order", &[], "total=&key=of-the-form").await;
        assert_eq!((added.status.as_u16(), added.header("location")), (303, "/_corduroy/console/orders"));
    }
    assert_eq!(count().await, before.map(|before| before + 1), "the form was sent twice with the same key");
    let added = live.get("/orders/latest").await.is(200)[0].clone();
    assert_eq!((&added["netTotal"], &added["deliverySent"]), (&json!("150.00"), &json!(false)));
    let deliver = format!("/mark-as-delivered/{}", text(&added["orderId"]));
    send(&deliver, &[("sec-fetch-site", "cross-site")], "").await.refuses(403, "cross-site");
    assert_eq!(send(&deliver, &[("sec-fetch-site", "same-origin")], "").await.status.as_u16(), 303);
    let delivered: Value = live.get(&format!("/orders/detail/{}", text(&added["orderId"]))).await.is(200);
    assert_eq!(delivered["deliverySent"], true);
    assert_eq!(send("/add-order", &[], "total=99.999").await.status.as_u16(), 400);
    assert_eq!(count().await, before.map(|before| before + 1));
}

pub(crate) async fn console_finds_records_and_asks_before_it_deletes(live: &LiveNode) {
    const CONSOLE: &str = "/_corduroy/console";
    let html = |reply: Reply| {
        let html = String::from_utf8_lossy(&reply.body).into_owned();
        assert_eq!(reply.status.as_u16(), 200, "{html}");
        html
    };
    let page = async |path: &str| html(live.get(&format!("{CONSOLE}/{path}")).await);
    let send = async |path: &str, form: &str| -> Reply {
        ask_of(live.routes.clone(), Method::POST, &format!("{CONSOLE}/{path}"), &[], form).await
    };

    // The name of an event is not among its bytes.
    let newest = live.get("/_corduroy/topics/order/search?limit=1").await.is(200)["records"][0].clone();
    let key = text(&newest["key"]);
    let events = page(&format!("topics/order?text={}", text(&newest["event"]))).await;
    for link in [format!("topics/order?key={key}"), format!("states/order/{key}"), format!("why?key=order/{key}")] {
        assert!(events.contains(&format!("href=\"{CONSOLE}/{link}\"")), "{link}: {events}");
    }
    for name in ["errors", "audit", "webhooks"] {
        assert!(page(name).await.contains(&format!("href=\"{CONSOLE}/{name}\" aria-current")), "{name}");
    }

    // A client can put a key into any partition.
    assert_eq!(send("topics", "name=visits&partitions=2").await.status.as_u16(), 303);
    let records = r#"[{"key":"ada","value":"a","partition":0},{"key":"ada","value":"b","partition":1}]"#;
    live.post("/_corduroy/topics/visits/records", records).await.is(200);
    let of_key = page("topics/visits?key=ada").await;
    assert!(of_key.contains("record-0-0") && of_key.contains("record-1-0") && !of_key.contains("states/visits"));

    let group = async || live.get("/_corduroy/groups/mailer").await;
    live.post("/_corduroy/groups/mailer/reset", r#"{"to":"start","topic":"visits"}"#).await.is(200);
    let confirmed_in = |preview: String| {
        let value = preview.split("name=\"confirmed\" value=\"").nth(1).and_then(|rest| rest.split('"').next());
        corduroy::http::escaped(&value.expect("a hidden field").replace("&#34;", "\"").replace("&quot;", "\""))
    };
    let append = async || live.post("/_corduroy/topics/visits/records", r#"[{"value":"c"}]"#).await.is(200);
    let reset = format!("to=end&confirmed={}", confirmed_in(html(send("groups/mailer/reset", "to=end").await)));
    assert_eq!(group().await.is(200)["lag"], 2, "it asks first");
    append().await;
    assert_eq!(send("groups/mailer/reset", &reset).await.status.as_u16(), 303);
    assert_eq!(group().await.is(200)["lag"], 1, "the record after the preview is not skipped");
    assert_eq!(send("groups/mailer/reset", &reset).await.status.as_u16(), 422, "the group has moved since");

    let preview = page("consumers/visits?name=mailer&to=2100-01-01T00:00").await;
    let reset = format!("cursor=mailer&to=2100-01-01T00:00&confirmed={}", confirmed_in(preview));
    append().await;
    assert_eq!(send("consumers/visits", &reset).await.status.as_u16(), 303);
    assert_eq!(group().await.is(200)["lag"], 1, "the record after the preview is not skipped");
    assert_eq!(send("groups/mailer/delete", "").await.status.as_u16(), 303);
    group().await.refuses(404, "unknown-group");

    live.post("/_corduroy/topics/visits/records", r#"[{"key":" ","value":"d"}]"#).await.is(200);
    let of_space = page("topics/visits?key=%20").await;
    assert!(of_space.contains("topics/visits?key=%20\"") && !of_space.contains("?key=ada"), "{of_space}");
    assert!(page("backups").await.contains("There is no complete backup"));

    let smallest = html(send("topics/visits/retention", "age-unit=days&size=1&size-unit=bytes").await);
    assert!(smallest.contains("beyond the newest 1 B of"), "{smallest}");
    let form = "age=36&age-unit=hours&size-unit=GB";
    let question = html(send("topics/visits/retention", form).await);
    assert!(question.contains("Those older than 36h are deleted at once"), "{question}");
    assert!(!page("topics/visits").await.contains("value=\"36\""), "it asks first");
    let version = question.split("name=\"version\" value=\"").nth(1).and_then(|rest| rest.split('"').next());
    let confirmed = format!("{form}&version={}", version.expect("a hidden field"));
    assert_eq!(send("topics/visits/retention", &confirmed).await.status.as_u16(), 303);
    assert!(page("topics/visits").await.contains("value=\"36\""));
    assert_eq!(send("topics/visits/retention", &confirmed).await.status.as_u16(), 422, "the topic has changed since");
}
