//! `corduroy rehearse`: before a deployment, replays the events in a backup with this build, and checks that it computes the same
//! states as the build that wrote them.
use crate::{
    app::App,
    cli::block_on,
    commands::repository::{PointArgs, progress},
    exit::Failure,
    output::{Format, Output, table},
};
use corduroy_log::Halt;
use corduroy_runtime::RehearsalResult;
use std::collections::BTreeSet;

/// What no backup can show.
const NOT_CHECKED: &str = "
Not checked: whether the running build can read the events, timers and effects that this one will write; what `decide`, sources and
effects will do; and all that has happened since the backup. A simulation with `updated_from` checks the first two.";

/// Check that this build can replace the running one, by replaying a backup.
///
/// It applies all events of its services, and compares each state with the hash that the running build has written. After STATE_VERSION was
/// raised there are no hashes to compare, but all events must be readable, and migrations must succeed. Then it reads all timers, pending effects,
/// dead letters and positions in sources. It fails if a service is missing, and warns of new sources and of another number of partitions.
///
/// It cannot know whether the running build can read what this one will write, or what your rules and effects will do.
///
/// It needs no cluster, calls no effects, and changes nothing. It downloads the whole restore point into the directory for temporary files
/// (TMPDIR), and so verifies all of its objects.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy rehearse s3://bucket/prod --backup-key backup.key && ./deploy

Exits with 76 if this build does not fit the backup, and with 1 if the backup cannot be read.

JSON: [{\"service\",\"partition\",\"events\",\"compared\",\"failure\",\"warnings\"}]. compared counts entries. failure is null or a text. \
partition is null for a new service.")]
pub(super) struct Args {
    /// Directory or bucket of the backup.
    url: String,
    #[command(flatten)]
    point: PointArgs,
    /// A service that this build lacks on purpose. Repeat it for each one.
    #[arg(long, value_name = "SERVICE")]
    removed: Vec<String>,
}

pub(super) fn run(args: &Args, app: &App, format: Option<Format>) -> Result<(), Failure> {
    block_on(async {
        let results = app
            .with_default_settings()
            .services()
            .rehearse(&args.point.query(&args.url)?, &args.removed, &mut progress("read", None))
            .await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&results)?,
            Format::Text => {
                out.line(&table(&["partition", "events", "hashes compared", "result"], results.iter().map(row)))?;
                let warnings: BTreeSet<&String> = results.iter().flat_map(|result| &result.warnings).collect();
                warnings.into_iter().try_for_each(|warning| out.line(&format!("warning: {warning}")))?;
                out.line(NOT_CHECKED)?;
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
        None if partition.is_none() => "new",
        None if *compared == 0 && *events > 0 => "readable; no hashes of this state version",
        None => "ok",
    };
    let name = partition.map_or(service.clone(), |partition| format!("{service}/{partition}"));
    vec![name, events.to_string(), compared.to_string(), result.into()]
}
