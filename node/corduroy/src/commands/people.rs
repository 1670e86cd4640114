//! `corduroy people`: forgets a person, and shows where their key may still be. Only programs with `App::people` have it.
use crate::{
    cli::block_on,
    exit::{self, Failure},
    http_client::HttpClient,
    output::{self, Format, Output, table},
    request::{HttpArgs, Request},
};
use corduroy_runtime::{
    config::{parse_duration, show_duration},
    erasure::{BackupVerdict, NodeVerdict, PersonReport},
};
use std::time::{Duration, Instant};

const PEOPLE: &str = "/_corduroy/people";
/// Pause between two questions whether the backups have recorded an erasure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Forget a person, or show where their key may still be.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy people forget c-17
  corduroy people show c-17
  until corduroy people show c-17 >/dev/null; do sleep 600; done     wait until the key is gone

JSON: {\"id\",\"forgottenAt\",\"checkedAt\",\"isKeyGone\",\"nodes\":[{\"node\",\"key\"}],\"removedNodes\",\
\"backups\":[{\"destination\",\"isContinuous\",\"asOf\",\"key\"}]}. key is stored or gone. It is unknown for a node that does not answer, and \
for the continuous backup of a held cluster. It is restorable for a backup that has not recorded the erasure.")]
pub(super) struct Args {
    #[command(flatten)]
    http: HttpArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Destroy the key of a person, so that nobody can open their sealed data.
    ///
    /// This cannot be undone, and the id cannot be used again. It needs the right admin. With a continuous backup, the command waits until
    /// that has recorded the erasure. It exits with 4 if that takes too long: the person is forgotten, but a restore would bring them back.
    ///
    /// It also works in a held cluster. A continuous backup records the erasure only after `cluster resume`, so the command then exits
    /// with 4 at once.
    Forget {
        /// Id of the person, as the program passes it to `seal`.
        id: String,
        /// Maximum time to wait for a continuous backup.
        #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_duration)]
        wait: Duration,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Show which nodes and backups may still have the key of a person.
    ///
    /// It needs the right operate. It exits with 0 only if the person is forgotten, and the key has left all nodes and all listed backups.
    Show {
        /// Id of the person.
        id: String,
    },
}

pub(super) fn run(Args { http, command }: &Args, format: Option<Format>) -> Result<(), Failure> {
    block_on(http.run(async |client| {
        let cluster = Cluster { http, client };
        match command {
            Command::Forget { id, wait, yes } => forget(&cluster, id, *wait, *yes, format).await,
            Command::Show { id } => {
                let report = cluster.show(id).await?;
                print(&report, format)?;
                if report.is_key_gone { Ok(()) } else { Err(Failure::new(exit::FAILED, "")) }
            }
        }
    }))
}

struct Cluster<'a> {
    http: &'a HttpArgs,
    client: HttpClient,
}

impl Cluster<'_> {
    async fn show(&self, id: &str) -> Result<PersonReport, Failure> {
        self.ask(&Request::get(PEOPLE).at(id)).await
    }

    async fn ask(&self, request: &Request) -> Result<PersonReport, Failure> {
        let body = self.http.fetch(&self.client, request).await?;
        serde_json::from_value(body).map_err(|error| Failure::refused(format!("unexpected response: {error}")))
    }
}

async fn forget(
    cluster: &Cluster<'_>,
    id: &str,
    wait: Duration,
    yes: bool,
    format: Option<Format>,
) -> Result<(), Failure> {
    if !yes && cluster.show(id).await?.forgotten_at.is_none() {
        output::confirm(&format!(
            "all sealed data of person {id:?} will be unreadable for ever, also after a restore"
        ))?;
    }

    let mut report = cluster.ask(&Request::post(PEOPLE).at(id).at("forget")).await?;
    let acknowledged = report.checked_at.clone();
    let began = Instant::now();
    while !report.awaits_resume() && !report.backups_behind(&acknowledged).is_empty() && began.elapsed() < wait {
        tokio::time::sleep(POLL_INTERVAL).await;
        // The person is forgotten already, so a failed question only prolongs the wait.
        report = cluster.show(id).await.unwrap_or(report);
    }

    print(&report, format)?;
    match report.backups_behind(&acknowledged).join(", ") {
        behind if behind.is_empty() => Ok(()),
        behind if report.awaits_resume() => Err(Failure::new(
            exit::UNKNOWN_OUTCOME,
            format!(
                "person {id:?} is forgotten, but the cluster is held: {behind} records the erasure only after `corduroy cluster \
                 resume`. Repeat this command then"
            ),
        )),
        behind => Err(Failure::new(
            exit::UNKNOWN_OUTCOME,
            format!(
                "person {id:?} is forgotten, but {behind} has not recorded that within {}, so a restore would bring them back. See \
                 `corduroy status`, and repeat this command",
                show_duration(wait)
            ),
        )),
    }
}

fn print(report: &PersonReport, format: Option<Format>) -> Result<(), Failure> {
    let mut out = Output::new();
    match format.unwrap_or(Format::Text) {
        Format::Json => out.json(report)?,
        Format::Text => out.line(&text(report))?,
    }
    out.flush()
}

fn text(report: &PersonReport) -> String {
    let id = &report.id;
    let Some(at) = &report.forgotten_at else {
        return format!("person {id:?} is not forgotten: their data can be opened");
    };

    let nodes = report.nodes.iter().map(|node| (format!("node {}", node.node), describe_node(node.key)));
    let removed = report.removed_nodes.iter().map(|node| (format!("node {node}"), REMOVED));
    let backups = report
        .backups
        .iter()
        .map(|backup| (format!("backup {}", output::field(&backup.destination)), describe_backup(backup.key)));
    let rows = nodes.chain(removed).chain(backups).map(|(place, key)| vec![place, key.to_owned()]);

    let summary = match report.is_key_gone {
        true => "The key has left all members of the cluster, and all listed backups.",
        false => "The key may still be in some of these places.",
    };
    format!(
        "person {id:?} was forgotten at {at}: the cluster does not open their data\n\n{}\n\n{summary} Copies of disks and of \
         backups are not checked.",
        table(&["place", "key"], rows)
    )
}

const REMOVED: &str = "unknown: the node was removed. Delete its data directory";

fn describe_node(verdict: NodeVerdict) -> &'static str {
    match verdict {
        NodeVerdict::Unknown => {
            "unknown: the node does not answer. Start it, or remove it and delete its data directory"
        }
        NodeVerdict::Stored => "still stored. If that lasts for two hours, `topics describe _people` says why",
        NodeVerdict::Gone => "gone",
    }
}

fn describe_backup(verdict: BackupVerdict) -> &'static str {
    match verdict {
        BackupVerdict::Unknown => {
            "unknown: a held cluster writes no backup, and knows nothing of it until `cluster resume`"
        }
        BackupVerdict::Restorable => "has not recorded the erasure yet: a restore would bring the person back",
        BackupVerdict::Stored => "no restore brings the person back, but the key is still stored",
        BackupVerdict::Gone => "gone",
    }
}
