//! The calls of clients, and the checks of their answers.
use corduroy_log::{AccessGrant, CLUSTER_TOPIC, Consistency::Linearizable, Log, NewRecord, NodeId, Offset, world};
use corduroy_proto::groups::{GroupCall, HeartbeatRequest, Member, Subscription, group_call::Action};
use corduroy_runtime::{
    calls::{CommandOptions, Services},
    groups::{self, Groups},
    service::{Aggregate, Contract as _, Decide, Refusal, Sources, Start, contract},
    testing::SimServices,
};
use std::{
    collections::BTreeMap,
    error::Error,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// It has a partition for each node.
pub(super) const TOPIC: &str = "clicks";
/// A call that takes longer has failed.
const TIME_LIMIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts the orders of each key.
pub(super) struct Orders;

contract!(Orders { name: "orders", command: (), event: (), state: u64 });

impl Aggregate for Orders {
    fn decide(&self, _: &u64, (): (), cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(());
        Ok(())
    }

    fn evolve(count: &mut u64, (): &()) {
        *count += 1;
    }
}

/// Counts the events of [`Orders`].
pub(super) struct Ledger;

contract!(Ledger { name: "ledger", command: (), event: (), state: u64 });

impl Aggregate for Ledger {
    fn decide(&self, _: &u64, (): (), cx: &mut Decide<Self>) -> Result<(), Refusal> {
        cx.emit(());
        Ok(())
    }

    fn evolve(count: &mut u64, (): &()) {
        *count += 1;
    }

    fn sources(&self, on: &mut Sources<Self>) {
        on.events::<Orders>(Start::Earliest, |event, to| to.send(event.key, ()));
    }
}

/// What a client does at one node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    /// Appends to a partition, and gets that record from a subscription.
    Append(u32),
    /// Reads the end of a partition.
    Read(u32),
    Command,
    /// Sends a command, and waits until another service has processed its event.
    Event,
    /// Sends the heartbeat of a new member of a group, and leaves again.
    Group,
    /// Confirms the tokens of the node.
    Tokens,
    /// Creates a token.
    Grant,
    Readiness,
}

impl Call {
    pub(super) fn all(partitions: u32) -> impl Iterator<Item = Call> {
        let of_partitions = (0..partitions).flat_map(|partition| [Call::Append(partition), Call::Read(partition)]);
        of_partitions.chain([Call::Command, Call::Event, Call::Group, Call::Tokens, Call::Grant, Call::Readiness])
    }

    /// The partitions that it needs.
    pub(super) fn partitions(self, of_topic: u32) -> Vec<(&'static str, u32)> {
        match self {
            Call::Append(partition) | Call::Read(partition) => vec![(TOPIC, partition)],
            Call::Command => vec![(Orders::NAME, 0)],
            Call::Event => vec![(Orders::NAME, 0), (Ledger::NAME, 0)],
            Call::Group => vec![(groups::TOPIC, 0)],
            Call::Tokens | Call::Grant => vec![(CLUSTER_TOPIC, 0)],
            Call::Readiness => {
                let others = Call::all(of_topic).filter(|call| !matches!(call, Call::Readiness));
                others.flat_map(|call| call.partitions(of_topic)).collect()
            }
        }
    }
}

/// What clients at any node were told. A later read must not know less.
#[derive(Clone, Debug, Default)]
struct Acknowledged {
    ends: BTreeMap<u32, Offset>,
    /// Of the key that all nodes share.
    orders: u64,
    grants: Vec<String>,
}

/// The clients of all nodes.
pub(super) struct Clients {
    services: SimServices,
    groups: BTreeMap<NodeId, Arc<Groups>>,
    acknowledged: Arc<Mutex<Acknowledged>>,
}

/// A wrong answer. Other errors only say that a call has failed.
#[derive(Debug, thiserror::Error)]
#[error("reads are linearizable: {0}")]
struct StaleRead(String);

type Failure = Box<dyn Error + Send + Sync>;

impl Clients {
    pub(super) async fn start(services: &SimServices) -> Result<Self, String> {
        let start_groups = |node| Some((node, services.start_groups(node)?));
        let groups: BTreeMap<_, _> = services.logs().nodes().into_iter().filter_map(start_groups).collect();
        let first = groups[&1].clone();
        let created = services.on(1, async move |_| first.create_topic().await).await;
        created.expect("no node ends").map_err(|error| format!("the cluster starts: {error}"))?;

        Ok(Clients { services: services.clone(), groups, acknowledged: Arc::default() })
    }

    /// Makes a call. The outer error is a violation, and the inner one says why the call has failed.
    pub(super) async fn make(&self, node: NodeId, call: Call) -> Result<Result<(), String>, String> {
        let groups = self.groups[&node].clone();
        let acknowledged = self.acknowledged.clone();
        let options = CommandOptions::new(self.services.id());
        let make = async move |services: Services| {
            let log = services.log()?.clone();
            let client = Client { log, services, groups, options, acknowledged };
            world::timeout(TIME_LIMIT, client.make(call)).await.unwrap_or_else(|_| Err("no answer in time".into()))
        };

        match self.services.on(node, make).await.ok_or_else(|| format!("no node halts: node {node}"))? {
            Err(error) if error.is::<StaleRead>() => Err(format!("{error}, at node {node}")),
            result => Ok(result.map_err(|error| error.to_string())),
        }
    }
}

/// One call, on its node.
struct Client {
    log: Log,
    services: Services,
    groups: Arc<Groups>,
    /// Its id is unique.
    options: CommandOptions,
    acknowledged: Arc<Mutex<Acknowledged>>,
}

fn check_fresh(is_fresh: bool, violation: impl FnOnce() -> String) -> Result<(), Failure> {
    if is_fresh { Ok(()) } else { Err(StaleRead(violation()).into()) }
}

impl Client {
    fn acknowledged(&self) -> MutexGuard<'_, Acknowledged> {
        self.acknowledged.lock().expect("no panic while it is locked")
    }

    /// A name that no other call has.
    fn name(&self) -> String {
        format!("call-{}", u128::from_be_bytes(self.options.id.0))
    }

    async fn make(&self, call: Call) -> Result<(), Failure> {
        match call {
            Call::Append(partition) => self.append(partition).await,
            Call::Read(partition) => self.read(partition).await,
            Call::Command => self.command().await,
            Call::Event => self.event().await,
            Call::Group => self.group().await,
            Call::Tokens => self.tokens().await,
            Call::Grant => self.grant().await,
            Call::Readiness => match self.log.readiness().into_iter().find(|check| !check.ok) {
                Some(check) => Err(format!("{}: {}", check.name, check.detail).into()),
                None => Ok(()),
            },
        }
    }

    async fn append(&self, partition: u32) -> Result<(), Failure> {
        let offset = self.log.append_to(TOPIC, partition, vec![NewRecord::new(self.name())]).await?.first_offset;
        self.note_end(partition, offset + 1);

        let records = self.log.subscribe(TOPIC, partition, offset)?.next().await?;
        check_fresh(records[0].value == self.name(), || format!("{TOPIC}/{partition} has another record at {offset}"))
    }

    fn note_end(&self, partition: u32, end: Offset) {
        let mut acknowledged = self.acknowledged();
        let known = acknowledged.ends.entry(partition).or_default();
        *known = end.max(*known);
    }

    async fn read(&self, partition: u32) -> Result<(), Failure> {
        let known = self.acknowledged().ends.get(&partition).copied().unwrap_or(0);
        let end = self.log.offsets(TOPIC, partition, Linearizable).await?.end;
        self.note_end(partition, end);
        check_fresh(end >= known, || format!("{TOPIC}/{partition} ends at {end}, after it ended at {known}"))
    }

    async fn command(&self) -> Result<(), Failure> {
        let known = self.acknowledged().orders;
        let count = self.services.get::<Orders>("shared", Linearizable).await?.value.unwrap_or(0);
        check_fresh(count >= known, || format!("there are {count} orders, after there were {known}"))?;

        let count = self.services.command::<Orders>("shared", &(), &self.options).await?.value;
        let mut acknowledged = self.acknowledged();
        acknowledged.orders = count.max(acknowledged.orders);
        Ok(())
    }

    async fn event(&self) -> Result<(), Failure> {
        let key = self.name();
        self.services.command::<Orders>(&key, &(), &self.options).await?;
        while self.services.get::<Ledger>(&key, Linearizable).await?.value.is_none() {
            world::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn group(&self) -> Result<(), Failure> {
        let topic = self.log.find_topic(TOPIC)?;
        let subscription =
            Subscription { topic: topic.name, topic_id: topic.id, partitions: topic.partitions.len() as u32 };
        for subscriptions in [vec![subscription], Vec::new()] {
            let member = Member { id: self.name(), session_timeout_ms: 5000, subscriptions, ..Member::default() };
            let action = Some(Action::Heartbeat(HeartbeatRequest::default()));
            let call = GroupCall { group: "workers".into(), member: Some(member), action, ..GroupCall::default() };
            self.groups.call(&call).await?;
        }
        Ok(())
    }

    async fn tokens(&self) -> Result<(), Failure> {
        let known = self.acknowledged().grants.clone();
        self.log.confirm_access().await?;
        let unknown = known.iter().find(|name| self.log.access_grant(name).is_none());
        check_fresh(unknown.is_none(), || format!("the token of {unknown:?} is unknown"))
    }

    async fn grant(&self) -> Result<(), Failure> {
        let mut token_hash = [0; 32];
        token_hash[..16].copy_from_slice(&self.options.id.0);
        let rules = vec![format!("read:{TOPIC}")];
        self.log.grant_access(AccessGrant { name: self.name(), token_hash, rules, ..AccessGrant::default() }).await?;
        self.acknowledged().grants.push(self.name());
        Ok(())
    }
}
