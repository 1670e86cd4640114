//! `corduroy debug bundle`: one file with what a maintainer needs.
use crate::{
    App,
    cli::block_on,
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, show_size},
    time_argument::to_timestamp,
};
use corduroy_runtime::status::ClusterReport;
use serde_json::{Value, json};
use std::{
    fs::File,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    time::{SystemTime, UNIX_EPOCH},
};

/// Collect information for a report of a defect.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy debug bundle
  corduroy debug bundle --output incident.json")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Write the status, diagnostics, metrics and limits of all nodes into one JSON file.
    ///
    /// It has the names of topics, services, cursors, machines and backups. It has no records, keys, states, tokens or secrets. So it has neither log
    /// lines nor the texts of errors, which can quote them.
    Bundle {
        /// The file, which must not exist. Default: debug-TIME.json.
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
}

pub(super) fn run(
    Args { command: Command::Bundle { output }, admin }: &Args,
    app: &App,
    format: Option<Format>,
) -> Result<(), Failure> {
    block_on(admin.run(async |admin| {
        let now = format!("{:.0}", to_timestamp(SystemTime::now()));
        let path = output.clone().unwrap_or_else(|| format!("debug-{}.json", now.replace([':', '-'], "")).into());

        let mut report = ClusterReport::collect_since(&admin, UNIX_EPOCH, true).await?;
        report.diagnostics.backups.iter_mut().for_each(|run| run.detail.clear());
        report
            .diagnostics
            .continuous_backup
            .iter_mut()
            .for_each(|backup| backup.failure.iter_mut().for_each(String::clear));
        // The conditions stay, but their texts may quote errors.
        report.diagnostics.health.conditions.iter_mut().for_each(|finding| finding.text.clear());
        let bundle = json!({
            "program": app.name,
            "version": app.version,
            "collectedAt": now,
            "status": report.status(),
            "diagnostics": report.diagnostics,
            "topics": Value::from_iter(report.cluster.topics.iter().map(|topic| format!("{topic:?}"))),
            "nodes": nodes(&report),
        });

        let text = format!("{bundle:#}\n");
        let created = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let written = created.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| Failure::refused(format!("cannot write {}: {error}", path.display())))?;

        let silent = &report.diagnostics.silent_nodes;
        silent.iter().for_each(|node| eprintln!("warning: node {node} does not answer, so the file lacks its metrics"));

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => {
                out.json(&json!({ "file": path.display().to_string(), "bytes": text.len(), "silentNodes": silent }))?
            }
            Format::Text => out.line(&format!("wrote {} ({})", path.display(), show_size(text.len() as u64)))?,
        }
        out.flush()
    }))
}

fn nodes(report: &ClusterReport) -> Value {
    Value::from_iter(report.cluster.nodes.iter().map(|node| {
        let (metrics, settings) = report.diagnostics.details.get(&node.id).cloned().unwrap_or_default();
        // Only the names of the checks: their details may contain the text of a panic.
        let checks = node.waiting_for.iter().map(|check| check.split(": ").next());
        json!({
            "id": node.id,
            "version": node.version,
            "protocol": node.protocol,
            "zone": node.zone,
            "votes": node.is_voter,
            "builds": Value::from_iter(node.builds.iter().map(|build| format!("{build:?}"))),
            "failedChecks": Value::from_iter(checks),
            "settings": Value::from_iter(settings.lines()),
            "metrics": Value::from_iter(metrics.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))),
        })
    }))
}
