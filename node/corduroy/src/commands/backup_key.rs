//! `corduroy backup-key`: creates and rotates the key file that encrypts backups.
use crate::{
    exit::Failure,
    output::{Format, Output},
};
use corduroy_tls::BackupKey;
use serde_json::json;
use std::path::PathBuf;

/// Create or rotate the key file that encrypts backups.
///
/// No backup can be restored without its key file. So keep a copy apart from the nodes and from the backups, such as in a password manager.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy backup-key new backup.key
  corduroy backup /mnt/backup --backup-key backup.key

JSON: {\"id\"}. The id is not secret. Errors name it if a backup needs another key.")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a key file.
    New {
        /// File to create. Only you can read it.
        file: PathBuf,
    },
    /// Add a new secret to a key file. It encrypts from now on, and the old ones still decrypt.
    ///
    /// Copy the file to every node, and restart them one by one. Everything is then copied again with the new secret. Once the older restore
    /// points have expired, you can delete the later lines of the file.
    Rotate {
        /// Key file to change.
        file: PathBuf,
    },
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let (key, text) = match &args.command {
        Command::New { file } => {
            let key = BackupKey::generate();
            key.save(file, false)
                .map_err(|error| Failure::refused(format!("cannot create {}: {error}", file.display())))?;
            (
                key,
                format!(
                    "created {}: keep a copy elsewhere, because no backup can be restored without it",
                    file.display()
                ),
            )
        }
        Command::Rotate { file } => {
            let key = BackupKey::load(file).map_err(Failure::usage)?.rotated();
            key.save(file, true)
                .map_err(|error| Failure::refused(format!("cannot write {}: {error}", file.display())))?;
            (
                key,
                format!(
                    "{} has a new secret: replace all copies of the file, and restart the nodes one by one",
                    file.display()
                ),
            )
        }
    };

    let mut out = Output::new();
    match format.unwrap_or(Format::Text) {
        Format::Json => out.json(&json!({ "id": key.id() }))?,
        Format::Text => out.line(&text)?,
    }
    out.flush()
}
