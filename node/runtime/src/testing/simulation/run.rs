//! Executes a plan (the client actions and faults that a seed has drawn) on three simulated nodes. Fakes replace the *effects*, the
//! program's calls to the outside. Long waits are *skipped*: the clocks jump from one timer to the next.
use super::{
    history::{History, shown},
    plan::{Action, Disturbance, EffectFault, NODES, Plan},
};
use crate::{
    Registry,
    config::show_duration,
    engine::calls::CommandError,
    service::{Content, EffectError, EffectFunction},
    testing::{
        ServiceSim, SimServices,
        faults::{Fault, FaultKind, FaultTarget},
        sim::lock,
    },
};
use corduroy_log::{
    Consistency, NewRecord, NewTopic, NodeId, Timestamp,
    world::{self, panic_message},
};
use futures::{
    FutureExt as _,
    future::{join_all, join3},
};
use std::{
    cell::RefCell,
    collections::BTreeSet,
    ops::Range,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex},
    time::Duration,
};

const MS: Duration = Duration::from_millis(1);
/// Jumps of the clock in one wait, and at the end.
const MAX_JUMPS: u32 = 50;

type AddServices = Arc<dyn Fn(Registry) -> Registry + Send + Sync>;

/// Returns the number of events after the setup. Panics if the run cannot go on.
pub(super) fn run(
    sim: &ServiceSim,
    plan: &Plan,
    history: &Arc<Mutex<History>>,
    previous: Option<Registry>,
    add_fakes: AddServices,
    may_give_up: bool,
) -> usize {
    let shared = history.clone();
    let build: AddServices = Arc::new(move |node| simulated_node(node, &shared, &add_fakes, may_give_up));
    let outdated = RefCell::new(NODES.into_iter().filter(|_| previous.is_some()).collect());
    let current = build.clone();
    let services = move |node| previous.iter().fold(current(node), |node, previous| previous.replace_in(node));

    sim.run(async |sim| {
        let cluster = sim.cluster(NODES.len() as u64, services).await;
        let run = Run { sim, cluster, history, build, outdated, appending: tokio::sync::Mutex::default() };
        run.set_up(plan).await;
        let before = lock(history).events();

        let mut start = Duration::ZERO;
        for (at, action) in &plan.actions {
            if let Action::Skip(duration) = action {
                run.play(plan, start..*at).await;
                run.skip(*duration).await;
                start = *at;
            }
        }
        run.play(plan, start..Duration::MAX).await;

        // Shrinking may have removed some updates from the plan.
        for node in run.outdated.take() {
            run.update(node, Duration::ZERO).await;
        }
        run.finish().await;
        lock(history).events() - before
    })
}

/// The services of the program, with fakes in the place of its effects.
fn simulated_node(
    node: Registry,
    history: &Arc<Mutex<History>>,
    add_fakes: &AddServices,
    may_give_up: bool,
) -> Registry {
    let mut node = lock(history).program.add_to(node);
    for function in Arc::make_mut(&mut node.effects).values_mut() {
        function.call = Arc::new(|_| Box::pin(async { panic!("replace its function with `Simulation::effect`") }));
    }

    let real = node.effects.clone();
    let mut node = add_fakes(node);
    for (names, function) in Arc::make_mut(&mut node.effects) {
        let (service, name) = *names;
        assert!(
            real.contains_key(names),
            "the program has no function for the effect {name:?}: add one with `App::effect`"
        );
        add_faults(function, service, name, history.clone(), may_give_up);
    }

    let observing = history.clone();
    let timing = history.clone();
    node.observer =
        Some(Arc::new(move |service, partition, entry| lock(&observing).observe(service, partition, entry)));
    node.time_floor = Some(Arc::new(move || lock(&timing).now()));
    node
}

/// Wraps the function of an effect, so that each call takes some time and is subject to the current fault.
fn add_faults(
    function: &mut EffectFunction,
    service: &'static str,
    name: &'static str,
    history: Arc<Mutex<History>>,
    may_give_up: bool,
) {
    let EffectFunction { call, timeout, attempts, .. } = function.clone();
    function.call = Arc::new(move |attempt| {
        let history = history.clone();
        let timer = attempt.timer.clone();
        let call = AssertUnwindSafe(call(attempt)).catch_unwind();
        Box::pin(async move {
            let may_fail = may_give_up || timer.tries + 1 < attempts;
            let fault =
                lock(&history).effect_faults.last().copied().filter(|fault| may_fail || *fault == EffectFault::Delay);
            let one_way = if fault == Some(EffectFault::Delay) { 1000 * MS } else { 10 * MS }.min(timeout / 3);

            world::sleep(one_way).await;
            let result = match fault {
                Some(EffectFault::Fail) => Err("FAULT: the call does not arrive".into()),
                _ => call.await.unwrap_or_else(|panic| {
                    let why = format!("effect {name}: {}", panic_message(&*panic));
                    Err(EffectError::permanent(lock(&history).broken_effect.get_or_insert(why)))
                }),
            };

            let decoder = lock(&history).program.decoder(service);
            let answer = result.as_ref().map_or_else(ToString::to_string, |command| shown(decoder.command(command)));
            let remark = match fault {
                Some(EffectFault::LoseResult) => "; FAULT: the answer is lost",
                Some(EffectFault::Delay) => "; FAULT: it is slow",
                Some(EffectFault::Fail) | None => "",
            };
            let effect = shown(Content::of_effect(name, &timer.command));
            lock(&history).note("outside", &format!("{effect} for {} -> {answer}{remark}", timer.key));

            world::sleep(one_way).await;
            if fault == Some(EffectFault::LoseResult) { Err("the answer was lost".into()) } else { result }
        })
    });
}

struct Run<'a> {
    sim: &'a ServiceSim,
    cluster: SimServices,
    history: &'a Mutex<History>,
    /// Adds the services of the program to a node.
    build: AddServices,
    /// The nodes that still have an earlier build.
    outdated: RefCell<BTreeSet<NodeId>>,
    /// Records are appended one after the other.
    appending: tokio::sync::Mutex<()>,
}

impl FaultTarget for Run<'_> {
    fn cluster(&self) -> &SimServices {
        &self.cluster
    }

    fn nodes(&self) -> Vec<NodeId> {
        NODES.into()
    }

    async fn restart(&self, node: NodeId) {
        self.check_halts();
        self.cluster.restart(node).await;
    }

    fn set_clock_error(&self, node: NodeId, micros: i64) {
        self.sim.world().set_clock_offset(node, lock(self.history).skipped.as_micros() as i64 + micros);
    }
}

impl Run<'_> {
    async fn set_up(&self, plan: &Plan) {
        let program = lock(self.history).program.clone();
        let sources: BTreeSet<&String> = program.hosts().flat_map(|host| host.listens()).collect();
        for (_, action) in plan.setup.iter().chain(&plan.actions) {
            if let Action::Append(topic, _) = action {
                assert!(sources.contains(topic), "no service reads the topic {topic:?}");
            }
        }

        for topic in sources.into_iter().filter(|topic| program.host(topic).is_none() && !topic.starts_with('_')) {
            self.cluster.logs().create_topic(NewTopic::new(topic, 1)).await.expect("there is no fault yet");
        }

        for (_, action) in &plan.setup {
            match action {
                Action::Skip(duration) => self.skip(*duration).await,
                _ => {
                    self.act(action).await.unwrap_or_else(|error| panic!("a command of the setup has failed: {error}"))
                }
            }
        }
        if !plan.setup.is_empty() {
            self.cluster.rest().await;
        }
    }

    /// Executes the actions and faults between two skips. Faults of nodes do not overlap, so a majority can recover.
    async fn play(&self, plan: &Plan, times: std::ops::Range<Duration>) {
        let world = self.sim.world();
        let began = world.elapsed();
        let until = |at: Duration| world.sleep((began + (at - times.start)).saturating_sub(world.elapsed()));

        let actions = plan.actions.iter().filter(|(at, _)| times.contains(at)).map(async |(at, action)| {
            until(*at).await;
            match self.act(action).await {
                // A deferred reply may wait for a timer.
                Ok(()) | Err(CommandError::Refused(_) | CommandError::Unknown(_)) => {}
                Err(error) => panic!("a command has no answer after a minute: {error}"),
            }
        });

        let inject = async |(at, fault): &(Duration, Disturbance)| {
            until(*at).await;
            self.disturb(*fault).await;
        };
        let faults = plan.faults.iter().filter(|(at, _)| times.contains(at));
        let (of_effects, of_nodes): (Vec<_>, Vec<_>) =
            faults.partition(|(_, fault)| matches!(fault, Disturbance::Effects(..)));
        let one_by_one = async {
            for fault in of_nodes {
                inject(fault).await;
            }
        };

        join3(
            join_all(actions),
            join_all(of_effects.into_iter().map(|fault| async { inject(fault).await })),
            one_by_one,
        )
        .await;
        self.cluster.ready().await;
    }

    async fn act(&self, action: &Action) -> Result<(), CommandError> {
        match action {
            Action::Send(sent, send) => {
                let id = self.cluster.id();
                lock(self.history).commands.insert(id, sent.clone());
                send(self.cluster.clone(), id).await?;
            }
            Action::Append(topic, record) => self.append(topic, record).await,
            Action::Skip(_) => {}
        }
        Ok(())
    }

    /// Appends a record exactly once: reads the end of the topic, then retries a conditional append until that offset has a record.
    async fn append(&self, topic: &str, record: &NewRecord) {
        let _turn = self.appending.lock().await;
        let logs = self.cluster.logs();
        let mut offset = None;
        loop {
            let node = logs.await_leader(topic, 0).await;
            let name = topic.to_owned();
            let records = vec![record.clone()];
            let attempt = logs.on(node, async move |log| {
                if let Some(offset) = offset {
                    log.append_if(&name, 0, offset, records).await.ok();
                }
                log.offsets(&name, 0, Consistency::Linearizable).await
            });

            match (attempt.await, offset) {
                (Ok(Ok(Range { end, .. })), None) => {
                    let [key, value] =
                        [record.key.as_deref().unwrap_or_default(), &record.value].map(String::from_utf8_lossy);
                    lock(self.history).note(&format!("{topic}/{key}"), &format!("record {end}: {value}"));
                    offset = Some(end);
                }
                (Ok(Ok(Range { end, .. })), Some(offset)) if end > offset => return,
                _ => self.sim.sleep(20 * MS).await,
            }
        }
    }

    async fn disturb(&self, disturbance: Disturbance) {
        match disturbance {
            Disturbance::Fault(fault) => self.inject(fault).await,
            Disturbance::Outage(lasts) => self.outage(lasts).await,
            Disturbance::Update(node, down) => self.update(node, down).await,
            Disturbance::Effects(fault, lasts) => {
                lock(self.history).effect_faults.push(fault);
                self.sim.sleep(lasts).await;
                lock(self.history).effect_faults.retain(|other| *other != fault);
            }
        }
    }

    async fn inject(&self, fault: Fault) {
        let Fault { kind, topic, partition, lasts, .. } = fault;
        let node = self.cluster.logs().await_leader(topic, partition).await;
        let has_duration = !matches!(kind, FaultKind::PowerCutOfAll | FaultKind::StaleBatches | FaultKind::Unsynced);
        let duration = if has_duration { format!(" for {lasts:?}") } else { String::new() };
        lock(self.history).note("FAULT", &format!("node {node}, the leader of {topic}, {}{duration}", kind.describe()));

        fault.inject(self, node).await;

        // Correct this node's clock: a cluster has to tolerate only one wrong clock, and the next fault may hit another node.
        self.sim.world().synchronize_clock(node);
        self.set_clock_error(node, 0);
    }

    async fn outage(&self, lasts: Duration) {
        lock(self.history).note("FAULT", "all nodes lose their power");
        NODES.into_iter().for_each(|node| self.cluster.power_cut(node));
        if let Some(due) = self.next_due(|timer| timer.effect.is_none()) {
            self.jump_to(due);
        }
        self.sim.sleep(lasts).await;

        lock(self.history).note("FAULT", "the power is back");
        for node in NODES {
            self.restart(node).await;
        }
    }

    /// Ends the run at a halt, which a restart would hide.
    fn check_halts(&self) {
        assert!(NODES.into_iter().all(|node| self.sim.world().halted(node).is_none()), "a node has halted");
        assert!(
            NODES.into_iter().all(|node| self.sim.world().stopped_service(node).is_none()),
            "a service has stopped"
        );
    }

    async fn update(&self, node: NodeId, down: Duration) {
        lock(self.history).note("UPDATE", &format!("node {node} gets the new build"));
        self.outdated.borrow_mut().remove(&node);
        self.cluster.kill(node);
        self.sim.sleep(down).await;

        self.check_halts();
        let build = self.build.clone();
        self.cluster.deploy(node, move |node| build(node)).await;
        self.cluster.ready().await;

        // The last old node leads everything by now. Restart it, so that the new build leads while the old one follows.
        let outdated = Vec::from_iter(self.outdated.borrow().clone());
        if let [last] = outdated[..] {
            self.restart(last).await;
            self.cluster.ready().await;
        }
    }

    /// When the first of the timers for which `counts` holds is due. `None` also after an effect has broken the run.
    fn next_due(&self, counts: impl Fn(&&corduroy_proto::runtime::Timer) -> bool) -> Option<Timestamp> {
        if lock(self.history).broken_effect.is_some() {
            return None;
        }
        lock(self.history).timers().filter(counts).map(|timer| Timestamp(timer.due)).min()
    }

    fn jump_to(&self, time: Timestamp) {
        let mut history = lock(self.history);
        history.skipped = history.skipped + Duration::from_micros(time.0.saturating_sub(history.now().0));
        NODES.into_iter().for_each(|node| self.sim.world().set_clock_offset(node, history.skipped.as_micros() as i64));
    }

    async fn skip(&self, duration: Duration) {
        lock(self.history).note("clients", &format!("wait for {}", show_duration(duration)));
        let end = lock(self.history).now() + duration;
        for _ in 0..MAX_JUMPS {
            // Leaders notice a jump of the clock within half of this pause.
            self.sim.sleep(1000 * MS).await;
            let Some(due) = self.next_due(|timer| timer.due <= end.0) else { break };
            self.jump_to(due);
        }
        self.jump_to(end);
    }

    /// Lets the timers of the next ten years fire, except those that repeat, and all effects end. Timers that set
    /// themselves again are given up after [`MAX_JUMPS`].
    async fn finish(&self) {
        let horizon = lock(self.history).now() + Duration::from_hours(10 * 366 * 24);
        for jumps in 0..2 * MAX_JUMPS {
            self.cluster.rest().await;
            let counts = |due| jumps < MAX_JUMPS && due < horizon.0;
            let Some(due) =
                self.next_due(|timer| timer.effect.is_some() || timer.schedule.is_empty() && counts(timer.due))
            else {
                return;
            };
            self.jump_to(due);
        }
        panic!("effects are retried, or cause each other, without an end");
    }
}
