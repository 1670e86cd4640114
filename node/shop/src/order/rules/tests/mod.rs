//! Tests of the order service alone. Each test decides what the participants of a checkout answer.
mod failing;
mod orders;
mod seeds;
mod subjects;
mod succeeding;
mod world;

use super::*;
use corduroy::{
    service::{CommandId, Place, partition_of},
    testing::{Rules, Then},
};
use corduroy_shop_proto::{delivery, payment, stock};
use pb::{HoldStatus, Kind, Line, Status};
use std::collections::BTreeMap;

/// One partition of the order service, with one partition of payment, two of stock and one of delivery.
struct Shop {
    rules: Rules<Order>,
    /// Offset of the last event of a participant.
    offset: u64,
}

fn place() -> Place {
    let peers = [("payment", 1), ("stock", 2), ("delivery", 1)].map(|(name, partitions)| (name.to_owned(), partitions));
    Place { partition: 0, partitions: 1, peers: peers.into(), ..Place::default() }
}

/// An item that belongs to this partition of stock.
fn item_in(partition: u32) -> String {
    (0..).map(|n| format!("item-{n}")).find(|item| partition_of(item, 2) == partition).expect("an item exists")
}

fn line(item: impl Into<String>, quantity: i64, price: i64) -> Line {
    Line { item: item.into(), quantity, price: Some(price), quoted: false }
}

fn items(lines: &[Line]) -> pb::Place {
    pb::Place { customer: "user".into(), lines: lines.to_vec(), needs_delivery: true, ..pb::Place::default() }
}

fn value(net: i64) -> pb::Place {
    pb::Place { customer: "user".into(), kind: Kind::Value.into(), net, ..pb::Place::default() }
}

fn command(command: Command) -> pb::Command {
    pb::Command { command: Some(command) }
}

fn checkout() -> Command {
    Command::Checkout(pb::Checkout::default())
}

fn checkout_async() -> Command {
    Command::Checkout(pb::Checkout { r#async: true, ..pb::Checkout::default() })
}

/// The names of the emitted events.
fn kinds(then: &Then<Order>) -> Vec<String> {
    let kind = |event: pb::Event| {
        let text = format!("{:?}", event.event);
        text.trim_start_matches("Some(").split('(').next().unwrap_or_default().to_owned()
    };
    then.events().into_iter().map(kind).collect()
}

/// The name of the refusal.
fn name(then: &Then<Order>) -> String {
    then.refusal().expect("refused").name().to_owned()
}

/// The refusal of a waiting command.
fn refused(then: &Then<Order>, ticket: CommandId) -> Refusal {
    then.answer_to(ticket).expect("answered").expect_err("refused")
}

/// The fields of a refusal, as texts.
fn extras(refusal: &Refusal) -> BTreeMap<String, String> {
    let fields = refusal.fields().into_iter();
    fields.map(|(name, value)| (name, value.as_str().map_or_else(|| value.to_string(), str::to_owned))).collect()
}

impl Shop {
    fn new(settings: Settings) -> Self {
        Shop { rules: Rules::new(Order::new(settings)).at(place()), offset: 0 }
    }

    /// With a limited capacity of deliveries.
    fn with_capacity() -> Self {
        Shop::new(Settings { delivery_capacity: Some(1), ..Settings::default() })
    }

    fn ask(&mut self, key: &str, request: Command) -> Then<Order> {
        self.rules.when(key, &command(request))
    }

    /// Places order "a" for 70 cents, with an item in each partition of stock.
    fn split(mut self) -> Self {
        let lines = [line(item_in(0), 3, 20), line(item_in(1), 1, 10)];
        assert!(self.ask("a", Command::Place(items(&lines))).reply().is_some());
        self
    }

    /// Places order "a" and begins its checkout, for which a caller waits.
    fn checking_out(self) -> (Self, CommandId) {
        let mut shop = self.split();
        let ticket = shop.ask("a", checkout()).deferred().expect("the caller waits");
        (shop, ticket)
    }

    fn order(&self, key: &str) -> pb::Order {
        match self.rules.state(key).and_then(|state| state.state) {
            Some(pb::state::State::Order(order)) => order,
            other => panic!("{key} is {other:?}"),
        }
    }

    fn alias(&self, key: &str) -> Option<String> {
        match self.rules.state(key)?.state? {
            pb::state::State::Alias(order) => Some(order),
            pb::state::State::Order(order) => panic!("{key} is {order:?}"),
        }
    }

    /// A participant emits an event, which concerns one order.
    fn receive(&mut self, topic: &str, partition: u32, event: &impl corduroy::Storable) -> Then<Order> {
        self.offset += 1;
        let mut thens = self.rules.receive_at(topic, partition, self.offset, "", event).expect("readable");
        assert_eq!(thens.len(), 1, "the event concerns one order");
        thens.pop().expect("one decision")
    }

    /// Payment answers order "a".
    fn payment(&mut self, status: HoldStatus) -> Then<Order> {
        use payment::event::Event;
        let order = self.order("a");
        let hold = payment::HoldId { order: order.id, incarnation: order.incarnation, attempt: order.attempt };
        let user = "user".to_owned();
        let hold = Some(hold);
        let event = match status {
            HoldStatus::Asked => unreachable!("not an answer"),
            HoldStatus::Held => Event::Held(payment::PaymentHeld { user, hold, amount: 70, available: 30 }),
            HoldStatus::Refused => {
                let reason = "out-of-credit".to_owned();
                Event::Refused(payment::PaymentHoldRefused { user, hold, amount: 70, available: 60, reason })
            }
            HoldStatus::Voided => Event::Voided(payment::PaymentSettled { user, hold, amount: 70 }),
        };
        self.receive("payment", 0, &payment::Event { event: Some(event) })
    }

    /// A partition of stock answers order "a".
    fn stock(&mut self, partition: u32, status: HoldStatus) -> Then<Order> {
        use stock::event::Event;
        let order = self.order("a");
        let hold = stock::HoldId { order: order.id, incarnation: order.incarnation, attempt: order.attempt };
        let hold = Some(hold);
        let lines = Vec::new();
        let event = match status {
            HoldStatus::Asked => unreachable!("not an answer"),
            HoldStatus::Held => Event::Held(stock::StockHeld { hold, lines, partition }),
            HoldStatus::Refused => Event::Refused(stock::StockHoldRefused {
                hold,
                partition,
                item: item_in(partition),
                requested: 3,
                available: 2,
                reason: "out-of-stock".into(),
                price: 0,
            }),
            HoldStatus::Voided => Event::Voided(stock::StockSettled { hold, lines, partition }),
        };
        self.receive("stock", partition, &stock::Event { event: Some(event) })
    }

    /// Delivery answers order "a".
    fn delivery(&mut self, status: HoldStatus) -> Then<Order> {
        use delivery::event::Event;
        let order = self.order("a");
        let hold = delivery::HoldId { order: order.id, incarnation: order.incarnation, attempt: order.attempt };
        let customer = "user".to_owned();
        let hold = Some(hold);
        let event = match status {
            HoldStatus::Asked => unreachable!("not an answer"),
            HoldStatus::Held => {
                Event::Held(delivery::Slot { hold, customer, day: 20_000, ..delivery::Slot::default() })
            }
            HoldStatus::Refused => {
                let reason = "no-delivery-slot".to_owned();
                Event::Refused(delivery::SlotRefused { hold, customer, from: 20_000, to: 20_013, reason })
            }
            HoldStatus::Voided => {
                Event::Voided(delivery::Slot { hold, customer, day: 20_000, ..delivery::Slot::default() })
            }
        };
        self.receive("delivery", 0, &delivery::Event { event: Some(event) })
    }

    /// Payment and both partitions of stock answer that they hold what order "a" needs.
    fn held(&mut self) -> Then<Order> {
        self.payment(HoldStatus::Held);
        self.stock(0, HoldStatus::Held);
        self.stock(1, HoldStatus::Held)
    }
}
