//! Limits of the operating system for this process.
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Open files that a node needs: listeners, connections to peers and clients, segments.
const REQUIRED_FILES: u64 = 1024;

/// The limit of open files is too low for a node. The text is one sentence with the command that raises it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this process may open only {limit} files, a node needs {required}: type `ulimit -n {required}` before starting \
     it (the hard limit may have to be raised first)",
    required = REQUIRED_FILES
)]
pub struct FileLimitTooLow {
    /// Number of files that this process may open.
    pub limit: u64,
}

/// Raises the limit of open files to the hard limit.
///
/// # Errors
/// [`FileLimitTooLow`] if the limit is still too low.
pub fn raise_file_limit() -> Result<(), FileLimitTooLow> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        // If this fails, the soft limit is checked.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    }
    check_file_limit(getrlimit(Resource::Nofile).current)
}

/// Refuses a limit of open files that is too low. `None`: unlimited.
fn check_file_limit(limit: Option<u64>) -> Result<(), FileLimitTooLow> {
    match limit {
        Some(limit) if limit < REQUIRED_FILES => Err(FileLimitTooLow { limit }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_file_limit_is_refused_with_the_command_that_raises_it() {
        let refusal = check_file_limit(Some(256)).expect_err("too low").to_string();
        assert!(refusal.contains("only 256 files") && refusal.contains("`ulimit -n 1024`"), "{refusal}");
        assert_eq!(check_file_limit(Some(1024)), Ok(()));
        assert_eq!(check_file_limit(None), Ok(()), "no limit");
    }
}
