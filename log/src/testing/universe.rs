//! The state of a simulation: its machines, network and tasks, and the start and end of its nodes.
use super::{
    SimConfig, ViewDamage,
    clock::SimClock,
    disk::{SimDisk, Storage},
    executor::Executor,
    lock,
    net::{Network, SimNet},
    rng::{SimRng, Stream},
    tasks::{self, Current, Task, TaskSet},
    trace::Trace,
    views::{self, SimViews, StoreSet},
};
use crate::{decoding::ServiceFault, halt::Halt, id::NodeId, world::Env};
use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
};

/// One run of a node's process, from its start to its end.
pub(super) struct Life {
    /// The machine.
    pub(super) node: NodeId,
    /// Number of this start of the node, from 1.
    pub(super) start_number: u32,
    /// The clock of the machine.
    pub(super) clock: SimClock,
    /// The node that connections of this process prove, as a certificate does.
    identity: AtomicU64,
    alive: AtomicBool,
    /// Wakers of the tasks that became ready while the node was paused. `None`: it is not paused.
    paused: Mutex<Option<Vec<Waker>>>,
}

impl Life {
    pub(super) fn begin(node: NodeId, start_number: u32, clock: SimClock) -> Arc<Self> {
        let identity = AtomicU64::new(node);
        let alive = AtomicBool::new(true);
        let paused = Mutex::new(None);
        Arc::new(Life { node, start_number, clock, identity, alive, paused })
    }

    pub(super) fn identity(&self) -> NodeId {
        self.identity.load(Ordering::Relaxed)
    }

    /// Sets the id that new connections of this process prove. 0: it has none yet.
    pub(super) fn set_identity(&self, id: NodeId) {
        self.identity.store(id, Ordering::Relaxed);
    }

    pub(super) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Relaxed)
    }

    pub(super) fn is_paused(&self) -> bool {
        lock(&self.paused).is_some()
    }

    /// Whether the node is paused. If so, the waker is woken when it resumes.
    pub(super) fn wait_while_paused(&self, waker: &Waker) -> bool {
        let mut paused = lock(&self.paused);
        if let Some(waiting) = paused.as_mut() {
            waiting.push(waker.clone());
        }
        paused.is_some()
    }
}

impl fmt::Debug for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} (start {})", self.node, self.start_number)
    }
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node, self.start_number)
    }
}

/// How a life ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Death {
    /// The process dies. The operating system keeps running and resets its connections.
    Process,
    /// The machine loses power.
    Power,
}

/// A machine: everything that survives a restart of its node.
struct Machine {
    life: Arc<Life>,
    halted: Option<Halt>,
    /// Why the first service has stopped since the last start.
    stopped_service: Option<String>,
    powered: bool,
    counters: NodeCounters,
    storage: Arc<Mutex<Storage>>,
    stores: Arc<Mutex<StoreSet>>,
    clock: SimClock,
}

/// Counters over all lives of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeCounters {
    pub(super) deaths: u64,
    pub(super) halts: u64,
    /// Times a task was ready to run while its node was paused.
    pub(super) held_back: u64,
}

/// The state behind a [`Sim`](super::Sim).
pub(super) struct Universe {
    pub(super) seed: u64,
    pub(super) config: SimConfig,
    pub(super) executor: Arc<Executor>,
    /// The randomness of openraft, on all nodes.
    pub(super) timeouts: SimRng,
    pub(super) network: Mutex<Network>,
    machines: Mutex<BTreeMap<NodeId, Machine>>,
    tasks: Mutex<TaskSet>,
    trace: Mutex<Trace>,
    panicked: Mutex<Option<String>>,
    main: Mutex<Option<Waker>>,
}

impl fmt::Debug for Universe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Universe").field("seed", &self.seed).finish_non_exhaustive()
    }
}

impl Universe {
    pub(super) fn new(seed: u64, config: SimConfig) -> Arc<Self> {
        Arc::new(Universe {
            seed,
            config,
            executor: Arc::default(),
            timeouts: SimRng::new(Stream::named(seed, "timeouts")),
            network: Mutex::default(),
            machines: Mutex::default(),
            tasks: Mutex::default(),
            trace: Mutex::default(),
            panicked: Mutex::default(),
            main: Mutex::default(),
        })
    }

    pub(super) fn tasks(&self) -> MutexGuard<'_, TaskSet> {
        lock(&self.tasks)
    }

    pub(super) fn trace(&self) -> MutexGuard<'_, Trace> {
        lock(&self.trace)
    }

    pub(super) fn stream(&self, name: &str) -> Stream {
        Stream::named(self.seed, name)
    }

    /// Starts a task that belongs to no node but to the network or the test.
    pub(super) fn start(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) -> Arc<Task> {
        tasks::start(self, None, Box::pin(work))
    }

    fn machine<T>(&self, node: NodeId, look: impl FnOnce(&mut Machine) -> T) -> T {
        let mut machines = lock(&self.machines);
        let clock = SimClock::default();
        let machine = machines.entry(node).or_insert_with(|| Machine {
            life: Life::begin(node, 1, clock.clone()),
            halted: None,
            stopped_service: None,
            powered: true,
            counters: NodeCounters::default(),
            storage: Arc::new(Mutex::new(Storage::new(
                self.stream(&format!("disk/{node}")),
                self.config.sync_delay.clone(),
            ))),
            stores: Arc::new(Mutex::new(StoreSet::new(self.stream(&format!("views/{node}"))))),
            clock,
        });
        look(machine)
    }

    /// The current or last life of the node.
    pub(super) fn life(&self, node: NodeId) -> Arc<Life> {
        self.machine(node, |machine| machine.life.clone())
    }

    pub(super) fn halted(&self, node: NodeId) -> Option<Halt> {
        self.machine(node, |machine| machine.halted.clone())
    }

    pub(super) fn stopped_service(&self, node: NodeId) -> Option<String> {
        self.machine(node, |machine| machine.stopped_service.clone())
    }

    pub(super) fn note_stopped_service(&self, life: &Life, fault: &ServiceFault) {
        self.trace().event(format_args!("{life} stops a service: {fault}"));
        self.machine(life.node, |machine| _ = machine.stopped_service.get_or_insert_with(|| fault.to_string()));
    }

    pub(super) fn counters(&self, node: NodeId) -> NodeCounters {
        self.machine(node, |machine| machine.counters)
    }

    pub(super) fn clock(&self, node: NodeId) -> SimClock {
        self.machine(node, |machine| machine.clock.clone())
    }

    pub(super) fn storage(&self, node: NodeId) -> Arc<Mutex<Storage>> {
        self.machine(node, |machine| machine.storage.clone())
    }

    pub(super) fn stores(&self, node: NodeId) -> Arc<Mutex<StoreSet>> {
        self.machine(node, |machine| machine.stores.clone())
    }

    pub(super) fn damage_views(&self, node: NodeId, damage: ViewDamage) -> u64 {
        let others = self.views_elsewhere(node);
        lock(&self.stores(node)).damage(damage, &others)
    }

    /// The stores of the other node that has the most pairs in its stores.
    fn views_elsewhere(&self, node: NodeId) -> BTreeMap<String, views::Content> {
        let store_sets: Vec<_> = {
            let machines = lock(&self.machines);
            machines.iter().filter(|(other, _)| **other != node).map(|(_, machine)| machine.stores.clone()).collect()
        };
        let contents = store_sets.iter().map(|stores| lock(stores).contents());
        contents.max_by_key(|stores| stores.values().map(BTreeMap::len).sum::<usize>()).unwrap_or_default()
    }

    /// Whether the node's machine answers connection attempts, by its process or its operating system.
    pub(super) fn is_responsive(&self, node: NodeId) -> bool {
        self.machine(node, |machine| machine.powered && !machine.life.is_paused())
    }

    pub(super) fn env(self: &Arc<Self>, node: NodeId) -> Env {
        let life = self.life(node);
        Env {
            disk: Arc::new(SimDisk::new(self.clone(), life.clone(), self.storage(node))),
            net: Arc::new(SimNet::new(self.clone(), life.clone())),
            clock: Arc::new(self.clock(node)),
            rng: Arc::new(SimRng::new(self.stream(&format!("node/{node}/{}", life.start_number)))),
            views: Arc::new(SimViews::new(self.clone(), life.clone(), self.stores(node))),
        }
    }

    pub(super) fn halt(self: &Arc<Self>, life: &Arc<Life>, reason: Halt) {
        if life.is_alive() {
            self.trace().event(format_args!("{life} halts: {reason}"));
            self.machine(life.node, |machine| {
                machine.halted = Some(reason);
                machine.counters.halts += 1;
            });
            self.end(life, Death::Process);
        }
    }

    /// Ends a life. Its tasks are dropped before this returns, or, if the caller is one of them, after it yields.
    pub(super) fn end(self: &Arc<Self>, life: &Arc<Life>, death: Death) {
        let was_alive = life.alive.swap(false, Ordering::Relaxed);
        let storage = self.storage(life.node);
        if death == Death::Power {
            self.trace().event(format_args!("{life} loses power"));
            self.machine(life.node, |machine| machine.powered = false);
            lock(&storage).lose_power();
        }
        if !was_alive {
            return;
        }
        self.trace().event(format_args!("{life} ends"));
        self.machine(life.node, |machine| machine.counters.deaths += 1);
        lock(&storage).release_locks();
        let others = if death == Death::Power { self.views_elsewhere(life.node) } else { BTreeMap::new() };
        lock(&self.stores(life.node)).die(death, &others);
        self.node_died(life, death);
        self.resume(life);
        if Current::is_a_node() {
            let (universe, life) = (self.clone(), life.clone());
            self.start(async move { universe.reap(&life) });
        } else {
            self.reap(life);
        }
    }

    fn reap(self: &Arc<Self>, life: &Arc<Life>) {
        let tasks = self.tasks().of(Some(life));
        for task in tasks {
            task.cancel(self);
        }
    }

    pub(super) fn restart(self: &Arc<Self>, node: NodeId) -> Arc<Life> {
        let last = self.life(node);
        self.end_if_alive(&last);
        let life = Life::begin(node, last.start_number + 1, last.clock.clone());
        self.machine(node, |machine| {
            machine.life = life.clone();
            machine.halted = None;
            machine.stopped_service = None;
            machine.powered = true;
        });
        self.trace().event(format_args!("{life} begins"));
        self.node_restarted(node);
        life
    }

    fn end_if_alive(self: &Arc<Self>, life: &Arc<Life>) {
        if life.is_alive() {
            self.end(life, Death::Process);
        }
    }

    pub(super) fn pause(&self, life: &Life) {
        self.trace().event(format_args!("{life} pauses"));
        lock(&life.paused).get_or_insert_default();
    }

    pub(super) fn resume(&self, life: &Life) {
        let Some(waiting) = lock(&life.paused).take() else { return };
        self.trace().event(format_args!("{life} resumes"));
        self.machine(life.node, |machine| machine.counters.held_back += waiting.len() as u64);
        for waker in waiting {
            waker.wake();
        }
    }

    /// Records the panic of a task and wakes the test, which then fails.
    pub(super) fn task_panicked(&self, life: Option<&Life>, message: &str) {
        let owner = life.map_or("no node".to_owned(), |life| format!("{life:?}"));
        self.trace().event(format_args!("a task of {owner} panics: {message}"));
        lock(&self.panicked).get_or_insert(format!("a task of {owner} panicked: {message}"));
        if let Some(main) = lock(&self.main).take() {
            main.wake();
        }
    }

    /// Takes the first panic of a task. If there is none yet, the test is woken by the next one.
    pub(super) fn take_panic(&self, main: &Waker) -> Option<String> {
        *lock(&self.main) = Some(main.clone());
        lock(&self.panicked).take()
    }

    /// Drops every task, so that nothing keeps the simulation alive.
    pub(super) fn tear_down(self: &Arc<Self>) {
        let lives: Vec<_> = lock(&self.machines).values().map(|machine| machine.life.clone()).collect();
        for life in lives {
            life.alive.store(false, Ordering::Relaxed);
        }
        let tasks = self.tasks().of(None);
        for task in tasks {
            task.cancel(self);
        }
        lock(&self.network).clear();
    }
}
