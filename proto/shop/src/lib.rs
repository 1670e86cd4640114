//! The messages and gRPC services of the demo shop, generated from the `.proto` files in this crate.
//!
//! Events, commands and states implement `Serialize`, with the JSON mapping of protobuf.

/// Package `corduroy.order.v1`: commands, events and state of the order service.
pub mod order {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.order.v1");
}

/// Package `corduroy.payment.v1`: commands, events and state of the payment service.
pub mod payment {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.payment.v1");
}

/// Package `corduroy.stock.v1`: commands, events and state of the stock service.
pub mod stock {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.stock.v1");
}

/// Package `corduroy.voucher.v1`: commands, events and state of the voucher service.
pub mod voucher {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.voucher.v1");
}

/// Package `corduroy.delivery.v1`: commands, events and state of the delivery service.
pub mod delivery {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.delivery.v1");
}

/// Package `corduroy.campaign.v1`: commands, events and state of the campaign service.
pub mod campaign {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.campaign.v1");
}

/// Package `corduroy.activity.v1`: commands, events and state of the activity service.
pub mod activity {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.activity.v1");
}

/// Package `corduroy.account.v1`: commands, events and state of the account service.
pub mod account {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.account.v1");
}

/// Package `corduroy.shop.v1`: the gRPC API of the shop.
pub mod shop {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("corduroy.shop.v1");
}

mod json;

pub use json::event_names;

/// The encoded `FileDescriptorSet` of every file in this crate, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
