//! `corduroy services`: stops a service whose rules hang, crash or do harm, and lets it go on.
use crate::request::Request;
use serde_json::Value;

/// List, pause and resume services.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  corduroy services list
  corduroy services pause billing
  corduroy services resume billing

JSON: {\"name\",\"state\",\"partitions\"}. state is running, paused, or held after a restore.")]
pub(super) enum Command {
    /// List the services, and whether they are paused.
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
        }
    }
}

fn pause_consequence(service: &Value) -> String {
    format!("service {} will refuse all commands, and its events, timers and effects will wait", service["name"])
}

fn resume_consequence(service: &Value) -> String {
    format!("service {} will execute all events, timers and effects that have waited", service["name"])
}
