//! Cursor calls on any node.
//!
//! An attempt that was given up may still arrive, after later calls. So a commit or a deletion is sent with a stamp, which the
//! log remembers. That needs an entry. A change that may need none is first sent as a probe, which is as harmless as a read.
//!
//! **Invariant**: a call takes effect at most once, and never after it has returned a success.
use super::{
    Appender,
    outcome::{self, ForwardedAppend},
};
use crate::{
    batch::{CallStamp, Conditions, CursorChange},
    error::LogError,
    id::{NodeId, PartitionId},
    partition::{ChangeResult, Intent, Partition},
    producer::ProducerId,
    world::World,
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

/// The cursors that a call has read or committed. `None`: the change was not applied.
type CallResult = Result<Option<Vec<pb::Cursor>>, LogError>;

/// With the longest metadata, this many cursors are about as large as a batch.
const MAX_READ: u32 = 1000;

impl<W: World> Appender<W> {
    /// Makes a call at the leader of a partition. A replica on this node answers reads itself.
    pub(crate) async fn call_cursors(
        &self,
        (topic, id): (&str, PartitionId),
        replicas: &[NodeId],
        call: &pb::CursorCall,
    ) -> Result<Vec<pb::Cursor>, LogError> {
        let time = (W::now(), self.host.timing.append_timeout);
        let here = self.hosted.partition(id).filter(|_| replicas.contains(&self.host.node));
        let change = change_of(call)?;
        if let (Some(here), None) = (&here, &change) {
            return here.call_cursors(call).await.map(Option::unwrap_or_default);
        }

        // Without a stamp, the call is a read or a probe.
        if !here.zip(change).is_some_and(|(here, change)| here.expects_effect(&change)) {
            match self
                .at_leader((topic, id), replicas, time, |node| self.call_cursors_at(node, (topic, id), call))
                .await
            {
                Ok(Some(cursors)) => return Ok(cursors),
                Ok(None) => {}
                Err(LogError::UnknownOutcome(why)) => return Err(LogError::Unavailable(why)),
                Err(error) => return Err(error),
            }
        }

        let leased = self.lease((topic, id), time.1).await?;
        let producer = leased.stamp.producer.0.to_vec().into();
        let call = pb::CursorCall { producer, epoch: leased.stamp.epoch, ..call.clone() };
        let changed =
            self.at_leader((topic, id), replicas, time, |node| self.call_cursors_at(node, (topic, id), &call));
        changed.await?.ok_or_else(|| answer_lost(&format!("{topic}/{}", id.partition())))
    }

    async fn call_cursors_at(
        &self,
        node: NodeId,
        (topic, id): (&str, PartitionId),
        call: &pb::CursorCall,
    ) -> CallResult {
        if self.is_deleted(topic, id) {
            return Err(LogError::UnknownTopic(topic.into()));
        }
        if let Some(here) = self.hosted.partition(id).filter(|_| node == self.host.node) {
            return here.call_cursors(call).await;
        }
        let unexpected = || LogError::UnknownOutcome(format!("unexpected response from node {node}"));
        let answer = self.request(node, (topic, id), peer_request::Body::Cursor(call.clone())).await?;
        let peer_response::Body::Cursor(pb::CursorAnswer { outcome: Some(outcome) }) = answer else {
            return Err(unexpected());
        };
        let partition = format!("{topic}/{}", id.partition());
        Err(match (outcome, &call.action) {
            (Outcome::Cursors(list), _) => {
                return Ok(Some(pb::ListCursorsResponse::decode(list).map_err(|_| unexpected())?.cursors));
            }
            (Outcome::NotApplied(_), _) => return Ok(None),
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

impl<W: World> Partition<W> {
    /// At the leader: changes a cursor for a client. With a producer in the call, that takes effect once. `is_repeated`: the client has
    /// sent an earlier attempt, so the stamp must be written even if the change has no effect now.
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
            ChangeResult::NotApplied => Err(answer_lost(&self.name())),
        }
    }

    /// Makes a call for another node.
    pub(crate) async fn answer_cursor_call(&self, call: pb::CursorCall) -> pb::CursorAnswer {
        let outcome = match self.call_cursors(&call).await {
            Ok(None) => Outcome::NotApplied(true),
            Ok(Some(cursors)) => {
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

    async fn call_cursors(&self, call: &pb::CursorCall) -> CallResult {
        let name = &call.name;
        let cursor = match (change_of(call)?, &call.action) {
            (Some(change), _) => {
                let intent = if change.stamp().is_some() { Intent::Apply } else { Intent::Probe };
                match self.change_cursor(change, intent).await? {
                    ChangeResult::Done(cursor) => cursor,
                    ChangeResult::NotApplied => return Ok(None),
                }
            }
            (None, Some(Action::Read(read))) => {
                let consistency = Consistency::from_wire(read.consistency, read.session_offset);
                if !read.is_exact {
                    let later = self.cursors(consistency).await?.into_iter().skip_while(|(other, _)| other < name);
                    let page = later.take(read.limit.min(MAX_READ) as usize);
                    return Ok(Some(page.map(|(name, cursor)| cursor.to_wire(name)).collect()));
                }
                self.cursor(name, consistency).await?
            }
            (None, _) => {
                return Err(LogError::Invalid("unknown kind of cursor call: the caller may run a newer build".into()));
            }
        };
        Ok(Some(Vec::from_iter(cursor.map(|cursor| cursor.to_wire(name.clone())))))
    }
}

fn answer_lost(partition: &str) -> LogError {
    LogError::Unavailable(format!("{partition}: an earlier attempt was refused, and its answer is lost"))
}

/// The change that a call asks for. `None`: it asks for none.
fn change_of(
    pb::CursorCall { name, action, producer, epoch }: &pb::CursorCall,
) -> Result<Option<CursorChange>, LogError> {
    let invalid = |_| LogError::Invalid(format!("invalid producer id of {} bytes: expected 16", producer.len()));
    let producer =
        (!producer.is_empty()).then(|| producer[..].try_into().map(ProducerId)).transpose().map_err(invalid)?;
    let stamp = producer.map(|producer| CallStamp { producer, epoch: *epoch });

    let name = name.clone();
    Ok(match action.clone() {
        Some(Action::Commit(Commit { offset, fence, metadata })) => {
            Some(CursorChange::Commit { name, offset, fence, metadata, stamp })
        }
        Some(Action::Acquire(_)) => Some(CursorChange::Acquire { name, stamp }),
        Some(Action::Delete(_)) => Some(CursorChange::Delete { name, stamp }),
        Some(Action::Read(_)) | None => None,
    })
}
