//! Runs the inputs in `fuzz/inputs` through the fuzz targets of the node and the shop.
#![allow(clippy::disallowed_methods, reason = "a test reads files of the repository")]
#![allow(missing_docs, reason = "a test")]

use base64::prelude::{BASE64_STANDARD, Engine as _};
use corduroy_log::testing::rounds;
use corduroy_runtime::testing::fuzz::{TARGETS as OF_NODES, Target};
use corduroy_shop::testing::fuzz::TARGETS as OF_THE_SHOP;
use proptest::test_runner::Config as ProptestConfig;
use std::{
    collections::BTreeSet,
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz").join(name)
}

/// Names of the files and directories in a directory.
fn names(folder: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let name = |entry: std::io::Result<std::fs::DirEntry>| entry.expect("a listed file").file_name().into_string();
    entries.map(|entry| name(entry).expect("corpora have plain names")).collect()
}

/// Fuzz targets of the node and the shop, with their names.
fn targets() -> impl Iterator<Item = (&'static str, Target)> {
    OF_NODES.into_iter().chain(OF_THE_SHOP).chain([("kafka", corduroy_kafka::codec::fuzz as Target)])
}

#[test]
fn fuzz_corpus_passes_every_target() {
    let mut broken = Vec::new();
    for (name, target) in targets() {
        let inputs = fs::read_to_string(folder("inputs").join(format!("{name}.txt"))).unwrap();
        assert!(inputs.lines().count() >= 10, "{name} has too few inputs");
        for (line, input) in (1..).zip(inputs.lines()) {
            let data = BASE64_STANDARD.decode(input).unwrap();
            if catch_unwind(AssertUnwindSafe(|| target(&data))).is_err() {
                broken.push(format!("{name}.txt:{line}"));
            }
        }
    }
    assert!(broken.is_empty(), "fuzz targets fail for these inputs: {broken:?}");
}

#[test]
fn fuzz_targets_match_fuzzers_and_corpora() {
    let fuzzers: BTreeSet<String> = names(&folder("fuzz_targets"));
    let all: BTreeSet<String> = targets().map(|target| target.0).chain(log_targets()).map(str::to_owned).collect();
    assert_eq!(fuzzers, all.iter().map(|name| format!("{name}.rs")).collect());
    assert_eq!(names(&folder("inputs")), all.iter().map(|name| format!("{name}.txt")).collect());
}

/// Names of the targets of the log, which `log/tests/fuzz_corpus.rs` tests.
fn log_targets() -> impl Iterator<Item = &'static str> {
    corduroy_log::testing::fuzz::TARGETS.iter().map(|target| target.0)
}

proptest::proptest! {
    #![proptest_config(ProptestConfig::with_cases(rounds(64, 256)))]

    /// A short substitute for libFuzzer that runs with every `cargo test`.
    #[test]
    fn random_input_passes_every_target(data in proptest::collection::vec(proptest::num::u8::ANY, 0..1024)) {
        targets().for_each(|(_, target)| target(&data));
    }
}
