//! `corduroy backups URL`: lists the times that can be restored from a repository.
use crate::{
    cli::block_on,
    exit::Failure,
    output::{Format, Output, show_size, table},
    records::rfc3339,
};
use corduroy_log::{
    Env, Timestamp,
    backup::{ClusterBackup, Repository, list_points},
};
use corduroy_runtime::{config::show_duration, status::show_seconds};
use serde_json::{Value, json};

pub(super) fn run(repository: &Repository, format: Option<Format>) -> Result<(), Failure> {
    block_on(async {
        let clusters = list_points(repository, &Env::real()).await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&json!({ "clusters": Vec::from_iter(clusters.iter().map(to_json)) }))?,
            Format::Text => out.line(&Vec::from_iter(clusters.iter().map(describe)).join("\n\n"))?,
        }
        out.flush()?;

        let has_point = clusters.iter().any(|backup| !backup.ranges.is_empty());
        let has_problem = clusters.iter().any(|backup| !backup.problems.is_empty());
        // The output has the reasons, so the failure needs no message.
        if has_point && !has_problem { Ok(()) } else { Err(Failure::refused("")) }
    })
}

fn to_json(backup: &ClusterBackup) -> Value {
    let ranges =
        backup.ranges.iter().map(|range| json!({ "from": rfc3339(*range.start()), "to": rfc3339(*range.end()) }));
    json!({
        "cluster": backup.cluster.to_string(), "restoredAt": backup.restored_at.map(rfc3339), "ranges": Vec::from_iter(ranges),
        "keepSeconds": backup.keep.as_secs(), "bytes": backup.bytes, "problems": backup.problems, "warnings": backup.warnings,
    })
}

fn describe(backup: &ClusterBackup) -> String {
    let restored = backup.restored_at.map_or(String::new(), |time| format!(", restored at {}", rfc3339(time)));
    let mut lines = vec![format!("cluster {}{restored}", backup.cluster)];

    match backup.ranges.last() {
        Some(last) => {
            lines.push(table(&["", "from", "to", "length"], rows(backup)));
            lines.push(format!(
                "The last restore point is {} old, and has {}. Points are kept for {}.",
                between(*last.end(), Env::real().clock.now()),
                show_size(backup.bytes),
                show_duration(backup.keep)
            ));
        }
        None if backup.problems.is_empty() && backup.warnings.is_empty() => {
            lines.push("There is no restore point: its first backup is not complete.".into())
        }
        None => {}
    }

    lines.extend(backup.problems.iter().map(|problem| format!("problem: {problem}")));
    lines.extend(backup.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

/// The ranges, and the gaps between them.
fn rows(backup: &ClusterBackup) -> Vec<Vec<String>> {
    let row = |kind: &str, from, to| vec![kind.into(), rfc3339(from), rfc3339(to), between(from, to)];

    let mut rows = Vec::new();
    let mut before = None;
    for (from, to) in backup.ranges.iter().map(|range| range.clone().into_inner()) {
        rows.extend(before.replace(to).filter(|before| *before < from).map(|before| row("gap", before, from)));
        rows.push(if from == to {
            vec!["point".into(), rfc3339(from), "-".into(), "-".into()]
        } else {
            row("range", from, to)
        });
    }
    rows
}

fn between(from: Timestamp, to: Timestamp) -> String {
    show_seconds(to.0.saturating_sub(from.0) as f64 / 1e6)
}
