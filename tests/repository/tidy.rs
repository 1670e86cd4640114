//! Checks the repository's documentation and comments: cited ids are explained, links work, and named files and tests
//! exist.
use corduroy_tests::pages;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The page that explains ids, each in the first cell of a table row.
const EXPLAINED_IN: &str = "docs/internals/faults.md";
/// First letters of ids: rules, faults and promises.
const SERIES: [char; 3] = ['R', 'F', 'P'];
/// Markers of unfinished code. They are split, so that this file does not match.
const FORBIDDEN: [&str; 4] =
    [concat!("todo", "!("), concat!("unimplemented", "!("), concat!("FIX", "ME"), concat!("XX", "X:")];

/// The text files of the repository, by path from its root.
pub struct Repository {
    pub files: BTreeMap<String, String>,
    root: PathBuf,
}

impl Repository {
    pub fn read() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is a folder of the repository");
        let mut repository = Repository { files: BTreeMap::new(), root: root.into() };
        repository.visit(root);
        assert!(repository.files.len() > 50, "only {} files found under {}", repository.files.len(), root.display());
        repository
    }

    fn visit(&mut self, dir: &Path) {
        let mut entries: Vec<PathBuf> = fs::read_dir(dir)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
            .expect("the repository can be read");
        entries.sort();
        // Build output, in any directory.
        if entries.iter().any(|path| path.ends_with("CACHEDIR.TAG")) {
            return;
        }
        for path in entries {
            let name = path.file_name().expect("entries of a folder have names").to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && !name.starts_with('.') {
                self.visit(&path);
            } else if path.is_file()
                && ["rs", "md", "proto", "toml", "html"].iter().any(|kind| path.extension().is_some_and(|e| e == *kind))
            {
                let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
                let path =
                    path.strip_prefix(&self.root).expect("found below the root").to_string_lossy().replace('\\', "/");
                self.files.insert(path, text);
            }
        }
    }

    fn of_kind(&self, kind: &str) -> impl Iterator<Item = (&str, &str)> {
        let suffix = format!(".{kind}");
        self.files
            .iter()
            .filter(move |(path, _)| path.ends_with(&suffix))
            .map(|(path, text)| (path.as_str(), text.as_str()))
    }
}

/// The lines of prose: all text outside of code blocks in Markdown, and comments in other files.
fn prose<'a>(path: &str, text: &'a str) -> Vec<(usize, &'a str)> {
    let mut fenced = false;
    let mut lines = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let words = if path.ends_with(".md") {
            let fence = line.trim_start().starts_with("```");
            fenced ^= fence;
            (!fenced && !fence).then_some(line)
        } else if path.ends_with(".toml") {
            line.split_once('#').map(|(_, comment)| comment)
        } else {
            line.split_once("//").map(|(_, comment)| comment)
        };
        lines.extend(words.map(|words| (number + 1, words)));
    }
    lines
}

/// The ids in a line: a letter of [`SERIES`] and one to three digits, as a whole word.
fn numbers(line: &str) -> Vec<String> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let number = |word: &&str| {
        let Some(digits) = word.strip_prefix(SERIES) else { return false };
        (1..=3).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    words.filter(number).map(str::to_owned).collect()
}

#[test]
fn every_cited_id_is_explained() {
    let repository = Repository::read();
    let mut explained = BTreeSet::new();
    for line in repository.files[EXPLAINED_IN].lines() {
        let Some(cell) = line.strip_prefix("| ").and_then(|row| row.split(" |").next()) else { continue };
        if numbers(cell).first().is_some_and(|number| number == cell) {
            assert!(explained.insert(cell.to_owned()), "{EXPLAINED_IN} explains {cell} a second time");
        }
    }
    assert!(explained.len() > 50, "only {explained:?} are explained");
    let mut unknown = Vec::new();
    for (path, text) in &repository.files {
        for (line, words) in prose(path, text) {
            let missing = numbers(words).into_iter().filter(|number| !explained.contains(number));
            unknown.extend(missing.map(|number| format!("{path}:{line}: {number}")));
        }
    }
    assert!(unknown.is_empty(), "cited, but not explained in {EXPLAINED_IN}:\n{}", unknown.join("\n"));
}

/// Comments and messages name pages by their path.
#[test]
fn pages_named_in_code_exist() {
    let repository = Repository::read();
    let mut missing = Vec::new();
    for (path, text) in repository.files.iter().filter(|(path, _)| !path.ends_with(".md")) {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c));
        let pages = words
            .map(|word| word.trim_end_matches('.'))
            .filter(|word| word.starts_with("docs/") && word.ends_with(".md"));
        missing
            .extend(pages.filter(|page| !repository.files.contains_key(*page)).map(|page| format!("{path}: {page}")));
    }
    assert!(missing.is_empty(), "named, but missing:\n{}", missing.join("\n"));
}

/// The targets of `[text](target)`.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.match_indices("](").filter_map(|(at, _)| line[at + 2..].split(')').next())
}

/// The anchor that GitHub creates for a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[test]
fn every_relative_link_has_a_target() {
    let repository = Repository::read();
    let mut broken = Vec::new();
    for (path, text) in repository.of_kind("md") {
        for (line, words) in prose(path, text) {
            for target in links(words).filter(|target| !target.starts_with("http") && !target.starts_with("mailto:")) {
                let (file, heading) =
                    target.split_once('#').map_or((target, None), |(file, heading)| (file, Some(heading)));
                let page = if file.is_empty() {
                    repository.root.join(path)
                } else {
                    repository.root.join(path).parent().expect("a file is in a folder").join(file)
                };
                let has = |heading| {
                    let text = fs::read_to_string(&page).unwrap_or_default();
                    prose(".md", &text).iter().any(|(_, line)| line.starts_with('#') && anchor(line) == heading)
                };
                if !page.exists() || heading.is_some_and(|heading| !has(heading)) {
                    broken.push(format!("{path}:{line}: {target}"));
                }
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// The parts of a line in backticks.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

#[test]
fn files_and_tests_named_in_documents_exist() {
    let repository = Repository::read();
    let top = [".ci/", "benches/", "clients/", "docs/", "log/", "node/", "proto/", "tests/"];
    let code: Vec<&str> = repository.of_kind("rs").map(|(_, text)| text).collect();
    let words = code.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let long_names: BTreeSet<&str> = words.filter(|word| word.contains('_')).collect();
    let mut missing = Vec::new();
    for (path, text) in repository.of_kind("md") {
        for (line, words) in prose(path, text) {
            for name in quoted(words) {
                let file = top.iter().any(|top| name.starts_with(top)) && !name.contains(['*', ' ', '{', '<']);
                // Names with three or more underscores are tests or settings, which must be in the code.
                let sentence = name.matches('_').count() >= 3
                    && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
                if file && !repository.root.join(name).exists()
                    || sentence && !long_names.contains(name) && !code.iter().any(|text| text.contains(name))
                {
                    missing.push(format!("{path}:{line}: {name}"));
                }
            }
        }
    }
    assert!(missing.is_empty(), "named, but missing:\n{}", missing.join("\n"));
}

/// Then it compiles and is tested.
#[test]
fn rust_in_documents_is_copied_from_code() {
    // Removes indentation and empty lines.
    fn packed<'a>(lines: impl IntoIterator<Item = &'a str>) -> String {
        lines.into_iter().map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
    }
    let repository = Repository::read();
    let code: Vec<String> = repository.of_kind("rs").map(|(_, text)| packed(text.lines())).collect();
    let mut wrong = Vec::new();
    let mut found = 0;
    for (path, text) in repository.of_kind("md") {
        for block in pages::blocks(text).into_iter().filter(|block| block.language == "rust") {
            found += 1;
            let copied = packed(block.lines.iter().map(|(_, line)| *line));
            if !code.iter().any(|file| file.contains(&copied)) {
                wrong.push(format!("{path}:{}", block.lines.first().map_or(0, |(line, _)| *line)));
            }
        }
    }
    assert!(wrong.is_empty(), "these code blocks are not copied from a Rust file:\n{}", wrong.join("\n"));
    assert!(found > 3, "only {found} blocks were found");
}

/// Checks the packages and targets of `cargo` commands.
#[test]
fn cargo_targets_named_in_documents_exist() {
    let repository = Repository::read();
    let is_there = |name: &str| {
        let named = format!("name = \"{name}\"");
        repository.of_kind("toml").any(|(_, text)| text.contains(&named))
            || repository.files.keys().any(|path| path.ends_with(&format!("/{name}.rs")))
    };
    let mut wrong = Vec::new();
    let mut found = 0;
    for (path, text) in repository.of_kind("md") {
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| line.contains("cargo ")) {
            let words: Vec<&str> = line.split(|c: char| c.is_whitespace() || "`,;()".contains(c)).collect();
            for pair in words.windows(2).filter(|pair| ["-p", "--bin", "--test", "--example"].contains(&pair[0])) {
                found += 1;
                if !is_there(pair[1]) {
                    wrong.push(format!("{path}:{number}: {} {}", pair[0], pair[1]));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "missing:\n{}", wrong.join("\n"));
    assert!(found > 10, "only {found} were found");
}

/// A known defect: the pages that must warn of it, with words of the warning, and promises that no page may make. Delete
/// its row with the fix.
type Defect = (&'static [(&'static str, &'static str)], &'static [&'static str]);

const DEFECTS: [Defect; 2] = [
    (&[("docs/operate/recovery.md", "cursor can be ahead")], &["Cursors and services are restored"]),
    (&[("README.md", "rate of requests is not limited"), ("SECURITY.md", "A flood slows everybody down")], &[]),
];

#[test]
fn documents_warn_of_known_defects_and_promise_nothing_else() {
    let repository = Repository::read();
    let one_line = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let pages: BTreeMap<&str, String> = repository.of_kind("md").map(|(path, text)| (path, one_line(text))).collect();
    let mut wrong = Vec::new();
    for (warnings, promises) in DEFECTS {
        let missing = warnings.iter().filter(|(path, words)| !pages[path].contains(words));
        wrong.extend(missing.map(|(path, words)| format!("{path} lacks the warning {words:?}")));
        for (path, text) in &pages {
            let made = promises.iter().filter(|words| text.contains(*words));
            wrong.extend(made.map(|words| format!("{path} promises {words:?}")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Programs that embed the log do not get our lock file, so it cannot do the pinning.
#[test]
fn log_pins_every_crate_of_openraft() {
    let repository = Repository::read();
    let lock = fs::read_to_string(repository.root.join("Cargo.lock")).expect("the lock file is committed");
    let names = lock.lines().filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    let crates: Vec<&str> = names.filter(|name| name.starts_with("openraft")).collect();
    assert!(crates.len() > 3, "only {crates:?} were found");
    let has_line = |path: &str, start: String| repository.files[path].lines().any(|line| line.starts_with(&start));
    for name in crates {
        assert!(has_line("Cargo.toml", format!("{name} = {{ version = \"=")), "{name} has no exact version");
        let is_used = [" ", "."].iter().any(|next| has_line("log/Cargo.toml", format!("{name}{next}")));
        assert!(is_used, "corduroy-log does not depend on {name}, so its users may get any version");
    }
}

/// Each version of `metrics` has its own recorder. So the metrics of a program with another version are lost without an error.
#[test]
fn book_names_our_version_of_metrics() {
    let repository = Repository::read();
    let line = repository.files["Cargo.toml"].lines().find_map(|line| line.strip_prefix("metrics = "));
    let advice = format!("the crate `metrics` {} ", line.expect("a dependency").trim_matches('"'));
    assert!(repository.files["docs/operate/monitoring.md"].contains(&advice), "monitoring.md must name {advice}");
}

#[test]
fn code_has_no_markers_of_unfinished_work() {
    let repository = Repository::read();
    let mut found = Vec::new();
    for (path, text) in repository.of_kind("rs") {
        for (number, line) in text.lines().enumerate() {
            found.extend(
                FORBIDDEN
                    .iter()
                    .filter(|word| line.contains(*word))
                    .map(|word| format!("{path}:{}: {word}", number + 1)),
            );
        }
    }
    assert!(found.is_empty(), "unfinished:\n{}", found.join("\n"));
}

#[test]
fn protocol_page_lists_every_handshake_refusal() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let text = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    let proto = text("proto/corduroy/v1/peer.proto");
    let names = proto.split_whitespace().filter_map(|word| word.strip_prefix("REFUSAL_"));
    let mut expected: Vec<&str> = names.filter(|name| *name != "UNSPECIFIED").collect();

    let page = text("docs/internals/protocol.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| refusal |")).skip(2);
    let rows = table.take_while(|line| line.starts_with('|'));
    let mut found: Vec<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();

    expected.sort_unstable();
    found.sort_unstable();
    assert!(expected.len() > 3, "too few refusals found in the protocol file: {expected:?}");
    assert_eq!(found, expected);
}

/// What a service decides must not depend on the machine: replicas and restarts would disagree (R48).
#[test]
fn rules_of_services_use_no_clock_disk_network_or_tasks() {
    const OUTSIDE: [&str; 12] = [
        "tokio",
        "axum",
        "tonic",
        "hyper",
        "fs",
        "thread",
        "env",
        "TcpStream",
        "UdpSocket",
        "SystemTime",
        "Instant",
        "Timestamp::now",
    ];
    let repository = Repository::read();
    let is_rule = |path: &str| path.starts_with("node/") && path.contains("/rules/") && !path.contains("tests");
    let rules: Vec<(&str, &str)> = repository.of_kind("rs").filter(|(path, _)| is_rule(path)).collect();
    assert!(rules.len() > 20, "only {} files of rules were found", rules.len());
    let mut found = Vec::new();
    for (path, text) in rules {
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in (1..).zip(code.lines()) {
            let line = line.split("//").next().unwrap_or_default();
            let words: Vec<&str> = line.split(|c: char| !c.is_alphanumeric() && c != ':' && c != '_').collect();
            let uses =
                |outside: &&&str| words.iter().any(|word| format!("::{word}::").contains(&format!("::{outside}::")));
            found.extend(OUTSIDE.iter().filter(uses).map(|outside| format!("{path}:{number}: {outside}")));
        }
    }
    assert!(found.is_empty(), "rules must be pure:\n{}", found.join("\n"));
}

/// Pages for users explain in words. Ids of rules, faults and scenarios are for those who build Corduroy.
#[test]
fn pages_for_users_cite_no_ids() {
    let repository = Repository::read();
    let is_for_users =
        |path: &str| path == "README.md" || path.starts_with("docs/use/") || path.starts_with("docs/operate/");
    let is_id = |word: &&str| {
        let digits = ["A", "F", "M", "P", "R", "INV-"].iter().find_map(|series| word.strip_prefix(series));
        digits.is_some_and(|digits| digits.parse::<u8>().is_ok())
    };
    let mut found = Vec::new();
    for (path, text) in repository.of_kind("md").filter(|(path, _)| is_for_users(path)) {
        for (line, words) in prose(path, text) {
            let visible = words.split("<!--").map(|part| part.split_once("-->").map_or(part, |(_, rest)| rest));
            let words = visible.flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric() && c != '-'));
            found.extend(words.filter(is_id).map(|id| format!("{path}:{line}: {id}")));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn every_alert_has_instructions() {
    let rules = include_str!("../../deploy/monitoring/alerts.yaml")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let repository = Repository::read();
    let sections = repository.files["docs/operate/alerts.md"].lines().filter_map(|line| line.strip_prefix("### "));
    assert_eq!(BTreeSet::from_iter(sections), BTreeSet::from_iter(rules));
}
