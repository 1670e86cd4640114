//! `corduroy why`: the outcome of a request, and its steps in all services as a tree.
//!
//! A *step* is one input that a service has processed, with its events and other results. Its children are the steps that it has
//! caused. A node searches the logs for the steps; this file only asks and prints.
use crate::{
    commands::{
        diagnostics::parse_since,
        requests::{Summary, since_text},
    },
    exit::Failure,
    output::{Format, field},
    request::{self, HttpArgs, Request},
};
use corduroy_runtime::status::show_seconds;
use serde::Deserialize;
use serde_json::Value;
use std::{collections::BTreeSet, time::SystemTime};

/// Deeper steps are not indented any further.
const MAX_INDENT: usize = 24;
/// Characters of an input or a result that the text shows.
const MAX_PAYLOAD: usize = 400;

/// Show the outcome of a request, and its steps in all services.
///
/// It begins with the latest request that has the key: succeeded, refused, failed, waiting or unknown, with its duration, input and result.
/// Then it says what it could not see, and lists the steps of all requests with the key. A step marked with ! has refused, failed or retried.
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

JSON: {\"request\",\"gaps\",\"steps\":[{\"request\",\"depth\",\"at\",\"afterSeconds\",\"service\",\"partition\",\"term\",\"key\",\"cause\",\
\"fromSource\",\"unseenCause\",\"input\",\"events\":[{\"offset\",\"event\",\"data\"}],\"results\",\"trouble\",\"routine\",\"traceId\"}]}. \
request is as in `corduroy requests`; the first step of each request has one, too. The cause of a step is the last one before it with a \
lower depth, unless it has unseenCause. gaps says why steps may be missing.")]
pub(super) struct Args {
    /// The key of an aggregate, SERVICE/KEY, an idempotency key, an id from `corduroy requests`, or a trace id.
    key: String,
    /// Search only from this time on: RFC 3339, the start of a day in UTC, or an age such as -1h. Default: all that is kept.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_since)]
    since: Option<SystemTime>,
    /// Also list routine steps: those of services that only follow the request.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Default, Deserialize)]
struct Story {
    request: Option<Summary>,
    gaps: Vec<String>,
    steps: Vec<Step>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Step {
    request: Option<Summary>,
    depth: usize,
    after_seconds: f64,
    service: String,
    key: Option<String>,
    cause: String,
    from_source: bool,
    unseen_cause: Option<String>,
    events: Vec<Event>,
    results: Vec<String>,
    trouble: Option<String>,
    routine: bool,
    trace_id: Option<String>,
}

#[derive(Deserialize)]
struct Event {
    offset: u64,
    event: String,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let request = Request::get("/_corduroy/why").at(&args.key).query("since", since_text(args.since));
    let show: fn(&Value) -> String = if args.all { |story| text(story, true) } else { |story| text(story, false) };
    request::run(&args.http, &request.check(check_found), format, show)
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

fn text(story: &Value, shows_routine: bool) -> String {
    let Story { request, gaps, steps } = Story::deserialize(story).unwrap_or_default();
    let mut lines = request.as_ref().map(summary).unwrap_or_default();
    lines.extend(gaps.iter().map(|gap| format!("incomplete: {gap}")));

    for steps in steps.chunk_by(|_, next| next.request.is_none()) {
        lines.push(String::new());
        if let Some(request) = &steps[0].request {
            let trace = steps[0].trace_id.as_ref().map(|id| format!(", trace {id}")).unwrap_or_default();
            lines.push(format!("{}  {}{trace}", request.at, headline(request)));
        }

        let (folded, shown): (Vec<&Step>, Vec<&Step>) = steps.iter().partition(|step| step.routine && !shows_routine);
        lines.extend(tree(&shown));
        if !folded.is_empty() {
            let services = BTreeSet::from_iter(folded.iter().map(|step| step.service.as_str()));
            let services = Vec::from_iter(services).join(", ");
            lines.push(format!("{:11}and {} routine steps in {services}; --all lists them", "", folded.len()));
        }
    }
    Vec::from_iter(lines.iter().map(|line| field(line))).join("\n")
}

/// The request and its outcome, as a sentence.
fn headline(request: &Summary) -> String {
    match request.outcome.as_str() {
        "unknown" => format!("{} has an unknown outcome", request.name),
        _ => format!("{} {}", request.name, request.verdict()),
    }
}

/// The lines that answer the question.
fn summary(request: &Summary) -> Vec<String> {
    let reason = request.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let sender = request.principal.as_ref().map(|name| format!(", sent by {name}")).unwrap_or_default();
    let mut lines =
        vec![format!("{}{reason}", headline(request)), format!("  key        {}{sender}", request.aggregate())];

    for (label, payload) in [("input", &request.input), ("result", &request.result)] {
        lines.extend((!payload.is_null()).then(|| format!("  {label:11}{}", shortened(payload))));
    }
    lines.extend(request.omitted.iter().map(|why| format!("  not shown  {why}")));
    lines.extend(request.waits_for.iter().map(|what| format!("  waits for  {what}")));
    lines
}

fn shortened(payload: &Value) -> String {
    let json = payload.to_string();
    match json.char_indices().nth(MAX_PAYLOAD) {
        Some((end, _)) => format!("{}… (--format json has all)", &json[..end]),
        None => json,
    }
}

fn tree(steps: &[&Step]) -> Vec<String> {
    let mut lines = Vec::new();
    // For each ancestor, whether a sibling follows it.
    let mut branches: Vec<bool> = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        let next = steps[at + 1..].iter().find(|later| later.depth <= step.depth);
        branches.truncate(step.depth.saturating_sub(1));
        let mut tree: String =
            branches.iter().take(MAX_INDENT).map(|goes_on| if *goes_on { "│ " } else { "  " }).collect();
        if step.depth > 0 {
            let has_sibling = next.is_some_and(|next| next.depth == step.depth);
            tree += if has_sibling { "├ " } else { "└ " };
            branches.push(has_sibling);
        }

        let mark = if step.trouble.is_some() { '!' } else { ' ' };
        let after = format!("+{}", show_seconds(step.after_seconds));
        lines.push(format!("{mark}{after:>8}  {tree}{}", describe(step)));
    }
    lines
}

fn describe(Step { service, key, cause, from_source, unseen_cause, events, results, depth, .. }: &Step) -> String {
    let name =
        |Event { offset, event }: &Event| if event.is_empty() { format!("event {offset}") } else { event.clone() };
    let events = Some(events.iter().map(name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty());
    let all: Vec<String> = events.into_iter().chain(results.iter().cloned()).collect();

    let key = key.as_ref().map(|key| format!("/{key}")).unwrap_or_default();
    let cause = match unseen_cause {
        Some(why) => format!(" (after {cause}; {why})"),
        // The tree shows that event already.
        None if *from_source && *depth > 0 => String::new(),
        None => format!(" ({cause})"),
    };
    format!("{service}{key}{cause}: {}", all.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn story() -> Value {
        let step = |depth, service, cause, event| {
            json!({ "depth": depth, "afterSeconds": 0.002 * f64::from(depth), "service": service, "key": "17", "cause": cause,
                    "fromSource": service != "seats", "routine": service == "totals", "events": [{ "offset": 3, "event": event }] })
        };
        let mut steps = [
            step(0, "seats", "Hold", "Held"),
            step(1, "billing", "seats/0 at 3", "Started"),
            step(2, "billing", "bank/0 at 9", ""),
            step(1, "seats", "timer seats-0-t1", "Expired"),
            step(2, "totals", "seats/0 at 4", "Counted"),
            step(1, "totals", "seats/0 at 3", "Counted"),
        ];
        let request = json!({ "outcome": "refused", "reason": "late: pay sooner", "seconds": 0.002, "name": "Hold", "service": "seats",
                              "key": "17", "at": "2026-01-02T03:04:05Z", "input": { "row": 4 }, "waitsFor": ["a retry"] });
        steps[0]["request"] = request.clone();
        steps[2]["unseenCause"] = "it is gone".into();
        steps[3]["trouble"] = "refused".into();
        json!({ "request": request, "gaps": ["why"], "steps": steps })
    }

    #[test]
    fn outcome_and_gaps_come_before_the_tree_of_steps() {
        let lines = [
            "Hold refused after 2.0 ms: late: pay sooner",
            "  key        seats/17",
            r#"  input      {"row":4}"#,
            "  waits for  a retry",
            "incomplete: why",
            "",
            "2026-01-02T03:04:05Z  Hold refused after 2.0 ms",
            "     +0 s  seats/17 (Hold): Held",
            "  +2.0 ms  ├ billing/17: Started",
            "  +4.0 ms  │ └ billing/17 (after bank/0 at 9; it is gone): event 3",
            "! +2.0 ms  └ seats/17 (timer seats-0-t1): Expired",
            "           and 2 routine steps in totals; --all lists them",
        ];
        assert_eq!(text(&story(), false), lines.join("\n"));
    }

    #[test]
    fn unknown_outcome_is_a_sentence() {
        let story =
            json!({ "request": { "outcome": "unknown", "name": "Hold", "reason": "why" }, "gaps": [], "steps": [] });
        assert_eq!(text(&story, false).lines().next(), Some("Hold has an unknown outcome: why"));
    }

    #[test]
    fn routine_steps_are_listed_on_request() {
        let text = text(&story(), true);
        assert!(text.ends_with("  +2.0 ms  └ totals/17: Counted"), "{text}");
    }
}
