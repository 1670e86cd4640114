//! Invalid configurations, data directories and requests are refused with one specific sentence and the documented exit
//! code, and disturb nothing else.
mod append_streams;
mod data_directories;
mod invalid_bytes;

use crate::harness::{
    AssertExit as _, AssertNode as _, CORDUROY, Cluster, NodeExit, NodeProcess, SHOP, TOPIC, isolated_command, run,
};
use corduroy_client::{Error, NewRecord, ReadOptions};
use std::{
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    process::{Output, Stdio},
};

/// Documented exit codes that these tests expect.
mod exit {
    pub const FAILED: i32 = 1;
    pub const USAGE: i32 = 2;
    pub const UNREACHABLE: i32 = 3;
    pub const START: i32 = 5;
    pub const DATA_LOSS: i32 = 72;
    pub const WRONG_IDENTITY: i32 = 73;
}

// --- Configuration, ports and limits: checked before any file is opened.

#[test]
fn unknown_configuration_key_is_refused_with_its_name() {
    let mut cluster = Cluster::configured();
    let file = cluster.dir().join("cluster.toml");
    let text = fs::read_to_string(&file).expect("written by the harness");
    fs::write(&file, text.replace("hot_tail =", "hot_tial =")).expect("a temporary file");
    let ended = start_and_wait(cluster.node(1));
    let named = format!("unknown configuration key \"limits.hot_tial\" in {}", file.display());
    ended.assert(exit::USAGE, &[&named, "did you mean \"limits.hot_tail\"?"]);
    assert!(!cluster.node(1).data.exists(), "nothing was created");
}

/// A55. For the effect of each setting, `tests/shop/settings.md` names a test.
#[test]
fn invalid_value_of_any_setting_is_refused_with_its_name() {
    let mut cluster = Cluster::without_services(SHOP);
    let file = cluster.dir().join("cluster.toml");
    let text = fs::read_to_string(&file).expect("written by the harness");
    let keys = corduroy_shop::app().keys();
    let settings = keys.iter().filter_map(|key| key.rsplit_once('.'));
    let mut refused = 0;
    for (table, name) in settings.filter(|(table, _)| !["listen", "nodes"].contains(table)) {
        // `-1` is no number, time, size, name or boolean. `/` is neither a file nor a host.
        let bad = if ["file", "targets"].contains(&name) { "/" } else { "-1" };
        let header = format!("[{table}]\n");
        let line = format!("{name} = {bad:?}\n");
        let others: String = text.split_inclusive('\n').filter(|old| !old.starts_with(&format!("{name} ="))).collect();
        let with = match others.split_once(&header) {
            Some((before, after)) => format!("{before}{header}{line}{after}"),
            None => format!("{others}{header}{line}"),
        };
        fs::write(&file, with).expect("a temporary file");
        // Between these two is the value, or the position of a wrong secret in its list.
        let named = format!("error: {table}.{name} = ");
        let place = format!(" (in {}): ", file.display());
        start_and_wait(cluster.node(1)).assert(exit::USAGE, &[&named, &place]);
        refused += 1;
    }
    assert!(refused > 60, "only {refused} settings were tested");
    assert!(!cluster.node(1).data.exists(), "nothing was created");
}

#[test]
fn secrets_that_others_can_read_are_refused() {
    let mut cluster = Cluster::without_services(SHOP);
    let node = cluster.node(1);
    node.environment.insert("CORDUROY_WEBHOOK_SECRETS".into(), "main=whsec_hidden".into());
    let ended = start_and_wait(node);
    let origin = "webhook.secrets = ... (from CORDUROY_WEBHOOK_SECRETS): ";
    ended.assert(exit::USAGE, &[origin, "set it in the configuration file"]);
    assert!(!ended.log.contains("hidden"), "{}", ended.log);

    node.environment.clear();
    let file = cluster.dir().join("cluster.toml");
    let text = fs::read_to_string(&file).expect("written by the harness");
    fs::write(&file, text + "[webhook]\nsecrets = \"main=whsec_hidden\"\n").expect("a temporary file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("this user owns it");
    let ended = start_and_wait(cluster.node(1));
    ended.assert(exit::USAGE, &[&format!("other users can read this file; type `chmod 600 {}`", file.display())]);
    assert!(!ended.log.contains("hidden"), "{}", ended.log);
    assert!(!cluster.node(1).data.exists(), "nothing was created");
}

#[test]
fn non_loopback_address_is_refused() {
    let mut cluster = Cluster::configured();
    let ended = start_with_and_wait(cluster.node(1), &["--listen-grpc", "0.0.0.0:7001"]);
    ended.assert(exit::USAGE, &["listen.grpc", "\"0.0.0.0:7001\"", "is not a loopback address"]);
}

#[test]
fn port_in_use_is_refused_with_its_purpose_and_flag() {
    let mut cluster = Cluster::configured();
    let ports = cluster.node(1).ports;
    let purposes = ["HTTP", "gRPC clients", "other nodes", "operators"];
    for ((name, port), purpose) in
        [("http", ports.http), ("grpc", ports.grpc), ("peer", ports.peer), ("admin", ports.admin)]
            .into_iter()
            .zip(purposes)
    {
        let _other = TcpListener::bind(("127.0.0.1", port)).expect("the port was free");
        let ended = start_and_wait(cluster.node(1));
        let sentence = format!(
            "cannot listen on 127.0.0.1:{port} for {purpose} (--listen-{name}): another process uses this port"
        );
        ended.assert(exit::START, &[&sentence]);
    }
    assert!(!cluster.node(1).data.exists(), "ports are taken before any file is touched");
}

#[test]
fn low_file_descriptor_limit_is_refused_with_ulimit_command() {
    let mut cluster = Cluster::configured();
    let config = cluster.dir().join("cluster.toml");
    let data = cluster.node(1).data.clone();
    let mut command = isolated_command("sh");
    command.args(["-c", "ulimit -n 200 && exec \"$@\"", "sh", CORDUROY]);
    command.args(["node", "--id", "1", "--insecure-dev", "--config"]).arg(config).arg("--data").arg(&data);
    let output = command.stdin(Stdio::null()).output().expect("sh is there");
    let sentence = "this process may open only 200 files, a node needs 1024: type `ulimit -n 1024`";
    assert_output(&output, exit::START, sentence);
    assert!(!data.exists(), "nothing was created");
}

// --- Requests.

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_refused_and_append_nothing() {
    let mut cluster = Cluster::start();
    cluster.create_topic(2).await;
    let client = cluster.client().await;
    let large = |bytes: usize| NewRecord::new(vec![b'x'; bytes]);

    // The harness limits records to 64 KiB and batches to 256 KiB. Keys and headers count.
    let refused = client.append(TOPIC, Some(0), vec![NewRecord::new("fits"), large(65_537)]).await;
    assert_refused(
        refused,
        |e| matches!(e, Error::RecordTooLarge(_)),
        "record 1 of the request has 65537 bytes, the limit is 65536",
    );
    let refused = client.append(TOPIC, Some(0), vec![large(65_536).with_key("k")]).await;
    assert_refused(refused, |e| matches!(e, Error::RecordTooLarge(_)), "record 0 of the request has 65537 bytes");
    let refused = client.append(TOPIC, Some(0), vec![large(65_000); 5]).await;
    assert_refused(refused, |e| matches!(e, Error::BatchTooLarge(_)), "the limit for a batch is 262144");
    let refused = client.append(TOPIC, Some(0), Vec::new()).await;
    assert_refused(refused, |e| matches!(e, Error::Invalid(_)), "an append needs at least one record");
    let refused = client.append("ordre", Some(0), vec![large(1)]).await;
    assert_refused(refused, |e| matches!(e, Error::UnknownTopic(_)), "no topic named \"ordre\"");
    let refused = client.append(TOPIC, Some(2), vec![large(1)]).await;
    let range = "topic \"order\" has no partition 2: the last one is 1";
    assert_refused(refused, |e| matches!(e, Error::PartitionOutOfRange(_)), range);

    let options = ReadOptions::default();
    assert_refused(
        client.read("ordre", 0, 0, &options).await,
        |e| matches!(e, Error::UnknownTopic(_)),
        "no topic named \"ordre\"",
    );
    assert_refused(
        client.read(TOPIC, 7, 0, &options).await,
        |e| matches!(e, Error::PartitionOutOfRange(_)),
        "no partition 7",
    );
    let refused = client.read(TOPIC, 0, 1, &options).await;
    assert_refused(
        refused,
        |e| matches!(e, Error::OffsetOutOfRange(_)),
        "offset 1 is past the end of order/0, which is 0",
    );

    let again = cluster.admin().create_topic(TOPIC, 2, None).await;
    assert_refused(again, |e| matches!(e, Error::TopicExists(_)), "a topic named \"order\" exists already");

    for partition in 0..2 {
        let offsets = client.offsets(TOPIC, partition, &options).await.expect("the cluster works");
        assert_eq!((offsets.start, offsets.end), (0, 0), "a refused append appended something");
    }
    // A record of exactly the maximum size is accepted.
    let ack = client.append(TOPIC, Some(0), vec![large(65_536)]).await.expect("exactly the limit");
    assert_eq!((ack.partition, ack.first_offset, ack.count), (0, 0, 1));
    cluster.shut_down();
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_reports_refused_requests_with_documented_exit_codes() {
    let mut cluster = Cluster::start();
    cluster.create_topic(2).await;
    let grpc = cluster.grpc().join(",");
    let file = cluster.dir().join("large");
    fs::write(&file, "x".repeat(65_537)).expect("a temporary file");
    let file = file.display().to_string();

    let refused = run(["read", "ordre", "--grpc", &grpc]);
    assert_output(&refused, exit::FAILED, "no topic named \"ordre\"");
    let refused = run(["read", "order/2", "--grpc", &grpc]);
    assert_output(&refused, exit::FAILED, "topic \"order\" has no partition 2: the last one is 1");
    let refused = run(["append", "ordre", "--grpc", &grpc, "--file", &file]);
    assert_output(&refused, exit::FAILED, "no topic named \"ordre\"");
    let refused = run(["append", "order", "--partition", "2", "--grpc", &grpc, "--file", &file]);
    assert_output(&refused, exit::FAILED, "has no partition 2");
    let refused = run(["append", "order", "--partition", "0", "--grpc", &grpc, "--file", &file]);
    assert_output(&refused, exit::FAILED, "has 65537 bytes, the limit is 65536");
    cluster.shut_down();

    let unreachable = run(["read", "order", "--timeout", "1s", "--grpc", &grpc]);
    assert_output(&unreachable, exit::UNREACHABLE, "no node could be reached");
    let wrong = run(["append", "order", "--partitoin", "1"]);
    assert_output(&wrong, exit::USAGE, "--partitoin");
}

// --- Shared helpers.

fn start_and_wait(node: &mut NodeProcess) -> NodeExit {
    start_with_and_wait(node, &[])
}

fn start_with_and_wait(node: &mut NodeProcess, flags: &[&str]) -> NodeExit {
    node.start_with(flags);
    node.wait()
}

/// Appends this many records to each of the two partitions of the topic.
async fn append(cluster: &Cluster, records: usize) {
    let client = cluster.client().await;
    for partition in 0..2 {
        let records = (0..records).map(|number| NewRecord::new(format!("{number}"))).collect();
        let acked = client.append(TOPIC, Some(partition), records).await;
        acked.unwrap_or_else(|error| panic!("partition {partition}: {error}\n{}", cluster.logs()));
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, kind: fn(&Error) -> bool, sentence: &str) {
    let error = result.expect_err("the request is refused");
    assert!(kind(&error), "unexpected error: {error:?}");
    assert!(error.to_string().contains(sentence), "{sentence:?} is missing in {error}");
}

#[track_caller]
fn assert_output(output: &Output, code: i32, sentence: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(sentence), "{sentence:?} is missing in {stderr:?}");
    assert!(output.stdout.is_empty(), "a refusal prints no result: {:?}", String::from_utf8_lossy(&output.stdout));
}
