//! Consumer groups: the coordinator decides which member reads which partition.
//!
//! ```text
//! gRPC, HTTP or Kafka, on any node ─▶ Groups::call ─▶ leader of _groups/0: Coordinator ─▶ changed groups are appended ─▶ answer
//!                └─▶ offsets: the cursors with the name of the group, at the leader of each partition
//! ```
//!
//! - `coordinator` has the groups and the sessions of their members. It is pure, and so are its protocols: in `native` it assigns the
//!   partitions, and in Kafka's `classic` one a member does.
//! - `call_ids` makes a call that is repeated take effect once.
//! - `task` runs the coordinator on the leader, and stores its changes. `packing` makes a group small for that.
//! - `offsets` reads, resets and deletes the cursors of a group, and finds the topics that it no longer uses.
//! - `lag` computes how far a consumer is behind.
//!
//! **Invariant**: a change is stored before it is answered. Only the times of heartbeats are not stored. So a new coordinator goes
//! on without a rebalance.
//!
//! **Invariant**: each owner of a partition has a higher *fence* than all owners before it. The fence is a number that each commit
//! carries. A *cursor* (a committed offset, stored in its partition) rejects commits with a lower fence than its own.
//!
//! **Invariant**: no call waits in the coordinator. One that needs other members is repeated by the node that has received it.
mod call_ids;
#[cfg(feature = "kafka")]
mod classic;
mod coordinator;
mod lag;
mod native;
mod offsets;
mod packing;
mod task;

#[cfg(test)]
mod tests;

pub use self::{coordinator::summary, lag::show_lag};
pub(crate) use self::{
    lag::Lag,
    offsets::{Reset, ResetTo},
};

use self::call_ids::{OpenCall, SentCalls};
use corduroy_log::{
    CallError, LeaderSearch, Leadership, LimitUsage, Log, LogError, NewTopic, ProjectionCursor, Term,
    check_cursor_name,
    world::{self, Instant},
};
use corduroy_proto::{
    groups::{Group, GroupAnswer, GroupCall, GroupSummary, Verdict, group_call::Action},
    runtime::{ServiceCall, service_call::What},
};
use futures::future::BoxFuture;
use prost::Message as _;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// The topic that stores the groups. The first member of a group creates it.
pub const TOPIC: &str = "_groups";
/// Time for a call, which is enough for an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for one attempt. The coordinator may be cut off.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an attempt of a call has got no answer from the coordinator. The caller repeats the call.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    #[error("the node is starting")]
    Starting,
    #[error("the node is busy or stopping")]
    Busy,
    #[error("the node is stopping")]
    Stopping,
    #[error("{}/0 has no leader", TOPIC)]
    NoLeader,
    #[error("no answer")]
    Timeout,
    #[error("the call is over, or was sent before term {term}")]
    Outdated { term: Term },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
}

/// A call in the mailbox of the coordinator.
#[derive(Debug)]
struct Envelope {
    call: GroupCall,
    reply: oneshot::Sender<Result<GroupAnswer, AttemptError>>,
}

/// The channel to the coordinator's task on this node, and the calls that this node has sent to any coordinator.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mailbox {
    task: Arc<OnceLock<mpsc::Sender<Envelope>>>,
    sent: Arc<SentCalls>,
    /// Size of all groups, while this node is the coordinator.
    bytes: Arc<AtomicU64>,
}

impl Mailbox {
    /// How full the table of groups is. Empty unless this node is the coordinator.
    pub(crate) fn limit_usage(&self) -> LimitUsage {
        LimitUsage {
            what: "bytes of groups",
            used: self.bytes.load(Ordering::Relaxed),
            limit: coordinator::TOTAL_BYTES as u64,
        }
    }

    /// Passes a call to the coordinator's task on this node, and waits for its answer.
    pub(crate) async fn ask(&self, call: GroupCall) -> Result<GroupAnswer, AttemptError> {
        let (reply, answer) = oneshot::channel();
        let task = self.task.get().ok_or(AttemptError::Starting)?;
        task.try_send(Envelope { call, reply }).map_err(|_| AttemptError::Busy)?;
        answer.await.map_err(|_| AttemptError::Stopping)?
    }
}

/// Why a call for a group has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The coordinator has refused the call.
    #[error("{}", explain(*.0))]
    Refused(Verdict),
    /// The name is invalid, or the coordinator or a partition is not available.
    #[error(transparent)]
    Log(#[from] LogError),
}

fn explain(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::UnknownGroup => "there is no such group",
        Verdict::NotEmpty => {
            "the group has members: stop them first. One that was killed stays until its session expires"
        }
        Verdict::OtherProtocol => {
            "the members of the group use another protocol: stop them first, or choose another group"
        }
        Verdict::GroupTooLarge => {
            "a group can have 1000 members, and its members and partitions must fit into half of limits.record"
        }
        Verdict::TooManyGroups => "there are too many groups: delete some",
        Verdict::Unsupported => {
            "the build of the coordinator lacks this protocol: enable the feature `kafka` for all nodes"
        }
        Verdict::Ok | Verdict::Wait | Verdict::Rebalancing => "the group is rebalancing",
        Verdict::UnknownMember | Verdict::OldGeneration | Verdict::FencedInstance => "the sender is no longer a member",
    }
}

/// The groups of a cluster, from any of its nodes. It checks no rights.
#[derive(Debug)]
pub struct Groups {
    pub(crate) log: Log,
    pub(crate) mailbox: Mailbox,
}

impl Groups {
    /// Sends a call to the coordinator, and repeats it for up to 3 s while there is none.
    pub fn call<'a>(&'a self, call: &'a GroupCall) -> BoxFuture<'a, Result<GroupAnswer, GroupError>> {
        Box::pin(async move {
            if !matches!(call.action, Some(Action::List(_))) {
                check_cursor_name(&call.group)?;
                ProjectionCursor::check_not_reserved(&call.group)?;
            }
            let is_read = matches!(call.action, Some(Action::Get(_) | Action::List(_)));
            if is_read && matches!(self.log.find_topic(TOPIC), Err(LogError::UnknownTopic(_))) {
                return Ok(GroupAnswer::default());
            }
            self.create_topic().await?;

            let open = (!is_read).then(|| self.mailbox.sent.begin());
            let began = Instant::now();
            // The search only supplies pauses. An attempt goes to the known leader, because its id contains the term of that leader.
            let mut search = LeaderSearch::new(None);
            loop {
                match world::timeout(ATTEMPT_TIMEOUT, self.attempt(call, open.as_ref()))
                    .await
                    .unwrap_or(Err(AttemptError::Timeout))
                {
                    Ok(answer) if answer.verdict == Verdict::Ok as i32 => {
                        return Ok(GroupAnswer { group: answer.group.map(packing::unpack), ..answer });
                    }
                    Ok(answer) => return Err(GroupError::Refused(answer.verdict())),
                    Err(why) if began.elapsed() >= CALL_TIMEOUT => {
                        return Err(LogError::Unavailable(format!("the coordinator of groups: {why}")).into());
                    }
                    Err(_) => world::sleep(search.failed(None)).await,
                }
            }
        })
    }

    /// Creates [`TOPIC`], unless it exists.
    pub async fn create_topic(&self) -> Result<(), LogError> {
        match self.log.find_topic(TOPIC) {
            Err(LogError::UnknownTopic(_)) => match Box::pin(self.log.create_topic(NewTopic::new(TOPIC, 1))).await {
                Err(LogError::TopicExists(_)) => Ok(()),
                created => created.map(drop),
            },
            found => found.map(drop),
        }
    }

    /// Sends a call once, to the coordinator that this node knows.
    async fn attempt(&self, call: &GroupCall, open: Option<&OpenCall<'_>>) -> Result<GroupAnswer, AttemptError> {
        let Leadership { leader, term, .. } = self.log.leadership(TOPIC, 0)?;
        let leader = leader.ok_or(AttemptError::NoLeader)?;
        let call =
            GroupCall { id: open.map(|open| open.id(self.log.node(), self.log.boot_epoch(), term)), ..call.clone() };
        if leader == self.log.node() {
            return self.mailbox.ask(call).await;
        }

        let call = ServiceCall { what: Some(What::Group(call.encode_to_vec().into())), ..ServiceCall::default() };
        let answer = self.log.call(leader, call.encode_to_vec().into(), ATTEMPT_TIMEOUT).await?;
        Ok(GroupAnswer::decode(answer)?)
    }

    async fn act(&self, group: &str, action: Action) -> Result<GroupAnswer, GroupError> {
        self.call(&GroupCall { group: group.into(), action: Some(action), ..GroupCall::default() }).await
    }

    /// A group as it is stored.
    pub async fn get(&self, name: &str) -> Result<Group, GroupError> {
        self.act(name, Action::Get(true)).await?.group.ok_or(GroupError::Refused(Verdict::UnknownGroup))
    }

    /// All groups, by name.
    pub async fn list(&self) -> Result<Vec<GroupSummary>, GroupError> {
        let mut all = Vec::<GroupSummary>::new();
        loop {
            let page = self.act(all.last().map_or("", |last| &last.name), Action::List(true)).await?.list;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }
}
