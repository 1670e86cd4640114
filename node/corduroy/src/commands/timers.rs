//! `corduroy timers`: the timers that services have set.
use crate::{
    exit::Failure,
    output::Format,
    request::{HttpArgs, Request},
};

/// List the timers of the services, the earliest first.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "JSON: [{\"id\",\"service\",\"key\",\"name\",\"due\",\"command\",\"data\",\"error\"}]. command and data are the name and the fields of what the timer sends, or of an effect that has no result yet. error is that of its last attempt."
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
    let filter = [("service", args.service), ("key", args.key), ("limit", Some(args.limit.to_string()))];
    args.http.send(
        &Request::get("/_corduroy/timers")
            .query(filter)
            .columns(&["id", "due", "key", "name", "command", "data", "error"]),
        format,
    )
}
