//! Simplified participants: payment, stock and delivery as the order service sees them.
use super::*;
use std::collections::VecDeque;

/// Identifies a hold: order id, incarnation and attempt.
pub type Id = (String, u64, u32);

/// The state of a hold at a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    Held,
    Refused,
    Voided,
    Posted,
}

/// A partition of payment, stock or delivery.
pub struct Participant {
    pub topic: &'static str,
    pub partition: u32,
    /// Number of events read.
    pub read: usize,
    pub holds: BTreeMap<Id, Hold>,
    /// Answers on their way to the order service.
    pub answers: VecDeque<(Id, Hold)>,
    /// Number of answers that have arrived.
    pub sent: u64,
}

impl Participant {
    pub fn new(topic: &'static str, partition: u32) -> Self {
        Participant { topic, partition, read: 0, holds: BTreeMap::new(), answers: VecDeque::new(), sent: 0 }
    }

    fn hold(&mut self, id: Id, choice: u8) {
        let held = if choice.is_multiple_of(3) || self.holds.contains_key(&id) { Hold::Refused } else { Hold::Held };
        self.holds.entry(id.clone()).or_insert(held);
        self.answers.push_back((id, held));
    }

    fn void(&mut self, id: Id, choice: u8) {
        let before = self.holds.insert(id.clone(), Hold::Voided);
        assert_ne!(before, Some(Hold::Posted), "{} {}: {id:?} was posted", self.topic, self.partition);
        // The release of a hold that was refused may remain without an answer.
        if before != Some(Hold::Voided) && (before != Some(Hold::Refused) || choice.is_multiple_of(2)) {
            self.answers.push_back((id, Hold::Voided));
        }
    }

    fn post(&mut self, id: Id) {
        let before = self.holds.insert(id.clone(), Hold::Posted);
        assert_eq!(before, Some(Hold::Held), "{} {}: {id:?}", self.topic, self.partition);
    }

    /// Whether an event for this topic, and for these partitions in the case of stock, concerns this participant.
    pub fn is_concerned(&self, topic: &str, stock: &[u32]) -> bool {
        self.topic == topic && (topic != "stock" || stock.contains(&self.partition))
    }

    /// Handles an event of an order.
    pub fn handle(&mut self, event: &Event, capacity: bool, choice: u8) {
        match event {
            Event::CheckoutStarted(e) if !e.lines.is_empty() && self.topic == "payment" => {
                self.hold(id(&e.attempt), choice)
            }
            Event::StockRequested(e)
                if self.topic == "stock" && e.parts.iter().any(|part| part.partition == self.partition) =>
            {
                self.hold(id(&e.attempt), choice);
            }
            Event::DeliveryRequested(e) if self.topic == "delivery" => self.hold(id(&e.attempt), choice),
            Event::Confirmed(e) => {
                let payment = self.topic == "payment" && e.payment;
                let delivery = self.topic == "delivery" && e.delivery && capacity;
                if payment || delivery || self.is_concerned("stock", &e.stock_partitions) {
                    self.post(id(&e.attempt));
                }
            }
            Event::PaymentReleaseRequested(e) if self.topic == "payment" => self.void(id(&e.attempt), choice),
            Event::DeliveryReleaseRequested(e) if self.topic == "delivery" => self.void(id(&e.attempt), choice),
            Event::StockReleaseRequested(e) if self.is_concerned("stock", &e.stock_partitions) => {
                self.void(id(&e.attempt), choice)
            }
            Event::Seeded(e) => {
                for ended in &e.ended {
                    let delivery = self.topic == "delivery" && ended.delivery;
                    if self.topic == "payment" || delivery || self.is_concerned("stock", &ended.stock_partitions) {
                        self.void(id(&ended.attempt), choice);
                    }
                }
            }
            _ => {}
        }
    }
}

pub fn id(attempt: &Option<pb::Attempt>) -> Id {
    let attempt = attempt.clone().expect("the event names its attempt");
    (attempt.order, attempt.incarnation, attempt.attempt)
}

/// Sends the answer of a participant to the order service. `at`: topic, partition and offset of its event.
pub fn receive(rules: &mut Rules<Order>, at: (&str, u32, u64), id: Id, held: Hold) -> Vec<Then<Order>> {
    let ((topic, partition, offset), (order, incarnation, attempt)) = (at, id);
    let thens = match topic {
        "payment" => {
            let hold = Some(payment::HoldId { order, incarnation, attempt });
            let event = match held {
                Hold::Held => payment::event::Event::Held(payment::PaymentHeld { hold, ..Default::default() }),
                Hold::Refused => {
                    let reason = "out-of-credit".to_owned();
                    payment::event::Event::Refused(payment::PaymentHoldRefused { hold, reason, ..Default::default() })
                }
                _ => payment::event::Event::Voided(payment::PaymentSettled { hold, ..Default::default() }),
            };
            rules.receive_at(topic, partition, offset, "", &payment::Event { event: Some(event) })
        }
        "stock" => {
            let hold = Some(stock::HoldId { order, incarnation, attempt });
            let event = match held {
                Hold::Held => stock::event::Event::Held(stock::StockHeld { hold, ..Default::default() }),
                Hold::Refused => {
                    let reason = "out-of-stock".to_owned();
                    stock::event::Event::Refused(stock::StockHoldRefused { hold, reason, ..Default::default() })
                }
                _ => stock::event::Event::Voided(stock::StockSettled { hold, ..Default::default() }),
            };
            rules.receive_at(topic, partition, offset, "", &stock::Event { event: Some(event) })
        }
        _ => {
            let hold = Some(delivery::HoldId { order, incarnation, attempt });
            let event = match held {
                Hold::Held => delivery::event::Event::Held(delivery::Slot { hold, ..Default::default() }),
                Hold::Refused => {
                    let reason = "no-delivery-slot".to_owned();
                    delivery::event::Event::Refused(delivery::SlotRefused { hold, reason, ..Default::default() })
                }
                _ => delivery::event::Event::Voided(delivery::Slot { hold, ..Default::default() }),
            };
            rules.receive_at(topic, partition, offset, "", &delivery::Event { event: Some(event) })
        }
    };
    thens.expect("readable")
}
