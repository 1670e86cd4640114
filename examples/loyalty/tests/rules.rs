//! Unit tests of the service: given events, when a command arrives, then check the result.
use corduroy::testing::Rules;
use corduroy_shop_proto::order::{Event, OrderContract, OrderDelivered, event};
use loyalty::{Change, Loyalty, Points};

#[test]
fn available_points_can_be_spent() {
    let mut rules = Rules::new(Loyalty).given("ada", &[Change::Earn(30), Change::Spend(10)]);
    let then = rules.when("ada", &Change::Spend(15));
    assert_eq!(then.events(), [Change::Spend(15)]);
    assert_eq!(then.reply(), Some(Points { balance: 5, orders: 1 }));
}

#[test]
fn spending_more_than_the_balance_is_refused() {
    let then = Rules::new(Loyalty).given("ada", &[Change::Earn(30)]).when("ada", &Change::Spend(31));
    assert!(then.events().is_empty());
    assert_eq!(then.refusal().map(|refusal| refusal.name().to_owned()).as_deref(), Some("too-few-points"));
}

#[test]
fn delivered_order_earns_a_point_per_whole_unit() {
    let mut rules = Rules::new(Loyalty);
    let delivered = OrderDelivered { customer: "ada".into(), gross: 17_850, ..OrderDelivered::default() };
    let delivered = Event { event: Some(event::Event::Delivered(delivered)) };
    rules.receive::<OrderContract>("order-1", &delivered);
    assert_eq!(rules.state("ada"), Some(Points { balance: 178, orders: 1 }));
}
