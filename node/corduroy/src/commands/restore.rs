//! `corduroy restore`: creates the first node of a new cluster from a backup, or from stopped nodes.
use crate::{
    cli::block_on,
    commands::{
        repository::{PointArgs, pinned, progress},
        up::program_name,
    },
    exit::Failure,
    output::{Format, Output, count, show_size},
    records::rfc3339,
};
use corduroy_log::{
    ClusterId, Env, Limits,
    backup::{BackupError, RestoreRequest, RestoreSource, RestoreSummary, find_point, restore},
};
use corduroy_runtime::program::in_hints;
use corduroy_tls::ClusterKey;
use serde_json::json;
use std::{
    fs, io,
    path::{Path, PathBuf},
};
use uuid::Uuid;

/// Create the first node of a new cluster from a backup, or from stopped nodes.
///
/// This writes a new data directory, and changes nothing else. Start a node with it, and let others join: they get their replicas by themselves.
///
/// From a backup it restores the newest point, or the last one before --at. `corduroy backups URL` lists them. People who were forgotten later
/// stay forgotten. For a while the data directory needs twice the size of the point.
///
/// The new cluster is held until `corduroy cluster resume`: you can read it, but no service executes anything, and no retention deletes records.
///
/// The new cluster needs a new cluster key, so that no old node can reach it. All credentials must be created again, under their old names. Records after the end of the
/// backup are gone, and new ones get their offsets: readers that resume with their restore id, event id or position get an error.
///
/// If a majority of the disks is lost and there is no recent backup, restore from the data directories that are left, with --folder. Acknowledged
/// records are lost if only the other nodes had them, and so is all that a service has written after it read them.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("source").required(true),
    group = clap::ArgGroup::new("security").required(true),
    after_help = "\
Examples:
  corduroy cluster new new.key
  corduroy restore /mnt/backup --backup-key backup.key --data data --cluster-key new.key
  corduroy restore s3://bucket/prod --at 2027-01-05T09:41:00Z --backup-key backup.key --data data --cluster-key new.key
  corduroy restore --folder old-data --data data --cluster-key new.key --yes

JSON: {\"oldCluster\",\"point\",\"asOf\",\"cluster\",\"node\",\"topics\",\"partitions\",\"leftOut\"}. point and asOf are null with --folder. leftOut counts \
entries that depend on something that the source lacks."
)]
pub(super) struct Args {
    /// Directory or bucket of the backup.
    #[arg(group = "source")]
    url: Option<String>,
    #[command(flatten)]
    point: PointArgs,
    /// Data directory of a stopped node, instead of a backup. Repeat it for each one that is left.
    #[arg(long, value_name = "DIR", group = "source", conflicts_with_all = ["at", "cluster"])]
    folder: Vec<PathBuf>,
    /// New data directory. It must be empty or missing.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Key file of the new cluster, which `corduroy cluster new` creates.
    #[arg(long, value_name = "FILE", group = "security")]
    cluster_key: Option<PathBuf>,
    /// The new cluster runs without security, on this machine. It gets a random id.
    #[arg(long, group = "security")]
    insecure_dev: bool,
    /// Topics to leave out.
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',')]
    without: Vec<String>,
    /// End a partition before a damaged entry or object that no source has intact. Its later records are lost.
    #[arg(long)]
    truncate_damaged: bool,
    /// Confirm that --folder may lose acknowledged records.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    if args.url.is_none() && !args.yes {
        return Err(Failure::refused(
            "acknowledged records are lost if only the other nodes had them. If a majority of the disks works, start \
             their nodes instead. Otherwise confirm with --yes",
        ));
    }
    let cluster = ClusterId(match &args.cluster_key {
        Some(file) => ClusterKey::load(file).map_err(Failure::usage)?.cluster(),
        None => Uuid::now_v7().into_bytes(),
    });

    block_on(async {
        let (source, total) = choose_source(args).await?;
        let request = RestoreRequest {
            source,
            dir: args.data.clone(),
            cluster,
            without: args.without.clone(),
            truncate_damaged: args.truncate_damaged,
            limits: Limits::default(),
        };

        let restored = restore(&request, &Env::real(), &mut progress("restored", total)).await;
        // The directory was empty before the damage was found, and the next attempt needs it empty again.
        if matches!(restored, Err(BackupError::Damaged { .. }))
            && args.data.exists()
            && let Err(error) = clear(&args.data)
        {
            eprintln!("warning: cannot empty {}: {error}", args.data.display());
        }
        let restored = restored?;
        restored.warnings.iter().for_each(|warning| eprintln!("warning: {}", in_hints(warning)));

        let mut out = Output::new();
        match format.unwrap_or(Format::Text) {
            Format::Json => out.json(&json!({
                "oldCluster": restored.old_cluster.to_string(), "point": restored.point.map(|point| rfc3339(point.time)),
                "asOf": restored.point.map(|point| rfc3339(point.as_of)),
                "cluster": cluster.to_string(), "node": restored.node.id, "topics": restored.topics,
                "partitions": restored.partitions, "leftOut": restored.left_out,
            }))?,
            Format::Text => out.line(&describe(args, cluster, &restored))?,
        }
        out.flush()
    })
}

/// The source, and the bytes of progress that it will cause. Prints the restore point, so that a person can stop a wrong one early.
async fn choose_source(args: &Args) -> Result<(RestoreSource, Option<u64>), Failure> {
    let Some(url) = &args.url else { return Ok((RestoreSource::Nodes(args.folder.clone()), None)) };
    let query = args.point.query(url)?;
    let point = find_point(&query, &Env::real(), args.truncate_damaged).await?;
    eprintln!("restoring the point {} of cluster {}: {}", rfc3339(point.time), point.cluster, show_size(point.bytes));

    // Each byte is downloaded, and then written to the log.
    Ok((RestoreSource::Backup(pinned(query, &point)), Some(2 * point.bytes)))
}

/// Removes what a restore has written. The directory stays, because it may be a mount point.
fn clear(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| match entry?.path() {
        path if path.ends_with("lost+found") => Ok(()),
        path if path.is_dir() => fs::remove_dir_all(path),
        path => fs::remove_file(path),
    })
}

/// What was restored, and how to start the new cluster.
fn describe(args: &Args, cluster: ClusterId, restored: &RestoreSummary) -> String {
    let RestoreSummary { old_cluster, point, node, topics, partitions, left_out, .. } = restored;
    let (address, second, security) = match &args.cluster_key {
        Some(key) => ("THIS_HOST:7100", " --address ITS_HOST:7100", format!("--cluster-key {}", key.display())),
        None => ("127.0.0.1:7101", "", format!("--insecure-dev --cluster-id {cluster}")),
    };
    let lost = match point {
        Some(point) => format!(
            "It has all that was acknowledged before {}, and nothing that was sent after {}.",
            rfc3339(point.as_of),
            rfc3339(point.time)
        ),
        None if *left_out == 0 => "Records that only other nodes had are missing.".into(),
        None => format!(
            "Records that only other nodes had are missing, and so are {left_out} later entries of services that had read them."
        ),
    };

    let program = program_name();
    let data = args.data.display();
    format!(
        "\
restored {}, {} of cluster {old_cluster}. {lost}
{data} is node {} of the new cluster {cluster}. Start it:
  {program} node --join {address} --address {address} --data {data} {security}
Alone, it acknowledges writes that are on one disk only. So before clients return, start two more, each with an empty directory:
  {program} node --join {address}{second} --data DIR {security}
The cluster is held: no effect, timer or retention runs. `{program} status` shows what waits, and `{program} cluster resume` starts it.",
        count(*topics, "topic"),
        count(*partitions, "partition"),
        node.id,
    )
}
