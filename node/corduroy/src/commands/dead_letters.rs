//! `corduroy dead-letters`: inputs that a service could not process.
use crate::{exit::Failure, request::Request};
use serde_json::{Value, json};

/// Show, retry and discard events that a service could not process.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  corduroy dead-letters list --service billing
  corduroy dead-letters show billing-2-17
  corduroy dead-letters redrive billing-2-17         retry one, after its cause is fixed
  corduroy dead-letters redrive --service billing    retry all of a service
  corduroy dead-letters discard billing-2-17 --reason 'a duplicate'

A dead letter blocks later events with the same key until it is retried successfully or discarded.")]
pub(super) enum Command {
    /// List dead letters.
    List {
        #[command(flatten)]
        filter: Filter,
    },
    /// Show a dead letter and its input.
    Show {
        /// Dead letter id, as printed by `list`.
        id: String,
    },
    /// Retry one dead letter, or all that match a filter.
    ///
    /// A cancelled effect is retried only by its id, or with `--reason cancelled`.
    Redrive {
        /// Dead letter id, as printed by `list`. Default: all that match the filter.
        #[arg(required_unless_present_any = ["service", "reason", "key"])]
        id: Option<String>,
        #[command(flatten)]
        filter: Filter,
    },
    /// Discard a dead letter and continue with the events behind it.
    Discard {
        /// Dead letter id, as printed by `list`.
        id: String,
        /// Reason, for the record.
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Filter {
    /// Only dead letters of this service.
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Only dead letters with this reason: refused, invalid, fault, exhausted, expired, undeliverable, cancelled, skipped or stuck.
    #[arg(long, value_name = "REASON")]
    reason: Option<String>,
    /// Only dead letters with this event key.
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        match command {
            Command::List { filter: Filter { service, reason, key } } => Request::get("/_corduroy/dead-letters")
                .query("service", service)
                .query("reason", reason)
                .query("key", key)
                .columns(&["id", "key", "reason", "blocked", "lastAt", "error"]),
            Command::Show { id } => Request::get("/_corduroy/dead-letters").at_beside(&id, &["redrive"]),
            Command::Redrive { id: Some(id), .. } => {
                Request::post("/_corduroy/dead-letters").at(id).at("redrive").check(check_redrive)
            }
            Command::Redrive { id: None, filter: Filter { service, reason, key } } => {
                let body = json!({ "service": service, "reason": reason, "key": key });
                Request::post("/_corduroy/dead-letters/redrive").body(body).check(check_redrive)
            }
            Command::Discard { id, reason, yes } => Request::post("/_corduroy/dead-letters")
                .at_beside(&id, &["redrive"])
                .confirm(discard_consequence, yes)
                .at("discard")
                .body(json!({ "reason": reason })),
        }
    }
}

fn check_redrive(counts: &Value) -> Result<(), Failure> {
    if let Some(queued @ 1..) = counts["queued"].as_u64() {
        eprintln!("{queued} queued again: a call that fails becomes a new dead letter");
    }
    match counts["failed"].as_u64() {
        Some(failed @ 1..) => Err(Failure::refused(format!("{failed} failed again: `dead-letters list` shows why"))),
        _ => Ok(()),
    }
}

fn discard_consequence(letter: &Value) -> String {
    let [service, key, error, blocked] = ["service", "key", "error", "blocked"].map(|name| &letter[name]);
    format!(
        "service {service} will never process the input for key {key} that failed with {error}. \
         Inputs that wait behind it: {blocked}"
    )
}
