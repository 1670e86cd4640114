//! Effects, timers, schedules, plain topics and indexes: under the faults of the simulator, and one by one.
use super::{Driven, Simulation, plan::Disturbance};
use crate::testing::faults::FaultKind;
use crate::{
    Builder, Node,
    engine::calls::CommandOptions,
    service::{
        Aggregate, Consistency, Decide, Effect, EffectError, EffectResult, IndexKey, IndexQuery, Job, Refusal, Sources,
        Start, contract,
    },
    testing::{Rules, ServiceSim, SimServices, driver::Simulator as _, sim::lock},
};
use corduroy_log::{Header, NewRecord, NewTopic, testing::rounds, world};
use corduroy_proto::runtime::{DeadLetter, query_call};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeSet, HashSet},
    panic::catch_unwind,
    sync::{Arc, Mutex},
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);

/// Mailboxes.
struct Post;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Mail(Mail),
    Sent(String),
    Tick,
    Later(String, u64),
    Repeat(String),
    Cancel(String),
    /// Divides by zero in this kind of message.
    Break(String),
    Weigh(f64),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Asked,
    Sent(String),
    /// With the hour since 1970.
    Ticked(u64),
    Weighed(f64),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Mailbox {
    asked: usize,
    sent: usize,
    receipts: HashSet<String>,
    lightness: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Mail {
    weight: f64,
    /// Among those of its mailbox. That will do for an id, because these tests restore nothing.
    number: usize,
}

impl Effect for Mail {
    const NAME: &'static str = "mail";
    const TIMEOUT: Duration = Duration::from_secs(3);
    const ATTEMPTS: u32 = 3;
    const CONCURRENCY: usize = 2;
    type Service = Post;

    fn id(&self) -> String {
        self.number.to_string()
    }

    fn fallback(self, error: &str) -> Option<Command> {
        (self.weight > 0.0).then(|| Command::Sent(error.into()))
    }
}

contract!(Post { name: "post", command: Command, event: Event, state: Mailbox });

impl Aggregate for Post {
    const PARTITIONS: u32 = 2;
    const INDEXES: &[&str] = &["sent"];

    fn decide(&self, mailbox: &Mailbox, command: Command, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        match command {
            Command::Mail(mail) => {
                cx.emit(Event::Asked);
                cx.effect(Mail { number: mailbox.asked, ..mail });
            }
            Command::Sent(receipt) => cx.emit(Event::Sent(receipt)),
            Command::Tick => cx.emit(Event::Ticked(cx.now().0 / 3_600_000_000)),
            Command::Later(name, seconds) => cx.timer(&name).after(Duration::from_secs(seconds), Command::Sent(name)),
            Command::Repeat(schedule) => cx.timer("tick").repeat(&schedule, Command::Tick)?,
            Command::Cancel(name) => cx.timer(name).cancel(),
            Command::Weigh(weight) => cx.emit(Event::Weighed(weight)),
            Command::Break(kind) => match kind.as_str() {
                "event" => cx.emit(Event::Weighed(f64::NAN)),
                "state" => cx.emit(Event::Weighed(0.0)),
                "reply" => cx.reply(Mailbox { lightness: f64::NAN, ..Mailbox::default() }),
                "timer" => cx.timer("weigh").after(SECOND, Command::Weigh(f64::NAN)),
                _ => cx.effect(Mail { weight: f64::NAN, number: 0 }),
            },
        }
        Ok(())
    }

    fn evolve(mailbox: &mut Mailbox, event: &Event) {
        match event {
            Event::Asked => mailbox.asked += 1,
            Event::Sent(receipt) => {
                mailbox.sent += 1;
                mailbox.receipts.insert(receipt.clone());
            }
            Event::Ticked(_) => {}
            Event::Weighed(weight) => mailbox.lightness = 1.0 / weight,
        }
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.topic::<Mail>("outbox", Start::Earliest, |record, to| {
            to.send(record.header("to").unwrap_or(&record.key), Command::Mail(record.data.clone()))
        });
        on.schedule("0 * * * * Europe/Berlin", "clock", Command::Tick);
    }

    fn index(mailbox: &Mailbox) -> Vec<IndexKey> {
        vec![IndexKey::new("sent", mailbox.sent)]
    }
}

fn program() -> Builder {
    Node::builder().service(Post).effect(async |_: Job<Mail>| Err("the real function".into()))
}

/// The outside is the idempotency key of each call.
fn simulation() -> Simulation<Vec<String>> {
    Simulation::with_outside(program(), Vec::new())
        .effect(|calls, job: Job<Mail>| {
            calls.push(job.idempotency_key.clone());
            Ok(Command::Sent(job.idempotency_key))
        })
        .workload(|clients| {
            for _ in 0..2 {
                for key in ["a", "b", "c", "d"] {
                    clients.send::<Post>(key, Command::Mail(Mail::default()));
                    clients.append_with_headers("outbox", "nobody", Mail::default(), [Header::new("to", key)]);
                }
                clients.wait(Duration::from_hours(2));
            }
        })
}

#[test]
fn results_records_and_schedules_take_effect_once_under_all_faults() {
    let simulation = simulation().invariant("once", |end| {
        let boxes = end.states::<Post>();
        assert_eq!(["a", "b", "c", "d"].map(|key| (boxes[key].asked, boxes[key].sent)), [(4, 4); 4]);
        let receipts: BTreeSet<_> = boxes.values().flat_map(|mailbox| &mailbox.receipts).collect();
        assert_eq!((receipts.len(), &receipts), (16, &end.outside.iter().collect()), "no call without a commit");
        let hours = end
            .events::<Post>()
            .into_iter()
            .filter_map(|event| if let Event::Ticked(hour) = event.value { Some(hour) } else { None });
        let hours: Vec<u64> = hours.collect();
        assert!(hours.len() >= 4 && hours.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{hours:?}");
    });
    let driven = Driven(simulation);
    let timelines = Arc::new(Mutex::new(String::new()));
    let mut kinds = FaultKind::ALL.into_iter().cycle();
    for seed in 0..rounds(12, 500).into() {
        // So few seeds would not draw all kinds.
        let mut plan = driven.draw(seed);
        for (_, disturbance) in &mut plan.faults {
            if let Disturbance::Fault(fault) = disturbance {
                fault.kind = kinds.next().expect("a cycle has no end");
            }
        }

        let timelines = timelines.clone();
        let outcome = driven.run(&plan, Some(Box::new(move |text| lock(&timelines).push_str(text))));
        assert!(outcome.result.is_ok(), "seed {seed}: {:#?}", outcome.result);
    }

    let others = ["all nodes lose", "not arrive", "is lost", "is slow"];
    for fault in FaultKind::ALL.map(FaultKind::describe).into_iter().chain(others) {
        assert!(lock(&timelines).contains(fault), "no run has had {fault:?}");
    }
    assert_eq!(driven.holds(1), driven.holds(1), "a seed repeats its run");
}

#[test]
fn mistakes_of_a_test_are_reported() {
    let sending = |program, command: Command| {
        Simulation::new(program).workload(move |clients| clients.send::<Post>("a", command.clone()))
    };
    let mail = || Command::Mail(Mail::default());
    for (simulation, text) in [
        (sending(program(), mail()), "replace its function with `Simulation::effect`"),
        (sending(Node::builder().service(Post), mail()), "add one with `App::effect`"),
        (
            sending(program(), Command::Weigh(0.5)).always::<Post>("heavy", |mailbox| mailbox.lightness < 1.0),
            "heavy: post/a was",
        ),
        (
            sending(program(), Command::Tick)
                .invariant("fixed", |end| assert!(end.states::<Post>()["a"].sent == 1, "none sent")),
            "fixed: none sent",
        ),
    ] {
        let report = simulation.try_run().expect_err(text).to_string();
        assert!(report.contains(text) && report.contains("1 action and 0 faults"), "{report}");
    }
    assert!(
        Simulation::new(program()).seeds(0).try_run().is_err_and(|error| error.to_string().contains("proves nothing"))
    );
}

/// Loses a field at one event, and depends on the order of a set at the other.
struct Sloppy;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Lossy {
    #[serde(skip)]
    skipped: u8,
    order: Vec<u8>,
}

contract!(Sloppy { name: "sloppy", command: bool, event: bool, state: Lossy });

impl Aggregate for Sloppy {
    fn decide(&self, _: &Lossy, skips: bool, cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(skips);
        Ok(())
    }

    fn evolve(state: &mut Lossy, skips: &bool) {
        if *skips { state.skipped += 1 } else { state.order.extend((0..50).collect::<HashSet<u8>>()) }
    }
}

#[test]
fn mistakes_that_would_be_silent_fail_a_test() {
    for (skips, text) in [(true, "is read back as"), (false, "is not deterministic")] {
        let panic = catch_unwind(|| drop(Rules::new(Sloppy).when("a", &skips))).expect_err(text);
        assert!(corduroy_log::world::panic_message(&*panic).contains(text));
    }
    assert!(Rules::new(Post).when("", &Command::Tick).refusal().is_some());
    assert!(IndexQuery::equal("snet", 1).check_index::<Post>().is_err_and(|error| error.contains("sent")));
    let report = Simulation::new(program()).always::<Sloppy>("never", |_| false).try_run();
    assert!(report.is_err_and(|error| error.to_string().contains("has no service")));
}

#[test]
fn timer_replaces_the_one_with_its_name() {
    let mut rules = Rules::new(Post);
    for (key, name, seconds) in [("a", "x", 1), ("a", "y", 2), ("b", "x", 3), ("a", "x", 4), ("a", "z", 5)] {
        rules.when(key, &Command::Later(name.into(), seconds));
    }
    let mut rules = rules.restored();
    rules.when("a", &Command::Cancel("z".into()));
    let fired: Vec<_> = rules.wait(9 * SECOND).iter().flat_map(|then| then.keyed_events()).collect();
    assert_eq!(
        fired,
        [("a", "y"), ("b", "x"), ("a", "x")]
            .map(|(key, name)| crate::testing::Keyed { key: key.into(), value: Event::Sent(name.into()) })
    );

    assert!(rules.when("a", &Command::Repeat("often".into())).refusal().is_some());
    rules.when("a", &Command::Repeat("* * * * * UTC".into()));
    assert_eq!(rules.wait(180 * SECOND).len(), 3);
    rules.when("a", &Command::Cancel("tick".into()));
    assert!(rules.wait(180 * SECOND).is_empty());
}

async fn letters(cluster: &SimServices) -> Vec<(u32, DeadLetter)> {
    let mut letters = Vec::new();
    for partition in 0..2 {
        let what = query_call::What::Letters(true);
        let found =
            cluster.on(1, async move |services| services.query("post", partition, what, Consistency::Stale).await);
        let found = found.await.expect("it runs").expect("it answers").value.letters;
        letters.extend(found.into_iter().map(|letter| (partition, letter)));
    }
    letters
}

#[test]
fn bad_message_fails_a_test_of_rules_and_halts_no_node() {
    const KINDS: [&str; 5] = ["event", "state", "reply", "timer", "effect"];
    for kind in KINDS {
        assert!(catch_unwind(|| drop(Rules::new(Post).when("a", &Command::Break(kind.into())))).is_err(), "{kind}");
    }
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(3, |node| node.service(Post)).await;
        for command in KINDS.map(|kind| Command::Break(kind.into())).iter().chain([&Command::Weigh(f64::NAN)]) {
            assert!(cluster.command::<Post>("a", command).await.is_err(), "{command:?}");
        }
        cluster.logs().create_topic(NewTopic::new("outbox", 1)).await.expect("a new topic");
        cluster.logs().append("outbox", 0, vec![NewRecord::new(r#"{"weight":"heavy"}"#)]).await.expect("appended");
        cluster.rest().await;
        let letters = letters(&cluster).await;
        let count = |text| letters.iter().filter(|(_, letter)| letter.error.contains(text)).count();
        assert_eq!((count("cannot store a"), count("weight: invalid type")), (5, 2), "{letters:?}");
    });
}

#[test]
fn failing_effect_backs_off_and_becomes_a_dead_letter_that_blocks_nothing() {
    ServiceSim::seed(1).run(async |sim| {
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = calls.clone();
        let function = async move |job: Job<Mail>| -> EffectResult<Mail> {
            lock(&seen).push((job.time.0, job.idempotency_key));
            let number = lock(&seen).len();
            match number {
                1 => std::future::pending().await,
                2 => panic!("planted"),
                3 => Err("refused".into()),
                4 => Err(EffectError::retry_after(5 * SECOND, "busy")),
                5 => Ok(Command::Sent("at last".into())),
                _ => Err(EffectError::permanent("too heavy")),
            }
        };
        let cluster = sim.cluster(1, move |node| node.service(Post).effect(function.clone())).await;
        let send = async |command| cluster.command::<Post>("a", &command).await.expect("accepted").value;
        send(Command::Mail(Mail::default())).await;
        send(Command::Later("timer".into(), 8)).await;
        sim.sleep(10 * SECOND).await;
        assert_eq!(send(Command::Tick).await.sent, 1);
        let (partition, letter) = letters(&cluster).await.remove(0);
        assert_eq!((&*letter.reason, &*letter.error), ("undeliverable", "effect mail has failed: refused"));
        let options = CommandOptions::new(cluster.id());
        let redrive =
            cluster.on(1, async move |services| services.redrive("post", partition, letter.id, &options).await);
        redrive.await.expect("it runs").expect("redriven");
        sim.sleep(6 * SECOND).await;
        let calls = lock(&calls).clone();
        assert!(calls.iter().all(|(_, key)| *key == calls[0].1));
        assert_eq!(
            calls.iter().map(|(time, _)| (time - calls[0].0 + 500_000) / 1_000_000).collect::<Vec<_>>(),
            [0, 4, 6, 10, 15]
        );
        send(Command::Mail(Mail { weight: 9.0, number: 0 })).await;
        sim.sleep(SECOND / 2).await;
        assert_eq!(send(Command::Tick).await.receipts, ["timer", "at last", "too heavy"].map(String::from).into());
        assert!(letters(&cluster).await.is_empty());
    });
}

#[test]
fn effects_wait_for_their_commit_and_for_a_free_place() {
    ServiceSim::seed(1).run(async |sim| {
        let calls = Arc::new(Mutex::new(0));
        let seen = calls.clone();
        let function = async move |_: Job<Mail>| {
            *lock(&seen) += 1;
            world::sleep(2 * SECOND).await;
            Ok(Command::Tick)
        };
        let cluster = sim.cluster(1, move |node| node.service(Post).effect(function.clone())).await;
        sim.sleep(SECOND).await;
        sim.world().set_sync_delay(1, SECOND / 10..=SECOND / 10);
        let mail = Command::Mail(Mail::default());
        let watch = async {
            for (pause, expected) in [(SECOND / 20, 0), (SECOND, 2), (2 * SECOND, 4), (2 * SECOND, 5)] {
                sim.sleep(pause).await;
                assert_eq!(*lock(&calls), expected);
            }
        };
        futures::join!(futures::future::join_all((0..5).map(|_| cluster.command::<Post>("a", &mail))), watch);
    });
}

#[test]
fn pages_of_an_index_cover_a_range_in_all_partitions() {
    ServiceSim::seed(1).run(async |sim| {
        let cluster = sim.cluster(1, |node| node.service(Post)).await;
        let all: BTreeSet<(usize, String)> = (0..30).map(|number| (1 + number % 4, format!("box-{number}"))).collect();
        for key in all.iter().flat_map(|(sent, key)| std::iter::repeat_n(key, *sent)) {
            cluster.command::<Post>(key, &Command::Sent(String::new())).await.expect("accepted");
        }
        let expected: Vec<_> = all.into_iter().filter(|(sent, _)| (2..4).contains(sent)).collect();
        for limit in [1, 4, 100] {
            let mut next = None;
            for wanted in expected.chunks(limit) {
                let query = IndexQuery::range("sent", 2..4).limit(limit as u32).after(next);
                let found = cluster
                    .on(1, async move |services| services.find::<Post>(&query, |_| Consistency::Linearizable).await);
                let page = found.await.expect("it runs").expect("it answers");
                assert_eq!(page.rows.into_iter().map(|row| (row.state.sent, row.key)).collect::<Vec<_>>(), wanted);
                next = page.next;
            }
            assert_eq!(next, None);
        }
    });
}
