//! `corduroy read`: prints the records of a topic, and with `--follow` also new ones.
use crate::{
    App,
    cli::block_on,
    connect::GrpcArgs,
    exit::{self, Failure},
    output::{Format, Output},
    records,
    time_argument::parse_time,
};
use corduroy_client::{Client, Consistency, Error, Offsets, ReadOptions, Record, Timestamp};
use corduroy_runtime::{config::show_duration, program, service::Decoder};
use futures::{
    StreamExt as _,
    future::{join_all, try_join_all},
    stream::FuturesUnordered,
};
use std::{
    cell::Cell,
    str::FromStr,
    time::{Duration, SystemTime},
};
use tokio::sync::mpsc;

mod by_key;
mod group;

/// Pause between two attempts to reach a partition that is down.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A record whose time is further in the future than this shows that a clock was wrong.
const MAX_AHEAD: Duration = Duration::from_secs(60);

/// Consecutive records of one partition.
struct Batch {
    partition: u32,
    records: Vec<Record>,
}

/// Print the records of a topic or partition.
///
/// Without --follow the partitions are printed one after the other, up to the end that each has when the command starts. With --follow
/// the old records of all partitions are printed, and then new ones as they arrive, those of each partition in order. Add --from end for only the new ones.
///
/// A partition that is down does not stop the others. Without --follow the command fails after it has printed them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy read clicks                     all records
  corduroy read clicks/2 --from -10        the last ten records of partition 2
  corduroy read clicks --from end --follow new records, until Ctrl-C
  corduroy read clicks --from @-5m         records of the last five minutes
  corduroy read clicks --from @2026-11-27T10:00:00Z
  corduroy read clicks --key customer-7    records with this key; the topic needs a key index
  corduroy read clicks --group mailer      share the partitions with other such readers
  corduroy read clicks/2 --node 3 --consistency stale

JSON (the default): {\"partition\",\"offset\",\"time\",\"key\",\"value\",\"headers\"} per record. time is RFC 3339 in UTC with \
microseconds. key is null if there is none. Bytes that are not UTF-8 are printed as \"keyBase64\" and \"valueBase64\" instead of \
\"key\" and \"value\". headers are {\"name\",\"value\"} or {\"name\",\"valueBase64\"}. An event of a service of this program has \
\"event\", its name, and \"data\" instead of \"value\". A null value is \"nullValue\":true. If the producer gave a time, \
\"eventTimeMs\" has it, in milliseconds since 1970.

Text: partition, offset, time, key and value, with tabs between them. A missing key and a null value are -. On a terminal, control characters in records are \
printed as \\u001b and the like, so that records cannot change the display. To get them unchanged, redirect the output to \
a file or a pipe (`| cat`).")]
pub(super) struct Args {
    /// Topic or partition, such as clicks or clicks/3.
    #[arg(value_name = "TOPIC[/P]")]
    target: Target,
    /// Start position: start, end, an offset, -N for the last N records of each partition, or @TIME for records since a time
    /// (RFC 3339, a day in UTC, or seconds since 1970) or an age such as @-5m.
    #[arg(long, value_name = "start|end|N|-N|@TIME", default_value = "start", allow_hyphen_values = true)]
    from: StartPosition,
    /// Only records with this key. The topic must have a key index.
    #[arg(long, value_name = "K", conflicts_with = "follow")]
    key: Option<String>,
    /// After the records that are there, print new ones until Ctrl-C.
    #[arg(long)]
    follow: bool,
    /// Follow the topic as a member of this consumer group, and commit the printed records. --from applies where it has no offset yet.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["key", "node", "consistency"])]
    group: Option<String>,
    /// Read from this node only.
    #[arg(long, value_name = "N")]
    node: Option<u64>,
    /// `linearizable`: all records acknowledged before the command started; needs a majority. `stale`: the records that the node has.
    #[arg(long, value_name = "WHICH", default_value = "linearizable", value_parser = consistency)]
    consistency: Consistency,
    /// Stop after this many records.
    #[arg(long, value_name = "N")]
    max: Option<u64>,
    /// Print the events of a service as they are stored, not as JSON.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    grpc: GrpcArgs,
}

/// A topic, or one partition of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) topic: String,
    pub(super) partition: Option<u32>,
}

impl FromStr for Target {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('/') {
            None => Ok(Target { topic: text.to_owned(), partition: None }),
            Some((topic, number)) => {
                let partition = number.parse().map_err(|_| format!("{number:?} is not a partition number"))?;
                Ok(Target { topic: topic.to_owned(), partition: Some(partition) })
            }
        }
    }
}

/// Where to start reading (`--from`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartPosition {
    Start,
    End,
    Offset(u64),
    Last(u64),
    At(Timestamp),
}

impl FromStr for StartPosition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |_| format!("{text:?} is not a start position: use start, end, an offset, -N or @TIME");
        if let Some(time) = text.strip_prefix('@') {
            return parse_time(time, SystemTime::now()).map(|time| StartPosition::At(time.into()));
        }
        match (text, text.strip_prefix('-')) {
            ("start", _) => Ok(StartPosition::Start),
            ("end", _) => Ok(StartPosition::End),
            (_, Some(last)) => last.parse().map(StartPosition::Last).map_err(wrong),
            (offset, None) => offset.parse().map(StartPosition::Offset).map_err(wrong),
        }
    }
}

impl StartPosition {
    /// First offset to read in a partition with these bounds. [`Reader::begin`] finds the offset for a time.
    fn first(self, bounds: Offsets) -> u64 {
        match self {
            StartPosition::Start | StartPosition::At(_) => bounds.start,
            StartPosition::End => bounds.end,
            StartPosition::Offset(offset) => offset.max(bounds.start),
            StartPosition::Last(count) => bounds.end.saturating_sub(count).max(bounds.start),
        }
    }
}

fn consistency(text: &str) -> Result<Consistency, String> {
    match text {
        "linearizable" => Ok(Consistency::Linearizable),
        "stale" => Ok(Consistency::Stale),
        _ => Err("expected linearizable or stale".into()),
    }
}

pub(super) fn run(args: Args, app: &App, format: Option<Format>) -> Result<(), Failure> {
    let decoder = if args.raw { Decoder::default() } else { app.decoder(&args.target.topic) };
    let format = format.unwrap_or(Format::Json);
    block_on(async move {
        let client = args.grpc.client().await?;
        let node = match args.node {
            None => None,
            Some(node) => Some(address_of(&client, node).await?),
        };

        let reader = Reader {
            options: ReadOptions { consistency: args.consistency, node, ..ReadOptions::default() },
            client,
            topic: args.target.topic.clone(),
            is_single: args.target.partition.is_some(),
            from: args.from,
        };
        let partitions = match args.target.partition {
            Some(partition) => vec![partition],
            None => {
                let topology = reader.client.topology(&reader.topic).await?;
                let all = topology.partitions.iter().map(|route| route.partition).collect();
                args.key.as_ref().map_or(all, |key| vec![by_key::partition_of(key, topology.partitions.len())])
            }
        };

        let checks_times = matches!(args.from, StartPosition::At(_));
        let mut sink = Sink { out: Output::new().exit_when_closed(), format, decoder, left: args.max, checks_times };
        if let Some(group) = &args.group {
            return reader.read_as_member(group, &mut sink).await;
        }
        let is_service = || app.with_default_settings().services().names().contains(&&*reader.topic);
        match (args.follow, &args.key) {
            (true, _) => reader.follow(&partitions, &mut sink).await?,
            (false, None) => reader.read(&partitions, &mut sink).await?,
            (false, Some(key)) => match reader.read_key(&partitions, key, &mut sink).await {
                // The topic of a service has no key index.
                Err(failure) if failure.code() == exit::USAGE && is_service() => {
                    let topic = &reader.topic;
                    return Err(Failure::usage(format!(
                        "{topic} is a service: show the events of a key with `corduroy inspect {topic}/{key} --events`"
                    )));
                }
                result => result?,
            },
        }
        sink.out.flush()
    })
}

async fn address_of(client: &Client, node: u64) -> Result<String, Failure> {
    let topology = client.topology("").await?;
    let known: Vec<String> = topology.nodes.iter().map(|node| node.id.to_string()).collect();
    let address = topology.address(node).map(str::to_owned);
    address.ok_or_else(|| Failure::usage(format!("there is no node {node}; the cluster has {}", known.join(", "))))
}

/// Prints records, up to a maximum number.
struct Sink {
    out: Output,
    format: Format,
    decoder: Decoder,
    /// Records that may still be printed. `None`: no maximum.
    left: Option<u64>,
    /// The records are selected by their times, and no wrong time has been reported yet.
    checks_times: bool,
}

/// The warning for a record with a time in the future.
fn clock_warning(time: Timestamp, now: Timestamp) -> Option<String> {
    let ahead = Duration::from_secs(Duration::from_micros(time.0.saturating_sub(now.0)).as_secs());
    (ahead > MAX_AHEAD).then(|| {
        format!(
            "a record has a time {} in the future, because the clock of this machine or those of the nodes were wrong. \
             So --from may select older records than you expect: give an offset instead",
            show_duration(ahead)
        )
    })
}

impl Sink {
    fn is_full(&self) -> bool {
        self.left == Some(0)
    }

    fn take(&mut self, partition: u32, batch: &[Record]) -> Result<(), Failure> {
        // Log time never goes back, so the last record has the latest one.
        if self.checks_times
            && let Some(warning) = batch.last().and_then(|last| clock_warning(last.time, SystemTime::now().into()))
        {
            eprintln!("warning: {warning}");
            self.checks_times = false;
        }

        for record in batch {
            if self.is_full() {
                break;
            }
            records::write(&mut self.out, self.format, &self.decoder, partition, record)?;
            self.left = self.left.map(|left| left - 1);
        }
        Ok(())
    }
}

struct Reader {
    client: Client,
    topic: String,
    /// A single partition was given: a start offset past its end is an error. Of several partitions, some may be
    /// shorter.
    is_single: bool,
    from: StartPosition,
    options: ReadOptions,
}

impl Reader {
    async fn bounds(&self, partition: u32) -> Result<Offsets, Error> {
        self.client.offsets(&self.topic, partition, &self.options).await
    }

    /// The first offset to read in a partition with these bounds.
    async fn begin(&self, partition: u32, bounds: Offsets) -> Result<u64, Failure> {
        let first = match self.from {
            StartPosition::At(time) => {
                let found = self.client.offset_for_time(&self.topic, partition, time, &self.options).await?;
                if bounds.start > 0 && found.offset <= bounds.start {
                    eprintln!(
                        "{}: {}/{partition} begins at offset {}: earlier records since that time are no longer kept, if there were any",
                        program::name(),
                        self.topic,
                        bounds.start
                    );
                }
                found.offset.min(bounds.end)
            }
            from => from.first(bounds),
        };

        if self.is_single && first > bounds.end {
            let topic = &self.topic;
            let end = bounds.end;
            return Err(Failure::refused(format!(
                "offset {first} is past the end of {topic}/{partition}, which is {end}"
            )));
        }

        let wanted = match self.from {
            StartPosition::Offset(offset) => offset,
            StartPosition::Last(count) => bounds.end.saturating_sub(count),
            _ => first,
        };
        if wanted < bounds.start {
            self.report_trimmed(partition, wanted, bounds.start);
        }
        Ok(first)
    }

    /// Says that records are missing in the output, because the retention has deleted them.
    fn report_trimmed(&self, partition: u32, wanted: u64, start: u64) {
        let topic = &self.topic;
        let missed = start.saturating_sub(wanted);
        eprintln!(
            "{}: {topic}/{partition} begins at offset {start}: {missed} earlier records are no longer kept",
            program::name()
        );
    }

    async fn read(&self, partitions: &[u32], sink: &mut Sink) -> Result<(), Failure> {
        let mut down = None;
        for (&partition, bounds) in partitions.iter().zip(join_all(partitions.iter().map(|p| self.bounds(*p))).await) {
            let bounds = match bounds {
                Err(error) if error.is_retryable() => {
                    down.replace(error).inspect(|earlier| eprintln!("warning: {earlier}"));
                    continue;
                }
                bounds => bounds?,
            };

            let mut next = self.begin(partition, bounds).await?;
            while next < bounds.end && !sink.is_full() {
                let page = match self.client.read(&self.topic, partition, next, &self.options).await {
                    Err(Error::Trimmed { start, .. }) if start > next => {
                        self.report_trimmed(partition, std::mem::replace(&mut next, start), start);
                        continue;
                    }
                    page => page?,
                };

                let wanted = page.records.partition_point(|record| record.offset < bounds.end);
                sink.take(partition, &page.records[..wanted])?;
                match page.records.last() {
                    Some(last) => next = last.offset + 1,
                    None => {
                        let text = format!("{}/{partition} ends at offset {next} on this node", self.topic);
                        return Err(Failure::refused(text));
                    }
                }
            }
        }

        sink.out.flush()?;
        down.map_or(Ok(()), |error| Err(error.into()))
    }

    async fn follow(&self, partitions: &[u32], sink: &mut Sink) -> Result<(), Failure> {
        let (batches, incoming) = mpsc::channel(partitions.len().max(1) * 2);
        let working = Cell::new(partitions.len());
        let subscriptions = partitions.iter().map(|partition| self.subscribe(*partition, &working, &batches));
        tokio::select! {
            biased;
            printed = self.print(incoming, sink) => printed,
            failed = try_join_all(subscriptions) => failed.map(drop),
            failed = self.subscribe_to_added(partitions.len() as u32, &working, &batches), if !self.is_single => failed,
        }
    }

    /// Passes on all records of the partitions that are added after the first `known`, until that fails.
    async fn subscribe_to_added(
        &self,
        mut known: u32,
        working: &Cell<usize>,
        batches: &mpsc::Sender<Batch>,
    ) -> Result<(), Failure> {
        let mut subscriptions = FuturesUnordered::new();
        loop {
            tokio::select! {
                added = self.client.added_partitions(&self.topic, known) => {
                    known = added.end;
                    working.set(working.get() + added.len());
                    subscriptions.extend(added.map(|partition| self.forward(partition, 0, working, batches)));
                }
                Some(failed) = subscriptions.next() => return failed,
            }
        }
    }

    /// Returns the bounds of a partition. If it is down, waits for it, unless it was the last one that worked. `working` counts the
    /// partitions that are not down.
    async fn await_bounds(&self, partition: u32, working: &Cell<usize>) -> Result<Offsets, Error> {
        let error = match self.bounds(partition).await {
            Err(error) if error.is_retryable() && working.get() > 1 => error,
            bounds => return bounds,
        };
        eprintln!("warning: {error}. Going on with the other partitions, and waiting for this one");

        working.set(working.get() - 1);
        loop {
            match self.bounds(partition).await {
                Err(error) if error.is_retryable() => tokio::time::sleep(RETRY_PAUSE).await,
                bounds => {
                    working.set(working.get() + 1);
                    return bounds;
                }
            }
        }
    }

    /// Passes on the records of a partition, until that fails.
    async fn subscribe(
        &self,
        partition: u32,
        working: &Cell<usize>,
        batches: &mpsc::Sender<Batch>,
    ) -> Result<(), Failure> {
        let bounds = self.await_bounds(partition, working).await?;
        let first = self.begin(partition, bounds).await?;
        self.forward(partition, first.min(bounds.end), working, batches).await
    }

    /// Passes on the records of a partition from an offset on, until that fails.
    async fn forward(
        &self,
        partition: u32,
        from: u64,
        working: &Cell<usize>,
        batches: &mpsc::Sender<Batch>,
    ) -> Result<(), Failure> {
        let mut subscription = self.client.subscribe(&self.topic, partition, from);
        if let Some(address) = &self.options.node {
            subscription = subscription.at_node(address);
        }

        loop {
            let wanted = subscription.next_offset();
            match subscription.next().await {
                Ok(records) => drop(batches.send(Batch { partition, records }).await),
                Err(Error::Trimmed { start, .. }) if start > wanted => {
                    self.report_trimmed(partition, wanted, start);
                    subscription.skip_to(start);
                }
                Err(error) if error.is_retryable() && working.get() > 1 => {
                    self.await_bounds(partition, working).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn print(&self, mut incoming: mpsc::Receiver<Batch>, sink: &mut Sink) -> Result<(), Failure> {
        while !sink.is_full() {
            let next = match incoming.try_recv() {
                Ok(next) => Some(next),
                Err(_) => {
                    sink.out.flush()?;
                    incoming.recv().await
                }
            };
            let Some(Batch { partition, mut records }) = next else { break };

            if let StartPosition::Offset(first) = self.from {
                // A partition that ends before the requested offset is followed from its end.
                records.retain(|record| record.offset >= first);
            }
            if let StartPosition::At(time) = self.from {
                records.retain(|record| record.time >= time);
            }
            sink.take(partition, &records)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn start_position_is_parsed_and_kept_within_bounds() {
        let bounds = Offsets { start: 10, end: 50 };
        let first = |text: &str| text.parse::<StartPosition>().map(|from| from.first(bounds));
        assert_eq!(first("start"), Ok(10));
        assert_eq!(first("end"), Ok(50));
        assert_eq!(first("20"), Ok(20));
        assert_eq!(first("3"), Ok(10), "older records are deleted");
        assert_eq!(first("-5"), Ok(45));
        assert_eq!(first("-500"), Ok(10));
        assert!(first("soon").is_err());
        assert_matches!("@-5m".parse(), Ok(StartPosition::At(time)) if time < SystemTime::now().into());
    }

    #[test]
    fn target_is_a_topic_or_a_partition() {
        let target = |topic: &str, partition| Ok(Target { topic: topic.into(), partition });
        assert_eq!("orders".parse::<Target>(), target("orders", None));
        assert_eq!("orders/3".parse::<Target>(), target("orders", Some(3)));
        assert!("orders/x".parse::<Target>().is_err());
    }

    #[test]
    fn record_with_a_time_in_the_future_causes_a_warning() {
        let warning = |seconds: u64| clock_warning(Timestamp(seconds * 1_000_000), Timestamp(100_000_000));
        assert_eq!([0, 100, 160].map(warning), [None, None, None]);
        let text = warning(100 + 86_400).expect("a day ahead");
        assert!(text.starts_with("a record has a time 1d in the future"), "{text}");
    }
}
