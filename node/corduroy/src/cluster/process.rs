//! One node as a child process.
use crate::{
    commands::up::child::{describe_status, is_clean, last_line, supervise},
    exit::Failure,
};
use corduroy_log::world::real::reserve_ports;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, OpenOptions},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

/// The ports on which a node listens, on loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// HTTP: the routes of the program, health checks and metrics.
    pub http: u16,
    /// gRPC for clients.
    pub grpc: u16,
    /// Connections from other nodes.
    pub peer: u16,
    /// gRPC for operators.
    pub admin: u16,
}

impl Ports {
    /// Four ports as from [`unused_port`].
    ///
    /// # Errors
    /// There are too few free ports.
    pub fn unused() -> Result<Self, Failure> {
        let first = reserve(4)?;
        Ok(Ports { http: first, grpc: first + 1, peer: first + 2, admin: first + 3 })
    }

    fn by_name(&self) -> [(&'static str, u16); 4] {
        [("http", self.http), ("grpc", self.grpc), ("peer", self.peer), ("admin", self.admin)]
    }

    /// The flags of the command `node` with which it listens on these ports.
    pub fn listen_flags(&self) -> Vec<String> {
        self.by_name().map(|(name, port)| format!("--listen-{name}={}", address(port))).into()
    }
}

/// A port on loopback that no other temporary cluster gets until this process ends.
///
/// # Errors
/// No port is free.
pub fn unused_port() -> Result<u16, Failure> {
    reserve(1)
}

fn reserve(count: u16) -> Result<u16, Failure> {
    reserve_ports(count).map_err(|error| Failure::start(format!("cannot choose a port: {error}")))
}

pub(super) fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Beginnings of the variables with which a node sends data to other hosts: to a backup store, or to a collector of traces.
const OUTBOUND_VARIABLES: [&str; 2] = ["CORDUROY_BACKUP_", "OTEL_"];

/// A command without the `CORDUROY_` and `OTEL_` variables of this process, and without the credentials in its home folder. So it
/// cannot reach a cluster, a store or a collector that the user has configured.
pub fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    remove_variables(&mut command, &["CORDUROY_"]);
    remove_variables(&mut command, &OUTBOUND_VARIABLES);
    command.env("HOME", "/").stdin(Stdio::null());
    command
}

fn remove_variables(command: &mut Command, prefixes: &[&str]) {
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

/// A node: its files, its ports, and its process while it runs. Changes of the fields take effect at its next start.
///
/// **Invariant**: a signal goes only to a child that was not waited for, so it cannot reach another process with the same id. Dropping
/// this kills the process.
#[derive(Debug)]
pub struct NodeProcess {
    /// Number of the node, from 1. It is also its id, unless the node [joins](NodeProcess::join).
    pub id: u64,
    /// The ports that it listens on.
    pub ports: Ports,
    /// Data directory.
    pub data: PathBuf,
    /// Configuration file.
    pub config: PathBuf,
    /// The program to start. `None`: the one that runs. In a test, set it to `env!("CARGO_BIN_EXE_NAME")`.
    pub program: Option<PathBuf>,
    /// File with the cluster key. `None`: the node runs without security.
    pub cluster_key: Option<PathBuf>,
    /// Flags with which it joins a running cluster. `None`: it starts the cluster with the others.
    pub join: Option<Vec<String>>,
    /// Environment variables by name, such as those of settings.
    pub environment: BTreeMap<String, String>,
    /// Start it as an init system does: it inherits no settings from this process, and would outlive a crash of it. Default: `false`.
    pub is_standalone: bool,
    /// The services that it runs, as the configuration of the cluster lists them. `None`: all.
    pub(super) services: Option<Vec<String>>,
    log: PathBuf,
    /// Length of the log file in bytes when the process was last started.
    log_start: usize,
    child: Option<Child>,
}

impl NodeProcess {
    /// Creates a node without starting it. Its data directory, its log file and `cluster.toml` are in `dir`.
    pub fn new(id: u64, ports: Ports, dir: &Path) -> Self {
        NodeProcess {
            id,
            ports,
            data: dir.join(format!("node-{id}")),
            config: dir.join(super::CONFIG_FILE),
            program: None,
            cluster_key: None,
            join: None,
            environment: BTreeMap::new(),
            is_standalone: false,
            services: None,
            log: dir.join(format!("node-{id}.log")),
            log_start: 0,
            child: None,
        }
    }

    /// Its HTTP address.
    pub fn http(&self) -> String {
        address(self.ports.http)
    }

    /// Its address for gRPC clients.
    pub fn grpc(&self) -> String {
        address(self.ports.grpc)
    }

    /// Its address for operators.
    pub fn admin(&self) -> String {
        address(self.ports.admin)
    }

    /// Starts the process with these further flags, without waiting until it is ready.
    ///
    /// # Errors
    /// The process cannot be started, or runs already.
    pub fn spawn(&mut self, flags: &[&str]) -> Result<(), Failure> {
        let spawned = match self.child {
            Some(_) => Err(io::Error::other("it runs already")),
            None => self.command().and_then(|mut command| command.args(flags).spawn()),
        };

        let id = self.id;
        self.child = Some(spawned.map_err(|error| Failure::start(format!("cannot start node {id}: {error}")))?);
        Ok(())
    }

    fn command(&mut self) -> io::Result<Command> {
        let program = self.program.clone().map_or_else(std::env::current_exe, Ok)?;
        let mut command = if self.is_standalone { isolated_command(program) } else { Command::new(program) };

        command.arg("node").arg("--config").arg(&self.config).arg("--data").arg(&self.data);
        match &self.join {
            Some(flags) => command.args(flags),
            None => command.args(["--id", &self.id.to_string()]),
        };
        match &self.cluster_key {
            Some(file) => command.arg("--cluster-key").arg(file),
            None => command.arg("--insecure-dev"),
        };
        if !self.is_standalone {
            supervise(&mut command);
            remove_variables(&mut command, &OUTBOUND_VARIABLES);
        }
        command.envs(&self.environment);

        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        self.log_start = usize::try_from(log.metadata()?.len()).unwrap_or(usize::MAX);
        command.args(["--log-format", "human"]).stdout(log.try_clone()?).stderr(log);
        Ok(command)
    }

    /// The process id. `None`: it was not started, or its end was reported.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether the process was started, and its end was not reported yet.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Reports the end of the process, once. `None`: it still runs, or was not started.
    pub fn try_wait(&mut self) -> Option<NodeExit> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(NodeExit { id: self.id, status, log: self.log_of_run(), log_file: self.log.clone() })
    }

    /// Sends SIGKILL, as `kill -9` does. [`NodeProcess::try_wait`] reports the end.
    pub fn start_kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Sends SIGTERM, for a clean shutdown. [`NodeProcess::try_wait`] reports the end.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGHUP: the node reads its cluster key again.
    pub fn reload(&self) {
        self.signal(Signal::HUP);
    }

    /// Stops the process with SIGSTOP, and waits until it has stopped or ended. Returns whether it has stopped.
    pub fn pause(&self) -> bool {
        self.signal(Signal::STOP);
        self.has_stopped(WaitIdOptions::EXITED)
    }

    /// Continues the process with SIGCONT. Returns whether it was paused.
    pub fn resume(&self) -> bool {
        let was_paused = self.has_stopped(WaitIdOptions::NOHANG);
        self.signal(Signal::CONT);
        was_paused
    }

    fn has_stopped(&self, options: WaitIdOptions) -> bool {
        let Some(child) = &self.child else { return false };
        let options = options | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
        let status = rustix::io::retry_on_intr(|| waitid(WaitId::Pid(Pid::from_child(child)), options));
        matches!(status, Ok(Some(status)) if status.stopped())
    }

    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            // This fails only if the process has just ended.
            kill_process(Pid::from_child(child), signal).ok();
        }
    }

    /// What the process has written since it was last started.
    pub fn log_of_run(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// The last 40 lines that the node has written, in any of its runs.
    pub fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.start_kill();
        if let Some(child) = &mut self.child {
            child.wait().ok();
        }
    }
}

/// The end of a node's process.
#[derive(Debug)]
pub struct NodeExit {
    /// [`NodeProcess::id`].
    pub id: u64,
    /// Exit code or signal.
    pub status: ExitStatus,
    /// What the process wrote to standard output and standard error.
    pub log: String,
    log_file: PathBuf,
}

impl NodeExit {
    /// Whether the node has ended without an error: after SIGTERM, or because it has left the cluster.
    pub fn is_clean(&self) -> bool {
        is_clean(self.status)
    }

    /// Halt reason, exit code or signal, as text.
    pub fn reason(&self) -> String {
        describe_status(self.status)
    }

    pub(super) fn describe(&self) -> String {
        let line = last_line(&self.log_file).unwrap_or_default();
        format!("node {} {}\n  last line of {}: {line}", self.id, self.reason(), self.log_file.display())
    }
}
