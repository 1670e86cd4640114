//! `corduroy-bench backup`: the checkouts and the memory that a continuous backup costs.
//!
//! ```text
//! each run:  new cluster ─▶ first restore point ─▶ closed loop of checkouts ─▶ audit ─▶ last restore point ─▶ restore
//! ```
//!
//! A round has one run with a backup and one without, which leaves out the steps with restore points.
use super::{
    DataArgs, Report,
    checkout::{
        MAX_CHECKOUTS_PER_SECOND, NODES, SERVICES,
        load::Load,
        shop::{self, Shop},
    },
    cluster::{Cluster, isolated_command},
    cluster_runner::ClusterRunner,
    latencies::{Latencies, rounded},
    memory,
};
use corduroy::cli::Failure;
use corduroy_client::Admin;
use corduroy_proto::v1::GetDiagnosticsRequest;
use corduroy_shop::measure::audit::AuditResult;
use corduroy_tls::BackupKey;
use jiff::Timestamp;
use serde::Serialize;
use std::{
    collections::BTreeSet,
    convert::Infallible,
    env,
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::{process::Command, time::sleep};

/// Number of users, and of items.
const USERS: u64 = 1000;
const WARM_UP: Duration = Duration::from_secs(1);
const MEMORY_INTERVAL: Duration = Duration::from_millis(20);
/// How often a node is asked for the last restore point.
const POINT_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a restore point, beyond the interval of the backup.
const POINT_TIMEOUT: Duration = Duration::from_secs(120);
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);
/// A load that lasts this many intervals must see a new restore point.
const MIN_INTERVALS: u64 = 3;
const MIB: f64 = 1024.0 * 1024.0;

/// Measure what a continuous backup costs: checkouts per second, and memory.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy-bench backup                          to a directory on the disk of the nodes; about six minutes
  corduroy-bench backup --to s3://bucket/bench   needs a build with --features corduroy-shop/object-store

Each round runs the closed loop of `checkout` on two new clusters: one with a backup, and one without. The run fails if \
the backup stores nothing during the load, or if its last point cannot be restored.")]
pub(super) struct Args {
    /// Bucket or directory, in which each cluster gets a folder that is not deleted. Default: a temporary directory.
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Seconds between two restore points.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=300))]
    every: u64,
    /// Duration of each run in seconds.
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of rounds.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of callers.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=10_000))]
    callers: usize,
    #[command(flatten)]
    pub(super) data_args: DataArgs,
}

/// The result of `backup`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BackupReport {
    /// `None`: a temporary directory.
    to: Option<String>,
    every_seconds: u64,
    seconds: u64,
    callers: usize,
    /// Checkouts per second with a backup, divided by those without one.
    ratio: f64,
    /// The most that a backup adds to the peak of one node, in the mean of all rounds. `None` if the system does not report memory.
    added_mib: Option<f64>,
    without: Vec<Run>,
    with: Vec<Run>,
}

/// The measurement of one cluster.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    per_second: f64,
    latencies: Latencies,
    /// The highest anonymous memory of each node during the load.
    peak_bytes: Vec<Option<u64>>,
    /// Number of restore points that were stored during the load.
    points: usize,
    /// Time to restore the last point. `None` without a backup.
    restore_seconds: Option<f64>,
    audit: AuditResult,
    failures: Vec<String>,
}

pub(super) async fn measure(args: &Args, runner: &mut ClusterRunner) -> Result<BackupReport, Failure> {
    let mut without = Vec::new();
    let mut with = Vec::new();
    for round in 1..=args.rounds {
        // The order alternates, so that a machine that slows down affects both kinds of runs.
        let begins_with_backup = round.is_multiple_of(2);
        for has_backup in [begins_with_backup, !begins_with_backup] {
            eprintln!("round {round} of {}, {} a backup", args.rounds, if has_backup { "with" } else { "without" });
            let run =
                runner.with_services(NODES, &SERVICES, async |cluster| run(args, cluster, has_backup).await).await?;
            if has_backup { with.push(run) } else { without.push(run) }
        }
    }

    let total = |runs: &[Run]| runs.iter().map(|run| run.per_second).sum::<f64>();
    Ok(BackupReport {
        to: args.to.clone(),
        every_seconds: args.every,
        seconds: args.seconds,
        callers: args.callers,
        ratio: rounded(total(&with) / total(&without)),
        added_mib: added_bytes(&without, &with).map(|bytes| (bytes / MIB).round()),
        without,
        with,
    })
}

async fn run(args: &Args, cluster: &mut Cluster, has_backup: bool) -> Result<Run, Failure> {
    let backup = if has_backup { Some(Backup::configure(args, cluster)?) } else { None };
    cluster.start_all().await?;
    let observer = PointObserver { admin: cluster.admin()?, node: cluster.node(1).admin(), every: args.every };

    let duration = Duration::from_secs(args.seconds);
    let orders = (MAX_CHECKOUTS_PER_SECOND * (WARM_UP + duration).as_secs_f64()) as u64;
    let shop = Shop::open(cluster, USERS, orders).await?;
    if has_backup {
        observer.until_stored(Timestamp::UNIX_EPOCH).await?;
    }
    let mut load = Load::new(shop.http.clone(), orders);
    let mut results = load.open(200.0, WARM_UP).await.results;

    // Runs without a backup are observed, too, so that the questions cost both kinds the same.
    let pids = cluster.pids();
    let mut peak_bytes = vec![None; pids.len()];
    let mut points = BTreeSet::new();
    let began = Timestamp::now();
    let measured = tokio::select! {
        measured = load.closed(args.callers, duration) => measured,
        never = watch_memory(&pids, &mut peak_bytes) => match never {},
        never = observer.watch(&mut points) => match never {},
    };

    results.add(&measured.results);
    let audit = shop.audit(cluster, &results).await?;
    let restore_seconds = match &backup {
        Some(backup) => Some(rounded(backup.verify(cluster, &observer).await?.as_secs_f64())),
        None => None,
    };

    Ok(Run {
        per_second: (measured.results.confirmed.len() as f64 / measured.took.as_secs_f64()).round(),
        latencies: measured.latencies,
        peak_bytes,
        points: points.range(began..).count(),
        restore_seconds,
        audit,
        failures: results.failures,
    })
}

async fn watch_memory(pids: &[u32], peaks: &mut [Option<u64>]) -> Infallible {
    loop {
        for (pid, peak) in pids.iter().zip(peaks.iter_mut()) {
            *peak = memory::anonymous(*pid).max(*peak);
        }
        sleep(MEMORY_INTERVAL).await;
    }
}

/// Compares each node with the one that has the same id, because nodes that lead other partitions need other amounts.
fn added_bytes(without: &[Run], with: &[Run]) -> Option<f64> {
    let mean_peak = |runs: &[Run], node: usize| {
        let total: Option<u64> = runs.iter().map(|run| run.peak_bytes.get(node).copied().flatten()).sum();
        total.map(|total| total as f64 / runs.len() as f64)
    };
    let added = (0..NODES as usize).filter_map(|node| Some(mean_peak(with, node)? - mean_peak(without, node)?));
    added.reduce(f64::max)
}

/// Asks a node how far the backup has come.
struct PointObserver {
    admin: Admin,
    /// The admin address of the node.
    node: String,
    /// Seconds between two restore points.
    every: u64,
}

impl PointObserver {
    /// The backup has everything that was acknowledged before this time. `None`: the node knows no point, or does not answer.
    async fn as_of(&self) -> Option<Timestamp> {
        let diagnostics = self.admin.diagnostics(&self.node, GetDiagnosticsRequest::default()).await.ok()?;
        Timestamp::from_microsecond(diagnostics.continuous_backup?.as_of?.cast_signed()).ok()
    }

    /// Collects the times of all restore points.
    async fn watch(&self, points: &mut BTreeSet<Timestamp>) -> Infallible {
        loop {
            points.extend(self.as_of().await);
            sleep(POINT_INTERVAL).await;
        }
    }

    /// Waits until the backup has everything that was acknowledged before a time.
    async fn until_stored(&self, time: Timestamp) -> Result<(), Failure> {
        let timeout = Duration::from_secs(self.every) + POINT_TIMEOUT;
        let began = Instant::now();
        while self.as_of().await < Some(time) {
            if began.elapsed() > timeout {
                return Err(Failure::refused(format!(
                    "no restore point was stored within {timeout:?}: run with --keep, and read the logs of the nodes"
                )));
            }
            sleep(POINT_INTERVAL).await;
        }
        Ok(())
    }
}

/// The continuous backup of one cluster.
struct Backup {
    url: String,
    key_file: PathBuf,
}

impl Backup {
    /// Gives the nodes the settings of a backup with a new key.
    fn configure(args: &Args, cluster: &mut Cluster) -> Result<Self, Failure> {
        let key_file = cluster.dir().join("backup.key");
        let saved = BackupKey::generate().save(&key_file, false);
        saved.map_err(|error| Failure::start(format!("cannot create {}: {error}", key_file.display())))?;
        let url = match &args.to {
            Some(to) => format!("{}/{}", to.trim_end_matches('/'), cluster.id),
            None => cluster.dir().join("backup").display().to_string(),
        };

        cluster.set_env("CORDUROY_BACKUP_TO", &url);
        cluster.set_env("CORDUROY_BACKUP_KEY", &key_file.display().to_string());
        cluster.set_env("CORDUROY_BACKUP_EVERY", &format!("{}s", args.every));
        Ok(Backup { url, key_file })
    }

    /// Waits for a point that has all checkouts, kills the nodes, and restores it. Returns how long the restore took.
    async fn verify(&self, cluster: &mut Cluster, observer: &PointObserver) -> Result<Duration, Failure> {
        eprintln!("restoring the last point");
        // An idle cluster stores no new point, so this changes it once more.
        let load_ended = Timestamp::now();
        observer.admin.create_topic("end-of-load", 1, None).await?;
        observer.until_stored(Timestamp::now()).await?;
        for id in cluster.ids() {
            cluster.kill(id).await?;
        }

        let began = Instant::now();
        let point = self.restore(cluster.dir().join("restored")).await;
        match point.map_err(|why| Failure::refused(format!("cannot restore {}: {why}", self.url)))? {
            point if point >= load_ended => Ok(began.elapsed()),
            point => Err(Failure::refused(format!("the last point is {point}, but the load ended at {load_ended}"))),
        }
    }

    /// Runs the command `restore`, which verifies the hash of each log. Returns the time of the point.
    async fn restore(&self, data: PathBuf) -> Result<Timestamp, String> {
        let mut command = Command::from(isolated_command(env::current_exe().map_err(|error| error.to_string())?));
        command.arg("restore").arg(&self.url).args(["--insecure-dev", "--format=json"]);
        command.arg("--backup-key").arg(&self.key_file).arg("--data").arg(data).kill_on_drop(true);

        let output = tokio::time::timeout(RESTORE_TIMEOUT, command.output()).await;
        let output = output.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }

        let summary: serde_json::Value = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
        let point = summary["point"].as_str().and_then(|point| point.parse::<Timestamp>().ok());
        point.ok_or_else(|| format!("the output names no point: {summary}"))
    }
}

impl Run {
    fn text(&self) -> String {
        let show_peak =
            |bytes: &Option<u64>| bytes.map_or("-".to_owned(), |bytes| format!("{:.0}", bytes as f64 / MIB));
        let peaks = Vec::from_iter(self.peak_bytes.iter().map(show_peak)).join(", ");
        let backup = self.restore_seconds.map_or_else(String::new, |seconds| {
            format!("; {} restore points, the last one restored in {seconds:.1} s", self.points)
        });
        format!("{} checkouts/s, {}; anonymous memory {peaks} MiB{backup}", self.per_second, self.latencies.text())
    }
}

impl Report for BackupReport {
    fn text(&self) -> String {
        let to = self.to.as_deref().unwrap_or("a directory");
        let mut lines = vec![format!(
            "backup: {NODES} nodes, {} callers for {} s, a restore point every {} s in {to}",
            self.callers, self.seconds, self.every_seconds
        )];
        for (without, with) in self.without.iter().zip(&self.with) {
            lines.push(format!("without: {}", without.text()));
            lines.push(format!("with:    {}", with.text()));
        }

        let added = self.added_mib.map_or("an unknown amount of".to_owned(), |added| format!("{added} MiB of"));
        lines.push(format!(
            "with a backup there are {:.1} % of the checkouts, and a node has up to {added} additional memory",
            100.0 * self.ratio
        ));
        lines.join("\n")
    }

    fn check(&self) -> Result<(), Failure> {
        self.without.iter().chain(&self.with).try_for_each(|run| shop::check(&run.failures, &run.audit))?;

        let needs_points = self.seconds >= MIN_INTERVALS * self.every_seconds;
        if needs_points && self.with.iter().any(|run| run.points == 0) {
            return Err(Failure::refused("the backup has stored no point during the load, so its cost is unknown"));
        }
        Ok(())
    }
}
