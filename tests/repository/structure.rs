//! Checks what may depend on what: the shop is only a user of the rest, the log needs no HTTP, and modules form layers.
use super::tidy::Repository;
use std::{collections::BTreeSet, process::Command};

/// The crates that `cargo tree` lists with these arguments, each with its features.
///
/// Do not turn on features that `cargo test` leaves off. A new machine has not downloaded their crates.
fn crates_with_features(arguments: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--prefix", "none", "--format", "{p} [{f}]"]).args(arguments.split(' '));
    let output = cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// The names of the crates that `cargo tree` lists with these arguments.
fn crates_of(arguments: &str) -> BTreeSet<String> {
    crates_with_features(arguments).iter().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

/// `no_library_names_the_shop_or_its_services` also finds an optional dependency.
#[test]
fn no_library_depends_on_the_shop() {
    let libraries = [
        "corduroy",
        "corduroy-log",
        "corduroy-proto",
        "corduroy-tls",
        "corduroy-client",
        "corduroy-runtime",
        "corduroy-kafka",
        "corduroy-webhooks",
        "corduroy-workflows",
        "counter",
    ];
    let has_shop = |packages: &[&str]| {
        let crates = crates_of(&format!("--edges normal,build,dev -p {}", packages.join(" -p ")));
        crates.iter().any(|name| name.contains("shop"))
    };
    assert!(has_shop(&["loyalty"]));
    assert!(!has_shop(&libraries), "cargo tree --invert corduroy-shop shows which one does");
}

/// Otherwise users could not copy from it.
#[test]
fn shop_depends_only_on_public_crates() {
    let repository = Repository::read();
    let manifest = &repository.files["node/shop/Cargo.toml"];
    let dependencies =
        manifest.lines().skip_while(|line| *line != "[dependencies]").take_while(|line| !line.is_empty());

    let names = dependencies.filter_map(|line| line.split([' ', '.']).next());
    let ours = Vec::from_iter(names.filter(|name| name.starts_with("corduroy")));
    assert_eq!(ours, ["corduroy", "corduroy-client", "corduroy-shop-proto", "corduroy-webhooks"]);
}

/// So a team can build its own kind of workflows in the same way.
#[test]
fn workflows_depend_only_on_the_public_crate() {
    let repository = Repository::read();
    let manifest = repository.files["node/workflows/Cargo.toml"].lines();
    let ours = manifest.filter(|line| line.starts_with("corduroy") && !line.starts_with("corduroy-workflows"));
    assert_eq!(Vec::from_iter(ours), ["corduroy.workspace = true"]);
}

#[test]
fn no_library_names_the_shop_or_its_services() {
    // Not "order" and "campaign": logs and elections have those, too.
    const WORDS: [&str; 5] = ["shop", "checkout", "payment", "stock", "voucher"];
    let repository = Repository::read();
    let is_library = |path: &str| {
        ["log/", "proto/", "clients/", "node/"].iter().any(|top| path.starts_with(top))
            && !path.starts_with("node/shop/")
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
fn program_without_the_feature_compiles_nothing_of_kafka() {
    let without = crates_of("-p counter --edges normal,build --all-features");
    let with = crates_of("-p corduroy-shop --edges normal,build");
    for name in ["corduroy-kafka", "flate2", "lz4_flex", "ruzstd", "snap"] {
        assert!(with.contains(name) && !without.contains(name), "{name}");
    }
}

#[test]
fn log_is_built_without_grpc_and_http() {
    let of_log = crates_of("-p corduroy-log --edges normal,build --all-features");
    let of_node = crates_of("-p corduroy-runtime --edges normal,build");
    for name in ["tonic", "hyper", "axum"] {
        assert!(of_node.contains(name) && !of_log.contains(name), "{name}");
    }
}

/// A crate that gets other features is compiled again, and so is everything above it.
#[test]
fn run_test_and_unit_select_the_same_features() {
    let of_test = crates_with_features("--workspace --edges normal,build,dev");
    assert!(of_test.len() > 300, "{of_test:?}");

    for (command, arguments) in
        [("cargo run", "--edges normal,build"), ("cargo unit", "-p process-tests --edges normal,build,dev")]
    {
        let others: Vec<_> = crates_with_features(arguments).difference(&of_test).cloned().collect();
        assert!(
            others.is_empty(),
            "`cargo test` adds features to these crates of `{command}`. Add them in tests/processes/Cargo.toml: {others:#?}"
        );
    }
}

/// The paths that a file names after `crate::`, outside of comments and tests: `crate::{a::b, c}` has `a/b` and `c`.
fn paths_used(text: &str) -> BTreeSet<String> {
    let code = text.split("mod tests {").next().unwrap_or_default();
    let code: String = code.lines().flat_map(|line| [line.split("//").next().unwrap_or_default(), " "]).collect();

    let mut used = BTreeSet::new();
    for tree in code.split("crate::").skip(1) {
        // The path before each brace that is open.
        let mut parents: Vec<String> = Vec::new();
        let mut path = String::new();
        for c in tree.chars() {
            match c {
                '{' => parents.push(path.clone()),
                ' ' if !parents.is_empty() => {}
                c if c.is_alphanumeric() || c == '_' || c == ':' => path.push(c),
                _ => {
                    used.insert(path.replace("::", "/"));
                    if c == '}' {
                        parents.pop();
                    }
                    let Some(parent) = parents.last() else { break };
                    path.clone_from(parent);
                }
            }
        }
    }
    used.retain(|path| !path.is_empty() && !path.ends_with('/'));
    used
}

/// The uses of a module that its parent declares later. `parent` is the `lib.rs` or `mod.rs` in the folder `root` + `folder`.
fn uses_of_later_modules(repository: &Repository, root: &str, folder: &str) -> Vec<String> {
    let parent = if folder.is_empty() { "lib.rs" } else { "mod.rs" };
    let lines = repository.files[&format!("{root}{folder}{parent}")].lines().filter(|line| !line.starts_with("//"));
    let order = Vec::from_iter(lines.filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';')));
    let module_of = |path: &str| Some(path.strip_prefix(folder)?.split(['/', '.']).next()?.to_owned());

    let mut wrong = Vec::new();
    let mut checked = 0;
    for (path, text) in repository.files.iter().filter(|(path, _)| !path.contains("test")) {
        let Some(module) = path.strip_prefix(root).and_then(module_of) else { continue };
        let Some(place) = order.iter().position(|listed| *listed == module) else { continue };

        for used in paths_used(text).iter().filter_map(|path| module_of(path)) {
            checked += 1;
            // One replica of the log is in three folders.
            let is_replica = |name: &str| root == "log/src/" && ["partition", "raft", "view"].contains(&name);
            let is_allowed = order[..=place].contains(&&*used) || is_replica(&module) && is_replica(&used);
            if !is_allowed && (root, &*used) != ("log/src/", "testing") {
                wrong.push(format!("{path} uses {folder}{used}"));
            }
        }
    }
    assert!(checked > 5, "only {checked} imports were found in {root}{folder}");
    wrong
}

#[test]
fn modules_use_only_those_that_are_declared_before_them() {
    let repository = Repository::read();
    let mut wrong = uses_of_later_modules(&repository, "log/src/", "");
    for folder in ["", "security/", "engine/", "monitoring/", "api/"] {
        wrong.extend(uses_of_later_modules(&repository, "node/runtime/src/", folder));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn paths_are_found_in_nested_imports() {
    let used = paths_used("use crate::{a::{b, c::D}, e};\nfn f() { crate::g::h(1) } // crate::i");
    assert_eq!(Vec::from_iter(used), ["a/b", "a/c/D", "e", "g/h"]);
}
