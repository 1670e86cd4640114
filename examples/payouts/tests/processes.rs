//! Three processes of this binary, and a bank. All nodes are killed with `kill -9` in each step of a payout, and after the last.
use corduroy::{
    axum::{self, http::HeaderMap},
    cli::{Failure, HttpClient, HttpRequest},
    cluster::{Cluster, DataArgs, isolated_command},
    prelude::*,
};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tokio::{net::TcpListener, sync::watch, time::timeout};

const PROGRAM: &str = env!("CARGO_BIN_EXE_payouts");
const TIMEOUT: Duration = Duration::from_secs(120);

/// The risk check and the bank. They answer only the calls to the path that is open.
#[derive(Clone)]
struct Outside {
    /// The path and the idempotency key of each call.
    calls: Arc<Mutex<Vec<(String, String)>>>,
    open: watch::Sender<&'static str>,
}

impl Outside {
    /// Returns it with its URL.
    async fn start() -> (Self, String) {
        let outside = Outside { calls: Arc::default(), open: watch::Sender::new("") };
        let router =
            axum::Router::new().route("/{path}", axum::routing::post(Outside::answer)).with_state(outside.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, router).into_future());
        (outside, url)
    }

    async fn answer(
        State(outside): State<Self>,
        axum::extract::Path(path): axum::extract::Path<String>,
        headers: HeaderMap,
    ) -> StatusCode {
        let key = headers.get("idempotency-key").map_or("", |key| key.to_str().unwrap());
        outside.calls.lock().unwrap().push((path.clone(), key.into()));
        outside.open.subscribe().wait_for(|open| *open == path).await.unwrap();
        if path == "risk" { StatusCode::CONFLICT } else { StatusCode::OK }
    }

    fn keys_of(&self, path: &str) -> Vec<String> {
        self.calls.lock().unwrap().iter().filter(|(other, _)| other == path).map(|(_, key)| key.clone()).collect()
    }
}

struct Test {
    cluster: Cluster,
    http: HttpClient,
}

impl Test {
    async fn ask(&self, path: &str, body: Option<Value>) -> Value {
        let method = if body.is_some() { "POST" } else { "GET" };
        let key = body.is_some().then_some(path);
        let request =
            HttpRequest { method, path, key, body: body.map(|body| body.to_string().into()), ..HttpRequest::default() };
        let response = self.http.send(0, &request, TIMEOUT).await.unwrap();
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.body
    }

    /// Runs a command of the program, and returns what it prints.
    async fn command(&self, line: &str) -> String {
        let mut command = isolated_command(PROGRAM);
        command.args(line.split(' ')).args(["--http", &self.cluster.http().join(",")]);
        let output = tokio::process::Command::from(command).output().await.unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    async fn until_waiting_for(&self, key: &str, step: &str) {
        let path = format!("/_corduroy/workflows/payouts/runs/{key}");
        until(step, async || self.ask(&path, None).await["waitsFor"].to_string().contains(step)).await;
    }

    async fn until_status(&self, key: &str, status: &str) {
        until(status, async || self.ask(&format!("/payouts/{key}"), None).await["status"] == status).await;
    }

    async fn kill_all(&mut self) -> Result<(), Failure> {
        for node in self.cluster.ids() {
            self.cluster.kill(node).await?;
        }
        self.cluster.ids().into_iter().try_for_each(|node| self.cluster.start(node))?;
        self.cluster.until_ready().await
    }
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect(what);
}

#[tokio::test(flavor = "multi_thread")]
async fn payout_has_one_transfer_although_all_nodes_die_in_each_step() -> Result<(), Failure> {
    let (outside, url) = Outside::start().await;
    let mut cluster = Cluster::prepare(&DataArgs { data: std::env::temp_dir(), keep: false, secure: false }, 3, &[])?;
    cluster.use_program(PROGRAM);
    cluster.set_env("CORDUROY_OUTSIDE_URL", &url);
    cluster.start_all().await?;
    let mut test = Test { http: HttpClient::new(cluster.http()), cluster };
    test.ask("/accounts/ada/deposits", Some(json!(5000))).await;

    // A paused service keeps the run in the step that waits for it. A pause takes a moment, but holds after a restart.
    test.command("services pause accounts --yes").await;
    test.kill_all().await?;
    let started = test.ask("/payouts/p1", Some(json!({ "account": "ada", "amount": 2000 }))).await;
    assert_eq!(started, json!({ "status": "running" }));
    test.until_waiting_for("p1", "Reserve").await;
    test.kill_all().await?;
    test.command("services resume accounts --yes").await;

    until("the risk is checked", async || !outside.keys_of("risk").is_empty()).await;
    test.kill_all().await?;
    outside.open.send_replace("risk");

    test.until_waiting_for("p1", "signal").await;
    test.kill_all().await?;
    test.ask("/payouts/p1/review", Some(json!("Approve"))).await;

    until("the bank is called", async || !outside.keys_of("transfers").is_empty()).await;
    test.command("services pause accounts --yes").await;
    test.kill_all().await?;
    outside.open.send_replace("transfers");

    test.until_waiting_for("p1", "Settle").await;
    test.kill_all().await?;
    test.command("services resume accounts --yes").await;

    test.until_status("p1", "completed").await;
    test.kill_all().await?;
    assert_eq!(test.ask("/accounts/ada", None).await, json!({ "available": 3000, "reserved": 0 }));
    let keys = outside.keys_of("transfers");
    assert!(keys.len() > 1 && keys.iter().all(|key| *key == keys[0]), "the bank gets one key several times: {keys:?}");

    outside.open.send_replace("risk");
    operator_cancels_a_waiting_run(&test).await;
    operator_finds_a_refused_run(&test).await;
    cancelled_effect_is_redriven_only_on_request(&test, &outside).await;
    test.cluster.stop().await;
    Ok(())
}

async fn operator_cancels_a_waiting_run(test: &Test) {
    test.ask("/payouts/p2", Some(json!({ "account": "ada", "amount": 1500 }))).await;
    test.until_waiting_for("p2", "signal").await;

    let running = test.command("workflows runs payouts --status running").await;
    assert!(running.contains("p2") && running.contains("signal, sleep until") && !running.contains("p1"), "{running}");
    let shown = test.command("workflows show payouts p2").await;
    assert!(shown.contains("effect check-risk") && shown.contains("done: \"High\""), "{shown}");
    let page = test.ask("/_corduroy/console/workflows/payouts/p2", None).await.to_string();
    assert!(page.contains("Cancel the run") && page.contains("effect check-risk"), "{page}");

    test.command("workflows cancel payouts p2 --reason fraud").await;
    test.until_status("p2", "failed").await;
    assert_eq!(test.ask("/payouts/p2", None).await["result"], json!({ "name": "cancelled", "detail": "fraud" }));
    assert_eq!(test.ask("/accounts/ada", None).await, json!({ "available": 3000, "reserved": 0 }));

    let story = test.command("why payouts/p2").await;
    assert!(["Reserved", "ReplySent", "Released", "Cancelled"].iter().all(|event| story.contains(event)), "{story}");
}

async fn operator_finds_a_refused_run(test: &Test) {
    test.ask("/payouts/p3", Some(json!({ "account": "ada", "amount": 9000 }))).await;
    test.until_status("p3", "failed").await;

    let first = test.command("workflows runs payouts --limit 2").await;
    assert!(first.ends_with("the list is incomplete: its next page begins after \"p2\"\n"), "{first}");
    let last = test.command("workflows runs payouts --after p2 --workflow-version 1").await;
    assert!(last.contains("p3") && !last.contains("incomplete"), "{last}");
    assert_eq!(test.command("workflows runs payouts --workflow-version 2").await, "none\n");

    let story = test.command("why payouts/p3").await;
    let refused = story.lines().find(|line| line.ends_with("accounts/ada: ReplySent; refuses: insufficient-funds"));
    assert!(refused.is_some_and(|line| line.starts_with('!')), "{story}");
}

async fn cancelled_effect_is_redriven_only_on_request(test: &Test, outside: &Outside) {
    outside.open.send_replace("");
    test.ask("/payouts/p4", Some(json!({ "account": "ada", "amount": 1500 }))).await;
    test.until_waiting_for("p4", "check-risk").await;

    let timers = test.ask("/_corduroy/timers?service=payouts", None).await;
    let effect = timers.as_array().unwrap().iter().find(|timer| timer["kind"] == "effect").unwrap();
    test.command(&format!("timers cancel {} --reason fraud --yes", effect["id"].as_str().unwrap())).await;
    outside.open.send_replace("risk");

    for (filter, queued) in [("--service payouts", 0), ("--reason cancelled", 1)] {
        let output = test.command(&format!("dead-letters redrive {filter} --format json")).await;
        let result: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
        assert_eq!(result, json!({ "redriven": 0, "queued": queued, "failed": 0 }), "{filter}: {output}");
    }
    test.until_waiting_for("p4", "signal").await;
}
