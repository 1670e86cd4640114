//! Reads and changes cursors (stored consumer offsets) from any node.
//!
//! An attempt that was given up may still arrive, after later calls. So a commit or a deletion is sent with a *stamp* (a producer
//! id and epoch), by which the partition recognizes late attempts. Recording a stamp costs a log entry. So a change that may have
//! no effect is first sent as a *probe*: without a stamp, only to ask the leader whether it would change anything.
//!
//! The caller may also give up, and make a newer change through another node. So a change applies only while the cursor is in a
//! range: from the offset that the cursor had when the call began, up to the offset that the change commits.
//!
//! **Invariant**: a call takes effect at most once, and never after it has returned a success.
//! **Invariant**: a call whose first answer takes more than [`LOOKUP_TIME`] neither moves a cursor back nor deletes it.
use super::{
    Appender, LOOKUP_TIME, NamedPartition, TimeLimit,
    outcome::{self, ForwardedAppend},
};
use crate::{
    batch::{CallStamp, Conditions, CursorChange},
    error::LogError,
    id::{NodeId, Offset, PartitionId},
    partition::{ChangeResult, Intent, Partition},
    producer::ProducerId,
    rounds::begin_round,
    world::Instant,
};
use bytes::Bytes;
use corduroy_proto::{
    Consistency, Cursor,
    v1::{
        self as pb,
        cursor_answer::Outcome,
        cursor_call::{Action, Commit},
        peer_request, peer_response,
    },
};
use prost::Message as _;

/// The answer to a call that was not refused.
enum Answer {
    /// The cursors that the call has read or committed.
    Done(Vec<pb::Cursor>),
    /// The change was not applied. The cursor has this offset.
    NotApplied(Offset),
}

/// When a call began, and the offset that its cursor had at this node.
pub(crate) struct CallStart {
    at: Instant,
    offset: Offset,
}

/// With the longest metadata, this many cursors are about as large as a batch.
const MAX_READ: u32 = 1000;

impl Appender {
    pub(crate) fn call_start(&self, id: PartitionId, name: &str) -> CallStart {
        CallStart { at: Instant::now(), offset: self.hosted.partition(id).map_or(0, |here| here.cursor_offset(name)) }
    }

    /// Makes a call at the leader of a partition. A replica on this node answers reads itself.
    pub(crate) async fn call_cursors(
        &self,
        partition: NamedPartition<'_>,
        replicas: &[NodeId],
        call: &pb::CursorCall,
        start: CallStart,
    ) -> Result<Vec<pb::Cursor>, LogError> {
        let limit = TimeLimit { began: Instant::now(), timeout: self.host.timing.append_timeout };
        let here = self.hosted.partition(partition.id).filter(|_| replicas.contains(&self.host.node));
        let change = change_of(call)?;
        if let (Some(here), None) = (&here, &change) {
            return here.read_cursors(call).await;
        }
        let _round = if change.is_none() { begin_round(partition.id).await } else { None };

        let own = if let Some(CursorChange::Commit { offset, .. }) = change { offset } else { 0 };
        let mut seen = start.offset;
        let is_recent = || start.at.elapsed() <= LOOKUP_TIME;

        // Without a stamp, the call is a read or a probe. A change that moves the cursor back or deletes it always begins with a
        // probe, to check that the leader answers in time. The range of offsets alone is not enough: if a newer call commits the
        // present offset again, the cursor does not show it.
        let goes_back = |offset| own < offset || matches!(call.action, Some(Action::Delete(_)));
        if goes_back(seen) || !here.zip(change).is_some_and(|(here, change)| here.expects_effect(&change)) {
            match self.call_cursors_at_leader(partition, replicas, limit, call).await {
                Ok(Answer::Done(cursors)) => return Ok(cursors),
                Ok(Answer::NotApplied(offset)) if is_recent() => seen = offset,
                Ok(Answer::NotApplied(offset)) if goes_back(offset) => {
                    return Err(changed_meanwhile(call, partition, &format!("may have been set to {offset}")));
                }
                Ok(Answer::NotApplied(_)) => {}
                Err(LogError::UnknownOutcome(why)) => return Err(LogError::Unavailable(why)),
                Err(error) => return Err(error),
            }
        }

        loop {
            let leased = self.lease(partition, limit.timeout).await?;
            let producer = leased.stamp.producer.0.to_vec().into();
            let epoch = leased.stamp.epoch;
            let at_least = seen;
            let at_most = seen.max(own);
            let stamped = pb::CursorCall { producer, epoch, at_least, at_most: Some(at_most), ..call.clone() };

            match self.call_cursors_at_leader(partition, replicas, limit, &stamped).await? {
                Answer::Done(cursors) => return Ok(cursors),
                Answer::NotApplied(offset) if (at_least..=at_most).contains(&offset) => {
                    return Err(answer_lost(&partition.to_string()));
                }
                Answer::NotApplied(offset) if is_recent() => seen = offset,
                Answer::NotApplied(offset) => {
                    return Err(changed_meanwhile(call, partition, &format!("was set to {offset}")));
                }
            }
        }
    }

    async fn call_cursors_at_leader(
        &self,
        partition: NamedPartition<'_>,
        replicas: &[NodeId],
        limit: TimeLimit,
        call: &pb::CursorCall,
    ) -> Result<Answer, LogError> {
        let attempt = |node| self.call_cursors_at(node, partition, call);
        self.at_leader(partition, replicas, limit, attempt).await
    }

    async fn call_cursors_at(
        &self,
        node: NodeId,
        partition: NamedPartition<'_>,
        call: &pb::CursorCall,
    ) -> Result<Answer, LogError> {
        let NamedPartition { topic, id } = partition;
        if self.is_deleted(partition) {
            return Err(LogError::UnknownTopic(topic.into()));
        }
        if let Some(here) = self.hosted.partition(id).filter(|_| node == self.host.node) {
            return here.call_cursors(call).await;
        }

        let unexpected = || LogError::UnknownOutcome(format!("unexpected response from node {node}"));
        let answer = self.request(node, partition, peer_request::Body::Cursor(call.clone())).await?;
        let peer_response::Body::Cursor(pb::CursorAnswer { outcome: Some(outcome) }) = answer else {
            return Err(unexpected());
        };

        let partition = partition.to_string();
        Err(match (outcome, &call.action) {
            (Outcome::Cursors(list), _) => {
                return Ok(Answer::Done(pb::ListCursorsResponse::decode(list).map_err(|_| unexpected())?.cursors));
            }
            (Outcome::NotApplied(offset), _) => return Ok(Answer::NotApplied(offset)),
            (Outcome::Fenced(current), Some(Action::Commit(commit))) => {
                LogError::CursorFenced { partition, name: call.name.clone(), fence: commit.fence, current }
            }
            (Outcome::Beyond(end), Some(Action::Commit(commit))) => {
                LogError::OffsetOutOfRange { partition, offset: commit.offset, end }
            }
            (Outcome::TooManyCursors(limit), _) => LogError::TooMany { what: "cursors", partition, limit },
            (Outcome::TooMuchMetadata(limit), _) => {
                LogError::TooMany { what: "bytes of cursor metadata", partition, limit }
            }
            (Outcome::Failed(failed), _) => {
                let sent = ForwardedAppend {
                    node,
                    topic,
                    partition: id.partition(),
                    count: 0,
                    conditions: Conditions::default(),
                };
                sent.decode(failed.outcome).err().unwrap_or_else(unexpected)
            }
            _ => unexpected(),
        })
    }
}

impl Partition {
    /// At the leader: changes a cursor for a client. With a producer in the call, the change takes effect once. `is_repeated`: the
    /// client has sent an earlier attempt, so the stamp must be written even if the change has no effect now.
    #[doc(hidden)]
    pub async fn change_cursor_for_client(
        &self,
        call: &pb::CursorCall,
        is_repeated: bool,
    ) -> Result<Option<Cursor>, LogError> {
        let unstamped = pb::CursorCall { producer: Bytes::new(), ..call.clone() };
        let (Some(change), Some(probe)) = (change_of(call)?, change_of(&unstamped)?) else {
            return Err(LogError::Invalid("the call changes no cursor".into()));
        };

        let may_need_no_entry = change.stamp().is_some() && !is_repeated && !self.expects_effect(&probe);
        if may_need_no_entry && let ChangeResult::Done(cursor) = self.change_cursor(probe, Intent::Probe).await? {
            return Ok(cursor);
        }
        match self.change_cursor(change, Intent::Apply).await? {
            ChangeResult::Done(cursor) => Ok(cursor),
            ChangeResult::NotApplied { .. } => Err(answer_lost(&self.name())),
        }
    }

    /// Executes a cursor call that another node has forwarded.
    pub(crate) async fn answer_cursor_call(&self, call: pb::CursorCall) -> pb::CursorAnswer {
        let outcome = match self.call_cursors(&call).await {
            Ok(Answer::NotApplied(offset)) => Outcome::NotApplied(offset),
            Ok(Answer::Done(cursors)) => {
                Outcome::Cursors(pb::ListCursorsResponse { cursors, more: false }.encode_to_vec().into())
            }
            Err(LogError::CursorFenced { current, .. }) => Outcome::Fenced(current),
            Err(LogError::OffsetOutOfRange { end, .. }) => Outcome::Beyond(end),
            Err(LogError::TooMany { what: "cursors", limit, .. }) => Outcome::TooManyCursors(limit),
            Err(LogError::TooMany { what: "bytes of cursor metadata", limit, .. }) => Outcome::TooMuchMetadata(limit),
            Err(error) => Outcome::Failed(pb::RecordsAppended { outcome: Some(outcome::encode(Err(error))) }),
        };
        pb::CursorAnswer { outcome: Some(outcome) }
    }

    async fn call_cursors(&self, call: &pb::CursorCall) -> Result<Answer, LogError> {
        let Some(change) = change_of(call)? else { return self.read_cursors(call).await.map(Answer::Done) };
        let intent = if change.stamp().is_some() { Intent::Apply } else { Intent::Probe };
        Ok(match self.change_cursor(change, intent).await? {
            ChangeResult::Done(cursor) => {
                Answer::Done(Vec::from_iter(cursor.map(|cursor| cursor.to_wire(call.name.clone()))))
            }
            ChangeResult::NotApplied { offset } => Answer::NotApplied(offset),
        })
    }

    async fn read_cursors(&self, call: &pb::CursorCall) -> Result<Vec<pb::Cursor>, LogError> {
        let (name, Some(Action::Read(read))) = (&call.name, &call.action) else {
            return Err(LogError::Invalid("unknown kind of cursor call: the caller may run a newer build".into()));
        };

        let consistency = Consistency::from_wire(read.consistency, read.session_offset);
        if read.is_exact {
            let cursor = self.cursor(name, consistency).await?;
            return Ok(Vec::from_iter(cursor.map(|cursor| cursor.to_wire(name.clone()))));
        }
        let later = self.cursors(consistency).await?.into_iter().skip_while(|(other, _)| other < name);
        Ok(later.take(read.limit.min(MAX_READ) as usize).map(|(name, cursor)| cursor.to_wire(name)).collect())
    }
}

/// The error of a call that was delayed, and could undo a later change. `change` says what happened to the cursor.
fn changed_meanwhile(call: &pb::CursorCall, partition: NamedPartition<'_>, change: &str) -> LogError {
    LogError::Unavailable(format!("cursor {:?} of {partition} {change} while this request waited", call.name))
}

fn answer_lost(partition: &str) -> LogError {
    LogError::Unavailable(format!("{partition}: an earlier attempt was refused, and its answer is lost"))
}

/// The change that a call asks for. `None`: it asks for none.
fn change_of(
    pb::CursorCall { name, action, producer, epoch, at_least, at_most }: &pb::CursorCall,
) -> Result<Option<CursorChange>, LogError> {
    let invalid = |_| LogError::Invalid(format!("invalid producer id of {} bytes: expected 16", producer.len()));
    let producer =
        (!producer.is_empty()).then(|| producer[..].try_into().map(ProducerId)).transpose().map_err(invalid)?;
    let stamp = producer.map(|producer| CallStamp {
        producer,
        epoch: *epoch,
        at_least: *at_least,
        at_most: at_most.unwrap_or(Offset::MAX),
        is_owner: matches!(action, Some(Action::Commit(Commit { is_owner: true, .. }))),
    });

    let name = name.clone();
    Ok(match action.clone() {
        Some(Action::Commit(Commit { offset, fence, metadata, .. })) => {
            Some(CursorChange::Commit { name, offset, fence, metadata, stamp })
        }
        Some(Action::Acquire(_)) => Some(CursorChange::Acquire { name, stamp }),
        Some(Action::Delete(_)) => Some(CursorChange::Delete { name, stamp }),
        Some(Action::Read(_)) | None => None,
    })
}
