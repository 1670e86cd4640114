//! A partition of orders with random commands, and participants that answer with any delay. The invariants of
//! `node/shop/README.md` hold at every step. When all participants have answered, every checkout has ended.
mod invariants;
mod participants;

use self::{
    invariants::is_paid,
    participants::{Hold, Id, Participant},
};
use super::*;
use corduroy::testing::Keyed;
use proptest::prelude::*;
use std::{collections::BTreeSet, time::Duration};

/// The ids of the orders. A seed can create the first three.
const KEYS: [&str; 5] = ["0", "1", "2", "a", "b"];

#[derive(Clone, Debug)]
enum Op {
    Ask(usize, Command),
    /// A participant reads the next event. The number is its random decision.
    Read(usize, u8),
    /// The next answer of a participant arrives at the order service.
    Answer(usize),
    /// Seconds pass.
    Wait(u64),
    Restore,
}

struct World {
    rules: Rules<Order>,
    /// The capacity of deliveries is limited.
    capacity: bool,
    log: Vec<Event>,
    participants: Vec<Participant>,
    /// Waiting commands with their checkout attempt. `None`: the command waits for a cancellation.
    waits: BTreeMap<CommandId, Option<Id>>,
    answered: BTreeSet<CommandId>,
    /// Attempts whose callers were refused.
    refused: BTreeSet<Id>,
    /// The confirmed attempt of each order and incarnation.
    confirmed: BTreeMap<(String, u64), Id>,
    /// The total of each attempt, in cents.
    totals: BTreeMap<Id, i64>,
    /// All order numbers that were assigned.
    numbers: BTreeSet<u64>,
    /// Events that happen once per order and incarnation.
    once: BTreeSet<(&'static str, String, u64)>,
}

impl World {
    fn new(capacity: bool) -> Self {
        let settings = Settings { delivery_capacity: capacity.then_some(3), ..Settings::default() };
        let participants = [("payment", 0), ("stock", 0), ("stock", 1), ("delivery", 0)];
        World {
            rules: Rules::new(Order::new(settings)).at(place()),
            capacity,
            log: Vec::new(),
            participants: participants.map(|(topic, partition)| Participant::new(topic, partition)).into(),
            waits: BTreeMap::new(),
            answered: BTreeSet::new(),
            refused: BTreeSet::new(),
            confirmed: BTreeMap::new(),
            totals: BTreeMap::new(),
            numbers: BTreeSet::new(),
            once: BTreeSet::new(),
        }
    }

    fn order(&self, key: &str) -> Option<pb::Order> {
        match self.rules.state(key)?.state? {
            pb::state::State::Order(order) => Some(order),
            pb::state::State::Alias(_) => None,
        }
    }

    fn run(mut self, op: &Op) -> Self {
        match op {
            Op::Ask(key, asked) => self.ask(KEYS[*key], asked),
            Op::Read(participant, choice) => _ = self.read(*participant, *choice),
            Op::Answer(participant) => _ = self.answer(*participant),
            Op::Wait(seconds) => {
                let thens = self.rules.wait(Duration::from_secs(*seconds));
                thens.iter().for_each(|then| self.record(then));
            }
            Op::Restore => {
                let hash = self.rules.hash();
                self.rules = self.rules.restored();
                assert_eq!(self.rules.hash(), hash);
            }
        }
        self.check();
        self
    }

    fn ask(&mut self, key: &str, asked: &Command) {
        let then = self.rules.when(key, &command(asked.clone()));
        match then.deferred() {
            Some(ticket) => {
                let order = self.order(key).expect("the order exists");
                let attempt = (order.id, order.incarnation, order.attempt);
                let before = self.waits.insert(ticket, matches!(asked, Command::Checkout(_)).then_some(attempt));
                assert_eq!((before, then.reply(), then.refusal()), (None, None, None));
            }
            None => assert!(then.reply().is_some() != then.refusal().is_some(), "one answer: {then:?}"),
        }
        if let (Command::Checkout(checkout), Some(reply)) = (asked, then.reply())
            && !checkout.r#async
        {
            is_paid(&reply);
        }
        self.record(&then);
    }

    /// A participant reads its next event. `false`: there is none.
    fn read(&mut self, participant: usize, choice: u8) -> bool {
        let participant = &mut self.participants[participant];
        let Some(event) = self.log.get(participant.read) else { return false };
        participant.read += 1;
        participant.handle(event, self.capacity, choice);
        true
    }

    /// The next answer of a participant arrives. `false`: there is none.
    fn answer(&mut self, participant: usize) -> bool {
        let Participant { topic, partition, answers, sent, .. } = &mut self.participants[participant];
        let topic = *topic;
        let partition = *partition;
        let Some((id, held)) = answers.pop_front() else { return false };
        *sent += 1;
        let at = (topic, partition, *sent);
        let thens = participants::receive(&mut self.rules, at, id, held);
        thens.iter().for_each(|then| self.record(then));
        true
    }

    /// Checks and records the result of a decision.
    fn record(&mut self, then: &Then<Order>) {
        assert_eq!(then.fault(), None);
        let tickets: Vec<_> = self.waits.keys().copied().chain(self.answered.iter().copied()).collect();
        for ticket in tickets {
            let Some(answer) = then.answer_to(ticket) else { continue };
            let waits = self.waits.remove(&ticket).unwrap_or_else(|| panic!("answered twice: {then:?}"));
            self.answered.insert(ticket);
            match (waits, answer) {
                (Some(_), Ok(reply)) => is_paid(&reply),
                (Some(attempt), Err(_)) => _ = self.refused.insert(attempt),
                (None, Ok(reply)) => {
                    assert_eq!(reply.order.map(|order| order.status()), Some(Status::Cancelled));
                }
                (None, Err(refusal)) => assert_eq!(refusal.name(), "unknown-order", "a seed replaced the order"),
            }
        }
        for Keyed { key, value: event } in then.keyed_events() {
            let event = event.event.expect("a known event");
            self.check_event(&key, &event);
            self.log.push(event);
        }
    }

    /// Lets all participants read and answer everything, and checks that nothing is left over.
    fn settle(mut self) {
        loop {
            let mut again = false;
            for participant in 0..self.participants.len() {
                while self.read(participant, 1) || self.answer(participant) {
                    again = true;
                }
            }
            let thens = self.rules.wait(Duration::from_secs(1200));
            thens.iter().for_each(|then| self.record(then));
            self.check();
            if !again && thens.is_empty() {
                break;
            }
        }
        assert_eq!((self.waits.len(), self.rules.timers()), (0, 0));
        for key in KEYS {
            let status = self.order(key).map(|order| order.status());
            assert!(!matches!(status, Some(Status::Reserving | Status::Releasing)), "{key} has not ended");
        }
        for participant in &self.participants {
            for (id, held) in &participant.holds {
                assert_ne!(*held, Hold::Held, "INV-2: {} {id:?}", participant.topic);
                let confirmed = self.confirmed.get(&(id.0.clone(), id.1)) == Some(id);
                assert_eq!(*held == Hold::Posted, confirmed, "INV-1: {} {id:?}", participant.topic);
            }
        }
        let hash = self.rules.hash();
        assert_eq!(self.rules.restored().hash(), hash);
    }
}

fn any_command() -> impl Strategy<Value = Command> {
    let line = || {
        let price = prop::option::weighted(0.8, 0..50_i64);
        (0..2_u32, 1..4_i64, price, any::<bool>()).prop_map(|(item, quantity, price, quoted)| {
            let item = item_in(item);
            Line { item, quantity, price, quoted }
        })
    };
    let prices = || vec![super::line(item_in(0), 0, 5), super::line(item_in(1), 0, 6)];
    let lines = prop::collection::vec(line(), 0..4);
    let place = (lines, any::<bool>(), any::<bool>(), prop::bool::weighted(0.2)).prop_map(
        move |(lines, needs_delivery, checkout, value)| {
            let kind = if value { Kind::Value } else { Kind::Items };
            let lines = if value { Vec::new() } else { lines };
            let kind = kind.into();
            let prices = prices();
            Command::Place(pb::Place {
                kind,
                lines,
                needs_delivery,
                checkout,
                prices,
                net: 100,
                ..pb::Place::default()
            })
        },
    );
    let checkout = any::<bool>()
        .prop_map(move |r#async| Command::Checkout(pb::Checkout { prices: prices(), r#async, offers_prices: false }));
    let seed = (0..4_u64, 0..9_u64)
        .prop_map(|(orders, seed)| Command::Seed(pb::Seed { orders, items: 4, users: 3, price: 7, seed }));
    prop_oneof![
        5 => place,
        6 => checkout,
        2 => line().prop_map(Command::AddLine),
        1 => (0..2_u32).prop_map(|item| Command::RemoveLine(item_in(item))),
        2 => Just(Command::MarkDelivered(pb::MarkDelivered {})),
        2 => Just(Command::Cancel(pb::Cancel {})),
        1 => (0..KEYS.len()).prop_map(|order| Command::ChooseNext(KEYS[order].to_owned())),
        1 => seed,
    ]
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (0..KEYS.len(), any_command()).prop_map(|(key, command)| Op::Ask(key, command)),
        10 => (0..4_usize, any::<u8>()).prop_map(|(participant, choice)| Op::Read(participant, choice)),
        8 => (0..4_usize).prop_map(Op::Answer),
        1 => prop_oneof![0..3_u64, Just(6), Just(11), Just(1000)].prop_map(Op::Wait),
        1 => Just(Op::Restore),
    ]
}

proptest! {
    #[test]
    fn invariants_hold_for_random_commands_and_delays(capacity: bool, ops in prop::collection::vec(any_op(), 0..200)) {
        let world = ops.iter().fold(World::new(capacity), World::run);
        world.settle();
    }
}
