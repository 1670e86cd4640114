//! [`Sim`]: how a test controls a simulation.
use super::{
    SimLink,
    disk::SimDisk,
    lock,
    tasks::{self, Current},
    universe::{Death, Life, Universe},
};
use crate::world::{Disk, TaskHandle};
use crate::{
    halt::Halt,
    id::NodeId,
    world::{self, Env},
};
use std::{
    fmt,
    future::Future,
    io,
    ops::RangeInclusive,
    pin::Pin,
    sync::{Arc, Mutex},
    task::Context,
    time::Duration,
};

/// Delays of the simulation, in virtual time.
#[derive(Clone, Debug)]
pub struct SimConfig {
    /// Duration of a sync of a file's data.
    pub sync_delay: RangeInclusive<Duration>,
    /// One-way latency between two nodes.
    pub latency: RangeInclusive<Duration>,
    /// Timeout of an attempt to connect to a node that does not answer.
    pub connect_timeout: Duration,
    /// Time after which a connection over a cut link, or to a machine without power, is lost.
    pub keepalive: Duration,
}

impl Default for SimConfig {
    fn default() -> Self {
        SimConfig {
            sync_delay: Duration::from_micros(50)..=Duration::from_micros(500),
            latency: Duration::from_micros(50)..=Duration::from_micros(500),
            connect_timeout: Duration::from_secs(1),
            keepalive: Duration::from_secs(5),
        }
    }
}

/// A handle to a simulation; see the [module](super). Clones refer to the same simulation.
///
/// A node exists as soon as a method names it: alive and with an empty disk. Except for [`Sim::run`] itself, call
/// methods that change the simulation inside [`Sim::run`].
#[derive(Clone)]
pub struct Sim {
    inner: Arc<Inner>,
}

struct Inner {
    universe: Arc<Universe>,
}

impl fmt::Debug for Sim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sim").field("seed", &self.initial_seed()).finish_non_exhaustive()
    }
}

impl Sim {
    /// A simulation with the default delays.
    pub fn seed(seed: u64) -> Self {
        Self::with_config(seed, SimConfig::default())
    }

    /// A simulation with other delays.
    pub fn with_config(seed: u64, config: SimConfig) -> Self {
        Sim { inner: Arc::new(Inner { universe: Universe::new(seed, config) }) }
    }

    pub(super) fn universe(&self) -> &Arc<Universe> {
        &self.inner.universe
    }

    /// The seed this simulation was created with.
    pub fn initial_seed(&self) -> u64 {
        self.universe().seed
    }

    /// Runs the test, and meanwhile every task, until the test ends. Remaining tasks continue in the next call.
    ///
    /// # Panics
    /// When a task panics, when all tasks wait for each other, and when called inside of [`Sim::run`].
    pub fn run<F: Future>(&self, test: F) -> F::Output {
        self.run_boxed(Box::pin(test))
    }

    /// Boxed, so that it is compiled once for each result type and not for each test.
    fn run_boxed<T>(&self, mut test: Pin<Box<dyn Future<Output = T> + '_>>) -> T {
        assert!(Current::with_executor(|_| ()).is_none(), "Sim::run was called inside of Sim::run");
        let universe = self.universe();
        let _entered = Current { universe: universe.clone(), life: None }.enter();

        let mut poll_test = |context: &mut Context<'_>| {
            if let Some(message) = universe.take_panic(context.waker()) {
                panic!("seed {}: {message}", universe.seed);
            }
            test.as_mut().poll(context)
        };
        universe.executor.run(&mut poll_test, &|task, context| tasks::poll(universe, task, context))
    }

    /// The environment (disk, network, clock, randomness, views) of the running node.
    ///
    /// # Panics
    /// When the node is dead: [`Sim::restart`] it.
    #[track_caller]
    pub fn env(&self, node: NodeId) -> Env {
        assert!(self.is_alive(node), "node {node} is dead; call Sim::restart first");
        self.universe().env(node)
    }

    /// Runs a future as a task of the node. Tasks it spawns belong to the node, too. All of them end when the node
    /// dies; the handle then resolves to [`TaskError::Cancelled`](crate::world::TaskError::Cancelled).
    pub fn spawn_on<F>(&self, node: NodeId, future: F) -> TaskHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        tasks::start_with_result(self.universe(), Some(self.universe().life(node)), Box::pin(future))
    }

    /// Whether the node runs: it was neither killed nor halted since its last start.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.universe().life(node).is_alive()
    }

    /// Why the node halted since its last start, if it did.
    pub fn halted(&self, node: NodeId) -> Option<Halt> {
        self.universe().halted(node)
    }

    /// Why a service has stopped on the node since its last start, if one has: its code could not apply the log.
    pub fn stopped_service(&self, node: NodeId) -> Option<String> {
        self.universe().stopped_service(node)
    }

    /// Ends the node as `kill -9` does: its tasks are dropped, its locks released, its connections reset. The written
    /// data stays. Has no effect on a dead node.
    pub fn kill(&self, node: NodeId) {
        let universe = self.universe();
        universe.end(&universe.life(node), Death::Process);
    }

    /// Cuts the power of the node's machine, whether the node is alive or dead. This is a [`Sim::kill`], and each
    /// 512-byte sector, file length and name that was not synced keeps its old or its new content. Peers notice only by
    /// the keepalive.
    pub fn power_cut(&self, node: NodeId) {
        let universe = self.universe();
        universe.end(&universe.life(node), Death::Power);
    }

    /// Cuts the power just before the `operations`-th disk operation from now on (1 is the next one). Operations that
    /// change nothing durable, such as reads, do not count. With [`Sim::disk_operations`] of an undisturbed run, a test
    /// can try every crash point of a script.
    pub fn power_cut_at(&self, node: NodeId, operations: u64) {
        lock(&self.universe().storage(node)).crash_at(operations, Death::Power);
    }

    /// As [`Sim::power_cut_at`], but only the process dies: what was written stays.
    pub fn kill_at(&self, node: NodeId, operations: u64) {
        lock(&self.universe().storage(node)).crash_at(operations, Death::Process);
    }

    /// A copy of the node's disk with only its durable content: the worst result of a power cut. Changes to the copy do
    /// not affect the node.
    pub fn durable_disk(&self, node: NodeId) -> Arc<dyn Disk> {
        let universe = self.universe();
        let storage = lock(&universe.storage(node)).durable(universe.stream("durable"));
        Arc::new(SimDisk::new(
            universe.clone(),
            Life::begin(node, 0, universe.clock(node)),
            Arc::new(Mutex::new(storage)),
        ))
    }

    /// Number of operations of the node's disk since the simulation began, across restarts.
    pub fn disk_operations(&self, node: NodeId) -> u64 {
        lock(&self.universe().storage(node)).operations()
    }

    /// Restarts the node on the same disk, killing it first if it runs, and returns its new environment.
    pub fn restart(&self, node: NodeId) -> Env {
        self.universe().restart(node);
        self.universe().env(node)
    }

    /// Kills the node, and gives its machine an empty disk.
    pub fn wipe(&self, node: NodeId) {
        self.kill(node);
        self.trace(format_args!("the disk of node {node} is replaced by an empty one"));
        lock(&self.universe().storage(node)).wipe();
        lock(&self.universe().stores(node)).wipe();
    }

    /// Suspends the node's tasks, as SIGSTOP does. Time passes and packets wait.
    pub fn pause(&self, node: NodeId) {
        let universe = self.universe();
        universe.pause(&universe.life(node));
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: NodeId) {
        let universe = self.universe();
        universe.resume(&universe.life(node));
    }

    /// Pauses the node for some time as a virtual machine is paused: its monotonic and wall clocks all but stand still, and
    /// are behind afterwards.
    pub async fn pause_machine(&self, node: NodeId, time: Duration) {
        self.pause(node);
        self.set_clock_rate(node, 1);
        self.sleep(time).await;
        self.set_clock_rate(node, 1000);
        self.resume(node);
    }

    /// Cuts the link in both directions.
    pub fn cut(&self, a: NodeId, b: NodeId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Cuts the link from `from` to `to`. Packets wait. If the cut lasts longer than [`SimConfig::keepalive`],
    /// connections between the two nodes are lost.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.universe().cut(from, to);
    }

    /// Makes every new detour fail, for the rest of the simulation. Two nodes whose link is broken then do not reach each other at all.
    pub fn block_detours(&self) {
        self.universe().block_detours();
    }

    /// Restores the link in both directions.
    pub fn heal(&self, a: NodeId, b: NodeId) {
        self.universe().heal(|from, to| (from, to) == (a, b) || (from, to) == (b, a));
    }

    /// Restores one direction of a link.
    pub fn heal_one_way(&self, from: NodeId, to: NodeId) {
        self.universe().heal(|a, b| (a, b) == (from, to));
    }

    /// Restores every link, and ends [`Sim::half_open`], [`Sim::refuse`] and [`Sim::hold_entries`].
    pub fn heal_all(&self) {
        self.universe().heal(|_, _| true);
        self.universe().end_half_open(|_, _| true);
        self.universe().stop_refusing(|_, _| true);
        self.universe().release_entries(|_| true);
    }

    /// Makes the node's next sync (of data, file or directory) fail. As with a real kernel, later syncs do not write
    /// the data of the failed one either, although it can be read until a power cut.
    pub fn fail_next_sync(&self, node: NodeId, error: io::ErrorKind) {
        lock(&self.universe().storage(node)).fail_next_sync(error);
    }

    /// Makes the node's next write fail after a random part of it was written.
    pub fn fail_next_write(&self, node: NodeId, error: io::ErrorKind) {
        lock(&self.universe().storage(node)).fail_next_write(error);
    }

    /// Sets how long a sync of the node's disk takes.
    pub fn set_sync_delay(&self, node: NodeId, delay: RangeInclusive<Duration>) {
        lock(&self.universe().storage(node)).set_sync_delay(delay);
    }

    /// Limits the write speed of the node's disk, in addition to the delay of each sync. `None`: no limit.
    pub fn set_disk_speed(&self, node: NodeId, bytes_per_second: Option<u64>) {
        lock(&self.universe().storage(node)).set_speed(bytes_per_second);
    }

    /// Sets the offset of the node's wall clock from virtual time, in microseconds. Takes effect at once.
    pub fn set_clock_offset(&self, node: NodeId, micros: i64) {
        self.universe().clock(node).set_offset(micros);
    }

    /// Corrects the node's wall clock, as NTP does. Also removes the error that another rate has left.
    pub fn synchronize_clock(&self, node: NodeId) {
        self.universe().clock(node).synchronize();
    }

    /// Makes the node's monotonic and wall clocks run faster or slower than virtual time: `permille` local nanoseconds
    /// pass in 1000 virtual ones. Disk and network delays stay in virtual time.
    ///
    /// # Panics
    /// When `permille` is 0, because a stopped clock never wakes a task. [`Sim::pause`] the node instead.
    pub fn set_clock_rate(&self, node: NodeId, permille: u64) {
        self.universe().clock(node).set_rate(permille);
        self.trace(format_args!("the clocks of node {node} run at {permille} permille"));
    }

    /// Sets latency, loss and bandwidth of one direction of a link, for packets sent from now on.
    pub fn set_link(&self, from: NodeId, to: NodeId, link: SimLink) {
        self.trace(format_args!("link {from} -> {to} is now {link:?}"));
        self.universe().set_link(from, to, link);
    }

    /// Resets every connection between two nodes on both sides, as a middlebox does.
    pub fn reset(&self, a: NodeId, b: NodeId) {
        self.universe().reset(a, b);
    }

    /// Makes the link between two nodes half open: existing and new connections deliver nothing, and are lost after
    /// [`SimConfig::keepalive`]. Lasts until [`Sim::end_half_open`].
    pub fn half_open(&self, a: NodeId, b: NodeId) {
        self.universe().half_open(a, b);
    }

    /// Resets the connections between two nodes and refuses new ones, as a machine does where nothing listens. To each
    /// node, the process of the other one looks dead. Lasts until [`Sim::stop_refusing`].
    pub fn refuse(&self, a: NodeId, b: NodeId) {
        self.universe().refuse(a, b);
    }

    /// Lets new connections to `name` reach the listener at `address`, as a second DNS name does.
    pub fn alias(&self, name: &str, address: &str) {
        self.universe().alias(name, address);
    }

    /// Ends [`Sim::refuse`] for two nodes. [`Sim::heal_all`] does so for all links.
    pub fn stop_refusing(&self, a: NodeId, b: NodeId) {
        self.universe().stop_refusing(|first, second| (first, second) == (a.min(b), a.max(b)));
    }

    /// Ends [`Sim::half_open`] for two nodes: new connections work. [`Sim::heal_all`] does so for all links.
    pub fn end_half_open(&self, a: NodeId, b: NodeId) {
        self.universe().end_half_open(|first, second| (first, second) == (a.min(b), a.max(b)));
    }

    /// Makes the node's connections for entries, existing and new, deliver nothing, as a wrong MTU does. Votes and
    /// heartbeats have other connections and pass. Lasts until [`Sim::release_entries`].
    pub fn hold_entries(&self, node: NodeId) {
        self.universe().hold_entries(node);
    }

    /// Ends [`Sim::hold_entries`] for a node: new connections work. [`Sim::heal_all`] does so for all nodes.
    pub fn release_entries(&self, node: NodeId) {
        self.universe().release_entries(|held| held == node);
    }

    /// Waits for a duration of virtual time.
    pub async fn sleep(&self, duration: Duration) {
        world::sleep(duration).await;
    }

    /// Virtual time since the run began.
    pub fn elapsed(&self) -> Duration {
        self.universe().executor.now()
    }

    /// Adds an event of the test to the history and to [`Sim::trace_hash`].
    pub fn trace(&self, event: impl fmt::Display) {
        self.universe().trace().event(format_args!("{event}"));
    }

    /// A hash of everything that happened so far. Two runs with the same seed and code have the same hash.
    pub fn trace_hash(&self) -> u64 {
        self.universe().trace().hash()
    }

    /// Calls `listener` with the text of every event. It must not call the simulation.
    pub fn listen(&self, listener: impl FnMut(&str) + Send + 'static) {
        self.universe().trace().listen(Box::new(listener));
    }

    /// The last events other than packets and syncs, oldest first, with their virtual times.
    pub fn milestones(&self) -> Vec<String> {
        self.universe().trace().milestones()
    }

    /// The last events, oldest first, with their virtual times.
    pub fn recent_events(&self) -> Vec<String> {
        self.universe().trace().recent()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("simulation with seed {} failed; its last events:", self.universe.seed);
            for event in self.universe.trace().recent() {
                eprintln!("  {event}");
            }
        }
        self.universe.tear_down();
    }
}
