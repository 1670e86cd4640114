//! Hosts with addresses of their own on this machine, connected by a switch:
//!
//! ```text
//! a     10.0.0.1  eth0 ───── port-a     ┐
//! b     10.0.0.2  eth0 ───── port-b     ├ switch
//! c     10.0.0.3  eth0 ───── port-c     │
//! home  10.0.0.4  eth0 ───── port-home  ┘
//! ```
//!
//! Each host is a network namespace, and so is the switch. A host also has a directory, and its own `/etc/hosts` with
//! the names of all.
//!
//! **Invariant**: no test leaves a namespace behind. Dropping the network deletes them.
use crate::harness::{SHOP, exclude_loop_disks, isolated_command};
use std::{fs, path::PathBuf, process::Command};
use tempfile::TempDir;

/// Names of the hosts.
const HOSTS: [&str; 4] = ["a", "b", "c", "home"];

/// Runs `$@` with the file `$0` as `/etc/hosts`. `ip netns exec` starts it in a mount namespace of its own.
const WITH_HOST_NAMES: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;

/// The hosts and their network. At most one at a time in a process.
#[derive(Debug)]
pub struct Network {
    dir: TempDir,
    _no_loop_disks: fs::File,
}

impl Network {
    /// Creates the hosts.
    ///
    /// # Panics
    /// Without root or iproute2.
    pub fn create() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let network = Network { dir, _no_loop_disks: exclude_loop_disks() };
        network.connect().expect("this test needs root and iproute2");
        network
    }

    fn connect(&self) -> Result<(), String> {
        let switch = namespace("switch");
        let mut names = String::from("127.0.0.1 localhost\n");
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add name bridge0 type bridge"))?;
        ip(&format!("-n {switch} link set dev bridge0 up"))?;
        for (number, name) in (1..).zip(HOSTS) {
            let host = namespace(name);
            ip(&format!("netns add {host}"))?;
            ip(&format!("-n {switch} link add name port-{name} type veth peer name eth0 netns {host}"))?;
            ip(&format!("-n {switch} link set dev port-{name} master bridge0 up"))?;
            ip(&format!("-n {host} address add 10.0.0.{number}/24 dev eth0"))?;
            ip(&format!("-n {host} link set dev eth0 up"))?;
            ip(&format!("-n {host} link set dev lo up"))?;
            names += &format!("10.0.0.{number} {name}\n");
            fs::create_dir(self.dir(name)).map_err(|error| error.to_string())?;
        }
        HOSTS.iter().try_for_each(|host| fs::write(self.names(host), &names)).map_err(|error| error.to_string())?;
        run(&mut self.corduroy("home", "--version"))
    }

    /// Directory of a host.
    pub fn dir(&self, host: &str) -> PathBuf {
        self.dir.path().join(host)
    }

    /// The `/etc/hosts` of a host.
    pub fn names(&self, host: &str) -> PathBuf {
        self.dir(host).join("names")
    }

    /// A command that runs `corduroy` on a host, in its directory. The process is `corduroy` itself.
    pub fn corduroy(&self, host: &str, arguments: &str) -> Command {
        let mut command = isolated_command("ip");
        command.args(["netns", "exec", &namespace(host), "sh", "-c", WITH_HOST_NAMES]).arg(self.names(host));
        command.arg(SHOP).args(arguments.split_whitespace()).current_dir(self.dir(host));
        command
    }

    /// Pulls the cable of a host out of the switch.
    pub fn pull_cable(&self, host: &str) {
        ip(&format!("-n {} link set dev port-{host} down", namespace("switch"))).expect("the port exists");
    }

    /// Plugs the cable in again.
    pub fn plug_cable(&self, host: &str) {
        ip(&format!("-n {} link set dev port-{host} up", namespace("switch"))).expect("the port exists");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in HOSTS.iter().chain(&["switch"]) {
            // An error means that it was not created.
            let _ = ip(&format!("netns delete {}", namespace(name)));
        }
    }
}

/// The network namespace of a host or of the switch.
fn namespace(name: &str) -> String {
    format!("corduroy-{}-{name}", std::process::id())
}

/// Runs `ip`, from iproute2.
fn ip(arguments: &str) -> Result<(), String> {
    run(Command::new("ip").args(arguments.split(' ')))
}

/// Runs a command. The error is what it printed.
fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let message = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{command:?}: {}", message.trim())) }
}
