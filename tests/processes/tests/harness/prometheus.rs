//! A real Prometheus, with the alert rules and the dashboard of `deploy/monitoring`, unchanged.
use super::{Cluster, free_ports, http_get};
use corduroy_runtime::http::escaped;
use serde_json::Value;
use std::{
    fs,
    process::{Child, Command},
    time::{Duration, Instant},
};

const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/monitoring");
/// Longer than any rule of the test needs.
const TIMEOUT: Duration = Duration::from_mins(12);

/// Ends when it is dropped.
pub struct Prometheus {
    child: Child,
    port: u16,
}

impl Prometheus {
    /// `None`: `CORDUROY_PROMETHEUS` does not name the program.
    pub fn start(cluster: &Cluster, token: &str) -> Option<Self> {
        let program = std::env::var_os("CORDUROY_PROMETHEUS")?;
        let targets: Vec<_> = cluster.nodes.iter().map(|node| format!("127.0.0.1:{}", node.ports.http)).collect();
        let job = format!(
            "job_name: corduroy, authorization: {{ credentials: {token:?} }}, static_configs: [targets: {targets:?}]"
        );
        let settings = format!(
            "global: {{ scrape_interval: 5s, evaluation_interval: 5s }}\nrule_files: [{SHIPPED}/alerts.yaml]\nscrape_configs: [{{ {job} }}]\n"
        );
        fs::write(cluster.dir().join("prometheus.yml"), settings).unwrap();
        let port = free_ports().http;
        let mut command = Command::new(program);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=warn"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}")).current_dir(cluster.dir());
        Some(Prometheus { child: command.spawn().expect("Prometheus starts"), port })
    }

    /// The series that a query returns.
    fn query(&self, query: &str) -> Result<Vec<Value>, String> {
        let (_, body) = http_get(self.port, &format!("/api/v1/query?query={}", escaped(query)))?;
        // A long body has several chunks, whose sizes are in lines of their own.
        let json: String = body.split("\r\n").filter(|line| u32::from_str_radix(line, 16).is_err()).collect();
        let answer: Value = serde_json::from_str(&json).map_err(|_| body.clone())?;
        answer["data"]["result"].as_array().cloned().ok_or(body)
    }

    async fn wait_until(&self, query: &str, is_wanted: impl Fn(&[Value]) -> bool) {
        let began = Instant::now();
        loop {
            match self.query(query) {
                Ok(series) if is_wanted(&series) => return println!("after {:.0?}: {query}", began.elapsed()),
                seen => assert!(began.elapsed() < TIMEOUT, "{query}: {seen:?}"),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Waits until an alert fires.
    pub async fn fires(&self, alert: &str) {
        let query = format!("ALERTS{{alertstate='firing', alertname='{alert}'}}");
        self.wait_until(&query, |series| !series.is_empty()).await;
    }

    /// Waits until the expression of an alert holds. The alert fires if that lasts.
    pub async fn notices(&self, alert: &str) {
        self.wait_until(&format!("ALERTS{{alertname='{alert}'}}"), |series| !series.is_empty()).await;
    }

    /// Waits until no alert has been firing, or only pending, for a whole minute in which all nodes were scraped.
    pub async fn is_silent(&self) {
        let query = "count_over_time(ALERTS[1m]) or absent(sum(min_over_time(up[1m])) == 3)";
        self.wait_until(query, <[Value]>::is_empty).await;
    }

    /// Waits until each query of the dashboard has returned a number.
    pub async fn fills_the_dashboard(&self) {
        let dashboard: Value = serde_json::from_slice(&fs::read(format!("{SHIPPED}/dashboard.json")).unwrap()).unwrap();
        let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
        for target in panels.flat_map(|panel| panel["targets"].as_array().unwrap()) {
            let query = target["expr"].as_str().unwrap().replace("$job", "corduroy").replace("$__rate_interval", "1m");
            self.wait_until(&query, |series| series.iter().any(|series| series["value"][1] != "NaN")).await;
        }
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}
