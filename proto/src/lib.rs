//! Types shared by nodes and clients: the messages and services of `corduroy.v1`, generated from the `.proto` files in
//! this crate, the binary format of a batch, and the values that `corduroy-log` and `corduroy-client` both export.
//!
//! Every `bytes` field is a [`bytes::Bytes`], so that decoding does not copy payloads. The gRPC clients and servers need
//! the feature `grpc`.

/// Package `corduroy.v1`: the log, its administration, and the protocol between nodes.
pub mod v1 {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.v1.rs"));

    pub use crate::{Header, NewRecord as Record, ServiceBuild};
}

/// Package `corduroy.runtime.v1`: messages and stored state of the service runtime.
pub mod runtime {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.runtime.v1.rs"));

    pub use crate::PartitionOffset as Position;
}

/// Package `corduroy.groups.v1`: consumer groups.
pub mod groups {
    #![allow(clippy::all, missing_docs)]
    include!(concat!(env!("OUT_DIR"), "/corduroy.groups.v1.rs"));
}

mod backoff;
mod error_kind;
mod members;
mod read;
mod record;
mod time;
mod topic;

pub use self::{
    backoff::Backoff,
    error_kind::ErrorKind,
    members::{Removal, ServiceBuild},
    read::{Consistency, Cursor, KeyPage, PartitionOffset, TimeOffset},
    record::{Ack, Header, MisplacedKey, NewRecord, Record, check_keys, partition_for_batch, partition_for_key},
    time::Timestamp,
    topic::{NewTopic, Retention},
};

pub mod batch;

pub mod packet;

pub mod session_token;

/// The encoded `FileDescriptorSet` of every file in this crate, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
