//! The messages with which a node joins a running cluster. `server` answers them at the member.
//!
//! The newcomer has no id yet, so these connections have no handshake. Each has one question and one answer.
use super::link::{first_message, handshake_packet};
use crate::world::{self, Connection, Net, Purpose};
use bytes::Bytes;
use corduroy_proto::v1::{JoinCheck, JoinRequest, Joined, Refusal, peer_message::Body};
use futures::StreamExt as _;
use std::{convert::Infallible, future, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// Time limit for connecting, for the question, and for the answer to a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the answer to a join request. The member may wait for the end of a dead connection, and for leaders.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a member has not admitted this node.
pub(crate) enum JoinFailure {
    /// The cluster does not admit it.
    Refused(String),
    /// It was a member, and has left the cluster.
    Removed(String),
    /// Its build does not know the events of the cluster.
    OutdatedBuild(String),
    /// The member cannot decide now.
    Undecided(String),
    /// No member answered.
    NoAnswer(String),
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
        Ok(_) => Err(JoinFailure::NoAnswer(format!("{address}: unexpected response"))),
        Err(why) => Err(JoinFailure::NoAnswer(why)),
    }
}

/// Asks which node listens at an address. The error says what is wrong there.
pub(crate) async fn identify(net: &Arc<dyn Net>, address: &str) -> Result<JoinCheck, String> {
    match ask(net, address, Body::JoinCheck(JoinCheck::default()), CHECK_TIMEOUT).await? {
        Body::JoinCheck(check) => Ok(check),
        _ => Err(format!("{address}: unexpected response")),
    }
}

/// Opens a connection, sends a question and returns the answer.
async fn ask(net: &Arc<dyn Net>, address: &str, question: Body, timeout: Duration) -> Result<Body, String> {
    let connecting = world::timeout(CHECK_TIMEOUT, net.connect(0, address, Purpose::Consensus)).await;
    let connected = connecting.map_err(|_| format!("{address}: connecting timed out"))?;
    let Connection { outgoing, mut incoming, .. } = connected.map_err(|error| error.to_string())?;
    let closed = |_| format!("{address}: the connection was closed");
    outgoing.send(handshake_packet(question)).await.map_err(closed)?;
    let answer = world::timeout(timeout, incoming.next()).await;
    let answer = answer.map_err(|_| format!("{address}: no response within {timeout:?}"))?;
    first_message(answer).map_err(|error| format!("{address}: {error}"))
}

/// Answers the members that look for this newcomer at its address. Runs until it is dropped.
pub(crate) async fn answer_checks(mut callers: mpsc::Receiver<Connection>, incarnation: Bytes) -> Infallible {
    while let Some(caller) = callers.recv().await {
        let incarnation = incarnation.clone();
        // A task each, so that a silent caller delays no other. Members that miss the previous node here call, too.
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
