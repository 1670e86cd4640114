//! Tests of the rules of the account service.
mod properties;
mod sagas;
mod seeded;
mod world;

use super::*;
use corduroy::testing::{Rules, Then, sealed};
use corduroy_shop_proto::{
    order::{self, Kind, Status},
    payment, voucher,
};
use order::event::Event as OrderEvent;
use payment::event::Event as PaymentEvent;

fn attempt(customer: &str) -> Option<order::Attempt> {
    Some(order::Attempt { order: "o".into(), incarnation: 7, attempt: 1, customer: customer.into() })
}

fn placed(customer: &str, id: &str) -> OrderEvent {
    let line = order::Line { item: "i".into(), quantity: 2, price: Some(5), quoted: false };
    let order = id.into();
    let customer = customer.into();
    let lines = vec![line];
    OrderEvent::Placed(order::OrderPlaced { order, number: 3, customer, lines, ..Default::default() })
}

/// The customer events among the results of some commands.
fn customer_events(thens: &[Then<Account>]) -> Vec<pb::CustomerEvent> {
    assert!(thens.iter().all(|then| then.fault().is_none()), "{thens:?}");
    let customer = |event: pb::Event| match event.event {
        Some(Event::Customer(event)) => Some(event),
        Some(Event::Seeded(_)) | None => None,
    };
    thens.iter().flat_map(|then| then.events()).filter_map(customer).collect()
}

/// Sends an event of topic `order` to the service, and returns the customer events that it emits.
fn send_order(rules: &mut Rules<Account>, event: OrderEvent) -> Vec<pb::CustomerEvent> {
    customer_events(
        &rules.receive_at("order", 2, 17, "o", &order::Event { event: Some(event) }).expect("an event of order"),
    )
}

/// The same for topic `payment`.
fn send_payment(rules: &mut Rules<Account>, event: PaymentEvent) -> Vec<pb::CustomerEvent> {
    customer_events(
        &rules.receive_at("payment", 1, 5, "ann", &payment::Event { event: Some(event) }).expect("valid event"),
    )
}

/// The orders in an account: id, number, status and total.
fn orders(rules: &Rules<Account>, customer: &str) -> Vec<(String, u64, Status, i64)> {
    let status = |order: &pb::Order| Status::try_from(order.status).expect("a status");
    let orders = rules.state(customer).unwrap_or_default().orders;
    orders.iter().map(|order| (order.id.clone(), order.number, status(order), order.total)).collect()
}

fn balance(rules: &Rules<Account>, customer: &str) -> Option<i64> {
    Some(rules.state(customer)?.balance)
}

#[test]
fn customer_event_has_its_source_name_and_subjects() {
    let mut rules = Rules::new(Account);
    let events = send_order(&mut rules, placed("ann", "o"));
    let source = pb::Source { topic: "order".into(), partition: 2, offset: 17, time: rules.now().0 };
    let change = pb::OrderChange { id: "o".into(), number: 3, status: Some(Status::Open.into()), total: Some(10) };
    let expected = pb::CustomerEvent {
        customer: "ann".into(),
        seq: 1,
        source: Some(source),
        name: "OrderPlaced".into(),
        subjects: vec!["ORDER_CREATE".into(), "ORDER_PLACED_SUCCESS".into()],
        order: Some(change),
        ..pb::CustomerEvent::default()
    };
    assert_eq!(events, [expected]);
    let account = rules.state("ann").expect("an account");
    assert_eq!((account.seq, account.offsets), (1, vec![0]));
    assert_eq!(orders(&rules, "ann"), [("o".into(), 3, Status::Open, 10)]);
}

#[test]
fn relevant_order_events_become_customer_events() {
    use OrderEvent as E;
    let attempt = || attempt("ann");
    let released = || order::Released { attempt: attempt() };
    let line = || order::LineChanged { order: "o".into(), customer: "ann".into(), number: 3, total: 15, line: None };
    let o = || "o".to_owned();
    let ann = || "ann".to_owned();
    let all = [
        (placed("ann", "o"), "OrderPlaced"),
        (E::LineAdded(line()), "LineAdded"),
        (E::LineRemoved(line()), "LineRemoved"),
        (E::CheckoutStarted(order::CheckoutStarted { attempt: attempt(), ..Default::default() }), "CheckoutStarted"),
        (E::PaymentSecured(order::PaymentSecured { attempt: attempt(), ..Default::default() }), "PaymentSecured"),
        (E::PaymentDeclined(order::PaymentDeclined { attempt: attempt(), ..Default::default() }), "PaymentDeclined"),
        (E::StockSecured(order::StockSecured { attempt: attempt(), ..Default::default() }), "StockSecured"),
        (E::StockDeclined(order::StockDeclined { attempt: attempt(), ..Default::default() }), "StockDeclined"),
        (E::DeliverySecured(order::DeliverySecured { attempt: attempt(), ..Default::default() }), "DeliverySecured"),
        (E::DeliveryDeclined(order::DeliveryDeclined { attempt: attempt(), ..Default::default() }), "DeliveryDeclined"),
        (E::Confirmed(order::OrderConfirmed { attempt: attempt(), ..Default::default() }), "OrderConfirmed"),
        (E::AttemptFailed(order::AttemptFailed { attempt: attempt(), ..Default::default() }), "AttemptFailed"),
        (E::DeliveryReleased(released()), "DeliveryReleased"),
        (E::StockReleased(released()), "StockReleased"),
        (E::PaymentReleased(released()), "PaymentReleased"),
        (E::CheckoutRejected(order::CheckoutRejected { attempt: attempt(), ..Default::default() }), "CheckoutRejected"),
        (E::Delivered(order::OrderDelivered { order: o(), customer: ann(), ..Default::default() }), "OrderDelivered"),
        (E::Completed(order::OrderCompleted { order: o(), customer: ann() }), "OrderCompleted"),
        (E::Cancelled(order::OrderCancelled { order: o(), customer: ann(), ..Default::default() }), "OrderCancelled"),
    ];
    let mut rules = Rules::new(Account);
    for (seq, (event, name)) in (1..).zip(all) {
        let events = send_order(&mut rules, event);
        let about: Vec<_> = events.iter().map(|event| (event.seq, event.name.as_str())).collect();
        assert_eq!(about, [(seq, name)]);
    }
    let before = rules.hash();
    for event in [
        E::Joined(order::CallerJoined::default()),
        E::StockRequested(order::StockRequested { attempt: attempt(), ..Default::default() }),
        E::DeliveryRequested(order::DeliveryRequested { attempt: attempt() }),
        E::PaymentReleaseRequested(order::ReleaseRequested { attempt: attempt(), ..Default::default() }),
        E::AnswerNoted(order::AnswerNoted { attempt: attempt(), ..Default::default() }),
        E::CallersTold(order::CallersTold { order: o() }),
    ] {
        assert_eq!(send_order(&mut rules, event), [], "an internal event of the order");
    }
    assert_eq!(rules.hash(), before);
}

#[test]
fn balance_follows_payment_events() {
    use PaymentEvent as E;
    let mut rules = Rules::new(Account);
    let user = || "ann".to_owned();
    let funds = |amount, available| payment::Funds { user: user(), amount, available };
    let settled = |amount| payment::PaymentSettled { user: user(), hold: None, amount };
    let refused = payment::PaymentHoldRefused { user: user(), available: 7, ..Default::default() };
    for (seq, (event, name, changed, balance)) in (1..).zip([
        (E::Opened(payment::AccountOpened { user: user() }), "AccountOpened", Some(0), 0),
        (E::FundsAdded(funds(20, 20)), "FundsAdded", Some(20), 20),
        (E::PaidDirect(funds(3, 17)), "PaidDirect", Some(17), 17),
        (
            E::Held(payment::PaymentHeld { user: user(), hold: None, amount: 10, available: 7 }),
            "PaymentHeld",
            Some(7),
            7,
        ),
        (E::Refused(refused), "PaymentHoldRefused", Some(7), 7),
        (E::Posted(settled(10)), "PaymentPosted", None, 7),
        (E::Voided(settled(0)), "PaymentVoided", None, 7),
        (E::Voided(settled(10)), "PaymentVoided", Some(17), 17),
        (E::Voided(settled(i64::MAX)), "PaymentVoided", Some(i64::MAX), i64::MAX),
    ]) {
        let events = send_payment(&mut rules, event);
        let about: Vec<_> = events.iter().map(|event| (event.seq, event.name.as_str(), event.balance)).collect();
        assert_eq!(about, [(seq, name, changed)]);
        assert_eq!(self::balance(&rules, "ann"), Some(balance), "{name}");
        assert!(events.iter().all(|event| event.subjects.is_empty() && event.order.is_none()));
    }
}

#[test]
fn value_order_is_confirmed_with_its_gross_total() {
    let mut rules = Rules::new(Account);
    let value = order::OrderPlaced {
        order: "v".into(),
        number: 1,
        customer: "ann".into(),
        kind: Kind::Value.into(),
        net: 100,
        gross: 119,
        ..Default::default()
    };
    send_order(&mut rules, OrderEvent::Placed(value));
    assert_eq!(orders(&rules, "ann"), [("v".into(), 1, Status::Confirmed, 119)]);
}

#[test]
fn order_without_a_valid_customer_is_ignored() {
    let mut rules = Rules::new(Account);
    for customer in ["", "a/b", "/seed"] {
        assert_eq!(send_order(&mut rules, placed(customer, "o")), []);
    }
    assert!(rules.states().is_empty());
}

#[test]
fn sequence_numbers_are_counted_per_customer() {
    let mut rules = Rules::new(Account);
    for (customer, seq) in [("ann", 1), ("bob", 1), ("ann", 2), ("ann", 3), ("bob", 2)] {
        let events = send_order(&mut rules, placed(customer, &format!("{customer}-{seq}")));
        assert_eq!(
            events.iter().map(|event| (event.customer.as_str(), event.seq)).collect::<Vec<_>>(),
            [(customer, seq)]
        );
    }
    assert_eq!(rules.state("ann").map(|account| account.offsets), Some(vec![0, 2, 3]));
}

fn profile(name: Option<&str>, contact: Option<&str>) -> pb::Profile {
    let contact = contact.map(|contact| sealed("ann", &contact.to_owned()).to_string());
    pb::Profile { display_name: name.map(Into::into), contact }
}

fn set(profile: &pb::Profile) -> pb::Command {
    pb::Command { command: Some(Command::SetProfile(profile.clone())) }
}

#[test]
fn profile_is_replaced_and_emits_an_event_only_if_changed() {
    let mut rules = Rules::new(Account);
    let ann = profile(Some("Ann"), Some("ann@example.com"));
    let other = profile(None, Some("+49"));
    assert_eq!(
        rules.when("ann", &set(&ann)).refusal().map(|refusal| refusal.name().to_owned()).as_deref(),
        Some("unknown-user")
    );
    send_order(&mut rules, placed("ann", "o"));
    for (profile, seq) in [(&ann, 2), (&ann, 2), (&other, 3)] {
        let then = rules.when("ann", &set(profile));
        assert_eq!(then.reply().and_then(|reply| reply.profile).as_ref(), Some(profile));
        let account = rules.state("ann").expect("an account");
        assert_eq!((account.seq, account.profile.as_ref()), (seq, Some(profile)));
    }
    let long = profile(Some(&"\u{e4}".repeat(501)), None);
    assert_eq!(
        rules.when("ann", &set(&long)).refusal().map(|refusal| refusal.name().to_owned()).as_deref(),
        Some("rule-violated")
    );
    assert!(rules.when("ann", &set(&profile(Some(&"\u{e4}".repeat(500)), None))).reply().is_some());
}

#[test]
fn contact_that_is_not_sealed_for_its_customer_is_refused() {
    let mut rules = Rules::new(Account);
    send_order(&mut rules, placed("ann", "o"));
    for contact in ["ann@example.com".to_owned(), sealed("bob", &"ann@example.com".to_owned()).to_string()] {
        let then = rules.when("ann", &set(&pb::Profile { display_name: None, contact: Some(contact) }));
        assert!(then.refusal().is_some_and(|refusal| refusal.detail().contains("sealed")), "{then:?}");
    }
}

#[test]
fn only_the_latest_orders_and_events_are_kept() {
    let mut rules = Rules::new(Account);
    for number in 0..=MAX_ORDERS {
        send_order(&mut rules, placed("ann", &number.to_string()));
    }
    let kept = orders(&rules, "ann");
    assert_eq!(
        (kept.len(), kept[0].0.as_str(), kept[MAX_ORDERS - 1].0.as_str()),
        (MAX_ORDERS, "1", &*MAX_ORDERS.to_string())
    );
    let mut state = rules.state("ann");
    let event = pb::CustomerEvent { seq: 5000, ..pb::CustomerEvent::default() };
    for offset in 0..=MAX_EVENTS as u64 {
        evolve::evolve(&mut state, &event, At { offset: 10_000 + offset, time: rules.now() });
    }
    let account = state.expect("an account");
    assert_eq!((account.offsets.len(), account.offsets.first(), account.seq), (MAX_EVENTS, Some(&10_001), 5000));
    // An event of an order that is no longer in the account adds it again.
    send_order(
        &mut rules,
        OrderEvent::Confirmed(order::OrderConfirmed { attempt: attempt("ann"), ..Default::default() }),
    );
    assert_eq!(orders(&rules, "ann").last(), Some(&("o".into(), 0, Status::Confirmed, 0)));
}

#[test]
fn unreadable_input_becomes_a_dead_letter() {
    let mut rules = Rules::new(Account);
    let seed = Command::Seed(pb::Seed::default());
    let lost = Command::Seed(pb::Seed { what: Some(What::Users(pb::Users::default())), ..pb::Seed::default() });
    for command in [None, Some(seed), Some(lost)] {
        assert!(rules.when("ann", &pb::Command { command }).fault().is_some());
    }
    let nameless = OrderEvent::PaymentSecured(order::PaymentSecured::default());
    assert!(rules.receive_at("order", 0, 0, "o", &order::Event { event: Some(nameless) }).is_err());
    assert!(rules.receive_at("order", 0, 0, "o", &order::Event::default()).is_err());
    assert!(rules.receive_at("payment", 0, 0, "o", &payment::Event::default()).is_err());
    assert!(rules.receive_at("stock", 0, 0, "o", &payment::Event::default()).is_err());
    let mut state = None;
    Account::evolve(&mut state, "ann", &pb::Event::default(), At { offset: 0, time: rules.now() });
    assert_eq!((state, rules.states().len()), (None, 0));
    assert!(!Account::knows(&pb::Event { event: Some(Event::Seeded(pb::Seed::default())) }));
}

#[test]
fn redeemed_voucher_stays_listed_as_redeemed() {
    use voucher::event::Event as VoucherEvent;
    let mut rules = Rules::new(Account);
    let mut send = |event: VoucherEvent| {
        let event = voucher::Event { event: Some(event) };
        customer_events(&rules.receive_at("voucher", 0, 0, "o/large", &event).expect("an event of voucher"))
    };
    let code = || "CODE".to_owned();
    let customer = || "ann".to_owned();
    let issued = voucher::VoucherIssued { code: code(), customer: customer(), value: 500, ..Default::default() };
    assert_eq!(send(VoucherEvent::Issued(issued)).iter().map(|event| event.seq).collect::<Vec<_>>(), [1]);
    let redeemed = voucher::VoucherRedeemed { code: code(), customer: customer(), value: 500, ..Default::default() };
    assert_eq!(send(VoucherEvent::Redeemed(redeemed)).iter().map(|event| event.seq).collect::<Vec<_>>(), [2]);
    let nobodys = voucher::VoucherIssued { code: "OTHER".into(), ..Default::default() };
    assert!(send(VoucherEvent::Issued(nobodys)).is_empty(), "the voucher has no customer");
    let vouchers = rules.state("ann").expect("an account").vouchers;
    assert_eq!(vouchers, [pb::Voucher { code: code(), value: 500, redeemed: true }]);
}
