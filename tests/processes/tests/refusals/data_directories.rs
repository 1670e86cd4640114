//! Data directories that a node must refuse: one that is not its own, one in use, and its own if it lacks data that the
//! node has confirmed.
use super::{append, assert_output, exit, start_and_wait, start_with_and_wait};
use crate::harness::{AssertExit as _, AssertNode as _, Cluster, NodeProcess, Ports, free_ports, run};
use std::{fs, path::Path};
use uuid::Uuid;

#[test]
fn directory_with_other_files_is_refused_and_left_unchanged() {
    let mut cluster = Cluster::configured();
    let data = cluster.node(1).data.clone();
    fs::create_dir(&data).expect("a temporary folder");
    fs::write(data.join("thesis.tex"), "chapter 1").expect("a temporary file");
    let ended = start_and_wait(cluster.node(1));
    let sentence = format!("WRONG_IDENTITY: {} is not a Corduroy data directory", data.display());
    ended.assert(exit::WRONG_IDENTITY, &[&sentence]);
    assert_eq!(names(&data), ["thesis.tex"]);
    assert_eq!(fs::read_to_string(data.join("thesis.tex")).expect("still there"), "chapter 1");
}

#[test]
fn data_directory_of_another_node_is_refused() {
    let mut cluster = Cluster::configured();
    open_once(cluster.node(1));
    let id = cluster.id;
    let foreign = cluster.node(1).data.clone();
    let node = cluster.node(2);
    fs::rename(&foreign, &node.data).expect("both are in the same folder");
    let data = node.data.display().to_string();
    let sentence = format!("WRONG_IDENTITY: {data} belongs to node 1 of cluster {id}, this is node 2 of cluster {id}");
    start_and_wait(node).assert(exit::WRONG_IDENTITY, &[&sentence]);
}

#[test]
fn data_directory_of_another_cluster_is_refused() {
    let mut cluster = Cluster::configured();
    open_once(cluster.node(1));
    let id = cluster.id;
    let other = Uuid::new_v4();
    let node = cluster.node(1);
    let data = node.data.display().to_string();
    let ended = start_with_and_wait(node, &["--cluster-id", &other.to_string()]);
    let sentence =
        format!("WRONG_IDENTITY: {data} belongs to node 1 of cluster {id}, this is node 1 of cluster {other}");
    ended.assert(exit::WRONG_IDENTITY, &[&sentence]);
    // The owner can still open it.
    open_once(cluster.node(1));
}

#[test]
fn data_directory_in_use_is_refused_to_second_node_and_dump() {
    let mut cluster = Cluster::configured();
    cluster.start_all();
    let data = cluster.node(1).data.clone();
    let sentence = format!("the data directory {} is in use by another process", data.display());

    let mut second = NodeProcess::new(1, free_ports(), cluster.dir());
    second.program = Some(crate::harness::CORDUROY.into());
    second.is_standalone = true;
    let at = |port: u16| format!("127.0.0.1:{port}");
    let Ports { http, grpc, peer, admin } = second.ports;
    // The same node with the same directory. Its ports are free, so only the directory can be refused.
    let peers = format!("1={},2={},3={}", at(peer), at(cluster.node(2).ports.peer), at(cluster.node(3).ports.peer));
    let (http, grpc, admin) = (at(http), at(grpc), at(admin));
    let flags = ["--peers", &peers, "--listen-http", &http, "--listen-grpc", &grpc, "--listen-admin", &admin];
    second.start_with(&flags);
    second.wait().assert(exit::START, &[&sentence]);

    let dumped = run(["dump", "--data", &data.display().to_string(), "_cluster/0"]);
    assert_output(&dumped, exit::START, &sentence);
    cluster.node(1).assert_alive();
    cluster.node(1).wait_ready();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_wiped_data_directory_halts_and_others_continue() {
    let mut cluster = Cluster::start();
    cluster.create_topic(2).await;
    append(&cluster, 10).await;
    stop(cluster.node(2));
    fs::remove_dir_all(&cluster.node(2).data).expect("the node has stopped");
    let ended = start_and_wait(cluster.node(2));
    ended.assert(exit::DATA_LOSS, &["DATA_LOSS", "node 2 is known with another data directory"]);
    // The refused start must not have left anything that a second one would accept.
    let ended = start_and_wait(cluster.node(2));
    ended.assert(exit::DATA_LOSS, &["DATA_LOSS"]);
    append(&cluster, 10).await;
    replace_as_advised(cluster.node(2), &ended.log);
    assert_cluster_continues(&mut cluster, &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restored_from_old_backup_halts_and_others_continue() {
    // Two starts since the copy was taken: the peers know a later boot epoch than the next one of the copy.
    restore_from_copy(2, "node 2 had boot epoch").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restored_to_its_last_boot_epoch_halts() {
    // One start since the copy was taken: the restored directory starts with the same boot epoch. Peers notice that it
    // lacks frames that it has confirmed or, if it has written as many again before the handshake, that another process
    // has used this epoch.
    restore_from_copy(1, "node 2 ").await;
}

/// Copies the directory of node 2, starts the node `times` times with new appends each time, and restores the copy.
/// Asserts that the node halts with `sentence` in its error.
async fn restore_from_copy(times: u32, sentence: &str) {
    let mut cluster = Cluster::start();
    cluster.create_topic(2).await;
    append(&cluster, 10).await;
    stop(cluster.node(2));
    let data = cluster.node(2).data.clone();
    let backup = cluster.dir().join("backup");
    copy(&data, &backup);
    for _ in 0..times {
        cluster.node(2).start();
        cluster.node(2).wait_ready();
        append(&cluster, 10).await;
        stop(cluster.node(2));
    }
    fs::remove_dir_all(&data).expect("the node has stopped");
    copy(&backup, &data);
    let ended = start_and_wait(cluster.node(2));
    ended.assert(exit::DATA_LOSS, &["DATA_LOSS", sentence, "is an older copy"]);
    // Further starts are refused before the node contacts a peer.
    for _ in 0..2 {
        let ended = start_and_wait(cluster.node(2));
        ended.assert(exit::DATA_LOSS, &["DATA_LOSS", "was refused before", sentence]);
    }
    assert_cluster_continues(&mut cluster, &[1, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_log_or_without_identity_halts() {
    let mut cluster = Cluster::start();
    cluster.create_topic(2).await;
    stop(cluster.node(3));
    let data = cluster.node(3).data.clone();
    let wal = data.join("wal");

    fs::rename(&wal, cluster.dir().join("wal-aside")).expect("the same file system");
    let ended = start_and_wait(cluster.node(3));
    ended.assert(exit::DATA_LOSS, &["DATA_LOSS", "belongs to a node that has joined its cluster, and holds no log"]);

    let _ = fs::remove_dir_all(&wal);
    fs::rename(cluster.dir().join("wal-aside"), &wal).expect("the same file system");
    for copy in 1..=3 {
        fs::remove_file(data.join(format!("identity.{copy}"))).expect("three copies");
    }
    fs::create_dir_all(data.join("app")).expect("the directory of read models");
    let ended = start_and_wait(cluster.node(3));
    ended.assert(exit::DATA_LOSS, &["DATA_LOSS", "holds a log but no identity"]);
    assert_cluster_continues(&mut cluster, &[1, 2]).await;
}

/// Starts one node until it has opened its directory, and stops it cleanly.
fn open_once(node: &mut NodeProcess) {
    node.start();
    node.wait_open();
    stop(node);
}

fn stop(node: &mut NodeProcess) {
    node.terminate();
    node.wait().assert(0, &[]);
}

/// Does what a node has printed when it halted: renames its directory, and starts a new node in its place.
fn replace_as_advised(node: &mut NodeProcess, output: &str) {
    let data = node.data.display();
    assert!(output.contains(&format!("\n    mv {data} {data}.damaged && ")), "{output}");
    let (_, flags) = output.split_once(" --join ").expect("the command has this flag");
    let (flags, _) = flags.split_once(" --data ").expect("the command has this flag");
    node.join = Some(format!("--join {flags}").split(' ').map(str::to_owned).collect());
    fs::rename(&node.data, node.data.with_extension("damaged")).expect("the same file system");
    node.start();
    node.wait_ready();
    let log = node.log_of_run();
    assert!(log.contains("in place of node 2"), "{log}");
}

/// Asserts that these nodes run and are ready, and that appends succeed.
async fn assert_cluster_continues(cluster: &mut Cluster, nodes: &[u64]) {
    for id in nodes {
        cluster.node(*id).assert_alive();
        cluster.node(*id).wait_ready();
    }
    append(cluster, 10).await;
    cluster.shut_down();
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a folder");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("a name").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Copies a directory with all its contents.
fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new folder");
    for name in names(from) {
        let from = from.join(&name);
        let to = to.join(&name);
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(&from, &to).expect("a readable file");
        }
    }
}
