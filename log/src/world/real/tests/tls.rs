//! Connections between nodes with TLS.
use super::{free_address, within};
use crate::{
    connection_audit::ConnectionAudit,
    id::NodeId,
    world::{
        Net as _, NetError, Purpose,
        conformance::{self, packet},
        real::{
            RealNet,
            net::{ProvenPeer, connection},
        },
    },
};
use corduroy_tls::{Addresses, ByteStream, ClientTls, ClusterKey, NodeTls, PeerCertificate, Protocol};
use futures::{StreamExt as _, join};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
    net::TcpStream,
    time::Instant,
};

const CLUSTER: [u8; 16] = [1; 16];

fn tls(key: &ClusterKey, node: NodeId) -> NodeTls {
    NodeTls::new(key, node, &[]).unwrap()
}

fn net(key: &ClusterKey, node: NodeId) -> RealNet {
    RealNet { tls: Some(tls(key, node)) }
}

/// The encrypted streams of two nodes, and what the second one knows about the first.
async fn streams(caller: &NodeTls, callee: &NodeTls) -> (Box<dyn ByteStream>, Box<dyn ByteStream>, PeerCertificate) {
    let (near, far) = duplex(1 << 16);
    let (near, far) = within(async { join!(caller.connect(near, 2), callee.accept_node(far)) }).await;
    let ((near, _), (far, certificate)) = (near.unwrap(), far.unwrap());
    (Box::new(near), Box::new(far), certificate)
}

#[tokio::test]
async fn world_contract_holds_with_tls() {
    let key = ClusterKey::generate(CLUSTER);
    within(conformance::net(&net(&key, 1), &net(&key, 2), &free_address("127.0.0.1"), true)).await;
}

#[tokio::test]
async fn large_packet_arrives_with_tls() {
    let key = ClusterKey::generate(CLUSTER);
    let address = free_address("127.0.0.1");
    let mut listener = net(&key, 2).listen(&address, ConnectionAudit::default()).await.unwrap();
    let caller = net(&key, 1).connect(2, &address, Purpose::Bulk).await.unwrap();
    let mut callee = within(listener.recv()).await.unwrap();
    let large = packet(&"x".repeat(12 << 20));
    caller.outgoing.send(large.clone()).await.unwrap();
    assert_eq!(within(callee.incoming.next()).await.unwrap().unwrap(), large);
}

#[tokio::test]
async fn strangers_get_nothing_and_the_listener_goes_on() {
    let old_key = ClusterKey::generate(CLUSTER);
    let address = free_address("127.0.0.1");
    let key = old_key.rotated().unwrap().finished().unwrap();
    let mut listener = net(&key, 2).listen(&address, ConnectionAudit::default()).await.unwrap();
    let strangers = [
        (net(&ClusterKey::generate(CLUSTER), 1), 2, "copy the same cluster key to both"),
        // This node trusts the other one, which refuses it.
        (net(&old_key, 1), 2, "the same cluster key? Its log has the reason"),
        (RealNet::default(), 2, "unreachable"),
        (net(&key, 4), 3, "it is node 2, and not node 3"),
    ];
    for (stranger, dialled, reason) in strangers {
        let error = within(stranger.connect(dialled, &address, Purpose::Bulk)).await.unwrap_err();
        assert_eq!(matches!(error, NetError::Rejected(_)), reason != "unreachable", "{error}");
        assert!(error.to_string().contains(&address), "{error}");
        assert!(error.to_string().contains(reason), "expected {reason:?}: {error}");
    }
    // A client of the cluster has no certificate.
    let client = ClientTls::new(&key.credentials(Addresses::default())).unwrap();
    let stream = TcpStream::connect(&address).await.unwrap();
    if let Ok(mut stream) = client.connect(stream, Protocol::Grpc).await {
        let mut received = Vec::new();
        stream.write_all(b"corduroy").await.ok();
        within(stream.read_to_end(&mut received)).await.ok();
        assert_eq!(received, b"");
    }
    // They may be on the machine of a node, so their failures must not close the port to its address.
    for _ in 0..10 {
        within(RealNet::default().connect(2, &address, Purpose::Bulk)).await.unwrap_err();
    }

    let _caller = net(&key, 1).connect(2, &address, Purpose::Bulk).await.unwrap();
    let first = within(listener.recv()).await.unwrap();
    assert_eq!(first.peer, Some(1));
}

#[tokio::test]
async fn slow_handshake_delays_no_other_node() {
    let key = ClusterKey::generate(CLUSTER);
    let address = free_address("127.0.0.1");
    let _listener = net(&key, 2).listen(&address, ConnectionAudit::default()).await.unwrap();
    let _silent = TcpStream::connect(&address).await.unwrap();
    net(&key, 1).connect(2, &address, Purpose::Consensus).await.unwrap();
}

#[tokio::test]
async fn connection_ends_when_the_key_of_its_node_is_replaced() {
    let key = ClusterKey::generate(CLUSTER);
    let rotating = key.rotated().unwrap();
    for (new_key, is_trusted) in [(rotating.finished().unwrap(), false), (rotating, true)] {
        let (caller, callee) = (tls(&key, 1), tls(&key, 2));
        let (near, far, certificate) = streams(&caller, &callee).await;
        let peer = ProvenPeer { tls: callee.clone(), certificate, next_check: Instant::now() };
        let near = connection(near, None);
        let mut far = connection(far, Some(peer));

        callee.set_key(&new_key).unwrap();
        near.outgoing.send(packet("x")).await.unwrap();
        match within(far.incoming.next()).await.unwrap() {
            Ok(received) => assert_eq!((received, is_trusted), (packet("x"), true)),
            Err(error) => assert!(!is_trusted && error.to_string().contains("no longer trusted"), "{error}"),
        }
    }
}

#[tokio::test]
async fn killed_node_closes_its_connection_without_an_error() {
    let key = ClusterKey::generate(CLUSTER);
    let (near, far, _) = streams(&tls(&key, 1), &tls(&key, 2)).await;
    let mut far = connection(far, None);
    drop(near);
    assert!(within(far.incoming.next()).await.is_none());
}
