//! Decides where a new project gets the crate `corduroy` from.
use crate::exit::Failure;
use serde::Deserialize;
use serde_json::json;
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fmt, fs,
    path::{Path, PathBuf},
};

/// The schemes with which Cargo can fetch a repository.
const SCHEMES: [&str; 5] = ["https", "http", "ssh", "git", "file"];

/// The source of the dependency. It is displayed as its keys in `Cargo.toml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The root of a clone on this machine.
    Clone(PathBuf),
    /// A git repository. Without a revision, Cargo takes the newest commit of the default branch.
    Git { url: String, rev: Option<String> },
    /// The published crate with the version of this program.
    Published,
}

impl Source {
    /// The clone at a path that the user has given.
    pub(super) fn clone_at(path: &Path) -> Result<Source, Failure> {
        let no_clone = || format!("{} is no clone of Corduroy: it has no node/corduroy/Cargo.toml", path.display());
        root_of_clone(path).map(Source::Clone).ok_or_else(|| Failure::usage(no_clone()))
    }

    /// A git repository. Checks only the form of the URL: Cargo fetches it at the first build.
    pub(super) fn git(url: &str, rev: Option<&str>) -> Result<Source, Failure> {
        let Some((_, rest)) =
            url.split_once("://").filter(|(scheme, rest)| SCHEMES.contains(scheme) && !rest.is_empty())
        else {
            return Err(Failure::usage(
                "invalid git URL: expected https://HOST/PATH, ssh://git@HOST/PATH, or file:///PATH for a repository on this machine",
            ));
        };

        let authority = rest.split('/').next().unwrap_or_default();
        if authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) {
            return Err(Failure::usage(
                "the git URL has a password, which would be stored in Cargo.toml: give --git URL without it, and let git's \
                 credential helper supply it",
            ));
        }
        Ok(Source::Git { url: url.into(), rev: rev.map(str::to_owned) })
    }

    /// Where this program came from. `program`: its file. `built_in`: the folder that was the root of the repository at its build.
    pub(super) fn of_program(program: &Path, built_in: &Path) -> Result<Source, Failure> {
        if let Some(GitOrigin { url, commit }) = GitOrigin::of_installed(program) {
            return Source::git(&url, Some(&commit));
        }

        match root_of_clone(built_in) {
            // Cargo marks its own copies of repositories with this file, and deletes them after some time.
            Some(root) if root.join(".cargo-ok").exists() => Err(Failure::usage(
                "this program was built from a git repository, but has been moved from where Cargo installed it: name the \
                 repository with --git URL",
            )),
            Some(root) => Ok(Source::Clone(root)),
            None => Ok(Source::Published),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A JSON string is a valid TOML string, too.
        match self {
            Source::Clone(root) => write!(f, "path = {}", json!(root.join("node/corduroy").to_string_lossy())),
            Source::Git { url, rev: None } => write!(f, "git = {}", json!(url)),
            Source::Git { url, rev: Some(rev) } => write!(f, "git = {}, rev = {}", json!(url), json!(rev)),
            Source::Published => write!(f, "version = {}", json!(env!("CARGO_PKG_VERSION"))),
        }
    }
}

fn root_of_clone(path: &Path) -> Option<PathBuf> {
    path.canonicalize().ok().filter(|root| root.join("node/corduroy/Cargo.toml").is_file())
}

/// The repository and the commit from which `cargo install --git` has built a program.
struct GitOrigin {
    url: String,
    commit: String,
}

/// The file `ROOT/.crates2.json`, in which `cargo install` lists the programs of `ROOT/bin`.
#[derive(Deserialize)]
struct InstalledPackages {
    /// By the id of the package, such as `corduroy 0.1.0 (git+URL?branch=main#COMMIT)`.
    installs: BTreeMap<String, InstalledPackage>,
}

#[derive(Deserialize)]
struct InstalledPackage {
    bins: Vec<String>,
}

impl GitOrigin {
    /// `None`: Cargo has not installed this file, or not from git.
    fn of_installed(program: &Path) -> Option<GitOrigin> {
        let bin = program.parent().filter(|folder| folder.ends_with("bin"))?;
        let list = fs::read(bin.with_file_name(".crates2.json")).ok()?;
        let InstalledPackages { installs } = serde_json::from_slice(&list).ok()?;

        let is_program = |name: &String| program.file_name() == Some(OsStr::new(name));
        let (id, _) = installs.iter().find(|(_, package)| package.bins.iter().any(is_program))?;
        let (location, commit) = id.split_once(" (git+")?.1.strip_suffix(')')?.rsplit_once('#')?;
        let url = location.split_once('?').map_or(location, |(url, _)| url);
        Some(GitOrigin { url: url.into(), commit: commit.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(source: Result<Source, Failure>) -> String {
        source.map_or_else(|failure| failure.to_string(), |source| source.to_string())
    }

    #[test]
    fn git_url_is_checked_and_quoted() {
        assert_eq!(shown(Source::git("ssh://git@host:22/a.git", None)), r#"git = "ssh://git@host:22/a.git""#);
        assert_eq!(shown(Source::git("file:///a \"b\"", Some("v1"))), r#"git = "file:///a \"b\"", rev = "v1""#);

        for url in ["", "git@host:a/b.git", "/srv/corduroy", "host/a/b", "ftp://host/a", "https://"] {
            assert!(shown(Source::git(url, None)).starts_with("invalid git URL: expected https://"), "{url}");
        }
        let refusal = shown(Source::git("https://ada:hunter@host/a", None));
        assert!(refusal.contains("has a password") && !refusal.contains("hunter"), "{refusal}");
    }

    #[test]
    fn default_source_is_where_the_program_came_from() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("it exists");
        let write = |name: &str, text: &str| {
            fs::create_dir_all(root.join(name).parent().expect("a file in a folder")).expect("created");
            fs::write(root.join(name), text).expect("written");
        };
        let install = |origin: &str| {
            let other = "a 1.0.0 (git+https://host/other#1234)";
            let id = format!("corduroy 0.1.0 ({origin})");
            let installs = json!({ other: { "bins": ["a"] }, id: { "bins": ["corduroy"] } });
            write(".crates2.json", &json!({ "installs": installs }).to_string());
        };
        let source = |program: &str| shown(Source::of_program(&root.join(program), &root.join("clone")));

        assert!(source("bin/corduroy").starts_with("version = "));
        write("clone/node/corduroy/Cargo.toml", "");
        install("path+file:///clone/node/corduroy");
        assert_eq!(source("bin/corduroy"), format!("path = \"{}/clone/node/corduroy\"", root.display()));

        write("clone/.cargo-ok", "");
        for query in ["", "?branch=next"] {
            install(&format!("git+https://host/corduroy.git{query}#abcd"));
            assert_eq!(source("bin/corduroy"), r#"git = "https://host/corduroy.git", rev = "abcd""#);
        }
        assert!(source("elsewhere/corduroy").ends_with("name the repository with --git URL"));
    }
}
