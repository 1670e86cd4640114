//! The services of the shop under faults, tested as any program can be.
use crate::{
    ShopConfig, account::rules::Account, activity::rules::Activity, order::rules::Order, payment::rules::Payment,
    stock::rules::Stock, testing::Books, voucher::rules::Voucher, with_services,
};
use corduroy::{
    Node,
    testing::{End, Simulation, Workload},
};
use corduroy_shop_proto::{order, payment, stock};
use std::collections::BTreeMap;

const USERS: [&str; 3] = ["ada", "bob", "cy"];
const ITEMS: [&str; 2] = ["tea", "cake"];
/// In cents. A delivered order of two pieces earns a voucher.
const PRICE: i64 = 6000;

#[test]
fn books_agree_after_checkouts_under_faults() {
    let config = ShopConfig { partitions: 2, payment_partitions: 2, stock_partitions: 2, ..ShopConfig::default() };
    Simulation::new(with_services(Node::builder(), &config))
        .setup(open_shop)
        .workload(|clients| (0..12).for_each(|number| order(clients, &format!("order-{number}"))))
        .always::<Payment>("no account is overdrawn", |account| account.available >= 0)
        .invariant("money, stock, vouchers, counters and histories agree", |end| assert_eq!(books(end).error(), None))
        .seeds(10)
        .run();
}

/// Both the credit and the stock are enough for about half of the orders.
fn open_shop(clients: &mut Workload) {
    use payment::command::Command::{AddFunds, Open};
    use stock::command::Command::{Add, Create};

    for user in USERS {
        for command in [Open(payment::Open {}), AddFunds(payment::Amount { amount: 4 * PRICE })] {
            clients.send::<Payment>(user, payment::Command { command: Some(command) });
        }
    }
    for item in ITEMS {
        for command in [Create(stock::Create { price: PRICE }), Add(6)] {
            clients.send::<Stock>(item, stock::Command { command: Some(command) });
        }
    }
}

/// Places an order and checks it out. Then cancels or delivers it, which may be refused.
fn order(clients: &mut Workload, id: &str) {
    use order::command::Command::{Cancel, Checkout, MarkDelivered, Place};

    let item = clients.pick(&ITEMS).to_owned();
    let line = order::Line { item, quantity: clients.pick(&[1, 2, 3]), price: Some(PRICE), quoted: false };
    let customer = clients.pick(&USERS).to_owned();
    let place = order::Place { customer, lines: vec![line], needs_delivery: true, ..order::Place::default() };
    let last = clients.pick(&[Cancel(order::Cancel {}), MarkDelivered(order::MarkDelivered {})]);

    for command in [Place(place), Checkout(order::Checkout::default()), last] {
        clients.send::<Order>(id, order::Command { command: Some(command) });
    }
}

fn books(end: &End<()>) -> Books {
    Books {
        orders: end.states::<Order>(),
        payments: end.states::<Payment>(),
        paid_otherwise: BTreeMap::new(),
        stock: end.states::<Stock>(),
        vouchers: end.states::<Voucher>(),
        days: end.states::<Activity>(),
        customers: end.states::<Account>(),
    }
}
