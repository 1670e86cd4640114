//! Causes each [`Condition`] on real nodes, and looks for it wherever an operator does: in the text, the JSON and the exit code of
//! `status`, in the console, in the metrics and, with `CORDUROY_PROMETHEUS`, in the shipped alert rules.
//!
//! Some conditions must last for minutes, so only `.ci/nightly conditions` runs these tests. The gate has a test for each condition
//! that begins with the reports of the nodes.
mod nodes;

mod disks;

mod services;

mod consumers;

use crate::harness::{Cluster, Prometheus, TEST_TIMEOUT, http_request};
use corduroy_runtime::status::{Condition, Health, Severity};
use std::{
    fs,
    time::{Duration, Instant},
};

/// The counter with timers, a source, and rules that hang.
const TIMED_COUNTER: &str = env!("CARGO_BIN_EXE_timed-counter");
/// The longest time for which a fault must last before it is a condition, and the time to notice it.
const TIMEOUT: Duration = Duration::from_mins(5).saturating_add(TEST_TIMEOUT);

/// Three nodes of [`TIMED_COUNTER`] that are ready, with these lines in their settings.
fn start_counters(settings: &str) -> Cluster {
    let mut cluster = Cluster::of_program(TIMED_COUNTER, &[None; 3], settings);
    cluster.start_all();
    cluster
}

/// A condition that the cluster did not have when this was created. So the test shows that its own fault is the cause.
#[must_use = "call `appears` after the fault"]
struct Expected(Condition);

/// Waits until `status` answers without the condition.
async fn expect(cluster: &Cluster, condition: Condition) -> Expected {
    let is_absent = async || match health(cluster)? {
        health if health.conditions.iter().any(|finding| finding.condition == condition) => Err(health.to_string()),
        _ => Ok(()),
    };
    cluster.wait_until(&format!("a status without {}", condition.id()), is_absent).await;
    Expected(condition)
}

impl Expected {
    /// Waits until all places show the condition, with a finding that contains `text`. The fault must last until this returns.
    async fn appears(self, cluster: &Cluster, text: &str) {
        let Expected(condition) = self;
        let prometheus = Prometheus::start(cluster, &token(cluster));

        let deadline = Instant::now() + TIMEOUT;
        while let Err(seen) = check_status(cluster, condition, text).and_then(|()| check_nodes(cluster, condition)) {
            assert!(Instant::now() < deadline, "{} does not appear: {seen}\n{}", condition.id(), cluster.logs());
            tokio::time::sleep(Duration::from_millis(500)).await;
        }

        if let Some(prometheus) = prometheus {
            prometheus.notices(condition.alert()).await;
        }
    }
}

fn health(cluster: &Cluster) -> Result<Health, String> {
    let output = cluster.run("status --format json");
    serde_json::from_slice(&output.stdout).map_err(|error| format!("{error}: {output:?}"))
}

/// Checks the JSON, the text and the exit code.
fn check_status(cluster: &Cluster, condition: Condition, text: &str) -> Result<(), String> {
    let health = health(cluster)?;
    if !health.conditions.iter().any(|finding| finding.condition == condition && finding.text.contains(text)) {
        return Err(format!("the JSON of status lacks it:\n{health}"));
    }

    let output = cluster.run(if condition.severity() == Severity::Problem { "status" } else { "status --strict" });
    let is_shown = String::from_utf8_lossy(&output.stdout).contains(text) && !output.status.success();
    if is_shown { Ok(()) } else { Err(format!("the text or the exit code of status lacks it: {output:?}")) }
}

/// Checks the console and the metrics. One node that shows the condition is enough: each exports only what it sees itself.
fn check_nodes(cluster: &Cluster, condition: Condition) -> Result<(), String> {
    let id = condition.id();
    let is_series = |line: &str| {
        line.starts_with("corduroy_condition{")
            && line.contains(&format!(r#"condition="{id}""#))
            && !line.ends_with(" 0")
    };

    if !pages(cluster, "/metrics").any(|page| page.lines().any(is_series)) {
        return Err("no node has it in its metrics".to_owned());
    }
    if !pages(cluster, "/_corduroy/console").any(|page| page.contains(&format!(r#" id="{id}">"#))) {
        return Err("no node has it in its console".to_owned());
    }
    Ok(())
}

/// The bodies with which the running nodes answer a GET request.
fn pages(cluster: &Cluster, path: &str) -> impl Iterator<Item = String> {
    let line = format!("GET {path}");
    let authorization = cluster.credentials.as_ref().map(|_| format!("Authorization: Bearer {}", token(cluster)));

    cluster.nodes.iter().filter(|node| node.is_running()).filter_map(move |node| {
        let headers = Vec::from_iter(authorization.as_deref());
        let (_, body) = tokio::task::block_in_place(|| http_request(node.ports.http, &line, &headers, "")).ok()?;
        Some(body)
    })
}

/// The token of the cluster key. Empty if there is none.
fn token(cluster: &Cluster) -> String {
    cluster.credentials.as_ref().map(|credentials| credentials.token.as_str().to_owned()).unwrap_or_default()
}

#[test]
fn each_condition_has_a_test_that_causes_it() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/conditions")).unwrap();
    let sources: String = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();

    let lacks_test = |condition: &&Condition| !sources.contains(&format!("cluster, Condition::{condition:?}).await"));
    assert_eq!(Vec::from_iter(Condition::ALL.iter().filter(lacks_test)), [&Condition::NodeDown; 0]);
}
