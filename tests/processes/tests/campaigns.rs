//! Campaigns and their events over HTTP, through any of three real nodes.
//!
//! - `lists`: creating campaigns and events, lists and filters.
//! - `changes`: PUT, PATCH, DELETE and their conditions.
//! - `caching`: how long responses may be cached, and reads while nodes are down.
//! - `tenants`: offers, and credentials that reach one tenant.
mod caching;
mod changes;
mod lists;
mod tenants;

use crate::harness::{Cluster, HttpClient, HttpResponse};
use serde_json::{Value, json};

const SESSION: &str = "corduroy-session";

/// Sends a request. Panics if the connection fails.
async fn ask(
    callers: &HttpClient,
    node: usize,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Option<&Value>,
) -> HttpResponse {
    let answer = callers.ask(node, method, path, headers, body).await;
    answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

/// Session token of a response.
fn token(answer: &HttpResponse) -> String {
    answer.header(SESSION).unwrap_or_else(|| panic!("{answer:?}")).to_owned()
}

/// Reads a path with a session token, so that the response includes everything the token covers.
async fn get(callers: &HttpClient, node: usize, path: &str, token: &str) -> Value {
    let answer = ask(callers, node, "GET", path, &[(SESSION, token)], None).await;
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    answer.body
}

/// Creates a campaign or an event with POST, and checks the `Location` and `ETag` headers.
async fn create(callers: &HttpClient, node: usize, path: &str, body: &Value) -> HttpResponse {
    let created = ask(callers, node, "POST", path, &[], Some(body)).await;
    assert_eq!(created.status, 201, "{body}: {created:?}");
    let id = &created.body["id"];
    assert_eq!(created.header("location"), Some(&*format!("{path}/{id}")), "{created:?}");
    assert_eq!(created.header("etag"), Some("\"1\""), "{created:?}");
    created
}

/// Request body of a campaign; or of an event, if it has a campaign id.
fn body(name: &str, campaign: Option<&Value>, start: &str, end: &str) -> Value {
    let mut body = json!({ "name": name, "startDate": start, "endDate": end });
    if let Some(campaign) = campaign {
        body["campaignEventId"] = campaign.clone();
    }
    body
}

/// A42: creating and listing campaigns, through any node and under both paths. A43: changes. A44: caching.
#[tokio::test(flavor = "multi_thread")]
async fn campaigns_are_the_same_through_any_node() {
    let services: &[&str] = &["campaign"];
    let mut cluster = Cluster::of(&[Some(services); 3], "[campaign]\nmax_age = \"90s\"\n");
    cluster.start_all();
    let callers = HttpClient::of(&cluster);
    lists::created_campaigns_are_the_same_on_every_node(&callers).await;
    lists::invalid_requests_are_refused(&callers).await;
    lists::lists_are_filtered_and_paged(&callers).await;
    lists::campaign_is_live_from_start_to_end_inclusive(&callers).await;
    changes::put_replaces_all_fields_and_patch_only_named_ones(&callers).await;
    changes::outdated_if_match_changes_nothing(&callers).await;
    changes::deleting_a_campaign_deletes_its_events_and_reuses_no_id(&callers).await;
    caching::nodes_show_a_change_soon_and_never_an_older_version(&callers).await;
    caching::responses_state_how_long_they_may_be_cached(&callers).await;
    caching::restarted_node_never_serves_an_older_version(&mut cluster, &callers).await;
    caching::reads_write_no_log_entry_and_work_without_a_quorum(&mut cluster, &callers).await;
}
