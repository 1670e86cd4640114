//! Short runs of `corduroy-bench`. They check that each benchmark works and leaves nothing behind, and judge no figure.
#![allow(clippy::unwrap_used, reason = "a test")]

use corduroy::cluster::isolated_command;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::{
    assert_matches, env, fs,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

fn corduroy_bench() -> Command {
    isolated_command(env!("CARGO_BIN_EXE_corduroy-bench"))
}

/// Runs a benchmark in an empty directory, and returns its JSON output. The directory must be empty afterwards.
fn bench(arguments: &[&str]) -> Value {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut command = corduroy_bench();
    command.args(arguments).args(["--format", "json", "--data"]).arg(dir.path());
    let output = command.output().expect("the binary was built for this test");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "bench {arguments:?}: {}\n{stderr}", output.status);
    assert_empty(dir.path());
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("bench {arguments:?}: {error}\n{stderr}"))
}

fn assert_empty(dir: &Path) {
    let left: Vec<_> = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path()).collect();
    assert!(left.is_empty(), "left behind: {left:?}");
}

/// Runs one scenario of `partition` under a light load, and checks that all acknowledged records are on every replica.
fn partition(scenario: &str) -> Value {
    let short = ["--warm-up", "1", "--baseline", "1", "--fault", "2", "--recovery", "2", "--rate", "300"];
    let arguments = [&["partition", "--scenario", scenario, "--partitions", "4", "--batch", "3"][..], &short].concat();
    let mut report = bench(&arguments);
    assert_eq!(
        (&report["bench"], &report["nodes"], &report["partitions"]),
        (&"partition".into(), &3.into(), &4.into())
    );
    let outcome = report["scenarios"][0].take();
    assert_eq!(outcome["scenario"], scenario);
    let records = &outcome["records"];
    let count = |name: &str| records[name].as_u64().expect("a number");
    assert!(count("acknowledged") > 300, "{records}");
    assert_eq!(count("sent"), ["acknowledged", "refused", "unknown", "withheld"].map(count).iter().sum::<u64>());
    let checked = &outcome["checked"];
    assert_eq!(checked["replicas"], 12);
    assert!(checked["records"].as_u64() >= Some(3 * count("acknowledged")), "{checked} {records}");
    for broken in ["lost", "doubled", "misplaced", "phantom", "refusedAndThere", "differing"] {
        assert_eq!(checked[broken], 0, "{checked}");
    }
    let acked = outcome["timeline"]["acked"].as_array().expect("a list");
    assert!(acked.len() >= 49, "five seconds in steps of 100 ms: {}", acked.len());
    assert!(acked.iter().filter_map(Value::as_u64).sum::<u64>() <= count("acknowledged"), "the warm-up is not in it");
    outcome
}

/// The evidence that a fault happened. All of it must be there.
fn proofs(outcome: &Value) -> Vec<&str> {
    let proofs = outcome["proofs"].as_array().expect("a list");
    assert!(proofs.iter().all(|proof| proof["shown"] == true), "{proofs:?}");
    proofs.iter().filter_map(|proof| proof["what"].as_str()).collect()
}

#[test]
fn killed_leader_is_proved_dead_and_loses_nothing() {
    let outcome = partition("leader-killed");
    assert!(outcome["led"].as_u64() > Some(0), "{}", outcome["led"]);
    let proofs = proofs(&outcome);
    assert_matches!(&proofs[..], [one] if one.contains("was killed by SIGKILL") && one.contains("started again as"),
        "{proofs:?}");
}

#[test]
fn isolated_leader_is_proved_isolated_and_loses_nothing() {
    let outcome = partition("leader-dark");
    let victim = outcome["victim"].as_u64().expect("a node");
    let proofs = proofs(&outcome);
    assert_eq!(proofs.len(), 5, "two ways to each of two nodes, and the clients: {proofs:?}");
    assert!(proofs[..4].iter().all(|proof| proof.contains(", cut: ")), "{proofs:?}");
    assert!(proofs[4].starts_with(&format!("clients and node {victim}: ")), "{proofs:?}");
}

#[test]
fn mute_leader_still_receives() {
    let outcome = partition("leader-mute");
    let victim = outcome["victim"].as_u64().expect("a node");
    let proofs = proofs(&outcome);
    assert_eq!(proofs.len(), 4, "{proofs:?}");
    for proof in proofs {
        let from_victim = proof.starts_with(&format!("node {victim} to "));
        assert_eq!(proof.contains(", cut: "), from_victim, "{proof}");
        assert_eq!(proof.contains(", whole: 0 bytes held"), !from_victim, "{proof}");
    }
}

#[test]
fn append_stores_every_acknowledged_record() {
    let report = bench(&["append", "--seconds", "2", "--partitions", "2", "--batch", "10", "--in-flight", "2"]);
    let number = |value: &Value| value.as_u64().expect("a number");
    let records = number(&report["records"]);
    let verified = &report["verified"];
    // One latency per batch.
    assert_eq!(records, 10 * number(&report["ackMs"]["count"]), "{report}");
    let (acknowledged, stored) = (number(&verified["acknowledged"]), number(&verified["stored"]));
    assert!(records > 0 && acknowledged >= records && stored >= acknowledged, "{report}");
}

#[test]
fn workflows_benchmark_settles_each_saga_that_ends() {
    let report = bench(&["workflows", "--seconds", "1", "--rounds", "1", "--callers", "4", "--waiting", "10"]);
    for run in [&report["aggregate"][0], &report["workflow"][0]] {
        assert!(run["ended"].as_u64() >= Some(4) && run["ledger"]["settled"] == run["ended"], "{report}");
    }
    assert_eq!(report["waiting"]["ledger"], serde_json::json!({ "reserved": 10, "settled": 0 }));
}

#[test]
fn commands_benchmark_counts_each_command_once() {
    let report = bench(&["commands", "--seconds", "1", "--callers", "4", "--keys", "10"]);
    let counts =
        ["http", "atLeader", "inProcess"].map(|how| report[how]["latencies"]["count"].as_u64().expect("a number"));
    assert!(counts.iter().all(|count| *count >= 4) && report["sum"] == counts.iter().sum::<u64>(), "{report}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn checkout_benchmark_conserves_money_and_stock() {
    let load = ["--rates", "50", "--callers", "4", "--users", "100", "--no-kill", "--partitions", "2"];
    let report = bench(&[&["checkout", "--seconds", "1"][..], &load].concat());
    let number = |value: &Value| value.as_u64().expect("a number");
    let open = &report["open"][0]["latencies"]["count"];
    let closed = &report["closed"]["latencies"]["count"];
    assert_eq!((open, &report["partitions"]), (&50.into(), &2.into()), "{report}");
    let (confirmed, refused) = (number(&report["confirmed"]), number(&report["refused"]));
    // The totals include the warm-up.
    assert!(confirmed > 0 && confirmed + refused > 50 + number(closed), "{report}");
    assert_eq!((&report["moneyMissing"], &report["piecesMissing"]), (&0.into(), &0.into()), "{report}");
    assert_eq!(report["killed"], Value::Null, "{report}");
    for cpu in [&report["open"][0]["cpuMillis"], &report["closed"]["cpuMillis"]] {
        assert!(cpu["nodes"].as_f64() > Some(0.0) && cpu["client"].is_number(), "{report}");
    }
}

/// Nine of them run only at night.
#[test]
fn every_other_benchmark_prints_its_measurements() {
    let latency = bench(&["latency", "--seconds", "1", "--rate", "100"]);
    assert!(latency["grpcOtherProcessMs"]["count"].as_u64() >= Some(90), "{latency}");
    assert!(latency["sentLateMs"]["count"].as_u64() >= Some(270), "{latency}");
    let read = bench(&["read", "--seconds", "1", "--records", "100000", "--subscribers", "1", "--rate", "50"]);
    assert_eq!(read["rows"].as_array().map(Vec::len), Some(4), "{read}");
    assert_eq!(read["seenMs"]["count"], 50, "{read}");
    let failover = bench(&["failover", "--rounds", "1", "--partitions", "3", "--how", "stopped"]);
    assert_eq!((&failover["lost"], &failover["how"]), (&0.into(), &"stopped".into()), "{failover}");
    assert_eq!(failover["gapMs"]["count"], failover["electedMs"]["count"], "{failover}");
    if env::var_os("CORDUROY_THOROUGH").is_none() {
        return;
    }
    let cut =
        bench(&["partition", "--checkouts", "leader", "--checkout-rate", "20", "--fault", "3", "--recovery", "2"]);
    assert!(
        proofs(&cut["checkouts"][0]).len() == 4 && cut["checkouts"][0]["audit"]["found"].as_u64() > Some(200),
        "{cut}"
    );
    let cursors = bench(&["cursors", "--seconds", "1", "--cursors", "8,70", "--in-flight", "8"]);
    assert_eq!((&cursors["misplaced"], &cursors["rows"][1]["cursors"]), (&0.into(), &70.into()), "{cursors}");
    let restart = bench(&["restart", "--nodes", "1", "--bytes", "2MiB", "--rounds", "1", "--partitions", "2"]);
    assert_eq!(restart["rows"].as_array().map(Vec::len), Some(2), "{restart}");
    let members = bench(&["members", "--seconds", "1", "--partitions", "4", "--bytes", "2MiB"]);
    for part in ["resized", "replaced"] {
        assert_eq!(members[part]["lost"], 0, "{members}");
        let phases = members[part]["phases"].as_array().expect("a list");
        assert!(phases.iter().all(|phase| phase["recordsPerSecond"].as_f64() > Some(0.0)), "{members}");
    }
    assert!(members["copiedMbPerSecond"].as_f64() > Some(0.0), "{members}");
    let growth = bench(&["growth", "--partitions", "1,2", "--seconds", "1"]);
    assert!(growth["rows"][1]["recordsPerSecond"].as_u64() > Some(0), "{growth}");
    let idle = bench(&["idle", "--partitions", "2", "--seconds", "1"]);
    assert_eq!(idle["partitions"], 2, "{idle}");
    let shares = bench(&["shares", "--nodes", "1", "--load", "large-appends", "--seconds", "0.1"]);
    assert_eq!(shares["rows"][0]["load"], "large-appends", "{shares}");
    let backup = bench(&["backup", "--rounds", "1", "--seconds", "2", "--every", "1", "--callers", "4"]);
    assert!(backup["ratio"].as_f64() > Some(0.0) && backup["with"][0]["restoreSeconds"].is_number(), "{backup}");
    assert_eq!(backup["without"][0]["points"], 0, "{backup}");
    // A test creates no cgroups.
    let scale =
        bench(&["scale", "--nodes", "4,3", "--uncapped", "--seconds", "1", "--in-flight", "2", "--callers", "6"]);
    for (number, partitions) in [(0, 16), (1, 3)] {
        let rows = &scale["workloads"][number]["rows"];
        assert_eq!((&rows[0]["nodes"], &rows[1]["partitions"]), (&3.into(), &partitions.into()), "{scale}");
        assert!(rows[0]["ratio"] == 1.0 && rows[1]["capacity"].as_f64() > Some(0.0), "{scale}");
    }
}

/// The process ids of nodes with a data directory below this one, by their command lines.
fn nodes_below(dir: &TempDir) -> Vec<Pid> {
    let below = dir.path().display().to_string();
    let processes = fs::read_dir("/proc").expect("there is one");
    let ids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    let is_node = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        line.contains("\0node\0") && line.contains(&below)
    };
    ids.filter(is_node).filter_map(Pid::from_raw).collect()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn interrupted_benchmark_leaves_no_process_and_no_files() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut command = corduroy_bench();
    command.args(["partition", "--scenario", "leader", "--data"]).arg(dir.path());
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the binary was built");
    let deadline = Instant::now() + Duration::from_secs(60);
    let nodes = loop {
        let nodes = nodes_below(&dir);
        if nodes.len() == 3 {
            break nodes;
        }
        assert!(Instant::now() < deadline, "three nodes should run: {nodes:?}");
        thread::sleep(Duration::from_millis(25));
    };
    let pid = Pid::from_raw(child.id().cast_signed()).expect("a process id");
    kill_process(pid, Signal::INT).expect("it is our child and was not waited for");
    let status = child.wait().expect("it is our child");
    assert_eq!(status.code(), Some(130));
    assert!(nodes.iter().all(|node| test_kill_process(*node).is_err()), "a node still runs");
    assert_empty(dir.path());
}

/// Benchmarks are long, so their documented commands are not run: each is asked for its help.
#[test]
fn documented_commands_have_existing_flags() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is a folder of the repository");
    let mut found = 0;
    for page in ["README.md", "benches/README.md"] {
        let text = fs::read_to_string(root.join(page)).expect("the page exists");
        for (_, command) in text.lines().filter_map(|line| line.split_once("corduroy-bench ")) {
            let arguments = command
                .split(['`', '#', '('])
                .next()
                .unwrap_or_default()
                .split_whitespace()
                .filter(|word| *word != "--");
            let output = corduroy_bench().args(arguments).arg("--help").output().expect("the binary was built");
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{page}: corduroy-bench {command}: {errors}");
            found += 1;
        }
    }
    assert!(found > 15, "only {found} commands were found");
}
