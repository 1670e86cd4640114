//! `ServiceHost`, one service on this node: opens and closes its replicas, starts their leader loops, and reports the work that
//! waits in them.
//!
//! It also passes on *objections*. A follower sends one if its state differs from that of a leader that is a *canary*: a new build
//! that runs beside an earlier one with the same state version. The service then stops on the canary.
use crate::{
    config::StateLimits,
    engine::{
        leader::{LeaderContext, LeaderMessage, run_leader},
        replica::{Observer, Replica, ReplicaMachine, builds::build_of},
    },
    service::{AnyService, EffectFunctions, state::State},
};
use corduroy_log::{Log, Machine, ServiceBuild, ServiceFault, Timestamp, world};
use corduroy_proto::runtime as pb;
use imbl::OrdMap;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};
use tokio::sync::Notify;

/// Time limit of an objection. If it is lost, the next batch causes another one.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A service on this node.
pub(crate) struct ServiceHost {
    pub(crate) service: Arc<dyn AnyService>,
    /// The number of partitions with which its topic is created.
    pub(crate) partitions: u32,
    replicas: Arc<LocalReplicas>,
    pub(super) log: Arc<OnceLock<Log>>,
}

/// An open replica.
pub(super) type LocalReplica = Replica<LeaderMessage>;

/// The open replicas of a service.
///
/// **Invariant**: a replica that is no longer in `open` is closed.
#[derive(Default)]
struct LocalReplicas {
    /// By partition. Opening a partition again replaces its replica.
    open: Mutex<BTreeMap<u32, Arc<LocalReplica>>>,
    /// Notified when a partition is opened or closed.
    changed: Notify,
}

impl LocalReplicas {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<LocalReplica>>> {
        self.open.lock().expect("the lock is not poisoned")
    }

    fn open(self: &Arc<Self>, replica: Arc<LocalReplica>) -> OpenReplica {
        let mut open = self.lock();
        if let Some(replaced) = open.insert(replica.partition, replica.clone()) {
            replaced.close();
        }
        drop(open);

        self.changed.notify_one();
        OpenReplica { replicas: self.clone(), replica }
    }
}

/// Removes a replica when it is dropped: the log has closed the partition, or its service has stopped. Then the leader loop ends, and the memory of
/// the replica is freed.
struct OpenReplica {
    replicas: Arc<LocalReplicas>,
    replica: Arc<LocalReplica>,
}

impl Drop for OpenReplica {
    fn drop(&mut self) {
        let mut open = self.replicas.lock();
        self.replica.close();
        // The partition may have been opened again.
        if open.get(&self.replica.partition).is_some_and(|local| Arc::ptr_eq(local, &self.replica)) {
            open.remove(&self.replica.partition);
        }
        drop(open);

        self.replicas.changed.notify_one();
    }
}

/// Sends an objection to the leader of a partition.
async fn object(log: Log, service: &str, partition: u32, objection: pb::Objection) {
    let leader = log.leadership(service, partition).ok().and_then(|known| known.leader);
    let Some(leader) = leader.filter(|leader| *leader != log.node()) else { return };
    tracing::warn!(service, partition, "a leader with another build had another state; this replica keeps its own");
    let what = Some(pb::service_call::What::Objection(objection));
    let call = pb::ServiceCall { service: service.into(), partition, what };
    log.call(leader, call.encode_to_vec().into(), OBJECTION_TIMEOUT).await.ok();
}

/// Dead letters by number. Copies share memory.
pub(crate) type DeadLetters = OrdMap<u64, Arc<pb::DeadLetter>>;

/// The work that waits in a partition of a service. An age is zero if nothing of its kind waits.
pub(crate) struct Backlog {
    pub(crate) service: &'static str,
    pub(crate) partition: u32,
    pub(crate) dead_letters: usize,
    /// Inputs that wait behind dead letters.
    pub(crate) blocked_inputs: usize,
    /// Names of the effects that are retried.
    pub(crate) failing_effects: BTreeSet<String>,
    pub(crate) oldest_dead_letter: Duration,
    pub(crate) oldest_due_timer: Duration,
    pub(crate) oldest_deferred_reply: Duration,
}

/// The work that a partition of a service has to do now. Counting it reads all timers that are due.
pub(crate) struct DueWork {
    /// Effects without a result, whenever their next attempt is.
    pub(crate) effects: u64,
    pub(crate) timers: u64,
}

/// The applied offset and the state hash of a replica.
#[cfg(feature = "testing")]
pub(crate) struct StateHash {
    pub(crate) partition: u32,
    pub(crate) end: u64,
    pub(crate) hash: u64,
}

/// The replica of a partition that this node leads.
struct LedReplica {
    replica: Arc<LocalReplica>,
    /// The log time of the partition.
    now: Timestamp,
}

/// The names of the effects that are retried. Only the head of each queue is searched, so that a scrape stays cheap.
fn failing_effects(state: &State) -> BTreeSet<String> {
    const SEARCHED: usize = 1000;
    let failing = state
        .effect_queues()
        .filter_map(|(queue, timers)| timers.take(SEARCHED).any(|timer| timer.tries > 0).then(|| queue.effect.clone()));
    failing.collect()
}

impl LedReplica {
    fn backlog(&self, keep: StateLimits, functions: &EffectFunctions) -> Backlog {
        let LedReplica { replica, now } = self;
        let state = replica.state();
        let service = replica.service.info().name;
        // An effect without a time limit may wait on purpose, so it is never late.
        let may_wait =
            |effect: &str| functions.get(&(service, effect)).is_some_and(|found| found.timeout == Duration::MAX);
        let limited = state.effect_queues().filter(|(queue, _)| !may_wait(&queue.effect));
        let effects = limited.filter_map(|(_, mut timers)| Some(timers.next()?.due));
        let oldest_unanswered = replica.with_commands(|commands| commands.oldest_unanswered(keep));

        let age = |time: Option<u64>| Duration::from_micros(time.map_or(0, |time| now.0.saturating_sub(time)));
        Backlog {
            service,
            partition: replica.partition,
            dead_letters: state.letter_map().len(),
            blocked_inputs: state.parked().map(|(_, inputs)| inputs.len()).sum(),
            failing_effects: failing_effects(&state),
            oldest_dead_letter: age(state.letters().next().map(|letter| letter.first)),
            oldest_due_timer: age(effects.chain(state.next_due()).min()),
            oldest_deferred_reply: age(oldest_unanswered()),
        }
    }

    fn due_work(&self) -> DueWork {
        let state = self.replica.state();
        let timers = state.timers().take_while(|timer| timer.due <= self.now.0);
        DueWork { effects: state.effects().count() as u64, timers: timers.count() as u64 }
    }
}

impl ServiceHost {
    /// Creates a service without replicas. `log` is set later, when the services of the node start.
    pub(crate) fn new(service: Arc<dyn AnyService>, partitions: u32, log: Arc<OnceLock<Log>>) -> Self {
        ServiceHost { service, partitions, replicas: Arc::default(), log }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.service.info().name
    }

    pub(crate) fn build(&self) -> ServiceBuild {
        build_of(self.service.info())
    }

    /// The topics that the service reads.
    pub(crate) fn listens(&self) -> &[String] {
        &self.service.info().topics
    }

    pub(super) fn local_replica(&self, partition: u32) -> Option<Arc<LocalReplica>> {
        self.replicas.lock().get(&partition).cloned()
    }

    /// The open replicas, ordered by partition.
    fn local_replicas(&self) -> Vec<Arc<LocalReplica>> {
        self.replicas.lock().values().cloned().collect()
    }

    /// The replicas of the partitions that this node leads.
    fn led_replicas(&self) -> impl Iterator<Item = LedReplica> {
        self.local_replicas().into_iter().filter_map(|replica| {
            let here = self.log.get()?.partition(self.name(), replica.partition).ok()?;
            here.leader_term().map(|_| LedReplica { replica, now: here.log_time() })
        })
    }

    /// Stops the service in a partition on this node, if this build is the canary that another node objects to.
    pub(crate) fn take_objection(&self, partition: u32, pb::Objection { build, why }: pb::Objection) {
        let builds = self.local_replica(partition).map(|local| local.builds());
        if let Some(here) = self.log.get().and_then(|log| log.partition(self.name(), partition).ok())
            && builds.is_some_and(|builds| builds.own.id == build && builds.is_canary())
        {
            here.stop_service(ServiceFault { why: format!("a follower reports: {why}"), writer: build });
        }
    }

    /// Describes why the service has stopped in a partition on this node, if it has.
    pub(super) fn describe_stop(&self, partition: u32) -> Option<String> {
        let log = self.log.get()?;
        let here = log.partition(self.name(), partition).ok()?;
        // The reason may quote stored data, which a client must not see.
        here.service_fault().map(|_| format!("{} has stopped on node {}: `status` says why", here.name(), log.node()))
    }

    /// Opens the replica of a partition on this node. It is closed when the machine is dropped.
    pub(crate) fn machine(&self, partition: u32, keep: StateLimits, observer: Option<Observer>) -> Box<dyn Machine> {
        let replica = Arc::new(Replica::new(self.service.clone(), partition, keep.changed_bytes));
        let guard = self.replicas.open(replica.clone());

        let service = self.name();
        let log = Arc::downgrade(&self.log);
        let on_objection = move |objection| {
            if let Some(log) = log.upgrade().and_then(|log| log.get().cloned()) {
                drop(world::spawn(object(log, service, partition, objection)));
            }
        };

        let mut machine = ReplicaMachine::new(replica, Arc::new(on_objection), guard);
        machine.keeps_answers = Some(keep.client_keys);
        machine.observer = observer;
        Box::new(machine)
    }

    /// Starts the leader loops of all partitions that are opened on this node.
    pub(crate) fn start(self: Arc<Self>, context: Arc<LeaderContext>) {
        drop(world::spawn(async move {
            let mut led: BTreeMap<u32, Arc<LocalReplica>> = BTreeMap::new();
            while !context.log.is_stopping() {
                let open = self.local_replicas().into_iter().map(|replica| (replica.partition, replica)).collect();
                let before = std::mem::replace(&mut led, open);
                for (partition, replica) in &led {
                    if before.get(partition).is_none_or(|before| !Arc::ptr_eq(before, replica)) {
                        drop(world::spawn(run_leader(context.clone(), replica.clone())));
                    }
                }

                // While this task waits, it must not keep the replicas of closed partitions in memory.
                drop(before);
                self.replicas.changed.notified().await;
            }
        }));
    }

    /// The dead letters of each partition that this node leads.
    pub(crate) fn dead_letters(&self) -> Vec<(u32, DeadLetters)> {
        self.led_replicas()
            .map(|LedReplica { replica, .. }| (replica.partition, replica.with_state(State::letter_map)))
            .collect()
    }

    /// The backlog of each partition that this node leads.
    pub(crate) fn backlogs(&self, keep: StateLimits, functions: &EffectFunctions) -> Vec<Backlog> {
        self.led_replicas().map(|led| led.backlog(keep, functions)).collect()
    }

    /// The work that is due in each partition that this node leads.
    pub(crate) fn due_work(&self) -> Vec<DueWork> {
        self.led_replicas().map(|led| led.due_work()).collect()
    }

    /// The number of idempotency keys of the caller that has the most in a partition on this node.
    pub(crate) fn most_keys(&self, partition: u32) -> u64 {
        let replica = self.local_replica(partition);
        replica.map_or(0, |local| local.with_commands(|commands| commands.counts().largest_share()))
    }

    /// The state hash of each replica on this node.
    #[cfg(feature = "testing")]
    pub(crate) fn state_hashes(&self) -> Vec<StateHash> {
        let hashes = self.local_replicas().into_iter().map(|replica| {
            replica.with_state(|state| StateHash { partition: replica.partition, end: state.end(), hash: state.hash() })
        });
        hashes.collect()
    }

    /// Bytes of the aggregates that the replicas on this node have in memory.
    #[cfg(feature = "testing")]
    pub(crate) fn bytes_in_memory(&self) -> u64 {
        self.local_replicas().iter().map(|replica| replica.with_state(State::bytes_in_memory)).sum()
    }

    /// The executed commands that each replica on this node has stored.
    #[cfg(feature = "testing")]
    pub(crate) fn stored_commands(
        &self,
    ) -> Vec<(u32, BTreeMap<crate::service::CommandId, crate::engine::replica::idempotency::PastCommand>)> {
        let replicas = self.local_replicas();
        replicas.iter().map(|replica| (replica.partition, replica.with_commands(|commands| commands.all()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{engine::replica::tests::Idle, service::erase};

    #[test]
    fn replica_is_freed_when_its_partition_is_closed() {
        let host = ServiceHost::new(erase(Arc::new(Idle)), 1, Arc::default());
        let closing = host.machine(0, StateLimits::default(), None);
        let replica = Arc::downgrade(&host.local_replica(0).expect("it is open"));
        // The partition comes back before its old machine is dropped.
        let machine = host.machine(0, StateLimits::default(), None);
        drop(closing);
        assert!(replica.upgrade().is_none());
        assert!(host.local_replica(0).is_some(), "the new replica stays");
        drop(machine);
        assert!(host.local_replica(0).is_none());
    }
}
