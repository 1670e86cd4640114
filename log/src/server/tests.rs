//! The called side without Raft: an append stays unacknowledged until the test acknowledges it.
use super::*;
use crate::{
    address::NodeAddress,
    batch::Batch,
    calls::Calls,
    cluster::Members,
    config::Config,
    connection_audit::{ConnectionAudit, WARNING_INTERVAL},
    id::ClusterId,
    limits::Limits,
    peer::connect,
    protocol,
    testing::Sim,
    timing::DiskTimeouts,
    wal::{Identity, Wal, WalOptions},
    world::{Halter, Purpose},
};
use bytes::Bytes;
use corduroy_proto::{
    NewRecord, Timestamp,
    v1::{NodeJoined, NodeRegistered, NodeRemoved, Packet, PeerMessage, cluster_event::Event},
};
use futures::{future, stream};
use std::{assert_matches, path::Path};
use tokio::sync::mpsc;

const BUDGET: u64 = 10_000;
const STREAM: u64 = 5;
const CLUSTER: ClusterId = ClusterId([1; 16]);

/// Node 1 of a cluster with these nodes.
fn members(nodes: &[NodeId], map: &Arc<ClusterMap>) -> Arc<Members> {
    let nodes = nodes.iter().map(|id| NodeAddress::new(*id, format!("node-{id}"))).collect();
    Members::new(&Config::new("/data", CLUSTER, 1, nodes), None, map.clone())
}

/// A node that has received no entries.
fn node(sim: &Sim) -> Arc<ServerContext> {
    let disk = sim.env(1).disk;
    let dir = Path::new("/data");
    let cluster = CLUSTER;
    let (identity, _lock) = Identity::open(&*disk, dir, cluster, 1, [7; 16]).unwrap();
    let options = WalOptions {
        dir: dir.into(),
        cluster,
        node: 1,
        segment_bytes: 16 << 10,
        commit_bytes: 4 << 10,
        hot_tail_bytes: 4 << 10,
        hot_tail_total_bytes: 4 << 10,
        index_cache_bytes: 256,
        supply: None,
        halter: Halter::default(),
    };
    let wal = Wal::open(&disk, options).unwrap();
    let map = Arc::default();
    let directory = PeerDirectory::new(&identity, 70, crate::protocol::LATEST, members(&[1, 2, 3], &map), wal.clone());
    let vitals =
        Arc::new(Vitals::new(wal, sim.env(1).clock, DiskTimeouts::default(), [2, 3].into_iter(), Arc::default()));
    let hosted = Arc::new(HostedPartitions::default());
    let processes = Arc::new(Processes::new(1));
    let received = Budget::new(BUDGET);
    let alone = members(&[1], &map);
    let peers = Peers::start(&sim.env(1).net, &directory, &vitals, &processes, hosted.on_connect(), alone, false);
    Arc::new(ServerContext {
        directory,
        map,
        hosted,
        vitals,
        processes,
        peers,
        received,
        calls: Calls::default(),
        audit: ConnectionAudit::default(),
        refusals: Mutex::default(),
        controller: OnceLock::new(),
        admission_lock: tokio::sync::Mutex::default(),
        announcers: Announcers::default(),
    })
}

/// The answer to the first message of a connection.
async fn answer_to(serving: &Arc<ServerContext>, first: Body, peer: Option<NodeId>) -> Body {
    let (outgoing, mut answers) = mpsc::channel(1);
    let incoming = stream::iter([Ok(handshake_packet(first))]).boxed();
    serve(Connection { outgoing, incoming, peer }, serving.clone()).await;
    first_message(answers.recv().await.map(Ok)).unwrap()
}

/// A hello of node 2 to node 1.
fn hello(serving: &ServerContext, incarnation: u8) -> Body {
    let incarnation = vec![incarnation; 16].into();
    let handshake = pb::Handshake { node: 2, incarnation, run: 71, ..serving.directory.handshake() };
    Body::Hello(pb::Hello { handshake: Some(handshake), to: 1, address: String::new() })
}

/// A stream whose appends go to `received`, and are never answered.
fn stream_to(received: mpsc::UnboundedSender<ReceivedAppend>) -> ReplicationStream {
    let handle = Box::new(move |append| {
        received.send(append).ok();
        future::pending().boxed()
    });
    let appends = Arc::new(PendingAppends::new());
    let pending = Budget::new(MAX_PENDING_APPENDS);
    ReplicationStream { partition: PartitionId::CLUSTER, handle, appends, pending }
}

/// A connection with one open stream.
struct TestConnection {
    caller: Caller,
    /// What Raft would receive.
    received: mpsc::UnboundedReceiver<ReceivedAppend>,
    answers: mpsc::Receiver<Packet>,
}

impl TestConnection {
    fn new(serving: &Arc<ServerContext>) -> Self {
        let (outgoing, answers) = mpsc::channel(16);
        let feeder = FeedServer::new(serving.hosted.clone(), serving.directory.clone(), outgoing.clone());
        let outbox = Outbox::start(outgoing, serving.directory.clone());
        let (appends, received) = mpsc::unbounded_channel();
        let streams = BTreeMap::from([(STREAM, stream_to(appends))]);
        let responder = Responder { outbox };
        let requests = Budget::new(MAX_REQUESTS);
        let caller =
            Caller { number: 0, peer: 2, answers: responder, streams, feeder, requests, serving: serving.clone() };
        TestConnection { caller, received, answers }
    }

    /// Marks the oldest append as written to disk.
    fn settle(&mut self) {
        drop(self.received.try_recv().expect("an append was received"));
    }

    /// Why the stream failed.
    async fn failure(&mut self) -> String {
        let message = self.answers.recv().await.expect("a response").messages.remove(0);
        match message.body {
            Some(Body::AppendAck(AppendAck { stream: STREAM, outcome: Some(Outcome::Failed(why)), .. })) => why,
            other => panic!("expected a failed stream, got {other:?}"),
        }
    }
}

/// An append of one batch of about this many bytes.
fn append(bytes: usize) -> AppendBatch {
    let batch = Batch::encode(&[NewRecord::new(vec![b'x'; bytes])], &Limits::default(), Timestamp(1)).unwrap();
    let kind = pb::EntryKind::Batch.into();
    let entry = pb::Entry { term: 1, index: 0, kind, payload: batch.bytes().clone(), crc: batch.crc() };
    AppendBatch { stream: STREAM, entries: vec![entry], ..AppendBatch::default() }
}

#[test]
fn refused_connections_are_logged_once_a_minute() {
    let sim = Sim::seed(1);
    sim.run(async {
        let serving = node(&sim);
        for _ in 0..3 {
            let (outgoing, _answers) = mpsc::channel(1);
            serve(Connection { outgoing, incoming: stream::empty().boxed(), peer: None }, serving.clone()).await;
        }
        sim.sleep(WARNING_INTERVAL).await;
        let mut refusals = serving.refusals.lock().unwrap();
        assert_eq!(refusals.record(), Some(3), "two that were not logged, and this one");
        assert_eq!(refusals.record(), None);
    });
}

/// The second hello has another data directory than node 2. From node 2 itself, it would cost the node its data.
#[test]
fn hello_that_names_another_node_than_the_proven_one_is_refused() {
    let sim = Sim::seed(3);
    sim.run(async {
        let serving = node(&sim);
        let call = async |proven, incarnation| answer_to(&serving, hello(&serving, incarnation), Some(proven)).await;
        assert_matches!(call(2, 5).await, Body::Welcome(_));
        for incarnation in [5, 6] {
            let Body::Refused(refused) = call(3, incarnation).await else { panic!("node 3 was accepted as node 2") };
            assert_eq!((refused.refusal(), &*refused.detail), (pb::Refusal::UnknownNode, "node 3 claims to be node 2"));
        }
        assert_eq!(serving.refusals.lock().unwrap().record(), None, "a refusal was logged before");
    });
}

#[test]
fn caller_sends_nothing_to_another_node_than_the_dialled_one() {
    let sim = Sim::seed(4);
    sim.run(async {
        let mut listener = sim.env(2).net.listen("two", ConnectionAudit::default()).await.unwrap();
        let node = node(&sim);
        let to = NodeAddress::new(3, "two");
        let error = connect(node.peers.router(), &node.directory, &to, Purpose::Bulk).await.unwrap_err();
        assert_eq!(error.text, "node 2 is at the address of node 3: check the configured addresses");
        let received = listener.recv().await.unwrap().incoming.next().await;
        assert!(!matches!(received, Some(Ok(_))), "{received:?}");
    });
}

/// Removes node 2, whose incarnation is 5, from the cluster map.
fn remove_node_2(map: &ClusterMap) {
    let node = |id, incarnation: u8| NodeRegistered {
        id,
        incarnation: vec![incarnation; 16].into(),
        peer: "two".into(),
        ..NodeRegistered::default()
    };
    let successor = NodeJoined { node: Some(node(0, 6)), replaces: 2, least_id: 4 };
    map.get().apply(0, Event::NodeRegistered(node(2, 5)));
    map.get().apply(1, Event::NodeJoined(successor));
    map.get().apply(2, Event::NodeRemoved(NodeRemoved { id: 2, time: 7 }));
    assert!(map.get().removed.contains_key(&2));
}

#[test]
fn removed_node_is_refused_with_a_proof() {
    let sim = Sim::seed(5);
    sim.run(async {
        let serving = node(&sim);
        assert_matches!(answer_to(&serving, hello(&serving, 5), None).await, Body::Welcome(_));
        remove_node_2(&serving.map);
        let Body::Refused(refused) = answer_to(&serving, hello(&serving, 5), None).await else { panic!("accepted") };
        let detail = "node 2 has left the cluster; its directory may be deleted";
        assert_eq!((refused.refusal(), &*refused.detail), (pb::Refusal::Removed, detail));
        assert_eq!(refused.proof.len(), 32);
    });
}

#[test]
fn member_answers_a_join_check_and_admits_nobody_while_it_starts() {
    let sim = Sim::seed(6);
    sim.run(async {
        let serving = node(&sim);
        let check = answer_to(&serving, Body::JoinCheck(JoinCheck::default()), None).await;
        assert_eq!(check, Body::JoinCheck(JoinCheck { node: 1, ..JoinCheck::default() }));
        let refusal = async |protocol, cluster: u8, incarnation: &'static [u8]| {
            let node = Some(NodeRegistered { incarnation: incarnation.into(), ..NodeRegistered::default() });
            let request =
                pb::JoinRequest { protocol, protocol_max: protocol, cluster_id: vec![cluster; 16].into(), node };
            match answer_to(&serving, Body::Join(request), None).await {
                Body::Refused(refused) => refused.refusal(),
                other => panic!("expected a refusal, got {other:?}"),
            }
        };
        assert_eq!(refusal(protocol::OLDEST, 1, &[5; 16]).await, pb::Refusal::Unavailable);
        assert_eq!(refusal(protocol::LATEST + 1, 1, &[5; 16]).await, pb::Refusal::WrongProtocol);
        assert_eq!(refusal(protocol::OLDEST, 2, &[5; 16]).await, pb::Refusal::WrongCluster);
        assert_eq!(refusal(protocol::OLDEST, 1, &[5; 15]).await, pb::Refusal::NotAdmitted);
    });
}

fn matched() -> Outcome {
    Outcome::Matched(pb::Matched::default())
}

/// tokio lets a task send 128 messages at a time.
#[tokio::test]
async fn many_appends_that_arrive_together_stay_in_order() {
    let appends = PendingAppends::new();
    let (raft, mut at_raft) = mpsc::channel(MAX_PENDING_APPENDS as usize);
    for append in 0..MAX_PENDING_APPENDS {
        let raft = raft.clone();
        let outcome = async move { raft.send(append).await.map(|()| matched()).unwrap() };
        assert!(appends.push(outcome.boxed(), false));
    }
    for append in 0..MAX_PENDING_APPENDS {
        assert_eq!(at_raft.try_recv(), Ok(append));
    }
    let ack = poll_fn(|cx| appends.poll_ack(cx)).await;
    assert_eq!(ack, Some((MAX_PENDING_APPENDS, matched())), "one ack answers all");
}

#[test]
fn append_without_ack_is_answered_with_the_next() {
    let appends = PendingAppends::new();
    let next_ack = || poll_fn(|cx| appends.poll_ack(cx)).now_or_never();
    assert!(appends.push(future::pending().boxed(), true));
    assert_eq!(next_ack(), None);
    assert!(appends.push(future::ready(matched()).boxed(), false));
    assert_eq!(next_ack(), Some(Some((2, matched()))));
    appends.close();
    assert_eq!(next_ack(), Some(None));
    assert!(!appends.push(future::ready(matched()).boxed(), false), "nothing may follow the end");
}

#[test]
fn stream_above_the_limit_of_a_connection_is_refused() {
    let sim = Sim::seed(2);
    sim.run(async {
        let mut connection = TestConnection::new(&node(&sim));
        let (received, _) = mpsc::unbounded_channel();
        connection.caller.streams.extend((100..).take(MAX_STREAMS - 1).map(|id| (id, stream_to(received.clone()))));
        connection.caller.handle(Body::AppendOpen(pb::AppendOpen { stream: STREAM, partition: 1 }));
        assert_eq!(connection.failure().await, format!("busy: {MAX_STREAMS} streams are open on this connection"));
    });
}

/// On an idle connection, a message does not wait for the task that packs others.
#[test]
fn message_on_idle_connection_is_sent_at_once_and_later_ones_together() {
    let sim = Sim::seed(0);
    sim.run(async {
        let mut connection = TestConnection::new(&node(&sim));
        for id in 0..10 {
            connection.caller.answers.respond(id, peer_response::Body::Answer(Bytes::new()));
        }
        let first = connection.answers.try_recv().expect("it was sent by the call itself");
        let others = connection.answers.recv().await.expect("a packet");
        assert_eq!((first.messages.len(), others.messages.len()), (1, 9));
        let id = |message: PeerMessage| match message.body {
            Some(Body::Response(response)) => response.id,
            other => panic!("expected a response, got {other:?}"),
        };
        assert!(first.messages.into_iter().chain(others.messages).map(id).eq(0..10));
    });
}

/// A packet above 16 MiB would close the connection.
#[test]
fn large_responses_are_sent_in_packets_of_their_own() {
    let sim = Sim::seed(0);
    sim.run(async {
        let mut connection = TestConnection::new(&node(&sim));
        for id in 0..20 {
            connection.caller.answers.respond(id, peer_response::Body::Answer(vec![0; 1 << 20].into()));
        }
        for _ in 0..20 {
            assert_eq!(connection.answers.recv().await.expect("a packet").messages.len(), 1);
        }
    });
}

/// R65: each connection is far below its own limit.
#[test]
fn append_with_a_gap_does_not_reach_raft() {
    let sim = Sim::seed(0);
    sim.run(async {
        let mut connection = TestConnection::new(&node(&sim));
        connection
            .caller
            .handle(Body::Append(AppendBatch { prev: Some(pb::LogId { term: 1, index: 7 }), ..append(1) }));
        assert!(connection.failure().await.contains("does not follow"));
        assert!(connection.received.try_recv().is_err());
    });
}

#[test]
fn received_bytes_are_bounded_over_all_connections() {
    let sim = Sim::seed(0);
    sim.run(async {
        let serving = node(&sim);
        let mut connections: Vec<TestConnection> = (0..4).map(|_| TestConnection::new(&serving)).collect();
        for connection in &mut connections {
            connection.caller.handle(Body::Append(append(3000)));
        }
        let used = serving.received.used();
        assert!((9000..=BUDGET).contains(&used), "expected three of four appends, got {used} bytes");
        let why = connections[3].failure().await;
        assert_eq!(why, format!("busy: {used} bytes are not on disk yet, the limit is {BUDGET}"));
        assert!(connections[3].received.try_recv().is_err(), "a refused append must not reach Raft");
        assert!(connections[3].caller.streams.is_empty(), "the stream must close, since nothing may follow a gap");
        // What reaches the disk makes room for any connection.
        connections[1].settle();
        connections[3] = TestConnection::new(&serving);
        connections[3].caller.handle(Body::Append(append(3000)));
        assert_eq!(serving.received.used(), used);
        for waiting in [0, 2, 3] {
            connections[waiting].settle();
        }
        assert_eq!(serving.received.used(), 0);
        // A lost connection returns its permits.
        connections[0].caller.handle(Body::Append(append(3000)));
        assert!(serving.received.used() > 0);
        connections.clear();
        assert_eq!(serving.received.used(), 0);
    });
}
