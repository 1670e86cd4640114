//! One `corduroy node` process, started, signalled and stopped by a test.
use super::{Ports, TEST_TIMEOUT, http, wait_until};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::{
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    time::Instant,
};

/// The program without services. Tests of the log use it.
pub const CORDUROY: &str = env!("CARGO_BIN_EXE_test-corduroy");
/// The demo shop.
pub const SHOP: &str = env!("CARGO_BIN_EXE_test-shop");
/// `examples/counter`.
pub const COUNTER: &str = env!("CARGO_BIN_EXE_test-counter");

/// A command that runs [`CORDUROY`], without the `CORDUROY_*` variables of the test's environment, and without the
/// credentials in the home folder.
pub fn corduroy() -> Command {
    clean_command(CORDUROY)
}

/// As [`corduroy`], for another program.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CORDUROY_") {
            command.env_remove(name);
        }
    }
    command.env("HOME", "/").stdin(Stdio::null());
    command
}

/// Runs `corduroy` with these arguments, waits for its end, and returns its output.
pub fn run<I>(arguments: I) -> Output
where
    I: IntoIterator,
    I::Item: AsRef<OsStr>,
{
    corduroy().args(arguments).output().expect("the binary was built for this test")
}

/// Path of an example binary of this workspace.
///
/// # Panics
/// If it was not built: `cargo test` builds examples, but `cargo test --test NAME` does not.
pub fn example(name: &str) -> PathBuf {
    let program = Path::new(CORDUROY).with_file_name("examples").join(name);
    assert!(program.exists(), "{} does not exist; run cargo build --workspace --example {name}", program.display());
    program
}

/// Exit status of a node, with its log since it was last started.
#[derive(Debug)]
pub struct ProcessExit {
    /// Exit code or signal.
    pub status: ExitStatus,
    /// Everything the process wrote to standard output and standard error.
    pub stderr: String,
}

impl ProcessExit {
    /// Asserts the exit code, and that the log contains each of the texts.
    #[track_caller]
    pub fn assert(&self, code: i32, texts: &[&str]) {
        assert_eq!(self.status.code(), Some(code), "{self:#?}");
        for text in texts {
            assert!(self.stderr.contains(text), "{text:?} is missing in the log of the node:\n{}", self.stderr);
        }
    }
}

/// A node: its files, its ports, and its process while it runs.
#[derive(Debug)]
pub struct NodeProcess {
    /// Node id, from 1. The cluster may give another one to a node that [joins](NodeProcess::join).
    pub id: u64,
    /// The ports it listens on.
    pub ports: Ports,
    /// Data directory.
    pub data: PathBuf,
    config: PathBuf,
    log: PathBuf,
    /// Length of the log file when the process was last started. Bytes.
    log_start: u64,
    child: Option<Child>,
    /// Environment variables for the process.
    pub environment: Vec<(&'static str, String)>,
    /// File with the cluster key. `None`: the node runs without security.
    pub cluster_key: Option<PathBuf>,
    /// The program to start. Default: [`CORDUROY`].
    pub program: PathBuf,
    /// Flags with which it joins a running cluster. `None`: it starts the cluster with the others.
    pub join: Option<Vec<String>>,
}

impl NodeProcess {
    /// Creates a node without starting it. Its data directory and its log file are in `dir`.
    pub fn new(id: u64, ports: Ports, config: &Path, dir: &Path) -> Self {
        NodeProcess {
            id,
            ports,
            data: dir.join(format!("node-{id}")),
            config: config.to_owned(),
            log: dir.join(format!("node-{id}.log")),
            log_start: 0,
            child: None,
            environment: Vec::new(),
            cluster_key: None,
            program: CORDUROY.into(),
            join: None,
        }
    }

    /// Starts the process, without waiting until it is ready.
    pub fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Like [`NodeProcess::start`], with more command-line flags.
    pub fn start_with(&mut self, flags: &[&str]) {
        assert!(self.child.is_none(), "node {} is already running", self.id);
        let log: File = OpenOptions::new().create(true).append(true).open(&self.log).expect("a log file");
        self.log_start = log.metadata().expect("its size").len();
        let mut command = clean_command(&self.program);
        command.arg("node").arg("--config").arg(&self.config).arg("--data").arg(&self.data);
        command.args(["--log-format", "human"]);
        match &self.join {
            Some(flags) => command.args(flags),
            None => command.args(["--id", &self.id.to_string()]),
        };
        match &self.cluster_key {
            Some(file) => command.arg("--cluster-key").arg(file),
            None => command.arg("--insecure-dev"),
        };
        command.args(flags);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        let stdout = log.try_clone().expect("a second handle");
        self.child = Some(command.stdout(stdout).stderr(log).spawn().expect("the binary was built for this test"));
    }

    /// Process id.
    ///
    /// # Panics
    /// If the node is not running.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }

    /// Whether the process was started and neither killed nor waited for.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Waits until `/readyz` returns 200. Panics at once if the process exits instead.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        self.wait_for("ready", |status, _| status == 200);
    }

    /// Waits until the node has recovered its log. Without a quorum a node gets this far, but does not become ready.
    #[track_caller]
    pub fn wait_open(&mut self) {
        self.wait_for("open", |_, checks| checks.contains("[+] recovery"));
    }

    #[track_caller]
    fn wait_for(&mut self, what: &str, reached: impl Fn(u16, &str) -> bool) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let child = self.child.as_mut().expect("the node runs");
            if let Some(status) = child.try_wait().expect("it is our child") {
                panic!("node {} exited with {status} before it was {what}:\n{}", self.id, self.log_of_run());
            }
            let answer = http::get(self.ports.http, "/readyz?verbose");
            if answer.as_ref().is_ok_and(|(status, checks)| reached(*status, checks)) {
                return;
            }
            assert!(Instant::now() < deadline, "node {} is not {what}: {answer:?}\n{}", self.id, self.log_of_run());
            std::thread::sleep(std::time::Duration::from_millis(25));
        }
    }

    /// Kills the process with SIGKILL, and asserts that it is gone.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the node runs");
        child.kill().expect("it is our child and was not waited for");
        let status = child.wait().expect("it is our child");
        assert_eq!(status.code(), None, "node {} exited before it was killed: {status}", self.id);
    }

    /// Stops the process with SIGSTOP, and waits until it has stopped.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        wait_until("the process to stop", || if self.is_paused() { Ok(()) } else { Err("it runs".into()) });
    }

    /// Continues a paused process with SIGCONT, and waits until it runs.
    pub fn resume(&self) {
        assert!(self.is_paused(), "node {} is not paused:\n{}", self.id, self.log_tail());
        self.signal(Signal::CONT);
        wait_until("the process to run again", || if self.is_paused() { Err("it is stopped".into()) } else { Ok(()) });
    }

    fn is_paused(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(self.system_pid()), options), Ok(Some(status)) if status.stopped())
    }

    /// Sends SIGHUP: the node reads its cluster key again.
    pub fn reload(&self) {
        self.signal(Signal::HUP);
    }

    /// Sends SIGTERM. [`NodeProcess::wait`] returns how the process exited.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Waits until the process exits.
    #[track_caller]
    pub fn wait(&mut self) -> ProcessExit {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let child = self.child.as_mut().expect("the node runs");
        let status = loop {
            if let Some(status) = child.try_wait().expect("it is our child") {
                break status;
            }
            assert!(Instant::now() < deadline, "node {} does not exit:\n{}", self.id, self.log_of_run());
            std::thread::sleep(std::time::Duration::from_millis(25));
        };
        self.child = None;
        ProcessExit { status, stderr: self.log_of_run() }
    }

    /// Asserts that the process has not exited.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        let ended = self.child.as_mut().expect("the node runs").try_wait().expect("it is our child");
        assert!(ended.is_none(), "node {} exited with {ended:?}:\n{}", self.id, self.log_of_run());
    }

    /// Log of the process since it was last started.
    pub fn log_of_run(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        let start = usize::try_from(self.log_start).map_or(0, |start| start.min(bytes.len()));
        String::from_utf8_lossy(&bytes[start..]).into_owned()
    }

    /// The last 40 lines of the log file, which has all runs of this node.
    pub fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    fn signal(&self, signal: Signal) {
        // The child has not been waited for, so the system cannot have given its id to another process.
        kill_process(self.system_pid(), signal).expect("it is our child");
    }

    fn system_pid(&self) -> Pid {
        Pid::from_child(self.child.as_ref().expect("the node runs"))
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that it has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Resident memory of a process in bytes. `None` if `/proc` does not report it.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib << 10)
}
