//! Checks that the documentation names existing tests. `tests/shop/coverage.md` must have every requirement of the reference
//! systems once, `tests/shop/scenarios.md` every scenario, `tests/shop/settings.md` every setting of the shop, and
//! `tests/guarantees.md` the tests of every guarantee and their files. Requirements and scenarios may also be open.
use corduroy_tests::pages;
use std::{collections::BTreeSet, fs, path::Path};

/// Number of requirements of each reference system, counted from 1.
const REQUIREMENTS: [(&str, u32); 5] = [("S0", 33), ("S1", 18), ("S2", 26), ("S3", 18), ("S4", 17)];

/// Number of scenarios, counted from 1.
const SCENARIOS: u32 = 55;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is a folder of the repository")
}

/// The text of a file, by its path from the root.
fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn first_cell(row: &str) -> &str {
    row.trim_matches('|').split('|').next().unwrap_or_default().trim()
}

fn last_cell(row: &str) -> &str {
    row.trim_matches('|').rsplit('|').next().unwrap_or_default().trim()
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
    let text = read(page);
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
    check("tests/shop/coverage.md", "| S", &all);
}

/// The rows of a text that begin with inline code, such as those of settings.
fn setting_rows(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.starts_with("| `"))
}

/// The keys in the first cells of these rows.
fn setting_keys(text: &str) -> BTreeSet<String> {
    setting_rows(text).flat_map(|row| pages::quoted(first_cell(row))).collect()
}

/// A55: the shop's README explains the shop's own settings, and `tests/shop/settings.md` names a test of the effect of
/// each. The reference has all other settings.
#[test]
fn every_service_setting_is_documented_with_a_test_of_its_effect() {
    let readme = read("node/shop/README.md");
    let (_, section) = readme.split_once("\n## Settings\n").expect("the README has a section with the settings");
    let own = setting_keys(section);
    let tested = read("tests/shop/settings.md");
    assert_eq!(own, setting_keys(&tested), "node/shop/README.md and tests/shop/settings.md list different settings");

    let functions = functions();
    let mut wrong = Vec::new();
    for row in setting_rows(&tested) {
        let tests = pages::quoted(last_cell(row));
        if tests.is_empty() || tests.iter().any(|test| !functions.contains(test)) {
            wrong.push(format!("{}: no such test: {tests:?}", first_cell(row)));
        }
    }
    assert!(wrong.is_empty(), "tests/shop/settings.md:\n{}", wrong.join("\n"));

    let others = setting_keys(&read("docs/reference/settings.md"));
    let mut missing = corduroy_shop::app().keys();
    missing.retain(|key| !own.contains(key) && !others.contains(key));
    assert!(missing.is_empty(), "neither node/shop/README.md nor docs/reference/settings.md documents {missing:?}");
}

#[test]
fn every_scenario_has_existing_tests_or_is_open() {
    let all: Vec<String> = (1..=SCENARIOS).map(|number| format!("A{number}")).collect();
    check("tests/shop/scenarios.md", "| A", &all);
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

/// The first cell of a guarantee, its situation, is the same on both pages.
#[test]
fn every_guarantee_has_one_row_of_tests() {
    let (for_users, of_tests) = (read("docs/use/guarantees.md"), read("tests/guarantees.md"));
    let (promises, _) = for_users.split_once("\n## Limits\n").expect("the page has a section with the limits");
    let promised: Vec<&str> = guarantees(promises).map(first_cell).collect();
    let tested: Vec<&str> = guarantees(&of_tests).map(first_cell).collect();

    assert_eq!(promised, tested, "docs/use/guarantees.md and tests/guarantees.md must have the same rows, in order");
    let distinct: BTreeSet<&str> = promised.iter().copied().collect();
    assert_eq!(distinct.len(), promised.len(), "two guarantees have the same first cell");
    assert!(promised.len() > 20, "only {promised:?} were found");
}

#[test]
fn every_guarantee_names_its_tests_and_their_files() {
    let page = read("tests/guarantees.md");
    let mut wrong = Vec::new();
    for row in guarantees(&page) {
        let shown = last_cell(row);
        let files = shown.split("](").skip(1).filter_map(|link| link.split(')').next());
        let code: Vec<String> = files.map(|file| read(&format!("tests/{file}"))).collect();
        let names = pages::quoted(shown);
        if names.is_empty() {
            wrong.push(format!("no test: {row}"));
        }
        let missing = names.into_iter().filter(|name| !code.iter().any(|code| has_test(code, name)));
        wrong.extend(missing.map(|name| format!("{name} is not a test in the linked files")));
    }
    // Every promise in `docs/internals/faults.md`, which is for developers, must be part of a guarantee for users.
    let faults = read("docs/internals/faults.md");
    let promises =
        faults.lines().filter_map(|line| line.strip_prefix("| P")?.split_once(" |")).map(|(number, _)| number);
    let promises: Vec<&str> = promises.filter(|number| number.bytes().all(|byte| byte.is_ascii_digit())).collect();
    let missing = promises.iter().filter(|number| !page.contains(&format!("<!-- P{number} -->")));
    wrong.extend(missing.map(|number| format!("P{number} of docs/internals/faults.md is missing")));
    assert!(wrong.is_empty(), "tests/guarantees.md:\n{}", wrong.join("\n"));
    assert!(promises.len() > 10, "only {promises:?} were found");
}
