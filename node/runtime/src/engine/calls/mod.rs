//! A client for the services of a cluster, inside one of its nodes.
//!
//! - `commands`: sends commands to the leader of a partition. `idempotency_key`: creates the keys of commands.
//! - `queries`: sends queries to any replica. `find`: queries by an index. `replay`: returns an aggregate as it was at some point.
//!
//! The module `host` answers at the node that is called.
mod commands;
mod find;
mod idempotency_key;
mod queries;
mod replay;

pub use self::{
    commands::{CommandAnswer, CommandError, CommandOptions},
    idempotency_key::{derived_id, hash_of_key, id_of_key},
    queries::QueryResult,
};
pub use corduroy_proto::PartitionOffset;
pub(crate) use queries::Selection;
#[doc(hidden)]
pub use replay::{AggregateHistory, HistoryEvent, ReplayEnd};

use crate::{
    engine::{leader::loop_monitor::LoopMonitor, registry::Registry},
    service::{Decoder, Job},
};
use corduroy_log::{
    CallError as NodeCallError, LeaderSearch, Leadership, Log, LogError, NodeId, PEOPLE_TOPIC, PartitionId, Round,
    begin_round,
};
use corduroy_proto::runtime::{self as pb, service_answer::Outcome, service_call};
use futures::{FutureExt as _, future::BoxFuture};
use prost::Message;
use std::{fmt, sync::Arc, time::Duration};

/// How long to retry while no node accepts a call. Then a command fails with `NoQuorum` or `Unknown`.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long to retry instead while a majority of the replicas is connected. That majority will elect a leader, but busy machines
/// may need several rounds for that.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A client for the services of a cluster, inside one of its nodes. Clones are cheap and equivalent.
#[derive(Clone)]
pub struct Services {
    pub(crate) registry: Arc<Registry>,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Services").field(&self.registry).finish()
    }
}

impl Services {
    /// Creates a client for the node with this registry.
    pub fn new(registry: &Registry) -> Self {
        Services { registry: Arc::new(registry.clone()) }
    }

    /// Starts the services of this node on its open log: creates missing topics, and leads partitions until the log stops.
    pub fn start(&self, log: &Log) {
        self.registry.start(log, Arc::new(self.clone()), &self.page_reader());
    }

    /// The default time to wait for an answer to a command.
    pub fn default_timeout(&self) -> Duration {
        self.registry.default_timeout()
    }

    /// Number of partitions of a service. `None`: the service has no topic yet, or does not exist.
    pub fn partitions(&self, service: &str) -> Option<u32> {
        self.registry.log().ok()?.partition_count(service)
    }

    /// Whether it is certain that no node has or had this service.
    pub(crate) fn is_unknown(&self, service: &str) -> bool {
        self.log().is_ok_and(|log| {
            !log.is_service_topic(service)
                && !log.has_service(service)
                && matches!(log.leadership(service, 0), Ok(_) | Err(LogError::UnknownTopic(_)))
        })
    }

    /// Names of all services of this build, including those that the cluster does not run.
    pub fn names(&self) -> Vec<&'static str> {
        self.registry.names()
    }

    /// Names of the services that have started in the cluster, sorted. It includes those that other programs run, and leaves out the
    /// keys of people, which no tool for operators may show.
    pub(crate) fn started(&self) -> Vec<String> {
        let Ok(log) = self.log() else { return Vec::new() };
        let has_code = |name: &String| self.registry.host(name).is_some() || log.has_service(name);
        log.topics().into_iter().map(|topic| topic.name).filter(|name| name != PEOPLE_TOPIC).filter(has_code).collect()
    }

    /// The decoder for the messages in a topic. It decodes nothing unless the topic belongs to a service of this build.
    pub fn decoder(&self, topic: &str) -> Decoder {
        let is_plain = self.log().is_ok_and(|log| !self.registry.is_service_topic(log, topic));
        if is_plain { Decoder::default() } else { self.registry.decoder(topic) }
    }

    /// The background loops of this node. Register loops of your own here to have them monitored.
    pub fn loops(&self) -> &LoopMonitor {
        &self.registry.loops
    }

    /// The log of this node.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] while the node starts.
    pub fn log(&self) -> Result<&Log, LogError> {
        self.registry.log()
    }

    /// The node to call next, after no node has accepted a call for the time `waited`. `None`: give up. A call that
    /// `needs_leader` goes on while this node is connected to a majority of the replicas, because they will elect a leader.
    fn next_node(
        &self,
        search: &mut LeaderSearch,
        (service, partition): (&str, u32),
        waited: Duration,
        needs_leader: bool,
    ) -> Result<Option<NodeId>, LogError> {
        let log = self.log()?;
        let Leadership { leader, replicas, .. } = log.leadership(service, partition)?;
        Ok(match waited < QUORUM_TIMEOUT || (needs_leader && reaches_majority(log, &replicas)) {
            true => search.next_node(log.node(), leader, &replicas),
            false => search.next_of_last_round(&replicas),
        })
    }

    /// Calls a node, or handles the call here if it is this node. Boxed because callers are futures that are deeply
    /// nested, and the compiler limits that depth.
    fn call_node<'a>(
        &'a self,
        node: NodeId,
        service: &'a str,
        partition: u32,
        what: service_call::What,
        timeout: Duration,
    ) -> BoxFuture<'a, Outcome> {
        async move {
            let log = match self.registry.log() {
                Ok(log) => log,
                Err(error) => return Outcome::Unavailable(error.to_string()),
            };

            let is_remote_query = node != log.node() && matches!(what, service_call::What::Query(_));
            let _round = if is_remote_query { begin_remote_query(log, service, partition).await } else { None };

            let call = pb::ServiceCall { service: service.to_owned(), partition, what: Some(what) };
            let answer = if node == log.node() {
                self.registry.execute(call).await
            } else {
                // The called node stops waiting first, so that its answer still arrives.
                let timeout = timeout.saturating_add(Duration::from_millis(100));
                match log.call(node, call.encode_to_vec().into(), timeout).await.map(pb::ServiceAnswer::decode) {
                    Ok(Ok(answer)) => answer,
                    Ok(Err(error)) => return Outcome::Unknown(format!("node {node}: {error}")),
                    Err(NodeCallError::NotHandled(why)) => return Outcome::Unavailable(why),
                    Err(NodeCallError::NoResponse(why)) => return Outcome::Unknown(why),
                }
            };

            answer.outcome.unwrap_or_else(|| Outcome::Unknown(format!("the answer of node {node} has no outcome")))
        }
        .boxed()
    }
}

async fn begin_remote_query(log: &Log, service: &str, partition: u32) -> Option<Round> {
    begin_round(PartitionId::new(log.topic(service)?.id, partition)).await
}

/// Whether this node is connected to a majority of the replicas.
fn reaches_majority(log: &Log, replicas: &[NodeId]) -> bool {
    let disconnected = log.disconnected_peers();
    let reached = replicas.iter().filter(|replica| !disconnected.contains_key(replica));
    reached.count() > replicas.len() / 2
}

impl<E> Job<E> {
    /// A client for the services of the cluster, to read current states.
    pub fn services(&self) -> &Services {
        self.node.downcast_ref().expect("`Services::start` has put itself there")
    }
}
