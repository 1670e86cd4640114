//! One table of awkward records goes through every way out of the log.
use crate::{
    harness::{Cluster, HttpClient, SHOP, TEST_TIMEOUT, run},
    webhooks::receiver::Receiver,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use corduroy_client::{Header, NewRecord};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tokio::time::timeout;

/// Each text as a value and as a key, and then headers, an event time and nulls.
fn awkward_records() -> Vec<NewRecord> {
    let nested = "[".repeat(500) + &"]".repeat(500);
    let texts: [&[u8]; _] = [
        b"",
        b"-",
        b"null",
        b"a",
        br#""a""#,
        b"\xff\xfe",
        b"\xfe\xfe",
        br#"b"\xff\xfe""#,
        b"//4=",
        br#"{"base64":"//4="}"#,
        b"a\n0\t9\tforged",
        br#""a\n0\t9\tforged""#,
        b"a\rb\0",
        br#"["\ud800"]"#,
        b"1],[2",
        b"[1]",
        b" [\r\n1]\n",
        nested.as_bytes(),
    ];
    let both = |text| {
        let text = Bytes::copy_from_slice(text);
        [NewRecord::new(text.clone()), NewRecord::new("a").with_key(text)]
    };
    let headers = [&b"\xff"[..], b"\n"].map(|value| Header::new("trace", value)).into();
    let null_header = vec![Header { null_value: true, ..Header::new("trace", "") }];
    let timed = NewRecord { headers: null_header, event_time_ms: Some(i64::MIN), ..NewRecord::new("t") };
    texts
        .into_iter()
        .flat_map(both)
        .chain([NewRecord { headers, ..NewRecord::new("h") }, timed, NewRecord::null()])
        .collect()
}

fn bytes(text: &Value, base64: &Value) -> Option<Bytes> {
    let decoded = base64.as_str().map(|base64| STANDARD.decode(base64).unwrap().into());
    decoded.or(text.as_str().map(|text| text.to_owned().into()))
}

fn headers(list: &Value) -> Vec<Header> {
    let header = |json: &Value| Header {
        name: json["name"].as_str().unwrap().into(),
        value: bytes(&json["value"], &json["valueBase64"]).unwrap_or_default(),
        null_value: json["nullValue"] == true,
    };
    list.as_array().into_iter().flatten().map(header).collect()
}

fn from_json(json: &Value) -> NewRecord {
    let value = bytes(&json["value"], &json["valueBase64"]).or(json.get("data").map(|data| data.to_string().into()));
    NewRecord {
        key: bytes(&json["key"], &json["keyBase64"]),
        headers: headers(&json["headers"]),
        value: value.unwrap_or_default(),
        null_value: json["nullValue"] == true,
        event_time_ms: json["eventTimeMs"].as_i64(),
    }
}

fn from_cloud_event(body: &str) -> NewRecord {
    let json: Value = serde_json::from_str(body).unwrap();
    let value = match json["datacontenttype"] == "application/json" {
        true => body[..body.len() - 1].split_once(r#","data":"#).unwrap().1.to_owned().into(),
        false => bytes(&json["data"], &json["data_base64"]).unwrap_or_default(),
    };
    let headers = headers(&json["headers"].as_str().unwrap_or("[]").parse().unwrap());
    NewRecord {
        key: bytes(&json["subject"], &json["keybase64"]),
        headers,
        value,
        null_value: json["nullvalue"] == true,
        event_time_ms: json["eventtimems"].as_str().map(|time| time.parse().unwrap()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn record_leaves_as_it_came_by_every_way_out() {
    let topic = &format!("{:x<249}", "My.topic")[..];
    let mut cluster = Cluster::of_program(SHOP, &[Some(&["webhook"])], "");
    cluster.start_all();
    cluster.admin().create_topic(topic, 1, None).await.unwrap();
    let records = awkward_records();
    cluster.client().await.append(topic, Some(0), records.clone()).await.unwrap();
    let http = HttpClient::of(&cluster);
    let output = |arguments: &[&str]| String::from_utf8(run(arguments).stdout).unwrap();
    let from_lines = |text: &str, prefix: &str| -> Vec<NewRecord> {
        text.lines()
            .filter_map(|line| line.strip_prefix(prefix))
            .map(|json| from_json(&json.parse().expect(json)))
            .collect()
    };
    let grpc = cluster.grpc().remove(0);
    assert_eq!(from_lines(&output(&["read", topic, "--grpc", &grpc]), ""), records, "read");

    let page = http.get(0, &format!("/_corduroy/topics/{topic}/partitions/0/records")).await.body;
    assert_eq!(page["records"].as_array().unwrap().iter().map(from_json).collect::<Vec<_>>(), records, "page");

    let mut events = http.open(0, "GET", &format!("/_corduroy/streams/{topic}?from=0"), &[], None).await.unwrap();
    let mut text = String::new();
    while text.matches("\n\n").count() <= records.len() {
        let frame = timeout(TEST_TIMEOUT, events.frame()).await.expect(&text).unwrap().unwrap();
        text.push_str(str::from_utf8(frame.data_ref().unwrap()).unwrap());
    }
    assert_eq!(from_lines(&text, "data: "), records, "event stream");

    let receiver = Receiver::start(&[]).await;
    let webhook = json!({ "url": receiver.url("/"), "topics": [topic], "from": "earliest" });
    http.retry(0, "POST", "/_corduroy/webhooks", "a", Some(&webhook)).await;
    for call in receiver.wait_for("/", records.len()).await {
        let (offset, _) = call
            .id
            .strip_prefix(&format!("{}-0-", topic.replace('.', ":")))
            .and_then(|id| id.split_once('@'))
            .expect(&call.id);
        assert_eq!(from_cloud_event(&call.text), records[offset.parse::<usize>().unwrap()], "webhook");
    }

    // These two are for people: each record has one row, and no two look the same.
    let text = output(&["read", topic, "--format", "text", "--grpc", &grpc]);
    let rows: BTreeSet<_> = text.split_terminator(['\n', '\r']).map(|line| line.splitn(4, '\t').nth(3)).collect();
    assert_eq!(rows.len(), records.len(), "{text}");
    let page = http.open(0, "GET", &format!("/_corduroy/console/topics/{topic}/0"), &[], None).await.unwrap();
    let page = String::from_utf8(page.collect().await.unwrap().to_bytes().into()).unwrap();
    let rows: BTreeSet<_> = page.split(r#"<td class="wide">"#).skip(1).map(|row| row.split("</tr>").next()).collect();
    assert!(rows.len() == records.len() && page.contains("trace"), "{page}");

    cluster.shut_down();
    let data = cluster.nodes[0].data.to_str().unwrap();
    assert_eq!(
        from_lines(&output(&["dump", "--uncommitted", "--data", data, &format!("{topic}/0")]), ""),
        records,
        "dump"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_record_leaves_as_it_came_in_its_dead_letter() {
    let mut cluster = Cluster::of_program(crate::counter::COUNTER, &[None], "");
    cluster.start_all();
    cluster.admin().create_topic("additions", 1, None).await.unwrap();
    let mut records = awkward_records();
    // That is a valid command.
    records.retain(|record| serde_json::from_slice::<[u8; 1]>(&record.value).is_err());
    cluster.client().await.append("additions", Some(0), records.clone()).await.unwrap();
    let http = HttpClient::of(&cluster);
    for _ in &records {
        let next = async || {
            let letters = http.get(0, "/_corduroy/dead-letters").await.body;
            letters[0]["id"].as_str().map(str::to_owned).ok_or(letters.to_string())
        };
        let id = cluster.wait_until("a dead letter", next).await;
        let path = format!("/_corduroy/dead-letters/{id}");
        let record = &http.get(0, &path).await.body["record"];
        assert_eq!(from_json(record), records[record["offset"].as_u64().unwrap() as usize]);
        http.retry(0, "POST", &format!("{path}/discard"), &id, Some(&json!({ "reason": "seen" }))).await;
    }
}
