//! `App`, the builder of a user's program: it collects services, HTTP routes and subcommands, and runs the command line.
use crate::{
    cli::{self, Failure, Format},
    commands::{self, Subcommand, up::Suggestion},
};
use corduroy_runtime::{
    Builder, Node, NodeHandle, StartError,
    config::{self, ConfigError, ConfigSources, LoadedConfig, NodeConfig, SettingsReader},
    console::ConsolePage,
    http::{ProblemKind, Routes},
    program,
    projection::{DataDir, Projection, ProjectionError},
    service::{Decoder, Effect, EffectResult, Job, Service},
};
use std::{fmt, net::SocketAddr, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

pub(crate) const WITHOUT_KAFKA: &str =
    "this program has no Kafka port: build it with the feature `kafka` of the crate corduroy";

#[cfg(feature = "kafka")]
fn with_kafka_port(node: Builder, settings: &mut SettingsReader) -> Builder {
    corduroy_kafka::KafkaConfig::read(settings).into_iter().fold(node, |node, kafka| kafka.add_to(node))
}

#[cfg(not(feature = "kafka"))]
fn with_kafka_port(node: Builder, settings: &mut SettingsReader) -> Builder {
    if let Some(address) = settings.listen_address("kafka.listen") {
        settings.refuse("kafka.listen", address, WITHOUT_KAFKA);
    }
    node
}

/// Adds something to a node.
type Step = Box<dyn Fn(Builder, &mut SettingsReader) -> Builder>;

/// A replicated program. Each of its processes is a node of a cluster, or a command for one.
///
/// Every program has the commands that start, operate and inspect a cluster, the console, event streams,
/// metrics and an OpenAPI document. The methods add to that, and can be called in any order. [`App::main`] runs it.
pub struct App {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
    pub(crate) about: Option<&'static str>,
    pub(crate) commands: Vec<Subcommand>,
    pub(crate) suggestions: Vec<Suggestion>,
    steps: Vec<Step>,
    has_people: bool,
}

/// An optional part of a program, such as the crate `corduroy-webhooks`.
pub trait Plugin {
    /// Adds its services, routes and commands.
    fn add_to(self, app: App) -> App;
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Builds a node with default settings, as simulations do.
impl From<App> for Builder {
    fn from(app: App) -> Self {
        app.with_default_settings()
    }
}

impl App {
    /// Creates a program without services. `name` is the name of its binary, which help texts and hints use.
    pub fn new(name: &'static str) -> Self {
        App {
            name,
            version: env!("CARGO_PKG_VERSION"),
            about: None,
            commands: commands::builtin(),
            suggestions: Vec::new(),
            steps: Vec::new(),
            has_people: false,
        }
    }

    /// Sets the version of the program, such as `env!("CARGO_PKG_VERSION")`. Default: the version of Corduroy.
    pub fn version(self, version: &'static str) -> Self {
        App { version, ..self }
    }

    /// Sets the first line of the program's help.
    pub fn about(self, about: &'static str) -> Self {
        App { about: Some(about), ..self }
    }

    /// Adds a service.
    pub fn service<S: Service>(self, service: S) -> Self {
        let service = Arc::new(service);
        self.node(move |node, _| node.shared_service(service.clone(), S::PARTITIONS))
    }

    /// Sets the async function that carries out an [`Effect`] (a call to the outside that a service asks for), or replaces it. Each
    /// attempt calls a clone of the function.
    ///
    /// ```
    /// # use corduroy::{App, Effect, Job, contract};
    /// # struct Accounts;
    /// # contract!(Accounts { name: "accounts", command: String, event: String, state: String });
    /// #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
    /// struct Welcome {
    ///     address: String,
    /// }
    ///
    /// impl Effect for Welcome {
    ///     const NAME: &'static str = "welcome";
    ///     type Service = Accounts;
    ///
    ///     fn id(&self) -> String {
    ///         self.address.clone()
    ///     }
    /// }
    ///
    /// let app = App::new("accounts").effect(async |job: Job<Welcome>| {
    ///     println!("mail to {}, with the key {}", job.data.address, job.idempotency_key);
    ///     // The command with which the account learns the result.
    ///     Ok("welcomed".to_owned())
    /// });
    /// ```
    pub fn effect<E: Effect, F>(self, function: impl FnOnce(Job<E>) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = EffectResult<E>> + Send + 'static,
    {
        self.node(move |node, _| node.effect(function.clone()))
    }

    /// Adds a read model. The async function `open` is called whenever it begins on a node, and after each error.
    pub fn projection<P: Projection, F>(self, open: impl FnOnce(DataDir) -> F + Clone + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<P, ProjectionError>> + Send + 'static,
    {
        self.node(move |node, _| node.projection(open.clone()))
    }

    /// Stores a key for each person, so that the program can seal personal data with [`People`](crate::People). Also adds the commands
    /// `people forget` and `people show`. A second call changes nothing.
    pub fn people(mut self) -> Self {
        if !std::mem::replace(&mut self.has_people, true) {
            self.commands.push(commands::people());
        }
        self.node(|node, _| node.people())
    }

    /// Adds routes to the HTTP port of every node.
    ///
    /// ```
    /// # use corduroy::prelude::*;
    /// let app = App::new("greeter").http(Routes::new().route("/hello", get(async || "Hello").public()));
    /// ```
    pub fn http(self, routes: Routes) -> Self {
        self.node(move |node, _| node.http(routes.clone()))
    }

    /// Sets the HTTP status for each named error with which a service can refuse a command.
    pub fn problems(self, kinds: &[ProblemKind]) -> Self {
        let kinds = kinds.to_vec();
        self.node(move |node, _| node.problems(&kinds))
    }

    /// Adds a page to the console.
    pub fn page(self, page: ConsolePage) -> Self {
        self.node(move |node, _| node.pages([page.clone()]))
    }

    /// Runs a task on every node, such as a listener of the program's own ([`NodeHandle::router`]). It starts before the
    /// log is open, and is dropped when the node stops. If it ends before, the node stops with an error.
    ///
    /// ```
    /// # use corduroy::{App, NodeHandle, tokio};
    /// # use std::time::Duration;
    /// let app = App::new("clock").task(async |node: NodeHandle| {
    ///     loop {
    ///         tokio::time::sleep(Duration::from_secs(60)).await;
    ///         println!("node {} still runs", node.id());
    ///     }
    /// });
    /// ```
    pub fn task<F>(self, task: impl FnOnce(NodeHandle) -> F + Clone + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.node(move |node, _| node.background_task(task.clone()))
    }

    /// Adds a subcommand, which `--help` lists under the heading `group`. The doc comment of `A` is its help. `run` gets
    /// its arguments, and the value of `--format`. The module [`cli`] has parts for it.
    pub fn command<A: clap::Args>(
        mut self,
        group: &'static str,
        name: &'static str,
        run: impl Fn(A, Option<Format>) -> Result<(), Failure> + 'static,
    ) -> Self {
        self.commands.push(Subcommand::new(group, name, move |args, _, format| run(args, format)));
        self
    }

    /// Adds shell commands that `up` suggests when its cluster is ready, under a title. A program without any gets some for the log, and
    /// so does a cluster whose nodes run only some services.
    ///
    /// `{program}` in a command stands for the program as it was typed, and `{pid}` for the process of a node. A suggestion with `{pid}`
    /// is left out if the cluster has fewer than three nodes. The commands need no flags to find the cluster.
    ///
    /// ```
    /// let app = corduroy::App::new("tickets")
    ///     .suggest("Book a seat", &["{program} book 17", "{program} why 17"])
    ///     .suggest("Kill a node, and book another one", &["kill -9 {pid}", "{program} book 18"]);
    /// ```
    pub fn suggest(mut self, title: &str, commands: &[&str]) -> Self {
        self.suggestions.push(Suggestion::new(title, commands));
        self
    }

    /// Adds an optional part.
    pub fn plugin(self, plugin: impl Plugin) -> Self {
        plugin.add_to(self)
    }

    /// Reads settings of the program, and adds anything to the [`Builder`] of a node: services that have settings, gRPC
    /// services, gauges. The settings come from the same file and environment as those of the node.
    ///
    /// `step` is also called with default settings, only to find out which keys it reads. So it must read all its settings
    /// unconditionally, and have no side effects.
    ///
    /// ```
    /// # use std::time::Duration;
    /// corduroy::App::new("tickets").node(|node, settings| {
    ///     let minute = Duration::from_secs(60);
    ///     node.share(settings.time("seats.hold", 10 * minute, minute..=60 * minute))
    /// });
    /// ```
    pub fn node(mut self, step: impl Fn(Builder, &mut SettingsReader) -> Builder + 'static) -> Self {
        self.steps.push(Box::new(step));
        self
    }

    /// Runs the command line of this process, and returns its exit code. Results go to standard output, everything else to
    /// standard error. It starts its own Tokio runtime, so `main` must not be `async`.
    pub fn main(self) -> ExitCode {
        program::set_name(self.name);
        let outcome = commands::command_line(&self).and_then(|command| commands::run(&self, &cli::matches(command)));
        outcome.map_or_else(Failure::report, |()| ExitCode::SUCCESS)
    }

    /// Starts a cluster of one node in this process, for development and tests, and waits until its services exist. It has
    /// default settings and no security, and listens on free loopback ports: see [`NodeHandle::http_port`].
    ///
    /// # Errors
    /// As [`Builder::start`].
    pub fn start_single<D: Into<PathBuf>>(
        &self,
        dir: D,
    ) -> impl Future<Output = Result<Node, StartError>> + Send + use<D> {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listen = config::Listen { http: any, grpc: any, peer: any, admin: any };
        let builder =
            self.with_default_settings().config(NodeConfig::for_tests(corduroy_log::Config::single(dir), listen));

        async {
            let node = builder.start().await?;
            let services = node.services();
            while services.names().iter().any(|name| services.partitions(name).is_none()) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            node.log().ready().await;
            Ok(node)
        }
    }

    /// Loads the configuration, and returns it with the builder of a node that runs this program.
    ///
    /// # Errors
    /// As [`NodeConfig::load`].
    pub fn load(&self, sources: &ConfigSources) -> Result<LoadedConfig<Builder>, ConfigError> {
        let kafka_keys = config::keys(|settings| with_kafka_port(Node::builder(), settings));
        let own = config::keys(|settings| self.apply_steps(settings));
        if let Some(key) = own.iter().find(|key| key.starts_with("kafka.") && kafka_keys.contains(key)) {
            let why = format!(
                "the program reads {key:?}, which collides with a setting of the Kafka port: choose another key"
            );
            return Err(ConfigError::Services(why));
        }

        NodeConfig::load_with(sources, |settings| self.builder(settings))
    }

    /// The builder of a node that runs this program with its default settings. It has no configuration yet.
    pub fn with_default_settings(&self) -> Builder {
        self.builder(&mut SettingsReader::default())
    }

    /// All keys of the configuration file: those of every node, and those of this program.
    pub fn keys(&self) -> Vec<String> {
        config::keys(|settings| self.builder(settings))
    }

    fn builder(&self, settings: &mut SettingsReader) -> Builder {
        with_kafka_port(self.apply_steps(settings), settings).read_settings(settings)
    }

    fn apply_steps(&self, settings: &mut SettingsReader) -> Builder {
        self.steps
            .iter()
            .fold(Node::builder().version(self.version).buckets(open_bucket), |node, step| step(node, settings))
    }

    /// The decoder for the records of a topic.
    pub(crate) fn decoder(&self, topic: &str) -> Decoder {
        self.with_default_settings().services().decoder(topic)
    }
}

#[cfg(feature = "object-store")]
pub(crate) use crate::bucket::open as open_bucket;

#[cfg(not(feature = "object-store"))]
pub(crate) fn open_bucket(_: &str) -> Result<std::sync::Arc<dyn corduroy_log::backup::Store>, String> {
    Err("this program cannot use buckets: build it with the feature `object-store` of the crate `corduroy`, or name a directory".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use corduroy_runtime::{
        axum::{self, Extension},
        http::get,
    };

    /// Has the examples of `docs/use`.
    #[test]
    fn setting_of_the_program_is_a_key_of_its_configuration() {
        async fn show(Extension(hold): Extension<Duration>) -> String {
            format!("seats are held for {hold:?}")
        }
        let routes = || Routes::new().route("/hold", get(show).public());
        let app = App::new("tickets").node(|node, settings| {
            let minute = Duration::from_secs(60);
            node.share(settings.time("seats.hold", 10 * minute, minute..=60 * minute))
        });
        let app = app.task(async move |node: NodeHandle| {
            let router = node.router(routes()).expect("the routes are valid");
            let address = SocketAddr::from(([127, 0, 0, 1], node.http_port() + 1000));
            let listener = tokio::net::TcpListener::bind(address).await.expect("the port is free");
            // With the addresses of clients, for the audit log.
            let service = router.into_make_service_with_connect_info::<SocketAddr>();
            axum::serve(listener, service).await.expect("it serves until the node stops");
        });
        assert!(app.keys().contains(&"seats.hold".to_owned()));
    }

    #[test]
    fn setting_of_the_program_cannot_have_a_key_of_the_node() {
        let similar = ["limits", "limits_record", "config", "http", "id"].map(String::from);
        for key in App::new("tickets").keys().into_iter().chain(similar) {
            let own = key.clone();
            let app = App::new("tickets").node(move |node, settings| node.share(settings.switch(&own, false)));
            let error = app.load(&ConfigSources::default()).expect_err("taken").to_string();
            assert!(error.contains(&format!("{key:?}, which collides with a setting")), "{error}");
        }
    }
}
