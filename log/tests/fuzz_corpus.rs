//! Runs the inputs in `fuzz/inputs` through their fuzz targets.
#![allow(clippy::disallowed_methods, reason = "a test reads files of the repository")]
#![allow(missing_docs, reason = "a test")]

use base64::prelude::{BASE64_STANDARD, Engine as _};
use corduroy_log::testing::fuzz::TARGETS;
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

#[test]
fn fuzz_corpus_passes_every_target() {
    let mut broken = Vec::new();
    for (name, target) in TARGETS {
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
    // `tests/repository/fuzz_corpus.rs` tests the targets of the services.
    let is_ours = |name: &String| {
        let text = fs::read_to_string(folder("fuzz_targets").join(name)).unwrap();
        text.contains("corduroy_log::testing::fuzz::")
    };
    let fuzzers: BTreeSet<String> = names(&folder("fuzz_targets")).into_iter().filter(is_ours).collect();
    assert_eq!(fuzzers, TARGETS.iter().map(|(name, _)| format!("{name}.rs")).collect());
}
