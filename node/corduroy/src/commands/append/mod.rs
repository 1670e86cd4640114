//! `corduroy append`: appends each line of the input as a record.
//!
//! ```text
//! file ─▶ lines (a thread) ─▶ send: partition of each line ─▶ one producer per partition ─▶ print, in input order
//! ```
//!
//! Many appends are in flight at a time. The offset of a record is printed when it is acknowledged, in the order of the
//! lines. If an offset cannot be printed, the other lines are appended all the same.

mod lines;
mod progress;

use self::{
    lines::{Chunk, InputFormat, LineParser},
    progress::Progress,
};
use crate::{
    cli::block_on,
    connect::GrpcArgs,
    exit::{self, Failure},
    output::{Format, Output},
    records::InputRecord,
};
use bytes::Bytes;
use corduroy_client::{Client, Delivery, Error, NewRecord, Producer, partition_for_key};
use futures::future::join_all;
use serde::Serialize;
use std::{collections::BTreeMap, ops::RangeInclusive, path::PathBuf};
use tokio::sync::{Notify, mpsc};

/// Maximum number of chunks in flight.
const MAX_IN_FLIGHT: usize = 512;
/// Maximum number of ranges of lines that an error lists.
const MAX_RANGES: usize = 20;

/// Append records to a topic, one per line.
///
/// The line end (LF or CRLF) is not part of the record. An empty line is an empty record. With --partition all lines go
/// to one partition, in order. Otherwise the key of a record chooses its partition, and records without a key are
/// distributed: line n (from 0) goes to partition n modulo the number of partitions.
///
/// Prints the offset of each record, in the order of the input, once a majority has it on disk. All lines are appended
/// even if their offsets cannot be printed. The exit code is then 1, or 0 if the output was closed, as by `| head`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  seq 1000 | corduroy append clicks
  corduroy append clicks --partition 2 --file events.jsonl
  echo 'opened' | corduroy append clicks --key customer-7
  corduroy read clicks | corduroy append copies --input json --keep-partitions --keep-times

--input json takes records as `corduroy read` and `corduroy dump` print them: {\"key\",\"value\",\"headers\"} per \
line. Only the value is required; offset is ignored, and so are partition and time without --keep-partitions and --keep-times. An invalid line ends the append: only the \
lines before it are appended.

A null value is {\"nullValue\":true}. \"eventTimeMs\" is your own time, in milliseconds since 1970.

JSON (the default): {\"partition\",\"offset\"} per record. Text: partition and offset.
Exit code 4: the outcome is unknown for the lines named on standard error. They may have been appended.")]
pub(super) struct Args {
    /// Topic to append to.
    topic: String,
    /// Partition to append to.
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// Format of the input.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "lines")]
    input: InputFormat,
    /// Append each record to the partition that its JSON names, so that a copy has the same order.
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// Store the time in the JSON of each record as its eventTimeMs, unless it has one. Its log time is that of this append.
    #[arg(long)]
    keep_times: bool,
    /// Key of all records. Chooses the partition, unless --partition is given.
    #[arg(long, value_name = "K")]
    key: Option<String>,
    /// File to read. `-` is standard input.
    #[arg(long, value_name = "FILE", default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    grpc: GrpcArgs,
}

/// A chunk in flight, and the batches to which its lines belong.
struct PendingChunk {
    first_line: u64,
    /// For each line, the index of its producer.
    producer_of_line: Vec<usize>,
    /// For each producer, the batches with its lines, in order.
    batches: Vec<Vec<PendingBatch>>,
}

/// Records that are appended together or not at all.
struct PendingBatch {
    records: u64,
    delivery: Result<Delivery, Error>,
}

impl PendingBatch {
    /// Waits for the result of each record.
    async fn results(self) -> impl Iterator<Item = Result<RecordAck, Error>> {
        let result = match self.delivery {
            Ok(delivery) => delivery.await,
            Err(error) => Err(error),
        };
        (0..self.records).map(move |index| {
            result.clone().map(|ack| RecordAck { partition: ack.partition, offset: ack.first_offset + index })
        })
    }
}

#[derive(Serialize)]
struct RecordAck {
    partition: u32,
    offset: u64,
}

pub(super) fn run(args: Args, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Json);
    block_on(append(args, format))
}

async fn append(args: Args, format: Format) -> Result<(), Failure> {
    if (args.keep_partitions || args.keep_times) && args.input != InputFormat::Json {
        return Err(Failure::usage("--keep-partitions and --keep-times need --input json"));
    }

    let input = lines::open(&args.file)?;
    let client = args.grpc.client().await?;
    let mut router = LineRouter::new(&client, &args).await?;
    let partitions = args.keep_partitions.then_some(router.producers.len() as u32);
    let chunks = lines::read(input, LineParser { format: args.input, partitions, keeps_times: args.keep_times });

    let (sent, answers) = mpsc::channel(MAX_IN_FLIGHT);
    let failed = Notify::new();
    let key = args.key.map(Bytes::from);
    let (read, (report, printed)) =
        tokio::join!(send(chunks, &mut router, key, sent, &failed), print(answers, format, &failed));

    // Report the most important error: a failed append, then an unreadable input, then a failed output.
    report.into_result()?;
    read?;
    printed.map_err(|error| Failure::refused(format!("all lines were appended, but not all offsets printed: {error}")))
}

/// Distributes lines over partitions.
struct LineRouter {
    /// One for each partition that may get lines.
    producers: Vec<Producer>,
    client: Client,
    topic: String,
    /// The only partition that gets lines. `None`: all do.
    only: Option<u32>,
}

impl LineRouter {
    async fn new(client: &Client, args: &Args) -> Result<Self, Failure> {
        let mut router = LineRouter {
            producers: Vec::new(),
            client: client.clone(),
            topic: args.topic.clone(),
            only: args.partition,
        };
        router.add_producers().await?;
        Ok(router)
    }

    /// Adds the missing producers. The topic may have got more partitions.
    async fn add_producers(&mut self) -> Result<(), Failure> {
        let partitions = match self.only {
            Some(partition) => partition..=partition,
            None => 0..=self.client.partitions(&self.topic).await?.saturating_sub(1),
        };

        // After a failure nothing more is appended, so each partition has a prefix of its lines.
        let producer = |partition| self.client.producer(&self.topic).partition(partition).stop_at_failure().build();
        let missing = partitions.skip(self.producers.len());
        self.producers.extend(missing.map(producer));
        Ok(())
    }

    /// Index of the producer for a record with this key, in this line, counted from 0.
    fn producer_of(&self, line: u64, key: Option<&[u8]>) -> usize {
        let count = u32::try_from(self.producers.len()).unwrap_or(u32::MAX);
        let partition = match key {
            Some(key) => u64::from(partition_for_key(key, count)),
            None => line % u64::from(count),
        };
        usize::try_from(partition).expect("less than the number of producers")
    }
}

/// Sends chunks until the input ends or an append fails.
async fn send(
    mut chunks: mpsc::Receiver<Result<Chunk, Failure>>,
    router: &mut LineRouter,
    key: Option<Bytes>,
    sent: mpsc::Sender<PendingChunk>,
    failed: &Notify,
) -> Result<(), Failure> {
    loop {
        let chunk = tokio::select! {
            biased;
            () = failed.notified() => return Ok(()),
            chunk = chunks.recv() => match chunk {
                Some(chunk) => chunk?,
                None => return Ok(()),
            },
        };

        router.add_producers().await?;
        let mut records: Vec<Vec<NewRecord>> = router.producers.iter().map(|_| Vec::new()).collect();
        let mut producer_of_line = Vec::with_capacity(chunk.records.len());
        for (line, InputRecord { record, partition }) in (chunk.first_line..).zip(chunk.records) {
            let record = NewRecord { key: key.clone().or(record.key), ..record };
            let producer =
                partition.map_or_else(|| router.producer_of(line, record.key.as_deref()), |named| named as usize);
            producer_of_line.push(producer);
            records[producer].push(record);
        }

        let mut batches = Vec::with_capacity(records.len());
        for (producer, records) in router.producers.iter().zip(records) {
            let mut pending = Vec::new();
            for batch in producer.split(records) {
                pending.push(PendingBatch { records: batch.len() as u64, delivery: producer.send_batch(batch).await });
            }
            batches.push(pending);
        }

        // Cannot fail: `print` receives until the sender is dropped.
        let _ = sent.send(PendingChunk { first_line: chunk.first_line, producer_of_line, batches }).await;
    }
}

/// Prints acknowledgements in the order of the lines. Returns the lines that failed, and the first error of the output.
/// After that error nothing more is printed.
async fn print(
    mut answers: mpsc::Receiver<PendingChunk>,
    format: Format,
    failed: &Notify,
) -> (FailureReport, Result<(), Failure>) {
    let mut out = Output::new();
    let mut printed = Ok(());
    let mut progress = Progress::new();
    let mut report = FailureReport::default();

    loop {
        let next = match answers.try_recv() {
            Ok(next) => Some(next),
            Err(_) => {
                // No chunk is ready. Flush before waiting, so that the reader of the output sees all acknowledgements.
                printed = printed.and_then(|()| out.flush());
                answers.recv().await
            }
        };
        let Some(PendingChunk { first_line, producer_of_line, batches }) = next else { break };

        let mut results = Vec::with_capacity(batches.len());
        for of_producer in batches {
            results.push(join_all(of_producer.into_iter().map(PendingBatch::results)).await.into_iter().flatten());
        }

        for (line, producer) in (first_line..).zip(producer_of_line) {
            match results[producer].next().expect("a batch holds this line") {
                Ok(ack) => {
                    printed = printed.and_then(|()| print_ack(&mut out, format, &ack));
                    progress.acknowledged();
                    report.last_possible = line + 1;
                }
                Err(error) => {
                    failed.notify_one();
                    report.failed(line, producer, &error);
                }
            }
        }
    }

    progress.finish();
    (report, printed.and_then(|()| out.flush()))
}

fn print_ack(out: &mut Output, format: Format, ack: &RecordAck) -> Result<(), Failure> {
    match format {
        Format::Json => out.json(ack),
        Format::Text => out.line(&format!("{}\t{}", ack.partition, ack.offset)),
    }
}

/// Lines that were not acknowledged, numbered from 1, and the first cause of each kind.
#[derive(Default)]
struct FailureReport {
    unknown: LineSet,
    refused: LineSet,
    first_unknown: Option<Error>,
    first_refusal: Option<Error>,
    /// The last line that was appended, or may have been. 0: none.
    last_possible: u64,
}

impl FailureReport {
    fn failed(&mut self, line: u64, partition: usize, error: &Error) {
        let (lines, first) = match error {
            Error::UnknownOutcome(_) | Error::AlreadyAppended(_) => {
                self.last_possible = line + 1;
                (&mut self.unknown, &mut self.first_unknown)
            }
            _ => (&mut self.refused, &mut self.first_refusal),
        };

        lines.add(line + 1, partition);
        // `PrecedingFailed` only refers to an earlier failure. Prefer an error that has a cause.
        match first {
            Some(Error::PrecedingFailed(_)) | None => *first = Some(error.clone()),
            Some(_) => {}
        }
    }

    fn describe_refusal(&self, error: &Error) -> String {
        // The conversion to `Failure` adds advice, such as to free some disk space.
        format!("not appended: {}: {}", self.refused.show(), Failure::from(error.clone()))
    }

    fn into_result(self) -> Result<(), Failure> {
        // The rest of the input was not read, so its lines are in no list.
        let rest = match self.last_possible {
            0 => "No line was appended".to_owned(),
            last => format!("No line after line {last} was appended"),
        };

        match (&self.first_unknown, &self.first_refusal) {
            (None, None) => Ok(()),
            (None, Some(error)) => Err(Failure::new(
                Failure::from(error.clone()).code(),
                format!("{}. {rest}", self.describe_refusal(error)),
            )),
            (Some(unknown), refusal) => {
                let mut text = format!("unknown whether appended: {}: {unknown}", self.unknown.show());
                if let Some(refusal) = refusal {
                    text = format!("{text}; {}", self.describe_refusal(refusal));
                }
                Err(Failure::new(exit::UNKNOWN_OUTCOME, format!("{text}. {rest}")))
            }
        }
    }
}

/// Numbers of failed lines. Within one partition they are consecutive, because a partition accepts no line after a failure.
#[derive(Default)]
struct LineSet {
    ranges: Vec<RangeInclusive<u64>>,
    by_partition: BTreeMap<usize, RangeInclusive<u64>>,
}

impl LineSet {
    fn add(&mut self, line: u64, partition: usize) {
        match self.ranges.last_mut() {
            Some(last) if *last.end() + 1 == line => *last = *last.start()..=line,
            _ => self.ranges.push(line..=line),
        }
        let span = self.by_partition.entry(partition).or_insert(line..=line);
        *span = *span.start()..=line;
    }

    /// A long list is replaced by the first and the last line of each partition.
    fn show(&self) -> String {
        if self.ranges.len() <= MAX_RANGES {
            return lines_of(&self.ranges);
        }

        let spans = self.by_partition.iter().map(|(partition, span)| {
            format!("all records for partition {partition} in {}", lines_of(std::slice::from_ref(span)))
        });
        spans.collect::<Vec<_>>().join(", ")
    }
}

/// Formats line numbers: `line 3`, `lines 3-7, 9`.
fn lines_of(ranges: &[RangeInclusive<u64>]) -> String {
    let shown: Vec<String> = ranges.iter().map(show_range).collect();
    let word = match ranges {
        [only] if only.start() == only.end() => "line",
        _ => "lines",
    };
    format!("{word} {}", shown.join(", "))
}

fn show_range(range: &RangeInclusive<u64>) -> String {
    match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{}-{}", range.start(), range.end()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_names_the_lines_and_the_first_cause() {
        let mut report = FailureReport::default();
        for line in [2, 3, 4, 8] {
            report.failed(line, 0, &Error::UnknownOutcome("the connection broke".into()));
        }
        report.failed(5, 0, &Error::PrecedingFailed("not sent".into()));
        report.failed(6, 0, &Error::Unavailable("no majority".into()));
        let failure = report.into_result().expect_err("lines failed");
        assert_eq!(
            failure.to_string(),
            "unknown whether appended: lines 3-5, 9: unknown outcome: the connection broke; \
             not appended: lines 6-7: no majority. No line after line 9 was appended"
        );
        assert_eq!(failure.code(), exit::UNKNOWN_OUTCOME);
    }

    #[test]
    fn many_scattered_lines_are_named_by_their_partition() {
        let mut lines = LineSet::default();
        (2..3000).step_by(3).for_each(|line| lines.add(line, 1));
        assert_eq!(lines.show(), "all records for partition 1 in lines 2-2999");
    }

    #[test]
    fn full_disk_has_its_own_exit_code_and_advice() {
        let mut report = FailureReport::default();
        let message = "no space for order/0 on the disk of node 2".to_owned();
        report.failed(0, 0, &Error::Full { message, retry_after: std::time::Duration::ZERO });
        let failure = report.into_result().expect_err("a line failed");
        assert_eq!(failure.code(), exit::FULL);
        let text = failure.to_string();
        assert!(text.starts_with("not appended: line 1: no space for order/0 on the disk of node 2. Free"), "{text}");
    }

    #[test]
    fn report_without_failures_is_ok() {
        assert!(FailureReport::default().into_result().is_ok());
    }
}
