//! Fetch, at the leader of each partition.
//!
//! **Invariant**: only applied records are sent, from the requested offset on and without gaps.
//!
//! **Invariant**: an offset is reported as past the end only after a majority has confirmed the end. A false OFFSET_OUT_OF_RANGE would
//! make the consumer reset its offset, and silently skip or repeat records.
use crate::{
    codec::{Code, Error, batch, messages::*},
    context::{Context, NoResponse, arrange, flatten, millis},
};
use corduroy_log::{Consistency, LogError, Offset, Partition, PartitionId, Record};
use corduroy_runtime::{access::Right, kafka_port::Memory};
use futures::{
    FutureExt as _, StreamExt as _,
    stream::{BoxStream, FuturesUnordered},
};
use std::{collections::HashMap, iter, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Maximum bytes of records in a response, and in one partition of a response.
const RESPONSE_BYTES: usize = 8 << 20;
const PARTITION_BYTES: usize = 1 << 20;
const MAX_WAIT: Duration = Duration::from_secs(300);
/// How often a waiting fetch checks that this node still leads, and that the sender may still read.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

type Pages = BoxStream<'static, Result<Vec<Record>, LogError>>;

/// Where the last fetch of a connection has ended in each partition. A fetch that continues there needs no search.
pub(crate) type Positions = HashMap<(PartitionId, Offset), Pages>;

/// The progress of a fetch in one partition.
struct Reading {
    partition: Partition,
    next: Offset,
    pages: Option<Pages>,
    max_bytes: usize,
    batches: Vec<u8>,
    is_full: bool,
}

/// The end of the wait for one partition of a request.
struct Arrival {
    at: usize,
    result: Result<(), Code>,
}

/// The bytes of records in a response so far, their limit, and the memory that is reserved for them.
struct Budget {
    used: usize,
    max_bytes: usize,
    memory: Vec<Memory>,
}

/// Maps a read error to a code from which consumers recover. They treat most other codes as final.
fn read_error(error: LogError) -> Code {
    match error {
        LogError::Trimmed { .. } => Code::OFFSET_OUT_OF_RANGE,
        _ => Code::NOT_LEADER_OR_FOLLOWER,
    }
}

fn readable(cx: &Context, topic: &str, index: u32) -> Result<Partition, Code> {
    cx.check_read(topic).and_then(|()| cx.led_partition(topic, index)).map_err(|Error { code, .. }| code)
}

impl Reading {
    async fn begin(
        cx: &Context,
        topic: &str,
        request: &FetchPartition,
        positions: &mut Positions,
    ) -> Result<Self, Code> {
        let partition = readable(cx, topic, request.index)?;
        let next = u64::try_from(request.offset).map_err(|_| Code::OFFSET_OUT_OF_RANGE)?;
        if next > partition.applied_offset()
            && next > partition.offsets(Consistency::Linearizable).await.map_err(read_error)?.end
        {
            return Err(Code::OFFSET_OUT_OF_RANGE);
        }

        let pages = positions.remove(&(partition.id(), next));
        let max_bytes = (request.max_bytes.max(0) as usize).min(PARTITION_BYTES);
        Ok(Reading { partition, next, pages, max_bytes, batches: Vec::new(), is_full: false })
    }

    /// Adds a batch with the records that are available. The first record of a response may exceed the limits.
    async fn read(&mut self, cx: &Context, budget: &mut Budget) -> Result<(), Code> {
        let room = self.max_bytes.saturating_sub(self.batches.len()).min(budget.max_bytes.saturating_sub(budget.used));
        if self.next >= self.partition.applied_offset() {
            return Ok(());
        }

        self.is_full = true;
        if room == 0 && budget.used > 0 {
            return Ok(());
        }

        let _slot = cx.session.share().read_slot().await;
        let mut pages = self.pages.take().unwrap_or_else(|| self.partition.subscribe(self.next, self.max_bytes as u64));
        let records = pages.next().await.ok_or(Code::NOT_LEADER_OR_FOLLOWER)?.map_err(read_error)?;
        let mut encoded = Vec::new();
        let count = batch::encode(&records, None, room, &mut encoded);

        let Some(memory) = cx.session.try_memory(encoded.len()).filter(|_| encoded.len() <= room || budget.used == 0)
        else {
            // Further partitions would be read in vain.
            budget.max_bytes = 0;
            return Ok(());
        };

        cx.session.entrance().count_read(&records[..count]);
        budget.memory.push(memory);
        budget.used += encoded.len();
        self.batches.extend_from_slice(&encoded);
        self.next += count as u64;
        self.is_full = count < records.len();
        self.pages = (!self.is_full).then_some(pages);
        Ok(())
    }

    /// Resolves when the partition has further records, or is closed. `at`: its place in the request.
    fn arrival(&self, at: usize) -> impl Future<Output = Arrival> + use<> {
        let partition = self.partition.clone();
        let next = self.next;
        async move { Arrival { at, result: partition.wait_past(next).await.map(drop).map_err(read_error) } }
    }

    /// Returns the result for the partition, and remembers where the next fetch will continue.
    fn finish(self, index: u32, positions: &mut Positions) -> FetchResult {
        let Reading { partition, next, pages, batches, .. } = self;
        positions.extend(pages.map(|pages| ((partition.id(), next), pages)));

        let info = partition.info();
        let start = info.start.cast_signed();
        let end = info.end.cast_signed();
        FetchResult {
            index,
            high_watermark: end,
            last_stable: end,
            start,
            records: batches.into(),
            ..Default::default()
        }
    }
}

impl Budget {
    fn has(&self, min_bytes: i32) -> bool {
        self.used as i64 >= min_bytes.into()
    }
}

async fn read_more(cx: &Context, result: &mut Result<Reading, Code>, budget: &mut Budget) {
    if let Ok(reading) = result
        && let Err(code) = reading.read(cx, budget).await
    {
        *result = Err(code);
    }
}

fn can_wait(result: &Result<Reading, Code>) -> bool {
    result.as_ref().is_ok_and(|reading| !reading.is_full)
}

/// Adds records as they arrive, until the response has enough or an error, or its time is up. Only a partition with new records is
/// read again.
async fn wait(
    cx: &mut Context,
    request: &Fetch,
    readings: &mut [Result<Reading, Code>],
    budget: &mut Budget,
    deadline: Instant,
) -> Result<(), NoResponse> {
    let mut next_check = Instant::now() + CHECK_INTERVAL;
    let Some(_waiting) = cx.session.entrance().begin_wait(readings.len().max(1)) else {
        // The sender has used up its share. It would repeat the fetch at once, so the response is delayed.
        sleep_until(deadline.min(next_check)).await;
        return Ok(());
    };

    let mut arrivals =
        FuturesUnordered::from_iter(readings.iter().flatten().enumerate().map(|(at, it)| it.arrival(at)));
    while !budget.has(request.min_bytes) && Instant::now() < deadline {
        tokio::select! {
            Some(first) = arrivals.next() => {
                let others = iter::from_fn(|| arrivals.next().now_or_never().flatten());
                let arrived = Vec::from_iter(iter::once(first).chain(others));
                for Arrival { at, result } in &arrived {
                    match result {
                        Ok(()) => read_more(cx, &mut readings[*at], budget).await,
                        Err(code) => readings[*at] = Err(*code),
                    }
                    arrivals.extend(readings[*at].as_ref().map(|reading| reading.arrival(*at)));
                }
                if !arrived.iter().all(|arrival| can_wait(&readings[arrival.at])) {
                    break;
                }
            }
            () = sleep_until(deadline.min(next_check)) => {
                next_check = Instant::now() + CHECK_INTERVAL;
                cx.session.renew().map_err(NoResponse::AccessLost)?;
                let may_read = |topic: &Topic<_>| topic.partitions.is_empty() || cx.session.principal().may(Right::Read(&topic.name));
                if fail_without_leadership(readings) || !request.topics.iter().all(may_read) {
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Gives the partitions that this node no longer leads an error. Returns whether there are any.
fn fail_without_leadership(readings: &mut [Result<Reading, Code>]) -> bool {
    for result in readings.iter_mut() {
        if result.as_ref().is_ok_and(|reading| reading.partition.leader_term().is_none()) {
            *result = Err(Code::NOT_LEADER_OR_FOLLOWER);
        }
    }
    readings.iter().any(Result::is_err)
}

pub(crate) async fn fetch(
    cx: &mut Context,
    positions: &mut Positions,
    request: Fetch,
) -> Result<FetchResponse, NoResponse> {
    let deadline = Instant::now() + millis(request.max_wait_ms, MAX_WAIT);
    let asked = flatten(&request.topics);
    let mut readings = Vec::new();
    for (topic, partition) in &asked {
        readings.push(Reading::begin(cx, topic, partition, positions).await);
    }
    positions.clear();

    let mut budget =
        Budget { used: 0, max_bytes: (request.max_bytes.max(0) as usize).min(RESPONSE_BYTES), memory: Vec::new() };
    for result in &mut readings {
        read_more(cx, result, &mut budget).await;
    }
    if readings.iter().all(can_wait) && !budget.has(request.min_bytes) && Instant::now() < deadline {
        wait(cx, &request, &mut readings, &mut budget, deadline).await?;
    }

    // The right may have ended while the fetch waited for records, for memory or for its turn.
    for (result, (topic, _)) in readings.iter_mut().zip(&asked).filter(|(result, _)| result.is_ok()) {
        if let Err(error) = cx.check_read(topic) {
            *result = Err(error.code);
        }
    }

    let results = readings.into_iter().zip(asked).map(|(reading, (_, &FetchPartition { index, .. }))| match reading {
        Ok(reading) => reading.finish(index, positions),
        Err(error) => FetchResult { index, error, ..Default::default() },
    });
    Ok(FetchResponse { topics: arrange(&request.topics, results), ..Default::default() })
}
