//! Measures what the operating system gives a node: open files, memory, inodes and its data directory. The functions block.
use corduroy_proto::v1::ResourceUsage;
use rustix::{
    fs::{Access, access, statvfs},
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
    pub(super) inodes: Option<ResourceUsage>,
    pub(super) memory: Option<ResourceUsage>,
}

/// The data directory of a running node. A node notices nothing if its files are deleted: it goes on writing to those that are open.
pub(crate) struct DataDirectory {
    path: PathBuf,
    /// The lock file that the log holds. `None`: it was gone at once.
    lock: Option<FileId>,
    /// The last result of `Log::missing_files`.
    missing: io::Result<Vec<PathBuf>>,
    /// The newest segment that was seen. A copy in its place lacks all that the log has written since.
    newest: Option<Segment>,
}

struct Segment {
    path: PathBuf,
    id: FileId,
}

/// No other file gets this id while the file is open.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl ProcessState {
    pub(crate) fn measure(directory: &mut DataDirectory) -> Self {
        ProcessState {
            directory_problem: directory.problem(),
            open_files: open_files(),
            inodes: inodes(&directory.path),
            memory: memory(),
        }
    }
}

impl DataDirectory {
    /// Remembers the directory that the log has just opened.
    pub(crate) fn new(path: &Path) -> Self {
        DataDirectory {
            path: path.to_owned(),
            lock: id_of(&path.join("LOCK")).ok(),
            missing: Ok(Vec::new()),
            newest: None,
        }
    }

    /// Takes the files that the log misses now.
    pub(crate) fn set_missing(&mut self, missing: io::Result<Vec<PathBuf>>) {
        // If the log does not miss a segment that is gone, it has deleted it.
        if let Ok(missing) = &missing {
            self.newest.take_if(|newest| !newest.path.exists() && !missing.contains(&newest.path));
        }
        self.missing = missing;
    }

    fn problem(&mut self) -> Option<String> {
        let what = match self.check() {
            Ok(what) => what?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => "is deleted or moved, wholly or in part".into(),
            // That says nothing about the directory, and is reported with the open files.
            Err(error) if lacks_descriptors(&error) => return None,
            Err(error) => format!("cannot be used: {error}"),
        };
        Some(format!("{} {what}", self.path.display()))
    }

    fn check(&mut self) -> io::Result<Option<String>> {
        if Some(id_of(&self.path.join("LOCK"))?) != self.lock {
            return Ok(Some("is replaced by another one".into()));
        }

        for folder in ["", "wal", "checkpoints"] {
            access(self.path.join(folder), Access::WRITE_OK | Access::EXEC_OK)?;
        }

        let replaced = self.find_replaced_segment()?;
        let name = |file: &Path| file.strip_prefix(&self.path).unwrap_or(file).display().to_string();
        Ok(match self.missing.as_deref() {
            Err(error) => Some(format!("cannot be checked for missing files: {error}")),
            Ok([]) => {
                replaced.map(|file| format!("has a copy in place of {}, which the node was writing", name(&file)))
            }
            Ok([file]) => Some(format!("has lost {}, which the next start needs", name(file))),
            Ok(all @ [first, ..]) => {
                Some(format!("has lost {} files that the next start needs, such as {}", all.len(), name(first)))
            }
        })
    }

    /// Returns the remembered segment if another file has its name. While it is in its place, follows the log to newer ones.
    fn find_replaced_segment(&mut self) -> io::Result<Option<PathBuf>> {
        if let Some(newest) = &self.newest {
            match id_of(&newest.path) {
                Ok(id) if id == newest.id => {}
                Ok(_) => return Ok(Some(newest.path.clone())),
                // Only the log knows whether it has deleted the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error),
            }
        }

        let files = fs::read_dir(self.path.join("wal"))?.flatten().map(|file| file.path());
        let newest = files.filter(|file| file.extension().is_some_and(|extension| extension == "seg")).max();
        self.newest = newest.and_then(|path| Some(Segment { id: id_of(&path).ok()?, path }));
        Ok(None)
    }
}

fn id_of(path: &Path) -> io::Result<FileId> {
    let file = fs::metadata(path)?;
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

/// A file system without a fixed number of inodes may report 0 of them.
fn inodes(directory: &Path) -> Option<ResourceUsage> {
    let counts = statvfs(directory).ok()?;
    let limit = counts.f_files;
    (limit > 0).then(|| ResourceUsage { used: limit.saturating_sub(counts.f_favail), limit })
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

    fn create(path: &Path) {
        for name in ["LOCK", "wal/1.seg", "checkpoints/1.ckpt"] {
            write(&path.join(name), "");
        }
    }

    fn has(directory: &mut DataDirectory, text: &str) -> bool {
        directory.problem().is_some_and(|problem| problem.contains(text))
    }

    #[test]
    fn moved_or_replaced_data_directory_is_a_problem() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("data");
        create(&path);
        let mut directory = DataDirectory::new(&path);
        assert_eq!(directory.problem(), None);

        fs::rename(&path, folder.path().join("old")).expect("it exists");
        assert!(has(&mut directory, "is deleted or moved"));
        create(&path);
        assert!(has(&mut directory, "is replaced"));
    }

    #[test]
    fn lost_segment_is_a_problem_until_the_same_file_is_back() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path();
        create(path);
        let mut directory = DataDirectory::new(path);
        assert_eq!(directory.problem(), None);

        let segment = path.join("wal/1.seg");
        fs::rename(&segment, path.join("aside")).expect("it exists");
        directory.set_missing(Ok(vec![segment.clone()]));
        assert!(has(&mut directory, "has lost wal/1.seg, which the next start needs"));

        write(&segment, "");
        write(&path.join("wal/2.seg"), "");
        directory.set_missing(Ok(Vec::new()));
        assert!(has(&mut directory, "has a copy in place of wal/1.seg"));

        fs::rename(path.join("aside"), &segment).expect("it exists");
        assert_eq!(directory.problem(), None);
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
