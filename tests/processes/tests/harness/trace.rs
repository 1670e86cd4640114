//! Makes system calls of a running node fail or take long, with `strace -e inject`.
use super::wait_until;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// An strace process attached to a node. Detached when dropped.
#[derive(Debug)]
pub struct Tracer {
    child: Child,
    output: PathBuf,
}

impl Tracer {
    /// Attaches to all threads of a process and injects a fault, such as `fdatasync:error=EIO:when=1`. `when` counts
    /// calls after attaching.
    ///
    /// # Panics
    /// If strace is missing, or may not trace the process.
    pub fn attach(pid: u32, inject: &str, dir: &Path) -> Self {
        let output = dir.join(format!("strace-{pid}"));
        let call = inject.split(':').next().expect("split gives at least one");
        let mut command = Command::new("strace");
        command.args(["-f", "-q", "-e", &format!("trace={call}"), "-e", &format!("inject={inject}")]);
        command.arg("-o").arg(&output).args(["-p", &pid.to_string()]).stdin(Stdio::null());
        let errors = fs::File::create(dir.join("strace.errors")).expect("a temporary file");
        let child = command.stderr(errors).spawn().expect("this test needs strace");

        let mut tracer = Tracer { child, output };
        wait_until("strace to attach", || {
            if let Some(status) = tracer.child.try_wait().expect("it is our child") {
                // The injected fault has already ended the node, and strace exited with it.
                assert!(status.success(), "strace ended with {status}: this test needs root");
                return Ok(());
            }
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            match status.lines().find_map(|line| line.strip_prefix("TracerPid:")).map(str::trim) {
                None | Some("0") => Err("not traced".into()),
                Some(_) => Ok(()),
            }
        });
        tracer
    }

    /// Whether the fault was injected at least once.
    pub fn fired(&self) -> bool {
        let text = fs::read_to_string(&self.output).unwrap_or_default();
        text.contains("(INJECTED)") || text.contains("(DELAYED)")
    }

    /// Output of strace so far.
    pub fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
