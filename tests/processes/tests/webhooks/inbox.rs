//! A14: order events that partners send to the inbox.
use super::PARTNER;
use crate::harness::{HttpClient, HttpResponse};
use corduroy_webhooks::signature::Secret;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

/// Sends a body to the inbox, signed with a secret.
pub async fn post(callers: &HttpClient, node: usize, id: &str, secret: &str, body: &str) -> HttpResponse {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let signature = Secret::parse(secret).unwrap().sign(id, now, body.as_bytes());
    let now = now.to_string();
    let headers = [("webhook-id", id), ("webhook-timestamp", now.as_str()), ("webhook-signature", signature.as_str())];
    callers.ask_text(node, "POST", "/inbox/order-events", &headers, Some(body.into())).await.unwrap()
}

/// A message about a delivered order of 150.00.
pub fn message(order: &str) -> Value {
    let order = json!({
        "id": order, "netTotal": "150.00", "vatRate": 1900, "orderDate": "2024-07-01T12:00:00Z", "deliverySent": true,
    });
    json!({ "payload": { "event": "Order.Updated", "order": order } })
}

pub async fn partner_events_earn_vouchers_or_become_dead_letters(callers: &HttpClient) {
    // The signature is checked before the content.
    let text = message("theirs").to_string();
    let unsigned = callers.ask_text(0, "POST", "/inbox/order-events", &[], Some(text.clone())).await.unwrap();
    assert_eq!((unsigned.status, unsigned.problem()), (401, "not-signed"), "{unsigned:?}");
    let strange = post(callers, 1, "strange", super::MAIN, &text).await;
    assert_eq!((strange.status, strange.problem()), (401, "not-signed"), "{strange:?}");
    let broken = post(callers, 2, "broken", PARTNER, "{\"payload\":").await;
    assert_eq!((broken.status, broken.problem()), (400, "malformed"), "{broken:?}");

    // Each missing or invalid field is named, and the message becomes a dead letter.
    let mut wrong = Vec::new();
    for field in ["id", "netTotal", "vatRate", "orderDate", "deliverySent"] {
        let mut message = message("theirs");
        message["payload"]["order"].as_object_mut().unwrap().remove(field);
        wrong.push((format!("payload.order.{field}"), message));
    }
    let mut unknown = message("theirs");
    unknown["payload"]["event"] = json!("Order.Lost");
    wrong.push(("payload.event".into(), unknown));
    for (at, (path, message)) in wrong.iter().enumerate() {
        let refused = post(callers, at, &format!("wrong-{at}"), PARTNER, &message.to_string()).await;
        assert_eq!((refused.status, &refused.body["errors"][0]["path"]), (422, &json!(path)), "{refused:?}");
        let letter = refused.body["deadLetterId"].as_str().unwrap_or_else(|| panic!("{refused:?}"));
        // It may be redriven automatically at this moment, and keeps its id then.
        let shown = callers.wait_for(0, &format!("/_corduroy/dead-letters/{letter}"), |_| true).await;
        assert_eq!((&shown["reason"], &shown["input"]["name"]), (&json!("invalid"), &json!("Receive")), "{shown}");
        assert!(shown["error"].as_str().unwrap().starts_with(path), "{shown}");
        assert_eq!(shown["input"]["data"]["body"], json!(message.to_string()));
    }
    assert_eq!(callers.get(0, "/vouchers?order=theirs").await.body, json!([]));

    // A valid message earns one voucher, although invalid ones have named the same order.
    for (node, id) in [(0, "m1"), (1, "m1"), (2, "m2")] {
        let taken = post(callers, node, id, PARTNER, &text).await;
        assert_eq!((taken.status, &taken.body), (202, &json!({ "id": id })), "{taken:?}");
    }
    let has_one = |found: &Value| found.as_array().is_some_and(|found| found.len() == 1);
    callers.wait_for(0, "/vouchers?order=theirs", has_one).await;
    let small = message("small").to_string().replace("150.00", "10.00");
    assert_eq!(post(callers, 0, "m3", PARTNER, &small).await.status, 202);
    assert_eq!(callers.get(0, "/vouchers?order=small").await.body, json!([]));
}
