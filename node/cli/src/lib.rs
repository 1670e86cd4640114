//! The `corduroy` command: one module per command.
//!
//! Addresses, credentials, timeout and format, and the flags of `corduroy node`, can also be set by environment
//! variables (`--http` by `CORDUROY_HTTP`); the flag wins. Results go to standard output, everything else to standard
//! error. Exit codes are in [`exit`].

mod node;
pub mod up;

mod access;
mod audit;
mod cluster_key;
mod console;

mod backup;
mod members;
mod restore;
mod status;
mod topics;

mod append;
mod cursors;
mod read;

mod order;
mod payment;
mod shop;
mod stock;
mod voucher;

mod account;
mod campaign;

mod dead_letters;
mod inspect;
mod saga;
mod webhook;

pub mod cluster;
mod demo;
mod dump;

mod completions;
mod man;

mod connect;
pub mod exit;
pub mod http;
mod moment;
pub mod output;
mod records;

use self::{exit::Failure, output::Format};
use clap::{
    CommandFactory, FromArgMatches, Parser, Subcommand,
    error::{ContextKind, ContextValue},
};
use std::process::ExitCode;

/// A replicated event log, and services that run on it.
///
/// Three nodes form a cluster. An append is acknowledged once a majority has it on disk. `corduroy up` starts three nodes on this machine; the
/// other commands connect to them.
#[derive(Debug, Parser)]
#[command(
    name = "corduroy",
    version,
    propagate_version = true,
    after_help = "\
Examples:
  corduroy up                                     start three nodes on this machine, until Ctrl-C
  corduroy topics create orders --partitions 4
  seq 1000 | corduroy append orders               append one record per line
  corduroy read orders --follow
  corduroy order create                           create an order in the demo shop
  corduroy demo --chaos                           run a shop while its leaders are killed

`corduroy help COMMAND` explains a command, `corduroy help exit-codes` lists the exit codes. The flags of a connection and those of `corduroy node` \
can be set by environment variables: --http by CORDUROY_HTTP."
)]
struct Cli {
    /// Output format. Default: json for records (append, read, dump), text for all others.
    #[arg(long, global = true, value_enum, env = "CORDUROY_FORMAT")]
    format: Option<Format>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(up::Args),
    Node(node::Args),
    Status(status::Args),
    Members(members::Args),
    Backup(backup::Args),
    Restore(restore::Args),
    Console(console::Args),
    Cluster(cluster_key::Args),
    Access(access::Args),
    Audit(audit::Args),
    Topics(topics::Args),
    Append(append::Args),
    Read(read::Args),
    Cursors(cursors::Args),
    Dump(dump::Args),
    Order(order::Args),
    Payment(payment::Args),
    Stock(stock::Args),
    Voucher(voucher::Args),
    Account(account::Args),
    Campaign(campaign::Args),
    DeadLetters(dead_letters::Args),
    Saga(saga::Args),
    Webhook(webhook::Args),
    Inspect(inspect::Args),
    Demo(demo::Args),
    Completions(completions::Args),
    Man(man::Args),
    ExitCodes(exit::Args),
}

/// The commands in groups, as `corduroy --help` lists them.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Cluster", &["up", "node", "status", "members", "backup", "restore", "console", "cluster", "access", "audit"]),
    ("Log", &["topics", "append", "read", "cursors", "dump"]),
    ("Operations", &["inspect", "dead-letters", "saga", "webhook"]),
    ("Demo shop", &["demo", "order", "payment", "stock", "voucher", "account", "campaign"]),
    ("Shell", &["completions", "man"]),
];

/// The command line, with the commands in [`GROUPS`]. clap itself lists them without headings.
fn command() -> clap::Command {
    let command = with_common_rules(Cli::command());
    let heading = *command.get_styles().get_header();
    let mut list = String::new();
    for (group, names) in GROUPS {
        list.push_str(&format!("{heading}{group}:{heading:#}\n"));
        for name in names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about).cloned().unwrap_or_default();
            list.push_str(&format!("  {name:<14}{about}\n"));
        }
        list.push('\n');
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Applies the rules for all flags and arguments.
///
/// - An empty environment variable is like none. Help pages do not show the variables; the main one says how they are
///   named.
/// - Values can be negative numbers, such as `--key -5`.
pub fn with_common_rules(command: clap::Command) -> clap::Command {
    let with_rules = |flag: clap::Arg| {
        let takes_value = flag.get_action().takes_values();
        let is_empty = flag.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
        let flag = flag.hide_env(true).allow_negative_numbers(takes_value);
        if is_empty { flag.env(None::<&'static str>) } else { flag }
    };
    command.mut_args(with_rules).mut_subcommands(with_common_rules)
}

/// Parses the command line of this process. Exits if it is invalid.
pub fn parse<A: FromArgMatches>(command: clap::Command) -> A {
    let parsed = command.try_get_matches().and_then(|matches| A::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| name_variable(error).exit())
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

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    match run(parse(command())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    let format = cli.format;
    match cli.command {
        Command::Up(args) => up::run(args, format),
        Command::Node(args) => node::run(args),
        Command::Status(args) => status::run(&args, format),
        Command::Members(args) => members::run(&args, format),
        Command::Backup(args) => backup::run(&args, format),
        Command::Restore(args) => restore::run(&args, format),
        Command::Console(args) => console::run(&args, format),
        Command::Cluster(args) => cluster_key::run(&args, format),
        Command::Access(args) => access::run(&args, format),
        Command::Audit(args) => audit::run(&args, format),
        Command::Topics(args) => topics::run(&args, format),
        Command::Append(args) => append::run(args, format),
        Command::Read(args) => read::run(args, format),
        Command::Cursors(args) => cursors::run(&args, format),
        Command::Dump(args) => dump::run(&args, format),
        Command::Order(args) => args.run(format),
        Command::Payment(args) => args.run(format),
        Command::Stock(args) => args.run(format),
        Command::Voucher(args) => args.run(format),
        Command::Account(args) => args.run(format),
        Command::Campaign(args) => args.run(format),
        Command::DeadLetters(args) => args.run(format),
        Command::Saga(args) => args.run(format),
        Command::Webhook(args) => args.run(format),
        Command::Inspect(args) => inspect::run(&args, format),
        Command::Demo(args) => demo::run(&args, format),
        Command::Completions(args) => completions::run(&args, command()),
        Command::Man(args) => man::run(&args, &command()),
        Command::ExitCodes(_) => exit::print(),
    }
}

/// Runs an async command on a new multi-threaded runtime.
///
/// # Errors
/// That of the command, or [`exit::START`] if the runtime cannot start.
pub fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::start(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(command);
    // Does not wait for blocked threads, such as one that reads standard input.
    runtime.shutdown_background();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_node::config::{NodeConfig, Sources};
    use std::collections::BTreeSet;

    #[test]
    fn command_line_is_well_formed() {
        command().debug_assert();
    }

    /// `help.txt` is the expected output. Update it with the help texts.
    #[test]
    fn help_lists_every_command_with_one_line() {
        let mut help = command().term_width(100).render_long_help().to_string();
        help.push_str("\n\nAll commands:\n\n");
        list("corduroy", &command(), &mut help);
        assert_eq!(help, include_str!("help.txt"), "the text is now:\n{help}");
        let grouped = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
        let command = command();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set()).map(clap::Command::get_name);
        assert_eq!(grouped.collect::<BTreeSet<_>>(), visible.collect());
    }

    fn list(path: &str, command: &clap::Command, to: &mut String) {
        for sub in command.get_subcommands() {
            let path = format!("{path} {}", sub.get_name());
            let about = sub.get_about().map(ToString::to_string).unwrap_or_default();
            to.push_str(&format!("{path}: {about}\n"));
            list(&path, sub, to);
        }
    }

    /// A variable is set for a whole shell. It must not change what a single command does, such as its idempotency key.
    #[test]
    fn only_connections_and_node_settings_have_variables() {
        check(&Cli::command());
    }

    fn is_read_by_configuration(variable: &str) -> bool {
        let environment = vec![(variable.to_owned(), char::REPLACEMENT_CHARACTER.into())];
        let loaded = NodeConfig::load(&Sources { environment, ..Sources::default() });
        loaded.is_err_and(|error| error.to_string().contains(variable))
    }

    fn check(command: &clap::Command) {
        const CONNECTION: [&str; 6] = ["admin", "credentials", "format", "grpc", "http", "timeout"];
        let name = command.get_name();
        for flag in command.get_arguments().filter(|arg| arg.get_long().is_some() && !arg.is_hide_set()) {
            let (long, env) = (flag.get_long().expect("filtered"), flag.get_env().and_then(|env| env.to_str()));
            let variable = format!("CORDUROY_{}", long.replace('-', "_").to_uppercase());
            let is_setting = name == "node" && is_read_by_configuration(&variable);
            let expected = (name == "node" && !is_setting || CONNECTION.contains(&long)).then_some(variable.as_str());
            assert_eq!(env, expected, "{name} --{long}");
            assert!(flag.get_help().is_some(), "{name} --{long} has no help text");
        }
        for sub in command.get_subcommands() {
            assert!(sub.get_about().is_some(), "{} has no help text", sub.get_name());
            check(sub);
        }
    }
}
