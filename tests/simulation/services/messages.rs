//! Commands that services send each other, and their replies.
use corduroy_log::{Config, Consistency, Log, NewRecord, NewTopic, Retention};
use corduroy_runtime::{
    Registry,
    calls::CommandOptions,
    config::ServiceConfig,
    service::{Aggregate, CommandId, Contract, Decide, MESSAGE_HEADER, Origin, Refusal, Sources, Start, contract},
    testing::{Rules, ServiceSim, SimServices, Simulation},
};
use serde::{Deserialize, Serialize};
use std::{
    sync::Arc,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);
const KEY: &str = "ada";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Order {
    Add(u64),
    /// Adds after ten seconds, and replies then.
    AddLater(u64),
    Finish(u64, Option<CommandId>),
    Refuse,
    /// Only a fixed build can execute it.
    Fail,
}

/// Adds up numbers. It knows nothing of its callers.
struct Sums<const IS_FIXED: bool = false>;

impl<const IS_FIXED: bool> Contract for Sums<IS_FIXED> {
    const NAME: &str = "sums";
    type Command = Order;
    type Event = u64;
    type State = u64;
    type Reply = u64;
}

impl<const IS_FIXED: bool> Aggregate for Sums<IS_FIXED> {
    const PARTITIONS: u32 = 2;

    fn decide(&self, sum: &u64, order: Order, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match order {
            Order::Add(amount) => cx.emit(amount),
            Order::AddLater(amount) => {
                let caller = cx.defer();
                let name = cx.random().to_string();
                cx.timer(name).after(10 * SECOND, Order::Finish(amount, caller));
            }
            Order::Finish(amount, caller) => {
                let sum = sum + amount;
                cx.emit(amount);
                caller.into_iter().for_each(|caller| cx.reply_to(caller, move |_| sum));
            }
            Order::Refuse => {
                let Origin::Client { principal } = cx.origin() else { panic!("a service counts as a client") };
                return Err(Refusal::new("no", "not today").text("who", principal.unwrap_or_default()));
            }
            Order::Fail if IS_FIXED => {}
            Order::Fail => cx.fault("a defect"),
        }
        Ok(())
    }

    fn evolve(sum: &mut u64, amount: &u64) {
        *sum += amount;
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Task {
    /// Sends an order to the sum with this key.
    Send(String, Order),
    Note(String),
}

/// Sends orders, and keeps a line for each reply. With `LISTENS` it also keeps one for each new event of the sums.
struct Caller<const LISTENS: bool = false>;

impl<const LISTENS: bool> Contract for Caller<LISTENS> {
    const NAME: &str = "caller";
    type Command = Task;
    type Event = String;
    type State = Vec<String>;
    type Reply = Vec<String>;
}

impl<const LISTENS: bool> Aggregate for Caller<LISTENS> {
    const PARTITIONS: u32 = 2;

    fn decide(&self, _: &Vec<String>, task: Task, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match task {
            Task::Send(key, order) => cx.send::<Sums>(key, &order, format!("{order:?}")),
            Task::Note(line) => cx.emit(line),
        }
        Ok(())
    }

    fn evolve(lines: &mut Vec<String>, line: &String) {
        lines.push(line.clone());
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.replies::<Sums>(|reply, to| {
            let result = reply.result.map_or_else(describe, |sum| sum.to_string());
            to.send(reply.key, Task::Note(format!("{}: {result}", reply.tag)));
        });
        if LISTENS {
            on.events::<Sums>(Start::Latest, |event, to| to.send(KEY, Task::Note(format!("added {}", event.data))));
        }
    }
}

fn describe(refusal: Refusal) -> String {
    format!("{} {:?}", refusal.name(), refusal.fields())
}

/// Counts the events of the sums.
struct Watcher;

contract!(Watcher { name: "watcher", command: (), event: (), state: u64 });

impl Aggregate for Watcher {
    fn decide(&self, _: &u64, (): (), cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(());
        Ok(())
    }

    fn evolve(count: &mut u64, (): &()) {
        *count += 1;
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Sums>(Start::Earliest, |_, to| to.send(KEY, ()));
    }
}

fn both(node: Registry) -> Registry {
    node.service(Sums::<false>).service(Caller::<false>)
}

async fn send(cluster: &SimServices, order: Order) {
    cluster.command::<Caller>(KEY, &Task::Send("sum".into(), order)).await.unwrap();
}

async fn lines(cluster: &SimServices) -> Vec<String> {
    cluster.rest().await;
    cluster.aggregates::<Caller>(1).await.remove(KEY).unwrap_or_default()
}

#[test]
fn each_command_is_executed_and_answered_once_under_faults() {
    let program = corduroy::App::new("test").service(Sums::<false>).service(Caller::<false>).service(Watcher);
    Simulation::new(program)
        .workload(|clients| {
            for _ in 0..16 {
                let order = clients.pick(&[Order::Add(1), Order::AddLater(1), Order::Refuse]);
                clients.send::<Caller>(
                    clients.number(0..=3).to_string(),
                    Task::Send(clients.number(0..=3).to_string(), order),
                );
            }
        })
        .invariant("each command has one effect and one reply, and listeners get only events", |end| {
            let sent = end.accepted::<Caller>();
            let additions =
                sent.iter().filter(|task| !matches!(task.value, Task::Send(_, Order::Refuse))).count() as u64;
            assert_eq!(end.states::<Sums>().values().sum::<u64>(), additions);
            assert_eq!(end.states::<Watcher>().values().sum::<u64>(), additions);
            assert_eq!(end.events::<Caller>().len(), sent.len());
        })
        .seeds(4)
        .run();
}

#[test]
fn reply_refusal_and_deferred_reply_come_back_after_restarts() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster_with(3, both, |config: &mut Config| config.timing.checkpoint_interval = SECOND).await;
        for order in [Order::AddLater(10), Order::Add(2), Order::Refuse] {
            send(&cluster, order).await;
        }
        assert_eq!(lines(&cluster).await, ["Add(2): 2", r#"Refuse: no {"who": String("service:caller")}"#]);

        // The sender of the deferred command must be in the checkpoints.
        sim.sleep(3 * SECOND).await;
        for node in 1..=3 {
            cluster.restart(node).await;
        }
        sim.sleep(15 * SECOND).await;
        assert_eq!(lines(&cluster).await[2..], ["AddLater(10): 12"]);
    });
}

#[test]
fn command_in_a_dead_letter_is_answered_when_that_is_settled() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(1, both).await;
        for order in [Order::Fail, Order::Add(1), Order::Fail] {
            send(&cluster, order).await;
        }
        assert_eq!(lines(&cluster).await, [""; 0]);

        let partition = corduroy::service::partition_of("sum", 2);
        let discard = cluster.on(1, async move |services| {
            services.discard("sums", partition, 1, "a test", &CommandOptions::new(services.new_id())).await
        });
        discard.await.unwrap().unwrap();
        assert_eq!(lines(&cluster).await, ["Fail: fault {}", "Add(1): 1"]);

        cluster.deploy(1, |node| node.service(Sums::<true>).service(Caller::<false>)).await;
        let redrive = cluster.on(1, async move |services| {
            services.redrive("sums", partition, 2, &CommandOptions::new(services.new_id())).await
        });
        redrive.await.unwrap().unwrap();
        assert_eq!(lines(&cluster).await[2..], ["Fail: 1"]);
    });
}

/// A reply can be in the topic of the sums before the caller has chosen its start there. An earlier caller writes such a reply here.
#[test]
fn source_that_begins_at_the_end_skips_old_events_but_no_reply() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(1, |node| node.service(Sums::<false>)).await;
        cluster.command::<Sums>("sum", &Order::Add(5)).await.unwrap();

        cluster.deploy(1, |node| node.service(Sums::<false>).service(Caller::<false>)).await;
        cluster.ready().await;
        send(&cluster, Order::Add(1)).await;
        cluster.rest().await;
        cluster.deploy(1, |node| node.service(Sums::<false>)).await;
        cluster.logs().on(1, async |log: Log| log.delete_topic("caller").await).await.unwrap().unwrap();
        sim.sleep(5 * SECOND).await;

        cluster.deploy(1, |node| node.service(Sums::<false>).service(Caller::<true>)).await;
        cluster.ready().await;
        assert_eq!(lines(&cluster).await, ["Add(1): 6"]);

        cluster.restart(1).await;
        send(&cluster, Order::Add(2)).await;
        assert_eq!(lines(&cluster).await[1..], ["added 2", "Add(2): 8"]);
    });
}

#[test]
fn command_for_another_program_waits_until_that_accepts_it() {
    let one_replica = |node: Registry| node.config(ServiceConfig { replication: Some(1), ..ServiceConfig::default() });
    let starting = Arc::new(AtomicU64::new(0));
    let started = starting.clone();
    let adjust = move |config: &mut Config| started.store(config.node, Ordering::Relaxed);
    let services = move |node| match starting.load(Ordering::Relaxed) {
        1 => one_replica(node).service(Caller::<false>),
        _ => one_replica(node).service(Sums::<false>),
    };

    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster_with(2, services, adjust).await;
        send(&cluster, Order::Add(4)).await;
        sim.sleep(10 * SECOND).await;
        assert_eq!(lines(&cluster).await, [""; 0]);

        cluster.deploy(2, move |node| one_replica(node).service(Sums::<false>).accept_commands("sums", "caller")).await;
        sim.sleep(10 * SECOND).await;
        assert_eq!(lines(&cluster).await, ["Add(4): 4"]);
    });
}

#[test]
fn retention_keeps_a_command_until_it_is_executed() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(1, both).await;
        let short = Retention { age: Some(SECOND), bytes: None };
        let prepare = async move |log: Log| {
            log.set_retention("caller", short).await?;
            log.set_retention("sums", short).await?;
            log.set_paused("sums", true).await
        };
        cluster.logs().on(1, prepare).await.unwrap().unwrap();

        send(&cluster, Order::Add(3)).await;
        sim.sleep(300 * SECOND).await;
        assert_eq!(cluster.aggregates::<Sums>(1).await.len(), 0);
        cluster.logs().on(1, async |log: Log| log.set_paused("sums", false).await).await.unwrap().unwrap();
        sim.sleep(300 * SECOND).await;
        assert_eq!(lines(&cluster).await, ["Add(3): 3"]);

        let partition = corduroy::service::partition_of(KEY, 2);
        let kept = cluster
            .logs()
            .on(1, async move |log: Log| log.offsets("caller", partition, Consistency::Linearizable).await);
        assert_eq!(kept.await.unwrap().unwrap(), 2..2, "the retention has deleted the command afterwards");
    });
}

#[test]
fn record_of_a_client_cannot_pass_for_a_command() {
    struct Reader;
    contract!(Reader { name: "reader", command: u64, event: u64, state: u64 });

    impl Aggregate for Reader {
        fn decide(&self, _: &u64, amount: u64, cx: &mut Decide<Self>) -> Result<(), Refusal> {
            cx.emit(amount);
            Ok(())
        }

        fn evolve(sum: &mut u64, amount: &u64) {
            *sum += amount;
        }

        fn sources(&self, on: &mut Sources<Self>) {
            on.topic::<serde_json::Value>("notes", Start::Earliest, |_, to| to.send(KEY, 1));
        }
    }

    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(1, |node| node.service(Reader)).await;
        cluster.logs().create_topic(NewTopic::new("notes", 1)).await.unwrap();
        let forged = NewRecord::new(r#"{"CommandSent":{"to":"reader","key":"ada","tag":"","command":1000}}"#);
        cluster.logs().append("notes", 0, vec![forged.with_header(MESSAGE_HEADER, "reader")]).await.unwrap();

        cluster.rest().await;
        assert_eq!(cluster.aggregates::<Reader>(1).await[KEY], 1);
    });
}

#[test]
fn command_for_a_service_that_is_not_declared_is_a_fault() {
    struct Careless;
    contract!(Careless { name: "careless", command: (), event: (), state: () });

    impl Aggregate for Careless {
        fn decide(&self, (): &(), (): (), cx: &mut Decide<Self>) -> Result<(), Refusal> {
            cx.send::<Sums>(KEY, &Order::Add(1), "");
            Ok(())
        }

        fn evolve((): &mut (), (): &()) {}
    }

    let then = Rules::new(Careless).when(KEY, &());
    assert!(then.fault().is_some_and(|why| why.ends_with("its `sources` do not declare that service")), "{then:?}");
}
