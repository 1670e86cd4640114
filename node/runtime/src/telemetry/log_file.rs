//! Writes log lines to a file of limited size, so that they can be read after the process has ended.
//!
//! ```text
//!   threads that log ──▶ queue ──▶ writer thread ──▶ FILE ──if full──▶ renamed to FILE.1, replacing the previous one
//! ```
//!
//! Logging does not wait for the disk, which may hang: if the queue is full, lines are lost. Only an error line is waited
//! for, up to [`FLUSH_TIMEOUT`], because the process may end right after an error.
//!
//! [`limit_output`] limits the file of standard output and standard error in the same way.
use crate::config::LogFile;
use rustix::stdio::{dup2_stderr, dup2_stdout};
use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::mpsc::{SyncSender, sync_channel},
    thread,
    time::Duration,
};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Length of the queue, in lines.
const QUEUE_LENGTH: usize = 4096;
/// Longest time to wait until a line is written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(100);
/// How often [`limit_output`] checks the size of the file.
const OUTPUT_CHECK: Duration = Duration::from_secs(1);

/// The queue of lines for a log file. Clones write to the same file.
#[derive(Clone, Debug)]
pub(super) struct LogQueue(SyncSender<Line>);

#[derive(Debug)]
struct Line {
    text: Vec<u8>,
    /// Dropped once the line is written. The logging thread waits for that.
    written: Option<SyncSender<()>>,
}

/// Adds one line to a [`LogQueue`].
#[derive(Debug)]
pub(super) struct LineWriter<'a> {
    queue: &'a LogQueue,
    /// Wait until the line is written.
    flush: bool,
}

impl LogQueue {
    /// Opens a file, to append to it, and starts the writer thread.
    ///
    /// # Errors
    /// The file cannot be opened or created, or there is no thread.
    pub(super) fn open(file: &LogFile) -> io::Result<Self> {
        let mut file = RotatingFile::open(file)?;
        let (queue, lines) = sync_channel::<Line>(QUEUE_LENGTH);
        thread::Builder::new().name("logs".to_owned()).spawn(move || {
            for Line { text, written } in lines {
                // An error cannot be logged. The next line may succeed.
                let _ = file.write(&text);
                drop(written);
            }
        })?;
        Ok(LogQueue(queue))
    }

    /// Waits until all previous lines are written, but not longer than 100 ms.
    pub(super) fn flush(&self) {
        self.send(&[], true);
    }

    fn send(&self, text: &[u8], flush: bool) {
        let (written, wait) = sync_channel(0);
        let line = Line { text: text.to_vec(), written: flush.then_some(written) };
        if self.0.try_send(line).is_ok() && flush {
            // Returns when the sender is dropped, after the line is written.
            let _ = wait.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        LineWriter { queue: self, flush: false }
    }

    fn make_writer_for(&'a self, line: &Metadata<'_>) -> Self::Writer {
        LineWriter { queue: self, flush: *line.level() == Level::ERROR }
    }
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.send(line, self.flush);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Limits the size of a file to which standard output and standard error of this process go. When it is full it is
/// renamed, and they go to a new one. No line is lost, not even that of a panic.
///
/// # Errors
/// The file cannot be opened, or there is no thread.
pub fn limit_output(file: &LogFile) -> io::Result<()> {
    let mut file = RotatingFile::open(file)?;
    thread::Builder::new().name("output".to_owned()).spawn(move || {
        loop {
            // An error cannot be logged. The next attempt may succeed.
            let _ = file.replace_full_output();
            thread::sleep(OUTPUT_CHECK);
        }
    })?;
    Ok(())
}

/// A file that is renamed when it is full.
struct RotatingFile {
    path: PathBuf,
    /// Path of the previous file.
    previous: PathBuf,
    file: File,
    /// Bytes in `file`.
    length: u64,
    /// Maximum bytes of one file.
    max_length: u64,
}

impl RotatingFile {
    fn open(LogFile { path, size }: &LogFile) -> io::Result<Self> {
        let file = open(path)?;
        let length = file.metadata()?.len();
        let mut previous = OsString::from(path);
        previous.push(".1");
        Ok(RotatingFile { path: path.clone(), previous: previous.into(), file, length, max_length: size / 2 })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.length > 0 && self.length + line.len() as u64 > self.max_length {
            self.rotate()?;
        }
        self.file.write_all(line)?;
        self.length += line.len() as u64;
        Ok(())
    }

    /// Renames the file, and opens a new one.
    fn rotate(&mut self) -> io::Result<()> {
        match fs::rename(&self.path, &self.previous) {
            // The file was deleted, or renamed by an attempt that could not open a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }

        self.file = open(&self.path)?;
        self.length = 0;
        Ok(())
    }

    fn replace_full_output(&mut self) -> io::Result<()> {
        if self.file.metadata()?.len() > self.max_length {
            self.rotate()?;
            dup2_stdout(&self.file)?;
            dup2_stderr(&self.file)?;
        }
        Ok(())
    }
}

/// Opens a file to append to it. If it is new, only its owner can read it.
fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_survive_restart_and_stay_within_the_size_limit() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = LogFile { path: dir.path().join("node.log"), size: 2000 };
        let mut expected = String::new();
        for start in 0..5 {
            let queue = LogQueue::open(&file).expect("a writable file");
            for number in 0..10 {
                let line = format!("{{\"start\":{start},\"number\":{number}}}\n");
                queue.make_writer().write_all(line.as_bytes()).expect("queued");
                expected += &line;
            }
            queue.flush();
        }
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        let all = || read("node.log.1") + &read("node.log");
        assert_eq!(all(), expected, "the limit is not reached yet");

        let queue = LogQueue::open(&file).expect("a writable file");
        for number in 0..500 {
            queue.send(format!("{number:09}\n").as_bytes(), true);
        }
        let text = all();
        assert!((1000..=2000).contains(&text.len()) && text.ends_with("000000499\n"), "{} bytes", text.len());
        let numbers: Vec<u32> = text.lines().map(|line| line.parse().expect("a whole line")).collect();
        assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
    }

    #[test]
    fn other_users_cannot_read_the_log_file() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("node.log");
        let mut file = RotatingFile::open(&LogFile { path: path.clone(), size: 20 }).expect("a writable file");
        // The second line goes to a new file.
        for line in ["previous\n", "newest\n"] {
            file.write(line.as_bytes()).expect("written");
            assert_eq!(fs::read_to_string(&path).expect("readable"), line);
            assert_eq!(fs::metadata(&path).expect("it exists").permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn deleted_log_file_is_replaced_when_it_is_full() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("node.log");
        let mut file = RotatingFile::open(&LogFile { path: path.clone(), size: 20 }).expect("a writable file");
        file.write(b"deleted\n").expect("written");
        fs::remove_file(&path).expect("it exists");
        file.write(b"replaced\n").expect("written");
        assert_eq!(fs::read_to_string(&path).expect("a new file"), "replaced\n");
    }
}
