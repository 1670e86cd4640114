use super::*;

fn me() -> LocalIdentity {
    let identity = PeerIdentity { node: 1, incarnation: [1; 16], boot_epoch: 1, confirmed: 0 };
    LocalIdentity { cluster: ClusterId([1; 16]), identity, run: 70, joined: true, protocol: protocol::LATEST }
}

fn handshake() -> Handshake {
    Handshake {
        protocol: protocol::OLDEST,
        protocol_max: protocol::LATEST,
        cluster_id: vec![1; 16].into(),
        node: 2,
        incarnation: vec![5; 16].into(),
        boot_epoch: 1,
        confirmed: 0,
        run: 71,
        joined: true,
    }
}

type Peers = Mutex<BTreeMap<NodeId, PeerRecord>>;

fn check(known: &Peers, handshake: Handshake) -> Result<bool, Refusal> {
    let membership = match handshake.node {
        2 | 3 => Membership::Member,
        5 => Membership::Removed,
        6 => Membership::Newer,
        _ => Membership::Unknown,
    };
    let result = check_identity(&me(), membership, known, &handshake);
    result.map(|learned| learned.is_some()).map_err(|refused| refused.refusal())
}

#[test]
fn first_incarnation_of_node_is_kept() {
    let known = Peers::default();
    let another = Handshake { incarnation: vec![6; 16].into(), boot_epoch: 9, ..handshake() };
    assert_eq!(check(&known, handshake()), Ok(true), "new, must be saved");
    assert_eq!(check(&known, handshake()), Ok(false), "known");
    assert_eq!(check(&known, another), Err(Refusal::WrongIncarnation), "a lost disk");
    assert_eq!(check(&known, handshake()), Ok(false), "a refused handshake changes nothing");
}

#[test]
fn data_directory_restored_from_backup_is_refused() {
    let known = Peers::default();
    let boot =
        |boot_epoch, confirmed| Handshake { boot_epoch, confirmed, run: 1000 * boot_epoch + confirmed, ..handshake() };
    assert_eq!(check(&known, boot(7, 100)), Ok(true));
    assert_eq!(check(&known, boot(8, 150)), Ok(true), "a restart");
    assert_eq!(check(&known, boot(7, 200)), Err(Refusal::RolledBack), "an earlier boot");
    assert_eq!(check(&known, boot(9, 149)), Err(Refusal::RolledBack), "a later boot with less on disk");
    assert_eq!(check(&known, boot(9, 150)), Ok(true));
}

#[test]
fn handshakes_of_one_process_may_arrive_out_of_order() {
    let known = Peers::default();
    let of_run_5 = |confirmed| Handshake { boot_epoch: 3, confirmed, run: 5, ..handshake() };
    assert_eq!(check(&known, of_run_5(12)), Ok(true), "sent in response to a call");
    assert_eq!(check(&known, of_run_5(10)), Ok(false), "sent as the caller, a little earlier");
}

#[test]
fn second_process_with_same_boot_epoch_is_refused() {
    let known = Peers::default();
    let of = |run| Handshake { boot_epoch: 3, confirmed: 10, run, ..handshake() };
    assert_eq!(check(&known, of(5)), Ok(true));
    assert_eq!(check(&known, of(6)), Err(Refusal::RolledBack));
    // After a restart this node does not remember the accepted process, but it remembers the numbers.
    known.lock().unwrap().get_mut(&2).unwrap().run = None;
    assert_eq!(check(&known, Handshake { confirmed: 9, ..of(6) }), Err(Refusal::RolledBack));
    assert_eq!(check(&known, of(6)), Ok(false));
}

#[test]
fn newer_member_is_accepted_and_not_remembered() {
    let known = Peers::default();
    let newer = Handshake { node: 6, ..handshake() };
    assert_eq!(check(&known, newer.clone()), Ok(false));
    assert_eq!(check(&known, Handshake { incarnation: vec![6; 16].into(), ..newer.clone() }), Ok(false));
    assert!(known.lock().unwrap().is_empty());
    let configured = Handshake { joined: false, ..newer };
    assert_eq!(check(&known, configured), Err(Refusal::UnknownNode), "it asks whether its id is free");
}

#[test]
fn unknown_peers_are_refused_with_specific_reason() {
    let known = Peers::default();
    let refusal = |handshake| check(&known, handshake).unwrap_err();
    assert_eq!(refusal(Handshake { node: 4, ..handshake() }), Refusal::UnknownNode);
    assert_eq!(refusal(Handshake { node: 5, ..handshake() }), Refusal::Removed);
    assert_eq!(refusal(Handshake { node: 1, ..handshake() }), Refusal::UnknownNode, "another node uses this node's id");
    assert_eq!(refusal(Handshake { protocol: protocol::LATEST + 1, ..handshake() }), Refusal::WrongProtocol);
    assert_eq!(refusal(Handshake { incarnation: "short".into(), ..handshake() }), Refusal::WrongIncarnation);
    let other_cluster = Handshake { cluster_id: vec![2; 16].into(), ..handshake() };
    let other_cluster = check_identity(&me(), Membership::Member, &known, &other_cluster).unwrap_err();
    assert_eq!(other_cluster.refusal(), Refusal::WrongCluster);
    let detail = other_cluster.detail;
    assert!(detail.contains("02020202-0202") && !detail.contains("01010101-0101"), "own id in {detail}");
    assert!(known.lock().unwrap().is_empty());
}

/// F50.
#[test]
fn builds_need_one_protocol_version_in_common() {
    let accepts = |oldest, newest| check_protocol("node 2", oldest, newest).is_ok();
    assert!(accepts(protocol::LATEST, protocol::LATEST + 5) && accepts(0, protocol::OLDEST));
    assert!(!accepts(protocol::LATEST + 1, protocol::LATEST + 5) && !accepts(0, protocol::OLDEST - 1));
}
