//! `corduroy services`: stops a service whose rules hang, crash or do harm, and lets it go on.
use crate::{exit::Failure, request::Request};
use serde_json::{Value, json};
use std::str::FromStr;

/// List, pause and resume services, or skip an event.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  corduroy services list
  corduroy services pause billing
  corduroy services skip billing --event seats/0/17 --reason 'it overflows the stack'
  corduroy services resume billing

JSON: {\"name\",\"state\",\"partitions\"}. state is running, paused, held after a restore, stopped, or partly-stopped: see `corduroy status`. \
JSON of `skip`: {\"service\",\"event\",\"partitions\"}, with the partitions of the service that skip the event.")]
pub(super) enum Command {
    /// List the services, and whether they run.
    List,
    /// Stop all rules of a service, until it is resumed.
    ///
    /// Its commands are refused, and its events, timers and effects wait. Reads work. The pause survives restarts. It does not interrupt
    /// a rule that is running: restart the node in which one hangs.
    Pause {
        /// Name of the service.
        name: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Let a paused service work again.
    Resume {
        /// Name of the service.
        name: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Skip an event that a service has not read yet, and keep it as a dead letter.
    ///
    /// No rule is called for the event, until its dead letter is redriven. This works while the service is paused.
    Skip {
        /// Name of the service.
        name: String,
        /// The event, in a topic that the service reads. `corduroy consumers` shows the next offset of each.
        #[arg(long, value_name = "TOPIC/PARTITION/OFFSET")]
        event: Event,
        /// Reason, for the record.
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

/// The position of an event.
#[derive(Clone, Debug)]
pub(super) struct Event {
    topic: String,
    partition: u32,
    offset: u64,
}

impl FromStr for Event {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let invalid = || Failure::usage("expected a topic, a partition and an offset, such as seats/0/17");
        let parts: Vec<&str> = text.split('/').collect();
        let [topic, partition, offset] = parts[..] else { return Err(invalid()) };
        let partition = partition.parse().map_err(|_| invalid())?;
        let offset = offset.parse().map_err(|_| invalid())?;
        Ok(Event { topic: topic.to_owned(), partition, offset })
    }
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        const SERVICES: &str = "/_corduroy/services";
        match command {
            Command::List => Request::get(SERVICES).columns(&["name", "state", "partitions"]),
            Command::Pause { name, yes } => {
                Request::post(SERVICES).at(name).confirm(pause_consequence, yes).at("pause")
            }
            Command::Resume { name, yes } => {
                Request::post(SERVICES).at(name).confirm(resume_consequence, yes).at("resume")
            }
            Command::Skip { name, event, reason, yes } => Request::post(SERVICES)
                .at(name)
                .at("events")
                .at(event.topic)
                .at(event.partition)
                .at(event.offset)
                .confirm(skip_consequence, yes)
                .at("skip")
                .body(json!({ "reason": reason })),
        }
    }
}

fn pause_consequence(service: &Value) -> String {
    format!("service {} will refuse all commands, and its events, timers and effects will wait", service["name"])
}

fn resume_consequence(service: &Value) -> String {
    format!("service {} will execute all events, timers and effects that have waited", service["name"])
}

fn skip_consequence(unread: &Value) -> String {
    let [service, event, partitions] = ["service", "event", "partitions"].map(|name| &unread[name]);
    format!(
        "the partitions {partitions} of service {service} will not process the event {event}, and keep it as a dead letter. \
         Later inputs with its key may wait behind that"
    )
}
