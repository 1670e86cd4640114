//! Bytes that are no valid request, sent to every port.
use super::append;
use crate::harness::{AssertNode as _, Cluster, TEST_TIMEOUT, free_ports, http_get};
use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::TcpStream,
    thread,
    time::Duration,
};

/// The first bytes that each side sends at the port for nodes.
const PEER_PREFACE: &[u8] = b"corduroy";

#[tokio::test(flavor = "multi_thread")]
async fn garbage_on_every_port_does_not_disturb_nodes() {
    let mut cluster = Cluster::configured();
    let mut ports = Vec::new();
    for node in &mut cluster.nodes {
        let kafka = free_ports().grpc;
        node.environment.extend([("CORDUROY_KAFKA_LISTEN".to_owned(), format!("127.0.0.1:{kafka}"))]);
        ports.extend([node.ports.http, node.ports.grpc, node.ports.peer, node.ports.admin, kafka]);
    }
    cluster.start_all();
    cluster.create_topic(2).await;
    append(&cluster, 10).await;
    let pids: Vec<u32> = cluster.pids();

    let send_all = |port| Vec::from_iter(garbage().iter().map(|bytes| send_bytes(port, bytes)));
    let senders = Vec::from_iter(ports.into_iter().map(|port| thread::spawn(move || send_all(port))));
    let open = Vec::from_iter(senders.into_iter().map(|sender| sender.join().unwrap()));
    append(&cluster, 10).await;
    drop(open);

    for node in &mut cluster.nodes {
        node.assert_alive();
        node.wait_ready();
        // The nodes keep their connections, so appends do not show that this port still works.
        let mut preface = [0; PEER_PREFACE.len()];
        let answered = TcpStream::connect(("127.0.0.1", node.ports.peer)).and_then(|mut stream| {
            stream.set_read_timeout(Some(TEST_TIMEOUT))?;
            stream.read_exact(&mut preface)
        });
        assert!(answered.is_ok() && preface == PEER_PREFACE, "node {} accepts no peers: {answered:?}", node.id);
    }
    assert_eq!(pids, cluster.pids());
    append(&cluster, 10).await;
    // Nodes recognize each other by the id of the cluster, so a node does not tell it to everybody.
    let (status, text) = http_get(cluster.nodes[0].ports.http, "/").expect("an answer");
    assert!(status == 200 && text.contains("node 1") && !text.contains(&cluster.id.to_string()), "{text}");
    cluster.shut_down();
}

/// Inputs that no port expects.
fn garbage() -> Vec<Vec<u8>> {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    // Pseudo-random bytes, the same in every run.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let noise: Vec<u8> = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    })
    .take(64 << 10)
    .collect();
    vec![
        Vec::new(),
        vec![0; 4096],
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        b"GET /../../etc/passwd HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        // The beginning of a TLS handshake.
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        PREFACE.to_vec(),
        [PREFACE, &noise].concat(),
        // The header of a 16 MiB frame, without the frame.
        [PREFACE, b"\xff\xff\xff\x00\x00\x00\x00\x00\x01"].concat(),
        // Valid settings, then a request whose message has a declared length of 4 GiB.
        [PREFACE, b"\x00\x00\x00\x04\x00\x00\x00\x00\x00", b"\x00\x00\x05\x00\x01\x00\x00\x00\x01\x00\xff\xff\xff\xff"]
            .concat(),
        // Packets of a node: one with an impossible length, and one of 256 bytes that cannot be decoded.
        [PEER_PREFACE, &u32::MAX.to_le_bytes()].concat(),
        [PEER_PREFACE, &256_u32.to_le_bytes(), &noise].concat(),
        // A Kafka request of 256 bytes.
        [&256_u32.to_be_bytes(), &noise[..]].concat(),
        noise,
    ]
}

/// Writes the bytes, waits up to 20 ms for an answer, and returns the open connection.
fn send_bytes(port: u16, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a node listens");
    stream.set_write_timeout(Some(TEST_TIMEOUT)).expect("a sane time");
    stream.set_read_timeout(Some(Duration::from_millis(20))).expect("a sane time");
    match stream.write_all(bytes) {
        Ok(()) => {}
        // The node may close the connection before it has read everything.
        Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {}
        Err(error) => panic!("port {port}: {error}"),
    }
    // Any answer is fine, and so is none.
    let _ = stream.read(&mut [0; 4096]);
    stream
}
