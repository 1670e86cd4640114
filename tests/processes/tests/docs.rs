//! Runs every command in the documentation, in the order of each page.
//!
//! Each page gets its own cluster and its own shell, so that commands can use variables of earlier ones. Commands are
//! in blocks that begin with ```` ```sh ````. Blocks that also show output begin with ```` ```console ````, and their
//! commands with `$ `. Real output may have other digits, and any text in place of `...`. Every other block must name
//! its language, such as `text`.
//!
//! The comment behind a command tells readers, and this test, what to expect:
//!
//! | comment | effect |
//! |---|---|
//! | `# ... until Ctrl-C` | the command is stopped once it has printed something |
//! | `# ... after Ctrl-C` | the cluster is stopped before the command runs |
//! | `# exit code 3 ...` | the command must exit with this code; all others with 0 |
//! | `# 409 ...` | the HTTP response must have this status; all others a status below 400 |
//!
//! It is one of the shop, or of the counter if the page starts that. `up` restarts it.
//! Default ports and `PID` are replaced by real values (`docs/shell.rs`).
mod shell;

use crate::harness::{CORDUROY, COUNTER, SHOP, isolated_command};
use corduroy_tests::pages::{self, Page};
use shell::Shell;
use std::{collections::BTreeSet, path::Path};

/// The programs that pages use, by name.
const PROGRAMS: [(&str, &str); 3] = [("corduroy", CORDUROY), ("shop", SHOP), ("counter", COUNTER)];

/// Beginnings of commands that this test does not run, each with the reason or the test that runs it.
const NOT_RUN: [(&str, &str); 7] = [
    ("cargo ", "builds"),
    ("RUSTC_BOOTSTRAP=1 cargo ", "builds"),
    (".ci/", "builds"),
    ("shop demo ", "`demo_with_killed_leaders_loses_no_order_money_or_stock`"),
    ("corduroy-bench ", "tests of package `benches`"),
    ("corduroy node --cluster-key ", "`three_hosts_lose_nothing_to_a_killed_leader_and_a_pulled_cable`"),
    ("corduroy access new ", "`three_hosts_lose_nothing_to_a_killed_leader_and_a_pulled_cable`"),
];

/// The pages whose commands `.ci/systemd` runs, on several machines.
const ON_MACHINES: [&str; 3] = ["docs/operate/install.md", "docs/operate/routine.md", "docs/operate/recovery.md"];

/// Programs that this test may run, besides the [`PROGRAMS`]. Other commands must be in [`NOT_RUN`].
const TOOLS: [&str; 6] = ["curl", "seq", "kill", "sleep", "echo", "cat"];

/// All pages of the documentation.
fn all() -> Vec<Page> {
    pages::of(
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the package is a folder of the repository"),
    )
}

/// A command of a page.
struct PageCommand {
    line: usize,
    /// The command with its comment.
    text: String,
    /// Output that the page shows.
    output: Option<String>,
}

/// The commands of a page, in order.
fn commands(page: &Page) -> Vec<PageCommand> {
    let mut found: Vec<PageCommand> = Vec::new();
    if ON_MACHINES.contains(&page.name.as_str()) {
        return found;
    }
    for block in pages::blocks(&page.text) {
        let mut continued = false;
        for (line, text) in block.lines {
            let command = match block.language {
                "sh" => Some(text).filter(|text| !text.trim().is_empty()),
                "console" => text.strip_prefix("$ "),
                _ => None,
            };
            match (command, found.last_mut()) {
                (Some(text), Some(last)) if continued => last.text += &format!("\n{text}"),
                (Some(text), _) => found.push(PageCommand { line, text: text.trim().to_owned(), output: None }),
                (None, Some(last)) if block.language == "console" => {
                    *last.output.get_or_insert_default() += &format!("{text}\n");
                }
                _ => {}
            }
            continued = command.is_some_and(|text| text.ends_with('\\'));
        }
    }
    found.retain(|command| !command.text.starts_with('#'));
    found
}

/// The entry of [`NOT_RUN`] that a command begins with.
fn not_run(command: &str) -> Option<&'static str> {
    NOT_RUN.iter().map(|(begins, _)| *begins).find(|begins| command.starts_with(begins))
}

/// Whether this test may run a command.
fn is_known(command: &str) -> bool {
    // `U=$(curl ...)` runs curl.
    let command = command.split_once("=$(").map_or(command, |(_, command)| command);
    let tool = command.split_whitespace().next().unwrap_or_default();
    PROGRAMS.iter().any(|(name, _)| *name == tool) || TOOLS.contains(&tool)
}

#[test]
#[ignore = "needs bash and curl"]
fn every_documented_command_runs() {
    let mut wrong = Vec::new();
    let mut run = 0;
    let mut used = BTreeSet::new();
    for page in all() {
        let mut shell = None;
        for command in commands(&page) {
            let place = format!("{}:{}", page.name, command.line);
            if let Some(begins) = not_run(&command.text) {
                used.insert(begins);
            } else if !is_known(&command.text) {
                wrong.push(format!(
                    "{place}: not in TOOLS or NOT_RUN of tests/processes/tests/docs.rs: {}",
                    command.text
                ));
            } else {
                let shell = shell.get_or_insert_with(|| {
                    Shell::start(if page.text.contains("\ncounter up") { COUNTER } else { SHOP })
                });
                run += 1;
                if let Err(why) = shell.run(&command.text, command.output.as_deref()) {
                    wrong.push(format!("{place}: {}\n{why}", command.text));
                }
            }
        }
    }
    for (begins, _) in NOT_RUN.iter().filter(|(begins, _)| !used.contains(begins)) {
        wrong.push(format!("NOT_RUN has {begins:?}, but no page has such a command"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    assert!(run > 15, "only {run} commands were found");
}

#[test]
fn every_code_block_has_a_known_language() {
    let mut wrong = Vec::new();
    for page in all() {
        for block in pages::blocks(&page.text) {
            if !["sh", "console", "rust", "python", "toml", "json", "yaml", "nginx", "text"].contains(&block.language) {
                let line = block.lines.first().map_or(0, |(line, _)| line - 1);
                wrong.push(format!("{}:{line}: ```{}", page.name, block.language));
            }
        }
    }
    assert!(wrong.is_empty(), "use sh or console for commands, and text for output:\n{}", wrong.join("\n"));
}

/// Checks the names and flags of `corduroy` commands that are not run, by running them with `--help`.
#[test]
#[ignore = "needs bash"]
fn every_mentioned_command_exists() {
    let mut mentioned = BTreeSet::new();
    for page in all() {
        let listed =
            commands(&page).into_iter().filter(|command| not_run(&command.text).is_some()).map(|command| command.text);
        mentioned.extend(pages::quoted(&page.text).into_iter().chain(listed));
    }
    let program_of = |text: &str| PROGRAMS.into_iter().find(|(name, _)| text.starts_with(&format!("{name} ")));
    assert!(mentioned.iter().filter_map(|text| program_of(text)).count() > 8, "{mentioned:?}");
    // For files to which commands write.
    let dir = tempfile::tempdir().expect("a temporary folder");
    let wrong = mentioned.iter().filter_map(|text| {
        let (name, binary) = program_of(text)?;
        let help = r#"() { if [ "$1" = help ]; then "$BINARY" "$@"; else "$BINARY" "$@" --help; fi; }"#;
        let mut bash = isolated_command("bash");
        bash.args(["-c", &format!("{name}{help}\n{text}")]).env("BINARY", binary).current_dir(&dir);
        let output = bash.output().expect("bash is there");
        (!output.status.success()).then(|| format!("`{text}`: {}", String::from_utf8_lossy(&output.stderr)))
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
