//! `corduroy backup`: adds a restore point of a running cluster to a directory or a bucket.
use crate::{
    cli::block_on,
    commands::repository::{KeyArgs, progress},
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, count, show_size},
    records::rfc3339,
};
use bytesize::ByteSize;
use corduroy_client::Admin;
use corduroy_log::{
    Env,
    backup::{BackupError, BackupOptions, BackupSource, BackupSummary, back_up},
};
use corduroy_proto::v1::{BackupRun, BackupState, ReadReplicaRequest, ReadReplicaResponse};
use corduroy_runtime::{
    config::{is_bucket, parse_duration},
    program::in_hints,
};
use futures::future::BoxFuture;
use prost::Message as _;
use serde_json::json;
use std::{
    path::{self, Path},
    sync::Mutex,
    time::Duration,
};

/// Add a restore point of a running cluster to a directory or a bucket.
///
/// The cluster continues to work. The point has everything that was acknowledged before the time that is printed. Only what is new since the last
/// run is copied. Earlier points stay until they expire, and an interrupted run leaves them as they are.
///
/// With the settings backup.to and backup.key, the nodes do this by themselves every ten seconds.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy backup-key new backup.key
  corduroy backup /mnt/backup --backup-key backup.key
  corduroy backup s3://bucket/prod --backup-key backup.key --limit 50MB
  corduroy backups /mnt/backup --backup-key backup.key      list its restore points
  corduroy restore --help                                   how to use one

JSON: {\"cluster\",\"asOf\",\"point\",\"topics\",\"partitions\",\"bytes\",\"newBytes\",\"skipped\"}. point is the time for `restore --at`.")]
pub(super) struct Args {
    /// Directory, which is created if needed, or the URL of a bucket: s3://, gs:// or az://.
    url: String,
    #[command(flatten)]
    key: KeyArgs,
    /// How long restore points are kept, such as 30d. Default: as in the last run, at first 14d.
    #[arg(long, value_name = "TIME", value_parser = parse_keep)]
    keep: Option<Duration>,
    /// Copy everything again, so that the new point needs no object of earlier runs.
    #[arg(long, conflicts_with = "without")]
    full: bool,
    /// Maximum bytes per second, such as 50MB. Default: no limit.
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    limit: Option<u64>,
    /// Topics or partitions not to copy, such as logs or orders/2, because they are lost. An earlier copy of them stays in the backup.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    without: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

fn parse_keep(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).ok().filter(|time| *time >= Duration::from_secs(10));
    time.ok_or_else(|| "expected a time of at least 10s, such as 30d".into())
}

fn parse_limit(text: &str) -> Result<u64, String> {
    let size = text.parse::<ByteSize>().ok().filter(|size| size >= &ByteSize::mb(1));
    size.map(|size| size.0).ok_or_else(|| "expected a size of at least 1MB, such as 50MB".into())
}

/// Reads a cluster through its admin ports.
struct AdminSource {
    admin: Admin,
    /// Bytes per second.
    limit: Option<u64>,
    progress: Mutex<Box<dyn FnMut(u64) + Send>>,
}

impl BackupSource for AdminSource {
    fn read(&self, request: ReadReplicaRequest) -> BoxFuture<'_, Result<ReadReplicaResponse, BackupError>> {
        Box::pin(async move {
            let began = tokio::time::Instant::now();
            let response = self.admin.read_replica(request).await.map_err(|error| BackupError::Source(error.into()))?;
            self.progress.lock().expect("no panic while it is locked")(response.encoded_len() as u64);
            if let Some(limit) = self.limit {
                tokio::time::sleep_until(began + Duration::from_secs_f64(response.encoded_len() as f64 / limit as f64))
                    .await;
            }
            Ok(response)
        })
    }
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let repository = args.key.open(&args.url)?;
    if Path::new(&args.url).join("wal").is_dir() {
        return Err(Failure::refused(format!("{} is the data directory of a node: name another directory", args.url)));
    }

    block_on(args.admin.run(async |admin| {
        let source = AdminSource { admin, limit: args.limit, progress: Mutex::new(Box::new(progress("copied", None))) };
        let options = BackupOptions { without: args.without.clone(), keep: args.keep, is_full: args.full };
        let run = BackupRun { id: rand::random(), destination: destination(&args.url), ..BackupRun::default() };

        // If this report fails, the backup fails too, with a better error.
        source.admin.report_backup(&run).await.ok();
        let result = back_up(&source, &Env::real(), &repository, &options).await;
        if let (Err(error), Ok(_)) = (source.admin.report_backup(&ended(run, &result)).await, &result) {
            eprintln!("warning: the backup is done, but no node has recorded it: {error}");
        }
        drop(source);

        let summary = result?;
        print_warnings(args, &summary);
        print_summary(&args.url, summary, format)
    }))
}

fn print_warnings(args: &Args, summary: &BackupSummary) {
    if args.key.backup_key.is_none() {
        let advice = in_hints("Make a key with `corduroy backup-key new`, and use it with another directory");
        eprintln!("warning: the backup has no key, so each person with access to it can read and change it. {advice}");
    }
    for warning in &summary.warnings {
        eprintln!("warning: {warning}");
    }
    for name in &summary.skipped {
        eprintln!("warning: {name} was not copied: the backup has only what earlier runs have copied of it");
    }
}

fn print_summary(url: &str, summary: BackupSummary, format: Option<Format>) -> Result<(), Failure> {
    let BackupSummary { cluster, as_of, point, topics, partitions, bytes, new_bytes, skipped, .. } = summary;
    let as_of = rfc3339(as_of);
    let point = rfc3339(point);

    let mut out = Output::new();
    match format.unwrap_or(Format::Text) {
        Format::Json => out.json(&json!({
            "cluster": cluster.to_string(), "asOf": as_of, "point": point, "topics": topics, "partitions": partitions,
            "bytes": bytes, "newBytes": new_bytes, "skipped": skipped,
        }))?,
        Format::Text => out.line(&format!(
            "{url} has {}, {}, {} ({} new), as of {as_of}. Every log hash is verified\nrestore point: {point}",
            count(topics, "topic"),
            count(partitions, "partition"),
            show_size(bytes),
            show_size(new_bytes),
        ))?,
    }
    out.flush()
}

/// The URL of a bucket, or this machine and the directory, as in `scp`.
fn destination(url: &str) -> String {
    if is_bucket(url) {
        return shortened(url.into());
    }
    let dir = path::absolute(url).unwrap_or_else(|_| url.into());
    shortened(format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), dir.display()))
}

/// The report of a run that has ended.
fn ended(run: BackupRun, result: &Result<BackupSummary, BackupError>) -> BackupRun {
    let (state, detail) = match result {
        Ok(summary) if summary.skipped.is_empty() => (BackupState::Complete, String::new()),
        Ok(summary) => (BackupState::Partial, format!("without {}", summary.skipped.join(", "))),
        Err(error) => (BackupState::Failed, error.to_string()),
    };
    let (bytes, new_bytes) = result.as_ref().map_or((0, 0), |summary| (summary.bytes, summary.new_bytes));
    let key_starts = result.as_ref().map(|summary| summary.key_starts.clone()).unwrap_or_default();
    BackupRun { state: state.into(), detail: shortened(detail), bytes, new_bytes, key_starts, ..run }
}

/// Cuts a text to the length that a report accepts.
fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(1000));
    text
}
