//! The rules of billing after the update.
use super::contracts::{
    billing::{Account, Billing, Command, Event},
    booking::{self, Booking},
    old_billing,
};
use corduroy::{CodecError, Storable as _, prelude::*};

impl Aggregate for Billing {
    const PARTITIONS: u32 = 3;
    const STATE_VERSION: u32 = 2;
    const EVENT_FORMAT: u32 = 2;

    fn decide(&self, _: &Account, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Charge { seat } => cx.emit(Event::Charged { seat, price: 10 }),
            Command::Refund if cx.use_format(2) => cx.emit(Event::Refunded),
            Command::Refund => return Err(Refusal::new("not-yet", "refunds begin when all nodes are updated")),
        }
        Ok(())
    }

    fn evolve(account: &mut Account, event: &Event) {
        match event {
            Event::Charged { price, .. } => {
                *account = Account { charges: account.charges + 1, total: account.total + price }
            }
            Event::Refunded => account.total = 0,
        }
    }

    fn migrate(_version: u32, stored: &[u8]) -> Result<Account, CodecError> {
        let old_billing::Account { charges } = old_billing::Account::from_stored(stored)?;
        Ok(Account { charges, total: 10 * charges })
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Booking>(Start::Earliest, |event, to| {
            if let booking::Event::Booked { customer } = event.data {
                to.send(customer, Command::Charge { seat: event.key });
            }
        });
    }
}
