//! `corduroy node`: runs one node of a cluster.
pub(crate) mod replacement;

use crate::exit;
use crate::{App, cli::block_on, exit::Failure};
use corduroy_log::{Halt, OnHalt};
use corduroy_runtime::{
    Builder,
    config::{ConfigSources, Flags, LoadedConfig, LogFile, NodeEntry, Origin},
    os, signals,
    telemetry::{LogFormat, limit_output, logs},
};
use std::{collections::BTreeMap, io::Write as _, path::PathBuf};
use tokio::sync::oneshot;

/// Maximum bytes of the files of `--output` together.
const MAX_OUTPUT: u64 = 64 << 20;
/// The variables of the setting `kafka.listen`, and of its flag.
const KAFKA_VARIABLE: &str = "CORDUROY_KAFKA_LISTEN";
const KAFKA_FLAG_VARIABLE: &str = "CORDUROY_LISTEN_KAFKA";

/// Run one node of a cluster, until SIGTERM or Ctrl-C.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    settings: Settings,
    /// Shut down when standard input ends: the parent is gone. Tell it by the exit code if the node has left the cluster.
    #[arg(long, hide = true)]
    exit_with_parent: bool,
    /// The file to which standard output and standard error go. The node limits its size.
    #[arg(long, hide = true)]
    output: Option<PathBuf>,
}

// The flags that `node` and `config` share. A doc comment would replace the help of these commands.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Settings {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "CORDUROY_CONFIG")]
    config: Option<PathBuf>,
    /// Id of this node, from 1. Never reuse the id of a node whose data is lost.
    #[arg(long, value_name = "N")]
    id: Option<u64>,
    /// File with the cluster key, which `corduroy cluster new` creates. The same on all nodes.
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
    /// Cluster id, a UUID. The same on all nodes. Only with --insecure-dev: a cluster key contains it.
    #[arg(long, value_name = "UUID")]
    cluster_id: Option<String>,
    /// Data directory. Created if needed, and locked while the node runs.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Peer addresses of all nodes, including this one.
    #[arg(long, value_name = "ID=ADDR,...", value_delimiter = ',')]
    peers: Option<Vec<NodeEntry>>,
    /// Join a running cluster: peer addresses of one or more of its nodes. The cluster chooses the id. Can stay set for later starts.
    #[arg(
        long,
        value_name = "ADDR,...",
        value_delimiter = ',',
        conflicts_with_all = ["id", "peers"]
    )]
    join: Option<Vec<String>>,
    /// Address at which other nodes reach this one. Only with --join. A new node takes the place of a dead one with the same address.
    #[arg(long, value_name = "ADDR")]
    address: Option<String>,
    /// Services to run on this node, or `none` for the log alone. Default: all.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    services: Option<Vec<String>>,
    /// Address for HTTP.
    #[arg(long, value_name = "ADDR")]
    listen_http: Option<String>,
    /// Address for gRPC clients.
    #[arg(long, value_name = "ADDR")]
    listen_grpc: Option<String>,
    /// Address for other nodes.
    #[arg(long, value_name = "ADDR")]
    listen_peer: Option<String>,
    /// Address for the admin API.
    #[arg(long, value_name = "ADDR")]
    listen_admin: Option<String>,
    /// Address for Kafka clients, such as 0.0.0.0:9092: the setting kafka.listen. Default: no such port.
    #[arg(long, value_name = "ADDR", env = KAFKA_FLAG_VARIABLE)]
    listen_kafka: Option<String>,
    /// Run without encryption and authentication, for development. Only on loopback addresses.
    #[arg(long)]
    insecure_dev: bool,
    /// Format of log lines on standard error.
    #[arg(long, value_enum, default_value = "auto", env = "CORDUROY_LOG_FORMAT")]
    pub log_format: LogFormat,
    /// Level of log lines, or directives such as info,corduroy_log=debug.
    #[arg(long, value_name = "FILTER", default_value = logs::DEFAULT_FILTER, env = "CORDUROY_LOG_LEVEL")]
    pub log_level: String,
}

impl Settings {
    /// Loads the configuration from the file, the environment and these flags.
    pub(super) fn load(&self, app: &App) -> Result<LoadedConfig<Builder>, Failure> {
        let sources =
            ConfigSources { file: self.config.clone(), flags: flags(self.clone()), ..ConfigSources::default() };
        let mut sources = sources.with_process_environment();
        let Some(address) = &self.listen_kafka else { return Ok(app.load(&sources)?) };

        // Only programs with a Kafka port have this setting, so `Flags` has no field for it.
        let is_from_variable = sources.environment.get(KAFKA_FLAG_VARIABLE) == Some(address);
        sources.environment.insert(KAFKA_VARIABLE.into(), address.clone());

        let mut loaded = app.load(&sources)?;
        if let Some(setting) = loaded.settings.iter_mut().find(|setting| setting.variable() == KAFKA_VARIABLE) {
            setting.origin = if is_from_variable { Origin::Variable(KAFKA_FLAG_VARIABLE.into()) } else { Origin::Flag };
        }
        Ok(loaded)
    }
}

/// Examples, the keys of the configuration file, and default ports.
pub(super) fn after_help(keys: &[String]) -> String {
    let mut tables = BTreeMap::<_, Vec<_>>::new();
    for key in keys {
        let (table, name) = key.rsplit_once('.').unwrap_or(("", key));
        tables.entry(table).or_default().push(name);
    }
    let tables: String = tables.into_iter().map(|(table, names)| describe_table(table, &names)).collect();

    format!(
        "\
Examples:
  corduroy cluster new cluster.key   once: copy the file to all machines
  corduroy node --cluster-key cluster.key --id 1 --data data --peers 1=a:7100,2=b:7100,3=c:7100
  corduroy node --config cluster.toml --id 1 --data data
  corduroy node --cluster-key cluster.key --join a:7100,b:7100 --address d:7100 --data data

Keys of the configuration file:
{tables}
Sizes and times have units: \"4MiB\", \"250ms\". Each key and each flag has an environment variable: \
limits.record is CORDUROY_LIMITS_RECORD, --id is CORDUROY_ID. Secrets have none: they must be in the file, and other \
users must not be able to read it.

Default ports: HTTP 8000, gRPC 7000, admin 7200. If the peer address is a loopback address, node N adds N to them. The \
peer port is the one in --peers."
    )
}

/// One line with a table of the configuration file and its keys.
fn describe_table(table: &str, names: &[&str]) -> String {
    let header = match table {
        "" => String::new(),
        "nodes" => "[[nodes]] ".to_owned(),
        _ => format!("[{table}] "),
    };
    format!("  {header}{}\n", names.join(", "))
}

pub(super) fn run(args: Args, app: &App) -> Result<(), Failure> {
    if let Some(path) = args.output.clone() {
        let file = LogFile { path, size: MAX_OUTPUT };
        limit_output(&file).map_err(|error| Failure::start(format!("cannot open {}: {error}", file.path.display())))?;
    }

    let Args { exit_with_parent, settings, .. } = args;
    let LoadedConfig { node: mut config, own: node, .. } = settings.load(app)?;

    logs::init(settings.log_format, &settings.log_level, config.log_file.as_ref())?;
    os::raise_file_limit().map_err(Failure::start)?;

    let advice = replacement::advice(settings.config.as_deref(), &config);
    let at_halt = advice.clone();
    config.log.on_halt = OnHalt::exit_with(move |halt| {
        if replacement::is_needed(halt.exit_code()) {
            let _ = writeln!(std::io::stderr(), "{at_halt}");
        }
        if exit_with_parent && matches!(halt, Halt::Removed(_)) { exit::REMOVED_CHILD } else { halt.exit_code() }
    });

    let outcome = block_on(async move {
        signals::delay_aborts().map_err(|error| Failure::start(format!("cannot watch for aborts: {error}")))?;

        let mut was_stopped = false;
        let end = async {
            tokio::select! {
                () = signals::shutdown_signal() => {}
                () = parent_gone(), if exit_with_parent => tracing::warn!("the parent process has ended; shutting down"),
            }
            was_stopped = true;
        };
        node.config(config).run_until(end).await?;

        // By itself, a node ends without an error only if it has left the cluster.
        if exit_with_parent && !was_stopped { Err(Failure::new(exit::REMOVED_CHILD, "")) } else { Ok(()) }
    });
    logs::flush();

    outcome.map_err(|failure| match replacement::is_needed(failure.code()) {
        true => Failure::new(failure.code(), format!("{failure}\n{advice}")),
        false => failure,
    })
}

fn flags(args: Settings) -> Flags {
    let mut flags = Flags {
        cluster_key: args.cluster_key,
        cluster_id: args.cluster_id,
        node_id: args.id,
        data: args.data,
        insecure_dev: args.insecure_dev.then_some(true),
        services: args.services,
        nodes: args.peers,
        join: args.join,
        address: args.address,
        ..Flags::default()
    };
    flags.listen.http = args.listen_http;
    flags.listen.grpc = args.listen_grpc;
    flags.listen.peer = args.listen_peer;
    flags.listen.admin = args.listen_admin;
    flags
}

/// Resolves when standard input ends. The parent process holds the other end of that pipe and writes nothing. The
/// kernel closes the pipe when the parent ends, for any reason.
async fn parent_gone() {
    let (gone, wait) = oneshot::channel();
    // A separate thread, because a blocked read cannot be cancelled and must not delay the shutdown of the runtime.
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        let _ = gone.send(());
    });
    // An error means that the thread has ended. The node shuts down then, too.
    let _ = wait.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_configuration_key() {
        let own = |node, settings: &mut corduroy_runtime::config::SettingsReader| {
            settings.switch("seats.resale.enabled", true);
            node
        };
        let help = after_help(&App::new("tickets").node(own).keys());
        for keys in [
            "  cluster_key, cluster_id, node_id, data, insecure_dev, services, nodes, join, address, ",
            "  [[nodes]] id, peer, grpc, http, admin, services\n",
            "  [seats.resale] enabled\n",
        ] {
            assert!(help.contains(keys), "{keys:?} is missing in {help}");
        }
    }
}
