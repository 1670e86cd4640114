//! Parts for the subcommands of a program ([`App::command`](crate::App::command)).
//!
//! - [`HttpArgs`]: the flags that say how to reach the cluster. It sends a [`Request`] and prints the response, or gives
//!   an [`HttpClient`]. [`Requests`] is a whole command whose subcommands each become a request.
//! - [`Output`] and [`Format`]: results for people or programs. [`Failure`] and [`exit`]: errors with exit codes.
pub use crate::{
    commands::{console_link::link as console_link, up::Signals},
    exit::Failure,
    http_client::{HttpClient, HttpRequest, HttpResponse, RequestEffect, RequestError},
    output::{Format, Output, table},
    request::{HttpArgs, Request, Requests},
};

/// Exit codes. `corduroy help exit-codes` explains them.
pub mod exit {
    pub use crate::exit::{FAILED, FULL, INTERRUPTED, START, UNKNOWN_OUTCOME, UNREACHABLE, USAGE, halt_name};
}

use clap::{
    FromArgMatches,
    error::{ContextKind, ContextValue},
};

/// Applies the rules for all flags and arguments.
///
/// - An empty environment variable is like none. Help pages do not show the variables; the main one says how they are
///   named.
/// - Values can be negative numbers, such as `--key -5`.
pub fn with_common_rules(command: clap::Command) -> clap::Command {
    command.mut_args(with_flag_rules).mut_subcommands(with_common_rules)
}

fn with_flag_rules(flag: clap::Arg) -> clap::Arg {
    let takes_value = flag.get_action().takes_values();
    let is_empty = flag.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    let flag = flag.hide_env(true).allow_negative_numbers(takes_value);
    if is_empty { flag.env(None::<&'static str>) } else { flag }
}

/// Parses the command line of this process. Exits if it is invalid.
pub fn parse<A: FromArgMatches>(command: clap::Command) -> A {
    A::from_arg_matches(&matches(command)).unwrap_or_else(|error| error.exit())
}

pub(crate) fn matches(command: clap::Command) -> clap::ArgMatches {
    command.try_get_matches().unwrap_or_else(|error| name_variable(error).exit())
}

/// Names the environment variable that an invalid value is from. clap always names the flag, also if nobody typed it.
fn name_variable(mut error: clap::Error) -> clap::Error {
    let (Some(ContextValue::String(flag)), Some(ContextValue::String(invalid))) =
        (error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue))
    else {
        return error;
    };

    // The flag is followed by the name of its value: `--timeout <TIME>`.
    let flag = flag.split(' ').next().unwrap_or_default().trim_start_matches('-');
    let variable = format!("CORDUROY_{}", flag.replace('-', "_").to_uppercase());
    if std::env::var(&variable).is_ok_and(|value| value.split(',').any(|part| part == invalid)) {
        error.insert(ContextKind::InvalidArg, ContextValue::String(variable));
    }
    error
}

/// Runs an async command on a new multi-threaded runtime.
///
/// # Errors
/// The error of the command, or [`exit::START`] if the runtime cannot start.
pub fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::start(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(command);
    // Does not wait for blocked threads, such as one that reads standard input.
    runtime.shutdown_background();
    outcome
}
