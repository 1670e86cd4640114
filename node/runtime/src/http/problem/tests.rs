use super::*;
use crate::client::CommandAnswer;
use axum::body::to_bytes;
use std::{collections::BTreeSet, time::Duration};

async fn respond(problem: Problem) -> (HeaderMap, Value) {
    let response = problem.into_response();
    let (status, headers) = (response.status(), response.headers().clone());
    let body = to_bytes(response.into_body(), usize::MAX).await.expect("the body is in memory");
    let body: Value = serde_json::from_slice(&body).expect("JSON");
    assert_eq!(body["status"], status.as_u16());
    assert_eq!(headers["content-type"], "application/problem+json");
    (headers, body)
}

#[test]
fn each_kind_has_its_status_and_a_page() {
    let of_status = [
        (400, "malformed"),
        (401, "not-signed-in not-signed"),
        (403, "not-allowed cross-site"),
        (404, "not-found unknown-order unknown-item unknown-user unknown-delivery no-undelivered-order"),
        (405, "method-not-allowed"),
        (
            409,
            "out-of-stock out-of-credit account-missing item-missing price-changed no-delivery-slot checkout-timeout",
        ),
        (409, "checkout-cancelled order-closed order-busy id-conflict not-deliverable dead-letter-settled refused"),
        (404, "unknown-campaign unknown-event"),
        (410, "no-longer-kept"),
        (412, "precondition-failed"),
        (408, "too-slow"),
        (413, "too-large"),
        (415, "unsupported-encoding"),
        (422, "rule-violated idempotency-mismatch"),
        (500, "fault"),
        (503, "no-quorum overloaded"),
        (504, "outcome-unknown"),
    ];
    for (status, names) in of_status {
        for name in names.split(' ') {
            let kind = kinds::find(name).unwrap_or_else(|| panic!("there is no {name}"));
            assert_eq!(kind.status.as_u16(), status, "{name}");
            assert!(page(name).expect("a page").0.contains(kind.remedy));
        }
    }
    let names: BTreeSet<_> = KINDS.iter().map(|kind| kind.name).collect();
    assert_eq!(names.len(), KINDS.len(), "names are unique");
    assert!(page("nothing").is_none());
}

#[tokio::test]
async fn problem_has_kind_detail_and_instance() {
    let problem = Problem::unknown("order", "17").with_request("/orders/find/17", None);
    let (headers, body) = respond(problem).await;
    let expected = json!({
        "type": "/problems/unknown-order", "title": "Unknown order", "status": 404,
        "detail": "order 17 does not exist", "instance": "/orders/find/17", "id": "17",
    });
    assert_eq!(body, expected);
    assert!(!headers.contains_key("retry-after"));
}

#[tokio::test]
async fn refusal_keeps_its_extra_fields() {
    let refusal = Refusal::new("out-of-credit", "insufficient credit").text("userId", "u").number("requested", 5);
    let refusal = refusal.flag("releasePending", true);
    let answer = CommandAnswer { value: refusal, positions: Vec::new(), replayed: false };
    let problem = Problem::of_command(&CommandError::Refused(answer), "payment/0").with_request("/x", Some("k"));
    let (_, body) = respond(problem).await;
    assert_eq!(body["status"], 409);
    assert_eq!(body["idempotencyKey"], "k");
    assert_eq!((&body["userId"], &body["requested"]), (&json!("u"), &json!(5)));
    assert_eq!(body["releasePending"], true);
    assert_eq!(body.get("partition"), None);
}

#[tokio::test]
async fn order_status_does_not_replace_the_http_status() {
    let refusal = Refusal::new("order-closed", "the order is cancelled").text("status", "cancelled");
    let (_, body) = respond(Problem::of_refusal(&refusal)).await;
    assert_eq!((&body["status"], &body["orderStatus"]), (&json!(409), &json!("cancelled")));
}

#[tokio::test]
async fn field_path_is_renamed_for_the_request() {
    for refusal in [
        Refusal::new("rule-violated", "lines[2].quantity: too many")
            .text("path", "lines[2].quantity")
            .text("reason", "too many"),
        Refusal::rule("lines[2].quantity", "too many"),
    ] {
        let (_, body) = respond(Problem::of_refusal(&refusal).with_renamed_path("lines", "orderItems")).await;
        assert_eq!(body["errors"], json!([{ "path": "orderItems[2].quantity", "reason": "too many" }]));
        assert_eq!(body["detail"], "orderItems[2].quantity: too many");
    }
}

#[tokio::test]
async fn long_value_is_not_quoted_in_full() {
    let (_, body) = respond(Problem::malformed("net", format!("invalid amount {:?}", "\u{e4}".repeat(1 << 19)))).await;
    let reason = body["errors"][0]["reason"].as_str().expect("a text");
    assert!(reason.starts_with("invalid amount") && (400..=MAX_REASON).contains(&reason.len()), "{}", reason.len());
    assert_eq!(body["detail"], format!("net: {reason}"));
}

#[tokio::test]
async fn unexecuted_command_has_a_retry_time() {
    let errors = [
        (CommandError::Busy("x".into()), "overloaded", true),
        (CommandError::Full("x".into()), "disk-full", true),
        (CommandError::NoQuorum("x".into()), "no-quorum", true),
        (CommandError::Quota("x".into(), Duration::from_millis(90_500)), "rate-limited", true),
        (CommandError::NoService("order".into()), "no-quorum", true),
        (CommandError::Unknown("x".into()), "outcome-unknown", false),
    ];
    for (error, name, waits) in errors {
        let (headers, body) = respond(Problem::of_command(&error, "order/1")).await;
        assert_eq!(body["type"], format!("/problems/{name}"));
        assert_eq!(body["partition"], "order/1");
        assert_eq!(headers.contains_key("retry-after"), waits);
    }
    let over = CommandError::Quota("x".into(), Duration::from_millis(90_500));
    assert_eq!(respond(Problem::of_command(&over, "order/1")).await.0["retry-after"], "90");
    let (headers, _) = respond(Problem::new("order-busy", "x").with("attempt", 1)).await;
    assert_eq!(headers["retry-after"], "1");
}

#[tokio::test]
async fn unknown_refusal_becomes_refused() {
    let (_, body) = respond(Problem::of_refusal(&Refusal::new("too-blue", "it is blue"))).await;
    assert_eq!((&body["status"], &body["type"]), (&json!(409), &json!("/problems/refused")));
    assert_eq!(body["reason"], "too-blue");
}
