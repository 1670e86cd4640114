//! A service on this node, with its replicas.
use crate::{
    client::{Replay, ServiceReplay, Services},
    config::StateLimits,
    leader::{LeaderMessage, MAX_WAITING_COMMANDS, loops::LoopMonitor, run_leader},
    replica::{
        Observer, Replica, ReplicaMachine,
        builds::{Conflict, build_of},
        rehearsal::Rehearsal,
        state::State,
    },
    service::{Decoder, Service, Sources},
};
use corduroy_log::{
    Halt, Log, Machine, ServiceBuild, Timestamp,
    world::{Tasks as _, World},
};
use corduroy_proto::runtime as pb;
use futures::future::BoxFuture;
use imbl::OrdMap;
use prost::Message as _;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};
use tokio::sync::{Notify, Semaphore};

/// Time limit of an objection. If it is lost, the next batch causes another one.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A service on this node.
pub(crate) struct ServiceHost<W: World, S: Service> {
    pub(crate) service: Arc<S>,
    pub(crate) loops: LoopMonitor<W>,
    partitions: u32,
    /// The topics that it reads.
    pub(crate) topics: Vec<String>,
    replicas: Arc<LocalReplicas<S>>,
    pub(super) log: Arc<OnceLock<Log<W>>>,
}

/// A replica, and the free places in the queue of commands for its leader.
type LocalReplica<S> = (Arc<Replica<S, LeaderMessage>>, Arc<Semaphore>);

/// The open replicas of a service.
struct LocalReplicas<S: Service> {
    /// By partition. Opening a partition again replaces its replica.
    open: Mutex<BTreeMap<u32, Arc<LocalReplica<S>>>>,
    /// Notified when a partition is opened or closed.
    changed: Notify,
}

impl<S: Service> LocalReplicas<S> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<LocalReplica<S>>>> {
        self.open.lock().expect("the lock is not poisoned")
    }
}

/// Removes a replica when it is dropped: the log has closed the partition. Then the leader loop ends, and the memory of
/// the replica is freed.
struct OpenReplica<S: Service> {
    replicas: Arc<LocalReplicas<S>>,
    local: Arc<LocalReplica<S>>,
}

impl<S: Service> Drop for OpenReplica<S> {
    fn drop(&mut self) {
        let partition = self.local.0.partition;
        let mut open = self.replicas.lock();
        // The partition may have been opened again.
        if open.get(&partition).is_some_and(|open| Arc::ptr_eq(open, &self.local)) {
            open.remove(&partition);
        }
        drop(open);
        self.replicas.changed.notify_one();
    }
}

impl<W: World, S: Service> ServiceHost<W, S> {
    /// Creates a service without replicas. `partitions` is used when its topic is created. `log` is set later, when the
    /// services of the node start.
    pub(crate) fn new(service: Arc<S>, partitions: u32, loops: LoopMonitor<W>, log: Arc<OnceLock<Log<W>>>) -> Self {
        ServiceHost {
            topics: Sources::of(&*service).topics(),
            service,
            loops,
            partitions,
            replicas: Arc::new(LocalReplicas { open: Mutex::default(), changed: Notify::new() }),
            log,
        }
    }

    pub(super) fn local_replica(&self, partition: u32) -> Option<Arc<LocalReplica<S>>> {
        self.replicas.lock().get(&partition).cloned()
    }

    /// The open replicas, ordered by partition.
    fn local_replicas(&self) -> Vec<Arc<Replica<S, LeaderMessage>>> {
        self.replicas.lock().values().map(|local| local.0.clone()).collect()
    }

    /// The replicas that lead, each with its log time.
    fn led_replicas(&self) -> impl Iterator<Item = (Arc<Replica<S, LeaderMessage>>, Timestamp)> {
        self.local_replicas().into_iter().filter_map(|replica| {
            let here = self.log.get()?.partition(S::NAME, replica.partition).ok()?;
            here.leader_term().map(|_| (replica, here.log_time()))
        })
    }

    /// Whether its partition has neither been closed nor opened again since this replica was created.
    pub(crate) fn is_current(&self, replica: &Arc<Replica<S, LeaderMessage>>) -> bool {
        self.local_replica(replica.partition).is_some_and(|local| Arc::ptr_eq(&local.0, replica))
    }
}

/// Sends an objection to the leader of a partition.
async fn object<W: World>(log: Log<W>, service: &str, partition: u32, objection: pb::Objection) {
    let leader = log.leader_and_replicas(service, partition).ok().and_then(|(leader, _)| leader);
    let Some(leader) = leader.filter(|leader| *leader != log.node()) else { return };
    tracing::warn!(service, partition, "a leader with another build had another state; this replica keeps its own");
    let what = Some(pb::service_call::What::Objection(objection));
    let call = pb::ServiceCall { service: service.into(), partition, what };
    log.call(leader, call.encode_to_vec().into(), OBJECTION_TIMEOUT).await.ok();
}

/// Dead letters by number. Copies share memory.
pub(crate) type DeadLetters = OrdMap<u64, Arc<pb::DeadLetter>>;

/// What waits in a partition of a service. An age is zero if there is no such thing.
pub(crate) struct Backlog {
    pub(crate) service: &'static str,
    pub(crate) partition: u32,
    pub(crate) dead_letters: usize,
    pub(crate) oldest_dead_letter: Duration,
    pub(crate) oldest_due_timer: Duration,
    pub(crate) oldest_deferred_reply: Duration,
}

/// What a partition of a service would do at once. Counting it reads all timers that are due.
pub(crate) struct DueWork {
    /// Effects without a result, whenever their next attempt is.
    pub(crate) effects: u64,
    pub(crate) timers: u64,
}

/// A service of any type, for the rest of the node.
pub(crate) trait AnyHost<W: World>: Send + Sync {
    fn name(&self) -> &'static str;
    fn partitions(&self) -> u32;
    fn build(&self) -> ServiceBuild;
    /// Halts this node if it is the canary that another one objects to.
    fn take_objection(&self, partition: u32, objection: pb::Objection);
    /// An empty replica, to which the log of a backup is applied.
    fn rehearsal(&self, partition: u32) -> Rehearsal;
    fn listens(&self) -> &[String];
    /// Those of these topics that it expects to be services.
    fn peers(&self) -> Vec<&'static str>;
    /// The error says why the service cannot run.
    fn check(&self) -> Result<(), String>;
    fn decoder(&self) -> Decoder;
    /// The state of a partition on this node.
    fn machine(&self, partition: u32, keep: StateLimits, observer: Option<Observer>) -> Box<dyn Machine>;
    /// An empty aggregate, to which events from the log can be applied again.
    fn new_replay(&self, key: &str) -> Box<dyn Replay>;
    /// Starts the leader loops of all partitions that are opened on this node.
    fn start(self: Arc<Self>, log: Log<W>, services: Arc<Services<W>>);
    fn command(self: Arc<Self>, partition: u32, call: pb::CommandCall) -> BoxFuture<'static, pb::ServiceAnswer>;
    fn query(self: Arc<Self>, partition: u32, call: pb::QueryCall) -> BoxFuture<'static, pb::ServiceAnswer>;
    /// The dead letters of each partition that this node leads.
    fn dead_letters(&self) -> Vec<(u32, DeadLetters)>;
    /// Of each partition that this node leads.
    fn backlogs(&self, keep: StateLimits) -> Vec<Backlog>;
    /// Of each partition that this node leads.
    fn due_work(&self) -> Vec<DueWork>;
    /// The idempotency keys of the caller that has the most in a partition on this node.
    fn most_keys(&self, partition: u32) -> u64;
    /// Adds the same service to a simulated node.
    #[cfg(feature = "testing")]
    fn add_to(&self, registry: crate::testing::SimRegistry) -> crate::testing::SimRegistry;
    /// Partition, end offset and state hash of each replica on this node.
    #[cfg(feature = "testing")]
    fn state_hashes(&self) -> Vec<(u32, u64, u64)>;
    /// The executed commands that each replica on this node has stored.
    #[cfg(feature = "testing")]
    fn stored_commands(&self) -> Vec<(u32, crate::testing::StoredCommands)>;
}

impl<W: World, S: Service> AnyHost<W> for ServiceHost<W, S> {
    fn name(&self) -> &'static str {
        S::NAME
    }

    fn partitions(&self) -> u32 {
        self.partitions
    }

    fn build(&self) -> ServiceBuild {
        build_of::<S>()
    }

    fn take_objection(&self, partition: u32, pb::Objection { build, why }: pb::Objection) {
        let builds = self.local_replica(partition).map(|local| local.0.builds());
        if builds.is_some_and(|builds| builds.own.id == build && builds.is_canary()) {
            W::Tasks::halt(Halt::IncompatibleBuild(format!("a follower reports: {why}")));
        }
    }

    fn rehearsal(&self, partition: u32) -> Rehearsal {
        Rehearsal::new::<S, LeaderMessage>(partition)
    }

    fn listens(&self) -> &[String] {
        &self.topics
    }

    fn peers(&self) -> Vec<&'static str> {
        Sources::of(&*self.service).services
    }

    fn check(&self) -> Result<(), String> {
        Sources::of(&*self.service).check()
    }

    fn decoder(&self) -> Decoder {
        Decoder::of::<S>()
    }

    fn machine(&self, partition: u32, keep: StateLimits, observer: Option<Observer>) -> Box<dyn Machine> {
        let replica = Arc::new(Replica::new(partition, keep.changed_bytes));
        let local = Arc::new((replica.clone(), Arc::new(Semaphore::new(MAX_WAITING_COMMANDS))));
        self.replicas.lock().insert(partition, local.clone());
        self.replicas.changed.notify_one();
        let guard = OpenReplica { replicas: self.replicas.clone(), local };
        let log = Arc::downgrade(&self.log);
        let on_conflict = move |conflict| match conflict {
            Conflict::Halt(halt) => W::Tasks::halt(halt),
            Conflict::Objection(objection) => {
                if let Some(log) = log.upgrade().and_then(|log| log.get().cloned()) {
                    drop(W::spawn(object(log, S::NAME, partition, objection)));
                }
            }
        };
        let mut machine = ReplicaMachine::new(replica, Arc::new(on_conflict), guard);
        machine.keeps_answers = Some(keep.client_keys);
        machine.sources.clone_from(&self.topics);
        machine.observer = observer;
        Box::new(machine)
    }

    fn new_replay(&self, key: &str) -> Box<dyn Replay> {
        Box::new(ServiceReplay::<S>::new(key))
    }

    fn start(self: Arc<Self>, log: Log<W>, services: Arc<Services<W>>) {
        drop(W::spawn(async move {
            let mut led: BTreeMap<u32, Arc<Replica<S, LeaderMessage>>> = BTreeMap::new();
            while !log.is_stopping() {
                let open = self.local_replicas().into_iter().map(|replica| (replica.partition, replica)).collect();
                let before = std::mem::replace(&mut led, open);
                for (partition, replica) in &led {
                    if before.get(partition).is_none_or(|before| !Arc::ptr_eq(before, replica)) {
                        drop(W::spawn(run_leader(self.clone(), replica.clone(), log.clone(), services.clone())));
                    }
                }
                // While this waits, it must not keep the replicas of closed partitions in memory.
                drop(before);
                self.replicas.changed.notified().await;
            }
        }));
    }

    fn command(self: Arc<Self>, partition: u32, call: pb::CommandCall) -> BoxFuture<'static, pb::ServiceAnswer> {
        Box::pin(self.execute_command(partition, call))
    }

    fn query(self: Arc<Self>, partition: u32, call: pb::QueryCall) -> BoxFuture<'static, pb::ServiceAnswer> {
        Box::pin(self.execute_query(partition, call))
    }

    fn dead_letters(&self) -> Vec<(u32, DeadLetters)> {
        self.led_replicas().map(|(replica, _)| (replica.partition, replica.with_state(State::letter_map))).collect()
    }

    fn backlogs(&self, keep: StateLimits) -> Vec<Backlog> {
        let backlog = |(replica, now): (Arc<Replica<S, LeaderMessage>>, Timestamp)| {
            let age = |time: Option<u64>| Duration::from_micros(time.map_or(0, |time| now.0.saturating_sub(time)));
            let state = replica.state();
            let effects = state.effect_queues().filter_map(|(_, mut timers)| Some(timers.next()?.due));
            let oldest_unanswered = replica.with_commands(|commands| commands.oldest_unanswered(keep));
            Backlog {
                service: S::NAME,
                partition: replica.partition,
                dead_letters: state.letter_map().len(),
                oldest_dead_letter: age(state.letters().next().map(|letter| letter.first)),
                oldest_due_timer: age(effects.chain(state.next_due()).min()),
                oldest_deferred_reply: age(oldest_unanswered()),
            }
        };
        self.led_replicas().map(backlog).collect()
    }

    fn due_work(&self) -> Vec<DueWork> {
        let work = |(replica, now): (Arc<Replica<S, LeaderMessage>>, Timestamp)| {
            let state = replica.state();
            let timers = state.timers().take_while(|timer| timer.due <= now.0);
            DueWork { effects: state.effects().count() as u64, timers: timers.count() as u64 }
        };
        self.led_replicas().map(work).collect()
    }

    fn most_keys(&self, partition: u32) -> u64 {
        let replica = self.local_replica(partition);
        replica.map_or(0, |replica| replica.0.with_commands(|commands| commands.counts().largest_share()))
    }

    #[cfg(feature = "testing")]
    fn add_to(&self, registry: crate::testing::SimRegistry) -> crate::testing::SimRegistry {
        registry.shared_service(self.service.clone(), self.partitions)
    }

    #[cfg(feature = "testing")]
    fn state_hashes(&self) -> Vec<(u32, u64, u64)> {
        let replicas = self.local_replicas();
        replicas
            .iter()
            .map(|replica| replica.with_state(|state| (replica.partition, state.end(), state.hash())))
            .collect()
    }

    #[cfg(feature = "testing")]
    fn stored_commands(&self) -> Vec<(u32, crate::testing::StoredCommands)> {
        let replicas = self.local_replicas();
        replicas.iter().map(|replica| (replica.partition, replica.with_commands(|commands| commands.all()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::tests::Idle;
    use corduroy_log::world::RealWorld;

    #[test]
    fn replica_is_freed_when_its_partition_is_closed() {
        let host = ServiceHost::<RealWorld, Idle>::new(Arc::new(Idle), 1, LoopMonitor::default(), Arc::default());
        let closing = host.machine(0, StateLimits::default(), None);
        let replica = Arc::downgrade(&host.local_replica(0).expect("it is open").0);
        // The partition comes back before its old machine is dropped.
        let machine = host.machine(0, StateLimits::default(), None);
        drop(closing);
        assert!(replica.upgrade().is_none());
        assert!(host.local_replica(0).is_some(), "the new replica stays");
        drop(machine);
        assert!(host.local_replica(0).is_none());
    }
}
