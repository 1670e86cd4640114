//! Resident memory of processes, from `/proc`.

/// Returns the resident memory of a process in bytes. `None` if the system does not report it.
pub(super) fn resident(pid: u32) -> Option<u64> {
    parse_status(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "VmRSS:")
}

/// As [`resident`], without the pages of files, which the system can drop.
pub(super) fn anonymous(pid: u32) -> Option<u64> {
    parse_status(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "RssAnon:")
}

/// The highest [`resident`] memory since the process has started.
pub(super) fn peak(pid: u32) -> Option<u64> {
    parse_status(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "VmHWM:")
}

/// Returns the resident memory of all these processes together, in bytes.
pub(super) fn resident_of_all(pids: &[u32]) -> Option<u64> {
    pids.iter().map(|pid| resident(*pid)).sum()
}

/// Converts bytes to MB with one decimal, for a report.
pub(super) fn megabytes(bytes: Option<u64>) -> Option<f64> {
    bytes.map(|bytes| (bytes as f64 / 1e5).round() / 10.0)
}

/// Finds a size in `/proc/PID/status`, where it is in kB, and returns it in bytes.
fn parse_status(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_parsed_from_the_process_status() {
        assert_eq!(parse_status("Name:\tx\nVmHWM:\t  200 kB\nVmRSS:\t  100 kB\n", "VmRSS:"), Some(102_400));
        assert_eq!(parse_status("Name:\tx\n", "VmRSS:"), None);
        assert_eq!(megabytes(Some(1_260_000)), Some(1.3));
    }
}
