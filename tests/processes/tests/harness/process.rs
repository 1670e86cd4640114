//! The programs that tests start, and assertions about their processes.
use super::{TEST_TIMEOUT, http};
use corduroy::cluster::{NodeExit, NodeProcess, Ports, isolated_command};
use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::{Duration, Instant},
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
    isolated_command(CORDUROY)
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

/// Four ports that no other test gets.
pub fn free_ports() -> Ports {
    Ports::unused().expect("free ports")
}

/// Assertions about the end of a node.
pub trait AssertExit {
    /// Asserts the exit code, and that the log contains each of the texts.
    fn assert(&self, code: i32, texts: &[&str]);
}

impl AssertExit for NodeExit {
    #[track_caller]
    fn assert(&self, code: i32, texts: &[&str]) {
        assert_eq!(self.status.code(), Some(code), "{self:#?}");
        for text in texts {
            assert!(self.log.contains(text), "{text:?} is missing in the log of the node:\n{}", self.log);
        }
    }
}

/// Starts of a node, and waits for it, that fail the test with its log.
pub trait AssertNode {
    /// Starts the process, without waiting until it is ready.
    fn start(&mut self) {
        self.start_with(&[]);
    }

    /// As `start`, with more flags.
    fn start_with(&mut self, flags: &[&str]);

    /// Waits until `/readyz` returns 200.
    fn wait_ready(&mut self);

    /// Waits until the node has recovered its log. Without a quorum a node gets this far, but does not become ready.
    fn wait_open(&mut self);

    /// Waits until the process exits.
    fn wait(&mut self) -> NodeExit;

    /// Kills the process with SIGKILL, and asserts that this is what has ended it.
    fn kill(&mut self);

    /// Asserts that the process has not exited.
    fn assert_alive(&mut self);
}

impl AssertNode for NodeProcess {
    #[track_caller]
    fn start_with(&mut self, flags: &[&str]) {
        self.spawn(flags).unwrap();
    }

    #[track_caller]
    fn wait_ready(&mut self) {
        wait_for_readiness(self, "ready", |status, _| status == 200);
    }

    #[track_caller]
    fn wait_open(&mut self) {
        wait_for_readiness(self, "open", |_, checks| checks.contains("[+] recovery"));
    }

    #[track_caller]
    fn wait(&mut self) -> NodeExit {
        assert!(self.is_running(), "node {} does not run", self.id);
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            if let Some(exit) = self.try_wait() {
                return exit;
            }
            assert!(Instant::now() < deadline, "node {} does not exit:\n{}", self.id, self.log_of_run());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[track_caller]
    fn kill(&mut self) {
        self.start_kill();
        let exit = self.wait();
        assert_eq!(exit.status.code(), None, "the node exited before it was killed: {exit:#?}");
    }

    #[track_caller]
    fn assert_alive(&mut self) {
        assert!(self.is_running(), "node {} does not run", self.id);
        if let Some(exit) = self.try_wait() {
            panic!("node {} {}:\n{}", self.id, exit.reason(), exit.log);
        }
    }
}

/// Waits until the status and the text of `/readyz` are as wanted. Panics at once if the process exits.
#[track_caller]
fn wait_for_readiness(node: &mut NodeProcess, what: &str, is_reached: impl Fn(u16, &str) -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        node.assert_alive();
        let answer = http::get(node.ports.http, "/readyz?verbose");
        if answer.as_ref().is_ok_and(|(status, checks)| is_reached(*status, checks)) {
            return;
        }

        assert!(Instant::now() < deadline, "node {} is not {what}: {answer:?}\n{}", node.id, node.log_of_run());
        std::thread::sleep(Duration::from_millis(25));
    }
}

/// Resident memory of a process in bytes. `None` if `/proc` does not report it.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib << 10)
}
