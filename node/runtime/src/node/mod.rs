//! Builds, starts and stops a node. "The program" is the application that embeds the node, and adds services and routes to it.
//!
//! A start first opens the ports, so that a port in use is detected before any data is touched. Then a new node joins its
//! cluster, and finally the log is opened. A shutdown transfers leaderships, ends the servers and closes the log, within a
//! deadline.
#[cfg(feature = "kafka")]
use crate::api::kafka_port::{KafkaPort, PortSettings};
mod backup;
mod cluster_key;
mod join;
pub mod os;
pub mod signals;
mod stuck_rules;

use crate::{
    api::{
        console::ConsolePage,
        grpc::{self, GrpcCalls, MethodAccess, OwnServices},
        http::{self, Caller, HandlerState, Listener, Problem, ProblemKind, RouteTable, Routes},
        shared::Shared,
        site::{Site, serve_reports},
    },
    config::{ConfigError, NodeConfig, SettingsReader, start_error::StartError},
    engine::{
        calls::Services,
        people::KEY_RETENTION,
        projection::{self, ConsumerOffset, DataDir, Projection, ProjectionError},
        registry::Registry,
    },
    monitoring::{watch_errors, watch_history, watch_process},
    node::join::Ports,
    program,
    security::{audit::AuditQueue, audit_writer, keys::Security},
    service::{AnyService, Effect, EffectResult, Job, Service, erase},
    telemetry::{self, Gauge, catalog::BUILD_INFO, logs},
};
use axum::Router;
use corduroy_log::{Config, Env, Halt, Log, NodeId, OpenError, backup::Store};
use futures::{FutureExt as _, future::BoxFuture};
use std::{
    fmt, mem::ManuallyDrop, ops::RangeInclusive, panic::resume_unwind, sync::Arc, thread::available_parallelism,
    time::Duration,
};
use tokio::{
    runtime::{self, Runtime},
    task::JoinSet,
    time::timeout,
};
use tonic::service::RoutesBuilder;

/// How often the gRPC health service is updated.
const HEALTH_INTERVAL: Duration = Duration::from_millis(200);
/// Each partition has a readiness check. A node with more than this many updates its gRPC health less often.
const CHECKS_PER_INTERVAL: usize = 64;

type MakeTask = Box<dyn FnOnce(NodeHandle) -> BoxFuture<'static, ()> + Send>;

/// The servers and background tasks of a node. Each runs until the node stops.
type Tasks = JoinSet<Result<(), StartError>>;

/// Configures and starts a [`Node`]; see [`Node::builder`]. Its methods can be called in any order.
#[derive(Default)]
pub struct Builder {
    config: Option<NodeConfig>,
    services: Registry,
    site: Site,
    grpc: OwnServices,
    tasks: Vec<MakeTask>,
    open_bucket: Option<backup::OpenBucket>,
    #[cfg(feature = "kafka")]
    kafka: Option<PortSettings>,
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("config", &self.config)
            .field("services", &self.services)
            .finish_non_exhaustive()
    }
}

impl Builder {
    /// Sets the configuration, which applies to all services. Required.
    pub fn config(mut self, config: NodeConfig) -> Self {
        self.services = self.services.config(config.services.clone());
        self.config = Some(config);
        self
    }

    /// Adds a service. The node runs it, unless the setting `services` names only others.
    pub fn service<S: Service>(self, service: S) -> Self {
        self.service_with(service, S::PARTITIONS)
    }

    /// Adds a service whose topic is created with this number of partitions.
    pub fn service_with<S: Service>(self, service: S, partitions: u32) -> Self {
        self.shared_service(Arc::new(service), partitions)
    }

    /// As [`Builder::service_with`], for a service that other builders get, too.
    pub fn shared_service<S: Service>(self, service: Arc<S>, partitions: u32) -> Self {
        self.any_service(erase(service), partitions)
    }

    fn any_service(mut self, service: Arc<dyn AnyService>, partitions: u32) -> Self {
        self.services = self.services.any_service(service, partitions);
        self
    }

    /// Lets the service `S` execute the commands that a service or a workflow of another program sends it with
    /// [`Decide::send`](crate::service::Decide::send). Senders in this program need no such call.
    pub fn accept_commands<S: Service>(mut self, sender: &'static str) -> Self {
        self.services = self.services.accept_commands(S::NAME, sender);
        self
    }

    /// Sets the function that carries out an [`Effect`], or replaces it. Each attempt calls a clone of the function, on
    /// the Tokio runtime of the node. A panic is a failed attempt.
    pub fn effect<E: Effect, F>(mut self, function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = EffectResult<E>> + Send + 'static,
    {
        self.services = self.services.effect(function);
        self
    }

    /// Adds a [`Projection`]. A clone of `open` is called whenever the projection starts on this node, and after each error.
    pub fn projection<P: Projection, F>(self, open: impl FnOnce(DataDir) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<P, ProjectionError>> + Send + 'static,
    {
        self.background_task(move |node| {
            let dir = DataDir::of(node.shared.config());
            projection::run(node.services(), move || dir.clone().open(open.clone()))
        })
    }

    /// Adds the service `_people`, which stores the keys of [`Sealed`](crate::people::Sealed) values, and the routes with which
    /// operators forget a person. As with any service, the node runs it unless the setting `services` names only others. A second call
    /// changes nothing.
    ///
    /// Any node of the cluster can then use [`People`](crate::people::People), also one of a program without this call.
    pub fn people(mut self) -> Self {
        self.services = self.services.people();
        self.site.has_people = true;
        self
    }

    /// The services that were added.
    pub fn services(&self) -> &Registry {
        &self.services
    }

    /// Sets the maximum age of events that a service reads, in log time. An event that is older when it is executed
    /// becomes a dead letter (`expired`), which can be redriven. Default: no maximum.
    pub fn max_age(mut self, service: &'static str, max_age: Duration) -> Self {
        self.services = self.services.max_age(service, max_age);
        self
    }

    /// Sets the version of the program, which the console and the OpenAPI document show.
    pub fn version(mut self, version: &'static str) -> Self {
        self.site.version = Some(version);
        self
    }

    /// Adds routes to the HTTP port.
    pub fn http(mut self, routes: Routes) -> Self {
        self.site.routes = self.site.routes.merge(routes);
        self
    }

    /// Adds pages to the console.
    pub fn pages(mut self, pages: impl IntoIterator<Item = ConsolePage>) -> Self {
        self.site.pages.extend(pages);
        self
    }

    /// Adds kinds of problems: the HTTP statuses of the program's refusals, and the pages that explain them.
    pub fn problems(mut self, kinds: &[ProblemKind]) -> Self {
        self.site.problems.0.extend(kinds);
        self
    }

    /// Adds a value that all handlers of routes and pages can get, as an [`Extension`](axum::Extension). Each request
    /// clones it, so put a large one into an `Arc`.
    pub fn share<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        self.site.values.insert(value);
        self
    }

    /// Lets the operator tools `inspect` and `why` find the aggregates of a service by other names than their keys. `lookup`
    /// gets a name or a key, and returns the key.
    pub fn key_lookup<S: Service, F>(mut self, lookup: impl Fn(Caller<S>, String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, Problem>> + Send + 'static,
    {
        self.site.key_lookups.insert(S::NAME, Arc::new(move |call, name| Box::pin(lookup(Caller::new(call), name))));
        self
    }

    /// Adds a background task, which runs on every node. It starts before the log is open, and must not end before the
    /// node stops. Metrics that `make` registers with the crate `metrics` are among the metrics of the node.
    pub fn background_task<F>(mut self, make: impl FnOnce(NodeHandle) -> F + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.push(Box::new(move |node| Box::pin(make(node))));
        self
    }

    /// Adds gRPC services on the port for clients. `descriptors` is their encoded `FileDescriptorSet`, for reflection; it may
    /// be empty. Calls of a method are refused unless [`Builder::grpc_access`] names it.
    pub fn grpc(
        mut self,
        descriptors: &'static [u8],
        add: impl FnOnce(GrpcCalls, &mut RoutesBuilder) + Send + 'static,
    ) -> Self {
        self.grpc.descriptors.push(descriptors);
        self.grpc.add.push(Box::new(add));
        self
    }

    /// Sets the rights that a method of an added gRPC service needs. `method` names the service and the method, such as `Seats/Hold`.
    pub fn grpc_access(mut self, method: &'static str, access: MethodAccess) -> Self {
        self.grpc.methods.push((method, access));
        self
    }

    /// Adds a port for Kafka clients. Only the crate `corduroy-kafka` calls this.
    #[cfg(feature = "kafka")]
    #[doc(hidden)]
    pub fn kafka_port(
        self,
        listen: std::net::SocketAddr,
        advertise: Option<String>,
        serve: impl FnOnce(KafkaPort) -> BoxFuture<'static, ()> + Send + 'static,
    ) -> Self {
        Builder { kafka: Some(PortSettings { listen, advertise, serve: Box::new(serve) }), ..self }
    }

    /// Sets the function that opens the bucket of a URL in the setting `backup.to`, or says why it cannot. Without it, a node can back up
    /// only to a directory.
    pub fn buckets(self, open: fn(&str) -> Result<Arc<dyn Store>, String>) -> Self {
        Builder { open_bucket: Some(open), ..self }
    }

    /// Adds gauges to the metrics of the node. `compute` is called at each scrape.
    pub fn gauges<F>(mut self, compute: impl Fn(Services) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Vec<Gauge>> + Send + 'static,
    {
        self.site.gauges.push(Arc::new(move |services| Box::pin(compute(services))));
        self
    }

    /// Reports consumers that store their offsets outside the log. They appear in the command `consumers`, the console, the
    /// metrics and the warnings of `status`. `list` returns the consumers that run on this node. Each report calls `list`, and
    /// waits for it.
    pub fn consumers<F>(self, list: impl Fn(Services) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Vec<ConsumerOffset>> + Send + 'static,
    {
        self.background_task(|node| {
            node.shared.monitor().observations.consumers.add(Arc::new(move |services| Box::pin(list(services))));
            std::future::pending()
        })
    }

    /// Reads the settings that depend on the added services: `subscription.NAME.max_age` ([`Builder::max_age`]), and `people.keep`
    /// ([`Builder::people`]).
    pub fn read_settings(mut self, settings: &mut SettingsReader) -> Self {
        /// From a second to ten years.
        const AGES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(315_576_000);

        if self.site.has_people {
            let times = Duration::from_secs(1)..=KEY_RETENTION;
            let keep = settings.shared(|settings| settings.time("people.keep", KEY_RETENTION, times));
            self.services = self.services.people_with(keep);
        }

        let mut readers = self.services.names();
        readers.retain(|name| !self.services.listens(name).is_empty());
        readers.into_iter().fold(self, |builder, name| {
            match settings.shared(|settings| settings.optional_time(&format!("subscription.{name}.max_age"), AGES)) {
                Some(max_age) => builder.max_age(name, max_age),
                None => builder,
            }
        })
    }

    /// Checks the services, the routes, the pages and the kinds of problems, as [`Builder::start`] does. Returns warnings about what may
    /// be a mistake.
    ///
    /// # Errors
    /// [`ConfigError::Services`], [`ConfigError::Http`].
    pub fn check(&self) -> Result<Vec<String>, ConfigError> {
        self.services.check_services()?;
        let names = self.services.names();
        let mut warnings = self.site.check(&names)?;

        for name in &names {
            let sources = self.services.host(name).into_iter().flat_map(|host| &host.service.info().peers);
            for source in sources.filter(|source| !names.contains(source)) {
                warnings.push(format!(
                    "the service {name} listens to {source}, and the program has no such service: add it, unless other \
                     nodes run it"
                ));
            }
        }
        Ok(warnings)
    }

    /// As [`Builder::check`], and also checks that the configuration fits the program. Opens no port and no data directory.
    ///
    /// # Errors
    /// Those of [`Builder::start`] about the program and its configuration.
    pub fn check_config(mut self) -> Result<Vec<String>, StartError> {
        self.apply_config()
    }

    /// Starts the node and returns when its log is recovered. The node may not be ready yet, because that needs a
    /// leader for every partition, and so other nodes. If it joins a running cluster, this waits for a member.
    ///
    /// # Errors
    /// The configuration does not fit the services ([`Registry::install`]), or its log file cannot be written
    /// ([`logs`]). A port is in use, the data directory is locked or belongs to another node, or the log is damaged. The
    /// cluster does not accept the node.
    pub fn start(mut self) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(async move {
            let ports = self.open_ports().await?;
            let node = Node::serve(self, ports)?;
            node.open().await?;
            Ok(node)
        })
    }

    /// Starts the node and runs it until the process gets SIGTERM or SIGINT. Then shuts it down. Also ends, without an
    /// error, if the node has left the cluster.
    ///
    /// If the process has no global recorder for the crate `metrics`, this installs one. Its metrics appear at `/metrics`, too.
    ///
    /// # Errors
    /// As [`Builder::start`]. Also if a server or a background task fails later.
    pub fn run(self) -> BoxFuture<'static, Result<(), StartError>> {
        self.run_until(signals::shutdown_signal())
    }

    /// Like [`Builder::run`], but runs until `end` resolves.
    ///
    /// # Errors
    /// As [`Builder::run`].
    pub fn run_until<'a>(self, end: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, Result<(), StartError>> {
        self.run_until_boxed(Box::pin(end))
    }

    /// Not generic, so that this is compiled once, and not in every crate that runs a node.
    fn run_until_boxed(mut self, mut end: BoxFuture<'_, ()>) -> BoxFuture<'_, Result<(), StartError>> {
        telemetry::install_global_recorder();
        Box::pin(async move {
            let ports = tokio::select! {
                biased;
                ports = self.open_ports() => ports,
                // The node was still waiting for a member of the cluster.
                () = &mut end => return Ok(()),
            };
            let mut node = match ports {
                Ok(ports) => Node::serve(self, ports)?,
                Err(error) => return unless_removed(error),
            };

            let outcome = tokio::select! {
                opened = node.open() => match opened {
                    Ok(()) => tokio::select! {
                        () = &mut end => Ok(()),
                        failure = node.failed() => Err(failure),
                    },
                    Err(error) => unless_removed(error.into()),
                },
                () = &mut end => Ok(()),
            };

            node.shutdown().await;
            outcome
        })
    }

    /// Fits the services and the backup to the configuration. Returns the warnings of [`Builder::check`].
    fn apply_config(&mut self) -> Result<Vec<String>, StartError> {
        let warnings = self.check()?;

        let config = self.config.as_mut().ok_or(StartError::NoConfig)?;
        check_log(config)?;
        self.services.install(&mut config.log)?;
        backup::prepare(config, self.open_bucket)?;
        Ok(warnings)
    }

    /// Applies the configuration, opens the ports, and joins a running cluster if the configuration says so.
    async fn open_ports(&mut self) -> Result<Ports, StartError> {
        for warning in self.apply_config()? {
            tracing::warn!("{warning}");
        }

        let config = self.config.as_mut().ok_or(StartError::NoConfig)?;
        config.log_file.as_ref().map_or(Ok(()), logs::write_to)?;

        let ports = join::open_ports(config, &self.site).await?;
        #[cfg(feature = "kafka")]
        if let Some(port) = self.kafka.take() {
            let serve = port.open(config).await?;
            self.tasks.push(Box::new(|node| serve(node.shared)));
        }
        Ok(ports)
    }
}

/// Refuses what the log would refuse when it opens. By then, a new node would have joined its cluster.
fn check_log(NodeConfig { log, join, .. }: &NodeConfig) -> Result<(), OpenError> {
    // A node that joins has no id yet, and no list of nodes.
    let Config { node, nodes, .. } = if join.is_some() { Config::single(&log.dir) } else { log.clone() };
    Config { node, nodes, ..log.clone() }.check()
}

#[cfg(feature = "testing")]
impl Builder {
    /// The routes of the HTTP port, without a log behind them: for tests of what handlers answer from the request alone.
    ///
    /// # Errors
    /// As [`Builder::check`].
    pub fn router_without_log(self) -> Result<Router, StartError> {
        let config = self.config.ok_or(StartError::NoConfig)?;
        let security = Security::new(&config)?.map(Arc::new);
        let shared = Shared::new(config, self.services, security, AuditQueue::new(false).0);
        Ok(self.site.router(&shared)?.0)
    }
}

/// Returns the error, unless it says that the node has left the cluster: such a node ends without an error.
fn unless_removed(error: StartError) -> Result<(), StartError> {
    match error {
        StartError::Open(OpenError::Halt(halt @ Halt::Removed(_))) => {
            tracing::info!("halted: {halt}");
            Ok(())
        }
        error => Err(error),
    }
}

/// A running node, for its background tasks. Clones are cheap.
#[derive(Clone)]
pub struct NodeHandle {
    shared: Shared,
    state: Arc<HandlerState>,
}

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl NodeHandle {
    /// The id of the node.
    pub fn id(&self) -> NodeId {
        self.shared.node()
    }

    /// The number of its HTTP port. It differs between the nodes of a machine, so further ports can be derived from it.
    pub fn http_port(&self) -> u16 {
        self.shared.config().listen.http.port()
    }

    /// A client for the services of the cluster.
    pub fn services(&self) -> Services {
        self.shared.services()
    }

    /// Creates an axum router, to serve routes on a listener of the program's own. Their rules and their [`Caller`]s work as
    /// on the HTTP port, but they accept no sessions of the console. Clients send their tokens, so the listener needs TLS
    /// unless it has a loopback address.
    ///
    /// # Errors
    /// A path is invalid, or two routes are for the same requests.
    pub fn router(&self, routes: Routes) -> Result<Router, ConfigError> {
        let table = RouteTable::new(routes)?;
        for warning in table.warnings(&self.services().names()) {
            tracing::warn!("{warning}");
        }
        Ok(http::router(table, &self.state, Listener::Program))
    }
}

/// A running node. Dropping it closes its ports without a clean shutdown; see [`Node::shutdown`].
pub struct Node {
    shared: Shared,
    handle: NodeHandle,
    router: Router,
    servers: Tasks,
    /// Threads of the log, which serve no client requests. Otherwise a heartbeat could wait behind a thousand requests,
    /// and a leader would lose its leadership. Only a clean shutdown ends the threads, because clones of the log can outlive
    /// the node.
    threads: ManuallyDrop<Runtime>,
}

impl Node {
    /// Returns a builder for a node.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Whether this node should get traffic: its log is recovered, and all readiness checks pass.
    pub fn is_ready(&self) -> bool {
        self.shared.monitor().is_ready()
    }

    /// The log of this node, to append and read within this process.
    pub fn log(&self) -> Log {
        self.shared.opened().expect("a node is handed out after its log is open").clone()
    }

    /// A client for the services of the cluster, to send commands and queries from this process.
    pub fn services(&self) -> Services {
        self.shared.services()
    }

    /// A handle, as background tasks get it.
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// All routes of the HTTP port, to call them within this process. A [`Principal`](crate::access::Principal) in the
    /// extensions of a request takes the place of its credentials.
    pub fn http(&self) -> Router {
        self.router.clone()
    }

    /// Starts the servers. Until the log is open, they answer that the node is recovering.
    fn serve(builder: Builder, ports: Ports) -> Result<Self, StartError> {
        let Builder { config, services, mut site, grpc: own_grpc, tasks, .. } = builder;
        let mut config = config.ok_or(StartError::NoConfig)?;
        site.values.insert(DataDir::of(&config));
        let Ports { http, grpc, admin } = ports;
        // If the configured port is 0, the operating system has chosen a free one.
        config.listen.http = http.local_addr().unwrap_or(config.listen.http);

        let security = Security::new(&config)?.map(Arc::new);
        let (audit, actions) = AuditQueue::new(security.is_some());
        config.log.audit = audit.for_port(config.listen.peer.port());
        let shared = Shared::new(config, services, security.clone(), audit);
        serve_reports(&shared);
        shared.pauses().watch().expect("a node can start a thread");
        let build = [program::name(), site.version(), env!("CARGO_PKG_VERSION")];
        shared.metrics().recorder.gauge(&BUILD_INFO, &build).set(1.0);

        let (router, state) = site.router(&shared)?;
        let calls = GrpcCalls { state: state.clone() };
        let handle = NodeHandle { shared: shared.clone(), state };

        let mut servers = Tasks::new();
        let (health, health_service) = tonic_health::server::health_reporter();
        servers.spawn(http::serve(http, shared.clone(), router.clone()).map(Ok));
        spawn_fallible(&mut servers, grpc::serve_clients(grpc, shared.clone(), calls, own_grpc, health_service));
        spawn_fallible(&mut servers, grpc::serve_operators(admin, shared.clone()));
        servers.spawn(watch_health(shared.clone(), health).map(Ok));

        for make in tasks {
            let task = shared.metrics().with_recorder(|| make(handle.clone()));
            servers.spawn(run_program_task(task, shared.clone()));
        }

        spawn_infallible(&mut servers, watch_errors::watch(shared.monitor().clone()));
        spawn_infallible(&mut servers, watch_history::watch(shared.monitor().clone()));
        spawn_infallible(&mut servers, watch_process::watch(shared.monitor().clone()));
        if let Some(security) = security {
            spawn_fallible(&mut servers, cluster_key::watch(shared.monitor().clone(), security));
            spawn_infallible(&mut servers, audit_writer::write(shared.guard().clone(), actions));
            servers.spawn(keep_lease(shared.clone()).map(Ok));
        }

        let threads =
            runtime::Builder::new_multi_thread().worker_threads(log_threads()).thread_name("log").enable_all().build();
        Ok(Node { shared, handle, router, servers, threads: ManuallyDrop::new(threads.map_err(StartError::Threads)?) })
    }

    /// Opens the log and starts the services.
    async fn open(&self) -> Result<(), OpenError> {
        let config = self.shared.config();
        tracing::info!(node = config.log.node, cluster = %config.log.cluster, dir = %config.log.dir.display(), "opening the log");
        let environment = self.shared.guard().tls().cloned().map_or_else(Env::real, Env::with_tls);
        let opened = self.threads.spawn(Log::open(config.log.clone(), environment)).await;
        let log = opened.unwrap_or_else(|error| resume_unwind(error.into_panic()))?;

        let listen = config.listen;
        tracing::info!(
            node = log.node(), boot = log.boot_epoch(), http = %listen.http, grpc = %listen.grpc, peer = %listen.peer,
            admin = %listen.admin, "the node is up"
        );

        self.shared.monitor().observations.history.load(&config.log.dir);
        self.threads.spawn(stuck_rules::StuckRules::load(self.shared.registry(), &log, &config.log.dir).run());
        self.shared.services().start(&log);
        let groups = self.shared.registry().groups().expect("the registry has the log");
        let shared = self.shared.clone();
        let opened = log.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = groups.run() => {}
                () = shared.registry().pacer.report(&opened) => {}
                () = shared.stopping() => {}
            }
        });

        self.start_backup(&log).await;
        self.shared.life().set_log(log);
        Ok(())
    }

    async fn start_backup(&self, log: &Log) {
        let config = self.shared.config();
        let Some(settings) = &config.backup else { return };
        let backup = Arc::new(backup::create(settings, log, &config.log.dir).await);
        self.shared.monitor().observations.watch_backup(settings, backup.clone());

        let shared = self.shared.clone();
        let log = log.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(backup.run(&log)) => {}
                () = shared.stopping() => {}
            }
        });
    }

    /// Waits until a server or a background task ends, which is a failure before the shutdown.
    async fn failed(&mut self) -> StartError {
        match self.servers.join_next().await {
            Some(Ok(Err(error))) => error,
            Some(Ok(Ok(()))) | None => StartError::Server("it ended without an error".to_owned()),
            Some(Err(panic)) => StartError::Server(panic.to_string()),
        }
    }

    /// Shuts the node down: makes it unready, transfers its leaderships, answers the requests in progress, syncs the
    /// log and releases the data directory. What is not done within the configured time is dropped.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.shut_down())
    }

    async fn shut_down(mut self) {
        let deadline = self.shared.config().shutdown_timeout;
        tracing::info!(node = self.shared.node(), ?deadline, "shutting down");
        // Each of the three steps gets a third of the time.
        let third = deadline / 3;

        self.shared.life().set_leaving();
        if let Some(log) = self.shared.opened()
            && timeout(third, log.leave()).await.is_err()
        {
            tracing::warn!(after = ?third, "still leading partitions: no other replica took over in time");
        }

        self.shared.life().stop();
        let drained = timeout(third, async { while self.servers.join_next().await.is_some() {} }).await;
        if drained.is_err() {
            tracing::warn!(after = ?third, "connections are still open and will be closed");
            self.servers.shutdown().await;
        }

        if let Some(log) = self.shared.opened()
            && timeout(third, log.shutdown()).await.is_err()
        {
            tracing::warn!(after = ?third, "the log did not stop in time; the next start recovers it");
        }

        ManuallyDrop::into_inner(self.threads).shutdown_background();
        tracing::info!(node = self.shared.node(), "stopped");
        logs::flush();
    }
}

/// Spawns a server or a background task whose error ends the node.
fn spawn_fallible<E: fmt::Display + 'static>(
    tasks: &mut Tasks,
    task: impl Future<Output = Result<(), E>> + Send + 'static,
) {
    // Boxed, because the compiler limits how deep futures are nested.
    let task = Box::pin(task);
    tasks.spawn(async move { task.await.map_err(|error| StartError::Server(error.to_string())) });
}

/// Spawns a background task that cannot fail.
fn spawn_infallible(tasks: &mut Tasks, task: impl Future<Output = ()> + Send + 'static) {
    // Boxed, as in `spawn_fallible`.
    tasks.spawn(Box::pin(task).map(Ok));
}

/// Runs a background task of the program until the node stops. Fails if the task returns before that.
async fn run_program_task(task: BoxFuture<'static, ()>, shared: Shared) -> Result<(), StartError> {
    const RETURNED: &str = "a task of the program (`App::task`) has returned. It must run for as long as the node";
    tokio::select! {
        () = task => Err(StartError::Server(RETURNED.into())),
        () = shared.stopping() => Ok(()),
    }
}

/// Regularly confirms with a majority that this node's access grants are current, until the node stops.
async fn keep_lease(shared: Shared) {
    tokio::select! {
        () = shared.guard().lease.keep(|| shared.opened()) => {}
        () = shared.stopping() => {}
    }
}

/// Number of threads of the log: half of the processors. At low load, an entry passes through many short tasks, and
/// surplus threads would only wake each other to pass it on.
fn log_threads() -> usize {
    available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

/// Updates the gRPC health service, and aggregates metrics, which would grow while nobody scrapes them.
async fn watch_health(shared: Shared, health: tonic_health::server::HealthReporter) {
    let mut skips = 0;
    while !shared.life().is_stopping() {
        if skips == 0 || shared.life().is_leaving() {
            let checks = shared.monitor().checks();
            skips = checks.len() / CHECKS_PER_INTERVAL;
            grpc::report_health(&health, checks.iter().all(|check| check.ok)).await;
        } else {
            skips -= 1;
        }

        shared.metrics().run_upkeep();
        let _ = timeout(HEALTH_INTERVAL, shared.stopping()).await;
    }

    grpc::report_health(&health, false).await;
}

#[cfg(test)]
mod tests;
