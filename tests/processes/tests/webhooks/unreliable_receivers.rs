//! Receivers with an untrusted certificate, without a response, with an endless one, and the nodes themselves.
use super::{deliver, receiver::Receiver, subscribe};
use crate::harness::HttpClient;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

/// Waits for the first call of a webhook, and returns its result.
async fn first_result(callers: &HttpClient, id: &str) -> String {
    let is_called = |shown: &Value| shown["results"].as_array().is_some_and(|results| !results.is_empty());
    let shown = callers.wait_for(0, &format!("/_corduroy/webhooks/{id}"), is_called).await;
    shown["results"][0]["result"].as_str().unwrap().to_owned()
}

/// Two receivers use TLS. Only the certificate of `trusted` is in `webhook.ca_file`.
pub async fn tls_receiver_needs_a_trusted_certificate(callers: &HttpClient, trusted: &Receiver, untrusted: &Receiver) {
    let accepted = subscribe(callers, &trusted.url("/secured"), json!({})).await;
    let refused = subscribe(callers, &untrusted.url("/secured"), json!({})).await;
    let order = deliver(callers).await;
    let got = trusted.wait_for("/secured", 1).await;
    assert_eq!((&got[0].body["subject"], got[0].issuer.as_deref()), (&json!(order), Ok("main")));
    assert_eq!(first_result(callers, &accepted).await, "200");
    let why = first_result(callers, &refused).await;
    assert!(why.contains("certificate"), "{why}");
    assert!(untrusted.calls("/secured").is_empty(), "an event was sent to an untrusted receiver");
    delete(callers, &refused).await;
}

/// Only the status counts. It must arrive within `webhook.timeout`.
pub async fn missing_response_fails_and_endless_body_does_not(callers: &HttpClient) {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endless = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = |listener: &TcpListener| format!("http://{}/", listener.local_addr().unwrap());
    let (of_silent, of_endless) = (url(&silent), url(&endless));
    drop(tokio::spawn(async move {
        loop {
            let (mut stream, _) = endless.accept().await.unwrap();
            drop(tokio::spawn(async move {
                let mut request = [0; 64 << 10];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 10000000000\r\n\r\n").await;
                while stream.write_all(b"and so on, ").await.is_ok() {
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
            }));
        }
    }));
    let silent_id = subscribe(callers, &of_silent, json!({})).await;
    let endless_id = subscribe(callers, &of_endless, json!({})).await;
    deliver(callers).await;
    let shown =
        callers.wait_for(0, &format!("/_corduroy/webhooks/{endless_id}"), |shown| shown["delivered"] == 1).await;
    assert_eq!((&shown["results"][0]["result"], &shown["results"][1]), (&json!("200"), &Value::Null), "{shown}");
    assert_eq!(first_result(callers, &silent_id).await, "no answer within 2s");
    delete(callers, &silent_id).await;
    delete(callers, &endless_id).await;
}

/// Otherwise an event could cause the next one without end. `port` is one of a node.
pub async fn nodes_of_the_cluster_are_not_called(callers: &HttpClient, port: u16) {
    let id = subscribe(callers, &format!("http://localhost:{port}/payment/add_funds/1/1"), json!({})).await;
    deliver(callers).await;
    let why = first_result(callers, &id).await;
    assert!(why.contains("is a port of this cluster"), "{why}");
    delete(callers, &id).await;
}

async fn delete(callers: &HttpClient, id: &str) {
    let ended = callers.ask(0, "DELETE", &format!("/_corduroy/webhooks/{id}"), &[], None).await.unwrap();
    assert_eq!(ended.status, 204, "{ended:?}");
}
