//! `corduroy inspect`: the state of an aggregate at a point in time, and the events behind it.
//!
//! An *aggregate* is the state that a service keeps for one key. A node computes it from the log; this file only asks and prints.
use crate::{
    exit::Failure,
    output::{self, Format},
    request::{self, HttpArgs, Request},
    time_argument::parse_time,
};
use serde_json::Value;
use std::{str::FromStr, time::SystemTime};

/// Show the state of an aggregate at a point in time, and the events behind it.
///
/// A node computes the state from the log. That takes as long as reading the whole partition; raise --timeout for a long one.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy inspect seats/17                        current state
  corduroy inspect seats/17           --events     with each event and its cause
  corduroy inspect billing/ada --at 93             state after the event at offset 93
  corduroy inspect seats/7 --at -5m                state five minutes ago
  corduroy inspect seats/7 --at 2026-11-27T10:00:00Z

JSON: {\"service\",\"partition\",\"key\",\"offset\",\"at\",\"state\"}, and with --events also \"earlier\" and \"events\": \
[{\"offset\",\"at\",\"term\",\"event\",\"cause\",\"data\"}]. \"offset\" and \"at\" belong to the last event included. \"state\" is \
null if the aggregate did not exist. At most the latest 1000 events are printed; \"earlier\" counts the others. \
A cause is a command id (the idempotency key, if that is a UUID), an event of another service, a timer or a dead letter.")]
pub(super) struct Args {
    /// Service and key, such as seats/17.
    #[arg(value_name = "SERVICE/KEY")]
    target: Target,
    /// Point in time: the offset of the last event to include, a time (RFC 3339), the start of a day in UTC, or an age such
    /// as -5m. Default: now.
    #[arg(long, value_name = "OFFSET|TIME", allow_hyphen_values = true, value_parser = parse_point)]
    at: Option<String>,
    /// Print the events, too.
    #[arg(long)]
    events: bool,
    #[command(flatten)]
    http: HttpArgs,
}

/// Service and key of an aggregate.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    service: String,
    key: String,
}

impl FromStr for Target {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let named = text.split_once('/').filter(|(service, key)| !service.is_empty() && !key.is_empty());
        let (service, key) = named
            .ok_or_else(|| format!("{text:?} is not a service and a key: expected SERVICE/KEY, such as seats/17"))?;
        Ok(Target { service: service.to_owned(), key: key.to_owned() })
    }
}

/// Parses `--at`. An offset stays as it is; a time or an age becomes RFC 3339.
fn parse_point(text: &str) -> Result<String, String> {
    if text.parse::<u64>().is_ok() {
        return Ok(text.to_owned());
    }
    let time = parse_time(text.strip_prefix('@').unwrap_or(text), SystemTime::now())?;
    Ok(jiff::Timestamp::try_from(time).map_err(|error| error.to_string())?.to_string())
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let request = Request::get("/_corduroy/inspect").at(&args.target.service).at(&args.target.key);
    let request = request.query("at", args.at.clone()).query("events", Some(args.events.to_string()));
    request::run(&args.http, &request, format, text)
}

/// Formats the answer as text: partition and offset, the state, and the events.
fn text(found: &Value) -> String {
    let [service, partition, key, offset, at] =
        ["service", "partition", "key", "offset", "at"].map(|name| request::cell(&found[name]));
    let head = format!("{key} in {service}/{partition}, after offset {offset} at {at}");
    let state = match &found["state"] {
        Value::Null => "did not exist".to_owned(),
        state => format!("{state:#}").lines().map(with_time).collect::<Vec<_>>().join("\n"),
    };
    if let Some(start) = found["deletedBefore"].as_u64() {
        return format!("{head}\n{state}\n\nthe history is gone: the events before offset {start} are deleted");
    }
    let Some(events) = found["events"].as_array() else { return format!("{head}\n{state}") };

    // Without the data of the events, which is long. The JSON output has it.
    const COLUMNS: [&str; 5] = ["offset", "at", "term", "event", "cause"];
    let rows = events.iter().map(|event| COLUMNS.iter().map(|name| request::cell(&event[*name])).collect());
    let earlier = match found["earlier"].as_u64() {
        None | Some(0) => String::new(),
        Some(earlier) => format!("{earlier} earlier events\n"),
    };
    format!("{head}\n{state}\n\n{earlier}{}", output::table(&COLUMNS, rows))
}

/// Adds the date to a line whose value looks like a log time: microseconds between 2020 and 2100.
fn with_time(line: &str) -> String {
    let number = line.rsplit_once(": ").and_then(|(_, value)| value.trim_matches(['"', ',']).parse().ok());
    match number.filter(|micros| (1_577_836_800_000_000..4_102_444_800_000_000).contains(micros)) {
        Some(micros) => format!("{line}  // {}", crate::records::rfc3339(corduroy_log::Timestamp(micros))),
        None => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_a_service_and_a_key_that_may_have_slashes() {
        let target = |service: &str, key: &str| Ok(Target { service: service.into(), key: key.into() });
        assert_eq!("seats/17".parse(), target("seats", "17"));
        assert_eq!("billing/17/Large".parse(), target("billing", "17/Large"));
        for wrong in ["seats", "seats/", "/17", ""] {
            assert!(wrong.parse::<Target>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn log_time_in_a_state_is_shown_as_a_date() {
        assert!(with_time(r#""at": "1767323045000006","#).ends_with(",  // 2026-01-02T03:04:05.000006Z"));
        assert_eq!(with_time(r#""count": 7"#), r#""count": 7"#);
    }

    #[test]
    fn point_in_time_is_an_offset_or_a_time() {
        assert_eq!(parse_point("93"), Ok("93".into()));
        assert_eq!(parse_point("2026-11-27T11:00:00+01:00"), Ok("2026-11-27T10:00:00Z".into()));
        assert!(parse_point("-5m").is_ok_and(|time| time.ends_with('Z')));
        assert!(parse_point("soon").is_err());
    }
}
