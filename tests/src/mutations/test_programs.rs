//! Finds a test among the test programs that cargo has built, and reads why it failed.
use super::Catch;
use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// A test that runs for longer is killed. Tests of processes give up a single wait after three minutes.
const TIME_LIMIT: Duration = Duration::from_mins(15);

/// Marks of the lines that can follow the message of a panic: a hint of Rust, the logs of nodes, and the trace of a simulation.
const AFTER_MESSAGE: [&str; 4] = ["note: run with", "--- node ", " INFO ", "simulation with seed "];

/// A test in a built program.
#[derive(Debug)]
pub(super) struct Test {
    /// Its name with its modules.
    path: String,
    program: PathBuf,
    /// The folder of its package.
    package: PathBuf,
    is_ignored: bool,
}

impl Test {
    /// Lists the tests of all programs in the JSON messages of `cargo test --no-run`.
    pub(super) fn all(messages: &[u8]) -> io::Result<Vec<Test>> {
        let mut tests = Vec::new();
        for message in serde_json::Deserializer::from_slice(messages).into_iter::<serde_json::Value>() {
            let message = message?;
            let program = message["executable"].as_str().filter(|_| message["profile"]["test"] == true);
            let package = message["manifest_path"].as_str().and_then(|manifest| Path::new(manifest).parent());
            let Some((program, package)) = program.zip(package) else { continue };

            let ignored = list(Command::new(program).arg("--ignored"))?;
            for path in list(&mut Command::new(program))? {
                let is_ignored = ignored.contains(&path);
                tests.push(Test { path, program: program.into(), package: package.into(), is_ignored });
            }
        }
        Ok(tests)
    }

    /// Finds the only test whose function has this name.
    pub(super) fn find<'a>(tests: &'a [Test], name: &str) -> io::Result<&'a Test> {
        match Vec::from_iter(tests.iter().filter(|test| test.path.rsplit("::").next() == Some(name)))[..] {
            [test] => Ok(test),
            ref found => Err(io::Error::other(format!("{} tests are named {name}: expected one", found.len()))),
        }
    }

    /// The command that runs this test in the repository at `root`.
    pub(super) fn command(&self, root: &Path) -> Command {
        // `timeout` kills its process group, and so the nodes of the test, too.
        let mut command = Command::new("timeout");
        command.arg("--signal=KILL").arg(TIME_LIMIT.as_secs().to_string());
        // Ignored tests mount disks and create networks.
        command.args(self.is_ignored.then(|| root.join(".ci/isolated")));
        command.arg(&self.program).args(["--include-ignored", "--exact", &self.path]);
        command.current_dir(&self.package).env("RUST_BACKTRACE", "0").env_remove("RUST_TEST_NOCAPTURE");
        command
    }
}

fn list(program: &mut Command) -> io::Result<Vec<String>> {
    let output = program.arg("--list").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
}

/// Parses the output of one test. The violation is the message of its last panic, because some tests make rules panic.
///
/// # Errors
/// If the test has not ended. A test that hangs or crashes has not reached an assertion, and proves nothing.
pub(super) fn parse_result(output: &str) -> Result<Option<Catch>, String> {
    if output.contains("test result: ok. 1 passed;") {
        return Ok(None);
    }
    let Some((report, _)) = output.rsplit_once("\nfailures:\n") else {
        return Err(format!("the test has crashed, or has not ended within {TIME_LIMIT:?}"));
    };

    let (_, failure) = report.rsplit_once(" panicked at ").or(report.rsplit_once(" stdout ----")).unwrap_or_default();
    let is_message = |line: &&str| !AFTER_MESSAGE.iter().any(|mark| line.contains(mark));
    let words = failure.lines().skip(1).take_while(is_message).flat_map(str::split_whitespace);
    Ok(Some(Catch { seed: 0, seeds: 1, violation: Vec::from_iter(words).join(" ") }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_must_match_exactly_one_test() {
        let test = |path: &str| Test { path: path.into(), program: "x".into(), package: "y".into(), is_ignored: false };
        let tests = ["a::tail_is_cut", "a::twice", "b::twice"].map(test);
        let is_found = ["tail_is_cut", "is_cut", "twice"].map(|name| Test::find(&tests, name).is_ok());
        assert_eq!(is_found, [true, false, false]);
    }

    #[test]
    fn only_a_test_that_ends_with_a_failure_is_a_catch() {
        let failed = "\nfailures:\n\nthread 'a' panicked at a.rs:1:1:\nin a rule\n\
              thread 'a' panicked at a.rs:2:1:\nlost\n  left: 1\nnote: run with\n\nfailures:\n    a\n";
        assert_eq!(parse_result(failed).expect("it has ended").expect("it has failed").violation, "lost left: 1");
        assert_eq!(parse_result("test result: ok. 1 passed; 0 failed;"), Ok(None));
        assert!(parse_result("test result: ok. 0 passed; 0 failed;").is_err());
        assert!(parse_result("running 1 test\n").is_err());
    }
}
