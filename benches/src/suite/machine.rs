//! The machine that a benchmark runs on. Results depend on it, so every report includes it.
use super::latencies::Latencies;
use corduroy::cli::Failure;
use corduroy_log::world::{Disk as _, real::RealDisk};
use serde::Serialize;
use std::{fmt, io, path::Path, time::Instant};

/// Number of syncs to measure.
const SYNCS: u64 = 300;
/// Bytes that are written before each sync.
const SYNC_BYTES: u64 = 4096;

/// CPU, file system, and the duration of a disk sync.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Machine {
    cores: usize,
    cpu: Option<String>,
    file_system: Option<String>,
    #[serde(rename = "syncMs")]
    sync: Latencies,
    optimised: bool,
}

impl Machine {
    /// Inspects this machine, and measures a few syncs in `dir`.
    pub(super) async fn inspect(dir: &Path) -> Result<Self, Failure> {
        let sync = time_syncs(dir)
            .await
            .map_err(|error| Failure::start(format!("cannot write to {}: {error}", dir.display())))?;
        Ok(Machine {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            cpu: cpu(),
            file_system: file_system(dir),
            sync,
            optimised: !cfg!(debug_assertions),
        })
    }

    /// Prints a warning if the results will be meaningless: on a file system in memory, or with a debug build.
    pub(super) fn warn(&self, dir: &Path) {
        if self.file_system.as_deref().is_some_and(|name| matches!(name, "tmpfs" | "ramfs")) {
            eprintln!("warning: {} is not on a disk, so results are meaningless; use --data", dir.display());
        }
        if !self.optimised {
            eprintln!("warning: this is a debug build, so results are meaningless; use `cargo run --profile dist`");
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unknown = || "unknown".to_owned();
        write!(
            f,
            "machine: {} cores ({}), {} file system, sync of 4 KiB p50 {:.3} ms, p99 {:.3} ms{}",
            self.cores,
            self.cpu.clone().unwrap_or_else(unknown),
            self.file_system.clone().unwrap_or_else(unknown),
            self.sync.milliseconds(0.5),
            self.sync.milliseconds(0.99),
            if self.optimised { "" } else { "; DEBUG BUILD, use cargo run --profile dist" }
        )
    }
}

/// Measures syncs of the kind that the write-ahead log makes: after small sequential writes into reserved space.
async fn time_syncs(dir: &Path) -> io::Result<Latencies> {
    let dir = tempfile::Builder::new().prefix("corduroy-probe-").tempdir_in(dir)?;
    let path = dir.path().join("probe");
    let file = RealDisk.create_new(&path)?;
    file.allocate(SYNCS * SYNC_BYTES)?;
    file.sync_all()?;
    let block = vec![0x5a; SYNC_BYTES as usize];
    let mut latencies = Latencies::new();
    for number in 0..SYNCS {
        let start = Instant::now();
        file.write_all_at(number * SYNC_BYTES, &[&block])?;
        file.sync_data().await?;
        latencies.record(start.elapsed());
    }
    Ok(latencies)
}

fn cpu() -> Option<String> {
    let text = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("model name"))?;
    line.split_once(':').map(|(_, name)| name.trim().to_owned())
}

/// Returns the type of the file system of `dir`, if the system reports it.
fn file_system(dir: &Path) -> Option<String> {
    let dir = dir.canonicalize().ok()?;
    let mounts = std::fs::read_to_string("/proc/self/mounts").ok()?;
    type_of(&mounts, &dir).map(str::to_owned)
}

/// Returns the type of the mount that contains `dir`: the one with the longest mount point. The last of equal ones
/// counts.
fn type_of<'a>(mounts: &'a str, dir: &Path) -> Option<&'a str> {
    let mounted = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        let point = words.next()?;
        let kind = words.next()?;
        dir.starts_with(point).then_some((point.len(), kind))
    });
    mounted.max_by_key(|(length, _)| *length).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_type_is_that_of_the_closest_mount_point() {
        let mounts = "/dev/vda / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/vdb /tmp/disk xfs rw 0 0\n";
        assert_eq!(type_of(mounts, Path::new("/home/a")), Some("ext4"));
        assert_eq!(type_of(mounts, Path::new("/tmp/a")), Some("tmpfs"));
        assert_eq!(type_of(mounts, Path::new("/tmp/disk/a")), Some("xfs"));
        assert_eq!(type_of(mounts, Path::new("/tmpfoo")), Some("ext4"));
    }
}
