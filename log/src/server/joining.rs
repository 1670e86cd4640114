//! Answers a node that wants to join the cluster: checks its protocol version, cluster id and incarnation (the random id of its
//! data directory), and lets `cluster::admission` decide.
use super::ServerContext;
use crate::{
    connection_audit::ConnectionEvent,
    peer::{PeerDirectory, handshake::check_protocol, refused},
};
use corduroy_proto::v1::{JoinRequest, Joined, NodeRegistered, Refusal, Refused, peer_message::Body};

/// The answer of this member to a node that wants to join.
pub(super) async fn answer_join(serving: &ServerContext, request: JoinRequest) -> Body {
    match admit(serving, request).await {
        Ok(joined) => Body::Joined(joined),
        Err(refused) => {
            serving.record_refusal(None, &refused.detail);
            serving.audit.record_refusal(None, &refused.detail);
            Body::Refused(refused)
        }
    }
}

async fn admit(serving: &ServerContext, request: JoinRequest) -> Result<Joined, Refused> {
    let newcomer = check(&serving.directory, request)?;
    let starting = || refused(Refusal::Unavailable, "the member that was asked is starting".into());
    let controller = serving.controller.get().ok_or_else(starting)?;

    let _turn = serving.admission_lock.lock().await;
    let address = newcomer.peer.clone();
    let joined = controller.admit(newcomer).await?;
    serving.audit.record(ConnectionEvent::Joined { node: joined.node, address: &address });
    Ok(joined)
}

/// Checks what does not depend on the cluster map, and returns the node.
fn check(directory: &PeerDirectory, request: JoinRequest) -> Result<NodeRegistered, Refused> {
    let JoinRequest { protocol, protocol_max, cluster_id, node } = request;
    check_protocol("the new node", protocol, protocol_max)?;
    if cluster_id[..] != directory.cluster().0 {
        return Err(refused(Refusal::WrongCluster, "the member that was asked belongs to another cluster".into()));
    }

    let node = node.filter(|node| node.incarnation.len() == 16);
    node.ok_or_else(|| refused(Refusal::NotAdmitted, "the request has no incarnation of 16 bytes".into()))
}
