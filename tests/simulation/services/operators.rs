//! What operators do with a service whose rules fail, and what its clients see then.
use corduroy_log::Config;
use corduroy_proto::runtime::{self as pb, query_call::What};
use corduroy_runtime::{
    Registry,
    calls::{CommandError, CommandOptions, Services},
    service::{At, CommandId, Consistency, Contract as _, Decide, Head, Input, Refusal, Service, contract},
    testing::{ServiceSim, SimServices},
};
use serde::{Deserialize, Serialize};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
/// The key of the only aggregate.
const KEY: &str = "ada";

/// What the test shares with the rules on all nodes.
#[derive(Default)]
struct Probe {
    /// The rules fail.
    is_broken: AtomicBool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Add(u64),
    /// Adds after ten seconds, and replies then.
    AddLater(u64),
    Finish(u64, Option<CommandId>),
}

/// Adds up numbers, and replies with the sum.
struct Sums(Arc<Probe>);

contract!(Sums { name: "sums", command: Command, event: u64, state: u64 });

impl Service for Sums {
    type Partition = ();

    fn decide(&self, head: &Head<'_, Self>, input: Input<'_, Self>, cx: &mut Decide<'_, Self>) -> Result<(), Refusal> {
        let sum = head.get(input.key).unwrap_or_default();
        match *input.command {
            _ if self.0.is_broken.load(Relaxed) => cx.fault("a defect"),
            Command::Add(amount) => {
                cx.emit(amount);
                cx.reply(sum + amount);
            }
            Command::AddLater(amount) => {
                let client = cx.defer();
                cx.timer("later").after(10 * SECOND, Command::Finish(amount, client));
            }
            Command::Finish(amount, client) => {
                cx.emit(amount);
                if let Some(client) = client {
                    cx.reply_to(client, move |_| sum + amount);
                }
            }
        }
        Ok(())
    }

    fn evolve(sum: &mut Option<u64>, _: &str, amount: &u64, _: At) {
        *sum = Some(sum.unwrap_or_default() + amount);
    }
}

/// Three nodes that run [`Sums`].
struct Cluster {
    nodes: SimServices,
    probe: Arc<Probe>,
}

impl Cluster {
    async fn start(sim: &ServiceSim) -> Self {
        let probe = Arc::<Probe>::default();
        let shared = probe.clone();
        let services = move |node: Registry| node.service(Sums(shared.clone()));
        let checkpoints = |config: &mut Config| config.timing.checkpoint_interval = 2 * SECOND;
        Cluster { nodes: sim.cluster_with(3, services, checkpoints).await, probe }
    }

    /// Runs a request of an operator at node 1.
    async fn operate<T, F>(&self, request: impl FnOnce(Services, CommandOptions) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let options = CommandOptions::new(self.nodes.id());
        self.nodes.on(1, move |services| request(services, options)).await.unwrap()
    }

    async fn send_as(&self, id: CommandId, command: Command) -> Result<u64, CommandError> {
        self.nodes.command_as::<Sums>(id, KEY, &command).await.map(|answer| answer.value)
    }

    async fn redrive(&self, letter: u64) -> Result<(), CommandError> {
        self.operate(move |services, options| async move {
            services.redrive(Sums::NAME, 0, letter, &options).await.map(drop)
        })
        .await
    }

    async fn query(&self, what: What) -> pb::QueryAnswer {
        self.operate(move |services, _| async move {
            services.query(Sums::NAME, 0, what, Consistency::Linearizable).await.unwrap().value
        })
        .await
    }

    async fn sum(&self) -> u64 {
        self.operate(|services, _| async move {
            services.get::<Sums>(KEY, Consistency::Linearizable).await.unwrap().value.unwrap_or_default()
        })
        .await
    }

    async fn letters(&self) -> Vec<pb::DeadLetter> {
        self.query(What::Letters(true)).await.letters
    }

    /// Cuts the power of all nodes at once, and starts them again.
    async fn restart_all(&self) {
        (1..=3).for_each(|node| self.nodes.power_cut(node));
        for node in 1..=3 {
            self.nodes.restart(node).await;
        }
        self.nodes.ready().await;
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, CommandError>, name: &str) {
    assert!(matches!(&result, Err(CommandError::Refused(why)) if why.value.name() == name), "{result:?}");
}

#[test]
fn redriven_command_answers_its_key_with_its_result() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = Cluster::start(sim).await;
        let failed = cluster.nodes.id();
        cluster.probe.is_broken.store(true, Relaxed);
        assert_refused(cluster.send_as(failed, Command::Add(5)).await, "fault");
        assert_refused(cluster.redrive(1).await, "fault");
        assert_refused(cluster.send_as(failed, Command::Add(5)).await, "fault");

        // So many keys that a checkpoint writes them to its table.
        cluster.probe.is_broken.store(false, Relaxed);
        for _ in 0..40 {
            cluster.send_as(cluster.nodes.id(), Command::Add(1)).await.unwrap();
        }
        sim.sleep(5 * SECOND).await;

        cluster.redrive(1).await.unwrap();
        assert_eq!(cluster.send_as(failed, Command::Add(5)).await, Ok(45));

        sim.sleep(5 * SECOND).await;
        cluster.restart_all().await;
        assert_eq!(cluster.send_as(failed, Command::Add(5)).await, Ok(45));
        assert_eq!((cluster.sum().await, cluster.letters().await.len()), (45, 0));
        cluster.nodes.rest().await;
    });
}

#[test]
fn redriven_command_can_defer_its_reply() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = Cluster::start(sim).await;
        let failed = cluster.nodes.id();
        cluster.probe.is_broken.store(true, Relaxed);
        assert_refused(cluster.send_as(failed, Command::AddLater(5)).await, "fault");

        cluster.probe.is_broken.store(false, Relaxed);
        cluster.redrive(1).await.unwrap();
        sim.sleep(11 * SECOND).await;
        assert_eq!(cluster.send_as(failed, Command::AddLater(5)).await, Ok(5));
    });
}
