//! `corduroy dump`: records from the data directory of a stopped node.
use crate::{
    App,
    commands::read::Target,
    exit::Failure,
    output::{Format, Output},
    records,
};
use corduroy_log::{
    Env,
    offline::{DumpEnd, DumpError, dump},
};
use corduroy_runtime::service::Decoder;
use std::path::PathBuf;

/// Print records from the data directory of a stopped node.
///
/// Verifies every byte and changes nothing. The last entries of a stopped node may not be known to be committed: they are
/// counted on standard error, and printed only with --uncommitted.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy dump --data .corduroy/node-2 clicks/0
  corduroy dump --data .corduroy/node-2 _cluster/0 | wc -l

The output is that of `corduroy read`. The directory of a running node is locked: use `corduroy read --node N --consistency stale` instead.")]
pub(super) struct Args {
    /// Data directory of one node.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Partition, such as clicks/0.
    #[arg(value_name = "TOPIC/P")]
    target: Target,
    /// Print entries that are not known to be committed, too.
    #[arg(long)]
    uncommitted: bool,
    /// Print the events of a service as they are stored, not as JSON.
    #[arg(long)]
    raw: bool,
}

pub(super) fn run(args: &Args, app: &App, format: Option<Format>) -> Result<(), Failure> {
    let topic = &args.target.topic;
    let decoder = if args.raw { Decoder::default() } else { app.decoder(topic) };
    let Some(partition) = args.target.partition else {
        return Err(Failure::usage(format!("name one partition of {topic}, such as {topic}/0")));
    };

    let upto = if args.uncommitted { DumpEnd::Written } else { DumpEnd::Committed };
    let found = dump(&Env::real().disk, &args.data, topic, partition, upto);
    let mut found = found.map_err(|error| match error {
        DumpError::Open(error) => Failure::from(error),
        error => Failure::refused(error),
    })?;
    let left_out = found.uncommitted_entries();

    let mut out = Output::new().exit_when_closed();
    let format = format.unwrap_or(Format::Json);
    for record in &mut found {
        let record = record.map_err(Failure::refused)?;
        records::write(&mut out, format, &decoder, partition, &record)?;
    }
    out.flush()?;

    found.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
    if left_out > 0 {
        eprintln!("{left_out} more entries are not known to be committed; print them with --uncommitted");
    }
    Ok(())
}
