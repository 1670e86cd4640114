//! `corduroy up` and `corduroy status`, also when nodes or `up` are killed.
use super::commands::{pid, without_changing_fields};
use crate::harness::{CORDUROY, Up, http_get, isolated_command, wait_until};
use rustix::process::{Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

#[test]
fn up_starts_a_cluster_that_status_shows_and_ctrl_c_stops() {
    let mut up = Up::start();
    let node = |i: usize| {
        format!(
            r#"{{"admin":"ADMIN{i}","data":"DATA/node-{i}","grpc":"GRPC{i}","http":"HTTP{i}","id":{i},"kafka":null,"log":"DATA/node-{i}.log","peer":"PEER{i}","pid":"PID{i}"}}"#
        )
    };
    let nodes = up.normalize(up.ready["nodes"].to_string().as_bytes());
    assert_eq!(nodes, format!("[{},{},{}]", node(1), node(2), node(3)));

    let status = up.json(&["status", "--format", "json"]);
    let leader = status["partitions"][0]["leader"].as_u64().expect("it has a leader");
    let term = status["partitions"][0]["term"].as_u64().expect("a term");
    let node = |i: usize| {
        let partitions = &status["nodes"][i - 1]["partitions"];
        format!(
            concat!(
                r#"{{"id":{i},"state":"active","replacedBy":null,"partitions":{partitions},"peer":"PEER{i}","#,
                r#""http":"HTTP{i}","grpc":"GRPC{i}","pid":"PID{i}","ready":true,"version":"{version}","zone":"","voter":true}}"#
            ),
            i = i,
            version = env!("CARGO_PKG_VERSION"),
            partitions = partitions
        )
    };
    let expected = format!(
        concat!(
            r#"{{"nodes":[{},{},{}],"partitions":[{{"topic":"_cluster","partition":0,"leader":{},"term":{},"#,
            r#""replicas":[1,2,3],"startOffset":0,"endOffset":3}}],"subscriptions":[],"pendingMoves":0,"moves":[],"#,
            r#""services":[],"hold":null"#
        ),
        node(1),
        node(2),
        node(3),
        leader,
        term
    );
    assert_eq!(without_changing_fields(&up.ok(&["status", "--format", "json"])), expected);
    for node in status["nodes"].as_array().expect("a list") {
        let free = node["disk"]["freeBytes"].as_u64();
        let total = node["disk"]["totalBytes"].as_u64();
        assert!(0 < free.expect("bytes") && free <= total, "{node}");
        assert_eq!(node["clock"]["wrong"], false, "{node}");
    }
    wait_until("every view to follow the log", || {
        let status = up.json(&["status", "--format", "json"]);
        let expected: Value =
            serde_json::from_str(r#"[{"view":"topics","state":"following","behind":0,"rebuilds":0}]"#).expect("JSON");
        let nodes = status["nodes"].as_array().expect("a list");
        if nodes.iter().all(|node| node["views"] == expected) { Ok(()) } else { Err(status.to_string()) }
    });
    let without_addresses = isolated_command(CORDUROY).arg("status").current_dir(up.dir()).output().expect("it runs");
    // A busy machine may cause warnings, but none about backups.
    let verdict = String::from_utf8_lossy(&without_addresses.stdout);
    assert!(without_addresses.status.success() && !verdict.contains("backup"), "{without_addresses:?}");
    let text = up.ok(&["status", "--all"]);
    assert!(text.contains("http://HTTP2") && text.contains("_cluster/0") && text.contains("ready"), "{text}");

    assert_eq!(up.stop().code(), Some(0));
    let messages = up.messages();
    assert!(messages.ends_with("stopping 3 nodes\nstopped; the data is in DATA\n"), "{messages}");
    let mut rest = String::new();
    up.out.read_line(&mut rest).expect("readable");
    assert_eq!(rest, "", "up must print only one JSON object");
    for node in 1..=3 {
        assert!(test_kill_process(pid(up.pid(node))).is_err(), "node {node} still runs");
    }
    let failure = up.refused(3, &["status"]);
    assert!(failure.starts_with("error: no node could be reached"), "{failure}");
}

#[test]
fn up_reports_killed_node_and_the_others_continue() {
    let up = Up::start();
    up.ok(&["topics", "create", "orders"]);
    up.pipe(&["append", "orders"], b"before\n");
    let leader = up.json(&["topics", "describe", "orders", "--format", "json"])["partitions"][0]["leader"]
        .as_u64()
        .expect("a leader");
    let leader = usize::try_from(leader).expect("small");
    let mut follower =
        up.command(&["read", "orders", "--follow", "--max", "2"]).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut followed = BufReader::new(follower.stdout.take().expect("piped"));
    let mut first = String::new();
    followed.read_line(&mut first).expect("readable");
    assert!(first.contains("before"), "{first}");

    kill_process(pid(up.pid(leader)), Signal::KILL).expect("it runs");
    let messages = wait_until("up to report the killed node", || {
        let messages = up.messages();
        if messages.contains("to start it again") { Ok(messages) } else { Err(messages) }
    });
    assert!(messages.contains(&format!("node {leader} was killed by SIGKILL (signal 9)")), "{messages}");
    assert!(
        // With the path of the program, so that the command can be copied.
        messages.contains(&format!(
            "/test-corduroy node --config DATA/cluster.toml --id {leader} --data DATA/node-{leader}"
        )),
        "{messages}"
    );

    up.pipe(&["append", "orders"], b"after\n");
    let mut second = String::new();
    followed.read_line(&mut second).expect("readable");
    assert!(second.contains("\"offset\":1") && second.contains("after"), "expected the record at offset 1: {second}");
    assert!(follower.wait().expect("it ends").success());

    let status: Value = serde_json::from_str(&up.failing_status("json")).expect("JSON");
    let first = &status["conditions"][0];
    assert!(status["verdict"] == "not-healthy" && first["condition"] == "node-down", "{status}");
    assert!(first["nodes"][0] == leader && status["unknown"][0]["subject"] == "node", "{status}");
    let dead = &status["nodes"][leader - 1];
    assert_eq!((&dead["id"], &dead["pid"], &dead["ready"]), (&Value::from(leader), &Value::Null, &Value::Bool(false)));
    assert_ne!(status["partitions"][1]["leader"], Value::from(leader), "{status}");
}

#[test]
fn node_without_majority_is_not_ready() {
    let up = Up::start();
    let ask = |path: &str| http_get(up.base + 3, path);
    let (code, text) = ask("/readyz?verbose").expect("it answers");
    assert_eq!(code, 200, "{text}");
    assert!(text.contains("[+] recovery: ") && text.contains("[+] _cluster/0: led by node "), "{text}");
    for node in [1, 2] {
        kill_process(pid(up.pid(node)), Signal::KILL).expect("it runs");
    }
    let text = wait_until("node 3 to lose its readiness", || match ask("/readyz") {
        Ok((503, text)) => Ok(text),
        other => Err(format!("{other:?}")),
    });
    assert!(text.starts_with("[-] _cluster/0: ") && text.ends_with("not ready\n"), "{text}");
    let text = up.failing_status("text");
    assert!(text.contains("\n- node 3: _cluster/0: ") && !text.contains("not ready: "), "{text}");
    assert_eq!(ask("/livez"), Ok((200, "ok\n".to_owned())));
    let live = |node: u16| up.command(&["status", "--live", &format!("127.0.0.1:{}", up.base + node)]).output();
    assert_eq!([1, 3].map(|node| live(node).expect("it runs").status.code()), [Some(3), Some(0)]);
    let (code, problem) = ask("/nothing").expect("it answers");
    let problem: Value = serde_json::from_str(&problem).expect("a problem in JSON");
    assert_eq!((code, &problem["status"], &problem["title"]), (404, &Value::from(404), &Value::from("Not found")));
    let (code, metrics) = ask("/metrics").expect("it answers");
    assert!(code == 200 && metrics.contains("corduroy_ready{node=\"3\"} 0"), "{metrics}");
    assert!(metrics.contains("corduroy_pending_moves{node=\"3\"} 0\n"), "{metrics}");
    let missing = metrics.lines().find_map(|line| line.strip_prefix("corduroy_missing_replicas{node=\"3\"} "));
    assert!(missing.is_some_and(|missing| missing != "0"), "{metrics}");
    for (condition, value) in [("node-down", " 1"), ("node-not-ready", " 1"), ("dead-letters", " 0")] {
        let series = metrics.lines().find(|line| line.contains(&format!("condition=\"{condition}\"")));
        assert!(series.is_some_and(|line| line.ends_with(value)), "{condition}: {metrics}");
    }
}

#[test]
fn nodes_exit_when_up_is_killed() {
    let mut up = Up::start();
    up.signal(Signal::KILL);
    up.child.wait().expect("it ends");
    for node in 1..=3 {
        wait_until("the node to exit", || match test_kill_process(pid(up.pid(node))) {
            Ok(()) => Err(format!("node {node} still runs")),
            Err(_) => Ok(()),
        });
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn full_log_file_is_renamed_while_the_node_runs() {
    let up = Up::of(CORDUROY, &["--nodes", "1"]);
    let log = up.data().join("node-1.log");
    let previous = up.data().join("node-1.log.1");
    // Grows the file without using space on the disk.
    let file = fs::OpenOptions::new().write(true).open(log).expect("the node writes to it");
    file.set_len(33 << 20).expect("a longer file");
    for output in [1, 2] {
        wait_until("the output to go to a new file", || {
            let target = fs::read_link(format!("/proc/{}/fd/{output}", up.pid(1))).expect("the node runs");
            if previous.exists() && target.ends_with("node-1.log") { Ok(()) } else { Err(format!("{target:?}")) }
        });
    }
}

#[test]
fn second_up_resumes_cluster_and_refuses_another_size() {
    let mut up = Up::start();
    up.ok(&["topics", "create", "orders"]);
    up.pipe(&["append", "orders"], b"kept\n");
    let (mut second, _) = up.spawn(&[]);
    assert_eq!(second.wait().expect("it ends").code(), Some(5));
    let messages = up.messages();
    assert!(messages.contains("DATA is in use by another process: stop that cluster first"), "{messages}");
    assert_eq!(up.stop().code(), Some(0));

    let (mut other, _) = up.spawn(&["--nodes", "2"]);
    assert_eq!(other.wait().expect("it ends").code(), Some(2));
    assert!(up.messages().contains("DATA holds a cluster of 3 nodes"), "{}", up.messages());

    assert_eq!(up.spawn(&["--fresh"]).0.wait().expect("it ends").code(), Some(1));
    assert!(up.messages().contains("confirm with --yes"), "{}", up.messages());

    let cluster = up.ready["cluster"].clone();
    up.restart(&[]);
    assert_eq!(up.ready["cluster"], cluster);
    assert!(up.ok(&["read", "orders"]).contains("kept"));
}

#[test]
fn cluster_new_if_missing_keeps_an_existing_key() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("cluster.key");
    let create = |flags: &[&str]| {
        let output =
            isolated_command(CORDUROY).args(["cluster", "new"]).arg(&file).args(flags).output().expect("it runs");
        output.status.success().then(|| std::fs::read(&file).expect("it exists"))
    };
    let key = create(&["--if-missing"]).expect("it is created");
    assert_eq!([create(&[]), create(&["--if-missing"])], [None, Some(key)]);
}
