//! The loads of `append` and `checkout`, in proportion to the nodes of a cluster.
use super::{
    Args,
    cap::{Cgroup, CpuCap},
    usage::{Usage, UsageMeter, partitions_of},
};
use crate::suite::{
    append::{self, Producers, StoredCheck, TOPIC},
    checkout::{
        MAX_CHECKOUTS_PER_SECOND, SERVICES,
        load::Load,
        shop::{self, Shop},
    },
    cluster::Cluster,
    latencies::Latencies,
};
use corduroy::cli::Failure;
use corduroy_client::PartitionView;
use corduroy_shop::measure::audit::AuditResult;
use serde::Serialize;
use std::{
    fmt, io,
    time::{Duration, Instant},
};
use tokio::time::sleep;

pub(super) const REPLICATION: u32 = 3;
/// Number of users, and of items.
const USERS: u64 = 1000;
/// Checkouts before the measurement.
const WARM_UP: Duration = Duration::from_secs(2);
/// Maximum time until the preferred nodes lead, and the pause between two status requests.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// Batches of records, over gRPC.
    Appends,
    /// Checkouts of the demo shop, over HTTP.
    Checkouts,
}

/// One workload on one cluster. Its unit of work is a record or a checkout.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Measurement {
    pub(super) nodes: u32,
    /// Of the topic, or of each service.
    pub(super) partitions: u32,
    pub(super) per_second: f64,
    /// The units of work that `usage` has paid for.
    pub(super) units: u64,
    /// Of a batch, or of a checkout.
    pub(super) latencies: Latencies,
    #[serde(flatten)]
    pub(super) usage: Usage,
    pub(super) verified: Verification,
}

/// The comparison of stored work with acknowledged work.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Verification {
    Records(StoredCheck),
    Books { audit: AuditResult, refused: u64, failures: Vec<String> },
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Workload::Appends => "appends",
            Workload::Checkouts => "checkouts",
        }
    }

    /// What the throughput counts.
    pub(super) fn unit(self) -> &'static str {
        match self {
            Workload::Appends => "record",
            Workload::Checkouts => "checkout",
        }
    }

    /// What the client sends at once. Latencies and counts are per operation.
    pub(super) fn operation(self) -> &'static str {
        match self {
            Workload::Appends => "batch",
            Workload::Checkouts => "checkout",
        }
    }

    /// The services that the nodes must run.
    pub(super) fn services(self) -> &'static [&'static str] {
        match self {
            Workload::Appends => &["none"],
            Workload::Checkouts => &SERVICES,
        }
    }

    /// Measures a cluster that is not started yet.
    pub(super) async fn run(
        self,
        args: &Args,
        cap: Option<CpuCap>,
        cluster: &mut Cluster,
    ) -> Result<Measurement, Failure> {
        // A saturated node with a part of a core answers late. It must not count as failed, nor its disk as slow.
        cluster.set_env("CORDUROY_TIMING_ELECTION_MIN", "1500ms");
        cluster.set_env("CORDUROY_TIMING_ELECTION_MAX", "2s");
        cluster.set_env("CORDUROY_TIMING_DISK_OVERDUE", "1s");

        match self {
            Workload::Appends => appends(args, cap, cluster).await,
            Workload::Checkouts => checkouts(args, cap, cluster).await,
        }
    }
}

async fn appends(args: &Args, cap: Option<CpuCap>, cluster: &mut Cluster) -> Result<Measurement, Failure> {
    let nodes = cluster.nodes.len() as u32;
    let partitions = nodes * args.partitions;
    let Args { record_bytes, batch, in_flight, seconds, .. } = *args;
    let producers = Producers { partitions, per_partition: 1, record_bytes, batch, in_flight, seconds };

    cluster.start_all().await?;
    cluster.admin()?.create_topic(TOPIC, partitions, Some(REPLICATION)).await?;
    until_balanced(cluster, &[TOPIC]).await?;
    let client = producers.connect(cluster).await?;

    let cgroups = cap_nodes(cap, cluster)?;
    let meter = UsageMeter::start(cluster, &args.count_args).await?;
    let result = cluster.while_healthy(append::produce(&producers, &client, None)).await?;
    let usage = meter.finish(&[TOPIC], result.acknowledged / u64::from(batch)).await?;
    drop(cgroups);

    let stored = StoredCheck::read(&client, partitions, &result).await?;
    Ok(Measurement {
        nodes,
        partitions,
        per_second: (result.measured as f64 / seconds as f64).round(),
        units: result.acknowledged,
        latencies: result.latencies,
        usage,
        verified: Verification::Records(stored),
    })
}

async fn checkouts(args: &Args, cap: Option<CpuCap>, cluster: &mut Cluster) -> Result<Measurement, Failure> {
    let nodes = cluster.nodes.len() as u32;
    let partitions = args.service_partitions;
    let callers = args.callers as usize;
    let duration = Duration::from_secs(args.seconds);
    let orders = (MAX_CHECKOUTS_PER_SECOND * (WARM_UP + duration).as_secs_f64()) as u64;

    for service in SERVICES {
        cluster.set_env(&format!("CORDUROY_{}_PARTITIONS", service.to_uppercase()), &partitions.to_string());
    }
    cluster.start_all().await?;
    let shop = Shop::open(cluster, USERS, orders).await?;
    until_balanced(cluster, &SERVICES).await?;
    let mut load = Load::new(shop.http.clone(), orders);

    // The warm-up is capped, too. Otherwise it would leave more events to process than capped nodes can cause.
    eprintln!("checking out for {WARM_UP:?} of warm-up and {duration:?}, with {callers} callers");
    let cgroups = cap_nodes(cap, cluster)?;
    let mut results = load.closed(callers, WARM_UP).await.results;
    let meter = UsageMeter::start(cluster, &args.count_args).await?;
    let run = cluster.while_healthy(async { Ok(load.closed(callers, duration).await) }).await?;
    let confirmed = run.results.confirmed.len() as u64;
    let usage = meter.finish(&SERVICES, confirmed).await?;
    drop(cgroups);

    results.add(&run.results);
    let audit = shop.audit(cluster, &results).await?;
    Ok(Measurement {
        nodes,
        partitions,
        per_second: (confirmed as f64 / run.took.as_secs_f64()).round(),
        units: confirmed,
        latencies: run.latencies,
        usage,
        verified: Verification::Books { audit, refused: results.refused, failures: results.failures },
    })
}

/// Waits until no replica moves, and each partition of `topics` has its preferred leader. If that takes too long, the report shows it.
async fn until_balanced(cluster: &Cluster, topics: &[&str]) -> Result<(), Failure> {
    let admin = cluster.admin()?;
    let has_preferred_leader = |partition: &PartitionView| partition.leader == partition.replicas.first().copied();

    let began = Instant::now();
    while began.elapsed() < BALANCE_TIMEOUT {
        let status = admin.cluster().await?;
        if status.is_ready() && status.pending_moves == 0 && partitions_of(&status, topics).all(has_preferred_leader) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    eprintln!("the leaders are not spread after {BALANCE_TIMEOUT:?}; measuring anyway");
    Ok(())
}

/// Caps each node until the result is dropped.
fn cap_nodes(cap: Option<CpuCap>, cluster: &Cluster) -> Result<Vec<Cgroup>, Failure> {
    let Some(cap) = cap else { return Ok(Vec::new()) };
    let failed =
        |error: io::Error| Failure::start(format!("cannot cap a node: {error}. Run as root, or with --uncapped"));
    cluster.pids().into_iter().map(|pid| cap.apply(pid).map_err(failed)).collect()
}

impl Verification {
    pub(super) fn check(&self) -> Result<(), Failure> {
        match self {
            Verification::Records(stored) => stored.check(),
            Verification::Books { audit, failures, .. } => shop::check(failures, audit),
        }
    }
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verification::Records(stored) => write!(f, "{stored}"),
            Verification::Books { audit, refused, failures } => {
                write!(f, "{refused} refused, {} failed; {audit}", failures.len())
            }
        }
    }
}
