//! The program of the other team, before its update.
mod contracts;

use contracts::{
    booking::{self, Booking},
    old_billing::{Account, Billing, Command, Event},
};
use corduroy::prelude::*;

impl Aggregate for Billing {
    const PARTITIONS: u32 = 3;

    fn decide(&self, _: &Account, Command::Charge { seat }: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(Event::Charged { seat });
        Ok(())
    }

    fn evolve(account: &mut Account, _: &Event) {
        account.charges += 1;
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Booking>(Start::Earliest, |event, to| {
            if let booking::Event::Booked { customer } = event.data {
                to.send(customer, Command::Charge { seat: event.key });
            }
        });
    }
}

fn main() -> ExitCode {
    App::new("billing").service(Billing).main()
}
