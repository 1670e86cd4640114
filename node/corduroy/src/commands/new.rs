//! `corduroy new`: creates a Cargo project from a template.
mod source;

use crate::{
    App, Plugin,
    exit::{self, Failure},
    output::{Format, Output},
};
use serde_json::json;
use source::Source;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// The `main.rs` of a new project. It is built and tested as an example of this crate.
const MAIN: &str = include_str!("../../examples/template.rs");
/// Cargo refuses binaries with these names, or they are dependencies.
const TAKEN: [&str; 10] =
    ["build", "corduroy", "deps", "examples", "incremental", "core", "serde", "std", "test", "tokio"];

/// Adds the command `new`, which only the program `corduroy` has.
#[derive(Clone, Copy, Debug)]
pub struct NewProject;

impl Plugin for NewProject {
    fn add_to(self, app: App) -> App {
        app.command("Development", "new", |args, format| run(&args, format))
    }
}

/// Create a project with a service, a route and tests.
///
/// By default the project gets Corduroy from where this program came from: the same commit of the same repository after `cargo install --git`,
/// the clone that it was built in, or else the published crate.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy new tickets && cd tickets && cargo test && cargo run -- up
  corduroy new tickets --git https://example.com/corduroy.git --rev v0.1.0

JSON: {\"name\",\"path\"}")]
struct Args {
    /// A new or empty directory. Its last part is the name of the program.
    #[arg(value_name = "NAME")]
    dir: PathBuf,
    /// Depend on this git repository of Corduroy, so that the project needs no clone.
    #[arg(long, value_name = "URL", conflicts_with = "corduroy")]
    git: Option<String>,
    /// The commit or tag of that repository, or a branch as refs/heads/NAME. Default: the newest commit of its default branch.
    #[arg(long, value_name = "REV", requires = "git", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    rev: Option<String>,
    /// Depend on this clone of Corduroy's repository.
    #[arg(long, value_name = "PATH")]
    corduroy: Option<PathBuf>,
}

fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let dir = &args.dir;
    let name = dir.file_name().unwrap_or(dir.as_os_str()).to_string_lossy();
    check_name(&name)?;
    let source = source(args)?;
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::refused(format!("{} is not empty: choose another name", dir.display())));
    }

    write(dir, &name, &source, lock_file(args).as_deref())
        .map_err(|error| Failure::new(exit::FAILED, format!("cannot create {}: {error}", dir.display())))?;

    let mut out = Output::new();
    if format == Some(Format::Json) {
        out.json(&json!({ "name": name, "path": dir.to_string_lossy() }))?;
    } else {
        out.line(&format!("created {name}. Its code is in src/main.rs. The first build takes some minutes:"))?;
        out.line(&format!("  cd {}\n  cargo test\n  cargo run -- up", dir.display()))?;
    }
    out.flush()
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(is_valid) {
        return Err(Failure::usage(format!("invalid name {name:?}: use a-z, 0-9, - and _, and begin with a letter")));
    }
    if TAKEN.contains(&name) || name.starts_with("corduroy-") {
        return Err(Failure::usage(format!("the name {name:?} is taken by Cargo or a dependency: choose another one")));
    }
    Ok(())
}

/// The root of the repository that this program was built from. It may no longer exist.
fn built_in() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn source(args: &Args) -> Result<Source, Failure> {
    match (&args.git, &args.corduroy) {
        (Some(url), _) => Source::git(url, args.rev.as_deref()),
        (None, Some(path)) => Source::clone_at(path),
        (None, None) => Source::of_program(&env::current_exe().unwrap_or_default(), &built_in()),
    }
}

/// The lock file of Corduroy, with the versions that it was tested with. Cargo removes those that the project does not need.
/// `None`: it is not on this machine, so Cargo chooses the newest versions.
fn lock_file(args: &Args) -> Option<Vec<u8>> {
    let root = args.corduroy.clone().or_else(|| args.git.is_none().then(built_in))?;
    fs::read(root.join("Cargo.lock")).ok()
}

fn write(dir: &Path, name: &str, source: &Source, lock: Option<&[u8]>) -> io::Result<()> {
    let manifest = format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

[dependencies]
corduroy = {{ {source} }}
serde = {{ version = "1", features = ["derive"] }}

# Only tests have the simulator.
[dev-dependencies]
corduroy = {{ {source}, features = ["testing"] }}

# For `cargo run` and `cargo test`. Simulations need an optimised log. For the rest, that would only make builds slow.
[profile.dev]
opt-level = 1
lto = "off"

[profile.dev.package]
"*" = {{ debug = false, codegen-units = 2 }}
{name}.opt-level = 0
corduroy.opt-level = 0
corduroy-runtime.opt-level = 0

# A sum that overflows in your rules panics, as it does in your tests. Corduroy checks its own sums.
[profile.release.package.{name}]
overflow-checks = true

# For production: `cargo build --profile dist`. It takes about half as long again as `--release`.
[profile.dist]
inherits = "release"
lto = "thin"

# Delete this line to become a member of a workspace above.
[workspace]
"#
    );

    fs::create_dir_all(dir.join("src"))?;
    fs::write(dir.join("Cargo.toml"), manifest)?;
    fs::write(dir.join("src/main.rs"), MAIN.replace(r#""template""#, &format!("{name:?}")))?;
    fs::write(dir.join(".gitignore"), "/target\n/.corduroy\n")?;
    lock.map_or(Ok(()), |lock| fs::write(dir.join("Cargo.lock"), lock))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn project_is_valid_for_cargo_and_overwrites_nothing() {
        let parent = tempfile::tempdir().expect("a directory");
        let new = |name: &str, clone: Option<&str>| {
            run(&Args { dir: parent.path().join(name), git: None, rev: None, corduroy: clone.map(PathBuf::from) }, None)
                .map_err(|failure| failure.to_string())
        };
        assert_eq!(new("tickets", Some("../..")), Ok(()));
        let has_simulator = |edges: &str| {
            let mut cargo = Command::new(env!("CARGO"));
            cargo.args(["tree", "--offline", "--prefix", "none", "--format", "{p} [{f}]", "--edges", edges]);
            let output = cargo.current_dir(parent.path().join("tickets")).output().expect("it runs");
            let tree = String::from_utf8_lossy(&output.stdout);
            let log = tree.lines().find(|line| line.starts_with("corduroy-log "));
            log.unwrap_or_else(|| panic!("{output:?}")).contains("[testing]")
        };
        assert!(has_simulator("normal,dev") && !has_simulator("normal"));

        for (name, clone, error) in [
            ("tickets", None, "not empty"),
            ("My App", None, "invalid name"),
            ("serde", None, "taken"),
            ("other", Some("src"), "no clone"),
        ] {
            assert!(new(name, clone).is_err_and(|text| text.contains(error)), "{name}");
        }
        assert_eq!(fs::read_dir(parent.path()).expect("it exists").count(), 1);
    }
}
