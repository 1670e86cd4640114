//! Fuzz target for the services of the shop. The input is a sequence of commands, pauses and reads of events between
//! the services, each with one partition.
use super::Books;
use crate::{
    account::rules::Account, activity::rules::Activity, delivery::rules::Delivery, order::rules::Order,
    payment::rules::Payment, settings::Settings, stock::rules::Stock, voucher::rules::Voucher,
};
use arbitrary::Unstructured;
use corduroy::{
    service::{Contract as _, Place, Service},
    testing::{
        Keyed, Rules, Then,
        fuzz::{Target, number},
    },
};
use corduroy_shop_proto::{order, payment, stock};
use std::{collections::BTreeMap, time::Duration};

/// The target, with its name in `fuzz/`.
pub const TARGETS: [(&str, Target); 1] = [("shop", shop)];

const ORDERS: [&str; 4] = ["o1", "o2", "o3", "o4"];
const USERS: [&str; 3] = ["ann", "bob", "nobody"];
const ITEMS: [&str; 3] = ["apple", "pear", "nothing"];
/// A pause that is longer than every deadline. The pauses at the end together outlast all data that expires.
const LONG: Duration = Duration::from_secs(60 * 60);
/// Number of such pauses at the end.
const LAST_PAUSES: u32 = 50;
/// Number of pairs of a service and another one whose events it reads.
const READS: usize = 12;

/// A service with one partition, and the log of its events.
struct ServiceSim<S: Service> {
    rules: Rules<S>,
    log: Vec<Keyed<S::Event>>,
}

impl<S: Service> ServiceSim<S> {
    fn new(service: S) -> Self {
        let peers =
            [Order::NAME, Payment::NAME, Stock::NAME, Delivery::NAME, Voucher::NAME].map(|name| (name.to_owned(), 1));
        ServiceSim {
            rules: Rules::new(service).at(Place {
                partition: 0,
                partitions: 1,
                peers: peers.into(),
                ..Place::default()
            }),
            log: Vec::new(),
        }
    }

    fn ask(&mut self, key: &str, command: &S::Command) {
        let then = self.rules.when(key, command);
        self.append(&[then]);
    }

    fn wait(&mut self, duration: Duration) -> bool {
        let thens = self.rules.wait(duration);
        self.append(&thens);
        !thens.is_empty()
    }

    fn append(&mut self, thens: &[Then<S>]) {
        for then in thens {
            assert_eq!((then.fault(), then.retry()), (None, None), "a rule of {} failed", S::NAME);
            self.log.extend(then.keyed_events());
        }
    }

    /// Reads the next event of another service. Returns whether there was one.
    fn read<P: Service>(&mut self, peer: &ServiceSim<P>, cursor: &mut usize) -> bool {
        let Some(Keyed { key, value: event }) = peer.log.get(*cursor) else { return false };
        let thens = self.rules.receive_at(P::NAME, 0, *cursor as u64, key, event).expect("the event can be decoded");
        *cursor += 1;
        self.append(&thens);
        true
    }
}

struct Shop {
    order: ServiceSim<Order>,
    payment: ServiceSim<Payment>,
    stock: ServiceSim<Stock>,
    delivery: ServiceSim<Delivery>,
    voucher: ServiceSim<Voucher>,
    activity: ServiceSim<Activity>,
    account: ServiceSim<Account>,
    cursors: [usize; READS],
}

/// Runs the services with the commands, pauses and reads in `data`.
///
/// # Panics
/// An invariant of the shop is violated.
pub fn shop(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let settings = Settings { delivery_capacity: (number(&mut input, 2) == 1).then_some(2), ..Settings::default() };
    let mut shop = Shop {
        order: ServiceSim::new(Order::new(settings.clone())),
        payment: ServiceSim::new(Payment),
        stock: ServiceSim::new(Stock),
        delivery: ServiceSim::new(Delivery::new(settings.clone())),
        voucher: ServiceSim::new(Voucher::new(settings.clone())),
        activity: ServiceSim::new(Activity::new(settings)),
        account: ServiceSim::new(Account),
        cursors: [0; READS],
    };

    shop.open();
    while !input.is_empty() {
        shop.step(&mut input);
        shop.check();
    }
    shop.finish();
}

impl Shop {
    fn open(&mut self) {
        for (user, money) in USERS.into_iter().zip([40, 15]) {
            self.pay(user, payment::command::Command::Open(payment::Open {}));
            self.pay(user, payment::command::Command::AddFunds(payment::Amount { amount: money }));
        }
        for (item, pieces) in ITEMS.into_iter().zip([9, 3]) {
            self.store(item, stock::command::Command::Create(stock::Create { price: 5 }));
            self.store(item, stock::command::Command::Add(pieces));
        }
    }

    fn pay(&mut self, user: &str, command: payment::command::Command) {
        self.payment.ask(user, &payment::Command { command: Some(command) });
    }

    fn store(&mut self, item: &str, command: stock::command::Command) {
        self.stock.ask(item, &stock::Command { command: Some(command) });
    }

    fn order(&mut self, order: &str, command: order::command::Command) {
        self.order.ask(order, &order::Command { command: Some(command) });
    }

    fn step(&mut self, input: &mut Unstructured<'_>) {
        use order::command::Command;
        let id = ORDERS[number(input, ORDERS.len())];
        match number(input, 11 + READS) {
            0 => {
                let lines = (0..number(input, 4)).map(|_| line(input)).collect();
                let customer = USERS[number(input, USERS.len())].into();
                let needs_delivery = number(input, 2) == 1;
                let checkout = number(input, 4) == 0;
                let place = order::Place { customer, lines, needs_delivery, checkout, ..order::Place::default() };
                self.order(id, Command::Place(place));
            }
            1 | 2 => {
                let checkout = order::Checkout { r#async: number(input, 4) == 0, ..order::Checkout::default() };
                self.order(id, Command::Checkout(checkout));
            }
            3 => {
                let line = line(input);
                self.order(id, Command::AddLine(line));
            }
            4 => self.order(id, Command::RemoveLine(ITEMS[number(input, ITEMS.len())].into())),
            5 => self.order(id, Command::MarkDelivered(order::MarkDelivered {})),
            6 => self.order(id, Command::Cancel(order::Cancel {})),
            7 => {
                let user = USERS[number(input, USERS.len())];
                let amount = payment::Amount { amount: any(input) };
                let command = match number(input, 2) {
                    0 => payment::command::Command::AddFunds(amount),
                    _ => payment::command::Command::Pay(amount),
                };
                self.pay(user, command);
            }
            8 => {
                let item = ITEMS[number(input, ITEMS.len())];
                let pieces = any(input);
                let command = match number(input, 2) {
                    0 => stock::command::Command::Add(pieces),
                    _ => stock::command::Command::Subtract(pieces),
                };
                self.store(item, command);
            }
            9 => drop(self.wait(Duration::from_secs([0, 1, 4, 6, 11, 1_000, 90_000][number(input, 7)]))),
            10 => {
                // One cent too little for a voucher, and just enough.
                let net = [8_402, 8_403][number(input, 2)];
                let customer = USERS[number(input, USERS.len())].into();
                let kind = order::Kind::Value.into();
                self.order(id, Command::Place(order::Place { customer, kind, net, ..order::Place::default() }));
            }
            reader => drop(self.read(reader - 11)),
        }
    }

    /// Lets a service read the next event of another one. `pair`: which services.
    fn read(&mut self, pair: usize) -> bool {
        let Shop { order, payment, stock, delivery, voucher, activity, account, cursors } = self;
        let cursor = &mut cursors[pair];
        match pair {
            0 => payment.read(order, cursor),
            1 => stock.read(order, cursor),
            2 => delivery.read(order, cursor),
            3 => order.read(payment, cursor),
            4 => order.read(stock, cursor),
            5 => order.read(delivery, cursor),
            6 => order.read(voucher, cursor),
            7 => voucher.read(order, cursor),
            8 => activity.read(order, cursor),
            9 => account.read(order, cursor),
            10 => account.read(payment, cursor),
            _ => account.read(voucher, cursor),
        }
    }

    fn wait(&mut self, duration: Duration) -> bool {
        // Not lazy: the time must pass for each of these services.
        let fired = [self.order.wait(duration), self.payment.wait(duration), self.stock.wait(duration)];
        self.delivery.wait(duration) | fired.contains(&true)
    }

    fn check(&self) {
        let payments = self.payment.rules.states();
        let stock = self.stock.rules.states();
        let money = Books { payments: payments.into_iter().collect(), ..Books::default() };
        assert_eq!(Books { stock: stock.into_iter().collect(), ..money }.imbalance(), None);
    }

    /// Checks that the services agree once all events are read, and that restored states equal the stored ones.
    fn finish(mut self) {
        for _ in 0..LAST_PAUSES {
            while (0..READS).any(|pair| self.read(pair)) {}
            self.wait(LONG);
        }
        while (0..READS).any(|pair| self.read(pair)) {}
        assert_eq!(self.books().error(), None);

        let hashes = [self.order.rules.hash(), self.payment.rules.hash(), self.stock.rules.hash()];
        let Shop { order, payment, stock, .. } = self;
        assert_eq!(
            [order.rules.restored().hash(), payment.rules.restored().hash(), stock.rules.restored().hash()],
            hashes
        );
    }

    fn books(&self) -> Books {
        let mut paid_otherwise = BTreeMap::<String, i64>::new();
        for Keyed { value: event, .. } in &self.payment.log {
            if let Some(payment::event::Event::PaidDirect(paid)) = &event.event {
                *paid_otherwise.entry(paid.user.clone()).or_default() += paid.amount;
            }
        }

        Books {
            orders: self.order.rules.states(),
            payments: self.payment.rules.states(),
            paid_otherwise,
            stock: self.stock.rules.states(),
            vouchers: self.voucher.rules.states(),
            days: self.activity.rules.states(),
            customers: self.account.rules.states(),
        }
    }
}

fn line(input: &mut Unstructured<'_>) -> order::Line {
    let price = [None, Some(5), Some(4)][number(input, 3)];
    let quantity = if number(input, 16) == 0 { any(input) } else { 1 + number(input, 4) as i64 };
    order::Line { item: ITEMS[number(input, ITEMS.len())].into(), quantity, price, quoted: number(input, 4) == 0 }
}

/// Any number, usually a small one.
fn any(input: &mut Unstructured<'_>) -> i64 {
    match number(input, 4) {
        0 => input.arbitrary().unwrap_or_default(),
        _ => number(input, 30) as i64 - 3,
    }
}
