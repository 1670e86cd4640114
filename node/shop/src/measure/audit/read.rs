//! Reads the logs of the cluster for the audit, after the services have processed all events.
use super::{Ledger, TOPICS};
use crate::measure::idle::until_idle;
use corduroy::{cli::Failure, cluster::Cluster};
use corduroy_client::{Client, ReadOptions};

/// Limit for the appends of the client, in bytes. The audit only reads, so any limit will do.
const IN_FLIGHT: usize = 1 << 20;

impl Ledger {
    /// Waits until the services are idle, and reads all their records.
    ///
    /// # Errors
    /// The services stay busy, or a record is missing or cannot be read.
    pub async fn read(cluster: &Cluster) -> Result<Ledger, Failure> {
        let nodes: Vec<String> = cluster.ids().into_iter().map(|id| cluster.node(id).admin()).collect();
        until_idle(&cluster.admin()?, &nodes).await?;

        let client = cluster.client(IN_FLIGHT).await?;
        let mut ledger = Ledger::default();
        for topic in TOPICS {
            for route in client.topology(topic).await?.partitions {
                read(&client, topic, route.partition, &mut ledger).await?;
            }
        }
        Ok(ledger)
    }
}

async fn read(client: &Client, topic: &str, partition: u32, ledger: &mut Ledger) -> Result<(), Failure> {
    let mut next = 0;
    loop {
        let page = client.read(topic, partition, next, &ReadOptions::default()).await?;
        if page.records.is_empty() {
            return Ok(());
        }

        for record in page.records {
            if record.offset != next {
                return Err(Failure::refused(format!("{topic}/{partition} has no record at offset {next}")));
            }
            let added = ledger.add(topic, &record.value);
            added.map_err(|error| Failure::refused(format!("{topic}/{partition} at offset {next}: {error}")))?;
            next += 1;
        }
    }
}
