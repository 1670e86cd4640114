//! Runs the commands of a page, and compares their output with the page.
use super::PROGRAMS;
use crate::harness::{PORTS, TEST_TIMEOUT, Up, isolated_command};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use std::{
    fs::{self, File},
    os::unix::{fs::symlink, process::CommandExt as _},
    process::{Child, ExitStatus},
    time::{Duration, Instant},
};

/// A shell in the folder of a cluster.
pub struct Shell {
    up: Up,
    is_up: bool,
}

impl Shell {
    /// Starts a cluster of a program.
    pub fn start(program: &'static str) -> Self {
        let shell = Shell { up: Up::of(program, &[]), is_up: true };
        let at = |name| shell.up.dir().join(name);
        fs::create_dir(at("bin")).expect("a new folder");
        for (name, program) in PROGRAMS {
            symlink(program, at("bin").join(name)).expect("a new name");
        }
        // curl must fail if the status is 400 or more.
        fs::write(at(".curlrc"), "fail-with-body\nshow-error\nnoproxy = *\n").expect("a new file");
        // Keeps the variables that commands set.
        fs::write(at(".shell"), "").expect("a new file");
        shell
    }

    /// Runs a command, and compares the result with its comment and with the output that the page shows. Returns a
    /// description of any difference.
    pub fn run(&mut self, text: &str, expected_output: Option<&str>) -> Result<(), String> {
        let (command, comment) = text.split_once(" #").unwrap_or((text, ""));
        let is_start = PROGRAMS.iter().any(|(name, _)| command.trim() == format!("{name} up"));
        let is_stopped = comment.contains("after Ctrl-C");
        if self.is_up && (is_start || is_stopped) {
            self.up.stop();
            self.is_up = false;
        }
        if !self.is_up && (is_start || !is_stopped) {
            self.up.restart(&[]);
            self.is_up = true;
        }
        if is_start {
            return Ok(());
        }
        let endless = comment.contains("until Ctrl-C");
        let (status, out, err) = self.execute(&self.with_real_values(command), endless)?;
        let number = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok();
        let refusal: Option<i32> = number(comment.trim_start()).filter(|status| (400..600).contains(status));
        let code = comment.split_once("exit code ").and_then(|(_, code)| number(code));
        let is_right = match (refusal, code) {
            _ if endless => status.is_none(),
            (Some(refusal), _) => err.contains(&format!("returned error: {refusal}")),
            (None, code) => status.is_some_and(|status| status.code() == Some(code.unwrap_or(0))),
        };
        if is_right && expected_output.is_none_or(|shown| matches_output(shown, &out)) {
            return Ok(());
        }
        Err(format!("{status:?}\nstandard output: {out}\nstandard error: {err}"))
    }

    /// Replaces the default ports by those of the cluster, and `PID` by the process of a leader.
    fn with_real_values(&self, command: &str) -> String {
        let mut command = command.to_owned();
        for (_, usual, above) in PORTS {
            for node in 1..=3 {
                command = command.replace(&format!(":{}", usual + node), &format!(":{}", self.up.base + above + node));
            }
        }
        if command.contains("PID") {
            command = command.replace("PID", &self.leader().to_string());
        }
        command
    }

    /// Process id of the node that leads `clicks/0`.
    fn leader(&self) -> u32 {
        let described = self.up.command(&["topics", "describe", "clicks", "--format", "json"]).output();
        let described: Value = serde_json::from_slice(&described.expect("it runs").stdout).expect("a topic");
        let leader = described["partitions"][0]["leader"].as_u64().expect("the partition has a leader");
        self.up.pid(usize::try_from(leader).expect("1, 2 or 3"))
    }

    /// Runs a command with bash. With `until_output`, stops it once it has printed something. Returns its exit status
    /// (`None`: it was stopped), standard output and standard error.
    fn execute(&self, command: &str, until_output: bool) -> Result<(Option<ExitStatus>, String, String), String> {
        let script = format!("set -a -o pipefail\n. ./.shell\n{command}\ncode=$?\nexport -p >.shell\nexit $code");
        let at = |name| self.up.dir().join(name);
        let path = format!("{}:{}", at("bin").display(), std::env::var("PATH").expect("there is one"));
        let mut bash = isolated_command("bash");
        bash.args(["-c", &script]).current_dir(self.up.dir()).process_group(0);
        bash.env("PATH", path).env("HOME", self.up.dir()).env("CURL_HOME", self.up.dir()).envs(self.up.addresses());
        bash.stdout(File::create(at("out")).expect("a file")).stderr(File::create(at("err")).expect("a file"));
        let mut child = bash.spawn().expect("bash is there");
        let printed = || fs::metadata(at("out")).is_ok_and(|file| file.len() > 0);
        let mut interrupted = false;
        let deadline = Instant::now() + TEST_TIMEOUT;
        let read = |name| String::from_utf8_lossy(&fs::read(at(name)).unwrap_or_default()).into_owned();
        loop {
            if let Some(status) = child.try_wait().expect("it is our child") {
                return Ok(((!interrupted).then_some(status), read("out"), read("err")));
            }
            if until_output && !interrupted && printed() {
                // A command that fails prints an error and then ends by itself.
                std::thread::sleep(Duration::from_millis(100));
                interrupted = child.try_wait().expect("it is our child").is_none();
                if interrupted {
                    // Not SIGINT: processes ignore it if the tests run in the background.
                    signal(&child, Signal::TERM);
                }
            }
            if Instant::now() > deadline {
                signal(&child, Signal::KILL);
                let _ = child.wait();
                return Err(format!("timeout\nstandard output: {}\nstandard error: {}", read("out"), read("err")));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Signals the shell and all processes it has started.
fn signal(child: &Child, signal: Signal) {
    let group = Pid::from_raw(child.id().cast_signed()).expect("not zero");
    // The processes may have ended by now.
    let _ = kill_process_group(group, signal);
}

/// Whether the output equals what a page shows, except for numbers, whitespace and omitted parts (`...`).
fn matches_output(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (normalize(shown), normalize(printed));
    let mut parts = shown.split("...").map(str::trim);
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = printed.strip_prefix(first) else { return false };
    let parts: Vec<&str> = parts.collect();
    let Some((last, between)) = parts.split_last() else { return rest.is_empty() };
    for part in between {
        let Some((_, behind)) = rest.split_once(part) else { return false };
        rest = behind;
    }
    rest.ends_with(last)
}

/// Replaces each number by `0`, and each run of whitespace by one space.
fn normalize(text: &str) -> String {
    let mut chars: Vec<char> = text.trim().chars().collect();
    for c in &mut chars {
        match *c {
            '0'..='9' => *c = '0',
            blank if blank.is_whitespace() => *c = ' ',
            _ => {}
        }
    }
    chars.dedup_by(|next, c| next == c && ['0', ' '].contains(c));
    chars.into_iter().collect()
}

#[test]
fn documented_output_may_differ_in_numbers_and_ellipses() {
    assert!(matches_output("{\"offset\":7}\n", "{\"offset\":123}\n"));
    assert!(matches_output("a  1\n...\nz 9", "a 22\nb\nc\nz 10\n") && matches_output("a ... d ...", "a b c d e"));
    for printed in ["", "a 1", "b 1 z 9", "a 1 z 9 y"] {
        assert!(!matches_output("a 1 ... z 9", printed), "{printed:?}");
    }
    assert!(!matches_output("one", "one and more"));
}
