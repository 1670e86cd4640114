//! A port on which unmodified Kafka producers and consumers reach the log of a program. `docs/reference/kafka.md` lists every difference to a broker.
//!
//! Programs get it with the feature `kafka` of the crate `corduroy`. The port is closed unless `kafka.listen` is set.
//!
//! ```text
//! connection ─▶ codec ─┬▶ produce, fetch ─▶ the partitions that this node leads
//!                      ├▶ topics, configs ▶ the cluster map
//!                      └▶ groups, offsets ▶ the coordinator and the cursors, on any node
//! ```
//!
//! **Invariant**: the port stores nothing. Records, producers, settings, groups and offsets are those of the log.
//!
//! **Invariant**: requests, unpacked batches and responses count towards the node's memory for clients.
#[doc(hidden)]
pub mod codec;

mod context;

mod settings;

mod topics;

mod configs;

mod withheld;

mod produce;

mod fetch;

mod list_offsets;

mod groups;

mod offsets;

mod connection;

#[cfg(test)]
mod tests;

use corduroy_runtime::{Builder, config::SettingsReader};
use std::net::SocketAddr;

/// The settings in `[kafka]`.
#[derive(Clone, Debug)]
pub struct KafkaConfig {
    /// The address of the port.
    pub listen: SocketAddr,
    /// The address that clients are told (`host:port`). Default: `listen`, with the host of the gRPC address if that is all interfaces.
    pub advertise: Option<String>,
    /// Partitions of a topic that is created because a client uses it. 0: no topic is created that way.
    pub auto_create_partitions: u32,
}

impl KafkaConfig {
    /// Reads the settings. `None`: the port stays closed.
    pub fn read(settings: &mut SettingsReader) -> Option<Self> {
        let listen = settings.listen_address("kafka.listen");
        let advertise = settings.public_address("kafka.advertise");
        let auto_create_partitions =
            settings.number("kafka.auto_create_partitions", settings.is_insecure().into(), 0..=1024);

        if let (None, Some(address)) = (listen, &advertise) {
            settings.refuse("kafka.advertise", format!("{address:?}"), "has no effect without kafka.listen");
        }
        Some(KafkaConfig { listen: listen?, advertise, auto_create_partitions })
    }

    /// Adds the port to a node.
    pub fn add_to(self, node: Builder) -> Builder {
        node.kafka_port(self.listen, self.advertise, move |port| {
            Box::pin(connection::serve(port, self.auto_create_partitions))
        })
    }
}
