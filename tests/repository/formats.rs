//! No message that nodes store or exchange changes without a new protocol version. See `tests/formats/README.md`.
use super::tidy::Repository;
use corduroy_log::LATEST_PROTOCOL;
use std::{collections::BTreeSet, fs, path::Path};

/// The files that define stored or exchanged messages: as protobuf, or as Rust types with a derived encoding.
const SOURCES: &[&str] = &[
    "proto/corduroy/v1/backup.proto",
    "proto/corduroy/v1/cluster.proto",
    "proto/corduroy/v1/groups.proto",
    "proto/corduroy/v1/log.proto",
    "proto/corduroy/v1/peer.proto",
    "proto/corduroy/v1/runtime.proto",
    "proto/corduroy/v1/snapshot.proto",
    "node/webhooks/proto/corduroy/v1/webhook.proto",
    "proto/src/members.rs",
    "proto/src/read.rs",
    "proto/src/record.rs",
    "proto/src/session_token.rs",
    "node/runtime/src/engine/people/key_store.rs",
    "node/runtime/src/engine/projection.rs",
    "node/runtime/src/engine/start.rs",
    "node/runtime/src/monitoring/alerts/alert.rs",
    "node/runtime/src/security/audit/record.rs",
    "node/runtime/src/service/message.rs",
    "node/runtime/src/service/refusal.rs",
    "node/runtime/src/service/state/source_progress.rs",
    "node/workflows/src/effect.rs",
    "node/workflows/src/run.rs",
    "node/workflows/src/service.rs",
];

/// The definitions in a file, each as one line without comments.
fn definitions(source: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut current: Option<Vec<&str>> = None;
    for line in source.lines().map(|line| line.split("//").next().unwrap_or_default().trim_end()) {
        if line.starts_with("#[derive(") {
            current = (line.contains("Deserialize") || line.contains("Message")).then(Vec::new);
            continue;
        }
        if source.contains("syntax = \"proto3\"") && (line.starts_with("message ") || line.starts_with("enum ")) {
            current = Some(Vec::new());
        }

        let Some(words) = &mut current else { continue };
        words.extend(line.split_whitespace().filter(|word| *word != "pub" && !word.starts_with("pub(")));
        if !line.starts_with(' ') && line.ends_with(['}', ';']) {
            found.push(words.join(" "));
            current = None;
        }
    }
    found
}

#[test]
fn messages_change_only_with_the_protocol_version() {
    let repository = Repository::read();
    let mut current = BTreeSet::new();
    for path in SOURCES {
        let found = definitions(&repository.files[*path]);
        assert!(!found.is_empty(), "{path} defines no message any more");
        current.extend(found);
    }

    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("formats/{LATEST_PROTOCOL}/messages.txt"));
    if !file.exists() && std::env::var_os("CORDUROY_UPDATE_GOLDEN").is_some() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, current.iter().flat_map(|line| [line, "\n"]).collect::<String>()).unwrap();
    }

    let fixed: BTreeSet<String> = fs::read_to_string(&file).unwrap_or_default().lines().map(str::to_owned).collect();
    assert!(
        current == fixed,
        "these changes need a new protocol version, see tests/formats/README.md\nbefore: {:#?}\nnow: {:#?}",
        Vec::from_iter(fixed.difference(&current)),
        Vec::from_iter(current.difference(&fixed)),
    );
}
