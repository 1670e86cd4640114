//! `corduroy groups`: lists, describes, resets and deletes consumer groups.
use crate::{
    commands::read::Target,
    exit::Failure,
    output::Format,
    records::rfc3339,
    request::{self, HttpArgs, Request, cell, table},
    time_argument::parse_time,
};
use corduroy_runtime::groups::show_lag;
use serde_json::{Value, json};
use std::time::SystemTime;

const PATH: &str = "/_corduroy/groups";

/// Manage consumer groups, whose members share partitions.
///
/// The first member creates a group: `corduroy read --group`, the Rust client, or a Kafka consumer. Its offsets are the cursors with
/// its name.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy groups list
  corduroy groups describe mailer
  corduroy groups reset mailer --to @-1h --dry-run
  corduroy groups reset mailer --to 1200 --topic orders/3

JSON of `describe`: {\"name\",\"state\",\"protocol\",\"lag\",\"maxLag\",\"members\":[{\"id\",\"client\",\"host\",\"partitions\"}],\
\"partitions\":[{\"topic\",\"partition\",\"member\",\"offset\",\"end\",\"lag\",\"maxLag\",\"missed\"}]}. missed counts the records that were deleted \
before the group read them. end, lag and missed are null if a partition does not answer. Without a committed offset, lag counts the \
records since the group subscribed, and maxLag all records.")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the groups.
    List,
    /// Show the members of a group, and the owner and lag of each partition.
    Describe {
        /// Name of the group.
        name: String,
    },
    /// Set the offsets of a group that has no members, and print the old ones.
    Reset {
        /// Name of the group.
        name: String,
        /// Where it continues: start, end, an offset, or @TIME as for `read --from`. An offset is limited to the records that are kept.
        #[arg(long, value_name = "start|end|N|@TIME", value_parser = position)]
        to: String,
        /// Only this topic or partition. With it, the group need not exist yet.
        #[arg(long, value_name = "TOPIC[/P]")]
        topic: Option<Target>,
        /// Print the offsets, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a group that has no members, and its offsets.
    Delete {
        /// Name of the group.
        name: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

fn position(text: &str) -> Result<String, String> {
    match text.strip_prefix('@') {
        Some(time) => Ok(rfc3339(parse_time(time, SystemTime::now())?.into())),
        None if ["start", "end"].contains(&text) || text.parse::<u64>().is_ok() => Ok(text.into()),
        None => Err("expected start, end, an offset or @TIME".into()),
    }
}

pub(super) fn run(Args { command, http }: Args, format: Option<Format>) -> Result<(), Failure> {
    let request = match command {
        Command::List => Request::get(PATH).columns(&["name", "state", "protocol", "members", "topics"]),
        Command::Describe { name } => return request::run(&http, &Request::get(PATH).at(name), format, describe),
        Command::Reset { name, to, topic, dry_run } => {
            let (topic, partition) = topic.map(|target| (target.topic, target.partition)).unzip();
            let body = json!({ "to": to, "topic": topic, "partition": partition, "dryRun": dry_run });
            if dry_run {
                eprintln!("dry run: nothing is changed");
            }
            Request::post(PATH).at(name).at("reset").body(body).at_most_once().columns(&[
                "topic",
                "partition",
                "before",
                "offset",
            ])
        }
        Command::Delete { name, yes } => Request::delete(PATH).at(name).confirm(delete_consequence, yes).at_most_once(),
    };
    http.send(&request, format)
}

fn delete_consequence(group: &Value) -> String {
    format!("{} loses its offsets, and its next member begins like a new one", cell(&group["name"]))
}

fn describe(group: &Value) -> String {
    let [name, state, protocol] = ["name", "state", "protocol"].map(|field| cell(&group[field]));
    let lag = lag_of(group);
    let mut parts = vec![format!("group {name} ({protocol}) is {state}; lag: {lag}")];
    if state != "empty" {
        parts.push(table(&["id", "client", "host", "partitions"], &group["members"]));
    }

    let mut partitions = group["partitions"].clone();
    for partition in partitions.as_array_mut().into_iter().flatten() {
        partition["lag"] = lag_of(partition).into();
    }
    parts.push(table(&["topic", "partition", "member", "offset", "end", "lag", "missed"], &partitions));
    if !group["maxLag"].is_null() {
        parts.push(
            "without a committed offset, the lag is from the records since the group subscribed to all records".into(),
        );
    }
    parts.join("\n\n")
}

/// The lag of a group or of one of its partitions, as text.
fn lag_of(json: &Value) -> String {
    show_lag(json["lag"].as_u64(), json["maxLag"].as_u64())
}
