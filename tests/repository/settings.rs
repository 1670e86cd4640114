//! Checks `docs/reference/settings.md` against the code: each setting has one complete row, and the defaults and ranges of
//! numbers, sizes and times are true. `CORDUROY_UPDATE_GOLDEN=1` writes these defaults and ranges, and nothing else.
use corduroy::{App, Node, SettingsReader, config};
use corduroy_kafka::KafkaConfig;
use corduroy_webhooks::Webhooks;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/settings.md");

/// The key under which the page lists a setting that each listening service has.
const MAX_AGE: &str = "subscription.NAME.max_age";

/// The default and the range of a number, a size or a time, as the page shows them.
struct Bounds {
    default: String,
    range: String,
}

/// Reads the settings that only some programs have. The shop provides services that listen to others.
fn read_optional_settings(settings: &mut SettingsReader) {
    KafkaConfig::read(settings);
    Webhooks::default().add_to_node(Node::builder(), settings);
    corduroy_shop::app().with_default_settings().people().read_settings(settings);
}

/// All settings, by their keys on the page. Those that are not a number, a size or a time have no bounds.
fn settings_of_the_code() -> BTreeMap<String, Option<Bounds>> {
    let mut settings = BTreeMap::new();
    for [key, default, range] in config::reference(read_optional_settings) {
        let is_max_age = key.starts_with("subscription.") && key.ends_with(".max_age");
        let key = if is_max_age { MAX_AGE.to_owned() } else { key };

        let default = if default == "none" { default } else { format!("`{}`", as_typed(&default)) };
        let bounds = if range.is_empty() { None } else { Some(Bounds { default, range: as_typed(&range) }) };
        settings.insert(key, bounds);
    }
    settings
}

/// Writes the sizes in a text as people type them: `4MiB` for `4.0 MiB`.
fn as_typed(text: &str) -> String {
    text.replace(".0 ", "").replace(" B", "B")
}

/// The row of a setting in a table of the page.
struct Row<'a> {
    key: &'a str,
    default: &'a str,
    range: &'a str,
    meaning: &'a str,
}

/// `None`: the line is not the row of a setting. Panics if the row lacks a cell.
fn parse_row(line: &str) -> Option<Row<'_>> {
    if !line.starts_with("| `") {
        return None;
    }

    let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
    let is_complete = cells.len() == 4 && cells.iter().all(|cell| !cell.is_empty());
    assert!(is_complete, "{PATH}: this row needs a key, a default, a range and a meaning:\n{line}");

    Some(Row { key: cells[0].trim_matches('`'), default: cells[1], range: cells[2], meaning: cells[3] })
}

/// A line of the page, with the default and the range that the code has.
fn updated_line(line: &str, settings: &BTreeMap<String, Option<Bounds>>) -> String {
    let Some(Row { key, default, range, meaning }) = parse_row(line) else { return line.to_owned() };
    let (default, range) = match settings.get(key) {
        Some(Some(bounds)) => (bounds.default.as_str(), bounds.range.as_str()),
        _ => (default, range),
    };
    format!("| `{key}` | {default} | {range} | {meaning} |")
}

#[test]
fn page_of_settings_is_up_to_date() {
    let settings = settings_of_the_code();
    let page = fs::read_to_string(PATH).unwrap();

    let mut listed = BTreeSet::new();
    for row in page.lines().filter_map(parse_row) {
        assert!(settings.contains_key(row.key), "{PATH} has a row for {}, which is not a setting", row.key);
        assert!(listed.insert(row.key), "{PATH} has two rows for {}", row.key);
    }
    let missing: Vec<&String> = settings.keys().filter(|key| !listed.contains(key.as_str())).collect();
    assert!(missing.is_empty(), "{PATH} has no rows for {missing:?}");

    let updated: Vec<String> = page.lines().map(|line| updated_line(line, &settings)).collect();
    if std::env::var_os("CORDUROY_UPDATE_GOLDEN").is_some() {
        fs::write(PATH, updated.join("\n") + "\n").unwrap();
        return;
    }
    for (line, expected) in page.lines().zip(&updated) {
        assert_eq!(line, expected.as_str(), "{PATH} is outdated: run this test with CORDUROY_UPDATE_GOLDEN=1");
    }
}

/// An [`App`] does not tell the ranges of its settings, so [`read_optional_settings`] has to repeat what it reads.
#[test]
fn checked_settings_include_all_keys_of_a_program() {
    let settings = settings_of_the_code();
    let mut unchecked = App::new("tickets").people().plugin(Webhooks::default()).keys();
    unchecked.retain(|key| !settings.contains_key(key));
    assert!(unchecked.is_empty(), "read_optional_settings does not read {unchecked:?}");
}
