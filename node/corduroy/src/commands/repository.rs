//! What the commands for backups share: the arguments that name a repository and a restore point, and the display of progress.
use crate::{app::open_bucket, commands::diagnostics::parse_since, exit::Failure, output::show_size};
use corduroy_log::{
    ClusterId, Timestamp,
    backup::{BackupKey, Location, PointQuery, Repository, RestorePoint},
};
use corduroy_runtime::config::is_bucket;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
    time::{Duration, Instant, SystemTime},
};

/// Time between two lines of progress if standard error is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

// No doc comment, which would replace that of the command.
#[derive(Debug, clap::Args)]
pub(super) struct KeyArgs {
    /// Key file of the backup, which `corduroy backup-key new` creates.
    #[arg(long, value_name = "FILE", env = "CORDUROY_BACKUP_KEY")]
    pub backup_key: Option<PathBuf>,
}

impl KeyArgs {
    /// The repository at a URL or a path.
    pub(super) fn open(&self, url: &str) -> Result<Repository, Failure> {
        let key = self.backup_key.as_deref().map(BackupKey::load).transpose().map_err(Failure::usage)?;
        let location = match is_bucket(url) {
            true => {
                Location::Store(open_bucket(url).map_err(|why| Failure::usage(format!("cannot use {url}: {why}")))?)
            }
            false if url.is_empty() => return Err(Failure::usage("the URL of the backup is empty")),
            false => Location::Directory(url.into()),
        };

        if key.is_none() && is_bucket(url) {
            return Err(Failure::usage(
                "a backup in a bucket is always encrypted: give its key file with --backup-key",
            ));
        }
        Ok(Repository { location, key: key.unwrap_or_else(BackupKey::none) })
    }
}

// No doc comment, as above.
#[derive(Debug, clap::Args)]
pub(super) struct PointArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// Use the last restore point at or before this time, such as 2027-01-05T09:41:00Z, or 15m for so long ago. Default: the newest.
    #[arg(long, value_name = "TIME", value_parser = parse_since, allow_hyphen_values = true)]
    at: Option<SystemTime>,
    /// Id of the cluster whose backup is used, if several have written to the URL at the same time.
    #[arg(long, value_name = "ID")]
    cluster: Option<ClusterId>,
}

impl PointArgs {
    pub(super) fn query(&self, url: &str) -> Result<PointQuery, Failure> {
        Ok(PointQuery { repository: self.key.open(url)?, at: self.at.map(Timestamp::from), cluster: self.cluster })
    }
}

/// A query that finds this point again, even if newer ones are stored meanwhile.
pub(super) fn pinned(query: PointQuery, point: &RestorePoint) -> PointQuery {
    PointQuery { at: Some(point.time), cluster: Some(point.cluster), ..query }
}

/// Counts bytes, and shows them on standard error: on a terminal in a line that changes, elsewhere now and then. `total`: an estimate.
pub(super) fn progress(verb: &'static str, total: Option<u64>) -> impl FnMut(u64) + Send {
    let template = match total {
        Some(_) => "{spinner} {percent} % {msg}, {eta} left",
        None => "{spinner} {decimal_bytes} {msg}, {decimal_bytes_per_sec}",
    };
    let style = ProgressStyle::with_template(template).expect("the template is well-formed");
    let bar = ProgressBar::new(total.unwrap_or(u64::MAX)).with_style(style);
    let bar = bar.with_message(verb).with_finish(ProgressFinish::AndClear);

    let mut printed = Instant::now();
    move |bytes| {
        bar.inc(bytes);
        if printed.elapsed() >= LINE_INTERVAL && !io::stderr().is_terminal() {
            printed = Instant::now();
            match total {
                Some(total) => eprintln!("{} % {verb}", (bar.position().saturating_mul(100) / total.max(1)).min(99)),
                None => eprintln!("{} {verb}", show_size(bar.position())),
            }
        }
    }
}
