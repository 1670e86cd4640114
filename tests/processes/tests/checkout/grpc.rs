//! The gRPC calls other than a purchase, compared with what HTTP returns.
use crate::harness::HttpClient;
use corduroy_client::{
    Error, FirstNode,
    operators::{
        Content, DeadLetterFilter, InspectRequest, ListDeadLettersRequest, ListTimersRequest, inspect_request::At,
    },
};
use corduroy_shop::client::{
    CreateCampaignRequest, CreateEventRequest, CreateOrderRequest, CreateValueOrderRequest, DeliveryState, HoldOutcome,
    Line, ListCampaignsRequest, ListCustomerEventsRequest, ListDeliveriesRequest, ListEventsRequest, ListOrdersRequest,
    ListSagasRequest, ListVouchersRequest, OrderStatus, PlaceOrderRequest, Profile, SeedItemsRequest,
    SeedOrdersRequest, SeedUsersRequest, Shop, UpdateCampaignRequest, UpdateEventRequest,
};
use corduroy_shop_proto::{order, payment};
use corduroy_webhooks::api::{
    self as webhooks, CreateSubscriptionRequest, ListSubscriptionsRequest, SecretNames, UpdateSubscriptionRequest,
    webhooks_client::WebhooksClient,
};
use prost::Message as _;
use serde_json::{Value, json};
use std::{
    fmt::Debug,
    time::{Duration, Instant},
};

/// Time limit for the asynchronous effects of a command.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Repeats a check every 20 ms until it returns true.
async fn wait_until<F: Future<Output = bool>>(what: &str, mut check: impl FnMut() -> F) {
    let began = Instant::now();
    while !check().await {
        assert!(began.elapsed() < EFFECT_TIMEOUT, "waited {EFFECT_TIMEOUT:?} until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Name of the problem with which a call was refused.
fn refusal<T: Debug>(answer: Result<T, Error>) -> String {
    match answer {
        Err(Error::Refused { name, .. }) => name,
        other => panic!("expected a refusal: {other:?}"),
    }
}

/// Values of one field of each entry of a list, as text.
fn column(list: &Value, field: &str) -> Vec<String> {
    let text = |row: &Value| row[field].as_str().map_or_else(|| row[field].to_string(), str::to_owned);
    list.as_array().unwrap_or_else(|| panic!("{list}")).iter().map(text).collect()
}

/// Orders, deliveries, vouchers and customer events in lists and pages are the same over gRPC and HTTP.
pub async fn grpc_lists_equal_http_lists(shop: &Shop, callers: &HttpClient) {
    let user = shop.create_user().await.unwrap().user_id;
    let item = shop.create_item(10).await.unwrap().item_id;
    shop.add_funds(&user, 100).await.unwrap();
    shop.add_stock(&item, 5).await.unwrap();
    let line = |price| Line { item_id: item.clone(), quantity: 2, price };
    let priced = |id: &str, price| PlaceOrderRequest {
        order_id: id.into(),
        customer_id: user.clone(),
        lines: vec![line(price)],
        without_delivery: false,
    };
    assert_eq!(refusal(shop.place_order(priced("grpc-1", None)).await), "malformed");
    shop.place_order(priced("grpc-1", Some(10))).await.unwrap();
    shop.place_order(priced("grpc-1", Some(10))).await.expect("the same order again");
    assert_eq!(refusal(shop.place_order(priced("grpc-1", Some(11))).await), "id-conflict");
    wait_until("it is confirmed", || async { shop.order("grpc-1").await.unwrap().status() == OrderStatus::Confirmed })
        .await;
    let order = shop.order("grpc-1").await.unwrap();
    assert_eq!((order.payment(), order.stock()), (HoldOutcome::Held, HoldOutcome::Held));
    assert_eq!(callers.get(0, "/payment/checkid/grpc-1").await.body, "PAID");

    for _ in 0..2 {
        shop.create_order(CreateOrderRequest { customer_id: user.clone(), ..Default::default() }).await.unwrap();
    }
    let mut ids = Vec::new();
    let mut wanted = ListOrdersRequest { customer_id: user.clone(), ..Default::default() };
    wanted.limit = Some(2);
    loop {
        let page = shop.orders(wanted.clone()).await.unwrap();
        assert!(page.orders.len() <= 2);
        ids.extend(page.orders.into_iter().map(|order| order.order_ref));
        if page.next.is_empty() {
            break;
        }
        wanted.after = page.next;
    }
    let listed = callers.get(1, &format!("/orders/customer/{user}")).await;
    assert_eq!((ids.len(), ids), (3, column(&listed.body, "orderRef")));
    let open = ListOrdersRequest { customer_id: user.clone(), status: OrderStatus::Open.into(), ..Default::default() };
    assert_eq!(shop.orders(open).await.unwrap().orders.len(), 2);

    let mut scheduled = ListDeliveriesRequest { state: DeliveryState::Scheduled.into(), ..Default::default() };
    wait_until("its delivery has a day", || async {
        let found = shop.deliveries(scheduled.clone()).await.unwrap().deliveries;
        found.iter().any(|delivery| delivery.order_id == "grpc-1")
    })
    .await;
    scheduled.day = shop.delivery("grpc-1").await.unwrap().day;
    let listed = callers.get(2, &format!("/deliveries?state=scheduled&day={}", scheduled.day)).await;
    let found = shop.deliveries(scheduled).await.unwrap().deliveries;
    assert_eq!(found.into_iter().map(|found| found.order_id).collect::<Vec<_>>(), column(&listed.body, "orderId"));

    let value = CreateValueOrderRequest { customer_id: user.clone(), ..Default::default() };
    let value = shop.create_value_order(value).await.unwrap().order_id;
    shop.deliver_order(&value).await.unwrap();
    let of_order = ListVouchersRequest { order_id: value.clone(), redeemed: Some(false), ..Default::default() };
    wait_until("it has a voucher", || async { shop.vouchers(of_order.clone()).await.unwrap().vouchers.len() == 1 })
        .await;
    let listed = callers.get(0, &format!("/vouchers?order={value}")).await;
    assert_eq!(shop.vouchers(of_order).await.unwrap().vouchers[0].code, column(&listed.body, "code")[0]);

    let profile = Profile { display_name: Some("Ada".into()), contact: None };
    assert_eq!(shop.set_profile(&user, profile.clone()).await.unwrap(), profile);
    let events = ListCustomerEventsRequest { customer_id: user.clone(), after: 1, limit: Some(2) };
    let events = shop.customer_events(events).await.unwrap();
    let listed = callers.get(1, &format!("/accounts/{user}/events?after=1&limit=2")).await;
    let names: Vec<_> = events.events.iter().map(|event| event.name.clone()).collect();
    assert_eq!((names, events.next, events.first), (column(&listed.body, "event"), 3, 1));
}

/// Campaigns and their events are created, changed, listed and deleted.
pub async fn campaigns_are_managed_over_grpc(shop: &Shop, callers: &HttpClient) {
    let at = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
    let sale = CreateCampaignRequest { name: "Sale".into(), start: at(100), end: at(200), tenant: Some("mall".into()) };
    let sale = shop.create_campaign(sale).await.unwrap();
    let event = |end| CreateEventRequest {
        campaign_id: sale.campaign_id,
        name: "Opening".into(),
        start: at(100),
        end: at(end),
    };
    assert_eq!(refusal(shop.create_event(event(201)).await), "rule-violated");
    let opening = shop.create_event(event(110)).await.unwrap();
    assert_eq!((opening.campaign_id, opening.version), (sale.campaign_id, 1));
    let longer =
        UpdateEventRequest { event_id: opening.event_id, version: Some(1), end: at(120), ..Default::default() };
    assert_eq!(shop.update_event(longer.clone()).await.unwrap().version, 2);
    assert_eq!(refusal(shop.update_event(longer).await), "precondition-failed", "the event has version 2");
    let http = callers.get(0, &format!("/events/{}?consistency=linearizable", opening.event_id)).await.body;
    assert_eq!((&http["name"], &http["endDate"]), (&json!("Opening"), &json!("1970-01-01T00:02:00Z")));

    let wanted = ListEventsRequest { tenant: "mall".into(), campaign_id: Some(sale.campaign_id), ..Default::default() };
    assert_eq!(shop.events(wanted.clone()).await.unwrap().events, [shop.event(opening.event_id).await.unwrap()]);
    assert_eq!(shop.events(ListEventsRequest { live: true, ..wanted.clone() }).await.unwrap().events, []);
    let without_tenant = UpdateCampaignRequest {
        campaign_id: sale.campaign_id,
        name: Some("Summer sale".into()),
        tenant: Some(String::new()),
        ..Default::default()
    };
    let renamed = shop.update_campaign(without_tenant).await.unwrap();
    assert_eq!((renamed.name.as_str(), renamed.tenant.clone(), renamed.start), ("Summer sale", None, at(100)));
    let named = ListCampaignsRequest { name: "SUMMER".into(), to: at(100), ..Default::default() };
    assert_eq!(shop.campaigns(named).await.unwrap().campaigns, [renamed]);
    assert_eq!(shop.events(wanted).await.unwrap().events, [], "the campaign has no tenant");

    shop.delete_event(opening.event_id, None).await.unwrap();
    assert_eq!(refusal(shop.event(opening.event_id).await), "unknown-event");
    shop.delete_campaign(sale.campaign_id, Some(2)).await.unwrap();
    assert_eq!(refusal(shop.campaign(sale.campaign_id).await), "unknown-campaign");
}

/// Webhooks are created, tested, changed and deleted.
pub async fn webhooks_are_managed_over_grpc(shop: &Shop, callers: &HttpClient) {
    macro_rules! call {
        ($method:ident, $message:expr) => {
            shop.services().change(FirstNode::Any, $message, |channel, request| async {
                WebhooksClient::new(channel).$method(request).await
            })
        };
    }
    // No server listens on this port, so each call fails.
    let wanted = CreateSubscriptionRequest {
        url: "http://127.0.0.1:1/hook".into(),
        topics: vec!["campaign".into()],
        types: vec!["CampaignCreated".into()],
        max_age: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
        ..Default::default()
    };
    let unknown = CreateSubscriptionRequest { topics: vec!["nothing".into()], ..wanted.clone() };
    assert_eq!(refusal(call!(create_subscription, unknown).await), "unknown-topic");
    let made = call!(create_subscription, wanted).await.unwrap();
    let id = made.subscription_id.clone();
    let http = callers.get(0, &format!("/_corduroy/webhooks/{id}")).await.body;
    assert_eq!((&http["url"], &http["maxAge"], &http["state"]), (&json!(made.url), &json!("1m"), &json!("active")));
    call!(test_subscription, webhooks::TestSubscriptionRequest { subscription_id: id.clone() }).await.unwrap();
    wait_until("the test has failed", || async {
        call!(get_subscription, webhooks::GetSubscriptionRequest { subscription_id: id.clone() })
            .await
            .unwrap()
            .results
            .len()
            == 1
    })
    .await;
    let start = Some(prost_types::Timestamp { seconds: 100, nanos: 0 });
    let campaign = CreateCampaignRequest { name: "Event".into(), start, end: start, tenant: None };
    let campaign = shop.create_campaign(campaign).await.unwrap();
    shop.delete_campaign(campaign.campaign_id, None).await.unwrap();
    wait_until("a call has failed and is pending", || async {
        let pending = call!(get_subscription, webhooks::GetSubscriptionRequest { subscription_id: id.clone() })
            .await
            .unwrap()
            .pending;
        pending.iter().map(|call| call.failed).eq([1])
    })
    .await;
    let change = |secrets: &[&str]| UpdateSubscriptionRequest {
        subscription_id: id.clone(),
        paused: Some(true),
        url: None,
        secrets: Some(SecretNames { names: secrets.iter().map(|name| (*name).to_owned()).collect() }),
    };
    assert_eq!(refusal(call!(update_subscription, change(&["unknown"])).await), "rule-violated");
    assert!(call!(update_subscription, change(&[])).await.unwrap().paused);
    let all = call!(list_subscriptions, ListSubscriptionsRequest::default()).await.unwrap();
    assert_eq!(all.subscriptions.iter().map(|found| found.subscription_id.as_str()).collect::<Vec<_>>(), [&id]);
    call!(delete_subscription, webhooks::DeleteSubscriptionRequest { subscription_id: id.clone() }).await.unwrap();
    assert_eq!(
        refusal(call!(get_subscription, webhooks::GetSubscriptionRequest { subscription_id: id.clone() }).await),
        "unknown-subscription"
    );
}

/// Dead letters, timers, sagas and states of aggregates. The dead letters are two cancelled orders, whose type is not
/// counted.
pub async fn operators_can_use_grpc_instead_of_http(shop: &Shop, callers: &HttpClient) {
    let mut cancelled = Vec::new();
    for _ in 0..2 {
        let order = shop.create_order(CreateOrderRequest { customer_id: "eve".into(), ..Default::default() }).await;
        cancelled.push(shop.cancel_order(&order.unwrap().order_id).await.unwrap().order_id);
    }
    let of_activity = || DeadLetterFilter { service: "activity".into(), ..Default::default() };
    let wanted = ListDeadLettersRequest { filter: Some(of_activity()), limit: Some(1), ..Default::default() };
    wait_until("both are dead letters", || async {
        shop.services().dead_letters(wanted.clone()).await.unwrap().count == 2
    })
    .await;
    let first = shop.services().dead_letters(wanted.clone()).await.unwrap();
    let second =
        shop.services().dead_letters(ListDeadLettersRequest { after: first.next.clone(), ..wanted }).await.unwrap();
    assert!(!first.next.is_empty() && second.next.is_empty());
    let letters = [&first.letters[0].letter_id, &second.letters[0].letter_id];
    assert_eq!(
        column(&callers.get(1, "/_corduroy/dead-letters?service=activity").await.body, "id"),
        letters.map(String::as_str)
    );

    let letter = shop.services().dead_letter(letters[0]).await.unwrap();
    let http = callers.get(0, &format!("/_corduroy/dead-letters/{}", letters[0])).await.body;
    assert_eq!((&http["error"], &http["reason"]), (&json!(letter.error), &json!(letter.reason)));
    assert!(letter.input.is_some_and(|input| input.name == http["input"]["name"] && !input.name.is_empty()));
    let again = shop.services().redrive(letters[0]).await.unwrap();
    assert_eq!((again.redriven, again.failed), (0, 1), "the type is still not counted");
    let again = shop.services().redrive_all(of_activity()).await.unwrap();
    assert_eq!((again.redriven, again.failed), (0, 2));
    assert_eq!(shop.services().dead_letter(letters[0]).await.unwrap().redriven, 2);
    assert_eq!(refusal(shop.services().discard(letters[0], " ").await), "rule-violated");
    for letter in letters {
        shop.services().discard(letter, "not counted").await.unwrap();
        assert_eq!(refusal(shop.services().dead_letter(letter).await), "unknown-dead-letter");
    }
    assert_eq!(refusal(shop.services().redrive(letters[0]).await), "dead-letter-settled");
    assert_eq!(refusal(shop.services().redrive("activity-7-1").await), "unknown-dead-letter");

    // A campaign has a timer for its start.
    let start = Some(prost_types::Timestamp { seconds: 4_000_000_000, nanos: 0 });
    let campaign = CreateCampaignRequest { name: "Later".into(), start, end: start, tenant: None };
    shop.create_campaign(campaign).await.unwrap();
    let timers =
        shop.services().timers(ListTimersRequest { service: "campaign".into(), ..Default::default() }).await.unwrap();
    assert_eq!((timers.len(), timers[0].due, timers[0].command.as_ref().unwrap().name.as_str()), (1, start, "Due"));

    assert_eq!(shop.sagas(ListSagasRequest::default()).await.unwrap().sagas, [], "no saga is running");
    let saga = shop.saga("grpc-1").await.unwrap();
    let http = callers.get(2, "/sagas/grpc-1").await.body;
    assert_eq!((saga.status(), Some(saga.attempt.into())), (OrderStatus::Confirmed, http["attempt"].as_u64()));

    let order = |at| InspectRequest { service: "order".into(), key: cancelled[0].clone(), at };
    let now = shop.services().inspect(order(None)).await.unwrap();
    let first = now.events.first().unwrap().offset;
    let last = now.events.last().unwrap();
    let event = order::Event::decode(&last.event.as_ref().unwrap().encoded[..]).unwrap().event;
    assert!(matches!(event, Some(order::event::Event::Cancelled(_))), "{event:?}");
    let status = |state: Option<Content>| match order::State::decode(&state.unwrap().encoded[..]).unwrap().state {
        Some(order::state::State::Order(order)) => order.status(),
        other => panic!("{other:?}"),
    };
    let before = shop.services().inspect(order(Some(At::Offset(first)))).await.unwrap();
    assert_eq!((status(now.state), status(before.state)), (order::Status::Cancelled, order::Status::Open));
    assert_eq!(refusal(shop.services().inspect(order(Some(At::Offset(u64::MAX)))).await), "rule-violated");
}

/// Users, items and orders are created in batches.
pub async fn batches_are_created_over_grpc(shop: &Shop, callers: &HttpClient) {
    shop.seed_users(SeedUsersRequest { users: 1000, credit: 70 }).await.unwrap();
    shop.seed_items(SeedItemsRequest { items: 1000, stock: 50, price: 3 }).await.unwrap();
    shop.seed_orders(SeedOrdersRequest { orders: 1000, items: 1000, users: 1000, price: 3 }).await.unwrap();
    assert_eq!((callers.credit(0, "999").await, callers.stock(1, "999").await), (70, 50));
    assert_eq!(shop.checkout("999").await.unwrap().order.unwrap().total, 6);
    let account =
        shop.services().inspect(InspectRequest { service: "payment".into(), key: "7".into(), at: None }).await.unwrap();
    let account = payment::Account::decode(&account.state.unwrap().encoded[..]).unwrap();
    assert_eq!(account.deposited, 70);
    assert_eq!(refusal(shop.seed_orders(SeedOrdersRequest { orders: 1, ..Default::default() }).await), "rule-violated");
}
