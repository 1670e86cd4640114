//! Asynchronous gRPC client for Corduroy.
//!
//! ```
#![doc = include_str!("../doc/cluster.rs")]
//! use corduroy_client::{Client, NewRecord};
//! # let admin = corduroy_client::Admin::new(cluster.admin(), std::time::Duration::from_secs(15))?;
//! # admin.create_topic("orders", 4, None).await?;
//!
//! let client = Client::builder().endpoints(cluster.grpc()).connect().await?;
//! let producer = client.producer("orders").build();
//! let delivery = producer.send(NewRecord::new("placed").with_key("customer-7")).await?;
//! let appended = delivery.await?;
//! println!("at offset {} of partition {}", appended.first_offset, appended.partition);
//!
//! let mut consumer = client.consumer("orders").cursor("mailer").open().await?;
//! let batch = consumer.next().await.expect("a consumer does not end by itself")?;
//! assert_eq!(&batch.records[0].value[..], b"placed");
//! # Ok(()) }) }
//! ```
//!
//! One reachable node is enough to start: the client discovers the others, finds the leader of each partition, and
//! follows leader changes within milliseconds of the election. Five things to know:
//!
//! * **Acknowledged appends are durable.** A majority has synced them to disk before the client gets the
//!   acknowledgement.
//! * **Appends are numbered, so retries never duplicate records.** If a leader dies or a connection breaks, the client
//!   sends unacknowledged records to the next leader. If the timeout expires while records may have been appended, the
//!   result is [`Error::UnknownOutcome`].
//! * **A [`Producer`] keeps the order of records within each partition.** It pipelines requests, and batches more
//!   records per request as the load grows. [`Client::append`] is a single append; [`Client::append_if`] and
//!   [`Client::append_if_key`] are conditional appends (compare-and-set).
//! * **A [`Consumer`] delivers each offset in order, without gaps**, also when the node it reads from dies. A named
//!   cursor stores its progress. [`Subscription`] reads a single partition. [`GroupConsumer`]s share the partitions.
//! * **Each read has a consistency level** ([`Consistency`]). A [`Session`] reads its own writes from any replica.
//!
//! [`Client::services`] sends commands to services, and reads their states.
//!
//! ```text
//! append, read, cursors ─▶ call (deadline, retry rules) ─▶ leaders (find the leader) ─▶ routes, pool
//! producer, subscription, consumer ─▶ long-lived streams with the same rules ───────────┘
//! ```
//!
//! Every call has a deadline ([`ClientBuilder::timeout`]). Keepalive pings detect half-open connections. If a leader is
//! silent for 250 ms and another node leads by then, the client switches to that node.
//!
//! A cluster with a cluster key needs [credentials](ClientBuilder::credentials). Calls that it refuses are not retried, and
//! fail with [`Error::NotSignedIn`] or [`Error::NotAllowed`].

mod client;
mod leaders;
mod retry;
mod routes;

mod append;
mod lookup;
mod producer;
mod producer_ids;

mod read;
mod session;

mod subscribe;

mod consumer;
mod cursors;
mod group;

mod access;
mod admin;
mod members;

mod services;

mod error;
mod pool;

pub use access::AccessInfo;
pub use admin::{Admin, ClusterStatus, DiskView, NodeView, PartitionView, TopicInfo};
pub use client::{Client, ClientBuilder};
pub use consumer::{Consumer, ConsumerBuilder, Records, StartAt};
pub use corduroy_proto::{
    Ack, Consistency, Cursor, ErrorKind, Header, KeyPage, NewRecord, NewTopic, Record, Removal, Retention,
    ServiceBuild, TimeOffset, Timestamp, partition_for_key,
};
pub use corduroy_tls::Credentials;
pub use error::Error;
pub use group::{GroupBuilder, GroupConsumer, TopicPartition};
pub use members::{MoveView, ServiceView};
pub use pool::{Channel, FORWARD_TO};
pub use producer::{Delivery, Keyless, Producer, ProducerBuilder};
pub use read::{Offsets, ReadOptions, RecordPage};
pub use routes::{NodeEndpoint, PartitionRoute, Topology};
pub use services::ServiceClient;
pub use session::Session;
pub use subscribe::Subscription;

#[cfg(test)]
mod tests;
