//! Runs commands on a cluster, and normalizes their output.
use crate::harness::{PORTS, Up, isolated_command};
use rustix::{
    fs::{Mode, OFlags, open},
    process::Pid,
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use serde_json::Value;
use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::fd::OwnedFd,
    process::{Output, Stdio},
};

impl Up {
    /// Runs a command that must succeed. Returns its normalized standard output.
    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) -> String {
        self.normalize(&expect(self.command(arguments).output().expect("it runs"), 0, arguments).stdout)
    }

    /// As [`Up::ok`], but returns the output unchanged.
    #[track_caller]
    pub fn raw(&self, arguments: &[&str]) -> String {
        let output = expect(self.command(arguments).output().expect("it runs"), 0, arguments);
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// As [`Up::ok`], with this standard input.
    #[track_caller]
    pub fn pipe(&self, arguments: &[&str], input: &[u8]) -> String {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it runs");
        child.stdin.take().expect("piped").write_all(input).expect("it reads its input");
        self.normalize(&expect(child.wait_with_output().expect("it ends"), 0, arguments).stdout)
    }

    /// As [`Up::raw`], with a terminal as standard output. Lines end with CRLF.
    #[track_caller]
    pub fn on_terminal(&self, arguments: &[&str]) -> String {
        let (mut terminal, stdout) = open_terminal();
        let mut child = self.command(arguments).stdout(stdout).spawn().expect("it runs");
        let mut printed = Vec::new();
        // Linux reports the end as an error, once no process has the terminal open.
        let _ = terminal.read_to_end(&mut printed);
        assert!(child.wait().expect("it ends").success(), "corduroy {arguments:?}");
        String::from_utf8(printed).expect("UTF-8")
    }

    /// Runs a command with a terminal as standard input, on which this line is typed. Returns its exit code.
    pub fn answer(&self, arguments: &[&str], line: &str) -> Option<i32> {
        let (mut terminal, stdin) = open_terminal();
        writeln!(terminal, "{line}").expect("the line fits into the buffer of the terminal");
        self.command(arguments).stdin(stdin).output().expect("it runs").status.code()
    }

    /// As [`Up::answer`] with yes, but calls `meanwhile` between the question and the answer.
    pub fn agree_after(&self, arguments: &[&str], meanwhile: impl FnOnce()) -> Option<i32> {
        let (mut terminal, stdin) = open_terminal();
        let mut child = self.command(arguments).stdin(stdin).stderr(Stdio::piped()).spawn().expect("it runs");
        child.stderr.as_mut().expect("piped").read_exact(&mut [0]).expect("it asks");
        meanwhile();
        writeln!(terminal, "y").expect("the line fits into the buffer of the terminal");
        child.wait().expect("it ends").code()
    }

    /// Runs a command that must fail with this exit code. Returns its normalized standard error.
    #[track_caller]
    pub fn refused(&self, code: i32, arguments: &[&str]) -> String {
        self.normalize(&expect(self.command(arguments).output().expect("it runs"), code, arguments).stderr)
    }

    /// Runs `status` on a cluster that is not healthy. Returns its unchanged output.
    #[track_caller]
    pub fn failing_status(&self, format: &str) -> String {
        let arguments = ["status", "--format", format];
        let output = expect(self.command(&arguments).output().expect("it runs"), 1, &arguments);
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Runs a command that must succeed and print JSON. Returns the unchanged value.
    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = expect(self.command(arguments).output().expect("it runs"), 0, arguments);
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// Pastes the commands that `up` has suggested into one shell, which knows nothing else of the cluster. Returns their standard output.
    /// All must succeed, except the last one: that is `status`, after a node was killed.
    pub fn follow_suggestions(&self) -> String {
        let suggestions = self.ready["suggestions"].as_array().expect("a list");
        let commands = suggestions.iter().flat_map(|suggestion| suggestion["commands"].as_array().expect("a list"));
        let commands = Vec::from_iter(commands.map(|command| command.as_str().expect("a text")));
        let script = format!("set -o pipefail\n{} || true", commands.join(" || exit\n"));

        let output = isolated_command("bash").args(["-c", &script]).output().expect("it runs");
        String::from_utf8(expect(output, 0, &commands).stdout).expect("UTF-8")
    }

    /// Normalized standard error of `corduroy up` so far.
    pub fn messages(&self) -> String {
        self.normalize(self.errors().as_bytes())
    }

    /// Replaces folders, addresses, process ids and times by names: `DATA`, `HTTP1`, `PID1`, `TIME`.
    pub fn normalize(&self, bytes: &[u8]) -> String {
        let mut text = String::from_utf8(bytes.to_vec()).expect("UTF-8");
        text = text.replace(&self.data().display().to_string(), "DATA");
        for (name, _, above) in PORTS {
            for i in 1..=3 {
                let address = format!("127.0.0.1:{}", self.base + above + i);
                text = text.replace(&address, &format!("{}{i}", name.to_uppercase()));
            }
        }
        for node in 1..=3 {
            text = text.replace(&format!("\"pid\":{}", self.pid(node)), &format!("\"pid\":\"PID{node}\""));
        }
        replace_times(&text)
    }
}

/// Opens a pseudoterminal. Returns the side of the person, and that of the program.
fn open_terminal() -> (File, OwnedFd) {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudoterminal");
    grantpt(&terminal).and_then(|()| unlockpt(&terminal)).expect("it can be used");
    let name = ptsname(&terminal, Vec::new()).expect("it has a name");
    let program = open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).expect("it opens");
    (File::from(terminal), program)
}

/// Converts a process id.
pub fn pid(raw: u32) -> Pid {
    Pid::from_raw(raw.cast_signed()).expect("not zero")
}

/// Asserts the exit code of a command, and returns its output.
#[track_caller]
pub fn expect(output: Output, code: i32, arguments: &[&str]) -> Output {
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "corduroy {arguments:?}\nstdout: {stdout}\nstderr: {stderr}");
    output
}

/// Replaces times such as `2026-11-21T06:35:22.474679Z` by `TIME`. Other formats stay.
fn replace_times(text: &str) -> String {
    const FORM: &str = "0000-00-00T00:00:00.000000Z";
    let matches = |at: &str| {
        at.len() >= FORM.len()
            && at.bytes().zip(FORM.bytes()).all(|(b, form)| if form == b'0' { b.is_ascii_digit() } else { b == form })
    };
    let mut replaced = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let skip = if matches(rest) {
            replaced.push_str("TIME");
            FORM.len()
        } else {
            replaced.push(first);
            first.len_utf8()
        };
        rest = &rest[skip..];
    }
    replaced
}

/// Removes the fields of `status --format json` that change at any time: `clock`, `disk`, `views`, and all from `brokenLinks` on.
pub fn without_changing_fields(json: &str) -> String {
    let (json, _) = json.split_once(r#","brokenLinks":"#).expect("it has that field");
    let json = without(r#","clock":{"#, '}', json);
    without(r#","disk":{"#, '}', &without(r#","views":["#, ']', &json))
}

/// Removes each part that starts with `begin` and ends with `end`.
fn without(begin: &str, end: char, json: &str) -> String {
    let mut rest = json;
    let mut kept = String::new();
    while let Some((before, part)) = rest.split_once(begin) {
        kept.push_str(before);
        rest = part.split_once(end).expect("the part has an end").1;
    }
    kept + rest
}
