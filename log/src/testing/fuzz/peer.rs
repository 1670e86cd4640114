//! Packets from other nodes: handshakes that are almost valid, requests to join, and arbitrary messages after them.
use super::{array, number, wal::on_node};
use crate::{
    address::NodeAddress,
    calls::Calls,
    cluster::{HostedPartitions, Members},
    config::Config,
    id::ClusterId,
    peer::{PeerDirectory, Peers},
    protocol, raft,
    server::{ServerContext, serve},
    timing::DiskTimeouts,
    vitals::{Budget, Processes, Vitals},
    wal::{Identity, Wal, WalOptions},
    world::{Connection, Halter, NetError},
};
use arbitrary::Unstructured;
use corduroy_proto::{
    packet::{self, MAX_ELEMENTS},
    v1::{
        AppendBatch, Handshake, Hello, JoinCheck, JoinRequest, NodeRegistered, Packet, PeerMessage, peer_message::Body,
    },
};
use futures::{StreamExt as _, stream};
use prost::Message as _;
use std::{path::Path, sync::Arc};
use tokio::sync::mpsc;

const DIR: &str = "/data";
const CLUSTER: ClusterId = ClusterId([1; 16]);
/// Maximum size of a packet in the input, in bytes. This value itself selects a packet from [`repeated_piece`].
const MAX_LEN: usize = 512;
/// Bytes of a repeated piece. Without a limit, decoding them would need more memory than a fuzzer may allocate.
const REPEATED_LEN: usize = 2 << 20;

/// Plays a peer that connects, sends a handshake or asks to join, and then sends messages.
pub fn peer(data: &[u8]) {
    let mut input = Unstructured::new(data);
    let first = first_message(&mut input);
    let packets: Vec<Packet> = std::iter::from_fn(|| packet(&mut input)).collect();
    for packet in &packets {
        let again = packet::decode(packet.encode_to_vec().into()).expect("an encoded packet decodes");
        assert_eq!(&again, packet);
        let inside = packet.messages.iter().filter_map(|message| message.body.as_ref()).map(element_count);
        assert!(packet.messages.len() + inside.sum::<usize>() <= MAX_ELEMENTS, "a packet has too many elements");
        packet.messages.iter().filter_map(appended).for_each(check_append);
    }
    let (to, welcome) = match &first {
        Body::Hello(hello) => (hello.to, hello.handshake.clone().unwrap_or_default()),
        _ => (0, Handshake::default()),
    };
    let valid = to == 1
        && welcome.protocol <= protocol::LATEST
        && welcome.protocol_max >= protocol::OLDEST
        && welcome.cluster_id[..] == CLUSTER.0
        && [2, 3].contains(&welcome.node)
        && welcome.incarnation.len() == 16;
    on_node(move |sim| async move {
        let disk = sim.env(1).disk;
        let (identity, _lock) = Identity::open(&*disk, Path::new(DIR), CLUSTER, 1, [7; 16]).expect("the disk is empty");
        let options = WalOptions {
            dir: DIR.into(),
            cluster: CLUSTER,
            node: 1,
            segment_bytes: 16 << 10,
            commit_bytes: 4 << 10,
            hot_tail_bytes: 4 << 10,
            hot_tail_total_bytes: 4 << 10,
            index_cache_bytes: 256,
            supply: None,
            halter: Halter::default(),
        };
        let wal = Wal::open(&disk, options).expect("the disk is empty");
        let map = Arc::default();
        let members = |ids: &[u64]| {
            let nodes = ids.iter().map(|id| NodeAddress::new(*id, format!("node-{id}"))).collect();
            Members::new(&Config::new(DIR, CLUSTER, 1, nodes), None, Arc::clone(&map))
        };
        let directory = PeerDirectory::new(&identity, 70, protocol::LATEST, members(&[1, 2, 3]), wal.clone());

        let sent: u64 = packets.iter().map(|packet| packet.messages.len() as u64).sum();
        let opening = Packet { messages: vec![PeerMessage { body: Some(first.clone()) }], confirmed: 0 };
        let incoming = stream::iter([opening].into_iter().chain(packets).map(Ok::<_, NetError>)).boxed();
        let (outgoing, mut answers) = mpsc::channel(1 << 10);
        let vitals = Arc::new(Vitals::new(
            wal.clone(),
            sim.env(1).clock,
            DiskTimeouts::default(),
            [2, 3].into_iter(),
            Arc::default(),
        ));
        let received = Budget::new(1 << 20);
        let hosted = Arc::new(HostedPartitions::default());
        let processes = Arc::new(Processes::new(1));
        let peers =
            Peers::start(&sim.env(1).net, &directory, &vitals, &processes, hosted.on_connect(), members(&[1]), false);
        let serving = ServerContext {
            directory: directory.clone(),
            map: map.clone(),
            hosted,
            vitals,
            processes,
            peers,
            received,
            calls: Calls::default(),
            audit: Default::default(),
            refusals: Default::default(),
            controller: Default::default(),
            admission_lock: Default::default(),
            announcers: Default::default(),
        };
        serve(Connection { outgoing, incoming, peer: None }, Arc::new(serving)).await;

        let answer = answers.recv().await.expect("every handshake is answered");
        assert_eq!(answer.messages.len(), 1, "a handshake is answered by one message");
        match &answer.messages[0].body {
            Some(Body::JoinCheck(check)) => {
                assert!(matches!(first, Body::JoinCheck(_)) && check.node == 1 && check.incarnation.is_empty());
            }
            Some(Body::Welcome(_)) => assert!(valid, "an invalid handshake was accepted"),
            Some(Body::Refused(refused)) => assert!(!valid, "a valid handshake was refused: {}", refused.detail),
            other => panic!("unexpected answer to a handshake: {other:?}"),
        }
        let mut answered = 0;
        while let Some(packet) = answers.recv().await {
            answered += packet.messages.len() as u64;
        }
        assert!(answered <= sent, "{answered} answers to {sent} messages");
        assert!(valid || answered == 0, "messages after an invalid handshake were answered");
        // The same data as an answer to a call of this node: it must not accept itself.
        let caller_accepts = directory.check_welcome(welcome.node, &welcome).await.is_ok();
        assert!(!caller_accepts || valid || welcome.node != 1, "this node accepted itself as a peer");
        assert_eq!(
            wal.peers().iter().filter(|peer| peer.node == 1).count(),
            0,
            "this node is in its own list of peers"
        );
        wal.close().await;
    });
}

/// A valid handshake, one with a wrong field, or the question of a node that is not a member.
fn first_message(input: &mut Unstructured<'_>) -> Body {
    let mut handshake = Handshake {
        protocol: protocol::OLDEST,
        protocol_max: protocol::OLDEST,
        cluster_id: CLUSTER.0.to_vec().into(),
        node: 2,
        incarnation: vec![5; 16].into(),
        boot_epoch: u64::from_le_bytes(array(input)),
        confirmed: u64::from_le_bytes(array(input)),
        run: u64::from_le_bytes(array(input)),
        joined: false,
    };
    let mut to = 1;
    match number(input, 12) {
        0 => handshake.protocol = protocol::OLDEST - 1 + number(input, 4) as u32,
        1 => handshake.cluster_id = blob(input, 40).into(),
        2 => handshake.node = number(input, 6) as u64,
        3 => handshake.incarnation = blob(input, 40).into(),
        4 => to = number(input, 6) as u64,
        5 => return Body::Hello(Hello { handshake: None, to, address: String::new() }),
        7 => {
            let protocol = protocol::OLDEST - 1 + number(input, 4) as u32;
            let node = NodeRegistered { incarnation: blob(input, 40).into(), ..NodeRegistered::default() };
            return Body::Join(JoinRequest {
                protocol,
                protocol_max: protocol,
                cluster_id: handshake.cluster_id,
                node: Some(node),
            });
        }
        8 => return Body::JoinCheck(JoinCheck { incarnation: blob(input, 40).into(), node: 0 }),
        _ => {}
    }
    Body::Hello(Hello { handshake: Some(handshake), to, address: String::new() })
}

fn blob(input: &mut Unstructured<'_>, most: usize) -> Vec<u8> {
    let len = number(input, most).min(input.len());
    input.bytes(len).unwrap_or_default().to_vec()
}

/// The next packet of the input, if it decodes.
fn packet(input: &mut Unstructured<'_>) -> Option<Packet> {
    if input.is_empty() {
        return None;
    }
    let len = 1 + number(input, MAX_LEN);
    let bytes = match len {
        MAX_LEN => repeated_piece(input),
        _ => input.bytes(len.min(input.len())).ok()?.to_vec(),
    };
    packet::decode(bytes.into()).ok()
}

/// A few bytes repeated up to [`REPEATED_LEN`]: as messages, or as the fields of an append or of heartbeats.
fn repeated_piece(input: &mut Unstructured<'_>) -> Vec<u8> {
    let around: &[u8] = [&[][..], &[5, 1], &[12, 1]][number(input, 3)];
    let piece = blob(input, 32);
    let mut bytes = piece.repeat(REPEATED_LEN / piece.len().max(1));
    for field in around {
        let mut outer = vec![field << 3 | 2];
        prost::encode_length_delimiter(bytes.len(), &mut outer).expect("a vector grows");
        outer.append(&mut bytes);
        bytes = outer;
    }
    bytes
}

fn appended(message: &PeerMessage) -> Option<&AppendBatch> {
    match message.body.as_ref()? {
        Body::Append(append) => Some(append),
        _ => None,
    }
}

/// Number of elements in the repeated fields of a message.
fn element_count(body: &Body) -> usize {
    match body {
        Body::Append(append) => append.entries.len(),
        Body::Heartbeats(heartbeats) => heartbeats.beats.len(),
        Body::HeartbeatAcks(answers) => answers.acks.len(),
        Body::Gone(gone) => gone.processes.len() + gone.logs.len(),
        Body::Join(request) => request.node.as_ref().map_or(0, |node| node.services.len()),
        Body::Joined(joined) => joined.nodes.iter().map(|node| 1 + node.services.len()).sum(),
        _ => 0,
    }
}

/// Converts an append as the node does before Raft sees it: only entries with valid checksums may pass.
fn check_append(append: &AppendBatch) {
    let intact = append.entries.iter().all(|entry| crc32c::crc32c(&entry.payload) == entry.crc);
    if raft::to_append_request(append.clone()).is_ok() {
        assert!(intact, "an entry with a wrong checksum was accepted");
    }
}
