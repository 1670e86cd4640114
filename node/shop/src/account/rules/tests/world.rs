//! The services of a checkout with their real rules, and an account service that reads their events.
use super::*;
use crate::{
    delivery::rules::Delivery, order::rules::Order, payment::rules::Payment, settings::Settings, stock::rules::Stock,
};
use corduroy::{
    service::{Place, Service},
    testing::Keyed,
};
use corduroy_shop_proto::stock;
use std::time::Duration;

/// One partition of a service, and the events it has emitted with their keys.
pub(crate) struct TestService<S: Service> {
    pub rules: Rules<S>,
    pub log: Vec<Keyed<S::Event>>,
}

impl<S: Service> TestService<S> {
    fn new(service: S) -> Self {
        let peers = ["order", "payment", "stock", "delivery"].map(|name| (name.to_owned(), 1));
        let place = Place { partition: 0, partitions: 1, peers: peers.into(), ..Place::default() };
        TestService { rules: Rules::new(service).at(place), log: Vec::new() }
    }

    fn record(&mut self, thens: &[Then<S>]) {
        for then in thens {
            assert_eq!((then.fault(), then.retry()), (None, None), "a command of service {} failed", S::NAME);
            self.log.extend(then.keyed_events());
        }
    }

    fn execute(&mut self, key: &str, command: &S::Command) {
        let then = self.rules.when(key, command);
        self.record(&[then]);
    }

    /// Processes the next event of another service. `false`: there is none.
    fn read<P: Service>(&mut self, peer: &TestService<P>, cursor: &mut usize) -> bool {
        let Some(Keyed { key, value: event }) = peer.log.get(*cursor) else { return false };
        let thens = self.rules.receive_at(P::NAME, 0, *cursor as u64, key, event).expect("the event can be routed");
        *cursor += 1;
        self.record(&thens);
        true
    }
}

/// Number of pairs of a service and another one that reads its events.
pub(crate) const LINKS: usize = 8;

pub(crate) struct World {
    pub order: TestService<Order>,
    pub payment: TestService<Payment>,
    stock: TestService<Stock>,
    delivery: TestService<Delivery>,
    pub account: TestService<Account>,
    cursors: [usize; LINKS],
}

impl World {
    /// Ann has a credit of 40, Bob of 15. There are 9 pieces of item "apple" and 3 of "pear", at 5 each. Checkouts
    /// reserve a delivery slot only with a `capacity`.
    pub fn open(capacity: Option<i64>) -> Self {
        let settings = Settings { delivery_capacity: capacity, ..Settings::default() };
        let mut world = World {
            order: TestService::new(Order::new(settings.clone())),
            payment: TestService::new(Payment),
            stock: TestService::new(Stock),
            delivery: TestService::new(Delivery::new(settings)),
            account: TestService::new(Account),
            cursors: [0; LINKS],
        };
        for (user, amount) in [("ann", 40), ("bob", 15)] {
            world.pay(user, payment::command::Command::Open(payment::Open {}));
            world.pay(user, payment::command::Command::AddFunds(payment::Amount { amount }));
        }
        for (item, pieces) in [("apple", 9), ("pear", 3)] {
            for command in
                [stock::command::Command::Create(stock::Create { price: 5 }), stock::command::Command::Add(pieces)]
            {
                world.stock.execute(item, &stock::Command { command: Some(command) });
            }
        }
        world
    }

    pub fn pay(&mut self, user: &str, command: payment::command::Command) {
        self.payment.execute(user, &payment::Command { command: Some(command) });
    }

    pub fn order(&mut self, id: &str, command: order::command::Command) {
        self.order.execute(id, &order::Command { command: Some(command) });
    }

    /// Places an order for some pieces of an item, to be delivered.
    pub fn place(&mut self, id: &str, customer: &str, item: &str, quantity: i64) {
        let line = order::Line { item: item.into(), quantity, price: Some(5), quoted: false };
        let customer = customer.into();
        let lines = vec![line];
        let needs_delivery = true;
        let place = order::Place { customer, lines, needs_delivery, ..order::Place::default() };
        self.order(id, order::command::Command::Place(place));
    }

    pub fn checkout(&mut self, id: &str) {
        self.order(id, order::command::Command::Checkout(order::Checkout::default()));
    }

    /// Lets a service process the next event of another one. `false`: there is none. The account
    /// service reads links 6 and 7.
    pub fn read(&mut self, link: usize) -> bool {
        let World { order, payment, stock, delivery, account, cursors } = self;
        let cursor = &mut cursors[link];
        match link {
            0 => payment.read(order, cursor),
            1 => stock.read(order, cursor),
            2 => delivery.read(order, cursor),
            3 => order.read(payment, cursor),
            4 => order.read(stock, cursor),
            5 => order.read(delivery, cursor),
            6 => account.read(order, cursor),
            _ => account.read(payment, cursor),
        }
    }

    /// Lets all services process all events.
    pub fn rest(&mut self) {
        while (0..LINKS).any(|link| self.read(link)) {}
    }

    pub fn wait(&mut self, duration: Duration) {
        let thens = self.order.rules.wait(duration);
        self.order.record(&thens);
    }

    /// The events of a customer, in the order of the log.
    pub fn events(&self, customer: &str) -> Vec<pb::CustomerEvent> {
        let of_this = |Keyed { key: _, value: event }: &Keyed<pb::Event>| match &event.event {
            Some(Event::Customer(event)) if event.customer == customer => Some(event.clone()),
            _ => None,
        };
        self.account.log.iter().filter_map(of_this).collect()
    }

    /// The names of a customer's notifications, in order.
    pub fn subjects(&self, customer: &str) -> Vec<String> {
        self.events(customer).into_iter().flat_map(|event| event.subjects).collect()
    }
}
