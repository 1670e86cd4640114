//! The load on one partition through the Kafka port: an idempotent producer that sends each batch as a request, and repeats none.
use super::load::{Load, LoadResult};
use corduroy_client::{Error, Timestamp};
use corduroy_kafka::codec::{
    Code, Reader,
    batch::{self, Producer},
    frame,
    messages::{Api as _, Produce, ProducePartition, ProduceResponse, RequestHeader, Topic},
};
use std::{collections::VecDeque, io, time::Instant};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

const VERSION: i16 = 8;
/// Requests that an idempotent producer of Kafka may have in flight.
pub(super) const MAX_IN_FLIGHT: usize = 5;

impl Load {
    /// As [`Load::run`]. `ports`: the Kafka address of each node, from node 1.
    pub(super) async fn run_kafka(self, ports: Vec<String>) -> io::Result<LoadResult> {
        let mut result = LoadResult::default();
        // After a change of the leader, a new producer goes on.
        while Instant::now() < self.schedule.end {
            let topology = self.client.topology(&self.topic).await.map_err(io::Error::other)?;
            if let Some(leader) = topology.partitions[self.partition as usize].leader {
                self.produce(TcpStream::connect(&ports[leader as usize - 1]).await?, &mut result).await?;
            }
        }
        Ok(result)
    }

    async fn produce(&self, stream: TcpStream, result: &mut LoadResult) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        let records = Vec::from_iter(self.batch.iter().map(|record| record.clone().at(0, Timestamp(0))));
        let mut producer = Producer { id: rand::random_range(0..i64::MAX), epoch: 0, sequence: 0 };
        let header = RequestHeader { key: Produce::KEY, version: VERSION, ..RequestHeader::default() };
        let mut pending = VecDeque::new();
        let mut has_failed = false;
        loop {
            while !has_failed && pending.len() < self.in_flight.min(MAX_IN_FLIGHT) && Instant::now() < self.schedule.end
            {
                pending.push_back(Instant::now());
                let mut encoded = Vec::new();
                let count = batch::encode(&records, Some(producer), usize::MAX, &mut encoded);
                producer.sequence = producer.sequence.wrapping_add(count as i32) & i32::MAX;
                let partitions = vec![ProducePartition { index: self.partition, records: encoded.into() }];
                let request = Produce {
                    timeout_ms: 30_000,
                    topics: vec![Topic { name: self.topic.clone(), partitions }],
                    ..Produce::default()
                };
                stream.write_all(&frame(&header, &request, VERSION)).await?;
            }
            let Some(sent) = pending.pop_front() else { return Ok(()) };
            let mut bytes = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut bytes).await?;
            let response: ProduceResponse =
                Reader::new(bytes.split_off(4).into(), VERSION).read().map_err(io::Error::other)?;
            let answer = match response.topics[0].partitions[0].error {
                Code::NONE => Ok(()),
                Code::REQUEST_TIMED_OUT => Err(Error::UnknownOutcome(String::new())),
                Code(code) => Err(Error::Unavailable(format!("error {code}"))),
            };
            has_failed |= answer.is_err();
            self.record_answer(sent, answer, result);
        }
    }
}
