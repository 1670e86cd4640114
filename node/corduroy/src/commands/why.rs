//! `corduroy why`: the steps of a request in all services, as a tree.
//!
//! A *step* is one input that a service has processed, with its events and other results. Its children are the steps that it has
//! caused. A node searches the logs for the steps; this file only asks and prints.
use crate::{
    commands::diagnostics::parse_since,
    exit::Failure,
    output::{Format, field},
    request::{self, HttpArgs, Request},
};
use corduroy_runtime::status::show_seconds;
use serde::Deserialize;
use serde_json::Value;
use std::time::{SystemTime, UNIX_EPOCH};

/// Deeper steps are not indented any further.
const MAX_INDENT: usize = 24;

/// Show every step of a request in all services, with its cause and its time.
///
/// A node searches the logs of the services for the key, and follows causes backward and forward: through events, timers, effects and
/// dead letters. That works for every request whose records are kept. It reads the logs from --since on; raise --timeout for long ones.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy why 17                                    the key of an aggregate, in any service
  corduroy why seats/17 --since -1h                  in one service
  corduroy why key-4711                              an idempotency key
  corduroy why 0af7651916cd43dd8448eb211c80319c      a trace id

Exit code 1 if no step has the key.

JSON: {\"steps\":[{\"depth\",\"at\",\"afterSeconds\",\"service\",\"partition\",\"term\",\"key\",\"cause\",\"fromSource\",\"events\":[{\"offset\",\"event\"}],\
\"results\",\"failed\",\"traceId\"}],\"gaps\"}. The cause of a step is the last one before it with a lower depth. gaps says why steps may \
be missing.")]
pub(super) struct Args {
    /// The key of an aggregate, SERVICE/KEY, an idempotency key, or a trace id.
    key: String,
    /// Search only from this time on: RFC 3339, the start of a day in UTC, or an age such as -1h. Default: all that is kept.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_since)]
    since: Option<SystemTime>,
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Default, Deserialize)]
struct Story {
    steps: Vec<Step>,
    gaps: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Step {
    depth: usize,
    at: String,
    after_seconds: f64,
    service: String,
    key: Option<String>,
    cause: String,
    from_source: bool,
    events: Vec<Event>,
    results: Vec<String>,
    trace_id: Option<String>,
}

#[derive(Deserialize)]
struct Event {
    offset: u64,
    event: String,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let since = args.since.map(|time| humantime::format_rfc3339(time.max(UNIX_EPOCH)).to_string());
    let request = Request::get("/_corduroy/why").at(&args.key).query("since", since).check(check_found);
    request::run(&args.http, &request, format, text)
}

/// Fails if the search has found no step.
fn check_found(story: &Value) -> Result<(), Failure> {
    match story["steps"].get(0) {
        Some(_) => Ok(()),
        None if story["gaps"].get(0).is_some() => {
            Err(Failure::refused("no step with this key was found, but the search is incomplete"))
        }
        None => Err(Failure::refused(
            "no step has this key, idempotency key or trace id, in the records that are kept and not before --since",
        )),
    }
}

fn text(story: &Value) -> String {
    let Story { steps, gaps } = Story::deserialize(story).unwrap_or_default();
    let mut lines = Vec::new();
    // For each ancestor, whether a sibling follows it.
    let mut branches: Vec<bool> = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        if step.depth == 0 {
            let trace = step.trace_id.as_ref().map(|id| format!(", trace {id}")).unwrap_or_default();
            lines.push(format!("{}{}  {}{trace}", if at == 0 { "" } else { "\n" }, step.at, field(&step.cause)));
        }

        let next = steps[at + 1..].iter().find(|later| later.depth <= step.depth);
        branches.truncate(step.depth.saturating_sub(1));
        let mut tree: String =
            branches.iter().take(MAX_INDENT).map(|goes_on| if *goes_on { "│ " } else { "  " }).collect();
        if step.depth > 0 {
            let has_sibling = next.is_some_and(|next| next.depth == step.depth);
            tree += if has_sibling { "├ " } else { "└ " };
            branches.push(has_sibling);
        }

        let after = format!("+{}", show_seconds(step.after_seconds.max(0.0)));
        lines.push(format!("{after:>9}  {tree}{}", field(&describe(step))));
    }

    lines.extend(gaps.iter().map(|gap| format!("incomplete: {gap}")));
    lines.join("\n")
}

fn describe(Step { service, key, cause, from_source, events, results, depth, .. }: &Step) -> String {
    let name =
        |Event { offset, event }: &Event| if event.is_empty() { format!("event {offset}") } else { event.clone() };
    let events = Some(events.iter().map(name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty());
    let all: Vec<String> = events.into_iter().chain(results.iter().cloned()).collect();

    let key = key.as_ref().map(|key| format!("/{key}")).unwrap_or_default();
    // For a step that an event has caused, the tree shows that event already.
    let cause = if *depth == 0 || *from_source { String::new() } else { format!(" ({cause})") };
    format!("{service}{key}{cause}: {}", if all.is_empty() { "no change".to_owned() } else { all.join("; ") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn steps_are_shown_as_a_tree() {
        let step = |depth, service, cause, event| {
            json!({ "depth": depth, "at": "2026-01-02T03:04:05Z", "afterSeconds": 0.002 * f64::from(depth), "service": service, "key": "17",
                    "cause": cause, "fromSource": event == "Started",
                    "events": [{ "offset": 3, "event": event }], "results": [], "traceId": null })
        };
        let steps = [
            step(0, "seats", "command 1", "Held"),
            step(1, "billing", "seats/0 at 3", "Started"),
            step(2, "billing", "effect billing-0-1", ""),
            step(1, "seats", "timer seats-0-1", "Expired"),
        ];
        let lines = [
            "2026-01-02T03:04:05Z  command 1",
            "     +0 s  seats/17: Held",
            "  +2.0 ms  ├ billing/17: Started",
            "  +4.0 ms  │ └ billing/17 (effect billing-0-1): event 3",
            "  +2.0 ms  └ seats/17 (timer seats-0-1): Expired",
            "incomplete: why",
        ];
        assert_eq!(text(&json!({ "steps": steps, "gaps": ["why"] })), lines.join("\n"));
    }
}
