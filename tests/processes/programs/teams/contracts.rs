//! What the two teams share. Real teams would have a crate for each contract, which depends on `corduroy-contract`.
#![allow(dead_code, reason = "each program uses a part")]

pub mod booking {
    use corduroy::contract;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Command {
        Book { customer: String },
        Confirm,
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Event {
        Booked { customer: String },
        Confirmed,
    }

    /// How often each event has happened.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    pub struct Seat {
        pub booked: u32,
        pub confirmed: u32,
    }

    pub struct Booking;

    contract!(Booking { name: "booking", command: Command, event: Event, state: Seat });
}

/// The first version.
pub mod old_billing {
    use corduroy::contract;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Command {
        Charge { seat: String },
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Event {
        Charged { seat: String },
    }

    #[derive(Clone, Debug, Default, Serialize, Deserialize)]
    pub struct Account {
        pub charges: u32,
    }

    pub struct Billing;

    contract!(Billing { name: "billing", command: Command, event: Event, state: Account });
}

/// The second version has prices, and a new field in the state.
pub mod billing {
    use super::old_billing;
    use corduroy::contract;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Command {
        Charge { seat: String },
        Refund,
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum Event {
        Charged { seat: String, price: u32 },
        Refunded,
    }

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    pub struct Account {
        pub charges: u32,
        pub total: u32,
    }

    pub struct Billing;

    contract!(Billing { name: "billing", command: Command, event: Event, state: Account, upcast: upcast });

    fn upcast(old_billing::Event::Charged { seat }: old_billing::Event) -> Event {
        Event::Charged { seat, price: 10 }
    }
}
