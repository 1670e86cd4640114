//! `corduroy requests`: the latest commands that clients have sent to services, with their outcomes.
use crate::{
    commands::diagnostics::parse_since,
    exit::Failure,
    output::{self, Format, field},
    request::{self, HttpArgs, Request},
    time_argument::to_timestamp,
};
use corduroy_runtime::status::show_seconds;
use serde::Deserialize;
use serde_json::Value;
use std::time::SystemTime;

/// List the latest requests to services, with their outcomes.
///
/// A node reads the logs of the services backward, at most 32 MiB, and says how far it has come. With --service it comes further.
/// `corduroy why ID` shows the steps of a request. A request that no service has executed, such as one without permission, is not listed.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy requests
  corduroy requests --outcome refused,failed --since 1h
  corduroy requests --service seats --outcome waiting

JSON: {\"requests\":[{\"outcome\",\"reason\",\"seconds\",\"name\",\"id\",\"at\",\"service\",\"key\",\"principal\",\"input\",\"result\",\
\"omitted\",\"waitsFor\",\"deadLetters\"}],\"searchedSince\",\"searchedPartitions\",\"unreadablePartitions\",\"gaps\"}. searchedSince is null if the \
partitions that can be read were searched to their beginning. gaps says why requests may be missing.")]
pub(super) struct Args {
    /// Only requests to this service.
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Only requests with one of these outcomes.
    #[arg(long, value_name = "OUTCOME,...", value_delimiter = ',', value_parser = ["succeeded", "refused", "failed", "waiting"])]
    outcome: Vec<String>,
    /// Only requests from this time on: RFC 3339, the start of a day in UTC, or an age such as 1h.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_since)]
    since: Option<SystemTime>,
    /// Maximum number of requests, up to 1000.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct List {
    requests: Vec<Summary>,
    searched_since: Option<String>,
    searched_partitions: usize,
    unreadable_partitions: usize,
    gaps: Vec<String>,
}

/// A request with its outcome.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Summary {
    pub outcome: String,
    pub reason: Option<String>,
    pub seconds: Option<f64>,
    pub name: String,
    pub id: Option<String>,
    pub at: String,
    pub service: String,
    pub key: Option<String>,
    pub principal: Option<String>,
    pub input: Value,
    pub result: Value,
    pub omitted: Vec<String>,
    pub waits_for: Vec<String>,
}

impl Summary {
    /// `SERVICE/KEY`.
    pub(super) fn aggregate(&self) -> String {
        self.key.as_ref().map_or_else(|| self.service.clone(), |key| format!("{}/{key}", self.service))
    }

    /// The outcome with its duration: `refused after 21 ms`.
    pub(super) fn verdict(&self) -> String {
        match self.seconds {
            None => self.outcome.clone(),
            Some(seconds) if self.outcome == "waiting" => format!("waiting for {}", show_seconds(seconds)),
            Some(0.0) => format!("{} in one step", self.outcome),
            Some(seconds) => format!("{} after {}", self.outcome, show_seconds(seconds)),
        }
    }
}

/// The value of the parameter `since`.
pub(super) fn since_text(since: Option<SystemTime>) -> Option<String> {
    since.map(|time| to_timestamp(time).to_string())
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let request = Request::get("/_corduroy/requests")
        .query("service", args.service.clone())
        .query("outcome", (!args.outcome.is_empty()).then(|| args.outcome.join(",")))
        .query("since", since_text(args.since))
        .query("limit", Some(args.limit.to_string()));
    request::run(&args.http, &request, format, text)
}

fn text(list: &Value) -> String {
    let List { requests, searched_since, searched_partitions, unreadable_partitions, gaps } =
        List::deserialize(list).unwrap_or_default();
    let row = |request: &Summary| {
        let id = request.id.clone().unwrap_or_default();
        let reason = request.reason.as_deref().and_then(|reason| reason.split(':').next()).unwrap_or("-");
        vec![request.at.clone(), request.verdict(), reason.to_owned(), request.name.clone(), request.aggregate(), id]
    };

    let is_unreadable = searched_partitions == 0 && unreadable_partitions > 0;
    let mut lines = vec![match requests.is_empty() {
        true if is_unreadable => "nothing was searched, because no partition can be read".to_owned(),
        true => "no such request was found".to_owned(),
        false => output::table(&["time", "outcome", "reason", "command", "key", "id"], requests.iter().map(row)),
    }];
    if !is_unreadable {
        let since = searched_since.as_deref().unwrap_or("the beginning of the logs");
        let limit = if unreadable_partitions > 0 { ", but only in the partitions that can be read" } else { "" };
        lines.push(format!("searched back to {since}{limit}"));
    }
    lines.extend(gaps.iter().map(|gap| format!("incomplete: {}", field(gap))));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn empty_list_shows_its_range_and_its_gaps() {
        let list = json!({ "requests": [], "searchedSince": "2026-01-02T03:04:05Z", "gaps": ["why"] });
        assert_eq!(text(&list), "no such request was found\nsearched back to 2026-01-02T03:04:05Z\nincomplete: why");
    }

    #[test]
    fn list_claims_no_search_of_partitions_that_cannot_be_read() {
        let list = |searched: usize| text(&json!({ "searchedPartitions": searched, "unreadablePartitions": 2 }));
        assert_eq!(list(0), "nothing was searched, because no partition can be read");
        assert!(list(1).ends_with("the beginning of the logs, but only in the partitions that can be read"));
    }
}
