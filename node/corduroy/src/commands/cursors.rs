//! `corduroy cursors`: lists, sets and deletes the committed offsets of consumers.
//!
//! Besides its offset, a cursor has a *fence* (a fencing token). A consumer raises it when it takes over the cursor, and commits with a
//! lower fence are refused.
use crate::{
    cli::block_on,
    commands::read::Target,
    connect::GrpcArgs,
    exit::Failure,
    output::{Format, Output, confirm, table},
    records::rfc3339,
};
use corduroy_client::{Client, Cursor, Offsets, ReadOptions};
use futures::future::{join_all, try_join};
use serde_json::{Value, json};

/// Manage cursors, the committed offsets of consumers.
///
/// A cursor belongs to one partition. Its consumer has processed all records below its offset. `set` does not change the
/// fence: the consumer that holds the cursor can still commit.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  corduroy cursors list clicks
  corduroy cursors set clicks/0 mailer 0       process all records again
  corduroy cursors delete clicks/0 mailer

JSON of a cursor: {\"partition\",\"name\",\"offset\",\"lag\",\"missed\",\"fence\",\"time\",\"metadata\"}. lag counts the records that its consumer \
can still read, and missed those that were deleted before it read them. metadata is a text of its last commit.")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    grpc: GrpcArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the cursors of a topic or partition.
    List {
        /// Topic or partition, such as clicks or clicks/3.
        target: Target,
    },
    /// Set a consumer's offset. Creates the cursor if needed.
    Set {
        /// Partition, such as clicks/3.
        target: Target,
        /// Name of the consumer.
        name: String,
        /// Offset of the next record to process.
        offset: u64,
    },
    /// Delete a cursor.
    Delete {
        /// Partition, such as clicks/3.
        target: Target,
        /// Name of the consumer.
        name: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

/// A cursor, and the number of records that its consumer has not processed.
struct Row {
    partition: u32,
    name: String,
    cursor: Cursor,
    lag: u64,
    /// Records after the cursor that are no longer kept. They are not in `lag`.
    missed: u64,
}

pub(super) fn run(args: &Args, format: Option<Format>) -> Result<(), Failure> {
    let format = format.unwrap_or(Format::Text);
    block_on(async move {
        let client = args.grpc.client().await?;
        let mut out = Output::new();
        match &args.command {
            Command::List { target } => {
                let CursorList { rows, missing } = list(&client, target).await?;
                match format {
                    Format::Json => out.json(&rows.iter().map(Row::json).collect::<Vec<_>>())?,
                    Format::Text if rows.is_empty() && missing.is_empty() => out.line("no cursors yet")?,
                    Format::Text => {
                        let headings = ["partition", "cursor", "offset", "lag", "missed", "fence", "changed"];
                        out.line(&table(&headings, rows.iter().map(Row::cells)))?;
                    }
                }
                if !missing.is_empty() {
                    out.flush()?;
                    return Err(Failure::refused(format!("the list lacks the cursors of {}", missing.join("; "))));
                }
            }
            Command::Set { target, name, offset } => {
                let row = set(&client, &target.topic, single_partition(target)?, name, *offset).await?;
                match format {
                    Format::Json => out.json(&row.json())?,
                    Format::Text => {
                        out.line(&format!("{name} is at offset {offset} of {}/{}", target.topic, row.partition))?
                    }
                }
            }
            Command::Delete { target, name, yes } => {
                let partition = single_partition(target)?;
                let old = client.cursor(&target.topic, partition, name, &ReadOptions::default()).await?;
                let Some(Cursor { offset, .. }) = old else {
                    return Err(Failure::refused(format!("no cursor named {name:?} in {}/{partition}", target.topic)));
                };
                if !yes {
                    confirm(&format!(
                        "{name} loses its offset {offset}, and its consumer begins again like a new one"
                    ))?;
                }

                client.delete_cursor(&target.topic, partition, name).await?;
                eprintln!("{name} was at offset {offset}; `cursors set` creates it again");
                match format {
                    Format::Json => out.json(&json!({ "deleted": name }))?,
                    Format::Text => out.line(&format!("deleted {name}"))?,
                }
            }
        }
        out.flush()
    })
}

/// The partition of a target. Fails if the target is a whole topic.
fn single_partition(target: &Target) -> Result<u32, Failure> {
    let topic = &target.topic;
    target.partition.ok_or_else(|| {
        Failure::usage(format!("a cursor belongs to one partition: {topic}/0, {topic}/1, ... instead of {topic}"))
    })
}

struct CursorList {
    rows: Vec<Row>,
    /// The partitions that do not answer, each with the reason.
    missing: Vec<String>,
}

/// Lists the cursors. Fails only if no partition answers.
async fn list(client: &Client, target: &Target) -> Result<CursorList, Failure> {
    let topic = &target.topic;
    let partitions = match target.partition {
        Some(partition) => vec![partition],
        None => client.topology(topic).await?.partitions.iter().map(|route| route.partition).collect(),
    };

    let options = ReadOptions::default();
    let reads = partitions.iter().map(|partition| {
        try_join(client.cursors(topic, *partition, &options), client.offsets(topic, *partition, &options))
    });
    let answers = join_all(reads).await;

    let has_answer = answers.iter().any(Result::is_ok);
    let mut rows = Vec::new();
    let mut missing = Vec::new();
    for (partition, answer) in partitions.into_iter().zip(answers) {
        match answer {
            Ok((cursors, bounds)) => {
                rows.extend(cursors.into_iter().map(|(name, cursor)| Row::new(partition, name, cursor, bounds)))
            }
            Err(error) if has_answer => missing.push(format!("{topic}/{partition}: {error}")),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(CursorList { rows, missing })
}

/// Sets the offset and keeps the fence, so that the consumer that holds the cursor can still commit.
async fn set(client: &Client, topic: &str, partition: u32, name: &str, offset: u64) -> Result<Row, Failure> {
    let options = ReadOptions::default();
    let old = client.cursor(topic, partition, name, &options).await?;
    let cursor = client.commit_cursor(topic, partition, name, offset, old.as_ref().map_or(0, |old| old.fence)).await?;
    if let Some(Cursor { offset, time, .. }) = old {
        eprintln!(
            "{name} was at offset {offset} since {}. If its consumer is running, its next commit undoes this change",
            rfc3339(time)
        );
    }

    let bounds = client.offsets(topic, partition, &options).await?;
    let row = Row::new(partition, name.to_owned(), cursor, bounds);
    if row.missed > 0 {
        eprintln!(
            "warning: {topic}/{partition} begins at offset {}: {} earlier records are no longer kept",
            bounds.start, row.missed
        );
    }
    Ok(row)
}

impl Row {
    fn new(partition: u32, name: String, cursor: Cursor, Offsets { start, end }: Offsets) -> Self {
        Row {
            partition,
            name,
            lag: end.saturating_sub(cursor.offset.max(start)),
            missed: start.saturating_sub(cursor.offset),
            cursor,
        }
    }

    fn json(&self) -> Value {
        let Cursor { offset, fence, time, metadata } = &self.cursor;
        json!({
            "partition": self.partition,
            "name": self.name,
            "offset": offset,
            "lag": self.lag,
            "missed": self.missed,
            "fence": fence,
            "time": rfc3339(*time),
            "metadata": &**metadata,
        })
    }

    fn cells(&self) -> Vec<String> {
        let Cursor { offset, fence, time, .. } = &self.cursor;
        vec![
            self.partition.to_string(),
            self.name.clone(),
            offset.to_string(),
            self.lag.to_string(),
            self.missed.to_string(),
            fence.to_string(),
            rfc3339(*time),
        ]
    }
}
