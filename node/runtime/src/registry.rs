//! The services of a node.
use crate::{
    config::ServiceConfig,
    leader::loops::{LoopMonitor, LoopStatus},
    server::{AnyHost, DeadLetters, ServiceHost, answer_call},
    service::Service,
};
use corduroy_log::{Calls, Config, Log, LogError, MachineFactory, NewTopic, topic::Format, world::World};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

pub use crate::config::Retention;

/// Pause before the next attempt to create a topic.
const TOPIC_RETRY: Duration = Duration::from_millis(100);

/// The services of a node. Clones share them. Each start of a node needs a new registry.
pub struct Registry<W: World> {
    hosts: BTreeMap<&'static str, Arc<dyn AnyHost<W>>>,
    /// Applies to services that are added later. The timeout is that of all callers.
    config: ServiceConfig,
    max_ages: BTreeMap<&'static str, Duration>,
    format: Format,
    pub(super) loops: LoopMonitor<W>,
    /// Names of the services that this node runs.
    enabled: Arc<OnceLock<Vec<&'static str>>>,
    log: Arc<OnceLock<Log<W>>>,
}

impl<W: World> Clone for Registry<W> {
    fn clone(&self) -> Self {
        Registry {
            hosts: self.hosts.clone(),
            config: self.config.clone(),
            max_ages: self.max_ages.clone(),
            format: self.format,
            loops: self.loops.clone(),
            enabled: self.enabled.clone(),
            log: self.log.clone(),
        }
    }
}

impl<W: World> Default for Registry<W> {
    fn default() -> Self {
        Registry {
            hosts: BTreeMap::new(),
            config: ServiceConfig::default(),
            max_ages: BTreeMap::new(),
            format: Format::FIRST,
            loops: LoopMonitor::default(),
            enabled: Arc::default(),
            log: Arc::default(),
        }
    }
}

impl<W: World> fmt::Debug for Registry<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.hosts.keys()).finish()
    }
}

impl<W: World> Registry<W> {
    /// Sets what partitions keep, for services that are added after this call.
    pub fn retention(mut self, retention: Retention) -> Self {
        self.config.keep = retention;
        self
    }

    /// Sets the maximum age of events that a service reads, in log time. An event that is older when it is executed
    /// becomes a dead letter (`expired`), which can be redriven. Default: no maximum. Call it before the service is
    /// added.
    pub fn max_age(mut self, service: &'static str, max_age: Duration) -> Self {
        self.max_ages.insert(service, max_age);
        self
    }

    /// Sets the delays, in log time, before automatic retries of dead letters: before the first retry, the second, and
    /// so on. After the last one they wait for an operator. Default: no automatic retries. Applies to services that are
    /// added after this call.
    pub fn auto_redrive(mut self, delays: Vec<Duration>) -> Self {
        self.config.auto_redrive = delays;
        self
    }

    /// Sets the default time that callers wait for an answer. 30 s unless set.
    pub fn command_timeout(mut self, command_timeout: Duration) -> Self {
        self.config.timeout = command_timeout;
        self
    }

    /// Sets how long a service waits for events of a source before it asks the next replica. Doubles up to 256 times
    /// this. 50 ms unless set. Applies to services that are added after this call.
    pub fn backoff(mut self, backoff: Duration) -> Self {
        self.config.backoff = backoff;
        self
    }

    /// Sets the latest format of events that the services of this build know
    /// ([`Decide::format`](crate::service::Decide::format)).
    pub fn format(mut self, format: Format) -> Self {
        self.format = format;
        self
    }

    pub(super) fn default_timeout(&self) -> Duration {
        self.config.timeout
    }

    /// Adds a service. Its topic is created with [`Service::PARTITIONS`] partitions.
    pub fn service<S: Service>(self, service: S) -> Self {
        self.service_with(service, S::PARTITIONS)
    }

    /// Adds a service. Its topic is created with this number of partitions. An existing topic keeps its own.
    pub fn service_with<S: Service>(mut self, service: S, partitions: u32) -> Self {
        let max_age = self.max_ages.get(S::NAME).copied();
        let (loops, log) = (self.loops.clone(), self.log.clone());
        let host = ServiceHost::new(service, partitions, &self.config, max_age, loops, log);
        self.hosts.insert(S::NAME, Arc::new(host));
        self
    }

    /// The names of all services in this registry.
    pub fn names(&self) -> Vec<&'static str> {
        self.hosts.keys().copied().collect()
    }

    /// Whether a topic belongs to a service, which alone may create it and append to it. Its data outlives the nodes
    /// that run the service, so this is also true if no node does any more.
    pub fn is_service_topic(&self, log: &Log<W>, topic: &str) -> bool {
        log.is_service_topic(topic) || (self.hosts.contains_key(topic) && log.has_service(topic))
    }

    /// The topics that a service reads.
    pub(crate) fn listens(&self, service: &str) -> &'static [&'static str] {
        self.hosts.get(service).map_or(&[], |host| host.listens())
    }

    /// Names of the services that this node runs.
    pub(crate) fn enabled_services(&self) -> impl Iterator<Item = &'static str> {
        self.enabled.get().into_iter().flatten().copied()
    }

    /// Status of the background loops of this node.
    pub(crate) fn loops(&self) -> Vec<LoopStatus> {
        self.loops.status()
    }

    /// See [`LoopMonitor::take_missed_events`].
    pub(crate) fn take_missed_events(&self) -> Vec<(&'static str, String)> {
        self.loops.take_missed_events()
    }

    /// The dead letters of each partition that this node leads, with service and partition number.
    pub(crate) fn dead_letters(&self) -> Vec<(&'static str, u32, DeadLetters)> {
        let enabled = self.enabled_services().filter_map(|name| self.hosts.get(name));
        let of = |host: &Arc<dyn AnyHost<W>>| {
            let name = host.name();
            host.dead_letters().into_iter().map(move |(partition, letters)| (name, partition, letters))
        };
        enabled.flat_map(of).collect()
    }

    pub(crate) fn host(&self, service: &str) -> Option<&Arc<dyn AnyHost<W>>> {
        self.hosts.get(service)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &Arc<dyn AnyHost<W>>> {
        self.hosts.values()
    }

    /// The log, once it is open.
    pub(crate) fn log(&self) -> Result<&Log<W>, LogError> {
        self.log.get().ok_or_else(|| LogError::Unavailable("this node is starting".into()))
    }

    /// Configures a log, before it is opened, to store the state of these services and to pass on calls to them.
    pub fn install(&self, config: &mut Config) {
        config.format = self.format;
        if self.hosts.is_empty() {
            return;
        }
        let enabled: BTreeMap<_, _> = self
            .hosts
            .iter()
            .filter(|(name, _)| is_enabled(&config.services, name))
            .map(|(name, host)| (*name, host.clone()))
            .collect();
        if self.enabled.set(enabled.keys().copied().collect()).is_err() {
            unreachable!("a registry is used for one start of a node");
        }
        if !enabled.is_empty() {
            config.machines = MachineFactory::new(move |topic, id| Some(enabled.get(topic)?.machine(id.partition())));
        }
        let registry = self.clone();
        config.calls = Calls::new(move |call| Box::pin(answer_call(registry.clone(), call)));
    }

    /// Starts the services of this node: creates missing topics, and leads partitions until the log stops.
    pub fn start(&self, log: &Log<W>) {
        if self.log.set(log.clone()).is_err() {
            unreachable!("a registry is used for one start of a node");
        }
        for host in self.enabled_services().filter_map(|name| self.hosts.get(name)) {
            host.clone().start(log.clone());
            let (name, partitions) = (host.name(), host.partitions());
            drop(W::spawn(create_topic(log.clone(), name, partitions)));
        }
    }
}

/// Whether a service is in the configured list. An empty list contains all.
fn is_enabled(services: &[String], name: &str) -> bool {
    services.is_empty() || services.iter().any(|service| service == name)
}

async fn create_topic<W: World>(log: Log<W>, name: &'static str, partitions: u32) {
    while !log.is_stopping() && log.topic(name).is_none() {
        let new = NewTopic { service: Some(name.into()), ..NewTopic::new(name, partitions) };
        match log.create_topic(new).await {
            Ok(_) | Err(LogError::TopicExists(_)) => return,
            Err(error) => tracing::debug!(topic = name, %error, "cannot create the topic yet"),
        }
        W::sleep(TOPIC_RETRY).await;
    }
}
