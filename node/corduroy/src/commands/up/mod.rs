//! `corduroy up`: runs a cluster on this machine.
//!
//! ```text
//! layout ─▶ directory and ports free? ─▶ child processes `corduroy node` ─▶ wait for leaders ─▶ print the addresses
//!                                             │ new nodes join, one after the other
//!                                             │ a node ends: print why; the others continue
//!                                             └ Ctrl-C: SIGTERM to all, SIGKILL after a deadline
//! ```
//!
//! **Invariant**: no node outlives this process. The standard input of each node is a pipe, of which this process holds
//! the other end. When this process ends, for any reason, the kernel closes the pipe and the node shuts down.

pub(crate) mod child;
mod folder;
mod layout;
mod nodes;
mod suggestions;
pub(crate) mod wait;

pub(crate) use folder::addresses_in;
pub(crate) use suggestions::Suggestion;

use self::{
    child::{Children, NodeExit},
    layout::{Layout, Member},
    suggestions::RunningCluster,
};
use crate::{
    App,
    cli::block_on,
    commands::console_link,
    connect::default_credentials,
    exit::{self, Failure},
    output::{Format, Output},
};
use corduroy_client::Credentials;
use corduroy_runtime::program;
use serde_json::{Value, json};
use std::{
    collections::VecDeque,
    net::TcpStream,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

/// The default data directory.
pub(crate) const DIR: &str = ".corduroy";
/// Time for the nodes to shut down before they are killed. Their own deadline is shorter.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of a request to the new cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How often to check whether the next new node can start.
const JOIN_INTERVAL: Duration = Duration::from_millis(100);
/// Name of the administrator for whom `--secure` creates credentials.
const ME: &str = "me";
/// Notice for debug builds. It names the Cargo profile `dist`, which this repository and the projects of `corduroy new` have.
const DEVELOPMENT_BUILD: &str = "this is a development build; for a fully optimised one, give cargo `--profile dist` (without that profile: `--release`)";

/// Start a cluster on this machine, until Ctrl-C.
///
/// Each node is a process. `up` resumes the cluster in the data directory, if there is one. A node that dies is reported and not restarted:
/// the others elect new leaders. Everybody on this machine can use the cluster, unless it was started with --secure.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy up
  corduroy up --nodes 5                      two more nodes join the three in .corduroy
  corduroy up --fresh                        delete the cluster in .corduroy, and start a new one
  corduroy up --fresh --secure               the same, with encryption and sign-in
  corduroy up --layout 'seats=1,2,3;billing=4,5,6'

Node N keeps its data in DATA/node-N and its log lines in DATA/node-N.log. To start one node by hand:
  corduroy node --config DATA/cluster.toml --id 2 --data DATA/node-2 --insecure-dev
A node that has joined has a configuration of its own, DATA/node-N.toml, and needs no --id. Its id may differ from N.

To run fewer nodes, remove some with `corduroy members remove ID`. To replace a node, stop the cluster and rename DATA/node-N.

Settings of all nodes, such as [limits], can be added at the end of DATA/cluster.toml.

With --secure, DATA/cluster.key is the cluster key, and DATA/me.cred has your credentials. Commands in the same directory find them. A node that \
is started by hand needs --cluster-key DATA/cluster.key instead of --insecure-dev.

JSON: one object when the cluster is ready, {\"cluster\",\"credentials\",\"nodes\":[{\"id\",\"pid\",\"http\",\"grpc\",\"peer\",\"admin\",\"kafka\",\"data\",\"log\"}],\
\"suggestions\":[{\"title\",\"commands\"}]}. \
credentials is a file, or null without --secure.")]
pub(super) struct Args {
    /// Number of nodes. If the cluster has fewer, new ones join it. Default: as many as it has, or 3.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: Option<u64>,
    /// Nodes of each service, such as seats=1,2,3;billing=4,5,6. Default: all services on all nodes. It cannot be changed later.
    #[arg(long, value_name = "SERVICE=IDS;...", conflicts_with = "nodes")]
    layout: Option<String>,
    /// Services to run on every node, or `none` for the log alone. Default: all. It cannot be changed later.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', conflicts_with = "layout")]
    services: Option<Vec<String>>,
    /// Directory for data and log files.
    #[arg(long, value_name = "DIR", default_value = DIR)]
    data: PathBuf,
    /// Node N serves HTTP on this port plus N. Default: as in the last run, or 8000.
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Node N serves gRPC clients on this port plus N. Default: as in the last run, or 7000.
    #[arg(long, value_name = "PORT")]
    grpc_port: Option<u16>,
    /// Node N serves other nodes on this port plus N. Default: as in the last run, or 7100.
    #[arg(long, value_name = "PORT")]
    peer_port: Option<u16>,
    /// Node N serves the admin API on this port plus N. Default: as in the last run, or 7200.
    #[arg(long, value_name = "PORT")]
    admin_port: Option<u16>,
    /// Also serve Kafka clients, on the ports 9092, 9093 and so on. Only for this run.
    #[arg(long)]
    kafka: bool,
    /// Node N serves Kafka clients on this port plus N.
    #[arg(long, value_name = "PORT", default_value_t = 9091, requires = "kafka")]
    kafka_port: u16,
    /// Let clients sign in, and encrypt all connections but HTTP. It cannot be changed later, and need not be repeated.
    #[arg(long)]
    secure: bool,
    /// Delete the existing cluster and all its records first.
    #[arg(long)]
    fresh: bool,
    /// Do not ask before --fresh deletes a cluster.
    #[arg(long, requires = "fresh")]
    yes: bool,
}

/// Checks the program and the flags as the nodes will, so that an error comes before any change. Then prepares the directory.
fn prepare(args: &Args, app: &App) -> Result<Layout, Failure> {
    if args.kafka && !cfg!(feature = "kafka") {
        return Err(Failure::usage(crate::app::WITHOUT_KAFKA));
    }

    let node = app.with_default_settings();
    node.check()?.iter().for_each(|warning| eprintln!("warning: {warning}"));
    for services in nodes::create(args)?.into_iter().filter_map(|member| member.services) {
        node.services().check_selection(&services)?;
    }

    Layout::prepare(args)
}

pub(super) fn run(args: Args, app: &App, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Text);
    let layout = prepare(&args, app)?;
    for variable in child::ignored_variables() {
        eprintln!("warning: {variable} is ignored: `{} up` sets it for each node", program::name());
    }

    block_on(async move {
        let signals = Signals::listen()?;
        let mut children = Children::spawn(&layout)?;
        let outcome = run_cluster(&layout, &mut children, signals, &app.suggestions, format).await;
        children.kill().await;
        outcome
    })
}

/// Waits until the cluster is ready, prints its addresses, and reports nodes that end. Returns at a signal, or when too
/// few nodes are left.
async fn run_cluster(
    layout: &Layout,
    children: &mut Children,
    mut signals: Signals,
    own: &[Suggestion],
    format: Format,
) -> Result<(), Failure> {
    if format == Format::Text {
        print_start(layout);
    }

    let running = AtomicUsize::new(layout.members.len());
    let admin = layout.admin(wait::STATUS_TIMEOUT)?;
    let ready = wait::until_ready(&admin, &running);
    tokio::pin!(ready);
    let mut is_ready = false;
    let mut newcomers: VecDeque<&Member> = layout.members.iter().filter(|m| layout.id_of(m).is_none()).collect();

    loop {
        tokio::select! {
            () = &mut ready, if !is_ready => {
                is_ready = true;
                announce(layout, children, own, format).await?;
            }
            () = sleep(JOIN_INTERVAL), if !newcomers.is_empty() => {
                // One after the other, so that the order of their ids is that of their directories.
                let mut started = layout.members.iter().filter(|member| children.pid(member.id).is_some());
                let is_joining = started.any(|member| layout.id_of(member).is_none());
                if !is_joining && let Some(next) = newcomers.pop_front() {
                    children.start(layout, next)?;
                }
            }
            node_exit = children.next_exit() => {
                running.fetch_sub(1, Ordering::Relaxed);
                handle_exit(layout, children, &node_exit, is_ready)?;
            }
            () = signals.next() => return stop(layout, children, signals).await,
        }
    }
}

fn print_start(layout: &Layout) {
    let security = match layout.key_file() {
        Some(_) => "with encryption and sign-in",
        None => "without security: everybody on this machine can use them. `corduroy up --secure` changes that",
    };
    eprintln!("starting {} nodes {}", layout.members.len(), program::in_hints(security));
    if cfg!(debug_assertions) {
        eprintln!("{DEVELOPMENT_BUILD}");
    }
}

/// Reports the end of a node. Fails if it was the last one, or if the cluster has lost its majority before it was ready.
fn handle_exit(layout: &Layout, children: &Children, node_exit: &NodeExit, is_ready: bool) -> Result<(), Failure> {
    let member = layout.member(node_exit.id);
    if node_exit.is_removed() {
        layout.mark_left(member)?;
    }
    eprintln!("{}", node_exit.describe(layout));
    if children.alive() == 0 {
        return Err(Failure::new(node_exit.exit_code(), "all nodes that `corduroy up` has started have ended"));
    }

    // Nodes that have not joined yet or have left do not count.
    let is_voter = |member: &&Member| layout.id_of(member).is_some() && !layout.has_left(member);
    let voters: Vec<&Member> = layout.members.iter().filter(is_voter).collect();
    let all = voters.len();
    let majority = voters.len() / 2 + 1;
    // A node may have been started again by hand.
    let is_alive = |member: &Member| children.pid(member.id).is_some() || TcpStream::connect(member.http()).is_ok();
    let alive = voters.iter().filter(|member| is_alive(member)).count();

    if alive >= majority {
        eprintln!("  the other nodes continue");
    } else if is_ready {
        eprintln!("  {alive} of {all} nodes are running; the cluster needs {majority}");
    } else {
        let why = "too few nodes are running for a majority; the cluster did not start";
        return Err(Failure::new(node_exit.exit_code(), why));
    }
    Ok(())
}

/// Prints the process id, addresses and files of each node, and commands to try. Creates credentials for a cluster with `--secure`.
/// `own`: the suggestions of the program.
async fn announce(layout: &Layout, children: &Children, own: &[Suggestion], format: Format) -> Result<(), Failure> {
    let credentials = match layout.key_file() {
        Some(_) => Some(own_credentials(layout).await?),
        None => None,
    };
    let suggestions = suggest(layout, children, own);

    let mut out = Output::new();
    match format {
        Format::Json => {
            let nodes: Vec<_> = layout.members.iter().map(|member| node_json(layout, children, member)).collect();
            let credentials = credentials.map(|_| layout.credentials_file().display().to_string());
            out.json(&json!({ "cluster": layout.cluster, "credentials": credentials, "nodes": nodes, "suggestions": suggestions }))?;
        }
        Format::Text => {
            out.line(&wait::nodes_table(layout, |member| children.pid(member.id)))?;
            out.line("")?;
            print_links(&mut out, layout, credentials.as_ref()).await?;
            out.line("")?;
            print_suggestions(&mut out, &suggestions)?;
            out.line("")?;
            out.line("Press Ctrl-C to stop the cluster. Its data is kept.")?;
        }
    }
    out.flush()
}

fn node_json(layout: &Layout, children: &Children, member: &Member) -> Value {
    json!({
        "id": layout.id_of(member), "pid": children.pid(member.id),
        "http": member.http(), "grpc": member.grpc(), "peer": member.peer(), "admin": member.admin(),
        "kafka": member.kafka(),
        "data": layout.data_of(member).display().to_string(), "log": layout.log_of(member).display().to_string(),
    })
}

async fn print_links(out: &mut Output, layout: &Layout, credentials: Option<&Credentials>) -> Result<(), Failure> {
    let console = console_link::link(&layout.http_client(credentials)?).await;
    // The cluster runs, also if there is no link.
    out.line(&format!("Console: {}", console.unwrap_or_else(|error| error.to_string())))?;
    out.line(&format!("Routes:  http://{}/_corduroy/docs", layout.members[0].http()))?;
    if let Some(brokers) = layout.members.iter().map(Member::kafka).collect::<Option<Vec<_>>>() {
        out.line(&format!("Kafka:   {}", brokers.join(",")))?;
    }
    Ok(())
}

/// The commands to try on this cluster.
fn suggest(layout: &Layout, children: &Children, own: &[Suggestion]) -> Vec<Suggestion> {
    let pids = Vec::from_iter(layout.members.iter().filter_map(|member| children.pid(member.id)));
    let cluster = RunningCluster {
        program: program_name(),
        variables: layout.variables(default_credentials().as_deref()),
        runs_all_services: layout.members.iter().all(|member| member.services.is_none()),
        // The last node, because the links lead to the first one.
        spare_pid: pids.last().copied().filter(|_| pids.len() >= 3),
    };
    let mut suggestions = suggestions::for_cluster(own, &cluster);

    if layout.key_file().is_some() {
        // The token goes through a pipe, because other users of this machine can see the arguments of curl.
        let file = program::shell_word(&layout.credentials_file().to_string_lossy());
        let header = format!("sed -n 's/^token:/Authorization: Bearer/p' {file}");
        let request = format!("{header} | curl -H @- http://{}/_corduroy/cluster", layout.members[0].http());
        suggestions.push(Suggestion::new("Send your token over HTTP", &[&request]));
    }
    suggestions
}

fn print_suggestions(out: &mut Output, suggestions: &[Suggestion]) -> Result<(), Failure> {
    out.line("Try this in another terminal, in the same directory.")?;
    for Suggestion { title, commands } in suggestions {
        out.line(&format!("\n{title}:"))?;
        commands.iter().try_for_each(|command| out.line(&format!("  {command}")))?;
    }
    Ok(())
}

/// The credentials of the administrator [`ME`], with which commands on this machine connect. Creates them for a new
/// cluster.
async fn own_credentials(layout: &Layout) -> Result<Credentials, Failure> {
    let file = layout.credentials_file();
    let saved = match file.exists() {
        true => Some(Credentials::load(&file).map_err(Failure::usage)?),
        false => None,
    };
    let mut credentials = match &saved {
        Some(saved) => saved.clone(),
        None => {
            let admin = layout.admin(REQUEST_TIMEOUT)?;
            // An earlier run may have ended before it wrote the file.
            if admin.list_access().await?.iter().any(|access| access.name == ME) {
                admin.revoke_access(ME).await?;
            }
            admin.create_access(ME, &["admin".to_owned()], None).await?
        }
    };

    credentials.addresses = layout.addresses();
    // The ports may differ from those of the last run.
    if saved.is_none_or(|saved| saved.addresses != credentials.addresses) {
        folder::replace(&file, &credentials.to_text())?;
    }
    Ok(credentials)
}

/// This program as it was typed, for commands that people can copy.
pub(crate) fn program_name() -> String {
    std::env::args_os().next().map_or_else(|| program::name().into(), |name| name.to_string_lossy().into_owned())
}

/// Stops all nodes with SIGTERM. Kills them after [`STOP_TIMEOUT`], or at a second signal.
async fn stop(layout: &Layout, children: &mut Children, mut signals: Signals) -> Result<(), Failure> {
    eprintln!("stopping {} nodes", children.alive());
    children.terminate();

    let deadline = sleep(STOP_TIMEOUT);
    tokio::pin!(deadline);
    let mut killed = false;
    while children.alive() > 0 {
        tokio::select! {
            node_exit = children.next_exit() => if !node_exit.is_clean() {
                eprintln!("{}", node_exit.describe(layout));
            },
            () = signals.next() => {
                children.kill().await;
                return Err(Failure::new(exit::INTERRUPTED, "second signal: the nodes were killed"));
            }
            () = &mut deadline, if !killed => {
                killed = true;
                eprintln!("{} nodes did not stop within {STOP_TIMEOUT:?}; killing them", children.alive());
                children.kill().await;
            }
        }
    }

    eprintln!("stopped; the data is in {}", layout.dir.display());
    Ok(())
}

/// SIGINT and SIGTERM to this process. Nodes run in process groups of their own, so a Ctrl-C does not reach them.
pub struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Signals {
    /// Handles SIGINT and SIGTERM from now on. They no longer end the process.
    ///
    /// # Errors
    /// The system refuses a signal handler.
    pub fn listen() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(|error| Failure::start(format!("cannot listen to signals: {error}")));
        Ok(Signals { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
