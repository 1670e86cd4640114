//! Exit codes, and the error with which a command ends.
//!
//! A node *halts* when it stops itself because it cannot continue safely. Each reason for a halt has a name and an exit code.
use crate::output::escape_control;
use corduroy_client::Error;
use corduroy_log::{Halt, OpenError, backup::BackupError};
use corduroy_runtime::access::NotSignedIn;
use corduroy_runtime::{StartError, config::ConfigError, program};
use std::{fmt, process::ExitCode};

/// The request was refused, or failed without any effect. Or the output could not be written.
pub const FAILED: i32 = 1;
/// The command line or the configuration is wrong.
pub const USAGE: i32 = 2;
/// No node of the cluster could be reached.
pub const UNREACHABLE: i32 = 3;
/// The request may or may not have had its effect.
pub const UNKNOWN_OUTCOME: i32 = 4;
/// A node could not start: a port is in use, a data directory is locked.
pub const START: i32 = 5;
/// A disk of the cluster is full.
pub const FULL: i32 = 6;
/// A node that `up` has started has left the cluster. A node that was started in another way exits with 0 in that case, so that its
/// supervisor does not restart it.
pub(crate) const REMOVED_CHILD: i32 = 77;
/// Interrupted by Ctrl-C before the command was done.
pub const INTERRUPTED: i32 = 130;

const TABLE: &str = "\
Exit codes:
    0  done. Also of a node that has left the cluster (REMOVED)
    1  refused or failed, without effect. Or `status` is not healthy, or the output could not be written
    2  the command line or the configuration is wrong
    3  no node of the cluster could be reached
    4  unknown outcome: the request may or may not have had its effect
    5  a node could not start: port in use, data directory locked, too few file descriptors
    6  refused: a disk of the cluster is full; nothing was appended, reads go on
   70  a node halted: DISK_FAILED, a durable write failed, or took too long
   71  a node halted: CORRUPT, durable bytes do not verify
   72  a node halted: DATA_LOSS, its data is lost or an older copy; never reuse its id
   73  a node halted: WRONG_IDENTITY, the data directory belongs to another node or cluster
   74  a node halted: UNKNOWN_ENTRY, the log holds an entry of a kind this build does not know
   76  a node halted: INCOMPATIBLE_BUILD, its build does not fit the data. Also of `rehearse`
  130  stopped at once by a second Ctrl-C";

/// Name of the halt reason with this exit code, such as `DISK_FAILED`. `None` for other exit codes, and for 0, which is
/// that of a node that has left the cluster.
pub fn halt_name(code: i32) -> Option<&'static str> {
    let none = String::new;
    let halts = [
        Halt::DiskFailed(none()),
        Halt::Corrupt(none()),
        Halt::DataLoss(none()),
        Halt::WrongIdentity(none()),
        Halt::UnknownEntry(none()),
        Halt::IncompatibleBuild(none()),
    ];
    halts.iter().find(|halt| halt.exit_code() == code).map(Halt::name)
}

/// List the exit codes of all commands.
#[derive(Debug, clap::Args)]
#[command(long_about = TABLE, hide = true)]
pub(crate) struct Args {}

/// Prints the table of exit codes.
pub(crate) fn print() -> Result<(), Failure> {
    println!("{TABLE}");
    Ok(())
}

/// An error that ends a command: the exit code, and a message for standard error.
#[derive(Debug)]
pub struct Failure {
    code: i32,
    message: String,
}

impl Failure {
    /// A failure with one of the exit codes above.
    pub fn new(code: i32, message: impl fmt::Display) -> Self {
        Failure { code, message: message.to_string() }
    }

    /// The request was refused or failed ([`FAILED`]).
    pub fn refused(message: impl fmt::Display) -> Self {
        Failure::new(FAILED, message)
    }

    /// The arguments or the configuration are invalid ([`USAGE`]).
    pub fn usage(message: impl fmt::Display) -> Self {
        Failure::new(USAGE, message)
    }

    /// A node, or something else that the command needs, could not start ([`START`]).
    pub fn start(message: impl fmt::Display) -> Self {
        Failure::new(START, message)
    }

    /// The exit code.
    pub fn code(&self) -> i32 {
        self.code
    }

    /// Prints the message to standard error and returns the exit code.
    pub fn report(self) -> ExitCode {
        if !self.message.is_empty() {
            // The message may quote a record or another input.
            eprintln!("error: {}", escape_control(&program::in_hints(&self.message)));
        }
        ExitCode::from(u8::try_from(self.code()).expect("exit codes are below 256"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Unreachable(_) => UNREACHABLE,
            Error::UnknownOutcome(_) => UNKNOWN_OUTCOME,
            Error::Invalid(_) => USAGE,
            Error::Full { .. } => FULL,
            _ => FAILED,
        };

        let advice = match error {
            Error::Full { .. } => {
                ". Free some space on that disk, or enlarge it. No restart is needed. `corduroy status` shows all disks"
            }
            Error::Unreachable(ref why) if why.contains(&NotSignedIn::Unavailable.to_string()) => {
                ": add --cluster-key FILE. If this lasts, this node does not reach a majority, and `corduroy status` with that option says why"
            }
            Error::Unreachable(_) => {
                ". `corduroy up` starts a cluster on this machine; --help shows how to connect to another one"
            }
            _ => "",
        };
        Failure::new(code, format!("{error}{advice}"))
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        let code = match &error {
            OpenError::Halt(halt) => Halt::exit_code(halt),
            OpenError::Config(_) => USAGE,
            // Another start cannot succeed either.
            OpenError::Io { source, .. } if source.kind() == std::io::ErrorKind::PermissionDenied => {
                return Failure::usage(format!(
                    "{error}. The data directory must belong to this user: after a restore or a start as root, type `chown --recursive USER: DIR`"
                ));
            }
            _ => START,
        };
        Failure::new(code, error.to_string())
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Source(error) => match error.downcast::<Error>() {
                Ok(error) => (*error).into(),
                Err(error) => Failure::refused(error),
            },
            error => Failure::refused(error),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Failure::usage(error)
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Config(error) => error.into(),
            StartError::Open(error) => error.into(),
            other => Failure::start(other.to_string()),
        }
    }
}
