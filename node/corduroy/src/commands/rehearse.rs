//! `corduroy rehearse`: before a deployment, replays the events in a backup with this build, and checks that it computes the same
//! states as the build that wrote them.
use crate::{
    app::App,
    cli::block_on,
    commands::backup::progress,
    exit::Failure,
    output::{Format, Output, table},
};
use corduroy_log::Halt;
use corduroy_runtime::RehearsalResult;
use std::path::PathBuf;

/// Check that this build can replace the running one, by replaying a backup.
///
/// It applies all events of its services, and compares each state with the hash that the running build has written. After STATE_VERSION was
/// raised there are no hashes to compare, but all events must be readable, and migrations must succeed.
///
/// It needs no cluster, calls no effects, and changes nothing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy rehearse /mnt/backup && ./deploy

Exits with 76 if this build does not fit the backup, and with 1 if the backup cannot be read.

JSON: [{\"service\",\"partition\",\"events\",\"compared\",\"failure\"}]. compared counts entries. failure is null or a text.")]
pub(super) struct Args {
    /// Directory that `corduroy backup` has written.
    backup: PathBuf,
}

pub(super) fn run(args: &Args, app: &App, format: Option<Format>) -> Result<(), Failure> {
    block_on(async {
        let results = app.with_default_settings().services().rehearse(&args.backup, &mut progress("replayed")).await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&results)?,
            Format::Text => {
                out.line(&table(&["partition", "events", "hashes compared", "result"], results.iter().map(row)))?
            }
        }
        out.flush()?;

        match results.into_iter().find_map(|result| result.failure).map(Halt::IncompatibleBuild) {
            Some(halt) => Err(Failure::new(halt.exit_code(), halt.detail())),
            None => Ok(()),
        }
    })
}

fn row(RehearsalResult { service, partition, events, compared, failure, .. }: &RehearsalResult) -> Vec<String> {
    let result = match failure {
        Some(_) => "FAILED",
        None if *compared == 0 && *events > 0 => "readable; no hashes of this state version",
        None => "ok",
    };
    vec![format!("{service}/{partition}"), events.to_string(), compared.to_string(), result.into()]
}
