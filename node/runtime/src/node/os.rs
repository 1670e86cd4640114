//! Limits of the operating system for this process.
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Open files that a node needs: listeners, connections to peers and clients, segments.
const REQUIRED_FILES: u64 = 1024;

/// Raises the limit of open files to the hard limit.
///
/// # Errors
/// The limit is still too low. The text is one sentence with the command that raises it.
pub fn raise_file_limit() -> Result<(), String> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        // If this fails, the soft limit is checked.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    }
    check_file_limit(getrlimit(Resource::Nofile).current)
}

/// Refuses a limit of open files that is too low. `None`: unlimited.
fn check_file_limit(limit: Option<u64>) -> Result<(), String> {
    match limit {
        Some(limit) if limit < REQUIRED_FILES => Err(format!(
            "this process may open only {limit} files, a node needs {REQUIRED_FILES}: type \
             `ulimit -n {REQUIRED_FILES}` before starting it (the hard limit may have to be raised first)"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_file_limit_is_refused_with_the_command_that_raises_it() {
        let refusal = check_file_limit(Some(256)).expect_err("too low");
        assert!(refusal.contains("only 256 files") && refusal.contains("`ulimit -n 1024`"), "{refusal}");
        assert_eq!(check_file_limit(Some(1024)), Ok(()));
        assert_eq!(check_file_limit(None), Ok(()), "no limit");
    }
}
