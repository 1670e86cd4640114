//! Checks what may depend on what: the shop is only a user of the rest, and the log needs no HTTP.
use crate::tidy::Repository;
use std::{collections::BTreeSet, process::Command};

/// All crates that are built for a package, or for its tests.
fn crates_of(package: &str, edges: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--all-features", "--prefix", "none", "--package", package, "--edges", edges]);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn no_library_depends_on_the_shop() {
    let libraries =
        ["", "-log", "-proto", "-tls", "-client", "-node", "-webhooks"].map(|name| format!("corduroy{name}"));
    let has_shop = |package: &str| crates_of(package, "normal,build,dev").iter().any(|name| name.contains("shop"));
    assert!(has_shop("loyalty"));
    for package in libraries.iter().map(String::as_str).chain(["counter"]) {
        assert!(!has_shop(package), "{package} depends on the shop");
    }
}

#[test]
fn no_library_names_the_shop_or_its_services() {
    // Not "order" and "campaign": logs and elections have those, too.
    const WORDS: [&str; 5] = ["shop", "checkout", "payment", "stock", "voucher"];
    let repository = Repository::read();
    let is_library = |path: &str| {
        ["log/", "proto/", "clients/", "node/"].iter().any(|top| path.starts_with(top))
            && !["node/shop/", "proto/shop/"].iter().any(|shop| path.starts_with(shop))
    };
    let mut found = Vec::new();
    for (path, text) in repository.files.iter().filter(|(path, _)| is_library(path)) {
        for (number, line) in (1..).zip(text.to_lowercase().lines()) {
            found.extend(
                WORDS.iter().filter(|word| line.contains(*word)).map(|word| format!("{path}:{number}: {word}")),
            );
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn log_is_built_without_grpc_and_http() {
    let (of_log, of_node) = (crates_of("corduroy-log", "normal,build"), crates_of("corduroy-node", "normal,build"));
    for name in ["tonic", "hyper", "axum"] {
        assert!(of_node.contains(name) && !of_log.contains(name), "{name}");
    }
}
