//! `corduroy timers`: lists the timers of services. A timer is a command that a service sends to itself at a later time.
use crate::{
    exit::Failure,
    output::Format,
    request::{HttpArgs, Request},
};

/// List the timers of the services, the earliest first.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "JSON: [{\"id\",\"service\",\"key\",\"name\",\"due\",\"command\",\"data\",\"error\"}]. For a timer, `command` is the name of the command that it sends, and `data` has its fields. For an effect without a result, they describe the effect, and `error` says why its last attempt has failed."
)]
pub(super) struct Args {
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

pub(super) fn run(args: Args, format: Option<Format>) -> Result<(), Failure> {
    args.http.send(
        &Request::get("/_corduroy/timers")
            .query("service", args.service)
            .query("key", args.key)
            .query("limit", Some(args.limit.to_string()))
            .columns(&["id", "due", "key", "name", "command", "data", "error"]),
        format,
    )
}
