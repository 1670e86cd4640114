//! This build opens the data directories and the backup that `tests/formats` has of each protocol version.
use super::sample::{self, EVERYTHING, Sample};
use crate::harness::{AssertExit as _, AssertNode as _, Cluster};
use corduroy_log::LATEST_PROTOCOL;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const ARCHIVE: &str = "cluster.tar.gz";
const ANSWERS: &str = "answers.json";

fn folder(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../formats/{version}"))
}

/// Runs `tar` on the archive of a version, in the directory of a cluster.
fn tar(cluster: &Cluster, version: u32, mode: &str, arguments: &[&str]) {
    let archive = folder(version).join(ARCHIVE);
    let output =
        Command::new("tar").arg(mode).arg(archive).args(arguments).current_dir(cluster.dir()).output().unwrap();
    assert!(output.status.success(), "each protocol version needs a corpus, see tests/formats/README.md: {output:?}");
}

/// A cluster with the files of a version. It is not started.
fn unpack(version: u32) -> (Cluster, Sample) {
    let mut cluster = sample::configured(EVERYTHING);
    tar(&cluster, version, "-xzf", &["--no-same-owner"]);
    sample::use_key_file(&mut cluster);

    let answers = fs::read(folder(version).join(ANSWERS)).unwrap();
    (cluster, serde_json::from_slice(&answers).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_every_release_opens_and_its_work_goes_on() {
    for version in 1..=LATEST_PROTOCOL {
        let (mut cluster, sample) = unpack(version);
        cluster.nodes.iter().for_each(|node| sample::check_kinds_of_files(&node.data).unwrap());
        cluster.start_all();

        sample.check(&cluster).await;
        sample::finish_work(&cluster).await;
        assert_eq!(cluster.admin().cluster().await.unwrap().protocol, version);
        cluster.shut_down();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_every_release_rehearses_and_restores() {
    for version in 1..=LATEST_PROTOCOL {
        let (cluster, sample) = unpack(version);
        sample.check_backup(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a maintainer runs it once for each protocol version"]
async fn write_corpus() {
    let answers = folder(LATEST_PROTOCOL).join(ANSWERS);
    assert!(!answers.exists(), "{} exists, and the corpus of a release never changes", answers.display());

    let mut cluster = sample::configured(EVERYTHING);
    cluster.secure();
    cluster.start_all();
    let sample = Sample::create(&cluster).await;

    // So one node starts from its checkpoints, and the others apply entries after theirs.
    cluster.node(2).kill();
    cluster.node(3).kill();
    cluster.node(1).terminate();
    cluster.node(1).wait().assert(0, &[]);

    let mut files = vec!["--owner=0", "--group=0", "node-1.key", "backup", "backup.key"];
    files.extend(cluster.nodes.iter().map(|node| node.data.strip_prefix(cluster.dir()).unwrap().to_str().unwrap()));
    fs::create_dir_all(folder(LATEST_PROTOCOL)).unwrap();
    tar(&cluster, LATEST_PROTOCOL, "-czf", &files);
    fs::write(answers, serde_json::to_string_pretty(&sample).unwrap() + "\n").unwrap();
}
