//! Configuration of a node: a TOML file, `CORDUROY_` environment variables, and flags. Later sources win.
//!
//! ```text
//! file (--config) ─▶ environment ─▶ flags ─▶ SettingsReader (defaults, ranges) ─▶ NodeConfig
//! ```
//!
//! - `settings`: the settings of a node, one line each. `reader`: reads one, and checks its range.
//! - `flags`: the settings that also have a flag. `validate`: checks them. `join`: checks those for joining a cluster.
//! - `load`: merges the sources and refuses unknown keys. `units`: sizes, times, lists of names, and switches.
//! - `duration`: parses and shows times, also for commands and HTTP routes.
//! - `secrets`: where secrets may be configured. `backup`: the settings of the continuous backup.
//!
//! Sizes and times have units (`"4MiB"`, `"250ms"`). An invalid value is refused with one sentence that names the key,
//! the value and its source.
//!
//! **Invariant**: a key that is not in [`keys`] is refused, never ignored. Each listed key has an effect in any program
//! that starts a node (`every_setting_has_an_effect`).

mod backup;
mod duration;
mod flags;
mod join;
mod load;
mod reader;
mod secrets;
mod settings;
pub(crate) mod start_error;
mod units;
mod validate;

use corduroy_log::{
    Config,
    world::real::{AnonymousMemory, ConnectionLimits},
};
use corduroy_tls::{ClusterKey, OwnCertificate};
use ipnet::IpNet;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

pub use self::{
    backup::{BackupConfig, is_bucket},
    duration::{InvalidDuration, parse_duration, show_duration},
    flags::{Flags, InvalidNodeEntry, NodeEntry},
    load::{ConfigSources, LoadedConfig, Origin, Setting, keys, reference},
    reader::SettingsReader,
};
pub(crate) use self::{
    duration::{MONTH, YEAR},
    secrets::hide_in_urls,
    units::Size,
    validate::{reachable_address, split_address},
};

/// Default port for HTTP. On a machine with several nodes, node `i` uses this plus `i`, as with the other ports.
pub const HTTP_PORT: u16 = 8000;
/// Default port for gRPC clients.
pub const GRPC_PORT: u16 = 7000;
/// Default port for other nodes.
pub const PEER_PORT: u16 = 7100;
/// Default port for operators.
pub const ADMIN_PORT: u16 = 7200;

/// The value of the setting `services` for a node that runs the log alone.
pub const NO_SERVICES: &str = "none";

/// The validated configuration of a node. [`NodeConfig::load`] creates it.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Configuration of the log: identity, data directory, nodes, limits, timing.
    pub log: Config,
    /// Set if the node joins a running cluster. Until it has joined, `log` has the node id 0, and ports in `listen` may
    /// be 0, too.
    pub join: Option<JoinConfig>,
    /// The cluster key. `None`: the node runs without encryption and authentication (`insecure_dev`).
    pub cluster_key: Option<ClusterKeyFile>,
    /// Settings that need a cluster key.
    pub security: SecurityConfig,
    /// Addresses on which this node listens.
    pub listen: Listen,
    /// Time for a clean shutdown. After that, open connections and unfinished work are dropped.
    pub shutdown_timeout: Duration,
    /// Bytes of memory for the connections, requests and responses of all clients that have signed in.
    pub client_bytes: u64,
    /// How the node runs its services.
    pub services: ServiceConfig,
    /// Host names that HTTP requests may use, in lower case. `localhost`, IP addresses and the name in `nodes.http` are
    /// always allowed.
    pub host_names: Vec<String>,
    /// Dead letters are reported as alerts once a partition has at least this many.
    pub alert_at: u32,
    /// A file for log lines, in addition to standard error.
    pub log_file: Option<LogFile>,
    /// The continuous backup.
    pub backup: Option<BackupConfig>,
}

impl NodeConfig {
    /// Whether the HTTP port is encrypted. On a loopback address that needs `tls.certificate`:
    /// browsers would warn of the cluster's certificate.
    pub(crate) fn is_https(&self) -> bool {
        self.cluster_key.is_some() && (self.security.certificate.is_some() || !self.listen.http.ip().is_loopback())
    }

    /// The limits of the ports for clients.
    pub(crate) fn connection_limits(&self) -> ConnectionLimits {
        // Client ports get half of the memory for unauthenticated connections. The other half covers the peer port, and memory that
        // the allocator cannot reuse.
        let bytes = usize::try_from(self.security.anonymous_bytes / 2).unwrap_or(usize::MAX);
        let anonymous = self.cluster_key.as_ref().map(|_| AnonymousMemory::new(bytes));
        ConnectionLimits { anonymous, ..ConnectionLimits::default() }
    }
}

/// The settings of a node with a cluster key.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// Bytes of memory that all connections and requests without credentials may add to the node.
    pub anonymous_bytes: u64,
    /// Reverse proxies whose header `X-Forwarded-For` the audit log believes.
    pub proxies: Vec<IpNet>,
    /// How long new credentials are valid at most, and by default. `None`: without a limit.
    pub max_validity: Option<Duration>,
    /// The certificate for standard clients, as it was when the configuration was loaded. `None`: the cluster's is used.
    pub certificate: Option<OwnCertificate>,
}

impl Default for SecurityConfig {
    fn default() -> Self {
        SecurityConfig { anonymous_bytes: 64 << 20, proxies: Vec::new(), max_validity: None, certificate: None }
    }
}

/// How a node joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// Addresses for other nodes (`host:port`) of one or more members.
    pub contacts: Vec<String>,
}

/// A file with a cluster key, which may be replaced while the node runs.
#[derive(Clone, Debug)]
pub struct ClusterKeyFile {
    /// Path of the file.
    pub path: PathBuf,
    /// Content of the file when the configuration was loaded.
    pub key: ClusterKey,
}

/// A log file with a size limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFile {
    /// Path of the current file. When it is full it is renamed: `.1` is appended to its name.
    pub path: PathBuf,
    /// Maximum bytes of both files together.
    pub size: u64,
}

/// How a node runs services. Must be equal on all nodes of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceConfig {
    /// How many commands a partition remembers, and for how long, to recognize repetitions.
    pub keep: StateLimits,
    /// Delays before the first, second and further automatic retries of a dead letter. Empty: there are none.
    pub auto_redrive: Vec<Duration>,
    /// Time limit of a request to a service.
    pub timeout: Duration,
    /// Time after which a rule that has not returned is given up.
    pub rule_timeout: Duration,
    /// Delay before a service reads a source from another replica. Each failure doubles it, up to 256 times this value.
    pub backoff: Duration,
    /// Replicas per partition of a new service, which starts when that many nodes run it. `None`: three, or fewer if the cluster
    /// or `listed_nodes` has fewer nodes.
    pub replication: Option<u32>,
    /// For each service that `nodes.services` names: the number of these nodes.
    pub listed_nodes: BTreeMap<String, u32>,
}

impl Default for ServiceConfig {
    fn default() -> Self {
        ServiceConfig {
            keep: StateLimits::default(),
            auto_redrive: Vec::new(),
            // Enough for a saga with its compensations, even if a leader is lost meanwhile.
            timeout: Duration::from_secs(30),
            // Two attempts fit into the time limit of a request.
            rule_timeout: Duration::from_secs(10),
            backoff: Duration::from_millis(50),
            replication: None,
            listed_nodes: BTreeMap::new(),
        }
    }
}

/// What a partition of a service keeps: idempotency keys, and changes in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateLimits {
    /// How long idempotency keys of clients are kept at least. Most are kept for a tenth longer.
    pub client_keys: Duration,
    /// How long keys are kept that a gateway has generated for its own retries, in log time.
    pub gateway_keys: Duration,
    /// Maximum number of client keys of a principal, or of one of its end users, in a partition. New keys beyond it are refused. 0: no limit.
    pub quota: u64,
    /// Bytes of changed aggregates and new keys to keep in memory. If the changes exceed both this and an eighth of the state file
    /// on disk (the table), a checkpoint is due, which writes a new table.
    pub changed_bytes: u64,
}

/// Log time may run faster or slower than the monotonic clock by one part in this many, to approach the wall clock.
pub(crate) const LOG_TIME_SLEW: u32 = 10;

impl StateLimits {
    /// The log time for which a key is kept. A client relies on real time, and log time runs faster while it catches up with the clocks.
    pub(crate) fn key_lifetime(&self, is_of_client: bool) -> Duration {
        if is_of_client { self.client_keys.saturating_add(self.client_keys / LOG_TIME_SLEW) } else { self.gateway_keys }
    }
}

impl Default for StateLimits {
    fn default() -> Self {
        StateLimits {
            client_keys: Duration::from_hours(24),
            gateway_keys: Duration::from_mins(10),
            quota: 100_000_000,
            changed_bytes: 8 << 20,
        }
    }
}

/// The addresses on which a node listens. With a cluster key all of them use TLS, except HTTP on a loopback address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    /// HTTP: JSON routes, console, health and metrics.
    pub http: SocketAddr,
    /// gRPC for clients.
    pub grpc: SocketAddr,
    /// Connections from other nodes.
    pub peer: SocketAddr,
    /// gRPC for operators.
    pub admin: SocketAddr,
}

impl NodeConfig {
    /// A configuration for development and tests: no security, defaults for services, and at most 5 s for a shutdown.
    pub fn for_tests(log: Config, listen: Listen) -> Self {
        NodeConfig {
            log,
            join: None,
            cluster_key: None,
            security: Default::default(),
            listen,
            shutdown_timeout: Duration::from_secs(5),
            client_bytes: 512 << 20,
            services: ServiceConfig::default(),
            host_names: Vec::new(),
            alert_at: 1,
            log_file: None,
            backup: None,
        }
    }
}

/// Why a configuration was refused. The text is one sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}: {reason}")]
    Unreadable {
        /// Path of the file.
        path: String,
        /// Error of the operating system.
        reason: String,
    },
    /// The file is not valid TOML.
    #[error("the configuration file {path} is not valid TOML: {reason}")]
    Syntax {
        /// Path of the file.
        path: String,
        /// Error of the parser, with the line.
        reason: String,
    },
    /// The file has an unknown key.
    #[error("unknown configuration key {key:?} in {path}{}", suggestion.as_ref().map_or(String::new(), |s| format!("; did you mean {s:?}?")))]
    UnknownKey {
        /// The key, with its table.
        key: String,
        /// Path of the file.
        path: String,
        /// A known key with a similar name.
        suggestion: Option<String>,
    },
    /// A value has the wrong type or is not allowed.
    #[error("{key} = {value} ({origin}): {problem}")]
    Value {
        /// The key, with its table.
        key: String,
        /// The given value.
        value: String,
        /// Its source: the file, an environment variable, or the command line.
        origin: String,
        /// What is wrong, and which values are allowed.
        problem: String,
    },
    /// A required setting is missing.
    #[error("{0}")]
    Missing(String),
    /// The cluster key cannot be used, or it is not clear whether the node has one.
    #[error("{0}")]
    ClusterKey(String),
    /// The services of the program do not fit the configuration, or each other.
    #[error("{0}")]
    Services(String),
    /// A route, a page or a kind of problem of the program is invalid, or collides with another one.
    #[error("{0}")]
    Http(String),
    /// The place of the continuous backup cannot be used.
    #[error("{0}")]
    Backup(String),
    /// Log lines cannot be written as configured.
    #[error("{0}")]
    Logs(String),
}

impl ConfigError {
    /// The error for a name in the setting `services` that is not among the `known` ones.
    pub(crate) fn unknown_service(name: &str, known: &[&str]) -> Self {
        let advice =
            load::similar(known, name).map_or(".".to_owned(), |similar| format!("; did you mean {similar:?}?"));
        let known = if known.is_empty() { "no services".to_owned() } else { known.join(", ") };
        ConfigError::Services(format!(
            "unknown service {name:?}{advice} This program has {known}; {NO_SERVICES:?} runs the log alone"
        ))
    }
}

#[cfg(test)]
mod tests;
