//! A newcomer without a cluster. `tests/simulation/join.rs` has the tests with one.
use super::*;
use crate::{testing::Sim, world};

const CLUSTER: ClusterId = ClusterId([9; 16]);

fn request(contact: &str, peer: &str, listen: &str) -> JoinRequest {
    JoinRequest {
        dir: "/data".into(),
        cluster: CLUSTER,
        contacts: vec![contact.into()],
        address: NodeAddress::new(0, peer),
        listen: Some(listen.into()),
        zone: String::new(),
        services: Vec::new(),
    }
}

#[test]
fn waiting_newcomer_reports_the_reason_at_once_and_every_ten_seconds() {
    let sim = Sim::seed(6);
    sim.run(async {
        let env = sim.env(4);
        let waiting = sim.spawn_on(4, async move {
            let mut reports = Vec::new();
            let joining = join(request("node-1", "node-4", "node-4"), &env, |why| reports.push(why.to_owned()));
            assert!(world::timeout(Duration::from_secs(25), joining).await.is_err());
            reports
        });
        let reports = waiting.await.expect("it ends");
        assert_eq!(reports.len(), 3, "{reports:?}");
        assert!(reports[0].starts_with("none of node-1 answers (refused"), "{reports:?}");
    });
}

#[test]
fn member_needs_no_network_and_never_gets_a_second_id() {
    let sim = Sim::seed(7);
    sim.run(async {
        let env = sim.env(4);
        let dir = Path::new("/data");
        let (mut identity, lock) = Identity::open(&*env.disk, dir, CLUSTER, 3, [7; 16]).unwrap();
        drop(lock);
        let again = async || join(request("nowhere", "node-4", "node-4"), &env, |_| {}).await;
        let refused = again().await.unwrap_err().to_string();
        assert!(refused.starts_with("/data belongs to node 3, which was never part of its cluster"), "{refused}");
        identity.set_joined(&*env.disk, dir).unwrap();
        let member = JoinedNode { id: 3, incarnation: [7; 16], nodes: Vec::new() };
        assert_eq!(again().await.unwrap(), member);
    });
}

#[test]
fn damaged_file_counts_as_none() {
    let node = NodeRegistered { id: 4, incarnation: vec![7; 16].into(), ..NodeRegistered::default() };
    let saved = JoiningNode { cluster_id: vec![9; 16].into(), node: Some(node.clone()), nodes: vec![node] };
    let bytes = encode(&saved);
    assert_eq!(decode(&bytes), Some(saved));
    for at in 0..bytes.len() {
        assert_eq!(decode(&bytes[..at]), None, "cut to {at} bytes");
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert_eq!(decode(&flipped), None, "byte {at}");
    }
}
