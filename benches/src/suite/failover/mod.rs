//! `corduroy-bench failover`: how long appends are interrupted when a leader is killed or shut down.
//!
//! ```text
//! writers, one per partition, one append in flight ──────────────────────────────────────▶ stop ─▶ read all records
//!        │ steady │ stop the node with the most leaders │ all acknowledge again │ restart it │ next round
//!                            ├── longest gap between acknowledgements, per partition it led
//!                            └── time until another node leads, and from there to the next acknowledgement
//! ```
//!
//! A client with one append in flight sees the gap. It consists of failure detection, the election, and the client's
//! search for the new leader. To separate the client's part, the benchmark polls the other nodes for their leaders.
//!
//! **Invariant**: appends with an unknown outcome are never repeated. So each acknowledged record must be stored once,
//! at its offset, and every other record at most once.

mod round;

use self::round::Round;
use super::{
    DataArgs, Report,
    cluster::Cluster,
    latencies::Latencies,
    record_check::{RecordErrors, check_records},
    targets::{self, read_back},
    writer::Writers,
};
use corduroy::cli::Failure;
use serde::Serialize;

/// Number of nodes. The cluster must survive the loss of one.
pub(super) const NODES: u64 = 3;
const TOPIC: &str = "bench";

/// Measure failovers: repeatedly kill the node with the most leaders.
///
/// At the end it reads all records, and fails if an acknowledged record is missing, duplicated, or at a wrong offset.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench failover
  corduroy-bench failover --how stopped --rounds 9     shut the nodes down instead, as in a rolling restart")]
pub(super) struct Args {
    /// How to stop the node.
    #[arg(long, value_enum, default_value = "killed")]
    how: StopMethod,
    /// Number of failovers.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of partitions. Each has its own writer.
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=256))]
    partitions: u32,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// How a node is stopped. It is restarted afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum StopMethod {
    /// Kill the process (kill -9).
    Killed,
    /// Shut the node down (SIGTERM), as in a rolling restart.
    Stopped,
}

/// The result of `failover`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FailoverReport {
    how: StopMethod,
    nodes: u64,
    partitions: u32,
    rounds: u32,
    /// Longest gap between acknowledgements, for each partition that the stopped node led, in each round.
    #[serde(rename = "gapMs")]
    gap: Latencies,
    /// Time from the stop until another node leads, for the same partitions.
    #[serde(rename = "electedMs")]
    elected: Latencies,
    /// Time from there until the next acknowledgement.
    #[serde(rename = "followedMs")]
    followed: Latencies,
    /// Longest gap between acknowledgements, for each partition that another node led.
    #[serde(rename = "othersGapMs")]
    others: Latencies,
    /// Time from the restart of the node until it is ready and has all records that were acknowledged before the
    /// restart.
    #[serde(rename = "catchUpMs")]
    catch_up: Latencies,
    acknowledged: u64,
    unknown: u64,
    refused: u64,
    #[serde(flatten)]
    errors: RecordErrors,
}

pub(super) async fn measure(args: &Args, cluster: &mut Cluster) -> Result<FailoverReport, Failure> {
    cluster.start_all().await?;
    cluster.admin()?.create_topic(TOPIC, args.partitions, None).await?;
    let client = cluster.client(8 << 20).await?;
    let mut writers = Writers::start(&client, TOPIC, args.partitions);
    let [mut gap, mut elected, mut followed, mut others, mut catch_up] = [(); 5].map(|()| Latencies::new());
    for number in 1..=args.rounds {
        let round = Round::run(cluster, &writers, TOPIC, args.how).await?;
        eprintln!("round {number} of {}: {round}", args.rounds);
        round.affected.iter().for_each(|(_, time)| gap.record(*time));
        round.elected.iter().for_each(|time| elected.record(*time));
        round.followed.iter().for_each(|time| followed.record(*time));
        round.others.iter().for_each(|(_, time)| others.record(*time));
        catch_up.record(round.catch_up);
    }
    let histories = tokio::select! {
        histories = writers.stop() => histories?,
        failure = cluster.node_failure() => return Err(failure),
    };
    eprintln!("reading all records");
    let mut errors = RecordErrors::default();
    for (target, history) in targets::of_topic(TOPIC, args.partitions).iter().zip(&histories) {
        errors.add(&check_records(&history.expected(), &read_back(&client, target, None).await?));
    }
    Ok(FailoverReport {
        how: args.how,
        nodes: NODES,
        partitions: args.partitions,
        rounds: args.rounds,
        gap,
        elected,
        followed,
        others,
        catch_up,
        acknowledged: histories.iter().map(|history| history.acks.len() as u64).sum(),
        unknown: histories.iter().map(|history| history.unknown).sum(),
        refused: histories.iter().map(|history| history.refused.len() as u64).sum(),
        errors,
    })
}

impl Report for FailoverReport {
    fn text(&self) -> String {
        format!(
            "failover: {} nodes, {} partitions with one writer each; the node with the most leaders was {} {} times\n\
             \x20 longest gap without acknowledgements, partitions it led  {}\n\
             \x20 of that, until another node leads                        {}\n\
             \x20 from there until the next acknowledgement                {}\n\
             \x20 longest gap of partitions that other nodes led           {}\n\
             \x20 from its restart until it is ready and has caught up     {}\n\
             \x20 verified: {} records acknowledged, {} of unknown outcome, {} refused: {}",
            self.nodes,
            self.partitions,
            match self.how {
                StopMethod::Killed => "killed",
                StopMethod::Stopped => "shut down",
            },
            self.rounds,
            self.gap.text(),
            self.elected.text(),
            self.followed.text(),
            self.others.text(),
            self.catch_up.text(),
            self.acknowledged,
            self.unknown,
            self.refused,
            self.errors,
        )
    }

    fn check(&self) -> Result<(), Failure> {
        if self.errors.is_clean() { Ok(()) } else { Err(Failure::refused(self.errors.to_string())) }
    }
}
