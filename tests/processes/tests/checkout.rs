//! Orders, payment, stock and checkout over HTTP and gRPC, through any of three real nodes.
//!
//! - `routes`: the fields that every route returns. `problems`: its errors.
//! - `orders`: effects of a checkout. `idempotency`: one request sent several times.
//! - `oversell`: more concurrent checkouts than there are pieces. `batch_init`: creating 100,000 entities per call.
//! - `lists`: orders and deliveries by customer, status and date, also after their views were damaged.
//! - `rust_client`: checkouts with the example of `corduroy-client`.
//! - `reads`: consistency of reads, also without a quorum. `lost_replies`: clients that do not get the response.
//!
//! Scenarios that can share a cluster do, because starting one takes longer than most of them.
mod batch_init;
mod idempotency;
mod lists;
mod lost_replies;
mod orders;
mod oversell;
mod problems;
mod reads;
mod routes;
mod rust_client;

use crate::harness::{Cluster, HttpClient, Scenarios};
use futures::{StreamExt as _, stream};

/// Configuration with a long saga timeout, so that no checkout fails only because the machine is busy.
const LONG_TIMEOUT: &str = "[saga]\ntimeout = \"60s\"\n";

/// Starts three nodes that run only the services of a checkout. They do less work per order than with all services.
fn start_checkout_services(lines: &str) -> Cluster {
    let services: &[&str] = &["order", "payment", "stock", "delivery"];
    let mut cluster = Cluster::of(&[Some(services); 3], &format!("{LONG_TIMEOUT}{lines}"));
    cluster.start_all();
    cluster
}

/// Runs futures, `concurrency` of them at a time. Returns their results in the order of the futures.
async fn all<T, F: Future<Output = T>>(concurrency: usize, futures: impl IntoIterator<Item = F>) -> Vec<T> {
    stream::iter(futures).buffered(concurrency).collect().await
}

/// Creates one order per user, for one piece of an item. Returns the order ids.
async fn create_orders(callers: &HttpClient, concurrency: usize, users: &[String], item: &str) -> Vec<String> {
    all(concurrency, users.iter().map(|user| async move { callers.order(user, &[(item, 1)]).await })).await
}

/// A17: every route returns exactly its documented fields, or a problem, through any node and in upper and lower case.
/// A18, A19, A20, A22: what checkouts take and refund. A45: one request sent several times.
#[tokio::test(flavor = "multi_thread")]
async fn orders_are_checked_out_through_any_node() {
    let cluster = Cluster::shop(LONG_TIMEOUT);
    let callers = HttpClient::of(&cluster);

    let mut scenarios = Scenarios::default();
    scenarios.run(routes::every_route_returns_exactly_its_documented_fields(&callers)).await;
    scenarios.run(problems::every_error_is_a_problem_document(&callers)).await;
    scenarios.run(lists::orders_are_found_by_date(&callers, 2021)).await;
    scenarios.run(orders::checkout_takes_money_and_stock(&callers)).await;
    scenarios.run(orders::refused_order_can_be_checked_out_again(&callers)).await;
    scenarios.run(orders::lines_of_one_item_count_as_their_sum(&callers)).await;
    scenarios.run(orders::concurrent_checkouts_and_changes_charge_once(&callers)).await;
    scenarios.run(idempotency::repeated_request_gets_the_first_response(&callers)).await;
    scenarios.run(idempotency::concurrent_duplicate_requests_have_one_effect(&callers)).await;
}

/// A21: ten times as many customers as there are pieces, with and without a killed leader.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_checkouts_never_oversell() {
    let mut cluster = start_checkout_services("");
    let callers = HttpClient::of(&cluster);
    oversell::concurrent_checkouts_sell_exactly_the_stock(&callers).await;
    oversell::killed_leader_causes_no_overselling(&mut cluster, &callers).await;
}

/// A24: 100,000 users, items and orders in one call each.
#[tokio::test(flavor = "multi_thread")]
async fn batch_init_creates_100_000_users_items_and_orders() {
    let cluster = Cluster::shop(LONG_TIMEOUT);
    let callers = HttpClient::of(&cluster);
    batch_init::batch_init_creates_every_entity(&callers).await;
    batch_init::recreated_orders_are_charged_again(&callers).await;
    batch_init::interrupted_batch_init_can_be_repeated(&cluster, &callers).await;
}

/// A46: reads see earlier writes through any node, also after a leader was killed. A25: lost replies. A47: reads and
/// writes without a quorum.
#[tokio::test(flavor = "multi_thread")]
async fn reads_are_fresh_and_lost_replies_recoverable_when_nodes_fail() {
    let mut cluster = start_checkout_services("");
    let callers = HttpClient::of(&cluster);
    futures::join!(
        reads::write_is_visible_through_every_node(&callers),
        lost_replies::lost_reply_is_returned_for_its_idempotency_key(&callers),
        lost_replies::clients_that_hang_up_are_charged_once(&callers),
    );
    reads::write_is_visible_after_its_leader_is_killed(&mut cluster, &callers).await;
    reads::only_stale_reads_are_answered_without_a_quorum(&mut cluster, &callers).await;
}

/// The Rust client sends the public commands of the order service, also while its leader is killed.
#[tokio::test(flavor = "multi_thread")]
async fn rust_client_checks_out_once_when_a_leader_dies() {
    let mut cluster = start_checkout_services("");
    let callers = HttpClient::of(&cluster);
    let shop = cluster.client_with_timeout(rust_client::CALL_TIMEOUT).await.services();

    let mut scenarios = Scenarios::default();
    scenarios.run(rust_client::refusals_equal_those_of_http(&shop, &callers)).await;
    scenarios.run(rust_client::client_cannot_choose_a_price_or_a_foreign_key(&shop, &callers)).await;
    scenarios.run(rust_client::checkouts_survive_a_killed_leader(&mut cluster, &shop, &callers)).await;
}

/// A16, F47: lists are exact while orders are placed, and after the views behind them were damaged.
#[tokio::test(flavor = "multi_thread")]
async fn lists_stay_exact_when_their_views_are_damaged() {
    let mut cluster = start_checkout_services("[order]\npartitions = 2\n");
    let callers = HttpClient::of(&cluster);
    let shop = lists::PlacedOrders::default();
    lists::pages_list_every_order_once_while_orders_are_placed(&callers, &shop).await;
    lists::lists_fail_without_views_while_orders_are_placed(&mut cluster, &callers, &shop).await;
    lists::lists_are_right_after_views_are_replaced_or_damaged(&mut cluster, &callers, &shop).await;
    futures::join!(
        lists::deliveries_are_found_by_day_and_state(&callers),
        lists::orders_are_found_by_date(&callers, 2022),
    );
    lists::seeded_orders_are_found_by_customer_and_status(&callers).await;
}

/// R52: the quota of stored idempotency keys.
#[tokio::test(flavor = "multi_thread")]
async fn full_idempotency_quota_is_429_and_keeps_stored_keys() {
    let cluster = Cluster::shop(
        "[payment]
partitions = 1
[idempotency]
quota = 2
",
    );
    idempotency::full_quota_refuses_new_keys(&HttpClient::of(&cluster)).await;
}
