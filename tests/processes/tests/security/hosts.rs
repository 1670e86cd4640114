//! A cluster on three hosts, started with the commands of the README. A fourth host appends numbers and checks out
//! orders, while a leader is killed and the cable of another one is pulled.
//!
//! Needs root and iproute2. Without them the test prints a notice and is skipped.
use super::network::Network;
use crate::harness::wait_until;
use serde_json::Value;
use std::{
    fs::{self, File, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// Hosts of the nodes 1, 2 and 3.
const HOSTS: [&str; 3] = ["a", "b", "c"];
/// Pause between two appended numbers.
const PAUSE: Duration = Duration::from_millis(5);
/// Numbers that must be acknowledged before, during and after a fault.
const PROGRESS: usize = 100;

#[test]
#[ignore = "needs root and iproute2, for network namespaces"]
fn three_hosts_lose_nothing_to_a_killed_leader_and_a_pulled_cable() {
    let mut hosts = Hosts::start(Network::create());
    let shop = Shop::create(&hosts);
    hosts.run("topics create numbers");
    let appends = Appends::start(&hosts);
    appends.await_progress();
    shop.check_out(&hosts);

    let killed = hosts.leader();
    hosts.kill(killed);
    hosts.await_other_leader(killed);
    appends.await_progress();
    shop.check_out(&hosts);
    hosts.start_node(killed);
    hosts.await_ready("");
    appends.await_progress();

    let isolated = hosts.leader();
    hosts.network.pull_cable(HOSTS[isolated - 1]);
    hosts.await_other_leader(isolated);
    appends.await_progress();
    shop.check_out(&hosts);
    hosts.network.plug_cable(HOSTS[isolated - 1]);
    hosts.await_ready("");
    appends.await_progress();

    hosts.assert_strangers_refused();
    let numbers: Vec<String> = (1..=appends.finish()).map(|number| number.to_string()).collect();
    for node in 1..=HOSTS.len() {
        // The node may have the last records a little later than the others.
        wait_until("all numbers, once and in order", || {
            let found = hosts.values(&format!("read numbers --node {node} --consistency stale"))?;
            if found == numbers { Ok(()) } else { Err(format!("{} of {}", found.len(), numbers.len())) }
        });
    }
    shop.assert_books_balance(&hosts, 3);
    one_reachable_node_is_enough(&hosts);
}

/// As through a forwarded port: the names of the nodes lead nowhere, and each partition is on another node.
fn one_reachable_node_is_enough(hosts: &Hosts) {
    hosts.run("topics create spread --partitions 3 --replication 1");
    fs::write(hosts.network.names("home"), "127.0.0.1 localhost a b c\n").expect("it exists");
    fs::write(hosts.network.dir("home").join("lines"), "x\ny\nz\n").expect("the directory exists");
    hosts.run("append spread --file lines --grpc 10.0.0.1:7000");
    for read in ["read spread", "read spread --follow --max 3"] {
        let mut values = hosts.values(&format!("{read} --grpc 10.0.0.1:7000")).expect(read);
        values.sort();
        assert_eq!(values, ["x", "y", "z"]);
    }
}

/// A process that is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that it has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The nodes, and the host for commands.
struct Hosts {
    /// By id, from 1. `None`: it was killed.
    nodes: [Option<Process>; 3],
    /// Dropped last: the processes use it.
    network: Network,
}

impl Hosts {
    /// Starts a node on each host, waits until they are ready, and creates credentials.
    fn start(network: Network) -> Self {
        let mut hosts = Hosts { nodes: [None, None, None], network };
        hosts.run("cluster new shop.key");
        for (node, host) in (1..).zip(HOSTS) {
            let [from, to] = ["home", host].map(|host| hosts.network.dir(host).join("shop.key"));
            fs::copy(from, to).expect("the directories exist");
            hosts.start_node(node);
        }
        hosts.await_ready("--cluster-key shop.key --admin a:7200");
        let new = "access new ada --role admin --cluster-key shop.key --admin a:7200";
        let credentials = File::create(hosts.network.dir("home").join("ada.cred")).expect("a new file");
        let status = hosts.network.corduroy("home", new).stdout(credentials).status();
        assert!(status.expect("ip has worked before").success(), "corduroy {new}");
        hosts
    }

    fn start_node(&mut self, node: usize) {
        let host = HOSTS[node - 1];
        let peers = "1=a:7100,2=b:7100,3=c:7100";
        let arguments = format!("node --cluster-key shop.key --id {node} --peers {peers} --data data");
        let child = self.network.corduroy(host, &arguments).stdout(Stdio::null()).stderr(self.open_log(host)).spawn();
        self.nodes[node - 1] = Some(Process(child.expect("ip has worked before")));
    }

    /// Path of the file with the log lines of a host.
    fn log(&self, host: &str) -> PathBuf {
        self.network.dir(host).join("log")
    }

    fn open_log(&self, host: &str) -> File {
        OpenOptions::new().create(true).append(true).open(self.log(host)).expect("the directory exists")
    }

    /// Kills a node with SIGKILL.
    fn kill(&mut self, node: usize) {
        let mut process = self.nodes[node - 1].take().expect("the node runs");
        assert_eq!(process.0.try_wait().expect("it is our child"), None, "node {node} has ended by itself");
        drop(process);
    }

    /// Runs a command at home, and returns its output. The error is what it printed on standard error.
    fn attempt(&self, arguments: &str) -> Result<String, String> {
        let mut command = self.network.corduroy("home", arguments);
        // Elections can take long on a busy machine.
        let output = command.env("CORDUROY_CREDENTIALS", "ada.cred").env("CORDUROY_TIMEOUT", "180s").output();
        let output = output.expect("ip has worked before");
        let printed = if output.status.success() { output.stdout } else { output.stderr };
        let printed = String::from_utf8(printed).expect("UTF-8");
        if output.status.success() { Ok(printed) } else { Err(format!("corduroy {arguments}: {printed}")) }
    }

    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        self.attempt(arguments).unwrap_or_else(|error| panic!("{error}"))
    }

    /// The JSON that a command prints.
    fn json(&self, arguments: &str) -> Result<Value, String> {
        let printed = self.attempt(&format!("{arguments} --format json"))?;
        serde_json::from_str(&printed).map_err(|error| format!("{error} in {printed}"))
    }

    /// A text in the JSON that a command prints.
    #[track_caller]
    fn text(&self, arguments: &str, name: &str) -> String {
        let printed = self.json(arguments).unwrap_or_else(|error| panic!("{error}"));
        printed[name].as_str().unwrap_or_else(|| panic!("corduroy {arguments}: no {name} in {printed}")).to_owned()
    }

    /// The values of the records that a command prints.
    fn values(&self, arguments: &str) -> Result<Vec<String>, String> {
        let value = |line: &str| {
            let record: Value = serde_json::from_str(line).expect("one JSON object per line");
            record["value"].as_str().expect("a text").to_owned()
        };
        Ok(self.attempt(arguments)?.lines().map(value).collect())
    }

    /// Waits until all nodes are ready. `flags`: how `corduroy status` connects.
    fn await_ready(&self, flags: &str) {
        wait_until("three ready nodes", || {
            let status = self.json(&format!("status {flags}"))?;
            let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
            let ready = nodes.iter().filter(|node| node["ready"] == true).count();
            if ready == HOSTS.len() { Ok(()) } else { Err(status["nodes"].to_string()) }
        });
    }

    /// The node that leads the numbers.
    fn leader(&self) -> usize {
        self.await_other_leader(0)
    }

    /// Waits until another node than this one leads the numbers.
    fn await_other_leader(&self, old: usize) -> usize {
        wait_until("another leader", || {
            let topic = self.json("topics describe numbers")?;
            let leader = topic["partitions"][0]["leader"].as_u64().and_then(|leader| usize::try_from(leader).ok());
            leader.filter(|leader| *leader != old).ok_or_else(|| topic.to_string())
        })
    }

    /// HTTP is encrypted, too, on addresses that other machines reach.
    fn assert_strangers_refused(&self) {
        self.run("cluster new other.key");
        let strangers = [("--credentials none", "is encrypted"), ("--cluster-key other.key", "another cluster")];
        for (flags, reason) in strangers {
            let refused = self.attempt(&format!("order list --http a:8000 {flags}")).expect_err("a stranger");
            assert!(refused.contains(reason), "{refused}");
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if thread::panicking() {
            for host in HOSTS.iter().chain(&["home"]) {
                let log = fs::read_to_string(self.log(host)).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("--- {host}, last lines of its log:\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
            }
        }
    }
}

/// A user with 200.00, and ten items for 5.00.
struct Shop {
    user: String,
    item: String,
}

impl Shop {
    fn create(hosts: &Hosts) -> Self {
        let user = hosts.text("payment create-user", "user_id");
        let item = hosts.text("stock create 5.00", "item_id");
        hosts.run(&format!("payment add-funds {user} 200.00"));
        hosts.run(&format!("stock add {item} 10"));
        Shop { user, item }
    }

    /// Orders two items, and pays for them.
    fn check_out(&self, hosts: &Hosts) {
        let Shop { user, item } = self;
        let order = hosts.text(&format!("order place {user} {item}=2"), "orderRef");
        hosts.run(&format!("order checkout {order}"));
    }

    /// Asserts that these checkouts, and no others, have taken money and items.
    fn assert_books_balance(&self, hosts: &Hosts, checkouts: u64) {
        let Shop { user, item } = self;
        let credit = hosts.json(&format!("payment show {user}")).expect("the cluster works");
        let stock = hosts.json(&format!("stock show {item}")).expect("the cluster works");
        assert_eq!(credit["credit"], 20_000 - checkouts * 1000, "{credit}");
        assert_eq!(stock["stock"], 10 - checkouts * 2, "{stock}");
    }
}

/// Appends the numbers from 1 on, until it is finished.
struct Appends {
    command: Process,
    /// One line for each acknowledged number.
    acknowledged: PathBuf,
    stop: Arc<AtomicBool>,
    /// Returns the last number.
    writer: JoinHandle<usize>,
}

impl Appends {
    fn start(hosts: &Hosts) -> Self {
        let acknowledged = hosts.network.dir("home").join("acknowledged");
        let output = File::create(&acknowledged).expect("a new file");
        let mut command = hosts.network.corduroy("home", "append numbers --credentials ada.cred --timeout 180s");
        command.stdin(Stdio::piped()).stdout(output).stderr(hosts.open_log("home"));
        let mut child = command.spawn().expect("ip has worked before");
        let mut input = child.stdin.take().expect("piped");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let writer = thread::spawn(move || {
            let mut last = 0;
            // An error means that the command has ended. Then there is no progress.
            while !stopped.load(Ordering::Relaxed) && writeln!(input, "{}", last + 1).is_ok() {
                last += 1;
                thread::sleep(PAUSE);
            }
            last
        });
        Appends { command: Process(child), acknowledged, stop, writer }
    }

    /// Waits until more numbers are acknowledged.
    fn await_progress(&self) {
        let before = count_lines(&self.acknowledged);
        wait_until("more acknowledged numbers", || match count_lines(&self.acknowledged) {
            now if now >= before + PROGRESS => Ok(()),
            now => Err(format!("{now} after {before}")),
        });
    }

    /// Stops, and returns the last number. All are acknowledged then.
    fn finish(mut self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        let last = self.writer.join().expect("no panic");
        let exited = || self.command.0.try_wait().expect("it is our child").ok_or_else(|| "it runs".to_owned());
        let status = wait_until("the end of the appends", exited);
        assert!(status.success(), "corduroy append: {status}");
        assert_eq!(count_lines(&self.acknowledged), last);
        last
    }
}

fn count_lines(file: &Path) -> usize {
    fs::read_to_string(file).expect("a text file").lines().count()
}
