//! A subscriber that reads its partition repeatedly, and checks each record.
use crate::suite::{cluster::Cluster, targets::Target, values::number_of};
use corduroy::cli::Failure;
use corduroy_client::Client;
use corduroy_log::Log;
use corduroy_log::Partition;
use futures::StreamExt as _;
use serde::Serialize;
use std::{
    fmt,
    ops::Range,
    time::{Duration, Instant},
};

/// Page size in process. About the same as the size of a gRPC response. Bytes.
const PAGE: u64 = 512 << 10;

/// How records reach the subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Transport {
    InProcess,
    Grpc,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Transport::InProcess => "in process",
            Transport::Grpc => "gRPC",
        })
    }
}

/// Where the node reads the records from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Source {
    /// From memory: the subscriber reads only the end of the partition.
    Memory,
    /// From the page cache of the kernel: the subscriber reads the whole partition.
    PageCache,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::Memory => "memory",
            Source::PageCache => "page cache",
        })
    }
}

/// The number of records that a subscriber received, and the time this took.
pub(super) struct ReadResult {
    pub(super) records: u64,
    pub(super) time: Duration,
}

/// A subscriber of one partition.
pub(super) struct Subscriber {
    target: Target,
    connection: Connection,
}

/// The replica that a subscriber reads from. `address` is the gRPC address of its node.
enum Connection {
    InProcess(Partition),
    Grpc { client: Client, address: String },
}

impl Subscriber {
    pub(super) async fn new(
        cluster: &Cluster,
        log: &Log,
        target: Target,
        transport: Transport,
        address: &str,
    ) -> Result<Self, Failure> {
        let failed = |error: corduroy_log::LogError| Failure::refused(error);
        let connection = match transport {
            Transport::InProcess => {
                Connection::InProcess(log.partition(&target.topic, target.partition).map_err(failed)?)
            }
            Transport::Grpc => Connection::Grpc { client: cluster.client(8 << 20).await?, address: address.to_owned() },
        };
        Ok(Subscriber { target, connection })
    }

    /// Reads a range of offsets repeatedly until `end`, with a new subscription each time.
    pub(super) async fn run(self, range: Range<u64>, end: Instant) -> Result<ReadResult, Failure> {
        let begin = Instant::now();
        let mut records = 0;
        while Instant::now() < end {
            records += match &self.connection {
                Connection::InProcess(partition) => self.in_process(partition, range.clone(), end).await?,
                Connection::Grpc { client, address } => self.over_grpc(client, address, range.clone(), end).await?,
            };
        }
        Ok(ReadResult { records, time: begin.elapsed() })
    }

    async fn in_process(&self, partition: &Partition, range: Range<u64>, end: Instant) -> Result<u64, Failure> {
        let mut next = range.start;
        let mut pages = partition.subscribe(next, PAGE);
        while next < range.end && Instant::now() < end {
            let page = pages.next().await.ok_or_else(|| Failure::refused("a subscription has ended"))?;
            for record in page.map_err(Failure::refused)? {
                next = self.check_next(next, record.offset, &record.value)?;
            }
        }
        Ok(next - range.start)
    }

    async fn over_grpc(&self, client: &Client, address: &str, range: Range<u64>, end: Instant) -> Result<u64, Failure> {
        let Target { topic, partition, .. } = &self.target;
        let mut next = range.start;
        let mut subscription = client.subscribe(topic, *partition, next).at_node(address);
        while next < range.end && Instant::now() < end {
            for record in subscription.next().await? {
                next = self.check_next(next, record.offset, &record.value)?;
            }
        }
        Ok(next - range.start)
    }

    /// Checks that a record is the next one. Returns the offset after it.
    fn check_next(&self, next: u64, offset: u64, value: &[u8]) -> Result<u64, Failure> {
        if offset == next && number_of(self.target.number, value) == Some(next) {
            return Ok(next + 1);
        }
        Err(Failure::refused(format!(
            "a subscriber expected record {next}, but got another record, at offset {offset}"
        )))
    }
}
