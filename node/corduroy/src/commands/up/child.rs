//! Starts, watches and stops the node processes of `corduroy up`, and explains why one has ended.
use super::{
    folder,
    layout::{Layout, Member},
};
use crate::{
    commands::node::replacement,
    exit::{self, Failure},
};
use futures::future::select_all;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    future::pending,
    io::{Read as _, Seek as _, SeekFrom},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    path::Path,
    process::{ExitStatus, Stdio},
};
use tokio::process::{Child, ChildStdin, Command};

/// Environment variables that set flags of `corduroy node`. They are removed: this process passes all flags.
const NODE_VARIABLES: &[&str] = &[
    "CORDUROY_CONFIG",
    "CORDUROY_ID",
    "CORDUROY_CLUSTER_KEY",
    "CORDUROY_CLUSTER_ID",
    "CORDUROY_DATA",
    "CORDUROY_PEERS",
    "CORDUROY_JOIN",
    "CORDUROY_ADDRESS",
    "CORDUROY_SERVICES",
    "CORDUROY_LISTEN_HTTP",
    "CORDUROY_LISTEN_GRPC",
    "CORDUROY_LISTEN_PEER",
    "CORDUROY_LISTEN_ADMIN",
    "CORDUROY_LISTEN_KAFKA",
    "CORDUROY_KAFKA_LISTEN",
    "CORDUROY_INSECURE_DEV",
];

/// Those of the [`NODE_VARIABLES`] that are set in this process.
pub(super) fn ignored_variables() -> impl Iterator<Item = &'static str> {
    NODE_VARIABLES.iter().copied().filter(|variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty()))
}

/// Number of bytes at the end of a log file that are searched.
const TAIL: u64 = 16 << 10;

/// All running node processes. They are killed when this is dropped.
#[derive(Default)]
pub(super) struct Children {
    /// By id of the node.
    running: BTreeMap<u64, RunningNode>,
}

struct RunningNode {
    process: Child,
    /// Kept open: a closed standard input tells the node that its parent has ended.
    _stdin: Option<ChildStdin>,
}

/// The end of a node process. `status` is `None` if the system did not report it.
#[derive(Debug)]
pub(super) struct NodeExit {
    pub(super) id: u64,
    status: Option<ExitStatus>,
}

impl Children {
    /// Starts a process for each node that already belongs to the cluster. Nodes that still have to join are started later.
    pub(super) fn spawn(layout: &Layout) -> Result<Self, Failure> {
        let mut children = Children::default();
        for member in layout.members.iter().filter(|member| layout.id_of(member).is_some()) {
            children.start(layout, member)?;
        }
        Ok(children)
    }

    /// Starts the process of one node, which must not be running.
    pub(super) fn start(&mut self, layout: &Layout, member: &Member) -> Result<(), Failure> {
        let mut process = start(layout, member)
            .map_err(|error| Failure::start(format!("cannot start the process of node {}: {error}", member.id)))?;
        let _stdin = process.stdin.take();
        self.running.insert(member.id, RunningNode { process, _stdin });
        Ok(())
    }

    /// Number of running nodes.
    pub(super) fn alive(&self) -> usize {
        self.running.len()
    }

    pub(super) fn pid(&self, id: u64) -> Option<u32> {
        self.running.get(&id).and_then(|node| node.process.id())
    }

    /// Waits for the next node to end. Waits forever if none is running.
    pub(super) async fn next_exit(&mut self) -> NodeExit {
        if self.running.is_empty() {
            return pending().await;
        }

        let exits = self
            .running
            .iter_mut()
            .map(|(id, node)| Box::pin(async move { NodeExit { id: *id, status: node.process.wait().await.ok() } }));
        let node_exit = select_all(exits).await.0;
        self.running.remove(&node_exit.id);
        node_exit
    }

    /// Sends SIGTERM to all nodes. [`Children::next_exit`] reports their ends.
    pub(super) fn terminate(&self) {
        // Until `next_exit` reports the end of a node, no other process can get its id.
        for pid in self.running.keys().filter_map(|id| Pid::from_raw(self.pid(*id)?.cast_signed())) {
            // Fails if the node has just ended.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Sends SIGKILL to all nodes and waits until they have ended.
    pub(super) async fn kill(&mut self) {
        for node in self.running.values_mut() {
            // Fails if the node has just ended.
            let _ = node.process.start_kill();
        }

        while !self.running.is_empty() {
            self.next_exit().await;
        }
    }
}

/// Starts the process of a node, which writes to its log file.
fn start(layout: &Layout, member: &Member) -> std::io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(layout.arguments(member));
    supervise(command.as_std_mut());

    let path = layout.log_of(member);
    let log = folder::append(&path)?;
    command.args(["--log-format", "json", "--output"]).arg(path);
    command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()
}

/// Makes a node end when this process does. The caller must keep the node's standard input open. The node gets its own process group,
/// so that it does not see a Ctrl-C in the terminal.
pub(crate) fn supervise(command: &mut std::process::Command) {
    command.arg("--exit-with-parent").stdin(Stdio::piped()).process_group(0);
    for variable in NODE_VARIABLES {
        command.env_remove(variable);
    }
    command.env_remove("CORDUROY_FORMAT");
}

/// Whether a node has ended without an error: after SIGTERM, or because it has left the cluster.
pub(crate) fn is_clean(status: ExitStatus) -> bool {
    status.success() || status.code() == Some(exit::REMOVED_CHILD)
}

impl NodeExit {
    pub(super) fn is_clean(&self) -> bool {
        self.status.is_some_and(is_clean)
    }

    /// Halt reason, exit code or signal, as text.
    pub(super) fn reason(&self) -> String {
        self.status.map_or_else(|| "ended with an unknown status".to_owned(), describe_status)
    }

    /// Exit code for `up` if this is why it ends.
    pub(super) fn exit_code(&self) -> i32 {
        self.status.and_then(|status| status.code()).filter(|_| !self.is_clean()).unwrap_or(exit::FAILED)
    }

    /// Whether the node has ended because it has left the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.status.is_some_and(|status| status.code() == Some(exit::REMOVED_CHILD))
    }

    /// Reason of the exit, last line of the log, and the command that starts the node again or replaces it.
    pub(super) fn describe(&self, layout: &Layout) -> String {
        let member = layout.member(self.id);
        let id = layout.id_of(member).unwrap_or(self.id);
        if self.is_removed() {
            return format!("node {id} has left the cluster; {} may be deleted", layout.data_of(member).display());
        }

        // The newest file may have just been created.
        let mut logs = [layout.log_of(member), folder::previous_log_of(&layout.dir, self.id)].into_iter();
        let mut text = format!("node {id} {}", self.reason());
        // After SIGKILL, the log says nothing about the reason.
        let was_killed = self.status.and_then(|status| status.signal()) == Some(Signal::KILL.as_raw());
        if !was_killed && let Some((line, log)) = logs.find_map(|log| Some((last_line(&log)?, log))) {
            text += &format!("\n  last line of {}: {line}", log.display());
        }

        if replacement::is_needed(self.exit_code())
            && let Some(advice) = tail(&layout.log_of(member)).as_deref().and_then(replacement::advice_in)
        {
            return format!("{text}\n{advice}");
        }

        let program = super::program_name();
        let arguments = layout.arguments(member).join(OsStr::new(" "));
        text + &format!("\n  to start it again: {program} {}", arguments.display())
    }
}

pub(crate) fn describe_status(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(0), _) => "ended with exit code 0".to_owned(),
        (Some(exit::REMOVED_CHILD), _) => "has left the cluster".to_owned(),
        (Some(code), _) => match exit::halt_name(code) {
            Some(name) => format!("halted: {name} (exit code {code})"),
            None => format!("ended with exit code {code}"),
        },
        (None, Some(signal)) => format!("was killed by {}", signal_name(signal)),
        (None, None) => "ended".to_owned(),
    }
}

fn signal_name(signal: i32) -> String {
    let name = match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        4 => "SIGILL",
        6 => "SIGABRT",
        8 => "SIGFPE",
        9 => "SIGKILL",
        11 => "SIGSEGV",
        13 => "SIGPIPE",
        14 => "SIGALRM",
        15 => "SIGTERM",
        other => return format!("signal {other}"),
    };
    format!("{name} (signal {signal})")
}

/// The end of a log file.
fn tail(log: &Path) -> Option<String> {
    let mut file = std::fs::File::open(log).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL))).ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;
    Some(String::from_utf8_lossy(&tail).into_owned())
}

/// The last line of a log file that is not empty. If it is JSON, only its message.
pub(crate) fn last_line(log: &Path) -> Option<String> {
    let tail = tail(log)?;
    let line = tail.lines().rev().find(|line| !line.trim().is_empty())?;
    let parsed: Option<serde_json::Value> = serde_json::from_str(line).ok();
    let message = parsed.as_ref().and_then(|json| json.get("message")?.as_str());
    Some(message.unwrap_or(line).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_is_described_by_halt_name_code_or_signal() {
        assert_eq!(describe_status(ExitStatus::from_raw(72 << 8)), "halted: DATA_LOSS (exit code 72)");
        assert_eq!(describe_status(ExitStatus::from_raw(5 << 8)), "ended with exit code 5");
        assert_eq!(describe_status(ExitStatus::from_raw(9)), "was killed by SIGKILL (signal 9)");
        assert_eq!(describe_status(ExitStatus::from_raw(0)), "ended with exit code 0");
    }

    #[test]
    fn exit_is_described_by_the_previous_log_if_the_newest_is_empty() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::single(dir.path().to_owned(), false);
        let newest = dir.path().join("node-1.log");
        let previous = dir.path().join("node-1.log.1");
        std::fs::write(newest, "").expect("written");
        std::fs::write(&previous, "{\"message\":\"the disk failed\"}\n").expect("written");
        let text = NodeExit { id: 1, status: None }.describe(&layout);
        assert!(text.contains(&format!("last line of {}: the disk failed\n", previous.display())), "{text}");
        let killed = NodeExit { id: 1, status: Some(ExitStatus::from_raw(9)) }.describe(&layout);
        assert!(!killed.contains("last line"), "{killed}");
    }

    #[test]
    fn removed_or_damaged_node_is_not_to_be_started_again() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::single(dir.path().to_owned(), false);
        let describe = |code: i32, log: &str| {
            std::fs::write(dir.path().join("node-1.log"), log).expect("written");
            NodeExit { id: 1, status: Some(ExitStatus::from_raw(code << 8)) }.describe(&layout)
        };
        let left = describe(exit::REMOVED_CHILD, "");
        assert!(left.starts_with("node 1 has left the cluster") && left.ends_with("node-1 may be deleted"), "{left}");
        assert!(describe(0, "{\"message\":\"stopped\"}\n").contains("to start it again"));

        let advice = format!("{}\n    mv node-1 node-1.damaged && corduroy node --join a:1", replacement::KEEP);
        let lost = describe(72, &format!("corduroy: halted: DATA_LOSS\n{advice}\n{{\"message\":\"halted\"}}\n"));
        assert!(lost.ends_with(&format!("node-1.log: halted\n{advice}")), "{lost}");
    }

    #[test]
    fn last_line_of_a_log_is_its_message() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = dir.path().join("log");
        std::fs::write(&log, "{\"level\":\"INFO\",\"message\":\"the node is up\"}\n\n").expect("written");
        assert_eq!(last_line(&log).as_deref(), Some("the node is up"));
        std::fs::write(&log, "{\"message\":\"first\"}\nerror: port in use\n").expect("written");
        assert_eq!(last_line(&log).as_deref(), Some("error: port in use"));
        assert_eq!(last_line(&dir.path().join("none")), None);
    }
}
