//! `corduroy status --wait`: waits until the cluster is *settled*, so that it is safe to stop a node.
use crate::{
    commands::up::wait::ProgressLine,
    exit::{FAILED, Failure, UNREACHABLE},
};
use corduroy_client::Admin;
use corduroy_runtime::{config::show_duration, status::ClusterReport};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How often the status is read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the cluster must be settled. A change that was made just now is not known to all nodes yet.
const SETTLED_FOR: Duration = Duration::from_millis(500);

/// Waits until there is no problem, nothing moves, no replica is stalled, and no link is broken. Returns the report that shows this.
///
/// # Errors
/// The cluster has not settled within `limit`, or it refuses the request.
pub(super) async fn until_settled(admin: &Admin, limit: Option<Duration>) -> Result<ClusterReport, Failure> {
    let start = Instant::now();
    let mut settled = None;
    let mut progress = ProgressLine::new();
    loop {
        let (code, reasons) = match ClusterReport::collect(admin).await {
            Ok(report) => {
                let reasons = report.health().unsettled();
                if reasons.is_empty() && settled.get_or_insert_with(Instant::now).elapsed() >= SETTLED_FOR {
                    progress.finish();
                    return Ok(report);
                }
                (FAILED, reasons)
            }
            Err(error) if error.is_retryable() => (UNREACHABLE, vec![error.to_string()]),
            Err(error) => return Err(error.into()),
        };

        match reasons.split_first() {
            None => progress.show("the cluster is ready; checking that it stays ready"),
            Some((first, others)) => {
                settled = None;
                let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
                progress.show(&format!("waiting: {first}{more}"));
            }
        }

        if let Some(limit) = limit.filter(|limit| start.elapsed() >= *limit) {
            let why = if reasons.is_empty() { "it has just settled".to_owned() } else { reasons.join("\n  ") };
            let text = format!("the cluster has not settled within {}:\n  {why}", show_duration(limit));
            return Err(Failure::new(code, text));
        }
        sleep(POLL_INTERVAL).await;
    }
}
