//! Cursor calls on any node. Each of them can be repeated without a further effect.
use super::{
    Appender,
    outcome::{self, ForwardedAppend},
};
use crate::{
    batch::Conditions,
    error::LogError,
    id::{NodeId, PartitionId},
    partition::Partition,
    world::World,
};
use corduroy_proto::{
    Consistency,
    v1::{
        self as pb,
        cursor_answer::Outcome,
        cursor_call::{Action, Commit},
        peer_request, peer_response,
    },
};
use prost::Message as _;

/// The cursors that a call has read or committed.
type CallResult = Result<Vec<pb::Cursor>, LogError>;

/// With the longest metadata, this many cursors are about as large as a batch.
const MAX_READ: u32 = 1000;

impl<W: World> Appender<W> {
    /// Makes a call at the leader of a partition. A replica on this node answers reads itself.
    pub(crate) async fn call_cursors(
        &self,
        (topic, id): (&str, PartitionId),
        replicas: &[NodeId],
        call: &pb::CursorCall,
    ) -> CallResult {
        let is_read = matches!(call.action, Some(Action::Read(_)));
        if is_read
            && replicas.contains(&self.host.node)
            && let Some(here) = self.hosted.partition(id)
        {
            return here.call_cursors(call).await;
        }
        let attempt = |node| self.call_cursors_at(node, (topic, id), call);
        match self.at_leader((topic, id), replicas, (W::now(), self.host.timing.append_timeout), attempt).await {
            Err(LogError::UnknownOutcome(why)) if is_read => Err(LogError::Unavailable(why)),
            result => result,
        }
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
                return Ok(pb::ListCursorsResponse::decode(list).map_err(|_| unexpected())?.cursors);
            }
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
    /// Makes a call for another node.
    pub(crate) async fn answer_cursor_call(&self, call: pb::CursorCall) -> pb::CursorAnswer {
        let outcome = match self.call_cursors(&call).await {
            Ok(cursors) => Outcome::Cursors(pb::ListCursorsResponse { cursors, more: false }.encode_to_vec().into()),
            Err(LogError::CursorFenced { current, .. }) => Outcome::Fenced(current),
            Err(LogError::OffsetOutOfRange { end, .. }) => Outcome::Beyond(end),
            Err(LogError::TooMany { what: "cursors", limit, .. }) => Outcome::TooManyCursors(limit),
            Err(LogError::TooMany { limit, .. }) => Outcome::TooMuchMetadata(limit),
            Err(error) => Outcome::Failed(pb::RecordsAppended { outcome: Some(outcome::encode(Err(error))) }),
        };
        pb::CursorAnswer { outcome: Some(outcome) }
    }

    async fn call_cursors(&self, pb::CursorCall { name, action }: &pb::CursorCall) -> CallResult {
        let cursor = match action {
            Some(Action::Read(read)) => {
                let consistency = Consistency::from_wire(read.consistency, read.session_offset);
                if !read.is_exact {
                    let later = self.cursors(consistency).await?.into_iter().skip_while(|(other, _)| other < name);
                    return Ok(later
                        .take(read.limit.min(MAX_READ) as usize)
                        .map(|(name, cursor)| cursor.to_wire(name))
                        .collect());
                }
                self.cursor(name, consistency).await?
            }
            Some(Action::Commit(Commit { offset, fence, metadata })) => {
                Some(self.commit_cursor_with(name, *offset, *fence, metadata).await?)
            }
            Some(Action::Delete(_)) => self.delete_cursor(name).await.map(|()| None)?,
            None => {
                return Err(LogError::Invalid("unknown kind of cursor call: the caller may run a newer build".into()));
            }
        };
        Ok(Vec::from_iter(cursor.map(|cursor| cursor.to_wire(name.clone()))))
    }
}
