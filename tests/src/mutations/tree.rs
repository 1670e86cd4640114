//! The scratch copy of the repository with all planted bugs. The repository itself is never changed.
use super::{Catch, Patch, Simulator};
use crate::driver::Bug;
use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

/// Folder of the copied repository. Patched dependencies are beside it.
const REPOSITORY: &str = "repository";

/// A copy of the repository under `target/mutations`, with all patches, so that it is built only once. Each bug is off
/// unless the environment has a variable with its number.
#[derive(Debug)]
pub struct Tree {
    copy: PathBuf,
    /// The build directory, which is kept for the next time.
    build: PathBuf,
}

impl Tree {
    /// Copies the files of the repository at `root` that git does not ignore, and applies the patches.
    ///
    /// # Errors
    /// If a patch does not apply exactly, or overlaps with an earlier one; if git or the file system fails.
    pub fn planted(root: &Path, patches: &[Patch]) -> io::Result<Tree> {
        let home = root.join("target").join("mutations");
        let (fresh, tree) = (home.join("fresh"), home.join("tree"));
        if fresh.exists() {
            fs::remove_dir_all(&fresh)?;
        }
        copy_repository(root, &fresh.join(REPOSITORY))?;
        for patch in patches {
            let apply = |dir: &Path, filter: Option<String>| {
                let mut git = Command::new("git");
                // The copy is inside of a git repository, but not a part of it. Git must not search for one.
                git.env("GIT_CEILING_DIRECTORIES", &home).current_dir(dir);
                run(git.arg("apply").args(filter).arg(&patch.path))
            };
            if let Some(package) = &patch.package {
                if !fresh.join(package).exists() {
                    copy_dependency(root, package, &fresh.join(package))?;
                }
                apply(&fresh, Some(format!("--include={package}/*")))?;
            }
            apply(&fresh.join(REPOSITORY), patch.package.as_ref().map(|package| format!("--exclude={package}/*")))?;
        }
        mirror(&fresh, &tree)?;
        Ok(Tree { copy: tree.join(REPOSITORY), build: home.join("target") })
    }

    /// Builds the simulators.
    ///
    /// # Errors
    /// If the build fails.
    pub fn build(&self) -> io::Result<()> {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["--offline", "build", "--bin", "sim"]).current_dir(&self.copy).env("CARGO_TARGET_DIR", &self.build);
        run(&mut cargo).map(drop)
    }

    /// Runs a simulator with a bug, or with none, until it notices a violation. It runs up to `seeds` seeds from `from` on, one
    /// after the other; `sim wal`, whose seeds are short, a hundred times as many.
    ///
    /// # Errors
    /// If the simulator was not built, or does not run to its end.
    pub fn run(&self, simulator: Simulator, bug: Option<&str>, from: u64, seeds: u64) -> io::Result<Option<Catch>> {
        let seeds = if simulator == Simulator::Wal { 100 * seeds } else { seeds };
        let mut program = Command::new(self.build.join("debug/sim"));
        // The other cores run other bugs.
        program.args(simulator.arguments()).arg("--jobs=1");
        program.arg(format!("--from={from}")).arg(format!("--seeds={seeds}"));

        if let Some(bug) = bug {
            if Bug::ALL.iter().any(|switch| format!("{switch:?}") == bug) {
                program.args(["--bug", bug]);
            } else {
                program.env(bug, "1");
            }
        }

        // The last line has the result, so the exit code does not matter.
        let output = program.stdin(Stdio::null()).stderr(Stdio::null()).output()?;
        Catch::parse(&String::from_utf8_lossy(&output.stdout)).map_err(io::Error::other)
    }
}

fn copy_repository(root: &Path, to: &Path) -> io::Result<()> {
    let mut list = Command::new("git");
    list.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(root);
    let names = run(&mut list)?.stdout;
    // Git lists a deleted file until the deletion is committed.
    for name in String::from_utf8_lossy(&names).split('\0').filter(|name| root.join(name).is_file()) {
        let to = to.join(name);
        fs::create_dir_all(to.parent().unwrap_or(&to))?;
        fs::copy(root.join(name), &to)?;
    }
    Ok(())
}

/// Copies the source of a dependency next to the copied repository, and makes that use it.
fn copy_dependency(root: &Path, package: &str, to: &Path) -> io::Result<()> {
    let mut metadata = Command::new(env!("CARGO"));
    metadata.args(["metadata", "--format-version=1", "--locked"]).current_dir(root);
    let metadata: serde_json::Value = serde_json::from_slice(&run(&mut metadata)?.stdout)?;
    let packages = metadata["packages"].as_array().map_or(&[] as &[_], Vec::as_slice);
    let manifest =
        packages.iter().find(|found| found["name"] == package).and_then(|found| found["manifest_path"].as_str());
    let source = manifest.and_then(|manifest| Path::new(manifest).parent());
    mirror(source.ok_or_else(|| io::Error::other(format!("there is no dependency `{package}`")))?, to)?;
    let manifest = to.with_file_name(REPOSITORY).join("Cargo.toml");
    let patch = format!("\n[patch.crates-io.{package}]\npath = \"../{package}\"\n");
    fs::write(&manifest, fs::read_to_string(&manifest)? + &patch)
}

/// Makes the folder `to` equal to `from`. Does not write files that are equal, because cargo builds new files again.
fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if from.join(entry.file_name()).exists() {
            continue;
        }
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            mirror(&entry.path(), &to)?;
            continue;
        }
        let content = fs::read(entry.path())?;
        if fs::read(&to).ok().as_ref() != Some(&content) {
            fs::write(&to, content)?;
        }
        // Cargo runs a script of the repository.
        fs::set_permissions(&to, entry.metadata()?.permissions())?;
    }
    Ok(())
}

/// Runs a command. Any exit code but 0 is an error that contains the command's stderr.
fn run(command: &mut Command) -> io::Result<Output> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(output);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{command:?} failed ({}):\n{stderr}", output.status)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::File, os::unix::fs::PermissionsExt as _, time::SystemTime};

    #[test]
    #[ignore = "needs git"]
    fn patches_change_only_the_copy_and_must_not_overlap() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("the directory is writable");
        run(Command::new("git").args(["init", "--quiet"]).current_dir(dir.path())).expect("git works");
        write(".gitignore", "target\n");
        write("code", "right\n");
        write("M06.patch", "--- a/code\n+++ b/code\n@@ -1 +1 @@\n-right\n+wrong\n");
        let id = "M06".into();
        let title = "wrong".into();
        let patch = Patch { path: dir.path().join("M06.patch"), id, title, simulator: Simulator::Wal, package: None };
        let tree = Tree::planted(dir.path(), std::slice::from_ref(&patch)).expect("the patch applies");
        let code = |root: &Path| fs::read_to_string(root.join("code")).expect("it is in both");
        assert_eq!((code(&tree.copy).as_str(), code(dir.path()).as_str()), ("wrong\n", "right\n"));
        let refused = Tree::planted(dir.path(), &[patch.clone(), patch]).expect_err("they change the same line");
        assert!(refused.to_string().contains("M06.patch"), "{refused}");
    }

    #[test]
    fn mirror_does_not_touch_equal_files_and_removes_others() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        let write = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().expect("a file in a folder")).expect("the directory is writable");
            fs::write(&path, text).expect("the directory is writable");
            let file = File::options().write(true).open(path).expect("it was just written");
            file.set_modified(SystemTime::UNIX_EPOCH).expect("the file system has times");
        };
        for name in ["src/equal", "src/changed"] {
            write(from.join(name), name);
        }
        write(to.join("src/equal"), "src/equal");
        write(to.join("src/changed"), "before");
        write(to.join("removed/file"), "");
        fs::set_permissions(from.join("src/equal"), fs::Permissions::from_mode(0o755)).expect("this user owns it");
        mirror(&from, &to).expect("the directory is writable");
        let is_new = |name: &str| {
            let modified = fs::metadata(to.join(name)).and_then(|file| file.modified()).expect("it is there");
            modified != SystemTime::UNIX_EPOCH
        };
        assert_eq!((is_new("src/equal"), is_new("src/changed"), to.join("removed").exists()), (false, true, false));
        assert_eq!(fs::read_to_string(to.join("src/changed")).expect("it is there"), "src/changed");
        assert_eq!(fs::metadata(to.join("src/equal")).expect("it is there").permissions().mode() & 0o777, 0o755);
    }
}
