//! The gRPC service `Admin`, on the port for operators: node status, diagnostics, topics, removal of nodes, backups, and access
//! grants (the tokens and rules of clients).
use super::{access::Caller, convert, error_codes::Failure};
use crate::{
    api::{entrance, shared::Shared},
    config::{NodeConfig, show_duration},
    monitoring::{
        scrape,
        status::{backup_state, cluster_time, unix_micros},
    },
    security::access::{Rules, check_new_name},
};
use corduroy_log::{
    AccessGrant, CLUSTER_TOPIC, Consistency, Log, LogError, Member, MemberState, Move, NewTopic, NodeAddress,
    PartitionId, Timestamp, Topic, view::ViewStatus, wal::DiskSpace,
};
use corduroy_proto::v1::{self, admin_server, read_replica_request::Part as Wanted, read_replica_response::Part};
use corduroy_tls::Token;
use std::time::{Duration, SystemTime};
use tonic::{Request, Response, Status};

/// Maximum bytes of a text in the report of a backup.
const MAX_BACKUP_TEXT: usize = 1000;
/// Maximum partitions of `_people` in it.
const MAX_KEY_STARTS: usize = 256;
/// Maximum validity of credentials that expire, in seconds: 100 years.
const MAX_VALIDITY: u64 = 100 * 365 * 24 * 60 * 60;

/// A token that was just generated.
struct NewCredentials {
    /// The cluster stores only this hash.
    token_hash: [u8; 32],
    /// The token, and all else that its holder needs to connect.
    response: v1::CreateAccessResponse,
}

/// The Admin service of one node.
pub(super) struct AdminApi {
    shared: Shared,
}

impl AdminApi {
    pub(super) fn new(shared: Shared) -> Self {
        AdminApi { shared }
    }

    fn log(&self) -> Result<&Log, Status> {
        self.shared.log().map_err(|error| Failure::new(&error, None).into_status())
    }

    fn status(&self, error: &LogError) -> Status {
        Failure::new(error, self.shared.opened()).into_status()
    }

    fn invalid(&self, why: String) -> Status {
        self.status(&LogError::Invalid(why))
    }

    /// Checks rules, and replaces roles by their rules.
    fn rules(&self, texts: &[String]) -> Result<Vec<String>, Status> {
        Rules::parse(texts).map(|rules| rules.texts()).map_err(|error| self.status(&error))
    }

    fn no_access(&self, name: &str) -> Status {
        self.invalid(format!("{name:?} has no access: `corduroy access list` shows all names"))
    }

    /// Generates a token.
    fn new_credentials(&self) -> Result<NewCredentials, Status> {
        let Some(key) = self.shared.guard().cluster_key() else {
            let why = "nobody signs in to this cluster, because its nodes run without a cluster key";
            return Err(self.invalid(why.into()));
        };

        let token = Token::generate();
        let nodes = self.log()?.nodes();
        let addresses = |of: fn(&NodeAddress) -> &String| unique(nodes.iter().map(of));
        let response = v1::CreateAccessResponse {
            token: token.as_str().to_owned(),
            authorities_pem: key.authorities_pem(),
            grpc: addresses(|node| &node.grpc),
            admin: addresses(|node| &node.admin),
            http: addresses(|node| &node.http),
        };
        Ok(NewCredentials { token_hash: token.hash(), response })
    }

    /// When a new token expires. `None`: never.
    fn expiry(&self, valid_seconds: Option<u64>) -> Result<Option<Timestamp>, Status> {
        let max = self.shared.config().security.max_validity;
        let Some(seconds) = valid_seconds.or(max.map(|max| max.as_secs())) else { return Ok(None) };

        if let Some(max) = max.filter(|max| seconds > max.as_secs()).map(show_duration) {
            return Err(self.invalid(format!("credentials can be valid for at most {max} (access.max_validity)")));
        }
        if seconds == 0 || seconds > MAX_VALIDITY {
            return Err(self.invalid("credentials can be valid for 1 s to 100 years, or without a limit".into()));
        }

        Ok(Some(Timestamp(self.log()?.env().clock.now().0 + seconds * 1_000_000)))
    }

    fn topic(&self, name: &str) -> Result<Topic, Status> {
        self.log()?.find_topic(name).map_err(|error| self.status(&error))
    }

    /// Updates this node's cluster map if it lacks the topic. A later `UnknownTopic` is then definite, so the client need not
    /// ask another node.
    async fn refresh_topic(&self, name: &str) -> Result<(), Status> {
        match entrance::find_topic(self.log()?, name).await {
            Ok(_) | Err(LogError::UnknownTopic(_)) => Ok(()),
            Err(error) => Err(self.status(&error)),
        }
    }

    /// Changes the settings that a request names.
    async fn alter(&self, caller: &Caller, request: v1::AlterTopicRequest) -> Result<Topic, Status> {
        let v1::AlterTopicRequest { name, replication, retention, partitions } = request;
        let entrance = caller.entrance();

        let replicas = (replication > 0).then(|| format!("{replication} replicas"));
        let kept = retention.map(|kept| format!("retention of {} s, {} bytes (0: no limit)", kept.seconds, kept.bytes));
        let grown = (partitions > 0).then(|| format!("{partitions} partitions"));
        let changes: Vec<String> = grown.into_iter().chain(replicas).chain(kept).collect();
        caller.record_urgent(format!("alter topic {name}: {}", changes.join("; "))).await?;

        let log = self.log()?;
        if name == CLUSTER_TOPIC {
            return Err(self.invalid(format!("{name} has a replica on every node, and its settings cannot be changed")));
        }
        if retention.is_some() {
            entrance::check_retention(&name).map_err(|error| self.status(&error))?;
        }
        if partitions > 0 {
            entrance::check_growable(self.shared.registry(), &name, partitions).map_err(|error| self.status(&error))?;
        }
        self.refresh_topic(&name).await?;
        entrance.check_recent().map_err(|error| self.status(&error))?;

        let mut altered =
            Err(LogError::Invalid("nothing to change: set the partitions, the replication or the retention".into()));
        if partitions > 0 {
            altered =
                Ok(entrance::add_partitions(log, &name, partitions).await.map_err(|error| self.status(&error))?);
        }
        if replication > 0 {
            altered = Ok(log.set_replication(&name, replication).await.map_err(|error| self.status(&error))?);
        }
        if let Some(retention) = retention {
            altered = log.set_retention(&name, retention.into()).await;
        }
        altered.map_err(|error| self.status(&error))
    }

    /// The status of each partition of a topic.
    fn partitions(&self, topic: &Topic) -> Result<Vec<v1::PartitionStatus>, Status> {
        let log = self.log()?;
        let numbered = (0..).zip(&topic.partitions);
        Ok(numbered.map(|(partition, replicas)| partition_status(log, &topic.name, partition, replicas)).collect())
    }
}

#[tonic::async_trait]
impl admin_server::Admin for AdminApi {
    async fn node_status(&self, _: Request<v1::NodeStatusRequest>) -> Result<Response<v1::NodeStatusResponse>, Status> {
        Ok(Response::new(node_status(&self.shared)))
    }

    async fn get_diagnostics(
        &self,
        request: Request<v1::GetDiagnosticsRequest>,
    ) -> Result<Response<v1::NodeDiagnostics>, Status> {
        let v1::GetDiagnosticsRequest { elections_since, details } = request.into_inner();
        let shared = &self.shared;
        let mut found = shared
            .monitor()
            .observations
            .diagnose(self.log()?, &shared.services(), shared.life().uptime(), elections_since)
            .await;

        if details {
            let NodeConfig { log, services, .. } = shared.config();
            found.settings = format!("{:?}\n{:?}\n{services:?}", log.limits, log.timing);
            found.metrics = Box::pin(scrape::render(shared.monitor(), node_status(shared), Vec::new())).await;
        }
        Ok(Response::new(found))
    }

    async fn report_backup(
        &self,
        request: Request<v1::BackupRun>,
    ) -> Result<Response<v1::ReportBackupResponse>, Status> {
        let (caller, run) = Caller::split(&self.shared, request)?;
        if run.destination.len().max(run.detail.len()) > MAX_BACKUP_TEXT {
            return Err(self
                .invalid(format!("the destination and the detail of a backup have at most {MAX_BACKUP_TEXT} bytes")));
        }

        if run.key_starts.len() > MAX_KEY_STARTS {
            return Err(self.invalid(format!("a backup has at most {MAX_KEY_STARTS} key starts")));
        }

        let now = cluster_time(SystemTime::now(), Some(clock_status(self.log()?)));
        if run.state() != v1::BackupState::Unfinished {
            caller.record_repeated(format!(
                "report backup to {}: {}, {} bytes",
                run.destination,
                backup_state(&run),
                run.bytes
            ));
        }
        self.shared.monitor().observations.history.add_backup(run, unix_micros(now));
        Ok(Response::new(v1::ReportBackupResponse {}))
    }

    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        let (caller, request) = Caller::split(&self.shared, request)?;
        let v1::CreateTopicRequest { name, partitions, replication, key_index, service, retention } = request;
        caller.record(format!("create topic {name}")).await?;

        if name.starts_with('_') {
            return Err(self.invalid("a name that begins with '_' is reserved for a topic of the nodes".into()));
        }
        entrance::check_writable(self.shared.registry(), &name).map_err(|error| self.status(&error))?;

        let log = self.log()?;
        let service = Some(service).filter(|service| !service.is_empty());
        let retention = retention.unwrap_or_default().into();
        let created = log.create_topic(NewTopic { name, partitions, replication, key_index, service, retention }).await;
        let created = created.map_err(|error| self.status(&error))?;
        entrance::await_leaders(log, &created).await;
        Ok(Response::new(v1::CreateTopicResponse { topic: Some(wire_topic(&created)) }))
    }

    async fn list_topics(&self, _: Request<v1::ListTopicsRequest>) -> Result<Response<v1::ListTopicsResponse>, Status> {
        let topics = self.log()?.list_topics().map_err(|error| self.status(&error))?.iter().map(wire_topic).collect();
        Ok(Response::new(v1::ListTopicsResponse { topics }))
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::DescribeTopicResponse>, Status> {
        let topic = self.topic(&request.into_inner().name)?;
        let partitions = self.partitions(&topic)?;
        Ok(Response::new(v1::DescribeTopicResponse { topic: Some(wire_topic(&topic)), partitions }))
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        let (caller, v1::DeleteTopicRequest { name, force }) = Caller::split(&self.shared, request)?;
        let entrance = caller.entrance();
        caller.record_urgent(format!("delete topic {name}")).await?;

        corduroy_log::check_not_people(&name, "deleted").map_err(|error| self.status(&error))?;
        self.refresh_topic(&name).await?;
        if !self.shared.registry().is_service_topic(self.log()?, &name) {
            entrance::check_writable(self.shared.registry(), &name).map_err(|error| self.status(&error))?;
        } else if !force {
            return Err(self.invalid(format!(
                "{name} is the topic of a service and holds its data: add --force to delete its state, too"
            )));
        }

        entrance.check_recent().map_err(|error| self.status(&error))?;
        self.log()?.delete_topic(&name).await.map_err(|error| self.status(&error))?;
        Ok(Response::new(v1::DeleteTopicResponse {}))
    }

    async fn alter_topic(
        &self,
        request: Request<v1::AlterTopicRequest>,
    ) -> Result<Response<v1::AlterTopicResponse>, Status> {
        let (caller, request) = Caller::split(&self.shared, request)?;
        let altered = self.alter(&caller, request).await?;
        Ok(Response::new(v1::AlterTopicResponse { topic: Some(wire_topic(&altered)) }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let (caller, v1::RemoveNodeRequest { id, force }) = Caller::split(&self.shared, request)?;
        caller.record(format!("remove node {id}{}", if force { " by force" } else { "" })).await?;

        let log = self.log()?;
        let removal = if force { Box::pin(log.remove_lost_node(id)).await } else { log.remove_node(id).await };
        let removal = removal.map_err(|error| self.status(&error))?;
        Ok(Response::new(v1::RemoveNodeResponse { partitions: removal.partitions, forced: removal.forced }))
    }

    async fn keep_node(&self, request: Request<v1::KeepNodeRequest>) -> Result<Response<v1::KeepNodeResponse>, Status> {
        let (caller, v1::KeepNodeRequest { id }) = Caller::split(&self.shared, request)?;
        caller.record(format!("keep node {id}")).await?;
        self.log()?.keep_node(id).await.map_err(|error| self.status(&error))?;
        Ok(Response::new(v1::KeepNodeResponse {}))
    }

    async fn resume_cluster(
        &self,
        request: Request<v1::ResumeClusterRequest>,
    ) -> Result<Response<v1::ResumeClusterResponse>, Status> {
        let (caller, v1::ResumeClusterRequest {}) = Caller::split(&self.shared, request)?;
        caller.record("resume cluster".to_owned()).await?;
        let was_held = self.log()?.resume_cluster().await.map_err(|error| self.status(&error))?;
        Ok(Response::new(v1::ResumeClusterResponse { was_held }))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Result<Response<v1::FinalizeUpgradeResponse>, Status> {
        let (caller, v1::FinalizeUpgradeRequest {}) = Caller::split(&self.shared, request)?;
        caller.record("finalize upgrade".to_owned()).await?;
        let protocol = self.log()?.finalize_upgrade().await.map_err(|error| self.status(&error))?;
        Ok(Response::new(v1::FinalizeUpgradeResponse { protocol }))
    }

    async fn read_replica(
        &self,
        request: Request<v1::ReadReplicaRequest>,
    ) -> Result<Response<v1::ReadReplicaResponse>, Status> {
        let (caller, request) = Caller::split(&self.shared, request)?;
        let log = self.log()?;
        let topic_id = PartitionId(request.partition).topic();
        let topic = log.topics().into_iter().find(|topic| topic.id == topic_id);

        let response = Box::pin(log.read_replica(request)).await;
        // Let the client try another node: this one may be cut off from the majority.
        if let (Some(Wanted::AllEnds(_)), Some(Part::Retry(why))) = (request.part, &response.part) {
            return Err(self.status(&LogError::Unavailable(why.clone())));
        }
        if matches!(response.part, Some(Part::Entries(_) | Part::Base(_))) {
            let name = topic.as_ref().map_or(CLUSTER_TOPIC, |topic| &topic.name);
            caller.record_repeated(format!("back up topic {name}"));
        }
        Ok(Response::new(response))
    }

    async fn create_access(
        &self,
        request: Request<v1::CreateAccessRequest>,
    ) -> Result<Response<v1::CreateAccessResponse>, Status> {
        let (caller, v1::CreateAccessRequest { name, rules, valid_seconds }) = Caller::split(&self.shared, request)?;
        check_new_name(&name).map_err(|error| self.status(&error))?;
        let rules = self.rules(&rules)?;
        caller.record(format!("create access {name}: {}", rules.join(", "))).await?;

        let log = self.log()?;
        let NewCredentials { token_hash, response } = self.new_credentials()?;
        let expires = self.expiry(valid_seconds)?;
        let grant =
            AccessGrant { name, token_hash, rules, expires, created: log.env().clock.now(), ..AccessGrant::default() };
        log.grant_access(grant).await.map_err(|error| self.status(&error))?;
        Ok(Response::new(response))
    }

    async fn renew_access(
        &self,
        request: Request<v1::RenewAccessRequest>,
    ) -> Result<Response<v1::CreateAccessResponse>, Status> {
        let (caller, v1::RenewAccessRequest { name, valid_seconds, overlap_seconds }) =
            Caller::split(&self.shared, request)?;
        check_new_name(&name).map_err(|error| self.status(&error))?;
        caller.record_urgent(format!("renew access {name}: overlap of {overlap_seconds} s")).await?;

        let log = self.log()?;
        let NewCredentials { token_hash, response } = self.new_credentials()?;
        let expires = self.expiry(valid_seconds)?;

        Box::pin(log.confirm_access()).await.map_err(|error| self.status(&error))?;
        let grant = log.access_grant(&name).ok_or_else(|| self.no_access(&name))?;
        if grant.expires.is_some() && expires.is_none() {
            return Err(self.invalid(format!("the credentials of {name} expire: give --valid for the new ones, too")));
        }

        let overlap = Duration::from_secs(overlap_seconds.min(MAX_VALIDITY));
        log.renew_access(&grant, token_hash, expires, overlap).await.map_err(|error| self.status(&error))?;
        Ok(Response::new(response))
    }

    async fn change_access(
        &self,
        request: Request<v1::ChangeAccessRequest>,
    ) -> Result<Response<v1::ChangeAccessResponse>, Status> {
        let (caller, v1::ChangeAccessRequest { name, rules }) = Caller::split(&self.shared, request)?;
        let rules = self.rules(&rules)?;
        let log = self.log()?;
        caller.record(format!("change access {name}: {}", rules.join(", "))).await?;

        if log.change_access(&name, rules).await.map_err(|error| self.status(&error))? {
            Ok(Response::new(v1::ChangeAccessResponse {}))
        } else {
            Err(self.no_access(&name))
        }
    }

    async fn list_access(&self, _: Request<v1::ListAccessRequest>) -> Result<Response<v1::ListAccessResponse>, Status> {
        let log = self.log()?;
        // A linearizable read updates the cluster map, so the list has all changes that any node has completed.
        let updated = log.offsets(CLUSTER_TOPIC, 0, Consistency::Linearizable).await;
        updated.map_err(|error| self.status(&error))?;

        let access = log.access_grants().into_iter().map(|grant| wire_access(log, grant)).collect();
        Ok(Response::new(v1::ListAccessResponse { access }))
    }

    async fn revoke_access(
        &self,
        request: Request<v1::RevokeAccessRequest>,
    ) -> Result<Response<v1::RevokeAccessResponse>, Status> {
        let (caller, v1::RevokeAccessRequest { name }) = Caller::split(&self.shared, request)?;
        caller.record_urgent(format!("revoke access {name}")).await?;

        let existed = self.log()?.revoke_access(&name).await.map_err(|error| self.status(&error))?;
        if !existed {
            caller.record_failure("there are no credentials with this name");
        }
        Ok(Response::new(v1::RevokeAccessResponse { existed }))
    }
}

/// The status of this node. While the log is not open yet, the fields that come from the log are empty.
pub(crate) fn node_status(shared: &Shared) -> v1::NodeStatusResponse {
    let config = &shared.config().log;
    let checks = shared.monitor().checks();
    let log = shared.opened();

    v1::NodeStatusResponse {
        node: config.node,
        cluster: config.cluster.to_string(),
        pid: std::process::id(),
        ready: checks.iter().all(|check| check.ok),
        checks: checks.into_iter().map(|c| v1::Check { name: c.name, ok: c.ok, detail: c.detail }).collect(),
        nodes: log.map_or_else(
            || config.nodes.iter().cloned().map(wire_node).collect(),
            |log| log.members().into_iter().map(wire_member).collect(),
        ),
        topics: log.map(|log| log.topics().iter().map(wire_topic).collect()).unwrap_or_default(),
        partitions: log.map(|log| log.partitions().iter().map(convert::partition_status).collect()).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot_epoch: log.map_or(0, Log::boot_epoch),
        disk: log.map(wire_disk),
        clock: log.map(clock_status),
        views: log.map(|log| log.views().iter().map(wire_view).collect()).unwrap_or_default(),
        moves: log.map(|log| log.moves().into_iter().map(wire_move).collect()).unwrap_or_default(),
        protocol: log.map_or(0, Log::protocol),
        pending_moves: log.map_or(0, |log| u32::try_from(log.pending_moves()).unwrap_or(u32::MAX)),
        waiting_services: log.map(|log| waiting_services(shared, log)).unwrap_or_default(),
    }
}

/// How the clock of this node compares with those of the others.
pub(crate) fn clock_status(log: &Log) -> v1::ClockStatus {
    v1::ClockStatus { ahead: log.clock_ahead(), wrong: !log.trusts_clock() }
}

/// The status of a partition. If this node does not host the partition, the status has no leader and no offsets.
fn partition_status(log: &Log, topic: &str, partition: u32, replicas: &[u64]) -> v1::PartitionStatus {
    match log.partition(topic, partition) {
        Ok(hosted) => convert::partition_status(&hosted),
        Err(_) => v1::PartitionStatus {
            topic: topic.to_owned(),
            partition,
            replicas: replicas.to_vec(),
            ..v1::PartitionStatus::default()
        },
    }
}

fn waiting_services(shared: &Shared, log: &Log) -> Vec<v1::WaitingService> {
    let registry = shared.registry();
    let wire = |name: &str| v1::WaitingService { name: name.into(), replication: registry.needed_nodes(log, name) };
    registry.waiting_services(log).into_iter().map(wire).collect()
}

/// The known addresses, each once: a node that is being replaced has the addresses of its successor.
fn unique<'a>(addresses: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut unique = Vec::new();
    for address in addresses.filter(|address| !address.is_empty()) {
        if !unique.contains(address) {
            unique.push(address.clone());
        }
    }
    unique
}

fn wire_access(log: &Log, grant: AccessGrant) -> v1::Access {
    let AccessGrant { name, rules, expires, created, replaced, .. } = grant;
    v1::Access {
        name,
        rules,
        expires: expires.map(Into::into),
        created: Some(created.into()),
        overlap_ends: replaced.into_values().max().filter(|end| *end > log.env().clock.now()).map(Into::into),
    }
}

fn wire_disk(log: &Log) -> v1::Disk {
    let DiskSpace { space, free, total, low, .. } = log.disk_space();
    v1::Disk { space: space.to_string(), free_bytes: free, total_bytes: total, low_bytes: low }
}

fn wire_view(view: &ViewStatus) -> v1::ViewStatus {
    v1::ViewStatus {
        name: view.name.to_owned(),
        state: view.state.to_string(),
        behind: view.behind(),
        rebuilds: view.rebuilt(),
        detail: view.to_string(),
    }
}

fn wire_topic(topic: &Topic) -> v1::Topic {
    let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    v1::Topic {
        name: topic.name.clone(),
        partitions,
        replication: topic.replication,
        id: topic.id,
        key_index: topic.key_index,
        service: topic.service.clone().unwrap_or_default(),
        retention: Some(topic.retention.into()),
    }
}

fn wire_node(node: NodeAddress) -> v1::Node {
    let NodeAddress { id, peer, grpc, http, admin } = node;
    v1::Node { id, http, grpc, peer, admin, ..v1::Node::default() }
}

fn wire_member(member: Member) -> v1::Node {
    let Member { address, state, zone, services, is_voter, partitions, builds, protocol, kafka } = member;
    let (state, replaced_by) = match state {
        MemberState::Active => ("active", None),
        MemberState::Leaving => ("leaving", None),
        MemberState::Replaced { by } => ("replaced", Some(by)),
    };

    v1::Node {
        state: state.to_owned(),
        replaced_by,
        zone,
        services: services.unwrap_or_default(),
        is_voter,
        partitions,
        builds,
        protocol,
        kafka,
        ..wire_node(address)
    }
}

fn wire_move(status: Move) -> v1::Move {
    let Move { topic, partition, from, to, copied, entries, since, waits_for } = status;
    let since_millis = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    v1::Move { topic, partition, from, to, copied, entries, since_millis, waits_for }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_member_is_reported_with_its_successor() {
        let address = NodeAddress::new(3, "c:7100");
        let node = wire_member(Member {
            kafka: String::new(),
            zone: String::new(),
            services: None,
            is_voter: true,
            address,
            state: MemberState::Replaced { by: 5 },
            partitions: 9,
            builds: Vec::new(),
            protocol: 4,
        });
        assert_eq!((&*node.state, node.replaced_by, node.partitions), ("replaced", Some(5), 9));
        assert_eq!((node.id, &*node.peer), (3, "c:7100"));
    }

    #[test]
    fn address_of_a_node_and_its_successor_is_listed_once() {
        let addresses = ["c:7000", "", "a:7000", "c:7000"].map(str::to_owned);
        assert_eq!(unique(addresses.iter()), ["c:7000", "a:7000"]);
    }
}
