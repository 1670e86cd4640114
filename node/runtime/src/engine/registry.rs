//! The registry of a node's services. It checks their declarations, connects them to the log, creates their topics, and passes each
//! incoming call to the `ServiceHost` that runs the service on this node.
use crate::{
    config::{ConfigError, NO_SERVICES, ServiceConfig, Size},
    engine::{
        host::{Backlog, DeadLetters, ServiceHost, fit_for_peer, unavailable},
        leader::{
            LeaderContext,
            loop_monitor::{LoopMonitor, LoopStatus},
            pause::PauseFlag,
            time::TimeFloor,
            watchdog::Watchdog,
        },
        replica::{
            Observer,
            rehearsal::{KeptOffsets, Rehearsal, RehearsalResult},
        },
        start::ReadPage,
    },
    groups::{Groups, Mailbox},
    security::access::Pacer,
    service::{
        AnyService, Decoder, Effect, EffectFunction, EffectFunctions, EffectResult, Job, Service, decision_limit, erase,
    },
};
use bytes::Bytes;
use corduroy_log::{
    Calls, Config, Env, Log, LogError, MachineFactory, Member, MemberState, NewTopic, PEOPLE_TOPIC, Readiness,
    Refusals, Retention,
    backup::{BackupError, BackupReplay, PointQuery, Progress},
    check_name, check_not_people, check_topic_name, world,
};
use corduroy_proto::{
    runtime::{self as pb, service_call},
    v1::{NodeReport, PartitionMismatch},
};
use futures::future::BoxFuture;
use prost::Message;
use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Name of the topic of alerts, which no service can have.
pub(crate) const ALERTS: &str = "alerts";

/// Number of nodes that a new service waits for by default.
const REPLICATION: u32 = 3;
/// Pause before the next attempt to create a topic.
const TOPIC_RETRY: Duration = Duration::from_millis(100);

/// Creates the report of this node for another one. `None`: the node has stopped.
type Reporter = Box<dyn Fn(pb::ReportCall) -> BoxFuture<'static, Option<NodeReport>> + Send + Sync>;

/// The services of a node. Clones share them. Each start of a node needs a new registry.
///
/// **Invariant**: settings are read when the services start, so the order of the calls that build it does not matter.
#[derive(Clone, Default)]
pub struct Registry {
    hosts: BTreeMap<&'static str, Arc<ServiceHost>>,
    pub(crate) effects: Arc<EffectFunctions>,
    /// For each service, the services of other programs that send it commands.
    senders: BTreeMap<&'static str, BTreeSet<&'static str>>,
    /// The error for a name that was used twice.
    duplicate: Option<String>,
    /// Only simulations set `observer` and `time_floor`.
    pub(crate) observer: Option<Observer>,
    pub(crate) time_floor: Option<TimeFloor>,
    pub(crate) config: ServiceConfig,
    pub(crate) max_ages: BTreeMap<&'static str, Duration>,
    /// The retention with which the topic `_people` is created. `None`: the program has not asked for that service.
    pub(crate) key_retention: Option<Duration>,
    pub(crate) loops: LoopMonitor,
    /// Why this node refuses clients. Its ports record their causes here, too.
    pub(crate) refusals: Refusals,
    pub(crate) watchdog: Arc<Watchdog>,
    /// Here because other nodes call it.
    pub(crate) pacer: Pacer,
    /// Not set in a node without ports, as in a simulation.
    reporter: Arc<OnceLock<Reporter>>,
    /// Names of the services that this node runs.
    enabled: Arc<OnceLock<Vec<&'static str>>>,
    log: Arc<OnceLock<Log>>,
    pub(crate) group_mailbox: Mailbox,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.hosts.keys()).finish()
    }
}

impl Registry {
    /// Sets the settings of all services.
    pub fn config(mut self, config: ServiceConfig) -> Self {
        self.config = config;
        self
    }

    /// Sets the maximum age of events that a service reads: see [`Builder::max_age`](crate::Builder::max_age).
    pub fn max_age(mut self, service: &'static str, max_age: Duration) -> Self {
        self.max_ages.insert(service, max_age);
        self
    }

    pub(crate) fn default_timeout(&self) -> Duration {
        self.config.timeout
    }

    /// Adds a service. Its topic is created with [`Service::PARTITIONS`] partitions.
    pub fn service<S: Service>(self, service: S) -> Self {
        self.service_with(service, S::PARTITIONS)
    }

    /// Adds a service. Its topic is created with this number of partitions. An existing topic keeps its own, and
    /// `status` warns if that is another one.
    pub fn service_with<S: Service>(self, service: S, partitions: u32) -> Self {
        self.any_service(erase(Arc::new(service)), partitions)
    }

    pub(crate) fn any_service(mut self, service: Arc<dyn AnyService>, partitions: u32) -> Self {
        let host = ServiceHost::new(service, partitions, self.log.clone());
        let name = host.name();
        if self.hosts.insert(name, Arc::new(host)).is_some() {
            self.duplicate =
                Some(format!("two services are named {name:?}: add each once, and give each a name of its own"));
        }
        self.connect_senders()
    }

    /// See [`Builder::accept_commands`](crate::Builder::accept_commands).
    pub fn accept_commands(mut self, service: &'static str, sender: &'static str) -> Self {
        self.senders.entry(service).or_default().insert(sender);
        self.connect_senders()
    }

    /// Makes each service read the topics of those that send it commands.
    fn connect_senders(mut self) -> Self {
        for name in self.names() {
            let host = &self.hosts[name];
            let own = self.hosts.values().filter(|other| other.service.info().receivers.contains(&name));
            let others = self.senders.get(name).into_iter().flatten().copied();
            let senders: BTreeSet<_> = own.map(|sender| sender.name()).chain(others).collect();

            if senders != host.service.info().senders {
                let host = ServiceHost::new(host.service.with_senders(senders), host.partitions, self.log.clone());
                self.hosts.insert(name, Arc::new(host));
            }
        }
        self
    }

    /// Sets the function of an effect: see [`Builder::effect`](crate::Builder::effect).
    pub fn effect<E: Effect, F>(mut self, function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = EffectResult<E>> + Send + 'static,
    {
        let service = <E::Service as crate::service::Contract>::NAME;
        let replaced = Arc::make_mut(&mut self.effects).insert((service, E::NAME), EffectFunction::new(function));
        if replaced.is_some_and(|other| other.type_name != std::any::type_name::<E>()) {
            self.duplicate = Some(format!("two effects of {service:?} are named {:?}: rename one", E::NAME));
        }
        self
    }

    /// Adds the same services, effects and settings to a simulated node.
    #[cfg(feature = "testing")]
    pub fn add_to(&self, registry: Registry) -> Registry {
        let Registry { effects, senders, duplicate, max_ages, key_retention, .. } = self.clone();
        self.hosts().fold(Registry { effects, senders, duplicate, max_ages, key_retention, ..registry }, |all, host| {
            all.any_service(host.service.clone(), host.partitions)
        })
    }

    /// Replaces the services of a simulated node by the services of this registry that have the same names.
    #[cfg(feature = "testing")]
    pub(crate) fn replace_in(&self, registry: Registry) -> Registry {
        self.hosts().fold(registry, |mut all, host| {
            all.hosts.remove(host.name());
            all.any_service(host.service.clone(), host.partitions)
        })
    }

    /// Checks the names, sources and effects of the services. These do not depend on the configuration.
    pub(crate) fn check_services(&self) -> Result<(), ConfigError> {
        for (name, host) in &self.hosts {
            if [NO_SERVICES, ALERTS].contains(name) {
                return refuse(format!("a service cannot be named {name:?}: that name is reserved"));
            }
            let is_built_in = *name == PEOPLE_TOPIC && self.key_retention.is_some();
            if !is_built_in && let Err(error) = check_name(name) {
                return refuse(format!("invalid name of a service: {error}"));
            }

            for source in host.listens() {
                // The topics of the nodes begin with an underscore.
                let is_valid = check_topic_name(source.strip_prefix('_').unwrap_or(source));
                if let Err(error) = is_valid.and(check_not_people(source, "read")) {
                    return refuse(format!("service {name:?} cannot listen to {source:?}: {error}"));
                }
            }
            if let Err(why) = host.service.check_sources() {
                return refuse(format!("service {name:?}: {why}"));
            }
        }

        if let Some(name) = self.senders.keys().find(|name| !self.hosts.contains_key(*name)) {
            return refuse(format!("`accept_commands` needs the service {name:?}: add it"));
        }

        let orphan = self.effects.keys().find(|(service, _)| !self.hosts.contains_key(service));
        let orphan =
            orphan.map(|(service, effect)| format!("the effect {effect:?} needs the service {service:?}: add it"));
        self.duplicate.clone().or(orphan).map_or(Ok(()), refuse)
    }

    /// Checks a value of the setting `services`: it is `none`, or names services of this registry.
    pub fn check_selection(&self, names: &[String]) -> Result<(), ConfigError> {
        let is_known = |name: &&String| self.hosts.contains_key(name.as_str());
        match names.iter().find(|name| !is_known(name)) {
            Some(name) if name != NO_SERVICES => Err(ConfigError::unknown_service(name, &self.names())),
            Some(_) if names.iter().any(|name| name != NO_SERVICES) => Err(ConfigError::Services(format!(
                "services {names:?}: {NO_SERVICES:?} cannot be combined with others"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that each service can run with this configuration, and that each setting finds its service.
    fn check(&self, config: &Config) -> Result<(), ConfigError> {
        self.check_services()?;

        for (name, host) in &self.hosts {
            let partitions = host.partitions;
            let limit = config.limits.partitions;
            if !(1..=limit).contains(&partitions) {
                return refuse(format!(
                    "service {name:?} has {partitions} partitions: expected 1 to {limit} (limits.partitions)"
                ));
            }

            let needed = host.service.info().min_decision_limit;
            if is_enabled(&config.services, name) && decision_limit(&config.limits) < needed {
                return refuse(format!(
                    "service {name:?} needs limits.record of at least {}, and limits.batch of at least {}",
                    Size(needed),
                    Size(needed.saturating_mul(4))
                ));
            }
        }

        if let Some(name) = self.max_ages.keys().find(|name| self.listens(name).is_empty()) {
            return refuse(format!("max_age is set for {name:?}, but no service with this name listens to a topic"));
        }
        self.check_selection(&config.services)
    }

    /// The names of all services in this registry.
    pub fn names(&self) -> Vec<&'static str> {
        self.hosts.keys().copied().collect()
    }

    /// Whether a topic belongs to a service, which alone may create it and append to it. Its data outlives the nodes
    /// that run the service, so this is also true if no node does any more.
    pub fn is_service_topic(&self, log: &Log, topic: &str) -> bool {
        log.is_service_topic(topic) || (self.hosts.contains_key(topic) && log.has_service(topic))
    }

    /// The topics that a service reads.
    pub(crate) fn listens(&self, service: &str) -> &[String] {
        self.hosts.get(service).map_or(&[], |host| host.listens())
    }

    /// The decoder for the messages of a service. It decodes nothing if there is no such service.
    pub fn decoder(&self, service: &str) -> Decoder {
        self.hosts.get(service).map(|host| host.service.info().decoder).unwrap_or_default()
    }

    /// Names of the services that this node runs.
    pub(crate) fn enabled_services(&self) -> impl Iterator<Item = &'static str> {
        self.enabled.get().into_iter().flatten().copied()
    }

    /// The services that this node runs.
    fn enabled_hosts(&self) -> impl Iterator<Item = &Arc<ServiceHost>> {
        self.enabled_services().filter_map(|name| self.hosts.get(name))
    }

    /// Status of the background loops of this node.
    pub(crate) fn loops(&self) -> Vec<LoopStatus> {
        self.loops.status()
    }

    /// See [`LoopMonitor::failed_loops`].
    pub(crate) fn failed_loops(&self) -> Vec<String> {
        self.loops.failed_loops()
    }

    /// See [`LoopMonitor::take_missed_events`].
    pub(crate) fn take_missed_events(&self) -> Vec<(&'static str, String)> {
        self.loops.take_missed_events()
    }

    /// The dead letters of each partition that this node leads, with service and partition number.
    pub(crate) fn dead_letters(&self) -> Vec<(&'static str, u32, DeadLetters)> {
        let mut all = Vec::new();
        for host in self.enabled_hosts() {
            all.extend(host.dead_letters().into_iter().map(|(partition, letters)| (host.name(), partition, letters)));
        }
        all
    }

    /// The backlog of each partition that this node leads.
    pub(crate) fn backlogs(&self) -> Vec<Backlog> {
        self.enabled_hosts().flat_map(|host| host.backlogs(self.config.keep, &self.effects)).collect()
    }

    pub(crate) fn host(&self, service: &str) -> Option<&Arc<ServiceHost>> {
        self.hosts.get(service)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &Arc<ServiceHost>> {
        self.hosts.values()
    }

    /// The log, once it is open.
    pub(crate) fn log(&self) -> Result<&Log, LogError> {
        self.log.get().ok_or_else(|| LogError::Unavailable("this node is starting".into()))
    }

    /// The consumer groups of the cluster, once the log is open.
    pub(crate) fn groups(&self) -> Result<Groups, LogError> {
        Ok(Groups { log: self.log()?.clone(), mailbox: self.group_mailbox.clone() })
    }

    /// Configures a log, before it is opened, to store the state of these services and to pass on calls to them.
    /// `config.services` selects the services, as the setting `services` does. Afterwards it holds their names, which the node announces.
    ///
    /// # Errors
    /// The configuration names a service that is not in this registry. Two services have the same name. A service has an
    /// invalid name, source or number of partitions, or needs higher limits. [`Registry::max_age`] is set for a service that reads no
    /// events.
    pub fn install(&self, config: &mut Config) -> Result<(), ConfigError> {
        self.check(config)?;
        if !config.on_halt.exits() {
            let why = "a node cannot outlive a halt of its log: use `OnHalt::stop_log` only with a log that is embedded alone";
            return Err(ConfigError::Services(why.into()));
        }

        let enabled: BTreeMap<_, _> = self
            .hosts
            .iter()
            .filter(|(name, _)| is_enabled(&config.services, name))
            .map(|(name, host)| (*name, host.clone()))
            .collect();
        config.services = enabled.keys().map(ToString::to_string).collect();
        if self.enabled.set(enabled.keys().copied().collect()).is_err() {
            unreachable!("a registry is used for one start of a node");
        }
        config.builds = enabled.values().map(|host| host.build()).collect();

        if !enabled.is_empty() {
            let keep = self.config.keep;
            let observer = self.observer.clone();
            config.machines = MachineFactory::new(move |topic, id| {
                Some(enabled.get(topic)?.machine(id.partition(), keep, observer.clone()))
            });
        }

        let registry = Arc::new(self.clone());
        config.calls = Calls::new(move |call| Box::pin(registry.clone().answer_call(call)));
        Ok(())
    }

    /// Sets the function that answers when another node asks for the report of this one.
    pub(crate) fn set_reporter(&self, reporter: Reporter) {
        if self.reporter.set(reporter).is_err() {
            unreachable!("a registry is used for one start of a node");
        }
    }

    /// Handles a call from another node.
    async fn answer_call(self: Arc<Self>, call: Bytes) -> Result<Bytes, String> {
        let call = pb::ServiceCall::decode(call).map_err(|error| format!("invalid call: {error}"))?;
        let answer = match call.what {
            Some(service_call::What::Group(call)) => {
                let call = Message::decode(call).map_err(|error| format!("invalid call: {error}"))?;
                self.group_mailbox.ask(call).await.map_err(|error| error.to_string())?.encode_to_vec()
            }
            Some(service_call::What::Suspect(suspect)) => {
                self.watchdog.add(suspect);
                Vec::new()
            }
            Some(service_call::What::Report(call)) => {
                let pending = self.reporter.get().ok_or("this node makes no reports")?(call);
                pending.await.ok_or("this node has stopped")?.encode_to_vec()
            }
            Some(service_call::What::Backlogs(report)) => self.pacer.answer(&report).encode_to_vec(),
            _ => {
                let service = call.service.clone();
                fit_for_peer(&service, self.execute(call).await).encode_to_vec()
            }
        };
        Ok(answer.into())
    }

    /// Executes a call on this node.
    pub(crate) async fn execute(&self, call: pb::ServiceCall) -> pb::ServiceAnswer {
        let Some(host) = self.host(&call.service) else {
            return unavailable(format!("service {:?} does not run on this node", call.service));
        };

        match call.what {
            Some(service_call::What::Command(command)) => host.execute_command(call.partition, command).await,
            // Boxed, so that the future of a command stays small.
            Some(service_call::What::Query(query)) => Box::pin(host.execute_query(call.partition, query)).await,
            Some(service_call::What::Objection(objection)) => {
                host.take_objection(call.partition, objection);
                pb::ServiceAnswer::default()
            }
            Some(
                service_call::What::Group(_)
                | service_call::What::Suspect(_)
                | service_call::What::Backlogs(_)
                | service_call::What::Report(_),
            )
            | None => unavailable("this build does not know this kind of call".into()),
        }
    }

    /// Creates the missing topics of this node's services, and leads their partitions until the log stops. The functions of effects
    /// get `node`.
    pub(crate) fn start(&self, log: &Log, node: Arc<dyn Any + Send + Sync>, read_page: &ReadPage) {
        if self.log.set(log.clone()).is_err() {
            unreachable!("a registry is used for one start of a node");
        }

        for host in self.enabled_hosts() {
            host.clone().start(Arc::new(LeaderContext {
                log: log.clone(),
                loops: self.loops.clone(),
                watchdog: self.watchdog.clone(),
                config: self.config.clone(),
                max_age: self.max_ages.get(host.name()).copied(),
                time_floor: self.time_floor.clone(),
                effects: self.effects.clone(),
                pause: PauseFlag::new(log, host.name()),
                node: node.clone(),
                read_page: read_page.clone(),
            }));
            drop(world::spawn(self.clone().create_topic(log.clone(), host.name(), host.partitions)));
        }
    }

    /// Creates the topic of a service as soon as enough nodes run it, and no other service is dropped. Warns if it exists with another number of partitions.
    async fn create_topic(self, log: Log, name: &'static str, partitions: u32) {
        let new = NewTopic {
            service: Some(name.into()),
            replication: self.config.replication,
            retention: Retention { age: self.key_retention.filter(|_| name == PEOPLE_TOPIC), bytes: None },
            ..NewTopic::new(name, partitions)
        };

        while !log.is_stopping() && log.topic(name).is_none() {
            let has_nodes = count_nodes(&log, name).is_some_and(|nodes| nodes >= self.needed_nodes(&log, name));
            if has_nodes && find_dropped_service(&log).is_none() {
                match log.create_topic(new.clone()).await {
                    Ok(_) | Err(LogError::TopicExists(_)) => break,
                    Err(error) => tracing::debug!(topic = name, %error, "cannot create the topic yet"),
                }
            }
            world::sleep(TOPIC_RETRY).await;
        }

        if let Some(PartitionMismatch { declared, actual, .. }) = self.partition_mismatch(&log, name) {
            tracing::warn!(
                "service {name} is declared with {declared} partitions, but its topic keeps the {actual} with which it was \
                 created: see docs/use/writing-a-service.md"
            );
        }
    }

    /// Both numbers of partitions, if this node declares another one for a service than its topic has.
    pub(crate) fn partition_mismatch(&self, log: &Log, service: &str) -> Option<PartitionMismatch> {
        let declared = self.host(service)?.partitions;
        let actual = log.partition_count(service)?;
        (declared != actual).then(|| PartitionMismatch { service: service.into(), declared, actual })
    }

    /// Number of nodes that must run a service before its topic is created.
    pub(crate) fn needed_nodes(&self, log: &Log, service: &str) -> u32 {
        let listed = self.config.listed_nodes.get(service).copied().unwrap_or(REPLICATION);
        let members = staying_members(log).count() as u32;
        self.config.replication.unwrap_or(REPLICATION.min(listed).min(members))
    }

    /// Number of replicas that no node has, although their topics or this node's services ask for them.
    pub(crate) fn unplaced_replicas(&self, log: &Log) -> u32 {
        let lacking = log.topics().into_iter().flat_map(|topic| {
            let is_own = self.enabled_services().any(|name| name == topic.name);
            let asked = self.config.replication.filter(|_| is_own).unwrap_or(0).max(topic.replication);
            topic.partitions.into_iter().map(move |replicas| asked.saturating_sub(replicas.len() as u32))
        });
        lacking.sum()
    }

    /// Explains why a service has no topic yet, if too few nodes run it, or another service is dropped. `None` also if no node runs it.
    pub(crate) fn describe_shortage(&self, service: &str) -> Option<String> {
        let log = self.log().ok()?;
        if let Some(dropped) = find_dropped_service(log).filter(|_| log.has_service(service)) {
            return Some(format!(
                "service {service:?} does not start while no node runs {dropped:?}. If it is that service, give it the name {dropped:?} again. \
                 Otherwise run `topics delete {dropped} --force`"
            ));
        }

        let needed = self.needed_nodes(log, service);
        let nodes = count_nodes(log, service).filter(|nodes| (1..needed).contains(nodes))?;
        Some(format!(
            "service {service:?} needs {needed} nodes to start, and has {nodes}: start more, or lower the setting `replication`"
        ))
    }

    /// The services of this node that have no topic yet.
    pub(crate) fn waiting_services(&self, log: &Log) -> Vec<&'static str> {
        self.enabled_services().filter(|name| log.topic(name).is_none()).collect()
    }

    /// A readiness check for each service without a topic. A service that waits for more nodes must not make the node unready for
    /// the other services.
    pub(crate) fn check_waiting_services(&self, log: &Log) -> Vec<Readiness> {
        let waiting = self.waiting_services(log);
        let has_others = waiting.len() < self.enabled_services().count();
        waiting.into_iter().map(|name| self.check_waiting_service(name, has_others)).collect()
    }

    fn check_waiting_service(&self, name: &str, has_others: bool) -> Readiness {
        let shortage = self.describe_shortage(name);
        Readiness {
            name: format!("service {name}"),
            ok: has_others && shortage.is_some(),
            detail: shortage.unwrap_or_else(|| "its topic does not exist yet".into()),
        }
    }

    /// Applies the logs of a backup to these services, as a new node would, and compares the states with the hashes in the logs. Then
    /// checks that they can read their timers, effects, dead letters and sources. It calls neither `decide` nor effects. Blocks its
    /// thread.
    ///
    /// A service that runs beside these in the backup, and is neither here nor in `removed`, has a result with a failure.
    ///
    /// # Errors
    /// The backup is damaged, or has none of these services.
    pub async fn rehearse(
        &self,
        point: &PointQuery,
        removed: &[String],
        progress: Progress<'_>,
    ) -> Result<Vec<RehearsalResult>, BackupError> {
        let scratch = tempfile::tempdir()
            .map_err(|error| BackupError::Refused(format!("cannot create a temporary directory: {error}")))?;
        let backup = BackupReplay::open(point, &Env::real(), scratch.path(), progress).await?;

        let stored: BTreeSet<&str> = backup.partitions().map(|(service, _)| service).collect();
        if !self.hosts.keys().any(|name| stored.contains(name)) {
            let names = self.names();
            return Err(BackupError::Refused(format!(
                "nothing to rehearse: the backup has the services {:?}, and this program {names:?}",
                Vec::from_iter(stored)
            )));
        }

        let kept = self.read_sources(&backup, progress).await?;
        let beside = backup.services_beside(&self.names());
        let mut results = Vec::new();
        for (service, id) in backup.partitions() {
            if let Some(host) = self.host(service) {
                let rehearsal = Rehearsal::new(host.service.clone(), id.partition());
                let mut result = rehearsal.run(&backup, id, &self.effects, &kept, progress).await?;
                result.warnings.extend(describe_other_partitions(host, &backup));
                results.push(result);
            } else if beside.contains(service) && !removed.iter().any(|name| name == service) {
                results.push(RehearsalResult::of_lost_service(service, id.partition()));
            }
        }

        let new = self.hosts.values().filter(|host| !stored.contains(host.name()));
        results.extend(new.map(|host| RehearsalResult::of_new_service(host.service.info(), &backup, &kept)));
        Ok(results)
    }

    /// Finds the offsets that the sources of these services keep in a backup.
    async fn read_sources(&self, backup: &BackupReplay, progress: Progress<'_>) -> Result<KeptOffsets, BackupError> {
        let topics: BTreeSet<&String> = self.hosts.values().flat_map(|host| host.listens()).collect();

        let mut kept = KeptOffsets::new();
        for topic in topics {
            for id in backup.partitions_of(topic) {
                kept.extend(backup.apply(topic, id, None, progress).await?.map(|log| (id, log.offsets)));
            }
        }
        Ok(kept)
    }
}

/// Warns if a service declares another number of partitions than its topic has in a backup.
fn describe_other_partitions(host: &ServiceHost, backup: &BackupReplay) -> Option<String> {
    let name = host.name();
    let declared = host.partitions;
    let actual = backup.partitions_of(name).count();
    (declared as usize != actual)
        .then(|| format!("{name} is declared with {declared} partitions, but its topic keeps its {actual}"))
}

fn refuse(why: String) -> Result<(), ConfigError> {
    Err(ConfigError::Services(why))
}

/// Whether a service is in the configured list. An empty list contains all.
fn is_enabled(services: &[String], name: &str) -> bool {
    services.is_empty() || services.iter().any(|service| service == name)
}

/// A service that has a topic, although no member has it any more. A new service may be that one with another name, and must not begin
/// with an empty state.
fn find_dropped_service(log: &Log) -> Option<String> {
    let mut names = log.topics().into_iter().map(|topic| topic.name).filter(|name| name != PEOPLE_TOPIC);
    names.find(|name| log.is_service_topic(name) && !log.has_service(name))
}

fn staying_members(log: &Log) -> impl Iterator<Item = Member> {
    log.members().into_iter().filter(|member| member.state == MemberState::Active)
}

/// Number of members that run a service. `None`: not all have announced their services yet.
fn count_nodes(log: &Log, service: &str) -> Option<u32> {
    staying_members(log).map(|member| Some(u32::from(member.services?.iter().any(|name| name == service)))).sum()
}
