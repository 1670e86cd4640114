//! The program of one team. Of billing it has only the contract.
mod contracts;

use contracts::{
    billing::{self, Account, Billing},
    booking::{Booking, Command, Event, Seat},
};
use corduroy::prelude::*;

struct BookingRules;

contract!(BookingRules = Booking);

impl Aggregate for BookingRules {
    fn decide(&self, _: &Seat, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(match command {
            Command::Book { customer } => Event::Booked { customer },
            Command::Confirm => Event::Confirmed,
        });
        Ok(())
    }

    fn evolve(seat: &mut Seat, event: &Event) {
        match event {
            Event::Booked { .. } => seat.booked += 1,
            Event::Confirmed => seat.confirmed += 1,
        }
    }

    fn is_public(command: &Command) -> bool {
        matches!(command, Command::Book { .. })
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Billing>(Start::Earliest, |event, to| {
            if let billing::Event::Charged { seat, .. } = event.data {
                to.send(seat, Command::Confirm);
            }
        });
    }
}

async fn refund(billing: Caller<Billing>, Path(customer): Path<String>) -> Result<Json<Account>, Problem> {
    billing.send(&customer, &billing::Command::Refund).await.map(Json)
}

fn main() -> ExitCode {
    App::new("booking").service(BookingRules).http(Routes::new().route("/refunds/{customer}", post(refund))).main()
}
