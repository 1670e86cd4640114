//! Files with secrets: only their owner has access.
use crate::KeyError;
use rustix::process::geteuid;
use std::{
    fs::{File, Metadata},
    io::{self, Read as _, Write as _},
    os::unix::fs::{MetadataExt as _, fchown},
    path::Path,
};
use tempfile::NamedTempFile;
use zeroize::Zeroizing;

/// Checks that only this user and root have access to a file.
///
/// # Errors
/// [`KeyError::OtherOwner`], [`KeyError::NotPrivate`].
pub fn check_private(path: &Path, found: &Metadata) -> Result<(), KeyError> {
    check_access(path, found.uid(), found.mode(), geteuid().as_raw())
}

fn check_access(path: &Path, owner: u32, mode: u32, user: u32) -> Result<(), KeyError> {
    if is_private(owner, mode, user) {
        return Ok(());
    }
    // Do not advise `chown` here: the owner may be a node that needs the file.
    if owner != user && owner != 0 {
        return Err(KeyError::OtherOwner { file: path.into(), owner });
    }

    let file = path.display();
    let chown = if owner == user { String::new() } else { format!("chown {user} {file} && ") };
    Err(KeyError::NotPrivate { file: path.into(), mode: mode & 0o7777, command: format!("{chown}chmod 600 {file}") })
}

/// Whether only `user` and root have access to a file with this owner and mode. In a file of root a group may read:
/// this is how Kubernetes mounts secrets for a container that does not run as root (`fsGroup`).
fn is_private(owner: u32, mode: u32, user: u32) -> bool {
    match owner {
        0 => mode & 0o037 == 0,
        _ => owner == user && mode & 0o077 == 0,
    }
}

/// Reads a file and parses its content. Refuses a file that other users have access to.
pub(crate) fn load<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, KeyError>) -> Result<T, KeyError> {
    let unreadable = |error| KeyError::Unreadable { file: path.into(), error };
    let mut file = File::open(path).map_err(unreadable)?;
    let found = file.metadata().map_err(unreadable)?;
    check_private(path, &found)?;

    let mut text = Zeroizing::new(String::new());
    file.read_to_string(&mut text).map_err(unreadable)?;
    // Some editors begin a file with a byte order mark.
    parse(text.trim_start_matches('\u{feff}'))
        .map_err(|error| KeyError::InFile { file: path.into(), error: Box::new(error) })
}

/// Writes a file that only this user can read. The file is durable when this returns, and never partly written. `replaces`:
/// whether the file may exist already. An existing file keeps its owner, group and mode, and a symbolic link to it stays.
///
/// # Errors
/// Those of the file system. Then an existing file is unchanged.
pub fn save(path: &Path, text: &str, replaces: bool) -> io::Result<()> {
    let existing = path.canonicalize().ok().filter(|_| replaces);
    let path = existing.as_deref().unwrap_or(path);
    if replaces && path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it is not a regular file, or a link to one"));
    }

    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = NamedTempFile::new_in(folder)?;
    // The secret must not get the mode of a file that others can read.
    let old = existing.as_deref().map(Path::metadata).transpose()?;
    if let Some(old) = old.filter(|old| is_private(old.uid(), old.mode(), old.uid())) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
    }

    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;

    if replaces {
        file.persist(path)?;
    } else {
        file.persist_noclobber(path)?;
    }
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_file_keeps_its_link_group_and_mode() {
        use std::{
            fs,
            os::unix::fs::{PermissionsExt as _, chown, symlink},
        };
        let dir = tempfile::tempdir().expect("a temporary file");
        let [file, link] = ["file", "link"].map(|name| dir.path().join(name));
        save(&file, "old", false).expect("a temporary file");
        symlink(&file, &link).expect("a temporary file");
        if geteuid().is_root() {
            chown(&file, None, Some(1)).expect("a temporary file");
        }
        fs::set_permissions(&file, fs::Permissions::from_mode(0o400)).expect("a temporary file");
        let attributes = || file.metadata().map(|found| (found.gid(), found.mode())).expect("a temporary file");
        let before = attributes();
        save(&link, "\u{feff}new", true).expect("a temporary file");
        assert!(link.is_symlink() && attributes() == before);
        assert_eq!(load(&file, |text| Ok(text.to_owned())).expect("a temporary file"), "new");
    }

    #[test]
    fn private_file_is_only_accessible_to_its_user_and_root() {
        let root = 0;
        let user = 1000;
        let other = 1001;
        for (owner, mode, expected) in [
            (user, 0o600, true),
            (user, 0o400, true),
            (user, 0o640, false),
            (user, 0o604, false),
            (other, 0o600, false),
            (root, 0o440, true),
            (root, 0o460, false),
            (root, 0o444, false),
        ] {
            assert_eq!(is_private(owner, mode, user), expected, "owner {owner}, mode {mode:o}");
        }
    }

    #[test]
    fn file_of_another_user_is_refused_without_advice_to_take_it() {
        let refusal =
            |owner, mode, user| check_access(Path::new("k"), owner, mode, user).expect_err("refused").to_string();
        for (mode, user) in [(0o600, 0), (0o644, 0), (0o644, 1001)] {
            let text = refusal(1000, mode, user);
            assert!(text.starts_with("k belongs to another user") && text.contains("sudo -u '#1000'"), "{text}");
            assert!(!text.contains("chown"), "{text}");
        }
        assert!(refusal(0, 0o644, 1000).ends_with("(mode 0644): type \"chown 1000 k && chmod 600 k\""));
    }
}
