//! `corduroy cluster`: creates and rotates the key file that all nodes share, finalizes an upgrade, and resumes a cluster that was
//! restored from a backup.
//!
//! A restored cluster is *held* until it is resumed: services execute nothing, and retention deletes no records.
use super::members::refusal;
use crate::{
    cli::block_on,
    connect::AdminArgs,
    exit::Failure,
    output::{Format, Output, confirm},
    records::rfc3339,
};
use corduroy_tls::{ClusterKey, KeyError};
use serde_json::json;
use std::path::{Path, PathBuf};
use uuid::Uuid;

/// Manage the cluster key, finalize an upgrade, or resume a restored cluster.
///
/// All nodes of a cluster have the same key file. With it they encrypt their connections, and prove to each other and to clients that they
/// belong to the cluster. A person who can read the file can do everything in the cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy cluster new cluster.key                  once; copy the file to every machine
  corduroy node --cluster-key cluster.key --id 1 --data data --peers 1=a:7100,2=b:7100,3=c:7100
  corduroy access new ada --role admin --cluster-key cluster.key --admin a:7200 > ada.cred

To replace a key, for example because a machine was stolen:
  corduroy cluster rotate cluster.key               copy the file to every machine again
  corduroy cluster rotate cluster.key --finish      once all nodes have it; copy the file once more

A node reads its file again every two seconds, and at SIGHUP. Clients can keep their credentials, unless the old key was stolen: they still trust it.

JSON of `new` and `rotate`: {\"cluster\",\"authority\",\"expires\",\"rotating\"}.")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create the key file of a new cluster.
    New {
        /// File to create. Only you can read it.
        file: PathBuf,
        /// Keep the file if it exists and has a valid key.
        #[arg(long)]
        if_missing: bool,
    },
    /// Replace the key in a key file, in two steps.
    Rotate {
        /// Key file to change.
        file: PathBuf,
        /// Second step: stop trusting the old key.
        #[arg(long)]
        finish: bool,
    },
    /// Print the authority as PEM, for clients such as `curl --cacert`. It is not secret.
    Authority {
        /// Key file.
        file: PathBuf,
    },
    /// End an upgrade: let the cluster use the formats of the new release.
    ///
    /// Until this command, nodes of a new release of Corduroy write only what the previous release can read, so you can go back. After it,
    /// the previous release refuses the data and all later backups. All nodes must run the new release, and must answer. First make a single
    /// backup in a new place: the previous release may be unable to read a continuous backup afterwards.
    ///
    /// JSON: {"previous","protocol"}: the protocol version before and after.
    Finalize {
        /// Do not ask.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Let a restored cluster begin to work.
    ///
    /// A restored cluster is held: reads and appends work, but services execute no command, event, timer or effect, and no retention deletes
    /// records. This ends the hold, and cannot be undone. `corduroy status` shows what then happens. Stop the old cluster first, and do not
    /// resume a copy that was restored for a test: its effects would reach the outside.
    ///
    /// JSON: {"wasHeld"}.
    Resume {
        #[command(flatten)]
        admin: AdminArgs,
    },
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let mut out = Output::new();
    match &args.command {
        Command::New { file, if_missing: true } if file.exists() => {
            print(&mut out, format, &load(file)?, &format!("{} exists, and was not changed", file.display()))?;
        }
        Command::New { file, .. } => {
            let key = ClusterKey::generate(Uuid::now_v7().into_bytes());
            key.create(file).map_err(|error| Failure::refused(format!("cannot create {}: {error}", file.display())))?;
            let next = "copy it to every machine of the cluster, and keep it secret";
            print(&mut out, format, &key, &format!("created {}: {next}", file.display()))?;
        }
        Command::Rotate { file, finish } => {
            let key = load(file)?;
            let key = if *finish { key.finished() } else { key.rotated() }.map_err(invalid)?;
            key.replace(file).map_err(|error| Failure::refused(format!("cannot write {}: {error}", file.display())))?;

            let name = file.display();
            let next = match finish {
                false => format!("{name} has a new key: copy it to every machine, then repeat this with --finish"),
                true => format!("{name} no longer has the old key: copy it to every machine"),
            };
            print(&mut out, format, &key, &next)?;
        }
        Command::Authority { file } => out.line(load(file)?.authorities_pem().trim_end())?,
        Command::Finalize { yes, admin } => return finalize(admin, *yes, format),
        Command::Resume { admin } => return resume(admin, format),
    }
    out.flush()
}

fn finalize(admin: &AdminArgs, is_confirmed: bool, format: Option<Format>) -> Result<(), Failure> {
    block_on(admin.run(async |admin| {
        let previous = admin.cluster().await?.protocol;
        if !is_confirmed {
            confirm("once an upgrade is finalized, no node can go back to the previous release")?;
        }
        let protocol = admin.finalize_upgrade().await.map_err(refusal)?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&json!({ "previous": previous, "protocol": protocol }))?,
            Format::Text if protocol > previous => {
                out.line(&format!("finalized: the cluster uses protocol version {protocol}"))?
            }
            Format::Text => out.line(&format!(
                "nothing to finalize: the cluster uses protocol version {protocol}, and no node knows a later one"
            ))?,
        }
        out.flush()
    }))
}

fn resume(admin: &AdminArgs, format: Option<Format>) -> Result<(), Failure> {
    block_on(admin.run(async |admin| {
        let was_held = admin.resume_cluster().await?;

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&json!({ "wasHeld": was_held }))?,
            Format::Text if was_held => out.line("resumed the cluster: services and retentions work again")?,
            Format::Text => out.line("the cluster is not held, so nothing has changed")?,
        }
        out.flush()
    }))
}

fn load(file: &Path) -> Result<ClusterKey, Failure> {
    ClusterKey::load(file).map_err(invalid)
}

fn invalid(error: KeyError) -> Failure {
    Failure::usage(error)
}

/// Prints what is public of a key. `text`: the line for people.
fn print(out: &mut Output, format: Option<Format>, key: &ClusterKey, text: &str) -> Result<(), Failure> {
    match format.unwrap_or(Format::Text) {
        Format::Json => out.json(&json!({
            "cluster": Uuid::from_bytes(key.cluster()).to_string(),
            "authority": key.fingerprint(),
            "expires": rfc3339(key.expires().into()),
            "rotating": key.is_rotating(),
        })),
        Format::Text => out.line(text),
    }
}
