//! Checkouts that succeed, and the callers that wait for them.
use super::*;

#[test]
fn checkout_holds_money_then_stock_then_confirms_the_order() {
    let mut shop = Shop::new(Settings::default()).split();
    let then = shop.ask("a", checkout());
    let ticket = then.deferred().expect("the caller waits");
    let Some(Event::CheckoutStarted(started)) = then.events().remove(0).event else { panic!("{then:?}") };
    assert_eq!((started.total, started.lines.len()), (70, 2));
    assert_eq!(started.deadline, shop.rules.now().0 + 10_000_000);
    assert_eq!((shop.rules.timers(), StatusNames::of(&shop.order("a")).s3), (1, "PENDING"));
    let then = shop.payment(HoldStatus::Held);
    assert_eq!(kinds(&then), ["PaymentSecured", "StockRequested"]);
    let Some(Event::StockRequested(requested)) = then.events().remove(1).event else { panic!("{then:?}") };
    let parts: Vec<_> = requested.parts.iter().map(|part| (part.partition, part.lines.clone())).collect();
    assert_eq!(parts, [(0, vec![line(item_in(0), 3, 20)]), (1, vec![line(item_in(1), 1, 10)])]);
    assert_eq!(kinds(&shop.stock(1, HoldStatus::Held)), ["StockSecured"]);
    let then = shop.stock(0, HoldStatus::Held);
    assert_eq!(kinds(&then), ["StockSecured", "Confirmed"]);
    let Some(Event::Confirmed(confirmed)) = then.events().remove(1).event else { panic!("{then:?}") };
    assert_eq!((confirmed.total, confirmed.payment, confirmed.delivery), (70, true, true));
    assert_eq!(confirmed.stock_partitions, [0, 1]);
    let reply = then.answer_to(ticket).expect("answered").expect("paid");
    assert!(!reply.already_paid);
    let order = reply.order.expect("the order exists");
    let names = StatusNames::of(&order);
    assert_eq!((names.s1, names.s2, names.s3), (S1Status { paid: true, name: "completed" }, "Placed", "COMPLETE"));
    assert_eq!(shop.rules.timers(), 0);
    assert!(shop.payment(HoldStatus::Held).events().is_empty(), "a repeated answer has no effect");
    let again = shop.ask("a", checkout());
    assert!(again.events().is_empty() && again.reply().is_some_and(|reply| reply.already_paid));
}

#[test]
fn limited_capacity_holds_a_delivery_slot_last() {
    let (mut shop, ticket) = Shop::with_capacity().checking_out();
    assert_eq!(kinds(&shop.held()), ["StockSecured", "DeliveryRequested"]);
    assert_eq!(StatusNames::of(&shop.order("a")).s3, "RESERVED");
    let then = shop.delivery(HoldStatus::Held);
    assert_eq!(kinds(&then), ["DeliverySecured", "Confirmed"]);
    assert!(then.answer_to(ticket).expect("answered").is_ok());
}

#[test]
fn order_without_delivery_is_completed_when_paid() {
    let mut shop = Shop::with_capacity();
    let lines = [line(item_in(0), 1, 5), line(item_in(1), 1, 5)];
    shop.ask("a", Command::Place(pb::Place { needs_delivery: false, ..items(&lines) }));
    shop.ask("a", checkout());
    let then = shop.held();
    assert_eq!(kinds(&then), ["StockSecured", "Confirmed", "Completed"]);
    let then = shop.ask("a", Command::MarkDelivered(pb::MarkDelivered {}));
    assert_eq!(kinds(&then), ["Delivered"], "the order was completed before");
}

#[test]
fn order_without_lines_is_confirmed_without_holds() {
    let mut shop = Shop::with_capacity();
    shop.ask("a", Command::Place(items(&[])));
    let then = shop.ask("a", checkout());
    assert_eq!(kinds(&then), ["CheckoutStarted", "Confirmed", "Completed"]);
    let order = then.reply().and_then(|reply| reply.order).expect("paid");
    assert_eq!((order.status(), order.attempt, order.holds.len()), (Status::Confirmed, 1, 0));
    let Some(Event::Confirmed(confirmed)) = then.events().remove(1).event else { panic!("{then:?}") };
    assert!(!confirmed.payment && !confirmed.delivery && confirmed.stock_partitions.is_empty());
    assert_eq!(shop.rules.timers(), 0);
}

#[test]
fn placing_an_order_can_begin_its_checkout() {
    let mut shop = Shop::new(Settings::default());
    let lines = [Line { price: None, ..line("i", 1, 0) }];
    let placed = pb::Place { checkout: true, ..items(&lines) };
    let then = shop.ask("a", Command::Place(placed.clone()));
    assert_eq!(name(&then), "item-missing");
    assert_eq!(extras(&then.refusal().expect("refused"))["itemId"], "i");
    let placed = pb::Place { prices: vec![line("i", 0, 9)], ..placed };
    // Gives the next order an offset other than 0.
    shop.ask("b", Command::Place(value(1)));
    let then = shop.ask("a", Command::Place(placed.clone()));
    assert_eq!(kinds(&then), ["Placed", "CheckoutStarted"]);
    let order = then.reply().and_then(|reply| reply.order).expect("the order exists");
    assert_eq!((order.status(), order.gross, order.incarnation), (Status::Reserving, 9, 1));
    let Some(Event::CheckoutStarted(started)) = then.events().remove(1).event else { panic!("{then:?}") };
    assert_eq!(started.attempt.map(|attempt| (attempt.incarnation, attempt.attempt)), Some((1, 1)));
    assert_eq!(started.deadline, shop.rules.now().0 + 900_000_000);
    let again = shop.ask("a", Command::Place(placed));
    assert!(again.events().is_empty() && again.reply().is_some());
}

#[test]
fn checkout_merges_only_lines_of_equal_item_and_price() {
    let mut shop = Shop::new(Settings::default());
    let quoted = |quantity, price| Line { quoted: true, ..line("q", quantity, price) };
    let unpriced = |item: &str| Line { price: None, ..line(item, 2, 0) };
    let lines = [quoted(1, 5), unpriced("u"), quoted(1, 6), quoted(4, 5), unpriced("u"), line("u", 1, 3)];
    shop.ask("a", Command::Place(items(&lines)));
    assert_eq!(shop.order("a").gross, 34, "lines without a price count as 0");
    assert_eq!(name(&shop.ask("a", checkout())), "item-missing");
    let offered = shop.ask("a", Command::Checkout(pb::Checkout { offers_prices: true, ..pb::Checkout::default() }));
    assert!(offered.events().is_empty() && offered.reply().is_some_and(|reply| reply.needs_prices), "{offered:?}");
    let with = |price| Command::Checkout(pb::Checkout { prices: vec![line("u", 0, price)], ..pb::Checkout::default() });
    assert_eq!(name(&shop.ask("a", with(-1))), "rule-violated");
    assert_eq!(name(&shop.ask("a", with(i64::MAX))), "rule-violated");
    let then = shop.ask("a", with(10));
    let Some(Event::CheckoutStarted(started)) = then.events().remove(0).event else { panic!("{then:?}") };
    assert_eq!(started.lines, [quoted(5, 5), line("u", 4, 10), quoted(1, 6), line("u", 1, 3)]);
    let order = shop.order("a");
    assert_eq!((started.total, order.gross, order.lines.len()), (74, 74, 6));
    assert_eq!(order.lines[1].price, Some(10));
}

#[test]
fn second_checkout_joins_the_running_attempt() {
    let (mut shop, first) = Shop::new(Settings::default()).checking_out();
    let then = shop.ask("a", checkout());
    assert_eq!(kinds(&then), ["Joined"]);
    let second = then.deferred().expect("the caller waits");
    let then = shop.ask("a", checkout_async());
    assert!(then.events().is_empty() && then.reply().is_some(), "the checkout has begun");
    let then = shop.held();
    for ticket in [first, second] {
        assert!(then.answer_to(ticket).expect("answered").is_ok());
    }
}

#[test]
fn async_checkout_is_answered_at_once() {
    let mut shop = Shop::new(Settings::default()).split();
    let then = shop.ask("a", checkout_async());
    let order = then.reply().and_then(|reply| reply.order).expect("the checkout has begun");
    assert_eq!((order.status(), order.checkouts.len()), (Status::Reserving, 0));
    assert!(shop.rules.wait(std::time::Duration::from_secs(899)).is_empty());
    assert_eq!(kinds(&shop.rules.wait(std::time::Duration::from_secs(1))[0])[0], "AttemptFailed");
}

/// A leader may not know all services of the cluster yet.
#[test]
fn delivery_follows_the_configuration_not_the_known_services() {
    for delivers in [true, false] {
        let settings = Settings { delivers, ..Settings::default() };
        let unseen = Place { peers: [("payment".to_owned(), 1), ("stock".to_owned(), 2)].into(), ..place() };
        let shop = Shop { rules: Rules::new(Order::new(settings)).at(unseen), offset: 0 };
        let (mut shop, _) = shop.checking_out();
        shop.payment(HoldStatus::Held);
        shop.stock(0, HoldStatus::Held);
        let confirmed = shop.stock(1, HoldStatus::Held).events();
        let delivery = confirmed.into_iter().find_map(|event| match event.event {
            Some(Event::Confirmed(confirmed)) => Some(confirmed.delivery),
            _ => None,
        });
        assert_eq!(delivery, Some(delivers));
    }
}

#[test]
fn payment_answer_is_retried_until_stock_is_known() {
    let (mut shop, _) = Shop::new(Settings::default()).checking_out();
    shop.rules = shop.rules.at(Place { partitions: 1, ..Place::default() });
    let then = shop.payment(HoldStatus::Held);
    assert!(then.retry().is_some() && then.fault().is_none() && then.events().is_empty(), "{then:?}");
}

#[test]
fn unrequested_void_is_recorded_and_prevents_confirmation() {
    let (mut shop, _) = Shop::new(Settings::default()).checking_out();
    shop.held();
    assert_eq!(kinds(&shop.payment(HoldStatus::Voided)), ["AnswerNoted"]);
    let order = shop.order("a");
    assert_eq!((order.status(), order.holds[0].status()), (Status::Confirmed, HoldStatus::Voided));
    let (mut shop, ticket) = Shop::new(Settings::default()).checking_out();
    shop.payment(HoldStatus::Held);
    assert_eq!(kinds(&shop.payment(HoldStatus::Voided)), ["AnswerNoted"]);
    shop.stock(0, HoldStatus::Held);
    assert_eq!(kinds(&shop.stock(1, HoldStatus::Held)), ["StockSecured"], "the money is not held any more");
    let thens = shop.rules.wait(std::time::Duration::from_secs(10));
    assert_eq!(kinds(&thens[0]), ["AttemptFailed", "StockReleaseRequested"]);
    shop.stock(0, HoldStatus::Voided);
    let then = shop.stock(1, HoldStatus::Voided);
    assert_eq!(kinds(&then), ["AnswerNoted", "StockReleased", "CheckoutRejected"]);
    assert_eq!(refused(&then, ticket).name(), "checkout-timeout");
}
