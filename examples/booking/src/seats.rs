//! A seat is held for ten minutes. It is sold if the card is charged in that time.
use crate::billing::{self, Billing};
use corduroy::prelude::*;
use serde::{Deserialize, Serialize};

/// One attempt to buy a seat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub id: String,
    pub seat: String,
    pub customer: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Hold(Order),
    Confirm(Order),
    Release(Order),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Held(Order),
    Sold(Order),
    Released,
    PaidTooLate(Order),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Seat {
    #[default]
    Free,
    Held(Order),
    Sold(Order),
}

pub struct Seats {
    /// Without this, the service has a bug, which one test lets the simulator find.
    pub refunds: bool,
}

contract!(Seats { name: "seats", command: Command, event: Event, state: Seat });

impl Aggregate for Seats {
    fn decide(&self, seat: &Seat, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match (seat, command) {
            (Seat::Free, Command::Hold(order)) => {
                cx.timer("expiry").after(Duration::from_mins(10), Command::Release(order.clone()));
                cx.emit(Event::Held(order));
            }
            (_, Command::Hold(_)) => return Err(Refusal::new("seat-taken", "choose another seat")),
            (Seat::Held(held), Command::Confirm(order)) if order == *held => {
                cx.timer("expiry").cancel();
                cx.emit(Event::Sold(order));
            }
            (_, Command::Confirm(order)) if self.refunds => cx.emit(Event::PaidTooLate(order)),
            (Seat::Held(held), Command::Release(order)) if order == *held => cx.emit(Event::Released),
            _ => {}
        }
        Ok(())
    }

    fn evolve(seat: &mut Seat, event: &Event) {
        match event.clone() {
            Event::Held(order) => *seat = Seat::Held(order),
            Event::Sold(order) => *seat = Seat::Sold(order),
            Event::Released => *seat = Seat::Free,
            Event::PaidTooLate(_) => {}
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Billing>(Start::Earliest, |event, to| match event.data {
            billing::Event::Charged(order) => to.send(order.seat.clone(), Command::Confirm(order)),
            billing::Event::Declined(order) => to.send(order.seat.clone(), Command::Release(order)),
            billing::Event::Refunded(_) => {}
        });
    }
}
