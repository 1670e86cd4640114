//! Parses patch files.
use super::Simulator;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// A file of `tests/mutations`.
///
/// Its first lines describe the bug. A diff follows, with paths from the root of the repository. The code that it adds
/// has an effect only if the environment has a variable with the number of the bug:
/// ```text
/// # M11: recovery takes a frame with the checksum 0 for empty space
/// # Caught by: sim wal
/// --- a/log/src/wal/scan.rs
/// +++ b/log/src/wal/scan.rs
/// @@ -276,6 +276,9 @@
/// +        if header.crc == 0 && std::env::var_os("M11").is_some() {
/// ```
/// A patch that changes a dependency names it, as in `# Package: quorum-set`. Paths that begin with that name are files of the
/// dependency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    /// Path of the patch file.
    pub path: PathBuf,
    /// Number of the bug.
    pub id: String,
    /// The defect.
    pub title: String,
    /// The simulator that must notice the bug.
    pub simulator: Simulator,
    /// The dependency that the patch changes, if any.
    pub package: Option<String>,
}

impl Patch {
    /// Reads all patches of a directory, sorted by file name.
    ///
    /// # Errors
    /// If the directory or a file cannot be read, or a patch lacks its first lines.
    pub fn all(dir: &Path) -> io::Result<Vec<Patch>> {
        let mut paths: Vec<PathBuf> =
            fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<_>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "patch"));
        paths.sort();
        paths.into_iter().map(Patch::read).collect()
    }

    fn read(path: PathBuf) -> io::Result<Patch> {
        let text = fs::read_to_string(&path)?;
        Patch::parse(path.clone(), &text)
            .map_err(|what| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {what}", path.display())))
    }

    fn parse(path: PathBuf, text: &str) -> Result<Patch, String> {
        let mut comments = text.lines().map_while(|line| line.strip_prefix("# "));
        let first = comments.next().ok_or("the first line must be `# Mnn: what is wrong`")?;
        let (id, title) = first.split_once(": ").ok_or("the first line must be `# Mnn: what is wrong`")?;
        let fields = Vec::from_iter(comments.filter_map(|line| line.split_once(": ")));
        let field = |wanted: &str| fields.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);

        let name = field("Caught by").ok_or("no line such as `# Caught by: sim wal`")?;
        let simulator = Simulator::named(name).ok_or_else(|| format!("unknown simulator `{name}`"))?;
        let package = field("Package").map(str::to_owned);
        if !text.contains(&format!("var_os(\"{id}\")")) {
            return Err(format!("the bug is always on: make it depend on `std::env::var_os(\"{id}\")`"));
        }
        Ok(Patch { path, id: id.into(), title: title.into(), simulator, package })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const M06: &str = "# M06: cut anywhere\n# Caught by: sim wal\n+++ b/x\n+if std::env::var_os(\"M06\").is_none() {\n";

    #[test]
    fn patch_header_has_bug_and_simulator() {
        let text = format!("{M06}# Package: none of these\n");
        let patch = Patch::parse("m06.patch".into(), &text).expect("a complete header");
        assert_eq!((patch.id.as_str(), patch.title.as_str()), ("M06", "cut anywhere"));
        assert_eq!((patch.simulator, patch.package), (Simulator::Wal, None));
    }

    #[test]
    fn incomplete_patch_is_refused() {
        let refused = |text: &str| Patch::parse("m.patch".into(), text).expect_err("an incomplete patch");
        assert!(refused("+++ b/x\n").contains("first line"));
        assert!(refused("# M06: cut anywhere\n").contains("Caught by"));
        assert!(refused(&M06.replace("sim wal", "luck")).contains("luck"));
        assert!(refused(&M06.replace("# M06", "# M07")).contains("always on"));
    }
}
