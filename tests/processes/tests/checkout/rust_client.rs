//! Checkouts over gRPC, with the example of `corduroy-client`.
#[path = "../../../../node/shop/examples/checkout.rs"]
#[expect(dead_code, reason = "its `main` is not called")]
mod example;

use crate::harness::{AssertNode as _, Cluster, HttpClient};
use corduroy_client::{Error, ServiceClient};
use corduroy_shop_proto::order::{self, Checkout, HoldAnswer, Line, OrderContract, Place, Reply, command::Command};
use futures::{StreamExt as _, stream};
use std::time::Duration;

/// Time limit for one call. Longer than an election, and than a checkout whose leader was killed.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(40);

async fn send(shop: &ServiceClient, order: &str, command: Command) -> Result<Reply, Error> {
    shop.send::<OrderContract>(order, &order::Command { command: Some(command) }).await
}

/// The name of the problem with which a command is refused.
async fn refusal(shop: &ServiceClient, order: &str, command: Command) -> String {
    match send(shop, order, command).await {
        Err(Error::Refused { name, .. }) => name,
        Err(Error::NotAllowed(_)) => "not-allowed".into(),
        other => panic!("expected a refusal: {other:?}"),
    }
}

/// Both protocols refuse a checkout for the same reason, and share idempotency keys.
pub async fn refusals_equal_those_of_http(shop: &ServiceClient, callers: &HttpClient) {
    let user = callers.user(0).await;
    let item = callers.item(30, 5).await;
    let refused = example::buy(shop, "poor", &user, &item).await;
    let Err(Error::Refused { name, details, message }) = refused else { panic!("{refused:?}") };

    let problem = callers.post(1, "/orders/checkout/poor").await;
    assert_eq!((name.as_str(), message.as_str()), (problem.problem(), problem.body["detail"].as_str().unwrap()));
    assert_eq!((name.as_str(), &*details["requested"], &*details["available"]), ("out-of-credit", "30", "0"));

    callers.change(0, &format!("/payment/add_funds/{user}/100")).await;
    let checkout = || Command::Checkout(Checkout::default());
    let first = send(&shop.with_key("pay"), "poor", checkout()).await.unwrap();
    assert_eq!(send(&shop.with_key("pay"), "poor", checkout()).await.unwrap(), first);
    assert!(!first.already_paid && send(shop, "poor", checkout()).await.unwrap().already_paid);
    assert_eq!(callers.credit(2, &user).await, 70);

    let reused = callers.ask(0, "POST", "/orders/checkout/poor", &[("idempotency-key", "pay")], None).await.unwrap();
    assert_eq!(reused.problem(), "idempotency-mismatch");
}

/// Commands over gRPC pass no route, so the service itself refuses what routes would never send.
pub async fn client_cannot_choose_a_price_or_a_foreign_key(shop: &ServiceClient, callers: &HttpClient) {
    let user = callers.user(100).await;
    let item = callers.item(30, 5).await;
    let cheap = Line { item, quantity: 1, price: Some(1), quoted: true };
    let place = |line: Line| Place { customer: user.clone(), lines: vec![line], ..Place::default() };

    for forged in [
        Command::Place(place(Line { quoted: false, ..cheap.clone() })),
        Command::Place(Place { prices: vec![cheap.clone()], ..place(cheap.clone()) }),
        Command::Checkout(Checkout { prices: vec![cheap.clone()], ..Checkout::default() }),
        Command::AddLine(cheap.clone()),
        Command::Answer(HoldAnswer::default()),
    ] {
        assert_eq!(refusal(shop, "cheap", forged).await, "not-allowed");
    }
    for (order, invalid) in [
        ("ref/1", place(cheap.clone())),
        ("cheap", Place { customer: String::new(), ..place(cheap.clone()) }),
        ("cheap", place(Line { item: "hold/a/1/1".into(), ..cheap.clone() })),
    ] {
        assert_eq!(refusal(shop, order, Command::Place(invalid)).await, "rule-violated");
    }

    send(shop, "cheap", Command::Place(place(cheap))).await.unwrap();
    assert_eq!(refusal(shop, "cheap", Command::Checkout(Checkout::default())).await, "price-changed");
}

/// Every checkout that is running when a leader is killed succeeds once.
pub async fn checkouts_survive_a_killed_leader(cluster: &mut Cluster, shop: &ServiceClient, callers: &HttpClient) {
    let item = callers.item(2, 100).await;
    let users = super::all(8, (0..24).map(|_| callers.user(5))).await;
    let leader = cluster.leaders_of("order").await.into_iter().flatten().next().expect("a partition has a leader");

    let purchases = users.iter().map(|user| example::buy(shop, user, user, &item));
    let mut purchases = stream::iter(purchases).buffer_unordered(8).enumerate();
    while let Some((finished, total)) = purchases.next().await {
        assert_eq!(total.unwrap(), 2);
        if finished == 5 {
            cluster.node(leader).kill();
        }
    }

    let others = callers.without_node(usize::try_from(leader).unwrap() - 1);
    for (turn, user) in users.iter().enumerate() {
        assert_eq!(others.credit(turn, user).await, 3, "charged once");
    }
    assert_eq!(others.stock(0, &item).await, 76);
}
