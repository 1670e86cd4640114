//! `programs/timed_counter.rs`: a program without the shop has all commands and the console, on three secured nodes.
use crate::harness::{Browser, Up, free_ports, http_request, http_stream, isolated_command, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub const COUNTER: &str = env!("CARGO_BIN_EXE_timed-counter");

/// A running `counter up --secure`, and a terminal in its directory.
struct Terminal {
    up: Up,
}

impl Terminal {
    fn start() -> Self {
        Terminal { up: Up::of(COUNTER, &["--secure"]) }
    }

    /// A command without addresses and credentials: it finds those of its directory.
    fn command(&self, line: &str) -> Command {
        let mut command = isolated_command(COUNTER);
        command.args(line.split(' ')).current_dir(self.up.dir());
        command
    }

    /// Runs a command that must end with this exit code. Returns all that it prints.
    #[track_caller]
    fn run(&self, code: i32, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "counter {line}: {text}");
        assert!(!text.contains("corduroy "), "counter {line} names another program: {text}");
        text
    }

    /// The first line of the output, as JSON.
    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let text = self.run(0, &format!("{line} --format json"));
        serde_json::from_str(text.lines().next().unwrap_or_default()).expect(&text)
    }

    fn token(&self, name: &str, role: &str) -> String {
        self.run(0, &format!("access token {name} --role {role}")).lines().next().unwrap().to_owned()
    }

    fn http_port(&self, node: u16) -> u16 {
        self.up.base + node
    }

    /// Returns the status and the body.
    fn get(&self, node: u16, token: &str, path: &str) -> (u16, String) {
        http_request(self.http_port(node), &format!("GET {path}"), &[&authorization(token)], "").unwrap()
    }

    fn add(&self, token: &str, body: &str) -> (u16, String) {
        let headers = [&authorization(token), "Content-Type: application/json"];
        http_request(self.http_port(2), "POST /counters/visits", &headers, body).unwrap()
    }

    fn wait_for_value(&self, token: &str, value: i64) {
        let expected = (200, json!({ "value": value }).to_string());
        let ask = || http_request(self.http_port(3), "GET /counters/visits", &[&authorization(token)], "");
        wait_until("the value", || match ask()? {
            found if found == expected => Ok(()),
            found => Err(format!("{found:?}")),
        });
    }
}

fn authorization(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}

#[test]
fn program_without_the_shop_has_every_command() {
    let mut terminal = Terminal::start();
    let (writer, reader) = (terminal.token("app", "writer"), terminal.token("viewer", "reader"));
    routes_check_rights(&terminal, &writer, &reader);
    dead_letter_is_released(&terminal, &writer);
    data_is_shown_as_json(&terminal, &reader);
    log_commands_work(&terminal);
    operator_removes_inputs_during_a_pause(&terminal, &writer);
    shell_commands_name_the_program(&terminal);
    node_joins_and_leaves(&terminal);

    terminal.run(0, "backup saved");
    terminal.run(0, "cluster new restored.key");
    terminal.run(0, "restore saved --data restored --cluster-key restored.key");
    refusal_is_audited(&terminal);
    assert!(terminal.up.stop().success());
    [".corduroy", "four", "saved", "restored"].iter().for_each(|dir| assert_private(&terminal.up.dir().join(dir)));
    let log = fs::read_to_string(terminal.up.data().join("node-1.log")).unwrap();
    let has_debug_text = |line: &&str| [" { ", "Some(", "\"None\""].iter().any(|text| line.contains(text));
    assert_eq!(log.lines().find(has_debug_text), None);
    assert!(terminal.run(0, "dump --data restored counter/0").contains(r#""event":"Added""#));

    let mut resumed = terminal.command("up --format json").stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    terminal.wait_for_value(&reader, 7);
    resumed.kill().unwrap();
    resumed.wait().unwrap();
}

fn assert_private(path: &Path) {
    assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "others can use {}", path.display());
    fs::read_dir(path).into_iter().flatten().for_each(|entry| assert_private(&entry.unwrap().path()));
}

fn routes_check_rights(terminal: &Terminal, writer: &str, reader: &str) {
    assert_eq!(terminal.add(writer, r#"{"amount":2}"#), (200, r#"{"value":2}"#.into()));
    let (status, body) = terminal.add(reader, r#"{"amount":2}"#);
    assert!(status == 403 && body.contains("`counter access allow viewer write:counter`"), "{body}");
    assert_eq!(terminal.add("", r#"{"amount":2}"#).0, 401);
    let (status, body) = terminal.add(writer, r#"{"amount":-3}"#);
    assert!(status == 409 && body.contains(r#""reason":"out-of-range""#), "{body}");
    assert_eq!(terminal.get(1, reader, "/counters/other").0, 404);
    let document: Value = serde_json::from_str(&terminal.get(1, "", "/openapi.json").1).unwrap();
    assert!(document["info"]["title"] == "counter" && document["paths"]["/counters/{name}"]["post"].is_object());
    assert!(terminal.run(0, "access list").contains("viewer"));
}

/// A node writes its refusals once a minute, and when it stops.
fn refusal_is_audited(terminal: &Terminal) {
    assert!(terminal.run(0, "topics alter _audit --retain 90d --yes").starts_with("_audit "));
    terminal.run(0, "access new eve --role reader --output eve.cred");
    let port = terminal.up.base + 32;
    terminal.run(1, &format!("access allow viewer admin --credentials eve.cred --admin 127.0.0.1:{port}"));
    kill_process(Pid::from_raw(terminal.up.pid(2).cast_signed()).unwrap(), Signal::TERM).unwrap();
    wait_until("the refusal in the audit log", || {
        let audit = terminal.run(0, "audit");
        if audit.contains("POST /counters/visits") && audit.contains("Admin/ChangeAccess viewer") {
            Ok(())
        } else {
            Err(audit)
        }
    });
}

/// A timer that would make the counter negative is refused, and blocks the next one.
fn dead_letter_is_released(terminal: &Terminal, writer: &str) {
    terminal.add(writer, r#"{"amount":1,"after":3600}"#);
    let timer = &terminal.json("timers")[0];
    assert_eq!((&timer["command"], &timer["data"]["amount"]), (&json!("Add"), &json!(1)));
    terminal.add(writer, r#"{"amount":-5,"after":1}"#);
    terminal.add(writer, r#"{"amount":4,"after":1}"#);
    let letter = wait_until("a dead letter that blocks a timer", || match terminal.json("dead-letters list") {
        letters if letters[0]["blocked"] == 1 => Ok(letters[0]["id"].as_str().unwrap().to_owned()),
        letters => Err(letters.to_string()),
    });
    let status = terminal.run(1, "status --strict");
    for text in ["service counter has 1 dead letter", "has 1 blocked input", "`counter dead-letters list`"] {
        assert!(status.contains(text), "{status}");
    }
    let shown = terminal.json(&format!("dead-letters show {letter}"));
    assert_eq!(shown["input"], json!({ "kind": "command", "name": "Add", "data": { "amount": -5, "after": 0 } }));
    for (line, error) in [
        (format!("dead-letters redrive {letter}"), "1 failed again"),
        ("dead-letters redrive --service counter".into(), "1 failed again"),
        (format!("dead-letters discard {letter} --reason b"), r#"never process the input for key "visits""#),
        (format!("dead-letters discard {letter} --reason b"), "it: 1. Nothing was changed: confirm with --yes"),
        ("topics delete nope --yes".into(), "no topic named"),
    ] {
        let output = terminal.run(1, &line);
        assert!(output.contains(error), "{line}: {output}");
    }
    wait_until("one record of each failure", || {
        let audit = terminal.run(0, "audit --format json");
        let failures = [r#""1 failed again""#, "delete topic nope"].map(|text| audit.matches(text).count());
        if failures == [2, 1] { Ok(()) } else { Err(audit) }
    });
    terminal.add(writer, r#"{"amount":6}"#);
    terminal.run(0, &format!("dead-letters redrive {letter}"));
    terminal.wait_for_value(writer, 2 + 6 - 5 + 4);
    assert_eq!(terminal.json("dead-letters list"), json!([]));
}

/// Cancels the timer that `dead_letter_is_released` has left, and skips an event. The value stays the same.
fn operator_removes_inputs_during_a_pause(terminal: &Terminal, writer: &str) {
    terminal.run(0, "topics create additions");
    assert!(terminal.run(1, "services pause counter").contains("will refuse all commands"));
    assert_eq!(terminal.json("services pause counter --yes")["state"], "paused");
    wait_until("commands are refused", || match terminal.add(writer, r#"{"amount":0}"#) {
        (503, body) if body.contains("service-paused") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!(terminal.run(0, "status").contains("`counter services resume counter`"));

    let timer = terminal.json("timers")[0]["id"].as_str().unwrap().to_owned();
    assert!(terminal.run(1, &format!("timers cancel {timer} --reason late")).contains("will never execute"));
    terminal.run(0, &format!("timers cancel {timer} --reason late --yes"));
    assert_eq!(terminal.json("timers"), json!([]));
    assert!(terminal.run(0, "why visits").contains(&format!("cancellation of timer {timer}")));
    assert!(terminal.run(0, "requests --outcome succeeded,waiting").contains("counter/visits"));

    fs::write(terminal.up.dir().join("additions.txt"), "{\"amount\":100}\n").unwrap();
    terminal.run(0, "append additions --key visits --file additions.txt");
    let skip = "services skip counter --event additions/0/0 --reason wrong";
    assert!(terminal.run(1, skip).contains("will not process the event"));
    terminal.run(0, &format!("{skip} --yes"));
    terminal.run(0, "services resume counter --yes");
    wait_until("the dead letter of the event", || match terminal.json("dead-letters list") {
        letters if letters[0]["reason"] == "skipped" => Ok(()),
        letters => Err(letters.to_string()),
    });

    wait_until("a record of each change", || {
        let audit = terminal.run(0, "audit");
        let actions = ["counter/pause", "/cancel (late)", "/skip (wrong)", "counter/resume"];
        if actions.iter().all(|action| audit.contains(action)) { Ok(()) } else { Err(audit) }
    });
}

fn data_is_shown_as_json(terminal: &Terminal, reader: &str) {
    let first = terminal.json("read counter");
    assert_eq!(
        (&first["key"], &first["event"], &first["data"]),
        (&json!("visits"), &json!("Added"), &json!({ "amount": 2 }))
    );
    assert_eq!(terminal.json("read counter --raw")["value"], "\u{8}\u{2}");
    assert!(terminal.run(2, "read counter --key visits").contains("`counter inspect counter/visits --events`"));
    let inspected = terminal.json("inspect counter/visits --at 1 --events");
    assert_eq!(
        (&inspected["state"], &inspected["events"][1]["data"]),
        (&json!({ "value": 8 }), &json!({ "amount": 6 }))
    );
    let events =
        http_stream(terminal.http_port(1), "/_corduroy/streams/counter?from=earliest", &[&authorization(reader)]);
    let last = events.filter(|line| line.starts_with("data:")).nth(3).unwrap();
    assert!(last.contains(r#""event":"Added","data":{"amount":4}"#), "{last}");
    assert!(terminal.run(0, "console").contains("/_corduroy/sign-in#"));
}

fn log_commands_work(terminal: &Terminal) {
    terminal.run(0, "status --wait 1m");
    terminal.run(0, "topics create notes");
    fs::write(terminal.up.dir().join("notes.txt"), "a note\n").unwrap();
    terminal.run(0, "append notes --file notes.txt");
    assert_eq!(terminal.json("read notes")["value"], "a note");
    terminal.run(0, "cursors set notes/0 mail 1");
    assert!(terminal.run(0, "cursors list notes").contains("mail"));
    assert!(terminal.run(1, "access revoke nobody").contains("`counter access list`"));
}

fn shell_commands_name_the_program(terminal: &Terminal) {
    for line in ["--help", "help node", "help up", "completions bash", "man"] {
        assert!(terminal.run(0, line).contains("counter"), "{line}");
    }
}

fn node_joins_and_leaves(terminal: &Terminal) {
    let ports = free_ports();
    let listen = ports.listen_flags().join(" ");
    let member = terminal.up.ready["nodes"][0]["peer"].as_str().unwrap();
    let line =
        format!("node --cluster-key .corduroy/cluster.key --data four --join {member} {listen} --exit-with-parent");
    let mut node = terminal.command(&line).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("node 4", || match terminal.json("members") {
        members if members["nodes"][3]["state"] == "active" => Ok(()),
        members => Err(members.to_string()),
    });
    terminal.run(0, "members remove 4");
    let status = wait_until("node 4 to leave", || node.try_wait().unwrap().ok_or_else(String::new));
    assert_eq!(status.code(), Some(77), "with --exit-with-parent, the parent learns that the node has left");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn console_shows_states_and_events_as_json_in_a_browser() {
    let terminal = Terminal::start();
    let writer = terminal.token("app", "writer");
    terminal.add(&writer, r#"{"amount":2}"#);
    terminal.add(&writer, r#"{"amount":5}"#);
    terminal.add(&writer, r#"{"amount":1,"after":3600}"#);
    let browser = Browser::start().await;
    browser.open(terminal.json("console")["url"].as_str().unwrap()).await;
    browser.wait_for("document.title === 'Nodes · counter'").await;
    for (link, name, text) in [
        ("nav a[href$=timers]", "timers", r#"Add {"after":0,"amount":1}"#),
        ("nav a[href$=states]", "states", r#"{"value":7}"#),
        ("main td a", "history", r#"Added {"amount":5}"#),
        ("main td a", "records", r#"Added {"amount":5}"#),
    ] {
        browser.click(link).await;
        let is_there = if name == "records" { "location.search" } else { "true" };
        browser.wait_for(&format!("{is_there} && document.body.innerText.includes({text:?})")).await;
        if let Some(dir) = std::env::var_os("CORDUROY_PICTURES") {
            browser.save_screenshot(&PathBuf::from(dir).join(format!("counter-{name}.png"))).await;
        }
    }
    assert_eq!(browser.take_console_errors().await, Vec::<String>::new());
}
