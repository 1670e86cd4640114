//! Node processes that join a running cluster.
use crate::suite::cluster::Cluster;
use corduroy::{cli::Failure, cluster::isolated_command};
use corduroy_client::Admin;
use std::{
    env, fs, io,
    net::TcpListener,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    process::{Child, ChildStdin, Command},
    time::timeout,
};

/// Maximum time for a node to move its replicas to others.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3600);

/// The addresses on which a node listens.
#[derive(Clone, Debug)]
pub(super) struct Addresses {
    pub(super) http: String,
    pub(super) grpc: String,
    pub(super) peer: String,
    pub(super) admin: String,
}

impl Addresses {
    /// Unused ports below the range that the kernel uses for outgoing connections.
    pub(super) fn unused() -> Result<Self, Failure> {
        let first = rand::random_range(10_000..20_000_u16);
        let mut unused = (first..30_000)
            .map(|port| format!("127.0.0.1:{port}"))
            .filter(|address| TcpListener::bind(address.as_str()).is_ok());
        let mut next = || unused.next().ok_or_else(|| Failure::start("no free port was found from 10000 to 30000"));
        Ok(Addresses { http: next()?, grpc: next()?, peer: next()?, admin: next()? })
    }

    /// The addresses of a member.
    pub(super) async fn of(admin: &Admin, id: u64) -> Result<Self, Failure> {
        let nodes = admin.cluster().await?.nodes;
        let node = nodes.into_iter().find(|node| node.id == id);
        let node = node.ok_or_else(|| Failure::refused(format!("there is no node {id}")))?;
        Ok(Addresses { http: node.http, grpc: node.grpc, peer: node.peer, admin: node.admin })
    }
}

/// A process of `corduroy node --join`. It is killed when this is dropped.
pub(super) struct JoinedNode {
    process: Child,
    /// Kept open: a closed standard input tells the node that its parent has ended.
    _stdin: Option<ChildStdin>,
    log: PathBuf,
}

impl JoinedNode {
    /// Starts a node with an empty data directory of this name beside those of the others.
    pub(super) fn start(
        cluster: &Cluster,
        name: &str,
        contacts: &[String],
        addresses: &Addresses,
    ) -> Result<Self, Failure> {
        let first = cluster.node(1).data;
        let dir = first.parent().expect("it is in the directory of the cluster");
        let log = dir.join(format!("{name}.log"));
        let failed = |error| Failure::start(format!("cannot start {name}: {error}"));
        let mut process = spawn(dir, name, &log, contacts, addresses).map_err(failed)?;
        let _stdin = process.stdin.take();
        Ok(JoinedNode { process, _stdin, log })
    }

    /// Runs `work`, and stops it if the node ends.
    pub(super) async fn while_running<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            done = work => done,
            _ = self.process.wait() => Err(Failure::refused(format!("a node ended: {}", self.last_line()))),
        }
    }

    /// Waits for the end of a node that is being removed from the cluster.
    pub(super) async fn until_removed(mut self) -> Result<(), Failure> {
        match timeout(REMOVAL_TIMEOUT, self.process.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(_) => Err(Failure::refused(format!("a node was not removed: {}", self.last_line()))),
            Err(_) => Err(Failure::refused(format!("a node was not removed within {REMOVAL_TIMEOUT:?}"))),
        }
    }

    /// Kills the node, and waits until it has ended.
    pub(super) async fn kill(mut self) {
        // Fails if the node has just ended.
        let _ = self.process.kill().await;
    }

    fn last_line(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        log.lines().last().unwrap_or("it wrote no log").to_owned()
    }
}

/// Starts this program as a node.
fn spawn(dir: &Path, name: &str, log: &Path, contacts: &[String], addresses: &Addresses) -> io::Result<Child> {
    let Addresses { http, grpc, peer, admin } = addresses;
    // All settings are passed as flags.
    let mut command = Command::from(isolated_command(env::current_exe()?));
    command.arg("node").arg("--config").arg(dir.join("cluster.toml")).arg("--data").arg(dir.join(name));
    command.args([format!("--join={}", contacts.join(",")), format!("--address={peer}")]);
    for (port, address) in [("http", http), ("grpc", grpc), ("peer", peer), ("admin", admin)] {
        command.arg(format!("--listen-{port}={address}"));
    }
    let key = dir.join("cluster.key");
    match key.exists() {
        true => command.arg("--cluster-key").arg(key),
        false => command.arg("--insecure-dev"),
    };
    command.args(["--services=none", "--exit-with-parent", "--log-format=json"]);
    let log = fs::File::create(log)?;
    command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
    // A Ctrl-C in the terminal is only for this process.
    command.process_group(0).kill_on_drop(true).spawn()
}
