//! A cluster started with `corduroy up`, on free ports.
use super::{CORDUROY, isolated_command};
use corduroy_log::world::real::reserve_ports;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{BufRead as _, BufReader},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// Kinds of ports: name, default port minus the node's id, and offset from [`Up::base`] in tests.
pub const PORTS: [(&str, u16, u16); 4] =
    [("http", 8000, 0), ("grpc", 7000, 10), ("peer", 7100, 20), ("admin", 7200, 30)];

/// How long nodes may take to exit after `up` was killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A running `corduroy up`.
pub struct Up {
    /// The `corduroy up` process.
    pub child: Child,
    /// Its standard output after the line in [`Up::ready`].
    pub out: BufReader<ChildStdout>,
    /// First port; see [`PORTS`].
    pub base: u16,
    /// JSON object that `up` printed when the cluster was ready.
    pub ready: Value,
    program: &'static str,
    dir: TempDir,
}

impl Up {
    /// Starts three nodes without services, and waits until they are ready.
    pub fn start() -> Self {
        Self::of(CORDUROY, &[])
    }

    /// Starts a cluster of a program with these flags of `up`, and waits until it is ready.
    pub fn of(program: &'static str, more: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let base = free_base();
        let (child, out) = spawn(program, base, dir.path(), more);
        let mut up = Up { child, out, base, ready: Value::Null, program, dir };
        up.wait_ready();
        up
    }

    /// Starts the same cluster again after [`Up::stop`].
    pub fn restart(&mut self, more: &[&str]) {
        (self.child, self.out) = self.spawn(more);
        self.wait_ready();
    }

    /// Starts another `up` with the same ports and data directory.
    pub fn spawn(&self, more: &[&str]) -> (Child, BufReader<ChildStdout>) {
        spawn(self.program, self.base, self.dir(), more)
    }

    fn wait_ready(&mut self) {
        let mut line = String::new();
        self.out.read_line(&mut line).expect("readable");
        if line.is_empty() {
            let status = self.child.wait().expect("it was started");
            panic!("corduroy up exited ({status}): {}", self.errors());
        }
        self.ready = serde_json::from_str(&line).expect("one JSON object");
    }

    /// The temporary directory of this cluster.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Data directory of the cluster; `.corduroy` is also the default of `up`.
    pub fn data(&self) -> PathBuf {
        self.dir().join(".corduroy")
    }

    /// Process id of a node. Node ids start at 1.
    pub fn pid(&self, node: usize) -> u32 {
        u32::try_from(self.ready["nodes"][node - 1]["pid"].as_u64().expect("a pid")).expect("a pid")
    }

    /// A command of its program that connects to this cluster.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = isolated_command(self.program);
        command.args(arguments).envs(self.addresses());
        command
    }

    /// Environment variables with the addresses of the nodes, such as `CORDUROY_HTTP`.
    pub fn addresses(&self) -> impl Iterator<Item = (String, String)> {
        let nodes = self.ready["nodes"].as_array().expect("a list");
        ["http", "grpc", "admin"].into_iter().map(move |name| {
            let addresses: Vec<&str> = nodes.iter().filter_map(|node| node[name].as_str()).collect();
            (format!("CORDUROY_{}", name.to_uppercase()), addresses.join(","))
        })
    }

    /// Standard error of `up` so far.
    pub fn errors(&self) -> String {
        fs::read_to_string(self.dir().join("up.err")).unwrap_or_default()
    }

    /// Sends a signal to `up`.
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().cast_signed()).expect("not zero");
        kill_process(pid, signal).expect("up runs");
    }

    /// Sends SIGINT, as Ctrl-C does, and waits for the exit.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::INT);
        self.child.wait().expect("it ends")
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        // The nodes exit when `up` does.
        let _ = self.child.kill();
        let _ = self.child.wait();
        await_exit_of_nodes(&self.data());
        if thread::panicking() {
            eprintln!("standard error of corduroy up:\n{}", self.errors());
        }
    }
}

/// Waits until no node has its directory locked. One that still writes its last checkpoint would keep it from being deleted.
fn await_exit_of_nodes(data: &Path) {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    for lock in entries.filter_map(|entry| File::open(entry.path().join("LOCK")).ok()) {
        while lock.try_lock().is_err() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(25));
        }
    }
}

fn spawn(program: &str, base: u16, dir: &Path, more: &[&str]) -> (Child, BufReader<ChildStdout>) {
    let errors = fs::OpenOptions::new().create(true).append(true).open(dir.join("up.err")).expect("a file");
    let mut command = isolated_command(program);
    command.args(["up", "--format", "json", "--data"]).arg(dir.join(".corduroy"));
    // Variables may have any bytes. Nodes must start nevertheless.
    command.env("NOT_UTF8", OsStr::from_bytes(b"\xa3"));
    for (name, _, above) in PORTS {
        command.args([format!("--{name}-port"), (base + above).to_string()]);
    }
    let mut child =
        command.args(more).stdout(Stdio::piped()).stderr(errors).spawn().expect("the binary was built for this test");
    let out = BufReader::new(child.stdout.take().expect("piped"));
    (child, out)
}

/// Returns the first of 40 consecutive free ports.
pub fn free_base() -> u16 {
    reserve_ports(40).expect("free ports")
}
