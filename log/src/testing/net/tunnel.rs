//! A connection inside of another one. Each end first sends its id, in place of a TLS handshake, and then one packet in each message.
use crate::{
    id::NodeId,
    world::{self, Connection, NetError, tunnel_bytes, tunnel_packet},
};
use bytes::Bytes;
use corduroy_proto::{packet, v1::Packet};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use openraft_rt::Select2;
use prost::Message as _;
use tokio::sync::mpsc;

/// Packets queued before a sender waits.
const QUEUED_PACKETS: usize = 64;

pub(super) async fn open(carrier: Connection, me: NodeId) -> Result<Connection, NetError> {
    let closed = || NetError::Unreachable("the tunnel was closed".into());
    let mut received =
        carrier.incoming.map_ok(|packet| stream::iter(tunnel_bytes(packet).map(Ok))).try_flatten().boxed();

    carrier.outgoing.send(tunnel_packet(Bytes::copy_from_slice(&me.to_le_bytes()))).await.map_err(|_| closed())?;
    let id = received.next().await.and_then(Result::ok).ok_or_else(closed)?;
    let peer = NodeId::from_le_bytes(id[..].try_into().map_err(|_| closed())?);

    let (outgoing, mut queued) = mpsc::channel::<Packet>(QUEUED_PACKETS);
    drop(world::spawn(async move {
        while let Select2::First(Some(packet)) = world::select2(queued.recv(), carrier.outgoing.closed()).await
            && carrier.outgoing.send(tunnel_packet(packet.encode_to_vec().into())).await.is_ok()
        {}
    }));

    let incoming = stream::try_unfold(received, |mut received| async move {
        let Some(bytes) = received.try_next().await? else { return Ok(None) };
        let packet = packet::decode(bytes).map_err(|error| NetError::Lost(error.to_string()))?;
        Ok(Some((packet, received)))
    });
    Ok(Connection { outgoing, incoming: incoming.boxed(), peer: Some(peer) })
}
