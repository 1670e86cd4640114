//! Tests of states at a point in time. They run last, so that the log has events of all kinds.
use super::{LiveNode, text};
use corduroy::calls::ReplayEnd;
use corduroy::log::{Consistency, PEOPLE_TOPIC, Timestamp};
use corduroy_proto::runtime::{self as pb, query_call::What};
use serde_json::json;
use std::collections::BTreeSet;

/// Later than any event.
const MAX_TIME: Timestamp = Timestamp(u64::MAX);

/// For all services: the state that is computed from the log equals the state of the replicas.
pub(crate) async fn replay_of_every_aggregate_equals_its_state(live: &LiveNode) {
    let campaign = json!({ "name": "Sale", "startDate": "2024-11-29T00:00:00Z", "endDate": "2024-12-01T00:00:00Z" });
    live.post("/campaign-events", &campaign.to_string()).await.is(201);
    let webhook = json!({ "url": "http://127.0.0.1:9/", "topics": ["campaign"] });
    live.post("/_corduroy/webhooks", &webhook.to_string()).await.is(201);
    let services = &live.services;
    let mut checked = BTreeSet::new();
    let readable: BTreeSet<&str> = services.names().into_iter().filter(|name| *name != PEOPLE_TOPIC).collect();
    for &service in &readable {
        for partition in 0..services.partitions(service).expect("the service runs") {
            let scan = What::Scan(pb::ScanCall { limit: 10_000, ..pb::ScanCall::default() });
            let mut queries = vec![scan];
            // A scan does not find aggregates of a batch init that have not changed since.
            queries.extend((0..30).map(|number: u32| What::Get(number.to_string())));
            for what in queries {
                let found =
                    services.query(service, partition, what, Consistency::Linearizable).await.expect("a leader");
                let until = ReplayEnd { end: found.position.offset, time: MAX_TIME };
                for aggregate in found.value.aggregates {
                    let replayed =
                        services.replay(service, partition, &aggregate.key, until).await.expect("the log can be read");
                    let place = format!("{service}/{partition} {}", aggregate.key);
                    assert_eq!(replayed.state.as_ref(), Some(&aggregate.state), "{place}");
                    assert!(!replayed.events.is_empty(), "{place}: no event has created it");
                    checked.insert(service);
                }
            }
        }
    }
    assert_eq!(checked, readable);
}

/// By offset and by time, for a user that was created by a batch init, changed, and replaced by another one.
pub(crate) async fn inspect_shows_a_seeded_user_at_any_time(live: &LiveNode) {
    for path in
        ["/payment/batch_init/20/100", "/payment/add_funds/19/5", "/payment/batch_init/20/7", "/payment/pay/19/3"]
    {
        live.post(path, "").await.is(200);
    }
    let now = live.get("/_corduroy/inspect/payment/19?events=true").await.is(200);
    let events = now["events"].as_array().expect("a list");
    // The user has older events, too.
    let events = &events[events.len() - 4..];
    let names: Vec<&str> = events.iter().map(|event| text(&event["event"])).collect();
    assert_eq!(names, ["AccountsSeeded", "FundsAdded", "AccountsSeeded", "PaidDirect"], "{now}");
    assert!(
        events.iter().all(|event| event["term"].is_u64() && text(&event["cause"]).starts_with("command ")),
        "{now}"
    );
    for (event, available) in events.iter().zip(["100", "105", "7", "4"]) {
        for at in [event["offset"].to_string(), text(&event["at"]).to_owned()] {
            let then = live.get(&format!("/_corduroy/inspect/payment/19?at={at}")).await.is(200);
            assert_eq!(then["state"]["available"], available, "at {at}: {then}");
            assert!(then.get("events").is_none());
        }
    }
    let order = live.get("/orders?limit=1&status=delivered").await.is(200)[0]["orderRef"].clone();
    let found = live.get(&format!("/_corduroy/inspect/order/{}", text(&order))).await.is(200);
    assert_eq!(found["state"]["order"]["status"], "STATUS_DELIVERED", "found by its reference: {found}");

    for (path, status, problem) in [
        ("/_corduroy/inspect/payment/nobody", 404, "unknown-aggregate"),
        ("/_corduroy/inspect/payment/19?at=1969-12-31", 422, "rule-violated"),
        ("/_corduroy/inspect/payment/19?at=999999", 422, "rule-violated"),
        ("/_corduroy/inspect/payment/19?at=soon", 400, "malformed"),
        ("/_corduroy/inspect/payment/19?events=some", 400, "malformed"),
        ("/_corduroy/inspect/nothing/19", 404, "unknown-topic"),
    ] {
        live.get(path).await.refuses(status, problem);
    }
    let early = live.get("/_corduroy/inspect/payment/19?at=1980-01-01").await.refuses(404, "unknown-aggregate");
    assert_eq!(early["id"], json!("19"));
}
