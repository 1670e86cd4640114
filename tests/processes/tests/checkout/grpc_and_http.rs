//! gRPC and HTTP return the same data and errors and share idempotency keys, also while a leader is killed.
use crate::harness::{Cluster, HttpClient};
use corduroy_client::Error;
use corduroy_shop::client::{CreateOrderRequest, Line, OrderStatus, Shop};
use corduroy_shop_proto::shop::{AddLineRequest, orders_client::OrdersClient};
use futures::{StreamExt as _, stream};
use serde_json::json;
use std::time::Duration;
use tonic::{Code, Request};
use tonic_types::StatusExt as _;

/// Time limit for one call. Longer than an election, and than a checkout whose leader was killed.
const CALL_TIMEOUT: Duration = Duration::from_secs(40);

/// Connects a gRPC client for the shop.
pub async fn shop(cluster: &Cluster) -> Shop {
    Shop::new(&cluster.client_with_timeout(CALL_TIMEOUT).await)
}

/// Request for an order with these lines.
fn order_request(customer: &str, lines: &[(&str, i64)]) -> CreateOrderRequest {
    let line = |(item, quantity): &(&str, i64)| Line { item_id: (*item).into(), quantity: *quantity, price: None };
    CreateOrderRequest {
        customer_id: customer.into(),
        lines: lines.iter().map(line).collect(),
        ..CreateOrderRequest::default()
    }
}

/// An order is created over gRPC and gets a line through each node. Both protocols show it, refuse its checkout for the
/// same reason, and show that it is paid.
pub async fn changes_over_grpc_are_seen_over_http(cluster: &Cluster, callers: &HttpClient) {
    let shop = shop(cluster).await;
    let user = shop.create_user().await.unwrap().user_id;
    let item = shop.create_item(10).await.unwrap().item_id;
    assert_eq!(shop.add_stock(&item, 20).await.unwrap().stock, 20);
    let order = shop.create_order(order_request(&user, &[])).await.unwrap();
    assert_eq!((order.status(), order.total), (OrderStatus::Open, 0));

    for (node, address) in cluster.grpc().into_iter().enumerate() {
        let mut orders = OrdersClient::connect(format!("http://{address}")).await.unwrap();
        let line = AddLineRequest { order_id: order.order_ref.clone(), item_id: item.clone(), quantity: 1 };
        let mut add = async |replay: Option<&str>| {
            let mut request = Request::new(line.clone());
            request.metadata_mut().insert("idempotency-key", format!("line-{node}").parse().unwrap());
            let answer = orders.add_line(request).await.unwrap();
            let replayed = answer.metadata().get("idempotent-replay").map(|value| value.to_str().unwrap());
            assert_eq!(replayed, replay, "through node {}", node + 1);
            answer.into_inner()
        };
        let added = add(None).await;
        assert_eq!(added, add(Some("true")).await);
        let found = callers.get(node + 1, &format!("/orders/find/{}", order.order_id)).await;
        assert_eq!(
            (added.total, &found.body["total_cost"]),
            (10 * (node as i64 + 1), &json!(added.total)),
            "{found:?}"
        );
    }

    let refused = shop.checkout(&order.order_id).await.expect_err("there is no money yet");
    let Error::Refused { name, details, message } = refused else { panic!("{refused:?}") };
    let problem = callers.post(1, &format!("/orders/checkout/{}", order.order_id)).await;
    assert_eq!((name.as_str(), message.as_str()), (problem.problem(), problem.body["detail"].as_str().unwrap()));
    assert_eq!((name.as_str(), &*details["requested"], &*details["available"]), ("out-of-credit", "30", "0"));
    assert_eq!((&problem.body["requested"], &problem.body["available"]), (&json!(30), &json!(0)));

    assert_eq!(shop.add_funds(&user, 100).await.unwrap().credit, 100);
    let paid = shop.checkout(&order.order_id).await.unwrap();
    assert!(!paid.already_paid);
    assert_eq!((callers.credit(0, &user).await, callers.stock(1, &item).await), (70, 17));
    let again = callers.post(2, &format!("/orders/checkout/{}", order.order_id)).await;
    assert_eq!((again.status, &again.body["alreadyPaid"]), (200, &json!(true)), "{again:?}");
    let account = shop.account(&user).await.unwrap();
    assert_eq!((account.balance, account.orders.len()), (70, 1), "the account has what the session has seen");
}

/// An unreadable request is refused with the name of the field. An idempotency key that was used over HTTP cannot be
/// used for another request over gRPC.
pub async fn grpc_errors_name_the_problem(cluster: &Cluster, callers: &HttpClient) {
    let mut orders = OrdersClient::connect(format!("http://{}", cluster.grpc()[0])).await.unwrap();
    let line = AddLineRequest { order_id: "a b".into(), item_id: "1".into(), quantity: 1 };
    let status = orders.add_line(line.clone()).await.expect_err("the id has a space");
    let details = status.get_error_details();
    let info = details.error_info().unwrap();
    let fields = details.bad_request().unwrap();
    assert_eq!((status.code(), &*info.reason, &*info.domain), (Code::InvalidArgument, "malformed", "corduroy"));
    assert_eq!(fields.field_violations[0].field, "order_id");
    let status = orders.add_line(AddLineRequest { order_id: "none".into(), ..line }).await.expect_err("no such order");
    assert_eq!(status.code(), Code::NotFound, "{status:?}");

    let made = callers.ask(0, "POST", "/payment/create_user", &[("idempotency-key", "one-door")], None).await.unwrap();
    assert_eq!(made.status, 200, "{made:?}");
    let shop = shop(cluster).await;
    let taken = shop.with_key("one-door").create_user().await.expect_err("another request has this key");
    assert!(matches!(&taken, Error::Refused { name, .. } if name == "idempotency-mismatch"), "{taken:?}");
}

/// Every checkout that is running when a leader is killed succeeds once. Repeated with its key, it returns the same.
pub async fn grpc_checkouts_survive_a_killed_leader(cluster: &mut Cluster, callers: &HttpClient) {
    let shop = shop(cluster).await;
    let item = shop.create_item(1).await.unwrap().item_id;
    shop.add_stock(&item, 100).await.unwrap();
    let made = (0..24).map(|_| async {
        let user = shop.create_user().await.unwrap().user_id;
        shop.add_funds(&user, 5).await.unwrap();
        (shop.create_order(order_request(&user, &[(&item, 2)])).await.unwrap().order_id, user)
    });
    let orders = super::all(8, made).await;
    let leader = cluster.leaders_of("order").await.into_iter().flatten().next().expect("a partition has a leader");
    let pay = |order: String| {
        let shop = shop.with_key(format!("pay-{order}"));
        async move { (shop.checkout(&order).await.unwrap_or_else(|error| panic!("{order}: {error}")), order) }
    };
    let mut paying = stream::iter(orders.iter().map(|(order, _)| order.clone())).map(pay).buffer_unordered(8);
    let mut paid = Vec::new();
    while let Some(answer) = paying.next().await {
        paid.push(answer);
        if paid.len() == 6 {
            cluster.node(leader).kill();
        }
    }
    drop(paying);
    assert_eq!(paid.len(), orders.len());
    for (answer, order) in paid {
        assert_eq!(pay(order).await.0, answer, "the first response again");
    }
    let others = callers.without_node(usize::try_from(leader).unwrap() - 1);
    for (turn, (_, user)) in orders.iter().enumerate() {
        assert_eq!(others.credit(turn, user).await, 3, "charged once");
    }
    assert_eq!((others.stock(0, &item).await, shop.item(&item).await.unwrap().stock), (52, 52));
    cluster.node(leader).start();
    cluster.node(leader).wait_ready();
}
