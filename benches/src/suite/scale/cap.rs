//! Caps the CPU time of processes with cgroups, of version 1 or 2.
use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process, thread,
    time::Duration,
};

/// A capped process pauses for the rest of each period. A short one keeps these pauses far below the election timeout. Microseconds.
const PERIOD: u64 = 10_000;
/// The smallest quota that Linux accepts. Microseconds.
const MIN_QUOTA: u64 = 1_000;
/// Attempts to remove a cgroup, and the pause between them. It is busy while a process in it is ending.
const REMOVAL_ATTEMPTS: u32 = 250;
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// A limit for each process: `quota` microseconds of CPU time in each `period`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CpuCap {
    version: Version,
    quota: u64,
    period: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// A cgroup with a cap. Dropping it moves its processes back and removes it, so that also happens after an error or Ctrl-C.
pub(super) struct Cgroup {
    dir: PathBuf,
    /// The cgroup of this process, in which its children have started.
    home: PathBuf,
}

impl CpuCap {
    /// Creates a cap of this many cores. Fails unless this process can create such a cgroup.
    pub(super) fn new(cores: f64) -> io::Result<Self> {
        let is_unified = Version::Two.root().join("cgroup.controllers").exists();
        let cap = CpuCap::of(if is_unified { Version::Two } else { Version::One }, cores);

        drop(cap.create(process::id())?);
        Ok(cap)
    }

    fn of(version: Version, cores: f64) -> Self {
        let period = PERIOD.max((MIN_QUOTA as f64 / cores).round() as u64);
        let quota = MIN_QUOTA.max((period as f64 * cores).round() as u64);
        CpuCap { version, quota, period }
    }

    pub(super) fn cores(self) -> f64 {
        self.quota as f64 / self.period as f64
    }

    /// Caps a child of this process, with all its threads, until the result is dropped.
    pub(super) fn apply(self, pid: u32) -> io::Result<Cgroup> {
        let cgroup = self.create(pid)?;
        write(&cgroup.dir.join("cgroup.procs"), &pid.to_string())?;
        Ok(cgroup)
    }

    /// Creates an empty cgroup. It is at the top, because in version 2 the cgroup of a process cannot have capped children.
    fn create(self, pid: u32) -> io::Result<Cgroup> {
        let root = self.version.root();
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        // In a container, the mount may begin at the cgroup of this process.
        let home = self.version.path_in(&memberships).map(|path| root.join(path)).filter(|home| home.exists());

        let dir = root.join(format!("corduroy-bench-{pid}"));
        fs::create_dir(&dir).map_err(|error| with_path(&dir, &error))?;
        let cgroup = Cgroup { dir, home: home.unwrap_or_else(|| root.to_owned()) };

        let CpuCap { version, quota, period } = self;
        match version {
            Version::One => {
                write(&cgroup.dir.join("cpu.cfs_period_us"), &period.to_string())?;
                write(&cgroup.dir.join("cpu.cfs_quota_us"), &quota.to_string())?;
            }
            Version::Two => write(&cgroup.dir.join("cpu.max"), &format!("{quota} {period}"))?,
        }
        Ok(cgroup)
    }
}

impl Version {
    /// Where the hierarchy with the CPU controller is mounted.
    fn root(self) -> &'static Path {
        Path::new(match self {
            Version::One => "/sys/fs/cgroup/cpu",
            Version::Two => "/sys/fs/cgroup",
        })
    }

    /// Finds the path below the root in the text of `/proc/PID/cgroup`. Its lines are `NUMBER:CONTROLLERS:/PATH`.
    fn path_in(self, memberships: &str) -> Option<&str> {
        let controller = match self {
            Version::One => "cpu",
            Version::Two => "",
        };
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        })
    }
}

impl Cgroup {
    fn remove(&self) -> io::Result<()> {
        let pids = fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
        for pid in pids.lines() {
            // This fails if the process has just ended. Otherwise the removal fails, too.
            write(&self.home.join("cgroup.procs"), pid).ok();
        }

        for _ in 1..REMOVAL_ATTEMPTS {
            if fs::remove_dir(&self.dir).is_ok() {
                return Ok(());
            }
            thread::sleep(REMOVAL_PAUSE);
        }
        fs::remove_dir(&self.dir)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("cannot remove the cgroup {}: {error}. Remove it with rmdir", self.dir.display());
        }
    }
}

/// Writes to a file that must exist, so that an ordinary directory does not pass for a cgroup.
fn write(file: &Path, text: &str) -> io::Result<()> {
    let opened = fs::OpenOptions::new().write(true).open(file);
    opened.and_then(|mut opened| opened.write_all(text.as_bytes())).map_err(|error| with_path(file, &error))
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_grows_only_if_the_quota_would_be_too_small() {
        let cap = |quota, period| CpuCap { version: Version::Two, quota, period };
        assert_eq!(CpuCap::of(Version::Two, 2.0), cap(20_000, 10_000));
        assert_eq!(CpuCap::of(Version::Two, 1.4 / 9.0), cap(1_556, 10_000));
        assert_eq!(CpuCap::of(Version::Two, 0.02), cap(1_000, 50_000));
    }

    #[test]
    fn own_cgroup_is_that_of_the_cpu_controller() {
        let memberships = "4:cpuset:/pinned\n3:name=systemd:/named\n2:cpu,cpuacct:/user/old\n0::/user/new\n";
        assert_eq!(Version::One.path_in(memberships), Some("user/old"));
        assert_eq!(Version::Two.path_in(memberships), Some("user/new"));
        assert_eq!(Version::One.path_in("0::/\n"), None);
    }
}
