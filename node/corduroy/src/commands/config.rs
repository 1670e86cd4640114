//! `corduroy config`: checks and shows the configuration of a node, without starting it.
use super::{command_line, node};
use crate::{
    App,
    exit::Failure,
    output::{Format, Output, table},
};
use corduroy_runtime::{
    config::{ConfigSources, LoadedConfig, Origin, Setting},
    telemetry::logs,
};
use serde_json::{Value, json};

/// Check or show the configuration of a node, without starting it.
///
/// Both commands take the flags, the environment variables and the file of `corduroy node`. So run them on the machine of the node, as its
/// user. They open no port and no data directory, and can run beside the node.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy config check --config node.toml && systemctl restart corduroy
  corduroy config show --config node.toml --changed")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Check the settings, and the keys and certificates that they name.
    ///
    /// Fails with the error and the exit code with which the node would refuse them. Warns of variables that begin with CORDUROY_ and
    /// have no meaning. It does not contact other nodes or a bucket.
    ///
    /// JSON: {"warnings"}.
    Check(node::Settings),
    /// Show the value of each setting, and where it comes from.
    ///
    /// A flag overrides a variable, and a variable overrides the file. Settings that are declared as secrets are hidden.
    ///
    /// JSON: {"settings":[{"key","value","origin","source"}]}. origin is default, file, environment or flag. source is the path of the file,
    /// the name of the variable, or null. value is a text, or null if the setting is not set.
    Show {
        /// Leave out the settings that no file, variable or flag sets.
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        node: node::Settings,
    },
}

pub(super) fn run(args: &Args, app: &App, format: Option<Format>) -> Result<(), Failure> {
    let (Command::Check(node) | Command::Show { node, .. }) = &args.command;
    let LoadedConfig { node: config, own: builder, mut settings } = node.load(app)?;
    logs::init(node.log_format, &node.log_level, None)?;

    let mut warnings = builder.config(config).check_config()?;
    warnings.extend(unknown_variables(&settings, &command_line(app)?));
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));

    if let Command::Show { changed: true, .. } = args.command {
        settings.retain(|setting| setting.origin != Origin::Default);
    }

    let mut out = Output::new();
    match (&args.command, format.unwrap_or(Format::Text)) {
        (Command::Check(_), Format::Text) => out.line("the configuration is valid")?,
        (Command::Check(_), Format::Json) => out.json(&json!({ "warnings": warnings }))?,
        (Command::Show { .. }, Format::Text) => {
            out.line(&table(&["setting", "origin", "value"], settings.iter().map(row)))?
        }
        (Command::Show { .. }, Format::Json) => {
            out.json(&json!({ "settings": Value::from_iter(settings.iter().map(to_json)) }))?
        }
    }
    out.flush()
}

/// Warns of each variable that no setting and no flag has. A node cannot refuse these: Kubernetes sets some for a service named corduroy.
fn unknown_variables(settings: &[Setting], commands: &clap::Command) -> Vec<String> {
    let is_known =
        |name: &String| settings.iter().any(|setting| setting.variable() == *name) || has_variable(commands, name);
    let names = ConfigSources::default().with_process_environment().environment.into_keys();
    names
        .filter(|name| !is_known(name))
        .map(|name| format!("the variable {name} belongs to no setting, so a node ignores it"))
        .collect()
}

fn has_variable(command: &clap::Command, name: &str) -> bool {
    command.get_arguments().any(|flag| flag.get_env().is_some_and(|variable| variable == name))
        || command.get_subcommands().any(|below| has_variable(below, name))
}

/// The kind of an origin, and the file or the variable.
fn describe(origin: &Origin) -> (&'static str, Option<String>) {
    match origin {
        Origin::Default => ("default", None),
        Origin::File(path) => ("file", Some(path.display().to_string())),
        Origin::Variable(name) => ("environment", Some(name.clone())),
        Origin::Flag => ("flag", None),
    }
}

fn row(Setting { key, value, origin }: &Setting) -> Vec<String> {
    let (kind, source) = describe(origin);
    vec![key.clone(), source.unwrap_or(kind.into()), value.clone().unwrap_or("-".into())]
}

fn to_json(Setting { key, value, origin }: &Setting) -> Value {
    let (kind, source) = describe(origin);
    json!({ "key": key, "value": value, "origin": kind, "source": source })
}
