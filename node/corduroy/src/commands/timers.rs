//! `corduroy timers`: lists and cancels the timers of services. A timer is a command that a service sends to itself at a later time.
use crate::{
    exit::Failure,
    output::Format,
    request::{HttpArgs, Request},
};
use serde_json::{Value, json};

/// List the timers and effects of the services, the earliest first, or cancel one.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "JSON: [{\"id\",\"kind\",\"service\",\"key\",\"name\",\"due\",\"command\",\"data\",\"error\"}]. For a timer, `command` is the name of the command that it sends, and `data` has its fields. For an effect without a result, they describe the effect, and `error` says why its last attempt has failed."
)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Only timers of this service.
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Only timers of the aggregate with this key.
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Maximum number of timers, up to 10000.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: u32,
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Cancel a timer or an effect.
    ///
    /// A timer is deleted. An effect becomes a dead letter, which can be redriven or discarded. A schedule that the program declares cannot
    /// be cancelled. This works while the service is paused.
    Cancel {
        /// Id of the timer or effect, as printed by `corduroy timers`.
        id: String,
        /// Reason, for the record.
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

pub(super) fn run(args: Args, format: Option<Format>) -> Result<(), Failure> {
    let request = match args.command {
        None => Request::get("/_corduroy/timers")
            .query("service", args.service)
            .query("key", args.key)
            .query("limit", Some(args.limit.to_string()))
            .columns(&["id", "due", "key", "name", "command", "data", "error"]),
        Some(Command::Cancel { id, reason, yes }) => Request::post("/_corduroy/timers")
            .at(id)
            .confirm(cancel_consequence, yes)
            .at("cancel")
            .body(json!({ "reason": reason })),
    };
    args.http.send(&request, format)
}

fn cancel_consequence(timer: &Value) -> String {
    let [service, key, name, command] = ["service", "key", "name", "command"].map(|field| &timer[field]);
    if timer["kind"] == "effect" {
        format!(
            "service {service} will stop the effect {command} for key {key}, and keep it as a dead letter. \
             An attempt may have reached the outside already"
        )
    } else {
        format!("service {service} will never execute the command {command} of the timer {name} for key {key}")
    }
}
