//! The messages with which a node joins a running cluster. `server` answers them at the member.
//!
//! The newcomer has no id yet, so these connections have no handshake. Each has one question and one answer.
use super::link::{first_message, handshake_packet};
use crate::world::{self, Connection, Net, NetError, Purpose};
use bytes::Bytes;
use corduroy_proto::v1::{JoinCheck, JoinRequest, Joined, Refusal, peer_message::Body};
use futures::StreamExt as _;
use std::{convert::Infallible, future, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// Time limit for connecting, for the question, and for the answer to a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the answer to a join request. The member may wait for the connection to a replaced node to time out, and for that
/// node's partitions to elect leaders.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a member has not admitted this node.
pub(crate) enum JoinFailure {
    /// The cluster does not admit this node.
    Refused(String),
    /// This node was a member, and has left the cluster.
    Removed(String),
    /// This build does not know the events of the cluster.
    OutdatedBuild(String),
    /// The member cannot decide now.
    Undecided(String),
    /// No member answered.
    NoAnswer(AskError),
}

/// Why the node at an address gave no usable answer. Each `String` is that address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error(transparent)]
    Connect(NetError),
    #[error("{0}: connecting timed out")]
    ConnectTimeout(String),
    #[error("{0}: the connection was closed")]
    Closed(String),
    #[error("{0}: no response within {1:?}")]
    Timeout(String, Duration),
    #[error("{0}: {1}")]
    Lost(String, NetError),
    #[error("{0}: unexpected response")]
    Unexpected(String),
}

/// Asks the member at an address to admit this node.
pub(crate) async fn ask_to_join(
    net: &Arc<dyn Net>,
    address: &str,
    request: &JoinRequest,
) -> Result<Joined, JoinFailure> {
    match ask(net, address, Body::Join(request.clone()), JOIN_TIMEOUT).await {
        Ok(Body::Joined(joined)) if joined.node != 0 => Ok(joined),
        Ok(Body::Refused(refused)) => Err(match refused.refusal() {
            Refusal::Unavailable => JoinFailure::Undecided(refused.detail),
            Refusal::Removed => JoinFailure::Removed(refused.detail),
            Refusal::OutdatedBuild => JoinFailure::OutdatedBuild(refused.detail),
            _ => JoinFailure::Refused(refused.detail),
        }),
        Ok(_) => Err(JoinFailure::NoAnswer(AskError::Unexpected(address.into()))),
        Err(error) => Err(JoinFailure::NoAnswer(error)),
    }
}

/// Asks which node listens at an address.
pub(crate) async fn identify(net: &Arc<dyn Net>, address: &str) -> Result<JoinCheck, AskError> {
    match ask(net, address, Body::JoinCheck(JoinCheck::default()), CHECK_TIMEOUT).await? {
        Body::JoinCheck(check) => Ok(check),
        _ => Err(AskError::Unexpected(address.into())),
    }
}

/// Opens a connection, sends a question and returns the answer.
async fn ask(net: &Arc<dyn Net>, address: &str, question: Body, timeout: Duration) -> Result<Body, AskError> {
    let connecting = world::timeout(CHECK_TIMEOUT, net.connect(0, address, Purpose::Consensus)).await;
    let connected = connecting.map_err(|_| AskError::ConnectTimeout(address.into()))?;
    let Connection { outgoing, mut incoming, .. } = connected.map_err(AskError::Connect)?;

    outgoing.send(handshake_packet(question)).await.map_err(|_| AskError::Closed(address.into()))?;
    let answer = world::timeout(timeout, incoming.next()).await;
    let answer = answer.map_err(|_| AskError::Timeout(address.into(), timeout))?;
    first_message(answer).map_err(|error| AskError::Lost(address.into(), error))
}

/// Answers the members that check who listens at this newcomer's address, with its incarnation (the random id of its data
/// directory). Runs until it is dropped.
pub(crate) async fn answer_checks(mut callers: mpsc::Receiver<Connection>, incarnation: Bytes) -> Infallible {
    while let Some(caller) = callers.recv().await {
        let incarnation = incarnation.clone();
        // One task per caller, so that a silent caller delays no other. Members also connect here to reach the node that had this
        // address before.
        drop(world::spawn(async move {
            let Connection { outgoing, mut incoming, .. } = caller;
            let question = world::timeout(CHECK_TIMEOUT, incoming.next()).await;
            if let Ok(Ok(Body::JoinCheck(_))) = question.map(first_message) {
                let check = JoinCheck { incarnation, node: 0 };
                outgoing.send(handshake_packet(Body::JoinCheck(check))).await.ok();
            }
        }));
    }
    future::pending().await
}
