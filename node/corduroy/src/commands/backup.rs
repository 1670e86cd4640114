//! `corduroy backup`: copies a running cluster into a directory.
use crate::{
    cli::block_on,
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
use futures::future::BoxFuture;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use prost::Message as _;
use serde_json::json;
use std::{
    io::{self, IsTerminal as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Time between two lines of progress if standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Copy all topics of a running cluster into a directory.
///
/// The cluster continues to work. The backup has everything that was acknowledged before the time that is printed. If the directory has a backup
/// already, it is verified, and only what is new is copied. An interrupted run leaves the earlier backup complete.
///
/// A backup follows its cluster: deleted topics and records leave it, too. Use several directories to keep older states. The files are not
/// encrypted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy backup /mnt/backup
  corduroy backup /mnt/backup --limit 50MB       at most 50 MB per second
  corduroy backups                               list the last runs
  corduroy restore --help                        how to use it

JSON: {\"cluster\",\"asOf\",\"digest\",\"topics\",\"partitions\",\"bytes\",\"newBytes\",\"skipped\"}.")]
pub(super) struct Args {
    /// Directory of the backup. Created if needed.
    dir: PathBuf,
    /// Maximum bytes per second, such as 50MB. Default: no limit.
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    limit: Option<u64>,
    /// Topics or partitions not to copy, such as logs or orders/2, because they are lost. An earlier copy of them stays in the backup.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    without: Vec<String>,
    /// Digest that the last run has printed. Refuses to build on a backup that was changed since then.
    #[arg(long, value_name = "DIGEST", value_parser = parse_digest)]
    digest: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn parse_digest(text: &str) -> Result<String, String> {
    let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected the 64 hexadecimal digits that `backup` has printed".into())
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
}

impl BackupSource for AdminSource {
    fn read(&self, request: ReadReplicaRequest) -> BoxFuture<'_, Result<ReadReplicaResponse, BackupError>> {
        Box::pin(async move {
            let began = tokio::time::Instant::now();
            let response = self.admin.read_replica(request).await.map_err(|error| BackupError::Source(error.into()))?;
            if let Some(limit) = self.limit {
                tokio::time::sleep_until(began + Duration::from_secs_f64(response.encoded_len() as f64 / limit as f64))
                    .await;
            }
            Ok(response)
        })
    }
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    block_on(args.admin.run(async |admin| {
        let source = AdminSource { admin, limit: args.limit };
        let env = Env::real();
        let options = BackupOptions { without: args.without.clone(), last_digest: args.digest.clone() };
        let run = BackupRun { id: rand::random(), destination: destination(&args.dir), ..BackupRun::default() };

        // If this report fails, the backup fails too, with a better error.
        source.admin.report_backup(&run).await.ok();
        let result = back_up(&source, &env, &args.dir, &options, &mut progress("copied")).await;
        if let (Err(error), Ok(_)) = (source.admin.report_backup(&ended(run, &result)).await, &result) {
            eprintln!("warning: the backup is done, but no node has recorded it: {error}");
        }

        let summary = result?;
        print_warnings(&args.dir, &summary);
        print_summary(&args.dir, summary, format)
    }))
}

fn print_warnings(dir: &Path, summary: &BackupSummary) {
    if dir.metadata().is_ok_and(|found| found.mode() & 0o002 != 0) {
        eprintln!(
            "warning: every user can change {}: type `chmod o-w`, or restore it only with --digest",
            dir.display()
        );
    }
    for damage in &summary.damaged {
        eprintln!("warning: {damage}. It was copied again; check the disk of the backup");
    }
    for name in &summary.skipped {
        eprintln!("warning: {name} was not copied: the backup has only what earlier runs have copied of it");
    }
}

fn print_summary(dir: &Path, summary: BackupSummary, format: Option<Format>) -> Result<(), Failure> {
    let BackupSummary { cluster, as_of, digest, topics, partitions, bytes, new_bytes, skipped, .. } = summary;
    let as_of = rfc3339(as_of);

    let mut out = Output::new();
    match format.unwrap_or(Format::Text) {
        Format::Json => out.json(&json!({
            "cluster": cluster.to_string(), "asOf": as_of, "topics": topics, "partitions": partitions,
            "bytes": bytes, "newBytes": new_bytes, "skipped": skipped, "digest": digest,
        }))?,
        Format::Text => out.line(&format!(
            "{} has {}, {}, {} ({} new), as of {as_of}. Every log hash is verified\ndigest: {digest}",
            dir.display(),
            count(topics, "topic"),
            count(partitions, "partition"),
            show_size(bytes),
            show_size(new_bytes),
        ))?,
    }
    out.flush()
}

/// This machine and the directory, as in `scp`.
fn destination(dir: &Path) -> String {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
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
    BackupRun { state: state.into(), detail: shortened(detail), bytes, new_bytes, ..run }
}

/// Cuts a text to the length that a report accepts.
fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(1000));
    text
}

/// Counts bytes, and shows them on standard error: on a terminal in a line that changes, elsewhere now and then.
pub(super) fn progress(verb: &'static str) -> impl FnMut(u64) + Send {
    let style = ProgressStyle::with_template("{spinner} {decimal_bytes} {msg}, {decimal_bytes_per_sec}");
    let bar = ProgressBar::new_spinner().with_style(style.expect("the template is well-formed"));
    let bar = bar.with_message(verb).with_finish(ProgressFinish::AndClear);

    let mut printed = Instant::now();
    move |bytes| {
        bar.inc(bytes);
        if printed.elapsed() >= LINE_INTERVAL && !io::stderr().is_terminal() {
            printed = Instant::now();
            eprintln!("{} {verb}", show_size(bar.position()));
        }
    }
}
