//! Checks that the documentation names existing tests. `docs/shop/coverage.md` must have every requirement of the reference
//! systems once, `docs/shop/scenarios.md` every scenario, and `docs/use/guarantees.md` the tests of every guarantee and their
//! files. Requirements and scenarios may also be open.
use corduroy_tests::pages;
use std::{collections::BTreeSet, fs, path::Path};

/// Number of requirements of each reference system, counted from 1.
const REQUIREMENTS: [(&str, u32); 5] = [("S0", 33), ("S1", 18), ("S2", 26), ("S3", 18), ("S4", 17)];

/// Number of scenarios, counted from 1.
const SCENARIOS: u32 = 55;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is a folder of the repository")
}

/// Names of all functions in the repository.
fn functions() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for folder in ["clients", "examples", "log", "node", "proto", "tests"] {
        visit(&root().join(folder), &mut found);
    }
    assert!(found.len() > 1000, "only {} functions found", found.len());
    found
}

fn visit(folder: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).expect("a folder of the repository") {
        let path = entry.expect("a listed file").path();
        if path.is_dir() && !path.join("CACHEDIR.TAG").exists() {
            visit(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("code is text");
            let names = text.lines().filter_map(|line| line.split_once("fn ")?.1.split(['(', '<']).next());
            found.extend(names.map(str::to_owned));
        }
    }
}

/// Checks that a page has each id once and in order, with existing tests or as open.
fn check(page: &str, begins: &str, all: &[String]) {
    let text = fs::read_to_string(root().join(page)).expect("the page is there");
    let functions = functions();
    let mut wrong = Vec::new();
    let mut seen = Vec::new();
    for line in text.lines().filter(|line| line.starts_with(begins)) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        // Other tables have other columns.
        let [id, what, shown] = cells[..] else { continue };
        seen.push(id.to_owned());
        let named: Vec<&str> = shown.split('`').skip(1).step_by(2).collect();
        let is_open = shown.split_once("*open*: ").is_some_and(|(_, what)| !what.trim().is_empty());
        if what.is_empty() || (named.is_empty() && !is_open) {
            wrong.push(format!("{id} has no test and is not marked as open"));
        }
        wrong.extend(
            named.iter().filter(|name| !functions.contains(**name)).map(|name| format!("{id}: no test {name}")),
        );
    }
    assert_eq!(seen, all, "{page}: each id must be there once, in order");
    assert!(wrong.is_empty(), "{page}:\n{}", wrong.join("\n"));
}

#[test]
fn every_requirement_has_existing_tests_or_is_open() {
    let of =
        |(system, count): &(&str, u32)| (1..=*count).map(|number| format!("{system}-{number}")).collect::<Vec<_>>();
    let all: Vec<String> = REQUIREMENTS.iter().flat_map(of).collect();
    check("docs/shop/coverage.md", "| S", &all);
}

/// A55: the page of the services names every setting of them, with a test of its effect. Those of the log are on a page
/// of their own.
#[test]
fn every_service_setting_is_documented_with_a_test_of_its_effect() {
    let text = fs::read_to_string(root().join("docs/shop/services.md")).expect("the page is there");
    let functions = functions();
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let mut shown = BTreeSet::new();
    let mut wrong = Vec::new();
    for line in text.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        // Other tables have other columns.
        let [keys, _, _, tests] = cells[..] else { continue };
        let tests = quoted(tests);
        if tests.is_empty() || tests.iter().any(|test| !functions.contains(test)) {
            wrong.push(format!("{keys}: no such test: {tests:?}"));
        }
        shown.extend(quoted(keys));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let pages = ["docs/operate/configuration.md", "docs/reference/kafka.md", "docs/use/webhooks.md"];
    let text = pages.map(|page| fs::read_to_string(root().join(page)).expect("the page is there")).concat();
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    shown.extend(rows.flat_map(|row| quoted(row.split(" | ").next().unwrap_or_default())));
    let missing: Vec<_> = corduroy_shop::app().keys().into_iter().filter(|key| !shown.contains(key)).collect();
    assert!(missing.is_empty(), "neither docs/shop/services.md nor {pages:?} document {missing:?}");
}

#[test]
fn every_scenario_has_existing_tests_or_is_open() {
    let all: Vec<String> = (1..=SCENARIOS).map(|number| format!("A{number}")).collect();
    check("docs/shop/scenarios.md", "| A", &all);
}

/// Whether the code has a test of this name: a function with a test attribute.
fn has_test(code: &str, name: &str) -> bool {
    let Some((before, _)) = code.split_once(&format!("fn {name}(")) else { return false };
    let mut attributes = before.rsplit('\n').skip(1).map_while(|line| line.trim().strip_prefix("#["));
    attributes.any(|attribute| attribute == "test]" || attribute.starts_with("tokio::test"))
}

/// The rows of all tables of guarantees.
fn guarantees(page: &str) -> impl Iterator<Item = &str> {
    page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| when |"))
}

/// The cell of a guarantee that names its tests.
fn shown_by(row: &str) -> &str {
    row.trim_end_matches('|').rsplit('|').next().unwrap_or_default()
}

#[test]
fn every_guarantee_names_its_tests_and_their_files() {
    let page = fs::read_to_string(root().join("docs/use/guarantees.md")).expect("the page is there");
    let mut wrong = Vec::new();
    let mut rows = 0;
    for row in guarantees(&page) {
        rows += 1;
        let shown = shown_by(row);
        let files = shown.split("](").skip(1).filter_map(|link| link.split(')').next());
        let code: Vec<String> =
            files.map(|file| fs::read_to_string(root().join("docs/use").join(file)).expect("a linked file")).collect();
        let names = pages::quoted(shown);
        if names.is_empty() {
            wrong.push(format!("no test: {row}"));
        }
        let missing = names.into_iter().filter(|name| !code.iter().any(|code| has_test(code, name)));
        wrong.extend(missing.map(|name| format!("{name} is not a test in the linked files")));
    }
    // Every promise in `docs/internals/faults.md`, which is for developers, must also be on this page, which is for users.
    let faults = fs::read_to_string(root().join("docs/internals/faults.md")).expect("the page is there");
    let promises =
        faults.lines().filter_map(|line| line.strip_prefix("| P")?.split_once(" |")).map(|(number, _)| number);
    let promises: Vec<&str> = promises.filter(|number| number.bytes().all(|byte| byte.is_ascii_digit())).collect();
    let missing = promises.iter().filter(|number| !page.contains(&format!("<!-- P{number} -->")));
    wrong.extend(missing.map(|number| format!("P{number} of docs/internals/faults.md is missing")));
    assert!(wrong.is_empty(), "docs/use/guarantees.md:\n{}", wrong.join("\n"));
    assert!(rows > 20 && promises.len() > 10, "{rows} guarantees, {promises:?}");
}
