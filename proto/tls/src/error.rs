//! Errors of the two files with secrets: the cluster key, which all nodes share, and the credentials of a client.
//! A *rotation* replaces a cluster key in two steps (see `key.rs`).
use std::{io, path::PathBuf};
use thiserror::Error;

/// Why a cluster key or credentials cannot be used. The text says what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}", file.display())]
    Unreadable {
        /// Path of the file.
        file: PathBuf,
        /// Error of the operating system.
        error: io::Error,
    },
    /// Other users have access to the file.
    #[error("{} can be read by others (mode {mode:04o}): type \"{command}\"", file.display())]
    NotPrivate {
        /// Path of the file.
        file: PathBuf,
        /// Its permissions.
        mode: u32,
        /// Shell command that corrects them.
        command: String,
    },
    /// The file belongs to a user who is neither this one nor root.
    #[error(
        "{} belongs to another user, who can read and change it: run this as that user (sudo -u '#{owner}'), or use a copy of your own",
        file.display()
    )]
    OtherOwner {
        /// Path of the file.
        file: PathBuf,
        /// Id of that user.
        owner: u32,
    },
    /// The content of a file cannot be used.
    #[error("{}: {error}", file.display())]
    InFile {
        /// Path of the file.
        file: PathBuf,
        /// What is wrong with its content.
        error: Box<KeyError>,
    },
    /// This line is unknown. It is not shown, since it may be a secret.
    #[error("line {0} is unknown here: the file is damaged, or made by a newer version of Corduroy")]
    UnknownLine(usize),
    /// A value is missing or malformed.
    #[error("there is no valid `{0}`: the file is incomplete or damaged")]
    Invalid(&'static str),
    /// A file has no private key that TLS can use.
    #[error("expected a private key as PEM, without a password: RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")]
    UnusableKey,
    /// A private key does not belong to the certificate in this file.
    #[error("this is not the key of the first certificate in {}", .0.display())]
    OtherCertificate(PathBuf),
    /// A cluster key was given as a backup key.
    #[error(
        "this is a cluster key, but a backup key is needed: give the file that \"corduroy backup-key new\" has created"
    )]
    NoBackupKey,
    /// A backup key was given as a cluster key.
    #[error(
        "this is a backup key, but a cluster key is needed: give the file that \"corduroy cluster new\" has created"
    )]
    NoClusterKey,
    /// A rotation has begun already.
    #[error("the last rotation is not finished: type \"corduroy cluster rotate FILE --finish\" first")]
    Rotating,
    /// No rotation has begun.
    #[error("there is no rotation to finish")]
    NotRotating,
    /// The new content of a key file is for another cluster.
    #[error("the cluster key belongs to another cluster")]
    OtherCluster,
    /// A host name cannot be part of a certificate.
    #[error("cannot make a certificate for the names {names:?}: {error}")]
    Names {
        /// The host names and IP addresses.
        names: Vec<String>,
        /// What is wrong with one of them.
        error: rcgen::Error,
    },
}
