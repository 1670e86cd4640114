//! Tests of seeded users and orders.
use super::*;
use corduroy::service::{Place, partition_of};

/// An account service in a cluster with two partitions of `payment` and one of `order`.
fn rules() -> Rules<Account> {
    let peers = [("payment", 2), ("order", 1)].map(|(name, partitions)| (name.to_owned(), partitions));
    Rules::new(Account).at(Place { partition: 0, partitions: 1, peers: peers.into(), ..Place::default() })
}

fn users(rules: &mut Rules<Account>, partition: u32, users: u64, money: i64) {
    let seeded = PaymentEvent::Seeded(payment::AccountsSeeded { users, money });
    let thens = rules
        .receive_at("payment", partition, 0, "seed", &payment::Event { event: Some(seeded) })
        .expect("valid event");
    assert_eq!(thens.iter().flat_map(|then| then.events()).count(), 1, "one event for all users");
}

fn orders_seeded(rules: &mut Rules<Account>, orders: u64) {
    let seeded = order::OrdersSeeded { orders, partitions: 1, ..Default::default() };
    let seeded = order::Event { event: Some(OrderEvent::Seeded(seeded)) };
    let thens = rules.receive_at("order", 0, 0, "seed", &seeded).expect("valid event");
    assert_eq!(customer_events(&thens), [], "a seed adds no customer events");
}

fn added(user: &str, available: i64) -> PaymentEvent {
    PaymentEvent::FundsAdded(payment::Funds { user: user.into(), amount: 1, available })
}

#[test]
fn seeded_customer_has_a_balance_but_no_events() {
    let mut rules = rules();
    for partition in 0..2 {
        users(&mut rules, partition, 100_000, 50 + i64::from(partition));
    }
    for user in ["0", "7", "99999"] {
        let account = rules.state(user).expect("an account");
        let money = 50 + i64::from(partition_of(user, 2));
        assert_eq!((account.balance, account.seq, account.orders.len()), (money, 0, 0), "{user}");
    }
    for nobody in ["100000", "007", "+1", "ann"] {
        assert_eq!(rules.state(nobody), None, "{nobody}");
    }
    assert!(rules.states().is_empty(), "seeded accounts are not stored");
    let events = send_order(&mut rules, placed("7", "o"));
    assert_eq!(events.iter().map(|event| event.seq).collect::<Vec<_>>(), [1]);
    assert_eq!(balance(&rules, "7"), Some(50 + i64::from(partition_of("7", 2))), "the seeded balance is kept");
    assert!(rules.when("8", &set(&profile(Some("Eight"), None))).reply().is_some(), "like any other customer");
    assert_eq!(balance(&rules, "8"), Some(50 + i64::from(partition_of("8", 2))));
}

#[test]
fn seed_replaces_earlier_balances_but_not_later_ones() {
    let mut rules = rules();
    let home = partition_of("7", 2);
    send_payment(&mut rules, added("7", 9));
    users(&mut rules, 1 - home, 10, 50);
    assert_eq!(balance(&rules, "7"), Some(9), "a seed of the other partition");
    users(&mut rules, home, 10, 60);
    assert_eq!(balance(&rules, "7"), Some(60));
    send_payment(&mut rules, added("7", 61));
    assert_eq!(balance(&rules, "7"), Some(61), "the payment came after the seed");
    users(&mut rules, home, 5, 80);
    assert_eq!((balance(&rules, "7"), rules.partition().seeds.len()), (Some(61), 3), "the seed has only 5 users");
    users(&mut rules, home, 10, 70);
    assert_eq!((balance(&rules, "7"), rules.partition().seeds.len()), (Some(70), 2), "covered seeds are dropped");
    let account = rules.state("7").expect("an account");
    assert_eq!((account.seq, account.offsets.len()), (2, 2), "a seed adds no customer events");
    let hash = rules.hash();
    let restored = rules.restored();
    assert_eq!((restored.hash(), balance(&restored, "7")), (hash, Some(70)));
}

#[test]
fn reseeded_orders_are_removed_from_accounts() {
    let mut rules = rules();
    for id in ["1", "5", "x"] {
        send_order(&mut rules, placed("ann", id));
    }
    orders_seeded(&mut rules, 3);
    let ids = |rules: &Rules<Account>| orders(rules, "ann").into_iter().map(|(id, ..)| id).collect::<Vec<_>>();
    assert_eq!(ids(&rules), ["5", "x"]);
    assert_eq!(rules.state("bob"), None, "a seed of orders creates no accounts");
    // The new order 1 belongs to another customer.
    let line = order::LineChanged { order: "1".into(), customer: "bob".into(), number: 9, total: 14, line: None };
    send_order(&mut rules, OrderEvent::LineAdded(line));
    assert_eq!(orders(&rules, "bob"), [("1".into(), 9, Status::Open, 14)]);
    send_order(&mut rules, placed("ann", "y"));
    assert_eq!(
        (ids(&rules), rules.state("ann").map(|account| account.seq)),
        (vec!["5".into(), "x".into(), "y".into()], Some(4))
    );
}
