//! A rolling restart of this build, and a rolling upgrade between two builds: forward, back and forward again, with a cluster key and
//! under checkouts.
//!
//! `.ci/nightly upgrade last_release` makes the other build, and names it in `CORDUROY_OTHER_BUILD`.
use super::{
    run as command,
    sample::{self, EVERYTHING, Sample},
};
use crate::harness::{AssertExit as _, AssertNode as _, Cluster, HttpClient, Run};
use corduroy_log::LATEST_PROTOCOL;
use corduroy_tests::checker::Progress;
use futures::future::join_all;
use std::{fs, time::Duration};
use tokio::{sync::watch, task::JoinHandle};

/// The credit of the customer, and the stock of the item, which costs 1.
const SUPPLY: i64 = 1_000_000;

fn other_build() -> String {
    std::env::var("CORDUROY_OTHER_BUILD").expect("`.ci/nightly upgrade` names the other build")
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_under_load_loses_nothing() {
    let mut run = Run::start(Cluster::configured(), 2).await;
    for id in 1..=3 {
        run.begin_fault(&format!("node {id} is restarted"), Progress::Throughout);
        run.cluster.node(id).terminate();
        run.cluster.node(id).wait().assert(0, &[]);
        run.faults.mark_fired();
        run.wait_for_progress().await;

        run.cluster.node(id).start();
        command(&run.cluster, 0, "status --wait 2m");
        run.end_fault();
        run.wait_for_progress().await;
    }
    run.check().await;
}

/// A client that checks out one order after the other, each under an idempotency key.
struct Customer {
    client: HttpClient,
    user: String,
    item: String,
    /// The number of acknowledged checkouts. The task ends when this is dropped.
    checkouts: watch::Receiver<i64>,
    task: JoinHandle<i64>,
}

impl Customer {
    async fn start(cluster: &Cluster, token: &str) -> Self {
        let client = HttpClient::of(cluster).with_token(token);
        let user = client.user(SUPPLY).await;
        let item = client.item(1, SUPPLY).await;

        let (progress, checkouts) = watch::channel(0);
        let shop = client.clone();
        let buyer = user.clone();
        let wanted = item.clone();
        let task = tokio::spawn(async move {
            let mut count = 0;
            while progress.send(count).is_ok() {
                let order = shop.order(&buyer, &[(&wanted, 1)]).await;
                shop.change(count as usize, &format!("/orders/checkout/{order}")).await;
                count += 1;
            }
            count
        });
        Customer { client, user, item, checkouts, task }
    }

    async fn wait_for_checkouts(&mut self) {
        let target = *self.checkouts.borrow() + 20;
        self.checkouts.wait_for(|count| *count >= target).await.expect("no checkout fails");
    }

    /// Ends the load, and checks that each acknowledged checkout has taken effect once.
    async fn check(self) {
        let Customer { client, user, item, checkouts, task } = self;
        drop(checkouts);
        let count = task.await.unwrap();
        println!("{count} checkouts");

        for node in 0..client.nodes() {
            client.wait_for(node, &format!("/payment/find_user/{user}"), |user| user["credit"] == SUPPLY - count).await;
            client.wait_for(node, &format!("/stock/find/{item}"), |item| item["stock"] == SUPPLY - count).await;
        }
    }
}

/// A cluster under load, which an old build has filled.
struct Upgrade {
    cluster: Cluster,
    sample: Sample,
    customers: Vec<Customer>,
}

impl Upgrade {
    /// Returns when all nodes run the new build for the second time. The upgrade is not finalized.
    async fn forward_back_and_forward(old: &str, new: &str) -> Self {
        let mut cluster = sample::configured(old);
        cluster.secure();
        cluster.start_all();
        let sample = Sample::create(&cluster).await;
        let customers = join_all((0..4).map(|_| Customer::start(&cluster, &sample.token))).await;
        let mut upgrade = Upgrade { cluster, sample, customers };

        upgrade.deploy(new, &[1, 2]).await;
        upgrade.catch_up_by_snapshots(3, old).await;
        upgrade.deploy(new, &[3]).await;

        // The old build must also restore what the new one has backed up, and recover from its crash.
        command(&upgrade.cluster, 0, "backup backup --backup-key backup.key --full");
        upgrade.cluster.node(3).kill();
        upgrade.start(3, old).await;
        upgrade.deploy(old, &[2, 1]).await;
        upgrade.sample.check_backup(&upgrade.cluster).await;

        upgrade.deploy(new, &[1, 2, 3]).await;
        upgrade
    }

    async fn deploy(&mut self, build: &str, nodes: &[u64]) {
        for &id in nodes {
            self.stop(id).await;
            self.start(id, build).await;
        }
    }

    /// Stops a node, which then writes checkpoints. The others must go on.
    async fn stop(&mut self, id: u64) {
        self.cluster.node(id).terminate();
        let exit = self.cluster.node(id).wait();
        exit.assert(0, &[]);
        assert!(!exit.log.contains("a service has stopped"), "{}", exit.log);
        self.wait_for_checkouts().await;
    }

    /// Starts a build on the data of a stopped node, and waits as an operator does.
    async fn start(&mut self, id: u64, build: &str) {
        self.cluster.node(id).program = Some(build.into());
        self.cluster.node(id).start();
        command(&self.cluster, 0, "status --wait 2m");

        self.wait_for_checkouts().await;
        self.sample.check(&self.cluster).await;
    }

    async fn wait_for_checkouts(&mut self) {
        join_all(self.customers.iter_mut().map(Customer::wait_for_checkouts)).await;
    }

    /// Keeps a node down until the others have deleted entries that it lacks, so that it needs their checkpoints.
    async fn catch_up_by_snapshots(&mut self, id: u64, build: &str) {
        command(&self.cluster, 0, sample::CREATE_FLOOD);
        // No client sends commands to this service, so no idempotency key delays its retention.
        command(&self.cluster, 0, "topics alter activity --retain 1s --yes");

        for seconds in [20, 60, 180] {
            self.stop(id).await;
            for _ in 0..seconds {
                sample::flood(&self.cluster).await;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            self.start(id, build).await;

            let log = self.cluster.node(id).log_of_run();
            let is_installed =
                |name: &&str| log.lines().any(|line| line.contains("installing a snapshot") && line.contains(name));
            if ["flood/0", "activity/0"].iter().all(is_installed) {
                return;
            }
        }
        panic!("node {id} has got no snapshot of a topic, or none of a service\n{}", self.cluster.logs());
    }

    /// Which new formats of `next-version.patch` any node has: an entry, a checkpoint, a message.
    fn new_formats(&self) -> [bool; 3] {
        let is_stored = |kind: &str, marker: &str| {
            // A file may be deleted meanwhile.
            let mut files =
                self.cluster.nodes.iter().flat_map(|node| sample::files(&node.data, kind)).flat_map(fs::read);
            files.any(|bytes| String::from_utf8_lossy(&bytes).contains(marker))
        };
        let is_received =
            self.cluster.nodes.iter().any(|node| node.log_of_run().contains("message of the next version"));
        [
            is_stored("seg", "entry of the next version"),
            is_stored("ckpt", "checkpoint of the next version"),
            is_received,
        ]
    }

    async fn check(mut self) {
        self.wait_for_checkouts().await;
        join_all(self.customers.into_iter().map(Customer::check)).await;

        self.sample.check(&self.cluster).await;
        self.sample.check_backup(&self.cluster).await;
        sample::finish_work(&self.cluster).await;
        self.cluster.shut_down();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn next_version_has_a_way_back_until_it_is_finalized() {
    let next = other_build();
    let mut upgrade = Upgrade::forward_back_and_forward(EVERYTHING, &next).await;
    assert_eq!(upgrade.new_formats(), [false; 3]);

    command(&upgrade.cluster, 0, "cluster finalize --yes");
    upgrade.wait_for_checkouts().await;
    upgrade.stop(3).await;
    assert_eq!(upgrade.new_formats(), [true; 3]);

    upgrade.cluster.node(3).program = Some(EVERYTHING.into());
    upgrade.cluster.node(3).start();
    upgrade.cluster.node(3).wait().assert(74, &[&format!("uses protocol version {}", LATEST_PROTOCOL + 1)]);

    upgrade.start(3, &next).await;
    upgrade.check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in .ci/nightly"]
async fn last_release_upgrades_to_this_build_and_back() {
    let upgrade = Upgrade::forward_back_and_forward(&other_build(), EVERYTHING).await;
    command(&upgrade.cluster, 0, "cluster finalize --yes");
    upgrade.check().await;
}
