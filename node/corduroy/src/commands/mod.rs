//! The command line of a program: its subcommands, one in each module, and its help.
//!
//! Addresses, credentials, timeout and format, and the flags of `node`, can also be set by environment variables (`--http`
//! by `CORDUROY_HTTP`); the flag wins. Help texts say `corduroy`; this module replaces that word with the name of the program.
mod access;
mod append;
mod audit;
mod backup;
mod backup_key;
mod cluster;
#[cfg(feature = "shell")]
mod completions;
mod config;
pub(crate) mod console_link;
mod cursors;
mod dead_letters;
mod debug;
mod diagnostics;
mod dump;
mod groups;
mod inspect;
#[cfg(feature = "shell")]
mod man;
mod members;
pub(crate) mod new;
mod node;
mod people;
mod read;
mod rehearse;
mod repository;
mod requests;
mod restore;
mod restore_points;
mod services;
mod status;
mod timers;
mod topics;
pub(crate) mod up;
mod why;

use crate::{
    App,
    cli::{Failure, Format, Requests, with_common_rules},
    exit,
};
use clap::{
    ArgMatches, Args as _, Command,
    builder::{Resettable, StyledStr},
};
use std::collections::BTreeSet;

const CLUSTER: &str = "Cluster";
const LOG: &str = "Log";
const OPERATIONS: &str = "Operations";
const DIAGNOSIS: &str = "Diagnosis";
const SHELL: &str = "Shell";

/// A replicated event log, and services that run on it.
///
/// Three nodes form a cluster. An append is acknowledged once a majority has it on disk. `corduroy up` starts three nodes on this machine; the
/// other commands connect to them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy up                                     start three nodes on this machine, until Ctrl-C
  corduroy topics create clicks --partitions 4
  seq 1000 | corduroy append clicks               append one record per line
  corduroy read clicks --follow                   print all records, and then new ones

`corduroy help COMMAND` explains a command, `corduroy help exit-codes` lists the exit codes. The flags of a connection and those of `corduroy node` \
can be set by environment variables: --http by CORDUROY_HTTP.")]
struct GlobalArgs {
    /// Output format. Default: json for records (append, read, dump), text for all others.
    #[arg(long, global = true, value_enum, env = "CORDUROY_FORMAT")]
    format: Option<Format>,
}

type Run = Box<dyn Fn(&ArgMatches, &App, Option<Format>) -> Result<(), Failure>>;

/// A subcommand, with the heading under which the help lists it.
pub(crate) struct Subcommand {
    group: &'static str,
    name: &'static str,
    add_arguments: fn(Command) -> Command,
    run: Run,
}

impl Subcommand {
    pub(crate) fn new<A: clap::Args>(
        group: &'static str,
        name: &'static str,
        run: impl Fn(A, &App, Option<Format>) -> Result<(), Failure> + 'static,
    ) -> Self {
        let run = move |matches: &ArgMatches, app: &App, format| {
            run(A::from_arg_matches(matches).unwrap_or_else(|error| error.exit()), app, format)
        };
        Subcommand { group, name, add_arguments: A::augment_args, run: Box::new(run) }
    }
}

/// The subcommands of every program.
pub(crate) fn builtin() -> Vec<Subcommand> {
    vec![
        Subcommand::new(CLUSTER, "up", up::run),
        Subcommand::new(CLUSTER, "node", |args, app, _| node::run(args, app)),
        Subcommand::new(CLUSTER, "config", |args, app, format| config::run(&args, app, format)),
        Subcommand::new(CLUSTER, "status", |args, _, format| status::run(&args, format)),
        Subcommand::new(CLUSTER, "members", |args, _, format| members::run(&args, format)),
        Subcommand::new(CLUSTER, "backup", |args, _, format| backup::run(&args, format)),
        Subcommand::new(CLUSTER, "backup-key", |args, _, format| backup_key::run(&args, format)),
        Subcommand::new(CLUSTER, "restore", |args, _, format| restore::run(&args, format)),
        Subcommand::new(CLUSTER, "rehearse", |args, app, format| rehearse::run(&args, app, format)),
        Subcommand::new(CLUSTER, "console", |args, _, format| console_link::run(&args, format)),
        Subcommand::new(CLUSTER, "cluster", |args, _, format| cluster::run(&args, format)),
        Subcommand::new(CLUSTER, "access", |args, _, format| access::run(&args, format)),
        Subcommand::new(CLUSTER, "audit", |args, _, format| audit::run(&args, format)),
        Subcommand::new(LOG, "topics", |args, _, format| topics::run(&args, format)),
        Subcommand::new(LOG, "append", |args, _, format| append::run(args, format)),
        Subcommand::new(LOG, "read", read::run),
        Subcommand::new(LOG, "cursors", |args, _, format| cursors::run(&args, format)),
        Subcommand::new(LOG, "groups", |args, _, format| groups::run(args, format)),
        Subcommand::new(LOG, "dump", |args, app, format| dump::run(&args, app, format)),
        Subcommand::new(OPERATIONS, "inspect", |args, _, format| inspect::run(&args, format)),
        Subcommand::new(OPERATIONS, "services", |args: Requests<services::Command>, _, format| args.run(format)),
        Subcommand::new(OPERATIONS, "dead-letters", |args: Requests<dead_letters::Command>, _, format| {
            args.run(format)
        }),
        Subcommand::new(OPERATIONS, "timers", |args, _, format| timers::run(args, format)),
        Subcommand::new(DIAGNOSIS, "consumers", |args, _, format| diagnostics::consumers(&args, format)),
        Subcommand::new(DIAGNOSIS, "latency", |args, _, format| diagnostics::latency(&args, format)),
        Subcommand::new(DIAGNOSIS, "requests", |args, _, format| requests::run(&args, format)),
        Subcommand::new(DIAGNOSIS, "why", |args, _, format| why::run(&args, format)),
        Subcommand::new(DIAGNOSIS, "disks", |args, _, format| diagnostics::disks(&args, format)),
        Subcommand::new(DIAGNOSIS, "backups", |args, _, format| diagnostics::backups(&args, format)),
        Subcommand::new(DIAGNOSIS, "elections", |args, _, format| diagnostics::elections(&args, format)),
        Subcommand::new(DIAGNOSIS, "debug", |args, app, format| debug::run(&args, app, format)),
        #[cfg(feature = "shell")]
        Subcommand::new(SHELL, "completions", |args, app, _| completions::run(&args, command_line(app)?)),
        #[cfg(feature = "shell")]
        Subcommand::new(SHELL, "man", |args, app, _| man::run(&args, &command_line(app)?)),
        Subcommand::new(SHELL, "exit-codes", |_: exit::Args, _, _| exit::print()),
    ]
}

/// The subcommand of programs that store the keys of people.
pub(crate) fn people() -> Subcommand {
    Subcommand::new(OPERATIONS, "people", |args, _, format| people::run(&args, format))
}

/// The command line of a program. Fails if two subcommands have the same name, or one has its own `--format`.
pub(crate) fn command_line(app: &App) -> Result<Command, Failure> {
    let mut names = BTreeSet::from(["help"]);
    if let Some(Subcommand { name, .. }) = app.commands.iter().find(|command| !names.insert(command.name)) {
        return Err(Failure::usage(format!("the program already has a command named {name:?}: choose another name")));
    }

    let subcommands = app.commands.iter().map(|command| (command.add_arguments)(Command::new(command.name)));
    let subcommands: Vec<Command> = subcommands.collect();
    if let Some(name) = subcommands.iter().find(|command| has_format(command)).map(Command::get_name) {
        return Err(Failure::usage(format!(
            "the command {name:?} has an argument named format, which every command has already: choose another name"
        )));
    }

    let mut command = GlobalArgs::augment_args(Command::new(app.name))
        .version(app.version)
        .propagate_version(true)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(subcommands)
        .mut_subcommand("node", |node| node.after_help(node::after_help(&app.keys())));
    if let Some(about) = app.about {
        let general = command.get_long_about().map(ToString::to_string).unwrap_or_default();
        let details = general.split_once("\n\n").map_or("", |(_, details)| details);
        command = command.about(about).long_about(format!("{about}\n\n{details}"));
    }

    Ok(with_groups(app, with_name(with_common_rules(command), app.name)))
}

fn has_format(command: &Command) -> bool {
    command.get_arguments().any(|argument| argument.get_id() == "format" || argument.get_long() == Some("format"))
        || command.get_subcommands().any(has_format)
}

/// Runs the subcommand that was given.
pub(crate) fn run(app: &App, matches: &ArgMatches) -> Result<(), Failure> {
    let (name, arguments) = matches.subcommand().expect("clap requires a subcommand");
    let command = app.commands.iter().find(|command| command.name == name).expect("clap knows only these");
    (command.run)(arguments, app, matches.get_one("format").copied())
}

/// Lists the subcommands in groups, those of the program first. clap itself lists them without headings.
fn with_groups(app: &App, command: Command) -> Command {
    let mut groups: Vec<&str> = Vec::new();
    for Subcommand { group, .. } in &app.commands {
        if !groups.contains(group) {
            groups.push(group);
        }
    }
    groups.sort_by_key(|group| [CLUSTER, LOG, OPERATIONS, DIAGNOSIS, SHELL].contains(group));

    let heading = *command.get_styles().get_header();
    let mut list = String::new();
    for group in groups {
        list.push_str(&format!("{heading}{group}:{heading:#}\n"));
        let members = app.commands.iter().filter(|member| member.group == group);
        for member in
            members.filter_map(|member| command.find_subcommand(member.name)).filter(|member| !member.is_hide_set())
        {
            list.push_str(&format!(
                "  {:<12}  {}\n",
                member.get_name(),
                member.get_about().cloned().unwrap_or_default()
            ));
        }
        list.push('\n');
    }

    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Puts the name of the program into all help texts.
fn with_name(command: Command, name: &str) -> Command {
    let [about, long_about, after_help] =
        [command.get_about(), command.get_long_about(), command.get_after_help()].map(|text| renamed_help(text, name));
    let command = command.about(about).long_about(long_about).after_help(after_help);
    command.mut_args(|argument| argument_with_name(argument, name)).mut_subcommands(|command| with_name(command, name))
}

fn argument_with_name(argument: clap::Arg, name: &str) -> clap::Arg {
    let [help, long_help] = [argument.get_help(), argument.get_long_help()].map(|text| renamed_help(text, name));
    argument.help(help).long_help(long_help)
}

fn renamed_help(text: Option<&StyledStr>, name: &str) -> Resettable<StyledStr> {
    Resettable::from(text.map(|text| StyledStr::from(renamed(&text.ansi().to_string(), name))))
}

/// Replaces the word `corduroy`, except in the names of directories and crates.
fn renamed(text: &str, name: &str) -> String {
    let mut parts = text.split("corduroy");
    let mut renamed = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let is_program = !renamed.ends_with('.') && !rest.starts_with(['/', '_', '-']);
        renamed.extend([if is_program { name } else { "corduroy" }, rest]);
    }
    renamed
}

#[cfg(test)]
mod reference_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_runtime::config::{ConfigSources, NodeConfig};

    fn command() -> clap::Command {
        command_line(&App::new("corduroy")).expect("no command is there twice")
    }

    #[test]
    fn help_names_the_program() {
        fn texts(command: &mut clap::Command) -> String {
            command.render_long_help().to_string() + &command.get_subcommands_mut().map(texts).collect::<String>()
        }
        let help = texts(&mut command_line(&App::new("tickets")).expect("valid").term_width(0));
        assert!(help.contains("`tickets up`") && help.contains("~/.config/corduroy/me.cred"), "{help}");
        let rest = [".corduroy", "/corduroy/", "corduroy_log"].iter().fold(help, |help, name| help.replace(name, ""));
        assert_eq!(rest.lines().find(|line| line.contains("corduroy")), None);
    }

    #[test]
    fn command_of_the_program_cannot_have_a_name_that_is_taken() {
        for name in ["status", "help"] {
            let app = App::new("tickets").command("Tickets", name, |_: man::Args, _| Ok(()));
            assert!(command_line(&app).expect_err("taken").to_string().contains(&format!("{name:?}")));
        }
        let app = App::new("tickets").command("Tickets", "print", |_: GlobalArgs, _| Ok(()));
        assert!(command_line(&app).expect_err("taken").to_string().contains("an argument named format"));
    }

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
        check(&command());
    }

    fn is_read_by_configuration(variable: &str) -> bool {
        let environment = [(variable.to_owned(), char::REPLACEMENT_CHARACTER.to_string())].into();
        let loaded = NodeConfig::load(&ConfigSources { environment, ..ConfigSources::default() });
        loaded.is_err_and(|error| error.to_string().contains(variable))
    }

    fn check(command: &clap::Command) {
        const CONNECTION: [&str; 7] = ["admin", "backup-key", "credentials", "format", "grpc", "http", "timeout"];
        let name = command.get_name();
        let of_node = node::Settings::augment_args(Command::new("node"));
        let has_flag = |command: &Command, id: &str| command.get_arguments().any(|flag| flag.get_id() == id);
        for flag in command.get_arguments().filter(|arg| arg.get_long().is_some() && !arg.is_hide_set()) {
            let long = flag.get_long().expect("filtered");
            let env = flag.get_env().and_then(|env| env.to_str());
            let variable = format!("CORDUROY_{}", long.replace('-', "_").to_uppercase());
            let is_of_node = has_flag(command, "listen_peer") && has_flag(&of_node, flag.get_id().as_str());
            let is_setting = is_of_node && is_read_by_configuration(&variable);
            let expected = (is_of_node && !is_setting || CONNECTION.contains(&long)).then_some(variable.as_str());
            assert_eq!(env, expected, "{name} --{long}");
            assert!(flag.get_help().is_some(), "{name} --{long} has no help text");
        }
        for sub in command.get_subcommands() {
            assert!(sub.get_about().is_some(), "{} has no help text", sub.get_name());
            check(sub);
        }
    }
}
