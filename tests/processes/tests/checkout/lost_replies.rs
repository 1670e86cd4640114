//! Checkouts whose response does not reach the client.
use super::{all, create_orders};
use crate::harness::{HttpClient, HttpResponse};
use serde_json::{Value, json};

/// A25: the client does not read the response. A retry with the same idempotency key returns it; with another key the
/// order is already paid.
pub async fn lost_reply_is_returned_for_its_idempotency_key(callers: &HttpClient) {
    for node in 0..callers.nodes() {
        let item = callers.item(10, 100).await;
        let user = callers.user(10).await;
        let order = callers.order(&user, &[(&item, 1)]).await;
        let checkout = format!("/orders/checkout/{order}");
        let key = format!("lost-{order}");
        let connection = callers.send(node, &checkout, &key).await;
        callers.wait_for(node + 1, &format!("/orders/find/{order}"), |found| found["paid"] == true).await;
        drop(connection);
        let found = again(callers, node + 2, &checkout, &key).await;
        let expected = json!({
            "order_id": order, "paid": true, "status": "completed", "total_cost": 10, "attempt": 1, "alreadyPaid": false
        });
        assert_eq!((found.status, &found.body), (200, &expected), "{found:?}");
        assert_eq!(found.header("idempotent-replay"), Some("true"), "{found:?}");
        let other = callers.post(node, &checkout).await;
        assert_eq!((other.status, &other.body["alreadyPaid"]), (200, &json!(true)), "{other:?}");
        assert_eq!((callers.credit(node, &user).await, callers.stock(node, &item).await), (0, 99));

        // A lost refusal is returned again for its key, although the user has credit now. Another key is a new attempt.
        let order = callers.order(&user, &[(&item, 1)]).await;
        let checkout = format!("/orders/checkout/{order}");
        let key = format!("lost-{order}");
        let connection = callers.send(node, &checkout, &key).await;
        let refused = |found: &Value| found["status"] == "open" && !found["lastRefusal"].is_null();
        callers.wait_for(node + 1, &format!("/orders/detail/{order}"), refused).await;
        drop(connection);
        callers.post(node, &format!("/payment/add_funds/{user}/10")).await;
        let found = again(callers, node + 2, &checkout, &key).await;
        assert_eq!((found.status, found.problem()), (409, "out-of-credit"), "{found:?}");
        assert_eq!(found.header("idempotent-replay"), Some("true"), "{found:?}");
        let other = callers.post(node, &checkout).await;
        assert_eq!((other.status, &other.body["attempt"]), (200, &json!(2)), "{other:?}");
        assert_eq!((callers.credit(node, &user).await, callers.stock(node, &item).await), (0, 98));
    }
}

/// A25: the client closes the connection right after the request, and retries with the same key.
pub async fn clients_that_hang_up_are_charged_once(callers: &HttpClient) {
    let item = callers.item(1, 100).await;
    let user = callers.user(100).await;
    let orders = create_orders(callers, 8, &vec![user.clone(); 30], &item).await;
    let requests = orders.iter().enumerate().map(|(turn, order)| async move {
        let checkout = format!("/orders/checkout/{order}");
        let key = format!("hung-up-{order}");
        drop(callers.send(turn, &checkout, &key).await);
        callers.retry(turn + 1, "POST", &checkout, &key, None).await
    });
    for answer in all(10, requests).await {
        assert_eq!((answer.status, &answer.body["attempt"]), (200, &json!(1)), "{answer:?}");
    }
    assert_eq!((callers.credit(0, &user).await, callers.stock(1, &item).await), (70, 70));
}

/// Repeats a POST request with its idempotency key.
async fn again(callers: &HttpClient, node: usize, path: &str, key: &str) -> HttpResponse {
    callers.ask(node, "POST", path, &[("idempotency-key", key)], None).await.expect("the node runs")
}
