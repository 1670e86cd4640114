//! The commands, events and states of the demo shop, generated from the `.proto` files in this crate.
//!
//! Events, commands and states implement `Serialize`, with the JSON mapping of protobuf.

/// Package `corduroy.order.v1`: commands, events and state of the order service.
pub mod order {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.order.v1.rs"));

    /// The contract of the service.
    pub struct OrderContract;

    corduroy_contract::contract!(OrderContract {
        name: "order",
        command: Command,
        event: Event,
        state: State,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, State, Reply, Partition);
}

/// Package `corduroy.payment.v1`: commands, events and state of the payment service.
pub mod payment {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.payment.v1.rs"));

    /// The contract of the service.
    pub struct PaymentContract;

    corduroy_contract::contract!(PaymentContract {
        name: "payment",
        command: Command,
        event: Event,
        state: Account,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, Account, Reply, Partition);
}

/// Package `corduroy.stock.v1`: commands, events and state of the stock service.
pub mod stock {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.stock.v1.rs"));

    /// The contract of the service.
    pub struct StockContract;

    corduroy_contract::contract!(StockContract {
        name: "stock",
        command: Command,
        event: Event,
        state: State,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, State, Reply, Partition);
}

/// Package `corduroy.voucher.v1`: commands, events and state of the voucher service.
pub mod voucher {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.voucher.v1.rs"));

    /// The contract of the service.
    pub struct VoucherContract;

    corduroy_contract::contract!(VoucherContract {
        name: "voucher",
        command: Command,
        event: Event,
        state: State,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, State, Reply);
}

/// Package `corduroy.delivery.v1`: commands, events and state of the delivery service.
pub mod delivery {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.delivery.v1.rs"));

    /// The contract of the service.
    pub struct DeliveryContract;

    corduroy_contract::contract!(DeliveryContract {
        name: "delivery",
        command: Command,
        event: Event,
        state: Delivery,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, Delivery, Reply, Partition);
}

/// Package `corduroy.campaign.v1`: commands, events and state of the campaign service.
pub mod campaign {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.campaign.v1.rs"));

    /// The contract of the service.
    pub struct CampaignContract;

    corduroy_contract::contract!(CampaignContract {
        name: "campaign",
        command: Command,
        event: Event,
        state: Entry,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, Entry, Reply, Partition);
}

/// Package `corduroy.activity.v1`: commands, events and state of the activity service.
pub mod activity {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.activity.v1.rs"));

    /// The contract of the service.
    pub struct ActivityContract;

    corduroy_contract::contract!(ActivityContract {
        name: "activity",
        command: Command,
        event: Event,
        state: Day,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, Day, Reply);

    /// Only events of orders cause commands, so nobody waits for a reply.
    impl From<Day> for Reply {
        fn from(_: Day) -> Self {
            Reply {}
        }
    }
}

/// Package `corduroy.account.v1`: commands, events and state of the account service.
pub mod account {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.account.v1.rs"));

    /// The contract of the service.
    pub struct AccountContract;

    corduroy_contract::contract!(AccountContract {
        name: "account",
        command: Command,
        event: Event,
        state: Account,
        reply: Reply
    });
    corduroy_contract::protobuf!(Command, Event, Account, Reply, Partition);
}

mod json;

pub use json::event_names;
