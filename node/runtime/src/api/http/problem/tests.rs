use super::*;
use crate::engine::calls::CommandAnswer;
use axum::{body::to_bytes, http::StatusCode};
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

const SOLD_OUT: ProblemKind = ProblemKind::new("sold-out", StatusCode::GONE, "Sold out", "No <seat>.", "Wait.");

#[test]
fn kinds_are_valid_and_unique() {
    let builtin = ProblemKinds::default();
    let names: BTreeSet<_> = builtin.all().map(|kind| kind.name).collect();
    assert_eq!(names.len(), builtin.all().count());
    assert_eq!(ProblemKinds(vec![SOLD_OUT]).check(), Ok(()));
    for (kinds, why) in [
        (vec![SOLD_OUT, SOLD_OUT], "already a problem named \"sold-out\""),
        (vec![ProblemKind { name: "fault", ..SOLD_OUT }], "already a problem named \"fault\""),
        (vec![ProblemKind { name: "Sold out", ..SOLD_OUT }], "invalid name"),
        (vec![ProblemKind { status: StatusCode::OK, ..SOLD_OUT }], "expected 400 to 599"),
    ] {
        let refusal = ProblemKinds(kinds).check().expect_err(why).to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[tokio::test]
async fn kind_of_the_program_sets_status_type_and_page() {
    let kinds = ProblemKinds(vec![SOLD_OUT.retryable()]);
    let (headers, body) = respond(Problem::from(Refusal::new("sold-out", "row 3 is full")).with_kinds(&kinds)).await;
    let expected = json!({ "type": "/_corduroy/problems/sold-out", "title": "Sold out", "status": 410, "detail": "row 3 is full" });
    assert_eq!(body, expected);
    assert_eq!(headers["retry-after"], "1");
    assert!(page(&SOLD_OUT).contains("<p>No &lt;seat&gt;.</p>"));
}

#[test]
fn name_of_a_refusal_does_not_select_its_status() {
    let status = |refusal| Problem::from(refusal).status();
    assert_eq!(status(Refusal::new("unknown-currency", "no such currency")), StatusCode::CONFLICT);
    assert_eq!(status(Refusal::not_found("no such show")), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn problem_has_kind_detail_and_instance() {
    let (headers, body) = respond(Problem::unknown("show", "17").with_request("/shows/17", None)).await;
    let expected = json!({
        "type": "/_corduroy/problems/not-found", "title": "Not found", "status": 404, "reason": "unknown-show",
        "detail": "show 17 does not exist", "instance": "/shows/17", "id": "17",
    });
    assert_eq!(body, expected);
    assert!(!headers.contains_key("retry-after"));
}

#[tokio::test]
async fn refusal_keeps_its_extra_fields() {
    let refusal = Refusal::new("out-of-credit", "insufficient credit").text("userId", "u").number("requested", 5);
    let refusal = refusal.flag("releasePending", true);
    let answer = CommandAnswer { value: refusal, positions: Vec::new(), replayed: false };
    let problem = Problem::of_command(&CommandError::Refused(answer), "receipt/0").with_request("/x", Some("k"));
    let (_, body) = respond(problem).await;
    assert_eq!(body["status"], 409);
    assert_eq!(body["idempotencyKey"], "k");
    assert_eq!((&body["userId"], &body["requested"]), (&json!("u"), &json!(5)));
    assert_eq!(body["releasePending"], true);
    assert_eq!(body.get("partition"), None);
}

#[tokio::test]
async fn field_named_status_does_not_replace_the_http_status() {
    let refusal = Refusal::new("closed", "the show is cancelled").text("status", "cancelled");
    let (_, body) = respond(Problem::of_refusal(&refusal)).await;
    assert_eq!((&body["status"], &body["statusValue"]), (&json!(409), &json!("cancelled")));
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
        (CommandError::Held, "cluster-held", true),
        (CommandError::Paused("order".into()), "service-paused", true),
        (CommandError::NoQuorum("x".into()), "no-quorum", true),
        (CommandError::Quota("x".into(), Duration::from_millis(90_500)), "rate-limited", true),
        (CommandError::NoService("order".into()), "no-quorum", true),
        (CommandError::Unknown("x".into()), "outcome-unknown", false),
    ];
    for (error, name, waits) in errors {
        let (headers, body) = respond(Problem::of_command(&error, "order/1")).await;
        assert_eq!(body["type"], format!("/_corduroy/problems/{name}"));
        assert_eq!(body["partition"], "order/1");
        assert_eq!(headers.contains_key("retry-after"), waits);
    }
    let over = CommandError::Quota("x".into(), Duration::from_millis(90_500));
    assert_eq!(respond(Problem::of_command(&over, "order/1")).await.0["retry-after"], "90");
}

#[tokio::test]
async fn unknown_refusal_becomes_refused() {
    let (_, body) = respond(Problem::of_refusal(&Refusal::new("too-blue", "it is blue"))).await;
    assert_eq!((&body["status"], &body["type"]), (&json!(409), &json!("/_corduroy/problems/refused")));
    assert_eq!(body["reason"], "too-blue");
}
