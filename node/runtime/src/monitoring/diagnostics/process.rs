//! Measures what the operating system gives a node: open files, memory and its data directory. The functions block.
use corduroy_proto::v1::ResourceUsage;
use rustix::{
    fs::{Access, access},
    io::Errno,
    process::{Resource, getrlimit},
};
use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The result of one measurement.
#[derive(Clone, Default)]
pub(crate) struct ProcessState {
    pub(super) directory_problem: Option<String>,
    pub(super) open_files: Option<ResourceUsage>,
    pub(super) memory: Option<ResourceUsage>,
}

/// The data directory of a running node. A node notices nothing if its files are deleted: it goes on writing to those that are open.
pub(crate) struct DataDirectory {
    path: PathBuf,
    /// The lock file that the log holds. `None`: it was gone at once.
    lock: Option<FileId>,
}

/// No other file gets this id while the file is open.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl ProcessState {
    pub(crate) fn measure(directory: &DataDirectory) -> Self {
        ProcessState { directory_problem: directory.problem(), open_files: open_files(), memory: memory() }
    }
}

impl DataDirectory {
    /// Remembers the directory that the log has just opened.
    pub(crate) fn new(path: &Path) -> Self {
        DataDirectory { path: path.to_owned(), lock: lock_of(path).ok() }
    }

    fn problem(&self) -> Option<String> {
        let what = match self.check() {
            Ok(what) => what?.to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => "is deleted or moved, wholly or in part".into(),
            // That says nothing about the directory, and is reported with the open files.
            Err(error) if lacks_descriptors(&error) => return None,
            Err(error) => format!("cannot be used: {error}"),
        };
        Some(format!("{} {what}", self.path.display()))
    }

    fn check(&self) -> io::Result<Option<&'static str>> {
        if Some(lock_of(&self.path)?) != self.lock {
            return Ok(Some("is replaced by another one"));
        }

        let wal = self.path.join("wal");
        access(&self.path, Access::WRITE_OK)?;
        access(&wal, Access::WRITE_OK)?;

        let is_segment = |file: fs::DirEntry| file.path().extension().is_some_and(|extension| extension == "seg");
        let has_segment = fs::read_dir(wal)?.flatten().any(is_segment);
        Ok((!has_segment).then_some("has lost the files of its log"))
    }
}

fn lock_of(directory: &Path) -> io::Result<FileId> {
    let file = fs::metadata(directory.join("LOCK"))?;
    Ok(FileId { device: file.dev(), inode: file.ino() })
}

fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

fn open_files() -> Option<ResourceUsage> {
    let limit = getrlimit(Resource::Nofile).current?;
    let used = match fs::read_dir("/proc/self/fd") {
        Ok(files) => files.count() as u64,
        Err(error) if lacks_descriptors(&error) => limit,
        Err(_) => return None,
    };
    Some(ResourceUsage { used, limit })
}

/// Pages of files do not count, because the system frees them before it ends a process.
fn memory() -> Option<ResourceUsage> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: u64 = resident.split_whitespace().next()?.parse().ok()?;

    let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let limit = memory_limit(Path::new("/sys/fs/cgroup"), &cgroups)?;
    Some(ResourceUsage { used: kibibytes << 10, limit })
}

/// The lowest limit of a process's cgroup and its ancestors, in both versions of cgroups. `cgroups` has lines `ID:CONTROLLERS:PATH`.
fn memory_limit(mount: &Path, cgroups: &str) -> Option<u64> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let (root, names, group): (_, &[&str], _) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => (mount.to_owned(), &["memory.max", "memory.high"], group),
            [_, "memory", group] => (mount.join("memory"), &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| root.join(group).join(name)));
        }
    }

    // A file without a limit has the word `max`.
    files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().expect("it is in a folder")).expect("writable");
        fs::write(path, text).expect("writable");
    }

    #[test]
    fn emptied_moved_or_replaced_data_directory_is_a_problem() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("data");
        let create = || ["LOCK", "wal/1.seg"].map(|name| write(&path.join(name), ""));
        create();
        let directory = DataDirectory::new(&path);
        let has = |text| directory.problem().is_some_and(|problem| problem.contains(text));
        assert_eq!(directory.problem(), None);

        fs::remove_file(path.join("wal/1.seg")).expect("it exists");
        assert!(has("has lost the files of its log"));
        fs::rename(&path, folder.path().join("old")).expect("it exists");
        assert!(has("is deleted or moved"));
        create();
        assert!(has("is replaced"));
    }

    #[test]
    fn memory_limit_is_the_lowest_of_a_cgroup_and_its_ancestors() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mount = folder.path();
        write(&mount.join("pods/node/memory.max"), "max\n");
        assert_eq!(memory_limit(mount, "0::/pods/node\n"), None);

        write(&mount.join("pods/node/memory.high"), "900\n");
        write(&mount.join("pods/memory.max"), "700\n");
        assert_eq!(memory_limit(mount, "0::/pods/node\n"), Some(700));

        // A container sees its own cgroup at the root.
        write(&mount.join("memory/memory.limit_in_bytes"), "500\n");
        assert_eq!(memory_limit(mount, "4:memory:/docker/1f\n1:cpu:/\n0::/\n"), Some(500));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn open_files_of_this_process_are_counted() {
        let ResourceUsage { used, limit } = open_files().expect("Linux has a limit");
        assert!((3..=limit).contains(&used), "{used} of {limit}");
    }
}
