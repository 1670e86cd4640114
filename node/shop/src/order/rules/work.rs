//! `Work`: a working copy of an order while one command is decided, with helpers for its events, its timer and its replies.
//!
//! A ticket is the stored id of a command whose reply was deferred, such as a checkout that waits for its outcome.
use super::Order;
use bytes::Bytes;
use corduroy::service::{At, CommandId, Decide, Head, Refusal};
use corduroy_shop_proto::order as pb;
use pb::{Participant, command::Command, event::Event};
use std::time::Duration;

/// An order during one decision. Emitted events are applied to `order` at once, by the same code as on every replica.
pub(crate) struct Work<'w, 'd> {
    pub order: pb::Order,
    pub key: &'w str,
    /// The offset of the next event.
    end: u64,
    pub cx: &'w mut Decide<'d, Order>,
}

impl<'w, 'd> Work<'w, 'd> {
    pub fn new(head: &Head<'_, Order>, key: &'w str, order: pb::Order, cx: &'w mut Decide<'d, Order>) -> Self {
        Work { order, key, end: head.partition().end, cx }
    }

    /// Emits an event of the order.
    pub fn emit(&mut self, event: Event) {
        let at = At { offset: self.end, time: self.cx.now() };
        super::evolve::apply(&mut self.order, &event, at);
        self.end += 1;
        self.cx.emit_for(self.key, pb::Event { event: Some(event) });
    }

    /// Identifies the current checkout attempt.
    pub fn attempt(&self) -> pb::Attempt {
        attempt(&self.order)
    }

    /// Whether a timer belongs to the current attempt.
    pub fn is_of(&self, timer: &pb::AttemptTimer) -> bool {
        self.order.incarnation == timer.incarnation && self.order.attempt == timer.attempt
    }

    /// Sets the timer of the attempt: first for its deadline, then for the wait for releases.
    pub fn after(&mut self, duration: Duration, command: Command) {
        self.cx.timer_for(&self.order.id, TIMER).after(duration, pb::Command { command: Some(command) });
    }

    /// Cancels the timer of the attempt.
    pub fn cancel_timer(&mut self) {
        cancel_timer(&self.order, self.cx);
    }

    /// Answers the command with the order after this decision.
    pub fn reply(&mut self) {
        self.cx.reply_with(reply_for(self.key, false));
    }

    /// Answers waiting commands with the order after this decision.
    pub fn reply_to(&mut self, tickets: &[Bytes]) {
        for ticket in tickets.iter().filter_map(|ticket| CommandId::from_bytes(ticket)) {
            self.cx.reply_to(ticket, reply_for(self.key, false));
        }
    }

    /// Refuses waiting commands.
    pub fn refuse_to(&mut self, tickets: &[Bytes], refusal: &Refusal) {
        refuse_to(tickets, refusal, self.cx);
    }

    /// Adds the log positions at which payment, stock and delivery answered to the client's session token. Its later reads then see what
    /// these services have reserved or released.
    pub fn add_hold_positions(&mut self) {
        // Position 0: the participant has not answered.
        for hold in self.order.holds.iter().filter(|hold| hold.position > 0) {
            self.cx.add_position(name(hold.participant()), hold.partition, hold.position);
        }
    }
}

/// Identifies the current checkout attempt of an order.
pub(crate) fn attempt(order: &pb::Order) -> pb::Attempt {
    pb::Attempt {
        order: order.id.clone(),
        incarnation: order.incarnation,
        attempt: order.attempt,
        customer: order.customer.clone(),
    }
}

/// The order with this id.
pub(crate) fn find(head: &Head<'_, Order>, key: &str) -> Option<pb::Order> {
    match head.get(key)?.state? {
        pb::state::State::Order(order) => Some(order),
        pb::state::State::Alias(_) => None,
    }
}

/// A reply that contains the order after the decision.
pub(crate) fn reply_for(key: &str, already_paid: bool) -> impl FnOnce(&Head<'_, Order>) -> pb::Reply + Send + 'static {
    let key = key.to_owned();
    move |head| pb::Reply { order: find(head, &key), already_paid, ..pb::Reply::default() }
}

const TIMER: &str = "attempt";

pub(crate) fn cancel_timer(order: &pb::Order, cx: &mut Decide<'_, Order>) {
    cx.timer_for(&order.id, TIMER).cancel();
}

pub(crate) fn refuse_to(tickets: &[Bytes], refusal: &Refusal, cx: &mut Decide<'_, Order>) {
    for ticket in tickets.iter().filter_map(|ticket| CommandId::from_bytes(ticket)) {
        cx.refuse_to(ticket, refusal.clone());
    }
}

/// The topic of a participant, which is also the name of its step.
pub fn name(participant: Participant) -> &'static str {
    match participant {
        Participant::Payment => "payment",
        Participant::Stock => "stock",
        Participant::Delivery => "delivery",
    }
}
